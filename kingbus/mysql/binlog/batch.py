"""Builds the metadata of a batch: consecutive MySQL packets of one binlog file that are stored together as one Raft log
entry.

Binlog positions are 64-bit and count from the start of the file. Packets are counted from the start of the batch.
"""

from dataclasses import dataclass, field

import numpy as np
from numpy.typing import NDArray

from kingbus.base.pb.command_pb2 import EventBatch, FileStart, GtidRun, LastTransaction


@dataclass(slots=True, kw_only=True)
class GtidRange:
    """A range of transactions with consecutive GTIDs. Anonymous transactions have an empty uuid."""

    uuid: bytes
    tag: str
    first: int
    last: int


@dataclass(slots=True, kw_only=True)
class CompletedBatchPrefix:
    """The size of the leading part of a batch of events that contains no unfinished transaction.
    Only this part may be shown to replicas.
    """

    packets: int = 0
    bytes: int = 0
    events: int = 0
    position: int = 0
    last_time: int = 0


@dataclass(slots=True)
class BatchBuilder:
    """Collects the metadata (positions, GTIDs, packet offsets) of the binlog events that will form the next Raft log
    entry. The events are contiguous both in the binlog file and in the receive buffer.
    """

    start_position: int
    gap_before: int = 0
    begins_in_transaction: bool = False
    begins_in_event: bool = False
    file_start: FileStart | None = None
    packets: int = 0
    bytes: int = 0
    events: int = 0
    first_time: int = 0
    last_time: int = 0
    started: int = 0
    """The number of transactions whose first event is in this batch of binlog events."""
    closed: int = 0
    """The number of transactions that both start and end in this batch of binlog events. This is one less than
    `started` if the last transaction continues in the next batch, and otherwise equal to `started`.
    """
    closes_transaction: bool = False
    last_transaction: LastTransaction | None = None
    visible: CompletedBatchPrefix = field(default_factory=CompletedBatchPrefix)
    runs: list[GtidRange] = field(default_factory=list)
    _packet_offsets: list[NDArray[np.uint32]] = field(default_factory=list)
    _transaction_first_packet_indexes: list[NDArray[np.uint32]] = field(default_factory=list)

    def add_packets(self, offsets: NDArray[np.int64], byte_count: int) -> None:
        """Add MySQL packets to this batch of binlog events. `offsets` are their start offsets from the batch's first
        byte, and `byte_count` is their total size.
        """
        self._packet_offsets.append(offsets.astype(np.uint32))
        self.packets += len(offsets)
        self.bytes += byte_count

    def add_event_times(self, first: int, last: int) -> None:
        self.first_time = self.first_time or first
        self.last_time = last or self.last_time

    def add_transactions(self, packets: NDArray[np.int64], runs: list[GtidRange]) -> None:
        """Record the transactions that start in this batch of binlog events. `packets` has the index of each
        transaction's first packet, and `runs` has their GTID ranges.
        """
        self._transaction_first_packet_indexes.append(packets.astype(np.uint32))
        self.started += len(packets)
        for run in runs:
            last = self.runs[-1] if self.runs else None
            if last is not None and (last.uuid, last.tag) == (run.uuid, run.tag) and last.last + 1 == run.first:
                last.last = run.last
            else:
                self.runs.append(run)

    def close_open_transaction(self) -> None:
        """Record that the transaction that was still unfinished ends within the packets now being added to this batch
        of binlog events.

        Call this before `add_transactions` for the same packets.
        """
        if self.started > self.closed:
            self.closed += 1
        else:
            self.closes_transaction = True

    def mark_transaction_boundary(self, *, packets: int, byte_count: int, events: int, position: int) -> None:
        """Record that the batch's first `packets` packets end at a transaction boundary, at binlog `position`. Replicas
        may be sent the events up to there.
        """
        self.visible.packets = packets
        self.visible.bytes = byte_count
        self.visible.events = events
        self.visible.position = position

    def unfinished_gtid_range(self) -> GtidRange:
        """Return the GTID of the last transaction in this batch of binlog events, as a range of one. Call this only if
        that transaction continues in the next batch.
        """
        last = self.runs[-1]
        return GtidRange(uuid=last.uuid, tag=last.tag, first=last.last, last=last.last)

    def completed_gtid_ranges(self) -> list[GtidRange]:
        """Return the GTID ranges of the transactions that both start and end in this batch of binlog events, leaving
        out a last transaction that is unfinished.
        """
        if self.started == self.closed:
            return self.runs
        last = self.runs[-1]
        if last.first == last.last:
            return self.runs[:-1]
        cut = GtidRange(uuid=last.uuid, tag=last.tag, first=last.first, last=last.last - 1)
        return [*self.runs[:-1], cut]

    def build_batch_metadata(self, *, visible_only: bool) -> EventBatch:
        """Build the metadata (positions, GTIDs, packet offsets) that is stored with this batch of binlog events in the
        Raft log. With `visible_only`, describe only the events up to the end of the last complete transaction. The
        caller fills in the file name, the id of the source connection and the end position.
        """
        packets = self.visible.packets if visible_only else self.packets
        starts = self.closed if visible_only else self.started
        runs = self.completed_gtid_ranges() if visible_only else self.runs
        return EventBatch(
            start_position=self.start_position,
            packet_offsets=_pack_arrays_as_uint32(self._packet_offsets, packets),
            gtid_runs=[GtidRun(uuid=run.uuid, tag=run.tag, first=run.first, last=run.last) for run in runs],
            transaction_packets=_pack_arrays_as_uint32(self._transaction_first_packet_indexes, starts),
            begins_in_transaction=self.begins_in_transaction,
            begins_in_event=self.begins_in_event,
            visible_packets=self.visible.packets,
            visible_position=self.visible.position if self.visible.packets else self.start_position,
            visible_transactions=self.closed,
            closes_transaction=self.closes_transaction,
            file_start=self.file_start,
            gap_before=self.gap_before,
            first_time=self.first_time,
            last_time=self.visible.last_time if visible_only else self.last_time,
            last_transaction=self.last_transaction,
        )


def _pack_arrays_as_uint32(parts: list[NDArray[np.uint32]], count: int) -> bytes:
    """Concatenate the arrays, and return the first `count` numbers as little-endian 32-bit words."""
    if not parts:
        return b""
    whole = parts[0] if len(parts) == 1 else np.concatenate(parts)
    return whole[:count].astype("<u4", copy=False).tobytes()
