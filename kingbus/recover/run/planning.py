"""Asks the relay for the plan of a point-in-time recovery (the binlog range that a restored server must replay), and
determines which transactions the server must skip. Before the recovery applies anything, it checks that the gaps in the
server's GTID set really describe its data. For `--only`, it determines which tables must be recovered, and passes what
the relay and the server say to the checks in `selection`.

A recovery leaves records in the cluster: the transactions that it skipped, and its table filter. An unfinished one also
leaves its replication setup at the server. All of that outlives the loading of another backup, but then describes data
that is gone. It is disregarded only on evidence (`is_restored_anew`), because it is what makes it safe to continue a
recovery.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Final, cast

from kingbus.admin.api.client import AdminClient
from kingbus.admin.api.packed_gtids import compress_gtid_text
from kingbus.archive.backup_contents import BackupContents
from kingbus.base.api_types import BeginRecovery, OnlyData, PlanRecovery, RecoveryPlanData
from kingbus.base.inputs.addresses import Address
from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.base.texts import quote_shell_word
from kingbus.mysql.binlog.gtid import GtidSet, abbreviate_gtid_set, format_gtid_set, gtid_set_flavor, iter_gtid_strings
from kingbus.mysql.binlog.mariadb_gtid import MARIADB, MYSQL
from kingbus.mysql.servers.dialect import quoted
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.recover.mistakes.history import StoredBinlogApiClient
from kingbus.recover.plan.left_out import encode_gtids_for_request, split_into_single_gtids_if_few
from kingbus.recover.plan.left_out import named as names_of
from kingbus.recover.plan.roll_forward import find_missing_gtids, parse_single_gtid
from kingbus.recover.run import checks, selection
from kingbus.recover.run.samples import find_provably_unapplied_gtids
from kingbus.recover.run.target import RestoredServer
from kingbus.recover.run.target_status import RestoredServerError, RestoredServerStatus

PLAN_REQUEST_SECONDS_MAX: Final = 600.0
"""How long to wait for the relay to compute a recovery plan. To find the target transaction, the relay may have to read
a large archived binlog file.
"""

_UUIDS_PER_SEARCH_REQUEST_MAX: Final = 80
"""How many server UUIDs, each with its last GTID, are sent in one binlog search request. The limit keeps the request's
URL short enough.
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


@dataclass(eq=False, repr=False)
class RecoveryPlanner:
    """Asks the relay which binlog range the restored server must replay during `kingbus recover run`, and tracks which
    transactions it must skip. All methods block.
    """

    api: AdminClient
    target: RestoredServer
    options: RecoveryOptions

    def __post_init__(self) -> None:
        self.history = StoredBinlogApiClient(self.api, self.options.channel)
        self.only = self.options.table_patterns
        """The patterns of the tables to recover: those given with `--only`, plus the tables that the recovery has added
        because renames or foreign keys require them.
        """
        self.is_table_recovered = make_is_table_recovered_predicate(None)
        """Tells whether a table passes the filter that `determine_table_scope` has found."""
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
        self.left_out = self.options.skipped_gtids
        """All transactions that the recovery skips, including those that earlier recoveries skipped on this server."""

    def request_plan(self, fields: PlanRecovery) -> RecoveryPlanData:
        body: PlanRecovery = {"search": False, **fields}
        if self.only:
            body.setdefault("only", list(self.only))
        return request_recovery_plan(self.api, self.options.channel, self.options.recovery_target, body)

    def is_restored_anew(self, status: RestoredServerStatus) -> bool:
        named = self.options.backup
        fields: PlanRecovery = {"backup_gtids": ""} if named is None else plan_request_fields_for_backup(named)
        return is_restored_anew(status, named, self.request_plan(fields))

    def request_plan_from_gtids(self, status: RestoredServerStatus, start: GtidSet) -> RecoveryPlanData:
        """Ask the relay for a recovery plan that starts at the restored server's GTID set `start`.

        Transactions that an earlier, interrupted recovery has skipped on this server are taken into account.
        """
        requested = self.options.skipped_gtids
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
            applied = self.target.was_gtid_applied_not_skipped(gtid, status.executed)
            is_unknown = applied is None and self.options.backup is None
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
        first = parse_single_gtid(next(iter_gtid_strings(gtids)))
        return bool(self.history.find_oldest_in_gtid_set(first, limit=1)[0])

    def determine_table_scope(self, status: RestoredServerStatus, plan: RecoveryPlanData) -> RecoveryTableFilter | None:
        scope = determine_recovery_table_filter(
            self.only,
            plan,
            self.request_plan,
            left_out=self.left_out,
            target=self.target,
            server_uuid=status.identity,
            is_anew=self.is_anew,
            channel=self.options.channel,
        )
        self.is_table_recovered = make_is_table_recovered_predicate(scope)
        return scope

    def _was_gtid_applied_not_skipped(self, status: RestoredServerStatus, gtid: GtidSet) -> bool | None:
        """Tell whether the restored server really applied the changes of `gtid`, rather than skipping it with an empty
        transaction. Return None if that is unknown.
        """
        if self.earlier is not None and not (gtid := gtid.subtract(self.earlier)):
            return False
        found = self.target.was_gtid_applied_not_skipped(gtid, status.executed)
        return True if found is None and self.earlier is not None else found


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


