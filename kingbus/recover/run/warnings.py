"""Builds the warnings of `kingbus recover run` about ways in which the recovered data may be wrong.
This module does no I/O.

With any warning, the command refuses, or does not claim that the data is exactly as of the chosen point.
"""

from collections.abc import Collection, Iterator, Sequence
from typing import Final

from kingbus.archive.backup_contents import DUMP_MAY_HAVE_LATER_CHANGES_WARNING, BackupContents
from kingbus.base.api_types import RecoveryPlanData, SyncerStatusData
from kingbus.base.inputs.units import parse_time
from kingbus.base.texts import escape_and_truncate
from kingbus.mysql.binlog.gtid import GtidSet, abbreviate_gtid_set, format_gtid_set, iter_gtid_strings
from kingbus.mysql.statements.statement import CHANGE_KIND_DDL, QualifiedTableName
from kingbus.recover.plan.dependence import ANY_TABLE
from kingbus.recover.plan.left_out import has_too_many_gtids_to_list, named
from kingbus.recover.run.checks import GTID_SET_CHARS_MAX, format_first_names
from kingbus.recover.run.target_status import RestoredServerError

RELAY_LAG_WARNING_THRESHOLD_SECONDS: Final = 5
"""The largest replication lag of the relay, in seconds, at which a recovery assumes that the relay has all commits made
before the command started. A larger lag causes a warning.
"""
CLOCK_SKEW_SECONDS_MAX: Final = 60
"""The tolerated clock difference, in seconds, when a binlog timestamp from the source is compared with a backup file's
modification time.
"""
NO_ROWS_COMPARED_NOTE: Final = (
    "no row could be compared with the log at the start, so nothing shows that the server held "
    "the backup of that moment, and not another day's"
)


def relay_behind_source_warning(status: SyncerStatusData) -> str:
    """Return why the relay may lack the source's newest transactions, or "" if it is up to date."""
    if status["status"] != "running":
        why = f"the receiver's status is {status['status']}"
    elif (behind := status.get("seconds_behind_source") or 0) > RELAY_LAG_WARNING_THRESHOLD_SECONDS:
        why = f"the receiver is {behind} s behind"
    else:
        return ""
    return f"the newest transactions may not be recovered: what the relay has not received is missing, and {why}"


def backup_position_warnings(backup: BackupContents | None, plan: RecoveryPlanData) -> Iterator[str]:
    """Yield warnings about how reliably the backup's starting point is known, for example if the backup records only a
    binlog file and position instead of GTIDs.

    Raises RestoredServerError if the source's file of that name is newer than the backup, so that the position must
    belong to another server.
    """
    if backup is None:
        return
    if backup.warning:
        yield backup.warning
    if backup.gtids is not None:
        return
    place, began = (f"{escape_and_truncate(backup.binlog_file)}:{backup.position}", plan.get("backup_file_time"))
    hint = "name the GTID set that the backup contains: --backup-gtids SET"
    if began and backup.file_modified_at and parse_time(began) > backup.file_modified_at + CLOCK_SKEW_SECONDS_MAX:
        raise RestoredServerError(
            f"the backup's binlog position {place} must belong to another server, because the "
            f"source's file of that name began after the backup was written, at {began}",
            hint=hint,
        )
    yield (
        f"the backup has no GTID set, and names only the position {place}. It was converted to "
        f"the GTID set '{escape_and_truncate(plan['from'], GTID_SET_CHARS_MAX)}' using the "
        f"source's binlog file of that name{f', which began at {began}' if began else ''}. That "
        f"holds only for a backup of the source itself; for a backup of a replica, {hint}"
    )


def inconsistent_dump_warnings(backup: BackupContents, mistaken_after: str | None) -> Iterator[str]:
    """Yield a warning if an SQL dump may already contain the unwanted changes, because it was not taken from a
    consistent snapshot and may have finished after those changes.

    `mistaken_after` is a time at or before the first transaction that the restored server must not have.
    """
    is_before = mistaken_after and backup.file_modified_at + CLOCK_SKEW_SECONDS_MAX < parse_time(mistaken_after)
    if backup.may_contain_later_changes and not is_before:
        yield DUMP_MAY_HAVE_LATER_CHANGES_WARNING


def unreceived_commit_warnings(plan: RecoveryPlanData) -> Iterator[str]:
    if not plan["certain"]:
        yield (
            f"transactions that the source committed after {plan['received_until']} may be "
            "missing from the recovered data"
        )


def recovery_target_warnings(plan: RecoveryPlanData) -> Iterator[str]:
    if plan.get("doubt"):
        yield plan["doubt"]
    if earlier := plan.get("left_out_earlier"):
        if len(earlier) > GTID_SET_CHARS_MAX:
            earlier = "the set `left_out_earlier` of kingbus recover plan --json"
        yield (
            f"the recovered data includes the transactions {earlier}, which were skipped when another server became "
            f"the source. To recover without them, restore again and add --without {earlier}"
        )
    if had := plan.get("left_out_in_backup"):
        yield (
            f"the backup may include the transactions {escape_and_truncate(had, GTID_SET_CHARS_MAX)}, which were "
            "skipped when another server became the source. To recover without them, use a backup from before those "
            "transactions"
        )


def gtids_depending_on_skipped(plan: RecoveryPlanData) -> GtidSet:
    """Return the GTIDs of the later transactions that, according to the recovery plan, depend on a transaction which
    the recovery skips (`--without`), for example by updating the same rows.
    """
    return GtidSet.parse(plan["dependent_gtid_set"])


