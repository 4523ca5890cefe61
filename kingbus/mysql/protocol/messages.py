"""Encodes and decodes the MySQL protocol's handshake packets, and the generic OK, ERR and EOF responses.

The formats follow the MySQL manual's "Connection Phase Packets" and "Generic Response Packets". Where real clients
differ, they take precedence: a handshake response is parsed according to the client's own capability flags, and its
last fields may be missing.
"""

import struct
from collections.abc import Mapping
from dataclasses import dataclass, field

from kingbus.mysql.protocol.constants import (
    CHARSET_UTF8MB4,
    CONNECTION_ATTRIBUTES_MAX,
    ERROR_TEXT_BYTES_MAX,
    PROTOCOL_VERSION,
    SALT_SIZE,
    Capability,
    ServerStatus,
)
from kingbus.mysql.protocol.errors import BadHandshakeError, MalformedPacketError, MySQLError
from kingbus.mysql.protocol.result_charsets import UTF8, WIDE_CHARSETS, Charset, charset_of_collation
from kingbus.mysql.protocol.wire import (
    PayloadFieldReader,
    encode_lenenc_bytes,
    encode_length_prefixed_bytes,
    encode_nul_terminated_bytes,
)

_SALT_FIRST_PART_BYTES = 8
_LOGIN_HEAD = struct.Struct("<IIB23x")
"""All of an SSLRequest, and the start of a handshake response: capabilities, maximum packet size and character set."""


def decode_utf8_lossy(value: bytes) -> str:
    """Decode text from a peer as UTF-8, replacing invalid bytes."""
    return value.decode("utf-8", errors="replace")


