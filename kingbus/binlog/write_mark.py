"""Measures how much a server has written to its binary log between two polls."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class WriteMark:
    """How far a server had written its binary log at one poll.

    MySQL shows the position only to an account with REPLICATION CLIENT. For other accounts, the growth of the redo log
    and the number of new files give an estimate.
    """

    server_uuid: str
    counter: int = 0
    """MariaDB's Binlog_bytes_written, or MySQL's Innodb_os_log_written."""
    file_number: int = 0
    position: int | None = None
    file_size: int = 0
    """The server's max_binlog_size."""

    def bytes_since(self, earlier: WriteMark) -> int:
        """Estimate the bytes that the server has written since the `earlier` mark."""
        counted = max(0, self.counter - earlier.counter)
        new_files = self.file_number - earlier.file_number
        # The first new file proves nothing, since a backup's FLUSH LOGS also opens one.
        whole_files = max(0, new_files - 1) * self.file_size
        if self.position is None or earlier.position is None:
            return max(counted, whole_files)
        if new_files <= 0:
            return max(0, self.position - earlier.position)
        least = whole_files + self.position
        return max(least, min(counted, least + self.file_size - earlier.position))
