"""Wraps the binlog events that pass the table filter in MySQL packets, and keeps the client's binlog position correct
although events are missing.

Each event keeps its original `log_pos`, from which most clients take their position. A MySQL replica adds up event
lengths instead, and may need filler events. See docs/decisions/0056-filtered-dumps.md.

The events inside a compressed transaction have no positions in the binlog file, and are given some here.

The module also keeps the events that a reader needs again if it resumes inside a transaction.
"""

from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import accumulate
from struct import Struct
from typing import Final

import numpy as np
from numpy.typing import NDArray

from kingbus.base.crc import crc32
from kingbus.base.errors import KingbusError
from kingbus.mysql.binlog.artificial import build_event
from kingbus.mysql.binlog.checksum import CRC_BYTES
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.excerpts import LARGE_PACKET_BYTES, BytesInMemory, Excerpt
from kingbus.mysql.binlog.header import (
    EVENT_HEADER_BYTES,
    EVENT_SIZE_OFFSET,
    EVENT_TYPE_OFFSET,
    FLAG_ARTIFICIAL_EVENT,
    FLAG_IGNORABLE,
    BytesLike,
)
from kingbus.mysql.binlog.mariadb import FLAG_COMPLETED_XA, FLAG_STANDALONE, MariaDBGtid
from kingbus.mysql.binlog.receive_buffer import PACKET_HEADER_BYTES
from kingbus.mysql.statements.query_events import QueryEvent, TransactionBoundary, classify_boundary_statement
from kingbus.relay.filtering import kinds

OUTPUT_CHUNK_BYTES: Final = 512 << 10
_UINT32_STRUCT: Final = Struct("<I")
_SERVER_ID_AT, _LOG_POS_AT, _FLAGS_AT = 5, 13, 17

TABLE_MAPS_BYTES_MAX: Final = 8 << 20


class OpenTransaction:
    """The transaction and the statement that are open after the events that a reader is not sent.

    Call `note` with these events in order, from the start of the transaction. Events have no checksum.
    """

    def __init__(self) -> None:
        self.begin: bytes | None = None
        """The BEGIN, or MariaDB's GTID event in its place, if the transaction has one and has not ended."""
        self.table_maps: list[bytes] | None = []
        """The TABLE_MAP events of the open statement, or None if they are too large to keep."""
        self._map_bytes = 0

    def note(self, event: BytesLike, size: int) -> None:
        """Take note of an event of `size` bytes. Of a large event, `event` may be only the head."""
        type_ = event[EVENT_TYPE_OFFSET]
        kind = kinds.KIND_OF_EVENT_TYPE[type_]
        if kind == kinds.MAP:
            self._map_bytes += size
            if self.table_maps is None or len(event) < size or self._map_bytes > TABLE_MAPS_BYTES_MAX:
                self.table_maps = None
            else:
                self.table_maps.append(bytes(event))
        elif kind == kinds.ROWS:
            if any(flags & kinds.STATEMENT_END_FLAG for flags in event[kinds.ROW_EVENT_FLAGS_OFFSET :][:1]):
                self._end_statement()
        elif kind == kinds.QUERY:
            self._end_statement()
            if type_ == EventType.QUERY and len(event) == size:
                self._note_query(event)
        elif kind in {kinds.GTID, kinds.END, kinds.PAYLOAD}:
            self._end_statement()
            is_mariadb = type_ == EventType.GTID_MARIADB
            begins = is_mariadb and not MariaDBGtid.decode(event).flags & (FLAG_STANDALONE | FLAG_COMPLETED_XA)
            self.begin = bytes(event) if begins else None

    def _note_query(self, event: BytesLike) -> None:
        text = QueryEvent.decode(event).text()
        if text == b"BEGIN":
            self.begin = bytes(event)
        elif classify_boundary_statement(text) is TransactionBoundary.ENDS:
            self.begin = None

    def _end_statement(self) -> None:
        self.table_maps, self._map_bytes = [], 0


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


@dataclass(frozen=True, slots=True, kw_only=True)
class LargeEventPart:
    """A part of a large event in the filter's output, whose bytes are read only when they are sent.

    The first part has the event's `head`, and its `size` without the checksum that the sender must compute. The last
    part has `end_position`, the client's binlog position after the event.
    """

    head: bytes = b""
    size: int = 0
    needs_checksum: bool = False
    rest: Excerpt
    end_position: int | None


