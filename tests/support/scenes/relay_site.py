"""A relay-only site before a stand-in for a managed primary, built by the manual's page and by what the commands print.

A machine is a folder and a random loopback address. No file that kingbus has written is edited, so the nodes have
their default settings.
"""

import json
import re
import secrets
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Mapping
from typing import Any

import pymysql

from kingbus.setup.folder.site import Site
from tests.support import installations, manual, processes
from tests.support.installations import Installation
from tests.support.proxy import Proxy
from tests.support.scenes.setups import Service
from tests.support.servers import MySQLServer
from tests.support.waiting import slowdown, wait_for
from tests.support.world import World

ADMIN, ADMIN_PASSWORD = "admin", "Provider-secret-7"
_ADMIN_PRIVILEGES = (
    "ALTER, ALTER ROUTINE, CREATE, CREATE ROUTINE, CREATE TEMPORARY TABLES, CREATE USER, CREATE VIEW, DELETE, DROP, "
    "EVENT, EXECUTE, INDEX, INSERT, LOCK TABLES, PROCESS, REFERENCES, RELOAD, REPLICATION CLIENT, REPLICATION SLAVE, "
    "SELECT, SHOW DATABASES, SHOW VIEW, TRIGGER, UPDATE"
)
"""Those of a provider's administrator: neither SUPER nor any privilege to set a variable."""
BINLOG_NAME = "mysql-bin-changelog"
PROXY_FILE = "site/relay.cfg"
_INSTALL = re.compile(r"ssh (\S+) sudo (kingbus setup install) < (\S+)")


def run_unlogged(server: MySQLServer, *statements: str) -> None:
    for statement in ("SET sql_log_bin = 0", *statements, "SET sql_log_bin = 1"):
        server.execute(statement)


def start_managed(
    world: World, installation: Installation, name: str, number: int, *, has_gtids: bool, has_sign: bool = True
) -> MySQLServer:
    """Start a server with a provider's file names and administrator, and an empty binary log."""
    files = BINLOG_NAME if has_sign else "binlog"
    extra = ["loose_binlog_row_metadata=FULL"]
    server = world.server(installation, name, server_id=number, gtid=has_gtids, extra=extra, binlog_name=files)
    add_administrator(server)
    return server


def add_administrator(server: MySQLServer) -> None:
    """Create the provider's administrator, without a trace in the binary log."""
    statements = [
        f"CREATE USER {ADMIN} IDENTIFIED BY '{ADMIN_PASSWORD}'",
        f"GRANT {_ADMIN_PRIVILEGES} ON *.* TO {ADMIN} WITH GRANT OPTION",
    ]
    if server.execute("SHOW GLOBAL VARIABLES LIKE 'super_read_only'") == (("super_read_only", "ON"),):
        statements = ["SET GLOBAL super_read_only = OFF", *statements, "SET GLOBAL super_read_only = ON"]
    run_unlogged(server, *statements)


def list_next_commands(said: str) -> list[str]:
    """Return the commands that `prepare` or `update` has printed as the next ones."""
    return re.findall(r"(?m)^  ((?:ssh|kingbus) .*)", said.partition("\nNext:\n")[2])


class Haproxy:
    """The connector's address. It runs the site's file as it was at the last `load`."""

    host = "127.0.0.1"

    def __init__(self, world: World) -> None:
        self.port = processes.free_port()
        self.log = world.directory / "haproxy.log"
        self._home = world.directory
        self._processes: list[processes.Process] = []
        self._loaded = ""
        self.log.touch()
        world.started.append(self)

    @property
    def is_outdated(self) -> bool:
        return self._loaded not in {"", (self._home / PROXY_FILE).read_text()}

    def load(self, *options: str) -> None:
        """Start or reload it. As under systemd, the former process keeps its connections until they end."""
        former = ["-sf", str(self._processes[-1].pid)] if self._processes else []
        command = [*installations.haproxy(), "-db", *(options or ("-f", PROXY_FILE)), *former]
        self._loaded = (self._home / PROXY_FILE).read_text()
        self._processes.append(processes.start(command, log=self.log, directory=self._home))

    def connect(self, login: Mapping[str, str]) -> pymysql.Connection[Any]:
        """Log in at whichever node it leads to."""
        assert self._processes[-1].poll() is None, processes.tail(self.log)
        return wait_for(
            lambda: pymysql.connect(host=self.host, port=self.port, **login, read_timeout=60),
            what="HAProxy to lead to a node",
            tolerate=(pymysql.OperationalError,),
            explain=lambda: processes.tail(self.log),
        )

    def __exit__(self, *_: object) -> None:
        for process in self._processes:
            processes.kill(process)


