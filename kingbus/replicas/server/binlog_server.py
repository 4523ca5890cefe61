"""The binlog server: listens for MySQL clients and runs one task for each connection.

The module `client` answers the clients. This module must not depend on Raft or storage.

The tasks::

    run
     |- listen                one, between start and stop
     |- client                one per connection, until it is closed
         |- drain             during a dump: notices when the client closes
         |- copy, watch       while it has a session at the source
"""

import secrets
import ssl
import time
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence

import trio

from kingbus import metrics
from kingbus.accounts.users import FailedLogins, ServerUser, UserDirectory
from kingbus.inputs.addresses import Address
from kingbus.log import get_logger
from kingbus.mysql import auth
from kingbus.mysql.errors import MySQLError, too_many_connections
from kingbus.mysql.messages import encode_err
from kingbus.mysql.packet import encode_payload
from kingbus.net.connection_limits import (
    ConnectionLimiter,
    ConnectionSlot,
    SharedLimits,
    close_write_side_and_drain,
)
from kingbus.net.open_files import REPLICA_CONNECTIONS_MAX, PortConnectionLimits
from kingbus.net.sockets import ListenError, open_listeners
from kingbus.problems import Problem
from kingbus.replicas.attempts import AttachAttempts
from kingbus.replicas.connections import Connection, ConnectionRegistry, ReplicaStatus
from kingbus.replicas.proxy.source_access import SourceAccess
from kingbus.replicas.server.client import Client
from kingbus.replicas.server.client_wire import FINAL_PACKET_SECONDS_MAX
from kingbus.replicas.server.context import BinlogDumpRunner
from kingbus.replicas.server.session_rights import error_if_dump_not_allowed
from kingbus.retention.departures import ReplicaDisconnect
from kingbus.security.revocations import Revocations
from kingbus.sql.queries import ServerProperties

THREAD_ID_BITS = 26
"""Each channel has its own range of thread ids with this many bits, because a connection keeps its
id when it moves to another channel. If the id is in use there anyway, the login is refused, and the
next login gets another id.
"""

CONNECTIONS_MAX = REPLICA_CONNECTIONS_MAX
"""The most connections of clients. The limit of open files may lower it."""

STARTUP_WAIT_SECONDS_MAX = 2.0
"""How long `start` waits for `run` to begin."""
PARALLEL_PASSWORD_CHECKS_MAX = 2
"""The most password checks at once. Each takes 16 MiB and 50 ms of a core, so more would only use
memory.
"""

_HIGH_THREAD_ID_OFFSET = 1 << 30

_log = get_logger("binlog_server")


def first_thread_id(channel: int) -> int:
    """Return the start of a channel's range of thread ids.

    Named channels may share a range. Only the default channel, whose connections may move to other
    channels, needs its own.
    """
    ranges = 1 << (32 - THREAD_ID_BITS)
    return (1 + (channel - 1) % (ranges - 1) if channel else 0) << THREAD_ID_BITS


class ChannelLimiters:
    """The connection limits for all channels of a node.

    The default channel has one limiter and the named channels share another, so that neither can
    take all connections while there are enough open files. With fewer files, connections are
    admitted in the order of arrival.
    """

    def __init__(self, limits: PortConnectionLimits) -> None:
        shared = SharedLimits(limits.all_replicas)
        self._default = ConnectionLimiter("replicas", limits.replicas, shared)
        self._named = ConnectionLimiter("replicas", limits.replicas, shared)

    def limiter_for_channel(self, channel_name: str) -> ConnectionLimiter:
        """Return the limiter of a channel. The name of the default channel is empty."""
        return self._named if channel_name else self._default


