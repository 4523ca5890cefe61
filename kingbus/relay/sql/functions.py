"""Implements the SQL functions that connectors, connection pools and monitoring tools call.

`SQL_FUNCTIONS_BY_NAME` has each function's number of arguments, its implementation and its column type. All times are
in UTC, which is also the value of `@@system_time_zone`.
"""

import re
import time
import uuid
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import ROUND_HALF_UP, Decimal
from typing import Final

from kingbus.mysql.protocol.constants import ColumnType
from kingbus.mysql.protocol.errors import (
    evaluation_step_limit_error,
    not_supported_error,
    time_precision_error,
    unknown_function_error,
    value_out_of_range_error,
    wrong_parameter_count_error,
)
from kingbus.mysql.protocol.resultset import CellValue
from kingbus.relay.sql.conditions import apply_sql_operator, convert_to_number, is_sql_true
from kingbus.relay.sql.session import Session

_FRACTIONAL_SECOND_DIGITS_MAX: Final = 6
_FUNCTION_ARGUMENTS_MAX: Final = 64
_SUBSTRING_INDEX_CHARS_MAX: Final = 1 << 16
_TIME_VALUE_PATTERN: Final = re.compile(r"(-?)(\d{1,3}):(\d\d):(\d\d)(\.\d{1,6})?")
_TIME_ZONE_OFFSET_PATTERN: Final = re.compile(r"([+-])(\d\d?):(\d\d)")
_TIME_VALUE_MAX: Final = timedelta(hours=838, minutes=59, seconds=59)
_INTERVAL_UNIT_DURATIONS: Final = {
    "MICROSECOND": timedelta(microseconds=1),
    "SECOND": timedelta(seconds=1),
    "MINUTE": timedelta(minutes=1),
    "HOUR": timedelta(hours=1),
    "DAY": timedelta(days=1),
    "WEEK": timedelta(weeks=1),
}
"""Units of INTERVAL with a fixed length."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SqlFunction:
    """An SQL function, which takes from `min_arguments` to `max_arguments` arguments. `type` is its result's column
    type, or None if that depends on the value.
    """

    min_arguments: int
    max_arguments: int
    call: Callable[[Session, list[CellValue]], CellValue]
    type: ColumnType | None = None
    returns_null_for_null_input: bool = True
    """Whether the result is NULL if any argument is NULL."""


# The code below implements SQL's date and time functions, such as NOW and TIMEDIFF.


def _format_statement_time(session: Session, arguments: list[CellValue], form: str) -> str:
    now = session.statement_time
    digits = arguments[0] if arguments else 0
    if not isinstance(digits, int) or not 0 <= digits <= _FRACTIONAL_SECOND_DIGITS_MAX:
        raise time_precision_error(str(digits))
    text = time.strftime(form, time.gmtime(now))
    fraction = f"{int(now % 1 * 10**_FRACTIONAL_SECOND_DIGITS_MAX):0{_FRACTIONAL_SECOND_DIGITS_MAX}d}"
    return f"{text}.{fraction[:digits]}" if digits else text


def sql_now_in_utc(session: Session, arguments: list[CellValue]) -> CellValue:
    """Implement NOW() and its synonyms: return the statement's start time in UTC."""
    return _format_statement_time(session, arguments, "%Y-%m-%d %H:%M:%S")


def _parse_datetime(value: CellValue) -> datetime | None:
    try:
        found = datetime.fromisoformat(str(value))
        return found.replace(tzinfo=UTC) if found.tzinfo is None else found.astimezone(UTC)
    except ValueError, OverflowError:
        return None


def _parse_duration(value: CellValue) -> timedelta | None:
    match = _TIME_VALUE_PATTERN.fullmatch(str(value))
    if match is None:
        return None
    seconds = int(match[2]) * 3600 + int(match[3]) * 60 + int(match[4])
    found = timedelta(seconds=seconds, microseconds=int((match[5] or ".0")[1:].ljust(6, "0")))
    return -found if match[1] else found


