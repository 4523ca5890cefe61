"""Uploads closed binlog files to the archive, oldest first, while this node is the Raft leader.

Each file is uploaded before its JSON metadata (its catalogue entry). Failed uploads are retried, reusing the parts
already sent. This module must not depend on the kind of storage, or on how the leader is determined.
"""

import math
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from typing import Final

import trio

from kingbus.archive.errors import (
    ArchiveEncryptionKeyError,
    ArchiveObjectConflictError,
    ArchiveStorageError,
)
from kingbus.archive.files.archived_file import CATALOGUE_ENTRY_BYTES_MAX, ArchivedFile, object_key_for_catalogue_entry
from kingbus.archive.files.catalogue import ArchivedFileCatalogue
from kingbus.archive.files.file_notes import FileSummarizer, encode_search_summary
from kingbus.archive.files.file_upload import FileUpload
from kingbus.archive.files.origin import RestoreMetadata
from kingbus.archive.node.owed import OwedFile
from kingbus.archive.node.piece_writer import OpenBinlogFileUploader, count_received_bytes, translate_log_read_errors
from kingbus.archive.store import Store
from kingbus.archive.stores.hangs import HangWatch
from kingbus.base import metrics
from kingbus.base.backoff import ExponentialBackoff
from kingbus.base.errors import KingbusError
from kingbus.base.log import get_logger
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.cluster.node.machine import ThreadRunner
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.log.file_content import count_stored_bytes, read_chunk
from kingbus.relay.log.served_rows import PurgedWhileReadingError
from kingbus.relay.state.contents import copy_protobuf_message
from kingbus.relay.state.gaps import get_gtids_at_end_of_file

POLL_SECONDS: Final = 1.0
"""The pause between checks for newly closed binlog files that need archiving."""
CATALOGUE_REFRESH_SECONDS: Final = 30.0
"""How often a node reloads the list of archived binlog files, to see the files that another node has uploaded."""
ARCHIVE_RETRY_DELAY_SECONDS_MIN: Final = 1.0
ARCHIVE_RETRY_DELAY_SECONDS_MAX: Final = 60.0
AWAITED_RETRY_DELAY_SECONDS: Final = 5.0
"""The pause after a failed upload while the relay waits for the archive, and its readers get nothing new."""
_CLOSED_FILES_TASK: Final = "closed files"

_log = get_logger("archive")


@dataclass(frozen=True, slots=True, kw_only=True)
class ArchiveStatus:
    """The archive's status as shown to operators. `error` says why the last attempt failed or what hangs, and is ""
    otherwise.
    """

    store_location: str
    serves_replicas: bool
    is_encrypted: bool = False
    is_uploading_node: bool
    files: int
    files_behind: int | None
    """The number of closed files that wait, in the log or at the source. None if this node has not read the archive."""
    oldest_file_name: str
    newest_file_name: str
    last_success: float | None
    error: str
    has_conflict: bool
    error_count: int
    files_missing: int
    """The number of binlog files that were purged before they could be archived, and are not going to be fetched
    again. Replicas cannot be served from any point before the last of these files.
    """
    damage_messages: list[str]


