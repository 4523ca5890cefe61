"""Finds the segment files that form the Raft log in a directory, at node startup and for offline tools, and checks for
writes that a crash interrupted.

Each segment's header names the previous segment, and the log is the chain that leads back from the newest file. Other
segment files are left over from a truncation, purge or snapshot, and only wait to be deleted. All records of the newest
segment are read, but only the headers of the others.
"""

from collections.abc import Collection
from dataclasses import dataclass
from pathlib import Path

from kingbus.cluster.storage.errors import CorruptRecordError, WrongNodeIdentityError
from kingbus.cluster.storage.files import FileSystem, LocalFileSystem, open_descriptor, write_all_buffers
from kingbus.cluster.storage.record import SyncMarkRecord
from kingbus.cluster.storage.replay import (
    SCAN_READ_BYTES,
    SegmentScanner,
    examine_tail_after_valid_records,
    read_idle_sync_mark,
)
from kingbus.cluster.storage.segment import SYNC_MARK_FILE, Segment, parse_segment_sequence_number, read_segment_header


@dataclass(frozen=True, slots=True, kw_only=True)
class TornWriteRemains:
    """Describes the remains of a write that a crash interrupted: `invalid_bytes` invalid bytes at `offset`, after the
    last valid record of the Raft log. `reason` says why the bytes are invalid.
    """

    path: Path
    offset: int
    invalid_bytes: int
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ScannedLogDirectory:
    """The files found in a Raft log's directory: the log's segments in order, the result of scanning the last segment,
    and obsolete segment files that are no longer part of the log.
    """

    segments: list[Segment]
    last_segment_scan: SegmentScanner
    obsolete_segment_paths: list[Path]


def scan_last_segment(files: FileSystem, directory: Path) -> tuple[Segment, SegmentScanner] | None:
    """Find the newest Raft log segment file in `directory`, scan its records, and return the segment and the scan
    result. Returns None if there is no segment file. No file is changed.
    """
    names = {parse_segment_sequence_number(name) or 0: name for name in files.names(directory)}
    newest = max(names, default=0)
    if not newest:
        return None
    segment = _load_segment_header(files, directory / names[newest])
    if segment.header.packed:
        raise CorruptRecordError(
            segment.path,
            0,
            "this file is a packed segment, which cannot be the newest of the Raft log, so the "
            "segment after it is missing",
        )
    # `chain_start` is set only in segment files copied from another node. Such a file must not be the newest, because
    # Raft's vote is read from the newest file and would be the other node's vote.
    if segment.header.chain_start is not None:
        raise CorruptRecordError(
            segment.path,
            0,
            "this file was copied from another node and cannot be the newest of the Raft log, so "
            "the segment after it is missing",
        )
    with open_descriptor(files, segment.path) as fd:
        return segment, SegmentScanner(files, fd, segment.header).run()


def find_log_segment_chain(files: FileSystem, directory: Path) -> ScannedLogDirectory | None:
    """Find the segment files that form the Raft log in a directory, by following each segment's link to its
    predecessor. Returns None if there is no segment.

    No file is changed. Raises CorruptRecordError if a segment is missing or its header is damaged, and
    NewerDataFormatError. Use `check_for_torn_write` to check that the last segment ends correctly.
    """
    last = scan_last_segment(files, directory)
    if last is None:
        return None
    segment, replay = last
    paths = {
        sequence: directory / name
        for name in files.names(directory)
        if (sequence := parse_segment_sequence_number(name)) is not None and sequence != segment.sequence
    }
    segments = [segment]
    first_needed = replay.log_start.index + 1
    while segment.first_index > first_needed:
        sequence = segment.header.previous_sequence
        if sequence not in paths:
            # An older segment file is missing. Check the newest segment for damage before reporting that, because the
            # older file may have been purged, and damage could hide the record of the purge.
            _check_last_segment_torn_write(files, *last)
            if replay.fault:
                raise CorruptRecordError(
                    last[0].path,
                    replay.end,
                    f"{replay.fault}; also, segment file number {sequence} is missing, unless a "
                    "record after the damage said that it was purged",
                )
            raise CorruptRecordError(
                segment.path, 0, f"the previous segment file of the Raft log, number {sequence}, is missing"
            )
        segment = _load_segment_header(files, paths.pop(sequence))
        segments.append(segment)
    return ScannedLogDirectory(
        segments=segments[::-1], last_segment_scan=replay, obsolete_segment_paths=list(paths.values())
    )


