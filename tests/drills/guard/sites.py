"""Three servers, three nodes, two guards and HAProxy, each on a host of its own network."""

import contextlib
import json
import os
import re
import signal
import subprocess
import time
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from typing import Any

import httpx
import pymysql

from kingbus.failover.shared import rights
from tests.drills.estate.estates import ViolationError
from tests.drills.guard import applications
from tests.drills.guard.applications import Applications
from tests.drills.guard.layouts import TIDY, Layout, installation_of
from tests.support import catalogue, installations, processes, seeds
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusCluster, KingbusNode, run_kingbus
from tests.support.installations import REPOSITORY
from tests.support.mariadb import MariaDBServer
from tests.support.networks import inside, ip, own_network
from tests.support.privileges import create_user
from tests.support.processes import THIS_TREE, Program
from tests.support.servers import ADMIN_PASSWORD, MySQLServer, unverified_tls
from tests.support.small_disk import SmallDisk, small_disk

NODES, SERVERS, GUARDS = ("n1", "n2", "n3"), ("db1", "db2", "db3"), ("guard1", "guard2")
PROXY = "haproxy"
DESK = "desk"
"""Where the drill runs, and the applications that go straight to a server."""
_HOSTS = (*NODES, *SERVERS, *GUARDS, PROXY, DESK)
OPERATOR = "operator"
PASSING = (httpx.HTTPError, AssertionError, pymysql.err.Error)
"""The errors that a question to a site may raise while the site recovers from a fault."""
_NOBODY = "02:00:00:00:00:00"
_ADVISED = re.compile(r"(?:CREATE USER|GRANT [A-Z_, ]+ ON) [^;`\n]+")
"""Finds the statements with which a command advises granting a privilege."""
_ADVISED_AT = re.compile(r"run at (\S+), as an administrator: `([^`]+)`")
"""Finds a server's address, and the unlogged statements that are advised for it alone."""


def address_of(host: str) -> str:
    return f"10.0.0.{_HOSTS.index(host) + 1}"


def name_at(address: str) -> str:
    return next(name for name in SERVERS if address.startswith((f"{address_of(name)}:", f"{name}.")))


