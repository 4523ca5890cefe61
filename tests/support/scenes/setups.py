"""A primary with two direct replicas, and three machines that `kingbus setup` installs.

A machine is a folder and a random loopback address, because nodes listen at the default ports.
"""

import itertools
import secrets
import shlex
import signal
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TextIO

from kingbus.setup.folder.bundle import NODE_CONFIG, RELAY_ONLY
from tests.support import processes, workload
from tests.support.installations import MARIADB, Installation
from tests.support.promotions import APPLICATION, Application
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World


def address_of(server: MySQLServer) -> str:
    return f"{server.host}:{server.port}"


def _choose_network() -> str:
    return f"127.{1 + secrets.randbelow(250)}.{secrets.randbelow(250)}"


def create_shop(primary: MySQLServer) -> None:
    """Create the application's tables and account."""
    workload.make_tables(primary)
    primary.execute("CREATE USER %s IDENTIFIED BY %s", *APPLICATION.values())
    primary.execute("GRANT SELECT, INSERT ON shop.* TO %s", APPLICATION["user"])


@dataclass
class Service:
    """A node or a guard, which runs a `command` that `setup install --root` has printed."""

    command: str
    log: Path
    process: processes.Process | None = None
    program: processes.Program = processes.THIS_TREE

    def start(self, *more: str) -> None:
        words = shlex.split(self.command)
        first = next(i for i, word in enumerate(words) if word in {"run", "source"})
        variables = dict(word.split("=", 1) for word in words[:first] if "=" in word)
        self.process = processes.start_kingbus(
            [*words[first:], *more], log=self.log, environment=variables, program=self.program
        )

    def kill(self) -> None:
        if self.process is not None:
            processes.kill(self.process)

    def __exit__(self, *_: object) -> None:
        self.kill()