class RelaySite:
    """The operator, who works in the world's directory, and stands in for ssh and for the machines' systemd."""

    def __init__(
        self, world: World, primary: MySQLServer | Proxy, user: str = ADMIN, password: str = ADMIN_PASSWORD
    ) -> None:
        """Nothing is run yet. `user` takes the place of the page's administrators."""
        self._world = world
        self._network = f"127.{1 + secrets.randbelow(250)}.{secrets.randbelow(250)}"
        self._password = password
        self._words = {"db.example.com": f"{primary.host}:{primary.port}", "admin": user, "dba": user}
        self._words |= {f"n{number}": self.host(number) for number in (1, 2, 3)}
        self.user = user
        self.folder = world.directory / "site"
        self.proxy = Haproxy(world)
        self.services: dict[str, list[Service]] = {}
        """Each machine's node, and then its guard if it has one."""

    def host(self, number: int) -> str:
        return f"{self._network}.{number}"

    @property
    def settings(self) -> Site:
        return Site.load(self.folder)

    def from_page(self, heading: str, **words: str) -> list[str]:
        """Return the commands under a heading of the page, with the test's names for the page's."""
        text = manual.block((manual.PAGES / "three-nodes.md").read_text(), heading, "sh")
        names = self._words | words
        return re.sub(rf"\b({'|'.join(map(re.escape, names))})\b", lambda found: names[found[0]], text).splitlines()

    def run(self, line: str, *, status: int = 0) -> str:
        """Run a kingbus command that must end with `status`, and return its output."""
        done = self._run(line)
        assert done.returncode == status, f"{line}\n{done.stdout}{done.stderr}"
        return done.stdout + done.stderr

    def ask(self, line: str) -> str:
        """Run a kingbus command that may end with any status, and return its output."""
        return self._run(line).stdout

    def _run(self, line: str) -> subprocess.CompletedProcess[str]:
        variables, words = self._split(line)
        done = processes.run_kingbus(words, environment=variables, seconds=240, cwd=self._world.directory)
        sys.stdout.write(f"$ {line}\n{done.stdout}{done.stderr}")
        return done

    def _kill(self, line: str, *, after: str) -> None:
        """Run a command, and kill it at the statement or the line of output that begins with `after`."""
        (variables, words), log = self._split(line), self._world.directory / "killed.log"
        process = processes.start(
            [sys.executable, "-m", "tests.support.dying_command", after, *words],
            log=log,
            environment=processes.THIS_TREE.environment() | variables,
            directory=self._world.directory,
        )
        assert process.wait(240 * slowdown()) == -signal.SIGKILL, f"not killed at {after}\n{processes.tail(log)}"

    def _split(self, line: str) -> tuple[dict[str, str], list[str]]:
        """Return a command's variables and its arguments."""
        words = shlex.split(line)
        first = words.index("kingbus")
        variables = {"KINGBUS_LOGINS": str(self._world.directory / "logins.json")}
        variables["KINGBUS_TARGET_PASSWORD"] = self._password  # There is no terminal to ask on.
        variables |= dict(word.replace("=...", f"={self._password}").split("=", 1) for word in words[:first])
        return variables, words[first + 1 :]

    def set_up(self) -> str:
        """Type the five commands, and return what the last one prints."""
        first, *others = self.from_page("The five commands")
        assert len(others) == 4
        return self.follow(f"{first} --proxy-bind {self.proxy.host}:{self.proxy.port}", *others)

    def open_to_connectors(self, said: str) -> dict[str, str]:
        """Create the connector's user and start HAProxy, as `apply` has said. Return the user's login."""
        (create,), (start,) = self.from_page("The connector's user"), self.from_page("One address for all nodes")
        for part in (create, PROXY_FILE, f"{self.proxy.host}:{self.proxy.port}"):
            assert part in said
        (password,) = re.findall(r"(?m)^\S+$", self.run(create))
        self.proxy.load(*shlex.split(start)[1:])
        login = {"user": "cdc", "password": password}
        self.proxy.connect(login).close()
        return login

    def follow(self, first: str, *on_page: str, kills: tuple[str, ...] = ()) -> str:
        """Run `prepare` or `update`, do what it prints, and return what `apply` prints.

        It must print the commands `on_page`, if there are any. `apply` is killed at each of `kills`, and repeated.
        """
        said = self.run(first)
        *installs, apply = commands = list_next_commands(said)
        assert not on_page or commands == list(on_page)
        for line in installs:
            self._install(line)
        for host in self.services:
            self._await_node(host)
        for line in kills:
            self._kill(f"{apply} --yes", after=line)
        applied = self.run(f"{apply} --yes")
        if self.proxy.is_outdated:
            assert re.search(rf"{PROXY_FILE}.*reload HAProxy", said + applied), "nothing says to reload the proxy"
            self.proxy.load()
        return applied

    def _install(self, line: str) -> None:
        found = _INSTALL.fullmatch(line)
        assert found, line
        host, command, bundle = found.groups()
        root = self._world.directory / host
        said = self.run(f"{command} {bundle} --root {root}")
        commands = re.findall(r"(?m)^.* (?:run --config|source guard --as) .*", said)
        running = self.services.setdefault(host, [])
        for number, (name, command) in enumerate(zip(("node", "guard"), commands, strict=False)):
            if number == len(running):
                running.append(Service(command, root / f"{name}.log"))
                self._world.started.append(running[-1])
                running[-1].start()
            elif f"if the {name} is running, restart it" in said:
                self._restart(host, running[number])

    def _restart(self, host: str, service: Service) -> None:
        wait_for(lambda: not self._run("kingbus cluster upgrade-check").returncode, what="the cluster to spare a node")
        assert service.process is not None
        processes.stop(service.process)
        service.log.write_text("")
        service.start()
        self._await_node(host)

    def _await_node(self, host: str) -> None:
        log = self.services[host][0].log
        wait_for(lambda: "ready" in log.read_text(), what=f"the node {host}", explain=lambda: processes.tail(log))

    def lose_machine(self, host: str) -> None:
        """Kill a machine, and leave a blank one with its name."""
        for service in self.services.pop(host):
            service.kill()
        shutil.rmtree(self._world.directory / host)

    def members(self) -> list[dict[str, Any]]:
        return list(json.loads(self.run("kingbus member list --json")))

    def voters(self) -> set[str]:
        return {each["name"] for each in self.members() if not each["isLearner"]}

    def find_node_of(self, server_id: int) -> str:
        """Return the machine whose node serves the reader with this server id."""

        def find() -> str | None:
            for node in self.settings.nodes:
                status = json.loads(self.run(f"kingbus server status --json --admin {node.admin_url}"))
                if any(each["server_id"] == server_id for each in status["slaves"]):
                    return node.host
            return None

        return wait_for(find, what=f"a node to serve the reader {server_id}")
