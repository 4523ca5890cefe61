"""What follows a place in the log, prepared once for all dumps at that place.

Pure. The packets are the same for all of them, except for their sequence numbers.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final

import numpy as np

from kingbus.binlog.arrays import Numbers
from kingbus.binlog.event_types import EventType
from kingbus.binlog.gtid import GtidSet
from kingbus.binlog.header import EVENT_TYPE_AT
from kingbus.relay.served_batch import PACKET_HEADER, ServedBatch
from kingbus.relay.served_rows import Row, gtids_of
from kingbus.state.batch_rows import Run
from kingbus.state.changes import VisibleEnd
from kingbus.state.steady_batches import SteadyBatch

TOGETHER_BYTES_MAX: Final = 64 << 10
"""More than this is sent by each dump for itself: preparing it costs little beside sending it."""
NUMBERED_BYTES_MAX: Final = 4 << 20
"""Kept of one set of packets with different sequence numbers, of which there are up to 256."""
FEW_PACKETS: Final = 32
"""Up to this many are numbered one by one, which costs less than calling numpy."""


@dataclass(slots=True, kw_only=True, eq=False)
class NextPackets:
    """`count` whole packets of the log up to `end`, which begin at `offsets` of `size` bytes.

    `runs` are the transactions of all rows that they come from. With `begins_transaction` none of
    the packets belongs to an earlier transaction.
    """

    end: VisibleEnd
    packets: bytearray | memoryview
    offsets: Sequence[int]
    count: int
    size: int
    runs: Sequence[Run]
    begins_transaction: bool
    last_event_time: int
    last_transaction: tuple[bytes, str, int] | None
    _numbered: dict[int, memoryview] = field(default_factory=dict, init=False)
    _places: Numbers | None = field(default=None, init=False)  # of the sequence numbers

    def numbered(self, sequence: int) -> memoryview:
        """The packets with sequence numbers from this one on, 0 to 255."""
        found = self._numbered.get(sequence)
        if found is None:
            if self._numbered and len(self._numbered) * self.size >= NUMBERED_BYTES_MAX:
                self._numbered.clear()
            packets = bytearray(self.packets)
            if self.count <= FEW_PACKETS:
                for number, offset in enumerate(self.offsets, sequence):
                    packets[offset + 3] = number & 0xFF
            else:
                if self._places is None:
                    self._places = np.array(self.offsets, np.int64) + 3
                numbers = np.arange(sequence, sequence + self.count).astype(np.uint8)
                np.frombuffer(packets, np.uint8)[self._places] = numbers
            found = self._numbered[sequence] = memoryview(packets)
        return found


def next_packets_steady(batch: SteadyBatch) -> NextPackets | None:
    """What `next_packets` returns for the place just before this batch, while it is the last."""
    row, packets = batch.row, batch.packets
    type_at = batch.offsets[-1] + PACKET_HEADER + 1 + EVENT_TYPE_AT
    if type_at >= packets.nbytes or packets[type_at] == EventType.ROTATE:
        return None
    uuid, tag, _, last = batch.runs[-1]
    return NextPackets(
        end=batch.end,
        packets=packets,
        offsets=batch.offsets,
        count=row.packets,
        size=packets.nbytes,
        runs=batch.runs,
        begins_transaction=not row.first_transaction,
        last_event_time=batch.last_time,
        last_transaction=(uuid, tag, last),
    )


def next_packets(
    place: VisibleEnd,
    end: VisibleEnd,
    rows: Iterable[Row],
    batch_of: Callable[[int], ServedBatch | None],
) -> NextPackets | None:
    """Everything from `place` to `end`, two visible ends, if a dump sends it as it is stored.

    `rows` are those from the place's on. None if a dump has to inspect it: behind a gap, in another
    file, before a ROTATE, which may have to name another file, and if it is large or not at hand.
    """
    parts: list[tuple[Row, ServedBatch, int]] = []
    position, size = place.position, 0
    for row in rows:
        first = place.packets if row.index == place.index else 0
        last = row.row.packets
        if first >= last:
            continue
        batch = batch_of(row.index)
        if batch is None or row.row.file != place.file:
            return None
        if not first and row.row.start_position != position:
            return None
        if batch.event_type(last - 1) == EventType.ROTATE:
            return None
        size += batch.offsets.item(last) - batch.offsets.item(first)
        if size > TOGETHER_BYTES_MAX:
            return None
        parts.append((row, batch, first))
        position = row.row.end_position
    if not parts or (parts[-1][0].index, position) != (end.index, end.position):
        return None
    return _joined(end, parts)


def _joined(end: VisibleEnd, parts: Sequence[tuple[Row, ServedBatch, int]]) -> NextPackets:
    """Each part is a row with its batch, and the first packet to be sent of it."""
    packets, gtids = bytearray(), GtidSet()
    offsets: list[int] = []
    last_event_time, last_transaction = 0, None
    for row, batch, first in parts:
        last = row.row.packets
        start, stop = batch.offsets.item(first), batch.offsets.item(last)
        offsets += (batch.offsets[first:last] + (len(packets) - start)).tolist()
        packets += batch.packets[start:stop]
        gtids.update(gtids_of(row.row.gtids))
        last_event_time = batch.meta.last_time or last_event_time
        last_transaction = batch.transaction_before(last) or last_transaction
    _, batch, first = parts[0]
    return NextPackets(
        end=end,
        packets=packets,
        offsets=offsets,
        count=len(offsets),
        size=len(packets),
        runs=list(gtids.runs()),
        begins_transaction=first in batch.transaction_packets.tolist(),
        last_event_time=last_event_time,
        last_transaction=last_transaction,
    )
