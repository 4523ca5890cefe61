"""Implements the server side of one MySQL connection as a state machine without I/O. It takes received bytes, and
returns protocol events and bytes to send.

This module handles the connection phases (handshake, login, commands, binlog dump), packet sequence numbers and
authentication. It follows the MySQL manual's "Connection Lifecycle", except where real clients differ.

To use it, send `greeting()`. Then pass received bytes to `receive_data`, and call `next_event` until it returns
NEED_DATA (more bytes are needed) or PAUSED (the caller must respond). Send the bytes of a `SendToClient` event at once.
After a `ProtocolError`, send `send_error(error)` and close the connection.

During the login, answer `LoginRequest` with `authenticate_against_account`, and any `PasswordCheckRequest` with
`report_password_check_result`. Finally answer `LoginAccepted` with `accept_login`, or `LoginRefused` with
`build_error_response`. An unknown user goes through the same exchange.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final, Literal

from kingbus.mysql.protocol import auth, programs
from kingbus.mysql.protocol.commands import AnyCommand, BinlogDumpCommand, BinlogDumpGtidCommand, decode_command
from kingbus.mysql.protocol.compression import ZSTD_LEVEL_DEFAULT, CompressionCodec, codec, negotiated_algorithm
from kingbus.mysql.protocol.constants import (
    CACHING_SHA2_PASSWORD,
    COMMAND_PAYLOAD_BYTES_MAX,
    LOGIN_PAYLOAD_BYTES_MAX,
    MYSQL_NATIVE_PASSWORD,
    PACKET_FORMAT_CAPABILITIES,
    SERVER_CAPABILITIES,
    Capability,
    ServerStatus,
)
from kingbus.mysql.protocol.errors import (
    BadHandshakeError,
    ClientMemoryExceededError,
    MySQLError,
    PacketTooLargeError,
    ProtocolError,
    insecure_transport_error,
    unsupported_auth_error,
)
from kingbus.mysql.protocol.memory import Share
from kingbus.mysql.protocol.messages import (
    HandshakeResponse,
    InitialHandshakePacket,
    SslRequest,
    decode_handshake_response,
    decode_utf8_lossy,
    encode_auth_more_data,
    encode_auth_switch,
    encode_eof_packet,
    encode_err_packet,
    encode_ok_packet,
    encode_prepare_ok,
)
from kingbus.mysql.protocol.packet import PacketReader, frame_payload_as_packets
from kingbus.mysql.protocol.result_charsets import UTF8, Charset, charset_of_collation
from kingbus.mysql.protocol.resultset import CellValue, ResultSet
from kingbus.mysql.protocol.versions import parse_server_version

_FAST_AUTH_SUCCESS = b"\x03"
_PERFORM_FULL_AUTHENTICATION = b"\x04"
_REQUEST_PUBLIC_KEY = b"\x02"

_EMPTY_PASSWORD_RESPONSES = frozenset({b"", b"\0"})
"""The authentication responses with which a MySQL client signals an empty password: no bytes, or a single NUL for
`caching_sha2_password`.
"""


class ConnectionPhase(Enum):
    """The state of a MySQL client connection, from the handshake through authentication to commands and the binlog
    dump. Some states wait for the calling code to act instead of for the client.
    """

    GREETING = auto()  # The caller must send MySQL's initial handshake packet.
    LOGIN = auto()
    TLS = auto()  # The client has asked for TLS, and the caller must perform the TLS handshake.
    ACCOUNT = auto()  # The caller must look up the user's account.
    AUTH_SWITCH = auto()
    FULL_AUTH = auto()
    CHECK_PASSWORD = auto()  # The caller must check the password.
    VERDICT = auto()  # The caller must accept or refuse the login.
    COMMAND = auto()
    ANSWER = auto()  # The caller must answer the client's command.
    DUMP = auto()
    FAILED = auto()  # The connection has failed, and the caller must send an ERR packet.
    CLOSED = auto()


class NoEventReason(Enum):
    """The reason why `next_event` has no event: it needs more bytes, or waits for the caller."""

    NEED_DATA = auto()
    PAUSED = auto()


NEED_DATA: Final = NoEventReason.NEED_DATA
PAUSED: Final = NoEventReason.PAUSED


@dataclass(frozen=True, slots=True, kw_only=True)
class SendToClient:
    """A protocol event that tells the caller to send `data` to the MySQL client immediately."""

    data: bytes = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsRequested:
    """A protocol event: the client has asked to switch to TLS. The caller performs the TLS handshake, whose first bytes
    are in `tls_handshake_prefix`, and then calls `continue_login_after_tls`.
    """

    tls_handshake_prefix: bytes = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class LoginRequest:
    """A protocol event: a MySQL client has sent its user name to log in. The caller must look up the account and pass
    it to `authenticate_against_account`.
    """

    user: str
    database: str
    attributes: Mapping[str, str]
    user_as_utf8: str = field(default="", compare=False)
    """The user name as read in UTF-8, which some clients send whatever character set they declare."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PasswordCheckRequest:
    """A protocol event: a MySQL client has sent its full password. The caller must check it against the stored hash,
    and report the result with `report_password_check_result`.
    """

    password: bytes = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class LoginAccepted:
    """A protocol event: a MySQL client's password is correct. The caller must complete the login with `accept_login`,
    or reject it for another reason with `build_error_response`.
    """

    user: str
    database: str


