"""Gives readers access to the MySQL packets, binlog events and transactions in one batch of events from the Raft log.

Offsets are computed with numpy and only on demand, so a batch that is only forwarded to a replica costs almost nothing.
Several readers share one immutable object. This module must not depend on readers, sockets or files.
"""

from bisect import bisect_left
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property
from typing import Final, NamedTuple

import numpy as np
import numpy.typing as npt

from kingbus.base.pb.command_pb2 import EventBatch
from kingbus.mysql.binlog.arrays import Int64Array
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.events import GTID_TIMESTAMP_BYTES, GTID_TIMESTAMP_OFFSET, GtidEvent
from kingbus.mysql.binlog.gtid import GtidSet, SkippedGtids
from kingbus.mysql.binlog.header import EVENT_TYPE_OFFSET, BytesLike
from kingbus.mysql.binlog.packet_layout import PACKET_EVENT_OFFSET
from kingbus.mysql.binlog.semi_sync import SEMI_SYNC_HEADER_BYTES, SEMI_SYNC_MAGIC
from kingbus.relay.state.batch_rows import GtidRange, gtid_set_from_ranges
from kingbus.relay.state.command import LENGTH_PREFIX_BYTES, decode_command

PACKET_HEADER_BYTES: Final = 4
PACKET_PAYLOAD_MAX: Final = 0xFFFFFF
_HAS_ORIGINAL_TIME: Final = 1 << (8 * GTID_TIMESTAMP_BYTES - 1)

PacketRangeToSendOrSkip = tuple[int, int, bool]
"""A range of MySQL packets within a batch of binlog events, as (first packet, packet after the last, send). `send` is
False if the range is skipped, for example because the replica already has those transactions.
"""


class TransactionReceiveTimes(NamedTuple):
    """Two arrays with an item for each transaction in a batch of binlog events: the time at which the relay received
    the transaction, and the `EventBatch.caught_up_time` that was stored with it.
    """

    received: Int64Array
    caught_up: Int64Array


