"""Locates and reads Raft log entries in the log's segment files.

This module keeps the list of segment files, their cached offset indexes, a cache of the newest entries, and the set of
entries whose checksums are verified. The log's writer changes the list under a lock, which is never held during file
I/O. All methods are thread-safe unless they say otherwise. Opening and writing the log belongs to `log.py`.

`EntryFileLocation` locates an entry's data in its segment file, so that the data can be sent to a replica with
`sendfile`. The search starts at the nearest offset in the segment's sparse index, and follows the record headers from
there. Each header's checksum is verified, so a wrong offset is noticed before any data is used. `VerifiedEntryRanges`
tracks whether the data itself is intact. Compressed, encrypted and packed data cannot be sent this way. The search must
not depend on what the data is or where it is sent.
"""

import errno
from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from itertools import pairwise
from pathlib import Path
from threading import Lock
from typing import Final

from kingbus.base.crc import crc32
from kingbus.cluster.storage.at_rest import BytesLike, LogEncryptionKeyring
from kingbus.cluster.storage.block_reader import CachingEntryBlockReader, read_unverified_block_payloads
from kingbus.cluster.storage.cache import EntryCache, VerifiedEntryRanges
from kingbus.cluster.storage.damage import DamagedSegmentTracker
from kingbus.cluster.storage.errors import CorruptRecordError, StorageError
from kingbus.cluster.storage.files import FileSystem, ReadOnlyDescriptorPool, ReplacedSegmentHandle
from kingbus.cluster.storage.record import (
    CRC_BYTES,
    RECORD_BODY_BYTES_MAX,
    RECORD_HEADER_BYTES,
    RECORD_HEADER_STRUCT,
    LogStart,
    RecordKind,
)
from kingbus.cluster.storage.replay import SegmentScanner, SizeLimitedEntryCollector
from kingbus.cluster.storage.segment import (
    EntryRunLocation,
    Segment,
    SegmentHeader,
    SegmentOffsetIndex,
    is_segment_complete,
    read_segment_footer,
)
from kingbus.cluster.storage.tails import Int64Array, read_payloads_from_file
from kingbus.raft.storage import CompactedError, UnavailableError
from kingbus.raft.types import NO_LIMIT, Entry

CACHED_SEGMENT_INDEXES_MAX = 64
"""The maximum number of closed Raft log segment files whose index of entry offsets is kept in memory. The index of a
256 MiB segment takes about 64 KiB.
"""
ENTRY_RUN_READ_BYTES_MAX = 1 << 20

SEARCHED_RECORDS_MAX: Final = 1024
"""The maximum number of record headers that are read to find one Raft log entry, starting from the nearest indexed
offset. Indexed offsets are at most 128 entries apart, and each entry may come with two other records.
"""


