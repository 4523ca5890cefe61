"""Formats the values of each column type as SQL literals that store the same bytes again.

Text is never decoded. Unless it is plain ASCII, it is written in hexadecimal, which the server copies unchanged into a
column of any character set. ENUM and SET values are written as their numbers.

Dates and times get as many fractional digits as the column has.

This module also builds SQL that compares a column exactly with a literal, or with another column of its type. `=` is
not exact: it ignores case, accents, trailing spaces and the sign of zero, and treats 1 and 1.0 in JSON as equal. It is
only good for looking a row up.
"""

import functools
import math
import re
import struct
import zlib
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from pymysqlreplication.constants import FIELD_TYPE

from kingbus.base.texts import quote_sql_identifier
from kingbus.mysql.rows.definitions import ColumnDefinition
from kingbus.mysql.rows.errors import NotReproducibleInSqlError
from kingbus.mysql.rows.layout import get_value_and_prefix_sizes
from kingbus.mysql.rows.row_values import decode_column_value, format_utc_timestamp
from kingbus.mysql.rows.table_maps import (
    BLOB_COMPRESSED_COLUMN_TYPE,
    VARCHAR_COMPRESSED_COLUMN_TYPE,
    VECTOR,
    ByteReader,
    TableMapColumn,
)
from kingbus.mysql.rows.times import format_packed_datetime, format_packed_time, get_decimal_size_and_formatter
from kingbus.recover.mistakes.values.json_literals import format_double_sql_literal, format_json_sql_expression
from kingbus.recover.mistakes.values.sessions import FLOAT_MINUS_ZERO, NON_STRICT_VALUE_SQL_COMMENT, NULL

DECOMPRESSED_VALUE_BYTES_MAX: Final = 1 << 30
"""The maximum size in bytes of a decompressed value or row event, which equals the largest `max_allowed_packet` that a
server allows.
"""

_STRUCT_CODES_BY_INTEGER_TYPE: Final = {
    FIELD_TYPE.TINY: "b",
    FIELD_TYPE.SHORT: "h",
    FIELD_TYPE.INT24: "",
    FIELD_TYPE.LONG: "i",
    FIELD_TYPE.LONGLONG: "q",
}
_UNCOMPRESSED_STRING_TYPES: Final = frozenset(
    {FIELD_TYPE.STRING, FIELD_TYPE.VARCHAR, FIELD_TYPE.BLOB, FIELD_TYPE.GEOMETRY, VECTOR}
)
_HEX_ONLY_CHARSETS: Final = frozenset({"binary", "ucs2", "utf16", "utf16le", "utf32", "swe7"})
_needs_no_escaping: Final = re.compile(rb'[ !"#$&()+-\[\]-}]*').fullmatch

SqlLiteralFormatter = Callable[[bytes], str]

TEMPORAL_COLUMN_TYPES: Final = frozenset(
    {FIELD_TYPE.DATE, FIELD_TYPE.NEWDATE, FIELD_TYPE.TIME, FIELD_TYPE.TIME2}
    | {FIELD_TYPE.DATETIME, FIELD_TYPE.DATETIME2, FIELD_TYPE.TIMESTAMP, FIELD_TYPE.TIMESTAMP2}
)
_SECONDS_PER_DAY: Final = 86400
_DATE_CACHE_SIZE: Final = 1 << 14
_OLD_TIME_ENCODING_OFFSET_SECONDS: Final = 839 * 3600
_HOUR_MINUTE_TEXTS: Final = [format_packed_time(packed << 6)[:-2] for packed in range(32 * 64)]
_TWO_DIGIT_SECOND_TEXTS: Final = [f"{seconds:02d}" for seconds in range(64)]


# Bind `int.from_bytes` to a module-level name, because looking the method up costs as much as calling it.
_int_from_bytes: Final = int.from_bytes
_ZLIB_COMPRESSION_METHOD: Final = 8


