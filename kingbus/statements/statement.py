"""Parses logged statements for their kind and the tables that they change.

Only the beginning of a statement is read, up to its tables. Tables that a trigger, a function or a
view changes are not found.
"""

import re
from collections.abc import Container, Iterator
from dataclasses import dataclass, field
from typing import Final

DDL: Final = "ddl"
INSERT: Final = "insert"
UPDATE: Final = "update"
DELETE: Final = "delete"
KINDS: Final = (DDL, INSERT, UPDATE, DELETE)
ALL_TABLES: Final = "*"
"""The name of the table if a statement changes a whole schema."""

_TOKEN: Final = re.compile(
    r"""
    \s++ | \#[^\n]*+ | --(?=\s|\Z)[^\n]*+ | /\*(?!!|M!).*?(?:\*/|\Z)
  | /\*M?!\d*+ | \*/                                # the content of such comments is executed
  | (?P<quoted> `(?: [^`]++ | `` )*+` | "(?: [^"\\]++ | \\. | "" )*+" )
  | (?P<value> '(?: [^'\\]++ | \\. | '' )*+' | @[\w$]++ | ['"`].* )  # or cut off
  | (?P<name> (?<=\.) LETTER++ | LETTER++ (?=\.) )  # next to a dot, no word is a keyword
  | (?P<word> LETTER++ )
  | (?P<sign> . )
    """.replace("LETTER", r"[\w$\x80-\uffff]"),
    re.VERBOSE | re.DOTALL | re.ASCII,
)
_DEPTH: Final = {"(": 1, ")": -1}
_NO_CHANGE: Final = frozenset(
    {"BEGIN", "START", "COMMIT", "ROLLBACK", "SAVEPOINT", "RELEASE", "XA", "USE"}
)
_MODIFIERS: Final = frozenset({"LOW_PRIORITY", "HIGH_PRIORITY", "DELAYED", "IGNORE", "INTO"})
"""Reserved words, so no table has such a name without quotes."""
_DML: Final = frozenset({"INSERT", "REPLACE", "UPDATE", "DELETE", "SELECT"})
_NAMED_TABLES: Final = frozenset({"TABLE", "TABLES", "VIEW", "SEQUENCE"})
_ON_A_TABLE: Final = frozenset({"INDEX", "TRIGGER"})
_OBJECTS: Final = (
    _NAMED_TABLES
    | _ON_A_TABLE
    | {"DATABASE", "SCHEMA", "PROCEDURE", "FUNCTION", "EVENT", "USER", "ROLE", "SERVER"}
    | {"TABLESPACE", "LOGFILE", "RESOURCE", "PACKAGE", "LIBRARY", "REFERENCE"}
)
_AFTER_TABLES: Final = frozenset({"SET", "WHERE", "ORDER", "LIMIT", "RETURNING"})
_JOINS: Final = frozenset({"JOIN", "STRAIGHT_JOIN"})
_SUBQUERIES: Final = frozenset({"SELECT", "WITH", "VALUES", "TABLE"})


