"""Describes the disk under a directory, because the cost of a sync depends on its kind."""

import os
import subprocess
from pathlib import Path

_JOURNALS = {
    "xfs": "with a journal",
    "btrfs": "which copies on write",
    "zfs": "which copies on write",
    "tmpfs": "in memory",
    "ramfs": "in memory",
}
_UNKNOWN_JOURNAL = "with or without a journal (unknown)"


def describe(directory: Path) -> str:
    """Name the directory's file system, say whether it has a journal, and describe the device."""
    words = ["findmnt", "--noheadings", "--output=FSTYPE", "--target", str(directory)]
    # Of several mounts at one path, the last hides the others.
    file_system = subprocess.check_output(words, text=True, timeout=60).split()[-1]
    number = directory.stat().st_dev
    device = Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}").resolve()
    journal = _JOURNALS.get(file_system, _UNKNOWN_JOURNAL)
    # The driver of ext4 also serves ext2 and ext3.
    if journal_task := _read(Path("/sys/fs/ext4", device.name, "journal_task")):
        journal = "without a journal" if journal_task == "<none>" else "with a journal"
    disk = device.parent if (device / "partition").exists() else device
    cache = _read(disk / "queue/write_cache")
    return f"{file_system} {journal}" + (f", on {device.name} (cache: {cache})" if cache else "")


def _read(file: Path) -> str:
    try:
        return file.read_text().strip()
    except OSError:
        return ""
