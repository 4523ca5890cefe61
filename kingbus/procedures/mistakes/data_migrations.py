"""Finds the data migrations that ran while a mistake's rows were missing or wrong.

The log has a backfill's results but not its formula, so nothing can give those rows the values
that the backfill would have given them. An undo and a recovery therefore follow one rule: if a
table's columns changed around or after the mistake, the transactions that filled or rewrote them
depend on the mistake. Other bulk updates of the table are only named.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import islice, takewhile
from typing import Any, Final, TypeAlias

from kingbus.binlog.gtid import GtidSet
from kingbus.binlog.table_map import BODY_AT
from kingbus.inputs.table_patterns import is_working_copy
from kingbus.procedures.mistakes.history import History, patterns_for
from kingbus.procedures.mistakes.log.found import Found, is_after
from kingbus.procedures.mistakes.log.later_updates import BULK_ROWS, LaterUpdates
from kingbus.procedures.mistakes.log.timeline import Timeline
from kingbus.statements.alterations import alteration_of
from kingbus.statements.course import Course, Lineage, Step, lineages
from kingbus.statements.statement import INSERT, UPDATE, Table
from kingbus.texts import plain, shell_word

ACCEPT_DEPENDENT: Final = "--accept-dependent"
_RECENT_SECONDS: Final = 24 * 3600
"""A column that changed this long before the mistake may still be waiting for its backfill."""
_READ_AT_ONCE: Final = 200
_COUNTED_MAX: Final = 1000

ColumnsOf: TypeAlias = Callable[[Found, Table, bytes], Sequence[str]]
"""Takes a transaction, a logged table name and its table map, and returns the final name of each
logged column, in lower case. The list is empty if the names are unknown."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DataMigration:
    """A later transaction that may have missed or misread the mistake's rows in `table`."""

    table: Table
    gtid: str
    columns: Sequence[str]
    text: str
    is_dependent: bool
    """Whether it stops the command. Otherwise it causes a warning."""

    @property
    def warning(self) -> str:
        """The text, with the command that shows the transaction."""
        return f"{self.text}. See it with: kingbus binlog find --gtid {shell_word(self.gtid)}"


