"""The cluster's built-in certificate authority (CA), and the TLS certificates with which cluster members authenticate
each other.

The CA's private key is derived from the shared cluster key with HKDF (RFC 5869), so every member has the key and
nothing needs to be stored or sent. Derived keys reveal nothing about each other or about the cluster key.

Each member issues its own certificate, with the member id as CN, the cluster id as O, and the role as OU. Host names
are not checked, because members move.

Each rotation of the CA starts a new generation with another key. A member trusts the current generation and the next
few, so that members can switch at different times.

The cluster key alone does not say how often `ca rotate` has run. So a node writes the generation to a file in its data
directory, for commands that cannot read a running node's Raft log. The node never reads it.
If the file is missing, commands assume generation 1.
"""

import hashlib
import ssl
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from functools import cached_property, lru_cache
from pathlib import Path
from typing import Final, Self

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from kingbus.base.files import replace_file_atomically
from kingbus.base.pb.command_pb2 import ClusterKey
from kingbus.base.security.certificate_files import X509_PARSE_ERRORS
from kingbus.base.security.secrets import ClusterKeyring, Secret

MEMBER_ORGANIZATIONAL_UNIT: Final = "member"
"""The organizational unit (OU) in the TLS certificate with which a cluster member authenticates to other members."""
ADMIN_API_ROLE: Final = "api"
"""The organizational unit (OU) in the TLS server certificate of a node's admin API. A certificate with this OU grants
no access to any node.
"""
CA_COMMON_NAME_PREFIX: Final = "kingbus cluster CA"
"""The prefix of the common name (CN) in the certificates of the cluster's built-in CA. The CA key's fingerprint follows
the prefix.
"""
CERTIFICATE_LIFETIME: Final = timedelta(days=90)
CERTIFICATE_RENEWAL_LEAD_TIME: Final = timedelta(days=30)
CLOCK_SKEW_MAX: Final = timedelta(days=1)
"""The start of a new certificate's validity is backdated by this much, so that cluster members with slow clocks accept
the certificate.
"""
TRUSTED_FUTURE_CA_GENERATIONS: Final = 4
"""How many future generations of the cluster's certificate authority a node already trusts. This lets a node rejoin if
the authority was rotated while the node was down.
"""
CA_GENERATIONS_MAX: Final = 200
"""The maximum number of generations of the cluster's certificate authority that a node tries when it looks for a
certificate's issuer. Deriving all their keys takes 15 ms, and the result is cached.
"""
CERTIFICATE_SERIAL_RANDOM_BITS: Final = 80
"""The number of random bits in a client certificate's serial number, after the 64-bit prefix that is used for
revocation. RFC 5280 allows 159 bits in total.
"""

ClientPublicKey = ec.EllipticCurvePublicKey | ed25519.Ed25519PublicKey | rsa.RSAPublicKey

