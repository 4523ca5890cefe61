"""Reads a binlog file from the source a second time, exactly as the relay had it."""

from collections import deque
from collections.abc import Awaitable, Callable
from typing import Final

import trio

from kingbus.archive.errors import ArchiveError
from kingbus.archive.node.owed import OwedFile
from kingbus.mysql.binlog.errors import (
    BinlogFileNotOnSourceError,
    DamagedSourceBinlogError,
    TruncatedTransactionError,
    UpstreamGapError,
)
from kingbus.mysql.binlog.header import BINLOG_FILE_MAGIC, FIRST_EVENT_POSITION
from kingbus.mysql.binlog.ingest import BinlogStreamParser, IngestedBatch
from kingbus.mysql.servers.connection import SourceConnection
from kingbus.mysql.servers.errors import SourceUnreachableError
from kingbus.mysql.servers.server_info import SourceInfo
from kingbus.mysql.servers.wire.commands import build_dump_from_file_start
from kingbus.relay.log.served_batch import DecodedEventBatch, extract_event_bytes
from kingbus.relay.retention.gate import PAUSE_SECONDS_MAX
from kingbus.relay.source.choice.dumps import build_resume_point
from kingbus.relay.source.choice.inquiry import generate_temporary_server_id

_FINAL_ERRORS: Final = (
    BinlogFileNotOnSourceError,
    DamagedSourceBinlogError,
    TruncatedTransactionError,
    UpstreamGapError,
)

type SourceOpener = Callable[[], Awaitable[tuple[SourceConnection, SourceInfo]]]


class FileNotAtSourceError(ArchiveError):
    """The source no longer has the file that the relay had."""


class OwedBytes:
    """Picks an owed file's bytes from a dump that begins at its start. Does no I/O."""

    def __init__(self, file: OwedFile) -> None:
        self._row = file.row
        self._wanted = deque(file.list_ranges())
        self._position = 0
        self.ready = bytearray(BINLOG_FILE_MAGIC)

    @property
    def is_complete(self) -> bool:
        return not self._wanted

    def take(self, batch: IngestedBatch) -> None:
        """Add the wanted part of the next batch to `ready`. Raises FileNotAtSourceError if it is of another file."""
        meta, row, wanted = batch.meta, self._row, self._wanted
        if not self._position:
            start = meta.file_start
            is_same = (meta.file_name, meta.start_position) == (row.name, FIRST_EVENT_POSITION)
            is_same &= start.created == row.start.created and row.start.previous_gtids in {b"", start.previous_gtids}
            if not is_same:
                raise FileNotAtSourceError("the source has another file of that name")
        elif meta.HasField("file_start"):
            raise FileNotAtSourceError("the source's file is shorter than the relay's was")
        decoded = DecodedEventBatch.from_decoded_entry(b"", meta, memoryview(batch.packets))
        data = extract_event_bytes(decoded, slice(0, decoded.count))
        at = meta.start_position if meta.gap_before or not self._position else self._position
        self._position = at + len(data)
        while wanted and wanted[0][0] < self._position:
            begin, end = wanted.popleft()
            if begin < at:
                raise FileNotAtSourceError(f"the source leaves out the events from position {begin} to {at}")
            if end == row.end_position <= self._position and end != meta.visible_position:
                raise FileNotAtSourceError("the source's file does not end where the relay's did")
            self.ready += data[begin - at : end - at]
            if end > self._position:
                wanted.appendleft((self._position, end))


class SourceFileReader:
    """Reads one owed file over a connection of its own, which it opens at the first `read`. Call `close` afterwards."""

    def __init__(self, file: OwedFile, open_source: SourceOpener, *, is_compressed: bool) -> None:
        self._row = file.row
        self._bytes = OwedBytes(file)
        self._open_source = open_source
        self._is_compressed = is_compressed
        self._connection: SourceConnection | None = None
        self._parser: BinlogStreamParser | None = None

    async def read(self, size: int) -> bytes:
        """Return the next `size` bytes. Raises FileNotAtSourceError, and other errors that are worth a retry."""
        if self._connection is None or self._parser is None:
            self._connection, info = await self._open_source()
            self._parser = self._create_parser(info)
            # The next leader's dump has another server id, so only this limit ends the dump of a leader that hangs.
            await self._connection.allow_long_pauses(PAUSE_SECONDS_MAX)
            command = build_dump_from_file_start(self._row.name, server_id=generate_temporary_server_id())
            await self._connection.start_dump(*command)
        try:
            while len(self._bytes.ready) < size:
                await self._receive(self._connection, self._parser)
        except _FINAL_ERRORS as error:
            raise FileNotAtSourceError(str(error)) from error
        data = bytes(self._bytes.ready[:size])
        del self._bytes.ready[:size]
        return data

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()

    async def _receive(self, connection: SourceConnection, parser: BinlogStreamParser) -> None:
        await trio.lowlevel.checkpoint()
        count = connection.read_without_waiting(parser.get_write_buffer())
        parser.commit_written_bytes(count or 0)
        batches = parser.take(idle=not count)
        for batch in batches:
            if not self._bytes.is_complete:
                self._bytes.take(batch)
        if batches or count:
            return
        if count == 0:
            raise SourceUnreachableError(f"{connection.address}: connection lost")
        await connection.wait_readable()

    def _create_parser(self, info: SourceInfo) -> BinlogStreamParser:
        """Create a parser that checks the events, but not their GTIDs: the relay has judged those before."""
        has_crc = info.checksum != "NONE"
        return BinlogStreamParser(
            build_resume_point(), first_rotate_has_crc=has_crc, is_numbered=not self._is_compressed
        )