def _check_last_segment_torn_write(files: FileSystem, segment: Segment, replay: SegmentScanner) -> None:
    with open_descriptor(files, segment.path) as fd:
        check_for_torn_write(files, fd, segment, replay)


def _load_segment_header(files: FileSystem, path: Path) -> Segment:
    with open_descriptor(files, path) as fd:
        header = read_segment_header(files, fd, path)
        return Segment(path=path, header=header, file_bytes=files.size(fd))


def check_for_torn_write(
    files: FileSystem, fd: int, segment: Segment, replay: SegmentScanner
) -> TornWriteRemains | None:
    """Check the bytes after the last valid record of the Raft log's newest segment file, to tell an interrupted write
    from corruption.

    Invalid bytes beyond the offset that is recorded as synced come from a write that was never acknowledged, and are
    returned as a `TornWriteRemains`. Invalid bytes before that offset mean that synced data was lost, and raise
    CorruptRecordError. Returns None if there are no invalid bytes.
    """
    # If the bytes after the last record are the segment's footer, they are no interrupted write: the process stopped
    # just before it created the next segment file.
    tail = examine_tail_after_valid_records(files, fd, segment.header, replay.end)
    reason = replay.fault or "zeros where a record should be"
    idle = read_idle_sync_mark(files, segment.path.parent / SYNC_MARK_FILE)
    synced = max(tail.synced_offset, get_synced_offset_from_idle_mark(segment, idle))
    if idle is not None and idle.position > segment.sequence:
        raise CorruptRecordError(
            segment.path,
            replay.end,
            "this is the newest Raft log file, but the segment after it, number "
            f"{idle.position}, once existed and is missing",
        )
    if synced > replay.end:
        raise CorruptRecordError(
            segment.path, replay.end, f"{reason}, although this Raft log file had been durable up to byte {synced}"
        )
    last_index = replay.index.last_index
    if replay.hard_state.commit > last_index or replay.log_start.index > last_index:
        raise CorruptRecordError(
            segment.path,
            replay.end,
            f"Raft entries are missing: the log ends at index {last_index}, but begins after "
            f"{replay.log_start.index} and is committed up to {replay.hard_state.commit}",
        )
    if replay.closed or not tail.bytes:
        return None
    return TornWriteRemains(path=segment.path, offset=replay.end, invalid_bytes=tail.bytes, reason=reason)


def get_synced_offset_from_idle_mark(segment: Segment, idle: SyncMarkRecord | None) -> int:
    """Return the offset up to which the Raft log segment file `segment` is known to have been synced, according to
    `idle`, the marker that is written whenever the log is idle.

    Returns 0 if there is no marker, or if the marker refers to another segment file.
    """
    if idle is None or idle.segment_id != segment.header.segment_id:
        return 0
    return idle.synced


def rewrite_unsynced_tail(files: FileSystem, fd: int, segment: Segment, replay: SegmentScanner) -> None:
    """After a restart, write the possibly unsynced end of the Raft log's newest segment file again, so that the
    caller's next fsync really stores it. This call blocks.

    After a failed fsync, Linux treats the pages as written: they stay readable in the page cache, but no later fsync
    writes them. So everything after the last offset that the previous process recorded as synced is rewritten. The
    bytes stay the same, so a crash during the rewrite does no harm.
    """
    idle = read_idle_sync_mark(files, segment.path.parent / SYNC_MARK_FILE)
    synced = max(replay.synced, replay.head_end, get_synced_offset_from_idle_mark(segment, idle))
    for at in range(synced, replay.end, SCAN_READ_BYTES):
        data = files.pread(fd, min(SCAN_READ_BYTES, replay.end - at), at)
        write_all_buffers(files, fd, [data], at)


