"""Implements Raft log compaction: deletes old entries from the start of the log, and creates and installs the snapshots
that replace them.

The leader sends a snapshot to a member that needs deleted entries. That member replaces its log and state with the
snapshot (storage/snapshot_files.py). If the state machine does not support snapshots, the log is never truncated. This
module must not depend on the Raft algorithm, or on what the state means.
"""

import time
from collections.abc import Awaitable, Callable

from kingbus.base.errors import KingbusError
from kingbus.base.log import get_logger
from kingbus.base.membership.cluster import Cluster
from kingbus.base.tasks import BroadcastNotification
from kingbus.cluster.node.core import to_raft_conf_state
from kingbus.cluster.node.machine import DurableRaftLog, SnapshotStateMachine, ThreadRunner
from kingbus.cluster.node.status import SnapshotCatchUpProgress
from kingbus.cluster.storage.errors import CorruptRecordError
from kingbus.cluster.storage.snapshot_files import decode_snapshot_payload, encode_snapshot_payload
from kingbus.raft.errors import SnapshotTemporarilyUnavailableError
from kingbus.raft.types import Message, Snapshot
from kingbus.transport.codec import ENTRY_BYTES_MAX

_log = get_logger("node")

SNAPSHOT_BYTES_MAX = ENTRY_BYTES_MAX
"""The maximum size of a Raft snapshot. It equals the limit for an entry, so that a snapshot fits into one network
frame, and is enough for a GTID set of a million intervals.
"""


class LogCompaction:
    """Deletes purged entries from the start of the Raft log, and creates and installs Raft snapshots.

    The Raft driver's loop calls `make_snapshot`, `can_install_snapshot` and `schedule_truncation`. Only the task that
    writes the log calls `truncate_log` and `install`, so that the log is never truncated or replaced during a write.
    """

    def __init__(self, *, log: DurableRaftLog, snapshots: SnapshotStateMachine | None, runner: ThreadRunner) -> None:
        self._log = log
        self._snapshots = snapshots
        self._runner = runner
        # This is the first Raft index to keep while a truncation is pending, and 0 otherwise.
        self._cut_to = 0
        # This is the log index of the Raft snapshot that is being installed, or 0 if no installation is running.
        self._installing = 0
        self._installed = BroadcastNotification()
        # The Raft index of the last installed snapshot, kept to report catch-up progress. It is reset to 0 once this
        # member has caught up with the leader.
        self._began_at = 0
        self._heard_commit = 0

    # --- making snapshots ---

    def make_snapshot(self, cluster: Cluster) -> Snapshot:
        """Create a Raft snapshot for a member that needs deleted log entries. It holds the state just before the first
        retained entry, and the current member list `cluster`.

        Raises SnapshotTemporarilyUnavailableError if that state is not available yet, or is too large to send.
        """
        assert self._snapshots is not None
        index, state = self._snapshots.make_snapshot()
        data = encode_snapshot_payload(cluster.to_record(), state)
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
        """Schedule the deletion of the Raft log entries that belong to purged binlog files, and return whether a new
        deletion was scheduled.

        `applied` is the last applied Raft index; later entries are never deleted.
        """
        if self._snapshots is None or self._installing or self._cut_to:
            return False
        first = self._snapshots.first_index
        if not self._log.first_index() < first <= applied + 1:
            return False
        try:
            self._log.term(first - 1)
        except CorruptRecordError:
            # Postpone truncating the Raft log until the corrupt entry just before the new start is repaired, because
            # the log must remember that entry's term.
            return False
        self._cut_to = first
        return True

    @property
    def is_to_be_cut(self) -> bool:
        """Whether `schedule_truncation` has requested the deletion of old Raft log entries, and `truncate_log` has not
        yet carried it out.
        """
        return self._cut_to != 0

    @property
    def has_entries_of_purged_binlogs(self) -> bool:
        """Whether the Raft log still holds entries of binlog files that have been purged, regardless of whether their
        deletion is scheduled yet.
        """
        snapshots = self._snapshots
        is_due = snapshots is not None and self._log.first_index() < snapshots.first_index
        return is_due or self.is_to_be_cut

    async def truncate_log(self) -> None:
        """Delete the entries of purged binlog files from the start of the Raft log, after syncing the applied state to
        disk.
        """
        assert self._snapshots is not None
        first = self._cut_to
        # Sync the applied state to disk before truncating the Raft log, because the removed entries can no longer be
        # replayed after a crash.
        await self._snapshots.sync()
        await self._runner(self._log.truncate_before, first)
        self._cut_to = 0
        _log.info("the log was cut: purged entries were removed from the start of the Raft log", first_index=first)

    # --- installing snapshots ---

    def can_install_snapshot(self, message: Message) -> bool:
        """Return whether the Raft snapshot in the leader's `message` can be installed on this node.
        If not, log the reason; the caller then drops the message.
        """
        reason = "this node's log is never cut"
        if self._snapshots is not None:
            if message.snapshot is None:
                # Let this malformed snapshot message, which carries no snapshot, through to the Raft algorithm, which
                # reports the error.
                return True
            try:
                self._snapshots.check_snapshot(message.snapshot)
                return True
            except KingbusError as error:
                reason = str(error)
        _log.error("snapshot ignored", sender=f"{message.from_:x}", reason=reason)
        return False

    async def install(self, snapshot: Snapshot, write: Callable[[], Awaitable[None]], *, applied: int) -> Cluster:
        """Replace this node's Raft log and applied state with a snapshot from the leader, and return the member list in
        that snapshot.

        The callback `write` replaces the log on disk. Each step is synced before the next, so that the installation can
        be completed after a crash (storage/snapshot_files.py).
        """
        assert self._snapshots is not None
        assert snapshot.index > applied, (snapshot.index, applied)
        began = time.perf_counter()
        _log.info("installing a snapshot", index=snapshot.index, applied=applied)
        self._installing = self._began_at = snapshot.index
        members, _ = decode_snapshot_payload(snapshot)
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
        self._installed.notify_all_waiters()
        return cluster

    @property
    def is_installing(self) -> bool:
        """Whether this node is currently replacing its log and state with a Raft snapshot from the leader."""
        return self._installing != 0

    async def wait_for_snapshot_install(self) -> None:
        """Wait until any running installation of a Raft snapshot has finished."""
        while self._installing:
            await self._installed.wait_for_notification()

    # --- catching up after a snapshot ---

    def record_leader_commit(self, index: int) -> None:
        """Record the Raft commit index that the leader has reported. After installing a snapshot, this node has caught
        up once it has applied that index.
        """
        if index > self._heard_commit:  # noqa: PLR1730  # `max` is a call, for every entry
            self._heard_commit = index

    def record_applied_index(self, index: int) -> None:
        """Record that the Raft log is applied up to `index`. If this node was catching up after a snapshot and has now
        reached the leader's commit index, log that the catch-up is complete.
        """
        if self._began_at and index >= self._heard_commit > self._began_at:
            _log.info("caught up from a snapshot", index=self._began_at, applied=index)
            self._began_at = 0

    def catch_up(self, applied: int) -> SnapshotCatchUpProgress | None:
        """Return how far this member has caught up with the leader since it installed a Raft snapshot, or None if it is
        not catching up from a snapshot.
        """
        if not self._began_at:
            return None
        return SnapshotCatchUpProgress(
            installing=bool(self._installing), begin=self._began_at, applied=applied, end=self._heard_commit
        )
