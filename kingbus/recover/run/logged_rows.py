"""Derives from the binlog which values some sample rows must have on a restored server, given that server's GTID set.

A row must equal the after-image of its last change within the GTID set, and the before-image of its first change beyond
the set. If a statement may have changed rows without row events, no rows are sampled from the affected tables.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from typing import Final

from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.header import EVENT_TYPE_OFFSET
from kingbus.mysql.rows.definitions import ColumnDefinition
from kingbus.mysql.rows.errors import NotReproducibleInSqlError
from kingbus.mysql.rows.exact_rows import UNLOGGED_COLUMN_LITERAL, SqlLiteralRowImage
from kingbus.mysql.statements.parser import StatementEffect
from kingbus.mysql.statements.statement import ParsedBinlogStatement, QualifiedTableName
from kingbus.recover.mistakes.comparison import TYPES_INEXACT_IN_LOGICAL_BACKUP, shorten_literal_for_comparison
from kingbus.recover.mistakes.log.changes import row_changes_of_event
from kingbus.recover.mistakes.log.decoders import RowDecoderCache
from kingbus.recover.mistakes.log.transactions import TransactionReader
from kingbus.recover.mistakes.table_structures import TableStructure

SAMPLED_TABLES_MAX: Final = 50
SAMPLED_ROWS_PER_TABLE_MAX: Final = 200
"""The maximum number of rows per table that are taken from the binlog to spot-check a restored server. The limit
applies separately before and after the server's GTID position.
"""
SAMPLED_KEYLESS_TABLE_ROWS_MAX: Final = 10
"""The maximum number of rows that are spot-checked on a restored server for a table without a unique key. The limit is
low because each lookup scans the table.
"""
_ROW_VERSIONS_KEPT_MAX: Final = 8
_SAMPLED_UNCOMPRESSED_BYTES_MAX: Final = 8 << 20
"""The maximum number of uncompressed binlog bytes from which sample rows are taken. The limit is needed because a
compressed transaction may expand to many times its stored size.
"""

RowKey = tuple[str, ...]


@dataclass(slots=True, kw_only=True)
class ExpectedRowState:
    """The values that one row must have on the restored server, according to a row event of the transaction `gtid`.

    An empty `expected_row_image` means that the row must not exist.
    """

    table_structure: TableStructure
    key: RowKey
    expected_row_image: SqlLiteralRowImage
    gtid: str
    is_from_later_transaction: bool
    """Whether the restored server's GTID set lacks the transaction `gtid`. If so, the expected values are that
    transaction's before-image, and otherwise its after-image.
    """
    change_sequence_number: int = 0
    """A counter that orders the sampled row changes which the restored server has already executed: a higher number is
    a more recent change. It is 0 for a change that the server has not executed.
    """
    other_versions: list[SqlLiteralRowImage] = field(default_factory=list)
    """Other values that the binlog shows for this row, nearest in time first: older values if the restored server has
    executed the transaction `gtid`, and otherwise newer values. A server that has one of them is not at its claimed
    GTID position.
    """
    later_change_gtids: list[str] = field(default_factory=list)
    """The GTIDs of the transactions that change this row after the restored server's GTID position, one for each row
    image in `other_versions`.
    """


class BinlogRowSampler(TransactionReader):
    """Collects sample rows from the binlog, for checking that a restored server's data matches its GTID set.

    First feed the transactions just before the server's GTID position, then set `is_later` and feed the transactions
    after it. `shape_of` returns a table's definition on the server, or None if the table is not to be compared. The
    methods raise MalformedEventError.
    """

    def __init__(self, shape_of: Callable[[QualifiedTableName], TableStructure | None], *, is_mariadb: bool) -> None:
        super().__init__()
        self.is_later = False
        self.unsure: set[str] = set()
        """The GTIDs that the server counts as executed but whose changes it may legitimately lack, because an earlier
        recovery skipped them.
        """
        self._count = 0
        self._shape_of = shape_of
        self._structures: dict[QualifiedTableName, TableStructure | None] = {}
        self._columns: dict[QualifiedTableName, list[ColumnDefinition]] = {}
        self._decoders = RowDecoderCache(self._columns, is_mariadb=is_mariadb)
        self._earlier: dict[QualifiedTableName, dict[RowKey, ExpectedRowState]] = {}
        self._later: dict[QualifiedTableName, dict[RowKey, ExpectedRowState]] = {}
        self._hidden: set[QualifiedTableName] = set()
        self._is_over = False
        self._bytes = 0

    def feed(self, data: bytes) -> None:
        if not self._is_over:
            super().feed(data)

    def end_transaction(self) -> None:
        """Do nothing at the end of a transaction. Unlike the base class, accept an incomplete last event, because the
        binlog sample is cut off at a byte limit.
        """

    def __iter__(self) -> Iterator[ExpectedRowState]:
        for side in (self._later, self._earlier):
            for rows in side.values():
                yield from rows.values()

    def are_later_changes_known(self, row: ExpectedRowState) -> bool:
        """Tell whether `row.other_versions` lists every change that the sampled transactions after the restored
        server's GTID position made to this row. A statement-format change or a size limit can make the list incomplete.
        """
        is_hidden = self._is_over or any(map(row.table_structure.table.may_be_same_table, self._hidden))
        return not is_hidden and len(row.other_versions) < _ROW_VERSIONS_KEPT_MAX

    def _handle_event(self, event: bytes) -> None:
        type_ = event[EVENT_TYPE_OFFSET]
        self._bytes += len(event)
        if self._bytes > _SAMPLED_UNCOMPRESSED_BYTES_MAX or type_ == EventType.INCIDENT:
            self._exclude_all_tables_from_sample()
        if not self._is_over:
            super()._handle_event(event)

    def _read_statement(self, statement: ParsedBinlogStatement) -> None:
        # Discard the sampled rows if a statement makes them unreliable. A change that is logged as a statement may
        # affect any table, rows before a ROLLBACK may be void, and the rows of an XA transaction take effect only at a
        # later XA COMMIT.
        is_blind = statement.effect is StatementEffect.WRITES or statement.may_change_unlisted_tables
        if is_blind or statement.verb in {"XA", "ROLLBACK"}:
            self._exclude_all_tables_from_sample()
        elif statement.effect > StatementEffect.ADMINISTERS:
            for table in statement.tables:
                self._exclude_table_from_sample(table)

    def _exclude_all_tables_from_sample(self) -> None:
        self._bytes, self._is_over = 0, self.is_later
        if not self.is_later:
            self._earlier.clear()

    def _exclude_table_from_sample(self, table: QualifiedTableName) -> None:
        if self.is_later:
            self._hidden.add(table)
        else:
            for each in list(filter(table.may_be_same_table, self._earlier)):
                del self._earlier[each]

    def _cached_table_structure(self, table: QualifiedTableName) -> TableStructure | None:
        if table not in self._structures and len(self._columns) < SAMPLED_TABLES_MAX:
            structure = self._structures[table] = self._shape_of(table)
            if structure is not None:
                self._columns[table] = list(structure.columns)
        return self._structures.get(table)

    def _sample_row_event_values(self, table: QualifiedTableName, table_map: bytes, event: bytes) -> None:
        if (
            any(map(table.may_be_same_table, self._hidden))
            or (structure := self._cached_table_structure(table)) is None
        ):
            return
        try:
            decoder = self._decoders.decoder_for_table_map(table, table_map)
            (rows,) = decoder.decode_row_events([event])
        except NotReproducibleInSqlError, MalformedEventError:
            self._exclude_table_from_sample(table)
            return
        names = [column.name.lower() for column in decoder.columns]
        places = [names.index(name) for name in structure.key]
        for before, after in row_changes_of_event(rows):
            old, new = (tuple(each[at] for at in places if each) for each in (before, after))
            if "" in (*old, *new) or self.gtid in self.unsure:
                self._exclude_table_from_sample(table)
                return
            if old == new:
                self._record_sampled_row(structure, old, before, after)
                continue
            if old:
                self._record_sampled_row(structure, old, before, [])
            if new:
                self._record_sampled_row(structure, new, [], after)

    def _record_sampled_row(
        self, structure: TableStructure, key: RowKey, before: SqlLiteralRowImage, after: SqlLiteralRowImage
    ) -> None:
        gtid = self.gtid
        room = SAMPLED_ROWS_PER_TABLE_MAX if structure.key_index_name else SAMPLED_KEYLESS_TABLE_ROWS_MAX
        if self.is_later:
            rows = self._later.setdefault(structure.table, {})
            if key not in rows and len(rows) < room:
                rows[key] = ExpectedRowState(
                    table_structure=structure,
                    key=key,
                    expected_row_image=before,
                    gtid=gtid,
                    is_from_later_transaction=True,
                )
            if key in rows and len(rows[key].other_versions) < _ROW_VERSIONS_KEPT_MAX:
                rows[key].other_versions.append(after)
                rows[key].later_change_gtids.append(gtid)
            return
        rows = self._earlier.setdefault(structure.table, {})
        known = rows.pop(key, None)
        others = [before, *(known.other_versions if known else ())][:_ROW_VERSIONS_KEPT_MAX]
        self._count += 1
        rows[key] = ExpectedRowState(
            table_structure=structure,
            key=key,
            expected_row_image=after,
            gtid=gtid,
            is_from_later_transaction=False,
            change_sequence_number=self._count,
            other_versions=others,
        )
        if len(rows) > room:
            del rows[next(iter(rows))]


def table_structure_with_lookup_key(structure: TableStructure) -> TableStructure | None:
    """Return the table's definition with a `key` that can match binlog rows to the rows of a restored server, or None
    if no columns are suitable.

    A suitable column is never changed by an unlogged foreign key cascade, and survives a logical dump exactly, unlike
    FLOAT or JSON. If the table's unique key is unsuitable, all suitable columns serve as the key, and `key_index_name`
    is empty.
    """
    unsure = {each.name.lower() for each in structure.columns if each.type in TYPES_INEXACT_IN_LOGICAL_BACKUP}
    unsure |= _columns_set_by_cascades(structure)
    if structure.key and unsure.isdisjoint(structure.key):
        return structure
    names = (each.name.lower() for each in structure.columns if not (each.is_generated or each.is_hidden))
    key = tuple(name for name in names if name not in unsure)
    return replace(structure, key=key, key_index_name="") if key else None


def is_row_presence_provable(row: ExpectedRowState) -> bool:
    """Tell whether the binlog proves that a sampled row must be present, or must be absent, on the restored server.

    A cascading delete is not logged, and may have removed the row unnoticed. In a table without a unique key only
    presence can be proved, because a deleted row may have a duplicate.
    """
    if not (row.table_structure.key_index_name or row.expected_row_image):
        return False
    may_vanish = any(key.on_delete_rule not in {"", "SET NULL"} for key in row.table_structure.foreign_keys_to_parents)
    return not may_vanish or bool(row.expected_row_image) == row.is_from_later_transaction


def row_lookup_column_values(row: ExpectedRowState, image: SqlLiteralRowImage) -> SqlLiteralRowImage:
    """Return the column values with which to look up the row image `image` on the restored server.

    If the image is empty because the row does not exist, only the key's values are filled in. Columns that a foreign
    key cascade may change are left out.
    """
    key = dict(zip(row.table_structure.key, row.key, strict=True))
    unlogged = _columns_set_by_cascades(row.table_structure)
    names = [each.name.lower() for each in row.table_structure.columns if not each.is_hidden]
    values = image or [key.get(name, UNLOGGED_COLUMN_LITERAL) for name in names]
    return [
        UNLOGGED_COLUMN_LITERAL if name in unlogged else shorten_literal_for_comparison(value)
        for name, value in zip(names, values, strict=True)
    ]


def _columns_set_by_cascades(structure: TableStructure) -> set[str]:
    """Return the columns that foreign key actions, such as SET NULL, may change."""
    setting = (
        key
        for key in structure.foreign_keys_to_parents
        if key.on_update_rule or key.on_delete_rule not in {"", "CASCADE"}
    )
    return {name for key in setting for name in key.columns}
