"""Applies a user's table filter (`--tables`) to the binlog stream for one replica, in short steps so that other tasks
can run and memory use stays low.

Long sequences of row-based transactions go to the numpy filter in `row_runs`, and all other events go to
`event_filter`. Of a large event the filter holds only the head and an excerpt, and of a large compressed transaction
one window of its events, so a filter that waits for its replica takes little memory.

The row events that MariaDB writes with `log_bin_compress` are unpacked, because most connectors skip them without an
error.

The filter yields its output to its caller, and requests for work that pure code cannot do.
"""

from collections.abc import Generator, Iterator
from dataclasses import dataclass
from enum import Enum
from struct import Struct
from typing import Final

import numpy as np

from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.mysql.binlog.boundary import IndexArray
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.events import table_id
from kingbus.mysql.binlog.excerpts import HEAD_BYTES, LARGE_PACKET_BYTES, BytesInMemory, ByteSource, Excerpt
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES, EVENT_SIZE_OFFSET, EVENT_TYPE_OFFSET, BytesLike
from kingbus.mysql.binlog.payload import CompressedTransaction, PayloadHeader, PayloadUnpacker
from kingbus.mysql.binlog.receive_buffer import PACKET_HEADER_BYTES, PACKET_LENGTH_MAX
from kingbus.mysql.binlog.table_map import ROW_EVENT_BODY_OFFSET, decompress_mariadb_data
from kingbus.mysql.rows.layout import COMPRESSED_ROW_EVENT_TYPES, parse_row_event_header
from kingbus.mysql.statements.query_events import QueryEvent, get_completed_xa_id
from kingbus.relay.filtering import kinds
from kingbus.relay.filtering.event_filter import EventFilter, TriggerHistoryNeededError, is_whole_event
from kingbus.relay.filtering.packet_buffer import (
    OUTPUT_CHUNK_BYTES,
    FilteredPacketBuffer,
    FilteredPackets,
    LargeEventPart,
    LengthenedTransactionMarker,
    SharedPositionError,
    UnfilterableTransactionError,
    UnpackedPositions,
)
from kingbus.relay.filtering.row_runs import PACKET_EVENT_OFFSET, BulkRowFilter
from kingbus.relay.filtering.statements import StatementFilter

BULK_FILTER_EVENTS_MIN: Final = 40
"""The fewest consecutive binlog events for which the numpy-based bulk filter is used. Fewer events are filtered faster
one by one.
"""
EVENTS_BETWEEN_TASK_YIELDS: Final = 256
"""The table filter yields to other tasks after this many individually filtered events, which take one or two
milliseconds.
"""
_DECOMPRESSED_BYTES_PER_WORK_UNIT: Final = 4 << 10
"""When the table filter counts its work to decide when to yield to other tasks, decompressing this many bytes counts as
much as filtering one event.
"""
_SQL_BYTES_COUNTED_AS_ONE_EVENT: Final = 16
"""When the table filter counts its work to decide when to yield to other tasks, parsing this many bytes of SQL counts
as much as filtering one event.
"""
_YIELDS_WHILE_BUFFERING_MAX: Final = 16
"""The table filter buffers an unfinished transaction while it yields to other tasks up to this many times. If the
transaction is refused within that time, the replica has received none of it.
"""
_LONG_STATEMENT_BYTES: Final = 8 << 10
_WINDOW_BYTES: Final = 128 << 10
"""The bytes of a compressed transaction that a filter holds at once, unpacked, and again as output. A transaction up to
this size is unpacked by each filter, and a larger one by the node for all of them.
"""
_INCOMPLETE_PAYLOAD_MESSAGE: Final = "a compressed transaction (TRANSACTION_PAYLOAD event) is incomplete"
_NO_BYTES: Final = BytesInMemory(b"")
_KINDS_DECIDED_BY_HEAD: Final = frozenset((kinds.ROWS, kinds.DROPPED, kinds.CONTEXT, kinds.UNKNOWN))
_ROW_EVENT_HEAD: Final = Struct("<4xB4xI6xIHB")
"""A row event's type, size, table id in two parts, and flags."""

_ROWS_BYTES_MAX: Final = 1 << 30
"""The largest `max_allowed_packet`."""
PLAIN_TYPE_BY_COMPRESSED: Final = {
    number: EventType[EventType(number).name.replace("_COMPRESSED", "")] for number in COMPRESSED_ROW_EVENT_TYPES
}


class FilterYieldPoint(Enum):
    """A marker that the table filter's generator yields between packets, to ask its async caller to let other tasks
    run. The value says whether the filter's next step may be slow.
    """

    SHORT = "the next step is short"
    LONG = "the next step may take long"


