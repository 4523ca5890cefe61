"""Predicts, in a dry run of `kingbus recover undo`, which keys and constraints the undo would violate.

After the undo, a table would have its current rows, minus the rows that the undo removes, plus the rows that it
restores. For the columns of a foreign key, that difference is kept in a temporary table, so that the real table is not
changed.

The full comparison writes each row to three temporary tables. `preview_reinsertion` is a shortcut that predicts whether
plain INSERTs would bring a table's deleted rows back. It writes each row once, to an empty copy of its table. It names
no obstacle: if there is one, the full comparison must follow.
"""


# ruff: noqa: S608 - names are quoted

import re
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Any, Final

from kingbus.base.texts import quote_sql_identifier
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.foreign_keys import ForeignKey
from kingbus.mysql.statements.statement import CHANGE_KIND_DELETE, CHANGE_KIND_UPDATE, INSERT, QualifiedTableName
from kingbus.recover.mistakes.errors import UndoRefusedError
from kingbus.recover.mistakes.table_structures import TableStructure
from kingbus.recover.undo.hazards import find_on_update_cascade_keys
from kingbus.recover.undo.reports import TableUndoReport, format_row_count
from kingbus.recover.undo.session import Session
from kingbus.recover.undo.stages import (
    SET_SERVER_TIME_ZONE_SQL,
    SET_UTC_TIME_ZONE_SQL,
    RowSkipReason,
    columns_equal_values_sql,
)
from kingbus.recover.undo.table_work import TableUndo

_CHECK_VIOLATED_ERROR_CODE: Final = 3819
_CHECK_CONSTRAINT_PATTERN: Final = re.compile(r"(?m)^  CONSTRAINT `(.*?)` CHECK (.*?),?$")

_NUMBER: Final = "`#kingbus_n`"
_ROWS_PER_ROUND: Final = 50_000
"""How many rows are sent before they are checked, so that an obstacle ends the attempt early."""
_ROWS_PER_QUERY: Final = 2000
"""Queries are short, because writers would queue behind an ALTER TABLE that waits for one."""


