"""What kingbus adds to PyMySQL: TLS modes, compression, and access to its private parts.

Those parts (`_sock`, `_execute_command`, the TLS fields) are why PyMySQL is pinned to a minor
version.
"""

import socket
from ssl import CERT_NONE, CERT_REQUIRED, PROTOCOL_TLS_CLIENT, SSLContext
from typing import Any, Final, Protocol, cast

import pymysql
from pymysql.connections import Connection
from pymysql.constants import CLIENT

from kingbus.mysql.compression import ZSTD_LEVEL_DEFAULT, Algorithm, codec
from kingbus.mysql.constants import Capability
from kingbus.pb.command_pb2 import TlsOptions
from kingbus.source.compressed_socket import CompressedSocket

CR_COMPRESSION_WRONGLY_CONFIGURED: Final = 2066
SSL_REQUEST_BYTES: Final = 32


class Parts(Protocol):
    """The private parts of PyMySQL's Connection that are used."""

    _sock: socket.socket | CompressedSocket | None
    _rfile: Any
    _read_timeout: float | None
    server_capabilities: int
    _ssl_required: bool
    server_version: str
    client_flag: int
    ssl: bool
    ctx: SSLContext

    def connect(self, sock: socket.socket) -> None: ...
    def _execute_command(self, command: int, sql: bytes) -> None: ...
    def _read_ok_packet(self) -> object: ...
    def _read_packet(self) -> Any: ...
    def _force_close(self) -> None: ...


class CompressedConnection(Connection):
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
        super()._request_authentication()  # type: ignore[misc]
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
    verifies = mode in {"verify-ca", "verify-identity"}
    context.verify_mode = CERT_REQUIRED if verifies else CERT_NONE
    if verifies and not tls.ca:
        context.load_default_certs()
    return context