def _format_duration(span: timedelta) -> str:
    span = max(-_TIME_VALUE_MAX, min(_TIME_VALUE_MAX, span))
    sign, span = ("-", -span) if span < timedelta(0) else ("", span)
    seconds = span.days * 86400 + span.seconds
    fraction = f".{span.microseconds:06d}" if span.microseconds else ""
    return f"{sign}{seconds // 3600:02d}:{seconds // 60 % 60:02d}:{seconds % 60:02d}{fraction}"


def _format_datetime(moment: datetime) -> str:
    return moment.replace(tzinfo=None).isoformat(" ")


def _sql_timediff(_session: Session, arguments: list[CellValue]) -> CellValue:
    one, other = map(_parse_datetime, arguments)
    if one is not None and other is not None:
        return _format_duration(one - other)
    spans = list(map(_parse_duration, arguments))
    if spans[0] is None or spans[1] is None:
        return None
    return _format_duration(spans[0] - spans[1])


def _sql_time_to_sec(_session: Session, arguments: list[CellValue]) -> CellValue:
    span, moment = _parse_duration(arguments[0]), _parse_datetime(arguments[0])
    if moment is not None:
        span = timedelta(hours=moment.hour, minutes=moment.minute, seconds=moment.second)
    return None if span is None else int(span.total_seconds())


def _sql_unix_timestamp(session: Session, arguments: list[CellValue]) -> CellValue:
    if not arguments:
        return int(session.statement_time)
    moment = _parse_datetime(arguments[0])
    return 0 if moment is None else max(0, int(moment.timestamp()))


def _sql_from_unixtime(_session: Session, arguments: list[CellValue]) -> CellValue:
    seconds = int(convert_to_number(arguments[0]))
    if not 0 <= seconds < 1 << 35:
        return None
    return _format_datetime(datetime.fromtimestamp(seconds, UTC))


def _sql_convert_tz(_session: Session, arguments: list[CellValue]) -> CellValue:
    """Implement CONVERT_TZ for numeric offsets. Named time zones give NULL, as on a server without time zone tables."""
    moment = _parse_datetime(arguments[0])
    offsets = [
        _TIME_ZONE_OFFSET_PATTERN.fullmatch("+00:00" if zone == "SYSTEM" else str(zone)) for zone in arguments[1:]
    ]
    if moment is None or offsets[0] is None or offsets[1] is None:
        return None
    spans = [timedelta(minutes=int(f"{found[1]}{int(found[2]) * 60 + int(found[3])}")) for found in offsets if found]
    try:
        return _format_datetime(moment - spans[0] + spans[1])
    except OverflowError:
        return None


def _sql_timestampdiff(_session: Session, arguments: list[CellValue]) -> CellValue:
    unit, start, end = (str(arguments[0]), _parse_datetime(arguments[1]), _parse_datetime(arguments[2]))
    if unit not in _INTERVAL_UNIT_DURATIONS:
        raise not_supported_error(f"TIMESTAMPDIFF in {unit}")
    if start is None or end is None:
        return None
    whole = abs(end - start) // _INTERVAL_UNIT_DURATIONS[unit]
    return whole if end >= start else -whole


def add_interval_to_datetime(value: CellValue, number: CellValue, unit: str) -> CellValue:
    """Add an interval of `number` units to a date and time. Return None (NULL) for an invalid time or on overflow."""
    if unit not in _INTERVAL_UNIT_DURATIONS:
        raise not_supported_error(f"INTERVAL in {unit}")
    moment = _parse_datetime(value)
    if moment is None or number is None:
        return None
    try:
        return _format_datetime(moment + int(convert_to_number(number)) * _INTERVAL_UNIT_DURATIONS[unit])
    except OverflowError:
        return None


# The code below implements SQL's string and numeric functions, such as SUBSTRING and ROUND.


