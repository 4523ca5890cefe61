"""Summarizes which tables and statements occur in a range of binlog events, so that a search can skip that range
without reading it.

The relevant events of a batch are located with numpy, all at once. This module does no I/O, and must not depend on what
is searched for.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Final, Self

import numpy as np
import numpy.typing as npt
from google.protobuf.message import DecodeError

from kingbus.base.pb import record_pb2
from kingbus.mysql.binlog.arrays import Int64Array
from kingbus.mysql.binlog.checksum import CRC_BYTES
from kingbus.mysql.binlog.event_types import ALL_ROW_EVENT_TYPES, EventType
from kingbus.mysql.binlog.events import (
    LOAD_QUERY_EXTRA_BYTES,
    QUERY_SCHEMA_LENGTH_OFFSET,
    QUERY_STATUS_LENGTH_OFFSET,
    QUERY_STATUS_VARS_OFFSET,
    TABLE_ID_BYTES,
)
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES
from kingbus.mysql.binlog.mariadb_gtid import is_mariadb_domain_server_key
from kingbus.mysql.binlog.packet_layout import PACKET_EVENT_OFFSET
from kingbus.mysql.binlog.table_map import ROW_EVENT_BODY_OFFSET
from kingbus.relay.log.served_batch import DecodedEventBatch

TABLE_NAMES_BYTES_MAX: Final = 32 << 10
"""Each range of binlog events has a summary that lists its tables, so that searches can skip the range. If the table
names total more than this many bytes, the summary lists none, and the range may match any table.
"""
STATEMENT_TEXT_BYTES_MAX: Final = 64 << 10
"""Searches skip binlog events by a Bloom filter of their SQL statements. No filter is built for a batch of events with
more than this many bytes of SQL, because most of its bits would be set.
"""
_BLOOM_FILTER_HASH_BITS: Final = 14

EventTypeArray = npt.NDArray[np.uint8]
TableAndEventType = tuple[bytes, bytes, int]
"""One item of the summary that lets a binlog search skip data: a case-folded schema name, a case-folded table name, and
the type of a binlog event that occurs for that table.
"""


def build_event_type_mask(*types: int) -> npt.NDArray[np.bool_]:
    """Build a boolean array, indexed by binlog event type code, that is True only for `types`."""
    table = np.zeros(256, dtype=np.bool_)
    table[list(types)] = True
    return table


COMPRESSED_EVENT_MASK: Final = build_event_type_mask(EventType.TRANSACTION_PAYLOAD, EventType.QUERY_COMPRESSED)
"""A lookup table, indexed by binlog event type code, that is True for compressed events. Their tables and statements
cannot be seen without decompressing them.
"""
ANNOTATION_EVENT_MASK: Final = build_event_type_mask(EventType.ROWS_QUERY, EventType.ANNOTATE_ROWS)
ROW_EVENT_MASK: Final = build_event_type_mask(*ALL_ROW_EVENT_TYPES)
_STATEMENT_EVENT_MASK: Final = build_event_type_mask(EventType.QUERY, EventType.EXECUTE_LOAD_QUERY)
_TRIVIAL_STATEMENT_BYTES: Final = len("ROLLBACK")
"""A binlog statement no longer than "ROLLBACK", such as BEGIN or COMMIT, changes no data, and is left out of the
summaries used for searching.
"""
_SAVEPOINT_PREFIXES: Final = [int.from_bytes(each, "little") for each in (b"SAVEPOINT"[:7], b"ROLLBAC")]
"""The first seven bytes of `SAVEPOINT` and `ROLLBACK` as integers, by which numpy recognizes savepoint statements in
the binlog. These statements change no data and are ignored by searches.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class BinlogContentSummary:
    """A summary of the tables and SQL statements in a range of binlog events, by which a search can skip that range.

    `tables` has a (schema, table, event type) item for each TABLE_MAP and each type of row event. The names are empty
    if the TABLE_MAP is in an earlier batch. `statements` is a Bloom filter of all two- and three-byte sequences in the
    lower-cased data-changing statements and their default schemas. The statements themselves are not kept, because they
    may contain row data and passwords. Either field is None if there was too much to summarize.
    """

    tables: frozenset[TableAndEventType] | None = frozenset()
    statements: int | None = 0
    has_annotation_events: bool = False
    """Whether the summarized binlog events include a ROWS_QUERY or ANNOTATE_ROWS event, which carries the SQL text of
    the row events after it.
    """
    has_compressed_events: bool = False

    def may_contain_word(self, word: bytes) -> bool:
        """Return whether an SQL statement in the summarized binlog events may contain the lower-case `word`. The Bloom
        filter can give false positives, but no false negatives.
        """
        if self.statements is None:
            return True
        bits = _cached_word_bloom_filter(word)
        return self.statements != 0 and self.statements & bits == bits

    def union(self, other: BinlogContentSummary) -> BinlogContentSummary:
        """Return a summary of the tables and statements in both ranges of binlog events, this range and `other`."""
        tables = statements = None
        if self.tables is not None and other.tables is not None:
            tables = (
                self.tables
                if other.tables <= self.tables
                else _drop_tables_if_over_size_limit(self.tables | other.tables)
            )
        if self.statements is not None and other.statements is not None:
            statements = self.statements | other.statements
        return BinlogContentSummary(
            tables=tables,
            statements=statements,
            has_annotation_events=self.has_annotation_events or other.has_annotation_events,
            has_compressed_events=self.has_compressed_events or other.has_compressed_events,
        )

    def encode(self) -> bytes:
        """Serialize this summary of binlog tables and statements as protobuf. Equal summaries always give
        equal bytes.
        """
        bits = self.statements or 0
        stored = record_pb2.Contents(
            statements=bits.to_bytes((bits.bit_length() + 7) // 8, "little"),
            has_more_tables=self.tables is None,
            has_more_statements=self.statements is None,
            has_annotations=self.has_annotation_events,
            has_compressed=self.has_compressed_events,
        )
        types: dict[tuple[bytes, bytes], list[int]] = {}
        for schema, name, type_ in sorted(self.tables or ()):
            types.setdefault((schema, name), []).append(type_)
        for (schema, name), own in types.items():
            stored.tables.add(schema=schema, name=name, types=bytes(own))
        return stored.SerializeToString(deterministic=True)

    @classmethod
    def decode(cls, data: bytes) -> Self | None:
        """Decode a summary of binlog tables and statements from its protobuf bytes, or return None if the bytes are
        damaged.
        """
        try:
            stored = record_pb2.Contents.FromString(data)
        except DecodeError:
            return None
        tables = ((each.schema, each.name, type_) for each in stored.tables for type_ in each.types)
        bits = int.from_bytes(stored.statements, "little")
        return cls(
            tables=None if stored.has_more_tables else frozenset(tables),
            statements=None if stored.has_more_statements else bits,
            has_annotation_events=stored.has_annotations,
            has_compressed_events=stored.has_compressed,
        )


def may_contain_statement_words(gtids: GtidSet, contents: BinlogContentSummary | None, words: Sequence[bytes]) -> bool:
    """Return whether a range of binlog events may contain an SQL statement with any of `words`.
    Only the range's GTIDs and its stored summary `contents` are consulted, so that a search can skip the range unread.
    """
    if contents is None:
        return True
    if contents.has_compressed_events and (not gtids or any(map(is_mariadb_domain_server_key, gtids.uuids()))):
        # Assume a match, because MariaDB can compress statements, which hides their words. MySQL compresses only row
        # events.
        return True
    return any(map(contents.may_contain_word, words))


def find_statements_with_words(
    words: Sequence[bytes], batch: DecodedEventBatch, packets: Int64Array, *, crc_bytes: int
) -> Iterator[tuple[int, bytes]]:
    """Yield the packet number and bytes of each binlog statement event, among the batch's packets numbered `packets`,
    that contains any of the lower-case `words`.

    Compressed statements are always yielded, because their text is not visible. An event of 16 MiB or more is
    truncated.
    """
    for packet in packets.tolist():
        start, end = batch.packet_offsets[packet : packet + 2].tolist()
        event = bytes(batch.packets[start + PACKET_EVENT_OFFSET : end - crc_bytes])
        is_compressed = batch.event_type(packet) == EventType.QUERY_COMPRESSED
        if is_compressed or any(map(event.lower().__contains__, words)):
            yield packet, event


def summarize_batch_contents(batch: DecodedEventBatch, count: int, *, has_checksums: bool) -> BinlogContentSummary:
    """Summarize the tables and SQL statements in the first `count` MySQL packets of a batch of binlog events, so that
    later searches can skip the batch.
    """
    types = get_packet_event_types(batch, count)
    _, schemas, _, ends = locate_batch_statements(batch, types, crc_bytes=CRC_BYTES * has_checksums)
    statements = None
    if int((ends - schemas).sum()) <= STATEMENT_TEXT_BYTES_MAX:
        statements = _compute_bloom_filter(
            b"\0".join(sorted(_extract_distinct_byte_ranges(batch, schemas, ends))).lower()
        )
    return BinlogContentSummary(
        tables=_drop_tables_if_over_size_limit(_collect_table_events(batch, types)),
        statements=statements,
        has_annotation_events=bool(ANNOTATION_EVENT_MASK[types].any()),
        has_compressed_events=bool(COMPRESSED_EVENT_MASK[types].any()),
    )


def _drop_tables_if_over_size_limit(tables: frozenset[TableAndEventType]) -> frozenset[TableAndEventType] | None:
    names = {(schema, name) for schema, name, _ in tables}
    return tables if sum(len(schema + name) for schema, name in names) <= TABLE_NAMES_BYTES_MAX else None


def _compute_bloom_filter(text: bytes) -> int:
    """Return a Bloom filter of all two- and three-byte sequences in `text`, as the bits of an integer. The filters are
    stored on disk, so the hash function must never change.
    """
    if len(text) < 2:
        return 0
    letters = np.frombuffer(text, np.uint8).astype(np.uint32)
    pairs = letters[:-1] << 8 | letters[1:]
    grams = np.concatenate((pairs, (pairs[:-1] + (1 << 16)) << 8 | letters[2:]))
    bits = np.zeros(1 << _BLOOM_FILTER_HASH_BITS, np.bool_)
    bits[grams * np.uint32(0x9E3779B1) >> (32 - _BLOOM_FILTER_HASH_BITS)] = True
    return int.from_bytes(np.packbits(bits, bitorder="little").tobytes(), "little")


_cached_word_bloom_filter: Final = lru_cache(maxsize=256)(_compute_bloom_filter)


def get_packet_event_types(batch: DecodedEventBatch, count: int) -> EventTypeArray:
    """Return the binlog event type in each of the batch's first `count` MySQL packets, or 0 for a packet that continues
    a large event.
    """
    return np.where(batch.event_start_mask[:count], batch.event_types[:count], np.uint8(0))


def locate_batch_statements(
    batch: DecodedEventBatch, types: EventTypeArray, *, crc_bytes: int
) -> tuple[Int64Array, Int64Array, Int64Array, Int64Array]:
    """Locate the SQL statements in a batch of binlog events, except those like BEGIN and SAVEPOINT that change no data.

    Return four arrays with an item per statement: the packet number, and the byte offsets of the default schema, the
    start of the SQL text, and the end of the SQL text.
    """
    packets = np.flatnonzero(_STATEMENT_EVENT_MASK[types])
    places = batch.packet_offsets[packets] + PACKET_EVENT_OFFSET
    ends = batch.packet_offsets[packets + 1] - crc_bytes
    schemas = places + QUERY_STATUS_VARS_OFFSET + batch.read_integers_at(places + QUERY_STATUS_LENGTH_OFFSET, 2)
    schemas += LOAD_QUERY_EXTRA_BYTES * (types[packets] == EventType.EXECUTE_LOAD_QUERY)
    texts = schemas + 1 + batch.read_integers_at(places + QUERY_SCHEMA_LENGTH_OFFSET, 1)
    long = np.flatnonzero(ends - texts > _TRIVIAL_STATEMENT_BYTES)
    if len(long):
        long = long[~np.isin(batch.read_integers_at(texts[long], 7), _SAVEPOINT_PREFIXES)]
    return packets[long], schemas[long], texts[long], ends[long]


def read_event_table_ids(batch: DecodedEventBatch, packets: Int64Array) -> Int64Array:
    """Return the table id of each TABLE_MAP or row event whose packet number in the batch is listed in `packets`."""
    return batch.read_integers_at(
        batch.packet_offsets[packets] + PACKET_EVENT_OFFSET + EVENT_HEADER_BYTES, TABLE_ID_BYTES
    )


def casefold_identifier(name: bytes) -> bytes:
    """Case-fold a schema or table name, so that names in any alphabet compare without regard to case."""
    return name.decode(errors="replace").casefold().encode()


def map_table_ids_to_names(batch: DecodedEventBatch, maps: Int64Array) -> dict[int, set[tuple[bytes, bytes]]]:
    """Map the table id of each TABLE_MAP event, given by its packet number in `maps`, to the case-folded (schema,
    table) names that the batch uses for that id.
    """
    events = batch.packet_offsets[maps] + PACKET_EVENT_OFFSET
    names = events + ROW_EVENT_BODY_OFFSET + 2 + batch.read_integers_at(events + ROW_EVENT_BODY_OFFSET, 1)
    ends = names + 1 + batch.read_integers_at(names, 1)
    named: dict[int, set[tuple[bytes, bytes]]] = {}
    for head in _extract_distinct_byte_ranges(batch, events + EVENT_HEADER_BYTES, ends):
        body = head[ROW_EVENT_BODY_OFFSET - EVENT_HEADER_BYTES :] or b"\0"
        schema, name = body[1 : 1 + body[0]], body[3 + body[0] :]
        number = int.from_bytes(head[:TABLE_ID_BYTES], "little")
        named.setdefault(number, set()).add((casefold_identifier(schema), casefold_identifier(name)))
    return named


def _collect_table_events(batch: DecodedEventBatch, types: EventTypeArray) -> frozenset[TableAndEventType]:
    named = map_table_ids_to_names(batch, np.flatnonzero(types == EventType.TABLE_MAP))
    found = {(*table, int(EventType.TABLE_MAP)) for each in named.values() for table in each}
    rows = np.flatnonzero(ROW_EVENT_MASK[types])
    numbers = read_event_table_ids(batch, rows)
    starts = batch.transaction_packets
    numbers[rows < (starts[0] if len(starts) else len(types))] = -1
    # Deduplicate with a set instead of `np.unique`, whose first call imports `numpy.ma` and thereby blocks the
    # interpreter for 15 ms.
    for pair in set((numbers << 8 | types[rows]).tolist()):
        found.update((*table, pair & 0xFF) for table in named.get(pair >> 8, [(b"", b"")]))
    return frozenset(found)


def _extract_distinct_byte_ranges(batch: DecodedEventBatch, starts: Int64Array, ends: Int64Array) -> set[bytes]:
    """Cut the byte ranges from `starts[i]` to `ends[i]` out of a batch of binlog events, and return the distinct byte
    strings.
    """
    views = map(batch.packets.__getitem__, map(slice, starts.tolist(), ends.tolist(), strict=False))
    return set(map(memoryview.tobytes, views))
