"""Compresses GTID sets that are too long for a request to the admin API."""

import zlib
from base64 import b64decode, b64encode
from collections.abc import Callable
from typing import Final

import numpy as np

from kingbus.mysql.binlog.gtid import GtidSet, MalformedGtidSetError

_COMPRESSED_GTIDS_PREFIX: Final = "packed:"
_UNCOMPRESSED_GTID_CHARS_MAX: Final = 16 << 10
_ENCODED_BYTES_MAX: Final = 8 << 20
_GTID_INTERVAL_BYTES: Final = 16


def compress_gtid_text(text: str, parse: Callable[[str], GtidSet] = GtidSet.parse) -> str:
    """Compress the text of a long GTID set so that it fits into an API request, and return a short text unchanged.

    `parse` converts the text to a set. `parse_compressed_gtid_text` reverses the compression.
    """
    if len(text) <= _UNCOMPRESSED_GTID_CHARS_MAX:
        return text
    data = np.frombuffer(parse(text).encode(), np.uint8)
    # Subtract from each byte of the encoded GTID set the byte one GTID interval (16 bytes) earlier. Neighbouring
    # intervals are similar, so these differences compress well.
    steps = data.copy()
    steps[_GTID_INTERVAL_BYTES:] -= data[:-_GTID_INTERVAL_BYTES]
    return _COMPRESSED_GTIDS_PREFIX + b64encode(zlib.compress(steps.tobytes())).decode()


def parse_compressed_gtid_text(text: str, parse: Callable[[str], GtidSet] = GtidSet.parse) -> GtidSet:
    """Parse a GTID set from an API request, in which a long set is sent compressed by `compress_gtid_text`.

    `parse` is used for uncompressed text. Raises MalformedGtidSetError.
    """
    if not text.startswith(_COMPRESSED_GTIDS_PREFIX):
        return parse(text)
    stream = zlib.decompressobj()
    try:
        steps = stream.decompress(b64decode(text[len(_COMPRESSED_GTIDS_PREFIX) :]), _ENCODED_BYTES_MAX)
    except (ValueError, zlib.error) as error:
        raise MalformedGtidSetError(
            "a packed GTID set is damaged: the compressed text in the request cannot be decoded"
        ) from error
    if not stream.eof:
        raise MalformedGtidSetError(
            "a packed GTID set is truncated or too large: the compressed text in the request cannot be fully decoded"
        )
    padded = np.frombuffer(steps + bytes(-len(steps) % _GTID_INTERVAL_BYTES), np.uint8)
    data = padded.reshape(-1, _GTID_INTERVAL_BYTES).cumsum(axis=0, dtype=np.uint8)
    return GtidSet.decode(data.tobytes()[: len(steps)])
