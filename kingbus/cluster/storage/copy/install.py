"""Installs the files that were copied from another node as the Raft log and RocksDB database of this node, which must
be stopped.

The copied segment files get new headers that link them to the local log, and a new, empty segment follows them. Raft's
term and vote are read only from the last segment, so this node never inherits the other node's vote.
"""

from dataclasses import replace
from pathlib import Path

from kingbus.cluster.storage.appender import encode_segment_initial_records
from kingbus.cluster.storage.at_rest import LogEncryptionKeyring
from kingbus.cluster.storage.copy.errors import StaleCopyManifestError, UnusableDonorError, translate_os_errors
from kingbus.cluster.storage.copy.offer import CopyManifest
from kingbus.cluster.storage.copy.plan import plan_segment_copy
from kingbus.cluster.storage.copy.staging import StagingDirectoryPaths, read_copy_manifest_file
from kingbus.cluster.storage.crash_scan import (
    ScannedLogDirectory,
    check_for_torn_write,
    find_log_segment_chain,
    rewrite_unsynced_tail,
)
from kingbus.cluster.storage.directory import AtomicFileChanges, DataDirectory
from kingbus.cluster.storage.files import FileSystem, LocalFileSystem, open_descriptor, write_and_sync_new_file
from kingbus.cluster.storage.layout import LOG_START_SNAPSHOT_FILE
from kingbus.cluster.storage.record import RECORD_HEADER_BYTES, RECORD_HEADER_STRUCT
from kingbus.cluster.storage.replay import SegmentScanner
from kingbus.cluster.storage.segment import (
    SegmentHeader,
    encode_segment_footer,
    format_segment_file_name,
    read_segment_footer,
)
from kingbus.cluster.storage.snapshot_files import decode_log_start_snapshot
from kingbus.cluster.storage.stored_entries import RaftLogReader
from kingbus.raft.types import HardState


def install_copied_files(directory: DataDirectory, offer: CopyManifest, *, files: FileSystem | None = None) -> None:
    """Replace this stopped node's Raft log and RocksDB database with the files that were copied from another node into
    the staging directory.

    This call blocks and raises StorageErrors. After an error or a crash, the next opening of the data directory either
    finds the old files or completes the installation.
    """
    files = files or LocalFileSystem()
    staged = StagingDirectoryPaths(files, directory.path, offer)
    with translate_os_errors("install the copy"):
        if read_copy_manifest_file(staged.complete) != offer:
            raise StaleCopyManifestError("the copy of the donor node's files is not complete")
        switch = _plan_install_file_operations(files, directory, offer, staged)
        switch.add_rename(staged.state, directory.rocksdb_path)
        switch.remove(staged.path)
        switch.apply_changes(files)


def free_space_for_copy(directory: DataDirectory, offer: CopyManifest, *, files: FileSystem | None = None) -> None:
    """Free disk space before another node's files are copied, by deleting this node's RocksDB database and the Raft log
    entries that the other node has already purged.

    The next start rebuilds the database from the other node's `log-start` file. This call blocks, and raises the same
    errors as `install_copied_files`.
    """
    files, start, kept = (files or LocalFileSystem(), offer.start, decode_log_start_snapshot(offer.start_file))
    if kept is None or kept.index != start.index:
        raise UnusableDonorError("the donor node lacks the saved relay state for the start of its Raft log")
    staged = StagingDirectoryPaths(files, directory.path, offer)
    with translate_os_errors("free disk space for the files to be copied from the donor node"):
        empty = staged.path / "empty"
        files.make_directory(empty)
        at_start = replace(offer, applied=start.index, applied_term=start.term)
        switch = _plan_install_file_operations(files, directory, at_start, staged)
        switch.add_rename(empty, directory.rocksdb_path)
        switch.apply_changes(files)


class _StoppedNodeLogView(RaftLogReader):
    """A view of a stopped node's Raft log, for planning which segment files to keep. Opening the view syncs the log to
    its end. No entry's data is read, so no encryption keys are needed.
    """

    def __init__(self, files: FileSystem, found: ScannedLogDirectory) -> None:
        super().__init__(files=files, cache_bytes=0, keys=LogEncryptionKeyring())
        active, replay = found.segments[-1], found.last_segment_scan
        with open_descriptor(files, active.path, write=True) as fd:
            check_for_torn_write(files, fd, active, replay)
            rewrite_unsynced_tail(files, fd, active, replay)
            files.fsync(fd)
        active.index, active.file_bytes = replay.index, replay.end
        self._log_start, self._last_index = replay.log_start, replay.index.last_index
        self._set_segments(tuple(found.segments))
        # Close the pool of file descriptors, so that later reads keep no segment file open. This read-only view of the
        # Raft log needs no cleanup then.
        self._pool.close()


