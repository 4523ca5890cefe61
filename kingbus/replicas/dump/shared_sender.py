"""Sends new transactions to all dumps that are at the end of the log.

A dump that has sent everything waits here. What follows is prepared once for all dumps at the same
place, and given to each one's socket in turn; so are heartbeats. A dump continues on its own when
its socket is full, or when what follows is not the same for everybody (`next_packets`). After that
it comes back, even if the log has grown meanwhile.

A batch of the steady path is sent to a few dumps by the task that applied it, while the sender's
own task sleeps.

A dump that ends while it waits is sent nothing more.
"""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

import trio

from kingbus.relay.served_batch import ServedBatch
from kingbus.relay.served_rows import Row, ServedState
from kingbus.replicas.dump.next_packets import NextPackets, next_packets, next_packets_steady
from kingbus.replicas.dump.output import ASK_SECONDS
from kingbus.state.changes import VisibleEnd
from kingbus.state.steady_batches import SteadyBatch

ROWS_MAX: Final = 256
"""A dump that is further behind continues on its own."""
TURN_DUMPS: Final = 64
"""How many dumps are served before other tasks run: one or two milliseconds, a few with TLS."""
TURN_BYTES: Final = 4 << 20
"""The same limit for large batches, in bytes to all dumps together."""
BEAT_SECONDS: Final = 0.02
"""The shortest interval between checks for due heartbeats, so one may be this late."""
EARLY_SECONDS: Final = 1.0
"""Heartbeats due within this time are sent early, or each would need its own pass over all dumps.
None is sent before half of its period has passed."""


class NewestLog(Protocol):
    """What is in memory of the applied log; documented in `channel_log.ChannelLog`."""

    @property
    def state(self) -> ServedState: ...
    async def wait_to_send(
        self, visible: VisibleEnd, send_steady: Callable[[SteadyBatch], bool]
    ) -> None: ...
    def recent_rows(self, after_index: int, limit: int) -> list[Row] | None: ...
    def recent_batch(self, index: int) -> ServedBatch | None: ...


class WaitingDump(Protocol):
    """A dump that has sent everything up to `place`, a visible end.

    `take` and `beat` do not wait. They return False if the dump has to go on by itself.
    """

    @property
    def place(self) -> VisibleEnd: ...

    @property
    def beats_at(self) -> float:
        """When the next heartbeat is due, on trio's clock."""
        ...

    @property
    def beat_period(self) -> float:
        """Seconds from the last packet to a heartbeat; infinite without heartbeats."""
        ...

    def take(self, packets: NextPackets) -> bool:
        """Send what follows."""
        ...

    def beat(self) -> bool:
        """Send a heartbeat."""
        ...


@dataclass(slots=True, eq=False)
class _Waiting:
    dump: WaitingDump
    task: trio.lowlevel.Task
    failure: Exception | None = None


