"""The site of `kingbus setup` on three machines that can hang or lose power. It needs root.

A machine is a network namespace with a database server, a node and a guard. The calling process
stands for the applications' machine, and must call `leave_network` first.
"""

import ctypes
import itertools
import os
import signal
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Self

from kingbus.setup.folder.bundle import GUARD_UNIT, NODE_UNIT
from kingbus.setup.install.services import NODE_DATA
from tests.support import networks, processes
from tests.support.control_groups import DATABASE, ControlGroups, MachineGroups
from tests.support.installations import MARIADB, Installation
from tests.support.mariadb import MariaDBServer
from tests.support.scenes.setups import Service, SetupScene, address_of
from tests.support.servers import ADMIN_USER, MySQLServer
from tests.support.volumes import Volume
from tests.support.world import World

NETWORK_SETTINGS = ("bind_address=0.0.0.0", "skip_name_resolve")
_subnets = itertools.cycle(range(1, 250))
_own_network = ""


def can_make_networks() -> bool:
    probe = ["sh", "-c", "unshare --net ip link add probe type bridge"]
    return subprocess.run(probe, capture_output=True, check=False).returncode == 0


def leave_network() -> None:
    """Move this thread, and the threads and processes that it starts, to an empty network for good."""
    global _own_network  # noqa: PLW0603
    if ctypes.CDLL(None, use_errno=True).unshare(networks._CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), "unshare")
    _own_network = _current_network()
    _ip("link set lo up")


def _current_network() -> str:
    return str(Path("/proc/thread-self/ns/net").readlink())


