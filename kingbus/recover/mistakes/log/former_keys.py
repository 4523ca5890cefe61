"""Uses the DDL in the binlog to prove that a DELETE to be undone did not cascade to child tables, when foreign keys
have been added or dropped since the DELETE.

Cascaded changes are not in the binlog, so an undo could not restore them.
"""

import re
from collections.abc import Collection, Iterator, Sequence
from typing import Final

from kingbus.mysql.servers.foreign_keys import ForeignKey
from kingbus.mysql.statements.statement import ParsedBinlogStatement, QualifiedTableName
from kingbus.recover.mistakes.log.timeline import DdlTimeline
from kingbus.recover.mistakes.table_structures import SchemaReader, TableStructure
from kingbus.recover.search.table_history import trace_column_changes

_ON_DELETE_ACTION_PATTERN: Final = re.compile(r"(?is)\bDELETE\b.*\b(?:CASCADE|SET)\b")
_DROP_INDEX_PATTERN: Final = re.compile(r"(?i)\bDROP\s+(?:INDEX|KEY|PRIMARY|CONSTRAINT)\b")
_PT_OSC_FOREIGN_KEY_REBUILD_PATTERN: Final = re.compile(
    r"DROP FOREIGN KEY `_*([^`]+)`, ADD CONSTRAINT `_*\1` FOREIGN KEY \([^)]+\)"
    r" REFERENCES `([^`]+)`\.`([^`]+)`"
)
"""Matches the ALTER TABLE clause with which pt-online-schema-change drops and recreates a child table's foreign key, so
that the key refers to the new copy of the parent table. The ON DELETE and ON UPDATE rules stay the same.
"""


def ddl_drops_no_cascading_foreign_key(
    timeline: DdlTimeline, point: int, parents: Collection[QualifiedTableName]
) -> bool:
    """Tell whether the DDL statement at index `point` certainly dropped no foreign key that cascaded deletes from the
    tables `parents`.

    Proving that requires all DDL of the altered table since its CREATE TABLE, unless the statement merely recreates its
    foreign keys, as pt-online-schema-change does.
    """
    statement = timeline.ddl[point].parsed_statement
    if statement.may_change_unlisted_tables or not statement.tables:
        return False
    names = {name for parent in parents for name in timeline.tables.get_all_table_names(parent)}
    if _only_rebuilds_foreign_keys(timeline, point):
        return not _may_define_cascading_foreign_key(statement, names)
    return had_no_cascading_foreign_key(timeline, statement.tables[0], point, parents)


def had_no_cascading_foreign_key(
    timeline: DdlTimeline, child: QualifiedTableName, point: int, parents: Collection[QualifiedTableName]
) -> bool:
    """Tell whether the DDL in the binlog proves that the table `child` had no foreign key with ON DELETE CASCADE or SET
    NULL to any of the tables `parents`.

    The proof needs every DDL statement of `child`, from its CREATE TABLE up to index `point` of `timeline`.
    """
    if timeline.schema_history(child, point).initial_columns is None:
        return False
    names = {name for parent in parents for name in timeline.tables.get_all_table_names(parent)}
    return not any(_may_define_cascading_foreign_key(each.parsed_statement, names) for each in timeline.ddl[:point])


def find_tables_replaced_by_rename(timeline: DdlTimeline) -> Iterator[QualifiedTableName]:
    """Yield each table that was dropped after the unwanted transactions and replaced by renaming another table to its
    name, as an online schema change does. The original table's foreign keys are gone with it.
    """
    renames = (pair for ddl in timeline.ddl[timeline.start :] for pair in ddl.parsed_statement.table_renames)
    for table in dict.fromkeys(QualifiedTableName(new.schema_name, new.table) for _, new in renames):
        if timeline.schema_history(table, timeline.start).table is None and all(
            timeline.tables.get_table_name_at(table, at, at) for at in (timeline.start, timeline.tables.now)
        ):
            yield table


