"""Applies the table filter's rules to one event after another. Events have no checksum here.

An event is held back while a later event decides whether it is sent: a GTID and variables wait for
their statement, table maps wait for the first rows that are kept, and those rows wait for the end
of their statement.
"""

from typing import Final

from kingbus.binlog.errors import MalformedEventError
from kingbus.binlog.event_types import EventType, name_of
from kingbus.binlog.events import table_id
from kingbus.binlog.header import EVENT_TYPE_AT, HEADER_BYTES, BytesLike
from kingbus.binlog.mariadb import COMPLETED_XA, STANDALONE, MariaDBGtid, as_begin
from kingbus.binlog.table_map import BODY_AT, TRUNCATED, table_names
from kingbus.filtering import kinds
from kingbus.filtering.kinds import ROWS_FLAGS_AT, STATEMENT_END
from kingbus.filtering.outbox import NeedsGtidsError, Outbox, UnfilterableError, WrongTablesError
from kingbus.filtering.savepoints import NAMES_MAX, Savepoints
from kingbus.filtering.statements import Action, Ruling, StatementFilter
from kingbus.inputs.table_patterns import TablePatterns
from kingbus.statements.query_events import Frame, Query, bare_query, completed_xid, frame_of

HELD_BYTES_MAX: Final = 16 << 20
"""The most bytes of table maps or variables that are held back for one statement."""
SUPPRESS_USE: Final = b"\x08\0"
COMMIT: Final = bare_query(b"COMMIT")
_PREPARED_MAX: Final = 10_000
_XA_START: Final = b"XA START"
_XID_BYTES: Final = 8

_HeldEvent = tuple[bytes, int]
"""An event that the filter holds back, together with the binlog position of its end."""


class NeedsEarlierLogError(Exception):
    """The filter must know the triggers in the earlier log before it can process this event.

    The caller looks them up and passes the event again. Each filter raises this only once.
    """


def is_wanted(patterns: TablePatterns, table_map: BytesLike) -> bool:
    """Return whether the user may see the table of a TABLE_MAP event. Raises UnfilterableError."""
    database, table = map(_name, table_names(table_map)[:2])
    if patterns.matches(database, table):
        return True
    if reason := patterns.case_error(database, table):
        raise WrongTablesError(reason)
    return False


def _name(name: bytes) -> str:
    return name.decode("utf-8", "surrogateescape")


