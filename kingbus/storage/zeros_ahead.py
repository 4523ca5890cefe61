"""Writes zeros ahead of the end of the log, so that most syncs do not wait for the journal.

ext4 and XFS mark the blocks of a preallocated segment as unwritten. The first write to such a block
changes that mark, so its sync must also commit the file system's journal. Zeros change the marks of
many blocks in one commit, and the records that follow only overwrite data.

Preallocated space already reads as zeros. So no reader, and no start after a crash, can tell
whether the zeros were written, wholly or in part, and the format of a segment is unchanged.
"""

import sys
from typing import Final

from kingbus.storage.files import FileSystem, is_out_of_disk_space, write_all

__all__ = ["SegmentZeroFiller"]

ZERO_FILL_BYTES_MAX: Final = 512 << 10
"""Zeros are written up to the next multiple of this size. A longer stretch would save few more
journal commits, and would further delay the one sync that carries its zeros."""
ZERO_FILLS_PER_SEGMENT_MIN: Final = 4
SMALL_WRITE_BYTES_MAX: Final = 64 << 10
"""No zeros are written after a write above this size, because writing every byte twice would cost
more than the journal's commit.
"""
SMALL_WRITES_AFTER_LARGE: Final = 8
"""After a large write, this many small writes in a row get no zeros. A member that catches up makes
small writes between its large ones, for example of a new commit index."""

_ZEROS: Final = memoryview(bytes(ZERO_FILL_BYTES_MAX))


class SegmentZeroFiller:
    """Writes the zeros of the active segment. With `is_enabled` false, none are ever due.

    Only the appender uses this object, in the thread that writes the records, between a write and
    its sync. Zeros begin where that write ended, so they cannot overwrite a record of the log.
    """

    def __init__(self, files: FileSystem, *, segment_bytes: int, is_enabled: bool) -> None:
        self._files = files
        self._is_enabled = is_enabled
        self._stretch_bytes = min(ZERO_FILL_BYTES_MAX, segment_bytes // ZERO_FILLS_PER_SEGMENT_MIN)
        self._small_writes_to_skip = 0
        self.due_after = 0
        """A write to the Raft log that ends beyond this file offset must call `extend` before its
        sync, to write more zeros ahead of the log's end.
        """
        self.begin_segment()

    def begin_segment(self) -> None:
        """Reset the zero-filled range, because the Raft log has started a new segment file that has
        no zeros yet.
        """
        self.due_after = 0 if self._is_enabled else sys.maxsize

    def extend(self, fd: int, *, synced: int, end: int) -> None:
        """Write zeros from `end` to the end of its stretch, unless the log is getting large writes.

        `end` is the offset after the segment's last record, and the records from `synced` on are
        about to be synced. The file never grows, so the zeros take no space that is not already
        the segment's. If the disk is full nevertheless, the stretch stays without zeros. Any other
        OSError is raised, as it is for a record.
        """
        if end - synced > SMALL_WRITE_BYTES_MAX:
            self._small_writes_to_skip = SMALL_WRITES_AFTER_LARGE
            return
        if self._small_writes_to_skip:
            self._small_writes_to_skip -= 1
            return
        self.due_after = end + -end % self._stretch_bytes
        # The file is shorter than a segment if the disk was full when the log was opened.
        length = max(0, min(self.due_after, self._files.size(fd)) - end)
        self._files.cache_in_small_pages(fd, end, length)
        try:
            write_all(self._files, fd, [_ZEROS[:length]], end)
        except OSError as error:
            if not is_out_of_disk_space(error):
                raise
