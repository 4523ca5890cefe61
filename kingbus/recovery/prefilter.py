"""Finds the events of a batch that may match a search, all at once, with numpy.

No match is missed; candidates are read afterwards to verify them.
"""

from typing import Final

import numpy as np
import numpy.typing as npt

from kingbus.binlog.event_types import EventType
from kingbus.binlog.events import (
    LOAD_BYTES,
    QUERY_POST_HEADER,
    QUERY_SCHEMA_LENGTH,
    QUERY_STATUS_LENGTH,
    TABLE_ID_BYTES,
)
from kingbus.binlog.header import HEADER_BYTES
from kingbus.binlog.table_map import (
    BODY_AT,
)
from kingbus.recovery.criteria import Criteria
from kingbus.recovery.phrases import phrase_of
from kingbus.recovery.row_counts import ROW_EVENTS
from kingbus.recovery.statements import ALL_TABLES, DDL, DELETE, INSERT, UPDATE, Table
from kingbus.relay.served_batch import PACKET_HEADER, Numbers, ServedBatch

_EVENT_AT: Final = PACKET_HEADER + 1
_SHORT_STATEMENT: Final = len("ROLLBACK")
"""Statements up to this length change nothing."""
_WORDS_MAX: Final = 3
"""Words of a phrase that are looked for; each takes a pass over the batch."""

_Flags = npt.NDArray[np.bool_]


def _table(*types: int) -> _Flags:
    table = np.zeros(256, dtype=np.bool_)
    table[list(types)] = True
    return table


_UNREAD: Final = _table(EventType.TRANSACTION_PAYLOAD, EventType.QUERY_COMPRESSED)
"""These must be decompressed to see their content."""
_STATEMENTS: Final = _table(EventType.QUERY, EventType.EXECUTE_LOAD_QUERY)
_TEXTS: Final = _STATEMENTS | _table(EventType.ROWS_QUERY, EventType.ANNOTATE_ROWS)
_ROWS: Final = {
    kind: _table(*(type_ for type_, does in ROW_EVENTS.items() if does == kind))
    for kind in (INSERT, UPDATE, DELETE)
}
_ANY_ROWS: Final = _table(*ROW_EVENTS)
_COMPRESSED: Final = _UNREAD | _table(*(each for each in EventType if "COMPRESSED" in each.name))
_LOWER: Final = np.arange(256, dtype=np.uint8)
_LOWER[65:91] += 32


def _word(text: str) -> int:
    return int.from_bytes(text.encode()[:4], "little")


_KIND_OF_WORD: Final = {
    **dict.fromkeys(map(_word, ("insert", "replace", "load")), INSERT),
    _word("update"): UPDATE,
    _word("delete"): DELETE,
    **dict.fromkeys(map(_word, ("create", "drop", "alter", "truncate", "rename")), DDL),
}
"""Kinds by the first four letters of a statement. Other words may start statements of any kind."""


