"""Saves disk space by rewriting closed Raft log segment files that hold many small entries in a packed form, a few
entries at a time.

This module chooses the next segment and checks that there is space for a copy of it. The copy is written under a
temporary name, synced, and renamed over the segment, so after a crash the segment is complete in either form. Packing
only saves space, so it yields to all other work, and no failure here harms the log. This module must not depend on
clocks: the caller pauses between steps.

`PackedSegmentWriter` writes a packed Raft log segment file: a header, blocks of many entries each, an index of the
blocks, and a trailer. Unlike an ordinary segment, the file has no sync marks and no Raft term or vote, because it is
synced as a whole before it is renamed into place, and is never the newest segment. The writer, which repairs use too,
must not depend on where the entries come from, or on when the file is renamed.
"""

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from kingbus.base.crc import crc32
from kingbus.base.security.secrets import NONCE_BYTES
from kingbus.cluster.storage.at_rest import LogEncryptionKeyring
from kingbus.cluster.storage.block import (
    BlockEntryRange,
    MetadataLengthFunction,
    decode_entry_block,
    encode_entry_block,
)
from kingbus.cluster.storage.errors import StorageError
from kingbus.cluster.storage.files import FileSystem, is_out_of_disk_space, write_all_buffers
from kingbus.cluster.storage.log import RaftLogStore
from kingbus.cluster.storage.record import RECORD_BODY_BYTES_MAX, RecordKind, encode_record_header
from kingbus.cluster.storage.segment import (
    PACKING_TEMP_FILE,
    PREALLOCATED_SEGMENT_FILE,
    Segment,
    SegmentHeader,
    SegmentOffsetIndex,
    encode_segment_footer,
)
from kingbus.raft.storage import CompactedError, UnavailableError
from kingbus.raft.types import Entry

PACK_AVERAGE_ENTRY_BYTES_MAX: Final = 4 << 10
"""A Raft log segment is rewritten in packed form only if its entries average at most this size. Packing saves about 280
bytes per entry, which is less than a sixteenth of a larger entry, and large entries are better left as they are for
`sendfile`.
"""
PACK_COMPRESSED_ENTRY_BYTES_MAX: Final = 16 << 10
"""If compression is on, a Raft log segment is rewritten in packed form if its entries average at most this size. The
limit is above `PACK_AVERAGE_ENTRY_BYTES_MAX`, because a block of entries compresses much better than single entries do.
"""
FREE_SPACE_MARGIN_DIVISOR: Final = 4
"""While a Raft log segment is being packed, the disk must keep room for the log's next segment file plus a margin. The
margin is the segment size divided by this number.
"""

TARGET_BLOCK_BYTES: Final = 256 << 10
"""When a Raft log segment is packed, its entries are grouped into blocks of about this size.
Larger blocks hardly compress better, and reading one entry means reading its whole block.
"""
BLOCK_ENTRIES_MAX: Final = 1024
FSYNC_INTERVAL_BYTES: Final = 2 << 20
"""While a Raft log segment is being packed, the new file is synced after every this many bytes.
More unsynced data would delay the syncs of the live log, and so delay commits.
"""


@dataclass(slots=True, kw_only=True)
class _SegmentPackingProgress:
    """The progress of rewriting one Raft log segment in packed form. `at` is the index of the next entry to copy, and
    `stop` the first index after the segment.
    """

    segment: Segment
    header: SegmentHeader
    writer: PackedSegmentWriter
    at: int
    stop: int


