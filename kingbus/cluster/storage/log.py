"""Writes the Raft log to disk, and implements the Raft core's `Storage` interface.

`open_log.py` opens the log, and `stored_entries.py` reads its entries.

Threads: `write`, `note_idle`, `truncate_before` and `close` run in a thread, one at a time. `publish`, the methods of
`raft.storage.Storage`, `cached` and the setters run on the event loop. `read` runs in any thread at any time. Nobody
sees the result of a `write` before `publish`, which must follow each `write` before the next one; `write_single_entry`
and `publish_single_entry` are such a pair too. The few structures that readers share are changed under a lock, which
nobody holds while reading or writing a file.

A directory with a log looks like this:

    LOCK                                          held while open
    0000000001-00000000000000000001.segment       sequence number, first index
    0000000002-00000000000000004711.segment
    next.segment                                  room reserved for the next one
    repair.segment                                one that is being repaired
    packing.segment                               one that is being packed
    synced                                        how far the log was durable when last idle
"""

from collections import deque
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from kingbus.base.inputs.units import format_size
from kingbus.base.problems import Problem
from kingbus.cluster.storage.appender import LogWriteResult, RaftLogAppender
from kingbus.cluster.storage.at_rest import (
    PLAIN_LOG_ENCODING,
    LogEncodingSettings,
    LogEncodingStatus,
    LogEncryptionKeyring,
    decrypt_span_summary,
    encrypt_span_summary,
)
from kingbus.cluster.storage.crash_scan import TornWriteRemains
from kingbus.cluster.storage.errors import DiskFullError, FatalStorageError, StorageError
from kingbus.cluster.storage.files import FileSystem, LocalFileSystem
from kingbus.cluster.storage.layout import LOCK_FILE
from kingbus.cluster.storage.open_log import LogOpener, OpenedLogState, open_log_read_only
from kingbus.cluster.storage.record import LogStart
from kingbus.cluster.storage.segment import Segment
from kingbus.cluster.storage.stored_entries import RaftLogReader
from kingbus.raft.storage import SnapshotTemporarilyUnavailableError
from kingbus.raft.types import ConfState, Entry, HardState, Snapshot

