"""The listener with a relay behind it: what becomes of dumps that wait at the end of the log."""

import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import pytest
import trio

from kingbus.base import metrics
from kingbus.base.inputs.addresses import Address
from kingbus.mysql.protocol import auth
from kingbus.mysql.protocol.commands import BinlogDumpGtidCommand, encode_binlog_dump_gtid_command
from kingbus.mysql.protocol.constants import DumpFlag
from kingbus.relay.accounts.users import build_user_record, user_from_stored_record
from kingbus.relay.replicas.dump.dump import run_binlog_dump
from kingbus.relay.replicas.dump.request import STATE_ALL_SENT
from kingbus.relay.replicas.dump.shared_sender import CaughtUpReplicaSender
from kingbus.relay.replicas.server.binlog_server import BinlogServer
from tests.support.certificates import certificate
from tests.support.disk_node import until
from tests.support.relay_feed import Feed, begun
from tests.support.relay_logs import gtids
from tests.support.replicas.raw_client import RawClient
from tests.support.replicas.served_properties import UUID, MemorySource

KEY = auth.RsaPrivateKey.generate()
USERS = [
    user_from_stored_record(build_user_record("repl", "hunter2")),
    user_from_stored_record(build_user_record("root", "hunter2", ("replication", "admin"))),
]
REPLICA = "51e89af9-e4f4-11f1-8609-02fc00000001"
OK = bytes.fromhex("00000002000000")
HEAD = 3
"""ROTATE, FORMAT_DESCRIPTION, PREVIOUS_GTIDS."""
EACH = 4
"""Events of a transaction."""


class Listener:
    """A binlog server, its relay, and clients that log in with or without TLS."""

    def __init__(self, directory: Path, *, tls: bool) -> None:
        certificate_file, key_file = certificate(directory)
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        context.load_cert_chain(certificate_file, key_file)
        self._theirs = ssl.create_default_context(cafile=str(certificate_file)) if tls else None
        self.feed: Feed = begun()
        self.feed.send_all()
        self.transactions = 1
        self.sender = CaughtUpReplicaSender(self.feed.node.relay)
        self.server = BinlogServer(
            properties=MemorySource(),
            dumper=partial(run_binlog_dump, self.feed.node.relay, identity=self.feed.node, sender=self.sender),
            rsa_key=KEY,
            ssl_context=context,
        )
        self.server.set_users(USERS)

    @asynccontextmanager
    async def client(self, *, user: str = "repl", uuid: str = REPLICA) -> AsyncIterator[RawClient]:
        assert self.server.address is not None
        stream = await trio.open_tcp_stream("127.0.0.1", self.server.address.port)
        async with RawClient(stream) as client:
            if self._theirs is not None:
                await client.start_tls(self._theirs)
            assert await client.login(user, "hunter2") == OK
            for name, value in (("replica_uuid", uuid), ("master_binlog_checksum", "CRC32")):
                assert await client.execute(f"SET @{name} = '{value}'") == OK
            yield client

    @asynccontextmanager
    async def replica(self, **more: str) -> AsyncIterator[RawClient]:
        """One that has everything and was sent one more transaction with all that wait."""
        async with self.client(**more) as client:
            await dump(client)
            await events(client, HEAD + EACH * self.transactions)
            await until(lambda: all(each.state == STATE_ALL_SENT for each in self.server.replicas()))
            self.commit()
            await events(client, EACH)
            assert self.sender._waiting, "it is served alone"
            yield client

    def commit(self) -> None:
        self.transactions += 1
        self.feed.commit(10)
        self.feed.send(100)


@pytest.fixture(params=[False, True], ids=["plain", "tls"])
async def listener(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Listener]:
    made = Listener(tmp_path, tls=request.param)
    with trio.fail_after(30):
        async with trio.open_nursery() as nursery:
            await nursery.start(made.sender.run)
            await nursery.start(made.server.run)
            await made.server.start(Address(host="127.0.0.1", port=0))
            yield made
            nursery.cancel_scope.cancel()


async def dump(client: RawClient, known: str = "", *, flags: int = 0) -> None:
    command = BinlogDumpGtidCommand(
        file="", position=4, flags=DumpFlag(flags), server_id=71, gtid_set=gtids(known).encode()
    )
    await client.send(encode_binlog_dump_gtid_command(command))


async def events(client: RawClient, count: int) -> None:
    for _ in range(count):
        assert (await client.payload())[:1] == b"\0"


async def test_a_dump_ends_with_an_eof_or_error_packet_with_the_next_sequence_id(listener: Listener) -> None:
    """EOF for a non-blocking one, an error before the first event for one that is refused."""
    async with listener.client() as client:
        await dump(client, flags=DumpFlag.NON_BLOCK)
        await events(client, HEAD + EACH)
        assert (await client.payload())[:1] == b"\xfe"
        assert await client.packet() is None
    async with listener.client() as client:
        await dump(client, "a:1-9")
        assert (await client.error()).code == 1236


async def test_reconnecting_replica_causes_error_1236_on_its_previous_dump(listener: Listener) -> None:
    """The older one is told why in a packet with the next number; the newer one is served."""
    async with listener.replica() as older, listener.client() as newer:
        await dump(newer)
        error = await older.error()
        assert (error.code, "same server_uuid" in error.message) == (1236, True)
        assert await older.packet() is None
        await events(newer, HEAD + 2 * EACH)
        assert len(listener.server.replicas()) == 1


async def test_kill_drop_user_and_stopping_the_listener_each_end_a_waiting_dump(listener: Listener) -> None:
    """All end a dump that waits, and what comes afterwards is for the others."""
    async with listener.client(user="root", uuid=UUID) as root, listener.replica(user="root", uuid="") as going:
        async with listener.replica() as victim:
            await events(going, EACH)
            assert await root.execute(f"KILL {victim.thread_id}") == OK
            listener.commit()
            assert await victim.packet() is None
        async with listener.replica() as dropped:
            await events(going, 2 * EACH)
            listener.server.set_users(USERS[1:])
            listener.commit()
            assert (await dropped.error()).code == 1045
        await events(going, EACH)
        await listener.server.stop()
        assert await going.packet() is None
    assert not listener.sender._waiting


async def test_replica_status_shows_position_last_gtid_and_bytes_sent(listener: Listener) -> None:
    """Its position, its last transaction, and the bytes that it was sent."""
    before = metrics.value("kingbus_dump_bytes_total")
    async with listener.replica():
        await until(lambda: listener.server.replicas()[0].state == STATE_ALL_SENT)
        (shown,) = listener.server.replicas()
        visible = listener.feed.node.relay.state.visible
        assert (shown.file, shown.position) == (visible.served_name, visible.position)
        assert shown.last_gtid.endswith(":2")
        assert shown.uuid == REPLICA
        (facts,) = [each for each in listener.server.connections.processes() if each.state]
        assert facts.command == "Binlog Dump GTID"
    assert metrics.value("kingbus_dump_bytes_total") - before > visible.position


async def test_idle_replica_disconnect_removes_its_connection(listener: Listener) -> None:
    """At the end of the log, where nothing is sent that could fail."""
    async with listener.replica():
        pass
    await until(lambda: not len(listener.server.connections))
    assert not listener.sender._waiting
