"""Splits SQL into tokens, and provides the token reader that all parsers use.

The tokenizer follows the section "Language Structure" of the MySQL manual, and treats the content of conditional
comments as SQL. The regular expressions do not backtrack, so that no statement takes long.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from kingbus.mysql.protocol.errors import MySQLError, evaluation_step_limit_error, syntax_error
from kingbus.mysql.protocol.resultset import CellValue

STATEMENT_CHARS_MAX: Final = 4 << 20
"""The maximum length of an SQL statement in characters, enough for two GTID sets of 100,000 intervals each. Parsing a
longer statement would block the event loop.
"""

STATEMENT_TOKENS_MAX: Final = 4096
"""The maximum number of tokens in one SQL statement. For comparison, the longest statement that MySQL Connector/J sends
has about 200 tokens.
"""

TOKENS_AND_SPACES_MAX: Final = 4 * STATEMENT_TOKENS_MAX
"""The maximum combined number of tokens, runs of white space and comments in one SQL statement, which bounds the
tokenizer's work.
"""

ESCAPES_PER_STRING_MAX: Final = 16_384
"""The maximum number of escapes in one string. Some drivers escape line ends, and a GTID set may have one line per
server.
"""


class TokenKind(Enum):
    """The lexical category of an SQL token, such as a keyword or name, a string literal, or an operator."""

    WORD = auto()
    QUOTED = auto()
    STRING = auto()
    NUMBER = auto()
    USER_VARIABLE = auto()
    SYSTEM_VARIABLE = auto()
    OPERATOR = auto()
    END = auto()


@dataclass(frozen=True, slots=True)
class Token:
    """One token of a statement, with its start and end offsets. For names and variables, `text` omits the quotes and
    the @.
    """

    kind: TokenKind
    text: str
    start: int
    end: int
    scope: str = ""

    def is_any_keyword(self, *words: str) -> bool:
        """Return whether the token is one of these upper-case keywords. A quoted name never matches."""
        return self.kind is TokenKind.WORD and self.text.upper() in words


# Possessive quantifiers prevent backtracking.
_TOKEN_PATTERN = re.compile(
    r"""
    (?P<space> \s++ | \#[^\n]*+ | --(?=[\s]|\Z)[^\n]*+ | /\*(?!!|M!).*?\*/ )
  | (?P<unclosed> /\*(?!!|M!) )
  | (?P<version> /\*M?!\d*+ )
  | (?P<version_end> \*/ )
  | @@ (?: (?P<scope> global|session|local|persist|persist_only) \s*+ \. \s*+ )?
       (?: `(?P<system_quoted> [^`]++ )` | (?P<system> [A-Za-z_$][\w$.]*+ ) )
  | @  (?: (?P<user> [\w$.]++ ) | (?P<user_quoted> `[^`]++` | '[^']*+' | "[^"]*+" ) )
  | (?P<string> '(?: [^'\\]++ | \\. | '' )*+' | "(?: [^"\\]++ | \\. | "" )*+" )
  | (?P<quoted> `(?: [^`]++ | `` )*+` )
  | (?P<number> 0x[0-9A-Fa-f]++ | (?:\d++(?:\.\d*+)?|\.\d++)(?:[eE][+-]?\d++)? )
  | (?P<word> [^\W\d][\w$]*+ )
  | (?P<operator> := | <=> | <= | >= | <> | != | \|\| | && | << | >> | [(),.=<>;*+\-/%!@?|&~^] )
    """,
    re.VERBOSE | re.DOTALL | re.IGNORECASE,
)

_ESCAPED_CHARACTERS = {"0": "\0", "n": "\n", "r": "\r", "t": "\t", "b": "\b", "Z": "\x1a"}
_ESCAPE_PATTERN_BY_QUOTE = {quote: re.compile(rf"\\(.)|{quote * 2}", re.DOTALL) for quote in "'\""}


def _decode_escape_sequence(match: re.Match[str]) -> str:
    letter = match[1]
    if letter is None:  # A quote that is written twice stands for one quote.
        return match[0][0]
    if letter in "%_":
        # Keep the backslash before % and _, because LIKE interprets these escapes.
        return "\\" + letter
    return _ESCAPED_CHARACTERS.get(letter, letter)


def unquote_string_literal(text: str) -> str:
    """Remove the quotes and escapes from a string literal. Raises error 3170 if it has too many escapes."""
    quote, inner = text[0], text[1:-1]
    escapes = inner.count("\\") + inner.count(quote)
    if not escapes:
        return inner
    if escapes > 2 * ESCAPES_PER_STRING_MAX:
        raise evaluation_step_limit_error("escapes in a string", ESCAPES_PER_STRING_MAX)
    return _ESCAPE_PATTERN_BY_QUOTE[quote].sub(_decode_escape_sequence, inner)


def _find_end_of_escape_free_string(sql: str, start: int) -> int:
    """Return the offset just past the quoted SQL string that begins at `start`. Returns 0 if no string begins there, or
    if the string contains escapes.

    This fast path avoids the tokenizer's regular expression for long literals, such as a GTID set of a megabyte.
    """
    quote = sql[start]
    if quote not in "'\"":
        return 0
    end = sql.find(quote, start + 1)
    if end < 0 or sql.startswith(quote, end + 1) or sql.find("\\", start, end) >= 0:
        return 0
    return end + 1


def parse_integer_token(text: str) -> CellValue:
    """Convert a numeric token to an int. Return the text unchanged if it is not an integer, or is longer than MySQL's
    longest integer.
    """
    if text[:2].lower() == "0x":
        return int(text, 16) if len(text) <= 18 else text
    return int(text) if text.isascii() and text.isdigit() and len(text) <= 20 else text


def tokenize_sql(sql: str) -> list[Token]:
    """Split a statement into tokens, ending with an END token. Raises error 1064 for invalid text, and 3170 if the
    statement is too long.
    """
    if len(sql) > STATEMENT_CHARS_MAX:
        raise evaluation_step_limit_error("characters in a statement", STATEMENT_CHARS_MAX)
    tokens: list[Token] = []
    position, in_version, pieces = 0, False, 0
    while position < len(sql):
        pieces += 1
        if pieces > TOKENS_AND_SPACES_MAX or len(tokens) > STATEMENT_TOKENS_MAX:
            raise evaluation_step_limit_error("words in a statement", STATEMENT_TOKENS_MAX)
        start = position
        if end := _find_end_of_escape_free_string(sql, start):
            tokens.append(Token(TokenKind.STRING, sql[start:end], start, end))
            position = end
            continue
        match = _TOKEN_PATTERN.match(sql, start)
        group = match.lastgroup if match is not None else None
        if match is None or group == "unclosed" or (group == "version_end" and not in_version):
            raise syntax_error_near(sql, start)
        position = match.end()
        if group == "space":
            continue
        if group in {"version", "version_end"}:
            in_version = group == "version"
            continue
        tokens.append(_token_from_match(match, start))
    tokens.append(Token(TokenKind.END, "", len(sql), len(sql)))
    return tokens


def _token_from_match(match: re.Match[str], start: int) -> Token:
    end = match.end()
    if (name := match["system"] or match["system_quoted"]) is not None:
        scope = (match["scope"] or "").lower()
        scope = {"local": "session", "persist_only": "global", "persist": "global"}.get(scope, scope)
        return Token(TokenKind.SYSTEM_VARIABLE, name.lower(), start, end, scope)
    if (name := match["user"]) is not None:
        return Token(TokenKind.USER_VARIABLE, name, start, end)
    if (name := match["user_quoted"]) is not None:
        return Token(TokenKind.USER_VARIABLE, name[1:-1], start, end)
    if (text := match["quoted"]) is not None:
        return Token(TokenKind.QUOTED, text[1:-1].replace("``", "`"), start, end)
    assert match.lastgroup is not None
    kind = {
        "string": TokenKind.STRING,
        "number": TokenKind.NUMBER,
        "word": TokenKind.WORD,
        "operator": TokenKind.OPERATOR,
    }[match.lastgroup]
    return Token(kind, match[0], start, end)


