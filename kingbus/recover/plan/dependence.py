"""Decides which later transactions depend on the transactions that a point-in-time recovery skips (`--without`).

A replica applies a row event by writing all columns of the row, so a later update would bring back the values that a
skipped transaction wrote. Such an update is recognized because its before-image equals the skipped change's
after-image; no key has to be known. If the images cannot be compared, every change of the table counts as dependent. An
ALTER or RENAME that keeps all rows is not dependent.

This module does no I/O, and must not depend on where the events come from or on how a dependency is handled.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Final

from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.events import table_id
from kingbus.mysql.rows.layout import CHANGE_KIND_BY_ROW_EVENT_TYPE
from kingbus.mysql.statements.alterations import DdlTableEffects, analyze_ddl_effects
from kingbus.mysql.statements.parser import StatementEffect
from kingbus.mysql.statements.reach import find_referenced_objects
from kingbus.mysql.statements.statement import (
    ALL_TABLES,
    CHANGE_KIND_DDL,
    CHANGE_KIND_DELETE,
    CHANGE_KIND_UPDATE,
    INSERT,
    QUERY_EVENT_TYPES,
    ParsedBinlogStatement,
    QualifiedTableName,
    parse_query_event,
    select_tables_read_by_statement,
)
from kingbus.recover.plan.changed_rows import DecodedRowEvent, DivergedRowTracker, RowTrackingMemoryBudget
from kingbus.recover.search.descriptions import STATEMENT_TEXT_EVENT_TYPES, TableMapCache, read_annotated_statement
from kingbus.recover.search.history import TableHistory
from kingbus.recover.search.row_counts import TableRowCounter

ROWS_MAX: Final = 1_000_000
"""The maximum number of rows changed by skipped transactions that a recovery plan tracks individually, which takes
about 70 MB. Beyond this limit, every later change of the table counts as depending on the skipped transactions.
"""
_BUFFERED_BYTES_MAX: Final = 32 << 20

INDIRECT_STATEMENT_KIND: Final = "statement"
"""A marker used in place of a change kind such as insert or update. It says that an SQL statement which the recovery
skips used this table, and may have changed other tables through its triggers, or because it is a view.
"""
ANY_TABLE: Final = QualifiedTableName(ALL_TABLES, ALL_TABLES)
MANY_GTIDS_PLACEHOLDER: Final = "*"
"""When a recovery skips very many transactions, this placeholder replaces their GTIDs in
`TransactionDependency.causes`. Otherwise all these GTIDs would be copied for each dependent transaction.
"""


class DependencyCertainty(IntEnum):
    NONE = 0
    DOUBTFUL = 1
    """The transaction may have a different result on the restored server than at the source, because it uses data that
    the recovery's skipped transactions had changed.
    """
    DEPENDENT = 2
    """The transaction needs changes that the point-in-time recovery skips, or would bring them back, for example by
    updating a row that a skipped transaction wrote.
    """


@dataclass(slots=True, kw_only=True)
class TransactionDependency:
    """Describes how one later transaction depends on the transactions that a recovery skips: how certainly, by which
    kind of change, and in which tables. `causes` has the GTIDs of the skipped transactions concerned.
    """

    certainty: DependencyCertainty = DependencyCertainty.NONE
    kind: str = ""
    tables: dict[QualifiedTableName, None] = field(default_factory=dict)
    causes: set[str] = field(default_factory=set)


@dataclass(slots=True, kw_only=True)
class _TableDifference:
    """Describes how a table on the restored server would differ from the source's table, because a point-in-time
    recovery skips the transactions in `causing_skipped_gtids`.
    """

    causing_skipped_gtids: set[str] = field(default_factory=set)
    has_other_definition: bool = False
    """Whether the recovery skips a DDL statement on this table, so that its definition or name on the restored server
    differs from the source's.
    """
    has_skipped_truncate: bool = False
    """Whether the recovery skips a TRUNCATE of this table, which restarted the table's AUTO_INCREMENT counter at the
    source.
    """
    has_untracked_differences: bool = False
    """Whether any row of this table may differ between the restored server and the source, because the rows that
    skipped transactions changed could not be tracked individually.
    """
    was_renamed_away: bool = False
    """Whether the differing table that had this name has since been renamed. A new table that is created under this
    name may be a copy of the renamed table, and so differ from the source's too.
    """
    changed_rows: DivergedRowTracker
    """The rows that were updated or inserted at the source by transactions that the recovery skips, and that therefore
    differ on the restored server.
    """
    deleted_rows: DivergedRowTracker
    """The rows that were deleted at the source by transactions that the recovery skips, and that therefore remain on
    the restored server.
    """


class DependencyTracer:
    """Finds the later transactions that depend on the transactions which a point-in-time recovery skips (`--without`),
    by tracking the tables and rows that would differ from the source's.

    Call `begin_transaction` for each transaction, and then `trace_event` for each of its events. A transaction that is
    not skipped and touches no table in `tables` may be omitted. If the table filter `only` is given, changes of other
    tables are never dependent, because they are not applied.
    """

    def __init__(self, only: TablePatterns | None = None) -> None:
        self._only = only
        self.left_out_changes: dict[tuple[str, QualifiedTableName], None] = {}
        """An ordered set of (kind of change, table) pairs, such as an update of `shop.orders`, for the transactions
        that the recovery skips. A renamed table is also listed under its later names.
        """
        self._traces: dict[QualifiedTableName, _TableDifference] = {}
        self._by_name: dict[QualifiedTableName, list[_TableDifference]] = {}
        self._known = TableMapCache()
        self._maps: dict[int, TableRowCounter] = {}
        self._room = RowTrackingMemoryBudget(ROWS_MAX)
        self._left_out = ""
        # The tables that the current SQL statement reads and that skipped transactions have changed. They are kept
        # until the statement's row events, which follow it in the binlog, have been checked.
        self._read: list[_TableDifference] = []
        self._finding = TransactionDependency()

    @property
    def tables(self) -> list[QualifiedTableName]:
        """The tables in which the restored server would differ from the source, because the recovery skips
        transactions. Tables are only ever added as more events are read.
        """
        return list(self._traces)

    def begin_transaction(self, *, left_out: str = "") -> TransactionDependency:
        """Start examining the next binlog transaction. Return a `TransactionDependency`, which later calls of
        `trace_event` fill in if the transaction depends on transactions that the recovery skips.

        `left_out` is the transaction's GTID if the recovery skips this transaction itself, and otherwise empty.
        """
        self._left_out, self._finding, self._read = left_out, TransactionDependency(), []
        self._maps.clear()
        return self._finding

    def trace_event(self, event: bytes, *, is_whole: bool = True) -> None:
        """Examine the current transaction's next binlog event, given without its checksum, to record what a skipped
        transaction changes or whether a later transaction depends on such changes. For a very large event, pass only
        its beginning with `is_whole=False`.
        """
        type_ = event[4]
        try:
            if type_ == EventType.TABLE_MAP:
                self._maps[table_id(event)] = self._known.get_or_decode(event)
            elif type_ in CHANGE_KIND_BY_ROW_EVENT_TYPE and (table := self._maps.get(table_id(event))) is not None:
                self._analyze_row_event(table, event, is_whole=is_whole)
            elif type_ in QUERY_EVENT_TYPES:
                self._analyze_sql_statement(parse_query_event(event), is_whole=is_whole)
            elif type_ in STATEMENT_TEXT_EVENT_TYPES:
                self._read = self._find_diverged_tables_in_sql(read_annotated_statement(event))
        except MalformedEventError:
            self.record_unreadable_event()

    def record_unreadable_event(self) -> None:
        """Assume the worst for a binlog event that cannot be parsed. If the recovery skips its transaction, any table
        may differ from now on; otherwise the transaction counts as depending on all earlier skipped changes.
        """
        if self._left_out:
            self._get_or_add_difference(ANY_TABLE).has_other_definition = True
        for name, trace in self._traces.items():
            self._record_dependence(DependencyCertainty.DEPENDENT, "", name, trace)

    # The following methods keep track of the tables in which the restored server would differ from the source.

    def _differences_of_table(self, name: QualifiedTableName) -> list[_TableDifference]:
        found = self._by_name.get(name)
        if found is None:
            found = self._by_name[name] = [
                trace
                for table, trace in self._traces.items()
                if table.schema == ALL_TABLES or table.may_be_same_table(name)
            ]
        return found

    def _get_or_add_difference(self, name: QualifiedTableName, causes: Iterable[str] = ()) -> _TableDifference:
        if name not in self._traces:
            self._traces[name] = _TableDifference(
                changed_rows=DivergedRowTracker(self._room), deleted_rows=DivergedRowTracker(self._room)
            )
            self._by_name.clear()
        trace = self._traces[name]
        trace.was_renamed_away = False
        trace.causing_skipped_gtids.update(filter(None, (self._left_out, *causes)))
        return trace

    def _record_dependence(
        self, dependence: DependencyCertainty, kind: str, name: QualifiedTableName, trace: _TableDifference
    ) -> None:
        finding = self._finding
        if self._left_out or not dependence or not self._is_table_recovered(name):
            return
        if dependence > finding.certainty:
            finding.certainty, finding.kind = dependence, kind
        finding.tables[name] = None
        finding.causes |= trace.causing_skipped_gtids

    def _is_table_recovered(self, name: QualifiedTableName) -> bool:
        if self._only is None or name == ANY_TABLE:
            return True
        if name.name == ALL_TABLES:
            return self._only.may_match_in_database(name.schema)
        return self._only.matches(name.schema, name.name)

    # The following methods check whether a row event depends on the transactions that the recovery skips.

    def _analyze_row_event(self, table: TableRowCounter, event: bytes, *, is_whole: bool) -> None:
        name, kind = (QualifiedTableName(table.schema, table.name), CHANGE_KIND_BY_ROW_EVENT_TYPE[event[4]])

        def images() -> DecodedRowEvent | None:
            return DecodedRowEvent(table, event, table.hash_event_rows(event)) if is_whole else None

        if self._left_out:
            self.left_out_changes[kind, name] = None
            self._record_skipped_rows(self._get_or_add_difference(name), kind, images())
            return
        traces = self._differences_of_table(name)
        for trace in traces:
            is_asked = (
                trace.deleted_rows if kind == INSERT else trace.changed_rows and not trace.has_untracked_differences
            )
            found = self._classify_row_event_dependency(trace, kind, images() if is_asked else None)
            self._record_dependence(found, kind, name, trace)
        for trace in self._read:
            # This transaction's statement read another table that skipped transactions have changed, as in INSERT ...
            # SELECT. Its rows may be based on those changes, so mark it as possibly dependent.
            if not any(trace is own for own in traces):
                self._record_dependence(DependencyCertainty.DOUBTFUL, kind, name, trace)

    def _record_skipped_rows(self, trace: _TableDifference, kind: str, event: DecodedRowEvent | None) -> None:
        rows = trace.deleted_rows if kind == CHANGE_KIND_DELETE else trace.changed_rows
        is_kept = event is not None and rows.add(event, range(len(event.image_hashes.first_image_hashes)))
        trace.has_untracked_differences |= kind != CHANGE_KIND_DELETE and not is_kept

    def _classify_row_event_dependency(
        self, trace: _TableDifference, kind: str, event: DecodedRowEvent | None
    ) -> DependencyCertainty:
        otherwise = DependencyCertainty.DOUBTFUL if trace.has_skipped_truncate else DependencyCertainty.NONE
        if trace.has_other_definition:
            return DependencyCertainty.DEPENDENT
        if kind == INSERT:
            # An insert depends on a skipped transaction only if it re-creates the very row that the skipped transaction
            # deleted. A different row with the same key needs no warning, because a duplicate-key error stops
            # replication.
            is_back = event is not None and trace.deleted_rows.find_tracked_rows_in_event(event)
            return DependencyCertainty.DEPENDENT if is_back else otherwise
        found = None if event is None else trace.changed_rows.find_tracked_rows_in_event(event)
        trace.has_untracked_differences |= bool(trace.changed_rows) and found is None
        if trace.has_untracked_differences:
            return DependencyCertainty.DEPENDENT
        if event is None or not found:
            return otherwise
        if kind == CHANGE_KIND_UPDATE:
            # This update changes rows that a skipped transaction wrote, so track their new values too. Go through the
            # rows in order, because one event may change a row twice, as INSERT ... ON DUPLICATE KEY UPDATE does.
            places = []
            for place, after in enumerate(event.image_hashes.hashes_after_change or ()):
                if event.image_hashes.first_image_hashes[place] in found:
                    found.add(after)
                    places.append(place)
            trace.has_untracked_differences |= not trace.changed_rows.add(event, places)
        return DependencyCertainty.DEPENDENT

    # The following methods check whether an SQL statement depends on the transactions that the recovery skips.

    def _analyze_sql_statement(self, found: ParsedBinlogStatement, *, is_whole: bool) -> None:
        self._read = []
        if found.effect in {StatementEffect.NONE, StatementEffect.ADMINISTERS}:
            return
        if found.is_unparsable:
            self.record_unreadable_event()
        if self._left_out:
            self._record_possible_indirect_writes(found, is_whole=is_whole)
            for name in found.tables:
                self._record_skipped_statement(name, found)
            return
        if found.effect is StatementEffect.CALLS:
            self._trace_stored_program_call()
            return
        if found.kind == CHANGE_KIND_DDL and is_whole and self._track_row_preserving_ddl(found):
            return
        written = [trace for name in found.tables for trace in self._differences_of_table(name)]
        read = self._find_diverged_tables_in_sql(found.text, found.sql_mode)
        read = [trace for trace in read if not any(trace is own for own in written)]
        for name in found.tables:
            for trace in self._differences_of_table(name):
                self._record_dependence(_classify_statement_dependency(trace, found), found.kind, name, trace)
                trace.has_untracked_differences |= bool(trace.changed_rows)
            for trace in read:
                needs = trace.has_other_definition or found.kind == CHANGE_KIND_DDL
                self._record_dependence(
                    DependencyCertainty.DEPENDENT if needs else DependencyCertainty.DOUBTFUL, found.kind, name, trace
                )
        # If this statement renames or copies from a table that skipped transactions have changed, mark its target
        # tables as differing between the source and the restored server too.
        for trace in (*read, *(written if found.kind == CHANGE_KIND_DDL else ())):
            for name in found.tables:
                if self._traces.get(name) is not trace:
                    other = self._get_or_add_difference(name, trace.causing_skipped_gtids)
                    other.has_untracked_differences = True
                    other.has_other_definition |= trace.has_other_definition

    def _track_row_preserving_ddl(self, found: ParsedBinlogStatement) -> bool:
        """Return whether a later DDL statement is a harmless ALTER, RENAME, index or trigger change, which keeps the
        rows of all tables that differ from the source's. If so, update the tracked tables' names and columns.
        """
        names = [name for name in self._traces if found.may_change_table(name)]
        is_migration = found.verb in {"ALTER", "RENAME"} or found.object_kind in {"INDEX", "TRIGGER"}
        if not (names and is_migration) or ANY_TABLE in self._traces:
            return False
        alteration = analyze_ddl_effects(found)
        numbers = any(
            it.new_definition and it.new_definition.is_auto_increment and not it.old_name for it in alteration.columns
        )
        if alteration.row_change_reason or alteration.reorganizes_list_partitions or numbers:
            return False
        history, moves = (TableHistory(ignores_case=True), dict[QualifiedTableName, QualifiedTableName]())
        history.add_ddl_statement(found)
        arrivals = [QualifiedTableName(new.schema_name, new.table) for _, new in found.table_renames]
        for name in names:
            if self._traces[name].was_renamed_away:
                continue
            new = history.get_table_name_at(name, 0, 1)
            if self._traces[name].has_other_definition or new is None or any(map(name.may_be_same_table, arrivals)):
                # Do not treat this DDL as harmless if the table was dropped, replaced, or redefined by skipped DDL. A
                # replacement table, as from an online schema change, contains the skipped transactions' changes.
                return False
            moves[name] = next(filter(new.may_be_same_table, (name, *names, *arrivals)), new)
        if any(any(map(name.may_be_same_table, arrivals)) for name in set(names) - set(moves.values())):
            return False
        if not found.is_uncommitted_alter:
            self._rename_tracked_tables(moves, alteration)
        return True

    def _rename_tracked_tables(
        self, moves: dict[QualifiedTableName, QualifiedTableName], alteration: DdlTableEffects
    ) -> None:
        """After a RENAME or ALTER TABLE that keeps all rows, update the tracking of tables changed by skipped
        transactions. `moves` maps old to new table names, and `alteration` has the column changes.
        """
        for kind, name in list(self.left_out_changes):
            self.left_out_changes[kind, moves.get(name, name)] = None
        traces = {new: self._traces[name] for name, new in moves.items()}
        for name in moves.keys() - traces.keys():
            self._get_or_add_difference(name, self._traces.pop(name).causing_skipped_gtids).was_renamed_away = True
        for trace in traces.values():
            trace.changed_rows.record_alter_table(alteration)
            trace.deleted_rows.record_alter_table(alteration)
        self._traces.update(traces)
        self._by_name.clear()

    def _record_possible_indirect_writes(self, found: ParsedBinlogStatement, *, is_whole: bool) -> None:
        """For an SQL statement that the recovery skips, record the tables that it writes or reads.
        Any of them may be a view or have triggers, through which the statement changed further tables. If the statement
        calls a function or cannot be analyzed, any table may be affected.
        """
        reach = find_referenced_objects(found)
        for name in (*(found.tables if found.kind != CHANGE_KIND_DDL else ()), *reach.tables_read):
            self.left_out_changes[INDIRECT_STATEMENT_KIND, name] = None
        if not found.tables or reach.possible_stored_functions or reach.is_incomplete or not is_whole:
            self.left_out_changes[INDIRECT_STATEMENT_KIND, ANY_TABLE] = None

    def _trace_stored_program_call(self) -> None:
        """Mark a transaction that calls a stored program as possibly depending on every table that skipped transactions
        have changed. The restored server runs the program again, and its reads and writes are unknown.
        """
        for name, trace in self._traces.items():
            self._record_dependence(
                _classify_dml_statement_dependency(trace, CHANGE_KIND_UPDATE), CHANGE_KIND_UPDATE, name, trace
            )
            trace.has_untracked_differences |= bool(trace.changed_rows)

    def _record_skipped_statement(self, name: QualifiedTableName, statement: ParsedBinlogStatement) -> None:
        kind = statement.kind
        self.left_out_changes[kind, name] = None
        trace = self._get_or_add_difference(name)
        if statement.effect is StatementEffect.EMPTIES:
            trace.has_skipped_truncate = True
        elif kind == CHANGE_KIND_DDL:
            trace.has_other_definition = True
        elif kind != CHANGE_KIND_DELETE:
            trace.has_untracked_differences = True

    def _find_diverged_tables_in_sql(self, text: str, sql_mode: int = 0) -> list[_TableDifference]:
        """Find the tables that the SQL statement `text` seems to read and that skipped transactions have changed, and
        return how each differs from the source's. Tables are matched by name only, ignoring the schema.
        """
        names = {table.name.casefold() for table in self._traces if table.name != ALL_TABLES}
        names = select_tables_read_by_statement(names, text, sql_mode=sql_mode)
        return [trace for table, trace in self._traces.items() if table.name.casefold() in names]


class TransitiveDependencyTracer(DependencyTracer):
    """Finds the transactions that depend on a recovery's skipped transactions directly or indirectly, by treating each
    dependent transaction as skipped too.

    It can miss dependents if it receives only part of a transaction, or if a transaction is too large to buffer.
    """

    def __init__(self, only: TablePatterns | None = None) -> None:
        super().__init__(only)
        self._held: list[tuple[bytes, bool]] = []
        self._held_bytes = 0

    def begin_transaction(self, *, left_out: str = "") -> TransactionDependency:
        self._held, self._held_bytes = [], 0
        return super().begin_transaction(left_out=left_out)

    def trace_event(self, event: bytes, *, is_whole: bool = True) -> None:
        super().trace_event(event, is_whole=is_whole)
        if self._left_out:
            return
        self._held_bytes += len(event)
        if self._held_bytes <= _BUFFERED_BYTES_MAX:
            self._held.append((event, is_whole))
        if self._finding.certainty is DependencyCertainty.DEPENDENT:
            super().begin_transaction(left_out=MANY_GTIDS_PLACEHOLDER)
            for held, was_whole in self._held:
                super().trace_event(held, is_whole=was_whole)


def _classify_statement_dependency(trace: _TableDifference, found: ParsedBinlogStatement) -> DependencyCertainty:
    if trace.was_renamed_away and not found.table_renames:
        may_be_copy = (found.verb, found.object_kind) == ("CREATE", "TABLE")
        return DependencyCertainty.DOUBTFUL if may_be_copy else DependencyCertainty.NONE
    return _classify_dml_statement_dependency(trace, found.kind)


def _classify_dml_statement_dependency(trace: _TableDifference, kind: str) -> DependencyCertainty:
    """Decide whether a later write that is logged as an SQL statement depends on the skipped transactions that changed
    its table.

    The restored server runs the statement on its own rows, so the statement cannot bring skipped values back, but its
    result may differ. It is certainly dependent only if it is DDL or the table's definition differs.
    """
    if trace.has_other_definition or kind == CHANGE_KIND_DDL:
        return DependencyCertainty.DEPENDENT
    return DependencyCertainty.DOUBTFUL if kind != INSERT or trace.has_skipped_truncate else DependencyCertainty.NONE
