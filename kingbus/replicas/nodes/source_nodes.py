"""The addresses at which the members serve a channel's replicas, from log and membership."""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from typing import Final

from kingbus.inputs.addresses import Address
from kingbus.membership.cluster import Cluster
from kingbus.membership.member import Member, PeerAddress
from kingbus.node.status import NodeStatus
from kingbus.pb.command_pb2 import MemberAttributes
from kingbus.replicas.nodes.neighbours import Neighbours
from kingbus.sql.source_list import SourceNode
from kingbus.state.relay_state import RelayState

ALONE_SECONDS: Final = 15.0
"""A node without a majority sends its replicas away for this long, so that they find a better one.
If they still ask, there may be none, and they get what is stored.
"""
RECHECK_SECONDS: Final = 600.0
"""After this long they are sent away again: others may have a majority that this node cannot reach.
"""


class Isolation:
    """Decides whether a node without a majority serves replicas. `clock` returns seconds."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._since: float | None = None

    def serves(self, *, has_majority: bool) -> bool:
        """Whether it serves replicas now."""
        if has_majority:
            self._since = None
            return True
        if self._since is None:
            self._since = self._clock()
        return (self._clock() - self._since) % RECHECK_SECONDS >= ALONE_SECONDS


def listening(
    state: RelayState, cluster: Cluster, attributes: Mapping[int, MemberAttributes]
) -> Iterator[tuple[Member, Address]]:
    """The members with a started listener, by name, and the address that replicas reach.

    That is the advertised one. Without it, a listener on all addresses is reached where the other
    members reach the node. `attributes` are published by the members.
    """
    for member in sorted(cluster, key=lambda each: each.name):
        server = state.servers.get(member.id)
        if server is None or not server.started:
            continue
        address = Address.parse(server.address)
        advertised = _advertised(attributes.get(member.id), state.channel)
        if advertised is not None:
            address = Address(host=advertised.host, port=advertised.port or address.port)
        elif address.is_wildcard and member.has_peer_port:
            host = PeerAddress.parse(member.peer_urls[0]).host
            address = Address(host=host, port=address.port)
        yield member, address


def _advertised(attributes: MemberAttributes | None, channel: int) -> Address | None:
    """The address that the member advertises for the channel; port 0 means the listener's port."""
    for each in attributes.advertised if attributes is not None else ():
        if each.channel == channel:
            return Address.parse(each.address)
    return None


def _refuses(status: NodeStatus, member_id: int) -> bool:
    """Whether the member's process has ended. It delays no replica, and may soon be back."""
    peer = status.peers.get(member_id)
    return peer is not None and peer.facts is not None and peer.facts.is_down


def source_nodes(
    state: RelayState,
    cluster: Cluster,
    status: NodeStatus,
    *,
    attributes: Mapping[int, MemberAttributes],
    neighbours: Neighbours,
    isolation: Isolation,
) -> list[SourceNode]:
    """The nodes at which `listening` finds a listener, with what this node knows about each.

    Replicas leave a stuck node if there is a sound one; otherwise they get what is stored.
    Only a majority expels a node, as in a group: the replicas of an isolated node need the others.
    """
    up = status.up
    voters = set(cluster.voters)
    has_majority = 2 * len(voters & up) > len(voters)
    serves = isolation.serves(has_majority=has_majority)
    nodes = {
        member.id: SourceNode(
            name=member.name,
            host=address.host,
            port=address.port,
            is_up=serves if member.id == status.member_id else member.id in up,
            leads=member.id == status.leader_id,
            is_asked=member.id == status.member_id,
            is_expelled=has_majority and member.id not in up and not _refuses(status, member.id),
            is_leaving=neighbours.is_leaving(member.id, state.channel),
            replicas=neighbours.replicas(member.id, state.channel),
        )
        for member, address in listening(state, cluster, attributes)
    }
    stuck = set(filter(neighbours.is_stuck, nodes))
    if any(nodes[member].takes_replicas for member in nodes.keys() - stuck):
        nodes |= {member: replace(nodes[member], is_leaving=True) for member in stuck}
    return list(nodes.values())
