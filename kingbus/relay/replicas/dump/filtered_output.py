"""Sends the binlog to a replica whose user account may see only some tables (`--tables`).

Every event must pass through the table filter in `filtering`, so events are never sent straight from disk, and the
output is not shared with other replicas' streams. The filter is pure, so this module reads for it the bytes of large
events and compressed transactions.

The filter asks two questions about the log before the dump began. One is whether it removed all changes from an XA
transaction that was prepared then. The filter is deterministic, so it is run again on the earlier binlog, going
backwards in steps of about 1 MiB. The XA PREPARE is usually found in the first step. An archived binlog file is read
from its start.

The other is which views and triggers were created then. A dump runs this search once, when it first meets a statement
of pt-table-checksum. Parts of the log whose stored summaries show no such DDL are not read.

The error for a transaction that the filter cannot handle needs the binlog positions at which that transaction starts
and ends, and they are found here too.
"""

from bisect import bisect_right
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from copy import copy
from dataclasses import dataclass
from functools import partial
from typing import Final

import numpy as np
import trio

from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.base.pb.command_pb2 import EventBatch
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.checksum import CRC_BYTES
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import HEARTBEAT_TYPES, EventType
from kingbus.mysql.binlog.gtid import GtidSet, format_gtid
from kingbus.mysql.binlog.header import EVENT_TYPE_OFFSET, FIRST_EVENT_POSITION, EventHeader
from kingbus.mysql.binlog.mariadb_gtid import is_mariadb_domain_server_key
from kingbus.mysql.protocol import errors
from kingbus.mysql.protocol.programs import ClientProgram
from kingbus.mysql.statements.side_effects import VIEW_OR_TRIGGER_DDL_KEYWORDS, ViewAndTriggerTracker
from kingbus.mysql.statements.statement import parse_query_event
from kingbus.relay.filtering import kinds
from kingbus.relay.filtering.packet_buffer import (
    FilteredPackets,
    FilterRequiresGtidsError,
    LargeEventPart,
    LengthenedTransactionMarker,
    OpenTransaction,
    TableListMustChangeError,
    UnfilterableTransactionError,
    build_filler_event,
)
from kingbus.relay.filtering.refusals import format_filter_refusal
from kingbus.relay.filtering.row_runs import PACKET_EVENT_OFFSET
from kingbus.relay.filtering.stream import (
    FilterOutputItem,
    FilterStep,
    FilterYieldPoint,
    ReadRequest,
    TableFilteredBinlogStream,
    UnpackRequest,
    ViewAndTriggerLookupRequest,
    XaTransactionLookupRequest,
)
from kingbus.relay.log.contents import (
    BinlogContentSummary,
    find_statements_with_words,
    get_packet_event_types,
    locate_batch_statements,
    may_contain_statement_words,
)
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.log.served_rows import (
    ARCHIVED_BATCH_INDEX_BASE,
    IndexedBatchMetadata,
    PurgedWhileReadingError,
    ReadableBinlog,
)
from kingbus.relay.log.walk import BinlogFileBatchIterator, BinlogScanStep, FilteredBinlogScanner
from kingbus.relay.replicas.dump.adapter import MariadbEventAdapter
from kingbus.relay.replicas.dump.made_events import DumpOutputPiece, GeneratedEvent, StoredPacketRange
from kingbus.relay.replicas.dump.output import DumpOutput, DumpSink
from kingbus.relay.replicas.dump.request import DumpProgress, DumpRefusedError, DumpRequest, refused
from kingbus.relay.replicas.dump.resumption import build_resumption_events, decodes_rows
from kingbus.relay.replicas.dump.session import DumpSession

HEARTBEAT_SPACING_BYTES: Final = 64 << 20
"""While the table filter drops a long transaction's events, a CDC client gets heartbeats only at binlog positions that
are multiples of this size. Debezium resumes by counting events, including heartbeats, so they must be the same after a
reconnect.
"""
_TRIGGER_SEARCH_HOLD_SECONDS: Final = 2.0
"""For how many seconds the table filter holds back the first events of a transaction while it searches older binlog
files for triggers. The search may lead to refusing the transaction, and then none of it should have been sent.
"""

