"""Performs the first phase of `kingbus recover undo`: reads the transactions to revert from the relay's binlog, and the
definitions of their tables from the server. It also lists what has happened since the mistake, with what the running
source knows.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cache
from itertools import islice
from operator import attrgetter
from typing import IO, Final

from kingbus.base.errors import KingbusError
from kingbus.base.progress import ProgressBarUpdate, begin_progress_bar_phase
from kingbus.base.texts import escape_and_truncate, quote_sql_identifier
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.rows.definitions import ColumnDefinition
from kingbus.mysql.rows.errors import NotReproducibleInSqlError
from kingbus.mysql.rows.table_maps import decode_table_map
from kingbus.mysql.servers.foreign_keys import follow_cascades
from kingbus.mysql.statements.statement import CHANGE_KIND_DELETE, CHANGE_KIND_UPDATE, INSERT, QualifiedTableName
from kingbus.recover.mistakes.data_migrations import (
    DROPPED,
    RESTATED,
    WIDENED,
    DataMigrationFinder,
    SuspectedMigration,
    words_of,
)
from kingbus.recover.mistakes.errors import NoRowImagesError, UndoRefusedError
from kingbus.recover.mistakes.history import StoredBinlogApiClient, format_table_search_parameter, read_ddl_timeline
from kingbus.recover.mistakes.log.decoders import RowDecoderCache
from kingbus.recover.mistakes.log.former_keys import (
    ddl_drops_no_cascading_foreign_key,
    find_tables_replaced_by_rename,
    had_no_cascading_foreign_key,
    may_have_had_foreign_key,
    were_foreign_keys_added_after,
)
from kingbus.recover.mistakes.log.found import BinlogSearchResult, gtid_set_of_transactions, transaction_time
from kingbus.recover.mistakes.log.later_log import LaterChangeCollector
from kingbus.recover.mistakes.log.logged_tables import TableChangeDecoder
from kingbus.recover.mistakes.log.mistakes import UnwantedTransactions
from kingbus.recover.mistakes.table_structures import SchemaReader, TableStructure
from kingbus.recover.mistakes.values.agreement import parse_enum_members
from kingbus.recover.search.table_history import trace_column_changes
from kingbus.recover.undo import hazards, rights, triggers
from kingbus.recover.undo.checks import UndoSafetyChecks
from kingbus.recover.undo.former_definitions import (
    check_altered_columns_decodable,
    find_unconverted_columns,
    skip_undecodable_altered_columns,
)
from kingbus.recover.undo.plans import UndoOptions, UndoPlan
from kingbus.recover.undo.reports import UndoReport
from kingbus.recover.undo.session import Session
from kingbus.recover.undo.shadow_tables import ShadowTableDetector, find_originals_of_table_copies
from kingbus.recover.undo.swaps import check_online_schema_change_copies, check_renamed_table_not_copied
from kingbus.recover.undo.table_work import TableUndo

_SAMPLED_ROWS_MAX: Final = 500


class UndoPlanner:
    """Performs the first phase of `kingbus recover undo`: reads the selected transactions, later DDL and the table
    definitions, and fills in the undo's plan and report. No row is changed.
    """

    def __init__(self, session: Session, options: UndoOptions, report: UndoReport) -> None:
        self._session = session
        self._options = options
        self._report = report
        self.plan = UndoPlan()
        self.checks = UndoSafetyChecks(session, options, report, self.plan)

    def build_plan_from_relay(self, history: StoredBinlogApiClient, file: IO[bytes], bar: ProgressBarUpdate) -> None:
        """Download the transactions to undo, and the later changes to their tables, from the relay into the temporary
        `file`. Then read the tables' definitions from the server, and fill in the undo's plan.
        """
        try:
            self._read_plan_from_relay(history, file, bar)
        except NoRowImagesError as error:
            # The transactions have no row events. If a table is system-versioned, report that instead, because MariaDB
            # logs changes to transaction-versioned tables as statements whatever the binlog_format.
            catalogue = self._session.create_schema_reader()
            for table in error.tables:
                catalogue.check_not_system_versioned(table)
            raise

    def _read_plan_from_relay(self, history: StoredBinlogApiClient, file: IO[bytes], bar: ProgressBarUpdate) -> None:
        session, report = self._session, self._report
        executed = session.read_executed_gtids()
        lacking = history.wait_and_get_missing_gtids(executed, is_mariadb=session.is_mariadb)
        selected = history.find_selected_transactions(self._options.transaction_selection, report.selection, lacking)
        found = {transaction["gtid"]: transaction for transaction in selected}
        report.gtids = list(reversed(found))
        self.checks.check_target_server(list(found.values()), executed)
        ignores_case = bool(session.query_rows("SELECT @@lower_case_table_names")[0][0])
        timeline = read_ddl_timeline(history, selected, report.selection.tables, executed, ignores_case=ignores_case)
        mistake = UnwantedTransactions(file, timeline)
        size = sum(transaction["size"] for transaction in found.values())
        history.stream_transactions(
            list(found.values()), mistake, begin_progress_bar_phase(bar, "reading the log", size)
        )
        self.plan.undo_event_bytes = mistake.spool.size
        self._check_transactions_have_rows(found, mistake)
        catalogue = session.create_schema_reader()
        shadow_tables = ShadowTableDetector(mistake, catalogue, session.query_rows)
        report.notes += shadow_tables.exclude_shadow_tables()
        self.plan.shadow_tables = shadow_tables.shadows
        self._check_later_ddl_kept_rows(mistake)
        # Read the table definitions now, before the final binlog search for DDL. They are read again once the tables
        # are locked, so that no concurrent ALTER TABLE goes unnoticed.
        structures = self._read_undoable_table_definitions(catalogue, list(mistake.uses))
        journals = triggers.find_trigger_audit_tables(structures, mistake.uses)
        report.warnings += [
            f"the rows that the mistake added to {table} stay, since triggers add the opposite "
            "ones: check that its sums are as before the mistake"
            for table in sorted(journals, key=str)
        ]
        structures = [structure for structure in structures if structure.table not in journals]
        mistake.uses = {table: use for table, use in mistake.uses.items() if table not in journals}
        if "connection" not in self._options.transaction_selection.search_conditions:
            self.plan.originals = find_originals_of_table_copies(mistake, structures, catalogue, session.query_rows)
        searched, executed = executed, session.read_executed_gtids()
        lacking = lacking or history.wait_and_get_missing_gtids(executed, is_mariadb=session.is_mariadb)
        _check_no_recent_ddl(history, executed.subtract(searched), structures)
        self._record_dropped_key_hazards(mistake, structures, catalogue)
        unseen = timeline.unseen
        if lacking or unseen:
            unseen = unseen or f"the relay lacks {escape_and_truncate(str(lacking), 200)}"
            self._doubt(f"{unseen}, so later DDL and changes of keys may have gone unnoticed by this undo")
        later = LaterChangeCollector(mistake, structures)
        others = executed.subtract(gtid_set_of_transactions(selected))
        if hazards.VALUES_ONLY_OPTION not in self._options.accepted_risk_options:
            history.stream_later_transactions(found[report.gtids[-1]], later, bar)
            self.plan.is_table_written_later = lambda table: any(
                history.iter_transactions_after(
                    selected[0], others, page=1, table=format_table_search_parameter([table])
                )
            )
            later.mark_indirectly_written_tables(catalogue)
            later.is_whole = not unseen
            later.unread |= dict(_find_altered_parent_tables(structures, mistake))
        self.plan.total_event_bytes = mistake.spool.size
        self.plan.was_never_undone = later.is_certain_no_undo_ran_before
        for table, use in mistake.uses.items():
            steps = mistake.schema_history(table).steps
            known = [
                transaction_time(found[use.gtids[0]]).timestamp(),
                *(timeline.ddl[it.history_position].end_timestamp for it in steps),
            ]
            if self._is_table_created_after(table, max(known)):
                text = f"{table} was created or altered since, and the log does not show how"
                does = "goes on, if you know that its columns and their order are the same"
                self.plan.log_hazards.append(hazards.UndoHazard(text, hazards.ASSUME_UNALTERED_OPTION, does))
        decoders = self._add_tables_to_plan(catalogue, structures, later)
        for structure in structures:
            self._doubt(
                *check_renamed_table_not_copied(session, catalogue, structure, mistake.schema_history(structure.table))
            )
            check_altered_columns_decodable(session, structure, later, decoders)
        since = LaterChanges(session, self.plan, history, mistake, decoders, own=selected, others=others)
        self.plan.suspected_migrations = since.find()
        report.transactions_since, report.counted_all = since.count_transactions()
        report.is_provable = later.is_whole

    def plan_unreplicated_undo(self, mistake: UnwantedTransactions) -> None:
        """Prepare to undo a former source's last transactions (`mistake`), which never reached the relay and were read
        from that server's own binlog.
        """
        catalogue = self._session.create_schema_reader()
        structures = self._read_undoable_table_definitions(catalogue, list(mistake.uses))
        later = LaterChangeCollector(mistake, structures)
        later.is_whole = self.plan.undoes_latest_transactions = True
        self.plan.undo_event_bytes = self.plan.total_event_bytes = mistake.spool.size
        self._add_tables_to_plan(catalogue, structures, later)

    def _add_tables_to_plan(
        self, catalogue: SchemaReader, structures: Sequence[TableStructure], later: LaterChangeCollector
    ) -> RowDecoderCache:
        session, report, mistake = self._session, self._report, later.mistake
        self.plan.schema_reader = catalogue
        decoders = RowDecoderCache(
            _read_columns_by_table(catalogue, structures, later), mistake.timeline, is_mariadb=session.is_mariadb
        )
        for structure in structures:
            skip_undecodable_altered_columns(mistake, structure, decoders)
        for number, structure in enumerate(reversed(structures)):
            logged = TableChangeDecoder(later, structure, decoders, session.query_rows, self._options.limit)
            self.plan.tables.append(TableUndo(session, logged, number, self.checks.check_hazards_accepted))
            report.triggers += [
                f"trigger {trigger.name} on {trigger.kind.upper()} of {structure.table}"
                for trigger in structure.triggers
            ]
        keys = (
            key
            for structure in structures
            for key in (*structure.foreign_keys_from_children, *structure.foreign_keys_to_parents)
        )
        if not catalogue.grants.has_privilege("SELECT"):
            report.notes.append("only a user with SELECT ON *.* sees the foreign keys of all other schemas")
        report.cascades = sorted({str(key) for key in keys if key.may_change_child_rows})
        return decoders

    def _check_later_ddl_kept_rows(self, mistake: UnwantedTransactions) -> None:
        """Raise UndoRefusedError if a later DDL statement, such as TRUNCATE, may have changed the rows of a table that
        the undo must restore.
        """
        for use in mistake.uses.values():
            for point, name in use.names_by_ddl_position.items():
                if doubts := mistake.timeline.schema_history(name, point).row_change_reasons:
                    raise UndoRefusedError(f"{name} {doubts[0]}")

    def _record_dropped_key_hazards(
        self, mistake: UnwantedTransactions, structures: Sequence[TableStructure], catalogue: SchemaReader
    ) -> None:
        """Record a reason to refuse the undo if a DELETE may have cascaded through foreign keys that have since been
        dropped or replaced.

        Rows that a cascade deleted are not in the binlog, and the current foreign keys do not show such a cascade.
        """
        timeline = mistake.timeline
        uses = {table: use for table, use in mistake.uses.items() if CHANGE_KIND_DELETE in use.cascading_kinds}
        names = {name for table, use in uses.items() for name in (table, *use.names_by_ddl_position.values())}
        schemas = {name.schema for name in names}

        def may_be_child(table: QualifiedTableName | None) -> bool:
            return table is None or any(
                may_have_had_foreign_key(timeline, catalogue, table, structure)
                for structure in structures
                if structure.table in uses
            )

        for point, ddl in enumerate(timeline.ddl[timeline.start :], timeline.start):
            found = list(hazards.find_dropped_foreign_key_hazards(ddl.gtid, ddl.parsed_statement, schemas))
            if found and not ddl_drops_no_cascading_foreign_key(timeline, point, names):
                tables = () if ddl.parsed_statement.may_change_unlisted_tables else ddl.parsed_statement.tables
                if not tables or any(may_be_child(timeline.current_table_name(it, point)) for it in tables):
                    self.plan.log_hazards += found
        self.plan.log_hazards += [
            hazards.make_replaced_table_hazard(table)
            for table in find_tables_replaced_by_rename(timeline)
            if table.schema in schemas
            and not had_no_cascading_foreign_key(timeline, table, timeline.start, names)
            and may_be_child(table)
        ]
        for structure in structures:
            keys = [key for key in structure.foreign_keys_from_children if key.on_delete_rule]
            use = uses.get(structure.table)
            if keys and use and were_foreign_keys_added_after(timeline, max(use.names_by_ddl_position), keys):
                use.cascading_kinds.remove(CHANGE_KIND_DELETE)

    def _read_undoable_table_definitions(
        self, catalogue: SchemaReader, tables: Sequence[QualifiedTableName]
    ) -> list[TableStructure]:
        """Read the definitions of the `tables` to undo, omitting MariaDB sequences, and check that the MySQL user has
        the privileges to change those tables.
        """
        try:
            structures = list(filter(None, map(catalogue.read_undoable_table, tables)))
        except KingbusError:
            # Check the privileges before passing the error on, because a table that seems to be missing may only be
            # hidden from this user.
            self._session.require_privileges(rights.REQUIRED_UNDO_PRIVILEGES, tables)
            raise
        self._session.require_privileges(rights.REQUIRED_UNDO_PRIVILEGES, [structure.table for structure in structures])
        return structures

    def _check_transactions_have_rows(
        self, found: Mapping[str, BinlogSearchResult], mistake: UnwantedTransactions
    ) -> None:
        with_rows = {gtid for use in mistake.uses.values() for gtid in use.gtids}
        if empty := [gtid for gtid in found if gtid not in with_rows]:
            text = f"there are no rows in {escape_and_truncate(', '.join(empty), 200)}"
            hint = "for an XA transaction, use the GTID that `kingbus binlog find --table` shows"
            if not with_rows:
                raise KingbusError(text, hint=hint)
            self._doubt(f"{text} ({hint})")

    def _is_table_created_after(self, table: QualifiedTableName, moment: float) -> bool:
        """Tell whether information_schema shows that the table was created or rebuilt after the Unix time `moment`.

        This detects DDL that is missing from the binlog because it ran with sql_log_bin off.
        """
        return bool(
            self._session.query_rows(
                "SELECT 1 FROM information_schema.tables WHERE table_schema = %s"
                " AND table_name = %s AND UNIX_TIMESTAMP(create_time) > %s",
                (table.schema, table.name, moment + 1),
            )
        )

    def _doubt(self, *texts: str) -> None:
        self.plan.log_hazards += map(hazards.make_doubt, texts)


def _check_no_recent_ddl(history: StoredBinlogApiClient, newest: GtidSet, structures: Sequence[TableStructure]) -> None:
    """Raise KingbusError if the transactions `newest`, which committed while the undo was being prepared, have altered
    a table to undo or one of its parent tables.

    The table definitions that were read may then no longer match the DDL history that was read earlier.
    """
    tables = {structure.table for structure in structures}
    tables.update(key.parent_table for structure in structures for key in structure.foreign_keys_to_parents)
    for ddl in history.read_ddl_statements(history.find_ddl_in_gtid_set(newest), {each.schema for each in tables}):
        statement = ddl.parsed_statement
        if statement.may_drop_constraint or any(map(statement.may_run_ddl_on_table, tables)):
            raise KingbusError(
                f"a table was altered a moment ago: {escape_and_truncate(statement.text, 120)}",
                hint="repeat the command",
            )


def _find_altered_parent_tables(
    structures: Iterable[TableStructure], mistake: UnwantedTransactions
) -> Iterator[tuple[QualifiedTableName, str]]:
    """Yield the foreign key parent tables of the tables to undo that later DDL has created or may have changed without
    row events, each with the reason. The undo cannot track the keys of such parents.
    """
    timeline = mistake.timeline
    for key in (key for structure in structures for key in structure.foreign_keys_to_parents):
        point = mistake.uses[key.child_table].first_ddl_position
        name = timeline.former_table_name(key.parent_table, point)
        if name is None:
            yield key.parent_table, "the table was created after the transactions to undo"
        elif doubts := timeline.schema_history(name, point).row_change_reasons:
            yield key.parent_table, f"it {doubts[0]}"


def _read_columns_by_table(
    catalogue: SchemaReader, structures: Iterable[TableStructure], later: LaterChangeCollector
) -> dict[QualifiedTableName, Sequence[ColumnDefinition]]:
    """Return the column definitions of the tables to undo, and of their parent tables whose rows later transactions
    have changed.
    """
    columns = {structure.table: structure.columns for structure in structures}
    for table in filter(later.has_changes_of_table, later.tables.keys() - columns.keys()):
        try:
            columns[table] = catalogue.read_column_definitions(table)
        except NotReproducibleInSqlError as error:
            later.unread[table] = str(error)
    return columns


class LaterChanges:
    """The changes that the transactions `others` have made since the mistake `own`."""

    def __init__(
        self,
        session: Session,
        plan: UndoPlan,
        history: StoredBinlogApiClient,
        mistake: UnwantedTransactions,
        decoders: RowDecoderCache,
        *,
        own: Sequence[BinlogSearchResult],
        others: GtidSet,
    ) -> None:
        assert plan.schema_reader is not None
        self._session, self._catalogue, self._decoders = session, plan.schema_reader, decoders
        self._works = {work.structure.table: work for work in plan.tables}
        kept = find_unconverted_columns(session, decoders.timeline, {it.schema for it in self._works})
        self._finder: DataMigrationFinder = DataMigrationFinder(
            history=history,
            timeline=decoders.timeline,
            own=own,
            others=others,
            is_mariadb=session.is_mariadb,
            columns_of=self._columns_of,
            count_older=cache(self._count_older),
            proven=dict.fromkeys(kept, WIDENED) | dict(self._compare_definitions(mistake)),
        )
        kinds = {table: work.logged.use.cascading_kinds for table, work in self._works.items()}
        keys = follow_cascades(
            self._catalogue.foreign_keys,
            [table for table, some in kinds.items() if CHANGE_KIND_DELETE in some],
            lambda it: self._finder.mistaken(it).columns if CHANGE_KIND_UPDATE in kinds.get(it, ()) else (),
        )
        self._children = {key.child_table for key in keys}

    def count_transactions(self) -> tuple[int, bool]:
        return self._finder.count_transactions(self._children | self._works.keys())

    def find(self) -> list[SuspectedMigration]:
        finder = self._finder
        restored = {
            table: work.logged for table, work in self._works.items() if work.logged.use.row_change_kinds != {INSERT}
        }
        found = finder.find(self._children | self._works.keys(), self._children | restored.keys())
        for logged in restored.values():
            found += check_online_schema_change_copies(
                finder.history, self._session, logged, self._decoders, finder.others
            )
        return [
            replace(
                it, is_evidence=it.is_evidence and it.table in restored and self._has_met_damage(it, restored[it.table])
            )
            for it in found
        ]

    def _has_met_damage(self, found: SuspectedMigration, logged: TableChangeDecoder) -> bool:
        """Tell whether a data migration has missed the mistake's rows, or used its wrong values."""
        if CHANGE_KIND_DELETE in logged.use.row_change_kinds:
            return True
        damaged = set(self._finder.mistaken(found.table).columns)
        words = words_of(found.statement)
        if found.uses(damaged):
            return True
        if words and "where" not in words:
            return False
        known = damaged & logged.places.keys()
        if not (known and logged.key and found.columns[0] in logged.places):
            return not found.reached_all_rows
        # A value that was computed from the wrong values is equal wherever those are equal, and is not the same in the
        # whole table.
        table, column = found.table.sql, quote_sql_identifier(found.columns[0])
        rows = islice(logged.iter_row_changes(lambda _: None), _SAMPLED_ROWS_MAX)
        keys = ",".join(f"({','.join(after[at] for at in logged.key)})" for _, after in rows)
        groups = self._session.query_rows(
            f"SELECT COUNT(*), COUNT(DISTINCT {column}) FROM {table}"  # noqa: S608 - quoted names
            f" WHERE ({','.join(logged.columns[at].quoted for at in logged.key)}) IN ({keys})"
            f" GROUP BY {','.join(map(quote_sql_identifier, known))}"
        )
        if any(values > 1 for _, values in groups):
            return False
        varying = f"SELECT DISTINCT {column} FROM {table} LIMIT 2"  # noqa: S608 - quoted names
        return not found.reached_all_rows or (
            any(count > 1 for count, _ in groups) and len(self._session.query_with_time_limit(varying) or ()) > 1
        )

    def _count_older(self, table: QualifiedTableName) -> int | None:
        if table not in self._works:
            return None
        since = self._finder.later(table).kinds
        return self._works[table].estimate_row_count() - since[INSERT] + since[CHANGE_KIND_DELETE]

    def _columns_of(self, hit: BinlogSearchResult, logged: QualifiedTableName, table_map: bytes) -> Sequence[str]:
        timeline, is_mariadb = self._decoders.timeline, self._session.is_mariadb
        point = timeline.count_ddl_before_transaction(hit)
        table = timeline.current_table_name(logged, point) or logged
        try:
            columns = self._catalogue.read_column_definitions(table)
            decoders = RowDecoderCache({table: columns}, timeline, is_mariadb=is_mariadb)
            mapping = decoders.map_to_current_columns(table, table_map, point, self._decoders.only.get(table, ()))
        except KingbusError:
            return ()
        names = [each.name.lower() for each in columns]
        return [DROPPED if at is None else names[at] for at in mapping.places] if mapping else names

    def _compare_definitions(
        self, mistake: UnwantedTransactions
    ) -> Iterator[tuple[tuple[QualifiedTableName, str], str]]:
        """Yield the columns whose values, by the mistake's table maps, no ALTER has converted."""
        form = attrgetter("type", "is_unsigned", "is_nullable", "charset", "precision", "scale")
        for table, work in self._works.items():
            run = next(mistake.iter_row_event_groups(table))
            mapping = self._decoders.map_to_current_columns(
                table, run.table_map_event, run.ddl_position, self._decoders.only.get(table, ())
            )
            if mapping is None:
                continue
            mapped = decode_table_map(memoryview(run.table_map_event), is_mariadb=self._session.is_mariadb)
            traced = trace_column_changes(work.logged.ddl_history.steps)
            renamed = {it.new_name.lower() for it in traced if it.new_name != it.old_name}
            for at, then, logged in zip(mapping.places, mapping.logged_definitions, mapped.columns, strict=True):
                if at is None:
                    continue
                now = work.structure.columns[at]
                if now.type in {"enum", "set"}:
                    has_size = len(logged.members) == len(parse_enum_members(now))
                else:
                    has_size = then.max_length_bytes in {0, now.max_length_bytes}
                like = (
                    replace(then, precision=now.precision, scale=now.scale)
                    if now.type.endswith(("int", "date"))
                    else then
                )
                is_same = has_size and form(like) == form(now) and now.name.lower() not in renamed
                yield (table, now.name.lower()), RESTATED if is_same else WIDENED
