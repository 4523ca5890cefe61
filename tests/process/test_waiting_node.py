"""What scripts, proxies, replicas and operators see of a node that waits on an empty data directory."""

import json
import os
import secrets
import shutil
import signal
import socket
import ssl
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import urlsplit

import httpx
import pymysql
import pytest

from kingbus.base.security.authority import TrustedAuthorities
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.cli.common.any_member import ClusterConnection
from tests.support.cluster import KingbusCluster, run_kingbus, use_https
from tests.support.waiting import wait_for


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[KingbusCluster]:
    nodes = KingbusCluster(tmp_path)
    yield nodes
    nodes.__exit__()


def _write_secret(file: Path, text: str) -> str:
    file.touch(mode=0o600)
    file.write_text(text)
    return str(file)


def test_a_lone_founder_answers_at_all_ports_and_then_hands_them_over(cluster: KingbusCluster, tmp_path: Path) -> None:
    first = cluster.nodes[0]
    password = _write_secret(tmp_path / "password", secrets.token_hex(12))
    first.configure(server={"addr": first.listen_address, "user": "repl", "password-file": password})
    ready = first.start()
    assert (ready["admin"], ready["listen"]) == (first.admin_url, first.listen_address)
    os.kill(first.pid, signal.SIGHUP)

    assert (first.status()["id"], first.status()["leader"], first.get("/health")["leader"]) == (ready["id"], "", "")
    assert [each["name"] for each in first.get("/members")] == ["n1", "n2", "n3"]
    assert [each["isUp"] for each in first.get("/cluster")] == [True, False, False]
    assert first.get("/binlog/files") == first.listener_status()["slaves"] == []
    assert first.metric('kingbus_problem{code="node-waiting",severity="down"}') == 1
    refused = first.request("PUT", "/binlog/syncer/stop")
    assert refused.status == 503
    assert all(each in refused.message for each in ("no leader", "n2 does not answer", "Start all nodes"))
    with httpx.Client(base_url=f"http://{first.host}:{first.metrics_port}", trust_env=False, timeout=30) as proxy:
        probes = [proxy.get(path) for path in ("/ready", "/primary/none:1")]
    assert [(each.status_code, each.headers.get("kingbus-code")) for each in probes] == [
        (503, "catching-up"),
        (503, None),
    ]
    assert "source" not in probes[1].text
    with pytest.raises(pymysql.OperationalError, match=r"1053.*empty data directory"):
        pymysql.connect(host=first.host, port=first.listen_port, user="repl")

    for words, exit_code in ((["status"], 0), (["status", "--check"], 2), (["doctor"], 2)):
        done = first.command(*words)
        assert (done.returncode, done.stdout[:4]) == (exit_code, "DOWN"), done.stderr
        assert "n3 does not answer" in done.stdout
        assert "to do: Start all nodes" in done.stdout
    told = json.loads(first.command("status", "--json").stdout)
    assert [(each["code"], each["subject"]) for each in told["problems"]] == [("node-waiting", "n1")]
    assert (told["node"]["leader"], len(told["cluster"])) == ("", 3)
    assert not first.data_dir.exists()

    # A client that says nothing must not hold the start up.
    with socket.create_connection((first.host, urlsplit(first.admin_url).port or 0)):
        cluster.start()
    assert first.status()["id"] == ready["id"]
    assert not first.metric('kingbus_problem{code="node-waiting",severity="down"}')
    assert first.output().count("ready name=") == 1
    assert "already in use" not in first.output()


@pytest.mark.parametrize("has_token", [True, False])
def test_a_waiting_node_has_the_sites_certificate_and_blames_no_account(
    cluster: KingbusCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_token: bool
) -> None:
    use_https(cluster, monkeypatch)
    node, token, key = cluster.nodes[0], secrets.token_hex(16), tmp_path / "key"
    auth = {"token-file": _write_secret(tmp_path / "token", token)} if has_token else {"accounts": True}
    node.configure(auth=auth, cluster_key_file=_write_secret(key, secrets.token_hex(32)))
    node.configure(initial_cluster_state="new" if has_token else "existing")
    node.start()
    trust = ssl.create_default_context(
        cadata=TrustedAuthorities(secret=ClusterKeyring.load(key)).accepted_authorities_pem()
    )
    with httpx.Client(base_url=node.admin_url, verify=trust, trust_env=False, timeout=30) as client:
        assert client.get("/health").status_code == client.get("/authority").status_code == 200
        answers = [client.get("/status", headers={"authorization": f"Bearer {each}"}) for each in (token, "x", "me:pw")]
    assert [each.status_code for each in answers] == ([200, 401, 503] if has_token else [503, 503, 503])
    assert "empty data directory" in answers[-1].json()["message"]
    assert node.stop() == 0
    assert not node.data_dir.exists()


def test_a_guard_and_a_stored_login_keep_their_members_while_their_node_waits(
    cluster: KingbusCluster, tmp_path: Path
) -> None:
    cluster.start()
    own, *others = cluster.nodes
    wait_for(lambda: all(each["adminURLs"] for each in own.get("/members")), what="all admin URLs")
    wait_for(lambda: (own.request("GET", "/authority").data or {}).get("identity"), what="the cluster's identity")
    environment = {"KINGBUS_LOGINS": str(tmp_path / "logins.json")}
    assert run_kingbus("login", own.admin_url, environment=environment).returncode == 0
    with ExitStack() as stack:
        guard = ClusterConnection(stack, own.admin_url, None)
        for node in cluster:
            node.kill9()
        shutil.rmtree(own.data_dir)
        own.start()
        guard.refresh_member_list()
        assert not guard.switch_member()
        assert "empty data directory" in run_kingbus("status", environment=environment).stdout

        for node in others:
            node.launch()
        for node in others:
            node.wait_ready()
        wait_for(guard.switch_member, what="another member")
        assert guard.api.url != own.admin_url
    wait_for(lambda: all(each.request("GET", "/ready").status == 200 for each in others), what="ready members")
    assert json.loads(run_kingbus("status", "--json", environment=environment).stdout)["node"]["name"] != own.name
