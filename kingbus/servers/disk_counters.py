"""Reads the status counters that show whether a server's disk makes progress. They need no privilege."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from kingbus.servers.reader import ServerQueries

_REDO_PENDING: Final = ("innodb_os_log_pending_writes", "innodb_os_log_pending_fsyncs")
_CURRENT_LSN: Final = ("innodb_lsn_current", "innodb_redo_log_current_lsn")
_FLUSHED_LSN: Final = ("innodb_lsn_flushed", "innodb_redo_log_flushed_to_disk_lsn")
_REDO_DONE: Final = (*_FLUSHED_LSN, "innodb_log_writes", "innodb_os_log_fsyncs")
_PAGES_PENDING: Final = ("innodb_data_pending_reads", "innodb_data_pending_writes")
_PAGES_DONE: Final = ("innodb_pages_read", "innodb_pages_written", "innodb_data_fsyncs")
_WRITES: Final = (
    *("com_insert", "com_insert_select", "com_replace", "com_replace_select", "com_load"),
    *("com_update", "com_update_multi", "com_delete", "com_delete_multi"),
)
_PREPARES: Final = ("handler_prepare", "binlog_stmt_cache_use")
_LOCKS: Final = ("com_flush", "com_backup")
_NAMES: Final = (
    *(*_REDO_PENDING, *_CURRENT_LSN, *_REDO_DONE, *_PAGES_PENDING, *_PAGES_DONE, *_WRITES, *_PREPARES, *_LOCKS),
    *("binlog_snapshot_file", "binlog_snapshot_position"),
)
_PENDING_MAX: Final = 1 << 20
"""A larger count of pending requests has wrapped around."""
_FLUSHES_SOON_QUERY: Final = (
    "SELECT 1 FROM DUAL WHERE @@GLOBAL.innodb_flush_log_at_timeout <= 10 AND @@GLOBAL.innodb_force_recovery = 0"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskCounters:
    """One reading. The numbers are sums of counters, so only their changes have a meaning."""

    is_redo_pending: bool = False
    redo_done: int = 0
    are_pages_pending: bool = False
    pages_done: int = 0
    writes: int = 0
    """Rises when a statement that changes rows begins, even if it then waits for a lock."""
    prepares: int = 0
    """Rises when a change has got past all locks."""
    locks: int = 0
    """Rises at FLUSH TABLES WITH READ LOCK and BACKUP STAGE, among others."""
    committed_until: tuple[str, int] | None = None
    """On MariaDB, the binlog file and position of the last commit."""


def read_disk_counters(server: ServerQueries) -> DiskCounters | None:
    """Read the counters, or return None if the server has none, as another relay."""
    rows = server.run_first_accepted_statement(f"SHOW GLOBAL STATUS WHERE Variable_name IN {_NAMES}")
    values = {str(row.get("Variable_name")).lower(): str(row.get("Value")) for row in rows or ()}
    if _PREPARES[0] not in values:
        return None
    current = _sum(values, _CURRENT_LSN)
    is_unflushed = current > _sum(values, _FLUSHED_LSN)
    if _REDO_PENDING[0] in values:
        is_pending = 0 < _sum(values, _REDO_PENDING) < _PENDING_MAX and (is_unflushed or not current)
    else:
        # A recent MariaDB does not count pending writes. It flushes every second, unless it is told otherwise.
        is_pending = is_unflushed and bool(server.run_first_accepted_statement(_FLUSHES_SOON_QUERY))
    file = values.get("binlog_snapshot_file")
    return DiskCounters(
        is_redo_pending=is_pending,
        redo_done=_sum(values, _REDO_DONE),
        are_pages_pending=0 < _sum(values, _PAGES_PENDING) < _PENDING_MAX,
        pages_done=_sum(values, _PAGES_DONE),
        writes=_sum(values, _WRITES),
        prepares=_sum(values, _PREPARES),
        locks=_sum(values, _LOCKS),
        committed_until=(file, _sum(values, ("binlog_snapshot_position",))) if file else None,
    )


def _sum(values: Mapping[str, str], names: tuple[str, ...]) -> int:
    return sum(int(values[name]) for name in names if values.get(name, "").isdecimal())
