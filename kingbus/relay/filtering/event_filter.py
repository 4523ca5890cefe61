"""Filters binlog events one at a time for a user who may see only some tables (`--tables`). The events arrive here
without their checksums.

Some events are buffered until a later event decides whether they are sent. GTID and variable events wait for their
statement, TABLE_MAP events wait for the first allowed row event, and allowed row events wait for the end of their
statement.

Savepoints are renamed, because a savepoint's name may reveal data of applications that the user must not see. A new
name is no longer than the original, unless a very short name follows many other savepoints.
"""

import hashlib
from typing import Final

import numpy as np

from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import EventType, event_type_name
from kingbus.mysql.binlog.events import table_id
from kingbus.mysql.binlog.excerpts import Excerpt
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES, EVENT_TYPE_OFFSET, BytesLike
from kingbus.mysql.binlog.mariadb import (
    FLAG_COMPLETED_XA,
    FLAG_STANDALONE,
    MariaDBGtid,
    rewrite_gtid_as_plain_transaction,
)
from kingbus.mysql.binlog.receive_buffer import PACKET_LENGTH_MAX
from kingbus.mysql.binlog.table_map import ROW_EVENT_BODY_OFFSET, TRUNCATED_EVENT_MESSAGE, read_schema_and_table
from kingbus.mysql.statements.query_events import (
    QueryEvent,
    TransactionBoundary,
    build_minimal_query_event_body,
    classify_boundary_statement,
    get_completed_xa_id,
)
from kingbus.mysql.statements.reader import UTF8MB4_COLLATION_ID, SqlDialect, StatementTokenCursor
from kingbus.mysql.statements.statement import parse_statement_from_tokens
from kingbus.relay.filtering import kinds
from kingbus.relay.filtering.kinds import ROW_EVENT_FLAGS_OFFSET, STATEMENT_END_FLAG
from kingbus.relay.filtering.packet_buffer import (
    FilteredPacketBuffer,
    FilterRequiresGtidsError,
    TableListMustChangeError,
    UnfilterableTransactionError,
)
from kingbus.relay.filtering.statements import FilterAction, FilterDecision, StatementFilter

BUFFERED_STATEMENT_BYTES_MAX: Final = 16 << 20
"""The most bytes of TABLE_MAP or variable events that the table filter buffers while it waits to see whether their
statement is sent.
"""
SUPPRESS_USE_FLAG_BYTES: Final = b"\x08\0"
COMMIT_QUERY_BODY: Final = build_minimal_query_event_body(b"COMMIT")
_TRACKED_XA_TRANSACTIONS_MAX: Final = 10_000
_XA_START: Final = b"XA START"
_XID_BYTES: Final = 8

_BufferedEvent = tuple[bytes, int]
"""A binlog event that the table filter has buffered until it knows whether to send the event, as (event bytes, binlog
position of the event's end).
"""
_BufferedHead = tuple[bytes, int, int, Excerpt | None]
"""A buffered event that may be large, as (event or its head, position of its end, size, what follows the head)."""

SAVEPOINTS_PER_TRANSACTION_MAX: Final = 100_000
_HASHED_NAME_CHARS_MIN: Final = 12


class TriggerHistoryNeededError(Exception):
    """The table filter cannot decide about a statement until it knows which triggers and views earlier binlog events
    have created.

    The caller looks them up, and passes the same event to the filter again. Each filter raises this only once.
    """


def is_table_allowed(patterns: TablePatterns, table_map: BytesLike) -> bool:
    """Return whether the table named in a TABLE_MAP event matches `patterns`, the tables that a restricted user may
    replicate.

    Raises TableListMustChangeError if the table's name differs from a pattern only in letter case.
    """
    database, table = map(_decode_name, read_schema_and_table(table_map)[:2])
    if patterns.matches(database, table):
        return True
    if reason := patterns.describe_letter_case_mismatch(database, table):
        raise TableListMustChangeError(reason)
    return False


def is_whole_event(head: BytesLike, size: int, rest: Excerpt | None) -> bool:
    """Return whether `head` and `rest` are a whole event of less than 16 MiB, which the filter may buffer."""
    return len(head) + len(rest or ()) == size <= PACKET_LENGTH_MAX


def _decode_name(name: bytes) -> str:
    return name.decode("utf-8", "surrogateescape")


