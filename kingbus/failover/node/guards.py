"""The Raft leader's routes for guards, the separate processes that replace a dead source automatically.

Guards report at least once a second, so their reports are kept only in memory. The Raft log records only whether a
guard should be running, which lets a new leader notice a missing guard.
"""

import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Annotated, Any, Final, Literal, TypeAlias

import trio
from pydantic import Field

from kingbus.admin.api.errors import ConflictError, SourceRefusedError
from kingbus.admin.api.schema import Data, OfChannel, time_text
from kingbus.admin.channels.models import (
    Failover,
    FailoverReadinessData,
    InstanceData,
    PromotionData,
    ScheduleData,
    describe_promotion,
    describe_scheduled_events,
)
from kingbus.admin.channels.stored_source import require_chosen_source
from kingbus.admin.common.operation import LeaderRoute
from kingbus.base.pb.command_pb2 import SourceChoice
from kingbus.base.problems import Effect, Problem, ProblemCode
from kingbus.failover.node.departures import ListenerDepartures
from kingbus.failover.node.guard_failures import list_failure_problems
from kingbus.failover.node.instances import DatabaseServerOperations
from kingbus.failover.node.models import GuardReport, Schedule
from kingbus.failover.node.promotion_record import event_schedule_to_record
from kingbus.failover.node.readiness import combine_reports, describe_readiness, explain_silence, list_obstacle_problems
from kingbus.mysql.servers.group import list_stored_group_members
from kingbus.mysql.servers.server_info import FILE_POSITION_MODE
from kingbus.mysql.servers.start_faults import StartFaults
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.source.choice.records import SourceChoiceStore
from kingbus.relay.source.monitor.safety import explain_no_automatic_failover, note_unsafe
from kingbus.relay.source.reach.monitor import SOURCE_LACKS_TRANSACTIONS_REASON, SourceReachabilityMonitor
from kingbus.relay.state.choice import primary_evidence
from kingbus.relay.state.failover_obstacles import (
    NO_GTIDS_OBSTACLE,
    PAUSE_OBSTACLE,
    RELAY_ONLY_OBSTACLE,
    FailoverObstacle,
    FailoverObstacleKind,
    describe_obstacle,
)
from kingbus.relay.state.hosting import judge_source_hosting
from kingbus.relay.state.instances import (
    ROLE_FORMER_SOURCE,
    ROLE_REPLICA,
    DatabaseInstance,
    is_maintenance_in_effect,
    list_former_sources_to_rejoin,
)
from kingbus.relay.state.promotion import PROMOTION_BEGUN, get_last_failover_time, get_unfinished_promotion
from kingbus.relay.state.source_variables import get_tls_source

TRACKED_GUARDS_MAX: Final = 32
GUARD_REPORT_EXPIRY_SECONDS: Final = 5.0
SOURCE_PROBE_WAIT_SECONDS: Final = 0.5
"""When the guard asks for the cluster's state, the longest time that the reply waits for the nodes' test logins to the
source.
"""
GUARD_LONG_POLL_SECONDS: Final = 1.0

FormerSourceState: TypeAlias = Literal["down", "read-only", ""]
"""The state of a database server that was the source before a failover: `down`, `read-only`, or empty if neither is
certain.
"""


class ExpectGuard(OfChannel):
    """A request to record whether a guard should be running, so that its absence is reported.

    `schedule` lists the MySQL scheduled events of the server at `source`, which are enabled on the new source after a
    failover.
    """

    is_guarded: bool
    source: Annotated[str, Field(max_length=300)] = ""
    schedule: Schedule | None = None


class UnsafeCommits(OfChannel):
    """A report that the server `source` may acknowledge commits to clients before the relay has received them, and why.
    Automatic failover is then suspended, because it could lose those commits.
    """

    source: Annotated[str, Field(min_length=1, max_length=300)]
    reason: Annotated[str, Field(min_length=1, max_length=1000)]


