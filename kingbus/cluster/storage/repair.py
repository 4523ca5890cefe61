"""Repairs corrupt Raft log segment files with entries fetched from another node, which are compressed and encrypted in
each way that the damaged file may have used.

A record is restored in place only if checksums prove that the rebuilt record equals the original: normally the next
record's header contains its checksum. The newest segment, which holds this node's Raft vote, can be repaired only in
that way. In older segments only the entries matter, so without such proof the file is rewritten from its intact entries
and the other node's, and renamed over the old file.

A segment's offset index is rebuilt without another node. Any other damage raises an error that names its location. This
module must not depend on how the other node is reached.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import chain, product
from pathlib import Path

from kingbus.base.crc import crc32
from kingbus.base.errors import REPLACE_MEMBER_ADVICE
from kingbus.base.security.secrets import NONCE_BYTES
from kingbus.cluster.storage.at_rest import LENGTH_PREFIX_BYTES, EntryEncoder, LogEncodingSettings, LogEncryptionKeyring
from kingbus.cluster.storage.block import MetadataLengthFunction, encode_entry_block
from kingbus.cluster.storage.block_reader import read_and_verify_entry_block
from kingbus.cluster.storage.crash_scan import (
    check_for_torn_write,
    find_log_segment_chain,
    get_synced_offset_from_idle_mark,
    scan_last_segment,
)
from kingbus.cluster.storage.errors import CorruptRecordError, StorageError
from kingbus.cluster.storage.files import FileSystem, LocalFileSystem, open_descriptor, write_all_buffers
from kingbus.cluster.storage.layout import LOCK_FILE
from kingbus.cluster.storage.packing import PackedSegmentWriter
from kingbus.cluster.storage.record import (
    CRC_BYTES,
    ENTRY_TYPES_BY_NUMBER,
    RECORD_BODY_BYTES_MAX,
    RECORD_HEADER_BYTES,
    RECORD_HEADER_STRUCT,
    SYNC_MARK_RECORD_BYTES,
    LogStart,
    RecordKind,
    SyncMarkRecord,
    encode_control_record,
    encode_hard_state,
    encode_record_header,
)
from kingbus.cluster.storage.replay import SegmentScanner, read_idle_sync_mark
from kingbus.cluster.storage.segment import (
    REPAIR_TEMP_FILE,
    SYNC_MARK_FILE,
    Segment,
    SegmentHeader,
    SegmentOffsetIndex,
    encode_segment_footer,
    is_segment_complete,
    parse_segment_sequence_number,
    read_segment_footer,
    read_segment_header,
    try_fix_one_byte_in_header,
)
from kingbus.raft.types import Entry, EntryType, HardState

PADDING_RECORD_BYTES_MAX = 32 << 20
ENTRIES_PER_FETCH = 256
COMMIT_INDEX_GUESSES_MAX = 1 << 12
"""A damaged record of Raft's hard state is rebuilt by guessing its commit index until the checksum matches. At most
this many indexes are tried, because with more guesses a wrong value could match by chance.
"""

FetchEntriesFunction = Callable[[int, int], Sequence[Entry]]
"""A function that fetches the Raft log entries with the indexes lo to hi - 1 from another node. It may return only the
first few of them, and raises KingbusError on failure.
"""

COMMON_ZSTD_LEVELS = (0, 1, 3, 9)
"""The zstd levels that are tried, besides the configured level, to reproduce a corrupt Raft log record byte for byte. A
segment file does not record which level was used.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class RepairEntryProvider:
    """Supplies the data for repairing a Raft log: fetches entries from another node, and compresses and encrypts them
    as the damaged file had them.

    `level` is the zstd level, if it is known. The entries up to `start` are purged and cannot be fetched.
    """

    fetch: FetchEntriesFunction
    keys: LogEncryptionKeyring
    head_bytes: MetadataLengthFunction
    level: int = 0
    start: LogStart = field(default_factory=LogStart)

    def iter_possible_record_bodies(
        self, segment: Segment, entries: Sequence[Entry], nonce: bytes
    ) -> Iterator[tuple[bytes, int]]:
        """Yield each way in which these Raft log entries may have been stored in the file `segment`, as (bytes,
        encoding flags), one for each likely zstd level. A repair compares the results with the surviving checksums.

        All results are encrypted with the same nonce, so at most one of them may be written to disk. Raises
        MissingEncryptionKeyError if the segment's key is missing.
        """
        header, one, cipher = segment.header, entries[0], None
        if header.key_id:
            self.keys.require_key(header.key_id, segment.path)
            cipher = self.keys.get_segment_cipher(header.key_id, header.segment_id)
        key = next((key for key in self.keys if key.key_id == header.key_id), None)
        for level in dict.fromkeys((self.level, *COMMON_ZSTD_LEVELS)) if header.transforms else (0,):
            if header.packed:
                yield encode_entry_block(entries, self.head_bytes, level=level, cipher=cipher, nonce=nonce)[1:]
                continue
            packer = EntryEncoder(LogEncodingSettings(level=level, key=key), self.keys, lambda _: nonce)
            is_command = one.type is EntryType.NORMAL and one.data
            if is_command and (packed := packer.pack(one.data, None)):
                body, _ = packer.finish(packed, header.segment_id, index=one.index, term=one.term, entry_type=one.type)
                yield body, packed.flags
            else:
                yield one.data, 0


