"""Watches the archive for lost files, and for noted backups that can no longer be rolled forward.

Every node looks after each reading of the catalogue, so that a new leader knows what the former one knew. The only
further requests are those of a survey: a listing of the files, and on the leader one byte of an old file.
"""

import math
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

import trio

from kingbus.archive.errors import ArchiveEncryptionKeyError, ArchiveError, ArchiveStorageError, DamagedObjectError
from kingbus.archive.files.archived_file import BINLOG_FILES_OBJECT_KEY_PREFIX, ArchivedFile
from kingbus.archive.files.backup_lists import PLACEHOLDER_BACKUP_NAME
from kingbus.archive.node.archiver import CATALOGUE_REFRESH_SECONDS, Archiver
from kingbus.archive.node.keep_policy import RetentionLimits, stored_bytes
from kingbus.archive.node.losses import ArchiveRecord, forget_settled_losses, update_record
from kingbus.archive.store import Store
from kingbus.base.files import replace_file_atomically
from kingbus.base.log import get_logger
from kingbus.cluster.node.machine import ThreadRunner
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.relay.state.backup_needs import build_needed_gtids_lister
from kingbus.relay.state.backups import RegisteredBackup

BUCKET_SURVEY_SECONDS: Final = 600.0
"""The pause between two surveys of an object store, which charges for each request."""
QUICK_SURVEY_SECONDS: Final = CATALOGUE_REFRESH_SECONDS / 2
"""The pause for a directory, and while a repair is awaited. It lets a survey follow each routine reading."""
COLD_OBJECT_BYTES_MIN: Final = 128 << 10
"""Lifecycle rules usually leave smaller objects in their storage class."""

_log = get_logger("archive")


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
