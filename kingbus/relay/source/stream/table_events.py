"""Picks from a batch the table maps, and the statements that change a table's columns. No I/O.

This runs for every batch after a change of source, so it parses only one map for each table id.
"""

from collections.abc import Container, Iterable, Iterator
from contextlib import suppress
from typing import Final, NamedTuple

import numpy as np

from kingbus.base.pb.command_pb2 import EventBatch, FileStart
from kingbus.mysql.binlog.checksum import CRC_BYTES
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.events import TABLE_ID_BYTES
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES, EVENT_TYPE_OFFSET
from kingbus.mysql.binlog.packet_layout import PACKET_EVENT_OFFSET
from kingbus.mysql.statements.redefinitions import Redefinition, list_redefinitions
from kingbus.mysql.statements.statement import parse_query_event
from kingbus.relay.log.contents import get_packet_event_types, locate_batch_statements, read_event_table_ids
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.source.choice.columns import LoggedTable, read_logged_tables

DDL_WORDS: Final = (b"table", b"index")
"""Every statement that changes columns has one of these words."""
_SMALL_BATCH_BYTES: Final = 8 << 10
"""Up to this size, a loop over the packets is faster than numpy."""
_EVENT_BYTES_MAX: Final = 128 << 10
_DDL_HEAD_BYTES: Final = 4096
_UNPACKED_MAX: Final = 16
"""How many compressed transactions of one batch are unpacked for their table maps."""
_MAP, _QUERY, _PAYLOAD = int(EventType.TABLE_MAP), int(EventType.QUERY), int(EventType.TRANSACTION_PAYLOAD)
_TELLING_TYPES: Final = frozenset({_MAP, _QUERY, _PAYLOAD, int(EventType.QUERY_COMPRESSED)})


class MappedTable(NamedTuple):
    """A table's map. `table_id` is empty inside a compressed transaction."""

    name: str
    logged: LoggedTable
    packet: int
    table_id: bytes


def iter_table_events(
    meta: EventBatch, packets: bytes | memoryview, start: FileStart, known_ids: Container[bytes] = ()
) -> Iterator[MappedTable | Redefinition]:
    """Yield them in the order of the log. A table gets another id whenever its definition changes."""
    crc_bytes = CRC_BYTES if start.checksum_algorithm else 0
    offsets = memoryview(meta.packet_offsets).cast("I")
    numbers: Iterable[int] = range(len(offsets))
    if len(packets) > _SMALL_BATCH_BYTES or meta.begins_in_event:
        numbers = _select_packets(DecodedEventBatch.from_decoded_entry(b"", meta, memoryview(packets)), crc_bytes)
    for number in numbers:
        at = offsets[number] + PACKET_EVENT_OFFSET
        kind = packets[at + EVENT_TYPE_OFFSET]
        if kind not in _TELLING_TYPES:
            continue
        body = at + EVENT_HEADER_BYTES
        table_id = bytes(packets[body : body + TABLE_ID_BYTES]) if kind == _MAP else b""
        if table_id and table_id in known_ids:
            continue
        end = (offsets[number + 1] if number + 1 < len(offsets) else len(packets)) - crc_bytes
        event = bytes(packets[at : min(end, at + _EVENT_BYTES_MAX)])
        if kind in {_MAP, _PAYLOAD}:
            for name, logged in read_logged_tables([event], start.server_version).items():
                yield MappedTable(name, logged, number, table_id)
        elif kind != _QUERY or any(map(event[:_DDL_HEAD_BYTES].lower().__contains__, DDL_WORDS)):
            yield from _read_redefinitions(event)


def _select_packets(batch: DecodedEventBatch, crc_bytes: int) -> list[int]:
    types = get_packet_event_types(batch, batch.count)
    maps, statements = np.flatnonzero(types == _MAP), locate_batch_statements(batch, types, crc_bytes=crc_bytes)[0]
    firsts = dict(zip(read_event_table_ids(batch, maps)[::-1].tolist(), maps[::-1].tolist(), strict=True))
    compressed = np.flatnonzero(types == EventType.QUERY_COMPRESSED)
    payloads = np.flatnonzero(types == _PAYLOAD)[:_UNPACKED_MAX]
    return sorted([*firsts.values(), *statements.tolist(), *compressed.tolist(), *payloads.tolist()])


def _read_redefinitions(event: bytes) -> Iterator[Redefinition]:
    with suppress(MalformedEventError):
        statement = parse_query_event(event)
        yield from list_redefinitions(statement)
        if (statement.verb, statement.object_kind) == ("CREATE", "TABLE"):
            # With IF NOT EXISTS it may still be a new table, after its database was dropped.
            yield from (Redefinition(table=str(each).casefold(), is_replaced=True) for each in statement.tables[:1])
