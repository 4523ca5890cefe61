"""To which node a replica is told to go."""

import random
from collections import Counter
from dataclasses import replace

import pytest

from kingbus.relay.replicas.nodes.distribution import ReplicaBalancer, plan_replica_moves
from kingbus.relay.sql.source_list import ReplicaFailoverNode

ASKS_SECONDS = 5.0
"""How often a replica asks."""


def node(name: str, *replicas: str, leads: bool = False, is_up: bool = True) -> ReplicaFailoverNode:
    return ReplicaFailoverNode(
        name=name, host=name, port=3390, is_up=is_up, leads=leads, is_asked=False, replicas=replicas
    )


class Estate:
    """Nodes and their replicas; what a node knows of the others is renewed once a second."""

    def __init__(self, nodes: list[ReplicaFailoverNode], *, asked: int) -> None:
        self.nodes = nodes
        self.places = {replica: each.name for each in nodes for replica in each.replicas or ()}
        self._answering = [ReplicaBalancer() for _ in range(asked)]
        self._random = random.Random(len(self.places))

    def load(self) -> list[int]:
        """Replicas of each node, in the order of the nodes."""
        count = Counter(self.places.values())
        return [count[each.name] for each in self.nodes]

    def _told(self) -> list[ReplicaFailoverNode]:
        held: dict[str, list[str]] = {each.name: [] for each in self.nodes}
        for replica, name in self.places.items():
            held[name].append(replica)
        return [replace(each, replicas=held[each.name]) for each in self.nodes]

    def round(self) -> int:
        """Every replica asks once and obeys; how many have moved."""
        replicas = sorted(self.places)
        moved = 0
        self._random.shuffle(replicas)
        for second in range(int(ASKS_SECONDS)):
            nodes = self._told()
            for replica in replicas[second :: int(ASKS_SECONDS)]:
                chosen = self._random.choice(self._answering).preferred_node_for_replica(replica, nodes)
                moved += bool(chosen) and chosen != self.places[replica]
                self.places[replica] = chosen or self.places[replica]
        return moved


@pytest.mark.parametrize("asked", [1, 3])
@pytest.mark.parametrize("count", [1, 2, 7, 20, 100])
def test_replicas_are_spread_evenly_and_then_not_moved_again(count: int, asked: int) -> None:
    """All begin at the leader, as many as there are, whichever node they ask."""
    replicas = [f"r{each}" for each in range(count)]
    estate = Estate([node("n1", *replicas, leads=True), node("n2"), node("n3")], asked=asked)

    rounds = 1
    while estate.round():
        rounds += 1
        assert rounds < 20, estate.load()

    leader, *others = estate.load()
    assert leader == 0
    assert max(others) - min(others) <= 1


def test_replicas_are_moved_off_a_leaving_node_and_avoid_the_leader() -> None:
    """And one replica more than elsewhere is no reason to move."""
    nodes = [node("n1", leads=True), node("n2", "a", "b"), node("n3", "c")]
    assert plan_replica_moves(nodes) == {}
    leaving = [nodes[0], replace(nodes[1], is_leaving=True), nodes[2]]
    assert plan_replica_moves(leaving) == {"a": "n3", "b": "n3"}
    assert plan_replica_moves([nodes[0], leaving[1], node("n3", is_up=False)]) == {"a": "n1", "b": "n1"}
    assert plan_replica_moves([replace(each, is_up=False) for each in nodes]) == {}


def test_rebalancing_moves_replicas_that_share_an_ip_address_together() -> None:
    """Replicas behind one address get one answer, so a difference alone must not move them."""
    nodes = [node("n1", leads=True), node("n2", "same", "same", "same", "b"), node("n3")]
    assert plan_replica_moves(nodes) == {"b": "n3"}
    assert plan_replica_moves([nodes[0], replace(nodes[1], is_leaving=True), nodes[2]]) == {"same": "n3", "b": "n3"}


def test_replicas_are_not_rebalanced_while_a_member_does_not_report_its_replicas() -> None:
    """It runs an earlier version."""
    assert plan_replica_moves([node("n1", "a", "b", "c"), replace(node("n2"), replicas=None)]) == {}
