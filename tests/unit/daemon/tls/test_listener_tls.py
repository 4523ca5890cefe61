"""Which certificate a node's listeners offer, and whether any."""

import ssl
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import pytest

from kingbus.base.security.authority import AuthorityLineage, TrustedAuthorities
from kingbus.base.security.certificate_files import (
    CaCertificateBundle,
    CertificateAndKey,
    read_ca_bundle,
    read_certificate_and_key,
)
from kingbus.base.security.reloaded_files import CertificateFileReloader
from kingbus.base.security.revocations import RevokedClientCertificates
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.base.threads import BlockingCallRunner
from kingbus.daemon.config import ServerTls
from kingbus.daemon.config.credentials import Credentials
from kingbus.daemon.tls.listener_tls import ReplicaPortTlsManager
from kingbus.relay.replicas.server.certificate import GeneratedCertificate
from tests.support.issued import authority_file, issue

MADE = GeneratedCertificate.generate_first(datetime.now(UTC))


class Listener:
    """What is set on a binlog server."""

    ssl_context: ssl.SSLContext | None = None
    asking_context: ssl.SSLContext | None = None
    fingerprint = b""
    revoked = RevokedClientCertificates()

    def set_revoked_certificates(self, revoked: RevokedClientCertificates) -> None:
        self.revoked = revoked


class Issuer:
    """The cluster's authority, as a test sets it."""

    def __init__(self) -> None:
        self.present: AuthorityLineage | None = None
        self.revocations = RevokedClientCertificates()

    def authority_lineage(self) -> AuthorityLineage | None:
        return self.present

    def revoked(self) -> RevokedClientCertificates:
        return self.revocations


def tls_of(settings, credentials, *listeners, issuer=None) -> ReplicaPortTlsManager:
    return ReplicaPortTlsManager(
        settings, credentials, BlockingCallRunner(1), issuer=issuer or Issuer(), listeners=lambda: listeners
    )


@pytest.mark.parametrize(
    ("settings", "offered", "required"),
    [
        ({}, True, False),
        ({"mode": "required"}, True, True),
        ({"mode": "disabled"}, False, False),
    ],
)
async def test_the_listener_offers_the_clusters_certificate_unless_tls_is_disabled(
    settings: dict[str, object], offered: bool, required: bool
) -> None:
    """Offered unless somebody wants none; passwords that come without TLS have a key anyway."""
    listener = Listener()
    tls = tls_of(ServerTls(**settings), Credentials(), listener)
    assert tls.is_required == required
    await tls.show(MADE)
    assert (listener.ssl_context is not None) == offered
    assert tls.context is listener.ssl_context
    assert listener.fingerprint == (MADE.fingerprint if offered else b"")
    assert tls.login_key.public_pem.startswith(b"-----BEGIN PUBLIC KEY")
    if offered:
        assert tls.context is not None
        assert (tls.context.minimum_version >= ssl.TLSVersion.TLSv1_2) == required


async def test_configured_listener_certificate_overrides_the_cluster_certificate(tmp_path: Path) -> None:
    """It stays when the cluster has one, until its files are replaced."""
    files = issue(tmp_path)
    kept = CertificateFileReloader(
        "tls.server", files, partial(read_certificate_and_key, *files), CertificateAndKey.validity_problem
    )
    listener = Listener()
    tls = tls_of(ServerTls(), Credentials(server_pair=kept), listener)
    configured = tls.context
    await tls.show(MADE)
    await tls.refresh()
    assert (tls.context, tls.fingerprint) == (configured, read_certificate_and_key(*files).fingerprint)
    assert listener.ssl_context is None, "it was given when the listener was made"

    issue(tmp_path)
    await tls.refresh()
    assert tls.context is not configured
    assert (listener.ssl_context, listener.fingerprint) == (tls.context, tls.fingerprint)
    assert tls.fingerprint == read_certificate_and_key(*files).fingerprint
    (state,) = tls.states()
    assert (state.file, state.problem) == (str(files[0]), "")


async def test_client_certificates_are_verified_against_the_cluster_ca_or_the_configured_ca(tmp_path: Path) -> None:
    """Those of the cluster's authority where an account needs it; the operator's always."""
    issuer, listener = Issuer(), Listener()
    own = tls_of(ServerTls(), Credentials(), listener, issuer=issuer)
    await own.show(MADE)
    assert own.asking_context is None, "there is no key yet"
    issuer.present = AuthorityLineage(
        trusted_authorities=TrustedAuthorities(secret=ClusterKeyring.generate_random_key())
    )
    await own.refresh()
    assert own.context is not None
    assert own.asking_context is not None
    assert own.context.verify_mode == ssl.CERT_NONE
    assert own.asking_context.verify_mode == ssl.CERT_OPTIONAL
    before = own.asking_context
    issuer.revocations = RevokedClientCertificates(times={"app": 1})
    await own.refresh()
    assert own.asking_context is before
    assert listener.revoked.times == {"app": 1}

    file = authority_file(tmp_path)
    kept = CertificateFileReloader(
        "tls.server.ca", (file,), partial(read_ca_bundle, file), CaCertificateBundle.validity_problem
    )
    configured = tls_of(ServerTls(), Credentials(server_clients=kept), issuer=issuer)
    await configured.show(MADE)
    assert configured.context is configured.asking_context
    (known,) = configured.context.get_ca_certs()  # type: ignore[union-attr]
    assert "cluster CA" in str(known["subject"])
    file.write_text("nothing")
    for _ in range(2):  # a problem counts at the second look
        await configured.refresh()
    assert [state.file for state in configured.states() if state.problem] == [str(file)]
