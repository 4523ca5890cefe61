"""Keeps `kingbus recover undo` away from the copies that schema changes make of tables.

Online schema change tools such as gh-ost fill a temporary copy (a shadow table) and then swap it in. The tool repeats
every change of the original table in the copy, including the undo's changes. Undoing the copy's own row events would
permanently remove rows that the tool has already copied, so such a copy is excluded from the undo.

The selected transactions may also include copying one table into another, as a hand-made schema migration does. Without
triggers or a tool's usual table name, only the rows reveal such a copy: the undo would delete them from one table while
they stay in a similar table. The copying may itself be unwanted, so the undo is refused, and the operator must decide.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.base.texts import quote_sql_identifier
from kingbus.mysql.binlog.header import EVENT_TYPE_OFFSET
from kingbus.mysql.rows.definitions import QueryFunction
from kingbus.mysql.rows.layout import CHANGE_KIND_BY_ROW_EVENT_TYPE
from kingbus.mysql.statements.statement import (
    CHANGE_KIND_DELETE,
    CHANGE_KIND_UPDATE,
    INSERT,
    SYSTEM_SCHEMAS_SQL,
    QualifiedTableName,
)
from kingbus.recover.mistakes.errors import UndoRefusedError
from kingbus.recover.mistakes.log.mistakes import UnwantedTransactions
from kingbus.recover.mistakes.lookups import values_identical_sql
from kingbus.recover.mistakes.table_structures import SchemaReader, TableStructure
from kingbus.recover.search.history import is_shadow_table_name
from kingbus.recover.undo import triggers
from kingbus.recover.undo.plans import UndoPlan
from kingbus.recover.undo.table_work import TableUndo

_GH_OST_PROGRESS_SUFFIX: Final = "_ghc"
"""The name suffix of the table in which gh-ost records its progress."""
_TABLE_NAME_PREFIX_CHARS_MIN: Final = 50
"""An online schema change may truncate a long table name when it names its shadow table, but keeps at least this many
characters.
"""

_SHARED_COLUMN_RATIO_MIN: Final = 0.8
"""The fraction of the narrower table's columns that two tables must have in common before one is suspected to be a copy
of the other.
"""


class ShadowTableDetector:
    """Finds the temporary table copies (shadow tables) made by online schema change tools such as gh-ost, which an undo
    must not change directly.

    They include copies of the tables that the undo restores, and tables changed by the selected transactions that are
    themselves such copies. The methods raise UndoRefusedError if an undo would be unsafe.
    """

    def __init__(self, mistake: UnwantedTransactions, catalogue: SchemaReader, ask: QueryFunction) -> None:
        self.shadows: set[QualifiedTableName] = set()
        """The temporary copies that online schema change tools have made of the tables affected by the undo.
        `exclude_shadow_tables` fills this set.
        """
        self._mistake = mistake
        self._uses = mistake.uses
        self._timeline = mistake.timeline
        self._catalogue = catalogue
        schemas = tuple({table.schema for table in self._uses})

        def listed(query: str) -> set[QualifiedTableName]:
            return {QualifiedTableName(schema, name) for schema, name in ask(query, (schemas,))}

        self._present = listed(
            "SELECT table_schema, table_name FROM information_schema.tables WHERE table_schema IN %s"
        )
        self._with_triggers = listed(
            "SELECT event_object_schema, event_object_table FROM information_schema.triggers"
            " WHERE event_object_schema IN %s AND event_manipulation = 'DELETE'"
        )

    def exclude_shadow_tables(self) -> list[str]:
        """Exclude the shadow tables of online schema changes from the tables to undo, and return a note for the report
        about each excluded table.
        """
        self._check_no_table_swap_in_progress()
        shadows = dict(
            (
                *self._find_shadow_tables_by_triggers(),
                *self._find_shadow_tables_by_name(),
                *self._find_shadow_tables_by_later_ddl(),
            )
        )
        for shadow, table in shadows.items():
            self._check_no_extra_unique_keys(shadow, table)
        self.shadows = set(shadows)
        left = {shadow: shadows[shadow] for shadow in self._uses if shadow in shadows}
        if len(left) == len(self._uses):
            shadow, table = left.popitem()
            raise UndoRefusedError(
                f"the selected transactions only fill {shadow}, the temporary copy for an online "
                f"schema change of {table}",
                hint=f"name the transactions that have changed {table} itself, not its temporary copy",
            )
        for shadow in left:
            del self._uses[shadow]
        self._check_copy_triggers_visible()
        self._check_not_replaced_by_trigger_copy()
        return [
            f"{shadow} is left out of the undo, since it only follows the changes of {table} as "
            "an online schema change's copy"
            for shadow, table in left.items()
        ]

    def _find_shadow_tables_by_later_ddl(self) -> Iterator[tuple[QualifiedTableName, QualifiedTableName]]:
        """Yield (copy, original) for each table to undo that was the temporary copy of an online schema change, as
        shown by later DDL that renamed the copy to the original's name or dropped it.
        """
        history = self._timeline.tables
        for shadow, use in self._uses.items():
            if any(self._timeline.current_table_name(name, point) for point, name in use.names_by_ddl_position.items()):
                continue
            point, name = max(use.names_by_ddl_position.items())
            if table := history.get_table_name_at(name, point, history.now):
                if table != shadow:
                    yield shadow, table
                continue
            for table in self._uses:
                former = self._timeline.former_table_name(table, point)
                if former and name in history.get_active_shadow_tables(former, point):
                    yield shadow, table

    def _find_shadow_tables_by_name(self) -> Iterator[tuple[QualifiedTableName, QualifiedTableName]]:
        for own in self._uses:
            for other in self._present | self._uses.keys():
                for shadow, table in (own, other), (other, own):
                    if _has_shadow_name_of_table(shadow, table) and not self._is_only_named_like_shadow(shadow, table):
                        yield shadow, table

    def _is_only_named_like_shadow(self, shadow: QualifiedTableName, table: QualifiedTableName) -> bool:
        """Tell whether `shadow` is an ordinary table that is merely named like an online schema change's copy of
        `table`.

        That is so if one transaction changed both tables although `table` has no trigger, because a tool without
        triggers writes its copy in separate transactions.
        """
        return (
            {shadow, table} <= self._present
            and table not in self._with_triggers
            and self._catalogue.grants.has_privilege("TRIGGER", table)
            and self._are_changed_in_same_transaction(shadow, table)
        )

    def _find_shadow_tables_by_triggers(self) -> Iterator[tuple[QualifiedTableName, QualifiedTableName]]:
        """Yield (copy, original) for each table that the triggers of another table fill, as in pt-online-schema-change.

        Such a table may also be a permanent copy with columns of its own. It is therefore yielded only if it cannot be
        undone like any other table.
        """
        for table in self._with_triggers:
            own = self._catalogue.read_triggers(table)
            for copy in triggers.find_trigger_filled_copies(table, own, self._uses):
                if overwrites := any(t.kind == CHANGE_KIND_UPDATE and t.inserts_into_table(copy) for t in own):
                    self._check_no_extra_unique_keys(copy, table)
                apart = self._change_kinds_only_in_copy(copy, table)
                if apart == {INSERT} or (overwrites and CHANGE_KIND_UPDATE in self._change_kinds_of_table(table)):
                    if apart - {INSERT}:
                        raise UndoRefusedError(
                            f"{copy} was changed both directly and by the triggers of {table}",
                            hint="undo these transactions separately, the newest first",
                        )
                    yield copy, table

    def _change_kinds_of_table(self, table: QualifiedTableName) -> set[str]:
        return self._uses[table].row_change_kinds if table in self._uses else set()

    def _gtids_that_changed_table(self, table: QualifiedTableName) -> set[str]:
        return set(self._uses[table].gtids) if table in self._uses else set()

    def _are_changed_in_same_transaction(self, one: QualifiedTableName, other: QualifiedTableName) -> bool:
        return not self._gtids_that_changed_table(one).isdisjoint(self._gtids_that_changed_table(other))

    def _change_kinds_only_in_copy(self, copy: QualifiedTableName, table: QualifiedTableName) -> set[str]:
        """Return the kinds of changes (insert, update, delete) that were made to the table `copy` by transactions that
        did not also change `table`.
        """
        if self._gtids_that_changed_table(copy) <= self._gtids_that_changed_table(table):
            return set()
        turns = {run.turn for run in self._mistake.iter_row_event_groups(table)} if table in self._uses else set()
        apart = (run for run in self._mistake.iter_row_event_groups(copy) if run.turn not in turns)
        return {CHANGE_KIND_BY_ROW_EVENT_TYPE[event[EVENT_TYPE_OFFSET]] for run in apart for event in run.events}

    def _check_no_table_swap_in_progress(self) -> None:
        """Raise UndoRefusedError if an online schema change is in the middle of replacing an affected table with its
        copy.

        The replacement may take two RENAME statements, and foreign keys refer to the old table until the tool has
        rebuilt them.
        """
        timeline = self._timeline
        for name in {name for use in self._uses.values() for name in use.names_by_ddl_position.values()}:
            if name not in self._present and any(is_shadow_table_name(t, name) for t in self._present):
                raise UndoRefusedError(
                    f"an online schema change is replacing {name}",
                    hint="repeat the command when the online schema change has renamed or "
                    "dropped its copy of the table",
                )
        for key in self._catalogue.foreign_keys if timeline.ddl else ():
            former = timeline.former_table_name(key.parent_table, timeline.start)
            table = former and timeline.current_table_name(former, timeline.start)
            if not table or key.parent_table in {table, key.child_table}:
                continue
            if key.child_table in self._uses or self._change_kinds_of_table(table) - {CHANGE_KIND_DELETE}:
                raise UndoRefusedError(
                    f"an online schema change has replaced {table}, but {key.child_table} still refers to "
                    f"{key.parent_table}",
                    hint=f"repeat the command when the foreign key of {key.child_table} refers to {table} again",
                )

    def _check_not_replaced_by_trigger_copy(self) -> None:
        """Raise UndoRefusedError if an affected table has since been renamed and replaced by a table that an online
        schema change may have filled through triggers.
        """
        for table, use in self._uses.items():
            for name in set(use.names_by_ddl_position.values()) - {table}:
                if self._may_be_trigger_copy(name, table):
                    raise UndoRefusedError(
                        f"{name} was replaced since the transactions to undo by a table that an "
                        "online schema change may have filled as its copy"
                    )

    def _may_be_trigger_copy(self, copy: QualifiedTableName, table: QualifiedTableName) -> bool:
        """Tell whether triggers may have turned updates of `table` into inserts into `copy`."""
        return (
            copy != table
            and CHANGE_KIND_UPDATE in self._change_kinds_of_table(table)
            and INSERT in self._change_kinds_of_table(copy)
            and self._are_changed_in_same_transaction(copy, table)
        )

    def _check_no_extra_unique_keys(self, shadow: QualifiedTableName, table: QualifiedTableName) -> None:
        """Raise UndoRefusedError if `shadow`, an online schema change's copy of `table`, has a unique key that `table`
        lacks.

        Such tools write with REPLACE and INSERT IGNORE, so restored rows that violate the new key would be dropped
        silently.
        """
        if not self._change_kinds_of_table(table) & {CHANGE_KIND_DELETE, CHANGE_KIND_UPDATE} or shadow.name.endswith(
            _GH_OST_PROGRESS_SUFFIX
        ):
            return
        if not {shadow, table} <= self._present:
            return
        old, new = map(self._catalogue.read_table_structure, (table, shadow))
        for key in new.unique_keys:
            if not any(set(unique) <= set(key) for unique in old.unique_keys):
                raise UndoRefusedError(
                    f"{table} is being copied to {shadow}, whose new unique key "
                    f"({', '.join(key)}) could silently drop rows after an undo",
                    hint="repeat the command when the schema change has finished, or when you "
                    f"have stopped it and removed its triggers and {shadow}",
                )

    def _check_copy_triggers_visible(self) -> None:
        """Raise UndoRefusedError if two tables to undo look like an original and its trigger-maintained copy, but the
        MySQL user lacks the TRIGGER privilege to check.
        """
        tables = [table for table in self._uses if table in self._present]
        for table in tables:
            if self._catalogue.grants.has_privilege("TRIGGER", table):
                continue
            columns = {column.name for column in self._catalogue.read_column_definitions(table)}
            for other in tables:
                if not self._may_be_trigger_copy(other, table):
                    continue
                shared = columns.intersection(c.name for c in self._catalogue.read_column_definitions(other))
                if 2 * len(shared) >= len(columns):
                    raise UndoRefusedError(
                        f"this user cannot see whether triggers copy {table} to {other}",
                        hint=f"to let the user see them: GRANT TRIGGER ON {table.sql}",
                    )


def _has_shadow_name_of_table(shadow: QualifiedTableName, table: QualifiedTableName) -> bool:
    # Reject most names with a cheap substring test first, which saves time in a schema with many tables.
    if table.name[:_TABLE_NAME_PREFIX_CHARS_MIN] not in shadow.name:
        return False
    return is_shadow_table_name(shadow, table) or shadow == QualifiedTableName(
        table.schema, f"_{table.name}{_GH_OST_PROGRESS_SUFFIX}"
    )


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
    query = work.stage.count_deleted_rows_matching_sql(structure.table.sql, " AND ".join(conditions))
    count = 0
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
