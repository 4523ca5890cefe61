"""The page's routes: files that anybody may load, since they contain no facts, and `/live` with the
facts.

`/live` sends server-sent events. A browser's own client for these cannot send a token, so the page
reads them itself. A stream ends after some minutes, and the page opens the next one, so that no
dead connection stays open.
"""

import json
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final

import trio
from fastapi import APIRouter, Request
from fastapi.responses import HTMLResponse, Response

from kingbus.admin.access import CALLER, Send
from kingbus.admin.errors import UnavailableError
from kingbus.admin.long_reply import LongReply
from kingbus.admin.operations import Operations
from kingbus.admin.page.live import EVERY_SECONDS, Live
from kingbus.admin.roles import Role
from kingbus.admin.rules import needs

VIEWERS_MAX: Final = 32
STREAM_SECONDS_MAX: Final = 300.0
_HERE: Final = Path(__file__).parent
_KINDS: Final = {"page.css": "text/css", "page.js": "text/javascript"}
_HEADERS: Final = {
    "content-security-policy": "default-src 'none'; script-src 'self'; style-src 'self'; "
    "connect-src 'self'; form-action 'none'; base-uri 'none'; frame-ancestors 'none'",
    "x-content-type-options": "nosniff",
    "referrer-policy": "no-referrer",
    "cache-control": "no-cache",
}


def page_routes(operations: Operations) -> APIRouter:
    routes = APIRouter(tags=["node"])
    live = Live(operations)
    viewers = trio.Semaphore(VIEWERS_MAX)
    anybody = needs(Role.NONE, of_no_channel=True)
    html = (_HERE / "index.html").read_text("utf-8")

    @routes.get("/", response_class=HTMLResponse, summary="A page for people", **anybody)
    async def page() -> Response:
        return HTMLResponse(html, headers=_HEADERS)

    for name, kind in _KINDS.items():
        routes.add_api_route(
            f"/{name}", _file(name, kind), include_in_schema=False, response_model=None, **anybody
        )

    @routes.get(
        "/live",
        summary="The page's data, every second",
        description="Server-sent events, each a JSON object.",
        response_class=Response,
        responses={200: {"content": {"text/event-stream": {}}}},
        **needs(Role.READ),
    )
    async def stream(request: Request) -> Response:
        caller = request.scope[CALLER]
        viewer = {"viewer": {"name": caller.name, "role": str(caller.role)}}
        return _Stream(live, json.dumps(viewer).encode(), viewers)

    return routes


def _file(name: str, kind: str) -> Callable[[], Awaitable[Response]]:
    content = (_HERE / name).read_bytes()

    async def file() -> Response:
        return Response(content, media_type=kind, headers=_HEADERS)

    return file


class _Stream(LongReply):
    """Sends an event each second for as long as the client listens."""

    def __init__(self, live: Live, first: bytes, viewers: trio.Semaphore) -> None:
        busy = UnavailableError(
            f"{VIEWERS_MAX} pages of this node are open", hint="open the page of another node"
        )
        super().__init__(
            places=viewers,
            busy=busy,
            media_type="text/event-stream",
            headers={"cache-control": "no-store"},
        )
        self._live = live
        self._first = first

    async def write(self, send: Send) -> None:
        async def tell(line: bytes) -> None:
            await send({"type": "http.response.body", "body": line + b"\n\n", "more_body": True})

        await self.begin(send)
        await tell(b"data: " + self._first)
        end = trio.current_time() + STREAM_SECONDS_MAX
        while trio.current_time() < end:
            # The facts take seconds if a member hangs, and the page takes silence for this node's
            # death. So a comment is sent first.
            await tell(b": asking")
            await tell(b"data: " + await self._live.facts())
            await trio.sleep(EVERY_SECONDS)
        await send({"type": "http.response.body", "body": b"", "more_body": False})
