"""Listening: one clear error for an address that cannot be used."""

import re
import socket

import pytest
import trio

from kingbus.base.inputs.addresses import Address
from kingbus.base.net.lookups import AddressInfo
from kingbus.base.net.sockets import (
    ListenError,
    bind_usable,
    bound_address,
    open_bound_socket,
    open_listeners,
    open_listening_socket,
    start_listening,
)

LOOPBACK = Address(host="127.0.0.1", port=0)


def test_a_port_in_use_gives_a_one_line_error_with_config_key_and_address() -> None:
    """It names the key and the address."""
    with open_listening_socket(LOOPBACK, what="admin-url") as opened:
        address = bound_address(opened)
        with pytest.raises(ListenError) as caught:
            open_listening_socket(address, what="metrics-addr").close()
    assert str(caught.value) == f"metrics-addr: listen on {address}: address already in use"


@pytest.mark.parametrize("host", ["nowhere.invalid", "a..b", "x" * 64])
async def test_an_invalid_host_gives_a_one_line_error(host: str) -> None:
    """A name that does not resolve, or cannot exist, is told with the address."""
    address = Address(host=host, port=80)
    with pytest.raises(ListenError, match=f"admin-url: listen on {re.escape(host)}:80"):
        open_listening_socket(address, what="admin-url")
    with pytest.raises(ListenError, match=f"^listen on {re.escape(host)}:80"):
        await open_listeners(address)


def test_a_bound_socket_that_is_not_yet_listening_refuses_connections() -> None:
    """Who dials a node that is only starting is not left waiting."""
    with open_bound_socket(LOOPBACK, what="peer-url") as opened, socket.socket() as dialler:
        address = bound_address(opened)
        with pytest.raises(ConnectionRefusedError):
            dialler.connect((address.host, address.port))


def _found(*ips: str) -> list[AddressInfo]:
    return [socket.getaddrinfo(ip, 0, type=socket.SOCK_STREAM)[0] for ip in ips]


async def test_a_port_accepts_at_every_usable_address_of_its_host() -> None:
    with bind_usable(_found("fe80::1", "127.0.0.1", "127.0.0.1", "127.77.0.2")) as opened:
        start_listening(opened, LOOPBACK, what="peer-url")
        async with opened.listener() as listener:
            for ip in ("127.77.0.2", "127.0.0.1"):
                async with (
                    await trio.open_tcp_stream(ip, bound_address(opened).port),
                    await listener.accept() as stream,
                ):
                    assert stream.socket.getsockname()[0] == ip
        await listener.aclose()  # Both the server and its caller close it.


def test_loopback_does_not_stand_in_for_a_network_address_that_is_still_missing() -> None:
    with pytest.raises(OSError, match="assign"):
        bind_usable(_found("127.0.0.1", "203.0.113.1"))
