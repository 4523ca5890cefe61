"""Converts the problems that cluster members report about themselves, such as a full disk, into the `Finding` objects
that `kingbus status` shows. This module does no I/O.
"""

from collections.abc import Iterator

from kingbus.admin.health.checks.finding import Finding, finding_from_member_problem, iter_member_measurements
from kingbus.admin.health.report import ClusterHealthReport
from kingbus.admin.health.summary import list_missed_replicas
from kingbus.base.api_types import ProblemData
from kingbus.base.problems import ProblemCode, get_problem_kind


def list_self_reported_problems(report: ClusterHealthReport) -> list[tuple[str, ProblemData]]:
    """Return (member name, problem) for each problem that a cluster member reports about itself, such as a
    full disk.
    """
    status = report["cluster_status"]
    if status is None:
        return [(report["node"]["name"], each) for each in report["node"].get("problems", ())]
    return [(member["name"], each) for member in status["members"] for each in member.get("problems", ())]


def convert_self_reported_problems(report: ClusterHealthReport) -> Iterator[Finding]:
    """Convert the problems that cluster members report about themselves into `Finding` objects, skipping problems that
    another health check covers.
    """
    status, found = report["cluster_status"], list_self_reported_problems(report)
    # If every known replica is connected, a failed replica login must come from some unknown client. That failure is
    # then reported only as a warning.
    is_stranger = status is not None and bool(status["replicas"]) and not list_missed_replicas(status)
    sources = (report["source"], *report["named_sources"].values())
    is_source_away = any(each.get("status") in {"connecting", "error"} for each in sources)
    for name, problem in found:
        code = problem["code"]
        if code == ProblemCode.DISK_SMALL and name in dict(iter_member_measurements(report)):
            # Skip the disk-size warning that the member computed at its start, because
            # `machines.find_disk_space_problems` reports the same problem from current measurements.
            continue
        if get_problem_kind(code).has_own_check:
            continue  # That check adds what it means for the cluster, or shows the reports of all members once.
        if code == ProblemCode.TAKEOVER_UNREADY and is_source_away:
            # While a source is unreachable, skip the warning that a member has no spare connections to the source.
            # Every voter would report it, and the real cause is already shown.
            continue
        names = ", ".join(dict.fromkeys(name for name, each in found if each["code"] == code))
        yield finding_from_member_problem(
            problem,
            name,
            is_mild=is_stranger and code == ProblemCode.REPLICAS_LOGIN,
            headline=get_problem_kind(code).member_headline.format(names),
        )