class EventFilter:
    """Filters binlog events one at a time for a user who is restricted with `--tables`, and adds the events about
    allowed tables to the buffer `out`.

    The methods raise UnfilterableTransactionError for a transaction that cannot be filtered safely, and
    MalformedEventError for a corrupt event.
    """

    def __init__(self, patterns: TablePatterns, out: FilteredPacketBuffer) -> None:
        self._patterns = patterns
        self.statements = StatementFilter(patterns)
        # This records that the filter has already raised `TriggerHistoryNeededError` to have earlier triggers looked
        # up. One lookup is enough.
        self._has_asked = False
        self._out = out
        self.is_begun = False
        """Whether the filter is inside an explicit transaction, which a separate event such as XID or COMMIT will end.
        False during a self-committing DDL statement.
        """
        self.is_empty = False
        """Whether the current transaction is empty so far, because the filter has output its BEGIN and dropped
        everything after that.
        """
        self.emptied: dict[bytes, bool] = {}
        """Maps the XID of each prepared XA transaction to whether the table filter removed all its changes. Such a
        transaction was sent as a plain empty transaction, so its XA COMMIT must be replaced too.
        """
        self._begin_end = 0
        # This buffers an XA transaction's events from XA START until a row event for an allowed table appears. Without
        # such a row event, a plain empty transaction is sent instead.
        self._xa: list[_BufferedEvent] | None = None
        self._xid = b""
        self._gtid: _BufferedEvent | None = None
        self._context: list[_BufferedHead] = []
        # This maps the table ids from the current statement's TABLE_MAP events to whether the user may see each table.
        # MySQL's table ids are only valid within one statement.
        self.is_table_id_allowed: dict[int, bool] = {}
        self._maps: list[_BufferedEvent] = []
        self._savepoints = SavepointRenamer()
        self._maps_sent = 0
        self._held_bytes = 0
        self._rows: _BufferedHead | None = None
        self._ended_early = False
        self._payload_end: int | None = None

    @property
    def is_between_statements(self) -> bool:
        """Whether the table filter has finished the previous SQL statement, and has no buffered binlog event that still
        waits for a decision.
        """
        return not (self._gtid or self._held_bytes or self._xa)

    @property
    def is_holding_back_gtid(self) -> bool:
        """Whether the filter still holds back the current transaction's GTID event, so that nothing of the transaction
        has been output.
        """
        return self._gtid is not None

    def sync_after_bulk_filter(self, *, ends_any: bool, is_begun: bool, is_empty: bool) -> None:
        """Bring this filter's transaction state up to date after `BulkRowFilter` has processed a range of events in its
        place.

        `ends_any` says that a transaction ended within that range. `is_begun` and `is_empty` describe the transaction
        at the end of the range.
        """
        self.is_begun, self.is_empty, self._begin_end = is_begun, is_empty, 0
        if ends_any:
            self._savepoints = SavepointRenamer()

    def begin_compressed_payload(self, end: int) -> None:
        """Prepare to filter the events inside a compressed transaction that ends at the binlog position `end`.

        Raises FilterRequiresGtidsError if the replica computes its binlog position by adding up event lengths, because
        decompression changes those lengths.
        """
        if self._out.pads:
            raise FilterRequiresGtidsError("it is compressed")
        self._payload_end = end

    def filter_event(self, event: BytesLike, size: int, end: int, rest: Excerpt | None = None) -> None:
        """Filter the next binlog event, which has `size` bytes and ends at the binlog position `end`.

        Of a large event, `event` is the head and `rest` follows it. The caller passes the event's further packets
        directly to the output buffer.
        """
        kind = kinds.kind_of_event(event)
        if kind == kinds.ROWS:
            self._handle_row_event(event, size, end, rest)
        elif kind == kinds.DROPPED:
            if not self.is_begun and self.is_between_statements:
                self._out.pad_dropped_event(event, end)
        elif kind == kinds.CONTEXT:
            self._held_bytes += size if is_whole_event(event, size, rest) else BUFFERED_STATEMENT_BYTES_MAX + 1
            if self._held_bytes <= BUFFERED_STATEMENT_BYTES_MAX:
                self._context.append((bytes(event), end, size, rest))
        elif len(event) < size:
            raise UnfilterableTransactionError("it has a statement of 16 MiB or more")
        elif kind == kinds.MAP:
            self._handle_table_map(event, end)
        elif kind == kinds.GTID:
            self._handle_gtid(event, end)
        elif kind == kinds.QUERY:
            self._handle_query(event, end)
        elif kind == kinds.END:
            self._emit_boundary_event(event, end, TransactionBoundary.ENDS)
        elif kind == kinds.INCIDENT:
            self._emit_boundary_event(
                event, end, TransactionBoundary.INSIDE if self.is_begun else TransactionBoundary.ENDS
            )
        else:
            raise UnfilterableTransactionError(
                f"the transaction has an unexpected event ({event_type_name(event[EVENT_TYPE_OFFSET])}), which the "
                "table filter cannot handle"
            )

    def _add_event_to_output(self, event: BytesLike, end: int, size: int = 0, rest: Excerpt | None = None) -> None:
        log_pos = None
        if self._payload_end is not None:
            log_pos, self._out.has_grown = end, True
        self._out.add_event_start(event, size or len(event), end, log_pos, rest)

    # The following methods handle the events that begin and end a transaction.

    def _handle_gtid(self, event: BytesLike, end: int) -> None:
        self._flush_and_reset_statement()
        self._emit_buffered_gtid()  # Still buffered only if its transaction had nothing but dropped events.
        self._gtid, self.is_begun = (bytes(event), end), False
        is_mariadb = event[EVENT_TYPE_OFFSET] == EventType.GTID_MARIADB
        if is_mariadb and not MariaDBGtid.decode(event).flags & (FLAG_STANDALONE | FLAG_COMPLETED_XA):
            self.is_begun = True
            self._emit_buffered_gtid()

    def _emit_buffered_gtid(self) -> None:
        if self._gtid is not None:
            self._out.add(*self._gtid)
            self._gtid = None

    def _emit_boundary_event(self, event: BytesLike, end: int, frame: TransactionBoundary) -> None:
        self._flush_and_reset_statement()
        self.is_begun = frame is not TransactionBoundary.ENDS
        if not self.is_begun:
            self._emit_transaction_end(event, end)
        elif self._xa is not None:
            self._xa.append((bytes(event), end))
            if len(self._xa) > SAVEPOINTS_PER_TRANSACTION_MAX:
                raise UnfilterableTransactionError(
                    f"the transaction has more than {SAVEPOINTS_PER_TRANSACTION_MAX} savepoints"
                )
        else:
            self._emit_buffered_gtid()
            self._add_event_to_output(event, end)
            self.is_empty, self._begin_end = frame is TransactionBoundary.BEGINS, end

    def _emit_transaction_end(self, event: BytesLike, end: int) -> None:
        out, type_, spare = self._out, event[EVENT_TYPE_OFFSET], 0
        if self._xid and type_ == EventType.XA_PREPARE and not any(event[EVENT_HEADER_BYTES:][:1]):
            if len(self.emptied) >= _TRACKED_XA_TRANSACTIONS_MAX:
                del self.emptied[next(iter(self.emptied))]
            self.emptied[self._xid] = self._xa is not None
        if self._xa is not None:
            self._emit_begin(*self._xa[0])
        self._emit_buffered_gtid()
        if out.is_for_mysql and self.is_empty and (self._xa or type_ == EventType.XID):
            smallest = EVENT_HEADER_BYTES + out.crc_bytes
            spare = end - self._begin_end - smallest - len(COMMIT_QUERY_BODY)
            size = len(COMMIT_QUERY_BODY) + spare if out.pads and spare < smallest else 0
            event = _build_event_with_copied_header(
                event, EventType.QUERY, build_minimal_query_event_body(b"COMMIT", size)
            )
        out.add(event, self._payload_end or end, self._payload_end)
        if spare < 0 and self._payload_end is None:
            out.mark_transaction_lengthened()
        out.mark_transaction_complete()
        self._payload_end, self._savepoints = None, SavepointRenamer()
        self._xa, self._xid, self.is_empty = None, b"", False

    def _handle_boundary_query(self, query: QueryEvent, text: bytes, end: int, frame: TransactionBoundary) -> None:
        event = query.encode_without_names(pads=self._out.pads)
        if self._out.is_for_mysql and text.startswith(_XA_START):
            self._xa, self._xid = [], text.removeprefix(_XA_START)
        if self.emptied.pop(get_completed_xa_id(text), False):
            self._emit_empty_transaction(event, end)
        else:
            self._emit_boundary_event(event, end, frame)

    # The following methods filter TABLE_MAP events and row events by their table.

    def _handle_table_map(self, event: BytesLike, end: int) -> None:
        self._held_bytes += len(event)
        if self._held_bytes > BUFFERED_STATEMENT_BYTES_MAX:
            raise UnfilterableTransactionError(
                "one of the transaction's statements has too many tables for the table filter"
            )
        wanted = self.is_table_id_allowed[table_id(event)] = is_table_allowed(self._patterns, event)
        if wanted:
            self._maps.append((bytes(event), end))

    def _handle_row_event(self, event: BytesLike, size: int, end: int, rest: Excerpt | None) -> None:
        if len(event) <= ROW_EVENT_BODY_OFFSET:
            raise MalformedEventError(TRUNCATED_EVENT_MESSAGE)
        wanted = self.is_table_id_allowed.get(table_id(event))
        if wanted is None:
            raise UnfilterableTransactionError(
                "the transaction has rows without the name of their table (no TABLE_MAP event)"
            )
        is_last = event[ROW_EVENT_FLAGS_OFFSET] & STATEMENT_END_FLAG
        if wanted:
            self._emit_buffered_events()
            if is_last or all(self.is_table_id_allowed.values()):
                self._add_event_to_output(event, end, size, rest)
            elif is_whole_event(event, size, rest):
                self._rows = bytes(event), end, size, rest
            else:
                # This row event is too large to buffer until it is known whether it is the statement's last allowed
                # event. So set its STMT_END flag now, and send any further allowed rows as a new statement.
                self._add_event_to_output(_copy_with_statement_end_flag(event), end, size, rest)
                self._ended_early = True
        if is_last:
            self._flush_and_reset_statement()

    def _emit_buffered_events(self) -> None:
        self._emit_buffered_gtid()
        for held in self._xa or ():
            self._add_event_to_output(*held)
        self._xa, self.is_empty = None, False
        if self._rows is not None:
            self._add_event_to_output(*self._rows)
            self._rows = None
        if self._ended_early:
            if self._out.stamps:
                raise FilterRequiresGtidsError(
                    "the transaction has a row of 16 MiB or more among rows of filtered-out tables"
                )
            self._ended_early, self._out.has_grown = False, True
            # The maps are sent a second time. With their own positions, they would move the client back.
            for table_map, _ in self._maps[: self._maps_sent]:
                self._out.add(table_map, self._out.position, self._out.position)
        for held in self._maps[self._maps_sent :]:
            self._add_event_to_output(*held)
        self._maps_sent = len(self._maps)

    def _flush_and_reset_statement(self) -> None:
        if self._rows is not None:
            self._add_event_to_output(_copy_with_statement_end_flag(self._rows[0]), *self._rows[1:])
        self._rows, self.is_table_id_allowed, self._maps, self._context = None, {}, [], []
        self._maps_sent, self._held_bytes, self._ended_early = 0, 0, False

    # The following methods filter QUERY events, which contain SQL statements.

    def _handle_query(self, event: BytesLike, end: int) -> None:
        query = QueryEvent.decode(event)
        text, pads = query.text(), self._out.pads
        if self._out.unpacks:
            query = query.with_plain_text(text)
        if frame := classify_boundary_statement(text):
            self._handle_boundary_query(query, text, end, frame)
            return
        verdict = self._decide_statement_action(query, text)
        if verdict.depends_on_history and not self._has_asked:
            self._has_asked = True
            raise TriggerHistoryNeededError
        if verdict.action is FilterAction.REFUSE:
            raise (TableListMustChangeError if verdict.is_unsafe_to_skip else UnfilterableTransactionError)(
                verdict.reason
            )
        if verdict.action is FilterAction.DROP:
            self._flush_and_reset_statement()
            if not self.is_begun:
                self._emit_empty_transaction(event, end)
            return
        if event[EVENT_TYPE_OFFSET] == EventType.EXECUTE_LOAD_QUERY:
            raise UnfilterableTransactionError("the transaction has LOAD DATA in statement format")
        if self._held_bytes > BUFFERED_STATEMENT_BYTES_MAX:
            raise UnfilterableTransactionError("the transaction has a statement with more than 16 MiB of variables")
        if verdict.action is FilterAction.REPLACE and query.has_nonzero_error_code and not self._out.is_for_connector:
            raise UnfilterableTransactionError(
                "the transaction has a statement that failed in part, and names tables outside the filter"
            )
        changed = query.encode_with_statement(
            verdict.text if verdict.action is FilterAction.REPLACE else None,
            database=query.database if verdict.database is None else verdict.database.encode(),
            pads=pads,
        )
        for variable in self._context:
            self._emit_buffered_gtid()
            self._add_event_to_output(*variable)
        self._emit_boundary_event(
            changed, end, TransactionBoundary.INSIDE if self.is_begun else TransactionBoundary.ENDS
        )
        if len(changed) > len(event):
            self._handle_statement_grown_by_rewrite()

    def _decide_statement_action(self, query: QueryEvent, text: bytes) -> FilterDecision:
        if renamed := self._savepoints.rewrite_savepoint_statement(text, query.sql_mode):
            return FilterDecision(FilterAction.REPLACE, text=renamed, database="")
        return self.statements.decide_on_query_event(
            query, text, self._out.server_version, is_for_connector=self._out.is_for_connector
        )

    def _emit_empty_transaction(self, event: BytesLike, end: int) -> None:
        """Output an empty transaction in place of a filtered-out statement, such as DDL, that had its own GTID. The
        replica thus still records that GTID.
        """
        if self._gtid is not None and self._gtid[0][EVENT_TYPE_OFFSET] == EventType.GTID_MARIADB:
            self._gtid = rewrite_gtid_as_plain_transaction(self._gtid[0]), self._gtid[1]
            self._emit_boundary_event(
                _build_event_with_copied_header(event, EventType.QUERY, COMMIT_QUERY_BODY),
                end,
                TransactionBoundary.ENDS,
            )
            return
        self._emit_begin(event, end)
        self._emit_boundary_event(
            _build_event_with_copied_header(event, EventType.XID, bytes(_XID_BYTES)), end, TransactionBoundary.ENDS
        )

    def _emit_begin(self, event: BytesLike, end: int) -> None:
        """Output a synthetic BEGIN event in place of the dropped `event`. The BEGIN gets a binlog position inside the
        dropped event's byte range.
        """
        self._emit_buffered_gtid()
        begin = _build_event_with_copied_header(event, EventType.QUERY, build_minimal_query_event_body(b"BEGIN"))
        self.is_empty, self._begin_end = True, min(end - len(event) + len(begin), end - 1)
        if self._payload_end is None:
            self._out.add(begin, self._begin_end, self._begin_end)
        else:
            self._add_event_to_output(begin, end)

    def _handle_statement_grown_by_rewrite(self) -> None:
        if not self.is_begun:
            self._out.mark_transaction_lengthened()
            self._out.mark_transaction_complete()
        elif self._out.stamps:
            raise FilterRequiresGtidsError(
                "the transaction has a statement that gets longer when the table filter rewrites it"
            )
        else:
            self._out.has_grown = True


