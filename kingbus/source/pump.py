"""Reads a dump from the source's socket, cuts it into batches and proposes them in order.

Owns a session after its dump command: how much is read at once, how many batches are in flight, and
the wait while the reserve is full. The first batch that is refused or lost ends the session.
`binlog.ingest` decides what is stored, `gathering` when, and `acknowledging` what is acknowledged.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

import trio

from kingbus import metrics
from kingbus.binlog.errors import SourceError, StreamEndedError
from kingbus.binlog.ingest import IngestedBatch, IngestStream
from kingbus.binlog.semi_sync import SemiSyncStream
from kingbus.broadcast import Broadcast
from kingbus.errors import KingbusError
from kingbus.pb.command_pb2 import Command
from kingbus.relay.channel_log import ChannelLog
from kingbus.relay.proposing import Node, Proposal
from kingbus.source.acknowledging import Acknowledger
from kingbus.source.connection import SourceConnection
from kingbus.source.faults import RESERVE_FULL
from kingbus.source.gathering import Gathering
from kingbus.state.command import encode

READ_BYTES: Final = 512 << 10
"""Read at once before other tasks run; takes a millisecond or two."""

READ_BYTES_MIN: Final = 16 << 10
BATCHES_AT_ONCE: Final = 16
"""Each file, however small, needs a separate batch and up to a millisecond. If one read gives more
than this many, less is read at once and nothing is collected."""

LARGE_BYTES: Final = 4 << 20
"""A batch of this size is scanned and proposed in separate turns of the event loop."""

ROOM_SECONDS: Final = 0.02
"""Between checks for free space. A purge takes a little longer; a source waits for a minute."""


class ReserveFullError(KingbusError):
    """The reserve is full."""


class SessionOverError(KingbusError):
    """The log has a newer session, or refused a batch of this one."""


class Pump:
    """For one session whose dump command was sent. `run` it once."""

    def __init__(
        self,
        connection: SourceConnection,
        stream: IngestStream,
        *,
        node: Node,
        relay: ChannelLog,
        session: int,
        semi_sync: bool,
        is_full: Callable[[], bool],
        patience: float,
        going_on: Callable[[], None],
        counts: metrics.ReceiverMetrics,
    ) -> None:
        """`semi_sync`: it was requested from the source. `is_full` returns whether the reserve is
        full, and `patience` is how many seconds to wait then. `going_on` is called whenever events
        arrive. `counts` are the receiver's metrics.
        """
        self._metrics = counts
        self.stream = stream
        self.acknowledger: Acknowledger | None = None
        self.is_behind = False
        """There was more to read after the last read."""
        self.quiet_at: float | None = None
        """When the source last said that it had nothing more, and everything before was applied."""
        self.waiting_since: float | None = None
        """Since when the source has sent nothing, although it is being read from."""
        self.proposed = 0
        """The number of proposed batches."""
        self._connection = connection
        self._pipeline = _Pipeline(node, relay, session)
        self._inlet: IngestStream | SemiSyncStream = stream
        self._is_full = is_full
        self._patience = patience
        self._going_on = going_on
        if semi_sync:
            # Used even if the source did not agree to semi-sync: its packets show whether it did.
            self._inlet = inlet = SemiSyncStream(stream)
            self.acknowledger = self._pipeline.acknowledger = Acknowledger(
                connection, relay, inlet, stream, session=session, counts=counts
            )

    async def run(self) -> None:
        """Never returns; raises what ended the dump."""
        try:
            async with trio.open_nursery() as nursery:
                if self.acknowledger is not None:
                    nursery.start_soon(self.acknowledger.run)
                nursery.start_soon(self._pipeline.watch)
                try:
                    await self._read()
                except SourceError:
                    # Batches in flight came before the error and must be stored. Acknowledging
                    # stops first, since a lost connection would hide this error.
                    if self.acknowledger is not None:
                        self.acknowledger.scope.cancel()
                    await self._pipeline.settled()
                    raise
        except BaseExceptionGroup as group:
            _raise_first(group)
            raise

    async def _read(self) -> None:
        """Reads, cuts batches and proposes them; never returns."""
        pipeline, stream, gathering = self._pipeline, self.stream, Gathering()
        read_bytes, heartbeats = READ_BYTES_MIN, 0
        while True:
            came, count = self._receive(read_bytes)
            is_idle, now, pause = not count, trio.current_time(), None
            gathering.received(came, now)
            if count is None:
                is_awaited = self.acknowledger is not None and self.acknowledger.wants
                pause = gathering.pause(now, in_flight=pipeline.under_way, is_awaited=is_awaited)
            flush = is_idle and pause is None
            gathers = is_idle or read_bytes == READ_BYTES
            batches = stream.take(idle=flush or not gathers)
            if len(batches) > BATCHES_AT_ONCE:
                read_bytes = max(READ_BYTES_MIN, read_bytes * BATCHES_AT_ONCE // len(batches))
            elif not is_idle:
                read_bytes = min(READ_BYTES, read_bytes * 2)
            for batch in batches:
                if len(batch.packets) >= LARGE_BYTES:
                    await trio.lowlevel.checkpoint()
                await self._wait_for_room()
                await pipeline.propose(batch)
                gathering.proposed(now)
                self._count(batch)
            if flush and stream.is_going_on:
                pipeline.handed_on()
            if stream.has_failed:
                continue  # do not wait for a source that may have nothing more to send
            self._metrics.open_transaction_bytes.set(stream.open_transaction_bytes)
            if stream.is_going_on:
                self._going_on()
            self.is_behind = not is_idle
            if stream.quiet_heartbeats > heartbeats:
                heartbeats = stream.quiet_heartbeats
                if flush and not pipeline.under_way:
                    self.quiet_at = trio.current_time()
            if count == 0:
                raise StreamEndedError("the source closed the connection")
            if not is_idle:
                await trio.lowlevel.checkpoint()
            elif pause is None:
                self.waiting_since = trio.current_time()
                await self._connection.wait_readable()
                self.waiting_since = None
            elif pause.is_for_stream:
                await trio.sleep(pause.seconds)
            else:
                with trio.move_on_after(pause.seconds):
                    await pipeline.moved.wait()

    def _receive(self, read_bytes: int) -> tuple[int, int | None]:
        """Read what is there, until so much came. Returns how much did, and the last `read_now`.

        The stream has a fixed cost for each piece. So it gets the records of TLS together, and at
        full speed the last read takes all that the socket has.
        """
        came = 0
        while True:
            room, filled, count = self._inlet.free(), 0, None
            wanted = min(len(room), read_bytes - came)
            if read_bytes < READ_BYTES:
                room = room[:wanted]
            while filled < wanted and (count := self._connection.read_now(room[filled:])):
                filled += count
            if filled:
                self._inlet.wrote(filled)
            came += filled
            if not count or came >= read_bytes:
                return came, count

    async def _wait_for_room(self) -> None:
        """Wait while the reserve is full; raises ReserveFullError if it stays full."""
        patience = trio.current_time() + self._patience
        while self._is_full():
            if trio.current_time() >= patience:
                raise ReserveFullError(RESERVE_FULL)
            await trio.sleep(ROOM_SECONDS)

    def _count(self, batch: IngestedBatch) -> None:
        self.proposed += 1
        self._metrics.batches.inc()
        self._metrics.events.inc(batch.events)
        self._metrics.bytes.inc(len(batch.packets))
        if batch.meta.last_time:
            self._metrics.last_event_time.set(batch.meta.last_time)


class _Pipeline:
    """The batches in flight, in order. The first that is refused or lost ends the session."""

    def __init__(self, node: Node, relay: ChannelLog, session: int) -> None:
        self._node = node
        self._relay = relay
        self._session = session
        self._waiting: deque[tuple[Proposal, int, bool]] = deque()
        self.acknowledger: Acknowledger | None = None
        """Reports applied batches to the source."""
        self.moved = Broadcast()
        """Notified when a batch was proposed or applied."""

    @property
    def under_way(self) -> int:
        return len(self._waiting)

    async def propose(self, batch: IngestedBatch) -> None:
        """Raises what the node raises: another leader, or none."""
        data = encode(Command(event_batch=batch.meta), batch.packets)
        acknowledger = self.acknowledger
        proposal = await self._node.propose(data)
        is_awaited = acknowledger is not None and acknowledger.wants
        self._waiting.append((proposal, batch.meta.sequence, is_awaited))
        self.moved.notify()

    def handed_on(self) -> None:
        """Every complete transaction that was read is in flight or applied."""
        if self.acknowledger is None:
            return
        if self.acknowledger.wants and self._waiting:
            proposal, sequence, _ = self._waiting[-1]
            self._waiting[-1] = proposal, sequence, True
        self.acknowledger.handed_on(is_applied=not self._waiting)

    async def watch(self) -> None:
        """Waits for each batch to be applied; raises if one is refused."""
        while True:
            while not self._waiting:
                await self.moved.wait()
            proposal, sequence, is_awaited = self._waiting[0]
            await proposal.applied()
            state = self._relay.state
            if state.session != self._session:
                raise SessionOverError("the receiver's session is over")
            if state.next_sequence <= sequence:
                raise SessionOverError(f"the log refused batch {sequence} of the session")
            self._waiting.popleft()
            if is_awaited and self.acknowledger is not None:
                self.acknowledger.applied()
            self.moved.notify()

    async def settled(self) -> None:
        """Wait until nothing is in flight."""
        while self._waiting:
            await self.moved.wait()


def _raise_first(group: BaseExceptionGroup[BaseException]) -> None:
    """Raise the first KingbusError in a group, if there is one."""
    for error in group.exceptions:
        if isinstance(error, BaseExceptionGroup):
            _raise_first(error)
        elif isinstance(error, KingbusError):
            raise error from None
