"""Changes several files of a data directory in one crash-safe step.

The list of changes is made durable first. Each change can be repeated, and the next process that
opens the directory performs the list if it still exists. This module must not depend on what the
files contain.
"""

import json
import zlib
from pathlib import Path

from kingbus.storage.errors import CorruptRecordError
from kingbus.storage.files import (
    FileSystem,
    open_descriptor,
    remove_tree,
    write_all,
    write_and_sync_new_file,
)
from kingbus.storage.layout import PENDING_OPERATIONS_FILE


class AtomicFileChanges:
    """Collects file changes below `root` for one crash-safe step: first moves, then writes, then
    removals.
    """

    def __init__(self, root: Path) -> None:
        self._root = root
        self._moves: list[tuple[str, str]] = []
        self._writes: list[tuple[str, int, str, bool]] = []
        self._removals: list[str] = []

    def move(self, source: Path, target: Path) -> None:
        """Schedule renaming `source`, whose content must be durable, over `target`."""
        self._moves.append((self._name(source), self._name(target)))

    def write(self, path: Path, offset: int, data: bytes, *, is_end: bool = False) -> None:
        """Schedule overwriting part of a file. With `is_end`, the file is truncated after the
        data.
        """
        self._writes.append((self._name(path), offset, data.hex(), is_end))

    def remove(self, path: Path) -> None:
        """Schedule removing a file or directory."""
        self._removals.append(self._name(path))

    def _name(self, path: Path) -> str:
        return str(path.relative_to(self._root))

    def apply_changes(self, files: FileSystem) -> None:
        """Make all changes durably. Raises OSError. Blocks."""
        root = self._root
        _sync_parents(files, [root / source for source, _ in self._moves])
        changes = json.dumps([self._moves, self._writes, self._removals])
        write_and_sync_new_file(
            files, root / f"{PENDING_OPERATIONS_FILE}.new", zlib.compress(changes.encode())
        )
        files.rename(root / f"{PENDING_OPERATIONS_FILE}.new", root / PENDING_OPERATIONS_FILE)
        finish_atomic_file_changes(files, root)


def finish_atomic_file_changes(files: FileSystem, root: Path) -> None:
    """Carry out the renames, writes and removals that `AtomicFileChanges` has recorded in the data
    directory `root`, if any are pending. This also completes changes that a crash interrupted.

    Raises OSError or CorruptRecordError.
    """
    listing = root / PENDING_OPERATIONS_FILE
    try:
        moves, writes, removals = json.loads(zlib.decompress(listing.read_bytes()))
    except FileNotFoundError:
        return
    except (zlib.error, ValueError) as error:
        raise CorruptRecordError(listing, 0, str(error)) from None
    files.sync_directory(root)
    moves = [(root / source, (root / target).resolve()) for source, target in moves]
    for source, target in moves:
        if not (source.exists() or target.exists()):
            raise CorruptRecordError(listing, 0, f"it names {source}, which is missing")
    for source, target in moves:
        if source.is_dir():
            remove_tree(files, target)
        if source.exists():
            files.rename(source, target)
    _sync_parents(files, [target for _, target in moves] + [source for source, _ in moves])
    for name, offset, data, is_end in writes:
        with open_descriptor(files, root / name, write=True) as fd:
            end = write_all(files, fd, [bytes.fromhex(data)], offset)
            if is_end:
                files.truncate(fd, end)
            files.fsync(fd)
    for name in removals:
        remove_tree(files, root / name)
    _sync_parents(files, [root / name for name in removals])
    files.unlink(listing)
    files.sync_directory(root)


def _sync_parents(files: FileSystem, paths: list[Path]) -> None:
    for parent in dict.fromkeys(path.parent for path in paths):
        if parent.exists():
            files.sync_directory(parent)
