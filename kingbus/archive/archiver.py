"""Uploads closed files to the archive, oldest first, while this node leads.

Owns what is to be uploaded, the order (a file before its entry), retries while the store is
unavailable, and the status. Parts of an interrupted upload are reused. Must not know the kind of
store, or how the leader is determined.
"""

import math
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Final

import trio

from kingbus import metrics
from kingbus.archive.archived_file import ENTRY_BYTES_MAX, ArchivedFile, entry_key
from kingbus.archive.catalogue import Catalogue
from kingbus.archive.errors import ArchiveError, ArchiveKeyError, ConflictError, StoreError
from kingbus.archive.file_notes import contents_of_file, notes_text
from kingbus.archive.file_upload import FileUpload
from kingbus.archive.origin import Origin
from kingbus.archive.piece_writer import PieceWriter
from kingbus.archive.store import Store
from kingbus.backoff import Backoff
from kingbus.binlog.gtid import GtidSet
from kingbus.errors import KingbusError
from kingbus.log import get_logger
from kingbus.node.machine import Runner
from kingbus.pb.record_pb2 import FileRow
from kingbus.relay.channel_log import ChannelLog
from kingbus.relay.file_content import content_bytes, read_chunk
from kingbus.relay.served_rows import PurgedWhileReadingError
from kingbus.state.gaps import executed_after

POLL_SECONDS: Final = 1.0
"""The pause between checks for closed files; files are closed every few minutes at most."""
REFRESH_SECONDS: Final = 30.0
"""The pause between reads of what others have added to the archive."""
RETRY_SECONDS_MIN: Final = 1.0
RETRY_SECONDS_MAX: Final = 60.0

_log = get_logger("archive")


@dataclass(frozen=True, slots=True, kw_only=True)
class ArchiveStatus:
    """Status for operators. `error` is that of the last attempt, "" after a success."""

    target: str
    serving: bool
    archiving: bool
    files: int
    files_behind: int
    oldest: str
    newest: str
    last_success: float | None
    error: str
    errors: int
    files_missing: int
    """Files purged before they were archived; nothing before the last of them is served."""
    damaged: list[str]


