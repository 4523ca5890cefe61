"""Decides which later transactions depend on some that are left out. Pure; events go in, in order.

A row event has whole rows, and a server finds a row by its key and writes all of it. So a later
change of a row brings back what a transaction before it wrote there. Such a change is known by its
before image, which equals the other's after image; no key has to be known. Where images cannot be
compared, every change of the table counts. A migration that keeps rows depends on none of them.

Must not know where events come from, or what follows from a dependence.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Final

from kingbus.binlog.errors import MalformedEventError
from kingbus.binlog.event_types import EventType
from kingbus.binlog.events import table_id
from kingbus.inputs.table_patterns import TablePatterns
from kingbus.recovery.changed_rows import ChangedRows, Event, Room
from kingbus.rows.layout import ROW_EVENTS
from kingbus.rows.row_counts import TableRows
from kingbus.search.descriptions import TEXTS, Tables, rows_query_of
from kingbus.statements.alterations import Alteration, alteration_of
from kingbus.statements.history import TableHistory
from kingbus.statements.parser import Effect
from kingbus.statements.reach import reach_of
from kingbus.statements.statement import (
    ALL_TABLES,
    DDL,
    DELETE,
    INSERT,
    QUERIES,
    UPDATE,
    Statement,
    Table,
    read_among,
    statement_of,
)

ROWS_MAX: Final = 1_000_000
"""The most rows that are tracked individually, in about 70 MB. Beyond that, every row of their
table counts."""
_HELD_BYTES_MAX: Final = 32 << 20

STATEMENT: Final = "statement"
"""A kind in `Tracer.left_out_changes`, for tables of statements that may change others too."""
ANY: Final = Table(ALL_TABLES, ALL_TABLES)
ONE_OF_MANY: Final = "*"
"""Stands for GTIDs in `causes`, which each later transaction would otherwise get a copy of."""


class Dependence(IntEnum):
    NONE = 0
    DOUBTFUL = 1
    """It is applied to other data than at the source, and may have another result."""
    DEPENDENT = 2
    """It brings back what is left out, or needs it."""


@dataclass(slots=True, kw_only=True)
class Dependency:
    """How one transaction depends on those that are left out; `causes` are their GTIDs."""

    dependence: Dependence = Dependence.NONE
    kind: str = ""
    tables: dict[Table, None] = field(default_factory=dict)
    causes: set[str] = field(default_factory=set)


@dataclass(slots=True, kw_only=True)
class _Trace:
    """How a table differs from the source's."""

    causes: set[str] = field(default_factory=set)
    is_reshaped: bool = False
    """Its definition or its name differs."""
    is_emptied: bool = False
    """The source has truncated it, and counts AUTO_INCREMENT from the start."""
    is_blurred: bool = False
    """Any row may have other values."""
    is_vacated: bool = False
    """The table was renamed. Another one that gets this name may be a copy of it."""
    changed: ChangedRows
    """The rows that the source has updated or inserted."""
    removed: ChangedRows
    """The rows that the source has deleted."""