@dataclass(frozen=True, slots=True)
class XaTransactionLookupRequest:
    """The table filter's request to find out whether the earlier XA transaction `xid` was sent as an ordinary empty
    transaction. If so, its XA COMMIT must be replaced too.

    The caller searches the binlog before `position`, and stores the answer in
    `TableFilteredBinlogStream.emptied_xa_transactions`.
    """

    xid: bytes
    position: int


@dataclass(frozen=True, slots=True)
class ViewAndTriggerLookupRequest:
    """The table filter's request to find the views and triggers that were created in the binlog before `position`. The
    caller stores them in `mysql.statements.side_effects`.
    """

    statement_filter: StatementFilter
    position: int


@dataclass(slots=True)
class ReadRequest:
    """The table filter's request for the bytes of `excerpt`, as far as its source has them. The caller sets `answer`.

    With `is_statement`, they are a large statement, which the filter examines and drops in its next step.
    """

    excerpt: Excerpt
    is_statement: bool = False
    answer: BytesLike | MalformedEventError = b""

    def take_answer(self) -> BytesLike:
        """Return the bytes or raise the error, and forget them."""
        answer, self.answer = self.answer, b""
        if isinstance(answer, MalformedEventError):
            raise answer
        return answer


@dataclass(slots=True)
class UnpackRequest:
    """The table filter's request for the events inside the large `transaction` at `position`. The caller sets
    `events`.
    """

    position: int
    transaction: CompressedTransaction
    events: ByteSource | None = None


FilterOutputItem = (
    FilteredPackets
    | LargeEventPart
    | LengthenedTransactionMarker
    | FilterYieldPoint
    | XaTransactionLookupRequest
    | ViewAndTriggerLookupRequest
)
FilterStep = FilterOutputItem | ReadRequest | UnpackRequest


