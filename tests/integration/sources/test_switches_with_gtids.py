"""With GTIDs, a switch names what readers would get wrong, and needs no decision for the rest."""

import re

import pytest

from kingbus.mysql.binlog.gtid import GtidSet
from tests.support import installations
from tests.support.scenes.failover import address, promote
from tests.support.scenes.standbys import primary, relay, standby, wait_received
from tests.support.source.provider_sign import make_rds_setting
from tests.support.versions import nightly
from tests.support.waiting import wait_for

pytestmark = pytest.mark.mysql

NAMED = "other columns in shop.narrow (column 1 was INT and is BIGINT)"
BEAT = "UPDATE mysql.rds_heartbeat2 SET value = value + 1"


def unlogged(server, *statements):
    for statement in ("SET sql_log_bin = 0", *statements, "SET sql_log_bin = 1"):
        server.execute(statement)


def add_heartbeat_table(server):
    unlogged(
        server,
        "CREATE TABLE mysql.rds_heartbeat2 (id INT PRIMARY KEY, value BIGINT)",
        "INSERT INTO mysql.rds_heartbeat2 VALUES (1, 0)",
    )


def relay_behind_address(world, source):
    door, cluster = world.proxy(source), world.cluster(count=1)
    cluster.start_receiver(source, port=door.port)
    return door, cluster.nodes[0]


def move(door, server):
    door.aim(server.host, server.port)
    door.cut()


def wait_for_error(node, text):
    wait_for(lambda: text in (node.receiver_status()["error"] or ""), what=text, explain=node.receiver_status)
    return node.receiver_status()["error"]


def wait_for_last_row(node, server):
    last = server.gtid_executed() if "MariaDB" in server.value("SELECT @@version") else f"{server.server_uuid()}:1"
    wait_for(lambda: node.receiver_status()["current_gtid"] == last, what="the row", explain=node.receiver_status)


def follow(node, advice):
    node.command(*re.findall(r"kingbus (source failover(?: --[a-z-]+| \S*\d)+)", advice)[-1].split()).check_returncode()


def widen_at_green(world, installation, *, beats):
    """Green has widened a table without logging it. Another table and heartbeats follow that table's last row."""
    blue = primary(world, installation)
    green = standby(world, blue, 2, "slave_type_conversions=ALL_NON_LOSSY")
    door, node = relay_behind_address(world, blue)
    for table in ("narrow", "other"):
        blue.execute(f"CREATE TABLE shop.{table} (id INT PRIMARY KEY)")
    wait_for(lambda: green.gtid_executed() == blue.gtid_executed(), what="the tables")
    for server in (blue, green):
        add_heartbeat_table(server)
    unlogged(green, "ALTER TABLE shop.narrow MODIFY id BIGINT")
    for statement in ("INSERT INTO shop.narrow VALUES (1)", "INSERT INTO shop.other VALUES (1)", *[BEAT] * beats):
        blue.execute(statement)
    wait_for(lambda: green.gtid_executed() == blue.gtid_executed(), what="blue's rows")
    wait_received(node, blue)
    return blue, green, door, node


@pytest.mark.parametrize("release", ["mysql-8.0", nightly("mariadb")])
def test_an_hour_of_heartbeats_hides_no_other_columns(world, release):
    installation = installations.mariadb() if release == "mariadb" else installations.release(release)
    _, green, door, node = widen_at_green(world, installation, beats=3600)
    promote(green)
    move(door, green)
    follow(node, wait_for_error(node, NAMED))
    green.execute("INSERT INTO shop.narrow VALUES (3000000000)")
    wait_for_last_row(node, green)


@pytest.mark.parametrize("situation", ["promoted", "outage", "unpromoted"])
def test_at_another_address_only_a_planned_switch_is_refused_for_other_columns(world, modern, situation):
    blue, green, door, node = widen_at_green(world, modern, beats=1)
    blue.execute("SET GLOBAL read_only = ON")
    if situation != "unpromoted":
        promote(green)
    if situation == "outage":
        blue.kill9()
        door.cut()
    done = node.command("source", "failover", "--to", address(green))
    assert done.returncode == (situation != "outage")
    if situation == "outage":
        green.execute("INSERT INTO shop.narrow VALUES (3000000000)")
        wait_for(lambda: NAMED in node.command("status").stdout, what="the stop of the readers")
    else:
        assert NAMED in done.stderr
        node.command("source", "failover", "--to", address(green), "--accept-unproven").check_returncode()


