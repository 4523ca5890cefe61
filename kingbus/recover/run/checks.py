"""The safety checks that run before a point-in-time recovery changes the restored server. The server must not be in
use, and its settings and GTID set must allow a correct recovery.

They also decide whether the server really contains the backup that the operator named, and whether its binary log may
safely be deleted. The server's GTID set alone proves nothing: a dump sets gtid_purged first, even if loading the rest
fails, and a mistyped port may lead to an unrelated server.

This module does no I/O. Each check raises an error with a one-sentence message and a hint on what to do.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import Final

from kingbus.base.api_types import NewRecoveryData, RecoveryPlanData
from kingbus.base.texts import escape_and_truncate, format_and_n_more_suffix
from kingbus.mysql.binlog.gtid import GtidSet, abbreviate_gtid_set, format_gtid_set, iter_gtid_strings
from kingbus.mysql.binlog.mariadb_gtid import MARIADB, MYSQL, is_mariadb_domain_server_key, split_domain_server_key
from kingbus.mysql.servers.dialect import quoted
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.recover.plan.left_out import has_too_many_gtids_to_list
from kingbus.recover.plan.left_out import named as names_of
from kingbus.recover.plan.roll_forward import find_missing_gtids
from kingbus.recover.run.target_status import RestoredServerError, RestoredServerStatus

RECOVERY_USER_PREFIX: Final = "recovery-"
"""The name prefix of the temporary replication users that the relay creates for recoveries (`POST /recoveries`)."""
SKIPPING_RECOVERY_USER_PREFIX: Final = "recovery-without-"
"""The name prefix of the temporary replication users of recoveries that skip transactions (`--without`)."""
_GTID_TABLE_SINCE_VERSION: Final = (5, 7)
_COMPLETE_GTID_TABLE_SINCE_VERSION: Final = (8, 0, 17)
FLAVOR_DISPLAY_NAMES: Final = {MYSQL: "MySQL", MARIADB: "MariaDB"}

NAMES_IN_MESSAGE_MAX: Final = 3
GTID_SET_CHARS_MAX: Final = 500


def has_interrupted_recovery(status: RestoredServerStatus) -> bool:
    """Tell whether an earlier recovery of this server was interrupted, which shows in the server still being set up to
    replicate as a recovery user.
    """
    replication = status.replication
    return replication is not None and replication.user.startswith(RECOVERY_USER_PREFIX)


def channel_skips_transactions(replication: ReplicaStatus) -> bool:
    """Tell whether this replication channel was set up by `kingbus recover run --without`, which skips chosen
    transactions. The channel's user name shows that.
    """
    return replication.user.startswith(SKIPPING_RECOVERY_USER_PREFIX)


def check(status: RestoredServerStatus, *, names_backup: bool) -> None:
    """Check that the restored server is safe to recover, as far as its own status shows.

    Raise RestoredServerError if, for example, the server is in use, is a replica, lacks GTIDs or has replication
    filters.
    """
    if status.group:
        raise RestoredServerError(
            f"the server is a member of {status.group}",
            hint="restore the backup to a standalone server that belongs to no replication group",
        )
    if status.readers:
        readers = ", ".join(status.readers[:3])
        raise RestoredServerError(
            f"the server is in use: its binary log is read by {readers}",
            hint="a recovery needs a restored server that nothing replicates from",
        )
    replication = status.replication
    if replication is not None and not has_interrupted_recovery(status):
        is_live = not replication.is_stopped
        dialect = status.dialect
        raise RestoredServerError(
            f"the server {'is a live' if is_live else 'is still set up as a'} replica of {replication.address}",
            hint="if the replication setup was merely restored with the backup, run on the "
            f"server: {dialect.stop_replica_statement}; {dialect.reset_replica_all_statement}",
        )
    if not status.has_gtids:
        raise RestoredServerError(
            "the server has no GTIDs: gtid_mode is not ON",
            hint="restart it with gtid_mode=ON and enforce_gtid_consistency=ON",
        )
    if not names_backup and not has_interrupted_recovery(status):
        require_gtid_set_covers_data(status)
    if status.filters:
        raise RestoredServerError(
            f"the server has replication filters: {', '.join(status.filters)[:500]}",
            hint="restart the server without these filters",
        )
    if status.passes_over:
        raise RestoredServerError(
            "the server is configured to continue replicating after errors, which would silently "
            f"skip transactions: {', '.join(status.passes_over)}",
            hint="restart the server without the setting that skips replication errors",
        )
    if status.super_read_only:
        raise RestoredServerError("the server has super_read_only=ON", hint="SET GLOBAL super_read_only=OFF")
    if status.events:
        raise RestoredServerError(
            f"the server runs {status.events} scheduled events, which would write to it during the recovery",
            hint="SET GLOBAL event_scheduler=OFF",
        )


def require_gtid_set_covers_data(status: RestoredServerStatus) -> None:
    """Raise RestoredServerError if the restored server may contain transactions that its GTID set does not list, which
    the recovery would then apply a second time.
    """
    if not status.user_table_count:
        return
    if not status.executed:
        raise RestoredServerError(
            f"the server has {status.user_table_count} tables, but no GTID set for their content, so the recovery "
            "cannot tell where to start",
            hint="name the backup: --backup PATH or --backup-gtids SET",
        )
    if _gtid_set_incomplete_without_binlogs(status):
        variable = "gtid_slave_pos" if status.flavor == MARIADB else "gtid_executed"
        raise RestoredServerError(
            f"the server may contain more than its {variable} lists, if it was restored without its binary logs",
            hint="name the backup: --backup PATH or --backup-gtids SET",
        )


def _gtid_set_incomplete_without_binlogs(status: RestoredServerStatus) -> bool:
    """Tell whether a server that was restored from a physical copy without binlog files may contain transactions that
    its GTID set does not list.

    MySQL 5.7 saves its executed GTIDs in a table only when it rotates the binlog, so such a copy lacks the later GTIDs.
    From 8.0.17 on, InnoDB keeps that table up to date.

    MariaDB stores the position that it has applied as a replica, but not its own writes. A copy of a promoted replica
    therefore still shows the position at which it was promoted.
    """
    if status.flavor == MARIADB:
        return bool(status.purged)
    if not _GTID_TABLE_SINCE_VERSION <= status.dialect.version < _COMPLETE_GTID_TABLE_SINCE_VERSION:
        return False
    return not find_missing_gtids(status.purged, status.replicated_gtids)


def has_complete_gtid_executed_table(status: RestoredServerStatus) -> bool:
    """Tell whether a physical copy of this server has its complete GTID set even without the binary logs, which is true
    from MySQL 8.0.17 on.
    """
    return not status.dialect.is_mariadb and status.dialect.version >= _COMPLETE_GTID_TABLE_SINCE_VERSION


def require_compatible_with_sources(
    status: RestoredServerStatus, plan: RecoveryPlanData, *, names_backup: bool
) -> None:
    """Raise RestoredServerError if the restored server cannot safely replay the relay's binlog: it is MySQL but the
    binlog is from MariaDB (or vice versa), or it shares a server_uuid or server_id with a source.

    Unless a backup was named (`names_backup`), also refuse a server that has written transactions of its own.
    """
    if plan["flavor"] != status.flavor:
        raise RestoredServerError(
            f"the server is {FLAVOR_DISPLAY_NAMES[status.flavor]}, but the "
            f"log is from {FLAVOR_DISPLAY_NAMES[plan['flavor']]}"
        )
    if status.server_uuid and status.server_uuid in plan["source_uuids"]:
        raise RestoredServerError(
            f"the server has the server_uuid of a source, {status.server_uuid}, so its next "
            "transactions would get the GTIDs of others",
            hint="stop it, delete auto.cnf in its data directory, and start it again",
        )
    if status.server_id in _source_server_ids(plan):
        raise RestoredServerError(
            f"the server has the server_id of a source, {status.server_id}, so it would ignore "
            "that source's transactions",
            hint="SET GLOBAL server_id to another number, and change its configuration too",
        )
    own = status.locally_written_gtids
    if own and not names_backup:
        raise RestoredServerError(
            f"the server has its own transactions, which the source never had: {own}",
            hint="if these transactions only come from loading the backup, name that backup: --backup PATH",
        )


def require_earlier_skips_still_wanted(
    status: RestoredServerStatus, earlier: GtidSet | None, requested: GtidSet
) -> None:
    """Raise RestoredServerError if an interrupted recovery skipped transactions that the current recovery should apply.

    The server counts them as executed, so nobody would notice that they are missing. `earlier` is the set that the
    interrupted recovery skipped, or None if the relay no longer knows it.
    """
    undo = f"or, to have everything applied, {_start_over_hint(status)}"
    if earlier is None:
        if not requested:
            raise RestoredServerError(
                "an earlier run left out transactions, and the relay no longer knows which "
                "transactions that recovery skipped",
                hint=f"repeat the command with the same --without options as in the earlier run, {undo}",
            )
        return
    passed = earlier.subtract(find_missing_gtids(status.executed, earlier)).subtract(requested)
    if passed:
        options = "the same --without options as then"
        if not has_too_many_gtids_to_list(passed):
            options = " ".join(f"--without {gtid}" for gtid in iter_gtid_strings(passed))
        raise RestoredServerError(
            f"an earlier run left out {names_of(passed)}, but this one does not; the server "
            "counts those skipped transactions as executed, and cannot apply them any more",
            hint=f"add {options}, {undo}",
        )


def _start_over_hint(status: RestoredServerStatus) -> str:
    dialect = status.dialect
    detach = f"{dialect.stop_replica_statement}; {dialect.reset_replica_all_statement}"
    return f"run `{detach}` and restore the backup again"


def were_certainly_skipped(applied: Mapping[str, bool | None]) -> bool:
    """Tell whether the unwanted transactions that the restored server counts as executed were certainly skipped, rather
    than applied.

    `applied` says for each such GTID whether the server applied it, with None for unknown. Raises RestoredServerError
    if any was applied.
    """
    if there := [gtid for gtid, was_applied in applied.items() if was_applied]:
        raise RestoredServerError(
            f"the server has applied {', '.join(there)} already, so it is too late to leave those "
            "transactions out of the recovery",
            hint="restore the backup again, and repeat the command with --without for the unwanted transactions",
        )
    return None not in applied.values()


def require_unwanted_not_in_backup(start: GtidSet, had: GtidSet, end: GtidSet) -> None:
    """Raise RestoredServerError if the restored server's GTID set `start` already contains transactions that the
    recovery should skip (`had`), so that its backup is too new.

    A server that has already reached the recovery's target GTID set `end` is accepted, because an earlier run has
    probably brought it there.
    """
    if find_missing_gtids(start, end):
        raise RestoredServerError(
            f"the restored server already contains {names_of(had)}, so it is too late to leave "
            "those transactions out of the recovery",
            hint="restore an older backup, taken before the unwanted transactions",
        )


def require_no_writes_since_interruption(status: RestoredServerStatus) -> None:
    """Raise RestoredServerError if the restored server has written transactions of its own since an earlier run of the
    recovery was interrupted.
    """
    if own := status.locally_written_gtids:
        dialect = status.dialect
        # On MySQL, the suggested fix must set gtid_purged again after resetting the binlog. MariaDB keeps
        # gtid_slave_pos separately, so the reset does not lose it.
        rest = (
            [] if dialect.is_mariadb else reset_binlog_and_gtids_statements(status, status.executed.subtract(own))[1:]
        )
        reset = [dialect.stop_replica_statement, dialect.reset_binary_logs_statement, *rest]
        raise RestoredServerError(
            f"the server has written transactions of its own since the last run: {format_gtid_set(own)}",
            hint="if a backup was loaded since, remove the server's replication setup and start anew. If these "
            f"transactions only fix the error that stopped the recovery, run on the server: {'; '.join(reset)}; and "
            "repeat the command",
        )


def require_not_past_recovery_target(status: RestoredServerStatus, end: GtidSet) -> None:
    """Raise RestoredServerError if an interrupted recovery has already applied transactions beyond the target GTID set
    `end`.
    """
    if further := find_missing_gtids(end, status.replicated_gtids):
        raise RestoredServerError(
            "an earlier run brought the server past that end: it already has "
            f"{abbreviate_gtid_set(further)}, which lies beyond the "
            "requested recovery target",
            hint=f"choose a later end for the recovery, or {_start_over_hint(status)}",
        )


def missing_commits_before_target_error(plan: RecoveryPlanData | NewRecoveryData) -> RestoredServerError | None:
    """Return an error if the relay may not have received all commits up to the recovery's target time, and otherwise
    None.
    """
    if plan["certain"]:
        return None
    until = plan["received_until"]
    return RestoredServerError(
        f"the relay certainly has everything only up to {until}; the source may have committed "
        "more before the end time that you chose for the recovery",
        hint=f"use --until {until}, or wait until 'Received until' in `kingbus source status` has passed the end; if "
        "the source is gone for good, `kingbus recover run --last-received` ends at the last transaction received",
    )


def _source_server_ids(plan: RecoveryPlanData) -> Collection[int]:
    ends = GtidSet.parse(plan["end"])
    return {
        *plan["source_ids"],
        *(split_domain_server_key(uuid)[1] for uuid in ends.uuids() if is_mariadb_domain_server_key(uuid)),
    }


def require_no_gtids_beyond_backup(
    status: RestoredServerStatus, backup: GtidSet, *, end: GtidSet, claimed: GtidSet | None
) -> None:
    """Raise RestoredServerError if the restored server's GTID set lists transactions that its backup does not contain.

    This happens if the dump's GTID_PURGED (`claimed`) lists too much, or if the server has adopted the binary logs of
    an earlier installation. A server that an earlier recovery has already brought to the target `end` is accepted.
    """
    if has_interrupted_recovery(status):
        return
    if claimed is not None and (outside := find_missing_gtids(claimed, backup)):
        raise RestoredServerError(
            "the binlog position in the dump is not one of this log: the relay has transactions "
            "before that position that are not in the dump's GTID_PURGED, such as "
            f"{abbreviate_gtid_set(outside)}",
            hint="name the GTID set that the backup contains: --backup-gtids SET",
        )
    has = status.replicated_gtids
    more = find_missing_gtids(backup, has)
    is_at_end = not (find_missing_gtids(end, has) or find_missing_gtids(has, end))
    if not more or (is_at_end and has != claimed):
        return
    if status.user_table_count and not backup:
        raise _empty_backup_gtid_set_error(status)
    statements = "; ".join(reset_binlog_and_gtids_statements(status, backup))
    raise RestoredServerError(
        f"the restored server's GTID set lists transactions that are not in its backup: {abbreviate_gtid_set(more)}",
        hint="if an earlier recovery applied those transactions, pass the server's current GTID set: --backup-gtids "
        f"SET. If only the backup was restored, run on the server: {statements}; and repeat the command",
    )


def statements_to_set_backup_gtids(status: RestoredServerStatus, backup: GtidSet) -> list[str]:
    """Return the SQL statements that give the restored server the GTID set of its backup, or an empty list if no change
    is needed.

    The statements delete the server's binary log. Raises RestoredServerError if the server has transactions beyond the
    backup, other than those that it wrote while loading the backup.
    """
    if has_interrupted_recovery(status):
        return []
    own = status.locally_written_gtids
    if status.user_table_count and not backup and not status.executed.subtract(own):
        raise _empty_backup_gtid_set_error(status)
    if not (own or find_missing_gtids(status.executed, backup)):
        return []
    if unknown := find_missing_gtids(backup, status.executed.subtract(own)):
        raise RestoredServerError(
            f"the server has transactions that are not in the backup: {abbreviate_gtid_set(unknown)}",
            hint="check that it was restored from this backup, and that the address names the restored server",
        )
    return reset_binlog_and_gtids_statements(status, backup)


def _empty_backup_gtid_set_error(status: RestoredServerStatus) -> RestoredServerError:
    """Build the error for a restored server that has tables although the backup's GTID set is empty. A likely cause is
    an unset shell variable in `--backup-gtids "$SET"`.
    """
    return RestoredServerError(
        f"the server has {status.user_table_count} tables, but the given backup contains nothing: its GTID set is "
        "empty",
        hint="give the GTID set that the backup contains",
    )


def reset_binlog_and_gtids_statements(status: RestoredServerStatus, backup: GtidSet) -> list[str]:
    """Return the statements that delete the server's binary log and give it the GTID set `backup`."""
    dialect = status.dialect
    variable = "gtid_slave_pos" if dialect.is_mariadb else "gtid_purged"
    setting = f"SET GLOBAL {variable}={quoted(format_gtid_set(backup))}"
    # Omit RESET MASTER on a MariaDB server whose binary log is disabled, because the statement would fail there.
    return [dialect.reset_binary_logs_statement, setting] if status.has_binlog or not dialect.is_mariadb else [setting]


