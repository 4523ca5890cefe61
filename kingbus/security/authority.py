"""The cluster's certificate authority, and the certificates by which members know each other.

The authority's key is derived from the cluster key, so every member has it, and nobody else:
nothing has to be stored, sent or configured. A member issues its own certificate. Its subject says
who it is: CN the member's id, O the cluster's id, OU the role. Host names are not checked, because
members move.

Each generation of the authority has another key. A member trusts its present generation and the
next ones, so that members may change to the next at different times.

HKDF as in RFC 5869, which gives keys that say nothing about each other or about the cluster key.
"""

import hashlib
import ssl
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from functools import cached_property, lru_cache
from typing import Final, Self

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from kingbus.pb.command_pb2 import ClusterKey
from kingbus.security.certificate_files import X509_PARSE_ERRORS
from kingbus.security.secrets import ClusterSecret, Secret

MEMBER_ROLE: Final = "member"
"""The role in a member's certificate."""
ADMIN_API_ROLE: Final = "api"
"""The role in the certificate of a member's admin API, which gives no access anywhere."""
AUTHORITY_NAME: Final = "kingbus cluster CA"
"""The prefix of the common name of every generation of the certificate authority."""
CERTIFICATE_LIFETIME: Final = timedelta(days=90)
RENEWAL_LEAD_TIME: Final = timedelta(days=30)
CLOCK_SKEW_MAX: Final = timedelta(days=1)
"""New certificates are valid from this much earlier, for members with slow clocks."""
TRUSTED_FUTURE_GENERATIONS: Final = 4
"""How many future generations of the cluster's certificate authority a node already trusts. This
lets a node rejoin if the authority was rotated while the node was down.
"""
CA_GENERATIONS_MAX: Final = 200
"""The maximum number of generations of the cluster's certificate authority that a node tries when
it looks for a certificate's issuer. Deriving all their keys takes 15 ms, and the result is cached.
"""
SERIAL_SUFFIX_BITS: Final = 80
"""The number of random bits in a client certificate's serial number, after the 64-bit prefix that
is used for revocation. RFC 5280 allows 159 bits in total.
"""

ClientKey = ec.EllipticCurvePublicKey | ed25519.Ed25519PublicKey | rsa.RSAPublicKey

_SERVER_AND_CLIENT_USAGES: Final = ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH
_ELLIPTIC_CURVE: Final = ec.SECP256R1()
_SIGNATURE_ALGORITHM: Final = ec.ECDSA(hashes.SHA256())
_CURVE_ORDER: Final = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551
# A CA key is derived from 128 more bits than the curve's order has, to avoid modulo bias.
_DERIVED_KEY_BYTES: Final = 48
_CA_VALID_FROM: Final = datetime(2024, 1, 1, tzinfo=UTC)
_CA_VALID_UNTIL: Final = datetime(2124, 1, 1, tzinfo=UTC)


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberCertificateIdentity:
    """The member that a certificate names."""

    cluster_id: int
    member_id: int
    role: str

    @classmethod
    def from_certificate(cls, certificate: bytes) -> Self | None:
        """Read the member's identity from a verified certificate (DER), or None if it names
        none.
        """
        shown = parse_certificate(certificate)
        if shown is None:
            return None
        subject = shown.subject

        def text(kind: x509.ObjectIdentifier) -> str:
            found = subject.get_attributes_for_oid(kind)
            return str(found[0].value) if len(found) == 1 else ""

        try:
            return cls(
                cluster_id=int(text(NameOID.ORGANIZATION_NAME), 16),
                member_id=int(text(NameOID.COMMON_NAME), 16),
                role=text(NameOID.ORGANIZATIONAL_UNIT_NAME),
            )
        except ValueError:
            return None

    def name(self) -> x509.Name:
        """Return the X.509 subject of a certificate for this identity."""
        return x509.Name(
            [
                x509.NameAttribute(NameOID.ORGANIZATION_NAME, f"{self.cluster_id:x}"),
                x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, self.role),
                x509.NameAttribute(NameOID.COMMON_NAME, f"{self.member_id:x}"),
            ]
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class IssuedCertificate:
    """A certificate and its key, both PEM."""

    certificate: str
    key: Secret = field(repr=False)
    renewal_due_at: datetime

    def is_due_for_renewal(self, now: datetime) -> bool:
        """Return whether it is time to renew the certificate.

        That is also the case if the clock was ahead when the certificate was issued, because other
        members would refuse it for a long time.
        """
        issued_at = self.renewal_due_at - CERTIFICATE_LIFETIME + RENEWAL_LEAD_TIME
        return not issued_at - CLOCK_SKEW_MAX <= now < self.renewal_due_at


