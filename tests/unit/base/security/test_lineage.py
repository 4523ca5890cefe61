"""Clients that know a former authority of the cluster, and those that only say so."""

import itertools
import ssl
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509

from kingbus.base.security.authority import (
    ADMIN_API_ROLE,
    AuthorityLineage,
    ClusterCertificateAuthority,
    MemberCertificateIdentity,
    ReplacedCaCertificates,
    TrustedAuthorities,
    is_pinned_ca_or_successor,
    trusted_authorities_pem,
)
from kingbus.base.security.certificate_files import load_pem_into_tls_context
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.daemon.tls.admin_tls import to_subject_alt_name
from tests.support.issued import issue_to_client

FIRST, SECOND = ClusterKeyring.from_key_bytes(b"1" * 32), ClusterKeyring.from_key_bytes(b"2" * 32)
STEPS = [
    ClusterCertificateAuthority.derive_from_cluster_key(FIRST),
    ClusterCertificateAuthority.derive_from_cluster_key(FIRST, 7),
    ClusterCertificateAuthority.derive_from_cluster_key(SECOND),
    ClusterCertificateAuthority.derive_from_cluster_key(SECOND, 2),
]
"""The generation has changed some times, then the key, then the generation again."""
FORMER = tuple(before.cross_sign_successor_ca(after) for before, after in itertools.pairwise(STEPS))
NOW = AuthorityLineage(trusted_authorities=TrustedAuthorities(secret=SECOND, generation=2), former=FORMER[::-1])


def shakes_hands(client: ssl.SSLContext, server: ssl.SSLContext) -> bool:
    """Whether both are content, in memory."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = [
        client.wrap_bio(to_client, to_server, server_hostname="localhost"),
        server.wrap_bio(to_server, to_client, server_side=True),
    ]
    for _ in range(4):
        for end in ends:
            try:
                end.do_handshake()
            except ssl.SSLWantReadError:
                continue
            except ssl.SSLError:
                return False
    return True


def admin_api() -> ssl.SSLContext:
    """As `AdminTls` makes it."""
    who = MemberCertificateIdentity(cluster_id=1, member_id=2, role=ADMIN_API_ROLE)
    names = [to_subject_alt_name("localhost")]
    issued = NOW.trusted_authorities.authority.issue_member_certificate(who, datetime.now(UTC), hosts=names)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    load_pem_into_tls_context(context, (issued.certificate + NOW.chain()).encode(), issued.key.reveal().encode())
    return context


@pytest.mark.parametrize("authority", STEPS)
def test_clients_that_trust_a_pre_rotation_ca_can_still_connect(authority: ClusterCertificateAuthority) -> None:
    """Whichever authority they have in a file, even where every extension is looked at."""
    client = ssl.create_default_context(cadata=authority.certificate())
    client.verify_flags |= ssl.VERIFY_X509_STRICT
    assert shakes_hands(client, admin_api())


def test_client_trusting_another_clusters_ca_fails_the_handshake() -> None:
    other = trusted_authorities_pem(ClusterKeyring.from_key_bytes(b"3" * 32), 1)
    assert not shakes_hands(ssl.create_default_context(cadata=other), admin_api())


def test_client_certificate_from_the_previous_ca_is_accepted_after_rotation(tmp_path: Path) -> None:
    """A certificate of the authority before the present one counts, and none that is older."""
    server = admin_api()
    server.load_verify_locations(cadata=NOW.client_authorities_pem())
    server.verify_mode = ssl.CERT_REQUIRED
    found = []
    for authority in STEPS:
        client = ssl.create_default_context(cadata=STEPS[0].certificate())
        client.load_cert_chain(issue_to_client(tmp_path, authority=authority))
        found.append(shakes_hands(client, server))
    assert found == [False, False, True, True]


def test_pinned_ca_fingerprint_also_accepts_successor_cas_after_rotation() -> None:
    """It stands for what has followed it, and only for that."""
    present = x509.load_pem_x509_certificate(NOW.trusted_authorities.authority.certificate().encode())
    for authority in STEPS:
        assert is_pinned_ca_or_successor(present, NOW.former, authority.fingerprint)
    first = STEPS[0].fingerprint
    assert not is_pinned_ca_or_successor(present, (), first)
    assert not is_pinned_ca_or_successor(present, NOW.former[1:], first)
    assert not is_pinned_ca_or_successor(present, NOW.former, "ab" * 32)
    assert not is_pinned_ca_or_successor(
        present, (ReplacedCaCertificates(certificate=b"", successor_certificate=b""),), first
    )


def test_a_members_certificate_cannot_act_as_a_ca() -> None:
    """Who has been a member has a certificate of the authority, and could sign with its key."""
    thief = ClusterCertificateAuthority.derive_from_cluster_key(ClusterKeyring.from_key_bytes(b"4" * 32))
    now, known = datetime.now(UTC), STEPS[0]
    leaf = known.issue_client_certificate("n3", thief.key.public_key(), now=now, until=now + timedelta(days=1))
    forged = ReplacedCaCertificates(
        certificate=ssl.PEM_cert_to_DER_cert(known.certificate()), successor_certificate=ssl.PEM_cert_to_DER_cert(leaf)
    )
    own = x509.load_pem_x509_certificate(thief.certificate().encode())
    assert not is_pinned_ca_or_successor(own, (forged,), known.fingerprint)
