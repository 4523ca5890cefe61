"""Two of three nodes lose their data and found the cluster again, with the same id and key."""

import shutil
from pathlib import Path

from kingbus.base.security.secrets import ClusterKeyring
from tests.support.cluster import KingbusCluster, KingbusNode, run_kingbus
from tests.support.doctor import found
from tests.support.waiting import wait_for


def user_names(node: KingbusNode) -> list[str]:
    return [each["name"] for each in node.get("/users")]


def wait_refused(*nodes: KingbusNode) -> None:
    wait_for(
        lambda: all("the logs differ" in node.output() for node in nodes),
        what="the refusals",
        seconds=60,
        explain=lambda: [node.output() for node in nodes],
    )


def test_survivor_keeps_its_log_beside_an_empty_cluster_and_can_be_recovered(tmp_path: Path) -> None:
    """It returns at once, usually before the empty cluster has logged its random number."""
    key = tmp_path / "key"
    ClusterKeyring.generate_random_key().store(key)
    settings = {"cluster-key-file": str(key), "reserve-data-size": "64MB", "segment-size": "16MB"}
    settings["initial-cluster-quorum"] = "majority"
    # As in a bundle. In this mode the empty nodes have valid certificates from their start.
    tls = {"tls": {"peer": {"mode": "required"}}}
    with KingbusCluster(tmp_path / "nodes", settings={**settings, **tls}) as cluster:
        wait_for(lambda: all(node.metric("kingbus_peer_tls_required") for node in cluster), what="TLS")
        cluster.start_listeners()
        cluster.wait_equal()
        survivor, *wiped = cluster.nodes
        users = user_names(survivor)
        assert users
        for node in cluster:
            node.kill9()
        recover = ("storage", "recover", "--force-new-cluster", "--data-dir", str(survivor.data_dir))
        recover += ("--cluster-key-file", str(key))
        before = run_kingbus(*recover).stdout
        assert "Last index" in before
        for node in wiped:
            shutil.rmtree(node.data_dir)
            node.start()
        leader = cluster.leader()

        survivor.start()
        wait_refused(survivor, leader)
        assert not survivor.status()["leader"]
        wait_refused(*wiped)
        wait_for(lambda: "another log" in found(survivor).get("node-cut-off", ""), what="the survivor's finding")
        assert "another log" in found(leader)["member-silent"]
        for node in (survivor, leader):
            wait_for(lambda node=node: "the log of n1 has" in found(node).get("logs-differ", ""), what="the contents")
            assert "'A cluster founded twice'" in " ".join(node.command("status").stdout.split())

        for node in wiped:
            node.kill9()
            shutil.rmtree(node.data_dir)
        survivor.stop()
        assert run_kingbus(*recover).stdout == before
        done = run_kingbus(*recover, "--yes-i-am", survivor.name)
        assert done.returncode == 0, done
        survivor.start()
        cluster.leader()
        for node in wiped:
            node.start(via=survivor.admin_url)
            cluster.wait_voter(node.name)
        cluster.wait_equal()
        assert [user_names(node) for node in cluster] == [users] * 3
