"""Finds tables that are missing or empty on a server that should be a copy of the source, such as a new replica or the
donor of a seed.

Comparing GTID sets cannot reveal such tables. Only each table's first row is read. A replica that seems to lack some is
first given time to apply the source's transactions.
"""

from collections.abc import Callable, Mapping
from contextlib import closing
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.base.texts import escape_and_truncate
from kingbus.failover.shared.loop import PollingLoop
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.relay import get_source_address
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.errors import ER_LOCK_WAIT_TIMEOUT, ServerRefusedError
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.server import AdminServerConnection, OperatorAccount
from kingbus.mysql.statements.statement import SYSTEM_SCHEMAS_SQL, QualifiedTableName

_QUERY_SECONDS_MAX: Final = 120.0
_LOCK_WAIT_TIMEOUT_SECONDS: Final = 1
_LOCKED_TABLE_MARKER: Final = object()
_USER_TABLES_QUERY: Final = (
    "SELECT table_schema, table_name, engine FROM information_schema.tables"  # noqa: S608
    f" WHERE table_schema NOT IN {SYSTEM_SCHEMAS_SQL} AND table_type <> 'TEMPORARY'"
)
APPLIER_STALL_TIMEOUT_SECONDS: Final = 600.0


def read_user_table_engines(server: AdminServerConnection) -> dict[QualifiedTableName, str]:
    """Map each table outside the system schemas to its storage engine. The engine of a view is ""."""
    rows = server.rows(_USER_TABLES_QUERY, seconds=_QUERY_SECONDS_MAX)
    return {QualifiedTableName(schema, name): engine or "" for schema, name, engine in rows}


def find_possibly_missing_tables(
    copy: AdminServerConnection, source: AdminServerConnection
) -> dict[QualifiedTableName, object]:
    """Find the tables that are missing or empty on the server `copy` but not on `source`, and map each to its first row
    on `source`.

    Replication lag may explain a difference, so confirm the result with `name_tables_still_missing`.
    """
    found: dict[QualifiedTableName, object] = {}
    for table, engine in read_user_table_engines(source).items():
        if engine in {"", "MEMORY", "FEDERATED"} or (own := _read_first_row(copy, table)):
            continue
        if (theirs := _read_first_row(source, table)) not in (None, _LOCKED_TABLE_MARKER, own):
            found[table] = theirs
    return found


def name_tables_still_missing(
    member: ClusterConnection,
    copy: AdminServerConnection,
    source: AdminServerConnection,
    found: Mapping[QualifiedTableName, object],
    report: Callable[[str], None],
    *,
    chars_max: int = 300,
) -> str:
    """Check again the tables in `found`, which appeared to be missing or empty on the server `copy`, and return the
    names of those that still are, or "". Raises KingbusError.

    First `copy` must apply all transactions that the source has now, so that replication lag cannot explain the
    difference.
    """
    if not found:
        return ""
    _wait_for_replica_to_apply_gtids(member, copy, look(source).executed, report)
    source.close()  # The next query reconnects, because the wait may have outlasted the source's `wait_timeout`.
    lacking = []
    for table, row in found.items():
        own = _read_first_row(copy, table)
        differs = own != row if row else own is None
        # Report the table as missing only if its first row at the source is the same as in the earlier check. Otherwise
        # a recent write, not yet replicated, could explain the difference.
        if differs and own is not _LOCKED_TABLE_MARKER and _read_first_row(source, table) == row:
            lacking.append(table)
    return escape_and_truncate(", ".join(map(str, lacking)), chars_max)


def _read_first_row(server: AdminServerConnection, table: QualifiedTableName) -> object:
    """Return a list with the table's first row, or an empty list if the table is empty.

    Return None if the table is missing or unreadable, and `_LOCKED_TABLE_MARKER` if another session keeps it locked.
    """
    server.ask(f"SET SESSION lock_wait_timeout = {_LOCK_WAIT_TIMEOUT_SECONDS}")
    try:
        return server.rows(f"SELECT * FROM {table.sql} LIMIT 1", seconds=_QUERY_SECONDS_MAX)  # noqa: S608
    except ServerRefusedError as error:
        return _LOCKED_TABLE_MARKER if error.code == ER_LOCK_WAIT_TIMEOUT else None


def _wait_for_replica_to_apply_gtids(
    member: ClusterConnection, server: AdminServerConnection, gtids: GtidSet, report: Callable[[str], None]
) -> None:
    """Wait until the replica has applied `gtids`, for as long as it makes progress.

    Raises KingbusError if the replica's applier fails or stalls.
    """
    loop, applied = PollingLoop(member, APPLIER_STALL_TIMEOUT_SECONDS, report, quiet=5.0), GtidSet()

    def turn() -> str | None:
        nonlocal applied
        now = look(server)
        if error := next((link.apply_error for link in now.links if link.apply_error), None):
            raise KingbusError(f"{server.address} does not replicate: {error}")
        if now.executed != applied:
            applied = now.executed
            loop.grant(APPLIER_STALL_TIMEOUT_SECONDS)
        return f"{server.address} has not caught up yet" if now.missing_gtids(gtids) else None

    loop.run(turn)


def describe_missing_tables(
    member: ClusterConnection,
    channel: str,
    account: OperatorAccount,
    replica: AdminServerConnection,
    report: Callable[[str], None],
) -> str:
    """Return the names of the source's tables that are missing or empty at a replica, or "" if there are none.

    A replica that seems to lack tables is first given time to catch up. Raises KingbusError.
    """
    address = get_source_address(member.api.get_binlog_syncer_status(channel=channel))
    with closing(account.create_server_connection(address, login_seconds=3.0)) as source:
        suspected = find_possibly_missing_tables(replica, source)
        return name_tables_still_missing(member, replica, source, suspected, report, chars_max=200)
