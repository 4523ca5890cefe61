"""Serves one HTTP connection, passing its requests one after another to an ASGI application.

Only HTTP/1.1 and 1.0 are supported, through h11. Websockets are refused, and an offer of HTTP/2 is ignored. Every wait
for the client has a timeout.
"""

import contextlib
import json
import time
from collections.abc import Callable
from email.utils import formatdate
from functools import cache, partial
from typing import Any
from urllib.parse import unquote, urlsplit

import h11
import trio

from kingbus.admin.http.access import (
    CERTIFICATE_FAULT_SCOPE_KEY,
    OWN_USER_SCOPE_KEY,
    TLS_DETAILS_SCOPE_KEY,
    AsgiApp,
    AsgiMessage,
    AsgiScope,
)
from kingbus.admin.http.tls import SecureStream, connection_tls_details
from kingbus.base.log import get_logger
from kingbus.base.net.connection_limits import ConnectionSlot, close_write_side_and_drain
from kingbus.base.net.socket_owner import is_from_own_user
from kingbus.base.security.revocations import RevokedClientCertificates

_log = get_logger("http")

REQUEST_HEADER_BYTES_MAX = 64 << 10
FIRST_REQUEST_WAIT_SECONDS_MAX = 30.0
"""The timeout for the headers of the first request. It is long because browsers and load balancers connect
in advance.
"""
KEEP_ALIVE_IDLE_SECONDS_MAX = 75.0
"""How long a connection may be idle between two requests."""
REPLY_SEND_SECONDS_MAX = 60.0
"""The timeout for sending one part of an HTTP reply to the client."""
CONNECTION_CLOSE_SECONDS_MAX = 2.0
"""The timeout for gracefully closing an HTTP connection, including its TLS shutdown."""
SOCKET_IO_CHUNK_BYTES = 64 << 10
GIVE_WAY_SCOPE_KEY = "kingbus.give_way"
"""A function that lets a full port close this request's connection, until the request reads its body or replies."""


class _ClientGoneError(Exception):
    """The client has closed the connection, or no longer waits for a reply."""


