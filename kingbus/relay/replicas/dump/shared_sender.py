"""Sends new transactions and heartbeats to all caught-up replicas from a single task.

A replica's stream (its binlog dump) waits here once it has sent everything. New packets are prepared once for all
replicas at the same position, and written to each socket in turn. A stream returns to its own task if its socket is
full or its packets need individual handling, and comes back afterwards. A stream that ends while waiting is sent
nothing more.

If only a few replicas are waiting, the task that applies a Raft log entry sends its events directly, which saves a task
switch.
"""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

import trio

from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.replicas.dump.next_packets import NewlyCommittedPackets, next_packets, prepare_newest_packets
from kingbus.relay.replicas.dump.output import ACK_REQUEST_INTERVAL_SECONDS
from kingbus.relay.state.changes import VisibleEnd
from kingbus.relay.state.fast_path_batches import AppliedEventBatch

BATCHES_BEHIND_MAX: Final = 256
"""A replica that is more than this many batches of events behind is no longer served together with the caught-up
replicas, and its dump continues in its own task.
"""
REPLICAS_BETWEEN_YIELDS: Final = 64
"""The task that sends new transactions to all caught-up replicas yields to the event loop after this many replicas,
which takes one or two milliseconds, or a few with TLS.
"""
SENT_BETWEEN_YIELDS_BYTES: Final = 4 << 20
"""The task that sends new transactions to all caught-up replicas yields to the event loop after sending this many bytes
in total.
"""
HEARTBEAT_CHECK_SECONDS: Final = 0.02
"""The minimum number of seconds between two checks for idle replicas that need a heartbeat. A heartbeat may therefore
be this late.
"""
HEARTBEAT_EARLY_SECONDS: Final = 1.0
"""A heartbeat to an idle replica is sent up to this many seconds early, so that one pass over the replicas can send
many heartbeats. It is never sent before half of the heartbeat period has passed.
"""


class CaughtUpDump(Protocol):
    """The binlog stream of a caught-up replica, which has sent everything up to the position `place` and waits for new
    transactions.

    `take` sends new packets and `beat` sends a heartbeat. Neither blocks; they return False if the stream must continue
    in its own task, for example because the socket is full.
    """

    @property
    def place(self) -> VisibleEnd: ...

    @property
    def next_heartbeat_time(self) -> float:
        """The time on trio's clock at which this replica must be sent its next heartbeat event."""
        ...

    @property
    def heartbeat_interval(self) -> float:
        """The number of idle seconds after which this replica is sent a heartbeat event, or infinity if it requested no
        heartbeats.
        """
        ...

    def take(self, packets: NewlyCommittedPackets) -> bool:
        """Send the replica the newly committed binlog `packets` without blocking. Return False if its stream must
        continue in its own task, for example because the socket is full.
        """
        ...

    def beat(self) -> bool:
        """Send the replica a heartbeat event without blocking. Return False if the socket is full."""
        ...


@dataclass(slots=True, eq=False)
class _CaughtUpDumpEntry:
    dump: CaughtUpDump
    suspended_task: trio.lowlevel.Task
    failure: Exception | None = None