class SetupScene:
    def __init__(
        self,
        world: World,
        installation: Installation,
        *,
        last: Installation | None = None,
        program: processes.Program = processes.THIS_TREE,
        settings: Sequence[str] = (),
        is_lean: bool = True,
        output: TextIO | None = None,
        shares_machines: bool = False,
        network: str = "",
    ) -> None:
        """Start the servers, with `settings` as further lines of [mysqld].

        What the commands of `program` print is copied to `output`, by default to standard output.
        """
        self._program = program
        self._output = output
        self._world = world
        self._numbers = itertools.count(1)
        self.folder = world.directory / "site"
        self.logins = world.directory / "logins.json"
        self.confirmed: set[int] = set()
        self.nodes: dict[str, Service] = {}
        self.guards: dict[str, Service] = {}
        self.is_mariadb = installation.name == MARIADB
        self.extra = tuple(settings) if self.is_mariadb else ("performance_schema=ON", *settings)
        self._network = (network or _choose_network()) if shares_machines else ""
        self.servers = [
            world.server(each, f"db{n}", server_id=n, extra=self.extra, is_lean=is_lean, host=self.host(n))
            for n, each in enumerate((installation, installation, last or installation), 1)
        ]
        self.primary, *self.replicas = self.servers
        create_shop(self.primary)
        for replica in self.replicas:
            replica.change_source(host=self.primary.host, port=self.primary.port)
            replica.start_replica()
        self.check(self.primary, self.replicas)

    def host(self, number: int) -> str:
        """Return the address of a server's machine."""
        return f"{self._network}.{number}" if self._network else "127.0.0.1"

    def _environment(self, password: str = ADMIN_PASSWORD) -> dict[str, str]:
        return {"KINGBUS_LOGINS": str(self.logins), "KINGBUS_TARGET_PASSWORD": password}

    def run(self, *words: str, status: int = 0, password: str = ADMIN_PASSWORD) -> str:
        """Run a command that must end with `status`, and return its output."""
        done = processes.run_kingbus(words, environment=self._environment(password), seconds=240, program=self._program)
        assert done.returncode == status, done.stdout + done.stderr
        (self._output or sys.stdout).write(done.stdout + done.stderr)
        return done.stdout + done.stderr

    def install(self, *more: str) -> None:
        """Prepare the site and install its bundles, without starting anything."""
        self._prepare_and_install(*map(address_of, self.servers), *more)

    def install_relay_only(self, *more: str) -> None:
        """Do the same for a site that is only a relay of the primary."""
        self._prepare_and_install(address_of(self.primary), "--until", "relay", *more)

    def _prepare_and_install(self, *words: str) -> None:
        network = self._network or _choose_network()
        hosts = [f"{network}.{number}" for number in (1, 2, 3)]
        options = ("--as", ADMIN_USER, "--nodes", ",".join(hosts), "--to", str(self.folder))
        self.run("setup", "prepare", *options, *words)
        for host in hosts:
            self.install_machine(host)

    def install_machine(self, host: str) -> None:
        """Install a bundle on a blank machine, without starting anything."""
        root, bundle = self._world.directory / host, self.folder / f"{host}.bundle"
        said = self.run("setup", "install", str(bundle), "--root", str(root))
        text = (root / NODE_CONFIG).read_text()
        lines = [f"{key.replace('_', '-')}: {value}\n" for key, value in self._world.defaults.items()]
        (root / NODE_CONFIG).write_text(text + "".join(each for each in lines if each not in text))
        node, *further = said.splitlines()[1:]
        self.nodes[host] = Service(node, root / "node.log", program=self._program)
        self._world.started.append(self.nodes[host])
        if not (root / RELAY_ONLY).exists():
            self.add_guard(host, further[0])

    def add_guard(self, host: str, command: str) -> Service:
        """Give a machine the guard that `setup install` has printed, without starting it."""
        self.guards[host] = Service(command, self._world.directory / host / "guard.log", program=self._program)
        self._world.started.append(self.guards[host])
        return self.guards[host]

    def start(self, *hosts: str) -> None:
        for host in hosts:
            self.nodes[host].log.write_text("")
            self.nodes[host].start()
            if host in self.guards:
                self.guards[host].start()
        wait_for(lambda: all("ready" in self.nodes[host].log.read_text() for host in hosts), what="the nodes to start")

    def apply(self, *more: str, status: int = 0, password: str = ADMIN_PASSWORD) -> str:
        return self.run(*self._apply_words(), *more, status=status, password=password)

    def update(self, *more: str, status: int = 0) -> str:
        return self.run("setup", "update", str(self.folder), "--as", ADMIN_USER, *more, status=status)

    def _apply_words(self) -> list[str]:
        return ["setup", "apply", str(self.folder), "--as", ADMIN_USER]

    def kill_apply(self, *more: str, after: str) -> None:
        """Run `setup apply`, and kill it at the statement or line that begins with `after`."""
        log = self._world.directory / "apply.log"
        module = (sys.executable, "-m", "tests.support.dying_command")
        process = processes.start(
            [*module, after, *self._apply_words(), "--yes", *more],
            log=log,
            environment=processes.THIS_TREE.environment() | self._environment(),
        )
        assert process.wait() == -signal.SIGKILL, f"not killed at {after}\n{processes.tail(log)}"

    def application(self, server: MySQLServer) -> Application:
        """Return an application that writes to `server` until its first error."""
        return Application(server, self._numbers, self.confirmed, is_admin=False)

    def await_commits(self) -> None:
        wanted = len(self.confirmed) + 10
        wait_for(lambda: len(self.confirmed) >= wanted, what="the application to go on")

    def check(self, primary: MySQLServer, replicas: list[MySQLServer]) -> None:
        """Check that the primary has every confirmed commit, and that the replicas equal it."""
        assert self.confirmed <= {row[0] for row in primary.execute("SELECT id FROM shop.orders")}
        for replica in replicas:
            replica.wait_for_gtids(primary.gtid_executed())
            assert replica.checksums() == primary.checksums()

    def state(self) -> object:
        """Collect what a refusal must leave alone."""
        return self.logins.exists(), [
            (
                server.execute("SELECT user, host FROM mysql.user"),
                server.execute("SHOW GLOBAL VARIABLES WHERE variable_name RLIKE 'read_only|semi_'"),
                server.replica_status().get("Source_Port"),
                server.gtid_executed(),
            )
            for server in self.servers
        ]
