"""Implements the SQL functions that connectors, connection pools and monitoring tools call.

`TABLE` has each function's number of arguments, its implementation and its column type. All times
are in UTC, which is also the value of `@@system_time_zone`.
"""

import re
import time
import uuid
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import ROUND_HALF_UP, Decimal
from typing import Final

from kingbus.mysql.constants import ColumnType
from kingbus.mysql.errors import (
    not_supported,
    out_of_range,
    too_much_work,
    unknown_function,
    wrong_parameter_count,
    wrong_precision,
)
from kingbus.mysql.resultset import Value
from kingbus.sql.conditions import compare, number_of, truth
from kingbus.sql.session import Session

_FRACTION_DIGITS_MAX: Final = 6
_ARGUMENTS_MAX: Final = 64
_SPLIT_CHARS_MAX: Final = 1 << 16
_TIME: Final = re.compile(r"(-?)(\d{1,3}):(\d\d):(\d\d)(\.\d{1,6})?")
_OFFSET: Final = re.compile(r"([+-])(\d\d?):(\d\d)")
_TIME_END: Final = timedelta(hours=838, minutes=59, seconds=59)
_UNITS: Final = {
    "MICROSECOND": timedelta(microseconds=1),
    "SECOND": timedelta(seconds=1),
    "MINUTE": timedelta(minutes=1),
    "HOUR": timedelta(hours=1),
    "DAY": timedelta(days=1),
    "WEEK": timedelta(weeks=1),
}
"""Units of INTERVAL with a fixed length."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Function:
    """An SQL function, which takes from `fewest` to `most` arguments. `type` is its result's column
    type, or None if that depends on the value.
    """

    fewest: int
    most: int
    call: Callable[[Session, list[Value]], Value]
    type: ColumnType | None = None
    null: bool = True
    """Whether the result is NULL if any argument is NULL."""


# The code below implements the date and time functions.


def _format_statement_time(session: Session, arguments: list[Value], form: str) -> str:
    now = session.statement_time
    digits = arguments[0] if arguments else 0
    if not isinstance(digits, int) or not 0 <= digits <= _FRACTION_DIGITS_MAX:
        raise wrong_precision(str(digits))
    text = time.strftime(form, time.gmtime(now))
    fraction = f"{int(now % 1 * 10**_FRACTION_DIGITS_MAX):0{_FRACTION_DIGITS_MAX}d}"
    return f"{text}.{fraction[:digits]}" if digits else text


def utc_now(session: Session, arguments: list[Value]) -> Value:
    """Implement NOW() and its synonyms: return the statement's start time in UTC."""
    return _format_statement_time(session, arguments, "%Y-%m-%d %H:%M:%S")


def _datetime(value: Value) -> datetime | None:
    try:
        found = datetime.fromisoformat(str(value))
        return found.replace(tzinfo=UTC) if found.tzinfo is None else found.astimezone(UTC)
    except (ValueError, OverflowError):
        return None


def _parse_duration(value: Value) -> timedelta | None:
    match = _TIME.fullmatch(str(value))
    if match is None:
        return None
    seconds = int(match[2]) * 3600 + int(match[3]) * 60 + int(match[4])
    found = timedelta(seconds=seconds, microseconds=int((match[5] or ".0")[1:].ljust(6, "0")))
    return -found if match[1] else found


def _format_duration(span: timedelta) -> str:
    span = max(-_TIME_END, min(_TIME_END, span))
    sign, span = ("-", -span) if span < timedelta(0) else ("", span)
    seconds = span.days * 86400 + span.seconds
    fraction = f".{span.microseconds:06d}" if span.microseconds else ""
    return f"{sign}{seconds // 3600:02d}:{seconds // 60 % 60:02d}:{seconds % 60:02d}{fraction}"


def _datetime_text(moment: datetime) -> str:
    return moment.replace(tzinfo=None).isoformat(" ")


def _timediff(_session: Session, arguments: list[Value]) -> Value:
    one, other = map(_datetime, arguments)
    if one is not None and other is not None:
        return _format_duration(one - other)
    spans = list(map(_parse_duration, arguments))
    if spans[0] is None or spans[1] is None:
        return None
    return _format_duration(spans[0] - spans[1])


def _time_to_sec(_session: Session, arguments: list[Value]) -> Value:
    span, moment = _parse_duration(arguments[0]), _datetime(arguments[0])
    if moment is not None:
        span = timedelta(hours=moment.hour, minutes=moment.minute, seconds=moment.second)
    return None if span is None else int(span.total_seconds())


def _unix_timestamp(session: Session, arguments: list[Value]) -> Value:
    if not arguments:
        return int(session.statement_time)
    moment = _datetime(arguments[0])
    return 0 if moment is None else max(0, int(moment.timestamp()))


