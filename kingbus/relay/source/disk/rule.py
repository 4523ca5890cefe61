"""Decides whether commits hang at the source's own disk. No I/O.

A lack of commits proves nothing: the source may be idle, locked, or waiting for semi-sync. A hang needs a client that
wants to write, and a request to the disk that does not end.

The source's binlog file is measured while a transaction is being written to it. Every statement that shows the size
waits for that write. A dump does not, and is refused if it would begin beyond the file's end.
"""

import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import Final, TypeAlias

from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.disk_counters import DiskCounters

DISK_HANG_SECONDS: Final = 30.0
SUSPICION_SECONDS: Final = 3.5
DOUBT_SECONDS: Final = 10.0
"""After so long a wait, the status says that it is not known whether the source can commit."""
SYNC_BYTES_PER_SECOND: Final = 2 << 20
"""A sync shows no progress, so a huge transaction gets the time that a disk of this speed would need."""
SMALL_GROWTH_BYTES: Final = 4096
_WRITES_OF_A_BATCH: Final = 2
"""The doublewrite buffer's own writes, by which `queued_writes` is too low while they last."""
_SAMPLE_SECONDS_MAX: Final = 5.0
"""Of a longer time between two samples, the rest may have been a stall of the whole machine."""

_POSITION_MAX: Final = (1 << 32) - 1
_BEYOND_MEASURE_BYTES: Final = 1 << 40
_WIDENING: Final = 8
_PRECISION: Final = 64


class Unmeasured(Enum):
    BLOCKED = auto()
    """The server answers queries, but hangs as soon as it touches its files."""
    UNKNOWN = auto()


Growth: TypeAlias = int | Unmeasured
"""The bytes in the source's binlog file beyond the relay's copy, rounded up."""


class DiskVerdict(Enum):
    WORKS = auto()
    UNKNOWN = auto()
    HANGS = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskSample:
    at: float
    counters: DiskCounters
    progress: object = None
    """Changes with every commit."""
    unwritten: GtidSet = field(default_factory=GtidSet)
    """The transactions that have a GTID, but are not sent although no commit waits for semi-sync."""
    waits_for_semi_sync: bool = False


