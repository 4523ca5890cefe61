"""An offset from the relay or from one of its sources gives a real connector the rows after it, or an error."""

import re
from contextlib import closing

import pymysql
import pytest
from pymysqlreplication import BinLogStreamReader
from pymysqlreplication.row_event import WriteRowsEvent

from kingbus.mysql.binlog.gtid import GtidSet
from tests.support.installations import MARIADB, MYSQL_80, release
from tests.support.scenes.failover import address, promote
from tests.support.scenes.pass_through import SOURCE_PASSWORD, Scene, make_scene, refusal, rows
from tests.support.servers import mariadb, modern
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.mysql, pytest.mark.filterwarnings("ignore:'db' is deprecated")]


def insert(server, *ids):
    for each in ids:
        server.execute("INSERT INTO shop.t VALUES (%s, 'x')", each)


def read(scene, place=("", 4), *, server_id=77, gtids=None):
    """Return the ids that a connector gets from there, or its error."""
    start = {"auto_position": gtids} if gtids else {"log_file": place[0], "log_pos": place[1], "resume_stream": True}
    stream = BinLogStreamReader(
        scene.login() | {"ssl_disabled": True}, server_id, only_events=[WriteRowsEvent], **start
    )
    with closing(stream):
        try:
            return [next(iter(row["values"].values())) for event in stream for row in event.rows]
        except pymysql.MySQLError as error:
            if error.args[0] != 1236:
                raise
            return error.args[1]


def ask(scene, *statements):
    """Return the first row of the last statement."""
    with scene.connect() as client:
        return [rows(client, each) for each in statements][-1][0]


def start_green(world, blue):
    green = world.server(blue.installation, "green", server_id=2)
    green.change_source(host=blue.host, port=blue.port)
    green.start_replica()
    green.wait_for_gtids(blue.gtid_executed())
    return green


@pytest.mark.parametrize("installation", [modern, mariadb])
def test_offset_before_the_relays_start_is_refused_with_the_way_on(world, installation):
    installation = installation()
    source, cluster = world.server(installation, "source", server_id=1), world.cluster(count=1)
    for statement in (
        f"CREATE USER reader IDENTIFIED BY '{SOURCE_PASSWORD}'",
        "GRANT ALL ON *.* TO reader",
        "CREATE DATABASE shop",
        "CREATE TABLE shop.t (id INT PRIMARY KEY, name TEXT)",
        "FLUSH BINARY LOGS",
    ):
        source.execute(statement)
    early = source.binlog_position()
    insert(source, 1, 2)
    start = source.binlog_position()
    cluster.start_receiver(source, start_from="now", flavor="mariadb" if installation.name == MARIADB else "mysql")
    cluster.start_listeners()
    scene = Scene(source, cluster, cluster.nodes[0])
    scene.create_user("cdc")
    insert(source, 3)
    scene.wait_relayed()

    error = read(scene, early)

    named = re.search(r"go on at (\S+), position (\d+)", error)
    assert named, error
    assert read(scene, (named[1], int(named[2])), server_id=78) == read(scene, start, server_id=79) == [3]
    assert named[0] in read(scene, (early[0], 4), server_id=80)
    assert read(scene, server_id=80) == read(scene, (f"e1-{early[0]}", 4), server_id=80) == [3]
    if installation.name == MARIADB:
        question = "SELECT BINLOG_GTID_POS('{}', {})".format
        with scene.connect_plainly() as client:
            refused = refusal(client, question(*early))
            assert refused.startswith("1305") and "Attach the reader at this file and position" in refused
            assert rows(client, question(*start)) == list(source.execute(question(*start)))


@pytest.mark.parametrize("is_mariadb", [False, pytest.param(True, marks=pytest.mark.thorough)])
def test_offset_in_a_name_of_both_servers_is_refused_only_if_both_have_an_event_there(world, is_mariadb):
    scene = make_scene(world, mariadb() if is_mariadb else release(MYSQL_80))
    blue, green = scene.source, start_green(world, scene.source)
    insert(blue, 3)
    green.wait_for_gtids(blue.gtid_executed())
    # Both servers begin a file of the same name, blue one order later. The relay skips green's copies of the orders.
    green.execute("FLUSH BINARY LOGS")
    insert(blue, 4)
    blue.execute("FLUSH BINARY LOGS")
    name = blue.binlog_position()[0]
    insert(blue, 5)
    green.wait_for_gtids(blue.gtid_executed())
    assert green.binlog_position()[0] == name
    blue.execute("FLUSH BINARY LOGS")
    only_blues = blue.binlog_position()[0], 4
    scene.wait_relayed()
    at_blue, at_green = (
        {row[1] for row in each.execute(f"SHOW BINLOG EVENTS IN '{name}'")[2:]} for each in (blue, green)
    )
    blue.kill9()
    promote(green)
    scene.command("source", "failover", "--to", address(green), "--wait", "50s")
    insert(green, 6)
    scene.wait_relayed(green)

    answers = {each: read(scene, (name, each)) for each in at_blue}

    assert {each for each, answer in answers.items() if "either server" in answer} == at_blue & at_green
    assert all(answers[each][-1] == 6 for each in at_blue - at_green)
    assert read(scene, only_blues) == [6]


