"""Builds the list of nodes to which a replication channel's replicas can connect, with each node's address and health.
The list is derived from the replicated state and the cluster's membership.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from typing import Final
from urllib.parse import urlsplit

from kingbus.base.inputs.addresses import Address
from kingbus.base.membership.cluster import Cluster
from kingbus.base.membership.member import Member, PeerAddress
from kingbus.base.pb.command_pb2 import MemberAttributes
from kingbus.cluster.node.status import NodeStatus
from kingbus.relay.replicas.nodes.neighbours import ReplicaLocationTracker
from kingbus.relay.sql.source_list import ReplicaFailoverNode
from kingbus.relay.state.relay_state import RelayState

ISOLATED_REFUSAL_SECONDS: Final = 15.0
"""A relay node that has lost contact with the Raft majority reports itself as down to replicas for this many seconds,
so that they fail over. Replicas that still connect afterwards may have no better node, and are served.
"""
ISOLATION_RECHECK_SECONDS: Final = 600.0
"""A relay node that remains cut off from the Raft majority repeats its attempt to make replicas fail over at this
interval in seconds, because the other nodes may have formed a majority meanwhile.
"""


class QuorumLossServingPolicy:
    """Decides when a relay node that is cut off from the Raft majority serves replicas, and when it makes them fail
    over to other nodes. `clock` returns the time in seconds.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._since: float | None = None

    def should_serve_replicas(self, *, has_majority: bool) -> bool:
        """Return whether this relay node should serve replicas now. Without a Raft majority, the result is False for
        the first ISOLATED_REFUSAL_SECONDS of every ISOLATION_RECHECK_SECONDS, to make replicas try other nodes.
        """
        if has_majority:
            self._since = None
            return True
        if self._since is None:
            self._since = self._clock()
        return (self._clock() - self._since) % ISOLATION_RECHECK_SECONDS >= ISOLATED_REFUSAL_SECONDS


def iter_listener_addresses(
    state: RelayState, cluster: Cluster, attributes: Mapping[int, MemberAttributes]
) -> Iterator[tuple[Member, Address]]:
    """Yield each relay node whose MySQL listener is started, sorted by name, with the address at which replicas can
    reach it.

    The address that the node advertises in `attributes` is preferred. Otherwise the listen address is used, with a
    wildcard host replaced by the host of the node's Raft peer URL.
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


def iter_removed_listeners(
    state: RelayState, cluster: Cluster, attributes: Mapping[int, MemberAttributes]
) -> Iterator[Address]:
    """Yield the addresses at which removed members had their listeners."""
    for member_id, server in state.servers.items():
        if member_id in cluster or not server.address:
            continue
        address, own = Address.parse(server.address), attributes.get(member_id, MemberAttributes())
        if (advertised := _advertised_address(own, state.channel)) is not None:
            yield Address(host=advertised.host, port=advertised.port or address.port)
        elif address.is_wildcard:
            # The leader that removed the member has not stored its host.
            yield from (Address(host=urlsplit(url).hostname or "", port=address.port) for url in own.admin_urls)
        else:
            yield address


def _advertised_address(attributes: MemberAttributes | None, channel: int) -> Address | None:
    """Return the address that a relay node advertises to replicas of the replication `channel`, or None if it
    advertises none. Port 0 stands for the port on which the node listens.
    """
    for each in attributes.advertised if attributes is not None else ():
        if each.channel == channel:
            return Address.parse(each.address)
    return None


def _is_process_down(status: NodeStatus, member_id: int) -> bool:
    """Return whether another member's kingbus process is known to have ended. Such a member is not reported to replicas
    as expelled, because a connection to it fails at once and the process may be restarted.
    """
    peer = status.peers.get(member_id)
    return peer is not None and peer.facts is not None and peer.facts.is_down


def list_replica_failover_nodes(
    state: RelayState,
    cluster: Cluster,
    status: NodeStatus,
    *,
    attributes: Mapping[int, MemberAttributes],
    neighbours: ReplicaLocationTracker,
    isolation: QuorumLossServingPolicy,
) -> list[ReplicaFailoverNode]:
    """Return the nodes that accept replica connections, each with its address and health as this node sees them.

    A node that cannot store new transactions is marked as leaving if a healthy node exists, so that its replicas move.
    As in Group Replication, an unreachable node is marked as expelled only if this node is part of a majority, because
    the replicas of an isolated node need the other nodes.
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
            is_expelled=has_majority and member.id not in up and not _is_process_down(status, member.id),
            is_leaving=neighbours.is_member_draining_channel(member.id, state.channel),
            replicas=neighbours.replicas(member.id, state.channel),
        )
        for member, address in iter_listener_addresses(state, cluster, attributes)
    }
    stuck = set(filter(neighbours.has_recent_storage_fault, nodes))
    if any(nodes[member].accepts_new_replicas for member in nodes.keys() - stuck):
        nodes |= {member: replace(nodes[member], is_leaving=True) for member in stuck}
    return list(nodes.values())
