"""Spreads replicas evenly over all nodes except the leader.

A replica asks any node for the list of nodes every five seconds, and moves at once. So all nodes
must give the same answers, and no node may send a replica back: the answers depend only on which
replicas are attached where, and as few replicas as possible move.

Among nodes of equal weight all replicas would choose the same node, so each replica gets its own
answer. The replica's query has no uuid. Replicas with the same address, process id and channel, as
in containers, therefore get the same answer and are not spread.
"""

import hashlib
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

from kingbus.sql.source_list import ReplicaFailoverNode


class ReplicaBalancer:
    """Assigns one channel's replicas to nodes, and caches the result until the nodes change."""

    def __init__(self) -> None:
        self._nodes: Sequence[ReplicaFailoverNode] = ()
        self._moves: Mapping[str, str] = {}

    def preferred_node_for_replica(self, replica: str, nodes: Sequence[ReplicaFailoverNode]) -> str:
        """Return the name of the node to which the replica should move, or "" if it may stay."""
        if nodes != self._nodes:
            self._nodes, self._moves = nodes, plan_replica_moves(nodes)
        return self._moves.get(replica, "")


def plan_replica_moves(nodes: Sequence[ReplicaFailoverNode]) -> dict[str, str]:
    """Return the replicas that have to move, each with the name of its new node."""
    can_take = [node for node in nodes if node.accepts_new_replicas]
    takers = [node for node in can_take if not node.leads] or can_take
    if not takers or any(node.replicas is None for node in can_take):
        # Move no replica if no node accepts replicas, or if a node of an earlier version does not
        # report its replicas.
        return {}
    alike = _find_ambiguous_replicas(nodes)
    moving = _sort_by_stable_hash(
        replica for node in nodes if node not in takers for replica in node.replicas or ()
    )
    held = {node.name: len(node.replicas or ()) for node in takers}
    share, left = divmod(sum(held.values()) + len(moving), len(takers))
    # If the replicas cannot be divided evenly, give the remainder to the nodes that already have
    # the most replicas, so that as few as possible move.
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
        # Replicas that cannot be told apart must all be sent to the same node.
        if replica in alike:
            found[replica] = max(
                takers, key=lambda node: _stable_hash(f"{replica} {node.name}")
            ).name
        else:
            found[replica] = max(room, key=lambda name: room[name])
            room[found[replica]] -= 1
    return found


def _find_ambiguous_replicas(nodes: Sequence[ReplicaFailoverNode]) -> set[str]:
    """Return the replicas that cannot be told apart, because they share one address."""
    count = Counter(replica for node in nodes for replica in node.replicas or ())
    return {replica for replica, times in count.items() if times > 1}


def _sort_by_stable_hash(replicas: Iterable[str]) -> list[str]:
    """Sort the replicas into an order that is the same on all nodes."""
    return sorted(replicas, key=_stable_hash)


def _stable_hash(text: str) -> bytes:
    return hashlib.blake2s(text.encode(), digest_size=8).digest()
