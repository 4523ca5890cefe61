"""The site that `kingbus setup` builds, which can lose its primary again and again."""

import itertools
import ssl
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import httpx
import pymysql

from kingbus.setup.folder.site import CA_FILE, PROXY_FILE, Node, Site
from scripts.benchmark import oltp, orders
from scripts.benchmark.haproxies import HAProxies
from tests.support import processes
from tests.support.promotions import reconnect
from tests.support.scenes.machine_setups import Machine, MachineScene
from tests.support.scenes.setups import Service, SetupScene, address_of
from tests.support.servers import ADMIN_USER, MySQLServer, mariadb, modern
from tests.support.waiting import wait_for
from tests.support.world import World

FLAVORS = ("mysql", "mariadb")
LEADER, FOLLOWERS = NODE_KINDS = ("leader node", "two follower nodes")
_SETTINGS = {"mysql": oltp.DURABLE, "mariadb": ("plugin_load_add=ha_blackhole",)}
_WAIT_SECONDS = 45
_FILL_BYTES = 2_000_000
_FILL = "INSERT INTO shop.filler VALUES " + ", ".join(["(@row)"] * (_FILL_BYTES // 8000))


class GuardedSite:
    """Three durable servers, and the nodes, guards and haproxy.cfg that one version's `setup` gives them.

    The servers take turns as the primary. After each failover call `note_promotion` and `repair`.
    """

    def __init__(
        self,
        name: str,
        program: processes.Program,
        flavor: str,
        directory: Path,
        make_scene: Callable[..., SetupScene] = SetupScene,
    ) -> None:
        self.name = name
        self.servers: list[MySQLServer] = []
        """The primary, the guards' candidate, and the other replica."""
        self.row_ids = itertools.count(1)
        self.commits: list[orders.Commit] = []
        self.proxies: HAProxies
        self._program = program
        self._flavor = flavor
        self._directory = directory
        self._make_scene = make_scene
        self._scene: SetupScene
        self._description: Site
        self._api: httpx.Client
        self._started = ExitStack()

    @property
    def primary(self) -> MySQLServer:
        return self.servers[0]

    @property
    def candidate(self) -> MySQLServer:
        return self.servers[1]

    @property
    def machines(self) -> list[Machine]:
        """The machines that can fail. A site on loopback addresses has none."""
        return self._scene.machines if isinstance(self._scene, MachineScene) else []

    def machine_of(self, server: MySQLServer) -> Machine:
        return next(each for each in self.machines if each.server is server)

    def move_leader(self, machines: Sequence[Machine]) -> None:
        """Let the node on one of these machines lead."""
        nodes = [each for each in self._description.nodes if each.host in {machine.host for machine in machines}]

        def leads() -> bool:
            if (leader := self._leader()) not in nodes:
                self._api.post(f"{leader.admin_url}/leader/transfer", json={"name": nodes[0].name}).raise_for_status()
            return leader in nodes

        wait_for(leads, what=f"{nodes[0].name} to lead", every=0.5, tolerate=(httpx.HTTPError,))

    def start(self) -> None:
        """Start everything but HAProxy, and wait until the guards could fail over."""
        # Otherwise a new worktree would compile modules in each process, and during its first pause.
        subprocess.run([self._program.python, "-m", "compileall", "-q", self._program.tree / "kingbus"], check=True)
        self._directory.mkdir(parents=True, exist_ok=True)
        world = World(directory=self._directory, started=[])
        self._started.callback(world.end)
        self._scene = scene = self._make_scene(
            world,
            mariadb() if self._flavor == "mariadb" else modern(),
            program=self._program,
            settings=_SETTINGS[self._flavor],
            is_lean=False,
            output=self._started.enter_context((self._directory / "commands.log").open("a", buffering=1)),
        )
        self.servers = list(scene.servers)
        scene.install()
        for guard in scene.guards.values():
            guard.command += " --cool-down 1s"
        scene.start(*scene.nodes)
        scene.apply("--yes")

        self._description = site = Site.load(scene.folder)
        cnf_files = {each.port: scene.folder / site.cnf_file(each, after=True) for each in site.servers}
        for server in self.servers:
            server.set_extra([*scene.extra, *cnf_files[server.port].read_text().splitlines()])
        api = httpx.Client(
            verify=ssl.create_default_context(cafile=scene.folder / CA_FILE),
            headers={"Authorization": f"Bearer {site.admin.token.reveal()}"},
            timeout=_WAIT_SECONDS,
            trust_env=False,
        )
        self._api = self._started.enter_context(api)
        self.proxies = HAProxies(scene.folder / PROXY_FILE, self._directory)
        self._started.callback(self.proxies.resize, 0)
        self.wait_until_ready()

    def run_proxies(self, count: int) -> None:
        """Have `count` HAProxies running. Raises DeadlineError unless all come to reach the primary."""
        self.proxies.resize(count)
        wait_for(
            lambda: self.proxies.count_reaching(self.primary) == count, what="HAProxy to reach the primary", every=0.3
        )

    def end(self) -> None:
        self._started.close()

    def logs(self) -> str:
        files = [*self._directory.glob("*.log"), *self._directory.glob("*/*.log")]
        return "\n".join(processes.tail(each, lines=10) for each in sorted(files))

    def pids(self) -> dict[str, list[int]]:
        """Return the process ids by the kind of process."""
        nodes, leader = self._scene.nodes, self._leader().host
        return {
            **server_pids(self.primary, self.servers[1:]),
            LEADER: [_pid(nodes[leader])],
            FOLLOWERS: [_pid(node) for host, node in nodes.items() if host != leader],
            "three guards": [_pid(each) for each in self._scene.guards.values()],
            **({"HAProxy": self.proxies.pids} if self.proxies.pids else {}),
        }

    def term(self) -> int:
        """Return the Raft term, which each election raises."""
        return int(self._get(self._leader(), "/status")["term"])

    @contextmanager
    def checking_acknowledgements(self) -> Iterator[None]:
        """Check that the primary waits for the nodes in the commits of this block."""
        waited, not_waited = self.semi_sync_counter("yes_tx"), self.semi_sync_counter("no_tx")
        yield
        assert self.semi_sync_counter("yes_tx") > waited, "no commit was acknowledged"
        assert self.semi_sync_counter("no_tx") == not_waited, "a commit was not acknowledged"

    def semi_sync_counter(self, name: str) -> int:
        """Read a counter of the primary, whether its plugin says `source` or `master`."""
        return int(self.primary.execute("SHOW GLOBAL STATUS LIKE %s", f"Rpl_semi_sync_%_{name}")[0][1])

    def run(self, *words: str) -> None:
        """Run a command that must succeed."""
        self._scene.run(*words)

    def wait_until_ready(self) -> None:
        """Wait until both replicas replicate and the guards would promote one, which becomes `candidate`."""
        wait_for(
            lambda: all(map(_replicates, self.servers[1:])),
            what="both replicas to replicate",
            seconds=_WAIT_SECONDS,
            tolerate=(pymysql.err.OperationalError,),  # a rejoin ends all sessions
        )
        if self._wait_for_choice(self.servers[1:]) is not self.candidate:
            self.servers[1:] = reversed(self.servers[1:])

    def _wait_for_choice(self, replicas: list[MySQLServer]) -> MySQLServer:
        def readiness() -> Any:
            return self._get(leader, "/binlog/syncer/status")["failover"]

        leader, by_address = self._leader(), {address_of(each): each for each in replicas}
        chosen = wait_for(
            lambda: by_address.get(readiness()["candidate"]),
            what=f"the guards to choose {' or '.join(by_address)}",
            seconds=_WAIT_SECONDS,
            every=0.1,
            tolerate=(httpx.HTTPError,),
            explain=readiness,
        )
        assert chosen is not None
        return chosen

    def fill_binlog(self, size: int) -> None:
        """Give each server a current file of `size` bytes."""
        for server in self.servers:
            server.execute("FLUSH LOCAL BINARY LOGS")
        # The shared session may have begun during a rejoin, and is then read-only on MariaDB.
        with self.primary.connect() as connection, connection.cursor() as cursor:
            cursor.execute("CREATE TABLE IF NOT EXISTS shop.filler (body BLOB) ENGINE=BLACKHOLE")
            cursor.execute("SET @row = REPEAT('x', 8000)")
            for _ in range(0, size, _FILL_BYTES):
                cursor.execute(_FILL)
        orders.check_replicas(self.primary, self.servers[1:])

    def note_promotion(self, port: int) -> None:
        """Take the server at `port` for the primary, and check the data of the survivors."""
        old = self.primary
        self.servers.sort(key=lambda each: (each.port != port, each is old))
        orders.check_confirmed(self.primary, self.commits)
        orders.check_replicas(self.primary, [self.candidate])
        # What the guards do after the pause must not fall into another site's pause.
        self._wait_for_choice([self.candidate])

    def repair(self) -> None:
        """Make the former primary a replica, and check its data."""
        old = self.servers[-1]
        if old.is_running:
            self.run("source", "rejoin", address_of(old), "--as", ADMIN_USER)
        elif self.machines and not self.machine_of(old).is_on:
            self.machine_of(old).boot()
        else:
            old.start()
        self.wait_until_ready()
        reconnect(old)
        orders.check_replicas(self.primary, [old])

    def _leader(self) -> Node:
        off = {each.host for each in self.machines if not each.is_on}
        nodes = [each for each in self._description.nodes if each.host not in off]
        return wait_for(
            lambda: [each for each in nodes if self._get(each, "/status")["role"] == "leader"],
            what="a leader",
            tolerate=(httpx.HTTPError,),
        )[0]

    def _get(self, node: Node, path: str) -> Any:
        return self._api.get(node.admin_url + path).raise_for_status().json()["data"]


def server_pids(primary: MySQLServer, replicas: list[MySQLServer]) -> dict[str, list[int]]:
    return {"primary": [primary.pid], "two replicas": [each.pid for each in replicas]}


def _pid(service: Service) -> int:
    assert service.process is not None
    assert service.process.poll() is None, f"a node or guard has ended\n{processes.tail(service.log)}"
    return service.process.pid


def _replicates(server: MySQLServer) -> bool:
    status = server.replica_status()
    return status.get("Replica_IO_Running") == status.get("Replica_SQL_Running") == "Yes"
