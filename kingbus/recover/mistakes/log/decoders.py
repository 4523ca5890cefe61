"""Creates and caches the decoders that `kingbus recover undo` uses to turn binlog row events into SQL literals, one
decoder for each distinct table map event.

A decoder also gets the value that existing rows received when ALTER TABLE added a DATETIME or TIMESTAMP column, for
example with DEFAULT CURRENT_TIMESTAMP. That value depends on the logged start time and session time zone of the ALTER
TABLE.
"""

from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime

from kingbus.mysql.binlog.table_map import ROW_EVENT_BODY_OFFSET
from kingbus.mysql.rows.definitions import ColumnDefinition
from kingbus.mysql.rows.table_maps import decode_table_map
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.recover.mistakes.columns.matching import map_logged_to_current_columns
from kingbus.recover.mistakes.log.timeline import DdlTimeline
from kingbus.recover.mistakes.values.agreement import OldToCurrentColumnMap
from kingbus.recover.mistakes.values.exact_rows import TableRowLiteralDecoder
from kingbus.recover.search.table_history import TableDdlHistory, trace_column_changes


class RowDecoderCache:
    """A cache of decoders that convert row events, even those logged before an ALTER TABLE, into row images of the
    tables' current `columns`.
    """

    def __init__(
        self,
        columns: Mapping[QualifiedTableName, Sequence[ColumnDefinition]],
        timeline: DdlTimeline | None = None,
        *,
        is_mariadb: bool,
    ) -> None:
        self.only: dict[QualifiedTableName, tuple[str, ...]] = {}
        """For each table in which a later ALTER TABLE makes some columns of old row events impossible to decode
        reliably, the names of the columns to decode. The other columns are left out of the row images.
        """
        self.timeline = timeline or DdlTimeline()
        self._columns = columns
        self._is_mariadb = is_mariadb
        self._known: dict[tuple[object, ...], TableRowLiteralDecoder] = {}

    def decoder_for_table_map(
        self, table: QualifiedTableName, table_map: bytes, point: int = 0, only: tuple[str, ...] = ()
    ) -> TableRowLiteralDecoder:
        """Return a decoder for the row events that follow the table map event `table_map`, creating and caching the
        decoder if necessary.

        `table` is the table's current name, `point` is the number of known DDL statements before the event, and `only`
        limits decoding to those columns. Raises NotReproducibleInSqlError and MalformedEventError.
        """
        only = only or self.only.get(table, ())
        # Leave the event header out of the cache key, because the header differs even between equal table maps.
        key = table, table_map[ROW_EVENT_BODY_OFFSET:], point, only
        if key not in self._known:
            logged = decode_table_map(memoryview(table_map), is_mariadb=self._is_mariadb)
            mapping = self.map_to_current_columns(table, table_map, point, only)
            self._known[key] = TableRowLiteralDecoder(logged, self._columns[table], mapping)
        return self._known[key]

    def map_to_current_columns(
        self, table: QualifiedTableName, table_map: bytes, point: int, only: tuple[str, ...]
    ) -> OldToCurrentColumnMap | None:
        """Match the columns of a table map event with the table's current columns. Return None if the table has had no
        DDL since the event.
        """
        logged = decode_table_map(memoryview(table_map), is_mariadb=self._is_mariadb)
        history = self.timeline.schema_history(QualifiedTableName(logged.schema, logged.name), point)
        mapping = map_logged_to_current_columns(history, logged, self._columns[table], only) if history.steps else None
        if mapping and mapping.unknown_value_reasons:
            mapping.added_column_values.update(iter_added_datetime_column_defaults(history, self.timeline))
        return mapping


def iter_added_datetime_column_defaults(history: TableDdlHistory, timeline: DdlTimeline) -> Iterator[tuple[str, str]]:
    """Yield the name of each DATETIME or TIMESTAMP column that ALTER TABLE added, with an SQL expression for the value
    that existing rows received.

    For DEFAULT CURRENT_TIMESTAMP that is the time of the ALTER TABLE. The expression is meant for a session whose time
    zone is UTC.
    """
    for column in trace_column_changes(history.steps):
        if (
            column.old_name
            or len({(it.type, sum(it.type_size_arguments)) for _, it in column.definitions_by_statement}) != 1
        ):
            continue
        step, spec = column.definitions_by_statement[0]
        query = (ddl := timeline.ddl[step.history_position]).query_event
        assert query is not None
        zone = f"_latin1 X'{query.time_zone.hex()}'" if query.time_zone else "@@GLOBAL.time_zone"
        # Check whether an online schema change tool added the column to a copy of the table. With DEFAULT
        # CURRENT_TIMESTAMP, each row then holds the time at which the row was copied, not the time of the ALTER TABLE.
        is_copied = any(map(step.statement.may_change_table, history.shadow_table_names))
        if spec.defaults_to_current_timestamp and spec.type in {"datetime", "timestamp"} and not is_copied:
            moment = datetime.fromtimestamp(ddl.query_event_header.timestamp, UTC)
            fraction = f"{query.start_time_microseconds:06d}"[: sum(spec.type_size_arguments)] or "0"
            text = f"'{moment:%Y-%m-%d %H:%M:%S}.{fraction}'"
            local = f"CONVERT_TZ({text}, '+00:00', {zone})"
            yield column.new_name, text if spec.type == "timestamp" else local
        elif spec.type == "timestamp" and (spec.default or "").startswith(("'1", "'2")):
            yield column.new_name, f"CONVERT_TZ({spec.default}, {zone}, '+00:00')"
