"""Keeps, on the leader, the records of readers that were refused for being ahead of the relay."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from typing import Annotated, Any, Final

import trio
from pydantic import Field

from kingbus.admin.api.errors import status_of
from kingbus.admin.api.schema import OfChannel
from kingbus.admin.common.operation import ForwardedLeaderOperation
from kingbus.base.errors import KingbusError
from kingbus.base.log import get_logger
from kingbus.base.pb.command_pb2 import AheadReader, SourceChoice
from kingbus.base.tasks import next_aligned_wakeup_time
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.replicas.dump.ahead_gate import Arrival, judge_arrival
from kingbus.relay.source.choice.records import SourceChoiceStore
from kingbus.relay.state.ahead_readers import (
    CONNECTOR_NAME_PREFIX,
    find_ahead_reader,
    forget_ahead_reader,
    record_ahead_reader,
    select_arrived_gtids,
)
from kingbus.relay.state.suspects import MAYBE_LOST_TRANSACTIONS_REASON, mark_server_suspect

AHEAD_READER_PATH: Final = "/internal/source/ahead"
_REVIEW_INTERVAL_SECONDS: Final = 1.0

_log = get_logger("admin")


class RecordAheadReader(OfChannel):
    """A node's report to the leader that it has refused a reader for being ahead: an `AheadReader`, in hex."""

    record: Annotated[str, Field(pattern=r"^([0-9a-f]{2})+$")]


class ReleaseAheadReader(OfChannel):
    """A node's report to the leader that a reader that was ahead has come back with another offset."""

    name: Annotated[str, Field(min_length=1, max_length=255)]
    is_doubtful: bool = False


class AheadReaderOperations:
    """Stores the refusals that the nodes report, and judges them as the relay receives more transactions."""

    def __init__(
        self, *, relay: ChannelBinlogReader, records: SourceChoiceStore, is_leader: Callable[[], bool]
    ) -> None:
        self._relay = relay
        self._records = records
        self._is_leader = is_leader
        self._awaited: set[bytes] = set()
        """The records that the last review has left open, each with the GTIDs that had arrived for it."""

    @ForwardedLeaderOperation("PUT", AHEAD_READER_PATH)
    async def record(self, request: RecordAheadReader) -> str:
        """Record a refusal, unless no source is chosen yet."""
        choice, refusal = self._relay.state.choice, AheadReader.FromString(bytes.fromhex(request.record))
        if choice is not None and choice.address:
            await self._records.update_source_choice(partial(record_ahead_reader, refusal=refusal))
        return ""

    @ForwardedLeaderOperation("DELETE", AHEAD_READER_PATH)
    async def release(self, request: ReleaseAheadReader) -> str:
        """Drop the record of a reader that has come back with another offset."""

        def change(choice: SourceChoice) -> None:
            if request.is_doubtful and find_ahead_reader(choice, request.name) is not None:
                mark_server_suspect(choice, request.name, MAYBE_LOST_TRANSACTIONS_REASON)
            forget_ahead_reader(choice, request.name)

        if find_ahead_reader(self._relay.state.choice, request.name) is not None:
            await self._records.update_source_choice(change)
        return ""

    async def forget_connector(self, name: str) -> bool:
        """Drop the record of the connector `server id N` or `server id N of USER`. Return whether there was one."""
        name = name.partition(" of ")[0]
        if not name.startswith(CONNECTOR_NAME_PREFIX) or find_ahead_reader(self._relay.state.choice, name) is None:
            return False
        await self._records.update_source_choice(partial(forget_ahead_reader, name=name))
        return True

    async def run(self) -> None:
        """Review the records regularly, so that a diverged server is known before it returns or is promoted."""
        while True:
            await trio.sleep_until(next_aligned_wakeup_time(_REVIEW_INTERVAL_SECONDS))
            if self._relay.state.choice is not None and self._relay.state.choice.ahead and self._is_leader():
                with suppress(KingbusError):
                    await self.review()

    async def review(self) -> None:
        """Mark each reader whose transactions the source has replaced, and drop each whose transactions have come."""
        choice, awaited = self._relay.state.choice or SourceChoice(), set[bytes]()
        for record in choice.ahead:
            key = record.SerializeToString() + select_arrived_gtids(record, self._relay.state.executed).encode()
            if record.name == choice.server_uuid:
                # The source's transactions are the measure for all others.
                arrival = Arrival.SAME
            elif record.is_diverged or (record.lacking and key in self._awaited):
                arrival = Arrival.AWAITED
            else:
                with self._relay.guard_long_read():
                    arrival = await judge_arrival(self._relay, record)
            if arrival is Arrival.AWAITED:
                awaited.add(key)
                continue
            await self._records.update_source_choice(partial(_settle, judged=record, arrival=arrival))
            if arrival is Arrival.OTHER:
                _log.warning("a refused reader has transactions that the source has replaced", reader=record.name)
        self._awaited = awaited


def _settle(choice: SourceChoice, judged: AheadReader, arrival: Arrival) -> None:
    record = find_ahead_reader(choice, judged.name)
    if record is None or record != judged:
        return
    if arrival is Arrival.OTHER:
        record.is_diverged = True
    else:
        forget_ahead_reader(choice, record.name)


class LeaderAheadReaders:
    """Lets a node's dumps change the records. Implements `AheadReaderStore`."""

    def __init__(
        self,
        forward: Callable[[str, str, object], Awaitable[Any]],
        catch_up: Callable[[], Awaitable[None]],
        channel: str,
    ) -> None:
        self._forward = forward
        self._catch_up = catch_up
        self._channel = {"channel": channel} if channel else {}

    async def record(self, refusal: AheadReader) -> None:
        try:
            await self._forward(
                "PUT", AHEAD_READER_PATH, {"record": refusal.SerializeToString().hex(), **self._channel}
            )
        except KingbusError as error:
            if status_of(error) == HTTPStatus.SERVICE_UNAVAILABLE:
                raise
            _log.warning("cannot record that a reader is ahead of the relay", reader=refusal.name, reason=str(error))

    async def release(self, name: str, *, is_doubtful: bool) -> None:
        await self._forward("DELETE", AHEAD_READER_PATH, {"name": name, "is_doubtful": is_doubtful, **self._channel})

    async def catch_up(self) -> None:
        await self._catch_up()
