"""Tracks the reception of a binlog event of 16 MiB or more, which MySQL splits over several packets.

The packets are never joined in memory. Only the number of received bytes and the running CRC32 are kept.
"""

from dataclasses import dataclass

from kingbus.base.crc import crc32
from kingbus.mysql.binlog.boundary import TransactionBoundaries
from kingbus.mysql.binlog.checksum import CRC_BYTES
from kingbus.mysql.binlog.header import EventHeader


@dataclass(slots=True, kw_only=True)
class MultiPacketEventProgress:
    """The progress of receiving an event that spans several packets.

    `crc` is the CRC32 computed so far, and `checksum` is the value found at the event's end.
    """

    header: EventHeader
    start: int
    split: TransactionBoundaries | None = None
    """Whether this multi-packet binlog event starts or ends a transaction. None if the relay has already stored the
    event, and only verifies the copy that the source sent again.
    """
    received: int = 0
    crc: int = 0
    checksum: int = 0

    def take(self, part: memoryview, *, crc_bytes: int) -> None:
        """Add the next part of the event to the byte count and the CRC."""
        checksum_at = self.header.size - crc_bytes
        body = max(0, min(len(part), checksum_at - self.received))
        self.crc = crc32(part[:body], self.crc)
        for place, value in enumerate(part[body : body + CRC_BYTES], self.received + body):
            # Collect the checksum byte by byte, because its four bytes can be split over two packets.
            self.checksum |= value << (8 * (place - checksum_at)) if place < self.header.size else 0
        self.received += len(part)

    @property
    def has_valid_checksum(self) -> bool:
        """Whether the checksum of the complete event is right."""
        return self.crc == self.checksum
