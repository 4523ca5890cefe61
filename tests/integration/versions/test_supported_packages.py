"""A cluster works with the oldest and the newest packages that are supported."""

import subprocess

import pytest

from tests.support import environments, workload
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusCluster
from tests.support.installations import Installation
from tests.support.processes import Program
from tests.support.versions import nightly
from tests.support.world import World

pytestmark = pytest.mark.mysql


@pytest.mark.parametrize("name", [nightly("oldest"), "newest"])
def test_a_cluster_replicates_with_the_oldest_and_the_newest_packages(
    world: World, modern: Installation, name: str
) -> None:
    """It pulls, serves a replica, and answers the command line, which says what it misses."""
    program = Program(python=str(environments.python(name)))
    source = world.server(modern, "source", server_id=1)
    workload.make_tables(source)
    with KingbusCluster(world.directory / "cluster", count=2, program=program) as cluster:
        cluster.start_receiver(source)
        cluster.start_listeners()
        (node,) = cluster.followers()
        replica = world.server(modern, "replica", server_id=2)
        replica.change_source(host="127.0.0.1", port=node.listen_port, user=LISTENER_USER, password=LISTENER_PASSWORD)
        replica.start_replica()
        workload.small_transactions(source, 10)
        replica.wait_for_gtids(source.gtid_executed())
        assert replica.checksums() == source.checksums()

        def kingbus(*words: str) -> subprocess.CompletedProcess[str]:
            return subprocess.run(
                [program.python, "-m", "kingbus", *words, "--admin", node.admin_url],
                env=program.environment(),
                capture_output=True,
                text=True,
                check=False,
            )

        shown = kingbus("binlog", "events", source.binlog_files()[-1], "--rows")
        assert shown.returncode == 0, shown.stderr
        assert "insert shop.orders" in shown.stdout
        unnamed = kingbus("member", "add")
        assert unnamed.returncode == 2
        assert unnamed.stderr.lower() == "kingbus: missing argument 'name'.\n"
