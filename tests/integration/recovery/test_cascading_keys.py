"""kingbus and the manual's query find the cascading keys, on every kind of server."""

import re

import pytest

from tests.support import servers
from tests.support.installations import MARIADB, MYSQL_57, MYSQL_84, REPOSITORY
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = [pytest.mark.mysql, pytest.mark.thorough]

KEYS = {
    "shop.own": "ON DELETE CASCADE",
    "crm.`it's é`": "ON DELETE CASCADE",
    "crm.people": "ON UPDATE SET NULL",
    "Shop.own": "ON DELETE CASCADE",
    "crm.plain": "",
}


@pytest.mark.parametrize("name", ["old", MYSQL_57, MYSQL_84, "modern", MARIADB])
def test_table_filter_warns_about_every_cascading_foreign_key_from_excluded_tables(world: World, name: str) -> None:
    installation = servers.release(name) if "-" in name else getattr(servers, name)()
    source = world.server(installation, "source", server_id=1, extra=["loose-innodb_native_foreign_keys=ON"])
    for database in ("shop", "Shop", "crm"):
        source.execute(f"CREATE DATABASE {database}")
    for number, (parent, rule) in enumerate(KEYS.items()):
        source.execute(f"CREATE TABLE {parent} (id INT PRIMARY KEY)")
        key = f"FOREIGN KEY (id) REFERENCES {parent} (id) {rule}"
        source.execute(f"CREATE TABLE shop.c{number} (id INT, {key})")
    cluster = world.cluster(count=1)

    def warnings(verb: str, *options: str) -> str:
        done = cluster.leader().command("user", verb, "cdc", *options)
        assert done.returncode == 0, done.stderr
        return done.stderr

    cluster.start_receiver(source, flavor="mariadb" if name == MARIADB else "mysql")
    source.execute("CREATE USER reader IDENTIFIED BY 'right'")
    source.execute("GRANT SELECT ON shop.own TO reader")
    wait_for(lambda: cluster.leader().get("/binlog/files"), what="the first file")
    file = world.directory / "password"
    file.write_text("right")
    options = "--tables=shop.*", "--queries-as=reader", f"--queries-password-file={file}"
    assert "the keys are unknown" in warnings("create", "--role=replication", *options)
    source.execute("GRANT SELECT ON shop.* TO reader")
    (parents,) = re.findall("add (.*) to --tables", warnings("set", *options))
    assert set(parents.split(",")) == {"crm.`it's é`", "crm.people", "Shop.own"}
    assert "cascade" not in warnings("set", "--tables=shop.c4")

    # From here on it is like a replica that was seeded with one database.
    for statement in ("SET foreign_key_checks = 0", "DROP DATABASE crm", "DROP DATABASE Shop"):
        source.execute(statement)
    source.execute("SET foreign_key_checks = 1")
    manual = (REPOSITORY / "docs/operating/table-filters.md").read_text()
    (query,) = re.findall(r"(?s)```sql\n(SELECT IF.*?)\n```", manual)
    *stops, (drop,) = source.execute(query)
    assert [line[:4] for (line,) in stops] == ["STOP"] * 3
    source.execute(drop)
    source.execute("INSERT INTO shop.c4 VALUES (1)")
