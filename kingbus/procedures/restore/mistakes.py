"""Compares a recovered server with what the mistake found: its rows, and their parents."""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from functools import cache
from typing import Final

from kingbus.binlog.gtid import GtidSet
from kingbus.binlog.table_map import BODY_AT
from kingbus.procedures.mistakes.history import Found, History
from kingbus.procedures.mistakes.log.decoders import Decoders
from kingbus.procedures.mistakes.log.later_ddl import LoggedDdl
from kingbus.procedures.mistakes.log.timeline import Timeline
from kingbus.procedures.mistakes.migrations import read_timeline
from kingbus.procedures.mistakes.selection import Selection
from kingbus.procedures.mistakes.shapes import Shape
from kingbus.procedures.mistakes.summary import Summary
from kingbus.procedures.restore.evidence import some
from kingbus.procedures.restore.lookups import Lookup
from kingbus.procedures.restore.samples import TRANSACTIONS_MAX
from kingbus.procedures.restore.target import Target
from kingbus.procedures.restore.touched_rows import TouchedRows
from kingbus.rows.definitions import Definition
from kingbus.rows.errors import InexactError
from kingbus.rows.exact_rows import ExactTable
from kingbus.statements.course import Course, lineages
from kingbus.statements.statement import DELETE, UPDATE, Statement, Table
from kingbus.texts import plain

_RUNS_MAX: Final = 100
"""The most GTID ranges that fit into one search."""


def first_of(history: History, gtids: GtidSet) -> list[Found]:
    """The first of these transactions, oldest first."""
    asked = GtidSet()
    for _, run in zip(range(_RUNS_MAX), gtids.runs(), strict=False):
        asked.add(*run)
    return history.among(asked, limit=TRANSACTIONS_MAX)[0]


