"""Keeps what a node must know of its archive while the store is away, in a file of its data directory.

Every node keeps its own memory, so that it is there after a restart and after a change of leader.
"""

import json
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import islice
from pathlib import Path
from typing import Final, Self

import trio

from kingbus.archive.files.archived_file import object_key_for_catalogue_entry
from kingbus.archive.files.catalogue import ArchivedFileCatalogue
from kingbus.archive.node.owed import OWED_FILE_PARSE_ERRORS, OwedFile
from kingbus.base.files import replace_file_atomically
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.cluster.node.machine import ThreadRunner
from kingbus.relay.log.channel_log import ChannelBinlogReader

OWED_FILES_MAX: Final = 10_000
"""Beyond this number the oldest files are forgotten, which the source is the least likely to have."""
DESCRIPTIONS_PER_STEP: Final = 100
SAVE_WAIT_SECONDS_MAX: Final = 0.5
"""How long a purge waits for the memory to be saved. Commits may be waiting for that purge."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Remembered:
    """The contents of the file. They hold only for the archive at `location`."""

    location: str
    is_written: bool = False
    """Whether the archive was ever seen to hold binlog data."""
    archived_through: int = 0
    """The ordinal up to which the archive was last seen to have the log's files."""
    owed: Mapping[int, OwedFile] = field(default_factory=dict)

    def encode(self) -> bytes:
        fields = {"location": self.location, "written": self.is_written, "archived_through": self.archived_through}
        return json.dumps({**fields, "owed": [each.encode() for each in self.owed.values()]}).encode()

    @classmethod
    def read(cls, file: Path, location: str) -> Self:
        """Read the file. Return an empty memory if it is missing, damaged, or about another archive."""
        with suppress(OSError, *OWED_FILE_PARSE_ERRORS):
            fields = json.loads(file.read_bytes())
            if fields["location"] == location:
                return cls(
                    location=location,
                    is_written=bool(fields["written"]),
                    archived_through=int(fields["archived_through"]),
                    owed={each.row.ordinal: each for each in map(OwedFile.decode, fields["owed"])},
                )
        return cls(location=location)


@dataclass(eq=False, repr=False, kw_only=True)
class ArchiveMemory:
    """Follows the log and the catalogue, and remembers the files that leave the log without being archived.

    It asks nothing of the store. `runner` must not be shared with requests to the store, which may hang.
    """

    log: ChannelBinlogReader
    catalogue: ArchivedFileCatalogue
    runner: ThreadRunner
    file: Path

    def __post_init__(self) -> None:
        self.now = self._saved = Remembered.read(self.file, self.catalogue.store.display_location)
        self._described: dict[int, OwedFile] = {}
        """The unarchived files that the log still has. A follower learns of a purge only once they are gone."""
        self._uncut: dict[int, FileRow] = {}
        """The rows of the last open files, from before a purge could cut their beginning."""
        self._last_seen: object = None

    def list_owed(self) -> list[OwedFile]:
        """Return the files that neither the log nor the archive has, oldest first."""
        owed = self.now.owed
        return [owed[at] for at in sorted(owed) if not self._is_held(at) and self.catalogue.file(at) is None]

    def add(self, files: Iterable[OwedFile]) -> None:
        if new := {each.row.ordinal: each for each in files if each.row.ordinal not in self.now.owed}:
            newest = sorted({**self.now.owed, **new}.items())[-OWED_FILES_MAX:]
            self.now = replace(self.now, owed=dict(newest))

    def forget(self, ordinals: Collection[int]) -> None:
        if any(at in ordinals for at in self.now.owed):
            self.now = replace(self.now, owed={at: it for at, it in self.now.owed.items() if at not in ordinals})

    async def step(self) -> None:
        """Note what has been archived and purged since the last step."""
        if files := self.log.state.files:
            ends = files[0].ordinal, files[0].cut_position, files[-1].ordinal
            seen = ends, len(self.catalogue), self.catalogue.read_at, len(self._described)
            if seen != self._last_seen:
                self._last_seen = seen
                self._update()
        if not self.now.is_written and self.catalogue.last_archived_position() is not None:
            self.now = replace(self.now, is_written=True)
        await self._save()

    def _update(self) -> None:
        state, catalogue = self.log.state, self.catalogue
        self.add(each for at, each in self._described.items() if not self._is_held(at))
        self._described = {
            at: it for at, it in self._described.items() if state.file(at) and not self._is_archived(it.row)
        }
        self.forget({at for at, it in self.now.owed.items() if self._has_entry(it.row)})
        if catalogue.read_at is not None:
            first_lacking = next(row for row in state.files if not row.closed or not self._is_archived(row))
            self.now = replace(self.now, archived_through=first_lacking.ordinal - 1)
        self._describe(islice(self._iter_undescribed(), DESCRIPTIONS_PER_STEP))
        if not (row := state.files[-1]).cut_position and row.ordinal not in self._uncut:
            self._uncut = {at: it for at, it in self._uncut.items() if at >= state.files[0].ordinal}
            self._uncut[row.ordinal] = FileRow(
                first_index=row.first_index, previous_gtids=state.previous_gtids(row), fallen=row.fallen
            )

    async def note_purge(self, first_index: int) -> None:
        """Save the description of each unarchived file that a purge up to this log index is about to remove."""
        self._describe(row for row in self._iter_undescribed() if row.first_index < first_index)
        leaving = [each for each in self._described.values() if each.row.first_index < first_index]
        if leaving := [each for each in leaving if not self._is_archived(each.row)]:
            self.add(leaving)
            with trio.move_on_after(SAVE_WAIT_SECONDS_MAX):
                await self._save()

    def _is_held(self, ordinal: int) -> bool:
        row = self.log.state.file(ordinal)
        return row is not None and not row.cut_position

    def _is_archived(self, row: FileRow) -> bool:
        return row.ordinal <= self.now.archived_through if self.catalogue.read_at is None else self._has_entry(row)

    def _has_entry(self, row: FileRow) -> bool:
        catalogue = self.catalogue
        return (
            catalogue.get_whole_file(row.ordinal) is not None or object_key_for_catalogue_entry(row) in catalogue.locked
        )

    def _iter_undescribed(self) -> Iterable[FileRow]:
        for row in self.log.state.files:
            is_known = row.ordinal in self._described or self._is_archived(row)
            if row.closed and not is_known and (not row.cut_position or row.ordinal in self._uncut):
                yield row

    def _describe(self, rows: Iterable[FileRow]) -> None:
        for row in rows:
            uncut = self._uncut[row.ordinal] if row.cut_position else None
            self._described[row.ordinal] = OwedFile.from_relay_state(self.log.state, row, uncut)

    async def _save(self) -> None:
        if self.now != self._saved:
            await self.runner(self._write)

    def _write(self) -> None:
        now = self.now
        with suppress(OSError):  # A full disk has its own problem, and the next step tries again.
            replace_file_atomically(self.file, now.encode(), mode=0o640)
            self._saved = now
