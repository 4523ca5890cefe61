"""Defines the small file system interface through which the Raft log does all its I/O, and helper functions for it.

Tests replace the interface to count reads, make a write or sync fail, or simulate a power cut between any two
operations. `LocalFileSystem` is the real implementation.

`overwrites_in_place` finds out from /proc/self/mountinfo whether a directory's file system overwrites data in place, as
ext4 and XFS do. On such file systems, pre-filling the Raft log with zeros makes syncs faster.
"""

import errno
import fcntl
import os
import weakref
from collections import Counter, OrderedDict
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import BoundedSemaphore, Lock
from typing import Final, Protocol

from kingbus.base import files as durable_files
from kingbus.base.files import folder_exists
from kingbus.base.syscalls import read_from_page_cache
from kingbus.cluster.storage.errors import DirectoryInUseError

Buffer = bytes | bytearray | memoryview

WRITE_SYSCALL_BYTES_MAX = 1 << 30
"""The maximum number of bytes in one write system call. Linux itself stops a little below 2 GiB."""
BACKGROUND_CLOSE_BYTES_MIN = 4 << 20
"""Removed files of this size or more are closed in the background.

Freeing the pages and blocks of a removed file takes about 0.5 ms for each MiB.
"""
BACKGROUND_CLOSE_FREE_SPACE_FACTOR = 4
"""A deleted file is normally closed in the background. It is closed at once, to free its space sooner, if the free disk
space is less than this many times the file's size.
"""
BACKGROUND_CLOSE_FILES_MAX = 128

_file_closing_executor = ThreadPoolExecutor(max_workers=1, thread_name_prefix="closer")
_background_close_slots = BoundedSemaphore(BACKGROUND_CLOSE_FILES_MAX)
_READ_AHEAD_BYTES = 128 << 10
"""Linux's default limit in bytes for one read-ahead request (posix_fadvise with WILLNEED). The kernel ignores the rest
of a larger request, so larger ranges are requested in pieces.
"""

_MOUNTINFO_PATH: Final = Path("/proc/self/mountinfo")
_IN_PLACE_OVERWRITE_FILE_SYSTEMS: Final = frozenset({b"ext4", b"xfs"})


def is_out_of_disk_space(error: OSError) -> bool:
    """Return whether the error says that the disk is full or a quota is exceeded."""
    return error.errno in {errno.ENOSPC, errno.EDQUOT}


class FileSystem(Protocol):
    """The file operations that the Raft log uses, as an interface that tests can replace to inject faults. All methods
    raise OSError as the operating system does.
    """

    @property
    def buffers_max(self) -> int:
        """The maximum number of buffers in one `pwritev` call."""
        ...

    def open(self, path: Path, *, create: bool = False, write: bool = False) -> int:
        """Open a file and return its descriptor, read-only unless `write` or `create` is set. With `create`, the file
        must not exist yet.
        """
        ...

    def close(self, fd: int) -> None: ...

    def close_deleted_file(self, fd: int) -> None:
        """Close a removed file, possibly in the background, because freeing its space is slow."""
        ...

    def pread(self, fd: int, length: int, offset: int) -> bytes:
        """Read up to `length` bytes; fewer only at the end of the file."""
        ...

    def pread_if_cached(self, fd: int, length: int, offset: int) -> bytes | None:
        """Read `length` bytes at `offset` if they are all in the page cache. Returns None if the read might have to
        wait for the disk.
        """
        ...

    def pwritev(self, fd: int, buffers: Sequence[Buffer], offset: int) -> int:
        """Write the buffers at `offset`, and return the number of bytes written, which may be short."""
        ...

    def fdatasync(self, fd: int) -> None: ...

    def fsync(self, fd: int) -> None: ...

    def truncate(self, fd: int, size: int) -> None: ...

    def allocate(self, fd: int, size: int) -> None:
        """Allocate disk space for the file's first `size` bytes, like posix_fallocate. Newly allocated space reads as
        zeros.
        """
        ...

    def size(self, fd: int) -> int: ...

    def find_next_data_offset(self, fd: int, offset: int) -> int | None:
        """Return the first offset at or after `offset` that is not in a hole, or None if there is none."""
        ...

    def names(self, directory: Path) -> list[str]: ...

    def file_bytes(self, path: Path) -> int: ...

    def make_directory(self, path: Path) -> None:
        """Create the directory if it is missing, and sync its parent so that it survives a crash."""
        ...

    def rename(self, old: Path, new: Path) -> None: ...

    def unlink(self, path: Path) -> None: ...

    def sync_directory(self, path: Path) -> None: ...

    def free_bytes(self, path: Path) -> int:
        """Return the number of bytes that an unprivileged user can still write to this file system."""
        ...

    def overwrites_in_place(self, directory: Path) -> bool:
        """Return whether the file system of `directory` overwrites data in place, as ext4 and XFS do. On such a file
        system, syncing a disk block that was written before is faster than syncing a new block.
        """
        ...

    def cache_in_small_pages(self, fd: int, offset: int, length: int) -> None:
        """Ask the kernel to load a range of the file into the page cache as small pages, before that range is written.
        Errors are ignored.

        A large write would otherwise create large pages. Linux counts such a page as dirty as a whole, so each later
        small write would be accounted as hundreds of kilobytes.
        """
        ...

    def lock(self, path: Path) -> int:
        """Lock a file, creating it if necessary. Raises DirectoryInUseError if another process has the lock."""
        ...

    def unlock(self, lock: int) -> None: ...

    def random_bytes(self, length: int) -> bytes: ...


