"""Decodes the rows in binlog row events for display by `kingbus binlog events --rows`.

This module tracks TABLE_MAP events and splits row events, and `row_values` decodes the values. An event that cannot be
decoded is shown with the reason, and does not affect other events.
"""

from collections.abc import Sequence
from typing import Any, Final

from pymysqlreplication.constants import FIELD_TYPE

from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import MYSQL_ROW_EVENT_TYPES, EventType
from kingbus.mysql.binlog.events import table_id
from kingbus.mysql.binlog.payload import TransactionPayloadDecompressor, is_event_untruncated
from kingbus.mysql.rows.json_values import decode_partial_json_update
from kingbus.mysql.rows.layout import CHANGE_KIND_BY_ROW_EVENT_TYPE, PARTIAL_JSON_OPTION_FLAG
from kingbus.mysql.rows.row_values import decode_column_value
from kingbus.mysql.rows.rows_events import decode_rows_event
from kingbus.mysql.rows.table_maps import ByteReader, DecodedTableMap, decode_table_map

ROWS_MAX: Final = 1000
"""The maximum number of rows that are displayed for one binlog event, which may contain millions."""
_DECOMPRESSED_BYTES_MAX: Final = 64 << 20
_CHECKSUM_BYTES: Final = 4

DecodedRowChanges = list[dict[str, Any]]


class RowDecoder:
    """Decodes binlog row events for display. Pass it a binlog file's events in order, so that it sees the TABLE_MAP
    events that describe each table.
    """

    def __init__(self, *, crc: bool, is_mariadb: bool = False) -> None:
        self._crc = crc
        self._is_mariadb = is_mariadb
        self._tables: dict[int, DecodedTableMap] = {}

    def decode(self, event: bytes) -> DecodedRowChanges | None:
        """Return the changed rows in a binlog row event or compressed transaction as dictionaries, or None for any
        other event.

        An event that cannot be decoded produces an item `{"error": ...}`.
        """
        body = memoryview(event)[: len(event) - _CHECKSUM_BYTES * self._crc]
        if event[4] == EventType.TRANSACTION_PAYLOAD:
            return self._decode_transaction_payload(bytes(body))
        return self._decode_uncompressed_event(body)

    def _decode_transaction_payload(self, payload: bytes) -> DecodedRowChanges:
        """Decompress a TRANSACTION_PAYLOAD event and return the rows that it changes. If it has too many rows or bytes
        to display, the result ends with an error item.
        """
        reader, size = TransactionPayloadDecompressor(), 0
        shown: DecodedRowChanges = []
        try:
            for event in reader.take(payload):
                size += len(event)
                has_rows = event[4] in MYSQL_ROW_EVENT_TYPES
                if size > _DECOMPRESSED_BYTES_MAX or (has_rows and len(shown) >= ROWS_MAX):
                    return [
                        *shown,
                        {
                            "error": "the compressed transaction exceeds the display limit, so the rest of the "
                            "transaction is not shown"
                        },
                    ]
                if is_event_untruncated(event):
                    shown += self._decode_uncompressed_event(memoryview(event)) or ()
                elif has_rows:
                    shown.append({"error": "a row event of the transaction is too large to be shown"})
        except MalformedEventError as error:
            return [*shown, {"error": f"the compressed transaction cannot be read: {error}"}]
        if not reader.is_complete:
            shown.append({"error": "the compressed transaction is truncated"})
        return shown

    def _decode_uncompressed_event(self, body: memoryview) -> DecodedRowChanges | None:
        type_ = body[4]
        try:
            if type_ == EventType.TABLE_MAP:
                table = decode_table_map(body, is_mariadb=self._is_mariadb)
                self._tables[table_id(body)] = table
                return None
            if type_ not in CHANGE_KIND_BY_ROW_EVENT_TYPE:
                return None
            described = self._tables.get(table_id(body))
            if described is None:
                lost = "the event that describes its table is before the first one shown"
                return [{"error": lost}]
            return _decode_row_changes(body, described)
        except MalformedEventError as error:
            return [{"error": str(error)}]


def _decode_row_changes(event: memoryview, table: DecodedTableMap) -> DecodedRowChanges:
    kind, is_partial, images, data = decode_rows_event(event, len(table.columns), bytes_max=_DECOMPRESSED_BYTES_MAX)
    body = ByteReader(memoryview(data))
    has_columns = any(map(any, images))
    shown: DecodedRowChanges = []
    left_out = 0
    # Decode one row even if the event has no data, because with `binlog_row_image=MINIMAL` a row of only default values
    # takes no bytes.
    while body.remaining_bytes or not (has_columns or shown):
        change: dict[str, Any] = {"change": kind, "schema": table.schema, "table": table.name}
        if kind == "update":
            change["before"] = _decode_row_image(body, table, images[0])
            change["after"] = _decode_row_image(body, table, images[1], may_be_partial=is_partial)
        else:
            change["values"] = _decode_row_image(body, table, images[0])
        if len(shown) < ROWS_MAX:
            shown.append(change)
        else:
            left_out += 1
    if left_out:
        shown.append({"error": f"{left_out} more rows are not shown"})
    return shown


def _decode_row_image(
    body: ByteReader, table: DecodedTableMap, present: Sequence[bool], *, may_be_partial: bool = False
) -> dict[str, Any]:
    """Decode the next row image in `body` into a dictionary of values by column name. Only the columns marked in
    `present` are included, which with `binlog_row_image=MINIMAL` are not all.
    """
    changed_in_part: list[bool] = []
    if may_be_partial and body.read_packed_integer() & PARTIAL_JSON_OPTION_FLAG:
        changed_in_part = body.read_bitmap(sum(each.type == FIELD_TYPE.JSON for each in table.columns))
    nulls = iter(body.read_bitmap(sum(present)))
    in_part = iter(changed_in_part)
    values: dict[str, Any] = {}
    for column, is_present in zip(table.columns, present, strict=True):
        is_changes = column.type == FIELD_TYPE.JSON and next(in_part, False)
        if not is_present:
            continue
        if next(nulls):
            values[column.name] = None
        elif is_changes:
            values[column.name] = decode_partial_json_update(body.read_bytes(body.read_uint(4)))
        else:
            values[column.name] = decode_column_value(column, body)
    return values
