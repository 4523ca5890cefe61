"""Finds tables that are missing or empty on a server that should be a copy of the source. Comparing GTID sets cannot
reveal such tables. Only each table's first row is read.
"""

from collections.abc import Mapping
from typing import Final

from kingbus.mysql.servers.errors import ER_LOCK_WAIT_TIMEOUT, ServerRefusedError
from kingbus.mysql.servers.server import AdminServerConnection
from kingbus.mysql.statements.statement import SYSTEM_SCHEMAS_SQL, QualifiedTableName

_QUERY_SECONDS_MAX: Final = 120.0
_LOCK_WAIT_TIMEOUT_SECONDS: Final = 1
_LOCKED_TABLE_MARKER: Final = object()
_USER_TABLES_QUERY: Final = (
    "SELECT table_schema, table_name, engine FROM information_schema.tables"  # noqa: S608
    f" WHERE table_schema NOT IN {SYSTEM_SCHEMAS_SQL} AND table_type <> 'TEMPORARY'"
)


def read_user_table_engines(server: AdminServerConnection) -> dict[QualifiedTableName, str]:
    """Map each table outside the system schemas to its storage engine. The engine of a view is ""."""
    rows = server.rows(_USER_TABLES_QUERY, seconds=_QUERY_SECONDS_MAX)
    return {QualifiedTableName(schema, name): engine or "" for schema, name, engine in rows}


def find_possibly_missing_tables(
    copy: AdminServerConnection, source: AdminServerConnection
) -> dict[QualifiedTableName, object]:
    """Find the tables that are missing or empty on the server `copy` but not on `source`, and map each to its first row
    on `source`.

    Replication lag may explain a difference, so confirm the result with `find_tables_still_missing`.
    """
    found: dict[QualifiedTableName, object] = {}
    for table, engine in read_user_table_engines(source).items():
        if engine in {"", "MEMORY", "FEDERATED"} or (own := _read_first_row(copy, table)):
            continue
        if (theirs := _read_first_row(source, table)) not in (None, _LOCKED_TABLE_MARKER, own):
            found[table] = theirs
    return found


def find_tables_still_missing(
    copy: AdminServerConnection, source: AdminServerConnection, found: Mapping[QualifiedTableName, object]
) -> list[QualifiedTableName]:
    """Check again the tables in `found`, which appeared to be missing or empty on the server `copy`, and return the
    tables that still are.

    Call this after `copy` has applied all transactions that the source had when `find_possibly_missing_tables` produced
    `found`, so that replication lag cannot explain the difference.
    """
    lacking = []
    for table, row in found.items():
        own = _read_first_row(copy, table)
        differs = own != row if row else own is None
        # Report the table as missing only if its first row at the source is the same as in the earlier check. Otherwise
        # a recent write, not yet replicated, could explain the difference.
        if differs and own is not _LOCKED_TABLE_MARKER and _read_first_row(source, table) == row:
            lacking.append(table)
    return lacking


def _read_first_row(server: AdminServerConnection, table: QualifiedTableName) -> object:
    """Return a list with the table's first row, or an empty list if the table is empty.

    Return None if the table is missing or unreadable, and `_LOCKED_TABLE_MARKER` if another session keeps it locked.
    """
    server.ask(f"SET SESSION lock_wait_timeout = {_LOCK_WAIT_TIMEOUT_SECONDS}")
    try:
        return server.rows(f"SELECT * FROM {table.sql} LIMIT 1", seconds=_QUERY_SECONDS_MAX)  # noqa: S608
    except ServerRefusedError as error:
        return _LOCKED_TABLE_MARKER if error.code == ER_LOCK_WAIT_TIMEOUT else None
