"""Finds where a dump starts, and waits if this node may not have received that part yet.

`dump_start` decides; this module asks the relay, the cluster and the receiver for the facts.
"""

import math
import time
from dataclasses import replace
from typing import Final, Protocol, runtime_checkable

import trio

from kingbus.errors import KingbusError
from kingbus.mysql import errors
from kingbus.mysql.errors import MySQLError
from kingbus.pb.record_pb2 import FileRow
from kingbus.relay.served_rows import PurgedWhileReadingError, Readable
from kingbus.replicas.dump_request import (
    CATCHING_UP,
    WAITING_FOR_FIRST_FILE,
    DumpProgress,
    DumpRequest,
    refused,
)
from kingbus.replicas.dump_session import DumpSession
from kingbus.replicas.dump_start import Begin, Behind, Hold, refusal_in_gap
from kingbus.replicas.same_server import refusal_at_start
from kingbus.sql.replica_status import ReceiverFacts

CATCH_UP_SECONDS_MAX: Final = 30.0
"""Default of `server.wait-for-catch-up`: how long a replica that is ahead of this node waits."""
RETRY_SECONDS: Final = 0.5
"""Between retries while the cluster has no leader."""
LOOK_SECONDS: Final = 1.0
"""How long to watch whether a source that seems to have sent everything still sends something."""
FRESH_SECONDS: Final = 3.0
"""Events are at most this old if the receiver has caught up with the source."""


class ServedIdentity(Protocol):
    """The server id for artificial events."""

    @property
    def server_id(self) -> int: ...


class ClusterReads(Protocol):
    """What the node knows about the rest of the cluster."""

    async def read_index(self) -> int:
        """An index that includes everything committed before the call.

        Raises a KingbusError if there is no leader.
        """
        ...

    async def wait_applied(self, index: int) -> None:
        """Wait until this node has applied that index."""
        ...


@runtime_checkable
class KnowsReceiver(Protocol):
    """An identity that also knows the receiver's status."""

    async def receiver(self) -> ReceiverFacts | None:
        """The leader's receiver; None without a source."""
        ...


@runtime_checkable
class KnowsRestore(Protocol):
    """An identity that also knows the origin of the log."""

    @property
    def is_restored(self) -> bool:
        """Whether the log was restored from an archive, and no source has continued it yet."""
        ...


class StartSearch:
    """Finds the start of one dump, before anything is sent."""

    def __init__(
        self,
        relay: Readable,
        request: DumpRequest,
        *,
        identity: ServedIdentity,
        progress: DumpProgress,
    ) -> None:
        self.session = DumpSession(request, server_id=identity.server_id)
        self._identity = identity
        self._relay = relay
        self._request = request
        self._progress = progress

    async def wait(self, node: ClusterReads | None, seconds_max: float) -> Begin | None:
        """Where to start; None for a non-blocking dump of an empty log.

        Sends nothing before it returns or raises DumpRefusedError: a replica that gets an event
        before an error reconnects at once, again and again.
        """
        caught_up = node is None
        expects_more = is_current = False
        give_up_at = math.inf
        while True:
            visible = self._relay.state.visible
            out_of_time = trio.current_time() >= give_up_at
            is_certain = caught_up or (out_of_time and not expects_more)
            match self.session.start(self._relay.state, caught_up=is_certain):
                case Begin() as begin:
                    refusal = await self._equal_to_source()
                    if refusal is None:
                        return await self._settled(begin)
                    if node is None or is_current or out_of_time:
                        raise refused(refusal)
                    # The cluster may have another source since then.
                    give_up_at = min(give_up_at, trio.current_time() + seconds_max)
                    with trio.move_on_at(give_up_at):
                        is_current = await self._catch_up(node)
                case Hold():
                    if self._request.non_blocking:
                        return None
                    self._progress.state = WAITING_FOR_FIRST_FILE
                    await self._relay.wait_beyond(visible)
                case Behind() if out_of_time:
                    # After this error a replica reconnects; error 1236 would stop it for good.
                    raise refused(errors.not_received_yet())
                case Behind():
                    assert node is not None
                    self._progress.state = CATCHING_UP
                    if give_up_at == math.inf:
                        give_up_at = trio.current_time() + seconds_max
                    with trio.move_on_at(give_up_at):
                        # In this order, so that what arrives from the source meanwhile is included.
                        expects_more = await self._expects_more()
                        caught_up = await self._catch_up(node) and not expects_more
                        if expects_more:
                            await trio.sleep(RETRY_SECONDS)

    async def _equal_to_source(self) -> MySQLError | None:
        identity = self._identity
        receiver = identity.receiver if isinstance(identity, KnowsReceiver) else None
        return await refusal_at_start(self._relay, self._request, receiver)

    async def _expects_more(self) -> bool:
        """Whether the receiver is still behind its source.

        Replicas can be ahead of a relay whose log was started again or restored from an old copy.
        """
        if isinstance(self._identity, KnowsRestore) and self._identity.is_restored:
            return True
        if not isinstance(self._identity, KnowsReceiver):
            return False
        told = await self._identity.receiver()
        if told is None:
            return False
        if told.state == "stopped":
            # Also for a moment after an election, and while it changes to another source.
            config = self._relay.state.source_config
            return config is not None and config.started
        if told.state != "running":
            return told.state == "connecting"
        if told.seconds_behind:
            return True
        # Sometimes the source is waited for while the relay catches up. Then old events still
        # arrive.
        had = self._end()
        await trio.sleep(LOOK_SECONDS)
        age = time.time() - self._relay.state.files[-1].last_time
        return self._end() != had and age > FRESH_SECONDS

    def _end(self) -> tuple[int, int]:
        """The end of the log, including an open transaction."""
        last = self._relay.state.files[-1]
        return last.ordinal, last.last_index

    async def _settled(self, begin: Begin) -> Begin:
        """Choose between the two positions that a replica may really have."""
        if not begin.counted or await self._begins_event(begin.file, begin.position):
            return begin
        if await self._begins_event(begin.file, begin.counted):
            return replace(begin, position=begin.counted)
        refusal = refusal_in_gap(begin.file, begin.position)
        if refusal is not None:
            raise refusal
        return begin

    async def _begins_event(self, file: FileRow, position: int) -> bool:
        """Whether an event starts at this position, or the next one will."""
        try:
            row = await self._relay.find_row(file, position)
            if row is None:
                return False
            if position >= row.row.end_position:
                return position in {row.row.end_position, *(gap.end for gap in file.gaps)}
            batches = await self._relay.read_batches(row.index, row.index)
        except PurgedWhileReadingError:
            return False  # the dump will notice that too
        return batches[row.index].packet_at(position) is not None

    async def _catch_up(self, node: ClusterReads) -> bool:
        """Wait until this node has applied everything committed; False without a leader."""
        visible = self._relay.state.visible
        try:
            await node.wait_applied(await node.read_index())
        except KingbusError:
            # Without a leader, what the replica needs may still arrive.
            with trio.move_on_after(RETRY_SECONDS):
                await self._relay.wait_beyond(visible)
            return False
        return True
