"""Replicates from the source while this node is the Raft leader, like MySQL's replication I/O thread, and reconnects
after errors.

One connection is a session (see `sessions`). A session also ends when this node loses leadership, when the
configuration or the selected source changes, and when an operator stops replication. The pause before the next session
depends on the cause.

After temporary trouble (network, shutdown, checksum) or a server that is not ready, the pause grows from 1 s to 10 s.
An unreachable semi-sync source is tried every second, because its commits wait. So is an address that leads to a former
source or to a reader without a log, because that passes by itself.

After an error that needs an operator (a rejected server, error 1236, lost events, a transaction without a GTID), the
status is `error`. The retry comes after 30 s, since the cause may disappear, or at once if an operator starts
replication. For fatal stream errors the pause doubles up to 10 min, because each retry adds a Raft log entry. If the
source's transactions have diverged from the relay's, that is recorded in the Raft log, and the server is not used until
an operator decides. A pause for a server with other transactions ends when the address leads to the source again.

There is no pause when switching to another Group Replication member, or after the semi-sync plugin was installed at the
source.

When the disk quota (`reserve-data-size`) is full, reading first pauses for some seconds, because a purge usually frees
space. Then the status is `error`, with a check every second. A pause for a reader of the log
(`relay.retention.backpressure`) is no error, however long it lasts.

`suspend_replication` is not recorded in the Raft log, so a new leader replicates as configured.
"""

import contextlib
import math
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

import trio

from kingbus.base import log, metrics
from kingbus.base.backoff import ExponentialBackoff
from kingbus.base.delay import own_delay
from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import SourceConfig
from kingbus.base.problems import DISK_RESERVE_FULL_TEXT, Problem, ProblemCode, get_problem_kind
from kingbus.base.tasks import BroadcastNotification, next_aligned_wakeup_time, race
from kingbus.base.texts import add_channel_option_to_commands
from kingbus.mysql.binlog.errors import DuplicateReplicaIdError, SourceStreamError, UpstreamGapError
from kingbus.mysql.servers.connection import SOURCE_HEARTBEAT_PERIOD_SECONDS
from kingbus.mysql.servers.errors import ReplicationImpossibleError, SourceRefusedError, SourceUnreachableError
from kingbus.mysql.servers.server_info import SourceInfo
from kingbus.relay.source.choice.candidates import SourceCandidateChecker
from kingbus.relay.source.choice.codes import SourceDecisionCode
from kingbus.relay.source.choice.history import SourceHistoryDivergedError, divergence_to_problem
from kingbus.relay.source.choice.inquiry import ServerExamination, SourceExaminer
from kingbus.relay.source.choice.logins import SourceLoginParameters
from kingbus.relay.source.damage import SourceDamagedError
from kingbus.relay.source.disk.watch import SourceDiskWatch
from kingbus.relay.source.host import (
    ReceiverHost,
)
from kingbus.relay.source.modes import FirstModeChooser
from kingbus.relay.source.monitor.address import needs_close_polls
from kingbus.relay.source.monitor.commits import AsyncCommitTracker
from kingbus.relay.source.monitor.group_role import SwitchGroupMemberError
from kingbus.relay.source.monitor.monitor import ReplicationConnectionState, SourceMonitor, build_divergence_problem
from kingbus.relay.source.monitor.retention import find_short_retention_problem
from kingbus.relay.source.polling import SemiSyncPluginAddedError, record_commit_loss_risk_after_error
from kingbus.relay.source.session_state import SessionState
from kingbus.relay.source.sessions import DumpRetryPlan, ReplicationSessionRunner, ServerNotUsableError
from kingbus.relay.source.spare import PING_TIMEOUT_SECONDS, SpareSourceConnectionPool, yield_to_promotion
from kingbus.relay.source.start_check import StartCheck
from kingbus.relay.source.status import (
    ReceiverStatus,
    ReceiverStatusInputs,
    ReplicationAttemptResult,
    ReplicationSessionSnapshot,
    compute_relay_lag_seconds,
    derive_receiver_status,
    last_idle_heartbeat_time,
)
from kingbus.relay.source.stream.pump import ReservedDiskSpaceFullError
from kingbus.relay.state.hosting import judge_source_hosting

_log = log.get_logger("receiver")

