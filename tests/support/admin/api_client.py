"""A client of the admin API of a member in memory."""

import concurrent.futures
import functools
from typing import Any

import httpx
import trio

from kingbus.admin.http.access import AccessSettings
from kingbus.admin.http.app import create_app
from tests.support.admin.fakes import Member1, Pair

SOURCE = {
    "mysql_addr": "10.0.0.9:3306",
    "mysql_user": "repl",
    "mysql_password": "hunter2",
    "semi_sync": False,
    "syncer_id": 1001,
}


@functools.cache
def openapi_document() -> dict[str, Any]:
    """What the API says of itself."""

    async def ask() -> Any:
        app = create_app(Pair().n1.operations, version="1.2.3")
        transport = httpx.ASGITransport(app=app)  # type: ignore[arg-type]
        async with httpx.AsyncClient(transport=transport, base_url="http://127.0.0.1") as client:
            return (await client.get("/openapi.json")).json()

    with concurrent.futures.ThreadPoolExecutor() as threads:  # this one has a loop already
        found: dict[str, Any] = threads.submit(trio.run, ask).result()
    return found


class Browser:
    """Calls one member's app in this process."""

    def __init__(self, member: Member1, access: AccessSettings | None = None) -> None:
        self._app = create_app(member.operations, version="1.2.3", access=access)

    async def ask(self, method: str, path: str, **options: Any) -> httpx.Response:
        """The reply, whose status must be one that the API promises for its route."""
        transport = httpx.ASGITransport(app=self._app)  # type: ignore[arg-type]
        async with httpx.AsyncClient(transport=transport, base_url="http://127.0.0.1") as client:
            reply = await client.request(method, path, **options)
        operation = openapi_document()["paths"].get(path.partition("?")[0], {}).get(method.lower())
        if operation is not None and reply.status_code != 500:
            assert str(reply.status_code) in operation["responses"], (method, path, reply.text)
        return reply

    async def data(self, method: str, path: str, body: object = None) -> Any:
        reply = await self.ask(method, path, json=body)
        assert reply.status_code == 200, reply.text
        assert reply.json()["message"] == "success"
        return reply.json()["data"]

    async def raw(self, path: str) -> tuple[bytes, httpx.Headers]:
        reply = await self.ask("GET", path)
        assert reply.status_code == 200, reply.text
        return reply.content, reply.headers

    async def refused(self, method: str, path: str, body: object = None) -> tuple[int, str]:
        reply = await self.ask(method, path, json=body)
        assert isinstance(reply.json()["message"], str)
        assert "data" not in reply.json()
        return reply.status_code, reply.json()["message"]
