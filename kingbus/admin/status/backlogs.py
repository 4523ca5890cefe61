"""Measures how far a node lags behind the Raft leader, in bytes of binary log and in seconds.

The lagging node cannot know this itself, so the leader looks up the data that follows that node's applied Raft index.
If the leader does not answer, this node's own log is used.
"""

import contextlib
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

import trio
from pydantic import TypeAdapter, ValidationError

from kingbus.admin.channels.channel import Channel
from kingbus.base.errors import KingbusError
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.transport.transport import Transport

BACKLOG_RPC_METHOD: Final = "backlog"
BACKLOG_RPC_SECONDS_MAX: Final = 1.0
BACKLOG_READ_SECONDS_MAX: Final = 2.0


@dataclass(frozen=True, slots=True, kw_only=True)
class UnappliedBinlogBacklog:
    """The binary log data that a lagging node has not applied yet: its `size` in bytes, and the age of its oldest part
    in `seconds`.
    """

    size: int = 0
    seconds: float = 0.0


@dataclass(slots=True, kw_only=True)
class _BacklogRequest:
    raft_log_indexes: Sequence[int]
    backlog_by_index: dict[int, UnappliedBinlogBacklog] | None = None
    done: trio.Event = field(default_factory=trio.Event)


class BacklogMeter:
    """Measures how many bytes and seconds of binary log a lagging node still has to apply, given its Raft log index.
    `channels` returns this node's replication channels.

    A read from a stalled disk cannot be cancelled, so the background task `run` does the reading, and callers only wait
    for the result with a timeout.
    """

    def __init__(
        self, *, node: RaftDriver, transport: Transport, channels: Callable[[], Mapping[str, Channel]]
    ) -> None:
        self._node = node
        self._transport = transport
        self._channels = channels
        self._ask, self._asked = trio.open_memory_channel[_BacklogRequest](0)

    async def run(self) -> None:
        """Process the queued requests to measure how much binary log follows a Raft log index, one at a time, until
        cancelled.
        """
        async for lookup in self._asked:
            lookup.backlog_by_index = await self._read_backlogs_from_log(lookup.raft_log_indexes)
            lookup.done.set()

    async def measure_backlogs_after(self, indexes: Sequence[int]) -> dict[int, UnappliedBinlogBacklog] | None:
        """Measure how much binary log follows each of these Raft log indexes, which shows how far a node at that index
        is behind. Return None if the log is not read in time.
        """
        status = self._node.status()
        if status.leader_id not in {0, status.member_id}:
            body = TypeAdapter(list[int]).dump_json(list(indexes))
            with contextlib.suppress(KingbusError, ValidationError):
                reply = await self._transport.call(
                    status.leader_id, BACKLOG_RPC_METHOD, body, timeout=BACKLOG_RPC_SECONDS_MAX, repeatable=True
                )
                if reply.status == 200:
                    return TypeAdapter(dict[int, UnappliedBinlogBacklog]).validate_json(reply.body)
        return await self._measure_backlogs_locally(indexes)

    async def handle_backlog_request(self, _caller: int, body: bytes) -> bytes:
        """Handle another node's request to measure how much binary log follows each of the given Raft log indexes.
        Return the results as JSON.
        """
        found = await self._measure_backlogs_locally(TypeAdapter(list[int]).validate_json(body))
        return TypeAdapter(dict[int, UnappliedBinlogBacklog]).dump_json(found or {})

    async def _measure_backlogs_locally(self, indexes: Sequence[int]) -> dict[int, UnappliedBinlogBacklog] | None:
        lookup = _BacklogRequest(raft_log_indexes=indexes)
        with trio.move_on_after(BACKLOG_READ_SECONDS_MAX):
            await self._ask.send(lookup)
            await lookup.done.wait()
        return lookup.backlog_by_index

    async def _read_backlogs_from_log(self, indexes: Sequence[int]) -> dict[int, UnappliedBinlogBacklog]:
        status = self._node.status()
        leads = status.leader_id == status.member_id
        found = {}
        for index in indexes:
            if leads or index < status.applied:
                # Skip an index whose Raft log entry has been purged or replaced meanwhile.
                with contextlib.suppress(KingbusError):
                    logs = [each.relay for each in self._channels().values()]
                    parts = [await measure_channel_backlog(each, index) for each in logs]
                    found[index] = UnappliedBinlogBacklog(
                        size=sum(each.size for each in parts), seconds=max(each.seconds for each in parts)
                    )
        return found


async def measure_channel_backlog(log: ChannelBinlogReader, index: int) -> UnappliedBinlogBacklog:
    """Measure the size and age of one channel's complete transactions that follow this Raft log index. Raises the
    errors of reading the log.
    """
    if index >= log.state.visible.index:
        return UnappliedBinlogBacklog()
    with log.guard_long_read():
        rows = await log.read_rows(index, 1)
        if not rows:
            return UnappliedBinlogBacklog()
        first = rows[0]
        meta = (await log.read_batch(first)).batch_metadata
    size = 0
    for file in log.state.files:
        if file.ordinal >= first.batch_row.file:
            is_first = file.ordinal == first.batch_row.file
            size += file.end_position - (first.batch_row.start_position if is_first else 0)
    since = meta.received_time or meta.last_time
    return UnappliedBinlogBacklog(size=max(0, size), seconds=max(0.0, time.time() - since) if since else 0.0)
