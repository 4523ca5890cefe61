"""Receives another node's Raft log segments and RocksDB files into a staging directory and verifies them, while this
node keeps running.

Segments are fetched oldest first, before the sending node can purge them. The files that keep changing come last: the
database, and then the newest segment, which costs most to verify. This module must not depend on how the bytes are
transferred.

In the staging directory, the files wait to be installed.

A file loses its `.part` suffix once it is synced and, for a Raft log segment, verified. TAG consists of the cluster id,
the segment id and the format version.
* `offer`: the other node's list of files, to which `state/` belongs.
* `complete`: the same list, written once all files are verified.
* `state/`: the other node's RocksDB database.
* `TAG.part`: a partly received segment.
* `TAG.STOP.NAME.segment`: a verified segment whose entries before index STOP are committed.
"""

from collections import deque
from contextlib import closing, suppress
from dataclasses import dataclass
from itertools import islice, takewhile
from pathlib import Path
from typing import Final

from kingbus.base.files import path_exists
from kingbus.base.inputs.units import format_size
from kingbus.cluster.storage.at_rest import LogEncryptionKeyring
from kingbus.cluster.storage.copy.errors import DamagedCopyError, UnusableDonorError, translate_os_errors
from kingbus.cluster.storage.copy.offer import CopyManifest, OfferedDatabaseFile, OfferedSegment
from kingbus.cluster.storage.copy.plan import SegmentCopyPlan, plan_segment_copy
from kingbus.cluster.storage.database import measure_directory_bytes
from kingbus.cluster.storage.directory import read_identity_file
from kingbus.cluster.storage.errors import CorruptRecordError, DamagedDatabaseError, NewerDataFormatError, StorageError
from kingbus.cluster.storage.files import (
    FileSystem,
    LocalFileSystem,
    open_descriptor,
    remove_tree,
    write_all_buffers,
    write_and_sync_new_file,
)
from kingbus.cluster.storage.layout import COPY_STAGING_DIRECTORY, PENDING_FILE_OPERATIONS_FILE, ROCKSDB_DIRECTORY
from kingbus.cluster.storage.log import RaftLogStore
from kingbus.cluster.storage.replay import SegmentScanner
from kingbus.cluster.storage.segment import encode_segment_footer, read_segment_footer, read_segment_header
from kingbus.cluster.storage.snapshot_files import decode_log_start_snapshot
from kingbus.cluster.storage.state_store import StateStore

FSYNC_INTERVAL_BYTES: Final = 4 << 20
"""A file that is being copied from another node is synced after every this many bytes. More unsynced data would delay
the syncs of the Raft log, and so delay commits.
"""

PARTIAL_FILE_SUFFIX: Final = ".part"


@dataclass(frozen=True, slots=True)
class FileRangeToFetch:
    """The byte range of a file that this node has yet to fetch from the node that it is copying."""

    name: str
    offset: int
    length: int


