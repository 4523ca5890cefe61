"""The client side of calls (RPC requests with a reply) between kingbus nodes.

A node that is not a cluster member yet, and only knows an address, can make calls too. This module must not depend on
what the methods mean, or on which connections are reused (kept_connections.py).
"""

import ssl
from collections.abc import Callable
from dataclasses import dataclass

import trio

from kingbus import __version__
from kingbus.base.net import resolver
from kingbus.base.pb import peer_pb2
from kingbus.transport.codec import (
    CALL_LIMITS,
    HELLO_LIMITS,
    PROTOCOL,
    Frame,
    FrameBuffer,
    FrameType,
    encode_frame,
    parse_body,
)
from kingbus.transport.connection import LINK_ERRORS, Connection, Dial, dial
from kingbus.transport.errors import ConnectionEndedError, FrameError, HelloRefusedError, PeerUnreachableError, TlsError
from kingbus.transport.hello import Lane, Refusal

# The size limit for a request between nodes equals that of the admin API, because nodes forward admin requests to each
# other.
BODY_BYTES_MAX = 1 << 20
# The timeout for opening a connection to another kingbus node. It is generous, because connecting takes milliseconds
# within a cluster's network.
DIAL_SECONDS_MAX = 2.0


@dataclass(frozen=True, slots=True, kw_only=True)
class CallReply:
    """The reply to a request that this node sent to another kingbus node. `status` is 200 on success, and otherwise an
    HTTP-like error code that `message` explains.
    """

    status: int
    message: str = ""
    body: bytes = b""


def stranger_hello() -> peer_pb2.Hello:
    """Build the handshake message with which a node that has not joined a cluster yet opens a connection for RPC
    requests. The message has no cluster id and no member id.
    """
    return peer_pb2.Hello(protocol=PROTOCOL, lane=Lane.CALL.value, version=__version__)


async def call_url(
    url: str,
    method: str,
    body: bytes = b"",
    *,
    timeout_seconds: float,
    hello: peer_pb2.Hello | None = None,
    ssl_context: ssl.SSLContext | None = None,
    dial: Dial = dial,
    keep: Callable[[Connection], bool] | None = None,
) -> CallReply:
    """Connect to the kingbus node at a peer URL, send one request for `method`, and return the reply.

    If the node accepts further requests, the connection is offered to `keep` for reuse, which may return False to
    decline. Raises HelloRefusedError if the node refuses the connection, and PeerUnreachableError if there is no
    connection, no reply in time, or an invalid reply. Unless the error says that the request was not sent, the node may
    have received the request.
    """
    seconds = min(timeout_seconds, DIAL_SECONDS_MAX)
    connection = None
    was_sent = False
    is_kept = False
    await resolver.wait_for_address(url)
    try:
        with trio.fail_after(timeout_seconds):
            connection = await dial(url, timeout_seconds=seconds, ssl_context=ssl_context)
            try:
                accepted = await greet(connection, hello or stranger_hello(), seconds)
                was_sent = True
                reply = await ask(connection, method, body, timeout_seconds)
                is_kept = keep is not None and accepted.takes_calls and keep(connection)
                return reply
            finally:
                if not is_kept:
                    await connection.aclose()
    except TlsError as error:
        problem = str(error)
        problem = problem if problem.startswith(url) else f"{url}: {problem}"
        raise PeerUnreachableError(problem, was_sent=was_sent) from None
    except HelloRefusedError, PeerUnreachableError:
        raise
    except trio.TooSlowError:
        if was_sent:
            problem = f"no answer within {timeout_seconds:g} s"
        elif connection is None:
            problem = f"no connection within {timeout_seconds:g} s {resolver.describe_attempt(url)}"
        else:
            problem = f"connected, but no answer within {seconds:g} s"
        raise PeerUnreachableError(f"{url}: {problem}", was_sent=was_sent) from None
    except LINK_ERRORS as error:
        problem = str(error) or type(error).__name__
        raise PeerUnreachableError(f"{url}: {problem}", was_sent=was_sent) from None


async def greet(connection: Connection, hello: peer_pb2.Hello, timeout_seconds: float) -> peer_pb2.HelloReply:
    """Perform the handshake on a new connection to another kingbus node: send `hello`, which identifies this node, and
    return the other node's reply.

    Raises HelloRefusedError if the other node refuses the connection, or if its TLS certificate is not that of the
    intended cluster member.
    """
    await connection.send([encode_frame(FrameType.HELLO, hello)], stall_seconds=timeout_seconds)
    with trio.fail_after(timeout_seconds):
        frame = await receive_one(connection, FrameBuffer(HELLO_LIMITS))
    reply = parse_body(peer_pb2.HelloReply(), frame.body)
    if frame.type is not FrameType.HELLO_REPLY:
        raise FrameError(
            f"the peer sent a {frame.type.name} frame instead of a reply to the hello that opens the connection"
        )
    # Check that the peer's certificate names the intended cluster member only after the handshake message was sent. A
    # node that was dialled by mistake can then log who connected.
    problem = connection.doubt(hello, reply) if connection.doubt is not None else ""
    # A node shuts down for good when told that it was removed or is displaced. So believe such a refusal only if the
    # peer's certificate is valid, and otherwise report the certificate problem.
    if not reply.accepted and not (problem and reply.code in {Refusal.REMOVED, Refusal.DISPLACED}):
        raise HelloRefusedError(reply.code, reply.reason, process_id=reply.process_id)
    if problem:
        raise HelloRefusedError(Refusal.CERTIFICATE, problem, process_id=reply.process_id)
    return reply


async def ask(connection: Connection, method: str, body: bytes, timeout_seconds: float) -> CallReply:
    """Send one RPC request for `method` over an established connection to another kingbus node, and return the reply. A
    `body` above 1 MiB is not sent, and gives a reply with status 413.
    """
    if len(body) > BODY_BYTES_MAX:
        return CallReply(
            status=413, message=f"the body of the request to the peer has {len(body)} bytes, which exceeds 1 MiB"
        )
    question = encode_frame(FrameType.CALL, peer_pb2.Call(method=method, body=body))
    await connection.send([question], stall_seconds=timeout_seconds)
    frame = await receive_one(connection, FrameBuffer(CALL_LIMITS))
    if frame.type is not FrameType.CALL_REPLY:
        raise FrameError(f"the peer sent a {frame.type.name} frame instead of a reply to the request")
    reply = parse_body(peer_pb2.CallReply(), frame.body)
    return CallReply(status=reply.status, message=reply.message, body=reply.body)


async def receive_one(connection: Connection, buffer: FrameBuffer) -> Frame:
    """Receive exactly one protocol frame, such as a handshake message or an RPC reply, from another kingbus node.
    Raises ConnectionEndedError if the node closes the connection first, and FrameError if the frame is invalid or more
    data follows.
    """
    while True:
        count = await connection.receive_into(buffer.space())
        if count == 0 and buffer.pending_bytes:
            raise FrameError("the connection ended while a frame from the peer was only partly received")
        if count == 0:
            raise ConnectionEndedError("the connection was closed by the peer")
        frames = buffer.received(count)
        if frames:
            if len(frames) > 1 or buffer.pending_bytes:
                raise FrameError("the peer sent more than one frame where exactly one was expected")
            return frames[0]
