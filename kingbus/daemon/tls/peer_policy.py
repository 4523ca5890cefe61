"""Gives the TLS layer between members (`PeerTls`) access to the cluster key and TLS rules that are stored in the Raft
log.

The lookups are deferred to break a cycle: `PeerTls` must exist before Raft can run, but the objects that track the key
depend on Raft.
"""

from collections.abc import Callable, Collection
from typing import Protocol

from kingbus.admin.keys.cluster_key import ClusterKeyDistributor
from kingbus.base.security.authority import TrustedAuthorities
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.daemon.tls.peer_trust import PeerCertificateRule


class PeerSecurityComponents(Protocol):
    """The objects that know the current cluster key, and whether members must present TLS certificates to
    each other.
    """

    @property
    def cluster_key_distributor(self) -> ClusterKeyDistributor:
        """The object that holds the cluster's shared secret key, and sends that key to members that lack it."""

    @property
    def peer_certificate_rule(self) -> PeerCertificateRule:
        """The object that decides whether cluster members must present TLS certificates when they connect to each
        other.
        """


class PeerTlsPolicy:
    """Tells `PeerTls`, which secures connections between cluster members, the current cluster key, the trusted CAs and
    whether members must present certificates.

    `first_key` is the cluster key that was loaded at startup. It is used until the node has learned from the Raft log
    which key is current.
    """

    def __init__(self, secrets: Callable[[], PeerSecurityComponents], first_key: ClusterKeyring | None) -> None:
        self._secrets = secrets
        self._first_key = first_key

    def secret(self) -> ClusterKeyring | None:
        """Return the cluster's shared secret key, from which members derive their TLS certificates, or None if this
        node has not received the key yet.
        """
        return self._secrets().cluster_key_distributor.secret or self._first_key

    def trust(self) -> TrustedAuthorities | None:
        """Return the certificate authorities that members' certificates may come from, or None if the Raft log has no
        cluster key yet.
        """
        return self._secrets().cluster_key_distributor.peer_certificate_authorities

    def is_required(self) -> bool:
        """Return whether this node refuses connections from members that present no TLS certificate."""
        return self._secrets().peer_certificate_rule.is_required

    def newcomers(self) -> Collection[int]:
        """Return the ids of members that were added but have never run. They may lack the cluster key, and so cannot
        present a certificate yet.
        """
        return self._secrets().peer_certificate_rule.newcomers()
