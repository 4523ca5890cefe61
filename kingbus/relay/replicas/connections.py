"""Tracks the client connections of the relay's MySQL listener, and the binlog dumps (event streams to replicas) that
run on them.

The module assigns thread ids, implements KILL, and supplies the data for status pages. As in MySQL's
kill_zombie_dump_threads, a replica's new dump ends its older dump. That goes by server UUID or, without one, by server
id. `recognize_reader` says who a reader is from one connection to the next, for the sake of its files. The readers, and
what each of them sends, are listed in docs/clients.md.
"""

import math
import secrets
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, TypeAlias
from uuid import UUID

import trio

from kingbus.base.net.sockets import name_client
from kingbus.base.security.requirement import NO_TLS_CONNECTION, ConnectionTlsProperties
from kingbus.base.texts import escape_and_truncate
from kingbus.mysql.binlog.mariadb_gtid import MYSQL
from kingbus.mysql.protocol.commands import RegisterReplicaCommand
from kingbus.mysql.protocol.errors import MySQLError, kill_denied_error, unknown_thread_error
from kingbus.mysql.protocol.programs import ClientProgram
from kingbus.mysql.servers.identity import derive_server_identity
from kingbus.relay.accounts.users import OPERATE, RelayUserAccount, has_any_right
from kingbus.relay.log.log_end import BinlogStopPosition
from kingbus.relay.replicas.dump.request import DumpProgress, DumpRequest
from kingbus.relay.replicas.replica_acks import SemiSyncAckParser
from kingbus.relay.retention.connectors import RANDOM_SERVER_ID_MIN, AttachedConnector, Connector
from kingbus.relay.retention.replica_needs import ReplicaDisconnect, classify_replica_refusal
from kingbus.relay.sql.session import ProcessRow, RegisteredReplica, ServerProperties, Session
from kingbus.relay.state.retention import ConnectorDump

PROCESSLIST_INFO_CHARACTERS_MAX = 1024
"""The maximum number of characters of a statement that SHOW PROCESSLIST displays in its Info column."""
REMEMBERED_DISCONNECTS_MAX = 4096
"""The maximum number of disconnected replicas that are remembered until `pop_replica_disconnects` collects them, every
few seconds. Without a limit, a client could fill the memory by reconnecting with ever new UUIDs.
"""

THREAD_IDS = range(1 << 30, 1 << 31)
"""The ids of connections. Each listener counts from a random one of them whenever its node starts.

Drivers send KILL over a new connection, which may reach another node, a restarted one, or the source. There the id must
not be that of another session.
"""

SLEEP, QUERY, CONNECT = "Sleep", "Query", "Connect"
"""Values of the Command column of SHOW PROCESSLIST."""

_LagAndPurgeMarginBytes: TypeAlias = tuple[int | None, int | None]
"""Two byte counts for a binlog file, each None if unknown: the bytes from the file's start to the newest readable
event, and the bytes that the relay can still receive before it purges the file.
"""

SNAPSHOT_DUMP_SECONDS_MAX: Final = 10.0
"""Flink CDC's parallel readers use their server ids for short dumps during the snapshot, and never again."""

_SERVER_UUID_VERSION: Final = 1
_RELAY_UUID_VERSION: Final = 5
_GENERATED_UUID_VERSIONS: Final = frozenset({1, 4, 6, 7})
"""The versions that are made of the time or of random bits. A connector may have a new one at every connection."""


