"""Schedules an early Raft election when the leader's process is known to have exited.

The dead leader's host refuses connections immediately, so there is no need to wait for the election timeout. The voters
start their elections at staggered times, because simultaneous candidates could split the vote. This module must not
depend on how a member detects the exit.
"""

from collections.abc import Collection

FIRST_EARLY_ELECTION_DELAY_SECONDS = 0.015
"""The delay between noticing that the Raft leader's process has exited and starting the first election, which gives the
other members time to notice too.
"""
EARLY_ELECTION_STAGGER_SECONDS = 0.05
"""After the Raft leader's process has exited, the voters start their elections this many seconds apart. That is longer
than an election takes, so the candidates do not split the vote.
"""
EARLY_ELECTION_ATTEMPTS_MAX = 3
"""How many early Raft elections each voter starts after the leader's process has exited. If these fail, a majority is
probably down, and the normal election timeout applies again.
"""


class EarlyElectionSchedule:
    """Schedules the times at which this member starts a Raft election after the leader's process has exited, without
    waiting for the election timeout.
    """

    def __init__(self, member_id: int) -> None:
        self._member_id = member_id
        self._term = 0
        self._turns: list[float] = []

    @property
    def next_election_time(self) -> float:
        """The time at which this member starts its next early Raft election, or infinity if no election is
        scheduled.
        """
        return self._turns[0] if self._turns else float("inf")

    def begin(self, *, voters: Collection[int], leader_id: int, term: int, now: float) -> None:
        """Schedule this member's early Raft elections, because the process of the leader `leader_id` has exited. The
        member's position among the remaining `voters` determines its start time.
        """
        heirs = sorted(set(voters) - {leader_id})
        if self._member_id not in heirs:
            return
        self._term = term
        first = now + FIRST_EARLY_ELECTION_DELAY_SECONDS + heirs.index(self._member_id) * EARLY_ELECTION_STAGGER_SECONDS
        self._turns = [
            first + n * len(heirs) * EARLY_ELECTION_STAGGER_SECONDS for n in range(EARLY_ELECTION_ATTEMPTS_MAX)
        ]

    def consume_due_election(self, *, leader_id: int, term: int, now: float) -> bool:
        """Return whether this member should start an early Raft election now, and if so remove that attempt from the
        schedule. A new leader or a new term cancels all remaining attempts.
        """
        if leader_id or term != self._term:
            self._turns.clear()
        if now < self.next_election_time:
            return False
        self._turns.pop(0)
        return True