class LocalFileSystem:
    """Implements `FileSystem` with the operating system's calls."""

    buffers_max = min(os.sysconf("SC_IOV_MAX"), 1024)

    def open(self, path: Path, *, create: bool = False, write: bool = False) -> int:
        flags = os.O_RDWR if write or create else os.O_RDONLY
        if create:
            flags |= os.O_CREAT | os.O_EXCL
        return os.open(path, flags | os.O_CLOEXEC, 0o640)

    def close(self, fd: int) -> None:
        os.close(fd)

    def close_deleted_file(self, fd: int) -> None:
        size, disk = self.size(fd), os.fstatvfs(fd)
        if (
            size >= BACKGROUND_CLOSE_BYTES_MIN
            and disk.f_bavail * disk.f_frsize >= BACKGROUND_CLOSE_FREE_SPACE_FACTOR * size
            and _background_close_slots.acquire(blocking=False)
        ):
            _file_closing_executor.submit(os.close, fd).add_done_callback(lambda _: _background_close_slots.release())
        else:
            os.close(fd)

    def pread(self, fd: int, length: int, offset: int) -> bytes:
        data = os.pread(fd, length, offset)
        # Read again after a short read, which a signal can cause. Only an empty result means the end of the file.
        while len(data) < length:
            more = os.pread(fd, length - len(data), offset + len(data))
            if not more:
                break
            data += more
        return data

    def pread_if_cached(self, fd: int, length: int, offset: int) -> bytes | None:
        data = bytearray(length)
        try:
            count = read_from_page_cache(fd, data, offset)
        except OSError as error:
            if error.errno in {errno.EAGAIN, errno.EOPNOTSUPP}:
                return None
            raise
        return bytes(data) if count == length else None

    def pwritev(self, fd: int, buffers: Sequence[Buffer], offset: int) -> int:
        return os.pwritev(fd, buffers, offset)

    def fdatasync(self, fd: int) -> None:
        os.fdatasync(fd)

    def fsync(self, fd: int) -> None:
        os.fsync(fd)

    def truncate(self, fd: int, size: int) -> None:
        os.ftruncate(fd, size)

    def allocate(self, fd: int, size: int) -> None:
        os.posix_fallocate(fd, 0, size)

    def size(self, fd: int) -> int:
        return os.fstat(fd).st_size

    def find_next_data_offset(self, fd: int, offset: int) -> int | None:
        """Find the next data with SEEK_DATA, which skips preallocated space as a hole."""
        if offset >= self.size(fd):
            return None
        try:
            return os.lseek(fd, offset, os.SEEK_DATA)
        except OSError as error:
            if error.errno == errno.ENXIO:
                return None
            # The file system does not support SEEK_DATA, so treat the rest of the file as data.
            return offset

    def names(self, directory: Path) -> list[str]:
        return sorted(path.name for path in directory.iterdir())

    def file_bytes(self, path: Path) -> int:
        return path.stat().st_size

    def make_directory(self, path: Path) -> None:
        durable_files.make_directory_durably(path)

    def rename(self, old: Path, new: Path) -> None:
        old.rename(new)

    def unlink(self, path: Path) -> None:
        path.unlink()

    def sync_directory(self, path: Path) -> None:
        durable_files.sync_directory(path)

    def free_bytes(self, path: Path) -> int:
        stats = os.statvfs(path)
        return stats.f_bavail * stats.f_frsize

    def overwrites_in_place(self, directory: Path) -> bool:
        return overwrites_in_place(directory)

    def cache_in_small_pages(self, fd: int, offset: int, length: int) -> None:
        with suppress(OSError):
            for start in range(offset, offset + length, _READ_AHEAD_BYTES):
                size = min(_READ_AHEAD_BYTES, offset + length - start)
                os.posix_fadvise(fd, start, size, os.POSIX_FADV_WILLNEED)

    def lock(self, path: Path) -> int:
        """Lock the file with flock, and write this process's id into it for error messages."""
        fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o640)
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            holder = os.pread(fd, 32, 0).decode("ascii", "replace").strip()
            os.close(fd)
            if error.errno not in {errno.EWOULDBLOCK, errno.EACCES}:
                raise
            raise DirectoryInUseError(
                f"data directory {path.parent} is in use by process {holder or '(unknown)'}"
            ) from None
        try:
            os.ftruncate(fd, 0)
            os.pwrite(fd, f"{os.getpid()}\n".encode("ascii"), 0)
        except OSError as error:
            # Ignore a full disk, because the process id in the lock file is only informative.
            if not is_out_of_disk_space(error):
                os.close(fd)
                raise
        return fd

    def unlock(self, lock: int) -> None:
        """Release a file lock by closing its descriptor. The lock file is not deleted, because two processes could then
        each lock a different file with the same name.
        """
        os.close(lock)

    def random_bytes(self, length: int) -> bytes:
        return os.urandom(length)


