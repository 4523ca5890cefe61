"""Applies purge commands, which drop the oldest binlog files or the beginning of the file that is still being received.

`apply_binlog_purge` returns "" on success, and otherwise the reason why nothing was purged.
"""

from dataclasses import replace
from typing import Final

from kingbus.base.pb.command_pb2 import Purge
from kingbus.base.pb.record_pb2 import RelayState as StateRecord
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.relay.state.changes import CommandResult
from kingbus.relay.state.contents import RelayStateData, copy_protobuf_message, may_repeat_received_transactions
from kingbus.relay.state.records import build_state_record

# The maximum size of the FORMAT_DESCRIPTION binlog event that a purge command may carry. The limit is generous, because
# a real event has only a few hundred bytes.
FORMAT_DESCRIPTION_BYTES_MAX: Final = 64 << 10


def apply_binlog_purge(state: RelayStateData, changes: CommandResult, purge: Purge) -> str:
    """Apply a purge command from the Raft log: drop the oldest closed binlog files or, if `purge.description` is set,
    the beginning of the file that is still being received. Returns "" on success, and otherwise the reason why nothing
    was purged.
    """
    if purge.channel != state.channel:
        return f"the purge is for replication channel {purge.channel}, which this relay does not serve"
    if purge.description:
        return _apply_partial_file_purge(state, changes, purge)
    count = 0
    while count < len(state.files) - 1 and state.files[count].last_index < purge.first_index:
        count += 1
    if not count:
        # There is nothing to purge. This is normal on a node that joined later and never had the binlog files that the
        # other nodes are purging.
        return f"no closed binlog file ends before Raft log index {purge.first_index}, so nothing can be purged"
    drop_oldest_binlog_files(state, changes, count)
    return ""


def _apply_partial_file_purge(state: RelayStateData, changes: CommandResult, purge: Purge) -> str:
    """Purge the beginning of the binlog file that is still being received or, if `purge.mark` is set, only save the
    current position for such a purge later.

    The purge reaches up to the file's current end if all of the file lies before `purge.first_index`, and otherwise up
    to the saved position. Returns "" on success, and otherwise the reason why nothing was changed.
    """
    if not state.files:
        return "there is no file in the relay's binlog whose beginning could be purged"
    row = state.files[-1]
    if len(purge.description) > FORMAT_DESCRIPTION_BYTES_MAX:
        return f"the purge command's FORMAT_DESCRIPTION event is too large, at {len(purge.description)} bytes"
    if not purge.mark and row.last_index >= purge.first_index:
        mark = state.mark
        if mark is None or mark.index >= purge.first_index:
            return (
                "the current binlog file cannot be partly purged, because Raft log entry "
                f"{row.last_index} and later entries must be kept"
            )
        _purge_start_of_active_binlog(state, changes, mark)
        return ""
    if state.open_transaction is not None or state.ends_in_event:
        return "a transaction is open"
    if purge.mark and row.first_index > row.last_index:
        return "no events of the current binlog file are stored, so nothing can be purged"
    # This also runs if no events of the binlog file are left. The purge then only advances the file's first Raft log
    # index, so that older Raft log entries can be deleted.
    cut = _build_state_after_partial_purge(state, purge.description)
    if purge.mark:
        state.mark = cut
    else:
        _purge_start_of_active_binlog(state, changes, cut)
    return ""


def _build_state_after_partial_purge(state: RelayStateData, description: bytes) -> StateRecord:
    """Return the replicated state as it would be if all complete transactions were purged from the binlog file that is
    still being received.

    After such a purge, the result replaces the state that was saved when the file began. `description` is the file's
    FORMAT_DESCRIPTION event.
    """
    record = build_state_record(state)
    record.ClearField("mark")
    record.ClearField("list_changes")
    row = record.file
    row.repeats = may_repeat_received_transactions(row)
    row.first_index, row.last_index = state.index + 1, state.index
    row.cut_position = state.visible.position
    row.description = description
    row.previous_gtids = record.purged = record.executed
    row.fallen = record.fallen
    record.first_file = row.ordinal
    record.visible_index, record.visible_packets = state.index, 0
    return record


def _purge_start_of_active_binlog(state: RelayStateData, changes: CommandResult, cut: StateRecord) -> None:
    row = state.files[-1]
    assert row.ordinal == cut.file.ordinal, "a mark is forgotten with its file"
    changes.deleted_file_ordinals = [each.ordinal for each in state.files[:-1]]
    changes.deleted_batch_indexes = range(state.files[0].first_index, cut.index + 1)
    state.drop_file_lookup_entries(state.files[:-1])
    del state.files[:-1]
    state.first_file = row.ordinal
    # Add to the purged GTID set instead of replacing the set. The set also holds transactions after the purge position
    # that the relay never received, and those GTIDs must stay.
    state.purged = state.purged.union(GtidSet.decode(cut.purged))
    row.first_index, row.cut_position = cut.file.first_index, cut.file.cut_position
    row.description, row.repeats = cut.file.description, cut.file.repeats
    row.previous_gtids, row.fallen = cut.file.previous_gtids, cut.file.fallen
    if state.visible.index <= cut.index:
        state.visible = replace(state.visible, index=cut.index, packets=0)
        if state.open_transaction is None:
            row.last_index = cut.index
    changes.start = row.ordinal, copy_protobuf_message(cut)
    state.list_changes.drop_changes_before_index(cut.index + 1)
    state.mark = None


def drop_oldest_binlog_files(state: RelayStateData, changes: CommandResult, count: int) -> None:
    """Remove the `count` oldest binlog files from the relay's state, and add their transactions to gtid_purged. The
    file that is still being received must not be among them.
    """
    changes.deleted_file_ordinals = [row.ordinal for row in state.files[:count]]
    changes.deleted_batch_indexes = range(state.files[0].first_index, state.files[count].first_index)
    state.drop_file_lookup_entries(state.files[:count])
    del state.files[:count]
    state.files[0] = state.packed_sets.restore_row_gtid_sets(state.files[0])
    state.packed_sets.drop_gtid_sets_of_file(state.files[0].ordinal)
    state.first_file = state.files[0].ordinal
    state.list_changes.drop_changes_before_index(state.files[0].first_index)
    state.purged = state.purged.union(GtidSet.decode(state.files[0].previous_gtids))
