"""Converts the rows of row events into SQL literals that store exactly the same values.

An event is first split into values, which are then formatted one column at a time to keep the work per value small. The
literals require the session settings in the module `sessions`.
"""

from bisect import bisect_right
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from pymysqlreplication.constants import FIELD_TYPE

from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.header import BytesLike
from kingbus.mysql.binlog.table_map import TRUNCATED_EVENT_MESSAGE
from kingbus.mysql.rows.definitions import ColumnDefinition
from kingbus.mysql.rows.errors import NotReproducibleInSqlError, TableAlteredError
from kingbus.mysql.rows.layout import PARTIAL_JSON_OPTION_FLAG, get_value_and_prefix_sizes
from kingbus.mysql.rows.rows_events import RowsEvent, decode_rows_event
from kingbus.mysql.rows.table_maps import DecodedTableMap
from kingbus.recover.mistakes.values.agreement import OldToCurrentColumnMap, check_table_map_matches
from kingbus.recover.mistakes.values.json_literals import format_json_sql_expression
from kingbus.recover.mistakes.values.literals import (
    DECOMPRESSED_VALUE_BYTES_MAX,
    ExactlyComparableColumn,
    build_column_literal_format,
)
from kingbus.recover.mistakes.values.sessions import NULL

UNLOGGED_COLUMN_LITERAL: Final = ""
SqlLiteralRowImage = list[str]
"""A row image as a list with one SQL literal for each column, or an empty string for a column that was not logged. The
same stored value always has the same literal.
"""

_RawColumnValues = list[bytes | None]


@dataclass(frozen=True, slots=True, kw_only=True)
class EventRowImages:
    """The before and after images of all rows in one binlog row event, as SQL literals. `before` is empty for an
    insert, and `after` for a delete.
    """

    kind: str
    before: list[SqlLiteralRowImage]
    after: list[SqlLiteralRowImage]


def split_raw_row_values(table: DecodedTableMap, event: BytesLike) -> list[list[dict[int, bytes | None]]]:
    """Split a binlog row event into the raw bytes of each value, using only its TABLE_MAP.

    Return one list of rows per row image: two lists for an update, and otherwise one. Each row maps column indexes to
    bytes, or None for NULL. Raises MalformedEventError.
    """
    sizes = [get_value_and_prefix_sizes(each.type, each.type_metadata) for each in table.columns]
    rows = decode_rows_event(memoryview(event), len(sizes), bytes_max=DECOMPRESSED_VALUE_BYTES_MAX)
    documents = sum(each.type == FIELD_TYPE.JSON for each in table.columns)
    count, sides, _ = _split_rows_into_column_values(rows, sizes, documents, [])
    return [[{at: side[at][row] for at in side} for row in range(count)] for side in sides]


