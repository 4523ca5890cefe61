"""Points a MySQL server's replication channel at kingbus during `kingbus instance add`, and points it back at its old
source if a later step fails.

The existing channel is modified instead of replaced, because its filters, its delay and external monitoring are tied to
the channel's name.
"""

import json
import time
from contextlib import ExitStack, suppress
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.base.inputs.addresses import Address
from kingbus.failover.adoption.checks import sql_thread_lock_wait_error
from kingbus.failover.adoption.plan import AttachPlan
from kingbus.failover.adoption.probe import RelayEndpoint
from kingbus.failover.channel.change import (
    AUTO_FAILOVER_OPTION,
    STOP_REPLICA_SECONDS_MAX,
    ChangeSourceOptions,
    build_rollback_options,
    change_source_options_for_relay,
    read_channel,
    read_channel_options,
    read_channel_password,
    remove_channels,
    restore_threads,
    run_and_restart,
)
from kingbus.failover.shared import statements
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.mysql.servers import attachment
from kingbus.mysql.servers.dialect import quoted
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.locks import is_applier_waiting_for_lock
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.servers.server import AdminServerConnection

RELAY_LOG_APPLY_SECONDS_MAX: Final = 30.0
LOCK_WAIT_SECONDS_MAX: Final = 5.0
_POLL_SECONDS: Final = 0.03
_ASYNC_FAILOVER_SOURCES_QUERY: Final = (
    "SELECT host, port, network_namespace, weight"
    " FROM performance_schema.replication_asynchronous_connection_failover"
    " WHERE channel_name = %s AND managed_name = ''"
)
_ASYNC_FAILOVER_GROUPS_QUERY: Final = (
    "SELECT managed_name, configuration"
    " FROM performance_schema.replication_asynchronous_connection_failover_managed WHERE channel_name = %s"
)


