"""Formats the GTIDs of the transactions that a point-in-time recovery skips (`--without`), for API requests and
messages. This module does no I/O.

Up to `SKIPPED_GTIDS_LISTED_MAX` GTIDs are listed individually. The transactions of a job that ran alongside other
writes are not consecutive, so their GTID set may be too long for a request, and is then compressed.
"""

import zlib
from base64 import b64decode, b64encode
from collections.abc import Callable
from typing import Final

import numpy as np

from kingbus.mysql.binlog.gtid import GtidSet, MalformedGtidSetError, iter_gtid_strings
from kingbus.recover.plan.roll_forward import SKIPPED_GTIDS_LISTED_MAX, parse_single_gtid
from kingbus.recover.search.question import format_transaction_gtids, transactions

_COMPRESSED_GTIDS_PREFIX: Final = "packed:"
_UNCOMPRESSED_GTID_CHARS_MAX: Final = 16 << 10
_ENCODED_BYTES_MAX: Final = 8 << 20
_GTID_INTERVAL_BYTES: Final = 16


def has_too_many_gtids_to_list(gtids: GtidSet) -> bool:
    return gtids.count() > SKIPPED_GTIDS_LISTED_MAX


def split_into_single_gtids_if_few(gtids: GtidSet) -> list[GtidSet]:
    """Split a GTID set into one set per transaction. If it has more than `SKIPPED_GTIDS_LISTED_MAX` transactions,
    return a list with just the whole set.
    """
    return [gtids] if has_too_many_gtids_to_list(gtids) else list(map(parse_single_gtid, iter_gtid_strings(gtids)))


def named(gtids: GtidSet) -> str:
    """Format a GTID set for a message as a comma-separated list, or as "<first GTID> and N more" if it has too many
    transactions to list.
    """
    if has_too_many_gtids_to_list(gtids):
        return f"{next(iter_gtid_strings(gtids))} and {gtids.count() - 1:,} more"
    return ", ".join(iter_gtid_strings(gtids))


def format_gtids_as_list(gtids: GtidSet) -> list[str]:
    """Format a GTID set as a list of strings for the admin API: one string per GTID, or a single string for the whole
    set if it has more than `SKIPPED_GTIDS_LISTED_MAX` transactions. The function `transactions` parses each string.
    """
    return [format_transaction_gtids(gtids)] if has_too_many_gtids_to_list(gtids) else list(iter_gtid_strings(gtids))


def encode_gtids_for_request(gtids: GtidSet) -> list[str]:
    """Format the GTIDs that a recovery must skip as a list of strings for an admin API request, compressing any long
    string. `decode_gtids_from_request` parses the result.
    """
    return [compress_gtid_text(text, transactions) for text in format_gtids_as_list(gtids)]


def decode_gtids_from_request(texts: list[str]) -> GtidSet:
    """Return the GTID set of the transactions that a recovery must skip, parsed from the strings in an admin API
    request.

    The strings may have been compressed by `encode_gtids_for_request`. Raises MalformedGtidSetError.
    """
    found = GtidSet()
    for text in texts:
        found.update(parse_compressed_gtid_text(text, transactions))
    return found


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
