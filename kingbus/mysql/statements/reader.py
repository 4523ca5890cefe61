"""Splits an SQL statement from the binlog into tokens in the same way as the source server did, using the statement's
character set and `sql_mode`.

Tokens keep their byte positions, so that parts of the statement can be cut out. Wherever the text is ambiguous, the
reader raises an error instead of guessing.
"""

import functools
import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from kingbus.base.errors import KingbusError
from kingbus.mysql.binlog import charsets

ANSI_QUOTES: Final = 1 << 2
MSSQL_SQL_MODE: Final = 1 << 10
"""The `sql_mode` bit with which MariaDB treats `[name]` as a quoted name."""
NO_BACKSLASH_ESCAPES: Final = 1 << 20
UTF8MB4_COLLATION_ID: Final = 45

TOKENS_MAX: Final = 150_000
"""The maximum number of SQL tokens that a `StatementTokenCursor` keeps in memory. To return to an earlier token, the
reader tokenizes the statement again from the start.
"""
_SERVER_GENERATED_SQL_PREFIXES: Final = (b"CREATE ", b"DROP ", b"TRUNCATE ", b"DELETE ")

_GBK_CHARACTER_PATTERN: Final = re.compile(rb"(?:[\x81-\xfe][\x40-\x7e\x80-\xfe])++")
_SHIFT_JIS_CHARACTER_PATTERN: Final = re.compile(rb"(?:[\x81-\x9f\xe0-\xfc][\x40-\x7e\x80-\xfc])++")
_TWO_BYTE_PATTERNS_BY_CHARSET: Final = {
    "big5": re.compile(rb"(?:[\xa1-\xf9][\x40-\x7e\xa1-\xfe])++"),
    "gbk": _GBK_CHARACTER_PATTERN,
    "gb18030": _GBK_CHARACTER_PATTERN,
    "shift_jis": _SHIFT_JIS_CHARACTER_PATTERN,
    "cp932": _SHIFT_JIS_CHARACTER_PATTERN,
}
"""Patterns for the two-byte characters of the character sets whose second byte can look like a backslash or
backtick.
"""

# This regex splits a logged SQL statement into tokens. The content of a versioned comment such as `/*!80000 ... */`
# counts as code, because a source that skips such a comment logs it with a space in place of the "!".
_SQL_TOKEN_REGEX: Final = r"""
    \s*+ (?:
    (?P<unsure> /\*M?[ ]\d{5} (?:(?!\*/).)*? /\* )      # skipped comments nest, others do not
  | (?P<opening> /\* EXECUTED (?:\d{5,6})? )
  | (?P<comment> \#[^\n]*+ | --(?![!-~\x80-\xff])[^\n]*+ | /\*.*?\*/ | \Z )
  | (?P<closing> \*/(?!\*) )
  | (?P<quoted> `(?:[^`]++|``)*+` | DOUBLE BRACKETS )
  | (?P<value> SINGLE | \\N | (?<![LETTER`"\].]) (?:(?:\d++\.\d*+|\.\d++) (?:POWER)? | \d++POWER) )
  | (?P<name> (?<=\.)(?<![^LETTER]\d\.) [LETTER]++ | [LETTER]++ (?=\.[LETTER]) )  # never a keyword
  | (?P<word> [LETTER]++ )
  | (?P<unclosed> ['"`\[] | /\* )
  | (?P<sign> . )
    )
"""


class UnfilterableStatementError(KingbusError):
    """Raised for a binlog statement that kingbus cannot parse or filter safely. A replica whose user is limited to some
    tables can then neither be sent the statement nor skip it.

    The error's message reveals nothing about tables outside the user's filter.
    """


