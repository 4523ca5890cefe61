"""Builds the metadata (`BatchRow`) that a node stores in RocksDB for each batch of binlog events: file, positions and
GTIDs.

This module must not depend on the relay state, because the metadata depends only on the batch and its binlog file.
"""

from collections.abc import Iterable
from typing import TypeAlias

from kingbus.base.pb.command_pb2 import EventBatch, GtidRun
from kingbus.base.pb.record_pb2 import BatchRow
from kingbus.mysql.binlog.gtid import GtidSet

GtidRange: TypeAlias = tuple[bytes, str, int, int]
"""A range of consecutive GTIDs: server UUID, tag, first and last number. The UUID is empty for anonymous
transactions.
"""


def build_batch_metadata_row(meta: EventBatch, file: int, packet_bytes: int) -> BatchRow:
    """Build the metadata that is stored in RocksDB for a batch of binlog events: positions, GTIDs and size. `file` is
    the sequence number (ordinal) of the batch's binlog file.
    """
    runs = [(run.uuid, run.tag, run.first, run.last) for run in meta.gtid_runs]
    packets = len(meta.packet_offsets) // 4
    return BatchRow(
        file=file,
        start_position=meta.start_position,
        end_position=meta.end_position,
        packets=packets,
        gtids=gtid_set_from_ranges(runs).encode(),
        begins_in_transaction=meta.begins_in_transaction,
        begins_in_event=meta.begins_in_event,
        gap_before=meta.gap_before,
        bytes=packet_bytes,
        first_transaction=_find_first_transaction_packet(meta, packets),
    )


def gtid_set_from_ranges(runs: Iterable[GtidRange]) -> GtidSet:
    gtids = GtidSet()
    for uuid, tag, first, last in runs:
        if uuid:
            gtids.add(uuid, tag, first, last)
    return gtids


def _find_first_transaction_packet(meta: EventBatch, packets: int) -> int:
    if not meta.transaction_packets:
        return packets
    return int.from_bytes(meta.transaction_packets[:4], "little")


def add_sendfile_fields(row: BatchRow, meta: EventBatch) -> None:
    """Add to the RocksDB metadata of a batch of binlog events its first packet sequence number, last timestamp and last
    GTID. With these fields the batch can be sent to a replica straight from disk, without being parsed.
    """
    row.first_sequence = meta.first_sequence & 0xFF
    row.last_time = meta.last_time
    if meta.gtid_runs:
        run = meta.gtid_runs[-1]
        row.last_gtid.CopyFrom(GtidRun(uuid=run.uuid, tag=run.tag, first=run.last, last=run.last))


def clear_sendfile_fields(row: BatchRow) -> None:
    """Remove from an event batch's metadata the fields that `add_sendfile_fields` added. A batch of which replicas get
    only a part cannot be sent straight from disk.
    """
    row.ClearField("first_sequence")
    row.ClearField("last_time")
    row.ClearField("last_gtid")