class SharedSender:
    """Serves the waiting dumps of one channel on a node. `run` it before any dump calls `wait`."""

    def __init__(self, log: NewestLog) -> None:
        self._log = log
        self._waiting: dict[_Waiting, None] = {}
        self._beats_at = math.inf  # nobody needs a heartbeat before
        self._until_beat = trio.CancelScope()
        self._asking = 0  # how many of the dumps ask for acknowledgements
        self._turn_bytes = 0

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve the dumps that wait until cancelled."""
        # After a failure, the dumps pass whatever caused it on their own.
        for each in tuple(self._waiting):
            self._release(each)
        task_status.started()
        while True:
            visible = self._log.state.visible
            await self._send_after(visible)
            with trio.CancelScope(deadline=self._beats_at) as self._until_beat:
                await self._log.wait_to_send(visible, self._send_steady)
            if self._until_beat.cancelled_caught:
                await self._send_heartbeats()

    async def wait(self, dump: WaitingDump, *, asks: bool = False) -> None:
        """Serve a dump that is at a recent visible end, until it has to continue on its own.

        One that `asks` for acknowledgements may need a heartbeat ASK_SECONDS after any `take`.
        Raises what `take` and `beat` raise.
        """
        await trio.lowlevel.checkpoint_if_cancelled()
        if dump.place is not self._log.state.visible and not self._catch_up(dump):
            return
        waiting = _Waiting(dump, trio.lowlevel.current_task())
        self._waiting[waiting] = None
        self._beat_by(dump.beats_at)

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

    def _catch_up(self, dump: WaitingDump) -> bool:
        packets = self._next(dump.place)
        return packets is not None and dump.take(packets)

    def _beat_by(self, due: float) -> None:
        """Look for due heartbeats at this time, or earlier."""
        if due < self._beats_at:
            self._beats_at = self._until_beat.deadline = due

    def _plan_requests(self) -> None:
        """Schedule a heartbeat that asks for an acknowledgement.

        What was just sent may be the last for a while, and not have asked for an answer.
        """
        if self._asking:
            self._beat_by(trio.current_time() + ASK_SECONDS)

    async def _serve(self, dumps: Sequence[_Waiting], serve: Callable[[WaitingDump], bool]) -> None:
        """Serve these dumps one after the other. Other tasks run between the turns."""
        self._turn_bytes = 0
        for number, each in enumerate(dumps, 1):
            if each in self._waiting:  # it may have ended during an earlier turn
                try:
                    stays = serve(each.dump)
                except Exception as error:  # noqa: BLE001 - it ends this dump, and no other
                    each.failure, stays = error, False
                if not stays:
                    self._release(each)
            if not number % TURN_DUMPS or self._turn_bytes >= TURN_BYTES:
                self._turn_bytes = 0
                await trio.lowlevel.checkpoint()

    def _release(self, waiting: _Waiting) -> None:
        """Let a dump continue on its own."""
        del self._waiting[waiting]
        trio.lowlevel.reschedule(waiting.task)

    def _send_steady(self, newest: SteadyBatch) -> bool:
        """Send everything up to the end of this batch, the visible end, without waiting.

        False, and nothing was sent, if that takes more than one turn.
        """
        if not self._waiting:
            return True
        if len(self._waiting) > min(TURN_DUMPS, TURN_BYTES // newest.packets.nbytes):
            return False
        place, packets = newest.before, next_packets_steady(newest)
        for each in tuple(self._waiting):
            if each.dump.place is newest.end:
                continue
            if each.dump.place is not place:  # several batches were applied together
                place = each.dump.place
                packets = self._next(place)
            try:
                if packets is not None and each.dump.take(packets):
                    continue
            except Exception as error:  # noqa: BLE001 - it ends this dump, and no other
                each.failure = error
            self._release(each)
        self._plan_requests()
        return True

    async def _send_after(self, visible: VisibleEnd) -> None:
        """Send what follows to every dump that is not at this visible end yet."""
        prepared: dict[VisibleEnd, NextPackets | None] = {}
        place, packets = visible, None

        def take(dump: WaitingDump) -> bool:
            nonlocal place, packets
            if dump.place is not place:  # most stand where the one before stood
                place = dump.place
                if place not in prepared:
                    prepared[place] = self._next(place)
                packets = prepared[place]
            if packets is None:
                return False
            self._turn_bytes += packets.stored.size
            return dump.take(packets)

        if behind := [each for each in self._waiting if each.dump.place is not visible]:
            await self._serve(behind, take)
            self._plan_requests()

    def _next(self, place: VisibleEnd) -> NextPackets | None:
        rows = self._log.recent_rows(place.index - 1, ROWS_MAX)
        return next_packets(place, self._log.state.visible, rows or (), self._log.recent_batch)

    async def _send_heartbeats(self) -> None:
        """Send a heartbeat to every dump that is due, and see when the next one is."""
        now = trio.current_time()
        due = [
            each
            for each in self._waiting
            if each.dump.beats_at <= now + min(EARLY_SECONDS, each.dump.beat_period / 2)
        ]
        await self._serve(due, lambda dump: dump.beat())
        soonest = min((each.dump.beats_at for each in self._waiting), default=math.inf)
        self._beats_at = max(soonest, trio.current_time() + BEAT_SECONDS)
