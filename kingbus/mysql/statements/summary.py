"""Sums up what one transaction changes, and tells a provider's bookkeeping from a change that matters to readers.

A managed database's agent writes heartbeats and settings to tables of its own in the `mysql` schema, at every server.
No application reads them, so it does not matter which server's copy a replica has.
"""

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from enum import IntEnum, auto
from typing import Final

from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.header import EVENT_TYPE_OFFSET
from kingbus.mysql.binlog.mariadb import FLAG_STANDALONE, MariaDBGtid
from kingbus.mysql.binlog.payload import TransactionPayloadDecompressor
from kingbus.mysql.binlog.table_map import read_schema_and_table
from kingbus.mysql.protocol.providers import Provider
from kingbus.mysql.statements.additions import Addition, read_addition
from kingbus.mysql.statements.reach import find_referenced_objects
from kingbus.mysql.statements.redefinitions import Redefinition, list_redefinitions
from kingbus.mysql.statements.statement import (
    CHANGE_KIND_DDL,
    QUERY_EVENT_TYPES,
    ParsedBinlogStatement,
    QualifiedTableName,
    is_begin_query_event,
    parse_query_event,
)

_PROVIDERS_BY_TABLE_PATTERN: Final = {
    re.compile(r"rds_.*"): frozenset({Provider.RDS, Provider.AURORA}),
    re.compile(r"__.*__"): frozenset({Provider.AZURE}),
    re.compile(r"heartbeat"): frozenset({Provider.CLOUD_SQL}),
    re.compile(r"ha_health_check"): frozenset({Provider.ALIBABA}),
}
"""The tables that providers keep in the schema `mysql`."""
_SERVER_SCHEMAS: Final = frozenset({"mysql", "information_schema", "performance_schema"})
_MAINTENANCE_VERBS: Final = frozenset({"FLUSH", "ANALYZE", "OPTIMIZE"})
_ANALYZED_DML_PATTERN: Final = re.compile(r"\s*ANALYZE\s+(FORMAT|UPDATE|DELETE|INSERT|REPLACE)\b", re.IGNORECASE)
_EVENTS_MAX: Final = 1000
"""No bookkeeping has more events in one transaction."""


class Weight(IntEnum):
    """How much a transaction matters to those who read the log."""

    BOOKKEEPING = auto()
    """It changes only tables that are named like a provider's."""
    MAINTENANCE = auto()
    """It is empty, or changes no row, definition or account, like FLUSH."""
    CHANGE = auto()
    """It changes something else, or it could not be read to its end."""


@dataclass(frozen=True, slots=True)
class TransactionSummary:
    """`text` names the first change, as in "ALTER TABLE shop.orders". It has no values, so no password either."""

    weight: Weight
    text: str
    table: QualifiedTableName | None = None
    """The table that `text` names."""
    is_definition: bool = False
    """Whether that change is DDL."""
    is_dml_statement: bool = False
    """Whether it is an INSERT, UPDATE or DELETE that was logged as text, and so may have changed no row."""
    redefinitions: tuple[Redefinition, ...] = ()
    addition: Addition | None = None
    providers: frozenset[Provider] = frozenset()
    """Those whose bookkeeping it can be. At any other server, these tables are an application's."""


UNREAD: Final = TransactionSummary(Weight.CHANGE, "a transaction that could not be read")


def _find_providers(table: QualifiedTableName) -> frozenset[Provider]:
    found = (each for pattern, each in _PROVIDERS_BY_TABLE_PATTERN.items() if pattern.fullmatch(table.name))
    return next(found, frozenset()) if table.schema == "mysql" else frozenset()


def is_provider_table(table: QualifiedTableName) -> bool:
    return bool(_find_providers(table))


def unpack_compressed_events(events: Iterable[bytes]) -> Iterator[bytes]:
    """Yield events without checksums, and for a compressed transaction its inner events. Raises MalformedEventError."""
    for event in events:
        if event[EVENT_TYPE_OFFSET] == EventType.TRANSACTION_PAYLOAD:
            yield from TransactionPayloadDecompressor().take(event)
        else:
            yield event


def summarize_transaction(events: Iterable[bytes]) -> TransactionSummary:
    """Read one transaction from its first event on, up to its end or its first change that matters.

    The events have no checksums, and more may follow the transaction.
    """
    found, is_open = None, False
    try:
        for _, event in zip(range(_EVENTS_MAX), unpack_compressed_events(events), strict=False):
            kind, part, ends = event[EVENT_TYPE_OFFSET], None, False
            if kind == EventType.GTID_MARIADB:
                is_open = not MariaDBGtid.decode(event).flags & FLAG_STANDALONE
            elif kind == EventType.TABLE_MAP:
                part = _summarize_rows(event)
            elif is_begin_query_event(event):
                is_open = True
            elif kind in QUERY_EVENT_TYPES:
                statement = parse_query_event(event)
                ends = not is_open or statement.verb == "COMMIT"
                part = None if statement.verb == "COMMIT" else summarize_statement(statement)
            elif kind == EventType.INCIDENT:
                part = TransactionSummary(Weight.CHANGE, "an INCIDENT event")
            if part is not None and (found is None or part.weight > found.weight):
                found = part
            elif part is not None and found is not None and part.weight is found.weight:
                found = replace(found, providers=found.providers & part.providers)
            if ends or kind == EventType.XID or (found is not None and found.weight is Weight.CHANGE):
                return found or TransactionSummary(Weight.MAINTENANCE, "an empty transaction")
    except MalformedEventError, IndexError:
        pass
    return UNREAD


def _summarize_rows(table_map: bytes) -> TransactionSummary:
    schema, name, _ = read_schema_and_table(table_map)
    return summarize_table_rows(QualifiedTableName(schema.decode(errors="replace"), name.decode(errors="replace")))


def summarize_table_rows(table: QualifiedTableName) -> TransactionSummary:
    providers = _find_providers(table)
    weight = Weight.BOOKKEEPING if providers else Weight.CHANGE
    return TransactionSummary(weight, f"rows of {table}", table, providers=providers)


def summarize_statement(statement: ParsedBinlogStatement) -> TransactionSummary:
    # An application's table is the one to name.
    tables = sorted(statement.tables, key=is_provider_table)
    text = " ".join(filter(None, (statement.verb, statement.object_kind, *map(str, tables[:1])))) or "a statement"
    # MariaDB's ANALYZE also runs a statement, such as an UPDATE.
    if statement.verb in _MAINTENANCE_VERBS and not _ANALYZED_DML_PATTERN.match(statement.text):
        return TransactionSummary(Weight.MAINTENANCE, text)
    is_own = tables and all(map(is_provider_table, tables)) and not _may_run_stored_code(statement)
    weight = Weight.BOOKKEEPING if is_own else Weight.CHANGE
    is_ddl = statement.kind == CHANGE_KIND_DDL
    is_dml = bool(statement.kind) and not is_ddl
    providers = frozenset.intersection(*map(_find_providers, tables)) if is_own else frozenset[Provider]()
    table, addition = tables[0] if tables else None, read_addition(statement)
    return TransactionSummary(weight, text, table, is_ddl, is_dml, list_redefinitions(statement), addition, providers)


def _may_run_stored_code(statement: ParsedBinlogStatement) -> bool:
    """Tell whether the statement may call a stored function, itself or through an application's view."""
    reach = find_referenced_objects(statement)
    may_read_view = any(each.schema.casefold() not in _SERVER_SCHEMAS for each in reach.tables_read)
    return reach.is_incomplete or bool(reach.possible_stored_functions) or may_read_view