@dataclass(slots=True, kw_only=True)
class RunningDump:
    """The state of one running binlog dump (the stream of events to a replica): the replica's request, its progress,
    and the cancel scope that ends the stream.
    """

    request: DumpRequest
    progress: DumpProgress
    reader: Connector | str = ""
    """What `recognize_reader` has returned."""
    semi_sync_acks: SemiSyncAckParser = field(default_factory=SemiSyncAckParser)
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    is_replaced_by_newer_dump: bool = False
    is_ended_by_purge: bool = False
    refused: MySQLError | None = None
    """The MySQL error to send to the replica if its binlog stream is ended because its user account may no longer
    replicate, or None.
    """
    failure: MySQLError | None = None
    """The MySQL error with which this replica's binlog stream was refused or ended, or None."""
    # This is the binlog file and the number of bytes sent when the dump was last found reading a purged file. If both
    # are the same at the next check, the dump hangs and is ended.
    progress_in_purged_file: tuple[str, int] | None = None
    lag_first_seen: tuple[tuple[str, int], float] | None = None
    """The binlog file and position at which the replica was first found to lag while no transaction was being sent, and
    the time of that observation. Without an event timestamp, `lag_seconds` counts from this time.
    """

    def lag_seconds(self, now: float) -> float:
        """Return the replica's lag in seconds, which is the age of the oldest transaction that it has not received.
        Call this only if the replica is behind.
        """
        progress = self.progress
        if progress.oldest_unsent_event_time:
            return max(0.0, now - progress.oldest_unsent_event_time)
        # No timestamp of an unsent event is known, because sending has not begun or the socket is full. Count the lag
        # from when the replica was first seen behind at this position.
        place = progress.file, progress.position
        if self.lag_first_seen is None or self.lag_first_seen[0] != place:
            self.lag_first_seen = place, now
        return max(0.0, now - self.lag_first_seen[1])

    @property
    def acknowledged(self) -> tuple[str, int]:
        """The last binlog file name and position that this semi-sync replica has acknowledged. If the client is shown
        renumbered file names, the name is converted back to the relay's own name.
        """
        names, acks = self.request.rising_names, self.semi_sync_acks
        return names().served_name(acks.file) if names else acks.file, acks.position

    @property
    def connector(self) -> Connector | None:
        return self.reader if isinstance(self.reader, Connector) else None

    @property
    def reader_name(self) -> str:
        """The name under which files are kept for this replica, or "" if none are."""
        return self.reader.name if isinstance(self.reader, Connector) else self.reader

    @property
    def metrics_label(self) -> str:
        """The label that identifies this replica in metrics: its server UUID, or `server id N` if it has none."""
        return self.request.replica_uuid or f"server id {self.request.server_id}"

    @property
    def key(self) -> tuple[str, object] | None:
        """The value by which a reconnecting replica is recognized, so that its old binlog stream can be ended. None for
        a client without UUID and server id.

        The value includes the target position of a point-in-time recovery, because a restored server may have the same
        UUID as the live server that was backed up.
        """
        request = self.request
        if request.replica_uuid:
            return "uuid", (request.replica_uuid, request.end)
        return ("server id", (request.server_id, request.end)) if request.server_id else None


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaStatus:
    """The position, lag and connection details of one connected replica, as the admin API route `/binlog/server/status`
    shows them. Unknown values are None.
    """

    uuid: str
    server_id: int
    host: str
    port: int
    state: str
    connect_time: float
    last_gtid: str
    lag_bytes: int | None
    lag_transactions: int | None
    lag_seconds: float | None
    heartbeat_period: float | None
    bytes_until_cut_off: int | None
    file: str
    position: int
    thread_id: int
    semi_sync: bool = False
    acknowledged_file: str = ""
    acknowledged_position: int = 0
    tls: str = ""
    """The connection's TLS version; empty without TLS."""
    seen_as: str = ""
    """The identifier under which the relay records the binlog files that this replica still needs, in order to delay
    purging them. It is empty if no files are kept for the replica.
    """


@dataclass(slots=True, kw_only=True, eq=False)
class Connection:
    """The state of one MySQL client connection to the relay. Cancelling its trio cancel scope `scope` closes the
    connection.
    """

    thread_id: int
    host: str
    port: int
    connected_at: float
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    session: Session | None = None
    account_at_login: RelayUserAccount | None = None
    """The user's account as it was when the client logged in."""
    secured: ConnectionTlsProperties = NO_TLS_CONNECTION
    program: ClientProgram = ClientProgram.UNNAMED
    replica_registration: RegisterReplicaCommand | None = None
    dump: RunningDump | None = None
    command: str = CONNECT
    info: str = ""
    command_started_at: float = 0.0
    is_server_stopping: bool = False
    end: BinlogStopPosition | None = None
    """The binlog position after which this client gets no more events. It is set only if the client logged in with the
    temporary account of a point-in-time recovery.
    """
    killed: Connection | None = None
    """Another user's connection that this connection has killed. It is kept until the KILL is written to
    the audit log.
    """
    kill_source_query: Callable[[], Awaitable[None]] | None = None
    """A function that kills the statement that this connection is running on the source, for KILL QUERY. It is set only
    if the relay forwards this client's statements to the source.
    """
    kill_query_target: Connection | None = None
    """The connection whose statement, forwarded to the source, this client has asked to stop with KILL QUERY. That
    connection's `kill_source_query` must be called before this client gets its reply.
    """

    def set_current_command(self, command: str, *, now: float, info: str = "") -> None:
        """Record the connection's current command and statement, for SHOW PROCESSLIST."""
        self.command, self.info, self.command_started_at = command, info, now

    @property
    def user(self) -> str:
        """The user's name, or MySQL's "unauthenticated user" before the login."""
        return self.session.user if self.session is not None else "unauthenticated user"


