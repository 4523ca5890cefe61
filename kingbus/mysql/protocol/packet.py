"""Implements the MySQL protocol's packet framing: splits payloads into packets, and reassembles received packets up to
a size limit.

A packet's header has a 3-byte length and a 1-byte sequence number. A payload of 16 MiB - 1 bytes or more spans several
packets, and an exact multiple of that size is followed by an empty packet.
"""

from dataclasses import dataclass

from kingbus.mysql.protocol.constants import PACKET_PAYLOAD_MAX
from kingbus.mysql.protocol.errors import PacketsOutOfOrderError, PacketTooLargeError

PACKET_HEADER_BYTES = 4


@dataclass(frozen=True, slots=True, kw_only=True)
class Packet:
    """A complete MySQL protocol payload, reassembled from one or more packets. `sequence` is the sequence number of the
    last of those packets.
    """

    sequence: int
    payload: bytes


def frame_payload_as_packets(payload: bytes, sequence: int) -> tuple[bytes, int]:
    """Frame `payload` as one or more MySQL packets whose sequence numbers start at `sequence`.
    Return the bytes to send and the next sequence number.
    """
    if len(payload) < PACKET_PAYLOAD_MAX:
        header = len(payload).to_bytes(3, "little") + bytes((sequence & 0xFF,))
        return header + payload, (sequence + 1) & 0xFF
    out = bytearray()
    for start in range(0, len(payload) + 1, PACKET_PAYLOAD_MAX):
        part = payload[start : start + PACKET_PAYLOAD_MAX]
        out += len(part).to_bytes(3, "little")
        out.append(sequence & 0xFF)
        out += part
        sequence += 1
    return bytes(out), sequence & 0xFF


class PacketReader:
    """Incrementally parses received bytes into MySQL packets, and reassembles payloads that span several packets.

    A wrong sequence number or an excessive length is detected as soon as the packet's header arrives.
    """

    __slots__ = ("_buffer", "_parts", "_parts_size", "expected_sequence", "payload_bytes_max")

    def __init__(self, *, payload_bytes_max: int, expected_sequence: int = 0) -> None:
        self._buffer = bytearray()
        self._parts: list[bytes] = []
        self._parts_size = 0
        self.payload_bytes_max = payload_bytes_max
        self.expected_sequence = expected_sequence

    def feed(self, data: bytes | bytearray | memoryview) -> None:
        """Add bytes from the network to the buffer from which `next_packet` reads MySQL packets."""
        self._buffer += data

    @property
    def buffered_byte_count(self) -> int:
        """The number of received bytes that are not part of a complete payload yet."""
        return len(self._buffer) + self._parts_size

    def next_packet(self) -> Packet | None:
        """Return the next complete MySQL payload, or None if it has not fully arrived.

        Raises PacketsOutOfOrderError or PacketTooLargeError, after which this reader must not be used again.
        """
        while len(self._buffer) >= PACKET_HEADER_BYTES:
            length = int.from_bytes(self._buffer[:3], "little")
            sequence = self._buffer[3]
            if sequence != self.expected_sequence:
                raise PacketsOutOfOrderError(sequence, self.expected_sequence)
            if self._parts_size + length > self.payload_bytes_max:
                raise PacketTooLargeError(self._parts_size + length, self.payload_bytes_max)
            end = PACKET_HEADER_BYTES + length
            if len(self._buffer) < end:
                return None
            part = bytes(self._buffer[PACKET_HEADER_BYTES:end])
            del self._buffer[:end]
            self.expected_sequence = (sequence + 1) & 0xFF
            if length == PACKET_PAYLOAD_MAX:
                self._parts.append(part)
                self._parts_size += length
                continue
            if self._parts:
                self._parts.append(part)
                part = b"".join(self._parts)
                self._parts, self._parts_size = [], 0
            return Packet(sequence=sequence, payload=part)
        return None

    def pop_unparsed_bytes(self) -> bytes:
        """Remove and return the received bytes that have not been parsed as packets, for example the start of a TLS
        handshake.
        """
        unread = bytes(self._buffer)
        self._buffer.clear()
        return unread
