"""Members on hosts of their own, with a token, and a network that fails between them."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.support.cluster import LISTENER_PASSWORD, KingbusNode
from tests.support.networks import inside, ip, own_network
from tests.support.problem_drills import Operator, drills
from tests.support.processes import Program
from tests.support.world import World

pytestmark = pytest.mark.thorough

NAMES = ("n1", "n2", "n3")
PEER_PORT = 9696


@contextmanager
def _firewall(host: int) -> Iterator[None]:
    """Nothing from or for a peer port leaves the host."""
    for end in ("sport", "dport"):
        ip(host, f"rule add {end} {PEER_PORT} blackhole")
    yield
    for end in ("sport", "dport"):
        ip(host, f"rule delete {end} {PEER_PORT} blackhole")


@drills("node-cut-off", "member-silent", "listener-stopped")
def test_blocked_ports_and_a_missing_replica_listener_are_reported_with_working_fixes(world: World) -> None:
    token, password = world.directory / "token", world.directory / "password"
    token.write_text("the-token-of-this-drill")
    password.write_text(LISTENER_PASSWORD)
    peers = {name: f"http://10.0.0.{number}:{PEER_PORT}" for number, name in enumerate(NAMES, 1)}
    with own_network(world.directory, [*NAMES, "desk"]) as (_, hosts), inside(hosts[-1]):
        nodes = []
        for number, name in enumerate(NAMES):
            program = Program(prefix=("nsenter", f"--target={hosts[number]}", "--net"))
            address = f"10.0.0.{number + 1}"
            node = KingbusNode(name, world.directory / name, program=program, host=address)
            node.peer_url = peers[name]
            node.configure(
                **world.defaults,
                initial_cluster=",".join(map("=".join, peers.items())),
                auth={"token-file": str(token), "insecure": True},
            )
            world.started.append(node)
            node.launch()
            nodes.append(node)
        for node in nodes:
            node.wait_ready()
        near, _, far = map(Operator, nodes)
        near.logs_in(token)
        far.logs_in(token)
        near.is_ok()

        with _firewall(hosts[2]):
            far.was_told(far.sees("node-cut-off"), "repair the network")
            near.was_told(near.sees("member-silent"), "repair the network")
        far.is_ok()
        near.is_ok()

        start = "kingbus server start --addr 10.0.0.1:3390 --user replica --password-file FILE"
        near.follows(start, file=password)
        for _ in nodes[1:]:
            near.follows(near.sees("listener-stopped", severity="warning"), file=password)
        near.is_ok()