class BinlogServer:
    """One channel's binlog server. `run` it in a nursery; then `start` and `stop` it at any time.

    Statements are answered from `properties`, and `dumper` performs dumps. `ssl_context` is set if
    TLS is offered, `fingerprint` is the SHA-256 of its certificate, and `require_tls` refuses
    logins without TLS. `asking_context` also verifies certificates of clients.
    """

    def __init__(
        self,
        *,
        properties: ServerProperties,
        dumper: BinlogDumpRunner,
        rsa_key: auth.RsaKey,
        ssl_context: ssl.SSLContext | None = None,
        asking_context: ssl.SSLContext | None = None,
        fingerprint: bytes = b"",
        require_tls: bool = False,
        clock: Callable[[], float] = time.time,
        limiter: ConnectionLimiter | None = None,
        channel: int = 0,
        server_of: "Callable[[int], BinlogServer | None]" = lambda _number: None,
        has_identity: Callable[[], Awaitable[bool]] | None = None,
        knows_accounts: Callable[[], Awaitable[bool]] | None = None,
        gone: Callable[[], MySQLError | None] = lambda: None,
        tell_members: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint,
        source_access: SourceAccess | None = None,
    ) -> None:
        """Create the server for channel number `channel`, to which `properties` and `dumper`
        belong.

        Servers that share a `limiter` share its limits on connections.
        """
        self.channel = channel
        self.server_for_channel = server_of
        """Returns the server of another channel, for users that are bound to that channel."""
        self.wait_for_cluster_identity = has_identity
        """Waits briefly for a new cluster's server id and uuid, and returns whether they are
        known.
        """
        self.wait_for_user_accounts = knows_accounts
        """Waits briefly for this node to catch up, and returns whether it knows the user
        accounts.
        """
        self.gone = gone
        """A function that returns None while this server can serve its replication channel. Once
        the server has nothing left to serve, the function returns the error with which its replicas
        are disconnected.
        """
        self.report_ended_dumps = tell_members
        """A function that reports the ended binlog dumps (see `pop_ended_dumps`) to the other nodes
        of the cluster.
        """
        self.source_access = source_access
        self.forwards_queries_to_source = False
        """Whether at least one user account has its queries forwarded to the source server
        (`--queries-as`).
        """
        self._handed_over: set[Connection] = set()
        self.finished_recovery_users: set[str] = set()
        """The users of point-in-time recoveries whose database server has received everything and
        disconnected. A caller collects and removes the names.
        """
        self.properties = properties
        self.dumper = dumper
        self.rsa_key = rsa_key
        self.ssl_context = ssl_context
        self.asking_context = asking_context
        self.fingerprint = fingerprint
        self.require_tls = require_tls
        self.clock = clock
        self._limiter = (
            ConnectionLimiter("replicas", PortConnectionLimits.for_current_process().replicas)
            if limiter is None
            else limiter
        )
        self.users = UserDirectory()
        self.revoked = Revocations()
        """Revoked client certificates."""
        self.failed_logins = FailedLogins()
        self.replica_attach_attempts = AttachAttempts()
        self.connections = ConnectionRegistry(
            properties, clock=clock, first_thread_id=first_thread_id(channel)
        )
        self.semi_sync = metrics.SemiSyncMetrics(properties.channel_name)
        self.password_limiter = trio.CapacityLimiter(PARALLEL_PASSWORD_CHECKS_MAX)
        self._nursery: trio.Nursery | None = None
        self._listening: trio.CancelScope | None = None
        self._address: Address | None = None
        self._changing = trio.Lock()
        self._begun = trio.Event()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the tasks of the listener and of every connection until cancelled."""
        try:
            async with trio.open_nursery() as nursery:
                self._nursery = nursery
                self._begun.set()
                task_status.started()
                try:
                    await trio.sleep_forever()
                finally:
                    self._end_connections()
        finally:
            self._nursery = self._listening = self._address = None
            self._begun = trio.Event()

    @property
    def is_running(self) -> bool:
        """Whether the server is listening."""
        return self._listening is not None

    @property
    def address(self) -> Address | None:
        """The address on which the server listens, with the actual port."""
        return self._address

    def problems(self) -> Iterator[Problem]:
        """Return the problems with connection limits that an operator should know about."""
        return self._limiter.problems()

    async def start(self, address: Address) -> Address:
        """Listen on this address instead of the earlier one; open connections stay.

        Returns the address with the real port. After a ListenError nothing has changed.
        """
        async with self._changing:
            # Wait briefly for `run` to begin, because the replication channel may have just been
            # added.
            with trio.move_on_after(STARTUP_WAIT_SECONDS_MAX):
                await self._begun.wait()
            if self._nursery is None:
                raise ListenError(
                    f"not listening on {address} yet, because this channel's binlog server is "
                    "still starting",
                    hint="repeating is safe",
                )
            if self._address is not None and address == self._address:
                return self._address
            listeners = await open_listeners(address)
            if self._listening is not None:
                self._listening.cancel()
            self._listening = await self._nursery.start(self._listen, listeners)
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
            self._end_connections()
            with trio.move_on_after(2 * FINAL_PACKET_SECONDS_MAX):
                await self.connections.wait_empty()

    async def _listen(
        self,
        listeners: list[trio.SocketListener],
        *,
        task_status: trio.TaskStatus[trio.CancelScope],
    ) -> None:
        with trio.CancelScope() as scope:
            task_status.started(scope)
            assert self._nursery is not None, "it runs"
            await self._limiter.serve(
                listeners,
                self._serve_connection,
                refuse=self._send_too_many_connections,
                nursery=self._nursery,
            )

    def _end_connections(self) -> None:
        is_gone = self.gone() is not None
        if is_gone:
            self._end_unauthorized_dumps()
        for connection in (*self.connections, *self._handed_over):
            if is_gone and connection.dump is not None:
                # Leave this dump running, because it ends as soon as the replica has received the
                # error.
                continue
            connection.is_server_stopping = True
            connection.scope.cancel()

    def _end_unauthorized_dumps(self) -> None:
        gone = self.gone()
        self.connections.end_unauthorized_dumps(
            lambda connection: gone or error_if_dump_not_allowed(connection, self)
        )

    @property
    def login_tls_context(self) -> ssl.SSLContext | None:
        """The TLS context for the next login.

        Certificates are requested from clients only once an account needs one. From then on,
        clients with a certificate of another authority are refused, as by MySQL.
        """
        is_asking = self.users.need_certificates and self.asking_context is not None
        return self.asking_context if is_asking else self.ssl_context

    def set_users(self, users: Collection[ServerUser]) -> None:
        """Replace the users. `session_rights` describes the effect on clients that are logged
        in.
        """
        self.users.replace(users)
        before, self.forwards_queries_to_source = (
            self.forwards_queries_to_source,
            any(user.query_forwarding_account for user in users),
        )
        if self.forwards_queries_to_source and not before:
            # Once queries are forwarded to the source, give out thread ids from a random, high
            # range. Drivers send KILL over a new connection, which may reach another node or be
            # forwarded to the source, and there the id must not match an unrelated session.
            skipped = _HIGH_THREAD_ID_OFFSET + secrets.randbits(THREAD_ID_BITS - 2)
            self.connections.skip_thread_ids(skipped)
        self._end_unauthorized_dumps()

    def set_revoked_certificates(self, revoked: Revocations) -> None:
        """Replace the list of revoked client certificates. Logins with these certificates are
        refused from now on, and binlog dumps that use them are ended.
        """
        if revoked != self.revoked:
            self.revoked = revoked
            self._end_unauthorized_dumps()

    def track_moved_connection(self, connection: Connection) -> None:
        """Remember a connection that another channel's server has taken over.

        The connection ends when either server stops.
        """
        self._handed_over.add(connection)

    def end_dumps_in_purged_files(self, is_held: Callable[[str], bool]) -> None:
        """End dumps that are reading purged files; see `ConnectionRegistry`."""
        self.connections.end_dumps_in_purged_files(is_held)

    def iter_replica_files(self) -> Iterator[tuple[str, str]]:
        """Yield the replica uuid and current file of every running dump."""
        return self.connections.iter_replica_files()

    def pop_ended_dumps(self) -> list[ReplicaDisconnect]:
        """Return and forget the dumps that ended since the last call, keeping each replica's last
        dump.
        """
        return self.connections.pop_ended_dumps()

    def replicas(self) -> Collection[ReplicaStatus]:
        """Return the status of every replica that has a running dump."""
        return self.connections.replicas()

    def attached_replica_ids(self) -> Sequence[str]:
        """Return the identifier (`Session.replica`) of every replica that has a running dump."""
        return [session.replica for session in self.connections.iter_dumping_sessions()]

    def has_movable_replicas(self) -> bool:
        """Return whether any connected replica uses MySQL's asynchronous connection failover, and
        can therefore switch to another node by itself.
        """
        return any(
            session.has_queried_node_list for session in self.connections.iter_dumping_sessions()
        )

    def other_node_accepts_replicas(self) -> bool:
        """Return whether another node of the cluster currently accepts replicas, so that this
        node's replicas have somewhere to move.
        """
        nodes = self.properties.source_nodes()
        return any(node.accepts_new_replicas and not node.is_asked for node in nodes)

    async def _serve_connection(self, stream: trio.SocketStream, slot: ConnectionSlot) -> None:
        """Handle one connection from accept to close. The caller handles errors and closes it."""
        stream.socket.setsockopt(trio.socket.SOL_SOCKET, trio.socket.SO_KEEPALIVE, 1)
        connection = self._register_connection(stream)
        metrics.SERVER_CONNECTIONS.inc()
        client = Client(self, connection, stream, slot)
        try:
            await client.run()
        finally:
            client.server.connections.remove(connection)
            self._handed_over.discard(connection)
            metrics.SERVER_CONNECTIONS.dec()

    async def _send_too_many_connections(self, stream: trio.SocketStream) -> None:
        """Refuse a client with "Too many connections", which MySQL sends in place of a greeting."""
        error = encode_err(too_many_connections(), with_sqlstate=False)
        await stream.send_all(encode_payload(error, 0)[0])
        await close_write_side_and_drain(stream)

    def _register_connection(self, stream: trio.SocketStream) -> Connection:
        host, port = stream.socket.getpeername()[:2]
        return self.connections.add(str(host).removeprefix("::ffff:"), port)
