"""Polls each database server for the guard (`kingbus source guard`) in a separate thread, so that one slow server never
delays a failover.

A login that a database server has refused is repeated after a pause. A server refuses a missing account just like a
wrong password. A missing account should be noticed soon after it is created, but many wrong passwords fill the error
log and may lock an account.

The polls also yield an estimate of how long a replica needs to apply the transactions in its relay log.
`Seconds_Behind_Source` gives only the age of the transaction that the replica is applying now. After a burst of writes
it shows a few seconds, although the remaining transactions may take minutes.
"""

import math
import threading
import time
from collections import deque
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from typing import Any, Final, TypeGuard

from kingbus.admin.api.client import AdminApiError
from kingbus.base.api_types import GuardViewData
from kingbus.base.delay import awake
from kingbus.base.errors import KingbusError
from kingbus.failover.channel import locks
from kingbus.failover.fitness import FitnessMemory
from kingbus.failover.guard import rule
from kingbus.failover.guard.glance import DUMP_VARIABLES, Glancer
from kingbus.failover.guard.readiness import Login, is_login_outdated
from kingbus.failover.guard.start_watch import read_own_data_directory
from kingbus.failover.guard.steps import GuardStepExecutor, is_server_recorded
from kingbus.failover.guard.witness import SemiSyncEvidence, SemiSyncEvidenceFile
from kingbus.failover.shared import relay
from kingbus.failover.shared.next_source import FailoverRequest
from kingbus.failover.shared.observations import RelayState
from kingbus.failover.shared.relay import PromotionRelayClient
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.mysql.servers.behaviour.reading import VariablesDigest
from kingbus.mysql.servers.errors import ServerConnectionLostError, ServerRefusedError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.login_policy import CertificateRefusedError, UnapprovedServerAddressError
from kingbus.mysql.servers.read_facts import add_grants_and_channels, look
from kingbus.relay.source.choice.codes import SourceDecisionCode
from kingbus.relay.source.choice.ranking import PromotionAssessment
from kingbus.relay.state.choice import select_gtids_written_by
from kingbus.relay.state.guard_failures import Task
from kingbus.relay.state.instances import ROLE_REPLICA, ROLE_SEEDING, ROLE_SOURCE, DatabaseInstance

LOGIN_TIMEOUT_SECONDS: Final = 2.0
POLL_INTERVAL_SECONDS: Final = 1.0
SEMI_SYNC_POLL_SECONDS: Final = 0.5
POLL_RESULT_VALID_SECONDS: Final = 5.0
RECONNECT_INTERVAL_SECONDS: Final = 10.0
DIGEST_INTERVAL_SECONDS: Final = 2.5
_CACHE_SECONDS_BY_HISTORY_VERDICT: Final = {"ready": 900.0, "behind": 900.0, "unfit": 60.0}
"""For each verdict, how many seconds to cache the relay's comparison of a replica's history with its own. Caching
matters because each comparison opens a binlog dump on the replica.
"""
_HANG_HINT: Final = "; if the server is up, check whether its disk is full"
PAUSE_SECONDS_MAX: Final = 60.0
WAITING_PAUSE_SECONDS: Final = 6.0
"""Allows at most two refusals between two logins of a working guard, which reset the count."""
WAITING_ATTEMPTS_MAX: Final = 100
# Access denied, host without any account, and two answers of the plugin that a server picks for an unknown name.
_NO_ACCOUNT_CODES: Final = frozenset({1045, 1130, 1524, 1698})
APPLY_RATE_WINDOW_SECONDS: Final = 5.0
"""The length of the window over which a lagging replica's rate of applying transactions is measured."""
RECEIVER_STALL_SECONDS: Final = 10.0


