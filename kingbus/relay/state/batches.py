"""Applies batches of binlog events to the relay state.

Each batch gets a metadata row in RocksDB, adds its GTIDs to the executed set, and advances the visible end.
`apply_event_batch` returns the reason why an invalid batch is ignored, or "". The fast path in `fast_path_batches` must
produce the same state.
"""

from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from kingbus.base.pb.command_pb2 import EventBatch, GtidRun, SourceSkip
from kingbus.base.pb.record_pb2 import BatchRow, FileRow, OpenTransaction
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_order import update_out_of_order_domains
from kingbus.relay.state.batch_checks import find_reason_to_ignore_batch, find_reason_to_ignore_source_skip
from kingbus.relay.state.batch_rows import (
    GtidRange,
    add_sendfile_fields,
    build_batch_metadata_row,
    clear_sendfile_fields,
    gtid_set_from_ranges,
)
from kingbus.relay.state.changes import CommandResult, VisibleEnd
from kingbus.relay.state.contents import RelayStateData, copy_protobuf_message
from kingbus.relay.state.places import is_gap_pending
from kingbus.relay.state.purges import drop_oldest_binlog_files
from kingbus.relay.state.records import snapshot_state_before_new_file

UNREAD_BYTES_MIN: Final = 64 << 10
"""A batch of binlog events of at least this size gets extra metadata, so that it can be sent to a replica straight from
disk. Smaller batches are just as cheap to read, and their metadata stays small.
"""


def apply_event_batch(state: RelayStateData, changes: CommandResult, meta: EventBatch, packet_bytes: int) -> str:
    runs = [(run.uuid, run.tag, run.first, run.last) for run in meta.gtid_runs]
    reason = find_reason_to_ignore_batch(state, meta, runs, packet_bytes)
    if reason:
        return reason
    if meta.HasField("file_start"):
        changes.start = snapshot_state_before_new_file(state, changes.index - 1)
    state.next_sequence += 1
    if meta.HasField("file_start"):
        _start_binlog_file(state, changes, meta)
    elif meta.gap_before:
        _record_skipped_binlog_range(state, meta.start_position)
    row = build_batch_metadata_row(meta, state.files[-1].ordinal, packet_bytes)
    if packet_bytes >= UNREAD_BYTES_MIN and meta.HasField("first_sequence"):
        add_sendfile_fields(row, meta)
    changes.batch_row = row
    _record_batch_transactions(state, meta, runs, row)
    file = state.files[-1]
    file.last_index = changes.index
    if meta.received_time:
        file.first_received = file.first_received or meta.received_time
        file.last_received = meta.received_time
    if meta.visible_packets:
        advance_visible_end(state, changes.index, meta)
    if meta.HasField("file_start"):
        # Save the relay state at once if binlog files were deleted. After a restart, the saved state may lack newer
        # files, but must never refer to a deleted file.
        changes.checkpoint = bool(changes.deleted_file_ordinals)
        changes.should_save_state_soon = state.is_checkpoint_due
    return ""


def apply_skipped_binlog_range(state: RelayStateData, skip: SourceSkip) -> str:
    """Record that the source skipped a range of its binlog, and move the visible end past that range.

    This command is used when no event has arrived after the range yet. Returns "" on success, and otherwise the reason
    why nothing was changed.
    """
    if reason := find_reason_to_ignore_source_skip(state, skip):
        return reason
    state.next_sequence += 1
    _record_skipped_binlog_range(state, skip.end_position)
    return ""


def _start_binlog_file(state: RelayStateData, changes: CommandResult, meta: EventBatch) -> None:
    ordinal = state.names_used.count + 1
    if state.files:
        state.files[-1].closed = True
        # The metadata of the binlog file that was just closed never changes again, so pass the object on without
        # copying.
        changes.file_rows.append(state.files[-1])
        assert ordinal == state.files[-1].ordinal + 1
    else:
        state.first_file = ordinal
    # After an operator has accepted a gap in the GTIDs, serve the next binlog file under a prefixed name such as
    # `e2-binlog.000007`. A ROTATE event before the gap may have announced the unprefixed name, and a replica at that
    # position must not silently continue across the gap.
    served_name = state.choose_unique_file_name(
        state.epoch, meta.file_name, after=ordinal - 1, prefixed=state.gap_keeps_files
    )
    follows_gap = is_gap_pending(state)
    state.names_used.add(served_name, state.epoch)
    state.ordinals[served_name] = ordinal
    row = FileRow(
        ordinal=ordinal,
        epoch=state.epoch,
        name=meta.file_name,
        served_name=served_name,
        first_index=changes.index,
        last_index=changes.index,
        start_position=meta.start_position,
        end_position=meta.start_position,
        previous_gtids=state.executed.encode(),
        fallen=state.fallen,
        start=meta.file_start,
        missing_before=state.accepted_gap.encode() if state.gap_keeps_files else b"",
        follows_gap=follows_gap,
    )
    compress_closed_file_gtids(state)
    state.files.append(row)
    state.last_transaction = None
    state.mark = None
    if state.accepted_gap and not state.gap_keeps_files:
        _drop_files_before_gtid_gap(state, changes)
    state.accepted_gap, state.gap_keeps_files = GtidSet(), False


