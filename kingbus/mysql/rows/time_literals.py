"""Converts the date and time values in binlog row events into SQL literals, with as many fractional digits as the
column has.
"""

import functools
from collections.abc import Callable
from typing import Final

from pymysqlreplication.constants import FIELD_TYPE

from kingbus.mysql.rows.row_values import decode_column_value, format_utc_timestamp
from kingbus.mysql.rows.table_maps import ByteReader, TableMapColumn
from kingbus.mysql.rows.times import format_packed_datetime, format_packed_time

SqlLiteralFormatter = Callable[[bytes], str]

TEMPORAL_COLUMN_TYPES: Final = frozenset(
    {FIELD_TYPE.DATE, FIELD_TYPE.NEWDATE, FIELD_TYPE.TIME, FIELD_TYPE.TIME2}
    | {FIELD_TYPE.DATETIME, FIELD_TYPE.DATETIME2, FIELD_TYPE.TIMESTAMP, FIELD_TYPE.TIMESTAMP2}
)

# Bind `int.from_bytes` to a module-level name, because looking the method up costs as much as calling it.
_int_from_bytes: Final = int.from_bytes
_SECONDS_PER_DAY: Final = 86400
_DATE_CACHE_SIZE: Final = 1 << 14
_OLD_TIME_ENCODING_OFFSET_SECONDS: Final = 839 * 3600
_HOUR_MINUTE_TEXTS: Final = [format_packed_time(packed << 6)[:-2] for packed in range(32 * 64)]
_TWO_DIGIT_SECOND_TEXTS: Final = [f"{seconds:02d}" for seconds in range(64)]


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
