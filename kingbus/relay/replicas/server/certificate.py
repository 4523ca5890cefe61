"""Generates the cluster's self-signed TLS certificate, so that the relay offers TLS to MySQL clients without any
configuration.

The module also holds the RSA key that protects passwords sent without TLS, and encrypts both private keys for storage
in the Raft log. Like `mysqld` at its first start, it uses 2048-bit RSA, ten years' validity, and a common name without
a host. To verify the certificate, a client configures it as its CA.

All nodes present the same certificate, because a replica may pin it and then connect to another node.
"""

import ssl
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from functools import lru_cache
from typing import Final, Self

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.x509.oid import NameOID

from kingbus.base.pb.command_pb2 import ServerCertificate
from kingbus.base.security.certificate_files import load_pem_into_tls_context
from kingbus.base.security.secrets import ClusterKeyring, Secret, SecretError
from kingbus.mysql.protocol import auth

CERTIFICATE_COMMON_NAME: Final = "kingbus_Auto_Generated_Server_Certificate"
RSA_KEY_BITS: Final = 2048
CERTIFICATE_LIFETIME: Final = timedelta(days=3650)
RENEWAL_LEAD_TIME: Final = timedelta(days=30)
CLOCK_SKEW_MAX: Final = timedelta(days=1)
"""Certificates are backdated by this much, for clients with slow clocks."""

TLS_KEY_SEAL_PURPOSE: Final = "server-certificate-key"
LOGIN_KEY_SEAL_PURPOSE: Final = "server-login-key"


@dataclass(frozen=True, slots=True, kw_only=True)
class GeneratedCertificate:
    """The cluster's self-signed TLS certificate for MySQL clients, with its private `key` and the RSA `login_rsa_key`
    for passwords sent without TLS. `number` starts at 1 and rises with each renewal.
    """

    number: int
    certificate_pem: str
    key: Secret = field(repr=False)
    login_rsa_key: Secret = field(repr=False)

    @classmethod
    def generate_first(cls, now: datetime) -> Self:
        """Generate the cluster's first self-signed TLS certificate for MySQL clients, with its private key and the RSA
        key for logins. This takes about 0.2 s of CPU time.
        """
        return cls._create_self_signed(now, number=1, login_key=_private_key_to_pem(_generate_rsa_key()))

    def generate_renewed_certificate(self, now: datetime) -> Self:
        """Generate a new TLS certificate and private key to replace this certificate. The RSA key for logins without
        TLS is kept, because clients may have its public key in a file.
        """
        return self._create_self_signed(now, number=self.number + 1, login_key=self.login_rsa_key)

    @classmethod
    def _create_self_signed(cls, now: datetime, *, number: int, login_key: Secret) -> Self:
        key = _generate_rsa_key()
        name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, CERTIFICATE_COMMON_NAME)])
        begin = now - CLOCK_SKEW_MAX
        signed = (
            x509.CertificateBuilder()
            .subject_name(name)
            .issuer_name(name)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(begin)
            .not_valid_after(begin + CERTIFICATE_LIFETIME)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .sign(key, hashes.SHA256())
        )
        text = signed.public_bytes(serialization.Encoding.PEM).decode()
        return cls(number=number, certificate_pem=text, key=_private_key_to_pem(key), login_rsa_key=login_key)

    def is_due_for_renewal(self, now: datetime) -> bool:
        """Return whether the certificate expires soon enough to be renewed."""
        return now > self.parsed_certificate.not_valid_after_utc - RENEWAL_LEAD_TIME

    @property
    def parsed_certificate(self) -> x509.Certificate:
        """This TLS certificate, parsed from its PEM text."""
        return _parse_certificate(self.certificate_pem)

    @property
    def fingerprint(self) -> bytes:
        """The SHA-256 fingerprint of this TLS certificate."""
        return self.parsed_certificate.fingerprint(hashes.SHA256())

    def to_encrypted_record(self, secret: ClusterKeyring) -> ServerCertificate:
        """Convert this TLS certificate to the record that is stored in the Raft log, with both private keys encrypted
        by the cluster's `secret`.
        """
        return ServerCertificate(
            number=self.number,
            certificate=self.certificate_pem,
            key=secret.encrypt_text(self.key.reveal(), TLS_KEY_SEAL_PURPOSE),
            login_key=secret.encrypt_text(self.login_rsa_key.reveal(), LOGIN_KEY_SEAL_PURPOSE),
        )

    @classmethod
    def from_encrypted_record(cls, stored: ServerCertificate, secret: ClusterKeyring) -> Self:
        """Restore a TLS certificate from its record in the Raft log, decrypting its private keys with the cluster's
        `secret`. Raises WrongKeyError if that secret does not fit.
        """
        return cls(
            number=stored.number,
            certificate_pem=stored.certificate,
            key=Secret(secret.open(stored.key, TLS_KEY_SEAL_PURPOSE)),
            login_rsa_key=Secret(secret.open(stored.login_key, LOGIN_KEY_SEAL_PURPOSE)),
        )

    def context(self, *, old_clients: bool) -> ssl.SSLContext:
        """Create a server's TLS context with this certificate. Raises SecretError.

        `old_clients` adds TLS 1.0 and 1.1 for MySQL 5.6, whose clients try TLS whenever it is offered, and fail if the
        versions do not match.
        """
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        if old_clients:
            context.minimum_version = ssl.TLSVersion.MINIMUM_SUPPORTED
            context.set_ciphers("DEFAULT:@SECLEVEL=0")
        else:
            context.minimum_version = ssl.TLSVersion.TLSv1_2
        try:
            load_pem_into_tls_context(context, self.certificate_pem.encode(), self.key.reveal().encode())
        except OSError as error:
            raise SecretError(f"the cluster's certificate cannot be used: {error}") from error
        return context


class LoginRsaKey:
    """The RSA key with which MySQL clients encrypt their password when they log in without TLS.
    Implements `auth.RsaKey`.

    After the key is replaced, clients that have the previous public key can still log in.
    """

    def __init__(self) -> None:
        self._keys: tuple[auth.RsaPrivateKey, ...] = ()

    def replace(self, pem: Secret) -> None:
        """Switch to the RSA private key `pem` for decrypting client passwords, and keep the previous key as
        a fallback.
        """
        key = serialization.load_pem_private_key(
            pem.reveal().encode(),
            password=None,
            # Skip the validation, which takes 0.1 s, because the cluster generated this key itself.
            unsafe_skip_rsa_key_validation=True,
        )
        assert isinstance(key, rsa.RSAPrivateKey), "it was made here"
        self._keys = (auth.RsaPrivateKey(key), *self._keys[:1])

    @property
    def public_pem(self) -> bytes:
        """The current RSA public key in PEM format, which a client uses to encrypt its password for a login without
        TLS.
        """
        return self._keys[0].public_pem

    def decrypt(self, ciphertext: bytes) -> bytes | None:
        """Decrypt a client's RSA-encrypted password with the current or the previous private key.
        Return None if neither key fits.
        """
        found = (key.decrypt(ciphertext) for key in self._keys)
        return next((plain for plain in found if plain is not None), None)


@lru_cache(maxsize=2)
def _parse_certificate(certificate: str) -> x509.Certificate:
    return x509.load_pem_x509_certificate(certificate.encode())


def _generate_rsa_key() -> rsa.RSAPrivateKey:
    return rsa.generate_private_key(public_exponent=65537, key_size=RSA_KEY_BITS)


def _private_key_to_pem(key: rsa.RSAPrivateKey) -> Secret:
    text = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return Secret(text.decode())
