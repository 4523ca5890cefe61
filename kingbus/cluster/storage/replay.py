"""Reads the records of a Raft log segment file, either by scanning the whole file or by reading consecutive entries at
a known offset.

A scan accepts records as long as their checksums, their link to the previous record, and the order of indexes and terms
are valid. So it stops at the end of the log or at corruption. `examine_tail_after_valid_records` tells the two apart:
if a later record says that the file was synced beyond that offset, data was lost.
"""

import struct
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from google.protobuf.message import DecodeError

from kingbus.base.crc import crc32
from kingbus.cluster.storage.at_rest import (
    LENGTH_PREFIX_BYTES,
    RECORD_FLAG_ENCRYPTED,
    SUPPORTED_ENCODING_FLAGS_MASK,
    LogEncryptionKeyring,
    decode_record_body,
    read_original_length,
)
from kingbus.cluster.storage.block import BlockEntryRange, DecodedEntryBlock, decode_entry_block, read_block_entry_count
from kingbus.cluster.storage.errors import CorruptRecordError
from kingbus.cluster.storage.files import FileSystem
from kingbus.cluster.storage.record import (
    CRC_BYTES,
    ENTRY_RECORD_KIND,
    ENTRY_TYPES_BY_NUMBER,
    HARD_STATE_RECORD_KIND,
    HARD_STATE_STRUCT,
    RECORD_BODY_BYTES_MAX,
    RECORD_HEADER_BYTES,
    RECORD_HEADER_STRUCT,
    SYNC_MARK_RECORD_BYTES,
    SYNC_MARK_RECORD_KIND,
    SYNC_MARK_STRUCT,
    LogStart,
    RecordKind,
    SyncMarkRecord,
    decode_control_record,
)
from kingbus.cluster.storage.segment import EntryRunLocation, SegmentHeader, SegmentOffsetIndex
from kingbus.raft.types import Entry, HardState, encoded_size

SCAN_READ_BYTES = 1 << 20
"""The size in bytes of each read while a Raft log segment file is scanned: large enough to be fast, and small compared
with a node's memory.
"""
ENTRY_READ_CHUNK_BYTES = 64 << 10
"""Raft log entries are read from a segment file in chunks of this many bytes. The size matches the segment's index,
which stores one entry offset for about every 64 KiB.
"""
_ZEROS = bytes(SCAN_READ_BYTES + SYNC_MARK_RECORD_BYTES)


