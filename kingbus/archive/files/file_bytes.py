"""Reads the bodies of an archived file's large events again, for dumps that hold only outlines of its batches."""

from bisect import bisect_right
from collections.abc import Awaitable, Callable, Hashable
from functools import partial
from itertools import accumulate

from kingbus.archive.files.archived_file import ArchivedFile
from kingbus.mysql.binlog.excerpts import ByteSource
from kingbus.mysql.binlog.header import BytesLike
from kingbus.relay.log.large_events import LargeEventMemory
from kingbus.relay.log.served_batch import DecodedEventBatch, compute_event_end_offsets


class ArchivedFileBytes:
    """An archived file as a `ByteSource`, whose chunks are cached in the node's memory for large events."""

    def __init__(
        self, file: ArchivedFile, fetch: Callable[[ArchivedFile, int], Awaitable[bytes]], memory: LargeEventMemory
    ) -> None:
        self._file = file
        self._fetch = fetch
        self._memory = memory
        sizes = map(file.uncompressed_chunk_size, range(len(file.stored_chunk_sizes)))
        self._starts = list(accumulate(sizes, initial=0))

    def _key(self, number: int) -> Hashable:
        return self._file.row.ordinal, self._file.object_key_of_chunk(number), *self._starts[number : number + 2]

    def keep_chunk(self, number: int, data: bytes) -> None:
        """Cache a chunk that has just been fetched, to save fetching it again."""
        self._memory.keep(self._key(number), data)

    async def read(self, start: int, stop: int) -> bytes:
        number = bisect_right(self._starts, start) - 1
        fetch, at = partial(self._fetch, self._file, number), self._starts[number]
        return await self._memory.copy(self._key(number), fetch, start - at, stop - at)


class ArchivedPackets:
    """The packets of a batch whose events begin at `offset` of `file`. A read must lie within one event's bytes."""

    def __init__(self, batch: DecodedEventBatch, file: ByteSource, offset: int) -> None:
        self._file = file
        self._packet_ends = batch.packet_offsets[1:]
        self._shifts = offset + compute_event_end_offsets(batch, batch.count) - self._packet_ends

    async def read(self, start: int, stop: int) -> BytesLike:
        shift = int(self._shifts[self._packet_ends.searchsorted(start, side="right")])
        return await self._file.read(start + shift, stop + shift)
