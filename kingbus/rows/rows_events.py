"""The layout of a row event up to its rows."""

from typing import Final, NamedTuple

from kingbus.binlog.errors import MalformedEventError
from kingbus.binlog.event_types import EventType
from kingbus.binlog.table_map import BODY_AT, uncompressed
from kingbus.rows.table_maps import Bytes

PARTIAL_JSON: Final = 1
COMPRESSED: Final = {
    EventType.WRITE_ROWS_COMPRESSED_V1: EventType.WRITE_ROWS_V1,
    EventType.UPDATE_ROWS_COMPRESSED_V1: EventType.UPDATE_ROWS_V1,
    EventType.DELETE_ROWS_COMPRESSED_V1: EventType.DELETE_ROWS_V1,
    EventType.WRITE_ROWS_COMPRESSED: EventType.WRITE_ROWS,
    EventType.UPDATE_ROWS_COMPRESSED: EventType.UPDATE_ROWS,
    EventType.DELETE_ROWS_COMPRESSED: EventType.DELETE_ROWS,
}
"""MariaDB's types, with `log_bin_compress`."""
_KINDS: Final = {
    EventType.WRITE_ROWS_V1: "insert",
    EventType.WRITE_ROWS: "insert",
    EventType.DELETE_ROWS_V1: "delete",
    EventType.DELETE_ROWS: "delete",
}
_WITHOUT_EXTRA_DATA: Final = frozenset(
    {EventType.WRITE_ROWS_V1, EventType.UPDATE_ROWS_V1, EventType.DELETE_ROWS_V1}
)


class RowsEvent(NamedTuple):
    """An insert, update or delete. `present` says for each image which columns it has."""

    kind: str
    is_partial: bool
    present: list[list[bool]]
    data: bytes


def decode_rows_event(event: memoryview, columns: int, *, bytes_max: int) -> RowsEvent:
    """`event` has no checksum, and `bytes_max` limits decompression. Raises MalformedEventError."""
    body = Bytes(event[BODY_AT:])
    type_ = EventType(event[4])
    plain = COMPRESSED.get(type_, type_)
    if plain not in _WITHOUT_EXTRA_DATA:
        body.take(body.number(2) - 2)
    width = body.packed()
    if width != columns:
        raise MalformedEventError(f"{width} columns, but its table has {columns}")
    kind = _KINDS.get(plain, "update")
    present = [body.bits(width) for _ in range(2 if kind == "update" else 1)]
    data = body.take(body.left)
    if type_ in COMPRESSED:
        data = uncompressed(data, 0, bytes_max=bytes_max, strict=True)
    if data and not any(map(any, present)):
        raise MalformedEventError("its rows have bytes and no columns")
    return RowsEvent(kind, plain == EventType.PARTIAL_UPDATE_ROWS, present, data)
