"""The main loop of the guard (`kingbus source guard`). It exchanges state with the cluster's leader, decides with the
module `rule` whether to promote a replica, and runs the promotion.
"""

import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from copy import copy
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

from kingbus.admin.api.client import AdminApiError
from kingbus.admin.api.codes import OTHER_PROMOTION
from kingbus.base.api_types import ExplainChoice, GuardReport, GuardViewData
from kingbus.base.delay import awake
from kingbus.base.errors import KingbusError
from kingbus.base.net import resolver
from kingbus.base.texts import (
    escape_and_truncate,
    format_instance_add_command,
    format_promotion_command,
    quote_shell_word,
    remove_backticks,
)
from kingbus.failover.guard import rule, takeover
from kingbus.failover.guard.comparer import TURN_SECONDS, Comparer, Reviewer, ServerState
from kingbus.failover.guard.failures import FailureReporter, is_on_record, keep_reporting_candidate_choice
from kingbus.failover.guard.home import HomeBoundConnection, MachineNote
from kingbus.failover.guard.readiness import Login, assess_failover_readiness
from kingbus.failover.guard.reasons import explain_candidate_choice
from kingbus.failover.guard.rule import Action, GuardAction
from kingbus.failover.guard.start_watch import VOLUME_CHECK_SECONDS, StartWatch, explain_lack_of_space
from kingbus.failover.guard.steps import GuardStepExecutor, is_server_recorded
from kingbus.failover.guard.takeover import RETRY_SECONDS, OtherPromoter, Setbacks, find_trouble, may_interrupt_promoter
from kingbus.failover.guard.watcher import POLL_INTERVAL_SECONDS, ServerWatcher
from kingbus.failover.guard.witness import CommitSafety, SemiSyncEvidenceFile
from kingbus.failover.promotion.call_off import call_off
from kingbus.failover.promotion.runner import GuardFindings, Promotion, PromotionOptions
from kingbus.failover.rejoin.options import RejoinOptions
from kingbus.failover.review.runner import SourceReview
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.observations import ConcurrentPromotionError
from kingbus.failover.shared.setup_site import GUARD_USER
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.login_policy import UnapprovedServerAddressError
from kingbus.relay.source.choice.ranking import PromotionAssessment, rank_for_failover
from kingbus.relay.state.failover_obstacles import (
    FailoverObstacle,
    FailoverObstacleKind,
    describe_obstacle,
    unknown_safety_obstacle,
    unsafe_commits_obstacle,
)
from kingbus.relay.state.guard_failures import Task
from kingbus.relay.state.instances import (
    ROLE_FORMER_SOURCE,
    ROLE_REPLICA,
    ROLE_SOURCE,
    DatabaseInstance,
    format_approve_address_command,
)
from kingbus.relay.state.promotion import OPEN, PROMOTION_BEGUN, PROMOTION_CALLING_OFF

LEADER_REPORT_INTERVAL_SECONDS: Final = 0.2
BUSY_REPORT_INTERVAL_SECONDS: Final = 1.0
ADMIN_API_TIMEOUT_SECONDS: Final = 3.0
_LOOKUP_NOTE_PAUSE_SECONDS: Final = 30.0
_REJECTED_HTTP_STATUSES: Final = frozenset({400, 401, 403, 404, 405})


@dataclass(frozen=True, slots=True, kw_only=True)
class GuardOptions:
    """The settings of the guard (`kingbus source guard`).

    `promotion_options` and `rejoin_options` are option templates, into which the guard fills the address of the server
    concerned. `candidates` lists the replicas that may be promoted; if it is empty, the cluster's list of database
    servers decides.
    """

    name: str
    candidates: Sequence[str]
    cool_down_seconds: float
    failover_delay_seconds: float = 0.0
    promotion_options: PromotionOptions
    rejoin_options: RejoinOptions
    after_promotion_hook: Callable[[str], int] | None = None
    """Takes the new source's address, and returns an exit code."""
    read_secrets_revision: Callable[[], int] = lambda: 0
    machine_note: MachineNote | None = None
    start_watch: StartWatch | None = None


def _describe_readiness(candidate: str, obstacle: FailoverObstacle | None) -> str:
    if obstacle is None:
        return f"would promote {candidate}"
    text = remove_backticks(obstacle.text)
    return text if obstacle.kind is FailoverObstacleKind.NOT_REOPENED else f"would not fail over: {text}"


def _with_obstacle(view: GuardViewData, obstacle: FailoverObstacle) -> GuardViewData:
    """Add the guard's own obstacle to the leader's answer, unless that has one."""
    return view if view["obstacle"] else {**view, **describe_obstacle(obstacle)}


