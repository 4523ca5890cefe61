"""Logs in at database servers with the relay's account, within that account's limits.

Behind a load balancer, each connection to one address may reach a different server. So a `SourceInfo` is valid only for
the connection on which it was read.

If a login for replication fails or hangs, a spare connection that was opened in advance is used.
"""

import math
import secrets
import socket
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Final, TypeAlias
from uuid import uuid4

import trio

from kingbus.base import log
from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import SourceConfig
from kingbus.base.security.secrets import SOURCE_PASSWORD_CIPHER_CONTEXT, Secret, SecretError
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.connection import SOURCE_HEARTBEAT_PERIOD_SECONDS, SourceConnection
from kingbus.mysql.servers.errors import (
    ER_TOO_MANY_CONNECTIONS,
    HourlyLimitError,
    ReplicationImpossibleError,
    ServerError,
    SourceBusyError,
    SourceDownError,
    SourceUnreachableError,
)
from kingbus.mysql.servers.group import candidate_source_addresses
from kingbus.mysql.servers.hourly_limits import LOGINS_LIMIT, QUERIES_LIMIT, HourlyLimits, PollBudget
from kingbus.mysql.servers.identity import derive_server_identity
from kingbus.mysql.servers.login_tokens import RdsTokens
from kingbus.mysql.servers.server_info import (
    DEFAULT_SOURCE_TIMEOUT_SECONDS,
    FILE_POSITION_MODE,
    SourceInfo,
)
from kingbus.mysql.servers.wire.tls import forbid_clear_text
from kingbus.relay.source.choice.dumps import ServerAccess
from kingbus.relay.source.choice.flavors.mariadb import include_unlogged_applied_gtids
from kingbus.relay.source.choice.records import SourceChoiceStore
from kingbus.relay.source.host import ReceiverHost

EXTRA_PORT_TIMEOUT_SECONDS: Final = 1.0
"""The timeout for a login at MariaDB's `extra_port`, which a firewall may block. The ordinary port is tried
afterwards.
"""
REACH_TRIES: Final = 24
"""The maximum number of connections that are opened to one address in order to reach a particular server, when a load
balancer spreads connections over several servers.
"""
REMEMBERED_SERVERS_MAX: Final = 256
_LOGIN_QUERIES: Final = 3
"""The statements that set up a session."""
_LIMITS_SECONDS_MAX: Final = 5.0

_log = log.get_logger("receiver")

NEW_LOGIN_HEAD_START_SECONDS: Final = 0.2
"""How long a new login at the source is tried alone, before one of the connections opened in advance is tried in
parallel.
"""
SPARE_PING_WAIT_SECONDS_MAX: Final = 1.0
"""After a login at the source has failed, how long to wait for a spare connection (opened in advance) that is still
busy with its health check.
"""
MAX_CONNECTIONS_RETRY_SECONDS: Final = 3.0
"""For how many seconds the relay retries its login while the source answers "Too many connections"."""
LOGIN_RETRY_PAUSE_SECONDS: Final = 0.02
"""The pause between logins while the source answers "Too many connections". It is short, because rejected clients keep
occupying the one extra slot for administrators, so the relay may need many attempts.
"""

ConnectionWithInfo: TypeAlias = tuple[SourceConnection, SourceInfo]
SpareConnectionGetter: TypeAlias = Callable[[], Awaitable[SourceConnection | None]]


