"""Runs all health checks on the admin API's replies, and returns the list of problems that `kingbus
status`, `kingbus doctor` and the metrics show. This module does no I/O.
"""

from collections.abc import Callable, Iterable
from typing import Final

from kingbus.health.checks import (
    archives,
    causes,
    failed_requests,
    machines,
    members,
    replicas,
    sources,
    warnings,
)
from kingbus.health.checks.finding import Finding
from kingbus.health.report import Report

HEALTH_CHECK_FUNCTIONS: Final[tuple[Callable[[Report], Iterable[Finding]], ...]] = (
    members.check_majority,
    members.absent,
    sources.waiting,
    sources.servers,
    sources.check_receivers,
    sources.check_source_retention,
    failed_requests.check_unreported_sources,
    failed_requests.failed_requests,
    replicas.refused,
    replicas.lost,
    replicas.away,
    warnings.check_member_problems,
    archives.contents,
    archives.check_archive_lag,
    members.check_redundancy,
    members.behind,
    members.listeners,
    replicas.slow,
    sources.check_running_sources,
    sources.clocks,
    machines.check_disk_space,
    machines.reach,
    machines.check_disk_latency,
    machines.open_files,
    members.versions,
)


_SEVERITIES_WORST_FIRST: Final = ("down", "degraded", "warning")


def find_problems(report: Report, now: float) -> list[Finding]:
    """Run all checks and return the findings, the worst first. `now` is a Unix time."""
    dated: Report = {**report, "now": now}
    found = causes.link_to_causes(
        dated, [finding for check in HEALTH_CHECK_FUNCTIONS for finding in check(dated)]
    )
    return sorted(found, key=lambda each: _SEVERITIES_WORST_FIRST.index(each.severity))
