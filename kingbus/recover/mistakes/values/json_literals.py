"""Builds SQL that recreates a MySQL JSON document exactly, including the types of its values.

JSON text cannot say that a value is a decimal or a date, and the server's parser gets the last bit of some doubles
wrong. The parts of a document with such values are therefore built with SQL functions.
"""

import json
import math
import re
from typing import Any, Final

from pymysqlreplication.constants import FIELD_TYPE

from kingbus.mysql.rows.definitions import ColumnDefinition
from kingbus.mysql.rows.errors import NotReproducibleInSqlError
from kingbus.mysql.rows.json_values import (
    OpaqueJsonValue,
    UnsignedJsonInteger,
    decode_binary_json,
    decode_partial_json_update,
    format_opaque_json_value,
)

_JSON_UNSIGNED_INTEGER_MIN: Final = 1 << 32
_is_number_parsed_exactly: Final = re.compile(r"(?!-0\.0$)-?[0-9.]{1,16}").fullmatch
"""Matches numbers of up to 15 digits without an exponent, which MySQL's JSON parser converts to a double without
rounding errors.
"""
_needs_no_escaping: Final = re.compile(r'[ !"#$&()+-\[\]-~]*').fullmatch
_encode_json_text: Final = json.JSONEncoder(ensure_ascii=False, sort_keys=True, separators=(",", ":")).encode
_JSON_PATH_STEP_PATTERN: Final = re.compile(r'\.("(?:[^"\\]|\\.)*")|\.([^.\["]+)|\[(\d+)\]|\[last(?:-(\d+))?\]')
_CAST_TYPES_BY_FIELD_TYPE: Final = {
    FIELD_TYPE.DATE: "DATE",
    FIELD_TYPE.DATETIME: "DATETIME(6)",
    FIELD_TYPE.TIME: "TIME(6)",
}
_JSON_TABLE_COLUMN_TYPES: Final = {
    FIELD_TYPE.TIMESTAMP: "TIMESTAMP(6)",
    FIELD_TYPE.BIT: "BIT({bits})",
    FIELD_TYPE.STRING: "BINARY({size})",
    FIELD_TYPE.TINY_BLOB: "TINYBLOB",
    FIELD_TYPE.BLOB: "BLOB",
    FIELD_TYPE.MEDIUM_BLOB: "MEDIUMBLOB",
    FIELD_TYPE.LONG_BLOB: "LONGBLOB",
}
"""Column type declarations for the MySQL types that can occur inside a JSON document but that no CAST can produce. Such
a value is recreated by selecting it from a `JSON_TABLE` column of that type.
"""


def format_double_sql_literal(value: float) -> str:
    """Format a float as an SQL literal with an exponent, such as `1.5e0`, so that MySQL reads it as DOUBLE and not
    DECIMAL. Raises NotReproducibleInSqlError for infinity and NaN.
    """
    if not math.isfinite(value):
        raise NotReproducibleInSqlError(f"the non-finite number {value}, which SQL cannot write as a literal")
    text = repr(value)
    return text if "e" in text else text + "e0"


def format_json_sql_expression(raw: bytes, defined: ColumnDefinition, changes: bytes = b"") -> str:
    """Return an SQL expression that exactly recreates the binary JSON document `raw`, after applying the partial JSON
    update `changes`, if any. Raises NotReproducibleInSqlError if that is impossible.
    """
    document = decode_binary_json(raw, is_typed=True)
    for change in decode_partial_json_update(changes, is_typed=True) if changes else ():
        try:
            document = _apply_partial_json_update(document, change)
        except (LookupError, ValueError) as error:
            raise NotReproducibleInSqlError(
                f"a partial JSON update at {change['path']} that does not fit the document's former value"
            ) from error
    built = _build_type_preserving_json_sql(document, defined)
    return f"CAST({built} AS JSON)" if built else _build_cast_as_json_sql(document)


def _format_sql_string_literal(text: str) -> str:
    return f"'{text}'" if _needs_no_escaping(text) else f"_utf8mb4 X'{text.encode().hex()}'"


def _build_cast_as_json_sql(value: Any) -> str:
    return f"CAST({_format_sql_string_literal(_encode_json_text(value))} AS JSON)"