class SegmentScanner:
    """Scans the records of one Raft log segment file, up to the first invalid record.

    Call `run()`, or iterate over `steps()`. Afterwards `index`, `hard_state` and `log_start` reflect all valid records.
    `end` is the offset after the last valid record, and `previous` is that record's CRC. `fault` says why the next
    record is invalid, and is "" if zeros follow or the file ends. `closed` says that the file's footer was found, and
    `synced` is the highest offset that the file records as synced to disk.

    Records are verified by the checksums of their stored bytes. With `keys`, their data is also decrypted and
    decompressed; `unopened` counts the entries whose key is unknown.
    """

    def __init__(
        self, files: FileSystem, fd: int, header: SegmentHeader, *, keys: LogEncryptionKeyring | None = None
    ) -> None:
        self._files = files
        self._fd = fd
        self._header = header
        self._size = files.size(fd)
        self.index = SegmentOffsetIndex(header.first_index)
        self._state = (0, 0, 0)
        self.log_start = LogStart()
        # The file offset just after the segment's first hard state record (Raft's term, vote and commit index).
        # Everything before this offset was written when the file was created.
        self.head_end = 0
        self.end = header.size
        self.previous = header.crc
        self.fault = ""
        self.closed = False
        self.synced = 0
        self.entries = 0
        self.unopened = 0
        self._keys = keys
        self._last_term = header.previous_term
        self._need = 0
        self._stopped = False

    @property
    def hard_state(self) -> HardState:
        """The newest Raft term, vote and commit index that the scan of the segment file has found so far."""
        return HardState(*self._state)

    def run(self) -> SegmentScanner:
        """Scan all records of the Raft log segment file, and return this scanner, whose attributes then hold the
        results.
        """
        for _ in self.steps():
            pass
        return self

    def steps(self) -> Iterator[int]:
        """Scan the segment file's records one chunk at a time, and yield the file offset reached after each chunk."""
        while not self._stopped:
            self._need = 0
            block = self._files.pread(self._fd, SCAN_READ_BYTES, self.end)
            self._scan_chunk(block)
            if self._need > len(block):
                # Read again with a larger size, because the next record does not fit into one chunk.
                block = self._files.pread(self._fd, self._need, self.end)
                self._scan_chunk(block)
            yield self.end

    def resume_after_repair(self) -> None:
        """Let the scan of the segment file continue after the damaged record at which the scan stopped has been
        repaired.
        """
        self.fault, self._stopped, self._size = "", False, self._files.size(self._fd)

    def _stop_scan_with_fault(self, fault: str) -> None:
        self.fault = fault
        self._stopped = True

    def _scan_chunk(self, block: bytes) -> None:
        """Verify and index all complete records in a chunk that was read from the segment file at the offset `end`. The
        scan stops at the first invalid record.
        """
        view = memoryview(block)
        start = self.end
        at, limit, is_packed = 0, len(block), self._header.packed
        while not self._stopped:
            if limit - at < RECORD_HEADER_BYTES:
                if start + limit >= self._size:
                    self._stop_scan_with_fault(
                        "" if not any(view[at:]) else "the segment file ends in the middle of a record"
                    )
                break
            (crc, previous, body_crc, length, kind, entry_type, flags, index, term) = RECORD_HEADER_STRUCT.unpack_from(
                view, at
            )
            header = block[at + CRC_BYTES : at + RECORD_HEADER_BYTES]
            if crc32(header) != crc:
                zeros = not crc and not any(header)
                self._stop_scan_with_fault("" if zeros else "the checksum of a Raft log record's header is wrong")
                break
            if previous != self.previous:
                self._stop_scan_with_fault(
                    "the segment file has an older record here, whose checksum does not link to the previous one"
                )
                break
            stop = at + RECORD_HEADER_BYTES + length
            if length > RECORD_BODY_BYTES_MAX or start + stop > self._size:
                self._stop_scan_with_fault(f"a Raft log record has the invalid length of {length} bytes")
                break
            if stop > limit:
                self._need = RECORD_HEADER_BYTES + length
                break
            body = view[at + RECORD_HEADER_BYTES : stop]
            if crc32(body) != body_crc:
                self._stop_scan_with_fault("the record's body does not verify against its checksum in the Raft log")
                break
            if is_packed and kind != RecordKind.INDEX:
                if not self._scan_block_record(body, RECORD_HEADER_STRUCT.unpack_from(view, at)[4:], start + at):
                    break
            elif kind == ENTRY_RECORD_KIND:
                if flags and not self._can_decode_entry(body, flags, index, term, entry_type):
                    break
                if not self._scan_entry_record(index, term, entry_type, start + at):
                    break
            elif not self._scan_control_record(kind, body, start + at):
                break
            self.previous = crc
            at = stop
            self.end = start + at

    def _scan_block_record(self, body: memoryview, described: tuple[int, ...], offset: int) -> bool:
        """Verify one block of entries in a packed Raft log segment, and add the block to the offset index. The block is
        also decoded, if its encryption key is available. Returns False if the block is invalid.
        """
        kind, entry_type, flags, first, term = described
        last, key_id, keys = self.index.last_index, self._header.key_id, self._keys
        try:
            count = read_block_entry_count(body)
            if kind != RecordKind.BLOCK or entry_type >= len(ENTRY_TYPES_BY_NUMBER):
                raise ValueError(
                    f"the record has kind {kind} and entry type {entry_type}, which is not a valid block of entries"
                )
            if first != last + 1 or term < self._last_term:
                raise ValueError(
                    f"the block's first index or term cannot follow Raft log entry {last} of term {self._last_term}"
                )
            if keys is not None and key_id and key_id not in keys:
                self.unopened += count
            elif keys is not None:
                cipher = keys.get_segment_cipher(key_id, self._header.segment_id) if key_id else None
                entry_range = BlockEntryRange(
                    first=first, count=count, term=term, entry_type=ENTRY_TYPES_BY_NUMBER[entry_type]
                )
                decode_entry_block(body, flags, cipher, entry_range).data(first, first)
        except ValueError as error:
            self._stop_scan_with_fault(f"the block that begins at Raft log entry {first} is invalid: {error}")
            return False
        self.index.add_block_offset(first, count, term, offset)
        self._last_term = term
        self.entries += count
        return True

    def _can_decode_entry(self, body: memoryview, flags: int, index: int, term: int, entry_type: int) -> bool:
        """Return whether a compressed or encrypted Raft log entry can be decoded; if not, stop the scan with the
        reason. An entry whose encryption key is unknown counts as valid.
        """
        key_id, cipher = self._header.key_id, None
        if flags & ~SUPPORTED_ENCODING_FLAGS_MASK or (flags & RECORD_FLAG_ENCRYPTED and not key_id):
            self._stop_scan_with_fault(
                f"a Raft log entry is stored in the unknown format {flags:#x} (compression and encryption flags)"
            )
            return False
        if self._keys is None:
            return True
        if flags & RECORD_FLAG_ENCRYPTED:
            if key_id not in self._keys:
                self.unopened += 1
                return True
            cipher = self._keys.get_segment_cipher(key_id, self._header.segment_id)
        try:
            decode_record_body(body, flags, cipher, index=index, term=term, entry_type=entry_type)
        except ValueError as error:
            self._stop_scan_with_fault(f"entry {index}: {error}")
            return False
        return True

    def _scan_entry_record(self, index: int, term: int, entry_type: int, offset: int) -> bool:
        last = self.index.last_index
        if index <= last:
            first = self._header.first_index
            before = self.index.term(index - 1) if index > first else self._header.previous_term
        else:
            before = self._last_term
        if not self._header.first_index <= index <= last + 1 or term < before:
            self._stop_scan_with_fault(
                f"Raft log entry {index} of term {term} cannot follow entry {last} of term {self._last_term}"
            )
            return False
        if entry_type >= len(ENTRY_TYPES_BY_NUMBER):
            self._stop_scan_with_fault(f"a Raft log entry has the unknown type {entry_type}")
            return False
        self.index.add(index, term, offset)
        self._last_term = term
        self.entries += 1
        return True

    def _scan_control_record(self, kind: int, body: memoryview, offset: int) -> bool:
        try:
            # Unpack sync mark and hard state records into plain tuples instead of objects, for speed: the Raft log may
            # have one of each for every entry.
            if kind == SYNC_MARK_RECORD_KIND:
                segment_id, position, synced = SYNC_MARK_STRUCT.unpack(body)
                if position != offset or segment_id != self._header.segment_id:
                    self._stop_scan_with_fault("a sync mark in the Raft log belongs to another segment file or offset")
                    return False
                self.synced = max(self.synced, synced)
            elif kind == HARD_STATE_RECORD_KIND:
                self._validate_and_store_hard_state(HARD_STATE_STRUCT.unpack(body))
                self.head_end = self.head_end or offset + RECORD_HEADER_BYTES + len(body)
            elif kind == RecordKind.LOG_START:
                self.log_start = LogStart.unpack(bytes(body))
            elif kind == RecordKind.INDEX:
                SegmentOffsetIndex.decode(bytes(body))
                self.closed = True
                self._stop_scan_with_fault("")
                return False
            else:
                self._stop_scan_with_fault(f"a Raft log record has the unknown kind {kind}")
                return False
        except (struct.error, DecodeError, ValueError) as error:
            self._stop_scan_with_fault(f"a Raft log record of kind {kind} cannot be decoded: {error}")
            return False
        return True

    def _validate_and_store_hard_state(self, state: tuple[int, int, int]) -> None:
        if state[0] < self._state[0]:
            raise ValueError(f"term {state[0]} after {self._state[0]}")
        self._state = state


