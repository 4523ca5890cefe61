"""Performs a point-in-time recovery: requests a plan and temporary replication users from the relay, and makes the
restored server replicate up to the target. The server is moved to the next kingbus node if its replica status shows
that it cannot connect.
"""

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, replace
from typing import Final

from kingbus.admin.api.client import AdminApiError, AdminClient, is_tls_offered
from kingbus.admin.api.packed_gtids import compress_gtid_text
from kingbus.base.api_types import BeginRecovery, LeftOut, RecoveryPlanData
from kingbus.base.backoff import ExponentialBackoff
from kingbus.base.inputs.addresses import Address
from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.base.progress import ApplyProgress
from kingbus.mysql.binlog.gtid import GtidSet, abbreviate_gtid_set, format_gtid_set, iter_gtid_strings
from kingbus.mysql.servers.errors import ServerConnectionLostError
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.recover.plan.left_out import (
    decode_gtids_from_request,
    encode_gtids_for_request,
    has_too_many_gtids_to_list,
)
from kingbus.recover.plan.roll_forward import find_missing_gtids
from kingbus.recover.run import checks, rights, selection, steps, warnings
from kingbus.recover.run.planning import (
    PLAN_REQUEST_SECONDS_MAX,
    RecoveryOptions,
    RecoveryPlanner,
    RecoveryTableFilter,
    gtids_lost_in_source_change,
    plan_request_fields_for_backup,
    recorded_skipped_gtids,
    reject_unexplained_gtid_gaps,
)
from kingbus.recover.run.steps import NextRecoveryStep, RecoveryReplicationStage
from kingbus.recover.run.target import RestoredServer
from kingbus.recover.run.target_status import RestoredServerError, RestoredServerStatus
from kingbus.recover.run.verification import RecoveryVerifier
from kingbus.recover.search.question import transactions

PROGRESS_POLL_SECONDS: Final = 0.5
NO_PROGRESS_WARNING_SECONDS: Final = 60.0
"""How long the restored server may apply no transaction before the recovery tells the operator, who can then check for
a very large transaction or a replication problem.
"""
REPLICATION_RESTARTS_MAX: Final = 5
"""How many times a recovery restarts the restored server's replication if it keeps stopping immediately."""

NODE_UNREACHABLE_SECONDS_MAX: Final = 15.0
"""How long a restored server may keep trying to connect to one kingbus node before the recovery points it at the next
node.
"""