class UnrepairableRecordError(CorruptRecordError):
    """Raised if a damaged Raft log record cannot be repaired, because nothing that was rebuilt from another node's
    entries can be proven to equal the original.
    """

    hint = f"check the disk, and try another member's copy; then {REPLACE_MEMBER_ADVICE}"


@dataclass(frozen=True, slots=True, kw_only=True)
class RepairResult:
    """One completed repair of the Raft log segment file `path`. `what` describes the repair for the operator, and
    `entries` is the number of entries that were fetched from another node.
    """

    path: Path
    what: str
    entries: int = 0


def repair_stopped_node_log(
    directory: Path,
    fetch: FetchEntriesFunction,
    *,
    files: FileSystem | None = None,
    keys: LogEncryptionKeyring | None = None,
    head_bytes: MetadataLengthFunction = len,
) -> Iterator[RepairResult]:
    """Repair the damaged Raft log of a stopped node with entries that `fetch` gets from another node, and yield each
    repair once it is synced.

    This call blocks. It is safe to interrupt at any step and to repeat. `head_bytes` gives the length of an entry's
    leading metadata, which is needed to rebuild a packed segment.

    Raises DirectoryInUseError, UnrepairableRecordError, CorruptRecordError if a segment or its initial records are
    lost, MissingEncryptionKeyError if data must be encrypted with a key that is not in `keys`, and the errors of
    `fetch`.
    """
    source = RepairEntryProvider(fetch=fetch, keys=keys or LogEncryptionKeyring(), head_bytes=head_bytes)
    files = files or LocalFileSystem()
    lock = files.lock(directory / LOCK_FILE)
    try:
        if REPAIR_TEMP_FILE in files.names(directory):
            files.unlink(directory / REPAIR_TEMP_FILE)
        yield from _repair_segment_headers(files, directory)
        # Repair the newest segment file first, because it records the Raft log's first index, which determines which
        # older files belong to the log.
        yield from _repair_last_segment(files, directory, source)
        found = find_log_segment_chain(files, directory)
        if found is None:
            raise StorageError(f"{directory} holds no log")
        source = replace(source, start=found.last_segment_scan.log_start)
        for segment, after in zip(found.segments, found.segments[1:], strict=False):
            if done := _repair_closed_segment(files, segment, after.header, source):
                yield done
    except OSError as error:
        raise StorageError(f"cannot repair the log in {directory}: {error}") from error
    finally:
        files.unlock(lock)


