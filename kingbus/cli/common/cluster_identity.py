"""Finds out which cluster a node belongs to before the CLI sends it any credentials.

This uses a random identity that each cluster generates. Cluster ids and member ids are not unique enough: they are
derived from the configuration, so clusters created from the same configuration share them.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kingbus.admin.api.client import AdminClient

IDENTITY_REQUEST_SECONDS_MAX = 3.0


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterIdentity:
    """The values that tell one kingbus cluster from another: a random id that the cluster generated (`drawn`), and the
    fingerprint of its certificate authority. Each is empty if unknown.
    """

    drawn: str = ""
    fingerprint: str = ""

    def is_same_cluster(self, other: ClusterIdentity) -> bool | None:
        """Return whether both identities belong to the same cluster, or None if that cannot be determined.

        A cluster has no random id until its first leader draws one, only the CA fingerprint. Equal fingerprints prove
        a match, but different fingerprints prove nothing, because the CA changes when the cluster key is rotated.
        """
        if self.drawn and other.drawn:
            return self.drawn == other.drawn
        return True if self.fingerprint and self.fingerprint == other.fingerprint else None


def fetch_cluster_identity(api: AdminClient, *, seconds: float = IDENTITY_REQUEST_SECONDS_MAX) -> ClusterIdentity:
    """Ask a node, without sending credentials, for its cluster's random id and CA fingerprint. An HTTP error gives an
    empty identity.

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
    return ClusterIdentity(drawn=str(reply.get("identity") or ""), fingerprint=str(reply.get("fingerprint") or ""))
