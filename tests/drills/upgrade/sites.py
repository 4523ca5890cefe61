"""What is upgraded: three members, a MySQL source under semi-sync writes, a standby, a replica, and a MariaDB source in
a channel of its own.
"""

import contextlib
import itertools
import struct
import subprocess
import threading
from collections.abc import Iterator
from typing import Any

import pymysql

from tests.support import installations, workload
from tests.support.channels import NamedChannel
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusCluster, KingbusNode, run_kingbus
from tests.support.processes import Program
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, REPLICATION_PASSWORD, MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

MARIA = "maria"
SOLD, PAID = "a row of the shop", "a row of the payroll"
_APPLICATION = {"user": "app", "password": "app-secret"}
_NO_INSTANCE_ROLE = {"AWS_EC2_METADATA_DISABLED": "true"}
"""Keeps a node that has a user with login tokens from asking the machine's provider for credentials."""
_COM_BINLOG_DUMP, _NON_BLOCKING = 0x12, 1


def address(server: MySQLServer) -> str:
    return f"{server.host}:{server.port}"


def lead(cluster: KingbusCluster, node: KingbusNode) -> None:
    """Make it the leader, and wait until it pulls."""

    def leads() -> bool:
        leader = cluster.leader()
        if leader is not node:
            leader.request("POST", "/leader/transfer", {"name": node.name})
        return leader is node and node.receiver_status()["status"] == "running"

    wait_for(leads, what=f"{node.name} to lead", seconds=60, explain=cluster.logs)


def is_in_maintenance(node: KingbusNode, channel: str = "") -> bool:
    status = node.get("/binlog/syncer/status" + (f"?channel={channel}" if channel else ""))
    return "maintenance is on" in status["failover"]["obstacle"]


def create_application_user(source: MySQLServer) -> None:
    source.execute("CREATE USER %s IDENTIFIED BY %s", *_APPLICATION.values())
    source.execute("GRANT INSERT ON shop.* TO %s", _APPLICATION["user"])


class Application(workload.WritingThread):
    """Writes to `server` whenever that takes writes, and keeps the rows that were confirmed."""

    def __init__(self, server: MySQLServer) -> None:
        super().__init__()
        self.server = server
        self.confirmed: set[int] = set()
        self.pause = threading.Lock()
        self._numbers = itertools.count(1000)

    def _write(self) -> None:
        while not self._stop.wait(0.1):
            server = self.server
            with contextlib.suppress(pymysql.err.Error), server.connect(**_APPLICATION) as session:
                while server is self.server and not self._stop.wait(0.2):
                    number = next(self._numbers)
                    with self.pause:
                        session.cursor().execute("INSERT INTO shop.orders (id) VALUES (%s)", number)
                    self.confirmed.add(number)

    def wait_for_more(self) -> None:
        wanted = len(self.confirmed) + 5
        wait_for(lambda: len(self.confirmed) >= wanted, what="commits", seconds=60)


