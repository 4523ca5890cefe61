"""One segment file: its name, its header, and the sparse index that says where its entries are.

    header | LOG_START | HARD_STATE | SYNCED ENTRY ... HARD_STATE | SYNCED ENTRY ... | zeros

A closed segment ends with an INDEX record and a trailer that says where that record is. So opening a log reads only the
headers of closed segments, and a reader finds an entry with two reads. The index has a point for every 64 KiB or 128
entries: an idle source makes one entry per transaction, and ten million of those must not fill the memory.

A segment is only ever appended to. An entry whose index is not above the last one removes that entry and all after it
from the log: the log is the result of reading all records. So bytes never change under a reader, and a crash leaves a
valid beginning of the segment. A segment never contains entries below its first index: a truncation that reaches
further back begins a new segment, which names the one that it continues.

A closed segment may be replaced as a whole by its packed form, see `packing`. That has the same name and the same
entries, in blocks, and its index has a point for each block.
"""

import struct
import sys
from array import array
from bisect import bisect_right
from dataclasses import dataclass, field
from itertools import product
from pathlib import Path

from kingbus.base.crc import crc32
from kingbus.cluster.storage.errors import CorruptRecordError, NewerDataFormatError
from kingbus.cluster.storage.files import FileSystem, ReplacedSegmentHandle
from kingbus.cluster.storage.record import RECORD_HEADER_BYTES, RecordKind, decode_control_record, encode_control_record

PLAIN_SEGMENT_FORMAT_VERSION = 1
ENCODED_SEGMENT_FORMAT_VERSION = 2
"""The format version of Raft log segment files that may contain compressed or encrypted entries.
The separate version makes an older kingbus refuse such files instead of misreading their bytes as plain data.
"""
PACKED_SEGMENT_FORMAT_VERSION = 3
"""The format version of packed Raft log segment files, which store their entries in blocks instead of one record for
each entry.
"""
_COPIED_SEGMENT_FLAG = 0x100
"""This bit in the version field of a segment header marks a Raft log file that was copied from another node. In place
of its own length, such a header stores the original header's checksum, to which the file's first record is linked.
"""
PACKING_TEMP_FILE = "packing.segment"
"""The name of the temporary file into which a Raft log segment is packed, before the file is renamed over
the original.
"""
PREALLOCATED_SEGMENT_FILE = "next.segment"
"""The name of the empty, preallocated file that becomes the Raft log's next segment file when the current
one is full.
"""
REPAIR_TEMP_FILE = "repair.segment"
"""The name of the temporary file into which a repair rewrites a damaged Raft log segment."""
SYNC_MARK_FILE = "synced"
"""The name of the small file that records up to which offset the Raft log was synced when it was last idle. After a
crash, this helps to tell corruption from an interrupted write.
"""

POINT_BYTES = 64 << 10
INDEXED_OFFSET_SPACING_ENTRIES = 128

_SEGMENT_FILE_MAGIC = b"KINGBSEG"
_SEGMENT_HEADER_STRUCT = struct.Struct("<8sIIQQQQQQQ16s")
_CRC_STRUCT = struct.Struct("<I")
SEGMENT_HEADER_BYTES = _SEGMENT_HEADER_STRUCT.size + _CRC_STRUCT.size
"""The length in bytes of a Raft log segment file's header, including its CRC, in format version 1.
Later versions have longer headers.
"""
_KEY_ID_STRUCT = struct.Struct("<8s")
_ENCODING_FLAG_STRUCT = struct.Struct("<?3x")
_HEADER_BYTES_BY_VERSION = {
    PLAIN_SEGMENT_FORMAT_VERSION: SEGMENT_HEADER_BYTES,
    ENCODED_SEGMENT_FORMAT_VERSION: SEGMENT_HEADER_BYTES + _KEY_ID_STRUCT.size,
    PACKED_SEGMENT_FORMAT_VERSION: SEGMENT_HEADER_BYTES + _KEY_ID_STRUCT.size + _ENCODING_FLAG_STRUCT.size,
}


def format_segment_file_name(sequence: int, first_index: int) -> str:
    """Return the name of a Raft log segment file, built from its sequence number and its first entry's index. Both are
    zero-padded, so that the names sort in order of creation.
    """
    return f"{sequence:010d}-{first_index:020d}.segment"


def parse_segment_sequence_number(name: str) -> int | None:
    """Return the sequence number in the name of a Raft log segment file, such as 2 for
    `0000000002-00000000000000004711.segment`, or None for any other file name.
    """
    stem, dot, suffix = name.partition(".")
    sequence, dash, first = stem.partition("-")
    if not (dot and dash and suffix == "segment" and sequence.isdigit() and first.isdigit()):
        return None
    return int(sequence)


