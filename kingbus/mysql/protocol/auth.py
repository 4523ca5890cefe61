"""Authentication with `mysql_native_password` and `caching_sha2_password`, and stored passwords.

Computes the server's side of the exchange. Salts and keys are passed in. The RSA padding is OAEP with SHA-1, as the
protocol requires.

`Verifier` is the stored form of a password. It contains a salted, memory-hard scrypt digest, for full logins with
`caching_sha2_password`, and SHA1(SHA1(password)). MySQL 5.6 and MariaDB replicas only know `mysql_native_password`,
which needs exactly that value. It is unsalted and quick to attack, but MySQL stores the same, and
`make_verifier(native=False)` leaves it out. Fast logins with `caching_sha2_password` need SHA256(SHA256(password)),
which is kept in memory after the first full login, as in MySQL.
"""

import hashlib
import hmac
from dataclasses import dataclass, field
from typing import Protocol

from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa

from kingbus.base.errors import KingbusError
from kingbus.mysql.protocol.constants import SALT_SIZE

SHA1_DIGEST_BYTES = 20
SHA256_DIGEST_BYTES = 32
PASSWORD_BYTES_MAX = 256
"""The longest password that MySQL accepts (MAX_PLAINTEXT_LENGTH). The limit also bounds the time spent hashing a
password during a login.
"""

_SCRYPT_COST = (1 << 14, 8, 1)
"""The scrypt parameters N, r and p for hashing passwords. One hash takes 16 MiB and about 50 ms, but only a user's
first login after a restart needs it.
"""

_PASSWORD_HASH_FORMAT_VERSION = b"\x01"


class PasswordHashError(KingbusError):
    """A new password is invalid and cannot be hashed for storage, or a stored password hash is malformed."""

    hint = "Set the user's password again."


def _xor_bytes(left: bytes, right: bytes) -> bytes:
    return bytes(a ^ b for a, b in zip(left, right, strict=True))


def _sha1(*parts: bytes) -> bytes:
    # Use SHA-1 despite its weakness, because mysql_native_password requires it.
    return hashlib.sha1(b"".join(parts)).digest()  # noqa: S324


def _sha256(*parts: bytes) -> bytes:
    return hashlib.sha256(b"".join(parts)).digest()


def make_handshake_salt(randomness: bytes) -> bytes:
    """Turn 20 random bytes into a salt with bytes from 1 to 127, as MySQL sends it."""
    assert len(randomness) == SALT_SIZE
    return bytes(byte % 127 + 1 for byte in randomness)


# The following functions check a client's password scramble against the hash that the server stores.


def native_password_digest(password: bytes) -> bytes:
    """Return SHA1(SHA1(password)), which a server stores for `mysql_native_password`."""
    return _sha1(_sha1(password))


def is_native_scramble_valid(scramble: bytes, salt: bytes, digest: bytes) -> bool:
    """Return whether a client's `mysql_native_password` response `scramble` to the challenge `salt` is correct.
    `digest` is the stored SHA1(SHA1(password)).
    """
    if len(scramble) != SHA1_DIGEST_BYTES:
        return False
    stage1 = _xor_bytes(scramble, _sha1(salt, digest))
    return hmac.compare_digest(_sha1(stage1), digest)


def build_mariadb_certificate_proof(digest: bytes, salt: bytes, fingerprint: bytes) -> str:
    """Build the hash with which a MariaDB client can trust a self-signed TLS certificate. The hash proves that the
    server presenting the certificate knows the user's password.

    `digest` is the stored `mysql_native_password` hash, and `fingerprint` is the certificate's SHA-256 digest.
    """
    return "\x01" + _sha256(digest, salt, fingerprint).hex().upper()


def caching_sha2_fast_auth_digest(password: bytes) -> bytes:
    """Return SHA256(SHA256(password)), which fast logins with `caching_sha2_password` need."""
    return _sha256(_sha256(password))


def is_sha2_fast_scramble_valid(scramble: bytes, salt: bytes, fast_digest: bytes) -> bool:
    """Return whether a client's `caching_sha2_password` response `scramble` to the challenge `salt` is correct.
    `fast_digest` is the cached SHA256(SHA256(password)).
    """
    if len(scramble) != SHA256_DIGEST_BYTES:
        return False
    stage1 = _xor_bytes(scramble, _sha256(fast_digest, salt))
    return hmac.compare_digest(_sha256(stage1), fast_digest)


# The following code handles the full authentication of `caching_sha2_password`, in which the client sends its password
# over TLS or encrypted with RSA.


class RsaKey(Protocol):
    """The server's RSA key pair, with which `caching_sha2_password` clients encrypt their password on connections
    without TLS.
    """

    @property
    def public_pem(self) -> bytes:
        """The public key as PEM text."""
        ...

    def decrypt(self, ciphertext: bytes) -> bytes | None:
        """Return the decrypted bytes, or None if they were not encrypted with this key."""
        ...


class RsaPrivateKey:
    """An RSA key pair for the `caching_sha2_password` password exchange. It wraps an existing key, or is created by
    `generate`, which takes about 0.1 s.
    """

    __slots__ = ("_key", "public_pem")

    def __init__(self, key: rsa.RSAPrivateKey) -> None:
        self._key = key
        self.public_pem = key.public_key().public_bytes(
            serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
        )

    @classmethod
    def generate(cls) -> RsaPrivateKey:
        """Generate a key of 2048 bits, the size that MySQL generates for itself."""
        return cls(rsa.generate_private_key(public_exponent=65537, key_size=2048))

    def decrypt(self, ciphertext: bytes) -> bytes | None:
        """Return the decrypted bytes, or None if they were not encrypted with this key."""
        try:
            return self._key.decrypt(ciphertext, _make_oaep_padding())
        except ValueError:
            return None


