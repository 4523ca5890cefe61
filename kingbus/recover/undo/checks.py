"""Decides whether `kingbus recover undo` can safely revert the selected transactions, and which warnings it reports."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain

from kingbus.base.errors import KingbusError
from kingbus.base.texts import escape_and_truncate, quote_sql_identifier
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.errors import ServerError
from kingbus.mysql.statements.statement import CHANGE_KIND_UPDATE, INSERT, QualifiedTableName
from kingbus.recover.mistakes.data_migrations import ACCEPT_DEPENDENT_CLI_FLAG, KEYS_FILE_SUFFIX, make_refusal
from kingbus.recover.mistakes.errors import UndoRefusedError
from kingbus.recover.mistakes.log.found import BinlogSearchResult, is_in_gtid_set
from kingbus.recover.undo import hazards, rights
from kingbus.recover.undo.plans import UndoOptions, UndoPlan
from kingbus.recover.undo.reports import TableUndoReport, UndoReport, format_row_count
from kingbus.recover.undo.session import Session
from kingbus.recover.undo.table_work import TableUndo


class UndoSafetyChecks:
    """The safety checks of an undo. The methods raise KingbusError to refuse the undo, and add warnings to
    the report.
    """

    def __init__(self, session: Session, options: UndoOptions, report: UndoReport, plan: UndoPlan) -> None:
        self._session = session
        self._options = options
        self._report = report
        self._plan = plan

    def check_target_server(self, found: Sequence[BinlogSearchResult], executed: GtidSet) -> None:
        session = self._session
        hint = "--target is the server that applications write to"
        for transaction in found:
            if not is_in_gtid_set(transaction, executed):
                raise KingbusError(f"{session.address} has not executed {transaction['gtid']}", hint=hint)
        read_only, logs, format_, server_id = session.query_rows(
            "SELECT @@read_only, @@log_bin AND @@sql_log_bin, @@binlog_format, @@server_id"
        )[0]
        wrong = ""
        if str(read_only) not in {"0", "OFF"}:
            wrong = "is read-only"
        elif not logs:
            wrong = "writes no binary log, so an undo would not replicate"
        elif found[-1]["server_id"] != server_id and (sources := session.list_replication_sources()):
            wrong = f"is set up as a replica of {sources[0]}, which would keep the mistake"
        if wrong:
            raise KingbusError(f"{session.address} {wrong}", hint=hint)
        if format_ != "ROW":
            try:
                session.run("SET SESSION binlog_format = ROW")
            except ServerError as error:
                if error.is_access_denied:
                    session.require_privileges(rights.SET_BINLOG_FORMAT_PRIVILEGES)
                error.hint = f"binlog_format is {format_}, and an undo must set it to ROW for itself"
                raise

    def collect_hazards(self) -> Iterable[hazards.UndoHazard]:
        yield from self._plan.log_hazards
        accepted = self._options.accepted_risk_options
        yield from hazards.find_data_migration_hazards(self._plan.suspected_migrations, accepted)
        unread = (work.logged.unreadable_table_reasons.items() for work in self._plan.tables)
        yield from hazards.find_unreadable_table_hazards(dict(chain.from_iterable(unread)))
        tables = [work.structure.table for work in self._plan.tables]
        for work in self._plan.tables:
            logged = work.logged
            yield from hazards.find_cascade_hazards(work.structure, logged.use.cascading_kinds, logged.updated, tables)
            yield from hazards.find_trigger_hazards(work.structure, work.fired, self._plan.shadow_tables)

    def find_row_doubts(self, tables: Sequence[TableUndoReport]) -> Iterator[hazards.UndoHazard]:
        """Yield the doubts that show only once the rows of all `tables` are known."""
        assert self._plan.schema_reader is not None
        grants = self._plan.schema_reader.grants
        for work, found in zip(self._plan.tables, tables, strict=True):
            if found.insert and (key := work.logged.rows.reused):
                yield hazards.make_doubt(
                    f"the undo restores deleted rows of {found.table} although other rows had "
                    f"their keys after the deletion, such as {escape_and_truncate(key, 100)}"
                )
            schema = QualifiedTableName(work.structure.table.schema, "")
            keys = (work.logged.places.keys() & key for key in work.structure.unique_keys)
            if not grants.has_privilege("SELECT", schema) and (
                work.logged.use.row_change_kinds != {CHANGE_KIND_UPDATE}
                or any(map(work.stage.restores_any_column, keys))
            ):
                yield hazards.make_doubt(
                    f"foreign keys may refer to {found.table} from tables that this user cannot see, which takes "
                    f"GRANT SELECT ON {quote_sql_identifier(schema.schema)}.*"
                )

    def list_unaccepted_hazards(self, tables: Sequence[TableUndoReport]) -> list[hazards.UndoHazard]:
        found = chain(self.collect_hazards(), self.find_row_doubts(tables))
        return [it for it in found if it.override_option not in self._options.accepted_risk_options]

    def collect_warnings(self) -> Iterable[str]:
        """Yield the accepted risks, and what follows from them. Each makes the result not exact."""
        report, accepted = self._report, self._options.accepted_risk_options
        found = chain(self.collect_hazards(), self.find_row_doubts(report.tables))
        last = [it.warning for it in self._plan.suspected_migrations[-1:]]
        for text in (it.text for it in found if it.override_option in accepted):
            yield text + KEYS_FILE_SUFFIX.format(report.backfill_file) if text in last else text
        if hazards.VALUES_ONLY_OPTION in accepted:
            yield (
                "later changes were not followed in the binlog, so the undo may change a newer row that has the same "
                "key and values; a dry run without --values-only lists such rows"
            )
        if report.rows_changed_since_count and report.planned_row_count and self._plan.triggers_may_write_rows:
            yield (
                "the undo skips some rows, but rows that triggers maintain, such as sums, are fully restored if they "
                "have not changed since; they may then not match the skipped rows"
            )
        if (
            self._plan.was_never_undone
            and not report.planned_row_count
            and any(table.undone for table in report.tables)
        ):
            yield (
                "the rows already have their former values, but the binlog shows no undo of "
                "these transactions, so other changes restored those values"
            )

    def refuse_if_unsafe(self) -> None:
        report, options = self._report, self._options
        if self._plan.undoes_latest_transactions:
            self._check_rows_unchanged()
        is_undone = not report.planned_row_count and any(
            work.structure.key and found.undone for work, found in zip(self._plan.tables, report.tables, strict=True)
        )
        changed = {found.table for found in report.tables if found.changed}
        for work in self._plan.tables:
            work.check_table_is_restorable(is_proven_undone=is_undone)
            work.check_parent_keys_not_reassigned(changed=changed)
        report.warnings += self.collect_warnings()
        against = self.list_unaccepted_hazards(report.tables)
        if report.rows_changed_since_count and not options.skips_changed_rows:
            text = f"{format_row_count(report.rows_changed_since_count)} changed since the mistake"
            if ties := sorted({tie for work in self._plan.tables for tie in work.foreign_key_skip_reasons}):
                text += f", counting those that {' or '.join(ties)}"
            against.append(
                hazards.UndoHazard(text, "--skip-changed", "skips the changed rows and undoes the other rows")
            )
            if any(work.has_rows_rewritten_later for work in self._plan.tables):
                against.append(hazards.REWRITTEN_ROWS_HAZARD)
        others = [it for it in against if it.override_option != ACCEPT_DEPENDENT_CLI_FLAG]
        if others != against:
            raise make_refusal(
                (it for it in self._plan.suspected_migrations if it.is_evidence),
                *(f"Also: {it.text} ({it.override_option} {it.option_effect})" for it in others),
            )
        _refuse_if_hazardous(against)
        self.check_hazards_accepted()

    def check_rows_added_by_triggers(self, work: TableUndo, count: int) -> None:
        table = work.structure.table
        if INSERT in work.planned:
            raise UndoRefusedError(
                f"rows of {table} would be there twice after the undo: it restores them, and "
                "triggers insert them again with other keys or values"
            )
        self._report.warnings.append(
            f"during the undo, triggers add {format_row_count(count)} to {table}, while the rows that the mistake "
            "added there are removed: check any totals that are computed from this table"
        )

    def check_hazards_accepted(self) -> None:
        """Refuse the undo if it has a risk (from triggers, cascades or later DDL) that the operator has not accepted
        with an option, and add a warning for each accepted risk.

        Call this method before any trigger can run.
        """
        options, warnings = self._options, self._report.warnings
        found = list(self.collect_hazards())
        _refuse_if_hazardous(
            [hazard for hazard in found if hazard.override_option not in options.accepted_risk_options]
        )
        listed = {it.warning for it in self._plan.suspected_migrations}
        texts = [hazard.text for hazard in found if hazard.text not in listed]
        if doubt := self.describe_rollback_risk():
            texts.append(f"rows that triggers write may not be rolled back, even if the undo is refused: {doubt}")
        warnings += [text for text in texts if text not in warnings]

    def describe_rollback_risk(self) -> str:
        assert self._plan.schema_reader is not None
        doubts = (
            self._plan.schema_reader.describe_trigger_rollback_risk(work.structure.table, work.fired)
            for work in self._plan.tables
            if work.triggers_may_write_other_rows
        )
        return next(filter(None, doubts), "")

    def _check_rows_unchanged(self) -> None:
        """When undoing a former source's last transactions, raise UndoRefusedError unless all rows are exactly as those
        transactions left them.

        No later transaction exists, so a row that already looks restored has either been lost or duplicates another
        row.
        """
        for work, found in zip(self._plan.tables, self._report.tables, strict=True):
            if found.undone or found.changed:
                raise UndoRefusedError(
                    f"rows of {found.table} are not as these transactions left them, so the "
                    "transactions cannot be undone exactly"
                    if work.structure.key
                    else f"{found.table} has no usable key, and some of the rows to undo equal "
                    "others in that table, so they cannot be told apart"
                )


def _refuse_if_hazardous(against: Sequence[hazards.UndoHazard]) -> None:
    if against:
        raise UndoRefusedError(
            "; ".join(h.text for h in against),
            hint="; ".join(dict.fromkeys(f"{h.override_option} {h.option_effect}" for h in against)),
        )
