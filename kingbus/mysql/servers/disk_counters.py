"""Reads the status counters that show whether a server's disk makes progress. They need no privilege."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from kingbus.mysql.servers.reader import ServerQueries

_REDO_PENDING: Final = ("innodb_os_log_pending_writes", "innodb_os_log_pending_fsyncs")
_CURRENT_LSN: Final = ("innodb_lsn_current", "innodb_redo_log_current_lsn")
_FLUSHED_LSN: Final = ("innodb_lsn_flushed", "innodb_redo_log_flushed_to_disk_lsn")
_REDO_DONE: Final = (*_FLUSHED_LSN, "innodb_log_writes", "innodb_os_log_fsyncs")
_PAGES_PENDING: Final = ("innodb_data_pending_reads", "innodb_data_pending_writes")
_PAGES_DONE: Final = ("innodb_pages_read", "innodb_pages_written", "innodb_data_fsyncs", "innodb_dblwr_writes")
_FREE_PAGE_WAITS: Final = "innodb_buffer_pool_wait_free"
_CHECKPOINT_AGES: Final = ("innodb_checkpoint_age", "innodb_checkpoint_max_age")
_MARIADB_ONLY: Final = "innodb_num_pages_page_compressed"
_DOUBLEWRITE: Final = (
    *("innodb_data_written", "innodb_data_writes", "innodb_dblwr_pages_written", "innodb_page_size"),
    *("innodb_buffer_pool_pages_dirty", _MARIADB_ONLY),
)
_DOUBLEWRITE_PAGES_MAX: Final = 256
_WRITES: Final = (
    *("com_insert", "com_insert_select", "com_replace", "com_replace_select", "com_load"),
    *("com_update", "com_update_multi", "com_delete", "com_delete_multi"),
)
_PREPARES: Final = ("handler_prepare", "binlog_stmt_cache_use")
_LOCKS: Final = ("com_flush", "com_backup")
_RUNNING: Final = "threads_running"
_NAMES: Final = (
    *(*_REDO_PENDING, *_CURRENT_LSN, *_REDO_DONE, *_PAGES_PENDING, *_PAGES_DONE, *_WRITES, *_PREPARES, *_LOCKS),
    *(_FREE_PAGE_WAITS, *_CHECKPOINT_AGES, *_DOUBLEWRITE, _RUNNING),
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
    free_page_waits: int = 0
    """Rises while a statement waits for a page to be written, to make room in the buffer pool."""
    queued_pages: int | None = None
    """On MariaDB, how many pages wait in the doublewrite buffer, judging by the bytes that were sent to the disk.

    Compressed pages add to it. None if the counters give no plausible number.
    """
    queued_writes: int = 0
    """The same judging by the number of writes, which each write to another kind of file lowers for good."""
    writes: int = 0
    """Rises when a statement that changes rows begins, even if it then waits for a lock."""
    prepares: int = 0
    """Rises when a change has got past all locks."""
    locks: int = 0
    """Rises at FLUSH TABLES WITH READ LOCK and BACKUP STAGE, among others."""
    running: int = 0
    """The number of sessions that are not idle."""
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
    age, age_max = (_sum(values, (name,)) for name in _CHECKPOINT_AGES)
    # MariaDB's count of pending writes leaves out the asynchronous ones, which are nearly all.
    is_mariadb = _MARIADB_ONLY in values
    written = _sum(values, ("innodb_pages_written", "innodb_dblwr_writes"))
    return DiskCounters(
        is_redo_pending=is_pending,
        redo_done=_sum(values, _REDO_DONE),
        are_pages_pending=0 < _sum(values, _PAGES_PENDING) < _PENDING_MAX or (is_mariadb and 0 < age_max < age),
        pages_done=_sum(values, _PAGES_DONE),
        free_page_waits=_sum(values, (_FREE_PAGE_WAITS,)),
        queued_pages=_count_queued_pages(values) if is_mariadb else None,
        queued_writes=written - _sum(values, ("innodb_data_writes",)) if is_mariadb else 0,
        writes=_sum(values, _WRITES),
        prepares=_sum(values, _PREPARES),
        locks=_sum(values, _LOCKS),
        running=_sum(values, (_RUNNING,)),
        committed_until=(file, _sum(values, ("binlog_snapshot_position",))) if file else None,
    )


def _count_queued_pages(values: Mapping[str, str]) -> int | None:
    """Compare MariaDB's count of pages, which rises before they are sent to the disk, with its count of bytes."""
    sent, _, doubled, size, dirty, compressed = (_sum(values, (name,)) for name in _DOUBLEWRITE)
    if not size or compressed:
        return None
    queued = _sum(values, ("innodb_pages_written",)) - (sent // size - doubled)
    return queued if 0 <= queued <= min(dirty, _DOUBLEWRITE_PAGES_MAX) else None


def _sum(values: Mapping[str, str], names: tuple[str, ...]) -> int:
    return sum(int(values[name]) for name in names if values.get(name, "").isdecimal())
