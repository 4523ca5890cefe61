"""Replicas with the server id or uuid of the source: they would skip its transactions silently."""

from typing import Any
from uuid import UUID

import pytest
import trio.testing

from kingbus.mysql.protocol.programs import is_server
from kingbus.relay.replicas.connections import ConnectionRegistry, RunningDump
from kingbus.relay.replicas.dump.request import DumpProgress, DumpRequest
from kingbus.relay.sql.replica_status import ReplicaStatusValues
from tests.support.relay_logs import SERVER_ID, UUID_A, UUID_B, BinlogFile, gtids
from tests.support.relay_node import RelayNode, Replica, by_gtid, by_position
from tests.support.replicas.served_properties import MemorySource

A, B = str(UUID(bytes=UUID_A)), str(UUID(bytes=UUID_B))
ANOTHER = "cccccccc-0000-0000-0000-000000000003"


def held(**more: Any) -> tuple[RelayNode, BinlogFile]:
    """Transactions 1-3 of source a, whose server id is SERVER_ID."""
    node, file = RelayNode(), BinlogFile("binlog.000001", UUID_A, gtids(""), **more)
    for number in range(1, 4):
        file.transaction(number)
    node.hold(file, size=5)
    return node, file


def taken_over(node: RelayNode, *, server_id: int) -> BinlogFile:
    """The first file of the next source, b, with one transaction."""
    node.session(epoch=2, uuid=UUID_B)
    file = BinlogFile("binlog.000009", UUID_B, gtids("a:1-3"), server_id=server_id)
    file.transaction(1)
    return file


def a_server(**more: Any) -> dict[str, Any]:
    return {"is_server": True, "server_id": SERVER_ID, "replica_uuid": ANOTHER, **more}


def is_refused(replica: Replica, text: str = f"server_id {SERVER_ID}") -> bool:
    refusal = replica.refusal
    return refusal is not None and refusal.code == 1236 and text in refusal.message


@pytest.mark.parametrize(
    "request_",
    [
        by_gtid("", **a_server()),
        by_gtid("a:1-3", **a_server()),
        by_position("", **a_server()),
        by_position("", **a_server(replica_uuid="")),
    ],
)
async def test_a_replica_with_the_sources_server_id_is_refused_at_once(request_: DumpRequest) -> None:
    """Whatever it has, and before the first event, as it would stop itself at its source."""
    node, _ = held()

    replica = await node.dump(request_)

    assert is_refused(replica)
    assert not replica.raw


@pytest.mark.parametrize("more", [{"is_server": False}, {"server_id": SERVER_ID + 1}])
async def test_cdc_clients_and_servers_with_a_different_server_id_may_dump(more: dict[str, Any]) -> None:
    """A CDC client may have any server id, since it skips nothing."""
    node, file = held()

    replica = await node.dump(by_gtid("", **a_server(**more)))

    assert replica.finished
    assert b"".join(replica.stored) == file.bytes()


async def test_a_replica_is_refused_when_a_new_source_has_the_same_server_id() -> None:
    """The replica stays attached and is told before it skips the first transaction."""
    node, _ = held()
    request = by_gtid("a:1-3", **a_server(server_id=12), non_blocking=False)
    replica = Replica(request)
    with trio.fail_after(20):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(replica.attach, node)
            await trio.testing.wait_all_tasks_blocked()
            file = taken_over(node, server_id=12)
            node.hold(file)

    assert is_refused(replica, "server_id 12")
    assert "33" not in replica.kinds[-2:], "no GTID event of it was sent"


async def test_replica_promoted_to_source_is_not_disconnected_from_the_relay() -> None:
    """It skips what it wrote itself."""
    node, _ = held()
    request = by_gtid("a:1-3", **a_server(server_id=12, replica_uuid=B), non_blocking=False)
    async with node.dumping(request) as replica:
        node.hold(taken_over(node, server_id=12))
        await trio.testing.wait_all_tasks_blocked()
        assert replica.refusal is None
        assert replica.progress.last_gtid == f"{B}:1"


@pytest.mark.parametrize(("has", "is_served"), [("a:1-3", True), ("a:1-2", False)])
async def test_old_source_needs_a_new_server_id_to_fetch_transactions_it_lost(has: str, *, is_served: bool) -> None:
    """It would skip its own transactions, although it no longer has them."""
    node, _ = held()
    node.hold(taken_over(node, server_id=12))

    replica = await node.dump(by_gtid(has, **a_server(replica_uuid=A)))

    assert replica.finished is is_served
    assert is_refused(replica) is not is_served
    renamed = await node.dump(by_gtid(has, **a_server(replica_uuid=A, server_id=13)))
    assert renamed.finished


class Identity:
    """A node that knows what its receiver does."""

    server_id = 999

    def __init__(self, state: str) -> None:
        self._state = state

    async def receiver(self) -> ReplicaStatusValues:
        return ReplicaStatusValues(state=self._state, host="db1", port=3306, user="r", source_uuid=A)


@pytest.mark.parametrize(("state", "is_served"), [("running", False), ("connecting", True)])
async def test_replica_with_the_sources_server_uuid_is_refused_unless_the_source_is_down(
    state: str, *, is_served: bool
) -> None:
    """A copied auto.cnf. If the source is away, it is the source itself that came back."""
    node, _ = held()
    request = by_gtid("a:1-3", **a_server(replica_uuid=A, server_id=13))

    replica = await node.dump(request, identity=Identity(state))

    assert replica.finished is is_served
    assert is_refused(replica, "auto.cnf") is not is_served


@pytest.mark.parametrize(
    ("attributes", "expected"),
    [
        ({"_client_name": "libmysql", "program_name": "mysqld"}, True),
        ({"_client_name": "libmysql"}, True),  # MySQL 5.6 and MariaDB
        ({"_client_name": "libmysql", "program_name": "mysqlbinlog"}, False),
        ({"_client_name": "go-mysql"}, False),
        ({}, False),
    ],
)
def test_replica_servers_are_recognized_by_connection_attributes(attributes: dict[str, str], *, expected: bool) -> None:
    assert is_server(attributes) is expected


@pytest.mark.parametrize(("program", "name"), [(False, "mariadb-server-1"), (True, "server id 1")])
def test_binlog_client_with_the_sources_server_id_is_not_mistaken_for_the_source(*, program: bool, name: str) -> None:
    """MariaDB has no uuids, and `mariadb-binlog --stop-never` has server id 1, as many sources do.
    The relay would no longer pull from a source that seems to be its replica.
    """
    connections = ConnectionRegistry(MemorySource(flavor="mariadb"))
    request = by_position(server_id=1, is_server=not program)
    dump = RunningDump(request=request, progress=DumpProgress(file="binlog.000001"))
    connections.register_binlog_dump(connections.add("10.0.0.1", 5000), dump)

    assert list(connections.iter_replica_files()) == [(name, "binlog.000001")]