def may_have_had_foreign_key(
    timeline: DdlTimeline, catalogue: SchemaReader, child: QualifiedTableName, parent: TableStructure
) -> bool:
    """Tell whether the table `child` may once have had a foreign key to `parent` that was dropped since.

    Dropping a foreign key keeps its indexes, so the answer is False only if the two tables certainly have no indexed
    columns of matching types.
    """
    own, theirs = (_possible_foreign_key_column_types(timeline, catalogue, each) for each in (child, parent.table))
    if own is None or theirs is None:
        return True
    if child == parent.table and len(parent.key) == 1:
        # When looking for a former foreign key from a table to itself, rule out the primary key column and the columns
        # that refer to other tables. They are indexed for another reason.
        others = [key.columns for key in parent.foreign_keys_to_parents if key.parent_table != child]
        own = {name: it for name, it in own.items() if (name,) not in (parent.key, *others)}
    return not set(own.values()).isdisjoint(theirs.values())


def _possible_foreign_key_column_types(
    timeline: DdlTimeline, catalogue: SchemaReader, table: QualifiedTableName
) -> dict[str, str] | None:
    """Return the columns of a table that may have been the first column of an index, and so of a former foreign key,
    mapped to their types. Return None if the table is unreadable or its columns have been altered.

    Integer types are kept, because they must match on both sides of a foreign key. All other types are returned as "".
    """
    former = timeline.former_table_name(table, timeline.start)
    steps = timeline.schema_history(former, timeline.start).steps if former else ()
    if any(each.old_name for each in trace_column_changes(steps)) or not catalogue.is_readable_base_table(table):
        return None
    types = {
        each.name.lower(): each.type if each.type.endswith("int") else ""
        for each in catalogue.read_column_definitions(table)
    }
    if not former or any(_DROP_INDEX_PATTERN.search(step.statement.text) for step in steps):
        return types
    return {name: types.get(name, "") for name in catalogue.read_first_index_columns(table)}


def were_foreign_keys_added_after(timeline: DdlTimeline, point: int, keys: Sequence[ForeignKey]) -> bool:
    """Tell whether all foreign keys in `keys` were created by DDL at or after index `point` of `timeline`. If so, a
    DELETE logged before that DDL cannot have cascaded through them.
    """

    def is_added(key: ForeignKey) -> bool:
        child = timeline.former_table_name(key.child_table, point)
        # The child table did not exist yet at `point`, so its foreign key counts as added later. That does not hold if
        # the table has taken over an older table's name, because it may be a copy of that table and its foreign keys.
        if child is None:
            return timeline.tables.get_table_name_at(key.child_table, point, point) is None
        parent = re.escape(key.parent_table.name)
        clause = rf"(?i)\bREFERENCES\s+(\S+\.)?`?{parent}`?\s*\([^)]*\)[\w\s]*DELETE\s+(CASCADE|SET)"
        return any(
            step.statement.verb == "ALTER"
            and timeline.former_table_name(key.parent_table, step.history_position) == key.parent_table
            and "EXISTS" not in step.statement.text.upper()
            and re.search(clause, step.statement.text)
            for step in timeline.schema_history(child, point).steps
        )

    return len({key.child_table for key in keys}) == len(keys) and all(map(is_added, keys))


def _only_rebuilds_foreign_keys(timeline: DdlTimeline, point: int) -> bool:
    """Tell whether the DDL statement at index `point` only drops and recreates foreign keys so that they refer to a
    parent table that pt-online-schema-change has just swapped in.
    """
    text, history = timeline.ddl[point].parsed_statement.text, timeline.tables
    parents = [
        QualifiedTableName(schema, name) for _, schema, name in _PT_OSC_FOREIGN_KEY_REBUILD_PATTERN.findall(text)
    ]

    def is_just_swapped(parent: QualifiedTableName) -> bool:
        old = history.get_table_name_at(QualifiedTableName(parent.schema, f"_{parent.name}_old"), point, timeline.start)
        return old == parent

    drops = re.findall(r"(?i)\bDROP\b", text)
    return 0 < len(parents) == len(drops) and all(map(is_just_swapped, parents))


def _may_define_cascading_foreign_key(
    statement: ParsedBinlogStatement, parents: Collection[QualifiedTableName]
) -> bool:
    """Tell whether a DDL statement may define a foreign key with ON DELETE CASCADE or SET NULL that refers to one of
    the tables `parents`. The test only matches words, and returns True when unsure.
    """
    clauses = re.sub('[`"]', " ", statement.text.lower()).partition("references")[2]
    words = set(re.findall(r"\w+", clauses))
    is_named = any(words.issuperset(re.findall(r"\w+", each.name.lower())) for each in parents)
    return is_named and bool(_ON_DELETE_ACTION_PATTERN.search(clauses))
