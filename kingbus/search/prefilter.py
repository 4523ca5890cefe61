"""Finds the events of a batch that may match a search, all at once, with numpy.

No match is missed; candidates are read afterwards to verify them.
"""

from functools import reduce
from typing import Final

import numpy as np
import numpy.typing as npt

from kingbus.binlog.arrays import Int64Array
from kingbus.binlog.event_types import EventType
from kingbus.binlog.packet_layout import PACKET_EVENT_OFFSET
from kingbus.binlog.table_map import ROW_EVENT_BODY_OFFSET
from kingbus.relay.contents import (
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
    table_ids,
)
from kingbus.relay.served_batch import ServedBatch
from kingbus.rows.layout import ROW_EVENTS
from kingbus.search.criteria import SearchCriteria
from kingbus.statements.phrases import get_cached_search_phrase
from kingbus.statements.statement import ALL_TABLES, DDL, DELETE, INSERT, UPDATE, Table

_SEARCH_WORDS_MAX: Final = 3
"""The most words of a phrase that are looked for. Each word takes a pass over the batch."""

_BoolArray = npt.NDArray[np.bool_]

_ROW_EVENT_TYPES_BY_KIND: Final = {
    kind: build_event_type_mask(*(type_ for type_, does in ROW_EVENTS.items() if does == kind))
    for kind in (INSERT, UPDATE, DELETE)
}
_IS_COMPRESSED_EVENT: Final = COMPRESSED_EVENT_MASK | build_event_type_mask(
    *(it for it in EventType if "COMPRESSED" in it.name)
)
_ASCII_LOWERCASE_TABLE: Final = np.arange(256, dtype=np.uint8)
_ASCII_LOWERCASE_TABLE[65:91] += 32


def _first_four_bytes(text: str) -> int:
    return int.from_bytes(text.encode()[:4], "little")


_KIND_BY_FIRST_WORD: Final = {
    **dict.fromkeys(map(_first_four_bytes, ("insert", "replace", "load")), INSERT),
    _first_four_bytes("update"): UPDATE,
    _first_four_bytes("delete"): DELETE,
    **dict.fromkeys(map(_first_four_bytes, ("create", "drop", "alter", "truncate", "rename")), DDL),
}
"""The kind of a statement by its first four letters. Other words may start statements of any
kind.
"""


