"""Treat directories as the kubelet treats the volumes of a pod that has an `fsGroup`."""

import os
import stat
from collections.abc import Mapping
from pathlib import Path


def apply_fs_group(volume: Path, group: int, *, is_read_only: bool = False) -> None:
    """Give everything in a volume to `group`, and add the permissions that the kubelet adds."""
    added = 0o440 if is_read_only else 0o660
    for path in (volume, *volume.rglob("*")):
        os.lchown(path, -1, group)
        if not path.is_symlink():
            for_directory = stat.S_ISGID | 0o110 if path.is_dir() else 0
            path.chmod(stat.S_IMODE(path.stat().st_mode) | added | for_directory)


def write_secret_volume(volume: Path, files: Mapping[str, str], *, mode: int, group: int) -> None:
    """Create the volume of a Secret whose `defaultMode` is `mode`, with the kubelet's links."""
    version = volume / "..version"
    version.mkdir(parents=True)
    (volume / "..data").symlink_to(version.name)
    for name, text in files.items():
        (version / name).write_text(text)
        (version / name).chmod(mode)
        (volume / name).symlink_to(f"..data/{name}")
    apply_fs_group(volume, group, is_read_only=True)
