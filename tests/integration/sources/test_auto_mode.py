"""With `source.mode: auto`, the source decides the mode, and the relay begins where a new site begins."""

import pytest

from tests.support import servers, workload
from tests.support.installations import MYSQL_80, release
from tests.support.relayed_files import wait_for_end
from tests.support.scenes.failover import address
from tests.support.servers import REPLICATION_PASSWORD, REPLICATION_USER
from tests.support.waiting import wait_for

pytestmark = pytest.mark.mysql


def start_relay(world, source, **keys):
    file = world.directory / "source.password"
    file.touch(0o600)
    file.write_text(REPLICATION_PASSWORD)
    section = {"addr": address(source), "user": REPLICATION_USER, "password-file": str(file), "mode": "auto", **keys}
    cluster = world.cluster(count=1, source=section)
    cluster.start_listeners()
    return cluster, cluster.nodes[0]


def start_source(world, installation, **options):
    source = world.server(installation, "source", server_id=1, **options)
    with source.connect() as client, client.cursor() as cursor:
        cursor.execute("SET sql_log_bin = 0")
        cursor.execute(f"GRANT REPLICATION CLIENT ON *.* TO {REPLICATION_USER}")
    return source


def write_file(source, *, hours_ago):
    """Begin a binlog file, and write a transaction into it."""
    with source.connect() as client, client.cursor() as cursor:
        cursor.execute("SET timestamp = UNIX_TIMESTAMP() - %s", (hours_ago * 3600,))
        cursor.execute("FLUSH BINARY LOGS")
        cursor.execute(f"CREATE DATABASE ago{hours_ago}")
    return source.binlog_position()[0]


def list_files(node):
    return [each["name"] for each in node.get("/binlog/files")]


@pytest.mark.parametrize("gtid", [False, pytest.param(True, marks=pytest.mark.thorough)])
def test_a_source_that_answers_late_decides_the_mode(world, gtid):
    source = start_source(world, release(MYSQL_80), gtid=gtid)
    workload.make_tables(source)
    source.stop()
    cluster, node = start_relay(world, source)
    wait_for(lambda: address(source) in node.receiver_status()["error"], what="the error")
    source.start()
    workload.small_transactions(source, 3)
    wait_for_end(cluster, source)
    assert node.receiver_status()["by_position"] is not gtid
    assert list_files(node)[-2:] == source.binlog_files()[-2:]
    assert "differs" not in node.command("status").stdout


@pytest.mark.thorough
@pytest.mark.parametrize("kind", ["gtid", "position", "mariadb"])
def test_the_relay_begins_an_hour_back(world, kind):
    installation = servers.mariadb() if kind == "mariadb" else release(MYSQL_80)
    source = start_source(world, installation, gtid=kind != "position")
    names = [write_file(source, hours_ago=hours) for hours in (5, 2, 0)]
    cluster, node = start_relay(world, source)
    wait_for_end(cluster, source)
    assert list_files(node) == names[1:]


@pytest.mark.parametrize("kind", ["gtid", pytest.param("mariadb", marks=pytest.mark.thorough)])
def test_the_relay_begins_at_the_start_of_the_open_file_if_it_may_not_list_the_files(world, kind):
    source = world.server(servers.mariadb() if kind == "mariadb" else release(MYSQL_80), "source", server_id=1)
    with source.connect() as client, client.cursor() as cursor:
        cursor.execute("SET sql_log_bin = 0")
        cursor.execute(f"REVOKE REPLICATION CLIENT ON *.* FROM {REPLICATION_USER}")
    names = [write_file(source, hours_ago=hours) for hours in (1, 0)]
    cluster, node = start_relay(world, source)
    wait_for_end(cluster, source)
    assert list_files(node) == names[1:]
    assert "ago0" in node.command("binlog", "events", names[1]).stdout


@pytest.mark.thorough
def test_the_relay_begins_after_the_transactions_without_gtids(world):
    source = start_source(world, release(MYSQL_80), gtid=False)
    workload.make_tables(source)
    source.execute("SET GLOBAL enforce_gtid_consistency = ON")
    for step in ("OFF_PERMISSIVE", "ON_PERMISSIVE", "ON"):
        source.execute(f"SET GLOBAL gtid_mode = {step}")
    workload.small_transactions(source, 3)
    cluster, node = start_relay(world, source)
    wait_for_end(cluster, source)
    assert not node.receiver_status()["by_position"]


@pytest.mark.thorough
def test_a_start_that_does_not_fit_the_mode_is_explained(world):
    source = world.server(servers.mariadb(), "source", server_id=1)
    cluster, node = start_relay(world, source, **{"start-from": "mysql-bin.000001"})
    wait_for(lambda: "is relayed in mode gtid" in node.receiver_status()["error"], what="the error")
    for words in ["stop"], ["set", "--start-from", "earliest"], ["start"]:
        done = node.command("source", *words)
        assert done.returncode == 0, done.stderr
    workload.make_tables(source)
    wait_for_end(cluster, source)
