"""Defines the interface through which the code for one client connection accesses the MySQL listener (`BinlogServer`)
that accepted it.
"""

import ssl
from collections.abc import Awaitable, Callable
from typing import Protocol

import trio

from kingbus.base import metrics
from kingbus.base.security.revocations import RevokedClientCertificates
from kingbus.mysql.protocol import auth
from kingbus.relay.accounts.users import FailedLoginThrottle, UserDirectory
from kingbus.relay.replicas.attempts import ReplicaConnectionAttempts
from kingbus.relay.replicas.connections import Connection, ConnectionRegistry
from kingbus.relay.replicas.dump.request import DumpProgress, DumpRequest
from kingbus.relay.replicas.proxy.source_access import SourceProxyConnector
from kingbus.relay.replicas.wire.streams import ReplicaStreamWriter
from kingbus.relay.sql.session import ServerProperties


class BinlogDumpRunner(Protocol):
    """A callable that sends a replica the binlog events that it has requested, until the requested end, an error, or
    cancellation.

    Raises DumpRefusedError to end the stream with an ERR packet. `sink` gets complete packets, numbered from 1;
    `progress.next_sequence` is always the number of the next packet.
    """

    async def __call__(self, request: DumpRequest, *, sink: ReplicaStreamWriter, progress: DumpProgress) -> None: ...


class ServerContext(Protocol):
    """The state that all client connections of one replication channel's MySQL listener share, such as user accounts
    and TLS settings. `BinlogServer` implements it.
    """

    channel: int
    properties: ServerProperties
    dumper: BinlogDumpRunner
    connections: ConnectionRegistry
    semi_sync: metrics.SemiSyncMetrics
    finished_recovery_users: set[str]
    has_identity: Callable[[], Awaitable[bool]] | None
    knows_accounts: Callable[[], Awaitable[bool]] | None
    source_access: SourceProxyConnector | None

    # The following attributes are needed to authenticate MySQL clients.
    forwards_queries_to_source: bool
    users: UserDirectory
    revoked: RevokedClientCertificates
    failed_logins: FailedLoginThrottle
    replica_attach_attempts: ReplicaConnectionAttempts
    password_limiter: trio.CapacityLimiter
    rsa_key: auth.RsaKey
    ssl_context: ssl.SSLContext | None
    fingerprint: bytes
    require_tls: bool

    @property
    def clock(self) -> Callable[[], float]: ...
    @property
    def tell_members(self) -> Callable[[], Awaitable[None]]: ...
    @property
    def login_tls_context(self) -> ssl.SSLContext | None: ...

    # The following members hand a client connection over to another replication channel's listener, if its user account
    # belongs to that channel.
    @property
    def server_for_channel(self) -> Callable[[int], ServerContext | None]: ...
    def track_moved_connection(self, connection: Connection) -> None: ...
