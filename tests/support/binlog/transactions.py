"""Builds whole transactions, as lists of events without checksums."""

from uuid import UUID

from kingbus.mysql.binlog.event_types import EventType
from tests.support.binlog.row_events import COLUMNS, TABLE_ID, WRITE, event, row, rows_event
from tests.support.events import query

XID = event(EventType.XID, bytes(8), crc=False)


def gtid(uuid: str, number: int) -> bytes:
    return event(EventType.GTID, b"\0" + UUID(uuid).bytes + number.to_bytes(8, "little"), crc=False)


def statement(text: str, schema: str = "shop") -> bytes:
    return event(EventType.QUERY, query(text.encode(), schema.encode()), crc=False)


def rows_of(table: str) -> list[bytes]:
    names = b"".join(bytes((len(name),)) + name.encode() + b"\0" for name in table.split("."))
    body = TABLE_ID + b"\1\0" + names + b"\2" + COLUMNS + b"\2" + (100).to_bytes(2, "little") + b"\3"
    return [event(EventType.TABLE_MAP, body, crc=False), rows_event(WRITE, row(1, "a"), crc=False)]


def between_begin_and_commit(*events: bytes) -> list[bytes]:
    return [statement("BEGIN"), *events, XID]
