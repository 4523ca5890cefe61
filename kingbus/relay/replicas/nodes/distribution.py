"""Distributes replicas evenly over all relay nodes except the Raft leader.

A replica with MySQL's asynchronous connection failover asks its node for the list of nodes every five seconds, and
moves to the best one at once. To avoid moving back and forth, all nodes compute the same assignment, only from which
replicas are connected where, and move as few replicas as possible.

Each replica gets its own list, because with equal weights all would choose the same node. The query carries no UUID, so
replicas with the same address, process id and channel, as in containers, get the same list and are not spread.
"""

import hashlib
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

from kingbus.relay.sql.source_list import ReplicaFailoverNode


class ReplicaBalancer:
    """Decides to which relay node each replica of one replication channel should connect, to balance the load. The
    assignment is cached until the nodes or their replicas change.
    """

    def __init__(self) -> None:
        self._nodes: Sequence[ReplicaFailoverNode] = ()
        self._moves: Mapping[str, str] = {}

    def preferred_node_for_replica(self, replica: str, nodes: Sequence[ReplicaFailoverNode]) -> str:
        """Return the name of the relay node to which `replica` should reconnect to balance the load, or "" if it should
        stay on its current node.
        """
        if nodes != self._nodes:
            self._nodes, self._moves = nodes, plan_replica_moves(nodes)
        return self._moves.get(replica, "")


def plan_replica_moves(nodes: Sequence[ReplicaFailoverNode]) -> dict[str, str]:
    """Compute which replicas must reconnect so that they are spread evenly over the relay nodes, sparing the Raft
    leader if possible. Return a map from each such replica to the name of its new node.
    """
    can_take = [node for node in nodes if node.accepts_new_replicas]
    takers = [node for node in can_take if not node.leads] or can_take
    if not takers or any(node.replicas is None for node in can_take):
        # Move no replica if no relay node accepts replicas, or if a node has not reported its replicas, so that the
        # load is unknown.
        return {}
    alike = _find_ambiguous_replicas(nodes)
    moving = _sort_by_stable_hash(replica for node in nodes if node not in takers for replica in node.replicas or ())
    held = {node.name: len(node.replicas or ()) for node in takers}
    share, left = divmod(sum(held.values()) + len(moving), len(takers))
    # If the replicas cannot be divided evenly, give the remainder to the nodes that already have the most replicas, so
    # that as few as possible move.
    order = sorted(takers, key=lambda node: (-held[node.name], node.name))
    room = {}
    for place, node in enumerate(order):
        room[node.name] = share + (place < left) - held[node.name]
        if room[node.name] < 0:
            may_go = _sort_by_stable_hash(set(node.replicas or ()) - alike)[: -room[node.name]]
            room[node.name] += len(may_go)
            moving += may_go
    found = {}
    for replica in moving:
        # Several replicas share this identifier and will all get the same answer, so pick their relay node by a hash
        # instead of by free capacity.
        if replica in alike:
            found[replica] = max(takers, key=lambda node: _stable_hash(f"{replica} {node.name}")).name
        else:
            found[replica] = max(room, key=lambda name: room[name])
            room[found[replica]] -= 1
    return found


def _find_ambiguous_replicas(nodes: Sequence[ReplicaFailoverNode]) -> set[str]:
    """Return the replica identifiers that occur more than once across the relay nodes, as when replicas in containers
    have the same address and process id.
    """
    count = Counter(replica for node in nodes for replica in node.replicas or ())
    return {replica for replica, times in count.items() if times > 1}


def _sort_by_stable_hash(replicas: Iterable[str]) -> list[str]:
    """Sort replica identifiers by a hash that is the same on every relay node, so that all nodes choose the same
    replicas to move.
    """
    return sorted(replicas, key=_stable_hash)


def _stable_hash(text: str) -> bytes:
    return hashlib.blake2s(text.encode(), digest_size=8).digest()
