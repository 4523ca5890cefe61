"""Implements TLS for the connections between nodes, reading and writing many TLS records with one system call.

On a socket, OpenSSL would read and write each 16 KiB record separately, and wake the other side for each. So OpenSSL
works on memory buffers here, and this module does the socket I/O. It must not depend on who may connect.
"""

import socket
import ssl
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, Self

import trio

from kingbus.transport.codec import Buffer, drop_sent
from kingbus.transport.errors import TlsError

CLUSTER_NAME: Final = "cluster.kingbus.internal"
"""The TLS server name (SNI) that a connecting node sends to ask for the peer's certificate from the cluster's built-in
certificate authority, instead of a certificate for the peer's host name.
"""
TURN_BYTES: Final = 1 << 20
"""A TLS stream receives or sends at most this many bytes, about a millisecond of work, before it lets other tasks on
the event loop run.
"""
TURN_BYTES_MIN: Final = 64 << 10
"""After sending fewer than this many bytes, a TLS stream does not yield to the event loop. The caller soon waits
anyway, and an extra loop iteration would cost more than sending a small message such as a heartbeat.
"""
SEND_BYTES: Final = 256 << 10
"""The maximum number of bytes that are encrypted for one `send` call on a TLS connection: enough for many TLS records,
but small enough to stay in the CPU cache.
"""
RECEIVE_BYTES_FIRST: Final = 32 << 10
RECEIVE_BYTES_MAX: Final = 256 << 10
"""The size up to which a TLS connection's receive buffer grows. The buffer starts smaller, and doubles whenever one
`recv` call fills it.
"""
_CLOSE_WAIT_AFTER_ALERT_SECONDS: Final = 1.0
_TLS_SIGNATURE_BYTES: Final = 3
_TLS_RECORD_BYTES_MAX: Final = 16 << 10

_ALERT_EXPLANATIONS: Final = {
    "TLSV1_ALERT_UNKNOWN_CA": "its authority is not trusted there",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": "it has expired according to the clock there",
    "SSLV3_ALERT_BAD_CERTIFICATE": "it is not valid there; compare the clocks",
    "SSLV3_ALERT_UNSUPPORTED_CERTIFICATE": "it is not valid for clients",
    "SSLV3_ALERT_CERTIFICATE_UNKNOWN": "it is not valid there",
    "TLSV13_ALERT_CERTIFICATE_REQUIRED": "it is missing",
}
"""Maps each TLS alert with which another node rejects this node's certificate to an explanation for the log."""
_UNTRUSTED_AUTHORITY_TEXT: Final = "its authority is not trusted here"
_VERIFY_ERROR_EXPLANATIONS: Final = {
    9: "it is not valid yet; compare the clocks",
    10: "it has expired; compare the clocks",
    18: _UNTRUSTED_AUTHORITY_TEXT,
    19: _UNTRUSTED_AUTHORITY_TEXT,
    20: _UNTRUSTED_AUTHORITY_TEXT,
}
"""Maps OpenSSL's error numbers for a failed certificate check (X509_V_ERR_...) to explanations for the log."""
_HANDSHAKE_CLOSED_TEXT: Final = "the other side closed the connection during the TLS handshake"
_TLS_ERROR_EXPLANATIONS: Final = {
    "WRONG_VERSION_NUMBER": "the other side does not speak TLS",
    "HTTP_REQUEST": "an HTTP client connected to the peer port",
    "UNSUPPORTED_PROTOCOL": "the other side supports only versions older than TLS 1.3",
    "TLSV1_ALERT_PROTOCOL_VERSION": "the other side does not support TLS 1.3",
}


def client_context(authorities: str) -> ssl.SSLContext:
    """Build the TLS context for connecting to other kingbus nodes, trusting the CA certificates in `authorities` (PEM).

    Host names are not checked, because a node's address may change. If `authorities` is empty, any server certificate
    is accepted.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    if authorities:
        context.load_verify_locations(cadata=authorities)
    else:
        context.verify_mode = ssl.CERT_NONE
    return context


def server_context(authorities: str) -> ssl.SSLContext:
    """Build the TLS context for connections from other kingbus nodes. A client certificate is optional, but if one is
    presented, it must be signed by a CA in `authorities` (PEM). If `authorities` is empty, no certificate is requested.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.num_tickets = 0  # Send no session tickets, because members never resume TLS sessions.
    if authorities:
        context.load_verify_locations(cadata=authorities)
        context.verify_mode = ssl.CERT_OPTIONAL
    return context


