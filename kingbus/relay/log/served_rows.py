"""Defines the interfaces, metadata types, caches and errors that all readers of the relay's binlog share.

This module must not depend on where the binlog events are stored; `channel_log.ChannelBinlogReader` reads them from the
node's disk.
"""

from bisect import bisect_left
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import KW_ONLY, dataclass, field, replace
from functools import lru_cache
from typing import Final, Protocol

from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import ReaderStop, ReceiverSession, SourceConfig, SourcePlace
from kingbus.base.pb.record_pb2 import BatchRow, FileRow
from kingbus.mysql.binlog.gtid import GtidSet, ReplicaGtids
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.mysql.servers.copies import Copy
from kingbus.relay.log.contents import BinlogContentSummary
from kingbus.relay.log.large_events import LargeEventMemory
from kingbus.relay.log.pacing import BinlogReadThrottler
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.log.shared_cache import SharedCache
from kingbus.relay.state.batch_rows import clear_sendfile_fields
from kingbus.relay.state.changes import VisibleEnd
from kingbus.relay.state.rising_names import MonotonicFileNames

RECENT_ROWS: Final = 4096
"""The metadata of at least this many of the newest batches of binlog events is kept in memory, and at most twice as
many. That covers seconds at full load, and otherwise minutes.
"""
SHARED_BYTES: Final = 16 << 20
"""The size limit in bytes of the node's cache of decoded binlog events, which all replicas and other readers share so
that each batch is read from disk only once.
"""
READER_THREADS_MAX: Final = 8
"""The maximum number of threads on a node that read binlog data at the same time. More threads would only queue at the
disk.
"""


ARCHIVED_BATCH_INDEX_BASE: Final = 1 << 62
"""Batches of events from archived binlog files are numbered from this value on, so that their numbers never collide
with Raft log indexes.
"""


class OnDiskPacketRange(Protocol):
    """A range of whole MySQL packets in a file on disk, which can be sent to a replica without being read. `length` is
    in bytes.
    """

    @property
    def length(self) -> int: ...

    def opened(self, *, may_block: bool) -> AbstractContextManager[tuple[int, int]]:
        """Open the file that holds the MySQL packets, and yield its file descriptor and the packets' byte offset. This
        method is thread-safe.

        Raises KingbusError if the file is purged or unreadable, and BlockingIOError if the call would block and
        `may_block` is false.
        """
        ...


class PurgedWhileReadingError(KingbusError):
    """The binlog events that a reader needs next were purged from this node while it was reading."""


class SnapshotInstallingError(KingbusError):
    """The binlog cannot be read, because a Raft snapshot from the leader is replacing all data on this node."""

    hint = "Ask another node, or this one again in a moment."


class ChannelRemovedError(KingbusError):
    """The replication channel whose binlog was being read has been removed from the cluster."""


def _return_no_summary() -> None:
    return None


@dataclass(frozen=True, slots=True)
class IndexedBatchMetadata:
    """The metadata (binlog positions, GTIDs) of a batch of binlog events, with the Raft log `index` at which the events
    are stored.

    If the batch is merged from several small log entries, `index` is that of the last entry.
    """

    index: int
    batch_row: BatchRow
    _: KW_ONLY
    merged_from_index: int = 0
    """If this batch of binlog events is merged from several Raft log entries, the index of the first of them, and
    otherwise 0.
    """
    entries: Sequence[int] = field(default=(), compare=False)
    """The indexes of the Raft log entries from which this batch of binlog events is merged. It is empty for a single
    entry, or if the indexes can be looked up in the database.
    """
    has_only_whole_transactions: bool = field(default=False, compare=False)
    """Whether this batch of binlog events is known to neither begin nor end in the middle of a transaction."""
    contents: Callable[[], BinlogContentSummary | None] = field(default=_return_no_summary, compare=False)
    """A thread-safe function that returns the summary of the tables and SQL statements in this batch of binlog events,
    by which a search can skip the batch, or None if no summary is stored.
    """

    @property
    def first(self) -> int:
        """The Raft log index of the first entry in this batch of binlog events. It equals `index` unless the batch
        merges several entries.
        """
        return self.merged_from_index or self.index


