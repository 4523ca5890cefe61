"""Promotes a replica to source. A loop observes the relay and the database servers, asks the module `steps` for the
next step, and executes that step.
"""

import math
import time
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from kingbus.admin.api.client import AdminApiError
from kingbus.base.api_types import InstanceData
from kingbus.base.errors import KingbusError
from kingbus.base.inputs.addresses import Address
from kingbus.base.net import resolver
from kingbus.base.texts import format_instance_add_command
from kingbus.failover.channel import change
from kingbus.failover.channel.locks import PROMOTION_LOCK_NAME
from kingbus.failover.fitness import channel_connects_to
from kingbus.failover.promotion import column_check, notes, steps
from kingbus.failover.promotion.call_off import CallOff, FailedRun
from kingbus.failover.promotion.candidate import CandidateReader, count_changed_rows, predict_facts, rotate_large_binlog
from kingbus.failover.promotion.checks import require_known_safety
from kingbus.failover.promotion.observations import (
    PromotionObservations,
    PromotionStepKind,
    candidate_tls_settings,
    has_old_source_lost_its_data,
    is_candidate_already_promoted,
    list_channels_to_other_primaries,
    list_channels_to_relay,
    list_relay_or_source_channels,
    may_have_lacked_semi_sync,
    semi_sync_settings_for_candidate,
)
from kingbus.failover.promotion.settings import (
    SettingsHandover,
    list_events_meant_to_run,
    start_at_new_source,
    stop_at_old_sources,
    warn_of_unmoved_events,
)
from kingbus.failover.promotion.steps import PromotionStep
from kingbus.failover.promotion.watchdog import (
    STALL_SECONDS_MAX,
    WRITE_PAUSE_SECONDS_MAX,
    ApplyRate,
    HalfPromotedSource,
    OverdueError,
    StallClock,
    WatchedConnection,
    WritePause,
    seconds_for_name_servers,
    wait_unless_overdue,
)
from kingbus.failover.review.runner import FormerSource, SourceReview
from kingbus.failover.semi_sync.on import install_semi_sync_plugin
from kingbus.failover.shared import events, old_source, relay_users, rights, statements
from kingbus.failover.shared.loop import DeadlinePassedError, PollingLoop, SourceSwitchTimeoutError
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.next_source import SOURCE_REFUSED_HTTP_STATUS, FailoverRequest
from kingbus.failover.shared.observations import (
    ConcurrentPromotionError,
    OldSourceReachability,
    OldSourceState,
    PromotionError,
    PromotionRecord,
    RelayState,
    SettingsBeforeFence,
    has_started_read_only,
)
from kingbus.failover.shared.old_source import OldSourceController
from kingbus.failover.shared.relay import (
    PromotionRelayClient,
    ServerObservationReporter,
    build_server_observation,
    record_source_start_time,
)
from kingbus.failover.shared.relay_accounts import grant_reserved_connection
from kingbus.mysql.servers import attachment
from kingbus.mysql.servers.errors import ServerConnectionLostError, ServerError, ServerRefusedError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.servers.server import OperatorAccount
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.relay.source.choice.codes import UNLISTED_CODE
from kingbus.relay.source.choice.ranking import PromotionAssessment, newer_version_warning
from kingbus.relay.state.leftovers import EVENTS
from kingbus.relay.state.promotion import (
    OPEN,
    PROMOTION_BEGUN,
    PROMOTION_CALLED_OFF,
    PROMOTION_CALLING_OFF,
    PROMOTION_DONE,
    PROMOTION_SOURCE_SWITCHED,
)

RESPONSE_TIMEOUT_SECONDS: Final = 10.0
REATTACH_AFTER_IDLE_SECONDS: Final = 2.0
"""How long the replica being promoted may receive nothing before it is attached to the relay again.

The limit doubles with each new attachment, because a large event shows no progress while it arrives.
"""
FINISH_AFTER_SWITCH_SECONDS_MIN: Final = 30.0
"""The minimum time that a promotion gets to finish once the relay has switched to the new source, even beyond the
operator's timeout. No server accepts writes until the promotion has finished.
"""
UNRESPONSIVE_CANDIDATE_WAIT_SECONDS: Final = 5.0
"""How long a guard tries to reach its only candidate, before it attends to the other servers and begins anew."""
RELAY_OUTAGE_WAIT_SECONDS: Final = 10.0
"""How long an automatic failover waits for an unreachable kingbus cluster before suspending the promotion. The time is
longer than a Raft leader election.
"""
_RELAY_STATE_SECONDS_MAX: Final = 4.0
_COUNT_ROWS_AFTER_SECONDS: Final = 1.0
_SESSION_START_SECONDS_MAX: Final = 0.5
_SESSION_POLL_SECONDS: Final = 0.015


