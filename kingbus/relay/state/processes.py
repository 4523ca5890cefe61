"""Tells from the relay's files whether it has pulled from a server since that server was started.

Every start begins a new binlog file, and the relay stores that file only after it has compared the server's log with
its own. So any node can tell from its newest binlog file whether the running server has been checked.
"""

from collections.abc import Sequence

from kingbus.base.pb.record_pb2 import FileRow


def has_file_written_since(files: Sequence[FileRow], started: int, *, now: float) -> bool:
    """Return whether the relay has events that a server wrote after `started`, its start by its own clock."""
    newest = files[-1]
    # Use the file's last event time as well as its creation time, which is too old if a replication thread rotated the
    # file. Cap the event time at its arrival, because a session can set any timestamp.
    if started <= newest.start.created or started < min(newest.last_time, newest.last_received):
        return True
    # The clock may have been set back, so that later files seem older than the start.
    return started > now and any(started <= each.start.created for each in files)
