"""Executes the SQL with which `kingbus recover undo` compares, restores and verifies the rows of one table."""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from decimal import Decimal
from typing import Any, Final

from kingbus.base.texts import quote_sql_identifier
from kingbus.mysql.servers.errors import ServerError
from kingbus.mysql.servers.foreign_keys import ForeignKey
from kingbus.mysql.statements.statement import CHANGE_KIND_DELETE, CHANGE_KIND_UPDATE, INSERT
from kingbus.recover.mistakes.errors import UndoRefusedError
from kingbus.recover.mistakes.log.logged_tables import TableChangeDecoder
from kingbus.recover.mistakes.values.sessions import SET_NON_STRICT_MODE_SQL, SET_STRICT_MODE_SQL
from kingbus.recover.undo import triggers
from kingbus.recover.undo.hazards import find_on_update_cascade_keys
from kingbus.recover.undo.reports import TableUndoReport
from kingbus.recover.undo.session import DUPLICATE_KEY_ERROR_CODES, Session
from kingbus.recover.undo.stages import DATE_TIME_COLUMN_TYPES, RowSkipReason, UndoSqlBuilder

_UNIQUE_KEY_PASSES_MAX: Final = 50
_SET_TIMESTAMP_MAX: Final = 2**31 - 1
_SKIP_REASON_TEXTS: Final = {
    RowSkipReason.UNDONE: "is as before the mistake already",
    RowSkipReason.CHANGED: "has changed since",
    RowSkipReason.GONE: "was deleted since, or has another key",
    RowSkipReason.TAKEN: "another row now has its key or one of its unique values",
    RowSkipReason.BETWEEN: "was changed by others between the transactions",
    RowSkipReason.AMBIGUOUS: "cannot be distinguished from equal rows",
    RowSkipReason.REWRITTEN: "was changed since, and then changed back to what the mistake left",
    RowSkipReason.MOVED: "has another key now",
    RowSkipReason.ADOPTED: "the key of its former parent has passed between rows",
    RowSkipReason.NEEDED: "is referred to by rows that stay",
    RowSkipReason.ORPHANED: "would refer to a row that is gone",
    RowSkipReason.INHERITED: "has another row's key, and may have got children of its own since",
}
_FOREIGN_KEY_SKIP_TEXTS: Final = {
    RowSkipReason.NEEDED: "are referred to by rows that stay",
    RowSkipReason.ORPHANED: "would refer to a row that is gone",
}