def find_gtid_gaps(api: AdminClient, start: GtidSet, channel: str) -> tuple[GtidSet, str]:
    """Return the GTIDs that are missing from a backup's or server's set `start` although the relay's binlog has them
    before the set's newest transaction, and the GTID of that newest transaction.

    "Newest" means last in the binlog rather than highest in number, because Group Replication members assign numbers in
    blocks.
    """
    holes, newest, upto = GtidSet(), "", GtidSet()
    if gtid_set_flavor(start) != MYSQL or len(list(islice(start.runs(), 2))) < 2:
        return holes, newest
    lasts = list({(uuid, tag): last for uuid, tag, _, last in start.runs()}.items())
    for at in range(0, len(lasts), _UUIDS_PER_SEARCH_REQUEST_MAX):
        ends = GtidSet()
        for (uuid, tag), last in lasts[at : at + _UUIDS_PER_SEARCH_REQUEST_MAX]:
            ends.add(uuid, tag, last, last)
        found, _ = StoredBinlogApiClient(api, channel).find_oldest_in_gtid_set(
            ends, limit=_UUIDS_PER_SEARCH_REQUEST_MAX
        )
        if found and not upto.contains(parse_single_gtid(found[-1]["gtid"])):
            newest = found[-1]["gtid"]
            fields: PlanRecovery = {"backup_gtids": format_gtid_set(start), "search": False}
            upto = GtidSet.parse(request_recovery_plan(api, channel, {"after": newest}, fields)["end"])
    return find_missing_gtids(start, upto), newest


