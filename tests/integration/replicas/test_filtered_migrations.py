"""Migrations that tie a listed table to a hidden one, as a connector and a replica with `--tables` see them."""

from contextlib import closing

import pytest
from pymysqlreplication import BinLogStreamReader
from pymysqlreplication.row_event import WriteRowsEvent

from tests.support import servers
from tests.support.scenes.pass_through import make_scene, rows
from tests.support.world import World

pytestmark = pytest.mark.mysql


@pytest.mark.filterwarnings("ignore:'db' is deprecated")
def test_a_connector_gets_every_row_through_migrations_that_stop_a_replica(world: World) -> None:
    scene = make_scene(world, servers.mariadb(), extra=("binlog_format=ROW", "binlog_row_metadata=FULL"))
    source = scene.source
    scene.create_user("orders", "--tables=shop.orders,shop.next", "--accept-missing-tables")
    file, position = source.binlog_position()
    migrations = (
        "CREATE TABLE shop.orders (id INT PRIMARY KEY, a INT, FOREIGN KEY (a) REFERENCES shop.t (id))",
        "ALTER TABLE shop.orders ADD b INT, ADD FOREIGN KEY (b) REFERENCES shop.t (id) ON DELETE CASCADE",
        "CREATE SEQUENCE shop.numbers",
        "CREATE TABLE shop.next (id INT PRIMARY KEY, n INT DEFAULT NEXT VALUE FOR shop.numbers)",
        "RENAME TABLE shop.orders TO shop.former, shop.next TO shop.orders",
    )
    for number, migration in enumerate(migrations):
        source.execute(migration)
        source.execute("INSERT INTO shop.orders (id) VALUES (%s)", number)
    scene.wait_relayed()

    start = {"resume_stream": True, "log_file": file, "log_pos": position}
    with closing(BinLogStreamReader(scene.login("orders"), 77, only_events=[WriteRowsEvent], **start)) as stream:
        assert [row["values"]["id"] for event in stream for row in event.rows] == list(range(len(migrations)))


def test_a_replica_drops_a_cascading_key_that_gets_a_hidden_parent(world: World) -> None:
    """The statement has the form in which pt-online-schema-change rebuilds a key."""
    scene = make_scene(world, servers.mariadb(), extra=("binlog_format=ROW",))
    source, replica = scene.source, world.server(servers.mariadb(), "replica", server_id=2)
    scene.create_user("shop", "--tables=shop.*")
    for statement in (
        "CREATE DATABASE crm",
        "CREATE TABLE crm.t (id INT PRIMARY KEY) SELECT 1 AS id",
        "CREATE TABLE shop.orders (t INT, CONSTRAINT k FOREIGN KEY (t) REFERENCES shop.t (id) ON DELETE CASCADE)",
        "INSERT INTO shop.orders VALUES (1)",
        "ALTER TABLE shop.orders DROP FOREIGN KEY k, ADD CONSTRAINT _k FOREIGN KEY (t) REFERENCES crm.t (id)",
        "DELETE FROM shop.t",
    ):
        source.execute(statement)
    replica.change_source(**scene.login("shop"))
    replica.start_replica()
    replica.wait_for_gtids(source.gtid_executed())
    with replica.connect() as client:
        assert rows(client, "SELECT t FROM shop.orders") == [(1,)]
