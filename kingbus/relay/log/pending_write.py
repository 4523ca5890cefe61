"""Collects the metadata changes from applying several Raft log entries, so that they are stored in the node's database
in a single write.
"""

from collections.abc import Sequence

from kingbus.base.pb.command_pb2 import Channel
from kingbus.base.pb.record_pb2 import BatchRow, FileRow, Members
from kingbus.base.pb.record_pb2 import RelayState as StateRecord
from kingbus.cluster.storage.state_store import StateDatabaseWrite
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.state.changes import CommandResult


class PendingDatabaseChanges:
    """Collects the database changes from applying consecutive Raft log entries of one replication channel, so that they
    are stored in a single write. That write performs all deletions before it inserts or replaces rows.
    """

    def __init__(self) -> None:
        self.applied = 0
        self.term = 0
        self.rows: dict[int, BatchRow] = {}
        self.deleted: Sequence[int] = ()
        self.files: dict[int, FileRow] = {}
        self.deleted_files: list[int] = []
        # The pending database changes of all replication channels other than the default channel, by channel number.
        self.others: dict[int, PendingDatabaseChanges] = {}
        self.starts: dict[int, StateRecord] = {}
        self.batches: dict[int, DecodedEventBatch] = {}
        self.wants_checkpoint = False
        self.checkpoint_due = False
        # Whether the applied Raft log entry changed the cluster's configuration, such as users or the source. This flag
        # is not carried over when several entries' changes are merged.
        self.configures = False
        # The replication channel that this database write deletes, if any. Only the write's first Raft log entry may
        # remove a channel.
        self.removed: Channel | None = None

    def get_write_for_channel(self, channel: int) -> PendingDatabaseChanges:
        """Return the object that collects the pending database changes of the replication channel number `channel`,
        creating it if necessary. For the default channel (0), that is this object.
        """
        if not channel:
            return self
        return self.others.setdefault(channel, PendingDatabaseChanges())

    def add_command_changes(self, changes: CommandResult) -> None:
        """Add to this pending database write the changes of binlog file and batch metadata that result from applying
        one Raft log entry.
        """
        self.deleted = changes.deleted_batch_indexes
        if changes.truncated_batch_row is not None:
            index, row = changes.truncated_batch_row
            self.rows[index] = row
        if changes.batch_row is not None:
            self.rows[changes.index] = changes.batch_row
        self.deleted_files = changes.deleted_file_ordinals
        for file_row in changes.file_rows:
            self.files[file_row.ordinal] = file_row
        if changes.start is not None:
            ordinal, start = changes.start
            self.starts[ordinal] = start
        self.wants_checkpoint = changes.checkpoint
        self.checkpoint_due = changes.should_save_state_soon
        self.removed = changes.removed_channel

    @property
    def has_row_changes(self) -> bool:
        """Whether this pending database write adds or deletes any metadata of binlog files or event batches, and does
        not only advance the applied Raft log index.
        """
        return bool(self.rows or self.files or self.deleted or self.deleted_files)

    def can_merge_with(self, other: PendingDatabaseChanges) -> bool:
        """Return whether the later changes in `other` can be stored in the same database write as these changes.

        A write deletes rows before it inserts any, so `other` must not delete rows if this write already changes some.
        A channel's removal must come first in its write.
        """
        deletes = other.deleted or other.deleted_files
        return not (self.has_row_changes and deletes) and not (self.applied and other.removed)

    def merge_later_changes(self, other: PendingDatabaseChanges) -> None:
        """Add the database changes `other`, which come from later Raft log entries, to this pending write. The caller
        must have checked `can_merge_with`.
        """
        self.applied, self.term = other.applied, other.term
        self.rows.update(other.rows)
        self.deleted = other.deleted or self.deleted
        self.files.update(other.files)
        self.starts.update(other.starts)
        self.deleted_files = other.deleted_files or self.deleted_files
        self.batches.update(other.batches)
        self.wants_checkpoint |= other.wants_checkpoint
        self.checkpoint_due |= other.checkpoint_due
        self.removed = other.removed or self.removed

    def build_state_write(
        self,
        channel: int,
        *,
        checkpoint: StateRecord | None = None,
        members: Members | None = None,
        others: Sequence[StateDatabaseWrite] = (),
    ) -> StateDatabaseWrite:
        """Convert the collected metadata changes of the replication channel `channel` into the object that the node's
        database stores in one write. `others` has other channels' changes for the same write.
        """
        return StateDatabaseWrite(
            applied=self.applied,
            term=self.term,
            channel=channel,
            batches=sorted(self.rows.items()),
            deleted_batch_indexes=self.deleted,
            files=list(self.files.values()),
            deleted_file_ordinals=self.deleted_files,
            starts=list(self.starts.items()),
            checkpoint=checkpoint,
            members=members,
            other_channel_writes=others,
            removed_channel_number=self.removed.number if self.removed is not None else 0,
        )
