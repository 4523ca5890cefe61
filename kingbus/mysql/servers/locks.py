"""Finds the locks on a replica that would block its promotion, such as a backup's locks.

Only the Performance Schema lists such locks, and it is often off. So this module runs statements that need the same
locks but change nothing. It also finds out whether a replica's applier waits for another session's lock, since when,
and whose lock it is.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from kingbus.mysql.servers.client import BlockingDatabaseClient, RowByColumnName
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.errors import ER_LOCK_WAIT_TIMEOUT, ServerRefusedError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.server import AdminServerConnection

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

_WAIT_SECONDS_MIN: Final = 2
_NAMED_SESSIONS_MAX: Final = 5
_APPLIER_USER: Final = "system user"
_ROW_LOCK_WAITS: Final = (
    "SELECT w.trx_mysql_thread_id AS waiter, h.trx_mysql_thread_id AS holder FROM information_schema.innodb_lock_waits"
    " JOIN information_schema.innodb_trx AS w ON w.trx_id = requesting_trx_id"
    " JOIN information_schema.innodb_trx AS h ON h.trx_id = blocking_trx_id LIMIT 1000"
)
_LIKELY_ROW_LOCK_WAITS: Final = (
    "SELECT w.trx_mysql_thread_id AS waiter, h.trx_mysql_thread_id AS holder FROM information_schema.innodb_trx AS w"
    " JOIN information_schema.innodb_trx AS h ON h.trx_rows_locked AND h.trx_started <= w.trx_wait_started LIMIT 1000"
)
"""For MySQL 8, which tells the exact holder only if the Performance Schema is on."""
_METADATA_LOCK_WAITS: Final = (
    "SELECT wt.processlist_id AS waiter, ht.processlist_id AS holder FROM performance_schema.metadata_locks AS w"
    " JOIN performance_schema.metadata_locks AS h ON h.object_type = w.object_type"
    " AND h.object_schema <=> w.object_schema AND h.object_name <=> w.object_name"
    " JOIN performance_schema.threads AS wt ON wt.thread_id = w.owner_thread_id"
    " JOIN performance_schema.threads AS ht ON ht.thread_id = h.owner_thread_id"
    " WHERE w.lock_status = 'PENDING' AND h.lock_status = 'GRANTED' LIMIT 1000"
)
_OPEN_TRANSACTIONS: Final = (
    "SELECT trx_mysql_thread_id AS id FROM information_schema.innodb_trx ORDER BY trx_started LIMIT 1000"
)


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


class _Wait(NamedTuple):
    seconds: int = 0
    holders: Sequence[RowByColumnName] = ()
    is_for_table: bool = False


def add_applier_wait(server: AdminServerConnection, facts: DatabaseServerFacts) -> DatabaseServerFacts:
    """Return `facts` with the applier's present wait. A replica without a backlog is not asked."""
    # With parallel workers, the coordinator calls itself idle while a worker waits.
    has_work = any(
        link.has_backlog or (link.applies and link.received and facts.missing_gtids(link.received))
        for link in facts.links
    )
    wait = _find_wait(server, facts) if has_work else _Wait()
    if not (wait.seconds or wait.holders or wait.is_for_table or facts.is_applier_waiting or facts.applier_blockers):
        return facts
    named = tuple(f"{row['Id']} of {row['User']}@{row['Host']}" for row in wait.holders[:_NAMED_SESSIONS_MAX])
    return replace(
        facts, is_applier_blocked=wait.is_for_table, applier_wait_seconds=wait.seconds, applier_blockers=named
    )


def _find_wait(server: AdminServerConnection, facts: DatabaseServerFacts) -> _Wait:
    sessions = server.ask("SHOW PROCESSLIST")
    clients = {
        row["Id"]: row
        for row in sessions
        if row["User"] != _APPLIER_USER and not str(row["Command"]).startswith(("Binlog Dump", "Daemon"))
    }
    late = [row for row in sessions if row["User"] == _APPLIER_USER and (row["Time"] or 0) >= _WAIT_SECONDS_MIN]
    if waiting := [row for row in late if row["State"] in LOCK_WAIT_THREAD_STATES]:
        seconds = max(int(row["Time"]) for row in waiting)
        holders = _match_waits(server, _METADATA_LOCK_WAITS, waiting, clients).holders
        return _Wait(seconds, holders or _guess_holders(server, clients, seconds), is_for_table=True)
    # A wait for a row has no state of its own.
    if not (working := [row for row in late if not _is_idle(str(row["State"]))]):
        return _Wait()
    is_old = facts.dialect.is_mariadb or facts.dialect.version < (8,)
    return _match_waits(server, _ROW_LOCK_WAITS if is_old else _LIKELY_ROW_LOCK_WAITS, working, clients)


def _is_idle(state: str) -> bool:
    return state.lower().startswith(("wait", "connecting", "reconnecting")) or "has read all relay log" in state


def _match_waits(
    server: AdminServerConnection,
    query: str,
    appliers: Sequence[RowByColumnName],
    clients: Mapping[int, RowByColumnName],
) -> _Wait:
    """Return the longest wait of an applier for a client, and those clients."""
    ages = {row["Id"]: int(row["Time"]) for row in appliers}
    rows = server.run_first_accepted_statement(query) or []
    waits = {row["holder"]: ages[row["waiter"]] for row in rows if row["waiter"] in ages and row["holder"] in clients}
    return _Wait(max(waits.values(), default=0), [clients[each] for each in sorted(waits)])


def _guess_holders(
    server: AdminServerConnection, clients: Mapping[int, RowByColumnName], seconds: int
) -> list[RowByColumnName]:
    """List the sessions with an open transaction, and then those that have not moved since the wait began."""
    ids = [row["id"] for row in server.run_first_accepted_statement(_OPEN_TRANSACTIONS) or []]
    still = [row for row in clients.values() if (row["Time"] or 0) >= max(seconds - 1, _WAIT_SECONDS_MIN)]
    ids += [row["Id"] for row in sorted(still, key=lambda row: (row["Command"] == "Sleep", -row["Id"]))]
    found = (clients[each] for each in dict.fromkeys(ids) if each in clients)
    return [row for row in found if row["State"] not in LOCK_WAIT_THREAD_STATES]
