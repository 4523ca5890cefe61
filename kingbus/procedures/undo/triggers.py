"""How the tables of an undo reach each other through their triggers.

No session can switch triggers off, so an undo corrects what they do to the mistake's rows:

| a trigger | the undo |
|---|---|
| sets a column of a new row | updates the row afterwards |
| sets `NOW()` in a key, a keyless table or an updated row | uses `SET timestamp` |
| sets something else in an updated row | deletes and inserts it, if no trigger on those may write |
| keeps a copy or a sum elsewhere | changes its table first, then what still differs in the other |
| adds opposite lines to a ledger | leaves the ledger out, and warns |
| fills the shadow of an online schema change | leaves that out: see `shadow_tables` |
| orphans a row, sets something else in a key, or makes copies under new keys | refuses |
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from kingbus.procedures.mistakes.log.mistakes import TableChanges
from kingbus.procedures.mistakes.shapes import TableStructure, Trigger
from kingbus.servers.foreign_keys import ForeignKey
from kingbus.statements.programs import tables_used
from kingbus.statements.statement import DELETE, INSERT, UPDATE, Table

_OPPOSITE_CHANGE_KINDS: Final = {INSERT: DELETE, UPDATE: UPDATE, DELETE: INSERT}
_UPSERT_STATEMENT_PATTERN: Final = re.compile(r"(?i)\bON\s+DUPLICATE\b|\bREPLACE\b(?!\s*\()")


def sort_tables_by_trigger_writes(shapes: Sequence[TableStructure]) -> list[TableStructure]:
    """Sort each table before the tables that its triggers write, unless the triggers form a cycle.

    A row that a trigger has inserted can be corrected afterwards, whereas a row that exists already
    would make the trigger fail.
    """

    def writers(shape: TableStructure) -> int:
        found = {shape.table}
        while (
            more := {each.table for each in shapes if _triggers_may_write_to(each, found)} - found
        ):
            found |= more
        return len(found)

    return sorted(shapes, key=lambda s: (not any(t.may_write for t in s.triggers), writers(s)))


def find_ledger_tables(
    shapes: Sequence[TableStructure], uses: Mapping[Table, TableChanges]
) -> set[Table]:
    """Return the tables to which triggers append one row for each change of another table, such as
    a ledger or an audit log. The undo leaves such tables alone.

    The undo's own changes make the triggers append the reversing rows, so deleting the original
    rows too would reverse the ledger twice. The result does not depend on which rows are undone, so
    a repeated undo also keeps these rows.
    """

    def is_journal(table: Table) -> bool:
        adding = {
            (shape.table, each.kind)
            for shape in shapes
            for each in shape.triggers
            if each.inserts_into_table(table) and not _UPSERT_STATEMENT_PATTERN.search(each.body)
        }
        opposites = {
            (at, _OPPOSITE_CHANGE_KINDS[kind]) for at, kind in adding if kind in uses[at].kinds
        }
        return uses[table].kinds == {INSERT} and bool(opposites) and opposites <= adding

    return set(filter(is_journal, (shape.table for shape in shapes)))


def find_trigger_filled_copies(
    table: Table, own: Sequence[Trigger], known: Iterable[Table]
) -> set[Table]:
    """Return the tables into which the triggers of `table` copy its changes row by row.

    If the tables of a trigger body cannot all be determined, the body is searched for the `known`
    tables.
    """

    def is_copy(other: Table) -> bool:
        inserting, updating, deleting = (
            [each for each in own if each.kind == kind and each.may_write_to(other)]
            for kind in (INSERT, UPDATE, DELETE)
        )
        appends = any(
            each.inserts_into_table(other)
            and not (each.deletes_from_table(other) or each.updates(other))
            and not _UPSERT_STATEMENT_PATTERN.search(each.body)
            for each in updating
        )
        return (
            any(each.inserts_into_table(other) for each in inserting)
            and bool(updating and not appends)
            and not any(each.inserts_into_table(other) or each.updates(other) for each in deleting)
        )

    return {
        other
        for each in own
        if each.kind == DELETE
        for other in tables_used(each.body, table.schema) or known
        if other != table and each.deletes_from_table(other) and is_copy(other)
    }


def keys_triggers_may_break(
    keys: Iterable[ForeignKey], fired: Sequence[Trigger]
) -> list[ForeignKey]:
    """Return the foreign keys that these triggers may violate while the undo has key checks
    disabled.
    """
    return [
        key
        for key in keys
        if any(
            each.deletes_from_table(key.parent) or each.inserts_into_table(key.child)
            for each in fired
        )
    ]


def _triggers_may_write_to(shape: TableStructure, tables: set[Table]) -> bool:
    return any(trigger.may_write_to(table) for trigger in shape.triggers for table in tables)
