"""A real node under the probes of Docker and Kubernetes, and on a volume of a pod."""

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import httpx
import pytest

from kingbus.base.errors import KingbusError
from kingbus.base.security.authority import ClusterCertificateAuthority
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.cli.common.any_member import ClusterConnection
from kingbus.cli.common.logins import fetch_cluster_identity
from kingbus.cluster.storage.errors import DirectoryInUseError
from kingbus.cluster.storage.pause import pause_node
from tests.support import processes, skips
from tests.support.cluster import KingbusCluster, KingbusNode
from tests.support.installations import REPOSITORY
from tests.support.networks import BRIDGE_PROBE, inside, own_network
from tests.support.pod_volumes import apply_fs_group
from tests.support.waiting import wait_for


@pytest.fixture
def node(tmp_path: Path) -> Iterator[KingbusNode]:
    made = KingbusNode("n1", tmp_path / "n1")
    yield made
    made.kill9()


def run_health_check(config_file: Path, *, default_port: int = 2728) -> int:
    """Run the Dockerfile's health check, and return its exit status."""
    dockerfile = (REPOSITORY / "Dockerfile").read_text()
    (words,) = re.findall(r"HEALTHCHECK .*\\\n\s+CMD (\[.*\])", dockerfile)
    words = words.replace("2728", str(default_port))
    program, *arguments = json.loads(words.replace("/etc/kingbus/kingbus.yaml", str(config_file)))
    assert program == "python"
    return subprocess.run([sys.executable, *arguments], timeout=60).returncode


def test_docker_healthcheck_succeeds_only_while_the_node_responds(node: KingbusNode) -> None:
    """The check needs no leader and no configuration file. Other probes may use any host name."""
    missing = node.directory / "missing.yaml"
    node.configure(initial_cluster=f"n1={node.peer_url},n2=http://127.0.0.1:1")
    node.start()
    assert run_health_check(missing, default_port=node.metrics_port) == 0
    by_name = [
        httpx.get(f"{url}/health", headers={"Host": "node1.example"}, trust_env=False)
        for url in (f"http://127.0.0.1:{node.metrics_port}", node.admin_url)
    ]
    assert [each.status_code for each in by_name] == [200, 200]
    node.kill9()
    assert run_health_check(missing, default_port=node.metrics_port) == 1


@pytest.mark.parametrize("needs_certificate", [False, True])
def test_with_https_only_the_probes_are_answered_over_plain_http(node: KingbusNode, needs_certificate: bool) -> None:
    node.admin_url = node.admin_url.replace("http:", "https:")
    node.configure(metrics_addr=f"0.0.0.0:{node.metrics_port}")
    if needs_certificate:
        key, file = ClusterKeyring.generate_random_key(), node.directory / "clients.pem"
        file.write_text(ClusterCertificateAuthority.derive_from_cluster_key(key).certificate())
        node.configure(tls={"admin": {"client-ca": str(file)}})
    node.start()
    assert run_health_check(node.config_file, default_port=processes.free_port()) == 0

    address = f"127.0.0.1:{node.metrics_port}"
    with httpx.Client(base_url=f"http://{address}", verify=False, trust_env=False) as client:
        wait_for(lambda: client.get("/ready").status_code == 200, what="readiness")
        for path in ("/metrics", "/primary/db:3306", "/cluster"):
            assert client.get("/health").status_code == 200
            refused = client.get(path)
            assert (refused.status_code, "uses HTTPS" in refused.text) == (400, True)
        if needs_certificate:
            with pytest.raises(httpx.TransportError):
                client.get(f"https://{address}/metrics")
        else:
            assert client.get(f"https://{address}/metrics").status_code == 200


def test_node_and_stored_login_work_after_fs_group_has_changed_the_volume(node: KingbusNode) -> None:
    """In the image, the home directory with the stored logins is the data directory."""
    logins = {"KINGBUS_LOGINS": str(node.data_dir / ".config/kingbus/logins.json")}

    def succeeds(*words: str) -> bool:
        return processes.run_kingbus(words, environment=logins, seconds=60).returncode == 0

    node.admin_url = node.admin_url.replace("http:", "https:")
    node.start()
    wait_for(lambda: succeeds("login", "--config", str(node.config_file)), what="a login")
    assert node.stop() == 0

    apply_fs_group(node.data_dir, os.getegid())
    assert succeeds("config", "check", str(node.config_file))
    node.start()
    wait_for(lambda: succeeds("status", "--check"), what="a healthy cluster")