def _make_oaep_padding() -> padding.OAEP:
    # Use SHA-1, because caching_sha2_password requires it for the RSA padding.
    sha1 = hashes.SHA1()  # noqa: S303
    return padding.OAEP(mgf=padding.MGF1(sha1), algorithm=sha1, label=None)


def _xor_with_repeated_salt(data: bytes, salt: bytes) -> bytes:
    return bytes(byte ^ salt[index % len(salt)] for index, byte in enumerate(data))


def decrypt_password(ciphertext: bytes, salt: bytes, key: RsaKey) -> bytes | None:
    """Decrypt the RSA-encrypted password that a `caching_sha2_password` client sent. Return None if decryption fails or
    the result is not a valid password.
    """
    plain = key.decrypt(ciphertext)
    if plain is None:
        return None
    return parse_cleartext_password(_xor_with_repeated_salt(plain, salt))


def parse_cleartext_password(payload: bytes) -> bytes | None:
    """Return the password in a NUL-terminated packet, or None if it is malformed or too long."""
    password, nul, rest = payload.partition(b"\0")
    if not nul or rest or not password or len(password) > PASSWORD_BYTES_MAX:
        return None
    return password


# The following code defines the hashed form in which passwords are stored.


@dataclass(frozen=True, slots=True, kw_only=True)
class Verifier:
    """The hashes that are stored for a user's password: a salted scrypt digest, and in `native` the
    `mysql_native_password` hash. `native` is None if the user may not log in with that plugin.
    """

    salt: bytes = field(repr=False)
    scrypt_digest: bytes = field(repr=False)
    native: bytes | None = field(repr=False)

    def matches_password(self, password: bytes) -> bool:
        """Return whether `password` matches the stored scrypt hash. Hashing takes about 50 ms, so call this method in a
        worker thread.
        """
        return hmac.compare_digest(_hash_with_scrypt(password, self.salt), self.scrypt_digest)

    @property
    def encoded_scrypt_hash(self) -> bytes:
        """The stored form of the salted password hash: the version byte 1, 20 bytes of salt, and 32 bytes of scrypt
        digest.
        """
        return _PASSWORD_HASH_FORMAT_VERSION + self.salt + self.scrypt_digest

    @classmethod
    def stored(cls, *, sha2: bytes, native: bytes) -> Verifier:
        """Decode the password hashes that the Raft log stores for a user.

        `sha2` is the version byte, salt and scrypt digest. `native` is the 20-byte `mysql_native_password` hash, or
        empty. Raises PasswordHashError, whose message contains neither value.
        """
        if sha2[:1] != _PASSWORD_HASH_FORMAT_VERSION:
            raise PasswordHashError("the stored verifier of a password has an unknown version")
        if len(sha2) != 1 + SALT_SIZE + SHA256_DIGEST_BYTES or len(native) not in {0, SHA1_DIGEST_BYTES}:
            raise PasswordHashError("the stored verifier of a password is damaged")
        return cls(salt=sha2[1 : 1 + SALT_SIZE], scrypt_digest=sha2[1 + SALT_SIZE :], native=native or None)


def validate_new_password(password: bytes) -> None:
    """Raise PasswordHashError if `password` is empty, contains a NUL byte, or is longer than MySQL's limit of 256
    bytes.
    """
    if not password or b"\0" in password or len(password) > PASSWORD_BYTES_MAX:
        raise PasswordHashError(
            "the password is empty, has a NUL in it, or is longer than 256 bytes", hint="Choose another password."
        )


def hash_password_for_storage(password: bytes, *, salt: bytes, native: bool = True) -> Verifier:
    """Hash a password for storage, using the 20 random bytes in `salt`. This takes about 50 ms.
    With `native`, also compute the `mysql_native_password` hash.

    Raises PasswordHashError if the password is empty, too long, or contains a NUL byte.
    """
    assert len(salt) == SALT_SIZE
    validate_new_password(password)
    return Verifier(
        salt=salt,
        scrypt_digest=_hash_with_scrypt(password, salt),
        native=native_password_digest(password) if native else None,
    )


def _hash_with_scrypt(password: bytes, salt: bytes) -> bytes:
    cost, block_size, parallel = _SCRYPT_COST
    return hashlib.scrypt(password, salt=salt, n=cost, r=block_size, p=parallel, dklen=SHA256_DIGEST_BYTES)


@dataclass(frozen=True, slots=True, kw_only=True)
class LoginAccount:
    """The user name and password hashes against which a MySQL client's login is checked.

    `cached_fast_auth_digest` caches SHA256(SHA256(password)) after a successful full `caching_sha2_password` login.
    `previous_password_account` holds the old password while RETAIN CURRENT PASSWORD keeps it valid. An unknown user
    gets an account that rejects every password, so that clients cannot tell whether the user exists.
    """

    user: str
    password_hashes: Verifier | None = field(repr=False)
    cached_fast_auth_digest: bytes | None = field(default=None, repr=False)
    previous_password_account: LoginAccount | None = field(default=None, repr=False)

    @property
    def current_and_retained_passwords(self) -> tuple[LoginAccount, ...]:
        """The account variants that a login is checked against: first with the current password, then with the old
        password if RETAIN CURRENT PASSWORD has kept it valid.
        """
        return (self,) if self.previous_password_account is None else (self, self.previous_password_account)

    @property
    def allows_only_caching_sha2(self) -> bool:
        """Whether the user cannot use `mysql_native_password`."""
        return self.password_hashes is not None and self.password_hashes.native is None