@dataclass(frozen=True, slots=True, kw_only=True)
class InitialHandshakePacket:
    """The server's first packet (HandshakeV10). `salt` is 20 bytes without NUL."""

    server_version: str
    thread_id: int
    salt: bytes = field(repr=False)
    capabilities: Capability
    charset: int = CHARSET_UTF8MB4
    status: ServerStatus = ServerStatus.AUTOCOMMIT
    auth_plugin: str

    def encode(self) -> bytes:
        """Encode the greeting as a packet's payload."""
        assert len(self.salt) == SALT_SIZE
        high, low = divmod(self.capabilities, 1 << 16)
        return (
            bytes((PROTOCOL_VERSION,))
            + encode_nul_terminated_bytes(self.server_version.encode())
            + struct.pack("<I", self.thread_id & 0xFFFFFFFF)
            + encode_nul_terminated_bytes(self.salt[:_SALT_FIRST_PART_BYTES])
            + struct.pack("<HBHHB10x", low, self.charset, self.status, high, SALT_SIZE + 1)
            + encode_nul_terminated_bytes(self.salt[_SALT_FIRST_PART_BYTES:])
            + encode_nul_terminated_bytes(self.auth_plugin.encode())
        )

    @classmethod
    def decode(cls, payload: bytes) -> InitialHandshakePacket:
        """Decode a server's greeting. Raises MalformedPacketError."""
        reader = PayloadFieldReader(payload)
        version = reader.read_uint(1, "protocol version")
        if version != PROTOCOL_VERSION:
            raise MalformedPacketError(f"protocol version {version} is not {PROTOCOL_VERSION}")
        server_version = decode_utf8_lossy(reader.read_nul_terminated_bytes("server version"))
        thread_id = reader.read_uint(4, "thread id")
        head = reader.read_bytes(_SALT_FIRST_PART_BYTES, "salt")
        reader.read_bytes(1, "filler")
        low = reader.read_uint(2, "capabilities")
        charset = reader.read_uint(1, "character set")
        status = ServerStatus(reader.read_uint(2, "status") & 0x3)
        high = reader.read_uint(2, "capabilities")
        reader.read_bytes(11, "filler")
        tail = reader.read_nul_terminated_bytes("salt")
        plugin = decode_utf8_lossy(reader.read_until_nul_or_end())
        return cls(
            server_version=server_version,
            thread_id=thread_id,
            salt=head + tail,
            capabilities=Capability(low | high << 16),
            charset=charset,
            status=status,
            auth_plugin=plugin,
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class SslRequest:
    """The MySQL protocol's SSLRequest packet, with which a client asks to switch to TLS before it sends its
    user name.
    """

    capabilities: Capability
    max_packet_size: int
    charset: int

    def encode(self) -> bytes:
        """Encode this SSLRequest as its fixed 32-byte MySQL packet payload."""
        return _LOGIN_HEAD.pack(self.capabilities, self.max_packet_size, self.charset)


@dataclass(frozen=True, slots=True, kw_only=True)
class HandshakeResponse:
    """A MySQL client's login packet (HandshakeResponse41).

    `capabilities` holds all of the client's flags, including flags that the server did not offer. `auth_response` is
    the password proof computed by the plugin `auth_plugin`, which is "" if the client lacks the PLUGIN_AUTH capability.
    """

    capabilities: Capability
    max_packet_size: int = 0
    charset: int = CHARSET_UTF8MB4
    user: str
    auth_response: bytes = field(repr=False)
    database: str = ""
    auth_plugin: str = ""
    attributes: Mapping[str, str] = field(default_factory=dict)
    zstd_level: int = 0
    """The zstd level that the client asks for; 0 if it sends none, or does not know zstd."""
    encoded_user: bytes = field(default=b"", compare=False)
    encoded_database: bytes = field(default=b"", compare=False)
    """The names as a client has sent them, in its character set."""

    def encode(self) -> bytes:
        """Encode this handshake response as a MySQL packet payload. The flags in `capabilities` decide which optional
        fields are included.
        """
        charset = charset_of_collation(self.charset)
        payload = _LOGIN_HEAD.pack(self.capabilities, self.max_packet_size, self.charset)
        payload += encode_nul_terminated_bytes(charset.encode(self.user))
        if self.capabilities & Capability.PLUGIN_AUTH_LENENC_CLIENT_DATA:
            payload += encode_lenenc_bytes(self.auth_response)
        elif self.capabilities & Capability.SECURE_CONNECTION:
            payload += encode_length_prefixed_bytes(self.auth_response)
        else:
            payload += encode_nul_terminated_bytes(self.auth_response)
        if self.capabilities & Capability.CONNECT_WITH_DB:
            payload += encode_nul_terminated_bytes(charset.encode(self.database))
        if self.capabilities & Capability.PLUGIN_AUTH:
            payload += encode_nul_terminated_bytes(self.auth_plugin.encode())
        if self.capabilities & Capability.CONNECT_ATTRS:
            texts = (encode_lenenc_bytes(text.encode()) for pair in self.attributes.items() for text in pair)
            payload += encode_lenenc_bytes(b"".join(texts))
        if self.capabilities & Capability.ZSTD_COMPRESSION_ALGORITHM:
            payload += bytes((self.zstd_level,))
        return payload


def decode_handshake_response(payload: bytes) -> HandshakeResponse | SslRequest:
    """Decode a client's response to the greeting.

    Raises BadHandshakeError if a required field is truncated, or if the client does not use the protocol of MySQL 4.1.
    The last parts (database, plugin, attributes) may be missing even if the flags announce them, as real clients leave
    them out.
    """
    reader = PayloadFieldReader(payload)
    try:
        capabilities = Capability(reader.read_uint(4, "capabilities"))
        if not capabilities & Capability.PROTOCOL_41:
            raise BadHandshakeError("the client does not speak the 4.1 protocol")
        max_packet_size = reader.read_uint(4, "maximum packet size")
        charset = reader.read_uint(1, "character set")
        reader.read_bytes(23, "filler")
        if capabilities & Capability.SSL and len(payload) == _LOGIN_HEAD.size:
            return SslRequest(capabilities=capabilities, max_packet_size=max_packet_size, charset=charset)
        user = reader.read_nul_terminated_bytes("user name")
        auth_response = _read_auth_response(reader, capabilities)
    except MalformedPacketError as error:
        raise BadHandshakeError(error.detail) from None
    database, plugin = b"", ""
    if capabilities & Capability.CONNECT_WITH_DB:
        database = reader.read_until_nul_or_end()
    if capabilities & Capability.PLUGIN_AUTH:
        plugin = decode_utf8_lossy(reader.read_until_nul_or_end())
    attributes = {}
    if capabilities & Capability.CONNECT_ATTRS:
        attributes = _read_connection_attributes(reader)
    zstd_level = 0
    if capabilities & Capability.ZSTD_COMPRESSION_ALGORITHM and reader.remaining_byte_count:
        zstd_level = reader.read_uint(1, "zstd level")
    return HandshakeResponse(
        capabilities=capabilities,
        max_packet_size=max_packet_size,
        charset=charset,
        user=charset_of_collation(charset).decode(user),
        encoded_user=user,
        auth_response=auth_response,
        database=charset_of_collation(charset).decode(database),
        encoded_database=database,
        auth_plugin=plugin,
        attributes=attributes,
        zstd_level=zstd_level,
    )


def _read_auth_response(reader: PayloadFieldReader, capabilities: Capability) -> bytes:
    if capabilities & Capability.PLUGIN_AUTH_LENENC_CLIENT_DATA:
        return reader.read_lenenc_bytes("auth response")
    if capabilities & Capability.SECURE_CONNECTION:
        return reader.read_length_prefixed_bytes("auth response")
    return reader.read_until_nul_or_end()


def _read_connection_attributes(reader: PayloadFieldReader) -> dict[str, str]:
    """Read the key-value connection attributes from a client's handshake response. If an attribute is malformed, return
    the attributes before it instead of failing.
    """
    attributes: dict[str, str] = {}
    try:
        inner = PayloadFieldReader(reader.read_lenenc_bytes("connection attributes"))
        while inner.remaining_byte_count and len(attributes) < CONNECTION_ATTRIBUTES_MAX:
            key = decode_utf8_lossy(inner.read_lenenc_bytes("attribute name"))
            attributes[key] = decode_utf8_lossy(inner.read_lenenc_bytes("attribute value"))
    except MalformedPacketError:
        return attributes
    return attributes


def encode_ok_packet(*, status: ServerStatus = ServerStatus.AUTOCOMMIT, warnings: int = 0, info: str = "") -> bytes:
    """Encode a MySQL OK packet without session state information. A non-empty `info` message is appended as a
    length-encoded string.
    """
    # The header, the number of affected rows and the last insert id are all 0.
    return struct.pack("<3xHH", status, warnings) + (encode_lenenc_bytes(info.encode()) if info else b"")


def encode_prepare_ok(statement_id: int) -> bytes:
    """Encode the OK response to COM_STMT_PREPARE. It declares no parameters and no columns, because the column
    definitions are sent when the statement is executed.
    """
    return struct.pack("<xI7x", statement_id)


def encode_eof_packet(status: ServerStatus = ServerStatus.AUTOCOMMIT, warnings: int = 0) -> bytes:
    """Encode a 5-byte MySQL EOF packet. It ends a non-blocking binlog dump, or a result set for a client without
    CLIENT_DEPRECATE_EOF.
    """
    return struct.pack("<BHH", 0xFE, warnings, status)


def encode_result_set_terminator(status: ServerStatus = ServerStatus.AUTOCOMMIT, warnings: int = 0) -> bytes:
    """Encode the OK packet with the header 0xFE that ends a result set under DEPRECATE_EOF."""
    return b"\xfe" + encode_ok_packet(status=status, warnings=warnings)[1:]


class ReceivedError(MySQLError):
    """An error from a server. It keeps the bytes of its text, which are in the character set of that session."""

    def __init__(self, code: int, sqlstate: str, text: bytes) -> None:
        super().__init__(code, sqlstate, decode_utf8_lossy(text))
        self.encoded_message = text


def encode_err_packet(error: MySQLError, *, with_sqlstate: bool = True, charset: Charset = UTF8) -> bytes:
    """Encode a MySQL ERR packet, truncating the message to 511 bytes at a character boundary.

    Pass `with_sqlstate=False` only for an error that is sent instead of the handshake, when the client does not yet
    expect the SQLSTATE field.
    """
    text = error.message.encode("utf-8", errors="replace")[:ERROR_TEXT_BYTES_MAX]
    text = text.decode("utf-8", errors="ignore").encode()
    if isinstance(error, ReceivedError) and len(error.encoded_message) <= ERROR_TEXT_BYTES_MAX:
        text = error.encoded_message
    elif charset not in WIDE_CHARSETS:
        text = charset.convert_from_utf8(text)
    state = b"#" + error.sqlstate.encode("ascii") if with_sqlstate else b""
    return struct.pack("<BH", 0xFF, error.code) + state + text


def decode_err_packet(payload: bytes) -> MySQLError:
    """Decode an ERR packet into a MySQLError. Raises MalformedPacketError."""
    reader = PayloadFieldReader(payload)
    if reader.read_uint(1, "packet type") != 0xFF:
        raise MalformedPacketError("expected a MySQL error packet, but this is not an ERR packet")
    code = reader.read_uint(2, "error number")
    text = reader.read_remaining_bytes()
    if text[:1] == b"#":
        return ReceivedError(max(code, 1), text[1:6].decode("ascii", "replace").ljust(5, "0"), text[6:])
    return ReceivedError(max(code, 1), "HY000", text)


def encode_auth_switch(plugin: str, salt: bytes) -> bytes:
    """Encode a request to the client to authenticate again with another plugin."""
    return b"\xfe" + encode_nul_terminated_bytes(plugin.encode()) + encode_nul_terminated_bytes(salt)


def encode_auth_more_data(data: bytes) -> bytes:
    """Encode a MySQL AuthMoreData packet, with which the server sends plugin-specific `data`, such as its RSA public
    key, during authentication.
    """
    return b"\x01" + data
