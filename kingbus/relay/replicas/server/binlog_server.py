"""Listens for replicas and other MySQL clients, and runs one task for each connection.

The module `client` answers the commands. This module must not depend on Raft or storage.

`run` owns one listening task and one task per connection. A connection has further tasks to notice a disconnect while
it receives the binlog, and to copy responses while its queries are forwarded to the source.
"""

import ssl
import time
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field

import trio

from kingbus.base import metrics
from kingbus.base.inputs.addresses import Address
from kingbus.base.log import get_logger
from kingbus.base.net.connection_limits import (
    ConnectionLimiter,
    ConnectionSlot,
    CrossPortConnectionLimits,
    close_write_side_and_drain,
)
from kingbus.base.net.open_files import PortConnectionLimits
from kingbus.base.net.sockets import ListenError, open_listeners
from kingbus.base.problems import Problem
from kingbus.base.security.revocations import RevokedClientCertificates
from kingbus.mysql.protocol import auth
from kingbus.mysql.protocol.errors import MySQLError, too_many_connections_error
from kingbus.mysql.protocol.messages import encode_err_packet
from kingbus.mysql.protocol.packet import frame_payload_as_packets
from kingbus.relay.accounts.users import FailedLoginThrottle, RelayUserAccount, UserDirectory
from kingbus.relay.replicas.attempts import ReplicaConnectionAttempts
from kingbus.relay.replicas.connections import Connection, ConnectionRegistry, ReplicaStatus
from kingbus.relay.replicas.proxy.source_access import SourceProxyConnector
from kingbus.relay.replicas.server.client import MySQLClientHandler
from kingbus.relay.replicas.server.client_wire import FINAL_PACKET_SEND_SECONDS_MAX
from kingbus.relay.replicas.server.context import BinlogDumpRunner
from kingbus.relay.replicas.server.session_rights import error_if_dump_not_allowed, pass_table_list_to_dump
from kingbus.relay.sql.session import ServerProperties

STARTUP_WAIT_SECONDS_MAX = 2.0
"""How many seconds a request to open the MySQL listener waits for the server's main task, which may not be running yet
for a newly added replication channel.
"""
PARALLEL_PASSWORD_CHECKS_MAX = 2
"""The maximum number of client passwords that are verified at the same time. Each hash takes 16 MiB and 50 ms of a
core, so more would only use memory.
"""

_log = get_logger("binlog_server")


class ChannelConnectionLimiters:
    """The limits on MySQL client connections for all replication channels of a node.

    The default channel has one limit and all other channels share a second, so that neither group can starve the other.
    If the process may open too few files for both, connections are admitted in order of arrival.
    """

    def __init__(self, limits: PortConnectionLimits) -> None:
        shared = CrossPortConnectionLimits(limits.all_channels_replica_limits)
        self._default = ConnectionLimiter("replicas", limits.replicas, shared)
        self._named = ConnectionLimiter("replicas", limits.replicas, shared)

    def limiter_for_channel(self, channel_name: str) -> ConnectionLimiter:
        """Return the object that limits the MySQL client connections of a replication channel. An empty `channel_name`
        means the default channel.
        """
        return self._named if channel_name else self._default


