"""Decides whether a database server may be sent the actual password during a login. This module does no I/O.

Most authentication plugins use a challenge and response, which does not reveal the password. But an impostor at the
server's address could ask for the actual password: in clear text, inside TLS with its own certificate, or encrypted
with its own RSA key.
"""

from enum import Enum, auto
from typing import Final

from kingbus.mysql.servers.errors import SourceRefusedError
from kingbus.mysql.servers.wire.parsec import PARSEC_PLUGIN_NAME as PARSEC

SEND_PASSWORD_OPTION: Final = "--send-password"
VERIFYING_TLS_MODES: Final = frozenset({"verify-ca", "verify-identity"})
"""The TLS modes in which a connection fails unless the server's certificate is verified."""


class RequestedPasswordForm(Enum):
    """The form in which a server's authentication plugin asks for the password: as a challenge response, encrypted, or
    in clear text.
    """

    PROOF = auto()
    """The server asks only for the response to a challenge, which does not reveal the password."""
    PASSWORD = auto()
    """The server asks for the actual password, protected by TLS or by the server's RSA key. The insecure pre-4.1
    password scramble is treated the same way.
    """
    CLEAR_TEXT = auto()
    """The server asks for the unencrypted password, even without TLS, as PAM and LDAP need it."""


_PASSWORD_FORM_BY_AUTH_PLUGIN: Final = {
    # caching_sha2_password begins with a challenge and response. If the server then asks for the actual password (full
    # authentication), that request is checked separately.
    "caching_sha2_password": RequestedPasswordForm.PROOF,
    "mysql_native_password": RequestedPasswordForm.PROOF,
    "client_ed25519": RequestedPasswordForm.PROOF,
    PARSEC: RequestedPasswordForm.PROOF,
    "mysql_clear_password": RequestedPasswordForm.CLEAR_TEXT,
    "dialog": RequestedPasswordForm.CLEAR_TEXT,
}


class PasswordWithheldError(SourceRefusedError):
    """Raised when an unverified server asks for the password itself instead of a challenge response, and no operator
    has allowed that with `--send-password`.
    """


def get_password_form_for_plugin(plugin: str) -> RequestedPasswordForm:
    """Return the form in which the MySQL authentication `plugin` first asks for the password. An unknown plugin is
    assumed to ask for the actual password, not a challenge response.
    """
    return _PASSWORD_FORM_BY_AUTH_PLUGIN.get(plugin, RequestedPasswordForm.PASSWORD)


def check_password_may_be_sent(
    demand: RequestedPasswordForm, *, is_trusted: bool, tls_mode: str, is_encrypted: bool
) -> None:
    """Raise SourceRefusedError if a server asks for the actual password during login, and it is not safe to send.

    A server with a verified TLS certificate may always have the password. Any other server must be `is_trusted` (a
    configured source, or allowed by an operator), and gets clear text only over TLS or if TLS is explicitly disabled.
    """
    if demand is RequestedPasswordForm.PROOF or tls_mode in VERIFYING_TLS_MODES:
        return
    if not is_trusted:
        raise PasswordWithheldError(
            "the server asks for the actual password instead of a challenge response, and its "
            "TLS certificate is not verified",
            hint=f"If you trust the server at this address, repeat the command with {SEND_PASSWORD_OPTION}.",
        )
    if demand is RequestedPasswordForm.CLEAR_TEXT and not is_encrypted and tls_mode != "disabled":
        raise SourceRefusedError(
            "the server asks for the password in clear text, and the connection is not encrypted",
            hint="Enable TLS on that server. To send the password unencrypted anyway, set "
            "`tls.source.mode` to `disabled`.",
        )


def check_password_fits_rsa_key(password: bytes, key_bits: int) -> None:
    """Raise SourceRefusedError if the password is too long to be encrypted with the server's RSA key."""
    # OAEP with SHA-1 takes 42 bytes of the one block, and a NUL ends the password.
    most = (key_bits + 7) // 8 - 43
    if len(password) > most:
        raise SourceRefusedError(
            f"without TLS, the server asks for the password under its RSA key, which can carry at most {most} bytes",
            hint="Connect with TLS, which a login token needs, or choose a shorter password.",
        )
