"""Converts an archived binlog file into the batches of events that are sent to replicas, just as if it were read from
the node's local log.

The file's bytes are wrapped in MySQL packets and passed to the same parser that handles a live source. Only a small
part of the file is in memory at a time. This module must not depend on where the bytes come from or who uses the
batches. For dumps that hold only outlines of the batches, the bodies of large events are read again.
"""

from bisect import bisect_right
from collections.abc import Awaitable, Callable, Hashable, Iterator
from functools import partial
from itertools import accumulate
from typing import Final

from kingbus.archive.errors import DamagedObjectError
from kingbus.archive.files.archived_file import ArchivedFile
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.artificial import build_fake_rotate_event, build_heartbeat_v2_event
from kingbus.mysql.binlog.errors import SourceStreamError
from kingbus.mysql.binlog.excerpts import LARGE_PACKET_BYTES, ByteSource
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import (
    BINLOG_FILE_MAGIC,
    EVENT_HEADER_BYTES,
    EVENT_SIZE_OFFSET,
    FIRST_EVENT_POSITION,
    BytesLike,
)
from kingbus.mysql.binlog.ingest import BinlogStreamParser, IngestedBatch, ResumePoint
from kingbus.mysql.binlog.mariadb_order import mariadb_position_at_end
from kingbus.relay.log.large_events import LargeEventMemory
from kingbus.relay.log.outlines import WHOLE_BATCH_BYTES_MAX, BatchOutline
from kingbus.relay.log.served_batch import (
    PACKET_HEADER_BYTES,
    PACKET_PAYLOAD_MAX,
    DecodedEventBatch,
    compute_event_end_offsets,
)
from kingbus.relay.log.served_rows import ARCHIVED_BATCH_INDEX_BASE, IndexedBatchMetadata
from kingbus.relay.state.batch_rows import build_batch_metadata_row
from kingbus.relay.state.contents import copy_protobuf_message

BATCH_NUMBER_INDEX_BITS: Final = 24
"""Archived binlog files have no Raft log indexes, so their batches of events get synthetic indexes.
This many low bits of such an index number the batches within one file, which allows sixteen million batches of a
megabyte.
"""
_PACKET_SEQUENCE_AFTER_FILE_HEADER: Final = 3
"""The MySQL packet sequence number that follows the first two packets of a binlog stream, which hold the ROTATE and
FORMAT_DESCRIPTION events.
"""


def first_synthetic_index(ordinal: int) -> int:
    """Return the index of the first batch of events in the archived binlog file numbered `ordinal`.
    Archived files have no Raft log indexes, so each gets a reserved range of artificial ones. A file's final batch
    always gets `last_synthetic_index`, even if it is the only batch.
    """
    return ARCHIVED_BATCH_INDEX_BASE + (ordinal << BATCH_NUMBER_INDEX_BITS)


def last_synthetic_index(ordinal: int) -> int:
    """Return the highest of the artificial Raft log indexes that are reserved for the archived binlog file numbered
    `ordinal`. The file's last batch of events gets this index.
    """
    return first_synthetic_index(ordinal + 1) - 1


def file_ordinal_for_index(index: int) -> int:
    """Return the sequence number of the archived binlog file whose reserved range of artificial Raft log indexes
    contains `index`.
    """
    return (index - ARCHIVED_BATCH_INDEX_BASE) >> BATCH_NUMBER_INDEX_BITS


def copy_with_synthetic_raft_indexes(row: FileRow) -> FileRow:
    """Copy an archived binlog file's metadata, replacing its first and last Raft log index by the range of artificial
    indexes under which the file is served. The whole reserved range is used, because the number of event batches is
    unknown.
    """
    served = copy_protobuf_message(row)
    served.first_index, served.last_index = (first_synthetic_index(row.ordinal), last_synthetic_index(row.ordinal))
    return served


