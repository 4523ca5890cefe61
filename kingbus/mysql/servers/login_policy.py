"""Defines which database servers may be sent the operator's MySQL password, by address and by TLS certificate.

`Client` applies the policy to every login, before it sends the user name or password.
"""

import ssl
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kingbus.base.inputs.reasons import X509_WRONG_HOST_CODES
from kingbus.base.pb.command_pb2 import TlsOptions
from kingbus.base.security.certificate_files import CertificateError, read_ca_bundle
from kingbus.mysql.servers.errors import CR_SSL_CONNECTION_ERROR, ServerRefusedError
from kingbus.mysql.servers.wire.driver import create_bare_tls_context
from kingbus.mysql.servers.wire.driver_errors import LOST_TLS_HINT, advise_on_wrong_host

_TARGET_TLS_HINT: Final = (
    "Check the server's certificate, and --target-tls and --target-tls-ca (or KINGBUS_TARGET_TLS "
    "and KINGBUS_TARGET_TLS_CA)."
)


class CertificateRefusedError(ServerRefusedError):
    """Raised when a database server answers, but kingbus does not send the password because the server's TLS or
    certificate does not meet the `LoginPolicy`.
    """


class UnapprovedServerAddressError(ServerRefusedError):
    """The guard (`kingbus source guard`) did not connect to a database server's address, because no administrator has
    approved that address. The server's state is therefore unknown.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class LoginPolicy:
    """The addresses and TLS conditions under which a client may send the operator's password.

    `check_address_approved` raises UnapprovedServerAddressError for an address that must not be contacted.
    """

    tls_mode: str = "preferred"
    ca_file: Path | None = None
    check_address_approved: Callable[[str], None] = lambda _address: None
    find_tls_source: Callable[[], str] = str
    """Returns the address of the source if the cluster knows it to have used TLS. Only called if a server has none."""

    @property
    def tls_options(self) -> TlsOptions:
        return TlsOptions(mode=self.tls_mode, ca=str(self.ca_file or ""))

    @property
    def requires_tls(self) -> bool:
        return self.tls_mode != "preferred"

    def tls_command_line_options(self) -> list[str]:
        """Return the `--target-tls` and `--target-tls-ca` arguments that express this policy, so that a command
        suggested to the operator uses the same TLS settings.
        """
        words = ["--target-tls", self.tls_mode] if self.requires_tls else []
        return [*words, "--target-tls-ca", str(self.ca_file)] if self.ca_file else words

    def context(self) -> ssl.SSLContext:
        """Build the TLS context for one login at a database server. The CA file is read on every call, so that a
        long-running process such as `kingbus source guard` notices a replaced file.
        """
        context = create_bare_tls_context(self.tls_options)
        if self.ca_file is not None:
            try:
                read_ca_bundle(self.ca_file).load_into_tls_context(context)
            except CertificateError as error:
                message = f"no certificate can be verified: {error}"
                raise CertificateRefusedError(message, hint=_TARGET_TLS_HINT) from None
        return context

    def check_clear_text(self, address: str) -> None:
        """Raise CertificateRefusedError if this server, which offers no TLS, is a source that has used it."""
        if address.lower() == self.find_tls_source().lower():
            raise CertificateRefusedError(
                f"{address} was not sent the password, because it has used TLS before, and does not offer it now",
                hint=LOST_TLS_HINT,
            )

    def raise_if_tls_refused(self, address: str, error: Exception) -> None:
        """Raise CertificateRefusedError if PyMySQL could not connect because the server does not meet this policy's TLS
        requirements.

        PyMySQL reports a failed TLS handshake as if the server were down. The two cases must be told apart, because a
        server with a bad certificate may still accept writes.
        """
        cause = getattr(error, "original_exception", None)
        if not self.requires_tls or isinstance(cause, ssl.SSLEOFError | ssl.SSLZeroReturnError):
            return
        hint = _TARGET_TLS_HINT
        if isinstance(cause, ssl.SSLCertVerificationError):
            why = f"its certificate is not trusted ({cause.verify_message.rstrip('.')})"
            if cause.verify_code in X509_WRONG_HOST_CODES:
                hint = advise_on_wrong_host("`--target-tls verify-ca`")
        elif isinstance(cause, ssl.SSLError):
            why = f"the TLS handshake has failed ({cause.reason or cause})"
        elif error.args[:1] == (CR_SSL_CONNECTION_ERROR,):
            why = "it does not offer TLS"
        else:
            return
        message = f"{address} was not sent the password, because {why}"
        raise CertificateRefusedError(message, hint=hint) from error


PERMISSIVE_LOGIN_POLICY: Final = LoginPolicy()
"""The policy that logs in at any address, uses TLS if the server offers it, and verifies no certificate."""