class SegmentPacker:
    """Rewrites the closed segment files of a Raft log in packed form to save disk space, while the log stays in use.
    Only one thread may use this object at a time.
    """

    def __init__(
        self, store: RaftLogStore, head_bytes: MetadataLengthFunction, *, block_bytes: int = TARGET_BLOCK_BYTES
    ) -> None:
        self._store = store
        self._files = store.files
        self._path = store.directory / PACKING_TEMP_FILE
        self._head_bytes = head_bytes
        self._block_bytes = block_bytes
        self._fd: int | None = None
        self._copy: _SegmentPackingProgress | None = None
        self._refused: set[int] = set()

    def has_segment_to_pack(self, applied: int) -> bool:
        """Return whether `step` has work to do: a Raft log segment file is being packed, or a file whose entries are
        all at or below the index `applied` is worth packing. This call never blocks.
        """
        return self._copy is not None or self._choose_segment_to_pack(applied) is not None

    def step(self, applied: int) -> bool:
        """Do one small step of packing a Raft log segment, by copying at most 128 entries.
        Returns False if no progress is possible now.

        Only segments whose entries are all at or below the index `applied` are packed. This call blocks. Raises
        StorageError if a segment cannot be read or written; that segment is tried again only after a repair.
        """
        found = (self._copy.segment, self._copy.stop) if self._copy else self._choose_segment_to_pack(applied)
        if found is None:
            return False
        segment, stop = found
        try:
            return (
                self._continue_packing_segment(self._copy) if self._copy else self._begin_segment_packing(segment, stop)
            )
        # Stop packing this Raft log segment, because its entries have meanwhile been purged or replaced by a Raft
        # snapshot.
        except CompactedError, UnavailableError:
            self.abort_packing()
            return True
        except OSError as error:
            self.abort_packing()
            if is_out_of_disk_space(error):
                return False
            self._refused.add(segment.sequence)
            raise StorageError(f"cannot pack {segment.path}: {error}") from error
        except StorageError:
            self.abort_packing()
            if segment not in self._store.damages:
                self._refused.add(segment.sequence)
            raise

    def abort_packing(self) -> None:
        """Stop packing the current Raft log segment, if any, and delete the temporary file. This call blocks."""
        fd, self._fd, self._copy = self._fd, None, None
        if fd is not None:
            # Ignore a failure to delete the temporary file, because the node's next start deletes it anyway.
            with suppress(OSError):
                self._files.unlink(self._path)
            with suppress(OSError):
                self._files.close_deleted_file(fd)
        self._store.packing_bytes = 0

    def _choose_segment_to_pack(self, applied: int) -> tuple[Segment, int] | None:
        """Choose the next Raft log segment to pack, and return it with the first log index after the segment, or None
        if no segment qualifies.

        The newest segment is preferred, because it stays on disk longest and is still in the page cache.
        """
        store = self._store
        limit = PACK_COMPRESSED_ENTRY_BYTES_MAX if store.at_rest.level else PACK_AVERAGE_ENTRY_BYTES_MAX
        last = min(applied, store.initial_state()[0].commit)
        first = store.first_index()
        for segment, stop in reversed(store.list_closed_segments()):
            if (
                not segment.header.packed
                and segment.file_bytes <= limit * (stop - segment.first_index)
                and first <= segment.first_index
                and stop - 1 <= last
                and segment.sequence not in self._refused
                and segment not in store.damages
            ):
                return segment, stop
        return None

    def _disk_budget_for_packing(self) -> int:
        store = self._store
        spare, segment = store.unused_disk_budget_bytes, store.segment_bytes
        if store.preallocates or spare > 2 * segment:
            return spare
        return spare if PREALLOCATED_SEGMENT_FILE in self._files.names(store.directory) else spare + segment

    def _has_free_disk_space_for(self, size: int) -> bool:
        store = self._store
        spare = store.segment_bytes + store.segment_bytes // FREE_SPACE_MARGIN_DIVISOR
        return not store.is_out_of_room and self._files.free_bytes(store.directory) >= spare + size

    def _begin_segment_packing(self, segment: Segment, stop: int) -> bool:
        store, files = self._store, self._files
        if self._disk_budget_for_packing() < 2 * self._block_bytes or not self._has_free_disk_space_for(
            segment.file_bytes
        ):
            return False
        # Encrypt the packed Raft log segment if the original was encrypted, even if encryption has since been turned
        # off for new entries.
        key_id, level = store.at_rest.key_id or segment.header.key_id, store.at_rest.level
        header = replace(segment.header, packed=True, key_id=key_id, transforms=bool(level or key_id))
        self._fd = files.open(self._path, create=True)
        writer = PackedSegmentWriter(
            files,
            self._fd,
            header,
            keys=store.keys,
            level=level,
            head_bytes=self._head_bytes,
            block_bytes=self._block_bytes,
        )
        self._copy = _SegmentPackingProgress(
            segment=segment, header=header, writer=writer, at=segment.first_index, stop=stop
        )
        return True

    def _continue_packing_segment(self, copy: _SegmentPackingProgress) -> bool:
        store, writer = self._store, copy.writer
        room = self._disk_budget_for_packing() - writer.size
        if room < 0 or not self._has_free_disk_space_for(0):
            self.abort_packing()
            return False
        if copy.segment.first_index < store.first_index():
            raise CompactedError
        if room < 2 * self._block_bytes:
            # Too little of `reserve-data-size` is left for more blocks, so pause but keep the half-written file. More
            # space becomes available as the Raft log moves on through its newest segment.
            return False
        if copy.at < copy.stop:
            entries = store.read_until_next_index_point(copy.at, copy.stop)
            writer.add(entries)
            copy.at += len(entries)
            store.packing_bytes = writer.size + self._block_bytes
            return True
        writer.finish()
        # Keep the original Raft log segment file if the packed copy is not smaller. That can happen if the original was
        # compressed and compression has since been turned off.
        if writer.size >= copy.segment.file_bytes:
            self._refused.add(copy.segment.sequence)
        elif store.replace_segment_file(
            copy.segment, self._path, header=copy.header, index=writer.index, stop=copy.stop
        ):
            fd, self._fd = self._fd, None
            assert fd is not None
            self._files.close(fd)
            self._files.sync_directory(store.directory)
        self.abort_packing()
        return True


