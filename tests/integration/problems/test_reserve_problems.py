"""Drills: a reserve that is too small for the source's files, or for its rate."""

import re
from pathlib import Path

import pytest

from tests.support.installations import Installation
from tests.support.problem_drills import Operator, drills
from tests.support.processes import THIS_TREE, Program
from tests.support.reserve import CHURN_SETTINGS, churn, make_churn
from tests.support.scenes.dumps import follow
from tests.support.servers import MySQLServer
from tests.support.waiting import wait_for
from tests.support.workload import MIB, WritingThread
from tests.support.world import World

pytestmark = pytest.mark.thorough


@drills("reserve-small", "reserve-full")
def test_binlog_larger_than_the_disk_quota_is_reported_until_the_quota_is_raised(
    world: World, modern: Installation
) -> None:
    source = world.server(modern, "source", server_id=1, extra=CHURN_SETTINGS)
    make_churn(source)
    cluster = world.cluster(count=1, reserve_data_size="16MB", segment_size="2MB")
    cluster.start_receiver(source)
    cluster.start_listeners()
    (node,) = cluster.nodes
    operator = Operator(node)
    small = operator.sees("reserve-small")

    churn(source, 20 * MIB)
    operator.was_told(operator.sees("reserve-full"), "set a larger reserve-data-size")
    node.stop()
    node.configure(reserve_data_size="64MB")
    node.start()
    cluster.wait_for_gtids(source.gtid_executed(), source)
    operator.sees_no_more("reserve-full")

    operator.was_told(small, "a smaller max_binlog_size at the source")
    source.execute("SET GLOBAL max_binlog_size = %s", 16 * MIB)
    operator.is_ok()
    replica = world.server(modern, "replica", server_id=2)
    follow(replica, node)
    replica.wait_for_gtids(source.gtid_executed())
    assert replica.checksums() == source.checksums()


class SteadyWriter(WritingThread):
    """100 kB a second."""

    def __init__(self, source: MySQLServer) -> None:
        super().__init__()
        self._source = source

    def _write(self) -> None:
        while not self._stop.wait(0.2):
            churn(self._source, 1, row_bytes=20_000)


def with_short_window(directory: Path) -> Program:
    """A kingbus that judges the source's rate by 20 seconds, and not by ten minutes."""
    directory.mkdir()
    (directory / "sitecustomize.py").write_text("from kingbus.relay.retention import growth\ngrowth.SAMPLES = 3\n")
    return Program(prefix=("env", f"PYTHONPATH={directory}:{THIS_TREE.tree}"))


@drills("reserve-short")
def test_disk_quota_too_small_for_the_write_rate_is_reported_with_a_suggested_size(
    world: World, modern: Installation
) -> None:
    settings = ("max_binlog_size=1M", *CHURN_SETTINGS)
    source = world.server(modern, "source", server_id=1, extra=settings)
    make_churn(source)
    cluster = world.cluster(count=1, reserve_data_size="16MB", segment_size="2MB", retain={"replicas-for": "10m"})
    cluster.start_receiver(source)
    cluster.start_listeners()
    (node,) = cluster.nodes
    operator = Operator(node)
    node.stop()
    node._program = with_short_window(world.directory / "window")
    with SteadyWriter(source):
        node.start()
        advised = re.search(r"reserve-data-size to (\S+) ", operator.sees("reserve-short").action)
        assert advised
        node.stop()
        node.configure(reserve_data_size=advised[1])
        node.start()
        wait_for(
            lambda: node.get("/cluster/status")["members"][0]["measures"]["reserve_seconds"],
            what="the rate to be known again",
            seconds=60,
        )
        operator.is_ok()
