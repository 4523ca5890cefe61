"""`--tables` and `--queries-as` while they, the user and the cluster key change."""

import shlex

import pymysql
import pytest

from tests.support.cluster import run_kingbus
from tests.support.installations import Installation
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = [pytest.mark.mysql, pytest.mark.thorough]

SECRET = "only-for-the-source"


def test_user_table_filter_and_query_account_persist_until_changed(world: World, modern: Installation) -> None:
    source, cluster = world.relayed(modern, count=1)
    replica, node = world.server(modern, "replica", server_id=2), cluster.leader()
    source.execute("CREATE USER reader IDENTIFIED BY %s", SECRET)
    source.execute("GRANT SELECT ON shop.* TO reader")

    def run(command: str) -> str:
        environment = {"KINGBUS_ADMIN": node.admin_url, "KINGBUS_QUERIES_PASSWORD": SECRET}
        done = run_kingbus(*shlex.split(command), environment=environment)
        assert done.returncode == 0, done
        return done.stdout.strip()

    password = run("user create cdc --role replication --tables shop.* --queries-as reader")
    login = {"host": "127.0.0.1", "port": node.listen_port, "user": "cdc", "password": password}
    admin = login | {"user": "ana", "password": run("user create ana --role admin")}
    with pymysql.connect(**admin) as prompt:
        prompt.cursor().execute("ALTER USER cdc IDENTIFIED BY %s", (password,))
        prompt.cursor().execute("GRANT SELECT, RELOAD, REPLICATION CLIENT ON *.* TO cdc")
        for slip in (
            "CREATE USER %s IDENTIFIED BY '" + SECRET + "'",
            "CHANGE REPLICATION SOURCE TO SOURCE_USER = %s",
            "DROP USER %s",
            "REVOKE RELOAD ON *.* FROM %s",
        ):
            with pytest.raises(pymysql.Error, match=r"NAME:PASSWORD|reader:"):
                prompt.cursor().execute(slip, (f"reader:{SECRET}",))
        with pytest.raises(pymysql.Error, match="both --tables"):
            prompt.cursor().execute("GRANT ALL ON *.* TO cdc")
    with pymysql.connect(**login) as session:
        run("key rotate")
        wait_for(lambda: "has the new cluster key" in node.output(), what="the new key")
        session.cursor().execute("SELECT * FROM shop.orders")
    node.stop()
    node.start()
    wait_for(lambda: node.receiver_status()["status"] == "running", what="the receiver")
    assert ["reader", "shop.*"] in [line.split()[-2:] for line in run("user list").splitlines()]
    with pymysql.connect(**login) as session:
        session.cursor().execute("SELECT * FROM shop.orders")
        run("user set cdc --queries-as reader")
        with pytest.raises(pymysql.Error):
            session.cursor().execute("SELECT * FROM shop.orders")

    run("user set cdc --no-queries --accept-cascades")
    replica.change_source(**login)
    replica.start_replica()
    source.execute("CREATE DATABASE early")
    replica.wait_for_gtids(source.gtid_executed())
    run("user set cdc --tables shop.*,late.* --accept-cascades")
    source.execute("CREATE DATABASE late")
    wait_for(lambda: replica.has_executed(source.gtid_executed()), what="a new dump")
    assert {("early",), ("late",)} & set(replica.execute("SHOW DATABASES")) == {("late",)}
    assert SECRET not in node.log.read_text() + run("audit --json")
