"""Parses a few small transactions from the source in a single Python loop, as a low-latency alternative to the general
numpy parser.

This fast path removes semi-sync headers, checks packet numbers, positions, checksums and GTIDs, and finds where
transactions end. The general parser needs some hundred numpy calls for that, which pay off only for many events.
Anything unusual is left to the general parser, so the fast path never gives a different result and raises no errors.

The loop is one long function on purpose. Every semi-sync commit waits for it, and a call for each event and check would
double its time.
"""

from dataclasses import dataclass
from struct import Struct, pack
from typing import Final

from kingbus.base.crc import crc32
from kingbus.base.pb.command_pb2 import EventBatch
from kingbus.mysql.binlog import mariadb
from kingbus.mysql.binlog.batch import GtidRange
from kingbus.mysql.binlog.batch_cutter import EventBatchAssembler, IngestedBatch
from kingbus.mysql.binlog.boundary import (
    BOUNDARY_QUERY_PREFIX_BYTES,
    EVENT_CLASS_BY_TYPE_CODE,
    EventBoundaryRole,
    classify_query_boundary_role,
)
from kingbus.mysql.binlog.checksum import CRC32_RESIDUE
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.events import (
    GTID_BYTES_MIN,
    GTID_TIMESTAMP_BYTES,
    GTID_TIMESTAMP_OFFSET,
    GTID_UUID_OFFSET,
    QUERY_SCHEMA_LENGTH_OFFSET,
    QUERY_STATUS_LENGTH_OFFSET,
    QUERY_STATUS_VARS_OFFSET,
    GtidEvent,
)
from kingbus.mysql.binlog.gtid import GTID_NUMBER_MAX
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES, FLAG_ARTIFICIAL_EVENT
from kingbus.mysql.binlog.mariadb_gtid import make_domain_server_key
from kingbus.mysql.binlog.packet_layout import PACKET_EVENT_OFFSET, POSITION_MASK_32
from kingbus.mysql.binlog.receive_buffer import PACKET_HEADER_BYTES, PACKET_LENGTH_MAX
from kingbus.mysql.binlog.semi_sync import SEMI_SYNC_HEADER_BYTES, SEMI_SYNC_MAGIC, SemiSyncHeaderStripper
from kingbus.mysql.binlog.stream_state import SharedStreamParserState

FAST_PATH_INPUT_BYTES_MAX: Final = 48 << 10
"""The maximum input size for the pure-Python parser of small transactions. That parser takes 1.5 us per event, while
the numpy parser takes 500 us plus 0.7 us per event. numpy is therefore faster from about 600 events on, which have 40
KiB or more. The limit also keeps the resulting Raft log entry, with its metadata, below the 64 KiB that a node's fast
path accepts.
"""

_unpack_event_headers: Final = Struct("<IBIB4xIIH").unpack_from
"""Unpacks a packet's length, sequence number and OK byte, and its event's time, type, size, end position and flags."""
_unpack_semi_sync_headers: Final = Struct("<IB2xIB4xIIH").unpack_from
_pack_packet_header: Final = Struct("<IB").pack
_unpack_mysql_gtid: Final = Struct("<16sQ").unpack_from
_unpack_mariadb_gtid: Final = Struct(f"<{mariadb.GTID_SERVER_ID_OFFSET}xI10xQIB").unpack_from
"""Unpacks the server id, sequence number, domain and flags of a MariaDB GTID event."""
_unpack_u32: Final = Struct("<I").unpack_from

