"""Whose certificates a member accepts, and how it follows a cluster that has changed its own."""

import ssl
from datetime import UTC, datetime

import pytest
from cryptography import x509

from kingbus.base.pb.command_pb2 import ClusterKey
from kingbus.base.security.authority import (
    MEMBER_ORGANIZATIONAL_UNIT,
    TRUSTED_FUTURE_CA_GENERATIONS,
    ClusterCertificateAuthority,
    MemberCertificateIdentity,
    TrustedAuthorities,
)
from kingbus.base.security.secrets import ClusterKeyring

PRESENT, NEXT = ClusterKeyring.generate_random_key(), ClusterKeyring.generate_random_key()
SOMEBODY = MemberCertificateIdentity(cluster_id=1, member_id=2, role=MEMBER_ORGANIZATIONAL_UNIT)


def shown_by(secret: ClusterKeyring, generation: int) -> bytes:
    """What a member of this generation shows."""
    issued = ClusterCertificateAuthority.derive_from_cluster_key(secret, generation).issue_member_certificate(
        SOMEBODY, datetime.now(UTC)
    )
    return ssl.PEM_cert_to_DER_cert(issued.certificate)


@pytest.mark.parametrize("generation", [3, 3 + TRUSTED_FUTURE_CA_GENERATIONS, 50])
def test_member_that_missed_a_rotation_adopts_the_newer_ca_from_a_peers_certificate(generation: int) -> None:
    """By what they show, within a generation or to the next key."""
    trust = TrustedAuthorities(secret=PRESENT, generation=3, next_cluster_key=NEXT)
    assert trust.with_newer_ca_from_certificate(shown_by(PRESENT, generation)) == TrustedAuthorities(
        secret=PRESENT, generation=generation, next_cluster_key=NEXT
    )
    assert trust.with_newer_ca_from_certificate(shown_by(NEXT, 1)) == TrustedAuthorities(secret=NEXT)
    assert trust.with_newer_ca_from_certificate(shown_by(ClusterKeyring.generate_random_key(), 3)) == trust


def test_trust_bundle_excludes_cas_from_before_the_last_rotation() -> None:
    """The coming ones are, and those of the next key."""
    trust = TrustedAuthorities(secret=PRESENT, generation=3, next_cluster_key=NEXT)
    accepted = x509.load_pem_x509_certificates(trust.accepted_authorities_pem().encode())
    names = {each.subject.rfc4514_string() for each in accepted}
    for secret, generation, is_accepted in (
        (PRESENT, 2, False),
        (PRESENT, 3, True),
        (PRESENT, 4, True),
        (NEXT, 1, True),
    ):
        issuer = x509.load_der_x509_certificate(shown_by(secret, generation)).issuer
        assert (issuer.rfc4514_string() in names) == is_accepted


def test_old_cluster_key_is_accepted_until_every_member_has_the_new_key() -> None:
    """Whatever this member has already: one that is away has only the former."""
    both = PRESENT.with_new_encryption_key(NEXT)
    during = TrustedAuthorities(secret=PRESENT, generation=3, next_cluster_key=NEXT)
    begun = ClusterKey(key_id=NEXT.key_id, former_id=PRESENT.key_id, generation=3)
    before = ClusterKey(key_id=PRESENT.key_id, generation=3)
    ended = ClusterKey(key_id=NEXT.key_id)
    assert (
        TrustedAuthorities.from_key_announcement(both, begun)
        == TrustedAuthorities.from_key_announcement(both, before)
        == during
    )
    assert TrustedAuthorities.from_key_announcement(PRESENT, before) == TrustedAuthorities(secret=PRESENT, generation=3)
    assert TrustedAuthorities.from_key_announcement(both, ended) == TrustedAuthorities(secret=NEXT)
    # A new member gets both during a change, and has no log yet.
    assert TrustedAuthorities.from_key_announcement(both, None) == TrustedAuthorities(
        secret=PRESENT, next_cluster_key=NEXT
    )
    assert TrustedAuthorities.from_key_announcement(PRESENT, None) == TrustedAuthorities(secret=PRESENT)


def test_newer_ca_learned_from_peers_survives_raft_log_replay() -> None:
    """A member that catches up applies each change by itself."""
    seen = TrustedAuthorities(secret=PRESENT, generation=6, next_cluster_key=NEXT)
    for generation, precedes in ((1, True), (5, True), (6, False), (7, False)):
        assert TrustedAuthorities(secret=PRESENT, generation=generation).is_older_than(seen) == precedes
    assert seen.is_older_than(TrustedAuthorities(secret=NEXT))
    assert not TrustedAuthorities(secret=NEXT).is_older_than(seen)
