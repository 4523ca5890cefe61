"""Passwords: both plugins, and what is stored."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kingbus.mysql.protocol import auth
from tests.support.scrambles import encrypt_password, native_scramble, sha2_scramble

passwords = st.binary(min_size=1, max_size=40).filter(lambda data: b"\0" not in data)
salts = st.binary(min_size=20, max_size=20).map(auth.make_handshake_salt)
KEY = auth.RsaPrivateKey.generate()
SALT = auth.make_handshake_salt(bytes(range(20)))


@given(passwords, passwords, salts)
def test_native_password_scramble_verifies_only_with_the_right_password(
    password: bytes, other: bytes, salt: bytes
) -> None:
    """A scramble opens exactly the digest of its password."""
    scramble = native_scramble(password, salt)
    digest = auth.native_password_digest(password)

    assert auth.is_native_scramble_valid(scramble, salt, digest)
    assert auth.is_native_scramble_valid(native_scramble(other, salt), salt, digest) == (other == password)
    assert not auth.is_native_scramble_valid(scramble[:-1], salt, digest)


@given(passwords, passwords, salts)
def test_caching_sha2_scramble_verifies_only_with_the_right_password(
    password: bytes, other: bytes, salt: bytes
) -> None:
    """A scramble opens exactly the cached digest of its password."""
    scramble = sha2_scramble(password, salt)
    digest = auth.caching_sha2_fast_auth_digest(password)

    assert auth.is_sha2_fast_scramble_valid(scramble, salt, digest)
    assert auth.is_sha2_fast_scramble_valid(sha2_scramble(other, salt), salt, digest) == (other == password)
    assert not auth.is_sha2_fast_scramble_valid(b"", salt, digest)


def test_an_empty_password_never_authenticates() -> None:
    """Clients send nothing for it."""
    assert not auth.is_native_scramble_valid(b"", SALT, auth.native_password_digest(b""))


@settings(max_examples=20)
@given(passwords, salts)
def test_rsa_encrypted_password_is_decrypted(password: bytes, salt: bytes) -> None:
    """What a client encrypts with the public key and the salt is decrypted."""
    ciphertext = encrypt_password(password, salt, KEY.public_pem)

    assert password == auth.decrypt_password(ciphertext, salt, KEY)


@given(st.binary(max_size=300))
def test_decrypt_password_returns_none_for_invalid_ciphertext(ciphertext: bytes) -> None:
    """Bytes that our key did not encrypt give None, nothing is raised."""
    assert auth.decrypt_password(ciphertext, SALT, KEY) is None


@pytest.mark.parametrize("payload", [b"", b"\0", b"abc", b"abc\0d", b"x" * 257 + b"\0"])
def test_cleartext_password_must_be_a_single_nul_terminated_string(payload: bytes) -> None:
    """Empty, unterminated, trailing and overlong packets are no password."""
    assert auth.parse_cleartext_password(payload) is None


def test_password_verifier_round_trips_and_accepts_only_its_own_password() -> None:
    """The stored bytes bring back a verifier that opens with its password only."""
    verifier = auth.hash_password_for_storage(b"hunter2", salt=SALT)

    assert auth.Verifier.stored(sha2=verifier.encoded_scrypt_hash, native=verifier.native) == verifier
    assert b"hunter2" not in verifier.encoded_scrypt_hash
    assert repr(verifier) == "Verifier()"
    assert verifier.native == auth.native_password_digest(b"hunter2")
    assert verifier.matches_password(b"hunter2")
    assert not verifier.matches_password(b"hunter3")


def test_password_verifier_loads_without_a_native_password_hash() -> None:
    """Users that no old replica needs have no unsalted hash stored."""
    verifier = auth.hash_password_for_storage(b"hunter2", salt=SALT, native=False)

    assert auth.Verifier.stored(sha2=verifier.encoded_scrypt_hash, native=b"").native is None


@pytest.mark.parametrize(
    ("sha2", "native"), [(b"", b""), (b"hunter2", b""), (b"\x02" + bytes(52), b""), (b"\x01" + bytes(52), b"hunter2")]
)
def test_damaged_verifiers_are_refused_without_showing_them(sha2: bytes, native: bytes) -> None:
    """The error names no part of what was stored."""
    with pytest.raises(auth.PasswordHashError) as caught:
        auth.Verifier.stored(sha2=sha2, native=native)

    assert "hunter2" not in caught.value.explain()


@pytest.mark.parametrize("password", [b"", b"a\0b", b"x" * 257])
def test_make_verifier_rejects_passwords_that_no_client_could_send(password: bytes) -> None:
    """What no client could send is not stored."""
    with pytest.raises(auth.PasswordHashError):
        auth.hash_password_for_storage(password, salt=SALT)


@given(st.binary(min_size=20, max_size=20))
def test_auth_salt_contains_only_nonzero_7_bit_bytes(randomness: bytes) -> None:
    """The salt travels NUL-terminated in 7-bit bytes."""
    assert all(1 <= byte <= 127 for byte in auth.make_handshake_salt(randomness))
