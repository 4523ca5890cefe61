"""At a change of primary, other columns need a decision, and another version's spelling of the same ones does not."""

import re

import pytest

from kingbus.relay.source.choice.columns import LoggedTable, compare_columns
from tests.support import installations
from tests.support.scenes.columns import COLUMNS, OF_MYSQL, WITH_MEMBERS
from tests.support.source.position_scene import Scene
from tests.support.source.provider_sign import make_rds_setting
from tests.support.versions import nightly
from tests.support.waiting import wait_for

pytestmark = pytest.mark.mysql

TYPES = [
    *(each[0] for each in (*COLUMNS, *WITH_MEMBERS, *OF_MYSQL)),
    *("SMALLINT", "DOUBLE UNSIGNED", "BOOL", "TINYTEXT", "MEDIUMBLOB", "LONGTEXT", "VARBINARY(300)", "GEOMETRY"),
    *("POINT", "VARCHAR(10) CHARACTER SET utf8", "VARCHAR(10) CHARACTER SET utf8mb4", "VARCHAR(10)", "CHAR(0)"),
    *("INT AS (id + 1) VIRTUAL", "INT AS (id + 2) STORED", "INT UNSIGNED NOT NULL DEFAULT 1"),
]
DIFFERENCES = [
    ("a INT", "a BIGINT", "a was INT and is BIGINT"),
    ("a INT", "a INT UNSIGNED", "a has become unsigned"),
    ("a INT", "b INT", "a has given its place to b"),
    ("a INT, b INT", "b INT, a INT", "a has given its place to b, b has given its place to a"),
    ("a INT", "a INT, b INT", "2 columns instead of 1: b"),
    ("a INT", "a INT UNSIGNED, b INT", "2 columns instead of 1: b; a has become unsigned"),
    ("a INT NOT NULL DEFAULT 0", "a INT", "a may now be NULL"),
    ("a DECIMAL(9,2)", "a DECIMAL(9,4)", "a was DECIMAL with scale 2 and is DECIMAL with scale 4"),
    ("a DATETIME", "a DATETIME(6)", "a was DATETIME(0) and is DATETIME(6)"),
    ("a BIT", "a BIT(9)", "a was BIT(1) and is BIT(9)"),
    ("a BINARY(4)", "a BINARY(8)", "a was BINARY(4) and is BINARY(8)"),
    ("a TEXT CHARSET latin1", "a TEXT CHARSET utf8mb4", "a was encoded as latin1 and is utf-8"),
    ("a TEXT", "a BLOB", "a was encoded as utf-8 and is binary"),
    ("a ENUM('x','y')", "a ENUM('y','x')", "a has other values"),
    ("a SET('x')", "a SET('x','y')", "a has other values"),
    ("a ENUM('ä') CHARSET latin1", "a ENUM('ä') CHARSET utf8mb4", ""),
    ("a VARCHAR(20)", "A VARCHAR(80)", ""),
    ("a VARCHAR(20) CHARSET utf8mb3", "a VARCHAR(20) COLLATE utf8mb4_bin", ""),
    ("a TEXT, b DECIMAL(9,2)", "a LONGTEXT, b DECIMAL(12,2)", ""),
    ("a INT, b INT", "a INT NOT NULL DEFAULT 0, b INT INVISIBLE", ""),
]


def log_table(server, columns, metadata="FULL"):
    """Return the map with which the server logs a row of such a table."""
    server.execute(f"SET GLOBAL binlog_row_metadata = {metadata}")
    server.execute("DROP TABLE IF EXISTS store.t")
    server.execute(f"CREATE TABLE store.t ({columns})")
    server.execute("INSERT INTO store.t () VALUES ()")
    file = server.binlog_position()[0]
    _, start, _, _, end, _ = [
        row for row in server.execute(f"SHOW BINLOG EVENTS IN '{file}'") if row[2] == "Table_map"
    ][-1]
    return LoggedTable((server.binlog_dir / file).read_bytes()[start : end - 4], "8.0")


