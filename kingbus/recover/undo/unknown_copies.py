"""Refuses an undo if the selected transactions seem to include copying one table into another, as a hand-made schema
migration does.

Without triggers or a tool's usual table name, only the rows reveal such a copy: the undo would delete them from one
table while they stay in a similar table. The copying may itself be unwanted, so the operator must decide.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.base.texts import quote_sql_identifier
from kingbus.mysql.rows.definitions import QueryFunction
from kingbus.mysql.statements.history import is_shadow_table_name
from kingbus.mysql.statements.statement import INSERT, SYSTEM_SCHEMAS_SQL, QualifiedTableName
from kingbus.recover.mistakes.comparison import values_identical_sql
from kingbus.recover.mistakes.log.mistakes import UnwantedTransactions
from kingbus.recover.mistakes.table_structures import SchemaReader, TableStructure
from kingbus.recover.undo.plans import UndoPlan
from kingbus.recover.undo.table_work import TableUndo

_SHARED_COLUMN_RATIO_MIN: Final = 0.8
"""The fraction of the narrower table's columns that two tables must have in common before one is suspected to be a copy
of the other.
"""


def find_originals_of_table_copies(
    mistake: UnwantedTransactions, structures: Sequence[TableStructure], catalogue: SchemaReader, ask: QueryFunction
) -> dict[QualifiedTableName, list[TableStructure]]:
    """Find the tables that some of the selected transactions may have been filling as a copy, and map each to the
    tables with similar columns that could be its original.

    Raise KingbusError if such a copy has since been renamed to replace another table.
    """
    filled = set(_find_possible_table_copies(mistake))
    if not filled:
        return {}
    timeline = mistake.timeline
    for table in filled:
        for point, name in mistake.uses[table].names_by_ddl_position.items():
            if not name.may_be_same_table(table) and timeline.tables.get_table_name_at(table, point, point):
                # Refuse the undo, because the copy has since been renamed to replace the original table.
                raise _make_table_copy_error(name, table)
    columns: dict[QualifiedTableName, set[str]] = defaultdict(set)
    for schema, each, column in ask(
        "SELECT table_schema, table_name, column_name FROM information_schema.columns"  # noqa: S608
        f" WHERE table_schema NOT IN {SYSTEM_SCHEMAS_SQL}",
        (),
    ):
        columns[QualifiedTableName(schema, each)].add(column.lower())

    def may_be_original(other: QualifiedTableName, copy: TableStructure) -> bool:
        own, theirs = columns.get(copy.table, set()), columns[other]
        return (
            len(own & theirs) >= max(2, _SHARED_COLUMN_RATIO_MIN * min(len(own), len(theirs)))
            and other != copy.table
            and timeline.former_table_name(other, timeline.start) == other
            and not is_shadow_table_name(other, copy.table)
            and not any(trigger.may_write_to(other) for trigger in copy.triggers)
            and catalogue.is_readable_base_table(other)
        )

    return {
        structure.table: [catalogue.read_table_structure(it) for it in columns if may_be_original(it, structure)]
        for structure in structures
        if structure.table in filled
    }


def check_no_table_copy_undone(plan: UndoPlan) -> None:
    """Raise KingbusError if the undo would delete rows from a copy of a table, such as that of an online schema change,
    while the rows stay in the original table.

    The rows to undo must already be loaded into the temporary tables.
    """
    works = {work.structure.table: work for work in plan.tables}
    for table, originals in plan.originals.items():
        copy = works[table]
        for structure in originals:
            other = works.get(structure.table)
            # Count the rows that the undo deletes from the suspected copy and that the original table has too. Subtract
            # those that the undo also deletes from the original, because the two tables then stay consistent.
            count = _count_rows_in_both_tables(copy, structure, other)
            if count and (other is None or count > _count_rows_in_both_tables(other, copy.structure, copy)):
                raise _make_table_copy_error(table, structure.table)


def _find_possible_table_copies(mistake: UnwantedTransactions) -> Iterator[QualifiedTableName]:
    """Yield the tables that the selected transactions may have been filling as a copy of another table.

    Such a table receives inserts, is the only table changed by at least one of the transactions, and is not changed by
    all of them.
    """
    if len(mistake.uses) < 2:
        return
    only: dict[str, QualifiedTableName | None] = {}
    for table, use in mistake.uses.items():
        for gtid in use.gtids:
            only[gtid] = None if gtid in only else table
    alone = set(only.values())
    for table, use in mistake.uses.items():
        if INSERT in use.row_change_kinds and table in alone and len(use.gtids) < len(only):
            yield table


def _count_rows_in_both_tables(work: TableUndo, structure: TableStructure, other: TableUndo | None) -> int:
    """Count how many of the rows that the undo deletes from one table also exist in a similar table, whose definition
    is `structure`.

    Only a sample is counted, unless the undo changes the similar table too.
    """
    places = work.logged.places
    if not structure.key or not places.keys() >= set(structure.key):
        return 0
    own = {it.name.lower(): (it.declared_type, it.charset) for it in work.structure.columns}
    conditions = []
    for column in structure.columns:
        name = column.name.lower()
        if name not in places or column.is_hidden:
            continue
        theirs, (value,) = (f"r.{quote_sql_identifier(name)}", work.stage.qualify_column_names("l", [name]))
        if name in structure.key:
            if column.charset != "binary":
                value = f"CONVERT({value} USING {column.charset}) COLLATE {column.collation}"
            conditions.append(f"{theirs} = {value}")
        elif own[name] == (column.declared_type, column.charset) and not column.is_generated:
            if other and other.stage.restores_any_column([name]):
                # Ignore a column that the transactions to undo updated in the other table. If this table is a copy of
                # that table, the update may not have reached the copy yet.
                continue
            conditions.append(values_identical_sql(work.logged.columns[places[name]], theirs, value))
    query, count = (
        work.stage.count_deleted_rows_matching_sql(structure.table.sql, " AND ".join(conditions)),
        0,
    )
    for removed, shared in work.query_in_row_ranges(query):
        count += int(shared)
        if removed and other is None:
            break
    return count


def _make_table_copy_error(copy: QualifiedTableName, table: QualifiedTableName) -> KingbusError:
    return KingbusError(
        f"some of these transactions seem to copy {table} to {copy}, as an online schema change "
        "does, and the copy would lose those rows",
        hint="select only the mistake, by --table, --connection or its GTIDs; if the copying was "
        f"wrong too, undo it separately with --table {copy}",
    )
