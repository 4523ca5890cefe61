"""HTTP as clients of every kind speak it, and that what one of them does costs only itself."""

import json
from collections.abc import AsyncIterator

import pytest
import trio
from fastapi.responses import StreamingResponse
from hypothesis import given, settings
from hypothesis import strategies as st

from kingbus.admin.http import connection
from kingbus.admin.http.access import AsgiReceive, AsgiScope, AsgiSend
from kingbus.base.inputs.addresses import Address
from kingbus.base.net.connection_limits import ConnectionLimiter, ConnectionLimits
from tests.support.admin.http_server import serving

UPGRADE = (
    b"GET / HTTP/1.1\r\nHost: x\r\nConnection: keep-alive, Upgrade\r\nUpgrade: websocket\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: bKdPyn3u98cTfZJSh4TNeQ==\r\n\r\n"
)
FRAME = b"\x81\x80\0\0\0\0"
GET = b"GET /fine HTTP/1.1\r\nHost: x\r\n\r\n"


async def ask(address: Address, data: bytes) -> bytes:
    """Everything that comes back until the server closes, or the answer to one `GET /fine`."""
    answer = b""
    async with await trio.open_tcp_stream(address.host, address.port) as client:
        try:
            await client.send_all(data)
            async for more in client:
                answer += more
                if answer.endswith(b'"/fine", "", 0]'):
                    break
        except trio.BrokenResourceError:
            pass
    return answer


