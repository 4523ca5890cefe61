"""The errors of a data directory, with one class for each remedy that an operator has."""

from pathlib import Path

from kingbus.errors import REPLACE_MEMBER_ADVICE, KingbusError

__all__ = [
    "CorruptRecordError",
    "DamagedDatabaseError",
    "DirectoryInUseError",
    "DiskFullError",
    "FatalStorageError",
    "MissingEncryptionKeyError",
    "NewerFormatError",
    "NotEnoughSpaceError",
    "StorageError",
    "WrongIdentityError",
]


class StorageError(KingbusError):
    """The base class of the errors of the data directory."""


class CorruptRecordError(StorageError):
    """Data on disk is damaged: it no longer matches what was durably written.

    `path` and `offset` locate the damage. Nothing after that offset is served.
    """

    hint = (
        "check the disk. A running node repairs its log from the other members; for one that does "
        "not start, run `kingbus storage repair --data-dir DIR --from ADMIN_URL`. If that fails, "
        f"{REPLACE_MEMBER_ADVICE}"
    )
    repair_wait_seconds = 0.0
    """How long a reader should keep retrying the read, because the node is repairing its log."""

    def __init__(self, path: Path, offset: int, what: str) -> None:
        super().__init__(f"{path}: corrupt at byte {offset}: {what}")
        self.path = path
        self.offset = offset
        self.what = what


class DamagedDatabaseError(StorageError):
    """The database is damaged. The log, from which it can be rebuilt, may be intact."""

    hint = f"check the disk; then {REPLACE_MEMBER_ADVICE}"

    def __init__(self, path: Path, what: str) -> None:
        super().__init__(f"the database {path} is damaged: {' '.join(what.split())}")
        self.path = path


class FatalStorageError(StorageError):
    """A write or a sync failed, so the content of the disk is unknown and this process must end.

    A failed sync is never repeated: the kernel may have dropped the dirty pages, and a second sync
    would succeed without them.
    """

    hint = "check the disk and its free space, then start this member again"


class NotEnoughSpaceError(StorageError):
    """Raised at startup if there is too little disk space to run a node, for example not enough for
    two Raft log segment files.
    """

    hint = "free some space, use another data-dir, or make segment-size smaller"


class DiskFullError(StorageError):
    """The file system is full. Nothing was changed, and the operation may be retried later."""

    hint = "free some space; this member then continues by itself"


class DirectoryInUseError(StorageError):
    """Another process has the directory open."""

    hint = "stop that process first, or use another data-dir"


class MissingEncryptionKeyError(StorageError):
    """A part of the log cannot be read, because it is encrypted with a key that this node lacks."""

    hint = (
        "name the file with that key in cluster-key-file; if "
        f"that file is lost, {REPLACE_MEMBER_ADVICE}"
    )


class NewerFormatError(StorageError):
    """The directory was written by a newer version of the program."""

    hint = "run the version that wrote it, or a later one"


class WrongIdentityError(StorageError):
    """The directory belongs to another member or another cluster."""

    hint = "give the data-dir of this member, or the name that the directory has"
