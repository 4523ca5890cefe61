"""Decodes the row events of one table for `kingbus recover undo`, producing SQL literals that fit the table's current
columns.

It finds the columns that a later ALTER TABLE added and computed from other columns. If the transactions to undo had
damaged those other columns, the added column holds wrong values that an undo cannot repair.

It also tracks the rows that were inserted after the transactions to undo, and that still exist. Such a row may be a
deleted row that the application has recreated under a new key, which the undo would then duplicate.
"""

import hashlib
import heapq
import re
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from itertools import chain, islice, zip_longest
from operator import itemgetter
from typing import Final

from kingbus.mysql.rows.definitions import QueryFunction
from kingbus.mysql.rows.errors import NotReproducibleInSqlError
from kingbus.mysql.statements.statement import CHANGE_KIND_DELETE, INSERT, QualifiedTableName
from kingbus.recover.mistakes.columns.former_types import constant_to_row_literal
from kingbus.recover.mistakes.errors import UndoRefusedError
from kingbus.recover.mistakes.log.changes import (
    EarlierUndoRowChange,
    KeyedRowTracker,
    LaterRowChange,
    LaterRowOutcome,
    NetRowChange,
    RowChangesWithTransactionNumber,
    RowImagePair,
    complete_after_image,
    net_changes_of_keyless_table,
    open_temporary_sqlite,
    row_key_of_image,
)
from kingbus.recover.mistakes.log.decoders import RowDecoderCache
from kingbus.recover.mistakes.log.later_log import LaterChangeCollector
from kingbus.recover.mistakes.log.parent_keys import (
    KeyCollationNormalizer,
    ParentKeyReuseDetector,
    read_parent_key_changes,
)
from kingbus.recover.mistakes.log.spools import RowEventGroup, group_by_table_map
from kingbus.recover.mistakes.table_structures import TableStructure
from kingbus.recover.mistakes.values.exact_rows import SqlLiteralRowImage
from kingbus.recover.mistakes.values.literals import ExactlyComparableColumn
from kingbus.recover.mistakes.values.sessions import NULL
from kingbus.recover.search.table_history import TableDdlHistory, trace_column_changes

_ROW_LABEL_COLUMNS_MAX: Final = 4
_UPDATED_AT_NAME_PATTERN: Final = re.compile(r"(?i)(last|date)?_?(updated?|modified|changed)_?(at|on|date|time|ts)?")
"""Matches the usual names of a column that stores the time of a row's last change."""

_COLUMN_EXPRESSION_PATTERN: Final = re.compile(r"(?is)\b(?:DEFAULT|AS)\b(.*)")
_AFTER_CLAUSE_PATTERN: Final = re.compile(r"(?i)\bAFTER\s+[`\w]+")

_REPORTED_VALUE_CHARS_MAX: Final = 4000
_DELETE_NEW_ROW_SQL: Final = "DELETE FROM new WHERE rowid = (SELECT rowid FROM new WHERE key = ? LIMIT 1)"


