"""A source, a relay of one node, and replicas that `kingbus instance add` is to move."""

import itertools
import subprocess
from collections.abc import Sequence
from typing import Any

import pymysql

from tests.support import servers
from tests.support.cluster import run_kingbus
from tests.support.installations import MARIADB, MYSQL_9
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

_SETTINGS = (
    *("Channel_Name", "Connection_name", "Source_Port", "Source_User", "Connect_Retry"),
    *("Source_Retry_Count", "Auto_Position", "Using_Gtid", "SQL_Delay", "Source_SSL_Allowed"),
    *("Replica_SQL_Running", "Replicate_Ignore_Table"),
)


def channels(server: MySQLServer) -> list[dict[str, Any]]:
    """Return the status of all channels, with the column names of MySQL 9."""
    statement = "SHOW SLAVE STATUS" if server.is_old else "SHOW REPLICA STATUS"
    if server.installation.name == MARIADB:
        statement = "SHOW ALL SLAVES STATUS"
    with server.connect() as connection, connection.cursor(pymysql.cursors.DictCursor) as cursor:
        cursor.execute(statement)
        return [
            {k.replace("Master", "Source").replace("Slave", "Replica"): v for k, v in row.items()}
            for row in cursor.fetchall()
        ]


class Scene:
    """The source has the table `bank.accounts`, whose balance shows a repeated transaction."""

    def __init__(self, world: World, name: str, *, extra: Sequence[str] = (), **settings: Any) -> None:
        named = {MYSQL_9: servers.modern, MARIADB: servers.mariadb}
        self.installation = named[name]() if name in named else servers.release(name)
        self.is_mariadb = name == MARIADB
        self._world, self._ids, self._extra = world, itertools.count(1), extra
        self.source = self.server()
        self.source.execute("CREATE DATABASE bank")
        self.source.execute("CREATE TABLE bank.accounts (id INT PRIMARY KEY, balance INT)")
        self.source.execute("INSERT INTO bank.accounts VALUES (1, 0)")
        self.cluster = world.cluster(count=1, **settings)
        self.node = self.cluster.leader()

    def start_relay(self) -> None:
        # A relay that has to detect MariaDB reconnects soon after, and `instance add` refuses in that moment.
        self.cluster.start_receiver(self.source, flavor="mariadb" if self.is_mariadb else "mysql")
        self.cluster.start_listeners()
        wait_for(lambda: self.node.receiver_status()["keeps_instances"], what="the relay to pull")

    def server(self, *extra: str) -> MySQLServer:
        number = next(self._ids)
        lines = (*self._extra, *extra)
        return self._world.server(self.installation, f"db{number}", server_id=number, extra=lines)

    def replica_of(self, upstream: MySQLServer, *extra: str, **options: Any) -> MySQLServer:
        replica = self.server(*extra)
        replica.change_source(host=upstream.host, port=upstream.port, **options)
        replica.start_replica()
        self.await_balance(replica)
        return replica

    def delay(self, replica: MySQLServer, seconds: int) -> None:
        replica.stop_replica()
        verb = "MASTER TO MASTER" if replica.is_old else "REPLICATION SOURCE TO SOURCE"
        replica.execute(f"CHANGE {verb}_DELAY = {seconds}")
        replica.start_replica()

    def deposit(self) -> None:
        self.source.execute("UPDATE bank.accounts SET balance = balance + 1")

    def await_balance(self, replica: MySQLServer) -> None:
        wait_for(
            lambda: balance(replica) == balance(self.source),
            what="the replica to have the source's balance",
            tolerate=(pymysql.Error, IndexError),
            explain=lambda: channels(replica),
        )

    def add(self, replica: MySQLServer, *words: str) -> subprocess.CompletedProcess[str]:
        environment = {"KINGBUS_ADMIN": self.node.admin_url, "KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD}
        command = ("instance", "add", f"{replica.host}:{replica.port}", "--as", ADMIN_USER)
        return run_kingbus(*command, *words, environment=environment, seconds=120)

    def moves(self, replica: MySQLServer, *words: str) -> None:
        """Check that a dry run changes nothing, and that the real run attaches the replica."""
        before = self.state(replica)
        dry = self.add(replica, *words, "--dry-run")
        assert (dry.returncode, "would record it" in dry.stdout) == (0, True), dry
        assert (after := self.state(replica)) == before, (before, after)
        done = self.add(replica, *words)
        assert done.returncode == 0, done
        ports = [row["Source_Port"] for row in channels(replica)]
        assert ports.count(self.node.listen_port) == 1
        assert replica.value("SELECT @@read_only")

    def refuses(self, replica: MySQLServer, *words: str, because: str) -> str:
        """Check that the command refuses and changes nothing. Returns its message."""
        before = self.state(replica)
        done = self.add(replica, *words)
        assert (done.returncode, because in done.stderr) == (1, True), done
        assert "--erase" not in done.stderr
        assert "--rewind" not in done.stderr
        assert self.state(replica) == before
        return done.stderr

    def state(self, replica: MySQLServer) -> object:
        """Collect what a refusal must leave alone."""
        return (
            [
                ({name: row.get(name) for name in _SETTINGS}, row["Replica_IO_Running"] == "No")
                for row in channels(replica)
            ],
            replica.value("SELECT @@read_only"),
            [user["name"] for user in self.node.get("/users")],
            [row["address"] for row in self.node.get("/instances?compare=false")],
            self.node.get("/cluster/status")["away"],
        )


def balance(server: MySQLServer) -> int:
    return int(server.value("SELECT balance FROM bank.accounts"))
