"""Deletes expired binlog files and abandoned uploads from the archive while this node is the Raft leader.

A file's JSON metadata is deleted first, so that no new reader finds the file. Its data is deleted later, once every
node has reloaded the archive's index. That data is found by listing the archive, so a new leader can finish the job. A
file that any cluster member is reading is not deleted. It counts as being read if a replica is streaming from it, or if
its bytes were requested recently, for example by a search or a verification.

`keep_policy` decides which files have expired. This module must not depend on the kind of storage, or on how the leader
is determined.
"""

import json
import math
import time
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

import trio

from kingbus.archive.files.archived_file import (
    BINLOG_FILES_OBJECT_KEY_PREFIX,
    CATALOGUE_OBJECT_KEY_PREFIX,
    ArchivedFile,
    object_key_for_catalogue_entry,
)
from kingbus.archive.files.backup_lists import PLACEHOLDER_BACKUP_NAME, UNKNOWN_BACKUPS_WARNING
from kingbus.archive.files.chunks import FILE_SUFFIX_BY_COMPRESSION
from kingbus.archive.files.pieces import PARTIAL_UPLOADS_KEY_PREFIX, group_partial_uploads_by_file
from kingbus.archive.node.archiver import CATALOGUE_REFRESH_SECONDS, Archiver
from kingbus.archive.node.backup_mirror import BackupListArchiver
from kingbus.archive.node.keep_policy import (
    RetentionLimitExceededReport,
    RetentionLimits,
    RetentionReason,
    explain_undeletable_excess_files,
    select_files_to_delete,
)
from kingbus.archive.store import Store
from kingbus.archive.stores.hangs import HangWatch, WatchedStore
from kingbus.base import metrics
from kingbus.base.errors import KingbusError
from kingbus.base.log import get_logger
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.cluster.node.machine import ThreadRunner
from kingbus.mysql.servers.copies import Losses
from kingbus.relay.state.retention import iter_files_needed_by_recoveries
from kingbus.transport.errors import PeerUnreachableError
from kingbus.transport.transport import Transport

CLEANUP_POLL_SECONDS: Final = 5.0
OBJECT_DELETION_DELAY_SECONDS: Final = 2 * CATALOGUE_REFRESH_SECONDS + 5
"""The delay between removing a binlog file from the archive's catalogue and deleting the file's data. The delay lets
all cluster members reload the catalogue, so that none starts to read the file.
"""
ORPHAN_SEARCH_PAUSE_SECONDS: Final = CATALOGUE_REFRESH_SECONDS
"""The minimum pause between two searches for leftover data of deleted binlog files, because each search lists every
object in the archive.
"""
OVER_LIMIT_REPORT_DELAY_SECONDS: Final = 60.0
"""How long the binlog archive must exceed its configured age or size limit before `kingbus status` reports that."""
CATALOGUE_DELETIONS_PER_ROUND: Final = 100
"""The maximum number of binlog files that are removed from the archive's catalogue before the leader checks again which
files the cluster members are reading.
"""
ABANDONED_UPLOAD_AGE_SECONDS: Final = 2 * 86400.0
"""The age after which an unfinished upload counts as abandoned and is aborted."""
CLEANUP_INTERVAL_SECONDS: Final = 86400.0
"""The interval between routine searches of the archive for abandoned uploads, and for data of binlog files that have
already been removed from its index.
"""

ARCHIVE_READS_RPC_METHOD: Final = "archive-reads"
RPC_TIMEOUT_SECONDS_MAX: Final = 5.0
READ_FILE_PROTECTION_SECONDS: Final = 30.0
"""How long an archived binlog file stays protected from deletion after the last request for its bytes."""
SILENT_MEMBER_TIMEOUT_SECONDS: Final = 3600.0
"""Before deleting archived binlog files, the leader asks every member which files it is reading. A member that has not
answered for this long, or that is not running, is assumed to read none.
"""


_log = get_logger("archive")


