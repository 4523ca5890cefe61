"""One real process: its `ready` line, what it keeps over restarts, and what it refuses."""

import re
import shlex
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx
import pytest

from kingbus.base.security.secrets import ClusterKeyring
from tests.support import processes
from tests.support.cluster import KingbusNode
from tests.support.installations import REPOSITORY
from tests.support.processes import free_port
from tests.support.waiting import wait_for

SMALL = {"reserve-data-size": "64MB", "segment-size": "16MB"}


@pytest.fixture
def node(tmp_path: Path) -> Iterator[KingbusNode]:
    made = KingbusNode("n1", tmp_path / "n1", settings=SMALL)
    yield made
    made.kill9()


def refusal(node: KingbusNode) -> str:
    """The one line of a start that must fail with exit code 1."""
    node.launch()
    assert node.wait_end() == 1, node.output()
    output = node.output()
    node.kill9()
    assert "Traceback" not in output
    assert "ready " not in output
    return output.splitlines()[-1]


def test_a_node_becomes_ready_and_stops_cleanly(node: KingbusNode) -> None:
    """`ready` comes once, with real addresses that accept; SIGTERM ends with 0."""
    ready = node.start()

    assert ready["name"] == "n1"
    assert ready["admin"] == node.admin_url
    assert ready["peer"] == node.peer_url
    assert ready["listen"] == "none"
    assert ready["id"] == node.status()["id"]
    assert ready["role"] in {"leader", "follower", "candidate"}
    wait_for(node.is_leader, what="leadership", tolerate=(httpx.HTTPError,))
    wait_for(lambda: node.metric("kingbus_raft_is_leader") == 1.0, what="its metric, a tick later")
    assert node.stop() == 0
    assert node.output().count("\nready ") + node.output().startswith("ready ") == 1


def test_identically_configured_clusters_use_different_server_ids_and_uuids(node: KingbusNode) -> None:
    """Each keeps its identity over a restart."""

    def identity() -> tuple[object, ...]:
        node.start()
        wait_for(node.is_leader, what="leadership", tolerate=(httpx.HTTPError,))
        told = node.receiver_status()
        group_name = node.get("/binlog/server/nodes")["group_name"]
        assert node.stop() == 0
        return told["syncer_id"], told["syncer_uuid"], group_name

    first = identity()
    assert identity() == first
    shutil.rmtree(node.data_dir)
    assert not set(identity()) & set(first)


def test_source_and_listener_config_is_stored_only_at_first_start(node: KingbusNode, tmp_path: Path) -> None:
    """Listener and source go into the log at the first start; later a difference is only told.

    No password is in any file.
    """
    password = tmp_path / "password"
    password.write_text("hunter2-of-the-test\n")
    source = {"addr": f"127.0.0.1:{free_port()}", "user": "repl", "password-file": str(password)}
    server = {"addr": node.listen_address, "user": "relay", "password-file": str(password)}
    node.configure(source=source, server=server)

    assert node.start()["listen"] == node.listen_address

    def seeded() -> bool:
        return node.get("/binlog/syncer/status")["mysql_user"] == "repl"

    wait_for(seeded, what="the source in the log", tolerate=(AssertionError,))
    wait_for(lambda: node.listener_status()["user"] == "relay", what="the listener in the log")
    node.ask("PUT", "/binlog/syncer/stop")
    assert node.stop() == 0

    node.configure(source=source | {"user": "other"}, server=None)
    assert node.start()["listen"] == node.listen_address
    wait_for(node.is_leader, what="leadership", tolerate=(httpx.HTTPError,))
    status = node.receiver_status()
    assert (status["status"], status["mysql_user"]) == ("stopped", "repl")
    assert any("source" in warning for warning in node.status()["warnings"])
    assert node.stop() == 0
    for file in node.data_dir.rglob("*"):
        assert not file.is_file() or b"hunter2" not in file.read_bytes(), file
    assert "hunter2" not in node.output()


