"""Finds where transactions start and end in a stream of events.

From MySQL 8.0.2 on, the GTID event contains the transaction's length, which is checked against the following events.
For older servers the rules are those of MySQL's `Transaction_boundary_parser` (sql/rpl_trx_boundary_parser.cc): a
transaction goes from BEGIN or XA START to XID, COMMIT, ROLLBACK or XA PREPARE. Any other statement, with the INTVAR,
RAND and USER_VAR events before it, is a complete transaction. MariaDB's GTID event also replaces BEGIN, unless it
announces a single statement.

`split_transactions_by_length` and `split_transactions_by_rules` handle many events at once with numpy.
`TransactionBoundaryParser` handles single events, for streams without GTID events.
"""

from dataclasses import dataclass
from enum import IntEnum
from typing import Final, TypeAlias

import numpy as np
from numpy.typing import NDArray

from kingbus.mysql.binlog.errors import InconsistentTransactionError
from kingbus.mysql.binlog.event_types import FILE_EVENT_TYPES, TRANSACTION_START_TYPES, EventType

EventCodeArray: TypeAlias = NDArray[np.uint8]
IndexArray: TypeAlias = NDArray[np.int64]


class EventBoundaryRole(IntEnum):
    """The role of a binlog event in delimiting transactions, such as BEGIN or END. The names follow MySQL's
    `Transaction_boundary_parser`.
    """

    FILE = 0
    """An event that belongs to the file itself, such as ROTATE, and is never inside a transaction."""
    GTID = 1
    BEGIN = 2
    END = 3
    END_XA = 4
    PRE_STATEMENT = 5
    STATEMENT = 6
    INCIDENT = 7
    IGNORE = 8
    """An event that is allowed anywhere and does not affect transaction boundaries."""
    GTID_BEGIN = 9
    """A MariaDB GTID event that also starts the transaction, so that no BEGIN event follows."""


_BOUNDARY_ROLE_BY_EVENT_TYPE: Final = {
    **dict.fromkeys(FILE_EVENT_TYPES, EventBoundaryRole.FILE),
    **dict.fromkeys(TRANSACTION_START_TYPES, EventBoundaryRole.GTID),
    EventType.ANNOTATE_ROWS: EventBoundaryRole.PRE_STATEMENT,
    EventType.XID: EventBoundaryRole.END,
    EventType.XA_PREPARE: EventBoundaryRole.END,
    EventType.INTVAR: EventBoundaryRole.PRE_STATEMENT,
    EventType.RAND: EventBoundaryRole.PRE_STATEMENT,
    EventType.USER_VAR: EventBoundaryRole.PRE_STATEMENT,
    EventType.INCIDENT: EventBoundaryRole.INCIDENT,
    EventType.IGNORABLE: EventBoundaryRole.IGNORE,
    EventType.TRANSACTION_CONTEXT: EventBoundaryRole.IGNORE,
    EventType.HEARTBEAT: EventBoundaryRole.IGNORE,
    EventType.HEARTBEAT_V2: EventBoundaryRole.IGNORE,
}

EVENT_CLASS_BY_TYPE_CODE: Final[EventCodeArray] = np.full(256, EventBoundaryRole.IGNORE, dtype=np.uint8)
"""A lookup table from a binlog event's type code to its role in delimiting transactions (`EventBoundaryRole`). Callers
refine the role of a QUERY from its statement, and of a MariaDB GTID from its flags.

Unknown types from newer servers are allowed anywhere. If such a type starts transactions, the following events appear
to be outside any transaction, which is an error.
"""
EVENT_CLASS_BY_TYPE_CODE[list(EventType)] = EventBoundaryRole.STATEMENT
for _type, _class in _BOUNDARY_ROLE_BY_EVENT_TYPE.items():
    EVENT_CLASS_BY_TYPE_CODE[_type] = _class
EVENT_CLASS_BY_TYPE_CODE.setflags(write=False)


def _make_event_role_lookup_table(*classes: EventBoundaryRole) -> NDArray[np.bool_]:
    table = np.zeros(256, dtype=np.bool_)
    table[list(classes)] = True
    return table


