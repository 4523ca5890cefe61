"""One incident from the first transaction to the judged recovery, and many side by side."""

import shutil
import time
import traceback
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from tests.drills.recovery.databases import Pool
from tests.drills.recovery.hints import advice_in
from tests.drills.recovery.incidents import Incident
from tests.drills.recovery.judges import REFUSED, WARNED, ending_of, judge, judge_rollout, verdict_of, wrong_tables
from tests.drills.recovery.operators import Operator
from tests.drills.recovery.sites import Site, ViolationError

_RUNS_MAX = 8


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """How a drill ended."""

    violation: str = ""
    """A drill that breaks down counts, too: nothing was shown then."""
    error: Exception | None = None
    """The one behind the violation."""
    application_errors: int = 0
    """At the source, while the command ran."""
    endings: tuple[str, ...] = ()
    """Of each run of the command."""
    followed: tuple[str, ...] = ()
    """What was done about each hint."""
    verdict: str = ""
    """What the check of the start made of the first backup."""
    was_overtaken: bool = False
    """Whether the source committed both before and after the moment of the backup, while it ran."""
    is_right: bool = False
    """Whether the tables equal those of the reference in the end."""
    warnings: tuple[str, ...] = ()
    """Those of the last run."""
    seconds: float

    def __str__(self) -> str:
        after = f" after {', '.join(self.followed)}" if self.followed else ""
        if self.violation:
            return f"VIOLATION{after}: {self.violation}"
        return f"{self.endings[-1] if self.endings else 'right'}{after}"


def perform(incident: Incident, pool: Pool, directory: Path) -> Outcome:
    """After a violation `directory` has the logs and the backup; else it is gone."""
    begun, violation = time.monotonic(), ""
    failure: Exception | None = None
    endings: list[str] = []
    followed: list[str] = []
    said: list[tuple[str, str]] = []
    is_equal, words = False, ""
    directory.mkdir(parents=True)
    databases = pool.of(incident.flavor, replica_logs=incident.replica_logs)
    for each in databases.all:
        each.server.log.write_bytes(b"")
    site, has_broken_down = Site(incident, databases, directory), False
    try:
        site.happen()
        operator = Operator(site)
        followed = operator.followed
        for ending, told in _runs(site, operator, said):
            endings.append(ending)
            words = told
        is_equal = endings[-1] != WARNED or not wrong_tables(site, operator.left_out)
    except Exception as error:  # noqa: BLE001 - the other seeds are tried, too
        site.note(traceback.format_exc())
        failure, has_broken_down = error, not isinstance(error, ViolationError)
        text = f"broke down: {error!r}" if has_broken_down else str(error)
        violation = f"{' '.join(text.split()):.1200}; logs are in {directory}"
    finally:
        site.end()
    if violation:
        for each in databases.all:
            shutil.copy(each.server.log, directory / f"{each.name}.log")
    else:
        shutil.rmtree(directory)
    if has_broken_down:
        pool.end()
    return Outcome(
        violation=violation,
        error=failure,
        application_errors=site.application_errors,
        endings=tuple(endings),
        followed=tuple(followed),
        verdict=verdict_of(incident, said),
        was_overtaken=site.was_overtaken,
        is_right=is_equal,
        warnings=tuple(words.split("Warning:")[1:]),
        seconds=time.monotonic() - begun,
    )


def _runs(site: Site, operator: Operator, said: list[tuple[str, str]]) -> Iterator[tuple[str, str]]:
    """Repeat the command while it gives advice; yield the ending and words of each judged run.

    `said` gets the ending and the words of the runs with the first backup.
    """
    refusals: list[str] = []
    first = site.backup
    while True:
        ending, words = ending_of(done := operator.recover())
        if site.backup == first:
            said += [(ending, words)]
        if site.incident.rollout and ending != REFUSED:
            judge_rollout(site, operator, site.incident.rollout, done)
        judge(site, operator, ending, words)
        if site.application_errors:
            raise ViolationError(f"the application has failed during: {words}")
        yield ending, words
        if ending == WARNED and operator.heed(words):
            continue
        if ending != REFUSED:
            return
        if words in refusals or len(refusals) == _RUNS_MAX:
            raise ViolationError(f"the hints lead nowhere: {words}")
        refusals.append(words)
        operator.follow(advice_in(words))
