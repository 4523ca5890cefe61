"""Rewrites the SQL of queries that the relay forwards to the source, so that references such as `@@gtid_purged` yield
the relay's values.

The source still executes the query, with its own types and errors, and the result columns keep their original names.
This module does no I/O.
"""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import chain, islice
from typing import Final

from kingbus.base.texts import quote_sql_identifier
from kingbus.mysql.protocol.errors import MySQLError, evaluation_step_limit_error
from kingbus.mysql.protocol.resultset import CellValue
from kingbus.relay.sql.routes import RELAY_BINLOG_VARIABLES, first_three_keywords
from kingbus.relay.sql.tokens import STATEMENT_CHARS_MAX, Token, TokenKind, tokenize_sql

_EDITED_VARIABLES: Final = RELAY_BINLOG_VARIABLES | {"gtid_executed"}
_KEYWORDS_TRIGGERING_REWRITE: Final = (*_EDITED_VARIABLES, "user_privileges", "binlog_gtid_pos")
_STATEMENT_EDITS_MAX: Final = 32
"""The maximum number of variable references and file names that are replaced in one query forwarded to the source. The
limit exists because each replacement may insert a long GTID set.
"""
_REWRITABLE_VERBS: Final = frozenset({"SELECT", "SET", "DO", "WITH", ""})
"""The first keywords of the forwarded statements in which binlog variables are replaced with the relay's current
values. CREATE VIEW and stored routines are excluded, because they would keep those values for ever.
"""

FILE_NAME_PARAMETER_SQL: Final = "REPLACE(CONCAT(@kingbus_mark, ?), @kingbus_served, @kingbus_file)"
"""The SQL that replaces the `?` file name argument of BINLOG_GTID_POS in a prepared statement forwarded to the source.
It converts the relay's binlog file name to the source's, using variables from `build_file_name_variables_sql`.
"""
_USER_PRIVILEGES_SUBQUERY: Final = (
    "(SELECT GRANTEE, TABLE_CATALOG, PRIVILEGE_TYPE, IS_GRANTABLE"
    " FROM information_schema.USER_PRIVILEGES"
    " UNION SELECT GRANTEE, TABLE_CATALOG, 'REPLICATION SLAVE', IS_GRANTABLE FROM information_schema.USER_PRIVILEGES"
    " WHERE GRANTEE = CONCAT(QUOTE(SUBSTRING_INDEX(CURRENT_USER(), '@', 1)), '@', QUOTE(SUBSTRING_INDEX(CURRENT_USER(),"
    " '@', -1))))"
)
_SELECT_CLAUSE_KEYWORDS: Final = ("FROM", "INTO", "WHERE", "GROUP", "HAVING", "ORDER", "LIMIT", "UNION")
_JOIN_KEYWORDS: Final = ("JOIN", "INNER", "LEFT", "RIGHT", "CROSS", "NATURAL", "STRAIGHT_JOIN", "ON", "USING", "FOR")
_SELECT_MODIFIER_PATTERN: Final = re.compile(r"ALL|DISTINCT(ROW)?|HIGH_PRIORITY|STRAIGHT_JOIN|SQL_\w+", re.IGNORECASE)
_OPERATOR_KEYWORD_PATTERN: Final = re.compile(
    r"AND|OR|XOR|NOT|IS|R?LIKE|REGEXP|ESCAPE|BETWEEN|DIV|MOD|COLLATE|BINARY|[XBN]|_\w+", re.IGNORECASE
)

_TextReplacement = tuple[int, int, str]
"""A replacement in a statement's text: the start offset, the end offset and the new text."""


def rewrite_statement_for_source(
    text: bytes, *, variable: Callable[[str], str | None], source_names: Mapping[str, str], may_replicate: bool
) -> bytes:
    """Rewrite a statement before it is forwarded to the source, so that it sees the relay's binlog variables, file
    names and replication privilege.

    `variable` returns the SQL for the relay's value of a variable that describes the log, or None to leave it.
    `source_names` maps the relay's binlog file names to the source's.
    """
    if len(text) > STATEMENT_CHARS_MAX:
        return text
    # Decode with surrogateescape, so that bytes that are not UTF-8 survive the rewrite unchanged.
    sql = text.decode(errors="surrogateescape")
    if first_three_keywords(sql)[0] not in _REWRITABLE_VERBS or not any(
        map(sql.lower().__contains__, _KEYWORDS_TRIGGERING_REWRITE)
    ):
        return text
    try:
        tokens = tokenize_sql(sql)
    except MySQLError:
        return text
    found = chain(
        _iter_binlog_variable_edits(tokens, variable),
        _iter_binlog_file_name_edits(tokens, source_names),
        _iter_user_privileges_edits(tokens) if may_replicate else (),
    )
    edits = list(islice(found, _STATEMENT_EDITS_MAX + 1))
    if len(edits) > _STATEMENT_EDITS_MAX:
        raise evaluation_step_limit_error(
            "references to the relay's binlog variables or file names in one statement", _STATEMENT_EDITS_MAX
        )
    parts: list[str] = []
    done = 0
    for start, end, replacement in sorted([*edits, *_iter_column_alias_edits(sql, tokens, edits)]):
        parts += (sql[done:start], replacement)
        done = end
    return " ".join((*parts, sql[done:])).encode(errors="surrogateescape")


def format_sql_constant(value: CellValue, charset: str = "ascii") -> str:
    """Format a value as SQL that means the same in every sql_mode and character set."""
    if not isinstance(value, str):
        return "NULL" if value is None else str(value)
    if re.fullmatch(r"[\w\s,:.-]*", value, re.ASCII):
        # Use CONVERT instead of a plain string literal, so that comparisons ignore case whatever the connection's
        # collation is, as they do for the system variable that this value replaces.
        return f"CONVERT('{value}' USING {charset})"
    return f"_utf8mb4 X'{value.encode().hex()}'"


