"""Decides which binlog files may be deleted from the archive. This module must not depend on
clocks, stores or readers.

Files are deleted oldest first, so that the remaining files are consecutive. A file is deleted if it is too old, or
while the archive is too large. Age counts from the time when the relay received the file, not from the timestamps of
its events.

A file is kept if the node still stores it locally (it would be archived again), if it is being read, or if a registered
database backup lacks its transactions. All later files are then kept too. The newest file is always kept.
"""

import sys
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Literal, TypeAlias

from kingbus.archive.files.archived_file import ArchivedFile
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.mysql.binlog.mariadb_order import domains_past_position, mariadb_position_at_end
from kingbus.mysql.servers.copies import Losses, select_needless_gtids
from kingbus.relay.state.backups import RegisteredBackup
from kingbus.relay.state.retention import estimate_file_receive_times

RetentionReason: TypeAlias = Literal["log", "backup", "reader", "recovery", "member", "key"]
"""The reasons why an archived binlog file is kept although it exceeds the archive's age or size limit.

The node still stores the file locally (`log`); a backup, a reader or a point-in-time recovery needs the file; a cluster
member does not report which files it reads (`member`); or the encryption key of older files is missing (`key`).
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class RetentionLimits:
    """The archive's retention limits: the maximum age of a file in seconds, and the total stored size in bytes. None
    means no limit.
    """

    age_seconds_max: float | None = None
    size: int | None = None

    @property
    def has_no_limits(self) -> bool:
        return self.age_seconds_max is None and self.size is None


def select_files_to_delete(
    files: Sequence[ArchivedFile],
    keep: RetentionLimits,
    *,
    first_held: int,
    read: Collection[str] = (),
    backups: Iterable[RegisteredBackup] = (),
    losses: Losses | None = None,
    now: float,
) -> list[ArchivedFile]:
    """Return the archived binlog files that exceed the age or size limit and that no reader or backup needs, oldest
    first.

    `files` are all archived files in order. `first_held` is the sequence number of the oldest file that the node stores
    locally; files from there on are kept. `read` has the names of the files that are being read. `now` is a Unix
    timestamp.
    """
    closed = [file for file in files if file.row.closed]
    times = estimate_file_receive_times([file.row for file in closed], now)
    size = sum(stored_bytes(file) for file in closed)
    found: list[ArchivedFile] = []
    for (file, following), received in zip(pairwise(closed), times, strict=False):
        is_old = keep.age_seconds_max is not None and received < now - keep.age_seconds_max
        is_too_much = keep.size is not None and size > keep.size
        if not (is_old or is_too_much) or file.row.ordinal >= first_held:
            break
        if file.row.served_name in read or not _is_in_all_backups(file, following, backups, losses):
            break
        size -= stored_bytes(file)
        found.append(file)
    return found


@dataclass(frozen=True, slots=True, kw_only=True)
class RetentionLimitExceededReport:
    """Describes an archive that exceeds its age or size limit: how many binlog files are in excess, and why they cannot
    all be deleted.
    """

    excess_file_count: int
    oldest_file_within_limit: str
    """The name of the oldest archived binlog file that the archive's age and size limits still allow."""
    reason: RetentionReason
    name: str
    """The name of the backup or point-in-time recovery that prevents the deletion of old archived binlog files. For
    other causes, the name of the oldest binlog file that must be kept.
    """


def explain_undeletable_excess_files(
    files: Sequence[ArchivedFile],
    keep: RetentionLimits,
    *,
    first_held: int,
    read: Collection[str] = (),
    backups: Mapping[str, RegisteredBackup],
    losses: Losses | None = None,
    obstacle: tuple[RetentionReason, str] | None = None,
    now: float,
) -> RetentionLimitExceededReport | None:
    """Explain why archived binlog files that exceed the age or size limit cannot be deleted. Return None if there are
    no such files, or if all of them can be deleted.

    `obstacle` is a (reason, name) pair that forbids deleting any file at all. The other arguments are the same as for
    `select_files_to_delete`.
    """
    beyond = select_files_to_delete(files, keep, first_held=sys.maxsize, now=now)
    closed = [file for file in files if file.row.closed]

    def first_obstacle() -> tuple[RetentionReason, str] | None:
        for file, following in zip(beyond, closed[1:], strict=False):
            if file.row.ordinal >= first_held:
                return "log", file.row.served_name
            for name, backup in backups.items():
                if not _is_in_all_backups(file, following, [backup], losses):
                    return "backup", name
            if file.row.served_name in read:
                return "reader", file.row.served_name
        return None

    if not beyond or (found := obstacle or first_obstacle()) is None:
        return None
    return RetentionLimitExceededReport(
        excess_file_count=len(beyond),
        oldest_file_within_limit=closed[len(beyond)].row.served_name,
        reason=found[0],
        name=found[1],
    )


def stored_bytes(file: ArchivedFile) -> int:
    return sum(file.stored_chunk_sizes)


def _is_in_all_backups(
    file: ArchivedFile, following: ArchivedFile, backups: Iterable[RegisteredBackup], losses: Losses | None
) -> bool:
    """Return whether every registered database backup already contains all transactions of this archived binlog file,
    so that no backup needs the file to be rolled forward.
    """
    logged = file.after.subtract(file.gtids_before)

    def has_file(backup: RegisteredBackup) -> bool:
        own = logged if losses is None else logged.subtract(select_needless_gtids(losses, backup.gtids))
        # Without `gtid_strict_mode`, MariaDB's sequence numbers can decrease within a domain. A backup with a higher
        # number may then still predate the end of this binlog file, so compare the positions as well.
        last = mariadb_position_at_end(own, following.row.fallen)
        return backup.contains_gtids(own) and not (
            last.last and domains_past_position(MariadbGtidPosition.from_gtid_set(backup.gtids), file.after, last)
        )

    return all(map(has_file, backups))
