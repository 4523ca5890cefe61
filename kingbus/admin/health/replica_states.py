"""Classifies a MySQL replica as attached, lagging, away, cut off or refused, so that `kingbus status`,
`kingbus doctor`, the web page and the event journal use the same word. This module does no I/O.

There is no state "up to date", because kingbus knows only which events it has sent, and not which the replica has
applied.
"""

from typing import Final, Literal, TypeAlias

from kingbus.admin.health.summary import REPLICA_LAG_WARNING_SECONDS
from kingbus.base.api_types import ArchiveData, ClusterReplicaData, SeenReplicaData
from kingbus.base.problems import ProblemCode

ReplicaState: TypeAlias = Literal["refused", "cut off", "lagging", "away", "attached"]
"""The states of a replica, in the order in which `kingbus status` sorts them. "away" means disconnected, and "cut off"
that a needed binlog file is purged. The admin API's `/events` and `/live` use the same words.
"""

PROBLEM_CODE_BY_REPLICA_STATE: Final[dict[ReplicaState, str]] = {
    "away": ProblemCode.REPLICA_AWAY,
    "cut off": ProblemCode.REPLICA_CUT_OFF,
    "refused": ProblemCode.REPLICA_DOES_NOT_FIT,
}
"""Maps each state of a disconnected replica to the problem code that `kingbus status` reports for that state."""


def state_of_connected_replica(replica: ClusterReplicaData) -> ReplicaState:
    """Return "lagging" if a connected replica is more than `REPLICA_LAG_WARNING_SECONDS` behind in receiving events.
    Otherwise, or if the lag is unknown, return "attached".
    """
    return "lagging" if (replica["lag_seconds"] or 0) > REPLICA_LAG_WARNING_SECONDS else "attached"


def state_of_disconnected_replica(replica: SeenReplicaData, archive: ArchiveData | None) -> ReplicaState:
    """Return the state of a disconnected replica: "cut off" if it needs purged binlogs, "refused" if it got error 1236
    for another reason, and otherwise "away".
    """
    is_purged = replica["is_cut_off"] and not does_archive_serve_channel(replica["channel"], archive)
    return state_from_disconnect_cause(replica.get("refusal"), is_purged=is_purged)


def state_from_disconnect_cause(refusal: str | None, *, is_purged: bool) -> ReplicaState:
    """Return the state of a disconnected replica: "cut off" if it needs purged binlogs, "refused" if it got error 1236
    for another reason, and otherwise "away".

    `refusal` is the reason for the replica's last error 1236, if there was one.
    """
    if refusal:
        return "cut off" if refusal == "purged" else "refused"
    return "cut off" if is_purged else "away"


def does_archive_serve_channel(channel: str, archive: ArchiveData | None) -> bool:
    """Return whether replicas of `channel` can read purged binlog files from the binlog archive.
    That requires an archive without missing files, and works only for the default replication channel.
    """
    serves = archive is not None and archive["serving"] and not archive["files_missing"]
    return serves and not channel
