"""Reads the definition of one column in a CREATE TABLE or an ALTER TABLE."""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from kingbus.mysql.statements.reader import NO_BACKSLASH_ESCAPES, StatementTokenCursor, make_unparsable_statement_error

_COLUMN_TYPE_SYNONYMS: Final = {
    **dict.fromkeys(("bool", "boolean", "int1"), "tinyint"),
    **dict.fromkeys(("int3", "middleint"), "mediumint"),
    **dict.fromkeys(("integer", "int4"), "int"),
    **dict.fromkeys(("int8", "serial"), "bigint"),
    **dict.fromkeys(("dec", "numeric", "fixed"), "decimal"),
    **dict.fromkeys(("real", "float8"), "double"),
    **dict.fromkeys(("character", "nchar"), "char"),
    "int2": "smallint",
    "float4": "float",
    "nvarchar": "varchar",
}
_SQL_CONSTANT_PATTERN: Final = re.compile(
    r"(?i)NULL|TRUE|FALSE|[-+]? ?(?:\d+\.?\d*|\.\d+)(?:e[-+]?\d+)?|0[xb][\da-f]+|[xb]'[\da-f]*'"
)
_CURRENT_TIMESTAMP_PATTERN: Final = re.compile(r"(\(*)(?:CURRENT_TIMESTAMP|NOW|LOCALTIME(?:STAMP)?)(?:\((\d?)\))?\)*")
_TYPE_SIZE_DIGITS_MAX: Final = 20
"""The maximum number of digits in a column type's size, such as the 255 of VARCHAR(255). No server accepts more, and
Python's `int` raises an error for thousands of digits.
"""
_EMPTY_JSON_BY_FUNCTION: Final = {"JSON_OBJECT": "'{}'", "JSON_ARRAY": "'[]'"}
_CHARSET_INTRODUCERS: Final = ("N", "_UTF8", "_UTF8MB3", "_UTF8MB4", "_LATIN1", "_ASCII")
_DATE_LITERAL_PATTERN: Final = re.compile(r"'?(?:\d{1,8}|\d+[-/.]\d+[-/.]\d+(?: [0:]+)?)'?")
_TIME_LITERAL_PATTERN: Final = re.compile(r"'?[-/\d]+(?:[ T]\d+)?(?::\d+)*(?:\.(\d*?)0*)?'?")
_SQL_MODE_REAL_AS_FLOAT: Final = 1
_SQL_MODE_EMPTY_STRING_IS_NULL: Final = 1 << 32
"""MariaDB's `sql_mode` bit for EMPTY_STRING_IS_NULL. MySQL uses this bit for something else."""
_STRING_ESCAPE_CHARACTERS: Final = dict(zip("0bnrtZ%_", [*"\0\b\n\r\t\x1a", r"\%", r"\_"], strict=True))
_PLAIN_ASCII_TEXT_PATTERN: Final = re.compile(r"[\w .,:/@+-]*", re.ASCII)


@dataclass(slots=True, kw_only=True)
class ColumnSpec:
    """A column's definition, as parsed from a CREATE TABLE or ALTER TABLE. `type` is spelled as in
    information_schema.columns.data_type, such as "varchar".
    """

    name: str
    type: str
    type_size_arguments: list[int] = field(default_factory=list)
    enum_or_set_members: list[str | None] = field(default_factory=list)
    """The members of an ENUM or a SET, with None for a member that is not written as a string."""
    is_unsigned: bool = False
    is_nullable: bool | None = None
    charset: str = ""
    """The column's character set, or an empty string if the column uses the table's default."""
    default: str | None = ""
    """The column's DEFAULT value as an SQL literal; "" if the column has no default, and None if the value cannot be
    determined from the DDL.
    """
    defaults_to_current_timestamp: bool = False
    """Whether the column's default is CURRENT_TIMESTAMP (or a synonym such as NOW()), with the same fractional
    precision as the column.
    """
    is_generated: bool = False
    is_auto_increment: bool = False
    """Whether the column is AUTO_INCREMENT."""
    constraint_keywords: set[str] = field(default_factory=set)
    """Which of PRIMARY, UNIQUE, CHECK and REFERENCES the definition has."""
    after_column: str | None = None
    """The column named after AFTER; an empty string for FIRST, and None if no position is given."""

    def stores_like(self, other: ColumnSpec) -> bool:
        """Tell whether both have the same name and type, whatever their defaults and comments."""
        first, second = (
            (
                it.name.lower(),
                it.type,
                [] if it.type.endswith("int") else it.type_size_arguments,
                it.enum_or_set_members,
                it.is_unsigned,
                it.is_nullable is False,
                it.is_generated,
            )
            for it in (self, other)
        )
        return first == second


