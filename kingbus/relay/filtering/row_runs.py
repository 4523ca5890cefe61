"""Applies a user's table filter (`--tables`) to many row-based transactions at once with numpy.
This is a fast path whose output is identical to that of `event_filter`, which handles one binlog event at a time.
"""

from collections.abc import Iterator
from functools import lru_cache
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from kingbus.base.crc import crc32
from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.mysql.binlog.boundary import IndexArray
from kingbus.mysql.binlog.checksum import CRC_BYTES
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.events import QUERY_SCHEMA_LENGTH_OFFSET
from kingbus.mysql.binlog.header import (
    EVENT_FLAGS_OFFSET,
    EVENT_HEADER_BYTES,
    EVENT_SIZE_OFFSET,
    EVENT_TYPE_OFFSET,
    FLAG_IGNORABLE,
)
from kingbus.mysql.binlog.receive_buffer import PACKET_HEADER_BYTES
from kingbus.mysql.binlog.table_map import ROW_EVENT_BODY_OFFSET
from kingbus.mysql.rows.layout import COMPRESSED_ROW_EVENT_TYPES
from kingbus.mysql.statements.query_events import QueryEvent, TransactionBoundary, classify_boundary_statement
from kingbus.relay.filtering import kinds
from kingbus.relay.filtering.event_filter import COMMIT_QUERY_BODY, SUPPRESS_USE_FLAG_BYTES, is_table_allowed
from kingbus.relay.filtering.kinds import ROW_EVENT_FLAGS_OFFSET, STATEMENT_END_FLAG
from kingbus.relay.filtering.packet_buffer import FilteredPackets, UnfilterableTransactionError

PACKET_EVENT_OFFSET: Final = PACKET_HEADER_BYTES + 1
_KIND_BY_EVENT_TYPE: Final = np.frombuffer(kinds.KIND_OF_EVENT_TYPE, np.uint8)
_QUERY_SCHEMA_LENGTH_PACKET_OFFSET: Final = PACKET_EVENT_OFFSET + QUERY_SCHEMA_LENGTH_OFFSET
"""The offset, in a packet with a QUERY event, of the event's schema length field. The bytes from there on (the "tail")
are identical in all BEGIN events of sessions with the same settings, so they need to be parsed only once.
"""
_BEGIN_OR_COMMIT_EVENT_BYTES_MAX: Final = 512
_SLICE_COPY_COST_BYTES: Final = 256
"""The overhead of copying one slice in Python, expressed as the number of bytes that numpy can mask in the same time.
It decides whether the events that pass the filter are collected by slices or by a boolean mask.
"""

ByteArray = NDArray[np.uint8]
BoolArray = NDArray[np.bool_]


