"""Implements MySQL's compressed protocol, which wraps a connection's packets in compressed frames after the login.

A frame has a 7-byte header (compressed length, sequence number, uncompressed length) and carries any slice of the
packet stream. As in MySQL's `net_serv.cc`, each payload is one zlib stream or one zstd frame, and frame sequence
numbers restart at 0 with each command.

zlib is provided by the ISA-L library. At level 1 it compresses about fifteen times as fast as the system's zlib to the
same size, which makes compressed binlog streams practical. It decompresses eight times as fast, which matters because a
source's frame can hold 16 MiB.
"""

from collections.abc import Iterator
from enum import Enum
from typing import Final, Protocol

import zstandard
from isal import isal_zlib

from kingbus.base import zstd
from kingbus.mysql.protocol.constants import PACKET_PAYLOAD_MAX, Capability
from kingbus.mysql.protocol.errors import MalformedPacketError, PacketsOutOfOrderError

FRAME_HEADER_BYTES: Final = 7

COMPRESSIBLE_PAYLOAD_BYTES_MIN: Final = 50
"""Data shorter than this is sent uncompressed, like the server's MIN_COMPRESS_LENGTH."""

UNCOMPRESSED_FRAME_BYTES: Final = 256 << 10
"""The number of uncompressed bytes that go into one frame of MySQL's compressed protocol.
Compressing this much takes about half a millisecond, and larger frames do not compress better.
"""

ZSTD_LEVEL_DEFAULT: Final = 3
ZSTD_LEVEL_MAX: Final = 9
"""The highest zstd level that kingbus uses for MySQL protocol compression. Clients may request up to 22, at which
compressing 2 MB/s would occupy a whole core. Clients cannot tell that a lower level was used.
"""

_ZLIB_LEVEL: Final = 1


class CompressionAlgorithm(Enum):
    """The compression algorithms of the MySQL protocol. The values are the names used in MySQL's
    `protocol_compression_algorithms`.
    """

    ZLIB = "zlib"
    ZSTD = "zstd"


BytesLike = bytes | bytearray | memoryview


class CompressionCodec(Protocol):
    """Compresses and decompresses protocol frames with one algorithm at one level. It is not thread-safe."""

    def compress(self, data: BytesLike) -> bytes: ...

    def decompress(self, data: bytes, size: int) -> bytes:
        """Decompress `data`, and raise MalformedPacketError if it is corrupt or does not yield exactly `size` bytes."""
        ...


class ZlibCodec:
    """The zlib codec, for connections with the CLIENT_COMPRESS capability."""

    def compress(self, data: BytesLike) -> bytes:
        compressed: bytes = isal_zlib.compress(data, _ZLIB_LEVEL)
        return compressed

    def decompress(self, data: bytes, size: int) -> bytes:
        stream = isal_zlib.decompressobj()
        try:
            # Set the output limit one byte above the expected size. With an exact limit, zlib would stop before it
            # reads the end-of-stream marker.
            plain: bytes = stream.decompress(data, size + 1)
        except isal_zlib.error as error:  # type: ignore[misc]  # its stub says an instance
            raise MalformedPacketError(f"a compressed packet cannot be decompressed: {error}") from None
        if len(plain) != size or not stream.eof or stream.unused_data:
            raise _uncompressed_size_error(size)
        return plain


class ZstdCodec:
    """The zstd codec, for connections with the CLIENT_ZSTD_COMPRESSION_ALGORITHM capability."""

    def __init__(self, level: int = ZSTD_LEVEL_DEFAULT) -> None:
        self._level = level

    def compress(self, data: BytesLike) -> bytes:
        return zstd.compress_to_zstd_frame(data, self._level)

    def decompress(self, data: bytes, size: int) -> bytes:
        try:
            # Check the content size that the zstd frame header declares. The library trusts that size over `bytes_max`,
            # so a false header could bypass the memory limit.
            said = zstandard.frame_content_size(data)
            if said not in {-1, size}:
                raise _uncompressed_size_error(size)
            plain = zstd.decompress(data, bytes_max=size, allow_extra_data=False)
        except zstandard.ZstdError as error:
            raise MalformedPacketError(f"a compressed packet cannot be decompressed: {error}") from None
        if len(plain) != size:
            raise _uncompressed_size_error(size)
        return plain