class _RelayOutageError(ConcurrentPromotionError):
    """The guard suspends a promotion without undoing it, because the kingbus cluster is down.

    An operator may run `kingbus source semi-sync off` during the outage, after which a failover could lose commits.
    Only the guard's main loop detects that, so the main loop decides whether the promotion continues.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class PromotionOptions:
    """The options for promoting a replica to source.

    `relay_addresses` are the addresses at which the replica can reach the relay to catch up, by default those of the
    cluster nodes. If given, `attach_hook` attaches the replica to the relay, so that no temporary user is created.
    Sessions that block SET read_only at the old source are killed after `kill_after_seconds`. `by_guard` marks an
    automatic failover, for which the relay verifies that the source is lost.
    """

    failover_request: FailoverRequest
    account: OperatorAccount
    timeout_seconds: float
    relay_addresses: Sequence[Address] = ()
    attach_hook: Callable[[], None] | None = None
    kill_after_seconds: float | None = None
    by_guard: bool = False
    stall_limit: Callable[[], float] = lambda: math.inf
    """Returns the seconds for which the candidate may make no progress. Any thread may call it."""
    clock: Callable[[], float] = time.monotonic
    """Times the candidate and the whole promotion. A guard's clock leaves out its own delays."""
    before_switch: Callable[[], None] = lambda: None
    """Runs just before the relay is told to switch. It may raise ConcurrentPromotionError to suspend the promotion."""
    accepts_other_settings: bool = False
    former_source: FormerSource | None = None
    """What was last read of the source, for the promoted server to get and to be compared with."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GuardFindings:
    """What a guard has just found out, and a new promotion need not ask for while writes wait."""

    instances: Sequence[InstanceData]
    reporter: ServerObservationReporter
    """Knows what the guard has reported about the candidate."""
    silent_source: str
    """The source's address if the guard's login hangs there, or ""."""


class Promotion:
    """Promotes one replica to source, step by step. All methods block. The callback `report` receives a line of text
    for each step.
    """

    def __init__(
        self,
        member: ClusterConnection,
        options: PromotionOptions,
        report: Callable[[str], None],
        findings: GuardFindings | None = None,
    ) -> None:
        self.notes: list[str] = []
        """Messages that tell the operator what remains to be done by hand after the promotion."""
        self._member = member
        self._options = options
        self._report = report
        self._to = options.failover_request.candidate_address
        self._relay = PromotionRelayClient(member, options.failover_request)
        self._record: PromotionRecord | None = None
        self._findings = findings
        self._instances = {row["address"]: row for row in findings.instances} if findings else {}
        self._new_reporter = (
            findings.reporter if findings else ServerObservationReporter(member, options.failover_request.channel)
        )
        self._old_reporter = ServerObservationReporter(member, options.failover_request.channel)
        self._new = WatchedConnection(options.account, self._to, self._is_overdue, RESPONSE_TIMEOUT_SECONDS)
        self._reader = CandidateReader(self._new)
        self._predicted: DatabaseServerFacts | None = None
        self._session_due_at = 0.0
        self._olds: dict[str, OldSourceController] = {}
        """The servers that the promotion must make read-only, by address: the relay's old source, and any other
        primaries from which the promoted replica replicates.
        """
        self._former = ""
        self._upstreams: list[str] = []
        self._observed: PromotionObservations | None = None
        self._done: set[tuple[PromotionStepKind, str]] = set()
        self._undo: list[str] = []
        """The SQL statements that revert this run's changes to the replica being promoted. They are shown to the
        operator if the promotion fails.
        """
        self._links_before: Sequence[ReplicaStatus] = ()
        """The candidate's channels as the operator left them, to be restored after a failure."""
        self._may_be_changed = False
        self._has_changed = False
        self._was_refused = False
        self._has_compared_columns = False
        self._columns = column_check.ColumnCheck(
            self._read_differing_tables,
            self._relay.fetch_redefined_columns,
            report,
            is_accepted=options.failover_request.accept_unproven_history,
        )
        self._settings = SettingsHandover(self._new, options.account, report, accepts=options.accepts_other_settings)
        self._held_up_at: float | None = None
        self._relay_lost_at: float | None = None
        self._stall, self._pause, self._rate = StallClock(options.clock), WritePause(), ApplyRate()
        self._is_open = False
        self._attachments = 0
        self._abandons = False
        self._was_unprotected: bool | None = None
        self._created = ""
        """The name of the temporary user with which the replica being promoted replicates from the relay to catch up,
        or "" if this run has created no such user.
        """
        self._progress: object = None
        self._origin: str | None = None
        self._loop = PollingLoop(member, options.timeout_seconds, report, clock=options.clock)
        self._observed_at = self._progress_at = options.clock()
        self._late_at = self._progress_at + options.timeout_seconds / 2

    def run(self) -> None:
        """Promote the replica to source, and call off the promotion if it fails early enough.

        After a KingbusError, `notes` tells the operator in which state the database servers were left.
        """
        try:
            with self._new.watching():
                self._run_steps_until_deadline()
        except ConcurrentPromotionError:
            raise
        except KingbusError, KeyboardInterrupt:
            self.notes = self._call_off_after_failure()
            raise
        finally:
            self._close_server_connections()
            # Remove duplicate messages for the operator, which arise when a step of the promotion is repeated.
            self.notes = list(dict.fromkeys(self.notes))

    def _close_server_connections(self) -> None:
        self._new.close()
        for old in self._olds.values():
            old.close()

    def _run_steps_until_deadline(self) -> None:
        try:
            self._loop.run(self._run_next_step_in_time)
        except DeadlinePassedError as error:
            kind = PromotionError if self._may_be_changed else SourceSwitchTimeoutError
            hint = "repeat the same command to continue from here" if self._may_be_changed else ""
            raise kind(f"the time is over, and the promotion was still waiting: {error}", hint=hint) from error

    def _run_next_step_in_time(self) -> str | None:
        try:
            why = self._run_next_step()
        except OverdueError as error:
            return self._give_up(str(error))
        except AdminApiError as error:
            if self._is_overdue() and not self._may_be_changed:
                self._give_up(error.explain())
            raise
        return self._give_up(why) if why and self._is_overdue() else why

    def _is_overdue(self) -> bool:
        return self._pause.is_too_long(time.monotonic()) or self._is_candidate_stuck()

    def _is_candidate_stuck(self) -> bool:
        seconds = self._stall.seconds - seconds_for_name_servers()
        return not self._is_open and seconds > _COUNT_ROWS_AFTER_SECONDS and seconds > self._options.stall_limit()

    def _give_up(self, why: str) -> str:
        """Raise the error for an overdue promotion, or return `why` if it has to go on."""
        if self._is_candidate_stuck():
            raise PromotionError(f"{self._to} has made no progress for {self._stall.seconds:.0f} s: {why}")
        if self._record is None or not self._pause.is_too_long(time.monotonic()):
            return why
        if self._may_be_changed:
            # The record decides between the call-off and a switch that is under way.
            self._pause.suspend()
            if not (self._record.id and self._relay.try_to_call_off(self._record)):
                return why
            self._may_be_changed = False
        raise SourceSwitchTimeoutError(
            f"writes have paused for {WRITE_PAUSE_SECONDS_MAX:.0f} s, and the switchover still waits: {why}",
            hint=f"repeat the command once {self._to} answers and has caught up",
        )

    def _run_next_step(self) -> str | None:
        """Take one step of the promotion. Return None when finished, "" to continue at once, or a description of what
        to wait for.
        """
        began = time.monotonic()
        predicted, self._predicted = self._predicted, None
        if self._options.by_guard and began - (self._relay_lost_at or began) > RELAY_OUTAGE_WAIT_SECONDS:
            raise _RelayOutageError(
                f"the relay cluster is unreachable, so the promotion of {self._to} waits until the relay is back"
            )
        try:
            if not self._new.acquire_named_lock(PROMOTION_LOCK_NAME):
                taken = f"another command or a guard is promoting {self._to}"
                if self._options.by_guard:
                    raise ConcurrentPromotionError(taken)
                return taken
            observed = self._observed = self._observe_relay_and_servers(predicted)
            self._observed_at, self._relay_lost_at = self._options.clock(), None
            self._note_progress(observed)
            step = steps.next_promotion_step(observed)
            if observed.verdict.code == UNLISTED_CODE and self._awaits_comparison(observed.relay, observed.old):
                return f"{observed.verdict.reason}. {observed.verdict.hint}"
            is_switchover = self._is_switchover(observed.relay, observed.old) and not observed.abandons
            if is_switchover and (why := self._columns.hold_back(observed, step.kind)):
                return why
            if not is_candidate_already_promoted(observed):
                former, channel = self._options.former_source, self._options.failover_request.channel
                self._settings.prepare(self._member, channel, observed, former.behaviour if former else None)
            if self._record is None and self._record_promotion_start(observed).is_cut_off != observed.is_cut_off:
                observed = self._observed = replace(observed, is_cut_off=not observed.is_cut_off)
                step = steps.next_promotion_step(observed)
            if step.kind is PromotionStepKind.DONE:
                self._finish_promotion(observed)
                return None
            if step.kind is not PromotionStepKind.WAIT:
                return self._perform_and_record_step(step, observed)
            if step.old is not None:
                self._stall.reset()  # Another candidate would wait for that server too.
        except AdminApiError:
            self._relay_lost_at = self._relay_lost_at or began
            # The kingbus cluster did not answer, perhaps because of a leader election. Reset the progress timer, so
            # that the outage is not mistaken for a stalled replica.
            self._progress_at = self._options.clock()
            self._stall.reset()
            raise
        except ServerError as error:
            if self._observed is None or not (isinstance(error, ServerConnectionLostError) or error.is_full):
                raise
            silent_seconds = self._options.clock() - self._observed_at
            if self._options.by_guard and silent_seconds > UNRESPONSIVE_CANDIDATE_WAIT_SECONDS:
                raise
            return str(error)
        return step.wait_reason

    def _note_progress(self, observed: PromotionObservations) -> None:
        new, links = observed.new, list_relay_or_source_channels(observed)
        self._pause.note(observed, time.monotonic())
        self._is_open = is_candidate_already_promoted(observed)
        self._stall.note_state((observed.verdict.missing, [(each.read_until, each.executed_until) for each in links]))
        is_applying = any(each.applies and (each.has_backlog or observed.verdict.missing) for each in links)
        if observed.by_guard and is_applying and self._stall.seconds > _COUNT_ROWS_AFTER_SECONDS:
            self._stall.note_changed_rows(count_changed_rows(self._new, new))
        is_working = observed.by_guard and is_applying and self._stall.seconds < STALL_SECONDS_MAX
        if is_working and observed.is_late and self._options.stall_limit() > STALL_SECONDS_MAX:
            # No other server has nearly caught up, so a new choice would gain nothing.
            self._loop.grant(FINISH_AFTER_SWITCH_SECONDS_MIN)

    def _record_promotion_start(self, observed: PromotionObservations) -> PromotionRecord:
        """Record in the cluster's Raft log that the promotion has begun, before anything is changed on a database
        server.
        """
        relay, last = observed.relay, observed.relay.promotion
        if is_candidate_already_promoted(observed) and (last is None or last.state not in OPEN):
            # The server is already in use as the source, so record no new promotion in the cluster. This run only has
            # to deal with the old source.
            self._record = PromotionRecord(state=PROMOTION_DONE, replaces=relay.old_source_address, candidate=self._to)
            return self._record
        if not self._options.by_guard:
            require_known_safety(observed)
        self._instances = self._instances or self._relay.instances(relay)
        versions = {at: row.get("version") or "" for at, row in self._instances.items()}
        if observed.old.state is not None:
            versions[observed.old.address] = observed.old.state.version
        versions.pop(self._to, None)
        if warning := newer_version_warning(versions, self._to, observed.new.version):
            self.notes.append(warning)
        semi_sync = observed.new.semi_sync
        is_lost = observed.old.state is None if observed.abandons else observed.old.reach is OldSourceReachability.LOST
        self._record = self._relay.begin_or_resume_promotion(
            relay,
            self._to,
            by_guard=self._options.by_guard,
            is_lost=is_lost and not relay.is_changed,
            abandons=observed.abandons,
            has_semi_sync=semi_sync is not None and semi_sync.is_enabled,
        )
        self._stall.reset()
        return self._record

    def _adopt_promotion_record(self, last: PromotionRecord | None) -> None:
        """Update this run's copy of the promotion record from the cluster's latest record `last`.
        Raises PromotionError if another process has called off the promotion.
        """
        if self._record is None or not self._record.id:
            return
        if last is None or last.id != self._record.id or last.state in {PROMOTION_CALLING_OFF, PROMOTION_CALLED_OFF}:
            raise PromotionError("the promotion was called off", hint="kingbus source status")
        self._record = last

    def _set_promotion_state(self, state: str) -> None:
        assert self._record is not None, "it begins before the first step"
        self._record = self._relay.record_promotion_state(self._record, state)

    def _mark_promotion_irreversible(self) -> None:
        """Record in the cluster that the promotion can no longer be called off.

        Switching the relay to the new source normally records this. This method covers the case in which the relay was
        already replicating from the promoted server when the promotion began.
        """
        if self._record is not None and self._record.state == PROMOTION_BEGUN:
            self._set_promotion_state(PROMOTION_SOURCE_SWITCHED)

    def _observe_relay(self) -> RelayState:
        """Read the relay's state. After the detach, wait a moment for its session to begin."""
        ask = partial(self._relay.state, _RELAY_STATE_SECONDS_MAX)
        while True:
            relay = wait_unless_overdue(ask, self._is_overdue, "the relay does not answer")
            if relay.status == "running" or time.monotonic() >= self._session_due_at:
                return relay
            time.sleep(_SESSION_POLL_SECONDS)

    def _observe_relay_and_servers(self, predicted: DatabaseServerFacts | None) -> PromotionObservations:
        with self._stall.excused():
            relay = self._observe_relay()
        if self._observed is None and self._options.by_guard:
            self._start_polling_old_sources(relay)
        is_paused = self._options.by_guard or (PromotionStepKind.FENCE, self._former) in self._done
        new = self._reader.read(relay.required_gtids, predicted, waits=is_paused)
        self._adopt_promotion_record(relay.promotion)
        if self._observed is None:
            # An interrupted run may have stopped threads itself. A guard leaves the candidate catching up for its next
            # attempt.
            is_resumed = relay.promotion is not None and relay.promotion.state in OPEN
            self._links_before = () if is_resumed or self._options.by_guard else new.links
            if not self._options.by_guard:
                self._origin = self._new.find_read_only_origin(new.dialect)
            self._upstreams = [link.address for link in list_channels_to_other_primaries(relay, new)]
        elif new.started != self._observed.new.started:
            # The replica being promoted has restarted and may have lost data. Abort an automatic failover, so that the
            # guard assesses the replica again.
            if self._options.by_guard:
                raise PromotionError(f"{self._to} has restarted")
            # Repeat all steps of the promotion, because the replica's restart may have reverted settings such as
            # semi-sync.
            self._done.clear()
        if relay.is_changed:
            self._record_source_change()
        self._start_polling_old_sources(relay)
        old = self._observe_old_source(self._former, new)
        verdict = self._fetch_candidate_assessment(relay, new, old)
        if self._record is None:
            self._abandons = self._is_replacing_half_promoted_source(relay, old)
        if (
            old.state is not None
            and self._was_source_lost_under_semi_sync(relay)
            and has_old_source_lost_its_data(relay, old.state)
        ):
            old = OldSourceState(reach=OldSourceReachability.GONE, address=old.address)
        # Check only at the first poll whether the old source may have run without semi-sync after a restart. Making
        # that server read-only later changes the settings on which the check relies.
        if old.state is not None and self._was_unprotected is None:
            entry = self._relay.instances(relay).get(old.address)
            started = entry["started"] if entry else 0
            self._was_unprotected = may_have_lacked_semi_sync(
                old.state, verified_start=started or None, by_guard=self._options.by_guard and entry is not None
            )
        upstreams = [self._observe_old_source(e, new) for e in self._upstreams if e != self._former]
        now = self._options.clock()
        progress = (new.executed, [(link.read_until, link.applied_until) for link in new.links])
        if progress != self._progress or not (verdict.missing or relay.is_changed):
            self._progress, self._progress_at = progress, now
        self._rate.note(time.monotonic(), applied=new.executed.count(), missing=verdict.missing)
        return PromotionObservations(
            relay=relay,
            verdict=verdict,
            old=old,
            new=new,
            upstreams=tuple(upstreams),
            accepts_data_loss=self._options.failover_request.accept_loss,
            done=frozenset(self._done),
            is_candidate_stalled=now - self._progress_at > REATTACH_AFTER_IDLE_SECONDS * 2**self._attachments,
            is_late=now >= self._late_at,
            seconds_left=self._loop.seconds_left,
            applied_transactions_per_second=self._rate.per_second,
            is_falling_behind=self._rate.is_falling_behind,
            is_cut_off=self._was_source_lost_under_semi_sync(relay),
            by_guard=self._options.by_guard,
            abandons=self._abandons,
            may_have_lacked_semi_sync=bool(self._was_unprotected),
            candidate_row_loss_reason=self._new_reporter.report_and_get_suspect_reason(
                self._new, build_server_observation(new, relay.own | relay.upstream)
            ),
            may_old_source_lack_rows=self._may_old_source_lack_rows(relay, old),
        )

    def _may_old_source_lack_rows(self, relay: RelayState, old: OldSourceState) -> bool:
        """Return whether an old source that has come back during the promotion may have lost rows in its crash."""
        if old.state is None or relay.is_changed:
            return False
        if not (self._options.by_guard or has_started_read_only(old.state)):
            return False
        server = self._olds[old.address].server
        return bool(
            self._old_reporter.report_and_get_suspect_reason(server, build_server_observation(old.state, frozenset()))
        )

    def _is_replacing_half_promoted_source(self, relay: RelayState, old: OldSourceState) -> bool:
        """Return whether an earlier promotion switched the relay to a different replica, but never made that replica
        writable. The present promotion then replaces that half-promoted server.
        """
        last = relay.promotion
        if last is None or last.state != PROMOTION_SOURCE_SWITCHED or relay.is_changed or not relay.keeps_instances:
            return False
        if self._findings is not None:
            # That promotion has begun since this guard chose its candidate, and nothing says that it is stuck.
            raise ConcurrentPromotionError(f"another command or a guard is promoting {last.candidate}")
        if old.state is None:
            return self._options.by_guard
        if old.state.is_writable and not any(channel_connects_to(e, relay.own) for e in old.state.links):
            return False
        # An automatic failover takes over without the promotion lock, because its own failed attempt may have left a
        # hanging statement that still holds the lock. A manual run must get the lock.
        return self._options.by_guard or self._olds[old.address].server.acquire_named_lock(PROMOTION_LOCK_NAME)

    def _was_source_lost_under_semi_sync(self, relay: RelayState) -> bool:
        """Return whether the old source became unreachable while semi-sync guaranteed that the relay had all its
        confirmed commits.

        The cluster answers this when the promotion is recorded. Until then, an automatic failover assumes that the
        answer is yes.
        """
        if self._record is not None:
            return self._record.is_cut_off
        last = relay.promotion
        is_own = last is not None and last.state in OPEN and last.candidate == self._to
        return self._options.by_guard or (last is not None and is_own and last.is_cut_off)

    def _is_switchover(self, relay: RelayState, old: OldSourceState) -> bool:
        is_outage = self._options.by_guard or old.state is None or self._was_source_lost_under_semi_sync(relay)
        return not (is_outage or relay.is_changed)

    def _awaits_comparison(self, relay: RelayState, old: OldSourceState) -> bool:
        """Return whether this is a switchover, and the relay has yet to compare the candidate's tables."""
        return self._is_switchover(relay, old) and not self._has_compared_columns

    def _read_differing_tables(self, tables: Collection[QualifiedTableName]) -> column_check.Reading:
        seconds = min(column_check.READ_SECONDS_MAX, self._options.timeout_seconds / 4)
        return column_check.read_differing_tables(self._options.account, self._former, self._to, seconds, tables)

    def _fetch_candidate_assessment(
        self, relay: RelayState, new: DatabaseServerFacts, old: OldSourceState
    ) -> PromotionAssessment:
        """Return the relay's verdict on whether the replica being promoted has caught up and can become the source.

        Each request makes the relay compare transactions, and the switch to the new source repeats that comparison
        anyway. So after the first request, the relay is asked only while the replica lags or there is an error. A guard
        that replaces a dead source needs no first request: it has chosen by an earlier verdict, and a late refusal
        interrupts no writes.

        A switchover also asks until the relay has compared the tables' columns.
        """
        is_planned = self._awaits_comparison(relay, old)
        is_judged = self._observed is not None or (
            self._findings is not None and old.reach is OldSourceReachability.LOST and not relay.is_changed
        )
        is_amiss = relay.status == "error" if relay.is_changed else self._was_refused
        lags = new.missing_gtids(relay.required_gtids)
        if not is_judged or is_amiss or is_planned or lags:
            ask = partial(
                self._relay.fetch_candidate_verdict,
                with_old_source=self._was_refused and not relay.is_changed,
                is_planned=is_planned,
            )
            verdict = wait_unless_overdue(ask, self._is_overdue, f"the relay is still examining {self._to}")
            self._has_compared_columns |= is_planned and verdict.verdict == "ready" and verdict.code != UNLISTED_CODE
            return verdict
        return PromotionAssessment(verdict="ready")

    def _start_polling_old_sources(self, relay: RelayState) -> None:
        if self._former and not relay.is_changed and relay.old_source_address != self._former:
            self._former = ""
            raise PromotionError(
                f"the relay has changed to {relay.old_source_address} as its source while this promotion was running",
                hint="kingbus source status",
            )
        self._former = self._former or relay.old_source_address
        for address in filter(None, (self._former, *self._upstreams)):
            if address not in self._olds:
                last = relay.promotion
                is_stuck = last is not None and (last.state, last.candidate) == (PROMOTION_SOURCE_SWITCHED, address)
                controller = HalfPromotedSource if is_stuck and self._options.by_guard else OldSourceController
                self._olds[address] = controller(
                    self._options.account.create_server_connection(
                        address,
                        login_seconds=old_source.LOGIN_TIMEOUT_SECONDS,
                        seconds=old_source.QUERY_TIMEOUT_SECONDS,
                    ),
                    uuid=relay.former_source_uuid if address == relay.old_source_address else "",
                    is_heard=partial(self._relay.can_relay_reach_server, address),
                    report=self._report,
                )
                if self._findings is not None and self._findings.silent_source == address:
                    self._olds[address].note_silence()
            # A new leader knows nothing of the disk of a source that is already replaced.
            was_hung = self._olds[address].is_hung and relay.is_changed
            self._olds[address].is_hung = was_hung or address == relay.hung_source
            self._olds[address].start_background_state_query()

    def _observe_old_source(self, address: str, new: DatabaseServerFacts) -> OldSourceState:
        if not address:
            return OldSourceState(reach=OldSourceReachability.GONE)
        with self._stall.excused():
            old = self._olds[address].fetch_server_state(candidate=new.uuid)
        before = () if self._observed is None else (self._observed.old, *self._observed.upstreams)
        if old.unreachable_reason and (address, old.reach) not in {(e.address, e.reach) for e in before}:
            self._report(f"the old source cannot be asked for its state: {old.unreachable_reason}")
        return old

    def _record_source_change(self) -> None:
        if not self._has_changed:
            self._has_changed = self._may_be_changed = True
            self._pause.suspend()
            self._loop.grant(FINISH_AFTER_SWITCH_SECONDS_MIN)

    def _perform_and_record_step(self, step: PromotionStep, observed: PromotionObservations) -> str:
        """Perform one step of the promotion, and remember that it was done. Return "" on success, or a description of
        what to wait for.
        """
        names = [link.name for link in step.links] or [step.old.address if step.old else ""]
        marks = {(step.kind, name) for name in names}
        if marks <= self._done:
            # This step has already run once. Pause before repeating it, which also checks the deadline, so that a step
            # without effect cannot loop forever.
            repeated = f"the step {step.kind.name.lower()} has to be repeated"
            if self._is_overdue():
                raise OverdueError(repeated)
            self._loop.sleep_until_next_poll(repeated)
        why = self._dispatch_step(step, observed)
        if not why:
            if step.kind is PromotionStepKind.ATTACH or not marks <= self._done:
                self._progress_at = self._options.clock()
            if all(kind is not step.kind for kind, _ in self._done):
                self._stall.reset()
            self._done |= marks
            self._predicted = predict_facts(observed, step.kind)
            self._loop.reset_backoff_after_progress()
        return why

    def _dispatch_step(self, step: PromotionStep, observed: PromotionObservations) -> str:
        new, to = observed.new, self._to
        match step.kind:
            case PromotionStepKind.FENCE | PromotionStepKind.EXPEL:
                try:
                    return self._stop_writes_on_old_source(step, observed)
                finally:
                    self._stall.reset()
            case PromotionStepKind.CHANGE:
                rotate_large_binlog(self._new, observed)
                self._options.before_switch()
                return self._switch_relay_to_candidate()
            case PromotionStepKind.INSTALL:
                install_semi_sync_plugin(self._new, new)
                self._report(f"installed the semi-sync plugin at {to}")
            case PromotionStepKind.APPLY:
                self._execute_on_candidate(
                    statements.apply_relay_log_statements(new, step.links[0]),
                    f"{to} applies its relay log, to catch up before the promotion",
                )
            case PromotionStepKind.START:
                self._execute_on_candidate(
                    statements.start_replication_statements(new, step.links[0]), f"started replication at {to}"
                )
            case PromotionStepKind.ATTACH:
                self._attach_candidate_to_relay(observed, step.links)
            case PromotionStepKind.RELEASE:
                message = f"switched semi-sync off at {to}, whose applier waited for it"
                self._execute_on_candidate(statements.disable_semi_sync_statements(new), message)
            case PromotionStepKind.CUT:
                message = f"{to} receives nothing more from the old source"
                self._execute_on_candidate(statements.stop_io_thread_statements(new.dialect, step.links), message)
            case PromotionStepKind.SEMI_SYNC:
                self._enable_candidate_semi_sync(observed)
            case PromotionStepKind.DETACH:
                self._mark_promotion_irreversible()
                self._store_tls_settings(observed)
                self._remove_candidate_channels(new, step.links)
                self._session_due_at = time.monotonic() + _SESSION_START_SECONDS_MAX
            case _:
                self._mark_promotion_irreversible()
                self.notes += self._settings.give(observed.relay.user)
                self._execute_on_candidate(statements.make_writable_statements(new), f"{to} is writable")
                self._is_open = True
                # Warn that a restart would make the new source read-only, but only in a manual promotion. A running
                # guard makes a restarted source writable by itself.
                if not (observed.by_guard or observed.relay.has_option_files):
                    self.notes += notes.read_only_after_restart_warnings(new, self._origin)
        return ""

    def _store_tls_settings(self, observed: PromotionObservations) -> None:
        """Record how the candidate connects to the relay, unless the cluster knows it."""
        tls, row = dict(candidate_tls_settings(observed)), self._instances.get(self._to)
        is_known = row is not None and row.get("tls") == tls
        if observed.relay.keeps_instances and list_channels_to_relay(observed) and not is_known:
            self._relay.store_candidate_tls_settings(tls)
            if row is not None:
                self._instances[self._to] = row | {"tls": tls}

    def _execute_on_candidate(self, each: Iterable[str] | statements.StatementsWithUndo, message: str) -> None:
        # Allow a long timeout, because STOP REPLICA waits for the transaction that is being applied.
        seconds = max(RESPONSE_TIMEOUT_SECONDS, 0 if self._options.by_guard else self._loop.seconds_left)
        seconds += seconds_for_name_servers()
        for statement in each:
            # Note the SQL that reverts this statement before running the statement, because it may take effect even if
            # the server's reply is lost.
            undo = each[statement] if isinstance(each, dict) else []
            self._undo[:0] = undo
            try:
                self._new.ask(statement, seconds=seconds)
            except ServerRefusedError:
                del self._undo[: len(undo)]
                raise
        self._report(message)

    def _stop_writes_on_old_source(self, step: PromotionStep, observed: PromotionObservations) -> str:
        old = step.old
        assert old is not None, "the step names it"
        assert old.state is not None, "it has answered"
        source = self._olds[old.address]
        if step.kind is PromotionStepKind.EXPEL:
            source.kill_blocked_writers()
            self._report(f"ended the sessions that still wrote at the old source {old.address}")
            return ""
        is_urgent = observed.by_guard or observed.is_cut_off or observed.relay.is_changed or observed.is_late
        if not (is_urgent or self._held_up_at) and change.is_monitor_busy(self._new):
            # Wait while applications still write, instead of in STOP REPLICA.
            return f"{self._to} is waiting for a node's answer, and cannot stop replicating yet"
        if not is_urgent and self._to in self._instances:
            self._store_tls_settings(observed)
        self._save_settings_before_read_only(
            source, old.state, observed, is_primary=old in observed.upstreams or not observed.upstreams
        )
        self._held_up_at = self._held_up_at or time.monotonic()
        waited = time.monotonic() - self._held_up_at + old_source.READ_ONLY_LOCK_WAIT_SECONDS
        kill_after = self._options.kill_after_seconds
        # If the relay has already left the old source or cannot reach it, writes there are lost anyway. Sessions that
        # block SET read_only may then be killed at once.
        is_lost = old is observed.old and (observed.relay.is_changed or observed.is_cut_off)
        kills = is_lost or observed.accepts_data_loss or (kill_after is not None and waited >= kill_after)
        if why := source.try_make_read_only(old.state, kills=kills):
            return why if kills or kill_after is not None else f"{why} (--kill-after 1s ends them)"
        if old.state.is_writable:
            self._pause.begin(time.monotonic())
        self._report(f"{old.address} is read-only")
        return ""

    def _save_settings_before_read_only(
        self,
        source: OldSourceController,
        state: DatabaseServerFacts,
        observed: PromotionObservations,
        *,
        is_primary: bool,
    ) -> None:
        """Before a promotion makes an old source read-only, store that server's settings in the cluster, so that a
        call-off can restore them. Also store its enabled scheduled events, which must move to the new source.
        """
        assert self._record is not None, "it begins before the first step"
        is_first = all(before.address != state.address for before in self._record.fenced)
        has_events = is_primary and not observed.abandons
        schedule = events.read_scheduled_events(source.server, state) if has_events and is_first else None
        # A source that is still read-only after a restart may have its event scheduler off only because of my.cnf. In
        # that case, rely on what a guard saw before the restart.
        saved = self._record.event_scheduler_state
        if schedule and saved and saved.is_scheduler_on and has_started_read_only(state):
            schedule = replace(schedule, is_scheduler_on=True)
        if schedule is not None and schedule.events and not (observed.relay.is_changed or observed.is_cut_off):
            for server in (observed.new, state) if state.dialect.is_mariadb else (observed.new,):
                rights.check(server, rights.MOVE_EVENTS_PRIVILEGES)
        # Report the source's current read-only setting to the relay every time before making the source read-only. A
        # restart may have cleared a read-only setting that an operator made.
        if state.address == observed.relay.source:
            self._relay.allow_guard_to_undo_fence(observed.relay, state)
        if is_first:
            self._record = self._relay.store_settings_before_fence(
                self._record, SettingsBeforeFence.from_server_facts(state), schedule
            )

    def _attach_candidate_to_relay(self, observed: PromotionObservations, links: Sequence[ReplicaStatus]) -> None:
        new, turn = observed.new, self._attachments
        if self._options.attach_hook is not None and not turn:
            self._attachments += 1
            self._options.attach_hook()
            return
        nodes = self._options.relay_addresses or self._relay.list_binlog_server_addresses()
        if not nodes:
            raise PromotionError(
                f"{self._to} lacks transactions of the relay, and no member listens for replicas",
                hint="run kingbus server start on one of the cluster's members",
            )
        name = statements.temporary_channel_name(new)
        by_hand = f"attach it with `{format_instance_add_command(self._to)}`, and repeat the command"
        if any(link.name == name and link not in links for link in new.links):
            raise PromotionError(
                f"{self._to} lacks transactions of the relay and cannot fetch them, because its "
                "only channel leads elsewhere, to another source",
                hint=by_hand,
            )
        if not (nodes := [node for node in nodes if statements.can_add_channel_to_node(new, node)]):
            why = "".join(f": {link.receive_error}" for link in links if link.receive_error)
            raise PromotionError(
                f"{self._to} lacks transactions, and its replication channel to the relay receives none of them{why}",
                hint=by_hand,
            )
        user, password = self._relay.create_user(relay_users.PROMOTION_USER_PREFIX, new.server_id, otherwise=by_hand)
        node, self._created = nodes[turn % len(nodes)], user
        self._attachments += 1
        entry = self._relay.instances(observed.relay).get(self._to)
        tls = (
            candidate_tls_settings(observed) or (entry and entry.get("tls")) or self._relay.is_tls_offered(new.dialect)
        )
        # The candidate probably has the same name servers as this machine. If they fail, give it the node's IP address,
        # unless it needs the name to verify the node's certificate.
        if isinstance(tls, bool) or tls.get("SSL_VERIFY_SERVER_CERT", "0") == "0":
            direct = Address(host=resolver.name_or_address(node.host), port=node.port)
            node = direct if statements.can_add_channel_to_node(new, direct) else node
        change.wait_for_idle_monitor(self._new, self._excuse_busy_monitor)
        self._execute_on_candidate(
            statements.attach_to_relay_statements(
                new, links, self._relay.sources, node, user=user, password=password, tls=tls
            ),
            f"attached {self._to} to the relay at {node}, as the temporary replication user {user}",
        )

    def _excuse_busy_monitor(self) -> None:
        """Keep a candidate whose monitor asks a silent node, because the others ask that node too."""
        self._stall.reset()
        if self._is_overdue():
            raise OverdueError(f"{self._to} is waiting for a node's answer")

    def _enable_candidate_semi_sync(self, observed: PromotionObservations) -> None:
        new, required = observed.new, semi_sync_settings_for_candidate(observed)
        assert new.semi_sync is not None, "the plugin is installed"
        assert required is not None, "the step is due"
        settings = statements.choose_new_source_semi_sync_settings(
            required, new.semi_sync, is_pulled_from=observed.relay.is_changed
        )
        now = {**new.semi_sync.settings, **settings}
        self._execute_on_candidate(
            statements.enable_semi_sync_statements(new, settings),
            f"semi-sync is on at {self._to}: {now.get('wait_point')}, timeout {now['timeout']} ms",
        )
        if not required:
            self.notes.append(f"the old source's semi-sync settings are unknown, so {self._to} keeps its own")
        self.notes += [
            f"{new.semi_sync.variable_name_for(name)} is {value} at {self._to} and was {required[name]} at the old "
            "source: raise it once more semi-sync replicas are attached"
            for name, value in settings.items()
            if value != required[name]
        ]
        if not (new.dialect.supports_set_persist or observed.relay.has_option_files):
            lasting = settings | {"enabled": "ON"}
            lines = ", ".join(f"{new.semi_sync.variable_name_for(key)} = {lasting[key]}" for key in lasting)
            self.notes.append(f"put the semi-sync settings into the configuration of {self._to}: {lines}")

    def _switch_relay_to_candidate(self) -> str:
        assert self._record is not None, "it begins before the first step"
        was_unsure, self._may_be_changed = self._may_be_changed, True
        try:
            request = replace(self._options.failover_request, promotion_id=self._record.id)
            switch = partial(request.switch_relay_to_candidate, self._member.api, is_repeatable=True)
            wait_unless_overdue(switch, self._is_overdue, f"the relay has not switched to {self._to} yet")
        except AdminApiError as error:
            if not error.status or error.status > SOURCE_REFUSED_HTTP_STATUS:
                raise
            self._may_be_changed = was_unsure
            if error.status != SOURCE_REFUSED_HTTP_STATUS:
                raise
            self._was_refused = True
            # The relay refused to switch to the new source. Keep waiting instead of failing, because the next poll
            # shows whether the cause was temporary.
            return error.explain()
        self._record_source_change()
        self._report(f"the relay's source is {self._to}")
        return ""

    def _remove_candidate_channels(self, new: DatabaseServerFacts, links: Sequence[ReplicaStatus]) -> None:
        names = [link.name for link in links]
        change.wait_for_idle_monitor(self._new, self._excuse_busy_monitor)
        self._execute_on_candidate(attachment.remove_channels_statements(new.dialect, names), f"detached {self._to}")
        if new.dialect.supports_connection_failover:
            for name in names:
                self._new.execute_ignoring_errors(statements.remove_source_list_statement(name, self._relay.group_name))

    def _finish_promotion(self, observed: PromotionObservations) -> None:
        assert self._record is not None, "it begins before the first step"
        self.notes += self._settings.give(observed.relay.user)  # The candidate may never have been read-only.
        schedule = self._record.event_scheduler_state
        failures = []
        if schedule is not None and schedule.events:
            failures = start_at_new_source(self._new, observed.new, schedule, self._report)
            self.notes += failures
        is_new = self._record.state != PROMOTION_DONE
        self._mark_promotion_irreversible()
        self._set_promotion_state(PROMOTION_DONE)
        channel = self._options.failover_request.channel
        if observed.relay.keeps_instances and observed.new.is_writable:
            record_source_start_time(self._member, channel, observed.new)
        if schedule is None and is_new:
            self.notes += warn_of_unmoved_events(self._new, observed.new)
        self.notes += stop_at_old_sources(self._olds, self._record, observed)
        if user := self._relay.drop_replication_user(relay_users.PROMOTION_USER_PREFIX, observed.new.server_id):
            self._report(f"dropped the relay's user {user}")
        self.notes += grant_reserved_connection(self._member, channel, self._new, self._report)
        self.notes += notes.build_final_operator_notes(observed, self._options.account)
        if is_new:
            self._review_new_source(observed, checks_events=schedule is None or bool(failures))

    def _review_new_source(self, observed: PromotionObservations, *, checks_events: bool) -> None:
        """Have the status keep what is left undone. A guard compares later, so that its hook need not wait."""
        assert self._record is not None, "it begins before the first step"
        options, schedule = self._options, self._record.event_scheduler_state
        try:
            idle = list_events_meant_to_run(self._new, observed.new, schedule) if checks_events else []
            if options.by_guard and not (idle or self._settings.lent):
                return
            review = SourceReview(
                member=self._member,
                channel=options.failover_request.channel,
                account=options.account,
                former=None if options.by_guard else options.former_source,
                lent=self._settings.lent,
                idle_events=idle,
                reachable=[observed.old.address] if observed.old.state is not None else [],
            ).run(self._to)
        except KingbusError as error:
            again = options.account.command("review")
            self.notes.append(f"{self._to} was not compared with the old source: {error}. To do that: `{again}`")
        else:
            # The events have their note already.
            others = [each for each in review.leftovers if each["kind"] != EVENTS]
            self.notes += [] if options.by_guard else replace(review, leftovers=others).list_notes()

    def _call_off_after_failure(self) -> list[str]:
        record, observed = self._record, self._observed
        if record is None or observed is None or record.state == PROMOTION_DONE:
            return []
        # Close all MySQL connections, because Ctrl-C may have left a connection in the middle of a statement.
        self._close_server_connections()
        run = FailedRun(
            candidate=observed.new,
            may_be_changed=self._may_be_changed,
            has_changed=self._has_changed,
            has_upstreams=bool(self._upstreams),
            links_before=self._links_before,
            undo=self._undo,
            temporary_user=self._created,
        )
        call_off = CallOff(self._relay, self._options.account, self._report, record, observed.relay, observed.by_guard)
        return call_off.run_after_failure(run)
