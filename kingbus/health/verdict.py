"""Summarizes the problems of the cluster in one sentence and an exit code. Pure."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from kingbus.api_types import ClusterMemberData
from kingbus.health.checks.finding import Finding, merge_identical_problems
from kingbus.health.quorum import NO_FAULT_TOLERANCE_TEXT, Quorum

OK: Final = "OK"
DEGRADED: Final = "DEGRADED"
DOWN: Final = "DOWN"
EXIT_CODES: Final = {OK: 0, DEGRADED: 1, DOWN: 2}


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdict:
    """The cluster's overall status: OK, DEGRADED or DOWN. `reason` names the faults, or says how
    many failures the cluster can still tolerate.
    """

    status: str
    reason: str

    @property
    def exit_code(self) -> int:
        return EXIT_CODES[self.status]

    def __str__(self) -> str:
        return f"{self.status} {self.reason}"


def derive_cluster_verdict(
    members: Sequence[ClusterMemberData], findings: Sequence[Finding]
) -> Verdict:
    """Derive the cluster's verdict from the worst finding. The reason names the findings that are
    more than warnings.
    """
    quorum = Quorum(members)
    faults = [found for found in findings if found.severity != "warning"]
    if not faults:
        return Verdict(status=OK, reason=str(quorum))
    worst = [found for found in faults if found.severity == "down"]
    # Without a leader, name only the worst findings, since the others are consequences or out of
    # date.
    named = faults if quorum.has_leader else worst
    merged = merge_identical_problems(named)
    reasons = list(dict.fromkeys(found.headline or found.text for found in merged))
    # Several problems may leave the cluster without a spare voter. Say so only once, after the last
    # of them.
    causes = [reasons.index(found.headline) for found in merged if found.leaves_no_spare]
    if causes:
        reasons.insert(max(causes) + 1, NO_FAULT_TOLERANCE_TEXT)
    return Verdict(status=DOWN if worst else DEGRADED, reason="; ".join(reasons))
