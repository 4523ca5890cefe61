"""Real replicas that have more than the relay: just moved from the source, or a former primary."""

import pytest

from kingbus.relay.replicas.dump.request import STATE_WAITING_FOR_SOURCE
from tests.support import workload
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusNode, run_kingbus
from tests.support.installations import Installation
from tests.support.relayed_files import wait_for_end
from tests.support.servers import MySQLServer
from tests.support.versions import nightly
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql


def attach_as_printed(replica: MySQLServer, node: KingbusNode) -> None:
    told = run_kingbus(
        *("replica", "sql", "--user", LISTENER_USER, "--admin", node.admin_url),
        environment={"KINGBUS_SERVER_PASSWORD": LISTENER_PASSWORD},
    )
    assert told.returncode == 0, told.stderr
    for statement in told.stdout.splitlines():
        replica.execute(statement.removesuffix(";"))


def heartbeats(replica: MySQLServer, flavor: str) -> int:
    if flavor == "mariadb":
        return int(replica.execute("SHOW STATUS LIKE 'Slave_received_heartbeats'")[0][1])
    table = "performance_schema.replication_connection_status"
    return int(replica.value(f"SELECT count_received_heartbeats FROM {table}"))


@pytest.mark.parametrize("flavor", ["mysql", nightly("mariadb")])
def test_replicas_ahead_of_the_relay_stay_connected_until_the_relay_catches_up(
    world: World, modern: Installation, mariadb: Installation, flavor: str
) -> None:
    """By GTID and by position, at a follower, on one connection each."""
    installation = mariadb if flavor == "mariadb" else modern
    source = world.server(installation, "source", server_id=1)
    workload.make_tables(source)
    cluster = world.cluster(count=2, server={"wait-for-catch-up": "1s"})
    cluster.start_receiver(source, flavor=flavor)
    cluster.start_listeners()
    wait_for_end(cluster, source)
    (node,) = cluster.followers()
    node.ask("PUT", "/binlog/syncer/stop")
    workload.small_transactions(source, 5)
    source.execute("FLUSH BINARY LOGS")
    workload.small_transactions(source, 5)

    replicas = []
    for by_gtid in (True, False):
        number = 2 + by_gtid
        replica = world.server(installation, f"replica{number}", server_id=number)
        replica.change_source(host=source.host, port=source.port)
        replica.start_replica()
        replica.wait_for_gtids(source.gtid_executed())
        replica.stop_replica()
        file, size = source.execute("SHOW BINARY LOGS")[-1][:2]
        replica.change_source(
            host=node.host,
            port=node.listen_port,
            user=LISTENER_USER,
            password=LISTENER_PASSWORD,
            heartbeat_seconds=0.2,
            **({} if by_gtid else {"auto_position": False, "file": file, "position": size}),
        )
        replica.start_replica()
        replicas.append(replica)
    for replica in replicas:
        wait_for(
            lambda replica=replica: heartbeats(replica, flavor) > 8,
            what="heartbeats for longer than wait-for-catch-up",
            explain=replica.replica_errors,
        )
    states = [each["state"] for each in node.get("/binlog/server/status")["slaves"]]
    assert states == [STATE_WAITING_FOR_SOURCE] * 2

    workload.small_transactions(source, 5)
    node.ask("PUT", "/binlog/syncer/start", {})
    for replica in replicas:
        replica.wait_for_gtids(source.gtid_executed())
        assert replica.checksums() == source.checksums()
        assert replica.replica_errors() == []
    assert node.output().count("dump begins") == 2


@pytest.mark.parametrize("unreceived", [nightly(0), 3])
def test_printed_statements_attach_a_former_mariadb_primary_as_a_replica(
    world: World, mariadb: Installation, unreceived: int
) -> None:
    """It goes on, or stops at what the relay never received. The same statements leave the position of an ordinary
    replica alone, whatever that has written itself.
    """
    old = world.server(mariadb, "old", server_id=1)
    workload.make_tables(old)
    cluster = world.cluster(count=1)
    (node,) = cluster
    cluster.start_receiver(old, flavor="mariadb")
    cluster.start_listeners()
    new = world.server(mariadb, "new", server_id=2)
    other = world.server(mariadb, "other", server_id=3, extra=["gtid_strict_mode=OFF"])
    workload.small_transactions(old, 10)
    for replica in (new, other):
        attach_as_printed(replica, node)
        replica.wait_for_gtids(old.gtid_executed())
        replica.stop_replica()
    other.execute("ANALYZE TABLE mysql.db")
    node.ask("PUT", "/binlog/syncer/stop")
    if unreceived:
        workload.small_transactions(old, unreceived)
    last = old.gtid_executed()
    old.kill9()
    new.execute("RESET SLAVE ALL")
    node.ask("PUT", "/binlog/syncer/failover", {"to": f"{new.host}:{new.port}"})
    workload.small_transactions(new, 1)
    wait_for(lambda: node.status()["executed_gtid_set"].count(",") == 1, what="the new source")

    old.start()
    had = old.checksums()
    for replica in (old, other):
        attach_as_printed(replica, node)
    if unreceived:
        wait_for(
            lambda: any("1236" in error and last in error for error in old.replica_errors()),
            what=f"the former primary to be told of {last}",
            explain=old.replica_status,
        )
        assert old.checksums() == had
    workload.small_transactions(new, 10)
    for replica in (other,) if unreceived else (other, old):
        replica.wait_for_gtids(new.gtid_executed())
        assert replica.checksums() == new.checksums()