def create_binlog_file_parser(row: FileRow, executed: GtidSet, *, gtid_mode: bool) -> BinlogStreamParser:
    """Create a parser that splits a binlog file, converted to MySQL packets by `BinlogFileToPacketConverter`, into
    batches of events. The parser adds the GTIDs of the file's transactions to `executed`.
    """
    # The relay has checked such a file already, when it knew whether a gap came before it.
    follows_place = not gtid_mode and row.served_name == f"e{row.epoch}-{row.name}"
    return BinlogStreamParser(
        ResumePoint(
            channel=0,
            epoch=row.epoch,
            session=0,
            by_position=False,
            file_name="",
            position=0,
            executed=executed,
            file_created=0,
            file_start=None,
            last_transaction=None,
            dump_position=0,
            gtid_mode=gtid_mode,
            follows_place=follows_place,
            may_repeat_gtids=follows_place,
            mariadb_position=mariadb_position_at_end(executed, row.fallen),
        ),
        first_rotate_has_crc=False,
    )


class ArchivedFileBatchParser:
    """Converts the bytes of an archived binlog file, passed to `feed`, into the batches of events that are sent to
    replicas. It does no I/O, so it may run in any thread.

    Each batch gets a synthetic index. Indexes rise from file to file, and a file's last batch gets the last index of
    the file's range. They differ from the Raft log indexes that the same events once had. With `source`, which
    reads the file's bytes again, large batches are returned as outlines.
    """

    def __init__(self, file: ArchivedFile, *, gtid_mode: bool = True, source: ByteSource | None = None) -> None:
        self._source = source
        self._offset = FIRST_EVENT_POSITION  # Where the next batch's events are in the file's bytes.
        self._file = file
        self._packets = BinlogFileToPacketConverter(file.row, f"{file.row.served_name} in the archive")
        self._count = 0
        self._held: DecodedEventBatch | None = None
        self._stream = create_binlog_file_parser(file.row, file.gtids_before.copy(), gtid_mode=gtid_mode)

    def feed(self, data: bytes) -> list[tuple[IndexedBatchMetadata, DecodedEventBatch]]:
        """Parse the next bytes of the archived binlog file, and return the batches of events that are now complete.
        Raises DamagedObjectError for invalid events.
        """
        try:
            for packets in self._packets.feed(data):
                self._stream.receive(packets)
            return self._assign_index_rows(self._stream.take(idle=False), is_last=False)
        except SourceStreamError as error:
            raise self._build_damaged_file_error(str(error)) from error

    def finish(self) -> list[tuple[IndexedBatchMetadata, DecodedEventBatch]]:
        """Return the last batches of events after the whole archived binlog file was passed to `feed`. Raises
        DamagedObjectError if the file is truncated.
        """
        try:
            if self._packets.ends_inside_event:
                raise self._build_damaged_file_error("the archived binlog file ends inside an event")
            self._stream.receive(self._packets.final_rotate_packet())
            rows = self._assign_index_rows(self._stream.take(idle=True), is_last=True)
        except SourceStreamError as error:
            raise self._build_damaged_file_error(str(error)) from error
        if not rows or rows[-1][0].batch_row.end_position + self._packets.remaining_gap_bytes != (
            self._file.row.end_position
        ):
            raise self._build_damaged_file_error(
                "the archived binlog file does not end at the position that its catalogue entry records"
            )
        return rows

    def _build_damaged_file_error(self, why: str) -> DamagedObjectError:
        return DamagedObjectError(f"{self._file.key}: {why}")

    def _decode_batch(self, ingested: IngestedBatch) -> DecodedEventBatch:
        batch = DecodedEventBatch.from_decoded_entry(ingested.packets, ingested.meta, memoryview(ingested.packets))
        if self._source is None:
            return batch
        offset, size = self._offset, len(batch.packets)
        self._offset += size - PACKET_HEADER_BYTES * batch.count - int(batch.event_start_mask.sum())
        if size <= WHOLE_BATCH_BYTES_MAX:
            return batch
        return BatchOutline(batch, ArchivedPackets(batch, self._source, offset))

    def _assign_index_rows(
        self, ingested: list[IngestedBatch], *, is_last: bool
    ) -> list[tuple[IndexedBatchMetadata, DecodedEventBatch]]:
        """Pair each batch of events from the archived file with an index row that holds the batch's synthetic index.

        The newest batch is held back until the next call, because it may be the file's last batch, which must get the
        last index of the file's range.
        """
        found: list[tuple[IndexedBatchMetadata, DecodedEventBatch]] = []
        batches = list(map(self._decode_batch, ingested))
        if self._held is not None:
            batches = [self._held, *batches]
        self._held = None if is_last or not batches else batches.pop()
        first, last = (first_synthetic_index(self._file.row.ordinal), last_synthetic_index(self._file.row.ordinal))
        for at, batch in enumerate(batches):
            index = first + self._count
            if is_last and at == len(batches) - 1:
                index = last
            assert index <= last
            self._count += 1
            row = build_batch_metadata_row(batch.batch_metadata, self._file.row.ordinal, len(batch.packets))
            found.append((IndexedBatchMetadata(index, row), batch))
        return found


