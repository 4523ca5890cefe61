"""The kernel names the user at the other end of a connection, and a client that is gone is nobody."""

import os
import socket
import struct

import pytest

from kingbus.base.net.socket_owner import find_client_user, is_from_own_user
from tests.support import skips


@pytest.mark.parametrize(("listens", "dials"), [("127.0.0.1", "127.0.0.1"), ("::1", "::1"), ("::", "127.0.0.1")])
def test_client_has_its_user_until_it_closes(listens: str, dials: str) -> None:
    family = socket.AF_INET6 if ":" in listens else socket.AF_INET
    try:
        server = socket.create_server((listens, 0), family=family, dualstack_ipv6=listens == "::")
    except OSError, ValueError:
        skips.lacks("no IPv6")
    with server, socket.create_connection((dials, server.getsockname()[1])) as client, server.accept()[0] as accepted:
        assert find_client_user(accepted) == os.geteuid()
        client.shutdown(socket.SHUT_WR)
        assert is_from_own_user(accepted)
        client.close()
        assert find_client_user(accepted) is None, "the kernel shows a closed socket as root's"


def test_listener_at_the_port_of_a_client_that_has_reset_is_not_taken_for_it() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
        accepted, address = server.accept()
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        client.close()
        with accepted, socket.create_server(address):
            assert not is_from_own_user(accepted)
