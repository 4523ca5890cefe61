"""Records where the MySQL packets of a span (a group of small Raft log entries that is read at once) lie, both on disk
and in the merged batch of events.

With this layout a reader fetches only the packets, and need not parse each entry. This module does no I/O.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Self

import numpy as np
import zstandard
from google.protobuf.message import DecodeError

from kingbus.base.crc import crc32
from kingbus.base.pb.command_pb2 import Command, EventBatch
from kingbus.base.pb.record_pb2 import SpanLayout
from kingbus.mysql.binlog.arrays import Int64Array
from kingbus.raft.types import Entry
from kingbus.relay.log.served_batch import DecodedEventBatch, TransactionReceiveTimes
from kingbus.relay.state.command import LENGTH_PREFIX_BYTES

LAYOUT_BYTES_MAX: Final = 16 << 20
"""The maximum decompressed size of a `SpanPacketLayout`, the stored record of where a group of Raft log entries lies on
disk. A larger record counts as damaged; even a group of tiny transactions needs far less.
"""

_INDEX, _LENGTH, _PLACE, _TRANSACTIONS, _RECEIVED, _CAUGHT_UP = _COLUMNS = range(6)


@dataclass(frozen=True, slots=True, kw_only=True)
class SpanPacketLayout:
    """Records where on disk the MySQL packets of a group of small Raft log entries lie, so that a binlog reader can
    fetch them all at once.

    `merged_batch_metadata` describes the merged batch of events, and `crc` is the CRC32 of its packets. `entries` is a
    two-dimensional array with one column per log entry, and one row for each property in `_COLUMNS`, such as index and
    length.
    """

    merged_batch_metadata: EventBatch
    entries: Int64Array
    crc: int

    @classmethod
    def from_log_entries(cls, entries: Sequence[Entry], places: Sequence[int]) -> tuple[Self, bytes]:
        """Merge consecutive small Raft log entries with binlog events, and return a record of their locations on disk
        together with their concatenated MySQL packets.

        `places` has the file offset at which each entry's data ends.
        """
        datas = [entry.data for entry in entries]
        heads = np.frombuffer(b"".join([data[:LENGTH_PREFIX_BYTES] for data in datas]), "<u4")
        parts = list(zip(datas, (heads + LENGTH_PREFIX_BYTES).tolist(), strict=True))
        commands = map(Command.FromString, [data[LENGTH_PREFIX_BYTES:end] for data, end in parts])
        metas = [command.event_batch for command in commands]
        tails = [data[end:] for data, end in parts]
        lengths = list(map(len, tails))
        columns = (
            [entry.index for entry in entries],
            lengths,
            places,
            [meta.visible_transactions for meta in metas],
            [meta.received_time for meta in metas],
            [meta.caught_up_time for meta in metas],
        )
        packets = b"".join(tails)
        meta = _merge_batch_metadata(metas, lengths)
        return cls(merged_batch_metadata=meta, entries=np.array(columns, np.int64), crc=crc32(packets)), packets

    def concatenate_layout(self, other: Self, packets: bytes) -> SpanPacketLayout:
        """Return a record of disk locations that covers this group of Raft log entries followed by the group `other`.
        `packets` are the MySQL packets of `other`, needed to extend the checksum.
        """
        return SpanPacketLayout(
            merged_batch_metadata=_merge_batch_metadata(
                [self.merged_batch_metadata, other.merged_batch_metadata],
                [int(self.packet_bytes_per_entry.sum()), len(packets)],
            ),
            entries=np.concatenate((self.entries, other.entries), axis=1),
            crc=crc32(packets, self.crc),
        )

    @property
    def entry_indexes(self) -> Int64Array:
        return self._get_column(_INDEX)

    @property
    def packet_bytes_per_entry(self) -> Int64Array:
        """The total size in bytes of the MySQL packets in each of the merged Raft log entries."""
        return self._get_column(_LENGTH)

    @property
    def entry_end_offsets(self) -> Int64Array:
        return self._get_column(_PLACE)

    def _get_column(self, number: int) -> Int64Array:
        return np.asarray(self.entries[number])

    def build_merged_batch(self, packets: bytes) -> DecodedEventBatch:
        """Build one batch of binlog events from the concatenated packets of the merged Raft log entries.

        Each transaction keeps the time at which its entry was received.
        """
        return DecodedEventBatch.from_merged_entries(self.merged_batch_metadata, packets, self._build_receive_times)

    def _build_receive_times(self) -> TransactionReceiveTimes:
        counts = self._get_column(_TRANSACTIONS)
        return TransactionReceiveTimes(
            received=self._get_column(_RECEIVED).repeat(counts), caught_up=self._get_column(_CAUGHT_UP).repeat(counts)
        )

    def encode(self) -> bytes:
        """Serialize and compress this record of where a group of Raft log entries lies on disk.
        Each number is stored as the difference from the previous number, which compresses to a tenth.
        """
        stored = SpanLayout(meta=self.merged_batch_metadata, crc=self.crc)
        stored.entries = _delta_encode(self.entries, "<i8")
        stored.meta.packet_offsets = _delta_encode(
            _decode_uint32_array(self.merged_batch_metadata.packet_offsets), "<u4"
        )
        starts = _decode_uint32_array(self.merged_batch_metadata.transaction_packets)
        stored.meta.transaction_packets = _delta_encode(starts, "<u4")
        compressor = zstandard.ZstdCompressor(level=1, write_checksum=True)
        return compressor.compress(stored.SerializeToString())

    @classmethod
    def decode(cls, data: bytes) -> Self | None:
        """Decode a record of where a group of Raft log entries lies on disk from the bytes that `encode` produced, or
        return None if they are damaged.
        """
        try:
            if zstandard.frame_content_size(data) > LAYOUT_BYTES_MAX:
                return None
            stored = SpanLayout.FromString(zstandard.ZstdDecompressor().decompress(data))
            entries = np.frombuffer(stored.entries, "<i8").reshape(len(_COLUMNS), -1)
        except zstandard.ZstdError, DecodeError, ValueError:
            return None
        meta = stored.meta
        meta.packet_offsets = _delta_decode(meta.packet_offsets)
        meta.transaction_packets = _delta_decode(meta.transaction_packets)
        return cls(merged_batch_metadata=meta, entries=entries.cumsum(axis=1), crc=stored.crc)


def _merge_batch_metadata(metas: Sequence[EventBatch], lengths: Sequence[int]) -> EventBatch:
    """Merge the metadata of consecutive batches of binlog events into the metadata of one batch, filling in only the
    fields that readers use. `lengths` has the size in bytes of each batch's packets.
    """
    first, last = metas[0], metas[-1]
    packets = [meta.visible_packets for meta in metas]
    starts = _rebase_offsets([meta.transaction_packets for meta in metas], packets)
    whole = EventBatch(
        start_position=first.start_position,
        end_position=last.end_position,
        visible_position=last.end_position,
        packet_offsets=_rebase_offsets([meta.packet_offsets for meta in metas], lengths),
        transaction_packets=starts,
        visible_packets=sum(packets),
        visible_transactions=len(starts) // 4,
        first_time=first.first_time,
        last_time=last.last_time,
        received_time=last.received_time,
        caught_up_time=last.caught_up_time,
    )
    _merge_gtid_ranges(whole, metas)
    return whole


def _merge_gtid_ranges(whole: EventBatch, metas: Sequence[EventBatch]) -> None:
    """Add the GTID ranges of all the event batches `metas` to the merged batch `whole`, in binlog order, joining ranges
    with consecutive numbers.
    """
    runs = [(run.uuid, run.tag, run.first, run.last) for meta in metas for run in meta.gtid_runs[:]]
    uuid, tag, first, last = runs[0]
    for next_uuid, next_tag, next_first, next_last in runs[1:]:
        # Extend the current GTID range if the next range continues it. Anonymous transactions have no numbers to
        # compare, so they are only counted.
        if next_uuid == uuid and next_tag == tag and (next_first == last + 1 or not uuid):
            last += next_last - next_first + 1
        else:
            whole.gtid_runs.add(uuid=uuid, tag=tag, first=first, last=last)
            uuid, tag, first, last = next_uuid, next_tag, next_first, next_last
    whole.gtid_runs.add(uuid=uuid, tag=tag, first=first, last=last)


def _rebase_offsets(parts: Sequence[bytes], sizes: Sequence[int]) -> bytes:
    """Concatenate arrays of 32-bit offsets into consecutive blocks of data, adding to each offset the total size of the
    preceding blocks. `parts` has one encoded array per block, and `sizes` has the blocks' sizes.
    """
    before = np.cumsum(sizes) - sizes
    counts = np.fromiter(map(len, parts), np.int64, len(parts)) // 4
    return bytes((_decode_uint32_array(b"".join(parts)) + before.repeat(counts)).astype("<u4").data)


def _decode_uint32_array(encoded: bytes) -> Int64Array:
    return np.frombuffer(encoded, "<u4").astype(np.int64)


def _delta_encode(numbers: Int64Array, form: str) -> bytes:
    return np.diff(numbers, prepend=0).astype(form).tobytes()


def _delta_decode(differences: bytes) -> bytes:
    return np.frombuffer(differences, "<u4").cumsum(dtype="<u4").tobytes()
