"""Upgrades of the last release: one that stops half-way and goes back, and one that is finished."""

import json
from typing import Any

import pytest

from tests.drills.upgrade.releases import RELEASES
from tests.support import workload
from tests.support.alerting import watched
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusCluster, run_kingbus
from tests.support.installations import Installation
from tests.support.processes import THIS_TREE
from tests.support.scenes.member_tls import program_of, restart
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = [pytest.mark.mysql, pytest.mark.thorough]


def test_single_member_can_be_upgraded_and_downgraded_under_load(world: World, modern: Installation) -> None:
    """It leads meanwhile, and the older members understand what it writes."""
    old = program_of(RELEASES[-1], world.directory / "old")
    source = world.server(modern, "source", server_id=1)
    workload.make_tables(source)
    cluster = KingbusCluster(world.directory / "cluster", program=old)
    world.started.append(cluster)
    cluster.start()
    cluster.start_receiver(source)
    cluster.start_listeners()
    node = cluster.followers()[0]
    with workload.Writer(source, pause_seconds=0.01) as writer:
        for program in (THIS_TREE, old):
            restart(node, program)
            cluster.wait_for_gtids(source.gtid_executed(), source)
            wait_for(
                lambda: node.command("member", "transfer-leader", node.name).returncode == 0,
                what=f"{node.name} to lead",
                explain=cluster.logs,
            )
            assert cluster.leader() is node
            if program is THIS_TREE:
                for words in ("key rotate", "ca rotate", "token create"):
                    done = node.command(*words.split())
                    assert done.returncode == 0, done.stderr
                made = node.command("user", "create", "ana", "--role", "read")
                assert made.returncode == 0, made.stderr
            writer.wait_for_more(20)
    cluster.wait_for_gtids(source.gtid_executed(), source)
    cluster.wait_equal()


def test_documented_rolling_upgrade_works_from_the_previous_release(world: World, modern: Installation) -> None:
    """In the order of `cluster upgrade-check`, under load, with a replica at each node. The first member goes back
    once, and an alert tells of the two versions.
    """
    old = program_of(RELEASES[-1], world.directory / "released")
    source = world.server(modern, "source", server_id=1)
    workload.make_tables(source)
    cluster = KingbusCluster(world.directory / "cluster", program=old)
    world.started.append(cluster)
    cluster.start()
    cluster.start_receiver(source)
    cluster.start_listeners()
    replicas = []
    for number, node in enumerate(cluster, 10):
        replica = world.server(modern, f"replica{number}", server_id=number)
        replica.change_source(host=node.host, port=node.listen_port, user=LISTENER_USER, password=LISTENER_PASSWORD)
        replica.start_replica()
        replicas.append(replica)

    def checked() -> dict[str, Any]:
        """By the new program, whatever runs on the node that it asks."""
        environment = {"KINGBUS_ADMIN": cluster.leader().admin_url}
        done = run_kingbus("cluster", "upgrade-check", "--json", environment=environment)
        assert done.returncode in {0, 1}, done.stderr
        return dict(json.loads(done.stdout))

    with workload.Writer(source, pause_seconds=0.01) as writer, watched(world.directory, cluster) as alerts:
        members = checked()["members"]
        assert [each["role"] for each in members] == ["voter", "voter", "leader"]
        names = [each["name"] for each in members]
        steps = [(names[0], THIS_TREE), (names[0], old), *((name, THIS_TREE) for name in names)]
        for name, program in steps:
            wait_for(lambda: checked()["ready"], what="yes", every=0.5, explain=checked)
            (node,) = (each for each in cluster if each.name == name)
            restart(node, program)
            writer.wait_for_more(20)
            if program is old:
                alerts.wait_over("KingbusVersionsDiffer")
            elif name == names[0]:
                alerts.wait({"KingbusVersionsDiffer"}, others=True)
        wait_for(
            lambda: len({each["log_version"] for each in checked()["members"]}) == 1,
            what="all members to say what they understand",
            every=0.5,
            explain=checked,
        )
        alerts.wait_over("KingbusVersionsDiffer")
        writer.wait_for_more(20)
    for replica in replicas:
        replica.wait_for_gtids(source.gtid_executed())
        assert replica.checksums() == source.checksums()
    cluster.wait_equal()
