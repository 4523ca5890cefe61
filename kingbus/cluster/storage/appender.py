"""Writes the Raft log: appends records to the newest segment file, and starts a new segment file when that one is full.

Only one thread may write at a time. Each write returns a `LogWriteResult` that tells readers what changed. This order
of steps keeps the log safe in a crash:
* The old segment is synced before the new segment gets its final file name.
* A new segment's first records are synced before the file gets that name, and the name is synced
  before anything in the segment counts as written.
* A segment file is deleted only after a synced newer segment no longer depends on it.
* Zeros are written only after the last record, between a write and its sync; see `zeros_ahead`.

After an operating system error the disk's content is unknown, so callers raise FatalStorageError and the process ends.
A full disk is the exception: space is checked before any irreversible step, and a failed append goes back to the
previous end of the file, beyond which nothing was acknowledged. A failed sync is always fatal, even on a full disk.
"""

from bisect import bisect_right
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from threading import Lock

from kingbus.base.crc import crc32
from kingbus.base.inputs.units import format_size
from kingbus.cluster.storage.at_rest import (
    ENCODING_OVERHEAD_BYTES_MAX,
    CompressedEntryData,
    EntryEncoder,
    LogEncodingSettings,
    LogEncryptionKeyring,
)
from kingbus.cluster.storage.errors import DiskFullError, StorageError
from kingbus.cluster.storage.files import Buffer, FileSystem, is_out_of_disk_space, open_descriptor, write_all_buffers
from kingbus.cluster.storage.record import (
    HARD_STATE_RECORD_BYTES,
    RECORD_BODY_BYTES_MAX,
    RECORD_HEADER_BYTES,
    SYNC_MARK_RECORD_BYTES,
    LogStart,
    RecordKind,
    SyncMarkRecord,
    encode_control_record,
    encode_hard_state,
    encode_record_header,
    encode_records_around_entry,
)
from kingbus.cluster.storage.segment import (
    PREALLOCATED_SEGMENT_FILE,
    SYNC_MARK_FILE,
    Segment,
    SegmentHeader,
    SegmentOffsetIndex,
    encode_segment_footer,
    format_segment_file_name,
)
from kingbus.cluster.storage.zeros_ahead import SegmentZeroFiller
from kingbus.raft.types import Entry, EntryType, HardState

COPIED_ENTRY_DATA_BYTES_MAX = 4096
"""The data of a Raft log entry up to this size is copied into the same write buffer as the entry's header. For small
entries, one shared buffer is cheaper for the kernel than two buffers for each entry.
"""
SEGMENT_TO_FOOTER_SIZE_RATIO = 128
"""Before a Raft log segment file is closed, 1/128 of the segment size must be free on the disk for the file's footer.
The footer is an index that takes 16 bytes for every 128 or more entries.
"""
_ENTRY_WRITE_OVERHEAD_BYTES_MAX = (
    SYNC_MARK_RECORD_BYTES + RECORD_HEADER_BYTES + ENCODING_OVERHEAD_BYTES_MAX + HARD_STATE_RECORD_BYTES
)
"""The maximum number of bytes that are written along with one Raft log entry's data: a sync mark, the record header,
the overhead of encryption, and the Raft hard state.
"""


@dataclass(slots=True, kw_only=True)
class LogWriteResult:
    """The effects of one write to the Raft log, which `RaftLogStore.publish` then makes visible to readers.

    `segments` is the new list of segment files, if the list changed. `complete_segment_indexes` has the complete offset
    index of each segment that the write closed or began. `index_additions` holds the additions to the offset index of
    the segment being written.
    """

    last_index: int
    hard_state: HardState
    log_start: LogStart
    active_segment: Segment
    end: int
    index_additions: SegmentOffsetIndex | None
    segments: tuple[Segment, ...] | None = None
    complete_segment_indexes: list[tuple[Segment, SegmentOffsetIndex, int, int]] = field(default_factory=list)
    obsolete_segments: list[Segment] = field(default_factory=list)