@dataclass(eq=False, repr=False)
class PointInTimeRecovery:
    """Runs `kingbus recover run`: makes a server that was restored from a backup replicate from the relay up to a
    chosen transaction. All methods block.

    The callback `report` receives messages for the operator, and `shown` receives progress updates.
    """

    api: AdminClient
    target: RestoredServer
    options: RecoveryOptions
    _: KW_ONLY
    report: Callable[[str], None]
    shown: Callable[[ApplyProgress], None]

    def __post_init__(self) -> None:
        self.planner = RecoveryPlanner(self.api, self.target, self.options)
        self.verification = RecoveryVerifier(self.planner, self.report)
        self._settings: Mapping[str, int] = {}
        """The global variables that the recovery changes on the server, with their temporary values."""
        self._in_memory: Sequence[QualifiedTableName] = ()
        self._users: set[str] = set()
        """The temporary replication users that this recovery has created on the relay, and deletes when it finishes."""
        self.recovered: list[str] = []
        self.behind: list[str] = []
        """After a partial recovery (`--only`), `behind` lists the server's tables that were not recovered and still
        have the backup's data. `recovered` lists the tables that were recovered.
        """
        self.wanted: list[QualifiedTableName] = []
        """The recovered tables that the operator listed with `--only`, excluding the tables that kingbus added because
        of renames or foreign keys.
        """
        self.renamed: dict[QualifiedTableName, QualifiedTableName] = {}
        """Maps each recovered table that the source renamed after the recovery's stopping point to its current name on
        the source.
        """
        self.cautions: list[str] = []
        """Warnings that the recovered tables may not be the tables that the operator means by `--only`, for example
        because of renames.
        """
        self.unapplied: Sequence[str] = ()
        """The triggers and foreign keys whose DDL the table filter (`--only`) has skipped."""

    def run(self) -> RecoveryPlanData:
        """Perform the recovery, and return its plan.

        Raises KingbusError. Nothing is changed until all checks have passed. If the run is interrupted after that, the
        same command continues where it stopped.
        """
        self.target.acquire_recovery_lock()
        has_tags = any(tag for _, tag, _, _ in self.options.skipped_gtids.runs())
        self.target.require_privileges(
            rights.REQUIRED_RECOVERY_PRIVILEGES + (rights.SKIP_TAGGED_GTID_PRIVILEGES if has_tags else ())
        )
        status, named = self.target.status(), self.options.backup
        checks.check(status, names_backup=named is not None)
        leftover, status = status.replication, self._settle_earlier_recovery(status)
        own = status.locally_written_gtids
        backup = start = status.executed.subtract(own)
        adopting = list[str]()
        if named is not None:
            backup_plan = self.planner.request_plan(plan_request_fields_for_backup(named))
            backup, end = GtidSet.parse(backup_plan["from"]), GtidSet.parse(backup_plan["end"])
            checks.require_compatible_with_sources(status, backup_plan, names_backup=True)
            checks.require_no_gtids_beyond_backup(status, backup, end=end, claimed=named.claimed_gtids)
            self.verification.report_and_keep_warnings(*warnings.backup_position_warnings(named, backup_plan))
            adopting = checks.statements_to_set_backup_gtids(status, backup)
            if not checks.has_interrupted_recovery(status) and not find_missing_gtids(backup, start):
                self.verification.require_server_matches_backup(status, named, backup, resets=bool(adopting))
            start = backup if adopting else start
        elif self.target.gtids_only_emptied_memory_tables(own, status):
            adopting = checks.reset_binlog_and_gtids_statements(status, start)
        plan = self.planner.request_plan_from_gtids(status, start)
        checks.require_compatible_with_sources(status, plan, names_backup=named is not None or bool(adopting))
        channel = self.options.channel
        reject_unexplained_gtid_gaps(self.api, self.target, status, start, channel, is_named=named is not None)
        if not plan["complete"]:
            raise RestoredServerError(
                "the restored server lacks transactions that are in neither log nor archive, so "
                f"the relay cannot supply them: {plan['missing'][:500]}",
                hint="restore a later backup",
            )
        error = checks.missing_commits_before_target_error(plan)
        if error is not None and not self.options.may_end_at_last_received:
            raise error
        scope = self.planner.determine_table_scope(status, plan)
        if scope is not None and scope.added_patterns:
            self.report(selection.related_tables_added_message(scope.added_patterns))
            self.planner.only = [*self.planner.only, *scope.added_patterns]
            plan = self.planner.request_plan_from_gtids(status, start)
        if not self.options.accepts_dependent_changes:
            warnings.reject_dependent_transactions(plan)
        self.verification.reject_migrations_broken_by_skipping(plan)
        if find_missing_gtids(start, GtidSet.parse(plan["end"])):
            self._resolve_relay_addresses(plan["addresses"])
        self.verification.compare_sample_rows_before_recovery(status, plan, start=start, backup=backup)
        self._report_plan_and_warnings(plan)
        self.verification.report_and_keep_warnings(*(scope.warnings if scope else ()))
        self._in_memory = status.memory_tables
        if self.verification.warn_of_emptied_tables(status, start):
            adopting = checks.reset_binlog_and_gtids_statements(status, start)
        self.verification.refuse_if_in_doubt(plan)
        self._record_table_filter(status, plan, scope)
        self._record_skipped_gtids(status, plan)
        if leftover is not None:
            self._users.add(leftover.user)
            if self.planner.is_anew:
                self.target.run_statement(self.target.dialect.reset_replica_all_statement)
        self.target.run_statements(adopting)
        self._settings = steps.compute_recovery_settings(self.target.dialect, status.settings)
        self.report(f"transactions to apply: {plan['transactions']:,}, up to {plan['end']}")
        for stage in self._iter_replication_stages(plan, start):
            self._replicate_to_stage_target(stage, plan)
            self.target.run_statements(steps.mariadb_skip_gtid_statements(self.target.dialect, stage))
            if stage.gtids_to_skip_at_end and (replication := self.target.read_replica_status()) is not None:
                # Delete the temporary replication users with which the restored server replicated earlier parts of the
                # binlog, because the relay allows only a few such users at a time.
                self._delete_recovery_users(self._users - {replication.user})
        self._detach_and_verify_target_gtids(status, GtidSet.parse(plan["end"]))
        self.verification.verify_data_after_recovery(plan, start)
        self._record_recovered_tables(scope)
        return plan

    def _report_plan_and_warnings(self, plan: RecoveryPlanData) -> None:
        if "until" in self.options.recovery_target:
            self.report(f"the last transaction up to the time given with --until was committed at {plan['time']}")
        if forgotten := self.planner.forgotten:
            self.verification.report_and_keep_warnings(
                "an earlier recovery of this server left out "
                f"{abbreviate_gtid_set(forgotten)}, which the "
                "relay no longer has. Unless the server has got a backup since, it still lacks "
                "those changes, and later transactions may depend on them"
            )
        if given_up := gtids_lost_in_source_change(plan):
            names = abbreviate_gtid_set(given_up)
            self.report(
                f"{names} is left out of the recovery: a former source committed these "
                "transactions, but after a failover the new source never applied them. Or they are errant "
                "transactions that all readers went on without"
            )
        keep = self.verification.report_and_keep_warnings
        keep(*warnings.unreceived_commit_warnings(plan), is_accepted=self.options.may_end_at_last_received)
        keep(*warnings.recovery_target_warnings(plan))
        keep(*warnings.skipped_transaction_warnings(plan), is_accepted=self.options.accepts_dependent_changes)

    def _record_recovered_tables(self, scope: RecoveryTableFilter | None) -> None:
        if scope is not None:
            self.unapplied = scope.filter_effects.get("table_definitions") or []
            texts = (text for text in self.planner.only if text not in scope.added_patterns)
            asked = TablePatterns.from_patterns(texts, scope.table_patterns.ignore_case)
            tables = sorted(self.target.list_user_tables_and_sequences(), key=str)
            recovered = [table for table in tables if selection.is_table_selected(scope.table_patterns, table)]
            self.recovered = list(map(str, recovered))
            self.behind = [
                str(table) for table in tables if not selection.is_table_selected(scope.table_patterns, table)
            ]
            self.wanted = selection.select_requested_tables(asked, scope.filter_effects, recovered)
            self.renamed = selection.current_table_names_at_source(scope.filter_effects, recovered)
            self.cautions = selection.list_table_name_warnings(asked, scope.filter_effects, self.wanted)

    def _settle_earlier_recovery(self, status: RestoredServerStatus) -> RestoredServerStatus:
        """Decide whether this run continues an earlier one, and return the status to start from.

        If the server has got a backup since, the status omits the earlier run's replication, so that all checks of a
        first run apply.
        """
        self.planner.is_anew = self.planner.is_restored_anew(status)
        if not checks.has_interrupted_recovery(status):
            return status
        if not self.planner.is_anew:
            return self._stop_interrupted_replication(status)
        self.target.run_statement(self.target.dialect.stop_replica_statement)
        stopped = replace(self.target.status(), replication=None)
        if stopped.executed != status.executed:
            raise RestoredServerError(
                "the server was still applying transactions, although it has got a new backup",
                hint="an earlier recovery's replication is stopped now: restore the backup again",
            )
        checks.check(stopped, names_backup=self.options.backup is not None)
        return stopped

    def _stop_interrupted_replication(self, status: RestoredServerStatus) -> RestoredServerStatus:
        """Stop the replication that an earlier, interrupted recovery left running on the restored server, and return
        the server's status afterwards.

        That replication may be heading for a later target than the one requested now. Raises RestoredServerError if
        this run cannot continue the earlier recovery.
        """
        assert status.replication is not None, "a run was interrupted"
        checks.require_no_writes_since_interruption(status)
        if error := status.replication.apply_error:
            self.verification.warnings.append(
                "the recovered data includes anything that was changed by hand after an earlier "
                f"run had stopped at this replication error: {error}"
            )
        plan = self.planner.request_plan({"backup_gtids": ""})
        # Do not count as beyond the recovery's target the transactions that a former source committed but its successor
        # never applied, because the restored backup may contain them.
        end = GtidSet.parse(plan["end"]).union(gtids_lost_in_source_change(plan))
        checks.require_not_past_recovery_target(status, end)
        known = {found["user"]: found for found in self.api.get_recoveries()}
        recovery = known.get(status.replication.user)
        if recovery is not None or not checks.channel_skips_transactions(status.replication):
            self.planner.earlier = decode_gtids_from_request(recovery["without"] if recovery is not None else [])
        checks.require_earlier_skips_still_wanted(status, self.planner.earlier, self.options.skipped_gtids)
        self.target.run_statements([self.target.dialect.stop_replica_statement])
        status = self.target.status()
        checks.require_not_past_recovery_target(status, end)
        return status

    def _record_table_filter(
        self, status: RestoredServerStatus, plan: RecoveryPlanData, scope: RecoveryTableFilter | None
    ) -> None:
        """In a recovery with `--only`, record in the kingbus cluster which tables the restored server receives. Its
        GTID set will not reveal that the changes to all other tables were filtered out. A recovery of all tables
        removes an outdated record.
        """
        identity = status.identity
        if scope is not None:
            body: LeftOut = {
                "server_uuid": identity,
                "gtid_set": "",
                "only": list(self.planner.only),
                "since": format_gtid_set(scope.filter_start_gtids),
            }
            self.api.put_binlog_syncer_left_out(body, channel=self.options.channel)
        elif selection.is_filter_outdated(plan, identity, is_anew=self.planner.is_anew):
            self.api.put_binlog_syncer_reseeded({"server_uuid": identity}, channel=self.options.channel)

    def _record_skipped_gtids(self, status: RestoredServerStatus, plan: RecoveryPlanData) -> None:
        """Record in the cluster which transactions this recovery skips on the restored server. If that server later
        becomes the source, future recoveries then skip the same transactions.
        """
        if recorded_skipped_gtids(status, plan) == self.planner.left_out:
            return
        body: LeftOut = {
            "server_uuid": status.identity,
            "gtid_set": compress_gtid_text(str(self.planner.left_out)),
        }
        try:
            self.api.put_binlog_syncer_left_out(body, channel=self.options.channel)
        except AdminApiError as error:
            self.report(
                f"the relay cannot record what is left out of this recovery: {error}. If this "
                "server becomes the source, later recoveries need the same --without"
            )

    def _iter_replication_stages(self, plan: RecoveryPlanData, start: GtidSet) -> Iterator[RecoveryReplicationStage]:
        """Yield the stages in which the restored server replicates up to the recovery's target.
        MySQL needs one stage, whereas MariaDB may stop before each transaction to skip.

        Each stage's temporary replication user is created on the relay only when the stage is reached.
        """
        end, is_mariadb = GtidSet.parse(plan["end"]), self.target.dialect.is_mariadb
        if not find_missing_gtids(start, end):
            return
        without = encode_gtids_for_request(self.options.skipped_gtids)
        # MariaDB can skip transactions in two ways. For a few, stop replication before each and advance gtid_slave_pos.
        # For many, have the relay send them as empty transactions, because each stop takes a second.
        empties = is_mariadb and has_too_many_gtids_to_list(self.options.skipped_gtids)
        for stop in plan["stops"] if is_mariadb and not empties else ():
            passed, before = transactions(stop["gtid"]), GtidSet.parse(stop["before"])
            if find_missing_gtids(start, before):
                body: BeginRecovery = {"before": next(iter_gtid_strings(passed)), "without": without}
                yield self._create_replication_stage(body, before, gtids_lost_in_source_change(plan), passed=passed)
            else:
                # The transaction to skip is the next one that the restored server would apply. Nothing has to be
                # replicated first, so no temporary replication user is needed.
                yield RecoveryReplicationStage(end=before, gtids_to_skip_at_end=passed)
        left_out = GtidSet() if is_mariadb else self.options.skipped_gtids
        body = {**self.options.recovery_target, "without": without}
        if empties:
            body["empties"] = True
        yield self._create_replication_stage(body, end, gtids_lost_in_source_change(plan), left_out=left_out)

    def _create_replication_stage(
        self,
        body: BeginRecovery,
        end: GtidSet,
        given_up: GtidSet,
        *,
        left_out: GtidSet | None = None,
        passed: GtidSet | None = None,
    ) -> RecoveryReplicationStage:
        if self.planner.only:
            body = {**body, "only": list(self.planner.only)}
        recovery = self.api.post_recoveries(body, channel=self.options.channel, seconds=PLAN_REQUEST_SECONDS_MAX)
        self._users.add(recovery["user"])
        seen = GtidSet.parse(recovery["end"]["gtid_set"]).subtract(given_up)
        if find_missing_gtids(seen, end) or find_missing_gtids(end, seen):
            raise RestoredServerError(
                "the end has changed since the recovery was planned, because the source has "
                "written more transactions meanwhile",
                hint="repeat the command",
            )
        return RecoveryReplicationStage(
            user=recovery["user"],
            password=recovery["password"],
            relay_node_addresses=self._resolve_relay_addresses(recovery["addresses"]),
            end=end,
            file=recovery["end"]["file"],
            position=recovery["end"]["position"],
            gtids_to_skip=left_out or GtidSet(),
            gtids_to_skip_at_end=passed or GtidSet(),
            tls=is_tls_offered(self.api, self.target.dialect),
            has_table_filter=bool(self.planner.only),
            memory_tables=self._in_memory,
        )

    def _resolve_relay_addresses(self, listeners: Sequence[str]) -> Sequence[Address]:
        """Return the addresses of the kingbus nodes from which the restored server can replicate: those given by the
        operator, or else `listeners`. Raises RestoredServerError if there are none.
        """
        found = self.options.relay_addresses or [Address.parse(text) for text in listeners]
        if not found:
            raise RestoredServerError(
                "no member listens for replicas, so the restored server cannot replicate from the relay",
                hint="run kingbus server start on one of the cluster's members",
            )
        return found

    def _replicate_to_stage_target(self, stage: RecoveryReplicationStage, plan: RecoveryPlanData) -> None:
        """Make the restored server replicate from the relay until it has executed the GTID set `stage.end`.

        Report progress, and switch to another kingbus node if the current node is unreachable.
        """
        nodes = RelayNodeSelector(stage.relay_node_addresses, now=time.monotonic())
        standstill = _ReplicationStallDetector()
        starts = 0
        while True:
            try:
                replication, executed = self.target.poll_replication_progress()
                step = steps.decide_next_recovery_step(stage, replication, executed)
                if step is NextRecoveryStep.REACHED:
                    return
                if replication is not None and replication.user == stage.user:
                    self.shown(_compute_progress(plan, replication, executed, self.options.skipped_gtids))
                    if seconds := standstill.stalled_seconds_to_report(executed):
                        why = replication.receive_error or replication.state
                        self.report(
                            f"nothing was applied for {seconds} s during the recovery; the "
                            f"restored server's replication status is: {why}"
                        )
                    if why := nodes.switch_node_if_unreachable(replication, now=time.monotonic()):
                        self.report(f"{why}; trying {nodes.current_address}")
                        step = NextRecoveryStep.ATTACH
                starts = 0 if step is NextRecoveryStep.WAIT else starts + (step is NextRecoveryStep.START)
                if starts > REPLICATION_RESTARTS_MAX:
                    assert replication is not None, "it was started"
                    raise RestoredServerError(
                        "the server does not replicate from the relay, despite repeated restarts "
                        f"of its replication: {replication.receive_error}"
                    )
                self._perform_replication_step(step, stage, nodes.current_address, executed, replication)
            except ServerConnectionLostError as error:
                self.target.wait_until_reconnected(self.report, error)
            time.sleep(PROGRESS_POLL_SECONDS)

    def _perform_replication_step(
        self,
        step: NextRecoveryStep,
        stage: RecoveryReplicationStage,
        node: Address,
        executed: GtidSet,
        replication: ReplicaStatus | None,
    ) -> None:
        dialect = self.target.dialect
        if step is NextRecoveryStep.START:
            self.target.run_statements([dialect.start])
        elif step is NextRecoveryStep.ATTACH:
            is_set_up = replication is not None
            self.target.run_statements(
                steps.replication_setup_statements(
                    dialect, stage, node, executed=executed, is_set_up=is_set_up, settings=self._settings
                )
            )
            # If this run fails, the next one finds only the user that the server has now.
            self._delete_recovery_users(self._users - {stage.user})

    def _detach_and_verify_target_gtids(self, status: RestoredServerStatus, end: GtidSet) -> None:
        """End the restored server's replication, and raise RestoredServerError unless its GTID set equals the
        recovery's target `end`.
        """
        if self.target.read_replica_status() is not None:
            own = {name: status.settings[name] for name in self._settings}
            self.target.run_statements(steps.replication_teardown_statements(self.target.dialect, own))
        executed = self.target.read_executed_gtids()
        if find_missing_gtids(executed, end) or find_missing_gtids(end, executed):
            raise RestoredServerError(
                "after the recovery, the server has the GTID set "
                f"{abbreviate_gtid_set(executed)}, which is not the end you chose",
                hint="restore the backup again, and prevent writes to the server during the recovery",
            )
        self._delete_recovery_users(self._users)

    def _delete_recovery_users(self, users: set[str]) -> None:
        try:
            for recovery in self.api.get_recoveries() if users else ():
                if recovery["user"] in users:
                    self.api.delete_recoveries({"name": recovery["name"]})
        except AdminApiError as error:
            self.report(
                "the relay will remove the user of this recovery later, because deleting that "
                f"temporary replication user failed now: {error}"
            )


