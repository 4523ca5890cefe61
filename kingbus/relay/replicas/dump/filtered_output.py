"""Sends the binlog to a replica whose user account may see only some tables (`--tables`).

Every event must pass through the table filter in `filtering`, so events are never sent straight from disk, and the
output is not shared with other replicas' streams.
"""

from bisect import bisect_right
from collections.abc import Sequence
from copy import copy
from typing import Final

import numpy as np
import trio

from kingbus.base.pb.command_pb2 import EventBatch
from kingbus.mysql.binlog.checksum import CRC_BYTES
from kingbus.mysql.binlog.event_types import HEARTBEAT_TYPES, EventType
from kingbus.mysql.binlog.header import EVENT_TYPE_OFFSET, FIRST_EVENT_POSITION, EventHeader
from kingbus.mysql.protocol.programs import ClientProgram
from kingbus.relay.filtering.open_transaction import OpenTransaction
from kingbus.relay.filtering.packet_buffer import (
    FilteredPackets,
    LargeEventPart,
    LengthenedTransactionMarker,
    build_filler_event,
)
from kingbus.relay.filtering.row_runs import PACKET_EVENT_OFFSET
from kingbus.relay.filtering.steps import FilterYieldPoint, ViewAndTriggerLookupRequest, XaTransactionLookupRequest
from kingbus.relay.filtering.stream import TableFilteredBinlogStream
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.log.served_rows import ReadableBinlog
from kingbus.relay.replicas.dump.adapter import MariadbEventAdapter
from kingbus.relay.replicas.dump.filter_steps import FilterSteps
from kingbus.relay.replicas.dump.made_events import DumpOutputPiece, GeneratedEvent, StoredPacketRange
from kingbus.relay.replicas.dump.output import DumpOutput, DumpSink
from kingbus.relay.replicas.dump.prepared_search import XaPrepareSearch
from kingbus.relay.replicas.dump.request import DumpProgress, DumpRequest
from kingbus.relay.replicas.dump.resumption import build_resumption_events, decodes_rows
from kingbus.relay.replicas.dump.session import DumpSession
from kingbus.relay.replicas.dump.trigger_search import find_views_and_triggers

HEARTBEAT_SPACING_BYTES: Final = 64 << 20
"""While the table filter drops a long transaction's events, a CDC client gets heartbeats only at binlog positions that
are multiples of this size. Debezium resumes by counting events, including heartbeats, so they must be the same after a
reconnect.
"""
_TRIGGER_SEARCH_HOLD_SECONDS: Final = 2.0
"""For how many seconds the table filter holds back the first events of a transaction while it searches older binlog
files for triggers. The search may lead to refusing the transaction, and then none of it should have been sent.
"""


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