def test_only_what_a_connector_decodes_differently_is_a_difference(world):
    server = world.server(installations.release("mysql-8.0"), "server", server_id=1)
    server.execute("CREATE DATABASE store CHARSET utf8mb4")
    for old, new, expected in DIFFERENCES:
        difference = compare_columns(log_table(server, old), log_table(server, new))
        assert (difference.text if difference else "") == expected
        assert not compare_columns(log_table(server, old, "MINIMAL"), log_table(server, old))


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("mysql-5.7", "mysql-8.0"),
        nightly("mysql-8.0", "mysql-8.4"),
        nightly("mysql-8.4", installations.MYSQL_9),
    ],
)
def test_an_upgrade_with_unchanged_tables_needs_no_decision_about_columns(world, old, new):
    scene = Scene(world, old, replica_release=new)
    green = scene.start_green(new, ["binlog_row_metadata=FULL"])
    columns = ", ".join(f"c{number} {each}" for number, each in enumerate(TYPES))
    scene.blue.execute(f"CREATE TABLE store.kinds (id INT PRIMARY KEY, {columns}) CHARSET latin1")
    scene.blue.execute("INSERT INTO store.kinds (id) VALUES (1)")
    scene.write(scene.blue)
    count = "SELECT COUNT(*) FROM store.orders"
    wait_for(lambda: scene.replica.execute(count) == green.execute(count) == scene.blue.execute(count), what="rows")
    place = scene.switch_to(green)
    if old == "mysql-5.7":
        scene.wait_stopped("no commit times")
        scene.run("failover", "--to", scene.address, "--at", place)
    scene.write(green)
    scene.wait_equal(scene.replica, green)


@pytest.mark.parametrize(("old", "new"), [("mysql-5.7", "mysql-8.0"), nightly("mariadb", "mariadb")])
def test_without_commit_times_an_unlogged_conversion_to_utf8_is_named(world, old, new):
    scene = Scene(world, old, replica_release=new)
    conversions = "slave_type_conversions=ALL_NON_LOSSY"
    green = scene.start_green(new, [conversions])
    with green.connect() as connection:
        connection.query("SET sql_log_bin = 0")
        connection.query("ALTER TABLE store.orders CONVERT TO CHARSET utf8mb4")
    scene.write(scene.blue)
    scene.wait_equal(scene.replica, scene.blue)
    place = scene.switch_to(green)
    scene.wait_stopped("no commit times")
    # The rows cannot be compared, so the place is unproven if all transactions are of one second.
    refusal = scene.run("failover", "--to", scene.address, "--at", place, "--accept-unproven", code=1)
    assert "other columns in store.orders (column 2 has 80 bytes instead of 20" in refusal
    scene.follow(refusal, "failover")


@pytest.mark.parametrize(
    "statement",
    [
        "unlogged",
        "purged",
        nightly("relayed"),
        nightly("left out"),
    ],
)
def test_with_gtids_a_widened_key_needs_one_decision(world, statement):
    release = installations.release("mysql-8.0")
    # Only names can show that the relayed statement is the cause.
    names = ["binlog_row_metadata=FULL"] if statement == "relayed" else []
    blue = world.server(release, "blue", server_id=1, extra=names)
    green = world.server(release, "green", server_id=2, extra=["replica_type_conversions=ALL_NON_LOSSY", *names])
    door, cluster = world.proxy(blue), world.cluster(count=1)
    cluster.start_receiver(blue, port=door.port)
    (node,) = cluster
    green.change_source(host=blue.host, port=blue.port)
    green.start_replica()
    blue.execute("CREATE DATABASE store")
    blue.execute("CREATE TABLE store.orders (id INT PRIMARY KEY)")
    green.wait_for_gtids(blue.gtid_executed())
    with green.connect() as connection:
        connection.query(f"SET sql_log_bin = {int(statement != 'unlogged')}")
        connection.query("ALTER TABLE store.orders MODIFY id BIGINT")
    if statement == "purged":
        green.execute("FLUSH BINARY LOGS")
        green.purge_closed_files()
        green.execute("FLUSH PRIVILEGES")
    blue.execute("INSERT INTO store.orders VALUES (1)")
    green.wait_for_gtids(blue.gtid_executed())
    cluster.wait_for_gtids(blue.gtid_executed(), blue)
    green.stop_replica()
    green.execute("RESET REPLICA ALL")
    door.aim(green.host, green.port)
    door.cut()
    green.execute("INSERT INTO store.orders VALUES (3000000000)")

    follow_advice_for_widened_key(node, offer=int(statement == "left out"), is_relayed=statement == "relayed")
    cluster.wait_for_gtids(green.gtid_executed(), green)