@dataclass(frozen=True, slots=True, kw_only=True)
class SegmentTail:
    """What was found after the last valid record of the Raft log's newest segment file.

    `synced_offset` is the highest offset that any sync mark in that part records as synced to disk, or 0. `bytes` is
    the length of that part, up to its last nonzero byte.
    """

    synced_offset: int
    bytes: int


def examine_tail_after_valid_records(files: FileSystem, fd: int, header: SegmentHeader, end: int) -> SegmentTail:
    """Examine the part of a Raft log segment file after `end`, where the valid records stop.
    Returns how far nonzero bytes reach, and the highest offset that any record there reports as synced. From these, the
    caller tells an interrupted write from corruption.
    """
    size = files.size(fd)
    synced = reach = 0
    position = files.find_next_data_offset(fd, end)
    while position is not None and position < size:
        position = max(position, end)
        block = files.pread(fd, SCAN_READ_BYTES + SYNC_MARK_RECORD_BYTES, position)
        # Compare the chunk with zeros first, because the preallocated rest of a segment file is all zeros, and `rstrip`
        # would take seconds to get through it.
        is_empty = _ZEROS.startswith(block)
        if not is_empty:
            reach = position + len(block.rstrip(b"\0")) - end
        at = -1 if is_empty else block.find(header.segment_id)
        while at >= 0:
            mark = _parse_sync_mark_at(block, at - RECORD_HEADER_BYTES, position, header)
            if mark is not None:
                synced = max(synced, mark.synced)
            at = block.find(header.segment_id, at + 1)
        if position + len(block) >= size:
            break
        # Advance by less than was read, so that consecutive chunks overlap and a sync mark record that straddles their
        # boundary is still found.
        position = files.find_next_data_offset(fd, position + SCAN_READ_BYTES)
    return SegmentTail(synced_offset=synced, bytes=reach)