class DecodedEventBatch:
    """A batch of consecutive binlog events from the Raft log, decoded for replicas, searches and other readers.
    `packets` holds the events as the raw MySQL packets in which the source sent them, each with its 4-byte header.
    """

    def __init__(self, data: bytes | memoryview) -> None:
        """Wrap the `data` of a Raft log entry that holds binlog events. The data is decoded on first use. If it has
        been decoded already, use `from_decoded_entry` instead.
        """
        self.data = data
        self.size = len(data) + int.from_bytes(data[:LENGTH_PREFIX_BYTES], "little")
        """The estimated bytes of memory that this batch of binlog events takes in the cache. Its metadata, which can be
        large at the start of a binlog file, counts twice: raw and parsed.
        """
        self._parts: tuple[EventBatch, memoryview] | None = None
        self.make_receipts: Callable[[], TransactionReceiveTimes] | None = None

    @classmethod
    def from_decoded_entry(cls, data: bytes | memoryview, meta: EventBatch, packets: memoryview) -> DecodedEventBatch:
        batch = cls(data)
        batch._parts = (meta, packets)
        return batch

    @classmethod
    def from_merged_entries(
        cls, meta: EventBatch, packets: bytes, receipts: Callable[[], TransactionReceiveTimes]
    ) -> DecodedEventBatch:
        """Create one batch of binlog events from the merged metadata and the concatenated MySQL packets of several Raft
        log entries. `receipts` returns the times at which its transactions were received.
        """
        batch = cls.from_decoded_entry(b"", meta, memoryview(packets))
        batch.size = len(packets) + len(meta.packet_offsets)
        batch.make_receipts = receipts
        return batch

    def _decode_entry_once(self) -> tuple[EventBatch, memoryview]:
        if self._parts is None:
            command, packets = decode_command(self.data)
            assert command.WhichOneof("kind") == "event_batch", "only batches have a row"
            self._parts = (command.event_batch, packets)
        return self._parts

    @cached_property
    def batch_metadata(self) -> EventBatch:
        return self._decode_entry_once()[0]

    @cached_property
    def packets(self) -> memoryview:
        return self._decode_entry_once()[1]

    @cached_property
    def packet_offsets(self) -> Int64Array:
        """The byte offset of each MySQL packet in `packets`, followed by the offset at which the last packet ends."""
        offsets = np.empty(self.count + 1, dtype=np.int64)
        offsets[:-1] = np.frombuffer(self.batch_metadata.packet_offsets, "<u4")
        offsets[-1] = len(self.packets)
        return offsets

    @cached_property
    def count(self) -> int:
        return len(self.batch_metadata.packet_offsets) // 4

    @cached_property
    def _continuation_mask(self) -> npt.NDArray[np.bool_]:
        """For each MySQL packet of the batch, whether it continues a large binlog event from the previous packet."""
        continues = np.empty(self.count, dtype=np.bool_)
        continues[0] = self.batch_metadata.begins_in_event
        lengths = np.diff(self.packet_offsets) - PACKET_HEADER_BYTES
        continues[1:] = lengths[:-1] == PACKET_PAYLOAD_MAX
        return continues

    async def read(self, start: int, stop: int) -> BytesLike:
        """Return a part of `packets`. This makes the batch a `ByteSource`."""
        return self.packets[start:stop]

    def event_continues_after(self, packet: int) -> bool:
        """Return whether the MySQL packet with index `packet` has the maximum size of 16 MiB, which means that its
        binlog event continues in the following packet.
        """
        length = int(self.packet_offsets[packet + 1] - self.packet_offsets[packet]) - PACKET_HEADER_BYTES
        return length == PACKET_PAYLOAD_MAX

    def find_next_event_packet(self, packet: int) -> int:
        """Return the index of the first MySQL packet after `packet` that begins a binlog event, or the batch's packet
        count if there is no such packet.
        """
        begins = np.flatnonzero(self.event_start_mask[packet + 1 :])
        return packet + 1 + int(begins[0]) if len(begins) else self.count

    @cached_property
    def event_start_mask(self) -> npt.NDArray[np.bool_]:
        """For each MySQL packet of the batch, whether it begins a binlog event instead of continuing a large event. In
        such a packet, the OK byte (0x00) precedes the event.
        """
        return ~self._continuation_mask

    @cached_property
    def _event_binlog_positions(self) -> Int64Array:
        """For each MySQL packet, the binlog position of the event that begins in it. The value is meaningless for a
        packet that continues a large event.

        The positions are computed backwards from the batch's end position, because the batch may begin in the middle of
        an event.
        """
        extract_leading_event_bytes = np.diff(self.packet_offsets) - PACKET_HEADER_BYTES - ~self._continuation_mask
        whole = np.cumsum(extract_leading_event_bytes[::-1])[::-1]
        end = self.batch_metadata.end_position
        if self.batch_metadata.ends_in_event:
            # The batch ends in the middle of a large event, and `end_position` is the start of that event. Add the
            # bytes of the event that are in this batch.
            begins = np.flatnonzero(~self._continuation_mask)
            end += int(whole[begins[-1]]) if len(begins) else 0
        return np.asarray(end - whole, dtype=np.int64)

    def get_packet_sequence_id(self, packet: int) -> int:
        """Return the MySQL protocol sequence id with which the packet at index `packet` is stored, or -1 if the batch's
        metadata does not record sequence ids.
        """
        if not self.batch_metadata.HasField("first_sequence"):
            return -1
        return (self.batch_metadata.first_sequence + packet) & 0xFF

    def _is_continuation_packet(self, packet: int) -> bool:
        """Return whether the MySQL packet at index `packet` continues a large binlog event. This is cheaper than
        `_continuation_mask`, which examines all packets of the batch.
        """
        if packet == 0:
            return self.batch_metadata.begins_in_event
        length = int(self.packet_offsets[packet] - self.packet_offsets[packet - 1]) - PACKET_HEADER_BYTES
        return length == PACKET_PAYLOAD_MAX

    def get_event_binlog_position(self, packet: int) -> int:
        """Return the binlog position of the event that begins in the batch's MySQL packet with index `packet`."""
        assert not self._continuation_mask[packet]
        return int(self._event_binlog_positions[packet])

    def get_event_binlog_positions(self, packets: Int64Array) -> Int64Array:
        """Return the binlog positions of the events that begin in these packets."""
        return self._event_binlog_positions[packets]

    @property
    def first_byte_position(self) -> int:
        """The offset in the binlog file of this batch's first byte, even if the batch begins in the middle of a large
        event.

        At least one event must begin in the batch, because otherwise the offset is unknown.
        """
        assert not self._continuation_mask.all()
        return int(self._event_binlog_positions[0])

    def find_packet_at_position(self, position: int) -> int | None:
        """Return the index of the MySQL packet in which the event at the binlog `position` begins, or None if no event
        of this batch begins there.
        """
        found = np.flatnonzero((self._event_binlog_positions == position) & ~self._continuation_mask)
        return int(found[0]) if len(found) else None

    def event(self, packet: int) -> memoryview:
        """Return the bytes of the binlog event in the MySQL packet with index `packet`. That packet must contain the
        whole event.
        """
        start, end = int(self.packet_offsets[packet]), int(self.packet_offsets[packet + 1])
        assert not self._is_continuation_packet(packet) and end - start < PACKET_PAYLOAD_MAX
        return self.packets[start + PACKET_HEADER_BYTES + 1 : end]

    def event_type(self, packet: int) -> int:
        """Return the type code of the binlog event that begins in the MySQL packet with index `packet`, or -1 if that
        packet continues a large event.
        """
        if self._is_continuation_packet(packet):
            return -1
        at = int(self.packet_offsets[packet]) + PACKET_HEADER_BYTES + 1 + EVENT_TYPE_OFFSET
        return self.packets[at]

    @cached_property
    def event_types(self) -> npt.NDArray[np.uint8]:
        """For each MySQL packet of the batch, the type code of the binlog event that begins in it.
        The value is meaningless for a packet that continues a large event.
        """
        places = np.minimum(
            self.packet_offsets[:-1] + PACKET_HEADER_BYTES + 1 + EVENT_TYPE_OFFSET, len(self.packets) - 1
        )
        return np.frombuffer(self.packets, np.uint8)[places]

    @cached_property
    def transaction_packets(self) -> Int64Array:
        """For each transaction in the batch, the number of the MySQL packet with which it begins."""
        return np.frombuffer(self.batch_metadata.transaction_packets, "<u4").astype(np.int64)

    @cached_property
    def transaction_receive_times(self) -> TransactionReceiveTimes:
        if self.make_receipts is not None:
            return self.make_receipts()
        count, meta = len(self.transaction_packets), self.batch_metadata
        return TransactionReceiveTimes(np.full(count, meta.received_time), np.full(count, meta.caught_up_time))

    def read_integers_at(self, places: Int64Array, size: int) -> Int64Array:
        """Read a little-endian integer of `size` bytes (at most seven) at each byte offset in `places` within this
        batch's MySQL packets, and return the integers as an array.
        """
        data = np.frombuffer(self.packets, np.uint8)
        found = data.take(places, mode="clip").astype(np.int64)
        for byte in range(1, size):
            found |= data.take(places + byte, mode="clip").astype(np.int64) << (8 * byte)
        return found

    def read_commit_times(self, firsts: Int64Array) -> tuple[Int64Array, Int64Array]:
        """Return when the transactions that begin in the packets `firsts` were committed here, and at their origin.

        A time is in microseconds, or 0 if the log does not say. A replica of MySQL 5.7 logs 0 for the origin.
        """
        types, at = self.event_types[firsts], self.packet_offsets[firsts] + PACKET_EVENT_OFFSET + GTID_TIMESTAMP_OFFSET
        # The event of 5.7 ends where the times would begin, and its checksum is shorter than one of them.
        has_time = at + GTID_TIMESTAMP_BYTES <= self.packet_offsets[firsts + 1]
        has_time &= (types == EventType.GTID) | (types == EventType.ANONYMOUS_GTID)
        first = np.where(has_time, self.read_integers_at(at, GTID_TIMESTAMP_BYTES), 0)
        here, original = first & (_HAS_ORIGINAL_TIME - 1), first
        if (has_original := first >= _HAS_ORIGINAL_TIME).any():
            second = self.read_integers_at(at + GTID_TIMESTAMP_BYTES, GTID_TIMESTAMP_BYTES)
            original = np.where(has_original, second, first)
        for number in np.flatnonzero(types == EventType.GTID_TAGGED).tolist():
            # The decoder stops at the field after the transaction's length, so it never reaches a checksum.
            with suppress(MalformedEventError):
                gtid = GtidEvent.decode(self.event(int(firsts[number])), crc_bytes=0)
                here[number], original[number] = gtid.immediate_commit_microseconds, gtid.original_commit_microseconds
        return here, original

    def count_transactions_before(self, position: int) -> int:
        """Count the transactions that begin in this batch before the binlog position `position`."""
        return int(self._event_binlog_positions[self.transaction_packets].searchsorted(position))

    def last_gtid_before_packet(self, packet: int) -> tuple[bytes, str, int] | None:
        """Return the GTID, as (UUID, tag, number), of the last transaction in this batch that begins before the MySQL
        packet with index `packet`, or None if there is none.
        """
        return self.last_transaction if packet == self.count else self._find_last_gtid_before_packet(packet)

    @cached_property
    def last_transaction(self) -> tuple[bytes, str, int] | None:
        """The GTID, as (UUID, tag, number), of the last transaction that begins in this batch of binlog events, or
        None. It is cached because every replica's stream needs it.
        """
        return self._find_last_gtid_before_packet(self.count)

    def _find_last_gtid_before_packet(self, packet: int) -> tuple[bytes, str, int] | None:
        left = bisect_left(self.transaction_packets.data, packet)
        if not left:
            return None
        for run in self.batch_metadata.gtid_runs:
            count = run.last - run.first + 1
            if left <= count:
                return run.uuid, run.tag, run.first + left - 1
            left -= count
        raise AssertionError("each transaction has a GTID run")

    def list_gtid_ranges_before(self, packet: int) -> list[GtidRange]:
        """List the GTIDs of this batch's transactions that begin before packet number `packet`, in binlog order, as
        ranges of consecutive numbers (UUID, tag, first, last). Anonymous transactions are omitted.
        """
        runs, left = [], int(np.searchsorted(self.transaction_packets, packet))
        for run in self.batch_metadata.gtid_runs:
            count = min(left, run.last - run.first + 1)
            if count and run.uuid:
                runs.append((run.uuid, run.tag, run.first, run.first + count - 1))
            left -= count
        return runs

    def gtids_before(self, packet: int) -> GtidSet:
        """Return the GTID set of this batch's transactions that begin before the MySQL packet with index `packet`."""
        return gtid_set_from_ranges(self.list_gtid_ranges_before(packet))

    def split_into_send_and_skip_ranges(
        self, first: int, last: int, excluded: SkippedGtids, *, skipping: bool
    ) -> list[PacketRangeToSendOrSkip]:
        """Split the MySQL packets `first` to `last` - 1 into ranges to send to a replica and ranges to skip, because
        their transactions' GTIDs are in `excluded`.

        `skipping` says whether the transaction already in progress at `first` is being skipped. Packets between two
        transactions belong to the earlier transaction. Adjacent ranges of the same kind are merged.
        """
        starts = self.transaction_packets
        spans: list[PacketRangeToSendOrSkip] = []

        def put(start: int, end: int, *, send: bool) -> None:
            assert end <= last
            start = max(start, first)
            if start >= end:
                return
            if spans and spans[-1][2] == send:
                spans[-1] = (spans[-1][0], end, send)
            else:
                spans.append((start, end, send))

        bounds = [*np.minimum(starts, last).tolist(), last]
        put(first, bounds[int(np.searchsorted(starts, first))], send=not skipping)
        begun = 0
        for run in self.batch_metadata.gtid_runs:
            end = begun + run.last - run.first + 1
            if not run.uuid or not excluded.overlaps_range(run.uuid, run.tag, run.first, run.last):
                put(bounds[begun], bounds[end], send=True)
            else:
                for at in range(begun, end):
                    known = excluded.contains_gtid(run.uuid, run.tag, run.first + at - begun)
                    put(bounds[at], bounds[at + 1], send=not known)
            begun = end
        return spans


