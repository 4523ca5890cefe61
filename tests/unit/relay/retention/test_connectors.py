"""Every reader that comes back is remembered, and only once, on three nodes in one process."""

import json
import uuid
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace

import pytest
import trio

from kingbus.base import metrics
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MARIADB, MYSQL
from kingbus.mysql.protocol.commands import RegisterReplicaCommand
from kingbus.mysql.protocol.programs import classify_program, is_server
from kingbus.relay.replicas.connections import Connection, ConnectionRegistry, RunningDump
from kingbus.relay.replicas.dump.request import DumpProgress, DumpRequest
from kingbus.relay.retention.connectors import Connector
from kingbus.relay.retention.replica_needs import decode_retention_needs, encode_retention_needs
from kingbus.relay.retention.replica_tracker import ReplicaTracker, UnknownReplicaError
from kingbus.relay.sql.session import Session
from tests.support.relay.purger import Answer, DefaultChannel, Rig
from tests.support.replicas.served_properties import MemorySource

FIXED_UUID = "51e89af9-e4f4-11f1-8609-02fc00000001"


@dataclass(frozen=True)
class Client:
    """What a client sends at one start."""

    attributes: dict[str, str] = field(default_factory=dict)
    server_id: Callable[[], int] = lambda: 5400
    uuid: Callable[[], object] = str
    registers: bool = False
    non_blocking: bool = False


LIBMYSQL, PYMYSQL = {"_client_name": "libmysql"}, {"_client_name": "pymysql"}
MYSQLBINLOG = Client(LIBMYSQL | {"program_name": "mysqlbinlog"}, lambda: 1)
MARIADB_BINLOG = Client({"_client_name": "libmariadb", "program_name": "mysqlbinlog"}, lambda: 1)
RELAY = Client(PYMYSQL | {"program_name": "kingbus"}, registers=True)
JAVA = Client(server_id=lambda: 65535)
PYTHON = Client(PYMYSQL)
POLLING = replace(PYTHON, non_blocking=True)
GO_MYSQL = Client({"_client_name": "go-mysql"}, uuid=uuid.uuid1, registers=True)
RETURNING = {
    "MySQL replica": Client(LIBMYSQL | {"program_name": "mysqld"}, uuid=lambda: FIXED_UUID, registers=True),
    "MySQL 5.6 replica": Client(LIBMYSQL, uuid=lambda: FIXED_UUID, registers=True),
    "MariaDB replica": Client(LIBMYSQL, registers=True),
    "relay of MySQL": replace(RELAY, uuid=lambda: FIXED_UUID),
    "relay of MariaDB": RELAY,
    "Debezium, Flink CDC, Maxwell and their library": JAVA,
    "python-mysql-replication": PYTHON,
    "python-mysql-replication that polls": POLLING,
    "python-mysql-replication with a new UUID": replace(PYTHON, uuid=uuid.uuid4),
    "python-mysql-replication with a new id": replace(
        PYTHON, server_id=lambda: uuid.uuid4().time_low | 1, uuid=lambda: FIXED_UUID
    ),
    "go-mysql": GO_MYSQL,
    "canal": Client(uuid=uuid.uuid4, registers=True),
    "zongji": Client({"_client_name": "Node-MySQL-2"}, lambda: 1),
    "tap-mysql": replace(POLLING, server_id=lambda: uuid.uuid4().time_low | 1 << 30, registers=True),
    "tap-mysql with a server id": replace(POLLING, registers=True),
    "mysqlbinlog --stop-never": MYSQLBINLOG,
    "mariadb-binlog --stop-never": MARIADB_BINLOG,
}
ONE_OFF = {
    "mysqlbinlog": replace(MYSQLBINLOG, server_id=int, non_blocking=True),
    "mysqlbinlog --connection-server-id": replace(MYSQLBINLOG, server_id=lambda: 77, non_blocking=True),
    "mariadb-binlog": replace(MARIADB_BINLOG, server_id=int, non_blocking=True),
    "the Java library if it does not block": replace(JAVA, server_id=int, non_blocking=True),
    "a check by another relay": replace(RELAY, uuid=uuid.uuid4, non_blocking=True),
}


