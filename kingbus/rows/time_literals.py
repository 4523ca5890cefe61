"""Formats dates and times as SQL literals, with as many fraction digits as the server prints."""

import functools
from collections.abc import Callable
from typing import Final

from pymysqlreplication.constants import FIELD_TYPE

from kingbus.rows.row_values import decode_value, timestamp_text
from kingbus.rows.table_maps import ByteReader, Column
from kingbus.rows.times import clock_text, datetime_text

Write = Callable[[bytes], str]

TIME_TYPES: Final = frozenset(
    {FIELD_TYPE.DATE, FIELD_TYPE.NEWDATE, FIELD_TYPE.TIME, FIELD_TYPE.TIME2}
    | {FIELD_TYPE.DATETIME, FIELD_TYPE.DATETIME2, FIELD_TYPE.TIMESTAMP, FIELD_TYPE.TIMESTAMP2}
)

# Bind `int.from_bytes` to a module-level name, because looking the method up costs as much as
# calling it.
_number: Final = int.from_bytes
_DAY: Final = 86400
_DAYS_KEPT: Final = 1 << 14
_OLD_TIME_ZERO: Final = 839 * 3600
_MINUTES: Final = [clock_text(packed << 6)[:-2] for packed in range(32 * 64)]
_SECONDS: Final = [f"{seconds:02d}" for seconds in range(64)]


def time_writer(column: Column, digits: int) -> Write:
    """Return a function that turns the column's bytes into a literal. Timestamps are written in
    UTC.
    """
    match column.type:
        case FIELD_TYPE.DATETIME2:
            return _datetime(digits)
        case FIELD_TYPE.TIMESTAMP2:
            return _timestamp(digits, digits + digits % 2)
        case FIELD_TYPE.TIMESTAMP if digits:
            return _timestamp(digits, digits)
        case FIELD_TYPE.DATETIME if digits:
            return functools.partial(_old_datetime, digits)
        case FIELD_TYPE.TIME if digits:
            return functools.partial(_old_time, digits)
    return functools.partial(_quoted_display_value, column.type, column.metadata)


@functools.lru_cache(_DAYS_KEPT)
def _quoted_display_value(type_: int, metadata: int, raw: bytes) -> str:
    column = Column(type=type_, metadata=metadata, name="")
    return f"'{decode_value(column, ByteReader(memoryview(raw)))}'"


@functools.lru_cache(_DAYS_KEPT)
def _packed_day(packed: int) -> str:
    return datetime_text(packed << 17)[:10]


@functools.lru_cache(_DAYS_KEPT)
def _epoch_day(days: int) -> str:
    return timestamp_text(days * _DAY + 1)[:10]


def _packed_clock(packed: int) -> str:
    return _MINUTES[packed >> 6] + _SECONDS[packed & 63]


def _clock(seconds: int) -> str:
    return _packed_clock(seconds // 3600 << 12 | seconds // 60 % 60 << 6 | seconds % 60)


def _fraction(raw: bytes, digits: int, stored: int) -> str:
    return "." + str(_number(raw)).zfill(stored)[:digits]


def _datetime(digits: int) -> Write:
    def write(raw: bytes) -> str:
        packed = _number(raw[:5])
        rest = _fraction(raw[5:], digits, digits + digits % 2) if digits else ""
        return f"'{_packed_day(packed >> 17 & 0x3FFFFF)} {_packed_clock(packed & 0x1FFFF)}{rest}'"

    return write


def _timestamp(digits: int, stored: int) -> Write:
    def write(raw: bytes) -> str:
        days, seconds = divmod(_number(raw[:4]), _DAY)
        day = _epoch_day(days) if any(raw) else "0000-00-00"
        return f"'{day} {_clock(seconds)}{_fraction(raw[4:], digits, stored) if digits else ''}'"

    return write


def _old_datetime(digits: int, raw: bytes) -> str:
    seconds, fraction = divmod(_number(raw), 10**digits)
    return f"'{_packed_day(seconds // _DAY)} {_clock(seconds % _DAY)}.{fraction:0{digits}d}'"


def _old_time(digits: int, raw: bytes) -> str:
    units = _number(raw) - _OLD_TIME_ZERO * 10**digits
    seconds, fraction = divmod(abs(units), 10**digits)
    clock = f"{seconds // 3600:02d}{_clock(seconds % 3600)[2:]}"
    return f"'{'-' if units < 0 else ''}{clock}.{fraction:0{digits}d}'"
