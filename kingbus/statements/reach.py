"""Finds the functions and views through which a logged change may affect tables that it does not
name.

These are the functions that the statement calls, and the views that it reads, which may call
functions too. Unlike the module `statement`, this module also reads the statement's values. That is
slower, so use it only where the answer matters.
"""

import re
from collections import deque
from dataclasses import dataclass, field
from typing import Final

from kingbus.statements.built_ins import is_built_in
from kingbus.statements.parser import StatementEffect, StatementParser
from kingbus.statements.reader import (
    UTF8MB4_COLLATION_ID,
    RefusedStatementError,
    SqlDialect,
    StatementReader,
    Token,
    possible_dialects,
    tokenize_statement,
)
from kingbus.statements.statement import Statement, Table, parse

_LAST_CALL_OR_SUBQUERY_PATTERN: Final = re.compile(rb"(?is).*(?:(?<!,)(?<!, )\(|select|table)")
"""Matches a SQL statement up to the last place where a function call or a subquery could begin.
Only that part needs tokenizing, which skips most rows of a long multi-row INSERT.
"""
_IDENTIFIER_TOKEN_KINDS: Final = frozenset({"word", "name", "quoted"})
_TOKENS_BEFORE_ALIAS: Final = frozenset({"AS", "WITH", "RECURSIVE", ")"})
"""The SQL tokens after which `name(...)` is not a function call, but a type, as in `CAST(x AS
CHAR(5))`, or an alias with a column list, as in `WITH t(a, b)`.
"""
_NO_TOKEN: Final = Token("", "", 0, 0)


@dataclass(slots=True)
class ReferencedObjects:
    """The objects that a statement calls and reads.

    `functions` lists names that may be stored functions. `tables_read` lists names that may be
    views, tables, or no object at all.
    """

    functions: dict[Table, None] = field(default_factory=dict)
    tables_read: dict[Table, None] = field(default_factory=dict)
    is_incomplete: bool = False
    """Whether the statement's text does not reveal what it calls and reads."""


def find_referenced_objects(statement: Statement) -> ReferencedObjects:
    """Find the tables and views that a SQL statement reads, and the stored functions that the
    statement may call.

    Only DML statements and CREATE TABLE are examined; for other statements nothing is listed.
    """
    reach = ReferencedObjects(is_incomplete=statement.has_unknown_tables)
    is_creation = (statement.verb, statement.object_kind) == ("CREATE", "TABLE")
    if not reach.is_incomplete and (is_creation or statement.effect is StatementEffect.WRITES):
        data = statement.text.encode(errors="replace")
        try:
            for dialect in possible_dialects(
                data, SqlDialect(sql_mode=statement.sql_mode, charset=UTF8MB4_COLLATION_ID)
            ):
                _collect_referenced_objects(data, statement.schema, dialect, reach)
        except RefusedStatementError:
            reach.is_incomplete = True
    return reach


def read_referenced_objects(reader: StatementReader) -> ReferencedObjects:
    """Find the tables and views that a DML statement reads and the stored functions that it may
    call, using the reader's `sql_mode` and character set.

    Raises RefusedStatementError.
    """
    reach = ReferencedObjects()
    _collect_referenced_objects(reader.data, reader.database, reader.dialect, reach)
    return reach


def _collect_referenced_objects(
    data: bytes, schema: str, dialect: SqlDialect, into: ReferencedObjects
) -> None:
    reader = StatementReader(data, schema, dialect)
    statement = parse(reader)
    verb, lead = statement.verb, _LAST_CALL_OR_SUBQUERY_PATTERN.match(data)
    if lead is None or not statement.names:
        return
    after_table = statement.names[0].end
    # Column definitions and the format clauses of LOAD DATA have parentheses, but cannot call
    # anything.
    may_call, has_query = verb not in {"CREATE", "LOAD"}, False
    before = deque([_NO_TOKEN] * 3, maxlen=3)
    for number, token in enumerate(tokenize_statement(data, dialect)):
        if token.start >= lead.end():
            break
        key, previous = token.keyword_or_symbol, before[-1].keyword_or_symbol
        if key == "SELECT" or (key == "TABLE" and number >= after_table):
            may_call = has_query = True
        elif not may_call:
            is_assignment = (verb, key) == ("LOAD", "SET") and previous not in {"CHARACTER", "CHAR"}
            may_call = is_assignment or (previous == "VALUES" and key in {"(", "ROW"})
        elif key == "(" and number != after_table and (name := _called_name_range(token, *before)):
            found = StatementReader(data[name], schema, dialect).name()
            into.functions[Table(found.db, found.table)] = None
        before.append(token)
    if has_query:
        reader.index = 0
        for source in StatementParser(reader).find_tables_read(may_nest=True):
            into.tables_read[Table(source.db, source.table)] = None


def _called_name_range(opening: Token, first: Token, second: Token, name: Token) -> slice | None:
    """Return the byte range of the name before a parenthesis, if it may be a stored function's
    name.
    """
    if name.kind not in _IDENTIFIER_TOKEN_KINDS or second.keyword_or_symbol in _TOKENS_BEFORE_ALIAS:
        return None
    if second.keyword_or_symbol == ".":
        return slice(first.start, name.end)
    is_spaced = opening.start > name.end
    return (
        None
        if is_built_in(name.keyword_or_symbol, is_spaced=is_spaced)
        else slice(name.start, name.end)
    )
