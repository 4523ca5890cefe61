"""Tells whether the body of a stored program may change rows, and of which tables."""

import re
from typing import Final

from kingbus.mysql.statements.reach import find_referenced_objects
from kingbus.mysql.statements.reader import (
    UTF8MB4_COLLATION_ID,
    SqlDialect,
    StatementTokenCursor,
    UnfilterableStatementError,
    strip_sql_comments,
)
from kingbus.mysql.statements.statement import QualifiedTableName, parse_statement_text

_PROGRAM_BODY_DIALECT: Final = SqlDialect(sql_mode=0, charset=UTF8MB4_COLLATION_ID, allows_multiple_statements=True)
_ROW_CHANGING_KEYWORDS: Final = frozenset({"INSERT", "UPDATE", "DELETE", "REPLACE", "CALL"})
_READ_ONLY_FUNCTIONS_AND_KEYWORDS: Final = frozenset(
    {"IF", "ELSEIF", "AND", "OR", "NOT", "IN", "IFNULL", "COALESCE", "CONCAT", "LOWER", "UPPER"}
    | {"TRIM", "LENGTH", "NOW", "UUID", "ROUND", "ABS", "CURRENT_TIMESTAMP", "UTC_TIMESTAMP"}
)
_DML_KEYWORD_PATTERN: Final = re.compile(r"(?i)(?<!KEY )\b(?:INSERT|UPDATE|DELETE|REPLACE)\b")
_DML_KEYWORDS_PER_STATEMENT_MAX: Final = 20
"""The maximum number of keywords such as UPDATE in one statement of a trigger's body. The limit exists because the
statement is parsed once for each such keyword.
"""
_SEQUENCE_USE_PATTERN: Final = re.compile(r"(?i)\bNEXT\s+VALUE\b|\b(?:NEXTVAL|SETVAL)\b")
_STRING_QUOTE_CHARACTERS: Final = frozenset("'\"")
_QUOTE_AND_COMMENT_MASKING_TABLE: Final = str.maketrans(dict.fromkeys("'\"`[#/*-", "+"))


def may_program_body_change_rows(body: str | None) -> bool:
    """Tell whether a stored program's body, as `information_schema` shows it, may change rows.

    `body` is None if the user may not see it. An unknown function counts as a write, because it may be a stored
    function. Advancing a sequence counts too.
    """
    if not body or _SEQUENCE_USE_PATTERN.search(body):
        return True
    # `information_schema` shows a stored program's strings without their escapes, so code can look like part of a
    # string. To be safe, also scan the body with its quotes and comment marks masked.
    texts = (
        [body]
        if _STRING_QUOTE_CHARACTERS.isdisjoint(body)
        else [body, body.translate(_QUOTE_AND_COMMENT_MASKING_TABLE)]
    )
    try:
        return any(
            _may_tokens_change_rows(StatementTokenCursor(text.encode(errors="replace"), "", _PROGRAM_BODY_DIALECT))
            for text in texts
        )
    except UnfilterableStatementError:
        return True


def find_tables_in_program_writes(body: str | None, schema: str) -> set[QualifiedTableName] | None:
    """Return the tables that the body of a trigger or routine writes, and those that its writing statements read.
    Return None if they cannot all be determined.
    """
    if not body or _SEQUENCE_USE_PATTERN.search(body):
        return None
    code = strip_sql_comments(body)
    # Give up if removing the comments also removed a keyword such as UPDATE. `information_schema` shows strings without
    # their escapes, so a `#` inside a string can make real code look like a comment.
    if not _STRING_QUOTE_CHARACTERS.isdisjoint(body) and len(_DML_KEYWORD_PATTERN.findall(code)) < len(
        _DML_KEYWORD_PATTERN.findall(body)
    ):
        return None
    tables: set[QualifiedTableName] = set()
    for piece in code.split(";"):
        starts = [found.start() for found in _DML_KEYWORD_PATTERN.finditer(piece)]
        head = piece[: starts[0]] if starts else piece
        if len(starts) > _DML_KEYWORDS_PER_STATEMENT_MAX or (head and may_program_body_change_rows(head)):
            return None
        # Parse from every INSERT, UPDATE, DELETE or REPLACE keyword, because the first such word may be inside a
        # string.
        for start in starts:
            statement = parse_statement_text(piece[start:], schema)
            reach = find_referenced_objects(statement)
            if reach.is_incomplete or reach.possible_stored_functions:
                return None
            tables.update(statement.tables, reach.tables_read)
    return tables


def _may_tokens_change_rows(reader: StatementTokenCursor) -> bool:
    previous = ""
    while reader.has_more_tokens:
        is_call = reader.next_is_identifier and reader.peek_keyword(1) == "("
        key = reader.consume_token()
        if key in _ROW_CHANGING_KEYWORDS or (
            is_call and (key not in _READ_ONLY_FUNCTIONS_AND_KEYWORDS or previous == ".")
        ):
            return True
        previous = key
    return False
