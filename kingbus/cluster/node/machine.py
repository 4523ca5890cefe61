"""Declares the interfaces that `RaftDriver` needs from other packages: the state machine, the Raft log on disk
and worker threads.

The packages relay, storage, base and daemon implement these protocols.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from kingbus.base.pb import record_pb2
from kingbus.base.threads import RaftLogWriterThread
from kingbus.cluster.storage.errors import DiskFullError
from kingbus.cluster.storage.log import RaftLogWriteRequest
from kingbus.raft.storage import Storage
from kingbus.raft.types import ConfState, Entry, HardState, Snapshot


@dataclass(frozen=True, slots=True, kw_only=True)
class CommittedEntryBatch:
    """A sequence of consecutive committed Raft entries to apply to the state machine.

    `members` maps the index of each membership change in the sequence to the resulting member list, which is unchanged
    if the change was invalid. The state machine must store that list, or a later list, in the same database write as
    the entry.
    """

    entries: Sequence[Entry]
    members: Mapping[int, record_pb2.Members] = field(default_factory=dict)


class StateMachine(Protocol):
    """The Raft state machine: the object to which each node applies the committed log entries in order."""

    @property
    def applied_index(self) -> int:
        """The index of the last Raft entry that was applied to this state machine, even if the result is not on disk
        yet.
        """
        ...

    def apply(self, batch: CommittedEntryBatch) -> None:
        """Apply committed Raft entries to the state machine. This method runs on the event loop, and must not block.

        The first entry's index is `applied_index + 1`. Any exception shuts down the node.
        """
        ...

    @property
    def has_postponed(self) -> bool:
        """Whether applying Raft entries has left deferred work, which the caller must finish with
        `run_one_postponed_task`. Slow work is deferred to keep the event loop responsive.
        """
        ...

    def run_one_postponed_task(self) -> None:
        """Run one step of the slow work that was deferred while Raft entries were applied, if any is left. Small steps
        keep the event loop responsive.
        """
        ...


class FastPathStateMachine(Protocol):
    """The methods that the state machine offers to the fast path, which commits one small Raft entry at a time without
    switching tasks.
    """

    def try_apply_on_fast_path(self, entry: Entry) -> bool:
        """Apply one committed Raft entry in memory only, for the low-latency path that handles small entries without
        task switches. Return False, with nothing changed, if the entry must go through the normal `apply`.
        """
        ...

    def deliver_fast_path_batches(self) -> None:
        """Send the binlog events of the Raft entries that were just applied on the fast path (`try_apply_on_fast_path`)
        to the replicas that are waiting for new events.
        """
        ...

    def flush_deferred_writes(self) -> None:
        """Write to the database the changes that the fast path (`try_apply_on_fast_path`) has so far made only in
        memory. Called once per Raft tick.
        """
        ...

    def has_readers(self) -> bool:
        """Return whether any binlog reader on this node, such as a replica's stream, is waiting for new Raft entries to
        be applied.
        """
        ...


class DiskSpaceWaiter(Protocol):
    """The interface through which the tasks that write the Raft log and the applied state wait for free disk space.
    Without such an object, a full disk shuts down the node.
    """

    async def wait_for_log_space(self, error: DiskFullError) -> None:
        """After a Raft log write has failed with `error` because the disk is full, wait until there is enough space to
        retry the write.
        """
        ...

    @property
    def has_space_for_state(self) -> bool:
        """Whether the disk has enough free space to write the state machine's database now."""
        ...

    async def for_state(self) -> None:
        """Wait until the disk has enough free space for the database writes that applying Raft entries causes."""
        ...


class DurableRaftLog(Storage, Protocol):
    """The interface of the Raft log on disk, which adds writing to the read methods of `raft.Storage`.

    A change takes two steps: `write` syncs it to disk, and `publish` then makes it visible to readers.
    """

    def write(self, write: RaftLogWriteRequest) -> None:
        """Write Raft entries, state or a snapshot to the log, and sync them to disk. This method blocks, so call it in
        a worker thread, one call at a time.

        Raises DiskFullError if the disk is full, in which case the log is unchanged.
        """
        ...

    def publish(self, write: RaftLogWriteRequest) -> None:
        """Make the Raft entries of a completed `write` visible to readers of the log. Call this on the event loop."""
        ...

    def write_single_entry(self, entry: Entry, hard_state: HardState) -> None:
        """Append one entry to the Raft log and sync it to disk. This is a cheaper variant of `write` for the common
        case of a single small entry.
        """
        ...

    def publish_single_entry(self, entry: Entry, hard_state: HardState) -> None:
        """Make the Raft entry that `write_single_entry` has synced to disk visible to readers of the log."""
        ...

    def note_idle(self) -> bool:
        """Record on disk that the whole Raft log is durable, so that later damage to its newest records can be
        recognized.

        Call this after a second without writes, and never during `write`. This method blocks.
        """
        ...

    def note_applied(self, index: int) -> None:
        """Tell the Raft log that the entries up to `index` are applied, so that it can drop them from its
        memory cache.
        """
        ...

    def set_conf_state(self, index: int, conf_state: ConfState) -> None:
        """Tell the Raft log the current voters and learners (`conf_state`), and the `index` of the membership change
        that produced them.
        """
        ...

    def set_snapshot_source(self, source: Callable[[], Snapshot]) -> None:
        """Register the function that creates a Raft snapshot when a follower needs entries that were already deleted
        from the log.
        """
        ...

    def truncate_before(self, index: int) -> None:
        """Delete all Raft log entries before `index`. This method blocks, and must not be called during a `write`."""
        ...


class SnapshotStateMachine(Protocol):
    """The interface of a state machine that supports Raft snapshots, which replace the entries deleted from the start
    of the log.

    `snapshot_files.encode_snapshot_payload` builds a snapshot's data. To install a snapshot, the node calls `begin`,
    replaces its Raft log, and calls `finish`. Nothing else may be written or applied in between.
    """

    @property
    def first_index(self) -> int:
        """The index of the oldest Raft entry that the state machine still needs, or 1 if it needs all entries. Earlier
        entries may be deleted from the log.
        """
        ...

    def make_snapshot(self) -> tuple[int, bytes]:
        """Return the Raft index just before the first entry that is still needed, and the serialized state at that
        index, from which a snapshot is built.

        Raises SnapshotTemporarilyUnavailableError while that state is not known.
        """
        ...

    def check_snapshot(self, snapshot: Snapshot) -> None:
        """Raise a KingbusError if this snapshot cannot be installed here."""
        ...

    async def begin(self, snapshot: Snapshot) -> None:
        """Start installing a Raft snapshot: stop all readers of the state, and record on disk that the installation is
        in progress, so that it can be finished after a crash.
        """
        ...

    async def finish(self, snapshot: Snapshot) -> None:
        """Finish installing a Raft snapshot: replace the state machine's state with the snapshot's, and sync it to
        disk.
        """
        ...

    async def sync(self) -> None:
        """Sync the applied state to disk. This must happen before old Raft entries are deleted, because they could no
        longer be replayed after a crash.
        """
        ...


@dataclass(frozen=True, slots=True)
class FastPathComponents:
    """The state machine and the log writer for the fast path, which commits one small Raft entry at a time without
    switching tasks.
    """

    machine: FastPathStateMachine
    writer: RaftLogWriterThread


class ThreadRunner(Protocol):
    """Runs a blocking call in a thread."""

    def __call__[*Ts, T](self, function: Callable[[*Ts], T], *args: *Ts) -> Awaitable[T]: ...
