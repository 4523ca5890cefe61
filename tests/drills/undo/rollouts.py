"""A mistake amid a data migration or a harmless change, and its undo."""

import json
from functools import partial
from typing import Any

import pymysql

from tests.drills.undo.drills import REFUSED, UNDONE, Course, Stage, WrongResultError, run
from tests.support.rollouts import Rollout, Rows, rows_of

_CONSENTS = "--accept-dependent", "--skip-changed", "--accept-cascades"


class RolloutDrill(Course):
    """Performs one seed, and adds the options that a refusal advises."""

    def __init__(self, stage: Stage, seed: int) -> None:
        super().__init__(stage, seed)
        self._rollout = Rollout(seed, [*["DELETE", "UPDATE"] * 3, "INSERT"])
        self.case = str(self._rollout)
        self.traits = self._rollout.traits
        self.is_well_defined = self._rollout.is_harmless and not self._rollout.cascade

    def perform(self) -> str:
        self._configure()
        with self._stage.source.connect() as source, self._stage.reference.connect() as reference:
            self._source, self._reference = source, reference
            self._happen()
            outcome = self._judge()
            self._on_both([f"DROP DATABASE {self._schema}"])
        return outcome

    def _happen(self) -> None:
        rollout = self._rollout
        self._on_both(["SET sql_mode = 'TRADITIONAL'", f"CREATE DATABASE {self._schema}"])
        self._on_both([f"USE {self._schema}", *rollout.creation, *rollout.before])
        self._commit_wrongly([rollout.mistake])
        self._on_both(rollout.after)
        self._stage.wait_for_relay()

    def _wrong(self) -> Rows:
        return self._rows(self._source) ^ self._rows(self._reference)

    def _rows(self, connection: pymysql.Connection[Any]) -> Rows:
        return rows_of(partial(run, connection), self._schema)

    def _report(self, *options: str) -> dict[str, Any]:
        return dict(json.loads(self._command(*self._gtids, "--json", *self.advice, *options).stdout))

    def _judge(self) -> str:
        damaged = self._rows(self._source)
        promised = self._report()
        assert self._rows(self._source) == damaged, f"changed by a dry run; {self._said}"
        report = self._report("--apply")
        for key in "refused", "exact":
            assert promised[key] == report[key], f"the dry run said {promised[key]}; {self._said}"
        if report["refused"]:
            assert self._rows(self._source) == damaged, f"refused, but changed; {self._said}"
            for option in _CONSENTS:
                if option in report["refused"] and option not in self.advice:
                    self.advice.append(option)
                    return self._judge()
            self.refusal = report["refused"]
            return REFUSED
        wrong = self._wrong()
        self.is_equal = not wrong
        if not report["exact"]:  # skipped rows are named, and have a file of their own
            skipped = {row["key"] for table in report["tables"] for row in table["rows"]}
            wrong = {row for row in wrong if f"id={row[1]}" not in skipped}
        saved = report["backfill_file"]
        if fault := self._rollout.fault(wrong, is_exact=report["exact"], saved=saved):
            raise WrongResultError(f"{fault}; {self._said}")
        return UNDONE
