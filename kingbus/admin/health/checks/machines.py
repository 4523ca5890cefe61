"""Health checks for the resources of each cluster node: free disk space, disk latency, CPU time, the size of
`reserve-data-size`, and open files. This module does no I/O.
"""

from collections.abc import Iterator
from typing import Final

from kingbus.admin.health.checks.finding import Finding, build_finding, iter_member_measurements
from kingbus.admin.health.checks.warnings import list_self_reported_problems
from kingbus.admin.health.quorum import RaftQuorumStatus
from kingbus.admin.health.report import ClusterHealthReport
from kingbus.admin.health.status_rows import receiver_status_by_channel
from kingbus.admin.health.subjects import CLUSTER_SUBJECT
from kingbus.admin.health.summary import REPLICA_LAG_WARNING_SECONDS, format_duration_rounded_down
from kingbus.base.inputs.units import format_size
from kingbus.base.problems import ProblemCode

SLOW_RAFT_LOG_WRITE_SECONDS: Final = 0.5
"""A member's disk is reported as slow if writes to its Raft log take longer than this, because Raft heartbeats may then
be late. etcd warns at the same value.
"""
RESERVE_SIZE_SAFETY_FACTOR: Final = 1.25
"""When a health check recommends a larger `reserve-data-size` (the disk space for binlogs), it multiplies the size
needed at the source's current write rate by this factor.
"""
OPEN_FILES_WARNING_RATIO: Final = 0.75
"""A health warning is raised when a node has used this fraction of its open-file limit, because the node is then about
to refuse connections.
"""


def _smallest_reserve_data_size(report: ClusterHealthReport) -> tuple[int, str]:
    """Return the smallest `reserve-data-size` of any member in bytes, and a phrase for messages that names that size
    and its members.

    The smallest value decides how many binlog files the whole cluster keeps.
    """
    reserves = {name: each["reserve_bytes"] for name, each in iter_member_measurements(report)}
    smallest = min(reserves.values(), default=0)
    names = [name for name, each in reserves.items() if each == smallest]
    if len(names) == len(reserves):
        return smallest, f"reserve-data-size is {format_size(smallest)}"
    whose = ", ".join(names)
    return smallest, f"the smallest reserve-data-size is {format_size(smallest)} (on {whose})"


def find_disk_space_problems(report: ClusterHealthReport) -> Iterator[Finding]:
    """Yield a finding for each member whose disk will fill up before the stored binlogs reach `reserve-data-size`, the
    size at which old binlog files are purged.
    """
    reserve, described = _smallest_reserve_data_size(report)
    for name, measures in iter_member_measurements(report):
        free = measures["free_bytes"]
        if free is not None and measures["held_bytes"] + free < reserve:
            yield build_finding(
                ProblemCode.DISK_SMALL,
                name,
                f"its disk has {format_size(free)} free, so the member will run out of space "
                "before the oldest binlog files are purged",
                cause=f"{described}, of which the member's Raft log and index use "
                f"{format_size(measures['held_bytes'])} so far",
            )


def check_retention_time(report: ClusterHealthReport) -> Iterator[Finding]:
    """Warn if `reserve-data-size` is too small to keep binlogs for `retain.replicas-for`, the time for which a replica
    may stay disconnected, at the source's current write rate.

    The check is skipped if a binlog archive serves older files. It is also skipped while kingbus is stopped or lags
    behind the source, because the measured write rate is then misleading.
    """
    archive = report["archive"]
    if archive is not None and archive["serving"]:
        return
    sources = receiver_status_by_channel(report).values()
    if any(
        each["status"] != "running" or (each.get("seconds_behind_source") or 0) > REPLICA_LAG_WARNING_SECONDS
        for each in sources
    ):
        return
    spans = [
        (each["reserve_seconds"], each["replicas_for_seconds"])
        for _, each in iter_member_measurements(report)
        if each["reserve_seconds"] is not None
    ]
    available, needed = min(spans, key=lambda span: span[0], default=(0, 0))
    if available >= needed:
        return
    configured, lasts = (format_duration_rounded_down(needed), format_duration_rounded_down(available))
    reserve, described = _smallest_reserve_data_size(report)
    enough = format_size(reserve * RESERVE_SIZE_SAFETY_FACTOR * needed / max(available, 1))
    yield build_finding(
        ProblemCode.RESERVE_SHORT,
        CLUSTER_SUBJECT,
        f"a replica that is disconnected for longer than {lasts} is cut off, because the binlog "
        "files that it needs are purged",
        cause=f"{described}, and the source writes that much in {lasts} at the rate of the last ten minutes; binlog "
        f"files should be kept for replicas for {configured} (retain.replicas-for)",
        action=f"set reserve-data-size to {enough} on every member and restart one at a time, or "
        "let an archive serve older files",
    )


def find_slow_disk_problems(report: ClusterHealthReport) -> Iterator[Finding]:
    """Yield a finding for each cluster member whose slowest 1% of Raft log writes take longer than
    `SLOW_RAFT_LOG_WRITE_SECONDS`.
    """
    for name, measures in iter_member_measurements(report):
        seconds = measures["write_seconds"]
        if seconds is not None and seconds > SLOW_RAFT_LOG_WRITE_SECONDS:
            yield build_finding(
                ProblemCode.DISK_SLOW,
                name,
                f"the member's disk is slow: one in a hundred writes to its log takes about {seconds:g} s or more",
            )


def find_starved_members(report: ClusterHealthReport) -> Iterator[Finding]:
    """Report members that lack CPU time. That is only a warning while no commit has to wait for one of them."""
    reported = list_self_reported_problems(report)
    starved = {name: each["text"] for name, each in reported if each["code"] == ProblemCode.MEMBER_STARVED}
    quorum = RaftQuorumStatus(report["cluster"])
    others = [name for name in quorum.voters if name not in starved and name not in quorum.lost]
    leaders = {each["name"] for each in report["cluster"] if each["isLeader"]}
    needed = [name for name in starved if name in leaders or (name in quorum.voters and len(others) < quorum.needed)]
    for name, text in starved.items():
        yield build_finding(
            ProblemCode.MEMBER_STARVED,
            name,
            text,
            is_mild=name not in needed,
            headline=f"the relay is slow: too little CPU time for {', '.join(needed)}" if name in needed else "",
        )


def open_files(report: ClusterHealthReport) -> Iterator[Finding]:
    """Report members that are near their limit of open files, and so are about to refuse connections."""
    for name, measures in iter_member_measurements(report):
        count, most = measures["open_files"], measures["open_files_max"]
        if count is not None and count >= OPEN_FILES_WARNING_RATIO * most:
            yield build_finding(
                ProblemCode.OPEN_FILES,
                name,
                f"the member has {count} of at most {most} files open, and will soon refuse connections",
            )
