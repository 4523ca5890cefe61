"""Reports admin API requests that failed, since their missing replies may hide other problems. This module
does no I/O.
"""

from collections.abc import Iterator

from kingbus.admin.health.checks.finding import Finding, build_finding
from kingbus.admin.health.quorum import RaftQuorumStatus
from kingbus.admin.health.report import ClusterHealthReport
from kingbus.admin.health.subjects import Subject, SubjectKind
from kingbus.base.problems import ProblemCode


def build_unreachable_node_finding(admin: str, reason: str) -> Finding:
    """Build the finding for a node whose admin API at `admin` did not answer. No other problem can be reported then,
    because nothing is known about the cluster.
    """
    problem = "it does not answer, so the state of the cluster is unknown"
    return build_finding(ProblemCode.NODE_SILENT, Subject(SubjectKind.NODE, admin), problem, cause=reason, text=reason)


def build_waiting_node_finding(name: str, reason: str, action: str) -> Finding:
    """Build the finding for a node that waits on an empty data directory, and so knows nothing about the cluster."""
    return build_finding(ProblemCode.NODE_WAITING, name, reason, action=action)


def find_sources_with_unknown_status(report: ClusterHealthReport) -> Iterator[Finding]:
    """Report each source server whose replication status could not be fetched from the leader. A request that was
    denied for lack of permission is not reported.
    """
    if not RaftQuorumStatus(report["cluster"]).has_leader:
        # Do not report the source's status as unknown if the cluster has no leader to ask.
        # `members.find_leader_and_quorum_problems` already reports the missing leader.
        return
    for channel, source in {"": report["source"], **report["named_sources"]}.items():
        if source.get("status") is None and not source.get("forbidden"):
            yield build_finding(
                ProblemCode.SOURCE_UNKNOWN,
                Subject(SubjectKind.SOURCE, channel=channel),
                "the source's replication state is unknown",
                cause=source["error"],
                headline=f"source unknown: {source['error']}",
            ).with_channel_name(channel)


def check_failed_api_requests(report: ClusterHealthReport) -> Iterator[Finding]:
    """Yield a finding for each admin API request that failed while the cluster's status was collected.
    `find_sources_with_unknown_status` covers requests for a source server's status.
    """
    for path, error in report["failed"].items():
        yield build_finding(
            ProblemCode.REQUEST_FAILED,
            report["node"]["name"],
            f"the admin API request GET {path} failed, so other faults may be hidden",
            cause=error,
            text=f"GET {path} failed: {error}",
        )