class TableRowLiteralDecoder:
    """Decodes the row events of one table into SQL literals that store exactly the same values, arranged in the order
    of the table's current columns.
    """

    def __init__(
        self, table: DecodedTableMap, defined: Sequence[ColumnDefinition], mapping: OldToCurrentColumnMap | None = None
    ) -> None:
        """Prepare to decode row events with the TABLE_MAP `table` for the table's current columns `defined`. The two
        must match, unless `mapping` describes the DDL in between.

        Raises TableAlteredError or NotReproducibleInSqlError.
        """
        if mapping is None:
            check_table_map_matches(table, defined)
        self.columns = [ExactlyComparableColumn(each) for each in defined if not each.is_hidden]
        present = range(len(self.columns))
        places = mapping.places if mapping else present
        self._sources = {place: at for at, place in enumerate(places) if place in present}
        self.added = set(present).difference(self._sources)
        """The indexes of the table's current columns that were added after the row events were written. Their value is
        `UNLOGGED_COLUMN_LITERAL` in every decoded row.
        """
        self.unknown_definitions = mapping.unknown_old_definitions if mapping else []
        self.dropped = [at for at, place in enumerate(places) if place is None]
        self.has_lost_updates = False
        """Whether any decoded UPDATE has changed a column that has since been dropped from the table."""
        self._mapping = mapping
        self._name = f"{table.schema}.{table.name}"
        self._defined = mapping.logged_definitions if mapping else defined
        self._wideners = mapping.literal_converters if mapping else {}
        self._formats = list(map(build_column_literal_format, table.columns, self._defined, strict=False))
        self._json = [at for at, each in enumerate(table.columns) if each.type == FIELD_TYPE.JSON]

    def added_column_value_sql(self, place: int) -> str:
        """Return the SQL for the value that existing rows received when ALTER TABLE added the column at index `place`.
        Raises TableAlteredError if that value is unknown.
        """
        assert self._mapping is not None
        name = self.columns[place].name
        if name not in self._mapping.added_column_values:
            generated = f"{self._name} was altered since: its key has the new column {name}"
            raise TableAlteredError(self._mapping.unknown_value_reasons.get(name, generated))
        return self._mapping.added_column_values[name]

    def decode_row_events(self, events: Sequence[BytesLike]) -> list[EventRowImages]:
        """Decode binlog row events, given without their checksums, into SQL literals, and return one result per event.

        Small events are decoded together, which is several times faster. Raises MalformedEventError or
        NotReproducibleInSqlError.
        """
        alike: dict[object, list[tuple[int, RowsEvent]]] = {}
        found: dict[int, EventRowImages] = {}
        width = len(self._formats)
        for number, event in enumerate(events):
            rows = decode_rows_event(memoryview(event), width, bytes_max=DECOMPRESSED_VALUE_BYTES_MAX)
            if 0 < len(rows.data) <= len(event):
                form = rows.change_kind, rows.is_partial_json_update, rows.present_columns_by_image
                alike.setdefault(form, []).append((number, rows))
            else:  # An event with no row data or with compressed rows is not batched with others.
                found[number] = self._decode_event_rows(rows, [])
        for group in alike.values():
            ends: list[int] = []
            data = b"".join(rows.data for _, rows in group)
            whole, first, size = (self._decode_event_rows(group[0][1]._replace(data=data), ends), 0, 0)
            for number, rows in group:
                size += len(rows.data)
                own = slice(first, first := bisect_right(ends, size))
                if ends[first - 1] != size:
                    raise MalformedEventError(TRUNCATED_EVENT_MESSAGE)
                found[number] = EventRowImages(kind=rows.change_kind, before=whole.before[own], after=whole.after[own])
        return [found[number] for number in range(len(events))]

    def _decode_event_rows(self, rows: RowsEvent, ends: list[int]) -> EventRowImages:
        """Convert the rows of a binlog row event into SQL literals, and append to `ends` the byte offset at which each
        row ends.
        """
        sizes = [each[:2] for each in self._formats]
        count, sides, partial = _split_rows_into_column_values(rows, sizes, len(self._json), ends)
        sources = [self._sources.get(place, -1) for place in range(len(self.columns))]
        self.has_lost_updates |= any(sides[0].get(at) != sides[-1].get(at) for at in self.dropped)
        patched = self._apply_partial_json_updates(sides[0], sides[-1], partial)
        images = []
        for side in sides:
            columns = [
                self._format_column_literals(at, side[at]) if at in side else [UNLOGGED_COLUMN_LITERAL] * count
                for at in sources
            ]
            images.append(list(map(list, zip(*columns, strict=True))))
        for row, at, literal in patched:
            if at in sources:
                images[-1][row][sources.index(at)] = literal
        has_before, has_after = rows.change_kind != "insert", rows.change_kind != "delete"
        return EventRowImages(
            kind=rows.change_kind, before=images[0] if has_before else [], after=images[-1] if has_after else []
        )

    def _apply_partial_json_updates(
        self, before: dict[int, _RawColumnValues], after: dict[int, _RawColumnValues], partial: dict[int, int]
    ) -> list[tuple[int, int, str]]:
        """Apply MySQL's partial JSON updates to the documents in the before images. Return the row number, column index
        and SQL literal of each resulting document, and clear the raw updates in `after`.
        """
        patched = []
        for row, bits in partial.items():
            for bit, at in enumerate(self._json):
                if not bits >> bit & 1 or at not in after or (changes := after[at][row]) is None:
                    continue
                if at not in before or (former := before[at][row]) is None:
                    lack = "a partial JSON update whose row image lacks the former value"
                    raise self._make_inexact_value_error(at, lack)
                try:
                    patched.append((row, at, format_json_sql_expression(former, self._defined[at], changes)))
                except NotReproducibleInSqlError as error:
                    raise self._make_inexact_value_error(at, str(error)) from error
                after[at][row] = None
        return patched

    def _format_column_literals(self, at: int, values: _RawColumnValues) -> list[str]:
        try:
            literals = self._formats[at].format_literals(values)
        except NotReproducibleInSqlError as error:
            raise self._make_inexact_value_error(at, str(error)) from error
        for column, lost, refusal in self._mapping.values_changed_by_alter if self._mapping else ():
            if column == at and any(map(lost.fullmatch, literals)):
                raise TableAlteredError(refusal)
        if widen := self._wideners.get(at):
            return [each if each == NULL else widen(each) for each in literals]
        return literals

    def _make_inexact_value_error(self, at: int, what: str) -> NotReproducibleInSqlError:
        return NotReproducibleInSqlError(f"column {self._defined[at].name} of {self._name} has {what}")


