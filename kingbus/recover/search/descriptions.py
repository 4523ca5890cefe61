"""Summarizes a binlog transaction for a search, by reading from its events the tables, the number of changed rows, and
the SQL text.
"""

from collections import OrderedDict
from struct import Struct
from typing import Final

from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.events import table_id
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES
from kingbus.mysql.binlog.payload import EVENT_BYTES_MAX, TransactionPayloadDecompressor
from kingbus.mysql.binlog.payload import is_event_untruncated as is_whole_inside
from kingbus.mysql.rows.layout import CHANGE_KIND_BY_ROW_EVENT_TYPE
from kingbus.mysql.statements.statement import (
    CHANGE_KIND_DDL,
    QUERY_EVENT_TYPES,
    QualifiedTableName,
    is_begin_query_event,
    parse_query_event,
)
from kingbus.recover.search.connections import CONNECTION_ID_NOT_LOGGED, read_connection_id
from kingbus.recover.search.criteria import SearchCriteria
from kingbus.recover.search.phrases import NORMALIZED_STATEMENT_CHARS_MAX, get_cached_search_phrase
from kingbus.recover.search.row_counts import TableRowCounter

CACHED_TABLE_MAPS_MAX: Final = 4096
"""The maximum number of decoded TABLE_MAP events that a binlog search keeps in its cache."""
SHOWN_STATEMENT_CHARS_MAX: Final = 1000
"""A binlog search result shows at most this many characters of the transaction's first SQL statement."""
UNCOUNTED_ROW_EVENT_BYTES_MAX: Final = 4 << 20
_SERVER_ID_OFFSET: Final = 5
# Keep these event types as plain integers, because looking up enumeration members is slow.
_TABLE_MAP_EVENT_TYPE: Final = int(EventType.TABLE_MAP)
_PAYLOAD_EVENT_TYPE: Final = int(EventType.TRANSACTION_PAYLOAD)
_MARIADB_GTID_EVENT_TYPE: Final = int(EventType.GTID_MARIADB)
_XA_PREPARE_EVENT_TYPE: Final = int(EventType.XA_PREPARE)
STATEMENT_TEXT_EVENT_TYPES: Final = frozenset({EventType.ROWS_QUERY, EventType.ANNOTATE_ROWS})
_EXPANSION_FACTOR_BY_EVENT_TYPE: Final = {int(each): 256 for each in EventType if "ROWS_COMPRESSED" in each.name}
"""The factor by which a compressed row event's size is multiplied when it is counted towards
`UNCOUNTED_ROW_EVENT_BYTES_MAX`. Pending events are decompressed together to count their rows, and each may grow a
thousandfold.
"""
_XA_PREPARE_HEADER_STRUCT: Final = Struct("<?iII")
"""The start of an XA_PREPARE event: the one-phase flag, the format id, and the lengths of the XID's two parts."""


def read_annotated_statement(event: bytes) -> str:
    """Return the statement in a ROWS_QUERY or ANNOTATE_ROWS event."""
    # A ROWS_QUERY event has a one-byte length before its SQL text. Skip that byte and read to the event's end, because
    # the length overflows for long statements.
    return event[EVENT_HEADER_BYTES + (event[4] == EventType.ROWS_QUERY) :].decode(errors="replace")


def read_prepared_xid(event: bytes) -> str:
    """Return the XID of an XA_PREPARE event as XA COMMIT logs it, or "" for a one-phase commit.

    Raises MalformedEventError.
    """
    at = EVENT_HEADER_BYTES + _XA_PREPARE_HEADER_STRUCT.size
    if len(event) < at:
        raise MalformedEventError("an XA_PREPARE event is truncated")
    commits, format_id, first, second = _XA_PREPARE_HEADER_STRUCT.unpack_from(event, EVENT_HEADER_BYTES)
    parts = event[at : at + first].hex(), event[at + first : at + first + second].hex()
    return "" if commits else f"X'{parts[0]}',X'{parts[1]}',{format_id}"


class TableMapCache:
    """A cache of decoded TABLE_MAP events, which stay the same until a table is altered."""

    def __init__(self) -> None:
        self._tables: OrderedDict[bytes, TableRowCounter] = OrderedDict()

    def get_or_decode(self, event: bytes) -> TableRowCounter:
        """Return the decoded table of a TABLE_MAP event. Raises MalformedEventError."""
        body = event[EVENT_HEADER_BYTES:]
        table = self._tables.get(body)
        if table is None:
            table = self._tables[body] = TableRowCounter(event)
            if len(self._tables) > CACHED_TABLE_MAPS_MAX:
                self._tables.popitem(last=False)
        return table


