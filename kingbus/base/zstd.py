"""Compresses and decompresses data with zstd, safely from any thread.

Two threads that share one `zstandard` compressor or decompressor corrupt the process's memory, because the library
releases the GIL. But creating one takes longer than decompressing a small frame. So each call borrows an idle object
from a pool, and returns it afterwards. A compressor takes 0.8 to 2 MB, and the pool grows only to the highest number of
simultaneous calls.
"""

from typing import Final

from zstandard import ZstdCompressor, ZstdDecompressor

_idle_compressors: Final[dict[int, list[ZstdCompressor]]] = {}
"""The zstd compressors that are not in use and can be reused, by compression level."""
_idle_decompressors: Final[list[ZstdDecompressor]] = []


def compress_to_zstd_frame(data: bytes | bytearray | memoryview, level: int) -> bytes:
    """Compress `data` at the zstd `level` into one zstd frame, whose header records the uncompressed size."""
    idle = _idle_compressors.setdefault(level, [])
    try:
        # Take a compressor from the pool with `pop` and catch IndexError, instead of checking for an empty list first,
        # because another thread could take the last one in between.
        compressor = idle.pop()
    except IndexError:
        compressor = ZstdCompressor(level=level)
    frame = compressor.compress(data)
    idle.append(compressor)
    return frame


def decompress(frame: bytes | bytearray | memoryview, *, bytes_max: int = 0, allow_extra_data: bool = True) -> bytes:
    """Decompress one zstd frame and return its content. Raises `zstandard.ZstdError` if the frame is invalid.

    `bytes_max` limits the output only if the frame's header does not record the uncompressed size. A recorded size is
    allocated without any check, so verify it first if the frame is untrusted.
    """
    try:
        decompressor = _idle_decompressors.pop()
    except IndexError:
        decompressor = ZstdDecompressor()
    data = decompressor.decompress(frame, max_output_size=bytes_max, allow_extra_data=allow_extra_data)
    _idle_decompressors.append(decompressor)
    return data
