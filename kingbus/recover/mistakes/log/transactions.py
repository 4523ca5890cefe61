"""Defines the base class for parsing the binlog events of transactions that are downloaded from the relay."""

from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.events import table_id
from kingbus.mysql.binlog.header import EVENT_TYPE_OFFSET
from kingbus.mysql.binlog.table_map import read_schema_and_table
from kingbus.mysql.rows.layout import CHANGE_KIND_BY_ROW_EVENT_TYPE
from kingbus.mysql.statements.statement import (
    QUERY_EVENT_TYPES,
    ParsedBinlogStatement,
    QualifiedTableName,
    is_begin_query_event,
    parse_query_event,
)
from kingbus.recover.mistakes.log.event_cutter import EventSplitter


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
