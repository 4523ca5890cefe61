"""The fast path for applying the most common batch of binlog events: a small batch of whole transactions that continues
the current binlog file.

This path accepts only batches that `batch_checks` accepts, and produces the same state and metadata as `batches`. Any
other batch is left to those two modules, which also report errors. Each node chooses its path independently, so a check
that is added to `batch_checks` must also be added here.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from operator import sub
from struct import Struct, unpack
from typing import Final

from kingbus.base.pb.command_pb2 import EventBatch, GtidRun
from kingbus.base.pb.record_pb2 import BatchRow
from kingbus.mysql.binlog.mariadb_order import update_out_of_order_domains
from kingbus.relay.state.batch_checks import GTID_NUMBER_MAX, PACKET_HEADER_BYTES, find_invalid_or_duplicate_gtid
from kingbus.relay.state.batch_rows import GtidRange, gtid_set_from_ranges
from kingbus.relay.state.batches import UNREAD_BYTES_MIN, advance_visible_end
from kingbus.relay.state.changes import VisibleEnd
from kingbus.relay.state.contents import RelayStateData

SINGLE_GTID_INTERVAL_STRUCT: Final = Struct("<Q16sQQQ")
"""The binary layout of an encoded GTID set that has one untagged UUID with one interval: the number of UUIDs (1), the
UUID, the number of intervals (1), the first number, and the last number plus one.
"""


@dataclass(slots=True)
class AppliedEventBatch:
    """A small batch of complete binlog transactions that `try_apply_batch_fast` has applied.
    `before` and `end` are the visible ends before and after the batch.
    """

    row: BatchRow
    before: VisibleEnd
    end: VisibleEnd
    packets: memoryview
    offsets: Sequence[int]
    runs: Sequence[GtidRange]
    last_time: int


def try_apply_batch_fast(
    state: RelayStateData, index: int, meta: EventBatch, packets: memoryview
) -> AppliedEventBatch | None:
    """Apply the batch of binlog events in Raft log entry `index`, if the batch is small, valid and has only whole
    transactions.

    Otherwise return None with nothing changed; the caller must then use `apply_event_batch`.
    """
    if index <= state.index or not _is_next_whole_transaction_batch(state, meta):
        return None
    size, count, transactions = packets.nbytes, meta.visible_packets, meta.visible_transactions
    if not (count and transactions and size < UNREAD_BYTES_MIN):
        return None
    encoded_offsets, encoded_starts = meta.packet_offsets, meta.transaction_packets
    if len(encoded_offsets) != 4 * count or len(encoded_starts) != 4 * transactions:
        return None
    offsets = unpack(f"<{count}I", encoded_offsets)
    starts = unpack(f"<{transactions}I", encoded_starts)
    # Check that every packet is at least as long as a packet header, and that every transaction has at least one
    # packet. The last packet and the last transaction end where the batch ends.
    if offsets[0] or min(map(sub, (*offsets[1:], size), offsets, strict=False)) < PACKET_HEADER_BYTES:
        return None
    if min(map(sub, (*starts[1:], count), starts, strict=False)) < 1:
        return None
    runs = [
        (run.uuid, run.tag, run.first, run.last) for run in meta.gtid_runs[:]
    ]  # `[:]` turns the repeated protobuf field into a list, which is faster to iterate over.
    gtids = _add_batch_gtids_to_executed(state, meta, runs)
    if gtids is None:
        return None

    state.index = index
    state.next_sequence += 1
    before, file = state.visible, state.files[-1]
    file.last_index = index
    if received := meta.received_time:
        file.first_received = file.first_received or received
        file.last_received = received
    advance_visible_end(state, index, meta)
    state.check()
    row = BatchRow(
        file=before.file,
        start_position=before.position,
        end_position=meta.end_position,
        packets=count,
        gtids=gtids,
        bytes=size,
        first_transaction=starts[0],
    )
    return AppliedEventBatch(row, before, state.visible, packets, offsets, runs, meta.last_time)


def _is_next_whole_transaction_batch(state: RelayStateData, meta: EventBatch) -> bool:
    """Return whether this batch of binlog events is the next one expected from the current source connection, continues
    the current binlog file without a gap, and contains only whole transactions.
    """
    if not state.session or not state.files:
        return False
    file = state.files[-1]
    return (
        meta.channel == state.channel
        and meta.session == state.session
        and meta.sequence == state.next_sequence
        and meta.epoch == state.epoch == file.epoch
        and meta.file_name == file.name
        and meta.start_position == state.visible.position
        and meta.start_position <= meta.visible_position == meta.end_position
        and state.open_transaction is None
        and not state.ends_in_event
        and not (meta.begins_in_transaction or meta.closes_transaction or meta.ends_in_transaction)
        and not (meta.begins_in_event or meta.ends_in_event)
        and not meta.gap_before
        and not meta.HasField("file_start")
    )


def _add_batch_gtids_to_executed(state: RelayStateData, meta: EventBatch, runs: Sequence[GtidRange]) -> bytes | None:
    """Add the GTID ranges `runs` of a batch of binlog events to the executed GTID set, and return them as an encoded
    GTID set.

    Returns None, with nothing changed, if a GTID is invalid or already executed. Call this after all other checks of
    the batch, because it modifies `state`.
    """
    if not runs:
        return None
    uuid, tag, first, last = runs[-1]
    is_single = not runs[1:] and not tag and last - first + 1 == meta.visible_transactions
    if is_single and last <= GTID_NUMBER_MAX and state.executed.add_range_if_consecutive(uuid, tag, first, last):
        encoded = SINGLE_GTID_INTERVAL_STRUCT.pack(1, uuid, 1, first, last + 1)
    elif find_invalid_or_duplicate_gtid(state, meta, runs):
        return None
    else:
        gtids = gtid_set_from_ranges(runs)
        state.executed.update(gtids)
        encoded = gtids.encode()
    if state.fallen or meta.falls:
        state.fallen = update_out_of_order_domains(state.executed, state.fallen, runs)
    if uuid:
        state.last_gtid_run = GtidRun(uuid=uuid, tag=tag, first=last, last=last)
    return encoded
