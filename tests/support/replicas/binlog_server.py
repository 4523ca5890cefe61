"""A binlog server over a log in memory, and clients for it."""

import uuid as uuids
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace

import trio
import trio.testing

from kingbus.base.inputs.addresses import Address
from kingbus.mysql.protocol import auth
from kingbus.mysql.protocol.commands import BinlogDumpGtidCommand, encode_binlog_dump_gtid_command
from kingbus.mysql.protocol.constants import DumpFlag
from kingbus.mysql.protocol.packet import frame_payload_as_packets
from kingbus.relay.accounts.users import RelayUserAccount, build_user_record, user_from_stored_record
from kingbus.relay.replicas.dump.request import DumpProgress, DumpRequest
from kingbus.relay.replicas.server.binlog_server import BinlogServer
from kingbus.relay.replicas.wire.streams import ReplicaStreamWriter
from tests.support.replicas.raw_client import RawClient
from tests.support.replicas.served_properties import UUID, MemorySource

KEY = auth.RsaPrivateKey.generate()
PASSWORD = "hunter2"


def without_digest(name: str, password: str) -> RelayUserAccount:
    """One that has to log in in full first, as those of earlier versions."""
    return replace(user_from_stored_record(build_user_record(name, password)), sha2_fast_auth_digest=None)


USERS = [
    without_digest("repl", PASSWORD),
    user_from_stored_record(build_user_record("reader", PASSWORD, ())),
    user_from_stored_record(build_user_record("root", PASSWORD, ("replication", "admin"))),
]
LOCAL = Address(host="127.0.0.1", port=0)
REPLICA = "51e89af9-e4f4-11f1-8609-02fc00000001"
OK = bytes.fromhex("00000002000000")


@dataclass
class MemoryDumper:
    """Dumps a fixed list of events, then ends, waits for ever, or fails."""

    events: list[bytes] = field(default_factory=lambda: [b"rotate", b"format", b"event"])
    failure: Exception | None = None
    requests: list[DumpRequest] = field(default_factory=list)

    async def __call__(self, request: DumpRequest, *, sink: ReplicaStreamWriter, progress: DumpProgress) -> None:
        self.requests.append(request)
        progress.file, progress.position = "binlog.000003", 700
        progress.last_transaction = (uuids.UUID(UUID).bytes, "", 28)
        progress.oldest_unsent_event_time = 940
        for event in self.events:
            data, progress.next_sequence = frame_payload_as_packets(b"\0" + event, progress.next_sequence)
            await sink.send(data)
        if self.failure is not None:
            raise self.failure
        if not request.non_blocking:
            await trio.sleep_forever()


@asynccontextmanager
async def serving(**options: object) -> AsyncIterator[BinlogServer]:
    """A listener on a free port of loopback."""
    arguments = {"properties": MemorySource(), "dumper": MemoryDumper(), "rsa_key": KEY} | options
    server = BinlogServer(**arguments)
    server.set_users(USERS)
    async with trio.open_nursery() as nursery:
        await nursery.start(server.run)
        await server.start(LOCAL)
        with trio.fail_after(20):
            yield server
        nursery.cancel_scope.cancel()


async def connect(server: BinlogServer) -> RawClient:
    assert server.address is not None
    return RawClient(await trio.open_tcp_stream("127.0.0.1", server.address.port))


async def replica(server: BinlogServer, user: str = "repl", uuid: str = REPLICA) -> RawClient:
    """A client that is logged in and has said what replicas say."""
    client = await connect(server)
    assert await client.login(user, PASSWORD) == OK
    if uuid:
        assert await client.execute(f"SET @slave_uuid = '{uuid}', @replica_uuid = '{uuid}'") == OK
    return client


async def until(condition) -> None:
    """Wait for a condition; the deadline is `serving`'s."""
    while not condition():
        await trio.testing.wait_all_tasks_blocked(0.001)


def dump_gtid(gtid_set: bytes = bytes(8), *, flags: int = 2, server_id: int = 71) -> bytes:
    return encode_binlog_dump_gtid_command(
        BinlogDumpGtidCommand(file="", position=4, flags=DumpFlag(flags), server_id=server_id, gtid_set=gtid_set)
    )


async def begin_dump(client: RawClient, payload: bytes | None = None) -> None:
    await client.send(payload or dump_gtid())
    for event in (b"rotate", b"format", b"event"):
        assert await client.payload() == b"\0" + event
