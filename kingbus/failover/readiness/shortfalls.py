"""Defines the features that `kingbus doctor` checks (relaying, semi-sync, failover, undo), and derives a verdict for
each feature from the unmet requirements. This module does no I/O.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from kingbus.mysql.servers.privileges import PrivilegeRequirements


class CheckedFeature(StrEnum):
    """A feature of kingbus for which `kingbus doctor` judges whether the servers are ready: relaying, semi-sync,
    failover or undo.
    """

    RELAY = "relay"
    SEMI_SYNC = "semi-sync"
    FAILOVER = "failover"
    UNDO = "undo"


_PREREQUISITE_BY_FEATURE: Final = {
    CheckedFeature.SEMI_SYNC: CheckedFeature.RELAY,
    CheckedFeature.FAILOVER: CheckedFeature.SEMI_SYNC,
    CheckedFeature.UNDO: CheckedFeature.RELAY,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class UnmetRequirement:
    """A requirement for a feature, such as failover, that `kingbus doctor` found unmet at a database server or at the
    relay.

    If `is_only_recommendation` is set, the problem does not block the feature. The fix consists of the `my.cnf` lines
    in `my_cnf_options`, the privileges in `missing_privileges`, the SQL in `sql_statements`, and the instruction in
    `action`.
    """

    feature: CheckedFeature
    text: str
    is_only_recommendation: bool = False
    action: str = ""
    my_cnf_options: Mapping[str, str] = field(default_factory=dict)
    missing_privileges: PrivilegeRequirements = ()
    sql_statements: Sequence[str] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class FeatureVerdict:
    """The verdict of `kingbus doctor` on whether the servers are ready for one feature, such as semi-sync or failover.

    `detail` says why they are not ready, or else whether the feature is in use.
    """

    feature: CheckedFeature
    is_ready: bool
    detail: str
    is_available: bool = True
    """False if the source's provider rules the feature out. Then it is not ready, but that is no problem."""


def select_blocking_requirements(
    shortfalls: Sequence[UnmetRequirement], step: CheckedFeature | None = None
) -> list[UnmetRequirement]:
    """Select the unmet requirements that block the feature `step`, or that block any feature if `step` is None. Mere
    advice is left out.
    """
    return [each for each in shortfalls if not each.is_only_recommendation and step in {None, each.feature}]


def judge_readiness_by_feature(
    of_site: Sequence[UnmetRequirement],
    of_source: Sequence[UnmetRequirement],
    of_candidates: Mapping[str, Sequence[UnmetRequirement]],
    usage: Mapping[CheckedFeature, str],
    unavailable: Mapping[CheckedFeature, str] | None = None,
) -> list[FeatureVerdict]:
    """Judge for each feature (relaying, semi-sync, failover, undo) whether the relay and the database servers meet its
    requirements. One promotable replica is enough for failover.

    `usage` provides the detail text for each feature that is ready, and `unavailable` for each that is ruled out.
    """
    found: dict[CheckedFeature, FeatureVerdict] = {}
    for step in CheckedFeature:
        if unavailable and step in unavailable:
            found[step] = FeatureVerdict(feature=step, is_ready=False, detail=unavailable[step], is_available=False)
            continue
        reasons = [each.text for each in select_blocking_requirements(of_site, step)]
        if select_blocking_requirements(of_source, step):
            reasons.append("the source server does not meet a requirement of this feature")
        if (
            step is CheckedFeature.FAILOVER
            and of_candidates
            and all(map(select_blocking_requirements, of_candidates.values()))
        ):
            reasons.append("no candidate is ready for a promotion")
        if step in _PREREQUISITE_BY_FEATURE and not found[_PREREQUISITE_BY_FEATURE[step]].is_ready:
            reasons.append(f"it builds on the step {_PREREQUISITE_BY_FEATURE[step]}, which is not ready")
        detail = "; ".join(reasons) or usage.get(step, "")
        found[step] = FeatureVerdict(feature=step, is_ready=not reasons, detail=detail)
    return list(found.values())
