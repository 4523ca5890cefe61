"""Decodes the column values in binlog row events for display, in the format of the `mysql` client.

Decimals, dates and times become text with the column's precision, and binary data is shown as `0x` and hexadecimal
digits. The formats follow MySQL's `sql/field.cc`, `my_time.cc` and `decimal.cc`.
"""

import datetime as dt
import struct
from collections.abc import Callable
from typing import Any, Final

import numpy as np
from pymysqlreplication.constants import FIELD_TYPE

from kingbus.mysql.binlog import charsets
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.rows.json_values import decode_binary_json
from kingbus.mysql.rows.layout import get_value_and_prefix_sizes
from kingbus.mysql.rows.table_maps import (
    BLOB_COMPRESSED_COLUMN_TYPE,
    VARCHAR_COMPRESSED_COLUMN_TYPE,
    VECTOR,
    ByteReader,
    TableMapColumn,
)
from kingbus.mysql.rows.times import format_packed_datetime, format_packed_time, get_decimal_size_and_formatter

_DATETIME2_ENCODING_OFFSET: Final = 1 << 39
_TIME2_ENCODING_OFFSET: Final = 1 << 23


def decode_column_value(column: TableMapColumn, data: ByteReader) -> Any:
    """Read the next non-NULL value of `column` from a binlog row event, and decode it for display.
    Raises MalformedEventError.
    """
    decode = _DECODERS_BY_COLUMN_TYPE.get(column.type)
    if decode is None:
        raise MalformedEventError(f"column {column.name} is of the unknown type {column.type}")
    size, prefix = get_value_and_prefix_sizes(column.type, column.type_metadata)
    return decode(column, data.read_bytes(data.read_uint(prefix) if prefix else size))


def decode_text_or_hex(data: bytes, collation: int | None) -> str:
    """Decode bytes as text in their character set, or format them in hexadecimal if that fails.

    If the character set is unknown or binary, the bytes are tried as UTF-8.
    """
    if collation not in {None, charsets.BINARY_COLLATION_ID}:
        text = charsets.decode_in_collation_charset(data, collation or 0)
        if text is not None:
            return text
    try:
        text = data.decode("utf-8")
    except UnicodeDecodeError:
        return _format_as_hex(data)
    return text if text.isprintable() or collation != charsets.BINARY_COLLATION_ID else _format_as_hex(data)


def _format_as_hex(data: bytes) -> str:
    return f"0x{data.hex()}"


def _decode_integer(column: TableMapColumn, raw: bytes) -> int:
    return int.from_bytes(raw, "little", signed=not column.is_unsigned)


def _decode_little_endian_integer(raw: bytes) -> int:
    return int.from_bytes(raw, "little")


def _decode_float(_: TableMapColumn, raw: bytes) -> float:
    # Use the shortest text that gives this FLOAT: 1.1, not 1.100000023841858.
    return float(str(np.frombuffer(raw, "<f4")[0]))


def _decode_double(_: TableMapColumn, raw: bytes) -> float:
    return float(struct.unpack("<d", raw)[0])


def _decode_bit(column: TableMapColumn, raw: bytes) -> str:
    bits = (column.type_metadata & 0xFF) + 8 * (column.type_metadata >> 8)
    return f"{int.from_bytes(raw):0{bits}b}"


def _decode_decimal_column(column: TableMapColumn, raw: bytes) -> str:
    return get_decimal_size_and_formatter(column.type_metadata & 0xFF, column.type_metadata >> 8)[1](raw)


def _decode_second_fraction(digits: int, raw: bytes) -> str:
    """Format the fractional seconds of a binlog time value as "." and `digits` digits, or as "" if `digits` is 0."""
    return _format_second_fraction(int.from_bytes(raw), digits) if digits else ""


def _format_second_fraction(value: int, digits: int) -> str:
    return "." + f"{value:0{digits + digits % 2}d}"[:digits]


def _decode_date(_: TableMapColumn, raw: bytes) -> str:
    packed = _decode_little_endian_integer(raw)
    return f"{packed >> 9:04d}-{packed >> 5 & 15:02d}-{packed & 31:02d}"


def _decode_datetime2(column: TableMapColumn, raw: bytes) -> str:
    packed = int.from_bytes(raw[:5]) - _DATETIME2_ENCODING_OFFSET
    return format_packed_datetime(packed) + _decode_second_fraction(column.type_metadata, raw[5:])


def _decode_time2(column: TableMapColumn, raw: bytes) -> str:
    """Decode a TIME column value in the binlog's TIME2 format as `[-]HH:MM:SS[.fraction]`. The sign applies to the
    seconds and the fraction together, so they are decoded as one number.
    """
    digits = column.type_metadata
    size = len(raw) - 3
    packed = int.from_bytes(raw) - (_TIME2_ENCODING_OFFSET << 8 * size)
    whole, fraction = divmod(abs(packed), 1 << 8 * size)
    sign = "-" if packed < 0 else ""
    return sign + format_packed_time(whole) + (_format_second_fraction(fraction, digits) if digits else "")


