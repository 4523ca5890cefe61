"""Defines the errors that concern a node's data directory. Each class has its own hint that tells the operator what to
do.
"""

from pathlib import Path

from kingbus.base.errors import REPLACE_MEMBER_ADVICE, KingbusError


class StorageError(KingbusError):
    """The base class of all errors in reading or writing a node's data directory, including the Raft log and the
    RocksDB database.
    """


class CorruptRecordError(StorageError):
    """Raised if a file in the data directory is corrupt: its content no longer matches what was written and synced.

    `path` and `offset` locate the damage. No data after that offset is served.
    """

    hint = (
        "check the disk. A running node repairs its log from the other members; for one that does not start, run "
        f"`kingbus storage repair --data-dir DIR --from ADMIN_URL`. If that fails, {REPLACE_MEMBER_ADVICE}"
    )
    repair_wait_seconds = 0.0
    """How many seconds the caller should keep retrying the failed read, because the node is repairing the corrupt Raft
    log file from another node; 0 if no repair is under way.
    """

    def __init__(self, path: Path, offset: int, what: str) -> None:
        super().__init__(f"{path}: corrupt at byte {offset}: {what}")
        self.path = path
        self.offset = offset
        self.what = what


class DamagedDatabaseError(StorageError):
    """Raised if the node's RocksDB database is corrupt. The Raft log, from which the database can be rebuilt, may still
    be intact.
    """

    hint = f"check the disk; then {REPLACE_MEMBER_ADVICE}"

    def __init__(self, path: Path, what: str) -> None:
        super().__init__(f"the database {path} is damaged: {' '.join(what.split())}")
        self.path = path


class FatalStorageError(StorageError):
    """A write or a sync failed, so the content of the disk is unknown and this process must end.

    A failed sync is never repeated: the kernel may have dropped the dirty pages, and a second sync would succeed
    without them.
    """

    hint = "check the disk and its free space, then start this member again"


class NotEnoughSpaceError(StorageError):
    """Raised at startup if there is too little disk space to run a node, for example not enough for two Raft log
    segment files.
    """

    hint = "free some space, use another data-dir, or make segment-size smaller"


class DiskFullError(StorageError):
    """The file system is full. Nothing was changed, and the operation may be retried later."""

    hint = "free some space; this member then continues by itself"


class DirectoryInUseError(StorageError):
    """Raised if another process has locked the node's data directory, Raft log or database."""

    hint = "stop that process first, or use another data-dir"


class MissingEncryptionKeyError(StorageError):
    """Raised if part of the Raft log on disk is encrypted with a cluster key that this node does not have."""

    hint = f"name the file with that key in cluster-key-file; if that file is lost, {REPLACE_MEMBER_ADVICE}"


class NewerDataFormatError(StorageError):
    """Raised if the data directory was written by a newer kingbus version, in a format that this program
    cannot read.
    """

    hint = "run the version that wrote it, or a later one"


class WrongNodeIdentityError(StorageError):
    """Raised if the data directory belongs to a different node or cluster than the one being started."""

    hint = "give the data-dir of this member, or the name that the directory has"
