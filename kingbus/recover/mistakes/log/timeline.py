"""Determines which DDL statements came before and after a binlog transaction, so that the transaction's tables can be
followed through later RENAME and ALTER TABLE statements to their current names and columns.

The full text of the statements is read from their binlog events, because a binlog search returns only the beginning of
each.
"""

from bisect import bisect_left
from collections.abc import Iterable
from typing import NamedTuple

from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES, EVENT_TYPE_OFFSET, EventHeader
from kingbus.mysql.statements.query_events import QueryEvent
from kingbus.mysql.statements.statement import (
    CHANGE_KIND_DDL,
    QUERY_EVENT_TYPES,
    ParsedBinlogStatement,
    QualifiedTableName,
    parse_query_event,
)
from kingbus.recover.mistakes.log.found import BinlogSearchResult, is_logged_after
from kingbus.recover.mistakes.log.transactions import TransactionReader
from kingbus.recover.search.history import TableHistory
from kingbus.recover.search.table_history import TableDdlHistory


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


class DdlTimeline:
    """The DDL statements that ran before, between and after the unwanted transactions, in binlog order. The timeline is
    used to follow tables through renames and alterations.

    A `point` is a position between two statements, given as the number of statements before it.
    """

    def __init__(self, logged: Iterable[LoggedDdl] = (), *, ignores_case: bool = False) -> None:
        self.tables = TableHistory(ignores_case=ignores_case)
        self.ddl = list(logged)
        """The DDL statements in binlog order. A position N in this timeline means "just before the statement at index
        N".
        """
        self.start = 0
        """The number of DDL statements that precede the first transaction to undo."""
        self.own_points: dict[str, int] = {}
        """Maps the GTID of each transaction to undo that is the first one after a DDL statement to the number of DDL
        statements before it. The oldest transaction to undo is covered by `start` instead.
        """
        self.ddl_points: dict[bytes, int] = {}
        """Maps the raw GTID event of each DDL transaction to the number of DDL statements up to and including that
        transaction, so that a binlog reader can tell how much DDL it has passed.
        """
        self.unseen = ""
        """Why this list may lack some DDL statements that followed the transactions to undo, such as missing binlog
        files, or "" if the list is complete.
        """
        self.ignores_case = ignores_case
        self._histories: dict[tuple[QualifiedTableName, int], TableDdlHistory] = {}
        for ddl in self.ddl:
            self.tables.add_ddl_statement(ddl.parsed_statement, ddl.gtid)
            self.ddl_points[ddl.gtid_event] = self.tables.now

    def count_ddl_before_transaction(self, found: BinlogSearchResult, since: int = 0) -> int:
        """Return how many of the DDL statements in `ddl` were logged before the transaction `found`, but at least
        `since`. `found` must not itself be DDL.
        """
        return bisect_left(self.ddl, x=True, lo=since, key=lambda ddl: is_logged_after(ddl.transaction, found))

    def schema_history(self, logged: QualifiedTableName, point: int) -> TableDdlHistory:
        """Return the schema history of the table that was named `logged` after the first `point` DDL statements, from
        then up to the present.
        """
        if (logged, point) not in self._histories:
            self._histories[logged, point] = self.tables.get_schema_history(logged, point)
        return self._histories[logged, point]

    def former_table_name(self, table: QualifiedTableName, point: int) -> QualifiedTableName | None:
        """Return the name that an existing table had after the first `point` DDL statements, or None if the table did
        not exist then.
        """
        return self._table_name_at_ddl_position(table, self.tables.now, point)

    def current_table_name(self, logged: QualifiedTableName, point: int) -> QualifiedTableName | None:
        """Return the current name of the table that was named `logged` after the first `point` DDL statements.

        Return None for a dropped table, and for the shadow table of an online schema change.
        """
        table = self._table_name_at_ddl_position(logged, point, self.tables.now)
        former = table and self.former_table_name(table, point)
        return table if former and former.may_be_same_table(logged) else None

    def _table_name_at_ddl_position(self, table: QualifiedTableName, at: int, point: int) -> QualifiedTableName | None:
        name = self.tables.get_table_name_at(table, at, point)
        if name is None and self.tables.get_table_name_at(table, at, at) is None:
            # The known DDL does not show where this table came from, so its CREATE TABLE is not in the binlog. Assume
            # that the table has kept its name, unless it was dropped.
            return table if self.schema_history(table, min(at, point)).table else None
        return table if name and self.ignores_case and name.may_be_same_table(table) else name
