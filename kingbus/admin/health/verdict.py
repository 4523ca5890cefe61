"""Condenses the cluster's findings into the first line of `kingbus status` (OK, DEGRADED or DOWN, with a reason) and an
exit code. This module does no I/O.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from kingbus.admin.health.checks.finding import Finding, merge_identical_problems
from kingbus.admin.health.quorum import NO_FAULT_TOLERANCE_TEXT, RaftQuorumStatus
from kingbus.base.api_types import ClusterMemberData
from kingbus.base.problems import ProblemCode

OK: Final = "OK"
DEGRADED: Final = "DEGRADED"
DOWN: Final = "DOWN"
EXIT_CODE_BY_STATUS: Final = {OK: 0, DEGRADED: 1, DOWN: 2}


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterHealthVerdict:
    """The cluster's overall status: OK, DEGRADED or DOWN. `reason` names the faults, or says how many failures the
    cluster can still tolerate.
    """

    status: str
    reason: str

    @property
    def exit_code(self) -> int:
        return EXIT_CODE_BY_STATUS[self.status]

    def __str__(self) -> str:
        return f"{self.status} {self.reason}"


def derive_cluster_verdict(members: Sequence[ClusterMemberData], findings: Sequence[Finding]) -> ClusterHealthVerdict:
    """Return the cluster's overall status (OK, DEGRADED or DOWN), according to the most severe finding.

    The reason lists the problems that are worse than warnings, or the number of members that are up if there are none.
    """
    quorum = RaftQuorumStatus(members)
    faults = [found for found in findings if found.severity != "warning"]
    if not faults:
        return ClusterHealthVerdict(status=OK, reason=str(quorum))
    worst = [found for found in faults if found.severity == "down"]
    # If the cluster has no leader, name only the problems of severity "down". Lesser problems are then mere
    # consequences, or are based on outdated information.
    named = faults if quorum.has_leader else worst
    # A read-only source commits nothing, with or without semi-sync.
    read_only = {found.subject for found in named if found.code == ProblemCode.DEMOTED}
    named = [e for e in named if e.code != ProblemCode.SEMI_SYNC_OFF or e.subject not in read_only]
    merged = merge_identical_problems(_put_unreachable_source_before_its_commits(named))
    reasons = list(dict.fromkeys(found.headline or found.text for found in merged))
    # Several problems may each mean that one more failure would stop the cluster. Insert that warning only once, after
    # the last of those problems.
    causes = [reasons.index(found.headline) for found in merged if found.leaves_no_fault_tolerance]
    if causes:
        reasons.insert(max(causes) + 1, NO_FAULT_TOLERANCE_TEXT)
    return ClusterHealthVerdict(status=DOWN if worst else DEGRADED, reason="; ".join(reasons))


def _put_unreachable_source_before_its_commits(findings: Sequence[Finding]) -> list[Finding]:
    """Move each finding that a source is unreachable in front of the more severe finding that the source's commits
    wait. The first is a fact, while the second holds only if the source is up.
    """
    commits = {each.subject: at for at, each in enumerate(findings) if each.code == ProblemCode.COMMITS_WAIT}

    def position(at: int) -> tuple[int, bool]:
        is_unreachable = findings[at].code == ProblemCode.SOURCE_UNREACHABLE
        return commits.get(findings[at].subject, at) if is_unreachable else at, not is_unreachable

    return [findings[at] for at in sorted(range(len(findings)), key=position)]