class Tracer:
    """Traces the effects of left-out transactions through later ones.

    Call `begin` for each transaction, and then `take` for its events.

    Transactions that concern none of `tables` may be passed over, unless they are left out. With
    `only`, later changes of other tables are not applied, and so depend on nothing.
    """

    def __init__(self, only: TablePatterns | None = None) -> None:
        self._only = only
        self.left_out_changes: dict[tuple[str, Table], None] = {}
        """The kinds and tables of what is left out, also by their later names."""
        self._traces: dict[Table, _Trace] = {}
        self._by_name: dict[Table, list[_Trace]] = {}
        self._known = Tables()
        self._maps: dict[int, TableRows] = {}
        self._room = Room(ROWS_MAX)
        self._left_out = ""
        self._read: list[_Trace] = []  # by the statement whose rows follow
        self._finding = Dependency()

    @property
    def tables(self) -> list[Table]:
        """The tables that differ from the source's; the list only grows."""
        return list(self._traces)

    def begin(self, *, left_out: str = "") -> Dependency:
        """Begin a transaction and return its finding, which `take` fills in.

        `left_out` is its GTID if it is left out.
        """
        self._left_out, self._finding, self._read = left_out, Dependency(), []
        self._maps.clear()
        return self._finding

    def take(self, event: bytes, *, is_whole: bool = True) -> None:
        """The next event, without its checksum; of a very large one, the beginning."""
        type_ = event[4]
        try:
            if type_ == EventType.TABLE_MAP:
                self._maps[table_id(event)] = self._known.of(event)
            elif type_ in ROW_EVENTS and (table := self._maps.get(table_id(event))) is not None:
                self._rows(table, event, is_whole=is_whole)
            elif type_ in QUERIES:
                self._statement(statement_of(event), is_whole=is_whole)
            elif type_ in TEXTS:
                self._read = self._read_by(rows_query_of(event))
        except MalformedEventError:
            self.take_unreadable()

    def take_unreadable(self) -> None:
        """Note an event that cannot be read, and assume that it may have done anything."""
        if self._left_out:
            self._trace_of(ANY).is_reshaped = True
        for name, trace in self._traces.items():
            self._note(Dependence.DEPENDENT, "", name, trace)

    # -- traces -------------------------------------------------------------------------------

    def _traces_of(self, name: Table) -> list[_Trace]:
        found = self._by_name.get(name)
        if found is None:
            found = self._by_name[name] = [
                trace
                for table, trace in self._traces.items()
                if table.schema == ALL_TABLES or table.meets(name)
            ]
        return found

    def _trace_of(self, name: Table, causes: Iterable[str] = ()) -> _Trace:
        if name not in self._traces:
            self._traces[name] = _Trace(
                changed=ChangedRows(self._room), removed=ChangedRows(self._room)
            )
            self._by_name.clear()
        trace = self._traces[name]
        trace.is_vacated = False
        trace.causes.update(filter(None, (self._left_out, *causes)))
        return trace

    def _note(self, dependence: Dependence, kind: str, name: Table, trace: _Trace) -> None:
        finding = self._finding
        if self._left_out or not dependence or not self._is_applied(name):
            return
        if dependence > finding.dependence:
            finding.dependence, finding.kind = dependence, kind
        finding.tables[name] = None
        finding.causes |= trace.causes

    def _is_applied(self, name: Table) -> bool:
        if self._only is None or name == ANY:
            return True
        if name.name == ALL_TABLES:
            return self._only.has_any_of(name.schema)
        return self._only.matches(name.schema, name.name)

    # -- rows ---------------------------------------------------------------------------------

    def _rows(self, table: TableRows, event: bytes, *, is_whole: bool) -> None:
        name, kind = Table(table.schema, table.name), ROW_EVENTS[event[4]]

        def images() -> Event | None:
            return Event(table, event, table.images(event)) if is_whole else None

        if self._left_out:
            self.left_out_changes[kind, name] = None
            self._leave_out_rows(self._trace_of(name), kind, images())
            return
        traces = self._traces_of(name)
        for trace in traces:
            is_asked = trace.removed if kind == INSERT else trace.changed and not trace.is_blurred
            found = self._judge_rows(trace, kind, images() if is_asked else None)
            self._note(found, kind, name, trace)
        for trace in self._read:
            if not any(trace is own for own in traces):  # computed from what the source had
                self._note(Dependence.DOUBTFUL, kind, name, trace)

    def _leave_out_rows(self, trace: _Trace, kind: str, event: Event | None) -> None:
        rows = trace.removed if kind == DELETE else trace.changed
        is_kept = event is not None and rows.add(event, range(len(event.images.found_by)))
        trace.is_blurred |= kind != DELETE and not is_kept

    def _judge_rows(self, trace: _Trace, kind: str, event: Event | None) -> Dependence:
        otherwise = Dependence.DOUBTFUL if trace.is_emptied else Dependence.NONE
        if trace.is_reshaped:
            return Dependence.DEPENDENT
        if kind == INSERT:
            # Another row with the same key stops the server, so only the same row can go unnoticed.
            is_back = event is not None and trace.removed.found_by(event)
            return Dependence.DEPENDENT if is_back else otherwise
        found = None if event is None else trace.changed.found_by(event)
        trace.is_blurred |= bool(trace.changed) and found is None
        if trace.is_blurred:
            return Dependence.DEPENDENT
        if event is None or not found:
            return otherwise
        if kind == UPDATE:
            # One event may change a row twice, as INSERT ... ON DUPLICATE KEY UPDATE does.
            places = []
            for place, after in enumerate(event.images.afterwards or ()):
                if event.images.found_by[place] in found:
                    found.add(after)
                    places.append(place)
            trace.is_blurred |= not trace.changed.add(event, places)
        return Dependence.DEPENDENT

    # -- statements ---------------------------------------------------------------------------

    def _statement(self, found: Statement, *, is_whole: bool) -> None:
        self._read = []
        if found.effect in {Effect.NONE, Effect.ADMINISTERS}:
            return
        if found.is_unreadable:
            self.take_unreadable()
        if self._left_out:
            self._note_untraced(found, is_whole=is_whole)
            for name in found.tables:
                self._leave_out_statement(name, found)
            return
        if found.effect is Effect.CALLS:
            self._call()
            return
        if found.kind == DDL and is_whole and self._migrate(found):
            return
        written = [trace for name in found.tables for trace in self._traces_of(name)]
        read = self._read_by(found.text, found.sql_mode)
        read = [trace for trace in read if not any(trace is own for own in written)]
        for name in found.tables:
            for trace in self._traces_of(name):
                self._note(_judge_statement(trace, found), found.kind, name, trace)
                trace.is_blurred |= bool(trace.changed)
            for trace in read:
                needs = trace.is_reshaped or found.kind == DDL
                self._note(
                    Dependence.DEPENDENT if needs else Dependence.DOUBTFUL, found.kind, name, trace
                )
        # Through RENAME or a copy, other tables differ too.
        for trace in (*read, *(written if found.kind == DDL else ())):
            for name in found.tables:
                if self._traces.get(name) is not trace:
                    other = self._trace_of(name, trace.causes)
                    other.is_blurred = True
                    other.is_reshaped |= trace.is_reshaped

    def _migrate(self, found: Statement) -> bool:
        """Follow DDL if it keeps the rows of all tables that differ; returns whether it does."""
        names = [name for name in self._traces if found.may_name(name)]
        is_migration = found.verb in {"ALTER", "RENAME"} or found.object in {"INDEX", "TRIGGER"}
        if not (names and is_migration) or ANY in self._traces:
            return False
        alteration = alteration_of(found)
        numbers = any(it.spec and it.spec.is_numbered and not it.old for it in alteration.columns)
        if alteration.doubt or alteration.reorganizes or numbers:
            return False
        history, moves = TableHistory(ignores_case=True), dict[Table, Table]()
        history.add(found)
        arrivals = [Table(new.db, new.table) for _, new in found.renames]
        for name in names:
            if self._traces[name].is_vacated:
                continue
            new = history.name_at(name, 0, 1)
            if self._traces[name].is_reshaped or new is None or any(map(name.meets, arrivals)):
                return False  # the copy of an online schema change has the rows of the source
            moves[name] = next(filter(new.meets, (name, *names, *arrivals)), new)
        if any(any(map(name.meets, arrivals)) for name in set(names) - set(moves.values())):
            return False
        if not found.is_unfinished:
            self._move(moves, alteration)
        return True

    def _move(self, moves: dict[Table, Table], alteration: Alteration) -> None:
        """Give tables their names and columns after a migration."""
        for kind, name in list(self.left_out_changes):
            self.left_out_changes[kind, moves.get(name, name)] = None
        traces = {new: self._traces[name] for name, new in moves.items()}
        for name in moves.keys() - traces.keys():
            self._trace_of(name, self._traces.pop(name).causes).is_vacated = True
        for trace in traces.values():
            trace.changed.alter(alteration)
            trace.removed.alter(alteration)
        self._traces.update(traces)
        self._by_name.clear()

    def _note_untraced(self, found: Statement, *, is_whole: bool) -> None:
        """Note through what a statement that is left out may have changed other tables."""
        reach = reach_of(found)
        for name in (*(found.tables if found.kind != DDL else ()), *reach.sources):
            self.left_out_changes[STATEMENT, name] = None
        if not found.tables or reach.functions or reach.is_unknown or not is_whole:
            self.left_out_changes[STATEMENT, ANY] = None

    def _call(self) -> None:
        """Note a stored program that runs again, and may read and write any table that differs."""
        for name, trace in self._traces.items():
            self._note(_judge_write(trace, UPDATE), UPDATE, name, trace)
            trace.is_blurred |= bool(trace.changed)

    def _leave_out_statement(self, name: Table, statement: Statement) -> None:
        kind = statement.kind
        self.left_out_changes[kind, name] = None
        trace = self._trace_of(name)
        if statement.effect is Effect.EMPTIES:
            trace.is_emptied = True
        elif kind == DDL:
            trace.is_reshaped = True
        elif kind != DELETE:
            trace.is_blurred = True

    def _read_by(self, text: str, sql_mode: int = 0) -> list[_Trace]:
        """The traces of tables that a statement seems to read, in whatever schema."""
        names = {table.name.casefold() for table in self._traces if table.name != ALL_TABLES}
        names = read_among(names, text, sql_mode=sql_mode)
        return [trace for table, trace in self._traces.items() if table.name.casefold() in names]