SEARCHED_ARCHIVE_FILES_MAX: Final = 8
BACKWARD_SEARCH_STEP_BYTES: Final = 1 << 20

_SCAN_RETRIES_AFTER_PURGE_MAX: Final = 3

_INDEX_ROWS_PER_READ = 256


class FilterSteps:
    """The output of `stream` for some packets of `batch`, which belongs to the file with the ordinal `file`."""

    def __init__(
        self,
        log: ReadableBinlog,
        file: int,
        stream: TableFilteredBinlogStream,
        batch: DecodedEventBatch,
        packets: range,
    ) -> None:
        self._log = log
        self._file = file
        steps = stream.filter_packets(batch, batch.packets, batch.packet_offsets, packets)
        self._advance: Callable[[], FilterStep | None] = partial(next, steps, None)
        self._is_long = False

    async def next(self) -> FilterOutputItem | None:
        """Return the filter's next item, or None after the last. Raises the errors of `filter_packets`."""
        step = await self._log.in_thread(self._advance) if self._is_long else self._advance()
        while isinstance(step, (ReadRequest, UnpackRequest)):
            if isinstance(step, UnpackRequest):
                step.events = self._log.large_events.unpack(self._file, step.position, step.transaction)
                step = self._advance()
            elif step.is_statement:
                async with self._log.large_events.budgets.whole_statements:
                    await _read_requested_bytes(step)
                    step = await self._log.in_thread(self._advance)
            else:
                await _read_requested_bytes(step)
                step = self._advance()
        self._is_long = step is FilterYieldPoint.LONG
        return step


async def _read_requested_bytes(request: ReadRequest) -> None:
    try:
        request.answer = await request.excerpt.read_all()
    except MalformedEventError as error:
        request.answer = error


