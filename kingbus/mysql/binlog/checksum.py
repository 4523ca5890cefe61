"""Computes and verifies the checksum in the last four bytes of a binlog event.

The checksum is zlib's CRC32 of the event's other bytes, stored in little-endian order.
"""

from enum import IntEnum
from typing import Final

import numpy as np
from numpy.typing import NDArray

from kingbus.base.crc import crc32
from kingbus.mysql.binlog.header import BytesLike

CRC_BYTES: Final = 4

CRC32_RESIDUE: Final = 0x2144DF1C
"""The value that zlib's crc32 gives for any bytes followed by their own CRC32."""


class ChecksumAlgorithm(IntEnum):
    """The checksum algorithms, numbered as in a FORMAT_DESCRIPTION event."""

    NONE = 0
    CRC32 = 1


def has_valid_crc(event: BytesLike) -> bool:
    """Return whether the last four bytes of the event are its CRC32."""
    return crc32(event) == CRC32_RESIDUE


def append_crc(event_without: BytesLike) -> bytes:
    """Append the CRC32 to an event. The size in the event's header must already include it."""
    return bytes(event_without) + crc32(event_without).to_bytes(CRC_BYTES, "little")


# The code below verifies the checksums of many binlog events with a single crc32 call over their packets. After an
# intact event, the CRC register always has the same value, and the next packet header changes it to a value that
# depends only on that header. XORing that value's difference from the initial register into the next event's first four
# bytes makes the CRC continue as if it had restarted at that event. One corrupt event is found as reliably as by its
# own CRC; two corrupt events hide each other with a probability of 2^-32.

_BYTES_BEFORE_EVENT: Final = 5
"""The bytes before each event: the packet's length, its sequence number, and the OK byte, which is always 0 here."""
_EVENTS_CHECKED_WITHOUT_NUMPY_MAX: Final = 64
"""Up to this many binlog events have their CRC32 verified one by one, at 0.2 us each. More events are verified together
with numpy, which has a fixed cost of 20 us.
"""
_ALL_32_BITS: Final = 0xFFFF_FFFF
_CRC_REGISTER_AFTER_EVENT: Final = CRC32_RESIDUE ^ _ALL_32_BITS
_PACKET_PREFIX_CRC_TABLE: Final[NDArray[np.uint32]] = np.array(
    [
        [crc32((value << 8 * place).to_bytes(_BYTES_BEFORE_EVENT, "little"), _ALL_32_BITS) for value in range(256)]
        for place in range(4)
    ],
    dtype=np.uint32,
) ^ np.uint32(_ALL_32_BITS)
"""A lookup table for computing the CRC32 state of many five-byte packet prefixes at once. Element [i][v] is the CRC32
register, starting from 0, after five bytes that are all zero except that byte i has the value v.
"""


def _crc_register_after_header(words: NDArray[np.uint32], register: int) -> NDArray[np.uint32]:
    """Return the CRC32 state after each five-byte prefix of a binlog event, starting from the state `register`. A
    prefix is the MySQL packet header, given in `words`, followed by the zero OK byte.
    """
    mixed = words ^ np.uint32(register)
    found: NDArray[np.uint32] = _PACKET_PREFIX_CRC_TABLE[0][mixed & 0xFF]
    found ^= _PACKET_PREFIX_CRC_TABLE[1][mixed >> 8 & 0xFF]
    found ^= _PACKET_PREFIX_CRC_TABLE[2][mixed >> 16 & 0xFF]
    found ^= _PACKET_PREFIX_CRC_TABLE[3][mixed >> 24]
    return found


def all_events_have_valid_crc(
    data: memoryview, words: NDArray[np.unsignedinteger], packets: NDArray[np.int64], stop: int
) -> bool:
    """Return whether all binlog events in a sequence of MySQL packets have a correct CRC32.

    `packets` has the packets' offsets in `data`. Each packet holds one event, and the packets are contiguous up to
    offset `stop`. `words` is a view of `data` as a little-endian u32 at every byte offset, and is modified temporarily
    during the call. Every event must have at least four bytes before its checksum.
    """
    if len(packets) <= _EVENTS_CHECKED_WITHOUT_NUMPY_MAX:
        ends = [*packets[1:].tolist(), stop]
        begins = (packets + _BYTES_BEFORE_EVENT).tolist()
        return all(has_valid_crc(data[begin:end]) for begin, end in zip(begins, ends, strict=True))
    headers, events = words[packets], packets + _BYTES_BEFORE_EVENT
    register = _crc_register_after_header(headers, _CRC_REGISTER_AFTER_EVENT)
    register[:1] = _crc_register_after_header(headers[:1], _ALL_32_BITS)
    kept = words[events]
    words[events] = kept ^ register ^ np.uint32(_ALL_32_BITS)
    try:
        return crc32(data[int(packets[0]) : stop]) == CRC32_RESIDUE
    finally:
        words[events] = kept
