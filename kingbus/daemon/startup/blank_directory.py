"""Looks at a data directory that belongs to no member, without creating, locking or changing it."""

import os
from contextlib import suppress
from pathlib import Path

import trio

from kingbus.base.files import folder_exists
from kingbus.base.threads import BlockingCallRunner
from kingbus.cluster.storage.layout import (
    IDENTITY_FILE,
    MEMBERS_AT_JOIN_FILE,
    NODE_REMOVED_MARKER_FILE,
    RAFT_LOG_DIRECTORY,
    RESTORE_IN_PROGRESS_MARKER_FILE,
)

POLL_SECONDS = 0.25
QUIET_SECONDS = 3.0
_SIGNS_OF_A_MEMBER = (
    IDENTITY_FILE,
    MEMBERS_AT_JOIN_FILE,
    NODE_REMOVED_MARKER_FILE,
    RAFT_LOG_DIRECTORY,
    RESTORE_IN_PROGRESS_MARKER_FILE,
)


def is_blank(path: Path) -> bool:
    """Return whether the node could begin a log at `path`, and nobody has. Blocks.

    A place that cannot be written is not blank, so that opening it reports the error at once.
    """
    nearest = next(each for each in (path, *path.absolute().parents) if os.access(each, os.F_OK))
    is_usable = folder_exists(nearest) and os.access(nearest, os.W_OK | os.X_OK)
    return is_usable and not any(os.access(path / name, os.F_OK) for name in _SIGNS_OF_A_MEMBER)


async def wait_until_filled(path: Path, runner: BlockingCallRunner) -> None:
    """Return when the directory is no longer blank, as after its volume was mounted."""
    while await runner(is_blank, path):  # noqa: ASYNC110  # a mount causes no event
        await trio.sleep(POLL_SECONDS)


async def wait_until_quiet(path: Path, runner: BlockingCallRunner) -> None:
    """Return when no restore is under way and no file has changed for a while. Half a copy must not be opened."""
    before = None
    while (now := await runner(_list_files, path)) != before or path / RESTORE_IN_PROGRESS_MARKER_FILE in now:
        before = now
        await trio.sleep(QUIET_SECONDS)


def _list_files(path: Path) -> dict[Path, int]:
    found = {}
    for folder, _, names in os.walk(path):
        for file in (Path(folder, name) for name in names):
            with suppress(OSError):
                found[file] = file.stat().st_ctime_ns
    return found
