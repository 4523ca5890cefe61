"""GTID sets of closed files, compressed while unused, and the hashes of the files' rows.

A set of 100,000 intervals takes 1.6 MB, and a row has two: what was executed here when the file
began, and the source's own set. Large sets are kept here in compressed form and restored byte for
byte; small ones stay in the row. A row is hashed once, while it is complete, because the row of a
closed file never changes. Must not know what a set means, or which files are held.
"""

from hashlib import sha256
from typing import Final

from kingbus import zstd
from kingbus.pb.record_pb2 import FileRow

PACKED_FROM_BYTES: Final = 64 << 10
"""About 4,000 intervals. A thousand files with smaller sets take less than 128 MB."""
_LEVEL: Final = 1  # the start of a file waits for it, and similar intervals compress well


class PackedSets:
    """The sets and hashes, by the ordinal of the file. Any thread may read the sets."""

    def __init__(self) -> None:
        self._sets: dict[int, tuple[bytes, bytes | None]] = {}
        self._digests: dict[int, bytes] = {}

    def pack(self, row: FileRow) -> FileRow:
        """The row without its sets, which are kept here; the same row if they are small.

        The row itself is not changed, because it may be in use.
        """
        if row.ordinal in self._sets:
            return row
        self._digests[row.ordinal] = sha256(row_bytes(row)).digest()
        before, announced = row.previous_gtids, row.start.previous_gtids
        if max(len(before), len(announced)) < PACKED_FROM_BYTES:
            return row
        packed = zstd.compress(before, _LEVEL)
        other = None if announced == before else zstd.compress(announced, _LEVEL)
        self._sets[row.ordinal] = packed, other
        bare = FileRow()
        bare.CopyFrom(row)
        bare.ClearField("previous_gtids")
        bare.start.ClearField("previous_gtids")
        return FileRow.FromString(bare.SerializeToString())  # clearing alone frees no memory

    def whole(self, row: FileRow) -> FileRow:
        """The row with its sets; the same row if none is compressed."""
        packed = self._sets.get(row.ordinal)
        if packed is None or row.previous_gtids:
            return row
        whole = FileRow()
        whole.CopyFrom(row)
        before, announced = packed
        whole.previous_gtids = zstd.decompress(before)
        whole.start.previous_gtids = (
            whole.previous_gtids if announced is None else zstd.decompress(announced)
        )
        return whole

    def previous_gtids(self, row: FileRow) -> bytes:
        """The encoded set of what was executed when the file began."""
        packed = self._sets.get(row.ordinal)
        if packed is None or row.previous_gtids:
            return row.previous_gtids
        return zstd.decompress(packed[0])

    def digest(self, row: FileRow) -> bytes:
        """The SHA-256 of a closed file's whole row."""
        known = self._digests.get(row.ordinal)
        if known is None:
            known = self._digests[row.ordinal] = sha256(row_bytes(self.whole(row))).digest()
        return known

    def forget(self, ordinal: int) -> None:
        """Drop what is kept for a file that is gone, or whose row has its sets again."""
        self._sets.pop(ordinal, None)
        self._digests.pop(ordinal, None)


def row_bytes(row: FileRow) -> bytes:
    """The row encoded in the same way on every node."""
    return row.SerializeToString(deterministic=True)
