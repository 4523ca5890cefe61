"""Speeds up syncs of the Raft log by writing zeros ahead of the log's end, so that most syncs need not wait for the
file system's journal.

ext4 and XFS mark preallocated blocks as unwritten. The first write to such a block changes that mark, so its sync must
also commit the journal. Writing zeros changes the marks of many blocks in one commit, and later log records only
overwrite data.

Preallocated space reads as zeros anyway, so neither readers nor crash recovery can tell whether the zeros were written,
and the file format is unchanged.
"""

import sys
from typing import Final

from kingbus.cluster.storage.files import FileSystem, is_out_of_disk_space, write_all_buffers

ZERO_FILL_BYTES_MAX: Final = 512 << 10
"""To make syncs faster, the Raft log's file is filled with zeros ahead of its end, up to the next multiple of this
size. A larger step would save few more commits of the file system's journal, and would further slow the one sync that
writes the zeros.
"""
ZERO_FILL_STEPS_PER_SEGMENT_MIN: Final = 4
ZERO_FILL_WRITE_BYTES_MAX: Final = 64 << 10
"""The Raft log's file is pre-filled with zeros, which speeds up later syncs, only after writes of at most this size.
For larger writes, writing every byte twice costs more than the faster sync saves.
"""
ZERO_FILL_PAUSE_WRITES: Final = 8
"""After a large write to the Raft log, pre-filling the file with zeros pauses for this many small writes. A node that
is catching up makes a few small writes, such as a new commit index, between its large writes, and would gain nothing
from the zeros.
"""

_ZEROS: Final = memoryview(bytes(ZERO_FILL_BYTES_MAX))


class SegmentZeroFiller:
    """Fills the Raft log's current segment file with zeros ahead of the log's end, so that later syncs need not wait
    for the file system's journal. Does nothing unless `is_enabled`.

    Only the `RaftLogAppender` uses this object, in its writing thread, between a write and its sync. The zeros begin
    where that write ended, so they cannot overwrite a record of the log.
    """

    def __init__(self, files: FileSystem, *, segment_bytes: int, is_enabled: bool) -> None:
        self._files = files
        self._is_enabled = is_enabled
        self._stretch_bytes = min(ZERO_FILL_BYTES_MAX, segment_bytes // ZERO_FILL_STEPS_PER_SEGMENT_MIN)
        self._small_writes_to_skip = 0
        self.due_after = 0
        """The file offset up to which the Raft log's current segment is filled with zeros. After a write that ends
        beyond this offset, the writer must call `extend` before it syncs.
        """
        self.reset_for_new_segment()

    def reset_for_new_segment(self) -> None:
        """Start over for a new Raft log segment file, which has not been pre-filled with zeros yet, so that the next
        write triggers the filling.
        """
        self.due_after = 0 if self._is_enabled else sys.maxsize

    def extend(self, fd: int, *, synced: int, end: int) -> None:
        """Fill the Raft log's segment file with zeros from `end` up to the next step boundary, unless the log is
        currently getting large writes.

        `end` is the offset after the segment's last record, and the records from `synced` on are about to be synced.
        The file never grows, so the zeros take no new disk space. If the disk is full nevertheless, the zeros are
        skipped. Any other OSError is raised.
        """
        if end - synced > ZERO_FILL_WRITE_BYTES_MAX:
            self._small_writes_to_skip = ZERO_FILL_PAUSE_WRITES
            return
        if self._small_writes_to_skip:
            self._small_writes_to_skip -= 1
            return
        self.due_after = end + -end % self._stretch_bytes
        # Do not write zeros beyond the end of the file. The file can be shorter than the segment size if the disk was
        # too full to preallocate it.
        length = max(0, min(self.due_after, self._files.size(fd)) - end)
        self._files.cache_in_small_pages(fd, end, length)
        try:
            write_all_buffers(self._files, fd, [_ZEROS[:length]], end)
        except OSError as error:
            if not is_out_of_disk_space(error):
                raise