_DECIDES_TRANSACTION_KIND_LOOKUP: Final = _make_event_role_lookup_table(
    EventBoundaryRole.BEGIN,
    EventBoundaryRole.END,
    EventBoundaryRole.END_XA,
    EventBoundaryRole.STATEMENT,
    EventBoundaryRole.INCIDENT,
    EventBoundaryRole.GTID_BEGIN,
)
_IS_GTID_EVENT_LOOKUP: Final = _make_event_role_lookup_table(EventBoundaryRole.GTID, EventBoundaryRole.GTID_BEGIN)
_IS_BEGIN_EVENT_LOOKUP: Final = _make_event_role_lookup_table(EventBoundaryRole.BEGIN, EventBoundaryRole.GTID_BEGIN)
_IS_END_EVENT_LOOKUP: Final = _make_event_role_lookup_table(EventBoundaryRole.END, EventBoundaryRole.END_XA)
_ALLOWED_OUTSIDE_TRANSACTION: Final = _make_event_role_lookup_table(
    EventBoundaryRole.FILE, EventBoundaryRole.INCIDENT, EventBoundaryRole.IGNORE
)
_FORBIDDEN_IN_TRANSACTION: Final = _make_event_role_lookup_table(
    EventBoundaryRole.FILE, EventBoundaryRole.GTID, EventBoundaryRole.GTID_BEGIN
)


BOUNDARY_QUERY_PREFIX_BYTES: Final = 16
"""How many leading bytes of a QUERY event's SQL text are needed to tell whether the statement begins or ends a
transaction.
"""


def classify_query_boundary_role(text: bytes) -> EventBoundaryRole:
    """Return a QUERY event's role in a transaction, such as BEGIN or END, from its statement. The first
    `BOUNDARY_QUERY_PREFIX_BYTES` bytes of the statement are enough.
    """
    if text.startswith((b"BEGIN", b"XA START")):
        return EventBoundaryRole.BEGIN
    if text.startswith(b"COMMIT"):
        return EventBoundaryRole.END
    head = text[:BOUNDARY_QUERY_PREFIX_BYTES].upper()
    if head.startswith(b"ROLLBACK") and not head.startswith(b"ROLLBACK TO "):
        return EventBoundaryRole.END
    if head.startswith(b"XA ROLLBACK"):
        return EventBoundaryRole.END_XA
    return EventBoundaryRole.STATEMENT


class TransactionPhase(IntEnum):
    """Whether the binlog parser has already seen the BEGIN of the transaction that it is reading."""

    BEFORE_STATEMENT = 0
    """The parser has read the transaction's GTID event, or an event that precedes a statement (such as INTVAR), but no
    BEGIN.
    """
    INSIDE = 1
    """The parser has read the transaction's BEGIN, and waits for its COMMIT or other final event."""


@dataclass(slots=True, kw_only=True)
class OpenTransaction:
    """The parser's state for a transaction whose first events have been read, but whose last event has not
    arrived yet.
    """

    stop: int = 0
    """The transaction's end position according to its GTID event; 0 if unknown."""
    phase: TransactionPhase = TransactionPhase.BEFORE_STATEMENT


@dataclass(slots=True, kw_only=True)
class TransactionBoundaries:
    """The event indexes at which transactions start and end within a sequence of binlog events.

    `starts[i]` is the first event of the i-th transaction that starts in the sequence, and `stops[i]` is the event
    after its last event. The last transaction has no stop if it continues after the sequence.
    `earlier_transaction_stop` is the stop of the transaction that was already open before the sequence; it is -1 if
    none was open or that transaction still continues.
    """

    starts: IndexArray
    stops: IndexArray
    earlier_transaction_stop: int
    open: OpenTransaction | None

    @property
    def visible(self) -> int | None:
        """The number of binlog events before the unfinished last transaction; only these events may be sent to
        replicas. None if no transaction is unfinished.
        """
        if self.open is None:
            return None
        return int(self.starts[-1]) if len(self.starts) > len(self.stops) else 0


class EventOutsideTransactionError(InconsistentTransactionError):
    """A binlog event that must be part of a transaction, such as a row event, appeared between transactions. `event` is
    the event's index in the parsed sequence.
    """

    def __init__(self, event: int, *, behind_transaction: bool) -> None:
        super().__init__("a binlog event that belongs in a transaction appeared between transactions")
        self.event = event
        self.behind_transaction = behind_transaction