@dataclass(frozen=True, slots=True)
class ServerPollResult:
    """The state of a database server as the guard last polled it, valid until the monotonic time `valid_until`. If the
    poll failed, `server_state` is None and `error` says why.
    """

    valid_until: float = 0.0
    server_state: DatabaseServerFacts | None = None
    error: str = ""
    history_verdict: PromotionAssessment | None = None
    relay_and_source_identities: frozenset[str] = frozenset()
    backlog_seconds: int = 0
    """The estimated seconds that the server needs to apply its relay log."""
    row_loss_reason: str = ""
    """Why the server may lack rows although its GTID set is complete (for example, after a crash with unsafe flush
    settings), or "". The reason comes from the relay's reply during this poll, so the cluster state that the guard
    fetches periodically may not include it yet.
    """
    fitness: FitnessMemory = field(default_factory=FitnessMemory, compare=False, repr=False)
    polled_at: float = -math.inf
    """When the server gave `server_state`, by the clock `awake`."""

    @property
    def is_usable(self) -> bool:
        """Whether the guard may choose a candidate by this poll. The promotion reads the server anew."""
        is_ancient = time.monotonic() > self.valid_until + POLL_RESULT_VALID_SECONDS * (awake.SLOWDOWN_MAX - 1)
        return not is_ancient and awake.now() - self.polled_at < POLL_RESULT_VALID_SECONDS

    @property
    def is_still_valid(self) -> bool:
        return time.monotonic() < self.valid_until

    def judge_as_candidate(self, entry: DatabaseInstance) -> PromotionAssessment:
        if self.error:
            return PromotionAssessment(address=entry.address, verdict="unreachable", reason=self.error)
        if self.row_loss_reason and not entry.suspect:
            entry = replace(entry, suspect=self.row_loss_reason)
        found = self.fitness.assess(
            entry,
            self.server_state if self.is_usable else None,
            self.history_verdict,
            ours=self.relay_and_source_identities,
        )
        if found.verdict == "behind" and self.backlog_seconds > (found.seconds_behind or 0):
            return replace(found, seconds_behind=self.backlog_seconds)
        return found


def _is_login_rejected_by_server(error: KingbusError) -> TypeGuard[ServerRefusedError]:
    """Return whether the database server received a login attempt and rejected it for a reason other than
    max_connections. Such logins are retried slowly, because repeated failures may lock the account.
    """
    was_tried = not isinstance(error, CertificateRefusedError | UnapprovedServerAddressError)
    return isinstance(error, ServerRefusedError) and was_tried and not error.is_full


def explain_failed_poll(error: KingbusError, user: str) -> str:
    """Explain an error, and name the account if the server's refusal does not."""
    text = error.explain()
    is_unnamed = _is_login_rejected_by_server(error) and f"'{user}'" not in text
    return f"{text}; the guard logs in as '{user}'" if is_unnamed else text


