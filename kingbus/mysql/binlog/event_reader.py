"""Uses numpy to read fields from many binlog events at once: GTIDs, transaction lengths, and whether a statement begins
or ends a transaction.

The module `events` defines the field offsets. Each result is an array with one element per event.

Many tagged GTID events (MySQL 8.3 and later) are decoded at once too. This works because servers write the same fields
in the same order in every event. If the events differ in layout or look invalid, the decoder returns None, and the
caller decodes them one by one with `events.Gtid`, which reports errors.
"""

from dataclasses import dataclass
from typing import Final

import numpy as np
from numpy.typing import NDArray

from kingbus.mysql.binlog.batch import GtidRange
from kingbus.mysql.binlog.boundary import (
    BOUNDARY_QUERY_PREFIX_BYTES,
    EventBoundaryRole,
    EventCodeArray,
    IndexArray,
    classify_query_boundary_role,
)
from kingbus.mysql.binlog.errors import AnonymousTransactionError, MalformedEventError
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.events import (
    GTID_BYTES_MIN,
    GTID_NUMBER_OFFSET,
    GTID_TIMESTAMP_BYTES,
    GTID_TIMESTAMP_OFFSET,
    GTID_UUID_OFFSET,
    QUERY_SCHEMA_LENGTH_OFFSET,
    QUERY_STATUS_LENGTH_OFFSET,
    QUERY_STATUS_VARS_OFFSET,
    GtidEvent,
)
from kingbus.mysql.binlog.gtid import GTID_NUMBER_MAX, GTID_TAG_LENGTH_MAX, is_valid_gtid_tag
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES
from kingbus.mysql.binlog.mariadb import (
    FLAG_COMPLETED_XA,
    FLAG_STANDALONE,
    GTID_DOMAIN_OFFSET,
    GTID_FLAGS_OFFSET,
    GTID_SEQUENCE_OFFSET,
    GTID_SERVER_ID_OFFSET,
)
from kingbus.mysql.binlog.mariadb import GTID_EVENT_BYTES_MIN as MARIADB_GTID_BYTES_MIN
from kingbus.mysql.binlog.mariadb_gtid import make_domain_server_key
from kingbus.mysql.binlog.receive_buffer import ReceiveBuffer

TRANSACTION_LENGTH_MAX: Final = 1 << 62
"""The largest transaction length in bytes that is accepted from a GTID event. The limit ensures that a binlog position
plus the length fits in a signed 64-bit integer.
"""

_LENENC_SIZE_BY_FIRST_BYTE: Final = np.ones(256, dtype=np.int64)
"""A lookup table from the first byte of a MySQL length-encoded integer to the integer's total size in bytes. The
invalid first bytes 0xFB and 0xFF map to a huge size, so that the bounds check fails.
"""
_LENENC_SIZE_BY_FIRST_BYTE[[0xFB, 0xFC, 0xFD, 0xFE, 0xFF]] = 1 << 32, 3, 4, 9, 1 << 32

_BEGIN_FIRST_FOUR_BYTES: Final = int.from_bytes(b"BEGI", "little")
_COMMIT_FIRST_FOUR_BYTES: Final = int.from_bytes(b"COMM", "little")
_COMMIT_LAST_BYTES: Final = int.from_bytes(b"IT", "little")
_IS_BOUNDARY_FIRST_LETTER: Final = np.zeros(256, dtype=np.bool_)
_IS_BOUNDARY_FIRST_LETTER[list(b"BCRXbcrx")] = True

Uint64Array = NDArray[np.uint64]

TAG_LENGTH_IN_UINT64S: Final = GTID_TAG_LENGTH_MAX // 8
_EVENT_FIELDS_MAX: Final = 32
"""The most fields that are read of one event; current servers write nine."""

# These lookup tables are indexed by the first byte of a MySQL variable-length integer. The first table gives the number
# of further bytes, and the second gives the mask that cuts the integer out of an eight-byte word.
_VARINT_EXTRA_BYTES: Final = np.array(
    [((~first & (first + 1)).bit_length() - 1) for first in range(256)], dtype=np.int64
)
_VARINT_BIT_MASKS: Final = np.array(
    [(1 << (8 * min(more + 1, 8))) - 1 for more in _VARINT_EXTRA_BYTES.tolist()], dtype=np.uint64
)
_BIT_MASK_BY_BYTE_COUNT: Final = np.array([(1 << (8 * count)) - 1 for count in range(9)], dtype=np.uint64)
"""A lookup table whose element n is the bit mask that keeps the first n bytes of a little-endian 64-bit word."""


