"""Keeps the guard of a cloned machine away from the cluster.

On a clone, the machine's name leads to the copies of its node and its database server, so a guard there would judge and
change the wrong server. No member dials the copy of the node, which therefore never hears of a leader.

A note remembers the addresses of the machine on which a guard has last worked, because a clone has other ones.
"""

import json
import time
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from ipaddress import ip_address
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from kingbus.admin.api.client import AdminApiError, AdminClient
from kingbus.admin.api.codes import NODE_DISPLACED, NODE_UNREACHED
from kingbus.base.background import run_in_daemon_thread
from kingbus.base.net import own_machine, resolver
from kingbus.failover.shared.member import ClusterConnection

MACHINE_NOTE_FILE: Final = "guard-machine"
_HEALTH_SECONDS_MAX: Final = 3.0
_REFUSAL_SECONDS_MAX: Final = 5.0
"""How long a clone's node may take to be refused, and so to say that it is."""


class Machine(Enum):
    UNKNOWN = auto()
    SAME = auto()
    OTHER = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class _Addresses:
    url: str
    node: frozenset[str]
    """Those of this machine to which `url` leads, if it is a member's own. A floating one is no proof."""
    machine: frozenset[str]
    """Those from which this machine reaches the members. Others, such as a container bridge's, are alike on a clone."""


class MachineNote:
    """The note in `directory`, for a guard whose first node is at `url`. `admin_urls` are the members' own."""

    def __init__(self, directory: Path, url: str, *, admin_urls: Collection[str]) -> None:
        self._path, self._url, self._admin_urls = directory / MACHINE_NOTE_FILE, url, admin_urls

    def write(self) -> None:
        """Record the present addresses. Call this only once the guard has worked here."""
        node = filter(own_machine.has_address, _list_ips(self._url) if self._url in self._admin_urls else ())
        starts = {own_machine.find_route_start(ip) for url in self._admin_urls for ip in _list_ips(url)}
        machine = filter(own_machine.is_routable, starts - {""})
        text = json.dumps({"url": self._url, "node": sorted(node), "machine": sorted(machine)})
        with suppress(OSError):
            self._path.write_text(f"{text}\n", encoding="utf-8")

    def compare(self) -> Machine:
        """Return whether this is the machine of the note. Loopback addresses can only show that it is not."""
        if (noted := self._read()) is None:
            return Machine.UNKNOWN
        ips = _list_ips(self._url) if noted.url == self._url and noted.node else []
        network = noted.machine | set(filter(own_machine.is_routable, noted.node))
        if (ips and noted.node.isdisjoint(ips)) or not all(map(own_machine.has_address, network)):
            return Machine.OTHER
        return Machine.SAME if network else Machine.UNKNOWN

    def explain_foreign_node(self) -> str:
        """Return why the guard must wait if its node's address is now another machine's, and otherwise "".

        The copy of the node cannot listen there, and the guard would find the healthy original instead.
        """
        noted = self._read()
        if noted is None or noted.url != self._url or not any(map(own_machine.is_routable, noted.node)):
            return ""
        if not (ips := _list_ips(self._url)) or any(map(own_machine.has_address, ips)):
            return ""
        return (
            f"waiting, because this machine seems to be a clone: the guard used to run beside the node at {self._url}, "
            "which is another machine's address now. On a clone, disable kingbus-guard. If the node has moved, delete "
            f"{self._path}"
        )

    def _read(self) -> _Addresses | None:
        with suppress(OSError, ValueError, KeyError, TypeError):
            noted = json.loads(self._path.read_bytes())
            node, machine = (frozenset(str(ip_address(ip)) for ip in noted[key]) for key in ("node", "machine"))
            return _Addresses(url=noted["url"], node=node, machine=machine)
        return None


def _list_ips(url: str) -> list[str]:
    return resolver.list_ips(urlsplit(url).hostname or "")


class HomeBoundConnection:
    """A `ClusterConnection` that stays with its first node while this machine may be a clone.

    That is so if the note is from another machine, or if there is none and the members refuse the node.
    """

    def __init__(self, member: ClusterConnection, note: MachineNote | None) -> None:
        self._member = member
        self._home_url = member.api.url
        self._note = note
        self._machine = note.compare() if note is not None else Machine.UNKNOWN
        self._has_worked = False
        self._stays_until = time.monotonic() + (0.0 if self._machine is Machine.SAME else _REFUSAL_SECONDS_MAX)
        self.is_bound = self._machine is Machine.OTHER

    @property
    def api(self) -> AdminClient:
        return self._member.api

    def note_answer_of_leader(self) -> None:
        if self._note is not None and not self._has_worked:
            run_in_daemon_thread(self._note.write)  # It may wait for name servers.
        self._has_worked, self.is_bound, self._stays_until = True, False, 0.0

    def note_error(self, error: AdminApiError) -> None:
        is_refused = error.code == NODE_DISPLACED or (error.code == NODE_UNREACHED and not self._has_worked)
        if is_refused and self.api.url == self._home_url and self._machine is not Machine.SAME:
            self.is_bound = True

    def switch_member(self) -> bool:
        if not self._has_worked and (self.is_bound or time.monotonic() < self._stays_until):
            # A member may know the leader and still fail a report, because it is far behind or its disk is full.
            with suppress(AdminApiError):
                if self.api.get_health(seconds=_HEALTH_SECONDS_MAX)["leader"]:
                    self.is_bound, self._stays_until = False, 0.0
        return not self.is_bound and time.monotonic() >= self._stays_until and self._member.switch_member()
