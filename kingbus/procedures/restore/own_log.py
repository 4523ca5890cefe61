"""Reads a MySQL server's own binary log, to see what transactions that it counts have changed.

One that was left out is an empty transaction; see `steps`.
"""

from collections.abc import Collection
from typing import Final

from kingbus.binlog.checksum import CRC_BYTES, RESIDUE
from kingbus.binlog.errors import MalformedEventError
from kingbus.binlog.event_types import HEARTBEAT_TYPES, EventType
from kingbus.binlog.gtid import GtidSet
from kingbus.binlog.header import EVENT_TYPE_AT
from kingbus.crc import crc32
from kingbus.procedures.restore.dump_contents import SYSTEM_SCHEMAS
from kingbus.rows.row_counts import TableRows
from kingbus.servers.client import Client
from kingbus.servers.errors import ServerError
from kingbus.statements.statement import QUERIES, Statement, Table, statement_of

_BEGINS: Final = frozenset((EventType.GTID, EventType.GTID_TAGGED))
_OF_FILES: Final = HEARTBEAT_TYPES | {
    EventType.ROTATE,
    EventType.FORMAT_DESCRIPTION,
    EventType.PREVIOUS_GTIDS,
    EventType.STOP,
}


def was_applied(server: Client, gtid: GtidSet, executed: GtidSet) -> bool | None:
    """Whether the transaction was applied; None if unknown, without a binary log or if it is
    purged.

    `gtid` is part of `executed`, and the server skips all others. Of several, one suffices.
    """
    found = None
    try:
        for event in server.own_events(executed.subtract(gtid)):
            if event[EVENT_TYPE_AT] in _BEGINS:
                found = False
            elif event[EVENT_TYPE_AT] not in _OF_FILES and not _is_boundary(event):
                return True
    except ServerError:
        return None
    return found


def leave_tables_alone(
    server: Client, gtids: GtidSet, executed: GtidSet, in_memory: Collection[Table] = ()
) -> bool:
    """Whether these transactions are shown to have changed only the system's tables, as a new
    password does, or to have emptied tables `in_memory`.
    """
    left = gtids.count()
    try:
        for event in server.own_events(executed.subtract(gtids)):
            kind = event[EVENT_TYPE_AT]
            left -= kind in _BEGINS
            schemas = [TableRows(event).schema] if kind == EventType.TABLE_MAP else []
            if kind in QUERIES:
                statement = _statement(event)
                if statement.has_unknown_tables:
                    return False
                if not _empties(statement, in_memory):
                    schemas = [table.schema for table in statement.tables]
            if kind == EventType.TRANSACTION_PAYLOAD or not set(schemas) <= set(SYSTEM_SCHEMAS):
                return False
    except (ServerError, MalformedEventError):
        return False
    return not left


def only_empty(
    server: Client, gtids: GtidSet, executed: GtidSet, in_memory: Collection[Table]
) -> bool:
    """Whether these transactions are shown to have done nothing but empty tables `in_memory`."""
    left = gtids.count()
    try:
        for event in server.own_events(executed.subtract(gtids)):
            kind = event[EVENT_TYPE_AT]
            if kind in _BEGINS or kind in _OF_FILES or _is_boundary(event):
                continue
            if kind not in QUERIES or not _empties(_statement(event), in_memory):
                return False
            left -= 1
    except (ServerError, MalformedEventError):
        return False
    return not left


def _statement(event: bytes) -> Statement:
    return statement_of(event[:-CRC_BYTES] if crc32(event) == RESIDUE else event)


def _empties(statement: Statement, tables: Collection[Table]) -> bool:
    is_emptying = statement.verb in {"TRUNCATE", "DELETE"} and len(statement.tables) == 1
    return is_emptying and statement.tables[0] in tables


def _is_boundary(event: bytes) -> bool:
    """Whether the event is only the statement BEGIN or COMMIT; a checksum may follow."""
    texts = b"\0BEGIN", b"\0COMMIT"
    return event.endswith(texts) or event[:-CRC_BYTES].endswith(texts)