class RaftLogReader:
    """Finds and reads Raft log entries in the segment files. `RaftLogStore` extends this class with writing."""

    def __init__(self, *, files: FileSystem, cache_bytes: int, keys: LogEncryptionKeyring) -> None:
        self.files: Final = files
        """The interface through which the Raft log does its file I/O; tests can replace it."""
        self.keys = keys
        self._lock = Lock()
        self._segments: tuple[Segment, ...] = ()
        self._starts: list[int] = []
        self._log_start = LogStart()
        self._last_index = 0
        self._closed_bytes = 0
        self._active_bytes = 0
        self._loaded: OrderedDict[int, Segment] = OrderedDict()
        self._pool = ReadOnlyDescriptorPool(files)
        self._cache = EntryCache(cache_bytes)
        self._checked = VerifiedEntryRanges()
        self._blocks = CachingEntryBlockReader(files)
        # Held while a Raft log segment file is replaced, deleted or opened by name, so that these operations cannot
        # interleave.
        self._naming = Lock()
        self.damages = DamagedSegmentTracker(lambda: self._segments)
        self.saved_bytes: Mapping[int, int] = {}
        """The disk space in bytes that packing has saved in each Raft log segment file, keyed by the segment's first
        log index.
        """

    def first_index(self) -> int:
        return self._log_start.index + 1

    def last_index(self) -> int:
        return self._last_index

    def term(self, index: int) -> int:
        """Return the Raft term of log entry `index`, which may also be the entry just before the log's first entry.
        Raises CompactedError for an earlier index, and UnavailableError beyond the log's end.

        The disk is read only if the term changes within a segment file whose offset index is not cached.
        """
        with self._lock:
            if index == self._log_start.index:
                return self._log_start.term
            if index < self._log_start.index:
                raise CompactedError
            if index > self._last_index:
                raise UnavailableError
            at = bisect_right(self._starts, index) - 1
            segment = self._segments[at]
            if at + 1 < len(self._segments):
                last_term = self._segments[at + 1].header.previous_term
                if segment.header.previous_term == last_term:
                    # The Raft term is the same just before this segment file and at its end, so every entry in the file
                    # has that term.
                    return last_term
            if segment.index is not None:
                return segment.index.term(index)
        return self._get_segment_index(segment).term(index)

    def segment_sizes(self) -> tuple[tuple[int, ...], tuple[int, ...]]:
        """Return two tuples with one item per Raft log segment file, oldest first: the files' first log indexes, and
        their sizes in bytes.

        The size of the newest file counts only the bytes written so far, not its preallocated space.
        """
        with self._lock:
            sizes = [segment.file_bytes for segment in self._segments[:-1]]
            return tuple(self._starts), (*sizes, self._active_bytes)

    @property
    def log_start(self) -> LogStart:
        """The point at which the stored Raft log begins: the index and term of the last purged entry, or 0 if nothing
        was purged.
        """
        return self._log_start

    def list_closed_segments(self) -> list[tuple[Segment, int]]:
        """Return the Raft log's segment files that are no longer written to, oldest first, each paired with the log
        index at which the next file begins.
        """
        with self._lock:
            return list(zip(self._segments, self._starts[1:], strict=False))

    def describe_segments(self) -> tuple[LogStart, list[tuple[SegmentHeader, int, int]]]:
        """Return where the Raft log starts, and for each segment file, oldest first: its header, the first log index
        after the segment, and its size in bytes.
        """
        with self._lock:
            pairs = zip(self._segments, (*self._starts[1:], self._last_index + 1), strict=True)
            return self._log_start, [(each.header, stop, each.file_bytes) for each, stop in pairs]

    def open_segment_file(self, header: SegmentHeader) -> int | None:
        """Open the Raft log segment file that has this `header`, which `describe_segments` returned earlier, and return
        its descriptor.

        Returns None if the file has been rewritten or removed since. Raises OSError.
        """
        with self._naming:
            path = next((each.path for each in self._segments if each.header is header), None)
            return None if path is None else self.files.open(path)

    @property
    def corruption_message(self) -> str:
        """The error message and repair status of the first corrupt Raft log segment file that was found and is not yet
        repaired or purged, or "" if there is none.
        """
        for each in self.damages.all():
            if each.text:
                return f"{each.text} ({each.repair_failure_reason or 'it is being repaired'})"
        return ""

    def request_segment_check(self, path: Path) -> None:
        """Ask the background repair task to check the Raft log segment file with the same name as `path` for
        corruption. This call never blocks.
        """
        for segment in self._segments:
            if segment.path.name == path.name:
                self.damages.record_damage(segment)

    def verify_segment_headers_and_footers(self, lo: int = 0, hi: int = NO_LIMIT) -> None:
        """Verify on disk the header and footer of each Raft log segment file that begins at a log index from `lo` to
        `hi` - 1, and report any damaged file for repair.

        Readers use cached copies of both, so such damage would otherwise go unnoticed until the next start. This call
        blocks.
        """
        segments, first = self._segments, self.first_index()
        for segment in (each for each in segments if lo <= max(first, each.first_index) < hi):
            with self._lock:
                header, former = segment.header.pack()[0], segment.replaced_file_handle
            with suppress(StorageError, CompactedError), self._borrow_descriptor(segment, former) as fd:
                # Stat the segment file by its path, to detect a file that was deleted from the directory. Reading
                # through an already open descriptor would still succeed.
                self.files.file_bytes(segment.path)
                has_end = segment is segments[-1] or read_segment_footer(self.files, fd)
                if not has_end or self.files.pread(fd, len(header), 0) != header:
                    self.damages.record_damage(segment)

    def reset_checksum_verification(self) -> None:
        """Forget which Raft log entries have had their checksums verified, so that each entry is read and verified
        again before it may be sent to a replica with `sendfile`.
        """
        with self._lock:
            self._checked.clear()

    @contextmanager
    def open_segment_for_repair(self, segment: Segment) -> Iterator[tuple[int, Segment, SegmentHeader]]:
        """Open a damaged Raft log segment file for writing, creating the file if it is missing.
        Yields the descriptor, a copy of the `Segment` object, and the next segment's header.

        This call blocks. Raises CompactedError if the segment was purged or is the newest one, and OSError.
        """
        with self._naming:
            after = dict(pairwise(self._segments)).get(segment)
            if after is None:
                raise CompactedError
            is_gone = segment.path.name not in self.files.names(segment.path.parent)
            seen, fd = replace(segment), self.files.open(segment.path, write=True, create=is_gone)
        try:
            yield fd, seen, after.header
            self._pool.close_descriptors_of_file(segment.path)
        finally:
            self.files.close(fd)

    def entries(self, lo: int, hi: int, max_size: int) -> list[Entry]:
        """Return the Raft log entries with the indexes `lo` to `hi` - 1, cut off at a total of `max_size` bytes. They
        come from the memory cache if possible, and otherwise from disk.
        """
        cached = self.cached(lo, hi, max_size)
        if cached is not None:
            return cached
        # If this read has already hit corruption, fail again without touching the disk. Raft retries the same read at
        # every commit until the damage is repaired.
        with self.damages.fail_fast_if_damaged(lo):
            return self.read_entries_until_damage(lo, hi, max_size)

    def read_entries_until_damage(self, lo: int, hi: int, max_bytes: int) -> list[Entry]:
        """Read Raft log entries `lo` to `hi` - 1 from disk, up to `max_bytes`, but stop before the first damaged entry.
        Raises CorruptRecordError only if entry `lo` itself is damaged.
        """
        reader = SizeLimitedEntryCollector(self.files, max_bytes, keys=self.keys)
        try:
            self._read_entries_into_reader(reader, lo, hi)
        except CorruptRecordError:
            if not reader.entries:
                raise
        return reader.entries

    def cached(self, lo: int, hi: int, max_size: int) -> list[Entry] | None:
        """Return the Raft log entries `lo` to `hi` - 1, up to `max_size` bytes, from the memory cache, or None unless
        all of them are cached. Call this only on the event loop.
        """
        self._require_index_range_in_log(lo, hi)
        if lo >= hi:
            return []
        return self._cache.get(lo, hi, max_size)

    def read(self, lo: int, hi: int, max_bytes: int) -> list[Entry]:
        """Read the Raft log entries `lo` to `hi` - 1 from disk, decrypted and decompressed. The result is cut off at
        `max_bytes`, but has at least one entry.

        This call blocks and is thread-safe. Raises CompactedError if entry `lo` is purged, UnavailableError if the
        range goes past the log's end, CorruptRecordError if the data is damaged, and StorageError for other read
        errors.
        """
        return self._read(lo, hi, max_bytes).entries

    def read_until_next_index_point(self, lo: int, hi: int) -> list[Entry]:
        """Read Raft log entries from `lo` like `read`, but stop before the next entry whose file offset is listed in
        the segment's sparse index.

        A caller that reads a whole segment this way always starts at a known offset, and never has to skip over
        records.
        """
        run = self._locate_entry_in_segment(self._find_segment_containing(lo)[0], lo)[2]
        return self.read(lo, min(hi, run.stop), ENTRY_RUN_READ_BYTES_MAX)

    def read_entries_with_end_offsets(self, lo: int, hi: int, max_bytes: int) -> tuple[list[Entry], list[int]]:
        """Read Raft log entries from disk like `read`, and also return the file offset at which each entry's data ends.
        With these offsets, `read_entry_payloads` can later read just the entries' payloads.
        """
        reader = self._read(lo, hi, max_bytes)
        return reader.entries, reader.ends

    def read_entry_payloads(self, indexes: Int64Array, lengths: Int64Array, places: Int64Array) -> bytes | None:
        """Read the payloads (the MySQL packets at the end) of the Raft log entries at the ascending `indexes`, and
        return them concatenated.

        `lengths` are the sizes of the whole payloads. `places` are the file offsets at which the entries end, from
        `read_entries_with_end_offsets`; a packed segment needs no offsets. No checksum is verified, and the bytes are
        wrong if a length is wrong or a segment was rewritten since the offsets were taken. Returns None if the caller
        must use `read` instead. This call blocks, is thread-safe, and raises like `read`.
        """
        parts: list[BytesLike] = []
        first = 0
        while first < len(indexes):
            segment, stop_index = self._find_segment_containing(int(indexes[first]))
            own = slice(first, int(indexes.searchsorted(stop_index)))
            with self._lock:
                header, former = segment.header, segment.replaced_file_handle
            with self._borrow_descriptor(segment, former) as fd:
                if header.packed:
                    found = self._read_packed_entry_payloads(segment, fd, indexes[own], lengths[own])
                elif (places[own] >= lengths[own]).all():
                    found = list(read_payloads_from_file(self.files, fd, places[own], lengths[own]))
                else:
                    found = None
            if found is None:
                return None
            parts, first = parts + found, own.stop
        return b"".join(parts)

    def _read_packed_entry_payloads(
        self, segment: Segment, fd: int, indexes: Int64Array, lengths: Int64Array
    ) -> list[BytesLike] | None:
        header, blocks = segment.header, self._get_segment_index(segment)
        parts: list[BytesLike] = []
        first, ends = 0, lengths.cumsum()
        while first < len(indexes):
            index = indexes.item(first)
            run = blocks.locate(index)
            stop = int(indexes.searchsorted(run.stop))
            last = indexes.item(stop - 1)
            is_first, is_last = index == run.first, last == run.stop - 1
            if not header.transforms and (is_first or is_last) and last - index == stop - 1 - first:
                # The wanted payloads lie next to each other at the start or end of a block that is neither compressed
                # nor encrypted. So read them straight from the file, without decoding the block.
                size = ends.item(stop - 1) - ends.item(first) + lengths.item(first)
                parts.append(read_unverified_block_payloads(self.files, fd, run, size, last=is_last))
            else:
                block = self._blocks.read(fd, segment.path, header, run, self.keys)
                if (tails := block.join_entry_payloads(indexes[first:stop], lengths[first:stop])) is None:
                    return None
                # If the payloads are a small part of the decoded block of Raft log entries, copy them, because a
                # memoryview would keep the whole block in memory.
                parts.append(tails if 4 * len(tails) > block.data_bytes else bytes(tails))
            first = stop
        return parts

    def _read(self, lo: int, hi: int, max_bytes: int) -> SizeLimitedEntryCollector:
        return self._read_entries_into_reader(SizeLimitedEntryCollector(self.files, max_bytes, keys=self.keys), lo, hi)

    def _read_entries_into_reader(
        self, reader: SizeLimitedEntryCollector, lo: int, hi: int
    ) -> SizeLimitedEntryCollector:
        self._require_index_range_in_log(lo, hi)
        at = lo
        while at < hi and not reader.full:
            segment, stop = self._find_segment_containing(at)
            header, former, run = self._locate_entry_in_segment(segment, at)
            stop = min(hi, stop, run.stop)
            with self._borrow_descriptor(segment, former) as fd:
                if header.packed:
                    block = self._blocks.read(fd, segment.path, header, run, self.keys)
                    reader.collect_entries_from_block(block, segment.path, run, lo=at, hi=stop)
                else:
                    reader.collect_entries_from_file(fd, segment.path, header, run, lo=at, hi=stop)
            at = stop
        if reader.entries:
            with self._lock:
                self._checked.add(reader.entries[0].index, reader.entries[-1].index + 1)
        return reader

    def _locate_entry_in_segment(
        self, segment: Segment, at: int
    ) -> tuple[SegmentHeader, ReplacedSegmentHandle, EntryRunLocation]:
        """Return the segment header, the file handle and the file offset for reading Raft log entry `at`. All three
        belong to the same version of the file, even if the segment is being rewritten concurrently.
        """
        while True:
            with self._lock:
                header = segment.header
            index = self._get_segment_index(segment)
            with self._lock:
                # A new header object means that packing or repair replaced the segment file while its offset index was
                # being loaded. The offsets may then be stale, so loop and load them again.
                if segment.header is header:
                    if at > index.last_index:
                        raise UnavailableError
                    return header, segment.replaced_file_handle, index.locate(at)

    def stored(self, index: int) -> EntryFileLocation | None:
        """Return the location of Raft log entry `index` on disk, so that its data can be sent to a replica with
        `sendfile`.

        This call never blocks. Returns None if the caller must use `read` instead: the entry is purged or its checksum
        not yet verified; its segment is damaged, packed, or may be compressed or encrypted; or the segment's offset
        index is not cached.
        """
        with self._lock:
            if index not in self._checked:
                return None
        try:
            segment, _ = self._find_segment_containing(index)
        except CompactedError, UnavailableError:
            return None
        with self._lock:
            segment_index, former = segment.index, segment.replaced_file_handle
            if segment_index is None or segment.header.transforms:
                return None
            if segment.header.packed or segment in self.damages:
                return None
            if segment.sequence in self._loaded:
                self._loaded.move_to_end(segment.sequence)
            if not segment_index.first_index <= index <= segment_index.last_index:
                return None
            location = segment_index.locate(index)
        return EntryFileLocation(
            files=self.files,
            descriptors=self._pool,
            path=segment.path,
            replaced_file_handle=former,
            first=location.first,
            offset=location.offset,
            index=index,
        )

    def replace_segment_file(
        self, segment: Segment, new: Path, *, header: SegmentHeader, index: SegmentOffsetIndex, stop: int
    ) -> bool:
        """Replace a Raft log segment file with its packed or repaired version, by renaming the synced file `new` over
        it. `stop` is the log index at which the next segment begins.

        Returns False if the log no longer has that segment with these entries. Readers that hold offsets into the old
        file keep reading the old file. This call blocks and raises OSError. The caller must sync the directory.
        """
        size = self.files.file_bytes(new)
        with self._naming:
            if (segment, stop) not in self.list_closed_segments():
                return False
            # Keep the old segment file open for readers that still have offsets into that file. The file is closed when
            # its last reader finishes or, without readers, when this method returns and holds no lock.
            former = segment.replaced_file_handle
            former.keep_file_open(self.files, segment.path)
            try:
                self.files.rename(new, segment.path)
            except OSError:
                segment.replaced_file_handle = ReplacedSegmentHandle()
                raise
            self._pool.close_descriptors_of_file(segment.path)
            with self._lock:
                # Always install a new header object, even if a repair left its values unchanged. Readers notice that
                # the segment file was replaced by comparing the header objects with `is`.
                segment.header, segment.index, segment.replaced_file_handle = (
                    replace(header),
                    index,
                    ReplacedSegmentHandle(),
                )
                segment.file_bytes, segment.rebuilt = size, False
                self._set_segments(self._segments)
        return True

    def _set_segments(self, segments: tuple[Segment, ...]) -> None:
        self._segments = segments
        self._starts = [segment.first_index for segment in segments]
        self._closed_bytes = sum(segment.file_bytes for segment in segments[:-1])
        self._active_bytes = segments[-1].file_bytes
        self.saved_bytes = {
            segment.first_index: max(0, after.header.previous_end - segment.file_bytes)
            for segment, after in pairwise(segments)
            if segment.header.packed
        }
        live = {segment.sequence for segment in segments[:-1]}
        for sequence in [sequence for sequence in self._loaded if sequence not in live]:
            del self._loaded[sequence]
        for segment in segments[:-1]:
            if segment.index is not None and segment.sequence not in self._loaded:
                self._cache_segment_index(segment)

    def _find_segment_containing(self, index: int) -> tuple[Segment, int]:
        """Return the segment file that contains Raft log entry `index`, and the first log index after that file. Raises
        CompactedError or UnavailableError if the entry is not in the log.
        """
        with self._lock:
            if index <= self._log_start.index:
                raise CompactedError
            if index > self._last_index:
                raise UnavailableError
            at = bisect_right(self._starts, index) - 1
            stop = self._starts[at + 1] if at + 1 < len(self._starts) else self._last_index + 1
            return self._segments[at], stop

    def _require_index_range_in_log(self, lo: int, hi: int) -> None:
        if lo <= self._log_start.index:
            raise CompactedError
        if hi > self._last_index + 1:
            raise UnavailableError

    @contextmanager
    def _borrow_descriptor(self, segment: Segment, former: ReplacedSegmentHandle) -> Iterator[int]:
        """Yield a descriptor for reading a Raft log segment file. If the file was rewritten meanwhile, yield the
        descriptor of the old file, which `former` keeps open.

        Corruption found inside the `with` block is recorded for repair. Raises CompactedError if the segment was
        purged.
        """
        try:
            with self._pool.borrow_descriptor(segment.path) as fd:
                yield former.choose_read_descriptor(fd)
        except CorruptRecordError as error:
            self.damages.record_damage(segment, error)
            raise
        except OSError as error:
            is_gone = isinstance(error, FileNotFoundError)
            if is_gone and segment not in self._segments:
                raise CompactedError from None
            if not is_gone and error.errno != errno.EIO:
                raise StorageError(f"cannot read {segment.path}: {error}") from error
            what = "the file is gone" if is_gone else f"cannot read it: {error}"
            damage = CorruptRecordError(segment.path, 0, what)
            self.damages.record_damage(segment, damage)
            raise damage from None

    def _get_segment_index(self, segment: Segment) -> SegmentOffsetIndex:
        """Return the index from Raft log entries to file offsets for a segment file. The index comes from the memory
        cache, else from the file's footer, else (if the footer is damaged) from a scan of the whole file.
        """
        index = segment.index
        if index is not None:
            with self._lock:
                if segment.sequence in self._loaded:
                    self._loaded.move_to_end(segment.sequence)
            return index
        with self._lock:
            if segment not in self._segments:
                raise CompactedError
            # Get the next segment file's header, which records where this segment's records must end, to check the
            # offset index against it.
            after = self._segments[self._segments.index(segment) + 1].header
            header, former = segment.header, segment.replaced_file_handle
        with self._borrow_descriptor(segment, former) as fd, self.damages.fail_fast_if_damaged(segment):
            found = read_segment_footer(self.files, fd)
            rebuilt = found is None or not is_segment_complete(header, *found, after)
            if found is None or rebuilt:
                replay = SegmentScanner(self.files, fd, header).run()
                if not is_segment_complete(header, replay.index, replay.end, after):
                    raise CorruptRecordError(segment.path, replay.end, replay.fault or "zeros where a record should be")
                found = replay.index, replay.end
                self.damages.record_damage(segment)
        with self._lock:
            # Cache the loaded offset index only if the segment still has the same header object. Otherwise packing or
            # repair has replaced the file meanwhile, and the offsets are stale.
            if segment.header is header:
                segment.index, segment.rebuilt = found[0], rebuilt
                segment.end = after.previous_end
                self._cache_segment_index(segment)
        return found[0]

    def _cache_segment_index(self, segment: Segment) -> None:
        self._loaded[segment.sequence] = segment
        self._loaded.move_to_end(segment.sequence)
        if len(self._loaded) > CACHED_SEGMENT_INDEXES_MAX:
            for sequence, old in self._loaded.items():
                # Do not evict an offset index that had to be rebuilt by scanning the whole segment file, because
                # loading it again would be slow.
                if not old.rebuilt:
                    old.index = None
                    del self._loaded[sequence]
                    break


