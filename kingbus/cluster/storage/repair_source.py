"""Supplies the data for repairing a corrupt Raft log segment file: entries from another node, compressed and encrypted
in each way that the damaged file may have used.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field

from kingbus.cluster.storage.at_rest import EntryEncoder, LogEncodingSettings, LogEncryptionKeyring
from kingbus.cluster.storage.block import MetadataLengthFunction, encode_entry_block
from kingbus.cluster.storage.record import LogStart
from kingbus.cluster.storage.segment import Segment
from kingbus.raft.types import Entry, EntryType

FetchEntriesFunction = Callable[[int, int], Sequence[Entry]]
"""A function that fetches the Raft log entries with the indexes lo to hi - 1 from another node. It may return only the
first few of them, and raises KingbusError on failure.
"""

COMMON_ZSTD_LEVELS = (0, 1, 3, 9)
"""The zstd levels that are tried, besides the configured level, to reproduce a corrupt Raft log record byte for byte. A
segment file does not record which level was used.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class RepairEntryProvider:
    """Supplies the data for repairing a Raft log: fetches entries from another node, and compresses and encrypts them
    as the damaged file had them.

    `level` is the zstd level, if it is known. The entries up to `start` are purged and cannot be fetched.
    """

    fetch: FetchEntriesFunction
    keys: LogEncryptionKeyring
    head_bytes: MetadataLengthFunction
    level: int = 0
    start: LogStart = field(default_factory=LogStart)

    def iter_possible_record_bodies(
        self, segment: Segment, entries: Sequence[Entry], nonce: bytes
    ) -> Iterator[tuple[bytes, int]]:
        """Yield each way in which these Raft log entries may have been stored in the file `segment`, as (bytes,
        encoding flags), one for each likely zstd level. A repair compares the results with the surviving checksums.

        All results are encrypted with the same nonce, so at most one of them may be written to disk. Raises
        MissingEncryptionKeyError if the segment's key is missing.
        """
        header, one, cipher = segment.header, entries[0], None
        if header.key_id:
            self.keys.require_key(header.key_id, segment.path)
            cipher = self.keys.get_segment_cipher(header.key_id, header.segment_id)
        key = next((key for key in self.keys if key.key_id == header.key_id), None)
        for level in dict.fromkeys((self.level, *COMMON_ZSTD_LEVELS)) if header.transforms else (0,):
            if header.packed:
                yield encode_entry_block(entries, self.head_bytes, level=level, cipher=cipher, nonce=nonce)[1:]
                continue
            packer = EntryEncoder(LogEncodingSettings(level=level, key=key), self.keys, lambda _: nonce)
            is_command = one.type is EntryType.NORMAL and one.data
            if is_command and (packed := packer.pack(one.data, None)):
                body, _ = packer.finish(packed, header.segment_id, index=one.index, term=one.term, entry_type=one.type)
                yield body, packed.flags
            else:
                yield one.data, 0
