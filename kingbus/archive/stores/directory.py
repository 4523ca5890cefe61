"""Stores an archive in a directory, such as a mounted disk or a network file system.

An object's key is its relative path, so the binlog files appear under their own names. Each object is written to a
`.partial` file, which is synced and renamed when it is complete.
"""

import errno
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO

from kingbus.archive.errors import ArchiveObjectConflictError, ArchiveStorageError
from kingbus.archive.files.archived_file import CATALOGUE_OBJECT_KEY_PREFIX
from kingbus.archive.files.pieces import PARTIAL_UPLOADS_KEY_PREFIX
from kingbus.base.files import folder_exists, make_directory_durably, open_with_mode_0640, path_exists, sync_directory
from kingbus.base.texts import quote_shell_word

_PARTIAL_FILE_SUFFIX = ".partial"
_NO_HARD_LINK_ERRNOS = frozenset({errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS, errno.EMLINK})
"""The error numbers with which a file system reports that it cannot create a hard link."""
_DATA_FOLDERS = (CATALOGUE_OBJECT_KEY_PREFIX, PARTIAL_UPLOADS_KEY_PREFIX)
"""An archive that has ever held binlog data has one of these."""


class DirectoryStore:
    """A `store.Store` that keeps each object as a file below a directory."""

    def __init__(self, path: Path, *, owner: str, is_written: bool = False) -> None:
        """Set up an archive in the directory `path`. `owner` is added to the names of temporary `.partial` files, so
        that two nodes never write to the same temporary file. `is_written` says that the archive has held binlog data,
        so that a directory without any is taken for a missing mount.
        """
        self._is_written = is_written
        self._path = path
        self._suffix = f".{owner}{_PARTIAL_FILE_SUFFIX}"
        self._seen: set[str] = set()
        """The subfolders of the archive that have been seen to exist. kingbus never removes one, so if one disappears,
        the archive's disk is assumed to be unmounted.
        """

    @property
    def display_location(self) -> str:
        return str(self._path)

    def size(self, key: str) -> int | None:
        try:
            return self._path_for_key(key).stat().st_size
        except FileNotFoundError:
            # Check that the disk is mounted, because otherwise all objects would count as deleted.
            self._require_mounted()
            return None
        except OSError as error:
            raise _store_error(self._path_for_key(key), error) from error

    def get(self, key: str, start: int, size_max: int) -> bytes:
        path = self._path_for_key(key)
        with _translate_os_errors(path), path.open("rb") as opened:
            opened.seek(start)
            data = opened.read(size_max)
            expected = min(size_max, max(0, os.fstat(opened.fileno()).st_size - start))
        if len(data) < expected:
            raise ArchiveStorageError(f"{path}: reading ended after {len(data)} of {expected} bytes")
        return data

    def put(self, key: str, data: bytes) -> None:
        upload = self.start_upload(key)
        upload.put(data)
        upload.finish()

    def start_upload(self, key: str) -> DirectoryUpload:
        path = self._path_for_key(key)
        with _translate_os_errors(path):
            self._require_mounted()
            # Make the folder group-writable, because nodes that share the archive directory may run as different OS
            # users.
            make_directory_durably(path.parent, mode=0o770)
            self._is_written |= key.startswith(_DATA_FOLDERS)
            return DirectoryUpload(path, path.with_name(path.name + self._suffix))

    def names(self, prefix: str, after: str = "") -> list[str]:
        folder = self._path_for_key(prefix)
        with _translate_os_errors(folder):
            self._require_mounted()
            # NFS remembers for a minute that a folder was absent, unless its parent is listed.
            if not (folder_exists(folder) or (folder in self._path.iterdir() and folder_exists(folder))):
                return []
            self._seen.add(prefix)
            found = (prefix + each.name for each in folder.iterdir() if each.suffix != _PARTIAL_FILE_SUFFIX)
            return sorted(key for key in found if key > after)

    def delete(self, key: str) -> None:
        with _translate_os_errors(self._path_for_key(key)):
            self._path_for_key(key).unlink(missing_ok=True)

    def abort_stale_uploads(self, prefix: str, older_than_seconds: float) -> int:
        folder, oldest = self._path_for_key(prefix), time.time() - older_than_seconds
        dropped = 0
        with _translate_os_errors(folder):
            if not folder_exists(folder):
                return 0
            for each in folder.iterdir():
                if each.suffix == _PARTIAL_FILE_SUFFIX and each.stat().st_mtime < oldest:
                    each.unlink()
                    dropped += 1
        return dropped

    def _require_mounted(self) -> None:
        """Raise ArchiveStorageError if the archive's directory or a known folder in it has disappeared.

        They are not created again: if the archive's disk is not mounted, that would write to the underlying disk.
        """
        if not folder_exists(self._path):
            raise ArchiveStorageError(f"{self._path} does not exist")
        if self._is_written and not any(folder_exists(self._path_for_key(each)) for each in _DATA_FOLDERS):
            folder = quote_shell_word(str(self._path_for_key(CATALOGUE_OBJECT_KEY_PREFIX)))
            raise ArchiveStorageError(
                f"{self._path} is empty, although the archive has been written",
                hint="Mount the archive's disk. If the archive is lost for good, begin a new one: run "
                f"`mkdir -m 770 {folder}` as the node's user, and restart the members.",
            )
        # Iterate over a copy, because other threads add to the set.
        for prefix in tuple(self._seen):
            if not folder_exists(self._path_for_key(prefix)):
                raise ArchiveStorageError(
                    f"{self._path_for_key(prefix)} is no longer there",
                    hint="Check that the archive's disk is mounted; if the directory was "
                    "deleted on purpose, create it again.",
                )

    def _path_for_key(self, key: str) -> Path:
        return self._path / key


