"""Splits a byte stream into binlog events, verifies their checksums, and unpacks compressed transactions. Also defines
the base class for parsing the events of transactions that are downloaded from the relay.
"""

from collections.abc import Callable
from struct import Struct
from typing import Final

from kingbus.base.crc import crc32
from kingbus.mysql.binlog.checksum import CRC32_RESIDUE, CRC_BYTES
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.events import table_id
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES, EVENT_SIZE_OFFSET, EVENT_TYPE_OFFSET
from kingbus.mysql.binlog.payload import TransactionPayloadDecompressor
from kingbus.mysql.binlog.table_map import read_schema_and_table
from kingbus.mysql.rows.layout import CHANGE_KIND_BY_ROW_EVENT_TYPE
from kingbus.mysql.statements.statement import (
    QUERY_EVENT_TYPES,
    ParsedBinlogStatement,
    QualifiedTableName,
    is_begin_query_event,
    parse_query_event,
)

_UNPACK_EVENT_TYPE_AND_SIZE: Final = Struct(f"<{EVENT_TYPE_OFFSET}xB4xI").unpack_from
_TRANSACTION_PAYLOAD_TYPE: Final = int(EventType.TRANSACTION_PAYLOAD)


class EventSplitter:
    """Splits a byte stream into binlog events, and calls `read` with each event minus its checksum.

    `name` identifies the stream in a MalformedEventError.
    """

    def __init__(self, read: Callable[[bytes], None], name: str = "") -> None:
        self.name = name
        self.has_checksums = False
        self._read = read
        self._outer, self._inner = bytearray(), bytearray()
        self._payload = TransactionPayloadDecompressor()
        self._payload_left = self._crc = 0

    def feed(self, data: bytes) -> None:
        """Process the next bytes of the stream, which may end in the middle of an event."""
        outer = self._outer
        outer += data
        while len(outer) >= (1 if self._payload_left else EVENT_HEADER_BYTES):
            if self._payload_left:
                self._decompress_transaction_payload(_pop_leading_bytes(outer, self._payload_left))
            elif outer[EVENT_TYPE_OFFSET] == _TRANSACTION_PAYLOAD_TYPE:
                self._payload = TransactionPayloadDecompressor()
                self._payload_left = _first_event_size(outer)
                self._crc = 0
            elif len(outer) >= _first_event_size(outer):
                self._dispatch_uncompressed_events()
            else:
                break

    def _dispatch_uncompressed_events(self) -> None:
        """Pass each complete buffered binlog event to the `read` callback, stopping at the next compressed transaction.

        The loop is optimized because one large batch job can log millions of events.
        """
        data, at, read = bytes(self._outer), 0, self._read
        view, crc_bytes = memoryview(data), CRC_BYTES * self.has_checksums
        self._outer.clear()
        while at + EVENT_HEADER_BYTES <= len(data):
            type_, size = _UNPACK_EVENT_TYPE_AND_SIZE(data, at)
            if type_ == _TRANSACTION_PAYLOAD_TYPE or size < EVENT_HEADER_BYTES or at + size > len(data):
                break
            self._verify_event_checksum(crc32(view[at : at + size]))
            read(data[at : at + size - crc_bytes])
            at += size
        self._outer += view[at:]

    def check_stream_complete(self) -> None:
        if self._outer or self._inner or self._payload_left:
            raise MalformedEventError(f"the binlog data of {self.name} is truncated: it ends within an event")

    def _verify_event_checksum(self, crc: int) -> None:
        if self.has_checksums and crc != CRC32_RESIDUE:
            raise MalformedEventError(f"a binlog event in {self.name} has a wrong checksum, so the data is corrupt")

    def _decompress_transaction_payload(self, part: bytes) -> None:
        inner = self._inner
        self._payload_left -= len(part)
        self._crc = crc32(part, self._crc)
        for data in self._payload.decompress_raw_bytes(part):
            inner += data
            while len(inner) >= EVENT_HEADER_BYTES and len(inner) >= (size := _first_event_size(inner)):
                self._read(_pop_leading_bytes(inner, size))
        if not self._payload_left:
            self._verify_event_checksum(self._crc)
            if not self._payload.is_complete:
                raise MalformedEventError(f"a compressed transaction in the binlog data of {self.name} is truncated")


def _first_event_size(events: bytearray) -> int:
    size = int.from_bytes(events[EVENT_SIZE_OFFSET : EVENT_SIZE_OFFSET + 4], "little")
    if size < EVENT_HEADER_BYTES:
        raise MalformedEventError(f"a binlog event claims a size of {size} bytes, which is less than its header")
    return size


def _pop_leading_bytes(data: bytearray, size: int) -> bytes:
    part = bytes(memoryview(data)[:size])
    del data[:size]
    return part


def table_name_of_table_map(table_map: bytes) -> QualifiedTableName:
    """Return the schema and table name that are stored in a binlog table map event."""
    return QualifiedTableName(*(each.decode(errors="replace") for each in read_schema_and_table(table_map)[:2]))


class TransactionReader:
    """A base class that parses the bytes of binlog transactions, oldest first, and calls a method for each row event
    and each SQL statement.

    A subclass overrides `_sample_row_event_values` and `_read_statement`, or `_handle_event` to get every event. The
    methods raise MalformedEventError.
    """

    def __init__(self) -> None:
        self.gtid = ""
        """The GTID of the transaction that is being read."""
        self._cutter = EventSplitter(self._handle_event)
        self._maps: dict[int, bytes] = {}

    def begin_transaction(self, gtid: str, *, has_checksums: bool) -> None:
        """Prepare to read the events of the next transaction, which has this GTID."""
        self.gtid = self._cutter.name = gtid
        self._cutter.has_checksums = has_checksums
        self._maps.clear()

    def feed(self, data: bytes) -> None:
        """Parse the next chunk of the current transaction's binlog bytes. A chunk may end in the middle of an event."""
        self._cutter.feed(data)

    def end_transaction(self) -> None:
        """Finish the current transaction, and raise MalformedEventError if its bytes ended within an event."""
        self._cutter.check_stream_complete()

    def _handle_event(self, event: bytes) -> None:
        type_ = event[EVENT_TYPE_OFFSET]
        if type_ == EventType.TABLE_MAP:
            self._maps[table_id(event)] = event
        elif type_ in CHANGE_KIND_BY_ROW_EVENT_TYPE and (table_map := self._maps.get(table_id(event))):
            self._sample_row_event_values(table_name_of_table_map(table_map), table_map, event)
        elif type_ in QUERY_EVENT_TYPES and not is_begin_query_event(event):
            self._read_statement(parse_query_event(event))

    def _sample_row_event_values(self, table: QualifiedTableName, table_map: bytes, event: bytes) -> None:
        """Handle a row event; subclasses override this method. `table` is the name that the table had when the event
        was logged.
        """

    def _read_statement(self, statement: ParsedBinlogStatement) -> None:
        """Handle a logged SQL statement other than BEGIN; subclasses override this method."""
