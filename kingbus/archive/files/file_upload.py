"""Uploads one closed binlog file as a single object.

This module splits the file into chunks, and handles objects and parts that already exist in the store. It must not
depend on where the file's bytes come from.
"""

import hashlib
from collections.abc import Awaitable, Callable
from dataclasses import KW_ONLY, dataclass
from typing import Final

from kingbus.archive.errors import ArchiveObjectConflictError, ArchiveStorageError, DamagedObjectError
from kingbus.archive.files.archived_file import ArchivedFile, object_key_for_binlog_file
from kingbus.archive.files.chunks import CHUNK_BYTES, compress_chunk
from kingbus.archive.store import Store, Upload
from kingbus.base import metrics
from kingbus.base.crc import crc32
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.cluster.node.machine import ThreadRunner
from kingbus.mysql.binlog.gtid import GtidSet

PART_BYTES: Final = 8 << 20
"""The size of each part of a multipart upload. S3 requires at least 5 MiB per part, and allows at most 10,000 parts per
object.
"""


@dataclass(eq=False, repr=False)
class FileUpload:
    """Uploads one binlog file. `read(n)` returns up to n further bytes of the file."""

    store: Store
    runner: ThreadRunner
    row: FileRow
    _: KW_ONLY
    size: int
    read: Callable[[int], Awaitable[bytes]]

    def __post_init__(self) -> None:
        self.has_stored_part = False
        self._sum = hashlib.sha256()
        self._chunks: list[int] = []
        self._crcs: list[int] = []
        self._unsent: list[bytes | memoryview] = []

    async def run(
        self,
        after: GtidSet,
        compression: str,
        may_go_on: Callable[[], bool],
        note_progress: Callable[[int], None] = lambda _offset: None,
    ) -> ArchivedFile | None:
        """Upload the binlog file to the archive, and return the file's description for the archive's catalogue.
        `may_go_on` is called before each chunk; if it returns False, stop and return None. `note_progress` is told how
        much of the file has been read.
        """
        key = object_key_for_binlog_file(self.row.served_name, compression)
        there = await self.runner(self.store.size, key)
        target: Upload = (
            _ExistingObjectComparison(self.store, key)
            if there is not None
            else await self.runner(self.store.start_upload, key)
        )
        for at in range(0, self.size, CHUNK_BYTES):
            if not may_go_on():
                return None
            data = await self.read(min(CHUNK_BYTES, self.size - at))
            note_progress(at + len(data))
            await self.runner(self._compress_and_queue_chunk, data, compression)
            while sum(map(len, self._unsent)) >= PART_BYTES:
                await self._upload_part_in_thread(target)
        if self._unsent:
            await self._upload_part_in_thread(target)
        file = ArchivedFile(
            row=self.row,
            size=self.size,
            sha256=self._sum.hexdigest(),
            gtids_before=GtidSet.decode(self.row.previous_gtids),
            after=after,
            compression=compression,
            stored_chunk_sizes=tuple(self._chunks),
            chunk_crcs=tuple(self._crcs),
        )
        try:
            await self.runner(target.finish)
        except ArchiveObjectConflictError:
            # The object appeared during this upload, perhaps because a previous Raft leader finished uploading the same
            # file. That is no error if the content is identical.
            if there is not None or not await self._matches_stored_object(file):
                raise
        await self._verify_stored_size(key)
        return file

    async def _matches_stored_object(self, file: ArchivedFile) -> bool:
        """Return whether the object that already exists in the archive has the same size and SHA-256 as the binlog file
        that `file` describes.
        """
        if await self.runner(self.store.size, file.key) != sum(file.stored_chunk_sizes):
            return False
        found = hashlib.sha256()
        try:
            for number in range(len(file.stored_chunk_sizes)):
                chunk = await self.runner(file.read_chunk, self.store, number)
                await self.runner(found.update, chunk)
        except DamagedObjectError:
            return False
        return found.hexdigest() == file.sha256

    def _compress_and_queue_chunk(self, data: bytes, compression: str) -> None:
        self._sum.update(data)
        packed = compress_chunk(data, compression)
        self._chunks.append(len(packed))
        self._crcs.append(crc32(data))
        self._unsent.append(packed)

    async def _upload_part_in_thread(self, target: Upload) -> None:
        metrics.ARCHIVE_UPLOADED_BYTES_TOTAL.inc(await self.runner(self._upload_next_part, target))
        self.has_stored_part = True

    def _upload_next_part(self, target: Upload) -> int:
        """Upload the next part, copying its data only once. Return the number of bytes sent, which is 0 if the store
        already had the part.
        """
        *whole, last = self._unsent
        view, room = memoryview(last), PART_BYTES - sum(map(len, whole))
        part = b"".join((*whole, view[:room]))
        self._unsent = [view[room:]] if len(view) > room else []
        return len(part) if target.put(part) else 0

    async def _verify_stored_size(self, key: str) -> None:
        size, expected = await self.runner(self.store.size, key), sum(self._chunks)
        if size != expected:
            raise DamagedObjectError(f"{key} in {self.store.display_location} has {size} bytes, not {expected}")


class _ExistingObjectComparison:
    """Stands in for an upload when the archive object already exists. Instead of writing, it compares the data with the
    stored object, and raises ConflictError if they differ.
    """

    def __init__(self, store: Store, key: str) -> None:
        self._store = store
        self._key = key
        self._at = 0

    def put(self, data: bytes) -> bool:
        found = self._store.get(self._key, self._at, len(data))
        if found != data:
            if self._store.get(self._key, self._at, len(data)) != found:
                raise ArchiveStorageError(
                    f"{self._key} in {self._store.display_location}: two readings of this archive object returned "
                    "different bytes"
                )
            raise self._build_conflict_error()
        self._at += len(data)
        return False

    def finish(self) -> None:
        if self._store.size(self._key) != self._at:
            raise self._build_conflict_error()

    def _build_conflict_error(self) -> ArchiveObjectConflictError:
        return ArchiveObjectConflictError(
            f"{self._key} in {self._store.display_location} exists already, with other content than the file to archive"
        )