@pytest.mark.parametrize("statement", [BEAT, "TRUNCATE TABLE shop.t"])
def test_transactions_of_a_server_in_between_are_weighed(world, modern, statement):
    blue = primary(world, modern)
    green = standby(world, blue, 2)
    third = standby(world, green, 3, make_rds_setting(world.directory, modern))
    for server in (blue, green, third):
        add_heartbeat_table(server)
    door, node = relay_behind_address(world, blue)
    blue.execute("CREATE TABLE shop.t (id INT PRIMARY KEY)")
    green.wait_for_gtids(blue.gtid_executed())
    green.execute(statement)
    blue.execute("INSERT INTO shop.t VALUES (1)")
    green.wait_for_gtids(blue.gtid_executed())
    wait_received(node, blue)
    promote(green)
    green.execute("INSERT INTO shop.t VALUES (2)")
    third.wait_for_gtids(green.gtid_executed())
    promote(third)
    move(door, third)
    third.execute("INSERT INTO shop.t VALUES (3)")
    if statement == BEAT:
        wait_for_last_row(node, third)
    else:
        wait_for_error(node, "(TRUNCATE TABLE shop.t)")


def test_a_copy_with_rows_that_the_relay_lacks_is_left_out_only_after_the_old_server_was_read(world, modern):
    old, new = primary(world, modern), world.server(modern, "new", server_id=2)
    new.execute("CREATE DATABASE shop")
    _, node = relay(world, old)
    rows = [f"INSERT INTO shop.t VALUES ({number})" for number in range(4)]
    for statement in ("CREATE TABLE shop.t (id INT PRIMARY KEY)", *rows[:2]):
        old.execute(statement)
    wait_received(node, old)
    had = old.gtid_executed()
    node.command("source", "stop").check_returncode()
    for statement in rows[2:]:
        old.execute(statement)
    for statement in ("CREATE TABLE shop.t (id INT PRIMARY KEY)", *rows):
        new.execute(statement)
    words = ["source", "failover", "--to", address(new), "--leave-out", new.gtid_executed()]
    assert "yet to receive" in node.command(*words).stderr
    assert f"give-up {had}" in node.command(*words, "--accept-loss").stderr
    node.command("source", "give-up", "--yes", had).check_returncode()
    refused = node.command(*words, "--accept-loss")
    assert refused.returncode == 1 and "more rows of shop.t" in refused.stderr

    node.command("source", "start").check_returncode()
    wait_received(node, old)
    assert "give-up" in node.command(*words).stderr
    rest = GtidSet.parse(old.gtid_executed()).subtract(GtidSet.parse(had))
    node.command("source", "give-up", "--yes", str(rest)).check_returncode()
    node.command(*words).check_returncode()


def test_give_up_names_the_end_of_an_xa_transaction(world, modern):
    source = primary(world, modern)
    _, node = relay(world, source)
    source.execute("CREATE TABLE shop.t (id INT PRIMARY KEY)")
    for statement in (
        "XA START 'a'",
        "INSERT INTO shop.t VALUES (1)",
        "XA END 'a'",
        "XA PREPARE 'a'",
        "XA ROLLBACK 'a'",
    ):
        source.execute(statement)
    wait_received(node, source)
    assert "XA ROLLBACK" in node.command("source", "give-up", source.gtid_executed(), "--dry-run").stdout


def test_errant_transactions_do_not_excuse_other_rows_under_one_of_the_relays_gtids(world):
    blue = primary(world, installations.mariadb())
    green = standby(world, blue, 2, "gtid_strict_mode=OFF")
    _, node = relay(world, blue)
    blue.execute("CREATE TABLE shop.t (id INT PRIMARY KEY)")
    blue.execute("INSERT INTO shop.t VALUES (1), (2)")
    green.wait_for_gtids(blue.gtid_executed())
    promote(green)
    green.execute("SET gtid_domain_id = 7")
    green.execute("CREATE INDEX again ON shop.t (id)")
    errant = green.value("SELECT @@last_gtid")
    green.execute("SET gtid_domain_id = 0, server_id = 1")
    for number, server in enumerate((blue, green), 1):
        server.execute("SET timestamp = 1800000000")
        server.execute(f"DELETE FROM shop.t WHERE id = {number}")
    wait_received(node, blue)
    blue.kill9()
    refused = node.command("source", "failover", "--to", address(green), "--accept-errant", errant)
    assert refused.returncode == 1 and "changes other rows there" in " ".join(refused.stderr.split())
