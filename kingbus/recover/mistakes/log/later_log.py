"""For `kingbus recover undo`, records how later transactions changed the affected tables and their foreign key parents.

The binlog is needed for this, because a table's current contents cannot show that a row has another primary key now, or
that it is a different row with the same values.

A later statement-format event may have changed a table indirectly, through a view, trigger or stored function. The
database server is asked which names are views, have triggers, or are functions that write. The server knows only its
present objects, so a statement that used an object which has since been dropped or replaced is assumed to have changed
any table.
"""

from collections.abc import Iterable, Iterator
from itertools import pairwise
from typing import Final

from kingbus.base.texts import escape_and_truncate
from kingbus.mysql.binlog.event_types import TRANSACTION_START_TYPES, EventType
from kingbus.mysql.binlog.header import EVENT_TYPE_OFFSET
from kingbus.mysql.rows.layout import CHANGE_KIND_BY_ROW_EVENT_TYPE
from kingbus.mysql.statements.parser import StatementEffect
from kingbus.mysql.statements.reach import find_referenced_objects
from kingbus.mysql.statements.statement import (
    ALL_TABLES,
    CHANGE_KIND_DDL,
    INSERT,
    QUERY_EVENT_TYPES,
    ParsedBinlogStatement,
    QualifiedTableName,
    is_begin_query_event,
    parse_query_event,
)
from kingbus.recover.mistakes.errors import UndoRefusedError
from kingbus.recover.mistakes.log.mistakes import UnwantedTransactions
from kingbus.recover.mistakes.log.spools import RowEventGroup
from kingbus.recover.mistakes.log.transactions import EventSplitter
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
        self.mistake = mistake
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
            self._is_mistake = event in self.mistake.turns
            self._turn = self.mistake.turns.get(event, self._turn)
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
        if self._is_mistake and self._point != self.mistake.points[self._turn]:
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


class IndirectWriteDetector:
    """Detects logged SQL statements that may have changed tables through views, triggers or stored functions, which an
    undo could not see in row events. Call `record_statement` in binlog order.

    For each table or function that a statement uses, the detector stores how many of the transactions to undo preceded
    the last use.
    """

    def __init__(self) -> None:
        self._written: dict[QualifiedTableName, int] = {}
        self._read: dict[QualifiedTableName, int] = {}
        self._called: dict[QualifiedTableName, int] = {}
        # This set contains the tables that were created in the scanned part of the binlog and have no trigger so far.
        self._plain: set[QualifiedTableName] = set()
        self._doubts: dict[str, int] = {}

    def record_statement(self, statement: ParsedBinlogStatement, turn: int) -> None:
        if statement.effect in {StatementEffect.NONE, StatementEffect.ADMINISTERS}:
            return
        reach = find_referenced_objects(statement)
        if reach.is_incomplete:
            self._doubts["does not show which tables it changes"] = turn
        self._called |= dict.fromkeys(reach.possible_stored_functions, turn)
        self._read |= {table: turn for table in reach.tables_read if table not in self._plain}
        if statement.kind != CHANGE_KIND_DDL:
            self._written |= {table: turn for table in statement.tables if table not in self._plain}
        elif "TEMPORARY" not in statement.modifier_keywords:
            self._record_ddl_statement(statement)

    def iter_suspect_statements(self, catalogue: SchemaReader) -> Iterator[tuple[int, str]]:
        """Yield each logged SQL statement that may have changed any table through a view, a trigger or a stored
        function.

        Each result is a pair: the number of transactions to undo that precede the statement, and a description for an
        error message.
        """
        yield from ((turn, text) for text, turn in self._doubts.items())
        for verb, uses, ask in (
            ("writes to", self._written, catalogue.why_write_may_change_other_tables),
            ("reads", self._read, catalogue.why_select_may_change_rows),
            ("calls", self._called, catalogue.why_function_may_change_rows),
        ):
            for name, turn in uses.items():
                if doubt := ask(name):
                    yield turn, f"{verb} {name}, {doubt}"

    def _record_ddl_statement(self, statement: ParsedBinlogStatement) -> None:
        verb, what, subject = statement.verb, statement.object_kind, statement.defined_object_name
        replaces = verb == "DROP" or "REPLACE" in statement.modifier_keywords
        if subject is not None and what == "TRIGGER":
            self._invalidate_no_trigger_cache(statement.tables)
            # DROP TRIGGER and CREATE OR REPLACE TRIGGER do not name the old trigger's table. So assume that every
            # earlier write to a table of this schema may have fired the trigger.
            if replaces:
                schema = QualifiedTableName(subject.schema_name, ALL_TABLES)
                self._mark_objects_dropped(
                    self._written, [schema], "whose schema has lost a trigger since that statement ran"
                )
        elif subject is not None and what == "FUNCTION":
            if replaces:
                self._mark_objects_dropped(self._called, [QualifiedTableName(subject.schema_name, subject.table)])
        elif statement.table_renames or (replaces and what in {"TABLE", "VIEW", "DATABASE"}):
            self._invalidate_no_trigger_cache(statement.tables)
            for uses in (self._written, self._read, self._called):
                self._mark_objects_dropped(uses, statement.tables)
        if (verb, what) == ("CREATE", "TABLE") and "EXISTS" not in statement.modifier_keywords:
            self._plain.update(statement.tables)

    def _invalidate_no_trigger_cache(self, tables: Iterable[QualifiedTableName]) -> None:
        for table in tables:
            self._plain = {each for each in self._plain if not each.may_be_same_table(table)}

    def _mark_objects_dropped(
        self,
        uses: dict[QualifiedTableName, int],
        gone: Iterable[QualifiedTableName],
        why: str = "which was dropped, renamed or replaced since",
    ) -> None:
        for each in gone:
            for name in list(filter(each.may_be_same_table, uses)):
                self._doubts[f"uses {name}, {why}"] = uses.pop(name)
