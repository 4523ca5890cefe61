"""The relay is whole without the archive, the recovery, failover and setup."""

import subprocess
import sys

import pytest

from tests.support import workload
from tests.support.installations import Installation
from tests.support.processes import THIS_TREE, Program
from tests.support.scenes.replicas import assert_equal, attach
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

WITHOUT_FEATURES = """
import sys

for name in ("archive", "recover", "failover", "setup"):
    sys.modules[f"kingbus.{name}"] = None  # Importing it, or a module of it, now fails.

import kingbus.cli.features, kingbus.daemon.features

kingbus.cli.features.FEATURES = kingbus.daemon.features.FEATURES = ()
"""


def test_nodes_start_join_restart_and_feed_a_replica_without_the_features(world: World, modern: Installation) -> None:
    site = world.directory / "site"
    site.mkdir()
    (site / "sitecustomize.py").write_text(WITHOUT_FEATURES)
    program = Program(prefix=("env", f"PYTHONPATH={site}:{THIS_TREE.tree}"))
    source = world.server(modern, "source", server_id=1)
    workload.make_tables(source)
    workload.small_transactions(source, 100)
    cluster = world.cluster(program=program)
    cluster.start_receiver(source)

    fourth = cluster.newcomer("n4")
    fourth.start(via=cluster.leader().admin_url)
    cluster.wait_voter("n4")
    cluster.expect(fourth, fourth.get("/members"))
    cluster.start_listeners()
    replica = attach(world, modern, fourth, server_id=2)
    assert_equal(replica, source)

    replica.execute("STOP REPLICA")
    cluster.stop()
    workload.small_transactions(source, 100)
    cluster.start()
    replica.start_replica()
    assert_equal(replica, source)
    assert replica.checksums()["shop.orders"][0] == 200

    def run_status() -> subprocess.CompletedProcess[str]:
        command = [*program.prefix, sys.executable, "-m", "kingbus", "status"]
        environment = {**program.environment(), "KINGBUS_ADMIN": fourth.admin_url}
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60, check=False)

    wait_for(
        lambda: "4 of 4 members up" in run_status().stdout,
        what="all nodes in the status",
        seconds=20,
        explain=run_status,
    )
    for node in cluster:
        for path in ("/archive", "/backups", "/recoveries", "/instances", "/site"):
            assert node.request("GET", path).status == 404
        assert "Traceback" not in node.log.read_text()
