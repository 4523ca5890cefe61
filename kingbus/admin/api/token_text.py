"""Formats and parses join tokens, the one-time credentials with which a new node joins the cluster.

A token has the form `kbjoin1_FINGERPRINT_SECRET`. The fingerprint identifies the cluster's certificate authority, so
the node can verify the cluster before it sends the secret. The cluster stores only a hash of the secret, whose first
digits are the token's id.
"""

import hashlib
import re
import secrets
from dataclasses import dataclass, field
from typing import Final, Self

from kingbus.base.errors import KingbusError
from kingbus.base.security.secrets import Secret

SECRET_BYTES: Final = 16
ID_DIGITS: Final = 8
_JOIN_TOKEN_PREFIX: Final = "kbjoin"
_JOIN_TOKEN_PATTERN: Final = re.compile(rf"{_JOIN_TOKEN_PREFIX}1_([0-9a-f]{{64}})_([0-9a-f]{{{2 * SECRET_BYTES}}})")


class MalformedTokenError(KingbusError):
    """The text is not a join token."""

    hint = "copy the whole line that `kingbus token create` prints"


@dataclass(frozen=True, slots=True, kw_only=True)
class TokenText:
    """A parsed join token, with which a new node joins the cluster: the fingerprint of the cluster's certificate
    authority, and a one-time secret.
    """

    fingerprint: str
    secret: Secret = field(repr=False)

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse the text of a cluster join token (`kbjoin1_FINGERPRINT_SECRET`). Raises MalformedTokenError, whose
        message omits the text because it may contain the secret.
        """
        found = _JOIN_TOKEN_PATTERN.fullmatch(text.strip())
        if found is None:
            what = "a whole join token" if text.strip().startswith(_JOIN_TOKEN_PREFIX) else "a join token"
            raise MalformedTokenError(f"this is not {what}")
        return cls(fingerprint=found[1], secret=Secret(found[2]))

    @property
    def id(self) -> str:
        """The join token's public id: the first digits of the hash of its secret."""
        return id_of(hash_of(self.secret))

    def reveal(self) -> str:
        """Return the token's full text, including the secret."""
        return f"{_JOIN_TOKEN_PREFIX}1_{self.fingerprint}_{self.secret.reveal()}"


def new_secret() -> Secret:
    """Generate the random secret of a new token for joining the cluster."""
    return Secret(secrets.token_hex(SECRET_BYTES))


def hash_of(secret: Secret) -> str:
    """Return the hash under which a secret is stored. The secret is random, so a plain hash is safe."""
    return hashlib.sha256(secret.reveal().encode()).hexdigest()


def id_of(secret_hash: str) -> str:
    """Return a join token's public id, which is the first 8 digits of the hash of its secret."""
    return secret_hash[:ID_DIGITS]
