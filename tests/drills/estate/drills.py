"""One drill from beginning to end."""

import shutil
import time
import traceback
from dataclasses import dataclass
from pathlib import Path

from tests.drills.estate.databases import Pool
from tests.drills.estate.estates import Estate, ViolationError
from tests.drills.estate.judges import Judge
from tests.drills.estate.operators import Operator
from tests.drills.estate.sequences import Drill
from tests.drills.estate.steps import Fate


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """How a drill ended."""

    violation: str = ""
    """A drill that breaks down counts, too: nothing was shown then."""
    advice: tuple[str, ...] = ()
    lost: int = 0
    """The number of commits that were confirmed without a promise, and that the source lacks."""
    excused: int = 0
    """The number of rows in which replicas differ from the source by the operator's decision."""
    has_reference_failed: bool = False
    seconds: float

    def __str__(self) -> str:
        if self.violation:
            return f"VIOLATION: {self.violation}"
        ending = f"equal after {', '.join(self.advice)}" if self.advice else "equal at once"
        if self.excused:
            ending += f", but for {self.excused} rows as agreed"
        if self.lost:
            ending += f"; {self.lost} commits without a promise are lost"
        if self.has_reference_failed:
            ending += "; the direct replica had to be rebuilt"
        return ending


def perform(drill: Drill, pool: Pool, directory: Path) -> Outcome:
    """After a violation `directory` has the logs of drill, nodes and servers; else it is gone."""
    begun, violation, lost = time.monotonic(), "", 0
    directory.mkdir(parents=True)
    databases = pool.of(drill.flavor)
    for each in databases:
        each.server.log.write_bytes(b"")
    estate = Estate(drill, databases, directory)
    operator = Operator(estate)
    judge = Judge(estate, operator)
    try:
        estate.note(str(drill))
        estate.build()
        fate = Fate(estate, operator, judge)
        for step in drill.steps:
            fate.perform(step)
        fate.finish()
        lost = len(estate.record.confirmed - estate.source.entries())
    except Exception as error:  # noqa: BLE001 - the other seeds are tried, too
        estate.note(traceback.format_exc())
        text = str(error) if isinstance(error, ViolationError) else f"broke down: {error!r}"
        violation = f"{' '.join(text.split()):.600}; logs are in {directory}"
    finally:
        estate.end()
    if violation:
        for each in databases:
            shutil.copy(each.server.log, directory / f"{each.name}.log")
        pool.end()
    else:
        shutil.rmtree(directory)
    return Outcome(
        violation=violation,
        advice=tuple(dict.fromkeys(operator.followed)),
        lost=lost,
        excused=len(operator.excused),
        has_reference_failed=judge.has_reference_failed,
        seconds=time.monotonic() - begun,
    )