def match_dumped_table_names(
    dumped: Collection[QualifiedTableName], found: Collection[QualifiedTableName]
) -> dict[QualifiedTableName, QualifiedTableName]:
    """Map each table of an SQL dump (`dumped`) to the matching table on the restored server (`found`), omitting missing
    tables. The server's name may be in lower case because of lower_case_table_names.
    """
    names = ((table, QualifiedTableName(table.schema.lower(), table.name.lower())) for table in dumped)
    return {table: table if table in found else lower for table, lower in names if table in found or lower in found}


def require_dumped_tables_exist(
    dumped: Collection[QualifiedTableName], there: Collection[QualifiedTableName], backup: GtidSet
) -> None:
    """Raise RestoredServerError unless every table in the dump (`dumped`) exists on the restored server. `there` lists
    the dump's tables that were found on that server.
    """
    if missing := [str(table) for table in dumped if table not in there]:
        raise _backup_mismatch_error(f"it lacks {format_first_names(missing)}", backup)


def require_row_count_matches_dump(table: QualifiedTableName, dumped: int, found: int, backup: GtidSet) -> None:
    """Raise RestoredServerError unless `table` has the same number of rows on the restored server (`found`) as in the
    dump (`dumped`).
    """
    if dumped != found:
        raise _backup_mismatch_error(
            f"on the restored server, the table {escape_and_truncate(str(table))} differs: it has "
            f"{found:,} rows there, and {dumped:,} in the dump",
            backup,
        )