class DirectoryUpload:
    """A `store.Upload` that writes to a `.partial` file, and reuses the bytes that an earlier attempt left there."""

    def __init__(self, path: Path, partial: Path) -> None:
        self._path = path
        self._partial = partial
        self._at = 0
        self._present = self._partial.stat().st_size if path_exists(self._partial) else 0

    def put(self, data: bytes) -> bool:
        end = self._at + len(data)
        with _translate_os_errors(self._partial):
            mode = "r+b" if self._present else "w+b"
            with open(self._partial, mode, opener=open_with_mode_0640) as opened:
                is_there = self._partial_file_already_contains(opened, data)
                # When resuming an upload, always rewrite the last part that the `.partial` file already has. Earlier
                # parts were fsynced, but after a failed fsync the last part may exist only in the page cache, although
                # the kernel considers it written.
                if not is_there or self._present == end:
                    opened.truncate(self._at)
                    opened.seek(self._at)
                    opened.write(data)
                    opened.flush()
                    os.fsync(opened.fileno())
        self._at = end
        self._present = max(self._present, end) if is_there else end
        return not is_there

    def _partial_file_already_contains(self, opened: IO[bytes], data: bytes) -> bool:
        if self._present < self._at + len(data):
            return False
        opened.seek(self._at)
        return opened.read(len(data)) == data

    def finish(self) -> None:
        try:
            with self._partial.open("r+b") as opened:
                opened.truncate(self._at)
                os.fsync(opened.fileno())
            self._rename_to_final_name()
            sync_directory(self._path.parent)
        except FileExistsError:
            self._partial.unlink(missing_ok=True)
            raise ArchiveObjectConflictError(f"{self._path} exists already") from None
        except OSError as error:
            raise _store_error(self._path, error) from error

    def _rename_to_final_name(self) -> None:
        """Give the `.partial` file its final name. Raises FileExistsError if that name is taken."""
        try:
            os.link(self._partial, self._path)
        except OSError as error:
            if error.errno not in _NO_HARD_LINK_ERRNOS:
                raise
            if path_exists(self._path):
                raise FileExistsError from None
            self._partial.rename(self._path)
        else:
            self._partial.unlink()


@contextmanager
def _translate_os_errors(path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise _store_error(path, error) from error


def _store_error(path: Path, error: OSError) -> ArchiveStorageError:
    return ArchiveStorageError(f"{path}: {error.strerror or error}")
