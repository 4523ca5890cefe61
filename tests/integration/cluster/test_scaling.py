"""Nodes with `apply-changes` grow and shrink their cluster as the pods of a StatefulSet do."""

import re
import shutil

import pytest

from kingbus.base.security.secrets import ClusterKeyring
from tests.support import processes
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusCluster, KingbusNode
from tests.support.installations import MYSQL_80, release
from tests.support.pods import prepare_pods, start_pods, wait_for_voters
from tests.support.raw_reader import RawReader
from tests.support.relayed_files import wait_for_end
from tests.support.waiting import wait_for
from tests.support.world import World


def keep(cluster: KingbusCluster, count: int, *, via: KingbusNode) -> None:
    done = via.command("member", "keep", *(each.name for each in cluster.nodes[:count]), seconds=120)
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize(
    ("few", "many"),
    [(1, 2), *(pytest.param(*each, marks=pytest.mark.thorough) for each in [(1, 3), (3, 5), (3, 7)])],
)
def test_the_cluster_grows_shrinks_and_grows_again_on_the_old_volumes(world: World, few: int, many: int) -> None:
    cluster = prepare_pods(world, many)
    first, added = cluster.nodes[:few], cluster.nodes[few:]
    start_pods(cluster, first, replicas=few)
    wait_for_voters(cluster, few)
    start_pods(cluster, added, replicas=many)
    before = wait_for_voters(cluster, many)

    cluster.make_leader(added[0])
    keep(cluster, few, via=added[0])
    keep(cluster, few, via=first[0])
    for pod in added:
        assert pod.wait_end() == 0
        pod.launch()
    for pod in added:
        assert pod.wait_end(seconds=60) == 1
        assert "delete its pod" in pod.output()
    wait_for_voters(cluster, few)

    start_pods(cluster, added, replicas=many)
    after = wait_for_voters(cluster, many)
    assert {name for name in after if after[name] != before[name]} == {pod.name for pod in added}


@pytest.mark.thorough
def test_new_pods_found_no_cluster_while_the_only_member_is_down(world: World) -> None:
    cluster = prepare_pods(world, 3)
    first, *added = cluster.nodes
    start_pods(cluster, [first], replicas=1)
    wait_for_voters(cluster, 1)
    first.stop()
    start_pods(cluster, added, replicas=3)
    for pod in added:
        pod.wait_output("waits for the other founders: n1 does not answer")
    start_pods(cluster, [first], replicas=3)
    wait_for_voters(cluster, 3)


@pytest.mark.thorough
def test_waiting_founders_take_up_a_shorter_list(world: World) -> None:
    cluster = prepare_pods(world, 3)
    first = cluster.nodes[0]
    start_pods(cluster, [first], replicas=3)
    first.wait_output("waits for the other founders")
    first.configure(initial_cluster=f"{first.name}={first.peer_url}")
    first.write_config()
    wait_for_voters(cluster, 1)


@pytest.mark.thorough
def test_members_that_were_removed_while_down_or_empty_return_only_in_new_pods(world: World) -> None:
    cluster = prepare_pods(world, 5)
    *_, down, emptied = cluster.nodes
    start_pods(cluster, cluster.nodes, replicas=5)
    wait_for_voters(cluster, 5)
    wait_for((down.data_dir / "config-time").exists, what="the node's note of its file")
    down.stop()
    emptied.stop()
    shutil.rmtree(emptied.data_dir)
    start_pods(cluster, [emptied], replicas=5)
    emptied.wait_output("waits for its data or for its replacement")

    refused = cluster.nodes[0].command("member", "keep", "n1", "n2", "n5")
    assert refused.returncode == 1
    assert "kingbus member replace n5" in refused.stderr
    assert len(cluster.nodes[0].get("/members")) == 5

    keep(cluster, 3, via=cluster.nodes[0])
    emptied.wait_output("waits to be added")
    down.launch()
    down.wait_end(seconds=60)
    wait_for_voters(cluster, 3)

    emptied.stop()
    start_pods(cluster, [down, emptied], replicas=5)
    wait_for_voters(cluster, 5)


