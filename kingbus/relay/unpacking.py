"""Unpacks large compressed transactions once for all dumps of a node, within a fixed amount of memory.

A dump knows only its offset in the unpacked bytes. It reads from a cache of blocks, and if its block is missing, it
advances the nearest unpacker before that block, or starts a new one. An unpacker is reserved only while a dump waits
for a block, never while a dump waits for its replica. A replica that stalls thus keeps nothing from the others, and
its dump unpacks the transaction again when it goes on.
"""

from collections import Counter
from collections.abc import Hashable
from dataclasses import dataclass, field
from typing import Final

import trio

from kingbus.binlog.excerpts import PIECE_BYTES
from kingbus.binlog.payload import CompressedTransaction, PayloadUnpacker
from kingbus.relay.shared_cache import SharedCache

BLOCK_BYTES: Final = 1 << 20
"""The unit in which transactions are unpacked and cached. One block takes about a millisecond."""
BLOCKS_BYTES_MAX: Final = 48 << 20
UNPACKERS_BYTES_MAX: Final = 48 << 20
"""The memory of all unpackers: about ten at MySQL's default level. One that needs more than this runs alone."""


@dataclass(slots=True, eq=False)
class _Unpacking:
    """An unpacker on its way through the transaction `key`. `wanted` counts the dumps that wait for each block."""

    key: Hashable
    unpacker: PayloadUnpacker
    size: int
    next_block: int = 0
    wanted: Counter[int] = field(default_factory=Counter)
    step: trio.Event | None = None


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
            unpacking = max(before, key=lambda each: each.next_block, default=None) or self._start(key, transaction)
            if unpacking is None:
                await self._waiting_for_room.park()
            else:
                await self._advance_past(unpacking, transaction, number)
        return block

    def _start(self, key: Hashable, transaction: CompressedTransaction) -> _Unpacking | None:
        """Start an unpacker in place of idle ones. Return None if those in use leave no room."""
        size = transaction.header.window_bytes + 2 * BLOCK_BYTES
        room = max(UNPACKERS_BYTES_MAX - size, 0)
        if sum(each.size for each in self._running if each.wanted) > room:
            return None
        while sum(each.size for each in self._running) > room:
            self._running.remove(next(each for each in self._running if not each.wanted))
        self._running.append(_Unpacking(key, PayloadUnpacker(transaction.header), size))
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
                self._running.remove(unpacking)
                if not unpacking.unpacker.has_ended:
                    self._running.append(unpacking)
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
