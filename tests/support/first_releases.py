"""Lets 0.1.0 and 0.2.0 run on a Python that was built against an old glibc, such as conda-forge's.

They use two system calls that its `os` lacks. Later releases have a module `syscalls` for them.
"""

import os
from pathlib import Path

_STAND_INS = """
import ctypes, errno, os

def preadv(descriptor, buffers, offset, flags=0, *, read=os.preadv):
    if flags:
        raise OSError(errno.EOPNOTSUPP, "as on a file system without this flag")
    return read(descriptor, buffers, offset)

os.RWF_NOWAIT, os.preadv = 8, preadv
os.MFD_CLOEXEC, os.memfd_create = 1, lambda name, flags: ctypes.CDLL(None).memfd_create(name.encode(), flags)
"""


def lend_system_calls(packages: Path) -> None:
    """Add stand-ins to the folder of the path that has the package `kingbus`, if that needs them."""
    if not hasattr(os, "RWF_NOWAIT") and not any(packages.glob("kingbus/**/syscalls.py")):
        (packages / "sitecustomize.py").write_text(_STAND_INS)
