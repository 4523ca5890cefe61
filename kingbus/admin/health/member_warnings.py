"""Builds the warning texts that a node reports about cluster members: too little disk space reserved for binlogs, too
few voters, or a stalled disk. This module does no I/O.
"""

from collections.abc import Mapping
from typing import Final

from kingbus.base.membership.cluster import Cluster
from kingbus.base.pb.command_pb2 import MemberAttributes
from kingbus.relay.state.retention import describe_too_small_disk_budget

FAULT_TOLERANT_VOTERS_MIN: Final = 3
"""The fewest voters with which a cluster survives the loss of one voter."""

DISK_STALL_WARNING_SECONDS: Final = 5.0


def warn_if_reserve_size_too_small(
    cluster: Cluster, announced: Mapping[int, MemberAttributes], max_binlog_size: int
) -> str:
    """Return a warning that names the members whose `reserve-data-size` (the disk space for binlogs) is too small for
    the source's `max_binlog_size`. Return "" if all members have enough.
    """
    reserves = {each.name: announced[each.id].reserve_bytes for each in cluster if each.id in announced}
    return describe_too_small_disk_budget(reserves, max_binlog_size)


def warn_if_redundancy_lost(cluster: Cluster) -> str:
    """Return a warning if a cluster that was rebuilt from one member with `--force-new-cluster` has not yet regained
    three voters, or its former size if that was smaller. Otherwise return "".
    """
    voters = len(cluster.voters)
    if voters >= min(FAULT_TOLERANT_VOTERS_MIN, 1 + len(cluster.removed)):
        return ""
    left = "it has only one voter" if voters == 1 else f"it has only {voters} voters"
    return f"the cluster has had no redundancy since its recovery with --force-new-cluster: {left}"


def warn_if_disk_stalls(writing_seconds: float) -> str:
    """Return a warning if a single write to the Raft log has been running for `DISK_STALL_WARNING_SECONDS` or longer.
    Otherwise return "".
    """
    if writing_seconds < DISK_STALL_WARNING_SECONDS:
        return ""
    return f"the disk stalls: a write to the member's Raft log has not ended within {DISK_STALL_WARNING_SECONDS:g} s"
