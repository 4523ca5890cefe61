"""Reads a MySQL server's own binary log, to see what transactions that it counts have changed.

One that was left out is an empty transaction; see `steps`.
"""

from collections.abc import Iterator
from typing import Any, Final, cast

import pymysql

from kingbus.binlog.checksum import CRC_BYTES, RESIDUE
from kingbus.binlog.errors import MalformedEventError
from kingbus.binlog.event_types import HEARTBEAT_TYPES, EventType
from kingbus.binlog.gtid import GtidSet
from kingbus.crc import crc32
from kingbus.mysql.constants import DumpFlag
from kingbus.procedures.restore.dump_contents import SYSTEM_SCHEMAS
from kingbus.rows.row_counts import TableRows
from kingbus.servers.wire.commands import by_set
from kingbus.servers.wire.driver import Parts
from kingbus.statements.statement import QUERIES, statement_of

_BEGINS: Final = frozenset((EventType.GTID, EventType.GTID_TAGGED))
_OF_FILES: Final = HEARTBEAT_TYPES | {
    EventType.ROTATE,
    EventType.FORMAT_DESCRIPTION,
    EventType.PREVIOUS_GTIDS,
    EventType.STOP,
}
_TYPE_AT: Final = 4


def was_applied(
    connection: "pymysql.Connection[Any]", gtid: GtidSet, executed: GtidSet
) -> bool | None:
    """Whether the transaction was applied; None if unknown, without a binary log or if it is
    purged.

    `gtid` is one transaction of `executed`; the server skips all others. The connection cannot be
    used afterwards.
    """
    found = None
    try:
        for event in _events_of(connection, gtid, executed):
            if event[_TYPE_AT] in _BEGINS:
                found = False
            elif event[_TYPE_AT] not in _OF_FILES and not _is_boundary(event):
                return True
    except pymysql.err.MySQLError:
        return None
    return found


def leave_tables_alone(
    connection: "pymysql.Connection[Any]", gtids: GtidSet, executed: GtidSet
) -> bool:
    """Whether these transactions are shown to have changed only the system's tables, as a new
    password does. The connection cannot be used afterwards.
    """
    left = gtids.count()
    try:
        for event in _events_of(connection, gtids, executed):
            kind = event[_TYPE_AT]
            left -= kind in _BEGINS
            schemas = [TableRows(event).schema] if kind == EventType.TABLE_MAP else []
            if kind in QUERIES:
                statement = statement_of(event[:-CRC_BYTES] if crc32(event) == RESIDUE else event)
                if statement.is_unreadable:
                    return False
                schemas = [table.schema for table in statement.tables]
            if kind == EventType.TRANSACTION_PAYLOAD or not set(schemas) <= set(SYSTEM_SCHEMAS):
                return False
    except (pymysql.err.MySQLError, MalformedEventError):
        return False
    return not left


def _events_of(
    connection: "pymysql.Connection[Any]", gtids: GtidSet, executed: GtidSet
) -> Iterator[bytes]:
    parts = cast("Parts", connection)
    with connection.cursor() as cursor:
        # Without this, a server with checksums refuses the dump.
        cursor.execute("SET @master_binlog_checksum='NONE', @source_binlog_checksum='NONE'")
    command, body = by_set(executed.subtract(gtids), server_id=0, flags=DumpFlag.NON_BLOCK)
    parts._execute_command(command, body)  # noqa: SLF001
    while not (packet := parts._read_packet()).is_eof_packet():  # noqa: SLF001
        yield packet.get_all_data()[1:]


def _is_boundary(event: bytes) -> bool:
    """Whether the event is only the statement BEGIN or COMMIT; a checksum may follow."""
    texts = b"\0BEGIN", b"\0COMMIT"
    return event.endswith(texts) or event[:-CRC_BYTES].endswith(texts)