def split_transactions_by_length(
    codes: EventCodeArray, ends: IndexArray, lengths: IndexArray, *, position: int, carried: OpenTransaction | None
) -> TransactionBoundaries:
    """Find the transaction boundaries in a sequence of binlog events, using the transaction length in each GTID event
    (MySQL 8.0.2 and later).

    `codes` has each event's `EventBoundaryRole`, `ends` has each event's end position, and `position` is where the
    first event starts. `lengths` has one element per GTID event. Raises InconsistentTransactionError if the lengths do
    not match the events.
    """
    starts = np.flatnonzero(_IS_GTID_EVENT_LOOKUP[codes])
    begins = np.where(starts > 0, ends[starts - 1], position) if len(starts) else starts
    stop_positions = begins + lengths
    if carried is not None:
        stop_positions = np.concatenate(([carried.stop], stop_positions))
    end = int(ends[-1])
    closed = int(np.searchsorted(stop_positions, end, side="right"))
    is_in_order = bool((stop_positions[:-1] < stop_positions[1:]).all())
    if not is_in_order or closed < len(stop_positions) - 1:
        raise InconsistentTransactionError(
            "a transaction starts before the end that the previous one's GTID event gives"
        )
    stops = np.searchsorted(ends, stop_positions[:closed]) + 1
    if not np.array_equal(ends[stops - 1], stop_positions[:closed]):
        raise InconsistentTransactionError(
            f"the length in a GTID event puts the end of a transaction before position {end} inside an event"
        )
    open_after = None
    if closed < len(stop_positions):
        open_after = OpenTransaction(stop=int(stop_positions[-1]))
    return _validate_transaction_boundaries(codes, starts, stops, carried=carried, open_after=open_after)


def split_transactions_by_rules(codes: EventCodeArray, *, carried: OpenTransaction | None) -> TransactionBoundaries:
    """Find the transaction boundaries in a sequence of binlog events from markers such as BEGIN, COMMIT and XID. This
    is for servers whose GTID events carry no transaction length.

    Raises InconsistentTransactionError if the events do not form valid transactions.
    """
    size = len(codes)
    starts = np.flatnonzero(_IS_GTID_EVENT_LOOKUP[codes])
    # For each transaction, find the first BEGIN or statement event, which shows whether the transaction is a single
    # statement or runs until COMMIT. The search starts after a MySQL GTID event, but at a MariaDB GTID event that
    # replaces BEGIN.
    begins = starts + (codes[starts] == EventBoundaryRole.GTID)
    if carried is not None:
        begins = np.concatenate(([0], begins))
    deciders = np.append(np.flatnonzero(_DECIDES_TRANSACTION_KIND_LOOKUP[codes]), size)
    ends = np.append(np.flatnonzero(_IS_END_EVENT_LOOKUP[codes]), size)
    deciding = deciders[np.searchsorted(deciders, begins)]
    is_begun = _IS_BEGIN_EVENT_LOOKUP[np.append(codes, np.uint8(EventBoundaryRole.FILE))[deciding]]
    search = np.where(is_begun, deciding + 1, deciding)
    if carried is not None and carried.phase is TransactionPhase.INSIDE:
        search[0] = 0
        is_begun[0] = True
    by_end = ends[np.searchsorted(ends, np.minimum(search, size))]
    stops = np.where(is_begun, by_end, deciding) + 1
    closed = int(np.count_nonzero(stops <= size))
    if closed < len(stops) - 1 or (closed < len(stops) and stops[-1] <= size):
        raise InconsistentTransactionError("a transaction starts inside another one")
    open_after = None
    if closed < len(stops):
        inside = bool(is_begun[-1])
        open_after = OpenTransaction(phase=TransactionPhase.INSIDE if inside else TransactionPhase.BEFORE_STATEMENT)
    return _validate_transaction_boundaries(codes, starts, stops[:closed], carried=carried, open_after=open_after)