_SERVER_AND_CLIENT_USAGES: Final = ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH
_ELLIPTIC_CURVE: Final = ec.SECP256R1()
_SIGNATURE_ALGORITHM: Final = ec.ECDSA(hashes.SHA256())
_CURVE_ORDER: Final = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551
# The number of random bytes from which a CA private key is derived. This is 128 bits more than the elliptic curve's
# order has, to avoid modulo bias.
_DERIVED_KEY_BYTES: Final = 48
_CA_VALID_FROM: Final = datetime(2024, 1, 1, tzinfo=UTC)
_CA_VALID_UNTIL: Final = datetime(2124, 1, 1, tzinfo=UTC)


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberCertificateIdentity:
    """The cluster id, member id and role that are stored in the subject (O, CN and OU) of a cluster member's TLS
    certificate.
    """

    cluster_id: int
    member_id: int
    role: str

    @classmethod
    def from_certificate(cls, certificate: bytes) -> Self | None:
        """Read the cluster id, member id and role from the subject of a verified DER certificate.
        Return None if the subject does not identify a cluster member.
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
        """Build the X.509 subject for a cluster member's certificate: the cluster id as O, the role as OU, and the
        member id as CN.
        """
        return x509.Name(
            [
                x509.NameAttribute(NameOID.ORGANIZATION_NAME, f"{self.cluster_id:x}"),
                x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, self.role),
                x509.NameAttribute(NameOID.COMMON_NAME, f"{self.member_id:x}"),
            ]
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class IssuedCertificate:
    """A TLS certificate that the cluster's CA has issued, with its private key (both PEM) and the time at which to
    renew it.
    """

    certificate: str
    key: Secret = field(repr=False)
    renewal_due_at: datetime

    def is_due_for_renewal(self, now: datetime) -> bool:
        """Return whether this TLS certificate should be renewed at time `now`.

        Renewal is also due if the certificate was issued while the clock was ahead, because other nodes would reject it
        as not yet valid.
        """
        issued_at = self.renewal_due_at - CERTIFICATE_LIFETIME + CERTIFICATE_RENEWAL_LEAD_TIME
        return not issued_at - CLOCK_SKEW_MAX <= now < self.renewal_due_at


@dataclass(frozen=True, kw_only=True)
class ClusterCertificateAuthority:
    """The cluster's built-in certificate authority with one signing key. `generation` increases each time that key is
    rotated.

    The fingerprint, subject and certificate are cached, because every TLS connection needs them.
    """

    generation: int
    key: ec.EllipticCurvePrivateKey = field(repr=False)

    @staticmethod
    def derive_from_cluster_key(secret: ClusterKeyring, generation: int = 1) -> ClusterCertificateAuthority:
        """Derive the CA's signing key from the shared cluster key `secret`, and return the CA.
        `generation` starts at 1 and increases with each CA rotation.
        """
        return _derive_cached_ca(secret.key, generation)

    @cached_property
    def fingerprint(self) -> str:
        """The SHA-256 of the CA's public key, in hexadecimal. The key is hashed instead of the CA certificate, because
        each member signs its own copy of that certificate.
        """
        return public_key_fingerprint(self.key.public_key())

    def certificate(self) -> str:
        """Return the CA's self-signed certificate (PEM), against which the certificates of cluster members are
        verified.
        """
        return self._self_signed_certificate.public_bytes(serialization.Encoding.PEM).decode()

    @cached_property
    def _self_signed_certificate(self) -> x509.Certificate:
        return _sign_ca_certificate(self, by=self)

    def cross_sign_successor_ca(self, successor: ClusterCertificateAuthority) -> ReplacedCaCertificates:
        """When this CA is replaced by `successor`, sign the successor's certificate with this CA's key. Return both
        certificates, so that clients that trust only this CA can verify the new one.
        """
        der = serialization.Encoding.DER
        return ReplacedCaCertificates(
            certificate=self._self_signed_certificate.public_bytes(der),
            successor_certificate=_sign_ca_certificate(successor, by=self).public_bytes(der),
        )

    def issue_member_certificate(
        self, identity: MemberCertificateIdentity, now: datetime, *, hosts: Sequence[x509.GeneralName] = ()
    ) -> IssuedCertificate:
        """Generate a key pair, and issue a certificate for the cluster member `identity` that is valid for both TLS
        client and TLS server authentication.
        """
        key = ec.generate_private_key(_ELLIPTIC_CURVE)
        builder = self._new_certificate_builder(
            identity.name(), key.public_key(), now=now, until=now + CERTIFICATE_LIFETIME
        )
        builder = builder.add_extension(x509.ExtendedKeyUsage(_SERVER_AND_CLIENT_USAGES), critical=False)
        if hosts:
            builder = builder.add_extension(x509.SubjectAlternativeName(hosts), critical=False)
        made = builder.sign(self.key, hashes.SHA256())
        pem = key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        return IssuedCertificate(
            certificate=made.public_bytes(serialization.Encoding.PEM).decode(),
            key=Secret(pem.decode()),
            renewal_due_at=now + CERTIFICATE_LIFETIME - CERTIFICATE_RENEWAL_LEAD_TIME,
        )

    def issue_client_certificate(
        self, name: str, key: ClientPublicKey, *, now: datetime, until: datetime, serial_prefix: int = 0
    ) -> str:
        """Issue a TLS client certificate (PEM) with the common name `name` for the public key `key`. The certificate
        cannot be used by a cluster member or a server.

        If earlier certificates for `name` were revoked, pass the `serial_prefix` that the revocation chose: only serial
        numbers with that prefix are accepted.
        """
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
        builder = self._new_certificate_builder(
            subject, key, now=now, until=min(until, _CA_VALID_UNTIL), prefix=serial_prefix
        )
        builder = builder.add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH]), critical=False)
        made = builder.sign(self.key, hashes.SHA256())
        return made.public_bytes(serialization.Encoding.PEM).decode()

    def _new_certificate_builder(
        self, subject: x509.Name, key: ClientPublicKey, *, now: datetime, until: datetime, prefix: int = 0
    ) -> x509.CertificateBuilder:
        public, serial = self.key.public_key(), x509.random_serial_number()
        if prefix:
            serial = prefix << CERTIFICATE_SERIAL_RANDOM_BITS | serial % (1 << CERTIFICATE_SERIAL_RANDOM_BITS)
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
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(public), critical=False)
        )

    def has_issued_certificate(self, shown: x509.Certificate) -> bool:
        """Return whether the certificate `shown` names this CA as its issuer and has a valid signature from this CA's
        key.
        """
        if shown.issuer != self.name:
            return False
        try:
            shown.verify_directly_issued_by(self._self_signed_certificate)
        except ValueError, TypeError, InvalidSignature:
            return False
        return True

    def sign_certificate_ownership(self, member: MemberCertificateIdentity, fingerprint: bytes) -> bytes:
        """Sign, with the cluster CA's key, a statement that the operator-provided TLS certificate with this fingerprint
        belongs to the cluster member `member`.

        Such a certificate names only a host, so other nodes need the signature to know which member they are connected
        to.
        """
        return self.key.sign(_build_ownership_statement(member, fingerprint), _SIGNATURE_ALGORITHM)

    def is_ownership_signature_valid(
        self, member: MemberCertificateIdentity, fingerprint: bytes, signature: bytes
    ) -> bool:
        """Return whether `signature` is this CA's valid confirmation that the TLS certificate with this fingerprint
        belongs to the cluster member `member`.
        """
        try:
            self.key.public_key().verify(
                signature, _build_ownership_statement(member, fingerprint), _SIGNATURE_ALGORITHM
            )
        except InvalidSignature:
            return False
        return True

    @cached_property
    def name(self) -> x509.Name:
        """The X.509 subject of the CA's own certificate, which is also the issuer of every certificate that this CA
        signs.
        """
        # Put the key's fingerprint in the CA's name, so that after a CA rotation OpenSSL never tries to verify a
        # certificate with the wrong CA key.
        return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, _ca_common_name(self.fingerprint))])


def _build_ownership_statement(member: MemberCertificateIdentity, fingerprint: bytes) -> bytes:
    # Begin the signed data with a text with which no X.509 certificate begins, so that the CA's signature cannot be
    # misused to forge a certificate.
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


@lru_cache(maxsize=4 * (TRUSTED_FUTURE_CA_GENERATIONS + 1))
def _derive_cached_ca(key: bytes, generation: int) -> ClusterCertificateAuthority:
    return ClusterCertificateAuthority(generation=generation, key=_derive_ca_key(key, generation))


def _derive_ca_key(key: bytes, generation: int) -> ec.EllipticCurvePrivateKey:
    info = b"kingbus certificate authority %d" % generation
    derived = HKDF(algorithm=hashes.SHA256(), length=_DERIVED_KEY_BYTES, salt=None, info=info).derive(key)
    number = int.from_bytes(derived) % (_CURVE_ORDER - 1) + 1
    return ec.derive_private_key(number, _ELLIPTIC_CURVE)


@lru_cache(maxsize=4 * CA_GENERATIONS_MAX)
def _ca_common_name_for_generation(key: bytes, generation: int) -> str:
    return _ca_common_name(public_key_fingerprint(_derive_ca_key(key, generation).public_key()))


def _ca_common_name(fingerprint: str) -> str:
    return f"{CA_COMMON_NAME_PREFIX} {fingerprint[:16]}"


def _find_issuer_generation(shown: x509.Certificate, key: bytes, first: int, ahead: int) -> int | None:
    """Return which generation (rotation number) of the cluster's CA the certificate names as its issuer, trying `first`
    to `first + ahead`. Return None if none matches. The signature is not checked.
    """
    names = shown.issuer.get_attributes_for_oid(NameOID.COMMON_NAME)
    name = str(names[0].value) if names else ""
    if not name.startswith(_ca_common_name("")):
        return None
    generations = range(first, first + ahead + 1)
    return next((each for each in generations if _ca_common_name_for_generation(key, each) == name), None)


@dataclass(frozen=True, slots=True, kw_only=True)
class TrustedAuthorities:
    """The certificate authorities that a cluster member trusts: the CA derived from the cluster key `secret` at
    rotation number `generation`, and the next few rotations.

    While the cluster key is being replaced, `next_cluster_key` is the new key, whose CA is trusted too.
    """

    secret: ClusterKeyring
    generation: int = 1
    next_cluster_key: ClusterKeyring | None = None

    @classmethod
    def from_key_announcement(cls, secret: ClusterKeyring, announced: ClusterKey | None) -> Self:
        """Determine which of the cluster's certificate authorities this node trusts. The authorities are derived from
        the cluster key, and `announced` is the Raft log's record of the current key and CA generation.

        While the cluster key is being replaced, the former key's authority stays in use, because some members may lack
        the new key. If no record has been read yet, a former key that this node was given is assumed to be still valid.
        """
        if announced is not None:
            present = secret.with_current_key(announced.former_id or announced.key_id)
        else:
            present = secret.decrypt_only_keys[0] if secret.decrypt_only_keys else None
        # Use the CA generation from the Raft log only with the cluster key that it was recorded for. The authority of
        # any other key starts again at generation 1.
        generation = max(announced.generation, 1) if announced and present else 1
        if present is None or present == secret:
            return cls(secret=secret, generation=generation)
        return cls(secret=present, generation=generation, next_cluster_key=secret)

    @property
    def authority(self) -> ClusterCertificateAuthority:
        """The cluster's current certificate authority, which issues this node's own TLS certificate."""
        return ClusterCertificateAuthority.derive_from_cluster_key(self.secret, self.generation)

    def accepted_authorities_pem(self) -> str:
        """Return the concatenated PEM certificates of all CAs that this node trusts: the cluster's current CA, its next
        few rotations, and the CAs of the next cluster key, if any.
        """
        coming = trusted_authorities_pem(self.next_cluster_key, 1) if self.next_cluster_key is not None else ""
        return trusted_authorities_pem(self.secret, self.generation) + coming

    def with_newer_ca_from_certificate(self, certificate: bytes) -> TrustedAuthorities:
        """Return the set of CAs to trust after another cluster member has presented `certificate` (DER).

        If a newer rotation of the cluster's CA issued the certificate, the CA was rotated while this node was away, so
        trust moves to that rotation. Otherwise return `self`.
        """
        return self._find_authorities_for_issuer(certificate, CA_GENERATIONS_MAX) or self

    def is_older_than(self, other: TrustedAuthorities) -> bool:
        """Return whether `other` is based on a later rotation of the cluster's certificate authority than `self`, or on
        the cluster key that is replacing the current key.
        """
        if other.secret == self.secret:
            return other.generation > self.generation
        return other.secret == self.next_cluster_key

    def has_issued_certificate(self, certificate: bytes) -> bool:
        """Return whether the certificate (DER) was signed by one of the cluster CAs that this node trusts."""
        return self._find_authorities_for_issuer(certificate, TRUSTED_FUTURE_CA_GENERATIONS) is not None

    def is_ownership_signature_valid(
        self, member: MemberCertificateIdentity, fingerprint: bytes, signature: bytes
    ) -> bool:
        """Return whether `signature` is a trusted cluster CA's confirmation that the operator-provided TLS certificate
        with this fingerprint belongs to `member`.
        """
        accepted = [*_iter_trusted_ca_generations(self.secret, self.generation)]
        if self.next_cluster_key is not None:
            accepted += _iter_trusted_ca_generations(self.next_cluster_key, 1)
        return any(each.is_ownership_signature_valid(member, fingerprint, signature) for each in accepted)

    def _find_authorities_for_issuer(self, certificate: bytes, ahead: int) -> TrustedAuthorities | None:
        shown = parse_certificate(certificate)
        if shown is None:
            return None
        for secret, first in ((self.secret, self.generation), (self.next_cluster_key, 1)):
            generation = _find_issuer_generation(shown, secret.key, first, ahead) if secret else None
            if (
                secret
                and generation
                and ClusterCertificateAuthority.derive_from_cluster_key(secret, generation).has_issued_certificate(
                    shown
                )
            ):
                following = self.next_cluster_key if secret == self.secret else None
                return TrustedAuthorities(secret=secret, generation=generation, next_cluster_key=following)
        return None


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplacedCaCertificates:
    """The certificate of a cluster CA that has been replaced, and the certificate that this old CA signed for the new
    CA (both DER). With these, clients that trust the old CA can verify the new one.
    """

    certificate: bytes
    successor_certificate: bytes
    refuses_client_certificates: bool = False
    """Whether client certificates issued by this replaced CA are refused at once. Otherwise they are accepted until the
    CA is replaced again.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class AuthorityLineage:
    """The cluster's current certificate authority (`trusted_authorities`), and the replaced CAs that clients may still
    trust (`former`, newest first).
    """

    trusted_authorities: TrustedAuthorities
    former: tuple[ReplacedCaCertificates, ...] = ()

    def chain(self) -> str:
        """Return the cross-signed CA certificates (PEM) with which a client that trusts only a replaced cluster CA can
        verify certificates from the current CA.
        """
        return "".join(ssl.DER_cert_to_PEM_cert(each.successor_certificate) for each in self.former)

    def client_authorities_pem(self) -> str:
        """Return the PEM certificates of the CAs whose client certificates are accepted.

        The most recently replaced CA is normally included, so that a single change of the CA key locks no client out.
        """
        before = (each.certificate for each in self.former[:1] if not each.refuses_client_certificates)
        return self.trusted_authorities.accepted_authorities_pem() + "".join(map(ssl.DER_cert_to_PEM_cert, before))


