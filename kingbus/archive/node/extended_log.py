"""Presents the archived binlog files followed by the node's local files as one continuous binary log, for streaming to
one replica.

The result has the same interface as the local log, so the code that decides what to send needs no special case for the
archive. Files that the node still has are read locally. Archived files are read only forwards, with a few batches of
events in memory; going back restarts the file. This module must not depend on sockets, or on how files are uploaded.
"""

from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from itertools import takewhile
from typing import Final

from kingbus.archive.files.archived_file import ArchivedFile
from kingbus.archive.files.catalogue import ArchivedFileCatalogue
from kingbus.archive.files.file_stream import (
    ArchivedFileBatchParser,
    ArchivedFileBytes,
    copy_with_synthetic_raft_indexes,
    file_ordinal_for_index,
)
from kingbus.base import metrics
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.gtid import GtidSet, ReplicaGtids
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.relay.log.outlines import BatchOutline
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.log.served_rows import (
    ARCHIVED_BATCH_INDEX_BASE,
    BinlogView,
    ChannelStateView,
    FileSummaryLoader,
    IndexedBatchMetadata,
    OnDiskPacketRange,
    PurgedWhileReadingError,
    ReadableBinlog,
    ReadOnlyChannelState,
)
from kingbus.relay.state.changes import VisibleEnd
from kingbus.relay.state.gaps import missing_before
from kingbus.relay.state.source_variables import all_transactions_have_gtids

EVENT_BATCHES_PER_READ_MIN: Final = 2
"""The minimum number of event batches that `read_rows` lists if that many exist. The code that streams to a replica
rereads its current batch, so it needs two to make progress.
"""

_IndexedBatchQueue = deque[tuple[IndexedBatchMetadata, DecodedEventBatch]]


class BinlogStateWithArchive(ChannelStateView):
    """A live view of a node's binlog files and GTID sets that also includes the archived binlog files, as if the node
    had never purged them.
    """

    def __init__(self, live: Callable[[], ReadOnlyChannelState], catalogue: ArchivedFileCatalogue) -> None:
        super().__init__(live)
        self._catalogue = catalogue

    def contiguous_archived_files(self) -> list[ArchivedFile]:
        """Return the unbroken sequence of archived binlog files that directly precedes this node's oldest local file,
        oldest first.
        """
        held = self._live().files
        return list(self._catalogue.iter_preceding_files(held[0]))[::-1] if held else []

    @property
    def files(self) -> Sequence[FileRow]:
        return [
            *(copy_with_synthetic_raft_indexes(file.row) for file in self.contiguous_archived_files()),
            *self._live().files,
        ]

    @property
    def executed(self) -> GtidSet:
        return self._live().executed

    @property
    def mariadb_position(self) -> MariadbGtidPosition:
        return self._live().mariadb_position

    @property
    def purged(self) -> GtidSet:
        """The GTIDs that are neither in the archive nor in the relay's local binlog files."""
        live, archived = self._live(), self.contiguous_archived_files()
        if not archived:
            return live.purged
        # Transactions that were purged locally after the end of the newest archived file are not in the archive, so
        # they remain unavailable.
        purged = live.purged.subtract(archived[-1].after)
        purged.update(archived[0].gtids_before)
        for file in archived:
            if file.row.missing_before:
                purged.update(missing_before(file.row))
        return purged

    @property
    def accepted_lost_gtids(self) -> GtidSet:
        return self._live().accepted_lost_gtids

    @property
    def visible(self) -> VisibleEnd:
        return self._live().visible

    def file(self, ordinal: int) -> FileRow | None:
        row = self._live().file(ordinal)
        if row is not None:
            return row
        held, archived = self._live().files, self._catalogue.file(ordinal)
        is_before = bool(held) and ordinal < held[0].ordinal
        return copy_with_synthetic_raft_indexes(archived.row) if archived is not None and is_before else None

    def find_file_by_name(self, served_name: str) -> FileRow | None:
        row = self._live().find_file_by_name(served_name)
        if row is not None:
            return row
        ordinal = self._live().monotonic_file_names.ordinal(served_name)
        for file in self.contiguous_archived_files():
            if file.row.served_name == served_name or file.row.ordinal == ordinal:
                return copy_with_synthetic_raft_indexes(file.row)
        return None

    def previous_gtids(self, row: FileRow) -> bytes:
        return row.previous_gtids or self._live().previous_gtids(row)

    def find_start_file_for_gtids(self, gtids: ReplicaGtids) -> FileRow | None:
        row = self._live().find_start_file_for_gtids(gtids)
        if row is not None:
            return row
        earlier = list(takewhile(lambda file: gtids.contains(file.gtids_before), self.contiguous_archived_files()))
        return copy_with_synthetic_raft_indexes(earlier[-1].row) if earlier else None

    def get_next_served_file_name(self, file: FileRow, name: str) -> str:
        following = self.file(file.ordinal + 1)
        if following is not None and (following.epoch, following.name) == (file.epoch, name):
            return following.served_name
        return self._live().get_next_served_file_name(file, name)


