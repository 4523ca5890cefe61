"""Streams binlog events to one replica: reads them from the relay's log, sends them, and waits for more while sending
heartbeats.

`start_search` finds the start position, `session` chooses the events, and `output` writes the packets. Stored MySQL
packets are sent unchanged except for their sequence ids, and straight from disk if those already fit. A slow replica
delays only itself, and holds one batch of events (usually about 1 MiB, or the outline of a large one) and one output
buffer in memory.

Only complete transactions are read. The metadata of the current batch is fetched again on each round, because the batch
may have been extended or shortened for readers meanwhile.
"""

import math
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import Final

import trio

from kingbus.base.errors import KingbusError
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION
from kingbus.mysql.protocol import errors
from kingbus.relay.filtering.packet_buffer import (
    InvalidStartPositionError,
    SharedPositionError,
    UnfilterableTransactionError,
)
from kingbus.relay.log.ended_log import PointInTimeLog
from kingbus.relay.log.log_end import BinlogStopPosition
from kingbus.relay.log.outlines import WHOLE_BATCH_BYTES_MAX
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.log.served_rows import (
    ChannelRemovedError,
    IndexedBatchMetadata,
    OnDiskPacketRange,
    PurgedWhileReadingError,
    ReadableBinlog,
    SnapshotInstallingError,
    truncate_batch_at_position,
)
from kingbus.relay.replicas.dump.ahead_gate import AheadReaderGate
from kingbus.relay.replicas.dump.closed_files import FirstFileGuard, NewestSourceFile
from kingbus.relay.replicas.dump.filtered_output import (
    TableFilteredDumpOutput,
    build_shared_position_error,
    build_unfilterable_error,
    find_transaction_end,
    find_transaction_start,
)
from kingbus.relay.replicas.dump.gap_stops import build_stop_error, list_pauses_before_error, select_stops_in_batch
from kingbus.relay.replicas.dump.made_events import DumpOutputPiece, GeneratedEvent
from kingbus.relay.replicas.dump.next_packets import NewlyCommittedPackets
from kingbus.relay.replicas.dump.output import ACK_REQUEST_INTERVAL_SECONDS, DumpOutput, DumpSink
from kingbus.relay.replicas.dump.request import (
    STATE_ALL_SENT,
    STATE_FINISHED_FILE,
    STATE_SENDING,
    DumpProgress,
    DumpRefusedError,
    DumpRequest,
    refused,
)
from kingbus.relay.replicas.dump.resumption import build_resumption_events, decodes_rows, read_open_transaction
from kingbus.relay.replicas.dump.session import DumpSession
from kingbus.relay.replicas.dump.shared_sender import CaughtUpReplicaSender
from kingbus.relay.replicas.dump.source_reports import SourceReportCache
from kingbus.relay.replicas.dump.start import DumpStartPosition
from kingbus.relay.replicas.dump.start_search import CATCH_UP_SECONDS_MAX, DumpStartFinder, ServerIdProvider
from kingbus.relay.state.changes import VisibleEnd

ROWS: Final = 256
"""For how many batches of events a binlog dump fetches the metadata at once. Even if the replica needs none of these
batches, skipping them blocks the event loop for only a few milliseconds. The value must be at least 2, because each
fetch repeats the batch that was sent last.
"""
UNTHROTTLED_READ_BYTES: Final = 4 << 20
"""How many bytes a binlog dump may read at full speed before its reads are throttled to keep semi-sync commits fast. A
replica that has only reconnected needs fewer bytes, so it is never throttled.
"""
GATHER_BYTES: Final = 64 << 10
"""Small writes of binlog events to a replica are buffered up to this many bytes, and then sent together."""
ASK_BYTES: Final = 1 << 20
"""While a semi-sync replica is catching up, the relay requests an acknowledgement after about this many bytes instead
of after every transaction. This is about one Raft log entry under load.
"""
HEARTBEAT_SECONDS_MIN: Final = 0.001
"""The smallest heartbeat period that a replica can be configured with."""


