"""Detects a conflict that can stop a recovery: a skipped transaction had removed NULL values from a column, and a later
ALTER TABLE makes that column NOT NULL.
"""

from collections.abc import Callable

from kingbus.mysql.binlog.header import EVENT_TYPE_OFFSET
from kingbus.mysql.rows.exact_rows import split_raw_row_values
from kingbus.mysql.rows.layout import CHANGE_KIND_BY_ROW_EVENT_TYPE
from kingbus.mysql.rows.sessions import NULL
from kingbus.mysql.rows.table_maps import decode_table_map
from kingbus.mysql.statements.statement import CHANGE_KIND_DELETE, INSERT, QualifiedTableName
from kingbus.mysql.statements.table_history import LoggedDdlStatement, TableDdlHistory, trace_column_changes
from kingbus.recover.mistakes.log.transactions import TransactionReader


class NotNullAlterFailurePredictor(TransactionReader):
    """Predicts whether a later ALTER TABLE ... NOT NULL would fail in a recovery that skips transactions.

    The scanner reads the skipped transactions, and finds those that updated or deleted rows with NULL in that column,
    because skipping them leaves the NULL in place. The methods raise MalformedEventError.
    """

    def __init__(self, course_of: Callable[[str, QualifiedTableName], TableDdlHistory], *, is_mariadb: bool) -> None:
        """Prepare to scan the transactions that a recovery skips. Given a GTID and a table, the callback `course_of`
        returns the DDL that changed the table after that transaction.
        """
        super().__init__()
        self.found: dict[tuple[QualifiedTableName, str], LoggedDdlStatement] = {}
        """Maps each (table, column) that would still contain NULL if the transactions are skipped to the later ALTER
        TABLE that makes the column NOT NULL.
        """
        self._course_of = course_of
        self._is_mariadb = is_mariadb

    def _sample_row_event_values(self, table: QualifiedTableName, table_map: bytes, event: bytes) -> None:
        history = self._course_of(self.gtid, table)
        kind = CHANGE_KIND_BY_ROW_EVENT_TYPE[event[EVENT_TYPE_OFFSET]]
        names = [spec.name for spec in history.initial_columns or ()]
        mapped = decode_table_map(memoryview(table_map), is_mariadb=self._is_mariadb)
        for column in trace_column_changes(history.steps, names) if names else ():
            required = [(step, spec) for step, spec in column.definitions_by_statement if spec.is_nullable is False]
            if not required or (key := (table, required[0][1].name)) in self.found:
                continue
            first, has_null = column.definitions_by_statement[0][1], False
            if column.old_name in names[: len(mapped.columns)]:
                at = names.index(column.old_name)
                if mapped.columns[at].is_nullable and kind != INSERT:
                    has_null = any(row.get(at, b"") is None for row in split_raw_row_values(mapped, event)[0])
            elif not (column.old_name or first.is_generated or first.is_nullable is False):
                # The column was added after these rows were deleted. If the recovery keeps the rows, no backfill
                # reaches them, so they hold NULL in the new column.
                has_null = kind == CHANGE_KIND_DELETE and first.default in {"", NULL}
            if has_null:
                self.found[key] = required[0][0]
