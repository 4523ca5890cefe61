"""A file system on a loop device, which can hang or lose power. Call `keep_mounts_private` first."""

import fcntl
import os
import struct
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Self

_SPARSE_BYTES = 100 << 30
_EXT4_IOC_SHUTDOWN = 0x8004587D
_WITHOUT_FLUSH = struct.pack("I", 2)
_FREEZE_UNTIL_EOF = "trap '' TERM PIPE; fsfreeze --freeze . || exit; echo frozen; read _; fsfreeze --unfreeze ."


class Volume:
    """A new ext4 in the file `image`, mounted at `path`."""

    def __init__(self, image: Path, path: Path) -> None:
        self._image = image
        self.path = path
        path.mkdir(parents=True)
        with image.open("xb") as file:
            file.truncate(_SPARSE_BYTES)
        small = "-N", "20000", "-J", "size=16", "-O", "^resize_inode", "-E", "lazy_itable_init"
        subprocess.run(["mkfs.ext4", "-q", *small, image], check=True)
        self._mount()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        subprocess.run(["umount", "--lazy", self.path], check=False)
        self._image.unlink()

    def sync(self) -> None:
        subprocess.run(["sync", "--file-system", self._mounted()], check=True)

    @contextmanager
    def hanging(self) -> Iterator[None]:
        """Block every write. Another process thaws the volume, so that this happens even if the caller is killed."""
        with subprocess.Popen(
            ["sh", "-c", _FREEZE_UNTIL_EOF],
            cwd=self._mounted(),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            start_new_session=True,
        ) as freezer:
            assert freezer.stdout is not None
            assert freezer.stdout.readline(), f"{self.path} cannot be frozen"
            yield

    def lose_unsynced(self) -> None:
        """Drop what has not reached the device, and recover from the journal. No file may be open."""
        descriptor = os.open(self._mounted(), os.O_RDONLY)
        try:
            fcntl.ioctl(descriptor, _EXT4_IOC_SHUTDOWN, _WITHOUT_FLUSH)
        finally:
            os.close(descriptor)
        subprocess.run(["umount", self.path], check=True)
        self._mount()

    def _mount(self) -> None:
        subprocess.run(["mount", "-o", "loop,noinit_itable", self._image, self.path], check=True)

    def _mounted(self) -> Path:
        assert self.path.is_mount(), f"{self.path} is not mounted, so a fault would hit the disk below it"
        return self.path
