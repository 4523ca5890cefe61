"""A site with the README's host names and default ports, in a network of its own. It needs root.

Each machine has its own address and host name, and all share the files. There is neither sshd nor systemd: `ssh HOST
sudo` becomes a command on that machine with `--root`, and the services run as that command prints them.
`scripts/drill site` has both.
"""

import dataclasses
import itertools
import os
import shlex
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

import pymysql

from kingbus.setup.folder.bundle import NODE_CONFIG
from tests.support import installations, manual, processes, readme, skips, workload
from tests.support.installations import MARIADB, Installation
from tests.support.mariadb import MariaDBServer
from tests.support.networks import inside, own_network
from tests.support.promotions import APPLICATION, Application
from tests.support.servers import MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

OPERATOR = "laptop"
"""The machine of the operator, the application and HAProxy."""
SERVERS = ("db1", "db2", "db3")
_DBA_PASSWORD = "dba-password"
_THIS_ENVIRONMENT = Path(sys.prefix)


@dataclasses.dataclass(frozen=True)
class _Command:
    process: processes.Process
    log: Path

    def __exit__(self, *_: object) -> None:
        processes.kill(self.process)


class NamedSite:
    """A primary db1 with two direct replicas. Its machines have the kingbus of the virtual environment `venv`."""

    def __init__(self, world: World, installation: Installation, networks: Mapping[str, int], venv: Path) -> None:
        self._world, self._networks, self._venv = world, networks, venv
        self._numbers = itertools.count(1)
        self._confirmed: set[int] = set()
        self._units: dict[tuple[str, str], str] = {}
        self._running: dict[tuple[str, str], _Command] = {}
        self.archive = world.directory / "archive"
        self.archive.mkdir()
        (world.directory / "resolv.conf").write_text("nameserver 127.0.0.1\n")
        self.primary, *self.replicas = (self._server(installation, host) for host in SERVERS)
        workload.make_tables(self.primary)
        self.primary.execute("CREATE USER dba IDENTIFIED BY %s", _DBA_PASSWORD)
        self.primary.execute("GRANT ALL ON *.* TO dba WITH GRANT OPTION")
        self.primary.execute("CREATE USER %s IDENTIFIED BY %s", *APPLICATION.values())
        self.primary.execute("GRANT SELECT, INSERT ON shop.* TO %s", APPLICATION["user"])
        for replica in self.replicas:
            replica.change_source(host=SERVERS[0], port=self.primary.port)
            replica.start_replica()
        self.check_rows()

    def on(self, host: str) -> tuple[str, ...]:
        """Return the words that make a command run on this machine."""
        script = 'hostname "$0"; for f in hosts resolv.conf; do mount --bind "$1/$f" "/etc/$f"; done; shift; exec "$@"'
        network = ("nsenter", f"--target={self._networks[host]}", "--net")
        return (*network, "unshare", "--mount", "--uts", "sh", "-ec", script, host, str(self._world.directory))

    def _server(self, installation: Installation, host: str) -> MySQLServer:
        number = SERVERS.index(host) + 1
        is_mariadb = installation.name == MARIADB
        kind, extra = (MariaDBServer, ()) if is_mariadb else (MySQLServer, ("performance_schema=ON",))
        server = kind(installation, self._world.directory / host, server_id=number, is_lean=True)
        server.set_extra([*extra, "bind_address=0.0.0.0"])
        server.installation = dataclasses.replace(installation, mysqld=(*self.on(host), *installation.mysqld))
        server.host, server.port = f"10.0.0.{number}", 3306  # this process does not know the names
        self._world.started.append(server)
        return server.start()

    def start(self, line: str, host: str = OPERATOR) -> _Command:
        """Start a shell's command, which may run until the world ends."""
        home = self._world.directory
        environment = {
            "PATH": f"{self._venv}/bin:{os.environ['PATH']}",
            "PYTHONPATH": "",
            "KINGBUS_LOGINS": str(home / f"{host}-logins.json"),
            **({"KINGBUS_TARGET_PASSWORD": _DBA_PASSWORD} if host == OPERATOR else {}),
        }
        log = home / f"{host}-{len(self._world.started)}.log"
        words = [*self.on(host), "sh", "-c", f"exec {line}"]
        command = _Command(processes.start(words, log=log, environment=environment, directory=home), log)
        self._world.started.append(command)
        return command

    def run(self, line: str, host: str = OPERATOR) -> str:
        """Run a shell's command that must succeed, and return its output."""
        command = self.start(line, host)
        assert command.process.wait(300) == 0, f"{line}\n{processes.tail(command.log)}"
        return command.log.read_text()

    def set_up(self) -> None:
        """Run the README's five commands. Any further machines get the nodes."""
        prepare, *installs, apply = readme.FIVE_COMMANDS.replace("/mnt/archive", str(self.archive)).splitlines()
        if nodes := [host for host in self._networks if host not in {*SERVERS, OPERATOR}]:
            prepare += f" --nodes {','.join(nodes)}"
            installs = [line.replace(old, new) for line, old, new in zip(installs, SERVERS, nodes, strict=True)]
        self.run(prepare)
        for line in installs:
            self._install(line)
        assert "Automatic failover: ready" in self.run(f"{apply} --yes")

    def _install(self, line: str) -> None:
        [(host, command)] = manual.commands_by_host(line)
        root = self._world.directory / f"{host}-root"
        node, guard = self.run(f"{command} --root {root}", host).splitlines()[-2:]
        assert all(f"{self._venv}/bin/" in each for each in (node, guard)), (node, guard)
        with (root / NODE_CONFIG).open("a") as config:
            config.writelines(f"{key.replace('_', '-')}: {value}\n" for key, value in self._world.defaults.items())
        self._units |= {(host, "kingbus"): node, (host, "kingbus-guard"): guard}
        self._systemctl(host, "start", "kingbus")
        log = self._running[host, "kingbus"].log
        wait_for(lambda: "\nready " in f"\n{log.read_text()}", what=host, explain=lambda: processes.tail(log))
        self._systemctl(host, "start", "kingbus-guard")

    def _systemctl(self, host: str, verb: str, *units: str) -> None:
        assert verb in {"start", "stop"}
        for unit in units:
            if verb == "start":
                self._running[host, unit] = self.start(self._units[host, unit], host)
            else:
                processes.stop(self._running.pop((host, unit)).process)

    def paste(self, script: str) -> str:
        """Run a block of the manual as the operator, and return its output. Every command must succeed."""
        commands = manual.commands_by_host(script.strip().replace("/mnt/archive", str(self.archive)))
        output = ""
        for host, group in itertools.groupby(commands, key=lambda each: each[0]):
            lines = [line for _, line in group]
            if host:
                output += "".join(self._sudo(host, line) for line in lines)
            else:
                output += self.run(shlex.join(["bash", "-ec", "\n".join(lines)]))
        return output

    def _sudo(self, host: str, line: str) -> str:
        """Run a command that finds the machine's installed files in /etc."""
        if line.startswith("systemctl "):
            self._systemctl(host, *line.split()[1:])
            return ""
        home, root = self._world.directory, self._world.directory / f"{host}-root"
        steps = [
            f"mount -t overlay overlay -o lowerdir={root}/etc:/etc /etc",
            *(f"mount --bind {home}/{name} /etc/{name}" for name in ("hosts", "resolv.conf")),
            line.replace("/var/lib/", f"{root}/var/lib/"),
        ]
        return self.run(shlex.join(["sh", "-ec", "\n".join(steps)]), host)

    def application(self) -> Application:
        """Return an application that writes to the present primary until its first error."""
        return Application(self.primary, self._numbers, self._confirmed, is_admin=False)

    def await_commits(self) -> None:
        wanted = len(self._confirmed) + 10
        wait_for(lambda: len(self._confirmed) >= wanted, what="the application to go on")

    def kill_primary(self) -> None:
        """Kill the primary, and wait until a guard has replaced it."""
        self.primary.kill9()
        (self.primary,) = wait_for(
            lambda: [each for each in self.replicas if not each.value("SELECT @@read_only")],
            what="a guard to promote a replica",
            seconds=90,
            tolerate=(pymysql.err.OperationalError,),
        )
        self.replicas.remove(self.primary)

    def commit_through_proxy(self) -> None:
        def commit() -> int:
            number = next(self._numbers)
            with self.primary.connect(host="127.0.0.1", read_timeout=30, **APPLICATION) as connection:
                connection.cursor().execute("INSERT INTO shop.orders (id) VALUES (%s)", (number,))
            return number

        self._confirmed.add(wait_for(commit, what="a commit through HAProxy", tolerate=(pymysql.err.OperationalError,)))

    def check_rows(self) -> None:
        """Check that the primary has every confirmed commit, and that the replicas equal it."""
        assert self._confirmed <= {row[0] for row in self.primary.execute("SELECT id FROM shop.orders")}
        for replica in self.replicas:
            replica.wait_for_gtids(self.primary.gtid_executed())
            assert replica.checksums() == self.primary.checksums()


