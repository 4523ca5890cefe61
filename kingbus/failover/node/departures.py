"""Tells the guards which listeners are going or gone, so that they move the replicas. Only guards have the login."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Final

import trio

from kingbus.admin.common.proposals import propose
from kingbus.base.inputs.addresses import Address
from kingbus.base.membership.member import Member, PeerAddress
from kingbus.base.pb.command_pb2 import Command, SourceChoice
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.failover.node.instance_watch import DatabaseServerMonitor
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.replicas.nodes.source_nodes import iter_listener_addresses, iter_removed_listeners
from kingbus.relay.state.contents import copy_protobuf_message
from kingbus.relay.state.instances import list_instances

MOVE_SECONDS_MAX: Final = 8.0
"""How long a removal waits for the guards. They move the remaining replicas afterwards."""
_POLL_SECONDS: Final = 0.1


@dataclass(eq=False, repr=False, kw_only=True)
class ListenerDepartures:
    """The leader's knowledge of one channel's listeners whose members are being removed, or have been."""

    node: RaftDriver
    relays: RelayStateMachine
    relay: ChannelBinlogReader
    watch: DatabaseServerMonitor
    _leaving: list[int] = field(default_factory=list, init=False)

    def _present(self) -> dict[int, str]:
        found = iter_listener_addresses(self.relay.state, self.node.cluster, self.relays.state.members)
        return {member.id: str(address) for member, address in found}

    def list_leaving(self) -> list[str]:
        """List the addresses that only leaving members have, unless no listener would remain."""
        present = self._present() if self._leaving else {}
        staying = {address for member_id, address in present.items() if member_id not in self._leaving}
        return sorted(set(present.values()) - staying) if staying else []

    def list_removed(self) -> list[str]:
        """List the addresses that only removed members had."""
        found = set(map(str, iter_removed_listeners(self.relay.state, self.node.cluster, self.relays.state.members)))
        return sorted(found - set(self._present().values())) if found else []

    @contextmanager
    def announcing(self, member_id: int) -> Iterator[None]:
        self._leaving.append(member_id)
        try:
            yield
        finally:
            self._leaving.remove(member_id)

    async def wait_for_moves(self, are_guards_awaited: Callable[[], bool]) -> None:
        """Wait, for a limited time, until the guards see no replica that depends on a leaving listener."""
        with trio.move_on_after(MOVE_SECONDS_MAX):
            while leaving := self.list_leaving():
                if not (are_guards_awaited() or self._is_any_used(leaving)):
                    return
                await trio.sleep(_POLL_SECONDS)

    def _is_any_used(self, listeners: list[str]) -> bool:
        entries = list_instances(self.relay.state.choice or SourceChoice(), self.relay.state.source_config)
        return any(
            link.address in listeners and link.receives != "No"
            for entry in entries
            if (facts := self.watch.recent_guard_observation(entry.address))
            and not facts.dialect.supports_connection_failover
            for link in facts.links
        )

    async def keep_address(self, removed: Member) -> None:
        """Store the host that stood for a removed member's wildcard address, since its peer URL is forgotten."""
        stored = self.relay.state.servers.get(removed.id)
        if stored is None or not stored.address or removed.id in self.node.cluster:
            return
        if (address := Address.parse(stored.address)).is_wildcard:
            config = copy_protobuf_message(stored)
            config.address = str(Address(host=PeerAddress.parse(removed.peer_urls[0]).host, port=address.port))
            await propose(self.node, self.relays.state, Command(server_config=config))
