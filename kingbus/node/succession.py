"""When to stand for election because the leader's process has ended.

Its host refuses connections at once, so there is no need to wait for the election timeout. The
voters take turns. If several stood at the same moment, perhaps none would get a majority, and the
next attempt would come only after the timeout. Must not know how a member finds out that a process
has ended.
"""

from collections.abc import Collection

NOTICE_SECONDS = 0.015
"""Before the first turn: until the other members have noticed, too."""
TURN_SECONDS = 0.05
"""Longer than an election takes."""
ROUNDS = 3
"""After these, only the election timeout applies, because a majority may be missing."""


class Succession:
    """The turns of one member."""

    def __init__(self, member_id: int) -> None:
        self._member_id = member_id
        self._term = 0
        self._turns: list[float] = []

    @property
    def next_turn(self) -> float:
        """When to call `is_due` next."""
        return self._turns[0] if self._turns else float("inf")

    def begin(self, *, voters: Collection[int], leader_id: int, term: int, now: float) -> None:
        """The leader of this term has ended; `voters` may include it."""
        heirs = sorted(set(voters) - {leader_id})
        if self._member_id not in heirs:
            return
        self._term = term
        first = now + NOTICE_SECONDS + heirs.index(self._member_id) * TURN_SECONDS
        self._turns = [first + n * len(heirs) * TURN_SECONDS for n in range(ROUNDS)]

    def is_due(self, *, leader_id: int, term: int, now: float) -> bool:
        """Whether to stand now; False for good once there is a leader or another term."""
        if leader_id or term != self._term:
            self._turns.clear()
        if now < self.next_turn:
            return False
        self._turns.pop(0)
        return True