@dataclass(frozen=True, slots=True, kw_only=True)
class SegmentHeader:
    """The header at the start of a Raft log segment file, which identifies the file and links it to the previous
    segment.

    `previous_sequence` is the number of the segment with the entry before `first_index`, or 0 if the log starts here.
    `previous_term` is that entry's term, and `previous_end` the offset at which that segment's records ended before any
    packing. With `transforms`, entries may be compressed or encrypted; `key_id` is the hexadecimal id of the encryption
    key, or empty. `packed` marks a packed segment, which stores its entries in blocks.

    A segment that was copied from another node gets a new header but keeps its records. `chain_start` is then the
    original header's checksum, to which the first record refers.
    """

    sequence: int
    first_index: int
    previous_sequence: int
    previous_term: int
    previous_end: int
    segment_id: bytes
    cluster_id: int = 0
    member_id: int = 0
    transforms: bool = False
    key_id: str = ""
    packed: bool = False
    chain_start: int | None = None

    @property
    def version(self) -> int:
        """The format version to write into this Raft log segment file's header: 1 for plain entries, 2 if entries may
        be compressed or encrypted, and 3 for a packed file.
        """
        if self.packed:
            return PACKED_SEGMENT_FORMAT_VERSION
        return ENCODED_SEGMENT_FORMAT_VERSION if self.transforms else PLAIN_SEGMENT_FORMAT_VERSION

    @property
    def size(self) -> int:
        """The length in bytes of this Raft log segment file's header, which is also the offset of the file's first
        record.
        """
        return _HEADER_BYTES_BY_VERSION[self.version]

    def pack(self) -> tuple[bytes, int]:
        """Encode this header of a Raft log segment file. Returns the bytes, and the checksum that the file's first
        record must carry as its link to the header.
        """
        start = self.chain_start
        fixed = _SEGMENT_HEADER_STRUCT.pack(
            _SEGMENT_FILE_MAGIC,
            self.version if start is None else self.version | _COPIED_SEGMENT_FLAG,
            self.size if start is None else start,
            self.cluster_id,
            self.member_id,
            self.sequence,
            self.previous_sequence,
            self.first_index,
            self.previous_term,
            self.previous_end,
            self.segment_id,
        )
        if self.transforms or self.packed:
            fixed += _KEY_ID_STRUCT.pack(bytes.fromhex(self.key_id))
        if self.packed:
            fixed += _ENCODING_FLAG_STRUCT.pack(self.transforms)
        crc = crc32(fixed)
        return fixed + _CRC_STRUCT.pack(crc), crc if start is None else start

    @property
    def crc(self) -> int:
        """The checksum by which a Raft log segment file's first record is linked to this header.
        Each record stores the checksum of whatever precedes it.
        """
        return self.pack()[1]


def read_segment_header(files: FileSystem, fd: int, path: Path) -> SegmentHeader:
    """Read and verify the header of a Raft log segment file.

    Raises CorruptRecordError if the header is invalid; an interrupted write cannot be the cause, because the header is
    synced before the file gets its name. Raises NewerDataFormatError if a newer kingbus version wrote the file.
    """
    data = files.pread(fd, _HEADER_BYTES_BY_VERSION[PACKED_SEGMENT_FORMAT_VERSION], 0)
    if len(data) < SEGMENT_HEADER_BYTES or data[:8] != _SEGMENT_FILE_MAGIC:
        raise CorruptRecordError(path, 0, "this is not a segment of a kingbus log")
    (
        _,
        version,
        chain_start,
        cluster_id,
        member_id,
        sequence,
        previous_sequence,
        first_index,
        previous_term,
        previous_end,
        segment_id,
    ) = _SEGMENT_HEADER_STRUCT.unpack_from(data)
    is_copied, version = version & _COPIED_SEGMENT_FLAG, version & ~_COPIED_SEGMENT_FLAG
    if version > PACKED_SEGMENT_FORMAT_VERSION:
        raise NewerDataFormatError(
            f"the Raft log segment {path} has format version {version}; this version knows up to "
            f"format version {PACKED_SEGMENT_FORMAT_VERSION}"
        )
    summed = _HEADER_BYTES_BY_VERSION.get(version, SEGMENT_HEADER_BYTES) - _CRC_STRUCT.size
    if len(data) < summed + _CRC_STRUCT.size or crc32(data[:summed]) != _CRC_STRUCT.unpack_from(data, summed)[0]:
        raise CorruptRecordError(path, 0, "the checksum of the segment file's header is wrong")
    key_id: bytes = (
        _KEY_ID_STRUCT.unpack_from(data, _SEGMENT_HEADER_STRUCT.size)[0]
        if version > PLAIN_SEGMENT_FORMAT_VERSION
        else b""
    )
    transforms, packed = (version == ENCODED_SEGMENT_FORMAT_VERSION, version == PACKED_SEGMENT_FORMAT_VERSION)
    if packed:
        (transforms,) = _ENCODING_FLAG_STRUCT.unpack_from(data, _SEGMENT_HEADER_STRUCT.size + _KEY_ID_STRUCT.size)
    header = SegmentHeader(
        sequence=sequence,
        first_index=first_index,
        previous_sequence=previous_sequence,
        previous_term=previous_term,
        previous_end=previous_end,
        segment_id=segment_id,
        cluster_id=cluster_id,
        member_id=member_id,
        transforms=transforms,
        key_id=key_id.hex() if any(key_id) else "",
        packed=packed,
        chain_start=chain_start if is_copied else None,
    )
    if path.name != format_segment_file_name(sequence, first_index):
        raise CorruptRecordError(
            path,
            0,
            "the segment file's name does not match its content: it has the header of "
            f"{format_segment_file_name(sequence, first_index)}",
        )
    return header