@dataclass(eq=False, repr=False, kw_only=True)
class BinlogServer:
    """The MySQL listener that serves one replication channel's binlog to replicas. While `run` is running, `start` and
    `stop` open and close the listening socket.

    `properties` supplies the values for SQL queries, and `dumper` streams binlog events. `ssl_context` enables TLS,
    `fingerprint` is the SHA-256 of its certificate, and `require_tls` refuses logins without TLS. `asking_context` is a
    TLS context that also verifies client certificates.
    """

    properties: ServerProperties
    dumper: BinlogDumpRunner
    rsa_key: auth.RsaKey
    ssl_context: ssl.SSLContext | None = None
    asking_context: ssl.SSLContext | None = None
    fingerprint: bytes = b""
    require_tls: bool = False
    clock: Callable[[], float] = time.time
    limiter: ConnectionLimiter = field(
        default_factory=lambda: ConnectionLimiter("replicas", PortConnectionLimits.for_current_process().replicas)
    )
    channel: int = 0
    server_for_channel: Callable[[int], BinlogServer | None] = lambda _number: None
    """A function that returns another replication channel's listener by channel number. A connection is handed to
    that listener if its user account belongs to that channel.
    """
    has_identity: Callable[[], Awaitable[bool]] | None = None
    """A function that waits briefly until a new cluster has chosen the MySQL server id and UUID that it shows to
    clients, and returns whether they are known.
    """
    knows_accounts: Callable[[], Awaitable[bool]] | None = None
    """A function that waits briefly for this node to catch up with the Raft log, and returns whether the user
    accounts are known, so that logins can be checked.
    """
    refusal: Callable[[], MySQLError | None] = lambda: None
    """A function that returns None while this server can serve its replication channel. Once the server has nothing
    left to serve, the function returns the error with which its replicas are disconnected.
    """
    gone: Callable[[], MySQLError | None] = lambda: None
    tell_members: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint
    """A function that tells the other relay nodes which replicas were recently disconnected or refused on this
    node.
    """
    source_access: SourceProxyConnector | None = None

    def __post_init__(self) -> None:
        """Set up the MySQL listener for the replication channel number `channel`, without opening a socket yet.
        `properties` and `dumper` must belong to that channel.

        Listeners that share a `limiter` share its connection limits.
        """
        self.forwards_queries_to_source = False
        """Whether at least one user account has its queries forwarded to the source server (`--queries-as`)."""
        self._handed_over: set[Connection] = set()
        self.finished_recovery_users: set[str] = set()
        """The temporary user accounts of point-in-time recoveries whose restored server has received all its
        transactions and disconnected. Other code removes the names once it has handled them.
        """
        self.users = UserDirectory()
        self.revoked = RevokedClientCertificates()
        """The revoked client TLS certificates, with which logins are refused."""
        self.failed_logins = FailedLoginThrottle()
        self.replica_attach_attempts = ReplicaConnectionAttempts()
        self.connections = ConnectionRegistry(self.properties, clock=self.clock)
        self.semi_sync = metrics.SemiSyncMetrics(self.properties.channel_name)
        self.password_limiter = trio.CapacityLimiter(PARALLEL_PASSWORD_CHECKS_MAX)
        self._nursery: trio.Nursery | None = None
        self._listening: trio.CancelScope | None = None
        self._address: Address | None = None
        self._changing = trio.Lock()
        self._begun = trio.Event()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Host the tasks that accept and serve MySQL client connections, until cancelled. No socket is opened until
        `start` is called.
        """
        try:
            async with trio.open_nursery() as nursery:
                self._nursery = nursery
                self._begun.set()
                task_status.started()
                try:
                    await trio.sleep_forever()
                finally:
                    self._close_client_connections()
        finally:
            self._nursery = self._listening = self._address = None
            self._begun = trio.Event()

    @property
    def is_running(self) -> bool:
        """Whether the socket for replica connections is open."""
        return self._listening is not None

    @property
    def address(self) -> Address | None:
        """The address on which replicas can connect, with the actual port if port 0 was requested, or None if the
        server is not listening.
        """
        return self._address

    def problems(self) -> Iterator[Problem]:
        """Return the problems to report to an operator about this listener's limits on MySQL client connections."""
        return self.limiter.problems()

    async def start(self, address: Address) -> Address:
        """Start listening for replicas on `address`, replacing any earlier listening socket but keeping open
        connections. Return the address with the actual port.

        Raises ListenError, with nothing changed, if the socket cannot be opened.
        """
        async with self._changing:
            # Wait briefly until this server's main task (`run`) has started, which may not be so yet if the replication
            # channel has just been added.
            with trio.move_on_after(STARTUP_WAIT_SECONDS_MAX):
                await self._begun.wait()
            if self._nursery is None:
                raise ListenError(
                    f"not listening on {address} yet, because this channel's binlog server is still starting",
                    hint="repeating is safe",
                )
            if self._address is not None and address == self._address:
                return self._address
            listeners = await open_listeners(address)
            if self._listening is not None:
                self._listening.cancel()
            self._listening = await self._nursery.start(self._accept_connections, listeners)
            port = listeners[0].socket.getsockname()[1]
            self._address = Address(host=address.host, port=port)
            _log.info("listening for replicas", address=str(self._address))
            return self._address

    async def stop(self) -> None:
        """Stop listening, end every connection, and wait until they are closed."""
        async with self._changing:
            if self._listening is not None:
                self._listening.cancel()
                self._listening = self._address = None
                _log.info("no longer listening for replicas")
            self._close_client_connections()
            with trio.move_on_after(2 * FINAL_PACKET_SEND_SECONDS_MAX):
                await self.connections.wait_until_all_closed()

    async def _accept_connections(
        self, listeners: list[trio.SocketListener], *, task_status: trio.TaskStatus[trio.CancelScope]
    ) -> None:
        with trio.CancelScope() as scope:
            task_status.started(scope)
            assert self._nursery is not None, "it runs"
            await self.limiter.serve(
                listeners, self._serve_connection, refuse=self._send_too_many_connections, nursery=self._nursery
            )

    def _close_client_connections(self) -> None:
        is_gone = self.gone() is not None
        if is_gone:
            self._end_unauthorized_dumps()
        for connection in (*self.connections, *self._handed_over):
            if is_gone and connection.dump is not None:
                # Do not cancel this replica's connection. Its binlog stream was just told to end with an error, and
                # closes by itself once that error is sent.
                continue
            connection.is_server_stopping = True
            connection.scope.cancel()

    def _end_unauthorized_dumps(self) -> None:
        gone = self.gone()
        self.connections.end_unauthorized_dumps(lambda connection: gone or error_if_dump_not_allowed(connection, self))

    @property
    def login_tls_context(self) -> ssl.SSLContext | None:
        """The TLS context for the next client login.

        Client certificates are requested only if some user account requires one. As in MySQL, any client that then
        presents a certificate from an unknown CA is refused.
        """
        is_asking = self.users.need_certificates and self.asking_context is not None
        return self.asking_context if is_asking else self.ssl_context

    def set_users(self, users: Collection[RelayUserAccount]) -> None:
        """Replace the user accounts that may log in, and end the binlog streams of replicas whose accounts may no
        longer replicate. `session_rights` describes the effect on other sessions.
        """
        self.users.replace(users)
        self.forwards_queries_to_source = any(user.query_forwarding_account for user in users)
        self._end_unauthorized_dumps()
        for connection in self.connections:
            pass_table_list_to_dump(connection, self)

    def set_revoked_certificates(self, revoked: RevokedClientCertificates) -> None:
        """Replace the list of revoked client certificates. Logins with these certificates are refused from now on, and
        binlog dumps that use them are ended.
        """
        if revoked != self.revoked:
            self.revoked = revoked
            self._end_unauthorized_dumps()

    def track_moved_connection(self, connection: Connection) -> None:
        """Remember a client connection that was accepted here and moved to another replication channel's listener at
        login, so that stopping this listener still closes it.
        """
        self._handed_over.add(connection)

    def replicas(self) -> Collection[ReplicaStatus]:
        """Return the position, lag and connection details of each replica that is currently receiving the binlog."""
        return self.connections.replicas()

    def attached_replica_ids(self) -> Sequence[str]:
        """Return an identifier (`Session.replica`) for each replica that is receiving the binlog from this listener."""
        return [session.replica for session in self.connections.iter_dumping_sessions()]

    def has_movable_replicas(self) -> bool:
        """Return whether any connected replica uses MySQL's asynchronous connection failover, and can therefore switch
        to another node by itself.
        """
        return any(session.has_queried_node_list for session in self.connections.iter_dumping_sessions())

    def other_node_accepts_replicas(self) -> bool:
        """Return whether another node of the cluster currently accepts replicas, so that this node's replicas have
        somewhere to move.
        """
        nodes = self.properties.source_nodes()
        return any(node.accepts_new_replicas and not node.is_asked for node in nodes)

    async def _serve_connection(self, stream: trio.SocketStream, slot: ConnectionSlot) -> None:
        """Serve one accepted MySQL client connection until it ends. The caller handles exceptions and closes the
        socket.
        """
        if (error := self.refusal()) is not None:
            await turn_client_away(stream, error)
            return
        stream.socket.setsockopt(trio.socket.SOL_SOCKET, trio.socket.SO_KEEPALIVE, 1)
        connection = self._register_connection(stream)
        metrics.OPEN_REPLICA_PORT_CONNECTIONS.inc()
        client = MySQLClientHandler(self, connection, stream, slot)
        try:
            await client.run()
        finally:
            client.server.connections.remove(connection)
            self._handed_over.discard(connection)
            metrics.OPEN_REPLICA_PORT_CONNECTIONS.dec()

    async def _send_too_many_connections(self, stream: trio.SocketStream) -> None:
        await turn_client_away(stream, too_many_connections_error())

    def _register_connection(self, stream: trio.SocketStream) -> Connection:
        host, port = stream.socket.getpeername()[:2]
        return self.connections.add(str(host).removeprefix("::ffff:"), port)


async def turn_client_away(stream: trio.SocketStream, error: MySQLError) -> None:
    """Send `error` in place of a greeting, as MySQL does."""
    await stream.send_all(frame_payload_as_packets(encode_err_packet(error, with_sqlstate=False), 0)[0])
    await close_write_side_and_drain(stream)
