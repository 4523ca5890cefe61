"""Determines what an SQL statement from the binlog does, and which tables it changes.

A statement is parsed only as far as needed, so a huge INSERT costs no more than a small one. Tables that are changed
through a trigger, a function or a view are not found; the module `reach` finds the functions and views involved.
"""

import unicodedata
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from kingbus.base.texts import quote_sql_identifier
from kingbus.mysql.binlog import charsets
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.events import (
    LOAD_QUERY_EXTRA_BYTES,
    QUERY_STATUS_VARS_OFFSET,
    QueryEventContext,
    read_query_text,
)
from kingbus.mysql.binlog.payload import EVENT_BYTES_MAX
from kingbus.mysql.binlog.table_map import DECOMPRESSED_BYTES_MAX, decompress_mariadb_data
from kingbus.mysql.statements import parser
from kingbus.mysql.statements.parser import StatementEffect, StatementParser
from kingbus.mysql.statements.query_events import QueryEvent
from kingbus.mysql.statements.reader import (
    UTF8MB4_COLLATION_ID,
    ParsedTableName,
    SqlDialect,
    StatementTokenCursor,
    UnfilterableStatementError,
    iter_cursors_for_text,
)

SYSTEM_SCHEMAS: Final = ("mysql", "sys", "information_schema", "performance_schema")
SYSTEM_SCHEMAS_SQL: Final = str(SYSTEM_SCHEMAS)
CHANGE_KIND_DDL: Final = "ddl"
INSERT: Final = "insert"
CHANGE_KIND_UPDATE: Final = "update"
CHANGE_KIND_DELETE: Final = "delete"
CHANGE_KINDS: Final = (CHANGE_KIND_DDL, INSERT, CHANGE_KIND_UPDATE, CHANGE_KIND_DELETE)
ALL_TABLES: Final = parser.ALL_TABLES
QUERY_EVENT_TYPES: Final = frozenset({EventType.QUERY, EventType.EXECUTE_LOAD_QUERY, EventType.QUERY_COMPRESSED})

_CHANGE_KINDS_BY_VERB: Final = {
    "INSERT": INSERT,
    "REPLACE": INSERT,
    "LOAD": INSERT,
    "UPDATE": CHANGE_KIND_UPDATE,
    "DELETE": CHANGE_KIND_DELETE,
}