def _build_type_preserving_json_sql(value: Any, defined: ColumnDefinition) -> str:
    """Return an SQL expression that recreates a JSON value with its exact MySQL type, such as DECIMAL or DATE. Return
    "" if ordinary JSON text already represents the value exactly.
    """
    match value:
        case dict() | list():
            return _build_json_container_sql(value, defined)
        case UnsignedJsonInteger():
            return "" if value >= _JSON_UNSIGNED_INTEGER_MIN else f"CAST({value} AS UNSIGNED)"
        case int():
            return "" if value < _JSON_UNSIGNED_INTEGER_MIN else f"CAST({value} AS SIGNED)"
        case float():
            return "" if _is_number_parsed_exactly(repr(value)) else format_double_sql_literal(value)
        case OpaqueJsonValue():
            return _build_opaque_json_value_sql(value, defined)
    return ""


def _build_json_container_sql(value: dict[str, Any] | list[Any], defined: ColumnDefinition) -> str:
    keys = sorted(value) if isinstance(value, dict) else []
    members = [value[key] for key in keys] if isinstance(value, dict) else value
    parts = [_build_type_preserving_json_sql(each, defined) for each in members]
    if not any(parts):
        return ""
    parts = [part or _build_cast_as_json_sql(each) for part, each in zip(parts, members, strict=True)]
    if not keys:
        return f"JSON_ARRAY({','.join(parts)})"
    pairs = (f"{_format_sql_string_literal(key)},{part}" for key, part in zip(keys, parts, strict=True))
    return f"JSON_OBJECT({','.join(pairs)})"


def _build_opaque_json_value_sql(value: OpaqueJsonValue, defined: ColumnDefinition) -> str:
    text, binary = format_opaque_json_value(value), f"_binary X'{value.data.hex()}'"
    if value.mysql_field_type == FIELD_TYPE.VARCHAR:
        return binary
    if value.mysql_field_type == FIELD_TYPE.BIT and defined.casts_hex_to_json_as_bit:
        return f"X'{value.data.hex()}'"
    if value.mysql_field_type == FIELD_TYPE.NEWDECIMAL:
        return text if "." in text else f"CAST({text} AS DECIMAL(65))"
    # Servers before MySQL 9.7 alter TIME values of 32 hours and more when casting them to JSON.
    is_long = value.mysql_field_type == FIELD_TYPE.TIME and abs(int(text.partition(":")[0])) >= 32
    if value.mysql_field_type in _CAST_TYPES_BY_FIELD_TYPE and not (is_long and defined.mysql_version < (9, 7)):
        return f"CAST('{text}' AS {_CAST_TYPES_BY_FIELD_TYPE[value.mysql_field_type]})"
    if value.mysql_field_type in _JSON_TABLE_COLUMN_TYPES and defined.mysql_version >= (8,):
        declared = _JSON_TABLE_COLUMN_TYPES[value.mysql_field_type].format(
            size=len(value.data), bits=8 * len(value.data)
        )
        given = f"'{text}'" if value.mysql_field_type == FIELD_TYPE.TIMESTAMP else binary
        if value.mysql_field_type == FIELD_TYPE.BIT:
            given = str(int.from_bytes(value.data))
        return (
            f"(SELECT CAST(v AS JSON) FROM JSON_TABLE(JSON_ARRAY({given}), '$[0]'"  # noqa: S608
            f" COLUMNS (v {declared} PATH '$' ERROR ON ERROR)) AS j)"
        )
    raise NotReproducibleInSqlError(
        f"JSON with a value that this server's SQL cannot write with its exact type: {text[:40]}"
    )


def _apply_partial_json_update(document: Any, change: dict[str, Any]) -> Any:
    """Apply one operation of a MySQL partial JSON update (replace, insert or remove at a path) to a decoded document,
    and return the result. Raises LookupError or ValueError if the path does not fit the document.
    """
    root = [document]
    parent: Any = root
    place: Any = 0
    path, at = change["path"], len("$")
    while at < len(path):
        step = _JSON_PATH_STEP_PATTERN.match(path, at)
        if step is None:
            raise ValueError(path)
        quoted, word, index, from_end = step.groups()
        parent, at = parent[place], step.end()
        if not isinstance(parent, dict if quoted or word else list):
            raise KeyError(path)
        if quoted or word:
            place = word or json.loads(quoted, strict=False)
        else:
            place = int(index) if index else max(0, len(parent) - 1 - int(from_end or 0))
    match change["op"]:
        case "remove":
            del parent[place]
        case "insert" if isinstance(parent, list):
            parent.insert(place, change["value"])
        case "insert" | "replace":
            parent[place] = change["value"]
        case _:
            raise ValueError(change["op"])
    (document,) = root
    return document
