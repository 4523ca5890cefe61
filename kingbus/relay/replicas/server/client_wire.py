"""Reads and writes a MySQL client's socket on behalf of the protocol parser, with timeouts for sending."""

import secrets

import trio

from kingbus.base.texts import escape_and_truncate
from kingbus.mysql.binlog.mariadb_gtid import MARIADB
from kingbus.mysql.protocol import auth
from kingbus.mysql.protocol.constants import CACHING_SHA2_PASSWORD, MYSQL_NATIVE_PASSWORD, SALT_SIZE
from kingbus.mysql.protocol.errors import MySQLError
from kingbus.mysql.protocol.result_charsets import Charset
from kingbus.mysql.protocol.resultset import ResultSet
from kingbus.mysql.protocol.server import NEED_DATA, ConnectionPhase, NoEventReason, ProtocolEvent, ServerConnection
from kingbus.mysql.protocol.versions import MARIADB_GREETING_PREFIX, parse_server_version
from kingbus.relay.replicas.connections import Connection
from kingbus.relay.replicas.server.client_dump import RECEIVE_BUFFER_BYTES
from kingbus.relay.replicas.server.context import ServerContext
from kingbus.relay.replicas.wire.compressed_stream import CompressedStream
from kingbus.relay.replicas.wire.streams import Stream
from kingbus.relay.state.source_variables import SECURE_TRANSPORT_KEY, SecureTransport

SERVER_VERSION_CHARACTERS_MAX = 60
"""The maximum length of the server version string in the MySQL handshake packet."""

NET_WRITE_TIMEOUT_SECONDS = 60.0
"""The time limit for sending an answer to a client, like MySQL's net_write_timeout. Binlog dumps have a longer limit;
see `streams`.
"""

FINAL_PACKET_SEND_SECONDS_MAX = 1.0
"""The time limit for sending the last packet of a connection that is being closed."""


class ClientGoneError(Exception):
    """The client closed the connection or stopped reading from it."""


class ClientProtocolStream:
    """Combines a MySQL client's socket with the protocol parser for that connection. During the login, `stream` may be
    replaced by a TLS or compressed stream.
    """

    def __init__(self, server: ServerContext, connection: Connection, stream: trio.SocketStream) -> None:
        self.stream: Stream = stream
        self.socket = stream.socket
        self.compressed: CompressedStream | None = None
        self.is_sending = False
        inherits_tls = server.properties.variable(SECURE_TRANSPORT_KEY) == SecureTransport.ON
        self.protocol = ServerConnection(
            server_version=format_handshake_version(server.properties.version),
            thread_id=connection.thread_id,
            salt=auth.make_handshake_salt(secrets.token_bytes(SALT_SIZE)),
            rsa_key=server.rsa_key,
            offer_tls=server.ssl_context is not None,
            require_tls=server.require_tls or (server.ssl_context is not None and inherits_tls),
            auth_plugin=default_auth_plugin_for(server.properties.flavor),
            offer_newer_forms=not server.forwards_queries_to_source,
        )

    async def send(self, data: bytes) -> None:
        with trio.move_on_after(NET_WRITE_TIMEOUT_SECONDS) as deadline:
            self.is_sending = True
            await self.stream.send_all(data)
            self.is_sending = False
        if deadline.cancelled_caught:
            raise ClientGoneError

    async def send_result(self, result: ResultSet, *, binary: bool, charset: Charset) -> None:
        """Send a result as fast as the client reads it. After MySQLError, the caller must end it with that error."""
        await self.send(self.protocol.build_result_set_response(result, binary=binary, charset=charset))
        while result.next_rows is not None and self.protocol.phase is ConnectionPhase.ANSWER:
            rows = await result.next_rows()
            await self.send(self.protocol.build_next_rows(result, rows, binary=binary, charset=charset))

    async def send_final_error(self, error: MySQLError) -> None:
        """Send the client an ERR packet before its connection is closed, waiting at most
        FINAL_PACKET_SEND_SECONDS_MAX.
        """
        if self.is_sending:
            return  # An earlier response was interrupted midway, so an ERR packet would corrupt it.
        with trio.move_on_after(FINAL_PACKET_SEND_SECONDS_MAX, shield=True):
            await self.stream.send_all(self.protocol.build_error_response(error))

    async def event(self) -> ProtocolEvent:
        """Read from the client's socket until the MySQL protocol parser yields an event, such as a login step or a
        command, and return it. Raises ClientGoneError if the client disconnects.

        For a `SendToClient` event, the caller must send its data.
        """
        while isinstance(event := self.protocol.next_event(), NoEventReason):
            assert event is NEED_DATA, "an answer is owed"
            data = await self.stream.receive_some(RECEIVE_BUFFER_BYTES)
            if not data:
                raise ClientGoneError
            self.protocol.receive_data(data)
        return event


def default_auth_plugin_for(flavor: str) -> str:
    """Return the authentication plugin to announce in the MySQL handshake. For MariaDB it is mysql_native_password,
    because MariaDB clients may lack caching_sha2_password.
    """
    return MYSQL_NATIVE_PASSWORD if flavor == MARIADB else CACHING_SHA2_PASSWORD


def format_handshake_version(version: str) -> str:
    """Return the server version string for the MySQL handshake packet. A MariaDB 10 version gets the prefix `5.5.5-`,
    as real MariaDB 10 servers send it for old replicas.
    """
    version = escape_and_truncate(version, SERVER_VERSION_CHARACTERS_MAX)
    read = parse_server_version(version)
    is_prefixed = read.is_mariadb and read.numbers[:1] == (10,)
    return MARIADB_GREETING_PREFIX + version.removeprefix(MARIADB_GREETING_PREFIX) if is_prefixed else version
