"""Runs `kingbus recover undo`: reads the transactions to revert, compares their rows with the current tables, restores
the rows, verifies the result, and commits everything in one transaction. `announce_undo` then tells the cluster's event
journal.

A dry run compares the rows without locking them, and predicts the outcome without changing the real tables.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from typing import Final

from kingbus.admin.api.client import AdminClient
from kingbus.base.api_types import AppliedUndo
from kingbus.base.errors import KingbusError
from kingbus.base.progress import ProgressBarUpdate, begin_progress_bar_phase
from kingbus.base.texts import escape_and_truncate
from kingbus.mysql.servers.errors import ServerError, ServerRefusedError
from kingbus.mysql.servers.identity import derive_server_identity
from kingbus.mysql.statements.statement import CHANGE_KIND_DELETE, INSERT
from kingbus.recover.mistakes.data_migrations import (
    ACCEPT_DEPENDENT_CLI_FLAG,
    ACCEPT_INEXACT_OPTION,
    KEYS_FILE_SUFFIX,
    list_rows_needing_backfill,
    write_rows_to_json_file,
)
from kingbus.recover.mistakes.errors import UndoRefusedError
from kingbus.recover.mistakes.log.later_log import UNDO_MARKER_SAVEPOINT_NAME
from kingbus.recover.mistakes.log.parent_keys import ParentKeyReuseDetector
from kingbus.recover.mistakes.programs import find_tables_in_program_writes
from kingbus.recover.mistakes.table_structures import Trigger
from kingbus.recover.mistakes.values.sessions import SET_NON_STRICT_MODE_SQL
from kingbus.recover.undo import triggers
from kingbus.recover.undo.hazards import RUN_TRIGGERS_OPTION
from kingbus.recover.undo.plans import UndoOptions
from kingbus.recover.undo.preparation import UndoPlanner
from kingbus.recover.undo.preview import DryRunConstraintChecker, preview_reinsertion
from kingbus.recover.undo.reports import TableUndoReport, UndoReport
from kingbus.recover.undo.session import (
    DEADLOCK_ERROR_CODE,
    DUPLICATE_KEY_ERROR_CODES,
    MISSING_PARENT_ERROR_CODES,
    Session,
)
from kingbus.recover.undo.shadow_tables import check_no_table_copy_undone
from kingbus.recover.undo.stages import (
    SET_SERVER_TIME_ZONE_SQL,
    SET_UTC_TIME_ZONE_SQL,
    RowSkipReason,
    count_orphan_rows_sql,
)
from kingbus.recover.undo.table_work import TableUndo

_DEADLOCK_ATTEMPTS_MAX: Final = 10
_FOREIGN_KEY_PASSES_MAX: Final = 20

REQUEST_SECONDS_MAX: Final = 5.0


@dataclass(eq=False, repr=False)
class TransactionUndoRunner:
    """Reverts the row changes of selected transactions on a database server, and records the results in `report`.

    Let `planner` fill in the plan before `run`. After an error the caller must close the session, which rolls back any
    changes.

    `before_commit` is called before COMMIT, once the report has all warnings.
    """

    session: Session
    options: UndoOptions
    report: UndoReport
    before_commit: Callable[[], None] = lambda: None

    def __post_init__(self) -> None:
        self.planner = UndoPlanner(self.session, self.options, self.report)
        self._plan, self._checks = self.planner.plan, self.planner.checks
        self._is_changed = False

    def run(self, bar: ProgressBarUpdate) -> None:
        """Revert the selected transactions, or only report the expected effects if this is a dry run."""
        report, migrations = self.report, self._plan.suspected_migrations
        # Write the file of restored rows that a later data migration missed before the undo begins, so that no row
        # locks are held while the file is written.
        if migrations:
            rows = (
                list_rows_needing_backfill(work.structure, migrations, work.logged.iter_rows_before_unwanted_changes())
                for work in self._plan.tables
            )
            report.backfill_file = write_rows_to_json_file("backfill", chain.from_iterable(rows))
        is_needed = False
        try:
            self._apply_or_preview_undo(bar)
            is_needed = bool(report.planned_row_count)
        finally:
            if report.backfill_file and not is_needed and report.applied is False:
                Path(report.backfill_file).unlink()
                suffix = KEYS_FILE_SUFFIX.format(report.backfill_file)
                report.warnings = [it.removesuffix(suffix) for it in report.warnings]
                report.backfill_file = None
        report.is_provable &= all(
            it.override_option in {ACCEPT_DEPENDENT_CLI_FLAG, ACCEPT_INEXACT_OPTION, RUN_TRIGGERS_OPTION}
            for it in self._checks.collect_hazards()
        )
        report.exact = not (report.warnings or report.rows_changed_since_count)

    def _apply_or_preview_undo(self, bar: ProgressBarUpdate) -> None:
        session, report, options = self.session, self.report, self.options
        # A dry run uses READ COMMITTED, because INSERT ... SELECT then reads a snapshot and does not lock the rows that
        # it reads.
        level = "REPEATABLE READ" if options.applies_changes else "READ COMMITTED"
        session.run(f"SET SESSION TRANSACTION ISOLATION LEVEL {level}")
        if self._try_reinserting_deleted_rows(bar):
            if options.applies_changes:
                self._commit_undo()
            else:
                self._check_definitions_unchanged()
                report.rows_to_lock = report.planned_row_count
            return
        advance = begin_progress_bar_phase(bar, "sending rows", self._plan.total_event_bytes)
        for work in self._plan.tables:
            work.load_row_images(advance)
            keys = work.structure.foreign_keys_from_children if work.has_replaced_rows else ()
            work.written_children = [key for key in keys if self._plan.is_table_written_later(key.child_table)]
        check_no_table_copy_undone(self._plan)
        # Turn strict SQL mode off if the rows have values that strict mode rejects, because those values must be
        # restored too. The result is verified later.
        if session.has_lax_values:
            session.run(SET_NON_STRICT_MODE_SQL)
        if not options.applies_changes:
            try:
                self._perform_dry_run(bar)
            except UndoRefusedError, ServerRefusedError:
                # Check for a concurrent ALTER TABLE before passing the error on, because the ALTER TABLE would be the
                # real cause.
                self._check_definitions_unchanged()
                raise
            self._check_definitions_unchanged()
            return
        warnings = list(report.warnings)
        for attempts_left in reversed(range(_DEADLOCK_ATTEMPTS_MAX)):
            report.tables, report.warnings, report.applied = [], list(warnings), False
            try:
                self._attempt_undo_transaction(bar)
            except ServerError as error:
                if error.code != DEADLOCK_ERROR_CODE or not attempts_left:
                    raise
                # Roll back after the deadlock and try again. The rollback also returns the temporary tables to their
                # loaded state.
                session.run("ROLLBACK")
            else:
                return

    def close(self) -> None:
        for parent in self._list_parent_key_trackers():
            parent.close()

    def _list_parent_key_trackers(self) -> list[ParentKeyReuseDetector]:
        return [parent for work in self._plan.tables for parent in work.logged.parents]

    def _perform_dry_run(self, bar: ProgressBarUpdate) -> None:
        """Predict which rows the undo would restore or skip, and which constraints it would violate, without changing
        the real tables.

        No transaction is begun, because it would hold the tables' metadata locks until it ends.
        """
        report, tables = self.report, self._plan.tables
        warnings = list(report.warnings)
        for generation in range(_FOREIGN_KEY_PASSES_MAX):
            report.tables, report.warnings = [], list(warnings)
            self._compare_all_tables(bar, locks=False)
            preview = DryRunConstraintChecker(self.session, tables, generation)
            if not preview.skip_foreign_key_conflicts():
                break
        else:
            raise UndoRefusedError(
                "cannot decide which rows to undo: a long chain of foreign keys leads to rows "
                "that have changed since the selected transactions"
            )
        preview.check_no_constraint_violated()
        report.unchecked += preview.unchecked
        report.rows_to_lock = sum(
            found.insert + found.delete + found.update + found.changed + found.undone
            if work.structure.key
            else found.insert + work.estimate_row_count()
            for work, found in zip(tables, report.tables, strict=True)
        )

    def _attempt_undo_transaction(self, bar: ProgressBarUpdate) -> None:
        report = self.report
        warnings = list(report.warnings)
        for generations_left in reversed(range(_FOREIGN_KEY_PASSES_MAX)):
            report.tables, report.warnings = [], list(warnings)
            self._begin_and_lock_tables()
            self._compare_all_tables(bar, locks=True)
            try:
                if report.planned_row_count:
                    self._change_and_verify_rows(bar)
                break
            except UndoRefusedError:
                if not (generations_left and self._skip_foreign_key_conflicts()):
                    raise
        # Save the rows that the undo skips, with their former values, to a JSON file before COMMIT. If the file cannot
        # be written, nothing is committed.
        if any(found.changed for found in report.tables):
            rows = chain.from_iterable(work.iter_skipped_rows() for work in self._plan.tables)
            report.skipped_file = write_rows_to_json_file("skipped", rows)
        if report.planned_row_count:
            self._commit_undo()

    def _skip_foreign_key_conflicts(self) -> bool:
        """After the undo's changes have violated a foreign key, roll back and exclude the offending rows: deleted rows
        that have gained children, and restored rows whose parent is gone.

        Return False, without a rollback, if no row can be excluded. Otherwise the caller must retry the undo, and
        excluding these rows may cause further violations.
        """
        if self._plan.undoes_latest_transactions or not self._is_changed or self._checks.describe_rollback_risk():
            return False
        # First exclude from the undo the parent rows that it would delete although child rows refer to them. Keeping
        # those parents may mean that restored child rows are not orphaned after all.
        for mark in (RowSkipReason.NEEDED, RowSkipReason.ORPHANED):
            tied = {work: work.find_foreign_key_conflicts(mark) for work in self._plan.tables}
            if any(tied.values()):
                self.session.run("ROLLBACK")
                for work, numbers in tied.items():
                    work.mark_rows_as_skipped(numbers, mark)
                return True
        return False

    def _compare_all_tables(self, bar: ProgressBarUpdate, *, locks: bool) -> None:
        bar(total=len(self._plan.tables) * (3 if locks else 1), completed=0)
        for work in _iterate_with_progress(bar, "comparing", self._plan.tables):
            self.report.tables.append(work.compare_rows_with_binlog(locks=locks, limit=self.options.limit))
        self.report.unchecked = [
            f"whether rows of {work.structure.table} have changed since or are undone already: it has "
            "no key, and a scan takes too long"
            for work in self._plan.tables
            if work.is_unscanned
        ]
        self._checks.refuse_if_unsafe()

    def _change_and_verify_rows(self, bar: ProgressBarUpdate) -> None:
        # Disable foreign key checks while restoring rows, because circular foreign keys allow no valid order of tables,
        # and the undo's statements must not cascade. The keys are verified afterwards.
        self.session.run("SET foreign_key_checks = 0")
        self._is_changed = False
        works = {work.structure.table: work for work in reversed(self._plan.tables)}
        structures = triggers.sort_tables_by_trigger_writes([work.structure for work in works.values()])
        ordered = [works[structure.table] for structure in structures]
        fired = [t for w in ordered for t in w.structure.triggers if t.kind in w.fired and t.may_write_other_rows]
        rows_max = {
            work: work.count_rows() + work.planned.get(INSERT, 0) - work.planned.get(CHANGE_KIND_DELETE, 0)
            for work in ordered
            if self._triggers_may_add_rows(work, fired)
        }
        assert self._plan.schema_reader is not None
        keys = triggers.find_keys_triggers_may_violate(self._plan.schema_reader.foreign_keys, fired)
        orphans = {key: self.session.query_rows(count_orphan_rows_sql(key))[0][0] for key in keys}
        self._apply_row_changes(ordered, bar)
        self._is_changed = True
        for work in _iterate_with_progress(bar, "verifying", ordered):
            work.verify_restored_rows(is_disturbed=self._plan.triggers_may_write_rows)
            if work in rows_max and (more := work.count_rows() - rows_max[work]) > 0:
                self._checks.check_rows_added_by_triggers(work, more)
        for key, count in orphans.items():
            if self.session.query_rows(count_orphan_rows_sql(key))[0][0] > count:
                raise UndoRefusedError(
                    f"the triggers that the undo fires would leave child rows without their parent: {key}"
                )

    def _apply_row_changes(self, ordered: Sequence[TableUndo], bar: ProgressBarUpdate) -> None:
        # Switch from UTC to the server's time zone while restoring rows, because triggers and generated columns may
        # depend on the local date.
        if self._plan.triggers_may_write_rows or any(work.has_time_zone_dependent_column for work in ordered):
            self.session.run(SET_SERVER_TIME_ZONE_SQL)
        try:
            for work in _iterate_with_progress(bar, "undoing", ordered):
                work.revert_row_changes(is_disturbed=self._plan.triggers_may_write_rows)
                if work.structure.triggers or self._plan.triggers_may_write_rows:
                    work.correct_trigger_changes()
            # Repair the restored rows of all tables once more, because a trigger of a table that was undone later may
            # have overwritten them.
            if self._plan.triggers_may_write_rows:
                for work in ordered:
                    work.correct_trigger_changes()
        finally:
            self.session.run(SET_UTC_TIME_ZONE_SQL)

    def _triggers_may_add_rows(self, work: TableUndo, fired: Sequence[Trigger]) -> bool:
        """Tell whether triggers may insert extra rows into a table in which the undo inserts or deletes."""
        if not (self._plan.triggers_may_write_rows and work.planned.keys() & {INSERT, CHANGE_KIND_DELETE}):
            return False
        table = work.structure.table
        return (not work.structure.key and {INSERT, CHANGE_KIND_DELETE} <= work.planned.keys()) or any(
            each not in work.structure.triggers
            and (each.may_write_to(table) or find_tables_in_program_writes(each.body, table.schema) is None)
            for each in fired
        )

    def _begin_and_lock_tables(self) -> None:
        """Begin the transaction, and take metadata locks that block DDL on the tables."""
        session = self.session
        session.run("BEGIN")
        for work in self._plan.tables:
            session.query_rows(
                f"SELECT 1 FROM {work.structure.table.sql} LIMIT 0 FOR UPDATE"  # noqa: S608
            )
        self._check_definitions_unchanged()

    def _check_definitions_unchanged(self) -> None:
        catalogue = self.session.create_schema_reader()
        for work in self._plan.tables:
            if catalogue.read_undoable_table(work.structure.table) != work.structure:
                raise KingbusError(f"{work.structure.table} was altered a moment ago", hint="repeat the command")

    def _try_reinserting_deleted_rows(self, bar: ProgressBarUpdate) -> bool:
        """Try the fast path, which undoes a plain DELETE by inserting the deleted rows without comparing them first,
        and return whether that worked. A dry run uses temporary copies.

        If it did not, the caller runs the full comparison, which reports the obstacle.
        """
        if not all(work.can_reinsert_without_comparing for work in self._plan.tables):
            return False
        advance = begin_progress_bar_phase(bar, "following rows", self._plan.total_event_bytes)
        if any(work.may_rows_be_deleted_again(advance) for work in self._plan.tables):
            return False
        if not all(
            hazard.override_option in self.options.accepted_risk_options for hazard in self._checks.collect_hazards()
        ):
            return False
        for work in self._plan.tables:
            work.format_newly_inserted_keys()
        if not self.options.applies_changes:
            advance = begin_progress_bar_phase(bar, "comparing", self._plan.undo_event_bytes)
            found = preview_reinsertion(self.session, self._plan.tables, advance)
            return found is not None and self._accept_reinsertion(found)
        self._begin_and_lock_tables()
        advance = begin_progress_bar_phase(bar, "undoing", self._plan.undo_event_bytes)
        try:
            tables = [work.reinsert_deleted_rows(advance) for work in self._plan.tables]
        except ServerError as error:
            if error.code not in {*DUPLICATE_KEY_ERROR_CODES, *MISSING_PARENT_ERROR_CODES, DEADLOCK_ERROR_CODE}:
                raise
        else:
            if self._accept_reinsertion(tables):
                return True
        self.session.run("ROLLBACK")
        return False

    def _accept_reinsertion(self, tables: list[TableUndoReport]) -> bool:
        """Report the fast path's result, or return False if a value or a parent is in doubt."""
        parents = self._list_parent_key_trackers()
        is_in_doubt = any(p.is_in_doubt or p.unread for p in parents)
        if self.session.warnings or is_in_doubt or self._checks.list_unaccepted_hazards(tables):
            return False
        self.report.tables = tables
        self.report.warnings += self._checks.collect_warnings()
        return True

    def _commit_undo(self) -> None:
        self.session.run(*self.options.extra_statements, f"SAVEPOINT `{UNDO_MARKER_SAVEPOINT_NAME}`")
        self.before_commit()
        self.report.applied = None
        self.session.run("COMMIT")
        self.report.applied = True