class DryRunConstraintChecker:
    """Predicts in a dry run whether an undo would violate a constraint. The checks write only to temporary tables.

    The rows to undo must have been compared with the real tables first. A new object is needed whenever the set of
    skipped rows changes.
    """

    def __init__(self, session: Session, tables: Sequence[TableUndo], generation: int) -> None:
        self.unchecked: list[str] = []
        """Descriptions of the constraints and triggers that a dry run cannot check, and that only the real undo will
        test. `check_no_constraint_violated` fills this list for the dry run's report.
        """
        self._session = session
        self._generation = generation
        self._works = {work.structure.table: work for work in tables if work.planned}
        self._fired = [t for work in tables for t in work.structure.triggers if t.kind in work.fired]
        self._balances: dict[tuple[QualifiedTableName, Sequence[str], bool], str] = {}
        self._broken = ""

    def skip_foreign_key_conflicts(self) -> bool:
        """Exclude from the undo the rows that have since gained child rows or lost their parent row, because undoing
        them would violate a foreign key.

        The report counts these rows as changed. Return whether any were found.
        """
        # First exclude from the undo the parent rows that it would delete although child rows refer to them. Keeping
        # those parents may mean that restored child rows are not orphaned after all.
        for mark, find in (
            (RowSkipReason.NEEDED, self._find_rows_with_children),
            (RowSkipReason.ORPHANED, self._find_rows_without_parent),
        ):
            tied = {work: set(find(work)) for work in self._works.values()}
            if any(tied.values()):
                for work, numbers in tied.items():
                    work.mark_rows_as_skipped(numbers, mark)
                return True
        return False

    def check_no_constraint_violated(self) -> None:
        """Raise UndoRefusedError if the undo would violate a constraint.

        Call this method once `skip_foreign_key_conflicts` has returned False.
        """
        if self._broken:
            raise UndoRefusedError(self._broken)
        for table, work in self._works.items():
            structure = work.structure
            if names := dict.fromkeys(t.name for t in structure.triggers if t.kind in work.fired):
                self.unchecked.append(f"what the triggers of {table} do when the undo fires them: {', '.join(names)}")
            elif not structure.are_triggers_visible:
                self.unchecked.append(
                    f"what the triggers of {table} do, if it has any; this database user cannot see triggers"
                )
            if work.planned.keys() & {INSERT, CHANGE_KIND_UPDATE}:
                self._validate_restored_rows(work)
                self.unchecked += [
                    f"whether other rows of {table} have the same values in unique key {name}"
                    for name in structure.computed_unique_key_names
                ]
                if structure.unique_keys and not structure.key:
                    self.unchecked.append(
                        f"whether other rows of {table} already have the unique values of the restored rows"
                    )

    def _validate_restored_rows(self, work: TableUndo) -> None:
        """In a dry run, insert the rows that the undo would restore into an empty temporary copy of their table, so
        that the server checks their constraints. Raises UndoRefusedError on a violation.
        """
        session, table = self._session, work.structure.table
        work.verify_copied_values()
        name = f"#kingbus_e{list(self._works).index(table)}"
        copy = QualifiedTableName(table.schema, name).sql
        try:
            session.run(f"CREATE TEMPORARY TABLE {copy} LIKE {table.sql}")
        # Report the constraints as unchecked if the server cannot create the temporary copy, as for a table with
        # partitions or a FULLTEXT index.
        except ServerRefusedError:
            self.unchecked.append(f"whether the restored rows fit the constraints and partitions of {table}")
            return
        error = self._insert_rows_into_copy(work, copy)
        # After a constraint error, retry without the rows that applications wrote during the dry run. Each statement
        # reads its own snapshot, so the conflicting values may never have existed at the same time.
        if error and (count := work.skip_concurrently_written_rows()):
            self.unchecked.append(
                f"the constraints of {table} for {format_row_count(count)} that other sessions wrote during the dry run"
            )
            error = self._insert_rows_into_copy(work, copy)
        if error is None:
            return
        reason = str(error)
        # MySQL gives the CHECK constraints of the temporary copy new names, so put the real table's constraint names
        # into the error message.
        if error.code == _CHECK_VIOLATED_ERROR_CODE:
            names = self._read_check_constraints(table.sql)
            for condition, given in self._read_check_constraints(copy).items():
                reason = reason.replace(f"'{given}'", f"'{names.get(condition, given)}'")
        reason = reason.replace(name, table.name)
        raise UndoRefusedError(f"{table} would reject the rows that the undo restores: {reason}") from error

    def _insert_rows_into_copy(self, work: TableUndo, copy: str) -> ServerRefusedError | None:
        try:
            self._session.run(SET_SERVER_TIME_ZONE_SQL, work.stage.copy_restored_rows_sql(copy))
        except ServerRefusedError as error:
            return error
        finally:
            self._session.run(SET_UTC_TIME_ZONE_SQL)
        return None

    def _read_check_constraints(self, table: str) -> dict[str, str]:
        """Map the condition of each CHECK constraint of the table to the constraint's name."""
        definition = str(self._session.query_rows(f"SHOW CREATE TABLE {table}")[0][1])
        return {condition: name for name, condition in _CHECK_CONSTRAINT_PATTERN.findall(definition)}

    def _find_rows_with_children(self, work: TableUndo) -> Iterator[int]:
        cascading = find_on_update_cascade_keys(work.structure, work.logged.use.cascading_kinds, work.logged.updated)
        for key in work.structure.foreign_keys_from_children:
            if not (CHANGE_KIND_DELETE in work.planned or work.stage.restores_any_column(key.referenced_columns)):
                continue
            # Find out whether a trigger may satisfy the foreign key, by deleting the child rows or by assigning them to
            # another parent row.
            is_mended = any(
                t.deletes_from_table(key.child_table)
                or (t.may_write_to(key.child_table) and not t.inserts_into_table(key.child_table))
                for t in self._fired
            )
            if not self._can_predict_key_violations(key, is_mended=is_mended):
                continue
            values = work.stage.qualify_column_names("h", key.referenced_columns)
            parents = self._count_rows_after_undo_sql(key, values, is_parent=True)
            condition = f"{parents} < 1 AND {self._count_rows_after_undo_sql(key, values, is_parent=False)} > 0"
            if key in cascading:
                condition += f" AND p.kind = '{CHANGE_KIND_DELETE}'"
            for number, kind, row in self._query_child_rows_with_timeout(
                work, key, work.stage.select_current_keys_sql(condition)
            ):
                if work.structure.key and kind.decode() == CHANGE_KIND_DELETE:
                    yield number
                else:
                    self._record_violation(
                        key.parent_table,
                        row,
                        f"is referred to by rows that stay after the undo, which would violate the foreign key: {key}",
                    )

    def _find_rows_without_parent(self, work: TableUndo) -> Iterator[int]:
        for key in work.structure.foreign_keys_to_parents:
            is_mended = any(t.inserts_into_table(key.parent_table) for t in self._fired) or any(
                key.parent_table == link.child_table
                for other in self._works.values()
                for link in find_on_update_cascade_keys(
                    other.structure, other.logged.use.cascading_kinds, other.logged.updated
                )
            )
            if not self._can_predict_key_violations(key, is_mended=is_mended):
                continue
            values = work.stage.qualify_column_names("w", key.columns)
            parents = self._count_rows_after_undo_sql(key, values, is_parent=True)
            for number, row in work.query_in_row_ranges(work.stage.select_referring_rows_sql(key, f"{parents} < 1")):
                if work.structure.key:
                    yield number
                else:
                    self._record_violation(
                        key.child_table, row, f"would refer to a row that is gone, if the undo restored it: {key}"
                    )

    def _query_child_rows_with_timeout(self, work: TableUndo, key: ForeignKey, query: str) -> Iterator[tuple[Any, ...]]:
        """In a dry run, run a query that counts the child rows of the foreign key `key`, and yield its results.

        If the query times out, as it may when a parent has millions of children, report the foreign key as unchecked.
        """
        for part in work.stage.split_by_row_ranges(query):
            if (rows := self._session.query_with_time_limit(part)) is None:
                self.unchecked.append(f"{key}, whose child rows take too long to count in a dry run")
                return
            yield from rows

    def _record_violation(self, table: QualifiedTableName, row: str, what: str) -> None:
        self._broken = self._broken or f"a row of {table} ({row}) {what}"

    def _can_predict_key_violations(self, key: ForeignKey, *, is_mended: bool) -> bool:
        """Tell whether a dry run can predict violations of the foreign key `key`. If not, add the key to the list
        `unchecked`.

        Prediction is impossible if a trigger or cascade may fix the violation (`is_mended`), or if the key has
        generated columns.
        """
        child = self._works.get(key.child_table)
        if not is_mended and (child is None or child.logged.places.keys() >= set(key.columns)):
            return True
        if str(key) not in self.unchecked:
            self.unchecked.append(str(key))
        return False

    def _count_rows_after_undo_sql(self, key: ForeignKey, values: Sequence[str], *, is_parent: bool) -> str:
        """Build an SQL expression that counts the parent or child rows that would have these values after the undo."""
        table, names = (key.parent_table, key.referenced_columns) if is_parent else (key.child_table, key.columns)
        now = f"(SELECT COUNT(*) FROM {table.sql} r WHERE {columns_equal_values_sql('r', names, values)})"
        if (work := self._works.get(table)) is None:
            return now
        places = [work.logged.places[name] for name in names]
        columns = [f"c{at}" for at in places]
        # Keep the undo's added and removed key values in separate temporary tables for the parent and the child side of
        # a foreign key, because MySQL cannot open a temporary table twice in one query.
        side = table, names, is_parent
        if side not in self._balances:
            name = QualifiedTableName(table.schema, f"#kingbus_b{self._generation}_{len(self._balances)}").sql
            own = f"n BIGINT AUTO_INCREMENT PRIMARY KEY, sign INT, KEY k ({', '.join(columns)})"
            self._session.run(
                work.stage.tables.create_temporary_table_sql(name, own, places),
                *work.stage.fill_row_delta_table_sql(name, places),
            )
            self._balances[side] = name
        return (
            f"{now} + (SELECT IFNULL(SUM(b.sign), 0) FROM {self._balances[side]} b"
            f" FORCE INDEX (k) WHERE {columns_equal_values_sql('b', columns, values)})"
        )


