"""Defines the wording and thresholds that `kingbus status`, the health checks and the web page share. This module does
no I/O.
"""

from collections import Counter
from collections.abc import Iterable
from typing import Final, Self, TypedDict

from kingbus.admin.health.subjects import Subject, SubjectKind
from kingbus.base.api_types import ClusterReplicaData, ClusterStatusData, SeenReplicaData
from kingbus.base.inputs.units import format_size

NEEDED_FILE_PURGE_WARNING_SECONDS: Final = 3600
REPLICA_LAG_WARNING_SECONDS: Final = 60
_DURATION_UNITS: Final = ((86400, "d"), (3600, "h"), (60, "min"))


def describe_copy_progress(donor: str, done_bytes: int, total_bytes: int, seconds_left: int | None) -> str:
    """Return a status text such as "copying from n2: 1GB of 4GB, 3 min left" for a node that is copying its data files
    from the cluster member `donor`.
    """
    text = f"copying from {donor}: {format_size(done_bytes)} of {format_size(total_bytes)}"
    return text if seconds_left is None else f"{text}, {format_duration_rounded_down(max(1, seconds_left))} left"


def format_duration_rounded_down(seconds: float | None) -> str | None:
    """Format a duration in one unit, rounded down, such as `3 h`. The largest unit that fits at least twice is used, so
    90 minutes gives `90 min`. None gives None.
    """
    if seconds is None:
        return None
    for size, unit in _DURATION_UNITS:
        if seconds >= 2 * size:
            return f"{int(seconds // size)} {unit}"
    return f"{int(seconds)} s"


def list_missed_replicas(status: ClusterStatusData) -> list[SeenReplicaData]:
    """List the replicas that are away, except the connectors that poll."""
    return [each for each in status["away"] if not each.get("is_polling")]


def is_replica_listener_missing(status: ClusterStatusData) -> bool:
    """Return whether known replicas are disconnected while no running member has an open port for replicas.

    Only the default channel is checked, because members report only that channel's port.
    """
    listens = any(each["isUp"] and each["listener"] for each in status["members"])
    return not listens and any(not each["channel"] for each in status["away"])


class ReplicaNameFields(TypedDict):
    """The fields of a replica's status from which its display name is built. The optional keys `channel` and
    `server_id` are used too if they are present.
    """

    host: str
    uuid: str


class ReplicaDisplayNames:
    """Gives replicas unambiguous names for messages: the host, followed by the UUID if several replicas share that
    host.
    """

    def __init__(self, replicas: Iterable[ReplicaNameFields]) -> None:
        distinct = {(each["host"], _replica_uuid_or_server_id(each)) for each in replicas}
        self._on_host = Counter(host for host, _ in distinct)

    @classmethod
    def from_cluster_status(cls, status: ClusterStatusData) -> Self:
        """Create the display names for all MySQL replicas in the cluster's status, both connected and disconnected."""
        return cls((*status["replicas"], *status["away"]))

    def name_of_replica(self, replica: ReplicaNameFields) -> str:
        """Return a replica's display name for messages: its host, plus its UUID if several replicas share that host,
        plus any channel name.
        """
        return self.subject_of(replica).full_name

    def subject_of(self, replica: ReplicaNameFields) -> Subject:
        return self.build_subject(replica["host"], _replica_uuid_or_server_id(replica), replica.get("channel"))

    def build_subject(self, host: str, identity: str, channel: object) -> Subject:
        """Name a replica. `identity`, its UUID or server id, is shown only if `host` is empty or shared."""
        name = host or identity
        if host and self._on_host[host] > 1:
            name += f" ({identity})"
        return Subject(SubjectKind.REPLICA, name, str(channel or ""))


def _replica_uuid_or_server_id(replica: ReplicaNameFields) -> str:
    """Return a replica's UUID, or its server id for an attached MariaDB replica, which has no UUID."""
    return replica["uuid"] or f"server id {replica.get('server_id')}"


def soonest_purge_sort_key(replica: ClusterReplicaData | SeenReplicaData) -> tuple[float, str]:
    """Return a sort key that puts first the replica whose next binlog file will be purged soonest."""
    seconds = replica.get("seconds_until_cut_off")
    return (float("inf") if seconds is None else seconds), replica["uuid"]


def describe_time_until_cut_off(seconds: float) -> str:
    """Return a phrase such as "will be cut off in 20 min by a binlog purge", for a replica that needs a binlog file
    that will be purged in `seconds`.
    """
    if seconds < 1:
        return "can be cut off at any moment by a purge of the binlog file that it needs"
    return f"will be cut off in {format_duration_rounded_down(seconds)} by a binlog purge"
