"""Decides the next step of a point-in-time recovery (`kingbus recover run`) from the restored server's current state.

This module has no state and does no I/O, so an interrupted recovery can continue at any point. A transaction that the
operator wants to skip cannot be applied by accident. A MySQL server gets an empty transaction with the same GTID before
it can receive the real transaction. A MariaDB server is sent a binlog that ends before the skipped transaction, or in
which that transaction is empty.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final

from kingbus.base.api_types import PlannedFileData
from kingbus.base.inputs.addresses import Address
from kingbus.base.texts import escape_and_truncate
from kingbus.mysql.binlog.gtid import GtidSet, abbreviate_gtid_set, format_gtid_set, gtid_set_flavor, iter_gtid_strings
from kingbus.mysql.binlog.mariadb_gtid import MARIADB
from kingbus.mysql.servers.dialect import ReplicationSqlDialect, quoted
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.recover.plan.roll_forward import find_missing_gtids
from kingbus.recover.run.selection import raise_on_filter_or_missing_table
from kingbus.recover.run.target_status import RestoredServerError

REPLICA_WORKERS_MIN: Final = 16
"""The minimum number of parallel replication workers during a recovery. It exceeds the usual number of processors
because the workers wait for the disk together when they commit.
"""
REPLICA_NET_TIMEOUT_SECONDS_MAX: Final = 20
"""The upper limit for the restored server's `replica_net_timeout` during a recovery. The server disconnects from a
kingbus node that sends nothing for this long, and requests a heartbeat after half of this time.
"""
_MESSAGE_DETAIL_CHARS_MAX: Final = 500
_ROW_NOT_FOUND_ERROR_CODE: Final = 1032


class NextRecoveryStep(Enum):
    ATTACH = auto()
    START = auto()
    WAIT = auto()
    REACHED = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class RecoveryReplicationStage:
    """One stage of a point-in-time recovery, in which the restored server replicates up to the GTID set `end`. The
    server logs in as `user`, to whom no kingbus node sends any later transaction.

    MySQL skips the GTIDs `gtids_to_skip` on the way, and MariaDB skips the GTIDs `gtids_to_skip_at_end` at the end.
    `file` and `position` are the binlog position of the end. `tls` says whether the nodes require TLS. A stage needs no
    user if the server has already reached the stage's end.
    """

    user: str = ""
    password: str = ""
    relay_node_addresses: Sequence[Address] = ()
    end: GtidSet
    file: str = ""
    position: int = 0
    gtids_to_skip: GtidSet = field(default_factory=GtidSet)
    gtids_to_skip_at_end: GtidSet = field(default_factory=GtidSet)
    tls: bool = False
    has_table_filter: bool = False
    memory_tables: Sequence[QualifiedTableName] = ()
    """The restored server's MEMORY tables, which a physical backup leaves empty, so that replicated changes to them may
    fail.
    """


def decide_next_recovery_step(
    stage: RecoveryReplicationStage, replication: ReplicaStatus | None, executed: GtidSet
) -> NextRecoveryStep:
    """Decide the next action of a recovery: configure the restored server's replication (ATTACH), start it (START),
    wait for it (WAIT), or finish because `stage.end` is executed (REACHED).

    `executed` must have been read after `replication`. Raises RestoredServerError if the server cannot continue.
    """
    if extra := find_missing_gtids(stage.end.union(stage.gtids_to_skip_at_end), executed):
        raise RestoredServerError(
            "the restored server has transactions that are not before the end point of the "
            f"recovery: {abbreviate_gtid_set(extra)}",
            hint="restore the server from the backup again, and prevent writes to it until the recovery has finished",
        )
    missing = find_missing_gtids(executed, stage.end)
    if not missing:
        return NextRecoveryStep.REACHED
    if replication is None or replication.user != stage.user or find_missing_gtids(executed, stage.gtids_to_skip):
        return NextRecoveryStep.ATTACH
    _require_replication_can_continue(stage, replication, missing)
    runs = replication.applies and replication.receives != "No"
    return NextRecoveryStep.WAIT if runs else NextRecoveryStep.START


def _require_replication_can_continue(
    stage: RecoveryReplicationStage, replication: ReplicaStatus, missing: GtidSet
) -> None:
    raise_on_filter_or_missing_table(replication, is_filtered=stage.has_table_filter)
    error = replication.apply_error
    for table in stage.memory_tables if error.number == _ROW_NOT_FOUND_ERROR_CODE else ():
        if f" on table {table};" in error.text:
            alter = f"ALTER TABLE {table.sql} ENGINE"
            install = "INSTALL PLUGIN IF NOT EXISTS blackhole SONAME 'ha_blackhole'; "
            install *= gtid_set_flavor(stage.end) == MARIADB
            raise RestoredServerError(
                f"the server cannot apply a change of the MEMORY table {escape_and_truncate(str(table))}, whose rows "
                "are not in a copy of a server's files",
                hint=f"on the server: SET sql_log_bin=0; {install}{alter}=BLACKHOLE; and repeat "
                f"the command. Afterwards, in the same way: {alter}=MEMORY",
            )
    if replication.apply_error:
        raise RestoredServerError(
            f"the server cannot apply a transaction: {replication.apply_error}",
            hint="on the restored server, run SET sql_log_bin=0 and fix the cause of the "
            "error in that session; then repeat the command",
        )
    if replication.filters:
        raise RestoredServerError(
            f"the server has replication filters: {', '.join(replication.filters)[:_MESSAGE_DETAIL_CHARS_MAX]}",
            hint="restart the restored server without replication filters, and repeat the command",
        )
    if replication.is_dump_refused:
        raise RestoredServerError(f"the server cannot receive the missing transactions: {replication.receive_error}")
    file, position = replication.executed_until
    if file == stage.file and position >= stage.position:
        raise RestoredServerError(
            "the restored server has read everything, but has not applied the transactions "
            f"{abbreviate_gtid_set(missing)}",
            hint="a replica ignores transactions that carry its own server_id: give the "
            "restored server another server_id",
        )


def compute_recovery_settings(dialect: ReplicationSqlDialect, own: Mapping[str, int]) -> dict[str, int]:
    """Return the server variables that must change during a recovery (more parallel replication workers, a shorter
    network timeout), with their new values. `own` has the restored server's current values.
    """
    needed = {
        dialect.parallel_workers_variable: max(REPLICA_WORKERS_MIN, own[dialect.parallel_workers_variable]),
        dialect.net_timeout_variable: min(REPLICA_NET_TIMEOUT_SECONDS_MAX, own[dialect.net_timeout_variable]),
    }
    return {name: value for name, value in needed.items() if value != own[name]}


def replication_setup_statements(
    dialect: ReplicationSqlDialect,
    stage: RecoveryReplicationStage,
    node: Address,
    *,
    executed: GtidSet,
    is_set_up: bool,
    settings: Mapping[str, int],
) -> list[str]:
    """Return the SQL statements that configure the restored server to replicate from the kingbus node `node` for one
    stage of a recovery. On MySQL, they also commit an empty transaction for each GTID to skip.
    """
    # Stop and reset any earlier replication first, because parallel workers may have left unapplied transactions in the
    # relay log, which makes CHANGE REPLICATION SOURCE fail.
    statements = [dialect.stop_replica_statement, dialect.reset_replica_statement] if is_set_up else []
    statements += _set_global_statements(settings)
    if dialect.is_mariadb:
        statements.append(f"SET GLOBAL gtid_slave_pos={quoted(format_gtid_set(executed))}")
    elif left_out := find_missing_gtids(executed, stage.gtids_to_skip):
        # Configure replication without a password until the unwanted GTIDs have been skipped. A server that restarts
        # now starts replicating by itself, and the failing login keeps it from receiving those transactions. A repeated
        # command finds this configuration, and continues.
        statements.append(dialect.attach(node.host, node.port, stage.user, "", tls=stage.tls))
        for gtid in iter_gtid_strings(left_out):
            statements += dialect.skip_transaction_statements(gtid)
    attach = dialect.attach(node.host, node.port, stage.user, stage.password, tls=stage.tls)
    return [*statements, attach]


def mariadb_skip_gtid_statements(dialect: ReplicationSqlDialect, stage: RecoveryReplicationStage) -> list[str]:
    """Return the SQL statements that advance a MariaDB server's gtid_slave_pos past an unwanted transaction, once the
    server has replicated up to that transaction.
    """
    past = format_gtid_set(stage.end.union(stage.gtids_to_skip_at_end))
    return (
        [dialect.stop_replica_statement, f"SET GLOBAL gtid_slave_pos={quoted(past)}"]
        if stage.gtids_to_skip_at_end
        else []
    )


def replication_teardown_statements(dialect: ReplicationSqlDialect, settings: Mapping[str, int]) -> list[str]:
    """Return the SQL statements that remove the restored server's replication setup after a recovery, and set the
    global variables back to the values in `settings`.
    """
    return [dialect.stop_replica_statement, dialect.reset_replica_all_statement, *_set_global_statements(settings)]


def _set_global_statements(settings: Mapping[str, int]) -> list[str]:
    return [f"SET GLOBAL {name}={value}" for name, value in settings.items()]


def count_applied_binlog_bytes(files: Sequence[PlannedFileData], file: str, position: int) -> int:
    """Return how many binlog bytes a recovery has applied when it reaches `position` in `file`, for the progress
    display. `files` lists the binlog files to apply, in order.
    """
    done = 0
    for part in files:
        if part["file"] == file:
            return done + max(0, part["bytes"] - max(0, part["until"] - position))
        done += part["bytes"]
    return 0
