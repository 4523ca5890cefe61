"""Tracks whether this node leads, for the tasks that run only on the leader.

Leadership counts once the leader has applied an entry of its own term: only then does it know
everything committed before (etcd's rule for reads, and swarmkit's for its leader's tasks).
Leadership is withdrawn before the waiting proposals fail, so that no task proposes again in
between.
"""

from kingbus.broadcast import Broadcast


class Leadership:
    """Whether this node leads. Tasks can wait until it gains or loses leadership."""

    def __init__(self) -> None:
        self._term = 0
        self._changed = Broadcast()

    @property
    def is_ready(self) -> bool:
        """True while this node leads and has applied an entry of its own term."""
        return self._term != 0

    @property
    def term(self) -> int:
        """The term that this node leads in; 0 while it does not lead."""
        return self._term

    def set(self, term: int) -> None:
        """Record the term in which this node leads, or 0 if it does not. Called by the driver."""
        if term != self._term:
            self._term = term
            self._changed.notify()

    async def wait_ready(self) -> int:
        """Wait until this node leads; returns the term."""
        while not self._term:
            await self._changed.wait()
        return self._term

    async def wait_lost(self, term: int) -> None:
        """Wait until this node no longer leads in that term."""
        while self._term == term:
            await self._changed.wait()
