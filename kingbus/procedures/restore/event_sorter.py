"""Sorts the events of a transaction into rows and statements."""

from collections.abc import Callable

from kingbus.binlog.event_types import EventType
from kingbus.binlog.events import table_id
from kingbus.binlog.header import EVENT_TYPE_AT
from kingbus.binlog.table_map import table_names
from kingbus.rows.layout import ROW_EVENTS
from kingbus.statements.statement import QUERIES, Statement, Table, is_begin, statement_of


class EventSorter:
    """`read_rows` gets a table's logged name, its table map and a row event."""

    def __init__(
        self,
        read_rows: Callable[[Table, bytes, bytes], None],
        read_statement: Callable[[Statement], None],
    ) -> None:
        self._read_rows = read_rows
        self._read_statement = read_statement
        self._maps: dict[int, tuple[Table, bytes]] = {}

    def begin(self) -> None:
        self._maps.clear()

    def read(self, event: bytes) -> None:
        type_ = event[EVENT_TYPE_AT]
        if type_ == EventType.TABLE_MAP:
            names = (each.decode(errors="replace") for each in table_names(event)[:2])
            self._maps[table_id(event)] = Table(*names), event
        elif type_ in ROW_EVENTS and (mapped := self._maps.get(table_id(event))):
            self._read_rows(*mapped, event)
        elif type_ in QUERIES and not is_begin(event):
            self._read_statement(statement_of(event))
