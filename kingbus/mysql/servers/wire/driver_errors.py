"""Translates the errors of PyMySQL, sockets and TLS into kingbus's own exceptions, which tell the caller whether a
server is unreachable, busy or refusing the login.
"""

import os
import ssl
from collections.abc import Callable, Iterable
from typing import Final

import pymysql
from pymysql.constants import ER

from kingbus.base.inputs.reasons import X509_WRONG_HOST_CODES, pymysql_error_text
from kingbus.mysql.binlog.errors import TEMPORARY_ERROR_CODES
from kingbus.mysql.protocol.errors import ProtocolError
from kingbus.mysql.servers.errors import (
    CR_SSL_CONNECTION_ERROR,
    HourlyLimitError,
    ServerError,
    SourceAccountUnusableError,
    SourceBusyError,
    SourceLoginError,
    SourceRefusedError,
    SourceUnreachableError,
)
from kingbus.mysql.servers.wire.driver import CR_COMPRESSION_WRONGLY_CONFIGURED

_PERMANENT_CLIENT_ERROR_CODES: Final = frozenset((2026, 2059, 2061, CR_COMPRESSION_WRONGLY_CONFIGURED))
"""Client errors (2000 to 2999) for which a retry does not help: no TLS, an unknown login plugin, unsupported
compression.
"""

_ACCOUNT_REFUSED_ERROR_CODES: Final = frozenset((1130, 1251, 1524, 1698, 1820, 1862, 3118, 3955, 4151))
"""The MySQL error codes that refuse a login whatever the password: the host is not allowed, the authentication plugin
is unusable, the password has expired, or the account is locked.
"""

_HOURLY_LIMIT_BY_RESOURCE: Final = {
    "'max_questions'": "MAX_QUERIES_PER_HOUR",
    "'max_queries_per_hour'": "MAX_QUERIES_PER_HOUR",
    "'max_connections_per_hour'": "MAX_CONNECTIONS_PER_HOUR",
}
"""The resources that error 1226 names. It has the same number for `max_user_connections`."""

LOST_TLS_HINT: Final = (
    "Give that server a working certificate (ssl_cert, ssl_key), and restart it. A relay that has pulled "
    "over TLS never falls back to clear text by itself. To let it pull without TLS, run `kingbus source stop`, "
    "`kingbus source set --tls disabled` and `kingbus source start`."
)
_CERTIFICATE_REFUSED_KEYWORDS: Final = ("CERTIFICATE", "UNKNOWN_CA")
"""Parts of the names of OpenSSL's errors for a server that refuses the client's certificate."""
_TLS_TOO_OLD_KEYWORDS: Final = (
    "PROTOCOL",
    "CIPHER",
    "HANDSHAKE_FAILURE",
    "TOO_SMALL",
    "TOO_WEAK",
    "LEGACY",
    "SIGNATURE_TYPE",
    "INSUFFICIENT_SECURITY",
)
"""Parts of the names of OpenSSL's errors for a server that has no TLS version or algorithm which this
client accepts.
"""


def underlying_os_error(error: OSError) -> OSError:
    """Return the underlying system error. Trio wraps the errors for all addresses of a host in one group."""
    cause = error.__cause__
    if isinstance(cause, BaseExceptionGroup):
        cause = cause.exceptions[0]
    return underlying_os_error(cause) if isinstance(cause, OSError) else error


def os_error_message(error: OSError) -> str:
    """Return the operating system's message for a connection error."""
    error = underlying_os_error(error)
    if error.errno is not None and error.errno > 0:
        return os.strerror(error.errno)
    return error.strerror or str(error)


def call_translating_pymysql_errors[T](address: str, call: Callable[[], T]) -> T:
    """Run a blocking PyMySQL call, and translate its exceptions into kingbus's errors for an unreachable or refusing
    source. This includes the errors caused by a peer that is not a MySQL server.
    """
    try:
        return call()
    except pymysql.err.MySQLError as error:
        raise translate_pymysql_error(address, error) from error
    except OSError as error:
        raise SourceUnreachableError(f"{address}: {os_error_message(error)}") from error
    except ProtocolError as error:
        raise SourceUnreachableError(f"{address}: {error.message}") from error
    except SourceRefusedError, SourceUnreachableError:
        raise
    # Catch every other exception, because PyMySQL can raise almost anything for data that is not the MySQL protocol.
    except Exception as error:
        raise SourceUnreachableError(f"{address} does not answer as a MySQL server does ({error})") from error


