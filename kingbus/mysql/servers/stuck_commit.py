"""Finds out whether a commit is stuck inside MariaDB's storage engine, with statements that need no privilege.

Such a commit holds the lock that keeps commits in order, and every SHOW STATUS then waits for it. A consistent snapshot
needs that lock too, and waits for no other: not for semi-sync, a table's lock, or a backup's.
"""

from typing import Final

from kingbus.mysql.servers.questions import SourceQueries

_SNAPSHOT_STATEMENT: Final = "START TRANSACTION READ ONLY, WITH CONSISTENT SNAPSHOT"


def wait_for_running_commit(source: SourceQueries) -> None:
    """Block while a commit is inside the storage engine. A cancellation leaves the session waiting."""
    if source.run_first_accepted_statement(_SNAPSHOT_STATEMENT) is not None:
        source.run_first_accepted_statement("ROLLBACK")


def is_commit_waited_for(source: SourceQueries) -> bool:
    """Tell whether a session of any node still hangs in `wait_for_running_commit`."""
    return source.is_running_for_long(_SNAPSHOT_STATEMENT)
