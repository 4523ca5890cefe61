"""Implements the node's Raft state machine, which applies committed log entries for all replication channels.

Applying entries changes the state in memory, writes the database, caches the new binlog events, and wakes waiting
readers, in this order. The changes of all channels go into one database write, and all channels' states are saved
together; see decisions/0027-channels.md. The module also hashes the state and announces configuration changes. It must
not depend on Raft roles, the MySQL protocol, or who reads.

For an ordinary batch of binlog events, `try_apply_on_fast_path` and `deliver_fast_path_batches` give the same result
faster, by deferring the database write and sending to replicas without a task switch.
"""

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from hashlib import sha256
from typing import Final

import trio

from kingbus.base.errors import REPLACE_MEMBER_ADVICE, KingbusError
from kingbus.base.log import get_logger
from kingbus.base.pb.command_pb2 import Channel, Command
from kingbus.base.pb.record_pb2 import Members
from kingbus.base.pb.record_pb2 import RelayState as StateRecord
from kingbus.base.tasks import BroadcastNotification
from kingbus.cluster.node.machine import CommittedEntryBatch, ThreadRunner
from kingbus.cluster.storage.log import RaftLogStore
from kingbus.cluster.storage.state_store import StateStore
from kingbus.raft.types import Entry, EntryType
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.log.pending_write import PendingDatabaseChanges
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.log.served_rows import SHARED_BYTES, SharedBatchCache
from kingbus.relay.state.batches import compress_closed_file_gtids
from kingbus.relay.state.changes import REASON_ALREADY_APPLIED
from kingbus.relay.state.command import (
    MalformedCommandError,
    decode_command,
    get_command_channel,
    try_decode_event_batch,
)
from kingbus.relay.state.fast_path_batches import AppliedEventBatch, try_apply_batch_fast
from kingbus.relay.state.packed_sets import PACKED_FROM_BYTES
from kingbus.relay.state.relay_state import RelayState

CHECKPOINT_BYTES: Final = 64 << 20
"""The relay's in-memory state is saved to the database at the latest after this many bytes of Raft log entries. A
restart must apply the entries since the last save again, which takes a fraction of a second.
"""
CHECKPOINT_ENTRIES: Final = 8192
"""The relay's in-memory state is saved to the database at the latest after this many Raft log entries. A restart must
apply the entries since the last save again, at about 0.1 ms for a small entry.
"""
REPLAY_READ_BYTES: Final = 4 << 20
"""When a node starts, it applies the Raft log entries after its last saved state again. It reads those entries this
many bytes at a time.
"""

APPLY_COST_PER_USER_BYTES: Final = 600
"""Applying a Raft log entry that starts a new binlog file checks all user accounts.
`estimate_apply_cost` counts that work like this many bytes of log data per account.
"""
APPLY_COST_PER_GTID_INTERVAL_BYTES: Final = 64
"""Applying a Raft log entry that starts a new binlog file processes the executed GTID set four times.
`estimate_apply_cost` counts that work like this many bytes of log data per 16-byte GTID interval.
"""
HEAVY_INTERVALS: Final = PACKED_FROM_BYTES // 16
"""If the executed GTID set has at least this many intervals, compressing and saving it at the start of a binlog file is
spread over several event loop iterations, so that the node stays responsive.
"""
FILE_START_COST_BYTES_MIN: Final = 256 << 10
CACHED_STATE_HASHES_MAX: Final = 64
"""A caller can request the hash of the relay state at a future Raft log index, to compare nodes
(`wait_for_state_hash_at_index`). At most this many such requests are remembered, because some callers never fetch their
result.
"""

CONFIGURATION_COMMAND_KINDS: Final = frozenset(
    {
        "channel",
        "channel_removal",
        "cluster_key",
        "drawn_identity",
        "member_attributes",
        "peer_tls",
        "server_certificate",
        "server_config",
        "source_config",
        "source_settings",
        "user_changes",
    }
)
"""The kinds of Raft log commands that change the cluster's configuration, such as users, certificates or the source.
After applying such a command, a node wakes the tasks that watch the configuration.
"""


_log = get_logger("replication")


class RelayStateLoadError(KingbusError):
    """The node cannot load its state at startup, because its state database and its Raft log are inconsistent with each
    other.
    """

    hint = REPLACE_MEMBER_ADVICE


