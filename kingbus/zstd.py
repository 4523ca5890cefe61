"""Compresses and decompresses single zstd frames, from any thread.

The `zstandard` library releases the interpreter lock while a context works, and two threads in one
context corrupt the process's memory. Yet making a context takes longer than decompressing a small
frame. So each call takes an idle context out of a list, owns it alone, and puts it back. A
compressor uses 0.8 to 2 MB, and there are only as many as have ever been in use at the same time,
however many threads and connections there are.
"""

from typing import Final

from zstandard import ZstdCompressor, ZstdDecompressor

__all__ = ["compress", "decompress"]

_idle_compressors: Final[dict[int, list[ZstdCompressor]]] = {}
"""The zstd compressors that are not in use and can be reused, by compression level."""
_idle_decompressors: Final[list[ZstdDecompressor]] = []


def compress(data: bytes | bytearray | memoryview, level: int) -> bytes:
    """Return one frame that contains the data and states its length."""
    idle = _idle_compressors.setdefault(level, [])
    try:
        # Pop without testing the list first, because another thread could empty the list in
        # between.
        compressor = idle.pop()
    except IndexError:
        compressor = ZstdCompressor(level=level)
    frame = compressor.compress(data)
    idle.append(compressor)
    return frame


def decompress(
    frame: bytes | bytearray | memoryview, *, bytes_max: int = 0, allow_extra_data: bool = True
) -> bytes:
    """Return the content of one frame. Raises `zstandard.ZstdError`.

    `bytes_max` is the limit for a frame that does not state its length. A stated length is
    allocated unchecked, so check it first if the frame comes from outside.
    """
    try:
        decompressor = _idle_decompressors.pop()
    except IndexError:
        decompressor = ZstdDecompressor()
    data = decompressor.decompress(
        frame, max_output_size=bytes_max, allow_extra_data=allow_extra_data
    )
    _idle_decompressors.append(decompressor)
    return data
