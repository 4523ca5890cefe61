"""Moves bytes between a client's socket and the protocol, with deadlines for sending."""

import secrets

import trio

from kingbus.binlog.mariadb_gtid import MARIADB
from kingbus.mysql import auth
from kingbus.mysql.constants import (
    CACHING_SHA2_PASSWORD,
    MYSQL_NATIVE_PASSWORD,
    SALT_SIZE,
)
from kingbus.mysql.errors import (
    MySQLError,
)
from kingbus.mysql.server import (
    NEED_DATA,
    Event,
    NoEventReason,
    ServerConnection,
)
from kingbus.mysql.versions import MARIADB_GREETING_PREFIX, parse_server_version
from kingbus.replicas.connections import Connection
from kingbus.replicas.server.client_dump import RECEIVE_BUFFER_BYTES
from kingbus.replicas.server.context import ServerContext
from kingbus.replicas.wire.compressed_stream import CompressedStream
from kingbus.replicas.wire.streams import Stream
from kingbus.texts import escape_and_truncate

VERSION_CHARACTERS_MAX = 60
"""MySQL's limit for the version string."""

NET_WRITE_TIMEOUT_SECONDS = 60.0
"""The time limit for sending an answer to a client, like MySQL's net_write_timeout. Binlog dumps
have a longer limit; see `streams`.
"""

FINAL_PACKET_SECONDS_MAX = 1.0
"""The time limit for sending the last packet of a connection that is being closed."""


class ClientGoneError(Exception):
    """The client closed the connection or stopped reading from it."""


class ClientProtocolStream:
    """A client's byte stream and protocol state. The login wraps `stream` in TLS or compression."""

    def __init__(
        self, server: ServerContext, connection: Connection, stream: trio.SocketStream
    ) -> None:
        self.stream: Stream = stream
        self.socket = stream.socket
        self.compressed: CompressedStream | None = None
        self.is_sending = False
        self.protocol = ServerConnection(
            server_version=greeting_version(server.properties.version),
            thread_id=connection.thread_id,
            salt=auth.make_salt(secrets.token_bytes(SALT_SIZE)),
            rsa_key=server.rsa_key,
            offer_tls=server.ssl_context is not None,
            require_tls=server.require_tls,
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

    async def send_final_error(self, error: MySQLError) -> None:
        """Send an error as the last packet of the connection, if the client still reads."""
        if self.is_sending:
            return  # Send nothing, because the error would land inside an unfinished answer.
        with trio.move_on_after(FINAL_PACKET_SECONDS_MAX, shield=True):
            await self.stream.send_all(self.protocol.send_error(error))

    async def event(self) -> Event:
        """Read until the protocol has an event, and return it. Raises ClientGoneError.

        If the event is a `Send`, the caller has to send its data.
        """
        while isinstance(event := self.protocol.next_event(), NoEventReason):
            assert event is NEED_DATA, "an answer is owed"
            data = await self.stream.receive_some(RECEIVE_BUFFER_BYTES)
            if not data:
                raise ClientGoneError
            self.protocol.receive_data(data)
        return event


def default_auth_plugin_for(flavor: str) -> str:
    """Return the login plugin for the greeting. MariaDB's clients may lack MySQL's default."""
    return MYSQL_NATIVE_PASSWORD if flavor == MARIADB else CACHING_SHA2_PASSWORD


def greeting_version(version: str) -> str:
    """Return the version for the greeting, with the prefix that MariaDB 10 adds for old
    replicas.
    """
    version = escape_and_truncate(version, VERSION_CHARACTERS_MAX)
    read = parse_server_version(version)
    is_prefixed = read.is_mariadb and read.numbers[:1] == (10,)
    return (
        MARIADB_GREETING_PREFIX + version.removeprefix(MARIADB_GREETING_PREFIX)
        if is_prefixed
        else version
    )
