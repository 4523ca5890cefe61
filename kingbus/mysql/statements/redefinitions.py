"""Says which columns of which tables a DDL statement can have changed."""

import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from kingbus.mysql.statements.alterations import analyze_ddl_effects
from kingbus.mysql.statements.statement import ParsedBinlogStatement

ALL_COLUMNS: Final = ""
"""Stands for every column of a table. No column has this name."""
_HIDDEN_COLUMNS: Final = re.compile(r"\b(UNIQUE|VERSIONING|DROP\s+(INDEX|KEY|CONSTRAINT))\b", re.IGNORECASE)


@dataclass(frozen=True, slots=True, kw_only=True)
class Redefinition:
    """What one statement does to the columns of one table. All names are case-folded."""

    table: str
    is_replaced: bool = False
    """Whether the table is created, renamed or dropped, so that any column may differ."""
    added: frozenset[str] = frozenset()
    dropped: frozenset[str] = frozenset()
    modified: frozenset[str] = frozenset()
    """The old and new names of the columns that are redefined, renamed or moved."""
    types: frozenset[str] = frozenset()
    """The SQL types that added and redefined columns get, such as "bigint"."""
    converts_charset: bool = False
    may_change_hidden_columns: bool = False
    """Whether MariaDB may add or drop the last columns that it keeps for a long unique key or for versioning."""


def collect_redefined_columns(redefinitions: Iterable[Redefinition]) -> dict[str, list[str]]:
    """Return the names of the columns that may have changed, by table."""
    found: dict[str, set[str]] = {}
    for each in redefinitions:
        names = (
            {ALL_COLUMNS} if each.is_replaced or each.converts_charset else each.added | each.dropped | each.modified
        )
        found.setdefault(each.table, set()).update(names)
    return {table: sorted(names) for table, names in found.items()}


def list_redefinitions(statement: ParsedBinlogStatement) -> tuple[Redefinition, ...]:
    """List the tables whose columns the statement is known to change. An option or a comment changes none."""
    modifiers, verb = statement.modifier_keywords, statement.verb
    if statement.object_kind not in {"TABLE", "INDEX"} or "TEMPORARY" in modifiers or statement.is_uncommitted_alter:
        return ()
    tables = [str(each).casefold() for each in statement.tables]
    is_hiding = bool(_HIDDEN_COLUMNS.search(statement.text))
    if statement.object_kind == "INDEX":
        return tuple(Redefinition(table=each, may_change_hidden_columns=True) for each in tables if is_hiding)
    # CREATE TABLE IF NOT EXISTS is logged even if the table exists.
    if statement.table_renames or verb == "DROP" or (verb == "CREATE" and "EXISTS" not in modifiers):
        return tuple(Redefinition(table=each, is_replaced=True) for each in tables)
    if verb != "ALTER" or not tables:
        return ()
    effects = analyze_ddl_effects(statement)
    names = [(each.old_name.casefold(), each.new_name.casefold()) for each in effects.columns]
    found = Redefinition(
        table=tables[0],
        added=frozenset(new for old, new in names if not old),
        dropped=frozenset(old for old, new in names if not new),
        modified=frozenset(name for pair in names if all(pair) for name in pair),
        types=frozenset(each.new_definition.type for each in effects.columns if each.new_definition),
        converts_charset=effects.converts_charset,
        may_change_hidden_columns=is_hiding,
    )
    return (found,) if names or effects.converts_charset or is_hiding else ()
