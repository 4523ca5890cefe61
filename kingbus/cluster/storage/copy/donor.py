"""Lets another cluster node copy this running node's Raft log segment files and RocksDB database.
This is the sending side of the copy.

Only the RocksDB checkpoint, the newest segment and the segments being read are kept open, so purges and packing
continue to free space. If a segment is purged or packed before it is copied, the receiving node asks for a new list of
files.
"""

import hashlib
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from threading import Lock
from typing import Final

from kingbus.cluster.storage.copy.errors import StaleCopyManifestError, translate_os_errors
from kingbus.cluster.storage.copy.offer import ROCKSDB_FILE_PATTERN, CopyManifest, OfferedDatabaseFile, OfferedSegment
from kingbus.cluster.storage.directory import read_identity_file
from kingbus.cluster.storage.errors import DamagedDatabaseError, StorageError
from kingbus.cluster.storage.layout import CHECKPOINT_DIRECTORY, IDENTITY_FILE
from kingbus.cluster.storage.log import RaftLogStore
from kingbus.cluster.storage.snapshot_files import read_log_start_file_bytes
from kingbus.cluster.storage.state_store import StateStore
from kingbus.raft.storage import CompactedError, UnavailableError

SST_FINGERPRINT_BYTES: Final = 4096
"""How many bytes at the end of a RocksDB table (.sst) file are hashed to recognize the file when a copy between nodes
is resumed. These bytes hold the table's properties, including the ids of the database and session that wrote the file.
"""

_database_checkpoint_lock = Lock()


