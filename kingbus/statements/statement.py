"""Tells what a logged statement does, and to which tables.

A statement is parsed only as far as needed, so the size of the rest does not matter. Tables that
are changed through a trigger, a function or a view are not found. The module `reach` finds the
functions and views that may lead to them.
"""

import unicodedata
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from kingbus.binlog import charsets
from kingbus.binlog.event_types import EventType
from kingbus.binlog.events import (
    LOAD_QUERY_EXTRA_BYTES,
    QUERY_STATUS_VARS_OFFSET,
    QueryHead,
    query_text,
)
from kingbus.binlog.payload import EVENT_BYTES_MAX
from kingbus.binlog.table_map import DECOMPRESSED_BYTES_MAX, decompress_mariadb_data
from kingbus.statements import parser
from kingbus.statements.parser import StatementEffect, StatementParser
from kingbus.statements.query_events import QueryEvent
from kingbus.statements.reader import (
    UTF8MB4_COLLATION_ID,
    ParsedTableName,
    RefusedStatementError,
    SqlDialect,
    StatementReader,
    possible_dialects,
)

DDL: Final = "ddl"
INSERT: Final = "insert"
UPDATE: Final = "update"
DELETE: Final = "delete"
CHANGE_KINDS: Final = (DDL, INSERT, UPDATE, DELETE)
ALL_TABLES: Final = parser.ALL_TABLES
QUERY_EVENT_TYPES: Final = frozenset(
    {EventType.QUERY, EventType.EXECUTE_LOAD_QUERY, EventType.QUERY_COMPRESSED}
)

_CHANGE_KINDS_BY_VERB: Final = {
    "INSERT": INSERT,
    "REPLACE": INSERT,
    "LOAD": INSERT,
    "UPDATE": UPDATE,
    "DELETE": DELETE,
}


