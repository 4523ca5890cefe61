"""Semi-sync both ways: what a source was told is safe is there, whatever dies."""

import contextlib

import pymysql
import pytest

from kingbus.relay.source.stream.acknowledger import EMPTY_ACKNOWLEDGEMENT
from tests.support import processes, servers, workload
from tests.support.certificates import certificate
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusCluster, KingbusNode
from tests.support.installations import MARIADB, MYSQL_9, MYSQL_80, Installation
from tests.support.proxy import Proxy
from tests.support.scenes.semi_sync import (
    Spelling,
    committing,
    held,
    new_names,
    old_names,
    wait_acknowledging,
    wait_held,
    wait_returning,
)
from tests.support.servers import REPLICATION_PASSWORD, REPLICATION_USER, MySQLServer
from tests.support.versions import mysql_56_is_thorough, nightly
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql


def old_names_of_mysql() -> Spelling:
    """Master and slave, as installations that began before 8.0.26 load them: 8.0 still has both."""
    return Spelling(
        installation=servers.release(MYSQL_80),
        flavor="mysql",
        source="master",
        replica="slave",
        source_settings=(
            "plugin_load_add=semisync_master.so",
            "loose_rpl_semi_sync_master_wait_point=AFTER_SYNC",
            "loose_rpl_semi_sync_master_wait_no_slave=ON",
            "loose_rpl_semi_sync_master_enabled=OFF",
        ),
        replica_settings=("plugin_load_add=semisync_slave.so", "loose_rpl_semi_sync_slave_enabled=ON"),
    )


_SPELLINGS = {MYSQL_9: new_names, MARIADB: old_names, MYSQL_80: old_names_of_mysql}


@pytest.fixture(params=[MYSQL_9, MARIADB, nightly(MYSQL_80)])
def spelling(request: pytest.FixtureRequest) -> Spelling:
    """New and old names, each with a real server that has them."""
    return _SPELLINGS[request.param]()


def begin(
    world: World, spelling: Spelling, *, count: int = 3, **settings: object
) -> tuple[MySQLServer, KingbusCluster]:
    """A source with tables, and a cluster that pulls from it with semi-sync and listens."""
    source = world.server(spelling.installation, "source", server_id=1, extra=spelling.source_settings)
    workload.make_tables(source)
    cluster = world.cluster(count=count, **settings)
    cluster.start_receiver(source, semi_sync=True, flavor=spelling.flavor)
    cluster.start_listeners()
    return source, cluster


def follow(replica: MySQLServer, node: KingbusNode, **how: object) -> None:
    replica.change_source(
        host="127.0.0.1",
        port=node.listen_port,
        user=LISTENER_USER,
        password=LISTENER_PASSWORD,
        **how,  # type: ignore[arg-type]
    )
    replica.start_replica()


def test_acknowledged_commits_survive_killing_both_source_and_leader(world: World, spelling: Spelling) -> None:
    """AFTER_SYNC, a timeout that never passes; both killed at once under load, twice: every transaction whose commit
    returned is with a replica of each member that is left.
    """
    source, cluster = begin(world, spelling)
    replicas = [world.server(spelling.installation, f"replica{number}", server_id=number) for number in (2, 3)]
    returned: set[int] = set()
    for turn in range(2):
        wait_acknowledging(cluster, spelling, source)
        spelling.switch_on(source)
        writers = committing(source, turn)
        with contextlib.ExitStack() as stack:
            for writer in writers:
                stack.enter_context(writer)
            wait_returning(writers, cluster)
            assert spelling.of_source(source, "status") == "ON"
            assert spelling.of_source(source, "no_tx") == "0"
            leader = cluster.leader()
            source.kill9()
            leader.kill9()
        returned |= {number for writer in writers for number in writer.returned}
        assert len(returned) >= 200 * (turn + 1)

        cluster.leader()
        # Nothing is there but the two members that are left.
        for node, replica in zip(cluster.running, replicas, strict=True):
            follow(replica, node)
            wait_held(replica, returned)
            replica.stop_replica()

        leader.start()
        source.start()
    wait_acknowledging(cluster, spelling, source)
    assert returned <= held(source)