class TableChangeDecoder:
    """Decodes the row events that the transactions to undo, and later transactions, have logged for one table.

    The methods raise UndoRefusedError, NotReproducibleInSqlError and MalformedEventError.
    """

    def __init__(
        self,
        later: LaterChangeCollector,
        structure: TableStructure,
        decoders: RowDecoderCache,
        ask: QueryFunction,
        limit: int,
    ) -> None:
        """Prepare to decode the row events of the table `structure` for `kingbus recover undo`. `limit` caps how many
        rows that other transactions have inserted since are listed in the undo's report.
        """
        mistake = self._mistake = later.mistake
        self.structure = structure
        self.use = mistake.uses[structure.table]
        self.is_followed = later.is_whole
        self.keyless_update_count = 0
        """If the table has no key, the number of row updates in the transactions to undo.
        `iter_net_changes` sets this number, because it yields each update as two changes.
        """
        self._later = later
        self._decoders = decoders
        oldest = next(mistake.iter_row_event_groups(structure.table))
        first = self._oldest = decoders.decoder_for_table_map(
            structure.table, oldest.table_map_event, oldest.ddl_position
        )
        every = [ExactlyComparableColumn(each) for each in structure.columns if not each.is_hidden]
        watched = [
            key
            for key in structure.foreign_keys_to_parents
            if later.has_changes_of_table(key.parent_table) or key.parent_table in later.unread
        ]
        self._referenced = {name for key in structure.foreign_keys_from_children for name in key.referenced_columns}
        needed = self._referenced.union(structure.key, *(key.columns for key in watched))
        self._width = len(every)
        self._kept = [at for at, each in enumerate(every) if not each.is_generated or each.name.lower() in needed]
        self.columns = [every[at] for at in self._kept]
        """The table's columns that appear in decoded row images. A generated column is included only if it belongs to
        the table's key or to a relevant foreign key.
        """
        self.added = [at for at, place in enumerate(self._kept) if place in first.added]
        """The indexes of the columns that ALTER TABLE added after the first transaction to undo.
        Row images from before that ALTER TABLE have no values for these columns.
        """
        self.ddl_history = mistake.timeline.schema_history(
            self.use.names_by_ddl_position[oldest.ddl_position], oldest.ddl_position
        )
        self.is_migrated = self.ddl_history.changes_columns
        self.places = {each.name.lower(): at for at, each in enumerate(self.columns)}
        self.key = [self.places[name] for name in structure.key]
        self._filled = {
            at: self._added_column_default_literal(at) for at in self.added if at in self.key or not self.key
        }
        """By column index, the default value of each key column (any column, in a table without a key) that ALTER TABLE
        added after the row events were logged. Old row images are filled with these values, so that their rows can be
        found on the server.
        """
        self.added = [at for at in self.added if at not in self._filled]
        stored = [at for at, each in enumerate(self.columns) if not each.is_generated]
        names = [self.columns[at].name.lower() for at in stored]
        self._sources = dict(find_inputs_of_computed_columns(self.ddl_history, names))
        self.named = self.key or stored[:_ROW_LABEL_COLUMNS_MAX]
        """The indexes of the columns whose values name a row in the undo's report: the key columns, or the first few
        stored columns of a table without a key.
        """
        self.new_rows = LaterInsertedRowCounter(self.key, self.named, limit)
        """Tracks the rows that other transactions inserted into the table after the transactions to undo. The result is
        complete once `iter_net_changes` has run, or once `has_later_delete_or_key_change` has returned False.
        """
        self.clocks = {at for at, each in enumerate(self.columns) if _is_updated_at_column(each)}
        self.clocks -= set(self.key)
        self.rows = KeyedRowTracker(self.key, self.clocks)
        self.updated: dict[str, bool] = {}
        """The columns that the transactions to undo updated and that a child table's foreign key refers to. Each maps
        to whether an update set the column to NULL. The method `iter_net_changes` fills this dictionary.
        """
        self.parents: list[ParentKeyReuseDetector] = []
        """One tracker for each foreign key whose parent table was changed after the transactions to undo. A tracker
        detects whether a referenced key now belongs to a different parent row.
        """
        defined = {each.name.lower(): each for each in structure.columns if not each.is_hidden}
        for key in watched:
            places = [self.places[name] for name in key.columns]
            weights = KeyCollationNormalizer([defined[name] for name in key.columns], ask)
            moves = read_parent_key_changes(key, later, decoders)
            moves_rows = bool(key.on_update_rule) and not set(key.columns).isdisjoint(structure.key)
            self.parents.append(ParentKeyReuseDetector(key, places, moves, weights, moves_rows=moves_rows))

    @property
    def unreadable_table_reasons(self) -> dict[QualifiedTableName, str]:
        """Map this table and its parent tables to the reason why their later changes could not be read from the binlog.
        Tables that were read completely are omitted.
        """
        reasons = [(each.key.parent_table, each.unread) for each in self.parents]
        reasons.append((self.structure.table, self._later.unread.get(self.structure.table, "")))
        return {table: why for table, why in reasons if why}

    def added_column_value(self, at: int) -> str:
        """Return, as SQL, the value that existing rows received when ALTER TABLE added the column at index `at`."""
        if self.columns[at].is_generated and at not in self.key:
            return NULL
        return self._oldest.added_column_value_sql(self._kept[at])

    def _added_column_default_literal(self, at: int) -> str:
        table, constant = self.structure.table, self.added_column_value(at)
        literal = constant_to_row_literal(constant, self.structure.columns[self._kept[at]])
        if not literal and self._later.has_changes_of_table(table):
            self._later.unread[table] = f"rows are found by its new column {self.columns[at].name}"
        return literal or constant

    def iter_rows_before_unwanted_changes(self) -> Iterator[dict[str, str]]:
        """Yield the former values of each row that the transactions to undo deleted or updated, as a dictionary from
        column name to SQL literal.
        """
        names = [column.name for column in self.columns]
        changes = self.iter_net_changes(lambda _: None)
        return (dict(zip(names, it.before_image, strict=True)) for it in changes if it.before_image)

    def iter_net_changes(self, advance: Callable[[int], None]) -> Iterator[NetRowChange]:
        """Yield each row's values before and after all transactions to undo, combining repeated changes of one row.
        Call `advance` with the number of bytes decoded, for a progress bar.
        """
        steps = self._merge_unwanted_and_later_changes(advance)
        if self._later.has_changes_of_table(self.structure.table):
            steps = self.new_rows.track_inserts(steps)
        is_plain = len(self.use.gtids) == 1 and self.use.row_change_kinds in ({CHANGE_KIND_DELETE}, {INSERT})
        if not self.key:
            changes = net_changes_of_keyless_table(self._count_keyless_updates(steps))
        elif is_plain and not self._later.has_changes_of_table(self.structure.table):
            # A single transaction that only inserts or only deletes cannot change a row twice, so each row change is
            # already a net change.
            changes = (NetRowChange(*step) for step in steps)
        else:
            changes = self.rows.iter_net_changes(steps)
        for each in changes:
            if each.is_key_taken_over or not (each.before_image and each.after_image):
                self._require_full_row_image(each.before_image, self.added)
                self._require_full_row_image(each.after_image, self.added)
            if self.is_migrated and not each.fate and NULL in each.before_image:
                self._refuse_null_in_not_null_column(each)
            if not each.fate and any(key.has_lost_original_parent_row(each[:2]) for key in self.parents):
                yield each._replace(fate=LaterRowOutcome.ADOPTED)
            else:
                yield each

    def _count_keyless_updates(self, steps: Iterable[RowImagePair]) -> Iterator[RowImagePair]:
        """Yield the row changes `steps`, and count the unwanted updates among them."""
        self.keyless_update_count = 0
        for step in steps:
            self.keyless_update_count += all(step) and not isinstance(step, LaterRowChange)
            yield step

    def iter_row_changes(self, advance: Callable[[int], None]) -> Iterator[RowImagePair]:
        """Iterate over the before-image and after-image of every row change that the transactions to undo made in this
        table, oldest first.
        """
        return chain.from_iterable(steps for _, steps in self._decode_unwanted_row_changes(advance))

    def has_later_delete_or_key_change(self, advance: Callable[[int], None]) -> bool:
        """Tell whether a transaction logged after the transactions to undo deleted a row of this table or changed a
        row's primary key.
        """
        steps = chain.from_iterable(steps for _, steps in self._decode_later_row_changes(advance))
        return any(
            before and (not after or any(before[at] != after[at] for at in self.key))
            for before, after in self.new_rows.track_inserts(steps)
        )

    def _merge_unwanted_and_later_changes(self, advance: Callable[[int], None]) -> Iterator[RowImagePair]:
        """Merge the row changes of the transactions to undo and of all other transactions, in binlog order."""
        numbered_changes = heapq.merge(
            self._decode_unwanted_row_changes(advance), self._decode_later_row_changes(advance), key=itemgetter(0)
        )
        return chain.from_iterable(steps for _, steps in numbered_changes)

    def _decode_unwanted_row_changes(self, advance: Callable[[int], None]) -> Iterator[RowChangesWithTransactionNumber]:
        for runs in group_by_table_map(self._mistake.iter_row_event_groups(self.structure.table)):
            decoder = self._decoders.decoder_for_table_map(
                self.structure.table, runs[0].table_map_event, runs[0].ddl_position
            )
            added = [at for at in self.added if self._kept[at] in decoder.added]
            numbered_changes: list[RowChangesWithTransactionNumber] = []
            for run, before, after in self._decode_row_images(runs):
                if before and after:
                    numbered_changes.append(
                        (run.turn, list(map(self._complete_update_images, before, after, strict=False)))
                    )
                    if self._sources and decoder.added:
                        self._refuse_if_computed_input_changed(numbered_changes[-1][1], lost=decoder.has_lost_updates)
                else:
                    self._require_full_row_image((before or after or [[""]])[0], added)
                    numbered_changes.append(
                        (run.turn, list(zip_longest(before, after, fillvalue=SqlLiteralRowImage())))
                    )
            for each in self.parents:
                each.record_child_changes(numbered_changes)
            yield from numbered_changes
            advance(sum(run.size for run in runs))

    def _decode_later_row_changes(self, advance: Callable[[int], None]) -> Iterator[RowChangesWithTransactionNumber]:
        for runs in group_by_table_map(self._later.iter_row_event_groups(self.structure.table)):
            try:
                events = list(self._decode_row_images(runs))
            except NotReproducibleInSqlError as error:
                self._later.unread[self.structure.table] = str(error)
                events = []
            for run, before, after in events:
                yield run.turn, list(self._row_changes_of_later_event(run, before, after))
            advance(sum(run.size for run in runs))

    def _row_changes_of_later_event(
        self, run: RowEventGroup, *sides: list[SqlLiteralRowImage]
    ) -> Iterator[RowImagePair]:
        """Yield the row changes of a row event that is not being undone.

        Only the key columns must be present in its row images. If they are missing, the table's later changes are
        marked as unreadable.
        """
        step = EarlierUndoRowChange if run.is_from_earlier_undo else LaterRowChange
        for before, after in zip_longest(*sides, fillvalue=SqlLiteralRowImage()):
            known = before or after
            if not all([known[at] for at in self.key] or known):
                self._later.unread[self.structure.table] = "binlog_row_image was not FULL"
            else:
                yield step(before, complete_after_image(before, after))

    def _decode_row_images(
        self, runs: Sequence[RowEventGroup]
    ) -> Iterator[tuple[RowEventGroup, list[SqlLiteralRowImage], list[SqlLiteralRowImage]]]:
        """Decode groups of row events, and yield the before-images and after-images of each event.
        All groups must have the same table map event.
        """
        decoder = self._decoders.decoder_for_table_map(
            self.structure.table, runs[0].table_map_event, runs[0].ddl_position
        )
        lacking = [at for at in self._filled if self._kept[at] in decoder.added]
        decoded = decoder.decode_row_events([event for run in runs for event in run.events])
        owners = (each for each in runs for _ in each.events)
        for run, rows in zip(owners, decoded, strict=True):
            before, after = rows.before, rows.after
            if len(self._kept) < self._width:
                before = [[image[at] for at in self._kept] for image in before]
                after = [[image[at] for at in self._kept] for image in after]
            for at in lacking:
                for image in chain(before, after):
                    image[at] = self._filled[at]
            yield run, before, after

    def _complete_update_images(self, before: SqlLiteralRowImage, after: SqlLiteralRowImage) -> RowImagePair:
        if "" in before or "" in after:
            for at, (old, new) in enumerate(zip(before, after, strict=True)):
                if not old and (new or at in self.key or not self.key):
                    raise self._incomplete_row_image_error(at)
            after = complete_after_image(before, after)
        for name in self._referenced:
            if before[self.places[name]] != after[self.places[name]]:
                self.updated[name] = self.updated.get(name) or after[self.places[name]] == NULL
        return before, after

    def _refuse_if_computed_input_changed(self, updates: Sequence[RowImagePair], *, lost: bool) -> None:
        """Raise UndoRefusedError if the UPDATEs to undo changed a column from which a later ALTER TABLE may have
        computed a new column, because the undo could not repair the computed values.

        `lost` says whether the UPDATEs changed a column that has since been dropped.
        """
        for name, doubt in self._sources.items():
            at = self.places.get(name)
            if lost if at is None else any(old[at] != new[at] for old, new in updates):
                raise UndoRefusedError(f"{self.structure.table} {doubt}")

    def _refuse_null_in_not_null_column(self, change: NetRowChange) -> None:
        """Raise UndoRefusedError if undoing this row change would put NULL back into a column that is now NOT NULL. The
        server might silently store the current time or a number instead.
        """
        for at, column in enumerate(self.columns):
            is_put_back = change.before_image[at] == NULL and change.after_image[at : at + 1] != [NULL]
            if is_put_back and not column.is_nullable:
                raise UndoRefusedError(
                    f"the table {self.structure.table} was altered since the transactions ran: a row "
                    f"to restore had NULL in column {column.name}, which it no longer allows"
                )

    def _require_full_row_image(self, image: SqlLiteralRowImage, added: Sequence[int]) -> None:
        if "" in image:
            for at, value in enumerate(image):
                if not value and at not in added:
                    raise self._incomplete_row_image_error(at)

    def _incomplete_row_image_error(self, at: int) -> UndoRefusedError:
        return UndoRefusedError(
            f"the row images of {self.structure.table} lack values of column {self.columns[at].name}, "
            "because binlog_row_image was not FULL"
        )


