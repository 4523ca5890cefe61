"""`kingbus server check` and the example consumer, which both read with pymysqlreplication."""

import errno
import json
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.support import processes, servers
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusNode, run_kingbus
from tests.support.installations import Installation
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql


def check(node: KingbusNode, *words: str, password: str = LISTENER_PASSWORD) -> Any:
    done = run_kingbus(
        *("server", "check", "--user", LISTENER_USER, "--json", "--timeout", "50s", *words),
        environment={"KINGBUS_ADMIN": node.admin_url, "KINGBUS_SERVER_PASSWORD": password},
    )
    assert done.stdout, done.stderr
    report = json.loads(done.stdout)
    assert done.returncode == (0 if report["ok"] else 1)
    return report


def failed_steps(report: Any) -> dict[str, str]:
    return {each["member"]: each["failed_step"] for each in report["members"] if each["error"]}


@pytest.mark.parametrize(
    "kind", ["modern", *(pytest.param(each, marks=pytest.mark.thorough) for each in ("mariadb", "old"))]
)
def test_server_check_reads_the_latest_transaction_through_the_listener(world: World, kind: str) -> None:
    source = world.server(getattr(servers, kind)(), "source", server_id=1)
    cluster = world.cluster(count=1)
    node = cluster.leader()
    assert "no node listens" in check(node)["errors"][0]
    node.start_listener()
    assert "no binlog file" in check(node)["errors"][0]
    cluster.start_receiver(source, flavor="mariadb" if kind == "mariadb" else "mysql")
    wait_for(lambda: node.get("/binlog/files"), what="a file")
    assert check(node)["errors"] == []

    def assert_read() -> None:
        def has_all() -> bool:
            status = node.listener_status()
            end = status["last_binlog_file"], status["last_file_position"]
            return end == source.binlog_position()

        wait_for(has_all, what="the end of the source's log")
        report = check(node)
        assert report["errors"] == []
        assert report["members"][0]["transaction"] == node.listener_status()["current_gtid"]

    source.execute("CREATE DATABASE crm")
    source.execute("CREATE TABLE crm.t (id SERIAL, body LONGBLOB)")
    assert_read()
    source.execute("INSERT INTO crm.t (body) VALUES " + ",".join(["(REPEAT('x', 900000))"] * 4))
    source.execute("FLUSH BINARY LOGS")
    source.execute("FLUSH BINARY LOGS")
    assert_read()
    assert failed_steps(check(node, password="wrong")) == {node.name: "login"}
    assert node.get("/cluster/status")["away"] == []


@pytest.mark.thorough
def test_server_check_fails_for_a_hung_or_dead_member(world: World, modern: Installation) -> None:
    source, cluster = world.relayed(modern, lasting_leader=True)
    cluster.wait_for_gtids(source.gtid_executed(), source)
    asked, lost = cluster.followers()
    assert [each["result"] for each in check(asked)["members"]] == ["ok"] * 3
    os.kill(lost.pid, signal.SIGSTOP)
    assert failed_steps(check(asked, "--timeout", "5s"))[lost.name] == "login"
    lost.kill9()
    assert failed_steps(check(asked)) == {lost.name: "port"}


def test_example_binlog_consumer_resumes_on_another_node_after_a_crash(world: World, modern: Installation) -> None:
    source, cluster = world.relayed(modern, lasting_leader=True)
    source.execute("CREATE DATABASE crm")
    source.execute("CREATE TABLE crm.t (id INT PRIMARY KEY)")
    first, second = cluster.followers()
    cluster.wait_for_gtids(source.gtid_executed(), source)
    log, checkpoint = world.directory / "consumer.log", world.directory / "checkpoint"
    consumer = processes.start(
        [
            *(sys.executable, str(processes.REPOSITORY / "docs/examples/consumer.py")),
            *(LISTENER_USER, "77", str(checkpoint)),
            *(first.listen_address, second.listen_address),
        ],
        log=log,
        environment={**os.environ, "KINGBUS_SERVER_PASSWORD": LISTENER_PASSWORD},
    )

    def printed() -> list[list[int]]:
        lines = [line for line in log.read_text().split("\n")[:-1] if '"crm.t"' in line]
        return [[id_ for row in json.loads(line) for id_ in row["values"].values()] for line in lines]

    written = [[each, -each] for each in range(1, 41)]
    try:
        wait_for(checkpoint.exists, what="the first checkpoint", explain=log.read_text)
        for ids in written:
            source.execute("INSERT INTO crm.t VALUES (%s), (%s)", *ids)
            if ids[0] == 10:
                wait_for(printed, what="a change", explain=log.read_text)
            if ids[0] == 20:
                first.kill9()
                source.execute("FLUSH BINARY LOGS")
        wait_for(lambda: written[-1] in printed(), what="the last change", explain=log.read_text)
        assert printed() == written
    finally:
        processes.kill(consumer)


def test_example_binlog_consumer_stops_at_a_checkpoint_that_it_cannot_read(tmp_path: Path) -> None:
    checkpoint = tmp_path / "checkpoint"
    checkpoint.symlink_to(checkpoint)
    words = [sys.executable, processes.REPOSITORY / "docs/examples/consumer.py", LISTENER_USER, "77", checkpoint]
    ended = subprocess.run(
        [*words, f"127.0.0.1:{processes.free_port()}"],
        env={**os.environ, "KINGBUS_SERVER_PASSWORD": LISTENER_PASSWORD},
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert ended.returncode == 1 and f"{os.strerror(errno.ELOOP)}: '{checkpoint}'" in ended.stderr
