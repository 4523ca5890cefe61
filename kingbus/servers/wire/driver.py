"""What kingbus adds to PyMySQL: TLS modes, a guard for the password, and compression.

The private parts that this uses (`_sock`, `_execute_command`, the TLS fields) are why PyMySQL is
pinned to a minor version.
"""

import socket
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from ssl import CERT_NONE, CERT_REQUIRED, PROTOCOL_TLS_CLIENT, SSLContext
from typing import Any, Final, Protocol, cast

import pymysql
from pymysql.connections import Connection
from pymysql.constants import CLIENT

from kingbus.mysql.compression import ZSTD_LEVEL_DEFAULT, Algorithm, codec
from kingbus.mysql.constants import CHARSET_UTF8MB4, Capability
from kingbus.mysql.versions import version_of
from kingbus.pb.command_pb2 import TlsOptions
from kingbus.servers.wire.clear_login import VERIFYING, Demand, check_demand, demand_of
from kingbus.servers.wire.compressed_socket import CompressedSocket
from kingbus.servers.wire.parsec import PLUGIN, ParsecLogin

CR_COMPRESSION_WRONGLY_CONFIGURED: Final = 2066
SSL_REQUEST_BYTES: Final = 32
_FULL_AUTHENTICATION: Final = b"\x01\x04"
"""How `caching_sha2_password` asks for the password of a user that is not in its cache."""
_CHARSET_AT: Final = 8
_UTF8MB4_GENERAL: Final = 45


class Parts(Protocol):
    """The private parts of PyMySQL's Connection that are used."""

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
    """How far a login has got, for a caller that does not wait for its end."""

    is_connected: bool = False
    is_greeted: bool = False

    @contextmanager
    def noted(self) -> Iterator[None]:
        """Follow the login that this task makes inside the context."""
        token = _progress.set(self)
        try:
            yield
        finally:
            _progress.reset(token)


_progress: ContextVar[LoginProgress] = ContextVar("login progress")


class GuardedConnection(Connection):
    """Asks `clear_login` before each step of the login; PyMySQL alone sends whatever is demanded.

    Connecting raises SourceRefusedError if the server asks for more than it may have.
    """

    _auth_plugin_name: str
    _secure: bool

    def __init__(self, *, is_trusted: bool, tls_mode: str, **options: Any) -> None:
        self._is_trusted = is_trusted
        self._tls_mode = tls_mode
        self._is_logging_in = False
        super().__init__(auth_plugin_map={PLUGIN: ParsecLogin}, **options)

    def _check(self, demand: Demand) -> None:
        if self.password:
            check_demand(
                demand,
                is_trusted=self._is_trusted,
                tls_mode=self._tls_mode,
                is_encrypted=self._secure,
            )

    def _get_server_information(self) -> None:
        progress = _progress.get(LoginProgress())
        progress.is_connected = True
        super()._get_server_information()  # type: ignore[misc]
        progress.is_greeted = True

    def _request_authentication(self) -> None:
        if self._auth_plugin_name == "sha256_password":  # it is in the first response already
            self._check(Demand.PASSWORD)
        self._is_logging_in = True
        try:
            super()._request_authentication()  # type: ignore[misc]
        finally:
            self._is_logging_in = False

    def _process_auth(self, plugin_name: bytes, *rest: Any) -> Any:
        self._check(demand_of(plugin_name.decode("latin-1")))
        return super()._process_auth(plugin_name, *rest)  # type: ignore[misc]

    def _read_packet(self, *kind: Any) -> Any:
        packet = super()._read_packet(*kind)  # type: ignore[no-untyped-call]
        if self._is_logging_in and packet.get_all_data().startswith(_FULL_AUTHENTICATION):
            self._check(Demand.PASSWORD)
        return packet