class TransactionSummary:
    """Collects a binlog transaction's tables, row counts and SQL text as its events are read, and decides whether it
    matches a search.
    """

    def __init__(self, tables: TableMapCache, criteria: SearchCriteria) -> None:
        """Start summarizing one binlog transaction for a search with these `criteria`."""
        self.changes: dict[tuple[QualifiedTableName, str], int] = {}
        """The number of changed rows by table and kind. A statement with an unknown number of rows counts as 0."""
        self.kinds: dict[str, int] = {}
        self.statement = ""
        self.server_id = 0
        self.thread_id: int | None = None
        self.connection = CONNECTION_ID_NOT_LOGGED
        self.xid = ""
        """The XID if this binlog transaction is the PREPARE phase of an XA transaction, and otherwise ""."""
        self.is_counted = True
        self._says_text = not criteria.text
        self._is_unreadable = self._has_unknown_tables = self._has_cut_text = False
        self._criteria = criteria
        self._phrase = get_cached_search_phrase(criteria.text)
        # This holds the statement of a ROWS_QUERY or ANNOTATE_ROWS event that did not match the searched text. The
        # statement is matched again once the following TABLE_MAP events show its schema.
        self._annotation = ""
        self._known = tables
        self._tables: dict[int, TableRowCounter] = {}
        self._payload: TransactionPayloadDecompressor | None = None
        self._uncounted: dict[tuple[QualifiedTableName, str, int], tuple[TableRowCounter, list[bytes]]] = {}
        self._uncounted_bytes = 0

    @property
    def matches_search_criteria(self) -> bool:
        """Whether the transaction meets the search's conditions on tables, kind of change, statement text, row count
        and connection. A transaction whose compressed events cannot be read counts as a match, so that it is not
        missed.
        """
        if self._criteria.connection not in {0, self.connection}:
            return self._is_unreadable and self.connection == CONNECTION_ID_NOT_LOGGED
        return self.matches_ignoring_connection_id

    @property
    def matches_ignoring_connection_id(self) -> bool:
        """Whether the transaction meets all conditions of the search except the condition on its connection id."""
        return self._is_unreadable or (self._says_text and self._matches_changes())

    @property
    def may_match_in_cut_text(self) -> bool:
        """Whether the transaction meets the other conditions, and has a statement that was too long to search whole."""
        return self._has_cut_text and self._criteria.connection in {0, self.connection} and self._matches_changes()

    def _matches_changes(self) -> bool:
        kind = self._criteria.kind
        if self._criteria.min_rows and self._has_too_few_rows():
            return False
        if not self._criteria.has_table_condition or self._has_unknown_tables:
            return not kind or kind in self.kinds
        return any(self._criteria.matches_table_change(*change) for change in self.changes)

    def _has_too_few_rows(self) -> bool:
        if self.rows() is None:
            return False
        return self._criteria.min_rows > sum(
            rows for change, rows in self.changes.items() if self._criteria.matches_table_change(*change)
        )

    def rows(self) -> int | None:
        """Return the number of rows that the transaction changed, or None if it is unknown, as with statement-based
        logging.
        """
        self._count_pending_rows()
        return sum(self.kinds.values()) if self.is_counted else None

    @property
    def changed_table_names(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys(str(table) for table, _ in self.changes))

    @property
    def kind(self) -> str:
        """The kind of change (insert, update, delete or ddl) to display for the transaction, or "" if it changes
        nothing. With several kinds, the one that was searched for is preferred, then ddl, then the kind with the most
        rows.
        """
        if self._criteria.kind in self.kinds:
            return self._criteria.kind
        return (
            CHANGE_KIND_DDL
            if CHANGE_KIND_DDL in self.kinds
            else max(self.kinds, key=self.kinds.__getitem__, default="")
        )

    def add_event(self, event: bytes, *, is_whole: bool = True) -> None:
        """Add the transaction's next binlog event, without its checksum, to the summary. For an event that spans
        several packets, pass its first part with `is_whole=False`.
        """
        self._payload = TransactionPayloadDecompressor() if event[4] == _PAYLOAD_EVENT_TYPE else None
        if self._payload is None:
            self._read_event(event, is_whole=is_whole)
        else:
            self.add_payload_event_fragment(event)

    def add_payload_event_fragment(self, part: bytes) -> None:
        """Add the next part of a compressed transaction (TRANSACTION_PAYLOAD event) to the summary.
        Continuations of other large events are ignored.
        """
        if self._payload is None:
            return
        try:
            for event in self._payload.take(part):
                self._read_event(event, is_whole=is_whole_inside(event))
        except MalformedEventError:
            self._payload = None
            self._is_unreadable = True
            self.is_counted = False

    def _read_event(self, event: bytes, *, is_whole: bool) -> None:
        """Add one uncompressed binlog event to the transaction's summary. A malformed event raises no error, and only
        makes the row count unknown.
        """
        type_ = event[4]
        self.server_id = self.server_id or int.from_bytes(event[_SERVER_ID_OFFSET : _SERVER_ID_OFFSET + 4], "little")
        try:
            if type_ == _TABLE_MAP_EVENT_TYPE:
                table = self._tables[table_id(event)] = self._known.get_or_decode(event)
                # Match the statement again with this table's schema, because ROWS_QUERY and ANNOTATE_ROWS events do not
                # name the default schema.
                if self._annotation:
                    self._record_statement_text(self._annotation, table.schema)
            elif type_ in CHANGE_KIND_BY_ROW_EVENT_TYPE:
                self._add_rows_event(event, is_whole=is_whole)
            elif type_ in QUERY_EVENT_TYPES:
                self._add_query_event(event, is_whole=is_whole)
            elif type_ in STATEMENT_TEXT_EVENT_TYPES:
                text = read_annotated_statement(event)
                self._record_statement_text(text, "")
                self._note_if_cut(text, is_whole=is_whole)
                self._annotation = text if not self._says_text and "." in self._criteria.text else ""
            elif type_ == _XA_PREPARE_EVENT_TYPE:
                self.xid = read_prepared_xid(event)
            elif type_ == _MARIADB_GTID_EVENT_TYPE:
                self.connection = read_connection_id(event)
        except MalformedEventError:
            self.is_counted = False

    def _add_rows_event(self, event: bytes, *, is_whole: bool) -> None:
        table = self._tables.get(table_id(event))
        if table is None:
            # Ignore a row event whose table id had no TABLE_MAP event, because MySQL may log such an empty event just
            # to mark the end of a statement.
            return
        kind = CHANGE_KIND_BY_ROW_EVENT_TYPE[event[4]]
        name = QualifiedTableName(table.schema, table.name)
        # Count a row event of 16 MiB or more, of which only the start is available, as one row. Servers put several
        # rows only into much smaller events.
        self._add_changed_rows(name, kind, 0 if is_whole else 1)
        if is_whole and self.is_counted:
            self._uncounted.setdefault((name, kind, id(table)), (table, []))[1].append(event)
            self._uncounted_bytes += len(event) * _EXPANSION_FACTOR_BY_EVENT_TYPE.get(event[4], 1)
            if self._uncounted_bytes >= UNCOUNTED_ROW_EVENT_BYTES_MAX:
                self._count_pending_rows()

    def _count_pending_rows(self) -> None:
        """Count the rows in the buffered row events, and add them to the transaction's totals.
        Events are buffered because counting many at once is faster.
        """
        uncounted, self._uncounted, self._uncounted_bytes = self._uncounted, {}, 0
        try:
            for (name, kind, _), (table, events) in uncounted.items():
                self._add_changed_rows(name, kind, table.count_rows_in_events(events))
        except MalformedEventError:
            self.is_counted = False

    def _add_changed_rows(self, table: QualifiedTableName, kind: str, rows: int) -> None:
        self.changes[table, kind] = self.changes.get((table, kind), 0) + rows
        self.kinds[kind] = self.kinds.get(kind, 0) + rows

    def _add_query_event(self, event: bytes, *, is_whole: bool) -> None:
        self.connection = self.connection or read_connection_id(event)
        if is_begin_query_event(event):
            return
        found = parse_query_event(event)
        if not found.kind:
            return
        self.thread_id = read_connection_id(event)
        self._record_statement_text(found.text, found.default_schema)
        self._note_if_cut(found.text, is_whole=is_whole)
        self._has_unknown_tables |= found.may_change_unlisted_tables
        self.kinds.setdefault(found.kind, 0)
        for table in found.tables:
            self._add_changed_rows(table, found.kind, 0)
        if found.kind != CHANGE_KIND_DDL:
            self.is_counted = False

    def _note_if_cut(self, text: str, *, is_whole: bool) -> None:
        if self._says_text or self._has_cut_text or len(text) <= NORMALIZED_STATEMENT_CHARS_MAX:
            return
        # A statement that MariaDB has compressed comes in a whole event, but only its beginning is unpacked.
        is_read_whole = is_whole and len(text.encode(errors="replace")) < EVENT_BYTES_MAX
        self._has_cut_text = not is_read_whole or self._phrase.may_match_beyond_limit(text)

    def _record_statement_text(self, text: str, schema: str) -> None:
        self.statement = self.statement or text[:SHOWN_STATEMENT_CHARS_MAX]
        self._says_text = self._says_text or self._phrase.matches_statement(text, schema)