class MistakeCheck:
    """Checks that the `wanted` tables of a recovered server do not contain the mistake.

    The methods yield warnings, and raise KingbusError and sqlite3.Error.
    """

    def __init__(
        self, history: History, target: Target, wanted: Callable[[Table], bool], *, has_backup: bool
    ) -> None:
        self.rows: Counter[Table] = Counter()
        """The number of rows looked up in each table."""
        self._history = history
        self._target = target
        self._wanted = wanted
        self._has_backup = has_backup

    def of_following(self, gtid: GtidSet, *, compares_rows: bool) -> Iterator[str]:
        """Warn if the server has the transaction after the end, which its backup may have had."""
        found = first_of(self._history, gtid) if self._has_backup else []
        tables = _Tables(
            self._target, found, Timeline(), lambda table: compares_rows and self._wanted(table)
        )
        with closing(TouchedRows(tables.decoder_of)) as touched:
            self._history.read(found, touched, lambda _: None)
            yield from self._of_removals(touched)
            for shape in touched.shapes.values():
                yield from self._of_rows(touched, shape, set())

    def of_left_out(
        self, gtids: GtidSet, applied: GtidSet, earlier: Sequence[LoggedDdl]
    ) -> Iterator[str]:
        """Warn where the server's data still shows the transactions that were left out.

        `applied` are all other transactions up to the end; `earlier` is from `Migrations`.
        """
        history, target, summary = self._history, self._target, Summary()
        found = history.select(Selection(gtids=gtids), summary, GtidSet())
        timeline = read_timeline(
            history,
            found,
            summary.tables,
            applied,
            ignores_case=target.ignores_case(),
            known=earlier,
        )
        if timeline.unseen:
            yield f"the tables of the mistake could not be followed: {timeline.unseen}"
        tables = _Tables(target, found, timeline, self._wanted)
        present = set(filter(self._wanted, target.tables()))
        with closing(TouchedRows(tables.decoder_of)) as touched:
            history.read(found, touched, lambda _: None)
            yield from self._of_removals(touched)
            for shape in touched.shapes.values():
                yield from self._of_rows(touched, shape, present)
                course, decoder = tables.first[shape.table]
                if deleted := touched.count_deleted(shape.table):
                    updates = (
                        history.first_change(UPDATE, name, found, applied) for name in course.names
                    )
                    is_updated = bool(decoder.added) and any(updates)
                    yield from self._of_backfills(
                        shape, deleted, course, decoder, is_updated=is_updated
                    )
                    yield from self._of_splits(shape, timeline, course)
                if any(each.has_lost_updates for each in tables.decoders[shape.table]):
                    yield (
                        f"values that the mistake changed in {plain(str(shape.table))} could not "
                        f"be compared, because it has lost {some([*_drops(course)])}. "
                        "If a migration copied them elsewhere, the mistake is there too"
                    )
        for table in filter(self._wanted, touched.unread):
            yield (
                f"the rows of {plain(str(table))} that the mistake touched could not be compared: "
                f"{touched.unread[table]}"
            )
        if children := sorted({str(key.child) for key in touched.repointed}):
            yield (
                f"what is left out changed keys to which {some(children)} refers. Rows that were "
                "written there afterwards may now belong to another parent"
            )
        for child in {key.child for key in touched.orphaned if key.on_delete} & present:
            if _was_replaced(timeline, child):
                yield (
                    f"{plain(str(child))} was replaced by a copy after the mistake, so it lacks "
                    "any rows that the mistake deleted there by a cascade"
                )
        for parent, child in self._parents_of_unlogged(touched, present).items():
            former = timeline.former(parent, timeline.start) or parent
            for name in timeline.course(former, timeline.start).names:
                if gtid := history.first_change(DELETE, name, found, applied):
                    yield (
                        f"{gtid} deleted from {plain(str(parent))}, and may have taken along rows "
                        f"of {plain(str(child))} that the mistake removed without logging them"
                    )

    def _of_removals(self, touched: TouchedRows) -> Iterator[str]:
        for gtid, statement in touched.removals if self._has_backup else ():
            if gone := _gone(self._target, statement, self._wanted):
                yield (
                    f"{some(gone)} is empty or absent as if {gtid} had been applied. The backup "
                    "may have been taken across it, like a dump that took no snapshot"
                )

    def _of_rows(self, touched: TouchedRows, shape: Shape, related: set[Table]) -> Iterator[str]:
        """Look up a table's touched rows, and yield the first difference.

        Only foreign keys between `related` tables are checked.
        """
        lookup = Lookup(self._target, shape)
        keys = [
            key for key in (*shape.parents, *shape.children) if {key.child, key.parent} <= related
        ]
        results = touched.results(shape.table) if self._has_backup else iter(())
        are_there = (not any(lookup.differing(rows)) for rows in results)
        if next(are_there, False) and all(are_there):
            yield (
                f"{plain(str(shape.table))} has the rows that the mistake wrote, and the log does "
                "not show whether it had them before. The backup may have had the mistake"
            )
        for rows in touched.batches(shape.table):
            self.rows[shape.table] += len(rows)
            if row := next(lookup.differing(rows), None):
                yield (
                    f"rows of {plain(str(shape.table))} are not as before the mistake, such as the "
                    f"row {lookup.name_of(row)}. The backup had the mistake, or later "
                    "transactions or their cascades have changed or deleted these rows"
                )
                return
            for key in keys:
                for value in lookup.without_parent(rows, key):
                    yield (
                        f"without the mistake, rows of {plain(str(key.child))} lack their parent "
                        f"in {plain(str(key.parent))}, such as those that refer to {value}"
                    )
                    return

    def _of_splits(self, shape: Shape, timeline: Timeline, course: Course) -> Iterator[str]:
        """Warn if a migration may have moved a column to a new table without the deleted rows."""
        for column, point in _drops(course).items():
            if created := [str(each) for each in _created(timeline, point) if self._wanted(each)]:
                yield (
                    f"{plain(str(shape.table))} has lost its column {plain(column)}. If a "
                    f"migration moved it to the new {some(created)}, the mistake is there too"
                )

    def _of_backfills(
        self, shape: Shape, deleted: int, course: Course, decoder: ExactTable, *, is_updated: bool
    ) -> Iterator[str]:
        """Warn if a migration filled a new column at the source, and so missed the `deleted`
        rows.
        """
        columns, drops = lineages(course.steps), _drops(course).values()
        added = {it.new.lower(): it.specs[0][0].point for it in columns if not it.old}
        for place in sorted(decoder.added):
            name = decoder.columns[place].name
            try:
                default = decoder.default(place)
            except InexactError:  # the server has computed it for each row
                continue
            unfilled, filled = Lookup(self._target, shape).count_holding(name, default)
            # An application also writes new columns, but hardly in all rows. Half of them are
            # enough if the column may have replaced one that was dropped afterwards.
            may_replace = any(point > added.get(name.lower(), point) for point in drops)
            is_backfilled = is_updated and filled and unfilled == deleted
            if is_backfilled or (may_replace and 0 <= unfilled - deleted <= filled):
                yield (
                    f"the rows that the mistake deleted from {plain(str(shape.table))} have the "
                    f"default in the new column {plain(name)}. If a migration filled it, it "
                    "missed these rows"
                )

    def _parents_of_unlogged(self, touched: TouchedRows, present: set[Table]) -> dict[Table, Table]:
        """The tables whose deletes cascade to rows that cannot be looked up, with such a child.

        A cascade, a TRUNCATE or a DROP of the mistake has removed those rows.
        """
        children = {key.child for key in touched.orphaned if key.on_delete} - touched.shapes.keys()
        for _, statement in touched.removals:
            children.update(filter(statement.may_name, present))
        keys = [
            key
            for key in self._target.foreign_keys()
            if key.on_delete and key not in touched.orphaned
        ]
        found: dict[Table, Table] = {}
        below = {child: child for child in children & present}
        while below := {
            key.parent: below[key.child]
            for key in keys
            if key.child in below and key.parent not in found
        }:
            found |= below
        return found


