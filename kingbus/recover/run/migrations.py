"""For a recovery that skips transactions (`--without`), finds the later schema changes and backfills of the tables that
those transactions changed. One such change can stop a recovery: a skipped transaction had removed NULL values from a
column, and a later ALTER TABLE makes that column NOT NULL.

The relay does not know table definitions, and a recovery does not log in to the source. Definitions are read from the
restored server, which also knows the tables that were created before the stored binlog begins. That server and the log
also show which tables the skipped transactions reached, and how many rows they left there.
"""

import math
import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cache, partial
from itertools import chain, takewhile
from typing import Final

from kingbus.base.api_types import RecoveryPlanData
from kingbus.base.texts import escape_and_truncate
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import EVENT_TYPE_OFFSET
from kingbus.mysql.binlog.mariadb_gtid import MARIADB
from kingbus.mysql.rows.definitions import ColumnDefinition
from kingbus.mysql.rows.layout import CHANGE_KIND_BY_ROW_EVENT_TYPE
from kingbus.mysql.rows.table_maps import decode_table_map
from kingbus.mysql.servers.foreign_keys import ForeignKey, follow_cascades
from kingbus.mysql.statements.alterations import analyze_ddl_effects
from kingbus.mysql.statements.statement import (
    CHANGE_KIND_DDL,
    CHANGE_KIND_DELETE,
    CHANGE_KIND_UPDATE,
    INSERT,
    QualifiedTableName,
    parse_statement_text,
)
from kingbus.recover.mistakes.columns.former_types import describe_conversion
from kingbus.recover.mistakes.data_migrations import DataMigrationFinder, SuspectedMigration
from kingbus.recover.mistakes.finding import SelectionSummary
from kingbus.recover.mistakes.history import StoredBinlogApiClient, format_table_search_parameter, read_ddl_timeline
from kingbus.recover.mistakes.log.found import BinlogSearchResult, is_in_gtid_set, is_logged_after
from kingbus.recover.mistakes.log.timeline import DdlTimeline, LoggedDdl
from kingbus.recover.mistakes.log.transactions import TransactionReader
from kingbus.recover.mistakes.selection import TransactionSelection
from kingbus.recover.mistakes.values.exact_rows import split_raw_row_values
from kingbus.recover.mistakes.values.sessions import NULL
from kingbus.recover.plan.dependence import INDIRECT_STATEMENT_KIND
from kingbus.recover.plan.roll_forward import find_missing_gtids
from kingbus.recover.run.planning import gtids_lost_in_source_change
from kingbus.recover.run.target import RestoredServer
from kingbus.recover.search.history import TableHistory
from kingbus.recover.search.table_history import LoggedDdlStatement, TableDdlHistory, trace_column_changes

_NAME: Final = r'(`[^`]+`|"[^"]+"|[\w$]+)'
_FOREIGN_KEY_PATTERN: Final = re.compile(
    rf"(?i)(?:\(([^()]*)\)\s*)?\bREFERENCES\s+(?:{_NAME}\.)?{_NAME}\s*(?:\(([^)]*)\))?([^,)]*)"
)
_RULE_PATTERN: Final = re.compile(r"ON (DELETE|UPDATE) (CASCADE|SET NULL)")


@dataclass(frozen=True, slots=True, kw_only=True)
class MigrationFindings:
    earlier_ddl: Sequence[LoggedDdl] = ()
    """The restored server's CREATE TABLE statements, followed by the DDL that the recovery applies before the first
    skipped transaction. Empty if the server is already past a skipped transaction.
    """
    lossy_type_changes: Sequence[tuple[str, str]] = ()
    """The ALTER TABLE statements after the skipped transactions that narrow or convert a column, so that the preserved
    rows may not fit. Each item is the statement's GTID and a warning for the operator.
    """
    not_null_conflicts: Sequence[tuple[str, str]] = ()
    """The columns that later DDL makes NOT NULL, but that still contain NULL if the unwanted transactions are skipped.
    Each item is the DDL's GTID and a warning text.
    """
    data_migrations: Sequence[SuspectedMigration] = ()
    transactions_since: int = 0
    """How many later transactions wrote to the affected tables; a minimum unless `counted_all`."""
    counted_all: bool = True


