"""System calls work on a Python whose `os` lacks them."""

import errno
import os
import re
from pathlib import Path

import kingbus
from kingbus.base.syscalls import create_memory_file, read_from_page_cache


def outcome(descriptor: int, offset: int) -> bytes | int | None:
    buffer = memoryview(bytearray(8))[:4]
    try:
        return bytes(buffer[: read_from_page_cache(descriptor, buffer, offset)])
    except OSError as error:
        return error.errno


def test_cached_read_returns_the_files_data_or_the_error() -> None:
    with Path(__file__).open("rb") as file:
        data = file.read()
        for offset in (0, 3, len(data) - 1, 1 << 33):
            assert outcome(file.fileno(), offset) in {data[offset : offset + 4], errno.EOPNOTSUPP}
    assert outcome(-1, 0) == errno.EBADF


def test_memory_file_descriptor_is_not_inheritable() -> None:
    with os.fdopen(create_memory_file("test"), "wb") as file:
        assert not os.get_inheritable(file.fileno())


def test_no_module_uses_platform_specific_os_functions() -> None:
    optional = re.compile(r"\bos\.(RWF_|MFD_|memfd_|pidfd_|copy_file_range|getrandom|statx)")
    modules = Path(kingbus.__file__).parent.rglob("*.py")
    assert [each.name for each in modules if optional.search(each.read_text())] == []