class TableFilteredBinlogStream:
    """Applies a user's `--tables` filter to the binlog packets that are streamed to one replica.

    The packets must arrive in order, beginning at the start of a transaction or of a binlog file.
    """

    def __init__(self, patterns: TablePatterns, *, run_events_min: int = BULK_FILTER_EVENTS_MIN) -> None:
        self.out = FilteredPacketBuffer()
        self.position = 0
        """The binlog position at the end of the event that the filter is reading, or has read last."""
        self.packet = 0
        """The index of the MySQL packet that the table filter is processing, within the batch passed to
        `filter_packets`.
        """
        self._start = 0  # This is the binlog position at which the current event starts.
        self._patterns = patterns
        self._run_events_min = run_events_min
        self._events = EventFilter(patterns, self.out)
        self._is_in_event = False
        self._work = self._pauses = 0
        self._source: ByteSource = _NO_BYTES
        # The header and the parts so far of a compressed transaction, which is filtered at its last packet.
        self._payload: tuple[PayloadHeader, list[Excerpt]] | None = None
        # The parts so far of a large compressed row event of MariaDB, which is unpacked at its last packet.
        self._row_parts: list[Excerpt] = []

    @property
    def is_in_transaction(self) -> bool:
        """Whether the packets already returned to the caller are known to end in the middle of a transaction."""
        return self._events.is_begun and not (self.out.size or self._events.is_holding_back_gtid)

    @property
    def is_at_transaction_start(self) -> bool:
        """Whether the caller has received all packets before the current transaction, and nothing of that transaction,
        not even its GTID event.
        """
        return self._events.is_holding_back_gtid and not self.out.size

    @property
    def is_between_transactions(self) -> bool:
        """Whether the caller has received all packets of the last transaction, and the next one has not begun."""
        return not (self._events.is_begun or self._events.is_holding_back_gtid or self.out.size or self._is_in_event)

    @property
    def emptied_xa_transactions(self) -> dict[bytes, bool]:
        """Maps the XID of each prepared XA transaction to whether the filter removed all its changes and sent it as an
        ordinary empty transaction.
        """
        return self._events.emptied

    def discard_refused_transaction(self) -> None:
        """Reset the filter's state after it has refused a transaction, so that filtering can continue with the next
        transaction.
        """
        emptied, self._events = self.emptied_xa_transactions, EventFilter(self._patterns, self.out)
        self._events.emptied = emptied
        self._is_in_event, self._payload, self._row_parts = False, None, []

    def move_to(self, position: int) -> None:
        """Set the binlog position at which the next input event starts, for example after transactions were skipped.
        The caller must tell the replica about the jump.
        """
        if position != self.position:
            self.position = self.out.position = position
            # Forget which prepared XA transactions the table filter has emptied, because new transactions in the
            # skipped part of the binlog may have reused their XIDs.
            self.emptied_xa_transactions.clear()

    def filter_packets(
        self, source: ByteSource, data: memoryview, offsets: IndexArray, packets: range
    ) -> Iterator[FilterStep]:
        """Apply the user's table filter to some packets of a batch, and yield the output and requests to the caller.

        `data` has the batch's packets, but needs only the heads of large ones. `source` can read all their bytes.

        Raises UnfilterableTransactionError for a transaction that cannot be filtered safely, after yielding all earlier
        transactions. Raises InvalidStartPositionError or SharedPositionError for a start that cannot be served.
        """
        first, last = packets.start, packets.stop
        self.packet, self._source = first, source
        large = first + np.flatnonzero(np.diff(offsets[first : last + 1]) > LARGE_PACKET_BYTES)
        try:
            for stop in (*large.tolist(), last):
                if self._is_in_event and self.packet < stop:
                    yield from self._filter_packet(data, offsets)
                yield from self._filter_single_packet_events(data, offsets, stop)
                if stop < last:
                    yield from self._filter_packet(data, offsets)
        except (UnfilterableTransactionError, MalformedEventError) as error:
            self.out.discard_open_transaction()
            yield from self.out.drain_packets()
            if isinstance(error, UnfilterableTransactionError):
                raise
            raise UnfilterableTransactionError(f"a binlog event cannot be read: {error}") from error
        yield from self.out.drain_packets()
        self._source = _NO_BYTES

    def _filter_single_packet_events(self, data: memoryview, offsets: IndexArray, stop: int) -> Iterator[FilterStep]:
        """Filter the packets up to the index `stop`, each of which holds one complete binlog event.
        Long runs of row transactions are filtered in bulk, and other events one by one.
        """
        out, base, runs = self.out, self.packet, None
        if stop - base >= self._run_events_min and not out.stamps:
            runs = BulkRowFilter(data, offsets[base : stop + 1], self._patterns, out.crc_bytes, unpacks=out.unpacks)
        odd = -1
        while self.packet < stop:
            first = self.packet - base
            if runs and first > odd and self._events.is_between_statements and self.position >= out.start:
                last, odd = runs.find_bulk_filterable_range(first)
                runs.is_empty = self._events.is_empty
                if last - first >= self._run_events_min and (
                    packets := runs.filter_event_range(first, last, self.position, is_for_mysql=out.is_for_mysql)
                ):
                    yield from out.drain_packets()
                    size = int(offsets[base + last] - offsets[self.packet])
                    self.position += size - (last - first) * PACKET_EVENT_OFFSET
                    self.packet = base + last
                    ends = runs.ends_transaction[first:last]
                    self._events.sync_after_bulk_filter(
                        ends_any=bool(ends.any()), is_begun=not ends[-1], is_empty=runs.is_empty
                    )
                    if len(packets.packet_offsets):
                        out.position = packets.end_position
                        yield packets
                    yield FilterYieldPoint.SHORT
                    continue
            yield from self._filter_packet(data, offsets)

    def _filter_packet(self, data: memoryview, offsets: IndexArray) -> Iterator[FilterStep]:
        start, stop = offsets.item(self.packet), offsets.item(self.packet + 1)
        is_large, start = stop - start > LARGE_PACKET_BYTES, start + PACKET_HEADER_BYTES
        continues, self._is_in_event = self._is_in_event, stop - start == PACKET_LENGTH_MAX
        if not continues:
            start += 1
            part = data[start : start + HEAD_BYTES if is_large else stop]
            size, kind = (_declared_event_size(part), kinds.KIND_OF_EVENT_TYPE[part[EVENT_TYPE_OFFSET]])
            self._start, self.position = self.position, self.position + size
            if kind != kinds.FILE:
                size -= self.out.crc_bytes
            rest = Excerpt(self._source, start, stop).first(size).after(HEAD_BYTES) if is_large else None
            if kind == kinds.FILE:
                self.out.add_unchanged_event(part, size, self.position, rest)
                self.out.mark_transaction_complete()
            elif kind == kinds.PAYLOAD:
                yield from self._begin_payload(part[:size], Excerpt(self._source, start, stop).first(size))
            elif not self._must_unpack_rows(part):
                yield from self._filter_event(part[:size], size, self.position, rest)
            elif is_large:
                self._row_parts = [Excerpt(self._source, start, stop).first(size)]
            else:
                yield from self._filter_unpacked_rows(unpack_row_event(bytes(part[:size])))
        elif self._row_parts:
            left = self.position - self._start - self.out.crc_bytes - sum(map(len, self._row_parts))
            self._row_parts.append(Excerpt(self._source, start, stop).first(left))
        elif self._payload is None:
            self.out.add_event_continuation(Excerpt(self._source, start, stop))
        else:
            header, parts = self._payload
            left = self.position - self._start - self.out.crc_bytes - header.size - sum(map(len, parts))
            parts.append(Excerpt(self._source, start, stop).first(left))
        if self._payload is not None and not self._is_in_event:
            request, self._payload = UnpackRequest(self._start, CompressedTransaction(*self._payload)), None
            yield request
            yield from self._filter_unpacked_events(b"", request.events)
        if self._row_parts and not self._is_in_event:
            yield from self._filter_unpacked_rows((yield from self._unpack_row_parts()))
        self.packet += 1

    def _must_unpack_rows(self, head: BytesLike) -> bool:
        is_compressed = head[EVENT_TYPE_OFFSET] in PLAIN_TYPE_BY_COMPRESSED and len(head) > ROW_EVENT_BODY_OFFSET
        return self.out.unpacks and is_compressed and self._events.is_table_id_allowed.get(table_id(head), False)

    def _unpack_row_parts(self) -> Generator[FilterStep, None, bytes]:
        parts, self._row_parts = self._row_parts, []
        # Like a large statement, the event is processed in a thread, and by few filters at a time.
        requests = [ReadRequest(part, is_statement=True) for part in parts]
        yield from requests
        return unpack_row_event(b"".join([each.take_answer() for each in requests]))

    def _filter_unpacked_rows(self, event: bytes) -> Iterator[FilterStep]:
        size = len(event)
        self._work += size // _DECOMPRESSED_BYTES_PER_WORK_UNIT
        if size > LARGE_PACKET_BYTES:
            rest = Excerpt(BytesInMemory(event), HEAD_BYTES, size)
            yield from self._filter_event(event[:HEAD_BYTES], size, self.position, rest)
        else:
            yield from self._filter_event(event, size, self.position)

    def _filter_event(self, event: BytesLike, size: int, end: int, rest: Excerpt | None = None) -> Iterator[FilterStep]:
        """Filter an event of `size` bytes that ends at `end`. Of a large one, `event` is the head before `rest`."""
        type_ = event[EVENT_TYPE_OFFSET]
        if kinds.KIND_OF_EVENT_TYPE[type_] == kinds.QUERY:
            self._work += size // _SQL_BYTES_COUNTED_AS_ONE_EVENT
            if size > _LONG_STATEMENT_BYTES or type_ == EventType.QUERY_COMPRESSED:
                self._work = EVENTS_BETWEEN_TASK_YIELDS
                yield FilterYieldPoint.LONG
            elif self.out.is_for_mysql and not self._events.is_begun:
                xid = get_completed_xa_id(QueryEvent.decode(event).possibly_compressed_text)
                if xid and xid not in self.emptied_xa_transactions:
                    yield from self.out.drain_packets()
                    yield XaTransactionLookupRequest(xid, self._start)
        while True:
            try:
                if (
                    rest is None
                    or not is_whole_event(event, size, rest)
                    or kinds.kind_of_event(event) in _KINDS_DECIDED_BY_HEAD
                ):
                    self._events.filter_event(event, size, end, rest)
                else:
                    yield from self._filter_large_statement(event, size, end, rest)
                break
            except TriggerHistoryNeededError:
                pass  # Leave this block first: its traceback holds the statement.
            yield ViewAndTriggerLookupRequest(self._events.statements, self._start)
        self._work += 1
        if self._work >= EVENTS_BETWEEN_TASK_YIELDS:
            yield from self._yield_to_other_tasks()

    def _filter_large_statement(self, head: BytesLike, size: int, end: int, rest: Excerpt) -> Iterator[FilterStep]:
        request = ReadRequest(rest, is_statement=True)
        yield request
        event = b"".join((head, request.take_answer()))
        with self.out.referring_to(memoryview(event)[len(head) :], rest):
            self._events.filter_event(event, size, end)
        self._work = EVENTS_BETWEEN_TASK_YIELDS

    def _yield_to_other_tasks(self) -> Iterator[FilterStep]:
        self._work, self._pauses = 0, self._pauses + 1
        if (
            self.out.size > OUTPUT_CHUNK_BYTES
            or self._pauses > _YIELDS_WHILE_BUFFERING_MAX
            or not self._events.is_begun
        ):
            self._pauses = 0
            yield from self.out.drain_packets()
        yield FilterYieldPoint.SHORT

    def _begin_payload(self, head: memoryview, event: Excerpt) -> Iterator[FilterStep]:
        """Filter a small compressed transaction, or begin to collect the parts of a large one."""
        self._events.begin_compressed_payload(self.position)
        header = PayloadHeader.decode(head)
        if header is None:
            raise MalformedEventError(_INCOMPLETE_PAYLOAD_MESSAGE)
        if len(head) == len(event) and (header.unpacked_size or 0) <= _WINDOW_BYTES:
            events = _unpack_if_small(header, head)
            if events is not None:
                yield from self._filter_unpacked_events(events, None)
                return
        self._payload = header, [event.after(header.size)]

    def _filter_unpacked_events(self, window: BytesLike, source: ByteSource | None) -> Iterator[FilterStep]:
        """Filter the events inside a compressed transaction, which are all in `window` or else read from `source`."""
        base = at = 0  # The window's offset in the transaction, and the next event's offset in the window.
        positions = self._place_unpacked_events()
        while True:
            at = self._skip_excluded_rows(window, at, positions)
            size = _declared_event_size(window, at) if at + EVENT_HEADER_BYTES <= len(window) else EVENT_HEADER_BYTES
            is_large = source is not None and size > _WINDOW_BYTES
            stop = at + (HEAD_BYTES if is_large else size)
            if stop <= len(window):
                rest = Excerpt(source, base + stop, base + at + size) if source is not None and is_large else None
                yield from self._filter_event(window[at:stop], size, positions.advance(window[at:stop], size), rest)
                at += size
                if source is not None and self.out.size > _WINDOW_BYTES:
                    yield from self.out.drain_packets()
            elif source is None or 0 < len(window) < _WINDOW_BYTES:
                break
            else:
                base, at, window = base + at, 0, b""
                request = ReadRequest(Excerpt(source, base, base + _WINDOW_BYTES))
                yield request
                if not (window := request.take_answer()):
                    break
                self._work += len(window) // _DECOMPRESSED_BYTES_PER_WORK_UNIT
                if self._work >= EVENTS_BETWEEN_TASK_YIELDS:
                    yield from self._yield_to_other_tasks()
        if at != len(window) or self._events.is_begun or self._events.is_holding_back_gtid:
            raise MalformedEventError(_INCOMPLETE_PAYLOAD_MESSAGE)

    def _place_unpacked_events(self) -> UnpackedPositions:
        out = self.out
        positions = UnpackedPositions(self._start, self.position, out.crc_bytes)
        if out.before_start is None and self._start < out.start < self.position:
            out.start = self._start  # This client is sent no table maps when it resumes, so it gets everything again.
        elif out.start == positions.last:
            raise SharedPositionError(self._start)
        return positions

    def _skip_excluded_rows(self, window: BytesLike, at: int, positions: UnpackedPositions) -> int:
        """Return the offset after the row events at `at` that belong to excluded tables and end no statement."""
        tables, last = self._events.is_table_id_allowed, len(window) - _ROW_EVENT_HEAD.size
        while at <= last:
            type_, size, low, high, flags = _ROW_EVENT_HEAD.unpack_from(window, at)
            if (
                kinds.KIND_OF_EVENT_TYPE[type_] != kinds.ROWS
                or flags & kinds.STATEMENT_END_FLAG
                or tables.get(low | high << 32, True)
                or size <= ROW_EVENT_BODY_OFFSET
            ):
                break
            at += size
            positions.skip_row_event()
        return at