def _ip(*commands: str, prefix: Sequence[str] = ()) -> None:
    assert _current_network() == _own_network, "call leave_network first"
    subprocess.run([*prefix, "ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


@contextmanager
def stopped(pids: Sequence[int]) -> Iterator[None]:
    """Keep these processes from running."""
    with ExitStack() as stack:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
            stack.callback(os.kill, pid, signal.SIGCONT)
        yield


class Machine:
    """One machine. The scene gives it its server, node and guard."""

    server: MySQLServer

    def __init__(self, directory: Path, subnet: int, number: int) -> None:
        self.host = f"10.0.{subnet}.{number}"
        self.root = directory / self.host
        self.prefix = ("nsenter", f"--net={self.root / 'network'}")
        self.volumes: list[Volume] = []
        """That of the database and that of the node, if the scene has volumes."""
        self.node = self.guard = Service("", self.root / "unused.log")
        self.others: list[processes.Process] = []
        """Further processes, which hang and die with the machine."""
        self.groups: MachineGroups | None = None
        self.is_on = True
        self._bridge, self._port = f"bridge{subnet}", f"port{subnet}-{number}"
        self._mac = f"02:00:00:00:{subnet:02x}:{number:02x}"
        self._network = ExitStack()
        self.root.mkdir()
        self._make_network()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._network.close()

    @property
    def pids(self) -> list[int]:
        """Those of the server, the node, the guard and the others, in this order."""
        started = [*(each.process for each in self.services.values() if each.process), *self.others]
        return [self.server.pid, *(each.pid for each in started)]

    @property
    def services(self) -> dict[str, Service]:
        return {"node": self.node, "guard": self.guard}

    def prefix_of(self, service: str) -> tuple[str, ...]:
        """Return the command that runs another on this machine, in the service's control groups if it has any."""
        return *(self.groups.prefix(service) if self.groups else ()), *self.prefix

    def kill_others(self) -> None:
        while self.others:
            processes.kill(self.others.pop())

    def hang(self) -> None:
        """Stop all processes until the power is cut. The kernel still accepts connections."""
        for pid in self.pids:
            os.kill(pid, signal.SIGSTOP)

    @contextmanager
    def unplugged(self) -> Iterator[None]:
        """Drop all packets from and to the machine."""
        _ip(f"link set {self._port} nomaster")
        try:
            yield
        finally:
            _ip(f"link set {self._port} master {self._bridge}")

    def cut_power(self) -> None:
        """End everything without closing any connection. Volumes lose what was not synced."""
        self.hang()
        self.is_on = False
        self._network.close()
        self.kill_others()
        self.guard.kill()
        self.node.kill()
        self.server.kill9()
        for volume in self.volumes:
            volume.lose_unsynced()

    def boot(self) -> None:
        """Start everything in a new namespace, which knows no earlier connection."""
        self._make_network()
        self.node.start()
        self.guard.start()
        self.server.start()
        self.is_on = True

    def _make_network(self) -> None:
        log, link = self.root / "network.log", self.root / "network"
        log.write_text("")
        holder = networks._network(self._network, log, "ip link set lo up")
        link.symlink_to(f"/proc/{holder}/ns/net")
        self._network.callback(link.unlink)
        _ip(f"link add {self._port} up master {self._bridge} type veth peer name eth0 netns {holder}")
        self._network.callback(_ip, f"link delete {self._port}")
        _ip(f"address add {self.host}/24 dev eth0", f"link set eth0 address {self._mac} up", prefix=self.prefix)


@dataclass(frozen=True, slots=True, kw_only=True)
class MachineWorld(World):
    """Starts each server on the machine whose number is its id."""

    machines: Sequence[Machine]

    def server(self, installation: Installation, name: str, *, server_id: int, **options: Any) -> MySQLServer:
        machine = self.machines[server_id - 1]
        kind = MariaDBServer if installation.name == MARIADB else MySQLServer
        machine.server = server = kind(installation, machine.root / "database" / name, server_id=server_id, **options)
        server.installation = replace(installation, mysqld=(*machine.prefix_of(DATABASE), *installation.mysqld))
        server.host, server.log = machine.host, machine.root / "mysqld.log"
        self.started.append(server)
        return server.start()


class _Cleanup(ExitStack):
    """Can be ended by a `World`, which passes no exception."""

    def __exit__(self, *_: object) -> None:
        super().__exit__(None, None, None)


def make_machines(world: World) -> MachineWorld:
    """Make three machines on a network of their own, and return a world whose servers run there."""
    subnet = next(_subnets)
    _ip(
        f"link add bridge{subnet} address 02:00:00:00:{subnet:02x}:fe up type bridge",
        f"address add 10.0.{subnet}.254/24 dev bridge{subnet}",
    )
    world.started.append(started := _Cleanup())
    started.callback(_ip, f"link delete bridge{subnet}")
    machines = [started.enter_context(Machine(world.directory, subnet, number)) for number in (1, 2, 3)]
    return MachineWorld(directory=world.directory, started=world.started, machines=machines)


class MachineScene(SetupScene):
    """With `has_volumes`, each database and each node has a file system of its own. Logs are never on those.

    With `groups`, the databases, nodes and guards run in control groups that follow the installed units.
    """

    def __init__(
        self,
        world: World,
        installation: Installation,
        *,
        has_volumes: bool = False,
        groups: ControlGroups | None = None,
        settings: Sequence[str] = (),
        **options: Any,
    ) -> None:
        on_machines = make_machines(world)
        self.machines = list(on_machines.machines)
        world.started.append(started := _Cleanup())
        if groups is not None:
            for machine in self.machines:
                machine.groups = MachineGroups(groups, machine.host)
                started.callback(machine.groups.remove)
        for machine in self.machines if has_volumes else ():
            for image, path in (("database.img", "database"), ("node.img", NODE_DATA)):
                machine.volumes.append(started.enter_context(Volume(machine.root / image, machine.root / path)))
        # The servers' own defaults, because the tests' would hide what a silent node does to a replica.
        word = "slave" if installation.name == MARIADB else "replica"
        defaults = f"{word}_net_timeout=60", f"skip_{word}_start=OFF"
        super().__init__(
            on_machines,
            installation,
            settings=(*settings, *NETWORK_SETTINGS, *defaults),
            **options,
        )

    def install(self, *more: str) -> None:
        """Prepare the site and install each bundle on its machine, without starting anything."""
        options = ("--as", ADMIN_USER, "--to", str(self.folder))
        self.run("setup", "prepare", *map(address_of, self.servers), *options, *more)
        for machine in self.machines:
            program, root = replace(self._program, prefix=machine.prefix), machine.root
            words = "setup", "install", str(self.folder / f"{machine.host}.bundle"), "--root", str(root)
            done = processes.run_kingbus(words, environment=self._environment(), seconds=240, program=program)
            assert done.returncode == 0, done.stdout + done.stderr
            node, guard = done.stdout.splitlines()[1:3]
            self.nodes[machine.host] = machine.node = Service(node, root / "node.log", program=program)
            self.guards[machine.host] = machine.guard = Service(guard, root / "guard.log", program=program)
            for (name, service), unit in zip(machine.services.items(), (NODE_UNIT, GUARD_UNIT), strict=True):
                if machine.groups is not None:
                    machine.groups.add_unit(name, (root / unit).read_text())
                    service.program = replace(program, prefix=machine.prefix_of(name))
            self._world.started.extend((machine.node, machine.guard))
