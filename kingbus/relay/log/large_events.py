"""Holds the memory that all dumps of a node share for large events. docs/reference/capacity.md states its size.

Dumps copy small pieces out of this memory and keep no reference to it, so whatever is dropped here is really freed, and
is read again when a dump needs it.

Large compressed transactions are unpacked once for all dumps of a node, within a fixed amount of memory. A dump knows
only its offset in the unpacked bytes. It reads from a cache of blocks, and if its block is missing, it advances the
nearest unpacker before that block, or starts a new one. An unpacker is reserved only while a dump waits for a block,
never while a dump waits for its replica. A replica that stalls thus keeps nothing from the others, and its dump unpacks
the transaction again when it goes on.

With more places than unpackers, the places take turns. A turn lasts for as many blocks as the unpacker had to skip at
its start, so that the work stays proportional to the transaction's size. It ends sooner for a slow or stalled replica.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Hashable
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import Final

import trio

from kingbus.mysql.binlog.excerpts import PIECE_BYTES, ByteSource
from kingbus.mysql.binlog.header import BytesLike
from kingbus.mysql.binlog.payload import CompressedTransaction, PayloadUnpacker
from kingbus.relay.log.outlines import BatchOutline
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.log.shared_cache import SharedCache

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

BLOCK_BYTES: Final = 1 << 20
"""The unit in which transactions are unpacked and cached. One block takes about a millisecond."""
BLOCKS_BYTES_MAX: Final = 48 << 20
UNPACKERS_BYTES_MAX: Final = 48 << 20
"""The memory of all unpackers: about ten at MySQL's default level. One that needs more than this runs alone."""
TURN_SECONDS_MAX: Final = 2.0
PAUSE_SECONDS_MAX: Final = 0.2
"""A turn ends when no dump has asked for a block for this long."""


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


@dataclass(slots=True, eq=False)
class _Unpacking:
    """An unpacker on its way through the transaction `key`. `wanted` counts the dumps that wait for each block.

    Its turn is over at the block `turn_end`, or at one of the two deadlines.
    """

    key: Hashable
    unpacker: PayloadUnpacker
    size: int
    turn_end: int
    turn_deadline: float = inf
    pause_deadline: float = inf
    next_block: int = 0
    wanted: Counter[int] = field(default_factory=Counter)
    step: trio.Event | None = None

    def is_in_use(self, now: float) -> bool:
        has_turn = self.next_block < self.turn_end and now < min(self.turn_deadline, self.pause_deadline)
        return has_turn or bool(self.wanted)


class SharedUnpacker:
    """The unpacked blocks and the unpackers of a node."""

    def __init__(self) -> None:
        self._blocks = SharedCache[bytes](BLOCKS_BYTES_MAX, lambda _: BLOCK_BYTES)
        self._running: list[_Unpacking] = []  # The least recently used one comes first.
        self._waiting_for_room = trio.lowlevel.ParkingLot()

    async def read_block(self, key: Hashable, transaction: CompressedTransaction, number: int) -> bytes:
        """Return a block of the transaction that `key` identifies. Raises MalformedEventError."""
        while (block := self._blocks.get((key, number))) is None:
            before = (each for each in self._running if each.key == key and each.next_block <= number)
            nearest = max(before, key=lambda each: each.next_block, default=None)
            if (unpacking := nearest or self._start(key, transaction, number)) is None:
                with trio.move_on_after(PAUSE_SECONDS_MAX):
                    await self._waiting_for_room.park()
            else:
                await self._advance_past(unpacking, transaction, number)
        return block

    def _start(self, key: Hashable, transaction: CompressedTransaction, number: int) -> _Unpacking | None:
        """Start an unpacker for block `number` in place of idle ones. Return None if those in use leave no room."""
        size = transaction.header.window_bytes + 2 * BLOCK_BYTES
        room, now = max(UNPACKERS_BYTES_MAX - size, 0), trio.current_time()
        if sum(each.size for each in self._running if each.is_in_use(now)) > room:
            return None
        while sum(each.size for each in self._running) > room:
            self._running.remove(next(each for each in self._running if not each.is_in_use(now)))
        self._running.append(_Unpacking(key, PayloadUnpacker(transaction.header), size, turn_end=2 * number + 1))
        return self._running[-1]

    async def _advance_past(self, unpacking: _Unpacking, transaction: CompressedTransaction, number: int) -> None:
        unpacking.wanted[number] += 1
        try:
            while unpacking.next_block <= number:
                if unpacking.step is None:
                    await self._unpack_block(unpacking, transaction)
                else:
                    await unpacking.step.wait()
        finally:
            unpacking.wanted -= Counter((number,))
            if not unpacking.wanted:
                self._release(unpacking)

    def _release(self, unpacking: _Unpacking) -> None:
        now = trio.current_time()
        unpacking.pause_deadline = now + PAUSE_SECONDS_MAX
        unpacking.turn_deadline = min(unpacking.turn_deadline, now + TURN_SECONDS_MAX)
        self._running.remove(unpacking)
        if not unpacking.unpacker.has_ended:
            self._running.append(unpacking)
        if unpacking.unpacker.has_ended or not unpacking.is_in_use(now):
            self._waiting_for_room.unpark_all()

    async def _unpack_block(self, unpacking: _Unpacking, transaction: CompressedTransaction) -> None:
        unpacker, unpacking.step = unpacking.unpacker, trio.Event()
        try:
            await trio.lowlevel.checkpoint()
            while unpacker.needs_input(BLOCK_BYTES) and (rest := transaction.part_after(unpacker.fed_bytes)):
                unpacker.feed(await rest.first(PIECE_BYTES).read_piece())
            block = unpacker.unpack(BLOCK_BYTES)
            if unpacking.next_block in unpacking.wanted:
                self._blocks.put((unpacking.key, unpacking.next_block), block)
            unpacking.next_block += 1
        finally:
            unpacking.step.set()
            unpacking.step = None


@dataclass(frozen=True, slots=True)
class UnpackedTransaction:
    """The events inside a compressed transaction, as a `ByteSource`."""

    shared: SharedUnpacker
    key: Hashable
    transaction: CompressedTransaction

    async def read(self, start: int, stop: int) -> bytes:
        number, at = divmod(start, BLOCK_BYTES)
        block = await self.shared.read_block(self.key, self.transaction, number)
        return block[at : at + min(stop - start, PIECE_BYTES)]
