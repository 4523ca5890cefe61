"""Exchanges between members which replicas are attached where, and which nodes are leaving.

To serve replicas that keep a list of the nodes, each node has to know the state of the others. A
node sends every change to all other members, and receives their state in the replies. The
information is kept only in memory, and is dropped when its member disconnects.

A listener that is being closed sends its replicas away first: the node announces that it is
leaving, and waits until the replicas are gone. A member that will be removed is asked to do the
same. A node that cannot store new transactions announces that it is stuck.
"""

import json
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, Protocol

import trio

from kingbus.beat import next_aligned_time
from kingbus.errors import KingbusError
from kingbus.log import get_logger
from kingbus.retention.protocols import MemberCalls

_log = get_logger("binlog_server")

REPLICA_REPORT_RPC_METHOD: Final = "replicas"
DRAIN_RPC_METHOD: Final = "drain"
CALL_SECONDS_MAX: Final = 2.0
CHANGE_POLL_SECONDS: Final = 1.0
"""The interval between checks for changes of this node's replicas and state."""
LEAVE_SECONDS_MAX: Final = 6.0
"""How long a listener that is being closed waits for its replicas to move to other nodes. A replica
with asynchronous connection failover fetches the list of nodes every five seconds.
"""
LEAVE_POLL_SECONDS: Final = 0.05
REMOVAL_SECONDS_MAX: Final = 10.0
"""A node that is about to be removed from the cluster sends its replicas away. If the node is still
a member after this many seconds, it accepts replicas again.
"""
STORAGE_FAULT_HOLD_SECONDS: Final = 30.0
"""A node that could not store transactions keeps reporting the fault for this long, so that a disk
that stalls again and again does not send replicas back and forth.
"""


class ReplicaListener(Protocol):
    """The server that accepts replica connections for one replication channel on this node."""

    def attached_replica_ids(self) -> Sequence[str]:
        """Return the identifier (`Session.replica`) of each replica that has a dump."""
        ...

    def has_movable_replicas(self) -> bool:
        """Return whether any connected replica uses MySQL's asynchronous connection failover, and
        can therefore switch to another node by itself.
        """
        ...

    def other_node_accepts_replicas(self) -> bool:
        """Return whether another node of the cluster currently accepts replicas, so that this
        node's replicas have somewhere to move.
        """
        ...


@dataclass(frozen=True, slots=True)
class MemberReport:
    """One member's report of its replicas, and of the channels whose listeners are closing.

    Channels are given by number. A member that `cannot_store_transactions` cannot store new
    transactions.
    """

    replicas: Mapping[int, Sequence[str]] = field(default_factory=dict)
    leaving: Collection[int] = ()
    cannot_store_transactions: bool = False

    def encode(self) -> bytes:
        """Encode the report as the JSON body of a call between members."""
        replicas = {str(channel): list(each) for channel, each in self.replicas.items() if each}
        fields = {
            "replicas": replicas,
            "leaving": sorted(self.leaving),
            "stuck": self.cannot_store_transactions,
        }
        return json.dumps(fields).encode()

    @classmethod
    def decode(cls, body: bytes) -> "MemberReport":
        """Decode the body of a call.

        Raises ValueError, KeyError, TypeError or AttributeError if it is malformed.
        """
        fields: Any = json.loads(body)
        return cls(
            {
                int(channel): [str(one) for one in each]
                for channel, each in fields["replicas"].items()
            },
            {int(channel) for channel in fields["leaving"]},
            bool(fields.get("stuck")),
        )


