"""Extends PyMySQL with TLS modes, protection of the password, and compression.

This module uses private parts of PyMySQL (`_sock`, `_execute_command`, the TLS fields), which is why PyMySQL is pinned
to a minor version.
"""

import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from functools import lru_cache
from ssl import CERT_NONE, CERT_REQUIRED, PROTOCOL_TLS_CLIENT, SSLContext
from typing import Any, Final, NoReturn, Protocol, TypeAlias, cast

import pymysql
import pymysql.cursors
from pymysql.connections import Connection
from pymysql.constants import CLIENT, CR
from pymysql.protocol import FieldDescriptorPacket, MysqlPacket

from kingbus.base.pb.command_pb2 import TlsOptions
from kingbus.mysql.protocol.compression import ZSTD_LEVEL_DEFAULT, CompressionAlgorithm, codec
from kingbus.mysql.protocol.constants import CHARSET_UTF8MB4, Capability
from kingbus.mysql.protocol.versions import parse_server_version
from kingbus.mysql.servers.wire.clear_login import (
    VERIFYING_TLS_MODES,
    RequestedPasswordForm,
    check_password_fits_rsa_key,
    check_password_may_be_sent,
    get_password_form_for_plugin,
)
from kingbus.mysql.servers.wire.compressed_socket import CompressedSocket
from kingbus.mysql.servers.wire.parsec import PARSEC_PLUGIN_NAME, ParsecLogin

DriverConnection: TypeAlias = "Connection[Any]"

CR_COMPRESSION_WRONGLY_CONFIGURED: Final = 2066
SSL_REQUEST_BYTES: Final = 32
_FULL_AUTH_REQUEST_PACKET: Final = b"\x01\x04"
"""The packet with which `caching_sha2_password` asks for the password of a user that is not in its cache."""
_PUBLIC_KEY_PACKET_START: Final = b"\x01-----BEGIN "
_CACHED_COLUMN_BYTES_MAX: Final = 512
_HANDSHAKE_CHARSET_OFFSET: Final = 8
_UTF8MB4_GENERAL_CI_ID: Final = 45


class Parts(Protocol):
    """The private attributes and methods of PyMySQL's Connection that kingbus uses."""

    _sock: socket.socket | CompressedSocket | None
    _rfile: Any
    _read_timeout: float | None
    server_capabilities: int
    _ssl_required: bool
    _secure: bool
    server_status: int
    server_version: str
    server_thread_id: tuple[int]
    client_flag: int
    ssl: bool
    ctx: SSLContext

    def connect(self, sock: socket.socket) -> None: ...
    def query(self, sql: str) -> int: ...
    def _execute_command(self, command: int, sql: bytes) -> None: ...
    def _read_ok_packet(self) -> object: ...
    def _read_packet(self) -> Any: ...
    def _force_close(self) -> None: ...


@dataclass(slots=True)
class LoginProgress:
    """Records whether a login attempt has connected and has received the server's greeting, so that a caller that gives
    up waiting can tell where the login hung.
    """

    is_waiting_for_token: bool = False
    is_connected: bool = False
    has_received_server_greeting: bool = False

    @contextmanager
    def track_current_login(self) -> Iterator[None]:
        """Record in this object the progress of the login that the current task makes inside the context."""
        token = _login_progress_context.set(self)
        try:
            yield
        finally:
            _login_progress_context.reset(token)


_login_progress_context: ContextVar[LoginProgress] = ContextVar("login progress")


@contextmanager
def waiting_for_token() -> Iterator[None]:
    """Record that the current login has not asked the server yet. The record stays if the block is cancelled."""
    progress = _login_progress_context.get(LoginProgress())
    progress.is_waiting_for_token = True
    yield
    progress.is_waiting_for_token = False


def _parse_column(data: bytes, encoding: str) -> FieldDescriptorPacket:
    """Parse a column's description, or reuse it. Polls get the same ones each time, SHOW REPLICA STATUS about 60."""
    parse = _parse_short_column if len(data) <= _CACHED_COLUMN_BYTES_MAX else FieldDescriptorPacket
    return parse(data, encoding)


_parse_short_column = lru_cache(maxsize=512)(FieldDescriptorPacket)


