"""Makes TLS certificates mandatory for connections between cluster members, as soon as every member has a certificate.

Each member records in the Raft log that it uses a certificate. Once all have done so, the leader records that
certificates are required from then on. This module must not depend on sockets.

`PeerTlsPolicy` gives the TLS layer between members (`PeerTls`) access to the cluster key and TLS rules that are stored
in the Raft log. The lookups are deferred to break a cycle: `PeerTls` must exist before Raft can run, but the objects
that track the key depend on Raft.
"""

import time
from collections.abc import Awaitable, Callable, Collection
from dataclasses import KW_ONLY, dataclass
from typing import Protocol

from kingbus.admin.keys.cluster_key import ClusterKeyDistributor
from kingbus.admin.status.models import members_without_certificates
from kingbus.base import log, metrics
from kingbus.base.security.authority import TrustedAuthorities
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.daemon.cluster_view import ClusterView

_log = log.get_logger("daemon")


@dataclass(eq=False, repr=False)
class PeerCertificateRule:
    """Makes TLS certificates mandatory between members once every member has a certificate, by recording that rule in
    the Raft log.

    `assumed` says whether to require certificates even before the log has the rule. Of the callbacks, `require`
    proposes the rule, `renew` reopens connections that have no certificate, and `remember` saves the rule for the next
    start. A standalone node never proposes the rule.
    """

    view: ClusterView
    _: KW_ONLY
    assumed: bool
    require: Callable[[], Awaitable[None]]
    renew: Callable[[], None]
    remember: Callable[[], Awaitable[None]]
    is_standalone: bool = False

    def __post_init__(self) -> None:
        self._is_remembered = False
        self._is_used = self.is_required

    @property
    def is_required(self) -> bool:
        """Whether this node refuses connections from members that present no TLS certificate.

        Once true, this stays true, even if installing a Raft snapshot temporarily resets the replicated state to a time
        before that rule.
        """
        stored = self.view.state().peer_tls
        if stored is not None and stored.required:
            self.assumed = True
        return self.assumed

    def newcomers(self) -> Collection[int]:
        """Return the ids of members that were added but have never run, and so may lack the cluster key and a TLS
        certificate.

        Members that joined with a token are left out, because they received the key when they joined.
        """
        known, cluster = self.view.state(), self.view.cluster()
        if self.view.applied() < cluster.index:
            # Exempt no member from the certificate requirement for now. Right after a Raft snapshot, the replicated
            # state does not yet show which members have run before.
            return ()
        has_key = {token.used_by for token in known.join_tokens.values()}
        return {
            each.id
            for each in cluster
            if each.id not in known.members and each.name not in has_key and not self.view.has_heard(each.id)
        }

    def members_lacking_certificates(self) -> list[str]:
        """Return the names of the cluster members that have not yet announced a TLS certificate for connections between
        members.
        """
        return members_without_certificates(self.view.cluster(), self.view.state())

    async def step(self) -> None:
        """Make TLS certificates mandatory between members once every member has one.

        The leader proposes that rule. Once the rule is applied, each member reopens its connections that have no
        certificate.
        """
        metrics.PEER_TLS_REQUIRED.set(self.is_required)
        if self.is_required:
            if not self._is_used:
                self._is_used = True
                self.renew()
                _log.info("members must have certificates from now on")
            if not self._is_remembered:
                await self.remember()
                self._is_remembered = True
        elif self.view.leads() and not (self.is_standalone or self.members_lacking_certificates() or self._admits()):
            await self.require()

    def _admits(self) -> bool:
        """Tell whether a node is being added with a token. It would miss a rule that followed, and be locked out."""
        index, tokens = self.view.cluster().index, self.view.state().join_tokens.values()
        return any(each.used_by and each.members_index == index and each.expires > time.time() for each in tokens)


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
