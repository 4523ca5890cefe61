"""A bad statement or job in an application's schema, among good work that meets the same rows."""

import contextlib
import json
import re
import time
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any

import pymysql

from kingbus.cli.common.outcomes import ExitCode
from tests.drills.undo.drills import REFUSED, UNDONE, Course, Stage, WrongResultError, now, run
from tests.drills.undo.shops import Shop
from tests.support.backups import last_gtid
from tests.support.log_forms import LARGE_ENTRIES, receiver_away
from tests.support.waiting import wait_for

Rows = dict[tuple[str, int], list[tuple[Any, ...]]]
"""By table and id."""
_BALANCED = "payments", "ledger"


class JobDrill(Course):
    """One seed. It follows the advice to skip changed rows, which must then be named."""

    def __init__(self, stage: Stage, seed: int) -> None:
        super().__init__(stage, seed)
        self._shop = Shop(self._chance, lambda query: run(self._source, query))
        self._job = self._shop.job()
        ways = ["GTIDs", "time and table", *(["connection"] if not stage.is_mariadb else [])]
        self._way = self._chance.choice(ways)
        self._selection: list[str] = []
        self.case = f"{self._job.name} by {self._way}"

    def perform(self) -> str:
        stage = self._stage
        self._configure()
        with stage.source.connect() as source, stage.reference.connect() as reference:
            self._source, self._reference = source, reference
            self._on_both(["SET sql_mode = 'TRADITIONAL', time_zone = '+00:00'"])
            self._on_both([f"CREATE DATABASE {self._schema}", f"USE {self._schema}"])
            self._on_both(self._shop.creation())
            away = receiver_away(stage.cluster, stage.source)
            with away if self._form == LARGE_ENTRIES else contextlib.nullcontext():
                self._run_job()
                self._work(self._chance.choice([0, 5, 20]))
                self._on_both(self._shop.migrations(self._job.table))
                self._work(self._chance.choice([0, 5, 20]))
            stage.wait_for_relay()
            outcome = self._judge()
            self._on_both([f"DROP DATABASE {self._schema}"])
        return outcome

    def _work(self, count: int, spared: Sequence[str] = ()) -> None:
        for _ in range(count):
            if not (statements := self._shop.work(spared)):
                continue
            begin = now()
            self._on_source([begin, "BEGIN", *statements, "COMMIT"])
            # A child of a wrong row is the application's own work, so the reference gets it too.
            checks = int(not statements[0].startswith("INSERT"))
            run(self._reference, f"{begin}, foreign_key_checks = {checks}")
            for each in statements:
                with contextlib.suppress(pymysql.err.IntegrityError):  # a row that is made again
                    run(self._reference, each)

    def _moment(self) -> str:
        """A time between the commits before and after. Older servers log only whole seconds."""
        moment = time.time()
        if self._way == "time and table" and (self._stage.is_mariadb or not self._stage.is_recent):
            wait_for(lambda: int(time.time()) > moment, what="the next second")
            moment = int(moment) + 1 - 1e-6 * bool(self._gtids)
        return datetime.fromtimestamp(moment, UTC).isoformat()

    def _run_job(self) -> None:
        chance, source, table = self._chance, self._stage.source, self._job.table
        transactions, size = chance.choice([(1, 25), (1, 3), (6, 4), (20, 1), (40, 1)])
        spared = [table] if self._way == "time and table" else []
        since = self._moment()
        with source.connect() as job:
            run(job, f"USE {self._schema}")
            run(job, "SET sql_mode = 'TRADITIONAL', time_zone = '+00:00'")
            for _ in range(transactions):
                ids, before = self._shop.ids(table), source.gtid_executed()
                if len(ids) < size + 3:
                    break
                wrong = self._job.statements(chance.sample(ids, size))
                self._on_source([now(), "BEGIN", *wrong, "COMMIT"], job)
                if (executed := source.gtid_executed()) != before:
                    self._gtids.append(last_gtid(source, executed))
                    self.script.append(f"-- that was the mistake {self._gtids[-1]}")
                self._work(chance.randrange(3), spared)
            times = ["--from", since, "--to", self._moment()]
            self._selection = {
                "GTIDs": self._gtids,
                "time and table": [*times, "--table", f"{self._schema}.{table}"],
                "connection": ["--connection", str(job.thread_id())],
            }[self._way]

    def _rows(self, connection: pymysql.Connection[Any]) -> Rows:
        found: Rows = {}
        for table in self._shop.compared:
            for row in sorted(run(connection, f"SELECT * FROM {table}"), key=str):
                found.setdefault((table, row[0]), []).append(row)
        return found

    @property
    def _consent(self) -> list[str]:
        return ["--run-triggers"] if self._shop.has_writing_triggers else []

    def _report(self, *options: str) -> dict[str, Any]:
        done = self._command(*self._selection, "--json", "--limit", "1000", *self._consent, *options)
        report: dict[str, Any] = json.loads(done.stdout)
        self._said = f"undo {' '.join(options)}: {report | {'gtids': len(report['gtids'])}}"
        assert bool(report["refused"]) == (done.returncode == ExitCode.FAILED), self._said
        assert report["gtids"] == self._gtids[::-1], f"other transactions; {self._said}"
        return report

    def _attempt(self, damaged: Rows) -> dict[str, Any]:
        """A dry run, and the same with --apply."""
        executed = self._stage.source.gtid_executed()
        promised = self._dry_run(lambda: self._report(*self.advice), self._shop.compared)
        assert self._rows(self._source) == damaged, f"changed without --apply; {self._said}"
        assert self._stage.source.gtid_executed() == executed, "logged without --apply"
        report = self._report(*self.advice, "--apply")
        for key in "refused", "tables":
            assert promised[key] == report[key], f"the dry run said {promised[key]}; {self._said}"
        if report["refused"]:
            assert self._rows(self._source) == damaged, f"refused, but changed; {self._said}"
        return report

    def _judge(self) -> str:
        damaged = self._rows(self._source)
        report = self._attempt(damaged)
        while why := report["refused"]:
            # Not --accept-cascades: nothing can name the rows that are then missing.
            can_skip = "--skip-changed" in why and "--accept-cascades" not in why
            if self.advice or not can_skip:
                break
            self.advice = ["--skip-changed"]
            report = self._attempt(damaged)
        if report["refused"]:
            self.refusal = report["refused"]
            self.is_well_defined = "--accept-cascades" not in self.refusal
            return REFUSED
        found, wanted = self._rows(self._source), self._rows(self._reference)
        differing = {row for row in found | wanted if found.get(row) != wanted.get(row)}
        unnamed = [(found.get(row), wanted.get(row), row) for row in differing - _named(report)]
        if unnamed:
            raise WrongResultError(f"differ, and were not named: {unnamed[:3]}; {self._said}")
        if differing and report["exact"]:
            raise WrongResultError(f"called exact, but {sorted(differing)[:3]} differ; {self._said}")
        self.is_equal = not differing
        for child, column, parent in self._shop.references:
            query = f"SELECT id FROM {child} WHERE {column} NOT IN (SELECT id FROM {parent})"
            if run(self._source, query):
                raise WrongResultError(f"{child} without parents; {self._said}")
        self._report(*self.advice, "--apply")
        if self._rows(self._source) != found:
            raise WrongResultError(f"changed by the second undo; {self._said}")
        if self._shop.has_ledger:
            sums = {run(self._source, f"SELECT SUM(amount) FROM {t}")[0] for t in _BALANCED}
            if len(sums) != 1:
                raise WrongResultError(f"the ledger does not add up: {sums}; {self._said}")
        return UNDONE


def _named(report: dict[str, Any]) -> set[tuple[str, int]]:
    return {
        (table["table"].partition(".")[2], int(re.findall(r"^id=(\d+)", key)[0]))
        for table in report["tables"]
        if not table["table"].endswith((".trail", ".ledger"))
        for key in (*(row["key"] for row in table["rows"]), *table["written_keys"], *table["inserted_keys"])
    }