class PasswordWithholdingConnection(Connection):
    """A PyMySQL connection that refuses to send the actual password to an untrusted server. PyMySQL alone would send it
    in whatever form the server demands.

    Connecting raises SourceRefusedError in that case. The module `clear_login` has the rules.
    """

    _auth_plugin_name: str
    _secure: bool
    server_capabilities: int

    sets_names = True
    """Whether the login ends with SET NAMES."""
    check_clear_text: Callable[[], None] | None = None
    """Called before the login at a server that offers no TLS, and may raise."""

    def __init__(self, *, is_trusted: bool, tls_mode: str, **options: Any) -> None:
        self._is_trusted = is_trusted
        self._tls_mode = tls_mode
        self._is_logging_in = False
        super().__init__(auth_plugin_map={PARSEC_PLUGIN_NAME: ParsecLogin}, **options)

    def set_character_set(self, charset: str, collation: str | None = None) -> None:
        if self.sets_names:
            cast("Any", super()).set_character_set(charset, collation)

    def _check_password_demand(self, demand: RequestedPasswordForm) -> None:
        if self.password:
            check_password_may_be_sent(
                demand, is_trusted=self._is_trusted, tls_mode=self._tls_mode, is_encrypted=self._secure
            )

    def _get_server_information(self) -> None:
        progress = _login_progress_context.get(LoginProgress())
        progress.is_connected = True
        super()._get_server_information()  # type: ignore[misc]
        progress.has_received_server_greeting = True

    def _request_authentication(self) -> None:
        if self.check_clear_text is not None and not self.server_capabilities & CLIENT.SSL:
            self.check_clear_text()
        # With the plugin sha256_password, the first login packet already carries the actual password, so check now
        # whether the server may have it.
        if self._auth_plugin_name == "sha256_password":
            self._check_password_demand(RequestedPasswordForm.PASSWORD)
        self._is_logging_in = True
        try:
            super()._request_authentication()  # type: ignore[misc]
        finally:
            self._is_logging_in = False

    def _process_auth(self, plugin_name: bytes, *rest: Any) -> Any:
        self._check_password_demand(get_password_form_for_plugin(plugin_name.decode("latin-1")))
        return super()._process_auth(plugin_name, *rest)  # type: ignore[misc]

    def _read_packet(self, kind: Any = MysqlPacket) -> Any:
        parse = _parse_column if kind is FieldDescriptorPacket else kind
        packet = super()._read_packet(parse)  # type: ignore[no-untyped-call]
        if self._is_logging_in and packet.get_all_data().startswith(_FULL_AUTH_REQUEST_PACKET):
            self._check_password_demand(RequestedPasswordForm.PASSWORD)
        if self._is_logging_in and not self._secure and packet.get_all_data().startswith(_PUBLIC_KEY_PACKET_START):
            self._check_public_key(packet.get_all_data()[1:])
        return packet

    def _check_public_key(self, pem: bytes) -> None:
        # Import cryptography only here, because it loads slowly and few logins need it.
        from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey
        from cryptography.hazmat.primitives.serialization import load_pem_public_key

        if isinstance(key := load_pem_public_key(pem), RSAPublicKey):
            check_password_fits_rsa_key(self.password, key.key_size)


class CompressedConnection(PasswordWithholdingConnection):
    """Adds the compressed protocol, which starts after the login and which PyMySQL lacks."""

    def __init__(self, algorithm: CompressionAlgorithm, **options: Any) -> None:
        super().__init__(**options)
        self._algorithm = algorithm
        self._adds_level = False
        flag = Capability.ZSTD_COMPRESSION_ALGORITHM
        self._capability = Capability.COMPRESS if algorithm is CompressionAlgorithm.ZLIB else flag

    def _request_authentication(self) -> None:
        parts = cast("Parts", self)
        if not parts.server_capabilities & self._capability:
            raise pymysql.err.OperationalError(
                CR_COMPRESSION_WRONGLY_CONFIGURED, f"the source does not offer {self._algorithm.value} compression"
            )
        parts.client_flag |= self._capability
        self._adds_level = self._algorithm is CompressionAlgorithm.ZSTD
        super()._request_authentication()
        assert isinstance(parts._sock, socket.socket)  # noqa: SLF001
        compressed = CompressedSocket(parts._sock, codec(self._algorithm))  # noqa: SLF001
        parts._rfile.close()  # noqa: SLF001
        parts._sock = parts._rfile = compressed  # noqa: SLF001

    def write_packet(self, payload: bytes) -> None:
        """Write a packet, appending the compression level to the handshake response if zstd is used."""
        if self._adds_level and len(payload) != SSL_REQUEST_BYTES:
            self._adds_level = False
            payload += bytes((ZSTD_LEVEL_DEFAULT,))
        super().write_packet(payload)


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientSessionOptions:
    """The capability flags and the character set that a client chose when it logged in to the relay. The relay uses the
    same ones to forward that client's statements to the source.
    """

    capability_flags: int = 0
    charset: int = _UTF8MB4_GENERAL_CI_ID