def test_scrub_compares_members_whose_admin_urls_lead_nowhere(tmp_path: Path) -> None:
    """Each pod's admin API listens at the same loopback address, so the asked node passes the questions on."""
    skips.require_success(*BRIDGE_PROBE, reason="no right to make network namespaces, or no `ip`")
    names = ("n1", "n2", "n3")
    peers = {name: f"http://10.0.0.{number}:9590" for number, name in enumerate(names, 1)}
    ClusterKeyring.generate_random_key().store(key := tmp_path / "cluster.key")
    with own_network(tmp_path, names) as (_, hosts), ExitStack() as stack:
        nodes = [KingbusNode(name, tmp_path / name) for name in names]
        for node, host in zip(nodes, hosts, strict=True):
            node.peer_url, node.admin_url = peers[node.name], "http://127.0.0.1:9595"
            node.configure(initial_cluster=",".join(map("=".join, peers.items())), cluster_key_file=str(key))
            stack.callback(node.kill9)
            with inside(host):
                node.launch()
        for node in nodes:
            node.wait_ready()

        def scrub() -> subprocess.CompletedProcess[str]:
            with inside(hosts[0]):
                return nodes[0].command("cluster", "scrub")

        wait_for(lambda: "relay state: equal" in scrub().stdout, what="equal logs", explain=scrub, seconds=120)
        nodes[2].kill9()
        incomplete = scrub()
        assert incomplete.returncode == 1
        assert "n3: the member does not answer" in incomplete.stderr


def test_a_running_node_pauses_for_the_recovery_of_a_lost_majority(tmp_path: Path) -> None:
    """It cannot be stopped without its container. It answers the liveness probe meanwhile."""
    with KingbusCluster(tmp_path) as cluster:
        last, *lost = cluster.nodes
        cluster.wait_equal()
        words = ("storage", "recover", "--force-new-cluster", "--data-dir", str(last.data_dir))
        assert "--pause-node" in last.command(*words).stderr
        for each in lost:
            each.kill9()
        pid = last.pid

        with pause_node(last.data_dir, seconds=120):
            assert httpx.get(f"http://127.0.0.1:{last.metrics_port}/health", trust_env=False, timeout=60).is_success
            assert "paused" in last.status()["warnings"][0]
        wait_for(
            lambda: last.status()["term"], what="the node to go on", tolerate=(httpx.HTTPError,), explain=last.output
        )

        done = last.command(*words, "--pause-node", "--yes-i-am", last.name)
        assert done.returncode == 0, done.stderr
        wait_for(last.is_leader, what="a cluster of one", explain=last.output)
        assert (last.pid, [each["name"] for each in last.get("/members")]) == (pid, [last.name])

        with pytest.raises(DirectoryInUseError, match="has not paused"), pause_node(last.data_dir, seconds=2):
            pass
        assert last.is_leader()


def test_a_connection_from_before_the_first_election_finds_the_other_members(tmp_path: Path) -> None:
    """Compose starts a guard together with the nodes, when their cluster has no identity yet."""
    cluster = KingbusCluster(tmp_path, settings={"election-timeout": "3s"})
    first = cluster.nodes[0]
    with ExitStack() as stack:
        for node in cluster:
            stack.callback(node.kill9)
            node.launch()

        def connect() -> ClusterConnection | None:
            with suppress(KingbusError):
                return ClusterConnection(stack, first.admin_url, None)
            return None

        member = wait_for(connect, what="the first node", explain=first.output)
        assert member is not None
        cluster.leader()
        wait_for(lambda: fetch_cluster_identity(member.api).drawn, what="the cluster's identity")

        def knows_all() -> bool:
            member.refresh_member_list()
            return len(member.admin_urls) == len(cluster.nodes)

        wait_for(knows_all, what="all admin URLs")
        first.kill9()
        wait_for(member.switch_member, what="another member")
        assert member.api.url != first.admin_url


def test_commands_need_no_login_where_the_nodes_file_is_named(node: KingbusNode) -> None:
    """As in the chart's pods, whose files have the pods' names."""
    key, token = node.directory / "cluster-key", node.directory / "admin-token"
    ClusterKeyring.generate_random_key().store(key)
    token.write_text("a-token-that-allows-everything\n")
    node.admin_url = node.admin_url.replace("http:", "https:")
    node.configure(cluster_key_file=str(key), auth={"accounts": True, "token-file": str(token)})
    node.start()
    # A rollout changes the file before it stops the older node, whose preStop hook needs this login.
    newer = node.directory / "newer.yaml"
    newer.write_text(f"{node.config_file.read_text()}\nkey-of-a-later-release: true\n")
    named = {"KINGBUS_NODE_CONFIG": str(newer), "KINGBUS_LOGINS": str(node.directory / "none.json")}
    wait_for(
        lambda: processes.run_kingbus(["status", "--check"], environment=named, seconds=60).returncode == 0,
        what="a healthy cluster",
    )
