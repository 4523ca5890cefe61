"""Buffers the bytes received from the source, and finds the boundaries of the MySQL packets in them.

The socket is read directly into this buffer, and packets are copied only once, when they become a Raft log entry.

For small packets, numpy finds the boundaries without a Python loop. A packet's length and its event's size field are at
a fixed distance and must agree, so numpy finds all offsets where they do. A candidate is accepted only if it starts
where the previous packet ends.
"""

from mmap import mmap
from struct import Struct
from typing import Final

import numpy as np
from numpy.typing import NDArray

PACKET_HEADER_BYTES: Final = 4
PACKET_LENGTH_MAX: Final = 0xFF_FFFF
"""The maximum payload length of a MySQL packet. A payload of exactly this length continues in the next packet."""

SOCKET_READ_SPACE_BYTES_MIN: Final = 256 << 10
"""The minimum free buffer space offered for one read from the source's socket. At 500 MB/s, one read returns about this
many bytes.
"""

_END_PADDING_BYTES: Final = 64
"""The number of spare bytes at the end of the receive buffer. They let numpy read the event header fields of all
packets at once without running past the buffer if the last packet is short.
"""

_SMALL_PACKET_AVERAGE_BYTES: Final = 160
"""Up to this average packet size, MySQL packet boundaries are found with a vectorized numpy search instead of a Python
loop. The search costs as much as a loop over packets of 210 bytes, and if it fails, the loop is needed as well.
"""

_NUMPY_PACKET_SEARCH_BYTES_MIN: Final = 16 << 10
"""With fewer buffered bytes than this, a Python loop finds the MySQL packet boundaries faster than the vectorized numpy
search.
"""

_EVENT_SIZE_OFFSET: Final = PACKET_HEADER_BYTES + 1 + 9
"""The offset of the event's size in its packet."""

_NO_OFFSETS: Final = np.zeros(0, dtype=np.int64)

_unpack_packet_header: Final = Struct("<I").unpack_from


