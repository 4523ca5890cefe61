"""The six machines of a site, at the addresses that the manual uses."""

import secrets
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TypeVar

from tests.drills.site.databases import FLAVORS, MYSQL_DIRECTORY, Database
from tests.drills.site.machines import Machine
from tests.drills.site.writers import Writers
from tests.support import installations
from tests.support.waiting import wait_for

T = TypeVar("T")

WHEELS = "/srv/wheels"
SOURCE_PASSWORD = "source-password"
GUARD_LOGIN = "export KINGBUS_TARGET_PASSWORD=guard-password"


class Site:
    """Three machines for nodes, and three for database servers.

    The first two nodes' machines also run a guard. The first runs HAProxy, and the operator works
    there.
    """

    def __init__(self, flavor: str, *, root: Path, wheels: Path, directory: Path) -> None:
        self.flavor = flavor
        mounts = {WHEELS: wheels}
        if flavor == "mysql":
            mounts[MYSQL_DIRECTORY] = installations.release_directory(installations.MYSQL_84)

        def machine(name: str, number: int) -> Machine:
            return Machine(name, number, base=root, directory=directory, mounts=mounts)

        self.nodes = [machine(f"node{number}", number) for number in (1, 2, 3)]
        self.servers = [FLAVORS[flavor](machine(f"db{each}", 10 + each)) for each in (1, 2, 3)]
        self.machines = [*self.nodes, *(server.machine for server in self.servers)]
        self.guards = self.nodes[:2]
        self.operator = self.proxy = self.nodes[0]
        self.source = self.servers[0]
        self.replicas: list[Database] = []
        self.replica_password = secrets.token_hex(8)
        self.writers = Writers()

    def wait_for_status(self, *phrases: str) -> str:
        """Wait until `kingbus status` begins with OK and has all these phrases."""
        status = ""

        def is_shown() -> bool:
            nonlocal status
            status = self.operator.run("kingbus status", codes=(0, 1))
            words = " ".join(status.split())
            return words.startswith("OK") and all(phrase in words for phrase in phrases)

        what = f"a status with {', '.join(['OK', *phrases])}"
        wait_for(is_shown, what=what, seconds=60, every=1, explain=lambda: status)
        return status

    def wait_until_protected(self) -> None:
        """Wait until all members are up, commits are safe, and a guard could replace the source."""
        self.wait_for_status("3 of 3 members up", "commits safe", "Automatic failover: ready")

    def end(self) -> None:
        self.writers.end()
        at_once(Machine.discard, self.machines)


def at_once(work: Callable[[T], object], items: Iterable[T]) -> None:
    """Do the same work for several machines or servers at the same time."""
    pool = ThreadPoolExecutor(max_workers=6)
    try:
        list(pool.map(work, items))
    finally:
        pool.shutdown(wait=False)  # after an interrupt, the work ends with its machine