class TableFilteredDumpOutput(DumpOutput):
    """Sends a replica only the binlog events of the tables that its user account may see (`--tables`). Call
    `switch_to_current_file` at the start of each binlog file.
    """

    def __init__(
        self,
        sink: DumpSink,
        progress: DumpProgress,
        *,
        gather_bytes: int,
        request: DumpRequest,
        session: DumpSession,
        relay: ReadableBinlog,
    ) -> None:
        super().__init__(sink, progress, gather_bytes=gather_bytes, marks=request.semi_sync)
        assert request.tables is not None
        self._file_sink = self._direct_sink = None
        self.stream = TableFilteredBinlogStream(request.tables)
        self._request = request
        self._session = session
        self._names = session.artificial_events
        self._file = 0  # The relay's sequence number of the binlog file that is being sent.
        self._tables = request.tables
        self._relay = relay
        self._adapter = MariadbEventAdapter(request)
        self._position = FIRST_EVENT_POSITION  # This is the binlog position that the client has reached.

    @property
    def file_name(self) -> str:
        """The name under which the replica knows the binlog file that is being sent."""
        return self._names.file_name

    def resume_at(self, position: int) -> None:
        """Send the replica nothing before `position` in the current binlog file. Earlier events may still be read,
        because the table filter needs the start of the transaction.
        """
        out = self.stream.out
        self._position = out.start = position
        may_be_inside = position > FIRST_EVENT_POSITION and decodes_rows(self._request)
        out.before_start = OpenTransaction() if may_be_inside else None

    def add(self, events: Sequence[GeneratedEvent]) -> None:
        """Queue events that the relay has generated, such as heartbeats and ROTATE, for sending to the replica.

        Filtering may have added bytes, so that the position which the replica has counted is too high. That position is
        corrected before a heartbeat, because a replica stops if a heartbeat's position is behind its own.
        """
        out = self.stream.out
        for made in events:
            if out.has_grown and made.event[EVENT_TYPE_OFFSET] in HEARTBEAT_TYPES:
                self._reset_replica_position(self._position)
                out.has_grown = False
            elif made.event[EVENT_TYPE_OFFSET] == EventType.ROTATE:
                out.has_grown = False
            super().add([made])

    def _reset_replica_position(self, position: int) -> None:
        if self._request.is_server:
            super().add(self._names.build_position_reset_events(position))

    def switch_to_current_file(self) -> None:
        """Adopt the name, checksum setting and server version of the binlog file that the replica's stream has just
        entered, for filtering all following events.
        """
        # Copy the file name and event format from the session instead of sharing them, because the session switches to
        # the next file's name before this file's last events have been filtered and sent.
        self._names, self._file = copy(self._session.artificial_events), self._session.file
        out, request = self.stream.out, self._request
        file = self._relay.state.file(self._session.file)
        out.server_version = file.start.server_version if file is not None else ""
        out.crc_bytes = CRC_BYTES if self._names.crc else 0
        out.is_for_mysql = request.is_server and not self._names.is_mariadb
        out.is_for_connector = request.is_library
        out.unpacks = self._names.is_mariadb and not request.is_server
        out.stamps = request.is_server and request.kind == "position"
        out.pads = out.is_for_mysql and request.sums_event_lengths_for_position
        # Only the Java client, which sends no name, needs this. Other libraries may drop artificial events.
        is_java = decodes_rows(request) and request.program is ClientProgram.UNNAMED
        out.flags_overlaps = is_java and not self._names.is_mariadb
        self.resume_at(FIRST_EVENT_POSITION)

    async def send_stored_packets(self, batch: DecodedEventBatch, first: int, last: int, *, ask: bool = False) -> None:
        """Apply the user's table filter to the batch's packets `first` to `last` - 1, and send the replica the events
        that remain.

        Raises UnfilterableTransactionError for a transaction that cannot be filtered, and the other errors of
        `TableFilteredBinlogStream.filter_packets`.
        """
        mark = None
        if self._request.heartbeat_period_s and not self._request.is_server:
            mark = _find_heartbeat_packet(batch, first, last)
        if mark is not None:
            await self._filter_and_send_packets(batch, first, mark, ask=False)
            first, is_sent = mark, self.stream.position > self.stream.out.start
            if is_sent and self.stream.is_in_transaction and self._names.can_send_heartbeat(self._position):
                await self.send([self._names.build_heartbeat_event(self._position)])
        await self._filter_and_send_packets(batch, first, last, ask=ask)

    async def _filter_and_send_packets(self, batch: DecodedEventBatch, first: int, last: int, *, ask: bool) -> None:
        if first == last:
            return
        stream = self.stream
        if batch.event_start_mask[first] and (start := batch.get_event_binlog_position(first)) != stream.position:
            stream.move_to(start)
            self._position = max(start, stream.out.start)
        elif stream.is_between_transactions:
            # A heartbeat may have moved the client past dropped events, and a later one must not move it back.
            self._position = max(self._position, stream.position)
        asked = None
        if ask:
            asked = batch.get_event_binlog_position(last) if last < batch.count else batch.batch_metadata.end_position
        steps = FilterSteps(self._relay, self._file, stream, batch, range(first, last))
        while (step := await steps.next()) is not None:
            if isinstance(step, FilterYieldPoint):
                await self._keep_alive_and_yield()
            elif isinstance(step, XaTransactionLookupRequest):
                await self._look_up_xa_prepare(step)
            elif isinstance(step, ViewAndTriggerLookupRequest):
                await self._look_up_triggers(step)
            else:
                await self._send_output(step, asked=asked)
        if batch.event_type(last - 1) == EventType.ROTATE:
            stream.out.has_grown = False
        else:
            await self._send_keepalive_if_due()

    async def _keep_alive_and_yield(self) -> None:
        await self._send_keepalive_if_due()
        async with self._relay.large_events.budgets.filter_turns:
            pass  # Acquiring yields to other tasks, and lets only a few filters go on in each turn.

    def _open_log_for_backward_search(self) -> ReadableBinlog:
        second = self._request.open_second_log_reader
        return self._relay if second is None else second()

    async def _look_up_triggers(self, unknown: ViewAndTriggerLookupRequest) -> None:
        held_until = trio.current_time() + _TRIGGER_SEARCH_HOLD_SECONDS

        async def pause() -> None:
            # The search for triggers is taking long, so send the transaction's filtered events that were held back. The
            # replica needs heartbeats, and those must not overtake the events.
            if trio.current_time() > held_until:
                for step in self.stream.out.drain_packets():
                    await self._send_output(step, asked=None)
            await self._keep_alive_and_yield()

        end = self._file, unknown.position
        unknown.statement_filter.side_effects = await find_views_and_triggers(
            self._open_log_for_backward_search(), end, pause
        )

    async def _look_up_xa_prepare(self, unknown: XaTransactionLookupRequest) -> None:
        search = XaPrepareSearch(
            self._open_log_for_backward_search(), self._tables, unknown.xid, self._keep_alive_and_yield
        )
        emptied = await search.were_all_changes_filtered_out(self._session.file, unknown.position)
        self.stream.emptied_xa_transactions[unknown.xid] = emptied

    async def _send_output(
        self, output: FilteredPackets | LargeEventPart | LengthenedTransactionMarker, *, asked: int | None
    ) -> None:
        """Send an item of the filter's output, and request an acknowledgement if it ends at the position `asked`."""
        out = self.stream.out
        if (transaction := out.before_start) is not None:
            out.before_start = None
            super().add(build_resumption_events(transaction, out.start, self._request, self._names))
        if isinstance(output, FilteredPackets):
            await self._send_packets(output, ask=output.end_position == asked)
        elif isinstance(output, LargeEventPart):
            await self._send_large_event_part(output, ask=asked is not None and output.end_position == asked)
        elif not out.flags_overlaps:
            self._reset_replica_position(output.position)
        elif self._names.can_send_heartbeat(output.position):
            super().add([self._names.build_heartbeat_event(output.position)])

    async def _send_large_event_part(self, part: LargeEventPart, *, ask: bool) -> None:
        if self.marks:
            self.unasked_bytes += len(part.rest)
        if part.head:
            await self._begin_large_event(part.head, part.size, part.rest, ask=ask, adds_checksum=part.needs_checksum)
        else:
            await self._continue_large_event(part.rest)
        self._position = part.end_position or self._position

    async def _send_packets(self, packets: FilteredPackets, *, ask: bool) -> None:
        meta = EventBatch(packet_offsets=packets.packet_offsets.astype("<u4").tobytes())
        batch = DecodedEventBatch.from_decoded_entry(b"", meta, packets.data)
        pieces: list[DumpOutputPiece] = [StoredPacketRange(first=0, last=batch.count)]
        if self._names.is_mariadb and self._adapter.client_needs_event_rewriting:
            pieces = self._adapter.adapt_unsupported_events(pieces, batch, crc=self._names.crc)
        for piece in pieces:
            if isinstance(piece, GeneratedEvent):
                super().add([piece])
            else:
                asks = ask and piece.last == batch.count
                await super().send_stored_packets(batch, piece.first, piece.last, ask=asks)
        self._position = packets.end_position

    async def _send_keepalive_if_due(self) -> None:
        """Send the replica a heartbeat or a harmless filler event if its heartbeat period has passed, so that it does
        not time out while the table filter drops a long run of events.
        """
        request, made, out = self._request, self._names, self.stream.out
        period = request.heartbeat_period_s
        if not period or self._large is not None or trio.current_time() < self.sent_at + period:
            return
        # Debezium counts the events after a BEGIN. A resumed dump that has sent nothing yet has sent no BEGIN either.
        is_before_begin = self.stream.is_at_transaction_start or out.before_start is not None
        if request.is_server and not self._gathered and self.stream.is_in_transaction:
            if out.is_for_mysql and not out.stamps:
                # Keep the connection alive with a filler event. A MySQL replica would record a heartbeat as a ROTATE in
                # its relay log, in the middle of the transaction.
                event = build_filler_event(0, self._position, server_id=self._session.server_id, crc=made.crc)
                super().add([GeneratedEvent(event=event)])
                out.has_grown = True
            elif made.can_send_heartbeat(self._position) and not out.has_grown:
                super().add([made.build_heartbeat_event(self._position)])
        elif is_before_begin and made.can_send_heartbeat(self._position):
            self.add([made.build_heartbeat_event(self._position)])
        await self.flush()


