"""A filtered replica follows online schema changes on both sides of a foreign key that it lacks."""

import re

import pytest

from tests.support import servers
from tests.support.installations import MARIADB
from tests.support.scenes.pass_through import make_scene
from tests.support.servers import MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = [pytest.mark.mysql, pytest.mark.thorough]

OWN_KEY = "FOREIGN KEY (item) REFERENCES t (id) ON DELETE CASCADE"
TABLE = "shop.orders (id INT PRIMARY KEY, customer INT, item INT, KEY (customer), KEY (item))"


def definition(server: MySQLServer, table: str) -> str:
    return server.execute(f"SHOW CREATE TABLE {table}")[0][1]


def next_name(name: str) -> str:
    """As pt-online-schema-change names a key, which cannot keep its name."""
    return name[2:] if name.startswith("__") else f"_{name}"


def alter(source: MySQLServer, db: str, table: str, change: str, *, like: bool = False) -> None:
    """The statements of pt-online-schema-change, with `like` those of gh-ost."""
    own, new, old = f"{db}.{table}", f"{db}._{table}_new", f"{db}._{table}_old"
    if like:
        new, old = f"{db}._{table}_gho", f"{db}._{table}_del"
        source.execute(f"CREATE TABLE {new} LIKE {own}")
    else:
        text = definition(source, own).replace(f"`{table}`", new, 1)
        source.execute(re.sub(r"(?<=CONSTRAINT `)\w+", lambda name: next_name(name[0]), text))
    source.execute(f"INSERT INTO {new} SELECT * FROM {own}")
    source.execute(f"ALTER TABLE {new} {change}")
    source.execute(f"RENAME TABLE {own} TO {old}, {new} TO {own}")
    child = definition(source, "shop.orders")
    for name, key in re.findall(rf"CONSTRAINT `(\w+)` (.*?) REFERENCES \S*_{table}_old", child):
        source.execute(
            f"ALTER TABLE `shop`.`orders` DROP FOREIGN KEY `{name}`,"
            f" ADD CONSTRAINT `{next_name(name)}` {key} REFERENCES {own} (`id`)"
        )
    source.execute(f"DROP TABLE IF EXISTS {old}")


@pytest.mark.parametrize("kind", ["modern", MARIADB])
def test_a_filtered_replica_follows_every_online_schema_change(world: World, kind: str) -> None:
    installation = getattr(servers, kind)()
    scene = make_scene(world, installation)
    source, replica = scene.source, world.server(installation, "replica", server_id=2)
    scene.create_user("shop", "--tables=shop.orders,shop.t", "--accept-missing-tables")
    # The key is older than the seed, and the replica has dropped it.
    for statement in (
        f"CREATE TABLE {TABLE}",
        "CREATE DATABASE crm",
        "CREATE TABLE crm.customers (id INT PRIMARY KEY)",
        "INSERT INTO crm.customers VALUES (7)",
        "SET sql_log_bin = 0",
        "ALTER TABLE shop.orders ADD FOREIGN KEY (customer) REFERENCES crm.customers (id)",
        "SET sql_log_bin = 1",
        f"ALTER TABLE shop.orders ADD CONSTRAINT own {OWN_KEY}",
    ):
        source.execute(statement)
    replica.change_source(**scene.login("shop"))
    replica.start_replica()

    def assert_follows() -> None:
        replica.wait_for_gtids(source.gtid_executed())
        query = "SELECT * FROM shop.orders ORDER BY id"
        assert replica.execute(query) == source.execute(query)

    # After three runs a key has its first name again.
    for run, table in enumerate(["shop.orders"] * 3 + ["crm.customers"] * 3 + ["shop.orders"]):
        alter(source, *table.split("."), f"ADD c{run} INT DEFAULT {run}")
        source.execute(f"INSERT INTO shop.orders (id, customer, item) VALUES ({run}, 7, {run % 2 + 1})")
    source.execute("DELETE FROM shop.t WHERE id = 1")
    assert_follows()

    # The replica cannot drop what it lacks. It says so, and is helped as the manual says.
    source.execute("ALTER TABLE shop.orders DROP FOREIGN KEY _orders_ibfk_1")
    wait_for(lambda: "SQL: 1091" in str(replica.replica_errors()), what="the replica's error")
    executed = source.gtid_executed()
    replica.stop_replica()
    if kind == MARIADB:
        replica.execute("SET GLOBAL gtid_slave_pos = %s", executed)
    else:
        replica.execute("SET gtid_next = %s", re.sub(r":1-", ":", executed))
        for statement in ("BEGIN", "COMMIT", "SET gtid_next = AUTOMATIC"):
            replica.execute(statement)
    replica.start_replica()
    assert "`_own`" in definition(replica, "shop.orders")
    alter(source, "shop", "orders", "ADD last INT DEFAULT 9", like=True)
    assert_follows()