@dataclass(frozen=True, slots=True)
class QualifiedTableName:
    """The schema and name of a table. A `name` of `ALL_TABLES` ("*") stands for every table in the schema."""

    schema: str
    name: str

    def __str__(self) -> str:
        return f"{self.schema}.{self.name}"

    @property
    def sql(self) -> str:
        """The name, quoted for SQL."""
        return f"{quote_sql_identifier(self.schema)}.{quote_sql_identifier(self.name)}"

    def may_be_same_table(self, other: QualifiedTableName) -> bool:
        """Return whether this name and `other` can refer to the same table. Case is ignored, and the table name `*`
        matches every table in its schema.
        """
        return self.schema.casefold() == other.schema.casefold() and (
            ALL_TABLES in {self.name, other.name} or self.name.casefold() == other.name.casefold()
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class ParsedBinlogStatement:
    """The result of parsing one SQL statement from the binlog: its verb, its effect, and the tables that it changes. If
    parsing failed, `effect` is UNREADABLE, and the other fields hold what was found before the error.
    """

    text: str
    default_schema: str
    sql_mode: int
    verb: str
    object_kind: str
    """The kind of object on which the SQL statement acts, such as TABLE, USER or SAVEPOINT. For an XA statement, this
    is the word after XA, such as START.
    """
    modifier_keywords: frozenset[str]
    """The modifier keywords of a DDL statement, such as TEMPORARY, UNIQUE or the REPLACE of OR REPLACE. The set
    contains EXISTS if the statement has IF EXISTS or IF NOT EXISTS.
    """
    effect: StatementEffect
    names: tuple[ParsedTableName, ...]
    """The tables that the statement changes, in the order and spelling of its text."""
    table_renames: tuple[tuple[ParsedTableName, ParsedTableName], ...]
    """The (old name, new name) pair of each table that the SQL statement renames. Both names also appear in `names`."""
    defined_object_name: ParsedTableName | None
    """The database, view or stored program that the statement defines."""
    savepoint_name_or_xa_id: str
    """The name of a savepoint, or the id of an XA transaction."""
    may_drop_constraint: bool
    is_uncommitted_alter: bool = False
    """Whether the statement is the START ALTER or ROLLBACK ALTER part of an ALTER TABLE that MariaDB logs in two phases
    (binlog_alter_two_phase). Only the COMMIT ALTER part changes the table.
    """

    @property
    def tables(self) -> tuple[QualifiedTableName, ...]:
        """The tables that the statement changes, without duplicates."""
        return tuple(dict.fromkeys(QualifiedTableName(name.schema_name, name.table) for name in self.names))

    @property
    def normalized_savepoint_name(self) -> str | None:
        """The savepoint's name in SAVEPOINT or ROLLBACK TO, upper-cased and without accents, because servers compare
        savepoint names that way. None for other statements.
        """
        if self.object_kind != "SAVEPOINT":
            return None
        letters = unicodedata.normalize("NFD", self.savepoint_name_or_xa_id)
        return "".join(letter.upper()[0] for letter in letters if not unicodedata.combining(letter))

    @property
    def kind(self) -> str:
        """The kind of change that the statement makes: "ddl", "insert", "update" or "delete". It is "" for a statement
        that changes nothing by itself, such as BEGIN.
        """
        return "" if self.effect is StatementEffect.NONE else _CHANGE_KINDS_BY_VERB.get(self.verb, CHANGE_KIND_DDL)

    @property
    def is_unparsable(self) -> bool:
        return self.effect is StatementEffect.UNREADABLE

    @property
    def may_change_unlisted_tables(self) -> bool:
        """Whether the SQL statement may change tables that are not listed in `tables`, because it calls a stored
        program or could not be parsed.
        """
        return self.effect in {StatementEffect.CALLS, StatementEffect.UNREADABLE}

    def iter_cursors(self) -> Iterator[StatementTokenCursor]:
        """Yield a cursor over the text for each dialect in which the source may have parsed it."""
        return iter_cursors_for_text(self.text, self.default_schema, self.sql_mode)

    def may_change_table(self, table: QualifiedTableName) -> bool:
        """Tell whether the statement changes this table, or may do so because its tables are unknown."""
        return self.may_change_unlisted_tables or any(map(table.may_be_same_table, self.tables))

    def may_run_ddl_on_table(self, table: QualifiedTableName) -> bool:
        """Return whether the SQL statement may alter, rename, truncate or drop `table`, as opposed to only inserting,
        updating or deleting rows. An unparsable statement counts as altering every table.
        """
        alters = self.effect in {StatementEffect.EMPTIES, StatementEffect.ALTERS, StatementEffect.UNREADABLE}
        return alters and self.may_change_table(table)


def is_begin_query_event(event: bytes) -> bool:
    """Return whether a binlog event (without checksum) is the QUERY event BEGIN.

    This byte comparison avoids the SQL parser, which would take longer for the BEGIN than all other work on a small
    transaction.
    """
    return (
        event.endswith(b"\0BEGIN") and event[4] == EventType.QUERY and read_query_text(event, crc_bytes=0) == b"BEGIN"
    )


def parse_query_event(event: bytes) -> ParsedBinlogStatement:
    """Parse the SQL statement in a binlog QUERY event, whose trailing checksum must already be removed. Raises
    MalformedEventError if the event is damaged.
    """
    type_, plain = event[4], event
    if type_ == EventType.EXECUTE_LOAD_QUERY:
        plain = event[:QUERY_STATUS_VARS_OFFSET] + event[QUERY_STATUS_VARS_OFFSET + LOAD_QUERY_EXTRA_BYTES :]
    head, data = QueryEventContext.decode(plain, crc_bytes=0), read_query_text(plain, crc_bytes=0)
    if type_ == EventType.QUERY_COMPRESSED:
        data = decompress_mariadb_data(data, 0, bytes_max=DECOMPRESSED_BYTES_MAX, head=EVENT_BYTES_MAX)
    # Decode the event's `sql_mode` only where it matters. The mode changes how backslashes and brackets are tokenized;
    # for DDL, where it also affects column types and defaults, it is decoded below.
    sql_mode = QueryEvent.decode(event).sql_mode if b"\\" in data or b"[" in data else 0
    text, schema = (charsets.decode_for_display(data, head.collation), head.schema.decode(errors="replace"))
    found = parse_statement_text(text, schema, sql_mode=sql_mode)
    if found.kind != CHANGE_KIND_DDL:
        return found
    query = QueryEvent.decode(event)
    return replace(found, sql_mode=query.sql_mode, is_uncommitted_alter=query.is_uncommitted_alter)


def parse_statement_text(text: str, schema: str, *, sql_mode: int = 0) -> ParsedBinlogStatement:
    """Parse the SQL statement `text` to find what it does and which tables it changes. `schema` is the default database
    for unqualified table names.
    """
    found, *others = (
        parse_statement_from_tokens(each, text=text) for each in iter_cursors_for_text(text, schema, sql_mode)
    )
    for other in others:
        found = _merge_alternative_parses(found, other)
    return found


def parse_statement_from_tokens(reader: StatementTokenCursor, *, text: str = "") -> ParsedBinlogStatement:
    """Parse the SQL statement in `reader`, under the reader's `sql_mode` and character set only. A statement that
    cannot be parsed gets the effect UNREADABLE instead of raising an error. The caller can reuse the reader's tokens to
    rewrite the statement.
    """
    found, effect = StatementParser(reader), StatementEffect.UNREADABLE
    with suppress(UnfilterableStatementError):
        effect = found.parse_and_classify()
    return ParsedBinlogStatement(
        text=text,
        default_schema=reader.database,
        sql_mode=reader.dialect.sql_mode,
        verb=found.verb,
        object_kind=found.object,
        modifier_keywords=frozenset(found.options),
        effect=effect,
        names=tuple(found.names),
        table_renames=tuple(found.renames),
        defined_object_name=found.subject,
        savepoint_name_or_xa_id=found.label,
        may_drop_constraint=found.drops_constraint or effect is StatementEffect.UNREADABLE,
    )


def _merge_alternative_parses(one: ParsedBinlogStatement, other: ParsedBinlogStatement) -> ParsedBinlogStatement:
    """Merge two parses of the same SQL text under different `sql_mode` or server flavor assumptions. To be safe, the
    result has the tables of both parses and the stronger effect.
    """
    is_alike = other.verb in {one.verb, ""}
    return replace(
        one,
        effect=max(one.effect, other.effect) if is_alike else StatementEffect.UNREADABLE,
        names=one.names + other.names,
        may_drop_constraint=one.may_drop_constraint or other.may_drop_constraint or not is_alike,
    )


def select_tables_read_by_statement(names: set[str], text: str, *, sql_mode: int = 0) -> set[str]:
    """Return the subset of the table `names` that the SQL statement `text` may read. The names must be case-folded and
    without a schema, and match tables in any schema.
    """
    folded = text.casefold()
    # Drop the table names that do not occur in the statement's text, which avoids tokenizing most statements. Keep any
    # name that contains a quote character, because SQL doubles that character and a substring test would miss the name.
    names = {name for name in names if name in folded or not set(name).isdisjoint('`"]')}
    if not names or not any(word in folded for word in ("from", "join", "like", "table")):
        return set()
    try:
        dialect = SqlDialect(sql_mode=sql_mode, charset=UTF8MB4_COLLATION_ID, allows_multiple_statements=True)
        reader = StatementTokenCursor(text.encode(errors="replace"), "", dialect)
        sources = StatementParser(reader).find_tables_read(may_nest="select" in folded or "table" in folded)
        return names & {name.table.casefold() for name in sources}
    except UnfilterableStatementError:
        return names
