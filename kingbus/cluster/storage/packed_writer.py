"""Writes a packed Raft log segment file: a header, blocks of many entries each, an index of the blocks, and a trailer.

Unlike an ordinary segment, the file has no sync marks and no Raft term or vote, because it is synced as a whole before
it is renamed into place, and is never the newest segment. This module must not depend on where the entries come from,
or on when the file is renamed.
"""

from collections.abc import Iterable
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
from kingbus.cluster.storage.files import FileSystem, write_all_buffers
from kingbus.cluster.storage.record import RECORD_BODY_BYTES_MAX, RecordKind, encode_record_header
from kingbus.cluster.storage.segment import SegmentHeader, SegmentOffsetIndex, encode_segment_footer
from kingbus.raft.types import Entry

TARGET_BLOCK_BYTES: Final = 256 << 10
"""When a Raft log segment is packed, its entries are grouped into blocks of about this size.
Larger blocks hardly compress better, and reading one entry means reading its whole block.
"""
BLOCK_ENTRIES_MAX: Final = 1024
FSYNC_INTERVAL_BYTES: Final = 2 << 20
"""While a Raft log segment is being packed, the new file is synced after every this many bytes.
More unsynced data would delay the syncs of the live log, and so delay commits.
"""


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
