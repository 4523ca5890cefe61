"""Handles a full disk: the node reports the problem, waits for free space, and then continues by itself.

The disk counts as full if the Raft log cannot be written or cannot start a new file, or if the database has used up its
emergency space (the ballast file). Meanwhile the node stops pulling from the source, and a leader transfers its
leadership, but stored binlogs are still served. This module must not depend on what fills the disk.
"""

from collections.abc import Callable

import trio

from kingbus.base import log, metrics
from kingbus.base.errors import KingbusError
from kingbus.base.tasks import BroadcastNotification, next_aligned_wakeup_time
from kingbus.base.threads import BlockingCallRunner
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.cluster.storage.ballast import DiskBallastFile
from kingbus.cluster.storage.errors import DiskFullError
from kingbus.cluster.storage.log import RaftLogStore

_log = log.get_logger("daemon")

FREE_SPACE_POLL_SECONDS = 1.0
"""The time between checks for space: short, so that freed space is noticed soon."""


class DiskSpaceMonitor:
    """Tracks whether the data directory's disk is full, and makes writes to the Raft log and the database wait until
    space is freed. Implements `cluster.node.machine.DiskSpaceWaiter`.
    """

    def __init__(self, *, store: RaftLogStore, ballast: DiskBallastFile, runner: BlockingCallRunner) -> None:
        self._store = store
        self._ballast = ballast
        self._runner = runner
        self._waiting = ""
        self._waiting_until = 0.0
        self._ballast_checked = BroadcastNotification()
        self._reported = ""

    @property
    def reason(self) -> str:
        """A status message that says which of the node's writes is blocked by a full disk, or an empty string if the
        disk is not full.
        """
        if trio.current_time() < self._waiting_until:
            return f"the disk is full and a write to the Raft log waits for free space: {self._waiting}"
        if not self._ballast.is_held:
            return "the disk is full: committed entries cannot be applied until space is freed"
        if self._store.is_out_of_room:
            return "the disk is full: it has no room for another segment file of the Raft log"
        return ""

    async def wait_for_log_space(self, error: DiskFullError) -> None:
        """Record that a write to the Raft log found the disk full, and pause before the caller retries."""
        self._waiting = str(error)
        # Keep reporting the full disk for twice the pause below, so that the warning does not disappear while the write
        # is retried.
        self._waiting_until = trio.current_time() + 2 * FREE_SPACE_POLL_SECONDS
        self._report_disk_full_change()
        await trio.sleep(FREE_SPACE_POLL_SECONDS)

    @property
    def has_space_for_state(self) -> bool:
        """Whether the disk has enough free space to apply committed Raft entries to the node's database."""
        return self._ballast.is_held

    async def for_state(self) -> None:
        """Wait until the disk has enough free space to apply committed Raft entries to the node's database."""
        while not self.has_space_for_state:
            await self._ballast_checked.wait_for_notification()

    async def run(self, node: RaftDriver, changed: Callable[[], None]) -> None:
        """Check periodically whether a full disk has free space again, until cancelled. Call `changed` whenever the
        disk becomes full or stops being full.
        """
        while True:
            if not self._ballast.is_held:
                await self._retry_writing_ballast_file()
            if self._store.is_out_of_room:
                node.recheck_disk_space()
            if self._report_disk_full_change():
                changed()
            await trio.sleep_until(next_aligned_wakeup_time(FREE_SPACE_POLL_SECONDS))

    async def _retry_writing_ballast_file(self) -> None:
        try:
            await self._runner(self._ballast.try_reserve_space)
        except KingbusError as error:
            _log.warning(
                "the ballast file, which reserves disk space for emergencies, could not be written",
                reason=error.explain(),
            )
        self._ballast_checked.notify_all_waiters()

    def _report_disk_full_change(self) -> bool:
        """Update the disk-full metric. If the disk has become full or has stopped being full since the last call, log
        that and return True.
        """
        reason = self.reason
        metrics.STORAGE_DISK_FULL.set(bool(reason))
        if bool(reason) == bool(self._reported):
            self._reported = reason
            return False
        self._reported = reason
        if reason:
            _log.error(reason, hint=DiskFullError.hint)
        else:
            _log.info("the disk has room again")
        return True
