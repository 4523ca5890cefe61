"""Members that were away while the keys of the cluster changed, and what else happens that day."""

import os
import shutil
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kingbus.base.security.authority import TRUSTED_FUTURE_CA_GENERATIONS
from kingbus.base.security.secrets import ClusterKeyring
from tests.support.cluster import KingbusCluster, KingbusNode
from tests.support.waiting import wait_for

SMALL = {"reserve-data-size": "64MB", "segment-size": "16MB"}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KingbusCluster]:
    """Nobody gets in without a certificate. After each test, all of its nodes run."""
    with KingbusCluster(tmp_path_factory.mktemp("cluster"), settings=SMALL) as made:
        for node in made:
            wait_for(
                lambda node=node: node.metric("kingbus_peer_tls_required") == 1,
                what=f"{node.name} to require certificates",
                explain=made.logs,
            )
        yield made


def rotate(node: KingbusNode, what: str) -> None:
    """Once the change before is complete."""
    wait_for(
        lambda: node.request("POST", f"/cluster/{what}/rotate").status == 200,
        what=f"another {what}",
        explain=lambda: node.request("POST", f"/cluster/{what}/rotate"),
    )


def join(cluster: KingbusCluster, name: str) -> None:
    """A new node, with a token."""
    leader = cluster.leader()
    made = leader.command("token", "create", "--learner")
    assert made.returncode == 0, made.stderr
    cluster.newcomer(name).start(via=leader.admin_url, token=made.stdout.strip())


def test_api_request_is_applied_exactly_once_by_the_new_leader_if_the_old_leader_hangs(cluster: KingbusCluster) -> None:
    """What was asked for is done by the next one, and once."""

    def ask(method: str, path: str, body: object = None) -> Any:
        leader, other = cluster.leader(), cluster.followers()[0]
        os.kill(leader.pid, signal.SIGSTOP)
        try:
            return other.ask(method, path, body)
        finally:
            os.kill(leader.pid, signal.SIGCONT)
            cluster.wait_equal()

    assert ask("POST", "/users", {"name": "ana", "role": "read"})["password"]
    generation = ask("POST", "/cluster/ca/rotate")["generation"]
    assert cluster.leader().ask("POST", "/cluster/ca/rotate")["generation"] == generation + 1
    changed = ask("POST", "/cluster/key/rotate")["key_id"]
    rotate(cluster.leader(), "ca")
    for node in cluster:
        keys = ClusterKeyring.load(node.data_dir / "cluster.key")
        assert keys.key_id == changed
    assert [each["name"] for each in cluster.leader().get("/users")] == ["ana"]


def test_node_refuses_to_start_from_a_stale_copy_of_its_data_directory(cluster: KingbusCluster, tmp_path: Path) -> None:
    """Whatever has changed since: the member has promised more than the copy knows."""
    node, copy = cluster.followers()[0], tmp_path / "copy"
    node.kill9()
    shutil.copytree(node.data_dir, copy)
    node.start()
    for what in ("ca", "key"):
        cluster.wait_equal()
        rotate(cluster.leader(), what)
        cluster.wait_equal()
        node.kill9()
        node.data_dir.rename(tmp_path / f"aside-{what}")
        shutil.copytree(copy, node.data_dir)
        node.launch()
        assert node.wait_end() == 1, node.output()
        assert "this member has acknowledged" in node.output().splitlines()[-1]
        node.kill9()
        shutil.rmtree(node.data_dir)
        (tmp_path / f"aside-{what}").rename(node.data_dir)
        node.start()


def test_a_member_that_was_down_during_key_rotations_rejoins(cluster: KingbusCluster) -> None:
    """Also if the others were restarted meanwhile, one after the other and all at once, if somebody has joined, and
    after many changes. New nodes can join at any time.
    """
    rotate(cluster.leader(), "ca")  # possible once no change waits for a member any more
    away = cluster.followers()[0]
    away.kill9()
    rotate(cluster.leader(), "key")
    leader = cluster.leader()
    for node in [*cluster.followers(), leader]:
        node.kill9()
        node.start()
        cluster.leader()
    join(cluster, "n4")
    away.start()
    cluster.wait_equal()
    rotate(cluster.leader(), "ca")

    away.kill9()
    for _ in range(TRUSTED_FUTURE_CA_GENERATIONS + 1):
        rotate(cluster.leader(), "ca")
    for node in cluster.running:
        node.kill9()
    cluster.start()
    join(cluster, "n5")
    cluster.wait_equal()
