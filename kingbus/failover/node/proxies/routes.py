"""Decides at which address a proxy dials the primary. No I/O.

A proxy looks up the servers in its file by itself, and may rightly get other addresses than the nodes, as with NAT or
split DNS. So it is told an address only for a server that its file lacks, or that has moved since the proxy started.

The nodes remember nothing for this. Each proxy keeps an address book, which it shows with every question, and which an
answer may replace. The book therefore lasts exactly as long as the proxy's own look-ups do.
"""

import ipaddress
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, NamedTuple, Self

from kingbus.base.net.own_machine import DEBIAN_ADDRESS

BOOK_CHARACTERS_MAX: Final = 4096
NO_ROUTE: Final = "none"
_SAME, _APART = "same", "apart"
_MOVED: Final = "~"


class Location(NamedTuple):
    """A server's addresses, the best first. A machine may know itself by an address that is of no use to others."""

    ips: tuple[str, ...]
    is_own_machine: bool = False


class Entry(NamedTuple):
    ip: str
    has_moved: bool = False


@dataclass(frozen=True, slots=True)
class Book:
    """The addresses that the nodes have told a proxy, by the servers' canonical addresses."""

    entries: Mapping[str, Entry] = field(default_factory=dict)
    is_apart: bool = False
    """Whether the proxy has found a server at another address than the nodes. It then uses none of theirs."""

    @classmethod
    def parse(cls, text: str) -> Self:
        """Read what `format` wrote, and leave out whatever else a client sends."""
        view, *parts = text[:BOOK_CHARACTERS_MAX].split("/")
        entries = {}
        for server, _, value in (each.partition("=") for each in parts):
            if ip := _parse_ip(value.removeprefix(_MOVED)):
                entries[server] = Entry(ip, value.startswith(_MOVED))
        return cls(entries, view == _APART)

    def format(self) -> str:
        parts = (f"{server}={_MOVED * each.has_moved}{each.ip}" for server, each in self.entries.items())
        return "/".join((_APART if self.is_apart else _SAME, *parts))


@dataclass(frozen=True, slots=True, kw_only=True)
class Follower:
    """What a proxy that takes addresses from the nodes says in its question."""

    book: Book = field(default_factory=Book)
    route: str = ""
    dialled: tuple[str, str] = ("", "")
    """The `server` line that its last session took, and the address to which that led."""
    machine: str = ""

    def updated_book(self, locations: Mapping[str, Location], listed: Collection[str], primary: str) -> Book:
        """Bring the book up to date. `locations` has all recorded servers, and `listed` those of the proxy's file."""
        entries, room = {}, BOOK_CHARACTERS_MAX - len(f"{_APART}/")
        for server in sorted({*locations, *listed}, key=lambda each: (each != primary, each)):
            old, found = self.book.entries.get(server), locations.get(server, Location(()))
            if not found.ips or (found.is_own_machine and (old or server in listed)) or (old and old.ip in found.ips):
                entry = old
            else:
                entry = Entry(found.ips[0], has_moved=old is not None)
            if entry and (room := room - len(f"/{server}={_MOVED}{entry.ip}")) >= 0:
                entries[server] = entry
        return Book(entries, self._is_apart(entries, locations))

    def _is_apart(self, entries: Mapping[str, Entry], locations: Mapping[str, Location]) -> bool:
        server, ip = self.dialled[0], _parse_ip(self.dialled[1])
        if not ip or (entry := entries.get(server)) is None:
            return self.book.is_apart
        found = locations.get(server, Location(()))
        if ip == entry.ip or ip in found.ips:
            return False
        if not found.ips or found.is_own_machine:
            # The book has only one of a server's addresses, and this node does not know the others.
            return self.book.is_apart
        # The proxy may run on that server's machine, or have dialled before the server moved.
        is_home = ip == DEBIAN_ADDRESS or (
            ipaddress.ip_address(ip).is_loopback and _first_label(server) == _first_label(self.machine)
        )
        return self.book.is_apart or not (is_home or entry.has_moved)


def choose_route(book: Book, server: str, listed: Mapping[str, str]) -> str:
    """Return `NAME/KIND/IP/PORT` for a server, or `NO_ROUTE`. `listed` has the names in the proxy's file.

    The kind tells conf/haproxy.cfg which of its own look-ups it prefers to this address: both for `listed`, that of
    DNS for `moved`, and none for `new`.
    """
    if book.is_apart or (entry := book.entries.get(server)) is None:
        return NO_ROUTE
    kind = "new" if server not in listed else "moved" if entry.has_moved else "listed"
    return f"{listed.get(server, server)}/{kind}/{entry.ip}/{server.rpartition(':')[2]}"


def _parse_ip(text: str) -> str:
    with suppress(ValueError):
        if "%" not in text:
            return str(ipaddress.ip_address(text))
    return ""


def _first_label(host: str) -> str:
    return host.lower().partition(":")[0].partition(".")[0]
