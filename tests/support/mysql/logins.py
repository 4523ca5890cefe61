"""Logins to the server side of the protocol."""

from kingbus.mysql.protocol import auth
from kingbus.mysql.protocol.constants import Capability
from kingbus.mysql.protocol.errors import access_denied_error
from kingbus.mysql.protocol.messages import HandshakeResponse
from kingbus.mysql.protocol.packet import frame_payload_as_packets
from kingbus.mysql.protocol.server import (
    ConnectionPhase,
    LoginAccepted,
    LoginRefused,
    LoginRequest,
    NoEventReason,
    PasswordCheckRequest,
    SendToClient,
    ServerConnection,
)
from tests.support.scrambles import sha2_scramble

PASSWORD = b"hunter2"
SALT = auth.make_handshake_salt(bytes(range(100, 120)))
KEY = auth.RsaPrivateKey.generate()
VERIFIER = auth.hash_password_for_storage(PASSWORD, salt=SALT)
CACHED = auth.LoginAccount(
    user="repl", password_hashes=VERIFIER, cached_fast_auth_digest=auth.caching_sha2_fast_auth_digest(PASSWORD)
)
FLAGS = Capability.PROTOCOL_41 | Capability.SECURE_CONNECTION | Capability.PLUGIN_AUTH | Capability.DEPRECATE_EOF
SHA2, NATIVE = "caching_sha2_password", "mysql_native_password"


def connection(**options: object) -> ServerConnection:
    arguments = {"server_version": "9.7.4", "thread_id": 7, "salt": SALT, "rsa_key": KEY}
    conn = ServerConnection(**(arguments | options))
    conn.greeting()
    return conn


def answer(scramble: bytes, plugin: str = SHA2, flags: Capability = FLAGS) -> bytes:
    return HandshakeResponse(capabilities=flags, user="repl", auth_response=scramble, auth_plugin=plugin).encode()


def packet(payload: bytes, sequence: int = 0) -> bytes:
    return frame_payload_as_packets(payload, sequence)[0]


def login(conn: ServerConnection, account: auth.LoginAccount, *payloads: bytes) -> tuple[list, list]:
    """Play a client that sends these payloads; what came out as events, and what was sent."""
    events, sent, sequence, pending = [], [], 1, list(payloads)
    while True:
        event = conn.next_event()
        match event:
            case NoEventReason.NEED_DATA if pending and conn.phase is not ConnectionPhase.COMMAND:
                conn.receive_data(packet(pending.pop(0), sequence))
                continue
            case NoEventReason():
                return events, sent
            case LoginRequest():
                conn.authenticate_against_account(account)
            case PasswordCheckRequest(password=password):
                verifier = account.password_hashes or VERIFIER
                conn.report_password_check_result(matches=verifier.matches_password(password))
            case LoginAccepted():
                sent.append(conn.accept_login())
            case LoginRefused(using_password=using):
                sent.append(conn.build_error_response(access_denied_error("repl", "h", using_password=using)))
            case SendToClient(data=data):
                sent.append(data)
                sequence = data[3] + 1
        events.append(type(event))


def logged_in(flags: Capability = FLAGS) -> ServerConnection:
    conn = connection()
    login(conn, CACHED, answer(sha2_scramble(PASSWORD, SALT), flags=flags))
    assert conn.phase is ConnectionPhase.COMMAND
    return conn