class _ReplicationStallDetector:
    """Detects that the restored server's executed GTID set has stopped growing during a recovery, and decides when to
    tell the operator, at doubling intervals.
    """

    def __init__(self) -> None:
        self._executed: GtidSet | None = None
        self._since = 0.0
        self._after = ExponentialBackoff(NO_PROGRESS_WARNING_SECONDS, float("inf"))

    def stalled_seconds_to_report(self, executed: GtidSet) -> int:
        """Return for how many seconds the restored server's GTID set `executed` has been unchanged, if it is time to
        tell the operator. Otherwise return 0.
        """
        now = time.monotonic()
        if executed != self._executed:
            self._executed, self._since = executed, now
            self._after.reset()
        if now - self._since < self._after.delay:
            return 0
        self._after.next_delay()
        return round(now - self._since)


def _compute_progress(
    plan: RecoveryPlanData, replication: ReplicaStatus, executed: GtidSet, left_out: GtidSet
) -> ApplyProgress:
    left = find_missing_gtids(executed, GtidSet.parse(plan["end"])).subtract(left_out).count()
    return ApplyProgress(
        transactions=plan["transactions"],
        transactions_applied=max(0, plan["transactions"] - left),
        size=plan["bytes"],
        applied_bytes=steps.count_applied_binlog_bytes(plan["files"], *replication.executed_until),
    )


