"""`kingbus cluster await-stop` as the preStop hook of real nodes."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.cluster import KingbusCluster, KingbusNode
from tests.support.waiting import wait_for
from tests.support.world import World


def ask_for_turn(node: KingbusNode) -> dict[str, object]:
    return dict(node.ask("POST", "/cluster/stop-turn"))


def stop_like_a_kubelet(node: KingbusNode) -> str:
    done = node.command("cluster", "await-stop", seconds=180)
    assert done.returncode == 0, done.stderr
    node.stop()
    return done.stdout


def wait_for_obstacle(cluster: KingbusCluster, node: KingbusNode, reason: str) -> None:
    def is_named() -> bool:
        turn = ask_for_turn(node)
        assert not turn["may_stop"], turn
        return turn["reason"] == reason

    wait_for(is_named, what=reason, every=0.2, explain=cluster.logs)


def test_a_node_waits_for_the_one_before_it_and_until_that_is_back(world: World) -> None:
    cluster = world.cluster()
    first, second, _ = cluster.nodes
    assert first.command("cluster", "await-stop").returncode == 0
    wait_for_obstacle(cluster, second, "n1 stops first")
    first.stop()
    cluster.leader()
    wait_for_obstacle(cluster, second, "n1 does not answer")
    assert "it does not answer" in first.command("cluster", "await-stop").stdout
    assert second.command("cluster", "await-stop", "--timeout", "1s").returncode == 1
    first.start()
    stop_like_a_kubelet(second)


@pytest.mark.thorough
@pytest.mark.parametrize("down", [0, 1])
def test_a_cluster_whose_running_nodes_all_want_to_stop_does_so(world: World, down: int) -> None:
    cluster = world.cluster()
    for node in cluster.nodes[:down]:
        node.stop()
    with ThreadPoolExecutor() as pool:
        list(pool.map(stop_like_a_kubelet, cluster.running))


@pytest.mark.thorough
def test_nodes_that_ask_at_once_never_both_get_a_turn(world: World) -> None:
    cluster = world.cluster(count=5)
    with ThreadPoolExecutor() as pool:
        turns = wait_for(
            lambda: sum(bool(each["may_stop"]) for each in pool.map(ask_for_turn, cluster.nodes[:4])), what="a turn"
        )
    assert turns == 1


@pytest.mark.thorough
def test_a_waiting_node_says_so_and_goes_once_the_majority_is_lost_anyway(world: World) -> None:
    cluster = world.cluster()
    first, second, third = cluster.nodes
    first.stop()
    with ThreadPoolExecutor() as pool:
        stopping = pool.submit(stop_like_a_kubelet, second)
        wait_for(
            lambda: "waits for its turn: n1 does not answer" in third.command("status").stdout,
            what="the warning",
            seconds=90,
            every=1,
        )
        third.kill9()
        assert "no leader" in stopping.result()