def _wrap_string_function(function: Callable[[str], CellValue]) -> Callable[[Session, list[CellValue]], CellValue]:
    return lambda _session, arguments: function(str(arguments[0]))


def _first_non_null_value(_session: Session, arguments: list[CellValue]) -> CellValue:
    return next((value for value in arguments if value is not None), None)


def _sql_concat_ws(_session: Session, arguments: list[CellValue]) -> CellValue:
    separator, *parts = arguments
    if separator is None:
        return None
    return str(separator).join(str(part) for part in parts if part is not None)


def _sql_substring(_session: Session, arguments: list[CellValue]) -> CellValue:
    text, start = str(arguments[0]), int(convert_to_number(arguments[1]))
    begin = start - 1 if start > 0 else len(text) + start
    if not start or begin < 0:
        return ""
    length = int(convert_to_number(arguments[2])) if len(arguments) > 2 else len(text)
    return text[begin : begin + max(0, length)]


def _sql_substring_index(_session: Session, arguments: list[CellValue]) -> CellValue:
    text, separator, count = (str(arguments[0]), str(arguments[1]), int(convert_to_number(arguments[2])))
    if len(text) > _SUBSTRING_INDEX_CHARS_MAX:
        raise evaluation_step_limit_error("characters in SUBSTRING_INDEX", _SUBSTRING_INDEX_CHARS_MAX)
    if not separator or not count:
        return ""
    count = max(-len(text) - 1, min(len(text) + 1, count))
    if count > 0:
        return separator.join(text.split(separator, count)[:count])
    return separator.join(text.rsplit(separator, -count)[count:])


def _sql_replace(_session: Session, arguments: list[CellValue]) -> CellValue:
    text, old, new = map(str, arguments)
    if old and len(text) + text.count(old) * len(new) > len(text) * 4 + 4096:
        raise not_supported_error("a REPLACE() whose result is more than four times as long as its input")
    return text.replace(old, new) if old else text


def _quote_string_literal(value: str) -> str:
    return "'" + value.replace("\\", "\\\\").replace("'", "\\'").replace("\0", "\\0") + "'"


def _sql_round(_session: Session, arguments: list[CellValue]) -> CellValue:
    digits = int(convert_to_number(arguments[1])) if len(arguments) > 1 else 0
    number = convert_to_number(arguments[0])
    if isinstance(number, int) and digits >= 0:
        return number
    if not 0 <= digits <= 30:
        raise not_supported_error("ROUND to tens")
    return Decimal(number).quantize(Decimal(1).scaleb(-digits), ROUND_HALF_UP)


def _sql_cast(_session: Session, arguments: list[CellValue]) -> CellValue:
    value, kind = arguments
    if value is None:
        return None
    match str(kind):
        case "CHAR" | "NCHAR" | "BINARY" | "UTF8" | "UTF8MB3" | "UTF8MB4" | "LATIN1" | "ASCII":
            return str(value)
        case "SIGNED" | "UNSIGNED" | "INTEGER" | "INT":
            return int(convert_to_number(value))
        case "DECIMAL":
            return Decimal(convert_to_number(value))
        case "DATETIME":
            moment = _parse_datetime(value)
            return None if moment is None else _format_datetime(moment)
        case other:
            raise not_supported_error(f"CAST to {other}")


def _make_greatest_or_least(operator: str) -> Callable[[Session, list[CellValue]], CellValue]:
    def found(_session: Session, arguments: list[CellValue]) -> CellValue:
        best, *others = arguments
        for value in others:
            if apply_sql_operator(operator, [value, best]):
                best = value
        return best

    return found


# The code below implements the SQL functions that describe the session, such as USER and DATABASE, and then lists all
# supported functions.


def _session_user_and_host(session: Session, _arguments: list[CellValue]) -> CellValue:
    return f"{session.user}@{session.host}"


def _current_database_name(session: Session, _arguments: list[CellValue]) -> CellValue:
    return session.database or None