def make_unparsable_statement_error() -> UnfilterableStatementError:
    return UnfilterableStatementError(
        "it has a SQL statement that kingbus cannot parse to tell which tables are affected"
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class SqlDialect:
    """The settings that determine how an SQL statement is split into tokens: `sql_mode`, the client's collation id, and
    whether the server is MariaDB.
    """

    sql_mode: int
    charset: int
    is_mariadb: bool = True
    allows_multiple_statements: bool = False
    """Whether the text may continue after a semicolon, as the body of a stored program does.
    Otherwise any token after a semicolon is an error.
    """


class Token(NamedTuple):
    """One token of an SQL statement, with its start and end byte offsets.

    `keyword_or_symbol` is the token's text in upper case if the token is punctuation or an unquoted word, and "" for
    values and quoted or qualified names.
    """

    kind: str
    keyword_or_symbol: str
    start: int
    end: int


class ParsedTableName(NamedTuple):
    """A table name as it occurs in an SQL statement. `raw_name_parts` has the original bytes of the schema (if given)
    and the table, and the name spans the tokens from `start_token_index` up to `end`.
    """

    schema_name: str
    table: str
    raw_name_parts: tuple[bytes, ...] = ()
    start_token_index: int = 0
    end: int = 0

    @property
    def raw_qualified_name(self) -> bytes:
        return b".".join(self.raw_name_parts)


@functools.cache
def _compile_token_pattern(sql_mode: int, is_mariadb: bool) -> re.Pattern[bytes]:
    literal, escaping = "Q(?:[^Q]++|QQ)*+Q", r"Q(?:[^Q\\]++|\\.|QQ)*+Q"
    parts = {
        "SINGLE": (literal if sql_mode & NO_BACKSLASH_ESCAPES else escaping).replace("Q", "'"),
        "DOUBLE": (literal if sql_mode & ~MSSQL_SQL_MODE else escaping).replace("Q", '"'),
        "BRACKETS": r"| \[(?:[^\]]++|\]\])*+\]" if sql_mode & MSSQL_SQL_MODE else "",
        "EXECUTED": "M?!" if is_mariadb else "!",
        "LETTER": r"\w$\x80-\xff",
        "POWER": r"[eE][+-]?\d++",
    }
    pattern = re.sub("|".join(parts), lambda found: parts[found[0]], _SQL_TOKEN_REGEX)
    return re.compile(pattern.encode(), re.VERBOSE | re.DOTALL)


def _may_contain_non_ascii_space(word: bytes, charset: int) -> bool:
    """Return whether an unquoted SQL word may contain a non-ASCII space, such as latin1's no-break space.

    A server would split the word there, and so see other keywords or names than kingbus does. A byte that cannot be
    decoded counts as a possible space.
    """
    text = charsets.decode_in_collation_charset(word, charset)
    return text is None or bool(re.search(r"[\s\ufffd]", text))


def tokenize_statement(text: bytes, dialect: SqlDialect) -> Iterator[Token]:
    """Yield the tokens of an SQL statement from the binlog, skipping comments. Raises UnfilterableStatementError if the
    text is malformed or ambiguous, for example if a quote is never closed.
    """
    original = text
    if wide := _TWO_BYTE_PATTERNS_BY_CHARSET.get(charsets.codec_for_collation(dialect.charset)):
        text = wide.sub(lambda found: b"\x80" * len(found[0]), text)
    mode = dialect.sql_mode & (ANSI_QUOTES | MSSQL_SQL_MODE | NO_BACKSLASH_ESCAPES)
    is_in_comment = has_ended = False
    for found in _compile_token_pattern(mode, dialect.is_mariadb).finditer(text):
        kind = found.lastgroup or ""
        if kind in {"unsure", "unclosed"}:
            raise make_unparsable_statement_error()
        if kind in {"opening", "closing"}:
            if kind == "closing" and not is_in_comment:
                raise make_unparsable_statement_error()
            is_in_comment = kind == "opening"
        elif found[kind] == b";" and not dialect.allows_multiple_statements:
            has_ended = True
        elif kind != "comment":
            if has_ended:
                raise make_unparsable_statement_error()
            is_foreign = kind in {"word", "name"} and not found[kind].isascii()
            if is_foreign and _may_contain_non_ascii_space(original[slice(*found.span(kind))], dialect.charset):
                raise make_unparsable_statement_error()
            key = found[kind].upper().decode("latin-1") if kind in {"word", "sign"} else ""
            yield Token(kind, key, *found.span(kind))


def iter_possible_sql_dialects(text: bytes, stated: SqlDialect) -> Iterator[SqlDialect]:
    """Yield each combination of `sql_mode` and server flavor (MySQL or MariaDB) with which the source may have parsed
    this SQL text. The first is `stated`, the settings taken from the binlog event.
    """
    yield stated
    if b"/*M!" in text:
        yield replace(stated, is_mariadb=False)
    # For MariaDB's `SET STATEMENT sql_mode=... FOR ...`, the binlog event records the temporary sql_mode, but the text
    # was parsed with the session's unknown mode. So try each mode that changes how backslashes are read.
    if b"\\" in text and _may_set_sql_mode(text, stated):
        brackets = stated.sql_mode & MSSQL_SQL_MODE
        for mode in (0, ANSI_QUOTES, NO_BACKSLASH_ESCAPES):
            yield replace(stated, sql_mode=mode | brackets)


def iter_cursors_for_text(text: str, database: str, sql_mode: int) -> Iterator[StatementTokenCursor]:
    """Yield a cursor over a decoded statement for each dialect in which the source may have parsed it."""
    data = text.encode(errors="replace")
    for dialect in iter_possible_sql_dialects(data, SqlDialect(sql_mode=sql_mode, charset=UTF8MB4_COLLATION_ID)):
        yield StatementTokenCursor(data, database, dialect)


def possible_dialects_for_event(text: bytes, sql_mode: int, charset: int) -> Iterator[SqlDialect]:
    """Yield each combination of `sql_mode`, character set and server flavor with which the raw statement text of a
    QUERY event may have to be tokenized. `charset` is the client's collation id, or 0 if that is unknown.
    """
    stated = SqlDialect(
        sql_mode=sql_mode, charset=UTF8MB4_COLLATION_ID if charset in {0, charsets.BINARY_COLLATION_ID} else charset
    )
    yield from iter_possible_sql_dialects(text, stated)
    # Also try UTF-8, because a statement that the server generates itself, such as a rewritten DROP TABLE, can be in
    # UTF-8 whatever the client's character set.
    is_foreign = not text.isascii() and charsets.codec_for_collation(charset) != "utf-8"
    if (
        is_foreign
        and text.startswith(_SERVER_GENERATED_SQL_PREFIXES)
        and charsets.decode_in_collation_charset(text, UTF8MB4_COLLATION_ID)
    ):
        yield replace(stated, charset=UTF8MB4_COLLATION_ID)


def _may_set_sql_mode(text: bytes, dialect: SqlDialect) -> bool:
    with suppress(UnfilterableStatementError):
        is_wrapped = StatementTokenCursor(text, "", dialect).consume_if_sequence("SET", "STATEMENT")
        return is_wrapped and b"sql_mode" in text.lower()
    return False


def strip_sql_comments(text: str) -> str:
    """Return a SQL statement with each comment replaced by a space. Versioned comments such as `/*!80000 ... */` stay,
    because servers execute them. The statement may be truncated.
    """
    data, pieces, position = text.encode(errors="replace"), [], 0
    for found in _compile_token_pattern(0, is_mariadb=True).finditer(data):
        kind = found.lastgroup or ""
        if kind == "comment":
            pieces.append(data[position : found.start(kind)])
            position = found.end()
        elif kind == "unclosed" and found[kind] != b"[":
            data = data[: found.start(kind)] if found[kind] == b"/*" else data
            break
    return b" ".join([*pieces, data[position:]]).decode()


class StatementTokenCursor:
    """A cursor over the tokens of one SQL statement from the binlog, which tokenizes only as far as the caller reads.
    Any method may raise UnfilterableStatementError if the text cannot be parsed.
    """

    def __init__(self, text: bytes, database: str, dialect: SqlDialect) -> None:
        self.database = database
        self.dialect = dialect
        self.index = 0
        """The index of the next token that the reader will consume."""
        self.data = text
        self._unread = tokenize_statement(text, dialect)
        self._tokens: list[Token] = []
        # The index, within the whole SQL statement, of `_tokens[0]`. Older tokens are dropped from that list to limit
        # memory use.
        self._first = 0

    def _get_token_at_index(self, index: int) -> Token | None:
        if index < self._first:
            if index < 0:
                return None
            self._unread, self._tokens, self._first = (tokenize_statement(self.data, self.dialect), [], 0)
        while index - self._first >= len(self._tokens):
            token = next(self._unread, None)
            if token is None:
                return None
            if len(self._tokens) >= TOKENS_MAX:
                del self._tokens[: TOKENS_MAX // 2]
                self._first += TOKENS_MAX // 2
            self._tokens.append(token)
        return self._tokens[index - self._first]

    def _decode_token_text(self, token: Token) -> str:
        data = self.data[token.start : token.end]
        text = data.decode() if data.isascii() else charsets.decode_in_collation_charset(data, self.dialect.charset)
        if text is None:
            raise make_unparsable_statement_error()
        return text

    @property
    def has_more_tokens(self) -> bool:
        return self._get_token_at_index(self.index) is not None

    @property
    def next_is_identifier(self) -> bool:
        """Whether the next token can be an identifier."""
        token = self._get_token_at_index(self.index)
        return token is not None and token.kind in {"word", "name", "quoted"}

    def peek_keyword(self, ahead: int = 0) -> str:
        """Return the upper-case keyword or punctuation mark of the token `ahead` positions after the next token,
        without consuming it. Return "" for any other token, and at the end.
        """
        token = self._get_token_at_index(self.index + ahead)
        return token.keyword_or_symbol if token else ""

    def consume_token(self) -> str:
        """Consume the next token, which must exist, and return its upper-case keyword or punctuation mark, or "" for
        any other token.
        """
        token = self._get_token_at_index(self.index)
        if token is None:
            raise make_unparsable_statement_error()
        self.index += 1
        return token.keyword_or_symbol

    def consume_if_any(self, *keys: str) -> str:
        """Consume the next token if it is one of these upper-case keywords or punctuation marks, and return it.
        Otherwise return "".
        """
        return self.consume_token() if self.peek_keyword() in keys else ""

    def consume_if_sequence(self, *keys: str) -> bool:
        """Consume the next tokens if they are exactly this sequence of upper-case keywords or punctuation marks, and
        return whether they were.
        """
        if any(self.peek_keyword(ahead) != key for ahead, key in enumerate(keys)):
            return False
        self.index += len(keys)
        return True

    def expect_any_keyword(self, *keys: str) -> None:
        if not self.consume_if_any(*keys):
            raise make_unparsable_statement_error()

    def skip_past_keyword(self, key: str) -> None:
        """Consume SQL tokens up to and including the first keyword or symbol `key` that is not inside parentheses.
        Raises UnfilterableStatementError if there is none.
        """
        depth = 0
        while (taken := self.consume_token()) != key or depth:
            depth += (taken == "(") - (taken == ")")

    def consume_if_exists_clause(self) -> bool:
        """Consume IF EXISTS or IF NOT EXISTS, and return whether either was there."""
        return self.consume_if_sequence("IF", "EXISTS") or self.consume_if_sequence("IF", "NOT", "EXISTS")

    def skip_wait_clause(self) -> None:
        """Consume MariaDB's WAIT with its number, or NOWAIT, if present."""
        if self.consume_if_any("WAIT", "NOWAIT") == "WAIT":
            self.consume_token()

    def read_identifier(self) -> str:
        if not self.next_is_identifier:
            raise make_unparsable_statement_error()
        token = self._tokens[self.index - self._first]
        self.index += 1
        text = self._decode_token_text(token)
        return text[1:-1].replace(text[-1] * 2, text[-1]) if token.kind == "quoted" else text

    def name(self, database: str = "") -> ParsedTableName:
        """Consume a table name of the form `table` or `schema.table`. An unqualified name gets the schema `database`,
        or else the statement's default database.
        """
        start = self.index
        self.consume_if_any(".")  # Skip a leading dot, because older servers accept `.table` as a table name.
        first = self.index
        db, table = database or self.database, self.read_identifier()
        if self._is_name_qualifier_next():
            self.index += 1
            db, table = table, self.read_identifier()
            if self._is_name_qualifier_next():
                raise make_unparsable_statement_error()
        parts = tuple(self.text(part, part + 1) for part in range(first, self.index, 2))
        return ParsedTableName(db, table, parts, start, self.index)

    def _is_name_qualifier_next(self) -> bool:
        return self.peek_keyword() == "." and self.peek_keyword(1) != "*"

    def read_table_name_list(self) -> list[ParsedTableName]:
        """Read a comma-separated list of table names."""
        names = [self.name()]
        while self.consume_if_any(","):
            names.append(self.name())
        return names

    def skip_remaining_tokens(self) -> None:
        """Consume all remaining tokens."""
        while self.has_more_tokens:
            self.index += 1

    def text(self, start: int, end: int) -> bytes:
        """Return the text of the tokens numbered from `start` up to `end`, without comments."""
        text, position = bytearray(), 0
        for token in filter(None, map(self._get_token_at_index, range(start, end))):
            if text and token.start > position:
                text += b" "
            text += self.data[token.start : token.end]
            position = token.end
        return bytes(text)