@dataclass(frozen=True, slots=True, kw_only=True)
class EntryFileLocation:
    """Where to find Raft log entry `index` in the segment file `path`. The search starts at the file offset `offset`,
    which holds the earlier or same entry `first`.
    """

    files: FileSystem
    descriptors: ReadOnlyDescriptorPool
    path: Path
    replaced_file_handle: ReplacedSegmentHandle
    first: int
    offset: int
    index: int

    @contextmanager
    def opened(self, *, may_block: bool = True) -> Iterator[tuple[int, int, int]]:
        """Open the segment file that holds this Raft log entry, and yield (descriptor, offset, length) of the entry's
        data, ready for `sendfile`.

        This method is thread-safe, and the file stays readable in the `with` block even if it is purged. Raises
        FileNotFoundError if the file is already gone, BlockingIOError if disk access is needed and `may_block` is
        false, other OSErrors, and CorruptRecordError if the entry is not at its expected location.
        """
        with self.descriptors.borrow_descriptor(self.path, may_open=may_block) as named:
            fd = self.replaced_file_handle.choose_read_descriptor(named)
            yield fd, *self._find_data_offset_and_length(fd, may_block=may_block)

    def _find_data_offset_and_length(self, fd: int, *, may_block: bool) -> tuple[int, int]:
        offset, expected = self.offset, self.first
        for _ in range(SEARCHED_RECORDS_MAX):
            kind, flags, index, length = self._read_record_header(fd, offset, may_block=may_block)
            if kind == RecordKind.ENTRY:
                if index != expected:
                    raise CorruptRecordError(
                        self.path,
                        offset,
                        f"the segment file has Raft log entry {index} where entry {expected} should be",
                    )
                if index == self.index:
                    if flags:
                        raise CorruptRecordError(
                            self.path,
                            offset,
                            f"Raft log entry {index} is compressed or sealed (encrypted), "
                            "although its segment file should hold only plain entries",
                        )
                    return offset + RECORD_HEADER_BYTES, length
                expected += 1
            offset += RECORD_HEADER_BYTES + length
        raise CorruptRecordError(
            self.path,
            self.offset,
            f"Raft log entry {self.index} was not found after entry {self.first}, where the segment's index says it is",
        )

    def _read_record_header(self, fd: int, offset: int, *, may_block: bool) -> tuple[int, int, int, int]:
        read = self.files.pread if may_block else self.files.pread_if_cached
        header = read(fd, RECORD_HEADER_BYTES, offset)
        if header is None:
            raise BlockingIOError(
                f"the needed part of {self.path} is not in memory (the page cache), so reading it would block"
            )
        if len(header) < RECORD_HEADER_BYTES:
            raise CorruptRecordError(
                self.path, offset, f"the segment file ends where Raft log entry {self.index} should be"
            )
        crc, _, _, length, kind, _, flags, index, _ = RECORD_HEADER_STRUCT.unpack(header)
        if crc32(header[CRC_BYTES:]) != crc or length > RECORD_BODY_BYTES_MAX:
            raise CorruptRecordError(self.path, offset, "the checksum or length in a Raft log record's header is wrong")
        return int(kind), int(flags), int(index), int(length)
