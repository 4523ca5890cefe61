"""Implements the server's side of TLS on a replica's connection.

trio's own TLS stream always goes through the event loop, even if the socket has free space. This stream can also send
without waiting, which matters when a thousand replicas get the same transaction. Receiving never sends anything:
replies of TLS 1.3 are queued, and sent before the next data.
"""

import ssl
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

import trio

from kingbus.relay.replicas.wire.streams import FINISH_SECONDS_MAX, Stream, get_unwrapped_socket, send_without_waiting

ENCRYPT_CHUNK_BYTES: Final = 512 << 10
"""The maximum bytes that are encrypted for TLS in one step. Larger MySQL packets are split, because each connection
would otherwise hold two full copies in memory, one of them until it is closed.
"""

DECRYPT_CHUNK_BYTES: Final = 16 << 10
"""The most bytes that are decrypted at once: one whole TLS record."""


class TlsServerStream:
    """A TLS connection on top of another stream. It implements `streams.Stream` and `streams.SendsAtOnce`.

    One task may send while another task receives.
    """

    def __init__(self, stream: Stream, context: ssl.SSLContext, *, unread: bytes) -> None:
        """Wrap a client's `stream` for server-side TLS. `unread` has the bytes of the TLS ClientHello that were already
        read from the stream.
        """
        self._stream = stream
        self._socket = get_unwrapped_socket(stream)
        self._came, self._leaves = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._came.write(unread)
        self.tls = context.wrap_bio(self._came, self._leaves, server_side=True)

    async def do_tls_handshake(self) -> None:
        """Perform the server's side of the TLS handshake. On failure, send the client a TLS alert and raise
        trio.BrokenResourceError.
        """
        while True:
            try:
                self.tls.do_handshake()
            except ssl.SSLWantReadError:
                await self.send_remaining_bytes()
                await self._receive_ciphertext()
            except ssl.SSLError as error:
                with suppress(trio.BrokenResourceError), trio.move_on_after(FINISH_SECONDS_MAX):
                    await self.send_remaining_bytes()
                raise trio.BrokenResourceError(f"TLS: {error}") from error
            else:
                break
        if self.tls.version() != "TLSv1.3":
            await self.send_remaining_bytes()
        # With TLS 1.3, the bytes still unsent after the handshake are session tickets. Leave them to go out with the
        # first MySQL response, because some clients do not read until they have sent a request.

    async def _receive_ciphertext(self) -> None:
        data = await self._stream.receive_some(DECRYPT_CHUNK_BYTES)
        if data:
            self._came.write(data)
        else:
            self._came.write_eof()

    @property
    def can_send_nowait(self) -> bool:
        """Whether this TLS connection supports non-blocking writes, which requires that it runs directly on
        a socket.
        """
        return self._socket is not None

    can_send_from_file = can_send_nowait

    def send_nowait(self, data: bytes | bytearray | memoryview) -> bool:
        """Encrypt `data` and send it without blocking. Return False if the socket did not take everything; the caller
        must then call `send_remaining_bytes`.
        """
        self._encrypt_into_send_buffer(data)
        if self._socket is None:
            return False
        leaves = self._leaves.read()
        sent = send_without_waiting(self._socket, leaves)
        if sent == len(leaves):
            return True
        self._leaves.write(leaves[sent:])
        return False

    async def send_remaining_bytes(self) -> None:
        """Send any TLS output that has been encrypted but not yet written to the socket, waiting if necessary."""
        if leaves := self._leaves.read():
            await self._stream.send_all(leaves)

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Encrypt and send all of `data`. After a cancellation nothing more can be sent."""
        view = memoryview(data)
        for start in range(0, len(view), ENCRYPT_CHUNK_BYTES):
            self._encrypt_into_send_buffer(view[start : start + ENCRYPT_CHUNK_BYTES])
            await self.send_remaining_bytes()

    def _encrypt_into_send_buffer(self, data: bytes | bytearray | memoryview) -> None:
        view = memoryview(data)
        try:
            while view:
                view = view[self.tls.write(view) :]
        except ssl.SSLError as error:
            raise trio.BrokenResourceError(f"TLS: {error}") from error

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """Receive and decrypt data from the client. Return b"" if the client has closed the connection, with or without
        a TLS close_notify.
        """
        await trio.lowlevel.checkpoint()
        while True:
            try:
                return self.tls.read(max_bytes or DECRYPT_CHUNK_BYTES)
            except ssl.SSLWantReadError:
                await self._receive_ciphertext()
            except ssl.SSLEOFError:
                return b""
            except ssl.SSLError as error:
                raise trio.BrokenResourceError(f"TLS: {error}") from error

    async def aclose(self) -> None:
        """Close the connection without a TLS shutdown, as MySQL does."""
        await self._stream.aclose()


async def accept_tls(
    stream: Stream, context: ssl.SSLContext, *, unread: bytes
) -> tuple[TlsServerStream, tuple[str, str, Mapping[str, Any] | None]]:
    """Perform the server's TLS handshake on a client connection. Return the TLS stream and a tuple of the protocol
    version, the cipher and the client's certificate (as from `SSLSocket.getpeercert`).

    Raises trio.BrokenResourceError if the handshake fails.
    """
    secure = TlsServerStream(stream, context, unread=unread)
    await secure.do_tls_handshake()
    cipher = secure.tls.cipher()
    negotiated = secure.tls.version() or "", cipher[0] if cipher else "", secure.tls.getpeercert()
    return secure, negotiated