class ServerWatcher:
    """Polls one database server for the guard, and keeps the server in its recorded role as source or replica.

    Other threads may read the latest poll result in `sight`. They may set `is_doubted` to have the server's history
    compared with the relay's again, and `is_relay_away` while the relay does not answer.
    """

    def __init__(self, steps: GuardStepExecutor, testimony: SemiSyncEvidenceFile) -> None:
        self.is_relay_away = False
        self._testimony = testimony
        self._backlog = CatchUpTimeEstimator()
        self._stalls = ReceiverStallDetector()
        self.login = Login()
        self.reporter = relay.ServerObservationReporter(steps.member, steps.options.channel)
        self.sight = ServerPollResult()
        self.is_doubted = False
        self.steps = steps
        self.server = steps.options.account.create_server_connection(
            steps.options.address, login_seconds=LOGIN_TIMEOUT_SECONDS
        )
        self.server.polls = True
        self.has_news = threading.Event()
        """Set when the cluster's state has changed, to end the pause between two polls."""
        self.digest = VariablesDigest()
        self._digest_at = 0.0
        self.data_directory = ""
        """The server's data directory, if the server seems to run on this machine."""
        self._data_directory_of: object = None
        self._glancer = Glancer(self.server)
        self._encoded: tuple[DatabaseServerFacts, dict[str, Any]] | None = None
        self._situation: object = None
        self._dump_settings: dict[str, str] = {}
        self._relay_accounts: list[tuple[object, ...]] = []
        self._known = RelayState(is_changed=False)
        self._before: DatabaseServerFacts | None = None
        self._renew_at = 0.0
        self._asked_at = 0.0
        """The Unix time at which the running poll began."""
        self._refusals = LoginRefusals()
        self._verdict: tuple[object, float, PromotionAssessment] | None = None
        """The cached verdict on whether this replica's binlog history matches the relay's, so that the replica could be
        promoted. The tuple holds the cache key, the monotonic time of the check, and the verdict.
        """

    def encode_facts(self, facts: DatabaseServerFacts) -> dict[str, Any]:
        """Return the JSON form of this server's facts. A glance that finds no change returns the same object."""
        encoded = self._encoded
        if encoded is None or encoded[0] is not facts:
            encoded = self._encoded = facts, facts.to_json()
        return encoded[1]

    def poll_and_act(self, view: GuardViewData, entry: DatabaseInstance) -> float:
        """Poll the database server, and perform at most one corrective action, such as making the server read-only or
        reattaching it as a replica. Return the seconds to wait before the next poll.
        """
        try:
            return self._poll_and_act(view, entry)
        except (ArithmeticError, LookupError, TypeError, ValueError) as error:
            # One server's odd value must not stop the guard, which watches the others too.
            self.server.close()
            why = f"{entry.address} gave an answer that cannot be read: {error!r}"
            if why != self.login.error:
                self.steps.report(why)
            self.login = Login(error=why)
            self.sight = ServerPollResult(
                time.monotonic() + POLL_INTERVAL_SECONDS + POLL_RESULT_VALID_SECONDS, error=why
            )
            return POLL_INTERVAL_SECONDS

    def _poll_and_act(self, view: GuardViewData, entry: DatabaseInstance) -> float:
        began, is_source = awake.now(), entry.role == ROLE_SOURCE
        self._asked_at = time.time()
        self._require_look_unless_calm(view, entry)
        is_dead = view["reach"] == "lost" and not view.get("lost_commits")
        if is_source and (is_dead or self.is_relay_away or not self.steps.may_act(view)):
            return self._poll_source_semi_sync_only(entry)
        try:
            facts = self._poll_source(view, entry) if is_source else self._poll_replica(view, entry)
            self._refresh_digest(view, facts)
        except AdminApiError:
            # Do not report the failed admin API request here, because the guard's main loop already reports when the
            # relay cluster is unreachable.
            return POLL_INTERVAL_SECONDS
        except KingbusError as error:
            self.server.close()
            pause = POLL_INTERVAL_SECONDS
            self._report_password_not_sent(error)
            self._note_failed_login(error)
            self._report_lockout(view, entry, error)
            if is_source:
                self._record_refused_connection(entry, error)
            if _is_login_rejected_by_server(error):
                pause = self._pause_after_refusal(error)
            elif isinstance(error, CertificateRefusedError) or (
                is_source and awake.now() - began >= LOGIN_TIMEOUT_SECONDS
            ):
                pause = RECONNECT_INTERVAL_SECONDS
            # On MariaDB, SHOW REPLICA STATUS waits for a thread that cannot write the relay log.
            is_late = awake.now() - began > POLL_RESULT_VALID_SECONDS
            hangs = is_late and isinstance(error, ServerConnectionLostError)
            self.sight = ServerPollResult(
                time.monotonic() + pause + POLL_RESULT_VALID_SECONDS,
                error=explain_failed_poll(error, self.steps.options.account.user) + (_HANG_HINT if hangs else ""),
            )
            return pause
        self._refusals.note_login()
        if facts.is_full:
            # Disconnect if the server has reached max_connections. This session may occupy the one connection reserved
            # for administrators, which an operator needs to run `kingbus source semi-sync off` in an emergency.
            self.server.close()
        entry = replace(entry, suspect=entry.suspect or self.sight.row_loss_reason)
        entry = with_start_seen(entry, (self._before or facts).started, facts.started)
        do = rule.decide_server_action(view, entry, facts, self.sight.relay_and_source_identities, self._before)
        if do is not rule.GuardAction.WATCH:
            self._glancer.forget()
            if not self._glancer.has_read_all:
                return 0.0
        if do is not rule.GuardAction.NOTE_WIPE or not is_server_recorded(view, entry):
            # Keep this poll to compare GTID sets with the next poll. After a detected GTID reset, keep the older poll
            # instead, so that the reset is detected again until the cluster has recorded it.
            self._before = facts
        if self.steps.try_perform_action(do, view, entry, facts):
            return 0.0
        is_idle = facts.is_full and do is rule.GuardAction.WATCH and facts.started == entry.started
        return POLL_RESULT_VALID_SECONDS - POLL_INTERVAL_SECONDS if is_idle else POLL_INTERVAL_SECONDS

    def _refresh_digest(self, view: GuardViewData, facts: DatabaseServerFacts) -> None:
        if view["reach"] == "heard" and time.monotonic() >= self._digest_at:
            self._digest_at = time.monotonic() + DIGEST_INTERVAL_SECONDS
            self.digest.refresh(self.server, facts.started)
            if (run := (facts.uuid, facts.started)) != self._data_directory_of:
                self.data_directory, self._data_directory_of = read_own_data_directory(self.server), run

    def _require_look_unless_calm(self, view: GuardViewData, entry: DatabaseInstance) -> None:
        """Allow a glance only at a healthy server, while nothing happens in the cluster."""
        before, self._situation = self._situation, (entry, view.get("promotion"))
        is_calm = (
            self.sight.server_state is not None
            and before == self._situation
            and view["reach"] == "heard"
            and not (view["obstacle"] or self.is_relay_away or self.is_doubted)
        )
        if not is_calm or not (entry.role == ROLE_SOURCE or self.sight.judge_as_candidate(entry).is_promotable):
            self._glancer.forget()

    def _pause_after_refusal(self, error: ServerRefusedError) -> float:
        """Return the seconds until the next login, and say once that the account is awaited."""
        if not self._refusals.count and self._refusals.may_lack_account(error.code):
            self.steps.report(
                f"waiting for the account '{self.steps.options.account.user}' at "
                f"{self.server.address}: it does not exist yet, or its password differs"
            )
        return self._refusals.note_refusal(error.code)

    def _note_failed_login(self, error: KingbusError) -> None:
        """Record a failure that a restart of the server would not end."""
        is_full = isinstance(error, ServerRefusedError) and error.is_full
        is_first_loss = isinstance(error, ServerConnectionLostError) and not self.sight.error
        if not (is_full or is_first_loss):
            self.login = Login(error=explain_failed_poll(error, self.steps.options.account.user))

    def _report_lockout(self, view: GuardViewData, entry: DatabaseInstance, error: KingbusError) -> None:
        """Report a recorded replica or former source that no guard can watch, although the relay can log in there.

        A refusal at the source is an obstacle to a failover, and is reported as that.
        """
        row = next((each for each in view["instances"] if each["address"] == entry.address), None)
        is_refused = _is_login_rejected_by_server(error) or isinstance(error, CertificateRefusedError)
        if not is_refused or row is None or not entry.identity or entry.role in {ROLE_SOURCE, ROLE_SEEDING}:
            return
        if row.get("is_replicating") is None and row.get("code") != SourceDecisionCode.REFUSED:
            user = self.steps.options.account.user
            hint = error.hint or f"give {entry.address} the guards' account '{user}', as it is at the source"
            self.steps.failures.note_failure(view, entry, Task.LOG_IN, KingbusError(str(error), hint=hint))

    def _report_password_not_sent(self, error: KingbusError) -> None:
        """Tell the operator if the guard refused to send its MySQL password to this server, because the server's TLS
        certificate was rejected or its address is not approved. A repeated error is reported only once.
        """
        is_withheld = isinstance(error, CertificateRefusedError | UnapprovedServerAddressError)
        if is_withheld and error.explain() != self.sight.error:
            self.steps.report(error.explain())

    def _poll_source_semi_sync_only(self, entry: DatabaseInstance) -> float:
        """Poll only the semi-sync state of the source, and change nothing. This is used while the relay cannot reach
        the source or is itself down; see the module `witness`.

        Returns the seconds until the next poll. Hanging logins would use up the source's connections, so a new login is
        tried only while the relay is down, or so slow to answer that the guard's record would get a gap.
        """
        is_urgent = self._testimony.evidence_for_source(entry.address).is_about_to_lapse(time.time())
        if not (self.server.is_connected or self.is_relay_away or is_urgent):
            return 0.0
        began = awake.now()
        try:
            self.server.cached_grants = None
            facts = look(self.server, is_brief=True)
            self._record_semi_sync_state(entry, facts, is_heard=False)
        except KingbusError as error:
            self.server.close()
            self._record_refused_connection(entry, error)
            if _is_login_rejected_by_server(error):
                is_waiting = self._refusals.may_lack_account(error.code)
                return self._pause_after_refusal(error) if is_waiting else PAUSE_SECONDS_MAX
            return RECONNECT_INTERVAL_SECONDS if awake.now() > began + LOGIN_TIMEOUT_SECONDS else SEMI_SYNC_POLL_SECONDS
        if facts.is_full:
            # Disconnect if the source has reached max_connections. This session may occupy the one connection reserved
            # for administrators, which an operator needs to run `kingbus source semi-sync off` in an emergency.
            self.server.close()
        return POLL_INTERVAL_SECONDS if facts.is_full else SEMI_SYNC_POLL_SECONDS

    def look_for_stuck_source(self) -> None:
        """Find out at once whether the source is still there, with a connection of the calling thread."""
        address, account = self.server.address, self.steps.options.account
        try:
            with closing(account.create_server_connection(address, seconds=LOGIN_TIMEOUT_SECONDS)) as server:
                facts = look(server, is_brief=True)
        except ServerConnectionLostError:
            self._testimony.update_evidence(address, SemiSyncEvidence.updated_with_absence)
        except KingbusError:
            pass  # It is there, and refuses the login.
        else:
            self._testimony.update_evidence(address, lambda e: e.updated_with_waits(facts, time.time(), is_heard=False))

    def _record_refused_connection(self, entry: DatabaseInstance, error: KingbusError) -> None:
        if isinstance(error, ServerConnectionLostError) and error.is_down:
            self._testimony.update_evidence(
                entry.address, lambda each: each.updated_with_refused_connection(time.time(), asked_at=self._asked_at)
            )

    def _record_semi_sync_state(self, entry: DatabaseInstance, facts: DatabaseServerFacts, *, is_heard: bool) -> None:
        """Update the guard's evidence of whether semi-sync is active at the source, from one poll.

        While the relay is connected to the source (`is_heard`), the relay checks the settings itself. The poll then
        counts as evidence against semi-sync only if `kingbus source semi-sync off` is running at the source.
        """
        if entry.identity not in {"", facts.uuid}:
            return
        has_notice = bool(self.server.rows(locks.IS_SEMI_SYNC_OFF_LOCK_HELD_QUERY)[0][0])

        def change(before: SemiSyncEvidence) -> SemiSyncEvidence:
            after = before.updated_with_poll_result(facts, time.time(), asked_at=self._asked_at, has_notice=has_notice)
            known = before if is_heard and after.seen and not has_notice else after
            return known.updated_with_waits(facts, time.time(), is_heard=is_heard)

        self._testimony.update_evidence(entry.address, change)

    def _poll_source(self, view: GuardViewData, entry: DatabaseInstance) -> DatabaseServerFacts:
        """Poll the source server and return its state. Use as few queries as possible, because some status queries hang
        while commits are waiting for the relay's semi-sync acknowledgement.
        """
        self.server.cached_grants = None
        if time.monotonic() >= self._renew_at:
            self._glancer.require_look()  # Only a look shows whether there is room for a new login.
        facts = self._glancer.read(is_brief=True)
        self._record_semi_sync_state(entry, facts, is_heard=view["reach"] == "heard")
        is_well = view["reach"] == "heard" and not view["obstacle"] and not facts.is_full
        if facts.started != entry.started or entry.awaits_opening or view.get("lost_commits"):
            facts = look(self.server)
            self.login = Login(facts=facts)
        elif is_well and time.monotonic() >= self._renew_at:
            self._close_connection_for_reconnect()
            facts = self._glancer.read(is_brief=True)
            renewed = add_grants_and_channels(self.server, facts)
            self.login = Login(facts=renewed)
            self.steps.save_scheduled_events(self.server, renewed, view)
        elif view["reach"] == "heard" and is_login_outdated(view, self.login):
            self.login = Login(facts=add_grants_and_channels(self.server, facts))
        suspect = self._report_start_time_and_settings(entry, facts, frozenset())
        until = time.monotonic() + POLL_RESULT_VALID_SECONDS
        self.sight = ServerPollResult(
            until, facts, row_loss_reason=suspect, fitness=self.sight.fitness, polled_at=awake.now()
        )
        return facts

    def _poll_replica(self, view: GuardViewData, entry: DatabaseInstance) -> DatabaseServerFacts:
        if is_due := time.monotonic() >= self._renew_at:
            self._close_connection_for_reconnect()
        # Refresh the relay's state only if this replica looks unfit for promotion, or the source has changed. The
        # request could hang if the cluster's leader freezes together with the source, and would then delay a failover
        # to a healthy replica.
        is_amiss = is_due and not self.sight.judge_as_candidate(entry).is_promotable
        if is_amiss or self._known.source != view["source"]:
            self._known = self._make_relay_client().state()
        facts = self._stalls.mark(self._glancer.read(), awake.now())
        # A promotion removes the channels, and the login stays as it is.
        self.login = Login(facts=replace(facts, links=()))
        until, polled_at = time.monotonic() + POLL_RESULT_VALID_SECONDS, awake.now()
        is_replica = facts.links and entry.role != ROLE_SEEDING and entry.identity in {"", facts.uuid}
        decision = self._compare_history_with_relay(view, entry, facts) if is_replica else None
        backlog = self._backlog.estimate_catch_up_seconds(facts, time.monotonic())
        self.steps.ours = ours = self._known.own | self._known.upstream
        suspect = self._report_start_time_and_settings(entry, facts, ours)
        self.sight = ServerPollResult(
            until,
            facts,
            history_verdict=decision,
            relay_and_source_identities=ours,
            backlog_seconds=backlog,
            row_loss_reason=suspect,
            fitness=self.sight.fitness,
            polled_at=polled_at,
        )
        return facts

    def _report_start_time_and_settings(
        self, entry: DatabaseInstance, facts: DatabaseServerFacts, ours: frozenset[str]
    ) -> str:
        """Send the database server's start time, flush settings and replication filters to the relay cluster, which
        decides whether the server may have lost rows, for example in a crash. Return the cluster's reason to suspect
        lost rows, or "".
        """
        if entry.role == ROLE_SEEDING or entry.identity not in {"", facts.uuid}:
            return ""
        sighting = relay.build_server_observation(facts, ours)
        suspect = self.reporter.report_and_get_suspect_reason(self.server, sighting, recorded=entry.data_risk_reason)
        if suspect and suspect != self.sight.row_loss_reason:
            self.steps.report(f"{entry.address} is suspect: {suspect}")
        return suspect

    def _close_connection_for_reconnect(self) -> None:
        # Force a new login, because a session sees changed privileges only after reconnecting.
        self.server.close()
        self._renew_at = time.monotonic() + RECONNECT_INTERVAL_SECONDS

    def _make_relay_client(self) -> PromotionRelayClient:
        request = FailoverRequest(candidate_address=self.server.address, channel=self.steps.options.channel)
        return PromotionRelayClient(self.steps.member, request)

    def _compare_history_with_relay(
        self, view: GuardViewData, entry: DatabaseInstance, facts: DatabaseServerFacts
    ) -> PromotionAssessment:
        """Ask the relay whether this replica's binlog history matches the relay's, so that the replica could be
        promoted. Reuse a recent verdict if the source, the replica's start time and its settings are unchanged.
        """
        if self._glancer.has_read_all:
            self._dump_settings = self.server.variables(DUMP_VARIABLES)
        if not self._glancer.has_glanced:
            table = "global_priv" if facts.dialect.is_mariadb else "user"
            self._relay_accounts = []
            with suppress(ServerRefusedError):
                query = f"SELECT * FROM mysql.{table} WHERE user = %s"  # noqa: S608
                self._relay_accounts = self.server.rows(query, [self._known.user])
        login = self._dump_settings, self._relay_accounts
        own = select_gtids_written_by(facts.uuid, facts.executed)
        key = view["source"], entry.role, entry.suspect, facts.uuid, facts.started, own, login
        if self._verdict is not None and not self.is_doubted:
            known, at, found = self._verdict
            seconds = _CACHE_SECONDS_BY_HISTORY_VERDICT.get(found.verdict, RECONNECT_INTERVAL_SECONDS)
            if view["reach"] == "lost" and not found.is_promotable:
                seconds = RECONNECT_INTERVAL_SECONDS
            if known == key and time.monotonic() < at + seconds:
                return found
        found = self._make_relay_client().fetch_candidate_verdict(with_old_source=False)
        self.is_doubted, self._verdict = False, (key, time.monotonic(), found)
        return found