@pytest.mark.parametrize("spelling", [nightly(MYSQL_9), MARIADB, nightly(MYSQL_80)], indirect=True)
def test_a_source_waiting_for_semi_sync_continues_with_the_next_leader(world: World, spelling: Spelling) -> None:
    """What it sends again is acknowledged although the relay has it: no commit is stuck, and none gives up waiting."""
    source, cluster = begin(world, spelling)
    wait_acknowledging(cluster, spelling, source)
    spelling.switch_on(source)
    with workload.BurstWriter(source) as writer:
        writer.wait_for_more(50)
        for _ in range(2):
            leader = cluster.leader()
            leader.kill9()
            writer.wait_for_more(50)
            source.execute("FLUSH BINARY LOGS")
            leader.start()
            writer.wait_for_more(20)
        other = cluster.followers()[0]
        transfer = "POST", "/leader/transfer", {"name": other.name}
        wait_for(  # it may have just started, and not have caught up yet
            lambda: cluster.leader().request(*transfer).status == 200,
            what=f"{other.name} to lead",
            explain=cluster.logs,
        )
        writer.wait_for_more(50)
    assert spelling.of_source(source, "no_tx") == "0"
    wait_acknowledging(cluster, spelling, source)


def test_leader_shutdown_unblocks_the_sources_semi_sync_thread_for_the_next_leader(world: World) -> None:
    """MySQL would read the next one's acknowledgements only a second after the connection ended."""
    spelling = new_names()
    source = world.server(spelling.installation, "source", server_id=1, extra=spelling.source_settings)
    cluster = world.cluster(count=3)
    with Proxy(source.host, source.port) as proxy:
        cluster.start_receiver(source, port=proxy.port, semi_sync=True, tls={"mode": "disabled"})
        wait_acknowledging(cluster, spelling, source)
        spelling.switch_on(source)
        workload.make_tables(source)
        proxy.hold()  # so the next leader does not get to replace this one's dump
        assert cluster.leader().stop() == 0
        assert b"".join(proxy.last_sent.copy()).count(EMPTY_ACKNOWLEDGEMENT) > 3
        proxy.release()
        workload.small_transactions(source, 5)
    assert spelling.of_source(source, "no_tx") == "0"


@pytest.mark.parametrize("spelling", [MYSQL_9, nightly(MARIADB), nightly(MYSQL_80)], indirect=True)
def test_semi_sync_commits_are_not_acknowledged_without_raft_quorum(world: World, spelling: Spelling) -> None:
    """The leader alone has the transaction: its commit does not return, as long as nobody else has it; it does once a
    majority is there again, and is in it.
    """
    # The transaction must reach the leader within this time after the followers' end.
    source, cluster = begin(world, spelling, election_timeout="3s")
    wait_acknowledging(cluster, spelling, source)
    leader = cluster.leader()
    followers = cluster.followers()
    spelling.switch_on(source)
    workload.small_transactions(source, 5)
    asked = leader.metric("kingbus_receiver_semi_sync_asked_total")
    for follower in followers:
        follower.kill9()
    [writer] = committing(source, 0)[:1]
    with writer:
        wait_for(
            lambda: leader.metric("kingbus_receiver_semi_sync_asked_total") > asked,
            what="the leader to be asked for an acknowledgement",
            explain=cluster.logs,
        )
        wait_for(lambda: not leader.is_leader(), what="the leader to find itself alone")
        wait_for(lambda: spelling.of_source(source, "clients") == "0", what="it to hang up")
        assert writer.returned == []
        assert spelling.of_source(source, "wait_sessions") == "1"
        for follower in followers:
            follower.start()
        wait_for(lambda: writer.returned, what="the commit to return", explain=cluster.logs)
    assert spelling.of_source(source, "no_tx") == "0"
    replica = world.server(spelling.installation, "replica", server_id=2)
    follow(replica, cluster.followers()[0])
    wait_held(replica, set(writer.returned))