def translate_pymysql_error(address: str, error: pymysql.err.MySQLError) -> ServerError:
    code = error.args[0] if error.args and isinstance(error.args[0], int) else 0
    text = pymysql_error_text(error)
    handshake, cause = getattr(error, "original_exception", None), error.__context__
    if isinstance(handshake, ssl.SSLError):
        return _translate_tls_error(address, handshake)
    if isinstance(cause, ssl.SSLError) and _contains_any_keyword(cause.reason or "", _CERTIFICATE_REFUSED_KEYWORDS):
        return _certificate_refused_error(address, cause.reason or "")
    if code == CR_SSL_CONNECTION_ERROR:
        return SourceRefusedError(f"{address}: {text} (error {code})", code, hint=LOST_TLS_HINT)
    if isinstance(cause, TimeoutError):
        return SourceUnreachableError(
            f"{address}: no answer in time from the database server",
            hint="If this server is normally that slow, raise source.connect-timeout.",
        )
    for resource, limit in _HOURLY_LIMIT_BY_RESOURCE.items():
        if code == ER.USER_LIMIT_REACHED and resource in text:
            return HourlyLimitError(f"{address}: {text}", code, limit=limit)
    is_trouble = code in TEMPORARY_ERROR_CODES or 2000 <= code < 3000 or code == 0
    if is_trouble and code not in _PERMANENT_CLIENT_ERROR_CODES:
        is_busy = code in TEMPORARY_ERROR_CODES and code != ER.SERVER_SHUTDOWN
        return (SourceBusyError if is_busy else SourceUnreachableError)(f"{address}: {text}", code)
    if code in _ACCOUNT_REFUSED_ERROR_CODES:
        return SourceAccountUnusableError(f"{address}: {text} (error {code})", code)
    refusal = SourceLoginError if code == ER.ACCESS_DENIED_ERROR else SourceRefusedError
    return refusal(f"{address}: {text} (error {code})", code)


def is_tls_too_old(error: pymysql.err.MySQLError) -> bool:
    """Return whether the server has no TLS version or algorithm that this client accepts."""
    handshake = getattr(error, "original_exception", None)
    return isinstance(handshake, ssl.SSLError) and _contains_any_keyword(handshake.reason or "", _TLS_TOO_OLD_KEYWORDS)


def advise_on_wrong_host(verify_ca: str) -> str:
    """Return the hint for a certificate that lacks the server's host. `verify_ca` says how to choose that TLS mode."""
    return (
        "Address the server by a host name that its certificate has. If the authority signs only for your own servers, "
        f"as a per-instance one of Cloud SQL does, it is enough to verify that: use {verify_ca}."
    )


def _translate_tls_error(address: str, error: ssl.SSLError) -> ServerError:
    """Convert the error of a failed TLS handshake to SourceUnreachableError if the connection was merely lost, so that
    a retry may help, and otherwise to SourceRefusedError.
    """
    if isinstance(error, ssl.SSLCertVerificationError):
        hint = "Set `tls.source.ca` to the certificate of the authority that signed the source's certificate."
        if error.verify_code in X509_WRONG_HOST_CODES:
            hint = advise_on_wrong_host("`--tls verify-ca`, or the TLS mode `verify-ca` in the configuration")
        return SourceRefusedError(f"{address}: certificate verify failed: {error.verify_message}", hint=hint)
    if isinstance(error, (ssl.SSLEOFError, ssl.SSLZeroReturnError)):
        return SourceUnreachableError(f"{address}: connection lost in the TLS handshake")
    reason = error.reason or str(error)
    if _contains_any_keyword(reason, _CERTIFICATE_REFUSED_KEYWORDS):
        return _certificate_refused_error(address, reason)
    is_old = _contains_any_keyword(reason, _TLS_TOO_OLD_KEYWORDS)
    why = "its TLS is older than 1.2, or weak: " if is_old else ""
    return SourceRefusedError(
        f"{address}: no TLS connection ({why}{reason.replace('_', ' ').lower()})",
        hint=(
            f"{'Upgrade the source. ' if is_old else ''}To connect without TLS, set the mode of TLS towards the source "
            "to disabled: tls.source.mode in the configuration, `kingbus source set --tls disabled`, or `tls` in the "
            "admin API."
        ),
    )


def _certificate_refused_error(address: str, reason: str) -> ServerError:
    return SourceRefusedError(
        f"{address}: the source refuses this client's certificate ({reason})",
        hint="Set `tls.source.cert` and `tls.source.key` to a client certificate that the source accepts.",
    )


def _contains_any_keyword(reason: str, words: Iterable[str]) -> bool:
    return any(word in reason for word in words)
