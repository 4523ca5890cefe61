"""Checks the tables that were replaced after the transactions to undo, by a copy or by a new table with the old name.

The copying of an online schema change may have transformed the rows, and the binlog shows only its results. An undo
cannot apply the same transformation to the rows that it restores.

If a table was renamed and a new one took its name, the DDL looks the same whether the table was archived or its rows
were copied into the new table. If they were copied, an undo in the renamed table would miss the table that the
application uses.
"""

from collections import defaultdict
from collections.abc import Iterator
from functools import partial
from itertools import islice, takewhile
from typing import Final

# ruff: noqa: S608 - the names are quoted
from kingbus.base.texts import quote_sql_identifier
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.statements.statement import INSERT, QualifiedTableName
from kingbus.recover.mistakes.data_migrations import SuspectedMigration
from kingbus.recover.mistakes.errors import UndoRefusedError
from kingbus.recover.mistakes.history import StoredBinlogApiClient, format_table_search_parameter
from kingbus.recover.mistakes.log.decoders import RowDecoderCache
from kingbus.recover.mistakes.log.found import BinlogSearchResult, is_logged_after
from kingbus.recover.mistakes.log.logged_tables import TableChangeDecoder
from kingbus.recover.mistakes.log.transactions import TransactionReader
from kingbus.recover.mistakes.table_structures import SchemaReader, TableStructure
from kingbus.recover.mistakes.values.sessions import NULL
from kingbus.recover.search.table_history import (
    ColumnHistory,
    OnlineSchemaChangeCopy,
    TableDdlHistory,
    trace_column_changes,
)
from kingbus.recover.undo.session import Session

_COPY_TRANSACTIONS_MAX: Final = 50_000
_SAMPLED_TRANSACTIONS_MAX: Final = 50
_SAMPLE_BYTES_MAX: Final = 64 << 20

_COPY_DETECTION_SAMPLE_ROWS: Final = 1000


