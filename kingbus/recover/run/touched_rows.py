"""Collects the rows that unwanted transactions (such as an accidental DELETE) changed, with their earlier values, in a
temporary SQLite file. A recovery looks these rows up on the restored server to verify that the server has not applied
those transactions.
"""

import json
import sqlite3
from collections.abc import Callable, Iterator
from typing import Final

from kingbus.mysql.rows.errors import NotReproducibleInSqlError
from kingbus.mysql.rows.exact_rows import (
    UNLOGGED_COLUMN_LITERAL,
    EventRowImages,
    SqlLiteralRowImage,
    TableRowLiteralDecoder,
)
from kingbus.mysql.servers.foreign_keys import ForeignKey
from kingbus.mysql.statements.parser import StatementEffect
from kingbus.mysql.statements.statement import CHANGE_KIND_DELETE, ParsedBinlogStatement, QualifiedTableName
from kingbus.recover.mistakes.comparison import shorten_literal_for_comparison
from kingbus.recover.mistakes.log.changes import row_changes_of_event
from kingbus.recover.mistakes.log.transactions import TransactionReader
from kingbus.recover.mistakes.lookups import RowBeforeAndAfter, column_indexes_by_names, lookup_key_column_indexes
from kingbus.recover.mistakes.table_structures import TableStructure

_LOOKUP_BATCH_CHARS: Final = 150_000
_KEYLESS_LOOKUP_BATCH_CHARS: Final = 3_000_000
"""The maximum characters of row values in one query that looks rows up on the restored server, for a table without a
key. The limit is high because each such query scans the whole table.
"""
_LOOKUP_SQL_OVERHEAD_CHARS_PER_ROW: Final = 40
"""The estimated characters of SQL syntax per row, on top of the row's values, in a query that looks rows up on the
restored server. Used to keep each query below its size limit.
"""

TableDecoderLookup = Callable[[str, QualifiedTableName, bytes], tuple[TableStructure, TableRowLiteralDecoder] | None]
"""The type of a function that finds how to decode a row event. The function takes the transaction's GTID, the table's
name and the TABLE_MAP event. It returns the table's definition on the restored server and a row decoder, or None if the
table is to be ignored.
"""


def _old_values_prove_not_applied(row: RowBeforeAndAfter) -> bool:
    """Return whether this row can show that a server has applied an unwanted transaction. That is the case if the
    transaction deleted the row, created its key, or changed a value whose earlier content was logged.
    """
    pairs = zip(row.before_image, row.after_image, strict=False)
    return row.expected_count > 0 or not row.before_image or any(was and now and was != now for was, now in pairs)