@dataclass(frozen=True, slots=True, kw_only=True)
class LoginRefused:
    """A protocol event: a MySQL client's login has failed, and the caller must respond with `build_error_response`.

    `error` is None for a wrong password or an unknown user. The caller then builds the "Access denied" error, because
    only the caller knows the client's host.
    """

    user: str
    using_password: bool
    error: MySQLError | None


ProtocolEvent = (
    SendToClient | TlsRequested | LoginRequest | PasswordCheckRequest | LoginAccepted | LoginRefused | AnyCommand
)


class ServerConnection:
    """The server-side state machine of the MySQL protocol for one client connection. It does no I/O.

    `salt` is the authentication challenge: 20 random non-NUL bytes, new for each connection. `rsa_key` decrypts
    `caching_sha2_password` passwords on connections without TLS. Set `offer_tls` only if the server has a certificate.
    `require_tls` rejects clients that do not use TLS.
    """

    def __init__(
        self,
        *,
        server_version: str,
        thread_id: int,
        salt: bytes,
        rsa_key: auth.RsaKey,
        auth_plugin: str = CACHING_SHA2_PASSWORD,
        offer_tls: bool = False,
        require_tls: bool = False,
        offer_newer_forms: bool = True,
    ) -> None:
        assert auth_plugin in {CACHING_SHA2_PASSWORD, MYSQL_NATIVE_PASSWORD}
        offered = SERVER_CAPABILITIES if offer_newer_forms else SERVER_CAPABILITIES & ~PACKET_FORMAT_CAPABILITIES
        if offer_tls:
            offered |= Capability.SSL
        self._greeting = InitialHandshakePacket(
            server_version=server_version, thread_id=thread_id, salt=salt, capabilities=offered, auth_plugin=auth_plugin
        )
        assert offer_tls or not require_tls
        self._require_tls = require_tls
        self._rsa_key = rsa_key
        self._reader = PacketReader(payload_bytes_max=LOGIN_PAYLOAD_BYTES_MAX)
        self._share = Share()
        self._sequence = 0
        self._tls = False
        self._fingerprint = b""
        self._response: HandshakeResponse | None = None
        self._account: auth.LoginAccount | None = None
        self._plugin = auth_plugin
        self._fast_path = False
        self._key_sent = False
        self._events: list[ProtocolEvent] = []
        self._passes_through = False
        self._last_command = b""
        self._client_charset = self._result_charset = UTF8
        self.phase = ConnectionPhase.GREETING
        self.capabilities = Capability(0)
        self.status = ServerStatus.AUTOCOMMIT
        """The MySQL server status flags, such as AUTOCOMMIT, to send in OK and EOF packets. The caller updates this
        field when the session's state changes.
        """

    # The following methods turn the bytes received from the client into protocol events.

    def receive_data(self, data: bytes | bytearray | memoryview) -> None:
        """Buffer bytes received from the client, for `next_event` to parse.

        During a binlog dump, the bytes are discarded.
        """
        if self.phase is ConnectionPhase.DUMP:
            return
        self._reader.feed(data)

    def next_event(self) -> ProtocolEvent | NoEventReason:
        """Parse the buffered input and return the next protocol event, such as a login request or a command.

        Return NEED_DATA if more bytes are needed, or PAUSED while the caller has not answered the previous event. After
        a ProtocolError, only `build_error_response` may be called.
        """
        if self._events:
            return self._events.pop(0)
        if self.phase is ConnectionPhase.CLOSED:
            return NEED_DATA
        if self.phase in _PHASES_WAITING_FOR_CALLER:
            return PAUSED
        try:
            packet = self._reader.next_packet()
            # Set this connection's share of the client memory limit to the size of the buffered input. This also
            # releases the bytes counted for the previous response.
            self._share.set_reserved_bytes(self._reader.buffered_byte_count)
            if packet is None:
                return NEED_DATA
            self._sequence = (packet.sequence + 1) & 0xFF
            return self._handle_packet(packet.payload)
        except PacketTooLargeError, ClientMemoryExceededError:
            self._sequence = (self._reader.expected_sequence + 1) & 0xFF
            self.phase = ConnectionPhase.FAILED
            raise
        except ProtocolError:
            self.phase = ConnectionPhase.FAILED
            raise

    def _handle_packet(self, payload: bytes) -> ProtocolEvent | NoEventReason:
        match self.phase:
            case ConnectionPhase.LOGIN:
                return self._handle_handshake_response(payload)
            case ConnectionPhase.AUTH_SWITCH:
                self._check_scramble(payload)
            case ConnectionPhase.FULL_AUTH:
                self._handle_sha2_full_auth_packet(payload)
            case ConnectionPhase.COMMAND:
                self.phase = ConnectionPhase.ANSWER
                self._reader.expected_sequence = 0
                return self._decode_command(payload)
            case _:
                raise AssertionError(self.phase)
        return self.next_event()

    @property
    def client_collation_id(self) -> int:
        """The id of the MySQL collation, and so of the character set, that the client chose in its
        handshake response.
        """
        assert self._response is not None
        return self._response.charset

    def _decode_command(self, payload: bytes) -> AnyCommand:
        if self._passes_through:
            self._share.set_reserved_bytes(self._reader.buffered_byte_count + len(payload))
            self._last_command = payload
        return decode_command(payload, capabilities=self.capabilities, charset=self._client_charset)

    @property
    def encoded_database(self) -> bytes:
        """The database that the client named at its login, in the character set that it chose there."""
        assert self._response is not None
        return self._response.encoded_database

    def use_charsets(self, client: Charset, results: Charset) -> None:
        """Set the character sets in which the next commands are read, and in which errors are sent."""
        self._client_charset, self._result_charset = client, results

    def pop_last_command_payload(self) -> bytes:
        """Return the undecoded packet of the client's last command, so that it can be forwarded to the source server,
        and clear the stored copy. Empty unless this user's queries are forwarded.
        """
        command, self._last_command = self._last_command, b""
        return command

    # The following methods perform the handshake and the authentication.

    def greeting(self) -> bytes:
        """Return the initial handshake packet that the server must send to a new MySQL client, and start waiting for
        the client's login.
        """
        self._assert_phase(ConnectionPhase.GREETING)
        self.phase = ConnectionPhase.LOGIN
        self._reader.expected_sequence = 1
        return self._frame_payload(self._greeting.encode())

    def continue_login_after_tls(self, fingerprint: bytes = b"") -> None:
        """Continue the MySQL login after the caller has completed the TLS handshake.

        `fingerprint` is the SHA-256 digest of the server's certificate. It is used to prove to MariaDB clients that the
        certificate's owner knows their password.
        """
        self._assert_phase(ConnectionPhase.TLS)
        self._tls = True
        self._fingerprint = fingerprint
        self.phase = ConnectionPhase.LOGIN

    def _handle_handshake_response(self, payload: bytes) -> ProtocolEvent:
        response = decode_handshake_response(payload)
        if isinstance(response, SslRequest):
            if self._tls or not self._greeting.capabilities & Capability.SSL:
                raise BadHandshakeError("TLS was asked for but not offered")
            self.phase = ConnectionPhase.TLS
            return TlsRequested(tls_handshake_prefix=self._reader.pop_unparsed_bytes())
        self._response = response
        self._client_charset = self._result_charset = charset_of_collation(response.charset)
        # Keep only the capability flags that both sides support, because clients also send flags that the server did
        # not offer.
        self.capabilities = response.capabilities & self._greeting.capabilities
        if self._require_tls and not self._tls:
            self._refuse_login(insecure_transport_error())
            return self._events.pop(0)
        self.phase = ConnectionPhase.ACCOUNT
        return LoginRequest(
            user=response.user,
            database=response.database,
            attributes=response.attributes,
            user_as_utf8=decode_utf8_lossy(response.encoded_user),
        )

    def authenticate_against_account(self, account: auth.LoginAccount, *, passes_through: bool = False) -> None:
        """Continue a MySQL login by checking the client's credentials against `account`. For an unknown user, pass an
        account without a password hash.

        `passes_through` says that this user's queries are forwarded to the source server.
        """
        self._assert_phase(ConnectionPhase.ACCOUNT)
        assert self._response is not None
        self._account, self._passes_through = account, passes_through
        response = self._response
        if not response.capabilities & Capability.PLUGIN_AUTH:
            # A client without the PLUGIN_AUTH capability cannot switch authentication plugins, so it must use
            # `mysql_native_password`.
            if not response.capabilities & Capability.SECURE_CONNECTION:
                self._refuse_login(unsupported_auth_error())
                return
            self._plugin = MYSQL_NATIVE_PASSWORD
            self._check_scramble(response.auth_response)
        elif response.auth_plugin == MYSQL_NATIVE_PASSWORD and account.allows_only_caching_sha2:
            self._plugin = CACHING_SHA2_PASSWORD
            self._request_auth_switch()
        elif response.auth_plugin in {MYSQL_NATIVE_PASSWORD, CACHING_SHA2_PASSWORD}:
            self._plugin = response.auth_plugin
            if response.auth_response or self._plugin == self._greeting.auth_plugin:
                self._check_scramble(response.auth_response)
            else:
                # Send an AuthSwitchRequest to get the password hash. A client sends an empty hash and waits if its
                # default plugin differs from the server's: MySQL 5.6 and MariaDB clients at a MySQL 8 server, and MySQL
                # 8 clients at a MariaDB server.
                self._request_auth_switch()
        else:
            self._plugin = self._greeting.auth_plugin
            self._request_auth_switch()

    def _request_auth_switch(self) -> None:
        # Repeat the handshake's random challenge in the AuthSwitchRequest, because some MySQL clients ignore a new
        # challenge.
        switch = encode_auth_switch(self._plugin, self._greeting.salt)
        self._queue_auth_packet(switch, then=ConnectionPhase.AUTH_SWITCH)

    def _check_scramble(self, scramble: bytes) -> None:
        assert self._account is not None
        salt, account = self._greeting.salt, self._account
        if scramble in _EMPTY_PASSWORD_RESPONSES:
            self._refuse_login()
            return
        if self._plugin == MYSQL_NATIVE_PASSWORD:
            for each in account.current_and_retained_passwords:
                native = each.password_hashes.native if each.password_hashes is not None else None
                # Run the check even for an unknown user, so that the timing does not reveal whether the user exists.
                matches = auth.is_native_scramble_valid(scramble, salt, native or bytes(auth.SHA1_DIGEST_BYTES))
                if matches and native is not None:
                    self._account = each
                    self._finish_authentication(accepted=True)
                    return
            self._finish_authentication(accepted=False)
            return
        for each in account.current_and_retained_passwords:
            fast = each.cached_fast_auth_digest if each.password_hashes is not None else None
            matches = auth.is_sha2_fast_scramble_valid(scramble, salt, fast or bytes(auth.SHA256_DIGEST_BYTES))
            if matches and fast is not None:
                self._fast_path = True
                self._finish_authentication(accepted=True)
                return
        # Fast authentication failed, so ask for the full password. A wrong password, an unknown user and a missing
        # cached digest all get this reply, so that clients cannot probe for user names.
        request = encode_auth_more_data(_PERFORM_FULL_AUTHENTICATION)
        self._queue_auth_packet(request, then=ConnectionPhase.FULL_AUTH)

    def _handle_sha2_full_auth_packet(self, payload: bytes) -> None:
        if self._tls:
            password = auth.parse_cleartext_password(payload)
        elif payload == _REQUEST_PUBLIC_KEY and not self._key_sent:
            # Send the public key only once, so that a client cannot keep requesting it.
            self._key_sent = True
            self._queue_auth_packet(encode_auth_more_data(self._rsa_key.public_pem), then=ConnectionPhase.FULL_AUTH)
            return
        else:
            password = auth.decrypt_password(payload, self._greeting.salt, self._rsa_key)
        if password is None:
            self._finish_authentication(accepted=False)
            return
        self.phase = ConnectionPhase.CHECK_PASSWORD
        self._events.append(PasswordCheckRequest(password=password))

    def report_password_check_result(self, *, matches: bool) -> None:
        """Continue the login after the caller has handled a PasswordCheckRequest event. `matches` says whether the
        client's password matched the stored hash.
        """
        self._assert_phase(ConnectionPhase.CHECK_PASSWORD)
        assert self._account is not None
        self._finish_authentication(accepted=matches and self._account.password_hashes is not None)

    def _finish_authentication(self, *, accepted: bool) -> None:
        assert self._response is not None
        if not accepted:
            self._refuse_login(using_password=True)
            return
        if not self._passes_through and (refused := programs.backup_program_refusal(self._response.attributes)):
            self._refuse_login(refused, using_password=True)
            return
        self.phase = ConnectionPhase.VERDICT
        self._events.append(LoginAccepted(user=self._response.user, database=self._response.database))

    def _refuse_login(self, error: MySQLError | None = None, *, using_password: bool = False) -> None:
        assert self._response is not None
        self.phase = ConnectionPhase.FAILED
        self._events.append(LoginRefused(user=self._response.user, using_password=using_password, error=error))

    def compression(self) -> CompressionCodec | None:
        """Return the zlib or zstd codec for the protocol compression that the client negotiated, or None if the
        connection is uncompressed. Compression starts after the login.
        """
        assert self._response is not None
        algorithm = negotiated_algorithm(self.capabilities)
        if algorithm is None:
            return None
        return codec(algorithm, zstd_level=self._response.zstd_level or ZSTD_LEVEL_DEFAULT)

    def accept_login(self) -> bytes:
        """Return the packets that tell the client that its login has succeeded, and start accepting commands.

        If `compression` returns a codec, all later packets use the compressed protocol.
        """
        self._assert_phase(ConnectionPhase.VERDICT)
        data = b""
        if self._fast_path:
            data = self._frame_payload(encode_auth_more_data(_FAST_AUTH_SUCCESS))
        data += self._frame_payload(encode_ok_packet(info=self._mariadb_certificate_proof()))
        self.phase = ConnectionPhase.COMMAND
        self._reader.payload_bytes_max = COMMAND_PAYLOAD_BYTES_MAX
        self._reader.expected_sequence = 0
        return data

    def _mariadb_certificate_proof(self) -> str:
        """Return the hash with which a MariaDB 11.4 or later client verifies the server's TLS certificate by means of
        its own password.

        Return "" if the login did not use both TLS and `mysql_native_password`.
        """
        account = self._account
        if not self._fingerprint or self._plugin != MYSQL_NATIVE_PASSWORD:
            return ""
        assert account is not None
        assert account.password_hashes is not None
        assert account.password_hashes.native is not None, "the login used it"
        return auth.build_mariadb_certificate_proof(
            account.password_hashes.native, self._greeting.salt, self._fingerprint
        )

    # The following methods encode the responses to a client's commands.

    def build_ok_response(self, *, warnings: int = 0) -> bytes:
        """Return an encoded OK packet as the response to the client's current command. `warnings` is the number of rows
        that SHOW WARNINGS would return.
        """
        return self._frame_response_packets([encode_ok_packet(status=self.status, warnings=warnings)])

    def send_eof(self) -> bytes:
        """Return an encoded EOF packet as the response to the client's current command, which
        COM_SET_OPTION requires.
        """
        return self._frame_response_packets([encode_eof_packet(self.status)])

    def build_plain_text_response(self, text: str) -> bytes:
        """Return a packet with only `text` as the response to the client's current command, which COM_STATISTICS
        requires.
        """
        return self._frame_response_packets([text.encode()])

    def build_result_set_response(self, result: ResultSet, *, binary: bool = False, charset: Charset = UTF8) -> bytes:
        """Return `result` encoded as the response to the client's current command, in the format that the client
        negotiated. Set `binary` for the row format of prepared statements.

        If the result has `next_rows`, go on with `build_next_rows`, or end it with `build_error_response`.
        """
        payloads = result.encode(
            deprecate_eof=self._deprecates_eof,
            status=self.status,
            binary=binary,
            charset=charset,
            is_mariadb=self._is_mariadb,
        )
        return self._frame_response_packets(payloads, is_last=result.next_rows is None)

    def build_next_rows(
        self, result: ResultSet, rows: Sequence[Sequence[CellValue]], *, binary: bool, charset: Charset
    ) -> bytes:
        """Return further rows of the result that is being sent, or its end if `rows` is empty."""
        if not rows:
            end = result.encode_end(deprecate_eof=self._deprecates_eof, status=self.status)
            return self._frame_response_packets([end])
        payloads = result.encode_rows(rows, binary=binary, charset=charset, is_mariadb=self._is_mariadb)
        return self._frame_response_packets(payloads, is_last=False)

    @property
    def _deprecates_eof(self) -> bool:
        return bool(self.capabilities & Capability.DEPRECATE_EOF)

    @property
    def _is_mariadb(self) -> bool:
        return parse_server_version(self._greeting.server_version).is_mariadb

    def build_response_from_payloads(self, payloads: Iterable[bytes]) -> bytes:
        """Return `payloads` framed as MySQL packets, as the response to the client's current command. This relays a
        response that the source server has already encoded.
        """
        return self._frame_response_packets(payloads)

    def build_prepare_ok_response(self, statement_id: int) -> bytes:
        """Return the bytes of the answer to COM_STMT_PREPARE, with the new statement's id."""
        return self._frame_response_packets([encode_prepare_ok(statement_id)])

    def finish_command_without_response(self) -> bytes:
        """Finish a client command that gets no response, such as COM_STMT_CLOSE, so that the next command can be read.
        Returns empty bytes.
        """
        return self._frame_response_packets([])

    def build_error_response(self, error: MySQLError) -> bytes:
        """Return `error` encoded as a MySQL ERR packet.

        If the error answers a command, the connection stays usable. During the login or a binlog dump, the caller must
        close the connection after sending the packet.
        """
        assert self.phase is not ConnectionPhase.CLOSED, "nothing may follow the end of a connection"
        before_greeting = self.phase is ConnectionPhase.GREETING
        data = self._frame_payload(
            encode_err_packet(error, with_sqlstate=not before_greeting, charset=self._result_charset)
        )
        self.phase = ConnectionPhase.COMMAND if self.phase is ConnectionPhase.ANSWER else ConnectionPhase.CLOSED
        return data

    def _frame_response_packets(self, payloads: Iterable[bytes], *, is_last: bool = True) -> bytes:
        self._assert_phase(ConnectionPhase.ANSWER)
        payloads = list(payloads)
        self._share.set_reserved_bytes(self._reader.buffered_byte_count + sum(map(len, payloads)))
        if is_last:
            self.phase = ConnectionPhase.COMMAND
        return b"".join(map(self._frame_payload, payloads))

    # The following methods handle the binlog dump, in which the server streams events to a replica.

    def begin_dump(self, command: BinlogDumpCommand | BinlogDumpGtidCommand) -> None:
        """Switch the connection to streaming binlog events, after the client has sent COM_BINLOG_DUMP or
        COM_BINLOG_DUMP_GTID.

        From now on the client's packets are ignored. `relay.replicas.replica_acks` reads semi-sync acknowledgements.
        """
        self._assert_phase(ConnectionPhase.ANSWER)
        assert isinstance(command, (BinlogDumpCommand, BinlogDumpGtidCommand))
        self.phase = ConnectionPhase.DUMP
        self._reader.pop_unparsed_bytes()

    def continue_at_sequence_id(self, sequence: int) -> None:
        """Set the sequence id of the next packet, after the caller has sent binlog event packets directly to the
        socket.
        """
        self._assert_phase(ConnectionPhase.DUMP)
        self._sequence = sequence & 0xFF

    def build_end_of_dump_packet(self) -> bytes:
        """Return the EOF packet that ends a binlog dump with the NON_BLOCK flag once all events are sent. The caller
        must then close the connection.
        """
        self._assert_phase(ConnectionPhase.DUMP)
        data = self._frame_payload(encode_eof_packet(self.status))
        self.phase = ConnectionPhase.CLOSED
        return data

    def _queue_auth_packet(
        self, payload: bytes, *, then: Literal[ConnectionPhase.AUTH_SWITCH, ConnectionPhase.FULL_AUTH]
    ) -> None:
        """Queue an authentication packet to send to the MySQL client, and switch to the phase `then` to await the
        client's reply.
        """
        self._events.append(SendToClient(data=self._frame_payload(payload)))
        self._reader.expected_sequence = self._sequence
        self.phase = then

    def _frame_payload(self, payload: bytes) -> bytes:
        data, self._sequence = frame_payload_as_packets(payload, self._sequence)
        return data

    def _assert_phase(self, phase: ConnectionPhase) -> None:
        assert self.phase is phase, f"in phase {self.phase}, not {phase}"


_PHASES_WAITING_FOR_CALLER = frozenset(
    {
        ConnectionPhase.GREETING,
        ConnectionPhase.TLS,
        ConnectionPhase.ACCOUNT,
        ConnectionPhase.CHECK_PASSWORD,
        ConnectionPhase.VERDICT,
        ConnectionPhase.ANSWER,
        ConnectionPhase.FAILED,
    }
)