class _Tables:
    """Finds the server's table for rows that these transactions have logged."""

    def __init__(
        self,
        target: Target,
        found: Sequence[Found],
        timeline: Timeline,
        wanted: Callable[[Table], bool],
    ) -> None:
        self.first: dict[Table, tuple[Course, ExactTable]] = {}
        """Each table's course since its first logged row, and the decoder of that row."""
        self.decoders: dict[Table, set[ExactTable]] = {}
        self._timeline = timeline
        self._wanted = wanted
        self._shape_of = cache(target.shape)
        self._present = cache(target.tables)
        self._columns: dict[Table, Sequence[Definition]] = {}
        self._decoders = Decoders(self._columns, timeline, is_mariadb=target.dialect.is_mariadb)
        self._maps: dict[bytes, bytes] = {}
        point = timeline.start
        self._points = {
            hit["gtid"]: (point := timeline.own_points.get(hit["gtid"], point)) for hit in found
        }

    def decoder_of(
        self, gtid: str, logged: Table, table_map: bytes
    ) -> tuple[Shape, ExactTable] | None:
        """The server's table for a logged one, and a decoder for its rows.

        None for a table that is not to be compared. Raises InexactError.
        """
        point = self._points[gtid]
        table = self._timeline.present(logged, point)
        if table is None or not self._wanted(table):
            return None
        if (shape := self._shape_of(table)) is None:
            if table in self._present():
                raise InexactError("the log does not show all changes of such a table")
            return None
        self._columns[table] = shape.columns
        table_map = self._maps.setdefault(table_map[BODY_AT:], table_map)  # the headers all differ
        decoder = self._decoders.of(table, table_map, point)
        self.first.setdefault(table, (self._timeline.course(logged, point), decoder))
        self.decoders.setdefault(table, set()).add(decoder)
        return shape, decoder


def _drops(course: Course) -> dict[str, int]:
    """The points at which columns that the mistake had were dropped."""
    dropped = (each for each in lineages(course.steps) if each.old and not each.new)
    return {each.old: each.displaced_by.point for each in dropped if each.displaced_by}


def _created(timeline: Timeline, until: int) -> Iterator[Table]:
    """The present tables that were created between the mistake and this point."""
    for point in range(timeline.start, until):
        statement = timeline.ddl[point].statement
        if (statement.verb, statement.object) == ("CREATE", "TABLE"):
            yield from filter(None, (timeline.present(it, point + 1) for it in statement.tables))


def _was_replaced(timeline: Timeline, table: Table) -> bool:
    """Whether the table took another's place after the mistake, as in an online schema change."""
    start = timeline.start
    if former := timeline.former(table, start):
        course = timeline.course(former, start)
        if course.shadows or former == table:
            return bool(course.shadows)
    return timeline.tables.name_at(table, start, start) is not None


def _gone(target: Target, statement: Statement, wanted: Callable[[Table], bool]) -> list[str]:
    """The tables of a TRUNCATE or DROP that the server has as it left them."""
    named, present = list(filter(wanted, statement.tables)), target.tables_and_sequences()
    if statement.verb == "TRUNCATE":
        present.difference_update(
            target.empty_among([each for each in present if any(map(each.meets, named))])
        )
    gone = [str(table) for table in named if not any(map(table.meets, present))]
    return [] if "EXISTS" in statement.options and len(gone) < len(named) else gone
