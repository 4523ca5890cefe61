"""Reads the binlog stream from the source's socket, groups the events into batches, and proposes the batches to the
Raft log in order.

This module decides how much is read at once, and waits while the disk quota (`reserve-data-size`) is full.
`mysql.binlog.ingest` decides what is stored, `batch_delay` decides when, `pipeline` tracks pending batches, and
`acknowledger` sends semi-sync acknowledgements.

While the relay is caught up, small transactions take a fast path that parses them in one pass and updates metrics only
periodically. All other data takes the general path, which returns to the fast path when nothing is left to read.
"""

from collections.abc import Callable
from typing import Final

import trio

from kingbus.base import metrics
from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import Command
from kingbus.base.problems import DISK_RESERVE_FULL_TEXT
from kingbus.mysql.binlog.errors import ReplicationStreamEndedError, SourceStreamError
from kingbus.mysql.binlog.fast_path_parser import FAST_PATH_INPUT_BYTES_MAX, FastPathBatch
from kingbus.mysql.binlog.ingest import BinlogStreamParser
from kingbus.mysql.binlog.semi_sync import ACK_REQUEST_PREFIX, SemiSyncHeaderStripper
from kingbus.mysql.servers.connection import SourceConnection
from kingbus.mysql.servers.errors import SourceUnreachableError
from kingbus.relay.source.host import ReceiverHost
from kingbus.relay.source.stream.acknowledger import SemiSyncAckSender
from kingbus.relay.source.stream.batch_delay import BACKLOG_BURST_BYTES_MIN, EventBatchTimer
from kingbus.relay.source.stream.column_watch import ColumnWatch
from kingbus.relay.source.stream.pipeline import BatchProposalPipeline
from kingbus.relay.state.command import encode_command

SOCKET_READ_BYTES_MAX: Final = 512 << 10
"""The most bytes that are read from the source's socket before yielding to other tasks. Processing that many takes a
millisecond or two.
"""

SOCKET_READ_BYTES_MIN: Final = 16 << 10
RAFT_ENTRIES_PER_SOCKET_READ_MAX: Final = 16
"""The most Raft log entries that one read from the source's socket should produce. Every binlog file, however small,
needs its own entry and up to a millisecond. If a read produces more entries, the following reads are made smaller, so
that other tasks are not starved.
"""

LARGE_BATCH_BYTES: Final = 4 << 20
"""The size from which a batch of binlog events is scanned and proposed in separate iterations of the event loop, so
that other tasks can run in between.
"""

FREE_SPACE_POLL_SECONDS: Final = 0.02
"""The pause between checks for free space while the relay's disk quota is full. Purging old binlog files takes a little
longer than this, and the source waits up to a minute for the relay to read on.
"""

FAST_PATH_METRICS_INTERVAL_SECONDS: Final = 0.1
"""While small transactions are handled on the low-latency code path, the replication metrics are updated this often. An
incomplete transaction is also handed to the general code path after this long.
"""

_FAST_PATH_COUNTER: Final = metrics.COMMIT_STEPS_BY_PATH.labels("receive", "steady")
_GENERAL_PATH_COUNTER: Final = metrics.COMMIT_STEPS_BY_PATH.labels("receive", "general")


class ReservedDiskSpaceFullError(KingbusError):
    """The disk space reserved for the log (`reserve-data-size`) is full."""