def _find_heartbeat_packet(batch: DecodedEventBatch, first: int, last: int) -> int | None:
    """Return the first packet of the event that crosses a multiple of HEARTBEAT_SPACING_BYTES in the binlog file, or
    None. CDC clients get a heartbeat before such an event, so that their heartbeats are at the same positions in every
    dump.
    """
    packets = (first + np.flatnonzero(batch.event_start_mask[first:last])).data
    if not len(packets):
        return None
    start = batch.get_event_binlog_position(packets[0])
    mark = start + -start % HEARTBEAT_SPACING_BYTES
    packet = packets[bisect_right(packets, mark, key=batch.get_event_binlog_position) - 1]
    size = EventHeader.decode(batch.packets[int(batch.packet_offsets[packet]) + PACKET_EVENT_OFFSET :]).size
    return packet if batch.get_event_binlog_position(packet) + size > mark else None


@dataclass(eq=False, repr=False)
class XaPrepareSearch:
    """Searches the binlog backwards for the XA PREPARE of the transaction `xid`, to learn whether a replica's table
    filter removed all its changes. `pause` is called between steps, for example to send heartbeats.
    """

    relay: ReadableBinlog
    patterns: TablePatterns
    xid: bytes
    pause: Callable[[], Awaitable[None]]

    async def were_all_changes_filtered_out(self, ordinal: int, position: int) -> bool:
        """Return whether the user's table filter removed all changes from the XA transaction that was last prepared
        under this XID before the given binlog file and position.

        Return False if the log no longer has that XA PREPARE.
        """
        file, archived = self.relay.state.file(ordinal), 0
        while file is not None and archived < SEARCHED_ARCHIVE_FILES_MAX:
            is_archived = file.first_index >= ARCHIVED_BATCH_INDEX_BASE
            found = await self._search_file_for_xa_prepare(
                file, position, position if is_archived else BACKWARD_SEARCH_STEP_BYTES
            )
            if found is not None:
                return found
            file, archived = self.relay.state.file(file.ordinal - 1), archived + is_archived
            position = 0 if file is None else file.end_position
        return False

    async def _search_file_for_xa_prepare(self, file: FileRow, position: int, stretch_bytes: int) -> bool | None:
        before = position
        while before > file.cut_position:
            start = max(before - stretch_bytes, file.cut_position)
            walk = await BinlogFileBatchIterator.starting_at_position(self.relay, file, start, end=position)
            found = await self._search_batches_for_xa_prepare(walk, before)
            if found is not None:
                return found
            before = start
        return None

    def _create_filtered_stream(self, file: FileRow) -> TableFilteredBinlogStream:
        stream = TableFilteredBinlogStream(self.patterns)
        stream.out.is_for_mysql = True
        stream.out.crc_bytes = CRC_BYTES if file.start.checksum_algorithm else 0
        return stream

    async def _search_batches_for_xa_prepare(self, walk: BinlogFileBatchIterator, before: int) -> bool | None:
        """Run the table filter over the batches of events from `walk` that begin before the binlog position `before`.

        Return whether the filter removed all changes from the XA transaction that is searched for, or None if that
        transaction is not in these batches.
        """
        stream, is_open = self._create_filtered_stream(walk.file), False
        while (row := await walk.next_batch_metadata()) is not None:
            first, last = 0 if is_open else row.batch_row.first_transaction, row.batch_row.packets
            if row.batch_row.start_position >= before:
                if not (is_open and row.batch_row.begins_in_transaction):
                    break
                last = min(row.batch_row.first_transaction, last)
            if first < last:
                is_open = await self._run_filter_on_packets(
                    stream, walk.file, await walk.read_outline(row), first, last
                )
        return stream.emptied_xa_transactions.get(self.xid)

    async def _run_filter_on_packets(
        self, stream: TableFilteredBinlogStream, file: FileRow, batch: DecodedEventBatch, first: int, last: int
    ) -> bool:
        """Run the table filter over the batch's packets `first` to `last` - 1, and return False if the last transaction
        could not be filtered.

        A transaction that cannot be filtered is ignored here. It stopped the replica earlier, so the replica must have
        skipped it to get to its current position.
        """
        while first < last:
            if batch.event_start_mask[first]:
                # The position identifies a compressed transaction. `move_to` would forget the prepared transactions.
                stream.position = batch.get_event_binlog_position(first)
            steps = FilterSteps(self.relay, file.ordinal, stream, batch, range(first, last))
            try:
                while await steps.next() is not None:
                    await self.pause()
            except UnfilterableTransactionError:
                starts = batch.transaction_packets
                first = int(starts[starts > stream.packet].min(initial=last))
                stream.discard_refused_transaction()
            else:
                return True
        return False