@contextmanager
def named_site(
    world: World, installation: Installation, *, nodes: Sequence[str] = (), venv: Path = _THIS_ENVIRONMENT
) -> Iterator[NamedSite]:
    """Start the servers, and put this thread on the operator's machine. `nodes` are three more machines."""
    hosts = [*SERVERS, *nodes, OPERATOR]
    with own_network(world.directory, hosts) as (_, networks), inside(networks[-1]):
        yield NamedSite(world, installation, dict(zip(hosts, networks, strict=True)), venv)


def require_namespaces() -> None:
    probe = ("unshare", "--mount", "--uts", "--net", "ip", "link", "add", "probe", "type", "bridge")
    skips.require_success(*probe, reason="no right to make network namespaces, or no `ip`")


def check_five_commands(world: World, installation: Installation, *, venv: Path = _THIS_ENVIRONMENT) -> None:
    """Follow the README under writes, kill the primary, and check that no confirmed row is lost."""
    haproxy = readme.HAPROXY.replace("haproxy", shlex.join(installations.haproxy()), 1)
    with named_site(world, installation, venv=venv) as site:
        with site.application():
            site.set_up()
            site.start(haproxy)
            site.commit_through_proxy()
            site.await_commits()
            site.kill_primary()
        site.commit_through_proxy()
        site.check_rows()
        wait_for(lambda: any(site.archive.rglob("*mysql-bin*")), what="a binlog file in the archive", seconds=90)
