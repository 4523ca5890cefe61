"""Applies several renames, writes and removals in a data directory as one crash-safe step.

The list of changes is synced to a file first. Each change can safely be repeated, so after a crash the next process
that opens the directory carries out the whole list again. This module must not depend on what the files contain.
"""

import json
import zlib
from pathlib import Path

from kingbus.base.files import folder_exists, path_exists
from kingbus.cluster.storage.errors import CorruptRecordError
from kingbus.cluster.storage.files import (
    FileSystem,
    open_descriptor,
    remove_tree,
    write_all_buffers,
    write_and_sync_new_file,
)
from kingbus.cluster.storage.layout import PENDING_FILE_OPERATIONS_FILE


class AtomicFileChanges:
    """Collects changes to files under the directory `root`, which `apply_changes` then carries out so that a crash
    cannot leave them half done. Renames run first, then writes, then removals.
    """

    def __init__(self, root: Path) -> None:
        self._root = root
        self._moves: list[tuple[str, str]] = []
        self._writes: list[tuple[str, int, str, bool]] = []
        self._removals: list[str] = []

    def add_rename(self, source: Path, target: Path) -> None:
        """Add a rename of `source` to `target`, replacing any existing target, to the changes that `apply_changes`
        carries out. The content of `source` must already be synced.
        """
        self._moves.append((self._format_relative_path(source), self._format_relative_path(target)))

    def write(self, path: Path, offset: int, data: bytes, *, is_end: bool = False) -> None:
        """Add a write of `data` at `offset` in the file `path` to the changes that `apply_changes` carries out. With
        `is_end`, the file is truncated after the data.
        """
        self._writes.append((self._format_relative_path(path), offset, data.hex(), is_end))

    def remove(self, path: Path) -> None:
        """Add the removal of a file or directory to the changes that `apply_changes` carries out."""
        self._removals.append(self._format_relative_path(path))

    def _format_relative_path(self, path: Path) -> str:
        return str(path.relative_to(self._root))

    def apply_changes(self, files: FileSystem) -> None:
        """Carry out the collected renames, writes and removals, after first syncing their list to a file so that a
        restart can finish them. This call blocks, and raises OSError.
        """
        root = self._root
        _sync_parent_directories(files, [root / source for source, _ in self._moves])
        changes = json.dumps([self._moves, self._writes, self._removals])
        write_and_sync_new_file(files, root / f"{PENDING_FILE_OPERATIONS_FILE}.new", zlib.compress(changes.encode()))
        files.rename(root / f"{PENDING_FILE_OPERATIONS_FILE}.new", root / PENDING_FILE_OPERATIONS_FILE)
        finish_atomic_file_changes(files, root)


def finish_atomic_file_changes(files: FileSystem, root: Path) -> None:
    """Carry out the renames, writes and removals that `AtomicFileChanges` has recorded in the data directory `root`, if
    any are pending. This also completes changes that a crash interrupted.

    Raises OSError or CorruptRecordError.
    """
    listing = root / PENDING_FILE_OPERATIONS_FILE
    try:
        moves, writes, removals = json.loads(zlib.decompress(listing.read_bytes()))
    except FileNotFoundError:
        return
    except (zlib.error, ValueError) as error:
        raise CorruptRecordError(listing, 0, str(error)) from None
    files.sync_directory(root)
    moves = [(root / source, (root / target).resolve()) for source, target in moves]
    for source, target in moves:
        if not (path_exists(source) or path_exists(target)):
            raise CorruptRecordError(listing, 0, f"it names {source}, which is missing")
    for source, target in moves:
        if folder_exists(source):
            remove_tree(files, target)
        if path_exists(source):
            files.rename(source, target)
    _sync_parent_directories(files, [target for _, target in moves] + [source for source, _ in moves])
    for name, offset, data, is_end in writes:
        with open_descriptor(files, root / name, write=True) as fd:
            end = write_all_buffers(files, fd, [bytes.fromhex(data)], offset)
            if is_end:
                files.truncate(fd, end)
            files.fsync(fd)
    for name in removals:
        remove_tree(files, root / name)
    _sync_parent_directories(files, [root / name for name in removals])
    files.unlink(listing)
    files.sync_directory(root)


def _sync_parent_directories(files: FileSystem, paths: list[Path]) -> None:
    for parent in dict.fromkeys(path.parent for path in paths):
        if path_exists(parent):
            files.sync_directory(parent)