class CaughtUpReplicaSender:
    """Sends new transactions and heartbeats to all caught-up replicas of one replication channel on this node, from a
    single task. `run` must be running before a replica's stream calls `serve_dump_while_caught_up`.
    """

    def __init__(self, log: ChannelBinlogReader) -> None:
        self._log = log
        self._waiting: dict[_CaughtUpDumpEntry, None] = {}
        # The earliest time at which any caught-up replica needs a heartbeat.
        self._beats_at = math.inf
        self._until_beat = trio.CancelScope()
        self._asking = 0  # The number of caught-up replicas that use semi-sync.
        self._turn_bytes = 0

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Send new transactions and heartbeats to all caught-up replicas, until cancelled."""
        # Dumps are already waiting only if this task was restarted after an exception. Wake them, so that each dump
        # sends the pending packets in its own task and the same packets cannot fail this task again.
        for each in tuple(self._waiting):
            self._resume_dump_task(each)
        task_status.started()
        while True:
            visible = self._log.state.visible
            await self._send_new_packets(visible)
            with trio.CancelScope(deadline=self._beats_at) as self._until_beat:
                await self._log.wait_to_send(visible, self._send_newest_batch)
            if self._until_beat.cancelled_caught:
                await self._send_heartbeats()

    async def serve_dump_while_caught_up(self, dump: CaughtUpDump, *, asks: bool = False) -> None:
        """Send new transactions and heartbeats on behalf of a binlog dump that has reached the end of the log. Return
        when the dump must continue in its own task, for example because its socket is full.

        Set `asks` for a semi-sync replica, which may need a heartbeat ACK_REQUEST_INTERVAL_SECONDS after any
        transaction. Exceptions of the dump's `take` and `beat` are raised here.
        """
        await trio.lowlevel.checkpoint_if_cancelled()
        if dump.place is not self._log.state.visible and not self._send_missed_packets(dump):
            return
        waiting = _CaughtUpDumpEntry(dump, trio.lowlevel.current_task())
        self._waiting[waiting] = None
        self._schedule_heartbeat_check(dump.next_heartbeat_time)

        def abort(_: Callable[[], object]) -> trio.lowlevel.Abort:
            del self._waiting[waiting]
            return trio.lowlevel.Abort.SUCCEEDED

        self._asking += asks
        try:
            await trio.lowlevel.wait_task_rescheduled(abort)
        finally:
            self._asking -= asks
        if waiting.failure is not None:
            raise waiting.failure

    def _send_missed_packets(self, dump: CaughtUpDump) -> bool:
        packets = self._prepare_packets_after(dump.place)
        return packets is not None and dump.take(packets)

    def _schedule_heartbeat_check(self, due: float) -> None:
        """Make the sending task wake up no later than the time `due`, to check which idle replicas need a heartbeat."""
        if due < self._beats_at:
            self._beats_at = self._until_beat.deadline = due

    def _schedule_ack_requests(self) -> None:
        """After sending transactions, schedule a check for semi-sync replicas that have not been asked to acknowledge
        them.

        Not every transaction carries that request, so if no further transaction follows, a heartbeat must carry it.
        """
        if self._asking:
            self._schedule_heartbeat_check(trio.current_time() + ACK_REQUEST_INTERVAL_SECONDS)

    async def _serve_each_dump(
        self, dumps: Sequence[_CaughtUpDumpEntry], serve: Callable[[CaughtUpDump], bool]
    ) -> None:
        """Call `serve` for each caught-up replica's stream in `dumps`, yielding to the event loop regularly. A stream
        for which `serve` returns False or raises is handed back to its own task.
        """
        self._turn_bytes = 0
        for number, each in enumerate(dumps, 1):
            # Skip a replica that has disconnected while this loop yielded to other tasks.
            if each in self._waiting:
                try:
                    stays = serve(each.dump)
                except Exception as error:  # noqa: BLE001 - it ends this dump, and no other
                    each.failure, stays = error, False
                if not stays:
                    self._resume_dump_task(each)
            if not number % REPLICAS_BETWEEN_YIELDS or self._turn_bytes >= SENT_BETWEEN_YIELDS_BYTES:
                self._turn_bytes = 0
                await trio.lowlevel.checkpoint()

    def _resume_dump_task(self, waiting: _CaughtUpDumpEntry) -> None:
        """Stop sending on behalf of a caught-up replica, and wake that replica's own task so that it continues the
        binlog stream itself.
        """
        del self._waiting[waiting]
        trio.lowlevel.reschedule(waiting.suspended_task)

    def _send_newest_batch(self, newest: AppliedEventBatch) -> bool:
        """Send all binlog events up to the just-committed batch `newest` to all caught-up replicas, without blocking.

        Return False, with nothing sent, if there are too many replicas or bytes to do so without yielding to the event
        loop.
        """
        if not self._waiting:
            return True
        if len(self._waiting) > min(REPLICAS_BETWEEN_YIELDS, SENT_BETWEEN_YIELDS_BYTES // newest.packets.nbytes):
            return False
        start, packets = newest.before, prepare_newest_packets(newest)
        for each in tuple(self._waiting):
            if each.dump.place is newest.end:
                continue
            # Prepare other packets for a dump that is not at the position just before the newest batch of events. That
            # happens if several batches were committed together.
            if each.dump.place is not start:
                start = each.dump.place
                packets = self._prepare_packets_after(start)
            try:
                if packets is not None and each.dump.take(packets):
                    continue
            except Exception as error:  # noqa: BLE001 - it ends this dump, and no other
                each.failure = error
            self._resume_dump_task(each)
        self._schedule_ack_requests()
        return True

    async def _send_new_packets(self, visible: VisibleEnd) -> None:
        """Send the newly committed binlog events to every waiting replica that has not yet reached the visible end."""
        prepared: dict[VisibleEnd, NewlyCommittedPackets | None] = {}
        start, packets = visible, None

        def take(dump: CaughtUpDump) -> bool:
            nonlocal start, packets
            # Reuse the packets that were prepared for the previous replica unless this replica is at a different binlog
            # position, which is rare.
            if dump.place is not start:
                start = dump.place
                if start not in prepared:
                    prepared[start] = self._prepare_packets_after(start)
                packets = prepared[start]
            if packets is None:
                return False
            self._turn_bytes += packets.stored.size
            return dump.take(packets)

        if behind := [each for each in self._waiting if each.dump.place is not visible]:
            await self._serve_each_dump(behind, take)
            self._schedule_ack_requests()

    def _prepare_packets_after(self, start: VisibleEnd) -> NewlyCommittedPackets | None:
        rows = self._log.recent_rows(start.index - 1, BATCHES_BEHIND_MAX)
        return next_packets(start, self._log.state.visible, rows or (), self._log.recent_batch)

    async def _send_heartbeats(self) -> None:
        """Send a heartbeat event to each caught-up replica whose heartbeat period has almost or fully passed, and
        compute when to check again.
        """
        now = trio.current_time()
        due = [
            each
            for each in self._waiting
            if each.dump.next_heartbeat_time <= now + min(HEARTBEAT_EARLY_SECONDS, each.dump.heartbeat_interval / 2)
        ]
        await self._serve_each_dump(due, lambda dump: dump.beat())
        soonest = min((each.dump.next_heartbeat_time for each in self._waiting), default=math.inf)
        self._beats_at = max(soonest, trio.current_time() + HEARTBEAT_CHECK_SECONDS)