@dataclass(eq=False, repr=False, kw_only=True)
class SpareConnectionFallback:
    """Gets a connection to the source by trying a new login and, if that fails or hangs, a spare connection that was
    opened in advance.

    The callback `ask` queries the server's identity and settings on a connection, and closes the connection if that
    fails.
    """

    log_in: Callable[[], Awaitable[SourceConnection]]
    take_spare: SpareConnectionGetter
    ask: Callable[[SourceConnection], Awaitable[ConnectionWithInfo]]
    is_short: bool = field(default=False, init=False)
    """Whether the source seems short of free connections, because it reported "Too many connections" or a spare
    connection had to be used.
    """

    async def _log_in_retrying_max_connections(self, head_start: trio.CancelScope) -> SourceConnection:
        """Log in at the source, retrying for up to `MAX_CONNECTIONS_RETRY_SECONDS` on "Too many connections". That
        error also cancels `head_start`, so that a spare connection is tried at once.
        """
        give_up_at = trio.current_time() + MAX_CONNECTIONS_RETRY_SECONDS
        while True:
            try:
                return await self.log_in()
            except ServerError as error:
                if not error.is_full or trio.current_time() >= give_up_at:
                    raise
            self.is_short = True
            head_start.cancel()
            await trio.sleep(LOGIN_RETRY_PAUSE_SECONDS)

    async def open_new_or_spare_connection(self) -> ConnectionWithInfo:
        """Race a new login at the source against a spare connection that was opened in advance, and return the first
        connection that answers, with the server's details. Raises the login's error if both fail.
        """
        opened: list[ConnectionWithInfo] = []
        failures: list[KingbusError] = []
        head_start, taking = trio.move_on_after(NEW_LOGIN_HEAD_START_SECONDS), trio.CancelScope()

        async def try_spare_connection() -> None:
            spare = None
            with head_start:
                await trio.sleep_forever()
            with taking:
                spare = await self.take_spare()
            if spare is not None:
                self.is_short = True
                reason = str(failures[0]) if failures else "no new login has succeeded yet"
                _log.info("using a spare connection", reason=reason)
                with suppress(KingbusError):
                    opened.append(await self.ask(spare))
                    nursery.cancel_scope.cancel()

        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(try_spare_connection)
                try:
                    opened.append(await self.ask(await self._log_in_retrying_max_connections(head_start)))
                    nursery.cancel_scope.cancel()
                except KingbusError as error:
                    failures.append(error)
                    head_start.cancel()
                    taking.deadline = trio.current_time() + SPARE_PING_WAIT_SECONDS_MAX
            if not opened:
                raise failures[0]
            return opened.pop(0)
        finally:
            for connection, _ in opened:
                connection.close()


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceLoginParameters:
    """The address and credentials for logging in at a possible source server. `config` may be a proposed configuration
    that is not stored yet. If `password` is None, the stored password is used.
    """

    config: SourceConfig
    address: str
    password: Secret | None = None
    accepted_errant_gtids: GtidSet | None = None
    """Errant transactions that an operator accepts with this request."""
    left_out_gtids: GtidSet | None = None
    """The part of them that readers are to go on without."""
    is_trusted: bool = False
    """Whether the server may be sent the actual password, if it asks for it, even though its address is not a
    configured source address.
    """
    spare_connection_fallback: SpareConnectionFallback | None = None
    """If set, this object opens the connections to the server, and falls back to an already logged-in spare connection
    if a new login fails or hangs.
    """
    is_for_dump: bool = False
    """Whether the connection will carry the binlog stream. Only such a connection may keep the one extra slot that the
    source allows beyond `max_connections`.
    """


def generate_temporary_server_id() -> int:
    """Return a random replica `server_id` for a short-lived connection to the source. Using the relay's real id would
    make the source end the relay's running replication.
    """
    return secrets.randbits(31) | 1 << 31


async def register_with_temporary_server_id(connection: SourceConnection) -> None:
    await connection.register(server_id=generate_temporary_server_id(), host=socket.gethostname(), port=0)


async def _close_if_over_max_connections(connection: SourceConnection) -> int:
    """If the source is over `max_connections`, close this connection and raise SourceBusyError.
    Otherwise return the source's `extra_port` (MariaDB's way around its thread pool), or 0.

    A full server has only one extra slot, for administrators. That slot must stay free for an operator, or for the
    relay's replication connection, whose semi-sync acknowledgements release the waiting commits.
    """
    try:
        if await connection.exceeds_max_connections():
            raise SourceBusyError(f"{connection.address}: Too many connections", ER_TOO_MANY_CONNECTIONS)
        return await connection.extra_port()
    except BaseException:
        connection.close()
        raise


