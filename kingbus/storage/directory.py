"""Manages the data directory: its lock, its format version, and the member that it belongs to.

`layout` defines the names of the files. The member's identity is in a small separate file, so that
a restart, or a start in the wrong directory, is recognized before anything else is opened.
"""

import json
import re
import shutil
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from kingbus.crc import crc32
from kingbus.durable_files import replace_file
from kingbus.storage.crash_scan import has_incomplete_first_write, log_has_raft_state
from kingbus.storage.errors import (
    CorruptRecordError,
    DiskFullError,
    NewerFormatError,
    StorageError,
    WrongIdentityError,
)
from kingbus.storage.files import LocalFileSystem, is_out_of_disk_space
from kingbus.storage.layout import (
    CHECKPOINT_DIRECTORY,
    DAMAGED_STATE_PREFIX,
    FORMAT_FILE,
    IDENTITY_FILE,
    LOCK_FILE,
    LOG_DIRECTORY,
    RESTORING_FILE,
    STATE_DIRECTORY,
    UNUSED_DIRECTORY_FILE_NAMES,
)
from kingbus.storage.switch import finish_atomic_file_changes
from kingbus.texts import describe_json_error

__all__ = ["FORMAT_VERSION", "DataDirectory", "NodeIdentity"]

FORMAT_VERSION = 1
_FORMAT_VERSION_PATTERN = re.compile(r"[1-9][0-9]{0,8}\n?")


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeIdentity:
    """The name, member id and cluster id of the node that owns a data directory. `created` is an
    RFC 3339 time, for information only.

    After `--force-new-cluster`, the Raft log continues under a new cluster id. `former_ids` are
    then the cluster ids in older segment files, and `origin_id` is the id by which replicas and the
    source know the cluster, or 0 if the id never changed.
    """

    name: str
    member_id: int
    cluster_id: int
    created: str = ""
    origin_id: int = 0
    former_ids: tuple[int, ...] = ()

    @property
    def original_cluster_id(self) -> int:
        """The cluster id from which the server id and server UUID that replicas see are derived. It
        stays the same after `--force-new-cluster`.
        """
        return self.origin_id or self.cluster_id

    def encode(self) -> bytes:
        """Encode the identity as JSON with a checksum. Ids are hexadecimal, as in all other
        output.
        """
        fields: dict[str, object] = {
            "name": self.name,
            "member_id": f"{self.member_id:016x}",
            "cluster_id": f"{self.cluster_id:016x}",
            "created": self.created,
        }
        if self.origin_id:
            fields["origin_id"] = f"{self.origin_id:016x}"
        if self.former_ids:
            fields["former_ids"] = [f"{each:016x}" for each in self.former_ids]
        fields["crc"] = _identity_checksum(fields)
        return (json.dumps(fields, indent=2) + "\n").encode()

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Decode the JSON. Raises ValueError if it is not valid."""
        try:
            fields = json.loads(data)
            # Verify the checksum only if there is one, because earlier versions wrote the file
            # without a checksum.
            if "crc" in fields and fields.pop("crc") != _identity_checksum(fields):
                raise ValueError("the checksum in the node's identity file is wrong")
            return cls(
                name=str(fields["name"]),
                member_id=int(fields["member_id"], 16),
                cluster_id=int(fields["cluster_id"], 16),
                created=str(fields.get("created", "")),
                origin_id=int(fields.get("origin_id", "0"), 16),
                former_ids=tuple(int(each, 16) for each in fields.get("former_ids", ())),
            )
        except (TypeError, KeyError, AttributeError) as error:
            raise ValueError(f"not an identity: {describe_json_error(error)}") from None


def _identity_checksum(fields: dict[str, object]) -> str:
    return f"{crc32(json.dumps(fields, sort_keys=True).encode()):08x}"


class DataDirectory:
    """A locked data directory. Get it from `open_or_create` or `open_existing`, and `close` it
    after use.
    """

    def __init__(self, path: Path, lock: int) -> None:
        self.path = path
        self._files = LocalFileSystem()
        self._lock: int | None = lock
        self._identity: NodeIdentity | None = None

    @classmethod
    def open_or_create(cls, path: Path) -> Self:
        """Lock the directory, and create it if it is missing. Blocks.

        Raises DirectoryInUseError if another process uses it, NewerFormatError, CorruptRecordError,
        and StorageError if it cannot be used at all, or if a restore to it was not finished.
        """
        return cls._open(path, create=True)

    @classmethod
    def open_existing(cls, path: Path) -> Self:
        """Lock an existing data directory for an offline tool. Raises StorageError if there is
        none.
        """
        return cls._open(path, create=False)

    @classmethod
    def open_for_restore(cls, path: Path) -> Self:
        """Lock a directory for a restore, deleting the files of an interrupted restore if there are
        any.

        This call blocks. Other commands refuse the directory until `finish_restore`. Raises
        StorageError if the directory contains anything else, and the errors of `open_or_create`.
        """
        check_empty_for_restore(path)
        return cls._open(path, create=True, restores=True)

    @classmethod
    def _open(cls, path: Path, *, create: bool, restores: bool = False) -> Self:
        files = LocalFileSystem()
        try:
            if create:
                files.make_directory(path)
            elif not (path / FORMAT_FILE).exists():
                raise StorageError(f"{path} is not a data directory of kingbus")
            directory = cls(path, files.lock(path / LOCK_FILE))
        except OSError as error:
            raise StorageError(f"cannot use the data directory {path}: {error}") from error
        try:
            directory._check_format()
            if restores:
                directory._begin_restore()
            elif (path / RESTORING_FILE).exists():
                raise StorageError(
                    f"the restore to {path} was not finished",
                    hint="Run the restore again: kingbus storage restore",
                )
            directory._identity = read_identity_file(path)
            directory._finish_copy()
        except BaseException:
            directory.close()
            raise
        return directory

    def close(self) -> None:
        """Release the directory's lock. Calling this method again is harmless."""
        if self._lock is not None:
            self._files.unlock(self._lock)
            self._lock = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def log_path(self) -> Path:
        """The directory of the log's segments, for `LogStore`."""
        return self.path / LOG_DIRECTORY

    @property
    def state_path(self) -> Path:
        """The directory of the state database, for `StateStore`."""
        return self.path / STATE_DIRECTORY

    @property
    def has_log(self) -> bool:
        """Whether a cluster member has ever run in this data directory, that is, whether the Raft
        log holds a term, a vote or a snapshot.
        """
        return log_has_raft_state(self.log_path)

    @property
    def has_torn_log(self) -> bool:
        """Whether a crash interrupted the very first write to this directory's Raft log, which left
        entries but no term, vote or commit index.
        """
        return has_incomplete_first_write(self.log_path)

    def _finish_copy(self) -> None:
        """Clean up after a crash that interrupted the copying of files between nodes.

        On the sending node, this removes the temporary database checkpoint. On the receiving node,
        it finishes installing the copied files.
        """
        shutil.rmtree(self.path / CHECKPOINT_DIRECTORY, ignore_errors=True)
        try:
            finish_atomic_file_changes(self._files, self.path)
        except OSError as error:
            raise StorageError(
                f"cannot finish installing the copy in {self.path}: {error}",
                hint="check the disk of the data directory and its free space, then run the "
                "command again",
            ) from error

    def _begin_restore(self) -> None:
        # Check again that the directory is empty, now that this process holds its lock.
        check_empty_for_restore(self.path)
        self.write_file(RESTORING_FILE, b"")
        try:
            for each in self.path.iterdir():
                if each.name in UNUSED_DIRECTORY_FILE_NAMES or each.name == RESTORING_FILE:
                    continue
                if each.is_dir() and not each.is_symlink():
                    shutil.rmtree(each)
                else:
                    each.unlink()
        except OSError as error:
            raise StorageError(f"cannot empty {self.path}: {error}") from error

    def finish_restore(self, identity: NodeIdentity) -> None:
        """Complete a restore by writing the member's identity and removing the `restoring` marker.

        Everything else in the directory must already be durable. This call blocks.
        """
        self.set_identity(identity)
        (self.path / RESTORING_FILE).unlink()
        self._files.sync_directory(self.path)

    def move_database_aside(self) -> Path:
        """Rename the database, so that the next start rebuilds it from the log. Blocks."""
        number = 1
        while (aside := self.path / f"{DAMAGED_STATE_PREFIX}{number}").exists():
            number += 1
        self._files.rename(self.state_path, aside)
        self._files.sync_directory(self.path)
        return aside

    @property
    def identity(self) -> NodeIdentity | None:
        """The name, member id and cluster id of the node that owns this data directory, or None
        until the node has created or joined a cluster.
        """
        return self._identity

    def set_identity(self, identity: NodeIdentity) -> None:
        """Write the member's identity durably. This call blocks.

        Raises WrongIdentityError if the directory already has a different identity, because ids
        never change.
        """
        known = self._identity
        if known is not None:
            self.check_identity(
                name=identity.name, member_id=identity.member_id, cluster_id=identity.cluster_id
            )
            return
        self.write_file(IDENTITY_FILE, identity.encode())
        self._identity = identity

    def replace_identity(self, identity: NodeIdentity) -> None:
        """Durably overwrite the node's name and ids in the data directory, when a new cluster is
        forced. This call blocks.
        """
        self.write_file(IDENTITY_FILE, identity.encode())
        self._identity = identity

    def check_identity(
        self,
        *,
        name: str | None = None,
        member_id: int | None = None,
        cluster_id: int | None = None,
    ) -> None:
        """Raise WrongIdentityError if the directory belongs to a member with another name or other
        ids.

        Arguments that are None are not compared.
        """
        known = self._identity
        if known is None:
            return
        for what, expected, found in (
            ("name", name, known.name),
            ("member id", member_id, known.member_id),
            ("cluster id", cluster_id, known.cluster_id),
        ):
            if expected is not None and expected != found:
                raise WrongIdentityError(
                    f"the data directory {self.path} belongs to the member with {what} "
                    f"{_format_id(found)}, not {_format_id(expected)}"
                )

    def write_file(self, name: str, data: bytes, *, mode: int = 0o640) -> None:
        """Replace a small file of the directory as a whole, durably. Blocks.

        Raises StorageError, and DiskFullError on a full disk; the previous file is still there
        then.
        """
        target = self.path / name
        try:
            replace_file(target, data, mode=mode)
        except OSError as error:
            problem = f"cannot write {target}: {error}"
            if is_out_of_disk_space(error):
                raise DiskFullError(problem, hint="free some space") from error
            raise StorageError(problem) from error

    def _check_format(self) -> None:
        path = self.path / FORMAT_FILE
        try:
            text = path.read_text("ascii")
        except FileNotFoundError:
            self.write_file(FORMAT_FILE, f"{FORMAT_VERSION}\n".encode())
            return
        except (OSError, ValueError) as error:
            raise CorruptRecordError(path, 0, str(error)) from error
        if not _FORMAT_VERSION_PATTERN.fullmatch(text):
            raise CorruptRecordError(path, 0, f"{text[:40]!r} is not a format version")
        if int(text) > FORMAT_VERSION:
            raise NewerFormatError(
                f"the data directory {self.path} has format version {int(text)}; this version "
                f"knows up to format version {FORMAT_VERSION}"
            )


