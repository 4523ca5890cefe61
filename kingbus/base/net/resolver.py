"""The process's resolver, which keeps each host name's last good address and refreshes it.

The C library still does every look-up, so /etc/hosts, search domains and nsswitch.conf apply. But it waits 5 s for a
silent name server, which is longer than most connections may take. So look-ups run in threads of their own, and a
connection waits in full only for the first look-up of a name.

`install` puts the resolver in the place of `socket.getaddrinfo`, because botocore, httpx and PyMySQL have no hook for
one. They still get the name, so TLS verifies the name. Only the `kingbus` command installs it: a program that imports
`kingbus.transport` keeps its own look-ups.

A connection to this machine's own name also gets the network address that /etc/hosts may hide; see `own_machine`.
"""

import ipaddress
import math
import socket
import threading
import time
from collections.abc import Callable, Hashable, Iterable, Sequence
from contextlib import suppress
from typing import Final
from urllib.parse import urlsplit

from kingbus.base.net import own_machine
from kingbus.base.net.lookups import (
    FIRST_WAIT_SECONDS_MAX,
    FRESH_SECONDS,
    REFRESH_SECONDS,
    SLOW_SECONDS,
    TROUBLE_SECONDS,
    AddressInfo,
    Lookups,
)

NAMES_MAX: Final = 1024
"""Beyond this number, the longest unused name that nobody keeps is forgotten."""
_NAMES_SHOWN_MAX: Final = 5
_TICK_SECONDS: Final = 0.5
_POLL_SECONDS: Final = 0.005
_system_getaddrinfo: Final = socket.getaddrinfo


def _name(host: str | bytes | None) -> str:
    """Return a host name as DNS spells it, or "" for an IP address or an invalid name."""
    try:
        text = (host.encode("idna") if isinstance(host, str) else host or b"").decode("ascii")
    except UnicodeError:
        return ""
    with suppress(ValueError):
        ipaddress.ip_address(text)
        return ""
    return text.lower()


def name_in(place: str) -> str:
    """Return the host name in a URL or in `host:port`, or "" if there is none."""
    try:
        return _name(urlsplit(place if "://" in place else f"//{place}").hostname)
    except ValueError:
        return ""


def _split_places(places: Iterable[str]) -> set[tuple[str, int]]:
    found = set()
    for place in places:
        with suppress(ValueError):
            parts = urlsplit(place if "://" in place else f"//{place}")
            found.add((parts.hostname or "", parts.port or 0))
    return found


def _ips(addresses: Iterable[AddressInfo]) -> list[str]:
    return list(dict.fromkeys(str(each[4][0]) for each in addresses))


def _order_usable(addresses: Sequence[AddressInfo]) -> tuple[AddressInfo, ...]:
    """Put link-local addresses last, and drop those without an interface, whose error would hide a refusal."""
    usable = [e for e in addresses if not (own_machine.is_link_local(e[4][0]) and e[4][3:] == (0,))]
    return tuple(sorted(usable or addresses, key=lambda each: own_machine.is_link_local(each[4][0])))


def _ask_system(name: str) -> Sequence[AddressInfo]:
    return _system_getaddrinfo(name.encode(), 0, type=socket.SOCK_STREAM)