def _unpack_if_small(header: PayloadHeader, event: memoryview) -> bytes | None:
    unpacker = PayloadUnpacker(header)
    unpacker.feed(event[header.size :])
    events = unpacker.unpack(_WINDOW_BYTES + 1 if header.unpacked_size is None else header.unpacked_size + 1)
    return events if unpacker.has_ended else None


def _declared_event_size(data: BytesLike, at: int = 0) -> int:
    size = int.from_bytes(data[at + EVENT_SIZE_OFFSET : at + EVENT_SIZE_OFFSET + 4], "little")
    if size < EVENT_HEADER_BYTES:
        raise MalformedEventError(f"an event of {size} bytes is shorter than an event header")
    return size


def unpack_row_event(event: bytes) -> bytes:
    """Return the plain form of a compressed row event, both without checksum. Raises MalformedEventError.

    The header keeps the old size, which the output buffer corrects.
    """
    rows_at = parse_row_event_header(event)[1].stop
    head = bytearray(event[:rows_at])
    head[EVENT_TYPE_OFFSET] = PLAIN_TYPE_BY_COMPRESSED[event[EVENT_TYPE_OFFSET]]
    return b"".join((head, decompress_mariadb_data(event, rows_at, bytes_max=_ROWS_BYTES_MAX, strict=True)))
