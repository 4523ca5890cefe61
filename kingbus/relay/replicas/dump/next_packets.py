"""Prepares the MySQL packets of newly committed transactions once for all caught-up replicas.

Variants are built and cached when a replica first needs them: without unsupported MariaDB events, with semi-sync
headers, or with other packet sequence ids. This module does no I/O.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import pairwise
from struct import Struct
from typing import Final

import numpy as np

from kingbus.mysql.binlog.arrays import Int64Array
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import EVENT_TYPE_OFFSET
from kingbus.mysql.binlog.mariadb_compat import CAPABILITY_GTID, build_replacement_event, build_unsupported_event_lookup
from kingbus.mysql.binlog.semi_sync import SEMI_SYNC_HEADER_BYTES, SEMI_SYNC_MAGIC
from kingbus.relay.log.served_batch import PACKET_HEADER_BYTES, DecodedEventBatch, add_semi_sync_headers
from kingbus.relay.log.served_rows import IndexedBatchMetadata, decode_cached_gtid_set
from kingbus.relay.state.batch_rows import GtidRange
from kingbus.relay.state.changes import VisibleEnd
from kingbus.relay.state.fast_path_batches import AppliedEventBatch

SHARED_PACKETS_BYTES_MAX: Final = 512 << 10
"""The maximum size of new packets that are prepared once for all caught-up replicas. If more has arrived, each
replica's own task reads and sends the packets. The limit is large enough for the backlog after a short pause of a busy
node, and small enough that a stalled replica holds no extra memory.
"""
RENUMBERED_CACHE_BYTES_MAX: Final = 4 << 20
"""The maximum total size of the cached copies of one group of packets. Replicas expect different MySQL packet sequence
numbers, so up to 256 copies may be needed, one for each starting number.
"""
PYTHON_LOOP_PACKETS_MAX: Final = 32
"""Up to this many MySQL packets get their sequence ids or semi-sync headers in a plain Python loop, which is faster
than numpy for so few.
"""

_EVENT_OFFSET_IN_PACKET: Final = PACKET_HEADER_BYTES + 1
_pack_semi_sync_header: Final = Struct("<IxBx").pack


class SharedPackets:
    """Binlog packets that are sent to many replicas. The object caches the variants that replicas need: with other
    sequence numbers, with semi-sync headers, or without some MariaDB events.

    There are `count` packets of one event each. They begin at `offsets` and take `size` bytes in all.
    """

    __slots__ = ("_adapted", "_bounds", "_marked", "_numbered", "count", "data", "offsets", "size")

    def __init__(self, data: bytearray | memoryview, offsets: Sequence[int]) -> None:
        self.data, self.offsets = data, offsets
        self.size, self.count = len(data), len(offsets)
        self._bounds: Int64Array | None = None
        self._adapted: dict[tuple[int, bool], SharedPackets] = {}
        self._marked: dict[bool, SharedPackets] = {}
        self._numbered: dict[int, memoryview] = {}

    @property
    def packet_boundary_offsets(self) -> Int64Array:
        """The offset at which each packet starts, followed by the total size, as a numpy array."""
        if self._bounds is None:
            self._bounds = np.array((*self.offsets, self.size), np.int64)
        return self._bounds

    def adapt_for_mariadb_client(self, capability: int, *, annotate: bool, crc: bool) -> SharedPackets:
        """Return these packets with the MariaDB binlog events that a client of this `capability` level does not
        understand replaced or omitted. The result may be empty. See `mariadb_compat`.
        """
        found = self._adapted.get((capability, annotate))
        if found is None:
            data, bounds = np.frombuffer(self.data, np.uint8), self.packet_boundary_offsets
            types = data[bounds[:-1] + (_EVENT_OFFSET_IN_PACKET + EVENT_TYPE_OFFSET)]
            kept = ~build_unsupported_event_lookup(capability, annotate=annotate)[types]
            # A MariaDB client without GTID support needs a substitute for each binlog event that it does not
            # understand. For newer clients, such events are simply omitted.
            if capability < CAPABILITY_GTID:
                data = data.copy()
                for packet in np.flatnonzero(~kept).tolist():
                    event = data.data[bounds.item(packet) + _EVENT_OFFSET_IN_PACKET : bounds.item(packet + 1)]
                    if (other := build_replacement_event(event, capability, crc=crc)) is not None:
                        event[:], kept[packet] = other, True
            sizes = np.diff(bounds)
            data, sizes = data[kept.repeat(sizes)], sizes[kept]
            found = SharedPackets(data.data, (sizes.cumsum() - sizes).tolist())
            self._adapted[capability, annotate] = found
        return found

    def with_semi_sync_headers(self, *, ask: bool) -> SharedPackets:
        """Return these MySQL packets with the two-byte semi-sync header added to each binlog event.
        With `ask`, the last event requests an acknowledgement from the replica.
        """
        found = self._marked.get(ask)
        if found is None:
            if self.count <= PYTHON_LOOP_PACKETS_MAX:
                data, offsets = bytearray(), []
                for start, stop in pairwise((*self.offsets, self.size)):
                    offsets.append(len(data))
                    data += _pack_semi_sync_header(
                        stop - start - PACKET_HEADER_BYTES + SEMI_SYNC_HEADER_BYTES, SEMI_SYNC_MAGIC
                    )
                    data += self.data[start + _EVENT_OFFSET_IN_PACKET : stop]
                data[offsets[-1] + PACKET_HEADER_BYTES + SEMI_SYNC_HEADER_BYTES] = ask
                found = SharedPackets(data, offsets)
            else:
                offsets = (self.packet_boundary_offsets[:-1] + SEMI_SYNC_HEADER_BYTES * np.arange(self.count)).tolist()
                found = SharedPackets(
                    add_semi_sync_headers(self.data, self.packet_boundary_offsets, 0, ask=ask).data, offsets
                )
            self._marked[ask] = found
        return found

    def with_sequence_numbers(self, sequence: int) -> memoryview:
        """Return these MySQL packets with consecutive protocol sequence ids that start at `sequence` (0 to 255). The
        result is cached for other replicas that need the same ids.
        """
        found = self._numbered.get(sequence)
        if found is None:
            if self._numbered and len(self._numbered) * self.size >= RENUMBERED_CACHE_BYTES_MAX:
                self._numbered.clear()
            data = bytearray(self.data)
            if self.count <= PYTHON_LOOP_PACKETS_MAX:
                for number, offset in enumerate(self.offsets, sequence):
                    data[offset + 3] = number & 0xFF
            else:
                numbers = np.arange(sequence, sequence + self.count).astype(np.uint8)
                np.frombuffer(data, np.uint8, offset=3)[self.packet_boundary_offsets[:-1]] = numbers
            found = self._numbered[sequence] = memoryview(data)
        return found


@dataclass(slots=True, kw_only=True, eq=False)
class NewlyCommittedPackets:
    """Newly committed binlog packets, prepared once for all replicas that have received everything before them.

    `end` is the binlog position after the packets. `gtid_ranges` are the GTID ranges of the batches that the packets
    come from. `begins_transaction` is true if the first packet starts a transaction.
    """

    end: VisibleEnd
    stored: SharedPackets
    gtid_ranges: Sequence[GtidRange]
    begins_transaction: bool
    last_event_time: int
    last_transaction: tuple[bytes, str, int] | None


def prepare_newest_packets(batch: AppliedEventBatch) -> NewlyCommittedPackets | None:
    """Prepare a just-committed batch of binlog events for sending to all replicas that have received everything before
    it. Return None if the batch ends with a ROTATE, which each replica's stream must handle itself.

    This is a faster equivalent of `next_packets` for a single ordinary batch.
    """
    row, packets = batch.row, batch.packets
    type_at = batch.offsets[-1] + _EVENT_OFFSET_IN_PACKET + EVENT_TYPE_OFFSET
    if type_at >= packets.nbytes or packets[type_at] == EventType.ROTATE:
        return None
    uuid, tag, _, last = batch.runs[-1]
    return NewlyCommittedPackets(
        end=batch.end,
        stored=SharedPackets(packets, batch.offsets),
        gtid_ranges=batch.runs,
        begins_transaction=not row.first_transaction,
        last_event_time=batch.last_time,
        last_transaction=(uuid, tag, last),
    )


def next_packets(
    start: VisibleEnd,
    end: VisibleEnd,
    rows: Iterable[IndexedBatchMetadata],
    batch_of: Callable[[int], DecodedEventBatch | None],
) -> NewlyCommittedPackets | None:
    """Prepare the binlog packets between the log positions `start` and `end`, so that they can be sent unchanged to all
    replicas that are at `start`.

    `rows` describe the batches of events from `start` on. Return None if each replica's dump has to inspect the packets
    itself: after a gap, in another file, or with a ROTATE, which may need another file name. Also return None if the
    packets are too large or no longer in memory.
    """
    parts: list[tuple[IndexedBatchMetadata, DecodedEventBatch, int]] = []
    position, size = start.position, 0
    for row in rows:
        first = start.packets if row.index == start.index else 0
        last = row.batch_row.packets
        if first >= last:
            continue
        batch = batch_of(row.index)
        if batch is None or row.batch_row.file != start.file:
            return None
        if not first and row.batch_row.start_position != position:
            return None
        if batch.event_type(last - 1) == EventType.ROTATE:
            return None
        size += batch.packet_offsets.item(last) - batch.packet_offsets.item(first)
        if size > SHARED_PACKETS_BYTES_MAX:
            return None
        parts.append((row, batch, first))
        position = row.batch_row.end_position
    if not parts or (parts[-1][0].index, position) != (end.index, end.position):
        return None
    return _join_batches(end, parts)


def _join_batches(
    end: VisibleEnd, parts: Sequence[tuple[IndexedBatchMetadata, DecodedEventBatch, int]]
) -> NewlyCommittedPackets:
    """Concatenate the MySQL packets of several batches of binlog events, for sending to all caught-up replicas at once.

    Each item of `parts` has a batch's metadata, the batch, and the index of its first packet to send. `end` is the
    binlog position after the last packet.
    """
    packets, gtids = bytearray(), GtidSet()
    offsets: list[int] = []
    last_event_time, last_transaction = 0, None
    for row, batch, first in parts:
        last = row.batch_row.packets
        start, stop = batch.packet_offsets.item(first), batch.packet_offsets.item(last)
        offsets += (batch.packet_offsets[first:last] + (len(packets) - start)).tolist()
        packets += batch.packets[start:stop]
        gtids.update(decode_cached_gtid_set(row.batch_row.gtids))
        last_event_time = batch.batch_metadata.last_time or last_event_time
        last_transaction = batch.last_gtid_before_packet(last) or last_transaction
    _, batch, first = parts[0]
    return NewlyCommittedPackets(
        end=end,
        stored=SharedPackets(packets, offsets),
        gtid_ranges=list(gtids.runs()),
        begins_transaction=first in batch.transaction_packets.tolist(),
        last_event_time=last_event_time,
        last_transaction=last_transaction,
    )
