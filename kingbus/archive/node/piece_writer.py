"""Uploads the binlog file that the source is still writing to the archive in small byte ranges (pieces), so that the
archive is only seconds behind.

This module decides when a piece is uploaded, where it starts, and when pieces are merged or deleted. When a file is
closed, its last piece is uploaded at once and the next file is started, however long the upload of the whole closed
file takes. Pieces from a previous Raft leader are compared with the local file and continued. This module must not
depend on how closed files are archived.
"""

import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

import trio

from kingbus.archive.errors import ArchiveError, ArchiveObjectConflictError, ArchiveStorageError
from kingbus.archive.files.archived_file import ArchivedFile
from kingbus.archive.files.catalogue import ArchivedFileCatalogue
from kingbus.archive.files.chunks import CHUNK_BYTES
from kingbus.archive.files.pieces import (
    MID_TRANSACTION_MERGE_LEVEL,
    PARTIAL_UPLOAD_OBJECT_BYTES_MAX,
    PARTIAL_UPLOADS_KEY_PREFIX,
    BinlogPiece,
    BinlogPieceSet,
    decode_partial_upload_object,
    group_partial_uploads_by_file,
)
from kingbus.archive.node.owed import OwedFile
from kingbus.base import metrics
from kingbus.base.errors import KingbusError
from kingbus.base.log import get_logger
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.cluster.node.machine import ThreadRunner
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.log.file_content import count_stored_bytes, read_chunk
from kingbus.relay.log.served_rows import PurgedWhileReadingError

IMMEDIATE_UPLOAD_THRESHOLD_BYTES: Final = 16 << 20
"""Once this many bytes of the open binlog file are not archived, they are uploaded without waiting for the next
interval.
"""
CLOSED_FILE_BACKLOG_BYTES_MAX: Final = 64 << 20
"""If a binlog file is closed while more than this many of its bytes are not archived yet, the incremental upload stops,
and the file is uploaded as a single object instead.
"""
REPLACED_UPLOAD_KEEP_SECONDS: Final = 600.0
"""How long small uploaded parts (pieces) of a binlog file are kept after a larger object has replaced them, because a
reader may still be using them.
"""

_log = get_logger("archive")


def count_received_bytes(row: FileRow) -> int:
    """Return the number of bytes of a binlog file that the relay has received from the source, including bytes at the
    file's beginning that have since been purged.
    """
    return row.end_position - sum(gap.end - gap.start for gap in row.gaps)


@contextmanager
def translate_log_read_errors(name: str) -> Iterator[None]:
    """Convert errors from reading the log into ArchiveStorageError, which the archive's status shows."""
    try:
        yield
    except ArchiveError, PurgedWhileReadingError:
        raise
    except KingbusError as error:
        raise ArchiveStorageError(f"{name} cannot be read: {error}") from error


def _first_stored_offset(row: FileRow) -> int:
    """Return the offset of the first byte of a binlog file that this node still stores. The offset is 0 unless the
    file's beginning has been purged.
    """
    cut = count_received_bytes(row) - count_stored_bytes(row)
    return cut + FIRST_EVENT_POSITION if row.cut_position else 0