class Node(DefaultChannel):
    """A node's connections and its tracker."""

    def __init__(self, site: Site, flavor: str) -> None:
        super().__init__(site.rig)
        self.registry = ConnectionRegistry(MemorySource(flavor=flavor), clock=trio.current_time)
        self.is_cut_off = False
        self.tracker = ReplicaTracker(
            transport=site,
            others=lambda: [] if self.is_cut_off else [at for at, each in enumerate(site.nodes) if each is not self],
            channels=lambda: [self],
            unseen_seconds=86400,
            answered=lambda *_: None,
        )

    def attached(self):
        return self.registry.iter_replica_files()

    def replica_hosts(self):
        return self.registry.iter_replica_hosts()

    def pop_replica_disconnects(self):
        return self.registry.pop_replica_disconnects()

    def connectors(self):
        return self.registry.iter_connectors()


@dataclass
class Dump:
    node: Node
    connection: Connection

    def read_to(self, file: str) -> None:
        self.connection.dump.progress.file = file

    def close(self) -> None:
        self.node.registry.record_binlog_dump_ended(self.connection)
        self.node.registry.remove(self.connection)


class Site:
    """Three nodes that hold the same four files. The first one asks the others as a leader does."""

    def __init__(self, flavor: str) -> None:
        self.rig = Rig()
        self.files = self.rig.all
        self.nodes = [Node(self, flavor) for _ in range(3)]

    async def call(self, target: int, _method: str, body: bytes = b"", **_: float) -> Answer:
        await trio.sleep(0.02)
        node, told = self.nodes[target], json.loads(body)["replicas"]
        if node.is_cut_off:
            return Answer(b"", 503)
        return Answer(json.dumps({"replicas": node.tracker.exchange_replica_table(told)}).encode())

    async def lead(self) -> None:
        while True:
            self.nodes[0].tracker.record_connected_replica_positions()
            await self.nodes[0].tracker.exchange_with_all_members()
            await trio.sleep(5)

    def attach(
        self, client: Client, at: int, file: int, *, user: str = "cdc", host: str = "10.0.0.1", kind: str = "position"
    ) -> Dump:
        node, server_id = self.nodes[at], client.server_id()
        connection = node.registry.add(host, 4000)
        connection.session = Session(
            properties=MemorySource(), thread_id=connection.thread_id, user=user, host=host, rights=frozenset()
        )
        connection.program = classify_program(client.attributes)
        if client.registers:
            connection.replica_registration = RegisterReplicaCommand(
                server_id=server_id, host="worker", port=0, source_id=0
            )
        request = DumpRequest(
            kind=kind,
            gtid_set=GtidSet() if kind == "gtid" else None,
            server_id=server_id,
            replica_uuid=str(client.uuid()),
            non_blocking=client.non_blocking,
            is_server=is_server(client.attributes) and client.registers,
        )
        dump = RunningDump(request=request, progress=DumpProgress(file=self.files[file - 1]))
        node.registry.register_binlog_dump(connection, dump)
        return Dump(node, connection)

    async def visit(self, client: Client, at: int, file: int, *, seconds: float = 20, **login: str) -> None:
        dump = self.attach(client, at, file, **login)
        await trio.sleep(seconds)
        dump.close()

    async def held(self) -> list[int]:
        """Return the number of the oldest file of each remembered reader, once the nodes agree on that."""
        await trio.sleep(12)
        numbers = {self.rig.index_of(number): number for number in range(1, 5)}
        (found,) = {
            tuple(sorted(numbers[each.index] for each in node.tracker.list_retention_needs())) for node in self.nodes
        }
        return list(found)

    @property
    def tracker(self) -> ReplicaTracker:
        return self.nodes[0].tracker


