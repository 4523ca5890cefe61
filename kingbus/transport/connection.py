"""Opens and wraps TCP or TLS connections between kingbus nodes, and sends and receives data on them without copying it.

Plain sockets use recv_into and sendmsg; for TLS, see tls.py. SO_SNDBUF is deliberately not set: that would cap the
buffer at net.core.wmem_max, usually about 200 KiB, while the kernel's own tuning reaches 4 MiB. Any other trio stream
works as well (see `Dial`). This module must not depend on what the bytes mean.
"""

import os
import socket
import ssl
from collections.abc import Callable, Sequence
from typing import Protocol

import trio

from kingbus.base.inputs.addresses import INVALID_HOST_MESSAGE, Address
from kingbus.base.membership.member import PeerAddress
from kingbus.base.net import resolver, sockets
from kingbus.base.net.socket_owner import is_from_own_user
from kingbus.base.pb import peer_pb2
from kingbus.transport.codec import Buffer, drop_sent
from kingbus.transport.errors import AddressInUseError, PeerUnreachableError, TlsError, TransportError
from kingbus.transport.tls import CLUSTER_NAME, TlsStream

# The maximum number of buffers that are passed to one `sendmsg` call, safely below Linux's limit of 1024.
IOV_MAX = 512

HANDSHAKE_SECONDS_MAX = 5.0

LINK_ERRORS = (OSError, trio.BrokenResourceError, trio.ClosedResourceError, trio.TooSlowError, TransportError)
"""The exceptions that only mean that one connection to another node has failed. Callers catch them and drop that
connection, instead of letting the node crash.
"""


class Connection:
    """A TCP or TLS connection to another kingbus node. One task may send while another task receives."""

    def __init__(
        self, stream: trio.abc.Stream, *, doubt: Callable[[peer_pb2.Hello, peer_pb2.HelloReply], str] | None = None
    ) -> None:
        """Wrap a connected stream to another kingbus node.

        `doubt` verifies that node's identity: given the handshake message and its reply, the function returns why the
        node is not the intended cluster member, or "" if it is.
        """
        self._stream = stream
        self.tls = stream if isinstance(stream, TlsStream) else None
        self.doubt = doubt
        self.peer_name = name_of(stream)
        if isinstance(stream, (trio.SocketStream, TlsStream)):
            stream.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    @property
    def is_encrypted(self) -> bool:
        """Whether this connection to another node uses TLS."""
        return isinstance(self._stream, TlsStream)

    def is_from_own_user(self) -> bool:
        """Tell whether the client of this accepted connection runs on this machine, as this node's user or as root."""
        return isinstance(self._stream, (trio.SocketStream, TlsStream)) and is_from_own_user(self._stream.socket)

    @property
    def certificate(self) -> bytes:
        """The other node's TLS certificate in DER form, if it was verified during the handshake; otherwise empty."""
        return self._stream.certificate if isinstance(self._stream, TlsStream) else b""

    @property
    def shown(self) -> bytes:
        """The TLS certificate (DER) that the peer presented, even if the certificate was not verified. Empty without
        TLS.
        """
        return self._stream.shown if isinstance(self._stream, TlsStream) else b""

    async def receive_into(self, space: memoryview) -> int:
        """Wait for data from the other node, write it into `space`, and return the number of bytes.
        Returns 0 if the other node has closed the connection.
        """
        if self.tls is not None:
            return await self.tls.receive_into(space)
        if isinstance(self._stream, trio.SocketStream):
            return await self._stream.socket.recv_into(space)
        data = await self._stream.receive_some(len(space))
        space[: len(data)] = data
        return len(data)

    async def wait_readable(self) -> None:
        """Wait until the peer sends data or closes the connection. For a stream that is not a socket, this cannot be
        detected, and the call waits forever.
        """
        if isinstance(self._stream, (trio.SocketStream, TlsStream)):
            await trio.lowlevel.wait_readable(self._stream.socket)
        else:
            await trio.sleep_forever()

    async def send(self, buffers: Sequence[Buffer], *, stall_seconds: float) -> None:
        """Send all of `buffers` to the peer. Raises trio.TooSlowError if no progress is made for `stall_seconds`."""
        rest = list(buffers)
        while rest:
            with trio.fail_after(stall_seconds):
                sent = await self._send_some_buffers(rest)
            rest = drop_sent(rest, sent)

    def send_now(self, data: bytes) -> int:
        """Send as much of `data` to the other node as the socket accepts without waiting, and return the number of
        bytes sent.

        The caller must pass any remaining bytes to `send` before sending anything else. A broken connection gives 0
        here, and `send` then raises the error.
        """
        try:
            if self.tls is not None:
                return self.tls.send_small(data)
            if isinstance(self._stream, trio.SocketStream):
                return os.write(self._stream.socket.fileno(), data)
        except OSError, TlsError:
            pass
        return 0

    async def _send_some_buffers(self, buffers: list[Buffer]) -> int:
        if isinstance(self._stream, trio.SocketStream):
            return await self._stream.socket.sendmsg(buffers[:IOV_MAX])
        if isinstance(self._stream, TlsStream):
            return await self._stream.send_some(buffers)
        await self._stream.send_all(buffers[0])
        return len(buffers[0])

    async def aclose(self) -> None:
        """Close the connection at once, without waiting for unsent data or a TLS shutdown."""
        await trio.aclose_forcefully(self._stream)


