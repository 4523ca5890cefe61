"""Carries out the guard's actions on a single database server, such as making it read-only or reattaching it as a
replica, and updates the cluster's record of that server.
"""

import time
from collections.abc import Callable
from concurrent.futures import wait
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from typing import Any, Final, cast

from kingbus.admin.api.client import AdminApiError
from kingbus.base.api_types import EditInstance, GuardViewData, PromotionData
from kingbus.base.background import run_in_daemon_thread
from kingbus.base.errors import KingbusError
from kingbus.base.texts import escape_and_truncate
from kingbus.failover.channel import change
from kingbus.failover.channel.change import change_channel
from kingbus.failover.channel.locks import PROMOTION_LOCK_NAME, REJOIN_LOCK_NAME, ServerBusyError, exclusive
from kingbus.failover.guard.failures import FailureReporter
from kingbus.failover.guard.rule import (
    GuardAction,
    decide_server_action,
    find_channel_needing_short_timeout,
    has_given_up_connecting,
    is_server_action_outdated,
    list_channels_to_move,
)
from kingbus.failover.placement.move import repoint
from kingbus.failover.promotion.settings import restore_lent_settings
from kingbus.failover.rejoin.options import PossiblyConfirmedCommitsError, RejoinOptions, ReseedRequiredError
from kingbus.failover.rejoin.runner import FormerSourceRejoiner, fence
from kingbus.failover.semi_sync import on as semi_sync
from kingbus.failover.shared import events, package_upgrade, statements
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.observations import EventSchedulerState, PromotionError
from kingbus.failover.shared.old_source import OldSourceController
from kingbus.failover.shared.relay import (
    count_other_replicas,
    is_relay_source,
    parse_event_schedule,
    serialize_event_schedule,
)
from kingbus.mysql.servers import attachment
from kingbus.mysql.servers.errors import ServerConnectionLostError, ServerRefusedError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.server import LOCK_SESSION_WAIT_TIMEOUT_SECONDS, AdminServerConnection
from kingbus.relay.state.guard_failures import Task
from kingbus.relay.state.instances import ROLE_SOURCE, DatabaseInstance
from kingbus.relay.state.promotion import OPEN

RETRY_SECONDS_MAX: Final = 15.0
CONFIRMATION_SECONDS_MAX: Final = 3.0
"""How long the guard waits for the cluster's leader to confirm an action at a server."""
_CONFIRMATION_NAME: Final = "(confirmation)"
"""The name under which a guard asks for the cluster state outside its periodic report. No guard has this name, so the
request replaces no guard's report.
"""
REPLICA_REPOINT_COOLDOWN_SECONDS: Final = 5.0
"""How long the guard waits after pointing a replica at another relay node before moving the replica again. The pause
avoids constant switching when the replica cannot reach any node.
"""
_UPGRADE_SLACK_SECONDS: Final = 3.0
"""Covers the time from an upgrade's change of the table of events to its stop of the scheduler, and rounding."""
_TASK_AND_OUTCOME_BY_ACTION: Final = {
    GuardAction.PROTECT: (Task.PROTECT, "protected by semi-sync"),
    GuardAction.OPEN: (Task.OPEN, "made writable"),
    GuardAction.FENCE: (Task.FENCE, "made read-only"),
    GuardAction.REJOIN: (Task.REJOIN, "rejoined"),
    GuardAction.MOVE: (Task.MOVE, "moved to another node"),
    GuardAction.SHORTEN_TIMEOUT: (Task.SHORTEN_TIMEOUT, "given a short timeout for silent nodes"),
}


def is_server_recorded(view: GuardViewData, entry: DatabaseInstance) -> bool:
    rows = view["instances"] if view.get("keeps_instances") else []
    return any(row["address"] == entry.address for row in rows)


def _find_saved_events(view: GuardViewData, record: PromotionData | None) -> EventSchedulerState | None:
    saved = view["schedule"]
    if saved is None and record is not None and record["candidate"] == view["source"]:
        # No guard has seen the source's events since its promotion.
        saved = record["schedule"]
    return parse_event_schedule(saved)