class RaftLogAppender:
    """Appends records to the newest segment file of the Raft log, and starts a new segment when that file is full.

    `load_index` returns the offset index of a closed segment, from disk if necessary. `may_preallocate` takes the total
    size of the closed segments and says whether one more segment may be preallocated. `at_rest` gives the compression
    and encryption of new entries, and `keys` contains the encryption key. If the newest segment was begun with other
    such settings, a new segment is started.
    """

    def __init__(
        self,
        files: FileSystem,
        directory: Path,
        *,
        segment_bytes: int,
        cluster_id: int,
        member_id: int,
        may_preallocate: Callable[[int], bool],
        load_index: Callable[[Segment], SegmentOffsetIndex],
        at_rest: LogEncodingSettings,
        keys: LogEncryptionKeyring,
    ) -> None:
        self._files = files
        self._directory = directory
        self._segment_bytes = segment_bytes
        self._cluster_id = cluster_id
        self._member_id = member_id
        self._may_preallocate = may_preallocate
        self._load_index = load_index
        self._at_rest = at_rest
        self.packer = EntryEncoder(at_rest, keys, files.random_bytes) if at_rest.compresses_or_encrypts else None
        self._zeros = SegmentZeroFiller(
            files, segment_bytes=segment_bytes, is_enabled=files.overwrites_in_place(directory)
        )

        self.segments: list[Segment] = []
        self.hard_state = HardState()
        self.log_start = LogStart()
        self.last_index = 0
        self.space_exhausted = False

        self._fd = -1
        self._offset = 0
        self._previous = 0
        # The segment file that is being written has been synced to disk up to this offset.
        self._synced = 0
        # The size of the segment file when `note_idle` last marked it as fully synced, or when the file was created. If
        # the file has not grown since, no new mark is needed.
        self._marked = 0
        # The file offset of the first entry in the current segment file. A record at this offset is written even if it
        # exceeds the segment size, because a new segment would have no more room.
        self._fresh_end = 0
        # Whether the segment file being written was begun with the current compression and encryption settings. If not,
        # the next write starts a new segment.
        self._is_of_form = True
        self._next_ready = False
        self._taking_next = Lock()
        self._mark_fd = -1
        # The index from Raft log entries to offsets in the segment file being written. It covers the whole file if
        # `_indexed_whole` is set, and otherwise only the entries of the current write.
        self._index = SegmentOffsetIndex(1)
        self._indexed_whole = True
        self._buffers: list[Buffer] = []
        self._small = bytearray()
        # The offset in the Raft log's segment file at which the buffered records will be written.
        self._start = 0
        self._change: LogWriteResult | None = None
        # Whether the current append to the Raft log has started a new segment file. If so, the append can no longer be
        # rolled back when the disk is full.
        self._rolled = False

    def create_first_segment(self) -> None:
        """Create the first segment file of a new, empty Raft log."""
        self._open_sync_mark_file()
        self._indexed_whole = True
        self._begin_segment(
            first_index=self.log_start.index + 1, previous=None, previous_term=self.log_start.term, sequence=1
        )
        self.last_index = self.log_start.index

    def resume(self, *, fd: int, offset: int, previous: int, last_index: int, head_end: int) -> None:
        """Continue an existing Raft log at `offset`, just after the last valid record of its newest segment file. The
        caller must have synced the file up to that offset.
        """
        self._open_sync_mark_file()
        self._fd = fd
        self._offset = self._start = self._synced = offset
        self._marked = 0
        self._previous = previous
        self.last_index = last_index
        self._fresh_end = head_end + SYNC_MARK_RECORD_BYTES
        header = self.active_segment.header
        self._is_of_form = (header.transforms, header.key_id) == (
            self._at_rest.compresses_or_encrypts,
            self._at_rest.key_id,
        )
        self._preallocate_segment_if_in_budget()

    @property
    def active_segment(self) -> Segment:
        """The Raft log's newest segment file, to which entries are appended."""
        return self.segments[-1]

    @property
    def index(self) -> SegmentOffsetIndex:
        """The index from Raft log entries to file offsets for the newest segment file. Use this property only right
        after that file was created.
        """
        assert self._indexed_whole
        return self._index

    @property
    def offset(self) -> int:
        """The file offset at which the next record will be appended to the Raft log's newest segment file."""
        return self._offset

    def append(
        self,
        entries: Sequence[Entry] = (),
        *,
        hard_state: HardState | None = None,
        log_start: LogStart | None = None,
        restart: bool = False,
        sync: bool = True,
    ) -> LogWriteResult:
        """Append entries to the Raft log, together with any new hard state (term, vote and commit index) and log start.

        Everything goes into one vectored write, followed by one sync if `sync` is set. An entry whose index is not
        above the last index replaces the stored entry with that index and all later entries, also within `entries`.
        With `restart`, all entries are dropped first, and the log begins again after `log_start`, which counts as
        committed.
        """
        self._check_disk_space_for_write(entries, log_start, restart=restart)
        mark = self._take_savepoint()
        self._rolled = False
        try:
            change = self._write(entries, hard_state, log_start, restart=restart)
        except OSError as error:
            if not is_out_of_disk_space(error) or self._rolled:
                raise
            self._roll_back_to_savepoint(mark)
            self.space_exhausted = True
            raise self._make_disk_full_error(str(error)) from error
        if sync:
            self._sync_active_segment()
        if self._next_ready:
            self.space_exhausted = False
        return self._finish_write_result(change)

    def append_single_entry(self, entry: Entry, hard_state: HardState) -> tuple[int, int] | None:
        """Append and sync a single Raft log entry that directly follows the last entry and fits into the current
        segment file.

        This is the fast path of `append`. Returns the file offsets at which the entry's record begins and the segment
        now ends; the caller adds the entry to the segment's offset index. Returns None, with nothing changed, if the
        caller must use `append` instead.
        """
        data, checksum, start, known = entry.data, entry.checksum, self._offset, self.hard_state
        length = len(data)
        if (
            entry.index != self.last_index + 1
            or hard_state.term != known.term
            or hard_state.vote != known.vote
            or start + length + _ENTRY_WRITE_OVERHEAD_BYTES_MAX > self._segment_bytes
            or length > RECORD_BODY_BYTES_MAX
            or checksum is None
            or not self._is_of_form
        ):
            return None
        segment_id = self.segments[-1].header.segment_id
        packer, flags, mark = self.packer, 0, None
        if packer is not None:
            mark = packer.data_bytes, packer.stored_bytes
            if (packed := self._compress_entry_if_worthwhile(packer, entry)) is not None:
                data, checksum = packer.finish(
                    packed, segment_id, index=entry.index, term=entry.term, entry_type=entry.type
                )
                flags, length = packed.flags, len(data)
        before, after, crc = encode_records_around_entry(
            entry,
            length=length,
            body_crc=checksum,
            flags=flags,
            segment_id=segment_id,
            position=start,
            synced=self._synced,
            previous=self._previous,
            state=hard_state if hard_state.commit != known.commit else None,
        )
        end = start + SYNC_MARK_RECORD_BYTES + RECORD_HEADER_BYTES + length + (HARD_STATE_RECORD_BYTES if after else 0)
        files, fd = self._files, self._fd
        try:
            written = files.pwritev(fd, (before, data, after), start)
            if start + written != end:
                write_all_buffers(files, fd, [(before + data + after)[written:]], start + written)
        except OSError as error:
            if not is_out_of_disk_space(error):
                raise
            if packer is not None and mark is not None:
                packer.data_bytes, packer.stored_bytes = mark
            self.space_exhausted = True
            raise self._make_disk_full_error(str(error)) from error
        if end > self._zeros.due_after:
            self._zeros.extend(fd, synced=self._synced, end=end)
        files.fdatasync(fd)
        self._offset = self._start = self._synced = end
        self._previous, self.last_index, self.hard_state = crc, entry.index, hard_state
        if self._next_ready:
            self.space_exhausted = False
        return start + SYNC_MARK_RECORD_BYTES, end

    def _write(
        self, entries: Sequence[Entry], hard_state: HardState | None, log_start: LogStart | None, *, restart: bool
    ) -> LogWriteResult:
        change = self._begin_write_result()
        if restart:
            assert log_start is not None
            state = hard_state or self.hard_state
            # The new segment file's initial records are synced before the entries are written. The commit index in
            # those records must therefore not cover the entries, which a crash could still lose.
            self._replace_with_empty_log(change, log_start, HardState(state.term, state.vote, log_start.index))
            hard_state = state if state.commit > log_start.index else None
            log_start = None
        if entries or log_start is not None or hard_state is not None:
            self._begin_write()
            self._buffer_entries(entries)
            if log_start is not None:
                assert log_start.index >= self.log_start.index, (log_start, self.log_start)
                self.log_start = log_start
                self._buffer_record(RecordKind.LOG_START, log_start.pack())
            if hard_state is not None:
                assert hard_state.term >= self.hard_state.term, (hard_state, self.hard_state)
                self.hard_state = hard_state
                # Write the Raft hard state after the entries, so that after a crash the stored commit index never
                # refers to an entry that is missing.
                self._buffer_record(RecordKind.HARD_STATE, encode_hard_state(hard_state))
            self._write_buffered_records()
        return change

    def _check_disk_space_for_write(
        self, entries: Sequence[Entry], log_start: LogStart | None, *, restart: bool
    ) -> None:
        """Before appending `entries` to the Raft log, check that the disk has room for any new segment files that the
        append needs.

        Raises DiskFullError, with the log unchanged, if there is not enough room.
        """
        # Estimate the size of the write for the worst case, in which compression saves nothing and every entry has the
        # full encoding overhead.
        around = RECORD_HEADER_BYTES + (ENCODING_OVERHEAD_BYTES_MAX if self.packer is not None else 0)
        needed = SYNC_MARK_RECORD_BYTES + HARD_STATE_RECORD_BYTES
        needed += sum(around + len(entry.data) for entry in entries)
        needed += RECORD_HEADER_BYTES + len(log_start.pack()) if log_start is not None else 0
        below = any(entry.index < self.active_segment.first_index for entry in entries)
        rolls = restart or below or not self._is_of_form
        rest = 0 if rolls else max(0, self._segment_bytes - self._offset)
        if needed <= rest:
            return
        free = self._files.free_bytes(self._directory)
        if not self._next_ready:
            if not self._allocate_next_segment():
                raise self._make_disk_full_error("there is no room for another segment file of the Raft log")
            free = self._files.free_bytes(self._directory)
        # One more segment file is already preallocated, so count only the further files that this write needs. The
        # estimate ignores space that stays unused at the end of a file.
        more = max(0, needed - rest - self._segment_bytes)
        segments = -(-more // self._segment_bytes)
        if free < self._segment_bytes // SEGMENT_TO_FOOTER_SIZE_RATIO + segments * self._segment_bytes:
            self.space_exhausted = True
            raise self._make_disk_full_error(f"only {format_size(free)} is free")

    def _make_disk_full_error(self, reason: str) -> DiskFullError:
        return DiskFullError(f"the disk of {self._directory} is full: {reason}")

    def _take_savepoint(self) -> _AppenderSavepoint:
        assert not self._small, "flush first"
        assert not self._buffers
        return _AppenderSavepoint(
            offset=self._offset,
            start=self._start,
            previous_record_crc=self._previous,
            last_index=self.last_index,
            hard_state=self.hard_state,
            log_start=self.log_start,
            packed=(self.packer.data_bytes, self.packer.stored_bytes) if self.packer else (0, 0),
        )

    def _roll_back_to_savepoint(self, mark: _AppenderSavepoint) -> None:
        self._offset = mark.offset
        self._start = mark.start
        self._previous = mark.previous_record_crc
        self.last_index = mark.last_index
        self.hard_state = mark.hard_state
        self.log_start = mark.log_start
        if self.packer is not None:
            self.packer.data_bytes, self.packer.stored_bytes = mark.packed
        self._small = bytearray()
        self._buffers = []
        self._change = None

    def _replace_with_empty_log(self, change: LogWriteResult, log_start: LogStart, hard_state: HardState) -> None:
        """Replace the Raft log with an empty log that begins after `log_start`, as is needed when a Raft snapshot is
        installed.

        The change is crash-safe: it takes effect when the new segment file is renamed into place. Until then the old
        log is complete; afterwards the new start index, membership and `hard_state` apply.
        """
        self.hard_state = hard_state
        self.log_start = log_start
        change.obsolete_segments += self.segments
        sequence = self.active_segment.sequence + 1
        old_fd, self.segments = self._fd, []
        self._begin_segment(
            first_index=log_start.index + 1, previous=None, previous_term=log_start.term, sequence=sequence
        )
        self._files.close(old_fd)
        self.last_index = log_start.index

    def start_new_segment(self) -> LogWriteResult:
        """Close the Raft log's current segment file and start a new file, into which Raft's term, vote and commit index
        are written again.

        Raises DiskFullError if the disk is full, and OSError for other I/O failures.
        """
        before, self._is_of_form = self._is_of_form, False
        try:
            return self.append(log_start=self.log_start)
        except DiskFullError:
            self._is_of_form = before
            raise

    def note_idle(self) -> bool:
        """While the Raft log is idle, record on disk that all of the log is synced. Returns whether anything was
        written.

        With this record, a restart can tell corruption of the newest entries from a write that a crash interrupted. One
        sync mark is appended to the log, and a second is kept in a separate file in case the corruption also destroys
        the first.
        """
        # If preallocating the Raft log's next segment file failed earlier, retry now, because disk space may have been
        # freed.
        self._preallocate_segment_if_in_budget()
        if self._next_ready:
            self.space_exhausted = False
        if self._marked == self._offset:
            return False
        self._sync_active_segment()
        before = self._take_savepoint()
        try:
            self._buffer_sync_mark()
            self._write_buffered_records()
        except OSError as error:
            if not is_out_of_disk_space(error):
                raise
            self._roll_back_to_savepoint(before)
            return False
        self._sync_active_segment()
        header = self.active_segment.header
        mark = SyncMarkRecord(segment_id=header.segment_id, position=header.sequence, synced=self._offset)
        record, _ = encode_control_record(RecordKind.SYNCED, mark.pack(), 0)
        write_all_buffers(self._files, self._mark_fd, [record], 0)
        self._files.fdatasync(self._mark_fd)
        self._marked = self._offset
        return True

    def _open_sync_mark_file(self) -> None:
        path = self._directory / SYNC_MARK_FILE
        exists = SYNC_MARK_FILE in self._files.names(self._directory)
        self._mark_fd = self._files.open(path, create=not exists, write=True)

    def close(self) -> None:
        """Close the Raft log's open files without syncing them."""
        for fd in (self._fd, self._mark_fd):
            if fd >= 0:
                self._files.close(fd)
        self._fd = self._mark_fd = -1

    def drop_segments_before(self, index: int) -> list[Segment]:
        """Remove from `segments` the files that hold only Raft log entries below `index`, and return those segments so
        that the caller can delete the files.
        """
        keep = max(bisect_right([segment.first_index for segment in self.segments], index) - 1, 0)
        dropped, self.segments = self.segments[:keep], self.segments[keep:]
        return dropped

    def _begin_write_result(self) -> LogWriteResult:
        assert self._fd >= 0, "the log is closed"
        active = self.active_segment
        assert active.index is not None
        self._index = active.index.new_empty_continuation()
        self._indexed_whole = False
        self._change = LogWriteResult(
            last_index=self.last_index,
            hard_state=self.hard_state,
            log_start=self.log_start,
            active_segment=active,
            end=self._offset,
            index_additions=None,
        )
        return self._change

    def _finish_write_result(self, change: LogWriteResult) -> LogWriteResult:
        if self._indexed_whole:
            change.segments = tuple(self.segments)
            change.complete_segment_indexes.append((self.active_segment, self._index, self._offset, self._offset))
        else:
            change.index_additions = self._index
        change.last_index = self.last_index
        change.hard_state = self.hard_state
        change.log_start = self.log_start
        change.active_segment = self.active_segment
        change.end = self._offset
        self._change = None
        return change

    def _begin_write(self) -> None:
        """Begin a write to the Raft log by buffering a sync mark, a record that says how much of the file is already
        synced. Start a new segment file first if the current file is full or has outdated encoding settings.
        """
        room = SYNC_MARK_RECORD_BYTES + HARD_STATE_RECORD_BYTES
        is_full = self._offset + room > self._segment_bytes and self._offset > self._fresh_end
        if is_full or not self._is_of_form:
            self._roll_over_segment(self.last_index + 1)
        self._buffer_sync_mark()

    def _buffer_sync_mark(self) -> None:
        mark = SyncMarkRecord(
            segment_id=self.active_segment.header.segment_id, position=self._offset, synced=self._synced
        )
        self._buffer_record(RecordKind.SYNCED, mark.pack())

    def _buffer_record(self, kind: RecordKind, body: bytes) -> None:
        record, self._previous = encode_control_record(kind, body, self._previous)
        self._small += record
        self._offset += len(record)

    def _buffer_entries(self, entries: Sequence[Entry]) -> None:
        packer = self.packer
        packed: CompressedEntryData | None = None
        flags = 0
        for entry in entries:
            data = entry.data
            length = len(data)
            index, term = entry.index, entry.term
            if packer is not None:
                packed = self._compress_entry_if_worthwhile(packer, entry)
                flags, length = (packed.flags, packed.size) if packed else (0, length)
            if length > RECORD_BODY_BYTES_MAX:
                raise _make_entry_too_large_error(index, length)
            assert self.log_start.index < index <= self.last_index + 1, (index, self.last_index)
            size = RECORD_HEADER_BYTES + length
            if index < self.active_segment.first_index or (
                self._offset + size > self._segment_bytes and self._offset > self._fresh_end
            ):
                self._write_buffered_records()
                self._roll_over_segment(index)
                self._buffer_sync_mark()
            checksum = entry.checksum
            if packed is not None:
                assert packer is not None
                segment_id = self.active_segment.header.segment_id
                data, checksum = packer.finish(packed, segment_id, index=index, term=term, entry_type=entry.type)
            elif checksum is None:
                checksum = crc32(data)
            self._index.add(index, term, self._offset)
            header, self._previous = encode_record_header(
                previous=self._previous,
                body_crc=checksum,
                length=length,
                kind=RecordKind.ENTRY,
                entry_type=entry.type,
                index=index,
                term=term,
                flags=flags,
            )
            self._small += header
            if length <= COPIED_ENTRY_DATA_BYTES_MAX:
                self._small += data
            else:
                self._buffers += (self._small, data)
                self._small = bytearray()
            self._offset += size
            self.last_index = index

    @staticmethod
    def _compress_entry_if_worthwhile(packer: EntryEncoder, entry: Entry) -> CompressedEntryData | None:
        """Compress a Raft log entry's data if that pays off, and flag the entry for encryption if encryption is on.
        Returns None if the data is to be stored unchanged, as membership changes and empty entries always are.
        """
        if entry.type is not EntryType.NORMAL or not entry.data:
            return None
        if len(entry.data) > RECORD_BODY_BYTES_MAX:
            raise _make_entry_too_large_error(entry.index, len(entry.data))
        return packer.pack(entry.data, entry.checksum)

    def _write_buffered_records(self) -> None:
        """Write the buffered Raft log records to the newest segment file, without syncing."""
        self._buffers.append(self._small)
        self._small = bytearray()
        end = write_all_buffers(self._files, self._fd, self._buffers, self._start)
        assert end == self._offset, (end, self._offset)
        self._buffers = []
        self._start = end

    def _sync_active_segment(self) -> None:
        if self._synced == self._start:
            return
        if self._start > self._zeros.due_after:
            self._zeros.extend(self._fd, synced=self._synced, end=self._start)
        self._files.fdatasync(self._fd)
        self._synced = self._start

    def _roll_over_segment(self, first_index: int) -> None:
        """Continue the Raft log in a new segment file, whose first entry will have the index `first_index`.

        Every existing segment that begins at or after that index becomes obsolete, even the current segment, because
        all of its entries are being overwritten.
        """
        assert not self._small and not self._buffers, "flush first"
        self._rolled = True
        old_fd, change = self._fd, self._change
        assert change is not None
        sequence = self.active_segment.sequence + 1
        if first_index > self.active_segment.first_index:
            self._close_active_segment(change)
        keep = len(self.segments)
        while keep and self.segments[keep - 1].first_index >= first_index:
            keep -= 1
        change.obsolete_segments += self.segments[keep:]
        self.segments = self.segments[:keep]
        previous = self.segments[-1] if keep else None
        if first_index == self.log_start.index + 1:
            previous_term = self.log_start.term
        else:
            assert previous is not None, (first_index, self.log_start)
            previous_term = self._get_closed_segment_index(previous).term(first_index - 1)
        self._begin_segment(first_index=first_index, previous=previous, previous_term=previous_term, sequence=sequence)
        self._files.close(old_fd)
        self.last_index = first_index - 1

    def _unpublished_segment_indexes(self) -> list[tuple[Segment, SegmentOffsetIndex, int, int]]:
        return self._change.complete_segment_indexes if self._change is not None else []

    def _get_closed_segment_index(self, segment: Segment) -> SegmentOffsetIndex:
        for closed, index, _, _ in self._unpublished_segment_indexes():
            if closed is segment:
                return index
        return self._load_index(segment)

    def _get_segment_end_offset(self, segment: Segment) -> int:
        for closed, _, end, _ in self._unpublished_segment_indexes():
            if closed is segment:
                return end
        # Load the segment file's offset index only for its side effect of setting `segment.end`.
        self._load_index(segment)
        return segment.end

    def _close_active_segment(self, change: LogWriteResult) -> None:
        """Finish the Raft log's newest segment file before a new one is started: append the index of entry offsets, cut
        off the unused preallocated space, and sync the file.
        """
        segment = self.active_segment
        if self._indexed_whole:
            whole = self._index
        else:
            assert segment.index is not None
            whole = segment.index.copy()
            whole.merge_newer_offsets(self._index)
        end = self._offset
        footer = encode_segment_footer(whole, end, self._previous)
        size = write_all_buffers(self._files, self._fd, [footer], end)
        self._files.truncate(self._fd, size)
        # Use fsync instead of fdatasync, because the file's size has changed too.
        self._files.fsync(self._fd)
        change.complete_segment_indexes.append((segment, whole, end, size))

    def _begin_segment(self, *, first_index: int, previous: Segment | None, previous_term: int, sequence: int) -> None:
        header = SegmentHeader(
            sequence=sequence,
            first_index=first_index,
            previous_sequence=previous.sequence if previous else 0,
            previous_term=previous_term,
            previous_end=self._get_segment_end_offset(previous) if previous else 0,
            segment_id=self._files.random_bytes(16),
            cluster_id=self._cluster_id,
            member_id=self._member_id,
            transforms=self._at_rest.compresses_or_encrypts,
            key_id=self._at_rest.key_id,
        )
        self._rolled = True
        files, waiting = self._files, self._directory / PREALLOCATED_SEGMENT_FILE
        with self._taking_next:
            is_ready, self._next_ready = self._next_ready, False
        if is_ready:
            fd = files.open(waiting, write=True)
        else:
            fd = files.open(waiting, create=True)
            files.allocate(fd, self._segment_bytes)
        head, crc = encode_segment_initial_records(header, self.log_start, self.hard_state)
        end = write_all_buffers(files, fd, [head], 0)
        files.fsync(fd)
        path = self._directory / format_segment_file_name(sequence, first_index)
        files.rename(waiting, path)
        files.sync_directory(self._directory)

        segment = Segment(path=path, header=header, index=None, end=end, file_bytes=end)
        self.segments.append(segment)
        self._fd = fd
        self._offset = self._start = self._synced = self._marked = end
        self._zeros.reset_for_new_segment()
        self._previous = crc
        self._fresh_end = end + SYNC_MARK_RECORD_BYTES
        self._index = SegmentOffsetIndex(first_index)
        self._indexed_whole = True
        self._is_of_form = True
        self._preallocate_segment_if_in_budget()

    def _preallocate_segment_if_in_budget(self) -> None:
        """Preallocate the Raft log's next segment file, unless that would exceed the node's disk budget
        (`reserve-data-size`). If the disk has no room for the file, the log reports itself as full, but can still be
        used.
        """
        if self._next_ready:
            return
        closing = {segment: size for segment, _, _, size in self._unpublished_segment_indexes()}
        closed = sum(closing.get(segment, segment.file_bytes) for segment in self.segments[:-1])
        if self._may_preallocate(closed):
            self._allocate_next_segment()
        elif self.space_exhausted:
            # `reserve-data-size` does not allow preallocating another segment file. So only measure the free space, to
            # find out whether the disk is still full.
            free = self._files.free_bytes(self._directory)
            self.space_exhausted = free < self._segment_bytes

    def delete_preallocated_segment(self) -> None:
        """Free disk space by deleting the empty file that was preallocated for the Raft log's next segment. Another
        thread may be appending to the log meanwhile.
        """
        with self._taking_next:
            if self._next_ready:
                self._files.unlink(self._directory / PREALLOCATED_SEGMENT_FILE)
                self._next_ready = False

    def _allocate_next_segment(self) -> bool:
        """Create the Raft log's next segment file and allocate its full size on disk. Returns False if the disk is
        full.
        """
        path = self._directory / PREALLOCATED_SEGMENT_FILE
        try:
            with open_descriptor(self._files, path, create=True) as fd:
                self._files.allocate(fd, self._segment_bytes)
        except OSError as error:
            if not is_out_of_disk_space(error):
                raise
            if PREALLOCATED_SEGMENT_FILE in self._files.names(self._directory):
                self._files.unlink(path)
            self.space_exhausted = True
            return False
        self._next_ready = True
        self.space_exhausted = False
        return True


def encode_segment_initial_records(
    header: SegmentHeader, log_start: LogStart, hard_state: HardState
) -> tuple[bytes, int]:
    """Encode the first records of a new Raft log segment file: the file header, the log's start index, and Raft's term,
    vote and commit index.

    Returns the bytes and the CRC of the last record, which the next record's header must contain.
    """
    head, crc = header.pack()
    start, crc = encode_control_record(RecordKind.LOG_START, log_start.pack(), crc)
    state, crc = encode_control_record(RecordKind.HARD_STATE, encode_hard_state(hard_state), crc)
    return head + start + state, crc


def _make_entry_too_large_error(index: int, length: int) -> StorageError:
    return StorageError(f"entry {index} has {length} bytes; a record holds at most {RECORD_BODY_BYTES_MAX}")


@dataclass(frozen=True, slots=True, kw_only=True)
class _AppenderSavepoint:
    """The state of the `RaftLogAppender` before a write to the Raft log, saved so that the write can be rolled back if
    the disk is full.

    `packed` holds the statistics of bytes written, before and after compression and encryption.
    """

    offset: int
    start: int
    previous_record_crc: int
    last_index: int
    hard_state: HardState
    log_start: LogStart
    packed: tuple[int, int]
