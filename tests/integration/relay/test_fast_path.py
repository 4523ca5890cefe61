"""The fast path stays within its budget of calls, and is the usual case in every setup."""

from collections.abc import Callable, Sequence

import pytest

from kingbus.base.security.secrets import ClusterKeyring
from tests.support import workload
from tests.support.call_counts import BUDGETS, count_calls, report
from tests.support.certificates import certificate
from tests.support.channels import NamedChannel
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusCluster, run_kingbus
from tests.support.commit_paths import Taken, fast_path_shares, taken
from tests.support.scenes.replicas import assert_equal, attach
from tests.support.scenes.semi_sync import Spelling, new_names, old_names, wait_acknowledging
from tests.support.servers import MySQLServer, mysqlbinlog
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

ALONE = ("receive", "propose", "apply")
IN_A_CLUSTER = (*ALONE, "append", "acknowledge")
ROUND = 20


def test_function_calls_per_transaction_stay_within_the_performance_budget(world: World) -> None:
    """`scripts/bench count-calls --trace leader` shows each call."""
    for role, count in count_calls(world, rounds_max=60).items():
        assert count.is_on_fast_path, report(role, count)
        assert len(count.calls) <= BUDGETS[role], report(role, count, functions=40)


def start_source(world: World, spelling: Spelling) -> MySQLServer:
    source = world.server(spelling.installation, "source", server_id=1, extra=spelling.source_settings)
    workload.make_tables(source)
    return source


def assert_mostly_on_fast_path(cluster: KingbusCluster, source: MySQLServer, steps: Sequence[str]) -> None:
    """In one round of commits, each step takes the fast path four times of five.

    On an overloaded machine syncs are late, and some rounds miss that. A setup that the fast path does not cover misses
    it in every round.
    """
    # Nodes publish their counts once a tick, so each round starts where the last one ended, and the first two may still
    # have counts from before.
    totals = [taken(cluster.running)]
    rounds: list[Taken] = []

    def is_on_fast_path() -> bool:
        workload.small_transactions(source, ROUND)
        totals.append(taken(cluster.running))
        counts = totals[-1] - totals[-2]
        rounds.append(counts)
        shares = fast_path_shares(counts)
        return len(rounds) > 2 and all(counts[step, "steady"] >= ROUND / 2 and shares[step] >= 0.8 for step in steps)

    wait_for(is_on_fast_path, what="a round on the fast path", seconds=120, explain=lambda: rounds[-5:])


def test_commit_fast_path_is_used_with_encryption_tls_channels_and_a_member_down(world: World) -> None:
    """All at once, because any of them alone would keep its step from the fast path."""
    spelling = new_names()
    source = start_source(world, spelling)
    key_file = world.directory / "cluster.key"
    ClusterKeyring.generate_random_key().store(key_file)
    cert, key = certificate(world.directory)
    cluster = world.cluster(
        cluster_key_file=str(key_file),
        at_rest={"compress": "zstd", "encrypt": "cluster-key"},
        tls={"server": {"cert": str(cert), "key": str(key), "mode": "required"}},
    )
    channel = NamedChannel(cluster, "two")
    channel.add()
    channel.start_receiver(source, semi_sync=True)
    wait_acknowledging(cluster, spelling, source)
    spelling.switch_on(source)
    channel.wait_for_gtids(source.gtid_executed(), source)
    serving, other = cluster.followers()
    channel.start_listener(serving)
    replica = world.server(spelling.installation, "replica", server_id=2)
    replica.change_source(
        host=serving.host, port=channel.ports[serving.name], user=LISTENER_USER, password=LISTENER_PASSWORD, tls=True
    )
    replica.start_replica()
    assert_equal(replica, source)

    assert_mostly_on_fast_path(cluster, source, IN_A_CLUSTER)
    other.kill9()
    assert_mostly_on_fast_path(cluster, source, IN_A_CLUSTER)
    assert_equal(replica, source)
    assert spelling.of_source(source, "no_tx") == "0"


@pytest.mark.parametrize(
    ("names", "count", "at_rest"),
    [
        pytest.param(old_names, 1, {"compress": "zstd"}, id="mariadb-alone-compressed"),
        pytest.param(old_names, 3, {}, id="mariadb", marks=pytest.mark.thorough),
        pytest.param(new_names, 1, {}, id="mysql-alone", marks=pytest.mark.thorough),
    ],
)
def test_commit_fast_path_is_used_on_a_single_node_and_with_a_mariadb_source(
    world: World, names: Callable[[], Spelling], count: int, at_rest: dict[str, str]
) -> None:
    spelling = names()
    source = start_source(world, spelling)
    cluster = world.cluster(count=count, at_rest=at_rest)
    cluster.start_receiver(source, semi_sync=True, flavor=spelling.flavor)
    cluster.start_listeners()
    wait_acknowledging(cluster, spelling, source)
    spelling.switch_on(source)
    replica = attach(world, spelling.installation, cluster.leader(), server_id=2)
    assert_equal(replica, source)

    assert_mostly_on_fast_path(cluster, source, ALONE if count == 1 else IN_A_CLUSTER)
    assert_equal(replica, source)
    assert spelling.of_source(source, "no_tx") == "0"


@pytest.mark.thorough
def test_non_blocking_binlog_reads_include_the_latest_commit_or_print_a_warning(world: World) -> None:
    """A follower without readers has not heard of it, and a killed node had deferred rows."""
    spelling = new_names()
    source = start_source(world, spelling)
    cluster = world.cluster(heartbeat_interval="1s", election_timeout="10s")
    cluster.start_receiver(source, semi_sync=True)
    cluster.start_listeners()
    wait_acknowledging(cluster, spelling, source)
    spelling.switch_on(source)
    leader, follower = cluster.leader(), cluster.followers()[0]
    login = {"port": follower.listen_port, "user": LISTENER_USER, "password": LISTENER_PASSWORD}
    name = source.binlog_files()[-1]
    for number in range(4):
        source.execute(f"CREATE DATABASE read_{number}")
        assert b"read_%d" % number in mysqlbinlog("--to-last-log", name, **login).stdout

    for number in range(10):
        source.execute(f"CREATE DATABASE killed_{number}")
    for node in (leader, *cluster.followers()):
        node.kill9()
    target = world.directory / "exported"
    done = run_kingbus("binlog", "export", "--to", str(target), "--data-dir", str(leader.data_dir))
    exported = (target / name).read_bytes()
    assert done.returncode == 0 and b"killed_8" in exported, done.stderr
    assert (b"killed_9" in exported) != ("had not applied" in done.stderr), done.stderr
