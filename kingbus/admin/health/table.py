"""Picks the remedy of a problem's row that a site can follow."""

from collections.abc import Sequence

from kingbus.base.api_types import SyncerStatusData
from kingbus.base.problems import Need, Remedy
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