class Archiver:
    """Archives files. `leads` returns whether this node should upload now."""

    def __init__(
        self,
        *,
        log: ChannelLog,
        catalogue: Catalogue,
        runner: Runner,
        leads: Callable[[], bool],
        compression: str = "none",
        serving: bool = True,
        open_every: float | None = None,
        quiet_at: Callable[[], float | None] = lambda: None,
    ) -> None:
        """The open file is archived at least every `open_every` seconds; None: once it closes.

        `quiet_at` returns the last time when the log had everything from the source, if known.
        """
        self._log = log
        self._catalogue = catalogue
        self._store: Store = catalogue.store
        self._runner = runner
        self._leads = leads
        self._compression = compression
        self._serving = serving
        self._last_success: float | None = None
        self._failures: dict[str, str] = {}
        """The errors of tasks whose last attempt failed."""
        self._lacking_key: set[str] = set()
        """The tasks whose last failure was about the archive's key."""
        self._errors = 0
        self._reading = trio.Lock()
        self._readings_begun = self._readings_ended = 0
        self._not_read: StoreError | None = None
        """Why the last reading of the catalogue failed."""
        self._last_step: tuple[int, int] | None = None
        """The ordinal that the last step archived, and how many readings had ended before."""
        self._measured_at = -math.inf
        self.also: dict[str, Callable[[], Awaitable[object]]] = {}
        """Further tasks in the archive, repeated and shown in the status like the archiving."""
        self._quiet_at = quiet_at
        self._quiet_since = (0, 0), 0.0
        """A position that was the end of the log, and the last time when it was."""
        self.pieces = PieceWriter(
            log=log,
            catalogue=catalogue,
            runner=runner,
            leads=leads,
            has=self._is_entered,
            refresh=self.refresh,
            compression=compression,
            every=open_every,
        )

    # -- status -----------------------------------------------------------------------------

    @property
    def catalogue(self) -> Catalogue:
        return self._catalogue

    @property
    def key_error(self) -> str:
        """Why a task fails, if that is because of the archive's key."""
        failures = self._failures.items()
        return next((text for what, text in failures if what in self._lacking_key), "")

    @property
    def unreadable(self) -> str:
        """Why this node cannot read all entries of the archive; empty if it can."""
        catalogue = self._catalogue
        reasons = (self._not_read, *catalogue.locked.values(), *catalogue.damaged.values())
        if reason := next(filter(None, reasons), self.key_error):
            return str(reason)
        return "the first reading has not finished" if catalogue.read_at is None else ""

    def behind(self) -> list[FileRow]:
        """Closed files that are held and not archived, oldest first; none that was cut."""
        closed = [row for row in self._log.state.files if row.closed and not row.cut_position]
        return [row for row in closed if not self.has(row)]

    def has(self, row: FileRow) -> bool:
        """Whether exactly this file is in the archive, not another one with its number."""
        file = self._catalogue.entry(row.ordinal)
        return file is not None and _is_same(file, row)

    def _is_entered(self, row: FileRow) -> bool:
        """Whether there is nothing to upload: the file is archived, or its entry is locked."""
        return self.has(row) or entry_key(row) in self._catalogue.locked

    def _due(self) -> list[FileRow]:
        return [row for row in self.behind() if not self._is_entered(row)]

    def files(self) -> list[ArchivedFile]:
        """The files that are archived as a whole, oldest first."""
        return self._catalogue.entries()

    def status(self) -> ArchiveStatus:
        files = self._catalogue.entries()
        return ArchiveStatus(
            target=self._store.shown,
            serving=self._serving,
            archiving=self._leads(),
            files=len(files),
            files_behind=len(self.behind()),
            oldest=files[0].row.served_name if files else "",
            newest=files[-1].row.served_name if files else "",
            last_success=self._last_success,
            error="; ".join(dict.fromkeys(self._failures.values())),
            errors=self._errors,
            files_missing=self._missing(),
            damaged=[*self._catalogue.damaged.values(), *self._catalogue.corrupt.values()],
        )

    def recoverable(self) -> tuple[float | None, GtidSet]:
        """The time up to which everything is archived, and what was executed then.

        This is the time of the last archived transaction. If none followed it, it is the last time
        when the source had no more, and neither had the log. None if nothing is archived.
        """
        end = self._catalogue.recoverable_until()
        if end is None:
            return None, GtidSet()
        place, until = self._quiet_since
        is_there = (end.ordinal, end.position) >= place
        return max(float(end.time), until if is_there else 0.0) or None, end.executed

    def _note_end(self) -> None:
        end, files = self._catalogue.recoverable_until(), self._log.state.files
        quiet_at = self._quiet_at()
        if quiet_at is not None and end is not None and files:
            newest = files[-1]
            # No piece is written for a gap alone.
            ends = [gap.start for gap in newest.gaps if gap.end == newest.end_position]
            if end.ordinal == newest.ordinal and end.position in {newest.end_position, *ends}:
                self._quiet_since = (end.ordinal, end.position), quiet_at
        metrics.ARCHIVE_RECOVERABLE_UNTIL.set(self.recoverable()[0] or 0)

    def _missing(self) -> int:
        """Files after the oldest archived one that are neither archived nor held."""
        archived, held = self._catalogue.files(), self._log.state.files
        if not archived or not held:
            return 0
        first, end = archived[0].row.ordinal, held[0].ordinal
        there = sum(1 for file in archived if file.row.ordinal < end and file.row.closed)
        return max(end - first, there) - there

    # -- archiving --------------------------------------------------------------------------

    async def run(self) -> None:
        """Runs as long as the node."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._repeat, "closed files", self.step)
            nursery.start_soon(self._repeat, "open file", self.pieces.step)
            for what, step in self.also.items():
                nursery.start_soon(self._repeat, what, step)

    async def _repeat(self, what: str, step: Callable[[], Awaitable[object]]) -> None:
        backoff = Backoff(RETRY_SECONDS_MIN, RETRY_SECONDS_MAX)
        while True:
            is_there_more: object = False
            try:
                is_there_more = await step()
            except Exception as error:  # noqa: BLE001 - nothing of an archive ends the node
                self._note(what, error, backoff.delay)
                await trio.sleep(backoff.next())
            else:
                self._failures.pop(what, None)
                backoff.reset()
                await trio.sleep(0 if is_there_more else POLL_SECONDS)
            # Both walk all files, which is too much for each file of a backlog.
            if not is_there_more or trio.current_time() - self._measured_at >= POLL_SECONDS:
                metrics.ARCHIVE_FILES_BEHIND.set(len(self.behind()))
                self._note_end()
                self._measured_at = trio.current_time()

    async def step(self) -> bool:
        """Read changes of the catalogue if that is due, and archive one file.

        Returns whether there was one. Raises ArchiveErrors.
        """
        last, self._last_step = self._last_step, None
        at = self._catalogue.read_at
        if at is None or trio.current_time() - at >= REFRESH_SECONDS:
            await self.refresh()
        following = await self._following(*last) if last is not None and self._leads() else None
        if following is not None:
            await self._archive(following)
            return True
        behind = self._due() if self._leads() else []
        if not behind:
            return self._leads() and await self._join_pieces()
        if at is not None:
            await self.refresh()  # an earlier leader may have done so meanwhile
            behind = self._due()
        if behind:
            await self._archive(behind[0])
        return bool(behind)

    async def _following(self, ordinal: int, readings: int) -> FileRow | None:
        """The next file of a backlog, found without listing the catalogue or walking all files.

        None if there is none, or if the catalogue has to be read or searched first: it was read
        since, the last entry is gone (an unmounted disk), or another leader has written the next.
        """
        done = self._catalogue.entry(ordinal)
        row = self._log.state.file(ordinal + 1)
        while row is not None and (row.cut_position or self.has(row)):
            row = self._log.state.file(row.ordinal + 1)
        if done is None or row is None or not row.closed:
            return None
        if await self._runner(self._store.size, done.entry_key) is None:
            return None
        if await self._runner(self._store.size, entry_key(row)) is not None:
            return None
        row = self._log.state.file(row.ordinal)  # it may have been purged or cut meanwhile
        if row is None or row.cut_position or readings != self._readings_ended:
            return None
        return row

    async def _join_pieces(self) -> bool:
        """Archive a file as a whole that exists only in pieces; returns whether there was one."""
        for file in self._catalogue.files():
            held = self._log.state.file(file.row.ordinal)
            is_left = held is None or held.cut_position
            if file.pieces is not None and file.row.closed and is_left:
                read = _PieceReader(file, self._store, self._runner)
                await self._upload(file.row, file.size, file.after, read)
                return True
        return False

    def require_key(self) -> None:
        """Raise ArchiveKeyError if the files are unknown for lack of a key."""
        if isinstance(error := self._not_read, ArchiveKeyError):
            raise error.with_traceback(None)

    async def refresh(self) -> None:
        """Read changes of the catalogue. Raises StoreError.

        Calls during a reading share the next one: the first reading of a large archive takes long,
        and every replica that needs the archive waits for it.
        """
        begun = self._readings_begun
        async with self._reading:
            if self._readings_ended <= begun:
                await self._read()
        if self._not_read is not None:
            raise self._not_read

    async def _read(self) -> None:
        self._readings_begun += 1
        try:
            found = await self._runner(self._catalogue.load)
        except StoreError as error:
            self._not_read = error
        else:
            self._not_read = None
            self._catalogue.take(found)
            self._catalogue.read_at = trio.current_time()
        self._readings_ended = self._readings_begun

    def _note(self, what: str, error: Exception, delay: float) -> None:
        metrics.ARCHIVE_ERRORS.inc()
        self._errors += 1
        self._lacking_key.discard(what)
        if isinstance(error, ArchiveKeyError):
            self._lacking_key.add(what)
        is_foreseen = isinstance(error, KingbusError)
        message = error.explain() if isinstance(error, KingbusError) else repr(error)
        if message != self._failures.get(what):
            self._failures[what] = message
            _log.warning(
                "archiving failed",
                error=message,
                again_in_seconds=delay,
                exc_info=None if is_foreseen else error,
            )

    async def _archive(self, row: FileRow) -> None:
        readings = self._readings_ended
        held = FileRow()
        held.CopyFrom(self._log.state.whole_row(row))
        after = executed_after(self._log.state, row)
        known = self._catalogue.entry(row.ordinal)
        if known is not None:
            raise ConflictError(
                f"{known.entry_key} in {self._store.shown} belongs to another file than "
                f"{held.served_name} here"
            )
        try:
            read = _LogReader(self._log, held.served_name)
            notes = await self._notes_of(held)
            await self._upload(held, content_bytes(held), after, read, notes=notes)
        except PurgedWhileReadingError:
            if self._catalogue.file(held.ordinal) is None:
                _log.error("a file was purged before it was archived", file=held.served_name)
        self._last_step = held.ordinal, readings

    async def _notes_of(self, row: FileRow) -> str:
        with _reading(row.served_name):
            return notes_text(await contents_of_file(self._log, row))

    async def _upload(
        self,
        row: FileRow,
        size: int,
        after: GtidSet,
        read: Callable[[int], Awaitable[bytes]],
        *,
        notes: str = "",
    ) -> None:
        upload = FileUpload(self._store, self._runner, row, size=size, read=read)
        file = await upload.run(after, self._compression, self._leads)
        if file is None:
            return
        file = replace(file, origin=Origin.of(self._log.state, row), notes=notes)
        await self._enter(file)
        self._last_success = time.time()
        metrics.ARCHIVE_LAST_SUCCESS.set(self._last_success)
        _log.info("archived a file", file=file.row.served_name, bytes=file.size)

    async def _enter(self, file: ArchivedFile) -> None:
        entry = file.encode()
        file = ArchivedFile.decode(entry, file.entry_key)  # as all others will read it
        try:
            await self._runner(self._store.put, file.entry_key, entry)
        except ConflictError:
            # An earlier leader was faster, or an answer was lost. That leader may have another
            # version or compression, so only the file's content is compared.
            stored = await self._runner(self._store.get, file.entry_key, 0, ENTRY_BYTES_MAX)
            found = ArchivedFile.decode(stored, file.entry_key)
            if found.sha256 != file.sha256:
                raise
            file = found
        self._catalogue.take([(file.entry_key, file)])


def _is_same(file: ArchivedFile, row: FileRow) -> bool:
    """Whether both are one file of the source, though its beginning may be cut off here.

    Log indexes are no criterion, because they change after a restore.
    """
    size = row.end_position - sum(gap.end - gap.start for gap in row.gaps)
    return (file.row.served_name, file.row.start.created, file.size) == (
        row.served_name,
        row.start.created,
        size,
    )


@contextmanager
def _reading(name: str) -> Iterator[None]:
    """Turn errors of the log into those that the status shows."""
    try:
        yield
    except (ArchiveError, PurgedWhileReadingError):
        raise
    except KingbusError as error:
        raise StoreError(f"{name} cannot be read: {error}") from error


class _LogReader:
    """Reads a file of the log from its beginning on, and rests between the chunks."""

    def __init__(self, log: ChannelLog, name: str) -> None:
        self._log = log
        self._name = name
        self._at = 0
        self._began = trio.current_time()

    async def __call__(self, size: int) -> bytes:
        # The upload counts as work, so that a store that hardly keeps up is not slowed down.
        await self._log.pacing.rest(self._began, size)
        self._began = trio.current_time()
        with _reading(self._name):
            found = await read_chunk(self._log, self._name, self._at, size)
        if found is None:
            raise PurgedWhileReadingError(f"{self._name} has been purged")
        self._at += len(found.data)
        return found.data


class _PieceReader:
    """Reads a file from its pieces."""

    def __init__(self, file: ArchivedFile, store: Store, runner: Runner) -> None:
        self._file = file
        self._store = store
        self._runner = runner
        self._next = 0
        self._unread = bytearray()

    async def __call__(self, size: int) -> bytes:
        while len(self._unread) < size:
            self._unread += await self._runner(self._file.chunk, self._store, self._next)
            self._next += 1
        data = bytes(self._unread[:size])
        del self._unread[:size]
        return data
