"""Decides whether the permissions of a file with a key or with stored logins are strict enough.

Normally only the owner may have access. Containers need two exceptions for the file's group, and there is no exception
for all other users:

* A file of root may be readable by its group, because that is how a secret is handed to a process
  that does not run as root.
* Kubernetes gives every file of a volume to the pod's `fsGroup`, and lets that group read and
  write. It may do so at every start of the pod, so `chmod` does not help for long. It also gives
  the directories to that group and sets their setgid bit, by which such a volume is recognized.
"""

import os
import stat
from collections.abc import Collection
from pathlib import Path

from kingbus.base.texts import quote_shell_word

_ROOT = 0


def is_private_file(path: Path) -> bool:
    """Return whether a file is private enough for this process to use it. Raises OSError."""
    file = path.stat()
    return has_private_permissions(
        mode=file.st_mode,
        owner=file.st_uid,
        reader=os.geteuid(),
        is_in_pod_volume=is_in_pod_volume(
            group=file.st_gid,
            directory=path.resolve().parent.stat(),
            reader=os.geteuid(),
            reader_groups={os.getegid(), *os.getgroups()},
        ),
    )


def has_private_permissions(*, mode: int, owner: int, reader: int, is_in_pod_volume: bool = False) -> bool:
    """Return whether a file with this mode and owner is private enough for the user `reader`."""
    allowed = 0
    if is_in_pod_volume:
        allowed = stat.S_IRGRP | stat.S_IWGRP
    elif owner == _ROOT and reader != _ROOT:
        allowed = stat.S_IRGRP
    return not mode & (stat.S_IRWXG | stat.S_IRWXO) & ~allowed


def is_in_pod_volume(*, group: int, directory: os.stat_result, reader: int, reader_groups: Collection[int]) -> bool:
    """Return whether a file of `group` in `directory` looks as Kubernetes' `fsGroup` leaves it.

    Every process of the pod is a member of that group. Root need not be one, so that an administrator can examine the
    volume from elsewhere.
    """
    is_group_directory = bool(directory.st_mode & stat.S_ISGID) and directory.st_gid == group
    return is_group_directory and (reader == _ROOT or group in reader_groups)


def make_private_hint(path: Path) -> str:
    """Return the advice on how to make a file private."""
    # Kubernetes mounts a Secret read-only, as links into a directory whose name begins with "..".
    if path.resolve().parent.name.startswith(".."):
        return "set `defaultMode: 0440` for the Secret's volume, and `fsGroup` for the pod"
    return f"chmod 600 {quote_shell_word(path)}"