def reject_unexplained_gtid_gaps(
    api: AdminClient,
    target: RestoredServer,
    status: RestoredServerStatus,
    start: GtidSet,
    channel: str,
    *,
    is_named: bool = False,
) -> None:
    """Raise RestoredServerError unless the restored server's rows prove that the transactions in the gaps of its GTID
    set were never applied.

    InnoDB stores only the GTIDs of transactions that it took part in. So in a copy made without the binary logs, other
    applied transactions appear as gaps, just like the transactions that a parallel replica has not applied yet. A GTID
    set given by the operator proves nothing, because it may have been read from this same server.
    """
    # Check the restored server's GTID set for missing transactions only in a first run. After an interrupted recovery,
    # GTIDs are missing because they were skipped or are still being applied.
    if checks.has_interrupted_recovery(status):
        return
    holes, newest = find_gtid_gaps(api, start, channel)
    if not holes:
        return
    history = StoredBinlogApiClient(api, channel)
    unknown = holes.subtract(find_provably_unapplied_gtids(history, target, holes, start.union(holes)))
    if not unknown:
        return
    statements = checks.reset_binlog_and_gtids_statements(status, start.union(unknown))
    if checks.has_complete_gtid_executed_table(status) and status.executed.contains(start):
        statements = [f"SET GLOBAL gtid_purged={quoted(f'+{unknown}')}"]

    def repeat(closed: GtidSet) -> str:
        option = f" with --backup-gtids '{start.union(closed)}'" if is_named else ""
        return f"repeat the command{option}"

    raise RestoredServerError(
        f"the {'backup' if is_named else 'server'}'s GTID set has holes, and nothing shows whether their changes are "
        f"in its data. The missing GTIDs are: {abbreviate_gtid_set(unknown)}",
        hint="if the backup is a copy of a source's files without its binary logs, it contains those transactions; "
        f"then run on the server: {'; '.join(statements)}; and {repeat(unknown)}. Only if it is a copy of a replica "
        "that had not applied them yet: run the statements that "
        f"`kingbus recover plan --backup-gtids '{start}' --after {newest}` prints, and {repeat(holes)}",
    )


def is_restored_anew(status: RestoredServerStatus, named: BackupContents | None, plan: RecoveryPlanData) -> bool:
    """Tell whether the server has got a backup since any earlier recovery, and so has no data from one.

    If a backup is `named`, `plan` must start from it. Unless its GTID set was read from the backup's file, that set may
    also be an earlier recovery's end.
    """
    backup = None if named is None else GtidSet.parse(plan["from"])
    is_file, skipped = named is not None and bool(named.file_modified_at), recorded_skipped_gtids(status, plan)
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


@dataclass(frozen=True, slots=True, kw_only=True)
class RecoveryTableFilter:
    """The table filter of a partial recovery (`--only`). After the GTID set `filter_start_gtids`, the restored server
    receives only the changes to tables that match `table_patterns`.
    """

    table_patterns: TablePatterns
    filter_start_gtids: GtidSet
    filter_effects: OnlyData
    added_patterns: Sequence[str] = ()
    """The table patterns that were added to the operator's `--only` list, because renames or foreign keys require those
    tables.
    """
    warnings: list[str] = field(default_factory=list)


def make_is_table_recovered_predicate(scope: RecoveryTableFilter | None) -> Callable[[QualifiedTableName], bool]:
    return lambda table: scope is None or selection.is_table_selected(scope.table_patterns, table)


