"""An ASGI application served over HTTP."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from kingbus.admin.http.access import AsgiApp, AsgiMessage, AsgiReceive, AsgiScope, AsgiSend
from kingbus.admin.http.server import serve_http
from kingbus.base.inputs.addresses import Address
from kingbus.base.net.connection_limits import ConnectionLimiter
from kingbus.base.net.sockets import bound_address, open_listening_socket


async def echo(scope: AsgiScope, receive: AsgiReceive, send: AsgiSend) -> None:
    """Tells what it was asked; `/broken` raises, `/half` after it has begun."""
    if scope["path"] == "/broken":
        raise ValueError("a defect")
    body = b""
    if scope["path"] != "/unread":
        more = True
        while more:
            message: AsgiMessage = await receive()
            if message["type"] == "http.disconnect":
                return
            body += message["body"]
            more = message["more_body"]
    told = [scope["method"], scope["path"], scope["query_string"].decode(), len(body)]
    data = json.dumps(told).encode()
    headers = [(b"content-length", str(len(data)).encode())]
    await send({"type": "http.response.start", "status": 200, "headers": headers})
    if scope["path"] == "/half":
        raise ValueError("a defect")
    await send({"type": "http.response.body", "body": data})


@asynccontextmanager
async def serving(limiter: ConnectionLimiter | None = None, app: AsgiApp = echo) -> AsyncIterator[Address]:
    """Stops in the end, and in time."""
    opened, stop = (open_listening_socket(Address(host="127.0.0.1", port=0), what="admin-url"), trio.Event())
    address = bound_address(opened)
    with trio.fail_after(200):
        async with trio.open_nursery() as nursery:
            await nursery.start(serve_http, app, opened, stop, limiter)
            yield address
            stop.set()