def write_all_buffers(files: FileSystem, fd: int, buffers: Sequence[Buffer], offset: int) -> int:
    """Write all `buffers` consecutively to the file at `offset`, retrying after short writes, and return the offset
    after the last byte.
    """
    waiting = [memoryview(buffer).cast("B") for buffer in buffers if len(buffer)]
    at = 0
    while at < len(waiting):
        end, size = at, 0
        while end < len(waiting) and end - at < files.buffers_max:
            size += len(waiting[end])
            end += 1
            if size >= WRITE_SYSCALL_BYTES_MAX:
                break
        written = files.pwritev(fd, waiting[at:end], offset)
        if written <= 0:
            raise OSError(errno.EIO, "the write system call reported that no byte was written to the file")
        offset += written
        while at < end and written >= len(waiting[at]):
            written -= len(waiting[at])
            at += 1
        if written:
            waiting[at] = waiting[at][written:]
    return offset


@contextmanager
def open_descriptor(files: FileSystem, path: Path, *, create: bool = False, write: bool = False) -> Iterator[int]:
    """Open a file, yield its descriptor, and close it after the `with` block."""
    fd = files.open(path, create=create, write=write)
    try:
        yield fd
    finally:
        files.close(fd)


def write_and_sync_new_file(files: FileSystem, path: Path, data: bytes) -> None:
    """Create a file with the content `data` and fsync it, after removing anything at `path`. The caller must sync the
    parent directory.
    """
    remove_tree(files, path)
    with open_descriptor(files, path, create=True) as fd:
        write_all_buffers(files, fd, [data], 0)
        files.fsync(fd)


def remove_tree(files: FileSystem, path: Path) -> None:
    """Remove a file or a directory of the local disk, if it exists."""
    if folder_exists(path) and not path.is_symlink():
        for name in files.names(path):
            remove_tree(files, path / name)
        path.rmdir()
    elif os.path.lexists(path):
        files.unlink(path)


class ReplacedSegmentHandle:
    """Keeps the old version of a Raft log segment file readable after packing or repair has replaced the file, for
    readers that still use offsets into the old version.

    Those readers hold a reference to this object, and the old file is closed when the last reference is dropped.
    """

    def __init__(self) -> None:
        self.fd: int | None = None

    def keep_file_open(self, files: FileSystem, path: Path) -> None:
        """Open the file at `path` and hold the descriptor until this object is garbage collected.
        Call this before a new file is renamed to `path`, so that the old content stays readable.
        """
        fd = files.open(path)
        weakref.finalize(self, files.close_deleted_file, fd).atexit = False
        self.fd = fd

    def choose_read_descriptor(self, fd: int) -> int:
        """Return the descriptor that a reader must use for a Raft log segment: that of the old file if the segment has
        been rewritten meanwhile, and otherwise `fd`, which the reader opened by path.
        """
        return fd if self.fd is None else self.fd


