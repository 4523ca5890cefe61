"""An ordinary day raises no problem that the last release did not know, and each step ends without any problem."""

import json
import re
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from tests.drills.upgrade.releases import RELEASES, Installed, released_file
from tests.drills.upgrade.rolling import wait_for_check
from tests.support import backups, processes, servers, skips, workload
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER
from tests.support.installations import MARIADB, Installation
from tests.support.processes import THIS_TREE, Program
from tests.support.promotions import reconnect
from tests.support.scenes.member_tls import restart
from tests.support.scenes.setups import SetupScene, address_of
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.thorough

RELEASE = RELEASES[-1]


def list_defaults(installation: Installation) -> tuple[str, ...]:
    """Return the lines that give a test's server the logging of a distribution's package."""
    return ("binlog_format=MIXED", "expire_logs_days=10") if installation.name == MARIADB else ()


class Site(ABC):
    """A primary with two replicas behind three nodes, which share an archive."""

    servers: list[MySQLServer]
    environment: dict[str, str]
    restart_settings: tuple[str, ...]
    has_guards: bool

    def kingbus(self, *words: str) -> subprocess.CompletedProcess[str]:
        return processes.run_kingbus(words, environment=self.environment, seconds=240)

    def must(self, *words: str) -> None:
        done = self.kingbus(*words)
        print(f"$ kingbus {' '.join(words)}\n{done.stdout}{done.stderr}")  # noqa: T201
        assert done.returncode == 0

    def list_problems(self) -> list[dict[str, Any]]:
        """Return what `status` and `doctor` find. A command whose node has just stopped finds nothing."""
        answers = (self.kingbus(command, "--json").stdout for command in ("status", "doctor"))
        status, doctor = (json.loads(each or "{}") for each in answers)
        return [*status.get("problems", ()), *doctor.get("findings", ())]

    @abstractmethod
    def restart_nodes(self) -> None:
        """Restart one machine's services after the other, with this tree."""