def check_empty_for_restore(path: Path) -> None:
    """Raise StorageError unless a log can be restored to this directory. Creates nothing."""
    try:
        found = {each.name for each in path.iterdir()} if path.exists() else set()
    except OSError as error:
        raise StorageError(f"cannot use the data directory {path}: {error}") from error
    is_unfinished = {FORMAT_FILE, RESTORING_FILE} <= found
    if not is_unfinished and found - UNUSED_DIRECTORY_FILE_NAMES:
        raise StorageError(
            f"the directory to restore to, {path}, is not empty: it has "
            f"{', '.join(sorted(found - UNUSED_DIRECTORY_FILE_NAMES)[:3])}",
            hint="Nothing was changed. Restore to a new directory, or move the files elsewhere.",
        )


def remove_damaged_databases(path: Path) -> None:
    """Delete the damaged RocksDB directories that were moved aside. This call blocks.

    The configured disk space (`reserve-data-size`) has room for only one database.
    """
    for aside in path.glob(f"{DAMAGED_STATE_PREFIX}*"):
        shutil.rmtree(aside, ignore_errors=True)


def read_identity_file(directory: Path) -> NodeIdentity | None:
    """Read a data directory's identity without locking the directory, or return None if it has
    none.

    Raises CorruptRecordError if the identity file cannot be read.
    """
    path = directory / IDENTITY_FILE
    try:
        return NodeIdentity.decode(path.read_bytes())
    except FileNotFoundError:
        return None
    except (OSError, ValueError) as error:
        raise CorruptRecordError(path, 0, str(error)) from error


def _format_id(value: str | int) -> str:
    return f"{value:016x}" if isinstance(value, int) else value