@dataclass(frozen=True, slots=True)
class Table:
    """The schema and name of a table. A `name` of `ALL_TABLES` ("*") stands for every table in the
    schema.
    """

    schema: str
    name: str

    def __str__(self) -> str:
        return f"{self.schema}.{self.name}"

    def may_be_same_table(self, other: "Table") -> bool:
        """Tell whether two names can refer to the same table, ignoring case and matching
        ALL_TABLES.
        """
        return self.schema.casefold() == other.schema.casefold() and (
            ALL_TABLES in {self.name, other.name} or self.name.casefold() == other.name.casefold()
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Statement:
    """A parsed logged statement. If parsing failed, the fields have what was found up to that
    point.
    """

    text: str
    schema: str
    sql_mode: int
    verb: str
    object_kind: str
    """The kind of object, such as TABLE, USER or SAVEPOINT. For an XA statement, the word after
    XA.
    """
    modifier_keywords: frozenset[str]
    """The modifier keywords of a DDL statement, such as TEMPORARY, UNIQUE or the REPLACE of OR
    REPLACE. The set contains EXISTS if the statement has IF EXISTS or IF NOT EXISTS.
    """
    effect: StatementEffect
    names: tuple[ParsedTableName, ...]
    """The tables that the statement changes, in the order and spelling of its text."""
    renames: tuple[tuple[ParsedTableName, ParsedTableName], ...]
    """The pairs of an old and a new table name, both of which are also in `names`."""
    defined_object_name: ParsedTableName | None
    """The database, view or stored program that the statement defines."""
    savepoint_name_or_xa_id: str
    """The name of a savepoint, or the id of an XA transaction."""
    may_drop_constraint: bool
    is_uncommitted_alter: bool = False
    """Whether the statement starts or rolls back a two-phase ALTER of MariaDB, and so changes no
    table.
    """

    @property
    def tables(self) -> tuple[Table, ...]:
        """The tables that the statement changes, without duplicates."""
        return tuple(dict.fromkeys(Table(name.db, name.table) for name in self.names))

    @property
    def savepoint(self) -> str | None:
        """The name of the statement's savepoint, normalized because servers ignore case and
        accents.
        """
        if self.object_kind != "SAVEPOINT":
            return None
        letters = unicodedata.normalize("NFD", self.savepoint_name_or_xa_id)
        return "".join(letter.upper()[0] for letter in letters if not unicodedata.combining(letter))

    @property
    def kind(self) -> str:
        """The kind of change that the statement makes: "ddl", "insert", "update" or "delete". It is
        "" for a statement that changes nothing by itself, such as BEGIN.
        """
        return (
            "" if self.effect is StatementEffect.NONE else _CHANGE_KINDS_BY_VERB.get(self.verb, DDL)
        )

    @property
    def is_unreadable(self) -> bool:
        return self.effect is StatementEffect.UNREADABLE

    @property
    def has_unknown_tables(self) -> bool:
        """Whether the statement may change any table, and not only those in `tables`."""
        return self.effect in {StatementEffect.CALLS, StatementEffect.UNREADABLE}

    def may_change_table(self, table: Table) -> bool:
        """Tell whether the statement changes this table, or may do so because its tables are
        unknown.
        """
        return self.has_unknown_tables or any(map(table.may_be_same_table, self.tables))

    def may_alter(self, table: Table) -> bool:
        """Tell whether the statement may change the table other than by writing rows, as DDL
        does.
        """
        alters = self.effect in {
            StatementEffect.EMPTIES,
            StatementEffect.ALTERS,
            StatementEffect.UNREADABLE,
        }
        return alters and self.may_change_table(table)


def is_begin(event: bytes) -> bool:
    """Tell whether a query event is a BEGIN, without parsing it.

    Parsing the BEGIN would take longer than everything else in a small transaction.
    """
    return (
        event.endswith(b"\0BEGIN")
        and event[4] == EventType.QUERY
        and query_text(event, crc_bytes=0) == b"BEGIN"
    )


def parse_query_event(event: bytes) -> Statement:
    """Parse the statement in a query event without its checksum. Raises MalformedEventError."""
    type_, plain = event[4], event
    if type_ == EventType.EXECUTE_LOAD_QUERY:
        plain = (
            event[:QUERY_STATUS_VARS_OFFSET]
            + event[QUERY_STATUS_VARS_OFFSET + LOAD_QUERY_EXTRA_BYTES :]
        )
    head, data = QueryHead.decode(plain, crc_bytes=0), query_text(plain, crc_bytes=0)
    if type_ == EventType.QUERY_COMPRESSED:
        data = decompress_mariadb_data(
            data, 0, bytes_max=DECOMPRESSED_BYTES_MAX, head=EVENT_BYTES_MAX
        )
    # Decode the event's `sql_mode` only where it matters. The mode changes how backslashes and
    # brackets are tokenized; for DDL, where it also affects column types and defaults, it is
    # decoded below.
    sql_mode = QueryEvent.decode(event).sql_mode if b"\\" in data or b"[" in data else 0
    text, schema = (
        charsets.decode_for_display(data, head.collation),
        head.schema.decode(errors="replace"),
    )
    found = read_statement(text, schema, sql_mode=sql_mode)
    if found.kind != DDL:
        return found
    query = QueryEvent.decode(event)
    return replace(found, sql_mode=query.sql_mode, is_uncommitted_alter=query.is_uncommitted_alter)


def read_statement(text: str, schema: str, *, sql_mode: int = 0) -> Statement:
    """Parse a decoded statement. `schema` is the default schema for unqualified names."""
    data = text.encode(errors="replace")
    found, *others = (
        parse(StatementReader(data, schema, dialect), text=text)
        for dialect in possible_dialects(
            data, SqlDialect(sql_mode=sql_mode, charset=UTF8MB4_COLLATION_ID)
        )
    )
    for other in others:
        found = _merge_alternative_parses(found, other)
    return found


def parse(reader: StatementReader, *, text: str = "") -> Statement:
    """Parse a statement in one dialect. The reader keeps the tokens, so that the text can be
    rewritten.
    """
    found, effect = StatementParser(reader), StatementEffect.UNREADABLE
    with suppress(RefusedStatementError):
        effect = found.parse_and_classify()
    return Statement(
        text=text,
        schema=reader.database,
        sql_mode=reader.dialect.sql_mode,
        verb=found.verb,
        object_kind=found.object,
        modifier_keywords=frozenset(found.options),
        effect=effect,
        names=tuple(found.names),
        renames=tuple(found.renames),
        defined_object_name=found.subject,
        savepoint_name_or_xa_id=found.label,
        may_drop_constraint=found.drops_constraint or effect is StatementEffect.UNREADABLE,
    )


def _merge_alternative_parses(one: Statement, other: Statement) -> Statement:
    """Merge two parses of the same SQL text under different `sql_mode` or server flavor
    assumptions. To be safe, the result has the tables of both parses and the stronger effect.
    """
    is_alike = other.verb in {one.verb, ""}
    return replace(
        one,
        effect=max(one.effect, other.effect) if is_alike else StatementEffect.UNREADABLE,
        names=one.names + other.names,
        may_drop_constraint=one.may_drop_constraint or other.may_drop_constraint or not is_alike,
    )


def select_tables_read_by_statement(names: set[str], text: str, *, sql_mode: int = 0) -> set[str]:
    """Return those of the case-folded table `names` that a statement may read, in any schema."""
    folded = text.casefold()
    # Drop the table names that do not occur in the statement's text, which avoids tokenizing most
    # statements. Keep any name that contains a quote character, because SQL doubles that character
    # and a substring test would miss the name.
    names = {name for name in names if name in folded or not set(name).isdisjoint('`"]')}
    if not names or not any(word in folded for word in ("from", "join", "like", "table")):
        return set()
    try:
        dialect = SqlDialect(
            sql_mode=sql_mode, charset=UTF8MB4_COLLATION_ID, allows_multiple_statements=True
        )
        reader = StatementReader(text.encode(errors="replace"), "", dialect)
        sources = StatementParser(reader).find_tables_read(
            may_nest="select" in folded or "table" in folded
        )
        return names & {name.table.casefold() for name in sources}
    except RefusedStatementError:
        return names