def shown(node: KingbusNode, sql: str) -> dict[str, str]:
    """Name and value as the relay's own listener shows them."""
    with (
        contextlib.closing(
            pymysql.connect(
                host="127.0.0.1",
                port=node.listen_port,
                user=LISTENER_USER,
                password=LISTENER_PASSWORD,
                ssl_disabled=True,
            )
        ) as connection,
        connection.cursor() as cursor,
    ):
        cursor.execute(sql)
        return {str(name): str(value) for name, value in cursor.fetchall()}


@pytest.mark.parametrize("spelling", [nightly(MYSQL_9), MARIADB, MYSQL_80], indirect=True)
def test_semi_sync_status_is_shown_for_source_relay_and_replica(world: World, spelling: Spelling) -> None:
    """Source to relay to a replica that acknowledges: each says what it was told, and the same end is told everywhere;
    the source never waited in vain.
    """
    source, cluster = begin(world, spelling, count=1)
    node = cluster.nodes[0]
    replica = world.server(spelling.installation, "replica", server_id=2, extra=spelling.replica_settings)
    follow(replica, node)
    wait_acknowledging(cluster, spelling, source)
    spelling.switch_on(source)
    workload.small_transactions(source, 50)
    workload.large_transactions(source, 2, row_bytes=1 << 20)
    workload.giant_row(source)
    workload.small_transactions(source, 5)
    replica.wait_for_gtids(source.gtid_executed())
    assert replica.checksums() == source.checksums()

    assert int(spelling.of_source(source, "yes_tx")) >= 58
    assert spelling.of_source(source, "no_tx") == "0"
    end = source.binlog_position()

    def told() -> bool:
        receiver = node.receiver_status()
        [slave] = node.listener_status()["slaves"]
        return (
            (receiver["acknowledged_file"], receiver["acknowledged_position"]) == end
            and (slave["acknowledged_file"], slave["acknowledged_position"]) == end
            and bool(slave["semi_sync"])
        )

    wait_for(
        told,
        what=f"{end} to be acknowledged by relay and replica",
        explain=lambda: (node.receiver_status(), node.listener_status()),
    )
    assert spelling.of_replica(replica) == "ON"
    wait_for(
        lambda: node.metric('kingbus_commit_path_total{path="steady",step="receive"}') >= 40,
        what="small transactions to have taken the fast path",
    )
    wait_for(
        lambda: node.metric("kingbus_receiver_semi_sync_active") == 1, what="the relay to see that semi-sync is on"
    )
    status = shown(node, "SHOW GLOBAL STATUS LIKE '%semi_sync%'")
    assert status[f"Rpl_semi_sync_{spelling.source}_clients"] == "1"
    assert status[f"Rpl_semi_sync_{spelling.source}_status"] == "ON"
    assert status[f"Rpl_semi_sync_{spelling.replica}_status"] == "ON"
    acknowledged = [value for name, value in status.items() if name.startswith("kingbus_")]
    assert acknowledged == [f"{end[0]}:{end[1]}"]
    enabled = shown(node, "SHOW VARIABLES LIKE 'rpl_semi_sync%enabled'")
    assert enabled[f"rpl_semi_sync_{spelling.source}_enabled"] == "ON"
    assert node.metric("kingbus_receiver_semi_sync_acks_total") > 0
    assert node.metric("kingbus_dump_semi_sync_acks_total") > 0
    assert node.metric("kingbus_dump_semi_sync_clients") == 1
    left = [value for name, value in node.metrics().items() if name.startswith("kingbus_replica_unacknowledged_bytes")]
    assert left == [0]
    assert replica.replica_errors() == []

    # A MariaDB replica that stops ends its dump by KILL, on a second connection.
    replica.stop_replica()
    wait_for(
        lambda: (
            shown(node, "SHOW STATUS LIKE 'Rpl_semi_sync%clients'")
            == {f"Rpl_semi_sync_{side}_clients": "0" for side in ("master", "source")}
        ),
        what="the dump to end",
        explain=node.listener_status,
    )
    workload.small_transactions(source, 5)
    replica.start_replica()
    replica.wait_for_gtids(source.gtid_executed())
    assert spelling.of_replica(replica) == "ON"


