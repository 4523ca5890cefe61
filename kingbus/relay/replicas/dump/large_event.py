"""Cuts a large event into MySQL packets while its bytes are read piece by piece."""

from kingbus.base.crc import crc32
from kingbus.mysql.binlog.checksum import CRC_BYTES
from kingbus.mysql.binlog.excerpts import Excerpt
from kingbus.mysql.binlog.header import BytesLike
from kingbus.relay.log.served_batch import PACKET_PAYLOAD_MAX


class LargeEventPackets:
    """The packets of `prefix` and an event of `size` bytes, which begins with `head` and goes on in excerpts.

    After each `add`, call `begin_packet` and `read` that many bytes, until it returns None; then call `keep_rest`. A
    packet is begun only when all its bytes can be read, so no replica is left with half a packet between two batches.
    With `adds_checksum`, the event is followed by its CRC32, which `size` does not count.
    """

    def __init__(self, prefix: bytes, head: bytes, size: int, *, adds_checksum: bool = False) -> None:
        assert len(head) < size
        self.is_done = False
        self._ready = prefix + head
        self._rest: Excerpt | None = None
        self._unread = size - len(head)
        self._unsent = len(prefix) + size + CRC_BYTES * adds_checksum
        self._crc = crc32(head) if adds_checksum else None

    def add(self, excerpt: Excerpt) -> None:
        assert not self._rest and len(excerpt) <= self._unread
        self._rest = excerpt

    def begin_packet(self) -> int | None:
        """Return the length of the next packet, or None if the event is complete or needs another excerpt."""
        length, known = min(self._unsent, PACKET_PAYLOAD_MAX), len(self._rest or ())
        if self.is_done or (known < self._unread and len(self._ready) + known < length):
            return None
        self._unsent -= length
        # An event ends with the first packet that is shorter than the maximum, even if that packet is empty.
        self.is_done = length < PACKET_PAYLOAD_MAX
        return length

    async def read(self, size_max: int) -> BytesLike:
        """Return the next bytes of the packet, at least one."""
        if self._ready:
            ready, self._ready = self._ready[:size_max], self._ready[size_max:]
            return ready
        assert self._rest is not None
        piece = await self._rest.first(size_max).read_piece()
        self._rest, self._unread = self._rest.after(len(piece)), self._unread - len(piece)
        if self._crc is not None:
            self._crc = crc32(piece, self._crc)
            if not self._unread:
                self._ready = self._crc.to_bytes(CRC_BYTES, "little")
        return piece

    async def keep_rest(self) -> None:
        """Keep the last bytes of the excerpt for the next packet. The semi-sync header pushes two of them there."""
        kept = b""
        while self._rest:
            kept += await self.read(PACKET_PAYLOAD_MAX)
        self._ready = kept + self._ready
