"""Compresses and decompresses chunks, the parts of an archived file that can each be read independently.

This module also decides how often data is read before it counts as damaged. It must not depend on which file a chunk
belongs to.
"""

from collections.abc import Callable
from typing import Final

import zstandard

from kingbus.archive.errors import ArchiveStorageError, DamagedObjectError

CHUNK_BYTES: Final = 4 << 20
"""Archived binlog files are split into chunks of this uncompressed size. Each chunk is compressed separately, so that
reading can begin in the middle of a file.
"""
ZSTD_LEVEL: Final = 3
FILE_SUFFIX_BY_COMPRESSION: Final = {"none": "", "zstd": ".zst"}


def compress_chunk(chunk: bytes, compression: str) -> bytes:
    """Compress a chunk for the store, unless `compression` is "none"."""
    if compression == "none":
        return chunk
    return zstandard.ZstdCompressor(level=ZSTD_LEVEL, write_checksum=True).compress(chunk)


def decompress_chunk(data: bytes, compression: str, size: int) -> bytes:
    """Decompress a stored chunk. Raises DamagedObjectError if the result does not have `size` bytes."""
    try:
        chunk = data
        if compression != "none":
            # zstd ignores `max_output_size` if the frame states its own size, so check that size first.
            if (stated := zstandard.frame_content_size(data)) > CHUNK_BYTES:
                raise DamagedObjectError(
                    f"a chunk of an archived binlog file declares {stated} bytes instead of {size}"
                )
            chunk = zstandard.ZstdDecompressor().decompress(data, max_output_size=CHUNK_BYTES)
    except zstandard.ZstdError as error:
        raise DamagedObjectError(f"a compressed chunk cannot be read: {error}") from error
    if len(chunk) != size:
        raise DamagedObjectError(f"a chunk of an archived binlog file has {len(chunk)} bytes instead of {size}")
    return chunk


def read_with_retry_on_damage[T](read: Callable[[], bytes], use: Callable[[bytes], T]) -> T:
    """Read archive data with `read` and return `use(data)`. If `use` raises DamagedObjectError, read the data once
    more.

    Raises DamagedObjectError if both reads return the same bytes. Raises ArchiveStorageError if they differ and both
    are unusable, because the transfer is then at fault rather than the stored object.
    """
    data = read()
    try:
        return use(data)
    except DamagedObjectError as error:
        again = read()
        if again == data:
            raise
        try:
            return use(again)
        except DamagedObjectError:
            raise ArchiveStorageError(
                f"two readings of the same archive object returned different bytes, so the transfer is faulty: {error}"
            ) from error
