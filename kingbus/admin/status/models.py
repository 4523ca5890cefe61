"""The replies that describe a node and the whole cluster, and what a member reports about the applications' proxies."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from pydantic import Field

from kingbus.admin.api.schema import Data, time_text
from kingbus.admin.channels.models import ReplicaData
from kingbus.admin.common.views import ProblemData
from kingbus.base.membership.cluster import Cluster
from kingbus.relay.state.relay_state import RelayState

if TYPE_CHECKING:
    from kingbus.relay.retention.purger import ReplicaPurgeForecast


class Proxy(NamedTuple):
    """A proxy with one version of its file. `servers` and `nodes` are empty if they are unknown."""

    address: str
    name: str
    channel: str
    polls: bool
    servers: tuple[str, ...] = ()
    nodes: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Sighting:
    """How many seconds ago a proxy asked first, and last."""

    proxy: Proxy
    first_age: float
    last_age: float
    follows: bool = False
    """Whether it dials the addresses that the nodes tell it, and so needs no list of servers."""
    start_age: float | None = None
    """The age of its last start or reload. Only the nodes that it asked first can tell."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProxyReport:
    """One node's table, as the other members get it."""

    sightings: Sequence[Sighting] = ()
    is_whole: bool = False
    """Whether every running proxy that asks this node is listed."""
    moves: Mapping[str, float] = field(default_factory=dict)
    """The servers whose names have got a new address, with the seconds since."""


class ClusterReplicaData(ReplicaData):
    """A replica that is connected to the cluster node named `node`. `seconds_until_cut_off` estimates when a binlog
    file that the replica still needs will be purged.
    """

    node: str
    channel: str
    seconds_until_cut_off: float | None


class MeasuresData(Data):
    """Resource measurements from one node's machine. Unknown values are null.

    `write_seconds` is the 99th percentile of the Raft log's disk write latency in the last five minutes. The log and
    its index use `held_bytes` of the reserved disk space (`reserve-data-size`), and the file system has `free_bytes`
    left. At the current write rate that space holds `reserve_seconds` of binary log, and replicas may be disconnected
    for `replicas_for_seconds`. The newest event that the node can serve was written at `applied_until`.
    """

    open_files: int | None
    open_files_max: int
    write_seconds: float | None
    reserve_bytes: int
    held_bytes: int
    free_bytes: int | None
    reserve_seconds: int | None
    replicas_for_seconds: int
    applied_until: str | None


class CopyData(Data):
    """The progress of a node that catches up by copying the data files of another node (`donor`) instead of replaying
    the Raft log.
    """

    donor: str
    done_bytes: int
    total_bytes: int
    seconds_left: int | None


class MemberStatusData(Data):
    """The status of one cluster node. If the node does not answer, `problem` says why.

    `since` is the node's start time, or the time of its last message if it does not answer. `listener` is the address
    to which replicas of the default channel connect. `log_version` is the newest Raft log format that the node
    supports. The node lags by `behind_bytes` of binary log, whose oldest byte the cluster received `behind_seconds`
    ago; both are null if unknown.
    """

    id: str = Field(serialization_alias="Id")
    name: str
    role: str
    is_up: bool = Field(serialization_alias="isUp")
    since: str | None
    problem: str | None
    version: str | None
    log_version: int | None = None
    applied_index: int | None = None
    behind_bytes: int | None = None
    behind_seconds: int | None = None
    copying: CopyData | None = None
    listener: str | None
    stopped_listener: str | None = None
    """The address of this node's port for replicas if an operator has closed that port, and otherwise null."""
    listener_user: str | None = None
    is_empty: bool = False
    """Whether the member's node waits on an empty data directory."""
    has_ended: bool = False
    """Whether the member's process has exited, in which case `problem` is the reason that it reported."""
    has_another_log: bool = False
    """Whether the member's log differs from that of the node that was asked."""
    awaits_promotion: bool = False
    """Whether the member is a Raft learner that becomes a voter as soon as it has caught up."""
    warnings: list[str]
    """The member's warnings as plain text: the texts of `problems`."""
    problems: list[ProblemData] = []
    replicas_left_out: int
    measures: MeasuresData | None = None


class ProxyData(Data):
    """A proxy that has asked a node for the primary lately. Proxies do not log in, so anybody can pose as one."""

    address: str
    name: str
    """What the proxy calls itself; may be empty."""
    channel: str
    servers: list[str]
    nodes: list[str]
    """The nodes' addresses in its file. A file of kingbus 0.6.0 or earlier does not tell them."""
    missing_primary: str
    """The primary's address if the proxy cannot reach it because its file lacks it, or else empty."""
    missing_candidates: list[str]
    missing_nodes: list[str]
    """The names of the voters that it does not ask."""
    follows_servers: bool = False
    """Whether it takes the addresses of new and moved servers from the nodes."""
    moved_servers: list[str] = []
    """The primary and the candidates that it may still dial at a former address."""
    reaches_enough_nodes: bool = False
    """Whether it asks a node of every majority. Missing nodes then do no harm yet."""


