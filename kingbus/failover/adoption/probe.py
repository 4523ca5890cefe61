"""Tests that a MySQL server can reach kingbus, verify its TLS certificate and log in, before `kingbus instance add`
changes the server's replication.

The test must run from the server itself, so it uses a temporary replication channel. That channel requests a binlog
file that does not exist. So it never receives a transaction, even if an interrupted command leaves it behind and a
restart starts it.
"""

import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.base.inputs.addresses import Address
from kingbus.base.security.secrets import Secret
from kingbus.failover.channel import change
from kingbus.failover.channel.change import STOP_REPLICA_SECONDS_MAX, pause_semi_sync_io_threads, remove_channels
from kingbus.failover.fitness import channel_connects_to
from kingbus.failover.shared import relay_users, replica_tls
from kingbus.failover.shared.channels import identify_connected_server
from kingbus.failover.shared.observations import PROBE_CHANNEL
from kingbus.failover.shared.relay import PromotionRelayClient
from kingbus.mysql.protocol.constants import PROBE_USER_PREFIX, REPLICA_LOGIN_TEST_BINLOG_NAME
from kingbus.mysql.servers.attachment import change_source_statement
from kingbus.mysql.servers.dialect import quoted
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.servers.server import AdminServerConnection

CONNECT_SECONDS_MAX: Final = 10.0
NEW_USER_LOGIN_RETRY_SECONDS: Final = 2.5
"""How long a refused replication login is retried, because a newly created relay user may not have reached every
cluster node yet.
"""
TEST_CONNECTION_SECONDS: Final = 1.5
"""If a test connection from a replica to the relay stays up this long without an error, the replica's user is assumed
to have the privilege to replicate.
"""
_NONEXISTENT_BINLOG_POSITION_OPTIONS: Final = {"LOG_FILE": quoted(REPLICA_LOGIN_TEST_BINLOG_NAME), "LOG_POS": "4"}
_POLL_SECONDS: Final = 0.03


@dataclass(frozen=True, slots=True, kw_only=True)
class RelayEndpoint:
    """The address of a kingbus node from which a MySQL server can replicate, and the TLS settings that its replication
    channel needs in addition to its own.
    """

    node_address: Address
    tls_settings: Mapping[str, str]
    tls_warning: str = ""


class RelayLoginError(KingbusError):
    """A database server can log in at no node. `failures` has each node's address with the server's error."""

    def __init__(self, address: str, failures: Sequence[str]) -> None:
        super().__init__(f"{address} cannot replicate from the relay at {'; nor at '.join(failures)}")
        errors = " ".join(failures)
        self.is_about_tls = "(error 2026)" in errors or "SSL" in errors or "TLS" in errors
        if self.is_about_tls:
            self.hint = (
                "the replica keeps its TLS settings, so the relay needs a certificate (tls.server) that those settings "
                "accept. Use --relay-ca to name the file on the replica that holds the relay's CA"
            )
        elif "(error 1045)" in errors or "denied" in errors:
            self.hint = (
                "check that the relay accepts replicas at this address (--listener). If you gave "
                "--replica-user, check its name and password too"
            )
        else:
            self.hint = "use --listener HOST:PORT to name an address at which the database server can reach the relay"


