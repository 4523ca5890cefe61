"""Decodes MySQL's binary JSON format, and the partial JSON updates in binlog row events.

The formats are defined in MySQL's `sql-common/json_binary.h` and `json_diff.h`. As in MySQL's output, times and
decimals are shown as text, and other non-JSON types as `base64:typeN:...`.
"""

import base64
import struct
from typing import Any, Final, NamedTuple

from pymysqlreplication.constants import FIELD_TYPE

from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.rows.table_maps import ByteReader
from kingbus.mysql.rows.times import decode_decimal, format_packed_datetime, format_packed_time

# Limit the nesting of JSON documents to the same depth as the MySQL server does.
_JSON_NESTING_DEPTH_MAX: Final = 100
_SMALL_OBJECT, _LARGE_OBJECT, _SMALL_ARRAY, _LARGE_ARRAY, _LITERAL = range(5)
_INTEGER_LAYOUTS_BY_JSON_TYPE: Final = {
    5: (2, True),
    6: (2, False),
    7: (4, True),
    8: (4, False),
    9: (8, True),
    10: (8, False),
}
_DOUBLE, _STRING, _OPAQUE = 11, 12, 15
_JSON_LITERALS_BY_CODE: Final = {0: None, 1: True, 2: False}
_PARTIAL_UPDATE_OPERATIONS: Final = {0: "replace", 1: "insert", 2: "remove"}


class UnsignedJsonInteger(int):
    """An integer that is stored with an unsigned type in a MySQL binary JSON document."""


class OpaqueJsonValue(NamedTuple):
    """A value in a binary JSON document whose MySQL type has no JSON equivalent, such as a DECIMAL or a DATE."""

    mysql_field_type: int
    data: bytes


def decode_binary_json(data: bytes, *, is_typed: bool = False) -> Any:
    """Decode a document in MySQL's binary JSON format into Python values. Raises MalformedEventError.

    With `is_typed`, MySQL-specific types are preserved as `UnsignedJsonInteger` or `OpaqueJsonValue`.
    """
    if not data:
        return None  # An UPDATE IGNORE may leave an empty value, which stands for JSON null.
    try:
        return _decode_json_value(data[0], memoryview(data)[1:], _JSON_NESTING_DEPTH_MAX, is_typed=is_typed)
    except (IndexError, struct.error, ValueError, KeyError) as error:
        raise MalformedEventError(f"a JSON value that cannot be read: {error}") from error


def decode_partial_json_update(data: bytes, *, is_typed: bool = False) -> list[dict[str, Any]]:
    """Decode a MySQL partial JSON update from a row event into a list of operations. Each is a dictionary with `op`,
    `path` and, except for a removal, `value`.
    """
    changes = []
    parts = ByteReader(memoryview(data))
    while parts.remaining_bytes:
        operation = parts.read_uint(1)
        change: dict[str, Any] = {
            "op": _PARTIAL_UPDATE_OPERATIONS.get(operation, str(operation)),
            "path": parts.read_bytes(parts.read_packed_integer()).decode(errors="replace"),
        }
        if change["op"] != "remove":
            change["value"] = decode_binary_json(parts.read_bytes(parts.read_packed_integer()), is_typed=is_typed)
        changes.append(change)
    return changes


def _decode_json_value(type_: int, data: memoryview, depth: int, *, is_typed: bool) -> Any:
    if not depth:
        raise ValueError(f"more than {_JSON_NESTING_DEPTH_MAX} levels")
    if type_ <= _LARGE_ARRAY:
        return _decode_object_or_array(type_, data, depth, is_typed=is_typed)
    if type_ == _LITERAL:
        return _JSON_LITERALS_BY_CODE[data[0]]
    if type_ in _INTEGER_LAYOUTS_BY_JSON_TYPE:
        size, is_signed = _INTEGER_LAYOUTS_BY_JSON_TYPE[type_]
        number = int.from_bytes(data[:size], "little", signed=is_signed)
        return UnsignedJsonInteger(number) if is_typed and not is_signed else number
    if type_ == _DOUBLE:
        return struct.unpack_from("<d", data)[0]
    if type_ == _STRING:
        return str(_read_length_prefixed_bytes(data), "utf-8")
    if type_ == _OPAQUE:
        opaque = OpaqueJsonValue(data[0], bytes(_read_length_prefixed_bytes(data[1:])))
        text = format_opaque_json_value(opaque)
        is_number = opaque.mysql_field_type == FIELD_TYPE.NEWDECIMAL and str(float(text)) == text
        return opaque if is_typed else float(text) if is_number else text
    raise ValueError(f"type {type_}")


def _read_length_prefixed_bytes(data: memoryview) -> memoryview:
    """Read bytes that are preceded by their length, which is encoded with seven bits per byte."""
    size = shift = at = 0
    while True:
        size |= (data[at] & 0x7F) << shift
        at, shift = at + 1, shift + 7
        if not data[at - 1] & 0x80:
            break
    if at + size > len(data):
        raise ValueError("a string's length exceeds the remaining bytes of the JSON document")
    return data[at : at + size]


def _decode_object_or_array(type_: int, data: memoryview, depth: int, *, is_typed: bool) -> Any:
    """Decode an object or array in MySQL's binary JSON format, whose header has the element count, the byte size, the
    key offsets, and each value's type and offset.
    """
    is_small = type_ in {_SMALL_OBJECT, _SMALL_ARRAY}
    is_object = type_ in {_SMALL_OBJECT, _LARGE_OBJECT}
    width = 2 if is_small else 4

    def number(at: int, size: int = width) -> int:
        if at + size > len(data):
            raise ValueError("an object or array extends past the end of the JSON document")
        return int.from_bytes(data[at : at + size], "little")

    count, at = number(0), 2 * width
    keys = []
    for _ in range(count if is_object else 0):
        start, size = number(at), number(at + width, 2)
        keys.append(str(data[start : start + size], "utf-8"))
        at += width + 2
    values = []
    for _ in range(count):
        inner = number(at, 1)
        # In MySQL's binary JSON, literals and small integers are stored directly in the field that otherwise holds the
        # value's offset.
        is_here = inner == _LITERAL or _INTEGER_LAYOUTS_BY_JSON_TYPE.get(inner, (9, False))[0] <= width
        start = at + 1 if is_here else number(at + 1)
        values.append(_decode_json_value(inner, data[start:], depth - 1, is_typed=is_typed))
        at += 1 + width
    return dict(zip(keys, values, strict=True)) if is_object else values


def format_opaque_json_value(value: OpaqueJsonValue) -> str:
    """Format a value inside a JSON document that has a non-JSON MySQL type, such as DECIMAL or DATE, as MySQL prints
    it.
    """
    type_, data = value
    match type_:
        case FIELD_TYPE.NEWDECIMAL:
            return decode_decimal(data[0], data[1], ByteReader(memoryview(data)[2:]))
        case FIELD_TYPE.DATE:
            return format_packed_datetime(int.from_bytes(data, "little") >> 24)[:10]
        case FIELD_TYPE.DATETIME | FIELD_TYPE.TIMESTAMP:
            whole, fraction = divmod(int.from_bytes(data, "little"), 1 << 24)
            return f"{format_packed_datetime(whole)}.{fraction:06d}"
        case FIELD_TYPE.TIME:
            packed = int.from_bytes(data, "little", signed=True)
            whole, fraction = divmod(abs(packed), 1 << 24)
            return f"{'-' if packed < 0 else ''}{format_packed_time(whole)}.{fraction:06d}"
        case _:
            return f"base64:type{type_}:{base64.b64encode(data).decode()}"
