"""The form in which dumps hold a large batch: without the bodies of its large packets.

A dump keeps its batch while it waits for its replica, which may take minutes. An outline is small, and reads the bodies
piece by piece from memory that all readers share.
"""

import mmap
from contextlib import suppress
from typing import Final

import numpy as np

from kingbus.mysql.binlog.boundary import EVENT_CLASS_BY_TYPE_CODE, EventBoundaryRole
from kingbus.mysql.binlog.excerpts import HEAD_BYTES, LARGE_PACKET_BYTES, PIECE_BYTES, ByteSource
from kingbus.mysql.binlog.header import BytesLike
from kingbus.mysql.binlog.packet_layout import PACKET_EVENT_OFFSET
from kingbus.relay.log.served_batch import DecodedEventBatch

WHOLE_BATCH_BYTES_MAX: Final = 2 << 20
"""A dump holds a batch up to this size as it is. Only a large packet makes a batch longer."""
_MAPPED_BYTES_PER_COUNTED_BYTE: Final = 64
"""An outline's size includes this share of its mapping, so that a cache of outlines cannot take many GB of address
space. That would fail under `vm.overcommit_memory = 2` or `ulimit -v`.
"""


class BatchOutline(DecodedEventBatch):
    """A batch whose large packets have only their first `HEAD_BYTES` in `packets`. `read` gets the rest from `source`.

    All offsets are those of the whole batch, because `packets` is a mapping whose unwritten pages take no memory.
    Events of the file itself, such as GTID_LIST, are always whole.
    """

    def __init__(self, batch: DecodedEventBatch, source: ByteSource) -> None:
        super().__init__(b"")
        self._source = source
        offsets, kept = batch.packet_offsets, mmap.mmap(-1, len(batch.packets), flags=mmap.MAP_PRIVATE)
        with suppress(AttributeError, OSError):  # Only Linux with transparent huge pages has this advice.
            kept.madvise(mmap.MADV_NOHUGEPAGE)
        is_of_file = batch.event_start_mask & (EVENT_CLASS_BY_TYPE_CODE[batch.event_types] == EventBoundaryRole.FILE)
        large = np.flatnonzero((np.diff(offsets) > LARGE_PACKET_BYTES) & ~is_of_file)
        starts = [0, *offsets[large + 1].tolist()]
        stops = [*(offsets[large] + PACKET_EVENT_OFFSET + HEAD_BYTES).tolist(), len(kept)]
        self.size = offsets.nbytes + len(kept) // _MAPPED_BYTES_PER_COUNTED_BYTE
        for start, stop in zip(starts, stops, strict=True):
            kept[start:stop] = batch.packets[start:stop]
            self.size += stop - start + 2 * mmap.PAGESIZE
        self._parts = batch.batch_metadata, memoryview(kept)

    async def read(self, start: int, stop: int) -> BytesLike:
        return await self._source.read(start, min(stop, start + PIECE_BYTES))
