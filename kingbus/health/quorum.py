"""Counts the members that are up, as one node sees them. Pure."""

from collections.abc import Collection, Sequence
from typing import Final

from kingbus.api_types import ClusterMemberData

NO_FAULT_TOLERANCE_TEXT: Final = "one more failure stops the cluster"


class Quorum:
    """Counts which members are up, and whether they form a majority with a leader.

    A node of an older version does not report which other members are up, so all count as up.
    `silent` members are connected but do not answer, so the cluster cannot rely on them.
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
        """Describe how many members are up, and what the cluster lacks or can still tolerate."""
        return f"{self.headline}; {NO_FAULT_TOLERANCE_TEXT}" if self.has_no_spare else self.headline

    @property
    def headline(self) -> str:
        """The description of the members without the phrase NO_SPARE, which a verdict adds once for
        all of its findings.
        """
        counted = f"{self._count - len(self.lost)} of {self._count} members up"
        if self.lost:
            counted += f" ({', '.join(self.lost)} down)"
        if not self.has_majority:
            return f"{counted}; {self.needed} voters are needed"
        if not self.has_leader:
            return f"{counted}, and there is no leader"
        if self._spare <= 0:
            return counted
        failures = "failure is" if self._spare == 1 else "failures are"
        return f"{counted}; {self._spare} more {failures} tolerated"