class Site:
    """`source` and `standby` change places at each switchover."""

    def __init__(self, world: World, program: Program) -> None:
        self.world = world
        self.directory = world.directory
        self.had_first_admin = False
        self.archive = world.directory / "archive"
        self.archive.mkdir()
        settings = {"archive": {"to": str(self.archive)}, "election-timeout": "3s"}
        self.cluster = KingbusCluster(
            world.directory / "nodes", settings=settings, environment=_NO_INSTANCE_ROLE, program=program
        )
        world.started.append(self.cluster)
        for node in self.cluster:
            node.launch()
        plugin = ("plugin_load_add=semisync_source.so",)
        self.source, self.standby, self.replica = (
            world.server(installations.modern(), f"db{number}", server_id=number, extra=plugin) for number in (1, 2, 3)
        )
        self.maria = world.server(installations.mariadb(), MARIA, server_id=4)
        for server in (self.source, self.maria):
            _fill(server)
        create_application_user(self.source)
        self.source.execute("FLUSH BINARY LOGS")
        for node in self.cluster:
            node.wait_ready()
        self.cluster.start_receiver(self.source, semi_sync=True)
        _switch_semi_sync_on(self.source)
        self.cluster.start_listeners()
        self.channel = NamedChannel(self.cluster, MARIA)
        self.channel.add()
        self.channel.start_receiver(self.maria, flavor="mariadb")
        for server, node in zip((self.standby, self.replica), self.cluster, strict=False):
            self.attach(server, node)
        self.application = Application(self.source)
        self.asked = self.cluster.nodes[0]
        """The member that commands are sent to."""

    def attach(self, server: MySQLServer, node: KingbusNode) -> None:
        server.execute("SET GLOBAL super_read_only = ON")
        server.change_source(host=node.host, port=node.listen_port, user=LISTENER_USER, password=LISTENER_PASSWORD)
        server.start_replica()

    @contextlib.contextmanager
    def switched_by_hand(self) -> Iterator[None]:
        """Promote the standby with SQL. Inside, the relay must be told to pull from it."""
        old, new = self.source, self.standby
        with self.application.pause:
            old.execute("SET GLOBAL super_read_only = ON")
            self.settle()
            old.execute("SET GLOBAL rpl_semi_sync_source_enabled = OFF")
            new.stop_replica()
            new.execute("RESET REPLICA ALL")
            new.execute("SET GLOBAL read_only = OFF")
            _switch_semi_sync_on(new)
            yield
            self.source = self.application.server = new
            self.standby = old
        self.attach(old, self.asked)
        self.application.wait_for_more()

    def environment(self) -> dict[str, str]:
        return {
            "KINGBUS_ADMIN": self.asked.admin_url,
            "KINGBUS_SOURCE_PASSWORD": REPLICATION_PASSWORD,
            "KINGBUS_SERVER_PASSWORD": LISTENER_PASSWORD,
            "KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD,
            "KINGBUS_QUERIES_PASSWORD": ADMIN_PASSWORD,
        }

    def run(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Run a command of this tree."""
        return run_kingbus(*words, environment=self.environment(), seconds=180)

    def target(self) -> str:
        return f"mysql://{ADMIN_USER}@{address(self.source)}"

    def commit(self, statement: str) -> str:
        """Run it at the source, and wait until all members have it. Returns its GTID."""
        with self.application.pause:
            before = self.source.gtid_executed()
            self.source.execute(statement)
            gtid = str(self.source.value("SELECT GTID_SUBTRACT(@@gtid_executed, %s)", before))
        self.cluster.wait_for_gtids(gtid, self.source)
        return gtid

    def settle(self) -> None:
        """Wait until the members and both replicas have what the source has now."""
        executed = self.source.gtid_executed()
        self.cluster.wait_for_gtids(executed, self.source)
        for server in (self.standby, self.replica):
            server.wait_for_gtids(executed)

    def wait_equal(self) -> None:
        with self.application.pause:
            self.cluster.wait_equal()

    def dumps(self, user: str, password: str) -> list[bytes]:
        """What each member sends a user, from the start of the log on."""
        self.wait_equal()
        return [read_dump(node.listen_port, user, password) for node in self.cluster]


def _switch_semi_sync_on(server: MySQLServer) -> None:
    server.execute("SET GLOBAL rpl_semi_sync_source_timeout = 86400000")
    server.execute("SET GLOBAL rpl_semi_sync_source_enabled = ON")


def _fill(server: MySQLServer) -> None:
    workload.make_tables(server)
    server.execute("CREATE DATABASE payroll")
    server.execute("CREATE TABLE payroll.t (id INT PRIMARY KEY, v VARCHAR(40))")
    server.execute("INSERT INTO payroll.t VALUES (1, %s)", PAID)
    server.execute("INSERT INTO shop.orders (id, item) VALUES (1, %s)", SOLD)


def read_dump(port: int, user: str, password: str) -> bytes:
    """Return what a listener sends a user, from the start of the log on."""
    session: Any = pymysql.connect(host="127.0.0.1", port=port, user=user, password=password, read_timeout=60)
    with contextlib.closing(session):
        session.cursor().execute("SET @master_binlog_checksum='CRC32', @mariadb_slave_capability=4")
        request = struct.pack("<IHI", 4, _NON_BLOCKING, 77)
        session._execute_command(_COM_BINLOG_DUMP, request)
        packets = []
        while not (packet := session._read_packet()).is_eof_packet():
            packets.append(packet.get_all_data())
        return b"".join(packets)
