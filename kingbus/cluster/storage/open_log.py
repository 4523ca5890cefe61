"""Opens the Raft log in a directory, for writing or for reading only.

Opening reads the headers of all segment files and every record of the last file. Invalid bytes after the last valid
record are normally left from an interrupted write, and are cut off. But if the log records that those bytes had been
synced, data was lost, and opening fails.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from kingbus.base.inputs.units import format_size
from kingbus.base.problems import Problem, ProblemCode
from kingbus.cluster.storage.appender import RaftLogAppender
from kingbus.cluster.storage.at_rest import LogEncodingSettings, LogEncryptionKeyring
from kingbus.cluster.storage.crash_scan import (
    ScannedLogDirectory,
    TornWriteRemains,
    check_for_torn_write,
    find_log_segment_chain,
    require_matching_segment_identity,
    rewrite_unsynced_tail,
)
from kingbus.cluster.storage.errors import NotEnoughSpaceError, StorageError
from kingbus.cluster.storage.files import FileSystem, is_out_of_disk_space, open_descriptor
from kingbus.cluster.storage.record import LogStart
from kingbus.cluster.storage.segment import (
    PACKING_TEMP_FILE,
    PREALLOCATED_SEGMENT_FILE,
    REPAIR_TEMP_FILE,
    Segment,
    SegmentOffsetIndex,
    parse_segment_sequence_number,
)
from kingbus.raft.types import HardState


@dataclass(frozen=True, slots=True, kw_only=True)
class OpenedLogState:
    """The segment files and Raft state that were found when a Raft log was opened.

    `keys` are the encryption keys that the segments need. `torn_tail` describes the bytes of an interrupted write that
    were cut off, and `problems` should be logged. `appender` is None if the log was opened only for reading.
    """

    segments: Sequence[Segment]
    log_start: LogStart
    hard_state: HardState
    last_index: int
    keys: LogEncryptionKeyring
    torn_tail: TornWriteRemains | None
    problems: list[Problem] = field(default_factory=list)
    appender: RaftLogAppender | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class LogOpener:
    """Opens the Raft log in a directory for writing, or creates an empty log.

    `RaftLogStore.open` describes the settings. The callbacks `may_preallocate_segment` and `load_segment_index` are
    passed on to the `RaftLogAppender`, which writes the log.
    """

    files: FileSystem
    directory: Path
    segment_bytes: int
    reserve_bytes: int
    cluster_id: int
    member_id: int
    former_ids: Sequence[int]
    at_rest: LogEncodingSettings
    keys: LogEncryptionKeyring
    may_preallocate_segment: Callable[[int], bool]
    load_segment_index: Callable[[Segment], SegmentOffsetIndex]

    def run(self) -> OpenedLogState:
        """Open the Raft log for writing, or create an empty log, after cleaning up whatever a crash left behind. The
        caller must hold the log directory's lock. This call blocks.
        """
        files, directory = self.files, self.directory
        names = files.names(directory)
        for name in (PREALLOCATED_SEGMENT_FILE, REPAIR_TEMP_FILE, PACKING_TEMP_FILE):
            # Delete temporary segment files that the previous process left behind, because they may be incomplete.
            if name in names:
                files.unlink(directory / name)
        problems = self._check_free_disk_space()
        found = find_log_segment_chain(files, directory)
        segments = found.segments if found else []
        for segment in segments:
            require_matching_segment_identity(
                segment, cluster_id=self.cluster_id, member_id=self.member_id, former_ids=self.former_ids
            )
        keys = select_required_encryption_keys(self.keys, segments, {self.at_rest.key_id: directory})
        newest = segments[-1].header if segments else None
        appender = RaftLogAppender(
            files,
            directory,
            segment_bytes=self.segment_bytes,
            cluster_id=self.cluster_id or (newest.cluster_id if newest else 0),
            member_id=self.member_id or (newest.member_id if newest else 0),
            may_preallocate=self.may_preallocate_segment,
            load_index=self.load_segment_index,
            at_rest=self.at_rest,
            keys=keys,
        )
        torn_tail = None
        try:
            if found is None:
                appender.create_first_segment()
                appender.active_segment.index = appender.index
            else:
                torn_tail = self._resume_existing_log(appender, found)
                for path in found.obsolete_segment_paths:
                    files.unlink(path)
            appender.active_segment.end = appender.active_segment.file_bytes = appender.offset
            files.sync_directory(directory)
        except BaseException:
            appender.close()
            raise
        return OpenedLogState(
            segments=appender.segments,
            log_start=appender.log_start,
            hard_state=appender.hard_state,
            last_index=appender.last_index,
            keys=keys,
            torn_tail=torn_tail,
            problems=problems,
            appender=appender,
        )

    def _resume_existing_log(self, appender: RaftLogAppender, found: ScannedLogDirectory) -> TornWriteRemains | None:
        files, replay = self.files, found.last_segment_scan
        appender.segments = found.segments
        appender.hard_state = replay.hard_state
        appender.log_start = replay.log_start
        active = appender.active_segment
        active.index = replay.index
        fd = files.open(active.path, write=True)
        try:
            torn_tail = check_for_torn_write(files, fd, active, replay)
            # The previous process may have crashed before syncing its last valid records. Those records now count as
            # part of the Raft log, so write them again to make sure that they reach the disk.
            rewrite_unsynced_tail(files, fd, active, replay)
            # Cut off everything after the Raft log's last valid record, such as the remains of a write that a crash
            # interrupted.
            files.truncate(fd, replay.end)
            try:
                files.allocate(fd, max(self.segment_bytes, replay.end))
            except OSError as error:
                if not is_out_of_disk_space(error):
                    raise
                appender.space_exhausted = True
            files.fsync(fd)
        except BaseException:
            files.close(fd)
            raise
        appender.resume(
            fd=fd,
            offset=replay.end,
            previous=replay.previous,
            last_index=replay.index.last_index,
            head_end=replay.head_end,
        )
        return torn_tail

    def _check_free_disk_space(self) -> list[Problem]:
        files, directory = self.files, self.directory
        held = sum(
            files.file_bytes(directory / name)
            for name in files.names(directory)
            if parse_segment_sequence_number(name) is not None
        )
        free = files.free_bytes(directory)
        if held + free < 2 * self.segment_bytes:
            problem = (
                f"{directory} has {format_size(free)} free; two segments of "
                f"{format_size(self.segment_bytes)} are needed"
            )
            if not held:
                raise NotEnoughSpaceError(problem)
            # The disk is too full for new segment files, but the Raft log already has data. Only warn, so that the node
            # can still serve the stored binlog.
            return [
                Problem(
                    code=ProblemCode.MEMBER_WARNS,
                    text=problem,
                    action="free space on the disk of the data directory, and restart this node",
                )
            ]
        if held + free < self.reserve_bytes:
            problem = (
                f"{directory} holds {format_size(held)} and the file system has {format_size(free)} free: less than "
                f"the reserve of {format_size(self.reserve_bytes)}"
            )
            return [Problem(code=ProblemCode.DISK_SMALL, text=problem)]
        return []


def open_log_read_only(files: FileSystem, directory: Path, keys: LogEncryptionKeyring) -> OpenedLogState:
    """Open a stopped node's Raft log for reading, without changing any file. This call blocks.

    Raises StorageError if there is no log, CorruptRecordError if the log is damaged, and MissingEncryptionKeyError if
    `keys` lacks a needed key.
    """
    found = find_log_segment_chain(files, directory)
    if found is None:
        raise StorageError(f"{directory} holds no log")
    replay, last = found.last_segment_scan, found.segments[-1]
    with open_descriptor(files, last.path) as fd:
        torn_tail = check_for_torn_write(files, fd, last, replay)
    last.index, last.end = replay.index, replay.end
    return OpenedLogState(
        segments=found.segments,
        log_start=replay.log_start,
        hard_state=replay.hard_state,
        last_index=replay.index.last_index,
        keys=select_required_encryption_keys(keys, found.segments),
        torn_tail=torn_tail,
    )


def select_required_encryption_keys(
    keys: LogEncryptionKeyring, segments: Iterable[Segment], more: dict[str, Path] | None = None
) -> LogEncryptionKeyring:
    """Return a keyring with only the encryption keys that these Raft log segments need.

    `more` adds further required key ids, each with a path to name in an error. Raises MissingEncryptionKeyError if a
    required key is missing from `keys`.
    """
    needed = dict(more or {})
    for segment in segments:
        needed.setdefault(segment.header.key_id, segment.path)
    needed.pop("", None)
    for key_id, path in needed.items():
        keys.require_key(key_id, path)
    return keys.select_keys(needed)
