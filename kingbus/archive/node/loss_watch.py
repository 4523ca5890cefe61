"""Watches the archive for lost files, as opposed to those that kingbus has deleted, and for noted backups that can no
longer be rolled forward.

A hole between two files shows in the catalogue, but the loss of the oldest files does not. So each node remembers the
oldest file that no limit allows to delete. The record is the node's own: one in the archive would be lost with the
files, and an earlier release would not update it when it deletes some.

Every node looks after each reading of the catalogue, so that a new leader knows what the former one knew. The only
further requests are those of a survey: a listing of the files, and on the leader one byte of an old file.
"""

import json
import math
import sys
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import count, takewhile
from pathlib import Path
from typing import Final, NamedTuple, Self

import trio

from kingbus.archive.errors import ArchiveEncryptionKeyError, ArchiveError, ArchiveStorageError, DamagedObjectError
from kingbus.archive.files.archived_file import BINLOG_FILES_OBJECT_KEY_PREFIX, ArchivedFile
from kingbus.archive.files.backup_lists import PLACEHOLDER_BACKUP_NAME
from kingbus.archive.node.archiver import CATALOGUE_REFRESH_SECONDS, Archiver
from kingbus.archive.node.backups import build_needed_gtids_lister
from kingbus.archive.node.keep_policy import RetentionLimits, select_files_to_delete, stored_bytes
from kingbus.archive.node.sharing import pack_ordinals, unpack_ordinals
from kingbus.archive.store import Store
from kingbus.base.files import replace_file_atomically
from kingbus.base.log import get_logger
from kingbus.cluster.node.machine import ThreadRunner
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.relay.state.backups import RegisteredBackup
from kingbus.relay.state.retention import estimate_file_receive_times

BUCKET_SURVEY_SECONDS: Final = 600.0
"""The pause between two surveys of an object store, which charges for each request."""
QUICK_SURVEY_SECONDS: Final = CATALOGUE_REFRESH_SECONDS / 2
"""The pause for a directory, and while a repair is awaited. It lets a survey follow each routine reading."""
COLD_OBJECT_BYTES_MIN: Final = 128 << 10
"""Lifecycle rules usually leave smaller objects in their storage class."""

_log = get_logger("archive")

CLOCK_TOLERANCE_SECONDS: Final = 300.0
"""A file that is this close to the age limit may have been deleted by a leader whose clock is ahead."""
LOSS_REPORT_SECONDS: Final = 2 * 86400.0
"""How long a loss that has left no trace in the catalogue is reported. That outlasts a daily rule's pauses."""


class KeptFile(NamedTuple):
    """The oldest file within the limits. `size` is the stored size of all files from it up to the ordinal `newest`."""

    ordinal: int
    received: int
    newest: int
    size: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ArchiveRecord:
    """What a node remembers of its archive. It holds only for the location and limits in `settings`."""

    settings: str
    kept: KeptFile | None = None
    lost: frozenset[int] = frozenset()
    """The ordinals of the lost files that the log cannot replace."""
    noticed: int = 0
    """The Unix time at which the last of them was first missed."""

    def encode(self) -> bytes:
        fields = {"settings": self.settings, "kept": self.kept, "noticed": self.noticed}
        return json.dumps({**fields, "lost": pack_ordinals(self.lost)}).encode()

    @classmethod
    def decode(cls, data: bytes, settings: str) -> Self:
        """Parse a stored record. Return an empty one if it is damaged, or was made with other settings."""
        try:
            fields = json.loads(data)
            if fields["settings"] != settings:
                return cls(settings=settings)
            kept = KeptFile(*map(int, fields["kept"])) if fields["kept"] else None
            return cls(
                settings=settings, kept=kept, lost=unpack_ordinals(fields["lost"]), noticed=int(fields["noticed"])
            )
        except ValueError, LookupError, TypeError:
            return cls(settings=settings)