@pytest.mark.parametrize("tls", [nightly(False), True])
def test_a_compressed_replica_is_not_offered_semi_sync(world: World, tls: bool) -> None:
    """It replicates all the same, and believes in no semi-sync; its neighbour has it and says how far it is."""
    spelling = new_names()
    cert, key = certificate(world.directory)
    section = {"server": {"cert": str(cert), "key": str(key), "mode": "required"}} if tls else {}
    source, cluster = begin(world, spelling, count=1, tls=section)
    node = cluster.nodes[0]
    plain, compressed = (
        world.server(spelling.installation, name, server_id=number, extra=spelling.replica_settings)
        for name, number in (("plain", 2), ("compressed", 3))
    )
    follow(plain, node, tls=tls)
    follow(compressed, node, tls=tls, compression="zstd")
    workload.small_transactions(source, 50)
    workload.giant_row(source)
    for replica in (plain, compressed):
        replica.wait_for_gtids(source.gtid_executed())
        assert replica.checksums() == source.checksums()
        assert replica.replica_errors() == []
    assert spelling.of_replica(plain) == "ON"
    assert spelling.of_replica(compressed) == "OFF"
    offered = {slave["server_id"]: slave["semi_sync"] for slave in node.listener_status()["slaves"]}
    assert offered == {2: True, 3: False}
    end = source.binlog_position()
    wait_for(
        lambda: (
            [
                (slave["acknowledged_file"], slave["acknowledged_position"])
                for slave in sorted(node.listener_status()["slaves"], key=lambda at: at["server_id"])
            ]
            == [end, ("", 0)]
        ),
        what="only the plain one to acknowledge",
        explain=node.listener_status,
    )


def test_semi_sync_from_a_compressed_source_is_refused(world: World, modern: Installation) -> None:
    """With one sentence that names both, and nothing is stored."""
    source = world.server(modern, "source", server_id=1)
    cluster = world.cluster(count=1)
    node = cluster.nodes[0]
    body = {
        "mysql_addr": f"{source.host}:{source.port}",
        "mysql_user": REPLICATION_USER,
        "mysql_password": REPLICATION_PASSWORD,
        "semi_sync": True,
        "compression": "zlib",
    }
    refused = node.request("PUT", "/binlog/syncer/start", body)
    assert refused.status == 400, refused
    assert "semi-sync over a compressed connection" in refused.message
    assert node.receiver_status()["mysql_addr"] == ""


@mysql_56_is_thorough
def test_a_source_without_the_semi_sync_plugin_is_still_replicated(world: World, installation: Installation) -> None:
    """It does not know the variable; the receiver says so once, and takes a plain stream. When the plugin is installed,
    commits do not wait for an operator.
    """
    source = world.server(installation, "source", server_id=1)
    workload.make_tables(source)
    cluster = world.cluster(count=1)
    cluster.start_receiver(source, semi_sync=True)
    workload.small_transactions(source, 20)
    cluster.wait_for_gtids(source.gtid_executed(), source)
    assert not cluster.nodes[0].receiver_status()["semi_sync_active"]
    assert "does not support semi-sync" in processes.tail(cluster.nodes[0].log, lines=200)

    if installation.version >= (8, 0, 26):
        source.execute("INSTALL PLUGIN rpl_semi_sync_source SONAME 'semisync_source.so'")
        source.execute("FLUSH BINARY LOGS")  # so that the relay asks at once
        new_names().switch_on(source)
        with workload.BurstWriter(source) as writer:
            writer.wait_for_more(20)
        assert new_names().of_source(source, "no_tx") == "0"
