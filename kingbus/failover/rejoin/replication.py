"""Configures a former source or a new server to replicate from the kingbus relay, and waits until replication works."""

import math
import re
import time
from collections.abc import Callable, Mapping
from contextlib import closing
from functools import partial
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.failover.channel.change import stop_started_threads
from kingbus.failover.rejoin.options import RejoinOptions, RewindCannotRestoreDataError
from kingbus.failover.shared import relay_users, replica_tls, statements
from kingbus.failover.shared.channels import (
    ChannelOrigin,
    choose_channel_for_source,
    choose_unused_channel_name,
    find_duplicate_channels,
)
from kingbus.failover.shared.loop import DeadlinePassedError, PollingLoop
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.observations import is_temporary_kingbus_channel
from kingbus.failover.shared.relay import PromotionRelayClient
from kingbus.failover.shared.upstreams import build_source_lineage, classify_replication_channels
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.mysql.servers import attachment
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.servers.server import AdminServerConnection
from kingbus.relay.state.instances import ROLE_REPLICA, DatabaseInstance

REPLICATION_START_WAIT_SECONDS: Final = 60.0
TLS_FAILURE_SECONDS_MAX: Final = 5.0
"""How long handshakes may keep failing. A node that stops during one causes the same error as a wrong certificate."""
_PURGED_GTIDS_ERROR_PATTERN: Final = re.compile("purged|Could not find GTID state")
"""Matches the error text with which a source refuses a replica that needs purged GTIDs. The text is needed because
temporary refusals have the same error number.
"""