def build_extended_gtids_sql(added: str) -> str:
    """Build the SQL for the source's executed GTIDs together with the set `added`."""
    both = f"CONCAT(CONVERT(@@global.gtid_executed USING ascii), {format_sql_constant(',' + added)})"
    return f"CONVERT(GTID_SUBTRACT({both}, {format_sql_constant('')}) USING ascii)"


def build_file_name_variables_sql(served: str, name: str) -> str:
    """Build a SET statement that lets the source translate a binlog file name in a prepared statement's parameter, from
    the relay's name `served` to the source's `name`. `FILE_NAME_PARAMETER_SQL` reads the variables that are set.

    If the two names differ, every other file name is made invalid with a prefix, because the source could have an
    unrelated file of that name.
    """
    mark = "" if served == name else ":"
    values = {"mark": mark, "served": mark + served, "file": name}
    return "SET " + ", ".join(f"@kingbus_{key} = {format_sql_constant(text)}" for key, text in values.items())


def _iter_binlog_variable_edits(
    tokens: Sequence[Token], variable: Callable[[str], str | None]
) -> Iterator[_TextReplacement]:
    is_set = tokens[0].is_any_keyword("SET")
    for at, token in enumerate(tokens):
        if token.kind is not TokenKind.SYSTEM_VARIABLE or token.text not in _EDITED_VARIABLES:
            continue
        is_target = is_set and (at == 1 or tokens[at - 1].text == ",")
        is_target = is_target and tokens[at + 1].text in {"=", ":="}
        # Do not substitute the relay's value for `@@session.x` or for the target of a SET. The binlog variables are all
        # global, so the source should return its usual error.
        if not is_target and token.scope != "session" and (value := variable(token.text)):
            yield token.start, token.end, value


def _iter_binlog_file_name_edits(
    tokens: Sequence[Token], source_names: Mapping[str, str]
) -> Iterator[_TextReplacement]:
    for function, file in zip(tokens, tokens[2:], strict=False):
        if not function.is_any_keyword("BINLOG_GTID_POS"):
            continue
        if file.kind is TokenKind.OPERATOR and file.text == "?":
            yield file.start, file.end, FILE_NAME_PARAMETER_SQL
        elif file.kind is TokenKind.STRING and (name := source_names.get(file.text[1:-1])):
            yield file.start, file.end, format_sql_constant(name)


def _iter_user_privileges_edits(tokens: Sequence[Token]) -> Iterator[_TextReplacement]:
    for schema, dot, table, after in zip(tokens, tokens[1:], tokens[2:], tokens[3:], strict=False):
        name = (schema.text + dot.text + table.text).lower()
        if name == "information_schema.user_privileges" and after.text != ".":
            is_named = after.kind in {TokenKind.WORD, TokenKind.QUOTED}
            is_named = is_named and not after.is_any_keyword(*_SELECT_CLAUSE_KEYWORDS, *_JOIN_KEYWORDS)
            yield (schema.start, table.end, _USER_PRIVILEGES_SUBQUERY + ("" if is_named else f" {table.text}"))


def _iter_column_alias_edits(
    sql: str, tokens: Sequence[Token], edits: Sequence[_TextReplacement]
) -> Iterator[_TextReplacement]:
    """Yield a text edit that adds `AS <original text>` to each SELECT column that `edits` changes and that has no
    alias. MySQL names such a column after its expression, so the client would otherwise see a different name.
    """
    for first, last in _iter_select_item_token_ranges(tokens):
        start, end = tokens[first].start, tokens[last].end
        if any(start <= at < end for at, _, _ in edits) and not _is_column_alias(tokens, last):
            yield end, end, f"AS {quote_sql_identifier(sql[start:end][:255])}"


def _iter_select_item_token_ranges(tokens: Sequence[Token]) -> Iterator[tuple[int, int]]:
    """Yield the indexes of the first and last token of each expression in the select lists of a tokenized statement,
    including subqueries.
    """
    # A stack with one item per level of parentheses: the index of the first token of the select-list expression being
    # scanned, or None outside a select list.
    starts: list[int | None] = [None]
    for at, token in enumerate(tokens):
        operator = token.text if token.kind is TokenKind.OPERATOR else ""
        is_clause = token.is_any_keyword(*_SELECT_CLAUSE_KEYWORDS) and tokens[at - 1].text != "."
        is_end = is_clause or operator in {",", ")", ";"} or token.kind is TokenKind.END
        if is_end and (start := starts[-1]) is not None:
            yield start, at - 1
            starts[-1] = at + 1 if operator == "," else None
        if operator == "(":
            starts.append(None)
        elif operator == ")" and len(starts) > 1:
            starts.pop()
        elif token.is_any_keyword("SELECT") or (
            starts[-1] == at and token.kind is TokenKind.WORD and _SELECT_MODIFIER_PATTERN.fullmatch(token.text)
        ):
            starts[-1] = at + 1


def _is_column_alias(tokens: Sequence[Token], at: int) -> bool:
    """Return whether the token at index `at`, the last token of a select-list item, is a column alias, as in
    `expr AS name` or `expr name`.
    """
    last, before = tokens[at], tokens[at - 1]
    if last.kind not in {TokenKind.WORD, TokenKind.QUOTED, TokenKind.STRING} or last.is_any_keyword("END"):
        return False
    if before.kind is TokenKind.OPERATOR:
        return before.text == ")"
    return before.kind is not TokenKind.WORD or not _OPERATOR_KEYWORD_PATTERN.fullmatch(before.text)