@asynccontextmanager
async def three_nodes(flavor: str = MYSQL) -> AsyncIterator[Site]:
    site = Site(flavor)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(site.lead)
        for node in site.nodes:
            nursery.start_soon(node.tracker.run)
        yield site
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(("flavor", "kind"), [(MYSQL, "gtid"), (MYSQL, "position"), (MARIADB, "position")])
@pytest.mark.parametrize("name", RETURNING)
async def test_restarted_reader_is_the_same_reader(autojump_clock, name: str, flavor: str, kind: str) -> None:
    """Also at another node, and from another address."""
    async with three_nodes(flavor) as site:
        for file, at in enumerate((1, 1, 2), start=1):
            await site.visit(RETURNING[name], at, file, host=f"10.0.0.{file}", kind=kind)
            assert await site.held() == [file]


@pytest.mark.parametrize("seconds", [0.01, 0.4, 0.7, 3])
@pytest.mark.parametrize("client", [JAVA, GO_MYSQL])
async def test_reader_that_reconnects_at_once_is_listed_once(autojump_clock, client: Client, seconds: float) -> None:
    async with three_nodes() as site:
        for file, at in enumerate((1, 2, 2, 0), start=1):
            await site.visit(client, at, file, seconds=seconds)
        assert await site.held() == [4]


@pytest.mark.parametrize("flavor", [MYSQL, MARIADB])
@pytest.mark.parametrize("name", ONE_OFF)
async def test_one_off_reader_holds_no_files(autojump_clock, name: str, flavor: str) -> None:
    """Even if it was slow enough to be seen while it was attached."""
    async with three_nodes(flavor) as site:
        await site.visit(ONE_OFF[name], 1, 1)
        assert await site.held() == []


async def test_one_off_reader_does_not_release_the_files_of_a_connector_with_its_id(autojump_clock) -> None:
    async with three_nodes() as site:
        await site.visit(replace(PYTHON, server_id=lambda: 77), 1, 1)
        await site.visit(ONE_OFF["mysqlbinlog --connection-server-id"], 1, 4)
        assert await site.held() == [1]


async def test_connectors_with_one_server_id_under_two_users_are_two(autojump_clock) -> None:
    async with three_nodes() as site:
        await site.visit(JAVA, 1, 1, user="search")
        await site.visit(JAVA, 1, 3, user="billing")
        assert await site.held() == [1, 3]


@pytest.mark.parametrize("head_start", [0, 30])
@pytest.mark.parametrize("stops", [0, 1])
@pytest.mark.parametrize(("client", "at"), [(JAVA, (1, 2)), (JAVA, (0, 1)), (JAVA, (2, 0)), (GO_MYSQL, (1, 1))])
async def test_connectors_with_one_server_id_and_user_are_two_if_they_run_together(
    autojump_clock, client: Client, at: tuple[int, int], stops: int, head_start: float
) -> None:
    """Each gets its own record back at a restart, whichever node it then reaches."""
    async with three_nodes() as site:
        dumps = [site.attach(client, at[0], 1)]
        await trio.sleep(head_start + 0.001)
        dumps.append(site.attach(client, at[1], 1))
        await trio.sleep(2)
        dumps.pop(stops).close()
        dumps[0].read_to(site.files[2])
        assert await site.held() == [1, 3]
        dumps[0].close()
        site.attach(client, at[stops], 4)
        assert await site.held() == [1, 4]
        site.attach(client, at[1 - stops], 2)
        assert await site.held() == [2, 4]


async def test_dump_that_a_newer_one_has_ended_is_no_second_connector(autojump_clock) -> None:
    async with three_nodes() as site:
        old = site.attach(JAVA, 1, 1)
        await trio.sleep(20)
        site.attach(JAVA, 1, 2)
        await trio.sleep(3)
        old.close()
        assert await site.held() == [2]


async def test_work_for_connectors_that_return_together_is_linear(autojump_clock, monkeypatch) -> None:
    """After a failover they all come within a second, and Raft waits while they are named."""
    count, steps, site = 200, [], Site(MYSQL)
    may_own, connectors = Connector.may_own, Node.connectors
    monkeypatch.setattr(Connector, "may_own", lambda *given: steps.append(1) or may_own(*given))
    monkeypatch.setattr(Node, "connectors", lambda node: (steps.append(1) or each for each in connectors(node)))
    dumps: list[Dump] = []
    for file in (1, 2):
        replaced = dumps
        dumps = [site.attach(replace(JAVA, server_id=lambda at=at: 1 + at), 0, file) for at in range(count)]
        for each in replaced:
            each.close()
        site.tracker.record_connected_replica_positions()
    assert [each.index for each in site.tracker.list_retention_needs()] == [site.rig.index_of(2)] * count
    assert len(steps) < 20 * count


