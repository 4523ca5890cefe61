"""Groups the parsed packets from the source into batches, each of which becomes one Raft log entry."""

from dataclasses import dataclass

from kingbus.base.pb.command_pb2 import EventBatch, SourceSkip
from kingbus.mysql.binlog.batch import BatchBuilder
from kingbus.mysql.binlog.errors import MalformedStreamError
from kingbus.mysql.binlog.stream_state import SharedStreamParserState


@dataclass(slots=True, kw_only=True)
class IngestedBatch:
    """Consecutive binlog events from the source that are ready to be stored as one Raft log entry: the raw MySQL
    packets and their metadata.
    """

    meta: EventBatch
    packets: bytes
    events: int


class EventBatchAssembler:
    """Groups the parsed MySQL packets from the source into batches, each of which becomes one Raft log entry.

    The parsers add packets to `builder`, and finished batches wait in `ready` until they are collected.
    """

    def __init__(self, state: SharedStreamParserState) -> None:
        self._state = state
        self._batch_sequence = 0
        self.builder = BatchBuilder(0)
        self.ready: list[IngestedBatch] = []
        self.last_event_time = 0

    def begin_batch_if_empty(self) -> None:
        """Start a new batch of events (the next Raft log entry) at the current binlog position, unless the current
        batch already has packets.
        """
        state = self._state
        if self.builder.packets:
            return
        assert state.cursor >= state.batched_end
        self.builder = BatchBuilder(
            state.cursor,
            gap_before=state.cursor - state.batched_end,
            begins_in_transaction=state.transactions.open is not None,
            begins_in_event=state.large is not None,
        )

    def mark_transaction_boundary(self) -> None:
        """Record that no transaction is open at the current stream position, so that replicas may read up to there."""
        builder = self.builder
        builder.mark_transaction_boundary(
            packets=builder.packets, byte_count=builder.bytes, events=builder.events, position=self._state.cursor
        )
        builder.visible.last_time = builder.last_time

    def discard_packet(self, stop: int) -> None:
        """Discard the packet that ends at buffer offset `stop`, such as a heartbeat. The packets before it are first
        emitted as a batch, because the packets of one Raft log entry must be contiguous.
        """
        if self.builder.packets:
            self.emit_all_packets()
        self._state.buffer.base = stop

    def emit_complete_transactions(self) -> None:
        """Emit the buffered events up to the end of the last complete transaction as a batch (one Raft log entry). The
        parser is rewound to that point, so the packets of the unfinished transaction are scanned again.
        """
        state = self._state
        builder, visible = self.builder, self.builder.visible
        if not visible.packets or state.expects_previous_gtids:
            return
        if visible.packets == builder.packets:
            self.emit_all_packets()
            return
        meta = builder.build_batch_metadata(visible_only=True)
        meta.end_position = visible.position
        state.sequence = (state.sequence - builder.packets + visible.packets) & 0xFF
        state.cursor = visible.position
        state.transactions.open = None
        state.large = None
        self._emit_batch(meta, byte_count=visible.bytes, events=visible.events)

    def emit_all_packets(self) -> None:
        """Emit all packets parsed so far as one batch of binlog events (one Raft log entry), even if the last
        transaction is unfinished.
        """
        state = self._state
        builder = self.builder
        if state.expects_previous_gtids:
            raise MalformedStreamError(f"{state.file} has an invalid PREVIOUS_GTIDS event")
        meta = builder.build_batch_metadata(visible_only=False)
        meta.end_position = state.cursor
        meta.ends_in_transaction = state.transactions.open is not None
        meta.ends_in_event = state.large is not None
        self._emit_batch(meta, byte_count=builder.bytes, events=builder.events)

    def _emit_batch(self, meta: EventBatch, *, byte_count: int, events: int) -> None:
        state = self._state
        builder, buffer = self.builder, state.buffer
        if state.transactions.count(builder, goes_on=meta.ends_in_transaction, place=state.describe_position()):
            meta.falls = True
        self.stamp_batch_metadata(meta)
        self._store_first_packet_number(meta)
        packets = bytes(buffer.view[buffer.base : buffer.base + byte_count])
        self.builder = BatchBuilder(0)
        buffer.base += byte_count
        self.ready.append(IngestedBatch(meta=meta, packets=packets, events=events))

    def stamp_batch_metadata(self, meta: EventBatch) -> None:
        """Complete the metadata of a batch of binlog events.

        The metadata gets the replication channel, the id of the current source connection, the batch's sequence number
        within that connection, and the binlog file name.
        """
        state = self._state
        meta.channel = state.resume.channel
        meta.session = state.resume.session
        meta.sequence = self._batch_sequence
        meta.epoch = state.resume.epoch
        meta.file_name = state.file
        self._batch_sequence += 1
        state.batched_end = meta.end_position
        self.last_event_time = meta.last_time or self.last_event_time

    def build_skipped_range_entry(self) -> SourceSkip:
        """Build the Raft log entry that records a range of the binlog file that the source did not send, because the
        relay already has those transactions. All received packets must have been emitted first.
        """
        state = self._state
        assert not self.builder.packets and not self.ready
        skip = SourceSkip(
            channel=state.resume.channel,
            session=state.resume.session,
            sequence=self._batch_sequence,
            epoch=state.resume.epoch,
            file_name=state.file,
            start_position=state.batched_end,
            end_position=state.cursor,
        )
        self._batch_sequence += 1
        state.batched_end = state.cursor
        return skip

    def _store_first_packet_number(self, meta: EventBatch) -> None:
        """Store the MySQL sequence number of the batch's first packet in `meta`, if the batch's packets are numbered
        consecutively.

        Each number was checked when its packet arrived, and a discarded packet ends the batch. Comparing the first and
        the last number therefore shows whether a number is missing.
        """
        state = self._state
        if not state.is_numbered:
            return
        data, base, offsets = state.buffer.data, state.buffer.base, meta.packet_offsets
        first = data[base + 3]
        last = data[base + int.from_bytes(offsets[-4:], "little") + 3]
        if (last - first) & 0xFF == (len(offsets) // 4 - 1) & 0xFF:
            meta.first_sequence = first