def _decode_timestamp2(column: TableMapColumn, raw: bytes) -> str:
    return format_utc_timestamp(int.from_bytes(raw[:4])) + _decode_second_fraction(column.type_metadata, raw[4:])


def format_utc_timestamp(seconds: int) -> str:
    """Format a Unix time as a timestamp in UTC. The value 0 is the zero date."""
    if not seconds:
        return "0000-00-00 00:00:00"
    at = dt.datetime.fromtimestamp(seconds, dt.UTC)
    return at.strftime("%Y-%m-%d %H:%M:%S")


def _decode_old_datetime(_: TableMapColumn, raw: bytes) -> str:
    date, time = divmod(_decode_little_endian_integer(raw), 1_000_000)
    return f"{date // 10000:04d}-{date // 100 % 100:02d}-{date % 100:02d} {_format_hhmmss_number(time)}"


def _decode_old_time(_: TableMapColumn, raw: bytes) -> str:
    packed = int.from_bytes(raw, "little", signed=True)
    return ("-" if packed < 0 else "") + _format_hhmmss_number(abs(packed))


def _format_hhmmss_number(time: int) -> str:
    return f"{time // 10000:02d}:{time // 100 % 100:02d}:{time % 100:02d}"


def _decode_year(_: TableMapColumn, raw: bytes) -> int:
    years = _decode_little_endian_integer(raw)
    return years + 1900 if years else 0


def _decode_text(column: TableMapColumn, raw: bytes) -> str:
    return decode_text_or_hex(raw, column.collation)


def _decode_char(column: TableMapColumn, raw: bytes) -> str:
    if column.collation == charsets.BINARY_COLLATION_ID:
        # Restore the trailing zero bytes of a BINARY value, which the binlog omits.
        raw = raw.ljust(column.char_column_bytes_max, b"\0")
    return decode_text_or_hex(raw, column.collation)


def _decode_as_hex(_: TableMapColumn, raw: bytes) -> str:
    return _format_as_hex(raw)


def _decode_enum(column: TableMapColumn, raw: bytes) -> str | int:
    """Decode an ENUM value to its member's name, or to its number if the names are unknown.

    The number 0 stands for an invalid value, and is shown as an empty string.
    """
    number = _decode_little_endian_integer(raw)
    if not number:
        return ""
    if not column.members:
        return number
    if number > len(column.members):
        raise MalformedEventError(f"column {column.name} has no member {number}")
    return decode_text_or_hex(column.members[number - 1], column.collation)


def _decode_set(column: TableMapColumn, raw: bytes) -> list[str] | int:
    bits = _decode_little_endian_integer(raw)
    if not column.members:
        return bits
    return [
        decode_text_or_hex(member, column.collation)
        for number, member in enumerate(column.members)
        if bits & 1 << number
    ]


def _decode_json_column(_: TableMapColumn, raw: bytes) -> Any:
    return decode_binary_json(raw)


_DECODERS_BY_COLUMN_TYPE: Final[dict[int, Callable[[TableMapColumn, bytes], Any]]] = {
    FIELD_TYPE.TINY: _decode_integer,
    FIELD_TYPE.SHORT: _decode_integer,
    FIELD_TYPE.INT24: _decode_integer,
    FIELD_TYPE.LONG: _decode_integer,
    FIELD_TYPE.LONGLONG: _decode_integer,
    FIELD_TYPE.FLOAT: _decode_float,
    FIELD_TYPE.DOUBLE: _decode_double,
    FIELD_TYPE.BIT: _decode_bit,
    FIELD_TYPE.NEWDECIMAL: _decode_decimal_column,
    FIELD_TYPE.YEAR: _decode_year,
    FIELD_TYPE.DATE: _decode_date,
    FIELD_TYPE.NEWDATE: _decode_date,
    FIELD_TYPE.DATETIME: _decode_old_datetime,
    FIELD_TYPE.DATETIME2: _decode_datetime2,
    FIELD_TYPE.TIME: _decode_old_time,
    FIELD_TYPE.TIME2: _decode_time2,
    FIELD_TYPE.TIMESTAMP: lambda _, raw: format_utc_timestamp(_decode_little_endian_integer(raw)),
    FIELD_TYPE.TIMESTAMP2: _decode_timestamp2,
    FIELD_TYPE.VARCHAR: _decode_text,
    FIELD_TYPE.VAR_STRING: _decode_text,
    FIELD_TYPE.STRING: _decode_char,
    FIELD_TYPE.BLOB: _decode_text,
    FIELD_TYPE.TINY_BLOB: _decode_text,
    FIELD_TYPE.MEDIUM_BLOB: _decode_text,
    FIELD_TYPE.LONG_BLOB: _decode_text,
    FIELD_TYPE.ENUM: _decode_enum,
    FIELD_TYPE.SET: _decode_set,
    FIELD_TYPE.JSON: _decode_json_column,
    FIELD_TYPE.GEOMETRY: _decode_as_hex,
    VECTOR: _decode_as_hex,
    BLOB_COMPRESSED_COLUMN_TYPE: _decode_as_hex,
    VARCHAR_COMPRESSED_COLUMN_TYPE: _decode_as_hex,
}
