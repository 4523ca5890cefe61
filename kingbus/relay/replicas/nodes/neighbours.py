"""Lets the relay nodes tell each other which replicas are connected to them, and whether they still accept replicas.

Each node needs this to give replicas with asynchronous connection failover a list of nodes. A node sends every change
to all other nodes, and gets their state in the replies. The information is kept only in memory, and is dropped when the
reporting node disconnects.

Before a node closes its MySQL listener or is removed from the cluster, it announces that it is leaving and waits for
its replicas to move. A node also announces when it cannot store new transactions.
"""

import json
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, Protocol

import trio

from kingbus.base.errors import KingbusError
from kingbus.base.log import get_logger
from kingbus.base.tasks import next_aligned_wakeup_time
from kingbus.transport.transport import Transport

_log = get_logger("binlog_server")

REPLICA_REPORT_RPC_METHOD: Final = "replicas"
DRAIN_RPC_METHOD: Final = "drain"
RPC_TIMEOUT_SECONDS: Final = 2.0
REPLICA_CHANGE_POLL_SECONDS: Final = 1.0
"""The seconds between checks whether this node's connected replicas or health have changed and must be reported to the
other relay nodes.
"""
REPLICA_DRAIN_SECONDS_MAX: Final = 6.0
"""How long a listener that is being closed waits for its replicas to move to other nodes. A replica with asynchronous
connection failover fetches the list of nodes every five seconds.
"""
REPLICA_DRAIN_POLL_SECONDS: Final = 0.05
DRAINED_BEFORE_REMOVAL_SECONDS_MAX: Final = 10.0
"""A node that is about to be removed from the cluster sends its replicas away. If the node is still a member after this
many seconds, it accepts replicas again.
"""
STORAGE_FAULT_HOLD_SECONDS: Final = 30.0
"""A node that could not store transactions keeps reporting the fault for this long, so that a disk that stalls again
and again does not send replicas back and forth.
"""


class ReplicaListener(Protocol):
    """The server that accepts replica connections for one replication channel on this node."""

    def attached_replica_ids(self) -> Sequence[str]:
        """Return an identifier (`Session.replica`) for each replica that is receiving the binlog from this listener."""
        ...

    def has_movable_replicas(self) -> bool:
        """Return whether any connected replica uses MySQL's asynchronous connection failover, and can therefore switch
        to another node by itself.
        """
        ...

    def other_node_accepts_replicas(self) -> bool:
        """Return whether another node of the cluster currently accepts replicas, so that this node's replicas have
        somewhere to move.
        """
        ...


@dataclass(frozen=True, slots=True)
class NodeReplicasReport:
    """The state that one relay node reports to the others, so that replicas can be directed to suitable nodes.

    `replicas` has the connected replicas by replication channel number, and `leaving` has the numbers of the channels
    whose MySQL listener is about to close.
    """

    replicas: Mapping[int, Sequence[str]] = field(default_factory=dict)
    leaving: Collection[int] = ()
    cannot_store_transactions: bool = False

    def encode(self) -> bytes:
        """Encode this node's report of its connected replicas and health as JSON, for sending to another relay node."""
        replicas = {str(channel): list(each) for channel, each in self.replicas.items() if each}
        fields = {"replicas": replicas, "leaving": sorted(self.leaving), "stuck": self.cannot_store_transactions}
        return json.dumps(fields).encode()

    @classmethod
    def decode(cls, body: bytes) -> NodeReplicasReport:
        """Decode another relay node's JSON report of its connected replicas and health.

        Raises ValueError, KeyError, TypeError or AttributeError if the report is malformed.
        """
        fields: Any = json.loads(body)
        return cls(
            {int(channel): [str(one) for one in each] for channel, each in fields["replicas"].items()},
            {int(channel) for channel in fields["leaving"]},
            bool(fields.get("stuck")),
        )