def _repair_segment_headers(files: FileSystem, directory: Path) -> Iterator[RepairResult]:
    """Repair each Raft log segment file in `directory` whose header has exactly one damaged byte, and yield the
    repairs.

    A header cannot be fetched from another node, but its checksum is enough to find and correct one wrong byte.
    """
    for path in (directory / name for name in files.names(directory) if parse_segment_sequence_number(name)):
        fd = files.open(path, write=True)
        try:
            read_segment_header(files, fd, path)
        except StorageError:
            if header := try_fix_one_byte_in_header(files, fd):
                _write_durably(files, fd, header, 0)
                yield RepairResult(path=path, what="the segment file's damaged header was restored")
        finally:
            files.close(fd)


def _repair_closed_segment(
    files: FileSystem, segment: Segment, after: SegmentHeader, source: RepairEntryProvider
) -> RepairResult | None:
    with open_descriptor(files, segment.path, write=True) as fd:
        repair = ClosedSegmentRepairer(files, fd, segment, after, source)
        if not repair.repair_in_place():
            repair.rewrite_and_install_segment(lambda new, _: files.rename(new, segment.path))
        return repair.done


class ClosedSegmentRepairer:
    """Repairs one closed segment file of the Raft log with entries from another node. Call `repair_in_place` first, and
    then `rewrite_and_install_segment` if damage remains.

    Both methods block, and raise OSError and the errors of `source`. `fault` is the last damage found in the records,
    and `done` is the last repair made.
    """

    def __init__(
        self, files: FileSystem, fd: int, segment: Segment, after: SegmentHeader, source: RepairEntryProvider
    ) -> None:
        self._files = files
        self._fd = fd
        self._segment = segment
        self._after = after
        self._source = source
        self._replay = SegmentScanner(files, fd, segment.header)
        self._footer = footer = read_segment_footer(files, fd)
        self._index = footer[0] if footer and is_segment_complete(segment.header, *footer, after) else segment.index
        self._taken = 0
        self.fault: CorruptRecordError | None = None
        self.done: RepairResult | None = None

    def repair_in_place(self, pause: Callable[[], None] = lambda: None) -> bool:
        """Repair the Raft log segment without rewriting the file: restore its header, its footer, and each damaged
        record whose rebuilt bytes match the stored checksums.

        Returns True if no damage is left.
        """
        files, fd, segment, replay = self._files, self._fd, self._segment, self._replay
        header = segment.header.pack()[0]
        if files.pread(fd, len(header), 0) != header:
            _write_durably(files, fd, header, 0)
            self._record_repair("the segment file's damaged header was restored")
        while True:
            for _ in replay.steps():
                pause()
            if is_segment_complete(segment.header, replay.index, replay.end, self._after):
                break
            self.fault = CorruptRecordError(segment.path, replay.end, replay.fault or "it is truncated")
            lost = _DamagedRecordRebuilder(files, fd, segment, replay, self._source)
            if (found := lost.rebuild_in_closed_segment(self._fetch_damaged_entries)) is None:
                return False
            what, record, taken = found
            _write_durably(files, fd, record, replay.end)
            self._taken += taken
            self._record_repair(f"{what} was restored in the segment file, which was damaged at byte {replay.end}")
            replay.resume_after_repair()
        if self._footer != (replay.index, replay.end):
            _write_footer(files, fd, replay.index, replay.end, replay.previous)
            self._record_repair("the index of entry offsets at the end of the segment file was rebuilt")
        return True

    def _fetch_damaged_entries(self) -> list[Entry]:
        """Fetch from another node the Raft log entries that belong in the damaged record.

        The list is empty if the next segment has overwritten those entries, or if the record is a block whose range of
        entries is unknown.
        """
        first = self._replay.index.last_index + 1
        if first >= self._after.first_index:
            return []
        if not self._segment.header.packed:
            return list(self._fetch_entries_from_peer(first, first + 1))
        return list(self._fetch_entries_from_peer(first, self._index.locate(first).stop)) if self._index else []

    def rewrite_and_install_segment(self, install: Callable[[Path, SegmentOffsetIndex], None]) -> None:
        """Write a repaired copy of the corrupt Raft log segment to a temporary file, sync it, and call `install` with
        the file's path and offset index to rename it over the original.
        """
        files, path = self._files, self._segment.path.parent / REPAIR_TEMP_FILE
        fd = files.open(path, create=True)
        try:
            install(
                path,
                self._rewrite_packed_segment(fd) if self._segment.header.packed else self._rewrite_unpacked_segment(fd),
            )
        except BaseException:
            with suppress(FileNotFoundError):
                # The repair failed, so delete the half-written copy of the segment file, which may be what filled the
                # disk.
                files.unlink(path)
            raise
        finally:
            files.close(fd)
        files.sync_directory(path.parent)
        fault = self._replay.fault or "it is truncated"
        self._record_repair(
            f"the segment file was written again, because it was damaged at byte {self._replay.end}: {fault}"
        )

    def _record_repair(self, what: str) -> None:
        self.done = RepairResult(path=self._segment.path, what=what, entries=self._taken)

    def _rewrite_packed_segment(self, fd: int) -> SegmentOffsetIndex:
        files, segment, source = self._files, self._segment, self._source
        header, known = segment.header, self._index or self._replay.index
        if header.key_id:
            source.keys.require_key(header.key_id, segment.path)
        # The segment header has one flag for "compressed or encrypted", so compress the rewritten blocks in either
        # case. That costs little for an encrypted segment, whose blocks must be read whole anyway.
        level = int(header.transforms)
        writer = PackedSegmentWriter(files, fd, header, keys=source.keys, level=level, head_bytes=source.head_bytes)
        at = header.first_index
        while at < self._after.first_index:
            stop = self._after.first_index
            if at <= known.last_index:
                run = known.locate(at)
                stop = min(stop, run.stop)
                with suppress(CorruptRecordError):
                    writer.append_encoded_block(*read_and_verify_entry_block(files, self._fd, segment.path, run)[:3])
                    at = stop
            writer.add(self._fetch_entries_from_peer(at, stop))
            self._taken += stop - at
            at = stop
        writer.finish()
        self._require_consistent_segment_terms(writer.index)
        return writer.index

    def _rewrite_unpacked_segment(self, fd: int) -> SegmentOffsetIndex:
        """Write a repaired copy of an unpacked Raft log segment to `fd`, and return its offset index. The copy is
        padded to the original length, because the next segment's header records that length.
        """
        files, end = self._files, self._after.previous_end
        header, previous = self._segment.header.pack()
        at, index = (write_all_buffers(files, fd, [header], 0), SegmentOffsetIndex(self._segment.first_index))

        def put(entry: Entry, body: bytes, flags: int) -> None:
            nonlocal at, previous
            index.add(entry.index, entry.term, at)
            head, previous = _encode_entry_record_header(RecordKind.ENTRY, entry, body, flags, previous)
            at = write_all_buffers(files, fd, [head, body], at)

        for entry, body, flags in self._iter_intact_or_fetched_entries():
            room = end - at - RECORD_HEADER_BYTES - len(body)
            while entry.index == self._after.first_index - 1 and room >= RECORD_HEADER_BYTES:
                # Pad the file to its original length with a dummy entry. The dummy has the same index as the real last
                # entry, which follows and so overwrites the dummy in the Raft log.
                size = room if room <= PADDING_RECORD_BYTES_MAX else PADDING_RECORD_BYTES_MAX // 2
                put(Entry(entry.term, entry.index), bytes(size - RECORD_HEADER_BYTES), 0)
                room -= size
            put(entry, body, flags)
        if at != end:
            raise self._make_cannot_repair_error(
                f"the rebuilt Raft log segment ends at byte {at}, but the next segment's header "
                f"expects it to end at byte {end}"
            )
        self._require_consistent_segment_terms(index)
        _write_footer(files, fd, index, end, previous)
        return index

    def _iter_intact_or_fetched_entries(self) -> Iterator[tuple[Entry, bytes, int]]:
        """Yield (entry, stored bytes, encoding flags) for every Raft log entry of the corrupt segment file, in order.
        Intact entries come from the file, and damaged ones are fetched from another node.
        """
        at, stop = self._segment.first_index, self._after.first_index
        for found in _iter_intact_entries(self._files, self._fd, self._index):
            if at <= found[0].index < stop:
                yield from self._fetch_and_encode_peer_entries(at, found[0].index)
                yield found
                at = found[0].index + 1
        yield from self._fetch_and_encode_peer_entries(at, stop)

    def _fetch_and_encode_peer_entries(self, lo: int, hi: int) -> Iterator[tuple[Entry, bytes, int]]:
        for entry in self._fetch_entries_from_peer(lo, hi):
            nonce = self._files.random_bytes(NONCE_BYTES)
            bodies = self._source.iter_possible_record_bodies(self._segment, [entry], nonce)
            self._taken += 1
            yield entry, *min(bodies, key=lambda each: len(each[0]))

    def _fetch_entries_from_peer(self, lo: int, hi: int) -> Iterator[Entry]:
        """Yield Raft log entries `lo` to `hi` - 1, fetched from another node. Entries that are already purged are
        yielded as empty placeholders.
        """
        start = self._source.start
        while lo < min(hi, start.index + 1):
            yield Entry(self._index.term(lo) if self._index else start.term, lo)
            lo += 1
        while lo < hi:
            entries = self._source.fetch(lo, min(hi, lo + ENTRIES_PER_FETCH))[: hi - lo]
            if not entries or any(each.index != at for at, each in enumerate(entries, lo)):
                raise self._make_cannot_repair_error(
                    f"the Raft log cannot be repaired, because the peer did not send entry {lo}"
                )
            yield from map(self._require_matching_entry_term, entries)
            lo += len(entries)

    def _require_matching_entry_term(self, entry: Entry) -> Entry:
        if self._index is not None and entry.term != self._index.term(entry.index):
            raise self._make_cannot_repair_error(
                f"Raft log entry {entry.index} has term {entry.term} on the other node, but had "
                f"term {self._index.term(entry.index)} on this node"
            )
        return entry

    def _require_consistent_segment_terms(self, index: SegmentOffsetIndex) -> None:
        terms = [self._segment.header.previous_term, *index.terms]
        if terms != sorted(terms) or terms[-1] != self._after.previous_term:
            raise self._make_cannot_repair_error(
                "the other node has a different Raft log: the terms of its entries do not fit this segment file"
            )

    def _make_cannot_repair_error(self, what: str) -> UnrepairableRecordError:
        return UnrepairableRecordError(self._segment.path, self._replay.end, what)