def test_a_wrong_cluster_key_is_refused_at_the_start(node: KingbusNode, tmp_path: Path) -> None:
    """With the file named, before anything listens."""
    right, wrong = tmp_path / "right.key", tmp_path / "wrong.key"
    ClusterKeyring.generate_random_key().store(right)
    ClusterKeyring.generate_random_key().store(wrong)
    node.configure(cluster_key_file=str(right))
    node.start()
    wait_for(lambda: "key announced" in node.output(), what="the announcement")
    node.stop()

    node.configure(cluster_key_file=str(wrong))
    assert str(wrong) in refusal(node)
    node.configure(cluster_key_file=str(tmp_path / "missing.key"))
    assert "missing.key" in refusal(node)
    node.configure(cluster_key_file=str(right))
    node.start()


def test_encrypted_data_directory_requires_its_key_at_startup(node: KingbusNode, tmp_path: Path) -> None:
    """Also where nothing is to be sealed any more: refused, with segment and key id named."""
    right, wrong = tmp_path / "right.key", tmp_path / "wrong.key"
    secret = ClusterKeyring.generate_random_key()
    secret.store(right)
    ClusterKeyring.generate_random_key().store(wrong)
    sealed = {"compress": "zstd", "encrypt": "cluster-key"}
    node.configure(cluster_key_file=str(right), at_rest=sealed)
    node.start()
    wait_for(lambda: node.status()["applied_index"] > 0, what="the first write")
    told = node.status()["at_rest"]
    assert (told["compress"], told["level"], told["encrypt"]) == ("zstd", 1, "cluster-key")
    assert (told["key_id"], told["segments"], told["sealed_segments"]) == (secret.key_id, 1, 1)
    assert node.status()["warnings"] == []
    assert node.stop() == 0
    segment = f"{1:010d}-{1:020d}.segment is sealed with cluster key {secret.key_id}"

    for settings in ({}, {"at_rest": None}):
        node.configure(cluster_key_file=str(wrong), **settings)
        assert segment in refusal(node)
    node.configure(cluster_key_file=None)
    line = refusal(node)
    assert segment in line
    assert "cluster-key-file" in line
    node.configure(cluster_key_file=str(right))
    node.start()
    wait_for(lambda: node.status()["at_rest"]["transformed_segments"] == 1, what="an answer")
    (node.data_dir / "cluster.key").write_text(secret.key.hex())
    assert node.stop() == 0
    node.configure(at_rest=sealed)
    node.start()
    assert any("remove it if" in warning for warning in node.status()["warnings"])
    assert node.stop() == 0


def test_node_without_a_peer_port_refuses_new_members(tmp_path: Path) -> None:
    """Whoever would join it, be added or take its place is refused: it could not be reached."""
    log = tmp_path / "log"
    admin_url, metrics = f"http://127.0.0.1:{processes.free_port()}", processes.free_port()
    words = [
        *("run", "--source", f"mysql://u@127.0.0.1:{processes.free_port()}"),
        *("--data-dir", str(tmp_path / "data"), "--server-user", "r"),
        *("--listen", f"127.0.0.1:{processes.free_port()}"),
        *("--admin-url", admin_url, "--metrics-addr", f"127.0.0.1:{metrics}"),
    ]
    environment = {"KINGBUS_SERVER_PASSWORD": "x", "KINGBUS_SOURCE_PASSWORD": "x"}
    process = processes.start_kingbus(words, log=log, environment=environment)
    try:
        found = wait_for(
            lambda: re.search(r"peer=none admin=(\S+)", log.read_text()),
            what="ready",
            explain=lambda: processes.tail(log),
        )
        assert found[1] == admin_url
        assert "kingbus_" in httpx.get(f"http://127.0.0.1:{metrics}/metrics").text
        with httpx.Client(base_url=found[1]) as admin:
            wait_for(lambda: admin.get("/ready").is_success, what="a leader")
            name = wait_for(
                lambda: next(each["name"] for each in admin.get("/members").json()["data"]),
                what="the member itself",
                tolerate=(StopIteration,),
            )
            for method, path, body in (
                ("POST", "/members", {"name": "b", "peer_url": "http://h:1", "learner": True}),
                ("POST", "/members", {"name": "b", "peer_url": "http://h:1", "dial_back": "ab"}),
                ("PUT", "/members", {"name": name, "new_peer_url": "http://h:1"}),
                ("POST", "/members/replace", {"name": name, "new_name": "b", "peer_url": "http://h:1"}),
            ):
                reply = admin.request(method, path, json=body)
                assert reply.status_code == 409, (method, path, reply.text)
                assert "no peer port" in reply.json()["message"]
            assert len(admin.get("/members").json()["data"]) == 1
    finally:
        assert processes.stop(process) == 0, processes.tail(log)