def consume_clause_keywords(reader: StatementTokenCursor) -> Iterator[str]:
    """Consume the rest of one clause of a DDL statement, up to the next comma or closing parenthesis. Yield each
    token's upper-case keyword ("" for a value or quoted name), skipping anything in nested parentheses.
    """
    while reader.has_more_tokens and reader.peek_keyword() not in {",", ")"}:
        if (key := reader.consume_token()) == "(":
            reader.skip_past_keyword(")")
        else:
            yield key


def parse_column_definition(reader: StatementTokenCursor) -> ColumnSpec:
    """Parse one column's name and definition in a CREATE TABLE or ALTER TABLE. Raises UnfilterableStatementError if the
    text cannot be parsed.
    """
    spec = _parse_column_type(reader, reader.name().table)
    for key in consume_clause_keywords(reader):
        match key:
            case "UNSIGNED" | "ZEROFILL":
                spec.is_unsigned = True
            case "NULL" if reader.peek_keyword(-2) != "SET":
                spec.is_nullable = reader.peek_keyword(-2) != "NOT"
            case "DEFAULT" if reader.peek_keyword(-2) != "SET":
                _parse_column_default(reader, spec)
            # BY can only be part of PARTITION BY here, which follows an ALTER TABLE's last column definition without a
            # comma. Skip the partitioning clause.
            case "BY":
                reader.skip_remaining_tokens()
            case "AS":
                spec.is_generated = True
            case "AUTO_INCREMENT" | "SERIAL":
                spec.is_auto_increment = True
            case "PRIMARY" | "KEY" | "UNIQUE" | "CHECK" | "REFERENCES":
                spec.constraint_keywords.add("PRIMARY" if key == "KEY" else key)
                if key == "REFERENCES":
                    reader.name()
                reader.consume_if_any("KEY")
            case "FIRST" | "AFTER":
                spec.after_column = reader.read_identifier() if key == "AFTER" else ""
            case _:
                spec.charset = read_charset_clause(reader, key) or spec.charset
    if spec.default and not _is_default_session_independent(spec.default, spec):
        spec.default = None
    return spec


def read_charset_clause(reader: StatementTokenCursor, key: str) -> str:
    """Parse a character set clause, such as CHARSET=latin1 or COLLATE latin1_bin, whose first keyword `key` was just
    consumed.

    Returns the character set's name, or "" if `key` begins no such clause.
    """
    if key in {"CHARSET", "COLLATE"} or (key in {"CHARACTER", "CHAR"} and reader.consume_if_any("SET")):
        reader.consume_if_any("=")
        name = (_read_string_literal(reader) or reader.read_identifier()).lower().partition("_")[0]
        return {"utf8": "utf8mb3", "uca1400": "", "default": ""}.get(name, name)
    return {"ASCII": "latin1", "UNICODE": "ucs2", "BYTE": "binary"}.get(key, "")


def _parse_column_type(reader: StatementTokenCursor, name: str) -> ColumnSpec:
    is_national = bool(reader.consume_if_any("NATIONAL"))
    word = reader.consume_token().lower()
    if word == "real" and reader.dialect.sql_mode & _SQL_MODE_REAL_AS_FLOAT:
        word = "float"
    spec = ColumnSpec(name=name, type=_COLUMN_TYPE_SYNONYMS.get(word, word))
    spec.is_unsigned = spec.is_auto_increment = word == "serial"
    if is_national or word in {"nchar", "nvarchar"}:
        spec.charset = "utf8mb3"
    if word == "long":
        spec.type = "mediumblob" if reader.consume_if_any("VARBINARY") else "mediumtext"
    elif reader.consume_if_any("VARYING", "VARCHAR", "PRECISION") and spec.type == "char":
        spec.type = "varchar"
    has_more = bool(reader.consume_if_any("("))
    while has_more:
        if reader.peek_keyword().isdecimal():
            spec.type_size_arguments.append(_read_type_size(reader))
        else:
            member = _read_string_literal(reader)
            spec.enum_or_set_members.append(member and member.rstrip(" "))
        list(consume_clause_keywords(reader))
        has_more = reader.consume_token() == ","
    return spec


def _read_type_size(reader: StatementTokenCursor) -> int:
    """Parse a number in a column's type, such as the 255 of VARCHAR(255). Raises UnfilterableStatementError if the
    number has too many digits.
    """
    digits = reader.consume_token().lstrip("0") or "0"
    if len(digits) > _TYPE_SIZE_DIGITS_MAX:
        raise make_unparsable_statement_error()
    return int(digits)


