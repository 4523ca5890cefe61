"""Removes the semi-sync headers from the source's replication stream, and encodes semi-sync acknowledgements.

With semi-sync, each event has a two-byte header: `0xef`, and a flag that requests an acknowledgement. After such a
request, the source restarts its packet sequence numbers. Both effects are undone here, so that the stored bytes are the
same as without semi-sync.

Complete packets are converted in bulk with numpy, while `fast_path_parser` converts a few small transactions itself.
Large events are forwarded as their bytes arrive, and are split into packets anew, because removing the header shifts
the packet boundaries.
"""

from collections.abc import Iterator
from struct import Struct
from typing import Final, Protocol

import numpy as np

from kingbus.mysql.binlog.boundary import IndexArray
from kingbus.mysql.binlog.errors import MalformedStreamError, SourceStreamError
from kingbus.mysql.binlog.receive_buffer import PACKET_HEADER_BYTES, PACKET_LENGTH_MAX, ReceiveBuffer

SEMI_SYNC_MAGIC: Final = 0xEF
SEMI_SYNC_HEADER_BYTES: Final = 2
ACK_REQUEST_PREFIX: Final = bytes((0, SEMI_SYNC_MAGIC, 1))
"""The OK byte and semi-sync header that precede a binlog event for which the source requests an acknowledgement. The
same three bytes can also occur by chance inside an event.
"""
SEMI_SYNC_BUFFER_BYTES: Final = 1 << 20
"""The size of the buffer that holds the source's packets until their semi-sync headers are removed.
Twice the size of one socket read is enough, because large packets are forwarded in parts.
"""

PASSED_ON_FROM: Final = 256 << 10
"""A MySQL packet of at least this size is forwarded to the binlog parser as its bytes arrive.
Waiting for the complete packet would mean copying up to 16 MiB at once.
"""

_MAGIC_BYTE_OFFSET: Final = PACKET_HEADER_BYTES + 1  # The semi-sync magic byte follows the OK byte.
_NEEDS_ACK_OFFSET: Final = _MAGIC_BYTE_OFFSET + 1
# This is the offset of the binlog event's size field from the start of a MySQL packet that has a semi-sync header.
_EVENT_SIZE_OFFSET: Final = PACKET_HEADER_BYTES + 1 + SEMI_SYNC_HEADER_BYTES + 9
_SLICE_COPY_AVERAGE_BYTES_MIN: Final = 16 << 10
"""From this average packet size on, semi-sync headers are removed by copying the bytes between them slice by slice. For
smaller packets, a single numpy copy with a mask is faster.
"""
_PACKET_BYTES_MIN: Final = _EVENT_SIZE_OFFSET + 4 - PACKET_HEADER_BYTES
"""The minimum payload length of a semi-sync packet: the OK byte, the semi-sync header, and the event header up to its
size field. A shorter event packet is malformed.
"""
_ACK_PACKET_STRUCT: Final = Struct("<IBQ")
"""The layout of a semi-sync acknowledgement: the packet's length and sequence number (0), the magic byte, and the
binlog position. The file name follows.
"""


def build_ack_packet(file_name: str, position: int) -> bytes:
    """Build the packet that acknowledges everything up to this position of a source's file."""
    name = file_name.encode()
    length = _ACK_PACKET_STRUCT.size - PACKET_HEADER_BYTES + len(name)
    return _ACK_PACKET_STRUCT.pack(length, SEMI_SYNC_MAGIC, position) + name


class StrippedPacketSink(Protocol):
    """The consumer of the source's packets after their semi-sync headers have been removed.
    `ingest.BinlogStreamParser` implements this interface.
    """

    def get_write_buffer(self) -> memoryview: ...
    def commit_written_bytes(self, count: int) -> None: ...
    def receive(self, data: memoryview | bytearray | bytes) -> None: ...
    def abort_with_error(self, error: SourceStreamError) -> None: ...