def _plan_install_file_operations(
    files: FileSystem, directory: DataDirectory, offer: CopyManifest, staged: StagingDirectoryPaths
) -> AtomicFileChanges:
    """Plan the renames, writes and removals that combine this node's Raft log with the segment files copied from
    another node.

    The plan is returned without being carried out; this function itself writes only to the staging directory.
    """
    log_path, identity = directory.log_path, directory.identity
    found = find_log_segment_chain(files, log_path)
    if found is None or identity is None or identity.cluster_id != offer.cluster_id:
        raise UnusableDonorError(
            f"the data directory {directory.path} has no log that belongs to the donor node's cluster"
        )
    log, state = _StoppedNodeLogView(files, found), found.last_segment_scan.hard_state
    plan = plan_segment_copy(offer, log, state.commit, staged.list_verified_segments())
    active = found.segments[-1].header
    fresh = replace(
        active,
        first_index=plan.last_index + 1,
        previous_term=log.term(plan.last_index) if plan.last_index > offer.applied else offer.applied_term,
        previous_end=0,
        segment_id=files.random_bytes(16),
    )
    switch = AtomicFileChanges(directory.path)
    before = plan.kept_local_segments[-1].header if plan.kept_local_segments else None
    source = log_path / plan.kept_local_segments[-1].name if plan.kept_local_segments else log_path
    for sequence, piece in enumerate((*plan.copied_segments, None), active.sequence + 1):
        header = replace(piece.header, chain_start=piece.header.crc) if piece else fresh
        end = 0
        if before is not None:
            end, footer = _segment_end_and_footer(files, source, before, header, found)
            if footer:
                switch.write(_get_segment_path(log_path, before), end, footer, is_end=True)
            # A segment's header stores the size that the previous segment had before any packing, so keep that larger
            # value if the previous file is packed.
            if before.packed:
                end = max(end, header.previous_end)
        before = replace(
            header,
            sequence=sequence,
            previous_sequence=before.sequence if before else 0,
            previous_end=end,
            cluster_id=identity.cluster_id,
            member_id=identity.member_id,
        )
        if piece is not None:
            source = staged.verified_segment_path(piece)
            switch.write(_get_segment_path(log_path, before), 0, before.pack()[0])
        else:
            source = staged.path / "head"
            conf = max(found.last_segment_scan.log_start, offer.start, key=lambda each: each.conf_index)
            start = replace(conf, index=offer.start.index, term=offer.start.term)
            write_and_sync_new_file(
                files, source, encode_segment_initial_records(before, start, _hard_state_after_copy(state, offer))[0]
            )
        switch.add_rename(source, _get_segment_path(log_path, before))
    kept = {piece.name for piece in plan.kept_local_segments}
    for segment in found.segments:
        if segment.path.name not in kept:
            switch.remove(segment.path)
    if offer.start_file:
        write_and_sync_new_file(files, staged.path / LOG_START_SNAPSHOT_FILE, offer.start_file)
        switch.add_rename(staged.path / LOG_START_SNAPSHOT_FILE, directory.path / LOG_START_SNAPSHOT_FILE)
    return switch


def _get_segment_path(log_path: Path, header: SegmentHeader) -> Path:
    return log_path / format_segment_file_name(header.sequence, header.first_index)


def _hard_state_after_copy(own: HardState, offer: CopyManifest) -> HardState:
    """Return the Raft term, vote and commit index that this node has after installing another node's files.

    This node adopts the other node's term if that term is higher, as it would with a Raft snapshot. A deposed leader
    therefore cannot count the copied entries towards its own majority.
    """
    commit = max(own.commit, offer.applied)
    if offer.term > own.term:
        return HardState(term=offer.term, commit=commit)
    return HardState(own.term, own.vote, commit)


def _segment_end_and_footer(
    files: FileSystem, path: Path, header: SegmentHeader, after: SegmentHeader, own: ScannedLogDirectory
) -> tuple[int, bytes]:
    """Return the offset at which a Raft log segment file must end so that the segment `after` can follow, and the
    footer to write at that offset.

    The footer is empty if the existing footer stays valid. Entries that the next segment also contains are cut off, so
    that they do not take disk space twice.
    """
    with open_descriptor(files, path) as fd:
        is_active = path == own.segments[-1].path
        if not is_active and (closed := read_segment_footer(files, fd)) is not None:
            (index, end), footer = closed, b""
        else:
            replay = own.last_segment_scan if is_active else SegmentScanner(files, fd, header).run()
            index, end = replay.index, replay.end
            footer = encode_segment_footer(index, end, replay.previous)
        last = after.first_index - 1
        if index.last_index < last or index.term(last) != after.previous_term:
            raise UnusableDonorError(f"the copied Raft log segments do not continue from entry {last} in {path}")
        if (shorter := index.find_truncation_point(after.first_index)) is not None:
            index, end = shorter
            footer = encode_segment_footer(
                index, end, RECORD_HEADER_STRUCT.unpack(files.pread(fd, RECORD_HEADER_BYTES, end))[1]
            )
    return end, footer