@dataclass(frozen=True, kw_only=True)
class ClusterCertificateAuthority:
    """One generation of the cluster's certificate authority.

    Its derived values are cached, because every connection needs them.
    """

    generation: int
    key: ec.EllipticCurvePrivateKey = field(repr=False)

    @staticmethod
    def derive_from_cluster_key(
        secret: ClusterSecret, generation: int = 1
    ) -> "ClusterCertificateAuthority":
        """Derive the certificate authority of the given generation from a cluster key."""
        return _cached_authority(secret.key, generation)

    @cached_property
    def fingerprint(self) -> str:
        """SHA-256 of the public key, in hexadecimal. The certificate itself differs by member."""
        return public_key_fingerprint(self.key.public_key())

    def certificate(self) -> str:
        """Return the authority's own certificate (PEM), which verifies members' certificates."""
        return self._self_signed_certificate.public_bytes(serialization.Encoding.PEM).decode()

    @cached_property
    def _self_signed_certificate(self) -> x509.Certificate:
        return _sign_ca_certificate(self, by=self)

    def with_successor(self, successor: "ClusterCertificateAuthority") -> "FormerAuthority":
        """Cross-sign `successor`, and return the record that is kept of this replaced authority."""
        der = serialization.Encoding.DER
        return FormerAuthority(
            certificate=self._self_signed_certificate.public_bytes(der),
            successor_certificate=_sign_ca_certificate(successor, by=self).public_bytes(der),
        )

    def issue(
        self,
        identity: MemberCertificateIdentity,
        now: datetime,
        *,
        hosts: Sequence[x509.GeneralName] = (),
    ) -> IssuedCertificate:
        """Issue a certificate with a new key, valid for both the client and the server side."""
        key = ec.generate_private_key(_ELLIPTIC_CURVE)
        builder = self._new_certificate_builder(
            identity.name(), key.public_key(), now=now, until=now + CERTIFICATE_LIFETIME
        )
        builder = builder.add_extension(
            _extended_key_usage(*_SERVER_AND_CLIENT_USAGES), critical=False
        )
        if hosts:
            builder = builder.add_extension(x509.SubjectAlternativeName(hosts), critical=False)
        made = builder.sign(self.key, hashes.SHA256())
        pem = key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )
        return IssuedCertificate(
            certificate=made.public_bytes(serialization.Encoding.PEM).decode(),
            key=Secret(pem.decode()),
            renewal_due_at=now + CERTIFICATE_LIFETIME - RENEWAL_LEAD_TIME,
        )

    def issue_client(
        self, name: str, key: ClientKey, *, now: datetime, until: datetime, serial_prefix: int = 0
    ) -> str:
        """Issue a certificate (PEM) for a client's key, which is not valid for a member or server.

        `serial_prefix` is the prefix of serial numbers that the name's latest revocation has set.
        """
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
        builder = self._new_certificate_builder(
            subject, key, now=now, until=min(until, _CA_VALID_UNTIL), prefix=serial_prefix
        )
        builder = builder.add_extension(
            _extended_key_usage(ExtendedKeyUsageOID.CLIENT_AUTH), critical=False
        )
        made = builder.sign(self.key, hashes.SHA256())
        return made.public_bytes(serialization.Encoding.PEM).decode()

    def _new_certificate_builder(
        self, subject: x509.Name, key: ClientKey, *, now: datetime, until: datetime, prefix: int = 0
    ) -> x509.CertificateBuilder:
        public, serial = self.key.public_key(), x509.random_serial_number()
        if prefix:
            serial = prefix << SERIAL_SUFFIX_BITS | serial % (1 << SERIAL_SUFFIX_BITS)
        return (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(self.name)
            .public_key(key)
            .serial_number(serial)
            .not_valid_before(now - CLOCK_SKEW_MAX)
            .not_valid_after(until)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_build_key_usage(signs=False), critical=True)
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_public_key(public), critical=False
            )
        )

    def has_issued(self, shown: x509.Certificate) -> bool:
        """Return whether this generation of the authority issued the certificate."""
        if shown.issuer != self.name:
            return False
        try:
            shown.verify_directly_issued_by(self._self_signed_certificate)
        except (ValueError, TypeError, InvalidSignature):
            return False
        return True

    def sign_certificate_ownership(
        self, member: MemberCertificateIdentity, fingerprint: bytes
    ) -> bytes:
        """Sign a statement that the operator-provided certificate with this fingerprint belongs to
        `member`.

        Such a certificate names only a host, so peers need the statement to know which member
        answers.
        """
        return self.key.sign(_statement_to_sign(member, fingerprint), _SIGNATURE_ALGORITHM)

    def verifies_ownership_proof(
        self, member: MemberCertificateIdentity, fingerprint: bytes, signature: bytes
    ) -> bool:
        """Return whether this authority made `signature`, which states that the certificate with
        this fingerprint belongs to `member`.
        """
        try:
            self.key.public_key().verify(
                signature, _statement_to_sign(member, fingerprint), _SIGNATURE_ALGORITHM
            )
        except InvalidSignature:
            return False
        return True

    @cached_property
    def name(self) -> x509.Name:
        """The authority certificate's subject."""
        # The name contains the key's fingerprint, so a chain is never tried with another
        # generation's key.
        return x509.Name(
            [x509.NameAttribute(NameOID.COMMON_NAME, _ca_common_name(self.fingerprint))]
        )


