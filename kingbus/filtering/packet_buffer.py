"""Wraps the binlog events that pass the table filter in MySQL packets, and keeps the client's binlog position correct
although events are missing.

Each event keeps its original `log_pos`, from which most clients take their position. A MySQL replica adds up event
lengths instead, and may need filler events. See docs/decisions/0056-filtered-dumps.md.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import accumulate
from struct import Struct
from typing import Final

import numpy as np
from numpy.typing import NDArray

from kingbus.binlog.artificial import build_event
from kingbus.binlog.checksum import CRC_BYTES
from kingbus.binlog.event_types import EventType
from kingbus.binlog.header import EVENT_HEADER_BYTES, EVENT_SIZE_OFFSET, FLAG_IGNORABLE, BytesLike
from kingbus.binlog.receive_buffer import PACKET_HEADER_BYTES, PACKET_LENGTH_MAX
from kingbus.crc import crc32
from kingbus.errors import KingbusError

OUTPUT_CHUNK_BYTES: Final = 512 << 10
_UINT32_STRUCT: Final = Struct("<I")
_SERVER_ID_AT, _LOG_POS_AT = 5, 13


class UnfilterableTransactionError(KingbusError):
    """The table filter can neither send nor drop a transaction safely, so the replica's binlog stream must stop. The
    message reveals none of the transaction's content.
    """


class FilterRequiresGtidsError(UnfilterableTransactionError):
    """Table filtering would make a transaction longer than it is in the binlog, so a replica that replicates by file
    and position would compute wrong positions. The replica must use GTID auto-positioning instead.
    """


class TableListMustChangeError(UnfilterableTransactionError):
    """The table filter refuses a transaction that must not be skipped either, because the replica would then miss later
    changes. The message says how to change `--tables`.
    """


class InvalidStartPositionError(KingbusError):
    """A replica with a table filter asked to start at a binlog position that is not an event boundary. Only replicas
    that compute their position from event lengths get this error.
    """


@dataclass(frozen=True, slots=True)
class FilteredPackets:
    """A run of MySQL packets with filtered binlog events, whose sequence numbers are not filled in yet. `end_position`
    is the client's binlog position after the last packet.
    """

    data: memoryview
    packet_offsets: NDArray[np.int64]
    end_position: int
    continues_split_event: bool = False


@dataclass(frozen=True, slots=True)
class LengthenedTransactionMarker:
    """A marker in the filter's output: filtering made the transaction that ends at `position` longer. A replica that
    adds up event lengths is now past that binlog position, and must be corrected.
    """

    position: int


def build_filler_event(size: int, end: int, *, server_id: int, crc: bool) -> bytes:
    """Build an IGNORABLE binlog event of `size` bytes, which takes the place of filtered-out events so that a replica's
    position stays correct.

    The event is never smaller than a header and checksum.
    """
    body = bytes(max(0, size - EVENT_HEADER_BYTES - CRC_BYTES * crc))
    return build_event(EventType.IGNORABLE, body, server_id=server_id, crc=crc, log_pos=end, flags=FLAG_IGNORABLE)


class FilteredPacketBuffer:
    """Buffers the binlog events that passed the table filter as MySQL packets, until `drain_packets` returns them.

    Events that end at or before the binlog position `start` are left out. With `pads`, filler events replace the bytes
    that were filtered out. With `stamps`, each event's `log_pos` is filled in, which MariaDB does not always do.
    """

    def __init__(self) -> None:
        self.crc_bytes = 0
        self.server_version = ""
        """The version string of the MySQL or MariaDB server that wrote the binlog file being filtered."""
        self.pads = False
        self.stamps = False
        self.is_for_mysql = False
        """Whether the client is a MySQL replica. Such a replica needs a transaction whose changes were all filtered out
        to end with a COMMIT query instead of an XID event.
        """
        self.start = 0
        self.position = 0
        """The position in the original binlog file at which the most recently buffered event ends."""
        self.has_grown = False
        """Whether the table filter may have output more bytes than the original binlog events had.
        A replica that computes its binlog position by adding up event lengths is then too far ahead.
        """
        self.size = 0
        """The total size in bytes of the packets in this buffer, not counting filler events."""
        self._items: list[tuple[bytearray, int] | range | FilteredPackets | LengthenedTransactionMarker] = []
        # This many buffered items belong to complete transactions, and are kept if the current transaction is refused.
        self._whole = 0
        self._server_id = 0
        # The following fields hold the unfinished MySQL packet, remaining byte count, running checksum and end position
        # of a binlog event that arrives in several parts.
        self._packet = bytearray()
        self._left = self._crc = self._end = 0
        self._is_continued = False

    def add(self, event: BytesLike, end: int, log_pos: int | None = None) -> None:
        """Add a binlog event to the output, and compute its checksum. `event` has no checksum, and `end` is the binlog
        position at which the original event ends.
        """
        self.add_event_start(event, len(event), end, log_pos)

    def add_unchanged_event(self, event: BytesLike, end: int) -> None:
        """Add a binlog event to the output as it is, keeping its original checksum and `log_pos`.
        `end` is the binlog position at which the event ends.
        """
        crc_bytes, self.crc_bytes = self.crc_bytes, 0
        self.add(event, end, _UINT32_STRUCT.unpack_from(event, _LOG_POS_AT)[0])
        self.crc_bytes = crc_bytes

    def add_event_start(self, part: BytesLike, size: int, end: int, log_pos: int | None = None) -> None:
        """Add the first part of a binlog event of `size` bytes to the output. The caller passes the remaining bytes to
        `add_event_continuation`.

        `end` is the binlog position at which the original event ends.
        """
        if end <= self.start:
            return
        if self.pads:
            self._server_id = _UINT32_STRUCT.unpack_from(part, _SERVER_ID_AT)[0]
            self._pad_to_position(end - size - self.crc_bytes)
        head = bytearray(part[:EVENT_HEADER_BYTES])
        _UINT32_STRUCT.pack_into(head, EVENT_SIZE_OFFSET, size + self.crc_bytes)
        if log_pos is not None or self.stamps:
            _UINT32_STRUCT.pack_into(head, _LOG_POS_AT, (end if log_pos is None else log_pos) & 0xFFFF_FFFF)
        self._packet = bytearray(PACKET_HEADER_BYTES + 1) + head
        self._left, self._crc, self._end = size - EVENT_HEADER_BYTES, crc32(head), end
        self._is_continued = False
        self.add_event_continuation(memoryview(part)[EVENT_HEADER_BYTES:])

    def add_event_continuation(self, part: memoryview) -> None:
        """Append the next bytes of the binlog event that `add_event_start` has started.

        Do nothing if no event is in progress. Bytes beyond the event's size are ignored.
        """
        if not self._packet:
            return
        part = part[: self._left]
        self._left -= len(part)
        self._crc = crc32(part, self._crc)
        self._write(part)
        if not self._left:
            self._write(_UINT32_STRUCT.pack(self._crc)[: self.crc_bytes])
            self.position = self._end
            self._finish_current_packet()

    def _write(self, part: bytes | memoryview) -> None:
        while len(part) >= (room := PACKET_HEADER_BYTES + PACKET_LENGTH_MAX - len(self._packet)):
            self._packet += part[:room]
            self._finish_current_packet()
            self._packet, self._is_continued, part = (bytearray(PACKET_HEADER_BYTES), True, part[room:])
        self._packet += part

    def _finish_current_packet(self) -> None:
        packet, self._packet = self._packet, bytearray()
        _UINT32_STRUCT.pack_into(packet, 0, len(packet) - PACKET_HEADER_BYTES)
        self.size += len(packet)
        if self._is_continued or len(packet) > OUTPUT_CHUNK_BYTES:
            offsets = np.zeros(1, np.int64)
            self._items.append(FilteredPackets(memoryview(packet), offsets, self.position, self._is_continued))
        else:
            self._items.append((packet, self.position))

    def pad_dropped_event(self, event: BytesLike, end: int) -> None:
        """Add the filler for an event that is dropped between two transactions, if the client needs fillers.

        The filler cannot wait for the next event: a heartbeat may come first, and move the replica past the gap.
        """
        if self.pads and end > self.start:
            self._server_id = _UINT32_STRUCT.unpack_from(event, _SERVER_ID_AT)[0]
            self._pad_to_position(end)
            self.position = end
            self.mark_transaction_complete()

    def _pad_to_position(self, position: int) -> None:
        gap = range(max(self.position, self.start), position)
        if len(gap) >= EVENT_HEADER_BYTES + self.crc_bytes:
            self._items.append(gap)
        elif gap.start != position and self.position < self.start:
            raise InvalidStartPositionError("no event starts at the binlog position that the replica requested")

    def mark_transaction_lengthened(self) -> None:
        """Mark in the output that filtering made the last transaction longer than the original. A replica that adds up
        event lengths must then be told its correct binlog position.
        """
        if self.position > self.start:
            self._items.append(LengthenedTransactionMarker(self.position))

    def mark_transaction_complete(self) -> None:
        """Mark all buffered events as belonging to complete transactions, so that they are still sent if the filter
        refuses the next transaction.
        """
        self._whole = len(self._items)

    def discard_open_transaction(self) -> None:
        """Remove the buffered events of the current, incomplete transaction, so that they are not sent to the replica
        after the table filter has refused that transaction.
        """
        del self._items[self._whole :]
        self._packet = bytearray()

    def drain_packets(self) -> Iterator[FilteredPackets | LengthenedTransactionMarker]:
        """Empty the buffer, and yield its MySQL packets for sending to the replica, with small packets joined into
        larger chunks. `LengthenedTransactionMarker` markers are yielded in their place in the sequence.
        """
        run: list[bytearray] = []
        size = end = 0
        for item in self._drain_output_with_filler_events():
            if run and (size > OUTPUT_CHUNK_BYTES or not isinstance(item, tuple)):
                yield _join_packets(run, end)
                run, size = [], 0
            if isinstance(item, tuple):
                packet, end = item
                run.append(packet)
                size += len(packet)
            else:
                yield item
        if run:
            yield _join_packets(run, end)

    def _drain_output_with_filler_events(
        self,
    ) -> Iterator[tuple[bytearray, int] | FilteredPackets | LengthenedTransactionMarker]:
        items, self._items, self._whole, self.size = self._items, [], 0, 0
        for item in items:
            if not isinstance(item, range):
                yield item
                continue
            at = item.start
            while left := item.stop - at:
                size = left if left < 2 * OUTPUT_CHUNK_BYTES else OUTPUT_CHUNK_BYTES
                at += size
                event = build_filler_event(size, at, server_id=self._server_id, crc=bool(self.crc_bytes))
                yield bytearray(_UINT32_STRUCT.pack(size + 1) + b"\0" + event), at


def _join_packets(packets: list[bytearray], end: int) -> FilteredPackets:
    offsets = np.fromiter(accumulate(map(len, packets), initial=0), np.int64, len(packets))
    return FilteredPackets(memoryview(b"".join(packets)), offsets, end)
