"""Lets replica connections, searches and exports read the committed binlog events of one replication channel.

The newest events and their metadata are cached, so a caught-up reader needs neither database nor disk. Older data is
read in a limited number of threads, with small Raft log entries merged into larger reads; see `spans`.

A read never goes past the last transaction that was complete when the read began, so no reader sees a partial
transaction that is later discarded. This module must not depend on who reads, or on how `relays` applies entries.

The MySQL packets of a Raft log entry can also be located in the segment file on disk, so that they can be sent to a
replica straight from that file. This module finds where they begin in the entry's data, and translates the file's
errors. It must not depend on sockets, or on whether the packets may be sent unchanged.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final

import trio

from kingbus.base import metrics
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.cluster.node.machine import ThreadRunner
from kingbus.cluster.storage.errors import CorruptRecordError, StorageError
from kingbus.cluster.storage.log import RaftLogStore
from kingbus.cluster.storage.state_store import StateStore
from kingbus.cluster.storage.stored_entries import EntryFileLocation
from kingbus.raft.errors import CompactedError
from kingbus.raft.types import Entry
from kingbus.relay.log.event_forms import EventFormSightings
from kingbus.relay.log.large_events import LargeEventMemory, NodeBudgets
from kingbus.relay.log.outlines import WHOLE_BATCH_BYTES_MAX
from kingbus.relay.log.pacing import BinlogReadThrottler
from kingbus.relay.log.pending_write import PendingDatabaseChanges
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.log.served_rows import (
    READER_THREADS_MAX,
    SHARED_BYTES,
    ChannelRemovedError,
    FileSummaryLoader,
    IndexedBatchMetadata,
    OnDiskPacketRange,
    PurgedWhileReadingError,
    RecentBatchMetadataCache,
    SharedBatchCache,
    SnapshotInstallingError,
    clip_batch_to_visible_end,
)
from kingbus.relay.log.spans.reading import EntryGroupReader
from kingbus.relay.log.spans.runs import LogIndexAndBatchRow, merge_small_entry_metadata
from kingbus.relay.state.changes import VisibleEnd
from kingbus.relay.state.fast_path_batches import AppliedEventBatch
from kingbus.relay.state.relay_state import RelayState

ENTRIES_BEHIND_TO_MERGE_MIN: Final = 8
"""Small Raft log entries are merged into larger reads only if a binlog reader is at least this many entries behind.
Fewer entries are still in the memory cache, so merging would gain nothing.
"""

REPAIR_POLL_SECONDS = 0.25


class ChannelBinlogReader:
    """Lets replica connections, searches and exports read the committed binlog events of one replication channel on
    this node. Use it only on the event loop.
    """

    def __init__(
        self,
        *,
        database: StateStore,
        log: RaftLogStore,
        runner: ThreadRunner,
        state: RelayState,
        files: RaftLogStore | None = None,
    ) -> None:
        """Set up read access to one replication channel's binlog. `files` locates events on disk so that they can be
        sent to a socket directly; without it, events are always read into memory first.
        """
        self.state = state
        self._database = database
        self._packet_log = log
        self._spans = EntryGroupReader(database, log)
        self._files = files
        self.pacing = BinlogReadThrottler()
        self.large_events = LargeEventMemory(NodeBudgets())
        self.event_forms = EventFormSightings()
        self._runner = runner
        self._threads = trio.CapacityLimiter(READER_THREADS_MAX)
        self._recent = RecentBatchMetadataCache(state.index + 1)
        self._shared = SharedBatchCache(SHARED_BYTES)
        self._waiting = trio.lowlevel.ParkingLot()
        self._sender = trio.lowlevel.ParkingLot()
        # A callback that sends a newly committed batch of binlog events to all caught-up replicas. It is set only while
        # their sending task is waiting in `wait_to_send`.
        self._send_on_fast_path: Callable[[AppliedEventBatch], bool] | None = None
        self._is_installing = False
        self.removed = ""
        """The error message for readers once this replication channel has been removed from the cluster, or an empty
        string while the channel exists.
        """
        self.readers: set[trio.CancelScope] = set()
        """The cancel scopes of all running binlog readers, such as the streams to replicas. They are cancelled when a
        Raft snapshot replaces this node's data or the replication channel is removed.
        """

    def create_log_for_other_channel(self, state: RelayState) -> ChannelBinlogReader:
        """Create the `ChannelBinlogReader` for a further replication channel, whose state is `state`.

        The new object shares this object's event cache, reader threads and throttling, because their limits apply to
        the whole node. The cache can be shared because Raft log indexes are unique across channels.
        """
        other = ChannelBinlogReader(
            database=self._database, log=self._packet_log, runner=self._runner, state=state, files=self._files
        )
        other._threads, other._shared, other.pacing = self._threads, self._shared, self.pacing
        other.large_events = LargeEventMemory(self.large_events.budgets)
        other._is_installing = self._is_installing
        return other

    @property
    def applied_index(self) -> int:
        """The index of the last Raft log entry that was applied to this replication channel's state."""
        return self.state.index

    # The following methods are called after Raft log entries were applied, to pass the new binlog events on to readers.

    def cache_applied_batches(self, write: PendingDatabaseChanges) -> None:
        """Cache the newly applied batches of binlog events and their metadata, because replicas will ask
        for them next.
        """
        self._recent.delete(write.deleted)
        for index, row in sorted(write.rows.items()):
            self._recent.store_batch_metadata(index, row)
        for index, batch in write.batches.items():
            self._shared.put(index, batch)
        if write.batches:
            size = sum(len(each.packets) for each in write.batches.values())
            metrics.APPLIED_BINLOG_BYTES_TOTAL.total += size
            self.pacing.applied_bytes += size
            if self.pacing.applied_bytes >= self.pacing.awaited_bytes:
                self.pacing.has_grown.set()

    def cache_applied_event_batch(self, entry: Entry, batch: AppliedEventBatch) -> None:
        """Cache the binlog events of a just-applied Raft log entry and their metadata, because replicas will ask for
        them next.
        """
        self._recent.store_batch_metadata(entry.index, batch.row)
        self._shared.put(entry.index, DecodedEventBatch(entry.data))
        metrics.APPLIED_BINLOG_BYTES_TOTAL.total += batch.packets.nbytes
        self.pacing.applied_bytes += batch.packets.nbytes
        if self.pacing.applied_bytes >= self.pacing.awaited_bytes:
            self.pacing.has_grown.set()

    def wake_waiting_readers(self) -> None:
        """Wake the readers that are waiting for new binlog events."""
        self._send_on_fast_path = None
        self._sender.unpark_all()
        self._waiting.unpark_all()

    def deliver_fast_path_batch(self, newest: AppliedEventBatch) -> None:
        """Deliver a just-committed batch of binlog events to the readers that are waiting for new events.

        If possible, the batch is sent to the caught-up replicas directly in the caller's task, which saves a task
        switch. All other readers are woken.
        """
        send = self._send_on_fast_path
        if send is not None and not (newest.end is self.state.visible and send(newest)):
            self.wake_waiting_readers()
        elif self._waiting:
            self._waiting.unpark_all()

    # The following methods stop and resume readers when a Raft snapshot replaces this node's data, or the channel is
    # removed.

    @property
    def is_installing(self) -> bool:
        """Whether this node is replacing its data with a Raft snapshot from the leader. No binlog can be read
        meanwhile.
        """
        return self._is_installing

    def cancel_readers_for_snapshot(self) -> None:
        """Cancel all binlog readers, because a Raft snapshot from the leader is about to replace this node's data.
        Reads fail until `resume_after_snapshot` is called.
        """
        self._is_installing = True
        for scope in self.readers:
            scope.cancel()

    def resume_after_snapshot(self, state: RelayState, shared: SharedBatchCache) -> None:
        """Allow binlog reads again after a Raft snapshot has replaced this node's data. `state` is the channel's state
        from the snapshot, and `shared` is a fresh cache for binlog events.
        """
        self.state = state
        self._shared = shared
        self.large_events = LargeEventMemory(self.large_events.budgets)
        self._recent = RecentBatchMetadataCache(state.index + 1)
        self._is_installing = False
        self.wake_waiting_readers()

    def remove(self, name: str) -> None:
        """Cancel all binlog readers and make later reads fail, because the replication channel `name` was removed from
        the cluster.
        """
        self.removed = f"channel {name} was removed"
        for scope in self.readers:
            scope.cancel()

    def _check_binlog_readable(self) -> None:
        if self.removed:
            raise ChannelRemovedError(self.removed)
        if self._is_installing:
            raise SnapshotInstallingError(
                "the binlog cannot be read on this node while a snapshot is being installed from the leader"
            )

    @contextmanager
    def guard_long_read(self) -> Iterator[None]:
        """Register a long binlog read, such as the stream to a replica, for the duration of the `with` block, so that
        it is cancelled if its data disappears.

        Raises SnapshotInstallingError if a Raft snapshot is replacing this node's data, and ChannelRemovedError if the
        replication channel is removed, whether before or during the block.
        """
        self._check_binlog_readable()
        with trio.CancelScope() as scope:
            self.readers.add(scope)
            try:
                yield
            finally:
                self.readers.discard(scope)
        if scope.cancelled_caught:
            self._check_binlog_readable()
            raise SnapshotInstallingError(
                "the binlog read was cancelled, because a snapshot is being installed on this node"
            )

    # The following methods let readers wait for new transactions.

    async def wait_for_new_events(self, visible: VisibleEnd) -> None:
        """Wait until more binlog events can be read. `visible` is the visible end that the caller knows of, and the
        call returns once that position has changed.

        No other task runs between the check and the wait, so no wake-up is lost.
        """
        if self.state.visible != visible:
            await trio.lowlevel.checkpoint()
        while self.state.visible == visible:
            await self._waiting.park()

    async def wait_to_send(self, visible: VisibleEnd, send_on_fast_path: Callable[[AppliedEventBatch], bool]) -> None:
        """Wait for transactions after the binlog position `visible`. Only the single task that sends events to all
        caught-up replicas may call this.

        During the wait, the callback `send_on_fast_path` may be called directly with a newly committed batch of events.
        If it returns True, it has sent the batch to all those replicas, and the wait continues.
        """
        if self.state.visible is not visible:
            await trio.lowlevel.checkpoint()
            return
        assert not self._sender, "a channel has one sender"
        self._send_on_fast_path = send_on_fast_path
        try:
            await self._sender.park()
        finally:
            self._send_on_fast_path = None

    # The following methods return the metadata of batches of binlog events, such as their positions and GTIDs.

    async def read_rows(
        self, after_index: int, limit: int, *, join_after: int | None = None
    ) -> list[IndexedBatchMetadata]:
        """Return the metadata (binlog positions and GTIDs) of about `limit` batches of binlog events after Raft log
        index `after_index`.

        With `join_after`, small Raft log entries after that index are merged into larger batches. The result stops at
        the visible end; the batch that contains it is never merged, and is shortened if necessary.
        """
        visible = self.state.visible
        recent = self._recent.after(after_index, limit)
        if recent is not None and (join_after is None or len(recent) < limit):
            await trio.lowlevel.checkpoint()
            return _limit_batches_to_visible_end(
                recent, visible, join_after if len(recent) >= ENTRIES_BEHIND_TO_MERGE_MIN else None
            )
        return await self.in_thread(
            partial(self._read_batch_metadata_from_database, after_index, limit, join_after, visible)
        )

    def _read_batch_metadata_from_database(
        self, after_index: int, limit: int, join_after: int | None, visible: VisibleEnd
    ) -> list[IndexedBatchMetadata]:
        channel = self.state.channel
        if join_after is None:
            stored = self._database.read_batch_metadata_rows(channel, after_index + 1, limit)
            return _limit_batches_to_visible_end(stored, visible, None)
        stored, noted = self._spans.rows(
            channel, after_index, limit, join_after=join_after, visible_index=visible.index
        )
        return _limit_batches_to_visible_end(stored, visible, join_after) + noted

    def recent_rows(self, after_index: int, limit: int) -> list[IndexedBatchMetadata] | None:
        """Return the metadata of up to `limit` batches of binlog events after Raft log index `after_index` from the
        memory cache. Return None if the cache does not reach back that far.
        """
        rows = self._recent.after(after_index, limit)
        return None if rows is None else _limit_batches_to_visible_end(rows, self.state.visible, None)

    def recent_batch(self, index: int) -> DecodedEventBatch | None:
        """Return the decoded binlog events of the Raft log entry `index` if they are in the readers' shared cache, and
        otherwise None. This never reads from disk.
        """
        return self._shared.get(index)

    def get_file_summary(self, file: FileRow) -> FileSummaryLoader | None:  # noqa: ARG002
        """Return None, because a binlog file on this node has no per-file summary of its tables and statements by which
        a search could skip it. Only archived files have such a summary.
        """
        return None

    async def find_row(self, file: FileRow, position: int, *, joined: bool = False) -> IndexedBatchMetadata | None:
        """Return the metadata of the batch of binlog events in which the event at `position` of `file` begins, or would
        begin.

        Return None if no readable batch of the file begins at or before `position`. With `joined`, the batch may
        consist of several merged Raft log entries.
        """
        visible = self.state.visible
        last = min(file.last_index, visible.index)
        search = partial(self._binary_search_position, file.ordinal, file.first_index, last, position)
        async with self._threads:
            found = await self._runner(search, visible.index if joined else 0)
        return None if found is None else clip_batch_to_visible_end(found, visible)

    def _binary_search_position(
        self, ordinal: int, first: int, last: int, position: int, spans_before: int
    ) -> IndexedBatchMetadata | None:
        """Find the metadata of the batch of events that contains the binlog `position`, by a binary search over the
        Raft log indexes `first` to `last`. Some indexes hold no events of this channel.

        This method blocks on the database, so it runs in a worker thread.
        """
        database, channel = self._database, self.state.channel
        best: IndexedBatchMetadata | None = None
        low, high = first, last
        while low <= high:
            middle = (low + high) // 2
            row = self._spans.find_span_containing(channel, middle, before=spans_before)
            if row is None:
                found = database.find_batch_row_at_or_before(channel, middle)
                if found is None or found[0] < low:
                    low = middle + 1
                    continue
                row = IndexedBatchMetadata(*found)
            assert row.batch_row.file == ordinal
            if row.batch_row.start_position <= position:
                best, low = row, max(middle, row.index) + 1
            else:
                high = row.first - 1
        # A large event may span several batches. If this batch starts in the middle of the event at `position`, go back
        # to the batch in which that event begins.
        while best and best.batch_row.begins_in_event and best.batch_row.start_position == position:
            before = database.find_batch_row_at_or_before(channel, best.index - 1)
            if before is None:
                # The previous batch is no longer in the database, because its binlog file was purged during this
                # search.
                return None
            assert before[1].file == ordinal
            best = IndexedBatchMetadata(*before)
        return best

    # The following methods read the binlog events themselves.

    async def read_batch(self, row: IndexedBatchMetadata) -> DecodedEventBatch:
        """Read the batch of binlog events whose metadata is `row` from the Raft log, and cache it for other readers.
        Raises PurgedWhileReadingError if the events have been purged.
        """
        if not row.merged_from_index:
            return await self._shared.read(row.index, partial(self._read_batch_from_raft_entry, row.index))
        return await self._shared.read((row.first, row.index), partial(self._read_merged_raft_entries, row))

    async def read_outline(self, row: IndexedBatchMetadata) -> DecodedEventBatch:
        """Read a batch like `read_batch`, but return a large one as a `BatchOutline`, which may be held for long."""
        if row.merged_from_index or row.batch_row.bytes <= WHOLE_BATCH_BYTES_MAX:
            return await self.read_batch(row)
        load = partial(self._read_batch_from_raft_entry, row.index)
        return await self._shared.read(("outline", row.index), partial(self.large_events.outline, row.index, load))

    async def read_start(self, file: FileRow) -> DecodedEventBatch:
        """Read the first batch of events of a binlog file, which includes its FORMAT_DESCRIPTION event. The beginning
        of the file must not have been purged. Raises PurgedWhileReadingError.
        """
        index = file.first_index
        return await self._shared.read(index, partial(self._read_batch_from_raft_entry, index))

    async def _read_batch_from_raft_entry(self, index: int) -> DecodedEventBatch:
        log = self._packet_log
        try:
            entries = log.cached(index, index + 1, 0)
            if entries is None:
                entries = await self.in_thread(partial(log.read, index, index + 1, 0))
            else:
                await trio.lowlevel.checkpoint()
        except CompactedError as error:
            raise PurgedWhileReadingError(f"entry {index} is purged") from error
        return DecodedEventBatch(entries[0].data)

    async def _read_merged_raft_entries(self, row: IndexedBatchMetadata) -> DecodedEventBatch:
        try:
            return await self.in_thread(partial(self._spans.read_span_batch, self.state.channel, row))
        except CompactedError as error:
            raise PurgedWhileReadingError(f"entry {row.first} is purged") from error

    def stored(self, row: IndexedBatchMetadata) -> OnDiskPacketRange | None:
        """Return the location on disk of the binlog events whose metadata is `row`, so that they can be sent to a
        replica straight from the file. Return None if the events must be read into memory instead.
        """
        entry = self._files.stored(row.index) if self._files is not None else None
        return SegmentFilePackets(entry, row) if entry is not None else None

    async def in_thread[T](self, function: Callable[[], T]) -> T:
        """Run a blocking function that reads binlog data in a worker thread, and return its result.
        The number of such threads is limited per node.

        If the function raises CorruptRecordError, it is retried for the error's `repair_wait_seconds`, because the
        damaged data may be repaired meanwhile.
        """
        first = trio.current_time()
        while True:
            try:
                async with self._threads:
                    began = trio.current_time()
                    found = await self._runner(function)
                break
            except CorruptRecordError as error:
                if trio.current_time() >= first + error.repair_wait_seconds:
                    raise
            await trio.sleep(REPAIR_POLL_SECONDS)
        self.pacing.record_reader_work(trio.current_time() - began)
        return found


