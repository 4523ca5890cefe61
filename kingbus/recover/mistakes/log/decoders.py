"""Creates and caches the decoders that `kingbus recover undo` uses to turn binlog row events into SQL literals, one
decoder for each distinct table map event.
"""

from collections.abc import Mapping, Sequence

from kingbus.mysql.binlog.table_map import ROW_EVENT_BODY_OFFSET
from kingbus.mysql.rows.column_map import OldToCurrentColumnMap
from kingbus.mysql.rows.definitions import ColumnDefinition
from kingbus.mysql.rows.exact_rows import TableRowLiteralDecoder
from kingbus.mysql.rows.table_maps import decode_table_map
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.recover.mistakes.columns.matching import map_logged_to_current_columns
from kingbus.recover.mistakes.log.added_times import iter_added_datetime_column_defaults
from kingbus.recover.mistakes.log.timeline import DdlTimeline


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