# Convert these event types and classes to plain integers, because looking up an enum member is too slow for the
# parser's per-event loop.
_GTID_EVENT_TYPE: Final = int(EventType.GTID)
_ANONYMOUS_GTID_EVENT_TYPE: Final = int(EventType.ANONYMOUS_GTID)
_TAGGED_GTID_EVENT_TYPE: Final = int(EventType.GTID_TAGGED)
_MARIADB_GTID_EVENT_TYPE: Final = int(EventType.GTID_MARIADB)
_QUERY_EVENT_TYPE: Final = int(EventType.QUERY)
_BOUNDARY_ROLE_BEGIN: Final = int(EventBoundaryRole.BEGIN)
_BOUNDARY_ROLE_STATEMENT: Final = int(EventBoundaryRole.STATEMENT)
_BOUNDARY_ROLES_END: Final = frozenset((int(EventBoundaryRole.END), int(EventBoundaryRole.END_XA)))
_IN_TRANSACTION_ROLE_BY_EVENT_TYPE: Final = bytes(
    code if code in {EventBoundaryRole.PRE_STATEMENT, _BOUNDARY_ROLE_STATEMENT, *_BOUNDARY_ROLES_END} else 0
    for code in EVENT_CLASS_BY_TYPE_CODE.tolist()
)
"""A lookup table from a binlog event's type code to its role in a transaction (`EventBoundaryRole`). Types that
normally do not occur inside a transaction map to 0, which makes the fast parser hand the input to the general parser.
"""
_TRANSACTION_LENGTH_OFFSET: Final = GTID_TIMESTAMP_OFFSET + GTID_TIMESTAMP_BYTES
_SINGLE_STATEMENT_FLAGS: Final = mariadb.FLAG_STANDALONE | mariadb.FLAG_COMPLETED_XA


@dataclass(slots=True, kw_only=True)
class FastPathBatch(IngestedBatch):
    """The result of the fast parser for small transactions: the complete transactions at the start of the received
    bytes, ready to become one Raft log entry.
    """

    consumed_bytes: int
    """The number of input bytes that the parser consumed for these complete transactions. The remaining bytes begin the
    next transaction, and must be passed in again.
    """
    is_awaited: bool
    """Whether the source has requested a semi-sync acknowledgement for any of these transactions."""


INCOMPLETE_TRANSACTION_RESULT: Final = FastPathBatch(
    meta=EventBatch(), packets=b"", events=0, consumed_bytes=0, is_awaited=False
)
"""The result of the fast parser if the received bytes are valid so far, but do not yet contain one complete
transaction. The caller should read more bytes and try again.
"""