class ConnectionRegistry:
    """Tracks all open client connections of one MySQL listener of the relay, for SHOW PROCESSLIST, KILL and the status
    of replicas.
    """

    def __init__(self, properties: ServerProperties, *, clock: Callable[[], float] = time.time) -> None:
        self._properties = properties
        self._clock = clock
        self._started_at = clock()
        self._connections: dict[int, Connection] = {}
        # The recently disconnected replicas by name, each with the time of the disconnect, kept until
        # `pop_replica_disconnects` collects them.
        self._left: dict[str, tuple[float, ReplicaDisconnect]] = {}
        self._last_thread_id = secrets.choice(THREAD_IDS)
        self._last_dump_id = 0
        self._empty = trio.Event()
        self._empty.set()

    def __len__(self) -> int:
        return len(self._connections)

    def __iter__(self) -> Iterator[Connection]:
        return iter(list(self._connections.values()))

    def add(self, host: str, port: int) -> Connection:
        """Register a new connection under an unused thread id, and return the connection."""
        while True:
            self._last_thread_id = THREAD_IDS[(self._last_thread_id + 1) % len(THREAD_IDS)]
            if self._last_thread_id not in self._connections:
                break
        now = self._clock()
        connection = Connection(
            thread_id=self._last_thread_id, host=host, port=port, connected_at=now, command_started_at=now
        )
        self.adopt_connection(connection)
        return connection

    def adopt_connection(self, connection: Connection) -> bool:
        """Register a client connection that was accepted by another replication channel's listener and now belongs to
        this channel. Return False if its thread id is already in use here.
        """
        if connection.thread_id in self._connections:
            return False
        self._connections[connection.thread_id] = connection
        if self._empty.is_set():
            self._empty = trio.Event()
        return True

    def remove(self, connection: Connection) -> None:
        """Remove a closed client connection from the list of open connections."""
        del self._connections[connection.thread_id]
        if not self._connections:
            self._empty.set()

    async def wait_until_all_closed(self) -> None:
        """Wait until all client connections of this listener are closed."""
        while self._connections:
            await self._empty.wait()

    def register_binlog_dump(self, connection: Connection, dump: RunningDump) -> None:
        """Register that a replica has started a binlog dump on this connection. Cancel any older dump of the same
        replica, as MySQL does when a replica reconnects.
        """
        for other in self:
            if dump.key is None or other.dump is None or other is connection:
                continue
            if other.dump.key == dump.key:
                other.dump.is_replaced_by_newer_dump = True
                other.dump.scope.cancel()
                if other.dump.connector is not None:
                    other.dump.connector.is_replaced = True
        dump.reader = self._recognize_reader(connection, dump.request)
        connection.dump = dump
        kind = "Binlog Dump GTID" if dump.request.kind == "gtid" else "Binlog Dump"
        connection.set_current_command(kind, now=self._clock())

    def _recognize_reader(self, connection: Connection, request: DumpRequest) -> Connector | str:
        # A wrong clock can only change which of two connectors with one server id keeps the shorter name.
        self._last_dump_id = max(self._last_dump_id + 1, int(self._clock() * 1e6))
        return recognize_reader(
            replace(request, end=connection.end),
            user=escape_and_truncate(connection.session.user) if connection.session else "",
            program=connection.program,
            registered_host=_replica_host(connection) if connection.replica_registration else None,
            dump_id=self._last_dump_id,
        )

    def record_binlog_dump_ended(self, connection: Connection) -> None:
        """Record that the binlog stream to the replica on this connection has ended, and remember the binlog file that
        the replica had reached.
        """
        dump, connection.dump = connection.dump, None
        if dump is None:
            return
        seconds = self._clock() - connection.command_started_at
        if dump.connector is not None and may_be_snapshot_dump(
            dump.request, program=connection.program, flavor=self._properties.flavor, seconds=seconds
        ):
            dump.connector.dump = replace(dump.connector.dump, is_polling=True)
        self._record_replica_disconnect(connection, dump)

    def record_refused_dump(self, connection: Connection, request: DumpRequest, error: MySQLError) -> None:
        """Record that a replica's request for the binlog was refused with `error` before any event was sent, so that
        the refusal can be shown to the operator.
        """
        reader = self._recognize_reader(connection, request)
        dump = RunningDump(request=request, progress=DumpProgress(), reader=reader, failure=error)
        self._record_replica_disconnect(connection, dump)

    def _record_replica_disconnect(self, connection: Connection, dump: RunningDump) -> None:
        request = dump.request
        if not dump.reader_name:
            return
        # Record a refusal only for a client that is a database server or sent a UUID, because `mysqlbinlog` runs cannot
        # be told apart. Also ignore a stream that the same replica has replaced by reconnecting, and a client that
        # polls and so tries again.
        is_identified = request.is_server or bool(request.replica_uuid)
        has_stopped = is_identified and not dump.is_replaced_by_newer_dump and not request.non_blocking
        left = ReplicaDisconnect(
            replica=dump.reader_name,
            host=_replica_host(connection),
            file=dump.progress.file,
            refusal=classify_replica_refusal(dump.failure) if dump.failure and has_stopped else "",
            is_server=request.is_server,
            connector=dump.connector,
        )
        if not left.file and not left.refusal:
            # The replica never reached a binlog file and was not refused, so record nothing.
            return
        self._left[left.replica] = self._clock(), left
        if len(self._left) > REMEMBERED_DISCONNECTS_MAX:
            del self._left[next(iter(self._left))]

    def end_dumps_in_purged_files(self, is_held: Callable[[str], bool]) -> None:
        """Disconnect replicas that are stalled in a purged binlog file, because they keep its disk space in use.
        `is_held` returns whether a file is still stored.

        Call this periodically. Only a replica that was sent nothing since the last call is disconnected; an active
        stream notices the purge by itself.
        """
        for connection in self:
            dump = connection.dump
            if dump is None or dump.progress.needs_no_local_log_file:
                continue
            if not dump.progress.file or is_held(dump.progress.file):
                continue
            at = dump.progress.file, dump.progress.bytes_sent
            if dump.progress_in_purged_file == at:
                dump.is_ended_by_purge = True
                dump.scope.cancel()
            dump.progress_in_purged_file = at

    def end_unauthorized_dumps(self, refusal: Callable[[Connection], MySQLError | None]) -> None:
        """End the binlog stream of each replica whose user account may no longer replicate.
        `refusal` returns the MySQL error to send on such a connection, and None for any other.
        """
        for connection in self:
            if connection.dump is None or connection.dump.refused is not None:
                continue
            connection.dump.refused = refusal(connection)
            if connection.dump.refused is not None:
                connection.dump.scope.cancel()

    # The following methods provide the data for SQL statements, metrics and status pages.

    def semi_sync_dumps(self) -> dict[str, RunningDump]:
        """Return the running binlog streams of all semi-sync replicas, keyed by each replica's metrics label (its UUID
        or server id).
        """
        dumps = (connection.dump for connection in self)
        return {dump.metrics_label: dump for dump in dumps if dump is not None and dump.request.semi_sync}

    def unacknowledged_bytes(self, label: str) -> float:
        """Return how many binlog bytes the semi-sync replica with this metrics `label` has not yet acknowledged, or NaN
        if unknown.
        """
        dump = self.semi_sync_dumps().get(label)
        if dump is None:
            return math.nan
        file, position = dump.acknowledged
        lag = _lag_bytes(_bytes_from_file_to_visible_end(self._properties, file), position)
        return math.nan if lag is None else lag

    @property
    def channel_name(self) -> str:
        """The name of the replication channel whose binlog these connections read, or an empty string for the default
        channel.
        """
        return self._properties.channel_name

    def semi_sync_clients(self) -> int:
        """Return the number of connected replicas that use semi-sync replication."""
        return len(self.semi_sync_dumps())

    def acknowledged(self) -> dict[str, tuple[str, int]]:
        """Return the last binlog file and position that each semi-sync replica has acknowledged, keyed by the replica's
        UUID or server id.

        The file name is empty until the replica's first acknowledgement.
        """
        return {label: dump.acknowledged for label, dump in self.semi_sync_dumps().items()}

    def uptime_seconds(self) -> int:
        """Return the uptime of the relay's MySQL listener in seconds, counted from the creation of this object."""
        return int(self._clock() - self._started_at)

    def processes(self) -> Sequence[ProcessRow]:
        """Return a SHOW PROCESSLIST row for each connection, oldest first."""
        now = self._clock()
        return [
            ProcessRow(
                thread_id=connection.thread_id,
                user=connection.user,
                host=f"{connection.host}:{connection.port}",
                database=connection.session.database if connection.session is not None else "",
                command=connection.command,
                seconds=max(0, int(now - connection.command_started_at)),
                state=connection.dump.progress.state if connection.dump is not None else "",
                info=escape_and_truncate(connection.info, PROCESSLIST_INFO_CHARACTERS_MAX, keep="\n\t"),
            )
            for connection in self
        ]

    def registered_replicas(self) -> Sequence[RegisteredReplica]:
        """Return the replicas that sent COM_REGISTER_SLAVE, sorted by server id."""
        found = [
            RegisteredReplica(
                server_id=connection.replica_registration.server_id,
                host=escape_and_truncate(connection.replica_registration.host),
                port=connection.replica_registration.port,
                uuid=escape_and_truncate(connection.session.user_variables.replica_uuid),
            )
            for connection in self
            if connection.replica_registration is not None and connection.session is not None
        ]
        return sorted(found, key=lambda replica: replica.server_id)

    def forwards_queries_to_source(self, thread_id: int) -> bool:
        """Return whether the client with this thread id logged in with an account whose SQL statements the relay
        forwards to the source server.
        """
        connection = self._connections.get(thread_id)
        return bool(connection and connection.account_at_login and connection.account_at_login.query_forwarding_account)

    def disconnect_movable_replicas(self) -> None:
        """Close the connections of the replicas that can move to another node by themselves."""
        for connection in self:
            if connection.dump is not None and connection.session and connection.session.has_queried_node_list:
                connection.scope.cancel()

    def kill(self, thread_id: int, *, by: Session, query_only: bool) -> None:
        """Execute the KILL statement of the session `by`: close the connection `thread_id`, or with `query_only` stop
        only its statement.

        Raises MySQL error 1094 for an unknown id, 1095 if the session may not kill another user's connection, and 1317
        if it kills its own connection.
        """
        connection = self._connections.get(thread_id)
        if connection is None:
            raise unknown_thread_error(thread_id)
        if connection.user != by.user and not has_any_right(by.rights, OPERATE):
            raise kill_denied_error(thread_id)
        if query_only and connection.dump is None:
            if connection.kill_source_query is not None and (own := self._connections.get(by.thread_id)):
                own.kill_query_target = connection
                own.killed = connection if connection.user != by.user else None
            return
        if connection.session is by:
            raise MySQLError(1317, "70100", "Query execution was interrupted")
        connection.scope.cancel()
        if connection.user != by.user and (own := self._connections.get(by.thread_id)):
            own.killed = connection

    def replicas(self) -> Sequence[ReplicaStatus]:
        """Return the position, lag and connection details of each replica that is currently receiving the binlog."""
        # Compute the distances to the binlog's end and to the next purge only once per binlog file, because many
        # replicas read the same few files.
        found: dict[tuple[int, str], _LagAndPurgeMarginBytes] = {}

        def left_from(properties: ServerProperties, file: str) -> _LagAndPurgeMarginBytes:
            key = id(properties), file
            if key not in found:
                found[key] = (
                    _bytes_from_file_to_visible_end(properties, file),
                    self._properties.bytes_until_purge(file),
                )
            return found[key]

        return [
            self._build_replica_status(connection, connection.dump, left_from)
            for connection in self
            if connection.dump is not None
        ]

    def iter_replica_files(self) -> Iterator[tuple[str, str]]:
        """Yield the name of each connected replica and the binlog file that it is reading. This is cheaper than
        building the full status with `replicas`.
        """
        for name, _, dump in self._iter_replica_dumps():
            yield name, dump.progress.file

    def iter_connectors(self) -> Iterator[AttachedConnector]:
        """Yield the attached replicas that are connectors, except those whose dump is being replaced."""
        for _, connection, dump in self._iter_replica_dumps():
            if (connector := dump.connector) is not None and not connector.is_replaced:
                yield AttachedConnector(connector, _replica_host(connection), dump.progress.file)

    def iter_dump_positions(self) -> Iterator[tuple[str, str, DumpProgress]]:
        """Yield a name, a label and the progress of every dump, whatever kind of client has it."""
        for connection in self:
            if (dump := connection.dump) is None:
                continue
            # A restored server may have the UUID of a live replica.
            name = dump.reader_name if connection.end is None else connection.user
            client = dump.request.server_id or connection.port
            label = f"replica {_replica_host(connection)} (server id {dump.request.server_id})"
            yield name or f"{connection.host}/{client}", label, dump.progress

    def pop_replica_disconnects(self) -> list[ReplicaDisconnect]:
        """Return and forget the records of the replicas that were disconnected or refused since the last call. Only the
        latest record of each replica is included.
        """
        left, self._left, now = self._left, {}, self._clock()
        return [replace(each, disconnected_seconds_ago=max(0.0, now - at)) for at, each in left.values()]

    def iter_replica_hosts(self) -> Iterator[tuple[str, str]]:
        """Yield the name and host of each replica that is currently receiving the binlog."""
        for name, connection, _ in self._iter_replica_dumps():
            yield name, _replica_host(connection)

    def iter_certificate_expiries(self) -> Iterator[tuple[int, str]]:
        """Yield the expiry time of each replica's verified TLS certificate, with the replica's host."""
        for _, connection, _ in self._iter_replica_dumps():
            if connection.secured.has_verified_certificate:
                yield connection.secured.valid_until, _replica_host(connection)

    def _iter_replica_dumps(self) -> Iterator[tuple[str, Connection, RunningDump]]:
        """Yield the name, connection and binlog stream of each connected replica, except restored servers that are
        replaying the binlog for a point-in-time recovery.
        """
        for connection in self:
            if connection.dump is not None and connection.end is None:
                yield connection.dump.reader_name, connection, connection.dump

    def iter_dumping_sessions(self) -> Iterator[Session]:
        """Yield the sessions that have a running binlog dump, except those of servers in a point-in-time recovery."""
        for connection in self:
            if connection.dump is not None and connection.end is None and connection.session:
                yield connection.session

    def _build_replica_status(
        self,
        connection: Connection,
        dump: RunningDump,
        left_from: Callable[[ServerProperties, str], _LagAndPurgeMarginBytes],
    ) -> ReplicaStatus:
        registered, progress = connection.replica_registration, dump.progress
        # Compute the lag from the server's own list of binlog files, whose names match those in `progress`. The
        # session's list may have other names (CDC connectors see renumbered files), so use it only for a point-in-time
        # recovery, where the log ends early.
        properties = self._properties
        if connection.end is not None and connection.session is not None:
            properties = connection.session.properties
        to_read, until_purge = left_from(properties, progress.file)
        lag_bytes = _lag_bytes(to_read, progress.position)
        lag_seconds: float | None = None
        if lag_bytes == 0:
            lag_seconds = 0.0
        elif lag_bytes is not None or progress.oldest_unsent_event_time:
            lag_seconds = dump.lag_seconds(self._clock())
        return ReplicaStatus(
            uuid=dump.request.replica_uuid,
            server_id=dump.request.server_id,
            host=_replica_host(connection),
            # Report the port that the replica announced (`report_port`), never its TCP client port, because kingbus
            # commands connect to the replica's MySQL server at this address.
            port=registered.port if registered is not None else 0,
            state=progress.state,
            connect_time=connection.connected_at,
            last_gtid=progress.last_gtid,
            lag_bytes=lag_bytes,
            # The lag in transactions is known only when it is zero, because counting would mean reading the unsent
            # events.
            lag_transactions=0 if lag_bytes == 0 else None,
            lag_seconds=lag_seconds,
            heartbeat_period=dump.request.heartbeat_period_s,
            bytes_until_cut_off=until_purge,
            file=progress.file,
            position=progress.position,
            thread_id=connection.thread_id,
            semi_sync=dump.request.semi_sync,
            acknowledged_file=dump.acknowledged[0],
            acknowledged_position=dump.semi_sync_acks.position,
            tls=connection.secured.tls_version,
            seen_as=dump.reader_name,
        )


