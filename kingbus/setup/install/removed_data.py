"""Sets a removed member's data aside, so that its machine can be added again.

The files stay inside the data directory, which may be a volume of its own.
"""

import itertools
import os
from pathlib import Path
from typing import Final

from kingbus.base.files import make_directory_durably, path_exists, sync_directory
from kingbus.cluster.storage.files import LocalFileSystem
from kingbus.cluster.storage.layout import FILES_CREATED_AS_MEMBER, IDENTITY_FILE, LOCK_FILE, NODE_REMOVED_MARKER_FILE

_EVIDENCE: Final = (IDENTITY_FILE, NODE_REMOVED_MARKER_FILE)
"""Moved last, so that a repetition finishes an interrupted move."""


def is_marked(data: Path) -> bool:
    return path_exists(data / NODE_REMOVED_MARKER_FILE)


def set_aside(data: Path) -> Path:
    """Return the folder that then has the member's files. Raises DirectoryInUseError or OSError."""
    names = [name for name in FILES_CREATED_AS_MEMBER if name not in _EVIDENCE] + list(_EVIDENCE)
    names = [name for name in names if path_exists(data / name)]
    folders = (data / f"removed-{number}" for number in itertools.count(1))
    aside = next(each for each in folders if not any(path_exists(each / name) for name in names))
    files, owner = LocalFileSystem(), data.stat()
    lock = files.lock(data / LOCK_FILE)
    try:
        make_directory_durably(aside, mode=0o700)
        for path in (aside, data / LOCK_FILE):
            os.chown(path, owner.st_uid, -1, follow_symlinks=False)
        for name in names:
            (data / name).rename(aside / name)
            sync_directory(aside)
            sync_directory(data)
    finally:
        files.unlock(lock)
    return aside
