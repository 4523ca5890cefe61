"""After a recovery, checks that the rows which the unwanted transactions (the "mistake", such as an accidental DELETE)
changed have their earlier values on the recovered server, and that their parent rows exist.

The rows are collected, with their earlier values, in a temporary SQLite file. Looking them up on the server verifies
that it has not applied those transactions.
"""

import json
import sqlite3
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from dataclasses import KW_ONLY, dataclass, field
from functools import cache
from itertools import chain
from typing import Final

from kingbus.base.texts import escape_and_truncate
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.rows.definitions import ColumnDefinition
from kingbus.mysql.rows.errors import NotReproducibleInSqlError
from kingbus.mysql.servers.foreign_keys import ForeignKey
from kingbus.mysql.statements.parser import StatementEffect
from kingbus.mysql.statements.statement import CHANGE_KIND_DELETE, ParsedBinlogStatement, QualifiedTableName
from kingbus.recover.mistakes.data_migrations import list_rows_needing_backfill, write_rows_to_json_file
from kingbus.recover.mistakes.finding import SelectionSummary
from kingbus.recover.mistakes.history import StoredBinlogApiClient, format_table_search_parameter, read_ddl_timeline
from kingbus.recover.mistakes.log.changes import row_changes_of_event
from kingbus.recover.mistakes.log.decoders import RowDecoderCache
from kingbus.recover.mistakes.log.found import BinlogSearchResult
from kingbus.recover.mistakes.log.timeline import DdlTimeline
from kingbus.recover.mistakes.log.transactions import TransactionReader
from kingbus.recover.mistakes.lookups import (
    RestoredServerRowLookup,
    RowBeforeAndAfter,
    column_indexes_by_names,
    lookup_key_column_indexes,
    shorten_literal_for_comparison,
)
from kingbus.recover.mistakes.selection import TransactionSelection
from kingbus.recover.mistakes.table_structures import TableStructure
from kingbus.recover.mistakes.values.exact_rows import (
    UNLOGGED_COLUMN_LITERAL,
    EventRowImages,
    SqlLiteralRowImage,
    TableRowLiteralDecoder,
)
from kingbus.recover.run.checks import format_first_names
from kingbus.recover.run.migrations import MigrationFindings
from kingbus.recover.run.samples import SAMPLED_TRANSACTIONS_MAX
from kingbus.recover.run.target import RestoredServer

_GTID_RANGES_PER_SEARCH_MAX: Final = 100
"""The maximum number of GTID ranges in one binlog search request, which keeps the request's URL short enough."""

_LOOKUP_BATCH_CHARS: Final = 150_000
_KEYLESS_LOOKUP_BATCH_CHARS: Final = 3_000_000
"""The maximum characters of row values in one query that looks rows up on the restored server, for a table without a
key. The limit is high because each such query scans the whole table.
"""
_LOOKUP_SQL_OVERHEAD_CHARS_PER_ROW: Final = 40
"""The estimated characters of SQL syntax per row, on top of the row's values, in a query that looks rows up on the
restored server. Used to keep each query below its size limit.
"""


def find_oldest_transactions(history: StoredBinlogApiClient, gtids: GtidSet) -> list[BinlogSearchResult]:
    """Search the relay's binlog for the oldest transactions of `gtids`, and return up to `SAMPLED_TRANSACTIONS_MAX` of
    them, oldest first.
    """
    asked = GtidSet()
    for _, run in zip(range(_GTID_RANGES_PER_SEARCH_MAX), gtids.runs(), strict=False):
        asked.add(*run)
    return history.find_oldest_in_gtid_set(asked, limit=SAMPLED_TRANSACTIONS_MAX)[0]


