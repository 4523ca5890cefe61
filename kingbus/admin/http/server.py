"""Serving HTTP on a listening socket: the admin API and the metrics endpoint."""

from collections.abc import Awaitable, Callable
from functools import partial

import trio

from kingbus.admin.http.access import HEALTH_PATHS, AsgiApp, AsgiMessage, AsgiReceive, AsgiScope, AsgiSend
from kingbus.admin.http.connection import HttpConnection
from kingbus.admin.http.pacing import DrainingListener
from kingbus.admin.http.rules import route_template_for_path
from kingbus.admin.http.tls import PLAIN_HTTP_REFUSAL_BODY, HttpPortTlsConfig, accept_tls_connection
from kingbus.base import metrics
from kingbus.base.net.connection_limits import (
    ConnectionLimiter,
    ConnectionLimits,
    ConnectionSlot,
    close_write_side_and_drain,
)
from kingbus.base.net.sockets import BoundPort
from kingbus.base.security.revocations import RevokedClientCertificates

HTTP_CONNECTIONS_MAX = 256
# This limits how long pending HTTP replies may take at shutdown, because the node's whole shutdown has only 10 s.
HTTP_SHUTDOWN_SECONDS_MAX = 1.0
_CONTAINER_PROBE_PATHS = frozenset({"/health", "/ready"})


async def serve_http(
    app: AsgiApp,
    opened: BoundPort,
    stop: trio.Event,
    limiter: ConnectionLimiter | None = None,
    tls: HttpPortTlsConfig | None = None,
    *,
    is_interim: bool = False,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve HTTP, or HTTPS with `tls`, on the socket `opened` until `stop` is set.

    This function takes ownership of the socket. An error in a request ends only that request.
    An interim server is followed by another on the same port. So that the change cuts no request, it keeps no
    connection alive, and still answers those that it has accepted.
    """
    if limiter is None:
        limiter = ConnectionLimiter("http", ConnectionLimits.from_total(HTTP_CONNECTIONS_MAX))
    is_paced = tls is not None and tls.pacer is not None
    listeners = [DrainingListener(each) for each in opened.sockets] if is_paced else opened.listeners()
    open_now: set[HttpConnection] = set()
    handshakes: set[trio.CancelScope] = set()

    async def talk(stream: trio.SocketStream, slot: ConnectionSlot) -> None:
        secure = None
        if tls is not None:
            with trio.CancelScope() as handshake:
                handshakes.add(handshake)
                try:
                    secure = await accept_tls_connection(stream, tls, limiter.what)
                finally:
                    handshakes.remove(handshake)
            if handshake.cancelled_caught:
                return
        connection = HttpConnection(
            _close_after_reply(app) if is_interim else app,
            stream,
            slot,
            is_stopping=lambda: stop.is_set() and not is_interim,
            secure=secure,
            revoked=tls.get_revoked_certificates if tls is not None else RevokedClientCertificates,
        )
        open_now.add(connection)
        try:
            await connection.run()
        finally:
            open_now.remove(connection)

    async with trio.open_nursery() as connections:
        async with trio.open_nursery() as accepting:
            accepting.start_soon(
                partial(
                    limiter.serve,
                    listeners,
                    talk,
                    refuse=_send_too_many_connections if tls is None else _close_without_reply,
                    nursery=connections,
                )
            )
            task_status.started()
            await stop.wait()
            accepting.cancel_scope.cancel()
        connections.cancel_scope.deadline = trio.current_time() + HTTP_SHUTDOWN_SECONDS_MAX
        if is_interim:
            return
        for handshake in handshakes:
            handshake.cancel()
        for connection in open_now:
            connection.close_if_idle()


def _close_after_reply(app: AsgiApp) -> AsgiApp:
    async def closing(scope: AsgiScope, receive: AsgiReceive, send: AsgiSend) -> None:
        async def send_with_header(message: AsgiMessage) -> None:
            if message["type"] == "http.response.start":
                message = {**message, "headers": [*message["headers"], (b"connection", b"close")]}
            await send(message)

        await app(scope, receive, send_with_header)

    return closing


async def _send_too_many_connections(stream: trio.SocketStream) -> None:
    body = b'{"message": "too many connections"}'
    await stream.send_all(
        b"HTTP/1.1 503 Service Unavailable\r\nconnection: close\r\nretry-after: 1\r\n"
        b"content-type: application/json\r\ncontent-length: %d\r\n\r\n%b" % (len(body), body)
    )
    await close_write_side_and_drain(stream)


async def _close_without_reply(_stream: trio.SocketStream) -> None:
    """Refuse a surplus TLS connection without a reply, because the client would not understand an HTTP error before the
    handshake.
    """


def create_metrics_app(exposition: Callable[[], Awaitable[bytes]], admin: AsgiApp | None = None) -> AsgiApp:
    """Build the ASGI application for the metrics port (`metrics-addr`), which serves `/metrics` and passes health
    checks on to the admin API. Load balancers thus need no access to the admin port.

    The request headers are dropped, so that the admin API's Host and Origin checks do not reject a health check.
    """

    async def app(scope: AsgiScope, receive: AsgiReceive, send: AsgiSend) -> None:
        if admin is not None and route_template_for_path(scope["path"]) in HEALTH_PATHS:
            await admin({**scope, "headers": []}, receive, send)
            return
        found = scope["path"] == "/metrics" and scope["method"] in {"GET", "HEAD"}
        body = (
            await exposition() if found else b'{"message": "only GET /metrics, /health, /ready and /primary are here"}'
        )
        kind = metrics.PROMETHEUS_CONTENT_TYPE if found else "application/json"
        headers = [(b"content-type", kind.encode()), (b"content-length", str(len(body)).encode())]
        status = 200 if found else 404
        await send({"type": "http.response.start", "status": status, "headers": headers})
        await send({"type": "http.response.body", "body": b"" if scope["method"] == "HEAD" else body})

    return app


def require_tls_except_for_probes(app: AsgiApp, port: str) -> AsgiApp:
    """Wrap `app` so that only `/health` and `/ready` are answered over plain HTTP. `port` names the port in the metric
    of refused connections.

    The probes of Docker and Kubernetes must work whatever the node's TLS settings are, and Kubernetes cannot show a
    client certificate. These two paths need no credentials, and their replies contain no secret.
    """

    async def checked(scope: AsgiScope, receive: AsgiReceive, send: AsgiSend) -> None:
        if scope["scheme"] == "https" or scope["path"] in _CONTAINER_PROBE_PATHS:
            await app(scope, receive, send)
            return
        metrics.HTTP_TLS_CONNECTIONS_REFUSED.labels(port).inc()
        body = PLAIN_HTTP_REFUSAL_BODY
        headers = [
            (b"content-type", b"application/json"),
            (b"content-length", str(len(body)).encode()),
            (b"connection", b"close"),
        ]
        await send({"type": "http.response.start", "status": 400, "headers": headers})
        await send({"type": "http.response.body", "body": b"" if scope["method"] == "HEAD" else body})

    return checked
