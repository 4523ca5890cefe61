"""Finds out whether the transactions that arrived after a reader was refused for being ahead are those that it has.

The contents cannot be compared. But a transaction that was written after the refusal cannot be one of the reader's.
"""

from enum import Enum, auto
from typing import Final, NamedTuple

import numpy as np

from kingbus.base.pb.command_pb2 import AheadReader
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import is_mariadb_domain_server_key
from kingbus.mysql.protocol.packet import PACKET_HEADER_BYTES
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.log.served_rows import (
    IndexedBatchMetadata,
    ReadableBinlog,
    ReadOnlyChannelState,
    decode_cached_gtid_set,
)
from kingbus.relay.replicas.dump.head_start import CLOCK_TOLERANCE_SECONDS
from kingbus.relay.state.ahead_readers import is_still_ahead, select_arrived_gtids

_ROWS_PER_READ: Final = 256


class Arrival(Enum):
    """What the relay has received under the GTIDs or the position by which a reader was ahead."""

    AWAITED = auto()
    SAME = auto()
    OTHER = auto()


class Written(NamedTuple):
    """When a transaction of `file` was written, by the source's clock."""

    file: FileRow
    time: int
    is_empty: bool = False


def is_newer_than_reader(record: AheadReader, written: Written) -> bool:
    """Return whether a transaction was written too late to be the one that the reader has."""
    if written.is_empty:
        # An operator has committed it to account for the reader's GTID, as MySQL's error advises.
        return False
    if not record.is_lost:
        return written.time >= record.newer_from
    if written.file.epoch != record.epoch:
        return written.time > record.newer_from + CLOCK_TOLERANCE_SECONDS
    # A timestamp is that of a statement's start, which may precede the refusal. But the source began this file after
    # its crash, whereas a transaction that was fetched back from a replica keeps its earlier time.
    return written.time >= (min(record.newer_from, written.file.start.created) if record.lacking else record.newer_from)


def find_named_file(state: ReadOnlyChannelState, name: str) -> FileRow | None:
    """Find a file by its served name, or by the one that connectors see."""
    return state.find_file_by_name(state.monotonic_file_names.served_name(name))


def is_past_closed_file(state: ReadOnlyChannelState, name: str, position: int) -> bool:
    file = find_named_file(state, name)
    return file is not None and file.closed and file.end_position < position


async def judge_arrival(log: ReadableBinlog, record: AheadReader) -> Arrival:
    """Judge what the relay has received since the refusal. Raises KingbusError if the log cannot be read."""
    if record.is_diverged:
        return Arrival.OTHER
    state = log.state
    if record.lacking:
        arrived, is_partial = select_arrived_gtids(record, state.executed), is_still_ahead(record, state.executed)
        if not arrived:
            return Arrival.AWAITED
        written = await find_transaction(log, arrived)
    else:
        file = find_named_file(state, record.file)
        if file is None or file.end_position < record.position:
            return Arrival.OTHER if file is not None and file.closed else Arrival.AWAITED
        written, is_partial = await _find_event_before(log, file, record.position), False
    # What lies in a gap or is purged has no time. Then it counts whether the source is known to have lost it.
    if record.is_lost if written is None else is_newer_than_reader(record, written):
        return Arrival.OTHER
    return Arrival.AWAITED if is_partial else Arrival.SAME


async def find_transaction(log: ReadableBinlog, gtids: GtidSet) -> Written | None:
    """Find the last stored transaction of `gtids`, or for MariaDB the first, because a replica there names only one."""
    state, wants_first = log.state, any(map(is_mariadb_domain_server_key, gtids.uuids()))

    def is_past(file: FileRow) -> bool:
        before = GtidSet.decode(state.previous_gtids(file))
        return before.overlaps(gtids) if wants_first else before.contains(gtids)

    file = next((each for each in reversed(state.files) if not is_past(each)), None)
    if file is None:
        return None
    found: IndexedBatchMetadata | None = None
    after, end, left = file.first_index - 1, min(file.last_index, state.visible.index), gtids
    while left and after < end and (rows := await log.read_rows(after, _ROWS_PER_READ, join_after=after)):
        for row in rows:
            if left.overlaps(own := decode_cached_gtid_set(row.batch_row.gtids)):
                found, left = row, GtidSet() if wants_first else left.subtract(own)
        after = rows[-1].index
    if found is None:
        return None
    batch = await log.read_outline(found)
    for packet in map(int, batch.transaction_packets if wants_first else batch.transaction_packets[::-1]):
        gtid = batch.last_gtid_before_packet(packet + 1)
        if gtid is not None and gtids.contains_gtid(*gtid):
            return Written(file, _read_timestamp(batch, packet), _is_empty_transaction(batch, packet))
    return None


async def _find_event_before(log: ReadableBinlog, file: FileRow, position: int) -> Written | None:
    row = await log.find_row(file, position - 1)
    if row is None:
        return None
    batch = await log.read_outline(row)
    starts = np.flatnonzero(batch.event_start_mask[: batch.find_packet_at_position(position) or row.batch_row.packets])
    return Written(file, _read_timestamp(batch, int(starts[-1])) if len(starts) else row.batch_row.last_time)


def _read_timestamp(batch: DecodedEventBatch, packet: int) -> int:
    # The timestamp opens the event, after the packet's header and OK byte.
    return int(batch.read_integers_at(batch.packet_offsets[packet : packet + 1] + PACKET_HEADER_BYTES + 1, 4)[0])


def _is_empty_transaction(batch: DecodedEventBatch, packet: int) -> bool:
    """Return whether only BEGIN and COMMIT follow the GTID event in `packet`."""
    following = [int(each) for each in batch.transaction_packets if each > packet]
    types = batch.event_types[packet + 1 : following[0] if following else None].tolist()
    return bool(types[:2] == [EventType.QUERY] * 2 and types[2:] in ([], [EventType.ROTATE], [EventType.STOP]))
