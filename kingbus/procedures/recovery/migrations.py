"""For a recovery that skips transactions (`--without`), finds the later schema changes and
backfills of the tables that those transactions changed.

The relay does not know table definitions. They are read from the restored server, which also knows
the tables that were created before the stored binlog begins.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace

from kingbus.api_types import RecoveryPlanData
from kingbus.binlog.gtid import GtidSet
from kingbus.binlog.mariadb_gtid import MARIADB
from kingbus.procedures.mistakes.columns.former_types import (
    as_specified,
    is_wider_integer,
    keeps_enum_member_numbers,
    value_loss_reason,
)
from kingbus.procedures.mistakes.data_migrations import DataMigration, DataMigrationFinder
from kingbus.procedures.mistakes.history import RelayLogClient
from kingbus.procedures.mistakes.log.found import FoundTransaction, is_in_gtid_set
from kingbus.procedures.mistakes.log.later_ddl import LoggedDdl
from kingbus.procedures.mistakes.log.timeline import DdlTimeline
from kingbus.procedures.mistakes.migrations import read_ddl_timeline
from kingbus.procedures.mistakes.selection import Selection
from kingbus.procedures.mistakes.summary import Summary
from kingbus.procedures.recovery.kept_nulls import RemovedNullScanner
from kingbus.procedures.recovery.planning import abandoned_gtids_of_plan
from kingbus.procedures.recovery.target import Target
from kingbus.recovery.dependence import STATEMENT
from kingbus.recovery.plan import find_missing_gtids
from kingbus.rows.definitions import Definition
from kingbus.rows.table_maps import decode_table_map
from kingbus.statements.alterations import alteration_of
from kingbus.statements.course import SchemaHistory
from kingbus.statements.history import TableHistory
from kingbus.statements.statement import INSERT, Table, read_statement
from kingbus.texts import escape_and_truncate


@dataclass(frozen=True, slots=True, kw_only=True)
class Migrations:
    earlier: Sequence[LoggedDdl] = ()
    """The restored server's CREATE TABLE statements, followed by the DDL that the recovery applies
    before the first skipped transaction. Empty if the server is already past a skipped transaction.
    """
    doubts: Sequence[tuple[str, str]] = ()
    """The columns that are narrowed or converted after the skipped transactions, each as the DDL's
    GTID and a warning text.
    """
    nulls: Sequence[tuple[str, str]] = ()
    """The columns that later DDL makes NOT NULL, but that still contain NULL if the unwanted
    transactions are skipped. Each item is the DDL's GTID and a warning text.
    """
    of_data: Sequence[DataMigration] = ()


def gtids_up_to_recovery_end(history: RelayLogClient, plan: RecoveryPlanData) -> GtidSet:
    """Return the GTIDs that the relay has received up to the recovery's target, including those
    that the recovery skips.
    """
    received = history.received().subtract(abandoned_gtids_of_plan(plan))
    return received.subtract(find_missing_gtids(GtidSet.parse(plan["end"]), received))


def read_migrations(
    history: RelayLogClient,
    target: Target | None,
    plan: RecoveryPlanData,
    left_out: GtidSet,
    wanted: Callable[[Table], bool],
) -> Migrations:
    """Find the schema changes and backfills that a recovery applies to the tables of the
    transactions that it skips.

    The server must not have applied any part of the plan yet. Without a server, only backfills are
    found. Raises KingbusError.
    """
    if not (changes := plan.get("left_out_tables", {})):
        return Migrations()
    names = {name for some in changes.values() for name in some}
    own = history.select(Selection(gtids=left_out), Summary(), GtidSet())
    everything = gtids_up_to_recovery_end(history, plan)
    applied = everything.subtract(left_out)
    ignores_case, is_mariadb = bool(target and target.ignores_case()), plan["flavor"] == MARIADB
    timeline = read_ddl_timeline(history, own, names, applied, ignores_case=ignores_case)
    harmed = {name for kind in changes.keys() - {INSERT, STATEMENT} for name in changes[kind]}
    courses = _schema_histories(timeline, harmed)

    ahead = find_missing_gtids(GtidSet.parse(plan["from"]), everything)
    schemas = {name.partition(".")[0] for name in names}
    logged = history.read_ddl_statements(
        history.find_ddl_in_gtid_set(ahead.subtract(left_out)), schemas
    )
    folded = {name.casefold() for name in names}
    named = {table for ddl in logged for table in ddl.statement.tables}
    tables = {table for table in named if str(table).casefold() in folded and wanted(table)}
    followed = tables.union(*(course.names for course in courses))
    defined = (
        list(
            _read_create_table_statements(
                target, followed, DdlTimeline(logged, ignores_case=ignores_case)
            )
        )
        if target
        else []
    )
    known = DdlTimeline([*defined, *logged], ignores_case=ignores_case)

    def course_of(hit: FoundTransaction, table: Table) -> SchemaHistory:
        return known.course(table, known.ddl_position_of(hit, len(defined)))

    def columns_of(hit: FoundTransaction, table: Table, table_map: bytes) -> Sequence[str]:
        course = timeline.course(table, timeline.ddl_position_of(hit))
        columns = decode_table_map(memoryview(table_map), is_mariadb=is_mariadb).columns
        former = [each.name for each in columns if each.is_named]
        # The restored server's table definition can name the columns of an older row event only if
        # the server has applied none of the DDL that followed that event.
        is_unaltered = all(
            is_in_gtid_set(timeline.ddl[it.point].found, ahead) for it in course.steps
        )
        specs = course.former or (course_of(hit, table).former if is_unaltered else None)
        return [
            (course.column(it) or "").lower() for it in former or [it.name for it in specs or ()]
        ]

    finder = DataMigrationFinder(
        history, timeline, own[0], applied, columns_of, is_mariadb=is_mariadb
    )
    of_data = [
        migration
        for course in courses
        if course.table and wanted(course.table)
        for migration in finder.find(course, own[0])
    ]
    if not (target and tables):
        return Migrations(of_data=of_data)
    blank = Definition(name="", type="", mysql_version=() if is_mariadb else target.dialect.version)
    start, is_ahead = known.ddl_position_of(own[0], len(defined)), ahead.contains(left_out)
    by_gtid = {hit["gtid"]: hit for hit in own}
    nulls = RemovedNullScanner(
        lambda gtid, table: course_of(by_gtid[gtid], table), is_mariadb=is_mariadb
    )
    if is_ahead and any(_ddl_makes_column_not_null(ddl, tables) for ddl in known.ddl[start:]):
        history.read(own, nulls)
    return Migrations(
        earlier=known.ddl[:start] if is_ahead else (),
        of_data=of_data,
        nulls=[
            (
                step.label,
                (
                    f"column {escape_and_truncate(name)} of {escape_and_truncate(str(table))} was "
                    f"made NOT NULL by {step.label}, but has a NULL if the unwanted transactions "
                    "are left out"
                ),
            )
            for (table, name), step in sorted(nulls.found.items(), key=lambda it: it[1].point)
            if wanted(table)
        ],
        doubts=[
            (
                ddl.gtid,
                (
                    f"{escape_and_truncate(doubt)} by {ddl.gtid}, so the rows that the recovery "
                    "brings back may not fit the new definition"
                ),
            )
            for point, ddl in enumerate(known.ddl[start:], start)
            for table in tables.intersection(ddl.statement.tables)
            for doubt in _lossy_column_changes(known.tables, table, point, blank)
        ],
    )


def _schema_histories(timeline: DdlTimeline, names: set[str]) -> list[SchemaHistory]:
    """Return the DDL history of each table that has had one of these `names` at any time since the
    first skipped transaction.
    """
    courses: dict[Table, SchemaHistory] = {}
    tables = [Table(*name.split(".", 1)) for name in sorted(names)]
    for point in range(timeline.start, timeline.tables.now + 1):
        for table in list(tables):
            if timeline.tables.name_at(table, point, point):
                tables.remove(table)
                if (course := timeline.course(table, point)).table:
                    courses.setdefault(course.table, course)
    return list(courses.values())


def _ddl_makes_column_not_null(ddl: LoggedDdl, tables: set[Table]) -> bool:
    changes = (
        () if tables.isdisjoint(ddl.statement.tables) else alteration_of(ddl.statement).columns
    )
    return any(each.old and each.spec and each.spec.is_nullable is False for each in changes)


def _read_create_table_statements(
    target: Target, tables: set[Table], ahead: DdlTimeline
) -> Iterator[LoggedDdl]:
    """Yield the restored server's CREATE TABLE statement for each of `tables`, in the form of a
    logged DDL statement that precedes all others.

    `ahead` holds the DDL that the recovery will apply, and is used to find a table that the server
    has under another name.
    """
    for table in target.tables() & {name for each in tables for name in ahead.tables.names(each)}:
        # Skip MEMORY tables, because opening such a table would log a transaction.
        if target.shape(table):
            statement = read_statement(target.definition(table), table.schema)
            if not statement.is_unreadable:
                yield LoggedDdl({"gtid": ""}, b"", statement, None)


def _lossy_column_changes(
    known: TableHistory, table: Table, point: int, blank: Definition
) -> Iterator[str]:
    """Yield a description of each column whose values the DDL statement at `point` may change."""
    course = known.follow(table, point, point + 1)
    after = known.follow(course.table, point + 1, point + 1).known if course.table else {}
    for old in course.known.values():
        new = after.get((course.column(old.name) or "").lower())
        if new is None or new == old or new.is_generated:
            continue
        unnamed = replace(blank, charset=old.charset or new.charset or "utf8mb4")
        types = as_specified(old, unnamed), as_specified(new, unnamed)
        # Accept any wider integer type. Only a negative value could be lost, and such a value
        # either stops replication or is found when the rows are looked up.
        reason = "" if is_wider_integer(*types) else value_loss_reason(*types)
        if not (reason or keeps_enum_member_numbers(old.members, new.members)):
            reason = "had its members removed, renamed or reordered"
        if reason:
            yield f"column {old.name} of {table} {reason}"
