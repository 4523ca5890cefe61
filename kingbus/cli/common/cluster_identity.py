"""Identifies a node's cluster before any credentials are sent.

Cluster and member ids cannot serve for that. They are derived from the configuration, so all
clusters created from one manifest share them, as well as their admin URLs.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kingbus.admin.api.client import AdminClient
    from kingbus.api_types import ClusterMemberData

IDENTITY_REQUEST_SECONDS_MAX = 3.0


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterIdentity:
    """A cluster's random identity (`drawn`) and the fingerprint of its certificate authority. Each
    is empty if unknown.
    """

    drawn: str = ""
    fingerprint: str = ""

    def matches(self, other: "ClusterIdentity") -> bool | None:
        """Return whether both identities belong to the same cluster; None if that cannot be
        determined.

        Earlier versions report only the fingerprint. A different fingerprint proves nothing,
        because the cluster's key may have changed.
        """
        if self.drawn and other.drawn:
            return self.drawn == other.drawn
        return True if self.fingerprint and self.fingerprint == other.fingerprint else None


def fetch_cluster_identity(
    api: "AdminClient", *, seconds: float = IDENTITY_REQUEST_SECONDS_MAX
) -> ClusterIdentity:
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
class ExpectedCluster:
    """The cluster from whose member list an admin URL was taken. The node at that URL must prove
    that it belongs to this cluster.

    `all_members_report_identity` says whether every member reports a cluster identity. It is False
    while a member runs version 0.1.0, which reports none but must stay reachable for its upgrade.
    """

    identity: ClusterIdentity
    all_members_report_identity: bool


def identify_announcing_cluster(
    api: "AdminClient", members: "Sequence[ClusterMemberData]"
) -> ExpectedCluster:
    """Describe the cluster of the node that returned this member list. Raises AdminApiError."""
    versions = [each.get("version") or "" for each in members]
    has_oldest = any(each.startswith("0.1.") for each in versions)
    return ExpectedCluster(
        identity=fetch_cluster_identity(api), all_members_report_identity=not has_oldest
    )
