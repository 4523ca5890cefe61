"""Tells a server that has got a backup again from one that holds an earlier recovery's result.

A recovery leaves records in the cluster: the transactions that it skipped, and its table filter. An unfinished one also
leaves its replication setup at the server. All of that outlives the loading of another backup, but describes data that
is gone. It is disregarded only on evidence, because it is what makes it safe to continue a recovery. This module does
no I/O.
"""

from kingbus.base.api_types import RecoveryPlanData
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MARIADB
from kingbus.recover.plan.roll_forward import find_missing_gtids
from kingbus.recover.run.target_status import RestoredServerStatus


def is_restored_anew(status: RestoredServerStatus, backup: GtidSet | None, *, is_file: bool, skipped: GtidSet) -> bool:
    """Tell whether the server's data comes from a backup, and from no earlier recovery.

    `backup` is the GTID set of the named backup. Unless it was read from the backup (`is_file`), it may also be an
    earlier recovery's end. `skipped` is the cluster's record for this server.
    """
    has, is_mariadb = (status.replicated_gtids, status.flavor == MARIADB)
    # A recovery gives the server its backup's GTID set before it applies anything.
    if backup is not None and find_missing_gtids(has.union(status.slave_position), backup):
        return True
    is_at_backup = is_file and backup is not None and not find_missing_gtids(backup, has)
    is_reset = bool(has) and status.has_whole_binlog and status.purged.contains(has)
    if status.replication is None:
        # MariaDB logs nothing for a skipped transaction, which may be all that a recovery passed.
        ends_with_skip = is_mariadb and _goes_beyond(has, has.subtract(skipped))
        return is_at_backup or (is_reset and not ends_with_skip)
    # Neither sign is enough after an unfinished recovery. It may have failed at its first transaction, and the binary
    # log is also reset after a repair by hand.
    if _goes_beyond(has.subtract(skipped), status.replication.received or GtidSet()):
        return is_at_backup or is_reset
    # MySQL gets the GTIDs to skip before it replicates, and loses them only with a backup.
    return is_reset and not is_mariadb and bool(skipped) and not has.overlaps(skipped)


def _goes_beyond(gtids: GtidSet, other: GtidSet) -> bool:
    """Tell whether `gtids` has a later transaction than `other`, of a server that is in both."""
    ends = {(uuid, tag): last for uuid, tag, _, last in other.runs()}
    return any(last > ends.get((uuid, tag), last) for uuid, tag, _, last in gtids.runs())


def is_filter_outdated(plan: RecoveryPlanData, identity: str, *, is_anew: bool) -> bool:
    """Tell whether the server has a table filter on record, but no data that came through it."""
    record = plan["filtered_at"].get(identity)
    if record is None:
        return False
    applied = find_missing_gtids(GtidSet.parse(record["since"]), GtidSet.parse(plan["from"]))
    return is_anew or (bool(record["only"]) and not applied)