def try_fix_one_byte_in_header(files: FileSystem, fd: int) -> bytes | None:
    """Try to fix a Raft log segment file's header in which one byte is damaged, by testing every single-byte change
    against the header's CRC. Returns the corrected header without writing it, or None.
    """
    for size in set(_HEADER_BYTES_BY_VERSION.values()):
        found = files.pread(fd, size, 0).ljust(size)
        for at, value in product(range(size), range(256)):
            data = found[:at] + bytes([value]) + found[at + 1 :]
            if _CRC_STRUCT.pack(crc32(data[: -_CRC_STRUCT.size])) == data[-_CRC_STRUCT.size :]:
                version = _SEGMENT_HEADER_STRUCT.unpack_from(data)[1] & ~_COPIED_SEGMENT_FLAG
                return data if data != found and _HEADER_BYTES_BY_VERSION.get(version) == size else None
    return None


@dataclass(frozen=True, slots=True, kw_only=True)
class EntryRunLocation:
    """The location of consecutive Raft log entries in a segment file: the entry with the index `first` is at the file
    offset `offset`, and the entries end before the index `stop`.

    `is_single_large_entry` says that there is only one entry, of 64 KiB or more, so reading ahead is useless.
    """

    first: int
    offset: int
    stop: int
    is_single_large_entry: bool


