"""Runs `kingbus instance add`: checks the server, proves its login at the relay, and only then
changes the server.

Every change registers a callback that reverts it. If a step fails or the command is interrupted,
the callbacks run in reverse order. A repeated run finishes the work of a command that was killed.
"""

import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager, nullcontext, suppress
from dataclasses import replace
from http import HTTPStatus
from typing import Final

from kingbus.admin.api.client import AdminApiError
from kingbus.api_types import EditInstance
from kingbus.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.errors import KingbusError
from kingbus.procedures import contents, roles
from kingbus.procedures.adoption.checks import TemporaryObstacleError, check_server_can_be_moved
from kingbus.procedures.adoption.move import ChannelMover
from kingbus.procedures.adoption.plan import (
    AdoptionRequest,
    AttachPlan,
    AttachStep,
    plan_attachment,
)
from kingbus.procedures.adoption.probe import (
    RelayEndpoint,
    RelayLoginTest,
    remove_leftover_probe_channel,
)
from kingbus.procedures.adoption.semi_sync_replicas import receivers_paused
from kingbus.procedures.adoption.survey import AttachInspection, AttachInspector
from kingbus.procedures.loop import DeadlinePassedError, PollingLoop
from kingbus.procedures.member import ClusterConnection
from kingbus.procedures.rejoin import rewind, rights
from kingbus.procedures.rejoin.comparison import GtidHistoryComparer
from kingbus.procedures.rejoin.errors import InexactRewindError, OwnTransactionsError
from kingbus.procedures.rejoin.runner import (
    STOP_REPLICA_SECONDS_MAX,
    Rejoin,
    RejoinOptions,
    acquire_rejoin_lock,
    configuration_notes,
    rebuild_error,
)
from kingbus.procedures.shared import events, relay_users, statements
from kingbus.procedures.shared.catching_up import catch_up
from kingbus.procedures.shared.channels import Origin, identify_connected_server
from kingbus.procedures.shared.next_source import FailoverRequest
from kingbus.procedures.shared.observations import SettingsBeforeFence, is_temporary
from kingbus.procedures.shared.relay import PromotionRelayClient
from kingbus.procedures.shared.rights import check
from kingbus.servers.errors import ServerError, ServerRefusedError
from kingbus.servers.facts import DatabaseServerFacts
from kingbus.servers.look import look
from kingbus.servers.server import Server
from kingbus.source.choice.fitness import channel_connects_to
from kingbus.state.instances import INSTANCES_MAX, ROLE_SEEDING, DatabaseInstance
from kingbus.statements.statement import Table
from kingbus.texts import escape_and_truncate, quote_shell_word

CHECK_RETRY_SECONDS_MAX: Final = 20.0
"""How long `instance add` repeats a failed check whose cause, such as replication lag, may pass by
itself.
"""
CONNECT_SECONDS_MAX: Final = 30.0
APPLIER_WATCH_SECONDS: Final = 3.0
"""How long a newly attached replica is watched for an applier error if it commits no transaction,
as with a delayed replica.
"""
UNREGISTER_REPLICA_SECONDS_MAX: Final = 10.0
READ_ONLY_TRIES: Final = 5
THIRD_PARTY_TOOLS_NOTE: Final = (
    "pt-online-schema-change, pt-table-checksum and gh-ost must be told where replicas of the "
    "relay are: see docs/operating/tools.md"
)
_LOCK_WAIT_TIMEOUT: Final = 1205


