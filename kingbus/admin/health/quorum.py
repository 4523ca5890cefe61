"""Determines from one node's list of members whether the cluster has a Raft majority and a leader, and how many more
failures it can tolerate. This module does no I/O.
"""

from collections.abc import Collection, Sequence
from typing import Final

from kingbus.base.api_types import ClusterMemberData

NO_FAULT_TOLERANCE_TEXT: Final = "one more failure stops the cluster"


class RaftQuorumStatus:
    """Counts the cluster members that are up, and determines whether they form a Raft majority with a leader.

    The `silent` members are connected but do not answer requests, so they do not count towards fault tolerance.
    """

    def __init__(self, members: Sequence[ClusterMemberData], silent: Collection[str] = ()) -> None:
        self._count = len(members)
        self.lost = [each["name"] for each in members if not each.get("isUp", True)]
        self.voters = [each["name"] for each in members if not each["isLearner"]]
        self.needed = len(self.voters) // 2 + 1
        self._spare = sum(name not in self.lost for name in self.voters) - self.needed
        self.has_majority = self._spare >= 0
        self.has_leader = self.has_majority and any(each["isLeader"] for each in members)
        self._spare -= sum(name in silent and name not in self.lost for name in self.voters)
        self.has_no_spare = self.has_leader and self._spare == 0

    def __str__(self) -> str:
        """Return a summary such as "2 of 3 members up (n3 down); one more failure stops the cluster"."""
        return f"{self.member_count_text}; {NO_FAULT_TOLERANCE_TEXT}" if self.has_no_spare else self.member_count_text

    @property
    def member_count_text(self) -> str:
        """A summary such as "2 of 3 members up (n3 down)".

        Unlike `str()`, it omits "one more failure stops the cluster", which `kingbus status` adds only once for all
        problems.
        """
        counted = f"{self._count - len(self.lost)} of {self._count} members up"
        if self.lost:
            counted += f" ({', '.join(self.lost)} down)"
        if not self.has_majority:
            return f"{counted}; {self.needed} voters are needed"
        if not self.has_leader:
            return f"{counted}, and there is no leader of the cluster"
        if self._spare <= 0:
            return counted
        failures = "failure is" if self._spare == 1 else "failures are"
        return f"{counted}; {self._spare} more {failures} tolerated"


def count_nodes_needed(voters: int) -> int:
    """Return how many voters a proxy must reach, so that every majority has one of them."""
    return (voters + 1) // 2
