"""The resolver with a table of names in the place of the C library, and its rules by themselves."""

import socket
import threading
from collections.abc import Iterator

import pytest

from kingbus.base.net.lookups import FIRST_WAIT_SECONDS_MAX, GRACE_SECONDS, AddressInfo, Lookups
from kingbus.base.net.resolver import Resolver, name_in
from tests.support.waiting import wait_for

UNKNOWN = socket.gaierror(socket.EAI_NONAME, "Name not known")


def _at(address: str) -> tuple[AddressInfo, ...]:
    return ((socket.AF_INET, socket.SOCK_STREAM, 6, "", (address, 0)),)


class Zone:
    def __init__(self) -> None:
        self.records = {"db": "10.0.0.1"}
        self.asked: list[str] = []
        self.answers = threading.Event()
        self.answers.set()
        self.resolver = Resolver(self._ask)

    def _ask(self, name: str) -> tuple[AddressInfo, ...]:
        self.asked.append(name)
        self.answers.wait()
        if name not in self.records:
            raise socket.gaierror(*UNKNOWN.args)
        return _at(self.records[name])

    def find(self, host: str | bytes, port: int = 3306) -> object:
        return self.resolver.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0][4]


@pytest.fixture
def zone() -> Iterator[Zone]:
    zone = Zone()
    yield zone
    zone.resolver.keep("test", [])
    zone.answers.set()


def test_a_kept_name_is_known_on_every_port_while_its_one_look_up_hangs(zone: Zone) -> None:
    zone.resolver.keep("test", ["db:3306"])
    wait_for(lambda: len(zone.asked) > 1, what="a refresh without any connection")
    zone.answers.clear()
    wait_for(lambda: zone.find("db") and zone.resolver.troubles(lasting=1.1), what="a hang")
    count = len(zone.asked)
    assert zone.find(b"DB", 3307) == ("10.0.0.1", 3307)
    assert len(zone.asked) == count


def test_a_name_that_moves_is_followed_and_one_that_vanishes_keeps_its_address(zone: Zone) -> None:
    assert zone.find("db") == ("10.0.0.1", 3306)
    zone.records["db"] = "10.0.0.2"
    wait_for(lambda: zone.find("db") == ("10.0.0.2", 3306), what="the new address")
    assert zone.resolver.name_or_address("db") == "db"
    zone.records.clear()
    wait_for(lambda: zone.resolver.use("db").error, what="a failed look-up")
    assert zone.find("db") == ("10.0.0.2", 3306)
    assert zone.resolver.troubles(lasting=0) == [
        "the look-up of db fails (name not known), and the last good address is used"
    ]
    wait_for(lambda: zone.resolver.name_or_address("db") == "10.0.0.2", what="the address")


def test_a_name_that_is_no_longer_kept_may_vanish(zone: Zone) -> None:
    zone.resolver.keep("test", ["db:3306"])
    zone.find("db")
    zone.records.clear()
    wait_for(lambda: zone.resolver.use("db").error, what="a failed look-up")
    assert zone.resolver.troubles(lasting=0)
    zone.resolver.keep("test", [])
    assert zone.resolver.troubles(lasting=0) == []


def test_an_unknown_name_is_reported_only_if_it_is_needed(zone: Zone) -> None:
    with pytest.raises(socket.gaierror, match="Name not known"):
        zone.find("typo")
    assert zone.resolver.troubles(lasting=0) == []
    assert "no address is known" in zone.resolver.troubles(["typo:3306"], lasting=0)[0]


def test_an_ip_address_is_not_looked_up(zone: Zone) -> None:
    assert zone.find("127.0.0.1") == ("127.0.0.1", 3306)
    assert not zone.asked


@pytest.mark.parametrize("place", ["", "[::1]:3306", "http://10.0.0.1:1", "a..b:1", "[", "/a.sock"])
def test_a_place_without_a_host_name_is_ignored(place: str) -> None:
    assert name_in(place) == ""


def test_connections_wait_in_full_only_for_the_first_look_up() -> None:
    lookups = Lookups()
    lookups.begin(0)
    assert lookups.wait_until == FIRST_WAIT_SECONDS_MAX
    lookups.end(5, _at("10.0.0.1"))
    lookups.begin(6)
    assert lookups.wait_until == 6
    lookups.end(6, _at("10.0.0.1"))
    lookups.begin(9)
    assert lookups.wait_until == 9 + GRACE_SECONDS


@pytest.mark.parametrize(("second_ends_at", "trouble"), [(5.5, ""), (10.5, "is slow")])
def test_one_lost_packet_is_no_trouble_but_two_are(second_ends_at: float, trouble: str) -> None:
    lookups = Lookups()
    lookups.begin(0)
    lookups.end(5, _at("10.0.0.1"))
    lookups.begin(5.5)
    assert not lookups.trouble(5.5)
    lookups.end(second_ends_at, _at("10.0.0.1"))
    assert lookups.trouble(11) == trouble