@pytest.mark.thorough
def test_offset_at_which_two_mariadb_servers_have_the_same_transactions_is_served(world):
    scene = make_scene(world, mariadb())
    blue, green = scene.source, start_green(world, scene.source)
    for server in blue, green:
        server.execute("FLUSH BINARY LOGS")
    insert(blue, 3)
    green.wait_for_gtids(blue.gtid_executed())
    offset = blue.binlog_position()
    assert green.binlog_position() == offset
    insert(blue, 4)
    green.wait_for_gtids(blue.gtid_executed())
    scene.wait_relayed()
    blue.kill9()
    promote(green)
    scene.command("source", "failover", "--to", address(green), "--wait", "50s")
    insert(green, 5)
    scene.wait_relayed(green)

    assert read(scene, offset) == [4, 5]


def test_start_of_a_name_of_both_servers_is_refused_to_a_known_reader_too_and_both_ways_on_work(world):
    scene = make_scene(world, release(MYSQL_80))
    blue, green = scene.source, start_green(world, scene.source)
    blue.execute("FLUSH BINARY LOGS")
    scene.wait_relayed()
    shared = ask(scene, "SHOW MASTER STATUS")[0], 4
    insert(blue, 3)
    green.wait_for_gtids(blue.gtid_executed())
    scene.wait_relayed()
    assert read(scene, shared) == [3]
    blue.kill9()
    promote(green)
    scene.command("source", "failover", "--to", address(green), "--wait", "50s")
    green.execute("FLUSH BINARY LOGS")
    insert(green, 4)
    scene.wait_relayed(green)
    assert green.binlog_position()[0] == shared[0]

    new, former = re.findall(r"use the name '(\S+)'", read(scene, shared))

    assert (read(scene, (new, 4)), read(scene, (former, 4))) == ([4], [3, 4])
    assert read(scene)[-2:] == [3, 4]


def test_status_keeps_the_gtids_that_were_given_up(world):
    scene = make_scene(world, release(MYSQL_80))
    blue, green = scene.source, start_green(world, scene.source)
    promote(green)
    insert(blue, 3)
    scene.wait_relayed()
    offset = GtidSet.parse(blue.gtid_executed())
    blue.kill9()
    failover = "source", "failover", "--to", address(green)
    stray = offset.subtract(GtidSet.parse(green.gtid_executed()))
    assert f"give-up {stray}" in scene.node.command(*failover).stderr
    scene.command("source", "give-up", "--yes", str(stray))
    scene.command(*failover, "--wait", "50s")
    insert(green, 4)
    scene.wait_relayed(green)

    shown = GtidSet.parse(ask(scene, "SHOW MASTER STATUS")[4])

    assert shown == offset.union(GtidSet.parse(green.gtid_executed()))
    for question in "SELECT @@global.gtid_executed", "SHOW GLOBAL VARIABLES LIKE 'gtid_executed'":
        assert GtidSet.parse(ask(scene, question)[-1]) == shown
    assert read(scene, gtids=str(offset)) == [4]
    insert(green, 5)
    scene.wait_relayed(green)
    assert read(scene, gtids=str(shown)) == [5]


def test_connector_that_noted_only_later_gtids_restarts_after_the_change_to_gtids_and_a_purge(world):
    """The statements are those with which Debezium checks its offset."""
    scene = make_scene(world, release(MYSQL_80), mode="position", gtid=False)
    source = scene.source
    source.execute("SET GLOBAL enforce_gtid_consistency = ON")
    for mode in "OFF_PERMISSIVE", "ON_PERMISSIVE", "ON":
        source.execute(f"SET GLOBAL gtid_mode = {mode}")
    insert(source, 3, 4)
    scene.wait_relayed()
    for words in ["stop"], ["set", "--mode", "gtid"], ["start"]:
        scene.command("source", *words)
    wait_for(lambda: ask(scene, "SELECT @@global.gtid_mode") == ("ON",), what="the change to GTIDs")
    insert(source, 5)
    scene.wait_relayed()
    source.execute("FLUSH BINARY LOGS")
    insert(source, 6, 7, 8, 9)
    scene.wait_relayed()
    uuid, kept = source.gtid_executed().partition(":")[0], source.binlog_position()[0]
    offset = f"{uuid}:5"
    assert read(scene, gtids=offset) == [8, 9]

    scene.command("binlog", "purge", "--to", kept, "--yes")
    wait_for(lambda: ask(scene, "SELECT @@global.gtid_purged") == (f"{uuid}:1-3",), what="the purge")

    def check(gtids):
        return ask(scene, f"SELECT GTID_SUBTRACT('{uuid}:1-7', '{gtids}')", "SELECT @@global.gtid_purged")

    assert ask(scene, "SHOW BINARY LOGS", "SELECT @@global.gtid_purged") == check(offset) == ("",)
    assert read(scene, gtids=offset) == [8, 9]
    assert check(f"{uuid}:2") == (f"{uuid}:3",)
    assert "purged" in read(scene, gtids=f"{uuid}:2")