def gtids_up_to_recovery_target(history: StoredBinlogApiClient, plan: RecoveryPlanData) -> GtidSet:
    """Return the GTIDs that the relay has received up to the recovery's target, including those that the recovery
    skips.
    """
    received = history.fetch_received_gtids().subtract(gtids_lost_in_source_change(plan))
    return received.subtract(find_missing_gtids(GtidSet.parse(plan["end"]), received))


def find_migrations_affected_by_skipping(
    history: StoredBinlogApiClient,
    target: RestoredServer | None,
    plan: RecoveryPlanData,
    left_out: GtidSet,
    wanted: Callable[[QualifiedTableName], bool],
) -> MigrationFindings:
    """For a recovery that skips unwanted transactions, find later ALTER TABLE statements and data migrations that may
    miss or damage the rows which skipping preserves.

    Call this before the restored server `target` applies anything. If `target` is None, only data migrations are found.
    Raises KingbusError.
    """
    if not (changes := plan["left_out_tables"]):
        return MigrationFindings()
    names = {name for some in changes.values() for name in some}
    own = history.find_selected_transactions(TransactionSelection(gtids=left_out), SelectionSummary(), GtidSet())
    everything = gtids_up_to_recovery_target(history, plan)
    applied = everything.subtract(left_out)
    ignores_case, is_mariadb = (bool(target and target.has_case_insensitive_table_names()), plan["flavor"] == MARIADB)
    timeline = read_ddl_timeline(history, own, names, applied, ignores_case=ignores_case)

    def tables_with(*kinds: str) -> set[QualifiedTableName]:
        some = {name for kind in kinds for name in changes.get(kind, ())}
        return {it.table for it in _ddl_histories_of_tables(timeline, some) if it.table}

    ahead = find_missing_gtids(GtidSet.parse(plan["from"]), everything)
    schemas = {name.partition(".")[0] for name in names}
    logged = history.read_ddl_statements(history.find_ddl_in_gtid_set(ahead.subtract(left_out)), schemas)
    folded = {name.casefold() for name in names}
    named = {table for ddl in logged for table in ddl.parsed_statement.tables}
    tables = {table for table in named if str(table).casefold() in folded and wanted(table)}
    coming = DdlTimeline(logged, ignores_case=ignores_case)
    keys = list(list_foreign_keys(target, coming, coming.count_ddl_before_transaction(own[-1])))
    deleted, updated = tables_with(CHANGE_KIND_DELETE), tables_with(CHANGE_KIND_UPDATE)
    followed = named | tables_with(*changes) | {it.child_table for it in follow_cascades(keys, deleted, lambda _: ())}
    defined = list(_read_create_table_statements(target, followed, coming)) if target else []
    known = DdlTimeline([*defined, *logged], ignores_case=ignores_case)

    def course_of(hit: BinlogSearchResult, table: QualifiedTableName) -> TableDdlHistory:
        return known.schema_history(table, known.count_ddl_before_transaction(hit, len(defined)))

    def columns_of(hit: BinlogSearchResult, table: QualifiedTableName, table_map: bytes) -> Sequence[str]:
        ddl_history = timeline.schema_history(table, timeline.count_ddl_before_transaction(hit))
        columns = decode_table_map(memoryview(table_map), is_mariadb=is_mariadb).columns
        former = [each.name for each in columns if each.has_logged_name]
        # The restored server's table definition can name the columns of an older row event only if the server has
        # applied none of the DDL that followed that event.
        is_unaltered = all(
            is_in_gtid_set(timeline.ddl[it.history_position].transaction, ahead) for it in ddl_history.steps
        )
        specs = ddl_history.initial_columns or (course_of(hit, table).initial_columns if is_unaltered else None)
        return [(ddl_history.final_column_name(it) or "").lower() for it in former or [it.name for it in specs or ()]]

    def count_older(table: QualifiedTableName) -> int | None:
        if table in tables_with(CHANGE_KIND_DDL):
            return None
        return estimate_rows_left(
            table, cascades, count_before, lambda it: finder.mistaken(it).kinds[CHANGE_KIND_DELETE]
        )

    finder = DataMigrationFinder(
        history=history,
        timeline=timeline,
        own=own,
        others=applied,
        is_mariadb=is_mariadb,
        columns_of=columns_of,
        count_older=count_older,
        defined=known,
    )
    count_before = cache(partial(count_rows_before_mistake, finder, target, ahead, coming))
    cascades = follow_cascades(keys, deleted, lambda it: finder.mistaken(it).columns if it in updated else ())
    harmed = tables_with(*changes.keys() - {INSERT, INDIRECT_STATEMENT_KIND})
    harmed = set(filter(wanted, harmed | {key.child_table for key in cascades}))
    affected = harmed.union(filter(wanted, tables_with(INSERT)))
    emptied = deleted.union(
        tables_with(CHANGE_KIND_DDL), (key.child_table for key in cascades if key.on_delete_rule == "CASCADE")
    )

    def weigh(found: SuspectedMigration) -> SuspectedMigration:
        """Take a copy into another table as evidence only if it lacked rows or values."""
        can_tell = found.statement or found.reached_all_rows
        if found.wrote_elsewhere and can_tell and found.table not in emptied:
            return replace(found, is_evidence=found.uses(finder.mistaken(found.table).columns))
        return found

    count, counted_all = finder.count_transactions(affected)
    findings = MigrationFindings(
        data_migrations=list(map(weigh, finder.find(affected, harmed))),
        transactions_since=count,
        counted_all=counted_all,
    )
    if not (target and tables):
        return findings
    blank = ColumnDefinition(name="", type="", mysql_version=() if is_mariadb else target.dialect.version)
    start, is_ahead = (known.count_ddl_before_transaction(own[0], len(defined)), ahead.contains(left_out))
    by_gtid = {hit["gtid"]: hit for hit in own}
    nulls = NotNullAlterFailurePredictor(lambda gtid, table: course_of(by_gtid[gtid], table), is_mariadb=is_mariadb)
    if is_ahead and any(_ddl_makes_column_not_null(ddl, tables) for ddl in known.ddl[start:]):
        history.stream_transactions(own, nulls)
    return replace(
        findings,
        earlier_ddl=known.ddl[:start] if is_ahead else (),
        not_null_conflicts=[
            (
                step.display_label,
                (
                    f"column {escape_and_truncate(name)} of {escape_and_truncate(str(table))} was made NOT NULL by "
                    f"{step.display_label}, but has a NULL if the unwanted transactions are left out"
                ),
            )
            for (table, name), step in sorted(nulls.found.items(), key=lambda it: it[1].history_position)
            if wanted(table)
        ],
        lossy_type_changes=[
            (
                ddl.gtid,
                (
                    f"{escape_and_truncate(doubt)} by {ddl.gtid}, so the rows that the recovery "
                    "brings back may not fit the new definition"
                ),
            )
            for point, ddl in enumerate(known.ddl[start:], start)
            for table in tables.intersection(ddl.parsed_statement.tables)
            for doubt in _describe_lossy_column_changes(known.tables, table, point, blank)
        ],
    )