class RelayStateMachine:
    """The node's Raft state machine: applies committed log entries to the stored binlog and state of every replication
    channel. Implements `cluster.node.machine.StateMachine`.

    Create it with `load`, which blocks. Call all other methods only on the event loop.
    """

    def __init__(
        self,
        *,
        database: StateStore,
        log: RaftLogStore,
        runner: ThreadRunner,
        state: RelayState,
        files: RaftLogStore | None = None,
    ) -> None:
        self.default = ChannelBinlogReader(database=database, log=log, runner=runner, state=state, files=files)
        """The readable binlog of the default replication channel."""
        self.channels = {0: self.default}
        """The readable binlog of each replication channel, by channel number."""
        self.default.pacing.are_commits_waiting = self._is_any_channel_semi_sync
        self._changed = BroadcastNotification()
        self.source_changed = BroadcastNotification()
        """Notified when any channel's record of its source has changed."""
        self._state_store = database
        self._log = log
        # The names and numbers of the replication channels as last seen in the cluster state, kept to notice when a
        # channel is added.
        self._followed: Mapping[str, int] = {}
        self._applied = state.index
        # The numbers of the replication channels, other than the default channel, whose state has changed since it was
        # last saved to the database.
        self._unsaved: set[int] = set()
        self._bytes_since_checkpoint = 0
        self._entries_since_checkpoint = 0
        # A cache for `estimate_apply_cost`: the number of binlog files when it was filled, and the estimated extra
        # work, in bytes, of starting a new binlog file.
        self._start_bytes = -1, 0
        self._postponed: deque[Callable[[], None]] = deque()
        # The hashes of this node's state that callers have requested in order to compare nodes, by Raft log index. A
        # hash is an empty string until that index has been applied.
        self._digests: dict[int, str] = {}
        self._digest_made = BroadcastNotification()
        # For each replication channel, the newest batch of binlog events that `try_apply_on_fast_path` has applied and
        # that has not yet been delivered to waiting replicas.
        self._unserved: dict[ChannelBinlogReader, AppliedEventBatch] = {}
        self._is_installing = False

    @classmethod
    def load(
        cls,
        *,
        database: StateStore,
        log: RaftLogStore,
        runner: ThreadRunner,
        files: RaftLogStore | None = None,
    ) -> RelayStateMachine:
        """At startup, restore the state of all replication channels: load the last saved state from the database, and
        apply the later Raft log entries again in memory. This call blocks while it reads up to 64 MiB of log.

        `files` lets binlog events be sent to replicas straight from disk. Raises RelayStateLoadError,
        UnknownStateVersionError and storage errors.
        """
        record, applied = database.checkpoint(0), database.applied()
        state = RelayState() if record is None else RelayState.from_record(record, database.file_rows(0))
        at = record.applied or state.index if record is not None else 0
        if at > applied or applied > log.last_index():
            raise RelayStateLoadError(
                f"the node's stored data is inconsistent: the checkpoint in {database.path} is of index {at}, the "
                f"database was applied up to {applied}, and the log ends at index {log.last_index()}"
            )
        relays = cls(database=database, log=log, runner=runner, state=state, files=files)
        relays._applied = at
        relays._load_channels()
        relays._replay_after_checkpoint(applied)
        return relays

    def _load_channels(self) -> None:
        """At startup, load the saved state of each replication channel other than the default channel.

        All channels' states are saved together, so they need no catching up with the default channel.
        """
        for number in self._state_store.list_non_default_channel_numbers():
            record = self._state_store.checkpoint(number)
            if record is not None:
                state = RelayState.from_record(record, self._state_store.file_rows(number))
                self.channels[number] = self.default.create_log_for_other_channel(state)
        self._create_missing_channels()

    def _create_missing_channels(self) -> None:
        self._followed = self.state.channels
        for number in self._followed.values():
            if number not in self.channels:
                self.channels[number] = self.default.create_log_for_other_channel(RelayState(channel=number))

    def _remove_channel(self, gone: Channel) -> None:
        self._unsaved.discard(gone.number)
        channel = self.channels.pop(gone.number, None)
        if channel is not None:
            channel.remove(gone.name)

    @property
    def state(self) -> RelayState:
        """The state of the default replication channel, which also holds the cluster-wide data such as members and
        users.
        """
        return self.default.state

    @property
    def named(self) -> Mapping[str, ChannelBinlogReader]:
        """The readable binlog of each replication channel except the default channel, by channel name, in the order in
        which the channels were added.
        """
        return {name: self.channels[number] for name, number in self.state.channels.items()}

    def _replay_after_checkpoint(self, applied: int) -> None:
        while self._applied < applied:
            first = self._applied + 1
            if first < self._log.first_index():
                raise RelayStateLoadError(
                    f"the checkpoint in {self._state_store.path} is older than the log: restoring the node's state "
                    f"needs Raft log entry {first}, and the log begins at index {self._log.first_index()}"
                )
            entries = self._log.read(first, applied + 1, REPLAY_READ_BYTES)
            if not entries:
                raise RelayStateLoadError(
                    f"cannot restore the node's state after its checkpoint: the log lacks entry {first}"
                )
            for entry in entries:
                channel, decoded = self._decode_entry_and_find_channel(entry)
                run = PendingDatabaseChanges()
                _apply_entry(channel.state, run, entry, decoded)
                channel.cache_applied_batches(run)
                self._update_channels_after_entry(channel, entry.index, run)

    def _decode_entry_and_find_channel(
        self, entry: Entry
    ) -> tuple[ChannelBinlogReader, tuple[Command, memoryview] | None]:
        """Decode a Raft log entry, and return the replication channel that must apply it, together with the entry's
        command and MySQL packets.

        Return the default channel and None if the entry has no valid command, or belongs to a channel that has been
        removed.
        """
        decoded = _decode_entry(entry)
        number = get_command_channel(decoded[0]) if decoded is not None else 0
        channel = self.channels.get(number)
        return (self.default, None) if channel is None else (channel, decoded)

    def _update_channels_after_entry(
        self, channel: ChannelBinlogReader, index: int, run: PendingDatabaseChanges
    ) -> None:
        self._applied = index
        if run.removed is not None:
            self._remove_channel(run.removed)
        if channel is not self.default:
            self._unsaved.add(channel.state.channel)
            self.state.skip_log_entry(index)
        elif self.state.channels is not self._followed:
            self._create_missing_channels()

    # The following methods apply committed Raft log entries.

    @property
    def applied_index(self) -> int:
        """The index of the last Raft log entry that this node has applied, whichever replication channel the entry
        belonged to.
        """
        return self._applied

    def apply(self, batch: CommittedEntryBatch) -> None:
        """Apply committed Raft log entries, on the event loop and without waiting for a disk sync.

        The metadata of new binlog events is written to the database before readers are woken, so that no reader finds
        missing or outdated metadata.
        """
        if not batch.entries:
            return
        before = [(channel, channel.state.visible) for channel in self.channels.values()]
        choices = [(channel, channel.state.choice) for channel in self.channels.values()]
        run, is_configured = PendingDatabaseChanges(), False
        for entry in batch.entries:
            assert entry.index == self._applied + 1, (entry.index, self._applied)
            channel, decoded = self._decode_entry_and_find_channel(entry)
            part = run.get_write_for_channel(channel.state.channel)
            removes = decoded is not None and decoded[0].HasField("channel_removal")
            holds = bool(run.applied) if removes else part.has_row_changes
            if holds and decoded is not None and _may_delete_batch_metadata(channel.state, decoded[0]):
                # This Raft log entry may delete database rows, so write the collected changes first: within one write,
                # deletions run before insertions. That first write must be consistent by itself, because a crash may
                # prevent the next.
                self._write_changes_to_database(run, batch.members)
                run = PendingDatabaseChanges()
                part = run.get_write_for_channel(channel.state.channel)
            next_run = PendingDatabaseChanges()
            _apply_entry(channel.state, next_run, entry, decoded)
            self._update_channels_after_entry(channel, entry.index, next_run)
            is_configured |= next_run.configures
            if self._digests and entry.index in self._digests:
                self._record_state_hash(entry.index)
            assert part.can_merge_with(next_run)
            part.merge_later_changes(next_run)
            run.applied, run.term = entry.index, entry.term
            self._bytes_since_checkpoint += len(entry.data)
            self._entries_since_checkpoint += 1
        self._write_changes_to_database(run, batch.members)
        for channel, visible in before:
            if channel.state.visible != visible:
                channel.wake_waiting_readers()
        if any(channel.state.choice is not choice for channel, choice in choices):
            self.source_changed.notify_all_waiters()
        if is_configured:
            self.notify_config_watchers()

    def try_apply_on_fast_path(self, entry: Entry) -> bool:
        """Apply a Raft log entry that holds an ordinary batch of binlog events, faster than `apply` because the
        database write is deferred.

        Return False, with nothing changed, if the caller must use `apply` instead. Call this only while the database
        may be written, and call `deliver_fast_path_batches` afterwards.
        """
        index, size = entry.index, len(entry.data)
        if (
            index != self._applied + 1
            or entry.type is not EntryType.NORMAL
            or self._is_installing
            or self._postponed
            or index in self._digests
            or self._entries_since_checkpoint + 1 >= CHECKPOINT_ENTRIES
            or self._bytes_since_checkpoint + size >= CHECKPOINT_BYTES
            or (decoded := try_decode_event_batch(entry.data)) is None
        ):
            return False
        meta, packets = decoded
        number = meta.channel
        if number not in self.channels:
            return False
        channel = self.channels[number]
        batch = try_apply_batch_fast(channel.state, index, meta, packets)
        if batch is None:
            return False
        self._applied = index
        self._entries_since_checkpoint += 1
        self._bytes_since_checkpoint += size
        if number:
            self._unsaved.add(number)
            self.default.state.skip_log_entry(index)
        self._state_store.buffer_batch_row(number, index, entry.term, batch.row)
        channel.cache_applied_event_batch(entry, batch)
        self._unserved[channel] = batch
        return True

    def deliver_fast_path_batches(self) -> None:
        """Hand the batches of binlog events that `try_apply_on_fast_path` has applied to the replicas and other readers
        that are waiting.
        """
        unserved, self._unserved = self._unserved, {}
        for channel in unserved:
            channel.deliver_fast_path_batch(unserved[channel])

    def flush_deferred_writes(self) -> None:
        """Write to the database the metadata that the fast path (`try_apply_on_fast_path`) has buffered in memory.
        Raises FatalStorageError.
        """
        self._state_store.write_buffered_rows()

    def _is_any_channel_semi_sync(self) -> bool:
        configs = (channel.state.source_config for channel in self.channels.values())
        return any(config is not None and config.semi_sync for config in configs)

    def has_readers(self) -> bool:
        """Return whether any replication channel on this node has an active reader, such as a connected replica, a
        search or an export.
        """
        for channel in self.channels.values():  # noqa: SIM110 - a generator costs more calls
            if channel.readers:
                return True
        return False

    def estimate_apply_cost(self, entry: Entry) -> int:
        """Estimate the work of applying a Raft log entry, expressed as a number of bytes to process.

        The estimate is usually the entry's size. An entry that starts a binlog file costs more if the executed GTID set
        is large, because that set is encoded, hashed, compressed and stored for each file, or if there are many user
        accounts, which are all checked.
        """
        states = [channel.state for channel in self.channels.values()]
        files = sum(state.names_used.count for state in states)
        if files != self._start_bytes[0]:
            intervals = max(state.executed.interval_count for state in states)
            lists = len(self.state.users) * APPLY_COST_PER_USER_BYTES
            self._start_bytes = files, intervals * APPLY_COST_PER_GTID_INTERVAL_BYTES + lists
        size, more = len(entry.data), self._start_bytes[1]
        if more < FILE_START_COST_BYTES_MIN or (decoded := _decode_entry(entry)) is None:
            return size
        return size + more * decoded[0].event_batch.HasField("file_start")

    @property
    def changed(self) -> trio.Event:
        """An event that is set when this node next applies a change of the cluster's configuration, or when
        `notify_config_watchers` is called for another reason such as a new leader.
        """
        return self._changed.next_notification_event()

    def notify_config_watchers(self) -> None:
        """Wake all tasks that are waiting for a change of the cluster's configuration (`changed`).

        This is also called for changes that are not in the Raft log, such as the election of a new leader.
        """
        self._changed.notify_all_waiters()

    def _record_state_hash(self, index: int) -> None:
        self._digests[index] = self.digest()
        self._digest_made.notify_all_waiters()

    async def wait_for_state_hash_at_index(self, index: int) -> str | None:
        """Wait until this node has applied the Raft log entry `index`, and return the hash of its state at exactly that
        index, for comparison with other nodes. Return None if the node had already passed that index, or the request
        was dropped.
        """
        await trio.lowlevel.checkpoint()
        if self._applied == index:
            return self.digest()
        if self._applied < index and index not in self._digests:
            if len(self._digests) >= CACHED_STATE_HASHES_MAX:
                del self._digests[next(iter(self._digests))]
            self._digests[index] = ""
        while self._applied < index:
            await self._digest_made.wait_for_notification()
        return self._digests.get(index) or None

    def digest(self) -> str:
        """Return a hash of the current state of all replication channels. Nodes that have applied the same Raft log
        entries must get the same hash. If only the default channel exists, the result is that channel's own hash.
        """
        own = self.state.digest()
        if len(self.channels) == 1:
            return own
        whole = sha256(own.encode())
        for _, channel in sorted(self.channels.items())[1:]:
            channel.state.skip_log_entry(self._applied)
            whole.update(channel.state.digest().encode())
        return whole.hexdigest()

    def _write_changes_to_database(self, run: PendingDatabaseChanges, members: Mapping[int, Members]) -> None:
        """Store the changes of the applied Raft log entries in the database in one write, and cache the new binlog
        events for readers. The write includes any new cluster membership, and a copy of the whole relay state (a
        checkpoint) if one is due.
        """
        checkpoint = None
        others: dict[int, StateRecord] = {}
        parts = (run, *run.others.values())
        starts_heavy = self._postpone_gtid_compression(run)
        if any(part.wants_checkpoint for part in parts) or (self._is_checkpoint_due(parts) and not starts_heavy):
            checkpoint, others = self._build_checkpoints()
        elif self._is_checkpoint_due(parts):
            self._bytes_since_checkpoint = self._entries_since_checkpoint = 0
            self._postponed.append(partial(self._write_checkpoint, run.term))
        known = max((index for index in members if index <= run.applied), default=0)
        writes = []
        for number in sorted(run.others.keys() | others.keys()):
            part = run.get_write_for_channel(number)
            part.applied = run.applied
            writes.append(part.build_state_write(number, checkpoint=others.get(number)))
        self._state_store.write(
            run.build_state_write(0, checkpoint=checkpoint, members=members.get(known), others=writes)
        )
        self.default.cache_applied_batches(run)
        for number, part in run.others.items():
            self.channels[number].cache_applied_batches(part)

    def _is_checkpoint_due(self, parts: Iterable[PendingDatabaseChanges]) -> bool:
        return (
            any(part.checkpoint_due for part in parts)
            or self._bytes_since_checkpoint >= CHECKPOINT_BYTES
            or self._entries_since_checkpoint >= CHECKPOINT_ENTRIES
        )

    def _postpone_gtid_compression(self, run: PendingDatabaseChanges) -> bool:
        """If this write changes the binlog files of a channel with a very large GTID set, leave the compression of the
        closed files' GTID sets for a later iteration of the event loop. Return whether any such work was postponed.

        Writing such a set with the file's metadata is already enough work for one iteration.
        """
        heavy = [
            state
            for state in (self.channels[each].state for each in (0, *run.others))
            if run.get_write_for_channel(state.channel).files and state.executed.interval_count >= HEAVY_INTERVALS
        ]
        self._postponed.extend(partial(compress_closed_file_gtids, state) for state in heavy)
        return bool(heavy)

    @property
    def has_postponed(self) -> bool:
        """Whether applying Raft log entries has postponed slow work, such as compressing a large GTID set, that
        `run_one_postponed_task` must still do.
        """
        return bool(self._postponed)

    def run_one_postponed_task(self) -> None:
        """Run one task that applying log entries has postponed to keep the event loop responsive, such as compressing a
        large GTID set.
        """
        if self._postponed:
            self._postponed.popleft()()

    def _write_checkpoint(self, term: int) -> None:
        run = PendingDatabaseChanges()
        run.applied, run.term, run.wants_checkpoint = self._applied, term, True
        self._write_changes_to_database(run, {})

    def _build_checkpoints(self) -> tuple[StateRecord, dict[int, StateRecord]]:
        """Serialize the in-memory state for saving to the database. Return the default replication channel's record,
        and by channel number the records of the other channels that have changed since the last save.
        """
        own = self.state.to_record()
        if len(self.channels) > 1 and self.state.index != self._applied:
            own.applied = self._applied
        others = {
            number: channel.state.to_record() for number, channel in self.channels.items() if number in self._unsaved
        }
        self._unsaved.clear()
        self._bytes_since_checkpoint = self._entries_since_checkpoint = 0
        return own, others

    # The following methods replace the state with a Raft snapshot from the leader.

    def begin_snapshot_install(self) -> None:
        """Cancel the binlog readers of all replication channels, because a Raft snapshot from the leader is about to
        replace this node's data. Reads fail until `install` is called.
        """
        self._is_installing = True
        for channel in self.channels.values():
            channel.cancel_readers_for_snapshot()

    def install(self, state: RelayState, *, applied: int = 0, others: Sequence[RelayState] = ()) -> None:
        """Switch to the state of a Raft snapshot that has already been written to the database and the log, and allow
        reads again.

        `state` is the default replication channel's state, and `others` are those of the named channels. If there are
        named channels, a channel's state may be ahead of the log index `applied`.
        """
        left = {0, *state.channels.values(), *(other.channel for other in others)}
        names = {number: name for name, number in self.state.channels.items()}
        for number in self.channels.keys() - left:
            self._remove_channel(Channel(number=number, name=names.get(number, "")))
        shared = SharedBatchCache(SHARED_BYTES)
        self.default.resume_after_snapshot(state, shared)
        self._applied = applied or state.index
        self._is_installing = False
        self._postponed.clear()
        self._bytes_since_checkpoint = self._entries_since_checkpoint = 0
        for other in others:
            if other.channel not in self.channels:
                self.channels[other.channel] = self.default.create_log_for_other_channel(other)
            self.channels[other.channel].resume_after_snapshot(other, shared)
        self._create_missing_channels()