def name_of(stream: trio.abc.Stream) -> str:
    """Return the remote address of a connection, for log messages."""
    if not isinstance(stream, (trio.SocketStream, TlsStream)):
        return "a peer"
    try:
        host, port = stream.socket.getpeername()[:2]
    except OSError:
        return "a disconnected peer"
    return f"{host}:{port}"


class Dial(Protocol):
    """The interface of a function that opens a connection to another kingbus node at its peer URL.
    The function raises PeerUnreachableError with the URL and the reason if that fails.
    """

    async def __call__(
        self, url: str, *, timeout_seconds: float, ssl_context: ssl.SSLContext | None = None
    ) -> Connection: ...


async def dial(
    url: str, *, timeout_seconds: float, ssl_context: ssl.SSLContext | None = None, names_host: bool = False
) -> Connection:
    """Open a TCP connection to the kingbus node at the peer URL `url`. Raises PeerUnreachableError if that fails.

    With `ssl_context`, the connection uses TLS, whatever the URL's scheme. With `names_host`, the URL's host is sent as
    the TLS server name (SNI), so that the node presents its certificate for that host, if it has one, instead of its
    cluster certificate.
    """
    address = PeerAddress.parse(url)
    if address.scheme == "https" and ssl_context is None:
        raise PeerUnreachableError(f"{url}: this peer URL requires TLS, but no TLS is configured between peers")
    await resolver.wait_for_address(url)
    what = "connection"
    try:
        with trio.fail_after(timeout_seconds):
            stream = await trio.open_tcp_stream(address.host, address.port)
        if ssl_context is None:
            return Connection(stream)
        # Allow more time for the TLS handshake. The kernel accepts a connection at once, but a busy member may take
        # long to answer.
        what, timeout_seconds = "TLS handshake", max(timeout_seconds, HANDSHAKE_SECONDS_MAX)
        try:
            with trio.fail_after(timeout_seconds):
                names_host = names_host or ssl_context.check_hostname
                host = address.host if names_host else CLUSTER_NAME
                return Connection(await TlsStream.handshake(stream, ssl_context, host=host))
        except BaseException:
            await trio.aclose_forcefully(stream)
            raise
    except trio.TooSlowError:
        raise PeerUnreachableError(
            f"{url}: no {what} within {timeout_seconds:g} s {resolver.describe_attempt(url)}"
        ) from None
    except TlsError as error:
        raise TlsError(f"{url}: {error}", is_silent=error.is_silent) from None
    except UnicodeError:
        raise PeerUnreachableError(f"{url}: {INVALID_HOST_MESSAGE}") from None
    except (OSError, trio.BrokenResourceError) as error:
        is_down = isinstance(_unwrap_innermost_error(error), ConnectionRefusedError)
        text = f"{url}: {_describe_connect_error(error)} {resolver.describe_attempt(url)}"
        raise PeerUnreachableError(text, is_down=is_down) from None


def _unwrap_innermost_error(error: BaseException) -> BaseException:
    inner = error.__cause__ or error
    while isinstance(inner, BaseExceptionGroup):
        inner = inner.exceptions[0]
    return inner


def _describe_connect_error(error: BaseException) -> str:
    inner = _unwrap_innermost_error(error)
    text = getattr(inner, "strerror", None) or str(inner) or type(inner).__name__
    # Strip trio's prefix "Error connecting to (host, port): ", because the caller's message already names the address.
    return text.rpartition("): ")[2] if text.startswith("Error connecting to") else text


async def accept_tls(stream: trio.SocketStream, ssl_context: ssl.SSLContext) -> Connection:
    """Perform the server side of the TLS handshake on a connection that another node has opened, and return the
    encrypted connection. Raises TlsError and OSError.
    """
    return Connection(await TlsStream.handshake(stream, ssl_context))


async def open_listener(host: str, port: int) -> trio.SocketListener:
    """Open the TCP socket on which this node accepts connections from other nodes. Raises AddressInUseError if the port
    is taken, and TransportError for other failures.
    """
    try:
        listeners = await sockets.open_listeners(Address(host=host, port=port))
    except sockets.AddressInUseError as error:
        raise AddressInUseError(str(error)) from None
    except sockets.ListenError as error:
        raise TransportError(str(error)) from None
    # If the host name has several addresses, listen on the first and close the other listeners.
    for extra in listeners[1:]:
        await extra.aclose()
    return listeners[0]