class ChainTracer(Tracer):
    """Leaves out each dependent transaction too, and so finds those that depend on it in turn.

    It misses some if it got only part of a transaction, or could not hold all of it.
    """

    def __init__(self, only: TablePatterns | None = None) -> None:
        super().__init__(only)
        self._held: list[tuple[bytes, bool]] = []
        self._held_bytes = 0

    def begin(self, *, left_out: str = "") -> Dependency:
        self._held, self._held_bytes = [], 0
        return super().begin(left_out=left_out)

    def take(self, event: bytes, *, is_whole: bool = True) -> None:
        super().take(event, is_whole=is_whole)
        if self._left_out:
            return
        self._held_bytes += len(event)
        if self._held_bytes <= _HELD_BYTES_MAX:
            self._held.append((event, is_whole))
        if self._finding.dependence is Dependence.DEPENDENT:
            super().begin(left_out=ONE_OF_MANY)
            for held, was_whole in self._held:
                super().take(held, is_whole=was_whole)


def _judge_statement(trace: _Trace, found: Statement) -> Dependence:
    if trace.is_vacated and not found.renames:
        may_be_copy = (found.verb, found.object) == ("CREATE", "TABLE")
        return Dependence.DOUBTFUL if may_be_copy else Dependence.NONE
    return _judge_write(trace, found.kind)


def _judge_write(trace: _Trace, kind: str) -> Dependence:
    """How a change that is logged as a statement depends on what is left out.

    The server runs a statement again, so it does not carry any rows of the source.
    """
    if trace.is_reshaped or kind == DDL:
        return Dependence.DEPENDENT
    return Dependence.DOUBTFUL if kind != INSERT or trace.is_emptied else Dependence.NONE
