"""Real files, so that RocksDB can read them, on a machine that can crash at any change."""

import os
import random
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

from kingbus.cluster.storage.files import Buffer, LocalFileSystem
from tests.damage.places import SECTOR
from tests.support.storage.simulated_disk import PowerLostError


class CrashingFiles(LocalFileSystem):
    """Raises PowerLostError after `changes_left` changes. Removed files are kept in `trash`."""

    def __init__(self, trash: Path) -> None:
        trash.mkdir(exist_ok=True)
        self.changes_left: int | None = None
        self._trash = trash
        self._held = ExitStack()
        self._durable: dict[int, tuple[int, bytes]] = {}  # of files with unsynced data, by inode
        self._unsynced: list[tuple[int, Callable[[], None]]] = []  # a directory, and how to undo

    def lose_power(self, rng: random.Random, keep: float) -> None:
        """Each unsynced sector, size and change of a name stays with the probability `keep`."""
        for fd, old in self._durable.values():
            new = self.pread(fd, self.size(fd), 0)
            size = len(new if rng.random() < keep else old)
            for at in range(0, size, SECTOR):
                if at + SECTOR > len(new) < size or rng.random() >= keep:
                    os.pwrite(fd, old[at : at + SECTOR].ljust(SECTOR, b"\0"), at)
            os.ftruncate(fd, size)
        for _, undo in reversed(self._unsynced):
            if rng.random() >= keep:
                with suppress(FileNotFoundError):  # a later change that needs it has stayed
                    undo()
        self._durable, self._unsynced, self.changes_left = {}, [], None
        self._held.close()

    def _hold(self, fd: int) -> int:
        self._held.callback(os.close, fd)
        return fd

    def _change(self, fd: int | None = None) -> None:
        if self.changes_left == 0:
            raise PowerLostError
        if self.changes_left is not None:
            self.changes_left -= 1
        if fd is not None and (inode := os.fstat(fd).st_ino) not in self._durable:
            self._durable[inode] = self._hold(os.dup(fd)), self.pread(fd, self.size(fd), 0)

    def _note_move(self, old: Path, new: Path, *, until_synced: Path) -> None:
        source, target = (self._hold(os.open(each.parent, os.O_RDONLY)) for each in (old, new))
        inode = new.stat().st_ino

        def undo() -> None:
            is_free = not os.access(old.name, os.F_OK, dir_fd=source)
            if is_free and os.stat(new.name, dir_fd=target).st_ino == inode:
                os.rename(new.name, old.name, src_dir_fd=target, dst_dir_fd=source)

        self._unsynced.append((until_synced.stat().st_ino, undo))

    def _nowhere(self) -> Path:
        return self._trash / self.random_bytes(8).hex()

    def open(self, path: Path, *, create: bool = False, write: bool = False) -> int:
        if not create:
            return super().open(path, write=write)
        self._change()
        fd = super().open(path, create=True)
        self._note_move(self._nowhere(), path, until_synced=path.parent)
        return fd

    def overwrites_in_place(self, directory: Path) -> bool:
        """Make the log write zeros ahead, whichever file system the test runs on."""
        return True

    def pwritev(self, fd: int, buffers: Sequence[Buffer], offset: int) -> int:
        self._change(fd)
        return super().pwritev(fd, buffers, offset)

    def truncate(self, fd: int, size: int) -> None:
        self._change(fd)
        super().truncate(fd, size)

    def fsync(self, fd: int) -> None:
        self._change()
        self._durable.pop(os.fstat(fd).st_ino, None)

    def fdatasync(self, fd: int) -> None:
        self.fsync(fd)

    def rename(self, old: Path, new: Path) -> None:
        self._change()
        if new.exists():
            self._note_move(new, new.rename(self._nowhere()), until_synced=new.parent)
        self._note_move(old, old.rename(new), until_synced=new.parent)

    def unlink(self, path: Path) -> None:
        self._change()
        self._note_move(path, path.rename(self._nowhere()), until_synced=path.parent)

    def sync_directory(self, path: Path) -> None:
        self._change()
        inode = path.stat().st_ino
        self._unsynced = [each for each in self._unsynced if each[0] != inode]