def _sql_nullif(_session: Session, arguments: list[CellValue]) -> CellValue:
    return None if apply_sql_operator("=", arguments) else arguments[0]


_NOW_FUNCTION = SqlFunction(min_arguments=0, max_arguments=1, call=sql_now_in_utc, type=ColumnType.DATETIME)
_USER_FUNCTION = SqlFunction(min_arguments=0, max_arguments=0, call=_session_user_and_host)
_DATABASE_FUNCTION = SqlFunction(min_arguments=0, max_arguments=0, call=_current_database_name)
_LOWER_FUNCTION = SqlFunction(min_arguments=1, max_arguments=1, call=_wrap_string_function(str.lower))
_UPPER_FUNCTION = SqlFunction(min_arguments=1, max_arguments=1, call=_wrap_string_function(str.upper))
_CHAR_LENGTH_FUNCTION = SqlFunction(min_arguments=1, max_arguments=1, call=_wrap_string_function(len))
_SUBSTRING_FUNCTION = SqlFunction(min_arguments=2, max_arguments=3, call=_sql_substring)
_CURDATE_FUNCTION = SqlFunction(
    min_arguments=0, max_arguments=0, call=lambda s, _: _format_statement_time(s, [], "%Y-%m-%d"), type=ColumnType.DATE
)
_CURTIME_FUNCTION = SqlFunction(
    min_arguments=0,
    max_arguments=1,
    call=lambda s, given: _format_statement_time(s, given, "%H:%M:%S"),
    type=ColumnType.TIME,
)


def _sql_abs(_session: Session, arguments: list[CellValue]) -> CellValue:
    return max(convert_to_number(arguments[0]), -convert_to_number(arguments[0]))


