"""Verifies a point-in-time recovery by comparing the restored server's data with its backup and with the binlog, and
collects warnings for the operator.
"""

import sqlite3
from collections.abc import Callable
from dataclasses import replace

from kingbus.archive.backup_contents import BackupContents
from kingbus.base.api_types import RecoveryPlanData
from kingbus.base.errors import KingbusError, UnacceptedRiskError
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.errors import ServerError
from kingbus.mysql.statements.statement import ALL_TABLES, QualifiedTableName
from kingbus.recover.mistakes.data_migrations import ACCEPT_INEXACT_OPTION, KEYS_FILE_SUFFIX, make_refusal
from kingbus.recover.mistakes.log.found import BinlogSearchResult, is_logged_after
from kingbus.recover.plan.dependence import INDIRECT_STATEMENT_KIND
from kingbus.recover.plan.roll_forward import find_missing_gtids
from kingbus.recover.run import checks, mistakes, samples, warnings
from kingbus.recover.run.migrations import (
    MigrationFindings,
    find_migrations_affected_by_skipping,
    gtids_up_to_recovery_target,
)
from kingbus.recover.run.planning import RecoveryPlanner
from kingbus.recover.run.samples import RowSampleResult, require_sampled_rows_match_gtids
from kingbus.recover.run.target_status import RestoredServerError, RestoredServerStatus
from kingbus.recover.search.question import transactions