class Guard:
    """Watches the database servers of one replication channel, and promotes a replica when the source becomes
    unreachable.

    The callback `report` receives a line of text for each change, and may be called from any thread.
    """

    def __init__(self, member: ClusterConnection, options: GuardOptions, report: Callable[[str], None]) -> None:
        self._member = HomeBoundConnection(member, options.machine_note)
        self._report = report
        account, self._channel = options.promotion_options.account, options.rejoin_options.channel
        # Add an address check to the MySQL account that the guard uses for every login. The password is then never sent
        # to an address that no administrator has approved.
        policy = replace(
            account.login_policy,
            check_address_approved=self._require_approved_address,
            find_tls_source=lambda: self._view.get("tls_source", "") if self._view else "",
        )
        self._account = replace(account, login_policy=policy)
        self._options = replace(
            options,
            promotion_options=replace(options.promotion_options, account=self._account, clock=awake.now),
            rejoin_options=replace(options.rejoin_options, account=self._account),
        )
        self._watchers: dict[str, ServerWatcher] = {}
        self._testimony = SemiSyncEvidenceFile(options.rejoin_options.undone_changes_save_path, self._channel)
        self._unrecorded = list(options.candidates)
        self._view: GuardViewData | None = None
        self._parsed_instances: tuple[object, dict[str, DatabaseInstance]] = None, {}
        self._news: object = None
        self._idle_until = 0.0
        """The monotonic time at which the cluster state last received from the leader expires.
        After that time, the guard's polling threads must not change any database server.
        """
        self._lost: tuple[str, float] | None = None
        """The address of the source that has become unreachable, and the `awake` time at which the guard first
        noticed that. None while no outage is being timed.
        """
        self._setbacks = Setbacks()
        self._failures = FailureReporter(self._member, self._channel)
        review = SourceReview(member=self._member, channel=self._channel, account=self._account)
        self._reviewer = Reviewer(review, report)
        self._comparer = Comparer(self._account, self._reviewer)
        self._other_promoter = OtherPromoter(self._account, report)
        self._early_login: takeover.EarlyLogin | None = None
        self._said: dict[str, str] = {}
        self._lookup_note_due_at = 0.0
        self._crash: BaseException | None = None
        self._ended = threading.Event()

    def run(self) -> None:
        """Run the guard's main loop until KeyboardInterrupt. Raises AdminApiError if the cluster rejects the guard's
        first status report.
        """
        threading.Thread(target=awake.keep_time, args=(self._ended, self._report), daemon=True).start()
        threading.Thread(target=self._keep_comparing, daemon=True).start()
        threading.Thread(target=self._keep_measuring_volumes, daemon=True).start()
        threading.Thread(target=self._failures.keep_sending, args=(self._ended,), daemon=True).start()
        try:
            while self._crash is None:
                # A turn that has waited at the leader needs no pause, which would delay a failover.
                due_at = time.monotonic() + LEADER_REPORT_INTERVAL_SECONDS
                self._run_iteration()
                self._keep_host_names()
                time.sleep(max(0.0, due_at - time.monotonic()))
        except KeyboardInterrupt:
            self._announce_guard_shutdown()
        else:
            raise self._crash
        finally:
            self._ended.set()

    def _keep_comparing(self) -> None:
        """Compare the candidates with the source whenever nothing else happens in the cluster."""
        try:
            while not self._ended.wait(TURN_SECONDS):
                view = self._view
                if view is None or view["reach"] != "heard" or not self._may_act_on_cluster_state(view):
                    continue
                if view["promotion"] is None or view["promotion"]["state"] not in OPEN:
                    servers = self._list_comparable_servers(view)
                    self._comparer.compare_due(view["source"], servers, view["review_revision"])
                if self._options.start_watch is not None:
                    # Without semi-sync, no commit waits for the node, and no guard opens a restarted source.
                    self._options.start_watch.survey_if_due(
                        self._known_servers_by_address(view) if view.get("semi_sync") else ()
                    )
        except Exception as error:  # noqa: BLE001 - raised by `run`
            self._crash = error

    def _keep_measuring_volumes(self) -> None:
        """Report the full volumes of the servers on this machine. A volume that hangs holds up only this thread."""
        while not self._ended.wait(VOLUME_CHECK_SECONDS):
            if (view := self._view) is None:
                continue
            for address, entry in self._known_servers_by_address(view).items():
                if (watcher := self._watchers.get(address)) is None or not watcher.data_directory:
                    continue
                was_full = is_on_record(view, address, Task.KEEP_SPACE)
                if lack := explain_lack_of_space(address, watcher.data_directory, was_full=was_full):
                    self._failures.note_failure(view, entry, Task.KEEP_SPACE, KingbusError(lack), after_seconds=0)
                elif lack is not None:
                    self._failures.note_done(view, address, [Task.KEEP_SPACE])

    def _list_comparable_servers(self, view: GuardViewData) -> dict[str, ServerState]:
        """List the source and the candidates, if they answer and have room for another login."""
        found = {}
        for address, entry in self._known_servers_by_address(view).items():
            watcher = self._watchers.get(address)
            is_compared = entry.role == ROLE_SOURCE or (entry.role == ROLE_REPLICA and entry.may_promote)
            if watcher and is_compared and watcher.sight.is_still_valid and watcher.digest.value:
                facts = watcher.sight.server_state
                if facts and not facts.is_full:
                    found[address] = ServerState(facts.uuid, watcher.digest.value)
        return found

    def _keep_host_names(self) -> None:
        """Keep the addresses of all servers fresh, and report slow or failing look-ups."""
        servers = self._known_servers_by_address(self._view) if self._view else {}
        listeners = map(str, self._options.promotion_options.relay_addresses)
        resolver.note_site("guard", servers)
        resolver.keep("guard", [*servers, *listeners])
        troubles, now = "; ".join(resolver.troubles(servers)), time.monotonic()
        if not troubles:
            self._report_if_changed("look-ups", "")
        elif now >= self._lookup_note_due_at:
            self._report_if_changed("look-ups", f"note: {troubles}")
            self._lookup_note_due_at = now + _LOOKUP_NOTE_PAUSE_SECONDS

    def _run_iteration(self) -> None:
        try:
            asked_at = time.time()
            view = self._block_if_source_unapproved(self._exchange_state_with_leader())
            if obstacle := self._check_commit_safety(view, asked_at):
                view = _with_obstacle(view, obstacle)
            self._adopt_cluster_state(view)
            self._report_if_changed("relay", "")
            self._report_if_changed("home", "")
            self._log_in_at_silent_source(view)
            ready = _describe_readiness(*self._find_failover_target_or_obstacle(view))
            source = f"the source is {view['source']}; " if view["source"] else ""
            self._report_if_changed("readiness", source + ready)
            # Without a source, the leader would refuse and audit this request at every turn.
            if view["source"] and not view["is_guarded"]:
                # Tell the cluster that a guard is running. A failure is ignored here, because the leader reports the
                # same cause as an obstacle to failover.
                with suppress(AdminApiError):
                    self._set_auto_failover_expected(is_guarded=True)
            self._setbacks.note_view(view, awake.now())
            judgements = self._assess_promotion_candidates(view)
            failed = self._setbacks.list_passed_over(self._keep_allowed(view, judgements), awake.now())
            action = rule.decide_failover(
                view,
                judgements,
                cool_down=self._options.cool_down_seconds,
                is_patient=self._seconds_since_source_lost(view) < self._options.failover_delay_seconds,
                failed=failed,
            )
            self._idle_until = time.monotonic() + ADMIN_API_TIMEOUT_SECONDS
            self._yield_to_other_promoter(action, view)
            if action.action is GuardAction.PROMOTE and action.candidate_address != view["source"]:
                if view.get("hung_source"):
                    self._member.switch_member()  # A node on the same disk passes reports on, but can apply nothing.
                reasons = self._explain_candidate_choice(action.candidate_address, view, judgements, failed)
                with keep_reporting_candidate_choice(self._member, self._channel, reasons):
                    self._perform_failover_decision(action, view)
            else:
                self._perform_failover_decision(action, view)
        except ConcurrentPromotionError as error:
            self._report_if_changed("action", str(error))
        except AdminApiError as error:
            if self._view is None and error.status in _REJECTED_HTTP_STATUSES:
                raise
            # Reset the timer that measures how long the source has been down, because the source may come back
            # unnoticed while this guard cannot reach kingbus.
            self._lost = None
            self._report_if_changed("relay", f"the relay: {error.explain()}")
            self._handle_relay_outage()
            self._member.note_error(error)
            if error.status in _REJECTED_HTTP_STATUSES or not error.prepare_retry(self._member.switch_member):
                time.sleep(POLL_INTERVAL_SECONDS)
            if self._member.is_bound:
                self._idle_until = 0.0
                self._report_if_changed(
                    "home", f"waiting until the node at {self._member.api.url} has a leader; a clone never gets one"
                )
        except KingbusError as error:
            self._report_if_changed("action", error.explain())
            time.sleep(POLL_INTERVAL_SECONDS)

    def _log_in_at_silent_source(self, view: GuardViewData) -> None:
        """Begin one login for each silence of the source, ahead of the nodes' verdict."""
        early, source = self._early_login, view["source"]
        if view["reach"] in {"heard", "reached"} or (early and early.address != source):
            self._early_login = None
        elif view["reach"] == "unknown" and early is None and not view["obstacle"]:
            # Repeating a refused login could lock the account.
            watcher = self._watchers.get(source)
            if watcher is not None and not watcher.login.error:
                self._early_login = takeover.EarlyLogin(self._member, self._channel, self._account, source)

    def _yield_to_other_promoter(self, action: Action, view: GuardViewData) -> None:
        """Raise ConcurrentPromotionError instead of taking over a promotion that still runs."""
        record = view["promotion"]
        if record is None or record["state"] not in OPEN or record["state"] == PROMOTION_CALLING_OFF:
            return
        candidate = record["candidate"]
        if action.candidate_address == candidate:
            self._idle_until = 0.0
        elif action.action is not GuardAction.CALL_OFF:
            return
        if not takeover.wait_for_other_promoter(self._account, candidate):
            return
        is_begun = record["state"] == PROMOTION_BEGUN
        if may_interrupt_promoter(view) and self._other_promoter.check(
            record, stall_limit=self._stall_limit(candidate, view)
        ):
            self._setbacks.note_failure(candidate, awake.now())
            if is_begun and view["reach"] == "lost":
                self._call_off(view, only_if_abandoned=False)
            raise ConcurrentPromotionError(f"a statement of the promotion hangs at {candidate}")
        raise ConcurrentPromotionError(f"another command or a guard is promoting {candidate}")

    def _stall_limit(self, candidate: str, view: GuardViewData) -> float:
        """Return how long `candidate` may make no progress, by the latest polls. Any thread may call this."""
        allowed = self._keep_allowed(view, self._assess_promotion_candidates(view))
        return self._setbacks.stall_limit(candidate, allowed, awake.now())

    def _keep_allowed(self, view: GuardViewData, judged: Sequence[PromotionAssessment]) -> list[PromotionAssessment]:
        fit, _ = rule.rank_promotable_replicas(view, judged, cool_down=self._options.cool_down_seconds)
        return [each for each in judged if each.address in fit]

    def _call_off(self, view: GuardViewData, *, only_if_abandoned: bool) -> None:
        notes = call_off(
            self._member,
            self._channel,
            self._account,
            self._report,
            only_if_abandoned=only_if_abandoned,
            is_urgent=view["reach"] == "lost",
        )
        self._report_operator_notes(notes)

    def _collect_findings(self, candidate: str, view: GuardViewData) -> GuardFindings | None:
        """Return what a new promotion may rely on. One that follows another asks for itself."""
        early, record = self._early_login, view["promotion"]
        if record is not None and record["state"] in OPEN:
            return None
        return GuardFindings(
            instances=view["instances"] if view.get("keeps_instances") else (),
            reporter=copy(self._watchers[candidate].reporter),
            silent_source=early.address if early and early.is_unanswered else "",
        )

    def _require_approved_address(self, address: str) -> None:
        """Raise UnapprovedServerAddressError unless an administrator has approved the database server `address`, so
        that the guard never sends its password to an unknown host. Any thread may call this method.
        """
        if self._view is None or not self._is_address_approved(self._view, address):
            raise UnapprovedServerAddressError(
                f"the guard does not log in at {address}, because no administrator has approved "
                "that server address for automatic failover",
                hint=format_approve_address_command(address),
            )

    def _is_address_approved(self, view: GuardViewData, address: str) -> bool:
        return address in view["approved"] or address in self._options.candidates

    def _block_if_source_unapproved(self, view: GuardViewData) -> GuardViewData:
        """Return the cluster state `view`, with an obstacle that blocks automatic failover if no administrator has
        approved the source's address. Without that approval, the guard cannot log in to make the old source read-only.
        """
        source = view["source"]
        if view["obstacle"] or not source or self._is_address_approved(view, source):
            return view
        why = f"no administrator has approved the source's address (`{format_approve_address_command(source)}`)"
        return _with_obstacle(view, FailoverObstacle(FailoverObstacleKind.UNAPPROVED, why))

    def _check_commit_safety(self, view: GuardViewData, asked_at: float) -> FailoverObstacle | None:
        """Return this guard's own reason to fear that a failover would lose commits; see the module `witness`.

        `view` answers a report that was sent after the Unix time `asked_at`. If the guard has seen semi-sync off, it
        tells the relay.
        """
        source = view["source"]
        for watcher in self._watchers.values():
            watcher.is_relay_away = False
        is_missed = view["reach"] in {"lost", "unknown"}
        if is_missed and source in self._watchers and self._testimony.evidence_for_source(source).is_stuck:
            self._watchers[source].look_for_stuck_source()
        is_checked = view["is_checked_since_outage"]
        if is_checked:
            self._testimony.update_evidence(source, lambda each: each.updated_with_checked_view(asked_at=asked_at))
        known = self._testimony.evidence_for_source(source)
        safety, doubt = known.assess(time.time(), view.get("seconds_since_outage"), is_checked=is_checked)
        if safety is CommitSafety.UNKNOWN:
            return unknown_safety_obstacle(self._explain_unknown_safety(view, doubt))
        # Commits also wait for a receiver that is stopped.
        if doubt and (view["semi_sync"] or known.has_left):
            self._report_possibly_lost_commits(view, doubt)
            return unsafe_commits_obstacle(doubt)
        if safety is CommitSafety.SAFE:
            self._testimony.update_evidence(
                source,
                lambda each: each.updated_with_safe_view(time.time(), asked_at=asked_at).updated_with_reach(
                    view["reach"]
                ),
            )
        elif view["reach"] == "heard":
            self._testimony.update_evidence(source, lambda each: each.reset_as_safe(asked_at))
        return None

    def _require_safe_commits(self, source: str, candidate: str) -> None:
        """Suspend a promotion if the emergency exit may have been taken since the guard decided on it.

        A guard that has stalled may have missed a whole outage of the relay. The main loop decides how to go on.
        """
        asked_at = time.time()
        if self._testimony.evidence_for_source(source).is_current(asked_at):
            return
        view = self._send_report({"name": self._options.name, "source": source, "candidate": candidate})
        if obstacle := self._check_commit_safety(view, asked_at):
            raise ConcurrentPromotionError(f"the promotion of {candidate} stops: {remove_backticks(obstacle.text)}")

    def _explain_unknown_safety(self, view: GuardViewData, reason: str) -> str:
        """Add the operator's choices to `reason` if the source is lost."""
        if view["reach"] != "lost":
            return reason
        text = f"{reason}. Bring the source back if you can"
        if command := self._format_promotion_command():
            command += " --accept-loss"
            text += f". Otherwise promote by hand, which gives up any commits that the relay lacks: `{command}`"
        return text

    def _format_promotion_command(self) -> str:
        """Return the command that promotes the best candidate by hand, or "" if none is fit."""
        judged = self._assess_promotion_candidates(self._view) if self._view else []
        fit = [each.address for each in rank_for_failover(judged) if each.is_promotable]
        if not fit:
            return ""
        tls = self._account.login_policy.tls_command_line_options()
        # No person knows the password of the account that `setup` makes for the guards.
        user = "USER" if self._account.user == GUARD_USER else self._account.user
        return " ".join([format_promotion_command(fit[0], user), *map(quote_shell_word, tls)])

    def _report_possibly_lost_commits(self, view: GuardViewData, doubt: str) -> None:
        """Tell the cluster why the source may have confirmed commits that the relay lacks (`doubt`). Once the cluster
        has stored the reason, clear this guard's local copy. Any thread may call this method.
        """
        source, asked_at = view["source"], time.time()
        try:
            self._member.api.put_binlog_syncer_unsafe(
                {"source": source, "reason": doubt}, channel=self._channel, seconds=ADMIN_API_TIMEOUT_SECONDS
            )
        except AdminApiError:
            return
        self._testimony.update_evidence(source, lambda each: each.reset_as_safe(asked_at))

    def _handle_relay_outage(self) -> None:
        """React to an unreachable kingbus cluster: notify the threads that poll the database servers, and save to a
        file any evidence that the source ran without semi-sync. The evidence then survives a restart of the guard.
        """
        for watcher in self._watchers.values():
            watcher.is_relay_away = True
        try:
            self._testimony.save_if_commits_may_be_unsafe()
        except OSError as error:
            self._report_if_changed(
                "testimony",
                "cannot save the evidence that the source may have run without semi-sync, so "
                f"a restart of this guard would forget it: {error}",
            )

    def _adopt_cluster_state(self, view: GuardViewData) -> None:
        """Store the cluster state that the leader has just sent to this guard. Start a polling thread for each new
        database server, and register the `--candidate` servers with the cluster.
        """
        self._view = view
        self._failures.note_view(view, self._options.name, has_hook=self._options.after_promotion_hook is not None)
        entries = self._known_servers_by_address(view)
        if (news := (entries, view["reach"], view["source"])) != self._news:
            self._news = news
            for watcher in self._watchers.values():
                watcher.has_news.set()
        for entry in entries.values():
            if entry.address not in self._watchers:
                options = replace(self._options.rejoin_options, address=entry.address)
                watcher = ServerWatcher(
                    GuardStepExecutor(
                        self._member, options, self._may_act_on_cluster_state, self._report, self._failures
                    ),
                    self._testimony,
                )
                self._watchers[entry.address] = watcher
                threading.Thread(target=self._poll_server_until_stopped, args=(watcher,), daemon=True).start()
        permitted = {each["address"] for each in view["instances"] if each["may_promote"]}
        self._unrecorded = [each for each in self._unrecorded if each not in permitted]
        self._warn_of_overridden_marks(view)
        if not view.get("keeps_instances") or self._said.get("record"):
            return
        try:
            for address in self._unrecorded:
                self._member.api.put_instances(
                    {"address": address, "may_promote": True}, channel=self._channel, seconds=ADMIN_API_TIMEOUT_SECONDS
                )
        except AdminApiError as error:
            if error.status in _REJECTED_HTTP_STATUSES:
                self._report_if_changed(
                    "record",
                    "the failover candidates given with --candidate are not recorded in the "
                    f"cluster: {error.explain()}",
                )

    def _warn_of_overridden_marks(self, view: GuardViewData) -> None:
        """Say once which `--candidate` servers the cluster has on record as not to be promoted."""
        for row in view["instances"]:
            # An address without an identity was never added, so nobody can have marked it.
            if row["identity"] and (address := row["address"]) in self._unrecorded:
                self._report_if_changed(
                    f"candidate {address}",
                    f"warning: {address} was not recorded as a candidate, or was added with --no-promote; --candidate "
                    "overrides that, for all guards. To forbid its promotion, restart this guard without that "
                    f"candidate, and run: {format_instance_add_command(address)} --no-promote",
                )

    def _known_servers_by_address(self, view: GuardViewData) -> dict[str, DatabaseInstance]:
        """Return the database servers that the guard watches, by address. These are the servers registered with the
        cluster, plus the source, former sources and `--candidate` servers that are not registered yet.
        """
        rows, parsed = view["instances"], self._parsed_instances
        if parsed[0] != rows:
            parsed = rows, {each["address"]: DatabaseInstance.from_api_row(each) for each in rows}
        self._parsed_instances, found = (rows, parsed[1]), dict(parsed[1])
        for address in view["awaiting_rejoin"]:
            found.setdefault(address, DatabaseInstance(address=address, role=ROLE_FORMER_SOURCE, awaits_rejoin=True))
        if view["source"] not in found:
            found[view["source"]] = DatabaseInstance(address=view["source"], role=ROLE_SOURCE)
        for address in self._unrecorded:
            found[address] = replace(found.get(address, DatabaseInstance(address=address)), may_promote=True)
        found.pop("", None)
        return found

    def _poll_server_until_stopped(self, watcher: ServerWatcher) -> None:
        """Repeatedly poll one database server and correct its role, until the guard stops.
        This method runs in its own thread, and an unexpected exception here stops the whole guard.
        """
        due_at, last = 0.0, None
        try:
            while self._wait_for_next_poll(watcher, due_at) and (view := self._view) is not None:
                if (entry := self._known_servers_by_address(view).get(watcher.server.address)) is None:
                    watcher.server.close()
                    continue
                news = entry, view["reach"] if entry.role == ROLE_SOURCE else view["source"]
                if news != last or time.monotonic() >= due_at:
                    if not is_server_recorded(view, entry):
                        entry = replace(entry, started=watcher.steps.started)
                    pause = watcher.poll_and_act(view, entry)
                    due_at, last = time.monotonic() + pause, news
                    seen = self._testimony.evidence_for_source(entry.address).seen
                    if seen and view["reach"] == "lost" and not watcher.is_relay_away:
                        # Tell the cluster from this polling thread that the source may have committed without
                        # semi-sync, because the main thread may be busy with a promotion.
                        self._report_possibly_lost_commits(view, seen)
        except Exception as error:  # noqa: BLE001 - raised by `run`
            self._crash = error

    def _wait_for_next_poll(self, watcher: ServerWatcher, due_at: float) -> bool:
        """Wait for `due_at` or for news from the leader. Return False if the guard has stopped."""
        if watcher.has_news.wait(max(LEADER_REPORT_INTERVAL_SECONDS, due_at - time.monotonic())):
            # Let the main thread act on the news first.
            self._ended.wait(LEADER_REPORT_INTERVAL_SECONDS / 2)
            watcher.has_news.clear()
        return not self._ended.is_set()

    def _may_act_on_cluster_state(self, view: GuardViewData) -> bool:
        """Return whether a thread may change a database server based on the cluster state `view`.
        The cluster's leader must have just confirmed that state, and this guard must not be in the middle of a
        promotion.
        """
        latest = self._view or view
        keys = "source", "promotion", "maintenance_until"
        is_same = all(latest.get(key) == view.get(key) for key in keys)
        is_current = is_same and self._known_servers_by_address(latest) == self._known_servers_by_address(view)
        return is_current and time.monotonic() < self._idle_until

    def _seconds_since_source_lost(self, view: GuardViewData) -> float:
        if view["reach"] in {"heard", "reached"} or (self._lost and self._lost[0] != view["source"]):
            self._lost = None
        if view["reach"] == "lost" and self._lost is None:
            self._lost = view["source"], awake.now()
        return awake.now() - self._lost[1] if self._lost else 0.0

    def _assess_promotion_candidates(self, view: GuardViewData) -> list[PromotionAssessment]:
        """Assess for each known database server whether it could be promoted to source in a failover. Servers named
        with `--candidate` come first in the result, in the order given.
        """
        entries, named = self._known_servers_by_address(view), self._options.candidates
        found = [entries.pop(each) for each in named if each in entries]
        # Also judge the database servers that --candidate does not name. They are never promoted, but their MySQL
        # versions affect which candidate is best.
        found += [replace(each, may_promote=False) if named else each for each in entries.values()]
        judged = [self._watchers[each.address].sight.judge_as_candidate(each) for each in found]
        unknown = {row["address"]: row["unknown_to_proxies"] for row in view["instances"]}
        judged = [
            replace(each, unknown_to_proxies=unknown.get(each.address, 0), trouble=self._find_trouble(each, view))
            for each in judged
        ]
        return [self._comparer.apply_to(each, view["source"]) for each in judged]

    def _find_trouble(self, found: PromotionAssessment, view: GuardViewData) -> str:
        sight = self._watchers[found.address].sight
        silent_seconds = 0.0 if sight.error else awake.now() - sight.polled_at
        return found.trouble or find_trouble(found.address, view, silent_seconds=silent_seconds)

    def _encode_facts(self, view: GuardViewData, address: str, facts: DatabaseServerFacts) -> dict[str, Any]:
        encoded, likeness = self._watchers[address].encode_facts(facts), self._comparer.get(view["source"], address)
        if self._options.start_watch is not None:
            encoded = self._options.start_watch.add_to(encoded, address, persists_read_only=bool(facts.persisted))
        return likeness.add_to(encoded) if likeness else encoded

    def _exchange_state_with_leader(self, *, is_leaving: bool = False) -> GuardViewData:
        body: GuardReport = {"name": self._options.name, "is_leaving": is_leaving}
        obstacle = None
        if self._view is not None:
            candidate, obstacle = self._find_failover_target_or_obstacle(self._view)
            if obstacle and obstacle.kind is FailoverObstacleKind.SAFETY_UNKNOWN:
                known = self._testimony.evidence_for_source(self._view["source"])
                obstacle = replace(obstacle, seconds=known.count_unwatched_seconds(time.time()))
            body |= {"source": self._view["source"], "candidate": candidate}
            body["obstacle"] = escape_and_truncate(obstacle.text, 3000) if obstacle else ""
            if not self._said.get("relay"):
                sights = {each: self._watchers[each].sight for each in self._known_servers_by_address(self._view)}
                body["facts"] = {
                    address: self._encode_facts(self._view, address, sight.server_state) if sight.server_state else None
                    for address, sight in sights.items()
                    if sight.is_still_valid
                }
                # The leader would take a poll that has failed just once for a failing login.
                source, is_heard = self._view["source"], self._view["reach"] == "heard"
                if candidate and is_heard and not body["facts"].get(source):
                    body["facts"].pop(source, None)
        if obstacle is not None:
            body |= {"obstacle_kind": obstacle.kind.value, "obstacle_seconds": obstacle.seconds}
            body["obstacle_cause"] = escape_and_truncate(obstacle.cause, 3000)
        if revision := self._options.read_secrets_revision():
            body["secrets_revision"] = revision
        return self._send_report(body)

    def _send_report(self, body: GuardReport) -> GuardViewData:
        view = self._member.api.post_binlog_syncer_guard_report(
            body, channel=self._channel, seconds=ADMIN_API_TIMEOUT_SECONDS
        )
        self._member.note_answer_of_leader()
        return view

    def _find_failover_target_or_obstacle(self, view: GuardViewData) -> tuple[str, FailoverObstacle | None]:
        """Return the replica that a failover would promote now and None, or "" and the obstacle."""
        source = self._watchers.get(view["source"])
        return assess_failover_readiness(
            view,
            self._assess_promotion_candidates(view),
            source.login if source else Login(),
            cool_down=self._options.cool_down_seconds,
        )

    def _explain_candidate_choice(
        self, chosen: str, view: GuardViewData, judged: Sequence[PromotionAssessment], failed: Sequence[str]
    ) -> ExplainChoice:
        """Build the admin API request that explains why the guard promotes the replica `chosen` instead of the other
        database servers.
        """
        others = [each for each in judged if each.address != view["source"]]
        excluded = dict.fromkeys(
            failed, "its promotion has just failed; the output of `kingbus source guard` shows why"
        )
        if named := self._options.candidates:
            unnamed = [each.address for each in others if each.address not in named]
            excluded |= dict.fromkeys(unnamed, "the guard's --candidate options do not name it")
        reasons = explain_candidate_choice(chosen, others, excluded)
        return {"candidate": chosen, "replaces": view["source"], "reasons": reasons}

    def _perform_failover_decision(self, action: Action, view: GuardViewData) -> None:
        match action.action:
            case GuardAction.PROMOTE:
                self._promote_replica(action.candidate_address, view)
            case GuardAction.CALL_OFF:
                self._call_off(view, only_if_abandoned=True)
            case GuardAction.WATCH:
                self._report_if_changed("loss", "")
                self._report_if_changed("action", self._explain_kept_source(view["source"], action.obstacle))

    def _explain_kept_source(self, source: str, obstacle: FailoverObstacle | None) -> str:
        if obstacle is None:
            return ""
        text = f"{source} is lost, and is not replaced: {remove_backticks(obstacle.text)}"
        if obstacle.kind is FailoverObstacleKind.COMMITS_UNSAFE and (command := self._format_promotion_command()):
            text += f". Bring it back, or give those commits up: {command} --accept-loss"
        return text

    def _promote_replica(self, address: str, view: GuardViewData) -> None:
        record = view["promotion"]
        is_begun = record is not None and record["state"] in OPEN and record["candidate"] == address
        lost = f"a majority of the members cannot reach {view['source']}"
        if view["reach"] != "lost" or view.get("lost_commits"):
            lost = f"{view['source']} {view.get('lost_commits') or 'cannot be made writable'}"
        elif view.get("hung_source"):
            lost = f"{view['source']} cannot commit, because its disk hangs"
        elif suspect := self._known_servers_by_address(view)[view["source"]].suspect:
            lost = f"{view['source']} takes no writes, and is suspect: {suspect}"
        self._idle_until = 0.0
        if not is_begun:
            self._report_if_changed("loss", f"{lost}; promoting {address}")
        options = self._options.promotion_options
        options = replace(
            options,
            failover_request=replace(options.failover_request, candidate_address=address),
            stall_limit=partial(self._stall_limit, address, view),
            before_switch=partial(self._require_safe_commits, view["source"], address),
            former_source=self._reviewer.seen,
        )
        findings = self._collect_findings(address, view)
        promotion = Promotion(self._member, options, self._report, findings)
        try:
            with self._keep_reporting(view["source"], address):
                promotion.run()
        except ConcurrentPromotionError:
            # Another process holds the promotion lock on this replica, but has recorded no promotion for several
            # seconds. The lock is probably held by some slow operation, so try another replica.
            if (
                not is_begun
                and self._seconds_since_source_lost(view) > self._options.failover_delay_seconds + RETRY_SECONDS
            ):
                self._setbacks.note_taken_lock(address, awake.now())
            raise
        except KingbusError as error:
            if isinstance(error, AdminApiError) and error.code == OTHER_PROMOTION:
                # That says nothing against this candidate.
                self._report_operator_notes(promotion.notes)
                raise ConcurrentPromotionError(str(error)) from error
            self._setbacks.note_failure(address, awake.now())
            self._watchers[address].is_doubted = True
            self._report(f"{address} is not promoted: {error.explain()}")
            self._report_operator_notes(promotion.notes)
            return
        self._report(f"promoted {address}")
        self._report_operator_notes(promotion.notes)
        # Run the operator's after-promotion hook in its own thread, so that a hanging hook cannot block the guard's
        # main loop.
        threading.Thread(target=self._run_hook, args=(address,), daemon=True).start()

    def _run_hook(self, address: str) -> None:
        """Run the hook once, since it may not be safe to repeat, and tell the leader how it has ended."""
        hook, name = self._options.after_promotion_hook, self._options.name
        if hook is None:
            self._failures.note_hook(address, f"the guard {name} had no --hook, unlike others", only_if_due=True)
            return
        try:
            failure = f"ended with {status} as its exit code" if (status := hook(address)) else ""
        except OSError as error:
            failure = f"could not be started: {error}"
        if failure:
            self._report(f"the hook {failure}")
        self._failures.note_hook(address, failure and f"the hook of the guard {name} {failure}")

    @contextmanager
    def _keep_reporting(self, source: str, candidate: str) -> Iterator[None]:
        """Report from a thread during a promotion, so that the leader does not miss this guard."""
        body: GuardReport = {"name": self._options.name, "source": source, "candidate": candidate}
        ended = threading.Event()

        def repeat() -> None:
            while not ended.wait(BUSY_REPORT_INTERVAL_SECONDS):
                with suppress(KingbusError):
                    self._send_report(body)

        threading.Thread(target=repeat, daemon=True).start()
        try:
            yield
        finally:
            ended.set()

    def _report_operator_notes(self, notes: Sequence[str]) -> None:
        for note in notes:
            self._report(f"note: {note}")

    def _report_if_changed(self, topic: str, text: str) -> None:
        """Print the guard's status message `text` only if it differs from the previous message on the same `topic`, so
        that the polling loop does not repeat itself.
        """
        if text and text != self._said.get(topic):
            self._report(text)
        self._said[topic] = text

    def _set_auto_failover_expected(self, *, is_guarded: bool) -> None:
        self._member.api.put_binlog_syncer_guard(
            {"is_guarded": is_guarded}, channel=self._channel, seconds=ADMIN_API_TIMEOUT_SECONDS
        )

    def _announce_guard_shutdown(self) -> None:
        """Tell the cluster's leader that this guard is stopping. If it was the last guard, also record that automatic
        failover is no longer expected for this channel.
        """
        self._ended.set()
        with suppress(KingbusError):
            if not self._exchange_state_with_leader(is_leaving=True)["guards"]:
                self._set_auto_failover_expected(is_guarded=False)
