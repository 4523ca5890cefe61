"""Parses the header of binlog row events, and computes the stored size of each column type's values.

The format follows MySQL's `libs/mysql/binlog/event/rows_event.h` and `calc_field_size`, and is the same in MariaDB.
"""

from functools import lru_cache
from typing import Final, TypeAlias

from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.header import EVENT_TYPE_OFFSET, BytesLike
from kingbus.mysql.binlog.table_map import ROW_EVENT_BODY_OFFSET, TRUNCATED_EVENT_MESSAGE, read_lenenc_int
from kingbus.mysql.statements.statement import CHANGE_KIND_DELETE, CHANGE_KIND_UPDATE, INSERT

CHANGE_KIND_BY_ROW_EVENT_TYPE: Final[dict[int, str]] = {
    EventType.WRITE_ROWS_V1: INSERT,
    EventType.WRITE_ROWS: INSERT,
    EventType.WRITE_ROWS_COMPRESSED_V1: INSERT,
    EventType.WRITE_ROWS_COMPRESSED: INSERT,
    EventType.UPDATE_ROWS_V1: CHANGE_KIND_UPDATE,
    EventType.UPDATE_ROWS: CHANGE_KIND_UPDATE,
    EventType.UPDATE_ROWS_COMPRESSED_V1: CHANGE_KIND_UPDATE,
    EventType.UPDATE_ROWS_COMPRESSED: CHANGE_KIND_UPDATE,
    EventType.PARTIAL_UPDATE_ROWS: CHANGE_KIND_UPDATE,
    EventType.DELETE_ROWS_V1: CHANGE_KIND_DELETE,
    EventType.DELETE_ROWS: CHANGE_KIND_DELETE,
    EventType.DELETE_ROWS_COMPRESSED_V1: CHANGE_KIND_DELETE,
    EventType.DELETE_ROWS_COMPRESSED: CHANGE_KIND_DELETE,
}
"""The kind of change (insert, update or delete) that each type of binlog row event makes."""
COMPRESSED_ROW_EVENT_TYPES: Final = range(EventType.WRITE_ROWS_COMPRESSED_V1, EventType.DELETE_ROWS_COMPRESSED + 1)
"""The types of MariaDB's compressed row events, which it writes with `log_bin_compress`."""
PARTIAL_UPDATE_EVENT_TYPE: Final = int(EventType.PARTIAL_UPDATE_ROWS)
PARTIAL_JSON_OPTION_FLAG: Final = 1
"""The flag in a PARTIAL_UPDATE_ROWS event's per-row options that says that a bitmap of partially updated JSON columns
follows.
"""
_V1_ROW_EVENT_TYPES: Final = frozenset(
    {EventType.WRITE_ROWS_V1, EventType.UPDATE_ROWS_V1, EventType.DELETE_ROWS_V1}
    | {EventType.WRITE_ROWS_COMPRESSED_V1, EventType.UPDATE_ROWS_COMPRESSED_V1}
    | {EventType.DELETE_ROWS_COMPRESSED_V1}
)

_FIXED_SIZE_BY_COLUMN_TYPE: Final = {1: 1, 2: 2, 3: 4, 4: 4, 5: 8, 6: 0, 8: 8, 9: 3, 10: 3, 13: 1, 14: 3}
"""The size in bytes of each fixed-size column type: integers, floats and dates."""
_TIME_SIZES_BY_TYPE: Final = {17: 4, 18: 5, 19: 3}
"""The sizes in bytes of TIMESTAMP2, DATETIME2 and TIME2, without their fractions."""
_OLD_TIME_SIZES_BY_TYPE: Final = {7: (4, 5, 5, 6, 6, 7, 7), 11: (3, 4, 4, 5, 5, 5, 6), 12: (8, 6, 6, 7, 7, 7, 8)}
"""The sizes of TIMESTAMP, TIME and DATETIME in MariaDB 5.3's format, by the number of fraction digits."""
_VARCHAR_TYPE_CODES: Final = frozenset({15, 253, 141})
_BLOB_TYPE_CODES: Final = frozenset({249, 250, 251, 252, 255, 245, 242, 140})
"""The binlog type codes of the BLOB types, GEOMETRY, JSON, VECTOR and MariaDB's compressed BLOB.
For these, the TABLE_MAP metadata is the size of each value's length prefix.
"""
_BIT, _ENUM, _SET, _DECIMAL, _STRING = 16, 247, 248, 246, 254
DECIMAL_BYTES_BY_DIGITS: Final = (0, 1, 1, 2, 2, 3, 3, 4, 4, 4)
"""The number of bytes that store N digits of a decimal, indexed by N. Nine digits take four bytes."""

