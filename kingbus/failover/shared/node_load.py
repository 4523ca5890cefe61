"""Counts the replicas at each node, so that the next one goes to the least used node."""

from collections import Counter
from typing import Final

from kingbus.admin.api.client import AdminApiError
from kingbus.failover.shared.member import ClusterConnection

_REPLY_SECONDS_MAX: Final = 1.5
"""Short, because a guard does not poll the replica meanwhile."""


def count_other_replicas(member: ClusterConnection, channel: str, server_id: int) -> Counter[str]:
    """Count the replicas by their node's name, except the one with `server_id`. Empty if that is unknown."""
    try:
        replicas = member.api.get_cluster_status(seconds=_REPLY_SECONDS_MAX)["replicas"]
    except AdminApiError:
        return Counter()
    return Counter(each["node"] for each in replicas if (each["channel"], each["server_id"]) != (channel, server_id))
