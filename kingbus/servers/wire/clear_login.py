"""Pure functions that decide, for every login, whether a server may learn the password itself.

Most logins only prove that the client knows the password. But whoever answers at an address can
demand the password itself: in clear text, inside TLS with a certificate of its own, or encrypted
with an RSA key that it has just sent.
"""

from enum import Enum, auto
from typing import Final

from kingbus.servers.errors import SourceRefusedError
from kingbus.servers.wire.parsec import PARSEC_PLUGIN_NAME as PARSEC

SEND_PASSWORD_OPTION: Final = "--send-password"
VERIFYING_TLS_MODES: Final = frozenset({"verify-ca", "verify-identity"})
"""The modes of TLS in which there is no connection without a verified certificate."""


class PasswordDemand(Enum):
    """How much of the password a server asks for during the login."""

    PROOF = auto()
    """The server asks only for the response to a challenge, which does not reveal the password."""
    PASSWORD = auto()
    """The server asks for the password itself, inside TLS or encrypted with the server's RSA key.
    The old, broken scramble counts as this too.
    """
    CLEAR_TEXT = auto()
    """The server asks for the unencrypted password, even without TLS, as PAM and LDAP need it."""


_PASSWORD_DEMAND_BY_PLUGIN: Final = {
    # caching_sha2_password asks only for a proof at first. A later request for full authentication
    # is checked separately.
    "caching_sha2_password": PasswordDemand.PROOF,
    "mysql_native_password": PasswordDemand.PROOF,
    "client_ed25519": PasswordDemand.PROOF,
    PARSEC: PasswordDemand.PROOF,
    "mysql_clear_password": PasswordDemand.CLEAR_TEXT,
    "dialog": PasswordDemand.CLEAR_TEXT,
}


class PasswordWithheldError(SourceRefusedError):
    """Raised when an unverified server asks for the password itself instead of a challenge
    response, and no operator has allowed that with `--send-password`.
    """


def password_demand_of_plugin(plugin: str) -> PasswordDemand:
    """Return what this authentication plugin asks for first. An unknown plugin may ask for the
    password.
    """
    return _PASSWORD_DEMAND_BY_PLUGIN.get(plugin, PasswordDemand.PASSWORD)


def check_password_may_be_sent(
    demand: PasswordDemand, *, is_trusted: bool, tls_mode: str, is_encrypted: bool
) -> None:
    """Raise SourceRefusedError unless the server may have the password in the form that it asks
    for.

    `is_trusted` means that the server is a stored source, or that an operator has allowed it to
    have the password.
    """
    if demand is PasswordDemand.PROOF or tls_mode in VERIFYING_TLS_MODES:
        return
    if not is_trusted:
        raise PasswordWithheldError(
            "the server asks for the actual password instead of a challenge response, and its "
            "TLS certificate is not verified",
            hint="If you trust the server at this address, repeat the command with "
            f"{SEND_PASSWORD_OPTION}.",
        )
    if demand is PasswordDemand.CLEAR_TEXT and not is_encrypted and tls_mode != "disabled":
        raise SourceRefusedError(
            "the server asks for the password in clear text, and the connection is not encrypted",
            hint="Enable TLS on that server. To send the password unencrypted anyway, set "
            "`tls.source.mode` to `disabled`.",
        )
