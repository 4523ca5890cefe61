"""Undo mistakes in random tables of real servers, while an application goes on writing.

    scripts/drill undo             20 seeds, shared among MySQL 5.7, 8.0, 9 and MariaDB
    scripts/drill undo --seeds 200
    scripts/drill undo --seed 17   one of them again
    scripts/drill undo --server mysql-8.4

Each seed draws tables, binary log settings, a mistake and an application's writes. A second server runs all but the
mistake. A refusal must change nothing, and so must a second undo. The dry run must agree with --apply, and neither wait
for the application's rows nor make it wait or fail. `tests/drills/undo` uses none of kingbus's decoding.

One seed of five draws a deployment: harmless and doubtful migrations before, within and after the mistake. Half of them
add the real pt-online-schema-change or gh-ost's statements, whose copy may span the mistake, the undo or both. Every
row must end as on the second server. A seed's line lists the steps, with migrations of the other table in parentheses.

One seed of five draws a shop: foreign keys with and without cascades, unique keys, partitions, timestamps, and triggers
that stamp rows or keep copies, sums and journals. The mistake is a statement or a job, chosen by GTIDs, by time and
table, or by connection. The application writes to the same rows, during the job and after it, and tables are altered.
Each row that differs from the second server after the undo must have been named; a ledger must add up instead.

Two seeds of five draw a harmless change of a column that the application goes on writing, or a data migration: a
backfill, a change of unit, a column that moves, or a bulk update. A migration runs in one statement, in batches or row
by row. Some mistakes reach the table through a cascade. No row may be wrong if the result is called exact. Otherwise
the saved file must have the key of each wrong row of the mistake's table.

The others draw columns of all types, and every value must have the second server's checksum. Four in ten of them add a
cause to refuse on purpose, and a refusal without cause is a violation.

The summary counts the mistakes that were logged as rows, and their refusals by reason. The drill gives --run-triggers
where triggers write, and --skip-changed when a refusal advises it, which is counted apart. Every other refusal counts,
also one that names an option. A result is well defined unless the log lacks rows or values, or a column was narrowed or
converted after the mistake. The last lines give the share of refusals with full row metadata and no data migration, and
the share of right results that have a warning. Those warnings are counted by kind.
"""

import argparse
import multiprocessing.util
import shutil
import tempfile
from collections import Counter
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from scripts.runner import environment, seeds, server_choice
from tests.drills.undo.deployments import DeploymentDrill
from tests.drills.undo.drills import Course, Drill, Stage, WrongResultError
from tests.drills.undo.jobs import JobDrill
from tests.drills.undo.rollouts import RolloutDrill
from tests.support.drill_figures import SHARES, figures
from tests.support.installations import MARIADB, MYSQL_9
from tests.support.world import World

_USUAL = (MYSQL_9, MARIADB, "mysql-5.7", "mysql-8.0")
_KINDS: tuple[type[Course], ...] = (Drill, JobDrill, DeploymentDrill, *[RolloutDrill] * 2)
_WRONG = "wrong with exit 0"
_ERRORS, _WAITS = "application errors in dry runs", "lock waits in dry runs"
_NEEDLESS, _DEFINED = "refused although well defined", "well defined"
_NOT_IN_ROWS = ("is DDL", "was logged in statement format")
_REASONS = {
    "--accept-cascades": "cascades that the server did not log",
    "--accept-dependent": "a data migration",
    "binlog_row_metadata": "an unknown former definition",
    "binlog_row_image": "incomplete row images",
    "altered since": "an altered table",
    "cannot be followed": "later statements",
    "no usable key": "ambiguous rows without a key",
    "trigger": "triggers",
    "": "other reasons",
}
"""By words of the refusal; the first that fits."""


