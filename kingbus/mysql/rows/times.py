"""Decodes MySQL's packed binary formats for DECIMAL, DATETIME and TIME into text. They occur both in binlog rows and
inside binary JSON.
"""

import functools
from collections.abc import Callable

from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.rows.layout import DECIMAL_BYTES_BY_DIGITS
from kingbus.mysql.rows.table_maps import ByteReader


def decode_decimal(precision: int, scale: int, data: ByteReader) -> str:
    """Read a DECIMAL(precision, scale) value in MySQL's packed binary format from `data`, and return it as text. Raises
    MalformedEventError.
    """
    size, text = get_decimal_size_and_formatter(precision, scale)
    return text(data.read_bytes(size))


@functools.lru_cache(256)
def get_decimal_size_and_formatter(precision: int, scale: int) -> tuple[int, Callable[[bytes], str]]:
    """Return the size in bytes of a DECIMAL(precision, scale), and a function that formats its values.

    A value is stored in groups of nine digits, counted from the decimal point. Its first bit is the inverted sign.
    """
    whole = precision - scale
    if whole < 0 or not precision:
        raise MalformedEventError(f"invalid DECIMAL column metadata: precision {precision} with scale {scale}")
    groups, bits, weight = [], 0, 1
    for digits in filter(None, [scale % 9, *[9] * (scale // 9 + whole // 9), whole % 9]):
        width = 8 * DECIMAL_BYTES_BY_DIGITS[digits]
        groups.append((bits, (1 << width) - 1, weight))
        bits, weight = bits + width, weight * 10**digits
    first = 1 << bits - 1

    def text(raw: bytes) -> str:
        packed, number = int.from_bytes(raw) ^ first, 0
        sign, packed = ("-", ~packed) if packed & first else ("", packed)
        for shift, mask, factor in groups:
            number += (packed >> shift & mask) * factor
        shown = str(number).zfill(scale + 1)
        return f"{sign}{shown[:-scale]}.{shown[-scale:]}" if scale else sign + shown

    return bits // 8, text


def format_packed_datetime(packed: int) -> str:
    """Format MySQL's packed integer representation of a DATETIME as `YYYY-MM-DD HH:MM:SS`."""
    months, days = divmod(packed >> 17, 32)
    return f"{months // 13:04d}-{months % 13:02d}-{days:02d} {format_packed_time(packed & 0x1FFFF)}"


def format_packed_time(packed: int) -> str:
    """Format MySQL's packed integer representation of a TIME as `HH:MM:SS`. The hours may have three digits."""
    return f"{packed >> 12:02d}:{packed >> 6 & 63:02d}:{packed & 63:02d}"
