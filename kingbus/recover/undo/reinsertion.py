"""Predicts in a dry run whether plain INSERTs would bring a table's deleted rows back.

The full comparison writes each row to three temporary tables. This shortcut writes it once, to an empty copy of its
table. It names no obstacle: if there is one, the full comparison must follow.
"""

# ruff: noqa: S608 - names are quoted

from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Final

from kingbus.base.texts import quote_sql_identifier
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.recover.mistakes.table_structures import TableStructure
from kingbus.recover.undo.reports import TableUndoReport
from kingbus.recover.undo.session import Session
from kingbus.recover.undo.stages import columns_equal_values_sql
from kingbus.recover.undo.table_work import TableUndo

_NUMBER: Final = "`#kingbus_n`"
_ROWS_PER_ROUND: Final = 50_000
"""How many rows are sent before they are checked, so that an obstacle ends the attempt early."""
_ROWS_PER_QUERY: Final = 2000
"""Queries are short, because writers would queue behind an ALTER TABLE that waits for one."""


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