def require_all_dumped_stored_programs(kind: str, dumped: int, found: int, backup: GtidSet) -> None:
    """Raise RestoredServerError if the server has fewer triggers, routines or views than the dump."""
    if found < dumped:
        raise _backup_mismatch_error(f"the restored server has {found:,} of the dump's {dumped:,} {kind}", backup)


def require_backup_schemas_exist(kept: Collection[str], found: Collection[str], backup: GtidSet) -> None:
    """Raise RestoredServerError unless the server has all schemas of a physical backup."""
    there = {schema.lower() for schema in found}
    if missing := [schema for schema in kept if schema.lower() not in there]:
        raise _backup_mismatch_error(
            f"it lacks the schemas {format_first_names(missing)}, which the backup contains", backup
        )


def _backup_mismatch_error(why: str, backup: GtidSet) -> RestoredServerError:
    return RestoredServerError(
        f"the server does not hold this backup: {why}",
        hint="check the server's address, or restore the backup again. If the server differs from the backup on "
        f"purpose, pass only the backup's GTID set: --backup-gtids '{format_gtid_set(backup)}'",
    )


def gtids_lost_by_binlog_reset(status: RestoredServerStatus) -> GtidSet:
    """Return the GTIDs that would be lost by resetting the restored server's binary log (RESET MASTER): those in its
    binlog files, and those that the server wrote itself.
    """
    return status.executed.subtract(status.purged).union(status.locally_written_gtids)


