"""Finds the archived binlog files that any cluster member is reading, so that the leader does not delete them.

A file counts as being read if a replica is streaming from it, or if its bytes were requested recently, for example by a
search or a verification. This module must not depend on how the result is used.
"""

import json
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import trio

from kingbus.archive.files.archived_file import BINLOG_FILES_OBJECT_KEY_PREFIX
from kingbus.archive.store import Store
from kingbus.archive.stores.hangs import HangWatch, WatchedStore
from kingbus.base.errors import KingbusError
from kingbus.base.log import get_logger
from kingbus.transport.errors import PeerUnreachableError
from kingbus.transport.transport import Transport

ARCHIVE_READS_RPC_METHOD: Final = "archive-reads"
RPC_TIMEOUT_SECONDS_MAX: Final = 5.0
READ_FILE_PROTECTION_SECONDS: Final = 30.0
"""How long an archived binlog file stays protected from deletion after the last request for its bytes."""
SILENT_MEMBER_TIMEOUT_SECONDS: Final = 3600.0
"""Before deleting archived binlog files, the leader asks every member which files it is reading. A member that has not
answered for this long, or that is not running, is assumed to read none.
"""

_log = get_logger("archive")


class ReadTrackingStore(WatchedStore):
    """Wraps the archive's object store and remembers which binlog files were read recently, so that those files are not
    deleted while in use.
    """

    def __init__(self, store: Store, watch: HangWatch, clock: Callable[[], float] = time.monotonic) -> None:
        super().__init__(store, watch)
        self._clock = clock
        self._read_at: dict[str, float] = {}

    def read(self) -> list[str]:
        """Return the keys of the files that were read in the last `READ_FILE_PROTECTION_SECONDS`."""
        oldest = self._clock() - READ_FILE_PROTECTION_SECONDS
        self._read_at = {key: at for key, at in list(self._read_at.items()) if at >= oldest}
        return sorted(self._read_at)

    def get(self, key: str, start: int, size_max: int) -> bytes:
        if key.startswith(BINLOG_FILES_OBJECT_KEY_PREFIX):
            self._read_at[key] = self._clock()
        return super().get(key, start, size_max)


@dataclass(eq=False, repr=False, kw_only=True)
class ArchiveReaderTracker:
    """Finds out which archived binlog files are being read on any cluster member, so that those files are not deleted.

    `dumped` returns the names of the files that this node is streaming to replicas. `others` returns the ids of the
    other members.
    """

    store: ReadTrackingStore
    dumped: Callable[[], Iterable[str]]
    transport: Transport
    others: Callable[[], Sequence[int]]
    _answered_at: dict[int, float] = field(default_factory=dict, init=False)

    def files_read_on_this_node(self) -> set[str]:
        """Return the archived binlog files in use on this node: the object keys of recently read files, and the names
        of files that are being streamed to replicas.
        """
        return {*self.store.read(), *self.dumped()}

    async def report_files_being_read(self, _caller: int, _body: bytes) -> bytes:
        """Answer the Raft leader's request for the archived binlog files that this node is reading, which the leader
        must not delete.
        """
        return json.dumps({"read": sorted(self.files_read_on_this_node())}).encode()

    async def fetch_files_read_in_cluster(self) -> set[str] | None:
        """Ask all cluster members which archived binlog files they are reading, and return the union. Return None if a
        member that may still be reading has not answered.
        """
        found: list[set[str] | None] = [self.files_read_on_this_node()]

        async def ask(member: int) -> None:
            found.append(await self._fetch_files_read_by_member(member))

        async with trio.open_nursery() as nursery:
            for each in self.others():
                nursery.start_soon(ask, each)
        known = [each for each in found if each is not None]
        return set().union(*known) if len(known) == len(found) else None

    async def _fetch_files_read_by_member(self, member: int) -> set[str] | None:
        now = trio.current_time()
        try:
            reply = await self.transport.call(
                member, ARCHIVE_READS_RPC_METHOD, timeout=RPC_TIMEOUT_SECONDS_MAX, repeatable=True
            )
            if reply.status == 200:
                body: Any = json.loads(reply.body)
                self._answered_at[member] = now
                return {str(each) for each in body["read"]}
        except PeerUnreachableError as error:
            if error.is_down:
                return set()
        except (KingbusError, ValueError, KeyError, TypeError) as error:
            _log.debug(
                "a member does not report what it reads from the archive, which delays the deletion of old files",
                member=f"{member:x}",
                why=error,
            )
        silent_since = self._answered_at.setdefault(member, now)
        return set() if now - silent_since > SILENT_MEMBER_TIMEOUT_SECONDS else None
