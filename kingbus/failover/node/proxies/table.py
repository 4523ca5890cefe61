"""Remembers which proxies ask this node for the primary, and what their files list.

A waiting proxy says what its file lists. A polling proxy, with a file of 0.6.0 or earlier, asks about one server at a
time, so its list is inferred. Entries expire when the table is read, and no task runs for them.
"""

import re
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from kingbus.admin.status.models import Proxy, ProxyReport, Sighting
from kingbus.base.inputs.addresses import SOURCE_PORT

PROXIES_MAX: Final = 2000
LISTED_MAX: Final = 64
"""How many servers, and how many nodes, a proxy may list. One with more is not judged."""
FILE_CHARACTERS_MAX: Final = 4096
NAME_CHARACTERS_MAX: Final = 64
REPORT_BYTES_MAX: Final = 400_000
ASK_SECONDS_MAX: Final = 35.0
"""A running proxy asks each of its nodes within this time."""
EXPIRY_SECONDS: Final = 75.0
SETTLE_SECONDS: Final = 5.0
"""How long a proxy must have run before its silence about a server or at a node means anything."""
NODE_CHECK: Final = "none:1"
"""What a polling proxy asks about to test a node. It tells a proxy from a script that watches one server."""
_ROUNDS_MIN: Final = 15
"""After so many checks of one server, a proxy that picks nodes at random has asked here about all its servers."""
_SIGHTING_BYTES: Final = 190
_ODD_CHARACTER: Final = re.compile(r"[^\w.:\[\]-]", re.ASCII)


@dataclass(slots=True)
class _Entry:
    first: float
    last: float
    checks: dict[str, tuple[int, float]] = field(default_factory=dict)
    """How often a polling proxy has asked about each server, and when last."""
    has_overflowed: bool = False
    follows: bool = False
    started: float | None = None

    def forget_old_checks(self) -> None:
        self.checks = {server: each for server, each in self.checks.items() if self.last - each[1] < ASK_SECONDS_MAX}

    def has_repeated(self, server: str) -> bool:
        return server in self.checks and self.checks[server][0] > 1

    def infer_servers(self) -> tuple[str, ...]:
        servers = sorted(each for each in self.checks if each != NODE_CHECK and self.has_repeated(each))
        rounds = max((self.checks[each][0] for each in servers), default=0)
        is_known = rounds >= _ROUNDS_MIN and self.last - self.first >= SETTLE_SECONDS and not self.has_overflowed
        return tuple(servers) if is_known else ()


class ProxyTable:
    """The proxies that have asked this node lately. All text that it is given is untrusted."""

    def __init__(
        self, clock: Callable[[], float] = time.monotonic, *, list_moves: Callable[[], Mapping[str, float]] = dict
    ) -> None:
        self.clock = clock
        self._list_moves = list_moves
        self._by_address: dict[str, dict[Proxy, _Entry]] = {}
        self._count = 0
        self._whole_at = clock() + ASK_SECONDS_MAX

    def note(
        self,
        *,
        address: str,
        name: str,
        channel: str,
        servers: Sequence[str],
        nodes: Sequence[str],
        follows: bool = False,
        is_starting: bool = False,
    ) -> None:
        """Record the question of a proxy that says what its file lists."""
        if not 0 < len(servers) <= LISTED_MAX or len(nodes) > LISTED_MAX:
            return
        if sum(map(len, (*servers, *nodes))) <= FILE_CHARACTERS_MAX:
            listed = tuple(sorted(set(map(normalize, servers)))), tuple(sorted(set(map(normalize, nodes))))
            entry = self._touch(Proxy(_plain(address), _plain(name), _plain(channel), False, *listed))
            entry.follows, entry.started = follows, entry.last if is_starting else entry.started

    def note_check(self, *, address: str, channel: str, server: str) -> None:
        """Record a question about one server."""
        entry, server = self._touch(Proxy(_plain(address), "", _plain(channel), True)), normalize(server)
        if server not in entry.checks:
            entry.forget_old_checks()
            size = sum(map(len, (*entry.checks, server)))
            entry.has_overflowed = len(entry.checks) > LISTED_MAX or size > FILE_CHARACTERS_MAX
            if entry.has_overflowed:
                return
        entry.checks[server] = entry.checks.get(server, (0, 0.0))[0] + 1, entry.last

    def report(self) -> ProxyReport:
        """List the proxies, as far as they fit into a call between members."""
        now, room = self.clock(), REPORT_BYTES_MAX
        self._expire(now)
        found: list[Sighting] = []
        # A machine that invents many proxies comes last, so that it hides no other.
        for entries in sorted(self._by_address.values(), key=len):
            tests_nodes = any(each.has_repeated(NODE_CHECK) for each in entries.values())
            for key, entry in entries.items():
                if key.polls and not tests_nodes:
                    continue
                proxy = key._replace(servers=entry.infer_servers()) if key.polls else key
                texts = proxy.address, proxy.name, proxy.channel, *proxy.servers, *proxy.nodes
                room -= _SIGHTING_BYTES + sum(map(len, texts)) + len('"",') * len(texts)
                if room < 0:
                    return ProxyReport(sightings=found, moves=self._list_moves())
                start_age = None if entry.started is None else now - entry.started
                found.append(Sighting(proxy, now - entry.first, now - entry.last, entry.follows, start_age))
        return ProxyReport(sightings=found, is_whole=now >= self._whole_at, moves=self._list_moves() if found else {})

    def _touch(self, proxy: Proxy) -> _Entry:
        now = self.clock()
        entries = self._by_address.setdefault(proxy.address, {})
        entry = entries.pop(proxy, None)
        self._count += entry is None
        if entry is None or now - entry.last >= EXPIRY_SECONDS:
            entry = _Entry(now, now)
        entries[proxy], entry.last = entry, now
        if self._count > PROXIES_MAX:
            # The machine with the most entries loses the one that has been silent longest.
            most = max(self._by_address.values(), key=len)
            self._drop(next(iter(most)))
            self._whole_at = now + ASK_SECONDS_MAX
        return entry

    def _expire(self, now: float) -> None:
        for proxy, entry in [each for entries in self._by_address.values() for each in entries.items()]:
            if now - entry.last >= EXPIRY_SECONDS:
                self._drop(proxy)
            elif proxy.polls:
                entry.forget_old_checks()

    def _drop(self, proxy: Proxy) -> None:
        entries = self._by_address[proxy.address]
        del entries[proxy]
        self._count -= 1
        if not entries:
            del self._by_address[proxy.address]


def normalize(address: str) -> str:
    """Return the form in which addresses are stored and compared."""
    text = _plain(address, FILE_CHARACTERS_MAX).lower()
    return text if ":" in text and not text.endswith("]") else f"{text}:{SOURCE_PORT}"


def _plain(text: str, longest: int = NAME_CHARACTERS_MAX) -> str:
    """Replace every character that no host name or address has."""
    return _ODD_CHARACTER.sub("_", text[:longest])
