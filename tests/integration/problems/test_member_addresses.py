"""Members that are cloned, that move, or that cannot reach the leader's address."""

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support import processes
from tests.support.cluster import KingbusCluster, KingbusNode
from tests.support.networks import inside, own_network
from tests.support.problem_drills import Operator, drills
from tests.support.proxy import Proxy
from tests.support.scenes.member_tls import wait_required
from tests.support.waiting import wait_for
from tests.support.world import World


def _listen_at_wildcard(node: KingbusNode) -> None:
    """Only `kingbus join` takes a wildcard. On a member's directory, it restarts the member."""
    url = node.peer_url.replace("127.0.0.1", "0.0.0.0")
    node.configure(peer_url=url, initial_cluster=None, initial_cluster_state=None, initial_cluster_quorum=None)


def _clone(world: World, original: KingbusNode) -> KingbusNode:
    """Copy a stopped node. With a wildcard, the copy takes the recorded address for its own, like a cloned VM."""
    clone = KingbusNode(original.name, world.directory / "clone")
    clone.configure(**world.defaults)
    _listen_at_wildcard(clone)
    shutil.copytree(original.data_dir, clone.data_dir)
    world.started.append(clone)
    return clone


def _record_address(cluster: KingbusCluster, node: KingbusNode, url: str) -> None:
    def is_recorded() -> bool:
        cluster.leader().request("PUT", "/members", {"name": node.name, "new_peer_url": url})
        return any(each["peerURLs"] == [url] for each in node.get("/members"))

    wait_for(is_recorded, what=f"the new address of {node.name}", explain=cluster.logs)


@contextmanager
def _guard_of(node: KingbusNode, log: Path) -> Iterator[None]:
    guard = processes.start_kingbus(
        ["source", "guard", "--as", "guard", "--admin", node.admin_url, "--save-to", str(node.directory)],
        log=log,
        environment={"KINGBUS_TARGET_PASSWORD": "unused"},
    )
    try:
        yield
    finally:
        processes.kill(guard)


def test_a_new_guard_leaves_a_node_that_dies_before_it_has_had_a_leader(world: World) -> None:
    cluster = world.cluster()
    wait_required(cluster)
    cluster.wait_equal()
    first, *others = cluster.nodes
    log = world.directory / "guard.log"
    for node in others:
        node.stop()
    with _guard_of(first, log):
        wait_for(lambda: "the relay:" in log.read_text(), what="a guard without a leader", explain=log.read_text)
        first.stop()
        for node in others:
            node.start()
        wait_for(lambda: "going on with" in log.read_text(), what="another member", explain=log.read_text)


@drills("member-cloned")
def test_a_clone_stops_its_guard_waits_and_the_status_names_the_member(world: World) -> None:
    cluster = world.cluster()
    wait_required(cluster)
    leader, (other, original) = cluster.leader(), cluster.followers()
    original.stop()
    clone = _clone(world, original)
    clone.start(via=leader.admin_url)
    log = world.directory / "guard.log"
    with _guard_of(clone, log):
        wait_for(lambda: "a clone never gets one" in log.read_text(), what="a waiting guard", explain=log.read_text)
        original.start()
        assert clone.wait_end() == 1
        assert f"this node is a clone of the member {original.name}" in clone.output()
        operator = Operator(leader)
        seen = operator.sees("member-cloned", severity="warning")
        assert seen.subject == original.name
        operator.was_told(seen, "disable the services")
        assert "going on with" not in log.read_text()

    cluster.make_leader(other)
    cluster.wait_equal()
    clone.launch(via=leader.admin_url)
    assert clone.wait_end() == 1
    assert "is a clone" in clone.output(), "its log is stale now, but nobody should replace the member"
    # The members keep the warning in memory.
    for node in (leader, other):
        node.stop()
        node.start()
    operator.is_ok()


@pytest.mark.thorough
@drills("member-stuck")
def test_a_member_that_cannot_reach_the_leader_is_reported_until_it_can(world: World) -> None:
    cluster = world.cluster(election_timeout="3s")
    wait_required(cluster)
    behind_nat, stuck = cluster.followers()
    with Proxy("127.0.0.1", int(behind_nat.peer_url.rpartition(":")[2])) as nat:
        _record_address(cluster, behind_nat, f"http://127.0.0.1:{nat.port}")
        behind_nat.stop()
        _listen_at_wildcard(behind_nat)
        behind_nat.start(via=stuck.admin_url)
        cluster.make_leader(behind_nat)
        operator = Operator(behind_nat)
        operator.is_ok()

        stuck.stop()
        nat.is_refusing = True
        stuck.start()
        seen = operator.sees("member-stuck")
        operator.was_told(seen, f"so that {stuck.name} reaches http://127.0.0.1:{nat.port}")
        nat.is_refusing = False
        operator.is_ok()


@pytest.mark.parametrize("peer_tls", ["preferred", pytest.param("disabled", marks=pytest.mark.thorough)])
def test_a_learner_catches_up_after_every_member_has_moved_in_its_absence(world: World, peer_tls: str) -> None:
    cluster = world.cluster(tls={"peer": {"mode": peer_tls}})
    voters, away = list(cluster.nodes), cluster.newcomer("away")
    away.start(via=cluster.leader().admin_url, learner=True)
    cluster.wait_equal()
    away.stop()
    for node in voters:
        _record_address(cluster, node, url := f"http://127.0.0.1:{processes.free_port()}")
        node.stop()
        node.peer_url = url
        node.configure(initial_cluster=",".join(f"{each.name}={each.peer_url}" for each in voters))
        node.start()
        cluster.wait_equal()
    away.peer_url = f"http://127.0.0.1:{processes.free_port()}"
    cluster.leader().set_up("/members", {"name": away.name, "new_peer_url": away.peer_url})
    away.configure(initial_cluster=",".join(f"{each.name}={each.peer_url}" for each in (*voters, away)))
    away.start()
    cluster.wait_equal()


@pytest.mark.thorough
def test_a_node_that_lacks_its_address_is_a_clone_only_if_the_member_answers_there(world: World) -> None:
    with own_network(world.directory, ["original", "clone"]) as (_, hosts), inside(hosts[0]):
        original, clone = (
            KingbusNode(
                "n1",
                world.directory / place,
                program=processes.Program(prefix=("nsenter", f"--target={host}", "--net")),
            )
            for place, host in zip(("original", "clone"), hosts, strict=True)
        )
        for node in (original, clone):
            node.peer_url = "http://10.0.0.1:9696"
            node.configure(**world.defaults, initial_cluster=f"n1={node.peer_url}")
            world.started.append(node)
        original.start()
        cluster = KingbusCluster(world.directory, count=0)
        cluster.nodes.append(original)
        wait_required(cluster)
        original.stop()
        shutil.copytree(original.data_dir, clone.data_dir)
        clone.launch()
        assert clone.wait_end() == 1
        assert "cannot assign requested address" in clone.output()
        assert "is a clone" not in clone.output()

        original.start()
        clone.launch()
        assert clone.wait_end() == 1
        assert "this node is a clone of the member n1" in clone.output()
