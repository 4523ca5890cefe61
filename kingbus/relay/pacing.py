"""Slows down long reads and background work in favour of new transactions.

With semi-sync, every commit at the source waits for the event loop, and so for the interpreter lock
and a processor. While such commits arrive, readers with a backlog run one at a time, with a pause
after each read. A reader may always read twice as much as the log grows, so it catches up however
many readers wait. Nobody waits for background work, so that work pauses whenever the log grows,
even without semi-sync.
"""

import math
from collections.abc import Callable
from typing import Final

import trio

THROTTLE_RELEASE_SECONDS: Final = 1.0
"""Readers with a backlog, such as lagging replicas, are throttled while semi-sync commits arrive.
The throttling ends when no new binlog events have arrived for this many seconds.
"""
PAUSE_TO_WORK_RATIO: Final = 3
"""When readers are throttled in favour of commits, each pause lasts this many times as long as the
work before it.
"""
PAUSE_SECONDS_MAX: Final = 0.1
LOOP_SECONDS_PER_BYTE: Final = 1e-9
"""The estimated time per byte that a reader spends on the event loop, numbering and sending
packets. This time is not measured.
"""
READER_SPEED_RATIO_MIN: Final = 2
READ_CREDIT_BYTES_MAX: Final = 16 << 20
"""A throttled reader earns the right to read without waiting as the log grows, and can save up at
most this many bytes.
"""
BACKGROUND_SPEED_RATIO_MIN: Final = 4
"""Pauses never slow background work to less than this many times the rate at which the log
grows.
"""
CAUGHT_UP_SPEED_RATIO: Final = 1.25
"""Background work that has caught up with the log is paced to run at least this many times as fast
as the log grows.
"""
GROWTH_RATE_WINDOW_SECONDS: Final = 0.25
"""The log's growth rate is measured over at least this interval."""


def compute_pause_seconds(worked: float, *, size: int = 0, growth: float = 0) -> float:
    """Return the pause after `worked` seconds spent on `size` bytes, while the log grows by
    `growth` bytes a second.
    """
    spare = size / (BACKGROUND_SPEED_RATIO_MIN * growth) - worked if growth else math.inf
    return max(min(PAUSE_TO_WORK_RATIO * worked, PAUSE_SECONDS_MAX, spare), 0)


class BinlogReadThrottler:
    """Throttles the log's readers and background work on a node, so that they do not delay
    semi-sync commits. Use it only on the event loop.
    """

    def __init__(self) -> None:
        self.applied_bytes = 0
        """The total bytes of binlog events that this node has applied since it started, from which
        the log's growth rate is computed. `ChannelLog` increases this counter.
        """
        self.are_commits_waiting: Callable[[], bool] = lambda: False
        self._turns = trio.StrictFIFOLock()
        self._next_at = -math.inf
        self._measured = -math.inf, 0
        self._growth = 0.0

    def growth_bytes_per_second(self) -> float:
        """Return the log's recent growth rate, in applied bytes per second."""
        now, (then, applied) = trio.current_time(), self._measured
        if now - then >= GROWTH_RATE_WINDOW_SECONDS:
            self._growth = (self.applied_bytes - applied) / (now - then)
            self._measured = now, self.applied_bytes
        return self._growth

    async def pause_after_background_step(self, began: float, size: int) -> None:
        """Pause after a step of background work that began at `began` and covered `size` bytes, if
        the log is growing.
        """
        if growth := self.growth_bytes_per_second():
            await trio.sleep(
                compute_pause_seconds(trio.current_time() - began, size=size, growth=growth)
            )

    async def pause_to_match_log_growth(self, began: float, size: int) -> None:
        """Pause after a step of background work at the end of the log, so that its steps are spread
        evenly.
        """
        if growth := self.growth_bytes_per_second():
            await trio.sleep_until(
                began + min(size / (CAUGHT_UP_SPEED_RATIO * growth), PAUSE_SECONDS_MAX)
            )

    def create_reader_throttle(self, *, free_bytes: int = 0) -> "ReaderThrottle":
        """Create the pacing state of a new reader, which may read its first `free_bytes` without
        waiting.
        """
        return ReaderThrottle(self, free_bytes)

    def record_reader_work(self, seconds: float) -> None:
        """Record that a binlog reader has worked for `seconds`. The next throttled reader must wait
        a multiple of that time, which leaves the processor to semi-sync commits.
        """
        now = trio.current_time()
        self._next_at = min(
            max(now, self._next_at) + PAUSE_TO_WORK_RATIO * seconds, now + PAUSE_SECONDS_MAX
        )

    async def wait_for_turn_to_read(self, size: int) -> None:
        """Wait in the queue of readers until this reader may read `size` bytes."""
        async with self._turns:
            latest = trio.current_time() + PAUSE_SECONDS_MAX
            await trio.sleep_until(self._next_at)
            # Another read may have finished during the first sleep and moved `_next_at` later. Wait
            # for that too, but no longer than `PAUSE_SECONDS_MAX` in total.
            await trio.sleep_until(min(self._next_at, latest))
            self.record_reader_work(size * LOOP_SECONDS_PER_BYTE)


class ReaderThrottle:
    """Throttles one binlog reader, such as a lagging replica, so that it does not delay semi-sync
    commits. The reader earns a credit of bytes as the log grows, and must wait its turn once the
    credit is used up.
    """

    def __init__(self, pacing: BinlogReadThrottler, free_bytes: int) -> None:
        self._pacing = pacing
        self._credit: float = free_bytes
        self._applied_bytes = pacing.applied_bytes
        self._quiet_at = -math.inf

    async def yield_to_commits(self, size: int) -> None:
        """Pause this reader before it reads `size` bytes, if it has used up its allowance and
        semi-sync commits are arriving.

        Call this before each read, so that a reader with a backlog does not slow down the source's
        commits.
        """
        self._add_credit(READ_CREDIT_BYTES_MAX)
        if self._credit >= size:
            self._credit -= size
        elif trio.current_time() < self._quiet_at and self._pacing.are_commits_waiting():
            await self._pacing.wait_for_turn_to_read(size)
            self._add_credit(math.inf)

    def _add_credit(self, credit_max: float) -> None:
        """Increase the bytes that this reader may read without waiting, in proportion to the log's
        growth since the last call.
        """
        applied = self._pacing.applied_bytes
        if grown := applied - self._applied_bytes:
            self._applied_bytes, self._quiet_at = (
                applied,
                trio.current_time() + THROTTLE_RELEASE_SECONDS,
            )
            self._credit = max(
                self._credit, min(self._credit + READER_SPEED_RATIO_MIN * grown, credit_max)
            )