class GuardViewData(Data):
    """The cluster state that the leader sends to a guard (`kingbus source guard`), which decides from it whether to
    promote a replica.

    `reach` is the leader's contact with the source: heard (events arrive), reached (it answers), lost or unknown.
    `reached_by` lists the nodes that reach a source which the leader cannot reach. `obstacle` is the relay's reason
    against a failover. `semi_sync` is true if commits should wait for the relay's acknowledgement. `lost_commits` names
    the commits that a restarted source lacks. `hung_source` names a source that is lost because its disk hangs.
    """

    source: str
    reach: str
    reached_by: list[str]
    obstacle: str
    obstacle_kind: str = ""
    promotion: PromotionData | None
    seconds_since_failover: int | None
    awaiting_rejoin: list[str]
    is_guarded: bool
    schedule: ScheduleData | None
    guards: list[str]
    tls_source: str = ""
    """The source's address if it has used TLS. Commands and guards then do not log in there without TLS."""
    review_revision: int = 0
    instances: list[InstanceData] = []  # noqa: RUF012
    semi_sync: bool = False
    lost_commits: str = ""
    hung_source: str = ""
    keeps_instances: bool = False
    maintenance_until: str | None = None
    primary_evidence: str = ""
    """Why the source server is believed to be the writable primary. The value is `promoted` if kingbus promoted the
    server, `wrote` if the last transaction originated there or on a former source, and `standby` if the server has
    never been seen to accept writes.
    """
    seconds_since_outage: float | None = None
    """Seconds since the relay cluster's last outage ended. An outage is a long time without a Raft leader, or the time
    before the leader's process started.
    """
    is_checked_since_outage: bool
    """Whether a leader has checked at the source, since that outage, that its record of safe commits is right."""
    keeps_failures: bool = False
    """Whether the cluster can record what guards have left undone."""
    failures: dict[str, list[str]] = {}  # noqa: RUF012
    """The tasks that are on record as failed, by the server's address."""
    hook_guards: list[str] = []  # noqa: RUF012
    """The guards that are on record as having a hook."""
    leaving_listeners: list[str] = []  # noqa: RUF012
    """The addresses for replicas of the members that are being removed."""
    removed_listeners: list[str] = []  # noqa: RUF012
    """The same of removed members, unless a present member has the address."""
    approved: list[str]
    """The server addresses at which guards may log in."""