def determine_recovery_table_filter(
    only: Sequence[str],
    plan: RecoveryPlanData,
    plan_with: Callable[[PlanRecovery], RecoveryPlanData],
    *,
    left_out: GtidSet,
    target: RestoredServer | None,
    server_uuid: str,
    channel: str,
    leaving_out: str = selection.SKIP_GTID_HINT_PREFIX,
    may_add: bool = True,
    is_anew: bool = False,
) -> RecoveryTableFilter | None:
    """Determine which tables a recovery with `--only` applies, adding the tables that renames and foreign keys require.
    Return None if all tables are recovered.

    Nothing is changed. Raises RestoredServerError if the tables cannot be recovered separately. `is_anew` says that the
    server has got a backup since any earlier recovery.
    """
    start = GtidSet.parse(plan["from"])
    reseeded = f"kingbus source reseeded {server_uuid}"
    reseeded += f" --channel {quote_shell_word(channel)}" if channel else ""
    record = plan["filtered_at"].get(server_uuid)
    if may_add and selection.is_filter_outdated(plan, server_uuid, is_anew=is_anew):
        record = None
    added = selection.patterns_added_by_earlier_run(record, only, start) if may_add else []
    since = selection.filter_start_gtids(record, [*only, *added], start, reseeded=reseeded)
    if not only:
        return None

    def surveyed() -> OnlyData:
        # Scan the binlog from where the first run of this recovery began, so that a repeated run ends with the same
        # warnings.
        fields: PlanRecovery = {"backup_gtids": format_gtid_set(since), "only": [*only, *added]}
        found = plan_with({**fields, "search": True})["only"]
        assert found is not None
        return found

    survey = plan["only"] if since == start and plan["only"] else surveyed()
    patterns = TablePatterns.from_patterns([*only, *added], survey["ignores_case"])
    tables = target.list_user_tables_and_sequences() if target is not None else None
    keys = target.list_foreign_keys() if target is not None else []
    # Run some checks of the table list only in the first run of a recovery. After an interrupted run, tables may have
    # been dropped or skipped, which would make those checks fail wrongly.
    is_first = since == start
    # Extend the `--only` list by the tables that renames or foreign keys tie to the listed tables. Repeat until nothing
    # is added, because an added table may have such ties too.
    while (
        is_first
        and may_add
        and (
            new := selection.list_names_to_add_to_filter(patterns, survey, tables)
            or selection.list_related_table_patterns(patterns, keys, tables or ())
            or selection.parent_tables_of_future_foreign_keys(patterns, survey, tables or ())
        )
    ):
        added = [*added, *new]
        survey = surveyed()
        patterns = TablePatterns.from_patterns([*only, *added], survey["ignores_case"])
    if target is not None and tables is not None:
        if is_first:
            later = selection.tables_renamed_after_target_time(survey) if may_add else []
            selection.require_each_pattern_matches_table(patterns, survey, tables, later)
            selection.require_rename_schemas_exist(added, survey, target.read_schema_collations())
        selection.reject_foreign_keys_across_filter(
            patterns, keys, selection.list_related_table_patterns(patterns, keys, tables)
        )
    again = "" if is_first else selection.restore_backup_again_hint(reseeded)
    selection.check_renames_within_filter(patterns, survey, left_out, again=again)
    selection.require_transactions_filterable(survey, start, left_out, only=only, leaving_out=leaving_out)
    warnings = list(selection.list_skipped_change_warnings(survey, start, left_out))
    if survey.get("checksum_tables"):
        triggered = target.list_views_and_trigger_tables() if target is not None else set()
        warnings += selection.reject_triggers_on_checksum_table(survey, tables or (), triggered)
    if is_first and tables is not None:
        warnings += selection.warn_of_unused_exclusions(patterns, tables)
    if target is None:
        warnings.append(
            "without --target, the patterns of --only and the foreign keys are not checked against a restored server"
        )
    return RecoveryTableFilter(
        table_patterns=patterns,
        filter_start_gtids=since,
        filter_effects=survey,
        added_patterns=added,
        warnings=warnings,
    )


def validate_filter_for_manual_setup(
    only: Sequence[str],
    plan_with: Callable[[PlanRecovery], RecoveryPlanData],
    *,
    target: RestoredServer,
    status: RestoredServerStatus,
    channel: str,
) -> list[str]:
    """Check that the tables in `only` can be recovered separately on a restored server whose replication the operator
    sets up by hand, and return warnings.

    The check starts from the server's own GTID set rather than from a backup, because the server will request every
    transaction that this set lacks.
    """
    start = status.replicated_gtids
    if status.user_table_count and not start:
        raise RestoredServerError(
            "the server has tables, but no GTID set for their content, so the relay cannot tell where to start",
            hint="set the server's GTID set to that of the backup, or use kingbus recover run with --backup",
        )
    plan = plan_with({"backup_gtids": format_gtid_set(start), "only": list(only)})
    if not plan["complete"]:
        raise RestoredServerError(
            "the restored server lacks transactions that are in neither log nor archive, so the "
            "relay cannot supply them",
            hint="restore a later backup",
        )
    scope = determine_recovery_table_filter(
        only,
        plan,
        plan_with,
        left_out=GtidSet(),
        target=target,
        server_uuid=status.identity,
        channel=channel,
        leaving_out="use kingbus recover run with --without",
        may_add=False,
    )
    return scope.warnings if scope else []