class BinlogFileToPacketConverter:
    """Converts a binlog file into the MySQL packets that a source would send for it: a ROTATE event, the file's events,
    and a heartbeat wherever a range of positions was skipped.
    """

    def __init__(self, row: FileRow, shown: str) -> None:
        self._row = row
        self._shown = shown
        self._crc = bool(row.start.checksum_algorithm)
        self._gaps = [(gap.start, gap.end) for gap in row.gaps]
        self._unread = bytearray()
        self._position = -1  # The position is negative until the file's magic number has been read.
        self._sequence = 1
        # These counters track a large event: the bytes remaining in the event, and in the current
        # packet.
        self._event_left = 0
        self._packet_left = 0
        self._was_full = False

    @property
    def ends_inside_event(self) -> bool:
        """Whether the bytes fed so far end in the middle of an event."""
        return bool(self._unread) or bool(self._packet_left)

    @property
    def remaining_gap_bytes(self) -> int:
        """The total size in bytes of the position ranges that the source skipped in this binlog file and that the
        conversion has not passed yet. After the last event, this is the skipped range at the file's end.
        """
        return sum(end - start for start, end in self._gaps)

    def feed(self, data: bytes) -> Iterator[bytes]:
        """Add the next bytes of the file, and yield the resulting packets, which may be complete or partial."""
        unread = self._unread
        unread += data
        at = 0
        if self._position < 0:
            if unread[:FIRST_EVENT_POSITION] != BINLOG_FILE_MAGIC:
                raise self._build_damaged_file_error("is not a binlog file")
            at = self._position = FIRST_EVENT_POSITION
            yield self._wrap_event_in_packet(
                build_fake_rotate_event(self._row.name, FIRST_EVENT_POSITION, server_id=1, crc=False)
            )
        while True:
            while self._packet_left and at < len(unread):
                piece = bytes(unread[at : at + self._packet_left])
                at += len(piece)
                yield piece + self._count_sent_packet_bytes(len(piece))
            gathered: list[bytes] = []
            at = self._packetize_whole_events(at, gathered)
            yield b"".join(gathered)
            if not (self._packet_left and at < len(unread)):
                break
        del unread[:at]

    def final_rotate_packet(self) -> bytes:
        """Return an artificial ROTATE packet if the binlog file has only one event, and otherwise no bytes.

        Without it, the parser would keep waiting for a PREVIOUS_GTIDS event, which MySQL 5.6 does not write when GTIDs
        are off.
        """
        if self._sequence != _PACKET_SEQUENCE_AFTER_FILE_HEADER:
            return b""
        following = f"after {self._row.name}"
        return self._wrap_event_in_packet(
            build_fake_rotate_event(following, FIRST_EVENT_POSITION, server_id=1, crc=self._crc)
        )

    def _build_damaged_file_error(self, why: str) -> DamagedObjectError:
        return DamagedObjectError(f"{self._shown} {why}")

    def _packetize_whole_events(self, at: int, gathered: list[bytes]) -> int:
        """Append the packets of the events from offset `at` to `gathered`, and return the new offset. Stop at an event
        that is incomplete, or so large that it is passed on piece by piece.
        """
        unread = self._unread
        while not self._packet_left and len(unread) - at >= EVENT_HEADER_BYTES:
            size = int.from_bytes(unread[at + EVENT_SIZE_OFFSET : at + EVENT_SIZE_OFFSET + 4], "little")
            if size < EVENT_HEADER_BYTES:
                raise self._build_damaged_file_error(
                    f"has an event with the impossible size of {size} bytes at position {self._position}"
                )
            is_large = size > LARGE_PACKET_BYTES
            if not is_large and len(unread) - at < size:
                break
            if self._gaps and self._position == self._gaps[0][0]:
                self._position = self._gaps.pop(0)[1]
                beat = build_heartbeat_v2_event(self._row.name, self._position, server_id=1, crc=self._crc)
                gathered.append(self._wrap_event_in_packet(beat))
            self._position += size
            if is_large:
                self._event_left = size + 1
                gathered.append(self._begin_next_packet() + b"\0")
                self._packet_left -= 1
                break
            gathered.append(self._wrap_event_in_packet(unread[at : at + size]))
            at += size
        return at

    def _wrap_event_in_packet(self, event: bytes | bytearray) -> bytes:
        """Wrap an event in a single packet."""
        head = len(event) + 1 | (self._sequence & 0xFF) << 24
        self._sequence += 1
        return head.to_bytes(5, "little") + event

    def _begin_next_packet(self) -> bytes:
        """Start the next packet of a large event, and return that packet's header."""
        size = min(self._event_left, PACKET_PAYLOAD_MAX)
        self._event_left -= size
        self._packet_left = size
        self._was_full = size == PACKET_PAYLOAD_MAX
        self._sequence += 1
        return size.to_bytes(3, "little") + bytes(((self._sequence - 1) & 0xFF,))

    def _count_sent_packet_bytes(self, size: int) -> bytes:
        """Count `size` bytes of the current packet as sent, and return the next packet's header if one is due.

        A packet of full length is always followed by another packet, which may be empty.
        """
        self._packet_left -= size
        if self._packet_left:
            return b""
        return self._begin_next_packet() if self._was_full else b""