class SegmentOffsetIndex:
    """A sparse index from Raft log entries to their offsets in one segment file.

    Only some entries, the points, have their offset recorded. Entries are consecutive from one point to the next, and
    an entry that overwrote earlier entries is always a point. The index also records where the Raft term changes. An
    object from `new_empty_continuation` holds only the additions of one write.
    """

    __slots__ = (
        "_last_point_offset",
        "_since_point",
        "cut",
        "first_index",
        "last_index",
        "last_term",
        "offsets",
        "points",
        "term_starts",
        "terms",
    )

    def __init__(self, first_index: int) -> None:
        self.first_index = first_index
        self.last_index = first_index - 1
        # Start with the impossible Raft term -1, so that the first entry added always counts as the beginning of a new
        # term.
        self.last_term = -1
        self.cut: int | None = None
        self.points = array("Q")
        self.offsets = array("Q")
        self.term_starts = array("Q")
        self.terms = array("Q")
        # Only about one entry per 64 KiB gets its file offset indexed. Pretend that the last indexed entry lies that
        # far before the file's start, so that the first entry is always indexed.
        self._last_point_offset = -POINT_BYTES
        self._since_point = 0

    def new_empty_continuation(self) -> SegmentOffsetIndex:
        """Return an empty offset index that continues where this segment index ends. A write collects its entries
        there, unseen by readers, and `merge_newer_offsets` then adds them to this index.
        """
        tail = SegmentOffsetIndex(self.first_index)
        tail.last_index = self.last_index
        tail.last_term = self.last_term
        tail._last_point_offset = self._last_point_offset
        tail._since_point = self._since_point
        return tail

    def copy(self) -> SegmentOffsetIndex:
        """Return an independent copy of this index."""
        other = self.new_empty_continuation()
        other.cut = self.cut
        other.points = self.points[:]
        other.offsets = self.offsets[:]
        other.term_starts = self.term_starts[:]
        other.terms = self.terms[:]
        return other

    def add(self, index: int, term: int, offset: int) -> None:
        """Add the Raft log entry that is stored at the file offset `offset` to this segment's sparse index.

        An `index` at or below `last_index` overwrites that entry and all later entries.
        """
        replaces = index <= self.last_index
        assert replaces or index == self.last_index + 1, (index, self.last_index)
        assert index >= self.first_index, (index, self.first_index)
        if replaces:
            self._drop_offsets_from_index(index)
            self.cut = index if self.cut is None else min(self.cut, index)
        if (
            replaces
            or offset - self._last_point_offset >= POINT_BYTES
            or self._since_point >= INDEXED_OFFSET_SPACING_ENTRIES
        ):
            self.points.append(index)
            self.offsets.append(offset)
            self._last_point_offset = offset
            self._since_point = 0
        self._since_point += 1
        if replaces or term != self.last_term:
            self.term_starts.append(index)
            self.terms.append(term)
            self.last_term = term
        self.last_index = index

    def add_block_offset(self, first: int, count: int, term: int, offset: int) -> None:
        """Add a block of a packed Raft log segment to this offset index. The block lies at the file offset `offset`,
        and holds `count` entries of one `term`, starting with the log index `first`.
        """
        assert first == self.last_index + 1, (first, self.last_index)
        # Make `add` record this block's file offset. `add` normally indexes only every 128th entry, but readers need
        # the offset of every block.
        self._since_point = INDEXED_OFFSET_SPACING_ENTRIES
        self.add(first, term, offset)
        self.last_index += count - 1

    def merge_newer_offsets(self, tail: SegmentOffsetIndex) -> None:
        """Add the file offsets and terms of newly written Raft log entries to this segment's index.
        `tail` is the separate index in which the write has collected them.
        """
        if tail.cut is not None:
            self._drop_offsets_from_index(tail.cut)
        self.points.extend(tail.points)
        self.offsets.extend(tail.offsets)
        self.term_starts.extend(tail.term_starts)
        self.terms.extend(tail.terms)
        self.last_index = tail.last_index
        self.last_term = tail.last_term
        self._last_point_offset = tail._last_point_offset
        self._since_point = tail._since_point

    def find_truncation_point(self, stop: int) -> tuple[SegmentOffsetIndex, int] | None:
        """Find a file offset at which this Raft log segment can be truncated while keeping all entries below the index
        `stop`.

        Returns the offset index of the truncated file and that offset, or None if there is no such offset.
        """
        for at in range(bisect_right(self.points, stop - 1), len(self.points)):
            point = self.points[at]
            # Do not truncate the file where a new Raft term begins. The records just before that offset may be
            # overwritten entries, which would become part of the log again.
            if point not in self.term_starts:
                other = self.copy()
                other._drop_offsets_from_index(point)  # noqa: SLF001 - same class
                other.last_index, other.last_term = point - 1, other.terms[-1]
                return other, self.offsets[at]
        return None

    def _drop_offsets_from_index(self, index: int) -> None:
        while self.points and self.points[-1] >= index:
            self.points.pop()
            self.offsets.pop()
        while self.term_starts and self.term_starts[-1] >= index:
            self.term_starts.pop()
            self.terms.pop()

    def term(self, index: int) -> int:
        """Return the Raft term of log entry `index`. The entry must have been added to this very index object, which
        matters for the partial indexes that `new_empty_continuation` returns.
        """
        at = bisect_right(self.term_starts, index) - 1
        assert at >= 0, index
        return self.terms[at]

    def locate(self, index: int) -> EntryRunLocation:
        """Find where to start reading the segment file in order to reach Raft log entry `index`.

        Only some entries have their offsets indexed, so the result describes the nearest indexed entry at or before
        `index`, and the range of entries that follow it.
        """
        assert self.first_index <= index <= self.last_index, (index, self.last_index)
        at = bisect_right(self.points, index) - 1
        assert at >= 0, index
        first, offset = self.points[at], self.offsets[at]
        if at + 1 == len(self.points):
            return EntryRunLocation(first=first, offset=offset, stop=self.last_index + 1, is_single_large_entry=False)
        stop = self.points[at + 1]
        large = stop == first + 1 and self.offsets[at + 1] - offset >= POINT_BYTES
        return EntryRunLocation(first=first, offset=offset, stop=stop, is_single_large_entry=large)

    def encode(self) -> bytes:
        """Encode this index of Raft log entry offsets and terms as the body of the INDEX record at the end of a closed
        segment file.
        """
        counts = _INDEX_COUNTS_STRUCT.pack(self.first_index, self.last_index, len(self.points), len(self.term_starts))
        arrays = (self.points, self.offsets, self.term_starts, self.terms)
        return counts + b"".join(_to_little_endian(values).tobytes() for values in arrays)

    @classmethod
    def decode(cls, body: bytes) -> SegmentOffsetIndex:
        """Decode the index of Raft log entry offsets and terms from the INDEX record at the end of a closed segment
        file. Raises ValueError if `body` has the wrong length.
        """
        if len(body) < _INDEX_COUNTS_STRUCT.size:
            raise ValueError("too short")
        first_index, last_index, points, terms = _INDEX_COUNTS_STRUCT.unpack_from(body)
        if len(body) != _INDEX_COUNTS_STRUCT.size + 16 * (points + terms):
            raise ValueError("wrong length")
        index = cls(first_index)
        at = _INDEX_COUNTS_STRUCT.size
        for name, count in (("points", points), ("offsets", points), ("term_starts", terms), ("terms", terms)):
            values = array("Q", body[at : at + 8 * count])
            setattr(index, name, _to_little_endian(values))
            at += 8 * count
        index.last_index = last_index
        index.last_term = index.terms[-1] if terms else -1
        return index

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, SegmentOffsetIndex):
            return NotImplemented
        return self.encode() == other.encode()

    __hash__ = None  # type: ignore[assignment]  # it changes


