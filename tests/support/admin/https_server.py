"""An ASGI application served over HTTPS, and a client for it."""

import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import httpx
import trio
import trio.testing

from kingbus.admin.http.access import AsgiApp
from kingbus.admin.http.server import create_metrics_app, serve_http
from kingbus.admin.http.tls import HttpPortTlsConfig
from kingbus.base.inputs.addresses import Address
from kingbus.base.net.connection_limits import ConnectionLimiter
from kingbus.base.net.sockets import bound_address, open_listening_socket
from kingbus.base.security.revocations import RevokedClientCertificates


async def _fine() -> bytes:
    return b"fine"


@asynccontextmanager
async def serving(
    context: ssl.SSLContext,
    *,
    plain: bool = False,
    limiter: ConnectionLimiter | None = None,
    app: AsgiApp | None = None,
    revoked: Callable[[], RevokedClientCertificates] = RevokedClientCertificates,
) -> AsyncIterator[Address]:
    """An application behind TLS; stops in the end, and in time."""
    opened, stop = (open_listening_socket(Address(host="127.0.0.1", port=0), what="admin-url"), trio.Event())
    tls = HttpPortTlsConfig(get_ssl_context=lambda: context, get_revoked_certificates=revoked, allows_plain_http=plain)
    app = app or create_metrics_app(_fine)
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            await nursery.start(serve_http, app, opened, stop, limiter, tls)
            yield bound_address(opened)
            stop.set()


async def get(address: Address, context: ssl.SSLContext, scheme: str = "https") -> httpx.Response:
    async with httpx.AsyncClient(verify=context, trust_env=False) as client:
        return await client.get(f"{scheme}://localhost:{address.port}/metrics")
