"""The migrations that a recovery applies to tables whose changes it leaves out.

A node knows no definitions. The restored server has them, also for tables older than the log.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cache

from kingbus.api_types import RecoveryPlanData
from kingbus.binlog.gtid import GtidSet
from kingbus.procedures.mistakes.columns.former_types import (
    as_specified,
    is_wider_integer,
    keeps_members,
    loss,
)
from kingbus.procedures.mistakes.history import History, is_after
from kingbus.procedures.mistakes.log.later_ddl import LoggedDdl
from kingbus.procedures.mistakes.selection import Selection
from kingbus.procedures.mistakes.summary import Summary
from kingbus.procedures.restore.kept_nulls import KeptNulls
from kingbus.procedures.restore.planning import given_up_in
from kingbus.procedures.restore.target import Target
from kingbus.recovery.plan import lacking
from kingbus.rows.definitions import Definition
from kingbus.statements.alterations import alteration_of
from kingbus.statements.course import Course
from kingbus.statements.history import TableHistory
from kingbus.statements.statement import Table, read_statement
from kingbus.texts import plain


@dataclass(frozen=True, slots=True, kw_only=True)
class Migrations:
    earlier: Sequence[LoggedDdl] = ()
    """The server's definitions, and the DDL from there to the mistake; empty if it is past that."""
    doubts: Sequence[tuple[str, str]] = ()
    """A GTID and a text for each column that is narrowed or converted after the mistake."""
    nulls: Sequence[tuple[str, str]] = ()
    """A GTID and a text for each column that is made NOT NULL, but has a NULL without the
    mistake.
    """


def up_to_end(history: History, plan: RecoveryPlanData) -> GtidSet:
    """The relay's transactions up to the plan's end, including those to leave out."""
    received = history.received().subtract(given_up_in(plan))
    return received.subtract(lacking(GtidSet.parse(plan["end"]), received))


def read_migrations(
    history: History,
    target: Target,
    plan: RecoveryPlanData,
    left_out: GtidSet,
    wanted: Callable[[Table], bool],
) -> Migrations:
    """Find the DDL that the plan applies to the tables of left-out transactions.

    The server must be at the start of the plan. Raises KingbusError.
    """
    names = {name.casefold() for some in plan.get("left_out_tables", {}).values() for name in some}
    if not names:
        return Migrations()
    ahead = lacking(GtidSet.parse(plan["from"]), up_to_end(history, plan))
    hits = history.ddl_among(ahead.subtract(left_out))
    logged = history.logged_ddl(hits, {name.partition(".")[0] for name in names})
    named = {table for ddl in logged for table in ddl.statement.tables}
    tables = {table for table in named if str(table).casefold() in names and wanted(table)}
    if not tables:
        return Migrations()
    own = history.select(Selection(gtids=left_out), Summary(), GtidSet())
    later = {hit["gtid"]: hit for hit in hits if is_after(hit, own[0])}
    logged = [*_definitions(target, tables, logged), *logged]
    known, dialect = _history_of(target, logged), target.dialect
    blank = Definition(
        name="", type="", mysql_version=() if dialect.is_mariadb else dialect.version
    )
    by_gtid = {hit["gtid"]: hit for hit in own}
    follow, is_ahead = cache(known.follow), ahead.contains(left_out)
    following = [ddl for ddl in logged if ddl.gtid in later]

    def course_of(gtid: str, table: Table) -> Course:
        count = sum(is_after(later[ddl.gtid], by_gtid[gtid]) for ddl in following)
        return follow(table, known.now - count)

    nulls = KeptNulls(course_of, is_mariadb=dialect.is_mariadb)
    if is_ahead and any(_forbids_null(ddl, tables) for ddl in following):
        history.read(own, nulls, lambda _: None)
    return Migrations(
        earlier=[ddl for ddl in logged if ddl.gtid not in later] if is_ahead else (),
        nulls=[
            (
                step.label,
                (
                    f"column {plain(name)} of {plain(str(table))} was made NOT NULL by "
                    f"{step.label}, but has a NULL without the mistake"
                ),
            )
            for (table, name), step in sorted(nulls.found.items(), key=lambda it: it[1].point)
            if wanted(table)
        ],
        doubts=[
            (ddl.gtid, f"{plain(doubt)} by {ddl.gtid}, so the rows of the mistake may not fit")
            for point, ddl in enumerate(logged)
            if ddl.gtid in later
            for table in tables.intersection(ddl.statement.tables)
            for doubt in _losses(known, table, point, blank)
        ],
    )


def _forbids_null(ddl: LoggedDdl, tables: set[Table]) -> bool:
    changes = (
        () if tables.isdisjoint(ddl.statement.tables) else alteration_of(ddl.statement).columns
    )
    return any(each.old and each.spec and each.spec.is_nullable is False for each in changes)


def _history_of(target: Target, logged: Sequence[LoggedDdl]) -> TableHistory:
    known = TableHistory(ignores_case=target.ignores_case())
    for ddl in logged:
        known.add(ddl.statement, ddl.gtid)
    return known


def _definitions(
    target: Target, tables: set[Table], logged: Sequence[LoggedDdl]
) -> Iterator[LoggedDdl]:
    """The server's CREATE TABLE for these tables by any name, as if it were logged first."""
    known = _history_of(target, logged)
    for table in target.tables() & {name for each in tables for name in known.names(each)}:
        if target.shape(table):  # opening a MEMORY table would log a transaction
            statement = read_statement(target.definition(table), table.schema)
            if not statement.is_unreadable:
                yield logged[0]._replace(gtid="", gtid_event=b"", statement=statement)


def _losses(known: TableHistory, table: Table, point: int, blank: Definition) -> Iterator[str]:
    """The columns whose values the statement at this point may change, each with the reason."""
    course = known.follow(table, point, point + 1)
    after = known.follow(course.table, point + 1, point + 1).known if course.table else {}
    for old in course.known.values():
        new = after.get((course.column(old.name) or "").lower())
        if new is None or new == old or new.is_generated:
            continue
        unnamed = replace(blank, charset=old.charset or new.charset or "utf8mb4")
        types = as_specified(old, unnamed), as_specified(new, unnamed)
        # A negative value stops the server, or is found when the rows are looked up.
        reason = "" if is_wider_integer(*types) else loss(*types)
        if not (reason or keeps_members(old.members, new.members)):
            reason = "had its members removed, renamed or reordered"
        if reason:
            yield f"column {old.name} of {table} {reason}"
