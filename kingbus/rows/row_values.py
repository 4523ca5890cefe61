"""Decodes the values of row events, in the format of MySQL's own client.

Decimals, dates and times are text with the column's precision. Bytes that are not text are shown in
hexadecimal after `0x`. Layouts: `pack` in MySQL's `sql/field.cc`, `my_time.cc` and `decimal.cc`.
"""

import datetime as dt
import struct
from collections.abc import Callable
from typing import Any, Final

import numpy as np
from pymysqlreplication.constants import FIELD_TYPE

from kingbus.binlog import charsets
from kingbus.binlog.errors import MalformedEventError
from kingbus.rows.json_values import decode_json
from kingbus.rows.table_maps import (
    BLOB_COMPRESSED,
    VARCHAR_COMPRESSED,
    VECTOR,
    Bytes,
    Column,
)
from kingbus.rows.times import clock_text, datetime_text, decode_decimal

_DATETIME_OFFSET: Final = 1 << 39
_TIME_OFFSET: Final = 1 << 23


def decode_value(column: Column, data: Bytes) -> Any:
    """One value that is not NULL. Raises MalformedEventError."""
    decode = _DECODERS.get(column.type)
    if decode is None:
        raise MalformedEventError(f"column {column.name} is of the unknown type {column.type}")
    return decode(column, data)


def text_or_digits(data: bytes, collation: int | None) -> str:
    """For an unknown or binary character set: text if the bytes are valid UTF-8."""
    if collation not in {None, charsets.BINARY}:
        text = charsets.decode(data, collation or 0)
        if text is not None:
            return text
    try:
        text = data.decode("utf-8")
    except UnicodeDecodeError:
        return _digits(data)
    return text if text.isprintable() or collation != charsets.BINARY else _digits(data)


def _digits(data: bytes) -> str:
    return f"0x{data.hex()}"


# -- numbers ----------------------------------------------------------------------------------


def _integer(size: int) -> Callable[[Column, Bytes], int]:
    def decode(column: Column, data: Bytes) -> int:
        return int.from_bytes(data.take(size), "little", signed=not column.is_unsigned)

    return decode


def _float(_: Column, data: Bytes) -> float:
    # The shortest text for this number: 1.1, not 1.100000023841858.
    return float(str(np.frombuffer(data.take(4), "<f4")[0]))


def _double(_: Column, data: Bytes) -> float:
    return float(struct.unpack("<d", data.take(8))[0])


def _bit(column: Column, data: Bytes) -> str:
    bits = (column.metadata & 0xFF) + 8 * (column.metadata >> 8)
    return f"{int.from_bytes(data.take((bits + 7) // 8)):0{bits}b}"


def _decimal(column: Column, data: Bytes) -> str:
    return decode_decimal(column.metadata & 0xFF, column.metadata >> 8, data)


# -- times ------------------------------------------------------------------------------------


