"""Logins with tokens, at a stand-in for Amazon RDS. The accounts and commands are those of the manual."""

import os
import shlex
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pymysql
import pytest
from pymysqlreplication import BinLogStreamReader
from pymysqlreplication.row_event import WriteRowsEvent

from tests.support.cluster import KingbusCluster, KingbusNode, run_kingbus
from tests.support.manual import text_of, typed_parts
from tests.support.rds import REGION, RdsEndpoint
from tests.support.servers import REPLICATION_PASSWORD, REPLICATION_USER, MySQLServer, modern
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

PASSWORD = "connector-secret-7q"
NO_CREDENTIALS = "this machine has no AWS credentials"


@dataclass(frozen=True)
class Scene:
    world: World
    source: MySQLServer
    rds: RdsEndpoint

    def cluster(self, count: int, **settings: object) -> KingbusCluster:
        keys = {key.replace("_", "-"): value for key, value in (self.world.defaults | settings).items()}
        made = KingbusCluster(
            self.world.directory / "cluster", count=count, settings=keys, environment=self.rds.environment
        )
        self.world.started.append(made)
        made.start()
        return made

    def check(self, *options: str, **environment: str) -> subprocess.CompletedProcess[str]:
        words = "source", "check", f"mysql://relay@{self.rds.address}", "--login=aws-iam", *options
        return run_kingbus(*words, environment=self.rds.environment | environment)

    def write(self, *ids: int) -> None:
        for number in ids:
            self.source.execute("INSERT INTO shop.orders VALUES (%s)", number)

    def relay(self, cluster: KingbusCluster, *ids: int) -> None:
        self.write(*ids)
        cluster.wait_for_gtids(self.source.gtid_executed(), self.source)

    def password_file(self, text: str) -> str:
        (file := self.world.directory / "password").touch(mode=0o600)
        file.write_text(text)
        return str(file)


@pytest.fixture
def scene(world: World, monkeypatch: pytest.MonkeyPatch) -> Iterator[Scene]:
    for name in [each for each in os.environ if each.startswith("AWS_")]:
        monkeypatch.delenv(name)
    source = world.server(modern(), "source", server_id=1)
    with RdsEndpoint(source, world.directory) as rds:
        rds.execute(*_typed("sql"), "CREATE DATABASE shop", "CREATE TABLE shop.orders (id INT PRIMARY KEY)")
        yield Scene(world, source, rds)


def _typed(language: str) -> list[str]:
    return dict(typed_parts(text_of("login-tokens")))[language].splitlines()


def _said(done: subprocess.CompletedProcess[str]) -> str:
    return " ".join((done.stdout + done.stderr).split())


def _run(node: KingbusNode, *words: str, status: int = 0) -> str:
    done = node.command(*words)
    assert done.returncode == status, _said(done)
    return _said(done)


def _follow_the_manual(scene: Scene, node: KingbusNode) -> None:
    for line in _typed("sh"):
        local = line.replace("shop.c1a2b3.eu-west-1.rds.amazonaws.com:3306", scene.rds.address)
        words = shlex.split(local.replace("/etc/kingbus/rds.pem", str(scene.rds.certificates.ca)))[1:]
        # The stand-in's address names no region.
        words += ["--aws-region", REGION] if "--login" in words else []
        words += ["--password-file", scene.password_file(PASSWORD)] if words[0] == "user" else []
        done = run_kingbus(*words, environment=scene.rds.environment | {"KINGBUS_ADMIN": node.admin_url})
        assert done.returncode == 0, _said(done)
        assert "does not work" not in _said(done)


def _login(node: KingbusNode) -> dict[str, Any]:
    return {"host": node.host, "port": node.listen_port, "user": "cdc", "password": PASSWORD}


def _snapshot(node: KingbusNode) -> list[int]:
    with pymysql.connect(**_login(node)) as client, client.cursor() as cursor:
        cursor.execute("START TRANSACTION WITH CONSISTENT SNAPSHOT")
        cursor.execute("SELECT id FROM shop.orders ORDER BY id")
        return [number for (number,) in cursor.fetchall()]


def _streamed(node: KingbusNode) -> list[int]:
    with pymysql.connect(**_login(node)) as client, client.cursor() as cursor:
        cursor.execute("SHOW BINARY LOGS")
        first = cursor.fetchall()[0][0]
    stream = BinLogStreamReader(
        _login(node), 77, resume_stream=True, log_file=first, log_pos=4, only_events=[WriteRowsEvent]
    )
    try:
        return [number for event in stream for row in event.rows for number in row["values"].values()]
    finally:
        stream.close()


def _assert_no_token_in(directory: Path, rds: RdsEndpoint) -> None:
    parts = {each.token.rpartition("X-Amz-Signature=")[2][:64].encode() for each in rds.logins} | {b"X-Amz-"}
    for file in [each for each in directory.rglob("*") if each.is_file()]:
        content = file.read_bytes().rstrip(b"\0")
        assert not [part for part in parts if part in content], file