class SemiSyncHeaderStripper:
    """Removes the two-byte semi-sync header from each event that the source sends, and forwards the packets to the
    binlog parser.

    The caller reads the socket into the memory from `get_write_buffer`, and then calls `commit_written_bytes`. If the
    first packet has no semi-sync header, the source does not use semi-sync, and all bytes are forwarded unchanged.
    """

    def __init__(self, plain: StrippedPacketSink, *, packet_length_max: int = PACKET_LENGTH_MAX) -> None:
        """Set up the removal of semi-sync headers. `plain` is the parser that receives the resulting packets. Only
        tests lower `packet_length_max`, to get multi-packet events below 16 MiB.
        """
        self.is_active: bool | None = None
        """Whether the source puts a semi-sync header before each binlog event; None until the first packet
        has arrived.
        """
        self.is_asked = False
        """Whether the source is waiting for a semi-sync acknowledgement. The caller resets this flag when it takes over
        the request.
        """
        self.asked = 0
        """The number of semi-sync acknowledgements that the source has requested on this connection."""
        self.next_number = 1
        """The expected number of the source's next packet."""
        self._plain = plain
        self._length_max = packet_length_max
        self._buffer = ReceiveBuffer(
            bytes_usual=SEMI_SYNC_BUFFER_BYTES, bytes_max=SEMI_SYNC_BUFFER_BYTES, prefix_bytes=SEMI_SYNC_HEADER_BYTES
        )
        # This is the MySQL sequence number for the next packet that is forwarded to the binlog parser. Packets are
        # renumbered because a semi-sync source restarts its own numbering.
        self._sent = 1
        self._large: _LargeEventSplitter | None = None
        # A large MySQL packet is forwarded to the binlog parser in parts, as its bytes arrive. This counts the packet's
        # bytes that have not arrived yet.
        self._left = 0
        # This is true if the large MySQL packet now being forwarded to the binlog parser is the last packet of its
        # binlog event.
        self._is_last = False

    def get_write_buffer(self) -> memoryview:
        """Return free buffer memory into which the caller reads bytes from the source's socket.
        Afterwards, the caller must report the number of bytes read to `commit_written_bytes`.
        """
        return self._plain.get_write_buffer() if self.is_active is False else self._buffer.get_write_buffer()

    def commit_written_bytes(self, count: int) -> None:
        """Process the `count` bytes that the caller has read into the memory from `get_write_buffer`: remove any
        semi-sync headers, and forward the packets to the binlog parser.
        """
        if self.is_active is False:
            self._plain.commit_written_bytes(count)
            return
        self._buffer.commit_written_bytes(count)
        if self.is_active is None and not self._detect_semi_sync():
            return
        if not self.is_active:
            self._forward_unchanged()
            return
        try:
            self._strip_semi_sync_headers()
        except MalformedStreamError as error:
            self._plain.abort_with_error(error)
            self._buffer.base = self._buffer.end
            self._large, self._left = None, 0

    def _detect_semi_sync(self) -> bool:
        """Set `is_active` according to whether the source's first packet has a semi-sync header.
        Return False if too few bytes have arrived to tell.
        """
        buffer = self._buffer
        if len(buffer) <= _MAGIC_BYTE_OFFSET:
            return False
        first = buffer.data[buffer.base + PACKET_HEADER_BYTES]
        # Without semi-sync, the first event is an artificial ROTATE with timestamp 0, so its first byte cannot be
        # mistaken for the semi-sync magic byte. An ERR packet never has a semi-sync header, so it does not show that
        # semi-sync is off.
        self.is_active = first != 0 or buffer.data[buffer.base + _MAGIC_BYTE_OFFSET] == SEMI_SYNC_MAGIC
        return True

    def _forward_unchanged(self) -> None:
        buffer = self._buffer
        self._plain.receive(buffer.view[buffer.base : buffer.end])
        buffer.base = buffer.end

    def is_between_events(self) -> bool:
        """Return whether all bytes from the source have been forwarded to the binlog parser, and no binlog event has
        only partly arrived.
        """
        buffer = self._buffer
        return self.is_active is not None and buffer.base == buffer.end and self._large is None

    def count_packets_parsed_by_fast_path(self, next_number: int, packets: int, asked: int) -> None:
        """Update the packet sequence numbers and the count of semi-sync acknowledgement requests after `packets`
        packets bypassed this object, because the low-latency parser for small transactions handled them.
        """
        self.next_number = next_number
        self._sent = (self._sent + packets) & 0xFF
        self.asked += asked

    def _strip_semi_sync_headers(self) -> None:
        """Remove the semi-sync headers from the buffered packets, and forward the packets to the binlog parser. A large
        packet is forwarded even if it has only partly arrived.
        """
        if self._left and not self._continue_forwarding_packet():
            return
        buffer = self._buffer
        offsets, stop = buffer.find_complete_packets(buffer.base, buffer.end)
        if len(offsets):
            self._strip_and_forward_packets(offsets, stop)
            buffer.base = stop
        self._start_forwarding_partial_packet()

    def _strip_and_forward_packets(self, offsets: IndexArray, stop: int) -> None:
        lengths = np.diff(offsets, append=stop) - PACKET_HEADER_BYTES
        full = np.flatnonzero(lengths >= self._length_max)
        first = 0
        if self._large is not None:
            first = self._forward_multi_packet_event(offsets, lengths, 0)
        for at in full.tolist():
            if at < first:
                continue
            self._strip_single_packet_events(offsets[first:at], int(offsets[at]))
            first = self._forward_multi_packet_event(offsets, lengths, at)
        if first < len(offsets):
            self._strip_single_packet_events(offsets[first:], stop)

    def _strip_single_packet_events(self, offsets: IndexArray, stop: int) -> None:
        """Remove the semi-sync headers from packets that each hold one whole event, and forward the packets. `offsets`
        are their starts in the buffer, and `stop` is the end of the last packet.
        """
        if not len(offsets):
            return
        bytes8 = self._buffer.bytes8
        lengths = np.diff(offsets, append=stop) - PACKET_HEADER_BYTES
        is_event = bytes8[offsets + PACKET_HEADER_BYTES] == 0
        marked = is_event & (lengths >= _PACKET_BYTES_MIN)
        # Flag the event packets that lack a semi-sync header. ERR and EOF packets are exempt, because they never have
        # that header.
        wrong = is_event & ~(marked & (bytes8[offsets + _MAGIC_BYTE_OFFSET] == SEMI_SYNC_MAGIC))
        requests = np.flatnonzero(marked & (bytes8[offsets + _NEEDS_ACK_OFFSET] != 0))
        numbers = self._expected_sequence_numbers(len(offsets), requests)
        wrong |= bytes8[offsets + 3] != numbers
        if wrong.any():
            at = int(wrong.argmax())
            self._strip_single_packet_events(offsets[:at], int(offsets[at]))
            self._raise_malformed_packet(int(offsets[at]), int(numbers[at]))
        self.next_number = (int(numbers[-1]) + 1) & 0xFF
        if len(requests):
            self.next_number = (len(offsets) - int(requests[-1])) & 0xFF
            self._record_ack_requests(len(requests))
        self._rewrite_packet_headers(offsets, lengths - SEMI_SYNC_HEADER_BYTES * marked)
        first = int(offsets[0])
        if stop - first >= _SLICE_COPY_AVERAGE_BYTES_MIN * len(offsets):
            for mark in (offsets[marked] + _MAGIC_BYTE_OFFSET).tolist():
                self._plain.receive(self._buffer.view[first:mark])
                first = mark + SEMI_SYNC_HEADER_BYTES
            self._plain.receive(self._buffer.view[first:stop])
            return
        keep = np.ones(stop - first, dtype=np.bool_)
        marks = offsets[marked] - first + _MAGIC_BYTE_OFFSET
        keep[marks] = keep[marks + 1] = False
        self._plain.receive(bytes8[first:stop][keep].data)

    def _expected_sequence_numbers(self, count: int, requests: IndexArray) -> IndexArray:
        """Return the MySQL sequence numbers that the next `count` packets must have. `requests` has the indexes of the
        packets that request a semi-sync acknowledgement; after each, the source restarts its numbering at 1.
        """
        places = np.arange(count)
        numbers = places + self.next_number
        if len(requests):
            # Count the acknowledgement requests that precede each packet.
            asked_before = np.searchsorted(requests, places)
            behind = asked_before > 0
            numbers[behind] = places[behind] - requests[asked_before[behind] - 1]
        return numbers & 0xFF

    def _rewrite_packet_headers(self, offsets: IndexArray, lengths: IndexArray) -> None:
        """Rewrite the MySQL packet headers at `offsets` in place, with the lengths that remain without semi-sync
        headers, and with consecutive sequence numbers.
        """
        bytes8 = self._buffer.bytes8
        for place in range(3):
            bytes8[offsets + place] = (lengths >> (8 * place)).astype(np.uint8)
        bytes8[offsets + 3] = (np.arange(len(offsets)) + self._sent).astype(np.uint8)
        self._sent = (self._sent + len(offsets)) & 0xFF

    def _raise_malformed_packet(self, at: int, number: int) -> None:
        found = self._buffer.data[at + 3]
        if found != number:
            raise MalformedStreamError(f"the source sent packet sequence number {found} instead of {number}")
        raise MalformedStreamError("an event has no semi-sync header, unlike the others of the stream")

    def _record_ack_requests(self, count: int) -> None:
        self.is_asked = True
        self.asked += count

    def _forward_multi_packet_event(self, offsets: IndexArray, lengths: IndexArray, at: int) -> int:
        """Forward the packets of a multi-packet binlog event without its semi-sync header, starting with the packet at
        index `at` of `offsets`. Return the index of the first packet that was not handled.
        """
        while at < len(offsets):
            start = self._start_forwarding_packet(int(offsets[at]), int(lengths[at]))
            self._forward_large_event_part(self._buffer.view[start : start + self._left])
            at += 1
            if self._large is None:
                break
        return at

    def _start_forwarding_partial_packet(self) -> None:
        """If the buffer ends with a large MySQL packet that has only partly arrived, start forwarding that packet to
        the binlog parser instead of waiting for the rest.
        """
        buffer = self._buffer
        is_first = self._large is None
        if len(buffer) < (_EVENT_SIZE_OFFSET + 4 if is_first else PACKET_HEADER_BYTES):
            return
        length = int.from_bytes(buffer.view[buffer.base : buffer.base + 3], "little")
        is_event = not is_first or buffer.data[buffer.base + PACKET_HEADER_BYTES] == 0
        if length >= PASSED_ON_FROM and is_event:
            buffer.base = self._start_forwarding_packet(buffer.base, length)
            self._continue_forwarding_packet()

    def _continue_forwarding_packet(self) -> bool:
        """Forward the newly received bytes of a large MySQL packet to the binlog parser, and return whether the packet
        is now complete.
        """
        buffer = self._buffer
        stop = min(buffer.base + self._left, buffer.end)
        self._forward_large_event_part(buffer.view[buffer.base : stop])
        buffer.base = stop
        return not self._left

    def _start_forwarding_packet(self, start: int, length: int) -> int:
        """Start forwarding one MySQL packet of a large binlog event. Check the packet's sequence number, and return the
        buffer offset at which the event's bytes begin, after the packet header and any semi-sync header.
        """
        number = self._buffer.data[start + 3]
        if number != self.next_number:
            self._raise_malformed_packet(start, self.next_number)
        self.next_number = (self.next_number + 1) & 0xFF
        at = start + PACKET_HEADER_BYTES
        if self._large is None:
            self._large = self._begin_large_event(start)
            at += 1 + SEMI_SYNC_HEADER_BYTES
        self._left = start + PACKET_HEADER_BYTES + length - at
        self._is_last = length < self._length_max
        return at

    def _begin_large_event(self, start: int) -> _LargeEventSplitter:
        data = self._buffer.data
        if data[start + PACKET_HEADER_BYTES] != 0 or data[start + _MAGIC_BYTE_OFFSET] != SEMI_SYNC_MAGIC:
            self._raise_malformed_packet(start, data[start + 3])
        size = int.from_bytes(self._buffer.view[start + _EVENT_SIZE_OFFSET : start + _EVENT_SIZE_OFFSET + 4], "little")
        needs_ack = data[start + _NEEDS_ACK_OFFSET] != 0
        return _LargeEventSplitter(size=size, needs_ack=needs_ack, length_max=self._length_max)

    def _forward_large_event_part(self, part: memoryview) -> None:
        """Pass on the next bytes of a large event, split into packets without semi-sync headers."""
        large = self._large
        assert large is not None
        self._left -= len(part)
        is_last = self._is_last and not self._left
        for piece in large.split(part, is_last=is_last):
            self._plain.receive(self._build_packet_header(piece) if isinstance(piece, int) else piece)
        if is_last:
            self._large = None
            if large.needs_ack:
                self.next_number = 1
                self._record_ack_requests(1)

    def _build_packet_header(self, length: int) -> bytes:
        """Build the four-byte MySQL header (length and sequence number) for the next packet that is forwarded to the
        binlog parser, and advance the sequence number.
        """
        number, self._sent = self._sent, (self._sent + 1) & 0xFF
        return length.to_bytes(3, "little") + bytes((number,))


