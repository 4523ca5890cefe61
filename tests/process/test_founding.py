"""Empty nodes beside a silent founder, an archive, a late volume, and the marker files of older versions."""

import re
import shlex
import shutil

import pytest

from tests.support.cluster import KingbusCluster
from tests.support.waiting import wait_for

SMALL = {"reserve-data-size": "64MB", "segment-size": "16MB"}


@pytest.fixture
def cluster(tmp_path):
    made = KingbusCluster(tmp_path, settings=SMALL)
    yield made
    made.__exit__()


def wait_announced(cluster):
    for node in cluster:
        wait_for((node.data_dir / "peer-tls").exists, what="all members in the log", explain=cluster.logs)


def test_founders_wait_for_the_last_one_and_a_late_volume_is_taken_up(cluster):
    *early, last = cluster.nodes
    for node in early:
        node.launch()
    for node in early:
        node.wait_output(f"n3 does not answer at {last.peer_url}")
        assert not node.data_dir.exists()
    cluster.start()
    wait_announced(cluster)

    member_id = last.status()["id"]
    last.kill9()
    volume = last.data_dir.rename(last.directory / "volume")
    last.data_dir.mkdir()
    last.launch()
    last.wait_output("has taken part in the cluster before")
    assert list(last.data_dir.iterdir()) == []
    volume.rename(last.data_dir)
    cluster.leader(seconds=60)
    cluster.wait_equal()
    assert last.status()["id"] == member_id
    assert last.output().count("ready name=") == 1


def test_a_node_that_starts_before_member_add_joins_after_the_printed_command(tmp_path):
    with KingbusCluster(tmp_path, count=1, settings=SMALL) as cluster:
        first, node = cluster.nodes[0], cluster.newcomer("n2")
        node.configure(initial_cluster=f"n1={first.peer_url},n2={node.peer_url}", initial_cluster_state="existing")
        node.launch()
        command = re.search(r"kingbus (member add .*:\d+)", node.wait_output("kingbus member add"))[1]
        done = first.command(*shlex.split(command))
        assert done.returncode == 0, done.stderr
        cluster.leader(seconds=60)
        cluster.wait_equal()
        assert cluster.wait_voter("n2")["Id"] == node.status()["id"]


def test_an_archive_that_is_missing_or_of_an_earlier_cluster_stops_the_founding(cluster, tmp_path):
    node, archive = cluster.nodes[0], tmp_path / "archive"
    node.configure(initial_cluster=None, archive={"to": str(archive)})
    node.launch()
    node.wait_output("cannot be read")
    archive.mkdir()
    wait_for(lambda: any(archive.glob("backups/*.json")), what="the list of backups", seconds=60, explain=cluster.logs)

    node.kill9()
    shutil.rmtree(node.data_dir)
    before = sorted(archive.rglob("*"))
    node.configure(initial_cluster_quorum="majority")
    node.launch()
    node.wait_output("belongs to an earlier cluster")
    assert (sorted(archive.rglob("*")), node.data_dir.exists()) == (before, False)


def test_directories_with_the_markers_of_older_versions_open(cluster):
    cluster.start()
    wait_announced(cluster)
    node = cluster.followers()[0]
    member_id = node.status()["id"]
    node.stop()
    (node.data_dir / "unconfirmed").touch()
    assert node.start()["id"] == member_id
    cluster.wait_equal()

    node.stop()
    (node.data_dir / "forgot.json").write_text("{}")
    node.launch()
    assert node.wait_end() == 1
    assert f"kingbus member replace {node.name}" in node.output()
    cluster.leader().ask("POST", "/members/replace", {"name": node.name})
    node.start()
    assert cluster.wait_voter(node.name)["Id"] != member_id


def test_nodes_that_were_wiped_one_by_one_found_a_cluster_after_the_advised_restart(cluster):
    cluster.start()
    wait_announced(cluster)
    *early, last = cluster.nodes
    for node in cluster:
        assert not any("afresh" in each.output() for each in cluster)
        node.kill9()
        shutil.rmtree(node.data_dir)
        node.launch()
        if node is not last:
            node.wait_output("has taken part in the cluster before")
    for node in cluster:
        node.wait_output("start afresh with an empty log: restart all nodes")
    assert "restart all nodes" in last.command("status").stdout
    for node in early:
        node.kill9()
        node.launch()
    cluster.leader(seconds=60)
