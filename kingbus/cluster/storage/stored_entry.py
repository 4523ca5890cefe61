"""Locates a Raft log entry's data in its segment file, so that the data can be sent to a replica with `sendfile`.

The search starts at the nearest offset in the segment's sparse index, and follows the record headers from there. Each
header's checksum is verified, so a wrong offset is noticed before any data is used. `checked.py` tracks whether the
data itself is intact. Compressed, encrypted and packed data cannot be sent this way. This module must not depend on
what the data is or where it is sent.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kingbus.base.crc import crc32
from kingbus.cluster.storage.errors import CorruptRecordError
from kingbus.cluster.storage.files import FileSystem, ReadOnlyDescriptorPool, ReplacedSegmentHandle
from kingbus.cluster.storage.record import (
    CRC_BYTES,
    RECORD_BODY_BYTES_MAX,
    RECORD_HEADER_BYTES,
    RECORD_HEADER_STRUCT,
    RecordKind,
)

SEARCHED_RECORDS_MAX: Final = 1024
"""The maximum number of record headers that are read to find one Raft log entry, starting from the nearest indexed
offset. Indexed offsets are at most 128 entries apart, and each entry may come with two other records.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class EntryFileLocation:
    """Where to find Raft log entry `index` in the segment file `path`. The search starts at the file offset `offset`,
    which holds the earlier or same entry `first`.
    """

    files: FileSystem
    descriptors: ReadOnlyDescriptorPool
    path: Path
    replaced_file_handle: ReplacedSegmentHandle
    first: int
    offset: int
    index: int

    @contextmanager
    def opened(self, *, may_block: bool = True) -> Iterator[tuple[int, int, int]]:
        """Open the segment file that holds this Raft log entry, and yield (descriptor, offset, length) of the entry's
        data, ready for `sendfile`.

        This method is thread-safe, and the file stays readable in the `with` block even if it is purged. Raises
        FileNotFoundError if the file is already gone, BlockingIOError if disk access is needed and `may_block` is
        false, other OSErrors, and CorruptRecordError if the entry is not at its expected location.
        """
        with self.descriptors.borrow_descriptor(self.path, may_open=may_block) as named:
            fd = self.replaced_file_handle.choose_read_descriptor(named)
            yield fd, *self._find_data_offset_and_length(fd, may_block=may_block)

    def _find_data_offset_and_length(self, fd: int, *, may_block: bool) -> tuple[int, int]:
        offset, expected = self.offset, self.first
        for _ in range(SEARCHED_RECORDS_MAX):
            kind, flags, index, length = self._read_record_header(fd, offset, may_block=may_block)
            if kind == RecordKind.ENTRY:
                if index != expected:
                    raise CorruptRecordError(
                        self.path,
                        offset,
                        f"the segment file has Raft log entry {index} where entry {expected} should be",
                    )
                if index == self.index:
                    if flags:
                        raise CorruptRecordError(
                            self.path,
                            offset,
                            f"Raft log entry {index} is compressed or sealed (encrypted), "
                            "although its segment file should hold only plain entries",
                        )
                    return offset + RECORD_HEADER_BYTES, length
                expected += 1
            offset += RECORD_HEADER_BYTES + length
        raise CorruptRecordError(
            self.path,
            self.offset,
            f"Raft log entry {self.index} was not found after entry {self.first}, where the segment's index says it is",
        )

    def _read_record_header(self, fd: int, offset: int, *, may_block: bool) -> tuple[int, int, int, int]:
        read = self.files.pread if may_block else self.files.pread_if_cached
        header = read(fd, RECORD_HEADER_BYTES, offset)
        if header is None:
            raise BlockingIOError(
                f"the needed part of {self.path} is not in memory (the page cache), so reading it would block"
            )
        if len(header) < RECORD_HEADER_BYTES:
            raise CorruptRecordError(
                self.path, offset, f"the segment file ends where Raft log entry {self.index} should be"
            )
        crc, _, _, length, kind, _, flags, index, _ = RECORD_HEADER_STRUCT.unpack(header)
        if crc32(header[CRC_BYTES:]) != crc or length > RECORD_BODY_BYTES_MAX:
            raise CorruptRecordError(self.path, offset, "the checksum or length in a Raft log record's header is wrong")
        return int(kind), int(flags), int(index), int(length)