class BinlogDumpReader:
    """Reads the binlog events that the source sends after a dump command, and proposes them to the Raft log in batches.
    Call `run` once.
    """

    def __init__(
        self,
        connection: SourceConnection,
        stream: BinlogStreamParser,
        host: ReceiverHost,
        *,
        session: int,
        semi_sync: bool,
        going_on: Callable[[], None],
        counts: metrics.ReceiverMetrics,
        columns: ColumnWatch | None = None,
    ) -> None:
        """Prepare to read a binlog dump from `connection`. With `semi_sync`, also set up the acknowledgements to the
        source.

        `going_on` is called whenever events arrive. `counts` are the replication metrics. `columns` sees each batch
        before it is proposed.
        """
        self._metrics = counts
        self.stream = stream
        self.acknowledger: SemiSyncAckSender | None = None
        self.is_behind = False
        """Whether the relay lags behind the source: the socket had more data after the last read, or a transaction has
        only partly arrived.
        """
        self.quiet_at: float | None = None
        """The time of the source's last heartbeat that arrived while all received events were already stored, which
        shows that the relay was caught up. None if there was no such heartbeat.
        """
        self.waiting_since: float | None = None
        """The time since which the receiver has been waiting for data from the source, or None if it is not waiting."""
        self.proposed = 0
        """The number of batches of binlog events that this session has proposed to the Raft log."""
        self._connection = connection
        self._node = host.node
        self._gathering = EventBatchTimer(host.batch_interval)
        self._semi_sync: SemiSyncHeaderStripper | None = None
        self._inlet: BinlogStreamParser | SemiSyncHeaderStripper = stream
        self._is_full = host.is_full
        self._gate = host.gate
        self._columns = columns
        self._full_wait_seconds = host.timings.disk_full_wait_seconds
        self._going_on = going_on
        if semi_sync:
            # Always pass the stream through the semi-sync parser when semi-sync is configured, because only the packets
            # themselves show whether the source adds semi-sync headers.
            self._inlet = self._semi_sync = inlet = SemiSyncHeaderStripper(stream)
            self.acknowledger = SemiSyncAckSender(connection, host.relay, inlet, stream, session=session, counts=counts)
        self._pipeline = BatchProposalPipeline(host.node, host.relay, session, self.acknowledger)
        self._room = memoryview(bytearray(FAST_PATH_INPUT_BYTES_MAX))
        # The bytes that the fast path for small transactions has read from the source, but has not yet proposed to the
        # Raft log.
        self._held = b""
        # Whether the fast path for small transactions can continue. It is cleared when data arrives that needs the
        # general code path, such as a large transaction.
        self._is_usual = True
        # A parsed batch of binlog events that the Raft node could not accept without waiting. It is proposed with
        # `await` after leaving the fast path.
        self._left: FastPathBatch | None = None
        # The time at which the buffered binlog events may be proposed, even if earlier batches are still pending in the
        # Raft log.
        self._due = 0.0
        # The fast path checks the free disk space again when its count of proposed bytes reaches this value.
        self._check_room_at = 0
        self._clock = trio.lowlevel.current_clock().current_time
        # The error that ended the connection to the source. It is raised only after all binlog events received before
        # it have been proposed.
        self._end: KingbusError | None = None
        # The batches, events and bytes that the fast path has proposed but has not yet added to the metrics.
        self._fast_path_batches = self._events = self._bytes = 0

    async def run(self) -> None:
        """Read binlog events from the source and propose them to the Raft log until the stream fails, and then raise
        that error.
        """
        try:
            async with trio.open_nursery() as nursery:
                if self.acknowledger is not None:
                    nursery.start_soon(self.acknowledger.run)
                if self._columns is not None:
                    nursery.start_soon(self._columns.run)
                nursery.start_soon(self._pipeline.wait_and_raise_failure)
                try:
                    await self._read_and_propose_events()
                except KingbusError as error:
                    if error is not self._end and not isinstance(error, SourceStreamError):
                        raise
                    # Wait until the binlog events received before the error are stored. Stop acknowledging first,
                    # because a failed send on the lost connection would replace this error.
                    if self.acknowledger is not None:
                        self.acknowledger.stop()
                    await self._pipeline.drained()
                    raise
        except BaseExceptionGroup as group:
            _raise_first_kingbus_error(group)
            raise
        finally:
            if self.acknowledger is not None:
                # Stop sending semi-sync acknowledgements, because binlog events that were already proposed to Raft may
                # be applied after this connection has ended.
                self.acknowledger.stop()

    # The following methods form the general code path, which handles binlog data of any size and kind.

    async def _read_and_propose_events(self) -> None:
        """Read binlog events from the source, group them into batches, and propose the batches to the Raft log, until
        an error ends the binlog dump.
        """
        pipeline, stream, gathering = self._pipeline, self.stream, self._gathering
        read_bytes, heartbeats = SOCKET_READ_BYTES_MIN, 0
        while True:
            came, count = self._read_available_bytes(read_bytes)
            is_idle, now, pause = not count, trio.current_time(), None
            gathering.received(came, now)
            if count is None:
                is_awaited = self.acknowledger is not None and self.acknowledger.may_source_await_ack
                pause = gathering.pause(
                    now, in_flight=pipeline.under_way, is_awaited=is_awaited, write_seconds=self._node.write_seconds
                )
            flush = is_idle and pause is None
            gathers = is_idle or read_bytes == SOCKET_READ_BYTES_MAX
            batches = stream.take(idle=flush or not gathers)
            if len(batches) > RAFT_ENTRIES_PER_SOCKET_READ_MAX:
                read_bytes = max(SOCKET_READ_BYTES_MIN, read_bytes * RAFT_ENTRIES_PER_SOCKET_READ_MAX // len(batches))
            elif not is_idle:
                read_bytes = min(SOCKET_READ_BYTES_MAX, read_bytes * 2)
            for batch in batches:
                if len(batch.packets) >= LARGE_BATCH_BYTES:
                    await trio.lowlevel.checkpoint()
                await self._wait_for_free_space(len(batch.packets))
                if self._columns is not None and self._columns.note(batch):
                    await self._columns.settle(batch)
                await pipeline.propose(
                    encode_command(Command(event_batch=batch.meta), batch.packets),
                    batch.meta.sequence,
                    is_awaited=self.acknowledger is not None and self.acknowledger.may_source_await_ack,
                )
                gathering.proposed(now, len(batch.packets))
                self.proposed += 1
                _GENERAL_PATH_COUNTER.inc()
                self._increment_receive_metrics(1, batch.events, len(batch.packets))
            if flush and stream.continues_stored_log:
                gathering.drained(is_awaited=self._do_commits_wait_for_relay(), is_midway=stream.has_partial_input)
                pipeline.record_transactions_proposed()
            if stream.has_failed:
                # The binlog parser has hit an error, which the next iteration raises. Loop at once instead of waiting
                # for a source that may have nothing more to send.
                continue
            self._metrics.open_transaction_bytes.set(stream.open_transaction_bytes)
            if stream.continues_stored_log:
                self._going_on()
            self.is_behind = not is_idle or (flush and stream.has_partial_input)
            if stream.idle_heartbeat_count > heartbeats:
                heartbeats = stream.idle_heartbeat_count
                if flush and not pipeline.under_way:
                    await self._propose_skipped_position()
                    self.quiet_at = now
            if self._end is not None:
                raise self._end
            if not is_idle:
                await trio.lowlevel.checkpoint()
            elif pause is None:
                self.waiting_since = trio.current_time()
                await self._connection.wait_readable()
                if stream.can_use_fast_path(self._semi_sync):
                    await self._run_fast_path()
                self.waiting_since = None
            elif pause.is_source_streaming:
                await trio.sleep(pause.seconds)
            else:
                with trio.move_on_after(pause.seconds):
                    await pipeline.moved.wait_for_notification()

    def _do_commits_wait_for_relay(self) -> bool:
        """Whether the source's commits wait for the relay, as far as is known."""
        acknowledger = self.acknowledger
        return acknowledger is not None and (acknowledger.source_waits_for_acks or acknowledger.may_source_await_ack)

    async def _propose_skipped_position(self) -> None:
        """When the source is idle, propose a Raft log entry that advances the relay's binlog position over transactions
        that the source skipped because the relay already has their GTIDs.

        Clients see that position, and no further events may follow for a long time. A heartbeat from before the source
        was idle cannot be used, because its position may lie inside a skipped transaction.
        """
        if self.stream.trailing_skipped_range is None:
            return
        skip = self.stream.build_skipped_range_entry()
        await self._pipeline.propose(
            encode_command(Command(source_skip=skip)),
            skip.sequence,
            is_awaited=self.acknowledger is not None and self.acknowledger.has_semi_sync_headers,
        )
        await self._pipeline.drained()

    def _read_available_bytes(self, read_bytes: int) -> tuple[int, int | None]:
        """Read up to about `read_bytes` from the source into the binlog parser, without blocking.
        Return the total number of bytes, and the result of the last read (None if it would block, 0 if the connection
        ended).

        Several TLS records are passed to the parser together, because each call has a fixed cost. At full speed, the
        last read takes everything that the socket has.
        """
        if self._end is not None:
            return 0, 0
        came = 0
        while True:
            room, filled, count = self._inlet.get_write_buffer(), 0, None
            limit = min(len(room), read_bytes - came)
            if read_bytes < SOCKET_READ_BYTES_MAX:
                room = room[:limit]
            while filled < limit and (count := self._read_socket_nonblocking(room[filled:])):
                filled += count
            if filled:
                self._inlet.commit_written_bytes(filled)
            came += filled
            if not count or came >= read_bytes:
                return came, count

    def _read_socket_nonblocking(self, room: memoryview) -> int | None:
        """Read available bytes from the source into `room` without blocking, and return their number, or None if there
        are none.

        If the connection has ended, return 0 and save the error in `_end`, so that the events received earlier are
        still stored.
        """
        try:
            count = self._connection.read_without_waiting(room)
        except SourceUnreachableError as error:
            self._end = error
            return 0
        if count == 0:
            self._end = ReplicationStreamEndedError("the source closed the connection")
        return count

    async def _wait_for_free_space(self, size: int) -> None:
        """Wait while the reserve is full, or the gate holds a batch of `size` bytes back.

        Raises ReservedDiskSpaceFullError if the reserve stays full, and no reader is the cause.
        """
        gate, deadline = self._gate, trio.current_time() + self._full_wait_seconds
        while True:
            is_full = self._is_full()
            if gate.admits(0 if is_full else size) and not is_full:
                gate.end_pause()
                return
            if gate.may_dump_be_dead:
                # Only an open dump keeps the source from purging what the relay lacks.
                raise ReplicationStreamEndedError("the source was away while the relay waited")
            if gate.waits_for or gate.is_purge_postponed:
                gate.note_pause()
                deadline = trio.current_time() + self._full_wait_seconds
                self.is_behind = True
                if self.stream.continues_stored_log:
                    self._going_on()
            elif trio.current_time() >= deadline:
                raise ReservedDiskSpaceFullError(DISK_RESERVE_FULL_TEXT)
            await trio.sleep(FREE_SPACE_POLL_SECONDS)

    def _increment_receive_metrics(self, batches: int, events: int, byte_count: int) -> None:
        self._metrics.batches.inc(batches)
        self._metrics.events.inc(events)
        self._metrics.bytes.inc(byte_count)
        if self.stream.last_event_time:
            self._metrics.last_event_time.set(self.stream.last_event_time)

    # The following methods form the fast path, which proposes small transactions with minimal latency while the relay
    # is caught up.

    async def _run_fast_path(self) -> None:
        """Read and propose small transactions on the low-latency fast path, until data arrives that needs the general
        code path, such as a large transaction. The metrics are updated every `FAST_PATH_METRICS_INTERVAL_SECONDS`.
        """
        pipeline, self._is_usual = self._pipeline, True
        while self._is_usual:
            before, self._check_room_at = self.proposed, 0
            if self.acknowledger is not None:
                self.acknowledger.counts_later = True
            try:
                # Use one trio timeout for many transactions, because setting up a timeout costs as much CPU time as
                # parsing a small transaction.
                with trio.move_on_after(FAST_PATH_METRICS_INTERVAL_SECONDS):
                    await self._read_on_fast_path()
            finally:
                self._flush_receive_metrics()
            left, self._left = self._left, None
            if left is not None:
                # Propose this batch outside the timeout above. Its bytes are already consumed from the binlog stream,
                # so a cancellation would lose its transactions.
                if self._columns is not None:
                    await self._columns.settle(left)
                data = encode_command(Command(event_batch=left.meta), left.packets)
                await pipeline.propose(data, left.meta.sequence, is_awaited=left.is_awaited)
            if self.proposed != before:
                pipeline.record_transactions_proposed()
                self._going_on()
            elif self._held:
                break
            elif self._is_usual:
                await self._connection.wait_readable()
        if held := self._held:
            self._held = b""
            self._inlet.get_write_buffer()[: len(held)] = held
            self._inlet.commit_written_bytes(len(held))
            self._gathering.received(len(held), trio.current_time())

    async def _read_on_fast_path(self) -> None:
        """Read small transactions from the source and propose each at once to the Raft log. Return when the data is
        unsuitable for this fast path, or the Raft node cannot accept a proposal without waiting. This coroutine may be
        cancelled at any time.
        """
        while True:
            if (until := self._gathering.rests_until) is not None and self._clock() < until:
                await self._wait_for_more_transactions(until)
                if not self._is_usual:
                    return
            while self._propose_on_fast_path() and await self._connection.readable(self._propose_on_fast_path):
                pass
            if self._left is not None or not self._is_usual:
                return
            if self._held and self._pipeline.under_way:
                # Wait briefly for the pending Raft proposals, so that transactions arriving meanwhile share one Raft
                # log entry, as in a group commit.
                with trio.move_on_at(self._due):
                    await self._pipeline.moved.wait_for_notification()

    async def _wait_for_more_transactions(self, until: float) -> None:
        """Wait until the time `until`, so that more of the source's transactions can share one Raft log entry.

        With semi-sync, keep reading into a buffer during the wait, and return early if the source requests an
        acknowledgement.
        """
        if self.acknowledger is None or not self.acknowledger.has_semi_sync_headers:
            await trio.sleep_until(until)
            return
        with trio.move_on_at(until):
            while self._buffer_until_ack_request() and await self._connection.readable(self._buffer_until_ack_request):
                pass

    def _buffer_until_ack_request(self) -> bool:
        return self._read_into_buffer(self._clock()) and ACK_REQUEST_PREFIX not in self._held

    def _read_into_buffer(self, now: float, *, expects_many: bool = False) -> bool:
        """Append the bytes available from the source to `_held`. Return False if the fast path for small transactions
        must be left, because there is too much data or the connection has ended.

        With `expects_many`, keep reading until a read would block. For many TLS records, that is cheaper than polling
        after each one.
        """
        connection, room, filled = self._connection, self._room, 0
        while count := self._read_socket_nonblocking(room[filled:]):
            filled += count
            if filled == FAST_PATH_INPUT_BYTES_MAX or not (expects_many or connection.has_buffered_data()):
                break
        self._held += room[:filled]
        if count == 0 or filled == FAST_PATH_INPUT_BYTES_MAX or self._held[FAST_PATH_INPUT_BYTES_MAX:]:
            return self._leave_fast_path()
        if filled or self.waiting_since is None:
            self.waiting_since = now
        return True

    def _propose_on_fast_path(self) -> bool:
        """Read, parse and propose to the Raft log the small transactions that have arrived from the source, without
        blocking. Return True if the caller should simply wait for more data, and False if it must pause or leave this
        fast path.
        """
        pipeline, gathering, now = self._pipeline, self._gathering, self._clock()
        has_rested = gathering.rests_until is not None
        if not self._read_into_buffer(now, expects_many=has_rested):
            return False
        if not self._held:
            return True
        # A lot of data at once normally means that the source is streaming a backlog, which the general code path
        # handles. Allow more after a `batch-interval` pause, during which data accumulates anyway.
        unasked_bytes_max = FAST_PATH_INPUT_BYTES_MAX if has_rested else BACKLOG_BURST_BYTES_MIN - 1
        in_flight = pipeline.under_way
        if in_flight and now < (due := gathering.earliest_partial_batch_time(now, in_flight, self._node.write_seconds)):
            if self._semi_sync is None and len(self._held) > unasked_bytes_max:
                return self._leave_fast_path()
            self._due, self.waiting_since = due, None
            return False
        if self._bytes >= self._check_room_at:
            if self._is_full() or self._gate.waits_for:
                return self._leave_fast_path()
            self._check_room_at = self._bytes + FAST_PATH_INPUT_BYTES_MAX
        batch = self.stream.parse_on_fast_path(self._held, self._semi_sync, unasked_bytes_max)
        if batch is None:
            return self._leave_fast_path()
        self._held = self._held[batch.consumed_bytes :]
        self.is_behind = bool(self._held)
        if not batch.consumed_bytes:
            return True
        size = len(batch.packets)
        gathering.proposed(now, size)
        gathering.drained(is_awaited=batch.is_awaited or self._do_commits_wait_for_relay(), is_midway=self.is_behind)
        self.proposed += 1
        self._fast_path_batches += 1
        self._events += batch.events
        self._bytes += size
        data = encode_command(Command(event_batch=batch.meta), batch.packets)
        is_held = self._columns is not None and self._columns.note(batch)
        if not is_held and pipeline.try_propose_without_waiting(data, batch.meta.sequence, is_awaited=batch.is_awaited):
            return gathering.rests_until is None
        self._left, self.waiting_since = batch, None
        return False

    def _leave_fast_path(self) -> bool:
        self._is_usual = False
        return False

    def _flush_receive_metrics(self) -> None:
        if self._fast_path_batches:
            _FAST_PATH_COUNTER.inc(self._fast_path_batches)
            self._increment_receive_metrics(self._fast_path_batches, self._events, self._bytes)
            self._fast_path_batches = self._events = self._bytes = 0
        if self.acknowledger is not None:
            self.acknowledger.counts_later = False
            self.acknowledger.update_semi_sync_metrics()


def _raise_first_kingbus_error(group: BaseExceptionGroup[BaseException]) -> None:
    """Raise the first KingbusError in a group, if there is one."""
    for error in group.exceptions:
        if isinstance(error, BaseExceptionGroup):
            _raise_first_kingbus_error(error)
        elif isinstance(error, KingbusError):
            raise error from None
