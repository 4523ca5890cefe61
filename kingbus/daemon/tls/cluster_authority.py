"""Gives the admin API and the MySQL listeners access to the certificate authority that the cluster derives from its
cluster key.
"""

from collections.abc import Callable
from dataclasses import dataclass

from kingbus.admin.keys.cluster_key import ClusterKeyDistributor
from kingbus.admin.service.operations import AdminOperationRegistry
from kingbus.base.security.authority import AuthorityLineage
from kingbus.base.security.revocations import RevokedClientCertificates
from kingbus.relay.log.relays import RelayStateMachine


@dataclass(eq=False, repr=False)
class ClusterCaAccessor:
    """Gives the admin API and the MySQL listeners access to the cluster's built-in certificate authority and its
    revoked certificates. Implements `certificates.CertificateIssuer`.
    """

    keys: ClusterKeyDistributor
    relays: RelayStateMachine
    operations: Callable[[], AdminOperationRegistry]

    def authority_lineage(self) -> AuthorityLineage | None:
        """Return the cluster's current certificate authority (CA) with the CAs from before earlier key rotations.
        Return None if this node does not yet have the cluster key, from which the CA is derived.
        """
        return self.keys.client_ca_history

    def revoked(self) -> RevokedClientCertificates:
        """Return the client certificates that the cluster has revoked."""
        return RevokedClientCertificates.from_key_announcement(self.relays.state.cluster_key)

    def accepts_certificate_logins(self) -> bool:
        """Return whether the cluster has issued any client certificate with which an admin API account can log in
        without a password.
        """
        announced = self.relays.state.cluster_key
        names = [each.name for each in announced.issued] if announced is not None else []
        return self.operations().logins.accepts_any_certificate_name(names)