def require_matching_segment_identity(
    segment: Segment, *, cluster_id: int, member_id: int, former_ids: Collection[int] = ()
) -> None:
    """Raise WrongNodeIdentityError if the header of a Raft log segment file names another cluster or node than the
    given ids.

    An id of 0 means unknown, and matches any id. `former_ids` are also accepted as the cluster id: they are this
    cluster's ids from before `--force-new-cluster`.
    """
    for what, mine, found in (
        ("cluster", cluster_id, segment.header.cluster_id),
        ("member", member_id, segment.header.member_id),
    ):
        if what == "cluster" and found in former_ids:
            continue
        if mine and found and mine != found:
            raise WrongNodeIdentityError(f"{segment.path} belongs to {what} {found:x}, not {mine:x}")


def log_has_raft_state(directory: Path, files: FileSystem | None = None) -> bool:
    """Return whether a cluster member has ever run in this directory, that is, whether the Raft log has a hard state
    (term, vote, commit index) or a snapshot.

    The hard state is the last record of a member's first write. Entries without a hard state are left from a write that
    a crash interrupted before it was acknowledged. No file is read if there are several segments. Raises
    CorruptRecordError if the records that decide the question are damaged.
    """
    found = _scan_log_if_single_segment(directory, files or LocalFileSystem())
    if found is None or isinstance(found, bool):
        return bool(found)
    return bool(found.log_start.index or not found.hard_state.is_empty)


def has_incomplete_first_write(directory: Path, files: FileSystem | None = None) -> bool:
    """Return whether a crash interrupted the very first write to this Raft log, which left entries but no term, vote or
    commit index.
    """
    found = _scan_log_if_single_segment(directory, files or LocalFileSystem())
    if found is None or isinstance(found, bool):
        return False
    return bool(found.entries and not found.log_start.index and found.hard_state.is_empty)


def has_seen_no_election(directory: Path) -> bool:
    """Return whether the Raft log is missing, or is still in the term in which its founder wrote the first entries."""
    found = _scan_log_if_single_segment(directory, LocalFileSystem())
    if found is None or isinstance(found, bool):
        return not found
    return not found.log_start.index and found.hard_state.term <= 1


def discard_torn(directory: Path, files: FileSystem | None = None) -> bool:
    """Delete the Raft log if a crash interrupted its very first write, so that the node starts again with an empty log.

    Returns whether the log was deleted. This call blocks.
    """
    files = files or LocalFileSystem()
    if not has_incomplete_first_write(directory, files):
        return False
    for name in files.names(directory):
        if parse_segment_sequence_number(name) is not None:
            files.unlink(directory / name)
    files.sync_directory(directory)
    return True


def _scan_log_if_single_segment(directory: Path, files: FileSystem) -> SegmentScanner | bool | None:
    """Scan the Raft log's records if the log has exactly one segment file, and return the scanner.
    Without scanning, return True if there are several segment files, and None if there is no segment file.
    """
    try:
        names = files.names(directory)
    except FileNotFoundError:
        return None
    if sum(parse_segment_sequence_number(name) is not None for name in names) > 1:
        return True
    found = find_log_segment_chain(files, directory)
    if found is None:
        idle = read_idle_sync_mark(files, directory / SYNC_MARK_FILE)
        if idle is not None:
            gone = f"it names segment number {idle.position}, which is missing"
            raise CorruptRecordError(directory / SYNC_MARK_FILE, 0, gone)
        return None
    if found.last_segment_scan.hard_state.is_empty:
        # The Raft log has no term or vote. Raise CorruptRecordError if that record was written and then destroyed,
        # because the log must not be taken for a new one.
        _check_last_segment_torn_write(files, found.segments[-1], found.last_segment_scan)
    return found.last_segment_scan