def make_room(by_server: dict[Any, Any]) -> None:
    """Forget all that is remembered of servers, if they have become too many."""
    if len(by_server) > REMEMBERED_SERVERS_MAX:
        by_server.clear()


class SourceLogins:
    """Opens the connections of one channel on this node."""

    def __init__(self, host: ReceiverHost) -> None:
        self.host, self.relay = host, host.relay
        self.records = SourceChoiceStore(node=host.node, relay=host.relay, lowest_version=host.lowest_version)
        self._connect = host.connect
        self.down_since: float | None = None
        """The time, by trio's clock, since which the source's address has refused connections, or None."""
        self.encrypted_term: int | None = None
        """The Raft term of this node's last session, if it used TLS. During an upgrade, the log cannot record that."""
        self.answered_at = -math.inf
        """When, by trio's clock, a semi-sync source last described itself to a starting session."""
        self._limits = HourlyLimits()
        self._budgets: dict[str, PollBudget] = {}
        self._extra_ports: dict[str, int] = {}
        """Maps the source's address to MariaDB's `extra_port`, which bypasses the thread pool, as read at this node's
        last login there.
        """

    def budget_at(self, address: str) -> PollBudget:
        """Return what polls may still ask at an address. The account is taken to have the source's limits there."""
        if address not in self._budgets:
            make_room(self._budgets)
            self._budgets[address] = PollBudget()
            self._budgets[address].set_limits(self._limits)
        return self._budgets[address]

    async def read_hourly_limits(self, connection: SourceConnection, info: SourceInfo) -> None:
        """Read the account's hourly limits at the source, and keep all polls within them."""
        limits = HourlyLimits() if info.waived_gtids is not None else await connection.hourly_limits()
        self._set_hourly_limits(limits)

    async def refresh_hourly_limits(self, config: SourceConfig) -> None:
        """Read known limits again for an operator, since they may leave no poll that would see them lifted."""
        if self._limits.values:
            login = SourceLoginParameters(config=config, address=self.records.choice(config).address)
            with (
                trio.move_on_after(_LIMITS_SECONDS_MAX),
                suppress(KingbusError),
                closing(await self.connect(login)) as connection,
            ):
                self._set_hourly_limits(await connection.hourly_limits())

    def _set_hourly_limits(self, limits: HourlyLimits | None) -> None:
        if limits is not None:
            self._limits = limits
            for budget in self._budgets.values():
                budget.set_limits(limits)

    @property
    def has_cluster_key(self) -> bool:
        """Whether this node has the cluster key, and so can decrypt the stored password."""
        return self.host.secret() is not None

    def matches_stored_credentials(self, config: SourceConfig, password: str) -> bool:
        """Return whether `config.user` and `password` equal the stored credentials for the source, and the relay has
        replicated from a source before.
        """
        state = self.relay.state
        is_user = state.source_config is not None and state.source_config.user == config.user
        return is_user and state.source is not None and self._decrypt_source_password(config).reveal() == password

    def _choose_password(self, login: SourceLoginParameters) -> Secret | RdsTokens:
        if login.config.login:
            return RdsTokens(login.config.aws_region)
        return self._decrypt_source_password(login.config) if login.password is None else login.password

    def _decrypt_source_password(self, config: SourceConfig) -> Secret:
        """Decrypt and return the currently stored password. Raises SourceUnreachableError or
        ReplicationImpossibleError.
        """
        stored = self.relay.state.source_config
        if stored is not None and stored.user == config.user:
            # Use the password from the currently stored source configuration, because an operator may have changed it
            # since `config` was read.
            config = stored
        if not config.HasField("password"):
            return Secret("")
        secret = self.host.secret()
        if secret is None:
            raise SourceUnreachableError("this node does not have the cluster key yet")
        try:
            return Secret(secret.open(config.password, SOURCE_PASSWORD_CIPHER_CONTEXT))
        except SecretError as error:
            raise ReplicationImpossibleError(
                f"the stored password cannot be read, so the relay cannot log in at the source: {error}"
            ) from error

    # The following methods open connections to database servers, and query their identity and settings.

    async def connect(self, login: SourceLoginParameters, *, is_bare: bool = False) -> SourceConnection:
        """Open a connection and log in. The caller must close the connection."""
        budget = self.budget_at(login.address)
        config, choice = login.config, self.relay.state.choice
        is_chosen = choice is not None and login.address == choice.address
        last = self.relay.state.source
        has_used_tls = last is not None and (last.is_encrypted or last.term == self.encrypted_term)
        log_in = partial(
            self._connect,
            login.address,
            user=config.user,
            password=self._choose_password(login),
            tls=forbid_clear_text(config.tls) if has_used_tls else config.tls,
            is_trusted=login.is_trusted or self._may_send_password_to_address(login),
            compression=config.compression,
            seconds=config.connect_timeout or DEFAULT_SOURCE_TIMEOUT_SECONDS,
        )
        if is_bare:
            log_in = partial(log_in, is_bare=True)
        connection = None
        if login.is_for_dump and (port := self._extra_ports.get(login.address)):
            # Try MariaDB's `extra_port` first, because commits that wait for the relay's semi-sync acknowledgement may
            # be blocking the whole thread pool on the normal port.
            with trio.move_on_after(EXTRA_PORT_TIMEOUT_SECONDS), suppress(ServerError):
                connection = await log_in(port=port)
        try:
            connection = connection or await log_in()
        except KingbusError as error:
            budget.used_up = error.limit if isinstance(error, HourlyLimitError) else ""
            if isinstance(error, SourceDownError) and is_chosen and self.down_since is None:
                self.down_since = trio.current_time()
            raise
        connection.budget, budget.used_up = budget, budget.used_up if is_bare else ""
        budget.spend(LOGINS_LIMIT, 1)
        budget.spend(QUERIES_LIMIT, 0 if is_bare else _LOGIN_QUERIES)
        is_source = login.address == self.records.choice(config).address
        if is_source and config.semi_sync and not login.is_for_dump:
            self._extra_ports = {login.address: await _close_if_over_max_connections(connection)}
        if is_chosen:
            self.down_since = None
        return connection

    def _may_send_password_to_address(self, login: SourceLoginParameters) -> bool:
        """Return whether the server at `login.address` may be sent the actual password, because it is a configured
        source or a database server recorded in the cluster.

        Members of the source's replication group are trusted too, because the trusted source has named them.
        """
        config = login.config
        return (
            login.address in candidate_source_addresses(config, self.relay.state.source)
            or login.address == self.records.choice(config).address
            or any(each.address == login.address for each in self.records.list_recorded_servers())
        )

    async def connect_and_query_info(self, login: SourceLoginParameters) -> tuple[SourceConnection, SourceInfo]:
        """Open a connection, and return it with the server's description of itself. The caller must close the
        connection.
        """
        if login.spare_connection_fallback is not None:
            return await login.spare_connection_fallback.open_new_or_spare_connection()
        return await self.ask(login, await self.connect(login))

    def add_spare_connection_fallback(
        self, login: SourceLoginParameters, take: SpareConnectionGetter
    ) -> SourceLoginParameters:
        """Return a copy of `login` for a semi-sync binlog dump. If a new login fails or hangs, the copy falls back to a
        connection that was opened in advance.
        """
        login = replace(login, is_for_dump=True)
        log_in, ask = partial(self.connect, login), partial(self.ask, login)
        return replace(
            login, spare_connection_fallback=SpareConnectionFallback(log_in=log_in, take_spare=take, ask=ask)
        )

    async def ask(self, login: SourceLoginParameters, connection: SourceConnection) -> ConnectionWithInfo:
        """Query the server's identity, settings and GTID sets on `connection`, and return the connection with the
        result. Close the connection if that fails.
        """
        try:
            # Announce a random replica UUID on this connection. MySQL allows one binlog dump per UUID, so a comparison
            # dump under the relay's real UUID would end the relay's running replication.
            info = await connection.ask(replica_uuid=str(uuid4()), heartbeat_seconds=SOURCE_HEARTBEAT_PERIOD_SECONDS)
        except BaseException:
            connection.close()
            raise
        if login.is_for_dump:
            self.answered_at = trio.current_time()
        if info.is_galera and login.config.mode == FILE_POSITION_MODE:
            # Identify a Galera node by its server id alone. Otherwise a new host name would make it look like another
            # source, to which a relay without GTIDs cannot switch.
            info = replace(info, server_uuid=derive_server_identity("", info.server_id))
        return connection, self._include_applied_gtids(info)

    def _include_applied_gtids(self, info: SourceInfo) -> SourceInfo:
        return include_unlogged_applied_gtids(info, self.relay.state.executed, self.relay.state.source)

    async def reach(self, login: SourceLoginParameters, info: SourceInfo) -> tuple[SourceConnection, SourceInfo]:
        """Open another connection to the server that `info` describes, and return it with the server's current info.

        A load balancer may route the address to other servers, so this tries up to `REACH_TRIES` times, and then raises
        SourceUnreachableError.
        """
        for _ in range(REACH_TRIES):
            connection, now = await self.connect_and_query_info(login)
            if now.server_instance_key == info.server_instance_key:
                return connection, replace(now, replication=info.replication)
            connection.close()
        raise SourceUnreachableError(f"{login.address} became another server")

    async def check_replication_privilege(self, login: SourceLoginParameters) -> None:
        """Raise SourcePrivilegeError unless the user may replicate from this node's host."""
        with closing(await self.connect(login)) as connection:
            await register_with_temporary_server_id(connection)

    async def is_unchanged(self, login: SourceLoginParameters, info: SourceInfo, *, registers: bool) -> bool:
        """Log in, and return whether the address still leads to the server of `info`, in the same role.

        This takes one query at a primary. Only the login raises errors; after any later error the result is False.
        """
        if info.server_uuid.lower() in map(str.lower, self.host.attached()):
            return False
        with closing(await self.connect(login, is_bare=True)) as connection, suppress(ServerError):
            if not await connection.is_server(info):
                return False
            if registers:
                await register_with_temporary_server_id(connection)
            if info.read_only or info.replication not in {"none", "unseen"}:
                return info.replication == await connection.replication(self._newest_binlog_file_names())
            return True
        return False

    async def info(self, login: SourceLoginParameters) -> SourceInfo:
        """Log in at a database server, return its identity, settings and GTID sets, and disconnect."""
        connection, info = await self.connect_and_query_info(login)
        connection.close()
        return info

    def _newest_binlog_file_names(self) -> list[str]:
        """Return the name of the newest binlog file as the source calls it and as the relay serves it. A replica of
        either would be reading a file with one of these names.
        """
        return [name for row in self.relay.state.files[-1:] for name in (row.name, row.served_name)]

    def access_server(self, login: SourceLoginParameters, info: SourceInfo) -> ServerAccess:
        """Return a way to dump the log of the server that `info` describes, which takes no spare connection."""
        return self._access(replace(login, spare_connection_fallback=None), info)

    def _access(self, login: SourceLoginParameters, info: SourceInfo) -> ServerAccess:
        return ServerAccess(
            info=info,
            reach=partial(self.reach, login, info),
            dump_server_id=generate_temporary_server_id(),
            is_compressed=bool(login.config.compression),
        )
