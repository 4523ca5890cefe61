"""Describes a binlog event as a server does in the Event_type and Info columns of SHOW BINLOG EVENTS.

For an event type that kingbus does not decode, the Info column is empty.
"""

import struct
from collections.abc import Mapping
from contextlib import suppress

from kingbus.base.texts import quote_sql_identifier
from kingbus.mysql.binlog import charsets
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import ALL_ROW_EVENT_TYPES, EventType, event_type_name
from kingbus.mysql.binlog.events import (
    TABLE_ID_BYTES,
    FormatDescription,
    GtidEvent,
    QueryEventContext,
    RotateEvent,
    decode_previous_gtids,
    read_query_text,
    table_id,
)
from kingbus.mysql.binlog.gtid import format_gtid
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES, EventHeader
from kingbus.mysql.binlog.mariadb import (
    FLAG_STANDALONE,
    GTID_EVENT_BYTES_MIN,
    MariaDBGtid,
    decode_gtid_list,
    read_group_commit_id,
)
from kingbus.mysql.binlog.payload import PayloadHeader
from kingbus.mysql.binlog.table_map import decompress_mariadb_data, read_schema_and_table
from kingbus.mysql.protocol.versions import parse_server_version

LISTED_STATEMENT_BYTES_MAX = 128 << 20
"""The largest statement that is listed, because its row must be held in memory."""
STATEMENT_EVENT_TYPES = frozenset(
    {EventType.QUERY, EventType.QUERY_COMPRESSED, EventType.ROWS_QUERY, EventType.ANNOTATE_ROWS}
)
"""The events whose Info needs all their bytes. For any other event, its first packet is enough."""

_STMT_END_FLAG_NAME = {0x01: "STMT_END_F"}
_ROWS_EVENT_FLAG_NAMES = {
    **_STMT_END_FLAG_NAME,
    0x02: "NO_FOREIGN_KEY_CHECKS_F",
    0x04: "RELAXED_UNIQUE_CHECKS_F",
    0x10: "USE_SQL_FOREIGN_KEY_F",
    0x08: "COMPLETE_ROWS_F",
}
"""The names of the flags of a rows event, by bit."""
_XA_PREPARE_HEAD = struct.Struct("<?iII")
_MARIADB_XID_HEAD = struct.Struct("<iBB")
_MARIADB_PREPARED_XA_FLAG = 0x40
_INTVAR_TYPE_NAMES = {1: "LAST_INSERT_ID", 2: "INSERT_ID"}
_SUPPRESS_USE_FLAG = 0x0008
"""MySQL's LOG_EVENT_SUPPRESS_USE_F, the flag of a QUERY event that does not depend on the current schema."""

_EVENT_TYPE_DISPLAY_NAMES: Mapping[int, str] = {
    EventType.FORMAT_DESCRIPTION: "Format_desc",
    EventType.PREVIOUS_GTIDS: "Previous_gtids",
    EventType.GTID: "Gtid",
    EventType.ANONYMOUS_GTID: "Anonymous_Gtid",
    EventType.GTID_TAGGED: "Gtid_tagged",
    EventType.GTID_MARIADB: "Gtid",
    EventType.WRITE_ROWS_V1: "Write_rows_v1",
    EventType.UPDATE_ROWS_V1: "Update_rows_v1",
    EventType.DELETE_ROWS_V1: "Delete_rows_v1",
    EventType.USER_VAR: "User var",
    EventType.RAND: "RAND",
    EventType.XA_PREPARE: "XA_prepare",
}
"""The Event_type names that SHOW BINLOG EVENTS displays, for the event types whose name is not simply the capitalized
`EventType` name.
"""


def display_event_type(number: int) -> str:
    return _EVENT_TYPE_DISPLAY_NAMES.get(number) or event_type_name(number).capitalize()


def describe_event(event: memoryview, type_: int, *, crc_bytes: int, server_version: str) -> str:
    """Return the Info of an event, or "" if the event cannot be decoded."""
    # MySQL 9 shows all flags of a rows event.
    shows_all = parse_server_version(server_version).is_mysql_at_least(9)
    with suppress(MalformedEventError, UnicodeDecodeError, IndexError, struct.error):
        return _format_info_column(
            event, type_, crc_bytes, _ROWS_EVENT_FLAG_NAMES if shows_all else _STMT_END_FLAG_NAME
        )
    return ""


