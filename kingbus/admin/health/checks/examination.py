"""Runs all health checks on the admin API's replies, and returns the list of problems that `kingbus status`,
`kingbus doctor` and the metrics show. This module does no I/O.
"""

from collections.abc import Callable, Iterable
from typing import Final

from kingbus.admin.health.checks import (
    causes,
    failed_requests,
    machines,
    members,
    replicas,
    source_logins,
    sources,
    warnings,
)
from kingbus.admin.health.checks.finding import Finding
from kingbus.admin.health.report import ClusterHealthReport
from kingbus.base.feature_problems import load_feature_problems

type HealthCheck = Callable[[ClusterHealthReport], Iterable[Finding]]

HEALTH_CHECK_FUNCTIONS: Final[list[HealthCheck]] = [
    members.check_different_logs,
    members.find_leader_and_quorum_problems,
    members.check_absent_members,
    members.check_cutting_clocks,
    members.check_stuck_members,
    machines.find_starved_members,
    sources.check_waiting_commits,
    sources.check_database_servers,
    sources.find_sources_not_replicating,
    sources.find_source_binlog_expiry_risks,
    failed_requests.find_sources_with_unknown_status,
    failed_requests.check_failed_api_requests,
    replicas.check_refused_replicas,
    replicas.check_cut_off_replicas,
    replicas.check_disconnected_replicas,
    warnings.convert_self_reported_problems,
    members.find_fault_tolerance_problems,
    members.check_lagging_members,
    members.check_stopped_listeners,
    replicas.check_lagging_replicas,
    sources.find_problems_of_running_sources,
    source_logins.check_refused_logins,
    sources.check_source_clocks,
    machines.find_disk_space_problems,
    machines.check_retention_time,
    machines.find_slow_disk_problems,
    machines.open_files,
    members.check_mixed_versions,
]
"""Findings of one severity are shown in this order."""
_SEVERITIES_WORST_FIRST: Final = ("down", "degraded", "warning")


def add_checks(*checks: HealthCheck, after: HealthCheck) -> None:
    """Add a feature's checks behind one of the core's."""
    place = HEALTH_CHECK_FUNCTIONS.index(after) + 1
    HEALTH_CHECK_FUNCTIONS[place:place] = checks


def find_problems(report: ClusterHealthReport, now: float) -> list[Finding]:
    """Run all health checks on the cluster's status in `report`, and return the detected problems with the most severe
    first. `now` is the current Unix time.
    """
    load_feature_problems()
    dated: ClusterHealthReport = {**report, "now": now}
    found = causes.link_problems_to_causes(
        dated, [finding for check in HEALTH_CHECK_FUNCTIONS for finding in check(dated)]
    )
    return sorted(found, key=lambda each: _SEVERITIES_WORST_FIRST.index(each.severity))
