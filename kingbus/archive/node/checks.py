"""Verifies the archived binlog files on behalf of `kingbus archive verify`, a few chunks per admin API request.

Requests run one at a time, and each works for only a few seconds. `verify` defines the possible faults. A file's
checksum is computed over several requests, so if two clients verify at once, only the checksums of the single chunks
are compared.

`ArchiveKeyFileWatcher` reloads the encryption keys from the node's key file, and detects early if they do not match the
archive. Every cluster member does this, not only the leader. The first member with a key marks the archive as
encrypted, which stops a leader that lacks the key from uploading. The watcher must not depend on where the keys come
from.
"""

from collections.abc import Awaitable, Callable
from dataclasses import KW_ONLY, dataclass, field
from typing import Final

import trio

from kingbus.archive.errors import ArchiveEncryptionKeyError, ArchiveStorageError, DamagedObjectError
from kingbus.archive.files.archived_file import ArchivedFile
from kingbus.archive.files.verify import (
    ArchivedFileVerifier,
    ArchiveFault,
    find_catalogue_faults,
    find_gap_before_local_log,
    index_files_by_name,
    was_deleted_or_replaced,
)
from kingbus.archive.node.archiver import Archiver
from kingbus.archive.node.extended_log import BinlogStateWithArchive
from kingbus.archive.stores.encrypting_store import EncryptingStore
from kingbus.base.security.secrets import ClusterKeyring, SecretError
from kingbus.cluster.node.machine import ThreadRunner
from kingbus.mysql.binlog.gtid import GtidSet

PART_SECONDS: Final = 5.0
"""How long one `kingbus archive verify` request keeps checking an archived file before it replies.
A single slow read may exceed this time.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class ChunkVerificationResult:
    """The result of verifying a part of an archived binlog file: the bytes checked, and any `problem` found.
    `next_chunk` is the chunk at which the next request continues, or None at the end.
    """

    size: int
    next_chunk: int | None = None
    problem: str = ""


@dataclass(eq=False, repr=False, kw_only=True)
class ArchiveVerifier:
    """Verifies the archived binlog files, and the catalogue that lists them with their checksums.

    `refresh` is a callback that reloads the catalogue from the archive's storage.
    """

    archiver: Archiver
    runner: ThreadRunner
    refresh: Callable[[], Awaitable[None]]

    def __post_init__(self) -> None:
        self._log, self._catalogue = self.archiver.log, self.archiver.catalogue
        self._state = BinlogStateWithArchive(lambda: self._log.state, self._catalogue)
        self._one = trio.Lock()
        self._running: ArchivedFileVerifier | None = None

    def purged(self) -> GtidSet:
        """Return the GTIDs that are neither in the archive nor in the relay's local binlog files, unless waived."""
        purged, held = self._state.purged, self._log.state.files
        lost = (ordinal for ordinal in self._catalogue.without_object if held and ordinal < held[0].ordinal)
        if (newest := self._catalogue.get_whole_file(max(lost, default=-1))) is not None:
            purged = purged.union(newest.after)
        return purged.subtract(self._state.waived_gtids)

    def find_backup_with_purged_gtids(self) -> str | None:
        """Return the name of a registered backup that contains all transactions that have been purged from both the
        relay and the archive.

        Return None if there is no such backup. Also return None if the set of purged GTIDs is empty, because without
        GTIDs the completeness of a backup cannot be determined.
        """
        purged, backups = self.purged(), self._log.state.backups
        complete = (name for name, each in backups.items() if purged and each.contains_gtids(purged))
        return next(complete, None)

    async def files(self) -> tuple[list[ArchivedFile], list[ArchiveFault]]:
        """Reload the archive's index, and return the archived binlog files together with the faults that their metadata
        reveals, such as missing files. Raises ArchiveStorageError.
        """
        async with self._one:
            await self.refresh()
            faults = await self.runner(lambda: list(find_catalogue_faults(self._catalogue)))
            files = self._catalogue.files()
            return files, [*faults, *find_gap_before_local_log(files, self._log.state.files)]

    async def check(self, name: str, chunk: int) -> ChunkVerificationResult | None:
        """Verify the checksums of the archived binlog file `name` for a few seconds, starting at the chunk numbered
        `chunk`. Return None if the file or chunk does not exist. Raises ArchiveStorageError.
        """
        async with self._one:
            file = index_files_by_name(self._catalogue.files()).get(name)
            if file is None or chunk > len(file.stored_chunk_sizes):
                return None
            running = self._running
            if running is None or running.file != file or running.next_chunk != chunk:
                running = self._running = ArchivedFileVerifier(file, next_chunk=chunk)
            return await self._verify_next_chunks(running)

    async def _verify_next_chunks(self, running: ArchivedFileVerifier) -> ChunkVerificationResult:
        size, end = 0, trio.current_time() + PART_SECONDS
        try:
            while not running.is_done and (not size or trio.current_time() < end):
                size += await self.runner(running.read, self._catalogue)
        except (DamagedObjectError, ArchiveStorageError) as error:
            self._running = None
            await self.refresh()
            if was_deleted_or_replaced(self._catalogue, running.file):
                is_there = running.file.row.served_name in index_files_by_name(self._catalogue.files())
                return ChunkVerificationResult(size=size, next_chunk=0 if is_there else None)
            if isinstance(error, ArchiveStorageError):
                raise
            # Remember the damage only for a binlog file that is archived as a single object. A file that is still open
            # is archived as small temporary objects, which are soon replaced.
            if running.file.open_file_pieces is None:
                key = running.file.catalogue_entry_key
                self._catalogue.corrupt[key] = f"{error} (its entry is {key})"
            return ChunkVerificationResult(size=size, problem=str(error))
        if running.is_done:
            self._catalogue.corrupt.pop(running.file.catalogue_entry_key, None)
        return ChunkVerificationResult(size=size, next_chunk=None if running.is_done else running.next_chunk)


@dataclass(eq=False, repr=False)
class ArchiveKeyFileWatcher:
    """Reloads the archive's encryption keys from the key file, so that changes take effect without a restart.

    `load` reads the key file. The archive is marked only while `has_leader` returns True, so that a node which no
    cluster has accepted leaves it alone.
    """

    store: EncryptingStore
    runner: ThreadRunner
    _: KW_ONLY
    load: Callable[[], ClusterKeyring]
    has_leader: Callable[[], bool]
    _is_marked: bool = field(default=False, init=False)
    _checked: list[str] = field(default_factory=list, init=False)
    """The ids of the encryption keys that were last verified against the archive. The keys are verified again when
    the key file has different ids.
    """

    async def step(self) -> None:
        """Reload the encryption key file, and check that its keys match the binlog archive.

        Raises ArchiveError. While the key file is unreadable, the previous keys stay in use.
        """
        await self.runner(self._reload_and_check_keys, self.has_leader())

    def _reload_and_check_keys(self, may_mark: bool) -> None:
        try:
            keys = self.store.keys = self.load()
        except SecretError as error:
            raise ArchiveEncryptionKeyError(str(error), hint=error.hint) from None
        if keys.key_ids != self._checked:
            self.store.require_needed_encryption_keys()
            self._checked = keys.key_ids
        if may_mark and not self._is_marked:
            if not self.store.current_key_id():
                self.store.encryption_key_for_new_objects()
            self._is_marked = True