class FastPathParser:
    """Parses a few small transactions in one Python loop, for low latency while the relay is caught up with the source.
    Unusual input is left to the general numpy parser.
    """

    def __init__(self, state: SharedStreamParserState, batches: EventBatchAssembler, *, batch_bytes: int) -> None:
        self._state = state
        self._batches = batches
        self._bytes_max = min(FAST_PATH_INPUT_BYTES_MAX, batch_bytes)

    def is_ready(self, semi_sync: SemiSyncHeaderStripper | None) -> bool:
        """Return whether this low-latency parser may handle the next bytes from the source. That requires that the
        stream is between two transactions, and that the general numpy parser has no buffered data.
        """
        state = self._state
        transactions = state.transactions
        return (
            state.buffer.base == state.buffer.end
            and not self._batches.ready
            and transactions.has_lengths is not None
            and transactions.open is None
            and state.large is None
            and not state.expects_previous_gtids
            and not state.expects_description
            and state.cursor >= state.held_end
            and not state.resume.until
            and (semi_sync is None or semi_sync.is_between_events())
        )

    def parse_small_transactions(
        self, data: bytes, semi_sync: SemiSyncHeaderStripper | None, unasked_bytes_max: int
    ) -> FastPathBatch | None:
        """Parse the complete transactions at the start of `data`, and return them as one batch for the Raft log.

        Return `INCOMPLETE_TRANSACTION_RESULT` if no transaction is complete yet. Return None, and change nothing, if
        the general parser must handle the data. `BinlogStreamParser.parse_on_fast_path` describes the arguments.
        """
        state, stop = self._state, len(data)
        marked = semi_sync if semi_sync is not None and semi_sync.is_active else None
        if stop >= self._bytes_max or (marked is None and stop > unasked_bytes_max) or not self.is_ready(semi_sync):
            return None
        number = state.sequence
        head, event_at, came = _unpack_event_headers, PACKET_EVENT_OFFSET, number
        if marked is not None:
            head, event_at, came = (
                _unpack_semi_sync_headers,
                PACKET_EVENT_OFFSET + SEMI_SYNC_HEADER_BYTES,
                marked.next_number,
            )
        crc_bytes, length_max = state.reader.crc_bytes, state.packet_length_max
        is_numbered, is_mariadb = state.is_numbered, state.is_mariadb
        has_lengths = state.transactions.has_lengths
        last_head, size_min = stop - event_at - EVENT_HEADER_BYTES, EVENT_HEADER_BYTES + crc_bytes

        packets = bytearray()
        offsets: list[int] = []
        starts: list[int] = []
        first_event = uuid = b""
        runs: list[GtidRange] = []
        whole = None
        end, tag = state.cursor, ""
        at = stored = events = transactions = asked = first_time = last_time = 0
        start = until = gtid = first_packet = 0
        is_open = is_begun = False
        while at <= last_head:
            word, ok, time, kind, size, said_end, flags = head(data, at)
            length = word & PACKET_LENGTH_MAX
            behind = at + PACKET_HEADER_BYTES + length
            end += size
            if (
                ok
                or (word >> 24 != came and is_numbered)
                or length >= length_max
                or size != behind - at - event_at
                or size < size_min
            ):
                return None
            if said_end:
                if said_end != end & POSITION_MASK_32:
                    return None
            elif not is_mariadb or flags & FLAG_ARTIFICIAL_EVENT:
                return None
            if behind > stop:
                break
            event = data[at + event_at : behind]
            if crc_bytes and crc32(event) != CRC32_RESIDUE:
                return None

            body_end = size - crc_bytes
            if not is_open:
                start, first_event, first_packet = end - size, event, events
                tag, said_length, is_begun, is_open = "", 0, False, True
                if is_mariadb:
                    if kind != _MARIADB_GTID_EVENT_TYPE or body_end < mariadb.GTID_EVENT_BYTES_MIN:
                        return None
                    server, gtid, domain, gtid_flags = _unpack_mariadb_gtid(event)
                    uuid, is_begun = (make_domain_server_key(domain, server), not gtid_flags & _SINGLE_STATEMENT_FLAGS)
                elif kind == _TAGGED_GTID_EVENT_TYPE:
                    try:
                        found = GtidEvent.decode(event, crc_bytes=crc_bytes)
                    except MalformedEventError:
                        return None
                    uuid, tag, gtid = found.uuid, found.tag, found.number
                    said_length = found.transaction_length
                else:
                    if body_end < GTID_BYTES_MIN:
                        return None
                    if kind == _GTID_EVENT_TYPE:
                        uuid, gtid = _unpack_mysql_gtid(event, GTID_UUID_OFFSET)
                    elif kind == _ANONYMOUS_GTID_EVENT_TYPE and not state.resume.gtid_mode:
                        uuid, gtid = b"", runs[-1].last + 1 if runs and not runs[-1].uuid else 1
                    else:
                        return None
                    if body_end > _TRANSACTION_LENGTH_OFFSET:
                        said_length = _read_transaction_length(event, body_end)
                if (
                    not 0 < gtid <= GTID_NUMBER_MAX
                    or not 0 <= said_length < FAST_PATH_INPUT_BYTES_MAX
                    or (said_length > 0) != has_lengths
                ):
                    return None
                until = start + said_length
            elif not (code := _IN_TRANSACTION_ROLE_BY_EVENT_TYPE[kind]):
                return None
            elif not has_lengths:
                if kind == _QUERY_EVENT_TYPE and not (code := _classify_query_boundary_role(event, body_end)):
                    return None
                if code == _BOUNDARY_ROLE_BEGIN:
                    is_begun = True
                elif code in _BOUNDARY_ROLES_END or (code == _BOUNDARY_ROLE_STATEMENT and not is_begun):
                    is_open = False
            if has_lengths:
                if end > until:
                    return None
                is_open = end < until

            came = (came + 1) & 0xFF
            if marked is not None:
                if data[at + PACKET_EVENT_OFFSET] != SEMI_SYNC_MAGIC:
                    return None
                if data[at + PACKET_EVENT_OFFSET + 1]:
                    came, asked = 1, asked + 1
                packets += _pack_packet_header(size + 1 | (number + events & 0xFF) << 24, 0)
                packets += event
            offsets += (stored,)
            stored += PACKET_EVENT_OFFSET + size
            events += 1
            if time:
                first_time, last_time = first_time or time, time
            at = behind
            if not is_open:
                starts += (first_packet,)
                transactions += 1
                run = runs[-1] if runs else None
                if run and run.last + 1 == gtid and run.uuid == uuid and run.tag == tag:
                    run.last = gtid
                else:
                    runs += (GtidRange(uuid=uuid, tag=tag, first=gtid, last=gtid),)
                whole = ((at, stored, events, came, asked, first_time, last_time), (start, end, first_event, event))

        if stop > unasked_bytes_max and not asked:
            return None
        if whole is None:
            return INCOMPLETE_TRANSACTION_RESULT
        if not state.transactions.try_add_to_executed_gtids(runs, is_mariadb=is_mariadb):
            return None
        # The received transactions are now fully validated. The code below updates the parser's state, so it must no
        # longer fall back to the general parser.
        at, stored, events, came, asked, first_time, last_time = whole[0]
        start, end, first_event, event = whole[1]
        meta = EventBatch()
        meta.start_position, meta.gap_before = state.cursor, state.cursor - state.batched_end
        meta.end_position = meta.visible_position = end
        meta.packet_offsets = pack(f"<{events}I", *offsets[:events])
        meta.transaction_packets = pack(f"<{transactions}I", *starts)
        meta.visible_packets, meta.visible_transactions = events, transactions
        meta.first_time, meta.last_time = first_time, last_time
        if is_numbered:
            meta.first_sequence = number
        for run in runs:
            meta.gtid_runs.add(uuid=run.uuid, tag=run.tag, first=run.first, last=run.last)
        last = meta.last_transaction
        last.start_position, last.end_position = start, end
        if crc_bytes:
            last.first_event_crc = _unpack_u32(first_event, -crc_bytes)[0]
            last.last_event_crc = _unpack_u32(event, -crc_bytes)[0]
        else:
            last.first_event_crc, last.last_event_crc = crc32(first_event), crc32(event)
        state.sequence = (number + events) & 0xFF
        state.cursor = end
        state.open_transaction_bytes = 0
        self._batches.stamp_batch_metadata(meta)
        if marked is not None:
            marked.count_packets_parsed_by_fast_path(came, events, asked)
        return FastPathBatch(
            meta=meta,
            packets=data[:at] if marked is None else bytes(packets[:stored]),
            events=events,
            consumed_bytes=at,
            is_awaited=asked > 0,
        )


