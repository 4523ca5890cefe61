"""Speeds up a binlog search by using numpy to rule out the events that cannot match.

No matching event is ruled out. The caller parses the remaining events to verify them.
"""

from functools import reduce
from typing import Final

import numpy as np
import numpy.typing as npt

from kingbus.mysql.binlog.arrays import Int64Array
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.packet_layout import PACKET_EVENT_OFFSET
from kingbus.mysql.binlog.table_map import ROW_EVENT_BODY_OFFSET
from kingbus.mysql.rows.layout import CHANGE_KIND_BY_ROW_EVENT_TYPE
from kingbus.mysql.statements.statement import (
    ALL_TABLES,
    CHANGE_KIND_DDL,
    CHANGE_KIND_DELETE,
    CHANGE_KIND_UPDATE,
    INSERT,
    QualifiedTableName,
)
from kingbus.recover.search.commit_times import BoolArray
from kingbus.recover.search.criteria import SearchCriteria
from kingbus.recover.search.phrases import get_cached_search_phrase
from kingbus.relay.log.contents import (
    ANNOTATION_EVENT_MASK,
    COMPRESSED_EVENT_MASK,
    ROW_EVENT_MASK,
    BinlogContentSummary,
    EventTypeArray,
    build_event_type_mask,
    casefold_identifier,
    get_packet_event_types,
    locate_batch_statements,
    map_table_ids_to_names,
    read_event_table_ids,
)
from kingbus.relay.log.served_batch import PACKET_PAYLOAD_MAX, DecodedEventBatch

_PREFILTER_WORDS_MAX: Final = 3
"""When a search looks for a phrase in SQL statements, at most this many of its words are used to preselect events,
because each word costs one pass over the data.
"""


_ROW_EVENT_TYPES_BY_KIND: Final = {
    kind: build_event_type_mask(*(type_ for type_, does in CHANGE_KIND_BY_ROW_EVENT_TYPE.items() if does == kind))
    for kind in (INSERT, CHANGE_KIND_UPDATE, CHANGE_KIND_DELETE)
}
_COMPRESSED_EVENT_TYPE_MASK: Final = COMPRESSED_EVENT_MASK | build_event_type_mask(
    *(it for it in EventType if "COMPRESSED" in it.name)
)
_ASCII_LOWERCASE_TABLE: Final = np.arange(256, dtype=np.uint8)
_ASCII_LOWERCASE_TABLE[65:91] += 32


def _pack_first_four_bytes_as_int(text: str) -> int:
    return int.from_bytes(text.encode()[:4], "little")


_CHANGE_KIND_BY_SQL_PREFIX: Final = {
    **dict.fromkeys(map(_pack_first_four_bytes_as_int, ("insert", "replace", "load")), INSERT),
    _pack_first_four_bytes_as_int("update"): CHANGE_KIND_UPDATE,
    _pack_first_four_bytes_as_int("delete"): CHANGE_KIND_DELETE,
    **dict.fromkeys(
        map(_pack_first_four_bytes_as_int, ("create", "drop", "alter", "truncate", "rename")), CHANGE_KIND_DDL
    ),
}
"""Maps the first four letters of an SQL statement, packed into an integer, to its kind of change (insert, update,
delete or DDL). A statement that begins otherwise may be of any kind.
"""


