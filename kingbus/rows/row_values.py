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
from kingbus.rows.layout import size_of
from kingbus.rows.table_maps import (
    BLOB_COMPRESSED,
    VARCHAR_COMPRESSED,
    VECTOR,
    ByteReader,
    Column,
)
from kingbus.rows.times import clock_text, datetime_text, decimal_layout

_DATETIME_OFFSET: Final = 1 << 39
_TIME_OFFSET: Final = 1 << 23


def decode_value(column: Column, data: ByteReader) -> Any:
    """Decode the next value, which is not NULL. Raises MalformedEventError."""
    decode = _DECODERS.get(column.type)
    if decode is None:
        raise MalformedEventError(f"column {column.name} is of the unknown type {column.type}")
    size, prefix = size_of(column.type, column.metadata)
    return decode(column, data.take(data.number(prefix) if prefix else size))


def text_or_hex(data: bytes, collation: int | None) -> str:
    """Decode bytes as text in their character set, or format them in hexadecimal if that fails.

    If the character set is unknown or binary, the bytes are tried as UTF-8.
    """
    if collation not in {None, charsets.BINARY}:
        text = charsets.decode(data, collation or 0)
        if text is not None:
            return text
    try:
        text = data.decode("utf-8")
    except UnicodeDecodeError:
        return _hex_text(data)
    return text if text.isprintable() or collation != charsets.BINARY else _hex_text(data)


def _hex_text(data: bytes) -> str:
    return f"0x{data.hex()}"


# -- numbers ----------------------------------------------------------------------------------


def _integer(column: Column, raw: bytes) -> int:
    return int.from_bytes(raw, "little", signed=not column.is_unsigned)


def _number(raw: bytes) -> int:
    return int.from_bytes(raw, "little")


def _float(_: Column, raw: bytes) -> float:
    # Use the shortest text that gives this FLOAT: 1.1, not 1.100000023841858.
    return float(str(np.frombuffer(raw, "<f4")[0]))


def _double(_: Column, raw: bytes) -> float:
    return float(struct.unpack("<d", raw)[0])


def _bit(column: Column, raw: bytes) -> str:
    bits = (column.metadata & 0xFF) + 8 * (column.metadata >> 8)
    return f"{int.from_bytes(raw):0{bits}b}"


def _decimal(column: Column, raw: bytes) -> str:
    return decimal_layout(column.metadata & 0xFF, column.metadata >> 8)[1](raw)


# -- times ------------------------------------------------------------------------------------


def _fraction(digits: int, raw: bytes) -> str:
    """Decode the fraction of a second, which has two decimal digits in each byte."""
    return _fraction_text(int.from_bytes(raw), digits) if digits else ""


def _fraction_text(value: int, digits: int) -> str:
    return "." + f"{value:0{digits + digits % 2}d}"[:digits]


def _date(_: Column, raw: bytes) -> str:
    packed = _number(raw)
    return f"{packed >> 9:04d}-{packed >> 5 & 15:02d}-{packed & 31:02d}"


def _datetime(column: Column, raw: bytes) -> str:
    packed = int.from_bytes(raw[:5]) - _DATETIME_OFFSET
    return datetime_text(packed) + _fraction(column.metadata, raw[5:])


def _time(column: Column, raw: bytes) -> str:
    """Decode a TIME2 value. A negative time is the complement of the whole number, fraction
    included.
    """
    digits = column.metadata
    size = len(raw) - 3
    packed = int.from_bytes(raw) - (_TIME_OFFSET << 8 * size)
    whole, fraction = divmod(abs(packed), 1 << 8 * size)
    sign = "-" if packed < 0 else ""
    return sign + clock_text(whole) + (_fraction_text(fraction, digits) if digits else "")


def _timestamp(column: Column, raw: bytes) -> str:
    return timestamp_text(int.from_bytes(raw[:4])) + _fraction(column.metadata, raw[4:])


def timestamp_text(seconds: int) -> str:
    """Format a Unix time as a timestamp in UTC. The value 0 is the zero date."""
    if not seconds:
        return "0000-00-00 00:00:00"
    at = dt.datetime.fromtimestamp(seconds, dt.UTC)
    return at.strftime("%Y-%m-%d %H:%M:%S")


def _old_datetime(_: Column, raw: bytes) -> str:
    date, time = divmod(_number(raw), 1_000_000)
    return f"{date // 10000:04d}-{date // 100 % 100:02d}-{date % 100:02d} {_old_clock(time)}"


def _old_time(_: Column, raw: bytes) -> str:
    packed = int.from_bytes(raw, "little", signed=True)
    return ("-" if packed < 0 else "") + _old_clock(abs(packed))


def _old_clock(time: int) -> str:
    return f"{time // 10000:02d}:{time // 100 % 100:02d}:{time % 100:02d}"


def _year(_: Column, raw: bytes) -> int:
    years = _number(raw)
    return years + 1900 if years else 0


# -- text and bytes -----------------------------------------------------------------------------


def _text(column: Column, raw: bytes) -> str:
    return text_or_hex(raw, column.collation)


def _char(column: Column, raw: bytes) -> str:
    if column.collation == charsets.BINARY:
        # A BINARY value is logged without its trailing zero bytes.
        raw = raw.ljust(column.char_bytes, b"\0")
    return text_or_hex(raw, column.collation)


def _opaque(_: Column, raw: bytes) -> str:
    return _hex_text(raw)


def _enum(column: Column, raw: bytes) -> str | int:
    """Decode an ENUM value to its member's name, or to its number if the names are unknown.

    The number 0 stands for an invalid value, and is shown as an empty string.
    """
    number = _number(raw)
    if not number:
        return ""
    if not column.members:
        return number
    if number > len(column.members):
        raise MalformedEventError(f"column {column.name} has no member {number}")
    return text_or_hex(column.members[number - 1], column.collation)


def _set(column: Column, raw: bytes) -> list[str] | int:
    bits = _number(raw)
    if not column.members:
        return bits
    return [
        text_or_hex(member, column.collation)
        for number, member in enumerate(column.members)
        if bits & 1 << number
    ]


def _json(_: Column, raw: bytes) -> Any:
    return decode_json(raw)


_DECODERS: Final[dict[int, Callable[[Column, bytes], Any]]] = {
    FIELD_TYPE.TINY: _integer,
    FIELD_TYPE.SHORT: _integer,
    FIELD_TYPE.INT24: _integer,
    FIELD_TYPE.LONG: _integer,
    FIELD_TYPE.LONGLONG: _integer,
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
    FIELD_TYPE.TIMESTAMP: lambda _, raw: timestamp_text(_number(raw)),
    FIELD_TYPE.TIMESTAMP2: _timestamp,
    FIELD_TYPE.VARCHAR: _text,
    FIELD_TYPE.VAR_STRING: _text,
    FIELD_TYPE.STRING: _char,
    FIELD_TYPE.BLOB: _text,
    FIELD_TYPE.TINY_BLOB: _text,
    FIELD_TYPE.MEDIUM_BLOB: _text,
    FIELD_TYPE.LONG_BLOB: _text,
    FIELD_TYPE.ENUM: _enum,
    FIELD_TYPE.SET: _set,
    FIELD_TYPE.JSON: _json,
    FIELD_TYPE.GEOMETRY: _opaque,
    VECTOR: _opaque,
    BLOB_COMPRESSED: _opaque,
    VARCHAR_COMPRESSED: _opaque,
}
