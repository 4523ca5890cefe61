"""Validates a batch of binlog events before the batch is applied: the events must continue the stored binlog exactly.

All nodes ignore an invalid batch. Each function returns a description of the error, or "" if there is no error, and
never changes the relay state. A check that is added here must also be added to the fast path in `fast_path_batches`.
"""

from collections.abc import Sequence
from itertools import pairwise
from struct import unpack
from typing import Final, TypeAlias

import numpy as np
from numpy.typing import NDArray

from kingbus.base.pb.command_pb2 import EventBatch, SourceSkip
from kingbus.mysql.binlog.gtid import format_gtid, is_valid_gtid_tag
from kingbus.relay.state.batch_rows import GtidRange, gtid_set_from_ranges
from kingbus.relay.state.contents import FIRST_EVENT_POSITION, RelayStateData

FILE_NAME_LENGTH_MAX: Final = 512  # This limit is FN_REFLEN, MySQL's own maximum length of a path.
GTID_NUMBER_MAX: Final = (1 << 63) - 2
PACKET_HEADER_BYTES: Final = 4
NUMPY_DECODE_THRESHOLD_ITEMS: Final = 64
Uint32Values: TypeAlias = "tuple[int, ...] | NDArray[np.uint32]"
# The upper bound for a packet offset within a batch of binlog events. The bound is far above the size of any Raft log
# entry, and keeps 32-bit sums of offsets from overflowing.
BATCH_PACKETS_BYTES_MAX: Final = 1 << 30


def find_reason_to_ignore_batch(
    state: RelayStateData, meta: EventBatch, runs: Sequence[GtidRange], packet_bytes: int
) -> str:
    """Validate a batch of binlog events before it is applied. Returns the first reason to ignore the batch, or "" if it
    is valid.
    """
    return (
        _find_channel_or_session_mismatch(state, meta)
        or _find_packet_offset_error(meta, packet_bytes)
        or _find_binlog_order_error(state, meta)
        or _find_transaction_boundary_error(state, meta)
        or find_invalid_or_duplicate_gtid(state, meta, runs)
    )


def find_reason_to_ignore_source_skip(state: RelayStateData, skip: SourceSkip) -> str:
    """Validate a Raft log command which says that the source skipped a range of positions in its binlog file. Returns
    the first reason to ignore the command, or "" if the command is valid.
    """
    if reason := _find_channel_or_session_mismatch(state, skip):
        return reason
    if not state.is_newest_file_of_current_source or state.files[-1].name != skip.file_name:
        return (
            f"the source skipped events in {skip.file_name} (epoch {skip.epoch}), which is not "
            "the binlog file that the relay is receiving"
        )
    if state.open_transaction is not None:
        return "a gap inside a transaction"
    if not state.visible.position == skip.start_position < skip.end_position:
        return (
            f"the skipped binlog range {skip.start_position} to {skip.end_position} is empty or "
            "does not begin at the end of the stored binlog file"
        )
    return ""


def _find_channel_or_session_mismatch(state: RelayStateData, meta: EventBatch | SourceSkip) -> str:
    if meta.channel != state.channel:
        return f"the binlog events are for replication channel {meta.channel}, which this relay does not serve"
    if not state.session or meta.session != state.session:
        return (
            f"the binlog events come from source connection {meta.session}, but the current "
            f"connection is {state.session}"
        )
    if meta.sequence != state.next_sequence:
        return f"sequence {meta.sequence} instead of {state.next_sequence}"
    if meta.epoch != state.epoch:
        return f"epoch {meta.epoch} instead of {state.epoch}"
    return ""


