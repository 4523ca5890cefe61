"""Restricts JSON to the subset that every parser can read (I-JSON, RFC 7493).

Python's parser accepts more than JSON writers and other parsers do: halves of surrogate pairs, NaN, numbers of any
size, and nesting up to the limit of the stack.
"""

import json
import math
from typing import Any, Final

from kingbus.base.texts import is_valid_utf8

DEPTH_MAX: Final = 16
"""The maximum nesting depth of JSON objects and arrays in a request body. No valid request has more than
three levels.
"""
_INTEGER_BITS_MAX: Final = 64


def portable(value: Any, depth: int = DEPTH_MAX) -> Any:
    """Return a copy of a JSON value that any JSON parser can read (I-JSON, RFC 7493). NaN, huge integers, lone
    surrogates and too deeply nested parts are replaced by descriptive strings.
    """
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


def fault_of_body(body: bytes) -> str:
    """Return why a JSON request body is unacceptable (too deep nesting, a lone surrogate, NaN or infinity), or an empty
    string.

    A syntax error also yields an empty string, because the route's own validation reports it.
    """
    try:
        level = [json.loads(body)]
    except RecursionError:
        return "the body is nested too deeply"
    except ValueError:
        return ""
    # Text needs no check if the body is in ASCII and has no escapes. UTF-16, which JSON accepts too, has zero bytes.
    is_plain = body.isascii() and b"\\u" not in body and b"\0" not in body
    checked = {dict, list, float} if is_plain else {dict, list, float, str}
    for _ in range(DEPTH_MAX):
        inner: list[Any] = []
        for value in [each for each in level if type(each) in checked]:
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
