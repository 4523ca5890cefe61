"""Runs all checks on a report, and produces the list of problems that the rest of the package uses.
This module does no I/O.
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

CHECKS: Final[tuple[Callable[[Report], Iterable[Finding]], ...]] = (
    members.check_majority,
    members.absent,
    sources.waiting,
    sources.servers,
    sources.check_receivers,
    sources.check_source_retention,
    failed_requests.unknown_sources,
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
    machines.slow_disks,
    machines.open_files,
    members.versions,
)


_ORDER: Final = ("down", "degraded", "warning")


def find_problems(report: Report, now: float) -> list[Finding]:
    """Run all checks and return the findings, the worst first. `now` is a Unix time."""
    dated: Report = {**report, "now": now}
    found = causes.link_to_causes(dated, [finding for check in CHECKS for finding in check(dated)])
    return sorted(found, key=lambda each: _ORDER.index(each.severity))