def _uncompressed_size_error(size: int) -> MalformedPacketError:
    return MalformedPacketError(f"a compressed packet does not have the {size} bytes in its header")


def negotiated_algorithm(capabilities: Capability) -> CompressionAlgorithm | None:
    """Return the compression algorithm that the shared capability flags of client and server allow, or None. Like
    MySQL, prefer zlib to zstd.
    """
    if capabilities & Capability.COMPRESS:
        return CompressionAlgorithm.ZLIB
    if capabilities & Capability.ZSTD_COMPRESSION_ALGORITHM:
        return CompressionAlgorithm.ZSTD
    return None


def codec(algorithm: CompressionAlgorithm, *, zstd_level: int = ZSTD_LEVEL_DEFAULT) -> CompressionCodec:
    """Create the zlib or zstd compressor for a MySQL connection. `zstd_level` is the level that the client requested,
    and is capped at `ZSTD_LEVEL_MAX`.
    """
    if algorithm is CompressionAlgorithm.ZLIB:
        return ZlibCodec()
    return ZstdCodec(min(max(zstd_level, 1), ZSTD_LEVEL_MAX))


def encode_frame(codec: CompressionCodec, plain: BytesLike, sequence: int) -> bytes:
    """Wrap up to 16 MiB - 1 bytes in one frame of MySQL's compressed protocol. The data stays uncompressed if it is
    very short, or if compression would not shrink it.
    """
    size = len(plain)
    assert 0 < size <= PACKET_PAYLOAD_MAX
    if size >= COMPRESSIBLE_PAYLOAD_BYTES_MIN:
        compressed = codec.compress(plain)
        if len(compressed) < size:
            return _encode_frame_header(len(compressed), sequence, size) + compressed
    return _encode_frame_header(size, sequence, 0) + bytes(plain)


def _encode_frame_header(length: int, sequence: int, plain: int) -> bytes:
    number = bytes((sequence & 0xFF,))
    return length.to_bytes(3, "little") + number + plain.to_bytes(3, "little")


def split_into_frames(data: BytesLike) -> Iterator[memoryview]:
    """Split `data` into slices of at most `UNCOMPRESSED_FRAME_BYTES`, each of which becomes one frame of MySQL's
    compressed protocol.
    """
    view = memoryview(data)
    for start in range(0, len(view), UNCOMPRESSED_FRAME_BYTES):
        yield view[start : start + UNCOMPRESSED_FRAME_BYTES]


class CompressedFrameReader:
    """Incrementally parses received bytes into the frames of MySQL's compressed protocol, and decompresses
    each frame.
    """

    __slots__ = ("_buffer", "_checks_numbers", "_codec", "_next")

    def __init__(self, codec: CompressionCodec, *, checks_numbers: bool = True) -> None:
        self._codec = codec
        self._checks_numbers = checks_numbers
        self._buffer = bytearray()
        self._next = 0

    @property
    def next_sequence(self) -> int:
        """The sequence number for the first compressed frame of the reply, which is one more than that of the last
        frame received.
        """
        return self._next

    def feed(self, data: BytesLike) -> None:
        """Add bytes from the network to the buffer from which `next_frame_content` reads compressed frames."""
        self._buffer += data

    def next_frame_content(self) -> bytes | None:
        """Return the decompressed content of the next frame of MySQL's compressed protocol, or None if that frame has
        not fully arrived.

        Raises MalformedPacketError or PacketsOutOfOrderError, after which this reader must not be used again.
        """
        buffer = self._buffer
        if len(buffer) < FRAME_HEADER_BYTES:
            return None
        length = int.from_bytes(buffer[:3], "little")
        sequence = buffer[3]
        size = int.from_bytes(buffer[4:7], "little")
        # Accept the frame sequence number 0 at any time, because the numbering restarts with each new command.
        if self._checks_numbers and sequence not in {0, self._next}:
            raise PacketsOutOfOrderError(sequence, self._next)
        end = FRAME_HEADER_BYTES + length
        if len(buffer) < end:
            return None
        body = bytes(buffer[FRAME_HEADER_BYTES:end])
        del buffer[:end]
        self._next = (sequence + 1) & 0xFF
        return self._codec.decompress(body, size) if size else body
