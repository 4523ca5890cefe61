"""The replies of one node that `kingbus status` and `kingbus doctor` judge the cluster by."""

from typing import Literal, NotRequired, TypeAlias, TypedDict, final

from kingbus.api_types import (
    ArchiveData,
    ChannelData,
    ClusterMemberData,
    ClusterReplicaData,
    ClusterStatusData,
    NodeStatusData,
    ServerStatusData,
    SyncerStatusData,
)


@final
class UnknownSource(TypedDict):
    """Takes the place of a receiver's status if the request for it failed."""

    status: NotRequired[None]
    error: str
    forbidden: NotRequired[bool]


SourceStatus: TypeAlias = SyncerStatusData | UnknownSource


AdminPortProbeResult: TypeAlias = Literal["led", "answers", "hangs", "closed", "unknown"]
"""The result of probing a member's admin port. `led` means that the port answers and the member has
a leader.
"""


class Report(TypedDict):
    """One node's admin API replies about the cluster. `kingbus status --json` prints this
    dictionary, so its keys are a released interface.
    """

    node: NodeStatusData
    cluster: list[ClusterMemberData]
    server: ServerStatusData
    archive: ArchiveData | None
    source: SourceStatus
    channels: list[ChannelData]
    cluster_status: ClusterStatusData | None
    """The status of all members and replicas. None if the request failed, or the node runs an
    earlier version.
    """
    failed: dict[str, str]
    """The error message of each admin API request that failed, by request path."""
    named_sources: dict[str, SourceStatus]
    admin_ports: NotRequired[dict[str, AdminPortProbeResult]]
    """The result of probing the admin port of each member that counts as down, by member name."""
    now: NotRequired[float]
    """The current Unix time, which is added for the checks that depend on it."""


def refresh_member_states(
    status: ClusterStatusData | None, cluster: list[ClusterMemberData]
) -> list[ClusterMemberData]:
    """Return the members of `GET /cluster`, with their up and leader flags updated from the later
    reply `status`.

    Otherwise the verdict could contradict the table while members start or stop.
    """
    later = {each["Id"]: each for each in status["members"]} if status is not None else {}

    def seen(member: ClusterMemberData) -> ClusterMemberData:
        if (newer := later.get(member["Id"])) is None:
            return member
        return member | {"isUp": newer["isUp"], "isLeader": newer["role"] == "leader"}

    return list(map(seen, cluster))


def attached_replicas(report: Report) -> list[ClusterReplicaData]:
    """List the replicas attached to any member. Without `cluster_status`, list only those of the
    queried node.
    """
    if status := report["cluster_status"]:
        return status["replicas"]
    return [
        {**each, "node": report["node"]["name"], "channel": "", "seconds_until_cut_off": None}
        for each in report["server"]["slaves"]
    ]
