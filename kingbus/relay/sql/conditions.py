"""Implements comparisons, arithmetic and LIKE on SQL values, as MySQL does.

Strings are compared case-insensitively, a number and a string are compared as numbers, and operations with NULL give
NULL.
"""

import re
from collections.abc import Sequence
from decimal import Decimal
from typing import Final

from kingbus.mysql.protocol.errors import evaluation_step_limit_error, value_out_of_range_error
from kingbus.mysql.protocol.resultset import CellValue

LIKE_PATTERN_CHARS_MAX: Final = 4096
"""The maximum length of a LIKE pattern, which is far longer than any variable name or a pattern for one."""

_PARSED_NUMBER_CHARS_MAX: Final = 256
"""Only this many characters of a text are parsed as a number, so that long texts cost no more."""

_LEADING_NUMBER_PATTERN: Final = re.compile(r"\s*([+-]?(?:\d{1,40}(?:\.\d{0,40})?|\.\d{1,40})(?:[eE][+-]?\d\d?)?)")
_INTEGER_BITS: Final = 64
_INTEGER_OVERFLOW_LIMIT: Final = 1 << _INTEGER_BITS
_DIV_PRECISION_INCREMENT: Final = 4
"""The number of decimal places that a division adds to its result, like MySQL's `div_precision_increment`."""


def is_sql_true(value: CellValue) -> bool:
    """Return whether SQL treats a value as true. NULL, 0 and non-numeric strings are false."""
    return bool(convert_to_number(value)) if value is not None else False


def convert_to_number(value: CellValue) -> int | Decimal:
    """Convert a value to a number. A string gives the number that it starts with, or 0."""
    if isinstance(value, (int, Decimal)):
        return value
    match = _LEADING_NUMBER_PATTERN.match(value or "", 0, _PARSED_NUMBER_CHARS_MAX)
    if match is None:
        return 0
    text = match[1]
    return int(text) if text.lstrip("+-").isdecimal() else Decimal(text)


class LikePattern:
    """A compiled, case-insensitive LIKE pattern: % matches any text, _ matches any character, and a backslash escapes.

    All possible matches are followed at once, with one bit per position in the pattern. The time per character
    therefore does not depend on the text or the pattern.
    """

    __slots__ = ("_any", "_end", "_letters", "_runs")

    def __init__(self, pattern: str) -> None:
        """Compile a pattern. Raises error 3170 if it is longer than `LIKE_PATTERN_CHARS_MAX`."""
        if len(pattern) > LIKE_PATTERN_CHARS_MAX:
            raise evaluation_step_limit_error("characters in a pattern of LIKE", LIKE_PATTERN_CHARS_MAX)
        letters: dict[str, int] = {}
        runs = anything = 0
        place, index = 1, 0
        while index < len(pattern):
            letter = pattern[index]
            index += 1
            if letter == "%":
                runs |= place
                continue
            if letter == "_":
                anything |= place
            else:
                if letter == "\\" and index < len(pattern):
                    letter = pattern[index]
                    index += 1
                letter = letter.lower()
                letters[letter] = letters.get(letter, 0) | place
            place <<= 1
        self._letters = {letter: places | anything for letter, places in letters.items()}
        self._any, self._runs, self._end = anything, runs, place

    def advance_match(self, text: str, places: int = 1) -> int:
        """Feed the next part of a text to the LIKE matcher, and return the new match state.

        The state is a bit mask of the positions reached in the pattern. Pass the previous result as `places`, or the
        default for the start of the text.
        """
        letters, runs, anything = self._letters, self._runs, self._any
        for letter in text:
            places = (places & letters.get(letter.lower(), anything)) << 1 | places & runs
        return places

    def has_reached_pattern_end(self, places: int) -> bool:
        """Return whether the bit mask from `advance_match` includes the end of the pattern, which means that the text
        matches.
        """
        return bool(places & self._end)


def _three_way_compare(left: CellValue, right: CellValue) -> int:
    """Compare two values that are not NULL, and return -1, 0 or 1."""
    if isinstance(left, str) and isinstance(right, str):
        first, second = left.lower(), right.lower()
        return (first > second) - (first < second)
    low, high = convert_to_number(left), convert_to_number(right)
    return (low > high) - (low < high)


