"""Plans a point-in-time recovery: checks whether the relay's binlog, including archived files, can bring a backup to
the chosen transaction, and lists the files to apply. It also builds the SQL statements with which an operator can
perform the recovery by hand, by making the restored server replicate from the relay up to that transaction.

This module does no I/O. An impossible recovery raises RecoveryPlanError, except that purged transactions are only
listed in the plan as missing.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.base.gtid_texts import SWITCH_GTIDS_ON_HINT, describe_need_for_gtids
from kingbus.base.inputs.addresses import Address
from kingbus.base.texts import escape_and_truncate
from kingbus.mysql.binlog.gtid import (
    GtidSet,
    MalformedGtidSetError,
    format_gtid_set,
    gtid_set_flavor,
    iter_gtid_strings,
)
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION
from kingbus.mysql.binlog.mariadb_gtid import (
    MARIADB,
    MYSQL,
    MariadbGtidPosition,
    make_domain_server_key,
)
from kingbus.mysql.servers.dialect import (
    HOST_PLACEHOLDER,
    PASSWORD_PLACEHOLDER,
    USER_PLACEHOLDER,
    ReplicationSqlDialect,
    quoted,
)
from kingbus.recover.search.question import transactions
from kingbus.relay.log.log_end import BinlogStopPosition
from kingbus.relay.log.served_rows import ARCHIVED_BATCH_INDEX_BASE, ReadOnlyChannelState
from kingbus.relay.state.gaps import gtids_purged_before_first_file
from kingbus.relay.state.source_variables import gtids_by_position

SKIPPED_GTIDS_LISTED_MAX: Final = 100
"""A recovery plan lists up to this many skipped transactions (`--without`) individually, each with its own stopping
point and SQL statements. A larger number is skipped as one GTID set.
"""
APPLIED_TRANSACTIONS_PER_SECOND: Final = 2000
"""The assumed number of small transactions that a restored server applies per second, used to estimate a recovery's
duration. The figure is for a server with two processors and durable commit settings.
"""
APPLIED_BYTES_PER_SECOND: Final = 20 << 20
"""The assumed rate, in bytes per second, at which a restored server applies large transactions. It is used only to
estimate a recovery's duration in advance.
"""

_APPEND_GTID_PURGED_VERSION: Final = (8, 0)


class RecoveryPlanError(KingbusError):
    """The error that says why the requested point-in-time recovery is impossible."""

    http_status = 409


@dataclass(frozen=True, slots=True, kw_only=True)
class BinlogFilePart:
    """The part of one binlog file that a point-in-time recovery applies: about `size` bytes before the binlog position
    `until`.

    `file` is the name under which the relay serves the file.
    """

    file: str
    size: int
    until: int
    archived: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class BinlogRecoveryPlan:
    """The plan of a point-in-time recovery, which takes a restored backup from its GTID set `start` to the binlog
    position `end`.

    `missing` has the needed transactions that the relay has neither on disk nor in its archive. `left_out` has the
    transactions that the operator chose to skip.
    """

    start: GtidSet
    end: BinlogStopPosition
    missing: GtidSet
    left_out: GtidSet
    transactions: int
    parts: Sequence[BinlogFilePart]

    @property
    def estimated_bytes(self) -> int:
        """The approximate number of binlog bytes that the restored server must apply in this recovery."""
        return sum(part.size for part in self.parts)

    @property
    def seconds(self) -> int:
        """The estimated number of seconds that a typical server needs to apply this recovery's transactions."""
        by_count = self.transactions / APPLIED_TRANSACTIONS_PER_SECOND
        by_size = self.estimated_bytes / APPLIED_BYTES_PER_SECOND
        return round(max(by_count, by_size))


def parse_single_gtid(text: str) -> GtidSet:
    """Parse the text of exactly one GTID into a GTID set. Raises MalformedGtidSetError if the text is invalid or names
    several transactions.
    """
    found = transactions(text)
    if found.count() != 1:
        raise MalformedGtidSetError(f"{text[:100]!r} is not the GTID of one transaction")
    return found


def find_missing_gtids(had: GtidSet, target: GtidSet) -> GtidSet:
    """Return the part of `target` that a server with the GTID set `had` lacks.

    A MariaDB server has everything in a domain up to its last sequence number, whichever server wrote it.
    """
    if gtid_set_flavor(had) != MARIADB:
        return target.subtract(had)
    position, found = MariadbGtidPosition.from_gtid_set(had), GtidSet()
    for uuid, tag, first, last in target.runs():
        begin = max(first, position.sequence_in_domain(uuid) + 1)
        if begin <= last:
            found.add(uuid, tag, begin, last)
    return found


