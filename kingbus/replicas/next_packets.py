"""What follows a place in the log, prepared once for all dumps that stand there.

Pure. The packets are the same for all of them, except for their sequence numbers.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import cached_property
from typing import Final

import numpy as np

from kingbus.binlog.event_types import EventType
from kingbus.binlog.gtid import GtidSet
from kingbus.relay.served_batch import Numbers, ServedBatch
from kingbus.relay.served_rows import Row, gtids_of
from kingbus.state.changes import VisibleEnd

TOGETHER_BYTES_MAX: Final = 64 << 10
"""More than this is sent by each dump for itself: preparing it costs little beside sending it."""
NUMBERED_BYTES_MAX: Final = 4 << 20
"""Kept of one set of packets with different sequence numbers, of which there are up to 256."""
FEW_PACKETS: Final = 32
"""Up to this many are numbered one by one, which costs less than calling numpy."""


class NextPackets:
    """Whole packets of the log up to `end`; `gtids` are those of all rows that they come from.

    With `begins_transaction` none of them belongs to an earlier transaction.
    """

    def __init__(self, end: VisibleEnd, parts: Sequence[tuple[Row, ServedBatch, int]]) -> None:
        """Each part is a row with its batch, and the first packet to be sent of it."""
        self.end = end
        _, batch, first = parts[0]
        self.begins_transaction = first in batch.transaction_packets.tolist()
        self.gtids = GtidSet()
        self.last_event_time = 0
        self.last_transaction: tuple[bytes, str, int] | None = None
        self._packets = bytearray()
        self._places: list[tuple[int, Numbers]] = []  # of the sequence numbers: shift and offsets
        self.count = self.size = 0
        for row, batch, first in parts:
            last = row.row.packets
            start, stop = batch.offsets.item(first), batch.offsets.item(last)
            self._packets += batch.packets[start:stop]
            self._places.append((self.size + 3 - start, batch.offsets[first:last]))
            self.count += last - first
            self.size += stop - start
            self.gtids.update(gtids_of(row.row.gtids))
            self.last_event_time = batch.meta.last_time or self.last_event_time
            self.last_transaction = batch.transaction_before(last) or self.last_transaction
        self._numbered: dict[int, memoryview] = {}

    def numbered(self, sequence: int) -> memoryview:
        """The packets with sequence numbers from this one on, 0 to 255."""
        found = self._numbered.get(sequence)
        if found is None:
            if len(self._numbered) * self.size >= NUMBERED_BYTES_MAX:
                self._numbered.clear()
            packets = self._packets.copy()
            if self.count <= FEW_PACKETS:
                places = (shift + at for shift, offsets in self._places for at in offsets.tolist())
                for number, place in enumerate(places, sequence):
                    packets[place] = number & 0xFF
            else:
                numbers = np.arange(sequence, sequence + self.count).astype(np.uint8)
                np.frombuffer(packets, np.uint8)[self._all_places] = numbers
            found = self._numbered[sequence] = memoryview(packets)
        return found

    @cached_property
    def _all_places(self) -> Numbers:
        return np.concatenate([offsets + shift for shift, offsets in self._places])


def next_packets(
    place: VisibleEnd,
    end: VisibleEnd,
    rows: Iterable[Row],
    batch_of: Callable[[int], ServedBatch | None],
) -> NextPackets | None:
    """Everything from `place` to `end`, two visible ends, if a dump sends it as it is stored.

    `rows` are those from the place's on. None if a dump has to look at it: behind a gap, in another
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
    return NextPackets(end, parts)