class EventFilter:
    """Adds the events that the user may see to `out`.

    The methods raise UnfilterableError and MalformedEventError.
    """

    def __init__(self, patterns: TablePatterns, out: Outbox) -> None:
        self._patterns = patterns
        self.statements = StatementFilter(patterns)
        # This is true once NeedsEarlierLogError has been raised, which happens only once.
        self._has_asked = False
        self._out = out
        self.is_begun = False
        """Whether the filter is inside a transaction that ends with an event of its own, such as
        XID.
        """
        self.is_empty = False
        """Whether no event of the current transaction was added after its BEGIN."""
        self.emptied: dict[bytes, bool] = {}
        """For each prepared XA transaction, by XID, whether the filter removed all its changes and
        sent it as an ordinary empty transaction.
        """
        self._begin_end = 0
        # The events of an XA transaction are held here from XA START on, until a row event passes
        # the filter.
        self._xa: list[_HeldEvent] | None = None
        self._xid = b""
        self._gtid: _HeldEvent | None = None
        self._context: list[_HeldEvent] = []
        # This says for each table id whether the user may see the table. An id is valid for one
        # statement.
        self._tables: dict[int, bool] = {}
        self._maps: list[_HeldEvent] = []
        self._savepoints = Savepoints()
        self._maps_sent = 0
        self._held_bytes = 0
        self._rows: _HeldEvent | None = None
        self._ended_early = False
        self._payload: range | None = None
        self._payload_log_pos = 0

    @property
    def is_at_rest(self) -> bool:
        """Whether the filter is between two statements, and holds back no event."""
        return not (self._gtid or self._held_bytes or self._xa)

    @property
    def withholds(self) -> bool:
        """Whether the filter still holds back the current transaction's GTID event, so that nothing
        of the transaction has been output.
        """
        return self._gtid is not None

    def note_run(self, *, ends_any: bool, is_begun: bool, is_empty: bool) -> None:
        """Update the state after `row_runs` has filtered whole statements in bulk.

        `ends_any` says that a transaction ended among them.
        """
        self.is_begun, self.is_empty, self._begin_end = is_begun, is_empty, 0
        if ends_any:
            self._savepoints = Savepoints()

    def enter_payload(self, start: int, end: int) -> None:
        """Record that the transaction's remaining events come from the compressed event
        `start`-`end`.
        """
        if self._out.pads:
            raise NeedsGtidsError("it is compressed")
        self._payload, self._payload_log_pos = range(start, end), 0

    def take(self, event: BytesLike, size: int, end: int) -> None:
        """Filter the next event, which has `size` bytes and ends at the position `end`.

        If `event` is only the beginning, the caller passes the rest directly to `out`.
        """
        kind = kinds.OF_TYPE[event[EVENT_TYPE_AT]]
        if kind == kinds.ROWS:
            self._take_rows(event, size, end)
        elif kind == kinds.DROPPED:
            pass
        elif kind == kinds.CONTEXT:
            self._held_bytes += size if len(event) == size else HELD_BYTES_MAX + 1
            if self._held_bytes <= HELD_BYTES_MAX:
                self._context.append((bytes(event), end))
        elif len(event) < size:
            raise UnfilterableError("it has a statement of 16 MiB or more")
        elif kind == kinds.MAP:
            self._take_map(event, end)
        elif kind == kinds.GTID:
            self._take_gtid(event, end)
        elif kind == kinds.QUERY:
            self._take_query(event, end)
        elif kind == kinds.END:
            self._add_frame(event, end, Frame.ENDS)
        elif kind == kinds.INCIDENT:
            self._add_frame(event, end, Frame.INSIDE if self.is_begun else Frame.ENDS)
        else:
            raise UnfilterableError(f"it has an unexpected event ({name_of(event[EVENT_TYPE_AT])})")

    def _add(self, event: BytesLike, end: int, size: int = 0) -> None:
        log_pos = None
        if self._payload is not None:
            # Give the decompressed events a position inside the compressed event, so that a client
            # that resumes there gets the whole transaction again.
            first_end = self._payload.start + len(event) + self._out.crc_bytes
            log_pos = self._payload_log_pos = self._payload_log_pos or min(first_end, end - 1)
            self._out.has_grown = True
        self._out.begin(event, size or len(event), end, log_pos)

    # -- frames -----------------------------------------------------------------------------

    def _take_gtid(self, event: BytesLike, end: int) -> None:
        self._end_statement()
        self._gtid, self.is_begun = (bytes(event), end), False
        is_mariadb = event[EVENT_TYPE_AT] == EventType.GTID_MARIADB
        if is_mariadb and not MariaDBGtid.decode(event).flags & (STANDALONE | COMPLETED_XA):
            self.is_begun = True
            self._release_gtid()

    def _release_gtid(self) -> None:
        if self._gtid is not None:
            self._out.add(*self._gtid)
            self._gtid = None

    def _add_frame(self, event: BytesLike, end: int, frame: Frame) -> None:
        self._end_statement()
        self.is_begun = frame is not Frame.ENDS
        if not self.is_begun:
            self._add_end(event, end)
        elif self._xa is not None:
            self._xa.append((bytes(event), end))
            if len(self._xa) > NAMES_MAX:
                raise UnfilterableError(f"it has more than {NAMES_MAX} savepoints")
        else:
            self._release_gtid()
            self._add(event, end)
            self.is_empty, self._begin_end = frame is Frame.BEGINS, end

    def _add_end(self, event: BytesLike, end: int) -> None:
        out, type_, spare = self._out, event[EVENT_TYPE_AT], 0
        if self._xid and type_ == EventType.XA_PREPARE and not any(event[HEADER_BYTES:][:1]):
            if len(self.emptied) >= _PREPARED_MAX:
                del self.emptied[next(iter(self.emptied))]
            self.emptied[self._xid] = self._xa is not None
        if self._xa is not None:
            self._add_begin(*self._xa[0])
        self._release_gtid()
        if out.is_for_mysql and self.is_empty and (self._xa or type_ == EventType.XID):
            smallest = HEADER_BYTES + out.crc_bytes
            spare = end - self._begin_end - smallest - len(COMMIT)
            size = len(COMMIT) + spare if out.pads and spare < smallest else 0
            event = _event_with_header_of(event, EventType.QUERY, bare_query(b"COMMIT", size))
        out.add(event, end, None if self._payload is None else end)
        if spare < 0 and self._payload is None:
            out.overrun()
        out.mark_whole()
        self._payload, self._savepoints = None, Savepoints()
        self._xa, self._xid, self.is_empty = None, b"", False

    def _take_frame(self, query: Query, text: bytes, end: int, frame: Frame) -> None:
        event = query.as_frame(pads=self._out.pads)
        if self._out.is_for_mysql and text.startswith(_XA_START):
            self._xa, self._xid = [], text.removeprefix(_XA_START)
        if self.emptied.pop(completed_xid(text), False):
            self._add_empty(event, end)
        else:
            self._add_frame(event, end, frame)

    # -- rows -------------------------------------------------------------------------------

    def _take_map(self, event: BytesLike, end: int) -> None:
        self._held_bytes += len(event)
        if self._held_bytes > HELD_BYTES_MAX:
            raise UnfilterableError("one of its statements has too many tables")
        wanted = self._tables[table_id(event)] = is_wanted(self._patterns, event)
        if wanted:
            self._maps.append((bytes(event), end))

    def _take_rows(self, event: BytesLike, size: int, end: int) -> None:
        if len(event) <= BODY_AT:
            raise MalformedEventError(TRUNCATED)
        wanted = self._tables.get(table_id(event))
        if wanted is None:
            raise UnfilterableError("it has rows without the name of their table")
        is_last = event[ROWS_FLAGS_AT] & STATEMENT_END
        if wanted:
            self._release_before_rows()
            if is_last or all(self._tables.values()):
                self._add(event, end, size)
            elif len(event) == size:
                self._rows = bytes(event), end
            else:
                # This event is too large to hold back, so mark it as the end of its statement. Any
                # further rows that pass the filter become a statement of their own.
                self._add(_with_statement_end(event[:BODY_AT]), end, size)
                self._out.more(memoryview(event)[BODY_AT:])
                self._ended_early = True
        if is_last:
            self._end_statement()

    def _release_before_rows(self) -> None:
        self._release_gtid()
        for held in self._xa or ():
            self._add(*held)
        self._xa, self.is_empty = None, False
        if self._rows is not None:
            self._add(*self._rows)
            self._rows = None
        if self._ended_early:
            if self._out.stamps:
                raise NeedsGtidsError("it has a row of 16 MiB or more among those of other tables")
            self._maps_sent, self._ended_early, self._out.has_grown = 0, False, True
        for held in self._maps[self._maps_sent :]:
            self._add(*held)
        self._maps_sent = len(self._maps)

    def _end_statement(self) -> None:
        if self._rows is not None:
            self._add(_with_statement_end(self._rows[0]), self._rows[1])
        self._rows, self._tables, self._maps, self._context = None, {}, [], []
        self._maps_sent, self._held_bytes, self._ended_early = 0, 0, False

    # -- statements -------------------------------------------------------------------------

    def _take_query(self, event: BytesLike, end: int) -> None:
        query = Query.decode(event)
        text, pads = query.text(), self._out.pads
        if frame := frame_of(text):
            self._take_frame(query, text, end, frame)
            return
        verdict = self._verdict(query, text)
        if verdict.assumes_no_trigger and not self._has_asked:
            self._has_asked = True
            raise NeedsEarlierLogError
        if verdict.action is Action.REFUSE:
            raise (WrongTablesError if verdict.is_lasting else UnfilterableError)(verdict.reason)
        if verdict.action is Action.DROP:
            self._end_statement()
            if not self.is_begun:
                self._add_empty(event, end)
            return
        if event[EVENT_TYPE_AT] == EventType.EXECUTE_LOAD_QUERY:
            raise UnfilterableError("it has LOAD DATA in statement format")
        if self._held_bytes > HELD_BYTES_MAX:
            raise UnfilterableError("it has a statement with more than 16 MiB of variables")
        if verdict.action is Action.REPLACE and query.has_failed:
            raise UnfilterableError(
                "it has a statement that failed in part, and names other tables"
            )
        changed = query.as_statement(
            verdict.text if verdict.action is Action.REPLACE else None,
            database=query.database if verdict.database is None else verdict.database.encode(),
            pads=pads,
        )
        for held in self._context:
            self._release_gtid()
            self._add(*held)
        self._add_frame(changed, end, Frame.INSIDE if self.is_begun else Frame.ENDS)
        if len(changed) > len(event):
            self._note_growth()

    def _verdict(self, query: Query, text: bytes) -> Ruling:
        if renamed := self._savepoints.renamed(text, query.sql_mode):
            return Ruling(Action.REPLACE, text=renamed, database="")
        return self.statements.judge(query, text, self._out.server_version)

    def _add_empty(self, event: BytesLike, end: int) -> None:
        """Add an empty transaction in place of a dropped statement that was a transaction by
        itself.
        """
        if self._gtid is not None and self._gtid[0][EVENT_TYPE_AT] == EventType.GTID_MARIADB:
            self._gtid = as_begin(self._gtid[0]), self._gtid[1]
            self._add_frame(_event_with_header_of(event, EventType.QUERY, COMMIT), end, Frame.ENDS)
            return
        self._add_begin(event, end)
        self._add_frame(
            _event_with_header_of(event, EventType.XID, bytes(_XID_BYTES)), end, Frame.ENDS
        )

    def _add_begin(self, event: BytesLike, end: int) -> None:
        """Add a BEGIN event that takes the position of this event's first bytes."""
        self._release_gtid()
        begin = _event_with_header_of(event, EventType.QUERY, bare_query(b"BEGIN"))
        self.is_empty, self._begin_end = True, min(end - len(event) + len(begin), end - 1)
        if self._payload is None:
            self._out.add(begin, self._begin_end, self._begin_end)
        else:
            self._add(begin, end)

    def _note_growth(self) -> None:
        if not self.is_begun:
            self._out.overrun()
            self._out.mark_whole()
        elif self._out.stamps:
            raise NeedsGtidsError("it has a statement that gets longer")
        else:
            self._out.has_grown = True


def _with_statement_end(rows: BytesLike) -> bytearray:
    changed = bytearray(rows)
    changed[ROWS_FLAGS_AT] |= STATEMENT_END
    return changed


def _event_with_header_of(event: BytesLike, type_: int, body: bytes) -> bytearray:
    """Build an event of another type and body, with the time, server id and position of `event`."""
    head = bytearray(event[: HEADER_BYTES - 2]) + SUPPRESS_USE
    head[EVENT_TYPE_AT] = type_
    return head + body
