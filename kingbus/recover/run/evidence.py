"""Decides whether a restored server really contains the backup that the operator named, and whether its binary log may
safely be deleted before a recovery.

This module does no I/O. The server's GTID set alone proves nothing: a dump sets gtid_purged first, even if loading the
rest fails, and a mistyped port may lead to an unrelated server.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import Final

from kingbus.base.texts import escape_and_truncate, format_and_n_more_suffix
from kingbus.mysql.binlog.gtid import GtidSet, format_gtid_set
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.recover.plan.roll_forward import find_missing_gtids
from kingbus.recover.run.checks import has_complete_gtid_executed_table
from kingbus.recover.run.target_status import RestoredServerError, RestoredServerStatus

NAMES_IN_MESSAGE_MAX: Final = 3
GTID_SET_CHARS_MAX: Final = 500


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