async def find_views_and_triggers(
    log: ReadableBinlog, end: tuple[int, int], pause: Callable[[], Awaitable[None]]
) -> ViewAndTriggerTracker:
    """Scan the binlog up to `end` (a file number and position), and return the views and triggers that its DDL
    statements create.

    `pause` is called between the steps of the scan, for example to send heartbeats.
    """
    for _ in range(_SCAN_RETRIES_AFTER_PURGE_MAX):
        # Restart the scan if a binlog file is purged while it is being read, which can happen to the oldest file at any
        # time.
        with suppress(PurgedWhileReadingError):
            return await _scan_log_for_triggers(log, end, pause)
    return await _scan_log_for_triggers(log, end, pause)


async def _scan_log_for_triggers(
    log: ReadableBinlog, end: tuple[int, int], pause: Callable[[], Awaitable[None]]
) -> ViewAndTriggerTracker:
    found = ViewAndTriggerTracker()

    def needs(gtids: GtidSet, contents: BinlogContentSummary | None) -> bool:
        return may_contain_statement_words(gtids, contents, found.relevant_keywords)

    files = [each for each in log.state.files if each.ordinal <= end[0]]
    archived = sum(each.first_index >= ARCHIVED_BATCH_INDEX_BASE for each in files)
    steps = FilteredBinlogScanner(log, files[max(archived - SEARCHED_ARCHIVE_FILES_MAX, 0) :], needs, end=end)
    while (step := await steps.next()) is not None:
        if step.rows_and_batches:
            await log.in_thread(partial(_collect_trigger_statements, step, found))
        await pause()
    return found


