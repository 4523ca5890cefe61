"""Holds the memory that all dumps of a node share for large events. docs/reference/capacity.md states its size.

Dumps copy small pieces out of this memory and keep no reference to it, so whatever is dropped here is really freed,
and is read again when a dump needs it.
"""

from collections.abc import Awaitable, Callable, Hashable
from dataclasses import dataclass
from functools import partial
from typing import Final

import trio

from kingbus.mysql.binlog.excerpts import ByteSource
from kingbus.mysql.binlog.header import BytesLike
from kingbus.mysql.binlog.payload import CompressedTransaction
from kingbus.relay.log.outlines import BatchOutline
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.log.shared_cache import SharedCache
from kingbus.relay.log.unpacking import SharedUnpacker, UnpackedTransaction

STORED_BYTES_MAX: Final = 96 << 20
"""The cache of large batches and archived chunks. It has room for five of the largest batches."""
LOADS_MAX: Final = 2
"""How many large batches are read from the log at once."""
WHOLE_STATEMENTS_MAX: Final = 2
"""How many large statements the table filters examine at once. That needs several copies of up to 16 MiB."""
FILTERS_PER_TURN_MAX: Final = 16
"""How many table filters take a step of a millisecond or two in one turn of the event loop. Raft must not wait for a
thousand of them.
"""

_BatchLoader = Callable[[], Awaitable[DecodedEventBatch]]


class NodeBudgets:
    """The caches and limits for large events that all channels of a node share."""

    def __init__(self) -> None:
        self.stored = SharedCache[BytesLike](STORED_BYTES_MAX, len)
        self.unpacker = SharedUnpacker()
        self.loads = trio.CapacityLimiter(LOADS_MAX)
        self.filter_turns = trio.CapacityLimiter(FILTERS_PER_TURN_MAX)
        self.whole_statements = trio.CapacityLimiter(WHOLE_STATEMENTS_MAX)
        """Held while a large statement is in memory as a whole. Its holder must not wait for a replica."""


class LargeEventMemory:
    """One channel's access to the node's memory for large events. The object itself is part of its cache keys."""

    def __init__(self, budgets: NodeBudgets) -> None:
        self.budgets = budgets

    def keep(self, key: Hashable, data: BytesLike) -> None:
        """Cache bytes that `copy` will soon be asked for."""
        self.budgets.stored.put((self, key), data)

    async def copy(self, key: Hashable, load: Callable[[], Awaitable[BytesLike]], start: int, stop: int) -> bytes:
        """Return a copy of a part of the bytes that `key` identifies, and that `load` reads if they are not cached."""
        return bytes(memoryview(await self.budgets.stored.read((self, key), load))[start:stop])

    async def outline(self, index: int, load: _BatchLoader) -> BatchOutline:
        """Return the outline of the large batch at `index` of the Raft log, which `load` reads."""
        async with self.budgets.loads:
            batch = await load()
        self.keep(index, batch.packets)
        return BatchOutline(batch, _StoredPackets(self, index, partial(self._load_packets, load)))

    async def _load_packets(self, load: _BatchLoader) -> BytesLike:
        async with self.budgets.loads:
            return (await load()).packets

    def unpack(self, file: int, position: int, transaction: CompressedTransaction) -> ByteSource:
        """Return the events inside the compressed transaction at `position` of the file with that ordinal."""
        return UnpackedTransaction(self.budgets.unpacker, (self, file, position), transaction)


@dataclass(frozen=True, slots=True)
class _StoredPackets:
    memory: LargeEventMemory
    index: int
    load: Callable[[], Awaitable[BytesLike]]

    async def read(self, start: int, stop: int) -> bytes:
        return await self.memory.copy(self.index, self.load, start, stop)