class CandidateEventFinder:
    """Finds the events that may match a search. Pass it the batches of one file in order.

    The order matters because it remembers the table ids of the requested tables.
    """

    def __init__(self, criteria: SearchCriteria, *, crc_bytes: int) -> None:
        self._criteria = criteria
        self._tables = criteria.candidate_tables
        self._crc_bytes = crc_bytes
        self._ids: set[int] = set()

    def find_candidate_packets(self, batch: ServedBatch, count: int) -> Int64Array | None:
        """Return the indexes of the packets, among the batch's first `count`, whose events may
        match the search. Return None if the search has no condition by which events could be ruled
        out.
        """
        criteria = self._criteria
        if not self._tables and not criteria.kind and not criteria.text:
            return None
        types = get_packet_event_types(batch, count)
        parts = [np.flatnonzero(COMPRESSED_EVENT_MASK[types])]
        if criteria.text:
            parts.append(self._find_text_candidates(batch, types))
        else:
            parts += [
                self._find_row_candidates(batch, types),
                self._find_statement_candidates(batch, types),
            ]
        return np.unique(np.concatenate(parts))

    def find_candidate_statements(self, batch: ServedBatch, count: int) -> Int64Array:
        """Return the packets with statements that may match, except inside compressed
        transactions.
        """
        types = get_packet_event_types(batch, count)
        compressed = np.flatnonzero(types == EventType.QUERY_COMPRESSED)
        return np.union1d(compressed, self._find_statement_candidates(batch, types))

    def may_have_enough_rows(
        self, batch: ServedBatch, starts: Int64Array, count: int
    ) -> _BoolArray:
        """Return for each transaction whether it is large enough for `min_rows`, at a byte per
        row.
        """
        types = get_packet_event_types(batch, count)
        room = np.diff(batch.offsets[: count + 1]).astype(np.float64) * ROW_EVENT_MASK[types]
        room[_IS_COMPRESSED_EVENT[types]] = np.inf
        room[self._find_statement_candidates(batch, types)] = np.inf
        return np.add.reduceat(room, starts) >= self._criteria.min_rows

    def _find_row_candidates(self, batch: ServedBatch, types: EventTypeArray) -> Int64Array:
        tables, kind = self._tables, self._criteria.kind
        if kind == DDL:
            return _NO_PACKETS
        rows = np.flatnonzero(_ROW_EVENT_TYPES_BY_KIND[kind][types]) if kind else _NO_PACKETS
        if not tables:
            return rows
        every = np.flatnonzero(types == EventType.TABLE_MAP)
        maps = reduce(np.union1d, (_find_table_maps(table, batch, every) for table in tables))
        if not kind:
            return maps
        self._ids.update(table_ids(batch, maps).tolist())
        return rows[np.isin(table_ids(batch, rows), list(self._ids))]

    def _find_statement_candidates(self, batch: ServedBatch, types: EventTypeArray) -> Int64Array:
        """Return the statements that may be of the requested kind and name a requested table or
        schema.
        """
        queries, _, texts, ends = locate_batch_statements(batch, types, crc_bytes=self._crc_bytes)
        if not len(queries):
            return queries
        data = np.frombuffer(batch.packets, np.uint8)
        if self._criteria.kind:
            words = np.zeros(len(queries), dtype=np.int64)
            for byte in range(4):
                words |= _ASCII_LOWERCASE_TABLE[data[texts + byte]].astype(np.int64) << (8 * byte)
            others = [
                word for word, does in _KIND_BY_FIRST_WORD.items() if does != self._criteria.kind
            ]
            matters = ~np.isin(words, others)
            queries, texts, ends = queries[matters], texts[matters], ends[matters]
        names = _statement_keywords(self._tables)
        if not names:
            return queries
        view = batch.packets
        named = [
            any(name in statement for name in names)
            for begin, end in zip(texts.tolist(), ends.tolist(), strict=True)
            for statement in (bytes(view[begin:end]).lower(),)
        ]
        return queries[np.array(named, dtype=np.bool_)]

    def _find_text_candidates(self, batch: ServedBatch, types: EventTypeArray) -> Int64Array:
        statements = locate_batch_statements(batch, types, crc_bytes=self._crc_bytes)[0]
        texts = np.union1d(statements, np.flatnonzero(ANNOTATION_EVENT_MASK[types]))
        words = _longest_search_words(self._criteria.text)
        if not words or not len(texts):
            return texts
        data = bytes(batch.packets).lower()
        rarest, *others = sorted(words, key=data.count)
        found, at = [], data.find(rarest)
        while at >= 0:
            packet = int(np.searchsorted(batch.offsets, at, side="right")) - 1
            begin, end = batch.offsets[packet : packet + 2].tolist()
            if all(data.find(word, begin, end) >= 0 for word in others):
                found.append(packet)
            at = data.find(rarest, end)
        return np.intersect1d(texts, np.array(found, dtype=np.int64))


_NO_PACKETS: Final = np.zeros(0, dtype=np.int64)


def _find_table_maps(table: Table, batch: ServedBatch, maps: Int64Array) -> Int64Array:
    """Return those of the TABLE_MAP packets `maps` that describe the table."""
    if str(table).isascii():
        data = np.frombuffer(batch.packets, np.uint8)
        return maps[
            _match_table_names(
                data, batch.offsets[maps] + PACKET_EVENT_OFFSET + ROW_EVENT_BODY_OFFSET, table
            )
        ]
    # Non-ASCII names cannot be case-folded byte by byte, so compare the folded names.
    named = map_table_ids_to_names(batch, maps).items()
    own = [number for number, names in named if any(_is_same_table(table, *it) for it in names)]
    return maps[np.isin(table_ids(batch, maps), own)]


