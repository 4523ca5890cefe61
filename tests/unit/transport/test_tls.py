"""TLS over real sockets: everything arrives, however it is sent and received."""

import random
import socket
from contextlib import asynccontextmanager
from datetime import UTC, datetime

import pytest
import trio

from kingbus.base.security.authority import MEMBER_ORGANIZATIONAL_UNIT, MemberCertificateIdentity, TrustedAuthorities
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.daemon.tls.peer_tls import _load_certificate
from kingbus.transport.connection import Connection
from kingbus.transport.tls import CLUSTER_NAME, TlsStream, client_context, server_context


@asynccontextmanager
async def linked():
    """Both ends of a connection with verified certificates."""
    trust = TrustedAuthorities(secret=ClusterKeyring.from_key_bytes(b"k" * 32))
    issued = trust.authority.issue_member_certificate(
        MemberCertificateIdentity(cluster_id=1, member_id=1, role=MEMBER_ORGANIZATIONAL_UNIT), datetime.now(UTC)
    )
    contexts = (client_context(trust.accepted_authorities_pem()), server_context(trust.accepted_authorities_pem()))
    for each in contexts:
        _load_certificate(each, issued)
    ends = {}

    async def shake(name, one, context, host):
        stream = trio.SocketStream(trio.socket.from_stdlib_socket(one))
        ends[name] = Connection(await TlsStream.handshake(stream, context, host=host))

    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        listener.listen()
        client = socket.create_connection(listener.getsockname())
        server, _ = listener.accept()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(shake, "client", client, contexts[0], CLUSTER_NAME)
        nursery.start_soon(shake, "server", server, contexts[1], None)
    yield ends["client"], ends["server"]
    for each in ends.values():
        await each.aclose()


async def send_in_pieces(connection, data, rng):
    """Several buffers at once, empty, tiny and larger than what is encrypted at once."""
    while data:
        buffers = []
        for _ in range(rng.randint(1, 5)):
            size = rng.choice([0, 1, 100, 16 << 10, (256 << 10) - 1, 3 << 20])
            buffers.append(data[:size])
            data = data[size:]
        await connection.send(buffers, stall_seconds=10)


async def receive_all(connection, count, rng):
    """Into spaces of any size, with pauses in which the sender fills the socket."""
    received = bytearray()
    while len(received) < count:
        space = bytearray(rng.choice([1, 1000, 16 << 10, 1 << 20, 2 << 20]))
        got = await connection.receive_into(memoryview(space))
        assert got
        received += space[:got]
        for _ in range(rng.choice([0, 0, 10])):
            await trio.lowlevel.checkpoint()
    return received


@pytest.mark.parametrize("seed", range(3))
async def test_tls_connection_delivers_large_data_in_order_in_both_directions(seed):
    rng = random.Random(seed)
    sent = [rng.randbytes(12 << 20) for _ in range(2)]
    async with linked() as ends, trio.open_nursery() as nursery:
        received = [None, None]

        async def receive(number):
            received[number] = await receive_all(ends[1 - number], len(sent[number]), rng)

        for number in range(2):
            nursery.start_soon(send_in_pieces, ends[number], memoryview(sent[number]), rng)
            nursery.start_soon(receive, number)
    assert [bytes(each) for each in received] == sent


async def test_a_member_that_reads_nothing_is_disconnected():
    """What the sockets hold is sent; then time runs out, however much was asked for."""
    async with linked() as (client, _server):
        with pytest.raises(trio.TooSlowError), trio.fail_after(30):
            await client.send([bytes(64 << 20)], stall_seconds=0.2)


async def test_every_read_after_the_peer_closes_returns_end_of_stream():
    async with linked() as (client, server):
        await client.send([b"last words"], stall_seconds=1)
        await client.aclose()
        space = bytearray(100)
        assert await server.receive_into(memoryview(space)) == 10
        assert space[:10] == b"last words"
        assert [await server.receive_into(memoryview(space)) for _ in range(2)] == [0, 0]
