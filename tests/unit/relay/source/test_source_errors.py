"""What the errors of a source mean to a receiver: wait and try again, or call for an operator."""

import ssl

import pymysql
import pytest

from kingbus.mysql.binlog.errors import FATAL_SERVER_ERROR_CODES, TEMPORARY_ERROR_CODES, exception_for_err_packet
from kingbus.mysql.servers.errors import SourceRefusedError, SourceUnreachableError
from kingbus.mysql.servers.wire.driver_errors import translate_pymysql_error


@pytest.mark.parametrize("code", sorted(TEMPORARY_ERROR_CODES | {2003, 2006, 2013}))
def test_transient_errors_are_retried(code):
    """At a login and in a dump; the server's own text is shown."""
    error = translate_pymysql_error("s:3306", pymysql.err.OperationalError(code, "its text"))
    assert isinstance(error, SourceUnreachableError) and "its text" in str(error)
    assert not exception_for_err_packet(code, "HY000", "its text").fatal


@pytest.mark.parametrize("code", sorted(FATAL_SERVER_ERROR_CODES | {1105, 1193, 2059, 2061}))
def test_permanent_source_errors_are_refusals_that_include_the_error_code(code):
    """With its number, by which it is found in the manual."""
    error = translate_pymysql_error("s:3306", pymysql.err.OperationalError(code, "its text"))
    assert isinstance(error, SourceRefusedError) and f"its text (error {code})" in str(error)
    assert exception_for_err_packet(code, "HY000", "its text").fatal == (code in FATAL_SERVER_ERROR_CODES)


def failed(cause, *, in_handshake=True):
    """As PyMySQL raises it."""
    try:
        try:
            raise cause
        except OSError as error:
            wrapped = pymysql.err.OperationalError(2003, "Can't connect to MySQL server")
            if in_handshake:
                wrapped.original_exception = error
            raise wrapped  # noqa: B904 - the context is what matters
    except pymysql.err.OperationalError as error:
        return translate_pymysql_error("s:3306", error)


def tls(kind, reason=""):
    error = kind(1, f"[SSL: {reason}]")
    error.reason = reason
    return error


@pytest.mark.parametrize(
    ("error", "kind", "words"),
    [
        (failed(tls(ssl.SSLError, "TLSV1_ALERT_PROTOCOL_VERSION")), SourceRefusedError, "disabled"),
        (failed(tls(ssl.SSLError, "UNSUPPORTED_PROTOCOL")), SourceRefusedError, "older than 1.2"),
        (failed(tls(ssl.SSLError, "DH_KEY_TOO_SMALL")), SourceRefusedError, "Upgrade the source"),
        (failed(tls(ssl.SSLError, "TLSV1_ALERT_INTERNAL_ERROR")), SourceRefusedError, "(tlsv1 alert internal error)"),
        (failed(tls(ssl.SSLError, "TLSV1_ALERT_UNKNOWN_CA")), SourceRefusedError, "refuses this client's certificate"),
        (failed(tls(ssl.SSLEOFError)), SourceUnreachableError, "lost in the TLS handshake"),
        (
            failed(tls(ssl.SSLError, "TLSV13_ALERT_CERTIFICATE_REQUIRED"), in_handshake=False),
            SourceRefusedError,
            "certificate",
        ),
        (failed(tls(ssl.SSLError, "BAD_RECORD_MAC"), in_handshake=False), SourceUnreachableError, ""),
        (failed(TimeoutError("timed out"), in_handshake=False), SourceUnreachableError, "in time"),
    ],
)
def test_a_failed_tls_connection_is_reported_with_a_remedy(error, kind, words):
    """What to set where the source's TLS is too old; another try where a connection was lost."""
    assert type(error) is kind and words in error.explain()