class GuardedSite(Site):
    has_guards = True

    def __init__(self, world: World, installation: Installation, program: Program) -> None:
        scene = self._scene = SetupScene(world, installation, program=program, settings=list_defaults(installation))
        scene.install("--archive", str(world.directory / "archive"))
        scene.start(*scene.nodes)
        scene.apply("--yes")
        self.servers, self.restart_settings = scene.servers, (*scene.extra, "read_only=ON")
        self.environment = {"KINGBUS_LOGINS": str(scene.logins), "KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD}

    def restart_nodes(self) -> None:
        for host in self._scene.nodes:
            wait_for_check(self.kingbus)
            for service in (self._scene.guards[host], self._scene.nodes[host]):
                assert service.process is not None
                processes.stop(service.process)
                service.program = THIS_TREE
            self._scene.start(host)


class PlainRelay(Site):
    has_guards = False

    def __init__(self, world: World, installation: Installation, program: Program) -> None:
        extra = self.restart_settings = list_defaults(installation)
        self.servers = [world.server(installation, f"db{n}", server_id=n, extra=extra) for n in (1, 2, 3)]
        source, *replicas = self.servers
        workload.make_tables(source)
        self._cluster = world.cluster(program=program, archive={"to": str(world.directory / "archive")})
        self._cluster.start_receiver(source, flavor="mariadb" if installation.name == MARIADB else "mysql")
        self._cluster.start_listeners()
        for replica, node in zip(replicas, self._cluster.nodes, strict=False):
            replica.execute("SET GLOBAL read_only = ON")
            replica.change_source(host=node.host, port=node.listen_port, user=LISTENER_USER, password=LISTENER_PASSWORD)
            replica.start_replica()
        admin_url = self._cluster.nodes[-1].admin_url
        self.environment = {"KINGBUS_ADMIN": admin_url, "KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD}

    def restart_nodes(self) -> None:
        for node in self._cluster.nodes:
            wait_for_check(self.kingbus)
            restart(node, THIS_TREE)


class Onlooker(workload.WritingThread):
    """Asks `status` and `doctor` every second, and keeps the first problem of each code in each step."""

    def __init__(self, site: Site) -> None:
        super().__init__()
        self._site = site
        self.step = "start"
        self.seen: dict[tuple[str, str], dict[str, Any]] = {}
        self.rounds = 0

    def _write(self) -> None:
        while not self._stop.wait(1):
            for problem in self._site.list_problems():
                self.seen.setdefault((self.step, problem["code"]), problem)
            self.rounds += 1


class Day:
    """The steps of the day, as the manual gives them."""

    def __init__(self, world: World, site: Site, onlooker: Onlooker) -> None:
        self._directory, self._site, self._onlooker = world.directory, site, onlooker
        self._primary = site.servers[0]

    @contextmanager
    def _step(self, name: str) -> Iterator[None]:
        """After the step, all servers must get the same rows, and all problems must end."""
        site, self._onlooker.step = self._site, name
        yield
        reconnect(self._primary)
        workload.small_transactions(self._primary, 5)
        for replica in (each for each in site.servers if each is not self._primary):
            reconnect(replica)
            replica.wait_for_gtids(self._primary.gtid_executed())
            assert replica.checksums() == self._primary.checksums()
        wanted = self._onlooker.rounds + 8
        wait_for(lambda: self._onlooker.rounds >= wanted, what=f"further looks after the {name}", seconds=120)
        what = f"no problem after the {name}"
        wait_for(lambda: not site.list_problems(), what=what, seconds=90, every=1, explain=site.list_problems)

    def restart_nodes(self) -> None:
        with self._step("restart of the nodes"):
            self._site.restart_nodes()

    def back_up(self, name: str) -> None:
        with self._step(f"backup {name}"):
            file = self._directory / f"{name}.sql"
            backups.dump(self._primary, file, "--flush-logs")
            self._site.must("backup", "note", name, "--backup", str(file))

    def restart_primary(self) -> None:
        site, primary = self._site, self._primary
        with self._step("restart of the primary"):
            if site.has_guards:
                site.must("source", "maintenance", "on", "--for", "2h")
            primary.set_extra(site.restart_settings)
            primary.restart()
            if site.has_guards:
                site.must("source", "maintenance", "off")
            wait_for(lambda: not primary.value("SELECT @@read_only"), what="a writable primary", seconds=90)

    def switch_over(self) -> None:
        former, self._primary = self._primary, self._site.servers[1]
        with self._step("switchover"):
            self._site.must("source", "failover", "--to", address_of(self._primary), "--as", ADMIN_USER)
            self._site.must("source", "rejoin", address_of(former), "--as", ADMIN_USER)

    def purge(self) -> None:
        with self._step("purge"):
            for _ in range(4):
                self._primary.execute("FLUSH BINARY LOGS")
                workload.small_transactions(self._primary, 5)
            for replica in (each for each in self._site.servers if each is not self._primary):
                replica.wait_for_gtids(self._primary.gtid_executed())
            self._primary.purge_closed_files()


@pytest.mark.parametrize("begin", ["upgraded", "fresh"])
@pytest.mark.parametrize("kind", [GuardedSite, PlainRelay])
@pytest.mark.parametrize("flavor", ["mariadb", "mysql"])
def test_an_ordinary_day_raises_no_new_problem(
    world: World, flavor: str, kind: type[GuardedSite | PlainRelay], begin: str
) -> None:
    skips.require_commit(RELEASE)
    program = Installed(RELEASE, world.directory / "installed").program if begin == "upgraded" else THIS_TREE
    (world.directory / "archive").mkdir()
    site = kind(world, servers.mariadb() if flavor == "mariadb" else servers.modern(), program)
    site.servers[0].execute("CREATE EVENT shop.tidy ON SCHEDULE EVERY 1 DAY DO DELETE FROM shop.documents")
    with Onlooker(site) as onlooker:
        day = Day(world, site, onlooker)
        try:
            day.back_up("monday")
            day.restart_nodes()
            day.restart_primary()
            day.switch_over()
            day.purge()
            day.back_up("tuesday")
        finally:
            print(*onlooker.seen.items(), sep="\n")  # noqa: T201
    known = re.findall(r"(?m)^\| `([a-z-]+)` \|", released_file(RELEASE, "docs/reference/findings.md"))
    assert not {key: problem for key, problem in onlooker.seen.items() if problem["code"] not in known}
