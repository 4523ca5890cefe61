"""A switchover refuses other columns. Where no comparison could see them, readers stop at the first such row."""

import re

import pytest

from tests.support.cluster import run_kingbus
from tests.support.scenes.failover import address, assert_equal, attach
from tests.support.scenes.semi_sync import new_names, old_names, wait_acknowledging
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER
from tests.support.source.position_scene import Scene
from tests.support.versions import nightly
from tests.support.waiting import wait_for

pytestmark = pytest.mark.mysql

NAMED = "other columns in shop.narrow ("
WIDEN = "ALTER TABLE shop.narrow MODIFY id BIGINT"


def unlogged(server, statement):
    for each in ("SET sql_log_bin = 0", statement, "SET sql_log_bin = 1"):
        server.execute(each)


def promote_with_login(node, server, *more):
    environment = {"KINGBUS_ADMIN": node.admin_url, "KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD}
    words = "source", "failover", "--to", address(server), "--as", ADMIN_USER, *more
    return run_kingbus(*words, environment=environment, seconds=150)


def wait_for_stop(replica, text):
    wait_for(lambda: text in "".join(replica.replica_errors()), what="the stop", explain=replica.replica_errors)


def let_readers_go_on(node):
    said = " ".join(node.command("status").stdout.split())
    advised = re.search(r"kingbus (source failover --to \S+ --accept-unproven)", said)
    assert advised, said
    node.command(*advised[1].split()).check_returncode()
    assert "--accept-unproven" not in node.command("status").stdout


def start_replicas(world, spelling, *extra):
    old = world.server(spelling.installation, "old", server_id=1, extra=spelling.source_settings)
    old.execute("CREATE DATABASE shop")
    spelling.switch_on(old)
    cluster = world.cluster(count=1)
    cluster.start_receiver(old, semi_sync=True, flavor=spelling.flavor)
    cluster.start_listeners()
    (node,) = cluster.nodes
    wait_acknowledging(cluster, spelling, old)
    settings = (*spelling.source_settings, "read_only=ON", "loose_slave_type_conversions=ALL_NON_LOSSY")
    settings += ("loose_replica_type_conversions=ALL_NON_LOSSY", *extra)
    new = world.server(spelling.installation, "new", server_id=2, extra=settings)
    reader = world.server(spelling.installation, "reader", server_id=3)
    for table in ("narrow", "altered", "same"):
        old.execute(f"CREATE TABLE shop.{table} (id INT PRIMARY KEY, data LONGBLOB)")
        old.execute(f"INSERT INTO shop.{table} (id) VALUES (1)")
    for replica in (new, reader):
        attach(replica, node)
    assert_equal([new, reader], old)
    return old, new, reader, node


@pytest.mark.parametrize(
    ("names", "extra"),
    [
        (new_names, "binlog_row_metadata=FULL"),
        nightly(new_names, "binlog_transaction_compression=ON"),
        nightly(old_names, "log_bin_compress=ON"),
    ],
)
def test_in_an_outage_commits_flow_and_readers_stop_at_the_first_row_with_other_columns(world, names, extra):
    old, new, reader, node = start_replicas(world, names(), extra)
    old.execute("ALTER TABLE shop.altered MODIFY id BIGINT")
    assert_equal([new, reader], old)
    unlogged(new, WIDEN)
    wait_for(lambda: node.receiver_status()["safety_is_stored"], what="safe commits")
    old.kill9()
    done = promote_with_login(node, new)
    assert done.returncode == 0, done.stderr

    new.execute("INSERT INTO shop.altered (id) VALUES (3000000000)")
    new.execute("ALTER TABLE shop.same ADD note INT FIRST")
    new.execute("INSERT INTO shop.same (id) VALUES (2)")
    before = new.gtid_executed()
    # The table's map is in a later batch than the beginning of its transaction.
    large = [f"INSERT INTO shop.same (id, data) VALUES ({number}, REPEAT('x', 900000))" for number in (3, 4, 5)]
    large = [] if "compression" in extra else large
    for statement in ("BEGIN", *large, "INSERT INTO shop.narrow (id) VALUES (3000000000)", "COMMIT"):
        new.execute(statement)
    new.execute("INSERT INTO shop.same (id) VALUES (6)")
    wait_for_stop(reader, NAMED)
    wait_for(lambda: reader.gtid_executed() == before, what="all earlier transactions", explain=reader.gtid_executed)

    node.stop()
    node.start()
    reader.stop_replica()
    reader.start_replica()
    wait_for_stop(reader, NAMED)
    unlogged(reader, WIDEN)
    wait_for(lambda: node.receiver_status()["status"] == "running", what="the receiver")
    let_readers_go_on(node)
    reader.stop_replica()
    reader.start_replica()
    assert_equal([reader], new)


@pytest.mark.parametrize("names", [new_names, nightly(old_names)])
def test_a_switchover_is_refused_before_it_stops_writes_and_accepts_only_tables_that_the_logs_show(world, names):
    old, new, reader, node = start_replicas(world, names())
    unlogged(new, WIDEN)
    unlogged(new, "ALTER TABLE shop.altered MODIFY id BIGINT")
    old.execute("INSERT INTO shop.narrow (id) VALUES (2)")
    old.execute("INSERT INTO shop.same (id) VALUES (2)")
    reader.wait_for_gtids(old.gtid_executed())
    refused = promote_with_login(node, new)
    said = " ".join((refused.stdout + refused.stderr).split())
    assert refused.returncode == 1 and "read-only" not in said
    assert "other columns in shop.altered (" in said and ", shop.narrow (" in said
    assert f"--as {ADMIN_USER} --accept-unproven" in said

    unlogged(reader, WIDEN)
    done = promote_with_login(node, new, "--accept-unproven")
    assert done.returncode == 0, done.stderr
    new.execute("INSERT INTO shop.narrow (id) VALUES (3000000000)")
    reader.wait_for_gtids(new.gtid_executed())
    assert reader.value("SELECT MAX(id) FROM shop.narrow") == 3000000000
    new.execute("INSERT INTO shop.altered (id) VALUES (3000000000)")
    wait_for_stop(reader, "other columns in shop.altered")


@pytest.mark.parametrize("names", [old_names, nightly(new_names)])
def test_a_switchover_refuses_an_unlogged_sign_but_neither_a_pending_nor_a_relayed_change(world, names):
    spelling = names()
    old, new, reader, node = start_replicas(world, spelling)
    unlogged(new, "ALTER TABLE shop.narrow MODIFY id INT UNSIGNED")
    new.stop_replica()
    old.execute("ALTER TABLE shop.altered MODIFY id BIGINT")
    refused = promote_with_login(node, new)
    said = " ".join((refused.stdout + refused.stderr).split())
    assert refused.returncode == 1 and f"{NAMED}id int NOT NULL has become id int unsigned" in said, said
    assert f"--as {ADMIN_USER} --accept-unproven" in said and "shop.altered" not in said and "read-only" not in said

    unlogged(new, "ALTER TABLE shop.narrow MODIFY id INT")
    new.start_replica()
    is_mariadb = spelling.flavor == "mariadb"
    if is_mariadb:
        new.execute("SET GLOBAL gtid_domain_id = 7, SESSION gtid_domain_id = 7")
    new.execute("ALTER TABLE shop.same MODIFY id INT UNSIGNED")
    old.execute("INSERT INTO shop.narrow (id) VALUES (2)")
    wait_for(lambda: new.value("SELECT MAX(id) FROM shop.narrow") == 2, what="the row")
    done = promote_with_login(node, new, "--accept-errant", "7-2-1" if is_mariadb else f"{new.server_uuid()}:1")
    assert done.returncode == 0 and "columns" not in done.stderr, done.stderr
    new.execute("INSERT INTO shop.same (id) VALUES (3000000000)")
    wait_for(lambda: reader.value("SELECT MAX(id) FROM shop.same") == 3000000000, what="the unsigned key")


@pytest.mark.thorough
def test_without_gtids_readers_stop_at_a_table_that_was_changed_after_its_last_row(world):
    scene = Scene(world, "mysql-8.0")
    green = scene.start_green("mysql-8.0")
    scene.write(scene.blue)
    scene.wait_equal(green, scene.blue)
    scene.wait_equal(scene.replica, scene.blue)
    scene.switch_to(green)
    change = "ALTER TABLE store.orders MODIFY id INT UNSIGNED"
    unlogged(green, change)
    green.execute("INSERT INTO store.orders (id) VALUES (3000000000)")
    wait_for_stop(scene.replica, "store.orders (column 1 has become unsigned)")
    unlogged(scene.replica, change)
    let_readers_go_on(scene.node)
    scene.replica.start_replica()
    scene.wait_equal(scene.replica, green)