class UnwantedRowChangeCollector(TransactionReader):
    """Collects the rows that the unwanted transactions changed, so that they can be looked up on the recovered server.

    Pass the oldest transaction first. The methods raise MalformedEventError and sqlite3.Error.
    """

    def __init__(self, decoder_of: TableDecoderLookup) -> None:
        super().__init__()
        self.structures: dict[QualifiedTableName, TableStructure] = {}
        self.unread: dict[QualifiedTableName, str] = {}
        """Maps each table whose rows from before the unwanted transactions cannot be read from the binlog to the
        reason, such as a change that was logged as a statement.
        """
        self.removals: list[tuple[str, ParsedBinlogStatement]] = []
        """The TRUNCATE, DROP TABLE and DROP DATABASE statements among the unwanted transactions, each with its GTID. A
        statement is omitted if earlier unwanted DDL has already changed one of its tables.
        """
        self.repointed: set[ForeignKey] = set()
        """The foreign keys whose referenced parent columns were changed by an unwanted UPDATE, which may have cascaded
        to child rows.
        """
        self.orphaned: set[ForeignKey] = set()
        """The foreign keys whose parent table lost rows through an unwanted DELETE, directly or by ON
        DELETE CASCADE.
        """
        self._decoder_of = decoder_of
        self._altered: set[QualifiedTableName] = set()
        self._first_gtids: dict[QualifiedTableName, str] = {}
        self._why_blind = ""
        self._file = sqlite3.connect("")
        self._file.execute("CREATE TABLE touched (name, is_first, key, former, last, copies, PRIMARY KEY (name, key))")

    def close(self) -> None:
        self._file.close()

    def iter_rows_before_unwanted_changes(self, table: QualifiedTableName) -> Iterator[dict[str, str]]:
        """Yield the earlier values of the rows that the unwanted transactions deleted or updated in `table`. Each row
        maps column names to SQL literals.
        """
        names = [column.name for column in self.structures[table].columns]
        rows = self._select_collected_rows(table, "former <> '[]' AND copies >= 0")
        return (dict(zip(names, row.before_image, strict=False)) for row in rows)

    def is_keyless_with_only_deletes(self, table: QualifiedTableName) -> bool:
        """Return whether `table` has no key and the unwanted transactions only deleted rows from it.

        Finding those rows on the restored server then proves little, because identical duplicates would be found even
        after the DELETE.
        """
        return not self.structures[table].key and not any(self._select_collected_rows(table, "copies <= 0"))

    def iter_changed_row_batches(self, table: QualifiedTableName) -> Iterator[list[RowBeforeAndAfter]]:
        """Return the rows that the unwanted transactions changed in `table`, in batches that each fit into one lookup
        query. Rows that those transactions first inserted and then deleted are omitted.
        """
        rows = self._select_collected_rows(table, "copies > 0 OR last <> '[]'")
        return self._split_into_batches(
            table, (it._replace(expected_count=1) if it.before_image and it.after_image else it for it in rows)
        )

    def iter_written_row_batches(self, table: QualifiedTableName) -> Iterator[list[RowBeforeAndAfter]]:
        """Yield batches of the rows that the first unwanted transaction wrote to `table`, with the written values in
        `before_image`. A restored server that has all of these rows may have applied that transaction.

        This check is needed only for an INSERT into a table without a key, or an UPDATE that did not log the old
        values. Otherwise nothing is yielded, because looking up the old values (`iter_changed_row_batches`) is
        conclusive.
        """
        changed = "is_first AND (last <> '[]' AND last <> former OR copies <> 0 AND former <> '[]')"
        if not any(map(_old_values_prove_not_applied, self._select_collected_rows(table, changed))):
            rows = self._select_collected_rows(table, changed)
            yield from self._split_into_batches(
                table,
                (RowBeforeAndAfter(it.after_image or it.before_image, [], -it.expected_count or 1) for it in rows),
            )

    def _select_collected_rows(self, table: QualifiedTableName, condition: str) -> Iterator[RowBeforeAndAfter]:
        query = f"SELECT former, last, copies FROM touched WHERE name = ? AND ({condition})"  # noqa: S608
        for former, left, copies in self._file.execute(query, (repr(table),)):
            yield RowBeforeAndAfter(json.loads(former), json.loads(left), copies)

    def _split_into_batches(
        self, table: QualifiedTableName, rows: Iterator[RowBeforeAndAfter]
    ) -> Iterator[list[RowBeforeAndAfter]]:
        batch, size = list[RowBeforeAndAfter](), 0
        limit = (
            _LOOKUP_BATCH_CHARS if lookup_key_column_indexes(self.structures[table]) else _KEYLESS_LOOKUP_BATCH_CHARS
        )
        for row in rows:
            batch.append(row)
            size += len(repr(row.before_image + row.after_image)) + _LOOKUP_SQL_OVERHEAD_CHARS_PER_ROW
            if size > limit:
                yield batch
                batch, size = [], 0
        if batch:
            yield batch

    def _read_statement(self, statement: ParsedBinlogStatement) -> None:
        if statement.effect is StatementEffect.WRITES or statement.may_change_unlisted_tables:
            self._why_blind = f"{self.gtid} was logged as a statement"
            for table in statement.tables:
                self.unread.setdefault(table, self._why_blind)
        elif statement.effect > StatementEffect.ADMINISTERS and "TEMPORARY" not in statement.modifier_keywords:
            is_drop = statement.verb == "DROP" and statement.object_kind in {"TABLE", "DATABASE"}
            removes = is_drop or statement.verb == "TRUNCATE"
            if removes and self._altered.isdisjoint(statement.tables):
                self.removals.append((self.gtid, statement))
            self._altered.update(statement.tables)

    def _sample_row_event_values(self, table: QualifiedTableName, table_map: bytes, event: bytes) -> None:
        # After an unwanted write that was logged as an SQL statement, the before-images of later row events may already
        # include that write. The table's original rows are then unknown.
        if self._why_blind:
            self.unread.setdefault(table, self._why_blind)
        if table in self.unread or any(map(table.may_be_same_table, self._altered)):
            return
        try:
            if found := self._decoder_of(self.gtid, table, table_map):
                structure, decoder = found
                self._store_row_changes(structure, *decoder.decode_row_events([event]))
        except NotReproducibleInSqlError as error:
            self.unread[table] = str(error)

    def _store_row_changes(self, structure: TableStructure, rows: EventRowImages) -> None:
        self.structures[structure.table] = structure
        pairs = list(row_changes_of_event(rows))
        self._record_cascading_foreign_keys(structure, rows.kind, pairs)
        origin = (repr(structure.table), self._first_gtids.setdefault(structure.table, self.gtid) == self.gtid)
        self._file.executemany(
            "INSERT INTO touched VALUES (?, ?, ?, ?, ?, ?) ON CONFLICT (name, key)"
            " DO UPDATE SET last = excluded.last, copies = copies + excluded.copies",
            (
                (*origin, "\t".join(key), json.dumps(row.before_image), json.dumps(row.after_image), row.expected_count)
                for key, row in self._iter_changes_by_key(structure, pairs)
            ),
        )

    def _iter_changes_by_key(
        self, structure: TableStructure, pairs: list[tuple[SqlLiteralRowImage, SqlLiteralRowImage]]
    ) -> Iterator[tuple[list[str], RowBeforeAndAfter]]:
        """Convert the (before, after) row images of one event into pairs of a key value and the change of the row with
        that key. In a table without a usable key, all values of a row serve as its key, and `copies` counts identical
        rows.
        """
        places, unknown, may_be_freed = lookup_key_column_indexes(structure), set[int](), False
        # Find the columns whose original values are unknown, because a foreign key cascade from an earlier unwanted
        # change may already have changed or deleted these rows without logging that.
        for key in structure.foreign_keys_to_parents:
            on_delete = key.on_delete_rule if key in self.orphaned else ""
            may_be_freed |= on_delete not in {"", "SET NULL"}
            if on_delete not in {"", "CASCADE"} or (key.on_update_rule and key in self.repointed):
                unknown.update(column_indexes_by_names(structure, key.columns))
        for pair in pairs:
            before, after = (
                [
                    UNLOGGED_COLUMN_LITERAL
                    if at in unknown
                    else value
                    if at in places
                    else shorten_literal_for_comparison(value)
                    for at, value in enumerate(image)
                ]
                for image in pair
            )
            if UNLOGGED_COLUMN_LITERAL in before and any(
                was and was != now and not shorten_literal_for_comparison(was) for was, now in zip(*pair, strict=False)
            ):
                raise NotReproducibleInSqlError(
                    "the transaction changed a JSON document that is too large to be compared in a query"
                )
            old, new = ([image[at] for at in places if image] for image in (before, after))
            if not places or UNLOGGED_COLUMN_LITERAL in old or UNLOGGED_COLUMN_LITERAL in new:
                for image, copies in ((before, 1), (after, -1)):
                    if image:
                        yield image, RowBeforeAndAfter(image, [], copies)
            elif old == new:
                yield old, RowBeforeAndAfter(before, after, 0)
            else:
                if old:
                    yield old, RowBeforeAndAfter(before, [], 1)
                if new:
                    yield new, RowBeforeAndAfter([], [] if may_be_freed else after, -1)

    def _record_cascading_foreign_keys(
        self, structure: TableStructure, kind: str, pairs: list[tuple[SqlLiteralRowImage, SqlLiteralRowImage]]
    ) -> None:
        for key in structure.foreign_keys_from_children:
            places = column_indexes_by_names(structure, key.referenced_columns)
            if any(old[at] != new[at] for old, new in pairs if old and new for at in places):
                self.repointed.add(key)
        tables = {structure.table} if kind == CHANGE_KIND_DELETE else set()
        while keys := {key for key in structure.all_foreign_keys if key.parent_table in tables} - self.orphaned:
            self.orphaned |= keys
            tables = {key.child_table for key in keys if key.on_delete_rule not in {"", "SET NULL"}}
