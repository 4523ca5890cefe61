"""Refers to the bytes of a large event without holding them, so that a reader needs memory for one piece only."""

from dataclasses import dataclass
from typing import Final, Protocol

from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.header import BytesLike

LARGE_PACKET_BYTES: Final = 576 << 10
"""A dump treats a longer packet as its first `HEAD_BYTES` and an excerpt."""
HEAD_BYTES: Final = 4 << 10
"""The part of a large event that is at hand. It has the headers, which say what to do with the event."""
PIECE_BYTES: Final = 256 << 10
"""The most bytes that one read copies out of the memory that readers share."""


class ByteSource(Protocol):
    """Bytes that can be read at any offset, such as the packets of a batch or an unpacked transaction."""

    async def read(self, start: int, stop: int) -> BytesLike:
        """Return the bytes from `start` to `stop`, or the first of them. The result is empty only past the end."""
        ...


@dataclass(frozen=True, slots=True)
class BytesInMemory:
    """A `ByteSource` that holds its bytes."""

    data: BytesLike

    async def read(self, start: int, stop: int) -> memoryview:
        return memoryview(self.data)[start:stop]


@dataclass(frozen=True, slots=True)
class Excerpt:
    """The bytes of `source` from `start` to `stop`."""

    source: ByteSource
    start: int
    stop: int

    def __len__(self) -> int:
        return self.stop - self.start

    def first(self, size: int) -> Excerpt:
        return Excerpt(self.source, self.start, min(self.start + size, self.stop))

    def after(self, size: int) -> Excerpt:
        return Excerpt(self.source, min(self.start + size, self.stop), self.stop)

    async def read_piece(self) -> BytesLike:
        """Read the first bytes, at least one. Raises MalformedEventError if the source has ended."""
        piece = await self.source.read(self.start, self.stop)
        if not piece:
            raise MalformedEventError("an event is shorter than it states")
        return piece

    async def read_all(self) -> BytesLike:
        """Read all bytes, or those up to the end of the source."""
        pieces, at = [], self.start
        while at < self.stop and (piece := await self.source.read(at, self.stop)):
            pieces.append(piece)
            at += len(piece)
        return pieces[0] if len(pieces) == 1 else b"".join(pieces)
