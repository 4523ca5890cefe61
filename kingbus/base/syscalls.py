"""Provides memfd_create and preadv2 through ctypes, because the `os` module lacks them in a Python that was built
against an old glibc, such as conda-forge's. The C library of the running machine has them.
"""

import ctypes
import os
from typing import Final

_libc: Final = ctypes.CDLL(None, use_errno=True)
_MFD_CLOEXEC: Final = 1
_RWF_NOWAIT: Final = 8


class _Iovec(ctypes.Structure):
    _fields_ = (("base", ctypes.c_void_p), ("length", ctypes.c_size_t))


def create_memory_file(name: str) -> int:
    """Create a file that exists only in memory, and return its descriptor. Raises OSError."""
    return _raise_os_error_if_negative(_libc.memfd_create(name.encode(), _MFD_CLOEXEC))


def read_from_page_cache(descriptor: int, buffer: bytearray | memoryview, offset: int) -> int:
    """Read file data at `offset` into `buffer`, but only as much as is in the page cache, without waiting for the disk.
    Returns the number of bytes read.

    Raises OSError with EAGAIN if nothing is cached, and with EOPNOTSUPP if the file system does not support such reads.
    """
    room = (ctypes.c_char * len(buffer)).from_buffer(buffer)
    vector = ctypes.byref(_Iovec(ctypes.addressof(room), len(buffer)))
    return _raise_os_error_if_negative(_libc.preadv2(descriptor, vector, 1, ctypes.c_int64(offset), _RWF_NOWAIT))


def _raise_os_error_if_negative(result: int) -> int:
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return result
