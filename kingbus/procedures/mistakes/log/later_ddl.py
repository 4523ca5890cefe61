"""Reads the DDL around a mistake from its events. A search shows only how it begins."""

from collections.abc import Iterable
from typing import NamedTuple

from kingbus.binlog.header import EVENT_TYPE_AT, HEADER_BYTES, EventHeader
from kingbus.procedures.mistakes.log.found import Found
from kingbus.procedures.mistakes.log.transactions import TransactionReader
from kingbus.statements.query_events import Query
from kingbus.statements.statement import DDL, QUERIES, Statement, statement_of


class LoggedDdl(NamedTuple):
    """A statement with the first event of its transaction, and its own."""

    found: Found
    gtid_event: bytes
    statement: Statement
    query: Query | None
    """None for a definition that a server has shown, and that is not in the log."""

    @property
    def gtid(self) -> str:
        return str(self.found["gtid"])

    @property
    def header(self) -> EventHeader:
        """The header of the statement's event, which has the time of its start."""
        assert self.query is not None
        return EventHeader.decode(self.query.head)

    @property
    def ended(self) -> int:
        """The Unix time at which the statement ended. A search may show that of its start."""
        assert self.query is not None
        head = self.query.head
        seconds = int.from_bytes(head[HEADER_BYTES + 4 : HEADER_BYTES + 8], "little", signed=True)
        return self.header.timestamp + seconds


class LaterDdl(TransactionReader):
    """Collects the DDL statements of the transactions `found`."""

    def __init__(self, found: Iterable[Found]) -> None:
        super().__init__()
        self.logged: list[LoggedDdl] = []
        self._found = {hit["gtid"]: hit for hit in found}
        self._first_events: dict[str, bytes] = {}

    def _read(self, event: bytes) -> None:
        first = self._first_events.setdefault(self.gtid, event)
        if event[EVENT_TYPE_AT] not in QUERIES:
            return
        if (statement := statement_of(event)).kind == DDL and not statement.is_unfinished:
            self.logged.append(
                LoggedDdl(self._found[self.gtid], first, statement, Query.decode(event))
            )