class TableUndo:
    """Reverts the selected transactions' changes to one table: loads their row images into temporary tables, compares
    them with the real table, and restores the rows. The methods raise UndoRefusedError and ServerError.
    """

    def __init__(self, session: Session, logged: TableChangeDecoder, number: int, permit: Callable[[], None]) -> None:
        """Set up the undo of one table.

        `permit` is called before the undo runs an additional kind of statement (such as a correcting UPDATE), and
        raises an error if the triggers of that statement must not run.
        """
        self.logged = logged
        self.structure = logged.structure
        self.planned: dict[str, int] = {}
        """The number of rows that the undo will change with each kind of statement (INSERT, UPDATE or DELETE)."""
        self.fired: set[str] = set()
        """The kinds of statements (INSERT, UPDATE or DELETE) that the undo runs on this table, and whose triggers
        therefore fire. Statements that correct a trigger's changes count too.
        """
        self.has_replaced_rows = False
        """Whether the transactions to undo gave the key of one row to a different row, for example by deleting a row
        and inserting another with the same ID. `load_row_images` sets this flag.
        """
        self.written_children: list[ForeignKey] = []
        """The foreign keys that refer to this table from child tables which have been written since the transactions to
        undo. The list is filled only if those transactions gave one row's key to another row, since new children may
        then belong to the wrong row.
        """
        self.is_unscanned = False
        """Whether a dry run has given up comparing the rows of a table without a key, because the table scan took too
        long.
        """
        self._permit = permit
        self._is_compared = False
        self._marked: dict[int, int] = {}
        self._new_keys: list[str] = []
        self._session = session
        self.stage = UndoSqlBuilder(logged, number)

    @property
    def can_reinsert_without_comparing(self) -> bool:
        """Whether the transactions to undo only deleted rows from this table, and plain INSERT statements can restore
        them without comparing first.

        That is safe because the table's unique key locks the rows, and rejects any row that already exists.
        """
        return (
            self.logged.use.row_change_kinds == {CHANGE_KIND_DELETE}
            and bool(self.structure.key)
            and self.structure.are_triggers_visible
            and not self.logged.is_migrated
            and not self.has_time_zone_dependent_column
            and not any(trigger.kind == INSERT for trigger in self.structure.triggers)
            and not any(column.is_generated for column in self.logged.columns)
        )

    @property
    def has_time_zone_dependent_column(self) -> bool:
        """Whether a generated column may depend on the session's time zone."""
        columns = self.structure.columns
        return any(c.is_generated for c in columns) and any(c.type == "timestamp" for c in columns)

    @property
    def triggers_may_write_other_rows(self) -> bool:
        """Whether the table's triggers may change other rows during the undo."""
        return any(self._trigger_may_write_rows(kind) for kind in self.fired)

    @property
    def has_rows_rewritten_later(self) -> bool:
        """Whether the undo skips some rows that look unchanged, because the binlog shows that later transactions
        rewrote them or changed their parent or child rows.
        """
        return bool(self._marked.keys() & {RowSkipReason.REWRITTEN, RowSkipReason.ADOPTED, RowSkipReason.INHERITED})

    @property
    def foreign_key_skip_reasons(self) -> list[str]:
        """Phrases for an error message that say why foreign keys made the undo skip rows: a row to delete still has
        children, or a row to restore has lost its parent.
        """
        return [text for mark, text in _FOREIGN_KEY_SKIP_TEXTS.items() if mark in self._marked]

    def may_rows_be_deleted_again(self, advance: Callable[[int], None]) -> bool:
        """Return whether a row that the undo would restore may have been inserted and deleted again by later
        transactions.

        The fast path that simply re-inserts deleted rows would miss that case, because no duplicate key error reveals
        it.
        """
        logged = self.logged
        return logged.has_later_delete_or_key_change(advance) and any(c.fate for c in logged.iter_net_changes(advance))

    def format_newly_inserted_keys(self) -> None:
        """Format the keys of the first rows that later transactions inserted into this table, which the undo's report
        lists.

        Call this method after the later transactions have been read from the binlog, and before any row is locked.
        """
        queries = map(self.stage.format_row_key_sql, self.logged.new_rows.first)
        self._new_keys = [self._session.query_rows(query)[0][0] for query in queries]

    def make_report(self, **found: Any) -> TableUndoReport:
        return TableUndoReport(
            table=str(self.structure.table),
            inserted_since=self.logged.new_rows.count,
            inserted_keys=self._new_keys,
            **found,
        )

    def reinsert_deleted_rows(self, advance: Callable[[int], None]) -> TableUndoReport:
        rows = (("t", ",".join(before)) for before, _ in self.logged.iter_row_changes(advance))
        count = self._session.insert_rows_in_batches({"t": self.stage.insert_prefix_sql("t")}, rows)
        return self.make_report(insert=count)

    def load_row_images(self, advance: Callable[[int], None]) -> None:
        """Load the row images to undo from the binlog into temporary tables on the server, without locking any row of
        the real table.
        """

        def rows() -> Iterator[tuple[str, str]]:
            for number, change in enumerate(self.logged.iter_net_changes(advance)):
                self.has_replaced_rows |= change.is_key_taken_over
                yield from self.stage.temporary_rows_for_change(number, change)

        self._session.run(f"USE {quote_sql_identifier(self.structure.table.schema)}")
        # Turn strict SQL mode off while creating the temporary tables, because it rejects some existing types, such as
        # an ENUM with a duplicate member.
        self._session.run(SET_NON_STRICT_MODE_SQL)
        self._create_temporary_tables()
        self._session.run(SET_STRICT_MODE_SQL)
        self._session.insert_rows_in_batches(self.stage.insert_prefixes_by_alias(), rows())
        self.format_newly_inserted_keys()

    def _create_temporary_tables(self) -> None:
        try:
            self._session.run(*self.stage.create_temporary_tables_sql())
        except ServerError as error:
            if not self.stage.tables.work_around_error(error.code):
                raise
            self._session.run(self.stage.drop_temporary_tables_sql())
            self._create_temporary_tables()

    def compare_rows_with_binlog(self, *, locks: bool, limit: int) -> TableUndoReport:
        """Compare the table's current rows with the values that the transactions to undo wrote, decide which rows to
        restore or skip, and return the counts for the report.

        In a dry run (without `locks`) nothing is rolled back between calls, so a later call continues from the earlier
        result.
        """
        session, stage, lock = self._session, self.stage, " FOR UPDATE" if locks else ""

        def run(statements: Iterable[str]) -> None:
            for statement in statements:
                for part in [statement] if locks else stage.split_by_row_ranges(statement):
                    session.run(part)

        if locks or not self._is_compared:
            run(stage.mark_changed_rows_sql(lock))
            if not self.structure.key:
                self._scan_keyless_table(lock)
            run(stage.compute_restored_rows_sql(self.written_children))
        else:
            session.run(stage.remove_skipped_from_plan_sql())
        self._is_compared = True
        # A skipped row keeps its unique key, which can block another row's undo. Repeat until no more rows are skipped.
        for _ in range(_UNIQUE_KEY_PASSES_MAX):
            self.planned = {kind.decode(): n for kind, n in session.query_rows(stage.count_planned_rows_sql())}
            marking = list(stage.mark_unique_conflicts_sql(lock, inserts=INSERT in self.planned))
            if not marking:
                break
            run([*stage.store_key_checksums_sql(), *marking])
            if not session.run(stage.remove_skipped_from_plan_sql()):
                break
        else:
            raise UndoRefusedError(
                f"cannot decide which rows to undo: a long chain of rows of {self.structure.table} need each other's "
                "unique values, and another row has taken the first of these values"
            )
        self.fired = set(self.planned)
        self._marked = {mark: count for mark, count, *_ in session.query_rows(stage.count_skipped_rows_sql())}
        named = session.query_rows(stage.select_skipped_row_labels_sql(limit)) if self._marked else []
        reasons = (
            _SKIP_REASON_TEXTS
            if self.structure.key
            else _SKIP_REASON_TEXTS | {RowSkipReason.MOVED: _SKIP_REASON_TEXTS[RowSkipReason.CHANGED]}
        )
        ((written,),) = session.query_rows(stage.count_rewritten_rows_sql())
        written_keys = session.query_rows(stage.select_rewritten_row_labels_sql(limit)) if written else []
        inserts, deletes = self.planned.get(INSERT, 0), self.planned.get(CHANGE_KIND_DELETE, 0)
        return self.make_report(
            written_since=written,
            written_keys=[key for (key,) in written_keys],
            insert=inserts,
            delete=deletes,
            replaced=min(inserts, deletes, self.logged.keyless_update_count),
            update=self.planned.get(CHANGE_KIND_UPDATE, 0),
            changed=sum(count for mark, count in self._marked.items() if mark != RowSkipReason.UNDONE),
            undone=self._marked.get(RowSkipReason.UNDONE, 0),
            rows=[{"key": key, "reason": reasons[mark]} for mark, key in named],
        )

    def _scan_keyless_table(self, lock: str) -> None:
        """Find the rows that the undo must skip in a table without a unique key, which requires scanning the table.

        A dry run first tries the scan as a plain SELECT with a time limit, because MySQL cannot limit the time of
        INSERT ... SELECT.
        """
        queries = list(self.stage.keyless_scan_queries(lock))
        if not lock:
            found = [self._session.query_with_time_limit(f"{query} LIMIT 1") for query in queries]
            self.is_unscanned = None in found
            if self.is_unscanned or not any(found):
                return
        self._session.run(*(f"{self.stage.insert_prefix_sql('m')} {query}" for query in queries))

    def check_table_is_restorable(self, *, is_proven_undone: bool) -> None:
        """Raise UndoRefusedError if this table cannot be restored correctly whatever options the operator gives, for
        example because identical rows without a key cannot be told apart.

        `is_proven_undone` means that other tables show that the selected transactions have already been reverted.
        """
        table = self.structure.table
        if not self.structure.key and self._marked:
            if self.planned or self._marked.keys() != {RowSkipReason.UNDONE}:
                raise UndoRefusedError(
                    f"{table} has no usable key, so the rows to undo are ambiguous: some "
                    "have changed since, or equal others in the table"
                )
            if CHANGE_KIND_UPDATE not in self.logged.use.row_change_kinds and not is_proven_undone:
                raise UndoRefusedError(
                    f"{table} has no usable key, so it is ambiguous whether its rows need an undo: they look undone "
                    "already, but equal rows or later changes would look the same"
                )
        if self.logged.rows.is_entangled and self._session.query_rows(self.stage.detect_partial_key_swap_sql())[0][0]:
            raise UndoRefusedError(
                f"the undo cannot be exact: rows of {table} have taken each other's keys, and "
                "some of them have changed since the selected transactions"
            )
        if self.logged.rows.is_entangled and self.logged.added:
            raise UndoRefusedError(
                f"the undo cannot be exact: rows of {table} have taken each other's keys, and "
                "columns were added since the selected transactions"
            )
        if self.logged.rows.is_entangled and self._does_update_cascade():
            raise UndoRefusedError(
                f"the undo cannot be exact: rows of {table} have taken each other's keys, and a "
                "foreign key has cascaded those changes to child rows"
            )
        if CHANGE_KIND_UPDATE in self.planned and self.stage.restores_any_column(self.structure.key):
            self._check_triggers_mirror_key_changes()

    def _check_triggers_mirror_key_changes(self) -> None:
        """Raise UndoRefusedError if triggers maintain a copy of this table, but would not mirror the undo's changes to
        primary key values.

        The triggers of the online schema change tool LHM, for example, would leave a second row with the old key in the
        copy.
        """
        table, own = self.structure.table, self.structure.triggers
        for copy in triggers.find_trigger_filled_copies(table, own, ()):
            if not any(t.kind == CHANGE_KIND_UPDATE and t.may_write_to(copy) and t.reads_old_row for t in own):
                raise UndoRefusedError(
                    f"the triggers that copy {table} to {copy} do not follow changed keys",
                    hint=f"stop that schema change, drop its triggers and {copy}, and repeat the command",
                )

    def check_parent_keys_not_reassigned(self, *, changed: Collection[str]) -> None:
        """Raise UndoRefusedError if restored rows could refer to the wrong foreign key parent, because the parent
        table's keys were reassigned and the undo cannot revert all of that.

        `changed` names the tables in which the undo skips some rows.
        """
        for parent in self.logged.parents:
            if self.planned and parent.needs_parents_undone and str(parent.key.parent_table) in changed:
                raise UndoRefusedError(
                    f"restored rows of {self.structure.table} could get the wrong parent: keys of "
                    f"{parent.key.parent_table} have passed to other rows, and the undo would skip some of those "
                    "because they have changed since"
                )

    def find_foreign_key_conflicts(self, mark: RowSkipReason) -> set[int]:
        """After `revert_row_changes` has changed the table, return the undo's row numbers of the rows that violate a
        foreign key.

        If `mark` is NEEDED, find deleted rows that still have children. Otherwise find restored rows that have no
        parent.
        """
        if not (self.structure.key and self.planned):
            return set()
        if mark == RowSkipReason.NEEDED:
            keys = self.structure.foreign_keys_from_children if CHANGE_KIND_DELETE in self.planned else ()
            queries = map(self.stage.all_referenced_rows_sql, keys)
        else:
            queries = map(self.stage.select_all_orphans_sql, self.structure.foreign_keys_to_parents)
        return {number for query in queries for (number,) in self._session.query_rows(query)}

    def query_in_row_ranges(self, query: str) -> Iterator[tuple[Any, ...]]:
        """Run a query of a dry run over small ranges of rows, and yield its result rows. Short statements do not keep a
        concurrent ALTER TABLE waiting.
        """
        for part in self.stage.split_by_row_ranges(query):
            yield from self._session.query_rows(part)

    def mark_rows_as_skipped(self, numbers: Collection[int], mark: RowSkipReason) -> None:
        """Record in a temporary table that the undo must skip the rows with these row numbers, for the reason `mark`.

        Call this method outside a transaction, so that a rollback does not erase the entries.
        """
        rows = (("m", f"{number},{mark}") for number in numbers)
        self._session.insert_rows_in_batches({"m": self.stage.insert_prefix_sql("m")}, rows)

    def iter_skipped_rows(self) -> Iterator[dict[str, object]]:
        """Yield each row that the undo does not restore, with the reason and its values before and after the selected
        transactions.

        The values are decoded from the binlog again, because the temporary tables hold only some columns.
        """
        changes = enumerate(self.logged.iter_net_changes(lambda _: None))
        names = [column.name for column in self.logged.columns]

        def values(image: Sequence[str]) -> dict[str, str] | None:
            return {name: each for name, each in zip(names, image, strict=False) if each} or None

        for page in self._session.query_in_pages(self.stage.select_skipped_rows_sql(), "m.n"):
            for number, mark in page:
                change = next(each for at, each in changes if at == number)
                yield {
                    "table": str(self.structure.table),
                    "reason": _SKIP_REASON_TEXTS[mark],
                    "former": values(change.before_image),
                    "mistaken": values(change.after_image),
                }

    def count_rows(self) -> int:
        return int(self._session.query_rows(self.stage.count_rows())[0][0])

    def estimate_row_count(self) -> int:
        """Count the table's rows, or use the server's statistics if that takes too long."""
        session, table = self._session, self.structure.table
        found = session.query_with_time_limit(self.stage.count_rows()) or session.query_rows(
            "SELECT IFNULL(MAX(table_rows), 0) FROM information_schema.tables"
            " WHERE table_schema = %s AND table_name = %s",
            (table.schema, table.name),
        )
        return int(found[0][0])

    def skip_concurrently_written_rows(self) -> int:
        """During a dry run, stop considering the rows that other sessions have written since the dry run compared them,
        and return the number of those rows.
        """
        for statement in self.stage.skip_concurrently_written_rows_sql():
            self._session.run(*self.stage.split_by_row_ranges(statement))
        return self._session.run(self.stage.remove_skipped_from_plan_sql())

    def revert_row_changes(self, *, is_disturbed: bool) -> None:
        """Revert the changes in the real table: first delete, then update, then insert rows, so that unique values are
        freed before they are needed.

        `is_disturbed` means that triggers fired by the undo may already have made some of these changes.
        """
        if CHANGE_KIND_DELETE in self.planned:
            count = self._session.run(self.stage.delete_planned_rows_sql(CHANGE_KIND_DELETE))
            if count > self.planned[CHANGE_KIND_DELETE]:
                raise UndoRefusedError(
                    f"the undo would delete more rows of {self.structure.table} than were added by "
                    "the selected transactions"
                )
        if CHANGE_KIND_UPDATE in self.planned:
            self._update_restored_rows()
        if INSERT in self.planned:
            self._insert_restored_rows(is_disturbed=is_disturbed)

    def correct_trigger_changes(self) -> None:
        """Correct the rows whose restored values triggers have overwritten, as far as SQL allows.

        A session cannot disable triggers, so this method tries several workarounds in order.
        """
        session, stage = self._session, self.stage
        if not (self.planned and self.structure.key):
            return

        def update(among: Sequence[int]) -> Sequence[str]:
            return [stage.correct_overwritten_rows_sql(among)]

        def replace(among: Sequence[int]) -> Sequence[str]:
            return stage.delete_wrong_rows_sql(among), stage.insert_missing_rows_sql(among)

        # Delete and reinsert a row only if no DELETE or INSERT trigger writes other rows, because such a trigger would
        # treat the row as deleted and remove its related rows.
        may_replace = not (self._trigger_may_write_rows(CHANGE_KIND_DELETE) or self._trigger_may_write_rows(INSERT))
        for way in (update, replace) if may_replace else (update,):
            # Stop if all restored rows are correct. Also stop if a restored row is missing: a trigger may have given it
            # another key, and inserting it again would duplicate it.
            if not session.query_rows(stage.select_first_misrestored_row_sql()) or session.query_rows(
                f"{stage.select_missing_rows_sql()} LIMIT 1"
            ):
                return
            self._check_triggers_accepted(CHANGE_KIND_UPDATE)
            session.run(*way(()))
            for moment, numbers in self._group_rows_by_timestamp(stage.select_trigger_overwritten_rows_sql()):
                if moment:
                    session.run_at_timestamp(moment, *way(numbers))

    def _group_rows_by_timestamp(self, query: str) -> Iterator[tuple[Decimal, list[int]]]:
        """Run a query that returns (row number, Unix time) pairs, and yield each time with its row numbers, so that
        those rows can be written under one SET timestamp.

        Times outside the range of SET timestamp are grouped under 0.
        """
        for page in self._session.query_in_pages(query):
            groups: dict[Decimal, list[int]] = {}
            for number, moment in page:
                timestamp = Decimal(moment if 1 <= moment <= _SET_TIMESTAMP_MAX else 0)
                groups.setdefault(timestamp, []).append(number)
            yield from groups.items()

    def _find_trigger_set_time_column(self) -> int | None:
        """Return the index of a date or time column that is used to find rows and that an INSERT trigger may overwrite,
        or None.

        The undo must then insert under SET timestamp, because it could not find the row afterwards to correct the
        value.
        """
        columns = self.logged.columns
        for at in self.logged.key or range(len(columns)):
            if columns[at].type in DATE_TIME_COLUMN_TYPES and any(
                each.kind == INSERT and each.may_assign_column(columns[at].name) for each in self.structure.triggers
            ):
                return at
        return None

    def _trigger_may_write_rows(self, kind: str) -> bool:
        return not self.structure.are_triggers_visible or any(
            trigger.kind == kind and trigger.may_write_other_rows for trigger in self.structure.triggers
        )

    def _check_triggers_accepted(self, kind: str) -> None:
        if kind not in self.fired:
            self.fired.add(kind)
            self._permit()

    def _insert_restored_rows(self, *, is_disturbed: bool) -> None:
        session, stage = self._session, self.stage
        has_key = bool(self.structure.key)
        if is_disturbed and not has_key and not self._trigger_may_write_rows(CHANGE_KIND_DELETE):
            session.run(stage.delete_trigger_duplicates_sql())

        def insert(among: Sequence[int]) -> str:
            if is_disturbed and has_key:
                return stage.insert_missing_rows_sql(among)
            return stage.insert_planned_rows_sql(INSERT, among)

        if (stamped := self._find_trigger_set_time_column()) is not None:
            for moment, numbers in self._group_rows_by_timestamp(stage.select_insert_times_sql(stamped)):
                session.run_at_timestamp(moment, insert(numbers))
            return
        try:
            session.run(insert(()))
        except ServerError as error:
            has_trigger = any(trigger.kind == INSERT for trigger in self.structure.triggers)
            if not (error.code in DUPLICATE_KEY_ERROR_CODES and has_key and has_trigger):
                raise
            # The duplicate key error may come from an INSERT trigger that gives every row the same unique value. So
            # insert the rows one by one, and correct each before the next.
            self._check_triggers_accepted(CHANGE_KIND_UPDATE)
            for page in session.query_in_pages(stage.select_missing_rows_sql()):
                for row in page:
                    session.run(stage.insert_missing_rows_sql(row), stage.correct_overwritten_rows_sql(row))

    def _does_update_cascade(self) -> bool:
        return bool(find_on_update_cascade_keys(self.structure, self.logged.use.cascading_kinds, self.logged.updated))

    def _update_restored_rows(self) -> None:
        session, stage = self._session, self.stage
        if self._does_update_cascade():
            checks = "SET foreign_key_checks = "
            session.run(f"{checks}1", stage.update_planned_rows_sql(), f"{checks}0")
            return
        try:
            session.run(stage.update_planned_rows_sql())
        except ServerError as error:
            if error.code not in DUPLICATE_KEY_ERROR_CODES or any(
                trigger.may_write_other_rows for trigger in self.structure.triggers
            ):
                raise
            # The server checks uniqueness row by row, so an UPDATE cannot swap two unique values. Delete and insert the
            # rows instead.
            session.run(
                stage.delete_planned_rows_sql(CHANGE_KIND_UPDATE), stage.insert_planned_rows_sql(CHANGE_KIND_UPDATE)
            )

    def verify_restored_rows(self, *, is_disturbed: bool) -> None:
        """Check that the table's rows now have their former values, and that its foreign keys hold, since key checks
        were off during the undo. Raises UndoRefusedError otherwise.
        """
        if not self.planned:
            return
        stage, structure = self.stage, self.structure
        names = ", ".join(trigger.name for trigger in structure.triggers)
        cause = f"; see trigger {names}" if names else ""
        checks = [(stage.select_first_misrestored_row_sql(), f"would not have its former values{cause}")]
        if CHANGE_KIND_DELETE in self.planned and (is_disturbed or self.has_time_zone_dependent_column):
            what = (
                "would be deleted by the undo, but put there again by a trigger"
                if is_disturbed
                else "would not be removed by the undo, although the selected transactions inserted it"
            )
            checks.append((stage.select_row_not_deleted_by_undo_sql(), what))
        self.verify_copied_values()
        checks += [
            (stage.select_first_orphan_sql(key), f"would refer to a row that is gone: {key}")
            for key in structure.foreign_keys_to_parents
        ]
        checks += [
            (stage.first_referenced_row_sql(key), f"is referred to by rows that stay: {key}")
            for key in structure.foreign_keys_from_children
            if CHANGE_KIND_DELETE in self.planned or stage.restores_any_column(key.referenced_columns)
        ]
        self._refuse_if_any_row_found(checks)

    def verify_copied_values(self) -> None:
        what = "has a value that SQL cannot assign"
        self._refuse_if_any_row_found((query, what) for query in self.stage.miscopied_value_queries())

    def _refuse_if_any_row_found(self, checks: Iterable[tuple[str, str]]) -> None:
        for query, what in checks:
            if wrong := self._session.query_rows(query):
                raise UndoRefusedError(f"a row of {self.structure.table} ({wrong[0][0]}) {what}")
