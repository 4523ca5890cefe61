"""Gives `PeerTls` late access to the keys and rules in the log.

`PeerTls` has to exist before the objects that follow the log, because it protects the transport.
"""

from collections.abc import Callable, Collection
from typing import Protocol

from kingbus.admin.keys.cluster_key import KeyDistribution
from kingbus.daemon.tls.peer_trust import PeerTrust
from kingbus.security.authority import Trust
from kingbus.security.secrets import ClusterSecret


class PeerSecrets(Protocol):
    """The objects that track the cluster key and the rules for peer TLS in the log."""

    @property
    def keys(self) -> KeyDistribution:
        """The object that holds and distributes the cluster key."""

    @property
    def peer_trust(self) -> PeerTrust:
        """The object that decides whether members must have certificates."""


class PeerPolicy:
    """Gives the TLS layer between members the current cluster key, the trusted authorities, and
    whether certificates are required.

    `first_key` is used until the Raft log has announced the cluster key.
    """

    def __init__(self, secrets: Callable[[], PeerSecrets], first_key: ClusterSecret | None) -> None:
        self._secrets = secrets
        self._first_key = first_key

    def secret(self) -> ClusterSecret | None:
        """Return the cluster key, or None if this node does not have it yet."""
        return self._secrets().keys.secret or self._first_key

    def trust(self) -> Trust | None:
        """Return the trusted certificate authorities, or None if the log does not have them yet."""
        return self._secrets().keys.trust

    def is_required(self) -> bool:
        """Return whether a member without a certificate is refused."""
        return self._secrets().peer_trust.is_required

    def newcomers(self) -> Collection[int]:
        """Return the ids of the members that have never taken part in the cluster."""
        return self._secrets().peer_trust.newcomers()
