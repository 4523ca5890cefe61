"""Encodes successful replies in the API's format, `{"message": "success", "data": ...}`."""

from collections.abc import AsyncIterator, Sequence

import trio
from fastapi.responses import JSONResponse, Response
from pydantic import BaseModel

from kingbus.base.inputs.portable_json import portable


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
