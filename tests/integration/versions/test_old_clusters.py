"""Upgrades of releases that cannot run beside this one: all members stop, and start with this code."""

import pytest

from kingbus.relay.state.command import COMMAND_FORMAT_VERSION_MAX
from tests.support import workload
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusCluster, run_kingbus
from tests.support.installations import Installation
from tests.support.processes import THIS_TREE
from tests.support.scenes.member_tls import program_of, wait_required
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = [pytest.mark.mysql, pytest.mark.thorough]

STEPS = "stop all nodes, upgrade them, and start them"


@pytest.mark.parametrize("commit", ["083203a", "2f50575a"], ids=["0.1.0", "0.8.0"])
def test_three_stopped_members_start_with_this_code_and_their_replica_goes_on(
    world: World, modern: Installation, commit: str
) -> None:
    """An attempt to upgrade only one is refused with the steps, and does no harm."""
    source = world.server(modern, "source", server_id=1)
    workload.make_tables(source)
    cluster = KingbusCluster(world.directory / "cluster", program=program_of(commit, world.directory / "old"))
    world.started.append(cluster)
    cluster.start()
    cluster.start_receiver(source)
    cluster.start_listeners()
    first, second, _ = cluster
    replica = world.server(modern, "replica", server_id=10)
    replica.change_source(host=first.host, port=first.listen_port, user=LISTENER_USER, password=LISTENER_PASSWORD)
    replica.start_replica()

    with workload.Writer(source, pause_seconds=0.01) as writer:
        writer.wait_for_more(20)
        replica.wait_for_gtids(source.gtid_executed())
        cluster.stop()
        first.use(THIS_TREE)
        first.start()
        second.start()
        for node in (first, second):
            node.wait_output(STEPS)
        cluster.stop()

        # The log still has every member's old version.
        for node in cluster:
            node.use(THIS_TREE)
        cluster.start()
        writer.wait_for_more(20)
    replica.wait_for_gtids(source.gtid_executed())
    assert replica.checksums() == source.checksums()
    wait_for(
        lambda: (
            {each["log_version"] for each in first.get("/cluster/status")["members"]} == {COMMAND_FORMAT_VERSION_MAX}
        ),
        what="all members to announce this version",
        explain=cluster.logs,
    )
    wait_required(cluster)
    cluster.wait_equal()
    wait_for(lambda: first.command("cluster", "upgrade-check").returncode == 0, what="yes", explain=cluster.logs)
    cluster.stop()
    for node in cluster:
        checked = run_kingbus("storage", "verify", "--data-dir", str(node.data_dir))
        assert checked.returncode == 0, checked.stdout + checked.stderr