def _from_unixtime(_session: Session, arguments: list[Value]) -> Value:
    seconds = int(number_of(arguments[0]))
    if not 0 <= seconds < 1 << 35:
        return None
    return _datetime_text(datetime.fromtimestamp(seconds, UTC))


def _convert_tz(_session: Session, arguments: list[Value]) -> Value:
    """Implement CONVERT_TZ for numeric offsets. Named time zones give NULL, as on a server without
    time zone tables.
    """
    moment = _datetime(arguments[0])
    offsets = [
        _OFFSET.fullmatch("+00:00" if zone == "SYSTEM" else str(zone)) for zone in arguments[1:]
    ]
    if moment is None or offsets[0] is None or offsets[1] is None:
        return None
    spans = [
        timedelta(minutes=int(f"{found[1]}{int(found[2]) * 60 + int(found[3])}"))
        for found in offsets
        if found
    ]
    try:
        return _datetime_text(moment - spans[0] + spans[1])
    except OverflowError:
        return None


def _timestampdiff(_session: Session, arguments: list[Value]) -> Value:
    unit, start, end = str(arguments[0]), _datetime(arguments[1]), _datetime(arguments[2])
    if unit not in _UNITS:
        raise not_supported(f"TIMESTAMPDIFF in {unit}")
    if start is None or end is None:
        return None
    whole = abs(end - start) // _UNITS[unit]
    return whole if end >= start else -whole


def add_interval(value: Value, number: Value, unit: str) -> Value:
    """Add an interval of `number` units to a date and time. Return None (NULL) for an invalid time
    or on overflow.
    """
    if unit not in _UNITS:
        raise not_supported(f"INTERVAL in {unit}")
    moment = _datetime(value)
    if moment is None or number is None:
        return None
    try:
        return _datetime_text(moment + int(number_of(number)) * _UNITS[unit])
    except OverflowError:
        return None


# The code below implements the string and numeric functions.


def _of_text(function: Callable[[str], Value]) -> Callable[[Session, list[Value]], Value]:
    return lambda _session, arguments: function(str(arguments[0]))


def _first_value(_session: Session, arguments: list[Value]) -> Value:
    return next((value for value in arguments if value is not None), None)


def _concat_ws(_session: Session, arguments: list[Value]) -> Value:
    separator, *parts = arguments
    if separator is None:
        return None
    return str(separator).join(str(part) for part in parts if part is not None)


def _substring(_session: Session, arguments: list[Value]) -> Value:
    text, start = str(arguments[0]), int(number_of(arguments[1]))
    begin = start - 1 if start > 0 else len(text) + start
    if not start or begin < 0:
        return ""
    length = int(number_of(arguments[2])) if len(arguments) > 2 else len(text)
    return text[begin : begin + max(0, length)]


def _substring_index(_session: Session, arguments: list[Value]) -> Value:
    text, separator, count = str(arguments[0]), str(arguments[1]), int(number_of(arguments[2]))
    if len(text) > _SPLIT_CHARS_MAX:
        raise too_much_work("characters in SUBSTRING_INDEX", _SPLIT_CHARS_MAX)
    if not separator or not count:
        return ""
    count = max(-len(text) - 1, min(len(text) + 1, count))
    if count > 0:
        return separator.join(text.split(separator, count)[:count])
    return separator.join(text.rsplit(separator, -count)[count:])


def _replace(_session: Session, arguments: list[Value]) -> Value:
    text, old, new = map(str, arguments)
    if old and len(text) + text.count(old) * len(new) > len(text) * 4 + 4096:
        raise not_supported("REPLACE that makes a text many times as long")
    return text.replace(old, new) if old else text


def _quote(value: str) -> str:
    return "'" + value.replace("\\", "\\\\").replace("'", "\\'").replace("\0", "\\0") + "'"


def _round(_session: Session, arguments: list[Value]) -> Value:
    digits = int(number_of(arguments[1])) if len(arguments) > 1 else 0
    number = number_of(arguments[0])
    if isinstance(number, int) and digits >= 0:
        return number
    if not 0 <= digits <= 30:
        raise not_supported("ROUND to tens")
    return Decimal(number).quantize(Decimal(1).scaleb(-digits), ROUND_HALF_UP)


def _cast(_session: Session, arguments: list[Value]) -> Value:
    value, kind = arguments
    if value is None:
        return None
    match str(kind):
        case "CHAR" | "NCHAR" | "BINARY" | "UTF8" | "UTF8MB3" | "UTF8MB4" | "LATIN1" | "ASCII":
            return str(value)
        case "SIGNED" | "UNSIGNED" | "INTEGER" | "INT":
            return int(number_of(value))
        case "DECIMAL":
            return Decimal(number_of(value))
        case "DATETIME":
            moment = _datetime(value)
            return None if moment is None else _datetime_text(moment)
        case other:
            raise not_supported(f"CAST to {other}")


