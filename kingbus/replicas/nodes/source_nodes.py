"""Builds the list of nodes to which a replication channel's replicas can connect, with each node's
address and health. The list is derived from the replicated state and the cluster's membership.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from typing import Final

from kingbus.inputs.addresses import Address
from kingbus.membership.cluster import Cluster
from kingbus.membership.member import Member, PeerAddress
from kingbus.node.status import NodeStatus
from kingbus.pb.command_pb2 import MemberAttributes
from kingbus.replicas.nodes.neighbours import ReplicaLocations
from kingbus.sql.source_list import ReplicaFailoverNode
from kingbus.state.relay_state import RelayState

ISOLATED_REFUSAL_SECONDS: Final = 15.0
"""A node without a majority sends its replicas away for this long, so that they find a better node.
If replicas still connect afterwards, there may be no better node, and they get the stored log.
"""
ISOLATION_RECHECK_SECONDS: Final = 600.0
"""A node without a majority sends its replicas away again after this time, because other nodes may
have a majority that this node cannot reach.
"""


class IsolationPolicy:
    """Decides whether a node without a majority serves replicas. `clock` returns seconds."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._since: float | None = None

    def should_serve_replicas(self, *, has_majority: bool) -> bool:
        """Return whether this node serves replicas now."""
        if has_majority:
            self._since = None
            return True
        if self._since is None:
            self._since = self._clock()
        return (self._clock() - self._since) % ISOLATION_RECHECK_SECONDS >= ISOLATED_REFUSAL_SECONDS


def iter_listener_addresses(
    state: RelayState, cluster: Cluster, attributes: Mapping[int, MemberAttributes]
) -> Iterator[tuple[Member, Address]]:
    """Yield each member with a started listener, and the address at which replicas reach it.

    Members are sorted by name. The address is the one advertised in the member's `attributes`. If
    there is none, a listener on all addresses is given the host at which the other members reach
    the node.
    """
    for member in sorted(cluster, key=lambda each: each.name):
        server = state.servers.get(member.id)
        if server is None or not server.started:
            continue
        address = Address.parse(server.address)
        advertised = _advertised_address(attributes.get(member.id), state.channel)
        if advertised is not None:
            address = Address(host=advertised.host, port=advertised.port or address.port)
        elif address.is_wildcard and member.has_peer_port:
            host = PeerAddress.parse(member.peer_urls[0]).host
            address = Address(host=host, port=address.port)
        yield member, address


def _advertised_address(attributes: MemberAttributes | None, channel: int) -> Address | None:
    """Return the address that the member advertises for the channel. Port 0 means the listener's
    port.
    """
    for each in attributes.advertised if attributes is not None else ():
        if each.channel == channel:
            return Address.parse(each.address)
    return None


def _is_process_down(status: NodeStatus, member_id: int) -> bool:
    """Return whether another member's kingbus process is known to have ended. Such a member is not
    reported to replicas as expelled, because a connection to it fails at once and the process may
    be restarted.
    """
    peer = status.peers.get(member_id)
    return peer is not None and peer.facts is not None and peer.facts.is_down


def source_nodes(
    state: RelayState,
    cluster: Cluster,
    status: NodeStatus,
    *,
    attributes: Mapping[int, MemberAttributes],
    neighbours: ReplicaLocations,
    isolation: IsolationPolicy,
) -> list[ReplicaFailoverNode]:
    """Return the nodes that accept replica connections, each with its address and health as this
    node sees them.

    A node that cannot store new transactions is marked as leaving if a healthy node exists, so that
    its replicas move. As in Group Replication, an unreachable node is marked as expelled only if
    this node is part of a majority, because the replicas of an isolated node need the other nodes.
    """
    up = status.up
    voters = set(cluster.voters)
    has_majority = 2 * len(voters & up) > len(voters)
    serves = isolation.should_serve_replicas(has_majority=has_majority)
    nodes = {
        member.id: ReplicaFailoverNode(
            name=member.name,
            host=address.host,
            port=address.port,
            is_up=serves if member.id == status.member_id else member.id in up,
            leads=member.id == status.leader_id,
            is_asked=member.id == status.member_id,
            is_expelled=has_majority
            and member.id not in up
            and not _is_process_down(status, member.id),
            is_leaving=neighbours.is_leaving(member.id, state.channel),
            replicas=neighbours.replicas(member.id, state.channel),
        )
        for member, address in iter_listener_addresses(state, cluster, attributes)
    }
    stuck = set(filter(neighbours.is_stuck, nodes))
    if any(nodes[member].accepts_new_replicas for member in nodes.keys() - stuck):
        nodes |= {member: replace(nodes[member], is_leaving=True) for member in stuck}
    return list(nodes.values())