class ReceiveBuffer:
    """Buffers the bytes received from the source until their MySQL packets have been parsed.

    The pending bytes lie between the offsets `base` and `end`. The buffer grows up to `bytes_max` only if a large
    packet needs the space.
    """

    __slots__ = ("_capacity_max", "_capacity_usual", "_is_dense", "_prefix", "base", "bytes8", "data", "end", "view")

    def __init__(self, *, bytes_usual: int, bytes_max: int, prefix_bytes: int = 0) -> None:
        """Create the buffer for MySQL packets from the source. `prefix_bytes` is the number of bytes between a packet's
        OK byte and its event: 2 with semi-sync headers, and otherwise 0.
        """
        self._prefix = prefix_bytes
        self._capacity_usual = bytes_usual + SOCKET_READ_SPACE_BYTES_MIN + _END_PADDING_BYTES
        self._capacity_max = max(bytes_max, bytes_usual) + SOCKET_READ_SPACE_BYTES_MIN + _END_PADDING_BYTES
        self._is_dense = False
        self.base = 0
        self.end = 0
        self.view = memoryview(b"")
        self._reallocate_buffer(self._capacity_usual)

    def _reallocate_buffer(self, capacity: int) -> None:
        held = self.view[self.base : self.end]
        # Use mmap, whose memory costs nothing until it is used. A large buffer can then be allocated at once, instead
        # of in steps that each copy everything.
        data = mmap(-1, capacity)
        data[: len(held)] = bytes(held)
        self.data = data
        self.view = memoryview(data)
        self.bytes8: NDArray[np.uint8] = np.frombuffer(data, np.uint8)
        self.base, self.end = 0, len(held)

    def __len__(self) -> int:
        return self.end - self.base

    def get_write_buffer(self) -> memoryview:
        """Return at least `SOCKET_READ_SPACE_BYTES_MIN` bytes of free memory into which the caller reads from the
        socket. Afterwards, the caller must report the number of bytes read to `commit_written_bytes`.

        Buffered data may move, which invalidates earlier offsets. Raises BufferError if the buffer is full because
        complete packets were not consumed.
        """
        held, capacity = len(self), len(self.data)
        if not held:
            self.base = self.end = 0
        is_at_end = capacity - _END_PADDING_BYTES - self.end < SOCKET_READ_SPACE_BYTES_MIN
        fits_usual = held + SOCKET_READ_SPACE_BYTES_MIN + _END_PADDING_BYTES <= self._capacity_usual
        if capacity > self._capacity_usual and fits_usual and (is_at_end or not held):
            self._reallocate_buffer(self._capacity_usual)
        elif is_at_end:
            self.view[:held] = self.view[self.base : self.end]
            self.base, self.end = 0, held
            if capacity - _END_PADDING_BYTES - held < SOCKET_READ_SPACE_BYTES_MIN:
                if capacity >= self._capacity_max:
                    raise BufferError("the receive buffer is full")
                self._reallocate_buffer(self._capacity_max)
        return self.view[self.end : len(self.data) - _END_PADDING_BYTES]

    def commit_written_bytes(self, count: int) -> None:
        self.end += count
        assert self.end <= len(self.data) - _END_PADDING_BYTES

    def find_complete_packets(self, at: int, until: int) -> tuple[NDArray[np.int64], int]:
        """Find the complete MySQL packets that start at buffer offsets from `at` up to, but not including, `until`.
        Return their start offsets and the end of the last packet, which may lie after `until`.
        """
        limit = min(until, self.end - PACKET_HEADER_BYTES + 1)
        if at >= limit:
            return _NO_OFFSETS, at
        first, second = (at, at + (_unpack_packet_header(self.data, at)[0] & PACKET_LENGTH_MAX) + PACKET_HEADER_BYTES)
        if second > self.end:
            # Return at once if the first MySQL packet has not fully arrived. This case must be cheap, because a large
            # packet may arrive in many reads of 16 KiB.
            return _NO_OFFSETS, at
        may_guess = self._is_dense and limit - second >= _NUMPY_PACKET_SEARCH_BYTES_MIN
        guessed, at = self._guess(at, limit) if may_guess else (_NO_OFFSETS, at)
        walked: list[int] = []
        append, data, word = walked.append, self.data, _unpack_packet_header
        while at < limit:
            append(at)
            at += (word(data, at)[0] & PACKET_LENGTH_MAX) + PACKET_HEADER_BYTES
        offsets = np.concatenate((guessed, np.array(walked, dtype=np.int64)))
        if at > self.end:
            at, offsets = int(offsets[-1]), offsets[:-1]
        self._is_dense = at - first <= _SMALL_PACKET_AVERAGE_BYTES * len(offsets)
        return offsets, at

    def _guess(self, at: int, limit: int) -> tuple[NDArray[np.int64], int]:
        """Find the boundaries of consecutive binlog event packets from buffer offset `at` on, using numpy instead of a
        Python loop. Return the packets' start offsets, and the offset from which the caller must continue with a loop.
        """
        low, words = self.bytes8, self.unaligned_int_view("<u4")
        # A packet with an event starts where the packet length matches the size in the event header. First compare only
        # two bytes of these fields, which cheaply excludes most offsets; then compare the rest in full.
        more, size = 1 + self._prefix, _EVENT_SIZE_OFFSET + self._prefix
        may_be = low[at:limit] - np.uint8(more) == low[at + size : limit + size]
        may_be &= low[at + 2 : limit + 2] == low[at + size + 2 : limit + size + 2]
        places = np.flatnonzero(may_be) + at
        lengths = words[places].astype(np.int64) & PACKET_LENGTH_MAX
        events = (lengths - more == words[places + size]) & (low[places + PACKET_HEADER_BYTES] == 0)
        places = places[events]
        stops = places + lengths[events] + PACKET_HEADER_BYTES
        if not len(places) or places[0] != at:
            return _NO_OFFSETS, at
        chain: list[NDArray[np.int64]] = []
        first, last = 0, len(places) - 1
        for last_before in [*np.flatnonzero(stops[:-1] != places[1:]).tolist(), last]:
            if last_before < first:
                # Skip this candidate, which looks like a packet but lies inside another packet.
                continue
            chain.append(places[first : last_before + 1])
            at = int(stops[last_before])
            first = int(np.searchsorted(places, at))
            if first > last or places[first] != at:
                break
        return np.concatenate(chain), at

    def unaligned_int_view(self, dtype: str) -> NDArray[np.uint64]:
        """Return a view of the buffer with an integer of this type starting at every byte offset."""
        width = np.dtype(dtype).itemsize
        return np.ndarray((len(self.data) - width + 1,), dtype, self.data, 0, (1,))
