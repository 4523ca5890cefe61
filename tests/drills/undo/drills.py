"""A mistake on a real server and its undo, judged by a second server that never ran the mistake."""

import contextlib
import json
import random
import re
import subprocess
import time
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from typing import Any

import pymysql
from pymysql.constants import ER

from kingbus.cli.common.outcomes import ExitCode
from tests.drills.undo.columns import Types
from tests.drills.undo.tables import DISPUTED, Table
from tests.support.backups import last_gtid
from tests.support.cluster import run_kingbus
from tests.support.installations import MARIADB, Installation
from tests.support.log_forms import (
    LARGE_ENTRIES,
    LONG_RUNS,
    RUN_TRANSACTIONS,
    form_of,
    pace,
    receiver_away,
    wait_stored,
)
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER
from tests.support.spelling import KEYWORDS, Speller
from tests.support.world import World

UNDONE, REFUSED = "undone", "refused"
_MUST_REFUSE = ("changed", "ddl", "statement", "minimal", "called")
_MAY_REFUSE = ("twins", "noblob", "mixed", "mixed later", "altered")
_KEYLESS = ("no key", "twins")
CASES = (*["busy", "quiet"] * 7, *["no key", "changed"] * 2, *_MUST_REFUSE, *_MAY_REFUSE)
_LOGGING = {
    "statement": "binlog_format = STATEMENT",
    "mixed": "binlog_format = MIXED",
    "minimal": "binlog_row_image = MINIMAL",
    "noblob": "binlog_row_image = NOBLOB",
}
_ADVICE = {"changed": "--skip-changed", "called": "--values-only", "mixed later": "--values-only"}
_SESSION = "SET sql_mode = 'ALLOW_INVALID_DATES,NO_AUTO_VALUE_ON_ZERO', time_zone = '+00:00'"
_MODES = "DEFAULT", "'TRADITIONAL'", "'ANSI,NO_BACKSLASH_ESCAPES,PAD_CHAR_TO_FULL_LENGTH'"
_CONCURRENT_WRITES = 40
_INEXACT, _NOT_EXACT = "--accept-inexact", re.compile("the result (is not|would not be) exact")
_PAUSE_SECONDS = 0.1

Checksums = dict[tuple[str, int, str], list[Any]]
"""By table, id and column."""


class WrongResultError(AssertionError):
    """An undo has exited 0, and the rows are not what they should be."""


class Stage:
    """The source, its relay and the reference, which many drills use in turn."""

    def __init__(self, world: World, installation: Installation) -> None:
        self.is_mariadb = installation.name == MARIADB
        self._directory = world.directory
        self.is_recent = installation.version >= (8,)
        self.source = world.server(installation, "source", server_id=1)
        self.reference = world.server(installation, "reference", server_id=2)
        self.cluster = cluster = world.cluster(count=1)
        cluster.start_receiver(self.source, flavor="mariadb" if self.is_mariadb else "mysql")
        self.node = cluster.nodes[0]
        self.target = f"mysql://{ADMIN_USER}@{self.source.host}:{self.source.port}"
        self.charsets = sorted((row[0], row[3]) for row in self.source.execute("SHOW CHARSET"))

    def wait_for_relay(self) -> None:
        wait_stored(self.node, self.source)

    def command(self, *words: str) -> subprocess.CompletedProcess[str]:
        variables = {
            "KINGBUS_ADMIN": self.node.admin_url,
            "KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD,
            "TMPDIR": str(self._directory),  # for the files of skipped rows
        }
        return run_kingbus(*words, environment=variables, seconds=120)


