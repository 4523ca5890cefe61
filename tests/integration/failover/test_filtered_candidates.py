"""A replica that has read with `--tables` does not become the source until it is reseeded."""

import json
import shlex

import pymysql
import pytest

from tests.support import servers
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusCluster, run_kingbus
from tests.support.installations import MARIADB, MYSQL_9, MYSQL_57
from tests.support.lost_cluster import is_archived
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

thorough = pytest.mark.thorough
REFUSAL = "has replicated as user part, with --tables"


@pytest.mark.parametrize(
    ("name", "nodes"),
    [(MARIADB, 1), pytest.param(MYSQL_9, 3, marks=thorough), pytest.param(MYSQL_57, 1, marks=thorough)],
)
def test_a_filtered_replica_can_never_become_the_source(world: World, name: str, nodes: int) -> None:
    named = {MYSQL_9: servers.modern, MARIADB: servers.mariadb}
    installation = named[name]() if name in named else servers.release(name)
    source = world.server(installation, "source", server_id=1)
    replica = world.server(installation, "replica", server_id=2)
    first, second = (f"{each.host}:{each.port}" for each in (source, replica))
    cluster = world.cluster(count=nodes)
    cluster.start_receiver(source, flavor="mariadb" if name == MARIADB else "mysql")
    cluster.start_listeners()
    node = (cluster.followers() or cluster.nodes)[0]

    def run(command: str, *, fails: bool = False) -> str:
        environment = {"KINGBUS_ADMIN": node.admin_url, "KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD}
        done = run_kingbus(*shlex.split(command), environment=environment)
        assert done.returncode == fails, done
        return done.stderr if fails else done.stdout

    def attach(user: str, password: str) -> None:
        wait_for(lambda: node.get("/binlog/files"), what="the first file")
        replica.change_source(host="127.0.0.1", port=node.listen_port, user=user, password=password)
        replica.start_replica()
        replica.wait_for_gtids(source.gtid_executed())

    source.execute("CREATE DATABASE shop")
    attach("part", run("user create part --role replication --tables shop.* --accept-cascades").strip())
    assert second not in run("source candidates --json")
    assert REFUSAL in run(f"source failover --to {second} --as {ADMIN_USER}", fails=True)
    assert source.value("SELECT @@read_only") in {0, "OFF"}

    replica.stop_replica()
    replica.execute(f"RESET {'SLAVE' if replica.is_old else 'REPLICA'} ALL")
    run("user drop part")
    leader = cluster.leader()
    leader.stop()
    leader.start()
    cluster.leader()
    accepting = "--accept-loss --accept-unproven"
    assert REFUSAL in run(f"source failover --to {second} {accepting}", fails=True)
    run("source stop")
    run(f"source set --addr {second}")
    assert REFUSAL in run("source start", fails=True)
    run(f"source set --addr {first},{second}")
    run("source start")
    wait_for(lambda: node.receiver_status()["status"] == "running", what="the first source")
    listed = json.loads(run("source candidates --json"))[-1]
    assert (listed["mysql_addr"], listed["verdict"]) == (second, "unfit")

    source.execute("CREATE DATABASE crm")
    attach(LISTENER_USER, LISTENER_PASSWORD)
    run(listed["hint"].rpartition("kingbus ")[2])
    run(f"source failover --to {second} --as {ADMIN_USER}")


@thorough
def test_list_of_table_filtered_replicas_survives_restoring_the_cluster_from_archive(world: World) -> None:
    source = world.server(servers.modern(), "source", server_id=1)
    replica = world.server(servers.modern(), "replica", server_id=2)
    archive = world.directory / "archive"
    archive.mkdir()
    settings = {"archive": {"to": str(archive), "open-every": "1s"}}
    lost, restored = (KingbusCluster(world.directory / name, count=1, settings=settings) for name in "ab")
    world.started.extend([lost, restored])
    lost.start()
    lost.start_receiver(source)
    lost.start_listeners()
    source.execute("CREATE DATABASE shop")
    wait_for(lambda: is_archived(lost, source, source.gtid_executed()), what="the archive")
    (node,) = lost
    created = node.command("user", "create", "part", "--role=replication", "--tables=shop.*", "--accept-cascades")
    password = created.stdout.strip()
    replica.change_source(host="127.0.0.1", port=node.listen_port, user="part", password=password)
    replica.start_replica()
    replica.wait_for_gtids(source.gtid_executed())
    replica.stop_replica()
    replica.execute("RESET REPLICA ALL")
    wait_for(
        lambda: any('"part"' in each.read_text() for each in archive.glob("backups/*.json")),
        what="the record in the archive",
        tolerate=(FileNotFoundError,),
    )
    node.kill9()

    (node,) = restored
    node.write_config()
    words = "--from", str(archive), "--config", str(node.config_file)
    run_kingbus("storage", "restore", *words).check_returncode()
    restored.start()
    with pytest.raises(Exception, match=REFUSAL):
        restored.start_receiver(replica)
    restored.start_receiver(source)
    restored.start_listeners()
    source.execute("CREATE DATABASE crm")
    restored.wait_for_gtids(source.gtid_executed(), source)
    second = f"--to={replica.host}:{replica.port}"
    assert REFUSAL in node.command("source", "failover", second, "--accept-loss").stderr
    with pytest.raises(pymysql.OperationalError, match="Access denied"):
        pymysql.connect(host="127.0.0.1", port=node.listen_port, user="part", password=password)