def check_online_schema_change_copies(
    history: StoredBinlogApiClient,
    session: Session,
    logged: TableChangeDecoder,
    decoders: RowDecoderCache,
    others: GtidSet,
) -> Iterator[SuspectedMigration]:
    """Find the online schema changes that have replaced a table to undo with a copy since the selected transactions.
    Yield a SuspectedMigration if the copy was made by hand or may have skipped a column.

    Such copying may have transformed the rows, and the undo cannot repeat that for the rows that it restores.
    """
    table, timeline = logged.structure.table, decoders.timeline
    for copy in logged.ddl_history.shadow_copies:
        created, swap = (
            timeline.ddl[point].transaction
            for point in (copy.create_table_position, copy.swap_statement.history_position)
        )
        shadow = format_table_search_parameter([copy.shadow_table])
        # If a known online schema change tool made the copy, look only at multi-row inserts, which are its copying. Its
        # single-row inserts merely mirror the application's inserts.
        min_rows = 2 if copy.is_made_by_known_tool else None
        hits = history.iter_transactions_after(created, others, table=shadow, kind=INSERT, min_rows=min_rows)
        chunks: list[BinlogSearchResult] = [
            {key: hit[key] for key in ("gtid", "file", "position", "size", "time")}
            for hit in islice(takewhile(partial(is_logged_after, swap), hits), _COPY_TRANSACTIONS_MAX)
        ]
        if not chunks:
            continue
        text = f"{table} was replaced since by its copy {copy.shadow_table}"
        values = _CopiedColumnSampler(table, copy, decoders, chunks[:: len(chunks) // _SAMPLED_TRANSACTIONS_MAX + 1])
        history.stream_transactions(list(values.chunks.values()), values)
        steps = (
            it
            for it in logged.ddl_history.steps
            if copy.create_table_position < it.history_position < copy.swap_statement.history_position
        )
        changed = [each for each in trace_column_changes(steps) if each.new_name]
        # An online schema change tool fills an added column with its constant default, which restored rows get too. So
        # report an added column only if its copied values vary.
        filled = [
            each.new_name
            for each in changed
            if not each.old_name and _has_constant_default(each) and len(values.values[each.new_name]) > 1
        ]
        is_evidence = bool(filled)
        if columns := filled:
            text += f", which filled column {', '.join(columns)}"
        elif columns := sorted(set(_find_uncopied_columns(session, logged, values))):
            text += f", which seems to have skipped column {', '.join(columns)}"
            # Tools skip only renamed columns. Another one may have had its default in all rows.
            is_evidence = any(it.old_name != it.new_name in columns for it in changed)
        elif not copy.is_made_by_known_tool:
            columns = [each.new_name for each in changed]
            text += ", and the log does not show how the copied values were computed"
        else:
            continue
        names, gtid = [name.lower() for name in columns], str(chunks[0]["gtid"])
        yield SuspectedMigration(table, names, text, gtid, is_evidence=is_evidence, reached_all_rows=True)


class _CopiedColumnSampler(TransactionReader):
    """Reads the row events with which an online schema change filled its copy of a table, and collects sample values of
    each column, to tell whether the column got one constant or varying values.
    """

    def __init__(
        self,
        table: QualifiedTableName,
        copy: OnlineSchemaChangeCopy,
        decoders: RowDecoderCache,
        chunks: list[BinlogSearchResult],
    ) -> None:
        super().__init__()
        self.chunks = {hit["gtid"]: hit for hit in chunks}
        self.values: dict[str, set[str]] = defaultdict(set)
        self._table, self._shadow, self._decoders = table, copy.shadow_table, decoders
        self._room = _SAMPLE_BYTES_MAX

    def _sample_row_event_values(self, table: QualifiedTableName, table_map: bytes, event: bytes) -> None:
        self._room -= len(event)
        if table.may_be_same_table(self._shadow) and self._room > 0:
            point = self._decoders.timeline.count_ddl_before_transaction(self.chunks[self.gtid])
            decoder = self._decoders.decoder_for_table_map(self._table, table_map, point)
            (rows,) = decoder.decode_row_events([event])
            for column, values in zip(decoder.columns, zip(*rows.after, strict=True), strict=False):
                if len(self.values[column.name]) < 2:
                    self.values[column.name].update(values)


def _find_uncopied_columns(session: Session, logged: TableChangeDecoder, copied: _CopiedColumnSampler) -> Iterator[str]:
    """Yield the columns that an online schema change seems to have omitted when it copied the table: all sampled rows
    of the copy have the column's default, although the undo restores other values there.
    """
    defaults = {
        at: value
        for at, column in enumerate(logged.columns)
        if len(values := copied.values[column.name]) == 1 and not column.is_generated
        for value in values
        if value and _is_column_default(session, logged, column.quoted, value)
    }
    for before, after in logged.iter_row_changes(lambda _: None) if defaults else ():
        for at, default in defaults.items() if before else ():
            if before[at] not in {"", default} and before[at : at + 1] != after[at : at + 1]:
                yield logged.columns[at].name


def _is_column_default(session: Session, logged: TableChangeDecoder, column: str, value: str) -> bool:
    if value == NULL or not value.strip("X'0.:- e"):
        return True
    query = f"SELECT DEFAULT({column}) <=> {value} FROM {logged.structure.table.sql} LIMIT 1"
    try:
        return any(is_default for (is_default,) in session.query_rows(query))
    # The server rejects DEFAULT() if the column has no default, or if its default is an expression.
    except ServerRefusedError:
        return False


def _has_constant_default(added: ColumnHistory) -> bool:
    return not any(
        it.default is None or it.is_generated or it.is_auto_increment for _, it in added.definitions_by_statement
    )


def check_renamed_table_not_copied(
    session: Session, catalogue: SchemaReader, structure: TableStructure, history: TableDdlHistory
) -> Iterator[str]:
    """Check a table to undo that has since been renamed, and whose former name now belongs to a new table. Raise
    UndoRefusedError if the rows seem to have been copied to the new table, where the undo would miss them.

    Otherwise yield a warning for each such new table that is not empty, because the rows may have been changed while
    they were copied.
    """
    for step, table in history.tables_reusing_name:
        if _tables_may_share_rows(session, catalogue, structure, table):
            reason = f"{table} may have got its rows, and would stay as the mistake left them"
            raise UndoRefusedError(f"{structure.table} {step.describe_table_change(reason)}")
        query = f"SELECT * FROM {table.sql} LIMIT 10"
        if catalogue.is_readable_base_table(table) and session.query_rows(query):
            yield (
                f"the undo's rows are put back in the renamed table {structure.table}, whose former name {step} gave "
                f"to {table}; check that the rows were not copied to that new table: {query}"
            )


def _tables_may_share_rows(
    session: Session, catalogue: SchemaReader, old: TableStructure, new: QualifiedTableName
) -> bool:
    """Tell whether the rows of the table `old` may have been copied into the table `new`, by looking up a sample of the
    new table's rows in the old table.

    Equal keys alone are no evidence, because AUTO_INCREMENT starts at 1 again in a new table.
    """
    common = {it.name.lower() for it in catalogue.read_column_definitions(new) if not it.is_hidden}
    common &= {it.name.lower() for it in old.columns}
    if 2 * len(common) < len(old.columns):
        return False
    names = sorted(map(quote_sql_identifier, common))
    key = list(map(quote_sql_identifier, old.key)) if common.issuperset(old.key) else []
    alike = [f"(CAST(o.{it} AS BINARY) <=> CAST(n.{it} AS BINARY))" for it in names if it not in key]
    # Treat two rows with the same key as copies if most of their other columns match, because the copying or the
    # application may have changed some values.
    if key and alike:
        alike = [f"{' + '.join(alike)} > {len(alike) // 2}"]
    condition = " AND ".join([*(f"o.{it} = n.{it}" for it in key), *alike])
    for order in [f"ORDER BY {it} {way}" for it in key[:1] for way in ("", "DESC")] or [""]:
        sample = f"SELECT {', '.join(names)} FROM {new.sql} {order} LIMIT {_COPY_DETECTION_SAMPLE_ROWS}"
        found = session.query_with_time_limit(
            f"SELECT 1 FROM ({sample}) n JOIN {old.table.sql} o ON {condition} LIMIT 1"
        )
        if found is None or found:
            return True
    return False
