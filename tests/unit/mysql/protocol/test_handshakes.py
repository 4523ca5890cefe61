"""Odd answers to the greeting that real clients give, as a 9.7 server was seen to take them."""

import pytest

from kingbus.mysql.protocol.constants import Capability
from kingbus.mysql.protocol.errors import BadHandshakeError
from kingbus.mysql.protocol.messages import HandshakeResponse, SslRequest
from kingbus.mysql.protocol.server import LoginAccepted, LoginRequest, SendToClient
from tests.support.mysql.logins import CACHED, FLAGS, NATIVE, PASSWORD, SALT, SHA2, connection, login, packet
from tests.support.scrambles import native_scramble, sha2_scramble

SCRAMBLE = sha2_scramble(PASSWORD, SALT)
SSL = FLAGS | Capability.SSL
WITH_DATABASE = FLAGS | Capability.CONNECT_WITH_DB
WITH_ATTRIBUTES = FLAGS | Capability.CONNECT_ATTRS


def response(flags: Capability, plugin: str = SHA2, **more: object) -> bytes:
    scramble = native_scramble(PASSWORD, SALT) if plugin == NATIVE else SCRAMBLE
    return HandshakeResponse(
        capabilities=flags, user="repl", auth_response=scramble, auth_plugin=plugin, **more
    ).encode()


@pytest.mark.parametrize(
    "payload",
    [
        response(SSL),  # the flag of TLS on a whole answer, in plain
        response(WITH_DATABASE),  # an empty database name
        response(WITH_DATABASE, database="INFORMATION_SCHEMA"),
        response(FLAGS)[: -len(SHA2) - 1] + SHA2.encode(),  # the last NUL is missing
        response(WITH_ATTRIBUTES)[:-1],  # attributes announced and not there
        response(WITH_ATTRIBUTES, attributes={"_pid": "1"})[:-1],  # cut in the middle
        response(FLAGS | Capability.PLUGIN_AUTH_LENENC_CLIENT_DATA),
        response(FLAGS, NATIVE),
        response(FLAGS & ~Capability.PLUGIN_AUTH, NATIVE),
        response(Capability(0xFFFF_FFFF) & ~Capability.SSL & ~Capability.CAPABILITY_EXTENSION),
    ],
)
def test_handshake_responses_with_incomplete_trailing_fields_are_accepted(payload: bytes) -> None:
    """By the client's own flags; what follows the password need not be whole."""
    events, _ = login(connection(), CACHED, payload)

    assert events == [LoginRequest, LoginAccepted]


def test_unsupported_auth_plugin_triggers_an_auth_switch_in_the_same_login() -> None:
    """Whatever was answered for it is not looked at."""
    for plugin in ("mysql_clear_password", "sha256_password", "client_ed25519", "dialog", ""):
        events, _ = login(connection(), CACHED, response(FLAGS, plugin), SCRAMBLE)
        assert events == [LoginRequest, SendToClient, LoginAccepted]


def test_a_request_for_tls_that_was_not_offered_gets_error_1043() -> None:
    """Error 1043, numbered behind the request."""
    conn = connection()
    request = SslRequest(capabilities=SSL, max_packet_size=0, charset=45)
    conn.receive_data(packet(request.encode(), 1) + packet(response(SSL), 2))

    with pytest.raises(BadHandshakeError) as caught:
        conn.next_event()
    assert conn.build_error_response(caught.value)[3] == 2