class Relevant:
    """Examines a file's batches in order, and remembers the table ids of the requested table."""

    def __init__(self, criteria: Criteria, *, crc_bytes: int) -> None:
        self._criteria = criteria
        self._crc_bytes = crc_bytes
        self._ids: set[int] = set()

    def packets(self, batch: ServedBatch, count: int) -> Numbers | None:
        """Packets with such events among the first `count` ones; None if all may match."""
        criteria = self._criteria
        if criteria.table is None and not criteria.kind and not criteria.text:
            return None
        types = np.where(batch.begins_event[:count], batch.event_types[:count], np.uint8(0))
        parts = [np.flatnonzero(_UNREAD[types])]
        if criteria.text:
            parts.append(self._texts(batch, types))
        else:
            parts += [self._with_rows(batch, types), self._statements(batch, types)]
        return np.unique(np.concatenate(parts))

    def statements(self, batch: ServedBatch, count: int) -> Numbers:
        """Likewise only the statements, except those inside compressed transactions."""
        types = np.where(batch.begins_event[:count], batch.event_types[:count], np.uint8(0))
        compressed = np.flatnonzero(types == EventType.QUERY_COMPRESSED)
        return np.union1d(compressed, self._statements(batch, types))

    def may_be_large(self, batch: ServedBatch, starts: Numbers, count: int) -> _Flags:
        """Which transactions have room for `min_rows` in this batch: a row takes a byte or more."""
        types = np.where(batch.begins_event[:count], batch.event_types[:count], np.uint8(0))
        room = np.diff(batch.offsets[: count + 1]).astype(np.float64) * _ANY_ROWS[types]
        room[_COMPRESSED[types]] = np.inf
        room[self._statements(batch, types)] = np.inf
        return np.add.reduceat(room, starts) >= self._criteria.min_rows

    # -- changed rows -----------------------------------------------------------------------

    def _with_rows(self, batch: ServedBatch, types: npt.NDArray[np.uint8]) -> Numbers:
        table, kind = self._criteria.table, self._criteria.kind
        if kind == DDL:
            return _NONE
        rows = np.flatnonzero(_ROWS[kind][types]) if kind else _NONE
        if table is None:
            return rows
        data = np.frombuffer(batch.packets, np.uint8)
        maps = np.flatnonzero(types == EventType.TABLE_MAP)
        maps = maps[_with_names(data, batch.offsets[maps] + _EVENT_AT + BODY_AT, table)]
        if not kind:
            return maps
        self._ids.update(_table_ids(data, batch, maps).tolist())
        return rows[np.isin(_table_ids(data, batch, rows), list(self._ids))]

    # -- statements -------------------------------------------------------------------------

    def _statements(self, batch: ServedBatch, types: npt.NDArray[np.uint8]) -> Numbers:
        """Statements that may be of the requested kind, and name the table or its whole schema."""
        queries = np.flatnonzero(_STATEMENTS[types])
        if not len(queries):
            return queries
        data = np.frombuffer(batch.packets, np.uint8)
        places = batch.offsets[queries] + _EVENT_AT
        ends = batch.offsets[queries + 1] - self._crc_bytes
        texts = places + QUERY_POST_HEADER + 1 + data[places + QUERY_SCHEMA_LENGTH]
        texts += data[places + QUERY_STATUS_LENGTH]
        texts += data[places + QUERY_STATUS_LENGTH + 1].astype(np.int64) << 8
        texts += LOAD_BYTES * (types[queries] == EventType.EXECUTE_LOAD_QUERY)
        matters = ends - texts > _SHORT_STATEMENT
        queries, texts, ends = queries[matters], texts[matters], ends[matters]
        if self._criteria.kind:
            words = np.zeros(len(queries), dtype=np.int64)
            for byte in range(4):
                words |= _LOWER[data[texts + byte]].astype(np.int64) << (8 * byte)
            others = [word for word, does in _KIND_OF_WORD.items() if does != self._criteria.kind]
            matters = ~np.isin(words, others)
            queries, texts, ends = queries[matters], texts[matters], ends[matters]
        names = self._names()
        if not names:
            return queries
        view = batch.packets
        named = [
            any(name in statement for name in names)
            for begin, end in zip(texts.tolist(), ends.tolist(), strict=True)
            for statement in (bytes(view[begin:end]).lower(),)
        ]
        return queries[np.array(named, dtype=np.bool_)]

    def _names(self) -> list[bytes]:
        """Texts, one of which is in every statement about the table; none if that is uncertain."""
        table = self._criteria.table
        if table is None or table.name == ALL_TABLES:
            return []
        # Other character sets and quotation marks are encoded differently.
        plain = all(each.isascii() and each not in '`"' for each in str(table))
        return [table.name.lower().encode(), b"database", b"schema"] if plain else []

    # -- text -------------------------------------------------------------------------------

    def _texts(self, batch: ServedBatch, types: npt.NDArray[np.uint8]) -> Numbers:
        texts = np.flatnonzero(_TEXTS[types])
        words = sorted(phrase_of(self._criteria.text).words, key=len)[-_WORDS_MAX:]
        if not words or not len(texts):
            return texts
        data = bytes(batch.packets).lower()
        rarest, *others = sorted((word.encode() for word in words), key=data.count)
        found, at = [], data.find(rarest)
        while at >= 0:
            packet = int(np.searchsorted(batch.offsets, at, side="right")) - 1
            begin, end = batch.offsets[packet : packet + 2].tolist()
            if all(data.find(word, begin, end) >= 0 for word in others):
                found.append(packet)
            at = data.find(rarest, end)
        return np.intersect1d(texts, np.array(found, dtype=np.int64))


_NONE: Final = np.zeros(0, dtype=np.int64)


def _table_ids(data: npt.NDArray[np.uint8], batch: ServedBatch, packets: Numbers) -> Numbers:
    places = batch.offsets[packets] + _EVENT_AT + HEADER_BYTES
    ids = np.zeros(len(packets), dtype=np.int64)
    for byte in range(TABLE_ID_BYTES):
        ids |= data[places + byte].astype(np.int64) << (8 * byte)
    return ids


def _with_names(data: npt.NDArray[np.uint8], places: Numbers, table: Table) -> Numbers:
    """Which of the pairs of names at these places, each after its length, are the table's."""
    found = _with_text(data, places, table.schema)
    if table.name == ALL_TABLES:
        return found
    behind = places[found] + len(table.schema.encode()) + 2
    return found[_with_text(data, behind, table.name)]


def _with_text(data: npt.NDArray[np.uint8], places: Numbers, text: str) -> Numbers:
    """Which of the texts at these places equal this one, ignoring case."""
    letters = _LOWER[np.frombuffer(text.encode(), np.uint8)]
    found = np.flatnonzero(data[places] == len(letters))
    for number, letter in enumerate(letters.tolist(), start=1):
        if not len(found):
            break
        found = found[_LOWER[data[places[found] + number]] == letter]
    return found
