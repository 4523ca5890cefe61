"""Reads a restored MySQL server's own binlog to find out whether the GTIDs that it counts as executed really changed
data.

A transaction that a recovery skipped appears there as an empty transaction.
"""

from collections.abc import Collection
from typing import Final

from kingbus.base.crc import crc32
from kingbus.mysql.binlog.checksum import CRC32_RESIDUE, CRC_BYTES
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import FILE_EVENT_TYPES, GTID_EVENT_TYPES, HEARTBEAT_TYPES, EventType
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import EVENT_TYPE_OFFSET, is_marked_ignorable
from kingbus.mysql.rows.row_counts import TableRowCounter
from kingbus.mysql.servers.client import BlockingDatabaseClient
from kingbus.mysql.servers.errors import ServerError
from kingbus.mysql.statements.statement import (
    QUERY_EVENT_TYPES,
    SYSTEM_SCHEMAS,
    ParsedBinlogStatement,
    QualifiedTableName,
    parse_query_event,
)

_NON_TRANSACTION_EVENT_TYPES: Final = HEARTBEAT_TYPES | FILE_EVENT_TYPES


def was_gtid_applied_not_skipped(server: BlockingDatabaseClient, gtid: GtidSet, executed: GtidSet) -> bool | None:
    """Tell whether the server really applied a transaction, or logged it as an empty transaction.

    Return None if the binary log is disabled or purged. `gtid` must be part of `executed`. If it has several GTIDs, one
    applied transaction is enough.
    """
    found = None
    try:
        for event in server.stream_binlog_events(executed.subtract(gtid)):
            if event[EVENT_TYPE_OFFSET] in GTID_EVENT_TYPES:
                found = False
            elif not _changes_nothing(event):
                return True
    except ServerError:
        return None
    return found


def changed_no_application_data(
    server: BlockingDatabaseClient, gtids: GtidSet, executed: GtidSet, in_memory: Collection[QualifiedTableName] = ()
) -> bool:
    """Tell whether the server's binlog proves that the transactions `gtids` changed no application data.

    Changes to system tables, such as a new password, are allowed, and so is emptying the MEMORY tables `in_memory`.
    """
    left = gtids.count()
    try:
        for event in server.stream_binlog_events(executed.subtract(gtids)):
            kind = event[EVENT_TYPE_OFFSET]
            left -= kind in GTID_EVENT_TYPES
            schemas = [TableRowCounter(event).schema] if kind == EventType.TABLE_MAP else []
            if kind in QUERY_EVENT_TYPES:
                statement = _parse_query_event(event)
                if statement.may_change_unlisted_tables:
                    return False
                if not _statement_empties_table(statement, in_memory):
                    schemas = [table.schema for table in statement.tables]
            if kind == EventType.TRANSACTION_PAYLOAD or not set(schemas) <= set(SYSTEM_SCHEMAS):
                return False
    except ServerError, MalformedEventError:
        return False
    return not left


def gtids_only_emptied_memory_tables(
    server: BlockingDatabaseClient, gtids: GtidSet, executed: GtidSet, in_memory: Collection[QualifiedTableName]
) -> bool:
    """Tell whether the server's binlog proves that the transactions `gtids` did nothing but empty the MEMORY tables
    `in_memory`. MySQL logs such a transaction when it first opens a MEMORY table after a restart.
    """
    left = gtids.count()
    try:
        for event in server.stream_binlog_events(executed.subtract(gtids)):
            kind = event[EVENT_TYPE_OFFSET]
            if kind in GTID_EVENT_TYPES or _changes_nothing(event):
                continue
            if kind not in QUERY_EVENT_TYPES or not _statement_empties_table(_parse_query_event(event), in_memory):
                return False
            left -= 1
    except ServerError, MalformedEventError:
        return False
    return not left


def _parse_query_event(event: bytes) -> ParsedBinlogStatement:
    return parse_query_event(event[:-CRC_BYTES] if crc32(event) == CRC32_RESIDUE else event)


def _statement_empties_table(statement: ParsedBinlogStatement, tables: Collection[QualifiedTableName]) -> bool:
    is_emptying = statement.verb in {"TRUNCATE", "DELETE"} and len(statement.tables) == 1
    return is_emptying and statement.tables[0] in tables


def _changes_nothing(event: bytes) -> bool:
    is_of_file = event[EVENT_TYPE_OFFSET] in _NON_TRANSACTION_EVENT_TYPES
    return is_of_file or is_marked_ignorable(event) or _is_begin_or_commit(event)


def _is_begin_or_commit(event: bytes) -> bool:
    """Tell whether the event is a Query event with only BEGIN or COMMIT. The event may end in a checksum."""
    texts = b"\0BEGIN", b"\0COMMIT"
    return event.endswith(texts) or event[:-CRC_BYTES].endswith(texts)
