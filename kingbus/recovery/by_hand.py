"""Builds the SQL statements with which an operator can perform a recovery plan by hand."""

from collections.abc import Sequence
from typing import Final

from kingbus.binlog.gtid import GtidSet, iter_gtid_strings
from kingbus.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.inputs.addresses import Address
from kingbus.servers.dialect import (
    HOST_PLACEHOLDER,
    PASSWORD_PLACEHOLDER,
    USER_PLACEHOLDER,
    Dialect,
    quoted,
)

_APPEND_GTID_PURGED_VERSION: Final = (8, 0)


def by_hand(
    dialect: Dialect,
    *,
    start: GtidSet,
    end: GtidSet,
    stops: Sequence[tuple[GtidSet, GtidSet]],
    node: Address | None,
    following: str = "",
    tells_start: bool = False,
) -> list[str]:
    """Return the statements of a complete recovery with an ordinary replication user, in order.

    `stops` lists the left-out transactions in log order, each preceded by the GTID set executed
    before it. `following` is the first transaction after the end, if known; it is needed because
    parallel workers can stop before a transaction but not after one. With `tells_start`, the
    statements first give the server its backup's GTID set, which it may not know.
    """
    host, port = (node.host, node.port) if node is not None else (HOST_PLACEHOLDER, 3306)
    attach = dialect.attach(host, port, USER_PLACEHOLDER, PASSWORD_PLACEHOLDER)
    tells_start = tells_start and bool(start)
    if dialect.is_mariadb:
        found = _manual_mariadb_statements(dialect, start, end, stops, attach)
        # Reset MariaDB's binary log first, because in GTID strict mode the GTIDs from loading a
        # dump would collide with the GTIDs that follow.
        forget = (
            "EXECUTE IMMEDIATE IF(@@GLOBAL.log_bin, "
            f"{quoted(dialect.reset_binary_logs_statement)}, 'DO 0')"
        )
        return [forget, *found] if tells_start and found else found
    needed = end.subtract(start)
    statements = _set_purged_statements(dialect, start) if tells_start and needed else []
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


def _set_purged_statements(dialect: Dialect, start: GtidSet) -> list[str]:
    """Return the statements that tell a MySQL server that it contains `start`.

    The server would otherwise request these transactions. Before 8.0, `gtid_purged` cannot be
    extended, so the server's GTID state is reset first.
    """
    if dialect.version < _APPEND_GTID_PURGED_VERSION:
        return [dialect.reset_binary_logs_statement, f"SET GLOBAL gtid_purged={quoted(str(start))}"]
    lacked = f"GTID_SUBTRACT({quoted(str(start))}, @@GLOBAL.gtid_executed)"
    return [f"SET GLOBAL gtid_purged=CONCAT('+', {lacked})"]


def _manual_mariadb_statements(
    dialect: Dialect,
    start: GtidSet,
    end: GtidSet,
    stops: Sequence[tuple[GtidSet, GtidSet]],
    attach: str,
) -> list[str]:
    if _quoted_gtid_position(start) == _quoted_gtid_position(end):
        return []
    statements = [f"SET GLOBAL gtid_slave_pos={_quoted_gtid_position(start)}", attach]
    for before, gtid in stops:
        statements += _replicate_until_statements(dialect, before)
        statements.append(f"SET GLOBAL gtid_slave_pos={_quoted_gtid_position(before.union(gtid))}")
    return [
        *statements,
        *_replicate_until_statements(dialect, end),
        dialect.reset_replica_all_statement,
    ]


def _quoted_gtid_position(gtids: GtidSet) -> str:
    return quoted(str(MariadbGtidPosition.from_gtid_set(gtids)))


def _replicate_until_statements(dialect: Dialect, end: GtidSet) -> list[str]:
    return [
        f"{dialect.start} UNTIL master_gtid_pos={_quoted_gtid_position(end)}",
        f"SELECT MASTER_GTID_WAIT({_quoted_gtid_position(end)})",
        dialect.stop_replica_statement,
    ]