class _DeletionGracePeriods:
    """Tracks which binlog files were removed from the archive's catalogue at least `OBJECT_DELETION_DELAY_SECONDS` ago,
    so that their data can be deleted safely.

    Files are removed oldest first, so it is enough to remember the times at which the catalogue's oldest file changed.
    A later removal never extends the grace period of an earlier removal.
    """

    def __init__(self) -> None:
        self.over_before = 0
        """The binlog files with a lower sequence number than this were removed from the archive's index so long ago
        that no node can start reading them, so their data may be deleted.
        """
        self._running: deque[tuple[float, int]] = deque()
        """The pending delays before archived data may be deleted, as (end time, file sequence number) pairs. Each delay
        covers all binlog files with a lower sequence number.
        """

    def update_for_oldest_file(self, oldest: int, now: float) -> None:
        """Start a deletion delay for the binlog files that were just removed from the archive's catalogue, and expire
        the delays that have ended.

        `oldest` is the sequence number of the oldest file that the catalogue still lists.
        """
        # If a removed binlog file is listed in the archive's catalogue again, cancel the pending deletion of the file's
        # data.
        while self._running and self._running[-1][1] > oldest:
            self._running.pop()
        while self._running and self._running[0][0] <= now:
            _, self.over_before = self._running.popleft()
        self.over_before = min(self.over_before, oldest)
        if oldest > (self._running[-1][1] if self._running else self.over_before):
            self._running.append((now + OBJECT_DELETION_DELAY_SECONDS, oldest))


