"""Manages a node's data directory: its lock, its format version, and the file that says which node and cluster own the
directory.

That identity file is small and separate, so that a restart, or a start in the wrong directory, is recognized before the
Raft log or the database is opened. The module `layout` defines the file names.

`AtomicFileChanges` applies several renames, writes and removals in a data directory as one crash-safe step. The list of
changes is synced to a file first. Each change can safely be repeated, so after a crash the next process that opens the
directory carries out the whole list again. This must not depend on what the files contain.
"""

import json
import re
import shutil
import zlib
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from kingbus.base.crc import crc32
from kingbus.base.files import folder_exists, path_exists, replace_file_atomically
from kingbus.base.texts import describe_json_error
from kingbus.cluster.storage.crash_scan import has_incomplete_first_write, log_has_raft_state
from kingbus.cluster.storage.errors import (
    CorruptRecordError,
    DiskFullError,
    NewerDataFormatError,
    StorageError,
    WrongNodeIdentityError,
)
from kingbus.cluster.storage.files import (
    FileSystem,
    LocalFileSystem,
    is_out_of_disk_space,
    open_descriptor,
    remove_tree,
    write_all_buffers,
    write_and_sync_new_file,
)
from kingbus.cluster.storage.layout import (
    CHECKPOINT_DIRECTORY,
    DAMAGED_ROCKSDB_DIR_PREFIX,
    FILES_ALLOWED_IN_EMPTY_DIRECTORY,
    FORMAT_VERSION_FILE,
    IDENTITY_FILE,
    LOCK_FILE,
    PENDING_FILE_OPERATIONS_FILE,
    RAFT_LOG_DIRECTORY,
    RESTORE_IN_PROGRESS_MARKER_FILE,
    ROCKSDB_DIRECTORY,
)

DATA_DIRECTORY_FORMAT_VERSION = 1
_FORMAT_VERSION_PATTERN = re.compile(r"[1-9][0-9]{0,8}\n?")


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeIdentity:
    """The name, member id and cluster id of the node that owns a data directory. `created` is an RFC 3339 time, for
    information only.

    After `--force-new-cluster`, the Raft log continues under a new cluster id. `former_ids` are then the cluster ids in
    older segment files, and `origin_id` is the id by which replicas and the source know the cluster, or 0 if the id
    never changed.
    """

    name: str
    member_id: int
    cluster_id: int
    created: str = ""
    origin_id: int = 0
    former_ids: tuple[int, ...] = ()
    log_id: int = 0
    """The number that tells this log from others with the same cluster id, or 0 until it is known."""

    @property
    def original_cluster_id(self) -> int:
        """The cluster id from which kingbus derives the MySQL server_id and server_uuid that replicas see. Unlike
        `cluster_id`, it does not change when an operator restarts the cluster with `--force-new-cluster`.
        """
        return self.origin_id or self.cluster_id

    def encode(self) -> bytes:
        """Encode the node's name, member id and cluster id as the JSON content of `identity.json`, with a checksum. Ids
        are written in hexadecimal, as kingbus prints them everywhere.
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
        if self.log_id:
            fields["log_id"] = f"{self.log_id:016x}"
        fields["crc"] = _identity_checksum(fields)
        return (json.dumps(fields, indent=2) + "\n").encode()

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Parse the content of a data directory's `identity.json`. Raises ValueError if the JSON is malformed or its
        checksum is wrong.
        """
        try:
            fields = json.loads(data)
            # Verify the checksum only if there is one, because earlier versions wrote the file without a checksum.
            if "crc" in fields and fields.pop("crc") != _identity_checksum(fields):
                raise ValueError("the checksum in the node's identity file is wrong")
            return cls(
                name=str(fields["name"]),
                member_id=int(fields["member_id"], 16),
                cluster_id=int(fields["cluster_id"], 16),
                created=str(fields.get("created", "")),
                origin_id=int(fields.get("origin_id", "0"), 16),
                former_ids=tuple(int(each, 16) for each in fields.get("former_ids", ())),
                log_id=int(fields.get("log_id", "0"), 16),
            )
        except (TypeError, KeyError, AttributeError) as error:
            raise ValueError(f"not an identity: {describe_json_error(error)}") from None


def _identity_checksum(fields: dict[str, object]) -> str:
    return f"{crc32(json.dumps(fields, sort_keys=True).encode()):08x}"


