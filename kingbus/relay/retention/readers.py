"""Notices which readers of the log have stalled. This module does no I/O.

A reader is a dump or the archiver. It is *endangered* while a purge is due that would remove events which it has yet to
read. A reader's speed is not judged. Times are seconds of a monotonic clock.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final, NamedTuple

from kingbus.relay.retention.replica_needs import ARCHIVER_PSEUDO_REPLICA_NAME

ARCHIVER_LABEL: Final = "the archive"
START_SECONDS: Final = 10.0
"""How long a reader may take to make its first progress, or to attach again."""
STALL_SECONDS: Final = 20.0
"""How long a reader that has made progress may then make none."""
MEMORY_SECONDS: Final = 600.0
"""How long a reader's progress is remembered after it was last seen."""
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

    @property
    def is_current(self) -> bool:
        return self.lag_seconds is not None and self.lag_seconds <= CURRENT_SECONDS


@dataclass(slots=True)
class _Progress:
    """Where a reader that is behind was last seen."""

    reader: Reader
    stalls_at: float
    seen_at: float


class ReaderWatch:
    """Follows the progress of readers that are behind. `is_purged` tells whether a reader's file is gone."""

    def __init__(self, is_purged: Callable[[Reader], bool]) -> None:
        self._is_purged = is_purged
        self._behind: dict[tuple[int, str], _Progress] = {}

    def observe(self, behind: Iterable[Reader], caught_up: Iterable[Reader], now: float) -> None:
        """Record where the readers are. One that has caught up starts with a clean record."""
        for reader in caught_up:
            self._behind.pop((reader.channel, reader.name), None)
        for reader in behind:
            fresh = _Progress(reader, stalls_at=now + START_SECONDS, seen_at=now)
            known = self._behind.setdefault((reader.channel, reader.name), fresh)
            known.seen_at = now
            if reader.file != known.reader.file or reader.position not in {0, known.reader.position}:
                # A purge moves the archiver on to the next file, which is no progress of its own.
                if reader.position or not self._is_purged(known.reader):
                    known.stalls_at = now + STALL_SECONDS
                known.reader = reader
        self._behind = {key: each for key, each in self._behind.items() if now - each.seen_at < MEMORY_SECONDS}

    def has_stalled(self, reader: Reader, now: float) -> bool:
        return now >= self._behind[reader.channel, reader.name].stalls_at
