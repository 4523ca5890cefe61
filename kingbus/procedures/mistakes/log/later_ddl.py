"""Reads the DDL around a mistake from its events. A search shows only how it begins."""

from typing import NamedTuple

from kingbus.binlog.header import EVENT_TYPE_AT, HEADER_BYTES, EventHeader
from kingbus.procedures.mistakes.log.event_cutter import EventCutter
from kingbus.statements.query_events import Query
from kingbus.statements.statement import DDL, QUERIES, Statement, statement_of


class LoggedDdl(NamedTuple):
    """A statement with the first event of its transaction, and its own."""

    gtid: str
    gtid_event: bytes
    statement: Statement
    query: Query

    @property
    def ended(self) -> int:
        """The Unix time at which the statement ended. A search may show that of its start."""
        head = self.query.head
        seconds = int.from_bytes(head[HEADER_BYTES + 4 : HEADER_BYTES + 8], "little", signed=True)
        return EventHeader.decode(head).timestamp + seconds


class LaterDdl:
    """Takes transactions as `Mistake` does. The methods raise MalformedEventError."""

    def __init__(self) -> None:
        self.logged: list[LoggedDdl] = []
        self._first = b""
        self._cutter = EventCutter(self._read)

    def begin(self, gtid: str, *, has_checksums: bool) -> None:
        self._cutter.name, self._cutter.has_checksums = gtid, has_checksums
        self._first = b""

    def take(self, data: bytes) -> None:
        """Take the next bytes of the transaction; they may end anywhere."""
        self._cutter.take(data)

    def end(self) -> None:
        self._cutter.end()

    def _read(self, event: bytes) -> None:
        self._first = self._first or event
        if event[EVENT_TYPE_AT] not in QUERIES:
            return
        if (statement := statement_of(event)).kind == DDL and not statement.is_unfinished:
            self.logged.append(
                LoggedDdl(self._cutter.name, self._first, statement, Query.decode(event))
            )
