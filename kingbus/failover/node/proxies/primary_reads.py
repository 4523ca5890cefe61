"""Finds out which server is a channel's primary, with Raft reads that all proxies share."""

import math
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import trio

from kingbus.admin.api.codes import NOT_PRIMARY
from kingbus.admin.api.errors import UnavailableError, no_leader
from kingbus.admin.api.member_requests import Forward
from kingbus.admin.channels.channel import Channel
from kingbus.base.errors import KingbusError
from kingbus.base.inputs.addresses import SOURCE_PORT, Address
from kingbus.base.tasks import race
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.failover.node.proxies.locations import (
    PRIMARY_CHECK_PATH,
    WRITABILITY_UNKNOWN_TEXT,
    locate_servers,
    prefer_leaders,
)
from kingbus.failover.node.proxies.routes import Location
from kingbus.relay.state.promotion import get_unfinished_promotion

PRIMARY_CHECK_SECONDS_MAX: Final = 3.0
"""The timeout of a read, and of a check. Without it, a frozen leader would block them as long as any other request."""
PROMOTION_WAIT_SECONDS_MAX: Final = 0.8
"""How long a check about a candidate waits for its promotion. The released haproxy.cfg files allow 1.2 s."""
DENIAL_AGE_SECONDS_MAX: Final = 0.5
"""How old the read may be that denies a routine check about a replica. It takes 0.8 s of denials to end a session."""
ROUTINE_READ_GAP_SECONDS: Final = 0.2
_LEADER_POLL_SECONDS: Final = 0.05


@dataclass(frozen=True, slots=True)
class Verdict:
    """The source's address, if one is stored, and the reason why it takes no writes, if there is one."""

    address: str
    closed: str = ""
    locations: Mapping[str, Location] = field(default_factory=dict)


def canonical_address(text: str) -> str:
    """Return a server's address in the form in which it is compared, or an empty string if it is invalid."""
    try:
        return str(Address.parse_user_input(text, port=SOURCE_PORT)).lower()
    except ValueError:
        return ""


class _SharedRead:
    """Runs one read at a time, whose result serves all callers. A failure is shared too, as None.

    `record` returns this node's record of the source. When that changes, earlier results are not reused.
    """

    def __init__(self, read: Callable[[], Awaitable[Verdict | None]], record: Callable[[], object]) -> None:
        self._read, self._record = read, record
        self._running: trio.Event | None = None
        self._started = self._finished = 0
        self._began_at = -math.inf
        self._read_for: object = None
        self._result: Verdict | None = None

    def recent(self, seconds: float) -> Verdict | None:
        """Return the last result, if its read began less than `seconds` ago."""
        is_valid = trio.current_time() < self._began_at + seconds and self._read_for is self._record()
        return self._result if is_valid else None

    async def fresh(self, gap: float = 0.0) -> Verdict | None:
        """Return the result of a read that begins after this call. Start none within `gap` seconds of the last."""
        wanted = self._started + 1
        if gap and self._read_for is self._record():
            await trio.sleep_until(self._began_at + gap)
        while self._finished < wanted:
            if self._running is not None:
                await self._running.wait()
                continue
            began_at, record = trio.current_time(), self._record()
            self._running = running = trio.Event()
            self._started += 1
            try:
                self._result = await self._read()
                self._finished, self._began_at, self._read_for = self._started, began_at, record
            finally:
                self._running = None
                running.set()
        return self._result


@dataclass(eq=False, kw_only=True)
class PrimaryReads:
    """Answers questions about the primary with the confirmation of a majority.

    `changed` returns the event of the next change to any channel's record of its source. All methods raise
    NotFoundError for an unknown channel.
    """

    channel: Callable[[str], Channel]
    forward: Forward
    read_as_leader: Callable[[str], Awaitable[str]]
    node: RaftDriver
    changed: Callable[[], trio.Event]
    _reads: dict[str, tuple[_SharedRead, _SharedRead]] = field(default_factory=dict, init=False)

    async def verdict(self, channel: str) -> Verdict | None:
        """Return the leader's verdict as of now, or None if this node cannot get it."""
        _, verdicts = self._reads_of(channel)
        return await verdicts.fresh()

    def candidate(self, channel: str) -> str:
        """Return the address of the server that is being promoted, if any."""
        record = get_unfinished_promotion(self.channel(channel).relay.state.choice)
        return record.candidate.lower() if record else ""

    async def check(self, address: str, channel: str, *, is_routine: bool = False) -> None:
        """Raise UnavailableError unless the server at `address` is the source and accepts writes.

        Routine checks cause only a few reads a second, however many they are. Success always rests on a read that began
        after the call.
        """
        (addresses, verdicts), asked = self._reads_of(channel), canonical_address(address)
        gap = ROUTINE_READ_GAP_SECONDS if is_routine else 0.0
        found = None
        with trio.move_on_after(PRIMARY_CHECK_SECONDS_MAX) as limit:
            with trio.move_on_after(PROMOTION_WAIT_SECONDS_MAX):
                while asked and asked == self.candidate(channel):
                    await self.changed().wait()
            if is_routine:
                found = verdicts.recent(DENIAL_AGE_SECONDS_MAX) or addresses.recent(DENIAL_AGE_SECONDS_MAX)
            found = found or await addresses.fresh(gap)
            # Only the leader knows whether the source takes writes, and it may need a second to find out.
            if found and asked and asked == found.address:
                found = await verdicts.fresh(gap)
        if found is None or limit.cancelled_caught:
            raise no_leader()
        # Do not reword these messages: the released haproxy.cfg files search them.
        if not found.address:
            raise UnavailableError("no source is stored")
        if asked != found.address:
            raise UnavailableError("this server is not the source", code=NOT_PRIMARY)
        if found.closed:
            code = "" if found.closed == WRITABILITY_UNKNOWN_TEXT else NOT_PRIMARY
            raise UnavailableError(f"the source {found.closed}", code=code)

    def _reads_of(self, channel: str) -> tuple[_SharedRead, _SharedRead]:
        """Return the reads of the source's address, and of the leader's verdict."""
        self.channel(channel)
        if channel not in self._reads:
            record = partial(self._record, channel)
            self._reads[channel] = (
                _SharedRead(partial(self._read_address, channel), record),
                _SharedRead(partial(self._read_verdict, channel), record),
            )
        return self._reads[channel]

    def _record(self, channel: str) -> object:
        state = self.channel(channel).relay.state
        return state.choice or state.source_config

    async def _read_address(self, channel: str) -> Verdict | None:
        with suppress(KingbusError):
            return Verdict((await self.read_as_leader(channel)).lower())
        return None

    async def _read_verdict(self, channel: str) -> Verdict | None:
        """Ask the leader, but stop waiting for one that has been replaced."""
        leader_id = self.node.leader_id

        async def give_up() -> None:
            with trio.move_on_after(PRIMARY_CHECK_SECONDS_MAX):
                while self.node.leader_id == leader_id:  # noqa: ASYNC110 - most reads end before the first pause does
                    await trio.sleep(_LEADER_POLL_SECONDS)

        with suppress(KingbusError):
            return await race(partial(self._ask_leader, channel), give_up)
        return None

    async def _ask_leader(self, channel: str) -> Verdict:
        reply = await self.forward("GET", PRIMARY_CHECK_PATH, {"channel": channel} if channel else {}, wait=False)
        locations = prefer_leaders(locate_servers(self.channel(channel).relay.state), reply.get("ips", {}))
        return Verdict(reply["address"].lower(), reply["closed"], locations=locations)