def update_record(
    record: ArchiveRecord,
    files: Sequence[ArchivedFile],
    *,
    without_object: Collection[int],
    first_held: int,
    limits: Iterable[RetentionLimits],
    now: float,
) -> ArchiveRecord:
    """Return the record after a complete reading of the catalogue, which has the closed `files`, oldest first.

    `without_object` has the ordinals of those whose bytes are missing. The log has all files from the ordinal
    `first_held` on, so the leader archives them again.
    """
    keep, kept = _find_tightest(list(limits)), record.kept
    listed = {file.row.ordinal for file in files}
    lost = {*(record.lost - listed), *without_object}
    if kept is not None and kept.ordinal not in listed and not _may_have_expired(kept, files, keep, now):
        lost.update(takewhile(lambda ordinal: ordinal < first_held and ordinal not in listed, count(kept.ordinal)))
    if kept is None or kept.ordinal in listed or kept.ordinal < first_held:
        kept = _find_oldest_kept(files, keep, now)
    beyond_repair = frozenset(ordinal for ordinal in lost if ordinal < first_held)
    return replace(
        record, kept=kept, lost=beyond_repair, noticed=int(now) if beyond_repair - record.lost else record.noticed
    )


def forget_settled_losses(
    record: ArchiveRecord, *, without_object: Collection[int], backup_time: int | None, now: float
) -> tuple[ArchiveRecord, bool]:
    """Return the record without the losses that no longer matter, and whether a loss is still to be reported.

    `backup_time` says when the newest backup that can be rolled forward was noted.
    """
    is_replaced = backup_time is not None and backup_time > record.noticed
    if is_replaced or now > record.noticed + LOSS_REPORT_SECONDS:
        # Files that the catalogue still lists stay in the record, or the next reading would take them for a new loss.
        record = replace(record, lost=record.lost.intersection(without_object))
    return record, bool(record.lost) and not is_replaced


def _find_tightest(limits: Sequence[RetentionLimits]) -> RetentionLimits:
    return RetentionLimits(
        age_seconds_max=min((it.age_seconds_max for it in limits if it.age_seconds_max is not None), default=None),
        size=min((it.size for it in limits if it.size is not None), default=None),
    )


def _find_oldest_kept(files: Sequence[ArchivedFile], keep: RetentionLimits, now: float) -> KeptFile | None:
    if not files:
        return None
    first = len(select_files_to_delete(files, keep, first_held=sys.maxsize, now=now))
    received = estimate_file_receive_times([file.row for file in files], now)[first]
    size = sum(map(stored_bytes, files[first:]))
    return KeptFile(files[first].row.ordinal, int(received), files[-1].row.ordinal, size)


def _may_have_expired(kept: KeptFile, files: Sequence[ArchivedFile], keep: RetentionLimits, now: float) -> bool:
    """Tell whether a leader may have deleted the file. None deletes the newest one."""
    if not files or files[-1].row.ordinal < kept.ordinal:
        return False
    if keep.age_seconds_max is not None and kept.received < now - keep.age_seconds_max + CLOCK_TOLERANCE_SECONDS:
        return True
    if keep.size is None:
        return False
    later = [file for file in files if file.row.ordinal > kept.newest]
    has_missed_some = bool(later) and later[0].row.ordinal > kept.newest + 1
    return has_missed_some or kept.size + sum(map(stored_bytes, later)) > keep.size