@dataclass(eq=False, kw_only=True)
class GuardOperations:
    """Answers the guards of one channel, and keeps their latest reports in memory."""

    TAG = "source"

    relay: ChannelBinlogReader
    records: SourceChoiceStore
    reach: SourceReachabilityMonitor
    instances: DatabaseServerOperations
    departures: ListenerDepartures
    clock: Callable[[], float]
    _reports: dict[str, tuple[float, GuardReport]] = field(default_factory=dict, init=False)
    _answered: set[str] = field(default_factory=set, init=False)
    """The guards whose latest report followed closely on another, so that it rests on a recent answer."""
    _heard_since: float = field(default=-math.inf, init=False)
    """The start of the last leadership during which a guard reported to this node."""

    @LeaderRoute(
        "POST",
        "/binlog/syncer/guard/report",
        name="guard_report",
        role=AdminApiRole.OPERATE,
        summary="Accept a guard's report and return the cluster state",
        description="The reply waits up to a second for the source's state to change. If no "
        "events arrive from the source, all voting nodes try to log in to it.",
        reply_data_type=GuardViewData,
        is_read_only_post=True,
    )
    async def report(self, request: GuardReport) -> dict[str, Any]:
        self._reports = dict(list(self._recent_guard_reports().items())[:TRACKED_GUARDS_MAX])
        self._answered = {*self._answered, request.name} & self._reports.keys()
        self._reports[request.name] = trio.current_time(), request
        self.instances.watch.store_guard_observations(request.facts)
        self.instances.watch.differences.store(request.name, request.facts)
        if request.facts.get(request.source, {}) is None:
            self.reach.note_failed_guard_login()
        if request.is_leaving:
            del self._reports[request.name]
        else:
            self._heard_since = self.reach.outages.leading_since()
            if request.source:
                await self._wait_for_source_change()
        reach = await self.reach.now(seconds=SOURCE_PROBE_WAIT_SECONDS)
        choice = self.relay.state.choice or SourceChoice()
        is_paused = is_maintenance_in_effect(choice, self.clock())
        last = choice.promotion
        failed_over_at = get_last_failover_time(choice)
        failures: dict[str, list[str]] = {}
        for each in choice.failures:
            failures.setdefault(each.address, []).append(each.task)
        return GuardViewData(
            source=choice.address,
            reach=reach.state,
            reached_by=list(reach.members_reaching_source),
            **describe_obstacle(self._why_failover_is_impossible()),
            promotion=describe_promotion(last) if last.id else None,
            seconds_since_failover=max(0, int(self.clock()) - failed_over_at) if failed_over_at else None,
            # During maintenance, list no former sources to turn into replicas.
            awaiting_rejoin=[] if is_paused else list_former_sources_to_rejoin(choice),
            is_guarded=choice.is_guarded,
            tls_source=get_tls_source(self.relay.state.source, self.relay.state.source_config),
            schedule=describe_scheduled_events(choice),
            guards=self.list_guards(),
            review_revision=choice.review.revision,
            instances=self.instances.describe_database_servers(),
            semi_sync=self.reach.is_semi_sync_configured and self.reach.is_replication_enabled,
            lost_commits=reach.lacks if reach.lacks == SOURCE_LACKS_TRANSACTIONS_REASON else "",
            hung_source=choice.address if self.reach.has_hung_disk() else "",
            keeps_instances=self.records.is_source_chosen,
            maintenance_until=time_text(choice.maintenance_until) if is_paused else None,
            primary_evidence=primary_evidence(choice, self.relay.state.last_complete_gtid),
            seconds_since_outage=self.reach.outages.seconds_since_last_outage(),
            is_checked_since_outage=self.reach.is_checked_since_outage(),
            keeps_failures=self.records.is_source_chosen,
            failures=failures,
            hook_guards=list(choice.hook_guards),
            leaving_listeners=self.departures.list_leaving(),
            removed_listeners=self.departures.list_removed(),
            approved=self.instances.watch.approved_guard_addresses(),
        ).model_dump()

    def list_guards(self) -> list[str]:
        return sorted(self._recent_guard_reports())

    async def _wait_for_source_change(self) -> None:
        """Long-poll for the guard: wait up to a second until the source stops sending events or the cluster's record of
        the source changes, so that a failure is reported at once. Do not wait while a replica is being promoted.
        """
        state = self.relay.state
        choice = state.choice
        with trio.move_on_after(0 if get_unfinished_promotion(choice) else GUARD_LONG_POLL_SECONDS):
            while self.reach.is_source_sending() and state.choice is choice:
                await self.reach.wait_for_change()

    @LeaderRoute(
        "PUT",
        "/binlog/syncer/guard",
        name="expect_guard",
        role=AdminApiRole.OPERATE,
        summary="Record whether a guard should be running, and the source's scheduled events",
        audit_words="register a guard",
    )
    async def expect(self, request: ExpectGuard) -> str:
        def change(choice: SourceChoice) -> None:
            choice.is_guarded = request.is_guarded
            # Keep the saved events when the last guard leaves. After a restart of the whole site, nothing else tells
            # the next guard that the event scheduler was on.
            if request.schedule is not None and request.source == choice.address:
                choice.schedule.CopyFrom(event_schedule_to_record(request.schedule))

        require_chosen_source(self.records, "a promotion")
        await self.records.update_source_choice(change)
        return ""

    @LeaderRoute(
        "PUT",
        "/binlog/syncer/unsafe",
        name="note_unsafe",
        role=AdminApiRole.OPERATE,
        summary="Record that the source may acknowledge commits that the relay has not received",
        audit_words="report that commits are not safe",
        description="Automatic failover is suspended until the relay has verified that "
        "semi-sync protects all commits again.",
    )
    async def note_unsafe(self, request: UnsafeCommits) -> str:
        def change(choice: SourceChoice) -> None:
            if choice.address != request.source:
                raise ConflictError(f"the source is {choice.address}, not {request.source}")
            note_unsafe(choice, request.reason)

        require_chosen_source(self.records, "a promotion")
        await self.records.update_source_choice(change)
        return ""

    def failover_readiness(self) -> tuple[FailoverReadinessData, FailoverObstacle | None]:
        """Report whether automatic failover would replace the source if it died now, and the obstacle if not."""
        choice = self.relay.state.choice or SourceChoice()
        reports = [report for _, report in self._recent_guard_reports().values()]
        silence = self._explain_silence(choice) if choice.is_guarded and not reports else ""
        candidate, obstacle = combine_reports(
            choice.address, reports, self.reach.contact(), obstacle=self._why_failover_is_impossible(), silence=silence
        )
        if not reports and judge_source_hosting(self.relay.state).is_managed:
            obstacle = RELAY_ONLY_OBSTACLE  # Starting a guard would not help.
        names = [each.name for each in reports]
        found = describe_readiness(candidate, obstacle, guards=names, is_guarded=choice.is_guarded, silence=silence)
        found.secrets_revisions = {each.name: each.secrets_revision for each in reports if each.secrets_revision}
        return found, obstacle

    def have_watched_outage(self) -> bool:
        """Tell whether a guard has seen the source's commits wait for the relay throughout its last outage."""
        # A guard that has been told of the outage names a candidate only if it has watched the source through it.
        reports = [report for name, (_, report) in self._recent_guard_reports().items() if name in self._answered]
        return any(report.candidate for report in reports)

    def has_guard_lost_sight(self) -> bool:
        """Tell whether a guard that ran before the relay's last outage could not watch the source through it."""
        reports = [report for _, report in self._recent_guard_reports().values()]
        return any(
            each.obstacle_kind == FailoverObstacleKind.SAFETY_UNKNOWN and each.obstacle_seconds for each in reports
        )

    def refuse_outdated_switch(self, request: Failover) -> None:
        """Raise SourceRefusedError if a guard may have sent this request before an outage of the relay."""
        record = (self.relay.state.choice or SourceChoice()).promotion
        if not (record.by_guard and record.id == request.promotion and record.state == PROMOTION_BEGUN):
            return
        if self.reach.outages.demands_repetition(self.clock() - record.time):
            raise SourceRefusedError("the relay was down since this promotion began, so the guard must look again")

    def are_awaited(self) -> bool:
        """Return whether guards are believed to run, although none reports to this leader."""
        choice = self.relay.state.choice or SourceChoice()
        return choice.is_guarded and not self._recent_guard_reports() and bool(self._explain_silence(choice))

    def _explain_silence(self, choice: SourceChoice) -> str:
        since, promotion = self.reach.outages.leading_since(), get_unfinished_promotion(choice)
        return explain_silence(
            unheard_seconds=None if self._heard_since == since else trio.current_time() - since,
            promoting_seconds=self.clock() - promotion.time if promotion and promotion.by_guard else None,
        )

    def problems(self, address: str, obstacle: FailoverObstacle | None) -> Iterator[Problem]:
        """Yield what the guards have left undone, and why they would not replace a dead source."""
        choice = self.relay.state.choice
        if choice is not None and choice.failures:
            yield from list_failure_problems(choice, self.records.list_recorded_servers(), self.clock())
        if isolation := self.reach.isolation():
            action = f"mend the firewall or the network of {address}; no guard replaces a source that the leader hears"
            yield Problem(
                code=ProblemCode.SOURCE_UNREACHABLE, subject=address, text=isolation, action=action, effect=Effect.NONE
            )
        if choice is not None and choice.is_guarded and obstacle is not None:
            yield from list_obstacle_problems(address, obstacle, failed_over_at=get_last_failover_time(choice))

    def start_problems(self) -> Iterator[Problem]:
        """Yield what the guards find wrong with the start and stop of the servers on their own machines."""
        reports = [report for _, report in sorted(self._recent_guard_reports().values(), key=lambda e: e[1].name)]
        # Any other replica confirms no commits, and may be writable on purpose.
        for entry in (e for e in self.records.list_recorded_servers() if e.may_promote or e.role != ROLE_REPLICA):
            found = (StartFaults.find_in(each.facts.get(entry.address)) for each in reports)
            yield from {e.code: e for faults in found for e in faults.problems(entry.address)}.values()

    def former_source_states(self) -> dict[str, FormerSourceState]:
        """Map the address of each server that was the source before a failover to its current state: `down`,
        `read-only`, or empty if neither is certain.
        """
        entries = [each for each in self.records.list_recorded_servers() if each.role == ROLE_FORMER_SOURCE]
        return {each.address: self._former_source_state(each) for each in entries}

    def _former_source_state(self, entry: DatabaseInstance) -> FormerSourceState:
        watch = self.instances.watch
        reports = [report.facts for _, report in self._recent_guard_reports().values()]
        answers = [each[entry.address] for each in reports if entry.address in each]
        if not any(answers):
            # No guard could log in to this former source. Report it as down only if the leader cannot reach it either,
            # because the server may merely be refusing the guards' account.
            return "down" if watch.assess_promotability(entry).verdict == "unreachable" else ""
        # Report the former source as read-only only if a guard has seen it so. Otherwise report no state, because a
        # report that it is writable may date from before its crash.
        facts = watch.recent_guard_observation(entry.address)
        is_same = facts is not None and entry.identity in {"", facts.uuid}
        return "read-only" if facts is not None and is_same and not facts.is_writable else ""

    def _recent_guard_reports(self) -> dict[str, tuple[float, GuardReport]]:
        since = trio.current_time() - GUARD_REPORT_EXPIRY_SECONDS
        return {name: each for name, each in self._reports.items() if each[0] > since}

    def _why_failover_is_impossible(self) -> FailoverObstacle | None:
        state = self.relay.state
        config, choice = state.source_config, state.choice
        if config is None or not config.addresses:
            text = "no source is stored"
        elif config.mode == FILE_POSITION_MODE:
            return NO_GTIDS_OBSTACLE
        elif list_stored_group_members(config, state.source):
            text = "the source's replication group chooses its own primary"
        elif choice is None:
            text = "the relay has not replicated from a source yet"
        elif is_maintenance_in_effect(choice, self.clock()):
            return PAUSE_OBSTACLE
        else:
            return explain_no_automatic_failover(choice, config)
        return FailoverObstacle(FailoverObstacleKind.UNSUPPORTED, text)