class HttpConnection:
    """Serves the HTTP requests that arrive on one client connection.

    `is_stopping` returns true once the server accepts no more requests. `secure` is the TLS stream, if any. `revoked`
    returns the revoked client certificates, which are checked at every request.
    """

    def __init__(
        self,
        app: AsgiApp,
        stream: trio.SocketStream,
        slot: ConnectionSlot,
        *,
        is_stopping: Callable[[], bool],
        secure: SecureStream | None = None,
        revoked: Callable[[], RevokedClientCertificates] = RevokedClientCertificates,
    ) -> None:
        self._app = app
        self._stream: trio.abc.Stream = secure or stream
        self._part = partial(close_write_side_and_drain, stream) if secure is None else secure.aclose
        self._scheme = "http" if secure is None else "https"
        self._slot = slot
        self._is_stopping = is_stopping
        self._http = h11.Connection(h11.SERVER, max_incomplete_event_size=REQUEST_HEADER_BYTES_MAX)
        self._client = _host_and_port(stream.socket.getpeername())
        self._server = _host_and_port(stream.socket.getsockname())
        self._secured = connection_tls_details(secure)
        self._is_own_user = cache(partial(is_from_own_user, stream.socket))
        self._revoked = revoked
        self._is_head = False
        self._unsent = b""
        self._failure: Exception | None = None
        self._over = trio.Event()
        self._idle: trio.CancelScope | None = None

    async def run(self) -> None:
        """Serve this connection's HTTP requests one after another, until the client leaves or the server stops. The
        caller closes the socket.
        """
        seconds = FIRST_REQUEST_WAIT_SECONDS_MAX
        try:
            while (request := await self._wait_for_next_request(seconds)) is not None:
                await self._serve_request(request)
                if self._http.our_state is not h11.DONE or self._http.their_state is not h11.DONE:
                    break
                self._http.start_next_cycle()
                seconds = KEEP_ALIVE_IDLE_SECONDS_MAX
        except h11.RemoteProtocolError as error:
            with contextlib.suppress(_ClientGoneError):
                await self._send_error_and_mark_closing(error.error_status_hint, f"malformed request: {error}"[:200])
        except _ClientGoneError:
            return
        if self._http.our_state is not h11.IDLE:
            with trio.move_on_after(CONNECTION_CLOSE_SECONDS_MAX):
                await self._part()

    def close_if_idle(self) -> None:
        """Close the connection unless a request is in progress."""
        if self._idle is not None:
            self._idle.cancel()

    async def _wait_for_next_request(self, seconds: float) -> h11.Request | None:
        """Wait for the next request, and return None if none arrives within `seconds`."""
        if self._is_stopping():
            return None
        event: object = None
        self._is_head = False
        self._slot.mark_idle()
        with trio.move_on_after(seconds) as idle:
            self._idle = idle
            event = await self._receive_http_event()
        self._idle = None
        self._slot.mark_active()
        return event if isinstance(event, h11.Request) else None

    async def _receive_http_event(self) -> object:
        while (event := self._http.next_event()) is h11.NEED_DATA:
            if self._http.they_are_waiting_for_100_continue:
                await self._send_http_event(h11.InformationalResponse(status_code=100, headers=[]))
            try:
                self._http.receive_data(bytes(await self._stream.receive_some(SOCKET_IO_CHUNK_BYTES)))
            except trio.BrokenResourceError:
                raise _ClientGoneError from None
        return event

    async def _send_http_event(self, event: h11.Event) -> None:
        self._unsent += self._http.send(event) or b""
        await self._flush()

    async def _flush(self) -> None:
        data, self._unsent = memoryview(self._unsent), b""
        while data:
            self._slot.mark_idle()
            try:
                with trio.fail_after(REPLY_SEND_SECONDS_MAX):
                    data = data[await self._send_partial_data(data) :]
            except trio.BrokenResourceError, trio.TooSlowError:
                raise _ClientGoneError from None
            finally:
                self._slot.mark_active()

    async def _send_partial_data(self, data: memoryview) -> int:
        """Send the beginning of `data`, and return the number of bytes sent. A socket without TLS is given all the data
        at once, which saves system calls.
        """
        if len(data) > SOCKET_IO_CHUNK_BYTES and isinstance(self._stream, trio.SocketStream):
            try:
                return await self._stream.socket.send(data)
            except OSError as error:
                raise trio.BrokenResourceError from error
        await self._stream.send_all(data[:SOCKET_IO_CHUNK_BYTES])
        return min(len(data), SOCKET_IO_CHUNK_BYTES)

    async def _serve_request(self, request: h11.Request) -> None:
        self._is_head = request.method == b"HEAD"
        if request.http_version not in {b"1.0", b"1.1"}:
            await self._send_error_and_mark_closing(505, "only HTTP/1.1 is supported")
            return
        if fault := self._client_certificate_error():
            await self._send_error_and_mark_closing(403, fault)
            return
        if any(name == b"upgrade" and b"websocket" in value.lower() for name, value in request.headers):
            await self._send_error_and_mark_closing(403, "websockets are not supported")
            return
        try:
            scope = self._build_asgi_scope(request)
        except ValueError:
            await self._send_error_and_mark_closing(400, "malformed request: invalid target")
            return
        self._over = trio.Event()
        try:
            await self._app(scope, self._asgi_receive, self._asgi_send)
        except Exception:  # noqa: BLE001 - a request's error ends that request only
            _log.exception("request failed", method=scope["method"], path=scope["path"])
        if self._failure is not None:
            raise self._failure
        await self._flush()
        await self._send_error_and_mark_closing(
            500, "internal error while handling the request; see this node's log for details"
        )
        self._skip_unread_body()

    def _client_certificate_error(self) -> str:
        """Return a message if the client's certificate was revoked or has expired, or else an empty string."""
        client = self._secured
        if self._revoked().is_certificate_revoked(client):
            return f"the certificate {client.subject} was revoked"
        if client.has_verified_certificate and client.valid_until < time.time():
            return f"the certificate {client.subject} has expired"
        return ""

    async def _asgi_receive(self) -> AsgiMessage:
        """Implement ASGI's `receive`: deliver the body, then a disconnect once the client leaves or has its reply."""
        event: object = None
        if self._failure is None and self._http.their_state is not h11.SEND_BODY:
            await self._wait_for_request_end()
        elif self._failure is None:
            self._slot.mark_idle()
            try:
                event = await self._receive_http_event()
            except (_ClientGoneError, h11.RemoteProtocolError) as error:
                self._failure = error
                self._over.set()
            self._slot.mark_active()
        if isinstance(event, h11.Data):
            return {"type": "http.request", "body": bytes(event.data), "more_body": True}
        if isinstance(event, h11.EndOfMessage):
            return {"type": "http.request", "body": b"", "more_body": False}
        return {"type": "http.disconnect"}

    async def _wait_for_request_end(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._detect_disconnect)
            await self._over.wait()
            nursery.cancel_scope.cancel()

    async def _detect_disconnect(self) -> None:
        """Read from the socket while a reply is being produced, and signal the end of the request if the client has
        closed the connection.
        """
        try:
            data = bytes(await self._stream.receive_some(SOCKET_IO_CHUNK_BYTES))
        except trio.BrokenResourceError:
            data = b""
        if data:
            # Buffer the received data, which belongs to a pipelined next request that has to wait.
            self._http.receive_data(data)
        else:
            self._failure = self._failure or _ClientGoneError()
            self._over.set()

    async def _asgi_send(self, message: AsgiMessage) -> None:
        """Implement ASGI's `send`. Data for a client that has disconnected is dropped."""
        if self._failure is None:
            try:
                await self._write_asgi_message(message)
            except _ClientGoneError as error:
                self._failure = error
        if self._failure is not None or self._http.our_state is not h11.SEND_BODY:
            self._over.set()

    async def _write_asgi_message(self, message: AsgiMessage) -> None:
        if message["type"] == "http.response.start":
            headers = [*message.get("headers", ()), (b"date", formatdate(usegmt=True).encode())]
            response = h11.Response(status_code=message["status"], headers=headers)
            if any(
                name == b"content-length" and int(value) <= SOCKET_IO_CHUNK_BYTES for name, value in response.headers
            ):
                # The body is ready. Send both together, so that the client wakes up only once.
                self._unsent = self._http.send(response)
            else:
                await self._send_http_event(response)
            return
        if (body := message.get("body", b"")) and not self._is_head:
            await self._send_http_event(h11.Data(data=body))
        if not message.get("more_body", False):
            await self._send_http_event(h11.EndOfMessage())

    def _skip_unread_body(self) -> None:
        """Discard the buffered part of the request body that the application did not read, so that the connection can
        be reused for the next request.
        """
        while self._http.their_state is h11.SEND_BODY:
            if self._http.next_event() is h11.NEED_DATA:
                return

    def _build_asgi_scope(self, request: h11.Request) -> AsgiScope:
        target = request.target
        # Reduce an absolute URL, as proxies send it, to its path and query.
        if not target.startswith((b"/", b"*")):
            parts = urlsplit(target)
            target = (parts.path or b"/") + (b"?" + parts.query if parts.query else b"")
        path, _, query = target.partition(b"?")
        return {
            "type": "http",
            "asgi": {"version": "3.0", "spec_version": "2.3"},
            "http_version": request.http_version.decode("ascii"),
            "method": request.method.decode("ascii").upper(),
            "scheme": self._scheme,
            "path": unquote(path.decode("ascii")),
            "raw_path": path,
            "query_string": query,
            "root_path": "",
            "headers": list(request.headers),
            "client": self._client,
            "server": self._server,
            "extensions": {},
            GIVE_WAY_SCOPE_KEY: self._slot.mark_idle,
            OWN_USER_SCOPE_KEY: self._is_own_user,
            TLS_DETAILS_SCOPE_KEY: self._secured,
            CERTIFICATE_FAULT_SCOPE_KEY: self._client_certificate_error,
        }

    async def _send_error_and_mark_closing(self, status: int, message: str) -> None:
        """Send an HTTP error with a JSON `message` and `Connection: close`. Do nothing if a reply to this request has
        already begun.
        """
        if self._http.our_state not in {h11.IDLE, h11.SEND_RESPONSE}:
            return
        body = json.dumps({"message": message}).encode()
        headers = [
            (b"content-type", b"application/json"),
            (b"content-length", str(len(body)).encode()),
            (b"connection", b"close"),
        ]
        await self._write_asgi_message({"type": "http.response.start", "status": status, "headers": headers})
        await self._write_asgi_message({"type": "http.response.body", "body": body})


def _host_and_port(address: tuple[Any, ...]) -> tuple[str, int]:
    return str(address[0]), int(address[1])
