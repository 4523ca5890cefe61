"""Tells what a logged statement does, and to which tables.

A statement is read only as far as that takes, so the size of the rest does not matter. Tables that
a trigger, a function or a view changes are not found.
"""

from collections.abc import Container
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from kingbus.binlog import charsets
from kingbus.binlog.event_types import EventType
from kingbus.binlog.events import LOAD_BYTES, QUERY_POST_HEADER, QueryHead, query_text
from kingbus.binlog.payload import EVENT_BYTES_MAX
from kingbus.binlog.table_map import uncompressed
from kingbus.statements.query_events import Query
from kingbus.statements.reader import UTF8, Dialect, RefusedStatementError, StatementReader

DDL: Final = "ddl"
INSERT: Final = "insert"
UPDATE: Final = "update"
DELETE: Final = "delete"
KINDS: Final = (DDL, INSERT, UPDATE, DELETE)
ALL_TABLES: Final = "*"
"""The name of the table if a statement changes a whole schema."""
QUERIES: Final = frozenset(
    {EventType.QUERY, EventType.EXECUTE_LOAD_QUERY, EventType.QUERY_COMPRESSED}
)
_UNPACKED_BYTES_MAX: Final = 32 << 20

_DEPTH: Final = {"(": 1, ")": -1}
_KINDS: Final = {
    "INSERT": INSERT,
    "REPLACE": INSERT,
    "LOAD": INSERT,
    "UPDATE": UPDATE,
    "DELETE": DELETE,
}
_NO_CHANGE: Final = frozenset(
    {"", "BEGIN", "START", "COMMIT", "ROLLBACK", "SAVEPOINT", "RELEASE", "XA", "USE"}
)
_MODIFIERS: Final = ("LOW_PRIORITY", "HIGH_PRIORITY", "DELAYED", "IGNORE", "INTO")
"""Reserved words, so no table has such a name without quotes."""
_DML: Final = frozenset({"INSERT", "REPLACE", "UPDATE", "DELETE", "SELECT"})
_NAMED_TABLES: Final = frozenset({"TABLE", "TABLES", "VIEW", "SEQUENCE"})
_ON_A_TABLE: Final = frozenset({"INDEX", "TRIGGER"})
_SCHEMAS: Final = frozenset({"DATABASE", "SCHEMA"})
_OBJECTS: Final = (
    _NAMED_TABLES
    | _ON_A_TABLE
    | _SCHEMAS
    | {"PROCEDURE", "FUNCTION", "EVENT", "USER", "ROLE", "SERVER"}
    | {"TABLESPACE", "LOGFILE", "RESOURCE", "PACKAGE", "LIBRARY", "REFERENCE"}
)
_INDEXES: Final = frozenset({"INDEX", "KEY", "UNIQUE", "FULLTEXT", "SPATIAL"})
_AFTER_TABLES: Final = frozenset({"SET", "WHERE", "ORDER", "LIMIT", "RETURNING"})
_AFTER_SOURCES: Final = _AFTER_TABLES | {"GROUP", "HAVING", "WINDOW", "SELECT", "UPDATE"}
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


