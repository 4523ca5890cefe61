"""A machine whose own name is 127.0.1.1, in a network of its own."""

import socket
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from kingbus.base.net.own_machine import OwnPort
from kingbus.setup.folder.bundle import NODE_CONFIG
from tests.support import installations, processes, skips
from tests.support.certificates import certificate
from tests.support.networks import inside, ip, own_network
from tests.support.scenes.setups import Service, create_shop
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = [pytest.mark.mysql, pytest.mark.thorough]

NETWORK = "10.0.0.1"
PORTS = (9590, 9595, 3390, 2728)


@dataclass
class Machine:
    """Its commands see the files of `root`/etc in /etc."""

    world: World
    root: Path
    network: int
    desk: int

    @property
    def program(self) -> processes.Program:
        script = f'mount -t overlay -o lowerdir={self.root}/etc:/etc etc /etc && exec "$@"'
        return processes.Program(prefix=("unshare", "--mount", "sh", "-c", script, "sh"))

    def run(self, command: str, *, status: int = 0) -> str:
        environment = {"KINGBUS_LOGINS": str(self.root / "logins"), "KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD}
        done = processes.run_kingbus(command.split(), environment=environment, seconds=240, program=self.program)
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout + done.stderr

    def start_node(self, config: Path) -> None:
        node = Service(f"run --config {config}", self.root / "node.log", program=self.program)
        self.world.started.append(node)
        node.start()
        wait_for(lambda: "ready " in node.log.read_text(), what="the node", explain=node.log.read_text)

    def is_open_from_desk(self, port: int) -> bool:
        with inside(self.desk), socket.socket() as client:
            return client.connect_ex((NETWORK, port)) == 0


@pytest.fixture
def machine(world: World) -> Iterator[Machine]:
    bridge = ("unshare", "--mount", "--net", "ip", "link", "add", "probe", "type", "bridge")
    skips.require_success(*bridge, reason="no right to make network namespaces, or no `ip`")
    root = world.directory / "machine"
    (root / "etc").mkdir(parents=True)
    (root / "etc/hosts").write_text("127.0.0.1 localhost\nfe80::1 db1\n127.0.1.1 db1\n")
    with own_network(world.directory, ["db1", "desk"]) as (_, (own, desk)), inside(own):
        found = Machine(world, root, own, desk)
        skips.require_success(*found.program.prefix, "true", reason="no overlay can be mounted")
        yield found


@pytest.mark.parametrize("bind", [NETWORK, "0.0.0.0"])
def test_a_site_is_set_up_from_its_own_machine(world: World, machine: Machine, bind: str) -> None:
    ca, key = certificate(world.directory)
    extra = (f"bind_address={bind}", f"ssl_cert={ca}", f"ssl_key={key}")
    server = world.server(installations.mariadb(), "db1", server_id=1, host=NETWORK, extra=extra)
    create_shop(server)
    server.execute("RENAME USER %s TO %s@%s", ADMIN_USER, ADMIN_USER, NETWORK)
    folder, address = world.directory / "site", f"db1:{server.port}"
    tls = f"--target-tls verify-ca --target-tls-ca {ca}"
    machine.run(f"setup prepare {address.upper()} --nodes DB1 --as {ADMIN_USER} --to {folder} {tls}")
    installed = world.directory / "installed"
    machine.run(f"setup install {folder}/db1.bundle --root {installed} --no-guard")
    machine.start_node(installed / NODE_CONFIG)
    machine.run(f"setup apply {folder} --as {ADMIN_USER} --yes --until relay")
    assert all(map(machine.is_open_from_desk, PORTS))

    (machine.root / "logins").unlink()
    assert "emergency" not in machine.run("status", status=1)
    (machine.root / "etc/kingbus").symlink_to(installed / "etc/kingbus")
    assert f"{address} has the priority 7" in machine.run(f"instance set {address.upper()} --priority 7")
    assert "db1:1: Connection refused (tried from" in machine.run("status --admin https://db1:1", status=1)

    machine.run("source stop")
    server.execute("RENAME USER kingbus_relay TO kingbus_relay@%s", NETWORK)
    machine.run("source start")
    wait_for(lambda: server.execute("SHOW SLAVE HOSTS") and machine.run("status").startswith("OK"), what="the relay")
    server.stop()
    tried = f"tried from {socket.gethostname()} at 127.0.1.1 and {NETWORK}"
    wait_for(lambda: tried in " ".join(machine.run("status").split()), what="the node's error")


def test_a_trial_by_hand_stays_private(machine: Machine) -> None:
    config = machine.root / "kingbus.yaml"
    config.write_text(f"name: n1\ndata-dir: {machine.root}/data\npeer-url: http://db1:9590\nmetrics-addr: db1:2728\n")
    machine.start_node(config)
    assert not any(map(machine.is_open_from_desk, PORTS))


def test_a_listener_at_another_address_never_stands_in(machine: Machine) -> None:
    ip(machine.network, "address add 10.0.0.9/24 dev eth0")
    port, loopback, site = OwnPort(3306), ["127.0.1.1"], [("10.0.0.2", 3306)]
    assert port.locate(loopback, site) == [*loopback, NETWORK]
    with socket.create_server((NETWORK, 3306)):
        with socket.create_server(("10.0.0.9", 3306)):
            assert port.locate(loopback, site) == loopback
        assert port.locate(loopback, site) == loopback


def test_a_later_listener_does_not_take_the_server_away(machine: Machine) -> None:
    ip(machine.network, "address add 10.0.0.9/24 dev eth0")
    port, loopback, site = OwnPort(3306), ["127.0.1.1"], [("10.0.0.2", 3306)]
    with socket.create_server((NETWORK, 3306)):
        assert port.locate(loopback, site) == [NETWORK]
    with socket.create_server(("10.0.0.9", 3306)):
        assert port.locate(loopback, site) == [NETWORK]
