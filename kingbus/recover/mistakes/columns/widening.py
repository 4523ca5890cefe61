"""Rewrites SQL literals from old row events in the notation of the column's current, wider type.

Rows are followed through the binlog by comparing their literals as text. So after DECIMAL(5,2) has become DECIMAL(7,4),
the old value 1.50 must be written as 1.5000.
"""

import re
from collections.abc import Callable
from decimal import Decimal
from functools import partial
from typing import Final

from kingbus.mysql.rows.agreement import parse_enum_members
from kingbus.mysql.rows.definitions import ColumnDefinition
from kingbus.mysql.rows.sessions import NULL

_FRACTIONAL_TIME_TYPES: Final = frozenset({"datetime", "timestamp", "time"})
_INTEGER_AND_BIT_TYPES: Final = frozenset({"tinyint", "smallint", "mediumint", "int", "bigint", "bit"})
_NUMBER_LITERAL_PATTERN: Final = re.compile(r"'?(-?\d+(?:\.\d+)?)'?")


def make_old_to_new_literal_converter(then: ColumnDefinition, now: ColumnDefinition) -> Callable[[str], str] | None:
    """Return a function that rewrites a non-NULL SQL literal of the column's former type `then` for its current type
    `now`, such as 1.50 to 1.5000 for a wider DECIMAL. Return None if the literals need no rewriting.
    """
    if now.type == "decimal" and now.scale and then.scale != now.scale:
        return partial(_pad_fraction_digits, now.scale)
    if now.type in _FRACTIONAL_TIME_TYPES and (then.type, then.precision) != (now.type, now.precision):
        clock = " 00:00:00" if then.type == "date" else ""
        return lambda literal: f"'{_pad_fraction_digits(now.precision, literal[1:-1] + clock)}'"
    return None


def constant_to_row_literal(constant: str, column: ColumnDefinition) -> str:
    """Convert an SQL constant, such as a column's DEFAULT, to the literal that decoding a row event would produce for
    that value; an ENUM member becomes its number, for example.

    Return "" if only a database server could do the conversion.
    """
    number = _NUMBER_LITERAL_PATTERN.fullmatch({"TRUE": "1", "FALSE": "0"}.get(constant, constant))
    is_text = constant.startswith("'")
    if number and column.type in {*_INTEGER_AND_BIT_TYPES, "decimal"} and not (is_text and column.type == "bit"):
        literal = f"{Decimal(number[1]):z.{column.scale or 0}f}"
        return literal if Decimal(literal) == Decimal(number[1]) else ""
    if column.type == "enum" and is_text and constant[1:-1] in (members := parse_enum_members(column)):
        return str(members.index(constant[1:-1]) + 1)
    if column.type.endswith(("char", "text")) and column.charset.startswith(("utf8", "latin")):
        is_plain = is_text and not constant.endswith(" '")
        return constant if is_plain or constant == NULL else ""
    return constant if constant == NULL else ""


def _pad_fraction_digits(digits: int, text: str) -> str:
    whole, _, fraction = text.partition(".")
    return f"{whole}.{fraction.ljust(digits, '0')}" if digits else text
