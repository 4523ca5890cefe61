"""Reads the full text of DDL statements from their binlog events, because a binlog search returns only the beginning of
each statement.
"""

from collections.abc import Iterable
from typing import NamedTuple

from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES, EVENT_TYPE_OFFSET, EventHeader
from kingbus.mysql.statements.query_events import QueryEvent
from kingbus.mysql.statements.statement import (
    CHANGE_KIND_DDL,
    QUERY_EVENT_TYPES,
    ParsedBinlogStatement,
    parse_query_event,
)
from kingbus.recover.mistakes.log.found import BinlogSearchResult
from kingbus.recover.mistakes.log.transactions import TransactionReader


class LoggedDdl(NamedTuple):
    """A DDL statement read from the binlog, in parsed form, together with its Query event and the GTID event of its
    transaction.
    """

    transaction: BinlogSearchResult
    gtid_event: bytes
    parsed_statement: ParsedBinlogStatement
    query_event: QueryEvent | None
    """The statement's binlog Query event, or None if the statement is a table definition that was read from a database
    server rather than from the binlog.
    """

    @property
    def gtid(self) -> str:
        return str(self.transaction["gtid"])

    @property
    def query_event_header(self) -> EventHeader:
        """The header of the statement's event, whose timestamp is the statement's start time."""
        assert self.query_event is not None
        return EventHeader.decode(self.query_event.header_and_post_header)

    @property
    def end_timestamp(self) -> int:
        """The Unix time at which the DDL statement finished: the Query event's timestamp plus its execution time. The
        time in a binlog search result may be the start time instead.
        """
        assert self.query_event is not None
        head = self.query_event.header_and_post_header
        seconds = int.from_bytes(head[EVENT_HEADER_BYTES + 4 : EVENT_HEADER_BYTES + 8], "little", signed=True)
        return self.query_event_header.timestamp + seconds


class DdlStatementReader(TransactionReader):
    """Parses the binlog events of the transactions in `found`, and collects their DDL statements in the
    list `logged`.
    """

    def __init__(self, found: Iterable[BinlogSearchResult]) -> None:
        super().__init__()
        self.logged: list[LoggedDdl] = []
        self._found = {hit["gtid"]: hit for hit in found}
        self._first_events: dict[str, bytes] = {}

    def _handle_event(self, event: bytes) -> None:
        first = self._first_events.setdefault(self.gtid, event)
        if event[EVENT_TYPE_OFFSET] not in QUERY_EVENT_TYPES:
            return
        if (statement := parse_query_event(event)).kind == CHANGE_KIND_DDL and not statement.is_uncommitted_alter:
            self.logged.append(LoggedDdl(self._found[self.gtid], first, statement, QueryEvent.decode(event)))