class Site:
    """Set up as the manual says, with default timeouts. The calling thread moves to its network."""

    _FIRST_GUARDS: tuple[str, ...] = GUARDS
    _SERVER_SETTINGS: tuple[str, ...] = ("max_connections=151",)
    _CANDIDATES: tuple[str, ...] = SERVERS
    _ROUTED_WRITERS = 4
    _WRITE_EVERY = 0.05
    _RIGHTS = (
        rights.REQUIRED_PROMOTION_PRIVILEGES
        + rights.OPTIONAL_PROMOTION_PRIVILEGES
        + rights.REQUIRED_REJOIN_PRIVILEGES
        + rights.OPTIONAL_REJOIN_PRIVILEGES
    )

    def __init__(self, flavor: str, directory: Path, layout: Layout = TIDY) -> None:
        self.flavor = flavor
        self.layout = layout
        self.directory = directory
        self.applications = Applications(self._WRITE_EVERY)
        self.servers: dict[str, MySQLServer] = {}
        self.lax_crashes: set[str] = set()
        """The servers that were killed without durable flushing, and are not repaired yet."""
        self.cluster: KingbusCluster
        self._program = THIS_TREE
        self._proxy: processes.Process
        self._guards: dict[str, processes.Process] = {}
        self._guard_options: tuple[str, ...] = ()
        self._networks: dict[str, int] = {}
        self._cuts: list[tuple[str, str]] = []
        self._started = contextlib.ExitStack()

    def build(self) -> None:
        self.directory.mkdir(parents=True)
        _, networks = self._started.enter_context(own_network(self.directory, _HOSTS))
        self._networks = dict(zip(_HOSTS, networks, strict=True))
        self._start_name_servers()
        self._make_servers()
        self._started.enter_context(inside(self._networks[DESK]))
        self._start_nodes()
        for server in self.servers.values():
            server.start()
        self._set_up_replication()
        self._start_proxy()
        for name in self._FIRST_GUARDS:
            self.start_guard(name)
        self._started.callback(self.applications.end)
        if any(each.configuration and each.configuration.uses_tls for each in self.servers.values()):
            self.applications.tls = unverified_tls()
        for _ in range(self._ROUTED_WRITERS):
            self.applications.add(address_of(PROXY), 3306, is_routed=True)
        for server in self.servers.values():
            self.applications.add(server.host, server.port, is_routed=False)

    def _add_requests(self, *, per_second: int) -> None:
        self.applications.add_requests(address_of(PROXY), 3306, per_second)

    def end(self) -> None:
        self._started.close()

    def note(self, text: str) -> None:
        """A line in the drill's own log, with the time as the nodes write it."""
        now = time.time()
        with (self.directory / "drill.log").open("a") as log:
            log.write(f"{time.strftime('%T', time.gmtime(now))}.{now % 1 * 1000:03.0f} {text}\n")

    # The hosts.

    def _host(self, name: str) -> str:
        """Return what configurations and commands call this host."""
        return address_of(name)

    def _start_name_servers(self) -> None:
        """Do nothing, because this site uses IP addresses; see `named_sites`."""

    def silence_name_servers(self, *, at_most: int) -> None:
        """Let the name servers fail that this kind of site loses, and let the others answer."""

    def _on(self, host: str) -> tuple[str, ...]:
        return "nsenter", f"--target={self._networks[host]}", "--net"

    def _program_on(self, host: str) -> Program:
        return replace(self._program, prefix=self._on(host))

    def cut(self, host: str, others: Iterable[str]) -> None:
        """Packets between them vanish, and no sender gets an error."""
        for other in others:
            for here, there in ((host, other), (other, host)):
                wrong = f"{address_of(there)} lladdr {_NOBODY} dev eth0 nud permanent"
                ip(self._networks[here], f"neigh replace {wrong}")
                self._cuts.append((here, there))

    def mend_network(self) -> None:
        while self._cuts:
            here, there = self._cuts.pop()
            ip(self._networks[here], f"neigh delete {address_of(there)} dev eth0")

    # The servers.

    def _make_servers(self) -> None:
        for number, name in enumerate(SERVERS, 1):
            self.servers[name] = self._make_server(name, self.directory / name, number)
            self.configure(name, is_writable=number == 1, has_semi_sync=False)

    def _make_server(self, host: str, directory: Path, server_id: int) -> MySQLServer:
        kind = MariaDBServer if self.flavor == "mariadb" else MySQLServer
        found, drawn = installation_of(self.flavor), self.layout.configuration_of(directory.name)
        server = kind(found, directory, server_id=server_id, is_lean=True, configuration=drawn)
        server.installation = replace(found, mysqld=(*self._on(host), *found.mysqld))
        server.host, server.port = self._host(host), 3306
        self._started.callback(server.kill9)
        return server

    def configure(self, name: str, *, is_writable: bool, has_semi_sync: bool) -> None:
        """For its next start. MySQL persists semi-sync, which MariaDB needs in its file."""
        word = "slave" if self.flavor == "mariadb" else "replica"
        lines = ["bind_address=0.0.0.0", "skip_name_resolve", f"read_only={int(not is_writable)}"]
        lines += ["binlog_format=ROW", *self._SERVER_SETTINGS]  # A rewind needs rows.
        if is_writable and self.flavor != "mariadb":
            lines.append("super_read_only=OFF")
        server = self.servers[name]
        drawn = server.configuration or catalogue.Configuration()
        # A forgotten channel stays stopped only if the server starts no replication by itself.
        if drawn.leftover or not drawn.decides(f"skip_{word}_start", server.installation):
            lines.append(f"skip_{word}_start={int(bool(drawn.leftover))}")
        if not drawn.decides(f"{word}_net_timeout", server.installation):
            lines.append(f"{word}_net_timeout=60")
        if has_semi_sync and self.flavor == "mariadb":
            wanted = "enabled=ON", "wait_point=AFTER_SYNC", "timeout=4294967295"
            lines += [f"rpl_semi_sync_master_{each}" for each in wanted]
        if drawn.decides("thread_handling", server.installation):  # as the status advises
            lines += ["extra_port=3307", "extra_max_connections=5"]
        if not drawn.is_lax:  # as the status advises, since MariaDB's default is 0
            lines.append("sync_binlog=1")
        server.set_extra(lines)

    def is_lax(self, name: str) -> bool:
        """Tell whether a crash can cost this server rows that it has committed."""
        drawn = self.servers[name].configuration
        return drawn is not None and drawn.is_lax

    def kill(self, name: str) -> None:
        self.servers[name].kill9()
        self.note(f"killed {name}")
        if self.is_lax(name):
            self.lax_crashes.add(name)

    def seed_with(self, name: str, *words: str) -> None:
        """Run `instance seed` with these words after the server's address."""
        self.configure(name, is_writable=False, has_semi_sync=False)
        done = seeds.seed(self.servers[name], *words, environment=self._environment())
        self.note(f"seeded {name}: exit {done.returncode}\n{done.stdout}")
        assert done.returncode == 0, done.stderr[-1500:]
        self.lax_crashes.discard(name)

    def check_confirmed_commits(self, name: str) -> None:
        """Raise ViolationError if a server lacks the row of a commit that was confirmed."""
        commits = list(self.applications.commits)
        entries = {entry for (entry,) in self.servers[name].execute("SELECT id FROM shop.ledger")}
        if lost := [each for each in commits if each.entry not in entries]:
            raise ViolationError(f"{len(lost)} confirmed commits are lost, such as {lost[0]}")

    def signal(self, name: str, number: signal.Signals) -> None:
        os.kill(self.servers[name].pid, number)

    def _set_up_replication(self) -> None:
        source = self.servers[SERVERS[0]]
        for statement in applications.SCHEMA:
            source.execute(statement)
        self._create_operator(source)
        for node in self.cluster:
            node.wait_ready()
        self.cluster.start_receiver(source, flavor=self.flavor)
        self.cluster.start_listeners()
        self.switch_semi_sync("on")
        self._make_replicas()

    def _create_operator(self, source: MySQLServer) -> None:
        create_user(source, OPERATOR, self._RIGHTS, is_logged=True)

    def _make_replicas(self) -> None:
        source, *replicas = self.servers.values()
        attaching = self.must("replica", "sql", "--user", LISTENER_USER)
        lines = [line for line in attaching.splitlines() if not line.startswith("--")]
        for replica in replicas:
            for statement in filter(str.strip, "\n".join(lines).split(";")):
                # Beside a forgotten channel, MySQL wants even the default channel to be named.
                is_for_channel = statement.split()[0] in {"CHANGE", "START"}
                suffix = " FOR CHANNEL ''" if is_for_channel and self.flavor != "mariadb" else ""
                replica.execute(statement + suffix)
        for replica in replicas:
            replica.wait_for_gtids(source.gtid_executed())

    # The relay.

    def _start_nodes(self) -> None:
        self.cluster = self._started.push(KingbusCluster(self.directory, count=0))
        for name in NODES:
            program, host = self._program_on(name), self._host(name)
            node = KingbusNode(name, self.directory / name, program=program, host=host)
            self.cluster.nodes.append(node)
        peers = ",".join(f"{node.name}={node.peer_url}" for node in self.cluster)
        for node in self.cluster:
            node.configure(initial_cluster=peers, auth={"insecure": True})
            self._launch(node)

    def _launch(self, node: KingbusNode) -> None:
        node.launch()

    def switch_semi_sync(self, *words: str) -> None:
        """Run the command, and the statements that it advises for a privilege."""
        command = "source", "semi-sync", *words, "--as", OPERATOR
        done = self.kingbus(*command)
        statements = _ADVISED.findall(_ADVISED_AT.sub("", done.stdout + done.stderr))
        assert statements or done.returncode == 0, done.stderr
        for statement in statements:
            self.note(f"as an administrator: {statement}")
            self.servers[self.source()].execute(statement)
        if done.returncode != 0:
            done = self.kingbus(*command)
            assert done.returncode == 0, done.stderr
        for at, advised in _ADVISED_AT.findall(done.stdout + done.stderr):
            is_for_all = "may later become the source" in done.stderr
            for name in (name_at(at), *(self._CANDIDATES if is_for_all else ())):
                self.administer(self.servers[name], advised)

    def administer(self, server: MySQLServer, statements: str) -> None:
        """Run statements that are separated by `; ` in a new session, with `super_read_only` off meanwhile."""
        self.note(f"as an administrator at {server.host}:{server.port}: {statements}")
        if self.flavor != "mariadb" and server.value("SELECT @@GLOBAL.super_read_only"):
            statements = f"SET GLOBAL super_read_only = OFF; {statements}; SET GLOBAL super_read_only = ON"
        # The shared session stays read-only if it began during a rejoin.
        with server.connect() as session:
            for statement in statements.split("; "):
                session.cursor().execute(statement)

    def status(self) -> dict[str, Any]:
        return self.cluster.running[0].receiver_status()

    def instances(self, *, compare: bool = True) -> dict[str, dict[str, Any]]:
        """The rows of `instance list`, by the names of the servers."""
        rows = self.cluster.running[0].get(f"/instances?compare={str(compare).lower()}")
        return {name_at(row["address"]): row for row in rows}

    def source(self) -> str:
        """The name of the server that the relay has chosen."""
        return name_at(self.status()["current_addr"])

    def _environment(self, turn: int = 0) -> dict[str, str]:
        running = self.cluster.running or self.cluster.nodes
        return {
            "KINGBUS_ADMIN": running[turn % len(running)].admin_url,
            "KINGBUS_LOGINS": str(self.directory / "no-logins.json"),
            "KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD,
            "KINGBUS_SERVER_PASSWORD": LISTENER_PASSWORD,
        }

    def _run_kingbus(self, *words: str) -> subprocess.CompletedProcess[str]:
        return run_kingbus(*words, environment=self._environment())

    def kingbus(self, *words: str) -> subprocess.CompletedProcess[str]:
        done = self._run_kingbus(*words)
        told = done.stdout + done.stderr
        self.note(f"$ kingbus {' '.join(words)}: exit {done.returncode}\n{told}")
        return done

    def must(self, *words: str) -> str:
        done = self.kingbus(*words)
        assert done.returncode == 0, done.stderr
        return done.stdout

    # Guards and HAProxy.

    def guard_log(self, name: str) -> Path:
        return self.directory / f"{name}.log"

    def start_guard(self, name: str) -> None:
        candidates = [f"--candidate={self._host(each)}:3306" for each in self._CANDIDATES]
        options = ["--as", OPERATOR, "--cool-down", "1s", "--save-to", str(self.directory)]
        self._guards[name] = processes.start_kingbus(
            ["source", "guard", *options, *self._guard_options, *candidates],
            log=self.guard_log(name),
            environment=self._environment(GUARDS.index(name)),
            program=self._program_on(name),
        )
        self._started.callback(processes.kill, self._guards[name])

    @property
    def is_guarded(self) -> bool:
        return bool(self._guards)

    def set_guards(self, options: tuple[str, ...] | None) -> None:
        """Let both guards run with these further options, or stop them if `options` is None."""
        if options != self._guard_options:
            while self._guards:
                processes.stop(self._guards.popitem()[1])
        if options is not None and not self._guards:
            self._guard_options = options
            for name in GUARDS:
                self.start_guard(name)

    def kill_guard(self, name: str) -> None:
        processes.kill(self._guards[name])

    def ended_guards(self) -> list[str]:
        return [name for name, guard in self._guards.items() if guard.poll() is not None]

    def _proxy_file(self) -> str:
        return (REPOSITORY / "conf/haproxy.cfg").read_text()

    def _start_proxy(self, *options: str) -> None:
        text = self._proxy_file().replace("bind 127.0.0.1:3306", "bind :3306")  # The applications are on other hosts.
        for node in self.cluster:
            text = text.replace(f"{node.name}.example.com:2728", f"{node.host}:{node.metrics_port}")
        for name in SERVERS:
            text = text.replace(f"{name}.example.com", self._host(name))
        file = self.directory / "haproxy.cfg"
        file.write_text(text)
        command = [*self._on(PROXY), *installations.haproxy(), "-db", "-f", str(file), *options]
        self._proxy = processes.start(command, log=self.directory / "haproxy.log")
        self._started.callback(processes.kill, self._proxy)


