"""Fetches the files that were purged before they were archived from the source again, while this node leads.

The leader first asks the other members what they remember, because it may have been away at the time of the purge.
"""

import json
import math
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from typing import Final

import trio

from kingbus.archive.errors import ArchiveError
from kingbus.archive.node.archiver import Archiver
from kingbus.archive.node.holdings import pack_ordinals, unpack_ordinals
from kingbus.archive.node.memory import ArchiveMemory
from kingbus.archive.node.owed import OWED_FILE_PARSE_ERRORS, OwedFile
from kingbus.archive.node.source_file import FileNotAtSourceError, SourceFileReader
from kingbus.base.errors import KingbusError
from kingbus.base.log import get_logger
from kingbus.cluster.node.machine import ThreadRunner
from kingbus.mysql.servers.connection import SourceConnection
from kingbus.mysql.servers.errors import SourceUnreachableError
from kingbus.mysql.servers.server_info import SourceInfo
from kingbus.relay.retention.protocols import MemberRpcClient
from kingbus.relay.source.choice.inquiry import SourceLoginParameters

OWED_FILES_RPC_METHOD: Final = "archive-owed"
ASK_PAUSE_SECONDS: Final = 10.0
RPC_TIMEOUT_SECONDS_MAX: Final = 5.0
FILES_PER_ANSWER_MAX: Final = 100

_log = get_logger("archive")


@dataclass(eq=False, repr=False, kw_only=True)
class Refetcher:
    """Archives the owed files, oldest first, since the source drops them in that order. `log_in` opens a connection."""

    archiver: Archiver
    memory: ArchiveMemory
    runner: ThreadRunner
    log_in: Callable[[SourceLoginParameters], Awaitable[tuple[SourceConnection, SourceInfo]]]
    transport: MemberRpcClient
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
