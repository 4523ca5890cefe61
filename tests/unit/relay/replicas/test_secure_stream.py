"""TLS that can send without waiting, with a real client at the other end of a socket."""

import socket
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path

import pytest
import trio
import trio.testing

from kingbus.cluster.storage.errors import StorageError
from kingbus.relay.replicas.wire.secure_stream import accept_tls
from kingbus.relay.replicas.wire.streams import ReplicaStreamWriter
from tests.support.certificates import certificate

VERSIONS = [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3]
SMALL = bytes(range(250)) * 200


@pytest.fixture
def connected(tmp_path: Path) -> Callable[..., object]:
    """Makes a sink, and the client that reads what is sent to it."""
    certificate_file, key_file = certificate(tmp_path)
    ours = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    ours.load_cert_chain(certificate_file, key_file)
    theirs = ssl.create_default_context(cafile=str(certificate_file))

    @asynccontextmanager
    async def make(version: ssl.TLSVersion) -> AsyncIterator[tuple[ReplicaStreamWriter, trio.SSLStream]]:
        theirs.maximum_version = version
        near, far = (trio.SocketStream(trio.socket.from_stdlib_socket(end)) for end in socket.socketpair())
        client = trio.SSLStream(far, theirs, server_hostname="localhost", https_compatible=True)
        with trio.fail_after(20):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(client.do_handshake)
                stream, (told, _, _) = await accept_tls(near, ours, unread=b"")
            assert told == version.name.replace("_", ".")
            yield ReplicaStreamWriter(stream), client
        near.socket.close()
        far.socket.close()

    return make


async def read(client: trio.SSLStream, count: int) -> bytes:
    data = bytearray()
    while len(data) < count and (more := await client.receive_some(1 << 16)):
        data += more
    return bytes(data)


@pytest.mark.parametrize("version", VERSIONS)
async def test_small_tls_write_completes_without_yielding_to_the_event_loop(
    version: ssl.TLSVersion, connected: Callable[..., object]
) -> None:
    """Without a turn of the event loop, and the client can read all of it."""
    async with connected(version) as (sink, client):
        assert sink.can_send_nowait
        assert sink.connection is None, "it would leave in the clear"
        for _ in range(3):
            assert sink.send_nowait(b"packets")
        assert await read(client, 21) == b"packets" * 3
        await client.send_all(b"answer")
        assert await sink._stream.receive_some() == b"answer"


@pytest.mark.parametrize("version", VERSIONS)
async def test_bytes_that_do_not_fit_a_full_socket_are_sent_later_in_order(
    version: ssl.TLSVersion, connected: Callable[..., object]
) -> None:
    """A record that has left in part is finished before the next one, small or large."""
    async with connected(version) as (sink, client):
        sent = 0
        while sink.send_nowait(SMALL):
            sent += 1
        assert sink.is_broken, "half a packet has left"
        async with trio.open_nursery() as nursery:

            async def rest() -> None:
                await sink.send_remaining_bytes()
                await sink.send(SMALL * 30)
                await sink.send(b"end")

            nursery.start_soon(rest)
            await trio.testing.wait_all_tasks_blocked()
            expected = SMALL * (sent + 31) + b"end"
            assert await read(client, len(expected)) == expected
        assert not sink.is_broken


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize("says_so", [False, True])
async def test_tls_stream_ends_on_client_close_with_or_without_close_notify(
    version: ssl.TLSVersion, connected: Callable[..., object], *, says_so: bool
) -> None:
    """Whether it takes leave, as TLS asks, or just closes, as MySQL's clients do."""
    async with connected(version) as (sink, client):
        ended: list[bytes] = []

        async def drain(receive: Callable[[], Awaitable[bytes]]) -> None:
            ended.append(await receive())

        async with trio.open_nursery() as nursery:
            nursery.start_soon(drain, sink._stream.receive_some)
            await trio.testing.wait_all_tasks_blocked()
            if says_so:
                nursery.start_soon(client.unwrap)
                await trio.testing.wait_all_tasks_blocked()
                nursery.cancel_scope.cancel()
            else:
                await client.aclose()
        assert ended == [b""]


class InFile:
    """Packets in the middle of a file, which may not be opened without blocking."""

    def __init__(self, path: Path, packets: bytes, *, is_cached: bool) -> None:
        self.length, self._path, self._is_cached = len(packets), path, is_cached
        path.write_bytes(b"before" + packets + b"after")

    @contextmanager
    def opened(self, *, may_block: bool):
        if not (may_block or self._is_cached):
            raise BlockingIOError
        with self._path.open("rb") as file:
            yield file.fileno(), len(b"before")


@pytest.mark.parametrize("is_cached", [True, False])
async def test_send_file_over_tls_delivers_exactly_the_files_packets(
    connected: Callable[..., object], tmp_path: Path, *, is_cached: bool
) -> None:
    """All of them and nothing else, in several pieces."""
    packets = SMALL * 21
    async with connected(ssl.TLSVersion.TLSv1_3) as (sink, client):
        async with trio.open_nursery() as nursery:
            file = InFile(tmp_path / "segment", packets, is_cached=is_cached)
            nursery.start_soon(sink.send_packets_from_file, file, trio.to_thread.run_sync)
            assert await read(client, len(packets)) == packets
        await sink.send(b"end")
        assert await read(client, 3) == b"end"


async def test_tls_send_of_a_truncated_file_raises_and_marks_the_connection_broken(
    connected: Callable[..., object], tmp_path: Path
) -> None:
    """No error packet may follow, because the replica may have half a packet."""
    async with connected(ssl.TLSVersion.TLSv1_3) as (sink, _):
        file = InFile(tmp_path / "segment", b"packets", is_cached=True)
        file.length += 100
        with pytest.raises(StorageError, match="ends where packets should be"):
            await sink.send_packets_from_file(file, trio.to_thread.run_sync)
        assert sink.is_broken


async def test_tls_send_to_a_disconnected_client_raises_and_marks_the_connection_broken(
    connected: Callable[..., object],
) -> None:
    """The rest of the buffer tells."""
    async with connected(ssl.TLSVersion.TLSv1_3) as (sink, client):
        await client.aclose()
        assert not sink.send_nowait(SMALL)
        with pytest.raises(trio.BrokenResourceError):
            await sink.send_remaining_bytes()
        assert sink.is_broken
