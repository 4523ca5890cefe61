"""Wraps protobuf messages in the JSON bodies of requests between members."""

import zlib
from base64 import b64decode, b64encode
from collections.abc import Awaitable
from typing import Any, Final, Protocol

from google.protobuf.message import DecodeError, Message

from kingbus.admin.api.errors import BadRequestError

PLAIN_BYTES_MAX: Final = 512 << 10
MESSAGE_BYTES_MAX: Final = 16 << 20


class Forward(Protocol):
    """A function that sends an admin request to the cluster's Raft leader and returns the reply's data.

    Pass a protobuf message as `body` without encoding it; the function checks and encodes the message.
    """

    def __call__(self, method: str, path: str, body: object, *, wait: bool = True) -> Awaitable[Any]: ...


def packed(message: Message) -> dict[str, str]:
    """Encode a protobuf message in base64 as the JSON body of a request to another node.

    Such requests are limited to 1 MiB, so a large message, such as one with a long GTID set, is compressed first.
    """
    data = message.SerializeToString()
    if len(data) <= PLAIN_BYTES_MAX:
        return {"message": b64encode(data).decode()}
    return {"compressed": b64encode(zlib.compress(data, 1)).decode()}


def unpacked[P: Message](body: object, message: P) -> P:
    """Decode the base64, and possibly compressed, protobuf in another node's JSON request body into `message`, and
    return `message`. Raises BadRequestError if the body is malformed.
    """
    try:
        if not isinstance(body, dict):
            raise TypeError
        if "compressed" in body:
            compressed = b64decode(body["compressed"], validate=True)
            data = zlib.decompressobj().decompress(compressed, MESSAGE_BYTES_MAX)
        else:
            data = b64decode(body["message"], validate=True)
        message.ParseFromString(data)
    except KeyError, ValueError, TypeError, DecodeError, zlib.error:
        raise BadRequestError("the request body is not a valid base64-encoded protobuf message") from None
    return message