# This is how often the replication task checks for configuration changes that do not wake it through an event.
POLL_SECONDS: Final = 0.5
_MAY_CATCH_UP_CODES: Final = frozenset(
    {SourceDecisionCode.LAGGING, SourceDecisionCode.STRAY, SourceDecisionCode.NO_PLACE}
)


class BinlogReceiver:
    """Replicates one channel's binary log from the source into the Raft log while this node is the leader, like MySQL's
    replication I/O thread. Start `run` as a background task; it ends only when cancelled.
    """

    def __init__(self, host: ReceiverHost) -> None:
        self.settings_lock = trio.Lock()
        """Held by whoever changes the source's settings."""
        self._host, self._relay, self._timings = host, host.relay, host.timings
        self._named = {"channel": host.channel_name} if host.channel_name else {}
        self._metrics = metrics.ReceiverMetrics(host.channel_name)
        self.inquiry = inquiry = SourceExaminer(host)
        self.records = inquiry.records
        self.spare = SpareSourceConnectionPool(inquiry, self._metrics)
        self.candidates = SourceCandidateChecker(relay=host.relay, inquiry=inquiry, records=self.records)
        self.start_check = StartCheck(inquiry)
        self._monitor = SourceMonitor(
            inquiry=inquiry,
            link=self.get_session_state,
            changed=lambda: self._pulling.cancel(),  # noqa: PLW0108 - the scope is replaced
        )
        self._disk = SourceDiskWatch(self._monitor)
        self._current = SessionState(inquiry=inquiry, named=self._named)
        self._sessions = ReplicationSessionRunner(
            current=self._current,
            monitor=self._monitor,
            spare=self.spare,
            first_mode=FirstModeChooser(inquiry=inquiry, lock=self.settings_lock),
            going_on=self._mark_replication_running,
            counts=self._metrics,
        )
        host.gate.facts = self._current.pull_facts
        self._outcome = ReplicationAttemptResult()
        self._failures = 0
        """The number of consecutive connection attempts that did not lead to a replication session."""
        self._unanswered = 0
        """How many of the most recent connection attempts in a row got no answer."""
        self._has_run = False
        """Whether binlog events have arrived since the current connection attempt began."""
        self._heard_at = -math.inf
        self._pulling = trio.CancelScope()
        self._pausing = trio.CancelScope()
        self._holds = 0
        self._resumed_at = -math.inf
        self._status_changed = BroadcastNotification()
        self._expected: SourceConfig | None = None
        self._halted = trio.Event()
        """An event that is set while the receiver does not replicate from any source."""
        self._halted.set()
        self._looking = trio.CancelScope()
        self._set_status("stopped")

    # The following methods report the state of replication from the source, such as its status and lag.

    def status(self) -> ReceiverStatus:
        """Return the current status of replication from the source. The status is `stopped` on a node that is not the
        Raft leader.
        """
        config = self._relay.state.source_config
        session = self._current.get_session_snapshot()
        slowed = (*self._host.gate.problems(self._current.address), *self._iter_limit_problems(session))
        around = ReceiverStatusInputs(
            now=self._host.clock(),
            source_silence_seconds_max=self._timings.source_silence_seconds,
            channel=self._host.channel_name,
            choice=self.records.choice(config) if config is not None and config.addresses else None,
            is_semi_sync_configured=config is not None and config.semi_sync,
            is_limit_used_up=bool(self.inquiry.budget_at(session.address).used_up),
            problems=(*self._disk.problems(), *self._monitor.problems(), *self._iter_address_problems(), *slowed),
            server_rejection_reasons=tuple(self._monitor.list_server_rejection_reasons()),
        )
        return derive_receiver_status(self._outcome, session, around)

    def _iter_limit_problems(self, session: ReplicationSessionSnapshot) -> Iterator[Problem]:
        """Yield the source's limits that are too tight for the relay: those of its account, and its retention."""
        state, address = self._relay.state, session.address
        if state.source_config is None or self._outcome.status == "stopped":
            return
        if low := self.inquiry.budget_at(address).find_problem(
            address,
            state.source_config.user,
            is_watched_closely=needs_close_polls(state),
            is_pulling=self._outcome.is_running,
        ):
            yield low
        if session.is_retention_measured and state.source is not None:
            name, is_managed = state.visible.file_name, judge_source_hosting(state).is_managed
            if short := find_short_retention_problem(
                state.source, file_name=name, is_relay=session.is_relay, is_managed=is_managed
            ):
                yield short

    def _iter_address_problems(self) -> Iterator[Problem]:
        """Yield what keeps a new connection from reaching the source, unless the receiver's error says so."""
        if self.start_check.problem is not None and not self._outcome.error:
            yield self.start_check.problem
        seen = self.last_poll(self._current.address) if self._outcome.is_running else None
        if seen is not None and (decision := seen.source_decision).problem == ProblemCode.WRONG_SERVER:
            yield Problem(
                code=decision.problem, subject=seen.report.address, text=decision.text, advice=decision.advice
            )

    @property
    def source_time(self) -> float | None:
        """The source's present Unix time, or None while the receiver does not pull."""
        if not self._outcome.is_running:
            return None
        return self._current.get_session_snapshot().clock_offset + trio.current_time()

    def last_poll(self, address: str) -> ServerExamination | None:
        """Return the result of the latest poll of a known database server other than the current source, or None if
        there is no result.
        """
        return self._monitor.get_address_monitor(address).other

    def get_session_state(self) -> ReplicationConnectionState:
        """Return the state of the replication connection to the source, such as how long it has been silent and how
        many connection attempts have failed.
        """
        # Take no snapshot of the session, because the leader asks at every Raft tick.
        session, is_running = self._current, self._outcome.is_running
        quiet = session.seconds_since_idle_heartbeat if is_running else None
        # Do not count silence while a source that has answered is still searching its binlog files for the start
        # position.
        is_searching = not self._has_run and (session.pump is not None or self.inquiry.comparing > 0)
        return ReplicationConnectionState(
            is_running=is_running,
            has_recent_idle_heartbeat=quiet is not None and quiet < 2 * SOURCE_HEARTBEAT_PERIOD_SECONDS,
            source_silence_seconds=0.0 if is_searching else session.source_silence_seconds,
            failures=self._failures,
            unanswered_attempts=self._unanswered,
            read_only=session.is_source_read_only,
            is_server_rejected=self._outcome.decision_code
            not in {None, SourceDecisionCode.UNREACHABLE, SourceDecisionCode.SOURCE},
            has_fatal_error=self._outcome.status == "error" and not self._unanswered,
            is_login_or_privilege_refused=self._outcome.status == "error"
            and get_problem_kind(self._outcome.problem_code).may_mean_refused_login,
            hung_source=self._disk.hung_source,
        )

    async def wait_for_change(self) -> None:
        """Wait until the receiver's status changes, or this leader stores a source record."""
        await race(
            self._status_changed.next_notification_event().wait, self.records.stored.next_notification_event().wait
        )

    @property
    def is_suspended(self) -> bool:
        return self._holds > 0

    @property
    def start_progress_at(self) -> float:
        """When, by trio's clock, a failover resumed replication or a new session got an answer."""
        return max(self._resumed_at, self.inquiry.answered_at)

    def seconds_source_ran_unseen(self) -> float:
        """Return for how many seconds the source may have been running, and committing, since the relay last heard from
        it. Time during which the source's port refused connections does not count.
        """
        now, files = trio.current_time(), self._relay.state.files
        received_at = now - (self._host.clock() - (files[-1].last_received if files else 0))
        heard_at, down_since = max(self._heard_at, received_at), self.inquiry.down_since
        if self._outcome.is_running:
            return now - self.source_heard_at
        return (down_since if down_since is not None and down_since > heard_at else now) - heard_at

    @property
    def source_heard_at(self) -> float:
        """When the running dump last had data. Unlike the silence, this does not excuse the node's own delay."""
        return self._current.source_heard_at

    @property
    def source_max_binlog_size(self) -> int:
        """The last known max_binlog_size of the source in bytes; 0 if unknown."""
        return self.inquiry.binlog_size

    @property
    def last_idle_heartbeat_time(self) -> float | None:
        """The time at which the source last signalled that it had nothing more to send, or None if unknown."""
        return last_idle_heartbeat_time(self._outcome, self._current.get_session_snapshot(), self._host.clock())

    @property
    def skipped_binlog_range(self) -> tuple[str, int, int] | None:
        """The binlog range (file, start position, end position) that the source skipped after the last event it sent,
        because the relay already has those GTIDs. None if nothing was skipped.
        """
        return None if self._current.pump is None else self._current.pump.stream.trailing_skipped_range

    def seconds_behind(self) -> int | None:
        """Return the relay's replication lag behind the source in seconds, or None if replication is not running."""
        session = self._current.get_session_snapshot()
        return compute_relay_lag_seconds(session, self._host.clock()) if self._outcome.is_running else None

    def _is_current_source(self, server_uuid: str) -> bool:
        config = self._relay.state.source_config
        return config is None or self.records.choice(config).server_uuid in {"", server_uuid}

    def _set_status(self, status: str, error: str = "", stop: Problem | None = None) -> None:
        source = self._relay.state.source
        if status in {"connecting", "stopped"} and source is not None:
            # If the source is recorded to have lost or replaced transactions, keep showing that error even while the
            # source is unreachable, because the operator needs to know which transactions are affected.
            differs = self.records.differing().get(source.source_uuid)
            if differs is not None and self._is_current_source(source.source_uuid):
                status = "error" if status == "connecting" else status
                is_managed = judge_source_hosting(self._relay.state).is_managed
                error = SourceHistoryDivergedError(differs, is_managed=is_managed).explain()
                stop = divergence_to_problem(differs, is_managed=is_managed)
        error = add_channel_option_to_commands(error, self._host.channel_name)
        if (status, error) != (self._outcome.status, self._outcome.error):
            self._status_changed.notify_all_waiters()
            if error:
                _log.warning(status, reason=error, source=self._current.address, **self._named)
            # Log the status change only if a source address is known, so that the line can name the source. The first
            # connection attempt logs its own "connecting" line.
            elif self._current.address:
                _log.info(status, source=self._current.address, **self._named)
        self._outcome = replace(self._outcome, status=status, error=error, divergence_problem=stop)
        for state in metrics.RECEIVER_STATES:
            self._metrics.status(state).set(state == status)

    def _record_decision_code(self, code: SourceDecisionCode | None) -> None:
        self._outcome = replace(self._outcome, decision_code=code)

    # The following methods let a failover or a password change coordinate with the running replication.

    @contextlib.contextmanager
    def suspend_replication(self) -> Iterator[None]:
        """Suspend replication from the source while this context is active. Replication does not stop at once; await
        `wait_until_suspended` for that.
        """
        self._holds += 1
        self._looking.cancel()
        try:
            yield
        finally:
            self._holds -= 1
            self._resumed_at = trio.current_time()
            self._looking.cancel()

    def note_made_writable(self, address: str) -> None:
        """Record that a promotion has just turned `read_only` off on the source at `address`, so that the status
        reflects this before the next poll.
        """
        self._monitor.get_address_monitor(address).note_made_writable()

    def reconnect_if_source_was_down(self) -> None:
        """If replication is waiting to retry an unreachable source, cut the wait short. Call this when the source
        answers again, because its commits may be waiting for the relay's semi-sync acknowledgement.
        """
        if self._unanswered:
            self._pausing.cancel()

    async def wait_until_suspended(self) -> None:
        """After `suspend_replication`, wait until no more binlog events from the source are being proposed to the Raft
        log. Events proposed earlier may still be applied later.
        """
        await self._halted.wait()

    def expect_password_change(self, config: SourceConfig) -> None:
        """Announce that `config`, which changes only the source's password, is about to be stored.
        Storing it then does not interrupt the running replication; the next connection uses the new password.
        """
        if self._outcome.is_running:
            self._expected = config

    # The following methods form the main loop, which replicates from the source and reconnects after errors.

    async def run(self) -> None:
        """Replicate from the source whenever this node is the Raft leader and replication is started. Runs until
        cancelled.
        """
        async with trio.open_nursery() as self._sessions.handoff.nursery:
            while True:
                term = await self._host.node.leadership.wait_ready()
                self._current.lapses = AsyncCommitTracker()
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._run_while_leader)
                    nursery.start_soon(self._disk.run)
                    nursery.start_soon(self.inquiry.places.run)
                    await self._host.node.leadership.wait_lost(term)
                    nursery.cancel_scope.cancel()
                self._set_status("stopped")

    async def wait_for_semi_sync_handoff(self) -> None:
        """After this node has lost Raft leadership, wait until its old semi-sync connection to the source is closed.
        That connection is kept open briefly while the new leader connects.
        """
        await self._sessions.handoff.wait_until_closed()

    async def _run_while_leader(self) -> None:
        while True:
            config = self._relay.state.source_config
            if config is None or not config.started or self._holds:
                self._set_status("stopped")
                async with trio.open_nursery() as nursery:
                    if config is not None and self._may_check_start(config):
                        nursery.start_soon(self.start_check.run, config)
                    await self._wait_for_config_or_suspend_change(config)
                    nursery.cancel_scope.cancel()
                continue
            self._halted = trio.Event()
            try:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._replicate_from_chosen_sources, config)
                    nursery.start_soon(self._poll_servers, config)
                    nursery.start_soon(self._watch_for_missing_heartbeats)
                    await self._wait_for_config_or_suspend_change(config)
                    nursery.cancel_scope.cancel()
            finally:
                self._record_decision_code(None)
                self._halted.set()

    def _may_check_start(self, config: SourceConfig) -> bool:
        """Return whether the status may log in at the source, from which the stopped receiver has pulled before."""
        source = self._relay.state.source
        has_pulled = source is not None and bool(source.member_id and config.addresses)
        return has_pulled and not (self._holds or config.semi_sync or config.trial)

    async def _poll_servers(self, config: SourceConfig) -> None:
        await yield_to_promotion(self._relay)
        await self._monitor.run(config)

    async def _wait_for_config_or_suspend_change(self, config: SourceConfig | None) -> None:
        """Wait until a source configuration is stored, even an equal one, or until replication is suspended or resumed
        by `suspend_replication`.
        """
        is_held = self._holds > 0
        while (self._holds > 0) == is_held:
            present = self._relay.state.source_config
            if present is not config:
                if present is None or present != self._expected:
                    return
                config, self._expected = present, None
            changed = self._host.changed()
            with trio.move_on_at(next_aligned_wakeup_time(POLL_SECONDS)) as self._looking:
                await changed.wait()

    async def _watch_for_missing_heartbeats(self) -> None:
        """Set the replication status to `connecting` when the source stops sending heartbeats, so that the relay does
        not appear up to date. Reconnect if only the binlog connection is dead.
        """
        while True:
            left = self._timings.source_silence_seconds - self._current.source_silence_seconds
            await trio.sleep(max(left, POLL_SECONDS / 5))
            if self._outcome.is_running:
                self._heard_at = self.source_heard_at
            if self._outcome.is_running and self._is_source_silent:
                self._record_decision_code(SourceDecisionCode.UNREACHABLE)
                self._set_status("connecting")
                self._monitor.trigger_immediate_polls()
            # Ask for as long as the dump is silent, because the fault that silenced the dump may also have cost the
            # spare connections, which need a moment to be replaced.
            if self._is_dump_silent:
                await self._reconnect_if_source_answers()

    @property
    def _is_source_silent(self) -> bool:
        return self._current.source_silence_seconds >= self._timings.source_silence_seconds

    @property
    def _is_dump_silent(self) -> bool:
        """Whether the binlog dump has stopped sending heartbeats. A dump that has not reached the end of the binary log
        does not count, because the source may still be reading its files.
        """
        return self._current.has_reached_binlog_end and self._is_source_silent

    async def _reconnect_if_source_answers(self) -> None:
        """Reconnect if the binlog dump has gone silent although the source answers on another connection. That happens
        when a firewall has silently dropped the dump's TCP connection.
        """
        with own_delay.move_on_after(PING_TIMEOUT_SECONDS):
            is_answered = await self.spare.is_read_only() is not None
            if is_answered and self._is_dump_silent:
                _log.warning(
                    "connecting again",
                    reason="the binlog dump is silent, but the source answers on another connection",
                    **self._named,
                )
                self._pulling.cancel()

    async def _replicate_from_chosen_sources(self, config: SourceConfig) -> None:
        """Replicate from the selected source server, and start over whenever the polling of the servers selects a
        different source.
        """
        self._current.following.reset_retry_state()
        while True:
            with trio.CancelScope() as self._pulling:
                await self._run_sessions_with_retries(config)
            self._monitor.discard_all_poll_results()

    async def _run_sessions_with_retries(self, config: SourceConfig) -> None:
        """Connect to the source and replicate in an endless loop. After each failure, set the status and wait for a
        delay that depends on the kind of error.
        """
        timings = self._timings
        backoff = ExponentialBackoff(timings.retry_delay_min_seconds, timings.retry_delay_max_seconds)
        fatal_backoff = ExponentialBackoff(timings.error_retry_delay_seconds, timings.fatal_retry_delay_max_seconds)
        self._sessions.retry = DumpRetryPlan()
        self._failures = self._unanswered = 0
        self._record_decision_code(None)
        self._set_status("connecting")
        while True:
            started, proposed = trio.current_time(), self._sessions.proposed
            error = await self._replicate_until_error(config)
            if self._sessions.proposed > proposed or (
                self._has_run and trio.current_time() - started > timings.stable_session_seconds
            ):
                backoff.reset()
                fatal_backoff.reset()
            if isinstance(error, SwitchGroupMemberError | SemiSyncPluginAddedError):
                _log.info("connecting again", reason=str(error), **self._named)
                self._monitor.discard_all_poll_results()
                continue
            if isinstance(error, ReservedDiskSpaceFullError):
                self._outcome = replace(self._outcome, problem_code=ProblemCode.RESERVE_FULL)
                self._set_status("error", DISK_RESERVE_FULL_TEXT)
                await self._record_loss_risk_after_error()
                await trio.sleep(timings.disk_full_retry_seconds)
                continue
            if (
                isinstance(error, SourceStreamError)
                and not error.fatal
                and await self._adapt_dump_request_to_error(error)
            ):
                continue
            decision = error.decision if isinstance(error, ServerNotUsableError) else None
            self._record_failed_attempt(error)
            if decision is not None and decision.code == SourceDecisionCode.OTHER_SERVER:
                # The search for the relay's place goes on, and the next attempt waits for it again.
                self._set_status("connecting", decision.text)
                continue
            if decision is not None and decision.problem == ProblemCode.WRONG_SERVER:
                self._set_status("connecting", error.explain())
                await trio.sleep(timings.retry_delay_min_seconds * self._host.random.uniform(0.75, 1.25))
                continue
            if isinstance(error, SourceStreamError) and error.fatal:
                self._set_status("error", error.explain(), self._find_divergence_problem(config, error))
                await self._record_loss_risk_after_error()
                await trio.sleep(fatal_backoff.next_delay())
                continue
            # Keep retrying a server that lacks transactions, because it may still get them without an operator.
            is_behind = decision is not None and decision.code in _MAY_CATCH_UP_CODES
            stops = isinstance(error, SourceRefusedError | ReplicationImpossibleError) or (
                decision is not None and decision.action == "stop"
            )
            needs_operator = stops or is_behind or any(self._monitor.problems())
            status = "error" if needs_operator else "connecting"
            self._set_status(status, error.explain(), self._find_divergence_problem(config, error))
            if stops and not is_behind:
                await self._record_loss_risk_after_error()
                await self._pause_after(error, config, timings.error_retry_delay_seconds)
                continue
            if config.semi_sync and self._unanswered:
                # Retry quickly, because commits wait for the relay from the moment that a semi-sync source is back.
                backoff.reset()
            # Randomize the delay, so that clusters that lost the same source do not all reconnect at once.
            with trio.CancelScope() as self._pausing:
                await self._pause_after(error, config, backoff.next_delay() * self._host.random.uniform(0.75, 1.25))

    async def _pause_after(self, error: KingbusError, config: SourceConfig, seconds: float) -> None:
        """Wait, but only until the source is back if another server was refused for its transactions.

        The advice for that server gives transactions up, so it must not outlast a wrong DNS record.
        """
        choice = self.records.choice(config)
        info = error.info if isinstance(error, ServerNotUsableError) and error.decision.is_divergence else None
        login = SourceLoginParameters(config=config, address=choice.address)
        with trio.move_on_after(seconds):
            while info is not None and choice.server_uuid not in {"", info.server_uuid.lower()}:
                await trio.sleep(self._timings.retry_delay_min_seconds)
                try:
                    if (await self.inquiry.info(login)).server_uuid.lower() == choice.server_uuid:
                        return
                except SourceUnreachableError:
                    continue
                except KingbusError:
                    # More refused logins might lock the account.
                    break
            await trio.sleep_forever()

    async def _record_loss_risk_after_error(self) -> None:
        # Ignore a failure to record in the Raft log that the source's commits are unprotected, because the next failed
        # connection attempt records it again.
        with contextlib.suppress(KingbusError):
            await record_commit_loss_risk_after_error(self.records)

    async def _replicate_until_error(self, config: SourceConfig) -> KingbusError:
        """Connect to the source and replicate until an error occurs, and return that error instead of raising it."""
        self._has_run = False
        self._host.gate.review()
        if self._host.is_full() and not self._host.gate.is_purge_postponed:
            return ReservedDiskSpaceFullError(DISK_RESERVE_FULL_TEXT)
        # If the status is still `running` from the previous connection to the source, change it to `connecting`.
        if self._outcome.is_running:
            self._set_status("connecting")
        try:
            await self._sessions.run(config)
        except KingbusError as error:
            differs = error.differs if isinstance(error, SourceHistoryDivergedError) else None
            if isinstance(error, ServerNotUsableError):
                differs = error.decision.differs
            if differs is not None:
                # Ignore a failure to record in the Raft log that the source's transactions have diverged, because the
                # next leader detects that again.
                with contextlib.suppress(KingbusError):
                    await self.records.record_divergence(differs)
            return error
        raise AssertionError("a replication session always ends with an error, but this one returned normally")

    def _find_divergence_problem(self, config: SourceConfig, error: KingbusError) -> Problem | None:
        """If `error` means that the source's transactions have diverged from the relay's, return the problem to show in
        `kingbus status`, and otherwise None. Transactions that the source has purged are reported separately, as
        `source-purged`.
        """
        if isinstance(error, SourceHistoryDivergedError):
            return divergence_to_problem(error.differs, is_managed=judge_source_hosting(self._relay.state).is_managed)
        if (
            isinstance(error, ServerNotUsableError)
            and error.decision.is_divergence
            and error.decision.code != SourceDecisionCode.GAP
        ):
            return build_divergence_problem(self.records.choice(config).address, error.decision)
        return None

    def _record_failed_attempt(self, error: KingbusError) -> None:
        """Record the error that ended a replication session, for the status and the source's health. The count of
        failed attempts rises only if the session never received any binlog events.
        """
        code, hint, fault = None, "", ""
        if isinstance(error, ServerNotUsableError):
            code, hint = error.decision.code, error.hint
            fault = ProblemCode.SOURCE_PURGED if code == SourceDecisionCode.GAP else error.decision.problem
        elif isinstance(error, SourceRefusedError):
            fault = error.problem
        elif isinstance(error, SourceDamagedError):
            fault = ProblemCode.SOURCE_DAMAGED
        elif isinstance(error, UpstreamGapError):
            code, hint = SourceDecisionCode.NO_PLACE, error.hint
        self._outcome = replace(self._outcome, decision_code=code, hint=hint, problem_code=fault)
        is_unanswered = code == SourceDecisionCode.UNREACHABLE or isinstance(error, SourceUnreachableError)
        is_of_source = isinstance(
            error, ServerNotUsableError | SourceStreamError | SourceRefusedError | ReplicationImpossibleError
        )
        if not self._has_run and (is_unanswered or is_of_source):
            self._failures += 1
            self._unanswered = self._unanswered + 1 if is_unanswered else 0
        self._monitor.trigger_immediate_polls()

    async def _adapt_dump_request_to_error(self, error: SourceStreamError) -> bool:
        """Handle an error in the source's binlog stream. Return True if the next connection can avoid the error, for
        example by requesting the dump by GTID set, so that no retry delay is needed.
        """
        if self._sessions.retry.adapt_dump_request_to_error(error):
            return True
        if isinstance(error, DuplicateReplicaIdError):
            # The source ended this binlog dump because another replica connected with the same identity, which may be a
            # new leader. Confirm leadership with a Raft majority before reconnecting; losing it cancels this task.
            with contextlib.suppress(KingbusError):
                await self._host.node.read_index()
        return False

    def _mark_replication_running(self) -> None:
        """Set the replication status to `running` and reset the failure counters. This is called whenever binlog events
        arrive from the source.
        """
        if not self._outcome.is_running:
            self._has_run = True
            self._record_decision_code(SourceDecisionCode.SOURCE)
            self._failures = self._unanswered = 0
            self._sessions.retry.record_dump_accepted()
            self._monitor.clear_login_refusals()
            self._set_status("running")
            self._monitor.trigger_immediate_polls()

    async def query_server_info(self, config: SourceConfig, password: str) -> SourceInfo:
        """Log in at the selected source with `config` and `password`, and return its identity, settings and GTID sets.
        Raises SourceCheckError.
        """
        return await self.candidates.query_server_info(config, password)