def _collect_trigger_statements(step: BinlogScanStep, found: ViewAndTriggerTracker) -> None:
    crc_bytes = CRC_BYTES if step.file.start.checksum_algorithm else 0
    for row, batch in step.rows_and_batches:
        types = get_packet_event_types(batch, row.batch_row.packets)
        plain = locate_batch_statements(batch, types, crc_bytes=crc_bytes)[0]
        packets = np.union1d(plain, np.flatnonzero(types == EventType.QUERY_COMPRESSED))
        for _, event in find_statements_with_words(VIEW_OR_TRIGGER_DDL_KEYWORDS, batch, packets, crc_bytes=crc_bytes):
            with suppress(MalformedEventError):
                found.track_statement(parse_query_event(event))


async def find_transaction_start(
    relay: ReadableBinlog, file: FileRow, row: IndexedBatchMetadata, batch: DecodedEventBatch, position: int
) -> tuple[int, int, int] | None:
    """Find the start of the transaction that contains the binlog `position`, and return its Raft log index, packet
    number and binlog position.

    `position` must be in `batch`, which `row` describes. Return None if `position` lies between transactions.
    """
    packet = batch.find_packet_at_position(position)
    if packet is not None:
        is_of_file = kinds.KIND_OF_EVENT_TYPE[batch.event_type(packet)] == kinds.FILE
        if is_of_file or packet in batch.transaction_packets:
            return None
    elif position >= row.batch_row.end_position and not _batch_ends_mid_transaction(row, batch):
        return None
    while True:
        if row.batch_row.first_transaction < row.batch_row.packets:
            batch = await relay.read_outline(row)
            for start in reversed(batch.transaction_packets.tolist()):
                if start < row.batch_row.packets and batch.get_event_binlog_position(start) <= position:
                    return row.index, start, batch.get_event_binlog_position(start)
        if not row.batch_row.begins_in_transaction:
            return None
        row = await _find_previous_batch(relay, file, row)


