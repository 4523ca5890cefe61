"""Analyzes the triggers that `kingbus recover undo` will fire. A session cannot disable triggers, so the undo
compensates for them.

If a trigger overwrites a column of a restored row, the undo updates the row again, uses `SET timestamp` for NOW(), or
deletes and reinserts the row if that fires no trigger that writes. If a trigger maintains a copy or a sum in another
table, the undo restores the trigger's table first, and then corrects the other table.

A ledger to which triggers append reversing entries is left alone, with a warning, and so is the table copy of an online
schema change (see `shadow_tables`). The undo is refused if a trigger would orphan a row, set a key to anything but
NOW(), or copy rows under new keys.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from kingbus.mysql.servers.foreign_keys import ForeignKey
from kingbus.mysql.statements.statement import CHANGE_KIND_DELETE, CHANGE_KIND_UPDATE, INSERT, QualifiedTableName
from kingbus.recover.mistakes.log.mistakes import UnwantedTableChanges
from kingbus.recover.mistakes.programs import find_tables_in_program_writes
from kingbus.recover.mistakes.table_structures import TableStructure, Trigger

_OPPOSITE_CHANGE_KINDS: Final = {
    INSERT: CHANGE_KIND_DELETE,
    CHANGE_KIND_UPDATE: CHANGE_KIND_UPDATE,
    CHANGE_KIND_DELETE: INSERT,
}
_UPSERT_STATEMENT_PATTERN: Final = re.compile(r"(?i)\bON\s+DUPLICATE\b|\bREPLACE\b(?!\s*\()")


def sort_tables_by_trigger_writes(structures: Sequence[TableStructure]) -> list[TableStructure]:
    """Order the tables of an undo so that each comes before the tables that its triggers write to, unless the triggers
    form a cycle.

    A row that a trigger inserts can be corrected afterwards, whereas restoring that row first would make the trigger
    fail with a duplicate key.
    """

    def writers(structure: TableStructure) -> int:
        found = {structure.table}
        while more := {each.table for each in structures if _triggers_may_write_to(each, found)} - found:
            found |= more
        return len(found)

    return sorted(structures, key=lambda s: (not any(t.may_write_other_rows for t in s.triggers), writers(s)))


def find_trigger_audit_tables(
    structures: Sequence[TableStructure], uses: Mapping[QualifiedTableName, UnwantedTableChanges]
) -> set[QualifiedTableName]:
    """Return the tables to which triggers append one row for each change of another table, such as a ledger or an audit
    log. The undo leaves such tables alone.

    The undo's own changes make the triggers append the reversing rows, so deleting the original rows too would reverse
    the ledger twice. The result does not depend on which rows are undone, so a repeated undo also keeps these rows.
    """

    def is_journal(table: QualifiedTableName) -> bool:
        adding = {
            (structure.table, each.kind)
            for structure in structures
            for each in structure.triggers
            if each.inserts_into_table(table) and not _UPSERT_STATEMENT_PATTERN.search(each.body)
        }
        opposites = {(at, _OPPOSITE_CHANGE_KINDS[kind]) for at, kind in adding if kind in uses[at].row_change_kinds}
        return uses[table].row_change_kinds == {INSERT} and bool(opposites) and opposites <= adding

    return set(filter(is_journal, (structure.table for structure in structures)))


def find_trigger_filled_copies(
    table: QualifiedTableName, own: Sequence[Trigger], known: Iterable[QualifiedTableName]
) -> set[QualifiedTableName]:
    """Return the tables that the triggers `own` of `table` keep as row-by-row copies of it, as in
    pt-online-schema-change.

    If a trigger's body cannot be fully parsed, it is searched for the names of the `known` tables.
    """

    def is_copy(other: QualifiedTableName) -> bool:
        inserting, updating, deleting = (
            [each for each in own if each.kind == kind and each.may_write_to(other)]
            for kind in (INSERT, CHANGE_KIND_UPDATE, CHANGE_KIND_DELETE)
        )
        appends = any(
            each.inserts_into_table(other)
            and not (each.deletes_from_table(other) or each.updates_table(other))
            and not _UPSERT_STATEMENT_PATTERN.search(each.body)
            for each in updating
        )
        return (
            any(each.inserts_into_table(other) for each in inserting)
            and bool(updating and not appends)
            and not any(each.inserts_into_table(other) or each.updates_table(other) for each in deleting)
        )

    return {
        other
        for each in own
        if each.kind == CHANGE_KIND_DELETE
        for other in find_tables_in_program_writes(each.body, table.schema) or known
        if other != table and each.deletes_from_table(other) and is_copy(other)
    }


def find_keys_triggers_may_violate(keys: Iterable[ForeignKey], fired: Sequence[Trigger]) -> list[ForeignKey]:
    """Return the foreign keys that these triggers may violate while the undo has key checks disabled."""
    return [
        key
        for key in keys
        if any(each.deletes_from_table(key.parent_table) or each.inserts_into_table(key.child_table) for each in fired)
    ]


def _triggers_may_write_to(structure: TableStructure, tables: set[QualifiedTableName]) -> bool:
    return any(trigger.may_write_to(table) for trigger in structure.triggers for table in tables)
