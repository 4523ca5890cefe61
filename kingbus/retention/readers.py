"""Decides which readers of the log are worth waiting for. This module does no I/O.

A reader is a dump or the archiver. It is *endangered* while a purge is due that would remove events which it has yet to
read. The relay waits for no reader that stalls, nor for an archiver that proves slower than the source writes. A
replica's speed is not judged: `allowance` limits the wait for it. Times are seconds of a monotonic clock.
"""

from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from kingbus.binlog.write_mark import WriteMark
from kingbus.retention.replica_needs import ARCHIVER_PSEUDO_REPLICA_NAME

ARCHIVER_LABEL: Final = "the archive"
START_SECONDS: Final = 10.0
"""How long a reader may take to make its first progress, or to attach again."""
STALL_SECONDS: Final = 20.0
"""How long a reader that has made progress may then make none."""
TRIAL_SECONDS: Final = 30.0
"""How long the relay waits for an archiver that is slower than the source writes."""
ARCHIVE_PAUSE_SECONDS: Final = 300.0
"""The longest pause for the archiver at a relay without a backlog."""
SETBACKS_MAX: Final = 3
"""How often the archiver may start over in one file, as after a failed upload, and get a new trial."""
RECENT_SECONDS: Final = 15.0
RATE_WINDOW_SECONDS: Final = 300.0
"""The archiver is too slow only if it was so both in this time and in the last RECENT_SECONDS. So a burst at the source
does not end the wait, whether the burst is past or has just begun.
"""
MEMORY_SECONDS: Final = 600.0
"""How long a wait is remembered after the reader was last endangered."""
CURRENT_SECONDS: Final = 3.0
"""The lag up to which the relay has no backlog. Events' timestamps have whole seconds."""


class Reader(NamedTuple):
    """Where a reader is: at `position` in the file with the ordinal `file`, or at 0 if unknown."""

    channel: int
    name: str
    label: str
    file: int
    position: int

    @property
    def is_archiver(self) -> bool:
        return self.name == ARCHIVER_PSEUDO_REPLICA_NAME


@dataclass(frozen=True, slots=True, kw_only=True)
class SourcePace:
    """How a channel's receiver stands to its source."""

    lag_seconds: float | None = None
    """None while nothing is pulled."""
    paused_seconds: float = 0.0
    """For how long received events have now been waiting for a reader."""
    mark: WriteMark | None = None

    @property
    def is_current(self) -> bool:
        return self.lag_seconds is not None and self.lag_seconds <= CURRENT_SECONDS


class _Sample(NamedTuple):
    time: float
    read: int
    mark: WriteMark

    def is_slower_since(self, earlier: _Sample) -> bool:
        return self.read - earlier.read <= self.mark.bytes_since(earlier.mark)


@dataclass(slots=True)
class _Wait:
    """The pauses for the archiver, from the first until it has caught up."""

    first_pace: SourcePace
    last_at: float
    unmarked_lag: float | None = None
    """The lag at the time from which the source's rate has been unknown."""
    samples: deque[_Sample] = field(default_factory=deque)

    def is_too_slow(self, read: int, pace: SourcePace, now: float) -> bool:
        self.last_at = now
        if self.first_pace.is_current and pace.paused_seconds >= ARCHIVE_PAUSE_SECONDS:
            # There was no backlog, so this pause alone keeps new transactions from the replicas.
            return True
        if pace.mark is None:
            # The source's rate is unknown, which leaves the growth of the lag to judge by.
            lag = pace.lag_seconds or 0.0
            if self.unmarked_lag is None:
                self.unmarked_lag = lag
            return lag - self.unmarked_lag >= TRIAL_SECONDS
        samples, self.unmarked_lag = self.samples, None
        if samples and samples[-1].mark is pace.mark:
            return False
        if samples and samples[-1].mark.server_uuid != pace.mark.server_uuid:
            samples.clear()
        samples.append(last := _Sample(now, read, pace.mark))
        while now - samples[0].time > RATE_WINDOW_SECONDS:
            samples.popleft()
        if now - samples[0].time < TRIAL_SECONDS:
            return False
        recent = next(each for each in reversed(samples) if now - each.time >= RECENT_SECONDS)
        return last.is_slower_since(samples[0]) and last.is_slower_since(recent)


@dataclass(slots=True)
class _Progress:
    """What a reader has done since it fell behind."""

    reader: Reader
    stalls_at: float
    seen_at: float
    read: int = 0
    setbacks: int = 0
    furthest_file: int = 0
    wait: _Wait | None = None
    is_too_slow: bool = False


class ReaderWatch:
    """Follows the progress of readers that are behind.

    `file_size` takes a channel and a file's ordinal, and returns None for a purged file.
    """

    def __init__(self, file_size: Callable[[int, int], int | None]) -> None:
        self._file_size = file_size
        self._behind: dict[tuple[int, str], _Progress] = {}

    def observe(self, behind: Iterable[Reader], caught_up: Iterable[Reader], now: float) -> None:
        """Record where the readers are. One that has caught up starts with a clean record."""
        for reader in caught_up:
            self._behind.pop((reader.channel, reader.name), None)
        for reader in behind:
            key = reader.channel, reader.name
            if (known := self._behind.get(key)) is None:
                self._behind[key] = _Progress(reader, stalls_at=now + START_SECONDS, seen_at=now)
            else:
                self._advance(known, reader, now)
        self._behind = {key: each for key, each in self._behind.items() if now - each.seen_at < MEMORY_SECONDS}

    def _advance(self, known: _Progress, reader: Reader, now: float) -> None:
        before, known.seen_at = known.reader, now
        if reader.file == before.file and reader.position in {0, before.position}:
            return
        known.reader = reader
        if self._file_size(reader.channel, before.file) is None:
            # A purge moves the archiver on to the next file, which is no progress of its own.
            moved = reader.position
        else:
            low, high = sorted((before.file, reader.file))
            between = sum(self._file_size(reader.channel, each) or 0 for each in range(low, high))
            sign = 1 if reader.file > before.file else -1
            moved = sign * between + reader.position - before.position
        if reader.file > known.furthest_file:
            known.furthest_file, known.setbacks = reader.file, 0
        if moved < 0 and known.wait is not None and known.setbacks < SETBACKS_MAX:
            known.setbacks += 1
            known.wait.samples.clear()
        if moved:
            known.read += moved
            known.stalls_at = now + STALL_SECONDS

    def reason_to_give_up(self, reader: Reader, pace: SourcePace, now: float) -> str:
        """Return why the relay must not wait for this endangered reader, or "" if it should."""
        known = self._behind[reader.channel, reader.name]
        if now >= known.stalls_at:
            return "it makes no progress"
        if reader.is_archiver and pace.lag_seconds is not None and not known.is_too_slow:
            if known.wait is None or now - known.wait.last_at > MEMORY_SECONDS:
                known.wait = _Wait(pace, now)
            known.is_too_slow = known.wait.is_too_slow(known.read, pace, now)
        return "it does not keep up with the source" if known.is_too_slow else ""
