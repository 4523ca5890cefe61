"""Places transactions among the logged DDL, so that their tables can be followed to the present."""

from bisect import bisect_left
from collections.abc import Iterable

from kingbus.procedures.mistakes.log.found import Found, is_after
from kingbus.procedures.mistakes.log.later_ddl import LoggedDdl
from kingbus.statements.course import SchemaHistory
from kingbus.statements.history import TableHistory
from kingbus.statements.statement import Table


class Timeline:
    """The DDL statements around a mistake, in log order.

    A point is a position between two statements, numbered as in the `TableHistory` in `tables`. In
    a timeline without DDL, no table ever changes.
    """

    def __init__(self, logged: Iterable[LoggedDdl] = (), *, ignores_case: bool = False) -> None:
        self.tables = TableHistory(ignores_case=ignores_case)
        self.ddl = list(logged)
        """The DDL statements. The statement at index N follows point N."""
        self.start = 0
        """The point of the mistake's first transaction."""
        self.own_points: dict[str, int] = {}
        """The points of the mistake's other transactions by GTID, listed only where the point
        changes.
        """
        self.ddl_points: dict[bytes, int] = {}
        """The point after each DDL transaction, by its GTID event."""
        self.unseen = ""
        """The reason why later DDL may be missing, or an empty string if none is missing."""
        self.ignores_case = ignores_case
        self._courses: dict[tuple[Table, int], SchemaHistory] = {}
        for ddl in self.ddl:
            self.tables.add(ddl.statement, ddl.gtid)
            self.ddl_points[ddl.gtid_event] = self.tables.now

    def point_of(self, found: Found, since: int = 0) -> int:
        """Return the point of a transaction that is not DDL, and is not before `since`."""
        return bisect_left(self.ddl, x=True, lo=since, key=lambda ddl: is_after(ddl.found, found))

    def course(self, logged: Table, point: int) -> SchemaHistory:
        """Return the schema history, from `point` on, of the table that was then named `logged`."""
        if (logged, point) not in self._courses:
            self._courses[logged, point] = self.tables.follow(logged, point)
        return self._courses[logged, point]

    def former(self, table: Table, point: int) -> Table | None:
        """Return the name that an existing table had at `point`, or None if it did not exist
        then.
        """
        return self._name_at_point(table, self.tables.now, point)

    def present(self, logged: Table, point: int) -> Table | None:
        """Return the current name of the table that was named `logged` at `point`.

        Return None for a dropped table, and for the shadow table of an online schema change.
        """
        table = self._name_at_point(logged, point, self.tables.now)
        former = table and self.former(table, point)
        return table if former and former.meets(logged) else None

    def _name_at_point(self, table: Table, at: int, point: int) -> Table | None:
        name = self.tables.name_at(table, at, point)
        if name is None and self.tables.name_at(table, at, at) is None:
            # The table was created by a statement that is not in the log.
            return table if self.course(table, min(at, point)).table else None
        return table if name and self.ignores_case and name.meets(table) else name