class BulkRowFilter:
    """Removes the row events of tables outside `patterns` from a batch of binlog events, using numpy to process many
    transactions at once.

    `data` holds MySQL packets with one complete event each. `offsets` holds the start offset of each packet, followed
    by the end offset of the last packet.
    """

    def __init__(
        self, data: memoryview, offsets: IndexArray, patterns: TablePatterns, crc_bytes: int, *, unpacks: bool = False
    ) -> None:
        self._data = np.frombuffer(data, np.uint8)
        self._offsets = offsets
        self._patterns = patterns
        self._crc_bytes = crc_bytes
        self._sizes = np.diff(offsets)
        types = self._data[offsets[:-1] + (PACKET_EVENT_OFFSET + EVENT_TYPE_OFFSET)]
        self._kinds = kind = _KIND_BY_EVENT_TYPE.take(types)
        if len(unknown := np.flatnonzero(kind == kinds.UNKNOWN)):
            flags = self._data[offsets[unknown] + (PACKET_EVENT_OFFSET + EVENT_FLAGS_OFFSET)]
            kind[unknown[flags & FLAG_IGNORABLE > 0]] = kinds.DROPPED
        is_odd = (kind == kinds.UNKNOWN) | (kind > kinds.DROPPED) | (kind == kinds.QUERY)
        is_odd |= (self._sizes <= PACKET_EVENT_OFFSET + ROW_EVENT_BODY_OFFSET + crc_bytes) & (kind != kinds.END)
        is_odd |= types == int(EventType.XA_PREPARE)
        if unpacks:
            is_odd |= (types >= COMPRESSED_ROW_EVENT_TYPES.start) & (types < COMPRESSED_ROW_EVENT_TYPES.stop)
        self.is_empty = False
        """Whether the current transaction is empty so far, because everything after its BEGIN was dropped. The caller
        copies this from `EventFilter` before calling `filter_event_range`, and copies it back afterwards.
        """
        self.ends_transaction = kind == kinds.END
        self._tails: list[bytes] = []
        self._tail_of = np.full(len(kind), -1)
        is_short = (self._sizes < _BEGIN_OR_COMMIT_EVENT_BYTES_MAX) & (
            self._sizes > _QUERY_SCHEMA_LENGTH_PACKET_OFFSET + crc_bytes
        )
        queries = np.flatnonzero((types == int(EventType.QUERY)) & is_short)
        frames = self._find_begin_and_commit_queries(queries)
        is_odd[queries] = frames == int(TransactionBoundary.NONE)
        self.ends_transaction[queries] = frames == int(TransactionBoundary.ENDS)
        rows = np.flatnonzero((kind == kinds.ROWS) & ~is_odd)
        self._is_last = np.zeros(len(kind), np.bool_)
        self._is_last[rows] = (
            self._data[offsets[rows] + (PACKET_EVENT_OFFSET + ROW_EVENT_FLAGS_OFFSET)] & STATEMENT_END_FLAG
        )
        self._odd = np.append(np.flatnonzero(is_odd), len(kind))

    def _find_begin_and_commit_queries(self, queries: IndexArray) -> IndexArray:
        """Return for each of the QUERY events `queries` whether it begins a transaction, ends one, or does neither.

        Also store the replacement bytes for BEGIN and COMMIT events that have to be rewritten before they are sent.
        """
        sizes = self._sizes[queries] - (_QUERY_SCHEMA_LENGTH_PACKET_OFFSET + self._crc_bytes)
        tails, which = _deduplicate_byte_strings(
            self._data, self._offsets[queries] + _QUERY_SCHEMA_LENGTH_PACKET_OFFSET, sizes
        )
        read = [_classify_as_begin_or_commit(tail) for tail in tails]
        self._tails = [tail for _, tail in read]
        changes = np.array([new != old for new, old in zip(self._tails, tails, strict=True)], bool)
        self._tails.append(COMMIT_QUERY_BODY[QUERY_SCHEMA_LENGTH_OFFSET - EVENT_HEADER_BYTES :])
        self._tail_of[queries] = np.where(changes[which], which, -1)
        return np.array([frame for frame, _ in read], np.int64)[which]

    def find_bulk_filterable_range(self, first: int) -> tuple[int, int]:
        """Find the events from the index `first` on that can be filtered in bulk. Return the end index of that range,
        and the index of the next event that must be filtered individually.

        The range ends after a complete transaction, or after a complete statement if the transaction continues in the
        next batch of events.
        """
        odd = int(self._odd[self._odd.searchsorted(first)])
        ends = self.ends_transaction[first:odd]
        if odd == len(self._kinds):
            ends = ends | self._is_last[first:]
        return (odd - int(ends[::-1].argmax()) if ends.any() else first), odd

    def filter_event_range(self, first: int, last: int, position: int, *, is_for_mysql: bool) -> FilteredPackets | None:
        """Apply the table filter with numpy to the binlog events with the indexes `first` to `last`
        - 1, and return the packets to send. `position` is the binlog position of the first event.

        Return None if the events are unusual, so that the caller must pass them to `EventFilter` one at a time.
        """
        kind, is_last = self._kinds[first:last], self._is_last[first:last]
        offsets, sizes = self._offsets[first:last], self._sizes[first:last]
        keep = kind <= kinds.QUERY
        maps, rows = np.flatnonzero(kind == kinds.MAP), np.flatnonzero(kind == kinds.ROWS)
        statement: IndexArray = np.cumsum(is_last | keep) - is_last
        new_last = rows
        if len(rows):
            found = self._mask_events_of_allowed_tables(offsets, sizes, maps, rows, statement)
            if found is None or not is_last[rows[_is_last_of_group(statement[rows])]].all():
                return None
            rows = rows[found[1]]
            has_rows = np.zeros(statement[-1] + 1, np.bool_)
            has_rows[statement[rows]] = keep[rows] = True
            keep[maps] = found[0] & has_rows[statement[maps]]
            new_last = rows[_is_last_of_group(statement[rows]) & ~is_last[rows]]
        kept = np.flatnonzero(keep)
        if not len(kept):
            return FilteredPackets(memoryview(b""), kept, position)
        lengths, tails = sizes[kept], self._tail_of[first:last][kept]
        is_begin = (kind[kept] == kinds.QUERY) & ~self.ends_transaction[first:last][kept]
        commits = kept[:0]
        if is_for_mysql:
            is_empty = np.append(self.is_empty, is_begin[:-1])
            commits = np.flatnonzero(is_empty & (kind[kept] == kinds.END))
            if keep[np.maximum(kept[commits] - 1, 0)].any():
                # Fall back to filtering event by event. An emptied transaction's XID event is replaced by a longer
                # COMMIT event, and here no dropped event precedes the XID to provide the extra bytes.
                return None
            tails[commits] = len(self._tails) - 1
        self.is_empty = bool(is_begin[-1])
        changed = np.flatnonzero(tails >= 0)
        tail_sizes = np.array([len(tail) for tail in self._tails], np.int64)
        lengths[changed] = tail_sizes[tails[changed]] + (_QUERY_SCHEMA_LENGTH_PACKET_OFFSET + self._crc_bytes)
        starts = offsets[kept]
        starts[commits] += sizes[kept[commits]] - lengths[commits]
        out, places = _concatenate_parts(self._data, starts, lengths), np.cumsum(lengths) - lengths
        if len(commits):
            self._write_commit_event_headers(out, places[commits], offsets[kept[commits]])
        self._write_query_lengths_and_bodies(out, places[changed], lengths[changed], tails[changed])
        flagged = kept.searchsorted(new_last)
        out[places[flagged] + (PACKET_EVENT_OFFSET + ROW_EVENT_FLAGS_OFFSET)] |= STATEMENT_END_FLAG
        if self._crc_bytes:
            changed = np.concatenate((changed, flagged))
            _write_checksums(out, places[changed] + PACKET_EVENT_OFFSET, lengths[changed] - PACKET_EVENT_OFFSET)
        count = int(kept[-1]) + 1
        end = position + int(self._offsets[first + count] - offsets[0]) - count * PACKET_EVENT_OFFSET
        return FilteredPackets(out.data, places, end)

    def _mask_events_of_allowed_tables(
        self, offsets: IndexArray, sizes: IndexArray, maps: IndexArray, rows: IndexArray, statement: IndexArray
    ) -> tuple[BoolArray, BoolArray] | None:
        """Return two boolean arrays that say whether the user may see the table of each TABLE_MAP event in `maps`, and
        of each row event in `rows`.

        Return None if the events are malformed or unusual, so that the slower event-by-event filter must handle them.
        """
        if not len(maps) or statement[-1] >> 16:
            return None
        data, names_at = self._data, offsets[maps] + (PACKET_EVENT_OFFSET + ROW_EVENT_BODY_OFFSET)
        lengths = data[names_at].astype(np.int64) + 3
        lengths += data.take(names_at + lengths - 1, mode="clip")
        if (lengths > sizes[maps] - (PACKET_EVENT_OFFSET + ROW_EVENT_BODY_OFFSET + self._crc_bytes)).any():
            return None
        names, which = _deduplicate_byte_strings(data, names_at, lengths)
        try:
            wanted = np.array([is_table_allowed(self._patterns, bytes(ROW_EVENT_BODY_OFFSET) + each) for each in names])
        except UnfilterableTransactionError:
            return None
        # Build keys that match each row event to its TABLE_MAP event. A key combines the 48-bit table id with the
        # statement's number, because a table id is valid only within one statement.
        words = _unaligned_view(data, "<u8")
        map_keys, row_keys = (
            words[offsets[each] + (PACKET_EVENT_OFFSET + ROW_EVENT_FLAGS_OFFSET - 8)] >> np.uint64(16)
            | statement[each].astype(np.uint64) << np.uint64(48)
            for each in (maps, rows)
        )
        if np.array_equal(map_keys, row_keys) and (map_keys[1:] > map_keys[:-1]).all():
            own = np.arange(len(maps))
        else:
            order = map_keys.argsort(kind="stable")
            own = order[map_keys[order].searchsorted(row_keys, side="right") - 1]
        if (map_keys[own] != row_keys).any() or (maps[own] > rows).any():
            return None
        return wanted[which], wanted[which[own]]

    def _write_commit_event_headers(self, out: ByteArray, places: IndexArray, xids: IndexArray) -> None:
        """Write the headers of the COMMIT events that replace the XID events of emptied transactions. Each header is
        copied from its XID event, with the type changed to QUERY.
        """
        size = PACKET_EVENT_OFFSET + EVENT_HEADER_BYTES - len(SUPPRESS_USE_FLAG_BYTES)
        _unaligned_view(out, f"V{size}")[places] = _unaligned_view(self._data, f"V{size}")[xids]
        _unaligned_view(out, f"S{_QUERY_SCHEMA_LENGTH_PACKET_OFFSET - size}")[places + size] = SUPPRESS_USE_FLAG_BYTES
        out[places + (PACKET_EVENT_OFFSET + EVENT_TYPE_OFFSET)] = EventType.QUERY

    def _write_query_lengths_and_bodies(
        self, out: ByteArray, places: IndexArray, lengths: IndexArray, tails: IndexArray
    ) -> None:
        words = _unaligned_view(out, "<u4")
        words[places] = lengths - PACKET_HEADER_BYTES
        words[places + (PACKET_EVENT_OFFSET + EVENT_SIZE_OFFSET)] = lengths - PACKET_EVENT_OFFSET
        for size, group in _group_indexes_by_value(lengths - (_QUERY_SCHEMA_LENGTH_PACKET_OFFSET + self._crc_bytes)):
            table = np.array(self._tails, f"S{size}")
            _unaligned_view(out, f"S{size}")[places[group] + _QUERY_SCHEMA_LENGTH_PACKET_OFFSET] = table[tails[group]]


