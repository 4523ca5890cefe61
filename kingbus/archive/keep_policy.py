"""Decides which archived files may be deleted. Must not know clocks, stores and readers.

* Files are deleted oldest first, so what is left has no gap.
* A file is deleted if it was received too long ago, or while the archive is too large. As in the
  log, this uses the time when it was received, not the times in its events.
* A file stays if the log still has it (it would be archived again), if it is being read, or if a
  registered backup lacks its transactions. So do all files after it, and always the newest one.
"""

import sys
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Literal, TypeAlias

from kingbus.archive.archived_file import ArchivedFile
from kingbus.binlog.gtid import GtidSet
from kingbus.binlog.mariadb_gtid import Position
from kingbus.binlog.mariadb_order import passed_domains, position_of
from kingbus.state.backups import Backup
from kingbus.state.retention import received_by

Reason: TypeAlias = Literal["log", "backup", "reader", "recovery", "member", "key"]
"""Why files stay: the log holds them, a backup, reader or recovery needs them, a member does not
say what it reads, or the key of older entries is missing."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Keep:
    """How long files are kept, and how many stored bytes of them. None: no limit."""

    seconds: float | None = None
    size: int | None = None

    @property
    def is_all(self) -> bool:
        return self.seconds is None and self.size is None


def outdated(
    files: Sequence[ArchivedFile],
    keep: Keep,
    *,
    first_held: int,
    read: Collection[str] = (),
    backups: Iterable[Backup] = (),
    given_up: GtidSet | None = None,
    now: float,
) -> list[ArchivedFile]:
    """The files that may be deleted, oldest first.

    `files` are all archived ones in their order, `first_held` the ordinal of the first file of the
    log, `read` the names of the files that are being read. `now` is in seconds since 1970.
    """
    closed = [file for file in files if file.row.closed]
    times = received_by([file.row for file in closed], now)
    size = sum(stored_bytes(file) for file in closed)
    found: list[ArchivedFile] = []
    for (file, following), received in zip(pairwise(closed), times, strict=False):
        is_old = keep.seconds is not None and received < now - keep.seconds
        is_too_much = keep.size is not None and size > keep.size
        if not (is_old or is_too_much) or file.row.ordinal >= first_held:
            break
        if file.row.served_name in read or not _is_in_all(file, following, backups, given_up):
            break
        size -= stored_bytes(file)
        found.append(file)
    return found


@dataclass(frozen=True, slots=True, kw_only=True)
class Excess:
    """The files that are beyond the archive's limit, and why some of them have to stay."""

    files: int
    first_within: str
    """The name of the oldest file that is within the limit."""
    reason: Reason
    name: str
    """The name of the backup or recovery, or else of the oldest file that has to stay."""


def excess(
    files: Sequence[ArchivedFile],
    keep: Keep,
    *,
    first_held: int,
    read: Collection[str] = (),
    backups: Mapping[str, Backup],
    given_up: GtidSet | None = None,
    obstacle: tuple[Reason, str] | None = None,
    now: float,
) -> Excess | None:
    """Return what keeps the archive over its limit; None if deleting files can meet the limit.

    `obstacle` is a reason, with its name, for which no file at all may be deleted. The other
    arguments are those of `outdated`.
    """
    beyond = outdated(files, keep, first_held=sys.maxsize, now=now)
    closed = [file for file in files if file.row.closed]

    def first_obstacle() -> tuple[Reason, str] | None:
        for file, following in zip(beyond, closed[1:], strict=False):
            if file.row.ordinal >= first_held:
                return "log", file.row.served_name
            for name, backup in backups.items():
                if not _is_in_all(file, following, [backup], given_up):
                    return "backup", name
            if file.row.served_name in read:
                return "reader", file.row.served_name
        return None

    if not beyond or (found := obstacle or first_obstacle()) is None:
        return None
    return Excess(
        files=len(beyond),
        first_within=closed[len(beyond)].row.served_name,
        reason=found[0],
        name=found[1],
    )


def stored_bytes(file: ArchivedFile) -> int:
    return sum(file.chunks)


def _is_in_all(
    file: ArchivedFile, following: ArchivedFile, backups: Iterable[Backup], given_up: GtidSet | None
) -> bool:
    """Whether every backup has all transactions of the file, and so does not need it."""
    own = file.after.subtract(file.before).subtract(given_up or GtidSet())
    # Where MariaDB's numbers fall, a backup with a higher one may be from before the file's end.
    last = position_of(own, following.row.fallen)
    return all(
        backup.contains(own)
        and not (last.last and passed_domains(Position.of(backup.gtids), file.after, last))
        for backup in backups
    )
