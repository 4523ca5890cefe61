"""A cluster that a majority or a single node has founded relays, but acknowledges nothing at first."""

import json
from concurrent.futures import Future, ThreadPoolExecutor

import pymysql
import pytest

from tests.support.cluster import KingbusCluster
from tests.support.managed_drills import own_servers
from tests.support.problem_drills import Operator, drills
from tests.support.scenes.founders import (
    acknowledging_replicas,
    commit,
    founders,
    served,
    source_section,
    waiting_source,
)
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = [pytest.mark.mysql, pytest.mark.thorough]


def start_two(cluster: KingbusCluster) -> None:
    for node in cluster.nodes[:2]:
        node.launch()
    for node in cluster.nodes[:2]:
        node.wait_ready()
    cluster.leader()


def found_without_third(world: World) -> tuple[MySQLServer, KingbusCluster, Future[None]]:
    """Return once both nodes serve a commit that still waits at the source."""
    source = waiting_source(world)
    cluster = founders(world, source)
    start_two(cluster)
    waiting = ThreadPoolExecutor(1).submit(commit, source, "first order")
    wait_for(
        lambda: all(b"first order" in served(node) for node in cluster.running),
        what="the commit to be relayed",
        every=0.3,
        tolerate=(pymysql.MySQLError,),
    )
    assert not waiting.done() and not acknowledging_replicas(source)
    return source, cluster, waiting


@own_servers
@drills("founder-unheard")
def test_commits_wait_for_the_third_founder_also_after_restarts_and_other_changes(world: World) -> None:
    source, cluster, waiting = found_without_third(world)
    operator = Operator(cluster.nodes[0])
    assert "differs" not in str(cluster.leader().status()["warnings"])
    operator.node.ask("PUT", "/binlog/syncer/stop")
    operator.node.ask("PATCH", "/binlog/syncer/config", {"connect_timeout": 50})
    operator.node.ask("PUT", "/binlog/syncer/start")
    cluster.stop()
    start_two(cluster)

    operator.was_told(operator.sees("founder-unheard"), "start n3")
    operator.was_told(operator.sees("commits-wait"), "start n3")
    assert json.loads(operator.node.command("status", "--json").stdout)["next_step"]["action"].startswith("start n3")
    shown = operator.node.command("status").stdout + operator.node.command("doctor").stdout
    assert "member replace" not in shown and "source semi-sync on" not in shown
    assert not waiting.done() and not acknowledging_replicas(source)

    cluster.start()
    waiting.result(120)
    operator.sees_no_more("founder-unheard")
    cluster.wait_equal()


@pytest.mark.parametrize("command", ["source set --semi-sync", "member remove n3"])
def test_an_operators_command_releases_the_commits(world: World, command: str) -> None:
    _, cluster, waiting = found_without_third(world)
    operator = Operator(cluster.nodes[0])
    operator.follows(f"kingbus {command}")
    waiting.result(120)
    operator.sees_no_more("founder-unheard")


def test_a_lone_founder_acknowledges_after_a_command_until_it_loses_its_volume(world: World) -> None:
    source = waiting_source(world)
    cluster = founders(world, source, count=1)
    [node] = cluster.nodes
    node.configure(apply_changes=True, initial_cluster_quorum=None)
    operator = Operator(node)
    cluster.start()
    waiting = ThreadPoolExecutor(1).submit(commit, source, "first order")
    operator.was_told(operator.sees("commits-wait"), "kingbus source set --semi-sync")

    # Neither a restart, a changed file nor a further member says that the cluster is new.
    node.stop()
    cluster.start()
    node.configure(source=source_section(world, source) | {"server-id": 77})
    node.write_config()
    wait_for(lambda: node.receiver_status()["syncer_id"] == 77, what="the changed file", seconds=60)
    cluster.add_member("n2")
    operator.was_told(operator.sees("founder-unheard"), "kingbus source set --semi-sync")
    assert "kingbus source set --semi-sync" in node.command("status").stdout
    assert not waiting.done() and not acknowledging_replicas(source)

    operator.follows("kingbus source set --semi-sync")
    waiting.result(120)
    operator.sees_no_more("founder-unheard")
    cluster.stop()
    cluster.start()
    commit(source, "second order")

    cluster.stop()
    node.data_dir.rename(node.directory / "volume")
    node.start()
    operator.sees("founder-unheard")
    assert not node.receiver_status()["semi_sync"]


def test_the_third_founder_does_not_undo_the_emergency_exit(world: World) -> None:
    _, cluster, _ = found_without_third(world)
    operator = Operator(cluster.nodes[0], {"KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD})
    operator.follows("kingbus source semi-sync off --as USER", user=ADMIN_USER)
    operator.sees_no_more("founder-unheard")
    cluster.start()
    cluster.wait_equal()
    assert not operator.node.receiver_status()["semi_sync"]