def _extreme(operator: str) -> Callable[[Session, list[Value]], Value]:
    def found(_session: Session, arguments: list[Value]) -> Value:
        best, *others = arguments
        for value in others:
            if compare(operator, [value, best]):
                best = value
        return best

    return found


# The code below implements the functions that describe the session, and lists all functions.


def _account(session: Session, _arguments: list[Value]) -> Value:
    return f"{session.user}@{session.host}"


def _database(session: Session, _arguments: list[Value]) -> Value:
    return session.database or None


def _nullif(_session: Session, arguments: list[Value]) -> Value:
    return None if compare("=", arguments) else arguments[0]


_NOW = Function(fewest=0, most=1, call=utc_now, type=ColumnType.DATETIME)
_ACCOUNT = Function(fewest=0, most=0, call=_account)
_SCHEMA = Function(fewest=0, most=0, call=_database)
_LOWER = Function(fewest=1, most=1, call=_of_text(str.lower))
_UPPER = Function(fewest=1, most=1, call=_of_text(str.upper))
_CHARACTERS = Function(fewest=1, most=1, call=_of_text(len))
_SUBSTRING = Function(fewest=2, most=3, call=_substring)
_TODAY = Function(
    fewest=0,
    most=0,
    call=lambda s, _: _format_statement_time(s, [], "%Y-%m-%d"),
    type=ColumnType.DATE,
)
_CLOCK = Function(
    fewest=0,
    most=1,
    call=lambda s, given: _format_statement_time(s, given, "%H:%M:%S"),
    type=ColumnType.TIME,
)


def _abs(_session: Session, arguments: list[Value]) -> Value:
    return max(number_of(arguments[0]), -number_of(arguments[0]))