@dataclass(eq=False, kw_only=True)
class LossWatch:
    """Finds what is wrong with the archive's contents, and keeps this node's `ArchiveRecord` in `file`.

    `store` must not count a request as reading, which would keep the file from expiring. `purged` returns the
    transactions that neither log nor archive can serve, and `limits` the limits of all members.
    """

    archiver: Archiver
    store: Store
    runner: ThreadRunner
    purged: Callable[[], GtidSet]
    keep: RetentionLimits
    limits: Callable[[], Iterable[RetentionLimits]]
    file: Path
    survey_seconds: float
    clock: Callable[[], float] = time.time

    def __post_init__(self) -> None:
        self._log, self._catalogue = self.archiver.log, self.archiver.catalogue
        self._settings = f"{self.store.display_location} {self.keep.age_seconds_max} {self.keep.size}"
        self._record: ArchiveRecord | None = None
        self._read_at: float | None = None
        self._judged_backups: Mapping[str, RegisteredBackup] = {}
        self._surveyed_at = -math.inf
        self._has_led = False
        self._read_error = ""
        self.lost: frozenset[int] = frozenset()
        """The ordinals of the lost files that are to be reported."""
        self.unreadable = ""
        """Why the store has refused an old file in two surveys in a row."""
        self.incomplete: Mapping[str, RegisteredBackup] = {}
        """The noted backups that cannot be rolled forward. Only the leader judges them, as it knows the last upload."""

    def hurry(self) -> None:
        """Survey the store after the next reading of the catalogue, whatever the interval."""
        self._surveyed_at = -math.inf

    async def step(self) -> None:
        """Judge the archive, if the catalogue has been read or the noted backups have changed since the last time."""
        if not self.archiver.leads():
            self._has_led, self.incomplete = False, {}
        if self.archiver.catalogue_read_error or not self._log.state.files:
            return
        if self._catalogue.read_at != self._read_at:
            self._read_at = self._catalogue.read_at
            if self.archiver.leads() and not self._has_led:
                self._has_led = True
                self.hurry()
            await self._survey_if_due()
        elif self._judged_backups == self._log.state.backups:
            return
        if not self.archiver.catalogue_read_error and self._log.state.files:
            await self._judge()

    async def _survey_if_due(self) -> None:
        is_repairable = max(self._catalogue.without_object, default=-1) >= self._first_held()
        is_awaited = is_repairable or (self.archiver.leads() and bool(self.lost or self._read_error))
        if trio.current_time() < self._surveyed_at + (QUICK_SURVEY_SECONDS if is_awaited else self.survey_seconds):
            return
        with suppress(ArchiveError):  # The readings of the catalogue report a store that fails.
            missing = await self._list_files_without_object()
            if missing - self._catalogue.without_object:
                # Look again, since a listing may be incomplete, or the files may have expired after the last reading.
                await self.archiver.reload_catalogue()
                missing &= await self._list_files_without_object()
            if new := missing - self._catalogue.without_object:
                _log.warning("archived files are missing from the store", files=len(new))
            self._catalogue.without_object = missing
            files = [file for file in self._catalogue.entries() if file.row.ordinal not in missing]
            error = await self.runner(self._read_old_file, files) if files and self.archiver.leads() else ""
            self.unreadable, self._read_error = error if self._read_error else "", error
            self._surveyed_at = trio.current_time()

    async def _list_files_without_object(self) -> set[int]:
        files = self._catalogue.entries()

        def compare() -> set[int]:
            objects = set(self.store.names(BINLOG_FILES_OBJECT_KEY_PREFIX))
            return {file.row.ordinal for file in files if file.key not in objects}

        return await self.runner(compare) if files else set()

    def _read_old_file(self, files: list[ArchivedFile]) -> str:
        """Return why the store refuses the file that a lifecycle rule would move first, or "" if it does not."""
        file = next((each for each in files if stored_bytes(each) >= COLD_OBJECT_BYTES_MIN), files[0])
        try:
            self.store.get(file.key, 0, 1)
        except ArchiveEncryptionKeyError, DamagedObjectError:
            return ""  # These have problems of their own.
        except ArchiveStorageError as error:
            return "" if self.store.size(file.key) is None else str(error)
        return ""

    def _first_held(self) -> int:
        oldest = self._log.state.files[0]
        return oldest.ordinal + bool(oldest.cut_position)

    async def _judge(self) -> None:
        state, now = self._log.state, self.clock()
        backups = self._judged_backups = dict(state.backups)
        list_needed = build_needed_gtids_lister(state, self.purged()) if backups else lambda _: GtidSet()
        without_object = frozenset(self._catalogue.without_object)
        is_fetching = bool(self.archiver.files_to_fetch())
        update = partial(
            update_record,
            files=[file for file in self._catalogue.files() if file.row.closed],
            without_object=without_object,
            first_held=self._first_held(),
            limits=list(self.limits()),
            now=now,
        )

        def judge() -> tuple[frozenset[int], dict[str, RegisteredBackup]]:
            real = {name: each for name, each in backups.items() if name != PLACEHOLDER_BACKUP_NAME}
            incomplete = {name: it for name, it in real.items() if not it.contains_gtids(list_needed(it.gtids))}
            newest = max((each.time for name, each in real.items() if name not in incomplete), default=None)
            record, is_reported = forget_settled_losses(
                update(self._load_record()), without_object=without_object, backup_time=newest, now=now
            )
            self._save_record(record)
            return record.lost if is_reported else frozenset(), incomplete

        self.lost, incomplete = await self.runner(judge)
        # Nobody should forget a backup whose files are on their way.
        self.incomplete = incomplete if self._has_led and not is_fetching else {}

    def _load_record(self) -> ArchiveRecord:
        if self._record is None:
            data = b""
            with suppress(OSError):
                data = self.file.read_bytes()
            self._record = ArchiveRecord.decode(data, self._settings)
        return self._record

    def _save_record(self, record: ArchiveRecord) -> None:
        if record != self._record:
            self._record = record
            with suppress(OSError):  # A full disk has its own problem, and the record serves until a restart.
                replace_file_atomically(self.file, record.encode(), mode=0o640)
