"""Deletes old files and the remains of unfinished uploads from the archive while this node is the
leader.

A file's catalogue entry is deleted first, so that no new reader starts. The file's objects are
deleted once every member has read the catalogue again. Objects are found by listing the store, so
it does not matter which leader deleted the entry. `keep_policy` decides which files to delete. This
module must not depend on the kind of store, or on how the leader is determined.
"""

import math
import time
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from functools import partial
from typing import Final

import trio

from kingbus import metrics
from kingbus.archive.archived_file import CATALOGUE, FILES, ArchivedFile, entry_key
from kingbus.archive.archiver import REFRESH_SECONDS
from kingbus.archive.backup_lists import UNKNOWN_BACKUPS_NAME, UNKNOWN_TEXT
from kingbus.archive.catalogue import Catalogue
from kingbus.archive.chunks import SUFFIXES
from kingbus.archive.keep_policy import Excess, Reason, RetentionLimits, excess, outdated
from kingbus.archive.pieces import PIECES, find_pieces
from kingbus.log import get_logger
from kingbus.node.machine import Runner
from kingbus.pb.record_pb2 import FileRow
from kingbus.relay.channel_log import ChannelLog
from kingbus.state.recoveries import needs_of_recoveries
from kingbus.state.retention import RetentionClock

POLL_SECONDS: Final = 5.0
OBJECTS_AFTER_SECONDS: Final = 2 * REFRESH_SECONDS + 5
"""The delay between deleting a catalogue entry and deleting the file's objects, which lets all
members notice the deletion.
"""
SWEEP_PAUSE_SECONDS: Final = REFRESH_SECONDS
"""The minimum pause between two searches for objects to delete, because each search lists the whole
store.
"""
EXCESS_SECONDS: Final = 60.0
"""How long the archive must stay over its limit before the status reports the excess."""
ENTRIES_AT_ONCE: Final = 100
"""The maximum number of entries deleted before checking again which files are being read."""
ABANDONED_SECONDS: Final = 2 * 86400.0
"""The age after which an unfinished upload counts as abandoned and is aborted."""
TIDY_SECONDS: Final = 86400.0
"""The interval between two searches for abandoned uploads and orphaned objects."""

_log = get_logger("archive")


class _GracePeriods:
    """Tracks which files have had no catalogue entry for `OBJECTS_AFTER_SECONDS`, so that their
    objects can be deleted.

    Entries are deleted oldest first, so it is enough to remember when the oldest entry changed. A
    later deletion never extends the grace period of an earlier deletion.
    """

    def __init__(self) -> None:
        self.over_before = 0
        """The binlog files with a lower sequence number were removed from the catalogue long enough
        ago that their data can be deleted.
        """
        self._running: deque[tuple[float, int]] = deque()
        """The running grace periods. Each has its end time and an ordinal, and covers the files
        before that ordinal.
        """

    def note(self, oldest: int, now: float) -> None:
        """Start and expire grace periods, given the ordinal of the oldest file that still has an
        entry.
        """
        # Cancel the grace periods that cover a file whose catalogue entry has appeared again.
        while self._running and self._running[-1][1] > oldest:
            self._running.pop()
        while self._running and self._running[0][0] <= now:
            _, self.over_before = self._running.popleft()
        self.over_before = min(self.over_before, oldest)
        if oldest > (self._running[-1][1] if self._running else self.over_before):
            self._running.append((now + OBJECTS_AFTER_SECONDS, oldest))


