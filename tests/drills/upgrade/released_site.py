"""The site of `scripts/drill guard`, built by a release and then upgraded part by part."""

import re
import shutil
import subprocess
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any

import httpx

from tests.drills.guard.sites import GUARDS, NODES, OPERATOR, SERVERS, Site
from tests.drills.upgrade.releases import Installed, released_file
from tests.drills.upgrade.rolling import wait_for_check
from tests.drills.upgrade.sites import address
from tests.support import processes
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusNode
from tests.support.privileges import create_user
from tests.support.processes import THIS_TREE
from tests.support.scenes.member_tls import restart
from tests.support.servers import ADMIN_PASSWORD, REPLICATION_USER, MySQLServer
from tests.support.waiting import wait_for

FAVOURITE = SERVERS[-1]
"""The server that a guard would promote if the release had not marked it."""
_NO_ADMINISTRATOR = {"name": "olga", "password": "olga-secret", "role": "operate"}


class ReleasedSite(Site):
    """A site that the release has built. Whatever is restarted later runs this tree.

    The guards take their candidates from the record of instances. FAVOURITE is suspect and has a high priority. A
    fourth server is marked as wiped. A fifth has `--no-promote` and the highest priority. A sixth is not approved,
    and was made without the relay's account.
    """

    _CANDIDATES = ()
    _ROUTED_WRITERS = 1
    _WRITE_EVERY = 0.25

    def __init__(self, commit: str, flavor: str, directory: Path) -> None:
        super().__init__(flavor, directory / "site")
        self.wiped: MySQLServer | None = None
        self.unapproved: MySQLServer
        self.never_promoted: MySQLServer
        self.further_replicas: list[MySQLServer] = []
        """The running replicas that HAProxy does not know."""
        self.expected_problems: set[tuple[str, str]] = set()
        """The code and subject of each problem that a mark must cause."""
        self._commit = commit
        self._installed = Installed(commit, directory / "installed")
        self._program = self._installed.program

    def build(self) -> None:
        super().build()
        self._add_and_wipe_a_server()
        self._make_favourite_suspect()
        self._add_unapproved_server()
        self._add_requests(per_second=4)
        self._program = THIS_TREE

    @property
    def word_for_replica(self) -> str:
        return "slave" if self.flavor == "mariadb" else "replica"

    @property
    def approved_in_advance(self) -> str:
        """An address that the release has approved, and at which it has recorded no server."""
        return f"{self._host(NODES[1])}:3306"

    def servers_by_address(self) -> dict[str, MySQLServer]:
        """Return all servers except the wiped one."""
        return {address(each): each for each in (*self.servers.values(), *self.further_replicas)}

    def entry(self, server_address: str) -> dict[str, Any]:
        rows = self.cluster.nodes[0].get("/instances?compare=false")
        return next(dict(row) for row in rows if row["address"] == server_address)

    def record_without_approval(self, server_address: str) -> None:
        """Record a server as a user with the role `operate`."""
        url, login = self.cluster.nodes[0].admin_url, (_NO_ADMINISTRATOR["name"], _NO_ADMINISTRATOR["password"])
        reply = httpx.put(f"{url}/instances", json={"address": server_address}, auth=login, trust_env=False, timeout=30)
        assert reply.status_code == 200, reply.text

    def released_kingbus(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Run a command of the release, however far the upgrade has come."""
        done = self._installed.run(*words, environment=self._environment())
        told = done.stdout + done.stderr
        self.note(f"$ kingbus {' '.join(words)} ({self._commit}): exit {done.returncode}\n{told}")
        return done

    def status(self) -> dict[str, Any]:
        """Return the receiver's status without the problems that the drill expects."""
        status = super().status()
        unexpected = [each for each in status["problems"] if not self._is_expected(each)]
        return status | {"problems": unexpected}

    def upgrade_member(self, node: KingbusNode) -> None:
        wait_for_check(self.kingbus)
        restart(node, self._program_on(node.name))
        wait_for_check(self.kingbus)

    def upgrade_guard(self, name: str) -> None:
        processes.stop(self._guards[name])
        log = self.guard_log(name)
        known = len(log.read_text())
        self.start_guard(name)
        wait_for(lambda: "would promote" in log.read_text()[known:], what=name, seconds=60, explain=log.read_text)

    def upgrade_proxy(self) -> None:
        """Restart HAProxy, because after a reload the old process would keep its sessions."""
        processes.stop(self._proxy)
        self._start_proxy()

    def remove_wiped_server(self) -> None:
        if self.wiped is not None:
            self.wiped.kill9()
            self.must("instance", "remove", address(self.wiped))
            self.wiped = None

    def _is_expected(self, problem: Mapping[str, str]) -> bool:
        is_about_wiped = self.wiped is not None and self.wiped.host in problem["subject"]
        is_about_mark = (problem["code"], problem["subject"]) in self.expected_problems
        return is_about_wiped or is_about_mark

    def _run_kingbus(self, *words: str) -> subprocess.CompletedProcess[str]:
        if self._program == THIS_TREE:
            return super()._run_kingbus(*words)
        return self._installed.run(*words, environment=self._environment())

    def _proxy_file(self) -> str:
        if self._program == THIS_TREE:
            return super()._proxy_file()
        return released_file(self._commit, "conf/haproxy.cfg")

    def _create_operator(self, source: MySQLServer) -> None:
        page = released_file(self._commit, "docs/operating/by-hand.md")
        grants = re.findall(r"^(GRANT [^;]*) TO guard;", page, re.MULTILINE)
        source.execute("CREATE USER %s IDENTIFIED BY %s", OPERATOR, ADMIN_PASSWORD)
        source.execute(f"{grants[-1] if self.flavor == 'mariadb' else grants[0]} TO {OPERATOR}")

    def _make_replicas(self) -> None:
        super()._make_replicas()
        favourite = self.servers[FAVOURITE]
        self.never_promoted = self._attach(self._start_empty_server(5, GUARDS[1]))
        self.further_replicas.append(self.never_promoted)
        # The server that must not be promoted comes first, where a guard would prefer it.
        self._add_instance(self.never_promoted, "--no-promote")
        self._add_instance(self.servers[SERVERS[1]])
        # It comes last, so only its priority speaks for it.
        self._add_instance(favourite)
        self.must("instance", "set", address(favourite), "--priority=90")
        self.must("instance", "set", address(self.never_promoted), "--priority=100")

    def _attach(self, server: MySQLServer) -> MySQLServer:
        node = self.cluster.nodes[0]
        server.change_source(host=node.host, port=node.listen_port, user=LISTENER_USER, password=LISTENER_PASSWORD)
        server.start_replica()
        server.wait_for_gtids(self.servers[SERVERS[0]].gtid_executed())
        return server

    def _make_favourite_suspect(self) -> None:
        """Let it ignore errors for a moment, so that afterwards only the mark speaks against it."""
        server = self.servers[FAVOURITE]
        server.execute(f"SET GLOBAL {self.word_for_replica}_exec_mode = IDEMPOTENT")
        wait_for(lambda: self.entry(address(server))["suspect"], what=f"the mark of {FAVOURITE}")
        server.execute(f"SET GLOBAL {self.word_for_replica}_exec_mode = STRICT")
        self.expected_problems.add(("instance-suspect", address(server)))

    def _add_unapproved_server(self) -> None:
        server = self.unapproved = self._start_empty_server(6, NODES[0])
        self.administer(server, f"SET sql_log_bin = 0; DROP USER {REPLICATION_USER}")
        self.further_replicas.append(self._attach(server))
        self.cluster.leader().ask("POST", "/users", _NO_ADMINISTRATOR)
        self.cluster.wait_equal()
        self.record_without_approval(address(server))
        self.expected_problems.add(("instance-unfit", address(server)))
        self.must("instance", "set", self.approved_in_advance, "--approve")

    def _add_instance(self, server: MySQLServer, *options: str) -> None:
        done = self.kingbus("instance", "add", address(server), "--as", OPERATOR, *options)
        assert done.returncode == 0, done.stderr
        # The grant of the reserved connection does not replicate, and is advised for each server.
        for statements in re.findall(r"as an administrator: `([^`]*sql_log_bin = 0[^`]+)`", done.stderr):
            self.administer(server, statements)

    def _add_and_wipe_a_server(self) -> None:
        """Record a fourth server, put an empty one in its place, and wait for the guards' mark."""
        server = self._attach(self._start_empty_server(4, GUARDS[0]))
        self._add_instance(server)
        entry = partial(self.entry, address(server))
        wait_for(lambda: entry()["started"], what="the server's start time", explain=entry)
        server.kill9()
        identity = {path: path.read_bytes() for path in server.data_dir.glob("auto.cnf")}
        shutil.rmtree(server.directory)
        self.wiped = self._start_empty_server(4, GUARDS[0], identity)
        create_user(self.wiped, OPERATOR, self._RIGHTS)
        wait_for(lambda: entry()["is_wiped"], what="the mark of the wiped server", explain=entry)

    def _start_empty_server(self, number: int, host: str, files: Mapping[Path, bytes] | None = None) -> MySQLServer:
        """Start a further server beside a guard or node, with these files already in place."""
        server = self._make_server(host, self.directory / f"db{number}", number)
        for path, content in (files or {}).items():
            path.write_bytes(content)
        settings = "bind_address=0.0.0.0", "skip_name_resolve", "read_only=1", "binlog_format=ROW"
        server.set_extra([*settings, "sync_binlog=1"])
        return server.start()