def _replica_host(connection: Connection) -> str:
    """Return the host that the replica registered (`report_host`), or else its address."""
    registered = connection.replica_registration
    return (escape_and_truncate(registered.host) if registered is not None else "") or name_client(connection.host)


def _bytes_from_file_to_visible_end(properties: ServerProperties, file: str) -> int | None:
    """Return the number of binlog bytes from the start of `file` to the end of the newest complete transaction, or None
    if the file is unknown.
    """
    end = properties.visible_position()
    if end is None or not file:
        return None
    count, found = 0, False
    for name, size in properties.binlog_files():
        found = found or name == file
        if name == end[0]:
            return count + end[1] if found else None
        if found:
            count += size
    return None


def _lag_bytes(bytes_from_file: int | None, position: int) -> int | None:
    """Return a replica's lag in binlog bytes, or None if unknown. `position` is its position in its current binlog
    file, and `bytes_from_file` is the distance from that file's start to the newest event.
    """
    return None if bytes_from_file is None else max(0, bytes_from_file - position)


def recognize_reader(
    request: DumpRequest, *, user: str, program: ClientProgram, registered_host: str | None, dump_id: int
) -> Connector | str:
    """Return a connector, or the name of a server or relay, or "" for a client for which no files are kept.

    `registered_host` is None if the client has not sent COM_REGISTER_SLAVE.
    """
    uuid, by_id = request.replica_uuid, f"server id {request.server_id}"
    version = _uuid_version(uuid)
    if request.end is not None or not request.server_id:
        return ""
    if request.is_server:
        return derive_server_identity(uuid, request.server_id)
    is_relay = program is ClientProgram.KINGBUS or version == _RELAY_UUID_VERSION
    may_be_server = program is ClientProgram.UNNAMED and version == _SERVER_UUID_VERSION
    if is_relay or may_be_server:
        # These stop at the end of the log only to check something.
        return "" if request.non_blocking else uuid or by_id
    if program is ClientProgram.MYSQLBINLOG and request.non_blocking:
        return ""
    if uuid and version not in _GENERATED_UUID_VERSIONS:
        name = uuid
    elif request.non_blocking and registered_host and request.server_id >= RANDOM_SERVER_ID_MIN:
        name = f"{user} at {registered_host}"
    else:
        name = f"{by_id} of {user}" if user else by_id
    dump = ConnectorDump(
        id=dump_id,
        user=user,
        uuid="" if uuid == name else uuid,
        is_polling=request.non_blocking,
        is_by_position=request.kind == "position",
        needs_rows=program is not ClientProgram.MYSQLBINLOG,
    )
    return Connector(dump=dump, first_name=name, released_name=uuid or by_id, name=name)


def may_be_snapshot_dump(request: DumpRequest, *, program: ClientProgram, flavor: str, seconds: float) -> bool:
    """Return whether a dump that has lasted `seconds` looks like one of Flink CDC's snapshot."""
    is_like_flink = flavor == MYSQL and program is ClientProgram.UNNAMED and not request.replica_uuid
    return is_like_flink and seconds < SNAPSHOT_DUMP_SECONDS_MAX


def _uuid_version(text: str) -> int | None:
    try:
        return UUID(text).version
    except ValueError:
        return None