class Housekeeping:
    """Deletes old files from the archive.

    `refresh` reads the catalogue's changes. `read` returns the names or keys of the files that any
    member is reading, or None if they are unknown at the moment. `require_own` raises an
    ArchiveError if the archive lists backups that this cluster does not know.
    """

    def __init__(
        self,
        *,
        log: ChannelLog,
        catalogue: Catalogue,
        runner: Runner,
        leads: Callable[[], bool],
        refresh: Callable[[], Awaitable[None]],
        read: Callable[[], Awaitable[set[str] | None]],
        require_own: Callable[[], Awaitable[None]],
        keep: RetentionLimits,
        clock: Callable[[], float] = time.time,
    ) -> None:
        self._log = log
        self._catalogue = catalogue
        self._store = catalogue.store
        self._runner = runner
        self._leads = leads
        self._refresh = refresh
        self._read = read
        self._require_own = require_own
        self._keep = keep
        self._clock = clock
        self._calendar = RetentionClock()
        self._has_warned_of_unknown = False
        self._excess: Excess | None = None
        self._excess_since = 0.0
        self._next_poll_at = 0.0
        self._next_abort_at = 0.0
        self._grace = _GracePeriods()
        self._swept_before = 0
        """Since becoming the leader, this node has deleted the archived data of all binlog files
        with a lower sequence number.
        """
        self._swept_at = -math.inf

    @property
    def lasting_excess(self) -> Excess | None:
        """The reason why the archive has been over its limit for at least `EXCESS_SECONDS`, if it
        has. Always None on a follower.
        """
        if self._excess is None or not self._leads():
            return None
        return self._excess if trio.current_time() >= self._excess_since + EXCESS_SECONDS else None

    async def poll(self) -> None:
        """Run `step` if the poll interval has passed. The interval is longer while a reader blocks
        the deletion.
        """
        if trio.current_time() >= self._next_poll_at:
            is_held_up = await self.step()
            pause = REFRESH_SECONDS if is_held_up else POLL_SECONDS
            self._next_poll_at = trio.current_time() + pause

    async def step(self) -> bool:
        """Delete the files that are due, and return whether a reader prevented that. Raises
        ArchiveError.
        """
        now = self._calendar.now(self._clock(), trio.current_time())
        is_known = self._catalogue.read_at is not None and bool(self._log.state.files)
        if is_known and not self._keep.is_all:
            # Followers track the grace periods too, so that a new leader need not wait again before
            # it deletes data.
            self._update_grace_periods()
        if not is_known or not self._leads():
            self._swept_before, self._swept_at, self._excess = 0, -math.inf, None
            return False
        await self._abort_uploads()
        if self._keep.is_all:
            return False
        has_unknown_backups = UNKNOWN_BACKUPS_NAME in self._log.state.backups
        if has_unknown_backups and not self._has_warned_of_unknown:
            _log.warning(UNKNOWN_TEXT)
        self._has_warned_of_unknown = has_unknown_backups
        if has_unknown_backups:
            # Do not report the archive as over its limit, because the status reports unknown
            # backups separately.
            self._excess = None
            return False
        # Delete nothing while old catalogue entries cannot be decrypted, because deleting later
        # files would leave a gap.
        if self._catalogue.locked:
            await self._note_excess(now, ())
            return False
        is_held_up = False
        names: Collection[str] | None = ()
        if await self._outdated(now):
            await self._require_own()
            # Read the catalogue again, because an earlier leader may have deleted the files by now.
            await self._refresh()
            names = await self._files_being_read()
            files = await self._outdated(now, names) if names is not None else []
            await self._delete_entries(files)
            self._update_grace_periods()
            is_held_up = not files
        await self._note_excess(now, names)
        is_due = self._grace.over_before > self._swept_before
        pause = SWEEP_PAUSE_SECONDS if is_due else TIDY_SECONDS
        if self._grace.over_before and trio.current_time() >= self._swept_at + pause:
            await self._delete_orphaned_objects()
        return is_held_up

    async def _abort_uploads(self) -> None:
        if trio.current_time() < self._next_abort_at:
            return
        dropped = 0
        for prefix in (FILES, PIECES, CATALOGUE):
            dropped += await self._runner(self._store.drop_unfinished, prefix, ABANDONED_SECONDS)
        self._next_abort_at = trio.current_time() + TIDY_SECONDS
        if dropped:
            _log.info("aborted uploads that nobody finished", uploads=dropped)

    async def _files_being_read(self) -> set[str] | None:
        """Return the names of the files that any member is reading; None if they are unknown at the
        moment.
        """
        read = await self._read()
        return None if read is None else {_name_of(each) for each in read}

    # -- entries ----------------------------------------------------------------------------

    async def _outdated(self, now: float, read: Collection[str] = ()) -> list[ArchivedFile]:
        state, files = self._log.state, self._catalogue.entries()
        if self._recovery_needing_oldest(files):
            return []
        decide = partial(
            outdated,
            files,
            self._keep,
            first_held=state.files[0].ordinal,
            read=read,
            backups=list(state.backups.values()),
            given_up=state.given_up,
            now=now,
        )
        return await self._runner(decide)

    def _recovery_needing_oldest(self, files: list[ArchivedFile]) -> str:
        """Return the name of a point-in-time recovery that needs the oldest archived file, or "" if
        there is none.
        """
        needs = needs_of_recoveries(self._log.state.users, [each.row for each in files[:1]], 0)
        return next((need.replica for need in needs), "")

    async def _note_excess(self, now: float, read: Collection[str] | None) -> None:
        """Record the reason why the archive is over its limit, if it is. `read` is the result of
        `_files_being_read`.
        """
        state, files = self._log.state, self._catalogue.entries()
        obstacle: tuple[Reason, str] | None = None
        if self._catalogue.locked:
            obstacle = "key", ""
        elif recovery := self._recovery_needing_oldest(files):
            obstacle = "recovery", recovery
        elif read is None:
            obstacle = "member", ""
        decide = partial(
            excess,
            files,
            self._keep,
            first_held=state.files[0].ordinal,
            read=read or (),
            backups=state.backups,
            given_up=state.given_up,
            obstacle=obstacle,
            now=now,
        )
        found = await self._runner(decide)
        if self._excess is None:
            self._excess_since = trio.current_time()
        self._excess = found

    async def _delete_entries(self, files: list[ArchivedFile]) -> None:
        for file in files[:ENTRIES_AT_ONCE]:
            if not self._leads():
                return
            await self._runner(self._store.delete, file.entry_key)
            self._catalogue.take([(file.entry_key, None)])
            metrics.ARCHIVE_DELETED_FILES.inc()
            _log.info("deleted a file from the archive", file=file.row.served_name)

    # -- objects without an entry -----------------------------------------------------------

    def _update_grace_periods(self) -> None:
        """Start the delay after which a file's data may be deleted, for the files that were removed
        from the catalogue since the last call.
        """
        files = self._catalogue.entries()
        oldest = min(files[0].row.ordinal, self._log.state.files[0].ordinal) if files else 0
        self._grace.note(oldest, trio.current_time())

    async def _delete_orphaned_objects(self) -> None:
        await self._require_own()
        await self._refresh()
        names = await self._files_being_read()
        if names is None:
            return
        objects = await self._runner(self._objects)
        self._update_grace_periods()
        swept_before = self._grace.over_before
        for key, row in self._orphaned_objects(objects):
            if not self._leads():
                return
            if row.served_name in names:
                swept_before = min(swept_before, row.ordinal)
            # Confirm with the store that the file has no catalogue entry before deleting its data.
            # The entry may have a newer format, or be omitted from an incomplete listing.
            elif await self._runner(self._store.size, entry_key(row)) is None:
                await self._runner(self._store.delete, key)
        self._swept_before, self._swept_at = swept_before, trio.current_time()

    def _objects(self) -> dict[str, str]:
        """List the keys of all stored files and pieces, each with the name of its binlog file."""
        found = {key: _name_of(key) for key in self._store.names(FILES)}
        for pieces in find_pieces(self._store.names(PIECES)):
            found |= {pieces.key(piece): pieces.name for piece in pieces.all}
        return found

    def _orphaned_objects(self, objects: Mapping[str, str]) -> Iterator[tuple[str, FileRow]]:
        """Yield the key of each object whose grace period is over, with a row that has the file's
        name and ordinal.

        Objects whose names this relay has never used are ignored.
        """
        for key, name in objects.items():
            ordinal = self._log.state.names_used.ordinal(name)
            if 0 < ordinal < self._grace.over_before:
                yield key, FileRow(ordinal=ordinal, served_name=name)


def _name_of(read: str) -> str:
    """Return a binlog file's name, given either that name or the key of the file's object."""
    if not read.startswith(FILES):
        return read
    return read.removeprefix(FILES).removesuffix(SUFFIXES["zstd"])