@dataclass(eq=False, repr=False)
class RecoveredRowsCheck:
    """Checks that the tables of a recovered server show no effects of the unwanted transactions, which the recovery
    skipped or stopped before. `wanted` selects the tables to check.

    The methods yield warnings, and raise KingbusError and sqlite3.Error.

    It checks the recovered server `target`. The callback `precedes` tells whether the restored backup is
    known to be older than a given transaction.
    """

    history: StoredBinlogApiClient
    target: RestoredServer
    wanted: Callable[[QualifiedTableName], bool]
    _: KW_ONLY
    has_backup: bool
    precedes: Callable[[BinlogSearchResult], bool]
    backfill_file: str | None = field(default=None, init=False)
    """The path of a file with the keys of the recovered rows that a later data migration missed, so that the
    operator can migrate those rows by hand. None if no such file was written.
    """
    rows: Counter[QualifiedTableName] = field(default_factory=Counter, init=False)
    """For each table, the number of rows that have been checked on the recovered server."""

    def warn_if_stop_transaction_applied(self, gtid: GtidSet, *, compares_rows: bool) -> Iterator[str]:
        """Yield warnings if the recovered server's data shows the effects of the transaction `gtid`, before which the
        recovery was to stop (`--before`). The backup may already have contained that transaction.
        """
        found = find_oldest_transactions(self.history, gtid) if self.has_backup else []
        tables = _RenamedTableResolver(
            self.target, found, DdlTimeline(), lambda table: compares_rows and self.wanted(table)
        )
        with closing(UnwantedRowChangeCollector(tables)) as touched:
            self.history.stream_transactions(found, touched)
            yield from self._warn_of_emptied_tables(touched)
            for structure in touched.structures.values():
                yield from self._warn_of_differing_rows(touched, structure, set(), found[0])

    def check_skipped_transactions(
        self, gtids: GtidSet, applied: GtidSet, migrations: MigrationFindings
    ) -> Iterator[str]:
        """Yield warnings where the recovered server's data still shows effects of the transactions `gtids`, which the
        recovery skipped.

        `applied` are all other transactions up to the recovery's target.
        """
        history, target, summary = self.history, self.target, SelectionSummary()
        found = history.find_selected_transactions(TransactionSelection(gtids=gtids), summary, GtidSet())
        timeline = read_ddl_timeline(
            history,
            found,
            summary.tables,
            applied,
            ignores_case=target.has_case_insensitive_table_names(),
            known=migrations.earlier_ddl,
        )
        if timeline.unseen:
            yield (
                "the tables that the skipped transactions changed could not be followed through "
                f"later DDL: {timeline.unseen}"
            )
        tables = _RenamedTableResolver(target, found, timeline, self.wanted)
        present = set(filter(self.wanted, target.list_user_tables()))
        with closing(UnwantedRowChangeCollector(tables)) as touched:
            history.stream_transactions(found, touched)
            yield from self._warn_of_emptied_tables(touched)
            for structure in touched.structures.values():
                yield from self._warn_of_differing_rows(touched, structure, present, found[0])
            if migrations.data_migrations and touched.structures:
                rows = (
                    list_rows_needing_backfill(
                        structure,
                        migrations.data_migrations,
                        touched.iter_rows_before_unwanted_changes(structure.table),
                    )
                    for structure in touched.structures.values()
                )
                self.backfill_file = write_rows_to_json_file("backfill", chain.from_iterable(rows))
        for table in filter(self.wanted, touched.unread):
            yield (
                f"the rows of {escape_and_truncate(str(table))} that the mistake touched could "
                f"not be compared with the recovered server: {touched.unread[table]}"
            )
        if children := sorted({str(key.child_table) for key in touched.repointed}):
            yield (
                "the recovery skipped transactions, and what is left out changed keys to which "
                f"{format_first_names(children)} refers by a foreign key. Child rows that were written afterwards may "
                "now belong to another parent"
            )
        for child in {key.child_table for key in touched.orphaned if key.on_delete_rule} & present:
            if _was_table_swapped_in_by_rename(timeline, child):
                yield (
                    f"{escape_and_truncate(str(child))} was replaced by a copy after the skipped transactions, as in "
                    "an online schema change, so it lacks any rows that those transactions deleted there by a cascade"
                )
        for parent, child in self._find_cascading_parents(touched, present).items():
            former = timeline.former_table_name(parent, timeline.start) or parent
            names = format_table_search_parameter(timeline.schema_history(former, timeline.start).table_names)
            if hit := next(
                history.iter_transactions_after(found[0], applied, page=1, table=names, kind=CHANGE_KIND_DELETE), None
            ):
                yield (
                    f"the later transaction {hit['gtid']} deleted from {escape_and_truncate(str(parent))}, and through "
                    f"a foreign key cascade may have taken along rows of {escape_and_truncate(str(child))} that the "
                    "recovery should have brought back"
                )

    def _warn_of_emptied_tables(self, touched: UnwantedRowChangeCollector) -> Iterator[str]:
        for gtid, statement in touched.removals if self.has_backup else ():
            if gone := _list_emptied_tables(self.target, statement, self.wanted):
                yield (
                    f"{format_first_names(gone)} is empty or absent as if {gtid} had been applied. The backup may have "
                    "been running while that transaction was committed, as with a dump that took no snapshot"
                )

    def _warn_of_differing_rows(
        self,
        touched: UnwantedRowChangeCollector,
        structure: TableStructure,
        related: set[QualifiedTableName],
        first: BinlogSearchResult,
    ) -> Iterator[str]:
        """Verify that the rows of one table that the unwanted transactions changed have their earlier values on the
        recovered server, and yield a warning for the first difference.

        Also warn of rows that lack their foreign key parent, if both tables are in `related`.
        """
        lookup = RestoredServerRowLookup(self.target.query_with_long_timeout, structure)
        keys = [
            key
            for key in (*structure.foreign_keys_to_parents, *structure.foreign_keys_from_children)
            if {key.child_table, key.parent_table} <= related
        ]
        results = touched.iter_written_row_batches(structure.table) if self.has_backup else iter(())
        are_there = (not any(lookup.find_unrestored_rows(rows)) for rows in results)
        if next(are_there, False) and all(are_there):
            yield (
                f"on the recovered server, {escape_and_truncate(str(structure.table))} has the rows "
                "that the mistake wrote, and the binlog does not show whether it had them "
                "before. The backup may already have contained the unwanted transactions"
            )
        for rows in touched.iter_changed_row_batches(structure.table):
            self.rows[structure.table] += len(rows)
            if row := next(lookup.find_unrestored_rows(rows), None):
                yield (
                    f"rows of {escape_and_truncate(str(structure.table))} are not as before the mistake, such as the "
                    f"row {lookup.format_row_key(row)}. Either the backup already contained the unwanted transactions, "
                    "or later transactions or their cascades have changed or deleted these rows"
                )
                return
            for key in keys:
                for value in lookup.find_orphaned_foreign_key_value(rows, key):
                    yield (
                        "because the unwanted transactions were left out, rows of "
                        f"{escape_and_truncate(str(key.child_table))} lack their parent in "
                        f"{escape_and_truncate(str(key.parent_table))}, such as the rows that refer to the key {value}"
                    )
                    return
        if self.has_backup and touched.is_keyless_with_only_deletes(structure.table) and not self.precedes(first):
            count = f"SELECT COUNT(*) FROM {structure.table.sql}"  # noqa: S608
            yield (
                f"{escape_and_truncate(str(structure.table))} has no key, so its rows do not show whether the backup "
                "already lacked some of the identical rows that the unwanted transactions deleted. Check the result of "
                f"{count}, or name the backup with --backup"
            )

    def _find_cascading_parents(
        self, touched: UnwantedRowChangeCollector, present: set[QualifiedTableName]
    ) -> dict[QualifiedTableName, QualifiedTableName]:
        """Find the parent tables from which a later DELETE could cascade to recovered rows that cannot be verified. Map
        each such parent to an affected child table.

        Rows cannot be verified if the skipped transactions had removed them without row events: by a cascade, a
        TRUNCATE or a DROP.
        """
        children = {key.child_table for key in touched.orphaned if key.on_delete_rule} - touched.structures.keys()
        for _, statement in touched.removals:
            children.update(filter(statement.may_change_table, present))
        keys = [key for key in self.target.list_foreign_keys() if key.on_delete_rule and key not in touched.orphaned]
        found: dict[QualifiedTableName, QualifiedTableName] = {}
        below = {child: child for child in children & present}
        while below := {
            key.parent_table: below[key.child_table]
            for key in keys
            if key.child_table in below and key.parent_table not in found
        }:
            found |= below
        return found


