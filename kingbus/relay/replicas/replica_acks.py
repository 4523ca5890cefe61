"""Parses the acknowledgements that a semi-sync replica sends while it receives the binlog from the relay.

They are used only for status and metrics. No commit waits for them, because a transaction is durable once a majority of
the relay nodes has stored it. Other packets are ignored, as by a MySQL source.
"""

from typing import Final

from kingbus.base import metrics
from kingbus.mysql.binlog.semi_sync import SEMI_SYNC_MAGIC
from kingbus.mysql.protocol.packet import PACKET_HEADER_BYTES

ACK_PACKET_BYTES_MAX: Final = 1024
"""The maximum size of a semi-sync acknowledgement packet from a replica. It holds only a binlog position and a file
name, which MySQL limits to 512 bytes.
"""
# In a semi-sync ACK, the binlog file name follows the magic byte and the 8-byte position.
_ACK_FILE_NAME_OFFSET: Final = 9


class SemiSyncAckParser:
    """Parses and counts one semi-sync replica's acknowledgements. `file` and `position` are the last binlog position
    that the replica has acknowledged.
    """

    __slots__ = ("_buffer", "_is_lost", "count", "file", "position")

    def __init__(self) -> None:
        self.file = ""
        self.position = 0
        self.count = 0
        self._buffer = bytearray()
        self._is_lost = False

    def receive(self, data: bytes | bytearray) -> None:
        """Parse bytes received from a semi-sync replica, and record the binlog position of each complete
        acknowledgement. After a packet that is too long to be an acknowledgement, all further input is ignored.
        """
        if self._is_lost:
            return
        buffer = self._buffer
        buffer += data
        while len(buffer) >= PACKET_HEADER_BYTES:
            end = PACKET_HEADER_BYTES + int.from_bytes(buffer[:3], "little")
            if end > PACKET_HEADER_BYTES + ACK_PACKET_BYTES_MAX:
                self._is_lost = True
                buffer.clear()
            if len(buffer) < end:
                return
            number, payload = buffer[3], bytes(buffer[PACKET_HEADER_BYTES:end])
            del buffer[:end]
            if number == 0:  # Like a MySQL source, accept a semi-sync ACK only with sequence id 0.
                self._record_ack_packet(payload)

    def _record_ack_packet(self, payload: bytes) -> None:
        if len(payload) <= _ACK_FILE_NAME_OFFSET or payload[0] != SEMI_SYNC_MAGIC:
            return
        self.position = int.from_bytes(payload[1:_ACK_FILE_NAME_OFFSET], "little")
        self.file = payload[_ACK_FILE_NAME_OFFSET:].decode("utf-8", "replace")
        self.count += 1
        metrics.DUMP_SEMI_SYNC_ACKS.inc()