def _run_while_pinging_lock_session(server: AdminServerConnection, work: Callable[[], None]) -> None:
    """Run `work` in another thread, and meanwhile ping `server`, so that the idle MySQL session does not time out and
    lose its GET_LOCK() lock. `work` must use its own connections.
    """
    done = run_in_daemon_thread(work)
    # Ping the session that holds the named lock, and ignore its loss. Undoing a former source's transactions kills all
    # sessions, but no promotion can run during that time.
    with suppress(KingbusError):
        while not wait([done], timeout=LOCK_SESSION_WAIT_TIMEOUT_SECONDS / 3).done:
            server.rows("SELECT 1")
    done.result()


@dataclass(eq=False, repr=False)
class GuardStepExecutor:
    """Performs the guard's actions, such as making a server read-only or reattaching it as a replica, on one database
    server, in one thread.

    Before each action, the callback `may_act` is asked whether the cluster state that led to the action is still
    current. That answer may be seconds old, so the cluster's leader is also asked just before the server is changed.
    """

    member: ClusterConnection
    options: RejoinOptions
    may_act: Callable[[GuardViewData], bool]
    report: Callable[[str], None]
    failures: FailureReporter

    def __post_init__(self) -> None:
        self.started = 0
        """The database server's last known start time. It is kept in memory only while the cluster has no record of
        this server in which to store it.
        """
        self.ours = frozenset[str]()
        """The addresses and identities of the relay and its sources, as of the last poll."""
        self._failure: tuple[object, str] = None, ""
        self._retry_at = self._pause = 0.0
        self._scheduler_seen_at = time.monotonic()

    def try_perform_action(
        self, do: GuardAction, view: GuardViewData, entry: DatabaseInstance, facts: DatabaseServerFacts
    ) -> bool:
        """Perform one action at the server, and return whether it succeeded. Each failure lengthens its pause."""
        self._end_failures(do, view, facts)
        attempt = do, facts.started, facts.guards, view["source"], view.get("leaving_listeners")
        if attempt != self._failure[0]:
            self._retry_at = self._pause = 0.0
        if do is GuardAction.WATCH or time.monotonic() < self._retry_at or not self.may_act(view):
            return False
        try:
            self._perform_action(do, view, entry, facts)
        except ServerConnectionLostError, ServerBusyError:
            return False
        except KingbusError as error:
            if isinstance(error, ServerRefusedError) and error.is_full:
                # The database server has reached max_connections, so retry the action at the next poll.
                return False
            task, undone = _TASK_AND_OUTCOME_BY_ACTION.get(do, (None, "recorded"))
            if error.explain() != self._failure[1]:
                self.report(f"{entry.address} is not {undone}: {error.explain()}")
            # The status has its own problems for a relay that does not answer.
            is_relay_away = isinstance(error, AdminApiError) and not 400 <= error.status < 500
            if task is not None and not is_relay_away:
                self.failures.note_failure(view, entry, task, error)
            self._failure = attempt, error.explain()
            self._pause = min(4 * self._pause or 1.0, RETRY_SECONDS_MAX)
            self._retry_at = time.monotonic() + self._pause
            return False
        self._failure = None, ""
        if do is GuardAction.MOVE:
            self._failure, self._retry_at = ((attempt, ""), time.monotonic() + REPLICA_REPOINT_COOLDOWN_SECONDS)
        return True

    def _end_failures(self, do: GuardAction, view: GuardViewData, facts: DatabaseServerFacts) -> None:
        """End the failures of the tasks that the server no longer needs, whoever has done them."""
        done = [Task.LOG_IN]
        if facts.runs_events:
            done.append(Task.START_EVENTS)
        # At other times a guard holds back from work that is still needed.
        is_promoting = view["promotion"] is not None and view["promotion"]["state"] in OPEN
        if view["reach"] == "heard" and not (is_promoting or view.get("maintenance_until")):
            done += [task for action, (task, _) in _TASK_AND_OUTCOME_BY_ACTION.items() if action is not do]
        self.failures.note_done(view, self.options.address, done)

    def _note_idle_events(self, view: GuardViewData, entry: DatabaseInstance, why: str) -> None:
        """Report that the source's scheduled events stay off. The guard does not try again."""
        self.report(f"note: {why}")
        hint = f"at {entry.address}: {statements.set_event_scheduler_statement('ON')}"
        self.failures.note_failure(view, entry, Task.START_EVENTS, KingbusError(why, hint=hint), after_seconds=0)

    def _perform_action(
        self, do: GuardAction, view: GuardViewData, entry: DatabaseInstance, facts: DatabaseServerFacts
    ) -> None:
        if do is GuardAction.NOTE_START:
            self._update_instance_record(view, entry, identity=facts.uuid, started=facts.started)
            return
        if do is GuardAction.MOVE:
            self._repoint_replica_to_other_node(view, facts)
            return
        with closing(self.options.account.create_server_connection(self.options.address)) as server:
            # Nobody may promote the server meanwhile. A fence or a rejoin takes the rejoin lock in its own session.
            if not server.acquire_named_lock(PROMOTION_LOCK_NAME):
                raise ServerBusyError(f"another command or a guard holds the promotion lock of {server.address}")
            if not self._is_action_confirmed_by_leader(view):
                return
            if entry.awaits_rejoin and facts.is_full and do in {GuardAction.FENCE, GuardAction.REJOIN}:
                self._free_connections(server, facts)
            if do is GuardAction.NOTE_WIPE:
                # Mark the server's data as wiped only if nobody holds the rejoin lock. Reattaching a former source
                # resets its GTIDs too, which would look like a wipe.
                if server.acquire_named_lock(REJOIN_LOCK_NAME):
                    self._update_instance_record(view, entry, is_wiped=True)
                    self.report(
                        f"{entry.address} was wiped, and is left alone by the guard until its data has been restored"
                    )
            elif do is GuardAction.SHORTEN_TIMEOUT:
                with exclusive(server, seconds=0):
                    self._shorten_net_timeout(server)
            elif entry.role == ROLE_SOURCE:
                self._perform_action_on_source(do, server, view, entry, facts.started)
            elif do is GuardAction.FENCE:
                _run_while_pinging_lock_session(server, lambda: self._make_server_read_only(facts))
            else:
                _run_while_pinging_lock_session(server, lambda: self._rejoin_as_replica(view, entry, facts))

    def _free_connections(self, server: AdminServerConnection, facts: DatabaseServerFacts) -> None:
        """End the waiting commits that fill a former source. `server` has the only connection that is left there."""
        now = look(server, is_brief=True)
        if now.uuid == facts.uuid and now.is_writable and now.semi_sync is not None and now.semi_sync.waiting:
            old = OldSourceController(server, report=self.report)
            old.force_read_only()
            old.release_global_read_lock()

    def _repoint_replica_to_other_node(self, view: GuardViewData, facts: DatabaseServerFacts) -> None:
        # Use a short timeout, because this thread also polls the replica, and a failover needs recent poll results.
        sources = self.member.api.get_binlog_server_nodes(channel=self.options.channel, seconds=2)
        gone = {*view["leaving_listeners"], *view["removed_listeners"]}
        stuck = {link.address: link for link in list_channels_to_move(view, facts, self.ours)}
        # A replica that has received nothing since its last move tries the nodes in turn, because it may be unable to
        # reach any of the least used ones.
        has_worked = any(link.read_until[0] for link in stuck.values())
        load = count_other_replicas(self.member, self.options.channel, facts.server_id) if has_worked else None
        nodes = {each: attachment.choose_next_relay_node(sources, each, gone=gone, load=load) for each in stuck}
        if not any(nodes.values()):
            raise KingbusError(
                f"it cannot reach {', '.join(stuck)}, which is no member's listener, or the only one left"
            )
        with exclusive(server := self.options.account.create_server_connection(self.options.address), seconds=0):
            facts = look(server)  # The channels may have changed since the last poll.
            for link in list_channels_to_move(view, facts, self.ours):
                node = nodes.get(link.address)
                if node and self.may_act(view) and self._is_action_confirmed_by_leader(view):
                    wanted = replace(link, receives="Connecting") if has_given_up_connecting(facts, link) else link
                    repoint(server, facts, wanted, node, sources)
                    why = "must leave the node at" if link.address in gone else "cannot reach"
                    self.report(f"{facts.address} {why} {link.address}; moved it to {node}")

    def _shorten_net_timeout(self, server: AdminServerConnection) -> None:
        facts = look(server)
        link = find_channel_needing_short_timeout(facts)
        if link is None or change.is_monitor_busy(server):
            raise ServerBusyError(f"the channel of {server.address} is changing")
        name, seconds = facts.dialect.net_timeout_variable, attachment.NET_TIMEOUT_SECONDS
        # Find a missing privilege before replication is stopped.
        server.ask(f"SET GLOBAL {name} = @@GLOBAL.{name}")
        change_channel(server, link, {"HEARTBEAT_PERIOD": "1"}, f"SET GLOBAL {name} = {seconds}")
        self.report(f"note: set {name} to {seconds} at {server.address}, in case a node goes silent")

    def _is_action_confirmed_by_leader(self, view: GuardViewData) -> bool:
        """Fetch the cluster state anew, and return whether an action that was chosen from `view` still applies. Raises
        AdminApiError.

        `view` is older than the poll of the server. An operator may have begun maintenance and then started the server
        in between, or another guard may have acted.
        """
        # The leader answers the report of a leaving guard without its long poll, and does not keep the report. Unlike
        # the status, that reply states the maintenance period.
        latest = self.member.api.post_binlog_syncer_guard_report(
            {"name": _CONFIRMATION_NAME, "is_leaving": True},
            channel=self.options.channel,
            seconds=CONFIRMATION_SECONDS_MAX,
        )
        return not is_server_action_outdated(view, latest, self.options.address)

    def _perform_action_on_source(
        self, do: GuardAction, server: AdminServerConnection, view: GuardViewData, entry: DatabaseInstance, started: int
    ) -> None:
        facts = look(server)
        if facts.started != started:
            # Do nothing, because the source has restarted again since the last poll, and the relay has not yet checked
            # whether that restart lost commits.
            return
        status = self.member.api.get_binlog_syncer_status(channel=self.options.channel)
        record = status["promotion"]
        is_settled = record is None or record["state"] not in OPEN
        is_source = is_settled and is_relay_source(status, facts)
        if not is_source or decide_server_action(view, entry, facts, frozenset()) is not do:
            return
        if do is GuardAction.FENCE:
            with closing(OldSourceController(server, report=self.report)) as source:
                source.force_read_only()
        elif do is GuardAction.PROTECT and status["semi_sync"]:
            semi_sync.enable_safe_semi_sync(server)
            self.report(f"the source {entry.address} has restarted; semi-sync is on again")
        elif do is GuardAction.OPEN and status["status"] == "running":
            spared = {self.options.account.user, status["mysql_user"]}
            if names := restore_lent_settings(self.member, self.options.channel, server, spared):
                self.report(f"gave {entry.address} its {', '.join(names)} again; add that to its my.cnf")
            server.execute_statements(statements.make_writable_statements(facts))
            self.report(f"{entry.address} has restarted with all commits, and is writable again")
            for note in events.resume_after_restart(server, facts, _find_saved_events(view, record)):
                self._note_idle_events(view, entry, note)

    def _make_server_read_only(self, facts: DatabaseServerFacts) -> None:
        fence(self.member, replace(self.options, address=facts.address, identity=facts.uuid), self.report)

    def _rejoin_as_replica(self, view: GuardViewData, entry: DatabaseInstance, facts: DatabaseServerFacts) -> None:
        options = replace(self.options, identity=facts.uuid, undo_unreplicated=entry.awaits_rejoin)
        rejoin = FormerSourceRejoiner(self.member, options, self.report)
        try:
            rejoin.run()
        except (PossiblyConfirmedCommitsError, ReseedRequiredError) as error:
            # The former source cannot be reattached automatically. If its binary log is empty, there are no
            # transactions to rescue, so record its data as wiped.
            if facts.executed == facts.purged:
                self._update_instance_record(view, entry, is_wiped=True)
            else:
                why = error.explain() if isinstance(error, ReseedRequiredError) else str(error)
                self._update_instance_record(view, entry, held=escape_and_truncate(why, 3000), started=facts.started)
            raise
        # The former source could not be reattached as a replica, because the guard's MySQL user lacks privileges. Still
        # try to make the server read-only, so that applications cannot write to it.
        except PromotionError:
            if entry.awaits_rejoin and facts.is_writable:
                self._make_server_read_only(facts)
            raise
        for note in rejoin.notes:
            self.report(f"note: {note}")

    def _update_instance_record(self, view: GuardViewData, entry: DatabaseInstance, **fields: Any) -> None:
        if is_server_recorded(view, entry):
            body = {"address": entry.address, "if_role": entry.role, **fields}
            self.member.api.put_instances(cast("EditInstance", body), channel=self.options.channel)
        else:
            self.started = fields.get("started", 0)

    def save_scheduled_events(
        self, source: AdminServerConnection, facts: DatabaseServerFacts, view: GuardViewData
    ) -> None:
        """Save the list of the source's scheduled events (CREATE EVENT) in the relay cluster. A failover needs the list
        to enable the events on the new source, and cannot read it from a dead source.
        """
        record = view["promotion"]
        if facts.guards or (record is not None and record["state"] in OPEN):
            # Do not save the source's scheduled events (CREATE EVENT) while the source is read-only or a promotion is
            # running, because a promotion disables the events and enables them on the new source.
            return
        if self._resume_events_after_upgrade(source, facts, view, _find_saved_events(view, record)):
            facts = replace(facts, runs_events=True)
        found = events.read_scheduled_events(source, facts)
        if found is not None and found != parse_event_schedule(view["schedule"]):
            self.member.api.put_binlog_syncer_guard(
                {"is_guarded": True, "source": view["source"], "schedule": serialize_event_schedule(found)},
                channel=self.options.channel,
            )

    def _resume_events_after_upgrade(
        self,
        source: AdminServerConnection,
        facts: DatabaseServerFacts,
        view: GuardViewData,
        saved: EventSchedulerState | None,
    ) -> bool:
        """Start the event scheduler if `mariadb-upgrade` has stopped it, and return whether it did.

        Debian runs that program in the background, so it may end after a guard has opened the restarted source.
        A scheduler that an operator has stopped stays off.
        """
        unseen = time.monotonic() - self._scheduler_seen_at + _UPGRADE_SLACK_SECONDS
        has_stopped = facts.dialect.is_mariadb and saved is not None and saved.is_scheduler_on and not facts.runs_events
        is_resumed = has_stopped and package_upgrade.has_reset_scheduler(source, within_seconds=unseen)
        if is_resumed:
            try:
                source.ask(statements.set_event_scheduler_statement("ON"))
            except ServerRefusedError as error:
                why = f"mariadb-upgrade has stopped the event scheduler of {source.address}: {error}"
                self._note_idle_events(view, DatabaseInstance(address=source.address, role=ROLE_SOURCE), why)
                is_resumed = False
            else:
                self.report(f"mariadb-upgrade has stopped the event scheduler of {source.address}; it runs again")
        self._scheduler_seen_at = time.monotonic()
        return is_resumed