class ReadOnlyDescriptorPool:
    """A pool of read-only file descriptors, of which at most `limit` are kept open while idle.

    This class is thread-safe. A descriptor that is in use is never closed.
    """

    def __init__(self, files: FileSystem, *, limit: int = 32) -> None:
        self._files = files
        self._limit = limit
        self._lock = Lock()
        self._idle: OrderedDict[Path, list[int]] = OrderedDict()
        self._used: Counter[Path] = Counter()
        # The paths of deleted files that still have borrowed descriptors. Those descriptors are closed, not pooled,
        # when the borrowers give them back.
        self._gone: set[Path] = set()

    @contextmanager
    def borrow_descriptor(self, path: Path, *, may_open: bool = True) -> Iterator[int]:
        """Provide a read-only descriptor of the file at `path` for the duration of the `with` block, reusing an idle
        descriptor from the pool if there is one.

        Raises BlockingIOError if the file would have to be opened and `may_open` is false.
        """
        with self._lock:
            if not may_open and path not in self._idle:
                raise BlockingIOError(f"{path} is not open")
            self._used[path] += 1
            idle = self._idle.get(path)
            fd = idle.pop() if idle else None
            if idle is not None and not idle:
                del self._idle[path]
        try:
            if fd is None:
                fd = self._files.open(path)
            yield fd
        finally:
            self._return_descriptor_to_pool(path, fd)

    def close_descriptors_of_file(self, path: Path) -> None:
        """Close the pooled descriptors of a file that was deleted, so that its disk space is freed.
        Descriptors that readers are still using are closed when the readers finish.
        """
        with self._lock:
            if path in self._used:
                self._gone.add(path)
            closing = self._idle.pop(path, [])
        for fd in closing:
            self._files.close_deleted_file(fd)

    def close(self) -> None:
        """Close all idle file descriptors in the pool. Descriptors that readers are still using are closed when the
        readers finish.
        """
        with self._lock:
            closing = [fd for idle in self._idle.values() for fd in idle]
            self._idle.clear()
            self._limit = 0
        for fd in closing:
            self._files.close(fd)

    def _return_descriptor_to_pool(self, path: Path, fd: int | None) -> None:
        closing, removed = [], []
        with self._lock:
            if fd is not None:
                self._idle.setdefault(path, []).append(fd)
                self._idle.move_to_end(path)
            self._used[path] -= 1
            if not self._used[path]:
                del self._used[path]
            if path in self._gone:
                removed = self._idle.pop(path, [])
                if path not in self._used:
                    self._gone.discard(path)
            while sum(map(len, self._idle.values())) > self._limit:
                oldest = next(iter(self._idle))
                closing.append(self._idle[oldest].pop())
                if not self._idle[oldest]:
                    del self._idle[oldest]
        for old in closing:
            self._files.close(old)
        for old in removed:
            self._files.close_deleted_file(old)


def overwrites_in_place(directory: Path) -> bool:
    """Return whether `directory` is on a file system that overwrites file data in place without journaling the data:
    XFS, or ext4 without `data=journal`. Returns False if the mount table cannot be read.
    """
    try:
        return device_overwrites_in_place(_MOUNTINFO_PATH.read_bytes(), directory.stat().st_dev)
    except OSError:
        return False


def device_overwrites_in_place(mount_table: bytes, device: int) -> bool:
    """Return whether `mount_table`, the content of /proc/self/mountinfo, lists `device` as XFS, or as ext4 without
    `data=journal`.

    Any other file system gives False: btrfs, ZFS and bcachefs put each write into new blocks, tmpfs has no blocks, and
    the disk behind a network file system is unknown.
    """
    number = b"%d:%d" % (os.major(device), os.minor(device))
    for line in mount_table.split(b"\n"):
        mount, _, file_system = line.partition(b" - ")
        if mount.split(b" ")[2:3] == [number]:
            # In a line of /proc/self/mountinfo, the fields after " - " are the file system type, the source device and
            # the mount options.
            fields = file_system.split(b" ")
            return fields[0] in _IN_PLACE_OVERWRITE_FILE_SYSTEMS and b"data=journal" not in fields[-1].split(b",")
    return False
