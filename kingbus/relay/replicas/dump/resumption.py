"""Lets a library resume inside a transaction without losing rows.

Row events name their table only by a number, which the TABLE_MAP events at the start of their statement explain. A
server does not send those again, and libraries then drop the rows, most of them silently. The relay sends them first.

A repeated event is marked as artificial, and its `log_pos` is the reader's start position. So whatever the reader
stores after it is that position again. See docs/decisions/0071-what-readers-remember.md.
"""

from dataclasses import replace
from typing import Final

import numpy as np
import trio

from kingbus.mysql.binlog.artificial import build_event
from kingbus.mysql.binlog.checksum import CRC_BYTES
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.excerpts import HEAD_BYTES, LARGE_PACKET_BYTES, Excerpt
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES, FLAG_ARTIFICIAL_EVENT, BytesLike, EventHeader
from kingbus.mysql.binlog.packet_layout import PACKET_EVENT_OFFSET
from kingbus.mysql.protocol import errors
from kingbus.mysql.protocol.programs import ClientProgram
from kingbus.mysql.statements.query_events import build_minimal_query_event_body
from kingbus.relay.filtering import kinds
from kingbus.relay.filtering.packet_buffer import TABLE_MAPS_BYTES_MAX, OpenTransaction
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.log.served_rows import PurgedWhileReadingError, ReadableBinlog
from kingbus.relay.replicas.dump.made_events import ArtificialEventBuilder, GeneratedEvent
from kingbus.relay.replicas.dump.request import DumpRequest, refused

_INDEX_ROWS_PER_READ: Final = 256
_THREAD_ID_BYTES: Final = 4
_KIND_OF_EVENT_TYPE: Final = np.frombuffer(kinds.KIND_OF_EVENT_TYPE, np.uint8)


def decodes_rows(request: DumpRequest) -> bool:
    """Return whether the client is a library, even one without a server id, as Java's is when it does not block.

    A replica and another relay have kept the earlier events, and mysqlbinlog must write the file as it is.
    """
    return replace(request, server_id=1).is_library and request.program is not ClientProgram.KINGBUS


def build_resumption_events(
    transaction: OpenTransaction, position: int, request: DumpRequest, made: ArtificialEventBuilder
) -> list[GeneratedEvent]:
    """Build the events that go before the first event after `position`. Raises DumpRefusedError."""
    if transaction.table_maps is None:
        raise refused(
            errors.fatal_dump_error(
                f"Position {position} of {made.file_name} is inside a statement whose table maps exceed "
                f"{TABLE_MAPS_BYTES_MAX >> 20} MiB. Start at the beginning of its transaction"
            )
        )
    events = []
    if transaction.begin is not None and _counts_events_from_begin(request):
        # Debezium stores where a BEGIN starts, which is before `position` here. The ROTATE corrects that.
        events = [_build_begin(transaction.begin, position, crc=made.crc), made.build_rotate_event(position)]
    for table_map in transaction.table_maps:
        events.append(_repeat(table_map, EventType.TABLE_MAP, table_map[EVENT_HEADER_BYTES:], position, crc=made.crc))
    return events


def _counts_events_from_begin(request: DumpRequest) -> bool:
    """Return whether the client looks like Debezium or Flink CDC, which send no name and always ask for heartbeats.

    After a reconnection, they store the start position and a count of events. At a restart they skip that many events
    after the first BEGIN, which would be the next transaction's. Other readers may drop collected rows at a BEGIN.
    """
    return request.kind == "position" and request.program is ClientProgram.UNNAMED and bool(request.heartbeat_period_s)


def _build_begin(original: bytes, position: int, *, crc: bool) -> GeneratedEvent:
    body = build_minimal_query_event_body(b"BEGIN")
    if EventHeader.decode(original).type == EventType.QUERY:
        body = original[EVENT_HEADER_BYTES:][:_THREAD_ID_BYTES] + body[_THREAD_ID_BYTES:]
    return _repeat(original, EventType.QUERY, body, position, crc=crc)


def _repeat(original: bytes, type_: int, body: bytes, log_pos: int, *, crc: bool) -> GeneratedEvent:
    header = EventHeader.decode(original)
    event = build_event(
        type_,
        body,
        server_id=header.server_id,
        crc=crc,
        timestamp=header.timestamp,
        log_pos=log_pos,
        flags=header.flags | FLAG_ARTIFICIAL_EVENT,
    )
    return GeneratedEvent(event=event)


async def read_open_transaction(
    relay: ReadableBinlog, start: tuple[int, int], stop: tuple[int, int], *, crc: bool
) -> OpenTransaction:
    """Read a transaction from its `start` up to `stop`, which are each a Raft log index and a packet's number."""
    transaction, pace = OpenTransaction(), relay.pacing.create_reader_throttle()
    index, first = start
    while rows := await relay.read_rows(index - 1, _INDEX_ROWS_PER_READ):
        for row in rows:
            await pace.pause_for_semi_sync_commits(row.batch_row.bytes)
            batch = await relay.read_outline(row)
            for packet in _select_events(batch, first, stop[1] if row.index == stop[0] else row.batch_row.packets):
                transaction.note(*await _read_event(batch, packet, CRC_BYTES * crc))
            if row.index >= stop[0]:
                return transaction
            index, first = row.index + 1, 0
            await trio.lowlevel.checkpoint()
    raise PurgedWhileReadingError("the start of a transaction is purged")


def _select_events(batch: DecodedEventBatch, first: int, last: int) -> list[int]:
    """Return the packets that `OpenTransaction` must see, so that thousands of small statements take no time."""
    packets = first + np.flatnonzero(batch.event_start_mask[first:last])
    kind = _KIND_OF_EVENT_TYPE[batch.event_types[packets]]
    flags = batch.read_integers_at(
        batch.packet_offsets[packets] + PACKET_EVENT_OFFSET + kinds.ROW_EVENT_FLAGS_OFFSET, 1
    )
    ends = packets[(kind == kinds.QUERY) | ((kind == kinds.ROWS) & (flags & kinds.STATEMENT_END_FLAG != 0))]
    bounds = packets[np.isin(kind, (kinds.GTID, kinds.END, kinds.PAYLOAD))]
    maps = packets[(kind == kinds.MAP) & (packets > ends.max(initial=-1))]
    return sorted({*bounds.tolist(), *ends[:1].tolist(), *ends[-1:].tolist(), *maps.tolist()})


async def _read_event(batch: DecodedEventBatch, packet: int, crc_bytes: int) -> tuple[BytesLike, int]:
    """Return an event without its checksum, and its size. Of a large event, only a TABLE_MAP is read whole."""
    start, stop = batch.packet_offsets.item(packet) + PACKET_EVENT_OFFSET, batch.packet_offsets.item(packet + 1)
    header = EventHeader.decode(batch.packets[start:stop])
    size = header.size - crc_bytes
    if stop - batch.packet_offsets.item(packet) <= LARGE_PACKET_BYTES:
        return batch.packets[start : start + size], size
    if header.type == EventType.TABLE_MAP and size <= TABLE_MAPS_BYTES_MAX:
        return await Excerpt(batch, start, start + size).read_all(), size
    return batch.packets[start : start + HEAD_BYTES], size