class ColumnLiteralFormat(NamedTuple):
    """Describes how one column's values are stored in a binlog row event, and how to convert them to SQL.

    A value either has `size` bytes, or follows a length of `length_prefix_bytes` bytes. `format_literal` turns its
    bytes into an SQL literal.
    """

    size: int
    length_prefix_bytes: int
    format_literal: SqlLiteralFormatter
    struct_format_code: str = ""
    """The `struct` format character with which many values of this integer column can be unpacked at once, or "" for
    other types.
    """

    def format_literals(self, values: list[Any]) -> list[str]:
        """Convert one column's raw values from binlog row events into SQL literals. None becomes NULL."""
        if self.struct_format_code and all(values):
            return list(map(repr, struct.unpack(f"<{len(values)}{self.struct_format_code}", b"".join(values))))
        write = self.format_literal
        return [NULL if raw is None else write(raw) for raw in values]


def build_column_literal_format(column: TableMapColumn, defined: ColumnDefinition) -> ColumnLiteralFormat:
    """Return the size of a column's values in a row event, with a function that formats them as SQL literals.

    Both this function and the returned function may raise NotReproducibleInSqlError.
    """
    digits = (column.type_metadata or defined.precision) if column.type in TEMPORAL_COLUMN_TYPES else 0
    write = _make_literal_formatter(column, defined, digits)
    code = _STRUCT_CODES_BY_INTEGER_TYPE.get(column.type, "")
    size, prefix = get_value_and_prefix_sizes(column.type, column.type_metadata, digits)
    return ColumnLiteralFormat(size, prefix, write, code.upper() if defined.is_unsigned else code)


def _make_literal_formatter(column: TableMapColumn, defined: ColumnDefinition, digits: int) -> SqlLiteralFormatter:
    if column.type in _STRUCT_CODES_BY_INTEGER_TYPE:
        return _format_unsigned_integer if defined.is_unsigned else _format_signed_integer
    if column.type in TEMPORAL_COLUMN_TYPES:
        return make_temporal_literal_formatter(column, digits)
    match column.type:
        case FIELD_TYPE.FLOAT | FIELD_TYPE.DOUBLE:
            return _make_float_formatter(struct.Struct("<f" if column.type == FIELD_TYPE.FLOAT else "<d"), defined)
        case FIELD_TYPE.NEWDECIMAL:
            return get_decimal_size_and_formatter(column.type_metadata & 0xFF, column.type_metadata >> 8)[1]
        case FIELD_TYPE.BIT:
            return lambda raw: str(_int_from_bytes(raw))
        case FIELD_TYPE.YEAR:
            return lambda raw: str(raw[0] and raw[0] + 1900)
        case FIELD_TYPE.ENUM | FIELD_TYPE.SET:
            return _format_enum_literal if column.type == FIELD_TYPE.ENUM else _format_unsigned_integer
    return _make_string_formatter(column, defined)


def _make_string_formatter(column: TableMapColumn, defined: ColumnDefinition) -> SqlLiteralFormatter:
    write = _format_hex_literal if defined.charset in _HEX_ONLY_CHARSETS else _format_text_literal
    if column.type == FIELD_TYPE.JSON:
        return lambda raw: format_json_sql_expression(raw, defined)
    if column.type == FIELD_TYPE.STRING and defined.charset == "binary":
        size = column.char_column_bytes_max
        # Restore the trailing zero bytes of a BINARY value, which the binlog omits.
        return lambda raw: _format_hex_literal(raw.ljust(size, b"\0"))
    if column.type in {VARCHAR_COMPRESSED_COLUMN_TYPE, BLOB_COMPRESSED_COLUMN_TYPE}:
        return lambda raw: write(_decompress_column_value(raw))
    if column.type not in _UNCOMPRESSED_STRING_TYPES:
        raise NotReproducibleInSqlError(f"column {defined.name} is of the unknown type {column.type}")
    return write


def _format_signed_integer(raw: bytes) -> str:
    return str(_int_from_bytes(raw, "little", signed=True))


def _format_unsigned_integer(raw: bytes) -> str:
    return str(_int_from_bytes(raw, "little"))


def _format_enum_literal(raw: bytes) -> str:
    return _format_unsigned_integer(raw) if any(raw) else "0" + NON_STRICT_VALUE_SQL_COMMENT


