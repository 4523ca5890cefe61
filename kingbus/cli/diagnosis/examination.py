"""Collects all findings, the most urgent first. Pure."""

from collections.abc import Callable, Iterable
from typing import Final

from kingbus.cli.diagnosis import archives, gaps, machines, members, replicas, sources, warnings
from kingbus.cli.diagnosis.finding import Facts, Finding, worst_first

CHECKS: Final[tuple[Callable[[Facts], Iterable[Finding]], ...]] = (
    members.majority,
    sources.servers,
    sources.pulling,
    sources.keeping,
    members.absent,
    gaps.unknown_sources,
    gaps.failed_requests,
    replicas.refused,
    replicas.lost,
    replicas.away,
    warnings.warned,
    archives.contents,
    archives.lateness,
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


def examined(facts: Facts, now: float) -> list[Finding]:
    """All findings, the worst first. `now` is in seconds since 1970."""
    dated = {**facts, "now": now}
    return worst_first(finding for check in CHECKS for finding in check(dated))
