"""Decides which files the archive has lost, as opposed to those that kingbus has deleted. Pure.

A hole between two files shows in the catalogue, but the loss of the oldest files does not. So each node remembers the
oldest file that no limit allows to delete. The record is the node's own: one in the archive would be lost with the
files, and an earlier release would not update it when it deletes some.
"""

import json
import sys
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from itertools import count, takewhile
from typing import Final, NamedTuple, Self

from kingbus.archive.files.archived_file import ArchivedFile
from kingbus.archive.node.holdings import pack_ordinals, unpack_ordinals
from kingbus.archive.node.keep_policy import RetentionLimits, select_files_to_delete, stored_bytes
from kingbus.relay.state.retention import estimate_file_receive_times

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
