"""Pure functions that build the status web page's table of connected and disconnected replicas."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NotRequired, TypedDict

from kingbus.admin.health import replica_states
from kingbus.admin.health.summary import ReplicaDisplayNames
from kingbus.base.api_types import ArchiveData, ClusterReplicaData, ClusterStatusData, InstanceData, SeenReplicaData
from kingbus.mysql.servers.identity import derive_server_identity


class Row(TypedDict):
    """One row of the status page's table of replicas. `state` is `attached` (connected), `lagging`, `away`
    (disconnected), `cut off` (needs purged binlog files) or `refused`.

    `severity` is that of the replica's worst problem, or empty. `node` is present only while the replica is connected.
    """

    name: str
    uuid: str
    channel: str
    state: str
    severity: str
    seconds_until_cut_off: int | None
    instance: NotRequired[str]
    """The replica's own host:port, present only if the cluster tracks this server for failover."""
    node: NotRequired[str]
    server_id: NotRequired[int]
    lag_seconds: NotRequired[float | None]
    lag_bytes: NotRequired[int | None]
    tls: NotRequired[str | None]
    semi_sync: NotRequired[bool]
    since: str | None
    """When the replica attached, or when a disconnected replica was last seen."""


def build_replica_rows(
    status: ClusterStatusData, worst: Mapping[str, str], archive: ArchiveData | None
) -> Iterator[Row]:
    """Yield a row of the status page for each connected or disconnected replica. `worst` maps each replica, member or
    source to the severity of its worst problem.
    """
    names = ReplicaDisplayNames.from_cluster_status(status)

    def common(replica: ClusterReplicaData | SeenReplicaData, state: str) -> Any:
        name, left = names.name_of_replica(replica), replica["seconds_until_cut_off"]
        return {
            # The status page needs only a few of the replica's fields. Send all of them anyway, because scripts that
            # read the `/live` stream have always received them.
            **replica,
            "name": name,
            "state": state,
            "severity": worst.get(str(names.subject_of(replica)), ""),
            "seconds_until_cut_off": None if left is None else int(left),
        }

    for each in status["replicas"]:
        lag = each["lag_seconds"]
        yield common(each, replica_states.state_of_connected_replica(each)) | {
            "lag_seconds": None if lag is None else round(lag, 1),
            "tls": each.get("tls"),
            "since": each["connect_time"],
        }
    for gone in status["away"]:
        state = replica_states.state_of_disconnected_replica(gone, archive)
        row = common(gone, state) | {"since": gone["last_seen"]}
        if gone["is_cut_off"] and state != "cut off":
            # The replica needs binlog files that were purged, but is not shown as cut off, for example because the
            # archive serves them. Hide the countdown to the purge, which no longer applies.
            row["seconds_until_cut_off"] = None
        yield row


def add_instance_addresses(rows: Iterable[Row], instances: Mapping[str, Iterable[InstanceData]]) -> Iterator[Row]:
    """Add the key `instance` (the server's address) to each replica row that matches a database server tracked for
    failover.

    The status page's topology diagram uses it to draw that server once, instead of once as a replica and once as a
    failover candidate.
    """
    addresses = {
        (channel, each["identity"]): each["address"]
        for channel, recorded in instances.items()
        for each in recorded
        if each["identity"]
    }
    for row in rows:
        identities = row["uuid"].lower(), derive_server_identity("", row.get("server_id", 0))
        found = (addresses.get((row["channel"], each)) for each in identities)
        address = next(filter(None, found), None)
        yield {**row, "instance": address} if address else row
