"""Fetches the files that were purged before they were archived from the source again, while this node leads. Each is
read exactly as the relay had it.

The leader first asks the other members what they remember, because it may have been away at the time of the purge.
"""

import json
import math
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from typing import Final

import trio

from kingbus.archive.errors import ArchiveError
from kingbus.archive.node.archiver import Archiver
from kingbus.archive.node.memory import ArchiveMemory
from kingbus.archive.node.owed import OWED_FILE_PARSE_ERRORS, OwedFile
from kingbus.archive.node.sharing import pack_ordinals, unpack_ordinals
from kingbus.base.errors import KingbusError
from kingbus.base.log import get_logger
from kingbus.cluster.node.machine import ThreadRunner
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
from kingbus.relay.source.choice.logins import SourceLoginParameters, generate_temporary_server_id
from kingbus.transport.transport import Transport

OWED_FILES_RPC_METHOD: Final = "archive-owed"
ASK_PAUSE_SECONDS: Final = 10.0
RPC_TIMEOUT_SECONDS_MAX: Final = 5.0
FILES_PER_ANSWER_MAX: Final = 100

_log = get_logger("archive")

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


@dataclass(eq=False, repr=False, kw_only=True)
class Refetcher:
    """Archives the owed files, oldest first, since the source drops them in that order. `log_in` opens a connection."""

    archiver: Archiver
    memory: ArchiveMemory
    runner: ThreadRunner
    log_in: Callable[[SourceLoginParameters], Awaitable[tuple[SourceConnection, SourceInfo]]]
    transport: Transport
    others: Callable[[], Sequence[int]]
    _given_up: set[int] = field(default_factory=set, init=False)
    _asked_at: float = field(default=-math.inf, init=False)

    def list_due(self) -> list[OwedFile]:
        """Return the owed files that came from the present source, unless the receiver is stopped."""
        state = self.archiver.log.state
        if state.source is None or state.source_config is None or not state.source_config.started:
            return []
        owed = (each for each in self.memory.list_owed() if each.row.ordinal not in self._given_up)
        return [each for each in owed if each.row.epoch == state.source.epoch]

    async def step(self) -> bool:
        """Fetch one file, and return whether there was one. Raises KingbusError."""
        read_at = self.archiver.catalogue.read_at
        if not self.archiver.leads() or read_at is None:
            return False
        if read_at > self._asked_at + ASK_PAUSE_SECONDS:
            self._asked_at = read_at
            for member in self.others():
                await self._ask(member)
        if not self.list_due():
            return False
        await self.archiver.reload_catalogue()  # A former leader may have fetched some.
        for file in self.list_due()[:1]:
            try:
                await self._fetch(file)
            except FileNotAtSourceError as error:
                _log.error("a file is lost to the archive", file=file.row.served_name, reason=str(error))
                self._given_up.add(file.row.ordinal)
                self.memory.forget({file.row.ordinal})
        return True

    async def _fetch(self, file: OwedFile) -> None:
        source, config = self.archiver.log.state.source, self.archiver.log.state.source_config
        assert source is not None
        assert config is not None

        async def open_source() -> tuple[SourceConnection, SourceInfo]:
            connection, info = await self.log_in(SourceLoginParameters(config=config, address=source.source_address))
            if info.server_uuid.lower() != source.source_uuid.lower():
                connection.close()
                raise SourceUnreachableError(f"{source.source_address} is another server now")
            return connection, info

        async def read(size: int) -> bytes:
            began = trio.current_time()
            try:
                data = await reader.read(size)
            except FileNotAtSourceError:
                raise
            except KingbusError as error:
                raise ArchiveError(f"{file.row.served_name} cannot be fetched again: {error.explain()}") from error
            await self.archiver.log.pacing.pause_after_background_step(began, size)
            return data

        with closing(SourceFileReader(file, open_source, is_compressed=bool(config.compression))) as reader:
            await self.archiver.upload_fetched_file(file, read, self.runner)

    async def _ask(self, member: int) -> None:
        """Learn the owed files that a member remembers, and tell it which the source no longer has."""
        with suppress(KingbusError, *OWED_FILE_PARSE_ERRORS):  # The member is away, or of an earlier release.
            while True:
                known = self.archiver.catalogue.whole_ordinals().union(self.memory.now.owed)
                body = json.dumps({"known": pack_ordinals(known), "given_up": pack_ordinals(self._given_up)}).encode()
                reply = await self.transport.call(
                    member, OWED_FILES_RPC_METHOD, body, timeout=RPC_TIMEOUT_SECONDS_MAX, repeatable=True
                )
                files = [OwedFile.decode(each) for each in json.loads(reply.body)["owed"]]
                self.memory.add(files)
                if len(files) < FILES_PER_ANSWER_MAX or files[-1].row.ordinal not in self.memory.now.owed:
                    return

    async def answer(self, _caller: int, body: bytes) -> bytes:
        """Answer the leader with the newest owed files that it does not know."""
        asked = json.loads(body)
        self.memory.forget(unpack_ordinals(asked["given_up"]))
        known = unpack_ordinals(asked["known"])
        files = [each for each in reversed(self.memory.list_owed()) if each.row.ordinal not in known]
        return json.dumps({"owed": [each.encode() for each in files[:FILES_PER_ANSWER_MAX]]}).encode()
