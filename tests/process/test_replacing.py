"""`kingbus member replace NAME`: a node comes back empty, with the configuration that it had."""

import json
import shutil
from pathlib import Path

import httpx
import pytest
import trio

from kingbus.admin.keys.cluster_key import CLUSTER_KEY_RPC_METHOD
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.cluster.node.discovery import fetch_cluster_info
from kingbus.daemon.tls.peer_tls import PeerTlsConnector
from kingbus.transport.call import call_url, stranger_hello
from tests.support.cluster import KingbusCluster, KingbusNode
from tests.support.processes import free_port
from tests.support.waiting import wait_for

SMALL = {"reserve-data-size": "64MB", "segment-size": "16MB"}


def wait_closed(cluster: KingbusCluster) -> None:
    """Until all members have announced themselves, and need certificates."""
    for node in cluster.running:
        wait_for((node.data_dir / "peer-tls").exists, what="certificates", explain=cluster.logs)


def lose(node: KingbusNode) -> None:
    node.kill9()
    shutil.rmtree(node.data_dir)


def refused(node: KingbusNode) -> str:
    node.launch()
    node.wait_output("has taken part in the cluster before")
    assert not node.data_dir.exists()
    node.kill9()
    return node.output()


def replace(cluster: KingbusCluster, node: KingbusNode, *options: str) -> str:
    """Returns the new id."""
    done = cluster.leader().command("member", "replace", node.name, *options)
    assert done.returncode == 0, done.stderr
    return str(cluster.wait_member(node.name)["Id"])


async def key_status(url: str, name: str, member_id: int) -> int:
    """The answer to a request for the key from a node that is not at the member's peer URL."""
    dial, hello = PeerTlsConnector(None).dial, stranger_hello()
    hello.cluster_id = (await fetch_cluster_info(url, name=name, dial=dial)).cluster.cluster_id
    hello.sender = member_id
    reply = await call_url(url, CLUSTER_KEY_RPC_METHOD, b"secret", timeout_seconds=20, hello=hello, dial=dial)
    return reply.status


def comes_back(cluster: KingbusCluster, node: KingbusNode, member_id: str, **how: str) -> None:
    assert node.start(via=how.get("via", ""), token=how.get("token", ""))["id"] == member_id
    assert cluster.wait_voter(node.name)["Id"] == member_id
    cluster.wait_equal()
    assert len({each["cluster_id"] for each in cluster.states()}) == 1


@pytest.mark.thorough
def test_node_using_a_shared_config_file_rejoins_after_member_replacement(tmp_path: Path) -> None:
    """Refused before the command, a voter with a new id after it, with its listener and users."""
    with KingbusCluster(tmp_path, settings=SMALL) as cluster:
        node, password = cluster.nodes[0], tmp_path / "password"
        wait_closed(cluster)
        old = cluster.wait_member(node.name)["Id"]
        node.start_listener()
        listener = node.listener_status()
        early = cluster.leader().request("POST", "/members/replace", {"name": node.name})
        assert (early.status, "n1 is up" in early.message) == (409, True)

        node.kill9()
        node.data_dir.rename(tmp_path / "old")
        # The log has precedence over this, as it had for the old member.
        password.write_text("a password that is long enough")
        elsewhere = f"127.0.0.1:{free_port()}"
        node.configure(server={"addr": elsewhere, "user": "u", "password-file": str(password)})
        assert "kingbus member replace n1" in refused(node)
        new = replace(cluster, node)
        assert new != old
        assert replace(cluster, node) == new
        problems = json.loads(cluster.leader().command("status", "--json").stdout)["problems"]
        assert ("member-down", node.name) in {(each["code"], each["subject"]) for each in problems}
        for each in cluster.running:
            assert trio.run(key_status, each.peer_url, node.name, int(new, 16)) == 403

        node.configure(data_dir=str(tmp_path / "old"))
        node.launch()
        assert node.wait_end() == 0
        assert f"empty {tmp_path / 'old'} and start it again" in node.output()
        node.kill9()

        node.configure(data_dir=str(node.data_dir))
        comes_back(cluster, node, new)
        wait_for(
            lambda: node.listener_status()["addr"] == listener["addr"],
            what="the listener of the old member",
            explain=cluster.logs,
        )


@pytest.mark.thorough
@pytest.mark.parametrize("order", ["started-first", "replaced-first", "restarted-alone"])
def test_member_can_be_replaced_after_its_new_node_was_started_while_peers_were_down(
    tmp_path: Path, order: str
) -> None:
    """It begins no log under the old id, and joins without a restart."""
    with KingbusCluster(tmp_path, settings=SMALL) as cluster:
        node, *others = cluster.nodes
        wait_closed(cluster)
        old = node.status()["id"]
        lose(node)
        if order == "replaced-first":
            replace(cluster, node)
        for each in others:
            each.kill9()
        node.start()
        if order == "restarted-alone":
            assert not node.data_dir.exists()
            node.stop()
            node.start()
        for each in others:
            each.start()
        if order != "replaced-first":
            node.wait_output("run this at another member")
            others[0].ask("POST", "/members/replace", {"name": node.name})
        assert cluster.wait_voter(node.name)["Id"] != old
        cluster.wait_equal()


@pytest.mark.thorough
@pytest.mark.parametrize("has_key_file", [False, True])
def test_replaced_nodes_with_no_configured_peers_rejoin_the_existing_cluster(
    tmp_path: Path, has_key_file: bool
) -> None:
    """The first node, and one that joined by token: neither starts a cluster of its own."""
    settings: dict[str, object] = {**SMALL}
    if has_key_file:
        ClusterKeyring.generate_random_key().store(tmp_path / "key")
        settings |= {"cluster-key-file": str(tmp_path / "key"), "tls": {"peer": {"mode": "required"}}}
    with KingbusCluster(tmp_path, count=1, settings=settings) as cluster:
        first, tokens = cluster.nodes[0], {}
        for name in ("n2", "n3"):
            tokens[name] = first.command("token", "create").stdout.split()[0]
            cluster.newcomer(name).start(via=first.admin_url, token=tokens[name])
            cluster.wait_voter(name)
        wait_closed(cluster)
        _, second, third = cluster.nodes
        for node in (first, second):
            wait_for(
                lambda: all(each["version"] for each in cluster.leader().get("/members")),
                what="all to announce themselves",
                tolerate=(httpx.HTTPError,),
            )
            lose(node)
            assert f"kingbus member replace {node.name}" in refused(node)
            comes_back(cluster, node, replace(cluster, node))

        # Started as at first, with its used token; and after a removal.
        lose(third)
        cluster.leader().ask("DELETE", "/members", {"name": third.name})
        unknown = cluster.leader().command("member", "replace", third.name)
        assert (unknown.returncode, "--peer-url" in unknown.stderr) == (1, True)
        done = cluster.leader().command("member", "replace", third.name, "--peer-url", third.peer_url)
        assert (done.returncode, "It has no listener" in done.stderr) == (0, True)
        new = str(cluster.wait_member(third.name)["Id"])
        comes_back(cluster, third, new, via=first.admin_url, token=tokens[third.name])
        wait_for(lambda: cluster.wait_member(third.name)["adminURLs"] == [third.admin_url], what="its admin URL")

        # Without a majority the command is refused, and the empty node too.
        second.kill9()
        lose(third)
        assert first.command("member", "replace", third.name).returncode == 1
        assert "has taken part" in refused(third)
        assert len(first.get("/members")) == 3
