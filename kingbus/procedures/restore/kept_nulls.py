"""Finds the NULLs that a mistake removed from columns that were made NOT NULL afterwards."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Final

from kingbus.procedures.mistakes.columns.former_types import as_logged
from kingbus.procedures.mistakes.log.event_cutter import EventCutter
from kingbus.procedures.restore.event_sorter import EventSorter
from kingbus.rows.column_map import ColumnMap
from kingbus.rows.definitions import Definition
from kingbus.rows.errors import InexactError
from kingbus.rows.exact_rows import ExactTable, Rows
from kingbus.rows.sessions import NULL
from kingbus.rows.table_maps import MappedTable, decode_table_map
from kingbus.statements.course import Course, Step, lineages
from kingbus.statements.statement import DELETE, Table

_BLANK: Final = Definition(name="", type="", charset="binary")


class KeptNulls:
    """Scans the mistake's transactions for removed NULLs. Raises MalformedEventError."""

    def __init__(self, course_of: Callable[[str, Table], Course], *, is_mariadb: bool) -> None:
        """`course_of` follows a table from the transaction with this GTID."""
        self.found: dict[tuple[Table, str], Step] = {}
        """By table and column, the step that makes it NOT NULL."""
        self._course_of = course_of
        self._is_mariadb = is_mariadb
        self._sorter = EventSorter(self._read_rows, lambda _: None)
        self._cutter = EventCutter(self._sorter.read)

    def begin(self, gtid: str, *, has_checksums: bool) -> None:
        self._cutter.name, self._cutter.has_checksums = gtid, has_checksums
        self._sorter.begin()

    def take(self, data: bytes) -> None:
        self._cutter.take(data)

    def end(self) -> None:
        self._cutter.end()

    def _read_rows(self, table: Table, table_map: bytes, event: bytes) -> None:
        course = self._course_of(self._cutter.name, table)
        names = [spec.name for spec in course.former or ()]
        mapped = decode_table_map(memoryview(table_map), is_mariadb=self._is_mariadb)
        for column in lineages(course.steps, names) if names else ():
            required = [(step, spec) for step, spec in column.specs if spec.is_nullable is False]
            if not required or (key := (table, required[0][1].name)) in self.found:
                continue
            first, has_null = column.specs[0][1], False
            with suppress(InexactError):  # reported when the rows are looked up
                if column.old in names[: len(mapped.columns)]:
                    at = names.index(column.old)
                    if mapped.columns[at].is_nullable:
                        has_null = [NULL] in _decoded(mapped, event, at).before
                elif not (column.old or first.is_generated or first.is_nullable is False):
                    # No backfill of an added column has reached the deleted rows.
                    is_delete = _decoded(mapped, event, None).kind == DELETE
                    has_null = is_delete and first.default in {"", NULL}
            if has_null:
                self.found[key] = required[0][0]


def _decoded(mapped: MappedTable, event: bytes, only: int | None) -> Rows:
    """Decode only the column `only` of a row event, without the table's definition."""
    then = tuple(replace(as_logged(each, _BLANK), charset="binary") for each in mapped.columns)
    mapping = ColumnMap(
        places=tuple(0 if at == only else None for at in range(len(then))), then=then
    )
    return ExactTable(mapped, [then[only or 0]], mapping).decode_all([event])[0]
