"""A relay with a user whose statements pass through, and ways to talk to it."""

import struct
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import pymysql
import pytest

from kingbus.mysql.protocol.constants import Command
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusCluster, KingbusNode
from tests.support.installations import MARIADB, Installation
from tests.support.servers import MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

PASSWORD = "at-the-relay"
SOURCE_PASSWORD = "at-the-source"


@dataclass(frozen=True)
class Scene:
    source: MySQLServer
    cluster: KingbusCluster
    node: KingbusNode

    def command(self, *words: str) -> None:
        done = self.node.command(*words)
        assert done.returncode == 0, done.stderr

    def create_user(self, name: str, *options: str) -> None:
        for option, password in (("password", PASSWORD), ("queries-password", SOURCE_PASSWORD)):
            file = self.node.directory / option
            file.touch(mode=0o600)
            file.write_text(password)
            options += (f"--{option}-file", str(file))
        self.command("user", "create", name, "--role=replication", "--queries-as=reader", *options)

    def login(self, user: str = "cdc") -> dict[str, Any]:
        host, _, port = self.node.listen_address.rpartition(":")
        return {"host": host, "port": int(port), "user": user, "password": PASSWORD}

    def connect(self, user: str = "cdc", **options: Any) -> Any:
        return pymysql.connect(**self.login(user), read_timeout=120, **options)

    def sessions(self) -> list[str | None]:
        """What the relay's sessions at the source are running."""
        found = "SELECT info FROM information_schema.processlist WHERE user = 'reader'"
        return [row[0] for row in self.source.execute(found)]

    def wait_no_sessions(self) -> None:
        wait_for(lambda: not self.sessions(), what="the sessions at the source end")

    def connect_plainly(self) -> Any:
        return pymysql.connect(**self.login(LISTENER_USER) | {"password": LISTENER_PASSWORD})

    def wait_relayed(self, source: MySQLServer | None = None) -> None:
        def has_all() -> bool:
            file, position = (source or self.source).binlog_position()
            ends = rows(client, "SHOW MASTER STATUS")
            return any(name.endswith(file) and at == position for name, at, *_ in ends)

        with self.connect_plainly() as client:
            wait_for(has_all, what="the relay to have everything")

    @contextmanager
    def stalled(self) -> Iterator[None]:
        self.wait_relayed()
        self.command("source", "stop")
        try:
            yield
        finally:
            self.command("source", "start")


def make_scene(world: World, installation: Installation, count: int = 1, mode: str = "gtid", **server: Any) -> Scene:
    source = world.server(installation, "source", server_id=1, **server)
    cluster = world.cluster(count=count)
    cluster.start_receiver(source, mode=mode, flavor="mariadb" if installation.name == MARIADB else "mysql")
    cluster.start_listeners()
    source.execute("CREATE DATABASE shop")
    source.execute(f"CREATE USER reader IDENTIFIED BY '{SOURCE_PASSWORD}'")
    source.execute("GRANT ALL ON *.* TO reader")
    source.execute("CREATE TABLE shop.t (id INT PRIMARY KEY, name TEXT) CHARSET utf8mb4")
    source.execute("INSERT INTO shop.t VALUES (1, 'é'), (2, NULL)")
    scene = Scene(source, cluster, (cluster.followers() or cluster.nodes)[0])
    scene.create_user("cdc")
    scene.wait_relayed()
    return scene


def rows(client: Any, sql: str) -> Any:
    with client.cursor() as cursor:
        cursor.execute(sql)
        return list(cursor.fetchall())


def refusal(client: Any, sql: str) -> str:
    with pytest.raises(pymysql.MySQLError) as raised:
        rows(client, sql)
    return " ".join(map(str, raised.value.args))


def until_eof(client: Any) -> list[bytes]:
    payloads = []
    while not (packet := client._read_packet()).is_eof_packet():
        payloads.append(packet.get_all_data())
    return payloads


def prepare(client: Any, sql: str) -> bytes:
    client._execute_command(Command.STMT_PREPARE, sql)
    statement, *counts = struct.unpack_from("<x4sHH", client._read_packet().get_all_data())
    for _ in filter(None, counts):
        until_eof(client)
    return bytes(statement)