@dataclass(frozen=True, slots=True)
class LengthenedTransactionMarker:
    """A marker in the filter's output: filtering made the transaction that ends at `position` longer. A replica that
    adds up event lengths is now past that binlog position, and one that ignores artificial events is before it.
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
        self.is_for_connector = False
        """Whether the client only reports changes, and runs no statement on tables of its own."""
        self.unpacks = False
        """Whether MariaDB's compressed events are sent unpacked. A replica gets them as they are."""
        self.flags_overlaps = False
        """Whether an event is marked as artificial if, by its size and `log_pos`, it starts before the last one ended.

        From version 0.43 on, Debezium's binlog client otherwise concludes that `log_pos` has passed 4 GiB.
        """
        self._is_last_flagged = False
        self.start = 0
        self.before_start: OpenTransaction | None = None
        """If set, it is told of the events that are left out because they end at or before `start`."""
        self.position = 0
        """The position in the original binlog file at which the most recently buffered event ends."""
        self.has_grown = False
        """Whether the table filter may have output more bytes than the original binlog events had.
        A replica that computes its binlog position by adding up event lengths is then too far ahead.
        """
        self.size = 0
        """The total size in bytes of the packets in this buffer, not counting filler events."""
        self._items: list[tuple[bytearray, int] | range | LargeEventPart | LengthenedTransactionMarker] = []
        # This many buffered items belong to complete transactions, and are kept if the current transaction is refused.
        self._whole = 0
        self._server_id = 0
        # The bytes that a large event still lacks, and the position at which it ends.
        self._left = self._end = 0
        self._original: tuple[memoryview, Excerpt] | None = None

    def add(self, event: BytesLike, end: int, log_pos: int | None = None) -> None:
        """Add a binlog event to the output, and compute its checksum. `event` has no checksum, and `end` is the binlog
        position at which the original event ends.
        """
        self.add_event_start(event, len(event), end, log_pos)

    def add_unchanged_event(self, event: BytesLike, size: int, end: int, rest: Excerpt | None) -> None:
        """Add a binlog event to the output as it is, keeping its original checksum and `log_pos`.
        `end` is the binlog position at which the event ends.
        """
        kept, self.crc_bytes, self.flags_overlaps = (self.crc_bytes, self.flags_overlaps), 0, False
        self.add_event_start(event, size, end, _UINT32_STRUCT.unpack_from(event, _LOG_POS_AT)[0], rest)
        self.crc_bytes, self.flags_overlaps = kept

    def add_event_start(
        self, part: BytesLike, size: int, end: int, log_pos: int | None = None, rest: Excerpt | None = None
    ) -> None:
        """Add an event of `size` bytes whose original ends at the binlog position `end`.

        Of a large event, `part` is the head and `rest` follows it. Further packets go to `add_event_continuation`.
        """
        if end <= self.start:
            if self.before_start is not None:
                self.before_start.note(part, size)
            return
        if self.pads:
            self._server_id = _UINT32_STRUCT.unpack_from(part, _SERVER_ID_AT)[0]
            self._pad_to_position(end - size - self.crc_bytes)
        head = bytearray(part[:EVENT_HEADER_BYTES])
        _UINT32_STRUCT.pack_into(head, EVENT_SIZE_OFFSET, size + self.crc_bytes)
        if log_pos is not None or self.stamps:
            _UINT32_STRUCT.pack_into(head, _LOG_POS_AT, (end if log_pos is None else log_pos) & 0xFFFF_FFFF)
        self._is_last_flagged = self.flags_overlaps and end - size - self.crc_bytes < max(self.position, self.start)
        if self._is_last_flagged:
            head[_FLAGS_AT] |= FLAG_ARTIFICIAL_EVENT
        body = memoryview(part)[EVENT_HEADER_BYTES:]
        if rest is None and size > LARGE_PACKET_BYTES:
            body, rest = self._split_large_body(body)
        if rest is not None:
            self._left, self._end = size - EVENT_HEADER_BYTES - len(body), end
            self._add_large_event_part(rest, bytes(head + body), size)
            return
        packet = bytearray((size + self.crc_bytes + 1).to_bytes(PACKET_HEADER_BYTES + 1, "little")) + head
        packet += body
        if self.crc_bytes:
            packet += _UINT32_STRUCT.pack(crc32(body, crc32(head)))
        self.size, self.position = self.size + len(packet), end
        self._items.append((packet, end))

    def add_event_continuation(self, part: Excerpt) -> None:
        """Add the next packet's bytes of the large event in progress, if any, up to the event's size."""
        if self._left:
            self._add_large_event_part(part.first(self._left))

    def _add_large_event_part(self, rest: Excerpt, head: bytes = b"", size: int = 0) -> None:
        self._left -= len(rest)
        self.size += len(head) + len(rest)
        end = None if self._left else self._end
        self.position = end or self.position
        self._items.append(
            LargeEventPart(head=head, size=size, needs_checksum=bool(self.crc_bytes), rest=rest, end_position=end)
        )

    @contextmanager
    def referring_to(self, data: memoryview, excerpt: Excerpt) -> Iterator[None]:
        """Within the block, keep only `excerpt` of a large event that ends with its `data`, as most statements do."""
        self._original = data, excerpt
        try:
            yield
        finally:
            self._original = None

    def _split_large_body(self, body: memoryview) -> tuple[memoryview, Excerpt]:
        whole = body.tobytes()
        if self._original is not None and whole.endswith(self._original[0]):
            return body[: len(body) - len(self._original[0])], self._original[1]
        return body[:0], Excerpt(BytesInMemory(whole), 0, len(whole))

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
        if self.position > self.start and not self.flags_overlaps:
            self._items.append(LengthenedTransactionMarker(self.position))

    def mark_transaction_complete(self) -> None:
        """Mark all buffered events as belonging to complete transactions, so that they are still sent if the filter
        refuses the next transaction.
        """
        if self._is_last_flagged:  # The client takes no position from an artificial event.
            self._is_last_flagged = False
            self._items.append(LengthenedTransactionMarker(self.position))
        self._whole = len(self._items)

    def discard_open_transaction(self) -> None:
        """Remove the buffered events of the current, incomplete transaction, so that they are not sent to the replica
        after the table filter has refused that transaction.
        """
        del self._items[self._whole :]
        self._left = 0

    def drain_packets(self) -> Iterator[FilteredPackets | LargeEventPart | LengthenedTransactionMarker]:
        """Empty the buffer, and yield its MySQL packets for sending to the replica, with small packets joined into
        larger chunks. `LengthenedTransactionMarker` markers are yielded in their place in the sequence.
        """
        run: list[bytearray] = []
        size = end = 0
        for item in self._drain_output_with_filler_events():
            if run and (size > OUTPUT_CHUNK_BYTES or not isinstance(item, tuple)):
                size = 0
                yield _take_joined_packets(run, end)
            if isinstance(item, tuple):
                packet, end = item
                run.append(packet)
                size += len(packet)
            else:
                yield item
        if run:
            yield _take_joined_packets(run, end)

    def _drain_output_with_filler_events(
        self,
    ) -> Iterator[tuple[bytearray, int] | LargeEventPart | LengthenedTransactionMarker]:
        items, self._items, self._whole, self.size = deque(self._items), [], 0, 0
        while items:
            item = items.popleft()  # What has been sent is freed, while the dump waits for its replica.
            if not isinstance(item, range):
                yield item
                continue
            at = item.start
            while left := item.stop - at:
                size = left if left < 2 * OUTPUT_CHUNK_BYTES else OUTPUT_CHUNK_BYTES
                at += size
                event = build_filler_event(size, at, server_id=self._server_id, crc=bool(self.crc_bytes))
                yield bytearray(_UINT32_STRUCT.pack(size + 1) + b"\0" + event), at