ENTRY_CACHE_BYTES = 64 << 20
"""The default size of the memory cache for the newest Raft log entries. It fits the uncommitted entries (48 MiB) and
the entries being sent to a follower (16 MiB). With a smaller cache, a busy leader would have to read those entries back
from disk.
"""
FREE_SPACE_MARGIN_BYTES_MAX = 64 << 20
"""The Raft log reports itself as full while this much of its disk space is still free. The margin is for Raft's own
small entries, such as membership changes, and for space that stays unused at the end of a segment file.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class RaftLogWriteRequest:
    """The Raft log entries, hard state (term, vote, commit index) and snapshot to be stored by one call of
    `RaftLogStore.write`.

    An entry whose index is not above the previous entry's index replaces that entry and all later entries. `hard_state`
    is None if it is unchanged. A `snapshot` is applied first, and replaces the whole log with an empty log that starts
    after the snapshot. Without `must_sync`, a crash may lose this write and all later writes up to the next sync.
    """

    entries: Sequence[Entry] = ()
    hard_state: HardState | None = None
    snapshot: Snapshot | None = None
    must_sync: bool = True


class RaftLogStore(RaftLogReader):
    """A node's Raft log on disk, stored in segment files, with methods to append, read and purge entries. Create it
    with `RaftLogStore.open`.
    """

    def __init__(
        self,
        directory: Path,
        *,
        files: FileSystem,
        segment_bytes: int,
        reserve_bytes: int,
        index_bytes: int,
        cache_bytes: int,
        at_rest: LogEncodingSettings = PLAIN_LOG_ENCODING,
        keys: LogEncryptionKeyring | None = None,
    ) -> None:
        super().__init__(
            files=files, cache_bytes=cache_bytes, keys=keys if keys is not None else LogEncryptionKeyring()
        )
        self.directory: Final = directory
        """The directory that contains the Raft log's segment files."""
        self.segment_bytes: Final = segment_bytes
        """The size in bytes at which a segment file of the Raft log is full, and the next file is started."""
        self.reserve_bytes = reserve_bytes
        self.index_bytes = index_bytes
        """The bytes of the node's disk budget (`reserve-data-size`) that are set aside for the RocksDB database, and
        that the Raft log must not use. The code that opens the database sets this value.
        """
        self.packing_bytes = 0
        """The disk space taken by the temporary file into which a Raft log segment is currently being packed. This
        space counts against `reserve-data-size`.
        """
        self._loans: dict[str, int] = {}
        self._lent_bytes = 0
        self.preallocates = True
        """Whether the Raft log allocates the disk space of its next segment file in advance. If not, that space is
        available for packing old segment files.
        """
        self.at_rest: Final = at_rest
        """The settings with which new Raft log entries are compressed and encrypted on disk."""
        self.problems: list[Problem] = []
        self.torn_tail: TornWriteRemains | None = None

        self._file_lock: int | None = None
        self._hard_state = HardState()

        self._snapshot_source: Callable[[], Snapshot] | None = None
        # The newest cluster membership (voters and learners), with the Raft log index at which it took effect. It is
        # saved to disk along with the next write.
        self._conf = (0, ConfState())

        self._appender: RaftLogAppender | None = None
        self._unpublished: tuple[RaftLogWriteRequest, LogWriteResult] | None = None
        # The start and end offsets, in the segment file, of the Raft log entry that `write_single_entry` has written
        # and `publish_single_entry` has not yet made visible to readers.
        self._fast_path_write: tuple[int, int] | None = None
        self._obsolete: deque[Segment] = deque()
        self._failed: FatalStorageError | None = None

    @classmethod
    def open(
        cls,
        directory: Path,
        *,
        segment_bytes: int,
        reserve_bytes: int,
        index_bytes: int = 0,
        cache_bytes: int = ENTRY_CACHE_BYTES,
        cluster_id: int = 0,
        member_id: int = 0,
        former_ids: Sequence[int] = (),
        files: FileSystem | None = None,
        at_rest: LogEncodingSettings = PLAIN_LOG_ENCODING,
        keys: LogEncryptionKeyring | None = None,
    ) -> Self:
        """Open the Raft log in a directory, or create an empty log. This call blocks.

        The cluster and member ids are written into new segment files, and compared with the ids in existing files
        unless either is 0. `former_ids` are earlier cluster ids that old segments may have. The log may use
        `reserve_bytes` of disk space, less the `index_bytes` set aside for RocksDB. `at_rest` gives the compression and
        encryption of new entries; existing entries stay as they are. `keys` and the key of `at_rest` decrypt entries,
        and only the keys in use are kept. The caller should log the result's `problems` and `torn_tail`.

        Raises DirectoryInUseError, NotEnoughSpaceError, CorruptRecordError, NewerDataFormatError,
        WrongNodeIdentityError, MissingEncryptionKeyError if a segment is encrypted with an unknown key, and
        StorageError if the directory cannot be used at all.
        """
        if reserve_bytes < 2 * segment_bytes:
            raise StorageError(
                f"the Raft log's disk space (reserve-data-size) of {format_size(reserve_bytes)} "
                f"is less than two segments of {format_size(segment_bytes)}",
                hint="make reserve-data-size larger or segment-size smaller",
            )
        files = files or LocalFileSystem()
        held = list(keys or ()) + ([at_rest.key] if at_rest.key is not None else [])
        store = cls(
            directory,
            files=files,
            segment_bytes=segment_bytes,
            reserve_bytes=reserve_bytes,
            index_bytes=index_bytes,
            cache_bytes=cache_bytes,
            at_rest=at_rest,
            keys=LogEncryptionKeyring(held),
        )
        try:
            files.make_directory(directory)
            store._file_lock = files.lock(directory / LOCK_FILE)
            try:
                opening = LogOpener(
                    files=files,
                    directory=directory,
                    segment_bytes=segment_bytes,
                    reserve_bytes=reserve_bytes,
                    cluster_id=cluster_id,
                    member_id=member_id,
                    former_ids=former_ids,
                    at_rest=at_rest,
                    keys=store.keys,
                    may_preallocate_segment=store._may_preallocate_next_segment,
                    load_segment_index=store._get_segment_index,
                )
                store._take(opening.run())
            except BaseException:
                store.abandon()
                raise
        except OSError as error:
            raise StorageError(f"cannot open the log in {directory}: {error}") from error
        return store

    @classmethod
    def open_for_reading(
        cls, directory: Path, *, files: FileSystem | None = None, keys: LogEncryptionKeyring | None = None
    ) -> Self:
        """Open a stopped node's Raft log read-only, for offline tools. This call blocks.

        The remains of an interrupted last write are ignored instead of being cut off. Raises the same errors as `open`,
        including MissingEncryptionKeyError if `keys` lacks a segment's key, and StorageError if there is no log.
        """
        files = files or LocalFileSystem()
        store = cls(directory, files=files, segment_bytes=1, reserve_bytes=1, index_bytes=0, cache_bytes=0, keys=keys)
        try:
            store._file_lock = files.lock(directory / LOCK_FILE)
            try:
                store._take(open_log_read_only(files, directory, store.keys))
            except BaseException:
                store.abandon()
                raise
        except OSError as error:
            raise StorageError(f"cannot read the log in {directory}: {error}") from error
        return store

    def _take(self, opened: OpenedLogState) -> None:
        """Initialize this object with the segment files, Raft state and encryption keys that were found when the Raft
        log was opened.
        """
        self.keys, self.torn_tail = opened.keys, opened.torn_tail
        self.problems += opened.problems
        self._appender = opened.appender
        self._log_start = opened.log_start
        self._conf = (opened.log_start.conf_index, opened.log_start.conf_state)
        self._hard_state = opened.hard_state
        self._last_index = opened.last_index
        self._set_segments(tuple(opened.segments))

    def close(self) -> None:
        """Sync the Raft log, record on disk that all of it is synced, and close its files. This call blocks; calling it
        again is harmless.
        """
        try:
            if self._failed is None and self._appender is not None:
                self.note_idle()
        finally:
            self.abandon()

    def abandon(self) -> None:
        """Close the Raft log's files and release its directory lock, without writing or syncing anything."""
        if self._appender is not None:
            self._appender.close()
            self._appender = None
        self._pool.close()
        if self._file_lock is not None:
            self.files.unlock(self._file_lock)
            self._file_lock = None

    def write(self, write: RaftLogWriteRequest) -> None:
        """Write entries, Raft state or a snapshot to the Raft log, with one vectored write and at most one sync. This
        call blocks.

        Readers see nothing of the write until `publish` is called. Raises FatalStorageError if the disk fails, after
        which the process must end. Raises DiskFullError if the disk is full; nothing was changed then, and the write
        may be repeated.
        """
        assert self._unpublished is None and self._fast_path_write is None, "publish the write before"
        appender = self._require_appender()
        hard_state = write.hard_state if write.hard_state != appender.hard_state else None
        log_start = self._get_unsaved_membership_record(appender)
        try:
            self._delete_obsolete_segments()
            if write.snapshot is not None:
                log_start = _log_start_of_snapshot(write.snapshot)
            change = appender.append(
                write.entries,
                hard_state=hard_state,
                log_start=log_start,
                restart=write.snapshot is not None,
                sync=write.must_sync or write.snapshot is not None,
            )
        except DiskFullError:
            raise
        except OSError as error:
            raise self._record_fatal_storage_error("writing the log", error) from error
        except StorageError, AssertionError:
            # Refuse all later writes to the Raft log, because this write failed partway, and the file may no longer
            # match the writer's state in memory.
            self._failed = FatalStorageError(
                "the Raft log accepts no more writes, because an earlier write failed partway"
            )
            raise
        self._unpublished = (write, change)

    def write_single_entry(self, entry: Entry, hard_state: HardState) -> None:
        """Write and sync a single Raft log entry, as a faster alternative to `write` for the common case.

        The bytes written and the errors are those of `write`, to which this method falls back in any unusual case. This
        call blocks, and `publish_single_entry` must follow.
        """
        assert self._unpublished is None and self._fast_path_write is None, "publish the write before"
        appender = self._appender
        if appender is not None and self._failed is None and not self._obsolete:
            start = appender.log_start
            if self._conf == (start.conf_index, start.conf_state):
                try:
                    self._fast_path_write = appender.append_single_entry(entry, hard_state)
                except OSError as cause:
                    raise self._record_fatal_storage_error("writing the log", cause) from cause
        if self._fast_path_write is None:
            self.write(RaftLogWriteRequest(entries=(entry,), hard_state=hard_state))

    def note_idle(self) -> bool:
        """Record on disk that the whole Raft log is synced. Call this after a second without writes.

        With that record, a restart can tell corruption of the newest entries from an interrupted write. Returns False
        if there was nothing new to record. If the segment file being written is damaged, that file is closed first, so
        that it can be repaired and no Raft vote depends on it. This call blocks.
        """
        appender = self._require_appender()
        try:
            if appender.active_segment in self.damages:
                with suppress(DiskFullError):
                    self._publish_write_result(appender.start_new_segment())
            self._delete_obsolete_segments()
            return appender.note_idle()
        except OSError as error:
            raise self._record_fatal_storage_error("syncing the log", error) from error

    def truncate_before(self, index: int) -> None:
        """Purge all Raft log entries below `index`, and delete the segment files that contain only such entries.

        The caller must first have synced the results of applying those entries to the RocksDB database. Readers see the
        new start of the log at once. This call blocks, and raises DiskFullError if the disk is full.
        """
        assert self._unpublished is None and self._fast_path_write is None, "publish the write before"
        assert index <= self._last_index + 1, (index, self._last_index)
        if index <= self.first_index():
            return
        appender = self._require_appender()
        old = self._get_unsaved_membership_record(appender) or appender.log_start
        start = LogStart(
            index=index - 1, term=self.term(index - 1), conf_index=old.conf_index, conf_state=old.conf_state
        )
        try:
            change = appender.append(log_start=start)
            change.obsolete_segments += appender.drop_segments_before(index)
            change.segments = tuple(appender.segments)
            self._publish_write_result(change)
            with self._lock:
                self._checked.drop_ranges_before_index(index)
            self._delete_obsolete_segments()
        except OSError as error:
            raise self._record_fatal_storage_error("truncating the log", error) from error

    def _require_appender(self) -> RaftLogAppender:
        if self._failed is not None:
            raise self._failed
        if self._appender is None:
            raise StorageError(f"the log in {self.directory} is closed")
        return self._appender

    def _record_fatal_storage_error(self, operation: str, error: OSError) -> FatalStorageError:
        self._failed = FatalStorageError(f"{operation} in {self.directory}: {error}")
        return self._failed

    def _get_unsaved_membership_record(self, appender: RaftLogAppender) -> LogStart | None:
        index, state = self._conf
        known = appender.log_start
        if (index, state) == (known.conf_index, known.conf_state):
            return None
        return LogStart(index=known.index, term=known.term, conf_index=index, conf_state=state)

    def _delete_obsolete_segments(self) -> None:
        """Delete the segment files that are no longer part of the Raft log. If the process crashes first, the files are
        deleted when the log is next opened.
        """
        removed = False
        while self._obsolete:
            segment = self._obsolete.popleft()
            with ExitStack() as holding:
                # Hold the segment file open while unlinking it, so that its disk space is freed later by a background
                # close. Freeing it here would stall writes for 0.1 s. If the file cannot be opened, for example for
                # lack of descriptors, unlink it anyway.
                with suppress(OSError):
                    holding.callback(self.files.close_deleted_file, self.files.open(segment.path))
                with self._naming:
                    self.files.unlink(segment.path)
            self._pool.close_descriptors_of_file(segment.path)
            removed = True
        if removed:
            self.files.sync_directory(self.directory)

    def _may_preallocate_next_segment(self, closed_bytes: int) -> bool:
        return self.preallocates and self._compute_unused_disk_budget(closed_bytes) >= self.packing_bytes

    def _compute_unused_disk_budget(self, closed_bytes: int) -> int:
        taken = self.index_bytes + self._lent_bytes + closed_bytes
        return self.reserve_bytes - taken - 2 * self.segment_bytes

    def reserve_temporary_space(self, size: int, *, to: str = "copy") -> None:
        """Set aside `size` bytes of the configured disk space (`reserve-data-size`) for the temporary files of a task,
        such as a repair or a copy from another node. `to` names the task, and a size of 0 releases its space.

        Packing old segments and preallocating the next segment leave this space alone, but writes to the Raft log may
        still use it. This method is thread-safe, and blocks unless `size` is 0.
        """
        with self._lock:
            self._loans[to] = size
            self._lent_bytes = sum(self._loans.values())
        if size and self.unused_disk_budget_bytes < self.packing_bytes and (appender := self._appender):
            appender.delete_preallocated_segment()

    def publish(self, write: RaftLogWriteRequest) -> None:
        """Make the entries and Raft state that `write` has just stored visible to readers of the Raft log. Call this on
        the event loop, before the next write.
        """
        assert self._unpublished is not None and self._unpublished[0] is write, "not written"
        change, self._unpublished = self._unpublished[1], None
        if write.snapshot is not None:
            self._cache.clear()
            self._conf = (change.log_start.conf_index, change.log_start.conf_state)
        self._publish_write_result(change)
        self._cache.add(write.entries)
        with self._lock:
            if write.snapshot is not None:
                self._checked.clear()
            if write.entries:
                # This process has just written these Raft log entries, so their checksums need not be verified when
                # they are read back.
                indexes = [entry.index for entry in write.entries]
                self._checked.add(min(indexes), max(indexes) + 1)

    def publish_single_entry(self, entry: Entry, hard_state: HardState) -> None:
        """Make the entry that `write_single_entry` has just stored visible to readers of the Raft log. Call this on the
        event loop, before the next write.
        """
        if self._fast_path_write is None:
            assert self._unpublished is not None, "not written"
            self.publish(self._unpublished[0])
            return
        (offset, end), self._fast_path_write = self._fast_path_write, None
        active, index = self._segments[-1], entry.index
        assert active.index is not None and index == self._last_index + 1, index
        with self._lock:
            active.index.add(index, entry.term, offset)
            active.end = active.file_bytes = self._active_bytes = end
            self._hard_state = hard_state
            self._last_index = index
            self._checked.add(index, index + 1)
        self._cache.add_next_entry(entry)

    def _publish_write_result(self, change: LogWriteResult) -> None:
        with self._lock:
            for segment, index, end, size in change.complete_segment_indexes:
                segment.index, segment.end, segment.file_bytes = index, end, size
            if change.index_additions is not None:
                assert change.active_segment.index is not None
                change.active_segment.index.merge_newer_offsets(change.index_additions)
            change.active_segment.end = change.active_segment.file_bytes = change.end
            self._hard_state = change.hard_state
            self._log_start = change.log_start
            self._last_index = change.last_index
            self._active_bytes = change.end
            if change.segments is not None:
                self._set_segments(change.segments)
        self._obsolete.extend(change.obsolete_segments)

    def note_applied(self, index: int) -> None:
        """Report that the Raft log is applied up to entry `index`, so that the memory cache may evict those entries."""
        self._cache.evict_applied_entries(index)

    def set_conf_state(self, index: int, conf_state: ConfState) -> None:
        """Remember the cluster membership (voters and learners) as of Raft log entry `index`, unless a newer membership
        is known. It is saved to disk along with the next write to the log.
        """
        if index >= self._conf[0]:
            self._conf = (index, conf_state)

    def set_snapshot_source(self, source: Callable[[], Snapshot]) -> None:
        """Set the function that builds a Raft snapshot, which is called when a follower needs entries that this log has
        already purged.
        """
        self._snapshot_source = source

    @property
    def total_record_bytes(self) -> int:
        """The total size of the records in all segment files of the Raft log."""
        return self._closed_bytes + self._active_bytes

    def has_room(self, pending_bytes: int) -> bool:
        """Return whether the Raft log can take more entries within the node's disk budget (`reserve-data-size`), after
        the `pending_bytes` that are already being written.

        Space is counted in whole segment files, because each file is allocated in full when it is created. A margin of
        `FREE_SPACE_MARGIN_BYTES_MAX`, or half a segment if that is less, is kept free.
        """
        if self.is_out_of_room:
            return False
        segment = self.segment_bytes
        free = self.reserve_bytes - self.index_bytes - self._closed_bytes
        free -= max(segment, self._active_bytes)
        # The usable space is the rest of the current segment file, which is already allocated, plus as many whole new
        # segment files as fit into the remaining disk budget.
        room = max(0, segment - self._active_bytes) + max(0, free // segment) * segment
        return room >= min(FREE_SPACE_MARGIN_BYTES_MAX, segment // 2) + pending_bytes

    @property
    def unused_disk_budget_bytes(self) -> int:
        """The bytes of the node's disk budget (`reserve-data-size`) that are not taken by the RocksDB database, the
        Raft log's segment files (including the preallocated next one) or temporary files.
        """
        return self._compute_unused_disk_budget(self._closed_bytes)

    def form(self) -> LogEncodingSettings:
        """Return compression and encryption settings that match the Raft log's newest segment file, so that more
        entries can be appended to that file.
        """
        header = self._segments[-1].header
        key = next((key for key in self.keys if key.key_id == header.key_id), None)
        return LogEncodingSettings(level=int(header.transforms and key is None), key=key)

    def encrypt_span_summary(self, data: bytes) -> bytes:
        """Prepare a summary of Raft log entries (such as the names of the tables that they change) for storage in
        RocksDB.

        The summary is encrypted if any part of the Raft log is encrypted, because it reveals the log's content. This
        method is thread-safe.
        """
        key_id = self.at_rest.key_id or next((key.key_id for key in self.keys), "")
        return encrypt_span_summary(data, self.keys, key_id)

    def decrypt_span_summary(self, stored: bytes) -> bytes | None:
        """Decrypt a summary of Raft log entries that `encrypt_span_summary` prepared for storage in RocksDB. Returns
        None if the key is unknown or the data is damaged. This method is thread-safe.
        """
        return decrypt_span_summary(stored, self.keys)

    def get_encoding_status(self) -> LogEncodingStatus:
        """Return the Raft log's compression and encryption settings, with statistics such as the bytes written before
        and after compression. This call never blocks.
        """
        packer = self._appender.packer if self._appender is not None else None
        headers = [segment.header for segment in self._segments]
        return LogEncodingStatus(
            level=self.at_rest.level,
            key_id=self.at_rest.key_id,
            data_bytes=packer.data_bytes if packer is not None else 0,
            stored_bytes=packer.stored_bytes if packer is not None else 0,
            seconds=packer.seconds if packer is not None else 0.0,
            segments=len(headers),
            transformed_segments=sum(header.transforms for header in headers),
            sealed_segments=sum(bool(header.key_id) for header in headers),
        )

    @property
    def is_out_of_room(self) -> bool:
        """Whether the disk is full: the last attempt to write to the Raft log or to allocate its next segment file
        failed for lack of space.
        """
        return self._appender is not None and self._appender.space_exhausted

    def initial_state(self) -> tuple[HardState, ConfState]:
        """Return Raft's stored term, vote and commit index, and the newest known cluster membership. That membership is
        as of the log index `conf_index`.
        """
        return self._hard_state, self._conf[1]

    def snapshot(self) -> Snapshot:
        if self._snapshot_source is None:
            raise SnapshotTemporarilyUnavailableError
        return self._snapshot_source()


def _log_start_of_snapshot(snapshot: Snapshot) -> LogStart:
    return LogStart(
        index=snapshot.index,
        term=snapshot.term,
        conf_index=snapshot.conf_index or snapshot.index,
        conf_state=snapshot.conf_state,
    )