def _find_packet_offset_error(meta: EventBatch, packet_bytes: int) -> str:
    """Check that the packet offsets, transaction starts and binlog positions in a batch of binlog events are consistent
    with each other. Returns a description of the first error, or "".
    """
    if len(meta.packet_offsets) % 4 or not meta.packet_offsets:
        return "the event batch's list of packet offsets is empty or truncated"
    offsets = _decode_uint32_array(meta.packet_offsets)
    highest = int(max(offsets) if isinstance(offsets, tuple) else offsets.max())
    if highest > BATCH_PACKETS_BYTES_MAX or 0 < packet_bytes < highest + PACKET_HEADER_BYTES:
        return f"a packet offset lies beyond the {packet_bytes} bytes of the event batch"
    if offsets[0] or not _increases_by_more_than(offsets, PACKET_HEADER_BYTES - 1):
        return "the event batch's packet offsets do not ascend from 0"
    if len(meta.transaction_packets) % 4:
        return "the event batch's list of transaction starts is truncated"
    starts = _decode_uint32_array(meta.transaction_packets)
    if len(starts) and (not _increases_by_more_than(starts, 0) or starts[-1] >= len(offsets)):
        return "the event batch's transaction starts are out of order or refer to missing packets"
    if meta.visible_packets > len(offsets):
        return f"{meta.visible_packets} visible packets of {len(offsets)}"
    if not meta.start_position <= meta.visible_position <= meta.end_position:
        return "the visible end lies outside the event batch"
    if meta.visible_packets == len(offsets) and meta.visible_position != meta.end_position:
        return "the event batch has only complete transactions, but does not end where the last transaction ends"
    if not meta.visible_packets and meta.visible_position != meta.start_position:
        return "a visible position without a visible packet"
    return ""


def _decode_uint32_array(encoded: bytes) -> Uint32Values:
    """Decode an array of little-endian unsigned 32-bit integers. Short arrays are decoded with `struct`, because
    numpy's overhead per call pays off only for long arrays.
    """
    count = len(encoded) // 4
    return np.frombuffer(encoded, "<u4") if count > NUMPY_DECODE_THRESHOLD_ITEMS else unpack(f"<{count}I", encoded)


def _increases_by_more_than(numbers: Uint32Values, more_than: int) -> bool:
    """Return whether each number exceeds its predecessor by more than `more_than`."""
    if isinstance(numbers, tuple):
        return all(low + more_than < high for low, high in pairwise(numbers))
    # Compare adjacent array elements instead of subtracting them, because a negative difference of unsigned numbers
    # would wrap around.
    return bool((numbers[:-1] + np.uint32(more_than) < numbers[1:]).all())


def _find_binlog_order_error(state: RelayStateData, meta: EventBatch) -> str:
    """Check that a batch of binlog events either continues the newest binlog file exactly at its end, or correctly
    begins a new file. Returns a description of the error, or "".
    """
    if meta.HasField("file_start"):
        if state.open_transaction is not None or state.ends_in_event:
            return "a file begins while a transaction is open"
        if meta.begins_in_transaction or meta.begins_in_event:
            return "a new binlog file begins in the middle of a transaction or event"
        if meta.start_position != FIRST_EVENT_POSITION or meta.gap_before:
            return (
                "a new binlog file must begin at position 4 without a gap, not at "
                f"{meta.start_position} with a gap of {meta.gap_before} bytes"
            )
        if not 0 < len(meta.file_name) <= FILE_NAME_LENGTH_MAX or "\0" in meta.file_name:
            return "the new binlog file's name is empty, too long, or contains a NUL character"
        if _was_binlog_name_used(state, meta.file_name):
            return (
                f"the source sent binlog file {meta.file_name} (epoch {state.epoch}) anew, but "
                "that file was held already by the relay"
            )
        if not meta.visible_packets:
            return "a file begins without a visible event"
        return ""
    if not state.files or (state.files[-1].epoch, state.files[-1].name) != (meta.epoch, meta.file_name):
        return (
            f"the events belong to {meta.file_name} (epoch {meta.epoch}), which is not the binlog "
            "file that the relay is receiving"
        )
    if meta.gap_before and (state.open_transaction is not None or state.ends_in_event):
        return "a gap inside a transaction"
    if meta.start_position != state.next_batch_position + meta.gap_before:
        return (
            f"the events begin at binlog position {meta.start_position}, but the stored file ends "
            f"at {state.next_batch_position}"
        )
    if meta.begins_in_event != state.ends_in_event:
        return "the event batch and the previous batch disagree on whether a binlog event is split between them"
    return ""


