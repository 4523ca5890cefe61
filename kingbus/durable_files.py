"""Writes small files and directories so that they survive a crash.

A file is replaced as a whole: after a crash at any moment, either the old or the new file is there.
This module must not depend on what a file contains.
"""

import os
from contextlib import suppress
from pathlib import Path


def replace_file(path: Path, data: bytes, *, mode: int) -> None:
    """Write a file durably. Raises OSError, and then the previous file is still there. Blocks."""
    temporary = path.with_name(f"{path.name}.new")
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


def make_directory(path: Path, *, mode: int = 0o750) -> None:
    """Create a directory and its parents durably, if they are missing. Raises OSError. Blocks.

    The parents are synced, because syncing a directory's content does not make its own name
    durable; see fsync(2).
    """
    missing = [each for each in (path, *path.parents) if not each.exists()]
    path.mkdir(mode=mode, parents=True, exist_ok=True)
    for each in missing:
        sync_directory(each.parent)


def open_with_mode_0640(path: str, flags: int) -> int:
    """Open a file so that a new file gets mode 0640, like a server's binary logs.

    Pass this function to `open` as its `opener`.
    """
    return os.open(path, flags, 0o640)


def sync_directory(path: Path) -> None:
    """Make the names in a directory durable. Raises OSError. Blocks."""
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)
