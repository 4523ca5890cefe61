"""Asks the relay for the plan of a point-in-time recovery (the binlog range that a restored server must replay), and
determines which transactions the server must skip.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, cast

from kingbus.admin.api.client import AdminClient
from kingbus.archive.backups.metadata import BackupContents
from kingbus.base.api_types import BeginRecovery, PlanRecovery, RecoveryPlanData
from kingbus.base.inputs.addresses import Address
from kingbus.mysql.binlog.gtid import GtidSet, format_gtid_set, iter_gtid_strings
from kingbus.recover.mistakes.history import StoredBinlogApiClient
from kingbus.recover.plan.left_out import compress_gtid_text, encode_gtids_for_request, split_into_single_gtids_if_few
from kingbus.recover.plan.left_out import named as names_of
from kingbus.recover.plan.roll_forward import find_missing_gtids, parse_single_gtid
from kingbus.recover.run import checks, reuse
from kingbus.recover.run.scope import RecoveryTableFilter, determine_recovery_table_filter
from kingbus.recover.run.start import find_gtid_gaps, require_gtid_gaps_never_applied
from kingbus.recover.run.target import RestoredServer
from kingbus.recover.run.target_status import RestoredServerStatus

PLAN_REQUEST_SECONDS_MAX: Final = 600.0
"""How long to wait for the relay to compute a recovery plan. To find the target transaction, the relay may have to read
a large archived binlog file.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class RecoveryOptions:
    """The options of `kingbus recover run`, a point-in-time recovery.

    `recovery_target` says where to stop (`before`, `after` or `until`), and `skipped_gtids` which transactions not to
    apply. `backup` describes the restored backup, if the operator named one. `relay_addresses` overrides the addresses
    at which the restored server reaches the relay.

    `may_end_at_last_received` allows the recovery even if the relay may lack commits from before the target time.
    `discardable_gtids` permits resetting the restored server's binlog if it holds exactly those GTIDs.
    """

    recovery_target: BeginRecovery
    skipped_gtids: GtidSet
    table_patterns: Sequence[str] = ()
    """The patterns of the tables to recover. If there are none, all tables are recovered."""
    backup: BackupContents | None = None
    discardable_gtids: GtidSet | None = None
    accepts_dependent_changes: bool = False
    accepts_inexact_result: bool = False
    channel: str = ""
    relay_addresses: Sequence[Address] = ()
    may_end_at_last_received: bool = False


class RecoveryPlanner:
    """Asks the relay which binlog range the restored server must replay during `kingbus recover run`, and tracks which
    transactions it must skip. All methods block.
    """

    def __init__(self, api: AdminClient, target: RestoredServer, options: RecoveryOptions) -> None:
        self._api = api
        self._target = target
        self._options = options
        self.only = options.table_patterns
        """The patterns of the tables to recover: those given with `--only`, plus the tables that the recovery has added
        because renames or foreign keys require them.
        """
        self.earlier: GtidSet | None = None
        """The GTIDs that an earlier, interrupted recovery of this server skipped, or None if they are unknown."""
        self.is_anew = False
        """Whether the server has got a backup since any earlier recovery."""
        self.forgotten = GtidSet()
        """The GTIDs that the server may have skipped earlier, and that the relay no longer has."""
        self.is_left_out = True
        """Whether the unwanted transactions that the server already counts as executed were certainly skipped. It is
        False if they may have been applied.
        """
        self.left_out = options.skipped_gtids
        """All transactions that the recovery skips, including those that earlier recoveries skipped on this server."""

    def request_plan(self, fields: PlanRecovery) -> RecoveryPlanData:
        body: PlanRecovery = {"search": False, **fields}
        if self.only:
            body.setdefault("only", list(self.only))
        return request_recovery_plan(self._api, self._options.channel, self._options.recovery_target, body)

    def is_restored_anew(self, status: RestoredServerStatus) -> bool:
        named = self._options.backup
        fields: PlanRecovery = {"backup_gtids": ""} if named is None else plan_request_fields_for_backup(named)
        return is_restored_anew(status, named, self.request_plan(fields))

    def request_plan_from_gtids(self, status: RestoredServerStatus, start: GtidSet) -> RecoveryPlanData:
        """Ask the relay for a recovery plan that starts at the restored server's GTID set `start`.

        Transactions that an earlier, interrupted recovery has skipped on this server are taken into account.
        """
        requested = self._options.skipped_gtids
        missing = find_missing_gtids(start, requested)
        had = requested.subtract(missing)
        self.is_left_out = checks.were_certainly_skipped(
            {
                names_of(gtids): self._was_gtid_applied_not_skipped(status, gtids)
                for gtids in split_into_single_gtids_if_few(had)
            }
        )
        body: PlanRecovery = {"backup_gtids": format_gtid_set(start), "without": encode_gtids_for_request(missing)}
        plan = self.request_plan(body)
        noted = GtidSet() if self.is_anew else recorded_skipped_gtids(status, plan)
        if not (self.is_left_out or checks.has_interrupted_recovery(status) or noted.contains(had)):
            checks.require_unwanted_not_in_backup(start, had, GtidSet.parse(plan["end"]))
        for gtid in split_into_single_gtids_if_few(
            noted.subtract(find_missing_gtids(start, noted)).subtract(requested)
        ):
            # Check the server's binary log instead of trusting the relay's record of skipped transactions, because the
            # server may since have been restored from a backup that contains the transaction.
            applied = self._target.was_gtid_applied_not_skipped(gtid, status.executed)
            is_unknown = applied is None and self._options.backup is None
            if is_unknown and not self._is_stored(gtid):
                self.forgotten.update(gtid)
            elif is_unknown or applied is False:
                had.update(gtid)
                self.is_left_out &= applied is False
        self.left_out = requested.union(had)
        if not self.left_out or not plan["complete"]:
            return plan
        more: PlanRecovery = {"left_out": encode_gtids_for_request(had)} if had else {}
        return self.request_plan({**body, **more, "search": True})

    def _is_stored(self, gtids: GtidSet) -> bool:
        """Tell whether the relay still has the first of these transactions."""
        history = StoredBinlogApiClient(self._api, self._options.channel)
        first = parse_single_gtid(next(iter_gtid_strings(gtids)))
        return bool(history.find_oldest_in_gtid_set(first, limit=1)[0])

    def determine_table_scope(self, status: RestoredServerStatus, plan: RecoveryPlanData) -> RecoveryTableFilter | None:
        return determine_recovery_table_filter(
            self.only,
            plan,
            self.request_plan,
            left_out=self.left_out,
            target=self._target,
            server_uuid=status.identity,
            is_anew=self.is_anew,
            channel=self._options.channel,
        )

    def _was_gtid_applied_not_skipped(self, status: RestoredServerStatus, gtid: GtidSet) -> bool | None:
        """Tell whether the restored server really applied the changes of `gtid`, rather than skipping it with an empty
        transaction. Return None if that is unknown.
        """
        if self.earlier is not None and not (gtid := gtid.subtract(self.earlier)):
            return False
        found = self._target.was_gtid_applied_not_skipped(gtid, status.executed)
        return True if found is None and self.earlier is not None else found


