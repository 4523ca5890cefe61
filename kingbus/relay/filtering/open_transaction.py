"""Keeps the events that a reader needs again if it resumes inside a transaction."""

from typing import Final

from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.header import EVENT_TYPE_OFFSET, BytesLike
from kingbus.mysql.binlog.mariadb import FLAG_COMPLETED_XA, FLAG_STANDALONE, MariaDBGtid
from kingbus.mysql.statements.query_events import QueryEvent, TransactionBoundary, classify_boundary_statement
from kingbus.relay.filtering import kinds

TABLE_MAPS_BYTES_MAX: Final = 8 << 20


class OpenTransaction:
    """The transaction and the statement that are open after the events that a reader is not sent.

    Call `note` with these events in order, from the start of the transaction. Events have no checksum.
    """

    def __init__(self) -> None:
        self.begin: bytes | None = None
        """The BEGIN, or MariaDB's GTID event in its place, if the transaction has one and has not ended."""
        self.table_maps: list[bytes] | None = []
        """The TABLE_MAP events of the open statement, or None if they are too large to keep."""
        self._map_bytes = 0

    def note(self, event: BytesLike, size: int) -> None:
        """Take note of an event of `size` bytes. Of a large event, `event` may be only the head."""
        type_ = event[EVENT_TYPE_OFFSET]
        kind = kinds.KIND_OF_EVENT_TYPE[type_]
        if kind == kinds.MAP:
            self._map_bytes += size
            if self.table_maps is None or len(event) < size or self._map_bytes > TABLE_MAPS_BYTES_MAX:
                self.table_maps = None
            else:
                self.table_maps.append(bytes(event))
        elif kind == kinds.ROWS:
            if any(flags & kinds.STATEMENT_END_FLAG for flags in event[kinds.ROW_EVENT_FLAGS_OFFSET :][:1]):
                self._end_statement()
        elif kind == kinds.QUERY:
            self._end_statement()
            if type_ == EventType.QUERY and len(event) == size:
                self._note_query(event)
        elif kind in {kinds.GTID, kinds.END, kinds.PAYLOAD}:
            self._end_statement()
            is_mariadb = type_ == EventType.GTID_MARIADB
            begins = is_mariadb and not MariaDBGtid.decode(event).flags & (FLAG_STANDALONE | FLAG_COMPLETED_XA)
            self.begin = bytes(event) if begins else None

    def _note_query(self, event: BytesLike) -> None:
        text = QueryEvent.decode(event).text()
        if text == b"BEGIN":
            self.begin = bytes(event)
        elif classify_boundary_statement(text) is TransactionBoundary.ENDS:
            self.begin = None

    def _end_statement(self) -> None:
        self.table_maps, self._map_bytes = [], 0