def _limit_batches_to_visible_end(
    rows: list[LogIndexAndBatchRow], visible: VisibleEnd, join_after: int | None
) -> list[IndexedBatchMetadata]:
    rows = [each for each in rows if each[0] <= visible.index]
    found = (
        [IndexedBatchMetadata(*each) for each in rows]
        if join_after is None
        else merge_small_entry_metadata(rows, join_after)
    )
    if found:
        found[-1] = clip_batch_to_visible_end(found[-1], visible)
    return found


class SegmentFilePackets:
    """The MySQL packets of one Raft log entry, as they lie in a segment file on disk. `length` is their
    size in bytes.
    """

    def __init__(self, entry: EntryFileLocation, row: IndexedBatchMetadata) -> None:
        assert entry.index == row.index
        self.length = row.batch_row.bytes
        self._entry = entry

    @contextmanager
    def opened(self, *, may_block: bool) -> Iterator[tuple[int, int]]:
        """Open the Raft log's segment file, and yield its file descriptor and the offset at which the MySQL packets
        begin. Implements `served_rows.OnDiskPacketRange`.

        Raises PurgedWhileReadingError or StorageError.
        """
        entry = self._entry
        try:
            with entry.opened(may_block=may_block) as (fd, start, length):
                # A Raft log entry's data consists of metadata followed by the MySQL packets, so compute how many bytes
                # of metadata to skip.
                before = length - self.length
                if before <= 0:
                    raise CorruptRecordError(
                        entry.path,
                        entry.offset,
                        f"Raft log entry {entry.index} of {length} bytes cannot hold "
                        f"{self.length} bytes of packets, which the index lists for it",
                    )
                yield fd, start + before
        except FileNotFoundError:
            raise PurgedWhileReadingError(f"{entry.path.name} is removed") from None
        except BlockingIOError:
            raise
        except OSError as error:
            raise StorageError(f"cannot read {entry.path}: {error}") from error
