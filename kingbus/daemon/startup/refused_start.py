"""Deletes the files that `kingbus join` has created in the data directory, if the cluster refuses the join.

Otherwise each failed attempt would leave an unused directory behind, including the large ballast file that reserves
disk space.
"""

import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from kingbus.base.files import folder_exists, path_exists
from kingbus.cluster.storage.layout import FILES_CREATED_BEFORE_JOINING


def prepare_directory_cleanup(path: Path) -> Callable[[], None]:
    """Return a cleanup function for a refused `kingbus join`, which deletes the files and directories that the attempt
    created under `path`.

    Call this before opening the data directory: it notes which files already exist, and the cleanup keeps those.
    """
    missing = [each for each in (path, *path.parents) if not path_exists(each)]
    made = [path / name for name in FILES_CREATED_BEFORE_JOINING if not path_exists(path / name)]

    def clean_up() -> None:
        for each in made:
            if folder_exists(each):
                shutil.rmtree(each, ignore_errors=True)
            else:
                each.unlink(missing_ok=True)
        with suppress(OSError):  # Keep a directory that is not empty, for which `rmdir` fails.
            for directory in missing:
                directory.rmdir()

    return clean_up
