"""Reconstructs byte ranges of a binlog file, as the source has it on disk, from the MySQL packets that the relay
stores.

If the relay has only parts of a file, the parts are concatenated, and `offset_to_binlog_position` converts an offset in
the result to the position in the source's file. This module must not depend on who reads.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from kingbus.base.errors import KingbusError
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.header import BINLOG_FILE_MAGIC, FIRST_EVENT_POSITION
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.log.served_batch import (
    PACKET_HEADER_BYTES,
    DecodedEventBatch,
    compute_event_end_offsets,
    extract_event_bytes,
)
from kingbus.relay.log.served_rows import IndexedBatchMetadata, PurgedWhileReadingError
from kingbus.relay.log.walk import BinlogFileBatchIterator


class OffsetPastFileEndError(KingbusError):
    """A read of a stored binlog file was requested at an offset beyond the file's end."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BinlogFileChunk:
    """A range of bytes read from a stored binlog file. `total` is the file's current size in bytes.
    If `closed` is true, the source has finished the file, so that size is final.
    """

    data: bytes
    total: int
    closed: bool


def iterate_missing_ranges(file: FileRow) -> Iterator[tuple[int, int]]:
    """Yield the (start, end) positions of the parts of a binlog file that the relay does not have, because they were
    purged or never received, in ascending order.
    """
    if file.cut_position:
        yield FIRST_EVENT_POSITION, file.cut_position
    for gap in file.gaps:
        if gap.end > file.cut_position:
            yield gap.start, gap.end


def count_stored_bytes(file: FileRow) -> int:
    """Return how many bytes of a binlog file the relay can serve: the file's size up to its last complete transaction,
    minus any ranges that are not stored.
    """
    return file.end_position - sum(end - start for start, end in iterate_missing_ranges(file))


def offset_to_binlog_position(file: FileRow, offset: int) -> int:
    """Convert an offset in the relay's copy of a binlog file to the position in the source's file.
    The two differ if parts of the file were purged or never received.
    """
    for start, end in iterate_missing_ranges(file):
        if offset < start:
            break
        offset += end - start
    return offset


def _binlog_position_to_offset(file: FileRow, position: int) -> int:
    """Convert a position in the source's binlog file to the offset in the relay's copy, which lacks any parts that were
    purged or never received.
    """
    return position - sum(end - start for start, end in iterate_missing_ranges(file) if end <= position)


async def read_chunk(log: ChannelBinlogReader, name: str, offset: int, size_max: int) -> BinlogFileChunk | None:
    """Read up to `size_max` bytes of a binlog file from `offset`, or return None if the file is not stored.

    Raises OffsetPastFileEndError, PurgedWhileReadingError or SnapshotInstallingError.
    """
    found = log.state.find_file_by_name(name)
    if found is None:
        return None
    file = FileRow()
    # Copy the binlog file's metadata, because the file may grow during the read.
    file.CopyFrom(found)
    total = count_stored_bytes(file)
    if offset > total:
        raise OffsetPastFileEndError(
            f"the binlog file {name} has {total} bytes, and byte {offset} was asked for, which is past its end"
        )
    stop = min(offset + size_max, total)
    data = BINLOG_FILE_MAGIC[offset:stop]
    if stop > max(offset, FIRST_EVENT_POSITION):
        data += await _BinlogChunkReader(log, file).read(max(offset, FIRST_EVENT_POSITION), stop)
    return BinlogFileChunk(data=data, total=total, closed=file.closed)


class _BinlogChunkReader:
    """Reads one byte range of a stored binlog file, by collecting the events from the Raft log entries that hold it;
    see `read_chunk`.
    """

    def __init__(self, log: ChannelBinlogReader, file: FileRow) -> None:
        self._log = log
        self._file = file
        # The pieces of the requested byte range. Each item has a batch of events, the slice of its packets that
        # overlaps the range, and the slice of those packets' event bytes to return.
        self._parts: list[tuple[DecodedEventBatch, slice, slice]] = []

    async def read(self, start: int, stop: int) -> bytes:
        row = await self._find_batch_at_position(offset_to_binlog_position(self._file, start))
        walk = BinlogFileBatchIterator(self._log, self._file, first=row.first)
        at = await self._get_batch_start_offset(row)
        assert at <= start
        while at < stop:
            if (each := await walk.next_batch_metadata()) is None:
                raise self._make_file_purged_error()
            at = await self._collect_bytes_from_batch(walk, each, at, start, stop)
        return await self._log.in_thread(self._join_event_bytes)

    def _join_event_bytes(self) -> bytes:
        return b"".join([extract_event_bytes(batch, packets)[part] for batch, packets, part in self._parts])

    def _make_file_purged_error(self) -> PurgedWhileReadingError:
        return PurgedWhileReadingError(f"{self._file.served_name} has been purged")

    async def _find_batch_at_position(self, position: int) -> IndexedBatchMetadata:
        """Return the metadata of the batch of events in which the event that contains the binlog `position` begins.
        Raises PurgedWhileReadingError if that part of the file is no longer stored.
        """
        row = await self._log.find_row(self._file, position, joined=True)
        if row is not None and row.batch_row.begins_in_event:
            row = await self._log.find_row(self._file, row.batch_row.start_position)
        if row is None or row.batch_row.file != self._file.ordinal:
            raise self._make_file_purged_error()
        return row

    async def _get_batch_start_offset(self, row: IndexedBatchMetadata) -> int:
        """Return the offset, in the relay's copy of the binlog file, of the first byte of the batch of events that
        `row` describes. At least one event must begin in that batch.
        """
        position = row.batch_row.start_position
        if row.batch_row.begins_in_event:
            position = (await self._log.read_batch(row)).first_byte_position
        return _binlog_position_to_offset(self._file, position)

    async def _collect_bytes_from_batch(
        self, walk: BinlogFileBatchIterator, row: IndexedBatchMetadata, at: int, start: int, stop: int
    ) -> int:
        """Keep for the result those bytes of one batch of binlog events that lie between the file offsets `start` and
        `stop`. The batch is described by `row` and begins at offset `at`.

        Return the file offset at which the batch ends.
        """
        inside = row.batch_row.begins_in_event and row.batch_row.start_position == row.batch_row.end_position
        if inside:
            # This batch holds only a middle piece of one large event, so its binlog positions do not show its length.
            # Compute its end from its size, and do not read it if it lies before the requested range.
            end = at + row.batch_row.bytes - PACKET_HEADER_BYTES * row.batch_row.packets
            if end <= start:
                return end
        batch = await walk.read_batch(row)
        # Keep only the MySQL packets that overlap the requested byte range, because the batch of events may be much
        # larger than that range.
        ends = at + compute_event_end_offsets(batch, row.batch_row.packets)
        first, last = ends.searchsorted((start + 1, stop)).tolist()
        packets = slice(first, min(last + 1, row.batch_row.packets))
        if packets.start < packets.stop:
            at = int(ends[first - 1]) if first else at
            self._parts.append((batch, packets, slice(max(start - at, 0), stop - at)))
        return int(ends[-1])
