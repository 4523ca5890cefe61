"""Decodes many tagged GTID events (MySQL 8.3 and later) at once with numpy.

This works because servers write the same fields in the same order in every event. If the events differ in layout or
look invalid, the decoder returns None, and the caller decodes them one by one with `events.Gtid`, which reports errors.
"""

from dataclasses import dataclass
from typing import Final

import numpy as np
from numpy.typing import NDArray

from kingbus.mysql.binlog.boundary import IndexArray
from kingbus.mysql.binlog.gtid import GTID_NUMBER_MAX, GTID_TAG_LENGTH_MAX
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES
from kingbus.mysql.binlog.receive_buffer import ReceiveBuffer

Uint64Array = NDArray[np.uint64]

TAG_LENGTH_IN_UINT64S: Final = GTID_TAG_LENGTH_MAX // 8
_EVENT_FIELDS_MAX: Final = 32
"""The most fields that are read of one event; current servers write nine."""

# These lookup tables are indexed by the first byte of a MySQL variable-length integer. The first table gives the number
# of further bytes, and the second gives the mask that cuts the integer out of an eight-byte word.
_VARINT_EXTRA_BYTES: Final = np.array(
    [((~first & (first + 1)).bit_length() - 1) for first in range(256)], dtype=np.int64
)
_VARINT_BIT_MASKS: Final = np.array(
    [(1 << (8 * min(more + 1, 8))) - 1 for more in _VARINT_EXTRA_BYTES.tolist()], dtype=np.uint64
)
_BIT_MASK_BY_BYTE_COUNT: Final = np.array([(1 << (8 * count)) - 1 for count in range(9)], dtype=np.uint64)
"""A lookup table whose element n is the bit mask that keeps the first n bytes of a little-endian 64-bit word."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TaggedGtids:
    """The decoded fields of many tagged GTID events, as numpy arrays with one row per event. The bytes of each uuid and
    tag are packed into 64-bit integers for fast comparison.
    """

    uuids: Uint64Array
    tags: Uint64Array
    tag_lengths: IndexArray
    numbers: Uint64Array
    transaction_lengths: Uint64Array


class _BulkTaggedGtidFieldReader:
    """Decodes many tagged GTID events in parallel with numpy. Each call reads the next field of every event; `at` holds
    each event's current buffer offset.
    """

    def __init__(self, buffer: ReceiveBuffer, at: IndexArray) -> None:
        self.at = at
        self._bytes8 = buffer.bytes8
        self._words = buffer.unaligned_int_view("<u8")
        self._last = len(self._words) - 2

    def read_unsigned_varints(self) -> Uint64Array:
        at = np.minimum(self.at, self._last)
        first = self._bytes8[at]
        more = _VARINT_EXTRA_BYTES[first]
        short = (self._words[at] & _VARINT_BIT_MASKS[first]) >> (more + 1).astype(np.uint64)
        self.at = self.at + 1 + more
        return np.where(more == 8, self._words[at + 1], short)

    def uuids(self) -> Uint64Array:
        each = np.empty((len(self.at), 16), dtype=np.uint8)
        for place in range(16):
            each[:, place] = self.read_unsigned_varints().astype(np.uint8)
        return each.view("<u8")

    def read_tags(self, lengths: IndexArray) -> Uint64Array:
        words = np.empty((len(self.at), TAG_LENGTH_IN_UINT64S), dtype=np.uint64)
        for word in range(TAG_LENGTH_IN_UINT64S):
            at = np.minimum(self.at + 8 * word, self._last)
            words[:, word] = self._words[at] & _BIT_MASK_BY_BYTE_COUNT[np.clip(lengths - 8 * word, 0, 8)]
        self.at = self.at + lengths
        return words


def decode_tagged_gtids(buffer: ReceiveBuffer, places: IndexArray, stops: IndexArray) -> TaggedGtids | None:
    """Decode many tagged GTID events at once. Return None if the events differ in layout or look invalid; the caller
    must then decode them one by one.

    `places` and `stops` are the buffer offsets at which the events start and end, excluding their checksums.
    """
    reader = _BulkTaggedGtidFieldReader(buffer, places + EVENT_HEADER_BYTES)
    if (reader.read_unsigned_varints() != 1).any():
        return None
    reader.read_unsigned_varints()  # Skip the size of the event body.
    # Skip each tagged GTID event's "last non-ignorable field id", which MySQL uses for forward compatibility.
    reader.read_unsigned_varints()
    count = len(places)
    uuids, tags = (np.zeros((0, 2), dtype=np.uint64), np.zeros((count, TAG_LENGTH_IN_UINT64S), dtype=np.uint64))
    tag_lengths = np.zeros(count, dtype=np.int64)
    numbers = lengths = np.zeros(count, dtype=np.uint64)
    for _ in range(_EVENT_FIELDS_MAX):
        if (reader.at >= stops).all():
            break
        fields = reader.read_unsigned_varints()
        field = int(fields[0])
        if (fields != field).any() or (reader.at > stops).any():
            return None
        if field == 1:
            uuids = reader.uuids()
        elif field == 2:
            numbers = reader.read_unsigned_varints()
        elif field == 3:
            said = reader.read_unsigned_varints()
            if (said > GTID_TAG_LENGTH_MAX).any():
                return None
            tag_lengths = said.astype(np.int64)
            tags = reader.read_tags(tag_lengths)
        elif field == 8:
            lengths = reader.read_unsigned_varints()
        elif field <= 7:
            reader.read_unsigned_varints()
        else:
            break
        if (reader.at > stops).any():
            return None
    # MySQL encodes the GTID's transaction number as a signed integer with the sign in the lowest bit. Reject negative
    # numbers, and then shift the sign bit out.
    if len(uuids) != count or (numbers & np.uint64(1)).any():
        return None
    numbers = numbers >> np.uint64(1)
    if not ((numbers > 0) & (numbers <= GTID_NUMBER_MAX)).all():
        return None
    return TaggedGtids(uuids=uuids, tags=tags, tag_lengths=tag_lengths, numbers=numbers, transaction_lengths=lengths)
