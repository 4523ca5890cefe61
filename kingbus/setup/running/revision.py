"""Reads and writes the cluster's record of the folder's revision, by which outdated copies are refused."""

from dataclasses import dataclass

from kingbus.failover.shared.member import ClusterConnection
from kingbus.setup.folder.site import Site


@dataclass(frozen=True, slots=True)
class Recorded:
    revision: int = 0
    is_applied: bool = False
    """Whether `setup apply` has finished with this revision."""


def fetch(member: ClusterConnection) -> Recorded:
    """Fetch the record. Raises AdminApiError."""
    found = member.api.get_site()
    return Recorded(found["revision"], found["is_applied"])


def record(member: ClusterConnection, site: Site, *, is_applied: bool) -> None:
    """Record the folder's revision.

    Raises AdminApiError, with status 409 if the folder is outdated.
    """
    member.api.put_site({"revision": site.revision, "based_on": site.based_on, "is_applied": is_applied})