class DataDirectory:
    """A node's data directory, locked against use by other processes. Get an instance from `open_or_create` or
    `open_existing`, and `close` it after use.
    """

    def __init__(self, path: Path, lock: int) -> None:
        self.path = path
        self._files = LocalFileSystem()
        self._lock: int | None = lock
        self._identity: NodeIdentity | None = None

    @classmethod
    def open_or_create(cls, path: Path) -> Self:
        """Lock a node's data directory, creating it if it is missing. This call blocks.

        Raises DirectoryInUseError if another process uses the directory, NewerDataFormatError if a newer kingbus
        version wrote it, CorruptRecordError, and StorageError if it is unusable or holds an unfinished
        `kingbus storage restore`.
        """
        return cls._open(path, create=True)

    @classmethod
    def open_existing(cls, path: Path) -> Self:
        """Lock a stopped node's data directory, for commands such as `kingbus storage verify`.
        Raises StorageError if `path` is not a kingbus data directory.
        """
        return cls._open(path, create=False)

    @classmethod
    def open_for_restore(cls, path: Path) -> Self:
        """Lock and prepare a data directory for `kingbus storage restore`, deleting any files left by an interrupted
        restore. This call blocks.

        Other commands refuse the directory until `finish_restore` is called. Raises StorageError if the directory
        contains other files, and the errors of `open_or_create`.
        """
        require_empty_for_restore(path)
        return cls._open(path, create=True, restores=True)

    @classmethod
    def _open(cls, path: Path, *, create: bool, restores: bool = False) -> Self:
        files = LocalFileSystem()
        try:
            if create:
                files.make_directory(path)
            elif not path_exists(path / FORMAT_VERSION_FILE):
                raise StorageError(f"{path} is not a data directory of kingbus")
            directory = cls(path, files.lock(path / LOCK_FILE))
        except OSError as error:
            raise StorageError(f"cannot use the data directory {path}: {error}") from error
        try:
            directory._verify_or_write_format_version()
            if restores:
                directory._begin_restore()
            elif path_exists(path / RESTORE_IN_PROGRESS_MARKER_FILE):
                raise StorageError(
                    f"the restore to {path} was not finished", hint="Run the restore again: kingbus storage restore"
                )
            directory._identity = read_identity_file(path)
            directory._recover_from_interrupted_copy()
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
        """The subdirectory that holds the Raft log's segment files."""
        return self.path / RAFT_LOG_DIRECTORY

    @property
    def rocksdb_path(self) -> Path:
        """The subdirectory that holds the node's RocksDB database."""
        return self.path / ROCKSDB_DIRECTORY

    @property
    def has_log(self) -> bool:
        """Whether a cluster member has ever run in this data directory, that is, whether the Raft log holds a term, a
        vote or a snapshot.
        """
        return log_has_raft_state(self.log_path)

    @property
    def has_torn_log(self) -> bool:
        """Whether a crash interrupted the very first write to this directory's Raft log, which left entries but no
        term, vote or commit index.
        """
        return has_incomplete_first_write(self.log_path)

    def _recover_from_interrupted_copy(self) -> None:
        """Clean up after a crash that happened while one node was copying another node's Raft log and database.

        If this node was sending, its temporary RocksDB checkpoint is removed. If this node was installing the received
        files, the installation is completed.
        """
        shutil.rmtree(self.path / CHECKPOINT_DIRECTORY, ignore_errors=True)
        try:
            finish_atomic_file_changes(self._files, self.path)
        except OSError as error:
            raise StorageError(
                f"cannot finish installing the copy in {self.path}: {error}",
                hint="check the disk of the data directory and its free space, then run the command again",
            ) from error

    def _begin_restore(self) -> None:
        # Check again that the directory to restore into is empty, because another process could have written to it
        # before this process took the lock.
        require_empty_for_restore(self.path)
        self.write_file(RESTORE_IN_PROGRESS_MARKER_FILE, b"")
        try:
            for each in self.path.iterdir():
                if each.name in FILES_ALLOWED_IN_EMPTY_DIRECTORY or each.name == RESTORE_IN_PROGRESS_MARKER_FILE:
                    continue
                if folder_exists(each) and not each.is_symlink():
                    shutil.rmtree(each)
                else:
                    each.unlink()
        except OSError as error:
            raise StorageError(f"cannot empty {self.path}: {error}") from error

    def finish_restore(self, identity: NodeIdentity) -> None:
        """Complete `kingbus storage restore` by writing the node's name and ids, and removing the marker file that
        keeps nodes from starting in this directory.

        All restored files must already be synced. This call blocks.
        """
        self.write_identity_file(identity)
        (self.path / RESTORE_IN_PROGRESS_MARKER_FILE).unlink()
        self._files.sync_directory(self.path)

    def move_damaged_database_aside(self) -> Path:
        """Rename the damaged RocksDB directory to `state.damaged-N` and return the new path, so that the next start
        rebuilds the database from the Raft log. This call blocks.
        """
        number = 1
        while path_exists(aside := self.path / f"{DAMAGED_ROCKSDB_DIR_PREFIX}{number}"):
            number += 1
        self._files.rename(self.rocksdb_path, aside)
        self._files.sync_directory(self.path)
        return aside

    @property
    def identity(self) -> NodeIdentity | None:
        """The name, member id and cluster id of the node that owns this data directory, or None until the node has
        created or joined a cluster.
        """
        return self._identity

    def write_identity_file(self, identity: NodeIdentity) -> None:
        """Write the node's name, member id and cluster id to the data directory's identity file, and sync the file.
        This call blocks.

        Raises WrongNodeIdentityError if the directory already belongs to a different node or cluster.
        """
        known = self._identity
        if known is not None:
            self.require_matching_identity(
                name=identity.name, member_id=identity.member_id, cluster_id=identity.cluster_id
            )
            return
        self.write_file(IDENTITY_FILE, identity.encode())
        self._identity = identity

    def replace_identity(self, identity: NodeIdentity) -> None:
        """Write the identity file, whatever it said before. Blocks until the file is synced."""
        self.write_file(IDENTITY_FILE, identity.encode())
        self._identity = identity

    def require_matching_identity(
        self, *, name: str | None = None, member_id: int | None = None, cluster_id: int | None = None
    ) -> None:
        """Raise WrongNodeIdentityError if this data directory belongs to a node with a different name, member id or
        cluster id than the given ones. Arguments that are None are not compared.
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
                raise WrongNodeIdentityError(
                    f"the data directory {self.path} belongs to the member with {what} "
                    f"{_format_id_as_hex(found)}, not {_format_id_as_hex(expected)}"
                )

    def write_file(self, name: str, data: bytes, *, mode: int = 0o640) -> None:
        """Atomically replace the small file `name` in the data directory with `data`, and sync it.
        This call blocks.

        Raises DiskFullError if the disk is full, and StorageError for other failures; the previous file then remains.
        """
        target = self.path / name
        try:
            replace_file_atomically(target, data, mode=mode)
        except OSError as error:
            problem = f"cannot write {target}: {error}"
            if is_out_of_disk_space(error):
                raise DiskFullError(problem, hint="free some space") from error
            raise StorageError(problem) from error

    def _verify_or_write_format_version(self) -> None:
        path = self.path / FORMAT_VERSION_FILE
        try:
            text = path.read_text("ascii")
        except FileNotFoundError:
            self.write_file(FORMAT_VERSION_FILE, f"{DATA_DIRECTORY_FORMAT_VERSION}\n".encode())
            return
        except (OSError, ValueError) as error:
            raise CorruptRecordError(path, 0, str(error)) from error
        if not _FORMAT_VERSION_PATTERN.fullmatch(text):
            raise CorruptRecordError(path, 0, f"{text[:40]!r} is not a format version")
        if int(text) > DATA_DIRECTORY_FORMAT_VERSION:
            raise NewerDataFormatError(
                f"the data directory {self.path} has format version {int(text)}; this version "
                f"knows up to format version {DATA_DIRECTORY_FORMAT_VERSION}"
            )


def require_empty_for_restore(path: Path) -> None:
    """Raise StorageError unless `kingbus storage restore` may write to this directory: it must be missing, unused, or
    left from an interrupted restore. Nothing is created.
    """
    try:
        found = {each.name for each in path.iterdir()} if path_exists(path) else set()
    except OSError as error:
        raise StorageError(f"cannot use the data directory {path}: {error}") from error
    is_unfinished = {FORMAT_VERSION_FILE, RESTORE_IN_PROGRESS_MARKER_FILE} <= found
    if not is_unfinished and found - FILES_ALLOWED_IN_EMPTY_DIRECTORY:
        raise StorageError(
            f"the directory to restore to, {path}, is not empty: it has "
            f"{', '.join(sorted(found - FILES_ALLOWED_IN_EMPTY_DIRECTORY)[:3])}",
            hint="Nothing was changed. Restore to a new directory, or move the files elsewhere.",
        )


def remove_damaged_databases(path: Path) -> None:
    """Delete the corrupt RocksDB directories that were renamed to `state.damaged-N` in the data directory `path`,
    because the node's disk budget allows for only one database. This call blocks.
    """
    for aside in path.glob(f"{DAMAGED_ROCKSDB_DIR_PREFIX}*"):
        shutil.rmtree(aside, ignore_errors=True)


def read_identity_file(directory: Path) -> NodeIdentity | None:
    """Read the name, member id and cluster id of the node that owns a data directory, without locking the directory.
    Returns None if there is no identity file, and raises CorruptRecordError if the file is unreadable.
    """
    path = directory / IDENTITY_FILE
    try:
        return NodeIdentity.decode(path.read_bytes())
    except FileNotFoundError:
        return None
    except (OSError, ValueError) as error:
        raise CorruptRecordError(path, 0, str(error)) from error


def _format_id_as_hex(value: str | int) -> str:
    return f"{value:016x}" if isinstance(value, int) else value


class AtomicFileChanges:
    """Collects changes to files under the directory `root`, which `apply_changes` then carries out so that a crash
    cannot leave them half done. Renames run first, then writes, then removals.
    """

    def __init__(self, root: Path) -> None:
        self._root = root
        self._moves: list[tuple[str, str]] = []
        self._writes: list[tuple[str, int, str, bool]] = []
        self._removals: list[str] = []

    def add_rename(self, source: Path, target: Path) -> None:
        """Add a rename of `source` to `target`, replacing any existing target, to the changes that `apply_changes`
        carries out. The content of `source` must already be synced.
        """
        self._moves.append((self._format_relative_path(source), self._format_relative_path(target)))

    def write(self, path: Path, offset: int, data: bytes, *, is_end: bool = False) -> None:
        """Add a write of `data` at `offset` in the file `path` to the changes that `apply_changes` carries out. With
        `is_end`, the file is truncated after the data.
        """
        self._writes.append((self._format_relative_path(path), offset, data.hex(), is_end))

    def remove(self, path: Path) -> None:
        """Add the removal of a file or directory to the changes that `apply_changes` carries out."""
        self._removals.append(self._format_relative_path(path))

    def _format_relative_path(self, path: Path) -> str:
        return str(path.relative_to(self._root))

    def apply_changes(self, files: FileSystem) -> None:
        """Carry out the collected renames, writes and removals, after first syncing their list to a file so that a
        restart can finish them. This call blocks, and raises OSError.
        """
        root = self._root
        _sync_parent_directories(files, [root / source for source, _ in self._moves])
        changes = json.dumps([self._moves, self._writes, self._removals])
        write_and_sync_new_file(files, root / f"{PENDING_FILE_OPERATIONS_FILE}.new", zlib.compress(changes.encode()))
        files.rename(root / f"{PENDING_FILE_OPERATIONS_FILE}.new", root / PENDING_FILE_OPERATIONS_FILE)
        finish_atomic_file_changes(files, root)


def finish_atomic_file_changes(files: FileSystem, root: Path) -> None:
    """Carry out the renames, writes and removals that `AtomicFileChanges` has recorded in the data directory `root`, if
    any are pending. This also completes changes that a crash interrupted.

    Raises OSError or CorruptRecordError.
    """
    listing = root / PENDING_FILE_OPERATIONS_FILE
    try:
        moves, writes, removals = json.loads(zlib.decompress(listing.read_bytes()))
    except FileNotFoundError:
        return
    except (zlib.error, ValueError) as error:
        raise CorruptRecordError(listing, 0, str(error)) from None
    files.sync_directory(root)
    moves = [(root / source, (root / target).resolve()) for source, target in moves]
    for source, target in moves:
        if not (path_exists(source) or path_exists(target)):
            raise CorruptRecordError(listing, 0, f"it names {source}, which is missing")
    for source, target in moves:
        if folder_exists(source):
            remove_tree(files, target)
        if path_exists(source):
            files.rename(source, target)
    _sync_parent_directories(files, [target for _, target in moves] + [source for source, _ in moves])
    for name, offset, data, is_end in writes:
        with open_descriptor(files, root / name, write=True) as fd:
            end = write_all_buffers(files, fd, [bytes.fromhex(data)], offset)
            if is_end:
                files.truncate(fd, end)
            files.fsync(fd)
    for name in removals:
        remove_tree(files, root / name)
    _sync_parent_directories(files, [root / name for name in removals])
    files.unlink(listing)
    files.sync_directory(root)


def _sync_parent_directories(files: FileSystem, paths: list[Path]) -> None:
    for parent in dict.fromkeys(path.parent for path in paths):
        if path_exists(parent):
            files.sync_directory(parent)