def _take_joined_packets(packets: list[bytearray], end: int) -> FilteredPackets:
    offsets = np.fromiter(accumulate(map(len, packets), initial=0), np.int64, len(packets))
    joined = b"".join(packets)
    packets.clear()
    return FilteredPackets(memoryview(joined), offsets, end)


class SharedPositionError(KingbusError):
    """A reader resumes at the position that all remaining events of the compressed transaction at `start` share."""

    def __init__(self, start: int) -> None:
        super().__init__("the position stands for several events of a compressed transaction")
        self.start = start


class UnpackedPositions:
    """The positions at which the events of the TRANSACTION_PAYLOAD event from `start` to `end` are said to end.

    The BEGIN starts at `start`, because Debezium stores where a BEGIN starts. Each further event ends one byte later,
    so a reader can resume after any of them. Rows of excluded tables count too, so a position means the same with every
    list of tables. If the bytes run out, the remaining events share the position `last`.
    """

    def __init__(self, start: int, end: int, crc_bytes: int) -> None:
        self.last = end - 1
        self._start = self._position = start
        self._crc_bytes = crc_bytes

    def advance(self, event: BytesLike, size: int) -> int:
        """Return the position of the next event, which has `size` bytes. Of a large one, `event` is the head."""
        kind = kinds.kind_of_event(event)
        if self._position == self._start and kind == kinds.QUERY and len(event) == size:
            self._position += len(QueryEvent.decode(event).encode_without_names(pads=False)) + self._crc_bytes
        elif kind not in {kinds.MAP, kinds.DROPPED}:  # A resumed reader gets its table maps again, so they need none.
            self._position += 1
        return min(max(self._position, self._start + 1), self.last)

    def skip_row_event(self) -> None:
        self._position += 1
