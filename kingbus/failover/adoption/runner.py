"""Runs `kingbus instance add`, which makes an existing MySQL server a replica of kingbus. The server is checked and its
login is tested before anything is changed.

Each change registers a rollback callback. If a step fails or the command is interrupted, the callbacks run in reverse
order. If the command is killed, running it again finishes the work.
"""

import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager, nullcontext, suppress
from dataclasses import replace
from http import HTTPStatus
from typing import Final

from kingbus.admin.api.client import AdminApiError
from kingbus.base.api_types import EditInstance
from kingbus.base.errors import NOTHING_CHANGED, KingbusError
from kingbus.base.texts import quote_shell_word
from kingbus.failover.adoption.checks import TemporaryObstacleError, require_safe_to_attach_to_relay
from kingbus.failover.adoption.move import ReplicationChannelRepointer
from kingbus.failover.adoption.plan import AttachPlan, AttachStep, InstanceAddOptions, plan_attachment
from kingbus.failover.adoption.probe import RelayEndpoint, RelayLoginTest, remove_leftover_login_test_channel
from kingbus.failover.adoption.survey import AttachInspection, AttachInspector
from kingbus.failover.channel.change import pause_semi_sync_io_threads, read_channel, remove_channels
from kingbus.failover.channel.locks import acquire_rejoin_lock
from kingbus.failover.fitness import channel_connects_to
from kingbus.failover.rejoin import rewind
from kingbus.failover.rejoin.comparison import GtidHistoryComparer
from kingbus.failover.rejoin.options import ErrantTransactionsError, RejoinOptions, RewindCannotRestoreDataError
from kingbus.failover.rejoin.runner import (
    FormerSourceRejoiner,
    advise_on_replica_config_file,
    make_reseed_required_error,
)
from kingbus.failover.shared import contents, events, relay_users, rights, roles, statements
from kingbus.failover.shared.channels import ChannelOrigin, identify_connected_server
from kingbus.failover.shared.loop import DeadlinePassedError, PollingLoop
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.observations import SettingsBeforeFence, is_temporary_kingbus_channel
from kingbus.failover.shared.relay import PromotionRelayClient, report_omissions
from kingbus.failover.shared.relay_accounts import grant_reserved_connection
from kingbus.failover.shared.roles import has_borrowed_login
from kingbus.failover.shared.setup_site import UnguardedSiteNote
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.mysql.servers.errors import ER_LOCK_WAIT_TIMEOUT, ServerError, ServerRefusedError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.servers.server import AdminServerConnection
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.relay.state.instances import DATABASE_INSTANCES_MAX, ROLE_SEEDING, DatabaseInstance

CHECK_RETRY_SECONDS_MAX: Final = 20.0
"""How long `instance add` repeats a failed check whose cause, such as replication lag, may pass by itself."""
CONNECT_SECONDS_MAX: Final = 30.0
SQL_THREAD_ERROR_WATCH_SECONDS: Final = 3.0
"""After pointing a server at kingbus, `kingbus instance add` watches its SQL thread for errors for this many seconds,
unless the server applies a transaction sooner.
"""
UNREGISTER_REPLICA_SECONDS_MAX: Final = 10.0
SET_READ_ONLY_ATTEMPTS_MAX: Final = 5
THIRD_PARTY_TOOLS_NOTE: Final = (
    "pt-online-schema-change, pt-table-checksum and gh-ost must be told where replicas of the "
    "relay are: see docs/operating/tools.md"
)


def _outwait_obstacles[T](check: Callable[[], T]) -> T:
    """Repeat `check` for a while if it fails for a cause that may pass by itself."""
    deadline = time.monotonic() + CHECK_RETRY_SECONDS_MAX
    while True:
        try:
            return check()
        except TemporaryObstacleError:
            if time.monotonic() >= deadline:
                raise
            time.sleep(0.5)