class Resolver:
    """The addresses of host names, as `ask` finds them. Any thread may call any method."""

    def __init__(self, ask: Callable[[str], Sequence[AddressInfo]] = _ask_system) -> None:
        self._ask = ask
        self._changed = threading.Condition()
        self._names: dict[str, Lookups] = {}
        self._kept: dict[Hashable, set[str]] = {}
        self._site: dict[Hashable, set[tuple[str, int]]] = {}
        self._own_ports: dict[tuple[str, int], own_machine.OwnPort] = {}
        self._is_refreshing = False

    def getaddrinfo(
        self,
        host: str | bytes | None,
        port: str | bytes | int | None,
        family: int = 0,
        type: int = 0,  # noqa: A002
        proto: int = 0,
        flags: int = 0,
    ) -> Sequence[AddressInfo]:
        """Answer like `socket.getaddrinfo`, which gets all but plain questions about TCP."""
        is_plain = type == socket.SOCK_STREAM and not flags & ~socket.AI_PASSIVE
        if not (is_plain and isinstance(port, int) and (name := _name(host))):
            return _system_getaddrinfo(host, port, family, type, proto, flags)
        with self._changed:
            lookups = self.use(name)
            while (seconds := lookups.wait_until - time.monotonic()) > 0:
                self._changed.wait(seconds)
            addresses, error = lookups.addresses, lookups.error
        if not flags and own_machine.hides_network_address(name, _ips(addresses)):
            addresses = self._locate_own(name, port, addresses)
        if found := [each for each in addresses if family in {0, each[0]}]:
            return [(*each[:4], (each[4][0], port, *each[4][2:])) for each in found]
        if addresses:
            raise socket.gaierror(socket.EAI_NONAME, "The host name has no such kind of address")
        if error is not None:
            raise error.__class__(*error.args)
        raise socket.gaierror(socket.EAI_AGAIN, "No name server has answered yet")

    def note_site(self, owner: Hashable, places: Iterable[str]) -> None:
        """Name servers and nodes. The routes to them show by which address they know this machine."""
        with self._changed:
            self._site[owner] = _split_places(places)

    def own_network_address(self, host: str, port: int) -> str:
        """Return the network address that the last connection found behind this machine's own name, or ""."""
        own = self._find_own_port(host, port)
        return own.network_address if own else ""

    def describe_attempt(self, place: str) -> str:
        """Say from where, and at which addresses, a URL or `host:port` was just tried. This looks nothing up."""
        text = f"tried from {socket.gethostname()}"
        for host, port in _split_places([place]):
            own = self._find_own_port(host, port)
            if ips := own.tried if own else self.known_ips(host):
                text += f" at {' and '.join(ips[:_NAMES_SHOWN_MAX])}"
            if own and not own.network_address:
                text += f", where /etc/hosts may need the network address of {host}"
        return f"({text})"

    def known_ips(self, host: str) -> list[str]:
        """Return a name's last good addresses. This looks nothing up."""
        lookups = self._names.get(_name(host))
        return _ips(lookups.addresses) if lookups else []

    def seconds_since_move(self, host: str) -> float | None:
        """Return how long ago a name got a new address, or None if this process has not seen that."""
        lookups = self._names.get(_name(host))
        return None if lookups is None or lookups.moved_at is None else time.monotonic() - lookups.moved_at

    def _find_own_port(self, host: str, port: int) -> own_machine.OwnPort | None:
        own = self._own_ports.get((_name(host), port))
        return own if own and own_machine.hides_network_address(host, self.known_ips(host)) else None

    def _locate_own(self, name: str, port: int, addresses: Sequence[AddressInfo]) -> tuple[AddressInfo, ...]:
        with self._changed:
            own = self._own_ports.setdefault((name, port), own_machine.OwnPort(port))
            places = {each for known in self._site.values() for each in known}
            new = [self.use(each) for host, _ in places if (each := _name(host)) and each not in self._names]
            self._changed.wait_for(lambda: not any(each.is_running for each in new), SLOW_SECONDS)
        site = set()
        for host, at in places:
            with suppress(ValueError):
                site |= {(ip, at) for ip in self.known_ips(host) or [host] if own_machine.is_routable(ip)}
        given = {str(each[4][0]): each for each in addresses}
        own.tried = ips = own.locate(list(given), site)
        return tuple(given.get(ip, (socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", (ip, 0))) for ip in ips)

    def use(self, name: str) -> Lookups:
        """Note that a connection needs `name`, and start a look-up if one is due."""
        with self._changed:
            lookups = self._refresh(name, FRESH_SECONDS)
            lookups.used_at = time.monotonic()
            return lookups

    def keep(self, owner: Hashable, places: Iterable[str]) -> None:
        """Keep the names in these URLs or addresses fresh, instead of the owner's earlier ones."""
        names = set(map(name_in, places)) - {""}
        with self._changed:
            # The name of a removed member may vanish at once. That is no trouble, unless it is used again.
            for name in self._kept.get(owner, set()) - names:
                self._names[name].used_at = -math.inf
            self._kept[owner] = names
            for name in names:
                self._refresh(name, REFRESH_SECONDS)

    def troubles(self, needed: Iterable[str] = (), lasting: float = TROUBLE_SECONDS) -> list[str]:
        """Describe the slow and the failing look-ups, with one sentence for each kind of trouble.

        A name that has never had an address counts only if it is in one of the `needed` places. It may be a typing
        mistake in a refused request, or be meant for other machines.
        """
        wanted, now = set(map(name_in, needed)), time.monotonic()
        found: dict[str, list[str]] = {}
        with self._changed:
            for name in sorted(self._active_names()):
                lookups = self._names[name]
                if (lookups.addresses or name in wanted) and (why := lookups.trouble(now, lasting)):
                    found.setdefault(why, []).append(name)
        return [f"the look-up of {_list_names(names)} {why}" for why, names in found.items()]

    def name_or_address(self, host: str) -> str:
        """Return `host` for another program, or its last good address if look-ups have trouble."""
        with self._changed:
            lookups = self._names.get(_name(host))
            if own_machine.hides_network_address(host, self.known_ips(host)):
                return host  # On another machine, the address would mean that machine.
            if lookups and lookups.addresses and lookups.trouble(time.monotonic(), SLOW_SECONDS):
                return str(lookups.addresses[0][4][0])
        return host

    def _active_names(self) -> set[str]:
        now = time.monotonic()
        used = {name for name, each in self._names.items() if each.is_in_use(now)}
        return used.union(*self._kept.values())

    def _refresh(self, name: str, interval: float) -> Lookups:
        if name not in self._names and len(self._names) >= NAMES_MAX:
            self._forget_one()
        lookups, now = self._names.setdefault(name, Lookups()), time.monotonic()
        if lookups.is_due(now, interval) and _start_thread(lambda: self._look_up(name, lookups)):
            lookups.begin(now)
        self._is_refreshing = self._is_refreshing or _start_thread(self._refresh_while_active)
        return lookups

    def _forget_one(self) -> None:
        if spare := set(self._names).difference(*self._kept.values()):
            del self._names[min(spare, key=lambda name: self._names[name].used_at)]

    def _look_up(self, name: str, lookups: Lookups) -> None:
        answer: tuple[AddressInfo, ...] | OSError
        try:
            answer = _order_usable(self._ask(name))
        except OSError as error:
            answer = error
        with self._changed:
            lookups.end(time.monotonic(), answer)
            self._changed.notify_all()

    def _refresh_while_active(self) -> None:
        while True:
            time.sleep(_TICK_SECONDS)
            with self._changed:
                if not (names := self._active_names()):
                    self._is_refreshing = False
                    return
                for name in names:
                    self._refresh(name, REFRESH_SECONDS)


def _start_thread(run: Callable[[], None]) -> bool:
    """Start a thread that does not delay the exit. Return False if the system refuses one."""
    try:
        threading.Thread(target=run, name="resolver", daemon=True).start()
    except RuntimeError:
        return False
    return True


def _list_names(names: Sequence[str]) -> str:
    more = len(names) - _NAMES_SHOWN_MAX
    return ", ".join(names[:_NAMES_SHOWN_MAX]) + (f" and {more} more" if more > 0 else "")


_resolver: Final = Resolver()
troubles: Final = _resolver.troubles
name_or_address: Final = _resolver.name_or_address
note_site: Final = _resolver.note_site
own_network_address: Final = _resolver.own_network_address
describe_attempt: Final = _resolver.describe_attempt
known_ips: Final = _resolver.known_ips
seconds_since_move: Final = _resolver.seconds_since_move


def list_ips(host: str) -> list[str]:
    """Return the addresses that the system gives a host, or none if the look-up fails."""
    try:
        return _ips(socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE))
    except OSError, UnicodeError:
        return []


def install() -> None:
    """Let the resolver answer for every connection of this process."""
    socket.getaddrinfo = _resolver.getaddrinfo  # type: ignore[assignment]


def _is_installed() -> bool:
    return socket.getaddrinfo == _resolver.getaddrinfo


def keep(owner: Hashable, places: Iterable[str]) -> None:
    """Look names up before they are needed; see `Resolver.keep`."""
    if _is_installed():
        _resolver.keep(owner, places)


async def wait_for_address(place: str) -> None:
    """Wait until a connection to a URL or to `host:port` needs no look-up.

    Call this before the connection's time limit begins. A cancellation leaves the look-up running.
    """
    await has_address(place, seconds=FIRST_WAIT_SECONDS_MAX)


async def has_address(place: str, *, seconds: float) -> bool:
    """Tell whether the host in `place` has an address. Wait up to `seconds` for its look-up."""
    # Import trio only here, because most commands do not need it.
    import trio

    if not (_is_installed() and (name := name_in(place))):
        return True
    lookups, deadline = _resolver.use(name), time.monotonic() + seconds
    while time.monotonic() < min(lookups.wait_until, deadline):  # noqa: ASYNC110 - no event
        await trio.sleep(_POLL_SECONDS)
    return bool(lookups.addresses)