_INDEX_COUNTS_STRUCT = struct.Struct("<QQQQ")


def _to_little_endian(values: array[int]) -> array[int]:
    if sys.byteorder == "big":
        values = values[:]
        values.byteswap()
    return values


@dataclass(slots=True, eq=False, kw_only=True)
class Segment:
    """One segment file of an open Raft log, shared by the log's writer and its readers.

    `index` maps entries to file offsets, and is None for a closed segment whose index is not loaded. `end` is the
    offset at which the records end, as last published to readers. `file_bytes` is the size that counts against
    `reserve-data-size`. Packing the segment changes `header`, `index`, `file_bytes` and `replaced_file_handle`
    together, under the readers' lock; `end` stays, because only an unpacked segment needs it.
    """

    path: Path
    header: SegmentHeader
    index: SegmentOffsetIndex | None = None
    end: int = 0
    file_bytes: int = 0
    rebuilt: bool = False
    replaced_file_handle: ReplacedSegmentHandle = field(default_factory=ReplacedSegmentHandle)

    @property
    def first_index(self) -> int:
        """The Raft log index at which this segment file's entries begin."""
        return self.header.first_index

    @property
    def sequence(self) -> int:
        """The Raft log segment file's sequence number, which is higher for each newly created file."""
        return self.header.sequence


def is_segment_complete(header: SegmentHeader, index: SegmentOffsetIndex, end: int, after: SegmentHeader) -> bool:
    """Return whether the records found in a closed Raft log segment reach as far as the next segment's header, `after`,
    says they must. `index` and `end` describe the records that were found.
    """
    if header.packed:
        return index.last_index >= after.first_index - 1
    return end == after.previous_end


_TRAILER_STRUCT = struct.Struct("<QI8s")
_TRAILER_MAGIC = b"KINGBIDX"


def encode_segment_footer(index: SegmentOffsetIndex, offset: int, previous: int) -> bytes:
    """Encode the footer that closes a Raft log segment file whose records end at `offset`: the index of entry offsets,
    and a fixed-size trailer that points to that index. `previous` is the last record's CRC.
    """
    record, _ = encode_control_record(RecordKind.INDEX, index.encode(), previous)
    place = offset.to_bytes(8, "little")
    return record + _TRAILER_STRUCT.pack(offset, crc32(place), _TRAILER_MAGIC)


def read_segment_footer(files: FileSystem, fd: int) -> tuple[SegmentOffsetIndex, int] | None:
    """Read the footer of a closed Raft log segment file, and return the index of entry offsets and the offset at which
    the file's records end. Returns None if the footer is missing or damaged.
    """
    size = files.size(fd)
    if size < SEGMENT_HEADER_BYTES + RECORD_HEADER_BYTES + _TRAILER_STRUCT.size:
        return None
    offset, crc, magic = _TRAILER_STRUCT.unpack(files.pread(fd, _TRAILER_STRUCT.size, size - _TRAILER_STRUCT.size))
    if magic != _TRAILER_MAGIC or crc32(offset.to_bytes(8, "little")) != crc:
        return None
    record = files.pread(fd, size - _TRAILER_STRUCT.size - offset, offset)
    if (body := decode_control_record(RecordKind.INDEX, record)) is None:
        return None
    try:
        return SegmentOffsetIndex.decode(body), offset
    except ValueError:
        return None