def is_pinned_ca_or_successor(
    authority: x509.Certificate, former: Sequence[ReplacedCaCertificates], fingerprint: str
) -> bool:
    """Return whether the CA certificate `authority` has the pinned public key `fingerprint`, or is linked to the pinned
    CA by the cross-signed certificates in `former`.

    The certificates are untrusted input, so their signatures and order are checked.
    """
    for each in former:
        if public_key_fingerprint(authority.public_key()) == fingerprint:
            return True
        try:
            signer = x509.load_der_x509_certificate(each.certificate)
            successor = x509.load_der_x509_certificate(each.successor_certificate)
            successor.verify_directly_issued_by(signer)
            # Read BasicConstraints to check that the cross-signed certificate is a CA certificate. The old CA key also
            # signed ordinary member certificates, so a valid signature is not enough.
            limits = successor.extensions.get_extension_for_class(x509.BasicConstraints).value
        except (*X509_PARSE_ERRORS, TypeError, InvalidSignature, x509.ExtensionNotFound):
            return False
        if not limits.ca or successor.public_key() != authority.public_key():
            return False
        authority = signer
    return public_key_fingerprint(authority.public_key()) == fingerprint


def parse_certificate(certificate: bytes) -> x509.Certificate | None:
    """Parse a TLS peer's DER certificate. Return None if the `cryptography` library rejects the certificate, which can
    happen even after OpenSSL has accepted it.
    """
    try:
        return x509.load_der_x509_certificate(certificate)
    except X509_PARSE_ERRORS:
        return None


