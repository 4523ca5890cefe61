"""Reads on from a place in log or archive, and keeps the transactions that may change some tables.

None that does is missed. Compressed ones, and those that span batches, are kept unread.
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import groupby
from typing import NamedTuple

import numpy as np

from kingbus.binlog.checksum import CRC_BYTES
from kingbus.pb.record_pb2 import FileRow
from kingbus.recovery.criteria import Criteria
from kingbus.recovery.prefilter import Relevant
from kingbus.recovery.search import STEP_BYTES, STEP_ROWS, Progress
from kingbus.recovery.small_batches import is_small, joined
from kingbus.recovery.statements import Table
from kingbus.recovery.walk import FileWalk
from kingbus.relay.served_batch import PACKET_HEADER, ServedBatch, event_bytes
from kingbus.relay.served_rows import INDEX_BASE, Readable, clipped

_Batches = list[tuple[ServedBatch, int]]
"""Each with the number of its visible packets."""


class Part(NamedTuple):
    """Bytes of one file, which may end within an event."""

    data: bytes
    has_checksums: bool
    progress: Progress


async def read_table_log(
    log: Readable,
    first: FileRow,
    position: int,
    tables: Sequence[Table],
    take: Callable[[Part], Awaitable[None]],
) -> None:
    """Up to the present end; without `tables`, all transactions. Raises what reading raises."""
    end = log.state.visible
    walks = [FileWalk(log, each) for each in log.state.files if each.ordinal >= first.ordinal]
    read, size = 0, sum(each.file.end_position for each in walks) - position
    with log.reading():
        while walks:
            walk = walks.pop(0)
            has_checksums = bool(walk.file.start.checksum_algorithm)
            picker = _Picker(tables, position, crc_bytes=CRC_BYTES * has_checksums)
            is_over = False
            while not is_over:
                batches: _Batches = []
                step_end = read + STEP_BYTES
                while read < step_end and len(batches) < STEP_ROWS:
                    row = await walk.next_row()
                    if row is None or end.index < row.index < INDEX_BASE:
                        is_over = True
                        break
                    if row.row.end_position > position:
                        batches.append((await walk.batch(row), clipped(row, end).row.packets))
                        read += row.row.bytes
                data = await log.in_thread(partial(picker.pick, batches))
                await take(Part(data, has_checksums, Progress(read=min(read, size), size=size)))
            position = 0


class _Picker:
    """Takes the batches of one file in order. Only computes, so it may run in a thread."""

    def __init__(self, tables: Sequence[Table], position: int, *, crc_bytes: int) -> None:
        self._filters = [Relevant(Criteria(table=each), crc_bytes=crc_bytes) for each in tables]
        self._position = position
        self._keeps_last = False

    def pick(self, batches: _Batches) -> bytes:
        picked = []
        for can_join, run in groupby(batches, self._can_join):
            if can_join:
                batch = joined([each for each, _ in run])
                picked.append(self._of_batch(batch, batch.count))
            else:
                picked += [self._of_batch(*each) for each in run]
        return b"".join(picked)

    def _can_join(self, part: tuple[ServedBatch, int]) -> bool:
        return is_small(*part) and part[0].meta.start_position >= self._position

    def _of_batch(self, batch: ServedBatch, count: int) -> bytes:
        starts = batch.transaction_packets[batch.transaction_packets < count]
        # Transactions count from 1; 0 is the one that began in an earlier batch.
        owners = np.searchsorted(starts, np.arange(count), side="right")
        keeps = np.full(len(starts) + 1, not self._filters)
        for each in self._filters:
            keeps[owners[each.packets(batch, count)]] = True
        keeps[-1] |= count == batch.count and batch.meta.ends_in_transaction
        keeps[0] = self._keeps_last
        for number, start in enumerate(starts, 1):
            if batch.position_of(start) >= self._position:
                break
            keeps[number] = False
        self._keeps_last = bool(keeps[-1])
        if not keeps[owners].any():
            return b""
        sizes = np.diff(batch.offsets[: count + 1]) - PACKET_HEADER - batch.begins_event[:count]
        events = np.frombuffer(event_bytes(batch, count), np.uint8)
        return bytes(events[np.repeat(keeps[owners], sizes)].data)