def extract_leading_event_bytes(
    batch: DecodedEventBatch, packets: int, *, only: npt.NDArray[np.bool_] | None = None
) -> bytes:
    """Return the binlog events in the batch's first `packets` MySQL packets as they appear in a binlog file, without
    packet headers.

    `only` is an optional boolean mask of the packets to include.
    """
    return bytes(extract_event_bytes(batch, slice(0, packets), only=only))


def extract_event_bytes(
    batch: DecodedEventBatch, packets: slice, *, only: npt.NDArray[np.bool_] | None = None
) -> memoryview:
    """Return the binlog events in a slice of the batch's MySQL packets, without packet headers.
    `only` is an optional boolean mask of the packets to include.
    """
    offsets = batch.packet_offsets[packets.start : packets.stop + 1]
    raw = np.frombuffer(batch.packets, np.uint8)[offsets[0] : offsets[-1]]
    keep = np.ones(len(raw), np.bool_) if only is None else only.repeat(np.diff(offsets))
    starts = offsets[:-1] - offsets[0]
    for at in range(PACKET_HEADER_BYTES):
        keep[starts + at] = False
    keep[starts[batch.event_start_mask[packets]] + PACKET_HEADER_BYTES] = False
    return raw[keep].data


def compute_event_end_offsets(batch: DecodedEventBatch, packets: int) -> Int64Array:
    """For each of the batch's first `packets` MySQL packets, return the running total of binlog event bytes up to the
    end of that packet, not counting packet headers.
    """
    sizes = np.diff(batch.packet_offsets[: packets + 1]) - PACKET_HEADER_BYTES - batch.event_start_mask[:packets]
    return np.asarray(sizes.cumsum(), np.int64)