class InstanceAddRun:
    """Performs one `kingbus instance add`, which makes a MySQL server a replica of kingbus. All methods block, and
    raise KingbusError on failure. The callback `report` receives a progress line for each step.
    """

    def __init__(self, member: ClusterConnection, options: RejoinOptions, report: Callable[[str], None]) -> None:
        self.notes: list[str] = []
        self._member = member
        self._options = options
        self._report = report
        self._address = options.address
        self._relay = PromotionRelayClient(member, options.failover_request)
        self._surveyor = AttachInspector(member, self._relay, options.account, options.channel)
        self._probe = RelayLoginTest(
            self._relay, user=options.replica_credentials, listeners=options.relay_listener_addresses
        )
        self._server = options.account.create_server_connection(options.address)
        self._wish = InstanceAddOptions(
            command=f"kingbus instance add {quote_shell_word(options.address)} "
            f"--as {quote_shell_word(options.account.user)}",
            login=options.account.login_options,
            is_failover_candidate=bool(options.may_promote),
            relay_addresses=options.relay_listener_addresses,
            tls_settings=options.tls,
            has_explicit_replica_user=options.replica_credentials is not None,
        )
        self._suspects: Mapping[QualifiedTableName, object] = {}
        """The source's tables that appear to be missing or empty on the new replica. They are checked again after the
        replica has caught up.
        """

    def check_relay_login(self) -> None:
        """Require that the server can log in at the relay. Call it before removing the server's channels."""
        with closing(self._server):
            facts, entry = look(self._server), self._fetch_instance_record()
            own = self._relay.state().own
            link = next((each for each in facts.links if channel_connects_to(each, own)), None)
            if link is not None or not (facts.has_one_channel and facts.links):
                tls = self._options.tls if link else {**entry.tls, **self._options.tls}
                self._probe.find_working_endpoint(self._server, facts, link, tls)

    def run(self, *, is_dry: bool = False) -> None:
        """Make the server a replica of the relay, and record it. With `is_dry`, only report the changes."""
        # At most three attempts, because each repetition renews the channel's node or its login.
        while True:
            with suppress(_OutdatedChannelError):
                self._attempt(is_dry=is_dry)
                return
            self.notes.clear()

    def _attempt(self, *, is_dry: bool) -> None:
        with closing(self._server):
            entry = self._fetch_instance_record()
            with self._adding_advice_to_errors():
                survey, planned = self._inspect_server_and_plan_attach(entry, is_dry=is_dry)
                route = self._find_working_relay_endpoint(survey, planned, is_dry=is_dry)
            self.notes += planned.notes
            if is_dry:
                for change in planned.changes.values():
                    self._report(f"{self._address}: would {change}")
                self._report("the checks have passed, and nothing was changed")
            elif AttachStep.REJOIN in planned.changes:
                self._rejoin_former_source(route)
            else:
                stops = route is not None or planned.duplicates or AttachStep.START in planned.changes
                with pause_semi_sync_io_threads(self._server, but=planned.name) if stops else nullcontext():
                    self._apply_planned_changes(survey, planned, route)
                channel = self._options.channel
                report_omissions(self._member, channel, self._server, look(self._server))
                if self._wish.is_failover_candidate:
                    self.notes += grant_reserved_connection(self._member, channel, self._server, self._report)

    def _fetch_instance_record(self) -> DatabaseInstance:
        return roles.fetch_instance_by_address(self._member, self._options.channel, self._address)

    @contextmanager
    def _adding_advice_to_errors(self) -> Iterator[None]:
        """Extend the errors raised by the checks in the `with` block. If the server needs a new copy of the data, add
        instructions for rebuilding it. For other failed checks, append "Nothing was changed".
        """
        try:
            yield
        except RewindCannotRestoreDataError as error:
            dialect = self._server.get_sql_dialect()
            raise make_reseed_required_error(self._options, dialect, str(error)) from error
        except KingbusError as error:
            if not isinstance(error, ServerError):
                error.with_outcome(NOTHING_CHANGED)
            raise

    def _inspect_server_and_plan_attach(
        self, entry: DatabaseInstance, *, is_dry: bool
    ) -> tuple[AttachInspection, AttachPlan]:
        """Inspect the server and plan its changes. Repeat for a while the checks that fail only because of lag."""
        self._require_server_may_be_replica(entry)

        def inspect_and_plan() -> tuple[AttachInspection, AttachPlan]:
            survey = self._surveyor.inspect_server(self._server)
            schedule = events.read_scheduled_events(self._server, survey.server_state)
            return survey, plan_attachment(survey, entry, self._wish, has_events=bool(schedule and schedule.events))

        survey, planned = _outwait_obstacles(inspect_and_plan)
        if self._is_login_borrowed(survey.server_state, planned):
            self._wish = replace(self._wish, needs_login=True)
            survey, planned = _outwait_obstacles(inspect_and_plan)
        # Ask the relay to check that the server's transaction history matches the source's. This request also shows
        # early whether the operator has the API permission to register the server. Ignore a mismatch on a MariaDB
        # server with transactions from other sources, because those look like a diverged history.
        may_differ = survey.foreign and survey.server_state.dialect.is_mariadb
        with suppress(RewindCannotRestoreDataError) if may_differ else nullcontext():
            GtidHistoryComparer(self._member, self._options).require_binlog_samples_match_relay()
        if self._wish.is_failover_candidate:
            with nullcontext() if is_dry else self._marking_wiped_if_tables_missing():
                self._require_source_tables_present(survey, planned)
        return survey, planned

    def _is_login_borrowed(self, facts: DatabaseServerFacts, planned: AttachPlan) -> bool:
        link, options = planned.replica_status, self._options
        if link is None or not planned.keeps_replication_user:
            return False
        return has_borrowed_login(
            self._member, options.account, options.channel, self._address, server_id=facts.server_id, user=link.user
        )

    def _require_server_may_be_replica(self, entry: DatabaseInstance) -> None:
        """Refuse a server that must not become a replica, such as the source, a group's member, or MySQL 5.6."""
        member, options, server = self._member, self._options, self._server
        facts = look(server)
        acquire_rejoin_lock(server, waits=True)
        roles.check_server_is_not_source(member.api.get_binlog_syncer_status(channel=options.channel), facts)
        roles.check_not_in_replication_group(facts)
        if not facts.dialect.supports_multiple_channels:
            raise KingbusError(
                f"{self._address} is older than MySQL 5.7",
                hint="attach the server manually with the statements from: "
                "kingbus replica sql --user USER --replica-version 5.6",
            )
        rights.check(facts, rights.REQUIRED_REJOIN_PRIVILEGES)
        roles.check_new_replica_can_join(member, options.channel, options.account, server, facts)
        if not entry.identity and len(roles.fetch_recorded_servers(member, options.channel)) > DATABASE_INSTANCES_MAX:
            hint = "kingbus instance list"
            raise KingbusError(
                f"{DATABASE_INSTANCES_MAX} instances are recorded already, which is the maximum number of database "
                "servers",
                hint=hint,
            )
        if entry.role == ROLE_SEEDING:
            raise RewindCannotRestoreDataError("the copying of data to this server has begun, and has not ended")
        if facts.loading:
            raise KingbusError(
                f"{self._address}: {facts.loading}",
                hint="wait until the data import on that server has ended, then repeat the command",
            )
        if rewind.has_unfinished_rewind(server):
            again = options.account.command("rejoin", self._address)
            raise ErrantTransactionsError(
                f"a rewind of {self._address} was interrupted while it was undoing the server's own transactions",
                hint=f"finish it: {again} --rewind",
            )

    def _require_source_tables_present(self, survey: AttachInspection, planned: AttachPlan) -> None:
        """Raise KingbusError if a server that is to become a failover candidate lacks tables of the source.

        If the server is not replicating and is behind the source, the decision is postponed until it has been attached
        to the relay and has caught up.
        """
        facts, link = survey.server_state, planned.replica_status
        if facts.filters or (link and (link.filters or link.delay)):
            # Skip the comparison of tables, because a replica with filters or a delay may lack tables on purpose, and
            # is never promoted anyway.
            return
        with self._connect_to_source() as source:
            try:
                self._suspects = contents.find_possibly_missing_tables(self._server, source)
            except ServerError as error:
                self.notes.append(f"the replica's tables were not compared with the source's: {error}")
            is_running = link and link.applies and link.receives == "Yes"
            if self._suspects and (is_running or not facts.missing_gtids(look(source).executed)):
                self._recheck_missing_tables()

    def _recheck_missing_tables(self) -> None:
        """Let the replica catch up, and raise `_SourceTablesMissingError` if tables are still missing or empty."""
        with self._connect_to_source() as source:
            lacking = contents.name_tables_still_missing(
                self._member, self._server, source, self._suspects, self._report
            )
        self._suspects = {}
        if lacking:
            raise _SourceTablesMissingError(
                f"{self._address} must never be promoted to source, because it lacks these tables of the source, or "
                f"their rows: {lacking}",
                hint="to attach the server with its present data, as a replica that is never "
                f"promoted, run: {self._wish.command} --no-promote",
            )

    def _connect_to_source(self) -> closing[AdminServerConnection]:
        return closing(self._options.account.create_server_connection(self._relay.state().source, login_seconds=3.0))

    def _find_working_relay_endpoint(
        self, survey: AttachInspection, planned: AttachPlan, *, is_dry: bool
    ) -> RelayEndpoint | None:
        """Test that the MySQL server can log in at kingbus as a replica, and return the node address and TLS settings
        that worked.

        Return None if the server's replication source will not be changed, or if a dry run skips the test because it
        would pause replication.
        """
        if planned.changes.keys().isdisjoint({AttachStep.POINT, AttachStep.REJOIN}):
            return None
        facts = survey.server_state
        if self._options.replica_credentials is None and not planned.keeps_replication_user:
            advice = relay_users.USE_EXISTING_USER_HINT
            self._relay.choose_replication_user_name(relay_users.REPLICA_USER_PREFIX, facts.server_id, otherwise=advice)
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
        if route.tls_warning:
            self.notes.append(route.tls_warning)
        return route

    def _rejoin_former_source(self, route: RelayEndpoint | None) -> None:
        # Close the connection to release the GET_LOCK lock that this command holds on the server. The
        # `FormerSourceRejoiner` procedure below needs that same lock.
        self._server.close()
        options = replace(self._options, tls=route.tls_settings if route else self._options.tls)
        rejoin = FormerSourceRejoiner(self._member, options, self._report)
        rejoin.run()
        self.notes += rejoin.notes
        if self._suspects:
            with self._marking_wiped_if_tables_missing():
                self._recheck_missing_tables()

    def _apply_planned_changes(
        self, survey: AttachInspection, planned: AttachPlan, route: RelayEndpoint | None
    ) -> None:
        facts, steps, undo = survey.server_state, planned.changes, ExitStack()
        move = ReplicationChannelRepointer(self._server, undo)
        try:
            self._server.ask("SET SESSION lock_wait_timeout = 60")
            remove_leftover_login_test_channel(self._server)
            if AttachStep.SEMI_SYNC_OFF in steps:
                self._switch_semi_sync_off(facts, undo)
            if AttachStep.READ_ONLY in steps:
                self._make_read_only(facts, undo)
            for duplicate in planned.duplicates:
                move.stop_channel(duplicate.replica_status)
            if route is not None:
                self._point_channel_at_relay(survey, planned, route, move, undo)
            elif planned.channel is not None and AttachStep.START in steps:
                move.start_channel(planned.channel.replica_status)
            self._wait_until_replicating(planned, facts)
            if self._suspects:
                with self._marking_wiped_if_tables_missing():
                    self._recheck_missing_tables()
            self._record_server_as_replica(facts, read_channel(self._server, planned.name).tls)
        except BaseException as error:
            outcome = self._roll_back_and_describe_state(undo, move)
            if isinstance(error, KingbusError):
                error.args = (f"{error}. {outcome}",)
            else:
                self._report(outcome)
            raise
        if move.apply_auto_failover_option(planned.name):
            self._wait_until_replicating(planned, facts)
        self._make_irreversible_changes(facts, planned)

    def _roll_back_and_describe_state(self, undo: ExitStack, move: ReplicationChannelRepointer) -> str:
        """Revert the changes of a failed run, and return a sentence about the server's resulting state."""
        # Close the connection so that the rollback uses a fresh session, because the failure may have interrupted a
        # running statement.
        self._server.close()
        try:
            undo.close()
        except KingbusError as error:
            return f"{self._address} could not be put back into its previous state either ({error}); repeat the command"
        if move.is_final:
            return (
                f"{self._address} stays attached to the relay as a replica, but is not recorded "
                "in the cluster's list of servers. Replication that was stopped is still stopped"
            )
        return f"{self._address} is as it was before this command ran"

    @contextmanager
    def _marking_wiped_if_tables_missing(self) -> Iterator[None]:
        """If the `with` block finds that a registered database server lacks tables of the source, mark the server as
        wiped in the cluster, so that automatic failover never promotes it. The error is re-raised.
        """
        try:
            yield
        except _SourceTablesMissingError:
            if self._fetch_instance_record().identity:
                self._member.api.put_instances(
                    {"address": self._address, "is_wiped": True}, channel=self._options.channel
                )
            raise

    def _switch_semi_sync_off(self, facts: DatabaseServerFacts, undo: ExitStack) -> None:
        """Switch source-side semi-sync off, with a rollback. `_make_irreversible_changes` persists that later."""
        if facts.semi_sync is not None and facts.semi_sync.is_enabled:
            undo.callback(self._server.ask, statements.set_semi_sync_statement(facts.semi_sync, "ON"))
            self._server.ask(statements.set_semi_sync_statement(facts.semi_sync, "OFF"))
            self._report(f"switched semi-sync off at {self._address}")

    def _make_read_only(self, facts: DatabaseServerFacts, undo: ExitStack) -> None:
        """Make the new replica read-only without killing any session, and register the rollback.

        The statement must wait for running writes and blocks new writes meanwhile, so each attempt is limited to one
        second. Raises KingbusError after `SET_READ_ONLY_ATTEMPTS_MAX` attempts.
        """
        server = self._server
        undo.callback(
            lambda: server.execute_statements(
                statements.restore_read_only_settings_sql(look(server), SettingsBeforeFence.from_server_facts(facts))
            )
        )
        for _ in range(SET_READ_ONLY_ATTEMPTS_MAX):
            try:
                server.execute_statements(["SET SESSION lock_wait_timeout = 1", statements.fence(facts.dialect)])
            except ServerRefusedError as error:
                if error.code != ER_LOCK_WAIT_TIMEOUT:
                    raise
                # Pause before trying again to make the server read-only, so that the replication SQL thread and other
                # blocked writers can proceed.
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
        move: ReplicationChannelRepointer,
        undo: ExitStack,
    ) -> None:
        facts = survey.server_state
        if planned.channel is None or planned.channel.origin is not ChannelOrigin.RELAY:
            undo.callback(self._unregister_replica_from_relay, facts, move)
        login = None if planned.keeps_replication_user else self._obtain_replica_credentials(facts, move, undo)
        move.halt(planned)
        if facts.dialect.is_mariadb:
            self._check_and_set_gtid_position(survey, planned, move)
        group_name = "" if self._options.relay_listener_addresses else self._relay.group_name
        move.point_channel_at_relay(planned.name, route, login, group_name=group_name)
        user = f", as {login[0]}" if login else ""
        self._report(f"attached {self._address} to the relay at {route.node_address}{user}")
        if (
            group_name
            and len(self._probe.list_relay_addresses()) > 1
            and not facts.dialect.supports_connection_failover
        ):
            note = f"if its relay node fails, {self._address} moves to another node only while a guard runs"
            other = "alternatively, use --listener to attach servers to a load balancer"
            self.notes.append(UnguardedSiteNote(f"{note}; {other}"))
        if planned.channel is not None and planned.channel.origin is not ChannelOrigin.RELAY:
            self.notes.append(THIRD_PARTY_TOOLS_NOTE)

    def _unregister_replica_from_relay(self, facts: DatabaseServerFacts, move: ReplicationChannelRepointer) -> None:
        """After a rollback, make the relay forget this replica, or it would keep binlog files for it."""
        deadline = time.monotonic() + UNREGISTER_REPLICA_SECONDS_MAX
        while not move.is_final and time.monotonic() < deadline:
            try:
                self._member.api.delete_replicas({"uuid": facts.uuid}, channel=self._options.channel)
            except AdminApiError as error:
                # Retry after HTTP 409, which means that kingbus still sees the replica as connected.
                if error.status == HTTPStatus.CONFLICT:
                    time.sleep(0.5)
                    continue
            return

    def _obtain_replica_credentials(
        self, facts: DatabaseServerFacts, move: ReplicationChannelRepointer, undo: ExitStack
    ) -> tuple[str, str]:
        if (named := self._options.replica_credentials) is not None:
            return named[0], named[1].reveal()
        prefix, relay = relay_users.REPLICA_USER_PREFIX, self._relay
        login = relay.create_user(prefix, facts.server_id, otherwise=relay_users.USE_EXISTING_USER_HINT)

        def drop_created_user() -> None:
            # Ignore a failure to drop the new replication user during a rollback. An unreachable kingbus cluster may be
            # the very reason for the rollback.
            with suppress(KingbusError):
                if not move.is_final:
                    relay.drop_replication_user(prefix, facts.server_id)

        undo.callback(drop_created_user)
        return login

    def _check_and_set_gtid_position(
        self, survey: AttachInspection, planned: AttachPlan, move: ReplicationChannelRepointer
    ) -> None:
        """Find a stopped MariaDB replica's exact position, check it again, and store it in `gtid_slave_pos`."""
        channel, known = planned.channel, survey.source_history.source_gtids
        link = read_channel(self._server, planned.name) if channel else None
        if planned.applies_relay_log_first:
            applied = self._server.rows("SELECT @@GLOBAL.gtid_slave_pos")[0][0]
            position: MariadbGtidPosition | None = MariadbGtidPosition.parse(applied)
        else:
            position = self._surveyor.find_resume_position(self._server, link, known)
        if position is None:
            raise KingbusError(f"the upstream of {self._address} no longer reports the replica's GTID position")

        def check_again() -> None:
            now = self._surveyor.refresh_inspection_at_position(survey, position)
            require_safe_to_attach_to_relay(now, channel, again=self._wish.command, may_promote=False)

        _outwait_obstacles(check_again)
        move.set_gtid_slave_pos(position, frozenset(MariadbGtidPosition.from_gtid_set(known).last))

    def _wait_until_replicating(self, planned: AttachPlan, before: DatabaseServerFacts) -> None:
        """Wait until the channel is connected to the relay and applies. Raises KingbusError if it does not."""
        relay, connected_at = self._relay.state(), None

        def turn() -> str | None:
            nonlocal connected_at
            now = look(self._server)
            link = next(each for each in now.links if each.name == planned.name)
            self._check_kept_settings(planned, link, now.server_id)
            if error := link.apply_error or (link.receives == "No" and link.receive_error):
                raise KingbusError(f"{self._address} does not replicate from the relay: {error}")
            is_at_relay = identify_connected_server(link, is_mariadb=now.dialect.is_mariadb) in relay.own
            if not (link.receives == "Yes" and is_at_relay and link.read_until[0] and link.applies):
                return str(link.receive_error) or "the replica is still connecting to the relay"
            connected_at = connected_at or time.monotonic()
            has_applied = not now.missing_gtids(relay.required_gtids) or now.executed != before.executed
            is_working = link.delay or time.monotonic() > connected_at + SQL_THREAD_ERROR_WATCH_SECONDS
            return None if has_applied or is_working else "the replica is connected, but has applied no transaction yet"

        try:
            PollingLoop(self._member, CONNECT_SECONDS_MAX, self._report, quiet=5.0).run(turn)
        except DeadlinePassedError as error:
            why = f"{self._address} does not replicate from the relay: {error}"
            raise KingbusError(why, hint="repeat the command") from error

    def _check_kept_settings(self, planned: AttachPlan, link: ReplicaStatus, server_id: int) -> None:
        """Raise _OutdatedChannelError if the channel's user or node has gone while the channel was not connected."""
        is_generated = relay_users.is_generated_replica_user(link.user, server_id)
        if planned.keeps_replication_user and is_generated and link.is_login_refused:
            self._wish = replace(self._wish, needs_login=True)
        elif AttachStep.START in planned.changes and link.cannot_connect:
            self._wish = replace(self._wish, needs_node=True)
        else:
            return
        raise _OutdatedChannelError(str(link.receive_error))

    def _record_server_as_replica(self, facts: DatabaseServerFacts, tls: Mapping[str, str]) -> None:
        roles.forget_replaced_server(self._member, self._options.channel, self._address, facts.uuid)
        edit: EditInstance = {
            "address": self._address,
            "identity": facts.uuid,
            "role": "replica",
            "started": facts.started,
            "tls": dict(tls),
            "may_promote": self._wish.is_failover_candidate,
        }
        self._member.api.put_instances(edit, channel=self._options.channel)

    def _make_irreversible_changes(self, before: DatabaseServerFacts, planned: AttachPlan) -> None:
        """Make the changes that cannot be rolled back, such as removing duplicate channels. They come last."""
        server = self._server
        names = [each.replica_status.name for each in planned.duplicates]
        names += [e.name for e in server.replica_status() if is_temporary_kingbus_channel(e) and e.name != planned.name]
        remove_channels(server, names)
        for duplicate in planned.duplicates:
            self._report(f"removed the {duplicate.label}, which delivered the same transactions as the relay")
        if AttachStep.SEMI_SYNC_OFF in planned.changes:
            server.execute_statements(statements.disable_semi_sync_statements(before))
        if AttachStep.DISABLE_EVENTS in planned.changes:
            self._disable_scheduled_events(before)
        self.notes += advise_on_replica_config_file(before)
        self._report(f"{self._address} is a read-only replica")

    def _disable_scheduled_events(self, facts: DatabaseServerFacts) -> None:
        """Disable the replica's events, which only the source may run. MySQL's `super_read_only` is off meanwhile."""
        server = self._server
        with ExitStack() as restore:
            if not facts.dialect.is_mariadb:
                if facts.runs_events:
                    restore.callback(server.execute_ignoring_errors, statements.set_event_scheduler_statement("ON"))
                    server.ask(statements.set_event_scheduler_statement("OFF"))
                restore.callback(server.ask, "SET GLOBAL super_read_only = ON")
                server.ask("SET GLOBAL super_read_only = OFF")
            failures = list(events.disable_scheduled_events(server, facts))
        self.notes += failures
        if not failures:
            self._report(f"disabled the scheduled events of {self._address}")


class _OutdatedChannelError(KingbusError):
    """A channel to the relay does not work with the node or the login that it had."""


class _SourceTablesMissingError(KingbusError):
    """A server cannot be added as a failover candidate, because some of the source's tables are missing or empty on
    that server.
    """
