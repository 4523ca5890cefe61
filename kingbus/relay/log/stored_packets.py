"""Locates the MySQL packets of one Raft log entry in the segment file on disk, so that they can be sent to a replica
straight from that file.

This module finds where the packets begin in the entry's data, and translates the file's errors. It must not depend on
sockets, or on whether the packets may be sent unchanged.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from kingbus.cluster.storage.errors import CorruptRecordError, StorageError
from kingbus.cluster.storage.stored_entries import EntryFileLocation
from kingbus.relay.log.served_rows import IndexedBatchMetadata, PurgedWhileReadingError


class SegmentFilePackets:
    """The MySQL packets of one Raft log entry, as they lie in a segment file on disk. `length` is their
    size in bytes.
    """

    def __init__(self, entry: EntryFileLocation, row: IndexedBatchMetadata) -> None:
        assert entry.index == row.index
        self.length = row.batch_row.bytes
        self._entry = entry

    @contextmanager
    def opened(self, *, may_block: bool) -> Iterator[tuple[int, int]]:
        """Open the Raft log's segment file, and yield its file descriptor and the offset at which the MySQL packets
        begin. Implements `served_rows.OnDiskPacketRange`.

        Raises PurgedWhileReadingError or StorageError.
        """
        entry = self._entry
        try:
            with entry.opened(may_block=may_block) as (fd, start, length):
                # A Raft log entry's data consists of metadata followed by the MySQL packets, so compute how many bytes
                # of metadata to skip.
                before = length - self.length
                if before <= 0:
                    raise CorruptRecordError(
                        entry.path,
                        entry.offset,
                        f"Raft log entry {entry.index} of {length} bytes cannot hold "
                        f"{self.length} bytes of packets, which the index lists for it",
                    )
                yield fd, start + before
        except FileNotFoundError:
            raise PurgedWhileReadingError(f"{entry.path.name} is removed") from None
        except BlockingIOError:
            raise
        except OSError as error:
            raise StorageError(f"cannot read {entry.path}: {error}") from error
