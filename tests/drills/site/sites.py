"""The machines of a site, with the names that the manual uses."""

import json
import shlex
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Any

from tests.drills.site.databases import FLAVORS, MYSQL_DIRECTORY, Database
from tests.drills.site.machines import NUMBERS, Machine, home_of
from tests.drills.site.writers import Writers
from tests.support import installations
from tests.support.waiting import wait_for

WHEELS = "/srv/wheels"
SOURCE_PASSWORD = "source-password"
DBA_PASSWORD = "dba-password"
DBA_LOGIN = f"export KINGBUS_TARGET_PASSWORD={DBA_PASSWORD}"
SIZES = (3, 6)


class Form(StrEnum):
    """What happens to a site after its set-up."""

    DAY = "day"
    YEAR = "year"
    EMERGENCIES = "emergencies"


@dataclass(slots=True)
class Effort:
    """The operator's work in one step. Installing a blank machine's software is not counted."""

    commands: int = 0
    hand_edits: int = 0
    """Of files of kingbus."""
    secrets_copied: int = 0
    my_cnf_additions: int = 0
    server_restarts: int = 0
    proxy_reloads: int = 0


class Site:
    """Three database servers, and three nodes with a guard each, on three machines or on six.

    The application's machine is not counted. It runs HAProxy, and the operator works there. Only on a first day
    is the operator root. In a year, the last release builds the site. `cool_down` replaces the guards' pause after a
    failover.
    """

    def __init__(
        self, flavor: str, size: int, *, root: Path, wheels: Path, directory: Path, form: Form, cool_down: str = ""
    ) -> None:
        self.flavor = flavor
        titles = {Form.DAY: f"on {size} machines", Form.YEAR: "for a year", Form.EMERGENCIES: "in emergencies"}
        self.name = f"{flavor} {titles[form]}"
        self.form, self.is_year, self.cool_down = form, form is Form.YEAR, cool_down
        self.user = "root" if form is Form.DAY else "ana"
        self.home = home_of(self.user)
        self.effort = Effort()
        self.violations: list[str] = []
        """Those of the present step after which the drill goes on."""
        self._hosts = {name: f"10.0.0.{number}" for name, number in NUMBERS.items()}
        self.shares_machines = size == 3
        mounts = {WHEELS: wheels}
        if flavor == "mysql":
            mounts[MYSQL_DIRECTORY] = installations.release_directory(installations.MYSQL_84)

        def machine(name: str) -> Machine:
            return Machine(name, hosts=self._hosts, base=root, directory=directory, mounts=mounts)

        self._new_machine = machine
        self.operator = self.proxy = machine("app")
        self.servers = [FLAVORS[flavor](machine(f"db{each}")) for each in (1, 2, 3)]
        self.machines = [self.operator, *(server.machine for server in self.servers)]
        if not self.shares_machines:
            self.machines += [machine(f"node{each}") for each in (1, 2, 3)]
        self.nodes = self.machines[-3:]
        self.nodes_of_proxy: list[Machine] = []
        """The nodes that the site had when HAProxy last read its file."""
        self.source: Database = self.servers[0]
        self.replicas: list[Database] = list(self.servers[1:])
        self.must_restart_source = False
        self.writers = Writers()

    def run(self, script: str, *, codes: tuple[int, ...] = (0,)) -> str:
        """Run commands as the operator. In a year, the password is in the environment, as for a script."""
        return self.operator.run(f"{DBA_LOGIN}; {script}" if self.is_year else script, codes=codes, user=self.user)

    def answer(self, command: str, password: str = DBA_PASSWORD, *, codes: tuple[int, ...] = (0,)) -> str:
        """Run a command on a terminal, type the password when asked, and confirm any other question."""
        self.operator.write("/srv/terminal.py", Path(__file__).with_name("terminal.py").read_text())
        return self.run(shlex.join(["python3", "/srv/terminal.py", password, command]), codes=codes)

    def type(self, command: str) -> str:
        """Run a command that belongs to the operator's task, and not to the drill's checks."""
        self.effort.commands += 1
        return self.run(command)

    def read_folder(self, folder: str) -> dict[str, Any]:
        return json.loads(self.operator.path(f"{self.home}/{folder}/site.json").read_text())

    def read_accounts(self, folder: str) -> dict[str, tuple[str, str]]:
        found = self.read_folder(folder)
        return {key: (found[key]["name"], found[key]["password"]) for key in ("relay", "guard", "admin", "guard_admin")}

    def server(self, name: str) -> Database:
        return next(each for each in self.servers if each.machine.name == name)

    def new_server(self, name: str) -> Database:
        """Add a machine that is still off, and is to get a node too. It replaces any other of that name."""
        for earlier in [each for each in self.machines if each.name == name]:
            self.discard(earlier)
        server = FLAVORS[self.flavor](self._new_machine(name))
        self.servers.append(server)
        self.machines.append(server.machine)
        self.nodes.append(server.machine)
        return server

    def change_address(self, name: str) -> None:
        """Give the next machine of that name another IP address, and put that into every /etc/hosts."""
        network, _, number = self._hosts[name].rpartition(".")
        self._hosts[name] = f"{network}.{int(number) + 100}"
        for machine in self.machines:
            machine.write_hosts()

    def forget(self, machine: Machine) -> None:
        """Expect nothing more of a machine's node and server."""
        self.nodes[:] = [each for each in self.nodes if each is not machine]
        for servers in (self.servers, self.replicas):
            servers[:] = [each for each in servers if each.machine is not machine]

    def discard(self, machine: Machine) -> None:
        machine.discard()
        self.forget(machine)
        self.machines.remove(machine)

    def wait_for_status(self, *phrases: str, seconds: float = 60) -> str:
        """Wait until `kingbus status` begins with OK and has all these phrases."""
        status = ""

        def is_shown() -> bool:
            nonlocal status
            status = self.run("kingbus status", codes=(0, 1))
            words = " ".join(status.split())
            return words.startswith("OK") and all(phrase in words for phrase in phrases)

        what = f"a status with {', '.join(['OK', *phrases])}"
        wait_for(is_shown, what=what, seconds=seconds, every=seconds / 30, explain=lambda: status)
        return status

    def wait_until_protected(self) -> None:
        """Wait until all members are up, commits are safe, and a guard could replace the source."""
        count = len(self.nodes)
        self.wait_for_status(f"{count} of {count} members up", "commits safe", "Automatic failover: ready")

    def end(self) -> None:
        self.writers.end()
        at_once(Machine.discard, self.machines)


def at_once[T](work: Callable[[T], object], items: Iterable[T]) -> None:
    """Do the same work for several machines or servers at the same time."""
    pool = ThreadPoolExecutor(max_workers=7)
    try:
        list(pool.map(work, items))
    finally:
        pool.shutdown(wait=False)  # after an interrupt, the work ends with its machine
