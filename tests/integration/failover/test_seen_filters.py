"""A filter that only the operator's login can see is remembered after the filter is gone."""

import json

import pytest

from tests.support import servers
from tests.support.cluster import run_kingbus
from tests.support.rejoins import address
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql


def test_every_command_that_sees_a_filter_marks_the_replica_as_suspect(world: World) -> None:
    source = world.server(servers.modern(), "db1", server_id=1)
    replica = world.server(servers.modern(), "db2", server_id=2)
    source.execute("CREATE DATABASE shop")
    source.execute("CREATE TABLE shop.orders (id INT PRIMARY KEY)")
    cluster = world.cluster(count=1)
    cluster.start_receiver(source)
    cluster.start_listeners()
    node = cluster.leader()
    replica.change_source(host=source.host, port=source.port)
    replica.start_replica()
    replica.wait_for_gtids(source.gtid_executed())

    def run(*words: str):
        environment = {"KINGBUS_ADMIN": node.admin_url, "KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD}
        return run_kingbus(*words, environment=environment, seconds=120)

    def ignore(tables: str) -> None:
        replica.execute("STOP REPLICA SQL_THREAD")
        replica.execute(f"CHANGE REPLICATION FILTER replicate_ignore_table = ({tables})")
        replica.execute("START REPLICA SQL_THREAD")

    def suspect() -> str | None:
        rows = json.loads(run("instance", "list", "--json").stdout)
        return next(row["suspect"] for row in rows if row["address"] == address(replica))

    login = ("--as", ADMIN_USER)
    listener = f"127.0.0.1:{node.listen_port}"
    add = ("instance", "add", address(replica), *login, "--listener", listener)
    assert run(*add).returncode == 0
    wait_for(
        lambda: "filters were not checked" in run("source", "candidates").stdout,
        what="the remark that the relay's account cannot see filters",
    )

    ignore("shop.orders")
    assert run(*add, "--dry-run").returncode == 0
    assert suspect() is None
    for command in (add, ("doctor", *login), ("source", "semi-sync", "on", *login)):
        ignore("shop.orders")
        done = run(*command)
        ignore("")
        assert "shop.orders" in (suspect() or ""), done
        verified = run("instance", "verify", address(replica), *login)
        assert (verified.returncode, suspect()) == (0, None), verified

    ignore("shop.orders")
    source.execute("INSERT INTO shop.orders VALUES (1)")
    replica.wait_for_gtids(source.gtid_executed())
    run("doctor", *login)
    ignore("")
    refused = run("source", "failover", "--to", address(replica), "--as", ADMIN_USER)
    assert (refused.returncode, "shop.orders" in refused.stderr) == (1, True), refused
    source.execute("INSERT INTO shop.orders VALUES (2)")
