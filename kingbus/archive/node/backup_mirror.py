"""While this node is the leader, copies the list of registered database backups, and of replicas that receive only some
tables, from the Raft log to the archive. A cluster that is restored from the archive needs both.

The Raft log is authoritative, because it has every backup registered since the cluster was created or restored. A list
written by another cluster is never replaced. This module must not depend on the kind of store, or on how the leader is
determined.
"""

import math
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

import trio

from kingbus.archive.errors import ArchiveError, ArchiveObjectConflictError, ArchiveStorageError, DamagedObjectError
from kingbus.archive.files.backup_lists import BackupList, find_backup_list_keys, next_backup_list_key, read_backup_list
from kingbus.archive.node.archiver import CATALOGUE_REFRESH_SECONDS, Archiver
from kingbus.archive.store import Store
from kingbus.base.log import get_logger
from kingbus.cluster.node.machine import ThreadRunner

BACKUP_LIST_WRITE_WAIT_SECONDS_MAX: Final = 3.0
"""How long a request that registers or unregisters a backup waits for the updated list of backups to be written to the
archive.
"""
OLD_BACKUP_LIST_DELETIONS_MAX: Final = 10
"""The most outdated versions of the backup list that are deleted from the archive each time a new version
is written.
"""

_log = get_logger("archive")


@dataclass(eq=False, repr=False, kw_only=True)
class BackupListArchiver:
    """Copies the list of registered database backups from the Raft log to the binlog archive.

    `has_former_key` is a blocking function that returns whether an archive object is still encrypted with an old key.
    """

    archiver: Archiver
    store: Store
    runner: ThreadRunner
    has_former_key: Callable[[str], bool] = lambda _: False
    _lock: trio.Lock = field(default_factory=trio.Lock, init=False)
    _written: BackupList | None = field(default=None, init=False)
    """The list of registered backups that the archive contained when it was last checked or written."""
    _compare_at: float = field(default=-math.inf, init=False)

    async def sync_list_if_due(self) -> None:
        """On the leader, update the archive's list of registered backups if the backups have changed. Also recheck the
        list at regular intervals, because a delayed write from a former leader may have left a stale list.
        """
        if not self.archiver.leads():
            self._compare_at = -math.inf
        elif trio.current_time() >= self._compare_at or self._written != self._build_current_backup_list():
            await self.step()

    async def sync_list_after_change(self) -> str:
        """After a backup was registered or unregistered, write the new list of backups to the archive before the client
        gets its reply.

        Return "" on success, or a warning if the write failed. `sync_list_if_due` then retries later.
        """
        reason = "the store does not answer"
        with trio.move_on_after(BACKUP_LIST_WRITE_WAIT_SECONDS_MAX):
            try:
                await self.step()
            except ArchiveError as error:
                reason = str(error)
            else:
                return ""
        warning = f"a restore from the archive would not know of this change yet: {reason}"
        _log.warning(warning)
        return warning

    async def step(self) -> None:
        """Write the current list of registered database backups to the archive, unless the archive's copy is up to
        date. Raises ArchiveError.
        """
        async with self._lock:
            if not self.archiver.log.state.has_final_server_ids:
                return
            self._compare_at = -math.inf
            keys, found = await self._read_newest_backup_list()
            current = self._build_current_backup_list()
            is_due = found != current or await self.runner(self.has_former_key, keys[-1])
            if is_due and self.archiver.leads():
                try:
                    await self.runner(self._write_backup_list, current, keys)
                except ArchiveObjectConflictError:
                    # Another writer has just taken the next list number, probably a former leader whose write arrived
                    # late. Reread the lists and try once more; `_read_newest_backup_list` raises an error if the writer
                    # was another cluster.
                    keys, _ = await self._read_newest_backup_list()
                    await self.runner(self._write_backup_list, current, keys)
            self._written = current
            self._compare_at = trio.current_time() + CATALOGUE_REFRESH_SECONDS

    async def require_list_from_this_cluster(self) -> None:
        """Raise an ArchiveError if another cluster wrote the archive's list of backups, because deleting files could
        then break backups that this cluster does not know.

        The check writes nothing, so that files can still be deleted from a full store.
        """
        async with self._lock:
            await self._read_newest_backup_list()

    def _build_current_backup_list(self) -> BackupList:
        state = self.archiver.log.state
        return BackupList(
            backups_by_name=state.backups,
            writer_cluster_identity=state.drawn_identity,
            all_members_update_list=True,
            table_filtered_replicas=tuple(state.choice.filtered) if state.choice is not None else (),
        )

    async def _read_newest_backup_list(self) -> tuple[list[str], BackupList | None]:
        """Return the object keys of all versions of the backup list in the archive, and the newest version, or None if
        it is missing or unreadable. Raises ConflictError if another cluster wrote that version.
        """
        keys = await self.runner(find_backup_list_keys, self.store)
        if not keys:
            return keys, None
        found = await self.runner(read_backup_list, self.store, keys[-1])
        if isinstance(found, DamagedObjectError):
            return keys, None
        if found.writer_cluster_identity != self.archiver.log.state.drawn_identity:
            raise ArchiveObjectConflictError(
                f"{keys[-1]} in the archive {self.store.display_location} lists the backups of another cluster, so "
                "this cluster deletes no archived files there"
            )
        return keys, found

    def _write_backup_list(self, current: BackupList, earlier: list[str]) -> None:
        self.store.put(next_backup_list_key(earlier), current.encode())
        # Ignore failures to delete old lists, because deleting may be forbidden and old lists do no harm.
        with suppress(ArchiveStorageError):
            for each in earlier[:OLD_BACKUP_LIST_DELETIONS_MAX]:
                self.store.delete(each)
