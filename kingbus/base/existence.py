"""Ask whether a file is there, and raise OSError if that is unknown.

`Path.exists`, `Path.is_dir` and `Path.is_file` answer False after any error. A failing disk, a stale mount or a closed
folder would then pass for an empty archive, or for a data directory without its marker files.
"""

import errno
import stat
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
