"""What the server checks of a login by `parsec`. A real one is in test_mariadb_sources."""

import hashlib

import pytest
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from kingbus.mysql.servers.errors import SourceRefusedError
from kingbus.mysql.servers.wire.parsec import compute_parsec_response

SALT = bytes(range(18))
THEIRS, OWN = b"t" * 32, b"o" * 32


@pytest.mark.parametrize("doublings", [0, 3])
def test_parsec_signature_verifies_with_the_servers_stored_public_key(doublings):
    """Of both sides' random bytes, and only with the right password."""
    key = hashlib.pbkdf2_hmac("sha512", b"secret", SALT, 1024 * 2**doublings, 32)
    kept = Ed25519PrivateKey.from_private_bytes(key).public_key()
    salt = bytes((ord("P"), doublings)) + SALT
    answer = compute_parsec_response(b"secret", salt, theirs=THEIRS, own=OWN)
    assert answer[:32] == OWN
    kept.verify(answer[32:], THEIRS + OWN)
    with pytest.raises(InvalidSignature):
        kept.verify(compute_parsec_response(b"wrong", salt, theirs=THEIRS, own=OWN)[32:], THEIRS + OWN)


@pytest.mark.parametrize("salt", [b"", b"P\0", b"Q\0" + SALT, b"P\x0b" + SALT])
def test_parsec_refuses_an_unknown_key_derivation_or_excessive_iterations(salt):
    """Also one that would take minutes."""
    with pytest.raises(SourceRefusedError, match="unknown method"):
        compute_parsec_response(b"secret", salt, theirs=THEIRS, own=OWN)
