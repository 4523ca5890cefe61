"""Recognizes the logged statements whose result may depend on an addition (see `additions`).

These are DDL, and all DML but an INSERT with values, or an UPDATE or DELETE of one table. `INSERT ... SELECT *` copies
an added column, a NATURAL JOIN compares it, and with an added index LIMIT may choose other rows.
"""

import re
from typing import Final

from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.events import read_query_text
from kingbus.mysql.binlog.header import EVENT_TYPE_OFFSET
from kingbus.mysql.statements.parser import StatementEffect
from kingbus.mysql.statements.reach import find_referenced_objects, is_keyword_or_built_in_function
from kingbus.mysql.statements.reader import UnfilterableStatementError, tokenize_statement
from kingbus.mysql.statements.statement import ParsedBinlogStatement, parse_query_event
from kingbus.mysql.statements.summary import UNREAD, Weight, summarize_statement

_BARRED_KEYWORDS: Final = frozenset({"SELECT", "TABLE", "JOIN", "LIMIT", "LOAD"})
_DDL_EFFECTS: Final = frozenset({StatementEffect.DEFINES, StatementEffect.EMPTIES, StatementEffect.ALTERS})
_PLAIN_HEAD_PATTERN: Final = re.compile(
    rb"\s*+(?:/\*(?!M?!)(?>.*?\*/)\s*+)*+"
    rb"(?:(?:INSERT|REPLACE)\s+INTO\s+[\w`.]+|UPDATE\b|DELETE\b|SAVEPOINT\b|ROLLBACK\b|XA\b)",
    re.DOTALL,
)
_REVERSED_CALL_PATTERN: Final = re.compile(rb"\((\s*+)([\w$`\"./\x80-\xff]++)")
"""Matches a parenthesis and the name before it, in reversed text, where the search can jump to each parenthesis."""
_TOKENIZED_CHARACTERS_MAX: Final = 1 << 20


def name_dependent_statement(event: bytes, *, skips_ddl: bool = False) -> str:
    """Name the statement in a query event without checksum, if its result may depend on an addition."""
    try:
        if event[EVENT_TYPE_OFFSET] == EventType.QUERY and _is_obviously_plain(read_query_text(event, crc_bytes=0)):
            return ""
        statement = parse_query_event(event)
    except MalformedEventError, IndexError:
        return UNREAD.text
    if statement.effect in {StatementEffect.NONE, StatementEffect.ADMINISTERS} or _is_plain_write(statement):
        return ""
    if skips_ddl and statement.effect in _DDL_EFFECTS:
        return ""
    summary = summarize_statement(statement)
    return summary.text if summary.weight is Weight.CHANGE or statement.is_unparsable else ""


def _is_obviously_plain(text: bytes) -> bool:
    """Spare most statements the parser, because with binlog_format=MIXED nearly every transaction has some."""
    text = text.upper()
    head = _PLAIN_HEAD_PATTERN.match(text)
    if head is None or any(each.encode() in text for each in _BARRED_KEYWORDS):
        return False
    return all(
        is_keyword_or_built_in_function(name[::-1].decode("latin-1"), is_spaced=bool(space))
        for space, name in set(_REVERSED_CALL_PATTERN.findall(text[head.end() :][::-1]))
    )


def _is_plain_write(statement: ParsedBinlogStatement) -> bool:
    if statement.effect is not StatementEffect.WRITES or len(statement.text) > _TOKENIZED_CHARACTERS_MAX:
        return False
    try:
        tokens = (token for each in statement.iter_cursors() for token in tokenize_statement(each.data, each.dialect))
        keywords = {token.keyword_or_symbol for token in tokens}
    except UnfilterableStatementError:
        return False
    return keywords.isdisjoint(_BARRED_KEYWORDS) and not find_referenced_objects(statement).possible_stored_functions
