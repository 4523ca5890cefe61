"""What the node needs from other layers: the state machine, the log, the transport, the threads.

relay/, storage/, transport/ and daemon/ implement these protocols.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol, TypeVar, TypeVarTuple

from kingbus.membership.cluster import Cluster
from kingbus.pb import record_pb2
from kingbus.raft.storage import Storage
from kingbus.raft.types import ConfState, Entry, HardState, Message, Snapshot
from kingbus.storage.errors import DiskFullError
from kingbus.storage.log import LogWrite
from kingbus.transport.peer import PeerFacts

_Ts = TypeVarTuple("_Ts")
_T = TypeVar("_T")


@dataclass(frozen=True, slots=True, kw_only=True)
class AppliedBatch:
    """Committed entries of all types, in the order of the log and without a gap.

    `members` maps the index of each configuration change among them to the resulting membership
    (unchanged if the change was refused). The machine stores it in the same database write as the
    entry, or a later one that replaces it.
    """

    entries: Sequence[Entry]
    members: Mapping[int, record_pb2.Members] = field(default_factory=dict)


class StateMachine(Protocol):
    """The state machine to which committed entries are applied."""

    @property
    def applied_index(self) -> int:
        """The last index that was applied, whether durable or not."""
        ...

    def apply(self, batch: AppliedBatch) -> None:
        """Apply committed Raft entries to the state. This runs on the event loop, and must not
        block.

        The first entry's index is `applied_index + 1`. An exception ends the node.
        """
        ...

    @property
    def has_postponed(self) -> bool:
        """Whether `apply` has postponed work, to keep the event loop responsive."""
        ...

    def run_one_postponed_task(self) -> None:
        """Do one part of the work that `apply` has postponed to keep the event loop responsive, if
        any is left.
        """
        ...


class FastPathStateMachine(Protocol):
    """The methods that the state machine offers to the fast path, which commits one small Raft
    entry at a time without switching tasks.
    """

    def try_apply_on_fast_path(self, entry: Entry) -> bool:
        """Apply the next Raft entry in memory, on the fast path. Return False, with nothing
        changed, if the entry needs the general `apply`.
        """
        ...

    def deliver_fast_path_batches(self) -> None:
        """Send the binlog events of the Raft entries that were just applied on the fast path
        (`try_apply_on_fast_path`) to the replicas that are waiting for new events.
        """
        ...

    def flush_deferred_writes(self) -> None:
        """Write to the database the changes that the fast path (`try_apply_on_fast_path`) has so
        far made only in memory. Called once per Raft tick.
        """
        ...

    def has_readers(self) -> bool:
        """Return whether any reader is waiting for entries to be applied on this node."""
        ...


class NodeTransport(Protocol):
    """The methods of the transport that the Raft driver uses."""

    def send(self, messages: Sequence[Message]) -> None: ...
    def send_one(self, message: Message) -> None: ...
    def set_cluster(self, cluster: Cluster) -> None: ...
    def facts(self, member_id: int) -> PeerFacts | None: ...


class DiskSpace(Protocol):
    """Lets Raft's writers wait for free disk space. If no such object is given, a full disk ends
    the node.
    """

    async def wait_for_log_space(self, error: DiskFullError) -> None:
        """Wait until a log write that failed for lack of space, changing nothing, may be
        retried.
        """
        ...

    @property
    def has_space_for_state(self) -> bool:
        """Whether the disk has enough free space to write the state machine's database now."""
        ...

    async def for_state(self) -> None:
        """Wait until the disk has space to write the applied state."""
        ...


class Log(Storage, Protocol):
    """The Raft log on disk. It offers the reads of `raft.Storage`. A change is first made durable
    (`write`), and then visible (`publish`).
    """

    def write(self, write: LogWrite) -> None:
        """Make a write durable. Blocks; called in a thread, one write at a time.

        Raises DiskFullError on a full disk, and then nothing has changed.
        """
        ...

    def publish(self, write: LogWrite) -> None:
        """Make a write visible to readers; called on the event loop after `write`."""
        ...

    def write_single_entry(self, entry: Entry, hard_state: HardState) -> None:
        """Append one entry to the Raft log and sync it to disk. This is the fast-path form of
        `write`.
        """
        ...

    def publish_single_entry(self, entry: Entry, hard_state: HardState) -> None:
        """Make the entry of `write_single_entry` visible to readers, like `publish`."""
        ...

    def note_idle(self) -> bool:
        """Record on disk that the whole Raft log is durable, so that later damage to its newest
        records can be recognized.

        Call this after a second without writes, and never during `write`. This method blocks.
        """
        ...

    def note_applied(self, index: int) -> None:
        """Record that entries up to `index` are applied, so that fewer need to stay in memory."""
        ...

    def set_conf_state(self, index: int, conf_state: ConfState) -> None:
        """Record the applied membership, and the index of the change that produced it."""
        ...

    def set_snapshot_source(self, source: Callable[[], Snapshot]) -> None:
        """Set the source of snapshots for followers that need entries before the log's start."""
        ...

    def truncate_before(self, index: int) -> None:
        """Remove every entry before `index`. Blocks; never called during a `write`."""
        ...


class SnapshotStateMachine(Protocol):
    """The methods that the state machine needs for Raft snapshots, which are required once old log
    entries are removed.

    A snapshot replaces the entries before the first stored one; `snapshot_files.pack_snapshot`
    makes its data. To install a snapshot, the node calls `begin`, writes the log and calls
    `finish`, with nothing else written or applied in between.
    """

    @property
    def first_index(self) -> int:
        """The index of the first entry that the state machine still needs; 1 if it needs all."""
        ...

    def make_snapshot(self) -> tuple[int, bytes]:
        """Return the Raft index just before the first entry that is still needed, and the
        serialized state at that index, from which a snapshot is built.

        Raises SnapshotTemporarilyUnavailableError while that state is not known.
        """
        ...

    def check_snapshot(self, snapshot: Snapshot) -> None:
        """Raise a KingbusError if this snapshot cannot be installed here."""
        ...

    async def begin(self, snapshot: Snapshot) -> None:
        """Stop the machine's readers and record durably that this snapshot is being installed."""
        ...

    async def finish(self, snapshot: Snapshot) -> None:
        """Replace the machine's state by the snapshot's, durably, and end the installation."""
        ...

    async def sync(self) -> None:
        """Make the applied state durable before its entries are cut from the log."""
        ...


class LogWriterThread(Protocol):
    """Runs one log write at a time in a thread, while the event loop waits briefly for it."""

    seconds: float
    """How long the last write took."""

    def run(
        self, write: Callable[[Entry, HardState], None], entry: Entry, hard_state: HardState
    ) -> bool:
        """Start writing one Raft entry in the writer thread, wait briefly, and return whether the
        write succeeded within that wait. After False, the caller must call `finish` to get the
        outcome.
        """
        ...

    def call_when_write_ends(self, callback: Callable[[], None]) -> None:
        """Call `callback` on the event loop when a log write has ended that `run` stopped waiting
        for.
        """
        ...

    def finish(self) -> Exception | None:
        """Block until the running log write has ended, and return its error, or None if it
        succeeded.
        """
        ...


@dataclass(frozen=True, slots=True)
class FastPathComponents:
    """The state machine and the log writer for the fast path, which commits one small Raft entry at
    a time without switching tasks.
    """

    machine: FastPathStateMachine
    writer: LogWriterThread


class ThreadRunner(Protocol):
    """Runs a blocking call in a thread."""

    def __call__(self, function: Callable[[*_Ts], _T], *args: *_Ts) -> Awaitable[_T]: ...