def _ddl_histories_of_tables(timeline: DdlTimeline, names: set[str]) -> list[TableDdlHistory]:
    """Return the DDL history of each table that has had one of these `names` at any time since the first skipped
    transaction.
    """
    histories: dict[QualifiedTableName, TableDdlHistory] = {}
    tables = [QualifiedTableName(*name.split(".", 1)) for name in sorted(names)]
    for point in range(timeline.start, timeline.tables.now + 1):
        for table in list(tables):
            if timeline.tables.get_table_name_at(table, point, point):
                tables.remove(table)
                if (history := timeline.schema_history(table, point)).table:
                    histories.setdefault(history.table, history)
    return list(histories.values())


def _ddl_makes_column_not_null(ddl: LoggedDdl, tables: set[QualifiedTableName]) -> bool:
    changes = (
        () if tables.isdisjoint(ddl.parsed_statement.tables) else analyze_ddl_effects(ddl.parsed_statement).columns
    )
    return any(each.old_name and each.new_definition and each.new_definition.is_nullable is False for each in changes)


def _read_create_table_statements(
    target: RestoredServer, tables: set[QualifiedTableName], ahead: DdlTimeline
) -> Iterator[LoggedDdl]:
    """Yield the restored server's CREATE TABLE statement for each of `tables`, in the form of a logged DDL statement
    that precedes all others.

    `ahead` holds the DDL that the recovery will apply, and is used to find a table that the server has under another
    name.
    """
    for table in target.list_user_tables() & {
        name for each in tables for name in ahead.tables.get_all_table_names(each)
    }:
        # Skip tables such as MEMORY tables, for which no structure is returned. SHOW CREATE TABLE would open a MEMORY
        # table, and the server would then log a transaction that empties it.
        if target.read_table_structure(table):
            statement = parse_statement_text(target.show_create_table(table), table.schema)
            if not statement.is_unparsable:
                yield LoggedDdl({"gtid": ""}, b"", statement, None)