@dataclass(eq=False, repr=False, kw_only=True)
class OpenBinlogFileUploader:
    """Uploads the binlog file that the source is still writing to the archive, as a series of small byte ranges
    (pieces).

    `has` returns whether a file is already archived as a single object, `refresh` reloads the list of archived files,
    and `leads` returns whether this node is the leader and should upload now.

    `every` is the interval between uploads in seconds. With None nothing is uploaded, but obsolete partial
    uploads are still deleted.
    """

    log: ChannelBinlogReader
    catalogue: ArchivedFileCatalogue
    runner: ThreadRunner
    leads: Callable[[], bool]
    has: Callable[[FileRow], bool]
    refresh: Callable[[], Awaitable[None]]
    compression: str
    every: float | None

    def __post_init__(self) -> None:
        self._store = self.catalogue.store
        self._is_current = False
        """Whether this node has reloaded the list of archived files since it became the Raft leader, and so knows what
        the previous leader uploaded.
        """
        self._compared: set[int] = set()
        """The sequence numbers of the binlog files for which this node has verified that the part already in the
        archive matches its local copy.
        """
        self._next_at = -math.inf
        self._next_tidying_at = -math.inf
        self._not_needed: set[str] = set()
        self._has_warned = False

    def hurry(self) -> None:
        """Make the next step upload, whatever the interval."""
        self._next_at = -math.inf

    def position_in(self, row: FileRow) -> int:
        """Return the position up to which a file's pieces are archived, or 0 if none can follow."""
        known = self.catalogue.get_partially_archived_file(row.ordinal)
        size = 0 if known is None else known.size
        if self.every is None or _first_stored_offset(row) > size:
            return 0
        return max(FIRST_EVENT_POSITION, row.end_position - (count_received_bytes(row) - size))

    async def step(self) -> None:
        """Upload the new bytes of the open binlog file if an upload is due, and delete the partial uploads that larger
        objects have replaced. Does nothing on a follower. Raises ArchiveError.
        """
        if not self.leads():
            self._is_current = False
            self._compared.clear()
            self._not_needed.clear()
            return
        if not self._is_current:
            # This node has just become the Raft leader. Reload the list of archived files, because the previous leader
            # may have uploaded more of the current binlog file.
            await self.refresh()
            self._is_current = True
        if self.every is not None:
            await self._upload_due_pieces(self.every)
        await self._delete_replaced_partial_uploads()

    async def _upload_due_pieces(self, every: float) -> None:
        follows = False
        for row in [row for row in self.log.state.files if not self.has(row)]:
            known = self.catalogue.get_partially_archived_file(row.ordinal)
            if _first_stored_offset(row) > (known.size if known is not None else 0):
                # Skip this binlog file: its beginning was purged locally before it was archived, so the upload cannot
                # continue where the archived part ends.
                continue
            if row.closed and known is None and not follows:
                # Stop, because this binlog file is already closed and will be uploaded as a single object.
                return
            follows = True
            try:
                if not await self._upload_new_bytes_if_due(row, known, every) and row.closed:
                    return
            except PurgedWhileReadingError:
                return

    async def _upload_new_bytes_if_due(self, row: FileRow, known: ArchivedFile | None, every: float) -> bool:
        """Upload the bytes of a binlog file that are not archived yet, if an upload is due. Return whether the archive
        now has all received bytes of the file.
        """
        if known is not None and not await self._archived_part_matches_local_file(known, row):
            return False
        pieces = BinlogPieceSet(row.ordinal, row.served_name)
        if known is not None and known.open_file_pieces is not None:
            pieces = known.open_file_pieces
        there = pieces.last.end if pieces.last is not None else 0
        missing = count_received_bytes(row) - there
        if not missing and known is not None and known.row.closed == row.closed:
            return True
        if not self._is_upload_due(row, missing):
            return False
        began = trio.current_time()
        uncut = None
        if row.cut_position and known is not None:
            # The beginning of this binlog file was purged locally, so the local PREVIOUS_GTIDS set describes a later
            # position. Take the file's original set from the archive.
            uncut = FileRow(
                first_index=row.first_index, previous_gtids=known.row.previous_gtids, fallen=known.row.fallen
            )
        held = OwedFile.from_relay_state(self.log.state, row, uncut)
        # Continue the upload at the end of the last completely archived transaction. If the archive already has parts
        # of the next transaction, those parts are compared with the local binlog file.
        written = await self._upload_bytes_from_offset(there, held, pieces)
        if written is None:
            return False
        if not row.closed:
            self._next_at = began + every
        self._compared.add(row.ordinal)
        self.catalogue.update_partly_uploaded_file(row.ordinal, held.to_archived_file(written))
        return True

    async def _archived_part_matches_local_file(self, known: ArchivedFile, row: FileRow) -> bool:
        """Return whether the already archived part of a binlog file, perhaps uploaded by a previous leader, matches
        this node's copy.

        Return False if the archive has more bytes than this node, which must first receive those bytes again. Raises
        ConflictError if the contents differ.
        """
        if row.ordinal in self._compared:
            return True
        is_same = (known.row.served_name, known.row.start.created) == (row.served_name, row.start.created)
        size = count_received_bytes(row)
        if is_same and known.size > size and not row.closed:
            return False
        if is_same and known.size <= size:
            there = await self.runner(known.read_chunk, self._store, len(known.stored_chunk_sizes) - 1)
            start = max(known.size - len(there), _first_stored_offset(row))
            own = await self._read_local_file_range(row, start, known.size)
            is_same = there.endswith(own)
        if not is_same:
            raise ArchiveObjectConflictError(
                f"{known.key} in {self._store.display_location} belongs to another file: its content differs from this "
                f"node's {row.served_name}"
            )
        self._compared.add(row.ordinal)
        return True

    def _is_upload_due(self, row: FileRow, missing: int) -> bool:
        if row.closed:
            return missing <= CLOSED_FILE_BACKLOG_BYTES_MAX
        return missing >= IMMEDIATE_UPLOAD_THRESHOLD_BYTES or trio.current_time() >= self._next_at

    async def _upload_bytes_from_offset(
        self, start: int, held: OwedFile, pieces: BinlogPieceSet
    ) -> BinlogPieceSet | None:
        """Upload a binlog file's bytes from offset `start` on as small objects (pieces), and return all pieces of the
        file.

        Return None if the upload stopped because this node is no longer the leader, or because the file was closed and
        will be uploaded as a whole.
        """
        is_new = False
        while start < held.size:
            if not self._should_keep_uploading(held, held.size - start):
                return None
            end = min(start + CHUNK_BYTES, held.size)
            piece = BinlogPiece(start, end, 0 if end == held.size else MID_TRANSACTION_MERGE_LEVEL)
            is_new = await self._upload_piece(piece, held, pieces)
            pieces, start = pieces.copy_with_partial_upload(piece), end
        if held.row.closed and not is_new:
            # Upload an empty object whose metadata says that the binlog file is closed, because the objects uploaded so
            # far may describe the file as open.
            piece = BinlogPiece(held.size, held.size)
            await self._upload_piece(piece, held, pieces)
            return pieces.copy_with_partial_upload(piece)
        first = _first_stored_offset(self.log.state.file(held.row.ordinal) or held.row)
        while (joined := pieces.plan_merge_of_partial_uploads(CHUNK_BYTES)) is not None and joined.start >= first:
            await self._upload_piece(joined, held, pieces)
            pieces = pieces.copy_with_partial_upload(joined)
        return pieces

    def _should_keep_uploading(self, held: OwedFile, missing: int) -> bool:
        """Return whether to continue the incremental upload of a binlog file. Stop if this node is no longer the
        leader, or if the file was closed with more than `CLOSED_FILE_BACKLOG_BYTES_MAX` bytes left to upload.
        """
        has_closed = self.log.state.files[-1].ordinal != held.row.ordinal
        return self.leads() and not (has_closed and missing > CLOSED_FILE_BACKLOG_BYTES_MAX)

    async def _upload_piece(self, piece: BinlogPiece, held: OwedFile, pieces: BinlogPieceSet) -> bool:
        """Upload one byte range (piece) of a binlog file to the archive. Return False if an identical piece already
        existed.
        """
        key, file = pieces.object_key(piece), held.to_archived_file(pieces)
        data = await self._read_local_file_range(held.row, piece.start, piece.end)
        packed = await self.runner(file.encode_partial_upload, piece, data, self.compression)
        try:
            await self.runner(self._store.put, key, packed)
        except ArchiveObjectConflictError:
            # The object already exists: a previous leader uploaded it, or an earlier attempt succeeded but its reply
            # was lost. Accept the object if its content is identical.
            found = await self.runner(self._store.get, key, 0, PARTIAL_UPLOAD_OBJECT_BYTES_MAX)
            if await self.runner(decode_partial_upload_object, found, key) != data:
                raise
            return False
        metrics.ARCHIVE_UPLOADED_BYTES_TOTAL.inc(len(packed))
        return True

    async def _read_local_file_range(self, row: FileRow, start: int, end: int) -> bytes:
        """Read bytes `start` to `end` of a locally stored binlog file. Offsets count from the file's original
        beginning, even if that beginning has since been purged.
        """
        if start == end:
            return b""
        purged = PurgedWhileReadingError(f"{row.served_name} has been purged")
        now = self.log.state.file(row.ordinal)
        if now is None or start < _first_stored_offset(now):
            raise purged
        cut = count_received_bytes(now) - count_stored_bytes(now)
        with translate_log_read_errors(row.served_name):
            found = await read_chunk(self.log, row.served_name, start - cut, end - start)
        if found is None or len(found.data) < end - start:
            raise purged
        return found.data

    async def _delete_replaced_partial_uploads(self) -> None:
        """Delete the partial uploads of binlog files from the archive once a larger object contains the same bytes. An
        object is deleted only when two consecutive cleanups find it obsolete, so that current readers can finish.
        """
        if trio.current_time() < self._next_tidying_at:
            return
        self._next_tidying_at = trio.current_time() + REPLACED_UPLOAD_KEEP_SECONDS
        not_needed: set[str] = set()
        for pieces in group_partial_uploads_by_file(await self.runner(self._store.names, PARTIAL_UPLOADS_KEY_PREFIX)):
            entry = self.catalogue.get_whole_file(pieces.ordinal)
            is_archived = entry is not None and entry.row.served_name == pieces.name
            gone = pieces.all if is_archived else pieces.list_superseded_pieces()
            not_needed.update(pieces.object_key(piece) for piece in gone)
        try:
            for key in sorted(not_needed & self._not_needed):
                await self.runner(self._store.delete, key)
                not_needed.remove(key)
        except ArchiveStorageError as error:
            if not self._has_warned:
                _log.info(
                    "cannot delete obsolete partial uploads (pieces) of binlog files from the archive",
                    reason=error.explain(),
                )
            self._has_warned = True
        self._not_needed = not_needed
