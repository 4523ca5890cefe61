"""Checks that a stopped node's state database agrees with its Raft log.

The Raft log is applied again in memory, starting from the state saved at the start of the oldest binlog file. The
resulting metadata and relay state are compared with the stored versions. The check is for offline tools and changes
nothing. This module must not depend on how the database and the log are opened.
"""

from collections.abc import Iterator

from kingbus.base.errors import REPLACE_MEMBER_ADVICE
from kingbus.base.pb.record_pb2 import BatchRow
from kingbus.cluster.storage.errors import StorageError
from kingbus.cluster.storage.log import RaftLogStore
from kingbus.cluster.storage.state_store import StateStore
from kingbus.raft.types import Entry, EntryType
from kingbus.relay.state.changes import CommandResult
from kingbus.relay.state.command import MalformedCommandError, decode_command
from kingbus.relay.state.relay_state import RelayState

LOG_READ_BYTES = 4 << 20
METADATA_ROWS_PER_READ = 1000


class StateDatabaseMismatchError(StorageError):
    """A node's state database differs from the state that results from applying the node's Raft log again."""

    hint = f"kingbus storage repair, or {REPLACE_MEMBER_ADVICE}"


def verify_state_against_raft_log(database: StateStore, log: RaftLogStore) -> Iterator[tuple[int, int]]:
    """Verify a stopped node's state database, by applying its Raft log again in memory and comparing the results, for
    each replication channel. Yield (current index, last index) pairs for a progress display.

    This call blocks. Raises StateDatabaseMismatchError at the first difference, and passes on storage errors.
    """
    applied = database.applied()
    if applied > log.last_index() or applied + 1 < log.first_index():
        raise StateDatabaseMismatchError(
            f"the state database was applied up to Raft log index {applied}, but the log has only "
            f"the entries {log.first_index()} to {log.last_index()}"
        )
    cluster = database.checkpoint(0)
    numbers = [each.number for each in cluster.channels] if cluster is not None else []
    for channel in (0, *numbers):
        yield from _verify_channel_state(database, log, channel, applied)


def _verify_channel_state(
    database: StateStore, log: RaftLogStore, channel: int, applied: int
) -> Iterator[tuple[int, int]]:
    record = database.checkpoint(channel)
    stored = RelayState(channel=channel)
    if record is not None:
        try:
            stored = RelayState.from_record(record, database.file_rows(channel))
        except AssertionError as error:
            raise StateDatabaseMismatchError(
                f"the relay state that is stored in this node's database contradicts itself: {error}"
            ) from None
    if stored.index > applied:
        if stored.channel or stored.channels:
            # With several channels, a state from a snapshot may be ahead of the applied entries. It cannot be checked.
            return
        raise StateDatabaseMismatchError(
            f"the state database's checkpoint is at Raft log index {stored.index}, beyond its applied index {applied}"
        )
    yield from _replay_log_and_compare_state(
        database, log, stored, _find_replay_start_state(database, log, stored), applied
    )


def _find_replay_start_state(database: StateStore, log: RaftLogStore, stored: RelayState) -> RelayState | None:
    """Return the relay state from which the stored Raft log can be applied again: an empty state if the log is
    complete, or else the state saved at the start of the oldest binlog file. Return None if the log was compacted and
    the channel has no binlog file.
    """
    if log.first_index() == 1:
        return RelayState(channel=stored.channel)
    if not stored.files:
        return None
    start = database.start(stored.channel, stored.files[0].ordinal)
    if start is None:
        raise StateDatabaseMismatchError(
            "the node's database lacks the saved relay state for the start of binlog file "
            f"{stored.files[0].served_name}"
        )
    return RelayState.from_record(stored.rebuild_state_at_oldest_file(start))


def _replay_log_and_compare_state(
    database: StateStore, log: RaftLogStore, stored: RelayState, again: RelayState | None, applied: int
) -> Iterator[tuple[int, int]]:
    if again is None:
        return
    # Start comparing at the oldest stored binlog file. The database has no metadata for purged files, even if the Raft
    # log still contains their entries.
    first = stored.files[0].first_index if stored.files else 0
    rows = _BatchMetadataComparer(database, max(first, again.index + 1), stored.channel)
    while again.index < applied:
        for entry in log.read(again.index + 1, applied + 1, LOG_READ_BYTES):
            changes = apply_raft_entry_to_state(again, entry)
            if changes is not None:
                rows.collect_changes(changes)
            if again.index == stored.index and again.digest() != stored.digest():
                raise StateDatabaseMismatchError(
                    f"the stored relay state of index {stored.index} is not the log's: applying "
                    "the Raft log again gives a different state"
                )
        rows.compare_rows_below_index(again.visible.index)
        yield again.index, applied
    rows.compare_rows_below_index(applied + 1)
    rows.end()


def apply_raft_entry_to_state(state: RelayState, entry: Entry) -> CommandResult | None:
    """Apply one Raft log entry to the relay state `state` in memory, in the same way as a running node. Return the
    resulting database changes, or None if the entry holds no valid command.
    """
    if entry.type is not EntryType.NORMAL or not entry.data:
        state.skip_log_entry(entry.index)
        return None
    try:
        command, packets = decode_command(entry.data)
    except MalformedCommandError:
        state.skip_log_entry(entry.index)
        return None
    return state.apply(entry.index, command, packet_bytes=len(packets))


class _BatchMetadataComparer:
    """Collects the metadata rows (one per batch of binlog events) that result from applying the Raft log again, and
    compares them with the node's database once no later entry can change them.
    """

    def __init__(self, database: StateStore, first: int, channel: int) -> None:
        self._database = database
        self._channel = channel
        self._made: dict[int, BatchRow] = {}
        self._next = first

    def collect_changes(self, changes: CommandResult) -> None:
        """Record in memory the metadata rows that applying one Raft log entry adds, replaces or deletes, so that
        `compare_rows_below_index` can later check them against the node's database.
        """
        for index in changes.deleted_batch_indexes:
            self._made.pop(index, None)
        if changes.truncated_batch_row is not None:
            index, row = changes.truncated_batch_row
            self._made[index] = row
        if changes.batch_row is not None:
            self._made[changes.index] = changes.batch_row

    def compare_rows_below_index(self, stop: int) -> None:
        """Compare the metadata rows recomputed from the Raft log entries below index `stop` with the rows in the node's
        database, and raise StateDatabaseMismatchError at a difference.

        The caller must be sure that no later log entry changes those rows.
        """
        while self._next < stop:
            stored = self._database.read_batch_metadata_rows(self._channel, self._next, METADATA_ROWS_PER_READ)
            end = stored[-1][0] + 1 if len(stored) == METADATA_ROWS_PER_READ else stop
            end = min(end, stop)
            found = {index: row for index, row in stored if index < end}
            made = {index: row for index, row in self._made.items() if self._next <= index < end}
            for index in sorted(found.keys() | made.keys()):
                if found.get(index) != made.get(index):
                    raise StateDatabaseMismatchError(
                        f"the database's row of the batch at index {index} is not the log's: the "
                        "stored metadata of these binlog events differs from that Raft log entry"
                    )
            for index in [index for index in self._made if index < end]:
                del self._made[index]
            self._next = end

    def end(self) -> None:
        """After the whole Raft log has been compared, raise StateDatabaseMismatchError if the database describes a
        further batch of binlog events that the log does not have.
        """
        beyond = self._database.read_batch_metadata_rows(self._channel, self._next, 1)
        if beyond:
            raise StateDatabaseMismatchError(
                f"the state database has a row of index {beyond[0][0]}, for which the log has no batch of binlog events"
            )
