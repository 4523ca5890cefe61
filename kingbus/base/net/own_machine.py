"""Finds out how other machines know this one, if its own name is a loopback address here. No packet is sent.

Debian and Ubuntu put `127.0.1.1 NAME` into /etc/hosts, so the name says nothing about the machine's network address.
"""

import array
import fcntl
import ipaddress
import itertools
import socket
import struct
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

DEBIAN_ADDRESS: Final = "127.0.1.1"
_BEYOND_THE_GATEWAY: Final = "203.0.113.1"
"""Reserved for documentation, so only the default route leads there."""
_SIOCGIFCONF: Final = 0x8912
_IFREQ_BYTES: Final = struct.calcsize("16sLLHBBB0L")
_ADDRESSES_MAX: Final = 1024
_LISTENING: Final = "0A"


def is_loopback(ip: str) -> bool:
    return ipaddress.ip_address(ip).is_loopback


def is_link_local(ip: str) -> bool:
    return ipaddress.ip_address(ip).is_link_local


def is_routable(ip: str) -> bool:
    return not (is_loopback(ip) or is_link_local(ip) or ipaddress.ip_address(ip).is_unspecified)


def means_loopback(name: str) -> bool:
    """Tell whether a name is a loopback address on every machine."""
    labels = name.lower().rstrip(".").split(".")
    is_reserved = labels[0] in {"localhost", "localhost4", "localhost6", "ip6-localhost", "ip6-loopback"}
    return is_reserved or labels[-1] == "localhost" or labels[-1].isdigit() or ":" in name


def hides_network_address(name: str, ips: Collection[str]) -> bool:
    """Tell whether `name`, which resolves to `ips`, is this machine's own and has only addresses that stay here."""
    if means_loopback(name) or any(map(is_routable, ips)) or not any(map(is_loopback, ips)):
        return False
    return DEBIAN_ADDRESS in ips or name.lower().partition(".")[0] == socket.gethostname().lower().partition(".")[0]


def choose_address(interfaces: Mapping[str, str], towards_site: Iterable[str], towards_gateway: str) -> str:
    """Choose the address that most routes to the site's machines begin at, or else the main one. "" is unknown.

    What listens where plays no part: while a server is down, a proxy at another address must not stand in for it.
    """
    match Counter(filter(interfaces.__contains__, towards_site)).most_common(2):
        case [(_, most), (_, second)] if most == second:
            return ""
        case [(address, _), *_]:
            return address
    if len(interfaces) == 1:
        return next(iter(interfaces))
    return towards_gateway if towards_gateway in interfaces else ""


def has_address(ip: str) -> bool:
    family = socket.AF_INET6 if ":" in ip else socket.AF_INET
    with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as unused:
        unused.bind((ip, 0))
        return True
    return False


def find_route_start(ip: str = _BEYOND_THE_GATEWAY) -> str:
    """Return the IPv4 address from which this machine would reach `ip`, or ""."""
    with suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as unused:
        unused.connect((ip, 9))
        return str(unused.getsockname()[0])
    return ""


def read_interfaces() -> dict[str, str]:
    """Map this machine's routable IPv4 addresses to their interfaces; see netdevice(7)."""
    buffer, found = array.array("B", bytes(_IFREQ_BYTES * _ADDRESSES_MAX)), {}
    with suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as unused:
        reply = fcntl.ioctl(unused, _SIOCGIFCONF, struct.pack("iP", len(buffer), buffer.buffer_info()[0]))
        for offset in range(0, struct.unpack("iP", reply)[0], _IFREQ_BYTES):
            label, packed = struct.unpack_from("16s4x4s", buffer, offset)
            found[socket.inet_ntoa(packed)] = label.decode("latin-1").partition("\0")[0].partition(":")[0]
    return {ip: name for ip, name in found.items() if is_routable(ip)}


def read_listeners(port: int) -> set[str]:
    """Return the IPv4 addresses at which something listens on `port`."""
    with suppress(OSError), Path("/proc/net/tcp").open(encoding="ascii") as table:
        # The listeners come first, and a busy server has many thousands of further lines.
        rows = itertools.takewhile(lambda row: row[3] == _LISTENING, map(str.split, itertools.islice(table, 1, None)))
        places = [row[1].split(":") for row in rows]
        return {socket.inet_ntoa(struct.pack("=I", int(ip, 16))) for ip, at in places if int(at, 16) == port}
    return set()


class OwnPort:
    """Where to look for what other machines reach at one port of this machine.

    It remembers the listeners that it has seen, so that one's death does not lead to another.
    """

    def __init__(self, port: int) -> None:
        self._port = port
        self._seen: set[str] = set()
        self.network_address = ""
        self.tried: list[str] = []

    def locate(self, loopback: list[str], site: Collection[tuple[str, int]]) -> list[str]:
        """Return the addresses to try. `site` has the network addresses and ports of the other servers and nodes."""
        alike = {ip for ip, port in site if port == self._port}
        interfaces = {ip: name for ip, name in read_interfaces().items() if ip not in alike}
        # The servers may have another network than the nodes.
        starts = [e for e in map(find_route_start, alike or {ip for ip, _ in site}) if e in interfaces]
        chosen = choose_address(interfaces, starts, find_route_start())
        was_in_use = chosen == self.network_address and chosen in self._seen
        self._seen = seen = self._seen | read_listeners(self._port)
        # A route tells the interface, but not which of its addresses has the name.
        rivals = (
            [e for e in interfaces if interfaces[e] == interfaces.get(chosen)] if starts else [*interfaces, *loopback]
        )
        is_settled = was_in_use or any(ip == chosen for ip, _ in site)
        self.network_address = chosen = chosen if is_settled or seen.intersection(rivals) <= {chosen} else ""
        if not chosen:
            return loopback
        return [chosen] if starts and chosen in seen else [*loopback, chosen]
