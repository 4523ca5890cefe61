"""The listener with a log on disk behind it: what it ends, replaces, shows and refuses."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from kingbus.base import metrics
from kingbus.base.inputs.addresses import Address
from kingbus.mysql.protocol import auth
from kingbus.mysql.protocol.commands import BinlogDumpGtidCommand, encode_binlog_dump_gtid_command
from kingbus.mysql.protocol.constants import DumpFlag
from kingbus.relay.accounts.users import build_user_record, user_from_stored_record
from kingbus.relay.replicas.server.binlog_server import BinlogServer
from tests.support.disk_node import DiskNode, dumping, until
from tests.support.relay_logs import UUID_A, BinlogFile, gtids
from tests.support.replicas.raw_client import RawClient
from tests.support.replicas.served_properties import UUID, MemorySource

KEY = auth.RsaPrivateKey.generate()
USERS = [
    user_from_stored_record(build_user_record("repl", "hunter2")),
    user_from_stored_record(build_user_record("root", "hunter2", ("replication", "admin"))),
]
REPLICA = "51e89af9-e4f4-11f1-8609-02fc00000001"
OK = bytes.fromhex("00000002000000")
EVENTS = 15  # ROTATE, FORMAT_DESCRIPTION, PREVIOUS_GTIDS, and four for each of three transactions


@asynccontextmanager
async def serving(directory: Path) -> AsyncIterator[tuple[BinlogServer, DiskNode]]:
    async with dumping(directory) as (node, dumper):
        file = BinlogFile("binlog.000001", UUID_A, gtids(""))
        for number in (1, 2, 3):
            file.transaction(number)
        node.hold(file, size=5)
        server = BinlogServer(properties=MemorySource(), dumper=dumper, rsa_key=KEY)
        server.set_users(USERS)
        async with trio.open_nursery() as nursery:
            await nursery.start(server.run)
            await server.start(Address(host="127.0.0.1", port=0))
            yield server, node
            nursery.cancel_scope.cancel()


@asynccontextmanager
async def client_of(server: BinlogServer, *, user: str = "repl", uuid: str = REPLICA) -> AsyncIterator[RawClient]:
    assert server.address is not None
    async with RawClient(await trio.open_tcp_stream("127.0.0.1", server.address.port)) as client:
        assert await client.login(user, "hunter2") == OK
        for name, value in (("replica_uuid", uuid), ("master_binlog_checksum", "CRC32")):
            assert await client.execute(f"SET @{name} = '{value}'") == OK
        yield client


async def dump(client: RawClient, known: str = "", *, flags: int = 0) -> None:
    command = BinlogDumpGtidCommand(
        file="", position=4, flags=DumpFlag(flags), server_id=71, gtid_set=gtids(known).encode()
    )
    await client.send(encode_binlog_dump_gtid_command(command))


async def events(client: RawClient, count: int = EVENTS) -> None:
    for _ in range(count):
        assert (await client.payload())[:1] == b"\0"


async def test_dump_from_disk_ends_with_an_eof_or_error_packet(tmp_path: Path) -> None:
    """EOF for a non-blocking one, numbered on; errors before the first event come as ever."""
    async with serving(tmp_path) as (server, _):
        async with client_of(server) as client:
            await dump(client, flags=DumpFlag.NON_BLOCK)
            await events(client)
            assert (await client.payload())[:1] == b"\xfe"
            assert await client.packet() is None
        async with client_of(server) as client:
            await dump(client, "a:1-9")
            assert (await client.error()).code == 1236


async def test_reconnecting_replica_causes_error_1236_on_its_previous_dump(tmp_path: Path) -> None:
    """The older one is told why in a packet with the next number; the newer one is served."""
    async with serving(tmp_path) as (server, _), client_of(server) as older:
        await dump(older)
        await events(older)
        async with client_of(server) as newer:
            await dump(newer)
            await events(newer)
            error = await older.error()
            assert (error.code, "same server_uuid" in error.message) == (1236, True)
            assert await older.packet() is None
            assert len(server.replicas()) == 1


async def test_kill_and_stopping_the_listener_each_end_a_dump(tmp_path: Path) -> None:
    """Both close the connection."""
    async with (
        serving(tmp_path) as (server, _),
        client_of(server) as victim,
        client_of(server, user="root", uuid=UUID) as root,
    ):
        await dump(victim)
        await events(victim)
        assert await root.execute(f"KILL {victim.thread_id}") == OK
        assert await victim.packet() is None
        async with client_of(server) as another:
            await dump(another)
            await events(another)
            await server.stop()
            assert await another.packet() is None


async def test_the_status_shows_the_details_of_an_attached_replica(tmp_path: Path) -> None:
    """The status routes' facts and the counter of bytes."""
    before = metrics.value("kingbus_dump_bytes_total")
    async with serving(tmp_path) as (server, node), client_of(server) as client:
        await dump(client)
        await events(client)
        await until(lambda: server.replicas()[0].state.startswith("Source has sent all"))
        (shown,) = server.replicas()
        visible = node.relay.state.visible
        assert (shown.file, shown.position) == (visible.served_name, visible.position)
        assert shown.last_gtid.endswith(":3")
        assert shown.uuid == REPLICA
        (properties,) = [each for each in server.connections.processes() if each.state]
        assert properties.command == "Binlog Dump GTID"
    assert metrics.value("kingbus_dump_bytes_total") - before > visible.position


async def test_idle_replica_disconnect_removes_its_connection(tmp_path: Path) -> None:
    """At the end of the log, where nothing is sent that could fail."""
    async with serving(tmp_path) as (server, _):
        async with client_of(server) as client:
            await dump(client)
            await events(client)
        await until(lambda: not len(server.connections))
