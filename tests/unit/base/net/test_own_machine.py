"""Only the machine's own name leads to a network address, and only to one."""

import pytest

from kingbus.base.net.own_machine import choose_address, hides_network_address


@pytest.mark.parametrize(
    ("name", "ips", "hides"),
    [
        ("db1", "127.0.1.1", True),
        ("db1", "fe80::1 127.0.1.1", True),
        ("db1", "127.0.1.1 10.0.0.1", False),
        ("a-tunnel", "127.0.0.1", False),
        ("localhost", "127.0.1.1", False),
        ("127.0.1.1", "127.0.1.1", False),
    ],
)
def test_which_names_hide_the_network_address(name: str, ips: str, hides: bool) -> None:
    assert hides_network_address(name, ips.split()) == hides


def test_the_route_to_the_site_beats_the_default_route_and_a_tie_is_unknown() -> None:
    interfaces = {"10.0.0.1": "eth1", "192.0.2.1": "eth0"}
    assert choose_address(interfaces, ["10.0.0.1"], "192.0.2.1") == "10.0.0.1"
    assert choose_address(interfaces, [], "192.0.2.1") == "192.0.2.1"
    assert choose_address(interfaces, list(interfaces), "192.0.2.1") == ""
    assert choose_address(interfaces, [], "") == ""
    assert choose_address({"10.0.0.1": "eth0"}, [], "") == "10.0.0.1"