class ReplicationChannelRepointer:
    """Stops, starts and repoints the replication channels of one database server during `kingbus instance add`.

    Each change pushes a callback that reverts the change onto the ExitStack `undo`.
    """

    def __init__(self, server: AdminServerConnection, undo: ExitStack) -> None:
        self.is_final = False
        """Whether the replication channel must stay pointed at the relay even if a later step fails. This is the case
        if the password for its previous source could not be read, so the channel cannot be pointed back.
        """
        self._server = server
        self._dialect = server.get_sql_dialect()
        self._undo = undo
        self._postponed: ChangeSourceOptions = {}

    def stop_channel(self, link: ReplicaStatus, thread: str = "") -> None:
        """Stop a channel, or only its IO_THREAD or SQL_THREAD. The rollback restores the threads."""
        self._undo.callback(restore_threads, self._server, link)
        self._execute_channel_statement(self._dialect.stop_replica_statement, link.name, thread)

    def start_channel(self, link: ReplicaStatus) -> None:
        self._undo.callback(restore_threads, self._server, link)
        self._execute_channel_statement(self._dialect.start, link.name)

    def halt(self, plan: AttachPlan) -> None:
        """Stop the replica's I/O thread, and its SQL thread if necessary, so that the replication channel can be
        pointed at kingbus.

        The SQL thread is left running where possible, because changing the source otherwise discards the replica's
        relay log.
        """
        if plan.channel is None:
            return
        link = plan.channel.replica_status
        deadline = time.monotonic() + LOCK_WAIT_SECONDS_MAX
        # Wait until the replica's SQL thread is not blocked by another session's lock, because STOP REPLICA would
        # otherwise hang.
        while is_applier_waiting_for_lock(self._server, seconds=0):
            if time.monotonic() > deadline:
                raise sql_thread_lock_wait_error(self._server.address)
            time.sleep(10 * _POLL_SECONDS)
        self.stop_channel(link, "IO_THREAD")
        if plan.applies_relay_log_first:
            self._wait_for_relay_log_applied(link.name)
        # Stop the SQL thread only on MariaDB, or when switching to GTIDs. If it keeps running, MySQL preserves the
        # relay log across the change of source, which matters for a delayed replica.
        if self._dialect.is_mariadb or not link.is_by_gtid:
            self._execute_channel_statement(self._dialect.stop_replica_statement, link.name)

    def _wait_for_relay_log_applied(self, name: str) -> None:
        deadline = time.monotonic() + RELAY_LOG_APPLY_SECONDS_MAX
        while (link := read_channel(self._server, name)).read_until != link.executed_until and link.has_backlog:
            if time.monotonic() > deadline or not link.applies:
                raise KingbusError(
                    f"{self._server.address} has not applied its relay log within {RELAY_LOG_APPLY_SECONDS_MAX:g} s, "
                    "which a change from file positions to GTIDs needs",
                    hint="repeat the command once the replica's SQL thread shows that it has caught up",
                )
            time.sleep(_POLL_SECONDS)

    def set_gtid_slave_pos(self, wanted: MariadbGtidPosition, domains: frozenset[int]) -> None:
        """Set MariaDB's `gtid_slave_pos` to `wanted` in the relay's `domains`, and keep it in all others."""

        def present() -> MariadbGtidPosition:
            return MariadbGtidPosition.parse(self._server.rows("SELECT @@GLOBAL.gtid_slave_pos")[0][0])

        ours = {domain: end for domain, end in wanted.last.items() if domain in domains}
        if ours.items() <= present().last.items():
            return
        # Pause all replication channels, because MariaDB sets gtid_slave_pos only while none runs.
        with ExitStack() as resume:
            for link in (each for each in self._server.replica_status() if not each.is_stopped):
                if link.delay or link.seconds_behind > RELAY_LOG_APPLY_SECONDS_MAX:
                    raise KingbusError(
                        f"gtid_slave_pos must be set on {self._server.address}, which requires stopping its "
                        f"replication channel from {link.address}, but that would discard its relay log",
                        hint="repeat the command while that replication channel is stopped "
                        "or has applied its relay log",
                    )
                resume.callback(restore_threads, self._server, link)
                self._execute_channel_statement(self._dialect.stop_replica_statement, link.name)
            position = MariadbGtidPosition({**present().last, **ours})
            self._server.ask(f"SET GLOBAL gtid_slave_pos = {quoted(str(position))}")

    def point_channel_at_relay(
        self, name: str, route: RelayEndpoint, login: tuple[str, str] | None, *, group_name: str
    ) -> None:
        """Run CHANGE REPLICATION SOURCE to point the channel `name` at the kingbus node in `route`, start the channel,
        and register the rollback.

        If `group_name` is given and the server supports MySQL's asynchronous connection failover, the channel can also
        fail over to the other kingbus nodes.
        """
        server, dialect = self._server, self._dialect
        moves = bool(group_name) and dialect.supports_connection_failover
        old, halted = read_channel_options(server, name), read_channel(self._server, name)
        new = change_source_options_for_relay(
            dialect, old, route.node_address, login, tls=route.tls_settings, moves=moves
        )
        if halted.applies and AUTO_FAILOVER_OPTION in new:
            self._postponed = {each: new.pop(each) for each in (AUTO_FAILOVER_OPTION, "RETRY_COUNT")}
            # Make the replica keep retrying this one relay node, because its automatic failover to other nodes is
            # switched on only at the end of the command, by `apply_auto_failover_option`.
            new["RETRY_COUNT"] = "86400"
        password = read_channel_password(server, name) if old and login else None
        if moves:
            self._replace_async_failover_sources(halted, route, group_name)
        server.ask(attachment.change_source_statement(dialect, name, new), seconds=STOP_REPLICA_SECONDS_MAX)
        if not old:
            self._undo.callback(remove_channels, server, [name])
        elif login and password is None:
            self.is_final = True
        else:
            back = build_rollback_options(dialect, old, new, halted.executed_until)
            self._undo.callback(
                self._restore_previous_source, halted, back | ({"PASSWORD": password} if password else {})
            )
        self._execute_channel_statement(dialect.start, name)

    def apply_auto_failover_option(self, name: str) -> bool:
        """Set the replication channel's SOURCE_CONNECTION_AUTO_FAILOVER option, if that change was postponed when the
        channel was pointed at the relay. Return whether anything was changed.

        Changing the option makes MySQL discard the relay log. So the change comes last, when no rollback can follow and
        kingbus is known to send the discarded transactions again.
        """
        if not self._postponed:
            return False
        dialect = self._dialect
        stop = dialect.statement_for_channel(dialect.stop_replica_statement, name)
        change = attachment.change_source_statement(dialect, name, self._postponed)
        run_and_restart(self._server, [stop, change], statements.start_channel_statement(dialect, name))
        return True

    def _restore_previous_source(self, halted: ReplicaStatus, options: ChangeSourceOptions) -> None:
        dialect, name = self._dialect, halted.name
        keeps_applier = halted.applies and halted.is_by_gtid
        self._execute_channel_statement(dialect.stop_replica_statement, name, "IO_THREAD" if keeps_applier else "")
        self._server.ask(attachment.change_source_statement(dialect, name, options), seconds=STOP_REPLICA_SECONDS_MAX)

    def _replace_async_failover_sources(self, halted: ReplicaStatus, route: RelayEndpoint, group_name: str) -> None:
        """Replace the replication channel's list of sources for MySQL's asynchronous connection failover, so that it
        contains only the kingbus cluster. With an old entry, the replica could fail over to its previous source.
        """
        server, name = self._server, halted.name
        channel = quoted(name)
        listed: list[tuple[object, ...]] = []
        groups: list[tuple[object, ...]] = []
        # Continue if the server rejects these queries, because the MySQL user may lack the privilege to read
        # performance_schema's connection failover tables.
        with suppress(ServerRefusedError):
            listed = server.rows(_ASYNC_FAILOVER_SOURCES_QUERY, (name,))
            groups = server.rows(_ASYNC_FAILOVER_GROUPS_QUERY, (name,)) if halted.address else []
        for host, port, namespace, weight in listed:
            source = f"{channel}, {quoted(str(host))}, {port}, {quoted(str(namespace))}"
            server.ask(f"SELECT asynchronous_connection_failover_delete_source({source})")
            self._undo.callback(server.ask, f"SELECT asynchronous_connection_failover_add_source({source}, {weight})")
        server.execute_ignoring_errors(statements.remove_source_list_statement(name, group_name))
        for group, configuration in groups:
            server.execute_ignoring_errors(statements.remove_source_list_statement(name, str(group)))
            weights = json.loads(str(configuration))
            listing = attachment.add_managed_source_statement(
                name,
                str(group),
                Address.parse(halted.address),
                weights=(weights["Primary_weight"], weights["Secondary_weight"]),
            )
            self._undo.callback(server.ask, listing)
        server.ask(attachment.add_managed_source_statement(name, group_name, route.node_address))
        self._undo.callback(server.execute_ignoring_errors, statements.remove_source_list_statement(name, group_name))

    def _execute_channel_statement(self, verb: str, name: str, thread: str = "") -> None:
        self._server.ask(self._dialect.statement_for_channel(verb, name, thread), seconds=STOP_REPLICA_SECONDS_MAX)
