"""Turns validation and connection errors from libraries such as pydantic, ssl and PyMySQL into short messages for
users.

The libraries' own messages mention their internals, change between versions, and may quote a password.
"""

import os
import re
import socket
import ssl
from collections.abc import Iterator, Mapping
from typing import Any, Final

X509_WRONG_HOST_CODES: Final = frozenset({62, 64})
"""OpenSSL's `X509_V_ERR_...` codes for a certificate that was issued for a different host name or IP address."""

_MESSAGES_BY_ERROR_TYPE = {
    "missing": "is required",
    "extra_forbidden": "is not known",
    "value_error": "{error}",
    "literal_error": "must be {expected}",
    "greater_than": "must be more than {gt}",
    "greater_than_equal": "must be at least {ge}",
    "less_than": "must be less than {lt}",
    "less_than_equal": "must be at most {le}",
    "string_too_short": "must have at least {min_length} characters",
    "string_too_long": "must have at most {max_length} characters",
    "string_pattern_mismatch": "must have the form {pattern}",
    "string_unicode": "must be text in UTF-8",
    "too_short": "must have at least {min_length} entries",
    "too_long": "must have at most {max_length} entries",
}
_WRONG_TYPE_MESSAGES = {
    "bool": "must be true or false",
    "int": "must be a number, in digits and without a fraction",
    "float": "must be a number",
    "string": "must be text",
    "list": "must be a list",
    "tuple": "must be a list",
}
_EXCEPTION_CHAIN_LENGTH_MAX = 16
_ERRNO_AND_SSL_TAG_PATTERN = re.compile(r"\[(Errno -?\d+|SSL(: \w+)?)\] | \(_ssl\.c:\d+\)")


def describe_invalid_value(detail: Mapping[str, Any]) -> str:
    """Convert one pydantic validation error to a phrase such as `must be at least 1`, which the caller puts after the
    name of the invalid field.
    """
    kind, context = str(detail["type"]), detail.get("ctx", {})
    if context.get("min_length") == 1:
        return "must not be empty"
    if kind in _MESSAGES_BY_ERROR_TYPE:
        return _MESSAGES_BY_ERROR_TYPE[kind].format_map(context)
    return _WRONG_TYPE_MESSAGES.get(kind.partition("_")[0], "is not valid")


def describe_connection_failure(error: BaseException) -> str:
    """Return a short reason for a failed connection, such as "Connection refused", by searching the exception's chain
    of causes for the underlying socket or TLS error.
    """
    causes = list(_exception_chain(error))
    for cause in causes:
        if isinstance(cause, ssl.SSLCertVerificationError):
            return f"its certificate is not valid, so TLS with the server failed: {cause.verify_message}"
        if isinstance(cause, ssl.SSLError) and not isinstance(cause, ssl.SSLWantReadError):
            reason = getattr(cause, "reason", None) or "the connection was closed"
            return f"TLS failed: {reason.replace('_', ' ').lower()}"
        if isinstance(cause, socket.gaierror):
            return "the host name cannot be resolved"
        if isinstance(cause, OSError) and cause.errno and not isinstance(cause, ssl.SSLError):
            return os.strerror(cause.errno)
    if any("Timeout" in type(cause).__name__ for cause in causes):
        return "no answer in time from the server"
    return "the connection failed or was closed"


def pymysql_error_text(error: Exception) -> str:
    """Return the text of a PyMySQL error: the server's message, or why the connection was lost."""
    return _ERRNO_AND_SSL_TAG_PATTERN.sub("", str(error.args[1]) if len(error.args) > 1 else str(error))


def _exception_chain(error: BaseException) -> Iterator[BaseException]:
    cause: BaseException | None = error
    for _ in range(_EXCEPTION_CHAIN_LENGTH_MAX):
        if cause is None:
            return
        yield cause
        # Continue with the first exception of an exception group. A failed connection raises such a group with one
        # error for each IP address of the host.
        cause = cause.exceptions[0] if isinstance(cause, BaseExceptionGroup) else cause.__cause__ or cause.__context__