class _LargeEventSplitter:
    """Splits a multi-packet event into new packets after its semi-sync header was removed."""

    def __init__(self, *, size: int, needs_ack: bool, length_max: int) -> None:
        self.needs_ack = needs_ack
        self._size = size
        self._length_max = length_max
        self._event_left = size
        # This counts the payload bytes (the OK byte and the binlog event) that no output packet covers yet.
        self._payload_left = 1 + size
        self._packet_left = 0
        self._was_full = False

    def split(self, part: memoryview, *, is_last: bool) -> Iterator[int | memoryview | bytes]:
        """Split the next bytes of a large binlog event into MySQL packets.

        Yield an int to announce a new packet of that length, and bytes for the packet's content. Raises
        MalformedStreamError if the event's length differs from the size in its header.
        """
        if len(part) > self._event_left or (is_last and len(part) != self._event_left):
            raise MalformedStreamError(f"an event with the size {self._size} in its header has another length")
        if self._payload_left == 1 + self._size:
            yield self._begin_packet()
            yield b"\0"
            self._packet_left -= 1
        while part:
            if not self._packet_left:
                yield self._begin_packet()
            now = part[: self._packet_left]
            yield now
            self._packet_left -= len(now)
            self._event_left -= len(now)
            part = part[len(now) :]
        if is_last and not self._packet_left and self._was_full:
            # End with an empty packet, because a packet of maximum length always announces another packet.
            yield self._begin_packet()

    def _begin_packet(self) -> int:
        length = min(self._payload_left, self._length_max)
        self._payload_left -= length
        self._packet_left = length
        self._was_full = length == self._length_max
        return length