class BinlogReaderWithArchive(BinlogView):
    """A reader, for one replica's binlog stream, that returns events from the archived binlog files and then continues
    with the node's local files.
    """

    def __init__(
        self,
        live: ReadableBinlog,
        catalogue: ArchivedFileCatalogue,
        *,
        refresh: Callable[[], Awaitable[None]],
        fetch: Callable[[ArchivedFile, int], Awaitable[bytes]],
        passed: Callable[[], None] = lambda: None,
        outlines: bool = False,
    ) -> None:
        """Set up the combined view of archived and local binlog files for one replica's stream.

        `refresh` reloads the list of archived files, and `fetch` returns one chunk of an archived file. Both retry for
        a while, and their errors end the stream. `passed` is called once the stream has left the archive and reached
        the node's local files. With `outlines`, all methods return large archived batches as outlines.
        """
        self._outlines = outlines
        self._bytes: ArchivedFileBytes | None = None
        self._passed = passed
        super().__init__(live)
        self._catalogue = catalogue
        self._refresh = refresh
        self._fetch = fetch
        self._state = BinlogStateWithArchive(lambda: live.state, catalogue)
        # This is the archived file that is currently being read.
        self._file: ArchivedFile | None = None
        self._stream: ArchivedFileBatchParser | None = None
        self._next_chunk = 0
        # The batches of binlog events that are currently in memory. The first is the batch being sent to the replica,
        # and may belong to the previous file.
        self._window: _IndexedBatchQueue = deque()

    @property
    def state(self) -> BinlogStateWithArchive:
        return self._state

    async def wait_for_new_events(self, visible: VisibleEnd) -> None:
        await self._live.wait_for_new_events(visible)

    def stored(self, row: IndexedBatchMetadata) -> OnDiskPacketRange | None:
        """Return where a batch of events is stored on the local disk, or None if the batch comes from the archive."""
        return self._live.stored(row) if row.index < ARCHIVED_BATCH_INDEX_BASE else None

    def get_file_summary(self, file: FileRow) -> FileSummaryLoader | None:
        """Return the function that builds a summary of an archived binlog file from the archive's metadata, without
        reading the file. Return None for a file that the node stores locally.
        """
        archived = self._catalogue.file(file.ordinal) if file.first_index >= ARCHIVED_BATCH_INDEX_BASE else None
        return None if archived is None else archived.gtids_and_contents

    def _is_file_stored_locally(self, ordinal: int) -> bool:
        return self._live.state.file(ordinal) is not None

    async def read_rows(
        self, after_index: int, limit: int, *, join_after: int | None = None
    ) -> list[IndexedBatchMetadata]:
        """Return the index rows (one per batch of binlog events) after `after_index`, continuing from each archived
        file into the next file.

        Raises PurgedWhileReadingError if a file is neither in the archive nor on the node. The error is also raised if
        the local file being read is purged: the archive splits the same events into different batches, so the indexes
        do not carry over.
        """
        index = after_index + 1
        if index < ARCHIVED_BATCH_INDEX_BASE:
            held = self._live.state.files
            if not held or index < held[0].first_index:
                raise PurgedWhileReadingError("the binlog file that was being read has been purged from this node")
            self._passed()
            return await self._live.read_rows(after_index, limit, join_after=join_after)
        if self._file is None:
            self._open_file_at_index(index)
        self._drop_batches_before(index)
        while True:
            await self._load_batches_into_memory()
            rows = [row for row, _ in self._window][:limit]
            # Most callers read their current batch of events again, and so need two index rows to advance. A caller
            # that passes `join_after == after_index` does not, so return a single row instead of fetching the next
            # archived file.
            if len(rows) >= EVENT_BATCHES_PER_READ_MIN or (rows and join_after == after_index):
                return rows
            following = await self._next_archived_file()
            if following is not None:
                self._switch_to_file(following)
                continue
            held_rows = await self._first_local_batch_index_rows(limit)
            if held_rows:
                return rows + held_rows

    async def _next_archived_file(self) -> ArchivedFile | None:
        """Return the archived binlog file that follows the one being read, or None if the node has the next file
        locally. Raises PurgedWhileReadingError if neither has it.
        """
        assert self._file is not None
        ordinal = self._file.row.ordinal + 1
        for fresh in (False, True):
            if self._is_file_stored_locally(ordinal):
                return None
            if fresh:
                await self._refresh()
            found = self._catalogue.file(ordinal)
            if found is not None and self._file.is_continued_by(found.row, found.gtids_before):
                return found
        raise PurgedWhileReadingError(
            f"the binlog file with sequence number {ordinal} is neither in the log of this node nor in the archive"
        )

    async def _first_local_batch_index_rows(self, limit: int) -> list[IndexedBatchMetadata]:
        """Return the first index rows (one per batch of events) of the local binlog file that follows the last archived
        file. Return an empty list if that local file is being purged.
        """
        assert self._file is not None
        row = self._live.state.file(self._file.row.ordinal + 1)
        if row is None:
            return []
        rows = await self._live.read_rows(row.first_index - 1, limit)
        return rows if rows and rows[0].batch_row.file == row.ordinal else []

    async def find_row(self, file: FileRow, position: int, *, joined: bool = False) -> IndexedBatchMetadata | None:
        if self._is_file_stored_locally(file.ordinal):
            return await self._live.find_row(file, position, joined=joined)
        archived = self._catalogue.file(file.ordinal)
        if archived is None:
            return None
        self._open_archived_file(archived)
        best: IndexedBatchMetadata | None = None
        while True:
            for row, _ in self._window:
                begins_before = row.batch_row.begins_in_event and row.batch_row.start_position == position
                if row.batch_row.start_position > position or (best is not None and begins_before):
                    return best
                best = row
                if position < row.batch_row.end_position:
                    return best
            if best is not None:
                self._drop_batches_before(best.index)
            if not await self._load_next_archived_chunk():
                return best

    async def read_batch(self, row: IndexedBatchMetadata) -> DecodedEventBatch:
        if row.index < ARCHIVED_BATCH_INDEX_BASE:
            return await self._live.read_batch(row)
        found = self._find_batch_in_memory(row.index)
        if found is None:
            assert row.batch_row.start_position == FIRST_EVENT_POSITION, "rows of the window are asked for"
            found = await self._read_first_batch(row.index)
        return found

    async def read_outline(self, row: IndexedBatchMetadata) -> DecodedEventBatch:
        return await (self._live.read_outline if row.index < ARCHIVED_BATCH_INDEX_BASE else self.read_batch)(row)

    async def read_start(self, file: FileRow) -> DecodedEventBatch:
        if file.first_index < ARCHIVED_BATCH_INDEX_BASE:
            return await self._live.read_start(file)
        return self._find_batch_in_memory(file.first_index) or await self._read_first_batch(file.first_index)

    async def _read_first_batch(self, index: int) -> DecodedEventBatch:
        self._open_file_at_index(index)
        await self._load_batches_into_memory()
        return self._window[0][1]

    def _find_batch_in_memory(self, index: int) -> DecodedEventBatch | None:
        return next((batch for row, batch in self._window if row.index == index), None)

    def _open_file_at_index(self, index: int) -> None:
        file = self._catalogue.file(file_ordinal_for_index(index))
        assert file is not None, "what was in the catalogue stays there"
        self._open_archived_file(file)

    def _open_archived_file(self, file: ArchivedFile) -> None:
        """Start reading an archived file from its beginning, unless the events in memory already start there."""
        if self._window and _is_first_batch_of_file(self._window[0][0], file):
            return
        self._window.clear()
        self._switch_to_file(file)

    def _switch_to_file(self, file: ArchivedFile) -> None:
        self._bytes = ArchivedFileBytes(file, self._fetch_chunk, self.large_events) if self._outlines else None
        gtid_mode = all_transactions_have_gtids(self._live.state.source)
        stream = ArchivedFileBatchParser(file, gtid_mode=gtid_mode, source=self._bytes)
        self._file, self._stream, self._next_chunk = file, stream, 0

    async def _load_batches_into_memory(self) -> None:
        """Load events from the archived file until `EVENT_BATCHES_PER_READ_MIN` batches are in memory or
        the file ends.
        """
        while len(self._window) < EVENT_BATCHES_PER_READ_MIN and await self._load_next_archived_chunk():
            pass

    def _drop_batches_before(self, index: int) -> None:
        while self._window and self._window[0][0].index < index:
            self._window.popleft()

    async def _fetch_chunk(self, file: ArchivedFile, number: int) -> bytes:
        data = await self._fetch(file, number)
        metrics.ARCHIVE_READ_BYTES.inc(len(data))
        return data

    async def _load_next_archived_chunk(self) -> bool:
        """Fetch the next chunk of the current archived file and keep its events in memory. Return False at the end of
        the file.
        """
        file, stream = self._file, self._stream
        assert file is not None
        if stream is None:
            return False
        if self._next_chunk < len(file.stored_chunk_sizes):
            data = await self._fetch_chunk(file, self._next_chunk)
            self._next_chunk += 1
            batches = await self._live.in_thread(lambda: stream.feed(data))
            self._window += batches
            # A chunk that yields no ordinary batch belongs to a large event, whose bytes the dump reads again.
            if self._bytes is not None and all(isinstance(batch, BatchOutline) for _, batch in batches):
                self._bytes.keep_chunk(self._next_chunk - 1, data)
        else:
            self._stream = None
            self._window += await self._live.in_thread(stream.finish)
        return True


def _is_first_batch_of_file(row: IndexedBatchMetadata, file: ArchivedFile) -> bool:
    """Return whether `row` describes the batch of events at the very start (position 4) of the archived binlog file."""
    return (row.batch_row.file, row.batch_row.start_position) == (file.row.ordinal, FIRST_EVENT_POSITION)
