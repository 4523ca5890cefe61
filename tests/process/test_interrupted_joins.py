"""Real processes whose join ends after the cluster has added them, before they have a log."""

import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from kingbus.cluster.storage.directory import DataDirectory
from kingbus.cluster.storage.state_store import StateStore
from tests.support.cluster import KingbusCluster, KingbusNode, run_kingbus
from tests.support.scenes.joins import SMALL, member_names, refused
from tests.support.waiting import wait_for

BEFORE_THE_KEY = "cluster.key.new"
BEFORE_THE_IDENTITY = "identity.json.new"
BEFORE_THE_LOG = "log"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[KingbusCluster]:
    with KingbusCluster(tmp_path, count=1, settings=SMALL) as made:
        leader = made.leader()
        wait_for((leader.data_dir / "peer-tls").exists, what="required certificates")
        yield made


def interrupted(cluster: KingbusCluster, where: str, *, token: str = "") -> KingbusNode:
    """A node whose join has ended at a file that it could not create."""
    node = cluster.newcomer("n2")
    node.data_dir.mkdir()
    obstacle = node.data_dir / where
    if where == BEFORE_THE_LOG:
        obstacle.symlink_to(node.directory / "missing")
    else:
        obstacle.mkdir()
    node.launch(via=cluster.nodes[0].admin_url, learner=True, token=token)
    assert node.wait_end() == 1, node.output()
    node.kill9()
    (obstacle.unlink if obstacle.is_symlink() else obstacle.rmdir)()
    assert member_names(cluster) == ["n1", "n2"], node.output()
    assert (node.data_dir / "identity.json").exists() is (where == BEFORE_THE_LOG)
    return node


@pytest.mark.parametrize("where", [BEFORE_THE_KEY, BEFORE_THE_IDENTITY])
def test_run_after_an_interrupted_join_does_not_bootstrap_a_second_cluster(cluster: KingbusCluster, where: str) -> None:
    node = interrupted(cluster, where)
    assert "Repeat kingbus join" in refused(node, via="")

    node.start(via=cluster.nodes[0].admin_url, learner=True)
    cluster.wait_equal()


def test_data_directory_stays_marked_as_joining_when_a_join_retry_is_refused(cluster: KingbusCluster) -> None:
    node = interrupted(cluster, BEFORE_THE_KEY)
    assert "is already a learner" in refused(node, via=cluster.nodes[0].admin_url)
    assert "Repeat kingbus join" in refused(node, via="")


def test_refused_join_leaves_no_data_directory(cluster: KingbusCluster) -> None:
    node = KingbusNode("n1", cluster.nodes[0].directory.parent / "namesake", settings=SMALL)
    assert "n1" in refused(node, via=cluster.nodes[0].admin_url)
    assert not node.data_dir.exists()


class Vanishing(BaseHTTPRequestHandler):
    """The admin API of a member without join tokens, which dies while it adds a node."""

    def do_GET(self) -> None:
        self.answer(200, {"message": "success", "data": {"cluster_id": "7"}})

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["content-length"]))
        if self.path != "/members":
            self.answer(409, {"message": "the members use no TLS"})

    def answer(self, status: int, content: object) -> None:
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps(content).encode())


def test_unanswered_join_keeps_the_data_directory_for_a_retry(tmp_path: Path) -> None:
    """The node cannot know whether it was added."""
    node = KingbusNode("n2", tmp_path / "n2", settings=SMALL)
    with HTTPServer(("127.0.0.1", 0), Vanishing) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            refused(node, via=f"http://127.0.0.1:{server.server_port}")
            assert "Repeat kingbus join" in refused(node, via="")
        finally:
            server.shutdown()
            node.kill9()


def test_accepted_node_finishes_joining_even_if_its_token_is_deleted(cluster: KingbusCluster) -> None:
    """A service repeats the same command at every start."""
    leader = cluster.nodes[0]
    created = leader.ask("POST", "/tokens", {})
    node = interrupted(cluster, BEFORE_THE_LOG, token=created["token"])
    leader.ask("DELETE", "/tokens", {"id": created["id"]})

    node.start(via=leader.admin_url, learner=True, token=created["token"])
    cluster.wait_equal()


def test_interrupted_join_cannot_be_resumed_after_the_node_was_removed(cluster: KingbusCluster) -> None:
    """Its directory has the old id, so it could not start as the new member."""
    node, via = interrupted(cluster, BEFORE_THE_LOG), cluster.nodes[0].admin_url
    left = run_kingbus("leave", "--config", str(node.config_file), "--via", via)
    assert left.returncode == 0, left

    assert "n2 was removed from the cluster" in refused(node, via=via, learner=True)
    assert member_names(cluster) == ["n1"]


def test_storage_repair_refuses_a_data_directory_without_a_raft_log(cluster: KingbusCluster) -> None:
    node, via = interrupted(cluster, BEFORE_THE_LOG), cluster.nodes[0].admin_url
    repair = run_kingbus("storage", "repair", "--data-dir", str(node.data_dir), "--from", via)
    assert (repair.returncode, "has no log" in repair.stderr) == (1, True), repair

    (node.data_dir / "state" / "CURRENT").write_text("MANIFEST-999999\n")
    assert str(node.data_dir / "state") in refused(node, via=via, learner=True)


def test_state_database_left_incomplete_by_a_refused_join_is_rebuilt_at_startup(cluster: KingbusCluster) -> None:
    """A node that is killed while it cleans up after a refusal leaves one."""
    node = cluster.newcomer("n2")
    with DataDirectory.open_or_create(node.data_dir) as directory:
        StateStore.open(directory.rocksdb_path).close()
    for manifest in (node.data_dir / "state").glob("MANIFEST*"):
        manifest.unlink()

    node.start(via=cluster.nodes[0].admin_url, learner=True)
    assert "rebuilding the database" in node.output()
    cluster.wait_equal()
