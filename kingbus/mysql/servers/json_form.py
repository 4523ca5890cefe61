"""Converts dataclasses that contain plain values and GTID sets to JSON-compatible values, and back.
This module does no I/O.
"""

from collections.abc import Mapping, Sequence
from dataclasses import fields, is_dataclass
from types import UnionType
from typing import Any, get_args, get_origin

from kingbus.mysql.binlog.gtid import GtidSet, MalformedGtidSetError


def to_json_value(value: object) -> Any:
    if value is None or isinstance(value, (str, int)):
        return value
    if isinstance(value, GtidSet):
        return str(value)
    if is_dataclass(value):
        return {each.name: to_json_value(getattr(value, each.name)) for each in fields(value)}
    if isinstance(value, frozenset):
        # Sort, so that all guards send the same for the same facts.
        return sorted(map(to_json_value, value), key=str)
    if isinstance(value, (tuple, list)):
        return [to_json_value(each) for each in value]
    return value


def dataclass_from_json(kind: Any, value: object) -> Any:
    """Convert a JSON value back to the annotated type `kind`, such as a dataclass or a GTID set.
    Raises ValueError if the value does not fit the type.
    """
    origin, parts = get_origin(kind), get_args(kind)
    if origin is UnionType:
        return None if value is None else dataclass_from_json(parts[0], value)
    if isinstance(value, dict) and origin is Mapping:
        return {key: dataclass_from_json(parts[1], each) for key, each in value.items()}
    if isinstance(value, list) and origin in {tuple, Sequence, frozenset}:
        kinds = parts if origin is tuple and ... not in parts else [parts[0]] * len(value)
        items = (dataclass_from_json(*pair) for pair in zip(kinds, value, strict=True))
        return frozenset(items) if origin is frozenset else tuple(items)
    try:
        if isinstance(value, str) and kind is GtidSet:
            return GtidSet.parse(value)
        if isinstance(value, dict):
            given = [each for each in fields(kind) if each.name in value]
            return kind(**{each.name: dataclass_from_json(each.type, value[each.name]) for each in given})
    except (TypeError, MalformedGtidSetError) as error:
        raise ValueError(str(error)) from error
    if type(value) is not kind:
        raise ValueError(f"expected {kind.__name__}, not {type(value).__name__}")
    return value
