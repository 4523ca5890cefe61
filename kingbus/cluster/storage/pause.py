"""Lets a command borrow the data directory of a running node, whose container would end with its process.

The command asks by holding a lock on the file FORMAT, so the request ends with the command, however that ends. A node
without a leader then closes its directory, and opens it again once the lock is gone. Everything here blocks.
"""

import fcntl
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from kingbus.cluster.storage.directory import DataDirectory
from kingbus.cluster.storage.errors import DirectoryInUseError, StorageError
from kingbus.cluster.storage.layout import FORMAT_VERSION_FILE

PAUSE_WAIT_SECONDS_MAX: Final = 30.0
_RETRY_SECONDS: Final = 0.1


def is_pause_requested(path: Path) -> bool:
    """Return whether a command wants the data directory at `path`, or has it."""
    try:
        with (path / FORMAT_VERSION_FILE).open("rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False


@contextmanager
def pause_node(path: Path, *, seconds: float = PAUSE_WAIT_SECONDS_MAX) -> Iterator[None]:
    """Keep the node at `path`, if one runs, out of its directory. Raises DirectoryInUseError or StorageError."""
    try:
        file = (path / FORMAT_VERSION_FILE).open("r+b")
    except FileNotFoundError:
        raise StorageError(f"{path} is not a data directory of kingbus") from None
    except OSError as error:
        raise StorageError(f"cannot use the data directory {path}: {error}") from error
    with file:
        deadline = time.monotonic() + seconds
        if not _retry(lambda: fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB), deadline):
            raise DirectoryInUseError(f"another command has paused the node of {path}", hint="let that command end")
        if not _retry(lambda: DataDirectory.open_existing(path).close(), deadline):
            raise DirectoryInUseError(
                f"nothing was changed: the node of {path} has not paused within {seconds:g} s",
                hint="a node pauses only while its cluster has no leader, so see `kingbus status`",
            )
        yield


def _retry(lock: Callable[[], None], deadline: float) -> bool:
    while True:
        try:
            lock()
        except BlockingIOError, DirectoryInUseError:
            if time.monotonic() >= deadline:
                return False
            time.sleep(_RETRY_SECONDS)
        else:
            return True
