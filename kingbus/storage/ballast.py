"""Reserves disk space in a ballast file, which is deleted when the disk is full.

RocksDB writes when it is opened and when it compacts, so without a little free space the node could
serve nothing. Entries are applied only while the ballast exists: once it is released, applying
pauses until there is space for the ballast again. This module must not depend on what fills the
disk.
"""

from pathlib import Path

from kingbus.storage.errors import StorageError
from kingbus.storage.files import FileSystem, LocalFileSystem, is_out_of_disk_space

__all__ = ["DiskBallastFile", "ballast_bytes"]

BALLAST_BYTES_MAX = 64 << 20
"""The maximum size of the ballast file, which is deleted to give RocksDB space when the disk is
full. The size equals eight RocksDB write buffers, the most that RocksDB holds in memory and merges
at a time.
"""
BALLAST_BYTES_MIN = 8 << 20
SEGMENT_TO_BALLAST_SIZE_RATIO = 4


def ballast_bytes(segment_bytes: int) -> int:
    """Return the size of the ballast file, which holds disk space that is released when the disk
    fills up.

    The size is a fixed fraction of a Raft log segment's size, within a minimum and a maximum.
    """
    return min(
        BALLAST_BYTES_MAX, max(BALLAST_BYTES_MIN, segment_bytes // SEGMENT_TO_BALLAST_SIZE_RATIO)
    )


class DiskBallastFile:
    """The file that reserves space for a full disk. All methods block; use one thread at a time."""

    def __init__(self, path: Path, size: int, *, files: FileSystem | None = None) -> None:
        self._path = path
        self._size = size
        self._files = files or LocalFileSystem()
        self.is_held = False
        """Whether the ballast file exists and so holds disk space for an emergency. False after the
        file was deleted, or if the file never fitted on the disk.
        """

    def try_reserve_space(self) -> bool:
        """Create the ballast file if the disk has space for it and a quarter more.

        Returns whether the space is now reserved.
        """
        if self.is_held:
            return True
        files = self._files
        try:
            if self._path.name in files.names(self._path.parent):
                if files.file_bytes(self._path) == self._size:
                    self.is_held = True
                    return True
                files.unlink(self._path)
            if files.free_bytes(self._path.parent) < self._size + self._size // 4:
                return False
            fd = files.open(self._path, create=True)
            try:
                files.allocate(fd, self._size)
            finally:
                files.close(fd)
        except OSError as error:
            if not is_out_of_disk_space(error):
                raise StorageError(f"cannot use {self._path}: {error}") from error
            self.release()
            return False
        self.is_held = True
        return True

    def release(self) -> bool:
        """Delete the ballast file to free its space. Returns False if there was no file."""
        self.is_held = False
        try:
            self._files.unlink(self._path)
        except FileNotFoundError:
            return False
        except OSError as error:
            raise StorageError(f"cannot remove {self._path}: {error}") from error
        return True
