"""A connection to the source over which the relay forwards one client's SQL statements, after the login."""

import socket
import ssl
from contextlib import suppress
from typing import Final

import trio

from kingbus.mysql.protocol.answers import ServerResponseReader, decode_text_result_set, encode_query_command
from kingbus.mysql.protocol.constants import Command, ServerStatus
from kingbus.mysql.protocol.errors import MySQLError, PacketTooLargeError, ProtocolError
from kingbus.mysql.protocol.packet import frame_payload_as_packets
from kingbus.mysql.protocol.resultset import ResultSet
from kingbus.mysql.servers.connection import SourceConnection
from kingbus.mysql.servers.errors import SourceUnreachableError

SOURCE_READ_BYTES_MAX: Final = 512 << 10
"""The maximum number of bytes read from the source at once. This also limits how much of a forwarded query's result the
relay holds in memory.
"""
_SOCKET_RECV_BYTES: Final = 64 << 10
_COMMAND_SEND_SECONDS_MAX: Final = 3600.0
"""The timeout for sending a client's forwarded command to the source. It is long because the source does not read its
socket while it executes an earlier statement.
"""


class SessionEndedError(SourceUnreachableError):
    """A client's session at the source is over, as opposed to the relay having given up waiting for it."""


def set_short_keepalive(connection: socket.socket | trio.socket.SocketType) -> None:
    """Tune TCP keepalive so that a vanished peer is noticed within half a minute instead of two hours."""
    for name, value in (("TCP_KEEPIDLE", 10), ("TCP_KEEPINTVL", 5), ("TCP_KEEPCNT", 3)):
        with suppress(OSError, AttributeError):
            connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


class PassThroughConnection:
    """A non-blocking connection over which the relay forwards one client's SQL statements to the source server.

    One task may send while another receives, and both raise SourceUnreachableError. `seconds` is the timeout for
    responses that the relay parses itself instead of forwarding them.
    """

    def __init__(self, connection: SourceConnection, *, seconds: float, server_started: int = 0) -> None:
        self._connection = connection
        self.server_started = server_started
        """The Unix time at which the server was started, by its own clock, or 0 if unknown."""
        self.thread_id, self.version = connection.thread_id_and_version
        self._socket = connection.detach_nonblocking_socket()
        self._is_sending = False
        self._listens_since: float | None = None
        self.is_asking = False
        """Whether the relay is waiting for the source's answer to a command that it parses itself, instead of passing
        the answer on to the client.
        """
        self.address = connection.address
        self.seconds = seconds
        self.opened_at = self._sent_at = trio.current_time()
        self.status = ServerStatus.AUTOCOMMIT
        """The MySQL status flags, such as AUTOCOMMIT and IN_TRANS, from the last response of the source that the relay
        has parsed.
        """
        set_short_keepalive(self._socket)

    @property
    def seconds_waiting_for_source(self) -> float:
        """For how many seconds the relay has been waiting for data from the source since the last command, or 0 if it
        is not waiting.
        """
        if self._listens_since is None:
            return 0.0
        return trio.current_time() - max(self._listens_since, self._sent_at)

    @property
    def seconds_since_last_command(self) -> float:
        return trio.current_time() - self._sent_at

    def _connection_lost_error(self, reason: object) -> SessionEndedError:
        return SessionEndedError(f"{self.address}: connection lost ({reason})")

    async def send(self, command: bytes) -> None:
        """Wrap `command` in MySQL packets and send them to the source. Raises SourceUnreachableError."""
        rest = memoryview(frame_payload_as_packets(command, 0)[0])
        self._is_sending, self._sent_at = True, trio.current_time()
        with trio.move_on_after(_COMMAND_SEND_SECONDS_MAX):
            while True:
                try:
                    rest = rest[self._socket.send(rest[:SOURCE_READ_BYTES_MAX]) :]
                except BlockingIOError, ssl.SSLWantWriteError:
                    pass
                except OSError as error:
                    raise self._connection_lost_error(error) from error
                if not rest:
                    self._is_sending = False
                    return
                await trio.lowlevel.wait_writable(self._socket)
        raise self._connection_lost_error("the source has stopped accepting data")

    async def receive_response_bytes(self) -> bytes:
        """Wait for data from the source, and return up to about `SOURCE_READ_BYTES_MAX`. There is no timeout, so the
        caller must limit the wait.
        """
        self._listens_since = trio.current_time()
        try:
            await trio.lowlevel.wait_readable(self._socket)
            while not (block := self._read_available_bytes()):
                await trio.lowlevel.wait_readable(self._socket)
        finally:
            self._listens_since = None
        return block

    def _read_available_bytes(self) -> bytes:
        """Read the data that has arrived, without waiting.

        Each read is larger than a TLS record, so TLS buffers no data that polling the socket would miss.
        """
        pieces: list[bytes] = []
        size, reason = 0, "the source has closed it"
        try:
            while size < SOURCE_READ_BYTES_MAX and (piece := self._socket.recv(_SOCKET_RECV_BYTES)):
                pieces.append(piece)
                size += len(piece)
        except BlockingIOError, ssl.SSLWantReadError:
            reason = ""
        except OSError as error:
            reason = str(error)
        if reason and not pieces:
            raise self._connection_lost_error(reason)
        return b"".join(pieces)

    async def ask(self, command: bytes | str) -> ResultSet | None:
        """Send an SQL statement or a raw protocol command to the source, and return the parsed result set, if any. The
        whole result is held in memory. Raises MySQLError if the source answers with an error.
        """
        return decode_text_result_set(
            await self.send_and_read_response(encode_query_command(command) if isinstance(command, str) else command)
        )

    async def send_and_read_response(self, command: bytes) -> list[bytes]:
        """Send a protocol command to the source, and return the payloads of all response packets, which are held in
        memory. Raises MySQLError if the source answers with an error.
        """
        await self.send(command)
        return await self.read_response_payloads(prepares=command[0] == Command.STMT_PREPARE)

    async def read_response_payloads(self, data: bytes = b"", *, prepares: bool = False) -> list[bytes]:
        """Read the source's response to the last command, and return the payloads of its packets.
        `data` is the part of the response that has already been received.
        """
        reader, self.is_asking = ServerResponseReader(prepares=prepares), True
        with trio.move_on_after(self.seconds):
            try:
                while not reader.feed(data):
                    data = await self.receive_response_bytes()
            except PacketTooLargeError as error:
                raise SourceUnreachableError(f"{self.address}: {error.message}") from error
            except ProtocolError as error:
                # The packet with which MySQL ends an idle session is out of order.
                raise self._connection_lost_error(error.message) from error
            except MySQLError:
                self.is_asking = False
                raise
            self.is_asking = False
            if reader.status is not None:
                self.status = reader.status
            return reader.payloads
        raise self.build_response_timeout_error()

    def build_response_timeout_error(self) -> SourceUnreachableError:
        """Build the error for an answer that has not arrived within `seconds`."""
        return SourceUnreachableError(f"{self.address}: no answer within {self.seconds:.0f} s")

    def close(self, *, is_idle: bool = True) -> None:
        """Close the connection to the source without waiting.

        COM_QUIT is sent only if no statement is running (`is_idle`). Otherwise the unread packet would make the source
        believe that the client is still connected.
        """
        if is_idle and not self._is_sending:
            with suppress(OSError):
                self._socket.send(frame_payload_as_packets(bytes((Command.QUIT,)), 0)[0])
        self._connection.close()
