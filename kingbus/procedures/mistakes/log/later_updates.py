"""Decides from binlog row events whether UPDATEs were a data migration that filled a new column (a
backfill), or ordinary application traffic.

A backfill writes one column in many rows, whereas an application usually changes several columns of
one row at a time.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, TypeAlias

from kingbus.binlog.header import EVENT_TYPE_OFFSET
from kingbus.procedures.mistakes.log.later_log import UNDO_MARKER_SAVEPOINT_NAME
from kingbus.procedures.mistakes.log.transactions import TransactionReader
from kingbus.rows.exact_rows import split_raw_row_values
from kingbus.rows.layout import CHANGE_KIND_BY_ROW_EVENT_TYPE
from kingbus.rows.table_maps import DecodedTableMap, decode_table_map
from kingbus.rows.time_literals import TEMPORAL_COLUMN_TYPES
from kingbus.statements.statement import (
    CHANGE_KIND_UPDATE,
    ParsedBinlogStatement,
    QualifiedTableName,
)

BULK_UPDATE_ROWS_MIN: Final = 10
"""A transaction that updates at least this many rows counts as a bulk update. Single-row updates of
a recently altered column count as a data migration once they have reached this many rows in total.
"""

ColumnNameResolver: TypeAlias = Callable[[str, QualifiedTableName, bytes], Sequence[str] | None]
"""A function that returns the current, lower-case name of each column in an old table map event.

Its arguments are the transaction's GTID, the table's name in the event, and the event's bytes. The
result is empty if the names are unknown, and None if the event is for a table other than the one
being examined.
"""
_RawValuesByColumn: TypeAlias = Mapping[int, bytes | None]


@dataclass(slots=True)
class _TransactionUpdateStats:
    rows: int = 0
    columns: set[str] = field(default_factory=set)
    rows_by_altered_column: dict[str, set[int]] = field(default_factory=lambda: defaultdict(set))
    """For each column that a recent ALTER TABLE added or changed, hashes that identify the rows in
    which this transaction updated the column.
    """
    updates_unaltered_columns: bool = False
    is_from_earlier_undo: bool = False


class MigrationUpdateDetector(TransactionReader):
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
        """The GTID and columns of the first transaction that seems to fill a recently added or
        altered column: it updated the column in several rows, or brought the total over all
        transactions to `BULK_UPDATE_ROWS_MIN` rows.
        """
        self.single: tuple[str, list[str]] | None = None
        """The GTID and columns of the first transaction that updated a single row and changed only
        recently added or altered columns, as a row-by-row data migration would.
        """
        self.bulk: tuple[str, list[str]] | None = None
        """The first transaction that updated at least `BULK_UPDATE_ROWS_MIN` rows."""
        self._watched = set(watched)
        self._names_of = names_of
        self._is_mariadb = is_mariadb
        self._current = _TransactionUpdateStats()
        self._changed_rows: dict[str, set[int]] = defaultdict(set)
        # To count distinct rows without knowing the primary key, map the hash of each row's latest
        # values to the hash of the values that the row had when first seen.
        self._identities: dict[int, int] = {}

    @property
    def is_done(self) -> bool:
        """Whether reading can stop, because an UPDATE that fills a recently altered column has been
        found, or a bulk UPDATE if the table has no such columns.
        """
        return bool(self.backfill if self._watched else self.bulk)

    def end_transaction(self) -> None:
        """Finish reading a transaction, and record whether it looks like a backfill or a bulk
        update. Transactions written by `kingbus recover undo` are ignored.
        """
        super().end_transaction()
        current, self._current = self._current, _TransactionUpdateStats()
        if current.is_from_earlier_undo:
            return
        for name, rows in current.rows_by_altered_column.items():
            self._changed_rows[name] |= rows
            if len(rows) > 1 or len(self._changed_rows[name]) >= BULK_UPDATE_ROWS_MIN:
                self.backfill = self.backfill or (self.gtid, sorted(current.rows_by_altered_column))
        if current.rows_by_altered_column and not current.updates_unaltered_columns:
            self.single = self.single or (self.gtid, sorted(current.rows_by_altered_column))
        if current.rows >= BULK_UPDATE_ROWS_MIN:
            self.bulk = self.bulk or (self.gtid, sorted(current.columns - {""}))

    def _read_statement(self, statement: ParsedBinlogStatement) -> None:
        self._current.is_from_earlier_undo |= (
            statement.verb,
            statement.savepoint_name_or_xa_id,
        ) == (
            "SAVEPOINT",
            UNDO_MARKER_SAVEPOINT_NAME,
        )

    def _sample_row_event_values(
        self, table: QualifiedTableName, table_map: bytes, event: bytes
    ) -> None:
        current = self._current
        is_clear = current.rows >= BULK_UPDATE_ROWS_MIN and (
            not self._watched
            or any(len(rows) > 1 for rows in current.rows_by_altered_column.values())
        )
        if (
            is_clear
            or CHANGE_KIND_BY_ROW_EVENT_TYPE[event[EVENT_TYPE_OFFSET]] != CHANGE_KIND_UPDATE
        ):
            return
        if (names := self._names_of(self.gtid, table, table_map)) is not None:
            mapped = decode_table_map(memoryview(table_map), is_mariadb=self._is_mariadb)
            by_number = dict(enumerate(names))
            for before, after in zip(*split_raw_row_values(mapped, event), strict=True):
                self._record_updated_row(mapped, by_number, before, after)

    def _record_updated_row(
        self,
        mapped: DecodedTableMap,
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
            and mapped.columns[at].type not in TEMPORAL_COLUMN_TYPES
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
