"""Throttles lagging binlog readers and background work, so that they do not delay new transactions.

With semi-sync, every commit at the source waits for this node's event loop, which competes for the GIL and a processor.
While such commits arrive, lagging readers take turns and pause after each read. Each reader may still read twice as
fast as the binlog grows, so that it catches up. Background work pauses whenever the binlog grows, even without
semi-sync.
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
"""Lagging binlog readers and background work pause between steps to leave the processor to new commits. A pause lasts
up to this many times as long as the step before it.
"""
PAUSE_SECONDS_MAX: Final = 0.1
EVENT_LOOP_SECONDS_PER_BYTE: Final = 1e-9
"""The estimated event loop time per byte that a binlog reader spends on renumbering and sending MySQL packets. The
throttling of readers uses this estimate because that time is not measured.
"""
READER_SPEED_RATIO_MIN: Final = 2
READ_CREDIT_BYTES_MAX: Final = 16 << 20
"""A lagging binlog reader earns a credit of bytes as the binlog grows, which it may read without being throttled. It
can save up at most this many bytes.
"""
BACKGROUND_SPEED_RATIO_MIN: Final = 4
"""Background work on the binlog pauses in favour of new transactions, but the pauses are kept short enough that it
processes bytes at least this many times as fast as the binlog grows.
"""
CAUGHT_UP_SPEED_RATIO: Final = 1.25
"""Background work that has caught up with the newest binlog events is slowed down, but still processes bytes at least
this many times as fast as the binlog grows.
"""
GROWTH_RATE_WINDOW_SECONDS: Final = 0.25
"""The minimum number of seconds over which the binlog's growth rate is measured for throttling background work."""


def compute_background_pause_seconds(worked: float, *, size: int = 0, growth: float = 0) -> float:
    """Return how many seconds background work should pause, in favour of new commits, after spending `worked` seconds
    on `size` bytes of binlog. The pause is short enough that the work outpaces the binlog's `growth` in bytes per
    second.
    """
    spare = size / (BACKGROUND_SPEED_RATIO_MIN * growth) - worked if growth else math.inf
    return max(min(PAUSE_TO_WORK_RATIO * worked, PAUSE_SECONDS_MAX, spare), 0)


class BinlogReadThrottler:
    """Throttles a node's lagging binlog readers and background work, so that they do not delay the source's semi-sync
    commits. Use it only on the event loop.
    """

    def __init__(self) -> None:
        self.applied_bytes = 0
        """The total bytes of binlog events that this node has applied since it started, from which the log's growth
        rate is computed. `ChannelBinlogReader` increases this counter.
        """
        self.awaited_bytes = math.inf
        """The value of `applied_bytes` at which `ChannelBinlogReader` must set `has_grown`."""
        self.has_grown = trio.Event()
        self.are_commits_waiting: Callable[[], bool] = lambda: False
        self._lock = trio.StrictFIFOLock()
        self._next_at = -math.inf
        self._measured = -math.inf, 0
        self._growth = 0.0

    def growth_bytes_per_second(self) -> float:
        """Return how many bytes of binlog events per second this node has recently received."""
        now, (then, applied) = trio.current_time(), self._measured
        if now - then >= GROWTH_RATE_WINDOW_SECONDS:
            self._growth = (self.applied_bytes - applied) / (now - then)
            self._measured = now, self.applied_bytes
        return self._growth

    async def wait_for_growth(self, size: int) -> None:
        """Wait until `size` more bytes of binlog events are applied, in any channel. Only one task may wait."""
        self.awaited_bytes, self.has_grown = self.applied_bytes + size, trio.Event()
        try:
            await self.has_grown.wait()
        finally:
            self.awaited_bytes = math.inf

    async def pause_after_background_step(self, began: float, size: int) -> None:
        """If new binlog events are arriving, pause a background task to leave the processor to them. The task's last
        step started at time `began` and processed `size` bytes.
        """
        if growth := self.growth_bytes_per_second():
            await trio.sleep(compute_background_pause_seconds(trio.current_time() - began, size=size, growth=growth))

    async def pause_to_match_log_growth(self, began: float, size: int) -> None:
        """Pause a background task that has caught up with the binlog, so that it runs only slightly faster than the
        binlog grows instead of in bursts. Its last step started at time `began` and processed `size` bytes.
        """
        if growth := self.growth_bytes_per_second():
            await trio.sleep_until(began + min(size / (CAUGHT_UP_SPEED_RATIO * growth), PAUSE_SECONDS_MAX))

    def create_reader_throttle(self, *, free_bytes: int = 0) -> ReaderThrottle:
        """Create the throttle for a new binlog reader, such as a replica's stream. The reader's first `free_bytes` are
        never delayed.
        """
        return ReaderThrottle(self, free_bytes)

    def record_reader_work(self, seconds: float) -> None:
        """Record that a binlog reader has worked for `seconds`. The next throttled reader must wait a multiple of that
        time, which leaves the processor to semi-sync commits.
        """
        now = trio.current_time()
        self._next_at = min(max(now, self._next_at) + PAUSE_TO_WORK_RATIO * seconds, now + PAUSE_SECONDS_MAX)

    async def wait_for_turn_to_read(self, size: int) -> None:
        """Make a lagging binlog reader wait before it reads `size` bytes. Such readers go one at a time, with pauses
        that leave the processor to semi-sync commits.
        """
        async with self._lock:
            latest = trio.current_time() + PAUSE_SECONDS_MAX
            await trio.sleep_until(self._next_at)
            # Another read may have finished during the first sleep and moved `_next_at` later. Wait for that too, but
            # no longer than `PAUSE_SECONDS_MAX` in total.
            await trio.sleep_until(min(self._next_at, latest))
            self.record_reader_work(size * EVENT_LOOP_SECONDS_PER_BYTE)


class ReaderThrottle:
    """Throttles one binlog reader, such as a lagging replica, so that it does not delay semi-sync commits. The reader
    earns a credit of bytes as the log grows, and must wait its turn once the credit is used up.
    """

    def __init__(self, pacing: BinlogReadThrottler, free_bytes: int) -> None:
        self._pacing = pacing
        self._credit: float = free_bytes
        self._applied_bytes = pacing.applied_bytes
        self._quiet_at = -math.inf

    async def pause_for_semi_sync_commits(self, size: int) -> None:
        """Pause a lagging binlog reader before it reads `size` bytes, if semi-sync commits are arriving and the reader
        has used up the bytes that it may read unthrottled.

        Call this before each read, so that the reader does not slow down the source's commits.
        """
        self._accrue_unthrottled_bytes(READ_CREDIT_BYTES_MAX)
        if self._credit >= size:
            self._credit -= size
        elif trio.current_time() < self._quiet_at and self._pacing.are_commits_waiting():
            await self._pacing.wait_for_turn_to_read(size)
            self._accrue_unthrottled_bytes(math.inf)

    def _accrue_unthrottled_bytes(self, credit_max: float) -> None:
        """Increase the number of bytes that this binlog reader may read unthrottled, in proportion to the binlog's
        growth since the last call, up to `credit_max`.
        """
        applied = self._pacing.applied_bytes
        if grown := applied - self._applied_bytes:
            self._applied_bytes, self._quiet_at = (applied, trio.current_time() + THROTTLE_RELEASE_SECONDS)
            self._credit = max(self._credit, min(self._credit + READER_SPEED_RATIO_MIN * grown, credit_max))
