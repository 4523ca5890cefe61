"""Reads the acknowledgements that a semi-sync replica sends during a dump.

Nothing waits for them, because the relay's own majority makes transactions durable. They are only
shown in status and metrics. Packets that are not acknowledgements are ignored, as by a MySQL
source.
"""

from typing import Final

from kingbus import metrics
from kingbus.binlog.semi_sync import SEMI_SYNC_MAGIC
from kingbus.mysql.packet import HEADER_SIZE

ACK_PACKET_BYTES_MAX: Final = 1024
"""The largest acknowledgement: a position, and a file name that MySQL limits to 512 bytes."""
_ACK_FILE_NAME_OFFSET: Final = 9  # The file name follows the magic byte and the 8-byte position.


class ReplicaAcks:
    """The acknowledgements of one dump.

    The replica has everything up to `file` and `position` on its disk.
    """

    __slots__ = ("_buffer", "_is_lost", "count", "file", "position")

    def __init__(self) -> None:
        self.file = ""
        self.position = 0
        self.count = 0
        self._buffer = bytearray()
        self._is_lost = False

    def receive(self, data: bytes | bytearray) -> None:
        """Parse bytes from the replica. After a packet too long for an acknowledgement, ignore all
        input.
        """
        if self._is_lost:
            return
        buffer = self._buffer
        buffer += data
        while len(buffer) >= HEADER_SIZE:
            end = HEADER_SIZE + int.from_bytes(buffer[:3], "little")
            if end > HEADER_SIZE + ACK_PACKET_BYTES_MAX:
                self._is_lost = True
                buffer.clear()
            if len(buffer) < end:
                return
            number, payload = buffer[3], bytes(buffer[HEADER_SIZE:end])
            del buffer[:end]
            if number == 0:  # Accept only packets with sequence number 0, as a MySQL source does.
                self._record_ack_packet(payload)

    def _record_ack_packet(self, payload: bytes) -> None:
        if len(payload) <= _ACK_FILE_NAME_OFFSET or payload[0] != SEMI_SYNC_MAGIC:
            return
        self.position = int.from_bytes(payload[1:_ACK_FILE_NAME_OFFSET], "little")
        self.file = payload[_ACK_FILE_NAME_OFFSET:].decode("utf-8", "replace")
        self.count += 1
        metrics.DUMP_SEMI_SYNC_ACKS.inc()
