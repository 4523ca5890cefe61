"""A real replica whose `--tables` has wildcards and exclusions."""

import pytest

from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.recover.plan.roll_forward import find_missing_gtids
from tests.support import servers
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

PASSWORD = "only-the-orders-1"
TABLES = "shop.order_*,!shop.order_drafts,tenant_*.orders,!tenant_test.*"
LISTED = ("shop.order_1", "shop.order_2", "tenant_1.orders")
OTHERS = ("shop.order_drafts", "shop.orders", "tenant_1.users", "tenant_test.orders")


@pytest.mark.parametrize("flavor", ["modern", pytest.param("mariadb", marks=pytest.mark.thorough)])
def test_replica_with_wildcard_table_filter_gets_only_matching_non_excluded_tables(world: World, flavor: str) -> None:
    installation = getattr(servers, flavor)()
    source, replica = (
        world.server(
            installation, name, server_id=number, extra=("binlog_format=ROW", "loose-innodb_native_foreign_keys=ON")
        )
        for number, name in enumerate(("source", "replica"), 1)
    )
    cluster = world.cluster(count=1)
    cluster.start_receiver(source, flavor="mariadb" if flavor == "mariadb" else "mysql")
    cluster.start_listeners()
    node, secret = cluster.nodes[0], world.directory / "password"
    secret.write_text(PASSWORD)
    for database in ("shop", "tenant_1", "tenant_test"):
        source.execute(f"CREATE DATABASE {database}")
    for table in (*LISTED, *OTHERS):
        source.execute(f"CREATE TABLE {table} (id INT PRIMARY KEY)")
        source.execute(f"INSERT INTO {table} VALUES (1), (2)")
    for name in ("order_1", "order_drafts"):  # as gh-ost alters a table
        table, copy, old = f"shop.{name}", f"shop._{name}_gho", f"shop._{name}_del"
        source.execute(f"CREATE TABLE {copy} LIKE {table}")
        source.execute(f"INSERT INTO {copy} SELECT id + 10 FROM {table}")
        source.execute(f"RENAME TABLE {table} TO {old}, {copy} TO {table}")
        source.execute(f"DROP TABLE {old}")
    source.execute("SET sql_log_bin = 0")
    source.execute("CREATE DATABASE tenant_unseeded")
    source.execute(f"CREATE USER reader IDENTIFIED BY '{PASSWORD}'")
    source.execute("GRANT ALL ON *.* TO reader")
    source.execute("SET sql_log_bin = 1")
    source.execute("DROP DATABASE tenant_unseeded")
    source.execute("INSERT INTO shop.order_2 VALUES (3)")
    written = GtidSet.parse(source.gtid_executed())
    wait_for(
        lambda: not find_missing_gtids(GtidSet.parse(node.status()["executed_gtid_set"]), written),
        what="the relay to have everything",
    )

    def run(verb: str, *options: str, status: int = 0) -> str:
        done = node.command("user", verb, "orders", *options)
        assert done.returncode == status, done.stderr
        return done.stderr

    options = "--role=replication", f"--password-file={secret}", f"--tables={TABLES}"
    assert "--tables !shop.typo* matches no table" in run("create", *options, "--tables=!shop.typo*", status=1)
    assert "cascade" not in run("create", *options, "--queries-as=reader", f"--queries-password-file={secret}")
    replica.change_source(host="127.0.0.1", port=node.listen_port, user="orders", password=PASSWORD, auto_position=True)
    replica.start_replica()
    expected = {name: sums for name, sums in source.checksums().items() if name in LISTED}
    assert len(expected) == len(LISTED)
    wait_for(
        lambda: (
            replica.execute("SHOW DATABASES LIKE 'shop'")
            and replica.execute("SHOW TABLES FROM shop LIKE 'order_2'")
            and replica.execute("SELECT 1 FROM shop.order_2 WHERE id = 3")
        ),
        what="the last transaction",
        explain=replica.replica_status,
    )
    assert replica.checksums() == expected
    assert not replica.execute("SHOW DATABASES LIKE 'tenant_test'")

    for child, parent in (
        ("shop.order_1", "shop.order_drafts"),
        ("tenant_1.orders", "shop.orders"),
        ("shop.order_2", "shop.order_1"),
        ("tenant_test.orders", "tenant_1.users"),
    ):
        source.execute(f"DELETE FROM {child}")
        key = f"FOREIGN KEY (id) REFERENCES {parent} (id) ON DELETE CASCADE"
        source.execute(f"ALTER TABLE {child} ADD {key}")
    said = run("set", f"--tables={TABLES},!shop.order_2", status=1)
    assert "add shop.order_drafts,shop.orders to --tables, and remove any exclusion" in said