def reject_dependent_transactions(plan: RecoveryPlanData) -> None:
    """Refuse a recovery that skips transactions (`--without`) on which later transactions depend.
    The RestoredServerError's hint says how to list, apply or also skip the dependent transactions.
    """
    found = gtids_depending_on_skipped(plan)
    if not found:
        return
    hint = "see them all: kingbus recover plan --list-dependent. To apply them: --accept-dependent"
    chain = GtidSet.parse(plan["chain_gtid_set"])
    if chain and not has_too_many_gtids_to_list(chain):
        more = chain.subtract(found).count()
        also = f", and {more:,} more depending on them" if more else ""
        hint += f". To leave them out too{also}: --without {chain}"
    listed = [*(each for stop in plan["stops"] for each in stop["later"]), *plan["later"]]
    ddl = [each for each in listed if each["kind"] == CHANGE_KIND_DDL and not each.get("is_doubtful")]
    which = _format_first_gtid_and_count(found)
    if ddl and CHANGE_KIND_DDL not in plan["left_out_tables"]:
        which += f". {ddl[0]['gtid']} is DDL on {format_first_names(ddl[0]['tables'])}"
        hint += ". After an online schema change, use kingbus recover undo instead"
    raise RestoredServerError(
        f"{_format_dependent_transaction_count(found)} on what is left out of this recovery, and would bring the "
        f"skipped changes back or go wrong without them: {which}",
        hint=hint,
    )


def skipped_transaction_warnings(plan: RecoveryPlanData) -> Iterator[str]:
    if doubtful := GtidSet.parse(plan["doubtful_gtid_set"]):
        yield (
            "because this recovery skips transactions, later transactions met other rows at the "
            "source than on the restored server, so their result may be wrong: "
            f"{_format_first_gtid_and_count(doubtful)}. See kingbus recover plan --list-dependent"
        )
    if found := gtids_depending_on_skipped(plan):
        yield (
            "the recovered data is not as if what was left out had never happened: "
            f"{_format_dependent_transaction_count(found)} on the skipped transactions, and may have brought their "
            f"changes back or put values into wrong columns: {_format_first_gtid_and_count(found)}"
        )


def skipped_gtids_in_backup_warning(left_out: GtidSet) -> str:
    """Return a warning that the server's GTID set already contained transactions that the recovery should skip, so that
    it is unknown whether they were applied.
    """
    shown = next(iter_gtid_strings(left_out)) if has_too_many_gtids_to_list(left_out) else named(left_out)
    return (
        f"the restored server's GTID set already had {named(left_out)} before this recovery, so it is unknown whether "
        f"that was skipped or applied. To see the changes: kingbus binlog find --gtid '{shown}'"
    )


def foreign_key_cascade_warnings(children: Sequence[str]) -> Iterator[str]:
    if children:
        yield (
            f"foreign keys set values in {format_first_names(children)} by cascades, which the binlog does not record. "
            "Later changes of those rows may have brought back what is left out of this recovery"
        )


def indirect_write_warnings(named: Sequence[str], indirect: Collection[QualifiedTableName]) -> Iterator[str]:
    """Yield a warning if a statement that the recovery skips may have changed further tables through a trigger, a view
    or a stored program.

    `named` lists the tables that the skipped statements name. `indirect` lists the server's views and its tables with
    triggers.
    """
    if {name.casefold() for name in named} & {str(table).casefold() for table in (ANY_TABLE, *indirect)}:
        yield (
            "what is left out of this recovery involves a trigger, a view or a stored program. The binlog does not "
            "show which tables that object changes, so later transactions may depend on it unnoticed"
        )


def gtid_gap_warnings(holes: GtidSet) -> Iterator[str]:
    if holes:
        yield (
            "the backup's GTID set has holes, which this plan applies: "
            f"{abbreviate_gtid_set(holes)}. That is right for a replica that had not applied "
            "them yet, and wrong for a copy of a source's files without its binary logs"
        )


def older_backup_warning(executed: GtidSet) -> str:
    return (
        "the restored server's GTID set was only "
        f"{escape_and_truncate(format_gtid_set(executed), GTID_SET_CHARS_MAX)}. If the server was restored from an "
        "older backup than the one you named, the transactions between the two backups are missing"
    )


def emptied_table_warnings(tables: Sequence[QualifiedTableName], why: str) -> Iterator[str]:
    if tables:
        names = format_first_names([str(table) for table in tables])
        yield f"any rows that {names} had at the backup are missing on the restored server: {why}"


def prepared_xa_warnings(xids: Sequence[str]) -> Iterator[str]:
    for xid in xids:
        yield (
            "an XA transaction was prepared, but not committed, at the recovery's end point. It keeps its locks, and "
            f"its changes are not visible. Before applications use the server, run XA COMMIT {xid} or XA ROLLBACK {xid}"
        )


def _format_dependent_transaction_count(gtids: GtidSet) -> str:
    count = gtids.count()
    return "1 later transaction depends" if count == 1 else f"{count:,} later transactions depend"


def _format_first_gtid_and_count(gtids: GtidSet) -> str:
    """Format the first GTID of a set in full, followed by the number of other GTIDs."""
    first, more = next(iter(iter_gtid_strings(gtids))), gtids.count() - 1
    return f"{first} and {more:,} more" if more else first