async def test_dump_at_a_node_that_was_cut_off_is_no_second_connector(autojump_clock) -> None:
    async with three_nodes() as site:
        old = site.attach(JAVA, 1, 1)
        await trio.sleep(20)
        old.node.is_cut_off = True
        site.attach(JAVA, 2, 2)
        await trio.sleep(60)
        old.node.is_cut_off = False
        await trio.sleep(10)
        old.close()
        assert await site.held() == [2]


@pytest.mark.parametrize(
    ("name", "client"), [("server id 5400", PYTHON), (FIXED_UUID, replace(PYTHON, uuid=lambda: FIXED_UUID))]
)
async def test_connector_continues_its_record_of_an_older_version(autojump_clock, name: str, client: Client) -> None:
    async with three_nodes() as site:
        site.tracker.restore_saved_replica_positions(decode_retention_needs([[name, site.rig.index_of(1), 60.0]]))
        assert await site.held() == [1]
        await site.visit(client, 1, 2)
        await site.visit(PYTHON, 1, 3, user="other")
        assert await site.held() == [2, 3]


async def test_what_a_connector_said_survives_the_saved_file(autojump_clock) -> None:
    async with three_nodes() as site:
        await site.visit(replace(POLLING, uuid=lambda: FIXED_UUID), 1, 2)
        assert await site.held() == [2]
        saved = json.dumps(encode_retention_needs(site.tracker.list_replicas_to_save()))
    (need,) = decode_retention_needs(json.loads(saved))
    assert (need.replica, need.shown_name, need.is_polling) == ("server id 5400 of cdc", FIXED_UUID, True)


@pytest.mark.parametrize(
    ("client", "flavor", "seconds", "is_missed"),
    [
        (POLLING, MYSQL, 20, False),
        (PYTHON, MYSQL, 1, True),
        (JAVA, MYSQL, 1, False),
        (JAVA, MYSQL, 20, True),
        (JAVA, MARIADB, 1, True),
    ],
)
async def test_connector_is_not_missed_after_a_poll_or_a_dump_of_flinks_snapshot(
    autojump_clock, client: Client, flavor: str, seconds: float, *, is_missed: bool
) -> None:
    """The alert for absent replicas goes by this metric."""
    async with three_nodes(flavor) as site:
        await site.visit(client, 1, 2, seconds=seconds)
        assert await site.held() == [2]
        (need,) = site.tracker.list_retention_needs()
    site.rig.purger.replicas.restore_saved_replica_positions([need])
    site.rig.purger.show()
    left = metrics.PROMETHEUS_REGISTRY.get_sample_value(
        "kingbus_replica_bytes_until_cut_off", {"replica": need.replica}
    )
    assert (not need.is_polling, left is not None) == (is_missed, is_missed)


@pytest.mark.parametrize("name", ["server id 5400 of cdc", "server id 5400", FIXED_UUID])
async def test_connector_is_forgotten_by_its_name_its_server_id_or_its_uuid(autojump_clock, name: str) -> None:
    async with three_nodes() as site:
        await site.visit(replace(PYTHON, uuid=lambda: FIXED_UUID), 1, 2)
        assert await site.held() == [2]
        await site.tracker.forget_replica(name)
        assert await site.held() == []


async def test_server_id_of_two_connectors_does_not_say_which_to_forget(autojump_clock) -> None:
    async with three_nodes() as site:
        for user in ("search", "billing"):
            await site.visit(PYTHON, 1, 2, user=user)
        assert await site.held() == [2, 2]
        with pytest.raises(UnknownReplicaError):
            await site.tracker.forget_replica("server id 5400")
