"""Implements MariaDB's authentication plugin `parsec` (from 11.6 on), which PyMySQL lacks.

The client derives a key from the password and a salt that the server stores. With that key it signs random bytes from
both sides.
"""

import hashlib
import os
from typing import Any, Final

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from kingbus.mysql.servers.errors import SourceRefusedError

PARSEC_PLUGIN_NAME: Final = "parsec"
NONCE_BYTES: Final = 32
DERIVED_KEY_BYTES: Final = 32

_AUTH_MORE_DATA_PREFIX: Final = b"\x01"
"""The byte (AuthMoreData) with which the server prefixes each authentication plugin message after the first."""
_PBKDF2_METHOD_BYTE: Final = ord("P")
_PBKDF2_ROUNDS_MIN: Final = 1024
_PBKDF2_DOUBLINGS_MAX: Final = 10
"""How often the server may double the PBKDF2 rounds. The maximum takes about half a second to compute."""


class ParsecLogin:
    """The handler for the `parsec` plugin in PyMySQL's `auth_plugin_map`."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection

    def authenticate(self, packet: Any) -> Any:
        """Complete a login with MariaDB's `parsec` plugin: read the server's nonce from `packet`, request the salt, and
        send the signature. Return the server's final packet.
        """
        connection = self._connection
        theirs = packet.read_all()
        # Send an empty packet, which asks the server for the account's salt.
        connection.write_packet(b"")
        salt = connection._read_packet().read_all().removeprefix(_AUTH_MORE_DATA_PREFIX)  # noqa: SLF001
        own = os.urandom(NONCE_BYTES)
        connection.write_packet(compute_parsec_response(connection.password, salt, theirs=theirs, own=own))
        return connection._read_packet()  # noqa: SLF001


def compute_parsec_response(password: bytes, salt: bytes, *, theirs: bytes, own: bytes) -> bytes:
    """Compute the login response for MariaDB's `parsec` plugin: the client's nonce `own`, followed by an Ed25519
    signature of both nonces with a key derived from the password.

    The first two bytes of `salt` give the key derivation method and how often its 1024 rounds are doubled. Raises
    SourceRefusedError for an unknown method.
    """
    if len(salt) <= 2 or salt[0] != _PBKDF2_METHOD_BYTE or salt[1] > _PBKDF2_DOUBLINGS_MAX:
        raise SourceRefusedError(
            f"the source's authentication plugin {PARSEC_PLUGIN_NAME} asks for an unknown method of key derivation"
        )
    rounds = _PBKDF2_ROUNDS_MIN << salt[1]
    key = hashlib.pbkdf2_hmac("sha512", password, salt[2:], rounds, dklen=DERIVED_KEY_BYTES)
    return own + Ed25519PrivateKey.from_private_bytes(key).sign(theirs + own)