def _is_updated_at_column(column: ExactlyComparableColumn) -> bool:
    """Tell whether a column is an "updated at" timestamp, which every UPDATE sets. A newer value in such a column does
    not count as a conflict with an undo.
    """
    is_time = column.type in {"datetime", "timestamp"}
    return column.updates_itself or (is_time and bool(_UPDATED_AT_NAME_PATTERN.fullmatch(column.name)))


def find_inputs_of_computed_columns(history: TableDdlHistory, present: list[str]) -> Iterator[tuple[str, str]]:
    """Find columns that ALTER TABLE added with a DEFAULT or generation expression, and yield each column that the
    expression mentions, with the message for refusing an undo of that column.

    Each yielded name is the current name in lower case, or "" for a dropped column. `present` lists the table's current
    non-generated columns.
    """
    columns = trace_column_changes(history.steps)
    names = [(name, name) for name in present]
    names += [(each.old_name, each.new_name) for each in columns if each.old_name]
    names += [(spec.name, each.new_name) for each in columns for _, spec in each.definitions_by_statement]
    for column in columns:
        if column.old_name or column.new_name.lower() not in present:
            continue
        step, spec = column.definitions_by_statement[0]
        is_computed = spec.is_generated or (spec.default is None and not spec.defaults_to_current_timestamp)
        if is_computed and (
            found := _COLUMN_EXPRESSION_PATTERN.search(_AFTER_CLAUSE_PATTERN.sub("", step.statement.text))
        ):
            for then, now in names:
                if now != column.new_name and re.search(rf"(?i)(?<!\w){re.escape(then)}(?!\w)", found[1]):
                    yield (
                        now.lower(),
                        step.describe_table_change(
                            f"column {column.new_name} was computed from {then} when it was added"
                        ),
                    )


