"""Tracks whether this node is the Raft leader, for tasks that must run only on the leader.

As in etcd, a new leader counts as ready only after it has applied an entry of its own term, because only then has it
applied all earlier commits. When leadership is lost, this flag is cleared before the pending proposals fail, so that no
task retries a proposal in between.
"""

from kingbus.base.tasks import BroadcastNotification


class LeadershipTracker:
    """Tracks whether this node is the Raft leader, and lets tasks wait until the node gains or loses leadership."""

    def __init__(self) -> None:
        self._term = 0
        self._changed = BroadcastNotification()

    @property
    def is_ready(self) -> bool:
        """Whether this node is the Raft leader and has applied an entry of its own term, which guarantees that it has
        applied all earlier commits.
        """
        return self._term != 0

    @property
    def term(self) -> int:
        """The Raft term in which this node is the leader, or 0 if it is not the leader."""
        return self._term

    def set(self, term: int) -> None:
        """Record that this node is the Raft leader in `term`, or with 0 that it is no longer the leader, and wake the
        waiting tasks. Called by `RaftDriver`.
        """
        if term != self._term:
            self._term = term
            self._changed.notify_all_waiters()

    async def wait_ready(self) -> int:
        """Wait until this node is the Raft leader and has applied all earlier commits, and return its term."""
        while not self._term:
            await self._changed.wait_for_notification()
        return self._term

    async def wait_lost(self, term: int) -> None:
        """Wait until this node is no longer the Raft leader of `term`."""
        while self._term == term:
            await self._changed.wait_for_notification()