def _iterate_with_progress(bar: ProgressBarUpdate, verb: str, tables: Sequence[TableUndo]) -> Iterable[TableUndo]:
    for work in tables:
        bar(description=f"{verb} {work.structure.table}")
        yield work
        bar(advance=1)


def announce_undo(api: AdminClient, channel: str, session: Session, report: UndoReport) -> str:
    """Report a committed undo. Return a note if that fails, because the undo stands anyway."""
    tables = (each.table for each in report.tables if each.insert or each.delete or each.update)
    ends = dict.fromkeys(report.gtids[-1:] + report.gtids[:1])
    body: AppliedUndo = {
        "address": report.target,
        "transactions": len(report.gtids),
        "gtids": escape_and_truncate(" ... ".join(ends), 150),
        "tables": escape_and_truncate(", ".join(tables), 150),
        "rows": report.planned_row_count,
        "skipped": report.rows_changed_since_count,
    }
    with suppress(KingbusError):
        column = "''" if session.is_mariadb else "@@server_uuid"
        uuid, server_id = session.query_rows(f"SELECT {column}, @@server_id")[0]
        body["identity"] = derive_server_identity(uuid, server_id)
    try:
        api.post_events_undo(body, channel=channel, seconds=REQUEST_SECONDS_MAX)
    except KingbusError as error:
        return f"the undo is committed, but `kingbus events` may not show it: {error}"
    return ""