def preview_reinsertion(
    session: Session, tables: Sequence[TableUndo], advance: Callable[[int], None]
) -> list[TableUndoReport] | None:
    """Return a report for each table if all rows fit, or None if that is not shown."""
    parents = {key.parent_table for work in tables for key in work.structure.foreign_keys_to_parents}
    if any(work.structure.table in parents or work.structure.computed_unique_key_names for work in tables):
        return None
    reports = []
    for number, work in enumerate(tables):
        copy = QualifiedTableName(work.structure.table.schema, f"#kingbus_r{number}").sql
        try:
            count = _try_rows(session, work, copy, advance)
        except ServerRefusedError:
            return None
        if count is None:
            return None
        reports.append(work.make_report(insert=count))
    return reports


def _try_rows(session: Session, work: TableUndo, copy: str, advance: Callable[[int], None]) -> int | None:
    """Insert the deleted rows into `copy`, and return their number, or None at an obstacle."""
    session.run(f"CREATE TEMPORARY TABLE {copy} LIKE {work.structure.table.sql}")
    # An ordinary index over columns rejects no row, and is costly to fill.
    parts = session.query_rows(f"SHOW INDEX FROM {copy}")
    needed = {name for _, repeats, name, _, column, *_ in parts if not (int(repeats) and column)}
    unneeded = {name for _, _, name, *_ in parts} - needed
    drops = "".join(f", DROP KEY {quote_sql_identifier(name)}" for name in unneeded)
    session.run(f"ALTER TABLE {copy} ADD {_NUMBER} BIGINT, ADD KEY {_NUMBER} ({_NUMBER}){drops}")
    columns = ", ".join(column.quoted for column in work.logged.columns)
    insert = {copy: f"INSERT INTO {copy} ({_NUMBER}, {columns})"}
    rows = (
        (copy, f"{number},{','.join(before)}")
        for number, (before, _) in enumerate(work.logged.iter_row_changes(advance))
    )
    obstacles, count = list(_obstacles_sql(work.structure)), 0
    while sent := session.insert_rows_in_batches(insert, islice(rows, _ROWS_PER_ROUND)):
        if any(
            session.query_rows(
                f"SELECT 1 FROM {copy} c FORCE INDEX ({_NUMBER}) {obstacle}"
                f" AND c.{_NUMBER} BETWEEN {first} AND {first + _ROWS_PER_QUERY - 1} LIMIT 1"
            )
            for first in range(count, count + sent, _ROWS_PER_QUERY)
            for obstacle in obstacles
        ):
            return None
        count += sent
    return count


def _obstacles_sql(structure: TableStructure) -> Iterator[str]:
    """Yield joins that find the rows `c` whose unique values are taken or whose parent is gone."""

    def values(names: Sequence[str]) -> list[str]:
        return [f"c.{quote_sql_identifier(name)}" for name in names]

    for names in dict.fromkeys(map(tuple, (structure.key, *structure.unique_keys))):
        equal = columns_equal_values_sql("t", names, values(names))
        yield f"STRAIGHT_JOIN {structure.table.sql} t WHERE {equal}"
    for key in structure.foreign_keys_to_parents:
        equal = columns_equal_values_sql("t", key.referenced_columns, values(key.columns))
        given = " AND ".join(f"NOT {value} <=> NULL" for value in values(key.columns))
        yield (
            f"LEFT JOIN {key.parent_table.sql} t ON {equal}"
            f" WHERE t.{quote_sql_identifier(key.referenced_columns[0])} IS NULL AND {given}"
        )