class RecoveryVerifier:
    """Checks the restored server's data before and after `kingbus recover run`, and collects warnings for the final
    summary.

    All methods block. The callback `report` prints messages for the operator.
    """

    def __init__(self, planner: RecoveryPlanner, report: Callable[[str], None]) -> None:
        self._history, self._target, self._options = planner.history, planner.target, planner.options
        self._planner = planner
        self._report = report
        self.migrations = MigrationFindings()
        self.is_compared = False
        """Whether the restored server's tables and row counts have been checked against the SQL dump file from which it
        was restored.
        """
        self.at_start = self.at_end = self.of_mistake = RowSampleResult()
        """The results of comparing the server's rows with the binlog: before the recovery, after the recovery, and for
        the rows that the unwanted transactions changed.
        """
        self.backfill_file: str | None = None
        """The path of a file with the keys of the recovered rows that a later data migration missed, so that the
        operator can migrate those rows by hand. None if no such file was written.
        """
        self.warnings: list[str] = []
        """Warnings for the operator about how the recovered data may differ from the source's data at the recovery's
        target point in time.
        """
        self._doubts: list[str] = []

    def report_and_keep_warnings(self, *texts: str, is_accepted: bool = False) -> None:
        """Keep warnings for the summary. `is_accepted` says that an option of their own has accepted them.

        Accepted warnings are printed at once, while the operator can still stop the recovery.
        """
        for text in texts:
            self.warnings.append(text)
            if is_accepted or self._options.accepts_inexact_result:
                self._report(text)
            else:
                self._doubts.append(text)

    def refuse_if_in_doubt(self, plan: RecoveryPlanData) -> None:
        """Raise UnacceptedRiskError if the result is known to be in doubt. Call this before the server is changed."""
        backup, left_out = self._options.backup, self._planner.left_out
        if backup is not None and backup.may_contain_later_changes:
            unwanted = left_out.union(transactions(self._options.recovery_target.get("before") or ""))
            first = mistakes.find_oldest_transactions(self._history, unwanted)
            time = (first[0] if first else plan)["time"]
            self.report_and_keep_warnings(*warnings.inconsistent_dump_warnings(backup, time))
        if not self._planner.is_left_out:
            self.report_and_keep_warnings(warnings.skipped_gtids_in_backup_warning(left_out))
        if self._doubts:
            risk = f"the result may not be exact: {'; '.join(self._doubts)}"
            raise UnacceptedRiskError(risk, option=ACCEPT_INEXACT_OPTION)

    def require_server_matches_backup(
        self, status: RestoredServerStatus, named: BackupContents, backup: GtidSet, *, resets: bool
    ) -> None:
        """Raise RestoredServerError unless the restored server has the schemas, tables, row counts and stored programs
        of the backup `named`.

        If the recovery will reset the server's binlog (`resets`), also check that the reset deletes nothing but the
        loading of the backup.
        """
        target, holds_dump = self._target, False
        tables = target.list_user_tables() if named.tables or named.schemas else set()
        checks.require_backup_schemas_exist(named.schemas, {table.schema for table in tables}, backup)
        if named.tables:
            names = checks.match_dumped_table_names(named.tables, tables)
            checks.require_dumped_tables_exist(named.tables, names, backup)
            for table, rows in named.tables.items():
                if rows is not None:
                    checks.require_row_count_matches_dump(table, rows, target.count_rows(names[table]), backup)
            for kind, count in named.stored_program_counts.items():
                checks.require_all_dumped_stored_programs(kind, count, target.count_stored_programs(kind), backup)
            self.is_compared, holds_dump = True, len(names) == len(tables)
        if not resets:
            return
        own = status.locally_written_gtids
        is_untouched = not holds_dump and target.gtids_changed_no_user_data(own, status.executed)
        if not checks.may_reset_binlog(status, backup, holds_dump=holds_dump, is_untouched=is_untouched):
            self.report_and_keep_warnings(
                checks.require_gtid_discard_confirmed(status, self._options.discardable_gtids), is_accepted=True
            )
        elif checks.is_server_older_than_backup(status, backup) and not holds_dump:
            self.report_and_keep_warnings(warnings.older_backup_warning(status.executed.subtract(own)))

    def reject_migrations_broken_by_skipping(self, plan: RecoveryPlanData) -> None:
        """Check the schema changes and backfills that ran after the transactions which the recovery skips.

        Raise KingbusError if such a migration may miss or damage the rows that skipping those transactions preserves.
        With `--accept-dependent`, only warn.
        """
        self.migrations = find_migrations_affected_by_skipping(
            self._history, self._target, plan, self._planner.left_out, self._planner.is_table_recovered
        )
        for found, hint in (
            (self.migrations.lossy_type_changes, "to apply it: --accept-dependent. To end there instead: --before {}"),
            (
                self.migrations.not_null_conflicts,
                (
                    "end at --before {}. To go on from there, replace the NULLs on the server "
                    "after SET sql_log_bin=0, and repeat this with that end as --backup-gtids"
                ),
            ),
        ):
            for gtid, doubt in found:
                if not self._options.accepts_dependent_changes:
                    raise RestoredServerError(doubt, hint=hint.format(gtid))
                self.report_and_keep_warnings(doubt, is_accepted=True)
        listed = self.migrations.data_migrations
        against = [it for it in listed if it.is_evidence]
        if against and not self._options.accepts_dependent_changes:
            raise make_refusal(against, f"To end at that transaction instead: --before {against[0].gtid}")
        self.report_and_keep_warnings(
            *(it.warning for it in listed), is_accepted=self._options.accepts_dependent_changes
        )

    @property
    def is_proven(self) -> bool:
        """Whether the mistake's rows were compared, and only the list of later changes warns."""
        is_clear = len(self.warnings) == len(self.migrations.data_migrations)
        return is_clear and self.of_mistake.compared_row_count > 0

    def compare_sample_rows_before_recovery(
        self, status: RestoredServerStatus, plan: RecoveryPlanData, *, start: GtidSet, backup: GtidSet
    ) -> None:
        if not start:
            return
        sample = self.at_start = self._compare_sample_rows(plan, start)
        is_resumed = checks.has_interrupted_recovery(status)
        # Refuse a server whose rows contradict its GTID set, except when resuming an interrupted recovery (the operator
        # may have repaired rows by hand) or when the backup has changes that a failover skipped.
        if not (is_resumed or plan.get("left_out_in_backup")):
            require_sampled_rows_match_gtids(sample, status, start, backup)
        if sample.differ:
            self.report_and_keep_warnings(f"before the recovery applied any transaction, {sample.difference_summary}")
        elif find_missing_gtids(backup, start) and not (is_resumed or sample.rows_from_executed_gtids):
            self.report_and_keep_warnings(
                "the restored server's GTID set has more transactions than its backup, and the sampled rows do not "
                "show whether an earlier recovery applied them or the backup was loaded again afterwards"
            )

    def warn_of_emptied_tables(self, status: RestoredServerStatus, start: GtidSet) -> bool:
        """Warn about tables that a physical backup leaves empty: MEMORY tables, and non-InnoDB tables after CLONE.
        Return whether the server has GTIDs of its own after its MEMORY tables were opened.

        A server logs a transaction of its own when it first opens a MEMORY table. The tables are opened now so that
        this does not happen in the middle of the recovery.
        """
        in_memory, uncloned = (self._target.list_empty_tables(status.memory_tables), list[QualifiedTableName]())
        # Look for tables that CLONE left empty only on MySQL 8.0.17 and later, because earlier versions have no CLONE.
        if checks.has_complete_gtid_executed_table(status):
            uncloned = self._target.list_empty_tables(status.tables_clone_leaves_empty)
        # Only physical backups from tools other than CLONE list their schemas. If this backup has such a list, CLONE
        # cannot be the reason for empty tables.
        is_other = self._options.backup is not None and bool(self._options.backup.schemas)
        may_be_clone = status.was_copied_by_clone_plugin or (
            len(uncloned) == len(status.tables_clone_leaves_empty) and not is_other
        )
        for empty, why in (
            (in_memory, "a MEMORY table is empty when a server starts"),
            (
                uncloned if may_be_clone else [],
                "CLONE copies only the rows of InnoDB tables, and may have made this server",
            ),
        ):
            if start and not self.is_compared:
                listed = list(filter(self._planner.is_table_recovered, empty))
                self.report_and_keep_warnings(*warnings.emptied_table_warnings(listed, why))
        if not status.memory_tables:
            return False
        return bool(replace(status, executed=self._target.read_executed_gtids()).locally_written_gtids)

    def verify_data_after_recovery(self, plan: RecoveryPlanData, start: GtidSet) -> None:
        """Check the restored server's data once it has reached the recovery's target, and collect warnings about any
        differences from the binlog.
        """
        self._warn_of_unlogged_effects_and_xa(plan)
        if find_missing_gtids(start, GtidSet.parse(plan["end"])):
            self._compare_sample_rows_after_recovery(plan)
        self._verify_unwanted_changes_absent(plan)
        if start and not self.at_start.compared_row_count:
            self._report(warnings.NO_ROWS_COMPARED_NOTE)

    def _warn_of_unlogged_effects_and_xa(self, plan: RecoveryPlanData) -> None:
        """Query the recovered server, and warn if the skipped transactions may have had unlogged effects through
        foreign keys, triggers or views, or if XA transactions are left prepared.
        """
        try:
            if changes := plan.get("left_out_tables"):
                children = checks.tables_possibly_changed_by_cascades(
                    changes, self._target.list_child_modifying_foreign_keys()
                )
                self.warnings += warnings.foreign_key_cascade_warnings(children)
                indirect = self._target.list_views_and_trigger_tables() if INDIRECT_STATEMENT_KIND in changes else set()
                self.warnings += warnings.indirect_write_warnings(changes.get(INDIRECT_STATEMENT_KIND, ()), indirect)
        except ServerError as error:
            self.warnings.append(f"the check for unlogged effects of foreign keys, triggers and views failed: {error}")
        try:
            self.warnings += warnings.prepared_xa_warnings(self._target.list_prepared_xa_ids())
        except ServerError as error:
            self.warnings.append(f"the check for prepared XA transactions failed: {error}")

    def _verify_unwanted_changes_absent(self, plan: RecoveryPlanData) -> None:
        """Verify that the restored server has applied neither the skipped transactions nor the transaction named by
        `--before`, by looking up the rows that those transactions changed. Any doubt is added to `warnings`.
        """
        following = self._options.recovery_target.get("before") or ""
        self._target.clear_definition_cache()
        left_out = self._planner.left_out
        check = mistakes.RecoveredRowsCheck(
            self._history,
            self._target,
            self._planner.is_table_recovered,
            has_backup=bool(plan["from"]),
            precedes=self._is_backup_older_than,
        )
        if left_out or (following and plan["from"]):
            self._report(
                "checking the restored server's rows to verify that the unwanted transactions were not applied"
            )
        try:
            # Compare rows with the transaction named by `--before` only if the recovery skipped no other transactions.
            # After skipping, the server's rows differ from the binlog's on purpose.
            self.warnings += check.warn_if_stop_transaction_applied(transactions(following), compares_rows=not left_out)
            if left_out:
                applied = gtids_up_to_recovery_target(self._history, plan).subtract(left_out)
                self.warnings += check.check_skipped_transactions(left_out, applied, self.migrations)
                self.backfill_file = check.backfill_file
                if check.backfill_file:
                    last = self.warnings.index(self.migrations.data_migrations[-1].warning)
                    self.warnings[last] += KEYS_FILE_SUFFIX.format(check.backfill_file)
            self.of_mistake = RowSampleResult(
                compared_row_count=check.rows.total(), compared_table_count=len(check.rows)
            )
        except (KingbusError, OSError, sqlite3.Error) as error:
            self.warnings.append(f"could not verify that the restored server lacks the unwanted transactions: {error}")

    def _is_backup_older_than(self, transaction: BinlogSearchResult) -> bool:
        """Return whether the backup is known to be older than `transaction`. The evidence is either the backup file
        itself, if one with a write time was given, or the rows sampled before the recovery began.
        """
        backup, unapplied = self._options.backup, self.at_start.first_unapplied_transaction
        has_file = backup is not None and bool(backup.file_modified_at)
        return has_file or (unapplied is not None and not is_logged_after(unapplied, transaction))

    def _compare_sample_rows(self, plan: RecoveryPlanData, at: GtidSet) -> RowSampleResult:
        """Compare a sample of the restored server's rows with the values that the binlog shows for them at the GTID set
        `at`.

        Tables that skipped transactions have changed are not compared, since they differ from the source's tables on
        purpose.
        """
        has_left_out = find_missing_gtids(at, self._planner.left_out) != self._planner.left_out
        changes = plan["left_out_tables"].values() if has_left_out else ()
        spared = {name.casefold() for names in changes for name in names}

        def is_wanted(table: QualifiedTableName) -> bool:
            names = (table, QualifiedTableName(table.schema, ALL_TABLES), QualifiedTableName(ALL_TABLES, ALL_TABLES))
            return self._planner.is_table_recovered(table) and spared.isdisjoint(str(name).casefold() for name in names)

        self._target.clear_definition_cache()
        try:
            return samples.compare_sample_with_binlog(self._history, self._target, plan, at, is_wanted)
        except KingbusError as error:
            self.report_and_keep_warnings(
                f"the server's rows could not be compared with the log to verify the recovery: {error}"
            )
            return RowSampleResult()

    def _compare_sample_rows_after_recovery(self, plan: RecoveryPlanData) -> None:
        """After the recovery, warn if sampled rows of the restored server differ from the values that the binlog shows
        for the recovery's end point.

        The first changes after that point are usually the unwanted transactions, so this also reveals a backup that
        already contained them.
        """
        self.at_end = self._compare_sample_rows(plan, GtidSet.parse(plan["end"]))
        if self.at_end.differ:
            self.warnings.append(f"at the end, {self.at_end.difference_summary}")
