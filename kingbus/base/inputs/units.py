"""Parses and formats human-readable durations (`30s`), timestamps and sizes (`20GB`) for configuration files,
command-line options and API requests.
"""

import math
import re
from datetime import UTC, datetime

from kingbus.base.inputs.values import parse_integer

_NUMBER_REGEX = r"[0-9][0-9_]*(?:\.[0-9]*)?|\.[0-9]+"
_UNITLESS_NUMBER_REGEX = re.compile(rf"\+?(?:{_NUMBER_REGEX})(?:[eE][+-]?[0-9]+)?")
_DURATION_PART_REGEX = re.compile(rf"({_NUMBER_REGEX})\s*([A-Za-z]+)\s*")
_SECONDS_PER_UNIT = {
    name: seconds
    for seconds, names in (
        (0.001, "ms msec msecs millisecond milliseconds"),
        (1.0, "s sec secs second seconds"),
        (60.0, "m min mins minute minutes"),
        (3600.0, "h hr hrs hour hours"),
        (86400.0, "d day days"),
        (604800.0, "w week weeks"),
    )
    for name in names.split()
}
_SIZE_REGEX = re.compile(rf"({_NUMBER_REGEX})\s*([KMGT]?)i?(?:B|bytes?)?", re.IGNORECASE)
_INVALID_DURATION_MESSAGE = "not a duration; write it like 100ms, 30s, 1h30m or 7d"
_INVALID_SIZE_MESSAGE = "not a size; write it like 500MB or 20GB"
_SIZE_UNIT_EXPONENTS = {"": 0, "K": 1, "M": 2, "G": 3, "T": 4}
DURATION_SECONDS_MAX = 365_000 * 86400.0
"""The longest accepted duration, a thousand years. Larger values overflow in sums and clocks."""
_TIMESTAMP_MIN, _TIMESTAMP_MAX = -62135596800.0, 253402300799.0
"""The timestamps of the start of year 1 and the end of year 9999, the range of a datetime."""


def parse_duration(value: object, *, needs_unit: bool = False) -> float:
    """Parse a duration such as `100ms`, `1m30s` or `7 days` into seconds. Raises ValueError if the text is invalid.

    A number without a unit means seconds. Set `needs_unit` to reject such a number, for settings where users might mean
    milliseconds or days.
    """
    text = _scalar_to_text(value)
    if _UNITLESS_NUMBER_REGEX.fullmatch(text):
        if needs_unit:
            raise ValueError("needs a unit; write the duration like 100ms, 30s, 1h30m or 7d")
        total = _parse_number(text)
    else:
        total, end = 0.0, 0
        while end < len(text) or not end:
            part = _DURATION_PART_REGEX.match(text, end)
            if part is None or part[2].lower() not in _SECONDS_PER_UNIT:
                raise ValueError(_INVALID_DURATION_MESSAGE)
            if part[2] == "M":
                raise ValueError("the duration unit M could be minutes or months; write min, or days such as 30d")
            total += _parse_number(part[1]) * _SECONDS_PER_UNIT[part[2].lower()]
            end = part.end()
    if total > DURATION_SECONDS_MAX:
        raise ValueError("must be at most 365000d, the longest duration")
    return total


def parse_whole_seconds(value: object) -> int:
    """Parse a duration such as `30s` or `2h` into whole seconds. Raises ValueError if the text is invalid or has a
    fraction of a second.
    """
    seconds = round(parse_duration(value), 6)
    if not seconds.is_integer():
        raise ValueError("must be a whole number of seconds, such as 30s")
    return int(seconds)


def _scalar_to_text(value: object) -> str:
    return str(value).strip() if isinstance(value, (str, int, float)) else ""


def _parse_number(text: str) -> float:
    return float(text.replace("_", ""))


def format_duration(seconds: float) -> str:
    """Format a duration in a short form that `parse_duration` reads back."""
    if seconds < 1:
        return f"{seconds * 1000:g}ms"
    return f"{seconds:g}s"


def parse_size(value: object, *, bare_unit: int = 1) -> int:
    """Parse a size such as `500MB`, `20GB` or `64MiB` into bytes.

    All units are powers of 1024, as in MySQL's size options. A bare number is in units of `bare_unit` bytes. Raises
    ValueError if the text is not a size.
    """
    if isinstance(value, int) and not isinstance(value, bool):
        return value * bare_unit
    text = _scalar_to_text(value)
    if _UNITLESS_NUMBER_REGEX.fullmatch(text):
        size = _parse_number(text) * bare_unit
    elif match := _SIZE_REGEX.fullmatch(text):
        size = _parse_number(match[1]) * 1024 ** _SIZE_UNIT_EXPONENTS[match[2].upper()]
    elif text.startswith("0x"):
        return parse_integer(text) * bare_unit
    else:
        raise ValueError(_INVALID_SIZE_MESSAGE)
    if not math.isfinite(size):
        raise ValueError(_INVALID_SIZE_MESSAGE)
    return int(size)


def format_size(size: float) -> str:
    """Format a number of bytes as a rounded, human-readable size such as `1.5GB`, which `parse_size` accepts."""
    for letter, power in reversed(_SIZE_UNIT_EXPONENTS.items()):
        if size >= 1024**power:
            return f"{size / 1024**power:.1f}".removesuffix(".0") + f"{letter}B"
    return "0B"


def parse_time(text: str) -> float:
    """Parse `2026-11-21T16:00:00Z` or `2026-11-21 16:00:00` into seconds since 1970.

    A time without a zone is UTC. Raises ValueError if the text is not such a time.
    """
    try:
        found = datetime.fromisoformat(text.strip())
    except ValueError:
        raise ValueError("not a time; write the date and time like 2026-11-21 16:00:00 (UTC)") from None
    seconds = (found if found.tzinfo is not None else found.replace(tzinfo=UTC)).timestamp()
    # Clamp the result to the years 1 to 9999, because a time zone offset can lead beyond them.
    return min(max(seconds, _TIMESTAMP_MIN), _TIMESTAMP_MAX)