class Effect(Enum):
    """What a statement does to its tables."""

    NONE = auto()
    """It begins or ends a transaction, or marks a place in one."""
    ADMINISTERS = auto()
    """It changes accounts, caches or statistics, and no definition or row."""
    DEFINES = auto()
    """It changes definitions, but not the columns or rows of a table that exists."""
    WRITES = auto()
    EMPTIES = auto()
    ALTERS = auto()
    """It may change names, columns or rows."""
    UNREADABLE = auto()
    """It may do anything, also to tables that were not found."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Statement:
    """A logged statement. `object` is the word for what DDL works on, such as TABLE or USER."""

    text: str
    schema: str
    sql_mode: int
    verb: str
    object: str
    effect: Effect
    tables: tuple[Table, ...]
    may_drop_constraint: bool

    @property
    def kind(self) -> str:
        """One of KINDS, or "" for a statement that changes nothing by itself."""
        return "" if self.effect is Effect.NONE else _KINDS.get(self.verb, DDL)

    @property
    def is_unreadable(self) -> bool:
        return self.effect is Effect.UNREADABLE

    def may_name(self, table: Table) -> bool:
        """Whether it is about this table, or cannot be read to tell."""
        return self.is_unreadable or any(map(table.meets, self.tables))

    def may_alter(self, table: Table) -> bool:
        """Whether it may change the table in another way than by writing rows."""
        alters = self.effect in {Effect.EMPTIES, Effect.ALTERS, Effect.UNREADABLE}
        return alters and self.may_name(table)


def statement_of(event: bytes) -> Statement:
    """Read one of `QUERIES`, without its checksum. Raises MalformedEventError."""
    type_, plain = event[4], event
    if type_ == EventType.EXECUTE_LOAD_QUERY:
        plain = event[:QUERY_POST_HEADER] + event[QUERY_POST_HEADER + LOAD_BYTES :]
    head, data = QueryHead.decode(plain, crc_bytes=0), query_text(plain, crc_bytes=0)
    if type_ == EventType.QUERY_COMPRESSED:
        data = uncompressed(data, 0, bytes_max=_UNPACKED_BYTES_MAX, head=EVENT_BYTES_MAX)
    # The mode only decides what a backslash means.
    sql_mode = Query.decode(event).sql_mode if b"\\" in data else 0
    text, schema = charsets.text_of(data, head.collation), head.schema.decode(errors="replace")
    return read_statement(text, schema, sql_mode=sql_mode)


def read_statement(text: str, schema: str, *, sql_mode: int = 0) -> Statement:
    """Read decoded text. `schema` is the current one, for names without a schema."""
    parser, effect = _Parser(text, schema, sql_mode), Effect.UNREADABLE
    with suppress(RefusedStatementError):
        effect = parser.effect()
    return Statement(
        text=text,
        schema=schema,
        sql_mode=sql_mode,
        verb=parser.verb,
        object=parser.object,
        effect=effect,
        tables=tuple(dict.fromkeys(parser.tables)),
        may_drop_constraint=parser.drops_constraint or effect is Effect.UNREADABLE,
    )


def read_among(names: set[str], text: str, *, sql_mode: int = 0) -> set[str]:
    """Those of these case-folded table names that a statement may read, in whatever schema."""
    folded = text.casefold()
    # Most statements need no tokens. A quote in a name is written twice.
    names = {name for name in names if name in folded or "`" in name or '"' in name}
    if not names or not any(word in folded for word in ("from", "join", "like", "table")):
        return set()
    try:
        parser = _Parser(text, "", sql_mode, reads_bodies=True)
        return names & parser.sources(may_nest="select" in folded or "table" in folded)
    except RefusedStatementError:
        return names


class _Parser:
    """Reads one statement. Any method may raise RefusedStatementError; what was found stays."""

    def __init__(
        self, text: str, schema: str, sql_mode: int, *, reads_bodies: bool = False
    ) -> None:
        self.verb = self.object = ""
        self.tables: list[Table] = []
        self.drops_constraint = False
        dialect = Dialect(sql_mode=sql_mode, charset=UTF8, reads_bodies=reads_bodies)
        self._reader = StatementReader(text.encode(errors="replace"), schema, dialect)
        self._common: set[str] = set()  # names of common table expressions

    def effect(self) -> Effect:
        reader = self._reader
        match verb := self._read_verb():
            case "INSERT" | "REPLACE" | "LOAD":
                if verb == "LOAD":
                    self._take_next({"TABLE"})
                self._skip(*_MODIFIERS)
                self._take_table()
            case "UPDATE" | "DELETE":
                if verb == "DELETE":
                    self._take_next({"FROM"})
                self._take_references()
            case "TRUNCATE":
                self.object = reader.take("TABLE") or "TABLE"
                self._take_table()
                return Effect.EMPTIES
            case "CREATE" | "ALTER" | "DROP" | "RENAME" | "OPTIMIZE" | "ANALYZE" | "REPAIR":
                return self._definition()
            case _:
                return self._without_tables()
        return Effect.WRITES if self.tables else Effect.UNREADABLE

    def _without_tables(self) -> Effect:
        if self.verb in _NO_CHANGE:
            return Effect.NONE
        is_account = self.verb == "SET" and self._reader.take("PASSWORD", "DEFAULT")
        if is_account or self.verb in {"GRANT", "REVOKE", "FLUSH"}:
            return Effect.ADMINISTERS
        return Effect.ALTERS

    # -- tokens -----------------------------------------------------------------------------

    def _advance(self) -> str:
        """Take the next token and return its key; a variable or a host has none."""
        key = self._reader.advance()
        if key == "@" and self._reader.has_name:
            self._reader.advance()
        return key

    def _skip(self, *keys: str) -> None:
        while self._reader.take(*keys):
            pass

    def _take_next(self, keys: Container[str]) -> str:
        """Skip to one of these outside of parentheses, and take it; "" if there is none."""
        depth = 0
        while self._reader.has_more:
            key = self._advance()
            if not depth and key in keys:
                return key
            depth += _DEPTH.get(key, 0)
        return ""

    def _parts(self) -> list[str]:
        """Take the parts of a name that are separated by dots."""
        reader, parts = self._reader, []
        reader.take(".")  # older servers accept `.table`
        while reader.has_name:
            parts.append(reader.identifier())
            if not reader.take("."):
                break
        return parts

    def _name(self) -> list[Table]:
        """Take a table's name, with or without its schema; empty if none is next."""
        self._reader.condition()
        parts = self._parts()
        if not parts or (len(parts) == 1 and parts[0].casefold() in self._common):
            return []
        return [Table(parts[-2] if len(parts) > 1 else self._reader.database, parts[-1])]

    def _take_table(self) -> None:
        if not (name := self._name()):
            raise RefusedStatementError("a table's name is missing")
        self.tables += name

    # -- verbs ------------------------------------------------------------------------------

    def _read_verb(self) -> str:
        """Take the word that says what the statement does, after whatever wraps it."""
        reader = self._reader
        while reader.take_all("SET", "STATEMENT"):
            reader.skip_past("FOR")
        self.verb = self._advance() if reader.has_more else ""
        if self.verb in {"ANALYZE", "EXPLAIN", "DESCRIBE", "DESC"}:
            # These run the statement that they measure; otherwise they would not be logged.
            reader.take("ANALYZE")
            if reader.take_all("FORMAT", "="):
                reader.advance()
            self.verb = reader.take(*_DML, "WITH") or self.verb
        if self.verb == "WITH":
            reader.take("RECURSIVE")
            found = ","
            while found == ",":
                self._common.update(name.casefold() for name in self._parts())
                found = self._take_next(_DML | {","})
            self.verb = found or self.verb
        return self.verb

    # -- changes of rows --------------------------------------------------------------------

    def _take_references(self) -> None:
        """Take a list of tables with joins, however nested, up to what comes after it."""
        reader = self._reader
        self._skip(*_MODIFIERS)
        self.tables += self._factor()
        is_joined = False
        while reader.has_more and reader.key() not in _AFTER_TABLES:
            key = self._advance()
            if key == "(":  # a condition, or a list of columns, indexes or partitions
                self._take_next({")"})
            elif key == "FOR":  # an index hint: FOR JOIN, FOR ORDER BY
                self._advance()
            elif key == "USING" and not is_joined:  # DELETE FROM aliases USING tables
                self.tables = self._factor()
            elif key == "," or key in _JOINS:
                is_joined |= key in _JOINS
                self.tables += self._factor()

    def _factor(self) -> list[Table]:
        """Take the table that begins an element of such a list; empty for a derived one."""
        reader = self._reader
        while opening := reader.take("(", "{"):
            if opening == "{":
                reader.advance()  # ODBC's OJ
            elif reader.key() in _SUBQUERIES:
                self._take_next({")"})
                return []
        name = self._name()
        return [] if reader.key() == "(" else name  # LATERAL (…), JSON_TABLE(…)

    def sources(self, *, may_nest: bool) -> set[str]:
        """Read the statement for the case-folded names after FROM, JOIN, LIKE and TABLE.

        Unless it `may_nest` a query, it is read only up to the VALUES of an INSERT.
        """
        reader, names = self._reader, set[str]()
        is_dml = reader.key() in _DML
        has_own_table = is_dml  # in DDL, the first TABLE is the statement's own
        in_list, is_next = [False], False
        while reader.has_more and not (is_dml and not may_nest and reader.key() == "VALUES"):
            if is_next and reader.has_name and reader.key() not in _SUBQUERIES:
                names.update(name.casefold() for name in self._parts()[-1:])
                is_next = False
            elif reader.take("("):
                in_list.append(is_next)
            elif not reader.take_all("{", "OJ"):
                key = self._advance()
                if key == ")" and len(in_list) > 1:
                    in_list.pop()
                elif key in {"FROM", ";"} or key in _AFTER_SOURCES:
                    in_list[-1] = key == "FROM"
                is_next = key in {"FROM", "LIKE", *_JOINS} or (key == "," and in_list[-1])
                if key == "TABLE":
                    is_next, has_own_table = has_own_table, True
        return names

    # -- definitions ------------------------------------------------------------------------

    def _definition(self) -> Effect:
        verb, options = self.verb, set()
        while self._reader.has_more and not self.object:
            key = self._advance()
            options.add(key)
            self.object = key if key in _OBJECTS else ""
        what, replaces = self.object, "REPLACE" in options
        is_of_indexes = False
        if what in _ON_A_TABLE:
            if self._take_next({"ON"}):  # DROP TRIGGER does not name the table
                self._take_table()
        elif what in _SCHEMAS and (verb == "DROP" or replaces):
            self._take_table()
            self.tables = [Table(self.tables[0].name, ALL_TABLES)]
        elif what in _NAMED_TABLES:
            self._take_table()
            if (verb, what) == ("ALTER", "TABLE"):
                # With IGNORE, a unique index deletes the rows that are in its way.
                is_of_indexes = self._take_clauses() and "IGNORE" not in options
            elif verb not in {"CREATE", "ALTER"}:
                # UPDATE and DROP begin the columns of a histogram.
                while self._take_next({",", "TO", "UPDATE", "DROP"}) in {",", "TO"}:
                    self._take_table()
        if what in {"USER", "ROLE"} or verb in {"ANALYZE", "OPTIMIZE"}:
            return Effect.ADMINISTERS
        keeps_rows = {
            "CREATE": not replaces or what not in {"TABLE", *_SCHEMAS},
            "ALTER": is_of_indexes or what in _SCHEMAS,
            "DROP": what in {"VIEW", *_ON_A_TABLE},
        }
        return Effect.DEFINES if keeps_rows.get(verb) or "TEMPORARY" in options else Effect.ALTERS

    def _take_clauses(self) -> bool:
        """Take the rest of an ALTER TABLE; True if it only changes indexes or adds partitions."""
        reader, is_of_indexes = self._reader, True
        if reader.take("WAIT", "NOWAIT") == "WAIT":
            reader.advance()
        while reader.has_more:
            first, second = reader.key(), reader.key(1)
            is_of_indexes &= (
                first in {"ALGORITHM", "LOCK"}
                or (first in {"ADD", "DROP"} and second in _INDEXES)
                or (first, second) == ("ADD", "PARTITION")
            )
            while (word := self._take_next({",", "DROP", "RENAME", "TABLE"})) not in {",", ""}:
                if word == "DROP":
                    self.drops_constraint |= reader.key() in {"FOREIGN", "CONSTRAINT"}
                elif word == "TABLE" or reader.key() not in {"COLUMN", "INDEX", "KEY"}:
                    # A new name, or a table that trades rows with a partition.
                    self._skip("TO", "AS", "=")
                    self._take_table()
        return is_of_indexes
