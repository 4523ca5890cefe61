"""Iterates over the binlog events in the local log and the archive, for searches and exports.
`BinlogFileBatchIterator` reads one binlog file, and `FilteredBinlogScanner` reads selected parts of many files.

Small Raft log entries are merged into larger reads, and reading pauses if it would delay semi-sync commits. This module
must not depend on what is searched for.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.relay.log.contents import BinlogContentSummary
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.log.served_rows import (
    ARCHIVED_BATCH_INDEX_BASE,
    IndexedBatchMetadata,
    PurgedWhileReadingError,
    ReadableBinlog,
    decode_cached_gtid_set,
    truncate_batch_at_position,
)
from kingbus.relay.state.contents import copy_protobuf_message

ROWS_AT_FIRST, ROWS_AT_ONCE = 8, 256
"""A scan of a binlog file fetches the metadata of ROWS_AT_FIRST batches of events in its first query, and of
ROWS_AT_ONCE in later queries. The first query is small because many scans end after a few megabytes.
"""
STEP_BYTES: Final = 1 << 20
"""A binlog search or export reads about this many bytes in one step, which is a few milliseconds of work. It can be
cancelled between steps.
"""

BatchFilterPredicate = Callable[[GtidSet, BinlogContentSummary | None], bool]
"""A function that says whether a search must read a batch of binlog events or a whole binlog file.
The function gets the GTIDs in that part and, if known, a summary of its tables and statements.

