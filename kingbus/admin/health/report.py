"""Defines `ClusterHealthReport`, the collected admin API replies of one node, from which `kingbus status` and
`kingbus doctor` assess the cluster's health.
"""

from typing import Literal, NamedTuple, NotRequired, TypeAlias, TypedDict, final

from kingbus.base.api_types import (
    ArchiveData,
    ChannelData,
    ClusterMemberData,
    ClusterReplicaData,
    ClusterStatusData,
    NodeStatusData,
    ServerStatusData,
    SyncerStatusData,
)
from kingbus.base.problems import ProblemCode
from kingbus.relay.state.failover_obstacles import FailoverObstacleKind, read_obstacle


@final
class UnknownSourceStatus(TypedDict):
    """The placeholder for a source's replication status when the admin API request for that status failed. `error` says
    why.
    """

    status: NotRequired[None]
    error: str
    forbidden: NotRequired[bool]


SourceStatus: TypeAlias = SyncerStatusData | UnknownSourceStatus


AdminPortProbeResult: TypeAlias = Literal["led", "answers", "hangs", "closed", "unknown"]
"""The result of probing the admin API port of a member that seems to be down. `led` means that the port answers and
that member has a Raft leader; `answers` that it has none.
"""


class AdminPortProbes(NamedTuple):
    """What the admin ports of the members that seem to be down show, as in `ClusterHealthReport`."""

    ports: dict[str, AdminPortProbeResult]
    clock_differences: dict[str, int]


class ClusterHealthReport(TypedDict):
    """The admin API replies that were collected from one node to assess the cluster's health.
    `kingbus status --json` prints this dictionary, so its keys must not change.
    """

    node: NodeStatusData
    cluster: list[ClusterMemberData]
    server: ServerStatusData
    archive: ArchiveData | None
    source: SourceStatus
    channels: list[ChannelData]
    cluster_status: ClusterStatusData | None
    """The admin API's cluster-wide status of all members and replicas. None if that request failed."""
    failed: dict[str, str]
    """The error message of each admin API request that failed, by request path."""
    named_sources: dict[str, SourceStatus]
    admin_ports: NotRequired[dict[str, AdminPortProbeResult]]
    """For each cluster member that appears to be down, by name, the result of connecting to its admin API port. This
    distinguishes a stopped process from a network problem.
    """
    clock_differences: NotRequired[dict[str, int]]
    """For each of those members that answers there, the seconds by which its clock is ahead of the queried node's."""
    now: NotRequired[float]
    """The current Unix time, which `find_problems` adds so that the health checks can compute ages without reading the
    clock.
    """


def merge_newer_member_states(
    status: ClusterStatusData | None, cluster: list[ClusterMemberData]
) -> list[ClusterMemberData]:
    """Return the member list from `GET /cluster`, with each member's up and leader flags taken from the more recent
    reply `status`.

    The two replies can differ while members start or stop, and the first line of `kingbus status` would then contradict
    its table of members.
    """
    later = {each["Id"]: each for each in status["members"]} if status is not None else {}

    def seen(member: ClusterMemberData) -> ClusterMemberData:
        if (newer := later.get(member["Id"])) is None:
            return member
        return member | {"isUp": newer["isUp"], "isLeader": newer["role"] == "leader"}

    return list(map(seen, cluster))


def list_connected_replicas(report: ClusterHealthReport) -> list[ClusterReplicaData]:
    """List the replicas that are connected to any member of the cluster. If the report lacks the cluster-wide status,
    list only the replicas of the queried node.
    """
    if status := report["cluster_status"]:
        return status["replicas"]
    return [
        {**each, "node": report["node"]["name"], "channel": "", "seconds_until_cut_off": None}
        for each in report["server"]["slaves"]
    ]


def get_receiver_error_code(source: SyncerStatusData) -> str:
    """Return the problem code, such as `source-unreachable`, for the error in a source server's replication status.
    Without an error, the state of the receiver decides.
    """
    usual = {"running": ProblemCode.SOURCE_SETTING, "connecting": ProblemCode.SOURCE_UNREACHABLE}
    return source.get("error_code") or usual.get(source["status"], ProblemCode.SOURCE_ERROR)


def read_obstacle_kind(source: SyncerStatusData) -> FailoverObstacleKind | None:
    """Return the kind of what keeps the guards from replacing `source`, or None if nothing does."""
    obstacle = read_obstacle(source.get("failover") or {})
    return obstacle.kind if obstacle else None
