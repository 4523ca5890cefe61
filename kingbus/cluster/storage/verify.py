"""Checks a stopped node's whole Raft log for corruption, without changing it, for `kingbus storage verify`.

The check covers each record's checksums and its link to the previous record, the order of indexes and terms, each
closed segment file's offset index, and that no segment file is missing. Compressed data is decompressed. Encrypted data
is decrypted if its key is given; otherwise only its checksum is checked.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from kingbus.cluster.storage.at_rest import LogEncryptionKeyring
from kingbus.cluster.storage.crash_scan import check_for_torn_write, find_log_segment_chain
from kingbus.cluster.storage.errors import CorruptRecordError, StorageError
from kingbus.cluster.storage.files import FileSystem, LocalFileSystem, open_descriptor
from kingbus.cluster.storage.layout import LOCK_FILE
from kingbus.cluster.storage.replay import SegmentScanner
from kingbus.cluster.storage.segment import (
    Segment,
    is_segment_complete,
    parse_segment_sequence_number,
    read_segment_footer,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class VerifyProgress:
    """One progress report while a stopped node's Raft log is checked for corruption.

    `problem` is the first damage found, after which there are no more reports. `torn_tail_bytes`, in the last report,
    counts the harmless bytes that an interrupted write left after the log's end. `unopened` counts the entries that
    could not be decrypted because their key was not given.
    """

    path: Path
    verified_bytes: int
    total_bytes: int
    entries: int
    last_index: int
    torn_tail_bytes: int = 0
    unopened: int = 0
    problem: StorageError | None = None


def verify_raft_log_records(
    directory: Path, *, files: FileSystem | None = None, keys: LogEncryptionKeyring | None = None
) -> Iterator[VerifyProgress]:
    """Check every record of the Raft log in `directory` for corruption, and yield a progress report after each MiB.
    This call blocks.

    The check stops at the first problem, which is in the last report. Raises DirectoryInUseError if a node has the log
    open, and StorageError if there is no log.
    """
    files = files or LocalFileSystem()
    try:
        names = files.names(directory)
    except OSError as error:
        raise StorageError(f"cannot read the log in {directory}: {error}") from error
    if not any(parse_segment_sequence_number(name) is not None for name in names):
        raise StorageError(f"{directory} holds no log")
    lock = files.lock(directory / LOCK_FILE)
    try:
        yield from _verify_segments(files, directory, keys if keys is not None else LogEncryptionKeyring())
    finally:
        files.unlock(lock)


def _verify_segments(files: FileSystem, directory: Path, keys: LogEncryptionKeyring) -> Iterator[VerifyProgress]:
    done = entries = last_index = unopened = 0
    path, total, tail_bytes = directory, 0, 0
    try:
        found = find_log_segment_chain(files, directory)
        assert found is not None
        total = sum(segment.file_bytes for segment in found.segments)
        for position, segment in enumerate(found.segments):
            path = segment.path
            after = found.segments[position + 1 :]
            with open_descriptor(files, path) as fd:
                replay = SegmentScanner(files, fd, segment.header, keys=keys)
                for reached in replay.steps():
                    yield VerifyProgress(
                        path=path,
                        verified_bytes=done + reached,
                        total_bytes=total,
                        entries=entries + replay.entries,
                        last_index=replay.index.last_index,
                    )
                tail_bytes = _verify_end_and_count_torn_bytes(files, fd, segment, replay, after[0] if after else None)
            done += segment.file_bytes
            entries += replay.entries
            unopened += replay.unopened
            last_index = replay.index.last_index
    except StorageError as problem:
        yield VerifyProgress(
            path=path, verified_bytes=done, total_bytes=total, entries=entries, last_index=last_index, problem=problem
        )
        return
    yield VerifyProgress(
        path=path,
        verified_bytes=total,
        total_bytes=total,
        entries=entries,
        last_index=last_index,
        torn_tail_bytes=tail_bytes,
        unopened=unopened,
    )


def _verify_end_and_count_torn_bytes(
    files: FileSystem, fd: int, segment: Segment, replay: SegmentScanner, after: Segment | None
) -> int:
    """Check that a scanned Raft log segment file ends correctly, and raise CorruptRecordError if not.

    Returns the number of bytes that an interrupted write left at the end of the newest segment, and 0 for any other
    segment.
    """
    if after is None:
        tail = check_for_torn_write(files, fd, segment, replay)
        return tail.invalid_bytes if tail is not None else 0
    path = segment.path
    if not is_segment_complete(segment.header, replay.index, replay.end, after.header):
        raise CorruptRecordError(path, replay.end, replay.fault or "zeros where a record should be")
    if read_segment_footer(files, fd) != (replay.index, replay.end):
        raise CorruptRecordError(
            path,
            replay.end,
            "the index of entry offsets at the end of this segment file is damaged; all entries are intact",
        )
    last = after.first_index - 1
    if replay.index.last_index < last or (
        last >= segment.first_index and replay.index.term(last) != after.header.previous_term
    ):
        raise CorruptRecordError(
            path,
            replay.end,
            f"Raft log entry {last} is missing from this file, or has another term than the next segment expects",
        )
    return 0