def compress_closed_file_gtids(state: RelayStateData) -> None:
    """Save memory by compressing the GTID sets of the most recently closed binlog file, unless that file is the oldest
    stored file.

    This function runs when the next binlog file starts, or earlier from `RelayStateMachine.run_one_postponed_task`.
    """
    if len(state.files) > 2:
        state.files[-2] = state.packed_sets.compress_row_gtid_sets(state.files[-2])


def _drop_files_before_gtid_gap(state: RelayStateData, changes: CommandResult) -> None:
    """Drop all binlog files before a GTID gap that an operator has accepted, so that replicas are served only from the
    first file after the gap.

    The files must go if the new source has diverged, because the same GTIDs then stand for different rows on the source
    and in the old files. The files are also dropped for gaps recorded by older kingbus versions, which could not stop a
    replica's stream at a gap.
    """
    # The binlog file that was just closed is dropped too, so do not store its metadata.
    changes.file_rows.clear()
    drop_oldest_binlog_files(state, changes, len(state.files) - 1)


def _record_skipped_binlog_range(state: RelayStateData, end: int) -> None:
    """Record that the source did not send the current binlog file's events up to position `end`, and let replicas read
    up to that position.

    The skipped range stays recorded even if the following transaction never arrives completely.
    """
    row = state.files[-1]
    if row.gaps and row.gaps[-1].end == row.end_position:
        row.gaps[-1].end = end
    else:
        row.gaps.add(start=row.end_position, end=end)
    row.end_position = end
    state.visible = replace(state.visible, position=end)


def _record_batch_transactions(state: RelayStateData, meta: EventBatch, runs: list[GtidRange], row: BatchRow) -> None:
    """Add the transactions that end in this batch of binlog events to the executed GTID set, and remember the last
    transaction if its end has not arrived yet.
    """
    still_open: GtidRange | None = None
    if runs and len(meta.transaction_packets) // 4 > meta.visible_transactions:
        uuid, tag, first, last = runs.pop()
        still_open = (uuid, tag, last, last)
        if first < last:
            runs.append((uuid, tag, first, last - 1))
    ended_here = runs
    if state.open_transaction is not None and meta.visible_packets:
        gtid = state.open_transaction.gtid
        runs = [(gtid.uuid, gtid.tag, gtid.first, gtid.last), *runs]
        state.open_transaction = None
    for uuid, tag, first, last in runs:
        if uuid:
            state.executed.add(uuid, tag, first, last)
    if state.fallen or meta.falls:
        state.fallen = update_out_of_order_domains(state.executed, state.fallen, runs)
    if runs and runs[-1][0]:
        uuid, tag, _, last = runs[-1]
        state.last_gtid_run = GtidRun(uuid=uuid, tag=tag, first=last, last=last)
    state.ends_in_event = meta.ends_in_event
    if state.open_transaction is not None:
        state.open_transaction.end_position = meta.end_position
    elif still_open is not None:
        state.open_transaction = _build_incomplete_transaction(state, meta, row, still_open, ended_here)


def _build_incomplete_transaction(
    state: RelayStateData, meta: EventBatch, row: BatchRow, gtid: GtidRange, ended_here: Iterable[GtidRange]
) -> OpenTransaction:
    uuid, tag, first, last = gtid
    begun = OpenTransaction(
        index=state.index,
        packet=meta.visible_packets,
        position=meta.visible_position,
        end_position=meta.end_position,
        gtid=GtidRun(uuid=uuid, tag=tag, first=first, last=last),
    )
    if meta.visible_packets:
        # Prepare a version of the batch's metadata without the incomplete transaction. That version replaces the stored
        # metadata if the rest of the transaction never arrives.
        begun.row.CopyFrom(row)
        clear_sendfile_fields(begun.row)
        begun.row.packets = meta.visible_packets
        begun.row.end_position = meta.visible_position
        begun.row.first_transaction = min(row.first_transaction, meta.visible_packets)
        begun.row.gtids = gtid_set_from_ranges(ended_here).encode()
    return begun


def advance_visible_end(state: RelayStateData, index: int, meta: EventBatch) -> None:
    """Move the visible end past the last complete transaction in the batch of events in Raft log entry `index`."""
    row = state.files[-1]
    row.end_position = meta.visible_position
    row.first_time = row.first_time or meta.first_time
    row.last_time = meta.last_time or row.last_time
    if meta.HasField("last_transaction"):
        state.last_transaction = copy_protobuf_message(meta.last_transaction)
        state.last_event_time = meta.last_time or state.last_event_time
    state.visible = VisibleEnd(
        index=index,
        packets=meta.visible_packets,
        file=row.ordinal,
        file_name=row.name,
        served_name=row.served_name,
        position=meta.visible_position,
    )