def may_match(criteria: SearchCriteria, contents: BinlogContentSummary | None) -> bool:
    """Return whether a part of the log may contain a match, judging only by the stored summary of
    its `contents`.

    The result is False only if `CandidateEventFinder.find_candidate_packets` would find nothing
    there.
    """
    if contents is None or contents.has_compressed:
        return True
    if criteria.text:
        return contents.has_annotations or all(
            map(contents.may_contain_word, _longest_search_words(criteria.text) or [b""])
        )
    tables = criteria.candidate_tables
    if not tables and not criteria.kind:
        return True
    has_name = any(map(contents.may_contain_word, _statement_keywords(tables) or [b""]))
    return has_name or _may_have_rows(tables, criteria.kind, contents)


def _may_have_rows(tables: tuple[Table, ...], kind: str, contents: BinlogContentSummary) -> bool:
    if kind == DDL or contents.tables is None:
        return kind != DDL
    events = [
        each for each in contents.tables if not kind or _ROW_EVENT_TYPES_BY_KIND[kind][each[2]]
    ]
    if not tables:
        return bool(events)
    # A row event without names belongs to a table whose TABLE_MAP was in the previous batch, so it
    # may match.
    return any(
        _is_same_table(table, schema, name) or (kind and not name)
        for schema, name, _ in events
        for table in tables
    )


def _is_same_table(table: Table, schema: bytes, name: bytes) -> bool:
    """Return whether this schema and name, both case-folded by `casefold_identifier`, belong to the
    table.
    """
    is_named = table.name == ALL_TABLES or name == casefold_identifier(table.name.encode())
    return is_named and schema == casefold_identifier(table.schema.encode())


def _statement_keywords(tables: tuple[Table, ...]) -> list[bytes]:
    """Return keywords of which every statement about these tables contains at least one. The list
    is empty if no such keywords are certain.
    """
    names = table_names_in_sql(tables)
    # Servers log any call of a function that writes as a SELECT, even a call by DO or SET.
    return [*names, b"database", b"schema", b"select"] if names else []


def table_names_in_sql(tables: tuple[Table, ...]) -> list[bytes]:
    """Return the tables' names as they appear in a lower-cased statement; none if uncertain."""
    if not tables or any(table.name == ALL_TABLES for table in tables):
        return []
    # Give up for non-ASCII letters and quotation marks, whose bytes in a statement depend on its
    # character set and quoting.
    if not all(letter.isascii() and letter not in '`"]' for letter in "".join(map(str, tables))):
        return []
    return [table.name.lower().encode() for table in tables]


def _longest_search_words(text: str) -> list[bytes]:
    """Return the longest words that every statement with this phrase must contain."""
    return [
        word.encode()
        for word in sorted(get_cached_search_phrase(text).words, key=len)[-_SEARCH_WORDS_MAX:]
    ]


def _match_table_names(data: npt.NDArray[np.uint8], places: Int64Array, table: Table) -> Int64Array:
    """Return the indexes of the offsets at which the table's length-prefixed schema and name
    stand.
    """
    found = _match_prefixed_text(data, places, table.schema)
    if table.name == ALL_TABLES:
        return found
    behind = places[found] + len(table.schema.encode()) + 2
    return found[_match_prefixed_text(data, behind, table.name)]


def _match_prefixed_text(data: npt.NDArray[np.uint8], places: Int64Array, text: str) -> Int64Array:
    """Return the indexes of the offsets at which this length-prefixed text stands, in any case."""
    letters = _ASCII_LOWERCASE_TABLE[np.frombuffer(text.encode(), np.uint8)]
    found = np.flatnonzero(data[places] == len(letters))
    for number, letter in enumerate(letters.tolist(), start=1):
        if not len(found):
            break
        found = found[_ASCII_LOWERCASE_TABLE[data[places[found] + number]] == letter]
    return found