class _RenamedTableResolver:
    """Finds the table on the recovered server that corresponds to a row event of the unwanted transactions `found`,
    following later renames.
    """

    def __init__(
        self,
        target: RestoredServer,
        found: Sequence[BinlogSearchResult],
        timeline: DdlTimeline,
        wanted: Callable[[QualifiedTableName], bool],
    ) -> None:
        self._timeline = timeline
        self._wanted = wanted
        self._shape_of = cache(target.read_table_structure)
        self._present = cache(target.list_user_tables)
        self._columns: dict[QualifiedTableName, Sequence[ColumnDefinition]] = {}
        self._decoders = RowDecoderCache(self._columns, timeline, is_mariadb=target.dialect.is_mariadb)
        self._found = {hit["gtid"]: hit for hit in found}

    def find_table_and_decoder(
        self, gtid: str, logged: QualifiedTableName, table_map: bytes
    ) -> tuple[TableStructure, TableRowLiteralDecoder] | None:
        """For a row event that the transaction `gtid` logged for the table `logged`, return that table's current
        definition on the recovered server, and a decoder for the event.

        Return None if the table was dropped or is not being recovered. Raises NotReproducibleInSqlError.
        """
        point = self._timeline.count_ddl_before_transaction(self._found[gtid], self._timeline.start)
        table = self._timeline.current_table_name(logged, point)
        if table is None or not self._wanted(table):
            return None
        if (structure := self._shape_of(table)) is None:
            if table in self._present():
                raise NotReproducibleInSqlError(
                    "the binlog does not show all changes of this kind of table, for example of a MEMORY table"
                )
            return None
        self._columns[table] = structure.columns
        return structure, self._decoders.decoder_for_table_map(table, table_map, point)


