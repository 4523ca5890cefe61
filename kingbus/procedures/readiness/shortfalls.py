"""The steps in which a site adopts kingbus, and the verdict on each of them. Pure."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from kingbus.servers.privileges import Needs


class Step(StrEnum):
    """A use of kingbus for which a site can be ready."""

    RELAY = "relay"
    SEMI_SYNC = "semi-sync"
    FAILOVER = "failover"
    UNDO = "undo"


_BUILDS_ON: Final = {
    Step.SEMI_SYNC: Step.RELAY,
    Step.FAILOVER: Step.SEMI_SYNC,
    Step.UNDO: Step.RELAY,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Shortfall:
    """Something that a server or the relay lacks for a step.

    A shortfall that `is_advice` does not stand in the way of the step. It is mended by the
    `options` of `my.cnf`, the privileges in `needs`, the `statements`, and whatever `action` says.
    """

    step: Step
    text: str
    is_advice: bool = False
    action: str = ""
    options: Mapping[str, str] = field(default_factory=dict)
    needs: Needs = ()
    statements: Sequence[str] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class StepVerdict:
    """Whether nothing stands in the way of a step.

    `detail` says why the site is not ready, or else whether the step is in use.
    """

    step: Step
    is_ready: bool
    detail: str


def obstacles(shortfalls: Sequence[Shortfall], step: Step | None = None) -> list[Shortfall]:
    """Select the shortfalls that stand in the way of this step, or of any step."""
    return [each for each in shortfalls if not each.is_advice and step in {None, each.step}]


def verdicts(
    of_site: Sequence[Shortfall],
    of_source: Sequence[Shortfall],
    of_candidates: Mapping[str, Sequence[Shortfall]],
    usage: Mapping[Step, str],
) -> list[StepVerdict]:
    """Judge each step. One candidate without an obstacle is enough for a failover.

    `usage` has the detail for each step that is ready.
    """
    found: dict[Step, StepVerdict] = {}
    for step in Step:
        reasons = [each.text for each in obstacles(of_site, step)]
        if obstacles(of_source, step):
            reasons.append("the source lacks something")
        if step is Step.FAILOVER and of_candidates and all(map(obstacles, of_candidates.values())):
            reasons.append("no candidate is ready for a promotion")
        if step in _BUILDS_ON and not found[_BUILDS_ON[step]].is_ready:
            reasons.append(f"it builds on the step {_BUILDS_ON[step]}")
        detail = "; ".join(reasons) or usage.get(step, "")
        found[step] = StepVerdict(step=step, is_ready=not reasons, detail=detail)
    return list(found.values())