def _format_info_column(event: memoryview, type_: int, crc_bytes: int, row_flags: Mapping[int, str]) -> str:
    match type_:
        case EventType.FORMAT_DESCRIPTION:
            return f"Server ver: {FormatDescription.decode(event).server_version}, Binlog ver: 4"
        case EventType.PREVIOUS_GTIDS:
            return str(decode_previous_gtids(event, crc_bytes=crc_bytes))
        case EventType.ROTATE:
            rotate = RotateEvent.decode(event, crc_bytes=crc_bytes)
            return f"{rotate.file_name};pos={rotate.position}"
        case EventType.ANONYMOUS_GTID:
            return "SET @@SESSION.GTID_NEXT= 'ANONYMOUS'"
        case EventType.GTID | EventType.GTID_TAGGED:
            gtid = GtidEvent.decode(event, crc_bytes=crc_bytes)
            text = format_gtid(gtid.uuid, gtid.tag, gtid.number)
            return f"SET @@SESSION.GTID_NEXT= '{text}'"
        case EventType.GTID_MARIADB:
            return _describe_mariadb_gtid(bytes(event))
        case EventType.XA_PREPARE:
            is_one_phase, format_id, *sizes = _XA_PREPARE_HEAD.unpack_from(event, EVENT_HEADER_BYTES)
            xid_text = _format_xid(bytes(event[EVENT_HEADER_BYTES + _XA_PREPARE_HEAD.size :]), format_id, *sizes)
            return f"XA COMMIT {xid_text} ONE PHASE" if is_one_phase else f"XA PREPARE {xid_text}"
        case EventType.GTID_LIST:
            return f"[{decode_gtid_list(event, crc_bytes=crc_bytes)}]"
        case EventType.BINLOG_CHECKPOINT:
            return bytes(event[EVENT_HEADER_BYTES + 4 : len(event) - crc_bytes]).decode()
        case EventType.ANNOTATE_ROWS:
            return bytes(event[EVENT_HEADER_BYTES : len(event) - crc_bytes]).decode(errors="replace")
        case EventType.QUERY | EventType.QUERY_COMPRESSED:
            return _describe_query_event(event, crc_bytes)
        case EventType.TABLE_MAP:
            return _describe_table_map_event(event)
        case EventType.ROWS_QUERY:
            # Ignore the length byte before the text, because it is wrong for statements longer than 255 bytes.
            statement = bytes(event[EVENT_HEADER_BYTES + 1 : len(event) - crc_bytes])
            return f"# {statement.decode('utf-8', errors='replace')}"
        case _ if type_ in ALL_ROW_EVENT_TYPES:
            flags = event[EVENT_HEADER_BYTES + TABLE_ID_BYTES]
            shown = [name for bit, name in row_flags.items() if flags & bit]
            return " ".join([f"table_id: {table_id(event)}", *(["flags:", *shown] if shown else [])])
        case EventType.INTVAR:
            name = _INTVAR_TYPE_NAMES.get(event[EVENT_HEADER_BYTES], "")
            value = event[EVENT_HEADER_BYTES + 1 : EVENT_HEADER_BYTES + 9]
            return f"{name}={int.from_bytes(value, 'little')}"
        case EventType.RAND:
            one = int.from_bytes(event[EVENT_HEADER_BYTES : EVENT_HEADER_BYTES + 8], "little")
            two = int.from_bytes(event[EVENT_HEADER_BYTES + 8 : EVENT_HEADER_BYTES + 16], "little")
            return f"rand_seed1={one},rand_seed2={two}"
        case EventType.TRANSACTION_PAYLOAD:
            payload = PayloadHeader.decode(event)
            if payload is None or not payload.is_compressed:
                return "compression='NONE'"
            return f"compression='ZSTD', decompressed_size={payload.unpacked_size} bytes"
        case EventType.XID:
            xid = int.from_bytes(event[EVENT_HEADER_BYTES : EVENT_HEADER_BYTES + 8], "little")
            return f"COMMIT /* xid={xid} */"
        case _:
            return ""


def _format_xid(parts: bytes, format_id: int, first: int, second: int) -> str:
    return f"X'{parts[:first].hex()}',X'{parts[first : first + second].hex()}',{format_id}"


def _describe_mariadb_gtid(event: bytes) -> str:
    gtid, commit_id = MariaDBGtid.decode(event), read_group_commit_id(event)
    text = f"GTID {gtid.domain}-{gtid.server}-{gtid.sequence}"
    if commit_id:
        text += f" cid={int.from_bytes(commit_id, 'little')}"
    if gtid.flags & FLAG_STANDALONE:
        return text
    if not gtid.flags & _MARIADB_PREPARED_XA_FLAG:
        return f"BEGIN {text}"
    at = GTID_EVENT_BYTES_MIN + len(commit_id)
    xid = _format_xid(event[at + _MARIADB_XID_HEAD.size :], *_MARIADB_XID_HEAD.unpack_from(event, at))
    return f"XA START {xid} {text}"


def _describe_query_event(event: memoryview, crc_bytes: int) -> str:
    head = QueryEventContext.decode(event, crc_bytes=crc_bytes)
    statement = read_query_text(event, crc_bytes=crc_bytes)
    header = EventHeader.decode(event[:EVENT_HEADER_BYTES])
    if header.type == EventType.QUERY_COMPRESSED:
        statement = decompress_mariadb_data(statement, 0, bytes_max=LISTED_STATEMENT_BYTES_MAX)
    text = charsets.decode_for_display(statement, head.collation)
    if head.schema and not header.flags & _SUPPRESS_USE_FLAG:
        schema = quote_sql_identifier(head.schema.decode("utf-8", errors="replace"))
        text = f"use {schema}; {text}"
    return text if head.ddl_xid is None else f"{text} /* xid={head.ddl_xid} */"


def _describe_table_map_event(event: memoryview) -> str:
    schema, name, _ = read_schema_and_table(event)
    return f"table_id: {table_id(event)} ({(schema + b'.' + name).decode(errors='replace')})"
