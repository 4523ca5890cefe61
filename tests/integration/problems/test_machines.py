"""A member's disk, clock, CPU time and limit of open files."""

import os
import shutil

import pytest

from kingbus.daemon.measures import WRITES_FOR_LATENCY_QUANTILE_MIN
from tests.support import workload
from tests.support.cluster import KingbusCluster
from tests.support.installations import Installation
from tests.support.machines import (
    cpu_limit,
    few_files,
    slow_disk,
    starved,
    synchronize_clock,
    with_clock_ahead,
    with_neighbour,
)
from tests.support.problem_drills import Operator, drills
from tests.support.scenes.replicas import assert_equal, attach
from tests.support.small_disk import FILLER, small_disk
from tests.support.world import World

pytestmark = pytest.mark.thorough


@drills("disk-small", "disk-full")
def test_a_disk_that_fills_up_is_reported_with_a_working_fix(world: World, modern: Installation) -> None:
    source = world.server(modern, "source", server_id=1)
    workload.make_tables(source)
    settings = {"reserve-data-size": "48MB", "segment-size": "4MB", "retain": {"replicas-for": "1s"}}
    cluster = KingbusCluster(world.directory / "cluster", settings=settings)
    world.started.append(cluster)
    small, asked, _ = cluster.nodes
    operator = Operator(asked)
    source.execute("SET GLOBAL max_binlog_size = 4194304")
    with small_disk(small.data_dir, megabytes=96) as disk:
        cluster.start()
        cluster.start_receiver(source)
        cluster.start_listeners()
        replica = attach(world, modern, small, server_id=2)
        operator.is_ok()

        disk.fill()
        filler = disk.path / FILLER
        os.truncate(filler, filler.stat().st_size - (24 << 20))
        operator.was_told(operator.sees("disk-small"), "free space there")
        disk.empty()
        operator.is_ok()

        with workload.BurstWriter(source) as writer:
            writer.wait_for_more(10)
            disk.fill()
            operator.was_told(operator.sees("disk-full"), "free some space")
            disk.empty()
            operator.is_ok()
        assert_equal(replica, source)


@drills("clock-differs", "open-files", "disk-slow")
def test_clock_skew_a_low_open_files_limit_and_a_slow_disk_are_reported(world: World) -> None:
    cluster = KingbusCluster(world.directory / "cluster", settings=world._keys({}))
    world.started.append(cluster)
    asked, node, _ = cluster.nodes
    node._program = with_clock_ahead(world.directory / "clock", seconds=90)
    cluster.start()
    operator = Operator(asked)

    operator.was_told(operator.sees("clock-differs"), "synchronize the clocks")
    synchronize_clock(world.directory / "clock")
    operator.is_ok()

    with few_files(node.pid):
        seen = operator.sees("open-files")
        operator.was_told(seen, "raise the limit (LimitNOFILE of systemd, ulimit -n) and restart")
        node.stop()
    node.start()
    operator.is_ok()

    with slow_disk(node.pid, seconds=0.6):
        for _ in range(WRITES_FOR_LATENCY_QUANTILE_MIN + 1):
            assert node.command("token", "create").returncode == 0
        seen = operator.sees("disk-slow")
    operator.was_told(seen, "give data-dir its own disk")
    node.stop()
    node.configure(data_dir=str(shutil.move(node.data_dir, world.directory / "own-disk")))
    node.start()
    operator.is_ok()


@drills("member-starved")
def test_a_starved_follower_is_a_warning_until_the_load_ends(world: World) -> None:
    cluster = KingbusCluster(world.directory / "cluster", settings=world._keys({}))
    world.started.append(cluster)
    asked, node, _ = cluster.nodes
    node.use(with_neighbour(flag := world.directory / "busy"))
    cluster.start()
    cluster.make_leader(asked)
    operator = Operator(asked)
    with starved(node, flag):
        operator.was_told(operator.sees("member-starved", severity="warning"), "end the load")
    operator.is_ok()


@drills("cpu-limited")
def test_a_low_cpu_limit_is_reported_until_it_is_removed(world: World) -> None:
    cluster = KingbusCluster(world.directory / "cluster", settings=world._keys({}))
    world.started.append(cluster)
    asked, node, _ = cluster.nodes
    cluster.start()
    operator = Operator(asked)
    with cpu_limit(node.pid, cores=0.5):
        operator.was_told(operator.sees("cpu-limited"), "remove that CPU limit")
    operator.is_ok()