class FileCopyDonor:
    """Lets another cluster member copy this running node's Raft log segments and a checkpoint of its RocksDB database.
    All methods block and are thread-safe.
    """

    def __init__(self, data_dir: Path, log: RaftLogStore, database: StateStore) -> None:
        """Prepare for another node to copy this node's data: take a RocksDB checkpoint, and list its files and the Raft
        log's segment files in the attribute `offer`.

        Raises StaleCopyManifestError if the Raft log is being purged or replaced, and other StorageErrors.
        """
        self._data_dir = data_dir
        self._log = log
        self._files = log.files
        self._database = database
        self._lock = Lock()
        self._held: dict[str, int] = {}
        self._reading: list[str] = []
        """The names of the Raft log segment files that are held open because another node is copying them, in the order
        in which they were first requested.
        """
        self._pieces: dict[str, OfferedSegment] = {}
        try:
            with translate_os_errors("offer a copy"):
                self.offer = self._build_copy_manifest()
        except BaseException:
            self.close()
            raise

    def _build_copy_manifest(self) -> CopyManifest:
        log, identity = self._log, read_identity_file(self._data_dir)
        if identity is None:
            raise StorageError(f"{self._data_dir / IDENTITY_FILE} is missing")
        first, start_file = log.first_index(), read_log_start_file_bytes(self._data_dir, identity)
        written = self._database.applied()
        with self._open_database_checkpoint() as copy:
            if copy.installing() is not None:
                raise StaleCopyManifestError(
                    "the donor node is installing a Raft snapshot, so its files cannot be copied now"
                )
            # Check that the new checkpoint is at least as recent as the live database was. RocksDB silently opens an
            # older state if its MANIFEST file is truncated.
            if (applied := copy.applied()) < written:
                raise DamagedDatabaseError(
                    copy.path,
                    f"the database's checkpoint ends at Raft log entry {applied}, although entry "
                    f"{written} had been applied",
                )
            for name in filter(ROCKSDB_FILE_PATTERN.fullmatch, self._files.names(copy.path)):
                self._held[name] = self._files.open(copy.path / name)
        index_files = tuple(map(self._describe_database_file, self._held))
        start, segments = log.describe_segments()
        if start.index + 1 != first:
            raise StaleCopyManifestError("the donor node purged its Raft log while listing the files to copy")
        try:
            applied_term = log.term(applied)
        except CompactedError, UnavailableError:
            raise StaleCopyManifestError(
                f"the donor node's Raft log lacks entry {applied}, the last entry applied to its database"
            ) from None
        if segments[-1][1] <= applied:
            raise StaleCopyManifestError(f"the donor node has not finished writing Raft log entry {applied} to disk")
        pieces = tuple(
            OfferedSegment(header=header, stop=min(stop, applied + 1), size=size)
            for header, stop, size in segments
            if max(header.first_index, first) < min(stop, applied + 1)
        )
        self._pieces = {piece.name: piece for piece in pieces}
        if pieces:
            self._open_offered_segment(pieces[-1].name)
        return CopyManifest(
            cluster_id=identity.cluster_id,
            term=max(log.initial_state()[0].term, applied_term),
            applied=applied,
            applied_term=applied_term,
            start=start,
            start_file=start_file,
            segments=pieces,
            index_files=index_files,
        )

    @contextmanager
    def _open_database_checkpoint(self) -> Iterator[StateStore]:
        """Create a RocksDB checkpoint (a consistent copy of the database) in a temporary directory, yield it opened for
        reading, and delete the directory after the `with` block.
        """
        path = self._data_dir / CHECKPOINT_DIRECTORY / self._files.random_bytes(8).hex()
        with _database_checkpoint_lock:
            try:
                # Create the checkpoint's parent directory first, because RocksDB builds the checkpoint in a temporary
                # directory next to `path`.
                path.parent.mkdir(exist_ok=True)
                with self._database.create_and_open_checkpoint(path) as copy:
                    yield copy
            finally:
                shutil.rmtree(path.parent, ignore_errors=True)

    def _describe_database_file(self, name: str) -> OfferedDatabaseFile:
        fd = self._held[name]
        size = self._files.size(fd)
        length = min(size, SST_FINGERPRINT_BYTES) if name.endswith(".sst") else size
        digest = hashlib.blake2b(self._files.pread(fd, length, size - length), digest_size=16)
        return OfferedDatabaseFile(name=name, size=size, digest=digest.hexdigest())

    def _open_offered_segment(self, name: str) -> None:
        piece = self._pieces.get(name)
        fd = self._log.open_segment_file(piece.header) if piece else None
        if fd is None:
            raise StaleCopyManifestError(
                f"the donor no longer has the Raft log segment {name}: the file was purged or "
                "rewritten after the copy began"
            )
        self._held[name] = fd

    def read_file_range(self, name: str, offset: int, length: int) -> bytes:
        """Read a byte range of a Raft log segment file or RocksDB file, for another node that is copying the file. The
        receiving node verifies the data.

        Raises StaleCopyManifestError if the file was purged or rewritten after the copy began, and other StorageErrors.
        """
        with self._lock, translate_os_errors(f"read {name}"):
            if name not in self._held:
                self._open_offered_segment(name)
                self._reading.append(name)
                # Keep the two most recently requested segment files open. A read of the previous file can still arrive
                # out of order, and that file may have been packed or purged meanwhile.
                if len(self._reading) > 2:
                    self._files.close_deleted_file(self._held.pop(self._reading.pop(0)))
            if name not in self._pieces:
                return self._files.pread(self._held[name], length, offset)
            length = max(0, min(length, self._pieces[name].size - offset))
            data = self._files.pread(self._held[name], length, offset)
        # If the segment file is shorter than announced, pad the data with zeros. The node that is copying the file then
        # detects the damage through its normal checksum verification.
        return data.ljust(length, b"\0")

    def check_reported_damage(self, index: int) -> None:
        """Check this node's own copy of Raft log entry `index`, after a node that copied the entry has reported it as
        damaged.

        An index of 0 checks the RocksDB database instead. Raises the error that any local reader of the data would get.
        """
        if not index:
            with translate_os_errors("check the database"), self._open_database_checkpoint() as copy:
                copy.verify_all_checksums()
            return
        for piece in self.offer.segments:
            # Ask the repair task to check the whole segment file, because the reported damage may be in a record other
            # than an entry.
            if piece.first_index <= index < piece.stop:
                self._log.request_segment_check(Path(piece.name))
        try:
            self._log.read(index, index + 1, 0)
        except CompactedError, UnavailableError:
            return

    def deleted_open_file_bytes(self) -> int:
        """Return the size of the files that are already deleted, but still take disk space because they are kept open
        for the copying node.
        """
        with self._lock:
            stats = [os.fstat(fd) for fd in self._held.values()]
        return sum(each.st_size for each in stats if not each.st_nlink)

    def close(self) -> None:
        """Close the files that were held open for another node to copy. Calling this method again is harmless."""
        with self._lock:
            self._pieces = {}
            while self._held:
                self._files.close_deleted_file(self._held.popitem()[1])
