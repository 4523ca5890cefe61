"""Lists the events of one of the relay's binlog files page by page, for SHOW BINLOG EVENTS and the admin API.

Each event is described as a server does in the Event_type and Info columns. For an event type that kingbus does not
decode, the Info column is empty.
"""

import struct
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Final

import numpy as np

from kingbus.base.errors import KingbusError
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.base.texts import quote_sql_identifier
from kingbus.mysql.binlog import charsets
from kingbus.mysql.binlog.checksum import CRC_BYTES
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
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES, FIRST_EVENT_POSITION, EventHeader
from kingbus.mysql.binlog.mariadb import (
    FLAG_STANDALONE,
    GTID_EVENT_BYTES_MIN,
    MariaDBGtid,
    decode_gtid_list,
    read_group_commit_id,
)
from kingbus.mysql.binlog.payload import (
    EVENT_BYTES_MAX,
    PayloadHeader,
    TransactionPayloadDecompressor,
    is_event_untruncated,
)
from kingbus.mysql.binlog.table_map import decompress_mariadb_data, read_schema_and_table
from kingbus.mysql.protocol.errors import MySQLError, show_binlog_events_error
from kingbus.mysql.protocol.versions import parse_server_version
from kingbus.relay.log.served_batch import PACKET_HEADER_BYTES, DecodedEventBatch
from kingbus.relay.log.served_rows import ReadableBinlog
from kingbus.relay.log.walk import BinlogFileBatchIterator
from kingbus.relay.sql.budget import take_turn
from kingbus.relay.sql.session import BinlogEventPages, BinlogEventRow

PAGE_ROWS_MAX: Final = 256
"""A page has at most this many rows, which take a few milliseconds to describe and to encode."""
PAGE_INFO_CHARS: Final = 1 << 20
"""A page ends with the row at which its Info columns reach this size."""
REPLY_INFO_CHARS: Final = 32 << 20
"""The size of the Info columns in one reply of the admin API, after which long ones are shortened and say so."""
_SHORTENED_INFO_CHARS: Final = 1024

_FILE_HEADER_EVENTS: Final = {EventType.FORMAT_DESCRIPTION, EventType.PREVIOUS_GTIDS}

RowNamer = Callable[[BinlogEventRow, FileRow], BinlogEventRow]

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


async def open_binlog_events(
    log: ReadableBinlog,
    file: str,
    position: int,
    offset: int,
    limit: int | None,
    *,
    unpacks: bool = False,
    name_files: RowNamer = lambda row, _: row,
    is_closed_at_source: Callable[[FileRow], bool] = lambda _: False,
) -> BinlogEventPages | None:
    """Begin to list a binlog file from `position` to its present end, or return None if the file is unknown.

    `file` is the name that clients see, or "" for the oldest file. With `unpacks`, the events inside a compressed
    transaction follow it, as in MySQL. Raises MySQLError 1220 if no event that the relay has starts at the position.
    As in MySQL, a position near the start of the file is moved to the next event. The listing of an open file ends
    with error 1220 if the source is known to have closed it.
    """
    state = log.state
    row = state.find_file_by_name(file) if file else next(iter(state.files), None)
    if row is None:
        return None if file else _NoEvents()
    position = max(position, FIRST_EVENT_POSITION)
    # As in a dump, the start of a range that the relay skipped stands for the event after that range.
    position = next((gap.end for gap in row.gaps if gap.start == position), position)
    listing = _EventListing(log, row, offset=offset, limit=limit, unpacks=unpacks, name_files=name_files)
    listing.lacks_end = not row.closed and is_closed_at_source(row)
    try:
        if await listing.seek(position):
            return listing
        moved = await _mysql_listing_start_position(log, row, position)
        if moved != position and await listing.seek(moved):
            return listing
    except KingbusError as error:
        raise _as_listing_error(error) from error
    raise show_binlog_events_error(f"Error reading Log_event at position {position}: no event begins there")


async def collect_event_rows(pages: BinlogEventPages) -> list[BinlogEventRow]:
    """Read all pages of a listing that has a limit, for a reply that is held in memory."""
    rows: list[BinlogEventRow] = []
    size = 0
    while page := await pages.next_page():
        for row in page:
            cut = len(row.info) - _SHORTENED_INFO_CHARS
            if size >= REPLY_INFO_CHARS and cut > 0:
                note = f" [{cut} more characters; list from position {row.position} to see them]"
                rows.append(replace(row, info=row.info[:_SHORTENED_INFO_CHARS] + note))
            else:
                rows.append(row)
                size += len(row.info)
    return rows