The function is called in a thread, in log order, and possibly more than once for the same batch.
"""


class BinlogFileBatchIterator:
    """Iterates over the batches of events in one binlog file, optionally from the Raft log index `first` and up to the
    binlog position `end`.

    The attribute `file` is a copy of the file's metadata, because the original changes while the file grows. All
    methods raise PurgedWhileReadingError.
    """

    def __init__(self, log: ReadableBinlog, file: FileRow, *, first: int = 0, end: int | None = None) -> None:
        self.file = copy_protobuf_message(file)
        self._log = log
        self._pace = log.pacing.create_reader_throttle()
        self._rows: deque[IndexedBatchMetadata] = deque()
        self._first = max(first, self.file.first_index)
        self._end = end
        # This is the index of the last Raft log entry whose metadata was fetched.
        self._last_index = 0
        self._limit = ROWS_AT_FIRST
        self._is_over = False
        self._read: tuple[tuple[int, int], DecodedEventBatch] | None = None

    @classmethod
    async def starting_at_position(
        cls, log: ReadableBinlog, file: FileRow, position: int, *, end: int | None = None
    ) -> BinlogFileBatchIterator:
        """Create an iterator over the binlog file's batches of events that starts with the batch containing `position`,
        or with an earlier batch.
        """
        # Look up the start position only if the binlog file is stored on this node, because an archived file can only
        # be read from its beginning.
        is_held = file.first_index < ARCHIVED_BATCH_INDEX_BASE
        row = await log.find_row(file, position, joined=True) if is_held and position else None
        return cls(log, file, first=0 if row is None else row.first, end=end)

    async def next_batch_metadata(self) -> IndexedBatchMetadata | None:
        """Return the metadata of the binlog file's next batch of events, or None at the end of the file or at the
        visible end.
        """
        rows = await self.rows()
        return rows.popleft() if rows else None

    async def rows(self) -> deque[IndexedBatchMetadata]:
        """Return the queue with the metadata of the binlog file's next batches of events, fetching more if the queue is
        empty. The caller pops the items that it has processed. An empty queue means the end of the file.
        """
        while not (self._rows or self._is_over):
            await self._read_more_batch_metadata()
        return self._rows

    async def _read_more_batch_metadata(self) -> None:
        log, file = self._log, self.file
        if not self._last_index:
            self._last_index = self._first - 1
            if (
                file.first_index >= ARCHIVED_BATCH_INDEX_BASE
            ):  # An archived binlog file can only be read from its start.
                self._last_index = file.first_index - 1
                await log.read_start(file)
        rows = await log.read_rows(self._last_index, self._limit, join_after=self._last_index)
        self._limit = ROWS_AT_ONCE
        own = [row for row in rows if row.batch_row.file == file.ordinal]
        has_last = file.closed and bool(own) and own[-1].index >= file.last_index
        self._is_over = not rows or len(own) < len(rows) or has_last
        held = log.state.file(file.ordinal)
        if held is None or (self._last_index + 1 < held.first_index < ARCHIVED_BATCH_INDEX_BASE):
            raise PurgedWhileReadingError(f"{file.served_name} was purged while it was read")
        for row in own:
            self._last_index = row.index
            if self._end is not None and row.batch_row.end_position >= self._end:
                if row.batch_row.start_position < self._end:
                    self._rows.append(truncate_batch_at_position(row, await self.read_batch(row), self._end))
                self._is_over = True
                return
            if row.index >= self._first:
                self._rows.append(row)

    async def read_batch(self, row: IndexedBatchMetadata) -> DecodedEventBatch:
        """Read the binlog events that `row` describes, pausing first if the read would delay semi-sync commits."""
        key = row.first, row.index
        if self._read is None or self._read[0] != key:
            await self._pace.pause_for_semi_sync_commits(row.batch_row.bytes)
            self._read = key, await self._log.read_batch(row)
        return self._read[1]

    async def read_outline(self, row: IndexedBatchMetadata) -> DecodedEventBatch:
        """Read a batch like `read_batch`, but return a large one as a `BatchOutline`."""
        await self._pace.pause_for_semi_sync_commits(row.batch_row.bytes)
        return await self._log.read_outline(row)


@dataclass(frozen=True, slots=True, kw_only=True)
class ScanProgress:
    """The progress of a scan through binlog files: `read` bytes out of a total of `size` have been read or skipped."""

    read: int
    size: int


@dataclass(frozen=True, slots=True, kw_only=True)
class BinlogScanStep:
    """The consecutive batches of events that one step of a scan has read from a binlog file, each paired with its
    metadata. `rows_and_batches` is empty if the step only skipped events.
    """

    file: FileRow
    rows_and_batches: Sequence[tuple[IndexedBatchMetadata, DecodedEventBatch]]


class FilteredBinlogScanner:
    """Reads only those batches of events in the binlog `files` that the predicate `needs` selects, up to `end` (a
    file's ordinal number and a position).

    The first file is read from the Raft log index `first`, or from the binlog `position`. A transaction that begins in
    a selected batch is returned whole. No batch is skipped before the caller has received all earlier batches, so
    `needs` may depend on them.
    """

    def __init__(
        self,
        log: ReadableBinlog,
        files: Sequence[FileRow],
        needs: BatchFilterPredicate,
        *,
        end: tuple[int, int] | None = None,
        first: int = 0,
        position: int = 0,
    ) -> None:
        """Prepare to scan the binlog `files` for the batches of events that the predicate `needs` selects. Without
        `end`, the scan stops after the newest transaction that is complete at this moment.
        """
        self._log = log
        self._needs = needs
        self._end = end or log.state.visible.place
        self._files = deque(file for file in files if file.ordinal <= self._end[0])
        # Copy the metadata of the newest binlog file, which is still being modified. Otherwise the scan would not
        # notice if the file's beginning is purged before it is read.
        if self._files:
            self._files.append(copy_protobuf_message(self._files.pop()))
        self._first, self._position = first, position
        self._walk: BinlogFileBatchIterator | None = None
        # Whether the scan's filter selected the previous batch of binlog events. If so, a batch that continues its last
        # transaction is read too.
        self._is_taken = False
        # The number of bytes that this scan has covered in earlier binlog files, for progress reports. It starts
        # negative to discount the bytes before the start position.
        self._before = -position
        self.progress = ScanProgress(read=0, size=sum(map(self._get_file_end_position, self._files)) - position)

    def _get_file_end_position(self, file: FileRow) -> int:
        return self._end[1] if file.ordinal == self._end[0] else file.end_position

    async def next(self) -> BinlogScanStep | None:
        """Read the next selected batches of binlog events, about STEP_BYTES at most, or return None after the last
        file. Raises PurgedWhileReadingError or ArchiveStorageError.
        """
        if not self._files:
            return None
        file = self._files[0]
        walk = self._walk = self._walk or await self._start_scanning_file(file)
        if walk is None or not (rows := await walk.rows()):
            self.skip_to_next_file()
            return BinlogScanStep(file=file, rows_and_batches=())
        passed, taken = await self._log.in_thread(partial(self._count_skipped_and_needed_batches, rows))
        chosen = [rows.popleft() for _ in range(passed + taken)]
        self._update_scan_progress(self._before + chosen[-1].batch_row.end_position)
        return BinlogScanStep(
            file=walk.file, rows_and_batches=[(row, await walk.read_batch(row)) for row in chosen[passed:]]
        )

    def skip_to_next_file(self) -> None:
        """Make the scan skip the rest of the current binlog file and continue with the next file."""
        self._before += self._get_file_end_position(self._files.popleft())
        self._walk, self._first, self._position, self._is_taken = None, 0, 0, False
        self._update_scan_progress(self._before)

    async def _start_scanning_file(self, file: FileRow) -> BinlogFileBatchIterator | None:
        """Start iterating over a binlog file. Return None if the file is archived and its stored summary shows that the
        search needs nothing from it.
        """
        noted = self._log.get_file_summary(file)
        if noted is not None and not await self._log.in_thread(lambda: self._needs(*noted())):
            return None
        end = self._end[1] if file.ordinal == self._end[0] else None
        if 0 < self._position < file.cut_position:
            raise PurgedWhileReadingError(
                f"binlog file {file.served_name} is purged up to {file.cut_position}, past the requested position"
            )
        if self._position:
            return await BinlogFileBatchIterator.starting_at_position(self._log, file, self._position, end=end)
        return BinlogFileBatchIterator(self._log, file, first=self._first, end=end)

    def _count_skipped_and_needed_batches(self, rows: Sequence[IndexedBatchMetadata]) -> tuple[int, int]:
        """Apply the search's filter to the upcoming batches of events. Return how many batches at the front can be
        skipped, and how many batches after those to read now (about STEP_BYTES at most).
        """
        passed = taken = size = 0
        for row in rows:
            if size >= STEP_BYTES:
                break
            if self._is_batch_needed(row):
                taken, size, self._is_taken = taken + 1, size + row.batch_row.bytes, True
            elif taken:
                break
            else:
                passed, self._is_taken = passed + 1, False
        return passed, taken

    def _is_batch_needed(self, row: IndexedBatchMetadata) -> bool:
        if row.batch_row.begins_in_transaction and self._is_taken:
            return True
        if row.batch_row.end_position < self._position:
            return False
        return self._needs(
            decode_cached_gtid_set(row.batch_row.gtids), row.contents() if row.has_only_whole_transactions else None
        )

    def _update_scan_progress(self, read: int) -> None:
        size = self.progress.size
        self.progress = ScanProgress(read=min(max(read, 0), size), size=size)