def _format_hex_literal(raw: bytes) -> str:
    return f"X'{raw.hex()}'"


def _format_text_literal(raw: bytes) -> str:
    return f"'{raw.decode()}'" if _needs_no_escaping(raw) else f"X'{raw.hex()}'"


def _make_float_formatter(layout: struct.Struct, defined: ColumnDefinition) -> SqlLiteralFormatter:
    """Return a function that converts the raw bytes of a FLOAT or DOUBLE value into an exact SQL literal.

    A FLOAT is written with full double precision, so that it is not rounded twice.
    """
    minus_zero = layout.pack(-0.0)

    def unrounded(raw: bytes) -> str:
        if raw != minus_zero or defined.mysql_version:
            return format_double_sql_literal(layout.unpack(raw)[0])
        if defined.type == "float":
            return FLOAT_MINUS_ZERO
        raise NotReproducibleInSqlError("the number -0, which MariaDB would store as 0 if it were written back")

    if defined.scale is None:
        return unrounded
    unit = float(10**defined.scale)
    largest = float(10 ** (defined.precision - defined.scale)) - 1 / unit

    def write(raw: bytes) -> str:
        # For FLOAT(M,D) and DOUBLE(M,D), MySQL rounds and clips every inserted value, even a value that it stored
        # itself. Check that this value would survive being written back.
        (value,) = layout.unpack(raw)
        literal, whole = format_double_sql_literal(value), math.floor(value)
        rounded = whole + round((value - whole) * unit) / unit
        if layout.pack(max(-largest, min(rounded, largest))) != raw:
            raise NotReproducibleInSqlError(
                f"the number {value!r}, which the server would round if it were written back"
            )
        return literal + NON_STRICT_VALUE_SQL_COMMENT if abs(rounded) > largest else literal

    return write


def _decompress_column_value(raw: bytes) -> bytes:
    """Decompress a value of one of MariaDB's compressed columns.

    The first byte encodes the method, whether zlib's header is omitted, and the length of the size field.
    """
    if not raw or not raw[0]:
        return raw[1:]
    begin = 1 + (raw[0] & 7)
    size = _int_from_bytes(raw[1:begin])
    if raw[0] >> 4 != _ZLIB_COMPRESSION_METHOD or size > DECOMPRESSED_VALUE_BYTES_MAX:
        raise NotReproducibleInSqlError("a compressed value that is too large or was not compressed with zlib")
    try:
        window = -zlib.MAX_WBITS if raw[0] & 8 else zlib.MAX_WBITS
        plain = zlib.decompressobj(window).decompress(raw[begin:], size + 1)
    except zlib.error as error:
        raise NotReproducibleInSqlError(f"a compressed value that cannot be decompressed ({error})") from error
    if len(plain) != size:
        raise NotReproducibleInSqlError(
            f"a compressed value that does not decompress to the {size} bytes that its header states"
        )
    return plain


def make_temporal_literal_formatter(column: TableMapColumn, digits: int) -> SqlLiteralFormatter:
    """Return a function that converts a date or time column's raw bytes from a binlog row event into an SQL literal
    with `digits` fractional digits. TIMESTAMP values are written in UTC.
    """
    match column.type:
        case FIELD_TYPE.DATETIME2:
            return _make_datetime_formatter(digits)
        case FIELD_TYPE.TIMESTAMP2:
            return _make_timestamp_formatter(digits, digits + digits % 2)
        case FIELD_TYPE.TIMESTAMP if digits:
            return _make_timestamp_formatter(digits, digits)
        case FIELD_TYPE.DATETIME if digits:
            return functools.partial(_format_old_datetime, digits)
        case FIELD_TYPE.TIME if digits:
            return functools.partial(_format_old_time, digits)
    return functools.partial(_decode_and_quote_value, column.type, column.type_metadata)


@functools.lru_cache(_DATE_CACHE_SIZE)
def _decode_and_quote_value(type_: int, metadata: int, raw: bytes) -> str:
    column = TableMapColumn(type=type_, type_metadata=metadata, name="")
    return f"'{decode_column_value(column, ByteReader(memoryview(raw)))}'"


