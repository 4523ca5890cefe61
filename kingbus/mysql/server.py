"""The server side of one MySQL connection, without I/O: bytes in, events and bytes to send out.

Owns the phases of a connection (greeting, login, commands, binlog dump), the order of packets, and
the authentication exchange. Follows the manual's "Connection Lifecycle", and real clients where
they differ from it.

To use it, send `greeting()`. Then pass received bytes to `receive_data` and call `next_event` until
it returns NEED_DATA (more bytes are needed) or PAUSED (an answer is due). Send the bytes of a
`SendToClient` event at once. After a `ProtocolError` from `next_event`, send `send_error(error)`
and close.

During the login, answer `LoginRequest` with `set_account`. `SendToClient` events follow, and maybe
a `PasswordCheckRequest`, which is answered with `password_checked`. Finally answer `LoginAccepted`
with `accept_login`, or `LoginRefused` with `send_error`. The exchange is the same for an unknown
user.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final, Literal

from kingbus.mysql import auth, programs
from kingbus.mysql.commands import AnyCommand, BinlogDump, BinlogDumpGtid, decode_command
from kingbus.mysql.compression import ZSTD_LEVEL_DEFAULT, Codec, codec, negotiated_algorithm
from kingbus.mysql.constants import (
    CACHING_SHA2_PASSWORD,
    COMMAND_PAYLOAD_BYTES_MAX,
    FORMAT_CHANGING_CAPABILITIES,
    LOGIN_PAYLOAD_BYTES_MAX,
    MYSQL_NATIVE_PASSWORD,
    SERVER_CAPABILITIES,
    Capability,
    ServerStatus,
)
from kingbus.mysql.errors import (
    BadHandshakeError,
    MemoryExceededError,
    MySQLError,
    PacketTooLargeError,
    ProtocolError,
    insecure_transport_error,
    unsupported_auth_error,
)
from kingbus.mysql.memory import Share
from kingbus.mysql.messages import (
    Greeting,
    HandshakeResponse,
    SslRequest,
    decode_handshake_response,
    encode_auth_more_data,
    encode_auth_switch,
    encode_eof,
    encode_err,
    encode_ok,
    encode_prepare_ok,
)
from kingbus.mysql.packet import PacketReader, encode_payload
from kingbus.mysql.result_charsets import UTF8, Charset
from kingbus.mysql.resultset import ResultSet
from kingbus.mysql.versions import parse_server_version

_FAST_AUTH_SUCCESS = b"\x03"
_PERFORM_FULL_AUTHENTICATION = b"\x04"
_REQUEST_PUBLIC_KEY = b"\x02"

_EMPTY_PASSWORD_RESPONSES = frozenset({b"", b"\0"})
"""Responses for an empty password; caching_sha2_password ends it with NUL."""


class ConnectionPhase(Enum):
    """The phase of a client connection. In some phases the protocol waits for the calling code
    instead of the client.
    """

    GREETING = auto()  # The caller must send the greeting.
    LOGIN = auto()
    TLS = auto()  # The caller must start TLS.
    ACCOUNT = auto()  # The caller must look up the user's account.
    AUTH_SWITCH = auto()
    FULL_AUTH = auto()
    CHECK_PASSWORD = auto()  # The caller must check the password.
    VERDICT = auto()  # The caller must accept or refuse the login.
    COMMAND = auto()
    ANSWER = auto()  # The caller must answer the client's command.
    DUMP = auto()
    FAILED = auto()  # The caller must send the error.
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
    """A protocol event: the client has asked to switch to TLS. The caller performs the TLS
    handshake, whose first bytes are in `unread`, and then calls `tls_started`.
    """

    unread: bytes = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class LoginRequest:
    """The client has sent its user name. Answer with `set_account`."""

    user: str
    database: str
    attributes: Mapping[str, str]


@dataclass(frozen=True, slots=True, kw_only=True)
class PasswordCheckRequest:
    """A password to check against the account's verifier; answer with `password_checked`."""

    password: bytes = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class LoginAccepted:
    """The client is authenticated. Answer with `accept_login`, or refuse it for another reason."""

    user: str
    database: str


@dataclass(frozen=True, slots=True, kw_only=True)
class LoginRefused:
    """The login failed; answer with `send_error`.

    `error` is None for a wrong password or unknown user, since that message needs the client's
    host.
    """

    user: str
    using_password: bool
    error: MySQLError | None


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientPacketDuringDump:
    """A packet that the client sent during a dump (a semi-sync acknowledgement)."""

    payload: bytes