def trusted_authorities_pem(secret: ClusterKeyring, generation: int) -> str:
    """Return the CA certificates (PEM) of `generation` and of the next TRUSTED_FUTURE_GENERATIONS generations."""
    return "".join(each.certificate() for each in _iter_trusted_ca_generations(secret, generation))


def drop_former_authorities(pem: str, present: str) -> str:
    """Keep a CA file's authorities of the first cluster key, and foreign ones.

    Return "" unless the authority with the fingerprint `present` belongs to that key.
    """
    found = x509.load_pem_x509_certificates(pem.encode())
    own = [each for each in found if each.subject.rfc4514_string().startswith(f"CN={CA_COMMON_NAME_PREFIX} ")]
    newest = own[: TRUSTED_FUTURE_CA_GENERATIONS + 1]
    if all(public_key_fingerprint(each.public_key()) != present for each in newest):
        return ""
    kept = (each for each in found if each in newest or each not in own)
    return "".join(each.public_bytes(serialization.Encoding.PEM).decode() for each in kept)


def all_ca_generations_pem(secret: ClusterKeyring) -> str:
    """Return the PEM certificates of every CA rotation that can be derived from the cluster key, for a caller that has
    the key but does not know how often the CA was rotated.
    """
    generations = range(1, CA_GENERATIONS_MAX + 1)
    return "".join(
        ClusterCertificateAuthority.derive_from_cluster_key(secret, each).certificate() for each in generations
    )