def _may_delete_batch_metadata(state: RelayState, command: Command) -> bool:
    """Return whether applying this Raft log command may delete metadata rows from the node's database.

    A batch of binlog events can do so only after an operator has accepted that some GTIDs are missing from the binlog.
    """
    is_batch = command.WhichOneof("kind") == "event_batch"
    return not is_batch or bool(state.accepted_gap)


def _apply_entry(
    state: RelayState, run: PendingDatabaseChanges, entry: Entry, decoded: tuple[Command, memoryview] | None
) -> None:
    run.applied, run.term = entry.index, entry.term
    if decoded is None:
        state.skip_log_entry(entry.index)
        return
    command, packets = decoded
    changes = state.apply(entry.index, command, packet_bytes=len(packets))
    # Log an ignored Raft command, unless it was ignored as already applied. That case is normal after installing a
    # snapshot, in which a channel's state may be ahead of the log.
    if not changes.is_accepted and changes.reason != REASON_ALREADY_APPLIED:
        kind = command.WhichOneof("kind")
        _log.info("ignored a command", index=entry.index, kind=kind, reason=changes.reason)
    run.add_command_changes(changes)
    if changes.batch_row is not None:
        run.batches[entry.index] = DecodedEventBatch.from_decoded_entry(entry.data, command.event_batch, packets)
    elif changes.is_accepted:
        run.configures = command.WhichOneof("kind") in CONFIGURATION_COMMAND_KINDS


def _decode_entry(entry: Entry) -> tuple[Command, memoryview] | None:
    """Decode a Raft log entry into its command and the MySQL packets with its binlog events. Return None for an empty
    entry, a membership change or a malformed command.
    """
    if entry.type is not EntryType.NORMAL or not entry.data:
        return None
    try:
        return decode_command(entry.data)
    except MalformedCommandError as error:
        # Skipping a malformed Raft log entry keeps the nodes consistent, because every node has the same bytes and
        # skips the entry too.
        _log.error("ignored an entry", index=entry.index, reason=str(error))
        return None
