"""Salted hashes of the admin API's tokens, which let a node check a token without having the token file.

The hashes are replicated in the Raft log. They use PBKDF2, because people choose the tokens and a weak token must be
slow to brute-force.
"""

import hashlib
import secrets
from collections.abc import Sequence
from typing import Final

import trio

from kingbus.base.pb.command_pb2 import TokenVerifier
from kingbus.relay.accounts.roles import ADMIN_TOKEN_CALLER, READ_TOKEN_CALLER, AdminApiCaller

_PBKDF2_ITERATIONS: Final = 100_000
"""The PBKDF2 iteration count for hashing admin API tokens. Do not change it, or the hashes already stored in the Raft
log will no longer match.
"""


def make_token_verifier(token: bytes, *, salt: bytes, only_reads: bool) -> TokenVerifier:
    """Compute the salted hash with which other nodes can check an admin API token without knowing it. This blocks for
    some tens of milliseconds.
    """
    return TokenVerifier(salt=salt, digest=_pbkdf2_digest(token, salt), only_reads=only_reads)


def _pbkdf2_digest(token: bytes, salt: bytes) -> bytes:
    return hashlib.pbkdf2_hmac("sha256", token, salt, _PBKDF2_ITERATIONS)


class TokenAuthenticator:
    """Checks admin API tokens against their salted hashes. The slow hashing runs in a thread, and correct tokens are
    cached.
    """

    def __init__(self) -> None:
        self._confirmed: dict[bytes, bytes] = {}
        """A cache of the admin API tokens that were found correct: the SHA-256 of each token, keyed by its slow PBKDF2
        digest.
        """
        # The lock allows only one slow hash at a time, so that unauthenticated clients cannot occupy more than one
        # core.
        self._hashing = trio.Lock()

    async def authenticate_token(self, token: bytes, verifiers: Sequence[TokenVerifier]) -> AdminApiCaller | None:
        """Authenticate an admin API token against the stored hashes. Return the admin or read-only caller that it
        stands for, or None if no hash matches.
        """
        fast = hashlib.sha256(token).digest()
        if not self._matching_cached_verifiers(fast, verifiers):
            for salt in {each.salt for each in verifiers if each.digest not in self._confirmed}:
                async with self._hashing:
                    digest = await trio.to_thread.run_sync(_pbkdf2_digest, token, salt)
                if any(secrets.compare_digest(digest, each.digest) for each in verifiers):
                    self._confirmed[digest] = fast
        matching = self._matching_cached_verifiers(fast, verifiers)
        if not matching:
            return None
        return READ_TOKEN_CALLER if all(each.only_reads for each in matching) else ADMIN_TOKEN_CALLER

    def _matching_cached_verifiers(self, fast: bytes, verifiers: Sequence[TokenVerifier]) -> list[TokenVerifier]:
        known = self._confirmed
        return [each for each in verifiers if secrets.compare_digest(fast, known.get(each.digest, b""))]
