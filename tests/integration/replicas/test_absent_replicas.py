"""Replicas that do not come back by themselves are not lost from sight."""

from typing import Any

import pytest

from kingbus.cluster.storage.layout import REPLICA_POSITIONS_FILE
from tests.support import workload
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusCluster, KingbusNode
from tests.support.doctor import found
from tests.support.installations import Installation
from tests.support.servers import MySQLServer, mysqlbinlog
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = [pytest.mark.mysql, pytest.mark.thorough]

LOGIN = {"user": LISTENER_USER, "password": LISTENER_PASSWORD}


def away(node: KingbusNode) -> dict[str, Any]:
    """The refusal of each replica that is away."""
    return {each["uuid"]: each["refusal"] for each in node.get("/cluster/status")["away"]}


def wait_away(cluster: KingbusCluster, wanted: dict[str, Any]) -> None:
    wait_for(
        lambda: all(away(node) == wanted for node in cluster),
        what=f"all members to know {wanted}",
        explain=lambda: [away(node) for node in cluster],
    )


def verdict(node: KingbusNode) -> tuple[int, str]:
    checked = node.command("status", "--check")
    return checked.returncode, checked.stdout.partition("\n")[0]


def attach(replica: MySQLServer, node: KingbusNode) -> None:
    replica.stop_replica()
    replica.change_source(host="127.0.0.1", port=node.listen_port, **LOGIN)
    replica.start_replica()


def test_a_forgotten_replica_stays_forgotten_after_a_crash(world: World, modern: Installation) -> None:
    source, cluster = world.relayed(modern, count=1)
    (node,) = cluster.nodes
    replica = world.server(modern, "replica", server_id=2)
    uuid = replica.server_uuid()
    attach(replica, node)
    replica.wait_for_gtids(source.gtid_executed())
    replica.kill9()
    wait_away(cluster, {uuid: None})
    wait_for(
        lambda: uuid in (node.data_dir / REPLICA_POSITIONS_FILE).read_text(), what="the record", tolerate=(OSError,)
    )

    wait_for(lambda: node.request("DELETE", "/replicas", {"uuid": uuid}).status == 200, what="it to be forgotten")
    node.kill9()
    node.start()
    cluster.leader()
    assert away(node) == {}


def test_status_lists_a_refused_replica_until_it_reconnects_or_is_forgotten(world: World, modern: Installation) -> None:
    """One that was never attached and lacks what is purged, then one that is ahead."""
    source = world.server(modern, "source", server_id=1)
    workload.make_tables(source)
    source.execute("FLUSH BINARY LOGS")
    workload.small_transactions(source, 2)
    cluster = world.cluster()
    cluster.start_receiver(source)
    cluster.start_listeners()
    cluster.wait_for_gtids(source.gtid_executed(), source)
    asked, (refusing, other) = cluster.leader(), cluster.followers()
    asked.ask("POST", "/binlog/purge", {"to": source.binlog_files()[-1]})

    for options in ((), ("--stop-never",)):
        read = mysqlbinlog(*options, "no.000009", port=refusing.listen_port, check=False, **LOGIN)
        assert b"Could not find first log file name" in read.stderr
    assert away(refusing) == {}

    replica = world.server(modern, "replica", server_id=2)
    uuid = replica.server_uuid()
    attach(replica, refusing)
    wait_away(cluster, {uuid: "purged"})
    assert verdict(asked) == (1, "DEGRADED replica 127.0.0.1 is cut off with error 1236")
    assert "replica-cut-off" in found(other)
    assert asked.command("replica", "forget", uuid).returncode == 0
    wait_away(cluster, {})
    assert verdict(asked)[0] == 0

    # It gets everything, and then one transaction more than the source.
    replica.stop_replica()
    replica.change_source(host="127.0.0.1", port=source.port)
    replica.start_replica()
    replica.wait_for_gtids(source.gtid_executed())
    extra = (f"SET GTID_NEXT='{source.server_uuid()}:1000'", "BEGIN", "COMMIT")
    for statement in (*extra, "SET GTID_NEXT='AUTOMATIC'"):
        replica.execute(statement)
    attach(replica, refusing)
    wait_away(cluster, {uuid: "ahead"})
    assert "replica-does-not-fit" in found(other)

    for statement in (*extra, "SET GTID_NEXT='AUTOMATIC'"):
        source.execute(statement)
    cluster.wait_for_gtids(source.gtid_executed(), source)
    attach(replica, other)
    wait_away(cluster, {})
    assert verdict(asked)[0] == 0
    wait_for(
        lambda: not any("replica_refused" in name for node in cluster for name in node.metrics()),
        what="the end of the refusal",
    )
    replica.stop_replica()
    wait_away(cluster, {uuid: None})


def test_an_absent_replica_is_still_listed_after_all_members_were_killed(world: World, modern: Installation) -> None:
    """A purge names it as before."""
    source, cluster = world.relayed(modern)
    replica = world.server(modern, "replica", server_id=2)
    uuid = replica.server_uuid()
    attach(replica, cluster.nodes[0])
    replica.wait_for_gtids(source.gtid_executed())
    replica.stop_replica()
    wait_for(
        lambda: all(uuid in (node.data_dir / REPLICA_POSITIONS_FILE).read_text() for node in cluster),
        what="all members to store the replica",
        tolerate=(FileNotFoundError,),
    )
    for node in cluster:
        node.kill9()
    cluster.start()
    assert [away(node) for node in cluster] == [{uuid: None}] * 3
    source.execute("FLUSH BINARY LOGS")
    workload.small_transactions(source, 1)
    cluster.wait_for_gtids(source.gtid_executed(), source)
    lost = cluster.leader().get(f"/binlog/purge?to={source.binlog_files()[-1]}")
    assert [each["uuid"] for each in lost] == [uuid]


def test_a_mariadb_replica_refused_for_purged_binlogs_is_reported_as_absent(
    world: World, mariadb: Installation
) -> None:
    """It has no uuid, and its errors have other texts."""
    source = world.server(mariadb, "source", server_id=1)
    workload.make_tables(source)
    source.execute("FLUSH BINARY LOGS")
    workload.small_transactions(source, 2)
    cluster = world.cluster(count=1)
    (node,) = cluster.nodes
    cluster.start_receiver(source, flavor="mariadb")
    cluster.start_listeners()
    wait_for(lambda: node.receiver_status()["last_binlog_file"] == source.binlog_files()[-1], what="the newest file")
    node.ask("POST", "/binlog/purge", {"to": source.binlog_files()[-1]})
    attach(world.server(mariadb, "replica", server_id=2), node)
    wait_away(cluster, {"mariadb-server-2": "purged"})
    assert verdict(node)[0] == 1
