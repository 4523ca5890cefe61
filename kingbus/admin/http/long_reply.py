"""The base class for long-running streamed HTTP replies, which stop when the client disconnects or its credentials are
no longer valid.
"""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial

import trio
from fastapi.responses import Response

from kingbus.admin.api.errors import UnavailableError
from kingbus.admin.http.access import AUTH_RECHECK_SCOPE_KEY, AsgiMessage, AsgiReceive, AsgiScope, AsgiSend
from kingbus.base.tasks import race


class StreamedReply(Response):
    """A streamed reply of unknown length. Subclasses send it in `write`.

    Each reply takes one slot of the semaphore `slots`. If no slot is free, the request is refused with the error
    `busy`.
    """

    def __init__(
        self,
        *,
        slots: trio.Semaphore,
        busy: UnavailableError,
        media_type: str,
        headers: Mapping[str, str] | None = None,
    ) -> None:
        super().__init__(media_type=media_type, headers=headers)
        del self.headers["content-length"]
        # Tell nginx not to buffer the reply, because it would delay each part until its buffer is full.
        self.headers["x-accel-buffering"] = "no"
        self._slots = slots
        self._busy = busy

    async def write(self, send: AsgiSend) -> None:
        """Stream the HTTP reply through `send`; subclasses implement this. An error raised before
        `send_status_and_headers` is called becomes an ordinary HTTP error reply.

        If the client's credentials become invalid, `send` raises AdminError. Only the final chunk can be sent after
        that, for example to report the error.
        """
        raise NotImplementedError

    async def send_status_and_headers(self, send: AsgiSend) -> None:
        """Begin the streamed reply by sending the HTTP status 200 and the headers."""
        await send({"type": "http.response.start", "status": 200, "headers": self.raw_headers})

    async def __call__(self, scope: AsgiScope, receive: AsgiReceive, send: AsgiSend) -> None:

        async def send_checked(message: AsgiMessage) -> None:
            if message.get("more_body"):
                await scope[AUTH_RECHECK_SCOPE_KEY]()
            await send(message)

        try:
            self._slots.acquire_nowait()
        except trio.WouldBlock:
            raise self._busy from None
        try:
            await run_until_client_disconnects(receive, partial(self.write, send_checked))
        finally:
            self._slots.release()


async def run_until_client_disconnects(receive: AsgiReceive, work: Callable[[], Awaitable[None]]) -> None:
    """Run `work`, and cancel it if the client disconnects. An error from `work` is passed on."""
    await race(work, partial(_wait_for_disconnect, receive))


async def _wait_for_disconnect(receive: AsgiReceive) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass
