"""The clock by which a guard times servers and candidates. It leaves out the guard's own delays.

A guard that is stopped, or waits for a core, would otherwise take a healthy server for a slow one. What protects data
goes by real time instead: the gaps in the guard's `witness`, and the age of the leader's answer.
"""

import threading
import time
from collections.abc import Callable
from typing import Final

from kingbus.base.delay.starvation import CpuReading, StarvationMeter, read_waited_seconds

SLOWDOWN_MAX: Final = 10
"""Waits for a core make a timeout at most so many times as long, so that a starved guard still gives up in the end."""
_TICK_SECONDS: Final = 0.25
_READING_GAP_SECONDS_MAX: Final = 0.5
_NOTICE_WINDOW_SECONDS: Final = 5.0


class AwakeClock:
    """Counts the seconds in which this process could run. Any thread may call it, and one must several times a second.

    A longer pause between two readings shows that the process was stopped. `read_waited` returns the calling thread's
    total wait for a core. Threads often wait at the same time, so the longest of their waits counts, and not the sum.
    """

    def __init__(
        self,
        clock: Callable[[], float] = time.monotonic,
        read_waited: Callable[[], float | None] = read_waited_seconds,
    ) -> None:
        self._clock, self._read_waited = clock, read_waited
        self._lock = threading.Lock()
        self._thread = threading.local()
        """`last` has the time, the thread's total wait and `_delay` at the calling thread's last sample."""
        self._read_at = self._seconds = clock()
        self._delay = 0.0

    def __call__(self) -> float:
        last: tuple[float, float, float] | None = getattr(self._thread, "last", None)
        is_due = last is None or self._clock() - last[0] >= _READING_GAP_SECONDS_MAX
        waited = (self._read_waited() or 0.0) if is_due else None
        with self._lock:
            before, now = self._read_at, self._clock()
            self._delay += max(0.0, now - before - _READING_GAP_SECONDS_MAX)
            if waited is not None:
                if last is not None:
                    at, waited_then, delay_then = last
                    excused = min(waited - waited_then, (now - at) * (1 - 1 / SLOWDOWN_MAX))
                    self._delay = max(self._delay, delay_then + excused)
                self._thread.last = now, waited, self._delay
            # A thread tells of its wait afterwards. The clock then stands still, instead of going back.
            self._read_at, self._seconds = now, max(self._seconds, now - self._delay)
            return self._seconds


class StarvationNotice:
    """Decides when the guard says that it is starved, and when that is over. A stop counts as a wait for a core."""

    def __init__(self, real: float, awake: float, ran: float = 0.0) -> None:
        self._last, self._meter = CpuReading(real, real - awake, ran), StarvationMeter()
        self._meter.record(self._last)

    def update(self, real: float, awake: float, ran: float = 0.0) -> str:
        """Take a reading of both clocks and of the CPU time, and return a line for the log, or ""."""
        if (seconds := real - self._last.at) < _NOTICE_WINDOW_SECONDS:
            return ""
        lost, was_starved = real - awake - self._last.waited, self._meter.is_starved
        self._last = CpuReading(real, real - awake, ran)
        self._meter.record(self._last)
        if self._meter.is_starved == was_starved:
            return ""
        if was_starved:
            return "this guard gets enough CPU time again"
        return (
            f"note: this guard is starved: it was stopped or waited for a core for {lost:.0f} of the last "
            f"{seconds:.0f} s, so a failover may take longer; check the load and the CPU limits of its machine"
        )


now: Final = AwakeClock()
"""This process's clock, which is right only while `keep_time` runs."""


def keep_time(ended: threading.Event, report: Callable[[str], None]) -> None:
    """Read the clock until `ended`, and report starvation. This needs a thread of its own."""
    notice = StarvationNotice(time.monotonic(), now(), time.process_time())
    while not ended.wait(_TICK_SECONDS):
        if line := notice.update(time.monotonic(), now(), time.process_time()):
            report(line)