class CrowdedSite(Site):
    """For faults of the nodes: waiting commits use up the source's connections within a second.

    Each node has a disk of its own. No guard runs at first.
    """

    _FIRST_GUARDS = ()
    _SERVER_SETTINGS = ("max_connections=40",)

    def __init__(self, flavor: str, directory: Path, layout: Layout = TIDY) -> None:
        super().__init__(flavor, directory, layout)
        self.disks: dict[str, SmallDisk] = {}
        self.has_played = False

    def build(self) -> None:
        super().build()
        if self.flavor == "mariadb":
            for server in self.servers.values():
                server.execute("INSTALL SONAME 'ha_blackhole'")
        self.servers[SERVERS[0]].execute("CREATE TABLE shop.bulk (body LONGBLOB) ENGINE=BLACKHOLE")
        self._add_requests(per_second=25)
        self.applications.add_administrator(
            address_of(PROXY), 3306, catalogue.tidy_session(installation_of(self.flavor))
        )

    def _launch(self, node: KingbusNode) -> None:
        disk = small_disk(node.data_dir, megabytes=10_000)
        self.disks[node.name] = self._started.enter_context(disk)
        # Segments are allocated ahead, so a full disk is felt only at the end of one.
        node.configure(segment_size="16MB")
        node.launch()

    def write_bulk(self, *, megabytes: int) -> None:
        """Begin one transaction of that size, which only the binary log keeps."""
        rows = ", ".join(["(REPEAT(RANDOM_BYTES(1000), 1000))"] * megabytes)
        self.applications.chores.put(f"INSERT INTO shop.bulk VALUES {rows}")

    def problems(self) -> list[dict[str, str]]:
        """Those of `kingbus status`, without the warning about this site's open admin ports."""
        done = run_kingbus("status", "--json", environment=self._environment())
        assert done.stdout, done.stderr
        problems = json.loads(done.stdout)["problems"]
        return [each for each in problems if "auth.insecure" not in each["text"]]