def is_server_older_than_backup(status: RestoredServerStatus, backup: GtidSet) -> bool:
    """Tell whether the server's GTID set is not empty but lacks transactions of the named backup, as if the server had
    been restored from an older backup.
    """
    has = status.replicated_gtids
    return bool(has and find_missing_gtids(has, backup))


def may_reset_binlog(status: RestoredServerStatus, backup: GtidSet, *, holds_dump: bool, is_untouched: bool) -> bool:
    """Tell whether the restored server's binary log may be deleted, because it contains nothing but the statements that
    loaded the backup.

    `holds_dump` means that the server has exactly the dump's tables, with the same row counts. `is_untouched` means
    that the server's own transactions changed only system tables.
    """
    logged, own = gtids_lost_by_binlog_reset(status), status.locally_written_gtids
    has_set = bool(backup) and not find_missing_gtids(status.executed.subtract(own), backup)
    if has_set:
        return holds_dump or is_untouched
    if is_server_older_than_backup(status, backup) and has_complete_gtid_executed_table(status):
        return False
    # RESET MASTER leaves an earlier recovery's gtid_slave_pos, which hides the dump's transactions.
    last = status.binlog_position
    if holds_dump and last and replace(status, executed=last).locally_written_gtids == last:
        return True
    # Allow the reset only if the binlog is empty or holds just the server's own transactions from loading the backup. A
    # binlog with the source's transactions means that the server is a lagging replica.
    return not logged or (own.contains(logged) and (holds_dump or is_untouched))


