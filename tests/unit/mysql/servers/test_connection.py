"""Connections to sources that are slow or silent, or no sources at all."""

import socket

import pymysql
import pytest
import trio
import trio.testing
from hypothesis import example, given, settings
from hypothesis import strategies as st

from kingbus.base.pb.command_pb2 import TlsOptions
from kingbus.base.security.secrets import Secret
from kingbus.mysql.protocol.constants import SERVER_CAPABILITIES, Capability
from kingbus.mysql.protocol.packet import frame_payload_as_packets
from kingbus.mysql.servers.connection import SourceConnection
from kingbus.mysql.servers.errors import SourceRefusedError, SourceUnreachableError
from kingbus.mysql.servers.wire.clear_login import (
    PasswordWithheldError,
    RequestedPasswordForm,
    check_password_may_be_sent,
)
from tests.support.password_asker import PasswordAsker, greeting_of
from tests.support.password_collector import WAYS, PasswordCollector

TRIOS_OWN = 40
"""Threads that trio lends, also for looking up host names."""
X_PROTOCOL = bytes.fromhex("0b08051a00")
"""What MySQL says first at port 33060, without the length, which looks like a packet's header."""
TLS_REQUEST_BYTES = 36


@given(st.binary(max_size=90))
@example(X_PROTOCOL)
@settings(max_examples=60, deadline=None)
def test_garbage_server_greeting_fails_the_login_with_a_source_error(payload: bytes) -> None:
    """Such as another service at a mistyped port; any other exception would end the leader."""

    async def main() -> None:
        [listener] = await trio.open_tcp_listeners(0, host="127.0.0.1")

        async def greet() -> None:
            async with await listener.accept() as client:
                await client.send_all(frame_payload_as_packets(payload, 0)[0])

        async with listener, trio.open_nursery() as nursery:
            nursery.start_soon(greet)
            with pytest.raises((SourceUnreachableError, SourceRefusedError)):
                await SourceConnection.open(
                    f"127.0.0.1:{listener.socket.getsockname()[1]}",
                    user="u",
                    password=Secret("p"),
                    tls=TlsOptions(mode="disabled"),
                )

    trio.run(main)


async def test_source_login_can_be_cancelled_during_the_tls_handshake() -> None:
    """Or the source would hold up a failover for a minute just because it hangs."""
    [listener] = await trio.open_tcp_listeners(0, host="127.0.0.1")
    port = listener.socket.getsockname()[1]

    async def log_in() -> None:
        await SourceConnection.open(f"127.0.0.1:{port}", user="u", password=Secret("p"), tls=TlsOptions(), seconds=40)

    with trio.fail_after(20):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(log_in)
            silent = await listener.accept()
            await silent.send_all(greeting_of(SERVER_CAPABILITIES | Capability.SSL))
            received = b""
            while len(received) <= TLS_REQUEST_BYTES:
                received += await silent.receive_some()
            nursery.cancel_scope.cancel()
    for stream in (silent, listener):
        await stream.aclose()


async def test_unresponsive_sources_do_not_use_up_all_threads() -> None:
    """Each channel's source accepts and says nothing, as when a storage hangs below all of them."""
    [listener] = await trio.open_tcp_listeners(0, host="127.0.0.1", backlog=TRIOS_OWN + 9)
    port = listener.socket.getsockname()[1]

    async def log_in() -> None:
        await SourceConnection.open(
            f"127.0.0.1:{port}", user="u", password=Secret("p"), tls=TlsOptions(mode="disabled")
        )

    async with trio.open_nursery() as nursery:
        for _ in range(TRIOS_OWN + 5):
            nursery.start_soon(log_in)
        silent = [await listener.accept() for _ in range(TRIOS_OWN + 5)]
        with trio.fail_after(20):
            assert await trio.to_thread.run_sync(lambda: "ran") == "ran"
        nursery.cancel_scope.cancel()
    for stream in (*silent, listener):
        await stream.aclose()


async def test_an_invalid_source_host_name_is_reported_as_an_error() -> None:
    """It is one more source that cannot be reached."""
    with pytest.raises(SourceUnreachableError, match=r"^a\.\.b:3306: no host can have this name"):
        await SourceConnection.open("a..b:3306", user="u", password=Secret("p"), tls=TlsOptions(mode="disabled"))


@pytest.mark.parametrize("plugin", ["mysql_clear_password", "dialog"])
async def test_source_connection_refuses_a_request_for_the_password_in_clear_text(plugin: str) -> None:
    """Whoever answers at the source's address may ask for it."""
    asker = PasswordAsker(plugin)
    with trio.fail_after(20):
        async with trio.open_nursery() as nursery:
            address = await nursery.start(asker.run)
            with pytest.raises(SourceRefusedError, match="in clear text"):
                await SourceConnection.open(
                    str(address), user="u", password=Secret("sesame"), tls=TlsOptions(), is_trusted=True
                )
    assert asker.received
    assert b"sesame" not in asker.received


@pytest.mark.parametrize("tls", [False, True])
@pytest.mark.parametrize("way", WAYS)
async def test_plaintext_password_is_sent_only_to_a_trusted_server(way: str, tls: bool) -> None:
    """However it asks. PAM, LDAP and a user who is not in MySQL's cache need the password."""
    for is_trusted in (False, True):
        with (
            trio.fail_after(20),
            PasswordCollector(way, tls=tls) as server,
            pytest.raises(SourceRefusedError) as caught,
        ):
            await SourceConnection.open(
                server.address, user="u", password=Secret("sesame"), tls=TlsOptions(), is_trusted=is_trusted
            )
        assert isinstance(caught.value, PasswordWithheldError) != is_trusted
        assert server.has("sesame") == (is_trusted and (tls or "sha2" in way))


@pytest.mark.parametrize("demand", RequestedPasswordForm)
def test_verify_ca_mode_allows_sending_a_cleartext_password_over_tls(demand: RequestedPasswordForm) -> None:
    check_password_may_be_sent(demand, is_trusted=False, tls_mode="verify-ca", is_encrypted=True)


async def test_source_connection_sends_nothing_more_after_a_partially_sent_packet() -> None:
    """The source would read the next acknowledgement as the rest of it, with a wrong position."""
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.setblocking(False)
        connection = SourceConnection(pymysql.Connection(defer_connect=True), "source:3306", "u", 60)
        connection._socket = ours
        async with trio.open_nursery() as nursery:
            nursery.start_soon(connection.send, bytes(16 << 20))
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
        with trio.fail_after(20), pytest.raises(SourceUnreachableError, match="is incomplete"):
            await connection.send(b"next")


@pytest.mark.parametrize(("configured", "waited"), [(5, 30), (60, 60), (120, 120)])
async def test_dump_read_timeout_is_at_least_the_login_timeout(
    autojump_clock: object, configured: int, waited: int
) -> None:
    """A source sends nothing while it searches its files for the beginning."""
    ours, theirs = socket.socketpair()
    with ours, theirs:
        connection = SourceConnection(pymysql.Connection(defer_connect=True), "db:1", "u", configured)
        connection._socket = ours
        with pytest.raises(SourceUnreachableError, match=f"for {waited} s"):
            await connection.wait_readable()