FileSummaryLoader = Callable[[], tuple[GtidSet, BinlogContentSummary | None]]
"""A thread-safe function that returns a whole binlog file's GTID set and a summary of its tables and SQL statements, by
which a search can skip the file.
"""


class ReadOnlyChannelState(Protocol):
    """The read-only view of a replication channel's state that binlog readers need: the stored files, the GTID sets,
    and the visible end. `RelayState` documents each member.
    """

    @property
    def files(self) -> Sequence[FileRow]: ...
    @property
    def executed(self) -> GtidSet: ...
    @property
    def mariadb_position(self) -> MariadbGtidPosition: ...
    @property
    def purged(self) -> GtidSet: ...
    @property
    def accepted_lost_gtids(self) -> GtidSet: ...
    @property
    def waived_gtids(self) -> GtidSet: ...
    @property
    def copies(self) -> Sequence[Copy]: ...
    @property
    def reader_stops(self) -> Sequence[ReaderStop]: ...
    @property
    def visible(self) -> VisibleEnd: ...
    @property
    def source(self) -> ReceiverSession | None: ...
    @property
    def source_config(self) -> SourceConfig | None: ...
    @property
    def source_uuids(self) -> Sequence[str]: ...
    @property
    def place(self) -> SourcePlace: ...
    @property
    def monotonic_file_names(self) -> MonotonicFileNames: ...
    def file(self, ordinal: int) -> FileRow | None: ...
    def find_file_by_name(self, served_name: str) -> FileRow | None: ...
    def previous_gtids(self, row: FileRow) -> bytes: ...
    def find_start_file_for_gtids(self, gtids: ReplicaGtids) -> FileRow | None: ...
    def get_next_served_file_name(self, file: FileRow, name: str) -> str: ...


class ChannelStateView:
    """The parts of a `ReadOnlyChannelState` that a longer or shorter view of the log takes from the `live` state."""

    def __init__(self, live: Callable[[], ReadOnlyChannelState]) -> None:
        self._live = live

    @property
    def waived_gtids(self) -> GtidSet:
        return self._live().waived_gtids

    @property
    def copies(self) -> Sequence[Copy]:
        return self._live().copies

    @property
    def reader_stops(self) -> Sequence[ReaderStop]:
        return self._live().reader_stops

    @property
    def source(self) -> ReceiverSession | None:
        return self._live().source

    @property
    def source_config(self) -> SourceConfig | None:
        return self._live().source_config

    @property
    def source_uuids(self) -> Sequence[str]:
        return self._live().source_uuids

    @property
    def place(self) -> SourcePlace:
        return self._live().place

    @property
    def monotonic_file_names(self) -> MonotonicFileNames:
        return self._live().monotonic_file_names


class ReadableBinlog(Protocol):
    """The interface through which replicas' streams, searches and exports read the stored binlog.
    `channel_log.ChannelBinlogReader` documents the methods.
    """

    @property
    def state(self) -> ReadOnlyChannelState: ...
    @property
    def pacing(self) -> BinlogReadThrottler: ...
    @property
    def large_events(self) -> LargeEventMemory: ...
    def guard_long_read(self) -> AbstractContextManager[None]: ...
    async def wait_for_new_events(self, visible: VisibleEnd) -> None: ...
    async def read_rows(
        self, after_index: int, limit: int, *, join_after: int | None = None
    ) -> list[IndexedBatchMetadata]: ...
    async def find_row(self, file: FileRow, position: int, *, joined: bool = False) -> IndexedBatchMetadata | None: ...
    async def read_batch(self, row: IndexedBatchMetadata) -> DecodedEventBatch: ...
    async def read_outline(self, row: IndexedBatchMetadata) -> DecodedEventBatch: ...
    async def read_start(self, file: FileRow) -> DecodedEventBatch: ...
    def get_file_summary(self, file: FileRow) -> FileSummaryLoader | None: ...
    def stored(self, row: IndexedBatchMetadata) -> OnDiskPacketRange | None: ...
    async def in_thread[T](self, function: Callable[[], T]) -> T: ...


