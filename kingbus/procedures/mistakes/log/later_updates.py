"""Distinguishes a data migration's updates from an application's updates, using only row events.

The log does not label a backfill. But a backfill writes one column in many rows, whereas an
application usually changes several columns of one row at a time.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, TypeAlias

from kingbus.binlog.header import EVENT_TYPE_OFFSET
from kingbus.procedures.mistakes.log.later_log import UNDO_SAVEPOINT_NAME
from kingbus.procedures.mistakes.log.transactions import TransactionReader
from kingbus.rows.exact_rows import split_raw_row_values
from kingbus.rows.layout import ROW_EVENTS
from kingbus.rows.table_maps import MappedTable, decode_table_map
from kingbus.rows.time_literals import TIME_TYPES
from kingbus.statements.statement import UPDATE, Statement, Table

BULK_UPDATE_ROWS_MIN: Final = 10
"""The number of rows from which an update counts as bulk, or single-row updates count as a
backfill.
"""

ColumnNameResolver: TypeAlias = Callable[[str, Table, bytes], Sequence[str] | None]
"""A function that returns the current, lower-case name of each column in a table map.

Its arguments are a GTID, the logged table name and the table map. The result is empty if the names
are unknown, and None if the map belongs to another table.
"""
_RawValuesByColumn: TypeAlias = Mapping[int, bytes | None]


@dataclass(slots=True)
class _TransactionUpdateStats:
    rows: int = 0
    columns: set[str] = field(default_factory=set)
    rows_by_altered_column: dict[str, set[int]] = field(default_factory=lambda: defaultdict(set))
    """For each column that DDL has recently changed, the rows in which this transaction has updated
    the column.
    """
    updates_unaltered_columns: bool = False
    is_undo: bool = False


class LaterUpdateClassifier(TransactionReader):
    """Reads the UPDATE transactions of one table, and detects those that look like a data
    migration. `watched` lists the columns that DDL has recently added or changed.

    The attributes `backfill`, `single` and `bulk` each hold the GTID of the first transaction of
    that kind, with the columns that it changed.
    """

    def __init__(
        self, watched: Collection[str], names_of: ColumnNameResolver, *, is_mariadb: bool
    ) -> None:
        super().__init__()
        self.backfill: tuple[str, list[str]] | None = None
        """The first transaction that looks like a backfill, with its columns. It updated a recently
        altered column in several rows, or raised the total of such rows to `BULK_UPDATE_ROWS_MIN`.
        """
        self.single: tuple[str, list[str]] | None = None
        """The first transaction that updated only recently altered columns of one row, as a
        row-by-row backfill would, with those columns.
        """
        self.bulk: tuple[str, list[str]] | None = None
        """The first transaction that updated at least `BULK_UPDATE_ROWS_MIN` rows."""
        self._watched = set(watched)
        self._names_of = names_of
        self._is_mariadb = is_mariadb
        self._current = _TransactionUpdateStats()
        self._changed_rows: dict[str, set[int]] = defaultdict(set)
        # This dictionary maps the hash of a row's current values to the row's first hash, which
        # identifies the row across updates.
        self._identities: dict[int, int] = {}

    @property
    def is_done(self) -> bool:
        """Whether a backfill or a bulk update has been found, so that no further transactions need
        to be read.
        """
        return bool(self.backfill if self._watched else self.bulk)

    def end_transaction(self) -> None:
        """Finish reading a transaction, and record whether it looks like a backfill or a bulk
        update. Transactions written by `kingbus recover undo` are ignored.
        """
        super().end_transaction()
        current, self._current = self._current, _TransactionUpdateStats()
        if current.is_undo:
            return
        for name, rows in current.rows_by_altered_column.items():
            self._changed_rows[name] |= rows
            if len(rows) > 1 or len(self._changed_rows[name]) >= BULK_UPDATE_ROWS_MIN:
                self.backfill = self.backfill or (self.gtid, sorted(current.rows_by_altered_column))
        if current.rows_by_altered_column and not current.updates_unaltered_columns:
            self.single = self.single or (self.gtid, sorted(current.rows_by_altered_column))
        if current.rows >= BULK_UPDATE_ROWS_MIN:
            self.bulk = self.bulk or (self.gtid, sorted(current.columns - {""}))

    def _read_statement(self, statement: Statement) -> None:
        self._current.is_undo |= (statement.verb, statement.savepoint_name_or_xa_id) == (
            "SAVEPOINT",
            UNDO_SAVEPOINT_NAME,
        )

    def _read_rows(self, table: Table, table_map: bytes, event: bytes) -> None:
        current = self._current
        is_clear = current.rows >= BULK_UPDATE_ROWS_MIN and (
            not self._watched
            or any(len(rows) > 1 for rows in current.rows_by_altered_column.values())
        )
        if is_clear or ROW_EVENTS[event[EVENT_TYPE_OFFSET]] != UPDATE:
            return
        if (names := self._names_of(self.gtid, table, table_map)) is not None:
            mapped = decode_table_map(memoryview(table_map), is_mariadb=self._is_mariadb)
            by_number = dict(enumerate(names))
            for before, after in zip(*split_raw_row_values(mapped, event), strict=True):
                self._record_updated_row(mapped, by_number, before, after)

    def _record_updated_row(
        self,
        mapped: MappedTable,
        names: Mapping[int, str],
        before: _RawValuesByColumn,
        after: _RawValuesByColumn,
    ) -> None:
        current = self._current
        places = [at for at, value in after.items() if at not in before or before[at] != value]
        columns = {names.get(at, "") for at in places}
        watched = self._watched & columns if names else self._watched
        current.rows += 1
        current.columns |= columns
        current.updates_unaltered_columns |= any(
            names.get(at) not in self._watched
            and mapped.columns[at].type not in TIME_TYPES
            # Ignore a column that increases by one, because it is probably a version counter or a
            # flag.
            and _little_endian_integer(after[at]) != _little_endian_integer(before.get(at)) + 1
            for at in places
        )
        # The table's primary key is not known here. So recognize repeated updates of one row by
        # matching each before-image with the after-image of an earlier update.
        old = hash(tuple(before.values()))
        if watched or old in self._identities:
            row = self._identities.pop(old, old)
            self._identities[hash(tuple({**before, **after}.values()))] = row
            for name in watched:
                current.rows_by_altered_column[name].add(row)


def _little_endian_integer(value: bytes | None) -> int:
    return int.from_bytes(value or b"", "little")
