"""Finds out how an XA transaction was sent that was prepared before a filtered dump began.

The filter gives the same result on every node, so the log is filtered again, backwards in stretches
of about a batch. The XA PREPARE is usually in the first. An archived file is read from its start.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from kingbus.binlog.checksum import CRC_BYTES
from kingbus.binlog.header import FIRST_POSITION
from kingbus.filtering.outbox import UnfilterableError
from kingbus.filtering.stream import FilteredStream, Pause
from kingbus.inputs.table_patterns import TablePatterns
from kingbus.pb.record_pb2 import FileRow
from kingbus.relay.served_batch import ServedBatch
from kingbus.relay.served_rows import INDEX_BASE, Readable, Row

ARCHIVED_FILES_MAX: Final = 8


class PreparedSearch:
    """One search. `pause` is called between its steps."""

    def __init__(
        self,
        relay: Readable,
        patterns: TablePatterns,
        xid: bytes,
        pause: Callable[[], Awaitable[None]],
    ) -> None:
        self._relay = relay
        self._patterns = patterns
        self._xid = xid
        self._pause = pause

    async def was_emptied(self, ordinal: int, position: int) -> bool:
        """About the last one before this place. False if the log no longer has it."""
        file, archived = self._relay.state.file(ordinal), 0
        while file is not None and archived < ARCHIVED_FILES_MAX:
            is_archived = file.first_index >= INDEX_BASE
            found = await (self._forwards if is_archived else self._backwards)(file, position)
            if found is not None:
                return found
            file, archived = self._relay.state.file(file.ordinal - 1), archived + is_archived
            position = 0 if file is None else file.end_position
        return False

    async def _backwards(self, file: FileRow, position: int) -> bool | None:
        before = position
        while (row := await self._relay.find_row(file, before - 1)) is not None:
            before = row.row.start_position
            if row.row.first_transaction < row.row.packets:
                found = await self._in_stretch(file, row, position)
                if found is not None:
                    return found
        return None

    async def _forwards(self, file: FileRow, position: int) -> bool | None:
        stream, is_open = self._stream(file), False
        row = await self._relay.find_row(file, FIRST_POSITION)
        while row is not None and row.row.file == file.ordinal:
            batch = (await self._relay.read_batches(row.index, row.index))[row.index]
            first, last = 0 if is_open else row.row.first_transaction, row.row.packets
            if (stop := batch.packet_at(position)) is not None:
                last = min(last, stop)
            is_open = await self._read(stream, batch, first, last)
            if stop is not None or row.row.end_position > position:
                break
            row = next(iter(await self._relay.read_rows(row.index, 2)), None)
        return stream.emptied.get(self._xid)

    def _stream(self, file: FileRow) -> FilteredStream:
        stream = FilteredStream(self._patterns)
        stream.out.is_for_mysql = True
        stream.out.crc_bytes = CRC_BYTES if file.start.checksum_algorithm else 0
        return stream

    async def _in_stretch(self, file: FileRow, row: Row, position: int) -> bool | None:
        """Look at the transactions that begin in this row and before the position."""
        stream = self._stream(file)
        first, last = row.row.first_transaction, row.row.packets
        while True:
            batch = (await self._relay.read_batches(row.index, row.index))[row.index]
            if (stop := batch.packet_at(position)) is not None:
                last = min(last, stop)
            is_open = await self._read(stream, batch, first, last)
            if not (is_open and last == batch.count and batch.meta.ends_in_transaction):
                return stream.emptied.get(self._xid)
            row = (await self._relay.read_rows(row.index, 2))[0]
            first, last = 0, min(row.row.first_transaction, row.row.packets)

    async def _read(
        self, stream: FilteredStream, batch: ServedBatch, first: int, last: int
    ) -> bool:
        """False if the last transaction was refused. The replica has skipped all that were."""
        while first < last:
            advance = partial(next, stream.take(batch.packets, batch.offsets, first, last), None)
            try:
                step = advance()
                while step is not None:
                    await self._pause()
                    step = await self._relay.in_thread(advance) if step is Pause.LONG else advance()
            except UnfilterableError:
                starts = batch.transaction_packets
                first = int(starts[starts > stream.packet].min(initial=last))
                stream.abandon()
            else:
                return True
        return False