def _copy_with_statement_end_flag(rows: BytesLike) -> bytearray:
    changed = bytearray(rows)
    changed[ROW_EVENT_FLAGS_OFFSET] |= STATEMENT_END_FLAG
    return changed


def _build_event_with_copied_header(event: BytesLike, type_: int, body: bytes) -> bytearray:
    """Build a binlog event of type `type_` with `body`, copying the timestamp, server id and log position from the
    header of `event`.
    """
    head = bytearray(event[: EVENT_HEADER_BYTES - 2]) + SUPPRESS_USE_FLAG_BYTES
    head[EVENT_TYPE_OFFSET] = type_
    return head + body


class SavepointRenamer:
    """Replaces the savepoint names in one binlog transaction, because the names may reveal data to a user who may see
    only some tables. Long names become hashes, and short names become sequence numbers.
    """

    def __init__(self) -> None:
        self._numbers: dict[str, int] = {}

    def rewrite_savepoint_statement(self, text: bytes, sql_mode: int = 0) -> bytes | None:
        """Return a SAVEPOINT or ROLLBACK TO statement with its savepoint name anonymized, or None if `text` is any
        other SQL statement.
        """
        statement = parse_statement_from_tokens(
            StatementTokenCursor(text, "", SqlDialect(sql_mode=sql_mode, charset=UTF8MB4_COLLATION_ID))
        )
        if (key := statement.normalized_savepoint_name) is None:
            return None
        verb = b"SAVEPOINT" if statement.verb == "SAVEPOINT" else b"ROLLBACK TO"
        if len(key) >= _HASHED_NAME_CHARS_MIN:
            alias = hashlib.sha256(key.encode()).hexdigest()[: min(len(key), 32)]
        else:
            alias = np.base_repr(self._numbers.setdefault(key, len(self._numbers)), 36)
            if len(self._numbers) > SAVEPOINTS_PER_TRANSACTION_MAX:
                raise UnfilterableTransactionError(
                    f"the transaction has more than {SAVEPOINTS_PER_TRANSACTION_MAX} savepoints"
                )
        return b"%b `%b`" % (verb, alias.encode())
