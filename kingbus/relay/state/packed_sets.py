"""Keeps the large GTID sets of closed binlog files compressed in memory, and caches the hash of each closed file's
metadata.

A GTID set of 100,000 intervals takes 1.6 MB, and a file's metadata (`FileRow`) has two sets: the relay's executed set
when the file began, and the source's own Previous_gtids. Large sets are compressed here and restored byte for byte;
small sets stay in the metadata. The metadata of a closed file never changes, so it is hashed once, before the sets are
removed. This module must not depend on what a set means, or on which files are stored.
"""

from hashlib import sha256
from typing import Final

from kingbus.base import zstd
from kingbus.base.pb.record_pb2 import FileRow

PACKED_FROM_BYTES: Final = 64 << 10
"""The size from which a closed binlog file's encoded GTID set (about 4,000 intervals) is kept compressed in memory.
Smaller sets are not worth compressing: those of a thousand files take less than 128 MB.
"""
# Compress GTID sets at zstd's fastest level, because starting the next binlog file may have to wait for the
# compression, and the sets compress well anyway.
_ZSTD_LEVEL: Final = 1


class CompressedGtidSets:
    """Holds the compressed GTID sets of closed binlog files, and a hash of each file's metadata, by the file's sequence
    number. Any thread may read the sets.
    """

    def __init__(self) -> None:
        self._sets: dict[int, tuple[bytes, bytes | None]] = {}
        self._digests: dict[int, bytes] = {}

    def compress_row_gtid_sets(self, row: FileRow) -> FileRow:
        """Move the large GTID sets out of a binlog file's metadata into compressed storage, and return a copy of the
        metadata without the sets.

        Metadata with small sets is returned unchanged. `row` itself is never modified, because other code may still be
        using it.
        """
        if row.ordinal in self._sets:
            return row
        self._digests[row.ordinal] = sha256(_serialize_file_row(row)).digest()
        before, announced = row.previous_gtids, row.start.previous_gtids
        if max(len(before), len(announced)) < PACKED_FROM_BYTES:
            return row
        packed = zstd.compress_to_zstd_frame(before, _ZSTD_LEVEL)
        other = None if announced == before else zstd.compress_to_zstd_frame(announced, _ZSTD_LEVEL)
        self._sets[row.ordinal] = packed, other
        bare = FileRow()
        bare.CopyFrom(row)
        bare.ClearField("previous_gtids")
        bare.start.ClearField("previous_gtids")
        # Serialize and parse the message again, because clearing a protobuf field does not free its memory.
        return FileRow.FromString(bare.SerializeToString())

    def restore_row_gtid_sets(self, row: FileRow) -> FileRow:
        """Return a copy of a binlog file's metadata with its compressed GTID sets put back, or `row` itself if the sets
        were never removed.
        """
        packed = self._sets.get(row.ordinal)
        if packed is None or row.previous_gtids:
            return row
        whole = FileRow()
        whole.CopyFrom(row)
        before, announced = packed
        whole.previous_gtids = zstd.decompress(before)
        whole.start.previous_gtids = whole.previous_gtids if announced is None else zstd.decompress(announced)
        return whole

    def previous_gtids(self, row: FileRow) -> bytes:
        """Return the encoded set of GTIDs that had been executed when the binlog file described by `row` began,
        decompressing the set if necessary.
        """
        packed = self._sets.get(row.ordinal)
        if packed is None or row.previous_gtids:
            return row.previous_gtids
        return zstd.decompress(packed[0])

    def get_file_row_hash(self, row: FileRow) -> bytes:
        """Return the SHA-256 hash of a closed binlog file's metadata, including its GTID sets. The hash is cached."""
        known = self._digests.get(row.ordinal)
        if known is None:
            known = self._digests[row.ordinal] = sha256(_serialize_file_row(self.restore_row_gtid_sets(row))).digest()
        return known

    def drop_gtid_sets_of_file(self, ordinal: int) -> None:
        """Drop the compressed GTID sets and the cached metadata hash of the binlog file with this sequence number. Call
        this when the file is purged, or when its GTID sets have been put back into its metadata.
        """
        self._sets.pop(ordinal, None)
        self._digests.pop(ordinal, None)


def _serialize_file_row(row: FileRow) -> bytes:
    """Serialize a binlog file's metadata deterministically, so that every node computes the same hash of
    the metadata.
    """
    return row.SerializeToString(deterministic=True)
