"""What readers of the applied log share: rows, limits, a cache of batches, and errors.

Must not know where rows and packets come from: `channel_log.ChannelLog` reads the node's stores.
"""

from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from functools import lru_cache
from typing import Final, Protocol, TypeVar

import trio

from kingbus.binlog.gtid import GtidSet, GtidsHad
from kingbus.binlog.mariadb_gtid import Position
from kingbus.errors import KingbusError
from kingbus.pb.command_pb2 import ReceiverSession, SourceConfig
from kingbus.pb.record_pb2 import BatchRow, FileRow
from kingbus.raft.types import Entry, EntryType
from kingbus.relay.served_batch import ServedBatch
from kingbus.state.batch_rows import forget_unread
from kingbus.state.changes import VisibleEnd
from kingbus.state.rising_names import RisingNames

RECENT_ROWS: Final = 4096
"""Rows kept in memory, at most twice as many: seconds at full load, minutes otherwise."""
SHARED_BYTES: Final = 16 << 20
"""Decoded batches kept for all readers together."""
READ_BYTES: Final = 1 << 20
"""Bytes read ahead in one call. Large enough that a thread's round trip (0.1 ms) does not matter,
and small enough that a thousand slow readers hold no more than a gigabyte."""
READ_ENTRIES: Final = 1024
"""Entries read ahead at once. Only matters for small entries."""
READERS_MAX: Final = 8
"""Threads that read at the same time. More would only queue at the disk."""

_T = TypeVar("_T")

INDEX_BASE: Final = 1 << 62
"""The rows of archived files have indexes from here on, beyond those of any log."""


class PacketFile(Protocol):
    """Whole packets in a file; `length` is in bytes."""

    @property
    def length(self) -> int: ...

    def opened(self, *, may_block: bool) -> AbstractContextManager[tuple[int, int]]:
        """A descriptor, and the offset of the packets in it. Any thread.

        Raises KingbusErrors, and BlockingIOError if it would block and must not.
        """
        ...


class PurgedWhileReadingError(KingbusError):
    """The next entry to be read has been purged."""


class InstallingError(KingbusError):
    """A snapshot is replacing all data of this node, so nothing can be read."""

    hint = "Ask another node, or this one again in a moment."


class ChannelRemovedError(KingbusError):
    """The channel that is being read was removed."""


@dataclass(frozen=True, slots=True)
class Row:
    """One batch of the log: its index, and its row in the batch index."""

    index: int
    row: BatchRow


class ServedState(Protocol):
    """What a reader needs of the relay state; documented in `RelayState`."""

    @property
    def files(self) -> Sequence[FileRow]: ...
    @property
    def executed(self) -> GtidSet: ...
    @property
    def mariadb_position(self) -> Position: ...
    @property
    def purged(self) -> GtidSet: ...
    @property
    def given_up(self) -> GtidSet: ...
    @property
    def visible(self) -> VisibleEnd: ...
    @property
    def source(self) -> ReceiverSession | None: ...
    @property
    def source_config(self) -> SourceConfig | None: ...
    @property
    def source_uuids(self) -> Sequence[str]: ...
    @property
    def rising_names(self) -> RisingNames: ...
    def file(self, ordinal: int) -> FileRow | None: ...
    def file_named(self, served_name: str) -> FileRow | None: ...
    def previous_gtids(self, row: FileRow) -> bytes: ...
    def file_before(self, gtids: GtidsHad) -> FileRow | None: ...
    def served_name_after(self, file: FileRow, name: str) -> str: ...


class Readable(Protocol):
    """The applied log as its readers see it; documented in `channel_log.ChannelLog`."""

    @property
    def state(self) -> ServedState: ...
    def reading(self) -> AbstractContextManager[None]: ...
    async def wait_beyond(self, visible: VisibleEnd) -> None: ...
    async def read_rows(self, after_index: int, limit: int) -> list[Row]: ...
    async def find_row(self, file: FileRow, position: int) -> Row | None: ...
    async def read_batches(self, index: int, through: int) -> Mapping[int, ServedBatch]: ...
    def stored(self, row: Row) -> PacketFile | None: ...
    async def in_thread(self, function: Callable[[], _T]) -> _T: ...


@lru_cache(maxsize=4096)
def gtids_of(encoded: bytes) -> GtidSet:
    """The decoded set of a row, shared by all readers; it must not be changed."""
    return GtidSet.decode(encoded) if encoded else GtidSet()


def clipped(row: Row, visible: VisibleEnd) -> Row:
    """The row without what lies after the visible end."""
    if row.index != visible.index or row.row.packets <= visible.packets:
        return row
    cut = BatchRow()
    cut.CopyFrom(row.row)
    forget_unread(cut)
    cut.packets = visible.packets
    cut.end_position = visible.position
    return Row(row.index, cut)


class RecentRows:
    """The newest rows from index `first` on: between one and two times RECENT_ROWS."""

    def __init__(self, first: int) -> None:
        self.first = first
        self._indexes: list[int] = []
        self._rows: list[BatchRow] = []

    def put(self, index: int, row: BatchRow) -> None:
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

    def after(self, index: int, limit: int) -> list[Row] | None:
        """The rows after `index`, or None if some of them are not in memory."""
        if index + 1 < self.first:
            return None
        at = bisect_left(self._indexes, index + 1)
        pairs = zip(self._indexes[at : at + limit], self._rows[at : at + limit], strict=True)
        return [Row(found, row) for found, row in pairs]


class SharedBatches:
    """Batches by index. Drops the least recently used ones when they take too many bytes."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._bytes = 0
        self._batches: OrderedDict[int, ServedBatch] = OrderedDict()
        self._reading: dict[int, trio.Event] = {}

    async def read(
        self, index: int, entries_from: Callable[[], Awaitable[Sequence[Entry]]]
    ) -> Mapping[int, ServedBatch]:
        """The batch of entry `index`, and those that were read with it.

        `entries_from` reads the entries from this one on. Other tasks that want the same batch wait
        for that, and read it themselves only if that failed or the batch is too large to be kept.
        """
        while (batch := self.get(index)) is None:
            if (reading := self._reading.get(index)) is not None:
                await reading.wait()
                continue
            done = self._reading[index] = trio.Event()
            try:
                entries = await entries_from()
            finally:
                del self._reading[index]
                done.set()
            batches = {
                entry.index: ServedBatch(entry.data)
                for entry in entries
                if entry.type is EntryType.NORMAL and entry.data
            }
            for at, each in batches.items():
                self.put(at, each)
            return batches
        await trio.lowlevel.checkpoint()
        return {index: batch}

    def get(self, index: int) -> ServedBatch | None:
        batch = self._batches.get(index)
        if batch is not None:
            self._batches.move_to_end(index)
        return batch

    def put(self, index: int, batch: ServedBatch) -> None:
        # One large entry would push out all others. It has few packets and is decoded quickly.
        if index in self._batches or batch.size > self._bytes_max // 4:
            return
        self._batches[index] = batch
        self._bytes += batch.size
        while self._bytes > self._bytes_max:
            _, oldest = self._batches.popitem(last=False)
            self._bytes -= oldest.size