class CandidateEventFinder:
    """Quickly preselects the binlog events that may match a search.

    Pass the batches of events of one binlog file in order, because the finder remembers the requested tables' ids from
    earlier TABLE_MAP events.
    """

    def __init__(self, criteria: SearchCriteria, *, crc_bytes: int) -> None:
        self._criteria = criteria
        self._tables = criteria.candidate_tables
        self._crc_bytes = crc_bytes
        self._ids: set[int] = set()

    def find_candidate_packets(self, batch: DecodedEventBatch, count: int) -> Int64Array | None:
        """Return the indexes of the packets, among the batch's first `count`, whose events may match the search. Return
        None if the search has no condition by which events could be ruled out.
        """
        criteria = self._criteria
        if not self._tables and not criteria.kind and not criteria.text:
            return None
        types = get_packet_event_types(batch, count)
        parts = [np.flatnonzero(COMPRESSED_EVENT_MASK[types])]
        if criteria.text:
            parts.append(self._find_text_candidates(batch, types))
        else:
            parts += [self._find_candidate_row_events(batch, types), self._find_candidate_query_events(batch, types)]
        return np.unique(np.concatenate(parts))

    def find_candidate_statements(self, batch: DecodedEventBatch, count: int) -> Int64Array:
        """Return the packet indexes of the query events that may match the search, among the first `count` packets of
        the batch. Statements inside compressed transactions are not examined.
        """
        types = get_packet_event_types(batch, count)
        compressed = np.flatnonzero(types == EventType.QUERY_COMPRESSED)
        return np.union1d(compressed, self._find_candidate_query_events(batch, types))

    def may_have_enough_rows(self, batch: DecodedEventBatch, starts: Int64Array, count: int) -> BoolArray:
        """Return a flag for each transaction that says whether the transaction could have changed at least `min_rows`
        rows, assuming that each row takes at least one byte of row events.
        """
        types = get_packet_event_types(batch, count)
        room = np.diff(batch.packet_offsets[: count + 1]).astype(np.float64) * ROW_EVENT_MASK[types]
        room[_COMPRESSED_EVENT_TYPE_MASK[types]] = np.inf
        room[self._find_candidate_query_events(batch, types)] = np.inf
        return np.add.reduceat(room, starts) >= self._criteria.min_rows

    def _find_candidate_row_events(self, batch: DecodedEventBatch, types: EventTypeArray) -> Int64Array:
        tables, kind = self._tables, self._criteria.kind
        if kind == CHANGE_KIND_DDL:
            return _EMPTY_PACKET_INDEXES
        rows = np.flatnonzero(_ROW_EVENT_TYPES_BY_KIND[kind][types]) if kind else _EMPTY_PACKET_INDEXES
        if not tables:
            return rows
        every = np.flatnonzero(types == EventType.TABLE_MAP)
        maps = reduce(np.union1d, (_filter_table_maps_by_table(table, batch, every) for table in tables))
        if not kind:
            return maps
        self._ids.update(read_event_table_ids(batch, maps).tolist())
        return rows[np.isin(read_event_table_ids(batch, rows), list(self._ids))]

    def _find_candidate_query_events(self, batch: DecodedEventBatch, types: EventTypeArray) -> Int64Array:
        """Return the packet indexes of the query events whose SQL may be of the searched kind (such as UPDATE) and may
        mention a searched table or schema.
        """
        queries, _, texts, ends = locate_batch_statements(batch, types, crc_bytes=self._crc_bytes)
        if not len(queries):
            return queries
        data = np.frombuffer(batch.packets, np.uint8)
        if self._criteria.kind:
            words = np.zeros(len(queries), dtype=np.int64)
            for byte in range(4):
                words |= _ASCII_LOWERCASE_TABLE[data[texts + byte]].astype(np.int64) << (8 * byte)
            others = [word for word, does in _CHANGE_KIND_BY_SQL_PREFIX.items() if does != self._criteria.kind]
            matters = ~np.isin(words, others)
            queries, texts, ends = queries[matters], texts[matters], ends[matters]
        names = _get_prefilter_words_for_tables(self._tables)
        if not names:
            return queries
        view = batch.packets
        named = [
            any(name in statement for name in names)
            for begin, end in zip(texts.tolist(), ends.tolist(), strict=True)
            for statement in (bytes(view[begin:end]).lower(),)
        ]
        return queries[np.array(named, dtype=np.bool_)]

    def _find_text_candidates(self, batch: DecodedEventBatch, types: EventTypeArray) -> Int64Array:
        statements = locate_batch_statements(batch, types, crc_bytes=self._crc_bytes)[0]
        texts = np.union1d(statements, np.flatnonzero(ANNOTATION_EVENT_MASK[types]))
        words = _longest_search_words(self._criteria.text)
        if not words or not len(texts):
            return texts
        data = bytes(batch.packets).lower()
        rarest, *others = sorted(words, key=data.count)
        found, at = [], data.find(rarest)
        while at >= 0:
            packet = int(np.searchsorted(batch.packet_offsets, at, side="right")) - 1
            begin, end = batch.packet_offsets[packet : packet + 2].tolist()
            if all(data.find(word, begin, end) >= 0 for word in others):
                found.append(packet)
            at = data.find(rarest, end)
        # The words may be in a later packet of a statement that fills its first one.
        continued = texts[batch.packet_offsets[texts + 1] - batch.packet_offsets[texts] >= PACKET_PAYLOAD_MAX]
        return np.union1d(continued, np.intersect1d(texts, np.array(found, dtype=np.int64)))


_EMPTY_PACKET_INDEXES: Final = np.zeros(0, dtype=np.int64)


def _filter_table_maps_by_table(table: QualifiedTableName, batch: DecodedEventBatch, maps: Int64Array) -> Int64Array:
    """Filter `maps`, the packet indexes of TABLE_MAP events, down to the events that describe `table`."""
    if str(table).isascii():
        data = np.frombuffer(batch.packets, np.uint8)
        return maps[
            _find_offsets_with_table_name(
                data, batch.packet_offsets[maps] + PACKET_EVENT_OFFSET + ROW_EVENT_BODY_OFFSET, table
            )
        ]
    # A non-ASCII table name cannot be lower-cased byte by byte, so parse the names from the TABLE_MAP events and
    # compare them case-folded.
    named = map_table_ids_to_names(batch, maps).items()
    own = [number for number, names in named if any(_is_same_table(table, *it) for it in names)]
    return maps[np.isin(read_event_table_ids(batch, maps), own)]