class ReplicaLocations:
    """Keeps track of the replicas and listeners of all members.

    Start `run` in the member's nursery, and answer CALL_METHOD with `handle_call`. `listeners`
    returns this node's listeners by channel number, `connected` returns the ids of the connected
    members, and `has_fault` returns whether this node is unable to store new transactions.
    """

    def __init__(
        self,
        *,
        transport: MemberCalls,
        member_id: int,
        listeners: Callable[[], Mapping[int, ReplicaListener]],
        connected: Callable[[], Collection[int]],
        has_fault: Callable[[], bool] = bool,
    ) -> None:
        self._transport = transport
        self._member_id = member_id
        self._listeners = listeners
        self._connected = connected
        self._has_fault = has_fault
        self._stuck_until = float("-inf")
        self._leaving: set[int] = set()
        self._drained_until = float("-inf")
        self._heard: dict[int, MemberReport] = {}
        self._sent: dict[int, bytes] = {}
        self._changed = trio.Event()

    def replicas(self, member: int, channel: int) -> Sequence[str] | None:
        """Return the replicas that are attached to a member, or None if it has not reported
        them.
        """
        if member == self._member_id:
            listener = self._listeners().get(channel)
            return listener.attached_replica_ids() if listener is not None else ()
        report = self._heard.get(member)
        return None if report is None else report.replicas.get(channel, ())

    def is_leaving(self, member: int, channel: int) -> bool:
        """Return whether the member is about to close this channel's listener."""
        if member == self._member_id:
            return channel in self._own_closing_channels()
        report = self._heard.get(member)
        return report is not None and channel in report.leaving

    def is_stuck(self, member: int) -> bool:
        """Return whether the member is unable to store new transactions, or recently was."""
        if member == self._member_id:
            return trio.current_time() < self._stuck_until
        report = self._heard.get(member)
        return report is not None and report.cannot_store_transactions

    def _build_own_report(self) -> MemberReport:
        replicas = {
            channel: each.attached_replica_ids() for channel, each in self._listeners().items()
        }
        return MemberReport(replicas, self._own_closing_channels(), self.is_stuck(self._member_id))

    def _own_closing_channels(self) -> Collection[int]:
        is_drained = trio.current_time() < self._drained_until
        return self._leaving | set(self._listeners()) if is_drained else frozenset(self._leaving)

    async def run(self) -> None:
        """Send changes to the other members, until cancelled."""
        telling: set[int] = set()

        async def tell(member: int, body: bytes) -> None:
            await self._send_report(member, body)
            telling.remove(member)

        async with trio.open_nursery() as nursery:
            while True:
                self._changed = trio.Event()
                if self._has_fault():
                    self._stuck_until = trio.current_time() + STORAGE_FAULT_HOLD_SECONDS
                body, connected = self._build_own_report().encode(), set(self._connected())
                for known in (self._heard, self._sent):
                    for member in known.keys() - connected:
                        del known[member]
                for member in connected - telling:
                    if self._sent.get(member) != body:
                        telling.add(member)
                        nursery.start_soon(tell, member, body)
                with trio.move_on_at(next_aligned_time(CHANGE_POLL_SECONDS)):
                    await self._changed.wait()

    async def _send_report(self, member: int, body: bytes) -> None:
        try:
            reply = await self._transport.call(
                member, REPLICA_REPORT_RPC_METHOD, body, timeout=CALL_SECONDS_MAX
            )
            # Use the reply only if the member has sent no report yet. Its own reports arrive in
            # order, whereas a reply might be out of order.
            if reply.status == 200 and member not in self._heard:
                self._heard[member] = MemberReport.decode(reply.body)
            # Any other status comes from an earlier version without this call.
            self._sent[member] = body
        except (KingbusError, ValueError, KeyError, TypeError, AttributeError) as error:
            # It is unknown whether the report arrived, so send the report again later.
            self._sent.pop(member, None)
            _log.debug(
                "could not exchange the lists of attached replicas with another member",
                member=f"{member:x}",
                why=error,
            )

    async def handle_call(self, caller: int, body: bytes) -> bytes:
        """Store another member's report of its replicas, and reply with this node's report."""
        await trio.lowlevel.checkpoint()
        self._heard[caller] = MemberReport.decode(body)
        own = self._build_own_report().encode()
        if self._sent.get(caller) != own:
            # The reply may be lost, so also send this node's report in a call of its own.
            self._sent.pop(caller, None)
        return own

    async def move_replicas_away(self, channels: Collection[int]) -> None:
        """Send the replicas of these channels to other nodes; returns when they are gone.

        Only replicas that keep a list of the nodes leave, and only while another node accepts them.
        """
        self._leaving |= set(channels)
        await self._wait_until_replicas_leave(channels)

    async def drain(self, member: int) -> None:
        """Make a member that will be removed send its replicas away.

        A member that is not connected is skipped, and a failed call is only logged.
        """
        if member == self._member_id:
            await self.handle_drain_call(member, b"")
        elif member in self._connected():
            seconds = LEAVE_SECONDS_MAX + CALL_SECONDS_MAX
            try:
                await self._transport.call(member, DRAIN_RPC_METHOD, timeout=seconds)
            except KingbusError as error:
                _log.info(
                    "could not ask a member that is being removed to move its replicas to other "
                    "nodes",
                    member=f"{member:x}",
                    why=str(error),
                )

    async def handle_drain_call(self, _caller: int, _body: bytes) -> bytes:
        """Send the replicas away, because this member is about to be removed."""
        self._drained_until = trio.current_time() + LEAVE_SECONDS_MAX + REMOVAL_SECONDS_MAX
        await self._wait_until_replicas_leave(self._listeners())
        self._drained_until = trio.current_time() + REMOVAL_SECONDS_MAX
        return b""

    async def _wait_until_replicas_leave(self, channels: Collection[int]) -> None:
        self._changed.set()
        give_up_at = trio.current_time() + LEAVE_SECONDS_MAX
        while self._has_movable_replicas(channels):
            if trio.current_time() > give_up_at:
                _log.info(
                    "timed out waiting for replicas to move to other nodes, so the listener "
                    "closes with attached replicas"
                )
                return
            await trio.sleep(LEAVE_POLL_SECONDS)

    def _has_movable_replicas(self, channels: Collection[int]) -> bool:
        listeners = [each for channel, each in self._listeners().items() if channel in channels]
        return any(
            each.has_movable_replicas() and each.other_node_accepts_replicas() for each in listeners
        )

    def cancel_leaving_announcement(self, channel: int) -> None:
        """Stop announcing that the channel's listener is leaving, since it has closed or stays
        open.
        """
        self._leaving.discard(channel)
        self._changed.set()