@functools.lru_cache(_DATE_CACHE_SIZE)
def _format_packed_date(packed: int) -> str:
    return format_packed_datetime(packed << 17)[:10]


@functools.lru_cache(_DATE_CACHE_SIZE)
def _format_days_since_epoch(days: int) -> str:
    return format_utc_timestamp(days * _SECONDS_PER_DAY + 1)[:10]


def _format_packed_time(packed: int) -> str:
    return _HOUR_MINUTE_TEXTS[packed >> 6] + _TWO_DIGIT_SECOND_TEXTS[packed & 63]


def _format_time_of_day(seconds: int) -> str:
    return _format_packed_time(seconds // 3600 << 12 | seconds // 60 % 60 << 6 | seconds % 60)


def _format_second_fraction(raw: bytes, digits: int, stored: int) -> str:
    return "." + str(_int_from_bytes(raw)).zfill(stored)[:digits]


def _make_datetime_formatter(digits: int) -> SqlLiteralFormatter:
    def write(raw: bytes) -> str:
        packed = _int_from_bytes(raw[:5])
        rest = _format_second_fraction(raw[5:], digits, digits + digits % 2) if digits else ""
        day = _format_packed_date(packed >> 17 & 0x3FFFFF)
        return f"'{day} {_format_packed_time(packed & 0x1FFFF)}{rest}'"

    return write


def _make_timestamp_formatter(digits: int, stored: int) -> SqlLiteralFormatter:
    def write(raw: bytes) -> str:
        days, seconds = divmod(_int_from_bytes(raw[:4]), _SECONDS_PER_DAY)
        day = _format_days_since_epoch(days) if any(raw) else "0000-00-00"
        rest = _format_second_fraction(raw[4:], digits, stored) if digits else ""
        return f"'{day} {_format_time_of_day(seconds)}{rest}'"

    return write


def _format_old_datetime(digits: int, raw: bytes) -> str:
    seconds, fraction = divmod(_int_from_bytes(raw), 10**digits)
    day = _format_packed_date(seconds // _SECONDS_PER_DAY)
    return f"'{day} {_format_time_of_day(seconds % _SECONDS_PER_DAY)}.{fraction:0{digits}d}'"


def _format_old_time(digits: int, raw: bytes) -> str:
    units = _int_from_bytes(raw) - _OLD_TIME_ENCODING_OFFSET_SECONDS * 10**digits
    seconds, fraction = divmod(abs(units), 10**digits)
    clock = f"{seconds // 3600:02d}{_format_time_of_day(seconds % 3600)[2:]}"
    return f"'{'-' if units < 0 else ''}{clock}.{fraction:0{digits}d}'"


class ExactlyComparableColumn:
    """A table column, with a method that builds SQL to compare its values exactly, unlike `=`, which ignores
    differences such as letter case.
    """

    def __init__(self, defined: ColumnDefinition) -> None:
        self.name = defined.name
        self.quoted = quote_sql_identifier(defined.name)
        self.is_generated = defined.is_generated
        self.is_nullable = defined.is_nullable
        self.updates_itself = defined.has_on_update_clause
        self.type = defined.type
        self.charset = defined.charset
        self._exact = _exact_comparison_template(defined.type)

    def wrap_for_exact_comparison(self, expression: str) -> str:
        """Wrap an SQL expression for a value of this column, so that comparing two wrapped expressions with `<=>` is
        true only for identical stored values.

        The result may be a row constructor.
        """
        return self._exact.format("-0e0" if expression == FLOAT_MINUS_ZERO else expression)


def _exact_comparison_template(type_: str) -> str:
    match type_:
        case "tinyint" | "smallint" | "mediumint" | "int" | "bigint" | "decimal":
            return "{0}"
        case "bit" | "year" | "enum" | "set":
            return "CAST({0} AS UNSIGNED)"
        case "float" | "double":
            return "({0} + 0e0, ATAN2({0}, -1) < 0)"  # ATAN2 distinguishes 0 from -0.
        case "json":
            return "({0}, CAST({0} AS BINARY))"
        case _:
            return "CAST({0} AS BINARY)"