def is_restored_anew(status: RestoredServerStatus, named: BackupContents | None, plan: RecoveryPlanData) -> bool:
    """Tell whether the server has got a backup since any earlier recovery.

    If a backup is `named`, `plan` must start from it.
    """
    return reuse.is_restored_anew(
        status,
        None if named is None else GtidSet.parse(plan["from"]),
        is_file=named is not None and bool(named.file_modified_at),
        skipped=recorded_skipped_gtids(status, plan),
    )


def reject_unexplained_gtid_gaps(
    api: AdminClient,
    target: RestoredServer,
    status: RestoredServerStatus,
    start: GtidSet,
    channel: str,
    *,
    is_named: bool = False,
) -> None:
    """Raise RestoredServerError if the restored server's GTID set has gaps, and it is unclear whether the server's data
    contains those transactions.
    """
    # Check the restored server's GTID set for missing transactions only in a first run. After an interrupted recovery,
    # GTIDs are missing because they were skipped or are still being applied.
    if not checks.has_interrupted_recovery(status):
        plan_after = partial(_request_plan_up_to_gtid, api, start, channel)
        require_gtid_gaps_never_applied(
            target, status, start, StoredBinlogApiClient(api, channel), plan_after, is_named=is_named
        )


def find_backup_gtid_gaps(api: AdminClient, start: GtidSet, channel: str) -> GtidSet:
    """Return the GTIDs that precede a backup's newest transaction in the relay's binlog, but are missing from the
    backup's GTID set `start`.
    """
    return find_gtid_gaps(
        start, StoredBinlogApiClient(api, channel), partial(_request_plan_up_to_gtid, api, start, channel)
    )[0]


def _request_plan_up_to_gtid(api: AdminClient, start: GtidSet, channel: str, gtid: str) -> RecoveryPlanData:
    return request_recovery_plan(
        api, channel, {"after": gtid}, {"backup_gtids": format_gtid_set(start), "search": False}
    )


def request_recovery_plan(api: AdminClient, channel: str, end: BeginRecovery, fields: PlanRecovery) -> RecoveryPlanData:
    """Ask the relay for a recovery plan with these `fields`, and those of the request body for beginning a recovery
    (`end`) except `empties`, which plans do not accept.
    """
    body = cast("PlanRecovery", {key: value for key, value in {**fields, **end}.items() if key != "empties"})
    # Compress the GTID set for the request. After an interrupted recovery that skipped thousands of transactions, the
    # set may consist of thousands of ranges.
    if backup := body.get("backup_gtids"):
        body["backup_gtids"] = compress_gtid_text(backup)
    return api.post_recovery_plan(body, channel=channel, seconds=PLAN_REQUEST_SECONDS_MAX)


def plan_request_fields_for_backup(backup: BackupContents) -> PlanRecovery:
    """Convert a backup's GTID set, or else its binlog file and position, to the JSON fields of an admin API request for
    a recovery plan.
    """
    if backup.gtids is not None:
        return {"backup_gtids": str(backup.gtids)}
    return {"backup_file": backup.binlog_file, "backup_position": backup.position}


def recorded_skipped_gtids(status: RestoredServerStatus, plan: RecoveryPlanData) -> GtidSet:
    """Return the GTIDs that, according to the relay's records, earlier recoveries have skipped on this
    database server.
    """
    return GtidSet.parse(plan["left_out_at"].get(status.identity, ""))


def gtids_lost_in_source_change(plan: RecoveryPlanData) -> GtidSet:
    """Return the GTIDs that a recovery omits because they were lost in a change of source: the old source committed
    them, but the new source never applied them.
    """
    return GtidSet.parse(plan["given_up"])