class ClientProxyConnection(PasswordWithholdingConnection):
    """A connection to the source that logs in with the capabilities and character set of the relay's client."""

    def __init__(self, traits: ClientSessionOptions, **options: Any) -> None:
        super().__init__(client_flag=int(traits.capability_flags), **options)
        self._collation_id: int | None = traits.charset

    def write_packet(self, payload: bytes) -> None:
        """Write a MySQL packet. In the login packets, replace the collation id with the one that the relay's client
        chose, because PyMySQL can only send a character set's default collation.
        """
        collation, version = self._collation_id, cast("Parts", self).server_version
        if collation is not None:
            if collation == CHARSET_UTF8MB4 and parse_server_version(version).is_mariadb_or_mysql_before(8):
                # Use utf8mb4_general_ci on MariaDB and on MySQL before 8.0, which lack the collation that the relay's
                # greeting offers.
                collation = _UTF8MB4_GENERAL_CI_ID
            payload = (
                payload[:_HANDSHAKE_CHARSET_OFFSET] + bytes((collation,)) + payload[_HANDSHAKE_CHARSET_OFFSET + 1 :]
            )
            if len(payload) != SSL_REQUEST_BYTES:
                self._collation_id = None
        super().write_packet(payload)

    def set_character_set(self, charset: str, collation: str | None = None) -> None:
        """Do nothing. PyMySQL calls this method after the login to send SET NAMES, which would override the collation
        that the relay's client chose.
        """


def list_sessions(connection: DriverConnection) -> list[dict[str, Any]]:
    """Return the rows of SHOW PROCESSLIST, or none if the server refuses it."""
    try:
        with connection.cursor(pymysql.cursors.DictCursor) as cursor:
            cursor.execute("SHOW PROCESSLIST")
            return list(cursor.fetchall())
    except pymysql.err.MySQLError:
        if not connection.open:
            raise
        return []


def close_as_lost(connection: DriverConnection, reason: str) -> NoReturn:
    """Close the connection, and raise what PyMySQL raises for a query that gets no answer."""
    connection.close()
    raise pymysql.err.OperationalError(CR.CR_SERVER_LOST, reason)


def enable_connection_tls(parts: Parts, tls: TlsOptions, context: SSLContext) -> None:
    """Enable TLS with `context` by setting PyMySQL's private fields. PyMySQL's public options cannot combine optional
    TLS (the mode `preferred`) with a certificate.
    """
    parts.ctx = context
    parts.ssl = True
    parts._ssl_required = (tls.mode or "preferred") != "preferred"  # noqa: SLF001
    if parts._ssl_required:  # noqa: SLF001
        parts.client_flag |= CLIENT.SSL


def create_bare_tls_context(tls: TlsOptions) -> SSLContext:
    """Create the TLS context for this mode, without loading any certificate files."""
    mode = tls.mode or "preferred"
    # Python's default context is not used, because its strict checks reject the certificates that MySQL generates.
    context = SSLContext(PROTOCOL_TLS_CLIENT)
    # Use OpenSSL's default ciphers, as a real replica does, because Python's default list has none in common with MySQL
    # 8.0.12.
    context.set_ciphers("DEFAULT")
    context.check_hostname = mode == "verify-identity"
    verifies = mode in VERIFYING_TLS_MODES
    context.verify_mode = CERT_REQUIRED if verifies else CERT_NONE
    if verifies and not tls.ca:
        context.load_default_certs()
    return context