class Staging:
    """Receives the files that this node copies from another node into a staging directory, and verifies them.

    All methods block and raise StorageErrors; use one thread at a time. After an error the object can only be closed. A
    new object resumes with the files that were already received.
    """

    def __init__(
        self, data_dir: Path, offer: CopyManifest, log: RaftLogStore, *, keys: LogEncryptionKeyring | None = None
    ) -> None:
        """Plan which of the files in another node's `offer` must be fetched, reusing any files from an earlier,
        interrupted copy.

        `keys` are this node's encryption keys, by default those of its Raft log. Raises UnusableDonorError if this node
        cannot use the offered files, for example for lack of a key or of disk space.
        """
        self._data_dir = data_dir
        self._offer = offer
        self._log = log
        self._files = log.files
        self._staged = StagingDirectoryPaths(log.files, data_dir, offer)
        self._missing: deque[OfferedSegment | OfferedDatabaseFile] = deque()
        self._fd: int | None = None
        self._offset = self._synced = 0
        self._is_resumed = self._is_complete = False
        self.done_bytes = 0
        with translate_os_errors("prepare the copy"):
            verified, commit = self._list_reusable_staged_segments(), log.initial_state()[0].commit
            plan = plan_segment_copy(offer, log, commit, verified, offer.segments)
            can_trim = self._can_free_space_for_copy()
            if self._estimate_peak_disk_bytes(plan) > log.reserve_bytes and not can_trim:
                # The copy would exceed `reserve-data-size`, so reuse only those previously fetched segment files that
                # the other node still offers. The others may overlap, or be larger than the packed versions that the
                # node has now.
                offered = set(map(self._staged.verified_segment_path, offer.segments))
                verified = [each for each in verified if self._staged.verified_segment_path(each) in offered]
                plan = plan_segment_copy(offer, log, commit, verified, offer.segments)
            self.total_bytes = offer.database_bytes + sum(each.size for each in plan.copied_segments)
            self._require_compatible_donor(plan, log.keys if keys is None else keys)
            self.needs_trim = can_trim and bool(self._describe_space_shortage(plan))
            """Whether this node must first delete its database and its oldest Raft log entries
            (`install.free_space_for_copy`), to make room for the copied files.
            """
            if not self.needs_trim:
                if lack := self._describe_space_shortage(plan):
                    raise UnusableDonorError(lack)
                self._reuse_staged_segments(plan, verified)
                self._reuse_staged_database()
                if offer.segments and (newest := offer.segments[-1]) in self._missing:
                    self._missing.remove(newest)
                    self._missing.append(newest)
                log.reserve_temporary_space(self.total_bytes)

    def _require_compatible_donor(self, plan: SegmentCopyPlan, keys: LogEncryptionKeyring) -> None:
        offer, identity = self._offer, read_identity_file(self._data_dir)
        if identity is None or identity.cluster_id != offer.cluster_id:
            raise UnusableDonorError(f"the donor node belongs to another cluster, with the id {offer.cluster_id:x}")
        for piece in plan.copied_segments:
            if (key_id := piece.header.key_id) and key_id not in keys:
                raise UnusableDonorError(
                    f"the donor node's Raft log is encrypted with the unknown cluster key {key_id}"
                )
        # If this node's Raft log is fully encrypted, require the same of all the other node's segments, even those that
        # are not copied. The copied RocksDB database holds table names from all segments, and these names are encrypted
        # only if their segment is.
        is_sealed = all(piece.header.key_id for piece in plan.kept_local_segments)
        gained = (*plan.copied_segments, *offer.segments) if is_sealed else plan.copied_segments
        if self._log.at_rest.key_id and not all(piece.header.key_id for piece in gained):
            raise UnusableDonorError(
                "this node encrypts its Raft log, but the donor node has plain segments that are not encrypted"
            )
        places = (self._data_dir, self._log.directory, self._data_dir / ROCKSDB_DIRECTORY)
        if len({each.stat().st_dev for each in places if path_exists(each)}) > 1:
            raise UnusableDonorError(
                f"the data directory {self._data_dir} is spread over several file systems, so "
                "copied files cannot be moved into place"
            )

    def _can_free_space_for_copy(self) -> bool:
        offer, log, kept = self._offer, self._log, decode_log_start_snapshot(self._offer.start_file)
        could_fit = offer.total_bytes + log.segment_bytes <= log.reserve_bytes
        return could_fit and kept is not None and log.first_index() <= kept.index == offer.start.index

    def _estimate_peak_disk_bytes(self, plan: SegmentCopyPlan) -> int:
        """Estimate the most disk space that this node's Raft log, its RocksDB database and the files copied from
        another node take together, before or after the copy is installed.
        """
        own = sum(self._log.segment_sizes()[1][:-1])
        own += measure_directory_bytes(self._data_dir / ROCKSDB_DIRECTORY)
        own = max(own, sum(each.size for each in plan.kept_local_segments))
        copied = self._offer.database_bytes + sum(each.size for each in plan.copied_segments)
        return own + self._log.segment_bytes + copied

    def _describe_space_shortage(self, plan: SegmentCopyPlan) -> str:
        peak, reserve = self._estimate_peak_disk_bytes(plan), self._log.reserve_bytes
        if peak > reserve:
            return (
                f"copying the donor node's files needs {format_size(peak)} of disk space, and the "
                f"reserve is {format_size(reserve)} (reserve-data-size)"
            )
        free = self._files.free_bytes(self._data_dir)
        free += measure_directory_bytes(self._staged.path) + measure_directory_bytes(self._staged.state)
        if self.total_bytes > free:
            return f"the copy has {format_size(self.total_bytes)}, and {format_size(free)} is free"
        return ""

    def _list_reusable_staged_segments(self) -> list[OfferedSegment]:
        """Return the Raft log segment files that an earlier, interrupted copy has fetched and verified, and that this
        copy can reuse.

        A repair may have blanked the entries that the earlier sending node had already purged. So a segment that
        contains such entries is left out if the current copy needs them.
        """
        pieces, before = (self._staged.list_verified_segments(), read_copy_manifest_file(self._staged.offer))
        if before is not None and before.start.index > self._offer.start.index:
            return [each for each in pieces if each.first_index > before.start.index]
        return pieces

    def _reuse_staged_segments(self, plan: SegmentCopyPlan, verified: list[OfferedSegment]) -> None:
        files, staged = self._files, self._staged
        files.make_directory(staged.state)
        kept = set(verified) & set(plan.copied_segments)
        missing = [piece for piece in plan.copied_segments if piece not in kept]
        parts = set(map(staged.partial_segment_path, missing))
        for piece in set(verified) - kept:
            # An earlier copy fetched this Raft log segment while the sending node was still appending to it. Turn the
            # file back into a partial download, so that only the new bytes are fetched.
            if (part := staged.partial_segment_path(piece)) in parts:
                files.rename(staged.verified_segment_path(piece), part)
        useful = {staged.state, staged.offer, *parts, *map(staged.verified_segment_path, kept)}
        for path in sorted(set(staged.path.iterdir()) - useful):
            remove_tree(files, path)
        files.sync_directory(staged.path)
        self._missing += missing
        self.done_bytes += sum(piece.size for piece in kept)

    def _reuse_staged_database(self) -> None:
        files, staged, wanted = self._files, self._staged, self._offer.index_files
        before = read_copy_manifest_file(staged.offer)
        self._remove_staged_database_files(keep=set(before.index_files if before else ()) & set(wanted))
        write_and_sync_new_file(files, staged.offer, self._offer.encode())
        files.sync_directory(staged.path)
        for each in wanted:
            if path_exists(staged.state / each.name):
                self.done_bytes += each.size
            else:
                self._missing.append(each)

    def _remove_staged_database_files(self, *, keep: set[OfferedDatabaseFile]) -> None:
        files, state = self._files, self._staged.state
        for name in sorted(set(files.names(state)) - {each.name for each in keep}):
            remove_tree(files, state / name)
        files.sync_directory(state)

    def next_range_to_fetch(self) -> FileRangeToFetch | None:
        """Return the next byte range to fetch from the node that is being copied, after verifying all files that have
        arrived completely.

        Returns None once all files are there and can be installed. Raises DamagedCopyError after removing a damaged
        file; the other files stay.
        """
        assert not self.needs_trim, "trim first"
        with translate_os_errors("store the copy"):
            while self._missing:
                file = self._missing[0]
                fd = self._open_partial_file(file) if self._fd is None else self._fd
                if self._offset < file.size:
                    return FileRangeToFetch(file.name, self._offset, file.size - self._offset)
                self._finish_received_file(file, fd)
            if not self._is_complete:
                self._verify_staged_database()
                write_and_sync_new_file(self._files, self._staged.complete, self._offer.encode())
                self._is_complete = True
        return None

    def list_files_to_prefetch(self, files_max: int) -> list[FileRangeToFetch]:
        """List up to `files_max` files that follow the file currently being copied, so that the caller can fetch them
        ahead of time.

        The list ends before any partly copied file, because the offset at which to resume is known only once that file
        is opened.
        """
        following = islice(self._missing, 1, 1 + files_max)
        with translate_os_errors("store the copy"):
            untouched = takewhile(lambda file: not path_exists(self._get_partial_file_path(file)), following)
            return [FileRangeToFetch(file.name, 0, file.size) for file in untouched]

    def write(self, name: str, offset: int, data: bytes) -> None:
        """Store `data`, the next bytes of the file `name` that this node is copying from another node. `name` and
        `offset` must be those that `next_range_to_fetch` returned. Raises DiskFullError if the disk is full.
        """
        file = self._missing[0]
        assert self._fd is not None and (name, offset) == (file.name, self._offset), (name, offset)
        if not 0 < len(data) <= file.size - offset:
            raise DamagedCopyError(
                name, f"the received data does not match the announced file size of {file.size} bytes", offset=offset
            )
        with translate_os_errors("store the copy"):
            self._offset = write_all_buffers(self._files, self._fd, [data], offset)
            self.done_bytes += len(data)
            if self._offset - self._synced >= FSYNC_INTERVAL_BYTES:
                self._fsync_or_delete_partial_file(file, self._fd)

    def close(self) -> None:
        """Stop copying from the other node, but keep the received files so that a later copy can resume. Calling this
        method again is harmless.
        """
        self._close_partial_file()
        self._log.reserve_temporary_space(0)

    def _close_partial_file(self) -> None:
        fd, self._fd = self._fd, None
        if fd is not None:
            self._files.close(fd)

    def _get_partial_file_path(self, file: OfferedSegment | OfferedDatabaseFile) -> Path:
        if isinstance(file, OfferedSegment):
            return self._staged.partial_segment_path(file)
        return self._staged.state / f"{file.name}{PARTIAL_FILE_SUFFIX}"

    def _open_partial_file(self, file: OfferedSegment | OfferedDatabaseFile) -> int:
        files, path = self._files, self._get_partial_file_path(file)
        fd = self._fd = files.open(path, create=not path_exists(path), write=True)
        # If an earlier copy attempt appended an index (footer) to this segment file, resume before that footer, because
        # the sending node may have added entries there since.
        footer = read_segment_footer(files, fd)
        self._offset = self._synced = min(footer[1] if footer else files.size(fd), file.size)
        self._is_resumed = self._offset > 0
        if self._is_resumed:
            files.truncate(fd, self._offset)
        self.done_bytes += self._offset
        return fd

    def _fsync_or_delete_partial_file(self, file: OfferedSegment | OfferedDatabaseFile, fd: int) -> None:
        try:
            self._files.fsync(fd)
        except OSError:
            # Delete the partly copied file. After a failed fsync, Linux keeps the data readable in the page cache but
            # never writes it, so a resumed copy would trust bytes that are not on disk.
            self._files.unlink(self._get_partial_file_path(file))
            raise
        self._synced = self._offset

    def _finish_received_file(self, file: OfferedSegment | OfferedDatabaseFile, fd: int) -> None:
        target = self._staged.state / file.name
        if isinstance(file, OfferedSegment):
            target = self._staged.verified_segment_path(file)
            try:
                self._verify_segment_and_add_footer(file, fd)
            except DamagedCopyError:
                self._close_partial_file()
                self._files.unlink(self._get_partial_file_path(file))
                self.done_bytes -= file.size
                # This file was resumed from an earlier attempt, so a crash on this node may have damaged it. Fetch the
                # file again instead of blaming the sending node.
                if self._is_resumed:
                    return
                raise
        self._fsync_or_delete_partial_file(file, fd)
        self._close_partial_file()
        self._files.rename(self._get_partial_file_path(file), target)
        self._files.sync_directory(target.parent)
        self._missing.popleft()

    def _verify_segment_and_add_footer(self, piece: OfferedSegment, fd: int) -> None:
        """Verify every record of a Raft log segment file that was copied from another node, and append the index of
        entry offsets so that the file need not be scanned again. Raises DamagedCopyError if the file is damaged or
        incomplete.
        """
        files, last = self._files, piece.stop - 1
        replay = SegmentScanner(files, fd, piece.header).run()
        index = replay.index
        # Check that the received segment file has both its last entry and its full length. The last entry alone is no
        # proof, because a repaired segment is padded with records that have the same index and term as the last entry.
        is_short = index.last_index < last or replay.end < self._find_records_end_offset(piece, fd)
        if is_short or index.term(last) != self._offer.last_term_of_segment(piece):
            raise DamagedCopyError(
                piece.name,
                f"at byte {replay.end}, {replay.fault or f'it ends without entry {last}'}",
                offset=replay.end,
                index=min(index.last_index + 1, last),
            )
        write_all_buffers(files, fd, [piece.header.pack()[0]], 0)
        footer = encode_segment_footer(index, replay.end, replay.previous)
        files.truncate(fd, write_all_buffers(files, fd, [footer], replay.end))

    def _find_records_end_offset(self, piece: OfferedSegment, fd: int) -> int:
        """Return the file offset at which the records of a copied Raft log segment should end, according to the next
        segment's header or the file's own footer. Returns 0 if neither is available.
        """
        for after in () if piece.header.packed else self._offer.segments:
            if after.header.previous_sequence == piece.header.sequence:
                return after.header.previous_end
        footer = read_segment_footer(self._files, fd)
        return footer[1] if footer else 0

    def _verify_staged_database(self) -> None:
        state, keep = self._staged.state, set[OfferedDatabaseFile]()
        try:
            with closing(StateStore.open_for_reading(state)) as database:
                database.verify_all_checksums()
                if (applied := database.applied()) != self._offer.applied:
                    raise DamagedDatabaseError(
                        state,
                        f"the copied database ends at Raft log entry {applied}, not at the entry "
                        "that the donor node announced",
                    )
            keep = set(self._offer.index_files)
        except NewerDataFormatError as error:
            raise UnusableDonorError(str(error)) from error
        except (DamagedDatabaseError, CorruptRecordError) as error:
            raise DamagedCopyError(ROCKSDB_DIRECTORY, str(error)) from error
        finally:
            self._remove_staged_database_files(
                keep=keep
                # Remove the files that RocksDB created while opening the copy, because those files are not synced to
                # disk.
            )