class CompressedConnection(GuardedConnection):
    """Adds the compressed protocol, which starts after the login and which PyMySQL lacks."""

    def __init__(self, algorithm: Algorithm, **options: Any) -> None:
        super().__init__(**options)
        self._algorithm = algorithm
        self._adds_level = False
        flag = Capability.ZSTD_COMPRESSION_ALGORITHM
        self._capability = Capability.COMPRESS if algorithm is Algorithm.ZLIB else flag

    def _request_authentication(self) -> None:
        parts = cast("Parts", self)
        if not parts.server_capabilities & self._capability:
            raise pymysql.err.OperationalError(
                CR_COMPRESSION_WRONGLY_CONFIGURED,
                f"the source does not offer {self._algorithm.value} compression",
            )
        parts.client_flag |= self._capability
        self._adds_level = self._algorithm is Algorithm.ZSTD
        super()._request_authentication()
        assert isinstance(parts._sock, socket.socket)  # noqa: SLF001
        compressed = CompressedSocket(parts._sock, codec(self._algorithm))  # noqa: SLF001
        parts._rfile.close()  # noqa: SLF001
        parts._sock, parts._rfile = compressed, _File(compressed)  # noqa: SLF001

    def write_packet(self, payload: bytes) -> None:
        """With zstd the handshake response ends with the compression level."""
        if self._adds_level and len(payload) != SSL_REQUEST_BYTES:
            self._adds_level = False
            payload += bytes((ZSTD_LEVEL_DEFAULT,))
        super().write_packet(payload)


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientTraits:
    """What a client has chosen at its login to the relay, and expects of its session."""

    capabilities: int = 0
    charset: int = _UTF8MB4_GENERAL


class ClientsConnection(GuardedConnection):
    """Logs in with a client's traits."""

    def __init__(self, traits: ClientTraits, **options: Any) -> None:
        super().__init__(client_flag=int(traits.capabilities), **options)
        self._collation_id: int | None = traits.charset

    def write_packet(self, payload: bytes) -> None:
        """PyMySQL can name only a character set's default collation in the handshake."""
        collation, version = self._collation_id, cast("Parts", self).server_version
        if collation is not None:
            if collation == CHARSET_UTF8MB4 and version_of(version).is_mariadb_or_before(8):
                collation = _UTF8MB4_GENERAL  # the relay's greeting has one that these lack
            payload = payload[:_CHARSET_AT] + bytes((collation,)) + payload[_CHARSET_AT + 1 :]
            if len(payload) != SSL_REQUEST_BYTES:
                self._collation_id = None
        super().write_packet(payload)

    def set_character_set(self, charset: str, collation: str | None = None) -> None:
        """Nothing: PyMySQL's SET NAMES would replace the client's choice."""


class _File:
    """Replaces the file object over the socket from which PyMySQL reads."""

    def __init__(self, compressed: CompressedSocket) -> None:
        self._compressed = compressed

    def read(self, count: int) -> bytes:
        return self._compressed.read(count)

    def close(self) -> None:
        """Nothing: the socket is closed separately."""


def set_tls(parts: Parts, tls: TlsOptions, context: SSLContext) -> None:
    """Set what PyMySQL's own options cannot: `preferred` together with a certificate."""
    parts.ctx = context
    parts.ssl = True
    parts._ssl_required = (tls.mode or "preferred") != "preferred"  # noqa: SLF001
    if parts._ssl_required:  # noqa: SLF001
        parts.client_flag |= CLIENT.SSL


def bare_context(tls: TlsOptions) -> SSLContext:
    """The context, without certificate files."""
    mode = tls.mode or "preferred"
    # Not the default context: its strict checks reject the certificates that MySQL generates.
    context = SSLContext(PROTOCOL_TLS_CLIENT)
    # The same ciphers as a replica. Python's default has none in common with MySQL 8.0.12.
    context.set_ciphers("DEFAULT")
    context.check_hostname = mode == "verify-identity"
    verifies = mode in VERIFYING
    context.verify_mode = CERT_REQUIRED if verifies else CERT_NONE
    if verifies and not tls.ca:
        context.load_default_certs()
    return context
