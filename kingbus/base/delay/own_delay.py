"""Keeps a node's own delay out of the time that it holds against others.

A node that was stopped, or that waits for a core, has not listened for an answer all that time. Code that judges a
server by its silence therefore uses `seconds_since` and `move_on_after` of this module. They equal trio's time while
the node runs freely, and in every process that does not run `watch`.
"""

import math
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Final, cast

import trio

from kingbus.base.delay.starvation import CpuReading, StarvationMeter, read_waited_seconds
from kingbus.base.tasks import next_aligned_wakeup_time

READING_INTERVAL_SECONDS: Final = 0.5
COUNTED_GAP_SECONDS_MAX: Final = 0.75
"""Of a longer time between two readings, the rest is a stall of this process."""
SLOWED_PACE: Final = 0.25
"""The share of the time that counts while the node waits for a core. It is not 0, so that a dead server is found."""
_DELAYS_MAX: Final = 512


class DelayLedger:
    """Records when this process was delayed. It does no I/O."""

    def __init__(self, now: float) -> None:
        self.pace = 1.0
        self._noted_at = now
        self._delays: deque[tuple[float, float, float]] = deque(maxlen=_DELAYS_MAX)
        """The beginning and end of each period with a delay, and the share of it that was lost."""

    def note_running(self, now: float, *, is_slowed: bool) -> None:
        """Record that the event loop runs, and whether the time from now on counts only in part."""
        if lost := self._lost_share(now):
            self._delays.append((self._noted_at, now, lost))
        self._noted_at, self.pace = now, SLOWED_PACE if is_slowed else 1.0

    def seconds_between(self, moment: float, now: float) -> float:
        """Return the time since `moment` without the delays, including a stall that has only just ended."""
        seconds = now - moment - max(0.0, now - max(moment, self._noted_at)) * self._lost_share(now)
        for began_at, ended_at, lost in reversed(self._delays):
            if ended_at <= moment:
                break
            seconds -= (ended_at - max(moment, began_at)) * lost
        return seconds

    def _lost_share(self, now: float) -> float:
        gap = now - self._noted_at
        return 1 - (self.pace if gap * self.pace <= COUNTED_GAP_SECONDS_MAX else COUNTED_GAP_SECONDS_MAX / gap)


class _Watch:
    def __init__(self) -> None:
        self.meter = StarvationMeter()
        self.ledger = DelayLedger(trio.current_time())
        self.limits: dict[trio.CancelScope, tuple[float, float]] = {}
        """The beginning and length of each time limit. A deadline would expire in a stall, before it could be moved."""
        self.sleep = trio.CancelScope()

    def end_limits(self, now: float) -> float:
        """Cancel what has used up its time, and return the earliest moment at which more may be due."""
        due_at = math.inf
        for scope, (began_at, seconds) in self.limits.items():
            if (left := seconds - self.ledger.seconds_between(began_at, now)) > 1e-6:
                due_at = min(due_at, now + left / self.ledger.pace)
            else:
                scope.cancel()
        return due_at


_watch: Final = trio.lowlevel.RunVar[_Watch | None]("own_delay", default=None)


def _read_cpu(now: float) -> CpuReading | None:
    waited = read_waited_seconds()
    return None if waited is None else CpuReading(now, waited, time.process_time())


async def watch(read: Callable[[float], CpuReading | None] = _read_cpu) -> None:
    """Measure this event loop's delay, and end the limits of `move_on_after`, until cancelled."""
    own, read_at = _Watch(), -math.inf
    _watch.set(own)
    try:
        while True:
            if (now := trio.current_time()) >= read_at:
                if reading := read(now):
                    own.meter.record(reading)
                own.ledger.note_running(now, is_slowed=own.meter.is_slowed)
                read_at = next_aligned_wakeup_time(READING_INTERVAL_SECONDS)
            with trio.move_on_at(min(read_at, own.end_limits(now))) as own.sleep:
                await trio.sleep_forever()
    finally:
        _watch.set(None)
        for scope, (began_at, seconds) in own.limits.items():
            scope.deadline = began_at + seconds


def meter() -> StarvationMeter:
    """Return this process's meter, which has no readings unless `watch` runs."""
    own = _watch.get()
    return StarvationMeter() if own is None else own.meter


def pace() -> float:
    """Return the share of the time that counts at present."""
    own = _watch.get()
    return 1.0 if own is None else own.ledger.pace


def seconds_since(moment: float) -> float:
    """Return the time since a moment of trio's clock, without this node's own delay."""
    own, now = _watch.get(), trio.current_time()
    return now - moment if own is None else own.ledger.seconds_between(moment, now)


def move_on_after(seconds: float) -> AbstractContextManager[trio.CancelScope, bool]:
    """Cancel the block after `seconds`, not counting this node's own delay."""
    # The cast tells the type checker that the block may end early.
    return cast("AbstractContextManager[trio.CancelScope, bool]", _limit(seconds))


@contextmanager
def _limit(seconds: float) -> Iterator[trio.CancelScope]:
    own, now = _watch.get(), trio.current_time()
    with trio.CancelScope() as scope:
        if own is None:
            scope.deadline = now + seconds
            yield scope
            return
        own.limits[scope] = now, seconds
        own.sleep.deadline = min(own.sleep.deadline, now + seconds)
        try:
            yield scope
        finally:
            del own.limits[scope]


@contextmanager
def fail_after(seconds: float) -> Iterator[None]:
    """Like `move_on_after`, but raise trio.TooSlowError."""
    with move_on_after(seconds) as scope:
        yield
    if scope.cancelled_caught:
        raise trio.TooSlowError
