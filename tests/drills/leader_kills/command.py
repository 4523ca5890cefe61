"""Kill the leader again and again under semi-sync writes: no confirmed commit may be lost.

    scripts/drill leader-kills              50 kills
    scripts/drill leader-kills --kills 3

After each kill the two members that are left must hold every commit that returned, while they are cut off from the
source. Exits 1 if they do not, or if a replica's tables differ from the source's.
"""

import argparse
import os
import signal
import tempfile
import traceback
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

from scripts.benchmark.figures import number_of
from scripts.benchmark.large_row import SEMI_SYNC, semi_sync_status, wait_for_relay
from scripts.runner import environment
from scripts.runner.summary import conclude
from tests.support import processes
from tests.support.cluster import KingbusCluster, KingbusNode
from tests.support.commit_paths import fast_path_shares, taken
from tests.support.scenes.replicas import assert_equal, attach
from tests.support.scenes.semi_sync import committing, held, wait_returning
from tests.support.servers import MySQLServer, modern
from tests.support.waiting import wait_for
from tests.support.workload import make_tables
from tests.support.world import World

_CLIENTS = (1, 1, 4, 1)
"""By turns. One client keeps to the fast path; several also take the general one."""


def _say(text: str) -> None:
    print(text, flush=True)


def _received(nodes: Sequence[KingbusNode]) -> float:
    return sum(node.metric("kingbus_receiver_semi_sync_asked_total") for node in nodes)


def _kill(cluster: KingbusCluster, leader: KingbusNode, source: MySQLServer) -> str:
    """Kill it, and require of the others all that the source has confirmed; returns that set."""
    others = [node for node in cluster if node is not leader]
    received = _received(others)
    # The others notice a kill at once, so the leader only stands still until the source does too.
    os.kill(leader.pid, signal.SIGSTOP)
    # With AFTER_SYNC a transaction counts as executed only once it is acknowledged.
    confirmed = source.gtid_executed()
    # Or the next leader would fetch again what the relay has lost.
    os.kill(source.pid, signal.SIGSTOP)
    try:
        leader.kill9()
        wait_for(
            lambda: all(number_of(node.status()["executed_gtid_set"]) >= number_of(confirmed) for node in others),
            what=f"LOST: the members that are left to have {confirmed}",
            explain=lambda: f"{cluster.states()}\n{cluster.logs()}",
        )
        assert _received(others) == received, "no evidence: the source was stopped too late"
    finally:
        os.kill(source.pid, signal.SIGCONT)
    return confirmed


def _turn(cluster: KingbusCluster, source: MySQLServer, number: int) -> set[int]:
    """Write, kill the leader and start it again; the rows whose commits returned."""
    writers = committing(source, number)[: _CLIENTS[number % len(_CLIENTS)]]
    earlier = taken(cluster)
    with ExitStack() as stack:
        for writer in writers:
            stack.enter_context(writer)
        wait_returning(writers, cluster)
        shares = fast_path_shares(taken(cluster) - earlier)
        leader = cluster.leader()
        confirmed = _kill(cluster, leader, source)
        leader.start()
    cluster.wait_for_gtids(source.gtid_executed(), source)
    _say(
        f"kill {number + 1}: {leader.name}, {len(writers)} writing, fast path"
        f" {min(shares.values(), default=0):.0%}: the others have all {number_of(confirmed)} confirmed transactions"
    )
    return {row for writer in writers for row in writer.returned}


def drill(world: World, *, kills: int) -> None:
    """Raises AssertionError unless it goes well."""
    source = world.server(modern(), "source", server_id=1, extra=SEMI_SYNC)
    make_tables(source)
    cluster = KingbusCluster(world.directory / "cluster", settings={"segment-size": "16MB"})
    world.started.append(cluster)
    cluster.start()
    cluster.start_receiver(source, semi_sync=True)
    cluster.start_listeners()
    wait_for_relay(source, cluster)
    replica = attach(world, modern(), cluster.nodes[0], server_id=2)
    returned: set[int] = set()
    for number in range(kills):
        returned |= _turn(cluster, source, number)
    assert not semi_sync_status(source, "no_tx"), "the source committed without waiting"
    assert_equal(replica, source)
    lost = returned - held(replica)
    assert not lost, f"LOST: the replica lacks the rows {sorted(lost)}"
    cluster.wait_equal()
    _say(
        f"{kills} kills, {len(returned)} confirmed commits, none lost;"
        " the replica's checksums equal the source's, and the members' states are equal"
    )


def main(parser: argparse.ArgumentParser, words: Sequence[str]) -> int:
    """Run the drill once."""
    parser.add_argument("--kills", type=int, default=50, help="how often (50)")
    given = parser.parse_args(words)
    if given.kills < 1:
        parser.error("--kills must be above 0")
    environment.fetch("modern")
    processes.fork_kingbus()  # a start then takes a fraction of a second
    with tempfile.TemporaryDirectory(prefix="kingbus-kills-") as directory:
        world = World(directory=Path(directory), started=[])
        try:
            drill(world, kills=given.kills)
        except AssertionError:
            traceback.print_exc()
            world.show_logs()
            return conclude(1, "run", 1)
        finally:
            world.end()
    return conclude(1, "run", 0)
