"""The routes of the status web page: its static files, which need no credentials, and `/live`, which streams the page's
data as server-sent events.

The page parses that stream itself, because a browser's EventSource cannot send a token. Each stream ends after a few
minutes and the page reconnects, so that dead connections do not accumulate.
"""

import json
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio
from fastapi.responses import HTMLResponse, Response

from kingbus.admin.api.errors import ForbiddenError, UnauthorizedError, UnavailableError
from kingbus.admin.common.operation import HttpRequestContext, NonJsonReply, Route
from kingbus.admin.http.access import AsgiSend
from kingbus.admin.http.answers import StreamedReply
from kingbus.admin.http.page.live import PAGE_REFRESH_SECONDS, StatusPageDataCache
from kingbus.admin.service.operations import AdminOperationRegistry
from kingbus.relay.accounts.roles import AdminApiRole

PAGE_VIEWERS_MAX: Final = 32
STREAM_SECONDS_MAX: Final = 300.0
_PAGE_DIRECTORY: Final = Path(__file__).parent
PAGE_SECURITY_HEADERS: Final = {
    "content-security-policy": "default-src 'none'; script-src 'self'; style-src 'self'; "
    "connect-src 'self'; form-action 'none'; base-uri 'none'; frame-ancestors 'none'",
    "x-content-type-options": "nosniff",
    "referrer-policy": "no-referrer",
    "cache-control": "no-cache",
}
_MEDIA_TYPES: Final = {".css": "text/css", ".js": "text/javascript"}


def load_static_files() -> dict[str, NonJsonReply]:
    """Read the page's style sheet and scripts, and return them by URL path."""
    return {
        f"/{file.name}": NonJsonReply(content=file.read_bytes(), media_type=kind, headers=PAGE_SECURITY_HEADERS)
        for file in sorted(_PAGE_DIRECTORY.iterdir())
        if (kind := _MEDIA_TYPES.get(file.suffix))
    }


def static_file_routes() -> Iterator[Route]:
    """Yield a route for each of the page's static files."""
    for path, file in load_static_files().items():
        yield _make_static_file_route(path, file)


def _make_static_file_route(path: str, file: NonJsonReply) -> Route:
    def serve(_subject: object) -> NonJsonReply:
        return file

    return Route(
        "GET",
        path,
        role=AdminApiRole.NONE,
        summary="",
        reveals_no_channel_data=True,
        handler_method=serve,
        get_handler_object=str,
    )


class StatusPage:
    """Serves the web page and its data stream.

    The files are read when the node starts, so that they still match the running version after an upgrade has replaced
    them on disk.
    """

    TAG = "node"

    def __init__(self, operations: AdminOperationRegistry, *, version: str) -> None:
        self._version = version
        self._node = operations.name
        self._live = StatusPageDataCache(operations)
        self._viewers = trio.Semaphore(PAGE_VIEWERS_MAX)
        self._html = (_PAGE_DIRECTORY / "index.html").read_bytes()

    @Route("GET", "/", role=AdminApiRole.NONE, summary="A page for people", reveals_no_channel_data=True)
    def page(self) -> HTMLResponse:
        return HTMLResponse(self._html, headers=PAGE_SECURITY_HEADERS)

    @Route(
        "GET",
        "/live",
        role=AdminApiRole.READ,
        summary="The page's data, every second",
        description="Server-sent events, each a JSON object.",
        extra_openapi_responses={200: {"content": {"text/event-stream": {}}}},
    )
    def stream(self, call: HttpRequestContext) -> Response:
        viewer = {"node": self._node, "name": call.caller.name, "role": str(call.caller.role)}
        first = {"version": self._version, "viewer": viewer}
        return _LiveEventStream(self._live, json.dumps(first).encode(), self._viewers)


class _LiveEventStream(StreamedReply):
    """Sends the status page's data as a server-sent event each second, for as long as the browser listens."""

    def __init__(self, live: StatusPageDataCache, first: bytes, viewers: trio.Semaphore) -> None:
        busy = UnavailableError(
            f"{PAGE_VIEWERS_MAX} browsers are already viewing this node's status page, which is the limit",
            hint="open the status page of another cluster node",
        )
        super().__init__(
            slots=viewers, busy=busy, media_type="text/event-stream", headers={"cache-control": "no-store"}
        )
        self._live = live
        self._first = first

    async def write(self, send: AsgiSend) -> None:
        async def send_event(line: bytes) -> None:
            await send({"type": "http.response.body", "body": line + b"\n\n", "more_body": True})

        await self.send_status_and_headers(send)
        end = trio.current_time() + STREAM_SECONDS_MAX
        sent = b""
        # End the stream silently if the viewer's credentials are no longer accepted; the page's next request gets the
        # error.
        with suppress(UnauthorizedError, ForbiddenError):
            await send_event(b"data: " + self._first)
            while trio.current_time() < end:
                # Send an SSE comment as a keep-alive before collecting the cluster's state. The collection takes
                # seconds if another node hangs, and the browser would otherwise conclude that this node is down.
                await send_event(b": asking")
                if (data := await self._live.get_cluster_state_json()) is not sent:
                    await send_event(b"data: " + data)
                    sent = data
                await trio.sleep(PAGE_REFRESH_SECONDS)
        await send({"type": "http.response.body", "body": b"", "more_body": False})
