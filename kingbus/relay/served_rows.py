"""What readers of the applied log share: rows, limits, a cache of batches, and errors.

Must not know where rows and packets come from: `channel_log.ChannelLog` reads the node's stores.
"""

from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import KW_ONLY, dataclass, field, replace
from functools import lru_cache
from typing import Final, Protocol, TypeVar

import trio

from kingbus.binlog.gtid import GtidSet, GtidsHad
from kingbus.binlog.mariadb_gtid import Position
from kingbus.errors import KingbusError
from kingbus.pb.command_pb2 import ReceiverSession, SourceConfig
from kingbus.pb.record_pb2 import BatchRow, FileRow
from kingbus.relay.contents import Contents
from kingbus.relay.pacing import Pacing
from kingbus.relay.served_batch import ServedBatch
from kingbus.state.batch_rows import forget_unread
from kingbus.state.changes import VisibleEnd
from kingbus.state.rising_names import RisingNames

RECENT_ROWS: Final = 4096
"""Rows kept in memory, at most twice as many: seconds at full load, minutes otherwise."""
SHARED_BYTES: Final = 16 << 20
"""Decoded batches kept for all readers together."""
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


def _unknown() -> None:
    return None


@dataclass(frozen=True, slots=True)
class Row:
    """One batch of the log: an entry with its row in the batch index, or a span of entries.

    The `index` of a span is that of its last entry.
    """

    index: int
    row: BatchRow
    _: KW_ONLY
    joined_from: int = 0
    """The first entry of a span; 0 for a single entry."""
    entries: Sequence[int] = field(default=(), compare=False)
    """All entries of a span that has no note."""
    is_whole: bool = field(default=False, compare=False)
    """Its note says that it neither begins nor ends inside a transaction."""
    contents: Callable[[], Contents | None] = field(default=_unknown, compare=False)
    """Opens what its note says about the events, if it has one. Any thread."""

    @property
    def first(self) -> int:
        """The index of its first entry."""
        return self.joined_from or self.index


Summary = Callable[[], tuple[GtidSet, Contents | None]]
"""Opens what is known of a whole file: its transactions, and its contents. Any thread."""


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
    @property
    def pacing(self) -> Pacing: ...
    def reading(self) -> AbstractContextManager[None]: ...
    async def wait_beyond(self, visible: VisibleEnd) -> None: ...
    async def read_rows(
        self, after_index: int, limit: int, *, join_after: int | None = None
    ) -> list[Row]: ...
    async def find_row(
        self, file: FileRow, position: int, *, joined: bool = False
    ) -> Row | None: ...
    async def read_batch(self, row: Row) -> ServedBatch: ...
    async def read_start(self, file: FileRow) -> ServedBatch: ...
    def summary_of(self, file: FileRow) -> Summary | None: ...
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


def shortened(row: Row, batch: ServedBatch, position: int) -> Row:
    """The row up to `position`, at which an event begins or the row ends."""
    packet = batch.packet_at(position)
    cut = BatchRow()
    cut.CopyFrom(row.row)
    forget_unread(cut)
    cut.packets = cut.packets if packet is None else min(packet, cut.packets)
    cut.end_position = position
    cut.first_transaction = min(cut.first_transaction, cut.packets)
    cut.gtids = batch.gtids_before(cut.packets).encode()
    return replace(row, row=cut)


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

    def after(self, index: int, limit: int) -> list[tuple[int, BatchRow]] | None:
        """The rows after `index`, or None if some of them are not in memory."""
        if index + 1 < self.first:
            return None
        at = bisect_left(self._indexes, index + 1)
        return list(zip(self._indexes[at : at + limit], self._rows[at : at + limit], strict=True))


BatchKey = int | tuple[int, int]
"""The index of an entry, or the first and the last of a span."""


class SharedBatches:
    """Batches for all readers. Drops the least recently used ones when they take too many bytes."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._bytes = 0
        self._batches: OrderedDict[BatchKey, ServedBatch] = OrderedDict()
        self._reading: dict[BatchKey, trio.Event] = {}

    async def read(self, key: BatchKey, load: Callable[[], Awaitable[ServedBatch]]) -> ServedBatch:
        """The batch from memory, or else from `load`.

        Other tasks that want the same batch wait for that, and load it themselves only if it failed
        or the batch is too large to be kept.
        """
        while (batch := self.get(key)) is None:
            if (reading := self._reading.get(key)) is not None:
                await reading.wait()
                continue
            done = self._reading[key] = trio.Event()
            try:
                batch = await load()
            finally:
                del self._reading[key]
                done.set()
            self.put(key, batch)
            return batch
        await trio.lowlevel.checkpoint()
        return batch

    def get(self, key: BatchKey) -> ServedBatch | None:
        batch = self._batches.get(key)
        if batch is not None:
            self._batches.move_to_end(key)
        return batch

    def put(self, key: BatchKey, batch: ServedBatch) -> None:
        # One large entry would push out all others. It has few packets and is decoded quickly.
        if key in self._batches or batch.size > self._bytes_max // 4:
            return
        self._batches[key] = batch
        self._bytes += batch.size
        while self._bytes > self._bytes_max:
            _, oldest = self._batches.popitem(last=False)
            self._bytes -= oldest.size
