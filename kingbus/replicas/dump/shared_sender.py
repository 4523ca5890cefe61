"""Sends new transactions to all dumps that are at the end of the log.

A dump that has sent everything waits here. New packets are prepared once for all dumps at the same
position, and written to each dump's socket in turn, as are heartbeats. A dump continues in its own
task when its socket is full, or when the new packets are not the same for every dump
(`next_packets`). Afterwards the dump comes back, even if the log has grown meanwhile.

If only a few dumps wait, a batch of the steady path is sent by the task that applied it, while the
sender's own task sleeps.

A dump that ends while it waits is sent nothing more.
"""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

import trio

from kingbus.relay.served_batch import ServedBatch
from kingbus.relay.served_rows import IndexedBatchMetadata, ServedState
from kingbus.replicas.dump.next_packets import (
    NewlyCommittedPackets,
    next_packets,
    prepare_newest_packets,
)
from kingbus.replicas.dump.output import ACK_REQUEST_SECONDS
from kingbus.state.changes import ReadableBinlogEnd
from kingbus.state.steady_batches import AppliedEventBatch

LAG_INDEX_ROWS_MAX: Final = 256
"""A replica that is more than this many batches of events behind is no longer served together with
the caught-up replicas, and its dump continues in its own task.
"""
DUMPS_PER_ROUND: Final = 64
"""How many dumps are served before other tasks run: one or two milliseconds, a few with TLS."""
BYTES_PER_ROUND: Final = 4 << 20
"""How many bytes are sent to all dumps together before other tasks run."""
HEARTBEAT_CHECK_SECONDS: Final = 0.02
"""The shortest interval between checks for due heartbeats, so a heartbeat may be this late."""
HEARTBEAT_EARLY_SECONDS: Final = 1.0
"""Heartbeats that are due within this time are sent early, because each would otherwise need its
own pass over all dumps. No heartbeat is sent before half of its period has passed.
"""


class RecentLogInMemory(Protocol):
    """The newest part of the applied log, which is in memory. See `channel_log.ChannelLog`."""

    @property
    def state(self) -> ServedState: ...
    async def wait_to_send(
        self, visible: ReadableBinlogEnd, send_steady: Callable[[AppliedEventBatch], bool]
    ) -> None: ...
    def recent_rows(self, after_index: int, limit: int) -> list[IndexedBatchMetadata] | None: ...
    def recent_batch(self, index: int) -> ServedBatch | None: ...


class WaitingDump(Protocol):
    """A binlog dump that has sent everything up to the log position `place` and waits for new
    transactions.

    `take` and `beat` do not wait. They return False if the dump has to continue in its own task.
    """

    @property
    def place(self) -> ReadableBinlogEnd: ...

    @property
    def next_heartbeat_time(self) -> float:
        """When the next heartbeat is due, on trio's clock."""
        ...

    @property
    def heartbeat_interval(self) -> float:
        """Seconds from the last packet to a heartbeat; infinite without heartbeats."""
        ...

    def take(self, packets: NewlyCommittedPackets) -> bool:
        """Send the packets that follow the dump's position."""
        ...

    def beat(self) -> bool:
        """Send a heartbeat."""
        ...


@dataclass(slots=True, eq=False)
class _WaitingDumpEntry:
    dump: WaitingDump
    task: trio.lowlevel.Task
    failure: Exception | None = None