def _split_rows_into_column_values(
    rows: RowsEvent, sizes: Sequence[tuple[int, int]], documents: int, ends: list[int]
) -> tuple[int, list[dict[int, _RawColumnValues]], dict[int, int]]:
    """Split the rows of a binlog row event into raw column values.

    Return the number of rows, the values by column index for the before and after image, and each row's bitmap of JSON
    columns with partial updates.
    """
    sides: list[dict[int, _RawColumnValues]] = [
        {at: [] for at, is_there in enumerate(present) if is_there} for present in rows.present_columns_by_image
    ]
    plans = [
        (
            rows.is_partial_json_update and side is sides[-1],
            (len(side) + 7) // 8,
            [(1 << n, *sizes[at], side[at].append) for n, at in enumerate(side)],
        )
        for side in sides
    ]
    data, at, number = rows.data, 0, int.from_bytes
    # Count one row if the event has no columns, because with `binlog_row_image=MINIMAL` a row of default values has no
    # columns and no bytes.
    count = 0 if any(sides) else 1
    partial: dict[int, int] = {}
    try:
        while at < len(data):
            for has_options, null_bytes, steps in plans:
                if has_options:
                    partial[count], at = _read_partial_json_bitmap(data, at, documents)
                nulls = data[at] if null_bytes == 1 else number(data[at : at + null_bytes], "little")
                at += null_bytes
                for bit, size, prefix, keep in steps:
                    if nulls & bit:
                        keep(None)
                    elif prefix:
                        length = data[at] if prefix == 1 else number(data[at : at + prefix], "little")
                        keep(data[at + prefix : (at := at + prefix + length)])
                    else:
                        keep(data[at : (at := at + size)])
            count += 1
            ends.append(at)
    except IndexError:
        raise MalformedEventError(TRUNCATED_EVENT_MESSAGE) from None
    if at > len(data):
        raise MalformedEventError(TRUNCATED_EVENT_MESSAGE)
    return count, sides, partial


def _read_partial_json_bitmap(data: bytes, at: int, documents: int) -> tuple[int, int]:
    """Read, at offset `at` of a PARTIAL_UPDATE_ROWS event's data, the bitmap of the JSON columns that are partially
    updated. Return it with the offset that follows it.
    """
    options = int.from_bytes(data[at : at + 1])
    if options & ~PARTIAL_JSON_OPTION_FLAG:
        raise MalformedEventError(f"a row in a partial JSON update event has the unknown options {options}")
    end = at + 1 + ((documents + 7) // 8 if options else 0)
    return int.from_bytes(data[at + 1 : end], "little"), end