@pytest.mark.parametrize(("option", "key"), [("--listen", "--listen"), ("--metrics-addr", "metrics-addr")])
def test_startup_failure_on_a_port_in_use_leaves_no_data_directory(tmp_path: Path, option: str, key: str) -> None:
    """So the command can be repeated with another one, or with other arguments."""
    data, log = tmp_path / "data", tmp_path / "log"
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        process = processes.start_kingbus(
            [
                *("run", "--source", f"mysql://u@127.0.0.1:{processes.free_port()}"),
                *("--data-dir", str(data), "--server-user", "r", option, address),
            ],
            log=log,
            environment={"KINGBUS_SERVER_PASSWORD": "x", "KINGBUS_SOURCE_PASSWORD": "x"},
        )
        assert process.wait(30) == 1
    assert f"{key}: listen on {address}: address already in use" in log.read_text()
    assert not data.exists()


def test_listen_option_overrides_a_stored_listener_address_whose_port_is_in_use(tmp_path: Path) -> None:
    """The error advises another `--listen`, so the address in the log must not be needed."""
    admin_url = f"http://127.0.0.1:{free_port()}"
    words = [
        *("run", "--source", f"mysql://u@127.0.0.1:{free_port()}", "--server-user", "r"),
        *("--data-dir", str(tmp_path / "data"), "--admin-url", admin_url),
    ]
    environment = {"KINGBUS_SERVER_PASSWORD": "x", "KINGBUS_SOURCE_PASSWORD": "x"}

    def run_until_stored(port: int) -> None:
        address, log = f"127.0.0.1:{port}", tmp_path / f"{port}.log"
        process = processes.start_kingbus([*words, "--listen", address], log=log, environment=environment)

        def is_stored() -> bool:
            assert process.poll() is None, processes.tail(log)
            return address in httpx.get(f"{admin_url}/cluster/status").text

        try:
            wait_for(is_stored, what="the listener", tolerate=(httpx.TransportError,))
            socket.create_connection(("127.0.0.1", port)).close()
        finally:
            processes.stop(process)

    former = free_port()
    run_until_stored(former)
    with socket.create_server(("127.0.0.1", former)):
        run_until_stored(free_port())


def test_startup_error_names_the_stored_listener_address_that_is_in_use(node: KingbusNode) -> None:
    """Its address is in no configuration file."""
    node.start()
    wait_for(node.is_leader, what="leadership")
    node.start_listener()
    assert node.stop() == 0
    with socket.create_server(("127.0.0.1", node.listen_port)):
        node.launch()
        assert node.wait_end() == 1
    assert f"listener for replicas: listen on {node.listen_address}: address" in node.output()
    assert "stop what listens there" in node.output()
    node.start()
    assert node.listener_status()["addr"] == node.listen_address


def test_admin_api_requires_the_token_when_a_token_file_is_configured(node: KingbusNode, tmp_path: Path) -> None:
    """With a token file the API wants the token, and the command sends it."""
    token = tmp_path / "token"
    token.write_text("token-of-the-test\n")
    node.configure(auth={"token-file": str(token)})
    node.start()

    assert node.request("GET", "/status").status == 401
    assert node.request("GET", "/health").status == 200
    assert node.command("status").returncode == 1
    assert node.command("status", "--token-file", str(token)).returncode == 0


_WITH_USUAL_BYTECODE = """
import importlib._bootstrap_external as loading
usual = loading.cache_from_source
loading.cache_from_source = lambda path: usual(path, optimization="")
from kingbus.__main__ import main
main()
"""
"""Under -O, Python would first compile every module again, which takes many seconds."""


