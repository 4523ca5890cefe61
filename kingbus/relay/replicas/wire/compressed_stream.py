"""Implements MySQL's compressed protocol for client connections that have negotiated it.

Small frames are compressed on the event loop, and large frames in a thread, because compression releases the GIL. The
MySQL packets inside the frames are not changed, and this module must not depend on their content.
"""

from typing import Final

import trio

from kingbus.mysql.protocol.compression import (
    BytesLike,
    CompressedFrameReader,
    CompressionCodec,
    encode_frame,
    split_into_frames,
)
from kingbus.relay.replicas.wire.streams import Stream, as_nonblocking_sender

EVENT_LOOP_COMPRESS_BYTES_MAX: Final = 16 << 10
"""Data up to this size is compressed on the event loop. That takes about 0.03 ms, less than the switch to a thread."""

COMPRESS_THREADS_MAX: Final = 4
"""The most compression threads for all connections together. More would only compete for the cores."""

_compression_thread_limiter = trio.CapacityLimiter(COMPRESS_THREADS_MAX)


class CompressedStream:
    """A connection that uses MySQL's compressed protocol. It implements `streams.Stream` and `streams.SendsAtOnce`.

    One task may send while another task receives.
    """

    can_send_from_file = False

    def __init__(self, stream: Stream, codec: CompressionCodec) -> None:
        self._stream = stream
        self._direct = as_nonblocking_sender(stream)
        self._for_thread: BytesLike = b""
        self._codec = codec
        self._reader = CompressedFrameReader(codec)
        self._sequence = 0

    def continue_frame_numbering(self) -> None:
        """Make the next compressed frame sent continue the sequence numbers of the client's last frame, as the MySQL
        protocol requires for the response to a command.
        """
        self._sequence = self._reader.next_sequence

    @property
    def can_send_nowait(self) -> bool:
        """Whether the socket or TLS stream beneath the compression supports non-blocking writes."""
        return self._direct.can_send_nowait

    def send_nowait(self, data: BytesLike) -> bool:
        """Compress `data` and send it without blocking. Return False if the caller must finish with
        `send_remaining_bytes`, because the socket is full or the data is so large that it must be compressed in a
        thread.
        """
        if len(data) > EVENT_LOOP_COMPRESS_BYTES_MAX:
            self._for_thread = data
            return False
        if not data:
            return True
        frame = encode_frame(self._codec, data, self._sequence)
        self._sequence = (self._sequence + 1) & 0xFF
        return self._direct.send_nowait(frame)

    async def send_remaining_bytes(self) -> None:
        """Finish a `send_nowait` call that returned False, by compressing and sending the remaining data."""
        data, self._for_thread = self._for_thread, b""
        await (self.send_all(data) if data else self._direct.send_remaining_bytes())

    async def send_all(self, data: BytesLike) -> None:
        """Compress `data` into frames of MySQL's compressed protocol, and send all of them without buffering."""
        for piece in split_into_frames(data):
            if len(piece) <= EVENT_LOOP_COMPRESS_BYTES_MAX:
                frame = encode_frame(self._codec, piece, self._sequence)
            else:
                frame = await trio.to_thread.run_sync(
                    encode_frame, self._codec, piece, self._sequence, limiter=_compression_thread_limiter
                )
            self._sequence = (self._sequence + 1) & 0xFF
            await self._stream.send_all(frame)

    async def receive_some(self, max_bytes: int | None = None) -> bytes | bytearray:
        """Receive the next frame of MySQL's compressed protocol and return its decompressed content, which may exceed
        `max_bytes`. Return b"" if the client has closed the connection.

        Raises ProtocolError for a malformed frame.
        """
        while True:
            piece = self._reader.next_frame_content()
            if piece:
                return piece
            if piece is None:
                data = await self._stream.receive_some(max_bytes)
                if not data:
                    return b""
                self._reader.feed(data)

    async def aclose(self) -> None:
        await self._stream.aclose()
