"""Keeps emergency disk space in a placeholder ("ballast") file, which is deleted when the disk fills up.

RocksDB must write even when it is only opened or compacts, so without a little free space the node could serve nothing.
After the file is deleted, the node stops applying Raft log entries until there is room to create the file again. This
module must not depend on what fills the disk.
"""

from pathlib import Path

from kingbus.cluster.storage.errors import StorageError
from kingbus.cluster.storage.files import FileSystem, LocalFileSystem, is_out_of_disk_space, open_descriptor

BALLAST_BYTES_MAX = 64 << 20
"""The maximum size of the ballast file, which is deleted to give RocksDB space when the disk is full. The size equals
eight RocksDB write buffers, the most that RocksDB holds in memory and merges at a time.
"""
BALLAST_BYTES_MIN = 8 << 20
SEGMENT_TO_BALLAST_SIZE_RATIO = 4


def compute_ballast_file_bytes(segment_bytes: int) -> int:
    """Return the size of the ballast file, a placeholder that is deleted to give RocksDB room when the disk fills up.

    The size is a quarter of a Raft log segment file's size, but between 8 MiB and 64 MiB.
    """
    return min(BALLAST_BYTES_MAX, max(BALLAST_BYTES_MIN, segment_bytes // SEGMENT_TO_BALLAST_SIZE_RATIO))


class DiskBallastFile:
    """A placeholder file that occupies disk space, so that deleting it gives RocksDB room when the disk is full. All
    methods block; use one thread at a time.
    """

    def __init__(self, path: Path, size: int, *, files: FileSystem | None = None) -> None:
        self._path = path
        self._size = size
        self._files = files or LocalFileSystem()
        self.is_held = False
        """Whether the ballast file exists and so holds disk space for an emergency. False after the file was deleted,
        or if the file never fitted on the disk.
        """

    def try_reserve_space(self) -> bool:
        """Create the placeholder file that holds emergency disk space, if the free space is at least 1.25 times the
        file's size. Returns whether the file now exists.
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
            with open_descriptor(files, self._path, create=True) as fd:
                files.allocate(fd, self._size)
        except OSError as error:
            if not is_out_of_disk_space(error):
                raise StorageError(f"cannot use {self._path}: {error}") from error
            self.release()
            return False
        self.is_held = True
        return True

    def release(self) -> bool:
        """Delete the placeholder file, so that its disk space becomes free in an emergency. Returns False if there was
        no file.
        """
        self.is_held = False
        try:
            self._files.unlink(self._path)
        except FileNotFoundError:
            return False
        except OSError as error:
            raise StorageError(f"cannot remove {self._path}: {error}") from error
        return True