@lru_cache(maxsize=1024)
def _classify_as_begin_or_commit(tail: bytes) -> tuple[int, bytes]:
    """Classify a QUERY event as beginning a transaction, ending a transaction, or neither. `tail` is the event's bytes
    from its schema length field on.

    Return the `TransactionBoundary` value and the bytes to send in place of `tail`. For events such as BEGIN and
    COMMIT, those bytes omit the names that a restricted user must not see.
    """
    try:
        query = QueryEvent.decode(bytes(QUERY_SCHEMA_LENGTH_OFFSET) + tail)
    except MalformedEventError:
        return TransactionBoundary.NONE, tail
    frame = TransactionBoundary.NONE if query.text().startswith(b"XA") else classify_boundary_statement(query.text())
    return frame, query.encode_without_names(pads=False)[QUERY_SCHEMA_LENGTH_OFFSET:] if frame else tail


def _unaligned_view(data: ByteArray, dtype: str) -> NDArray[Any]:
    """Return an overlapping numpy view of `data`, in which element `i` is the `dtype` value that starts at byte offset
    `i`.
    """
    return np.ndarray((len(data) - np.dtype(dtype).itemsize + 1,), dtype, data.data, strides=(1,))


def _is_last_of_group(numbers: IndexArray) -> BoolArray:
    is_last = np.ones(len(numbers), np.bool_)
    is_last[:-1] = numbers[1:] != numbers[:-1]
    return is_last


