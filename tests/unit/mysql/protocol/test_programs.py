"""Programs that are told at the login that there is nothing to copy, and what they are told."""

import pytest

from kingbus.mysql.protocol.constants import Capability
from kingbus.mysql.protocol.messages import HandshakeResponse
from kingbus.mysql.protocol.server import LoginAccepted, LoginRefused
from tests.support.mysql.logins import CACHED, FLAGS, PASSWORD, SALT, SHA2, connection, packet
from tests.support.scrambles import sha2_scramble


@pytest.mark.parametrize(
    ("program", "password", "code"),
    [("mysqldump", PASSWORD, 1235), ("mysqldump", b"", None), ("mysqlbinlog", PASSWORD, 0), ("mysqld", PASSWORD, 0)],
)
def test_a_login_is_accepted_or_refused_depending_on_the_client_program_name(
    program: str, password: bytes, code: int | None
) -> None:
    """Who has no right to come in learns nothing else; readers of the log come in."""
    conn = connection()
    answer = HandshakeResponse(
        capabilities=FLAGS | Capability.CONNECT_ATTRS,
        user="repl",
        auth_response=sha2_scramble(password, SALT),
        auth_plugin=SHA2,
        attributes={"_client_name": "libmysql", "program_name": program},
    )
    conn.receive_data(packet(answer.encode(), 1))
    conn.next_event()
    conn.authenticate_against_account(CACHED)
    event = conn.next_event()

    if code == 0:
        assert isinstance(event, LoginAccepted)
        return
    assert isinstance(event, LoginRefused)
    assert (event.error.code if event.error is not None else None) == code