class ArchivedFileBytes:
    """An archived file as a `ByteSource`, whose chunks are cached in the node's memory for large events."""

    def __init__(
        self, file: ArchivedFile, fetch: Callable[[ArchivedFile, int], Awaitable[bytes]], memory: LargeEventMemory
    ) -> None:
        self._file = file
        self._fetch = fetch
        self._memory = memory
        sizes = map(file.uncompressed_chunk_size, range(len(file.stored_chunk_sizes)))
        self._starts = list(accumulate(sizes, initial=0))

    def _key(self, number: int) -> Hashable:
        return self._file.row.ordinal, self._file.object_key_of_chunk(number), *self._starts[number : number + 2]

    def keep_chunk(self, number: int, data: bytes) -> None:
        """Cache a chunk that has just been fetched, to save fetching it again."""
        self._memory.keep(self._key(number), data)

    async def read(self, start: int, stop: int) -> bytes:
        number = bisect_right(self._starts, start) - 1
        fetch, at = partial(self._fetch, self._file, number), self._starts[number]
        return await self._memory.copy(self._key(number), fetch, start - at, stop - at)


class ArchivedPackets:
    """The packets of a batch whose events begin at `offset` of `file`. A read must lie within one event's bytes."""

    def __init__(self, batch: DecodedEventBatch, file: ByteSource, offset: int) -> None:
        self._file = file
        self._packet_ends = batch.packet_offsets[1:]
        self._shifts = offset + compute_event_end_offsets(batch, batch.count) - self._packet_ends

    async def read(self, start: int, stop: int) -> BytesLike:
        shift = int(self._shifts[self._packet_ends.searchsorted(start, side="right")])
        return await self._file.read(start + shift, stop + shift)
