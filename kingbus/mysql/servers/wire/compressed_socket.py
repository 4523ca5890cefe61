"""A socket wrapper for MySQL's compressed protocol, used on connections to a source server.

The wrapper has the `socket.socket` methods that kingbus needs, so it can replace a blocking or non-blocking socket. It
does not parse packets, except that sequence number 0 in the fourth byte sent marks a new command.
"""

import socket
from typing import Final

from kingbus.mysql.protocol.compression import CompressedFrameReader, CompressionCodec, encode_frame, split_into_frames

SOCKET_READ_BYTES: Final = 256 << 10
"""How many bytes are read from the socket at once. A source's frames can be as large as its events."""


class CompressedSocket:
    """A socket wrapper that implements MySQL's compressed protocol.

    Its methods raise ProtocolError for a malformed frame, and otherwise the socket's own errors.
    """

    def __init__(self, plain: socket.socket, codec: CompressionCodec) -> None:
        self._socket = plain
        self._codec = codec
        # Do not check the frames' sequence numbers, because a source keeps counting during a binlog dump. Lost data
        # would fail to decompress anyway.
        self._reader = CompressedFrameReader(codec, checks_numbers=False)
        self._left = memoryview(b"")
        self._room = bytearray(SOCKET_READ_BYTES)
        self._sequence = 0

    @property
    def underlying_socket(self) -> socket.socket:
        """The wrapped socket, over which the compressed frames are sent and received."""
        return self._socket

    def sendall(self, data: bytes) -> None:
        """Compress `data`, which holds MySQL packets of one command, and send the resulting frames."""
        if data[3] == 0:
            self._sequence = 0
        for piece in split_into_frames(data):
            self._socket.sendall(encode_frame(self._codec, piece, self._sequence))
            self._sequence = (self._sequence + 1) & 0xFF

    def recv_into(self, room: bytearray | memoryview) -> int:
        """Read decompressed data into `room` and return its size, or 0 at the end. Blocks only if the socket does."""
        view = memoryview(room)
        while not self._left:
            piece = self._reader.next_frame_content()
            if piece is None:
                count = self._socket.recv_into(self._room)
                if not count:
                    return 0
                self._reader.feed(memoryview(self._room)[:count])
            else:
                self._left = memoryview(piece)
        count = min(len(view), len(self._left))
        view[:count] = self._left[:count]
        self._left = self._left[count:]
        return count

    def read(self, count: int) -> bytes:
        """Read `count` bytes from a blocking socket, or fewer only if the connection ends."""
        data = bytearray(count)
        have = 0
        while have < count:
            came = self.recv_into(memoryview(data)[have:])
            if not came:
                break
            have += came
        return bytes(data[:have])

    def settimeout(self, seconds: float | None) -> None:
        self._socket.settimeout(seconds)

    def setblocking(self, flag: bool) -> None:
        self._socket.setblocking(flag)

    def fileno(self) -> int:
        return self._socket.fileno()

    def shutdown(self, how: int) -> None:
        self._socket.shutdown(how)

    def close(self) -> None:
        self._socket.close()