def _group_indexes_by_value(numbers: IndexArray) -> Iterator[tuple[int, IndexArray]]:
    """Yield each distinct number with the indexes at which it occurs."""
    order = numbers.argsort(kind="stable")
    start = 0
    for last in np.flatnonzero(_is_last_of_group(numbers[order])).tolist():
        yield int(numbers[order[last]]), order[start : last + 1]
        start = last + 1


def _deduplicate_byte_strings(data: ByteArray, places: IndexArray, sizes: IndexArray) -> tuple[list[bytes], IndexArray]:
    """Deduplicate the byte strings in `data` that start at the offsets `places` and have the lengths `sizes`. Return
    the distinct strings, and for each offset the index of its string in that list.
    """
    found: list[bytes] = []
    which = np.empty(len(places), np.int64)
    for size, group in _group_indexes_by_value(sizes):
        strings = _unaligned_view(data, f"V{size}")[places[group]]
        joined = strings.tobytes()
        if joined[size:] == joined[:-size]:
            which[group] = len(found)
            found.append(joined[:size])
            continue
        listed = strings.tolist()
        numbers = {each: at for at, each in enumerate(dict.fromkeys(listed), len(found))}
        which[group] = np.fromiter(map(numbers.__getitem__, listed), np.int64, len(listed))
        found += numbers
    return found, which


def _concatenate_parts(data: ByteArray, starts: IndexArray, lengths: IndexArray) -> ByteArray:
    """Concatenate the parts of `data` that have these starts and lengths."""
    ends = starts + lengths
    breaks = np.flatnonzero(starts[1:] != ends[:-1])
    starts, ends = starts[np.append(0, breaks + 1)], ends[np.append(breaks, -1)]
    if len(starts) * _SLICE_COPY_COST_BYTES < ends[-1] - starts[0]:
        parts = map(data.data.__getitem__, map(slice, starts.tolist(), ends.tolist(), strict=False))
        return np.frombuffer(bytearray().join(parts), np.uint8)
    counts = np.diff(np.column_stack((starts, ends)).ravel())
    kept: ByteArray = data[starts[0] : ends[-1]][np.repeat(np.arange(len(counts)) & 1 == 0, counts)]
    return kept


def _write_checksums(out: ByteArray, events: IndexArray, sizes: IndexArray) -> None:
    words = _unaligned_view(out, "<u4")
    for size, group in _group_indexes_by_value(sizes - CRC_BYTES):
        bodies = _unaligned_view(out, f"V{size}")[events[group]].tolist()
        words[events[group] + size] = np.fromiter(map(crc32, bodies), np.uint32, len(bodies))
