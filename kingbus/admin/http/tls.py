"""Performs the server side of the TLS handshake on the admin API's port and the metrics port.

Until its handshake is done, a client costs only a task and a few kilobytes: OpenSSL limits the size of handshake
messages, and this module limits the time. A client that sends plain HTTP to a TLS port gets an error in plain HTTP.
"""

import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

import trio

from kingbus.admin.http.pacing import TLS_HANDSHAKE_RECORD_TYPE, HandshakePacer
from kingbus.base import metrics
from kingbus.base.log import get_logger
from kingbus.base.net.connection_limits import REPEATED_WARNING_INTERVAL_SECONDS, close_write_side_and_drain
from kingbus.base.security import requirement
from kingbus.base.security.requirement import NO_TLS_CONNECTION, ConnectionTlsProperties
from kingbus.base.security.revocations import RevokedClientCertificates

_log = get_logger("http")

HANDSHAKE_SECONDS_MAX: Final = 10.0
TLS_ALERT_SEND_SECONDS_MAX: Final = 1.0
PLAIN_HTTP_REFUSAL_BODY: Final = b'{"message": "this port uses HTTPS: write https:// instead of http://"}'
_OPENSSL_REASON_TEXTS: Final = {
    "UNSUPPORTED_PROTOCOL": "the client offers only TLS 1.1 or older",
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": "the client has no certificate, but needs one",
    "TLSV1_ALERT_UNKNOWN_CA": "the client does not trust this node's certificate",
    "SSLV3_ALERT_BAD_CERTIFICATE": "the client refuses this node's certificate",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": "for the client, this node's certificate has expired",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class HttpPortTlsConfig:
    """The TLS configuration of one HTTP port of this node.

    `get_ssl_context` returns the SSL context for the next connection, and `get_revoked_certificates` returns the
    revoked client certificates. If `allows_plain_http` is true, the port also accepts HTTP without TLS.
    """

    get_ssl_context: Callable[[], ssl.SSLContext]
    get_revoked_certificates: Callable[[], RevokedClientCertificates] = RevokedClientCertificates
    allows_plain_http: bool = False
    pacer: HandshakePacer | None = None
    log_muted_until_by_reason: dict[str, float] = field(default_factory=dict)
    """For each reason why a TLS handshake failed, the time until which that reason is not logged again."""

    def log_failed_handshake(self, port: str, stream: trio.SocketStream, reason: str) -> None:
        """Log a failed handshake that points to a misconfigured client, at most once a minute for each reason."""
        now = trio.current_time()
        if now >= self.log_muted_until_by_reason.get(reason, now):
            self.log_muted_until_by_reason[reason] = now + REPEATED_WARNING_INTERVAL_SECONDS
            _log.warning("no TLS connection", port=port, host=_peer_host(stream), reason=reason)


class _LingeringSocketStream(trio.abc.Stream):
    """A socket stream whose `aclose` first shuts down the sending side and drains incoming data, so that a TCP reset
    does not destroy a reply that the client has not read yet.
    """

    def __init__(self, stream: trio.SocketStream) -> None:
        self._stream = stream

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await self._stream.send_all(data)

    async def wait_send_all_might_not_block(self) -> None:
        await self._stream.wait_send_all_might_not_block()

    async def receive_some(self, max_bytes: int | None = None) -> bytes | bytearray:
        return await self._stream.receive_some(max_bytes)

    async def aclose(self) -> None:
        await close_write_side_and_drain(self._stream)


SecureStream = trio.SSLStream[trio.abc.Stream]


def connection_tls_details(stream: SecureStream | None) -> ConnectionTlsProperties:
    """Return the client's TLS version, cipher and certificate, or `NO_TLS_CONNECTION` for a connection without TLS."""
    if stream is None:
        return NO_TLS_CONNECTION
    cipher = stream.cipher()
    return requirement.secured(stream.version() or "", cipher[0] if cipher else "", stream.getpeercert())


async def accept_tls_connection(stream: trio.SocketStream, tls: HttpPortTlsConfig, port: str) -> SecureStream | None:
    """Perform the server side of the TLS handshake and return the encrypted stream. Return None if the client speaks
    plain HTTP and the port allows that.

    Raises trio.BrokenResourceError if the handshake fails or plain HTTP is not allowed, after telling the client why if
    possible.
    """
    reason = f"TLS handshake not complete within {HANDSHAKE_SECONDS_MAX:.0f} s"
    with trio.move_on_after(HANDSHAKE_SECONDS_MAX):
        first = await stream.socket.recv(1, socket.MSG_PEEK)
        if not first:
            raise trio.BrokenResourceError("the client has disconnected")
        if first[0] == TLS_HANDSHAKE_RECORD_TYPE:
            if tls.pacer is not None:
                await tls.pacer.wait_for_turn(stream)
            secure = SecureStream(_LingeringSocketStream(stream), tls.get_ssl_context(), server_side=True)
            try:
                await _handshake_or_send_alert(secure)
            except trio.BrokenResourceError as error:
                reason = _describe_handshake_failure(error.__cause__)
                if isinstance(error.__cause__, ssl.SSLError):
                    tls.log_failed_handshake(port, stream, reason)
                    await close_write_side_and_drain(stream)
            else:
                return secure
        elif tls.allows_plain_http:
            return None
        else:
            reason = "the client does not use TLS"
            if first.isalpha():
                await _reject_plain_http(stream)
    metrics.HTTP_TLS_CONNECTIONS_REFUSED.labels(port).inc()
    raise trio.BrokenResourceError(reason)


async def _handshake_or_send_alert(secure: SecureStream) -> None:
    """Perform the TLS handshake. If it fails, send the client OpenSSL's TLS alert with the reason, which trio would
    otherwise discard, and re-raise the error.
    """
    try:
        await secure.do_handshake()
    except trio.BrokenResourceError:
        alert = secure._outgoing.read()  # noqa: SLF001 - trio does not send it
        with suppress(trio.BrokenResourceError), trio.move_on_after(TLS_ALERT_SEND_SECONDS_MAX):
            await secure.transport_stream.send_all(alert)
        raise


async def _reject_plain_http(stream: trio.SocketStream) -> None:
    body = PLAIN_HTTP_REFUSAL_BODY
    await stream.send_all(
        b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\ncontent-type: application/json\r\n"
        b"content-length: %d\r\n\r\n%b" % (len(body), body)
    )
    await close_write_side_and_drain(stream)


def _describe_handshake_failure(cause: BaseException | None) -> str:
    """Describe why a handshake failed, for the log and for error messages."""
    if isinstance(cause, ssl.SSLCertVerificationError):
        return f"the client's certificate is refused: {cause.verify_message}"
    if isinstance(cause, ssl.SSLError) and cause.reason:
        return _OPENSSL_REASON_TEXTS.get(cause.reason, cause.reason.replace("_", " ").lower())
    return "the client has disconnected"


def _peer_host(stream: trio.SocketStream) -> str:
    try:
        return str(stream.socket.getpeername()[0])
    except OSError:
        return ""