class BinlogView:
    """The parts of a `ReadableBinlog` that a longer or shorter view takes from the `live` log."""

    def __init__(self, live: ReadableBinlog) -> None:
        self._live = live

    @property
    def pacing(self) -> BinlogReadThrottler:
        return self._live.pacing

    @property
    def large_events(self) -> LargeEventMemory:
        return self._live.large_events

    def guard_long_read(self) -> AbstractContextManager[None]:
        return self._live.guard_long_read()

    async def in_thread[T](self, function: Callable[[], T]) -> T:
        return await self._live.in_thread(function)


@lru_cache(maxsize=4096)
def decode_cached_gtid_set(encoded: bytes) -> GtidSet:
    """Decode the binary GTID set in the metadata of a batch of binlog events. The result is cached and shared by all
    readers, so the caller must not modify it.
    """
    return GtidSet.decode(encoded) if encoded else GtidSet()


def clip_batch_to_visible_end(row: IndexedBatchMetadata, visible: VisibleEnd) -> IndexedBatchMetadata:
    """Return the metadata `row` of a batch of binlog events, shortened if necessary to end at the visible end. Readers
    must not see a partial transaction.
    """
    if row.index != visible.index or row.batch_row.packets <= visible.packets:
        return row
    cut = BatchRow()
    cut.CopyFrom(row.batch_row)
    clear_sendfile_fields(cut)
    cut.packets = visible.packets
    cut.end_position = visible.position
    return IndexedBatchMetadata(row.index, cut)


def truncate_batch_at_position(
    row: IndexedBatchMetadata, batch: DecodedEventBatch, position: int
) -> IndexedBatchMetadata:
    """Return a copy of the metadata `row` of a batch of binlog events, shortened to end at the binlog `position`. That
    position must be the start of an event or the end of the batch.
    """
    packet = batch.find_packet_at_position(position)
    cut = BatchRow()
    cut.CopyFrom(row.batch_row)
    clear_sendfile_fields(cut)
    cut.packets = cut.packets if packet is None else min(packet, cut.packets)
    cut.end_position = position
    cut.first_transaction = min(cut.first_transaction, cut.packets)
    cut.gtids = batch.gtids_before(cut.packets).encode()
    return replace(row, batch_row=cut)


class RecentBatchMetadataCache:
    """Keeps the metadata of the newest batches of binlog events in memory, so that caught-up replicas need no database
    query. It has all batches from Raft log index `first` on, and drops the older half when it reaches twice
    `RECENT_ROWS`.
    """

    def __init__(self, first: int) -> None:
        self.first = first
        self._indexes: list[int] = []
        self._rows: list[BatchRow] = []

    def store_batch_metadata(self, index: int, row: BatchRow) -> None:
        if index < self.first:
            return
        if not self._indexes or index > self._indexes[-1]:
            self._indexes.append(index)
            self._rows.append(row)
        else:
            at = bisect_left(self._indexes, index)
            assert self._indexes[at] == index, "only the last row and a truncated one are written"
            self._rows[at] = row
        if len(self._indexes) >= 2 * RECENT_ROWS:
            del self._indexes[:-RECENT_ROWS]
            del self._rows[:-RECENT_ROWS]
            self.first = self._indexes[0]

    def delete(self, gone: Sequence[int]) -> None:
        if not gone or not self._indexes:
            return
        at = bisect_left(self._indexes, min(gone[0], gone[-1]))
        keep = [n for n in range(at, len(self._indexes)) if self._indexes[n] not in gone]
        self._indexes[at:] = [self._indexes[n] for n in keep]
        self._rows[at:] = [self._rows[n] for n in keep]

    def after(self, index: int, limit: int) -> list[tuple[int, BatchRow]] | None:
        """Return the Raft log index and metadata of up to `limit` batches of binlog events after the log index `index`.
        Return None if the first of them are too old to be in memory, so that the caller must query the database.
        """
        if index + 1 < self.first:
            return None
        at = bisect_left(self._indexes, index + 1)
        return list(zip(self._indexes[at : at + limit], self._rows[at : at + limit], strict=True))


class SharedBatchCache(SharedCache[DecodedEventBatch]):
    """The decoded batches that all readers on a node share. A key is an entry's index, the first and last index of
    merged entries, or the key of an outline.
    """

    def __init__(self, bytes_max: int) -> None:
        super().__init__(bytes_max, lambda batch: batch.size)