class PackedSegmentWriter:
    """Writes a packed Raft log segment, which stores its entries in blocks, to the file descriptor `fd`.

    All methods block and may raise OSError, and the caller closes `fd`. `header` says whether blocks are encrypted, and
    `keys` contains that key. `level` is the zstd level for the entries' payloads, or 0 for no compression.
    """

    def __init__(
        self,
        files: FileSystem,
        fd: int,
        header: SegmentHeader,
        *,
        keys: LogEncryptionKeyring,
        level: int,
        head_bytes: MetadataLengthFunction,
        block_bytes: int = TARGET_BLOCK_BYTES,
    ) -> None:
        assert header.packed
        self._files = files
        self._fd = fd
        self._level = level
        self._head_bytes = head_bytes
        self._block_bytes = block_bytes
        self._cipher = keys.get_segment_cipher(header.key_id, header.segment_id) if header.key_id else None
        self._waiting: list[Entry] = []
        self._waiting_bytes = 0
        self._synced = 0
        self.index = SegmentOffsetIndex(header.first_index)
        head, self._previous = header.pack()
        self.size = write_all_buffers(files, fd, [head], 0)

    def add(self, entries: Iterable[Entry]) -> None:
        """Add Raft log entries to the packed segment file. The entries are buffered, and written as one block when the
        block is full or the entries' term or type changes.
        """
        waiting = self._waiting
        for entry in entries:
            self._waiting_bytes += len(entry.data)
            if waiting and (
                self._waiting_bytes > self._block_bytes
                or entry.term != waiting[0].term
                or entry.type is not waiting[0].type
                or len(waiting) >= BLOCK_ENTRIES_MAX
            ):
                self._write_pending_entries()
                self._waiting_bytes = len(entry.data)
            waiting.append(entry)

    def append_encoded_block(self, entry_range: BlockEntryRange, body: bytes, flags: int) -> None:
        """Append an already encoded block of Raft log entries to the packed segment file, as a repair does with intact
        blocks. The block must come from a file with the same segment header, so that its encryption key matches.
        """
        self._write_pending_entries()
        self._write_block_record(entry_range, body, flags)

    def finish(self) -> None:
        """Complete the packed Raft log segment file: write any buffered entries and the index of block offsets, and
        sync the file.
        """
        self._write_pending_entries()
        footer = encode_segment_footer(self.index, self.size, self._previous)
        self.size = write_all_buffers(self._files, self._fd, [footer], self.size)
        self._files.fsync(self._fd)

    def _write_pending_entries(self) -> None:
        entries, cipher = self._waiting, self._cipher
        if not entries:
            return
        nonce = self._files.random_bytes(NONCE_BYTES) if cipher is not None else b""
        entry_range, body, flags = encode_entry_block(
            entries, self._head_bytes, level=self._level, cipher=cipher, nonce=nonce
        )
        # Decode the new block and compare it with the original Raft log entries before writing it. The block will be
        # this node's only copy of the entries, and a checksum would not reveal an encoding bug.
        try:
            block = decode_entry_block(body, flags, cipher, entry_range)
            found = list(block.data(entry_range.first, entry_range.first + entry_range.count))
        except ValueError:
            found = []
        if len(body) > RECORD_BODY_BYTES_MAX or found != [entry.data for entry in entries]:
            raise StorageError(
                "while packing a Raft log segment, the block that begins at entry "
                f"{entry_range.first} cannot be read back"
            )
        self._write_block_record(entry_range, body, flags)
        entries.clear()
        self._waiting_bytes = 0

    def _write_block_record(self, entry_range: BlockEntryRange, body: bytes, flags: int) -> None:
        head, self._previous = encode_record_header(
            previous=self._previous,
            body_crc=crc32(body),
            length=len(body),
            kind=RecordKind.BLOCK,
            entry_type=entry_range.entry_type,
            index=entry_range.first,
            term=entry_range.term,
            flags=flags,
        )
        self.index.add_block_offset(entry_range.first, entry_range.count, entry_range.term, self.size)
        self.size = write_all_buffers(self._files, self._fd, [head, body], self.size)
        if self.size - self._synced >= FSYNC_INTERVAL_BYTES:
            self._files.fdatasync(self._fd)
            self._synced = self.size