def _counts(drill: Course) -> list[str]:
    if any(words in drill.refusal for words in _NOT_IN_ROWS):
        return ["mistakes not in rows"]
    is_shop = isinstance(drill, JobDrill)
    counts = ["mistakes in rows", *(["mistakes in rows of shops"] if is_shop else [])]
    if drill.refusal:
        reason = next(reason for words, reason in _REASONS.items() if words in drill.refusal)
        return [*counts, "refused", *(["refused in shops"] if is_shop else []), f"refused for {reason}"]
    result = "equal to the reference" if drill.is_equal else "with named differences"
    return [*counts, f"undone, {result}", *(f"undone only with {each}" for each in drill.advice)]


class Performer:
    """Performs the seeds of one job, and keeps its servers while the next seed needs the same."""

    def __init__(self, server_of: dict[int, str], job: seeds.Job) -> None:
        self._server_of, self._logs = server_of, job.logs
        self._world: World | None = None
        self._stages: dict[str, Stage] = {}
        self._has_violation = False
        multiprocessing.util.Finalize(None, self._end, exitpriority=0)  # when the job ends

    def __call__(self, seed: int) -> seeds.Result:
        server = self._server_of[seed]
        drill, violation = _KINDS[seed % len(_KINDS)](self._stage(server), seed), ""
        counts = Counter[str]()
        try:
            drill.perform()
        except Exception as error:  # noqa: BLE001 - what it has counted so far is kept
            violation = f"{error!r:.2000}"
            counts[_WRONG] = int(isinstance(error, WrongResultError))
        counts.update({_ERRORS: len(drill.errors), _WAITS: drill.lock_waits})
        counts.update(drill.traits if isinstance(drill, RolloutDrill) else ())
        if not violation and (drill.errors or drill.lock_waits):
            violation = f"{drill.lock_waits} lock waits in a dry run, and the errors {drill.errors}"
        if violation:
            self._has_violation = True
            text = f"VIOLATION: {violation}"
        else:
            endings = _counts(drill)
            counts.update([*endings, f"with {drill.tool or 'no online schema change'}"])
            counts += figures(
                is_plain=drill.is_well_defined and drill.has_full_metadata,
                is_refused=bool(drill.refusal),
                is_right=drill.is_equal and not drill.refusal,
                warnings=drill.warnings or (),
            )
            counts[_DEFINED] = int(drill.is_well_defined)
            counts[_NEEDLESS] = int(drill.is_well_defined and bool(drill.refusal))
            text = f"{_NEEDLESS} ({drill.refusal:.800})" if counts[_NEEDLESS] else endings[-1]
        if violation or counts[_NEEDLESS]:
            script = self._logs / f"seed-{seed}.sql"
            script.write_text("".join(f"{statement};\n" for statement in drill.script))
            text += f"; see {script}"
        return seeds.Result(f"{server}, {drill.case}: {text}", bool(violation), counts)

    def _stage(self, server: str) -> Stage:
        if server not in self._stages:
            self._end()
            directory = Path(tempfile.mkdtemp(prefix=f"{server}-", dir=self._logs))
            self._world = World(directory=directory, started=[])
            self._has_violation = True  # the logs of a start that fails are kept, too
            self._stages[server] = Stage(self._world, server_choice.installation(server))
            self._has_violation = False
        return self._stages[server]

    def _end(self) -> None:
        if self._world is not None:
            self._world.end()
            if not self._has_violation:
                shutil.rmtree(self._world.directory, ignore_errors=True)
        self._world, self._stages = None, {}


def main(parser: argparse.ArgumentParser, words: Sequence[str]) -> int:
    parser.add_argument("--server", choices=server_choice.NAMES, action="append", help="can be repeated")
    given = seeds.parse(parser, words, count=20)
    if min(given.chosen) < 1:
        parser.error("seeds begin at 1")
    servers = given.server or _USUAL
    server_of = {seed: servers[seed % len(servers)] for seed in given.chosen}
    given.chosen.sort(key=server_of.get)  # so that a job starts each server once
    server_choice.fetch(set(server_of.values()))
    environment.fetch("percona-toolkit")
    begin = partial(Performer, server_of)
    shares = (_NEEDLESS, _DEFINED), *SHARES
    return seeds.run(given, begin, always=(_WRONG, _ERRORS, _WAITS), shares=shares)