async def run_binlog_dump(
    relay: ReadableBinlog,
    request: DumpRequest,
    *,
    sink: DumpSink,
    identity: ServerIdProvider,
    progress: DumpProgress,
    catch_up: RaftDriver | None = None,
    catch_up_seconds_max: float = CATCH_UP_SECONDS_MAX,
    sender: CaughtUpReplicaSender | None = None,
    reports: SourceReportCache | None = None,
    gate: AheadReaderGate | None = None,
    newest_file: NewestSourceFile | None = None,
) -> None:
    """Stream the requested binlog events to a replica. The call returns only for a request that stops by itself, such
    as a non-blocking dump.

    The caller must then send an EOF packet, or an ERR packet after DumpRefusedError, with the sequence id
    `progress.next_sequence`. `catch_up` is used to wait until this node has the cluster's newest events; if it is None,
    the local binlog counts as complete. `sender` and `reports` must belong to the same replication channel as `relay`.
    """
    if request.end is not None:
        # For a point-in-time recovery, cut the binlog off at the recovery's target. There is no need to wait for newer
        # events from the Raft leader, because a node that knows the target already has all events before it.
        relay, catch_up, sender = (_limit_binlog_to_recovery_target(request.end, relay, progress), None, None)
        newest_file = None
    start = DumpStartFinder(relay, request, identity=identity, progress=progress, sink=sink, reports=reports, gate=gate)
    with _translate_log_errors(relay, start.session):
        begin = await start.wait_for_start_position(catch_up, catch_up_seconds_max)
        if begin is not None:
            dump = _BinlogDumpSender(relay, request, start.session, sink=sink, progress=progress, sender=sender)
            await dump.send_opening_events(begin)
            node = None if start.is_current else catch_up
            guard = FirstFileGuard(
                relay, request, begin.file, node=node, newest=newest_file, seconds=catch_up_seconds_max
            )
            try:
                await dump.stream_events(guard)
            except DumpRefusedError as error:
                await dump.send_heartbeats_before(error)
                raise


def _limit_binlog_to_recovery_target(
    end: BinlogStopPosition, relay: ReadableBinlog, progress: DumpProgress
) -> ReadableBinlog:
    """Return a view of the binlog that stops at `end`, the target of a point-in-time recovery.
    Raises DumpRefusedError if the binlog file of `end` has been purged.
    """

    def mark_end_reached() -> None:
        progress.needs_no_local_log_file = True

    log = PointInTimeLog(relay, end, reached=mark_end_reached)
    if log.state.file(end.ordinal) is None:
        text = f"{end.file}, with which the log of this recovery ends, is purged"
        raise refused(errors.fatal_dump_error(text))
    return log


@contextmanager
def _translate_log_errors(relay: ReadableBinlog, session: DumpSession) -> Iterator[None]:
    """Register a binlog dump as a reader of the log while the context is active, and convert storage exceptions (such
    as a purged file) into the MySQL errors that the replica is sent.
    """
    try:
        with relay.guard_long_read():
            yield
    except PurgedWhileReadingError:
        raise session.purged() from None
    except InvalidStartPositionError:
        raise session.build_mid_event_position_error() from None
    except SnapshotInstallingError:
        raise refused(errors.installing_snapshot_error()) from None
    except ChannelRemovedError as error:
        raise refused(errors.channel_removed_error(str(error))) from None