def syntax_error_near(sql: str, position: int) -> MySQLError:
    """Build the syntax error 1064, quoting the statement from this offset on."""
    return syntax_error(sql[position : position + 80], sql.count("\n", 0, position) + 1)


class TokenReader:
    """A cursor over the tokens of one SQL statement, for the parsers. The `accept_*` methods consume a token only if it
    matches; the `expect_*` methods raise MySQL's syntax error 1064 if it does not.
    """

    def __init__(self, sql: str) -> None:
        self.sql = sql
        self.tokens = tokenize_sql(sql)
        self.index = 0
        self.depth = 0
        """The current nesting depth of expressions and subqueries, which the parser maintains."""

    @property
    def next_token(self) -> Token:
        """The next token, without consuming it. At the end of the statement this is the END token."""
        return self.tokens[self.index]

    def syntax_error_at_next_token(self) -> MySQLError:
        """Build the syntax error 1064 for the next token."""
        return syntax_error_near(self.sql, self.next_token.start)

    def consume_token(self) -> Token:
        """Consume and return the next token."""
        token = self.next_token
        if token.kind is not TokenKind.END:
            self.index += 1
        return token

    def accept_word(self, *words: str) -> str:
        """Consume the next token if it is one of these keywords, and return it in upper case.
        Otherwise return "".
        """
        if self.next_token.is_any_keyword(*words):
            return self.consume_token().text.upper()
        return ""

    def accept_word_sequence(self, *words: str) -> bool:
        """Consume this sequence of keywords if it comes next, and return whether it did."""
        end = self.index + len(words)
        ahead = self.tokens[self.index : end]
        if len(ahead) == len(words) and all(
            token.is_any_keyword(word) for token, word in zip(ahead, words, strict=True)
        ):
            self.index = end
            return True
        return False

    def accept_operator(self, *operators: str) -> str:
        """Consume and return the next token if it is one of these operators. Otherwise return ""."""
        if self.next_token.kind is TokenKind.OPERATOR and self.next_token.text in operators:
            return self.consume_token().text
        return ""

    def expect_any_keyword(self, *words: str) -> str:
        """Consume and return one of these keywords, or raise a syntax error."""
        found = self.accept_word(*words)
        if not found:
            raise self.syntax_error_at_next_token()
        return found

    def expect_keyword_sequence(self, *words: str) -> None:
        """Consume this sequence of keywords, or raise a syntax error."""
        for word in words:
            self.expect_any_keyword(word)

    def expect_operator(self, operator: str) -> None:
        """Consume this operator, or raise a syntax error."""
        if not self.accept_operator(operator):
            raise self.syntax_error_at_next_token()

    def expect_integer(self) -> int:
        """Consume and return an integer, or raise a syntax error."""
        value = parse_integer_token(self.next_token.text) if self.next_token.kind is TokenKind.NUMBER else None
        if not isinstance(value, int):
            raise self.syntax_error_at_next_token()
        self.consume_token()
        return value

    def expect_identifier_or_string(self) -> str:
        """Consume a string literal or an identifier and return its text, or raise a syntax error."""
        token = self.next_token
        if token.kind is TokenKind.STRING:
            return unquote_string_literal(self.consume_token().text)
        if token.kind in {TokenKind.WORD, TokenKind.QUOTED}:
            return self.consume_token().text
        raise self.syntax_error_at_next_token()

    def expect_string_literal(self) -> str:
        """Consume a string literal and return its value. Anything else, including an identifier, is a syntax error."""
        if self.next_token.kind is not TokenKind.STRING:
            raise self.syntax_error_at_next_token()
        return self.expect_identifier_or_string()

    def expect_list[T](self, parse_item: Callable[[], T]) -> tuple[T, ...]:
        """Parse one or more items that are separated by commas."""
        items = [parse_item()]
        while self.accept_operator(","):
            items.append(parse_item())
        return tuple(items)

    def end(self) -> None:
        """Raise a syntax error unless only semicolons remain."""
        while self.accept_operator(";"):
            pass
        if self.next_token.kind is not TokenKind.END:
            raise self.syntax_error_at_next_token()
