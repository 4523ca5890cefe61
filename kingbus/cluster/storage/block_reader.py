"""Reads blocks of entries from the Raft log's packed segment files, and caches the most recently decoded blocks.

A block is read from disk and its checksum verified at every use, so that a background integrity check tests the disk
and not the cache. The cache only saves decryption and decompression. This module must not depend on the order of
segments.
"""

from collections import OrderedDict
from pathlib import Path
from threading import Lock
from typing import Final

from kingbus.base.crc import crc32
from kingbus.cluster.storage.at_rest import LogEncryptionKeyring
from kingbus.cluster.storage.block import (
    BLOCK_PREFIX_BYTES,
    BlockEntryRange,
    DecodedEntryBlock,
    decode_entry_block,
    get_block_payload_offset,
    read_block_entry_count,
)
from kingbus.cluster.storage.errors import CorruptRecordError
from kingbus.cluster.storage.files import FileSystem
from kingbus.cluster.storage.record import (
    CRC_BYTES,
    ENTRY_TYPES_BY_NUMBER,
    RECORD_BODY_BYTES_MAX,
    RECORD_HEADER_BYTES,
    RECORD_HEADER_STRUCT,
    RecordKind,
)
from kingbus.cluster.storage.segment import EntryRunLocation, SegmentHeader

CACHED_BLOCKS_MAX: Final = 8
CACHED_BLOCK_BYTES_MAX: Final = 512 << 10
"""A decoded block of Raft log entries is cached only up to this size. A larger block holds a single entry, so a reader
does not come back to that block for further entries.
"""


def read_and_verify_entry_block(
    files: FileSystem, fd: int, path: Path, run: EntryRunLocation
) -> tuple[BlockEntryRange, bytes, int, int]:
    """Read one block of Raft log entries from a packed segment file, at the location `run`, and verify its checksums.

    Returns the block's range of entries, its undecoded body, its flags and its header's checksum. Raises
    CorruptRecordError if the block is damaged or holds other entries than `run` says.
    """
    head = files.pread(fd, RECORD_HEADER_BYTES, run.offset)
    if len(head) < RECORD_HEADER_BYTES:
        raise CorruptRecordError(path, run.offset, f"the segment file ends before Raft log entry {run.first}")
    crc, _, body_crc, length, kind, entry_type, flags, first, term = RECORD_HEADER_STRUCT.unpack(head)
    if crc32(head[CRC_BYTES:]) != crc or length > RECORD_BODY_BYTES_MAX:
        raise CorruptRecordError(
            path, run.offset, "the header of a block of Raft log entries has a wrong checksum or length"
        )
    body = files.pread(fd, length, run.offset + RECORD_HEADER_BYTES)
    what = f"the block of entries {run.first} to {run.stop - 1}"
    if len(body) != length or crc32(body) != body_crc:
        raise CorruptRecordError(path, run.offset, f"{what} does not verify")
    if kind != RecordKind.BLOCK or entry_type >= len(ENTRY_TYPES_BY_NUMBER) or first != run.first:
        raise CorruptRecordError(path, run.offset, f"the segment file has a different record where {what} should be")
    try:
        count = read_block_entry_count(body)
    except ValueError as error:
        raise CorruptRecordError(path, run.offset, f"{what}: {error}") from None
    if first + count != run.stop:
        raise CorruptRecordError(path, run.offset, f"{what} has {count} entries")
    entry_range = BlockEntryRange(first=first, count=count, term=term, entry_type=ENTRY_TYPES_BY_NUMBER[entry_type])
    return entry_range, body, flags, crc


def read_unverified_block_payloads(
    files: FileSystem, fd: int, run: EntryRunLocation, size: int, *, last: bool
) -> bytes:
    """Read the first `size` bytes of the entry payloads in a block of Raft log entries, or the last `size` bytes if
    `last` is set.

    The block must be neither encrypted nor compressed. No checksum is verified, so the result may be wrong or too
    short.
    """
    head = files.pread(fd, RECORD_HEADER_BYTES + BLOCK_PREFIX_BYTES, run.offset)
    if len(head) < RECORD_HEADER_BYTES + BLOCK_PREFIX_BYTES:
        return b""
    start = (
        max(RECORD_HEADER_STRUCT.unpack_from(head)[3] - size, 0)
        if last
        else get_block_payload_offset(head[RECORD_HEADER_BYTES:])
    )
    return files.pread(fd, size, run.offset + RECORD_HEADER_BYTES + start)


class CachingEntryBlockReader:
    """Reads blocks of Raft log entries from packed segment files, and caches the decrypted and decompressed blocks.
    This class is thread-safe.
    """

    def __init__(self, files: FileSystem) -> None:
        self._files = files
        self._lock = Lock()
        self._opened: OrderedDict[tuple[bytes, int, int], DecodedEntryBlock] = OrderedDict()

    def read(
        self, fd: int, path: Path, header: SegmentHeader, run: EntryRunLocation, keys: LogEncryptionKeyring
    ) -> DecodedEntryBlock:
        """Read the block of Raft log entries at the location `run`, verify its checksum, and decrypt and decompress the
        block.

        This call blocks on disk I/O. Raises CorruptRecordError, or MissingEncryptionKeyError if the encryption key is
        missing.
        """
        entry_range, body, flags, crc = read_and_verify_entry_block(self._files, fd, path, run)
        name = header.segment_id, run.first, crc
        with self._lock:
            block = self._opened.get(name)
            if block is not None:
                self._opened.move_to_end(name)
                return block
        cipher = None
        if header.key_id:
            keys.require_key(header.key_id, path)
            cipher = keys.get_segment_cipher(header.key_id, header.segment_id)
        try:
            block = decode_entry_block(body, flags, cipher, entry_range)
        except ValueError as error:
            what = f"the block of entry {run.first}: {error}"
            raise CorruptRecordError(path, run.offset, what) from None
        if block.data_bytes <= CACHED_BLOCK_BYTES_MAX:
            with self._lock:
                self._opened[name] = block
                if len(self._opened) > CACHED_BLOCKS_MAX:
                    self._opened.popitem(last=False)
        return block