class _BinlogDumpSender:
    """Sends the binlog to one replica, once the starting file and position have been decided."""

    def __init__(
        self,
        relay: ReadableBinlog,
        request: DumpRequest,
        session: DumpSession,
        *,
        sink: DumpSink,
        progress: DumpProgress,
        sender: CaughtUpReplicaSender | None,
    ) -> None:
        self.session = session
        self.place = relay.state.visible
        """The binlog position up to which events were sent to this replica. It is kept current only while
        `CaughtUpReplicaSender`, which serves all caught-up replicas together, is sending for this stream.
        """
        self._sender = sender
        self._relay = relay
        self._request = request
        self._sink = sink
        self._progress = progress
        self._out, self._filtered = self._create_output()
        self._begin = 0, 0  # The ordinal of the file, and the position in it, at which the dump began.
        self._index = 0  # The index of the Raft log entry whose binlog events are being sent.
        # This many packets of the current Raft log entry have been sent or skipped.
        self._packet = 0
        visible = relay.state.visible
        # Remember the newest binlog file and Raft log index at the time the replica connected, to recognize
        # transactions that arrive later.
        self._copies_at_start = len(relay.state.copies)
        self._newest = visible.file, visible.index
        # Small Raft log entries are normally merged into larger reads. Entries up to this index are read one by one
        # instead, because the replica's stream may have to stop among them.
        self._alone_until = 0
        self._pace = relay.pacing.create_reader_throttle(free_bytes=UNTHROTTLED_READ_BYTES)
        self._read: tuple[tuple[int, int], DecodedEventBatch] | None = None

    def _create_output(self) -> tuple[DumpOutput, TableFilteredDumpOutput | None]:
        request, sink, progress = self._request, self._sink, self._progress
        if request.tables is None:
            return DumpOutput(sink, progress, gather_bytes=GATHER_BYTES, marks=request.semi_sync), None
        filtered = TableFilteredDumpOutput(
            sink, progress, gather_bytes=GATHER_BYTES, request=request, session=self.session, relay=self._relay
        )
        return filtered, filtered

    async def send_opening_events(self, begin: DumpStartPosition) -> None:
        """Send the replica the events that open a binlog stream (ROTATE and FORMAT_DESCRIPTION), and seek to the start
        position `begin`. Raises DumpRefusedError if the replica must be refused.
        """
        file = begin.file
        self._begin = file.ordinal, begin.position
        self.session.update_gtid_positions_for_file(file, self._relay.state)
        description = file.description or await self._read_description(file)
        if begin.refusal is not None:
            name = self._request.file_name
            await self._out.send(self.session.build_events_for_waiting_client(name, begin.position, file, description))
            raise begin.refusal
        events = self.session.open_stream_at_position(begin, description)
        self._out.add(events[:1])
        refusal = self.session.error_for_no_checksum_support(file, len(description))
        if refusal is not None:
            await self._out.flush()
            raise refusal
        self._out.conversion = self.session.conversion
        await self._out.send(events[1:])
        if self._filtered is not None:
            self._filtered.switch_to_current_file()
            self._filtered.resume_at(begin.position)
        self._index, self._packet = file.first_index, 0
        if begin.position > FIRST_EVENT_POSITION:
            await self._seek_start_position(begin)
        elif self.session.needs_first_gtid_of_file:
            await self._record_first_gtid_of_file(file)
        self._progress.file, self._progress.position = file.served_name, begin.position

    async def _read_description(self, file: FileRow) -> bytes:
        batch = await self._relay.read_start(file)
        if batch.size <= WHOLE_BATCH_BYTES_MAX:
            self._read = (file.first_index, file.first_index), batch
        return bytes(batch.event(0))

    async def _record_first_gtid_of_file(self, file: FileRow) -> None:
        """Pass the GTID of the binlog file's first transaction to `DumpSession`, which infers from it whether the
        replica has read this file before. Only the file's first `ROWS` batches of events are searched.
        """
        for row in await self._relay.read_rows(file.first_index - 1, ROWS):
            if row.batch_row.file != file.ordinal:
                return
            if row.batch_row.first_transaction < row.batch_row.packets:
                batch = await self._read_batch_cached(row)
                first = batch.last_gtid_before_packet(row.batch_row.first_transaction + 1)
                assert first is not None
                self.session.record_first_gtid_of_file(first)
                return

    async def _seek_start_position(self, begin: DumpStartPosition) -> None:
        row = await self._run_with_heartbeats(partial(self._relay.find_row, begin.file, begin.position))
        if row is None:
            if begin.file.cut_position and self.session.are_unsent_events_still_stored(self._relay.state):
                # The relay has no events between the purged beginning of this binlog file and the replica's start
                # position, so start at the file's first stored event.
                return
            raise self.session.purged()
        self._index, self._packet = row.index, row.batch_row.packets
        if begin.position > row.batch_row.end_position:
            # The replica's start position lies after a part of the binlog file that the relay never received, and no
            # later event is available yet.
            return
        batch = await self._read_batch_cached(row)
        find_start = partial(find_transaction_start, self._relay, begin.file, row, batch, begin.position)
        if self._filtered is not None and (start := await self._run_with_heartbeats(find_start)):
            # The requested position is inside a transaction. Read from the transaction's beginning, because the table
            # filter needs the earlier events to decide which of the later events to send.
            self._index, self._packet, self.session.position = start
            return
        packet = batch.find_packet_at_position(begin.position)
        if packet is not None:
            self._packet = packet
        elif begin.position < row.batch_row.end_position:
            raise self.session.build_mid_event_position_error()
        if decodes_rows(self._request) and (start := await self._run_with_heartbeats(find_start)):
            made, stop = self.session.artificial_events, (self._index, self._packet)
            read = partial(read_open_transaction, self._relay, start[:2], stop, crc=made.crc)
            transaction = await self._run_with_heartbeats(read)
            self._out.add(build_resumption_events(transaction, begin.position, self._request, made))

    async def _run_with_heartbeats[T](self, search: Callable[[], Awaitable[T]]) -> T:
        """Return the result of `search`, and send heartbeats meanwhile, so that the replica does not time out."""
        found: list[T] = []
        failure: Exception | None = None
        ended = trio.Event()

        async def find() -> None:
            nonlocal failure
            try:
                found.append(await search())
            except KingbusError as error:
                failure = error
            ended.set()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(find)
            while not ended.is_set():
                with trio.move_on_at(self.next_heartbeat_time):
                    await ended.wait()
                if ended.is_set():
                    break
                try:
                    await self._send_heartbeat()
                except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
                    failure = error
                    nursery.cancel_scope.cancel()
                    break
        if failure is not None:
            raise failure
        return found[0]

    async def stream_events(self, first_file: FirstFileGuard) -> None:
        """Send binlog events to the replica in order, waiting for new transactions whenever it has caught up. Return
        only if the request is non-blocking or its UNTIL position is reached.
        """
        is_bounded = self._request.until is not None
        while True:
            visible = self._relay.state.visible
            join_after = max(self._index, self._alone_until)
            rows = await self._relay.read_rows(self._index - 1, ROWS, join_after=join_after)
            self.session.skip_gtids_declared_lost(self._request.select_needless_gtids(self._relay.state))
            moved = False
            for row in rows:
                if is_bounded and row.index > self._index and not row.batch_row.begins_in_transaction:
                    last = self.session.build_stop_event_if_until_reached()
                    if last is not None:
                        await self._out.send([last])
                        return
                if row.merged_from_index and self.session.may_dump_end_in_batch(
                    row, is_new=self._was_batch_added_during_dump(row)
                ):
                    # The replica's stream may have to stop within this batch, which is merged from several Raft log
                    # entries. Read those entries one by one, so that the replica gets every transaction before the
                    # stopping point.
                    self._alone_until, moved = row.index, True
                    break
                if self._request.list_change.is_pending:
                    await self._change_list_before_next_transaction(row)
                moved |= await self._send_needed_events_of_batch(row)
            await self._out.flush()
            # After sending events, read on only if the replica cannot yet be handed to `CaughtUpReplicaSender`, which
            # serves all caught-up replicas together. Waiting for a round without new events would not work, because a
            # busy source never pauses.
            if moved and not self._can_use_shared_sender(visible):
                await self._send_heartbeat_if_due()
                continue
            self._read = None
            self._check_unsent_events_not_purged()
            last = self.session.build_stop_event_if_until_reached()
            if last is not None:
                await self._out.send([last])
                return
            await self._out.send(self.session.events_at_end_of_log(visible))
            # Report the session's position instead of the last event's, because the session may have moved on over a
            # part of the file that the relay never received.
            self._progress.position = self.session.position
            self._progress.state, self._progress.oldest_unsent_event_time = STATE_ALL_SENT, 0
            if self._request.non_blocking:
                if await first_file.wait_for_rest(visible, self._progress):
                    continue
                return
            await self._wait_for_new_events(visible)
            self._progress.state = STATE_SENDING

    async def _change_list_before_next_transaction(self, row: IndexedBatchMetadata) -> None:
        """If a transaction starts in the rest of this batch, send what precedes it, and adopt the user's new list."""
        first, batch = self._packet if row.index == self._index else 0, await self._read_batch_cached(row)
        starts = batch.transaction_packets
        for position in batch.get_event_binlog_positions(starts[(first <= starts) & (starts < row.batch_row.packets)]):
            if (row.batch_row.file, position) >= self._begin:
                await self._send_needed_events_of_batch(truncate_batch_at_position(row, batch, int(position)))
                await self._adopt_changed_list()
                return

    async def _adopt_changed_list(self) -> None:
        former = self._out
        await former.flush()
        self._request = replace(self._request, tables=self._request.list_change.take())
        self.session.set_tables(self._request.tables)
        self._out, self._filtered = self._create_output()
        self._out.conversion, self._out.sent_at = former.conversion, former.sent_at
        if self._filtered is not None:
            self._filtered.switch_to_current_file()

    def _check_unsent_events_not_purged(self) -> None:
        """Raise DumpRefusedError if binlog events that the replica has not received yet have been purged."""
        if not self.session.are_unsent_events_still_stored(self._relay.state):
            raise self.session.purged()

    def _was_batch_added_during_dump(self, row: IndexedBatchMetadata) -> bool:
        """Return whether the batch of binlog events that `row` describes reached the relay after this replica started
        its stream.
        """
        return (row.batch_row.file, row.index) > self._newest

    async def _send_needed_events_of_batch(self, row: IndexedBatchMetadata) -> bool:
        """Send the replica the events that it needs from the batch that `row` describes, skipping transactions that it
        already has. Return False if the whole batch had been handled before.
        """
        first = self._packet if row.index == self._index else 0
        if first >= row.batch_row.packets:
            return False
        session, state = self.session, self._relay.state
        file = state.file(row.batch_row.file)
        if file is None or not session.are_unsent_events_still_stored(state):
            raise session.purged()
        if file.ordinal != session.file:
            await self._enter_next_file(file, state.file(session.file), row)
        self._progress.state = STATE_SENDING
        while (domain := session.find_new_gtid_domain_in_batch(row)) is not None:
            await self._out.flush()
            session.check_replica_gtid_in_new_domain(domain, self._relay.state)
        refusal = session.error_for_same_server_id(row, is_new=self._was_batch_added_during_dump(row))
        if refusal is not None:
            await self._out.flush()
            raise refusal
        if session.batch_has_start_or_until_gtid(row):
            session.locate_start_and_until_gtids(row, await self._read_batch_cached(row))
        if state.reader_stops:
            await self._end_at_reader_stop(row, first, file)
        if not session.skip_row_if_not_needed(row, first, file):
            await self._pace.pause_for_semi_sync_commits(row.batch_row.bytes)
            if self._out.can_send_from_file and session.can_send_row_unchanged(row, first, file):
                await self._send_whole_batch(row, file)
            else:
                await self._select_and_send(row, first, file)
        self._index, self._packet = row.index, row.batch_row.packets
        self._progress.file, self._progress.position = file.served_name, session.position
        return True

    async def _select_and_send(self, row: IndexedBatchMetadata, first: int, file: FileRow) -> None:
        """Read the batch, and send what the reader needs of it from the packet `first` on."""
        state, batch = self._relay.state, await self._read_batch_cached(row)
        try:
            await self._send_selected_packets(
                self.session.select_pieces_to_send(row, batch, first, file, state), batch, row
            )
        except UnfilterableTransactionError as error:
            raise await self._build_unfilterable_error(error, row, batch) from None
        except SharedPositionError as error:
            raise build_shared_position_error(self._request.get_shown_name(file), error.start) from None

    async def _end_at_reader_stop(self, row: IndexedBatchMetadata, first: int, file: FileRow) -> None:
        """If the batch has a transaction that this reader would misread, send what precedes it, and end the dump."""
        for stop in select_stops_in_batch(self._relay.state.reader_stops, self._request, file, row.batch_row):
            batch = await self._read_batch_cached(row)
            packet = batch.find_packet_at_position(stop.position)
            if packet is None or packet < first or self.session.skips(batch.last_gtid_before_packet(packet + 1)):
                continue
            if packet > first:
                await self._select_and_send(truncate_batch_at_position(row, batch, stop.position), first, file)
            await self._out.flush()
            raise build_stop_error(stop)

    async def _build_unfilterable_error(
        self, error: UnfilterableTransactionError, row: IndexedBatchMetadata, batch: DecodedEventBatch
    ) -> DumpRefusedError:
        """Build the error that stops a replica whose user may see only some tables (`--tables`) at a transaction that
        cannot be filtered. The error names the transaction, and says how to get past it.
        """
        assert self._filtered is not None
        await self._out.flush()
        packet = self._filtered.stream.packet
        return build_unfilterable_error(
            error,
            batch.last_gtid_before_packet(packet + 1) or self._progress.last_transaction,
            self._filtered.file_name,
            await find_transaction_end(self._relay, row, packet),
            by_gtid=self._request.kind == "gtid",
        )

    async def _enter_next_file(self, file: FileRow, left: FileRow | None, row: IndexedBatchMetadata) -> None:
        """Switch the replica's stream to the next binlog `file`, whose first batch of events is `row`, and queue the
        events that announce the new file. Raises DumpRefusedError if the replica cannot continue there.
        """
        session = self.session
        self._progress.state = STATE_FINISHED_FILE
        session.update_gtid_positions_for_file(file, self._relay.state)
        is_new = file.ordinal > self._newest[0]
        refusal = session.error_for_gap_before_file(file, is_new=is_new)
        if refusal is None and self._request.is_relay and len(self._relay.state.copies) > self._copies_at_start:
            refusal = refused(errors.reconnect_after_copy_error())
        if refusal is not None:
            await self._out.flush()
            raise refusal
        description = (await self._read_batch_cached(row)).event(0)
        self._out.add(session.enter_next_file(file, left=left, format_description=description))
        self._out.conversion = session.conversion
        if self._filtered is not None:
            self._filtered.switch_to_current_file()
        refusal = session.error_for_no_checksum_support(file, len(description), is_new=is_new)
        if refusal is not None:
            await self._out.flush()
            raise refusal

    async def _send_whole_batch(self, row: IndexedBatchMetadata, file: FileRow) -> None:
        """Send the replica a whole batch of binlog events unchanged, straight from disk to the socket if possible.

        Heartbeats are inserted until the connection's packet sequence id matches the ids in the stored packets, so that
        the packets need no renumbering.
        """
        session, out = self.session, self._out
        self._progress.oldest_unsent_event_time = row.batch_row.last_time or self._progress.oldest_unsent_event_time
        beats = session.count_sequence_alignment_heartbeats(row, file, out.next_sequence)
        if beats and not row.batch_row.begins_in_transaction:
            out.add(session.build_alignment_heartbeats(beats))
            beats = 0
        packets: OnDiskPacketRange | None = None
        if out.next_sequence == row.batch_row.first_sequence and not self._is_batch_cached(row):
            # Send straight from disk only if the binlog events have checksums. The relay does not verify bytes that it
            # does not read, so only the replica's checksum test would detect damage.
            packets = self._relay.stored(row) if file.start.checksum_algorithm else None
        if packets is None or not await out.send_from_file(packets, row.batch_row.packets, self._relay.in_thread):
            batch = await self._read_batch_cached(row)
            await self._send_selected_packets(session.insert_alignment_heartbeats(row, batch, beats), batch, row)
            return
        session.advance_past_batch(row)
        if row.batch_row.HasField("last_gtid"):
            gtid = row.batch_row.last_gtid
            self._progress.last_transaction = gtid.uuid, gtid.tag, gtid.last

    async def _send_selected_packets(
        self, pieces: Sequence[DumpOutputPiece], batch: DecodedEventBatch, row: IndexedBatchMetadata
    ) -> None:
        """Send `pieces`, the stored packets and generated events that were chosen for the replica from one batch of
        binlog events. Also update the last GTID and the lag that the status shows for this replica.
        """
        # Measure the replica's lag from the time of the batch's first event. Use the last event instead if the batch
        # was already partly sent or starts a binlog file, because its first event may then be misleadingly old.
        is_whole = row.index != self._index and not batch.batch_metadata.HasField("file_start")
        oldest = batch.batch_metadata.first_time if is_whole else batch.batch_metadata.last_time
        self._progress.oldest_unsent_event_time = oldest or self._progress.oldest_unsent_event_time
        asked = self._choose_ack_request_packet(batch, row) if self._out.marks else 0
        for piece in pieces:
            if isinstance(piece, GeneratedEvent):
                self._out.add([piece])
            else:
                first = piece.first
                if first < asked <= piece.last:
                    await self._out.send_stored_packets(batch, first, asked, ask=True)
                    first = asked
                await self._out.send_stored_packets(batch, first, piece.last)
        transaction = batch.last_gtid_before_packet(row.batch_row.packets)
        if transaction is not None:
            self._progress.last_transaction = transaction

    def _choose_ack_request_packet(self, batch: DecodedEventBatch, row: IndexedBatchMetadata) -> int:
        """Return after how many MySQL packets of this batch the semi-sync replica is asked for an acknowledgement, or 0
        for no request.

        A request is made for the newest transaction, and otherwise about every ASK_BYTES, because an acknowledgement
        covers all earlier transactions.
        """
        out, meta = self._out, batch.batch_metadata
        is_last = row.index >= self._relay.state.visible.index
        if not (is_last or out.unasked_bytes >= ASK_BYTES):
            return 0
        ends_transaction = bool(meta.visible_transactions) or meta.closes_transaction
        return meta.visible_packets if ends_transaction else 0

    def _is_batch_cached(self, row: IndexedBatchMetadata) -> bool:
        return self._read is not None and self._read[0] == (row.first, row.index)

    async def _read_batch_cached(self, row: IndexedBatchMetadata) -> DecodedEventBatch:
        if self._read is None or not self._is_batch_cached(row):
            # Free the previous batch of binlog events before reading the next, to limit memory use.
            self._read = None
            self._read = (row.first, row.index), await self._relay.read_outline(row)
        return self._read[1]

    @property
    def heartbeat_interval(self) -> float:
        """The seconds between heartbeats to the replica. The interval is shortened while a semi-sync replica has not
        been asked to acknowledge the last transaction, because the next heartbeat carries that request.
        """
        period = max(self._request.heartbeat_period_s or math.inf, HEARTBEAT_SECONDS_MIN)
        return min(period, ACK_REQUEST_INTERVAL_SECONDS) if self._out.owes_request else period

    @property
    def next_heartbeat_time(self) -> float:
        """The time at which the next heartbeat must be sent to the replica, one heartbeat interval after the last
        packet, or infinity if no heartbeat may be sent now.
        """
        return (
            self._out.sent_at + self.heartbeat_interval
            if self.session.can_send_heartbeat or self.session.artificial_events.awaits_description
            else math.inf
        )

    async def _send_heartbeat_if_due(self) -> None:
        """Send a heartbeat if one is due while the relay is skipping transactions that the replica already has, so that
        the replica does not time out.
        """
        if self.session.was_last_event_skipped and trio.current_time() >= self.next_heartbeat_time:
            await self._send_heartbeat()

    async def send_heartbeats_before(self, error: DumpRefusedError) -> None:
        """Keep the stream alive while a connector delivers the rows that it would drop at `error`."""
        for seconds in list_pauses_before_error(self._request, error, trio.current_time() - self._out.sent_at):
            await trio.sleep(seconds)
            if self._request.heartbeat_period_s and self.session.can_send_heartbeat:
                await self._send_heartbeat()

    async def _send_heartbeat(self) -> None:
        if (made := self.session.artificial_events).awaits_description:
            self._out.add(made.announce_next_file())
        self._out.queue_heartbeat(self.session.build_heartbeat_event())
        await self._out.flush()

    async def _wait_for_new_events(self, visible: VisibleEnd) -> None:
        """Wait at the end of the binlog (`visible`) for new transactions, sending heartbeats meanwhile.

        If possible, let `CaughtUpReplicaSender`, which serves all caught-up replicas together, send the new
        transactions, and return only when this dump must continue by itself.
        """
        if self._sender is not None and self._can_use_shared_sender(visible):
            self.place = visible
            self.session.skip_gtids_declared_lost(self._request.select_needless_gtids(self._relay.state))
            await self._sender.serve_dump_while_caught_up(self, asks=self._out.marks)
            await self._out.send_remaining_bytes()
            return
        while True:
            with trio.move_on_at(self.next_heartbeat_time) as until_heartbeat:
                await self._relay.wait_for_new_events(visible)
            if not until_heartbeat.cancelled_caught:
                return
            await self._send_heartbeat()

    def _can_use_shared_sender(self, visible: VisibleEnd) -> bool:
        """Return whether this replica has been sent all events up to the binlog position `visible`, and can be handed
        to `CaughtUpReplicaSender`, which serves all caught-up replicas together. Newer events may have arrived since
        `visible`.
        """
        if self._sender is None or self._request.non_blocking or not self._out.can_send_nowait:
            return False
        has_all = (self._index, self._packet) == (visible.index, visible.packets)
        return has_all and self.session.can_use_shared_packets(visible)

    def beat(self) -> bool:
        """Send a heartbeat to the replica without blocking. Return False if the socket is full, so that the dump must
        continue in its own task. Implements `shared_sender.CaughtUpDump`.
        """
        return self._out.send_heartbeat_nowait(self.session.build_heartbeat_event())

    def take(self, packets: NewlyCommittedPackets) -> bool:
        """Send newly committed packets to a caught-up replica without blocking. Return False if the socket is full or
        the packets need individual handling, so that the dump must continue in its own task. Implements
        `shared_sender.CaughtUpDump`.
        """
        end, progress, out = packets.end, self._progress, self._out
        stops = self._relay.state.reader_stops
        if stops and any(self.place.position <= each.position < end.position for each in stops):
            return False
        taken = None if self._request.list_change.is_pending else self.session.take(packets)
        if taken is None:
            return False
        self.place = end
        self._index, self._packet = end.index, end.packets
        progress.position = end.position
        progress.last_transaction = packets.last_transaction or progress.last_transaction
        if not out.send_nowait(taken, may_ask_later=out.marks and self.session.may_send_extra_heartbeat):
            progress.state, progress.oldest_unsent_event_time = (STATE_SENDING, packets.last_event_time)
            return False
        return True