def _iter_trusted_ca_generations(secret: ClusterKeyring, generation: int) -> Iterator[ClusterCertificateAuthority]:
    for each in range(generation, generation + TRUSTED_FUTURE_CA_GENERATIONS + 1):
        yield ClusterCertificateAuthority.derive_from_cluster_key(secret, each)


def public_key_fingerprint(key: object) -> str:
    """Return the SHA-256 of a public key (DER) in hexadecimal, or "" if it is not an EC key."""
    if not isinstance(key, ec.EllipticCurvePublicKey):
        return ""
    der = key.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
    return hashlib.sha256(der).hexdigest()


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


def write_ca_generation_file(path: Path, trust: TrustedAuthorities) -> None:
    """Write the cluster key's id and the CA's rotation number to `path`, so that local commands can derive the current
    CA. Does blocking I/O, and raises OSError.
    """
    text = f"{trust.secret.key_id} {trust.generation}\n"
    replace_file_atomically(path, text.encode(), mode=0o640)


def read_ca_generation_file(path: Path, secret: ClusterKeyring) -> TrustedAuthorities:
    """Return the cluster CAs to trust, using the key id and CA rotation number that the node last wrote to `path`. If
    the file is unusable, assume that the CA was never rotated. Does blocking I/O.
    """
    with suppress(OSError, ValueError):
        key_id, generation = path.read_text().split()
        if (present := secret.with_current_key(key_id)) is not None:
            coming = secret if present != secret else None
            return TrustedAuthorities(secret=present, generation=int(generation), next_cluster_key=coming)
    return TrustedAuthorities(secret=secret)
