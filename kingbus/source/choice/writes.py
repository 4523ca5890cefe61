"""Notes how events write to tables, as far as that decides whether their order matters. Pure."""

import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import Flag, auto
from itertools import islice
from typing import Final

from kingbus.binlog.errors import MalformedEventError
from kingbus.binlog.event_types import EventType
from kingbus.binlog.events import table_id
from kingbus.binlog.header import EVENT_TYPE_OFFSET
from kingbus.binlog.payload import TransactionPayloadDecompressor
from kingbus.binlog.table_map import read_schema_and_table
from kingbus.rows.layout import CHANGE_KIND_BY_ROW_EVENT_TYPE
from kingbus.statements.alterations import DdlTableEffects, analyze_ddl_effects, find_cascading_parents
from kingbus.statements.parser import StatementEffect
from kingbus.statements.statement import (
    ALL_TABLES,
    INSERT,
    QUERY_EVENT_TYPES,
    ParsedBinlogStatement,
    QualifiedTableName,
    is_begin_query_event,
    parse_query_event,
)
from kingbus.statements.summary import is_provider_table

_UNPACKED_EVENTS_MAX: Final = 1000
_CHARSET_PATTERN: Final = re.compile(r"\b(?:CHAR|CHARACTER|CHARSET|COLLATE)\b", re.IGNORECASE)


class Write(Flag):
    """What is done to a table. An index or a table option is none of these."""

    INSERTS = auto()
    """Rows are inserted as rows."""
    REWRITES = auto()
    """Rows are updated or deleted as rows."""
    RUNS = auto()
    """DML that was logged as text works on whatever rows there are."""
    EMPTIES = auto()
    """DDL may remove or change rows, like TRUNCATE or DROP PARTITION."""
    REPLACES = auto()
    """The table is renamed, dropped or replaced."""
    RESHAPES = auto()
    """Its columns change."""
    DERIVES = auto()
    """They change so that the result depends on the rows or on the moment. See `depends_on_rows`."""
    PLACES = auto()
    """A column is given a position, which may be the one that it had."""
    SETS_RULES = auto()
    """It gets a trigger or another default, which a replica applies to DML that was logged as text."""
    RELINKS = auto()
    """Its updates and deletes may cascade differently. Cascades are not logged."""
    CREATES = auto()
    INHERITS = auto()
    """It is created with its schema's character set."""
    SETS_CHARSET = auto()
    """A schema gets another character set."""