def _describe_lossy_column_changes(
    known: TableHistory, table: QualifiedTableName, point: int, blank: ColumnDefinition
) -> Iterator[str]:
    """Yield a description of each column of `table` whose stored values may be altered by the DDL statement at index
    `point` of the history `known`, for example because its type is narrowed.
    """
    history = known.get_schema_history(table, point, point + 1)
    after = known.get_schema_history(history.table, point + 1, point + 1).known_initial_columns if history.table else {}
    for old in history.known_initial_columns.values():
        new = after.get((history.final_column_name(old.name) or "").lower())
        if new is None or new == old or new.is_generated:
            continue
        if reason := describe_conversion(old, new, blank):
            yield f"column {old.name} of {table} {reason}"


def list_foreign_keys(target: RestoredServer | None, ahead: DdlTimeline, until: int) -> Iterator[ForeignKey]:
    """Yield the keys of the backup and of the first `until` statements, with final table names."""
    keys = [(0, key) for key in (target.list_foreign_keys() if target else ())]
    for point, ddl in enumerate(ahead.ddl[:until], 1):
        statement = ddl.parsed_statement
        for child in statement.tables[:1]:
            for own, schema, name, other, rest in _FOREIGN_KEY_PATTERN.findall(statement.text):
                rules = dict(_RULE_PATTERN.findall(" ".join(rest.upper().split())))
                key = ForeignKey(
                    name="",
                    child_table=child,
                    columns=tuple(re.findall(r"\w+", own.lower())),
                    parent_table=QualifiedTableName(schema.strip('`"') or child.schema, name.strip('`"')),
                    referenced_columns=tuple(re.findall(r"\w+", other.lower())),
                    on_update_rule=rules.get("UPDATE", ""),
                    on_delete_rule=rules.get("DELETE", ""),
                )
                keys.append((point, key))
    for point, key in keys:
        below, above = (ahead.current_table_name(it, point) for it in (key.child_table, key.parent_table))
        if below and above:
            yield replace(key, child_table=below, parent_table=above)