def follow_advice_for_widened_key(node, *, offer=0, is_relayed=False):
    """The first message names the column. Unless readers get the DDL, its command needs `--accept-unproven`."""
    named = f"store.orders ({'id' if is_relayed else 'column 1'} was INT and is BIGINT)"
    wait_for(
        lambda: "--accept-" in (node.receiver_status()["error"] or ""), what="advice", explain=node.receiver_status
    )
    error = node.receiver_status()["error"]
    assert named in error
    advised = re.findall(r"kingbus (source failover(?: --[a-z-]+| \S*\d)+)", error)[offer].split()
    assert ("--accept-unproven" in advised) != is_relayed
    if not is_relayed:
        refused = node.command(*advised[:-1])
        assert refused.returncode == 1 and named in refused.stderr
    node.command(*advised).check_returncode()


def test_on_mariadb_accepted_ddl_does_not_explain_other_columns(world):
    release = installations.mariadb()
    blue = world.server(release, "blue", server_id=1)
    green = world.server(
        release, "green", server_id=2, extra=["slave_type_conversions=ALL_NON_LOSSY", "gtid_strict_mode=OFF"]
    )
    door, cluster = world.proxy(blue), world.cluster(count=1)
    cluster.start_receiver(blue, port=door.port)
    (node,) = cluster
    green.change_source(host=blue.host, port=blue.port)
    green.start_replica()
    blue.execute("CREATE DATABASE store")
    blue.execute("CREATE TABLE store.orders (id INT PRIMARY KEY)")
    green.wait_for_gtids(blue.gtid_executed())
    green.execute("ALTER TABLE store.orders MODIFY id BIGINT")
    for number in (1, 2):
        blue.execute(f"INSERT INTO store.orders VALUES ({number})")
    green.wait_for_gtids(blue.gtid_executed())
    wait_for(lambda: node.receiver_status()["current_gtid"] == blue.gtid_executed(), what="blue's rows")
    green.stop_replica()
    green.execute("RESET SLAVE ALL")
    door.aim(green.host, green.port)
    door.cut()

    follow_advice_for_widened_key(node)
    green.execute("INSERT INTO store.orders VALUES (3000000000)")
    wait_for(lambda: node.receiver_status()["current_gtid"] == green.gtid_executed(), what="green's rows")


def test_without_gtids_a_replica_gets_a_table_that_the_provider_has_made_at_green(world):
    scene = Scene(world, "mysql-8.0", replica_release="mysql-8.0")
    green = scene.start_green("mysql-8.0", [make_rds_setting(world.directory, installations.release("mysql-8.0"))])
    count = "SELECT COUNT(*) FROM store.orders"
    for statement in (
        "DO 0",
        "CREATE TABLE mysql.rds_new (id INT PRIMARY KEY)",
        "INSERT INTO mysql.rds_new VALUES (1)",
    ):
        green.execute(statement)
        scene.write(scene.blue)
        wait_for(lambda: scene.replica.execute(count) == green.execute(count) == scene.blue.execute(count), what="rows")
    scene.switch_to(green)
    green.execute("UPDATE mysql.rds_new SET id = 2")
    scene.write(green)
    scene.wait_equal(scene.replica, green)
    assert scene.replica.value("SELECT id FROM mysql.rds_new") == 2
