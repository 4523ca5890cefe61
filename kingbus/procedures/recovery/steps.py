"""Decides the next step of a recovery from the server's current state.

This module has no state and does no I/O, so an interrupted recovery can continue at any point. A
left-out transaction cannot be applied by accident. A MySQL server gets an empty transaction with
the same GTID before it can receive the real transaction. A MariaDB server follows a log that ends
before the transaction, or in which the transaction is empty.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final

from kingbus.api_types import PlannedFileData
from kingbus.binlog.gtid import GtidSet, each_gtid
from kingbus.binlog.mariadb_gtid import MARIADB
from kingbus.inputs.addresses import Address
from kingbus.procedures.mistakes.shapes import in_sql
from kingbus.procedures.recovery.selection import check_replication
from kingbus.procedures.recovery.target_status import TargetError
from kingbus.recovery.plan import flavor_of, lacking, text_of
from kingbus.servers.dialect import Dialect, quoted
from kingbus.servers.replica_status import ReplicaStatus
from kingbus.statements.statement import Table
from kingbus.texts import plain

WORKERS: Final = 16
"""The minimum number of parallel replication workers during a recovery. It exceeds the usual number
of processors because the workers wait for the disk together when they commit.
"""
SILENCE_SECONDS_MAX: Final = 20
"""The server's network timeout during a recovery, after which it leaves a silent node. The server
requests a heartbeat after half of this time.
"""
_NAMED_MAX: Final = 500
_NO_SUCH_ROW: Final = 1032


class Step(Enum):
    ATTACH = auto()
    START = auto()
    WAIT = auto()
    REACHED = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class Stage:
    """One stretch of replication up to `end`, with a relay user that sees nothing later on any
    node.

    MySQL skips the GTIDs `left_out` on the way, and MariaDB skips the GTIDs `passed` at the end.
    `file` and `position` locate the end. `tls` says whether the nodes require TLS. A stage needs no
    user if the server is already at its end.
    """

    user: str = ""
    password: str = ""
    addresses: Sequence[Address] = ()
    end: GtidSet
    file: str = ""
    position: int = 0
    left_out: GtidSet = field(default_factory=GtidSet)
    passed: GtidSet = field(default_factory=GtidSet)
    tls: bool = False
    is_filtered: bool = False
    in_memory: Sequence[Table] = ()
    """The restored server's MEMORY tables, which a physical backup leaves empty, so that replicated
    changes to them may fail.
    """


def next_step(stage: Stage, replication: ReplicaStatus | None, executed: GtidSet) -> Step:
    """Decide whether the restored server must be attached to the relay, be started, be waited for,
    or has reached its target.

    `executed` must have been read after `replication`. Raises TargetError if the server cannot
    continue.
    """
    if extra := lacking(stage.end.union(stage.passed), executed):
        raise TargetError(
            f"the server has transactions that are not before the end: {_short(extra)}",
            hint="restore it again, and prevent writes to it meanwhile",
        )
    missing = lacking(executed, stage.end)
    if not missing:
        return Step.REACHED
    if replication is None or replication.user != stage.user or lacking(executed, stage.left_out):
        return Step.ATTACH
    _check_applying(stage, replication, missing)
    runs = replication.applies and replication.receives != "No"
    return Step.WAIT if runs else Step.START


def _check_applying(stage: Stage, replication: ReplicaStatus, missing: GtidSet) -> None:
    check_replication(replication, is_filtered=stage.is_filtered)
    error = replication.apply_error
    for table in stage.in_memory if error.number == _NO_SUCH_ROW else ():
        if f" on table {table};" in error.text:
            alter = f"ALTER TABLE {in_sql(table)} ENGINE"
            install = "INSTALL PLUGIN IF NOT EXISTS blackhole SONAME 'ha_blackhole'; "
            install *= flavor_of(stage.end) == MARIADB
            raise TargetError(
                f"the server cannot apply a change of the MEMORY table {plain(str(table))}, whose "
                "rows are not in a copy of a server's files",
                hint=f"on the server: SET sql_log_bin=0; {install}{alter}=BLACKHOLE; and repeat "
                f"the command. Afterwards, in the same way: {alter}=MEMORY",
            )
    if replication.apply_error:
        raise TargetError(
            f"the server cannot apply a transaction: {replication.apply_error}",
            hint="on the server, SET sql_log_bin=0 and fix the cause in that session; then repeat "
            "the command",
        )
    if replication.filters:
        raise TargetError(
            f"the server has replication filters: {', '.join(replication.filters)[:_NAMED_MAX]}",
            hint="restart it without them, and repeat the command",
        )
    if replication.is_dump_refused:
        raise TargetError(
            f"the server cannot receive the missing transactions: {replication.receive_error}"
        )
    file, position = replication.executed_until
    if file == stage.file and position >= stage.position:
        raise TargetError(
            f"the server has read everything, but has not applied {_short(missing)}",
            hint="it ignores transactions from a server with its own server_id: set another one",
        )


def wants_tls(stage: Stage, replication: ReplicaStatus) -> bool:
    """Tell whether the relay node refused the restored server's connection because the connection
    did not use TLS.
    """
    return not stage.tls and replication.lacks_tls


def changed_settings(dialect: Dialect, own: Mapping[str, int]) -> dict[str, int]:
    """Return the variables that a recovery must change, given the server's `own` values."""
    needed = {
        dialect.workers: max(WORKERS, own[dialect.workers]),
        dialect.net_timeout: min(SILENCE_SECONDS_MAX, own[dialect.net_timeout]),
    }
    return {name: value for name, value in needed.items() if value != own[name]}


