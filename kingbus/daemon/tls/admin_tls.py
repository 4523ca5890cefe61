"""Provides the TLS server certificate for a node's admin API and metrics endpoint. The certificate comes from
configured files, or from the cluster's built-in certificate authority (CA).

The built-in CA issues a certificate for the host in each node's `admin-url`. A node that lacks the cluster key, from
which that CA is derived, uses an unverifiable temporary certificate so that health probes still get answers.

Clients are asked for a certificate only if `tls.admin.client-ca` is configured, or if the cluster has issued a client
certificate that is valid for a login. Otherwise browsers would needlessly ask people to choose a certificate.
"""

import ipaddress
import ssl
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime

from cryptography import x509

from kingbus.base.inputs.addresses import Address
from kingbus.base.log import get_logger
from kingbus.base.security.authority import (
    ADMIN_API_ROLE,
    AuthorityLineage,
    ClusterCertificateAuthority,
    IssuedCertificate,
    MemberCertificateIdentity,
)
from kingbus.base.security.certificate_files import load_pem_into_tls_context
from kingbus.base.security.reloaded_files import CertificateState
from kingbus.base.security.revocations import RevokedClientCertificates
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.base.threads import BlockingCallRunner
from kingbus.daemon.config import Config
from kingbus.daemon.config.credentials import Credentials
from kingbus.daemon.tls.certificates import CertificateIssuer

_log = get_logger("admin")

LOOPBACK_HOSTS = ("localhost", "127.0.0.1", "::1")


class AdminApiTlsManager:
    """Holds the `ssl.SSLContext` of the admin API's HTTPS server in `context`, and replaces that context when
    certificates change. New connections use the latest context.
    """

    def __init__(
        self,
        credentials: Credentials,
        *,
        hosts: Sequence[str],
        cluster_id: int,
        member_id: int,
        issuer: CertificateIssuer,
        runner: BlockingCallRunner,
    ) -> None:
        """Create the admin API's TLS context, with a temporary certificate unless certificate files are configured.

        `hosts` are the host names and IP addresses for which issued certificates are valid.
        """
        self._of_clients: AuthorityLineage | None = None
        self._pair = credentials.admin_pair
        self._clients = credentials.admin_clients
        self._hosts = tuple(dict.fromkeys(hosts))
        self._identity = MemberCertificateIdentity(cluster_id=cluster_id, member_id=member_id, role=ADMIN_API_ROLE)
        self._issuer = issuer
        self._runner = runner
        self._issued_by: AuthorityLineage | None = None
        self._issued = self._issue_certificate(
            ClusterCertificateAuthority.derive_from_cluster_key(ClusterKeyring.generate_random_key())
        )
        self._activate_new_tls_context()

    async def refresh(self) -> None:
        """Reload the admin API's certificate files if they have changed. If the cluster's own CA issues the certificate
        instead, renew the certificate when it expires soon or the CA has changed.
        """
        for kept in (self._pair, self._clients):
            if kept is not None:
                await self._runner(kept.refresh)
        lineage = self._issuer.authority_lineage()
        if self._pair is None and lineage is not None and self._is_renewal_due(lineage):
            self._issued = await self._runner(self._issue_certificate, lineage.trusted_authorities.authority)
            self._issued_by = lineage
            _log.info("the admin API has a certificate", hosts=", ".join(self._hosts))
        accepted = lineage if self._clients is None and self._issuer.accepts_certificate_logins() else None
        if accepted != self._of_clients:
            self._of_clients = accepted
        if any(now is not before for now, before in zip(self._certificates_and_client_cas(), self._used, strict=True)):
            self._activate_new_tls_context()

    def revoked(self) -> RevokedClientCertificates:
        """Return the client certificates that must not log in to the admin API, because the cluster or a configured
        certificate revocation list has revoked them.
        """
        lists = self._clients.value.revocation_lists if self._clients is not None else ()
        return self._issuer.revoked().with_revocation_lists(lists)

    def _is_renewal_due(self, lineage: AuthorityLineage) -> bool:
        return lineage != self._issued_by or self._issued.is_due_for_renewal(datetime.now(UTC))

    def _certificates_and_client_cas(self) -> tuple[object, ...]:
        """Return the server certificates and client CAs from which the admin API's TLS context is built. `refresh`
        rebuilds the context when any of these objects changes.
        """
        return (
            self._issued,
            self._pair.value if self._pair is not None else None,
            self._clients.value if self._clients is not None else self._of_clients,
        )

    def _activate_new_tls_context(self) -> None:
        used = self._certificates_and_client_cas()
        self.context, self._used = self._build_tls_context(), used

    def _issue_certificate(self, authority: ClusterCertificateAuthority) -> IssuedCertificate:
        names = [to_subject_alt_name(host) for host in self._hosts]
        return authority.issue_member_certificate(self._identity, datetime.now(UTC), hosts=names)

    def _build_tls_context(self) -> ssl.SSLContext:
        if self._pair is not None:
            context = self._pair.value.build_server_tls_context()
        else:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.minimum_version = ssl.TLSVersion.TLSv1_2
            chain = self._issued_by.chain() if self._issued_by is not None else ""
            shown = self._issued.certificate + chain
            load_pem_into_tls_context(context, shown.encode(), self._issued.key.reveal().encode())
        if self._clients is not None:
            self._clients.value.load_into_tls_context(context)
            context.verify_mode = ssl.CERT_REQUIRED
        elif self._of_clients is not None:
            context.load_verify_locations(cadata=self._of_clients.client_authorities_pem())
            context.verify_mode = ssl.CERT_OPTIONAL
        return context

    def states(self) -> Iterable[CertificateState]:
        """Yield the expiry time and any load error of the admin API's server certificate, and any load error of the
        `tls.admin.client-ca` file, for status output and metrics.
        """
        if self._pair is not None:
            pair = self._pair.value
            yield self._pair.describe("admin", pair.cert, pair.expires)
        elif self._issued_by is not None:
            made = x509.load_pem_x509_certificate(self._issued.certificate.encode())
            yield CertificateState(certificate_purpose="admin", expires=made.not_valid_after_utc)
        if self._clients is not None and self._clients.problem:
            yield self._clients.describe("admin", self._clients.value.path)


def build_admin_tls(
    config: Config,
    credentials: Credentials,
    bound: Address,
    issuer: CertificateIssuer,
    runner: BlockingCallRunner,
    *,
    cluster_id: int,
    member_id: int,
) -> AdminApiTlsManager | None:
    """Return the TLS of an admin API that listens at `bound`, or None unless admin-url is https."""
    if not config.admin_url.is_https:
        return None
    hosts = [config.admin_url.address.host, bound.host, *config.admin_tls.names]
    return AdminApiTlsManager(
        credentials,
        hosts=hosts + list(LOOPBACK_HOSTS if bound.is_loopback else ()),
        cluster_id=cluster_id,
        member_id=member_id,
        issuer=issuer,
        runner=runner,
    )


def to_subject_alt_name(host: str) -> x509.GeneralName:
    """Convert a host name or IP address to a certificate's subject alternative name."""
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)