def _as_listing_error(error: KingbusError) -> MySQLError:
    return error if isinstance(error, MySQLError) else show_binlog_events_error(str(error))


async def _mysql_listing_start_position(log: ReadableBinlog, row: FileRow, position: int) -> int:
    """Return the position at which MySQL would start listing when asked for `position`.

    MySQL always reads the file's header events and one more event first, so a position inside those moves to the next
    event.
    """
    if row.cut_position:
        return position
    rows = BinlogFileBatchIterator(log, row)
    while (found := await rows.next_batch_metadata()) is not None:
        batch = await rows.read_batch(found)
        for packet in range(found.batch_row.packets):
            type_ = batch.event_type(packet)
            if type_ < 0:
                continue
            begin = batch.get_event_binlog_position(packet)
            if begin >= position:
                return begin
            if type_ not in _FILE_HEADER_EVENTS:
                return max(position, begin + _decode_event_header(batch, packet).size)
    return position


def _decode_event_header(batch: DecodedEventBatch, packet: int) -> EventHeader:
    begin = int(batch.packet_offsets[packet]) + PACKET_HEADER_BYTES + 1
    return EventHeader.decode(batch.packets[begin : begin + EVENT_HEADER_BYTES])


class _NoEvents:
    """The listing of a relay that has no file yet."""

    warning = ""

    async def next_page(self) -> list[BinlogEventRow]:
        return []


class _EventListing:
    """The rows of one listing, which holds one batch of the log at a time. Call `seek` first."""

    def __init__(
        self, log: ReadableBinlog, file: FileRow, *, offset: int, limit: int | None, unpacks: bool, name_files: RowNamer
    ) -> None:
        self.warning = ""
        self.lacks_end = False
        self._log = log
        self._file = file
        self._end = file.end_position
        self._offset = offset
        self._left = limit
        self._name_files = name_files
        self._describer = _EventDescriber(file, unpacks=unpacks)
        self._batches: BinlogFileBatchIterator | None = None
        self._rows: Iterator[BinlogEventRow] = iter(())

    async def seek(self, position: int) -> bool:
        """Go to `position`. Return False if it is neither the start of an event nor the end of the file."""
        log, file = self._log, self._file
        begins = max(file.start_position, file.cut_position)
        if position < begins:
            missing = f"the relay has this file only from position {begins} on"
            if position > FIRST_EVENT_POSITION:
                raise show_binlog_events_error(f"Error reading Log_event at position {position}: {missing}")
            self.warning = f"Earlier events are not listed, because {missing}"
        first = await log.find_row(file, position, joined=True)
        if first is None:
            if position > begins:
                return False
            position = begins
            first = await log.find_row(file, position)
            if first is None:
                return True
        batches = BinlogFileBatchIterator(log, file, first=first.first, end=self._end)
        while (found := await batches.next_batch_metadata()) is not None:
            batch, packets = await batches.read_batch(found), found.batch_row.packets
            at = batch.find_packet_at_position(position)
            if at is not None and at < packets:
                self._batches = batches
                self._begin_batch(batch, at, packets)
                return True
            if found.index >= first.index:
                return position >= self._end
        return True

    def _begin_batch(self, batch: DecodedEventBatch, start: int, end: int) -> None:
        if self._offset and self._describer.has_one_row_for_each_event(batch):
            events = np.flatnonzero(batch.event_start_mask[start:end])
            start = start + int(events[self._offset]) if self._offset < len(events) else end
            self._offset = max(self._offset - len(events), 0)
        self._rows = self._describer.describe_packets(batch, start, end)

    async def next_page(self) -> list[BinlogEventRow]:
        try:
            while self._batches is not None and self._left != 0:
                await take_turn()
                if rows := self._take_rows():
                    if page := self._apply_offset_and_limit(rows):
                        return page
                elif (found := await self._batches.next_batch_metadata()) is None:
                    self._batches = None
                else:
                    self._begin_batch(await self._batches.read_batch(found), 0, found.batch_row.packets)
        except KingbusError as error:
            raise _as_listing_error(error) from error
        if self.lacks_end and self._left != 0:
            raise show_binlog_events_error("the source has closed this file, but the relay has yet to receive its end")
        return []

    def _take_rows(self) -> list[BinlogEventRow]:
        most = PAGE_ROWS_MAX if self._left is None else min(PAGE_ROWS_MAX, self._offset + self._left)
        rows: list[BinlogEventRow] = []
        size = 0
        for row in self._rows:
            rows.append(row)
            size += len(row.info)
            if len(rows) >= most or size >= PAGE_INFO_CHARS:
                break
        return rows

    def _apply_offset_and_limit(self, rows: list[BinlogEventRow]) -> list[BinlogEventRow]:
        shown = rows[self._offset :]
        self._offset -= len(rows) - len(shown)
        if self._left is not None:
            self._left -= len(shown)
        return [self._name_files(row, self._file) for row in shown]