def _write_footer(files: FileSystem, fd: int, index: SegmentOffsetIndex, end: int, previous: int) -> None:
    _write_durably(files, fd, encode_segment_footer(index, end, previous), end, is_last=True)


def _write_durably(files: FileSystem, fd: int, data: bytes, at: int, *, is_last: bool = False) -> None:
    """Write and sync `data` at the offset `at`, truncating the file after it if `is_last` is set.

    If the sync fails, the old bytes are written back, so that the next attempt does not trust data that is only in the
    page cache.
    """
    before = files.pread(fd, len(data), at)
    end = write_all_buffers(files, fd, [data], at)
    if is_last:
        files.truncate(fd, end)
    try:
        files.fsync(fd)
    except OSError:
        write_all_buffers(files, fd, [before.ljust(len(data), b"\0")], at)
        raise


def _encode_entry_record_header(
    kind: RecordKind, first: Entry, body: bytes, flags: int, previous: int
) -> tuple[bytes, int]:
    return encode_record_header(
        previous=previous,
        body_crc=crc32(body),
        length=len(body),
        kind=kind,
        entry_type=first.type,
        index=first.index,
        term=first.term,
        flags=flags,
    )


def _iter_intact_entries(
    files: FileSystem, fd: int, index: SegmentOffsetIndex | None
) -> Iterator[tuple[Entry, bytes, int]]:
    """Yield the Raft log entries that are still intact in a damaged segment file, each as (`Entry` without data, stored
    body, encoding flags).

    An entry is intact if its checksums match and it has the term that the segment's `index` records. Without `index`
    nothing is yielded, because a file can hold several entries with the same log index, and it is then unknown which
    one is valid.
    """
    if index is None:
        return
    size = files.size(fd)
    for number, begin in enumerate(index.offsets):
        more = number + 1 < len(index.offsets)
        end = index.offsets[number + 1] if more else size
        stop = index.points[number + 1] if more else index.last_index + 1
        at = begin
        while at + RECORD_HEADER_BYTES <= end:
            header = files.pread(fd, RECORD_HEADER_BYTES, at)
            if not _read_record_kind(header):
                # This record's header is damaged, so its length is unknown. Continue at the next record offset that is
                # listed in the segment file's index.
                break
            _, _, body_crc, length, kind, entry_type, flags, found, term = RECORD_HEADER_STRUCT.unpack(header)
            if length > RECORD_BODY_BYTES_MAX or kind == RecordKind.INDEX:
                break
            if (
                kind == RecordKind.ENTRY
                and entry_type < len(ENTRY_TYPES_BY_NUMBER)
                and index.first_index <= found < stop
                and index.term(found) == term
            ):
                body = files.pread(fd, length, at + RECORD_HEADER_BYTES)
                if len(body) == length and crc32(body) == body_crc:
                    yield Entry(term, found, ENTRY_TYPES_BY_NUMBER[entry_type]), body, flags
            at += RECORD_HEADER_BYTES + length