class LaterInsertedRowCounter:
    """Counts the rows that were inserted into one table after the transactions to undo and still exist, so that the
    undo can warn of possible duplicates.

    Rows are identified by the columns at the indexes `key`, or by all columns if `key` is empty. The warning shows the
    columns at the indexes `named`.
    """

    def __init__(self, key: Sequence[int], named: Sequence[int], limit: int) -> None:
        self.count = 0
        self.first: list[SqlLiteralRowImage] = []
        """The identifying values of the oldest rows that were inserted after the transactions to undo. The undo's
        report lists these rows.
        """
        self._key = key
        self._named = named
        self._limit = limit

    def track_inserts(self, steps: Iterable[RowImagePair]) -> Iterator[RowImagePair]:
        """Yield the row changes `steps` unchanged, while noting the rows inserted by transactions that are not being
        undone. At the end, store the number of such rows that still exist in `count`, and the oldest rows in `first`.
        """
        with closing(open_temporary_sqlite()) as rows:
            rows.execute("CREATE TABLE new (key, name)")
            rows.execute("CREATE INDEX k ON new (key)")
            for step in steps:
                if isinstance(step, LaterRowChange):
                    self._record_later_change(rows, step)
                yield step
            (self.count,) = rows.execute("SELECT COUNT(*) FROM new").fetchone()
            names = rows.execute("SELECT name FROM new ORDER BY rowid")
            self.first = [name.split("\t") for (name,) in islice(names, self._limit)]

    def _record_later_change(self, rows: sqlite3.Connection, step: LaterRowChange) -> None:
        texts = [row_key_of_image(self._key, image) for image in step]
        if texts[0] == texts[1]:
            return
        old, new = (text and hashlib.sha256(text.encode()).digest() for text in texts)
        # A row that an earlier `kingbus recover undo` inserted is a restored row, and does not count as newly inserted.
        is_new = rows.execute(_DELETE_NEW_ROW_SQL, (old,)).rowcount if old else type(step) is LaterRowChange
        if new and is_new:
            values = (step.after[at] or "NULL" for at in self._named)
            name = "\t".join(each if len(each) < _REPORTED_VALUE_CHARS_MAX else "'...'" for each in values)
            rows.execute("INSERT INTO new VALUES (?, ?)", (new, name))
