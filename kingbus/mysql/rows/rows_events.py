"""Splits a row event into its column bitmaps and row data, for the modules that decode values."""

from functools import lru_cache
from typing import NamedTuple

from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.table_map import decompress_mariadb_data
from kingbus.mysql.rows.layout import (
    CHANGE_KIND_BY_ROW_EVENT_TYPE,
    COMPRESSED_ROW_EVENT_TYPES,
    PARTIAL_UPDATE_EVENT_TYPE,
    parse_row_event_header,
)
from kingbus.mysql.rows.table_maps import ByteReader


class RowsEvent(NamedTuple):
    """The parts of a binlog row event for an insert, update or delete. `present_columns_by_image` says for each row
    image which columns it contains.
    """

    change_kind: str
    is_partial_json_update: bool
    present_columns_by_image: tuple[tuple[bool, ...], ...]
    data: bytes


@lru_cache(maxsize=256)
def _parse_column_bitmaps(bitmaps: bytes, width: int, count: int) -> tuple[tuple[bool, ...], ...]:
    body = ByteReader(memoryview(bitmaps))
    return tuple(tuple(body.read_bitmap(width)) for _ in range(count))


def decode_rows_event(event: memoryview, columns: int, *, bytes_max: int) -> RowsEvent:
    """Split a binlog row event, given without its checksum, into its kind of change, column bitmaps and row data.
    Raises MalformedEventError.

    MariaDB's compressed rows are decompressed to at most `bytes_max` bytes.
    """
    type_, (width, bitmaps) = event[4], parse_row_event_header(event)
    if width != columns:
        raise MalformedEventError(f"a row event has {width} columns, but its table has {columns}")
    present = _parse_column_bitmaps(bytes(event[bitmaps.start : bitmaps.stop]), width, len(bitmaps))
    data = bytes(event[bitmaps.stop :])
    if type_ in COMPRESSED_ROW_EVENT_TYPES:
        data = decompress_mariadb_data(data, 0, bytes_max=bytes_max, strict=True)
    if data and not any(map(any, present)):
        raise MalformedEventError("a row event is malformed: its rows have bytes and no columns")
    return RowsEvent(CHANGE_KIND_BY_ROW_EVENT_TYPE[type_], type_ == PARTIAL_UPDATE_EVENT_TYPE, present, data)