def plan_recovery(
    state: ReadOnlyChannelState, backup: GtidSet, end: BinlogStopPosition, *, left_out: GtidSet | None = None
) -> BinlogRecoveryPlan:
    """Plan a point-in-time recovery: work out which transactions and binlog files bring a backup with the GTID set
    `backup` to the binlog position `end`, skipping the transactions `left_out`.

    Raise RecoveryPlanError if the recovery is impossible.
    """
    left_out = left_out or GtidSet()
    executed, target = state.executed, end.executed
    modes = {each.mode for each in (state.source_config, state.source) if each is not None}
    if not target or "position" in modes:
        raise RecoveryPlanError(
            describe_need_for_gtids("a recovery"),
            hint="apply the files from the backup's position on, which `kingbus binlog export` writes; "
            + SWITCH_GTIDS_ON_HINT,
        )
    _check_same_flavor(backup, executed)
    if not backup.contains(gtids_by_position(state.source)):
        raise RecoveryPlanError(
            "the backup is from before the relay changed from positions to GTIDs, so a recovery "
            "by GTID cannot start from it",
            hint="apply the files from the backup's position on: kingbus binlog export",
        )
    if unknown := _find_never_logged_gtids(backup, state):
        raise RecoveryPlanError(
            f"the backup contains transactions that the source never sent: {_abbreviate_gtid_set(unknown)}",
            hint="check whether it is a backup of another server, or of a replica that was written to directly",
        )
    if later := _find_backup_gtids_past_target(backup, target, executed):
        raise RecoveryPlanError(
            "the recovery's end point is too early, because the backup was taken after that end: "
            f"it already contains {_abbreviate_gtid_set(later)}",
            hint="restore an older backup, taken before the point at which the recovery should stop",
        )
    _check_skipped_gtids(backup, target, left_out)
    needed = find_missing_gtids(backup, target).subtract(left_out)
    missing = needed.intersect(state.purged)
    return BinlogRecoveryPlan(
        start=backup,
        end=end,
        missing=missing,
        left_out=left_out,
        transactions=needed.count(),
        parts=_list_file_parts_to_apply(state, needed.subtract(missing), end),
    )


def _find_never_logged_gtids(backup: GtidSet, state: ReadOnlyChannelState) -> GtidSet:
    """Return the GTIDs of the backup that the relay has never seen from the source, which suggest a backup of a
    different server.

    For MariaDB only the last GTID of each domain is checked, and it is accepted if it is older than the relay's oldest
    binlog file.
    """
    if gtid_set_flavor(backup) != MARIADB:
        return backup.subtract(state.executed)
    found, purged = (GtidSet(), MariadbGtidPosition.from_gtid_set(gtids_purged_before_first_file(state)))
    for domain, (server, last) in MariadbGtidPosition.from_gtid_set(backup).last.items():
        key = make_domain_server_key(domain, server)
        if last > purged.sequence_in_domain(key) and not state.executed.contains_gtid(key, "", last):
            found.add(key, "", last, last)
    return found


def _find_backup_gtids_past_target(backup: GtidSet, end: GtidSet, executed: GtidSet) -> GtidSet:
    """Return the GTIDs that the backup contains although they come after `end`, the GTID set at which the recovery
    should stop. For MariaDB, return only the last GTID of each such domain.
    """
    if gtid_set_flavor(backup) != MARIADB:
        return backup.subtract(end)
    found, highest, later = (GtidSet(), MariadbGtidPosition.from_gtid_set(end), executed.subtract(end))
    for domain, (server, last) in MariadbGtidPosition.from_gtid_set(backup).last.items():
        key = make_domain_server_key(domain, server)
        if last > highest.sequence_in_domain(key) or later.contains_gtid(key, "", last):
            found.add(key, "", last, last)
    return found


def _check_same_flavor(backup: GtidSet, executed: GtidSet) -> None:
    of_backup, of_log = gtid_set_flavor(backup), gtid_set_flavor(executed)
    if of_backup and of_log and of_backup != of_log:
        names = {MYSQL: "MySQL", MARIADB: "MariaDB"}
        raise RecoveryPlanError(f"the backup is from {names[of_backup]}, but the log is from {names[of_log]}")


def _check_skipped_gtids(backup: GtidSet, target: GtidSet, left_out: GtidSet) -> None:
    if outside := left_out.subtract(target):
        raise RecoveryPlanError(
            f"{_abbreviate_gtid_set(outside)} cannot be left out: it is not before that end, the "
            "point at which the recovery stops",
            hint="remove it from --without: a recovery never applies transactions after its end point",
        )
    if had := left_out.subtract(find_missing_gtids(backup, left_out)):
        raise RecoveryPlanError(
            f"{_abbreviate_gtid_set(had)} cannot be left out: the backup contains it, so the "
            "restored server already has its changes",
            hint="restore an older backup, taken before the transactions that you want to leave out",
        )


def _list_file_parts_to_apply(
    state: ReadOnlyChannelState, needed: GtidSet, end: BinlogStopPosition
) -> list[BinlogFilePart]:
    """List the binlog files that contain the transactions `needed`, oldest first, each with the approximate bytes to
    apply. If a file also has other transactions, its size is scaled by the share of needed transactions.
    """
    found: list[BinlogFilePart] = []
    files = [file for file in state.files if file.ordinal <= end.ordinal]
    after = end.executed
    for file in reversed(files):
        encoded = state.previous_gtids(file)
        before = GtidSet.decode(encoded) if encoded else GtidSet()
        held = after.subtract(before).subtract(state.purged)
        applied = held.intersect(needed).count()
        if applied:
            position = end.position if file.ordinal == end.ordinal else file.end_position
            size = position - max(file.cut_position, FIRST_EVENT_POSITION)
            size = size * applied // held.count()
            archived = file.first_index >= ARCHIVED_BATCH_INDEX_BASE
            found.append(BinlogFilePart(file=file.served_name, size=size, until=position, archived=archived))
        after = before
        if not needed.overlaps(after):
            break
    return found[::-1]


def _abbreviate_gtid_set(gtids: GtidSet) -> str:
    return escape_and_truncate(format_gtid_set(gtids), 500)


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
