"""Parses the binlog events of the transactions that `kingbus recover undo` is to revert, and stores their row events in
a temporary file.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import IO, Final

from kingbus.base.texts import escape_and_truncate
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.header import EVENT_TYPE_OFFSET
from kingbus.mysql.binlog.table_map import ROW_EVENT_BODY_OFFSET
from kingbus.mysql.rows.layout import CHANGE_KIND_BY_ROW_EVENT_TYPE
from kingbus.mysql.statements.parser import StatementEffect
from kingbus.mysql.statements.statement import CHANGE_KIND_DDL, ParsedBinlogStatement, QualifiedTableName
from kingbus.recover.mistakes.errors import NoRowImagesError, UndoRefusedError
from kingbus.recover.mistakes.log.spools import RowEventGroup, RowEventSpool
from kingbus.recover.mistakes.log.timeline import DdlTimeline
from kingbus.recover.mistakes.log.transactions import TransactionReader
from kingbus.recover.search.table_history import TableDdlHistory

_NO_FOREIGN_KEY_CHECKS_FLAG: Final = 2
_FOREIGN_KEY_CASCADES_LOGGED_FLAG: Final = 16
"""The row event flag that says that foreign key cascades are logged as row events. MySQL 9.6 and later set it, unless
`innodb_native_foreign_keys` is on.
"""


@dataclass(slots=True)
class UnwantedTableChanges:
    """A summary of how the transactions to undo changed one table: their GTIDs, the kinds of row changes, and where the
    row events are stored.
    """

    gtids: list[str] = field(default_factory=list)
    row_change_kinds: set[str] = field(default_factory=set)
    cascading_kinds: set[str] = field(default_factory=set)
    """The kinds of row changes (insert, update, delete) that ran with foreign key checks on, and so may have cascaded
    to child rows without row events in the binlog.
    """
    turn: int = 0
    """The number, counted from 1, of the first transaction to undo that changed this table."""
    names_by_ddl_position: dict[int, QualifiedTableName] = field(default_factory=dict)
    """The names that the table had when the transactions to undo changed it; a later RENAME may have changed the name.
    Each key is the number of known DDL statements that precede the change.
    """
    start_offset: int = 0
    end_offset: int = 0
    """The table's row events lie between the offsets `start_offset` and `end_offset` in the temporary file of row
    events.
    """

    @property
    def first_ddl_position(self) -> int:
        return min(self.names_by_ddl_position, default=0)


class UnwantedTransactions(TransactionReader):
    """Parses the binlog events of the transactions that `kingbus recover undo` is to revert, oldest first, and stores
    their row events in a temporary file.

    The methods raise UndoRefusedError and MalformedEventError.
    """

    def __init__(self, file: IO[bytes], timeline: DdlTimeline | None = None) -> None:
        super().__init__()
        self.timeline = timeline or DdlTimeline()
        self.points = [self.timeline.start]
        """Item N is the number of DDL statements in `timeline` that precede the Nth transaction to undo, counted from
        1. That number identifies the table definitions that the transaction saw.
        """
        self.uses: dict[QualifiedTableName, UnwantedTableChanges] = {}
        self.turns: dict[bytes, int] = {}
        """Maps the raw GTID event of each transaction to undo to the transaction's position among them (1 for the
        oldest), so that the transaction is recognized when the binlog is read again.
        """
        self.spool = RowEventSpool(file, self.timeline)
        self.has_xa = False
        """Whether any transaction to undo contains an XA statement. This matters because an XA COMMIT has no row
        events: they were logged earlier, with the XA PREPARE.
        """
        self._savepoints: dict[str, int] = {}

    def begin_transaction(self, gtid: str, *, has_checksums: bool) -> None:
        super().begin_transaction(gtid, has_checksums=has_checksums)
        self._savepoints = {}
        self.points.append(self.timeline.own_points.get(gtid, self.points[-1]))
        self.spool.begin_transaction(self.points[-1])

    def schema_history(self, table: QualifiedTableName) -> TableDdlHistory:
        """Return the DDL history of a table, starting at the first transaction to undo that changed the table."""
        use = self.uses[table]
        return self.timeline.schema_history(use.names_by_ddl_position[use.first_ddl_position], use.first_ddl_position)

    def iter_row_event_groups(self, table: QualifiedTableName) -> Iterator[RowEventGroup]:
        """Iterate over the row events that the transactions to undo logged for `table`, in groups and oldest first."""
        use = self.uses[table]
        return self.spool.iter_row_event_groups(table, use.start_offset, use.end_offset)

    def _handle_event(self, event: bytes) -> None:
        if len(self.turns) < (turn := len(self.points) - 1):
            self.turns[event] = turn
        type_ = event[EVENT_TYPE_OFFSET]
        if type_ == EventType.TABLE_MAP:
            self.spool.record_table_map(event)
        elif type_ in CHANGE_KIND_BY_ROW_EVENT_TYPE:
            self._store_row_event(event, CHANGE_KIND_BY_ROW_EVENT_TYPE[type_], turn)
        elif type_ == EventType.INCIDENT:
            raise UndoRefusedError(
                f"transaction {self.gtid} is an incident: the source logged an Incident event instead of its changes"
            )
        else:
            super()._handle_event(event)

    def _store_row_event(self, event: bytes, kind: str, turn: int) -> None:
        mapped = self.spool.table_map_of_row_event(event)
        if mapped is None:
            raise MalformedEventError(f"transaction {self.gtid} has a row event without a matching table map event")
        table = mapped.table
        if (use := self.uses.get(table)) is None:
            use = self.uses[table] = UnwantedTableChanges(turn=turn, start_offset=self.spool.size)
        if self.gtid not in use.gtids[-1:]:
            use.gtids.append(self.gtid)
        use.names_by_ddl_position[mapped.ddl_position] = mapped.logged_table
        use.row_change_kinds.add(kind)
        if not event[ROW_EVENT_BODY_OFFSET - 2] & (_NO_FOREIGN_KEY_CHECKS_FLAG | _FOREIGN_KEY_CASCADES_LOGGED_FLAG):
            use.cascading_kinds.add(kind)
        self.spool.add_row_event(event, turn)
        use.end_offset = self.spool.size

    def _read_statement(self, statement: ParsedBinlogStatement) -> None:
        self.has_xa |= statement.verb == "XA"
        if kind := statement.kind:
            what = (
                "is DDL"
                if kind == CHANGE_KIND_DDL and statement.effect is not StatementEffect.CALLS
                else "was logged in statement format"
            )
            raise NoRowImagesError(
                f"transaction {self.gtid} {what}, so the log lacks the former values of the rows "
                f"that it changed: {escape_and_truncate(statement.text, 120)}",
                () if kind == CHANGE_KIND_DDL else statement.tables,
            )
        savepoint = statement.normalized_savepoint_name
        if savepoint is not None and statement.verb == "SAVEPOINT":
            self._savepoints[savepoint] = self.spool.size
        elif savepoint is not None and savepoint in self._savepoints:
            size = self._savepoints[savepoint]
            self.spool.truncate_to_size(size)
            self.uses = {table: use for table, use in self.uses.items() if use.start_offset < size}
            for use in self.uses.values():
                use.end_offset = min(use.end_offset, size)
        elif statement.verb == "ROLLBACK":
            raise UndoRefusedError(
                f"transaction {self.gtid} was rolled back, and the binlog does not show which of its changes remained"
            )