def _round_down_to_integer(number: int | Decimal) -> int:
    """Round a number down, for SQL's FLOOR and CEIL. Unlike `math.floor`, Decimal's `//` raises an error for a number
    with too many digits instead of building a huge integer.
    """
    truncated = int(number // 1)
    return truncated - 1 if number < truncated else truncated


SQL_FUNCTIONS_BY_NAME: Final[dict[str, SqlFunction]] = {
    "abs": SqlFunction(min_arguments=1, max_arguments=1, call=_sql_abs),
    "cast": SqlFunction(min_arguments=2, max_arguments=2, call=_sql_cast),
    "ceil": SqlFunction(
        min_arguments=1, max_arguments=1, call=lambda _, given: -_round_down_to_integer(-convert_to_number(given[0]))
    ),
    "char_length": _CHAR_LENGTH_FUNCTION,
    "character_length": _CHAR_LENGTH_FUNCTION,
    "coalesce": SqlFunction(
        min_arguments=1,
        max_arguments=_FUNCTION_ARGUMENTS_MAX,
        call=_first_non_null_value,
        returns_null_for_null_input=False,
    ),
    "concat": SqlFunction(
        min_arguments=1, max_arguments=_FUNCTION_ARGUMENTS_MAX, call=lambda _, given: "".join(map(str, given))
    ),
    "concat_ws": SqlFunction(
        min_arguments=2, max_arguments=_FUNCTION_ARGUMENTS_MAX, call=_sql_concat_ws, returns_null_for_null_input=False
    ),
    "connection_id": SqlFunction(min_arguments=0, max_arguments=0, call=lambda session, _: session.thread_id),
    "convert": SqlFunction(min_arguments=2, max_arguments=2, call=_sql_cast),
    "convert_tz": SqlFunction(min_arguments=3, max_arguments=3, call=_sql_convert_tz, type=ColumnType.DATETIME),
    "curdate": _CURDATE_FUNCTION,
    "current_date": _CURDATE_FUNCTION,
    "current_role": SqlFunction(min_arguments=0, max_arguments=0, call=lambda _session, _: "NONE"),
    "current_time": _CURTIME_FUNCTION,
    "current_timestamp": _NOW_FUNCTION,
    "current_user": SqlFunction(
        min_arguments=0, max_arguments=0, call=lambda session, _: f"{session.user}@{session.account_host}"
    ),
    "curtime": _CURTIME_FUNCTION,
    "database": _DATABASE_FUNCTION,
    "floor": SqlFunction(
        min_arguments=1, max_arguments=1, call=lambda _, given: _round_down_to_integer(convert_to_number(given[0]))
    ),
    "found_rows": SqlFunction(min_arguments=0, max_arguments=0, call=lambda _session, _: 0),
    "from_unixtime": SqlFunction(min_arguments=1, max_arguments=1, call=_sql_from_unixtime, type=ColumnType.DATETIME),
    "greatest": SqlFunction(min_arguments=2, max_arguments=_FUNCTION_ARGUMENTS_MAX, call=_make_greatest_or_least(">")),
    "if": SqlFunction(
        min_arguments=3,
        max_arguments=3,
        call=lambda _, given: given[1] if is_sql_true(given[0]) else given[2],
        returns_null_for_null_input=False,
    ),
    "ifnull": SqlFunction(
        min_arguments=2, max_arguments=2, call=_first_non_null_value, returns_null_for_null_input=False
    ),
    "instr": SqlFunction(
        min_arguments=2, max_arguments=2, call=lambda _, given: str(given[0]).lower().find(str(given[1]).lower()) + 1
    ),
    "isnull": SqlFunction(
        min_arguments=1, max_arguments=1, call=lambda _, given: int(given[0] is None), returns_null_for_null_input=False
    ),
    "last_insert_id": SqlFunction(min_arguments=0, max_arguments=0, call=lambda _session, _: 0),
    "lcase": _LOWER_FUNCTION,
    "least": SqlFunction(min_arguments=2, max_arguments=_FUNCTION_ARGUMENTS_MAX, call=_make_greatest_or_least("<")),
    "left": SqlFunction(
        min_arguments=2,
        max_arguments=2,
        call=lambda _, given: str(given[0])[: max(0, int(convert_to_number(given[1])))],
    ),
    "length": SqlFunction(
        min_arguments=1, max_arguments=1, call=_wrap_string_function(lambda text: len(text.encode()))
    ),
    "localtime": _NOW_FUNCTION,
    "localtimestamp": _NOW_FUNCTION,
    "locate": SqlFunction(
        min_arguments=2, max_arguments=2, call=lambda _, given: str(given[1]).lower().find(str(given[0]).lower()) + 1
    ),
    "lower": _LOWER_FUNCTION,
    "ltrim": SqlFunction(min_arguments=1, max_arguments=1, call=_wrap_string_function(lambda text: text.lstrip(" "))),
    "mid": _SUBSTRING_FUNCTION,
    "mod": SqlFunction(min_arguments=2, max_arguments=2, call=lambda _, given: apply_sql_operator("%", given)),
    "now": _NOW_FUNCTION,
    "nullif": SqlFunction(min_arguments=2, max_arguments=2, call=_sql_nullif, returns_null_for_null_input=False),
    "quote": SqlFunction(min_arguments=1, max_arguments=1, call=_wrap_string_function(_quote_string_literal)),
    "replace": SqlFunction(min_arguments=3, max_arguments=3, call=_sql_replace),
    "right": SqlFunction(
        min_arguments=2,
        max_arguments=2,
        call=lambda _, given: (
            str(given[0])[-int(convert_to_number(given[1])) :] if convert_to_number(given[1]) >= 1 else ""
        ),
    ),
    "round": SqlFunction(min_arguments=1, max_arguments=2, call=_sql_round),
    "row_count": SqlFunction(min_arguments=0, max_arguments=0, call=lambda _session, _: -1),
    "rtrim": SqlFunction(min_arguments=1, max_arguments=1, call=_wrap_string_function(lambda text: text.rstrip(" "))),
    "schema": _DATABASE_FUNCTION,
    "session_user": _USER_FUNCTION,
    "substr": _SUBSTRING_FUNCTION,
    "substring": _SUBSTRING_FUNCTION,
    "substring_index": SqlFunction(min_arguments=3, max_arguments=3, call=_sql_substring_index),
    "sysdate": _NOW_FUNCTION,
    "system_user": _USER_FUNCTION,
    "time_to_sec": SqlFunction(min_arguments=1, max_arguments=1, call=_sql_time_to_sec),
    "timediff": SqlFunction(min_arguments=2, max_arguments=2, call=_sql_timediff, type=ColumnType.TIME),
    "timestampdiff": SqlFunction(min_arguments=3, max_arguments=3, call=_sql_timestampdiff),
    "trim": SqlFunction(min_arguments=1, max_arguments=1, call=_wrap_string_function(lambda text: text.strip(" "))),
    "ucase": _UPPER_FUNCTION,
    "unix_timestamp": SqlFunction(min_arguments=0, max_arguments=1, call=_sql_unix_timestamp),
    "upper": _UPPER_FUNCTION,
    "user": _USER_FUNCTION,
    "utc_date": _CURDATE_FUNCTION,
    "utc_time": _CURTIME_FUNCTION,
    "utc_timestamp": _NOW_FUNCTION,
    "uuid": SqlFunction(min_arguments=0, max_arguments=0, call=lambda _session, _: str(uuid.uuid4())),
    "version": SqlFunction(min_arguments=0, max_arguments=0, call=lambda session, _: session.properties.version),
}

_UNSUPPORTED_FUNCTIONS: Final = (
    " adddate aes_decrypt aes_encrypt any_value ascii benchmark bin bit_count char charset  coercibility collation conv"
    " crc32 date date_format datediff day dayofweek  dayofyear elt export_set extract field find_in_set format"
    " format_bytes get_lock hex  hour insert is_free_lock is_used_lock json_array json_extract json_object "
    " json_unquote json_valid lpad make_set master_pos_wait md5 microsecond minute month  period_add period_diff pi"
    " position pow power quarter rand regexp_like regexp_replace  regexp_substr release_all_locks release_lock repeat"
    " reverse rpad sec_to_time second  sha sha1 sha2 sign sleep source_pos_wait space sqrt str_to_date strcmp subdate "
    " subtime time time_format timestamp timestampadd to_base64 to_days truncate unhex  uuid_short uuid_to_bin"
    " wait_for_executed_gtid_set wait_until_sql_thread_after_gtids  week year "
)
"""The MySQL functions that a relay does not support. Calling one raises error 1235 (not supported) instead of 1305
(does not exist).
"""


def look_up_sql_function(name: str, arguments: Sequence[object]) -> SqlFunction:
    """Look up an SQL function and check its number of arguments.

    Raises error 1235 if the function is unsupported, 1305 if it is unknown, and 1582 for a wrong number of arguments.
    """
    found = SQL_FUNCTIONS_BY_NAME.get(name)
    if found is None:
        raise (
            not_supported_error(f"{name.upper()}()")
            if f" {name} " in _UNSUPPORTED_FUNCTIONS
            else unknown_function_error(name)
        )
    if not found.min_arguments <= len(arguments) <= found.max_arguments:
        raise wrong_parameter_count_error(name)
    return found


def call_sql_function(name: str, function: SqlFunction, session: Session, arguments: list[CellValue]) -> CellValue:
    """Call an SQL function with evaluated arguments. Raises error 1690 if the result is out of range."""
    if function.returns_null_for_null_input and None in arguments:
        return None
    try:
        return function.call(session, arguments)
    # Python raises ArithmeticError if the result has more digits than a Decimal can hold.
    except ArithmeticError:
        raise value_out_of_range_error("DECIMAL", f"{name}({', '.join(map(str, arguments))})") from None