def _was_binlog_name_used(state: RelayStateData, name: str) -> bool:
    """Return whether a binlog file with this name was already received from the current source, even if that file has
    since been purged.

    The list of stored files is not consulted, because every node must give the same answer, and nodes that started from
    different Raft snapshots store different files.
    """
    names, epoch = state.names_used, state.epoch
    # After a place all served names have a prefix, which the names of a source that is a relay may have too.
    is_plain = not 0 < state.place.first_epoch <= epoch and names.get(name) == epoch
    return is_plain or names.get(f"e{epoch}-{name}") == epoch


def _find_transaction_boundary_error(state: RelayStateData, meta: EventBatch) -> str:
    """Check that the transaction boundaries in a batch of binlog events agree with each other, and with any incomplete
    transaction from the previous batch. Returns a description of the error, or "".
    """
    packets = len(meta.packet_offsets) // 4
    starts = len(meta.transaction_packets) // 4
    tail_is_open = meta.ends_in_transaction or meta.ends_in_event
    open_here = starts - meta.visible_transactions
    was_open = state.open_transaction is not None
    goes_on = was_open and not meta.visible_packets
    if meta.begins_in_transaction != was_open:
        return "the event batch and the relay state disagree on whether a transaction is incomplete"
    if meta.closes_transaction != (was_open and not goes_on):
        return "the event batch is inconsistent about whether it ends the incomplete transaction"
    if tail_is_open != (meta.visible_packets < packets):
        return "the event batch is inconsistent about whether its last transaction is complete"
    if open_here not in {0, 1} or (open_here and not tail_is_open):
        return (
            f"the event batch begins {starts} transactions and completes "
            f"{meta.visible_transactions} of them, which is inconsistent"
        )
    if goes_on and starts:
        return "in the event batch, a transaction begins inside an earlier transaction that has not ended"
    if tail_is_open and not goes_on and not open_here:
        return "the event batch ends in a transaction whose beginning was never received"
    if open_here:
        last = int.from_bytes(meta.transaction_packets[-4:], "little")
        if last != meta.visible_packets:
            return "the event batch's incomplete transaction does not begin right after its last complete transaction"
    return ""


def find_invalid_or_duplicate_gtid(state: RelayStateData, meta: EventBatch, runs: Sequence[GtidRange]) -> str:
    """Check that the GTIDs in a batch of binlog events are well-formed and new, so that no transaction is stored twice.
    Returns a description of the error, or "".
    """
    count = 0
    named = 0
    reached: dict[tuple[bytes, str], int] = {}
    rises = True
    for uuid, tag, first, last in runs:
        if len(uuid) not in {0, 16}:
            return "a GTID in the event batch has a server uuid that is not 16 bytes long"
        if not 0 < first <= last <= GTID_NUMBER_MAX:
            return f"the event batch has an invalid range of GTID numbers, {first} to {last}"
        if tag and (uuid, tag) not in reached and not is_valid_gtid_tag(tag):
            return "a GTID in the event batch has an invalid tag"
        if uuid and state.executed.overlaps_range(uuid, tag, first, last) and not state.may_source_repeat_gtids:
            return (
                f"the event batch repeats a transaction: {format_gtid(uuid, tag, first)} or a "
                "later GTID is held already by the relay"
            )
        count += last - first + 1
        named += last - first + 1 if uuid else 0
        rises &= not uuid or reached.get((uuid, tag), 0) < first
        reached[uuid, tag] = last
    if count != len(meta.transaction_packets) // 4:
        return f"{count} GTIDs for {len(meta.transaction_packets) // 4} transactions"
    # Count the distinct GTIDs to find duplicates only if the GTID numbers do not ascend. Ascending numbers cannot
    # repeat, and building the set is slow.
    if not rises and gtid_set_from_ranges(runs).count() != named:
        return "the same GTID occurs twice in the event batch"
    if state.open_transaction is not None and state.open_transaction.gtid.uuid:
        opened = state.open_transaction.gtid
        for uuid, tag, first, last in runs:
            if (uuid, tag) == (opened.uuid, opened.tag) and first <= opened.first <= last:
                return "the incomplete transaction of the previous event batch begins again with the same GTID"
    return ""
