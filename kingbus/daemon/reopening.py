"""Restarts the node inside the running process, and replaces its data files in between.

This is done to install data files downloaded from a peer, or to replace a corrupt index database. The number of such
restarts is limited, so that a bad disk cannot cause an endless loop. A node also restarts to lend its directory to a
command; see `cluster.storage.pause`.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import trio

from kingbus.base import log
from kingbus.base.tasks import next_aligned_wakeup_time
from kingbus.base.threads import BlockingCallRunner
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.cluster.storage.copy.errors import StaleCopyManifestError, UnusableDonorError
from kingbus.cluster.storage.copy.install import free_space_for_copy, install_copied_files
from kingbus.cluster.storage.copy.staging import remove_staged_copy
from kingbus.cluster.storage.directory import DataDirectory, remove_damaged_databases
from kingbus.cluster.storage.errors import DiskFullError
from kingbus.cluster.storage.pause import is_pause_requested
from kingbus.cluster.storage.state_store import StateStore
from kingbus.daemon.copy.download import StagedDataFileCopy
from kingbus.daemon.copy.recipient import Recipient
from kingbus.daemon.startup.start import OpenedNode, rename_corrupt_index_database

_log = log.get_logger("daemon")

DATABASE_DAMAGE_POLL_SECONDS: Final = 0.5
PAUSE_POLL_SECONDS: Final = 1.0
INSTALLED_PEER_COPIES_MAX: Final = 4
"""A lagging member copies a peer's data files at most this many times. If the member is still behind afterwards, it
catches up by replaying the Raft log.
"""
PEER_COPY_FAILURES_MAX: Final = 4
"""After this many failed attempts to install data files that were copied from a peer, a lagging member catches up by
replaying the Raft log instead.
"""
DATABASE_REPLACEMENTS_MAX: Final = 3
DATABASE_REPLACEMENT_WINDOW_SECONDS: Final = 600.0
"""A damaged index database is replaced at most `DATABASE_REPLACEMENTS_MAX` times within this period, so that a bad disk
causes no endless restart loop.
"""


@dataclass(slots=True)
class PeerCopyAttempts:
    """Counts this member's attempts to install data files copied from a peer since the member last caught up, so that
    the attempts can be limited.
    """

    installed_count: int = 0
    failure_count: int = 0
    was_log_trimmed: bool = False
    """Whether this member has deleted its index database to make space for a peer's data files, and has not installed
    those files yet.
    """

    @property
    def has_no_attempts_left(self) -> bool:
        """Whether this member has used up its attempts to copy a peer's data files, and must replay the remaining Raft
        log instead.
        """
        return self.installed_count >= INSTALLED_PEER_COPIES_MAX or self.failure_count >= PEER_COPY_FAILURES_MAX

    def count_installed_copy(self) -> None:
        """Count a successful installation of a peer's data files in place of this member's own Raft log and index
        database.
        """
        self.installed_count += 1
        self.was_log_trimmed = False

    def count_log_deletion_for_space(self) -> None:
        """Record that old local log files were deleted to make space for downloading a peer's data files.

        Only a repeated deletion counts as a failed attempt. The first deletion also drops the index database, so the
        member must still be allowed to download the files that replace that database.
        """
        if self.was_log_trimmed:
            self.failure_count += 1
        self.was_log_trimmed = True

    def count_failed_install(self) -> None:
        """Count a failed attempt to install the data files downloaded from a peer, or to free disk space for that
        download.
        """
        self.failure_count += 1


class NodeReopenController:
    """Decides when to restart the node inside the running process, to replace a damaged database or to install data
    files copied from a peer. This object survives those restarts.
    """

    def __init__(self, data_dir: Path) -> None:
        self._data_dir = data_dir
        self.wanted = trio.Event()
        self.damage = ""
        """The description of the corruption found in the index database, or an empty string. It is kept for the status
        until the member has caught up again.
        """
        self._keeps_damage = False
        self._staged: StagedDataFileCopy | None = None
        self._is_damaged = False
        self._donor = ""
        self._copies = PeerCopyAttempts()
        self._damaged_at: deque[float] = deque(maxlen=DATABASE_REPLACEMENTS_MAX)

    def record_database_damage(self, opened: OpenedNode) -> None:
        """After the node's data directory was opened, remember any corruption that was found in the index database, so
        that `kingbus status` can report it until the member has caught up again.
        """
        self._keeps_damage = opened.uses_damaged_database
        if opened.bootstrap_result.path == "restart":
            self.damage = opened.database_damage or self.damage

    def request_restart_if_index_damaged(self, database: StateStore) -> bool:
        """Request an internal restart of the node to replace a damaged index database, unless the database was replaced
        too often recently.

        Return whether such a restart has been requested.
        """
        now, times = trio.current_time(), self._damaged_at
        is_hopeless = len(times) == DATABASE_REPLACEMENTS_MAX and now < times[0] + DATABASE_REPLACEMENT_WINDOW_SECONDS
        if database.corruption_message and not self._is_damaged and not is_hopeless:
            _log.error("replacing the index", reason=database.corruption_message)
            times.append(now)
            self.damage, self._is_damaged, self._donor = database.corruption_message, True, ""
            self.wanted.set()
        return self._is_damaged

    async def watch_for_index_corruption(
        self, node: RaftDriver, database: StateStore, record: Callable[[str], None]
    ) -> None:
        """Poll until a reader finds corruption in the index database, and then request an internal restart of the node
        to replace the database.

        Once a replaced database has caught up, call `record` to add the repair to the cluster's event journal.
        """
        while self._keeps_damage or not self.request_restart_if_index_damaged(database):
            if node.lag.now().has_caught_up and not self._keeps_damage:
                self._copies = PeerCopyAttempts()
                if self.damage:
                    how = f"a copy from {self._donor}" if self._donor else "one built from its log"
                    record(f"repaired its damaged index database: replaced it by {how}")
                    self.damage = ""
            await trio.sleep_until(next_aligned_wakeup_time(DATABASE_DAMAGE_POLL_SECONDS))

    async def watch_for_pause_request(self, node: RaftDriver, runner: BlockingCallRunner) -> None:
        """Request an internal restart when a command asks for the directory. A node with a leader goes on working."""
        while True:
            await trio.sleep_until(next_aligned_wakeup_time(PAUSE_POLL_SECONDS))
            if not node.status().leader_id and await runner(is_pause_requested, self._data_dir):
                self.wanted.set()

    async def restart_after_peer_file_download(self, recipient: Recipient) -> None:
        """Wait until this member has fallen far behind and `recipient` has downloaded a peer's data files. Then request
        an internal restart of the node to install the files.
        """
        while self._copies.has_no_attempts_left:  # noqa: ASYNC110  # `watch_for_index_corruption` polls for it as well
            await trio.sleep_until(next_aligned_wakeup_time(DATABASE_DAMAGE_POLL_SECONDS))
        self._staged = await recipient.run()
        self.wanted.set()

    def replace_data_files(self) -> None:
        """Move a damaged index database aside, and install any data files that were downloaded from a peer.

        Call this only while the node is closed. Blocks.
        """
        if self._is_damaged:
            rename_corrupt_index_database(self._data_dir, self.damage)
            remove_damaged_databases(self._data_dir)
        if self._staged is not None:
            self._install_staged_copy(self._staged)
            if self._copies.has_no_attempts_left:
                remove_staged_copy(self._data_dir)
        self._staged, self._is_damaged = None, False
        self.wanted = trio.Event()

    def _install_staged_copy(self, staged: StagedDataFileCopy) -> None:
        with DataDirectory.open_existing(self._data_dir) as directory:
            try:
                if staged.needs_trim:
                    free_space_for_copy(directory, staged.offered_files)
                    self._copies.count_log_deletion_for_space()
                    _log.info("deleted log files with purged history, to make room for a copy of a peer's data files")
                else:
                    install_copied_files(directory, staged.offered_files)
                    self._copies.count_installed_copy()
                    _log.info("copy installed", donor=staged.donor, index=staged.offered_files.applied)
                    self._donor = staged.donor
            except (StaleCopyManifestError, UnusableDonorError, DiskFullError) as error:
                self._copies.count_failed_install()
                _log.warning("the data files copied from a peer could not be installed", reason=str(error))
