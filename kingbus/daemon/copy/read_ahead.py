"""Keeps several reads of a copy in flight, and returns their data in the order of the files.

A single read at a time would deliver only one reply in each round trip. Each read is a call on a
connection of its own, so a donor needs no special support. This module must not depend on where the
data is stored.
"""

import math
from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final

import trio

from kingbus.broadcast import Broadcast
from kingbus.daemon.copy import calls
from kingbus.storage.copy.errors import UnfitOfferError
from kingbus.storage.copy.staging import MissingRange
from kingbus.storage.errors import StorageError
from kingbus.transport.errors import TransportError
from kingbus.transport.kept_connections import CONNECTIONS_MAX

READS_IN_FLIGHT_MAX: Final = CONNECTIONS_MAX
"""The maximum number of reads in flight."""
BUFFERED_READS_MAX: Final = 2 * READS_IN_FLIGHT_MAX
"""The maximum number of reads that are in flight or wait to be stored. They total 8 MiB."""
READS_PER_WRITE_MAX: Final = 4
"""The maximum number of replies that one write stores. Merging replies saves thread switches."""
INITIAL_READS_IN_FLIGHT: Final = 4
"""The limit of reads in flight before the first reply shows how fast the link is."""
QUIET_READS_MIN: Final = 4
"""The fewest reads in flight while no semi-sync commits arrive, so that both sides work at once."""
IGNORED_ROUND_TRIP_SECONDS: Final = 0.01
"""This much of a measured round trip is ignored, so that a loaded donor does not seem distant."""
ROUND_TRIP_SECONDS_PER_READ: Final = 0.0025
"""One read is kept in flight for each such interval in the round-trip time, enough for 100 MB/s.

A distant recipient therefore sends the donor no more reads per second than a near recipient.
"""
SLOW_READ_SECONDS: Final = 2.5
"""A read that takes longer than this, a quarter of its timeout, shows that the link is full."""
BUSY_QUEUE_SECONDS: Final = 0.25
"""During semi-sync commits, a read is already slow if it exceeds the round trip by this much.

Appends and heartbeats may share the link, and would wait in the same queue.
"""
PAUSE_FACTOR: Final = 2.0
"""During semi-sync commits, each read is followed by a pause of this many times its duration.

The round-trip time counts towards the pause, because the donor does no work for the read then.
"""
PAUSE_SECONDS_MAX: Final = 0.05


class ReadWindow:
    """Decides how many reads may be in flight, from the round-trip time and the replies' speed."""

    def __init__(self, round_trip_seconds: float) -> None:
        self._for_distance = max(1, math.ceil(round_trip_seconds / ROUND_TRIP_SECONDS_PER_READ))
        self._busy_read_seconds_max = round_trip_seconds + BUSY_QUEUE_SECONDS
        self._for_link = INITIAL_READS_IN_FLIGHT
        self._is_donor_busy = True

    @property
    def size(self) -> int:
        """The number of reads that may be in flight now."""
        useful = max(self._for_distance, 1 if self._is_donor_busy else QUIET_READS_MIN)
        return min(useful, self._for_link)

    def note_reply(self, seconds: float, *, is_donor_busy: bool) -> None:
        """Widen the window after a quick reply, and halve it after a slow one.

        On a narrow link, more reads would only wait for each other until they time out.
        """
        if seconds > (self._busy_read_seconds_max if is_donor_busy else SLOW_READ_SECONDS):
            self._for_link = max(1, self.size // 2)
        else:
            self._for_link = min(READS_IN_FLIGHT_MAX, self.size + 1)
        self._is_donor_busy = is_donor_busy


@dataclass(slots=True)
class _Read:
    part: MissingRange
    has_ended: bool = False
    data: bytes = b""
    error: StorageError | TransportError | None = None


class ReadAhead:
    """Fetches the planned ranges of files in tasks of `nursery`, `chunk_bytes` in each read.

    `ask` sends one READ call to the donor, and returns the body of the reply.
    """

    def __init__(
        self,
        nursery: trio.Nursery,
        ask: Callable[[MissingRange], Awaitable[bytes]],
        *,
        round_trip_seconds: float,
        chunk_bytes: int,
    ) -> None:
        self._nursery = nursery
        self._ask = ask
        self._round_trip_seconds = max(0, round_trip_seconds - IGNORED_ROUND_TRIP_SECONDS)
        self._window = ReadWindow(self._round_trip_seconds)
        self._chunk_bytes = chunk_bytes
        self._running = 0
        self._changed = Broadcast()
        self._reads: deque[_Read] = deque()
        self._unasked: Iterator[MissingRange] = iter(())

    def plan(self, ranges: Sequence[MissingRange]) -> None:
        """Set the ranges that `take` returns from now on.

        Reads that were started for the previous plan are kept if the new plan begins with them.
        """
        self._unasked = self._split_into_chunks(ranges)
        if list(islice(self._unasked, len(self._reads))) != [each.part for each in self._reads]:
            self._reads.clear()
            self._unasked = self._split_into_chunks(ranges)

    async def take(self) -> bytes:
        """Return the next bytes of the plan, all of one file, or raise the error of their read."""
        self._start_reads()
        while not self._reads or not self._reads[0].has_ended:
            await self._changed.wait()
        first = self._reads.popleft()
        if first.error is not None:
            raise first.error
        chunks = [first.data]
        while self._reads and len(chunks) < READS_PER_WRITE_MAX:
            read = self._reads[0]
            if not read.has_ended or read.error is not None or read.part.name != first.part.name:
                break
            chunks.append(self._reads.popleft().data)
        return b"".join(chunks)

    def _start_reads(self) -> None:
        """Start reads until the window is full, or until too many replies wait for a slow disk."""
        room = min(self._window.size - self._running, BUFFERED_READS_MAX - len(self._reads))
        for part in islice(self._unasked, max(0, room)):
            self._running += 1
            self._reads.append(_Read(part))
            self._nursery.start_soon(self._run, self._reads[-1])

    def _split_into_chunks(self, ranges: Sequence[MissingRange]) -> Iterator[MissingRange]:
        for each in ranges:
            end = each.offset + each.length
            for offset in range(each.offset, end, self._chunk_bytes):
                yield MissingRange(each.name, offset, min(self._chunk_bytes, end - offset))

    async def _run(self, read: _Read) -> None:
        part = read.part
        try:
            # Repeat the request until the range is complete, because the donor may send fewer bytes
            # than requested.
            while (held := len(read.data)) < part.length:
                missing = MissingRange(part.name, part.offset + held, part.length - held)
                read.data += await self._fetch(missing)
        except (StorageError, TransportError) as error:
            read.error = error
        read.has_ended = True
        self._running -= 1
        self._start_reads()
        self._changed.notify()

    async def _fetch(self, part: MissingRange) -> bytes:
        began = trio.current_time()
        reply = await self._ask(part)
        seconds, data = trio.current_time() - began, reply[1:]
        if not 0 < len(data) <= part.length:
            raise UnfitOfferError(
                f"the donor sent {len(data)} bytes of {part.name} instead of {part.length}"
            )
        is_donor_busy = reply.startswith(calls.BUSY)
        self._window.note_reply(seconds, is_donor_busy=is_donor_busy)
        if is_donor_busy:
            rest = min(PAUSE_FACTOR * seconds, PAUSE_SECONDS_MAX)
            await trio.sleep(max(0, rest - self._round_trip_seconds))
        return data