def _was_table_swapped_in_by_rename(timeline: DdlTimeline, table: QualifiedTableName) -> bool:
    """Tell whether `table` took over another table's name after the first skipped transaction, as the copy made by an
    online schema change does.
    """
    start = timeline.start
    if former := timeline.former_table_name(table, start):
        history = timeline.schema_history(former, start)
        if history.shadow_table_names or former == table:
            return bool(history.shadow_table_names)
    return timeline.tables.get_table_name_at(table, start, start) is not None


def _list_emptied_tables(
    target: RestoredServer, statement: ParsedBinlogStatement, wanted: Callable[[QualifiedTableName], bool]
) -> list[str]:
    """List the tables named in a TRUNCATE or DROP `statement` that are empty or missing on the recovered server. Such
    tables suggest that the unwanted statement was applied after all.
    """
    named, present = list(filter(wanted, statement.tables)), target.list_user_tables_and_sequences()
    if statement.verb == "TRUNCATE":
        present.difference_update(
            target.list_empty_tables([each for each in present if any(map(each.may_be_same_table, named))])
        )
    gone = [str(table) for table in named if not any(map(table.may_be_same_table, present))]
    return [] if "EXISTS" in statement.modifier_keywords and len(gone) < len(named) else gone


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

    def __init__(self, tables: _RenamedTableResolver) -> None:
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
        self._tables = tables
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
            if found := self._tables.find_table_and_decoder(self.gtid, table, table_map):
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