class EventReader:
    """Reads events in a receive buffer without copying them. Each event must be in one packet.

    `crc_bytes` is the length of the checksum in the current file. In the methods, `places` are the offsets in the
    buffer at which the events start, and `stops` the offsets at which they end.
    """

    __slots__ = ("_buffer", "crc_bytes")

    def __init__(self, buffer: ReceiveBuffer, *, crc_bytes: int) -> None:
        self._buffer = buffer
        self.crc_bytes = crc_bytes

    def gtids(
        self, places: IndexArray, stops: IndexArray, types: EventCodeArray, *, allow_anonymous: bool
    ) -> tuple[IndexArray, list[GtidRange]]:
        """Read the transaction lengths (0 if unknown) and the GTIDs from GTID events.

        Raises MalformedEventError and AnonymousTransactionError.
        """
        if not len(places):
            return places, []
        stops = stops - self.crc_bytes
        if types[0] == EventType.GTID_MARIADB and (types == EventType.GTID_MARIADB).all():
            return np.zeros(len(places), dtype=np.int64), self._read_mariadb_gtids(places, stops)
        if (types != EventType.GTID).any():
            if allow_anonymous and (types == EventType.ANONYMOUS_GTID).all():
                if (stops - places < GTID_BYTES_MIN).any():
                    raise MalformedEventError("a GTID event is too short")
                anonymous = GtidRange(uuid=b"", tag="", first=1, last=len(places))
                return self._read_transaction_lengths(places, stops), [anonymous]
            found = self._read_plain_and_tagged_gtids(places, stops, types)
            if found is not None:
                return found
            return self._read_gtids_one_by_one(places, stops, types, allow_anonymous=allow_anonymous)
        if (stops - places < GTID_BYTES_MIN).any():
            raise MalformedEventError("a GTID event is too short")
        u64 = self._buffer.unaligned_int_view("<u8")
        high, low = u64[places + GTID_UUID_OFFSET], u64[places + GTID_UUID_OFFSET + 8]
        numbers = u64[places + GTID_NUMBER_OFFSET]
        # Check that each GTID number is between 1 and `GTID_NUMBER_MAX`. The array is unsigned, so 0 minus 1 wraps to a
        # huge value, and one comparison checks both limits.
        if (numbers - 1 > GTID_NUMBER_MAX - 1).any():
            raise MalformedEventError("a GTID event has an invalid GTID")
        changes = (high[1:] != high[:-1]) | (low[1:] != low[:-1])
        changes |= numbers[1:] != numbers[:-1] + 1
        firsts, lasts = _consecutive_gtid_range_indexes(changes)
        runs = [
            GtidRange(
                uuid=bytes(self._buffer.view[place : place + 16]),
                tag="",
                first=int(numbers[first]),
                last=int(numbers[last]),
            )
            for first, last, place in zip(firsts, lasts, (places[firsts] + GTID_UUID_OFFSET).tolist(), strict=True)
        ]
        return self._read_transaction_lengths(places, stops), runs

    def _read_plain_and_tagged_gtids(
        self, places: IndexArray, stops: IndexArray, types: EventCodeArray
    ) -> tuple[IndexArray, list[GtidRange]] | None:
        """Return the transaction lengths and GTID ranges from a mix of plain and tagged GTID events, decoded together
        with numpy. Return None if any event is unusual or invalid; the caller then decodes the events one by one.
        """
        tagged = np.flatnonzero(types == EventType.GTID_TAGGED)
        plain = np.flatnonzero(types == EventType.GTID)
        if len(tagged) + len(plain) < len(places):
            return None
        found = decode_tagged_gtids(self._buffer, places[tagged], stops[tagged])
        if found is None or (found.transaction_lengths > TRANSACTION_LENGTH_MAX).any():
            return None
        if (stops[plain] - places[plain] < GTID_BYTES_MIN).any():
            return None
        u64, at = self._buffer.unaligned_int_view("<u8"), places[plain]
        # Build one array row per GTID event: the server uuid, the tag and the tag's length, followed by the transaction
        # number. Neighbouring rows can then be compared to find ranges of consecutive GTIDs.
        rows = np.zeros((len(places), 2 + TAG_LENGTH_IN_UINT64S + 2), dtype=np.uint64)
        rows[plain, 0], rows[plain, 1] = u64[at + GTID_UUID_OFFSET], u64[at + GTID_UUID_OFFSET + 8]
        rows[plain, -1] = u64[at + GTID_NUMBER_OFFSET]
        rows[tagged, :2], rows[tagged, 2 : 2 + TAG_LENGTH_IN_UINT64S] = found.uuids, found.tags
        rows[tagged, -2], rows[tagged, -1] = found.tag_lengths, found.numbers
        if (rows[:, -1] - np.uint64(1) > np.uint64(GTID_NUMBER_MAX - 1)).any():
            return None
        lengths = np.zeros(len(places), dtype=np.int64)
        lengths[plain] = self._read_transaction_lengths(places[plain], stops[plain])
        lengths[tagged] = found.transaction_lengths.astype(np.int64)
        changes = (rows[1:, :-1] != rows[:-1, :-1]).any(axis=1)
        changes |= rows[1:, -1] != rows[:-1, -1] + np.uint64(1)
        firsts, lasts = _consecutive_gtid_range_indexes(changes)
        names = [rows[first, :-1].tobytes() for first in firsts]
        runs = [
            GtidRange(
                uuid=name[:16],
                tag=name[16 : 16 + name[-8]].decode("ascii", "replace"),
                first=int(rows[first, -1]),
                last=int(rows[last, -1]),
            )
            for name, first, last in zip(names, firsts, lasts, strict=True)
        ]
        if not all(map(is_valid_gtid_tag, {run.tag for run in runs} - {""})):
            return None
        return lengths, runs

    def _read_mariadb_gtids(self, places: IndexArray, stops: IndexArray) -> list[GtidRange]:
        if (stops - places < MARIADB_GTID_BYTES_MIN).any():
            raise MalformedEventError("a GTID event is too short")
        u32, u64 = self._buffer.unaligned_int_view("<u4"), self._buffer.unaligned_int_view("<u8")
        domains, servers = u32[places + GTID_DOMAIN_OFFSET], u32[places + GTID_SERVER_ID_OFFSET]
        numbers = u64[places + GTID_SEQUENCE_OFFSET]
        # Check that each GTID sequence number is between 1 and `GTID_NUMBER_MAX`. The array is unsigned, so 0 minus 1
        # wraps to a huge value, and one comparison checks both limits.
        if (numbers - 1 > GTID_NUMBER_MAX - 1).any():
            raise MalformedEventError("a GTID event has an invalid GTID")
        changes = (domains[1:] != domains[:-1]) | (servers[1:] != servers[:-1])
        changes |= numbers[1:] != numbers[:-1] + 1
        firsts, lasts = _consecutive_gtid_range_indexes(changes)
        return [
            GtidRange(
                uuid=make_domain_server_key(int(domains[first]), int(servers[first])),
                tag="",
                first=int(numbers[first]),
                last=int(numbers[last]),
            )
            for first, last in zip(firsts, lasts, strict=True)
        ]

    def classify_gtid_events(self, places: IndexArray, types: EventCodeArray) -> EventCodeArray:
        """Return `EventBoundaryRole.GTID_BEGIN` for each MariaDB GTID event that also acts as its transaction's BEGIN,
        and `EventBoundaryRole.GTID` for every other GTID event.
        """
        classes = np.full(len(places), EventBoundaryRole.GTID, dtype=np.uint8)
        if not len(places):
            return classes
        flags = self._buffer.bytes8[places + GTID_FLAGS_OFFSET]
        begins = (types == EventType.GTID_MARIADB) & ((flags & (FLAG_STANDALONE | FLAG_COMPLETED_XA)) == 0)
        classes[begins] = EventBoundaryRole.GTID_BEGIN
        return classes

    def _read_gtids_one_by_one(
        self, places: IndexArray, stops: IndexArray, types: EventCodeArray, *, allow_anonymous: bool
    ) -> tuple[IndexArray, list[GtidRange]]:
        """Read GTID events in a Python loop, as the fallback for tagged or anonymous transactions."""
        lengths: list[int] = []
        runs: list[GtidRange] = []
        view = self._buffer.view
        if (types == EventType.GTID_MARIADB).any():
            raise MalformedEventError("GTID events of MySQL and of MariaDB are mixed in one file")
        for place, stop in zip(places.tolist(), stops.tolist(), strict=True):
            gtid = GtidEvent.decode(view[place:stop], crc_bytes=0)
            if not gtid.uuid and not allow_anonymous:
                raise AnonymousTransactionError("the source sent a transaction without a GTID")
            last = runs[-1] if runs and (runs[-1].uuid, runs[-1].tag) == (gtid.uuid, gtid.tag) else None
            number = gtid.number if gtid.uuid else 1 if last is None else last.last + 1
            if not 0 < number <= GTID_NUMBER_MAX or gtid.transaction_length > TRANSACTION_LENGTH_MAX:
                raise MalformedEventError("a GTID event has an invalid GTID or transaction length")
            if last is not None and last.last + 1 == number:
                last.last = number
            else:
                runs.append(GtidRange(uuid=gtid.uuid, tag=gtid.tag, first=number, last=number))
            lengths.append(gtid.transaction_length)
        return np.array(lengths, dtype=np.int64), runs

    def _read_transaction_lengths(self, places: IndexArray, stops: IndexArray) -> IndexArray:
        """Read each GTID event's transaction length, which follows its one or two timestamps."""
        bytes8 = self._buffer.bytes8
        at = places + (GTID_TIMESTAMP_OFFSET + GTID_TIMESTAMP_BYTES)
        has_length = at < stops
        at += (bytes8[at - 1] >> 7).astype(np.int64) * GTID_TIMESTAMP_BYTES
        has_length &= at < stops
        lead = bytes8[at]
        lengths: NDArray[np.uint64] = lead.astype(np.uint64)
        if (lead >= 0xFB).any():
            if (has_length & (at + _LENENC_SIZE_BY_FIRST_BYTE[lead] > stops)).any():
                raise MalformedEventError("a GTID event has an invalid transaction length")
            wide = self._buffer.unaligned_int_view("<u8")[at + 1]
            lengths = np.where(lead == 0xFC, wide & 0xFFFF, lengths)
            lengths = np.where(lead == 0xFD, wide & 0xFF_FFFF, lengths)
            lengths = np.where(lead == 0xFE, wide, lengths)
        lengths[~has_length] = 0
        if (lengths > TRANSACTION_LENGTH_MAX).any():
            raise MalformedEventError("a GTID event has an invalid transaction length")
        return lengths.astype(np.int64)

    def classify_query_events(self, places: IndexArray, stops: IndexArray) -> EventCodeArray:
        """Return for each QUERY event whether its SQL text begins a transaction, ends a transaction, or is an ordinary
        statement, as an `EventBoundaryRole`. Raises MalformedEventError.
        """
        classes = np.full(len(places), EventBoundaryRole.STATEMENT, dtype=np.uint8)
        if not len(places):
            return classes
        buffer = self._buffer
        bytes8, u16 = buffer.bytes8, buffer.unaligned_int_view("<u2")
        if (stops - places < QUERY_STATUS_VARS_OFFSET + 1 + self.crc_bytes).any():
            raise MalformedEventError("a QUERY event is too short")
        stops = stops - self.crc_bytes
        texts = places + (QUERY_STATUS_VARS_OFFSET + 1)
        texts += u16[places + QUERY_STATUS_LENGTH_OFFSET]
        texts += bytes8[places + QUERY_SCHEMA_LENGTH_OFFSET]
        lengths = stops - texts
        if (lengths < 0).any():
            raise MalformedEventError("the parts of a QUERY event are longer than the event")
        words = buffer.unaligned_int_view("<u4")[texts]
        is_begin = (lengths == 5) & (words == _BEGIN_FIRST_FOUR_BYTES) & (bytes8[texts + 4] == ord("N"))
        is_commit = (lengths == 6) & (words == _COMMIT_FIRST_FOUR_BYTES) & (u16[texts + 4] == _COMMIT_LAST_BYTES)
        classes[is_begin] = EventBoundaryRole.BEGIN
        classes[is_commit] = EventBoundaryRole.END
        # Other statements that begin or end a transaction, such as ROLLBACK or XA START, start with B, C, R or X in
        # either case. Only statements with those first letters need the slower check.
        rest = _IS_BOUNDARY_FIRST_LETTER[bytes8[texts]] & ~is_begin & ~is_commit
        for query in np.flatnonzero(rest).tolist():
            start, stop = int(texts[query]), int(stops[query])
            classes[query] = classify_query_boundary_role(
                bytes(buffer.view[start : min(stop, start + BOUNDARY_QUERY_PREFIX_BYTES)])
            )
        return classes


