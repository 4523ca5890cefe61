"""Certificates of a cluster's authority, in files: valid ones, and those that are not any more."""

import ssl
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from kingbus.base.security.authority import ADMIN_API_ROLE, ClusterCertificateAuthority, MemberCertificateIdentity
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.daemon.tls.admin_tls import to_subject_alt_name

EXPIRED = timedelta(days=-200)
NOT_YET_VALID = timedelta(days=10)
AUTHORITY = ClusterCertificateAuthority.derive_from_cluster_key(ClusterKeyring.from_key_bytes(b"k" * 32))
OTHER_AUTHORITY = ClusterCertificateAuthority.derive_from_cluster_key(ClusterKeyring.from_key_bytes(b"o" * 32))


def issue(
    directory: Path,
    *,
    names: Sequence[str] = ("localhost",),
    shift: timedelta = timedelta(),
    authority: ClusterCertificateAuthority = AUTHORITY,
    name: str = "issued",
) -> tuple[Path, Path]:
    """Certificate and key; `shift` moves the time for which it is valid."""
    made = authority.issue_member_certificate(
        MemberCertificateIdentity(cluster_id=1, member_id=2, role=ADMIN_API_ROLE),
        datetime.now(UTC) + shift,
        hosts=[to_subject_alt_name(each) for each in names],
    )
    directory.mkdir(exist_ok=True)
    cert, key = directory / f"{name}.pem", directory / f"{name}.key"
    cert.write_text(made.certificate)
    key.write_text(made.key.reveal())
    return cert, key


def only_for_openssl(certificate: str) -> str:
    """The certificate (PEM) with an X.509 version that `cryptography` refuses."""
    version_3, version_2 = bytes.fromhex("a003020102"), bytes.fromhex("a003020101")
    der = ssl.PEM_cert_to_DER_cert(certificate).replace(version_3, version_2, 1)
    return ssl.DER_cert_to_PEM_cert(der)


def authority_file(directory: Path, authority: ClusterCertificateAuthority = AUTHORITY) -> Path:
    """What a client verifies them with."""
    file = directory / "ca.pem"
    file.write_text(authority.certificate())
    return file


def revocation_list(certificate: Path, *, authority: ClusterCertificateAuthority = AUTHORITY, days: int = 7) -> str:
    """The authority's list (PEM) with this certificate on it."""
    now = datetime.now(UTC)
    revoked = (
        x509.RevokedCertificateBuilder()
        .serial_number(x509.load_pem_x509_certificate(certificate.read_bytes()).serial_number)
        .revocation_date(now)
        .build()
    )
    made = (
        x509.CertificateRevocationListBuilder()
        .issuer_name(authority.name)
        .last_update(now - timedelta(days=30))
        .next_update(now + timedelta(days=days))
        .add_revoked_certificate(revoked)
        .sign(authority.key, hashes.SHA256())
    )
    return made.public_bytes(serialization.Encoding.PEM).decode()


def issue_to_client(
    directory: Path, name: str = "app", *, authority: ClusterCertificateAuthority = AUTHORITY, days: int = 1
) -> Path:
    """A client's certificate with its key, in one file; it may have expired `-days` ago."""
    now, key = datetime.now(UTC), ec.generate_private_key(ec.SECP256R1())
    made = authority.issue_client_certificate(
        name, key.public_key(), now=now - timedelta(days=30), until=now + timedelta(days=days)
    )
    directory.mkdir(exist_ok=True)
    file = directory / f"{name}-{authority.fingerprint[:4]}{days}.pem"
    private = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    file.write_text(made + private.decode())
    return file
