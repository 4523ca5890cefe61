"""Encodes successful replies in the API's format, `{"message": "success", "data": ...}`.

Long-running replies are streamed, and stop when the client disconnects or its credentials are no longer valid.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from functools import partial

import trio
from fastapi.responses import JSONResponse, Response
from pydantic import BaseModel

from kingbus.admin.api.errors import UnavailableError
from kingbus.admin.http.access import AUTH_RECHECK_SCOPE_KEY, AsgiMessage, AsgiReceive, AsgiScope, AsgiSend
from kingbus.base.inputs.portable_json import portable
from kingbus.base.tasks import race


def build_success_response(data: object) -> JSONResponse:
    try:
        return JSONResponse({"message": "success", "data": _models_to_plain_data(data)})
    # Replace a value that JSON cannot encode, such as a path that is not UTF-8, so that the rest of the reply is still
    # sent.
    except ValueError:
        return JSONResponse({"message": "success", "data": portable(_models_to_plain_data(data, "python"))})


async def build_success_response_in_thread(data: object) -> JSONResponse:
    """Build a successful reply like `build_success_response`, but encode it in a thread because the data
    may be large.
    """
    return await trio.to_thread.run_sync(build_success_response, data)


async def build_batched_list_response(pieces: AsyncIterator[Sequence[BaseModel]]) -> Response:
    """Build the admin API's success reply, whose `data` is one JSON list of all the models that `pieces` yields in
    batches. Each batch is encoded in a thread.
    """
    written = [await trio.to_thread.run_sync(_encode_json_list_items, piece) async for piece in pieces]
    data = b",".join(written)
    return Response(b'{"message":"success","data":[%b]}' % data, media_type="application/json")


def _encode_json_list_items(piece: Sequence[BaseModel]) -> bytes:
    """Encode the models as the elements of a JSON list, without the brackets."""
    return b",".join(each.model_dump_json(by_alias=True).encode() for each in piece)


def _models_to_plain_data(data: object, mode: str = "json") -> object:
    if isinstance(data, BaseModel):
        return data.model_dump(mode=mode, by_alias=True)
    if isinstance(data, list):
        return [_models_to_plain_data(each, mode) for each in data]
    return data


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
