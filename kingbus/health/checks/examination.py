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
    members.majority,
    members.absent,
    sources.waiting,
    sources.servers,
    sources.pulling,
    sources.keeping,
    failed_requests.unknown_sources,
    failed_requests.failed_requests,
    replicas.refused,
    replicas.lost,
    replicas.away,
    warnings.warned,
    archives.contents,
    archives.lateness,
    members.redundancy,
    members.behind,
    members.listeners,
    replicas.slow,
    sources.following,
    sources.clocks,
    machines.room,
    machines.reach,
    machines.slow_disks,
    machines.open_files,
    members.versions,
)


_ORDER: Final = ("down", "degraded", "warning")


def examined(report: Report, now: float) -> list[Finding]:
    """Run all checks and return the findings, the worst first. `now` is a Unix time."""
    dated: Report = {**report, "now": now}
    found = causes.linked(dated, [finding for check in CHECKS for finding in check(dated)])
    return sorted(found, key=lambda each: _ORDER.index(each.severity))