def may_contain_search_match(criteria: SearchCriteria, contents: BinlogContentSummary | None) -> bool:
    """Return whether a section of the binlog may contain a match for the search, judging only by `contents`, the stored
    summary of the section's tables and SQL words.

    The result is False only if `CandidateEventFinder.find_candidate_packets` would find nothing there.
    """
    if contents is None or contents.has_compressed_events:
        return True
    if criteria.text:
        return contents.has_annotation_events or all(
            map(contents.may_contain_word, _longest_search_words(criteria.text) or [b""])
        )
    tables = criteria.candidate_tables
    if not tables and not criteria.kind:
        return True
    has_name = any(map(contents.may_contain_word, _get_prefilter_words_for_tables(tables) or [b""]))
    return has_name or _may_contain_matching_rows(tables, criteria.kind, contents)


def _may_contain_matching_rows(
    tables: tuple[QualifiedTableName, ...], kind: str, contents: BinlogContentSummary
) -> bool:
    if kind == CHANGE_KIND_DDL or contents.tables is None:
        return kind != CHANGE_KIND_DDL
    events = [each for each in contents.tables if not kind or _ROW_EVENT_TYPES_BY_KIND[kind][each[2]]]
    if not tables:
        return bool(events)
    # Treat a row event with an unknown table name as a possible match. Its TABLE_MAP event was in the previous batch of
    # events.
    return any(
        _is_same_table(table, schema, name) or (kind and not name) for schema, name, _ in events for table in tables
    )


def _is_same_table(table: QualifiedTableName, schema: bytes, name: bytes) -> bool:
    """Return whether `schema` and `name` identify `table`, which may be a wildcard for all tables of a schema. Both
    must already be case-folded by `casefold_identifier`.
    """
    is_named = table.name == ALL_TABLES or name == casefold_identifier(table.name.encode())
    return is_named and schema == casefold_identifier(table.schema.encode())


def _get_prefilter_words_for_tables(tables: tuple[QualifiedTableName, ...]) -> list[bytes]:
    """Return words for preselecting SQL statements: every statement that affects one of `tables` contains at least one
    of the words. An empty list means that preselection is impossible.
    """
    names = encode_table_names_for_sql_search(tables)
    # Include `select`, because the binlog records a call of a stored function that changes data as a SELECT, even if
    # the call was made by DO or SET.
    return [*names, b"database", b"schema", b"select"] if names else []


def encode_table_names_for_sql_search(tables: tuple[QualifiedTableName, ...]) -> list[bytes]:
    """Return the table names as lower-case bytes, for a substring search in SQL statements. Return an empty list if
    such a search would be unreliable, as with wildcards or non-ASCII names.
    """
    if not tables or any(table.name == ALL_TABLES for table in tables):
        return []
    # Return no names to search for if a table name has non-ASCII letters or quotation marks, because its bytes in an
    # SQL statement then depend on character set and quoting.
    if not all(letter.isascii() and letter not in '`"]' for letter in "".join(map(str, tables))):
        return []
    return [table.name.lower().encode() for table in tables]


def _longest_search_words(text: str) -> list[bytes]:
    """Return the longest words of the search phrase `text`, as bytes. A statement that lacks any of these words cannot
    contain the phrase.
    """
    return [word.encode() for word in sorted(get_cached_search_phrase(text).words, key=len)[-_PREFILTER_WORDS_MAX:]]


def _find_offsets_with_table_name(
    data: npt.NDArray[np.uint8], places: Int64Array, table: QualifiedTableName
) -> Int64Array:
    """Return the indexes into `places` of the byte offsets at which `data` holds the schema and name of `table`,
    length-prefixed as in a TABLE_MAP event.
    """
    found = _find_length_prefixed_text(data, places, table.schema)
    if table.name == ALL_TABLES:
        return found
    behind = places[found] + len(table.schema.encode()) + 2
    return found[_find_length_prefixed_text(data, behind, table.name)]


def _find_length_prefixed_text(data: npt.NDArray[np.uint8], places: Int64Array, text: str) -> Int64Array:
    """Return the indexes into `places` of the byte offsets at which `data` holds a length byte followed by `text`,
    ignoring ASCII case.
    """
    letters = _ASCII_LOWERCASE_TABLE[np.frombuffer(text.encode(), np.uint8)]
    found = np.flatnonzero(data[places] == len(letters))
    for number, letter in enumerate(letters.tolist(), start=1):
        if not len(found):
            break
        found = found[_ASCII_LOWERCASE_TABLE[data[places[found] + number]] == letter]
    return found
