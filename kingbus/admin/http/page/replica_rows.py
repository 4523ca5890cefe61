"""Pure functions that build the rows of the page's table of replicas, both attached and
disconnected.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NotRequired, TypedDict

from kingbus.api_types import (
    ArchiveData,
    ClusterReplicaData,
    ClusterStatusData,
    InstanceData,
    SeenReplicaData,
)
from kingbus.health import replica_states
from kingbus.health.summary import ReplicaNames
from kingbus.state.identity import derive_server_identity


class Row(TypedDict):
    """One replica in the page's table. `state` is attached, lagging, away, cut off or refused.

    `severity` is that of the replica's worst problem, and is empty if there is none. Only an
    attached replica has a `node`.
    """

    name: str
    uuid: str
    channel: str
    state: str
    severity: str
    seconds_until_cut_off: int | None
    instance: NotRequired[str]
    """The replica's address in the cluster's record of database servers, if the replica is recorded
    there.
    """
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
    """Yield a row of the status page for each connected or disconnected replica. `worst` maps each
    replica, member or source to the severity of its worst problem.
    """
    names = ReplicaNames.in_cluster(status)

    def common(replica: ClusterReplicaData | SeenReplicaData, state: str) -> Any:
        name, left = names.of(replica), replica["seconds_until_cut_off"]
        return {
            # Include all of the replica's fields, because `/live` has always sent them, although
            # the page needs only a few.
            **replica,
            "name": name,
            "uuid": replica["uuid"],
            "channel": replica["channel"],
            "state": state,
            "severity": worst.get(f"replica {name}", ""),
            "seconds_until_cut_off": None if left is None else int(left),
        }

    for each in status["replicas"]:
        lag = each["lag_seconds"]
        yield common(each, replica_states.state_of_attached_replica(each)) | {
            "node": each["node"],
            "server_id": each["server_id"],
            "lag_seconds": None if lag is None else round(lag, 1),
            "lag_bytes": each["lag_bytes"],
            "tls": each.get("tls"),
            "semi_sync": each["semi_sync"],
            "since": each["connect_time"],
        }
    for gone in status["away"]:
        state = replica_states.state_of_absent_replica(gone, archive)
        row = common(gone, state) | {"since": gone["last_seen"]}
        if gone["is_cut_off"] and state != "cut off":
            # Show no countdown, because the purged files have not actually cut this replica off.
            row["seconds_until_cut_off"] = None
        yield row


def add_instance_addresses(
    rows: Iterable[Row], instances: Mapping[str, Iterable[InstanceData]]
) -> Iterator[Row]:
    """Add the instance's address to each replica that is one of its channel's recorded `instances`.

    The topology diagram would otherwise show such a server twice.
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