def require_gtid_discard_confirmed(status: RestoredServerStatus, discarded: GtidSet | None) -> str:
    """Before the restored server's binary log is reset, raise RestoredServerError unless `--discard-gtids`
    (`discarded`) names exactly the GTIDs that the reset deletes. Otherwise return a warning for the final report.
    """
    logged = gtids_lost_by_binlog_reset(status) or status.executed
    named = format_gtid_set(logged)
    if discarded is None or format_gtid_set(discarded) != named:
        raise RestoredServerError(
            "the server's binary log and GTID set would be reset, but nothing shows that it holds just this backup and "
            f"no other data. The server has {status.user_table_count:,} tables and the transactions "
            f"{escape_and_truncate(named, GTID_SET_CHARS_MAX)}",
            hint="check the address. If these transactions only come from restoring the backup: "
            f"--discard-gtids '{named}'",
        )
    return (
        "nothing shows that the server held just the backup: before its binary log was reset, it "
        f"had the transactions {escape_and_truncate(named, GTID_SET_CHARS_MAX)}"
    )


def tables_possibly_changed_by_cascades(
    changes: Mapping[str, Sequence[str]], keys: Collection[tuple[str, QualifiedTableName, QualifiedTableName]]
) -> list[str]:
    """List the child tables that the transactions skipped by a recovery may have changed through cascading foreign
    keys. Such changes have no row events.

    `changes` maps each kind of change to the tables that it was made in. Each item of `keys` is a kind of change, a
    parent table and the child table to which that change cascades.
    """
    return sorted({str(child) for kind, parent, child in keys if str(parent) in changes.get(kind, ())})


def format_first_names(names: Sequence[str]) -> str:
    """Format the first few names for a message, followed by the number of remaining names."""
    return ", ".join(map(escape_and_truncate, names[:NAMES_IN_MESSAGE_MAX])) + format_and_n_more_suffix(
        len(names) - NAMES_IN_MESSAGE_MAX
    )