class DiskWaits:
    """Measures for how long InnoDB and the binary log have each waited for the disk, from successive samples."""

    def __init__(self) -> None:
        self._last: DiskSample | None = None
        self._redo = self._pages = self._binlog = self._queue = 0.0
        self._writes_of_empty_queue = 0
        self._running_min = math.inf
        self._may_have_prepared = False
        self.prepared_seconds = 0.0
        """For how long sessions that may have prepared a commit have got no GTID, as in a rotation. It is no proof."""
        # What the clients did before the first sample is unknown, and must not excuse a disk that hangs.
        self._has_writer = self._has_committer = True
        self._is_locked = False

    @property
    def innodb_seconds(self) -> float:
        return max(self._redo, self._pages) if self._has_writer else 0.0

    @property
    def is_innodb_in_doubt(self) -> bool:
        """Whether InnoDB has waited too long for a healthy server, or for long seems to, although nothing is proven."""
        return self.innodb_seconds >= DOUBT_SECONDS or (self._has_writer and self._queue >= DISK_HANG_SECONDS)

    @property
    def binlog_seconds(self) -> float:
        return self._binlog if self._has_committer else 0.0

    @property
    def is_awaited(self) -> bool:
        """Whether the last sample shows anything that the next ones may prove to be a wait."""
        last = self._last.counters if self._last else DiskCounters()
        is_pending = last.is_redo_pending or self._are_pages_pending(last)
        return is_pending or any((self._redo, self._pages, self._binlog, self._queue, self.prepared_seconds))

    def restart(self) -> None:
        """Record progress that the counters do not show."""
        self._redo = self._pages = self._binlog = self._queue = 0.0

    def record(self, sample: DiskSample) -> None:
        last, self._last = self._last or sample, sample
        old, new, seconds = last.counters, sample.counters, min(sample.at - last.at, _SAMPLE_SECONDS_MAX)
        is_still = sample.progress == last.progress
        is_redo_still = is_still and old.redo_done == new.redo_done
        are_pages_still = is_redo_still and old.pages_done == new.pages_done
        is_unwritten = is_still and last.unwritten and sample.unwritten.contains(last.unwritten)
        self._redo = self._redo + seconds if is_redo_still and old.is_redo_pending and new.is_redo_pending else 0.0
        if new.queued_pages == 0:
            self._writes_of_empty_queue = new.queued_writes
        are_pending = self._are_pages_pending(old) and self._are_pages_pending(new)
        lacks_room = new.free_page_waits != old.free_page_waits
        self._pages = self._pages + seconds if are_pages_still and (are_pending or lacks_room) else 0.0
        self._queue = self._queue + seconds if are_pages_still and new.queued_pages else 0.0
        self._binlog = self._binlog + seconds if is_unwritten else 0.0
        self._note_clients(old, sample)
        self._running_min = min(self._running_min, new.running)
        has_prepared = self._may_have_prepared or new.prepares != old.prepares
        self._may_have_prepared = has_prepared and new.running > self._running_min
        is_held = is_still and self._may_have_prepared and not (sample.unwritten or sample.waits_for_semi_sync)
        self.prepared_seconds = self.prepared_seconds + seconds if is_held else 0.0

    def record_stuck_commit(self, at: float, progress: object) -> None:
        """Record that a commit waits inside InnoDB, which keeps the counters from being read."""
        counters = replace(self._last.counters if self._last else DiskCounters(), are_pages_pending=True)
        self.record(DiskSample(at=at, counters=counters, progress=progress))
        self._has_writer = True

    def _are_pages_pending(self, counters: DiskCounters) -> bool:
        # Compression misleads the count of bytes, and writes to other files the count of writes, but not both alike.
        is_confirmed = counters.queued_writes > self._writes_of_empty_queue + _WRITES_OF_A_BATCH
        return counters.are_pages_pending or (bool(counters.queued_pages) and is_confirmed)

    def _note_clients(self, old: DiskCounters, sample: DiskSample) -> None:
        new = sample.counters
        has_prepared = new.prepares != old.prepares
        has_tried = new.writes != old.writes or new.free_page_waits != old.free_page_waits
        if new.locks != old.locks and max(self._redo, self._pages) < SUSPICION_SECONDS:
            # A backup may freeze the file system under its lock. The writers then wait for that lock.
            self._is_locked, self._has_writer = True, False
        elif has_prepared or (has_tried and not self._is_locked):
            self._is_locked, self._has_writer = False, True
        elif not (new.is_redo_pending or new.are_pages_pending or new.queued_pages):
            self._has_writer = False
        is_pending = bool(sample.unwritten) or new.is_redo_pending
        self._has_committer = has_prepared or (self._has_committer and is_pending)


def seconds_allowed(growth: Growth) -> float:
    """Return for how long the disk may show no progress."""
    return DISK_HANG_SECONDS + (growth // SYNC_BYTES_PER_SECOND if isinstance(growth, int) else 0)


def judge_growth(first: Growth, last: Growth, *, is_innodb_stuck: bool, has_sent_all: bool) -> DiskVerdict:
    """Judge a commit that has not left the binary log, from the file's growth early and late in the wait.

    `has_sent_all` means that the dump's heartbeats say that there is nothing more to send.
    """
    if last is Unmeasured.UNKNOWN and not (isinstance(first, int) and first > SMALL_GROWTH_BYTES):
        # Clients that reconnect use up the connections. A huge transaction would have shown in the first size.
        last = first
    if isinstance(last, int) and last != first:
        return DiskVerdict.WORKS
    is_proven = last == first and (last in {0, Unmeasured.BLOCKED} or (isinstance(last, int) and has_sent_all))
    return DiskVerdict.HANGS if is_proven or is_innodb_stuck else DiskVerdict.UNKNOWN


async def measure_growth(has_position: Callable[[int], Awaitable[bool]], known_size: int) -> Growth:
    """Find by how much the file exceeds `known_size`. An unchanged file gives the same result."""
    room = _POSITION_MAX - known_size
    if room <= 0 or not await has_position(known_size):
        return Unmeasured.UNKNOWN
    if not await has_position(known_size + 1):
        return 0
    low, high = 1, min(room, SMALL_GROWTH_BYTES)
    while await has_position(known_size + high):
        if high == room:
            return _BEYOND_MEASURE_BYTES
        low, high = high, min(room, high * _WIDENING)
    while high - low > max(SMALL_GROWTH_BYTES, low // _PRECISION):
        middle = (low + high) // 2
        low, high = (middle, high) if await has_position(known_size + middle) else (low, middle)
    return high
