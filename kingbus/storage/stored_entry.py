"""One entry's data in its segment, for sending it without reading it.

Owns the search for its record, from the beginning of a run of entries, by the headers alone. Each
of them is verified, so a wrong place is noticed before anything is used. `checked.py` knows whether
the body is intact. Must not know what the data is, or where it is sent. Compressed, sealed and
packed data always has to be read.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kingbus.crc import crc32
from kingbus.storage.errors import CorruptRecordError
from kingbus.storage.files import DescriptorPool, FileSystem, FormerFile
from kingbus.storage.record import BODY_BYTES_MAX, CRC_BYTES, HEADER, HEADER_BYTES, RecordKind

__all__ = ["StoredEntry"]

RECORDS_MAX: Final = 1024
"""The number of records to search: a run has at most 128 entries, each perhaps after a mark and a
hard state.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredEntry:
    """The entry `index` in a run of the segment `path`, whose first entry is at `offset`."""

    files: FileSystem
    descriptors: DescriptorPool
    path: Path
    former: FormerFile
    first: int
    offset: int
    index: int

    @contextmanager
    def opened(self, *, may_block: bool = True) -> Iterator[tuple[int, int, int]]:
        """A descriptor, the offset of the data in it, and the length of the data.

        Any thread. While it is open, a removed segment stays readable. Raises OSError:
        FileNotFoundError if the segment was removed, BlockingIOError if it would block and must
        not. Raises CorruptRecordError if something else is there.
        """
        with self.descriptors.use(self.path, may_open=may_block) as named:
            fd = self.former.instead_of(named)
            yield fd, *self._find(fd, may_block=may_block)

    def _find(self, fd: int, *, may_block: bool) -> tuple[int, int]:
        offset, expected = self.offset, self.first
        for _ in range(RECORDS_MAX):
            kind, flags, index, length = self._header(fd, offset, may_block=may_block)
            if kind == RecordKind.ENTRY:
                if index != expected:
                    raise CorruptRecordError(
                        self.path, offset, f"entry {index} where entry {expected} should be"
                    )
                if index == self.index:
                    if flags:
                        raise CorruptRecordError(
                            self.path, offset, f"entry {index} is compressed or sealed"
                        )
                    return offset + HEADER_BYTES, length
                expected += 1
            offset += HEADER_BYTES + length
        raise CorruptRecordError(
            self.path, self.offset, f"entry {self.index} is not near entry {self.first}"
        )

    def _header(self, fd: int, offset: int, *, may_block: bool) -> tuple[int, int, int, int]:
        read = self.files.pread if may_block else self.files.pread_now
        header = read(fd, HEADER_BYTES, offset)
        if header is None:
            raise BlockingIOError(f"{self.path} is not in memory")
        if len(header) < HEADER_BYTES:
            raise CorruptRecordError(
                self.path, offset, f"it ends where entry {self.index} should be"
            )
        crc, _, _, length, kind, _, flags, index, _ = HEADER.unpack(header)
        if crc32(header[CRC_BYTES:]) != crc or length > BODY_BYTES_MAX:
            raise CorruptRecordError(self.path, offset, "the record's header does not verify")
        return int(kind), int(flags), int(index), int(length)