def _parse_column_default(reader: StatementTokenCursor, spec: ColumnSpec) -> None:
    start = reader.index
    spec.default = _read_default_constant(reader)
    if reader.consume_if_any("("):
        reader.skip_past_keyword(")")
    text = reader.text(start, reader.index).decode(errors="replace")
    if now := _CURRENT_TIMESTAMP_PATTERN.fullmatch(text.upper().replace(" ", "")):
        # `DEFAULT NOW()` takes the column's fractional precision. With an explicit precision, or inside a parenthesized
        # expression, the precision has to equal the column's.
        spec.defaults_to_current_timestamp = not any(now.groups()) or int(now[2] or 0) == sum(spec.type_size_arguments)
    elif spec.default == "''" and reader.dialect.sql_mode & _SQL_MODE_EMPTY_STRING_IS_NULL:
        spec.default = None


def _is_default_session_independent(constant: str, spec: ColumnSpec) -> bool:
    """Return whether inserting a column's DEFAULT literal `constant` explicitly stores the same value as the default
    did, whatever the session's settings and even if the column is later widened.
    """
    if constant == "NULL":
        return True
    if constant.startswith("_") and re.search("binary|blob|bit", spec.type + spec.charset):
        # For a binary column, a string default is stored as the bytes of the DDL client's character set. Those bytes
        # are certain only if the string is pure ASCII.
        return bytes.fromhex(constant.split("'")[1]).isascii()
    match spec.type:
        # The default of an ENUM or SET column is unambiguous only if it is a string, because MySQL reads a number as a
        # member's name, and MariaDB as a member's index.
        case "enum" | "set":
            return constant.startswith(("'", "_"))
        case "date":
            return bool(_DATE_LITERAL_PATTERN.fullmatch(constant))
        # A time default is unambiguous only without a time zone offset and without more fractional digits than the
        # column has, because converting or rounding the value depends on session settings.
        case "time" | "datetime" | "timestamp":
            found = _TIME_LITERAL_PATTERN.fullmatch(constant)
            return found is not None and len(found[1] or "") <= sum(spec.type_size_arguments)
    is_exact = spec.type.endswith(("int", "decimal"))
    return not (is_exact and "e-" in constant.lower())


def _peek_token_text(reader: StatementTokenCursor) -> str:
    if not reader.has_more_tokens:
        return ""
    return reader.text(reader.index, reader.index + 1).decode(errors="replace")


def _read_string_literal(reader: StatementTokenCursor) -> str | None:
    """Consume the next SQL string literal and return its unescaped value, joining adjacent literals as MySQL does ('a'
    'b' is 'ab'). Returns None if the next token is not a string.
    """
    parts = []
    while (text := _peek_token_text(reader)).startswith(("'", '"')):
        reader.consume_token()
        pattern = f"{text[0]}({text[0]})"
        if not reader.dialect.sql_mode & NO_BACKSLASH_ESCAPES:
            pattern += r"|\\([\s\S])"
        parts.append(re.sub(pattern, lambda it: it[1] or _STRING_ESCAPE_CHARACTERS.get(it[2]) or it[2], text[1:-1]))
    return "".join(parts) if parts else None


def _read_default_constant(reader: StatementTokenCursor) -> str | None:
    """Parse the value after a column's DEFAULT keyword, and return the value as an ASCII SQL literal without escapes.
    Returns None if the value is not a constant that can be written that way.
    """
    if reader.consume_if_any("("):
        # Do not take `DEFAULT ("x")` for a string constant, because with sql_mode ANSI_QUOTES the double quotes enclose
        # a column name.
        is_name = _peek_token_text(reader).startswith('"')
        inner = None if is_name or reader.peek_keyword() == "(" else _read_default_constant(reader)
        is_all = reader.peek_keyword() == ")"
        reader.skip_past_keyword(")")
        return inner if is_all else None
    if (name := reader.peek_keyword()) in _EMPTY_JSON_BY_FUNCTION and reader.consume_if_sequence(name, "(", ")"):
        return _EMPTY_JSON_BY_FUNCTION[name]
    start = reader.index
    introducer = reader.consume_if_any(*_CHARSET_INTRODUCERS)
    if (text := _read_string_literal(reader)) is not None:
        # Give up if the string's bytes are uncertain. The statement was decoded in the client's character set, but an
        # introducer such as `_latin1` gives non-ASCII bytes another meaning.
        if "\ufffd" in text or (introducer and not text.isascii()):
            return None
        return f"'{text}'" if _PLAIN_ASCII_TEXT_PATTERN.fullmatch(text) else f"_utf8mb4 X'{text.encode().hex()}'"
    reader.index = start
    reader.consume_if_any("-", "+")
    if reader.peek_keyword() != "(" and reader.consume_token() in {"X", "B"}:
        _read_string_literal(reader)
    text = reader.text(start, reader.index).decode(errors="replace")
    if not _SQL_CONSTANT_PATTERN.fullmatch(text):
        return None
    return text.upper() if text.isalpha() else text