def _repair_last_segment(files: FileSystem, directory: Path, source: RepairEntryProvider) -> Iterator[RepairResult]:
    while True:
        found = scan_last_segment(files, directory)
        if found is None:
            raise StorageError(f"{directory} holds no log")
        segment, replay = found
        with open_descriptor(files, segment.path, write=True) as fd:
            try:
                check_for_torn_write(files, fd, segment, replay)
                return
            except CorruptRecordError:
                idle = read_idle_sync_mark(files, directory / SYNC_MARK_FILE)
                if idle is not None and idle.position > segment.sequence:
                    # A newer Raft log segment file once existed and is now missing. Repairing this file cannot bring
                    # that one back, so give up.
                    raise
            what, record, taken = _DamagedRecordRebuilder(files, fd, segment, replay, source).rebuild_in_last_segment()
            _write_durably(files, fd, record, replay.end)
        yield RepairResult(path=segment.path, what=f"{what} at byte {replay.end}", entries=taken)


class _DamagedRecordRebuilder:
    """Rebuilds the first damaged record of a Raft log segment file, by generating what the record might have been and
    testing each guess against the surviving checksums.
    """

    def __init__(
        self, files: FileSystem, fd: int, segment: Segment, replay: SegmentScanner, source: RepairEntryProvider
    ) -> None:
        self._files = files
        self._fd = fd
        self._segment = segment
        self._replay = replay
        self._source = source
        self._at = replay.end
        self._previous = replay.previous

    def rebuild_in_last_segment(self) -> tuple[str, bytes, int]:
        """Rebuild the first damaged record of the Raft log's newest segment file. Raises UnrepairableRecordError if no
        guess matches the surviving checksums.

        Returns a description of the record, its bytes, and how many entries were fetched from another node.
        """
        if found := self._find_matching_rebuilt_record(
            self._guess_sync_mark_records(),
            self._guess_hard_state_records(),
            self._guess_log_start_records(),
            self._guess_entry_records(),
        ):
            return found
        fault = self._replay.fault or "zeros where a record should be"
        raise UnrepairableRecordError(
            self._segment.path,
            self._at,
            f"{fault}; the record cannot be repaired, because no rebuilt version matches the surviving checksums",
        )

    def rebuild_in_closed_segment(self, entries: Callable[[], list[Entry]]) -> tuple[str, bytes, int] | None:
        """Rebuild the damaged record of a closed Raft log segment, or return None if no guess matches the surviving
        checksums.

        `entries` fetches the entries that the record may hold. Returns a description of the record, its bytes, and how
        many entries came from another node.
        """
        own = () if self._segment.header.packed else (self._guess_sync_mark_records(), self._guess_hard_state_records())
        return self._find_matching_rebuilt_record(*own) or self._find_matching_rebuilt_record(
            self._iter_candidate_entry_records(entries())
        )

    def _find_matching_rebuilt_record(
        self, *kinds: Iterator[tuple[str, bytes, int, int]]
    ) -> tuple[str, bytes, int] | None:
        for what, record, crc, taken in chain(*kinds):
            if self._matches_original_record(record, crc):
                is_there = self._files.pread(self._fd, len(record), self._at) == record
                # If the file already contains exactly these bytes, the damage is elsewhere and writing them would
                # repair nothing, so report failure.
                return None if is_there else (what, record, taken)
        return None

    def _matches_original_record(self, record: bytes, crc: int) -> bool:
        """Return whether a rebuilt Raft log record provably equals the damaged original.

        Any of three facts proves that: the next record's header contains the rebuilt record's checksum; the damaged
        record's own header is intact and equal; or the separate sync mark file says that the log ends right after this
        record.
        """
        end = self._at + len(record)
        header = self._files.pread(self._fd, RECORD_HEADER_BYTES, end)
        if len(header) == RECORD_HEADER_BYTES:
            found_crc, previous, *_ = RECORD_HEADER_STRUCT.unpack(header)
            if crc32(header[CRC_BYTES:]) == found_crc and previous == crc:
                return True
            if crc32(header[CRC_BYTES:]) == found_crc and found_crc:
                return False
        # Accept the rebuilt record if its header equals the header on disk. A header contains the checksum of the body,
        # so the rebuilt body must be right too.
        own = self._files.pread(self._fd, RECORD_HEADER_BYTES, self._at)
        if len(own) == RECORD_HEADER_BYTES and own == record[:RECORD_HEADER_BYTES]:
            return True
        return _idle_sync_mark_has_offset(self._files, self._segment, end)

    def _guess_sync_mark_records(self) -> Iterator[tuple[str, bytes, int, int]]:
        idle = _idle_sync_mark_has_offset(self._files, self._segment, self._at + SYNC_MARK_RECORD_BYTES)
        # A sync mark stores an earlier record boundary of the segment file. Listing all boundaries as guesses is slow,
        # so do that only if the damaged record has a sync mark's type or length.
        around = self._files.pread(self._fd, SYNC_MARK_RECORD_BYTES + RECORD_HEADER_BYTES, self._at)
        is_mark = _read_record_kind(around[:RECORD_HEADER_BYTES]) == RecordKind.SYNCED or _read_record_kind(
            around[SYNC_MARK_RECORD_BYTES:]
        )
        begin = self._segment.header.size
        ends = _list_record_boundaries(self._files, self._fd, begin, self._at) if is_mark and not idle else [self._at]
        for synced in ends:
            mark = SyncMarkRecord(segment_id=self._segment.header.segment_id, position=self._at, synced=synced)
            record, crc = encode_control_record(RecordKind.SYNCED, mark.pack(), self._previous)
            yield "a mark", record, crc, 0

    def _guess_hard_state_records(self) -> Iterator[tuple[str, bytes, int, int]]:
        known, index = self._replay.hard_state, self._replay.index
        terms = {known.term, max(known.term, index.last_term)}
        stop = min(index.last_index, known.commit + COMMIT_INDEX_GUESSES_MAX) + 1
        for term, vote, commit in product(terms, {known.vote, 0}, range(known.commit, stop)):
            body = encode_hard_state(HardState(term, vote, commit))
            record, crc = encode_control_record(RecordKind.HARD_STATE, body, self._previous)
            yield "a hard state", record, crc, 0

    def _guess_log_start_records(self) -> Iterator[tuple[str, bytes, int, int]]:
        """Yield guesses for a damaged LOG_START record, in which a purge stored the Raft log's new first index. Only
        indexes within the oldest segment file are tried.
        """
        known, (oldest, stop) = self._replay.log_start, self._get_log_start_guess_bounds()
        last_term = self._replay.index.last_term
        tried = 0
        for index in range(max(oldest.first_index - 1, known.index), stop):
            terms = range(max(oldest.previous_term, known.term), last_term + 1)
            if index >= self._segment.first_index:
                terms = range(self._replay.index.term(index), self._replay.index.term(index) + 1)
            for term in terms:
                tried += 1
                if tried > COMMIT_INDEX_GUESSES_MAX:
                    return
                start = replace(known, index=index, term=term)
                record, crc = encode_control_record(RecordKind.LOG_START, start.pack(), self._previous)
                yield "the record of the start of the Raft log", record, crc, 0

    def _get_log_start_guess_bounds(self) -> tuple[SegmentHeader, int]:
        """Return the header of the oldest Raft log segment file, and the index below which the log's start must lie.
        The two bound the guesses for a damaged record of the log's start.
        """
        files, directory = self._files, self._segment.path.parent
        names = [name for name in files.names(directory) if parse_segment_sequence_number(name) is not None]
        headers = []
        for name in names[:2]:
            with open_descriptor(files, directory / name) as fd:
                headers.append(read_segment_header(files, fd, directory / name))
        stop = headers[1].first_index - 1 if len(headers) > 1 else self._replay.index.last_index + 1
        return headers[0], stop

    def _guess_entry_records(self) -> Iterator[tuple[str, bytes, int, int]]:
        # The damaged record holds either the next Raft log entry or, after a leader election, an entry that overwrote
        # uncommitted entries. So try the other node's entries from the next index backwards; that node does not have
        # the overwritten entries.
        stop = self._replay.index.last_index + 2
        first = max(self._replay.hard_state.commit + 1, self._segment.first_index)
        first = min(max(first, stop - ENTRIES_PER_FETCH), stop - 1)
        for number in range(stop - 1, first - 1, -1):
            for entry in self._source.fetch(number, number + 1):
                if entry.index == number:
                    yield from self._iter_candidate_entry_records([entry])

    def _iter_candidate_entry_records(self, entries: list[Entry]) -> Iterator[tuple[str, bytes, int, int]]:
        if not entries:
            return
        first, is_block = entries[0], self._segment.header.packed
        kind = RecordKind.BLOCK if is_block else RecordKind.ENTRY
        what = f"the block of entry {first.index}" if is_block else f"entry {first.index}"
        # Encrypt the rebuilt record with the damaged record's nonce, to reproduce the same bytes. Reusing the nonce is
        # safe, because the result is written only if it equals the original ciphertext.
        nonce = self._files.pread(self._fd, NONCE_BYTES, self._at + RECORD_HEADER_BYTES + LENGTH_PREFIX_BYTES)
        for body, flags in self._source.iter_possible_record_bodies(self._segment, entries, nonce.ljust(NONCE_BYTES)):
            header, crc = _encode_entry_record_header(kind, first, body, flags, self._previous)
            yield what, header + body, crc, len(entries)