def test_a_node_refuses_to_run_with_assertions_disabled(node: KingbusNode) -> None:
    """Under `python -O` it does not run, since its invariants would not be checked."""
    node.write_config()
    python = sys.executable, "-O", "-B", "-c", _WITH_USUAL_BYTECODE
    ended = subprocess.run(
        [*python, "run", "--config", str(node.config_file)],
        cwd=REPOSITORY,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert ended.returncode == 1
    assert "python -O" in ended.stderr
    assert not node.data_dir.exists()


_TELLING_COLLECTIONS = """
import atexit, gc, os, sys
def tell(phase, info):
    imported = hasattr(sys.modules.get("kingbus.daemon.process"), "main")
    os.write(2, b"collecting behind imports\\n" if imported else b"collecting in imports\\n")
from kingbus.__main__ import main
sys.argv = ["kingbus", *sys.argv[3:]]
gc.callbacks.append(tell)
atexit.register(gc.callbacks.clear)  # the interpreter empties sys.modules when it exits
main()
"""


def test_garbage_collection_is_deferred_until_imports_finish(tmp_path: Path) -> None:
    """Not before: that would be a tenth of the time that a start takes."""
    python = tmp_path / "python"
    command = shlex.join([sys.executable, "-c", _TELLING_COLLECTIONS])
    python.write_text(f'#!/bin/sh\nexec {command} "$@"\n')
    python.chmod(0o755)
    program = processes.Program(python=str(python))
    node = KingbusNode("n1", tmp_path / "n1", settings=SMALL, program=program)
    try:
        node.start()
        wait_for(lambda: "collecting behind imports" in node.output(), what="a collection")
        assert node.stop() == 0
        assert "collecting in imports" not in node.output()
    finally:
        node.kill9()


def test_signal_during_startup_exits_cleanly(node: KingbusNode) -> None:
    """A node that still looks for the cluster to join stops at once, with 0."""
    with socket.create_server(("127.0.0.1", 0)) as member:
        others = f"n2=http://127.0.0.1:{member.getsockname()[1]}"
        node.configure(initial_cluster=f"n1={node.peer_url},{others}", initial_cluster_state="existing")
        node.launch()
        member.settimeout(120)
        with member.accept()[0]:
            assert node.stop() == 0
    assert re.search(r"^ready ", node.output(), re.MULTILINE) is None


def test_a_restart_changes_only_the_settings_that_the_command_line_names(tmp_path: Path) -> None:
    admin_url, listen = f"http://127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}"
    first, second = (f"127.0.0.1:{free_port()}" for _ in range(2))
    words = ["run", "--server-user", "r", "--data-dir", str(tmp_path / "data"), "--admin-url", admin_url]
    stored: dict[str, object] = {}

    def ask(method: str, path: str, **body: object) -> Any:
        reply = httpx.request(method, f"{admin_url}/binlog/{path}", json=body or None, trust_env=False)
        return reply.raise_for_status().json()["data"]

    @contextmanager
    def running(address: str, password: str, *options: str) -> Iterator[None]:
        log = tmp_path / f"{password}.log"
        secrets = {"KINGBUS_SERVER_PASSWORD": password, "KINGBUS_SOURCE_PASSWORD": password}
        process = processes.start_kingbus(
            [*words, "--source", f"mysql://u@{address}", *options], log=log, environment=secrets
        )
        try:
            wait_for(
                lambda: (stored | {"mysql_addr": address}).items() <= ask("GET", "syncer/status").items(),
                what="the stored source",
                tolerate=(httpx.HTTPError,),
                explain=lambda: f"{ask('GET', 'syncer/status')} {processes.tail(log)}",
            )
            wait_for(lambda: listen in httpx.get(f"{admin_url}/cluster/status").text, what="the stored listener")
            assert "differ" not in log.read_text()
            yield
        finally:
            processes.stop(process)

    with running(first, "one", "--mode", "position", "--listen", listen):
        ask("PUT", "syncer/stop")
        ask("PATCH", "syncer/config", semi_sync=True, syncer_id=77, tls={"mode": "required"})
    stored |= {"status": "stopped", "semi_sync": True, "syncer_id": 77, "tls": "required"}
    with running(second, "two"):
        # Only a relay without GTIDs can start from a file.
        ask("PATCH", "syncer/config", start_from="binlog.000002")
    with running(second, "three", "--mode", "gtid"):
        wait_for(lambda: "source stored" in (tmp_path / "three.log").read_text(), what="the new mode")
        with pytest.raises(httpx.HTTPStatusError, match="400"):
            ask("PATCH", "syncer/config", start_from="binlog.000002")
