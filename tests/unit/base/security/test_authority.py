"""The cluster's certificate authority, as TLS itself judges its certificates."""

import ssl
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from kingbus.base.security.authority import (
    MEMBER_ORGANIZATIONAL_UNIT,
    TRUSTED_FUTURE_CA_GENERATIONS,
    ClusterCertificateAuthority,
    MemberCertificateIdentity,
    trusted_authorities_pem,
)
from kingbus.base.security.secrets import ClusterKeyring

NOW = datetime.now(UTC)
OURS = ClusterKeyring.from_key_bytes(b"k" * 32)


def context(
    directory: Path,
    secret: ClusterKeyring,
    *,
    server: bool,
    generation: int = 1,
    trusts_from: int | None = None,
    now: datetime = NOW,
) -> ssl.SSLContext:
    """Of a member that shows its own certificate and wants one of the other."""
    who = MemberCertificateIdentity(cluster_id=0xC, member_id=0xA if server else 0xB, role=MEMBER_ORGANIZATIONAL_UNIT)
    issued = ClusterCertificateAuthority.derive_from_cluster_key(secret, generation).issue_member_certificate(who, now)
    file = directory / f"{server}.pem"
    file.write_text(issued.key.reveal() + issued.certificate)
    made = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if server else ssl.PROTOCOL_TLS_CLIENT)
    made.check_hostname = False
    made.verify_mode = ssl.CERT_REQUIRED
    made.verify_flags |= ssl.VERIFY_X509_STRICT
    made.load_cert_chain(file)
    made.load_verify_locations(cadata=trusted_authorities_pem(secret, trusts_from or generation))
    return made


def identities(
    client: ssl.SSLContext, server: ssl.SSLContext
) -> tuple[MemberCertificateIdentity, MemberCertificateIdentity]:
    """Shake hands in memory; whom the client and the server see. Raises ssl.SSLError."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = [client.wrap_bio(to_client, to_server), server.wrap_bio(to_server, to_client, server_side=True)]
    for _ in range(4):
        for end in ends:
            try:
                end.do_handshake()
            except ssl.SSLWantReadError:
                continue
    seen = [MemberCertificateIdentity.from_certificate(end.getpeercert(binary_form=True) or b"") for end in ends]
    assert seen[0] is not None
    assert seen[1] is not None
    return seen[0], seen[1]


def test_tls_handshake_gives_both_peers_the_others_member_id_cluster_id_and_role(tmp_path: Path) -> None:
    """Both ends see the other's id, cluster and role."""
    seen = identities(context(tmp_path, OURS, server=False), context(tmp_path, OURS, server=True))
    assert [each.member_id for each in seen] == [0xA, 0xB]
    assert {(each.cluster_id, each.role) for each in seen} == {(0xC, MEMBER_ORGANIZATIONAL_UNIT)}


def test_tls_handshake_fails_for_a_certificate_from_another_cluster(tmp_path: Path) -> None:
    """Another key makes another authority."""
    stranger = context(tmp_path, ClusterKeyring.from_key_bytes(b"s" * 32), server=False)
    with pytest.raises(ssl.SSLError):
        identities(stranger, context(tmp_path, OURS, server=True))


def test_tls_trusts_newer_rotated_cas_but_not_older_cas(tmp_path: Path) -> None:
    """So a change needs no moment at which all members do the same."""
    ahead = context(tmp_path, OURS, server=False, generation=1 + TRUSTED_FUTURE_CA_GENERATIONS, trusts_from=1)
    identities(ahead, context(tmp_path, OURS, server=True))
    behind = context(tmp_path, OURS, server=False)
    with pytest.raises(ssl.SSLError):
        identities(behind, context(tmp_path, OURS, server=True, generation=2))


def test_expired_member_certificate_fails_the_tls_handshake(tmp_path: Path) -> None:
    """One that was not renewed is refused."""
    old = context(tmp_path, OURS, server=False, now=NOW - timedelta(days=91))
    with pytest.raises(ssl.SSLError, match="expired"):
        identities(old, context(tmp_path, OURS, server=True))


def test_ca_certificate_is_derived_deterministically_from_cluster_key_and_generation() -> None:
    """Its fingerprint stands for all of them, and differs by key and by generation."""
    prints = {
        ClusterCertificateAuthority.derive_from_cluster_key(secret, generation).fingerprint
        for secret in (OURS, ClusterKeyring.from_key_bytes(b"s" * 32))
        for generation in (1, 2)
    }
    assert len(prints) == 4
    assert (
        ClusterCertificateAuthority.derive_from_cluster_key(OURS).fingerprint
        == ClusterCertificateAuthority.derive_from_cluster_key(OURS, 1).fingerprint
    )
