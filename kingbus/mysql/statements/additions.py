"""Recognizes the DDL that has the same result whether it runs before or after other writes to its table.

An *addition* adds only indexes that are not unique, and last columns with a constant default. A replica takes a row's
values by their positions and fills further columns with their defaults, so each row gets the same values either way.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from kingbus.mysql.statements.alterations import analyze_ddl_effects
from kingbus.mysql.statements.column_specs import ColumnSpec, consume_clause_keywords
from kingbus.mysql.statements.parser import StatementParser
from kingbus.mysql.statements.reader import StatementTokenCursor, UnfilterableStatementError
from kingbus.mysql.statements.statement import ParsedBinlogStatement

_CLAUSE_KEYWORDS: Final = frozenset({"ADD", "ALGORITHM", "LOCK"})
_BARRED_KEYWORDS: Final = frozenset({"UPDATE", "PARTITION", "PARTITIONING", "PERIOD", "VERSIONING"})
"""These can follow ADD, or stand in a column's definition like ON UPDATE."""


@dataclass(frozen=True, slots=True)
class Addition:
    """An addition to one table. All names are case-folded."""

    table: str
    placed: frozenset[str] = frozenset()
    """The columns that are added with AFTER. Only a table map can show that they are the last ones."""


def read_addition(statement: ParsedBinlogStatement) -> Addition | None:
    """Return the addition that a statement is, or None if it may do anything else."""
    if statement.is_unparsable or len(statement.tables) != 1:
        return None
    table, action = str(statement.tables[0]).casefold(), (statement.verb, statement.object_kind)
    if action == ("CREATE", "INDEX"):
        return None if statement.modifier_keywords & {"UNIQUE", "REPLACE"} else Addition(table)
    if action != ("ALTER", "TABLE") or not _only_adds(statement):
        return None
    effects = analyze_ddl_effects(statement)
    specs = [each.new_definition for each in effects.columns if each.new_definition is not None]
    if effects.row_change_reason or effects.adds_constraint or not all(map(_is_constant, specs)):
        return None
    if any(each.after_column == "" for each in specs):
        return None
    return Addition(table, frozenset(each.name.casefold() for each in specs if each.after_column))


def _is_constant(spec: ColumnSpec) -> bool:
    # Without explicit_defaults_for_timestamp, a plain TIMESTAMP takes the current time.
    may_take_time = spec.type == "timestamp" and not (spec.default or spec.is_nullable)
    return spec.default is not None and not (spec.is_generated or spec.is_auto_increment or may_take_time)


def _only_adds(statement: ParsedBinlogStatement) -> bool:
    try:
        return all(map(_has_only_adding_clauses, statement.iter_cursors()))
    except UnfilterableStatementError:
        return False


def _has_only_adding_clauses(reader: StatementTokenCursor) -> bool:
    head = StatementParser(reader)
    head.parse_and_classify()
    if not head.names:
        return False
    reader.index = head.names[0].end
    reader.skip_wait_clause()
    start = reader.index
    if not _BARRED_KEYWORDS.isdisjoint(_consume_rest(reader)):
        return False
    reader.index = start
    while reader.has_more_tokens:
        if reader.consume_token() not in _CLAUSE_KEYWORDS:
            return False
        list(consume_clause_keywords(reader))
        reader.consume_if_any(",")
    return True


def _consume_rest(reader: StatementTokenCursor) -> Iterator[str]:
    while reader.has_more_tokens:
        yield reader.consume_token()