def _validate_transaction_boundaries(
    codes: EventCodeArray,
    starts: IndexArray,
    stops: IndexArray,
    *,
    carried: OpenTransaction | None,
    open_after: OpenTransaction | None,
) -> TransactionBoundaries:
    """Check the computed transaction boundaries, and return them. Raises InconsistentTransactionError if transactions
    overlap or a binlog event is misplaced, such as a row event between transactions or a ROTATE inside a transaction.
    """
    size = len(codes)
    depth = np.zeros(size + 1, dtype=np.int8)
    # numpy's `+=` counts a repeated index only once. That is safe here, because no two transactions start at the same
    # event.
    depth[starts] += 1
    np.subtract.at(depth, stops, 1)
    depth[0] += carried is not None
    np.cumsum(depth, out=depth)
    if depth.min() < 0 or depth.max() > 1:
        raise InconsistentTransactionError("a transaction starts inside another one")
    inside = depth[:-1].astype(np.bool_)
    never = _FORBIDDEN_IN_TRANSACTION[codes]
    never[starts] = False
    if (never & inside).any():
        raise InconsistentTransactionError("a transaction continues after the event that ends it")
    outside = ~inside & ~_ALLOWED_OUTSIDE_TRANSACTION[codes]
    if outside.any():
        event = int(outside.argmax())
        raise EventOutsideTransactionError(event, behind_transaction=event > 0 and bool(inside[event - 1]))
    carried_stop = -1
    if carried is not None and len(stops):
        carried_stop, stops = int(stops[0]), stops[1:]
    return TransactionBoundaries(starts=starts, stops=stops, earlier_transaction_stop=carried_stop, open=open_after)


class TransactionBoundaryParser:
    """Finds transaction boundaries event by event, even in a stream without GTID events."""

    __slots__ = ("phase",)

    def __init__(self, carried: OpenTransaction | None = None) -> None:
        self.phase: TransactionPhase | None = None if carried is None else carried.phase

    def feed(self, code: int) -> tuple[bool, bool]:
        """Take the `EventBoundaryRole` of the next binlog event, and return (the event starts a transaction, the event
        ends a transaction).

        Raises InconsistentTransactionError if the event is not allowed here, such as a GTID event inside a transaction.
        """
        before = self.phase
        match code:
            case EventBoundaryRole.IGNORE:
                return False, False
            case EventBoundaryRole.FILE:
                if before is not None:
                    raise InconsistentTransactionError("a transaction continues after the event that ends it")
                return False, False
            case EventBoundaryRole.GTID | EventBoundaryRole.GTID_BEGIN:
                if before is not None:
                    raise InconsistentTransactionError("a transaction starts inside another one")
                is_begun = code == EventBoundaryRole.GTID_BEGIN
                self.phase = TransactionPhase.INSIDE if is_begun else TransactionPhase.BEFORE_STATEMENT
                return True, False
            case EventBoundaryRole.BEGIN:
                self.phase = TransactionPhase.INSIDE
                return before is None, False
            case EventBoundaryRole.PRE_STATEMENT:
                if before is None:
                    self.phase = TransactionPhase.BEFORE_STATEMENT
                return before is None, False
            case EventBoundaryRole.INCIDENT if before is None:
                return False, False
            case EventBoundaryRole.STATEMENT | EventBoundaryRole.INCIDENT if before is TransactionPhase.INSIDE:
                return False, False
            case _:
                self.phase = None
                return before is None, True


def find_boundaries_event_by_event(codes: EventCodeArray, *, carried: OpenTransaction | None) -> TransactionBoundaries:
    """Find the transaction boundaries in a sequence of binlog events by examining each event in turn. Unlike the faster
    `split_transactions_by_rules`, this also works for transactions without a GTID event.

    Raises InconsistentTransactionError.
    """
    parser = TransactionBoundaryParser(carried)
    starts: list[int] = []
    stops: list[int] = []
    for at, code in enumerate(codes.tolist()):
        begins, ended = parser.feed(code)
        if begins:
            starts.append(at)
        if ended:
            stops.append(at + 1)
    carried_stop = -1
    if carried is not None and stops and (not starts or stops[0] <= starts[0]):
        carried_stop = stops.pop(0)
    phase = parser.phase
    return TransactionBoundaries(
        starts=np.array(starts, dtype=np.int64),
        stops=np.array(stops, dtype=np.int64),
        earlier_transaction_stop=carried_stop,
        open=None if phase is None else OpenTransaction(phase=phase),
    )
