"""The checksum at the end of an event.

It is zlib's CRC32 of the event without its last four bytes, in little-endian order.
"""

from enum import IntEnum
from typing import Final

import numpy as np
from numpy.typing import NDArray

from kingbus.binlog.header import BytesLike
from kingbus.crc import crc32

CRC_BYTES: Final = 4

RESIDUE: Final = 0x2144DF1C
"""The value that zlib's crc32 gives for any bytes followed by their own CRC32."""


class ChecksumAlgorithm(IntEnum):
    """The checksum algorithms, numbered as in a FORMAT_DESCRIPTION event."""

    NONE = 0
    CRC32 = 1


def is_intact(event: BytesLike) -> bool:
    """Return whether the last four bytes of the event are its CRC32."""
    return crc32(event) == RESIDUE


def with_crc(event_without: BytesLike) -> bytes:
    """Append the CRC32 to an event. The size in the event's header must already include it."""
    return bytes(event_without) + crc32(event_without).to_bytes(CRC_BYTES, "little")


# Checks many events with one CRC of the whole run. After an intact event the CRC's register always
# has the same value. The header of the next packet changes it to a value that depends only on that
# header. Its difference from the register's initial value is XORed into the event's first four
# bytes. Then the register after them is the same as in a CRC of the event alone. A single wrong
# event is found as reliably as by its own CRC; two wrong ones hide each other with a probability of
# 2^-32.

_PACKET_HEADER: Final = 5
"""The bytes before each event: the packet's length, its sequence number, and the OK byte, which is
always 0 here.
"""
_SINGLE_CHECKS_MAX: Final = 64
"""Up to this many events are checked one by one, at 0.2 us each. Checking a whole run at once costs
at least 20 us.
"""
_ALL: Final = 0xFFFF_FFFF
_AFTER_EVENT: Final = RESIDUE ^ _ALL
_AFTER_FIVE_BYTES: Final[NDArray[np.uint32]] = np.array(
    [
        [
            crc32((value << 8 * place).to_bytes(_PACKET_HEADER, "little"), _ALL)
            for value in range(256)
        ]
        for place in range(4)
    ],
    dtype=np.uint32,
) ^ np.uint32(_ALL)
"""A lookup table: for each byte of a 32-bit word and each value of that byte, the CRC register
after five bytes, starting from a register of 0.
"""


def _after_header(words: NDArray[np.uint32], register: int) -> NDArray[np.uint32]:
    """Return the CRC register after each packet header that consists of a word and a zero byte."""
    mixed = words ^ np.uint32(register)
    found: NDArray[np.uint32] = _AFTER_FIVE_BYTES[0][mixed & 0xFF]
    found ^= _AFTER_FIVE_BYTES[1][mixed >> 8 & 0xFF]
    found ^= _AFTER_FIVE_BYTES[2][mixed >> 16 & 0xFF]
    found ^= _AFTER_FIVE_BYTES[3][mixed >> 24]
    return found


def are_intact(
    data: memoryview, words: NDArray[np.unsignedinteger], packets: NDArray[np.int64], stop: int
) -> bool:
    """Return whether all events in a run of packets have a correct CRC32.

    Each event is one packet, and the packets are contiguous up to `stop`. `words` are the
    little-endian u32 at each byte of `data`, and are changed temporarily during the call. Every
    event must have at least four bytes before its checksum.
    """
    if len(packets) <= _SINGLE_CHECKS_MAX:
        ends = [*packets[1:].tolist(), stop]
        begins = (packets + _PACKET_HEADER).tolist()
        return all(is_intact(data[begin:end]) for begin, end in zip(begins, ends, strict=True))
    headers, events = words[packets], packets + _PACKET_HEADER
    register = _after_header(headers, _AFTER_EVENT)
    register[:1] = _after_header(headers[:1], _ALL)
    kept = words[events]
    words[events] = kept ^ register ^ np.uint32(_ALL)
    try:
        return crc32(data[int(packets[0]) : stop]) == RESIDUE
    finally:
        words[events] = kept