def read_idle_sync_mark(files: FileSystem, path: Path) -> SyncMarkRecord | None:
    """Read the separate file that records how far the Raft log was synced when the log was last idle.

    In the returned mark, `position` is the sequence number of the segment file. Returns None if the file is missing, or
    if a crash left it incomplete.
    """
    try:
        fd = files.open(path)
    except FileNotFoundError:
        return None
    try:
        return _parse_sync_mark(files.pread(fd, SYNC_MARK_RECORD_BYTES, 0))
    finally:
        files.close(fd)


def _parse_sync_mark_at(block: bytes, at: int, position: int, header: SegmentHeader) -> SyncMarkRecord | None:
    mark = _parse_sync_mark(block[max(at, 0) : max(at + SYNC_MARK_RECORD_BYTES, 0)])
    if mark is None or (mark.segment_id, mark.position) != (header.segment_id, position + at):
        return None
    return mark


def _parse_sync_mark(record: bytes) -> SyncMarkRecord | None:
    body = decode_control_record(RecordKind.SYNCED, record)
    if body is None or len(record) != SYNC_MARK_RECORD_BYTES:
        return None
    return SyncMarkRecord.unpack(body)


class SizeLimitedEntryCollector:
    """Collects Raft log entries from segment files until their total size reaches `max_size`, but always at least one
    entry.

    The checksums of all headers and of all returned entries are verified, and damage raises CorruptRecordError. Data is
    decrypted and decompressed; a key that is not in `keys` raises MissingEncryptionKeyError.
    """

    def __init__(self, files: FileSystem, max_size: int, *, keys: LogEncryptionKeyring | None = None) -> None:
        self._files = files
        self._left = max_size
        self._keys = keys if keys is not None else LogEncryptionKeyring()
        self.entries: list[Entry] = []
        self.ends: list[int] = []
        """For each Raft log entry that was read, the offset in the segment file at which its data ends. The offset is 0
        if the entry is stored compressed, encrypted or in a packed segment.
        """
        self.full = False

    def collect_entries_from_block(
        self, block: DecodedEntryBlock, path: Path, run: EntryRunLocation, *, lo: int, hi: int
    ) -> None:
        """Add Raft log entries `lo` to `hi` - 1 from a decoded block of a packed segment to `entries`, stopping early
        at this reader's size limit.
        """
        term, entry_type, entries = block.entry_range.term, block.entry_range.entry_type, self.entries
        try:
            found = block.data(lo, hi)
        except ValueError as error:
            what = f"the block of entry {run.first}: {error}"
            raise CorruptRecordError(path, run.offset, what) from None
        for index, data in enumerate(found, lo):
            self._left -= encoded_size(term, index, entry_type, len(data))
            if self._left < 0 and entries:
                self.full = True
                return
            entries.append(Entry(term, index, entry_type, data, crc32(data)))
            self.ends += (0,)

    def collect_entries_from_file(
        self, fd: int, path: Path, header: SegmentHeader, run: EntryRunLocation, *, lo: int, hi: int
    ) -> None:
        """Read Raft log entries `lo` to `hi` - 1 from an unpacked segment file into `entries`, stopping early at this
        reader's size limit. `run` gives the file offset at which to begin looking.
        """
        offset, at, expected = run.offset, 0, run.first
        block = self._files.pread(
            fd, RECORD_HEADER_BYTES if run.is_single_large_entry else ENTRY_READ_CHUNK_BYTES, offset
        )
        while expected < hi:
            if len(block) - at < RECORD_HEADER_BYTES:
                offset += at
                at = 0
                block = self._files.pread(fd, ENTRY_READ_CHUNK_BYTES, offset)
                if len(block) < RECORD_HEADER_BYTES:
                    raise CorruptRecordError(path, offset, f"the segment file ends before Raft log entry {expected}")
            crc, _, body_crc, length, kind, entry_type, flags, index, term = RECORD_HEADER_STRUCT.unpack_from(block, at)
            if crc32(block[at + CRC_BYTES : at + RECORD_HEADER_BYTES]) != crc:
                raise CorruptRecordError(path, offset + at, "the checksum of a Raft log record's header is wrong")
            start = at + RECORD_HEADER_BYTES
            if kind != RecordKind.ENTRY:
                at = start + length
                continue
            if index != expected or entry_type >= len(ENTRY_TYPES_BY_NUMBER):
                raise CorruptRecordError(
                    path, offset + at, f"the segment file has Raft log entry {index} where entry {expected} should be"
                )
            expected += 1
            if index < lo:
                at = start + length
                continue
            size = length if not flags else self._read_decoded_entry_length(fd, block, start, offset)
            self._left -= encoded_size(term, index, entry_type, size)
            if self._left < 0 and self.entries:
                self.full = True
                return
            if start + length <= len(block):
                data = block[start : start + length]
            else:
                data = self._files.pread(fd, length, offset + start)
            if len(data) != length or crc32(data) != body_crc:
                raise CorruptRecordError(
                    path, offset + at, f"the body of entry {index} does not verify against its checksum in the Raft log"
                )
            if flags:
                place = (header, path, offset + at)
                data, body_crc = self._decode_entry(place, data, flags, index, term, entry_type)
            self.entries.append(Entry(term, index, ENTRY_TYPES_BY_NUMBER[entry_type], data, body_crc))
            at = start + length
            self.ends += (0 if flags else offset + at,)

    def _read_decoded_entry_length(self, fd: int, block: bytes, start: int, offset: int) -> int:
        """Return the size that a compressed or encrypted Raft log entry has after decoding, because that size is what
        counts against this reader's size limit.
        """
        length_field = block[start : start + LENGTH_PREFIX_BYTES]
        if len(length_field) < LENGTH_PREFIX_BYTES:
            length_field = self._files.pread(fd, LENGTH_PREFIX_BYTES, offset + start)
        return read_original_length(length_field.ljust(LENGTH_PREFIX_BYTES, b"\0"))

    def _decode_entry(
        self, place: tuple[SegmentHeader, Path, int], stored: bytes, flags: int, index: int, term: int, entry_type: int
    ) -> tuple[bytes, int]:
        """Decrypt and decompress a Raft log entry that was read from a segment file, and return its original data and
        CRC32. Raises CorruptRecordError or MissingEncryptionKeyError.
        """
        header, path, offset = place
        cipher = None
        if flags & RECORD_FLAG_ENCRYPTED:
            if not header.key_id:
                raise CorruptRecordError(path, offset, "a sealed entry in a segment without a key")
            self._keys.require_key(header.key_id, path)
            cipher = self._keys.get_segment_cipher(header.key_id, header.segment_id)
        try:
            return decode_record_body(stored, flags, cipher, index=index, term=term, entry_type=entry_type)
        except ValueError as error:
            raise CorruptRecordError(path, offset, f"entry {index}: {error}") from None
