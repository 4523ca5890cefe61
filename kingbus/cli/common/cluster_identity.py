"""What tells one cluster from another, before any credentials are sent.

Cluster and member ids cannot: they follow from the configuration, so all clusters that are made
from one manifest share them, like their admin URLs.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kingbus.admin.api.client import AdminClient
    from kingbus.api_types import ClusterMemberData

ASK_SECONDS_MAX = 3.0


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterIdentity:
    """The cluster's random identity, and its authority's fingerprint. Empty where unknown."""

    drawn: str = ""
    fingerprint: str = ""

    def matches(self, other: "ClusterIdentity") -> bool | None:
        """Whether it is the same cluster; None if that cannot be told.

        Earlier versions report only the fingerprint. Another one may be that of a changed key.
        """
        if self.drawn and other.drawn:
            return self.drawn == other.drawn
        return True if self.fingerprint and self.fingerprint == other.fingerprint else None


def identity_at(api: "AdminClient", *, seconds: float = ASK_SECONDS_MAX) -> ClusterIdentity:
    """Fetch the node's identity, without credentials.

    Raises AdminApiError only if the node does not answer.
    """
    from kingbus.admin.api.client import AdminApiError

    try:
        reply = api.ask_without_token("/authority", seconds=seconds)
    except AdminApiError as error:
        if not error.status:
            raise
        return ClusterIdentity()
    if not isinstance(reply, dict):
        return ClusterIdentity()
    return ClusterIdentity(
        drawn=str(reply.get("identity") or ""), fingerprint=str(reply.get("fingerprint") or "")
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class Announcer:
    """The cluster that has named a member's URL. Not `all_report` an identity while one runs 0.1.0,
    which must stay reachable for its upgrade.
    """

    identity: ClusterIdentity
    all_report: bool


def announcer_at(api: "AdminClient", members: "Sequence[ClusterMemberData]") -> Announcer:
    """The cluster of a node that has listed these members. Raises AdminApiError."""
    versions = [each.get("version") or "" for each in members]
    has_oldest = any(each.startswith("0.1.") for each in versions)
    return Announcer(identity=identity_at(api), all_report=not has_oldest)
