"""Builds the SQL statements with which an operator can perform a point-in-time recovery by hand, by making the restored
server replicate from the relay up to the chosen transaction.
"""

from collections.abc import Sequence
from typing import Final

from kingbus.base.inputs.addresses import Address
from kingbus.mysql.binlog.gtid import GtidSet, iter_gtid_strings
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.mysql.servers.dialect import (
    HOST_PLACEHOLDER,
    PASSWORD_PLACEHOLDER,
    USER_PLACEHOLDER,
    ReplicationSqlDialect,
    quoted,
)

_APPEND_GTID_PURGED_VERSION: Final = (8, 0)


def build_manual_recovery_sql(
    dialect: ReplicationSqlDialect,
    *,
    start: GtidSet,
    end: GtidSet,
    stops: Sequence[tuple[GtidSet, GtidSet]],
    node: Address | None,
    tls: bool = True,
    following: str = "",
    tells_start: bool = False,
) -> list[str]:
    """Return the SQL statements with which an operator can replicate a restored server from the GTID set `start` to
    `end`, using an ordinary replication user.

    `stops` lists the transactions to skip in binlog order, each paired with the GTID set executed before it.
    `following` is the first GTID after `end`, if known; parallel replication workers can stop before a transaction but
    not after one. With `tells_start`, the statements first set the server's GTID position to `start`, because a
    restored backup may not have it.
    """
    host, port = (node.host, node.port) if node is not None else (HOST_PLACEHOLDER, 3306)
    attach = dialect.attach(host, port, USER_PLACEHOLDER, PASSWORD_PLACEHOLDER, tls=tls)
    tells_start = tells_start and bool(start)
    if dialect.is_mariadb:
        found = _mariadb_recovery_statements(dialect, start, end, stops, attach)
        # Reset the restored MariaDB server's binary log first. In GTID strict mode, the GTIDs that it generated while
        # loading the SQL backup would collide with the replicated GTIDs.
        forget = f"EXECUTE IMMEDIATE IF(@@GLOBAL.log_bin, {quoted(dialect.reset_binary_logs_statement)}, 'DO 0')"
        return [forget, *found] if tells_start and found else found
    needed = end.subtract(start)
    statements = _set_gtid_purged_statements(dialect, start) if tells_start and needed else []
    for _, gtid in stops:
        needed = needed.subtract(gtid)
        for name in iter_gtid_strings(gtid):
            statements += dialect.skip_transaction_statements(name)
    if not needed:
        return statements
    until = f"SQL_AFTER_GTIDS={quoted(str(needed))}"
    if following:
        until = f"SQL_BEFORE_GTIDS={quoted(following)}"
    return [
        *statements,
        attach,
        f"{dialect.start} UNTIL {until}",
        f"SELECT WAIT_FOR_EXECUTED_GTID_SET({quoted(str(end))})",
        dialect.stop_replica_statement,
        dialect.reset_replica_all_statement,
    ]


def _set_gtid_purged_statements(dialect: ReplicationSqlDialect, start: GtidSet) -> list[str]:
    """Return the SQL statements that add a restored backup's GTID set `start` to the MySQL server's `gtid_purged`, so
    that the server does not request these transactions again.

    Before MySQL 8.0, `gtid_purged` cannot be extended, so the server's GTID state is reset first.
    """
    if dialect.version < _APPEND_GTID_PURGED_VERSION:
        return [dialect.reset_binary_logs_statement, f"SET GLOBAL gtid_purged={quoted(str(start))}"]
    lacked = f"GTID_SUBTRACT({quoted(str(start))}, @@GLOBAL.gtid_executed)"
    return [f"SET GLOBAL gtid_purged=CONCAT('+', {lacked})"]


def _mariadb_recovery_statements(
    dialect: ReplicationSqlDialect, start: GtidSet, end: GtidSet, stops: Sequence[tuple[GtidSet, GtidSet]], attach: str
) -> list[str]:
    if _quoted_gtid_position(start) == _quoted_gtid_position(end):
        return []
    statements = [f"SET GLOBAL gtid_slave_pos={_quoted_gtid_position(start)}", attach]
    for before, gtid in stops:
        statements += _replicate_until_statements(dialect, before)
        statements.append(f"SET GLOBAL gtid_slave_pos={_quoted_gtid_position(before.union(gtid))}")
    return [*statements, *_replicate_until_statements(dialect, end), dialect.reset_replica_all_statement]


def _quoted_gtid_position(gtids: GtidSet) -> str:
    return quoted(str(MariadbGtidPosition.from_gtid_set(gtids)))


def _replicate_until_statements(dialect: ReplicationSqlDialect, end: GtidSet) -> list[str]:
    return [
        f"{dialect.start} UNTIL master_gtid_pos={_quoted_gtid_position(end)}",
        f"SELECT MASTER_GTID_WAIT({_quoted_gtid_position(end)})",
        dialect.stop_replica_statement,
    ]
