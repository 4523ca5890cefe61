"""For `kingbus recover undo`, records how later transactions changed the affected tables and their foreign key parents.

The binlog is needed for this, because a table's current contents cannot show that a row has another primary key now, or
that it is a different row with the same values.
"""

from collections.abc import Iterable, Iterator
from itertools import pairwise
from typing import Final

from kingbus.base.texts import escape_and_truncate
from kingbus.mysql.binlog.event_types import TRANSACTION_START_TYPES, EventType
from kingbus.mysql.binlog.header import EVENT_TYPE_OFFSET
from kingbus.mysql.rows.layout import CHANGE_KIND_BY_ROW_EVENT_TYPE
from kingbus.mysql.statements.statement import (
    CHANGE_KIND_DDL,
    INSERT,
    QUERY_EVENT_TYPES,
    ParsedBinlogStatement,
    QualifiedTableName,
    is_begin_query_event,
    parse_query_event,
)
from kingbus.recover.mistakes.errors import UndoRefusedError
from kingbus.recover.mistakes.log.detours import IndirectWriteDetector
from kingbus.recover.mistakes.log.event_cutter import EventSplitter
from kingbus.recover.mistakes.log.mistakes import UnwantedTransactions
from kingbus.recover.mistakes.log.spools import RowEventGroup
from kingbus.recover.mistakes.table_structures import SchemaReader, TableStructure

UNDO_MARKER_SAVEPOINT_NAME: Final = "kingbus_undo"
"""The name of the SAVEPOINT that `kingbus recover undo` sets in its own transactions, so that later runs recognize them
in the binlog. A savepoint is used because every server logs savepoints, and they need no privilege.
"""


class LaterChangeCollector:
    """Collects the row events that other transactions logged for the tables affected by `kingbus recover undo`, from
    the first transaction to undo onwards.

    Pass the binlog bytes to the `feed` method of `cutter`. Row events that were logged and then rolled back are
    collected too, which at worst refuses a safe undo.
    """

    def __init__(self, mistake: UnwantedTransactions, structures: Iterable[TableStructure]) -> None:
        """Decide which tables' later changes to collect: the tables that the transactions to undo (`mistake`) changed,
        and their parent tables through the foreign keys in `structures`.
        """
        self.tables = {table: use.turn for table, use in mistake.uses.items()}
        """The tables whose row changes by other transactions are collected. Each table maps to N, meaning that
        collection starts after the Nth transaction to undo.
        """
        for key in (key for structure in structures for key in structure.foreign_keys_to_parents):
            if (use := mistake.uses[key.child_table]).row_change_kinds != {INSERT} or key.on_update_rule:
                self.tables[key.parent_table] = min(use.turn, self.tables.get(key.parent_table, use.turn))
        self.cutter = EventSplitter(self._handle_event, "the later log")
        self.is_whole = False
        """Whether all transactions that the server has logged since the transactions to undo were read from
        the relay.
        """
        self.unread: dict[QualifiedTableName, str] = {}
        """For each table whose later changes could not be read from the binlog, the reason."""
        self._mistake = mistake
        self._spool = mistake.spool
        self._begun = self._spool.size
        # This list holds offsets in the temporary file of row events. The first marks where the later transactions
        # start, and each following pair encloses the events of one earlier `kingbus recover undo`.
        self._borders = [self._begun]
        self._ends: dict[QualifiedTableName, int] = {}
        self._detours = IndirectWriteDetector()
        self._turn = 1
        self._is_mistake = False
        self._timeline = mistake.timeline
        self._point = self._timeline.start

    @property
    def all_table_names(self) -> set[QualifiedTableName]:
        """The current and all former names of the tables whose later changes are collected, since the binlog refers to
        a renamed table by its old name.
        """
        return {*self.tables}.union(*map(self._timeline.tables.get_all_table_names, self.tables))

    @property
    def is_certain_no_undo_ran_before(self) -> bool:
        """Whether it is certain that `kingbus recover undo` has not changed these tables before.
        That requires having read the whole binlog since the transactions to undo without finding row events of an undo.
        """
        return self.is_whole and self._borders[1::2] == self._borders[2::2]

    def mark_indirectly_written_tables(self, catalogue: SchemaReader) -> None:
        """Mark as unreadable (in `unread`) each table that a later statement may have changed through a view, trigger
        or stored function, because no row events show such changes. Call this method after the binlog has been read.
        """
        for turn, text in self._detours.iter_suspect_statements(catalogue):
            for table, since in self.tables.items():
                if since <= turn:
                    self.unread.setdefault(table, f"a logged statement {escape_and_truncate(text, 400)}")

    def has_changes_of_table(self, table: QualifiedTableName) -> bool:
        return table in self._ends

    def iter_row_event_groups(self, table: QualifiedTableName) -> Iterator[RowEventGroup]:
        last = self._ends.get(table, 0)
        for number, (start, end) in enumerate(pairwise([*self._borders, last])):
            for run in self._spool.iter_row_event_groups(table, start, min(end, last)):
                yield run._replace(is_from_earlier_undo=True) if number % 2 else run

    def _handle_event(self, event: bytes) -> None:
        type_ = event[EVENT_TYPE_OFFSET]
        if type_ in TRANSACTION_START_TYPES:
            self._is_mistake = event in self._mistake.turns
            self._turn = self._mistake.turns.get(event, self._turn)
            self._begun = self._spool.size
            self._advance_ddl_position(event)
        elif self._is_mistake:
            pass
        elif type_ == EventType.TABLE_MAP:
            self._spool.record_table_map(event)
        elif type_ in CHANGE_KIND_BY_ROW_EVENT_TYPE:
            mapped = self._spool.table_map_of_row_event(event)
            if mapped and mapped.table_still_exists and self._should_collect_table_changes(table := mapped.table):
                self._spool.add_row_event(event, self._turn)
                self._ends[table] = self._spool.size
        elif type_ in QUERY_EVENT_TYPES and not is_begin_query_event(event):
            self._read_statement(parse_query_event(event))

    def _advance_ddl_position(self, gtid_event: bytes) -> None:
        self._point = self._timeline.ddl_points.get(gtid_event, self._point)
        # Refuse the undo if this transaction comes before or after different DDL statements in the binlog than the
        # binlog search reported. The search orders transactions from different servers by timestamps, which may be
        # wrong.
        if self._is_mistake and self._point != self._mistake.points[self._turn]:
            raise UndoRefusedError(
                "the transactions to undo come from several servers, and the order of these "
                "transactions and the DDL among them is not certain",
                hint="undo the transactions of one source server at a time, starting with the newest transactions",
            )
        self._spool.begin_transaction(self._point)

    def _should_collect_table_changes(self, table: QualifiedTableName) -> bool:
        return self.tables.get(table, self._turn + 1) <= self._turn

    def _read_statement(self, statement: ParsedBinlogStatement) -> None:
        if (statement.verb, statement.savepoint_name_or_xa_id) == ("SAVEPOINT", UNDO_MARKER_SAVEPOINT_NAME):
            self._borders += self._begun, self._spool.size
            self._begun = self._spool.size
        self._detours.record_statement(statement, self._turn)
        if statement.kind not in {"", CHANGE_KIND_DDL} or statement.may_change_unlisted_tables:
            for table in filter(self._should_collect_table_changes, self.tables):
                if statement.may_change_table(self._timeline.former_table_name(table, self._point) or table):
                    self.unread[table] = "they were logged as statements"
