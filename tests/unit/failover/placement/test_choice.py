"""The moves that spread replicas over the nodes."""

from itertools import product

from kingbus.failover.placement.move import plan_moves
from kingbus.mysql.servers.attachment import choose_next_relay_node, rank_nodes_as_replica_source

LISTENERS = ["a:1", "b:1", "c:1"]


def is_even(used) -> bool:
    counts = [list(used).count(each) for each in LISTENERS]
    return sum(counts) == len(used) and max(counts) - min(counts) <= 1


def test_every_layout_becomes_even_with_the_fewest_moves() -> None:
    for count in range(6):
        even = list(filter(is_even, product(LISTENERS, repeat=count)))
        for used in product([*LISTENERS, "gone:1"], repeat=count):
            attached = {f"{host}:2": listener for host, listener in zip("abcde", used, strict=False)}
            moves = plan_moves(attached, LISTENERS)
            assert is_even((attached | moves).values())
            assert len(moves) == min(sum(map(str.__ne__, used, each, strict=False)) for each in even)


def test_a_replica_prefers_the_node_on_its_own_host() -> None:
    assert plan_moves({"c:2": "b:1", "b:2": "b:1"}, LISTENERS) == {"c:2": "c:1"}
    assert plan_moves({"x:2": "gone:1", "a:2": "gone:1"}, LISTENERS) == {"a:2": "a:1", "x:2": "b:1"}
    assert plan_moves({"a:2": "gone:1"}, []) == {}


def test_a_new_or_stranded_replica_gets_the_least_used_node_that_stays() -> None:
    sources = {"nodes": [{"name": n, "host": n, "port": 1, "up": n != "d", "leader": n == "a"} for n in "abcd"]}
    assert [each["name"] for each in rank_nodes_as_replica_source(sources, {"b": 1})] == list("cabd")
    assert choose_next_relay_node(sources, "x:1", gone={"x:1", "a:1"}, load={"b": 1}).host == "c"