@dataclass(eq=False, kw_only=True)
class ReplicaLocationTracker:
    """Tracks which replicas are connected to each relay node and which nodes are closing their MySQL listeners, by
    exchanging reports with the other nodes.

    `run` sends this node's reports, and `handle_replica_report_rpc` must be registered for REPLICA_REPORT_RPC_METHOD.
    `listeners` returns this node's listeners by replication channel number, `connected` returns the ids of the
    reachable nodes, and `has_fault` returns whether this node cannot store new transactions.
    """

    transport: Transport
    member_id: int
    listeners: Callable[[], Mapping[int, ReplicaListener]]
    connected: Callable[[], Collection[int]]
    has_fault: Callable[[], bool] = bool
    _stuck_until: float = field(default=float("-inf"), init=False)
    _leaving: set[int] = field(default_factory=set, init=False)
    _drained_until: float = field(default=float("-inf"), init=False)
    _heard: dict[int, NodeReplicasReport] = field(default_factory=dict, init=False)
    _sent: dict[int, bytes] = field(default_factory=dict, init=False)
    _changed: trio.Event = field(default_factory=trio.Event, init=False)

    def replicas(self, member: int, channel: int) -> Sequence[str] | None:
        """Return the identifiers of the replicas that read the replication `channel` from the relay node `member`, or
        None if that node has not reported its replicas.
        """
        if member == self.member_id:
            listener = self.listeners().get(channel)
            return listener.attached_replica_ids() if listener is not None else ()
        report = self._heard.get(member)
        return None if report is None else report.replicas.get(channel, ())

    def is_member_draining_channel(self, member: int, channel: int) -> bool:
        """Return whether the relay node `member` is about to stop serving replicas of the replication `channel`, so
        that they should move to other nodes.
        """
        if member == self.member_id:
            return channel in self._list_local_closing_channels()
        report = self._heard.get(member)
        return report is not None and channel in report.leaving

    def has_recent_storage_fault(self, member: int) -> bool:
        """Return whether the relay node `member` is unable to store new transactions, or was within the last
        STORAGE_FAULT_HOLD_SECONDS.
        """
        if member == self.member_id:
            return trio.current_time() < self._stuck_until
        report = self._heard.get(member)
        return report is not None and report.cannot_store_transactions

    def _build_own_report(self) -> NodeReplicasReport:
        replicas = {channel: each.attached_replica_ids() for channel, each in self.listeners().items()}
        return NodeReplicasReport(
            replicas, self._list_local_closing_channels(), self.has_recent_storage_fault(self.member_id)
        )

    def _list_local_closing_channels(self) -> Collection[int]:
        is_drained = trio.current_time() < self._drained_until
        return self._leaving | set(self.listeners()) if is_drained else frozenset(self._leaving)

    async def run(self) -> None:
        """Report every change of this node's connected replicas and health to the other relay nodes, until
        cancelled.
        """
        telling: set[int] = set()

        async def tell(member: int, body: bytes) -> None:
            await self._send_report(member, body)
            telling.remove(member)

        async with trio.open_nursery() as nursery:
            while True:
                self._changed = trio.Event()
                if self.has_fault():
                    self._stuck_until = trio.current_time() + STORAGE_FAULT_HOLD_SECONDS
                body, connected = self._build_own_report().encode(), set(self.connected())
                for known in (self._heard, self._sent):
                    for member in known.keys() - connected:
                        del known[member]
                for member in connected - telling:
                    if self._sent.get(member) != body:
                        telling.add(member)
                        nursery.start_soon(tell, member, body)
                with trio.move_on_at(next_aligned_wakeup_time(REPLICA_CHANGE_POLL_SECONDS)):
                    await self._changed.wait()

    async def _send_report(self, member: int, body: bytes) -> None:
        try:
            reply = await self.transport.call(member, REPLICA_REPORT_RPC_METHOD, body, timeout=RPC_TIMEOUT_SECONDS)
            # The reply contains the other node's list of replicas. Use it only if that node has not yet sent a report
            # itself, because the reply could be older than such a report.
            if reply.status == 200 and member not in self._heard:
                self._heard[member] = NodeReplicasReport.decode(reply.body)
            # Count the report as delivered even after an error status, which means that the other node runs an older
            # kingbus version without this RPC.
            self._sent[member] = body
        except (KingbusError, ValueError, KeyError, TypeError, AttributeError) as error:
            # The RPC failed, so mark this node's list of replicas as undelivered to make `run` send it again.
            self._sent.pop(member, None)
            _log.debug(
                "could not exchange the lists of attached replicas with another member", member=f"{member:x}", why=error
            )

    async def handle_replica_report_rpc(self, caller: int, body: bytes) -> bytes:
        """Handle the RPC in which the relay node `caller` reports its connected replicas and health. Store that report,
        and return this node's own report as the reply.
        """
        await trio.lowlevel.checkpoint()
        self._heard[caller] = NodeReplicasReport.decode(body)
        own = self._build_own_report().encode()
        if self._sent.get(caller) != own:
            # The calling node may never get this reply, so make `run` also send it this node's list of replicas in a
            # separate RPC.
            self._sent.pop(caller, None)
        return own

    async def move_replicas_away(self, channels: Collection[int]) -> None:
        """Before this node closes the MySQL listeners of these replication `channels`, direct their replicas to other
        nodes, and wait up to REPLICA_DRAIN_SECONDS_MAX until they have moved.

        Only replicas with asynchronous connection failover can move, and only if another node accepts them.
        """
        self._leaving |= set(channels)
        await self._wait_until_replicas_leave(channels)

    async def drain_member_replicas(self, member: int) -> None:
        """Ask the relay node `member`, which is about to be removed from the cluster, to direct its replicas to other
        nodes, and wait for that.

        An unreachable node is skipped, and a failed call is only logged.
        """
        if member == self.member_id:
            await self.handle_drain_rpc(member, b"")
        elif member in self.connected():
            seconds = REPLICA_DRAIN_SECONDS_MAX + RPC_TIMEOUT_SECONDS
            try:
                await self.transport.call(member, DRAIN_RPC_METHOD, timeout=seconds)
            except KingbusError as error:
                _log.info(
                    "could not ask a member that is being removed to move its replicas to other nodes",
                    member=f"{member:x}",
                    why=str(error),
                )

    async def handle_drain_rpc(self, _caller: int, _body: bytes) -> bytes:
        """Handle the RPC that announces this node's removal from the cluster: direct its replicas to other nodes, and
        wait briefly until they have moved.
        """
        self._drained_until = trio.current_time() + REPLICA_DRAIN_SECONDS_MAX + DRAINED_BEFORE_REMOVAL_SECONDS_MAX
        await self._wait_until_replicas_leave(self.listeners())
        self._drained_until = trio.current_time() + DRAINED_BEFORE_REMOVAL_SECONDS_MAX
        return b""

    async def _wait_until_replicas_leave(self, channels: Collection[int]) -> None:
        self._changed.set()
        give_up_at = trio.current_time() + REPLICA_DRAIN_SECONDS_MAX
        while self._has_movable_replicas(channels):
            if trio.current_time() > give_up_at:
                _log.info(
                    "timed out waiting for replicas to move to other nodes, so the listener "
                    "closes with attached replicas"
                )
                return
            await trio.sleep(REPLICA_DRAIN_POLL_SECONDS)

    def _has_movable_replicas(self, channels: Collection[int]) -> bool:
        listeners = [each for channel, each in self.listeners().items() if channel in channels]
        return any(each.has_movable_replicas() and each.other_node_accepts_replicas() for each in listeners)

    def cancel_leaving_announcement(self, channel: int) -> None:
        """Stop telling the other relay nodes that this node is about to close the MySQL listener of the replication
        `channel`, because it has now closed or will stay open.
        """
        self._leaving.discard(channel)
        self._changed.set()