@dataclass(frozen=True, slots=True)
class Table:
    """A table's full name; `name` may be ALL_TABLES."""

    schema: str
    name: str

    def __str__(self) -> str:
        return f"{self.schema}.{self.name}"

    def meets(self, other: "Table") -> bool:
        """Whether they can be the same table, ignoring case."""
        return self.schema.casefold() == other.schema.casefold() and (
            ALL_TABLES in {self.name, other.name} or self.name.casefold() == other.name.casefold()
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Statement:
    """`kind` is one of KINDS, or "" for a statement that changes nothing by itself."""

    kind: str = ""
    tables: tuple[Table, ...] = field(default=())


def read_statement(text: str, schema: str) -> Statement:
    """`schema` is the current one, for names without a schema."""
    reader = _Reader(text, schema)
    verb = reader.verb()
    if not verb or verb in _NO_CHANGE:
        return Statement()
    match verb:
        case "INSERT" | "REPLACE":
            return Statement(kind=INSERT, tables=reader.first_name())
        case "LOAD":
            reader.take_next({"TABLE"})
            return Statement(kind=INSERT, tables=reader.first_name())
        case "UPDATE":
            return Statement(kind=UPDATE, tables=reader.references())
        case "DELETE":
            reader.take_next({"FROM"})
            return Statement(kind=DELETE, tables=reader.references())
        case "TRUNCATE":
            reader.skip({"TABLE"})
            return Statement(kind=DDL, tables=reader.first_name())
        case "CREATE" | "ALTER" | "DROP" | "RENAME" | "OPTIMIZE" | "ANALYZE" | "REPAIR":
            return Statement(kind=DDL, tables=reader.objects(verb))
    return Statement(kind=DDL)


class _Reader:
    """Reads the tokens of one statement, and no more of them than it needs."""

    def __init__(self, text: str, schema: str) -> None:
        self._schema = schema
        self._tokens = (each for each in _TOKEN.finditer(text) if each.lastgroup)
        self._kind = self._text = ""  # of the next token; empty at the end
        self._key = ""  # the same, in upper case, if it can be a keyword or is a sign
        self._common: set[str] = set()  # names of common table expressions
        self._advance()

    def _advance(self) -> str:
        """Take the next token; returns its key."""
        taken, found = self._key, next(self._tokens, None)
        self._kind, self._text = (found.lastgroup or "", found[0]) if found else ("", "")
        self._key = self._text.upper() if self._kind in {"word", "sign"} else ""
        return taken

    def _take(self, *keys: str) -> bool:
        """Take the next token if it is one of these."""
        return self._key in keys and bool(self._advance())

    def skip(self, keys: Container[str]) -> None:
        """Skip these words."""
        while self._key in keys:
            self._advance()

    def take_next(self, keys: Container[str]) -> str:
        """Skip to one of these outside of parentheses, and take it; "" if there is none."""
        depth = 0
        while self._kind and (depth or self._key not in keys):
            depth += _DEPTH.get(self._advance(), 0)
        return self._advance()

    def verb(self) -> str:
        """The word that says what the statement does, after whatever wraps it."""
        while self._kind == "word":
            verb = self._advance()
            if verb == "SET" and self._take("STATEMENT"):
                self.take_next({"FOR"})
            elif verb == "WITH":
                return self._after_common_tables()
            elif verb in {"ANALYZE", "EXPLAIN", "DESCRIBE", "DESC"}:
                # These run the statement that they measure; otherwise they would not be logged.
                self._take("ANALYZE")
                if self._take("FORMAT") and self._take("="):
                    self._advance()
                if self._key not in _DML and self._key != "WITH":
                    return verb
            else:
                return verb
        return ""

    def _after_common_tables(self) -> str:
        self._take("RECURSIVE")
        found = ","
        while found == ",":
            self._common.update(name.casefold() for name in self._parts())
            found = self.take_next(_DML | {","})
        return found

    def _parts(self) -> list[str]:
        """The parts of a name that are separated by dots."""
        parts = []
        self._take(".")  # older servers accept `.table`
        while self._kind in {"word", "name", "quoted"}:
            text = self._text
            is_quoted = self._kind == "quoted"
            parts.append(text[1:-1].replace(text[0] * 2, text[0]) if is_quoted else text)
            self._advance()
            if not self._take("."):
                break
        return parts

    def _name(self) -> list[Table]:
        """A table's name, with or without its schema; empty if none is next."""
        if self._take("IF"):
            self.skip({"NOT", "EXISTS"})
        parts = self._parts()
        if not parts or (len(parts) == 1 and parts[0].casefold() in self._common):
            return []
        return [Table(parts[-2] if len(parts) > 1 else self._schema, parts[-1])]

    def first_name(self) -> tuple[Table, ...]:
        self.skip(_MODIFIERS)
        return tuple(self._name())

    def references(self) -> tuple[Table, ...]:
        """The tables of a list with joins, however nested, up to what comes after it."""
        self.skip(_MODIFIERS)
        names = self._factor()
        is_joined = False
        while self._kind and self._key not in _AFTER_TABLES:
            key = self._advance()
            if key == "(":  # a condition, or a list of columns, indexes or partitions
                self.take_next({")"})
            elif key == "FOR":  # an index hint: FOR JOIN, FOR ORDER BY
                self._advance()
            elif key == "USING" and not is_joined:  # DELETE FROM aliases USING tables
                names = self._factor()
            elif key == "," or key in _JOINS:
                is_joined |= key in _JOINS
                names += self._factor()
        return tuple(dict.fromkeys(names))

    def _factor(self) -> list[Table]:
        """The table that begins an element of such a list; empty for a derived one."""
        while self._key in {"(", "{"}:
            if self._advance() == "{":
                self._advance()  # ODBC's OJ
            elif self._key in _SUBQUERIES:
                self.take_next({")"})
                return []
        name = self._name()
        return [] if self._key == "(" else name  # LATERAL (…), JSON_TABLE(…)

    def objects(self, verb: str) -> tuple[Table, ...]:
        """The tables of a DDL statement after its first word."""
        replaces = verb == "CREATE" and self._take("OR")
        what = self.take_next(_OBJECTS)
        if what in _ON_A_TABLE:
            self.take_next({"ON"})
            return tuple(self._name())
        if what in {"DATABASE", "SCHEMA"} and (verb == "DROP" or replaces):
            return tuple(Table(each.name, ALL_TABLES) for each in self._name())
        if what not in _NAMED_TABLES:
            return ()
        names = self._name()
        if verb == "ALTER":
            names += self._others_altered() if what == "TABLE" else ()
        elif verb != "CREATE":
            # UPDATE and DROP begin the columns of a histogram.
            while self.take_next({",", "TO", "UPDATE", "DROP"}) in {",", "TO"}:
                names += self._name()
        return tuple(dict.fromkeys(names))

    def _others_altered(self) -> Iterator[Table]:
        """The new name, and tables that are exchanged with, made of or turned into a partition."""
        while word := self.take_next({"RENAME", "TABLE"}):
            if word == "TABLE" or self._key not in {"COLUMN", "INDEX", "KEY"}:
                self.skip({"TO", "AS", "="})
                yield from self._name()
