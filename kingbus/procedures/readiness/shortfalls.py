"""Defines the features that `kingbus doctor` checks (relaying, semi-sync, failover, undo), and
derives a verdict for each feature from the unmet requirements. This module does no I/O.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from kingbus.servers.privileges import PrivilegeNeeds


class Step(StrEnum):
    """A feature of kingbus for which `kingbus doctor` judges whether the servers are ready:
    relaying, semi-sync, failover or undo.
    """

    RELAY = "relay"
    SEMI_SYNC = "semi-sync"
    FAILOVER = "failover"
    UNDO = "undo"


_PREREQUISITE_STEPS: Final = {
    Step.SEMI_SYNC: Step.RELAY,
    Step.FAILOVER: Step.SEMI_SYNC,
    Step.UNDO: Step.RELAY,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Shortfall:
    """A requirement for a feature, such as failover, that `kingbus doctor` found unmet at a
    database server or at the relay.

    If `is_advice` is set, the problem does not block the feature. The fix consists of the `my.cnf`
    lines in `options`, the privileges in `needs`, the SQL in `statements`, and the instruction in
    `action`.
    """

    step: Step
    text: str
    is_advice: bool = False
    action: str = ""
    options: Mapping[str, str] = field(default_factory=dict)
    needs: PrivilegeNeeds = ()
    statements: Sequence[str] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class StepVerdict:
    """The verdict of `kingbus doctor` on whether the servers are ready for one feature, such as
    semi-sync or failover.

    `detail` says why they are not ready, or else whether the feature is in use.
    """

    step: Step
    is_ready: bool
    detail: str


def obstacles(shortfalls: Sequence[Shortfall], step: Step | None = None) -> list[Shortfall]:
    """Select the unmet requirements that block the feature `step`, or that block any feature if
    `step` is None. Mere advice is left out.
    """
    return [each for each in shortfalls if not each.is_advice and step in {None, each.step}]


def judge_readiness_by_step(
    of_site: Sequence[Shortfall],
    of_source: Sequence[Shortfall],
    of_candidates: Mapping[str, Sequence[Shortfall]],
    usage: Mapping[Step, str],
) -> list[StepVerdict]:
    """Judge for each feature (relaying, semi-sync, failover, undo) whether the relay and the
    database servers meet its requirements. One promotable replica is enough for failover.

    `usage` provides the detail text for each feature that is ready.
    """
    found: dict[Step, StepVerdict] = {}
    for step in Step:
        reasons = [each.text for each in obstacles(of_site, step)]
        if obstacles(of_source, step):
            reasons.append("the source server does not meet a requirement of this feature")
        if step is Step.FAILOVER and of_candidates and all(map(obstacles, of_candidates.values())):
            reasons.append("no candidate is ready for a promotion")
        if step in _PREREQUISITE_STEPS and not found[_PREREQUISITE_STEPS[step]].is_ready:
            reasons.append(f"it builds on the step {_PREREQUISITE_STEPS[step]}, which is not ready")
        detail = "; ".join(reasons) or usage.get(step, "")
        found[step] = StepVerdict(step=step, is_ready=not reasons, detail=detail)
    return list(found.values())