class RelayNodeSelector:
    """Selects the relay node from which the restored server replicates. The `addresses` are tried in the
    given order.
    """

    def __init__(self, addresses: Sequence[Address], *, now: float) -> None:
        self._addresses = addresses
        self._at = 0
        self._failed = 0
        self._denied = 0
        self._reached_at = now
        self._was_reached = False

    @property
    def current_address(self) -> Address:
        return self._addresses[self._at]

    def switch_node_if_unreachable(self, replication: ReplicaStatus, *, now: float) -> str:
        """If the restored server has been unable to connect to the current kingbus node for too long, select the next
        node and return the reason. Otherwise return "".

        A timeout is used because a hanging node causes no replication error. Raises RestoredServerError if the server
        has never reached any node, or if all nodes refuse its login.
        """
        if replication.receives == "Yes":
            self._was_reached, self._denied = True, 0
        if replication.receives != "Connecting":
            self._reached_at = now
            return ""
        if now - self._reached_at < NODE_UNREACHABLE_SECONDS_MAX:
            return ""
        why = str(replication.receive_error) or f"{self.current_address} does not answer"
        self._failed += 1
        if self._failed >= len(self._addresses) and not self._was_reached:
            raise RestoredServerError(
                f"the restored server cannot reach any member of the relay cluster: {why}",
                hint="give a relay address that the restored server can reach: --listener HOST:PORT",
            )
        self._denied += replication.is_login_refused
        if self._denied >= len(self._addresses):
            raise RestoredServerError(
                f"the relay no longer knows {replication.user}: the recovery was removed together "
                "with this temporary replication user",
                hint="repeat the command to start a new recovery",
            )
        self._at, self._reached_at = (self._at + 1) % len(self._addresses), now
        return why