ColumnValueSize: TypeAlias = tuple[int, int]
"""How a column's values are stored in a binlog row event: their fixed size in bytes, and the size of their length
prefix. One of the two is 0.
"""


def parse_row_event_header(event: BytesLike) -> tuple[int, range]:
    """Parse the header of a binlog row event, and return the number of columns and a range of the byte offsets of its
    column bitmaps (two for an update, otherwise one).

    The range's step is the bitmap size, and the rows begin at its stop, which may lie beyond a truncated event. Raises
    MalformedEventError.
    """
    type_, at = event[EVENT_TYPE_OFFSET], ROW_EVENT_BODY_OFFSET
    if type_ not in _V1_ROW_EVENT_TYPES:
        # A version 2 row event has an extra-data field, whose two-byte length counts those two bytes as well.
        extra = int.from_bytes(event[at : at + 2], "little")
        if extra < 2:
            raise MalformedEventError(TRUNCATED_EVENT_MESSAGE)
        at += extra
    width, at = read_lenenc_int(event, at)
    if not width:
        raise MalformedEventError("a row event declares that its table has no columns")
    size = (width + 7) // 8
    return width, range(at, at + size * (2 if CHANGE_KIND_BY_ROW_EVENT_TYPE[type_] == CHANGE_KIND_UPDATE else 1), size)


def decode_char_column_byte_size(metadata: int) -> int:
    """Return the size in bytes of a CHAR or BINARY column from its table map metadata.

    The size's two highest bits are stored, inverted, in the type byte.
    """
    return ((metadata & 0x30) << 4 ^ 0x300) | metadata >> 8


@lru_cache(maxsize=4096)
def get_value_and_prefix_sizes(type_: int, metadata: int, digits: int = 0) -> ColumnValueSize:
    """Return the (fixed size, length prefix size) in bytes of a column's values in a binlog row event, one of which is
    0. Raises MalformedEventError for an unknown type.

    `digits` is the fractional-second precision of an old-format time column, which the TABLE_MAP event does not show.
    """
    second, first = divmod(metadata, 0x100)
    if type_ in _FIXED_SIZE_BY_COLUMN_TYPE:
        return _FIXED_SIZE_BY_COLUMN_TYPE[type_], 0
    if type_ in _TIME_SIZES_BY_TYPE:
        return _TIME_SIZES_BY_TYPE[type_] + (first + 1) // 2, 0
    if type_ in _OLD_TIME_SIZES_BY_TYPE:
        return _OLD_TIME_SIZES_BY_TYPE[type_][digits], 0
    if type_ in _VARCHAR_TYPE_CODES:
        return 0, 2 if second else 1
    if type_ in _BLOB_TYPE_CODES:
        return 0, first
    if type_ == _BIT:
        return second + (first > 0), 0
    if type_ == _DECIMAL:
        return sum(part // 9 * 4 + DECIMAL_BYTES_BY_DIGITS[part % 9] for part in (first - second, second)), 0
    if type_ in {_ENUM, _SET} or (type_ == _STRING and first in {_ENUM, _SET}):
        return second, 0
    if type_ == _STRING:
        return 0, 2 if decode_char_column_byte_size(metadata) > 0xFF else 1
    raise MalformedEventError(f"a binlog row event has a column of the unknown type {type_}")
