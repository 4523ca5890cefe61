"""Looks up the rows of `problems.ProblemCode`, and picks the remedy that a site can follow."""

from collections.abc import Sequence

from kingbus.base.api_types import SyncerStatusData
from kingbus.base.problems import Need, Problem, Remedy, Severity, problem_kinds
from kingbus.mysql.protocol.providers import Hosting, Provider, identify_provider


def is_managed(source: SyncerStatusData) -> bool:
    """Return whether the advice must fit a provider's server."""
    return source["hosting"] != Hosting.OWN


def identify_source_provider(source: SyncerStatusData) -> Provider | None:
    return identify_provider(
        address=source.get("current_addr") or source.get("mysql_addr") or "",
        version=source.get("source_version") or "",
        file_name=source.get("last_binlog_file") or "",
    )


def pick_remedy(remedies: Sequence[Remedy], source: SyncerStatusData, assumed: Need = Need.NOTHING) -> Remedy | None:
    """Return the first remedy whose needs the site of `source` meets, or that are `assumed` to be met."""
    is_met = {
        Need.GTIDS: not source.get("by_position"),
        Need.SAFE_COMMITS: source.get("commits_are_safe"),
        Need.OWN_SERVER: not is_managed(source),
    }
    return next((each for each in remedies if all(is_met[need] for need in each.needs & ~assumed)), None)


def get_problem_severity(problem: Problem) -> Severity:
    """Return the severity of a problem: "warning" if it is marked as only a warning, and otherwise the default for its
    code. The code must be in `problem_kinds`.
    """
    return "warning" if problem.is_only_warning else problem_kinds()[problem.code].severity