@pytest.mark.parametrize(
    ("sent", "status"),
    [
        (UPGRADE, 403),
        (UPGRADE + FRAME, 403),
        (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + b"\0" * 40, 400),
        (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", 505),
        (b"GET /\xff HTTP/1.1\r\nHost: x\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\n\r\n", 400),
        (b"GET http://[x/ HTTP/1.1\r\nHost: x\r\n\r\n", 400),
        (b"POST / HTTP/1.1\r\nHost: x\r\ntransfer-encoding: chunked\r\n\r\nnonsense\r\n", 400),
        (b"GET / HTTP/1.1\r\nHost: x\r\nA: " + b"a" * connection.REQUEST_HEADER_BYTES_MAX * 2, 431),
        (b"GET /broken HTTP/1.1\r\nHost: x\r\n\r\n", 500),
        (b"HEAD / HTTP/1.1\r\nHost: x\r\n\r\nnonsense\r\n\r\n", 400),
    ],
)
async def test_unsupported_http_requests_are_refused(sent: bytes, status: int) -> None:
    """With a status and a sentence; whoever else is there is not touched."""
    async with serving() as address, await trio.open_tcp_stream(address.host, address.port) as other:
        await other.send_all(GET[:10])
        head, _, body = (await ask(address, sent)).rpartition(b"\r\n\r\n")
        assert b"HTTP/1.1 %d " % status in head
        assert json.loads(body)["message"]
        await other.send_all(GET[10:])
        assert (await other.receive_some()).startswith(b"HTTP/1.1 200 ")


async def test_a_truncated_reply_is_not_mistaken_for_a_complete_reply() -> None:
    """The connection ends before the length that was promised."""
    async with serving() as address:
        answer = await ask(address, b"GET /half HTTP/1.1\r\nHost: x\r\n\r\n")
    assert answer.startswith(b"HTTP/1.1 200 ")
    assert answer.endswith(b"\r\n\r\n")


async def test_pipelined_http_requests_are_answered_in_order() -> None:
    """Sent at once, with bodies that are read or not, in the form of proxies, and with an offer of another protocol; a
    client that waits to be told sends its body then.
    """
    asked = (
        b"POST /a%20b?c=d HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\nabc"
        b"POST /unread HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\nabc"
        b"HEAD /head HTTP/1.1\r\nHost: x\r\n\r\n"
        b"GET http://elsewhere:80/proxy?x HTTP/1.1\r\nHost: x\r\n\r\n"
        b"GET /old HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n"
    ) + GET
    async with serving() as address:
        answer = await ask(address, asked)
        assert answer.count(b"HTTP/1.1 200 ") == 6
        told = [
            json.loads(line) for line in answer.split(b"\r\n\r\n")[1:] for line in [line.partition(b"HTTP")[0]] if line
        ]
        assert told == [
            ["POST", "/a b", "c=d", 3],
            ["POST", "/unread", "", 0],
            ["GET", "/proxy", "x", 0],
            ["GET", "/old", "", 0],
            ["GET", "/fine", "", 0],
        ]
        async with await trio.open_tcp_stream(address.host, address.port) as client:
            await client.send_all(b"PUT / HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\nExpect: 100-continue\r\n\r\n")
            assert (await client.receive_some()).startswith(b"HTTP/1.1 100 ")
            await client.send_all(b"ab")
            assert (await client.receive_some()).startswith(b"HTTP/1.1 200 ")


async def test_streaming_http_response_is_delivered_completely() -> None:
    """Frameworks wait meanwhile for the client to go, and would break off if it seemed gone."""

    async def pieces() -> AsyncIterator[bytes]:
        for _ in range(5):
            await trio.sleep(0.001)
            yield b"piece "

    async def app(scope: AsgiScope, receive: AsgiReceive, send: AsgiSend) -> None:
        await StreamingResponse(pieces())(scope, receive, send)

    async with serving(app=app) as address:
        answer = await ask(address, b"GET / HTTP/1.0\r\n\r\n")
    assert answer.endswith(b"\r\n\r\n" + b"piece " * 5)


async def test_client_disconnect_is_detected_while_the_handler_is_running() -> None:
    """Although nothing is sent to it."""
    is_asked, is_noticed = trio.Event(), trio.Event()

    async def app(_scope: AsgiScope, receive: AsgiReceive, _send: AsgiSend) -> None:
        await receive()
        is_asked.set()
        assert (await receive())["type"] == "http.disconnect"
        is_noticed.set()

    async with serving(app=app) as address:
        async with await trio.open_tcp_stream(address.host, address.port) as client:
            await client.send_all(GET)
            await is_asked.wait()
            assert not is_noticed.is_set()
        with trio.fail_after(20):
            await is_noticed.wait()


async def test_idle_connections_are_evicted_at_the_connection_limit() -> None:
    """The one that has said nothing for the longest goes; who is being answered stays."""
    limiter = ConnectionLimiter(
        "admin", ConnectionLimits(total=3, per_client_address=3, unauthenticated_connections_max=3)
    )
    async with serving(limiter) as address:
        silent = [await trio.open_tcp_stream(address.host, address.port) for _ in range(6)]
        assert (await ask(address, GET)).startswith(b"HTTP/1.1 200 ")
        assert await silent[0].receive_some() == b""
        for each in silent:
            await each.aclose()


async def test_a_connection_with_an_incomplete_request_times_out(autojump_clock: object) -> None:
    """Also that of a client that sends its request a byte at a time."""
    async with serving() as address:
        with trio.fail_after(2 * connection.FIRST_REQUEST_WAIT_SECONDS_MAX):
            async with await trio.open_tcp_stream(address.host, address.port) as client:
                await client.send_all(b"GET")
                assert await client.receive_some() == b""


@settings(max_examples=40, deadline=None)
@given(
    st.lists(
        st.one_of(
            st.binary(max_size=40),
            st.sampled_from([GET, UPGRADE, FRAME, b"\r\n", b"\r\n\r\n", b"GET / HTTP/1.1\r\n", b"Host: x\r\n"]),
            st.sampled_from([b"Content-Length: 5\r\n", b"Transfer-Encoding: chunked\r\n", b"Expect: 100-continue\r\n"]),
        ),
        max_size=8,
    )
)
def test_http_server_survives_arbitrary_request_bytes(pieces: list[bytes]) -> None:
    """It answers the next client."""

    async def run() -> None:
        async with serving() as address:
            async with await trio.open_tcp_stream(address.host, address.port) as client:
                await client.send_all(b"".join(pieces))
                await client.send_eof()
                with trio.move_on_after(5) as patience:
                    while await client.receive_some():
                        pass
                assert not patience.cancelled_caught
            assert (await ask(address, GET)).startswith(b"HTTP/1.1 200 ")

    trio.run(run)
