"""Decides whether a process is starved of CPU time, from how long its event loop waits for a core.

It also reads how long a thread has waited, so that a process can tell its own delay from that of others.

Two measures must agree. The share of the wall time spent waiting shows that the process suffers, but it grows with the
work to do. The slowdown, which is the wait for each second of CPU time that the process gets, shows how crowded the
machine is. It stays low if the process competes only with its own threads or a few neighbours, and it can be compared
between a busy leader and an idle follower.
"""

from collections import deque
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

STARVED_SHARE: Final = 0.6
STARVED_SLOWDOWN: Final = 5.0
RELIEVED_SHARE: Final = 0.2
RELIEVED_SLOWDOWN: Final = 2.5
WINDOW_SECONDS: Final = 2.0
"""The time over which the waits must be long before a process counts as starved."""
RELIEF_SECONDS: Final = 5.0
"""For how long the waits must be short before the starvation is over."""
LASTING_SECONDS: Final = 3.0
"""For how long the waits must stay long, once a process is starved, before people are told."""
MEMORY_SECONDS: Final = 30.0
_CPU_SECONDS_MIN: Final = 1e-3

_SCHEDULER_STATISTICS: Final = Path("/proc/thread-self/schedstat")


def read_waited_seconds() -> float | None:
    """Return the total time for which the calling thread could have run, but had no core.

    Time that a CPU limit took away counts, and time asleep, stopped or waiting for a disk does not. The result is None
    if the system does not tell.
    """
    try:
        return int(_SCHEDULER_STATISTICS.read_bytes().split()[1]) / 1e9
    except OSError, ValueError, IndexError:
        return None


class CpuReading(NamedTuple):
    """Running totals, in seconds: the time, the event loop's wait for a core, and the CPU time of all threads."""

    at: float
    waited: float
    ran: float


class _Wait(NamedTuple):
    share: float = 0.0
    slowdown: float = 0.0

    @classmethod
    def between(cls, first: CpuReading, last: CpuReading) -> _Wait:
        waited = last.waited - first.waited
        if last.at <= first.at:
            return cls()
        return cls(min(1.0, waited / (last.at - first.at)), waited / max(last.ran - first.ran, _CPU_SECONDS_MIN))

    @property
    def is_long(self) -> bool:
        return self.share >= STARVED_SHARE and self.slowdown >= STARVED_SLOWDOWN

    @property
    def is_short(self) -> bool:
        return self.share < RELIEVED_SHARE or self.slowdown < RELIEVED_SLOWDOWN


@dataclass(frozen=True, slots=True, kw_only=True)
class CpuSupply:
    """How well a process gets CPU time."""

    is_starved: bool = False
    was_starved: bool = False
    """Whether it is starved, or has been within `MEMORY_SECONDS`."""
    slowdown: float = 0.0
    """Over the last `WINDOW_SECONDS`."""
    usual_slowdown: float = 0.0
    """Over the last `MEMORY_SECONDS`."""


class StarvationMeter:
    """Turns readings, about two a second, into a verdict that does not flicker."""

    def __init__(self) -> None:
        self.is_slowed = False
        """Whether the wait was long since the reading before, or the process is starved and not yet relieved."""
        self._window: deque[CpuReading] = deque()
        self._memory: deque[CpuReading] = deque()
        self._wait = _Wait()
        self.is_starved = False
        self._long_seconds = self._short_seconds = 0.0
        self._long_at = 0.0
        self._starved_at: float | None = None

    @property
    def share(self) -> float:
        """The share of the last `WINDOW_SECONDS` that was spent waiting."""
        return self._wait.share

    @property
    def is_lasting(self) -> bool:
        """Whether the process is starved, not only by a burst, and has waited long within `RELIEF_SECONDS`."""
        return self.is_starved and self._long_seconds >= LASTING_SECONDS

    def supply(self) -> CpuSupply | None:
        """Return the verdict, or None without readings."""
        if not self._memory:
            return None
        now = self._memory[-1]
        return CpuSupply(
            is_starved=self.is_starved,
            was_starved=self._starved_at is not None and now.at < self._starved_at + MEMORY_SECONDS,
            slowdown=self._wait.slowdown,
            usual_slowdown=_Wait.between(self._memory[0], now).slowdown,
        )

    def record(self, reading: CpuReading) -> None:
        before = self._window[-1] if self._window else reading
        for readings, seconds in ((self._window, WINDOW_SECONDS), (self._memory, MEMORY_SECONDS)):
            readings.append(reading)
            while len(readings) > 1 and readings[1].at <= reading.at - seconds:
                readings.popleft()
        self._wait = wait = _Wait.between(self._window[0], reading)
        if wait.is_long:
            self._long_at = reading.at
        if self.is_starved:
            self._long_seconds += reading.at - before.at if wait.is_long else 0.0
            if not wait.is_long and reading.at >= self._long_at + RELIEF_SECONDS:
                self._long_seconds = 0.0
            self._short_seconds = self._short_seconds + reading.at - before.at if wait.is_short else 0.0
            self.is_starved, self._starved_at = self._short_seconds < RELIEF_SECONDS, reading.at
        elif wait.is_long and reading.at >= self._window[0].at + WINDOW_SECONDS:
            self.is_starved, self._starved_at = True, reading.at
            self._long_seconds = self._short_seconds = 0.0
        self.is_slowed = _Wait.between(before, reading).is_long or (self.is_starved and not wait.is_short)