def attach_statements(
    dialect: Dialect,
    stage: Stage,
    node: Address,
    *,
    executed: GtidSet,
    is_set_up: bool,
    settings: Mapping[str, int],
) -> list[str]:
    """Return the statements that set the server up to replicate up to the end of the stage."""
    # Stop and reset any earlier replication first, because parallel workers may have left gaps,
    # which prevent a change of the source.
    statements = [dialect.stop, dialect.reset] if is_set_up else []
    statements += _set_global_statements(settings)
    if dialect.is_mariadb:
        statements.append(f"SET GLOBAL gtid_slave_pos={quoted(text_of(executed))}")
    elif left_out := lacking(executed, stage.left_out):
        # Attach without a password first. If the server restarts now, it starts replication by
        # itself, but must not receive anything yet. A repeated command sees that the server is set
        # up, and continues.
        statements.append(dialect.attach(node.host, node.port, stage.user, ""))
        for gtid in each_gtid(left_out):
            statements += dialect.leave_out(gtid)
    attach = dialect.attach(node.host, node.port, stage.user, stage.password, tls=stage.tls)
    return [*statements, attach]


def skip_statements(dialect: Dialect, stage: Stage) -> list[str]:
    """Return the statements that move MariaDB past the left-out transaction at the end of a
    stage.
    """
    past = text_of(stage.end.union(stage.passed))
    return [dialect.stop, f"SET GLOBAL gtid_slave_pos={quoted(past)}"] if stage.passed else []


def detach_statements(dialect: Dialect, settings: Mapping[str, int]) -> list[str]:
    """Return the statements that end replication and restore the server's own settings."""
    return [dialect.stop, dialect.detach, *_set_global_statements(settings)]


def _set_global_statements(settings: Mapping[str, int]) -> list[str]:
    return [f"SET GLOBAL {name}={value}" for name, value in settings.items()]


def bytes_applied(files: Sequence[PlannedFileData], file: str, position: int) -> int:
    """Count the bytes of the plan's files that lie before this position."""
    done = 0
    for part in files:
        if part["file"] == file:
            return done + max(0, part["bytes"] - max(0, part["until"] - position))
        done += part["bytes"]
    return 0


def _short(gtids: GtidSet) -> str:
    return plain(str(gtids), _NAMED_MAX)