@dataclass(eq=False, kw_only=True)
class ArchiveCleaner:
    """Deletes binlog files from the archive once they exceed the configured age or size limit.

    `read` returns the names or object keys of the files that any cluster member is reading, or None if that is unknown
    at the moment. Nothing is deleted if `backups` finds that the archive lists backups that this cluster does not know.
    Files and uploads are old only by `proven_time`.
    """

    archiver: Archiver
    runner: ThreadRunner
    read: Callable[[], Awaitable[set[str] | None]]
    backups: BackupListArchiver
    keep: RetentionLimits
    proven_time: Callable[[], float]
    clock: Callable[[], float] = time.time

    def __post_init__(self) -> None:
        self._log, self._catalogue = self.archiver.log, self.archiver.catalogue
        self._store = self._catalogue.store
        self._has_warned_of_unknown = False
        self._excess: RetentionLimitExceededReport | None = None
        self._excess_since = 0.0
        self._next_poll_at = 0.0
        self._next_abort_at = 0.0
        self._grace = _DeletionGracePeriods()
        self._swept_before = 0
        """Since becoming the leader, this node has deleted the archived data of all binlog files with a lower sequence
        number.
        """
        self._swept_at = -math.inf

    @property
    def persistent_over_limit_report(self) -> RetentionLimitExceededReport | None:
        """The reason why the archive exceeds its age or size limit, once the excess has lasted
        `OVER_LIMIT_REPORT_DELAY_SECONDS`; otherwise None. Always None on a Raft follower, because only the leader
        deletes files.
        """
        if self._excess is None or not self.archiver.leads():
            return None
        return self._excess if trio.current_time() >= self._excess_since + OVER_LIMIT_REPORT_DELAY_SECONDS else None

    async def delete_expired_files_if_due(self) -> None:
        """Delete expired files from the archive if the poll interval has passed. If the deletion is blocked because a
        file is being read, wait longer before the next attempt.
        """
        if trio.current_time() >= self._next_poll_at:
            is_held_up = await self.step()
            pause = CATALOGUE_REFRESH_SECONDS if is_held_up else CLEANUP_POLL_SECONDS
            self._next_poll_at = trio.current_time() + pause

    async def step(self) -> bool:
        """Delete the archived binlog files that exceed the age or size limit.

        Return True if the deletion was blocked because a cluster member is reading, or may be reading, the files.
        Raises ArchiveError.
        """
        now = self.proven_time()
        is_known = self._catalogue.read_at is not None and bool(self._log.state.files)
        if is_known and not self.keep.has_no_limits:
            # Raft followers also track how long ago files were removed from the archive's catalogue. A follower that
            # becomes the leader can then delete the files' data without waiting out the delay again.
            self._start_deletion_grace_periods()
        if not is_known or not self.archiver.leads():
            self._swept_before, self._swept_at, self._excess = 0, -math.inf, None
            return False
        await self._abort_abandoned_uploads()
        if self.keep.has_no_limits:
            return False
        has_unknown_backups = PLACEHOLDER_BACKUP_NAME in self._log.state.backups
        if has_unknown_backups and not self._has_warned_of_unknown:
            _log.warning(UNKNOWN_BACKUPS_WARNING)
        self._has_warned_of_unknown = has_unknown_backups
        if has_unknown_backups:
            # No file may be deleted while the list of registered backups is unknown. `kingbus status` already warns
            # about that, so do not also report that the archive exceeds its limit.
            self._excess = None
            return False
        # Delete nothing while some old archived files cannot be decrypted. Those files would remain, and deleting newer
        # ones would leave a hole in the binlog history.
        if self._catalogue.locked:
            await self._record_over_limit_reason(now, ())
            return False
        is_held_up = False
        names: Collection[str] | None = ()
        if await self._find_deletable_files(now):
            await self.backups.require_list_from_this_cluster()
            # Reload the list of archived files, because a previous Raft leader may already have deleted the expired
            # files.
            await self.archiver.reload_catalogue()
            names = await self._files_being_read()
            files = await self._find_deletable_files(now, names) if names is not None else []
            await self._delete_catalogue_entries(files)
            self._start_deletion_grace_periods()
            is_held_up = not files
        await self._record_over_limit_reason(now, names)
        is_due = self._grace.over_before > self._swept_before
        pause = ORPHAN_SEARCH_PAUSE_SECONDS if is_due else CLEANUP_INTERVAL_SECONDS
        if self._grace.over_before and trio.current_time() >= self._swept_at + pause:
            await self._delete_orphaned_objects()
        return is_held_up

    async def _abort_abandoned_uploads(self) -> None:
        if trio.current_time() < self._next_abort_at:
            return
        # The store measures ages by this machine's clock.
        dropped, seconds = 0, ABANDONED_UPLOAD_AGE_SECONDS + self.clock() - self.proven_time()
        for prefix in (BINLOG_FILES_OBJECT_KEY_PREFIX, PARTIAL_UPLOADS_KEY_PREFIX, CATALOGUE_OBJECT_KEY_PREFIX):
            dropped += await self.runner(self._store.abort_stale_uploads, prefix, seconds)
        self._next_abort_at = trio.current_time() + CLEANUP_INTERVAL_SECONDS
        if dropped:
            _log.info("aborted uploads that nobody finished", uploads=dropped)

    async def _files_being_read(self) -> set[str] | None:
        """Return the names of the archived binlog files that any node is currently reading, which must not be deleted.
        Return None if that is unknown.
        """
        read = await self.read()
        return None if read is None else {_binlog_name_from_key(each) for each in read}

    async def _find_deletable_files(self, now: float, read: Collection[str] = ()) -> list[ArchivedFile]:
        state, files = self._log.state, self._catalogue.entries()
        if self._find_recovery_needing_oldest_file(files):
            return []
        decide = partial(
            select_files_to_delete,
            files,
            self.keep,
            first_held=state.files[0].ordinal,
            read=read,
            backups=list(state.backups.values()),
            losses=Losses(state.accepted_lost_gtids, state.copies),
            now=now,
        )
        return await self.runner(decide)

    def _find_recovery_needing_oldest_file(self, files: list[ArchivedFile]) -> str:
        """Return the name of an active point-in-time recovery that needs the oldest archived binlog file, which must
        therefore not be deleted. Return "" if there is no such recovery.
        """
        needs = iter_files_needed_by_recoveries(self._log.state.users, [each.row for each in files[:1]], 0)
        return next((need.replica for need in needs), "")

    async def _record_over_limit_reason(self, now: float, read: Collection[str] | None) -> None:
        """If the archive exceeds its age or size limit, record why the old files cannot be deleted, for
        `kingbus status`.

        `read` holds the names of the files that cluster members are reading, or is None if a member has not reported
        its files.
        """
        state, files = self._log.state, self._catalogue.entries()
        obstacle: tuple[RetentionReason, str] | None = None
        if self._catalogue.locked:
            obstacle = "key", ""
        elif recovery := self._find_recovery_needing_oldest_file(files):
            obstacle = "recovery", recovery
        elif read is None:
            obstacle = "member", ""
        decide = partial(
            explain_undeletable_excess_files,
            files,
            self.keep,
            first_held=state.files[0].ordinal,
            read=read or (),
            backups=state.backups,
            losses=Losses(state.accepted_lost_gtids, state.copies),
            obstacle=obstacle,
            now=now,
        )
        found = await self.runner(decide)
        if self._excess is None:
            self._excess_since = trio.current_time()
        self._excess = found

    async def _delete_catalogue_entries(self, files: list[ArchivedFile]) -> None:
        for file in files[:CATALOGUE_DELETIONS_PER_ROUND]:
            if not self.archiver.leads():
                return
            await self.runner(self._store.delete, file.catalogue_entry_key)
            self._catalogue.update_cache([(file.catalogue_entry_key, None)])
            metrics.ARCHIVE_DELETED_FILES.inc()
            _log.info("deleted a file from the archive", file=file.row.served_name)

    def _start_deletion_grace_periods(self) -> None:
        """Start the waiting period for binlog files that were just removed from the archive's index. Their data is
        deleted only afterwards, when no node can begin reading them any more.
        """
        files = self._catalogue.entries()
        oldest = min(files[0].row.ordinal, self._log.state.files[0].ordinal) if files else 0
        self._grace.update_for_oldest_file(oldest, trio.current_time())

    async def _delete_orphaned_objects(self) -> None:
        await self.backups.require_list_from_this_cluster()
        await self.archiver.reload_catalogue()
        names = await self._files_being_read()
        if names is None:
            return
        objects = await self.runner(self._list_stored_objects)
        self._start_deletion_grace_periods()
        swept_before = self._grace.over_before
        for key, row in self._find_deletable_orphaned_objects(objects):
            if not self.archiver.leads():
                return
            if row.served_name in names:
                swept_before = min(swept_before, row.ordinal)
            # Before deleting a binlog file's data, check directly that its metadata object is gone. The cached index
            # may lack a file because of an incomplete listing or an unknown metadata format.
            elif await self.runner(self._store.size, object_key_for_catalogue_entry(row)) is None:
                await self.runner(self._store.delete, key)
        self._swept_before, self._swept_at = swept_before, trio.current_time()

    def _list_stored_objects(self) -> dict[str, str]:
        """Map the key of every archive object that holds binlog data, whether a whole file or a partial upload, to the
        binlog file's name.
        """
        found = {key: _binlog_name_from_key(key) for key in self._store.names(BINLOG_FILES_OBJECT_KEY_PREFIX)}
        for pieces in group_partial_uploads_by_file(self._store.names(PARTIAL_UPLOADS_KEY_PREFIX)):
            found |= {pieces.object_key(piece): pieces.name for piece in pieces.all}
        return found

    def _find_deletable_orphaned_objects(self, objects: Mapping[str, str]) -> Iterator[tuple[str, FileRow]]:
        """Yield the archive objects that may be deleted because their binlog file was removed from the catalogue long
        enough ago.

        Each result is the object's key and a `FileRow` with the file's name and sequence number. Objects with a file
        name that this relay has never used are ignored.
        """
        for key, name in objects.items():
            ordinal = self._log.state.names_used.ordinal(name)
            if 0 < ordinal < self._grace.over_before:
                yield key, FileRow(ordinal=ordinal, served_name=name)


def _binlog_name_from_key(read: str) -> str:
    """Return a binlog file's name, given either that name or the key of the file's object."""
    if not read.startswith(BINLOG_FILES_OBJECT_KEY_PREFIX):
        return read
    return read.removeprefix(BINLOG_FILES_OBJECT_KEY_PREFIX).removesuffix(FILE_SUFFIX_BY_COMPRESSION["zstd"])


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