def _equals_any(value: CellValue, others: Sequence[CellValue]) -> bool:
    """Return whether `value` equals any of `others`. The value may be a long string, so it is converted to lower case
    only once.
    """
    folded = value.lower() if isinstance(value, str) else None
    return any(
        folded == other.lower()
        if folded is not None and isinstance(other, str)
        else _three_way_compare(value, other) == 0
        for other in others
        if other is not None
    )


def apply_sql_operator(operator: str, values: list[CellValue]) -> CellValue:
    """Apply a comparison, logical or arithmetic operator to its operands. None stands for NULL."""
    match operator:
        case "or":
            if any(is_sql_true(value) for value in values):
                return 1
            return None if None in values else 0
        case "and":
            if any(value is not None and not is_sql_true(value) for value in values):
                return 0
            return None if None in values else 1
        case "xor":
            return None if None in values else sum(map(is_sql_true, values)) % 2
        case "not":
            return None if values[0] is None else int(not is_sql_true(values[0]))
        case "istrue":
            return int(is_sql_true(values[0]))
        case "isfalse":
            return int(values[0] is not None and not is_sql_true(values[0]))
        case "<=>":
            left, right = values
            if left is None or right is None:
                return int(left is right)
            return int(_three_way_compare(left, right) == 0)
    if values[0] is None:
        return None
    if operator == "in":
        first, *others = values
        if _equals_any(first, others):
            return 1
        return None if None in others else 0
    if None in values:
        return None
    if operator == "between":
        value, low, high = values
        return int(_three_way_compare(value, low) >= 0 and _three_way_compare(value, high) <= 0)
    left, right = values
    if operator in _ARITHMETIC_OPERATORS:
        return compute_arithmetic(operator, left, right)
    order = _three_way_compare(left, right)
    return int(
        {
            "=": order == 0,
            "<>": order != 0,
            "!=": order != 0,
            "<": order < 0,
            "<=": order <= 0,
            ">": order > 0,
            ">=": order >= 0,
        }[operator]
    )


_ARITHMETIC_OPERATORS: Final = frozenset({"+", "-", "*", "/", "%", "div", "|", "&", "^", "<<", ">>"})


def compute_arithmetic(operator: str, left: CellValue, right: CellValue) -> CellValue:
    """Apply an arithmetic or bit operator to two values that are not NULL. Raises error 1690 on integer overflow."""
    one, other = convert_to_number(left), convert_to_number(right)
    try:
        found = _apply_arithmetic(operator, one, other)
    except ArithmeticError:
        found = _INTEGER_OVERFLOW_LIMIT
    if isinstance(found, int) and abs(found) >= _INTEGER_OVERFLOW_LIMIT:
        raise value_out_of_range_error("BIGINT", f"({one} {operator} {other})")
    return found


def _apply_arithmetic(operator: str, one: int | Decimal, other: int | Decimal) -> int | Decimal | None:
    match operator:
        case "+":
            return one + other
        case "-":
            return one - other
        case "*":
            return one * other
        case "/" | "%" | "div":
            return _apply_division_operator(operator, one, other) if other else None
        case _:
            return _apply_bit_operator(
                operator, int(one) % _INTEGER_OVERFLOW_LIMIT, int(other) % _INTEGER_OVERFLOW_LIMIT
            )


def _apply_division_operator(operator: str, one: int | Decimal, other: int | Decimal) -> int | Decimal:
    if operator == "/":
        digits = _DIV_PRECISION_INCREMENT - min(0, int(Decimal(one).as_tuple().exponent))
        return (Decimal(one) / Decimal(other)).quantize(Decimal(1).scaleb(-digits))
    if isinstance(one, int) and isinstance(other, int):
        whole = abs(one) // abs(other)
        whole = whole if (one < 0) == (other < 0) else -whole
        return whole if operator == "div" else one - whole * other
    exact = Decimal(one), Decimal(other)
    return int(exact[0] / exact[1]) if operator == "div" else exact[0] % exact[1]


def _apply_bit_operator(operator: str, one: int, other: int) -> int:
    match operator:
        case "<<":
            return (one << other) % _INTEGER_OVERFLOW_LIMIT if other < _INTEGER_BITS else 0
        case ">>":
            return one >> min(other, _INTEGER_BITS)
        case "|":
            return one | other
        case "&":
            return one & other
        case _:
            return one ^ other