def _statement_to_sign(member: MemberCertificateIdentity, fingerprint: bytes) -> bytes:
    # No certificate begins with this text, so the signature cannot be misused to forge one.
    named = f"kingbus {member.role} {member.cluster_id:x} {member.member_id:x} "
    return named.encode() + fingerprint


def _sign_ca_certificate(
    authority: ClusterCertificateAuthority, *, by: ClusterCertificateAuthority
) -> x509.Certificate:
    own, theirs = authority.key.public_key(), by.key.public_key()
    return (
        x509.CertificateBuilder()
        .subject_name(authority.name)
        .issuer_name(by.name)
        .public_key(own)
        .serial_number(int(authority.fingerprint[:30], 16))
        .not_valid_before(_CA_VALID_FROM)
        .not_valid_after(_CA_VALID_UNTIL)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(_build_key_usage(signs=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(own), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(theirs), critical=False)
        .sign(by.key, hashes.SHA256())
    )


@lru_cache(maxsize=4 * (TRUSTED_FUTURE_GENERATIONS + 1))
def _cached_authority(key: bytes, generation: int) -> ClusterCertificateAuthority:
    return ClusterCertificateAuthority(generation=generation, key=_derive_ca_key(key, generation))


def _derive_ca_key(key: bytes, generation: int) -> ec.EllipticCurvePrivateKey:
    info = b"kingbus certificate authority %d" % generation
    derived = HKDF(
        algorithm=hashes.SHA256(), length=_DERIVED_KEY_BYTES, salt=None, info=info
    ).derive(key)
    number = int.from_bytes(derived) % (_CURVE_ORDER - 1) + 1
    return ec.derive_private_key(number, _ELLIPTIC_CURVE)


@lru_cache(maxsize=4 * CA_GENERATIONS_MAX)
def _generation_common_name(key: bytes, generation: int) -> str:
    return _ca_common_name(public_key_fingerprint(_derive_ca_key(key, generation).public_key()))


def _ca_common_name(fingerprint: str) -> str:
    return f"{AUTHORITY_NAME} {fingerprint[:16]}"


def _find_issuer_generation(
    shown: x509.Certificate, key: bytes, first: int, ahead: int
) -> int | None:
    """Return the CA generation that a certificate names as its issuer, or None if none matches."""
    names = shown.issuer.get_attributes_for_oid(NameOID.COMMON_NAME)
    name = str(names[0].value) if names else ""
    if not name.startswith(_ca_common_name("")):
        return None
    generations = range(first, first + ahead + 1)
    return next((each for each in generations if _generation_common_name(key, each) == name), None)


@dataclass(frozen=True, slots=True, kw_only=True)
class TrustedAuthorities:
    """The authorities that a member accepts: the present generation and later ones.

    `next_secret` is the cluster key to which the members are changing.
    """

    secret: ClusterSecret
    generation: int = 1
    next_secret: ClusterSecret | None = None

    @classmethod
    def from_key_announcement(cls, secret: ClusterSecret, announced: ClusterKey | None) -> Self:
        """Determine which of the cluster's certificate authorities this node trusts. The
        authorities are derived from the cluster key, and `announced` is the Raft log's record of
        the current key and CA generation.

        While the cluster key is being replaced, the former key's authority stays in use, because
        some members may lack the new key. If no record has been read yet, a former key that this
        node was given is assumed to be still valid.
        """
        if announced is not None:
            present = secret.with_current_key(announced.former_id or announced.key_id)
        else:
            present = secret.decrypt_only_keys[0] if secret.decrypt_only_keys else None
        # Use the CA generation from the Raft log only with the cluster key that it was recorded
        # for. The authority of any other key starts again at generation 1.
        generation = max(announced.generation, 1) if announced and present else 1
        if present is None or present == secret:
            return cls(secret=secret, generation=generation)
        return cls(secret=present, generation=generation, next_secret=secret)

    @property
    def authority(self) -> ClusterCertificateAuthority:
        """The authority that issues this member's certificate."""
        return ClusterCertificateAuthority.derive_from_cluster_key(self.secret, self.generation)

    def accepted_authorities_pem(self) -> str:
        """Return the certificates (PEM) of all accepted authorities."""
        coming = (
            trusted_authorities_pem(self.next_secret, 1) if self.next_secret is not None else ""
        )
        return trusted_authorities_pem(self.secret, self.generation) + coming

    def updated_from_certificate(self, certificate: bytes) -> "TrustedAuthorities":
        """Return the trusted authorities, updated for a certificate (DER) that another member has
        presented.

        If a later generation of the cluster's CA issued the certificate, the cluster changed to
        that generation while this member was away, and no longer accepts earlier generations.
        """
        return self._find_issuing_trust(certificate, CA_GENERATIONS_MAX) or self

    def is_older_than(self, other: "TrustedAuthorities") -> bool:
        """Return whether `other` trusts a newer generation of the cluster's CA, or the CA of the
        next cluster key.
        """
        if other.secret == self.secret:
            return other.generation > self.generation
        return other.secret == self.next_secret

    def has_issued(self, certificate: bytes) -> bool:
        """Return whether an accepted authority issued the certificate (DER)."""
        return self._find_issuing_trust(certificate, TRUSTED_FUTURE_GENERATIONS) is not None

    def verifies_ownership_proof(
        self, member: MemberCertificateIdentity, fingerprint: bytes, signature: bytes
    ) -> bool:
        """Return whether an accepted authority signed that a certificate is this member's."""
        accepted = [*_accepted_generations(self.secret, self.generation)]
        if self.next_secret is not None:
            accepted += _accepted_generations(self.next_secret, 1)
        return any(
            each.verifies_ownership_proof(member, fingerprint, signature) for each in accepted
        )

    def _find_issuing_trust(self, certificate: bytes, ahead: int) -> "TrustedAuthorities | None":
        shown = parse_certificate(certificate)
        if shown is None:
            return None
        for secret, first in ((self.secret, self.generation), (self.next_secret, 1)):
            generation = (
                _find_issuer_generation(shown, secret.key, first, ahead) if secret else None
            )
            if (
                secret
                and generation
                and ClusterCertificateAuthority.derive_from_cluster_key(
                    secret, generation
                ).has_issued(shown)
            ):
                following = self.next_secret if secret == self.secret else None
                return TrustedAuthorities(
                    secret=secret, generation=generation, next_secret=following
                )
        return None


@dataclass(frozen=True, slots=True, kw_only=True)
class FormerAuthority:
    """A former authority's certificate, and the certificate that it signed for its successor
    (DER).
    """

    certificate: bytes
    successor_certificate: bytes
    refuses_client_certificates: bool = False
    """Whether this authority's client certificates are refused, even if it is the latest former
    CA.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class AuthorityLineage:
    """The current certificate authority, and `former` ones that clients may trust, latest first."""

    trust: TrustedAuthorities
    former: tuple[FormerAuthority, ...] = ()

    def chain(self) -> str:
        """Return the certificate chain (PEM) that links the current CA to each former CA."""
        return "".join(ssl.DER_cert_to_PEM_cert(each.successor_certificate) for each in self.former)

    def client_authorities_pem(self) -> str:
        """Return the authorities (PEM) whose client certificates are accepted.

        They include the latest former authority, so that one change of key locks nobody out.
        """
        before = (
            each.certificate for each in self.former[:1] if not each.refuses_client_certificates
        )
        return self.trust.accepted_authorities_pem() + "".join(
            map(ssl.DER_cert_to_PEM_cert, before)
        )


def is_pinned_ca_or_successor(
    authority: x509.Certificate, former: Sequence[FormerAuthority], fingerprint: str
) -> bool:
    """Return whether `authority` has this fingerprint, or is a proven successor of a CA that has.

    The arguments are untrusted: both the certificates and their order are checked.
    """
    for each in former:
        if public_key_fingerprint(authority.public_key()) == fingerprint:
            return True
        try:
            signer = x509.load_der_x509_certificate(each.certificate)
            successor = x509.load_der_x509_certificate(each.successor_certificate)
            successor.verify_directly_issued_by(signer)
            # Check that the successor is a CA certificate. The same key also signs members'
            # certificates, so the signature alone proves nothing.
            limits = successor.extensions.get_extension_for_class(x509.BasicConstraints).value
        except (*X509_PARSE_ERRORS, TypeError, InvalidSignature, x509.ExtensionNotFound):
            return False
        if not limits.ca or successor.public_key() != authority.public_key():
            return False
        authority = signer
    return public_key_fingerprint(authority.public_key()) == fingerprint


def parse_certificate(certificate: bytes) -> x509.Certificate | None:
    """Parse a peer's certificate (DER), or return None if only OpenSSL can read it."""
    try:
        return x509.load_der_x509_certificate(certificate)
    except X509_PARSE_ERRORS:
        return None


def trusted_authorities_pem(secret: ClusterSecret, generation: int) -> str:
    """Return the CA certificates (PEM) of `generation` and of the next TRUSTED_FUTURE_GENERATIONS
    generations.
    """
    return "".join(each.certificate() for each in _accepted_generations(secret, generation))


def all_generations_pem(secret: ClusterSecret) -> str:
    """Return the CA certificates (PEM) of all generations, for a caller who only knows the key."""
    generations = range(1, CA_GENERATIONS_MAX + 1)
    return "".join(
        ClusterCertificateAuthority.derive_from_cluster_key(secret, each).certificate()
        for each in generations
    )


def _accepted_generations(
    secret: ClusterSecret, generation: int
) -> Iterator[ClusterCertificateAuthority]:
    for each in range(generation, generation + TRUSTED_FUTURE_GENERATIONS + 1):
        yield ClusterCertificateAuthority.derive_from_cluster_key(secret, each)


def public_key_fingerprint(key: object) -> str:
    """Return the SHA-256 of a public key (DER) in hexadecimal, or "" if it is not an EC key."""
    if not isinstance(key, ec.EllipticCurvePublicKey):
        return ""
    der = key.public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    return hashlib.sha256(der).hexdigest()


def _extended_key_usage(*purposes: x509.ObjectIdentifier) -> x509.ExtendedKeyUsage:
    return x509.ExtendedKeyUsage(purposes)


def _build_key_usage(*, signs: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs,
        key_cert_sign=signs,
        crl_sign=signs,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