class DataMigrations:
    """Searches the transactions `others` for data migrations. The methods raise KingbusError."""

    def __init__(
        self,
        history: History,
        timeline: Timeline,
        others: GtidSet,
        columns_of: ColumnsOf,
        *,
        is_mariadb: bool,
    ) -> None:
        self._history = history
        self._timeline = timeline
        self._others = others
        self._columns_of = columns_of
        self._is_mariadb = is_mariadb
        self._first: Found = {}
        self._names: dict[tuple[int, bytes], Sequence[str]] = {}

    def find(self, course: Course, first: Found, *, lost_values: bool) -> list[DataMigration]:
        """Find the data migrations of a table in which the mistake deleted or updated rows.

        `course` and `first` begin at the mistake's first change of the table. `lost_values` says
        whether the mistake destroyed values in columns that were dropped afterwards.
        """
        self._first = self._first or first
        dropped = [it for it in lineages(course.steps) if it.old and not it.new and lost_values]
        found = list(self._updates(course, first, dropped))
        if dropped and not any(each.is_dependent for each in found):
            found += islice(self._moves(course, first, dropped), 1)
        return found

    # -- updates of the table itself ----------------------------------------------------------

    def _updates(
        self, course: Course, first: Found, dropped: Sequence[Lineage]
    ) -> Iterator[DataMigration]:
        table, names = course.table, patterns_for(course.names)
        assert table is not None
        steps = {
            name.lower(): step
            for old, step in self._recent_columns(course.names[0]).items()
            if (name := course.column(old))
        } | _changed_columns(course)
        page: dict[str, Found] = {}
        kept: dict[str, Found] = {}

        def names_of(gtid: str, logged: Table, table_map: bytes) -> Sequence[str] | None:
            point = self._timeline.point_of(page[gtid])
            if self._timeline.present(logged, point) != table:
                return None
            if (key := (point, table_map[BODY_AT:])) not in self._names:
                self._names[key] = self._columns_of(page[gtid], logged, table_map)
            return self._names[key]

        updates = LaterUpdates(steps, names_of, is_mariadb=self._is_mariadb)
        min_rows = None if steps else BULK_ROWS
        hits = self._history.after(first, self._others, table=names, kind=UPDATE, min_rows=min_rows)
        while not updates.is_done and (
            page := {it["gtid"]: it for it in islice(hits, _READ_AT_ONCE)}
        ):
            self._history.read(list(page.values()), updates)
            results = filter(None, (updates.backfill, updates.single, updates.bulk))
            kept |= {gtid: page[gtid] for gtid, _ in results if gtid in page}

        telling = [updates.backfill] if updates.backfill else [updates.single, updates.bulk]
        for result in filter(None, telling):
            hit, columns = kept[result[0]], result[1]
            names = plain(", ".join(columns)) or "rows"
            text = f"{_named(hit)} updated {names} of {table} in {BULK_ROWS} rows or more"
            if result is not updates.bulk:
                verb = "filled or rewrote" if updates.backfill else "may have filled"
                text = (
                    f"{_named(hit)} {verb} column {names} of {table}, which was changed by "
                    f"{steps[columns[0]]}"
                )
            sources = [it.old for it in dropped if is_after(self._drop_of(course, it), hit)]
            if sources:
                text += f", perhaps from {plain(', '.join(sources))}, which was then dropped"
            yield DataMigration(
                table=table,
                gtid=hit["gtid"],
                columns=columns,
                text=f"{text}; the rows of the mistake were missing or wrong then",
                is_dependent=bool(updates.backfill or sources),
            )

    @cached_property
    def _recent(self) -> Timeline:
        """The DDL of the last day before the mistake."""
        hits = self._history.recent_ddl(self._first, _RECENT_SECONDS)
        logged = self._history.logged_ddl(hits, ())
        return Timeline(logged, ignores_case=self._timeline.ignores_case)

    def _recent_columns(self, table: Table) -> dict[str, Step]:
        """Find the columns of a table that changed shortly before the mistake."""
        for point in range(self._recent.tables.now):
            if former := self._recent.former(table, point):
                return _changed_columns(self._recent.course(former, point))
        return {}

    # -- columns that may have moved to other tables ------------------------------------------

    def _moves(
        self, course: Course, first: Found, dropped: Sequence[Lineage]
    ) -> Iterator[DataMigration]:
        """Yield the writes that may have copied dropped columns, the most telling first."""
        assert course.table is not None
        table, columns = course.table, [each.old for each in dropped]
        drop = self._drop_of(course, dropped[-1])

        def between(since: Found, limit: int, **conditions: Any) -> list[Found]:
            hits = self._history.after(since, self._others, page=limit, **conditions)
            return list(islice(takewhile(lambda hit: is_after(drop, hit), hits), limit))

        def move(hit: Found, *, is_dependent: bool) -> DataMigration:
            text = (
                f"{table} has lost column {plain(', '.join(columns))} by {drop['gtid']}, and "
                f"{_named(hit)} wrote to {plain(', '.join(hit['tables']), 200)} before that; if "
                "the column was moved there, the values of the mistake's rows are missing or wrong"
            )
            return DataMigration(
                table=table, gtid=hit["gtid"], columns=columns, text=text, is_dependent=is_dependent
            )

        for since, kind, target in self._new_places(course, first, drop):
            conditions = {"table": patterns_for([target]), "kind": kind}
            hits = between(since, BULK_ROWS, **conditions)
            for hit in (
                hits if len(hits) == BULK_ROWS else between(since, 1, min_rows=2, **conditions)
            ):
                yield move(hit, is_dependent=True)
        for name in columns:
            for hit in between(first, BULK_ROWS, statement=name, min_rows=2):
                if _copies_from(hit, course, name):
                    yield move(hit, is_dependent=True)
        written = Counter[str]()
        for hit in between(first, _COUNTED_MAX):
            for name in filter(_is_lasting, hit["tables"]):
                written[name] += hit["changes"].get(INSERT, 0) + hit["changes"].get(UPDATE, 0)
                if written[name] >= BULK_ROWS or written.total() >= _COUNTED_MAX // 2:
                    yield move(hit, is_dependent=False)

    def _new_places(
        self, course: Course, first: Found, drop: Found
    ) -> Iterator[tuple[Found, str, Table]]:
        """Yield the other tables that were created or got a column before the DROP COLUMN.

        Each comes with the transaction after which it may have been filled, and the kind of
        change that would fill it.
        """
        later = self._timeline.ddl[self._timeline.start :]
        for ddl in (*self._recent.ddl, *later):
            statement, is_later = ddl.statement, is_after(ddl.found, first)
            if statement.object != "TABLE" or not is_after(drop, ddl.found):
                continue
            for table in statement.tables[:1]:
                if table in course.names or is_working_copy(table.name):
                    continue
                if statement.verb == "CREATE" and is_later:
                    yield first, INSERT, table
                elif statement.verb == "ALTER" and any(
                    not each.old for each in alteration_of(statement).columns
                ):
                    yield ddl.found if is_later else first, UPDATE, table

    def _drop_of(self, course: Course, column: Lineage) -> Found:
        """Return the transaction that dropped a column, or that swapped in a copy without it."""
        assert column.displaced_by is not None
        point = column.displaced_by.point
        swaps = (it.swap.point for it in course.copies if it.created < point)
        return self._timeline.ddl[max(point, *swaps, 0)].found


def _changed_columns(course: Course) -> dict[str, Step]:
    """Map the final names of added, redefined and renamed columns to a statement that did it."""
    return {
        column.new.lower(): next(
            step
            for step in reversed(course.steps)
            if any(each.new == column.new for each in step.alteration.columns)
        )
        for column in lineages(course.steps)
        if column.new
    }


def _copies_from(hit: Found, course: Course, column: str) -> bool:
    """Tell whether a transaction's logged text reads the column, and writes to another table."""
    words = set(re.findall(r"\w+", (hit["statement"] or "").lower()))
    others = set(filter(_is_lasting, hit["tables"])) - set(map(str, course.names))
    return (
        bool(others)
        and column.lower() in words
        and any(name.name.lower() in words for name in course.names)
    )


def _is_lasting(name: str) -> bool:
    return not is_working_copy(name.partition(".")[2])


def _named(hit: Found) -> str:
    text = hit["statement"]
    return f"{hit['gtid']} ({plain(text, 120)})" if text else str(hit["gtid"])