Event = (
    SendToClient
    | TlsRequested
    | LoginRequest
    | PasswordCheckRequest
    | LoginAccepted
    | LoginRefused
    | ClientPacketDuringDump
    | AnyCommand
)


class ServerConnection:
    """The protocol of one client connection.

    `salt` is 20 random bytes without NUL, new for each connection. `rsa_key` is for full logins
    with caching_sha2_password without TLS. `offer_tls` needs a certificate, and `require_tls`
    refuses clients without TLS before they send a password.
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
        offered = (
            SERVER_CAPABILITIES
            if offer_newer_forms
            else SERVER_CAPABILITIES & ~FORMAT_CHANGING_CAPABILITIES
        )
        if offer_tls:
            offered |= Capability.SSL
        self._greeting = Greeting(
            server_version=server_version,
            thread_id=thread_id,
            salt=salt,
            capabilities=offered,
            auth_plugin=auth_plugin,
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
        self._account: auth.Account | None = None
        self._plugin = auth_plugin
        self._fast_path = False
        self._key_sent = False
        self._events: list[Event] = []
        self._read_dump_input = False
        self._passes_through = False
        self._last_command = b""
        self.phase = ConnectionPhase.GREETING
        self.capabilities = Capability(0)
        self.status = ServerStatus.AUTOCOMMIT
        """The status flags of OK and EOF packets; the caller updates them."""

    # The following methods turn the bytes received from the client into protocol events.

    def receive_data(self, data: bytes | bytearray | memoryview) -> None:
        """Buffer bytes received from the client, for `next_event` to parse.

        During a binlog dump, the bytes are discarded unless `begin_dump` was called with
        `read_input`.
        """
        if self.phase is ConnectionPhase.DUMP and not self._read_dump_input:
            return
        self._reader.feed(data)

    @property
    def has_partial_packet(self) -> bool:
        """Whether the client has sent an incomplete packet."""
        return self._reader.has_partial_packet

    def next_event(self) -> Event | NoEventReason:
        """Parse the buffered input and return the next protocol event, such as a login request or a
        command.

        Return NEED_DATA if more bytes are needed, or PAUSED while the caller has not answered the
        previous event. After a ProtocolError, only `send_error` may be called.
        """
        if self._events:
            return self._events.pop(0)
        if self.phase is ConnectionPhase.CLOSED:
            return NEED_DATA
        if self.phase in _PHASES_WAITING_FOR_CALLER:
            return PAUSED
        try:
            packet = self._reader.next_packet()
            # Set this connection's share of the client memory limit to the size of the buffered
            # input. This also releases the bytes counted for the previous response.
            self._share.set_reserved_bytes(self._reader.buffered_byte_count)
            if packet is None:
                return NEED_DATA
            self._sequence = (packet.sequence + 1) & 0xFF
            return self._handle_packet(packet.payload)
        except (PacketTooLargeError, MemoryExceededError):
            self._sequence = (self._reader.expected_sequence + 1) & 0xFF
            self.phase = ConnectionPhase.FAILED
            raise
        except ProtocolError:
            self.phase = ConnectionPhase.FAILED
            raise

    def _handle_packet(self, payload: bytes) -> Event | NoEventReason:
        match self.phase:
            case ConnectionPhase.LOGIN:
                return self._handle_handshake_response(payload)
            case ConnectionPhase.AUTH_SWITCH:
                self._check_scramble(payload)
            case ConnectionPhase.FULL_AUTH:
                self._handle_full_auth(payload)
            case ConnectionPhase.COMMAND:
                self.phase = ConnectionPhase.ANSWER
                self._reader.expected_sequence = 0
                return self._decode_command(payload)
            case ConnectionPhase.DUMP:
                self._reader.expected_sequence = 0
                return ClientPacketDuringDump(payload=payload)
            case _:
                raise AssertionError(self.phase)
        return self.next_event()

    @property
    def charset(self) -> int:
        """The collation that the client named at its login."""
        assert self._response is not None
        return self._response.charset

    def _decode_command(self, payload: bytes) -> AnyCommand:
        if self._passes_through:
            self._share.set_reserved_bytes(self._reader.buffered_byte_count + len(payload))
            self._last_command = payload
        return decode_command(payload, capabilities=self.capabilities, charset=self.charset)

    def take_command_payload(self) -> bytes:
        """Return and forget the raw payload of the last command. It is kept only for users whose
        queries are forwarded to the source.
        """
        command, self._last_command = self._last_command, b""
        return command

    # The following methods perform the handshake and the authentication.

    def greeting(self) -> bytes:
        """Return the greeting, the first packet of the connection."""
        self._assert_phase(ConnectionPhase.GREETING)
        self.phase = ConnectionPhase.LOGIN
        self._reader.expected_sequence = 1
        return self._frame_payload(self._greeting.encode())

    def tls_started(self, fingerprint: bytes = b"") -> None:
        """Record that TLS is established, so that all further bytes are received through it.

        `fingerprint` is the certificate's SHA-256, with which MariaDB clients can verify the
        certificate by their password.
        """
        self._assert_phase(ConnectionPhase.TLS)
        self._tls = True
        self._fingerprint = fingerprint
        self.phase = ConnectionPhase.LOGIN

    def _handle_handshake_response(self, payload: bytes) -> Event:
        response = decode_handshake_response(payload)
        if isinstance(response, SslRequest):
            if self._tls or not self._greeting.capabilities & Capability.SSL:
                raise BadHandshakeError("TLS was asked for but not offered")
            self.phase = ConnectionPhase.TLS
            return TlsRequested(unread=self._reader.take_unread_bytes())
        self._response = response
        # Clients also send flags that were not offered; only shared ones count.
        self.capabilities = response.capabilities & self._greeting.capabilities
        if self._require_tls and not self._tls:
            self._refuse_login(insecure_transport_error())
            return self._events.pop(0)
        self.phase = ConnectionPhase.ACCOUNT
        return LoginRequest(
            user=response.user, database=response.database, attributes=response.attributes
        )

    def set_account(self, account: auth.Account, *, passes_through: bool = False) -> None:
        """Continue the login with this account, which has no verifier for an unknown user."""
        self._assert_phase(ConnectionPhase.ACCOUNT)
        assert self._response is not None
        self._account, self._passes_through = account, passes_through
        response = self._response
        if not response.capabilities & Capability.PLUGIN_AUTH:
            # This client only knows the native plugin and cannot switch.
            if not response.capabilities & Capability.SECURE_CONNECTION:
                self._refuse_login(unsupported_auth_error())
                return
            self._plugin = MYSQL_NATIVE_PASSWORD
            self._check_scramble(response.auth_response)
        elif response.auth_plugin == MYSQL_NATIVE_PASSWORD and account.has_sha2_only:
            self._plugin = CACHING_SHA2_PASSWORD
            self._request_auth_switch()
        elif response.auth_plugin in {MYSQL_NATIVE_PASSWORD, CACHING_SHA2_PASSWORD}:
            self._plugin = response.auth_plugin
            if response.auth_response or self._plugin == self._greeting.auth_plugin:
                self._check_scramble(response.auth_response)
            else:
                # Ask for the scramble. A client whose default plugin differs from the greeting's
                # sends none and waits: MySQL 5.6 and MariaDB clients if the greeting is MySQL's,
                # and MySQL 8 clients if it is MariaDB's.
                self._request_auth_switch()
        else:
            self._plugin = self._greeting.auth_plugin
            self._request_auth_switch()

    def _request_auth_switch(self) -> None:
        # Reuse the salt of the greeting, because some clients ignore a new salt.
        switch = encode_auth_switch(self._plugin, self._greeting.salt)
        self._send_auth_packet(switch, then=ConnectionPhase.AUTH_SWITCH)

    def _check_scramble(self, scramble: bytes) -> None:
        assert self._account is not None
        salt, account = self._greeting.salt, self._account
        if scramble in _EMPTY_PASSWORD_RESPONSES:
            self._refuse_login()
            return
        if self._plugin == MYSQL_NATIVE_PASSWORD:
            for each in account.current_and_retained:
                native = each.verifier.native if each.verifier is not None else None
                # Run the check even for an unknown user, so that the timing does not reveal whether
                # the user exists.
                matches = auth.check_native_scramble(
                    scramble, salt, native or bytes(auth.SHA1_SIZE)
                )
                if matches and native is not None:
                    self._account = each
                    self._finish_authentication(accepted=True)
                    return
            self._finish_authentication(accepted=False)
            return
        for each in account.current_and_retained:
            fast = each.fast_digest if each.verifier is not None else None
            matches = auth.check_sha2_fast_scramble(scramble, salt, fast or bytes(auth.SHA256_SIZE))
            if matches and fast is not None:
                self._fast_path = True
                self._finish_authentication(accepted=True)
                return
        # Fast authentication failed, so ask for the full password. A wrong password, an unknown
        # user and a missing cached digest all get this reply, so that clients cannot probe for user
        # names.
        request = encode_auth_more_data(_PERFORM_FULL_AUTHENTICATION)
        self._send_auth_packet(request, then=ConnectionPhase.FULL_AUTH)

    def _handle_full_auth(self, payload: bytes) -> None:
        if self._tls:
            password = auth.parse_cleartext_password(payload)
        elif payload == _REQUEST_PUBLIC_KEY and not self._key_sent:
            # Send the public key only once, so that a client cannot keep requesting it.
            self._key_sent = True
            self._send_auth_packet(
                encode_auth_more_data(self._rsa_key.public_pem), then=ConnectionPhase.FULL_AUTH
            )
            return
        else:
            password = auth.decrypt_password(payload, self._greeting.salt, self._rsa_key)
        if password is None:
            self._finish_authentication(accepted=False)
            return
        self.phase = ConnectionPhase.CHECK_PASSWORD
        self._events.append(PasswordCheckRequest(password=password))

    def password_checked(self, *, matches: bool) -> None:
        """Continue the login after the caller has handled a CheckPassword event. `matches` says
        whether the client's password matched the stored hash.
        """
        self._assert_phase(ConnectionPhase.CHECK_PASSWORD)
        assert self._account is not None
        self._finish_authentication(accepted=matches and self._account.verifier is not None)

    def _finish_authentication(self, *, accepted: bool) -> None:
        assert self._response is not None
        if not accepted:
            self._refuse_login(using_password=True)
            return
        if not self._passes_through and (
            refused := programs.backup_program_refusal(self._response.attributes)
        ):
            self._refuse_login(refused, using_password=True)
            return
        self.phase = ConnectionPhase.VERDICT
        self._events.append(
            LoginAccepted(user=self._response.user, database=self._response.database)
        )

    def _refuse_login(
        self, error: MySQLError | None = None, *, using_password: bool = False
    ) -> None:
        assert self._response is not None
        self.phase = ConnectionPhase.FAILED
        self._events.append(
            LoginRefused(user=self._response.user, using_password=using_password, error=error)
        )

    def compression(self) -> Codec | None:
        """Return the codec for both directions after the login, or None without compression."""
        assert self._response is not None
        algorithm = negotiated_algorithm(self.capabilities)
        if algorithm is None:
            return None
        return codec(algorithm, zstd_level=self._response.zstd_level or ZSTD_LEVEL_DEFAULT)

    def accept_login(self) -> bytes:
        """Return the packets that tell the client that its login has succeeded, and start accepting
        commands.

        If `compression` returns a codec, all later packets use the compressed protocol.
        """
        self._assert_phase(ConnectionPhase.VERDICT)
        data = b""
        if self._fast_path:
            data = self._frame_payload(encode_auth_more_data(_FAST_AUTH_SUCCESS))
        data += self._frame_payload(encode_ok(info=self._certificate_proof()))
        self.phase = ConnectionPhase.COMMAND
        self._reader.payload_bytes_max = COMMAND_PAYLOAD_BYTES_MAX
        self._reader.expected_sequence = 0
        return data

    def _certificate_proof(self) -> str:
        """Return the hash with which a MariaDB 11.4 or later client verifies the server's TLS
        certificate by means of its own password.

        Return "" if the login did not use both TLS and `mysql_native_password`.
        """
        account = self._account
        if not self._fingerprint or self._plugin != MYSQL_NATIVE_PASSWORD:
            return ""
        assert account is not None
        assert account.verifier is not None
        assert account.verifier.native is not None, "the login used it"
        return auth.build_certificate_proof(
            account.verifier.native, self._greeting.salt, self._fingerprint
        )

    # The following methods encode the responses to a client's commands.

    def send_ok(self, *, affected_rows: int = 0, warnings: int = 0, info: str = "") -> bytes:
        """Return the bytes of an OK answer. `warnings` says how many rows SHOW WARNINGS would
        have.
        """
        ok = encode_ok(
            affected_rows=affected_rows, status=self.status, warnings=warnings, info=info
        )
        return self._frame_answer([ok])

    def send_eof(self) -> bytes:
        """Return the bytes of an EOF answer, as for COM_SET_OPTION."""
        return self._frame_answer([encode_eof(self.status)])

    def send_text(self, text: str) -> bytes:
        """Return the bytes of an answer of bare text, as for COM_STATISTICS."""
        return self._frame_answer([text.encode()])

    def send_result_set(
        self, result: ResultSet, *, binary: bool = False, charset: Charset = UTF8
    ) -> bytes:
        """Return the bytes of a result set in this client's form. `binary` is for prepared
        statements.
        """
        deprecate_eof = bool(self.capabilities & Capability.DEPRECATE_EOF)
        payloads = result.encode(
            deprecate_eof=deprecate_eof,
            status=self.status,
            binary=binary,
            charset=charset,
            is_mariadb=parse_server_version(self._greeting.server_version).is_mariadb,
        )
        return self._frame_answer(payloads)

    def send_payloads(self, payloads: Iterable[bytes]) -> bytes:
        """Return the bytes of an answer whose payloads another server has encoded."""
        return self._frame_answer(payloads)

    def send_prepared(self, statement_id: int) -> bytes:
        """Return the bytes of the answer to COM_STMT_PREPARE, with the new statement's id."""
        return self._frame_answer([encode_prepare_ok(statement_id)])

    def send_nothing(self) -> bytes:
        """Complete a command that gets no answer (COM_STMT_CLOSE)."""
        return self._frame_answer([])

    def send_error(self, error: MySQLError) -> bytes:
        """Return the bytes of an ERR packet.

        After a command the connection stays open; in any other phase the caller must close it.
        """
        assert self.phase is not ConnectionPhase.CLOSED, (
            "nothing may follow the end of a connection"
        )
        before_greeting = self.phase is ConnectionPhase.GREETING
        data = self._frame_payload(encode_err(error, with_sqlstate=not before_greeting))
        self.phase = (
            ConnectionPhase.COMMAND
            if self.phase is ConnectionPhase.ANSWER
            else ConnectionPhase.CLOSED
        )
        return data

    def _frame_answer(self, payloads: Iterable[bytes]) -> bytes:
        self._assert_phase(ConnectionPhase.ANSWER)
        payloads = list(payloads)
        self._share.set_reserved_bytes(self._reader.buffered_byte_count + sum(map(len, payloads)))
        self.phase = ConnectionPhase.COMMAND
        return b"".join(map(self._frame_payload, payloads))

    # The following methods handle the binlog dump, in which the server streams events to a replica.

    def begin_dump(self, command: BinlogDump | BinlogDumpGtid, *, read_input: bool = False) -> None:
        """Start the stream of events after a dump command.

        With `read_input`, for semi-sync, the client's packets are returned as DumpInput. Otherwise
        they are ignored, as by a MySQL source.
        """
        self._assert_phase(ConnectionPhase.ANSWER)
        assert isinstance(command, (BinlogDump, BinlogDumpGtid))
        self.phase = ConnectionPhase.DUMP
        self._read_dump_input = read_input
        # Lower the packet limit, because the client now sends only semi-sync acknowledgements,
        # which hold a position and a file name.
        self._reader.payload_bytes_max = 1024
        if not read_input:
            self._reader.take_unread_bytes()

    @property
    def next_sequence(self) -> int:
        """The sequence number of the next packet to send."""
        return self._sequence

    def continue_at_sequence_id(self, sequence: int) -> None:
        """Set the sequence id of the next packet, after the caller has sent binlog event packets
        directly to the socket.
        """
        self._assert_phase(ConnectionPhase.DUMP)
        self._sequence = sequence & 0xFF

    def end_dump(self) -> bytes:
        """Return the EOF packet that ends a non-blocking dump. Close the connection after it."""
        self._assert_phase(ConnectionPhase.DUMP)
        data = self._frame_payload(encode_eof(self.status))
        self.phase = ConnectionPhase.CLOSED
        return data

    def _send_auth_packet(
        self,
        payload: bytes,
        *,
        then: Literal[ConnectionPhase.AUTH_SWITCH, ConnectionPhase.FULL_AUTH],
    ) -> None:
        """Send a packet of the login and wait for the client's next one."""
        self._events.append(SendToClient(data=self._frame_payload(payload)))
        self._reader.expected_sequence = self._sequence
        self.phase = then

    def _frame_payload(self, payload: bytes) -> bytes:
        data, self._sequence = encode_payload(payload, self._sequence)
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
