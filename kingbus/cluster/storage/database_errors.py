"""Translates RocksDB's errors into kingbus errors that tell an operator what to do.

The Python binding raises plain exceptions, so errors are recognized by their text. That text has RocksDB's status code
("Corruption", "IO error", "Invalid argument"), the affected file or operation, and for an IO error the operating
system's message.
"""

from pathlib import Path
from typing import Final

from kingbus.cluster.storage.errors import (
    DamagedDatabaseError,
    DirectoryInUseError,
    FatalStorageError,
    NewerDataFormatError,
    NotEnoughSpaceError,
    StorageError,
)

_DISK_FULL_MESSAGES: Final = ("no space left on device", "disk quota exceeded")
_LOCKED_BY_THIS_PROCESS_MESSAGE: Final = "lock hold by current process"
_LOCK_FILE_MESSAGE: Final = "while lock file"
_LOCKED_BY_OTHER_PROCESS_MESSAGE: Final = "resource temporarily unavailable"
_PERMISSION_MESSAGES: Final = ("permission denied", "operation not permitted", "read-only file system")
_NEWER_VERSION_MESSAGE: Final = "newer version of rocksdb"
_CORRUPTION_PREFIX: Final = "corruption:"
_MISSING_FILE_MESSAGE: Final = "no such file or directory"
_TOO_MANY_FILES_MESSAGE: Final = "too many open files"


def is_disk_full_error(error: Exception) -> bool:
    """Return whether a RocksDB error says that the disk is full or a quota is exceeded."""
    return any(words in str(error).lower() for words in _DISK_FULL_MESSAGES)


def translate_open_error(path: Path, error: Exception) -> StorageError:
    """Translate RocksDB's error from opening the database into the StorageError to raise."""
    text = str(error).lower()
    if is_disk_full_error(error):
        return NotEnoughSpaceError(
            f"the disk is full: the database {path} cannot be opened: {error}",
            hint="free some space on that disk; a few MiB are enough for the node to serve "
            "the binlog that it already has",
        )
    if _LOCKED_BY_THIS_PROCESS_MESSAGE in text or (
        _LOCK_FILE_MESSAGE in text and _LOCKED_BY_OTHER_PROCESS_MESSAGE in text
    ):
        return DirectoryInUseError(f"the database {path} is in use: {error}")
    found = _translate_error_by_message(path, error)
    return found or StorageError(f"cannot open the database {path}: {error}")


def translate_operation_error(path: Path, operation: str, error: Exception) -> StorageError:
    """Translate an exception from an `operation` (such as "writing") on the open RocksDB database into a StorageError
    with advice for the operator. An unrecognized error becomes FatalStorageError, which ends the process.
    """
    return _translate_error_by_message(path, error) or FatalStorageError(f"{operation} the database {path}: {error}")


def _translate_error_by_message(path: Path, error: Exception) -> StorageError | None:
    text = str(error).lower()
    if any(words in text for words in _PERMISSION_MESSAGES):
        return StorageError(
            f"no permission to use the database {path}: {error}",
            hint="the user that runs this node must own the data directory and everything in it",
        )
    if _TOO_MANY_FILES_MESSAGE in text:
        return StorageError(
            f"the database {path} cannot be used: {error}",
            hint="raise the limit of open files (ulimit -n, LimitNOFILE)",
        )
    if _NEWER_VERSION_MESSAGE in text:
        return NewerDataFormatError(f"the database {path} was written by a later version: {error}")
    if text.startswith(_CORRUPTION_PREFIX) or _MISSING_FILE_MESSAGE in text:
        return DamagedDatabaseError(path, str(error))
    return None