class SharedSender:
    """Serves one channel's waiting dumps on this node. Start `run` before any dump calls `wait`."""

    def __init__(self, log: RecentLogInMemory) -> None:
        self._log = log
        self._waiting: dict[_WaitingDumpEntry, None] = {}
        self._beats_at = math.inf  # No waiting dump needs a heartbeat before this time.
        self._until_beat = trio.CancelScope()
        self._asking = 0  # This counts the waiting dumps that request semi-sync acknowledgements.
        self._turn_bytes = 0

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Send new packets and heartbeats to the waiting dumps, until cancelled."""
        # Dumps are already waiting only if this task was restarted after an exception. Wake them,
        # so that each dump sends the pending packets in its own task and the same packets cannot
        # fail this task again.
        for each in tuple(self._waiting):
            self._wake_dump(each)
        task_status.started()
        while True:
            visible = self._log.state.visible
            await self._send_new_packets(visible)
            with trio.CancelScope(deadline=self._beats_at) as self._until_beat:
                await self._log.wait_to_send(visible, self._send_newest_batch)
            if self._until_beat.cancelled_caught:
                await self._send_heartbeats()

    async def wait(self, dump: WaitingDump, *, asks: bool = False) -> None:
        """Send new transactions and heartbeats on behalf of a binlog dump that has reached the end
        of the log. Return when the dump must continue in its own task, for example because its
        socket is full.

        Set `asks` for a semi-sync replica, which may need a heartbeat ACK_REQUEST_SECONDS after any
        transaction. Exceptions of the dump's `take` and `beat` are raised here.
        """
        await trio.lowlevel.checkpoint_if_cancelled()
        if dump.place is not self._log.state.visible and not self._send_missed_packets(dump):
            return
        waiting = _WaitingDumpEntry(dump, trio.lowlevel.current_task())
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

    def _send_missed_packets(self, dump: WaitingDump) -> bool:
        packets = self._prepare_packets_after(dump.place)
        return packets is not None and dump.take(packets)

    def _schedule_heartbeat_check(self, due: float) -> None:
        """Schedule the next check for due heartbeats no later than `due`."""
        if due < self._beats_at:
            self._beats_at = self._until_beat.deadline = due

    def _schedule_ack_requests(self) -> None:
        """Schedule a heartbeat that requests an acknowledgement from semi-sync replicas.

        The packets just sent may be the last for a while, and may not have carried a request.
        """
        if self._asking:
            self._schedule_heartbeat_check(trio.current_time() + ACK_REQUEST_SECONDS)

    async def _serve_each_dump(
        self, dumps: Sequence[_WaitingDumpEntry], serve: Callable[[WaitingDump], bool]
    ) -> None:
        """Call `serve` for each dump, and let other tasks run after each group of dumps."""
        self._turn_bytes = 0
        for number, each in enumerate(dumps, 1):
            # Check that the dump still waits, because it may have ended while other tasks ran.
            if each in self._waiting:
                try:
                    stays = serve(each.dump)
                except Exception as error:  # noqa: BLE001 - it ends this dump, and no other
                    each.failure, stays = error, False
                if not stays:
                    self._wake_dump(each)
            if not number % DUMPS_PER_ROUND or self._turn_bytes >= BYTES_PER_ROUND:
                self._turn_bytes = 0
                await trio.lowlevel.checkpoint()

    def _wake_dump(self, waiting: _WaitingDumpEntry) -> None:
        """Wake a waiting dump, so that it continues in its own task."""
        del self._waiting[waiting]
        trio.lowlevel.reschedule(waiting.task)

    def _send_newest_batch(self, newest: AppliedEventBatch) -> bool:
        """Send the log up to the end of the newest batch to all waiting dumps, without waiting.

        Return False, with nothing sent, if that would exceed DUMPS_PER_ROUND or BYTES_PER_ROUND.
        """
        if not self._waiting:
            return True
        if len(self._waiting) > min(DUMPS_PER_ROUND, BYTES_PER_ROUND // newest.packets.nbytes):
            return False
        place, packets = newest.before, prepare_newest_packets(newest)
        for each in tuple(self._waiting):
            if each.dump.place is newest.end:
                continue
            # Prepare other packets for a dump that is not at the position just before the newest
            # batch of events. That happens if several batches were committed together.
            if each.dump.place is not place:
                place = each.dump.place
                packets = self._prepare_packets_after(place)
            try:
                if packets is not None and each.dump.take(packets):
                    continue
            except Exception as error:  # noqa: BLE001 - it ends this dump, and no other
                each.failure = error
            self._wake_dump(each)
        self._schedule_ack_requests()
        return True

    async def _send_new_packets(self, visible: ReadableBinlogEnd) -> None:
        """Send the new packets to every waiting dump that has not yet reached the log position
        `visible`.
        """
        prepared: dict[ReadableBinlogEnd, NewlyCommittedPackets | None] = {}
        place, packets = visible, None

        def take(dump: WaitingDump) -> bool:
            nonlocal place, packets
            # Look up the packets only when the position changes, because most dumps are at the same
            # position.
            if dump.place is not place:
                place = dump.place
                if place not in prepared:
                    prepared[place] = self._prepare_packets_after(place)
                packets = prepared[place]
            if packets is None:
                return False
            self._turn_bytes += packets.stored.size
            return dump.take(packets)

        if behind := [each for each in self._waiting if each.dump.place is not visible]:
            await self._serve_each_dump(behind, take)
            self._schedule_ack_requests()

    def _prepare_packets_after(self, place: ReadableBinlogEnd) -> NewlyCommittedPackets | None:
        rows = self._log.recent_rows(place.index - 1, LAG_INDEX_ROWS_MAX)
        return next_packets(place, self._log.state.visible, rows or (), self._log.recent_batch)

    async def _send_heartbeats(self) -> None:
        """Send the heartbeats that are due, and schedule the next check."""
        now = trio.current_time()
        due = [
            each
            for each in self._waiting
            if each.dump.next_heartbeat_time
            <= now + min(HEARTBEAT_EARLY_SECONDS, each.dump.heartbeat_interval / 2)
        ]
        await self._serve_each_dump(due, lambda dump: dump.beat())
        soonest = min((each.dump.next_heartbeat_time for each in self._waiting), default=math.inf)
        self._beats_at = max(soonest, trio.current_time() + HEARTBEAT_CHECK_SECONDS)
