"""Reads given byte ranges of one binlog file, from the node's local storage or from the archive."""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from kingbus.base.errors import KingbusError
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.relay.log.served_batch import extract_leading_event_bytes
from kingbus.relay.log.served_rows import ReadableBinlog, clip_batch_to_visible_end
from kingbus.relay.log.walk import BinlogFileBatchIterator


class RangeNotStoredError(KingbusError):
    """The requested byte range of a binlog file is neither in the node's local storage nor in the archive."""


async def read_file_ranges(
    log: ReadableBinlog, file: FileRow, ranges: Sequence[tuple[int, int]], take: Callable[[bytes], Awaitable[None]]
) -> None:
    """Read each (start, stop) byte range of a binlog file, and pass the bytes to the callback `take`.

    The ranges must be in ascending order, and each must start at an event boundary. Nearby ranges may be joined in one
    call. Raises RangeNotStoredError, and any error of reading the binlog.
    """
    data, data_at = b"", 0
    parts: list[bytes] = []
    with log.guard_long_read():
        walk = await BinlogFileBatchIterator.starting_at_position(log, file, ranges[0][0] if ranges else 0)
        for start, stop in ranges:
            at = start
            while at < stop:
                if data_at <= at < data_at + len(data):
                    parts.append(data[at - data_at : stop - data_at])
                    at += len(parts[-1])
                    continue
                if parts:
                    await take(b"".join(parts))
                    parts.clear()
                row = await walk.next_batch_metadata()
                if row is None or data_at > at:
                    raise RangeNotStoredError(f"position {at} of {file.served_name} is not in the log or the archive")
                if at == start and row.batch_row.end_position < start:
                    continue
                batch = await walk.read_batch(row)
                data_at = batch.first_byte_position if batch.event_start_mask.any() else data_at + len(data)
                packets = clip_batch_to_visible_end(row, log.state.visible).batch_row.packets
                data = await log.in_thread(partial(extract_leading_event_bytes, batch, packets))
        if parts:
            await take(b"".join(parts))
