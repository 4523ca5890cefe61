"""Asks whether a file is there, and writes small files and directories so that they survive a crash.

The questions raise OSError if the answer is unknown. `Path.exists`, `Path.is_dir` and `Path.is_file` answer False after
any error. A failing disk, a stale mount or a closed folder would then pass for an empty archive, or for a data
directory without its marker files.

A file is replaced as a whole: after a crash at any moment, either the old or the new file is there. This module must
not depend on what a file contains.
"""

import errno
import os
import stat
from contextlib import suppress
from pathlib import Path
from typing import Final

_NOTHING_THERE: Final = frozenset({errno.ENOENT, errno.ENOTDIR, errno.ELOOP})


def path_exists(path: Path) -> bool:
    return _read_mode(path) is not None


def folder_exists(path: Path) -> bool:
    return stat.S_ISDIR(_read_mode(path) or 0)


def regular_file_exists(path: Path) -> bool:
    return stat.S_ISREG(_read_mode(path) or 0)


def _read_mode(path: Path) -> int | None:
    """Return the mode of what the path leads to, or None if it leads to nothing."""
    try:
        return path.stat().st_mode
    except ValueError:  # No file can have this name.
        return None
    except OSError as error:
        if error.errno in _NOTHING_THERE:
            return None
        raise


def replace_file_atomically(path: Path, data: bytes, *, mode: int, temporary_suffix: str = "new") -> None:
    """Atomically replace the file at `path` with `data`, and fsync the file and its directory. Does blocking I/O.

    Raises OSError on failure. The file then has either its complete old content or its complete new content.
    Writers that may run at the same time need different values of `temporary_suffix`.
    """
    temporary = path.with_name(f"{path.name}.{temporary_suffix}")
    try:
        temporary.unlink(missing_ok=True)
        fd = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode)
        with os.fdopen(fd, "wb") as file:
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
        temporary.replace(path)
        sync_directory(path.parent)
    except OSError:
        with suppress(OSError):
            temporary.unlink(missing_ok=True)
        raise


def make_directory_durably(path: Path, *, mode: int = 0o750) -> None:
    """Create a directory and any missing parents so that they survive a crash. Does blocking I/O, and raises OSError on
    failure.

    The parent of each new directory is fsynced, because only that makes the new directory's name durable; see fsync(2).
    """
    missing = [each for each in (path, *path.parents) if not path_exists(each)]
    path.mkdir(mode=mode, parents=True, exist_ok=True)
    for each in missing:
        sync_directory(each.parent)


def open_with_mode_0640(path: str, flags: int) -> int:
    """Open a file so that a new file gets mode 0640, like a server's binary logs.

    Pass this function to `open` as its `opener`.
    """
    return os.open(path, flags, 0o640)


def sync_directory(path: Path) -> None:
    """Fsync a directory, so that files created, renamed or deleted in it stay that way after a crash. Does blocking
    I/O, and raises OSError on failure.
    """
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)