@dataclass(eq=False, repr=False, kw_only=True)
class Archiver:
    """Uploads the node's binlog files to the archive. `leads` returns whether this node is the leader and should upload
    now. The archive's other tasks reach the log, the catalogue and the leadership through this object.

    The open binlog file is archived at least every `open_every` seconds; with None, a file is archived only after
    it is closed. `quiet_at` returns the last time at which the log had caught up with the source, or None if that
    is unknown. `hangs` times the store's requests.
    """

    log: ChannelBinlogReader
    catalogue: ArchivedFileCatalogue
    runner: ThreadRunner
    leads: Callable[[], bool]
    compression: str = "none"
    is_serving: bool = True
    is_encrypted: bool = False
    open_every: float | None = None
    quiet_at: Callable[[], float | None] = lambda: None
    hangs: HangWatch | None = None

    def __post_init__(self) -> None:
        self._store: Store = self.catalogue.store
        self._hangs = self.hangs or HangWatch(self._store.display_location)
        self._last_success: float | None = None
        self._failures: dict[str, tuple[str, type[Exception]]] = {}
        """The message and type of the error of each background task whose last attempt failed, by task name."""
        self._errors = 0
        self._retry_pause = trio.CancelScope()
        self._reading = trio.Lock()
        self._readings_begun = self._readings_ended = 0
        self._not_read: ArchiveStorageError | None = None
        """The error of the last attempt to load the list of archived binlog files, or None if that attempt
        succeeded.
        """
        self._last_step: tuple[int, int] | None = None
        """The sequence number of the most recently uploaded binlog file, and how often the archive had been listed
        before that upload. These let the next file to upload be found without listing the archive again.
        """
        self._uploaded = 0, 0
        """The ordinal of the file that is being uploaded, and how far the upload has got."""
        self.also: dict[str, Callable[[], Awaitable[object]]] = {}
        """Further background tasks for the archive, such as deleting expired files, by name. `run` repeats them
        forever, and their errors appear in the archive's status.
        """
        self.files_to_fetch: Callable[[], Sequence[OwedFile]] = tuple
        """Returns the purged files that are going to be fetched from the source again."""
        self.archived_through: Callable[[], int] = int
        """Returns the ordinal up to which the files were archived before this node's start."""
        self._quiet_since = (0, 0), 0.0
        """The (binlog file sequence number, position) at which the archive last held everything that the source had
        written, and the latest Unix time at which that was true. This lets the recoverable time advance while the
        source is idle.
        """
        self.pieces = OpenBinlogFileUploader(
            log=self.log,
            catalogue=self.catalogue,
            runner=self.runner,
            leads=self.leads,
            has=self._has_catalogue_entry,
            refresh=self.reload_catalogue,
            compression=self.compression,
            every=self.open_every,
        )

    @property
    def key_error(self) -> str:
        """The error of a task that fails because of a wrong or missing encryption key; empty if there is none."""
        return next((text for text, kind in self._failures.values() if issubclass(kind, ArchiveEncryptionKeyError)), "")

    @property
    def catalogue_read_error(self) -> str:
        """The reason why this node does not know the complete list of archived binlog files, such as a storage error or
        a missing encryption key; empty if the list is complete.
        """
        catalogue = self.catalogue
        reasons = (self._not_read, *catalogue.locked.values(), *catalogue.damaged.values())
        if reason := next(filter(None, reasons), self.key_error):
            return str(reason)
        return (
            "this node has not finished its first reading of the archive's catalogue"
            if catalogue.read_at is None
            else ""
        )

    def urge(self) -> str:
        """Retry a failed upload soon, because the relay waits for it. Return what has failed or hangs, or ""."""
        self._retry_pause.deadline = min(self._retry_pause.deadline, trio.current_time() + AWAITED_RETRY_DELAY_SECONDS)
        failure = self._failures.get(_CLOSED_FILES_TASK)
        return failure[0] if failure else self._hangs.describe()

    def unarchived_closed_files(self) -> list[FileRow]:
        """Return this node's closed binlog files that are not archived yet, oldest first. Files whose beginning has
        already been purged are omitted.
        """
        closed = [row for row in self.log.state.files if row.closed and not row.cut_position]
        return [row for row in closed if not self.is_file_archived(row)]

    @property
    def _is_unread(self) -> bool:
        return self.catalogue.read_at is None or (bool(self.catalogue.locked) and not len(self.catalogue))

    def is_file_archived(self, row: FileRow) -> bool:
        """Return whether the archive has this binlog file, with the same sequence number, name, creation
        time and size.
        """
        file = self.catalogue.get_whole_file(row.ordinal)
        return file is not None and _is_same_file(file, row) and row.ordinal not in self.catalogue.without_object

    def _has_catalogue_entry(self, row: FileRow) -> bool:
        """Return whether the archive already has a catalogue entry for this binlog file, so that the file need not be
        uploaded. An entry counts even if this node lacks the key to decrypt it.
        """
        return self.is_file_archived(row) or object_key_for_catalogue_entry(row) in self.catalogue.locked

    def _files_to_upload(self) -> list[FileRow]:
        return [row for row in self.unarchived_closed_files() if not self._has_catalogue_entry(row)]

    def read_position(self) -> tuple[int, int] | None:
        """Return the file's ordinal and the position from which the leader has yet to archive."""
        files = self.log.state.files
        if not files or not self.leads():
            return None
        # After a restart the store may be away, and a reserve that is full of archived files is no reason to wait.
        done = self.archived_through() if self.catalogue.read_at is None else 0
        whole = (row for row in files if row.closed and not row.cut_position and row.ordinal > done)
        row = next((row for row in whole if not self._has_catalogue_entry(row)), None)
        if row is None:
            is_done = self._has_catalogue_entry(files[-1])
            return files[-1].ordinal, 0 if is_done else self.pieces.position_in(files[-1])
        return self._uploaded if self._uploaded[0] == row.ordinal else (row.ordinal, 0)

    def files(self) -> list[ArchivedFile]:
        """Return the binlog files that are completely archived as one object each, oldest first."""
        return self.catalogue.entries()

    def list_file_rows(self) -> list[FileRow]:
        return [each.row for each in self.files()]

    def hurry_open_file(self) -> None:
        self.pieces.hurry()

    def status(self) -> ArchiveStatus:
        files = self.catalogue.entries()
        return ArchiveStatus(
            store_location=self._store.display_location,
            is_encrypted=self.is_encrypted,
            serves_replicas=self.is_serving,
            is_uploading_node=self.leads(),
            files=len(files),
            files_behind=None if self._is_unread else len(self.unarchived_closed_files()) + len(self.files_to_fetch()),
            oldest_file_name=files[0].row.served_name if files else "",
            newest_file_name=files[-1].row.served_name if files else "",
            last_success=self._last_success,
            error="; ".join(dict.fromkeys(text for text, _ in self._failures.values())) or self._hangs.describe(),
            has_conflict=any(issubclass(kind, ArchiveObjectConflictError) for _, kind in self._failures.values()),
            error_count=self._errors,
            files_missing=self._count_files_missing_from_archive(),
            damage_messages=[*self.catalogue.damaged.values(), *self.catalogue.corrupt.values()],
        )

    def latest_recoverable_point(self) -> tuple[float | None, GtidSet]:
        """Return the latest time to which a database can be recovered from the archive, and the executed GTID set at
        that time.

        This is the commit time of the last archived transaction or, if the source has been idle since, the last time at
        which the archive was known to be complete. The time is None if nothing is archived.
        """
        end = self.catalogue.last_archived_position()
        if end is None:
            return None, GtidSet()
        place, until = self._quiet_since
        is_there = (end.ordinal, end.position) >= place
        return max(float(end.time), until if is_there else 0.0) or None, end.executed

    def _note_end(self) -> None:
        end, files = self.catalogue.last_archived_position(), self.log.state.files
        quiet_at = self.quiet_at()
        if quiet_at is not None and end is not None and files:
            newest = files[-1]
            # The newest binlog file may end with a range of events that the source did not send. There are no bytes to
            # upload for that range, so the archive is up to date once it reaches the range's start.
            ends = [gap.start for gap in newest.gaps if gap.end == newest.end_position]
            if end.ordinal == newest.ordinal and end.position in {newest.end_position, *ends}:
                self._quiet_since = (end.ordinal, end.position), quiet_at
        metrics.ARCHIVE_RECOVERABLE_UNTIL.set(self.latest_recoverable_point()[0] or 0)

    def _count_files_missing_from_archive(self) -> int:
        """Count the binlog files that form a hole in the history: newer than the oldest archived file, but neither in
        the archive nor on this node.
        """
        archived, held = self.catalogue.files(), self.log.state.files
        if not archived or not held:
            return 0
        first, end = archived[0].row.ordinal, held[0].ordinal
        there = sum(1 for file in archived if file.row.ordinal < end and file.row.closed)
        coming = sum(first < each.row.ordinal < end for each in self.files_to_fetch())
        return max(0, end - first - there - coming)

    async def run(self) -> None:
        """Run all archive tasks until the node stops."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._repeat_task_forever, _CLOSED_FILES_TASK, self.step)
            nursery.start_soon(self._repeat_task_forever, "open file", self.pieces.step)
            for what, step in self.also.items():
                nursery.start_soon(self._repeat_task_forever, what, step)
            nursery.start_soon(self._measure_backlog_forever)

    async def _measure_backlog_forever(self) -> None:
        """Note the files that wait. This task asks nothing of the store, so it cannot hang."""
        while True:
            behind = self.unarchived_closed_files()
            count = len(behind) + len(self.files_to_fetch())
            metrics.ARCHIVE_FILES_AWAITING_UPLOAD.set(math.nan if self._is_unread else count)
            names = (row.served_name for row in behind if not self._has_catalogue_entry(row))
            oldest = next(names, None) if self.leads() else None
            self._hangs.note_waiting(oldest, self._last_success)
            self._note_end()
            await trio.sleep(POLL_SECONDS)

    async def _repeat_task_forever(self, what: str, step: Callable[[], Awaitable[object]]) -> None:
        backoff = ExponentialBackoff(ARCHIVE_RETRY_DELAY_SECONDS_MIN, ARCHIVE_RETRY_DELAY_SECONDS_MAX)
        while True:
            is_there_more: object = False
            try:
                is_there_more = await step()
            except Exception as error:  # noqa: BLE001 - nothing of an archive ends the node
                self._record_failure(what, error, backoff.delay)
                with trio.CancelScope() as pause:
                    if what == _CLOSED_FILES_TASK:
                        self._retry_pause = pause
                    await trio.sleep(backoff.next_delay())
            else:
                self._failures.pop(what, None)
                backoff.reset()
                await trio.sleep(0 if is_there_more else POLL_SECONDS)

    async def step(self) -> bool:
        """Upload the oldest closed binlog file that is not archived yet, if this node is the Raft leader. Reload the
        list of archived files first if that is due.

        Return whether there was a file to upload. Raises ArchiveError.
        """
        last, self._last_step = self._last_step, None
        at = self.catalogue.read_at
        if at is None or trio.current_time() - at >= CATALOGUE_REFRESH_SECONDS:
            await self.reload_catalogue()
        following = await self._next_file_awaiting_upload(*last) if last is not None and self.leads() else None
        if following is not None:
            await self._upload_binlog_file(following)
            return True
        behind = self._files_to_upload() if self.leads() else []
        if not behind:
            return self.leads() and await self._archive_file_from_pieces()
        if at is not None:
            # Reload the list of archived files before uploading, because a previous Raft leader may have archived this
            # binlog file meanwhile.
            await self.reload_catalogue()
            behind = self._files_to_upload()
        if behind:
            await self._upload_binlog_file(behind[0])
        return bool(behind)

    async def _next_file_awaiting_upload(self, ordinal: int, readings: int) -> FileRow | None:
        """While many binlog files await upload, find the file to archive after the one numbered `ordinal`, without the
        cost of listing the whole archive.

        Return None if there is no such file or the shortcut is unsafe, which makes the caller do the full search. It is
        unsafe if the catalogue has been reread since the last upload, if the last uploaded entry has disappeared (as
        with an unmounted disk), or if another leader has already archived the next file.
        """
        done = self.catalogue.get_whole_file(ordinal)
        row = self.log.state.file(ordinal + 1)
        while row is not None and (row.cut_position or self.is_file_archived(row)):
            row = self.log.state.file(row.ordinal + 1)
        if done is None or row is None or not row.closed:
            return None
        if await self.runner(self._store.size, done.catalogue_entry_key) is None:
            return None
        if await self.runner(self._store.size, object_key_for_catalogue_entry(row)) is not None:
            return None
        # Look the binlog file up again, because this node may have purged all or part of it while we waited for the
        # archive.
        row = self.log.state.file(row.ordinal)
        if row is None or row.cut_position or readings != self._readings_ended:
            return None
        return row

    async def _archive_file_from_pieces(self) -> bool:
        """Finish archiving a closed binlog file that this node has already purged, by joining the parts that were
        uploaded while the file was being written. Return whether there was such a file.
        """
        for file in self.catalogue.files():
            held = self.log.state.file(file.row.ordinal)
            is_left = held is None or held.cut_position
            if file.open_file_pieces is not None and file.row.closed and is_left:
                read = _PartialUploadReader(file, self._store, self.runner)
                await self._upload_file_and_catalogue_entry(file.row, file.size, file.after, read)
                return True
        return False

    def require_key(self) -> None:
        """Raise ArchiveEncryptionKeyError if the last attempt to list the archived binlog files failed because of a
        wrong or missing encryption key.
        """
        if isinstance(error := self._not_read, ArchiveEncryptionKeyError):
            raise error.with_traceback(None)

    async def reload_catalogue(self) -> None:
        """Reload the list of archived binlog files from the archive's storage. Raises ArchiveStorageError.

        Callers that arrive during a reload share the next one, because reading a large archive is slow and many
        replicas may be waiting for it.
        """
        begun = self._readings_begun
        async with self._reading:
            if self._readings_ended <= begun:
                await self._reload_catalogue()
        if self._not_read is not None:
            raise self._not_read

    async def _reload_catalogue(self) -> None:
        self._readings_begun += 1
        try:
            found = await self.runner(self.catalogue.load)
        except ArchiveStorageError as error:
            self._not_read = error
        else:
            self._not_read = None
            self.catalogue.update_cache(found)
            self.catalogue.read_at = trio.current_time()
        self._readings_ended = self._readings_begun

    def _record_failure(self, what: str, error: Exception, delay: float) -> None:
        metrics.ARCHIVE_ERRORS.inc()
        self._errors += 1
        message, unforeseen = (error.explain(), None) if isinstance(error, KingbusError) else (repr(error), error)
        if (failure := (message, type(error))) != self._failures.get(what):
            self._failures[what] = failure
            _log.warning("archiving failed", error=message, again_in_seconds=delay, exc_info=unforeseen)

    async def _upload_binlog_file(self, row: FileRow) -> None:
        readings = self._readings_ended
        held = copy_protobuf_message(self.log.state.get_file_row_with_gtid_sets(row))
        after = get_gtids_at_end_of_file(self.log.state, row)
        known = self.catalogue.get_whole_file(row.ordinal)
        if known is not None and not _is_same_file(known, row):
            raise ArchiveObjectConflictError(
                f"the catalogue entry {known.catalogue_entry_key} in the archive {self._store.display_location} "
                f"belongs to another file than this node's {held.served_name}"
            )
        try:
            read = _ThrottledLocalFileReader(self.log, held)
            if known is not None:
                await self._replace_lost_object(known, read)
            else:
                size = count_stored_bytes(held)
                await self._upload_file_and_catalogue_entry(held, size, after, read, notes=read.notes)
        except PurgedWhileReadingError:
            if self.catalogue.file(held.ordinal) is None:
                _log.warning("a file was purged before it was archived", file=held.served_name)
        self._last_step = held.ordinal, readings

    async def _replace_lost_object(self, known: ArchivedFile, read: Callable[[int], Awaitable[bytes]]) -> None:
        """Upload a file again as its catalogue entry describes it, since the other nodes never read an entry twice."""
        upload = FileUpload(self._store, self.runner, known.row, size=known.size, read=read)
        file = await upload.run(known.after, known.compression, self.leads)
        if file is None:
            return
        if (file.sha256, file.stored_chunk_sizes) != (known.sha256, known.stored_chunk_sizes):
            key = known.catalogue_entry_key
            self.catalogue.corrupt[key] = f"{known.key} was archived again, and no longer fits its entry {key}"
        self.catalogue.without_object.discard(known.row.ordinal)
        self._last_success = time.time()
        _log.info("archived a lost file again", file=known.row.served_name, bytes=known.size)

    async def _upload_file_and_catalogue_entry(
        self,
        row: FileRow,
        size: int,
        after: GtidSet,
        read: Callable[[int], Awaitable[bytes]],
        *,
        notes: Callable[[], str] = str,
    ) -> None:
        upload = FileUpload(self._store, self.runner, row, size=size, read=read)

        def note_progress(offset: int) -> None:
            # After a failure, reading counts only once the store takes parts.
            if upload.has_stored_part or _CLOSED_FILES_TASK not in self._failures:
                self._uploaded = row.ordinal, offset

        file = await upload.run(after, self.compression, self.leads, note_progress)
        if file is None:
            return
        origin = RestoreMetadata.from_relay_state(self.log.state, row)
        await self._finish_file(replace(file, origin=origin, notes=notes()))

    async def upload_fetched_file(
        self, owed: OwedFile, read: Callable[[int], Awaitable[bytes]], runner: ThreadRunner
    ) -> None:
        """Archive a file that the log no longer has. `read` returns its next bytes."""
        upload = FileUpload(self._store, runner, owed.row, size=owed.size, read=read)
        if (file := await upload.run(owed.after, self.compression, self.leads)) is not None:
            await self._finish_file(replace(file, origin=owed.origin))

    async def _finish_file(self, file: ArchivedFile) -> None:
        await self._write_catalogue_entry(file)
        self._last_success = time.time()
        metrics.ARCHIVE_LAST_SUCCESS_TIMESTAMP.set(self._last_success)
        _log.info("archived a file", file=file.row.served_name, bytes=file.size)

    async def _write_catalogue_entry(self, file: ArchivedFile) -> None:
        entry = file.encode()
        # Parse the just encoded JSON metadata, so that this node caches exactly what other nodes will read from the
        # archive.
        file = ArchivedFile.decode(entry, file.catalogue_entry_key)
        try:
            await self.runner(self._store.put, file.catalogue_entry_key, entry)
        except ArchiveObjectConflictError:
            # The catalogue entry already exists, because an earlier leader wrote it or the reply to our own earlier
            # attempt was lost. Accept it if the binlog file's SHA-256 matches; other fields may differ with the kingbus
            # version or compression.
            stored = await self.runner(self._store.get, file.catalogue_entry_key, 0, CATALOGUE_ENTRY_BYTES_MAX)
            found = ArchivedFile.decode(stored, file.catalogue_entry_key)
            if found.sha256 != file.sha256:
                raise
            file = found
        self.catalogue.update_cache([(file.catalogue_entry_key, file)])


def _is_same_file(file: ArchivedFile, row: FileRow) -> bool:
    """Return whether an archived binlog file and this node's record `row` describe the same file, by name, creation
    time and size.

    The node may already have purged the file's beginning. Raft log indexes are not compared, because they change when a
    cluster is restored.
    """
    size = count_received_bytes(row)
    return (file.row.served_name, file.row.start.created, file.size) == (row.served_name, row.start.created, size)


class _ThrottledLocalFileReader:
    """Reads a binlog file from the node's log, chunk by chunk, and pauses between chunks to limit the load.

    The file's summary grows with each chunk. Building it beforehand could take so long that the archiver would seem to
    have stalled.
    """

    def __init__(self, log: ChannelBinlogReader, row: FileRow) -> None:
        self._log = log
        self._name = row.served_name
        self._skipped = row.end_position - count_stored_bytes(row)
        self._summarizer = FileSummarizer(log, row)
        self._at = 0
        self._began = trio.current_time()

    async def __call__(self, size: int) -> bytes:
        # Pause between chunks to limit the load of archiving. The time spent uploading the previous chunk is included
        # in the calculation, so that a slow archive store is not slowed down further.
        await self._log.pacing.pause_after_background_step(self._began, size)
        self._began = trio.current_time()
        with translate_log_read_errors(self._name):
            await self._summarizer.advance_to(self._skipped + self._at + size)
            found = await read_chunk(self._log, self._name, self._at, size)
        if found is None:
            raise PurgedWhileReadingError(f"{self._name} has been purged")
        self._at += len(found.data)
        return found.data

    def notes(self) -> str:
        """Return the encoded summary. Call this after the last chunk."""
        return encode_search_summary(self._summarizer.summary)


class _PartialUploadReader:
    """Reads a binlog file from the parts (pieces) that were uploaded to the archive while the file was open."""

    def __init__(self, file: ArchivedFile, store: Store, runner: ThreadRunner) -> None:
        self._file = file
        self._store = store
        self._runner = runner
        self._next = 0
        self._unread = bytearray()

    async def __call__(self, size: int) -> bytes:
        while len(self._unread) < size:
            self._unread += await self._runner(self._file.read_chunk, self._store, self._next)
            self._next += 1
        data = bytes(self._unread[:size])
        del self._unread[:size]
        return data
