"""Changes several files of a site's folder as one, and lets one command at a time use the folder.

The new files are written into a subfolder, whose renaming decides the change. If a command is killed while it moves
them out of there, the next command moves the rest. An empty file stands for one that is to be deleted.
"""

import fcntl
import os
import shutil
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from kingbus.base.files import folder_exists, path_exists, replace_file_atomically, sync_directory
from kingbus.setup.folder.bundle import BYTES_MAX
from kingbus.setup.folder.site import SetupError

_UNFINISHED: Final = ".unfinished"
_DECIDED: Final = ".decided"


@contextmanager
def using(folder: Path) -> Iterator[None]:
    """Lock the folder if it exists, and finish an interrupted change. Raises SetupError."""
    try:
        descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    except OSError:
        descriptor = None  # Whoever reads the folder says what is wrong.
    try:
        if descriptor is not None:
            _lock(descriptor, folder)
            with _explained(folder):
                _move_decided(folder)
        yield
    finally:
        if descriptor is not None:
            os.close(descriptor)


def read(folder: Path, name: str) -> bytes:
    """Read a file, which is empty if it is missing. Raises SetupError."""
    try:
        with (folder / name).open("rb") as file:
            return file.read(BYTES_MAX + 1)
    except FileNotFoundError:
        return b""
    except OSError as error:
        raise SetupError(f"cannot read {folder / name}: {error.strerror}") from None


def missing_gitignore(folder: Path) -> dict[str, bytes]:
    """Return the file that keeps the folder's secrets out of Git, unless the folder has one."""
    return {} if os.path.lexists(folder / ".gitignore") else {".gitignore": b"*\n"}


def write(folder: Path, files: Mapping[str, bytes]) -> None:
    """Write these files, and delete the empty ones. Raises SetupError."""
    if not files:
        return
    staged, is_new = folder / _UNFINISHED, not path_exists(folder)
    with _explained(folder):
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        shutil.rmtree(staged, ignore_errors=True)
        try:
            staged.mkdir(mode=0o700)
            for name, data in files.items():
                # A copy keeps its mode, and a server silently skips a file that it cannot read.
                is_public = name.endswith((".cnf", ".cfg", ".pem"))
                replace_file_atomically(staged / name, data, mode=0o644 if is_public else 0o600)
            staged.replace(folder / _DECIDED)
        except BaseException:
            shutil.rmtree(staged, ignore_errors=True)
            if is_new:
                with suppress(OSError):
                    folder.rmdir()
            raise
        _move_decided(folder)


def _lock(descriptor: int, folder: Path) -> None:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise SetupError(f"another command is using {folder}", hint="wait until it has ended") from None
    except OSError:
        return  # NFS cannot lock a directory.


def _move_decided(folder: Path) -> None:
    decided = folder / _DECIDED
    if not folder_exists(decided):
        return
    sync_directory(folder)
    for file in sorted(decided.iterdir()):
        if file.stat().st_size:
            file.replace(folder / file.name)
        else:
            (folder / file.name).unlink(missing_ok=True)
            file.unlink()
    sync_directory(folder)
    decided.rmdir()


@contextmanager
def _explained(folder: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise SetupError(f"cannot write {folder}: {error.strerror}") from None