def _read_record_kind(header: bytes) -> int:
    """Return the `RecordKind` number from the header of a record in a Raft log segment file, or 0 if the header is
    truncated or its checksum is wrong.
    """
    if len(header) < RECORD_HEADER_BYTES or crc32(header[CRC_BYTES:]) != RECORD_HEADER_STRUCT.unpack(header)[0]:
        return 0
    return int(RECORD_HEADER_STRUCT.unpack(header)[4])


def _idle_sync_mark_has_offset(files: FileSystem, segment: Segment, end: int) -> bool:
    idle = read_idle_sync_mark(files, segment.path.parent / SYNC_MARK_FILE)
    return get_synced_offset_from_idle_mark(segment, idle) == end


def _list_record_boundaries(files: FileSystem, fd: int, begin: int, end: int) -> list[int]:
    """List the file offsets from `begin` to `end` at which records of a Raft log segment start, highest first. A sync
    always ends at such an offset, so these are the possible values of a damaged sync mark.
    """
    found = []
    at = begin
    while at <= end:
        found.append(at)
        header = files.pread(fd, RECORD_HEADER_BYTES, at)
        if len(header) < RECORD_HEADER_BYTES:
            break
        at += RECORD_HEADER_BYTES + RECORD_HEADER_STRUCT.unpack(header)[3]
    return found[::-1]