@dataclass(eq=False, repr=False)
class RelayLoginTest:
    """Tests that a database server can log in at the relay as a replica, before its replication is changed. All methods
    block, and raise KingbusError.

    `user` is the name and password to test; without it, a temporary user is created. `listeners` are relay addresses to
    try instead of the cluster members' own addresses.
    """

    relay: PromotionRelayClient
    user: tuple[str, Secret] | None
    listeners: Sequence[Address]

    def list_relay_addresses(self, server_id: int = 0) -> list[Address]:
        """List the kingbus addresses from which a replica could replicate, best first. Addresses given with
        `--listener` replace the nodes' own. Raises KingbusError if no node accepts replicas.
        """
        nodes = self.relay.rank_listeners_for_replica(server_id)
        if not nodes:
            raise KingbusError(
                "no member listens for replicas, so the server has no relay address to replicate from",
                hint="kingbus server start",
            )
        return list(self.listeners) or nodes

    def find_working_endpoint(
        self,
        server: AdminServerConnection,
        facts: DatabaseServerFacts,
        link: ReplicaStatus | None,
        tls: Mapping[str, str],
    ) -> RelayEndpoint:
        """Return the first kingbus address at which `server` can log in as a replica, using the options of its
        replication channel `link` plus the settings `tls`. Raises KingbusError if no address works.

        If the server supports only one replication channel, the test briefly takes over that channel's I/O thread.
        """
        failures: list[str] = []
        # Collect the source addresses that the server's replication channels already use. MariaDB allows only one
        # channel per source address, so the test login must use a different kingbus node.
        taken = {each.address: each for each in facts.links if each.name != PROBE_CHANNEL}
        taken = taken if facts.dialect.is_mariadb else {}
        borrowed = "" if facts.has_one_channel else None
        first, *later = self._list_tls_choices(facts, link, tls)
        with self._test_credentials(facts) as login, pause_semi_sync_io_threads(server, but=borrowed):
            for node in self.list_relay_addresses(facts.server_id):
                route = RelayEndpoint(node_address=node, tls_settings=first)
                if (other := taken.get(str(node))) is not None:
                    if link is not None and other.name == link.name and self._is_channel_connected_to_relay(link, tls):
                        # Skip the test login, because the server's replication channel already connects to this relay
                        # node, and a failed change can be rolled back.
                        return route
                    why = other.receive_error or "one of its channels uses that address already"
                    failures.append(f"{node}: {why}")
                    continue
                status = self._try_relay_login(server, facts, link, route, login)
                for choice in later:
                    if status.has_tls_failed:
                        warning = replica_tls.warn_of_missing_certificate(facts.address, str(status.receive_error))
                        route = RelayEndpoint(node_address=node, tls_settings=choice, tls_warning=warning)
                        status = self._try_relay_login(server, facts, link, route, login)
                if not (failure := self._describe_login_failure(facts, status)):
                    return route
                failures.append(f"{node}: {failure}")
        error = RelayLoginError(facts.address, failures)
        if error.is_about_tls and not (link or tls):
            error.hint = replica_tls.advise_on_authority(first) or error.hint
        raise error

    def _list_tls_choices(
        self, facts: DatabaseServerFacts, link: ReplicaStatus | None, tls: Mapping[str, str]
    ) -> list[replica_tls.TlsSettings]:
        if tls or (link is not None and link.tls):
            return [tls]
        if link is None:
            return self.relay.list_tls_choices(self.relay.state(), facts.dialect) or [tls]
        return [replica_tls.FROM_CLEAR_TEXT if self.relay.is_tls_offered(facts.dialect) else tls]

    def _is_channel_connected_to_relay(self, link: ReplicaStatus, tls: Mapping[str, str]) -> bool:
        if link.has_tls_failed and tls:
            return True  # It reaches the address, and is about to get other settings.
        return channel_connects_to(link, self.relay.state().own) and not link.cannot_connect

    @contextmanager
    def _test_credentials(self, facts: DatabaseServerFacts) -> Iterator[tuple[str, str]]:
        if self.user is not None:
            yield self.user[0], self.user[1].reveal()
            return
        prefix, advice = PROBE_USER_PREFIX, relay_users.USE_EXISTING_USER_HINT
        login = self.relay.create_user(prefix, facts.server_id, otherwise=advice)
        try:
            yield login
        finally:
            # Ignore a failure to drop the temporary kingbus user for the login test, because the next
            # `kingbus instance add` reuses that user.
            with suppress(KingbusError):
                self.relay.drop_replication_user(prefix, facts.server_id)

    def _try_relay_login(
        self,
        server: AdminServerConnection,
        facts: DatabaseServerFacts,
        link: ReplicaStatus | None,
        route: RelayEndpoint,
        login: tuple[str, str],
    ) -> ReplicaStatus:
        """Make `server` log in once at a node, normally through a temporary channel, and return its status."""
        if facts.has_one_channel and link is not None:
            return self._try_login_on_only_channel(server, facts, link, route, login)
        dialect, name = facts.dialect, "" if facts.has_one_channel else PROBE_CHANNEL
        old = change.read_channel_options(server, link.name) if link else {}
        options = old | change.change_source_options_for_relay(
            dialect, old, route.node_address, login, tls=route.tls_settings, moves=False
        )
        options |= {"USE_GTID": "no"} if dialect.is_mariadb else {"AUTO_POSITION": "0"}
        options = {name: value for name, value in options.items() if value != "''"}
        remove_leftover_login_test_channel(server)
        try:
            server.ask(change_source_statement(dialect, name, options | _NONEXISTENT_BINLOG_POSITION_OPTIONS))
            server.ask(dialect.statement_for_channel(dialect.start, name, "IO_THREAD"))
            return self._wait_for_login_result(server, facts, name)
        finally:
            if any(each.name == name for each in server.replica_status()):
                remove_channels(server, [name])

    def _try_login_on_only_channel(
        self,
        server: AdminServerConnection,
        facts: DatabaseServerFacts,
        link: ReplicaStatus,
        route: RelayEndpoint,
        login: tuple[str, str],
    ) -> ReplicaStatus:
        """Test the login at kingbus on a server that supports only one replication channel, by temporarily repointing
        that channel and then restoring it.

        The credentials are passed to START SLAVE, which does not store them, so the channel keeps its own password.
        """
        dialect = facts.dialect
        old = change.read_channel_options(server, "")
        new = change.change_source_options_for_relay(
            dialect, old, route.node_address, None, tls=route.tls_settings, moves=False
        )
        new.pop("AUTO_POSITION", None)
        stop, start = f"{dialect.stop_replica_statement} IO_THREAD", f"{dialect.start} IO_THREAD"
        try:
            server.ask(stop, seconds=STOP_REPLICA_SECONDS_MAX)
            (stopped,) = server.replica_status()
            # Save the binlog position at which to resume from the old source after the login test. If the SQL thread is
            # stopped, CHANGE MASTER discards the relay log, so use the executed position instead of the read position.
            position = stopped.read_until if stopped.applies else stopped.executed_until
            server.ask(dialect.change_source(new if link.is_by_gtid else new | _NONEXISTENT_BINLOG_POSITION_OPTIONS))
            try:
                server.ask(f"{start} USER={quoted(login[0])} PASSWORD={quoted(login[1])}")
                return self._wait_for_login_result(server, facts, "")
            finally:
                server.ask(stop, seconds=STOP_REPLICA_SECONDS_MAX)
                server.ask(dialect.change_source(change.build_rollback_options(dialect, old, new, position)))
        finally:
            if link.receives != "No":
                server.ask(start)

    def _wait_for_login_result(
        self, server: AdminServerConnection, facts: DatabaseServerFacts, name: str
    ) -> ReplicaStatus:
        """Poll a channel until its test login has succeeded, failed or timed out, and return its last status."""
        began, logged_in_at = time.monotonic(), None
        while True:
            link = next(each for each in server.replica_status() if each.name == name)
            now = time.monotonic()
            if link.receives == "Yes" and identify_connected_server(link, is_mariadb=facts.dialect.is_mariadb):
                logged_in_at = logged_in_at or now
            is_retried = link.is_login_refused and self.user is None
            has_failed = link.receive_error and not (is_retried and now < began + NEW_USER_LOGIN_RETRY_SECONDS)
            is_accepted = logged_in_at is not None and now > logged_in_at + TEST_CONNECTION_SECONDS
            if has_failed or is_accepted or now > began + CONNECT_SECONDS_MAX:
                return link
            time.sleep(_POLL_SECONDS)

    def _describe_login_failure(self, facts: DatabaseServerFacts, link: ReplicaStatus) -> str:
        """Say why the test login failed, or return "" if it reached the right cluster and channel."""
        peer = identify_connected_server(link, is_mariadb=facts.dialect.is_mariadb)
        if peer and peer not in self.relay.state().own:
            return (
                "the address is answered by another server, or by another channel of the relay, "
                f"with the identity {peer}"
            )
        if link.receive_error and not link.is_dump_refused:
            return str(link.receive_error)
        return "" if peer else f"no answer within {CONNECT_SECONDS_MAX:g} s"


def remove_leftover_login_test_channel(server: AdminServerConnection) -> None:
    """Remove the channel for test logins, which a killed `kingbus instance add` may have left."""
    names = [link.name for link in server.replica_status() if link.name == PROBE_CHANNEL]
    remove_channels(server, names)