class _EventDescriber:
    """Turns the packets of a file into rows. A large event has several packets, which may be in several batches."""

    def __init__(self, file: FileRow, *, unpacks: bool) -> None:
        self._name = file.served_name
        self._version = file.start.server_version
        self._crc_bytes = CRC_BYTES if file.start.checksum_algorithm else 0
        self._unpacks = unpacks
        # An event whose further packets are needed, with its position and either its bytes or its decompressor.
        self._unfinished: tuple[EventHeader, int, bytearray | TransactionPayloadDecompressor] | None = None

    def has_one_row_for_each_event(self, batch: DecodedEventBatch) -> bool:
        has_inner = self._unpacks and bool((batch.event_types == EventType.TRANSACTION_PAYLOAD).any())
        return self._unfinished is None and not has_inner

    def describe_packets(self, batch: DecodedEventBatch, start: int, end: int) -> Iterator[BinlogEventRow]:
        for packet in range(start, end):
            part = batch.packets[
                int(batch.packet_offsets[packet]) + PACKET_HEADER_BYTES : int(batch.packet_offsets[packet + 1])
            ]
            if batch.event_start_mask[packet]:
                yield from self._begin_event(part[1:], batch.get_event_binlog_position(packet))
            else:
                yield from self._continue_event(part)

    def _begin_event(self, part: memoryview, position: int) -> Iterator[BinlogEventRow]:
        header = EventHeader.decode(part[:EVENT_HEADER_BYTES])
        if header.type in STATEMENT_EVENT_TYPES and len(part) < header.size:
            if header.size > LISTED_STATEMENT_BYTES_MAX:
                raise _statement_too_large_error(position, position + header.size, LISTED_STATEMENT_BYTES_MAX)
            self._unfinished = header, position, bytearray(part)
            return
        yield self._build_row(part, header, position, position + header.size, self._crc_bytes)
        if self._unpacks and header.type == EventType.TRANSACTION_PAYLOAD:
            self._unfinished = header, position, TransactionPayloadDecompressor()
            yield from self._continue_event(part)

    def _continue_event(self, part: memoryview) -> Iterator[BinlogEventRow]:
        if self._unfinished is None:
            return
        header, position, held = self._unfinished
        end = position + header.size
        if isinstance(held, bytearray):
            held += part
            if len(held) >= header.size:
                self._unfinished = None
                yield self._build_row(memoryview(held), header, position, end, self._crc_bytes)
            return
        for event in held.take(bytes(part)):
            inner = EventHeader.decode(event[:EVENT_HEADER_BYTES])
            if inner.type in STATEMENT_EVENT_TYPES and not is_event_untruncated(event):
                raise _statement_too_large_error(position, end, EVENT_BYTES_MAX)
            # As in MySQL, an inner event begins and ends where the compressed transaction ends.
            yield self._build_row(memoryview(event), inner, end, end, 0)
        if held.is_complete:
            self._unfinished = None

    def _build_row(
        self, event: memoryview, header: EventHeader, position: int, end: int, crc_bytes: int
    ) -> BinlogEventRow:
        return BinlogEventRow(
            file=self._name,
            position=position,
            event_type=display_event_type(header.type),
            server_id=header.server_id,
            end_position=end,
            info=describe_event(event, header.type, crc_bytes=crc_bytes, server_version=self._version),
        )


def _statement_too_large_error(position: int, end: int, limit: int) -> MySQLError:
    return show_binlog_events_error(
        f"the event at position {position} has a statement of more than {limit >> 20} MiB; go on from position {end}"
    )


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
