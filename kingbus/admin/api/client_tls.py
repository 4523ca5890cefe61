"""TLS for clients of the admin API: verifies the node, and explains TLS errors to the user.

A node's certificate is verified against the given certificate authorities, or else against the system's authorities.
"""

import ssl
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from kingbus.base.inputs.reasons import X509_WRONG_HOST_CODES
from kingbus.base.security.secrets import Secret

_X509_UNKNOWN_ISSUER_CODES: Final = frozenset({18, 19, 20, 21})
_X509_EXPIRED_CODE: Final = 10
_X509_NOT_YET_VALID_CODE: Final = 9

_CLIENT_CERTIFICATE_ISSUER_HINT: Final = "its tls.admin.client-ca, or else the cluster, must have issued it"
_CLOCKS_HINT: Final = "check the clocks of the node's machine and of this one"
LOGIN_HINT: Final = "name the cluster's authority: --ca, KINGBUS_CA or `kingbus login`"


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientTls:
    """The TLS settings of an admin API client.

    `authorities` holds the trusted CA certificates as PEM. The system's authorities are trusted if `authorities` is
    empty or `also_system` is set. `origin` describes the authorities in messages.

    `certificate` and `key`, both PEM, are for nodes that request a client certificate. If `verifies` is false, the node
    is not verified; use this only for public data that is checked afterwards.
    """

    authorities: str = ""
    also_system: bool = False
    origin: str = ""
    certificate: str = ""
    key: Secret = field(default=Secret(""), repr=False)
    verifies: bool = True

    def context(self) -> ssl.SSLContext:
        """Build the SSL context for connections. Loading the system's authorities takes 0.1 s."""
        from kingbus.base.security.certificate_files import load_pem_into_tls_context, set_chain_verification_flags

        context = ssl.create_default_context(cadata=self.authorities or None)
        # Require TLS 1.2 explicitly, because Debian's Python sets no minimum version.
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        set_chain_verification_flags(context)
        if self.authorities and self.also_system:
            context.load_default_certs()
        if self.certificate:
            load_pem_into_tls_context(context, self.certificate.encode(), self.key.reveal().encode())
        if not self.verifies:
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
        return context


def explained(error: BaseException, tls: ClientTls) -> tuple[str, str] | None:
    """Return a message and a hint for a request that failed because of TLS, and otherwise None."""
    cause = next((each for each in _iter_exception_chain(error) if isinstance(each, ssl.SSLError)), None)
    if isinstance(cause, ssl.SSLCertVerificationError):
        return _explain_verification_error(cause, tls)
    if isinstance(cause, ssl.SSLEOFError):
        return "the server closed the connection during the TLS handshake", ""
    if cause is None or not cause.reason:
        return None
    reason = cause.reason
    if reason in {"WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE", "PACKET_LENGTH_TOO_LONG"}:
        return "the server does not speak TLS on this port", "write http:// instead of https://"
    # This matches OpenSSL's reasons UNSUPPORTED_PROTOCOL and TLSV1_ALERT_PROTOCOL_VERSION.
    if "PROTOCOL" in reason:
        return "the server cannot be used, because it supports only TLS 1.1 or older", ""
    if "CERTIFICATE_REQUIRED" in reason or (reason.endswith("HANDSHAKE_FAILURE") and not tls.key):
        return "it requires a client certificate", "--cert and --key, or KINGBUS_CERT, KINGBUS_KEY"
    if "UNKNOWN_CA" in reason or "CERTIFICATE" in reason:
        words = reason.partition("ALERT_")[2].replace("_", " ").lower()
        return (
            f"the server was reached, but it refuses the client certificate: {words}",
            _CLIENT_CERTIFICATE_ISSUER_HINT,
        )
    return reason.replace("_", " ").lower(), ""


def is_about_certificate(error: BaseException) -> bool:
    """Tell whether one side has refused the other's certificate, so that the node has seen no request."""
    cause = next((each for each in _iter_exception_chain(error) if isinstance(each, ssl.SSLError)), None)
    return cause is not None and "CERTIFICATE" in (getattr(cause, "reason", None) or "")


def _explain_verification_error(error: ssl.SSLCertVerificationError, tls: ClientTls) -> tuple[str, str]:
    if error.verify_code in _X509_UNKNOWN_ISSUER_CODES:
        known = f"by {tls.origin}" if tls.origin else "by an authority that this system trusts"
        return (f"the server is not trusted, because its certificate is not signed {known}", LOGIN_HINT)
    if error.verify_code == _X509_EXPIRED_CODE:
        return ("the server is not trusted, because its certificate has expired", _CLOCKS_HINT)
    if error.verify_code == _X509_NOT_YET_VALID_CODE:
        return ("the server is not trusted, because its certificate is not valid yet", _CLOCKS_HINT)
    if error.verify_code in X509_WRONG_HOST_CODES:
        said = error.verify_message.rstrip(".")
        return (
            f"the server is not trusted, because its certificate is for another host: {said}",
            "use the node's admin-url",
        )
    return (f"the server is not trusted, because its certificate is not valid: {error.verify_message}", "")


def _iter_exception_chain(error: BaseException | None) -> Iterator[BaseException]:
    while error is not None:
        yield error
        error = error.__cause__ or error.__context__