class Course:
    """What the seeds of all kinds share. `script` has what the source ran, to repeat it by hand."""

    _source: pymysql.Connection[Any]
    _reference: pymysql.Connection[Any]

    def __init__(self, stage: Stage, seed: int) -> None:
        self.case = ""
        self.script: list[str] = []
        self.advice: list[str] = []
        """The options that were added because a first refusal named them."""
        self.refusal = ""
        """What the command said if nothing was undone in the end."""
        self.is_equal = True
        """Whether an undo has left no row that differs from the reference."""
        self.is_well_defined = True
        """Whether the log says what exactly the rows would hold without the mistake."""
        self.has_full_metadata = False
        self.warnings: list[str] | None = None
        """Those of the first undo that was applied."""
        self.tool = ""
        """What has done an online schema change."""
        self.errors: list[str] = []
        """Those of the application during dry runs."""
        self.lock_waits = 0
        """How often a dry run and the application have waited for each other's rows."""
        self._stage = stage
        self._chance = random.Random(seed)
        self._form = form_of(seed)
        self._schema = f"drill{seed}"
        self._gtids: list[str] = []
        self._said = ""
        self._speller = Speller(seed)

    def perform(self) -> str:
        """UNDONE or REFUSED. Raises AssertionError for a violation."""
        raise NotImplementedError

    def _configure(self) -> None:
        stage, switch = self._stage, ("ON", "OFF")
        choices: dict[str, Sequence[str]] = {"sql_mode": _MODES, "time_zone": ("'+00:00'", "'-07:30'")}
        if stage.is_mariadb:
            choices["binlog_row_metadata"] = "'FULL'", "'MINIMAL'", "'NO_LOG'"
            choices["log_bin_compress"] = switch
        elif stage.is_recent:
            choices["binlog_row_metadata"] = "'FULL'", "'MINIMAL'"
            choices["binlog_transaction_compression"] = switch
            choices["binlog_row_value_options"] = "''", "'PARTIAL_JSON'"
        for name, values in choices.items():
            self.script.append(f"SET GLOBAL {name} = {self._chance.choice(values)}")
            stage.source.execute(self.script[-1])
        self.has_full_metadata = "SET GLOBAL binlog_row_metadata = 'FULL'" in self.script

    def _on_source(self, statements: Iterable[str], connection: Any = None) -> None:
        for statement in map(self._speller.spell, statements):
            self.script.append(statement)
            run(connection or self._source, statement)

    def _on_both(self, statements: Iterable[str]) -> None:
        for each in [now(), *statements]:
            self._on_source([each])
            run(self._reference, each)

    def _commit_wrongly(self, statements: Sequence[str]) -> None:
        source = self._stage.source
        before = source.gtid_executed()
        self._on_source([now(), "BEGIN", *statements, "COMMIT"])
        if (executed := source.gtid_executed()) != before:
            self._gtids.append(last_gtid(source, executed))
            self.script.append(f"-- that was the mistake {self._gtids[-1]}")

    def _while_writing[T](self, command: Callable[[], T], write: Callable[[], None]) -> T:
        with ThreadPoolExecutor(1) as thread:
            running = thread.submit(command)
            write()
            while not wait([running], _PAUSE_SECONDS).done:
                write()
        return running.result()

    def _dry_run[T](
        self, command: Callable[[], T], tables: Sequence[str], write: Callable[[], None] = lambda: None
    ) -> T:
        """Between its writes the application locks all rows, so that even a brief lock shows."""

        def transact() -> None:
            try:
                run(self._source, "COMMIT")
                write()
                with self._source.cursor() as cursor:
                    cursor.execute("BEGIN")
                    for table in tables:
                        cursor.execute(f"SELECT * FROM {table} WHERE RAND() < 0 FOR UPDATE")
            except pymysql.err.DatabaseError as error:
                self.errors.append(str(error))

        def waits() -> int:
            return int(run(self._source, "SHOW GLOBAL STATUS LIKE 'Innodb_row_lock_waits'")[0][1])

        before = waits()
        result = self._while_writing(command, transact)
        run(self._source, "COMMIT")
        self.lock_waits += waits() - before
        return result

    def _command(self, *words: str) -> subprocess.CompletedProcess[str]:
        done = self._stage.command("recover", "undo", "--target", self._stage.target, *words)
        said = " ".join(f"{done.stderr}{done.stdout}".split())
        self._said = f"undo {' '.join(words)[-80:]} exits {done.returncode}: {said}"
        assert done.returncode in {ExitCode.EXACT, ExitCode.FAILED, ExitCode.NOT_EXACT}, self._said
        assert (done.returncode == ExitCode.NOT_EXACT) == bool(_NOT_EXACT.search(said)), self._said
        assert "kingbus: unexpected" not in done.stderr, self._said
        if _INEXACT in done.stderr and _INEXACT not in words:  # the rows are judged all the same
            return self._command(*words, _INEXACT)
        if "--apply" in words and done.returncode != ExitCode.FAILED and self.warnings is None:
            told = [each for each in done.stdout.splitlines() if each.startswith("Warning:")]
            self.warnings = json.loads(done.stdout)["warnings"] if "--json" in words else told
        return done