def _consecutive_gtid_range_indexes(changes: NDArray[np.bool_]) -> tuple[list[int], list[int]]:
    """Return the first and the last index of each range of consecutive GTIDs in a sequence.
    `changes[i]` is true if GTID i + 1 starts a new range.
    """
    firsts = [0, *(np.flatnonzero(changes) + 1).tolist()]
    return firsts, [*(first - 1 for first in firsts[1:]), len(changes)]


@dataclass(frozen=True, slots=True, kw_only=True)
class TaggedGtids:
    """The decoded fields of many tagged GTID events, as numpy arrays with one row per event. The bytes of each uuid and
    tag are packed into 64-bit integers for fast comparison.
    """

    uuids: Uint64Array
    tags: Uint64Array
    tag_lengths: IndexArray
    numbers: Uint64Array
    transaction_lengths: Uint64Array


class _BulkTaggedGtidFieldReader:
    """Decodes many tagged GTID events in parallel with numpy. Each call reads the next field of every event; `at` holds
    each event's current buffer offset.
    """

    def __init__(self, buffer: ReceiveBuffer, at: IndexArray) -> None:
        self.at = at
        self._bytes8 = buffer.bytes8
        self._words = buffer.unaligned_int_view("<u8")
        self._last = len(self._words) - 2

    def read_unsigned_varints(self) -> Uint64Array:
        at = np.minimum(self.at, self._last)
        first = self._bytes8[at]
        more = _VARINT_EXTRA_BYTES[first]
        short = (self._words[at] & _VARINT_BIT_MASKS[first]) >> (more + 1).astype(np.uint64)
        self.at = self.at + 1 + more
        return np.where(more == 8, self._words[at + 1], short)

    def uuids(self) -> Uint64Array:
        each = np.empty((len(self.at), 16), dtype=np.uint8)
        for place in range(16):
            each[:, place] = self.read_unsigned_varints().astype(np.uint8)
        return each.view("<u8")

    def read_tags(self, lengths: IndexArray) -> Uint64Array:
        words = np.empty((len(self.at), TAG_LENGTH_IN_UINT64S), dtype=np.uint64)
        for word in range(TAG_LENGTH_IN_UINT64S):
            at = np.minimum(self.at + 8 * word, self._last)
            words[:, word] = self._words[at] & _BIT_MASK_BY_BYTE_COUNT[np.clip(lengths - 8 * word, 0, 8)]
        self.at = self.at + lengths
        return words


