"""Compresses a connection's data into MySQL's compressed frames, once both sides have agreed.

Small frames are compressed on the event loop, and large ones in a thread, since compressing
releases the interpreter lock. This module must not depend on the packets inside the frames.

Compression does not change the packets or their sequence numbers, so no other module needs to know
about frames.
"""

from typing import Final

import trio

from kingbus.mysql.compression import BytesLike, Codec, FrameReader, encode_frame, split_into_frames
from kingbus.replicas.wire.streams import Stream, as_nonblocking_sender

INLINE_COMPRESS_BYTES: Final = 16 << 10
"""Data up to this size is compressed on the event loop. That takes about 0.03 ms, less than the
switch to a thread.
"""

COMPRESS_THREADS_MAX: Final = 4
"""The most compression threads for all connections together. More would only compete for the
cores.
"""

_compression_thread_limiter = trio.CapacityLimiter(COMPRESS_THREADS_MAX)


class CompressedStream:
    """A connection that uses MySQL's compressed protocol. It implements `streams.Stream` and
    `streams.SendsAtOnce`.

    One task may send while another task receives.
    """

    can_send_from_file = False

    def __init__(self, stream: Stream, codec: Codec) -> None:
        self._stream = stream
        self._direct = as_nonblocking_sender(stream)
        self._for_thread: BytesLike = b""
        self._codec = codec
        self._reader = FrameReader(codec)
        self._sequence = 0

    def continue_frame_numbering(self) -> None:
        """Continue the numbering of the received frames, because an answer is sent next."""
        self._sequence = self._reader.next_sequence

    @property
    def can_send_nowait(self) -> bool:
        """Whether the underlying stream can send without waiting."""
        return self._direct.can_send_nowait

    def send_nowait(self, data: BytesLike) -> bool:
        """Compress and send without waiting; False if `send_remaining_bytes` has to finish.

        Large data is left to `send_remaining_bytes` entirely, which compresses it in a thread.
        """
        if len(data) > INLINE_COMPRESS_BYTES:
            self._for_thread = data
            return False
        if not data:
            return True
        frame = encode_frame(self._codec, data, self._sequence)
        self._sequence = (self._sequence + 1) & 0xFF
        return self._direct.send_nowait(frame)

    async def send_remaining_bytes(self) -> None:
        """Send the data that `send_nowait` could not send without waiting."""
        data, self._for_thread = self._for_thread, b""
        await (self.send_all(data) if data else self._direct.send_remaining_bytes())

    async def send_all(self, data: BytesLike) -> None:
        """Send complete frames, so that the client can read them without waiting for more."""
        for piece in split_into_frames(data):
            if len(piece) <= INLINE_COMPRESS_BYTES:
                frame = encode_frame(self._codec, piece, self._sequence)
            else:
                frame = await trio.to_thread.run_sync(
                    encode_frame,
                    self._codec,
                    piece,
                    self._sequence,
                    limiter=_compression_thread_limiter,
                )
            self._sequence = (self._sequence + 1) & 0xFF
            await self._stream.send_all(frame)

    async def receive_some(self, max_bytes: int | None = None) -> bytes | bytearray:
        """Return the content of the next frame, of any size, or b"" at the end of the stream.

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