class Drill(Course):
    """One seed with columns of all types. Its case says whether there is a cause to refuse."""

    def __init__(self, stage: Stage, seed: int, case: str = "") -> None:
        super().__init__(stage, seed)
        chance = self._chance
        self.case = case or chance.choice(CASES)
        self.is_well_defined = self.case in {"busy", "quiet", "no key", "changed"}
        names = [self._speller.chance.choice(("orders", *KEYWORDS)), "`order`", "`é ``%s.x`"]
        if self.case == "called":  # MySQL cannot store the last name in a function's body
            names[-1] = "items"
        types = Types(chance, stage.charsets, is_mariadb=stage.is_mariadb)
        self._tables = [
            Table(f"{self._schema}.{name}", chance, types, has_key=self.case not in _KEYLESS, can_hide=stage.is_recent)
            for name in chance.sample(names, chance.randint(1, 3))
        ]
        if self.case in {"busy", "quiet"}:
            own = random.Random(f"triggers {seed}")  # so that a seed's other draws stay
            for number, table in enumerate(self._tables):
                table.draw_triggers(own, f"{self._schema}.t{number}_")
        self._copies = [table.copy for table in self._tables if table.copy]

    def perform(self) -> str:
        self._configure()
        with self._stage.source.connect() as source, self._stage.reference.connect() as reference:
            self._source, self._reference = source, reference
            self._create()
            away = receiver_away(self._stage.cluster, self._stage.source)
            with away if self._form == LARGE_ENTRIES else contextlib.nullcontext():
                self._make_mistake()
            self._stage.wait_for_relay()
            outcome = self._judge()
            self._on_both([f"DROP DATABASE {self._schema}"])
        return outcome

    def _work(self, count: int) -> list[str]:
        return [self._chance.choice(self._tables).work() for _ in range(count)]

    def _create(self) -> None:
        is_logged = self._chance.randrange(2)  # otherwise the tables are older than the log
        self._on_both([_SESSION, f"SET sql_log_bin = {is_logged}"])
        self._on_both([f"CREATE DATABASE {self._schema}"])
        for table in self._tables:
            self._on_both(table.creation())
            if self.case == "twins":
                self._on_both([table.insert([1, 7, 8])] * 2)
        self._on_both(["SET sql_log_bin = 1"])

    def _make_mistake(self) -> None:
        chance, table = self._chance, self._tables[0]
        wrong, later = table.collision() if self.case == "changed" else ([], [])
        # The obstacle is in the oldest transaction, which an undo reaches last.
        if self.case in _LOGGING:
            self._on_source([f"SET {_LOGGING[self.case]}"])
            wrong = [f"UPDATE {table.name} SET price = 0 WHERE id = {DISPUTED}"]
        elif self.case == "ddl":
            wrong = [f"TRUNCATE {table.name}"]
        elif self.case == "altered":
            wrong, later = [table.wrong_update()], [self._alteration(table)]
        elif self.case == "called":
            wrong, later = [table.wrong_update()], self._call(table)
        elif self.case == "mixed later":
            wrong, later = [table.wrong_update()], ["SET binlog_format = MIXED", *self._work(4)]
        self._commit_wrongly(wrong)
        self._on_source(["SET binlog_format = ROW, binlog_row_image = FULL"])
        wanted = len(self._gtids) + chance.choice([1, 1, 2, 4])
        while len(self._gtids) < wanted:
            tables = chance.choices(self._tables, k=chance.choice([1, 2, 5]))
            self._commit_wrongly([each.mistake() for each in tables])
            self._on_both(self._work(4))
            if chance.random() < 0.1:
                self._on_source(["FLUSH LOCAL BINARY LOGS"])
        for each in self._work(RUN_TRANSACTIONS if self._form == LONG_RUNS else 0):
            self._on_both([each])
            pace()
        self._on_both([*later, "SET binlog_format = ROW"])
        chance.shuffle(self._gtids)

    def _alteration(self, table: Table) -> str:
        """Only the first one shows in the column types of a row event."""
        changes = "ADD extra INT FIRST", "MODIFY price INT UNSIGNED NOT NULL AFTER visits"
        comment = "long " * self._speller.chance.choice((1, 300))
        change = self._chance.choice(changes)
        self.is_well_defined = change.startswith("ADD")
        return f"ALTER TABLE {table.name} COMMENT '{comment}', {change}"

    def _call(self, table: Table) -> list[str]:
        """Change a row by a statement that does not name its table."""
        function = f"{self._schema}.visit"
        change = f"UPDATE {table.name} SET visits = visits + 1 WHERE id = {DISPUTED}"
        return [
            f"CREATE FUNCTION {function}() RETURNS INT DETERMINISTIC BEGIN {change}; RETURN 1; END",
            "SET binlog_format = STATEMENT",
            f"DO {function}()",
        ]

    def _undo(self, *options: str) -> bool:
        done = self._command(*self._gtids, *options, *(["--run-triggers"] if self._copies else []))
        return done.returncode != ExitCode.FAILED

    def _checksums(self, connection: pymysql.Connection[Any]) -> Checksums:
        found: Checksums = {}
        for table in (*self._tables, *self._copies):
            sums = table.checksums()
            rows = run(connection, f"SELECT id, {', '.join(sums.values())} FROM {table.name}")
            for number, *values in sorted(rows, key=str):
                for column, value in zip(sums, values, strict=True):
                    found.setdefault((table.name, number, column), []).append(value)
        return found

    def _expect(self, wanted: Checksums, violation: str) -> None:
        found = self._checksums(self._source)
        wrong = sorted(place for place in found | wanted if found.get(place) != wanted.get(place))
        if wrong:
            error = WrongResultError if " exits 1: " not in self._said else AssertionError
            raise error(f"{violation}: {len(wrong)} values, as {wrong[:3]}; {self._said}")

    def _judge(self) -> str:
        damaged = self._checksums(self._source)
        executed = self._stage.source.gtid_executed()
        is_promised = self._dry_run(self._undo, [each.name for each in self._tables])
        self._expect(damaged, "changed without --apply")
        assert self._stage.source.gtid_executed() == executed, "logged without --apply"
        writes = self._work(_CONCURRENT_WRITES if self.case == "busy" else 0)
        with ThreadPoolExecutor(1) as thread:
            undoing = thread.submit(self._undo, "--apply")
            for each in writes:
                self._on_both([each])
                with contextlib.suppress(TimeoutError):
                    undoing.result(0.02)  # spreads the writes over the command's run
        if is_undone := undoing.result():
            assert self.case not in _MUST_REFUSE, f"not refused; {self._said}"
            assert is_promised, "refused without --apply only"
        else:
            assert self.case in _MUST_REFUSE + _MAY_REFUSE, f"refused without cause; {self._said}"
            assert not is_promised, f"promised without --apply; {self._said}"
            self._expect(damaged, "refused, but changed")
            advice = _ADVICE.get(self.case, "recover run")
            assert advice in self._said, f"no word of {advice}; {self._said}"
            self.refusal = "" if self.case == "changed" else self._said
        options = ["--apply"] if is_undone else ["--apply", "--skip-changed"]
        if self.case == "changed":
            self.advice = ["--skip-changed"]
            assert self._undo(*options), f"refused without cause; {self._said}"
        is_mended = is_undone or self.case == "changed"
        wanted = self._checksums(self._reference) if is_mended else damaged
        self._expect(wanted, "differs from the reference")
        is_repeated = self._undo(*options)
        self._expect(wanted, "changed by the second undo")
        # Without a key, a row that is back cannot be told from a twin that was never deleted.
        if self.case not in _KEYLESS:
            assert is_repeated == is_mended, f"the second undo disagrees; {self._said}"
        return UNDONE if is_undone else REFUSED


def now() -> str:
    """Gives both servers one clock: the real one, since an undo compares it with a table's age."""
    return f"SET timestamp = {time.time():.6f}"


def run(connection: pymysql.Connection[Any], statement: str) -> list[tuple[Any, ...]]:
    """Like an application, it tries again after a deadlock."""
    while True:
        try:
            with connection.cursor() as cursor:
                cursor.execute(statement)
                return list(cursor.fetchall())
        except pymysql.err.OperationalError as error:
            if error.args[0] != ER.LOCK_DEADLOCK:
                raise