def with_start_seen(entry: DatabaseInstance, before: int, now: int) -> DatabaseInstance:
    """Complete the record of a replica that restarted before any start of it was recorded."""
    is_missed = entry.role == ROLE_REPLICA and not entry.started and before != now
    return replace(entry, started=before) if is_missed else entry


class LoginRefusals:
    """Counts one server's refusals since the guard's last login there."""

    def __init__(self) -> None:
        self.count = 0
        self._has_logged_in = False

    def note_login(self) -> None:
        self.count, self._has_logged_in = 0, True

    def may_lack_account(self, code: int) -> bool:
        """Tell whether this error can mean that the account has not been created yet."""
        return not self._has_logged_in and code in _NO_ACCOUNT_CODES

    def note_refusal(self, code: int) -> float:
        """Count a refusal, and return the seconds until the next attempt."""
        self.count += 1
        is_waiting = self.may_lack_account(code) and self.count <= WAITING_ATTEMPTS_MAX
        longest = WAITING_PAUSE_SECONDS if is_waiting else PAUSE_SECONDS_MAX
        return min(4.0 ** min(self.count, 3), longest)


class CatchUpTimeEstimator:
    """Estimates how long a replica needs to apply its relay log, from the rate at which it has applied transactions
    between successive status polls.
    """

    def __init__(self) -> None:
        self._applied: deque[tuple[float, int]] = deque()

    def estimate_catch_up_seconds(self, facts: DatabaseServerFacts, now: float) -> int:
        """Record the replica's status `facts` at the time `now`, and estimate how many seconds it needs to apply the
        transactions in its relay log.

        Return 0 if nothing is waiting to be applied, or if no apply rate has been measured yet.
        """
        received = facts.executed.copy()
        for link in facts.links:
            received.update(link.received or GtidSet())
        applied, samples = _count_transactions(facts, facts.executed), self._applied
        if not (waiting := _count_transactions(facts, received) - applied):
            samples.clear()
            return 0
        samples.append((now, applied))
        while len(samples) > 2 and now - samples[1][0] >= APPLY_RATE_WINDOW_SECONDS:
            samples.popleft()
        since, before = samples[0]
        if now - since < APPLY_RATE_WINDOW_SECONDS or applied <= before:
            return 0
        return round(waiting * (now - since) / (applied - before))


class ReceiverStallDetector:
    """Notices a replica that cannot write its relay log, as on a full disk.

    Such a replica shows two running threads, no error and no lag.
    """

    def __init__(self) -> None:
        self._since: dict[tuple[str, tuple[str, int]], float] = {}

    def mark(self, facts: DatabaseServerFacts, now: float) -> DatabaseServerFacts:
        """Return `facts`, with a mark on each channel that has been writing one event for long."""
        writing = [(link.name, link.read_until) for link in facts.links if link.is_queueing]
        self._since = {place: self._since.get(place, now) for place in writing}
        stuck = {name for (name, _), at in self._since.items() if now - at >= RECEIVER_STALL_SECONDS}
        if not stuck:
            return facts
        links = (replace(e, cannot_write=True) if e.name in stuck else e for e in facts.links)
        return replace(facts, links=tuple(links))


def _count_transactions(facts: DatabaseServerFacts, gtids: GtidSet) -> int:
    if facts.dialect.is_mariadb:
        return sum(number for _, number in MariadbGtidPosition.from_gtid_set(gtids).last.values())
    return gtids.count()
