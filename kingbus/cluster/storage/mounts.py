"""Finds out from /proc/self/mountinfo whether a directory's file system overwrites data in place, as ext4 and XFS do.
On such file systems, pre-filling the Raft log with zeros makes syncs faster.
"""

import os
from pathlib import Path
from typing import Final

_MOUNTINFO_PATH: Final = Path("/proc/self/mountinfo")
_IN_PLACE_OVERWRITE_FILE_SYSTEMS: Final = frozenset({b"ext4", b"xfs"})


def overwrites_in_place(directory: Path) -> bool:
    """Return whether `directory` is on a file system that overwrites file data in place without journaling the data:
    XFS, or ext4 without `data=journal`. Returns False if the mount table cannot be read.
    """
    try:
        return device_overwrites_in_place(_MOUNTINFO_PATH.read_bytes(), directory.stat().st_dev)
    except OSError:
        return False


def device_overwrites_in_place(mount_table: bytes, device: int) -> bool:
    """Return whether `mount_table`, the content of /proc/self/mountinfo, lists `device` as XFS, or as ext4 without
    `data=journal`.

    Any other file system gives False: btrfs, ZFS and bcachefs put each write into new blocks, tmpfs has no blocks, and
    the disk behind a network file system is unknown.
    """
    number = b"%d:%d" % (os.major(device), os.minor(device))
    for line in mount_table.split(b"\n"):
        mount, _, file_system = line.partition(b" - ")
        if mount.split(b" ")[2:3] == [number]:
            # In a line of /proc/self/mountinfo, the fields after " - " are the file system type, the source device and
            # the mount options.
            fields = file_system.split(b" ")
            return fields[0] in _IN_PLACE_OVERWRITE_FILE_SYSTEMS and b"data=journal" not in fields[-1].split(b",")
    return False