class RelayReplicationSetup:
    """Configures a database server to replicate from the relay, as the last step of `kingbus source rejoin`. All
    methods block.
    """

    def __init__(self, member: ClusterConnection, options: RejoinOptions, report: Callable[[str], None]) -> None:
        self._member = member
        self._options = options
        self._report = report
        self._relay = PromotionRelayClient(member, options.failover_request)
        self._is_set_up = False
        self.tls: Mapping[str, str] = {}
        """The TLS options (such as `SSL`) of the replication channel through which the server replicates from the
        relay.
        """
        self._later_tls: list[replica_tls.TlsSettings] = []
        self._tls_deadline = math.inf
        self.tls_warning = ""
        self.keeps_position = False
        self.has_option_files = False

    def start(self, server: AdminServerConnection, entry: DatabaseInstance) -> None:
        """Make `server` replicate from the relay, and wait until replication works. Raises KingbusError.

        If the server already has a replication channel to the relay, that channel is only started. So is a channel
        directly to the source, unless the server is being added. Any other channel that delivers the source's
        transactions is pointed at the relay. A new channel gets the TLS options of `entry`, or else the site's, and the
        option `tls` overrides individual ones.
        """
        tls, replaces = self._options.tls, self._options.adds
        relay, state = self._relay.state(), look(server)
        temporary = [link.name for link in state.links if is_temporary_kingbus_channel(link)]
        server.execute_statements(attachment.remove_channels_statements(state.dialect, temporary))
        history = build_source_lineage(relay, relay.executed)
        channels = classify_replication_channels(server, state, self._options.account, history)
        # Ignore stopped replication channels whose origin cannot be determined. A former source often has such
        # leftovers, and they must not keep the guard from making that server a replica.
        counted = [e for e in channels if e.origin is not ChannelOrigin.UNKNOWN or not e.replica_status.is_stopped]
        kept = choose_channel_for_source(state, counted)
        if replaces:
            duplicates = find_duplicate_channels(kept, state, channels, history)
            server.execute_statements(
                attachment.remove_channels_statements(state.dialect, [e.replica_status.name for e in duplicates])
            )
        self.tls = {**((kept and kept.replica_status.tls) or entry.tls), **tls}
        stays = {ChannelOrigin.RELAY} if replaces else {ChannelOrigin.RELAY, ChannelOrigin.SOURCE}
        self.has_option_files = relay.has_option_files
        points = kept is None or kept.origin not in stays or bool(tls)
        # A channel with a generated user, but without the role on record, is from an interrupted rejoin.
        # If it has no TLS, an operator has switched that off.
        is_unfinished = (
            kept is not None
            and entry.role != ROLE_REPLICA
            and bool(kept.replica_status.tls)
            and relay_users.is_generated_replica_user(kept.replica_status.user, state.server_id)
        )
        lacks_tls = (points and not self.tls) or (is_unfinished and not (entry.tls or tls))
        if lacks_tls and (choices := self._relay.list_tls_choices(relay, state.dialect)):
            # Try each twice, because a node that stops during the handshake causes the same error.
            self.tls, *self._later_tls = (each for each in choices for _ in range(2))
            points = True
        name = kept.replica_status.name if kept else choose_unused_channel_name(state, channels)
        turn = partial(self._poll_and_repair_replication, server, name, state, relay.required_gtids)
        try:
            if points:
                self._point_channel_at_relay(server, name)
            else:
                if all(each.replica_status.is_stopped for each in channels):
                    self._set_mariadb_gtid_slave_pos(server, state)
                server.ask(statements.start_channel_statement(state.dialect, name))
            PollingLoop(self._member, REPLICATION_START_WAIT_SECONDS, self._report, quiet=5.0).run(turn)
        except DeadlinePassedError as error:
            # A connected replica may be applying a long transaction, which would never finish if each attempt stopped
            # it.
            if not any(e.name == name and e.receives == "Yes" for e in server.replica_status()):
                self._stop_again(server, state)
            raise KingbusError(f"{server.address} does not replicate yet: {error}") from error
        except KingbusError, KeyboardInterrupt:
            self._stop_again(server, state)
            raise

    def _stop_again(self, server: AdminServerConnection, before: DatabaseServerFacts) -> None:
        try:
            # Use a new session, because the failure may have interrupted a statement.
            with closing(server.create_second_connection()) as session:
                if stop_started_threads(session, before.links):
                    self._report(f"stopped replication again at {server.address}")
        except KingbusError as error:
            self._report(f"note: replication that was stopped may be running: {error}")

    def _poll_and_repair_replication(
        self, server: AdminServerConnection, name: str, before: DatabaseServerFacts, relayed: GtidSet
    ) -> str | None:
        """Check once whether the replication channel `name` works, and configure it again if that can fix a login or
        TLS error.

        Returns None once the server has applied a transaction or has all GTIDs in `relayed`. Otherwise returns a text
        that says why the caller must keep waiting.
        """
        now = look(server)
        link = next((each for each in now.links if each.name == name), ReplicaStatus())
        is_ours = self._options.adds or relay_users.is_generated_replica_user(link.user, now.server_id)
        is_broken = link.receive_error if self._options.adds else link.is_login_refused
        if not link.has_tls_failed and (link.receive_error or link.receives == "Yes"):
            self._tls_deadline = math.inf
        if link.is_refused_for_missing_tls and not self.tls and (is_ours or self._is_set_up):
            # Switch TLS on, because the relay requires it and no TLS settings were recorded for this server.
            self.tls = {"SSL": "1"}
            self._point_channel_at_relay(server, name)
        elif link.has_tls_failed and self._later_tls:
            if (choice := self._later_tls.pop(0)) != self.tls:
                self.tls_warning = replica_tls.warn_of_missing_certificate(server.address, str(link.receive_error))
            self.tls = choice
            self._point_channel_at_relay(server, name)
        elif is_broken and is_ours and not self._is_set_up:
            self._point_channel_at_relay(server, name)
        elif link.has_tls_failed:
            self._tls_deadline = min(self._tls_deadline, time.monotonic() + TLS_FAILURE_SECONDS_MAX)
            if link.receives == "No" or time.monotonic() > self._tls_deadline:
                raise KingbusError(
                    f"{server.address} does not replicate, because TLS to the relay has failed: {link.receive_error}",
                    hint=replica_tls.advise_on_failure(server.address, link.tls, now.dialect, name),
                )
        elif link.is_dump_refused and _PURGED_GTIDS_ERROR_PATTERN.search(link.receive_error.text):
            raise RewindCannotRestoreDataError(
                f"the relay no longer has the transactions that the server needs: {link.receive_error}"
            )
        elif error := link.apply_error or (link.receives == "No" and link.receive_error):
            raise KingbusError(f"{server.address} does not replicate: {error}")
        elif link.receives == "Yes" and link.applies:
            self.tls = link.tls
            has_all = not now.missing_gtids(relayed)
            is_applying = now.executed != before.executed
            return None if has_all or is_applying else "the replica is connected, but has applied no transaction yet"
        return str(link.receive_error) or "the replica is still connecting"

    def _point_channel_at_relay(self, server: AdminServerConnection, name: str) -> None:
        """Point the channel `name` at a node, creating it if need be. An existing one keeps its delay and filters."""
        state, sources = look(server), self._relay.sources
        dialect, listeners = state.dialect, self._options.relay_listener_addresses
        nodes = listeners or self._relay.rank_listeners_for_replica(state.server_id)
        self._is_set_up = True
        if not nodes:
            raise KingbusError(
                "no member listens for replicas, so the server has no address to replicate from",
                hint="kingbus server start",
            )
        if (named := self._options.replica_credentials) is not None:
            user, password = named[0], named[1].reveal()
        else:
            user, password = self._relay.create_user(
                relay_users.REPLICA_USER_PREFIX, state.server_id, otherwise=relay_users.USE_EXISTING_USER_HINT
            )
        existing = [link for link in state.links if link.name == name]
        server.execute_statements(statements.stop_replication_statements(dialect, existing))
        if dialect.supports_connection_failover:
            server.execute_ignoring_errors(statements.remove_source_list_statement(name, self._relay.group_name))
        self._set_mariadb_gtid_slave_pos(server, look(server))
        server.execute_statements(
            attachment.attach_replica_statements(
                # An empty `primary_ids` keeps `attach_replica_statements` from changing MariaDB's gtid_slave_pos, which
                # `_set_mariadb_gtid_slave_pos` has already set.
                sources | {"primary_ids": []},
                nodes[0],
                dialect,
                user=user,
                password=password,
                channel=name,
                tls=self.tls,
                moves=not listeners,
            )
        )
        self._report(f"attached {server.address} to the relay at {nodes[0]}, as {user}")
        if len(nodes) > 1 and not (dialect.supports_connection_failover or listeners):
            self._report(
                f"note: if its kingbus node fails, {server.address} moves to another node only while "
                "`kingbus source guard` runs; use --listener to attach servers to a load balancer instead"
            )

    def _set_mariadb_gtid_slave_pos(self, server: AdminServerConnection, state: DatabaseServerFacts) -> None:
        """Set a MariaDB server's gtid_slave_pos to include the transactions that it wrote while it was the source, so
        that replication resumes after them.

        Do nothing if `keeps_position` is set. Such a server has local transactions that the source never had, and
        counting their sequence numbers would make it skip some of the source's transactions.
        """
        if state.dialect.is_mariadb and not self.keeps_position:
            server.ask(f"SET GLOBAL gtid_slave_pos = '{MariadbGtidPosition.from_gtid_set(state.executed)}'")
