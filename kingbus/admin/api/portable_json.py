"""Restricts JSON to the subset that every parser can read (I-JSON, RFC 7493).

Python's parser accepts more than JSON writers and other parsers do: halves of surrogate pairs, NaN,
numbers of any size, and nesting up to the limit of the stack.
"""

import json
import math
from typing import Any, Final

from kingbus.texts import is_valid_utf8

DEPTH_MAX: Final = 16
"""The deepest nesting that is accepted. No valid request has more than three levels."""
_INTEGER_BITS_MAX: Final = 64


def portable(value: Any, depth: int = DEPTH_MAX) -> Any:
    """Return a copy of the value in which each part that I-JSON forbids is replaced by a string."""
    match value:
        case str():
            return value.encode(errors="backslashreplace").decode()
        case float() if not math.isfinite(value):
            return json.dumps(value)
        case int() if value.bit_length() > _INTEGER_BITS_MAX:
            return f"(a number of {value.bit_length()} bits)"
        case dict() | list() if not depth:
            return "(nested too deeply)"
        case dict():
            return {portable(key): portable(each, depth - 1) for key, each in value.items()}
        case list():
            return [portable(each, depth - 1) for each in value]
        case _:
            return value


def read_stored(text: str) -> Any:
    """Parse stored JSON into a portable value, even if an earlier version stored non-portable JSON.

    Text that cannot be parsed is returned unchanged.
    """
    try:
        return portable(json.loads(text))
    except (ValueError, RecursionError):
        return text


def fault_of_body(body: bytes) -> str:
    """Return why a request body is not portable JSON, or an empty string if it is acceptable.

    A body that does not parse at all also yields an empty string, because the route reports that
    error.
    """
    try:
        level = [json.loads(body)]
    except RecursionError:
        return "the body is nested too deeply"
    except ValueError:
        return ""
    for _ in range(DEPTH_MAX):
        inner: list[Any] = []
        for value in level:
            match value:
                case str() if not is_valid_utf8(value):
                    return "the body has half of a surrogate pair, which is no character"
                case float() if not math.isfinite(value):
                    return "the body has a number that is not finite"
                case dict():
                    inner += (*value, *value.values())
                case list():
                    inner += value
        level = inner
    return "the body is nested too deeply" if level else ""