class ClusterStatusData(Data):
    """The status of all cluster nodes and of their MySQL replicas.

    `away` lists the replicas that have connected before, but are not connected to any responding node now.
    """

    members: list[MemberStatusData]
    replicas: list[ClusterReplicaData]
    away: list[SeenReplicaData]
    proxies: list[ProxyData] = []
    removed_members: int = 0
    """The number of nodes that have ever been removed from the cluster."""
    awaited_by: dict[str, str] = {}
    """For each replication channel, the address of the source whose semi-sync commits would block while the relay
    cannot store and acknowledge transactions.
    """


class CatchUpData(Data):
    """The progress of a node that has received a Raft snapshot and is still applying the Raft log entries that follow
    the snapshot.
    """

    installing: bool
    from_index: int
    to_index: int
    share: float


class AtRestData(Data):
    """How this node compresses and encrypts the Raft log on its disk.

    `data_bytes`, `stored_bytes`, their `ratio` and the CPU time in `seconds` cover the data written since the node
    started; they are null if compression and encryption are off. `segments` counts the log's files. Of these,
    `transformed_segments` may contain compressed or encrypted entries, and `sealed_segments` may contain encrypted
    entries.
    """

    compress: str
    level: int | None
    encrypt: str
    key_id: str | None
    data_bytes: int | None
    stored_bytes: int | None
    ratio: float | None
    seconds: float | None
    segments: int
    transformed_segments: int
    sealed_segments: int


class LogEndData(Data):
    """The transaction boundary at which a point-in-time recovery stops: its time, the GTID set executed up to there,
    and its binlog file and position.
    """

    time: str | None
    gtid_set: str
    file: str
    position: int


class RecoveryData(Data):
    """A point-in-time recovery. A server restored from a backup replicates from one of the `addresses` as the temporary
    `user`, and receives the binary log only up to the stop position `end`.
    """

    name: str
    user: str
    channel: str
    end: LogEndData
    addresses: list[str]
    expires: str | None
    without: list[str]
    empties: bool
    only: list[str]


class PeerTlsData(Data):
    """The state of TLS between cluster nodes: whether certificates are `required`, and the names of the nodes that are
    still `without` one.
    """

    required: bool
    without: list[str]


class CertificateData(Data):
    """A TLS certificate that this node uses. `use` is `admin` (admin API), `peer` (other nodes), `server` (replicas) or
    `source`.

    `file` is null if the cluster generates and renews the certificate itself. `problem` says why the certificate, or
    the files meant to replace it, cannot be used.
    """

    use: str
    file: str | None
    expires: str | None
    problem: str | None


class NodeStatusData(Data):
    name: str
    id: str
    role: str
    term: int
    leader: str
    commit_index: int
    applied_index: int
    first_index: int
    last_index: int
    state_hash: str
    executed_gtid_set: str
    purged_gtid_set: str
    version: str
    cluster_id: str
    warnings: list[str]
    """The node's warnings as plain text, one for each item of `problems`."""
    problems: list[ProblemData] = []
    catch_up: CatchUpData | None = None
    copying: CopyData | None = None
    at_rest: AtRestData | None = None
    recoveries: list[RecoveryData] = []
    peer_tls: PeerTlsData | None = None
    certificates: list[CertificateData] = []


class HealthData(Data):
    role: str
    leader: str
    lag_seconds: float | None


def peer_tls(cluster: Cluster, state: RelayState) -> PeerTlsData | None:
    """Describe the state of TLS between the members, or return None for a single-node cluster."""
    if len(cluster) < 2:
        return None
    stored = state.peer_tls
    return PeerTlsData(
        required=stored is not None and stored.required, without=members_without_certificates(cluster, state)
    )


def members_without_certificates(cluster: Cluster, state: RelayState) -> list[str]:
    """Return the names of the nodes that have no TLS certificate for node-to-node connections yet."""
    shown = {each.member_id for each in state.members.values() if each.peer_tls}
    return sorted(each.name for each in cluster if each.id not in shown)


class SeenReplicaData(Data):
    """A replica that is or was connected to one of the cluster's nodes.

    `seconds_until_cut_off` estimates, at the current write rate, when a binlog file that the replica still needs will
    be purged; it is null if nothing is written or the node has just started. `is_cut_off` is true once such a file is
    purged. `refusal` is `purged`, `ahead` or `other` if the replica's last binlog request failed with MySQL error 1236.
    """

    uuid: str
    host: str
    channel: str
    last_seen: str | None
    is_cut_off: bool
    bytes_until_cut_off: int
    seconds_until_cut_off: float | None
    refusal: str | None = None
    is_connector: bool = False
    """Whether it is known to be another program than a database server."""
    is_polling: bool = False
    """Whether it is a connector that reads a part of the log and leaves, so that it is normally away."""


def describe_known_replica(replica: ReplicaPurgeForecast, channel: str, now: float) -> SeenReplicaData:
    """Build the API reply for a replica that has connected to the cluster at some time, as of the Unix time `now`."""
    seconds = replica.seconds_until_file_purged
    return SeenReplicaData(
        uuid=replica.retention_need.shown_name,
        host=replica.retention_need.host,
        channel=channel,
        last_seen=time_text(now - replica.retention_need.seen_seconds_ago),
        is_cut_off=replica.needs_purged_file,
        refusal=replica.retention_need.dump_refusal_reason or None,
        is_connector=replica.retention_need.is_connector,
        is_polling=replica.retention_need.is_polling,
        bytes_until_cut_off=replica.bytes_until_file_purged,
        seconds_until_cut_off=None if seconds is None else round(seconds, 1),
    )
