"""Finds the locks on a replica that would block its promotion, such as a backup's locks.

Only the Performance Schema lists such locks, and it is often off. So this module runs statements that need the same
locks but change nothing.
"""

from typing import Final

from kingbus.mysql.servers.client import BlockingDatabaseClient
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.errors import ER_LOCK_WAIT_TIMEOUT, ServerRefusedError

_BACKUP_LOCK_ERROR_CODE: Final = 3857
LOCK_WAIT_THREAD_STATES: Final = frozenset(
    f"Waiting for {kind} lock" for kind in ("table metadata", "table level", "global read", "commit", "backup")
)
_BACKUP_LOCK_PROBE_SQL: Final = "SQL_THREAD FOR CHANNEL 'kingbus_no_such_channel'"
"""The end of a STOP REPLICA statement that stops nothing, and only tests whether a session holds the backup lock. MySQL
checks that lock before it looks for the channel.
"""
_READ_LOCK_PROBE_SQL: Final = "1 FROM mysql.help_topic LIMIT 0 FOR UPDATE"
"""The text after SELECT in a query that returns no rows, and only tests whether a session holds the global read lock
(FLUSH TABLES WITH READ LOCK).

On MariaDB, `mysql.help_topic` is not transactional, so BACKUP STAGE BLOCK_COMMIT blocks the query too.
"""
MARIADB_LOCK_PROBE: Final = f"SET STATEMENT lock_wait_timeout = 1 FOR SELECT {_READ_LOCK_PROBE_SQL}"
"""A promotion knows the guards' probes by this text, of which it sees only 100 characters."""


def find_active_backup_lock(server: BlockingDatabaseClient, dialect: ReplicationSqlDialect) -> str:
    """Return the name of a backup lock or global read lock that another session holds on the server. Return an empty
    string if there is none, or if the user may not test for it.
    """
    if dialect.is_mariadb:
        is_locked = _run_and_get_error_code(server, MARIADB_LOCK_PROBE) == ER_LOCK_WAIT_TIMEOUT
        return "FLUSH TABLES WITH READ LOCK or BACKUP STAGE" if is_locked else ""
    stop = f"{dialect.stop_replica_statement} {_BACKUP_LOCK_PROBE_SQL}"
    if dialect.version >= (8,) and _run_and_get_error_code(server, stop) == _BACKUP_LOCK_ERROR_CODE:
        return "LOCK INSTANCE FOR BACKUP"
    server.ask("SET @lock_wait = @@SESSION.lock_wait_timeout, SESSION lock_wait_timeout = 1")
    is_locked = _run_and_get_error_code(server, f"SELECT {_READ_LOCK_PROBE_SQL}") == ER_LOCK_WAIT_TIMEOUT
    server.ask("SET SESSION lock_wait_timeout = @lock_wait")
    return "FLUSH TABLES WITH READ LOCK" if is_locked else ""


def is_applier_waiting_for_lock(server: BlockingDatabaseClient, *, seconds: int = 2) -> bool:
    """Return whether SHOW PROCESSLIST has a replication thread that is waiting for a table, commit or backup lock, and
    whose Time column is at least `seconds`.
    """
    return any(
        row["User"] == "system user" and row["State"] in LOCK_WAIT_THREAD_STATES and (row["Time"] or 0) >= seconds
        for row in server.ask("SHOW PROCESSLIST")
    )


def _run_and_get_error_code(server: BlockingDatabaseClient, statement: str) -> int:
    try:
        server.ask(statement)
    except ServerRefusedError as error:
        return error.code
    return 0