def _floor(number: int | Decimal) -> int:
    """Round down. Unlike `math.floor`, the division refuses a number with too many digits."""
    truncated = int(number // 1)
    return truncated - 1 if number < truncated else truncated


TABLE: Final[dict[str, Function]] = {
    "abs": Function(fewest=1, most=1, call=_abs),
    "cast": Function(fewest=2, most=2, call=_cast),
    "ceil": Function(fewest=1, most=1, call=lambda _, given: -_floor(-number_of(given[0]))),
    "char_length": _CHARACTERS,
    "character_length": _CHARACTERS,
    "coalesce": Function(fewest=1, most=_ARGUMENTS_MAX, call=_first_value, null=False),
    "concat": Function(
        fewest=1, most=_ARGUMENTS_MAX, call=lambda _, given: "".join(map(str, given))
    ),
    "concat_ws": Function(fewest=2, most=_ARGUMENTS_MAX, call=_concat_ws, null=False),
    "connection_id": Function(fewest=0, most=0, call=lambda session, _: session.thread_id),
    "convert": Function(fewest=2, most=2, call=_cast),
    "convert_tz": Function(fewest=3, most=3, call=_convert_tz, type=ColumnType.DATETIME),
    "curdate": _TODAY,
    "current_date": _TODAY,
    "current_role": Function(fewest=0, most=0, call=lambda _session, _: "NONE"),
    "current_time": _CLOCK,
    "current_timestamp": _NOW,
    "current_user": Function(
        fewest=0, most=0, call=lambda session, _: f"{session.user}@{session.account_host}"
    ),
    "curtime": _CLOCK,
    "database": _SCHEMA,
    "floor": Function(fewest=1, most=1, call=lambda _, given: _floor(number_of(given[0]))),
    "found_rows": Function(fewest=0, most=0, call=lambda _session, _: 0),
    "from_unixtime": Function(fewest=1, most=1, call=_from_unixtime, type=ColumnType.DATETIME),
    "greatest": Function(fewest=2, most=_ARGUMENTS_MAX, call=_extreme(">")),
    "if": Function(
        fewest=3,
        most=3,
        call=lambda _, given: given[1] if truth(given[0]) else given[2],
        null=False,
    ),
    "ifnull": Function(fewest=2, most=2, call=_first_value, null=False),
    "instr": Function(
        fewest=2,
        most=2,
        call=lambda _, given: str(given[0]).lower().find(str(given[1]).lower()) + 1,
    ),
    "isnull": Function(fewest=1, most=1, call=lambda _, given: int(given[0] is None), null=False),
    "last_insert_id": Function(fewest=0, most=0, call=lambda _session, _: 0),
    "lcase": _LOWER,
    "least": Function(fewest=2, most=_ARGUMENTS_MAX, call=_extreme("<")),
    "left": Function(
        fewest=2,
        most=2,
        call=lambda _, given: str(given[0])[: max(0, int(number_of(given[1])))],
    ),
    "length": Function(fewest=1, most=1, call=_of_text(lambda text: len(text.encode()))),
    "localtime": _NOW,
    "localtimestamp": _NOW,
    "locate": Function(
        fewest=2,
        most=2,
        call=lambda _, given: str(given[1]).lower().find(str(given[0]).lower()) + 1,
    ),
    "lower": _LOWER,
    "ltrim": Function(fewest=1, most=1, call=_of_text(lambda text: text.lstrip(" "))),
    "mid": _SUBSTRING,
    "mod": Function(fewest=2, most=2, call=lambda _, given: compare("%", given)),
    "now": _NOW,
    "nullif": Function(fewest=2, most=2, call=_nullif, null=False),
    "quote": Function(fewest=1, most=1, call=_of_text(_quote)),
    "replace": Function(fewest=3, most=3, call=_replace),
    "right": Function(
        fewest=2,
        most=2,
        call=lambda _, given: (
            str(given[0])[-int(number_of(given[1])) :] if number_of(given[1]) >= 1 else ""
        ),
    ),
    "round": Function(fewest=1, most=2, call=_round),
    "row_count": Function(fewest=0, most=0, call=lambda _session, _: -1),
    "rtrim": Function(fewest=1, most=1, call=_of_text(lambda text: text.rstrip(" "))),
    "schema": _SCHEMA,
    "session_user": _ACCOUNT,
    "substr": _SUBSTRING,
    "substring": _SUBSTRING,
    "substring_index": Function(fewest=3, most=3, call=_substring_index),
    "sysdate": _NOW,
    "system_user": _ACCOUNT,
    "time_to_sec": Function(fewest=1, most=1, call=_time_to_sec),
    "timediff": Function(fewest=2, most=2, call=_timediff, type=ColumnType.TIME),
    "timestampdiff": Function(fewest=3, most=3, call=_timestampdiff),
    "trim": Function(fewest=1, most=1, call=_of_text(lambda text: text.strip(" "))),
    "ucase": _UPPER,
    "unix_timestamp": Function(fewest=0, most=1, call=_unix_timestamp),
    "upper": _UPPER,
    "user": _ACCOUNT,
    "utc_date": _TODAY,
    "utc_time": _CLOCK,
    "utc_timestamp": _NOW,
    "uuid": Function(fewest=0, most=0, call=lambda _session, _: str(uuid.uuid4())),
    "version": Function(fewest=0, most=0, call=lambda session, _: session.properties.version),
}

_UNSUPPORTED_FUNCTIONS: Final = (
    " adddate aes_decrypt aes_encrypt any_value ascii benchmark bin bit_count char charset "
    " coercibility collation conv crc32 date date_format datediff day dayofweek "
    " dayofyear elt export_set extract field find_in_set format format_bytes get_lock hex "
    " hour insert is_free_lock is_used_lock json_array json_extract json_object "
    " json_unquote json_valid lpad make_set master_pos_wait md5 microsecond minute month "
    " period_add period_diff pi position pow power quarter rand regexp_like regexp_replace "
    " regexp_substr release_all_locks release_lock repeat reverse rpad sec_to_time second "
    " sha sha1 sha2 sign sleep source_pos_wait space sqrt str_to_date strcmp subdate "
    " subtime time time_format timestamp timestampadd to_base64 to_days truncate unhex "
    " uuid_short uuid_to_bin wait_for_executed_gtid_set wait_until_sql_thread_after_gtids "
    " week year "
)
"""The MySQL functions that a relay does not support. Calling one raises error 1235 (not supported)
instead of 1305 (does not exist).
"""


def function_named(name: str, arguments: Sequence[object]) -> Function:
    """Look up an SQL function and check its number of arguments.

    Raises error 1235 if the function is unsupported, 1305 if it is unknown, and 1582 for a wrong
    number of arguments.
    """
    found = TABLE.get(name)
    if found is None:
        raise (
            not_supported(f"{name.upper()}()")
            if f" {name} " in _UNSUPPORTED_FUNCTIONS
            else unknown_function(name)
        )
    if not found.fewest <= len(arguments) <= found.most:
        raise wrong_parameter_count(name)
    return found


def called(name: str, function: Function, session: Session, arguments: list[Value]) -> Value:
    """Call an SQL function with evaluated arguments. Raises error 1690 if the result is out of
    range.
    """
    if function.null and None in arguments:
        return None
    try:
        return function.call(session, arguments)
    # Python raises ArithmeticError if the result has more digits than a Decimal can hold.
    except ArithmeticError:
        raise out_of_range("DECIMAL", f"{name}({', '.join(map(str, arguments))})") from None