@dataclass(slots=True)
class Writes:
    """The writes to each table, apart from a provider's tables."""

    tables: dict[QualifiedTableName, Write] = field(default_factory=dict)
    alterations: dict[QualifiedTableName, list[DdlTableEffects]] = field(default_factory=dict)
    """The statements that change a table's columns or their defaults, in their order."""
    is_complete: bool = True
    """If not, any table's rows may have been written in any way."""
    has_all_ddl: bool = True
    parsed: int = 0
    """How many statements and compressed transactions were read one by one."""
    mapped: dict[int, QualifiedTableName] = field(default_factory=dict)

    def add_event(self, event: bytes) -> None:
        """Take the next event, without its checksum. A row event may be cut after its table's id."""
        kind = event[EVENT_TYPE_OFFSET]
        try:
            if kind == EventType.TABLE_MAP:
                schema, name = (each.decode(errors="replace") for each in read_schema_and_table(event)[:2])
                self.mapped[table_id(event)] = QualifiedTableName(schema, name)
            elif kind in CHANGE_KIND_BY_ROW_EVENT_TYPE:
                is_insert = CHANGE_KIND_BY_ROW_EVENT_TYPE[kind] == INSERT
                self._note([self.mapped[table_id(event)]], Write.INSERTS if is_insert else Write.REWRITES)
            elif kind == EventType.TRANSACTION_PAYLOAD:
                self._add_compressed(event)
            elif kind in QUERY_EVENT_TYPES and not is_begin_query_event(event):
                self._add_statement(parse_query_event(event))
        except MalformedEventError, IndexError, KeyError:
            self.is_complete = False
            self.has_all_ddl &= kind not in QUERY_EVENT_TYPES

    def _add_compressed(self, event: bytes) -> None:
        self.parsed += 1
        unpacker = TransactionPayloadDecompressor()
        inner = unpacker.take(event)
        for each in islice(inner, _UNPACKED_EVENTS_MAX):
            self.add_event(each)
        self.is_complete &= next(inner, None) is None and unpacker.is_complete

    def _add_statement(self, statement: ParsedBinlogStatement) -> None:
        self.parsed += 1
        tables, verb, subject = statement.tables, statement.verb, statement.defined_object_name
        if statement.may_change_unlisted_tables:
            self.is_complete = False
            self.has_all_ddl &= not statement.is_unparsable
        elif statement.effect is StatementEffect.WRITES:
            self._note(tables, Write.RUNS)
        elif statement.effect is StatementEffect.DEFINES:
            if (verb, statement.object_kind) == ("CREATE", "TABLE") and "TEMPORARY" not in statement.modifier_keywords:
                self._note(tables, _classify_creation(statement))
            elif (verb, statement.object_kind) == ("CREATE", "TRIGGER"):
                self._note(tables, Write.SETS_RULES)
            elif (verb, statement.object_kind) == ("ALTER", "DATABASE") and _CHARSET_PATTERN.search(statement.text):
                assert subject is not None
                self._note([QualifiedTableName(subject.schema_name, ALL_TABLES)], Write.SETS_CHARSET)
        elif statement.effect > StatementEffect.DEFINES and not statement.is_uncommitted_alter:
            if statement.table_renames or verb in {"DROP", "CREATE"}:
                self._note(tables, Write.REPLACES)
            elif tables:
                self._add_alteration(tables, analyze_ddl_effects(statement))
                if (verb, statement.object_kind) == ("ALTER", "TABLE") and not is_provider_table(tables[0]):
                    self._note(find_cascading_parents(statement), Write.RELINKS)

    def _add_alteration(self, tables: tuple[QualifiedTableName, ...], effects: DdlTableEffects) -> None:
        if effects.row_change_reason:
            self._note(tables, Write.EMPTIES)
        write = Write.SETS_RULES if effects.columns_with_changed_default else Write(0)
        if effects.columns or effects.converts_charset or effects.may_change_unnamed_columns:
            write |= Write.RESHAPES
        if any(e.old_name and e.new_definition and e.new_definition.after_column is not None for e in effects.columns):
            write |= Write.PLACES
        if write and not is_provider_table(tables[0]):
            alterations = self.alterations.setdefault(tables[0], [])
            alterations.append(effects)
            self._note(tables[:1], write | Write.DERIVES if depends_on_rows(alterations) else write)

    def _note(self, tables: Iterable[QualifiedTableName], write: Write) -> None:
        for table in tables:
            if not is_provider_table(table):
                self.tables[table] = write | self.tables.get(table, write)


def _classify_creation(statement: ParsedBinlogStatement) -> Write:
    effects = analyze_ddl_effects(statement)
    return Write.CREATES if effects.default_charset or effects.like_table else Write.CREATES | Write.INHERITS


def depends_on_rows(alterations: Iterable[DdlTableEffects]) -> bool:
    """Return whether a row gets other values if it is written after these statements than if it is written before.

    A replica takes a row's values by their positions, and fills further columns itself. So that holds if a new column
    is the first, takes the place of a dropped one, or is filled with anything but one constant.
    """
    defaults, has_dropped = dict[str, str | None](), False
    for effects in alterations:
        if defaults.keys() & effects.columns_with_changed_default:
            return True
        for change in effects.columns:
            old, new, spec = change.old_name.lower(), change.new_name.lower(), change.new_definition
            if not new:
                has_dropped |= old not in defaults
                defaults.pop(old, None)
            elif old in defaults:
                defaults[new] = defaults.pop(old)
                if spec is not None and spec.default != defaults[new]:
                    return True
            elif spec is not None and not old:
                # AFTER mostly names the last column. Only table maps can show that it does not.
                if spec.is_auto_increment or spec.default is None or spec.after_column == "":
                    return True
                defaults[new] = spec.default
    return has_dropped and bool(defaults)
