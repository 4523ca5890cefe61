"""Makes long reads and background work give way to new transactions.

With semi-sync, every commit at the source waits for the event loop, and so for the interpreter and
for a processor. While such commits arrive, readers with a backlog take turns, with a rest after
each. A reader may always read twice what the log grows by, so it catches up however many wait.

Nobody waits for background work, so it rests whenever the log grows, also without semi-sync.
"""

import math
from collections.abc import Callable
from typing import Final

import trio

QUIET_SECONDS: Final = 1.0
"""After this long without a new entry, readers run freely."""
REST: Final = 3
"""A rest is this many times as long as the work before it."""
REST_SECONDS_MAX: Final = 0.1
SECONDS_A_BYTE: Final = 1e-9
"""The work on the event loop, which is not measured: numbering packets and sending them."""
SPEED_MIN: Final = 2
CREDIT_BYTES_MAX: Final = 16 << 20
"""What a reader can save up while it does not wait for its turn."""
BACKGROUND_SPEED_MIN: Final = 4
"""Rests never make background work slower than this many times the growth of the log."""
FOLLOWING_SPEED: Final = 1.25
"""Work without a backlog keeps at least this many times the speed at which the log grows."""
GROWTH_SECONDS: Final = 0.25
"""The growth is measured over at least this long."""


def rest_seconds(worked: float, *, size: int = 0, growth: float = 0) -> float:
    """The rest after a step over `size` bytes, while the log grows by `growth` bytes a second."""
    spare = size / (BACKGROUND_SPEED_MIN * growth) - worked if growth else math.inf
    return max(min(REST * worked, REST_SECONDS_MAX, spare), 0)


class Pacing:
    """The turns of all readers of a node. Use it only on the event loop."""

    def __init__(self) -> None:
        self.applied_bytes = 0
        """Whoever applies batches adds their bytes."""
        self.are_commits_waiting: Callable[[], bool] = lambda: False
        self._turns = trio.StrictFIFOLock()
        self._next_at = -math.inf
        self._measured = -math.inf, 0
        self._growth = 0.0

    def growth(self) -> float:
        """The bytes a second that were applied lately."""
        now, (then, applied) = trio.current_time(), self._measured
        if now - then >= GROWTH_SECONDS:
            self._growth = (self.applied_bytes - applied) / (now - then)
            self._measured = now, self.applied_bytes
        return self._growth

    async def rest(self, began: float, size: int) -> None:
        """Rest after a step of background work, given its start time and its bytes."""
        if growth := self.growth():
            await trio.sleep(rest_seconds(trio.current_time() - began, size=size, growth=growth))

    async def follow(self, began: float, size: int) -> None:
        """Like `rest`, for work at the end of the log: its steps are spread evenly."""
        if growth := self.growth():
            await trio.sleep_until(began + min(size / (FOLLOWING_SPEED * growth), REST_SECONDS_MAX))

    def reader(self, *, free_bytes: int = 0) -> "Pace":
        """The pace of one more reader, whose first `free_bytes` do not wait."""
        return Pace(self, free_bytes)

    def worked(self, seconds: float) -> None:
        """A reader has worked this long, so the next turn comes later."""
        now = trio.current_time()
        self._next_at = min(max(now, self._next_at) + REST * seconds, now + REST_SECONDS_MAX)

    async def turn(self, size: int) -> None:
        """Wait for the turn to read this many bytes."""
        async with self._turns:
            latest = trio.current_time() + REST_SECONDS_MAX
            await trio.sleep_until(self._next_at)
            await trio.sleep_until(min(self._next_at, latest))  # the turn before has ended since
            self.worked(size * SECONDS_A_BYTE)


class Pace:
    """One reader's part in `Pacing`."""

    def __init__(self, pacing: Pacing, free_bytes: int) -> None:
        self._pacing = pacing
        self._credit: float = free_bytes
        self._applied_bytes = pacing.applied_bytes
        self._quiet_at = -math.inf

    async def give_way(self, size: int) -> None:
        """Wait for this reader's turn if commits need the node. Call it for each part read."""
        self._earn(CREDIT_BYTES_MAX)
        if self._credit >= size:
            self._credit -= size
        elif trio.current_time() < self._quiet_at and self._pacing.are_commits_waiting():
            await self._pacing.turn(size)
            self._earn(math.inf)

    def _earn(self, credit_max: float) -> None:
        """Take credit for what the log has grown by."""
        applied = self._pacing.applied_bytes
        if grown := applied - self._applied_bytes:
            self._applied_bytes, self._quiet_at = applied, trio.current_time() + QUIET_SECONDS
            self._credit = max(self._credit, min(self._credit + SPEED_MIN * grown, credit_max))