def _fraction(digits: int, data: Bytes) -> str:
    """Two decimal digits in each byte."""
    if not digits:
        return ""
    return _fraction_text(int.from_bytes(data.take((digits + 1) // 2)), digits)


def _fraction_text(value: int, digits: int) -> str:
    return "." + f"{value:0{digits + digits % 2}d}"[:digits]


def _date(_: Column, data: Bytes) -> str:
    packed = data.number(3)
    return f"{packed >> 9:04d}-{packed >> 5 & 15:02d}-{packed & 31:02d}"


def _datetime(column: Column, data: Bytes) -> str:
    packed = int.from_bytes(data.take(5)) - _DATETIME_OFFSET
    return datetime_text(packed) + _fraction(column.metadata, data)


def _time(column: Column, data: Bytes) -> str:
    """A negative time is stored as the complement of the complete number with its fraction."""
    digits = column.metadata
    size = (digits + 1) // 2
    packed = int.from_bytes(data.take(3 + size)) - (_TIME_OFFSET << 8 * size)
    whole, fraction = divmod(abs(packed), 1 << 8 * size)
    sign = "-" if packed < 0 else ""
    return sign + clock_text(whole) + (_fraction_text(fraction, digits) if digits else "")


def _timestamp(column: Column, data: Bytes) -> str:
    return moment_text(int.from_bytes(data.take(4))) + _fraction(column.metadata, data)


def moment_text(seconds: int) -> str:
    """A timestamp in UTC; 0 is the zero date."""
    if not seconds:
        return "0000-00-00 00:00:00"
    at = dt.datetime.fromtimestamp(seconds, dt.UTC)
    return at.strftime("%Y-%m-%d %H:%M:%S")


def _old_datetime(_: Column, data: Bytes) -> str:
    date, time = divmod(data.number(8), 1_000_000)
    return f"{date // 10000:04d}-{date // 100 % 100:02d}-{date % 100:02d} {_old_clock(time)}"


def _old_time(_: Column, data: Bytes) -> str:
    packed = int.from_bytes(data.take(3), "little", signed=True)
    return ("-" if packed < 0 else "") + _old_clock(abs(packed))


def _old_clock(time: int) -> str:
    return f"{time // 10000:02d}:{time // 100 % 100:02d}:{time % 100:02d}"


def _year(_: Column, data: Bytes) -> int:
    years = data.number(1)
    return years + 1900 if years else 0


# -- text and bytes -----------------------------------------------------------------------------


def _varchar(column: Column, data: Bytes) -> str:
    size = data.number(2 if column.metadata > 0xFF else 1)
    return text_or_digits(data.take(size), column.collation)


def _char(column: Column, data: Bytes) -> str:
    longest = column.char_bytes
    value = data.take(data.number(2 if longest > 0xFF else 1))
    if column.collation == charsets.BINARY:
        value = value.ljust(longest, b"\0")  # stored without trailing zeros
    return text_or_digits(value, column.collation)


def _blob(column: Column, data: Bytes) -> str:
    return text_or_digits(data.take(data.number(column.metadata)), column.collation)


def _raw_blob(column: Column, data: Bytes) -> str:
    return _digits(data.take(data.number(column.metadata)))


def _raw_varchar(column: Column, data: Bytes) -> str:
    return _digits(data.take(data.number(2 if column.metadata > 0xFF else 1)))


def _enum(column: Column, data: Bytes) -> str | int:
    """A member, or its number if the names are unknown. 0 is the empty string of invalid values."""
    number = data.number(column.metadata >> 8)
    if not number:
        return ""
    if not column.members:
        return number
    if number > len(column.members):
        raise MalformedEventError(f"column {column.name} has no member {number}")
    return text_or_digits(column.members[number - 1], column.collation)


def _set(column: Column, data: Bytes) -> list[str] | int:
    bits = data.number(column.metadata >> 8)
    if not column.members:
        return bits
    return [
        text_or_digits(member, column.collation)
        for number, member in enumerate(column.members)
        if bits & 1 << number
    ]


def _json(column: Column, data: Bytes) -> Any:
    return decode_json(data.take(data.number(column.metadata)))


_DECODERS: Final[dict[int, Callable[[Column, Bytes], Any]]] = {
    FIELD_TYPE.TINY: _integer(1),
    FIELD_TYPE.SHORT: _integer(2),
    FIELD_TYPE.INT24: _integer(3),
    FIELD_TYPE.LONG: _integer(4),
    FIELD_TYPE.LONGLONG: _integer(8),
    FIELD_TYPE.FLOAT: _float,
    FIELD_TYPE.DOUBLE: _double,
    FIELD_TYPE.BIT: _bit,
    FIELD_TYPE.NEWDECIMAL: _decimal,
    FIELD_TYPE.YEAR: _year,
    FIELD_TYPE.DATE: _date,
    FIELD_TYPE.NEWDATE: _date,
    FIELD_TYPE.DATETIME: _old_datetime,
    FIELD_TYPE.DATETIME2: _datetime,
    FIELD_TYPE.TIME: _old_time,
    FIELD_TYPE.TIME2: _time,
    FIELD_TYPE.TIMESTAMP: lambda _, data: moment_text(data.number(4)),
    FIELD_TYPE.TIMESTAMP2: _timestamp,
    FIELD_TYPE.VARCHAR: _varchar,
    FIELD_TYPE.VAR_STRING: _varchar,
    FIELD_TYPE.STRING: _char,
    FIELD_TYPE.BLOB: _blob,
    FIELD_TYPE.TINY_BLOB: _blob,
    FIELD_TYPE.MEDIUM_BLOB: _blob,
    FIELD_TYPE.LONG_BLOB: _blob,
    FIELD_TYPE.ENUM: _enum,
    FIELD_TYPE.SET: _set,
    FIELD_TYPE.JSON: _json,
    FIELD_TYPE.GEOMETRY: _raw_blob,
    VECTOR: _raw_blob,
    BLOB_COMPRESSED: _raw_blob,
    VARCHAR_COMPRESSED: _raw_varchar,
}