def _batch_ends_mid_transaction(row: IndexedBatchMetadata, batch: DecodedEventBatch) -> bool:
    return row.batch_row.packets == batch.count and batch.batch_metadata.ends_in_transaction


async def _find_previous_batch(relay: ReadableBinlog, file: FileRow, row: IndexedBatchMetadata) -> IndexedBatchMetadata:
    """Return a batch before `row`, such that no transaction starts between the two."""
    end = row.batch_row.start_position
    if row.index >= ARCHIVED_BATCH_INDEX_BASE:
        # Each step back reads an archived file from its start again, so find the right batch in one pass.
        walk = BinlogFileBatchIterator(relay, file)
        while (earlier := await walk.next_batch_metadata()) is not None and earlier.index < row.index:
            if earlier.batch_row.first_transaction < earlier.batch_row.packets:
                end = earlier.batch_row.end_position
    found = await relay.find_row(file, end - 1)
    if found is None or found.index >= row.index:
        raise PurgedWhileReadingError("the start of a transaction is purged")
    return found


async def find_transaction_end(relay: ReadableBinlog, row: IndexedBatchMetadata, packet: int) -> int:
    """Return the binlog position at which the transaction ends that contains packet number `packet` of the batch of
    events `row`. Later batches are read if the transaction continues in them.
    """
    rows: list[IndexedBatchMetadata] = []
    while True:
        batch = await relay.read_outline(row)
        for start in batch.transaction_packets.tolist():
            if packet < start < row.batch_row.packets:
                return batch.get_event_binlog_position(start)
        if _batch_ends_mid_transaction(row, batch):
            rows = rows or await relay.read_rows(row.index, _INDEX_ROWS_PER_READ)
        if not rows or not _batch_ends_mid_transaction(row, batch):
            return row.batch_row.end_position
        row, rows, packet = rows[0], rows[1:], -1


def build_shared_position_error(file: str, start: int) -> DumpRefusedError:
    """Build the error for a position that several events of the compressed transaction at `start` share."""
    text = (
        "The requested position is inside a compressed transaction, and does not say which of its rows the client "
        f"has. Start at position {start} of {file} to get all of them again"
    )
    return refused(errors.fatal_dump_error(text))


def build_unfilterable_error(
    reason: UnfilterableTransactionError,
    transaction: tuple[bytes, str, int] | None,
    file: str,
    end: int,
    *,
    by_gtid: bool,
) -> DumpRefusedError:
    """Build the error that stops a replica at a transaction which its table filter (`--tables`) cannot handle. The text
    tells the operator how to get the replica past that transaction.
    """
    name, way = f"before {file}:{end}", f"start at position {end} of {file}"
    if transaction is not None and transaction[0]:
        name = format_gtid(*transaction)
        if by_gtid and is_mariadb_domain_server_key(transaction[0]):
            way = "put its GTID into the client's position (gtid_slave_pos)"
        elif by_gtid:
            way = "add its GTID to yours (on a replica: commit an empty transaction)"
    way = f"make its changes to your tables by hand, and {way}"
    if isinstance(reason, FilterRequiresGtidsError) and transaction is not None and transaction[0]:
        option = (
            "MASTER_USE_GTID=slave_pos" if is_mariadb_domain_server_key(transaction[0]) else "SOURCE_AUTO_POSITION=1"
        )
        way = f"and connect by GTID ({option})"
    text = format_filter_refusal(name, str(reason), "" if isinstance(reason, TableListMustChangeError) else way)
    return refused(errors.fatal_dump_error(text))