class InstanceAddRun:
    """One run of `kingbus instance add`. All methods block and raise KingbusError. `report`
    receives a line for each step.
    """

    def __init__(
        self, member: ClusterConnection, options: RejoinOptions, report: Callable[[str], None]
    ) -> None:
        self.notes: list[str] = []
        self._member = member
        self._options = options
        self._report = report
        self._address = options.address
        self._request = FailoverRequest(candidate_address=options.address, channel=options.channel)
        self._relay = PromotionRelayClient(member, self._request)
        self._surveyor = AttachInspector(member, self._relay, options.account, options.channel)
        self._probe = RelayLoginTest(
            self._relay, user=options.replica_user, listeners=options.listeners
        )
        self._server = options.account.create_server_connection(options.address)
        self._wish = AdoptionRequest(
            command=f"kingbus instance add {quote_shell_word(options.address)} "
            f"--as {quote_shell_word(options.account.user)}",
            is_failover_candidate=bool(options.may_promote),
            relay_addresses=options.listeners,
            tls_settings=options.tls,
            has_explicit_replica_user=options.replica_user is not None,
        )
        self._suspects: Mapping[Table, object] = {}
        """The source's tables that appear to be missing or empty on the new replica. They are
        checked again after the replica has caught up.
        """

    def check_relay_login(self) -> None:
        """Check that the database server can log in at the relay as a replica, and raise
        KingbusError if not. Call this before removing the server's existing replication channels.
        """
        with closing(self._server):
            facts, entry = look(self._server), self._fetch_instance_record()
            own = self._relay.state().own
            link = next((each for each in facts.links if channel_connects_to(each, own)), None)
            if link is not None or not (facts.has_one_channel and facts.links):
                tls = self._options.tls if link else {**entry.tls, **self._options.tls}
                self._probe.find_working_endpoint(self._server, facts, link, tls)

    def run(self, *, is_dry: bool = False) -> None:
        """Attach and record the server. A dry run only reports the changes that it would make."""
        with closing(self._server):
            entry = self._fetch_instance_record()
            with self._adding_advice_to_errors():
                survey, planned = self._check_and_plan_move(entry, is_dry=is_dry)
                route = self._verify_relay_login(survey, planned, is_dry=is_dry)
            self.notes += planned.notes
            if is_dry:
                for change in planned.changes.values():
                    self._report(f"{self._address}: would {change}")
                self._report("the checks have passed, and nothing was changed")
            elif AttachStep.REJOIN in planned.changes:
                self._rejoin_former_source(route)
            else:
                stops = (
                    route is not None or planned.duplicates or AttachStep.START in planned.changes
                )
                with receivers_paused(self._server, but=planned.name) if stops else nullcontext():
                    self._apply_planned_changes(survey, planned, route)

    def _fetch_instance_record(self) -> DatabaseInstance:
        return roles.fetch_instance_by_address(self._member, self._options.channel, self._address)

    @contextmanager
    def _adding_advice_to_errors(self) -> Iterator[None]:
        """Complete the errors raised in the block: add "Nothing was changed" to a refusal, or the
        way to rebuild a server that needs a new copy.
        """
        try:
            yield
        except InexactRewindError as error:
            dialect = self._server.dialect()
            raise rebuild_error(self._options, dialect, str(error)) from error
        except KingbusError as error:
            if not isinstance(error, ServerError):
                error.args = (f"{error}. Nothing was changed",)
            raise

    def _check_and_plan_move(
        self, entry: DatabaseInstance, *, is_dry: bool
    ) -> tuple[AttachInspection, AttachPlan]:
        """Inspect the database server, and plan the changes that attach it to the relay. If a check
        fails only because of replication lag, retry for up to `CHECK_RETRY_SECONDS_MAX`.
        """
        self._check_server(entry)
        deadline = time.monotonic() + CHECK_RETRY_SECONDS_MAX
        while True:
            survey = self._surveyor.inspect_server(self._server)
            schedule = events.read_scheduled_events(self._server, survey.server_state)
            try:
                planned = plan_attachment(
                    survey, entry, self._wish, has_events=bool(schedule and schedule.events)
                )
                break
            except TemporaryObstacleError:
                if time.monotonic() >= deadline:
                    raise
                time.sleep(0.5)
        # Ask the relay to check that the server's transaction history matches the source's. This
        # request also shows early whether the operator has the API permission to register the
        # server. Ignore a mismatch on a MariaDB server with transactions from other sources,
        # because those look like a diverged history.
        may_differ = survey.foreign and survey.server_state.dialect.is_mariadb
        with suppress(InexactRewindError) if may_differ else nullcontext():
            GtidHistoryComparer(
                self._member, self._request, self._options.account
            ).check_rows_agree()
        if self._wish.is_failover_candidate:
            with nullcontext() if is_dry else self._marking_wiped_if_tables_missing():
                self._check_tables(survey, planned)
        return survey, planned

    def _check_server(self, entry: DatabaseInstance) -> None:
        """Raise an error if the database server must not become a replica of the relay, for example
        because it is the source, belongs to a replication group, or is older than MySQL 5.7.
        """
        member, options, server = self._member, self._options, self._server
        facts = look(server)
        acquire_rejoin_lock(server, waits=True)
        roles.check_not_source(member.api.get_binlog_syncer_status(channel=options.channel), facts)
        roles.check_not_in_replication_group(facts)
        if not facts.dialect.has_channels:
            raise KingbusError(
                f"{self._address} is older than MySQL 5.7",
                hint="attach the server manually with the statements from: kingbus replica "
                "sql --user USER --replica-version 5.6",
            )
        check(facts, rights.REQUIRED_PRIVILEGES)
        roles.check_new_replica_can_join(member, options.channel, options.account, server, facts)
        if (
            not entry.identity
            and len(roles.fetch_recorded_servers(member, options.channel)) > INSTANCES_MAX
        ):
            hint = "kingbus instance list"
            raise KingbusError(
                f"{INSTANCES_MAX} instances are recorded already, which is the maximum number of "
                "database servers",
                hint=hint,
            )
        if entry.role == ROLE_SEEDING:
            raise InexactRewindError(
                "the copying of data to this server has begun, and has not ended"
            )
        if facts.loading:
            raise KingbusError(
                f"{self._address}: {facts.loading}",
                hint="wait until the data import on that server has ended, then repeat the command",
            )
        if rewind.has_unfinished_rewind(server):
            again = options.account.command("rejoin", self._address)
            raise OwnTransactionsError(
                f"a rewind of {self._address} was interrupted while it was undoing the server's "
                "own transactions",
                hint=f"finish it: {again} --rewind",
            )

    def _check_tables(self, survey: AttachInspection, planned: AttachPlan) -> None:
        """Raise KingbusError if a server that is to become a failover candidate lacks tables of the
        source.

        If the server is not replicating and is behind the source, the decision is postponed until
        it has been attached to the relay and has caught up.
        """
        facts, link = survey.server_state, planned.replica_status
        if facts.filters or (link and (link.filters or link.delay)):
            # Skip the comparison of tables, because a replica with filters or a delay may lack
            # tables on purpose, and is never promoted anyway.
            return
        with self._connect_to_source() as source:
            try:
                self._suspects = contents.find_possibly_missing_tables(self._server, source)
            except ServerError as error:
                self.notes.append(
                    f"the replica's tables were not compared with the source's: {error}"
                )
            is_running = link and link.applies and link.receives == "Yes"
            if self._suspects and (is_running or not facts.missing_gtids(look(source).executed)):
                self._recheck_missing_tables()

    def _recheck_missing_tables(self) -> None:
        """Let the replica catch up with the source, and refuse it if the tables that seemed to be
        missing are still missing.
        """
        with self._connect_to_source() as source:
            catch_up(self._member, self._server, look(source).executed, self._report)
            # Reconnect to the source, because the wait may have exceeded its wait_timeout.
            source.close()
            lacking = contents.find_tables_still_missing(self._server, source, self._suspects)
        self._suspects = {}
        if lacking:
            raise _LacksTablesError(
                f"{self._address} must never be promoted to source, because it lacks these tables "
                "of the source, or their rows: "
                f"{escape_and_truncate(', '.join(map(str, lacking)), 300)}",
                hint="to attach the server with its present data, as a replica that is never "
                f"promoted, run: {self._wish.command} --no-promote",
            )

    def _connect_to_source(self) -> "closing[Server]":
        return closing(
            self._options.account.create_server_connection(
                self._relay.state().source, login_seconds=3.0
            )
        )

    def _verify_relay_login(
        self, survey: AttachInspection, planned: AttachPlan, *, is_dry: bool
    ) -> RelayEndpoint | None:
        """Prove that the server can log in at the relay, and return the route. Return None if the
        channel needs no change, or a dry run must skip the test.
        """
        if planned.changes.keys().isdisjoint({AttachStep.POINT, AttachStep.REJOIN}):
            return None
        facts = survey.server_state
        if self._options.replica_user is None and not planned.keeps_replication_user:
            advice = relay_users.USE_EXISTING_USER_HINT
            self._relay.user_name(
                relay_users.REPLICA_USER_PREFIX, facts.server_id, otherwise=advice
            )
        link = planned.replica_status
        is_receiving = any(each.receives != "No" for each in facts.links)
        if is_dry and ((link and facts.has_one_channel) or (survey.acknowledges and is_receiving)):
            self._probe.list_relay_addresses()
            kind = "can have only one channel" if facts.has_one_channel else "uses semi-sync"
            self.notes.append(
                f"{self._address} {kind}, so testing its login at the relay would pause its "
                "replication I/O thread. Only the real run tests the login, not this dry run"
            )
            return None
        route = self._probe.find_working_endpoint(self._server, facts, link, planned.tls)
        self._report(f"{self._address} can log in at the relay at {route.node_address}")
        return route

    def _rejoin_former_source(self, route: RelayEndpoint | None) -> None:
        # Close the connection to release its named lock, which the rejoin needs.
        self._server.close()
        options = replace(self._options, tls=route.tls_settings if route else self._options.tls)
        rejoin = Rejoin(self._member, options, self._report)
        rejoin.run()
        self.notes += rejoin.notes
        if self._suspects:
            with self._marking_wiped_if_tables_missing():
                self._recheck_missing_tables()

    def _apply_planned_changes(
        self, survey: AttachInspection, planned: AttachPlan, route: RelayEndpoint | None
    ) -> None:
        facts, steps, undo = survey.server_state, planned.changes, ExitStack()
        move = ChannelMover(self._server, undo)
        try:
            self._server.ask("SET SESSION lock_wait_timeout = 60")
            remove_leftover_probe_channel(self._server)
            if AttachStep.SEMI_SYNC_OFF in steps:
                self._switch_semi_sync_off(facts, undo)
            if AttachStep.READ_ONLY in steps:
                self._make_read_only(facts, undo)
            for duplicate in planned.duplicates:
                move.stop_channel(duplicate.link)
            if route is not None:
                self._point_channel_at_relay(survey, planned, route, move, undo)
            elif planned.channel is not None and AttachStep.START in steps:
                move.start_channel(planned.channel.link)
            self._await_replication(planned.name, facts)
            if self._suspects:
                with self._marking_wiped_if_tables_missing():
                    self._recheck_missing_tables()
            self._record_server_as_replica(facts, move.channel_status(planned.name).tls)
        except BaseException as error:
            outcome = self._roll_back(undo, move)
            if isinstance(error, KingbusError):
                error.args = (f"{error}. {outcome}",)
            else:
                self._report(outcome)
            raise
        if move.apply_auto_failover_option(planned.name):
            self._await_replication(planned.name, facts)
        self._make_irreversible_changes(facts, planned)

    def _roll_back(self, undo: ExitStack, move: ChannelMover) -> str:
        """Revert the changes that a failed `kingbus instance add` has made to the server, and
        return a sentence that describes the server's resulting state.
        """
        # Reconnect before undoing, because the failure may have interrupted a statement.
        self._server.close()
        try:
            undo.close()
        except KingbusError as error:
            return (
                f"{self._address} could not be put back into its previous state either ({error}); "
                "repeat the command"
            )
        if move.is_final:
            return (
                f"{self._address} stays attached to the relay as a replica, but is not recorded "
                "in the cluster's list of servers"
            )
        return f"{self._address} is as it was before this command ran"

    @contextmanager
    def _marking_wiped_if_tables_missing(self) -> Iterator[None]:
        """Record a known server as having lost its data if the block finds that tables are missing,
        so that automatic failover never promotes it.
        """
        try:
            yield
        except _LacksTablesError:
            if self._fetch_instance_record().identity:
                self._update_instance_record({"address": self._address, "is_wiped": True})
            raise

    def _switch_semi_sync_off(self, facts: DatabaseServerFacts, undo: ExitStack) -> None:
        """Switch semi-sync off at the server until its next restart. `_make_irreversible_changes`
        later makes the change permanent.
        """
        if facts.semi_sync is not None and facts.semi_sync.is_enabled:
            undo.callback(
                self._server.ask, statements.set_semi_sync_statement(facts.semi_sync, "ON")
            )
            self._server.ask(statements.set_semi_sync_statement(facts.semi_sync, "OFF"))
            self._report(f"switched semi-sync off at {self._address}")

    def _make_read_only(self, facts: DatabaseServerFacts, undo: ExitStack) -> None:
        """Make the server read-only without killing any session. Each attempt blocks other writers
        for at most a second.
        """
        server = self._server
        undo.callback(
            lambda: server.execute_statements(
                statements.unfence_statements(
                    look(server), SettingsBeforeFence.from_server_facts(facts)
                )
            )
        )
        for _ in range(READ_ONLY_TRIES):
            try:
                server.execute_statements(
                    ["SET SESSION lock_wait_timeout = 1", statements.fence(facts.dialect)]
                )
            except ServerRefusedError as error:
                if error.code != _LOCK_WAIT_TIMEOUT:
                    raise
                # Pause before the next attempt, so that the applier and other writers can proceed.
                time.sleep(1)
            else:
                server.ask("SET SESSION lock_wait_timeout = 60")
                return
        raise KingbusError(
            f"a long write or a table lock keeps {self._address} from becoming read-only",
            hint="find the blocking session with SHOW PROCESSLIST on that server, and repeat "
            "the command once the session has finished",
        )

    def _point_channel_at_relay(
        self,
        survey: AttachInspection,
        planned: AttachPlan,
        route: RelayEndpoint,
        move: ChannelMover,
        undo: ExitStack,
    ) -> None:
        facts = survey.server_state
        if planned.channel is None or planned.channel.origin is not Origin.RELAY:
            undo.callback(self._unregister_replica, facts, move)
        login = (
            None
            if planned.keeps_replication_user
            else self._obtain_replica_credentials(facts, move, undo)
        )
        move.halt(planned)
        if facts.dialect.is_mariadb:
            self._check_and_set_gtid_position(survey, planned, move)
        group_name = "" if self._options.listeners else self._relay.group_name
        move.point_channel_at_relay(planned.name, route, login, group_name=group_name)
        user = f", as {login[0]}" if login else ""
        self._report(f"attached {self._address} to the relay at {route.node_address}{user}")
        if (
            group_name
            and len(self._probe.list_relay_addresses()) > 1
            and not facts.dialect.has_source_lists
        ):
            self.notes.append(
                f"if its relay node fails, {self._address} moves to another node only while a "
                "guard runs; alternatively, use --listener to attach servers to a load balancer"
            )
        if planned.channel is not None and planned.channel.origin is not Origin.RELAY:
            self.notes.append(THIRD_PARTY_TOOLS_NOTE)

    def _unregister_replica(self, facts: DatabaseServerFacts, move: ChannelMover) -> None:
        """Remove the replica from the relay's list after its channel was pointed back, so that the
        relay keeps no files for it.
        """
        deadline = time.monotonic() + UNREGISTER_REPLICA_SECONDS_MAX
        while not move.is_final and time.monotonic() < deadline:
            try:
                self._member.api.delete_replicas(
                    {"uuid": facts.uuid}, channel=self._options.channel
                )
            except AdminApiError as error:
                # Retry while the relay still sees the replica as connected.
                if error.status == HTTPStatus.CONFLICT:
                    time.sleep(0.5)
                    continue
            return

    def _obtain_replica_credentials(
        self, facts: DatabaseServerFacts, move: ChannelMover, undo: ExitStack
    ) -> tuple[str, str]:
        if (named := self._options.replica_user) is not None:
            return named[0], named[1].reveal()
        prefix, relay = relay_users.REPLICA_USER_PREFIX, self._relay
        login = relay.create_user(
            prefix, facts.server_id, otherwise=relay_users.USE_EXISTING_USER_HINT
        )

        def drop_created_user() -> None:
            # Ignore errors during this cleanup, because the relay may be the cause of the failure.
            with suppress(KingbusError):
                if not move.is_final:
                    relay.drop_user(prefix, facts.server_id)

        undo.callback(drop_created_user)
        return login

    def _check_and_set_gtid_position(
        self, survey: AttachInspection, planned: AttachPlan, move: ChannelMover
    ) -> None:
        """Check and set a MariaDB server's GTID position, which is exact only after the channel has
        stopped.
        """
        channel, known = planned.channel, survey.source_history.source_gtids
        link = move.channel_status(planned.name) if channel else None
        if planned.applies_relay_log_first:
            applied = self._server.rows("SELECT @@GLOBAL.gtid_slave_pos")[0][0]
            position: MariadbGtidPosition | None = MariadbGtidPosition.parse(applied)
        else:
            position = self._surveyor.find_resume_position(self._server, link, known)
        if position is None:
            raise KingbusError(
                f"the upstream of {self._address} no longer reports the replica's GTID position"
            )
        now = self._surveyor.update_survey_position(survey, position)
        check_server_can_be_moved(now, channel, again=self._wish.command, may_promote=False)
        move.set_gtid_slave_pos(position, frozenset(MariadbGtidPosition.from_gtid_set(known).last))

    def _await_replication(self, name: str, before: DatabaseServerFacts) -> None:
        """Wait until the channel receives from the relay, and its applier works."""
        relay, connected_at = self._relay.state(), None

        def turn() -> str | None:
            nonlocal connected_at
            now = look(self._server)
            link = next(each for each in now.links if each.name == name)
            if error := link.apply_error or (link.receives == "No" and link.receive_error):
                raise KingbusError(f"{self._address} does not replicate from the relay: {error}")
            is_at_relay = (
                identify_connected_server(link, is_mariadb=now.dialect.is_mariadb) in relay.own
            )
            if not (link.receives == "Yes" and is_at_relay and link.read_until[0] and link.applies):
                return str(link.receive_error) or "the replica is still connecting to the relay"
            connected_at = connected_at or time.monotonic()
            has_applied = not now.missing_gtids(relay.executed) or now.executed != before.executed
            is_working = link.delay or time.monotonic() > connected_at + APPLIER_WATCH_SECONDS
            return (
                None
                if has_applied or is_working
                else "the replica is connected, but has applied no transaction yet"
            )

        try:
            PollingLoop(self._member, CONNECT_SECONDS_MAX, self._report, quiet=5.0).run(turn)
        except DeadlinePassedError as error:
            why = f"{self._address} does not replicate from the relay: {error}"
            raise KingbusError(why, hint="repeat the command") from error

    def _record_server_as_replica(self, facts: DatabaseServerFacts, tls: Mapping[str, str]) -> None:
        self._update_instance_record(
            {
                "address": self._address,
                "identity": facts.uuid,
                "role": "replica",
                "started": facts.started,
                "tls": dict(tls),
                "may_promote": self._wish.is_failover_candidate,
            }
        )

    def _update_instance_record(self, edit: EditInstance) -> None:
        self._member.api.put_instances(edit, channel=self._options.channel)

    def _make_irreversible_changes(self, before: DatabaseServerFacts, planned: AttachPlan) -> None:
        """Make the changes that cannot be rolled back, such as removing duplicate replication
        channels. They run last, once the server is attached to the relay and registered.
        """
        server, dialect = self._server, before.dialect
        names = [each.link.name for each in planned.duplicates]
        names += [
            e.name for e in server.replica_status() if is_temporary(e) and e.name != planned.name
        ]
        server.execute_statements(
            statements.detach_statements(dialect, names), seconds=STOP_REPLICA_SECONDS_MAX
        )
        for duplicate in planned.duplicates:
            self._report(
                f"removed the {duplicate.label}, which delivered the same transactions as the relay"
            )
        if AttachStep.SEMI_SYNC_OFF in planned.changes:
            server.execute_statements(statements.disable_semi_sync_statements(before))
        if AttachStep.DISABLE_EVENTS in planned.changes:
            self._disable_events(before)
        self.notes += configuration_notes(before)
        self._report(f"{self._address} is a read-only replica")

    def _disable_events(self, facts: DatabaseServerFacts) -> None:
        """Disable the scheduled events, which MySQL allows only without `super_read_only`."""
        server = self._server
        with ExitStack() as restore:
            if not facts.dialect.is_mariadb:
                if facts.runs_events:
                    restore.callback(
                        server.execute_ignoring_errors,
                        statements.set_event_scheduler_statement("ON"),
                    )
                    server.ask(statements.set_event_scheduler_statement("OFF"))
                restore.callback(server.ask, "SET GLOBAL super_read_only = ON")
                server.ask("SET GLOBAL super_read_only = OFF")
            failures = list(events.disable_scheduled_events(server, facts))
        self.notes += failures
        if not failures:
            self._report(f"disabled the scheduled events of {self._address}")


class _LacksTablesError(KingbusError):
    """A server that should become a promotion candidate lacks tables of the source."""