@pytest.mark.filterwarnings("ignore:'db' is deprecated")
def test_the_relay_outlives_tokens_a_leader_and_credentials(scene: Scene) -> None:
    rds = scene.rds
    rds.issue_credentials()
    cluster = scene.cluster(3, log_level="debug")
    _follow_the_manual(scene, cluster.leader())
    cluster.start_listeners()
    scene.relay(cluster, 1)

    rds.lifetime = 4
    for number in (2, 3):
        last = rds.logins[-1]
        wait_for(lambda: rds.find_refusal(last.user, last.token) == "expired", what="a token to expire")  # noqa: B023
        rds.cut()
        scene.relay(cluster, number)
    rds.lifetime = 900

    former = cluster.leader()
    former.kill9()
    scene.relay(cluster, 4)
    key = rds.issue_credentials()
    rds.cut()
    scene.relay(cluster, 5)

    follower = cluster.followers()[0]
    assert _snapshot(follower) == _streamed(follower) == [1, 2, 3, 4, 5]
    assert {each.user for each in rds.logins if each.key == key and not each.refusal} == {"relay", "snapshots"}
    assert "aws-iam" in _run(follower, "source", "status")
    assert "aws-iam" in _run(follower, "user", "list")
    cluster.stop()
    _assert_no_token_in(scene.world.directory / "cluster", rds)


def test_a_check_names_what_keeps_it_from_logging_in(scene: Scene) -> None:
    rds, region = scene.rds, f"--aws-region={REGION}"

    def assert_fails(done: subprocess.CompletedProcess[str], text: str) -> None:
        assert (done.returncode, _said(done).count(text)) == (1, 1), _said(done)
        assert "X-Amz" not in _said(done)

    assert_fails(scene.check(region), NO_CREDENTIALS)
    config = Path(rds.environment["AWS_CONFIG_FILE"])
    # `cat` waits for a writer of the pipe, as a credential service that hangs.
    os.mkfifo(pipe := scene.world.directory / "pipe")
    config.write_text(f"[default]\ncredential_process = cat {pipe}\n")
    try:
        assert_fails(scene.check(region), "no AWS credentials within 8 s")
    finally:
        os.close(os.open(pipe, os.O_RDWR))
    config.unlink()
    rds.issue_credentials()
    assert_fails(scene.check(), "the AWS region of 127.0.0.1 is unknown")
    assert_fails(scene.check(region, "--tls=disabled"), "never sent without TLS")
    rds.offers_tls = False
    assert_fails(scene.check(region), "SSL is required")
    assert rds.logins == []

    rds.offers_tls = True
    assert_fails(scene.check("--aws-region=us-east-1"), "the login token is refused")
    assert scene.check(AWS_DEFAULT_REGION=REGION).returncode == 0
    rds.keys = {key: ("another secret", session) for key, (_, session) in rds.keys.items()}
    assert_fails(scene.check(region), "the login token is refused")
    assert [each.refusal for each in rds.logins] == ["another region or service", "", "wrong signature"]


def test_a_configured_source_recovers_by_itself_and_takes_no_password(scene: Scene) -> None:
    rds = scene.rds
    cluster = scene.cluster(1, source={"addr": rds.address, "user": "relay", "login": "aws-iam", "aws-region": REGION})
    node = cluster.leader()
    wait_for(lambda: NO_CREDENTIALS in node.receiver_status()["error"], what="the missing credentials to be named")
    assert NO_CREDENTIALS in _said(node.command("doctor"))
    rds.issue_credentials()
    scene.relay(cluster, 1)
    _run(node, "user", "create", "cdc", "--role=replication", "--queries-as=snapshots", "--queries-login=aws-iam")

    rds.keys = {}
    rds.cut()
    wait_for(lambda: "token is refused" in node.receiver_status()["error"], what="the refusal to be named")
    advice = _said(node.command("doctor"))
    assert "rds-db:connect as it" in advice
    assert "rds-db:connect as that account" in advice
    assert "password-file" not in advice
    assert advice.count("another resource id") >= 2
    rds.issue_credentials()
    scene.relay(cluster, 2)

    file = scene.password_file(REPLICATION_PASSWORD)
    assert "takes no password" in _run(node, "source", "password", "--password-file", file, status=1)
    assert "take no password" in _said(node.command("user", "set", "cdc", "--queries-password-file", file))
    _run(node, "source", "stop")
    assert "never sent without TLS" in _said(node.command("source", "set", "--tls=disabled"))
    assert "a password is needed" in _said(node.command("source", "set", "--login=password"))
    _run(node, "source", "set", "--login=password", "--user", REPLICATION_USER, "--password-file", file)
    _run(node, "source", "start")
    scene.relay(cluster, 3)
    assert node.receiver_status().get("login") is None