@pytest.mark.thorough
def test_a_member_that_was_scaled_away_before_its_removal_returns_at_its_first_start(world: World) -> None:
    cluster = prepare_pods(world, 3)
    start_pods(cluster, cluster.nodes, replicas=3)
    wait_for_voters(cluster, 3)
    cluster.nodes[2].stop()
    keep(cluster, 2, via=cluster.nodes[0])
    start_pods(cluster, cluster.nodes[2:], replicas=3)
    wait_for_voters(cluster, 3)


@pytest.mark.thorough
def test_a_voter_that_returns_after_a_recovery_keeps_its_log(world: World) -> None:
    """It may have the only copy of the last commits."""
    cluster = prepare_pods(world, 3)
    last, returning, lost = cluster.nodes
    start_pods(cluster, cluster.nodes, replicas=3)
    wait_for_voters(cluster, 3)
    returning.kill9()
    lost.kill9()
    words = ("storage", "recover", "--force-new-cluster", "--pause-node", "--yes-i-am", last.name)
    done = last.command(*words, "--data-dir", str(last.data_dir))
    assert done.returncode == 0, done.stderr
    wait_for_voters(cluster, 1)

    segments = set(returning.data_dir.glob("log/*.segment"))
    start_pods(cluster, [returning], replicas=3)
    assert returning.wait_end(seconds=60) == 1
    assert "keeps its old data" in returning.output()
    assert segments
    assert all(each.exists() for each in segments)
    shutil.rmtree(returning.data_dir)
    start_pods(cluster, [returning], replicas=3)
    wait_for_voters(cluster, 2)


@pytest.mark.thorough
def test_pods_join_while_a_rotation_of_the_key_is_due_and_after_it(world: World) -> None:
    cluster = prepare_pods(world, 3)
    first, second, third = cluster.nodes
    start_pods(cluster, [first], replicas=1)
    wait_for_voters(cluster, 1)
    key = world.directory / "cluster.key"
    ClusterKeyring.generate_random_key().with_decrypt_only_key(ClusterKeyring.load(key)).store(key)
    start_pods(cluster, [second], replicas=2)
    wait_for_voters(cluster, 2)
    assert first.command("config", "reload").returncode == 0
    wait_for(lambda: first.command("key", "rotate").returncode == 0, what="the rotation", explain=cluster.logs)
    start_pods(cluster, [third], replicas=3)
    wait_for_voters(cluster, 3)


@pytest.mark.thorough
def test_the_first_pod_is_not_called_a_lone_founder_once_its_file_lists_the_others(world: World) -> None:
    cluster = prepare_pods(world, 2)
    first, second = cluster.nodes
    first.configure(source={"addr": f"127.0.0.1:{processes.free_port()}", "user": "repl"})
    start_pods(cluster, [first], replicas=1)
    wait_for_voters(cluster, 1)
    start_pods(cluster, [second], replicas=2)
    wait_for_voters(cluster, 2)

    def is_warning() -> bool:
        return any(each["code"] == "founds-alone" for each in first.status()["problems"])

    assert is_warning()
    first.configure(initial_cluster=",".join(f"{each.name}={each.peer_url}" for each in cluster))
    first.write_config()
    wait_for(lambda: not is_warning(), what="the warning's end")


@pytest.mark.mysql
@pytest.mark.thorough
def test_no_replica_is_sent_to_a_member_that_is_removed_next(world: World) -> None:
    source, cluster = world.relayed(release(MYSQL_80))
    wait_for_end(cluster, source)
    kept, *leaving = cluster.nodes
    login = {"user": LISTENER_USER, "password": LISTENER_PASSWORD}
    with (
        RawReader(port=leaving[0].listen_port, server_id=11, **login) as one,
        RawReader(port=leaving[1].listen_port, server_id=12, **login) as other,
    ):
        wait_for(lambda: one.seen.heartbeats and other.seen.heartbeats, what="both readers")
        done = kept.command("member", "keep", kept.name, seconds=120)
    assert done.returncode == 0, done.stderr
    assert set(re.findall(r"SOURCE_PORT=(\d+)", done.stdout + done.stderr)) == {str(kept.listen_port)}