def count_rows_before_mistake(
    finder: DataMigrationFinder,
    target: RestoredServer | None,
    ahead: GtidSet,
    ddl: DdlTimeline,
    table: QualifiedTableName,
) -> int | None:
    """Add up the backup's rows and the transactions `ahead` of it. Return None if that fails."""
    former = ddl.former_table_name(table, 0)
    if target is None:
        return None
    is_there = former in target.list_user_tables() and former and target.read_table_structure(former)
    count = target.count_rows(former) if former and is_there else 0
    if not is_in_gtid_set(finder.own[0], ahead):
        return count
    for first in finder.history.find_oldest_in_gtid_set(ahead, limit=1)[0]:
        names = format_table_search_parameter(ddl.tables.get_all_table_names(table))
        for kind, sign in (INSERT, 1), (CHANGE_KIND_DELETE, -1):
            hits = finder.history.iter_transactions_after(first, ahead, table=names, kind=kind)
            counter = finder.read(table, takewhile(partial(is_logged_after, finder.own[0]), chain([first], hits)))
            if counter.room <= 0:
                return None
            count += sign * counter.kinds[kind]
    return count


def estimate_rows_left(
    table: QualifiedTableName,
    cascades: Sequence[ForeignKey],
    before: Callable[[QualifiedTableName], int | None],
    deleted: Callable[[QualifiedTableName], int],
) -> int | None:
    """Estimate how many of its rows from `before` the mistake a table has kept.

    An unlogged cascade is taken to delete a somewhat larger share than the mistake did above it.
    """
    count, top = before(table), table
    for key in reversed(cascades):
        if key.child_table == top and key.on_delete_rule == "CASCADE" and not deleted(top):
            top = key.parent_table
    if not count or not (total := before(top)) or total < deleted(top):
        return None
    return math.ceil(count * (total - deleted(top)) / total * (1 if top == table else 0.75))


class NotNullAlterFailurePredictor(TransactionReader):
    """Predicts whether a later ALTER TABLE ... NOT NULL would fail in a recovery that skips transactions.

    The scanner reads the skipped transactions, and finds those that updated or deleted rows with NULL in that column,
    because skipping them leaves the NULL in place. The methods raise MalformedEventError.
    """

    def __init__(self, course_of: Callable[[str, QualifiedTableName], TableDdlHistory], *, is_mariadb: bool) -> None:
        """Prepare to scan the transactions that a recovery skips. Given a GTID and a table, the callback `course_of`
        returns the DDL that changed the table after that transaction.
        """
        super().__init__()
        self.found: dict[tuple[QualifiedTableName, str], LoggedDdlStatement] = {}
        """Maps each (table, column) that would still contain NULL if the transactions are skipped to the later ALTER
        TABLE that makes the column NOT NULL.
        """
        self._course_of = course_of
        self._is_mariadb = is_mariadb

    def _sample_row_event_values(self, table: QualifiedTableName, table_map: bytes, event: bytes) -> None:
        history = self._course_of(self.gtid, table)
        kind = CHANGE_KIND_BY_ROW_EVENT_TYPE[event[EVENT_TYPE_OFFSET]]
        names = [spec.name for spec in history.initial_columns or ()]
        mapped = decode_table_map(memoryview(table_map), is_mariadb=self._is_mariadb)
        for column in trace_column_changes(history.steps, names) if names else ():
            required = [(step, spec) for step, spec in column.definitions_by_statement if spec.is_nullable is False]
            if not required or (key := (table, required[0][1].name)) in self.found:
                continue
            first, has_null = column.definitions_by_statement[0][1], False
            if column.old_name in names[: len(mapped.columns)]:
                at = names.index(column.old_name)
                if mapped.columns[at].is_nullable and kind != INSERT:
                    has_null = any(row.get(at, b"") is None for row in split_raw_row_values(mapped, event)[0])
            elif not (column.old_name or first.is_generated or first.is_nullable is False):
                # The column was added after these rows were deleted. If the recovery keeps the rows, no backfill
                # reaches them, so they hold NULL in the new column.
                has_null = kind == CHANGE_KIND_DELETE and first.default in {"", NULL}
            if has_null:
                self.found[key] = required[0][0]