async def begins_with_tls(stream: trio.SocketStream) -> bool:
    """Peek at the first three bytes of an incoming connection, without consuming them, and return whether they start a
    TLS handshake.

    An unencrypted kingbus connection cannot begin with these bytes: it starts with a length field, and that length
    would be far too large for its first message.
    """
    connected = stream.socket
    connected.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, _TLS_SIGNATURE_BYTES)
    try:
        await trio.lowlevel.wait_readable(connected)
        head = await connected.recv(_TLS_SIGNATURE_BYTES, socket.MSG_PEEK)
    finally:
        connected.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, 1)
    return len(head) == _TLS_SIGNATURE_BYTES and head[:2] == b"\x16\x03" and head[2] > 0


class TlsStream(trio.abc.Stream):
    """A TLS connection between two nodes, as a trio stream. One task may send while another task receives.

    `certificate` is the other side's certificate (DER) if it was verified, and otherwise empty. `shown` is the
    certificate that the other side presented, verified or not.
    """

    def __init__(self, connected: socket.socket, context: ssl.SSLContext, host: str | None) -> None:
        self.socket = connected
        self.certificate = self.shown = b""
        self._came, self._leaves = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._came, self._leaves, server_side=host is None, server_hostname=host)
        self._received = memoryview(bytearray(RECEIVE_BYTES_FIRST))
        self._is_drained = False
        self.is_empty = False
        """Whether all data received on this TLS connection has been consumed, so that none waits in the socket or in
        OpenSSL's buffers.
        """
        self._has_ended = False
        self._unsent = memoryview(b"")
        self._unsent_plain = 0

    @classmethod
    async def handshake(cls, stream: trio.SocketStream, context: ssl.SSLContext, *, host: str | None = None) -> Self:
        """Take over the socket of `stream`, perform the TLS handshake, and return the encrypted stream. With `host`,
        act as the client and send that server name; without it, act as the server.

        If the handshake fails, the socket is closed, and TlsError or OSError is raised.
        """
        plain = socket.socket(fileno=stream.socket.detach())
        try:
            plain.setblocking(False)
            made = cls(plain, context, host)
        except BaseException:
            plain.close()
            raise
        try:
            await made._perform_handshake()
        except ssl.SSLError as error:
            await made._send_alert_and_await_close()
            raise TlsError(explained(error), is_silent=_is_connection_closed_error(error)) from None
        except ConnectionResetError, BrokenPipeError:
            await made.aclose()
            raise TlsError(_HANDSHAKE_CLOSED_TEXT, is_silent=True) from None
        except BaseException:
            await made.aclose()
            raise
        made.shown = made._tls.getpeercert(binary_form=True) or b""
        if context.verify_mode != ssl.CERT_NONE:
            made.certificate = made.shown
        return made

    async def _perform_handshake(self) -> None:
        while True:
            try:
                self._tls.do_handshake()
            except ssl.SSLWantReadError:
                await self._send_pending_handshake_data()
                await trio.lowlevel.wait_readable(self.socket)
                with suppress(BlockingIOError):
                    if not self._feed_socket_data_to_openssl():
                        self._came.write_eof()
            else:
                await self._send_pending_handshake_data()
                return

    async def _send_pending_handshake_data(self) -> None:
        """Send the handshake messages and alerts that OpenSSL has produced."""
        own = self._leaves.read()
        while own:
            await trio.lowlevel.wait_writable(self.socket)
            with suppress(BlockingIOError):
                own = own[self.socket.send(own) :]

    async def _send_alert_and_await_close(self) -> None:
        """After a failed TLS handshake, send the alert that tells the other side why, and wait up to a second for that
        side to close first. Closing at once could reset the connection and discard the alert.
        """
        try:
            with trio.move_on_after(_CLOSE_WAIT_AFTER_ALERT_SECONDS), suppress(OSError):
                await self._send_pending_handshake_data()
                self.socket.shutdown(socket.SHUT_WR)
                while True:
                    await trio.lowlevel.wait_readable(self.socket)
                    if not self.socket.recv_into(self._received):
                        break
        finally:
            await self.aclose()

    async def receive_into(self, space: memoryview) -> int:
        """Wait for data on the TLS connection, decrypt it into `space`, and return the number of bytes. Returns 0 if
        the other side has closed the connection.
        """
        has_waited = False
        if not self.is_empty:
            await trio.lowlevel.checkpoint_if_cancelled()
        while True:
            if self.is_empty:
                await trio.lowlevel.wait_readable(self.socket.fileno())
                self._is_drained, has_waited = False, True
            count = self._decrypt_available_bytes(space[:TURN_BYTES])
            if count or self._has_ended:
                if not has_waited:
                    await trio.lowlevel.cancel_shielded_checkpoint()
                return count

    def receive_record(self) -> bytes:
        """Receive and decrypt the next TLS record without waiting. Call this only if `is_empty` was true and the socket
        has since become readable.

        Returns empty bytes if no whole record has arrived. The caller then continues with `receive_into`, which also
        detects the end of the stream.
        """
        self._is_drained = self.is_empty = False
        try:
            record = self._tls.read(_TLS_RECORD_BYTES_MAX) if self._feed_socket_data_to_openssl() else b""
        except BlockingIOError, ssl.SSLWantReadError:
            return b""
        except ssl.SSLError as error:
            self._try_send_tls_alert()
            raise TlsError(explained(error)) from None
        self._has_ended = not record
        self.is_empty = self._is_drained and not (self._has_ended or self._came.pending)
        return record

    def _decrypt_available_bytes(self, space: memoryview) -> int:
        """Decrypt the TLS data that has already arrived into the buffer `space`, without waiting, and return the number
        of decrypted bytes.

        The result is 0 if nothing has arrived yet, or if the connection was closed.
        """
        count, room = 0, len(space)
        # Ask OpenSSL for leftover decrypted bytes only if the previous read did not drain the stream, which happens
        # when that read filled the caller's buffer.
        is_held, self.is_empty = not self.is_empty and self._tls.pending() > 0, False
        try:
            while count < room:
                if is_held or self._came.pending:
                    is_held = False
                    try:
                        # Ignore the type error, because typeshed lacks the form of `read` that fills a buffer.
                        received: int = self._tls.read(room - count, space[count:])  # type: ignore[assignment]
                    except ssl.SSLWantReadError:
                        # Read more from the socket, because only a part of a TLS record has arrived.
                        continue
                    if not received:
                        self._has_ended = True
                        break
                    count += received
                elif self._is_drained:
                    self.is_empty = True
                    break
                elif not self._feed_socket_data_to_openssl():
                    self._has_ended = True
                    break
        except BlockingIOError:
            self._is_drained = self.is_empty = True
        except ssl.SSLError as error:
            self._try_send_tls_alert()
            raise TlsError(explained(error)) from None
        return count

    def _feed_socket_data_to_openssl(self) -> int:
        """Read the available encrypted bytes from the socket into OpenSSL's input buffer, and return their number,
        which is 0 at the end of the stream. Raises BlockingIOError if no data is available.
        """
        space = self._received
        received = self.socket.recv_into(space)
        self._came.write(space[:received])
        self._is_drained = received < len(space)
        if not self._is_drained and received < RECEIVE_BYTES_MAX:
            self._received = memoryview(bytearray(2 * received))
        return received

    def _try_send_tls_alert(self) -> None:
        """After a TLS error, try to send OpenSSL's alert, which tells the other side why the connection is being
        closed. The alert is skipped if sending would block or other data is still unsent.
        """
        if not self._unsent:
            with suppress(OSError):
                self.socket.send(self._leaves.read())

    async def send_some(self, buffers: Sequence[Buffer]) -> int:
        """Encrypt and send as much of `buffers` as the socket accepts, and return how many of their bytes were
        completely sent, which may be 0.

        Some further bytes may already be encrypted, so the next call must pass exactly the remaining data. If this call
        is cancelled, the connection can send nothing more.
        """
        await trio.lowlevel.checkpoint_if_cancelled()
        if self._unsent:
            await trio.lowlevel.wait_writable(self.socket)
        count = self.send_now(buffers)
        if self._unsent or count >= TURN_BYTES_MIN:
            await trio.lowlevel.cancel_shielded_checkpoint()
        return count

    def send_now(self, buffers: Sequence[Buffer]) -> int:
        """Encrypt and send as much of `buffers` as the socket accepts without waiting, and return how many of their
        bytes were completely sent.
        """
        rest, count = buffers, 0
        try:
            while rest and count < TURN_BYTES:
                if not self._unsent:
                    self._encrypt_next_buffers(rest)
                self._unsent = self._unsent[self.socket.send(self._unsent) :]
                if self._unsent:
                    break
                count += self._unsent_plain
                rest = drop_sent(rest, self._unsent_plain)
        except BlockingIOError:
            pass
        except ssl.SSLError as error:
            raise TlsError(explained(error)) from None
        return count

    def send_small(self, data: bytes) -> int:
        """Encrypt `data` and write it to the socket without waiting. Returns the length of `data` if all of it was
        sent. Otherwise returns 0, and the caller must pass the same data to `send_some` to finish.

        Call this only while no other send is in progress.
        """
        try:
            size = self._tls.write(data)
        except ssl.SSLError as error:
            raise TlsError(explained(error)) from None
        self._unsent, self._unsent_plain = memoryview(self._leaves.read()), size
        try:
            self._unsent = self._unsent[self.socket.send(self._unsent) :]
        except BlockingIOError:
            return 0
        return 0 if self._unsent else size

    def _encrypt_next_buffers(self, buffers: Sequence[Buffer]) -> None:
        size = 0
        for buffer in buffers:
            view = memoryview(buffer)[: SEND_BYTES - size]
            size += len(view)
            while view:
                view = view[self._tls.write(view) :]
            if size == SEND_BYTES:
                break
        self._unsent, self._unsent_plain = memoryview(self._leaves.read()), size

    async def send_all(self, data: Buffer) -> None:
        rest: Sequence[Buffer] = [data] if data else []
        while rest:
            rest = drop_sent(rest, await self.send_some(rest))

    async def wait_send_all_might_not_block(self) -> None:
        await trio.lowlevel.wait_writable(self.socket)

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        space = memoryview(bytearray(max_bytes or TURN_BYTES >> 4))
        return bytes(space[: await self.receive_into(space)])

    async def aclose(self) -> None:
        """Close the socket at once, without sending TLS's close_notify alert or waiting for unsent data."""
        if self.socket.fileno() != -1:
            trio.lowlevel.notify_closing(self.socket)
            self.socket.close()
        await trio.lowlevel.checkpoint()


def explained(error: ssl.SSLError) -> str:
    """Translate an OpenSSL error on a connection between nodes into a plain explanation for the log, such as that a
    certificate has expired.
    """
    if isinstance(error, ssl.SSLCertVerificationError):
        doubt = _VERIFY_ERROR_EXPLANATIONS.get(error.verify_code, error.verify_message)
        return f"the TLS certificate of the other side is refused by this node: {doubt}"
    reason = error.reason or ""
    if reason in _ALERT_EXPLANATIONS:
        return f"this member's certificate is refused: {_ALERT_EXPLANATIONS[reason]}"
    if _is_connection_closed_error(error):
        return _HANDSHAKE_CLOSED_TEXT
    return _TLS_ERROR_EXPLANATIONS.get(reason) or f"TLS: {reason.lower().replace('_', ' ') or error}"


def _is_connection_closed_error(error: ssl.SSLError) -> bool:
    return isinstance(error, (ssl.SSLEOFError, ssl.SSLZeroReturnError))
