"""Reads the payloads of many small Raft log entries from a segment file, with one read for each group of nearby
entries.

A payload (or tail) is the end of an entry's data, such as the MySQL packets after the metadata. Nothing is verified
here: the caller has one checksum for all payloads, and reads the whole entries if that checksum does not match.
"""

from collections.abc import Iterator
from typing import Final

import numpy as np
import numpy.typing as npt

from kingbus.cluster.storage.files import FileSystem

Int64Array = npt.NDArray[np.int64]

MERGED_READ_GAP_BYTES_MAX: Final = 32 << 10
"""The payloads of two Raft log entries are fetched with one read if at most this many bytes lie between them in the
file. Reading those extra bytes costs no more than a second system call.
"""
PAYLOAD_READ_CHUNK_BYTES: Final = 512 << 10
"""The payloads of small Raft log entries are read from disk in chunks of about this size. A chunk this small stays in
the CPU cache while the payloads are copied out of it.
"""


def read_payloads_from_file(files: FileSystem, fd: int, ends: Int64Array, lengths: Int64Array) -> Iterator[bytes]:
    """Read many small byte ranges of a file with few system calls. Range i has `lengths[i]` bytes and ends at the
    offset `ends[i]`.

    Nearby ranges are fetched in one read, and each read yields its ranges concatenated. This call blocks.
    """
    starts = ends - lengths
    gaps = starts[1:] - ends[:-1]
    is_apart = (
        (gaps < 0)
        | (gaps > MERGED_READ_GAP_BYTES_MAX)
        | (np.diff((starts - starts[0]) // PAYLOAD_READ_CHUNK_BYTES) > 0)
    )
    breaks = (np.flatnonzero(is_apart) + 1).tolist()
    for first, stop in zip([0, *breaks], [*breaks, len(ends)], strict=True):
        base = int(starts[first])
        block = files.pread(fd, int(ends[stop - 1]) - base, base)
        yield join_slices(block, starts[first:stop] - base, ends[first:stop] - base)


def join_slices(data: bytes | memoryview, starts: Int64Array, ends: Int64Array) -> bytes:
    """Concatenate the slices of `data` from each offset in `starts` to the matching offset in `ends`."""
    pairs = zip(starts.tolist(), ends.tolist(), strict=True)
    # Join plain slices, because that is faster than selecting the bytes with a numpy mask.
    return b"".join([data[start:end] for start, end in pairs])