def remove_staged_copy(data_dir: Path) -> None:
    """Delete the directory in which files copied from another node are collected, unless the installation of those
    files has begun. This call blocks.
    """
    if not path_exists(data_dir / PENDING_FILE_OPERATIONS_FILE):
        with translate_os_errors("remove the copy"):
            remove_tree(LocalFileSystem(), data_dir / COPY_STAGING_DIRECTORY)


class StagingDirectoryPaths:
    """Builds the paths in the staging directory, where files copied from another node wait until they are installed."""

    def __init__(self, files: FileSystem, data_dir: Path, offer: CopyManifest) -> None:
        self._files = files
        self._cluster_id = offer.cluster_id
        self.path = data_dir / COPY_STAGING_DIRECTORY
        self.state = self.path / ROCKSDB_DIRECTORY
        self.offer = self.path / "offer"
        self.complete = self.path / "complete"

    def partial_segment_path(self, piece: OfferedSegment) -> Path:
        """Return the temporary `.part` path to which a Raft log segment file is written while it is being copied from
        another node.
        """
        header = piece.header
        return self.path / f"{self._cluster_id:x}-{header.segment_id.hex()}-{header.version}{PARTIAL_FILE_SUFFIX}"

    def verified_segment_path(self, piece: OfferedSegment) -> Path:
        """Return the path in the staging directory that a Raft log segment file gets once it has been completely copied
        from another node and verified.
        """
        return self.partial_segment_path(piece).with_suffix(f".{piece.stop}.{piece.name}")

    def list_verified_segments(self) -> list[OfferedSegment]:
        """List the Raft log segment files in the staging directory that were completely copied from another node and
        verified, newest first. This call blocks.
        """
        files, found = self._files, []
        for path in self.path.glob("*.*.*.segment"):
            _, stop, name = path.name.split(".", 2)
            with suppress(StorageError, ValueError), open_descriptor(files, path) as fd:
                header = read_segment_header(files, fd, Path(name))
                piece = OfferedSegment(header=header, stop=int(stop), size=files.size(fd))
                if self.verified_segment_path(piece) == path and read_segment_footer(files, fd) is not None:
                    found.append(piece)
        return sorted(found, key=lambda piece: (-piece.stop, piece.size))


def read_copy_manifest_file(path: Path) -> CopyManifest | None:
    """Read a saved list of the files that another node offered for copying, or return None if the saved file is missing
    or incomplete. This call blocks.
    """
    try:
        return CopyManifest.decode(path.read_bytes())
    except FileNotFoundError, StorageError:
        return None
