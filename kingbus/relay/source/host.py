"""What a node gives to the receiver of one channel. Tests and the simulation give it their own."""

import time
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass, field
from random import Random, SystemRandom
from typing import Protocol

import trio

from kingbus.base.pb.command_pb2 import SourceConfig, TlsOptions
from kingbus.base.security.secrets import ClusterKeyring, Secret
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.mysql.binlog.ingest import EVENT_BATCH_TARGET_BYTES
from kingbus.mysql.servers.connection import SourceConnection
from kingbus.mysql.servers.login_tokens import RdsTokens
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.retention.gate import ReceiverGate
from kingbus.relay.state.command import COMMAND_FORMAT_VERSION_MAX


@dataclass(frozen=True, slots=True, kw_only=True)
class PollIntervals:
    """The intervals and time limits, in seconds, for polling the source and the other database servers. Tests set
    shorter values.
    """

    source: float = 10.0
    """The pause between polls of the source's address while it is healthy."""
    unchanged_source_seconds: float = 600.0
    """For how long a source that is polled lightly is not examined anew, while its logins show no change."""
    other_servers_seconds: float = 3.0
    unhealthy_source_seconds: float = 0.5
    refused: float = 60.0
    """The pause before a database server is polled again after it has refused the relay's login. It is long because
    repeated refusals may lock the account.
    """
    doubtful_after_seconds: float = 3.0
    """The seconds without data from the source after which its health counts as doubtful.
    Replication also counts as stalled if nothing arrives for this long while another server has more transactions.
    """
    lost: float = 10.0


@dataclass(frozen=True, slots=True, kw_only=True)
class ReceiverTimings:
    """The retry delays and time limits, in seconds, for replication from the source. Tests set shorter values."""

    retry_delay_min_seconds: float = 1.0
    retry_delay_max_seconds: float = 10.0
    error_retry_delay_seconds: float = 30.0
    fatal_retry_delay_max_seconds: float = 600.0
    disk_full_retry_seconds: float = 1.0
    disk_full_wait_seconds: float = 5.0
    """How long replication waits for free space while the relay's disk quota (`reserve-data-size`) is full, before it
    disconnects with an error.
    """
    stable_session_seconds: float = 10.0
    """If a replication session has lasted this many seconds, the delay before reconnecting returns to its minimum. A
    session that stored any binlog events also resets the delay.
    """
    source_silence_seconds: float = 3.0
    """The time without an answer to the login, or without a heartbeat, after which the source is reported as not
    responding.
    """
    poll_intervals: PollIntervals = field(default_factory=PollIntervals)


class RelayIdentityProvider(Protocol):
    """Provides the server id and UUID with which the whole cluster presents itself to a source."""

    def reported(self, source: str) -> tuple[str, int]: ...
    def server_id_of(self, config: SourceConfig | None) -> int: ...
    def server_uuid_of(self, config: SourceConfig | None) -> str: ...


class SourceConnector(Protocol):
    """A callable that opens a connection to a database server and logs in, with the same errors as
    `SourceConnection.open`.
    """

    async def __call__(
        self,
        address: str,
        *,
        user: str,
        password: Secret | RdsTokens,
        tls: TlsOptions,
        is_trusted: bool,
        compression: str,
        seconds: float,
        port: int = 0,
        is_bare: bool = False,
    ) -> SourceConnection: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class ReceiverHost:
    """The node's services and settings, which the receiver shares with its parts."""

    node: RaftDriver
    relay: ChannelBinlogReader
    identity: RelayIdentityProvider
    secret: Callable[[], ClusterKeyring | None]
    """Returns the cluster key, which decrypts the source's password, or None until this node has it."""
    is_full: Callable[[], bool] = lambda: False
    """Returns whether the reserved disk space (`reserve-data-size`) is full."""
    reserve: Callable[[], int] = lambda: 0
    """Returns the smallest reserve of the members."""
    gate: ReceiverGate = field(default_factory=ReceiverGate)
    """Holds the receiver back for readers of the log."""
    changed: Callable[[], trio.Event] = trio.Event
    """Returns an event that is set when the configuration or the leader changes. Without it, changes are noticed within
    half a second.
    """
    attached: Callable[[], Collection[str]] = tuple
    """Returns the cached UUIDs of the cluster's replicas. `attached_now` asks all nodes for a fresh list."""
    attached_now: Callable[[], Awaitable[Collection[str]]] | None = None
    lowest_version: Callable[[], int] = lambda: COMMAND_FORMAT_VERSION_MAX
    """Returns the newest Raft log entry version that all nodes understand."""
    random: Random = field(default_factory=SystemRandom)
    clock: Callable[[], float] = time.time
    """The wall clock."""
    timings: ReceiverTimings = field(default_factory=ReceiverTimings)
    connect: SourceConnector = SourceConnection.open
    batch_interval: float = 0.0
    """The minimum time between Raft entries; see `stream.batch_delay`."""
    batch_bytes: int = EVENT_BATCH_TARGET_BYTES
    """The approximate size of one Raft entry of binlog events under load."""
    channel_name: str = ""
    """Only for display."""
