"""Decides when to stand for election after the leader's process has ended.

The leader's host then refuses connections at once, so there is no need to wait for the election
timeout. The voters stand one after another. If several stood at the same moment, perhaps none would
get a majority, and the next attempt would come only after the timeout. This module must not depend
on how a member finds out that a process has ended.
"""

from collections.abc import Collection

FIRST_CAMPAIGN_DELAY_SECONDS = 0.015
"""The delay between the end of the leader's process and the first candidacy, so that the other
members can notice the failure too.
"""
CAMPAIGN_STAGGER_SECONDS = 0.05
"""The interval between one voter's candidacy and the next voter's. It is longer than an
election.
"""
CAMPAIGN_ROUNDS = 3
"""How often each voter stands for election right after the leader's process has ended. Afterwards
the normal election timeout applies, because a majority may be missing.
"""


class EarlyElectionSchedule:
    """Schedules when this member stands for election after the leader's process has ended."""

    def __init__(self, member_id: int) -> None:
        self._member_id = member_id
        self._term = 0
        self._turns: list[float] = []

    @property
    def next_campaign_time(self) -> float:
        """The time at which this member next stands for election, or infinity if nothing is
        scheduled.
        """
        return self._turns[0] if self._turns else float("inf")

    def begin(self, *, voters: Collection[int], leader_id: int, term: int, now: float) -> None:
        """Schedule this member's candidacies after the leader has ended. `voters` may include
        it.
        """
        heirs = sorted(set(voters) - {leader_id})
        if self._member_id not in heirs:
            return
        self._term = term
        first = (
            now
            + FIRST_CAMPAIGN_DELAY_SECONDS
            + heirs.index(self._member_id) * CAMPAIGN_STAGGER_SECONDS
        )
        self._turns = [
            first + n * len(heirs) * CAMPAIGN_STAGGER_SECONDS for n in range(CAMPAIGN_ROUNDS)
        ]

    def is_due(self, *, leader_id: int, term: int, now: float) -> bool:
        """Return whether to stand for election now. A new leader or term cancels the schedule."""
        if leader_id or term != self._term:
            self._turns.clear()
        if now < self.next_campaign_time:
            return False
        self._turns.pop(0)
        return True
