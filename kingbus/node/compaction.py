"""Cuts the start of the log, and handles the snapshots that replace the removed entries.

A leader makes a snapshot for a member that needs entries from before the log's start. The member
replaces its own log and state by the snapshot (storage/snapshot_files.py), and has caught up once
it has applied what the leader has committed. Without a state machine that makes snapshots the log
is never cut, and snapshots are neither made nor accepted. This module must not depend on the Raft
core, or on what the state means.
"""

import time
from collections.abc import Awaitable, Callable

from kingbus.broadcast import Broadcast
from kingbus.errors import KingbusError
from kingbus.log import get_logger
from kingbus.membership.cluster import Cluster
from kingbus.node.core import to_raft_conf_state
from kingbus.node.machine import Log, SnapshotStateMachine, ThreadRunner
from kingbus.node.status import CatchUpProgress
from kingbus.raft.errors import SnapshotTemporarilyUnavailableError
from kingbus.raft.types import Message, Snapshot
from kingbus.storage.errors import CorruptRecordError
from kingbus.storage.snapshot_files import pack_snapshot, unpack_snapshot
from kingbus.transport.codec import ENTRY_BYTES_MAX

_log = get_logger("node")

SNAPSHOT_BYTES_MAX = ENTRY_BYTES_MAX
"""The maximum size of a Raft snapshot. It equals the limit for an entry, so that a snapshot fits
into one network frame, and is enough for a GTID set of a million intervals.
"""


class LogCompaction:
    """Truncates the start of the log, and makes and installs snapshots.

    The node's loop calls `make_snapshot`, `can_install` and `schedule_truncation`. Only the append
    task calls `truncate_log` and `install`, so that the log is never cut or replaced during a
    write.
    """

    def __init__(
        self, *, log: Log, snapshots: SnapshotStateMachine | None, runner: ThreadRunner
    ) -> None:
        self._log = log
        self._snapshots = snapshots
        self._runner = runner
        # This is the first Raft index to keep while a truncation is pending, and 0 otherwise.
        self._cut_to = 0
        # This is the index of the snapshot that is being installed, or 0 if there is none.
        self._installing = 0
        self._installed = Broadcast()
        # The Raft index of the last installed snapshot, kept to report catch-up progress. It is
        # reset to 0 once this member has caught up with the leader.
        self._began_at = 0
        self._heard_commit = 0

    # --- making snapshots ---

    def make_snapshot(self, cluster: Cluster) -> Snapshot:
        """Make a snapshot of the state at the log's start, with the current membership.

        Raises SnapshotTemporarilyUnavailableError while that state is not available.
        """
        assert self._snapshots is not None
        index, state = self._snapshots.make_snapshot()
        data = pack_snapshot(cluster.to_record(), state)
        if len(data) > SNAPSHOT_BYTES_MAX:
            _log.error("a snapshot is too large to be sent", bytes=len(data))
            raise SnapshotTemporarilyUnavailableError
        return Snapshot(
            index=index,
            term=self._log.term(index),
            conf_state=to_raft_conf_state(cluster),
            data=data,
            conf_index=cluster.index,
        )

    # --- cutting the start of the log ---

    def schedule_truncation(self, applied: int) -> bool:
        """Schedule the removal of purged entries from the start of the Raft log, and return whether
        any are to be removed.

        No entry after `applied` is removed, the index that the Raft core knows to be applied.
        """
        if self._snapshots is None or self._installing or self._cut_to:
            return False
        first = self._snapshots.first_index
        if not self._log.first_index() < first <= applied + 1:
            return False
        try:
            self._log.term(first - 1)
        except CorruptRecordError:
            # Postpone the truncation until the damaged entry is repaired, because the truncation
            # needs that entry's term.
            return False
        self._cut_to = first
        return True

    @property
    def is_to_be_cut(self) -> bool:
        """Whether purged entries are waiting to be removed from the start of the Raft log."""
        return self._cut_to != 0

    @property
    def holds_purged_entries(self) -> bool:
        """Whether the Raft log still contains entries that a purge has freed, whether or not their
        removal is scheduled yet.
        """
        snapshots = self._snapshots
        is_due = snapshots is not None and self._log.first_index() < snapshots.first_index
        return is_due or self.is_to_be_cut

    async def truncate_log(self) -> None:
        """Remove the purged entries from the start of the Raft log."""
        assert self._snapshots is not None
        first = self._cut_to
        # Sync the applied state to disk before truncating the Raft log, because the removed entries
        # can no longer be replayed after a crash.
        await self._snapshots.sync()
        await self._runner(self._log.truncate_before, first)
        self._cut_to = 0
        _log.info(
            "the log was cut: purged entries were removed from the start of the Raft log",
            first_index=first,
        )

    # --- installing snapshots ---

    def can_install(self, message: Message) -> bool:
        """Return whether a peer's snapshot may be passed to the core, and log the reason if not."""
        reason = "this node's log is never cut"
        if self._snapshots is not None:
            if message.snapshot is None:
                # Let this malformed snapshot message, which carries no snapshot, through to the
                # Raft algorithm, which reports the error.
                return True
            try:
                self._snapshots.check_snapshot(message.snapshot)
                return True
            except KingbusError as error:
                reason = str(error)
        _log.error("snapshot ignored", sender=f"{message.from_:x}", reason=reason)
        return False

    async def install(
        self, snapshot: Snapshot, write: Callable[[], Awaitable[None]], *, applied: int
    ) -> Cluster:
        """Replace the log and the state by a snapshot, and return the snapshot's membership.

        `write` replaces the log. Each step is durable before the next (storage/snapshot_files.py).
        """
        assert self._snapshots is not None
        assert snapshot.index > applied, (snapshot.index, applied)
        began = time.perf_counter()
        _log.info("installing a snapshot", index=snapshot.index, applied=applied)
        self._installing = self._began_at = snapshot.index
        members, _ = unpack_snapshot(snapshot)
        await self._snapshots.begin(snapshot)
        await write()
        await self._snapshots.finish(snapshot)
        cluster = Cluster.from_record(members)
        self._cut_to = 0
        self._installing = 0
        _log.info(
            "snapshot installed",
            index=snapshot.index,
            members_index=cluster.index,
            seconds=round(time.perf_counter() - began, 3),
        )
        self._installed.notify()
        return cluster

    @property
    def is_installing(self) -> bool:
        """Whether a snapshot is being installed."""
        return self._installing != 0

    async def wait_installed(self) -> None:
        """Wait while a snapshot is being installed."""
        while self._installing:
            await self._installed.wait()

    # --- catching up after a snapshot ---

    def record_leader_commit(self, index: int) -> None:
        """Record that a leader has committed everything up to `index`."""
        if index > self._heard_commit:  # noqa: PLR1730  # `max` is a call, for every entry
            self._heard_commit = index

    def record_applied_index(self, index: int) -> None:
        """Record that `index` was applied, which may complete the catch-up after a snapshot."""
        if self._began_at and index >= self._heard_commit > self._began_at:
            _log.info("caught up from a snapshot", index=self._began_at, applied=index)
            self._began_at = 0

    def catch_up(self, applied: int) -> CatchUpProgress | None:
        """Return how far this member has caught up with the leader since it installed a Raft
        snapshot, or None if it is not catching up from a snapshot.
        """
        if not self._began_at:
            return None
        return CatchUpProgress(
            installing=bool(self._installing),
            begin=self._began_at,
            applied=applied,
            end=self._heard_commit,
        )