def decode_tagged_gtids(buffer: ReceiveBuffer, places: IndexArray, stops: IndexArray) -> TaggedGtids | None:
    """Decode many tagged GTID events at once. Return None if the events differ in layout or look invalid; the caller
    must then decode them one by one.

    `places` and `stops` are the buffer offsets at which the events start and end, excluding their checksums.
    """
    reader = _BulkTaggedGtidFieldReader(buffer, places + EVENT_HEADER_BYTES)
    if (reader.read_unsigned_varints() != 1).any():
        return None
    reader.read_unsigned_varints()  # Skip the size of the event body.
    # Skip each tagged GTID event's "last non-ignorable field id", which MySQL uses for forward compatibility.
    reader.read_unsigned_varints()
    count = len(places)
    uuids, tags = (np.zeros((0, 2), dtype=np.uint64), np.zeros((count, TAG_LENGTH_IN_UINT64S), dtype=np.uint64))
    tag_lengths = np.zeros(count, dtype=np.int64)
    numbers = lengths = np.zeros(count, dtype=np.uint64)
    for _ in range(_EVENT_FIELDS_MAX):
        if (reader.at >= stops).all():
            break
        fields = reader.read_unsigned_varints()
        field = int(fields[0])
        if (fields != field).any() or (reader.at > stops).any():
            return None
        if field == 1:
            uuids = reader.uuids()
        elif field == 2:
            numbers = reader.read_unsigned_varints()
        elif field == 3:
            said = reader.read_unsigned_varints()
            if (said > GTID_TAG_LENGTH_MAX).any():
                return None
            tag_lengths = said.astype(np.int64)
            tags = reader.read_tags(tag_lengths)
        elif field == 8:
            lengths = reader.read_unsigned_varints()
        elif field <= 7:
            reader.read_unsigned_varints()
        else:
            break
        if (reader.at > stops).any():
            return None
    # MySQL encodes the GTID's transaction number as a signed integer with the sign in the lowest bit. Reject negative
    # numbers, and then shift the sign bit out.
    if len(uuids) != count or (numbers & np.uint64(1)).any():
        return None
    numbers = numbers >> np.uint64(1)
    if not ((numbers > 0) & (numbers <= GTID_NUMBER_MAX)).all():
        return None
    return TaggedGtids(uuids=uuids, tags=tags, tag_lengths=tag_lengths, numbers=numbers, transaction_lengths=lengths)