def _read_transaction_length(event: bytes, stop: int) -> int:
    """Return the `transaction_length` field of a MySQL GTID event. Return -1 if the field is truncated or too large for
    its two-byte form, so that the general parser handles the event.
    """
    at = _TRANSACTION_LENGTH_OFFSET + GTID_TIMESTAMP_BYTES * (event[_TRANSACTION_LENGTH_OFFSET - 1] >> 7)
    if at >= stop:
        return -1
    if event[at] < 0xFB:
        return event[at]
    return event[at + 1] | event[at + 2] << 8 if event[at] == 0xFC and at + 2 < stop else -1


def _classify_query_boundary_role(event: bytes, stop: int) -> int:
    """Return whether a QUERY event's SQL text begins a transaction, ends a transaction or is an ordinary statement, as
    an `EventBoundaryRole` value. Return 0 if the event is malformed.
    """
    if stop <= QUERY_STATUS_VARS_OFFSET:
        return 0
    at = QUERY_STATUS_VARS_OFFSET + 1 + event[QUERY_SCHEMA_LENGTH_OFFSET]
    at += event[QUERY_STATUS_LENGTH_OFFSET] | event[QUERY_STATUS_LENGTH_OFFSET + 1] << 8
    if at > stop:
        return 0
    return classify_query_boundary_role(event[at:stop][:BOUNDARY_QUERY_PREFIX_BYTES])