def add_semi_sync_headers(
    packets: bytearray | memoryview, bounds: Int64Array, sequence: int, *, ask: bool
) -> npt.NDArray[np.uint8]:
    """Copy MySQL packets for a semi-sync replica, adding the two-byte semi-sync header to each binlog event and
    assigning sequence ids from `sequence` on.

    `bounds` has the offset of each packet and the end of the last. With `ask`, the last event requests an
    acknowledgement. Each packet must hold one whole event, with room for the two extra bytes.
    """
    offsets, count = bounds - bounds[0], len(bounds) - 1
    starts = offsets[:-1] + SEMI_SYNC_HEADER_BYTES * np.arange(count)
    marks = starts + PACKET_HEADER_BYTES + 1
    out = np.empty(int(offsets[-1]) + SEMI_SYNC_HEADER_BYTES * count, dtype=np.uint8)
    stored = np.ones(len(out), dtype=np.bool_)
    stored[marks] = stored[marks + 1] = False
    out[stored] = np.frombuffer(packets, np.uint8)[bounds[0] : bounds[-1]]
    out[marks], out[marks + 1] = SEMI_SYNC_MAGIC, 0
    out[marks[-1] + 1] = ask
    lengths = np.diff(offsets) - PACKET_HEADER_BYTES + SEMI_SYNC_HEADER_BYTES
    for place in range(3):
        out[starts + place] = (lengths >> (8 * place)) & 0xFF
    out[starts + 3] = (sequence + np.arange(count)) & 0xFF
    return out


def renumber_packets(batch: DecodedEventBatch, first: int, last: int, sequence: int) -> npt.NDArray[np.uint8]:
    """Copy the batch's MySQL packets `first` to `last` - 1, and give them consecutive protocol sequence ids from
    `sequence` on, as the replica's connection expects.
    """
    offsets = batch.packet_offsets
    start, end = int(offsets[first]), int(offsets[last])
    scratch = np.frombuffer(batch.packets[start:end], np.uint8).copy()
    scratch[offsets[first:last] - (start - 3)] = (sequence + np.arange(last - first)) & 0xFF
    return scratch
