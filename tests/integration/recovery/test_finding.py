"""Who dropped the table, and when? One command answers, for what real servers write."""

import contextlib
import json
from collections.abc import Sequence
from typing import Any

import pytest

from kingbus.cli.common.outcomes import ExitCode
from tests.support.cluster import KingbusNode, run_kingbus
from tests.support.event_kinds import every_kind_of_transaction
from tests.support.installations import MARIADB, Installation
from tests.support.relayed_files import wait_for_end
from tests.support.scenes.columns import COLUMNS, OF_MARIADB, OF_MYSQL, OF_MYSQL_9, WITH_MEMBERS
from tests.support.servers import MySQLServer, mariadb, modern
from tests.support.versions import mysql_56_is_thorough
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

INSERT = "INSERT INTO shop.orders SELECT * FROM shop.model"
TWICE = "INSERT INTO shop.orders SELECT * FROM shop.orders"


class Life:
    """What happens to a table, with how many rows each statement changed."""

    def __init__(self, source: MySQLServer) -> None:
        self.source = source
        self.expected: list[tuple[str, int | None]] = []

    def run(self, kind: str, *statements: str, settings: str = "") -> None:
        """One transaction that changes shop.orders in one way."""
        rows = 0
        with contextlib.closing(self.source.connect(autocommit=False)) as connection, connection.cursor() as cursor:
            if settings:
                cursor.execute(f"SET SESSION {settings}")
            for statement in statements:
                rows += cursor.execute(statement)
            connection.commit()
        is_text = "binlog_format=STATEMENT" in settings
        self.expected.append((kind, None if is_text else 0 if kind == "ddl" else rows))


def live(source: MySQLServer, *, is_mariadb: bool) -> Life:
    """Every type of column, and every form in which a change is logged."""
    of_mysql = OF_MYSQL_9 if source.installation.version >= (9,) else OF_MYSQL
    columns = COLUMNS + WITH_MEMBERS + (OF_MARIADB if is_mariadb else of_mysql)
    definitions = ", ".join(f"c{number} {kind}" for number, (kind, _, _) in enumerate(columns))
    source.execute("CREATE DATABASE shop")
    source.execute(f"CREATE TABLE shop.model (big LONGBLOB, {definitions})")
    values = ", ".join(value for _, value, _ in columns)
    nothing = ", ".join("NULL" if "NULL" in kind or "STAMP" not in kind else value for kind, value, _ in columns)
    source.execute(f"INSERT INTO shop.model VALUES ('x', {values}), (NULL, {nothing})")
    life = Life(source)
    life.run("ddl", "CREATE TABLE shop.orders LIKE shop.model")
    life.run("insert", INSERT, *[TWICE] * 6)
    life.run("update", "UPDATE shop.orders SET c1 = 7")
    life.run("update", "UPDATE shop.orders SET c1 = 8", settings="binlog_row_image=MINIMAL")
    source.execute("FLUSH BINARY LOGS")
    life.run("insert", TWICE, settings="binlog_format=STATEMENT")
    if not is_mariadb:
        life.run("insert", TWICE, settings="binlog_transaction_compression=ON")
        life.run("update", "UPDATE shop.orders SET c1 = 9", settings="binlog_transaction_compression=ON")
    source.execute("INSERT INTO shop.model (big) VALUES (REPEAT('orders', 4000000))")
    source.execute("FLUSH BINARY LOGS")
    life.run("delete", "DELETE FROM shop.orders WHERE big IS NULL")
    life.run("ddl", "DROP TABLE shop.orders")
    source.execute("CREATE TABLE shop.orders2 (id INT)")
    return life


def end_xa_transactions(source: MySQLServer, *, is_mariadb: bool) -> None:
    """One is rolled back, and another with the same id is committed."""
    xid = "'pay', 'Z', 7"
    with contextlib.closing(source.connect()) as connection, connection.cursor() as cursor:
        if not is_mariadb:
            cursor.execute("SET binlog_transaction_compression=ON")
        for end, values in (("ROLLBACK", "(1)"), ("COMMIT", "(2), (3)")):
            cursor.execute(f"XA START {xid}")
            cursor.execute(f"INSERT INTO shop.orders2 VALUES {values}")
            for verb in ("END", "PREPARE", end):
                cursor.execute(f"XA {verb} {xid}")


def found(node: KingbusNode, *conditions: str) -> list[dict[str, Any]]:
    return told(node.command("binlog", "find", "--json", *conditions))


def told(done: Any) -> list[dict[str, Any]]:
    assert done.returncode == 0, done.stderr
    answer: list[dict[str, Any]] = json.loads(done.stdout)
    return answer


def changes(every: Sequence[dict[str, Any]]) -> list[tuple[str, int | None]]:
    return [(each["kind"], each["rows"]) for each in every]


@pytest.mark.parametrize("installed", [modern, mariadb])
def test_binlog_find_lists_all_changes_to_a_table_from_a_node_or_the_archive(world: World, installed: Any) -> None:
    """From a running node, from a stopped one, and after the log was purged, from the archive."""
    installation: Installation = installed()
    is_mariadb = installation.name == MARIADB
    extra = ["sql_mode=''"]
    extra += ["log_bin_compress=ON", "log_bin_compress_min_len=10"] if is_mariadb else []
    source = world.server(installation, "source", server_id=5, extra=extra)
    archive = world.directory / "archive"
    archive.mkdir()
    cluster = world.cluster(count=1, archive={"to": str(archive)})
    cluster.start_receiver(source, **({"flavor": "mariadb"} if is_mariadb else {}))
    life = live(source, is_mariadb=is_mariadb)
    # MariaDB's times are whole seconds: nothing is surely before a moment in the first of them.
    second = source.value("SELECT UNIX_TIMESTAMP()")
    wait_for(lambda: source.value("SELECT UNIX_TIMESTAMP()") != second, what="the next second")
    end_xa_transactions(source, is_mariadb=is_mariadb)
    moment = source.value("SELECT UTC_TIMESTAMP(6) + INTERVAL 0 SECOND")
    wait_for_end(cluster, source)
    (node,) = cluster.nodes

    every = found(node, "--table", "shop.orders")
    assert changes(every) == life.expected
    assert {each["server_id"] for each in every} == {5}
    for kind in ("ddl", "insert", "update", "delete"):
        wanted = [each for each in life.expected if each[0] == kind]
        assert changes(found(node, "--table", "shop.orders", "--kind", kind)) == wanted
    (dropped,) = found(node, "--statement", "drop table")
    assert dropped == every[-1]
    assert found(node, "--statement", "drop table orders;") == [dropped]
    (paid,) = found(node, "--table", "shop.orders2", "--kind", "insert")
    assert (paid["xa"], paid["rows"]) == ("committed", 2)
    if not is_mariadb:
        place = ("--from", str(paid["position"]), "--limit", "7")
        shown = node.command("binlog", "events", paid["file"], *place, "--rows")
        assert shown.stdout.count("insert shop.orders2") == 2, shown.stderr
    assert dropped["statement"].startswith("DROP TABLE")
    assert dropped["thread_id"]
    assert found(node, "--gtid", dropped["gtid"]) == [dropped]
    assert found(node, "--from", every[1]["time"], "--to", every[2]["time"])
    sides = found(node, "--time", f"{moment}Z")
    assert sides[0]["side"] == "before"
    assert dropped in found(node, "--from", dropped["time"])

    wait_for(lambda: node.get("/archive")["files_behind"] == 0, what="the archive to have all closed files")
    last = node.get("/binlog/files")[-1]["name"]
    purged = node.command("binlog", "purge", "--to", last)
    assert purged.returncode == 0, purged.stderr
    assert len(node.get("/binlog/files")) == 1
    for archived, held in zip(found(node, "--table", "shop.orders"), every, strict=True):
        assert archived == held

    assert not node.command("source", "stop").returncode
    behind = node.command("binlog", "find", "--table", "shop.orders2")
    assert "shop.orders2" in behind.stdout
    assert "the receiver is not running" in behind.stderr and behind.returncode == ExitCode.NOT_EXACT

    cluster.stop()
    offline = run_kingbus("binlog", "find", "--json", "--table", "shop.orders", "--data-dir", str(node.data_dir))
    assert told(offline) == [each for each in every if each["file"] == last]


@mysql_56_is_thorough
def test_binlog_find_reports_each_transaction_type_once_at_its_binlog_position(
    world: World, installation: Installation
) -> None:
    """Every kind that a source can log is found once, where SHOW BINLOG EVENTS has it."""
    source = world.server(installation, "source", server_id=1, extra=["local_infile=ON"])
    cluster = world.cluster(count=1)
    cluster.start_receiver(source)
    every_kind_of_transaction(source, world.directory)
    wait_for_end(cluster, source)
    (node,) = cluster.nodes
    begun = [
        (event[5].partition("'")[2].rstrip("'").lower(), name, event[1])
        for name in source.binlog_files()
        for event in source.execute(f"SHOW BINLOG EVENTS IN '{name}'")
        if event[5].startswith("SET @@SESSION.GTID_NEXT")
    ]
    every = found(node, "--limit", "100000")
    assert [(each["gtid"], each["file"], each["position"]) for each in every] == begun
    assert {each["kind"] for each in every} == {None, "ddl", "insert", "delete"} | (
        set() if source.is_old else {"update"}
    )
    large = found(node, "--table", "t.big", "--kind", "insert")
    assert [each["rows"] for each in large] == [1, 1]


def test_a_search_is_not_exact_if_a_statement_may_have_written_through_a_trigger(world: World) -> None:
    source, cluster = world.server(mariadb(), "source", server_id=1), world.cluster(count=1)
    cluster.start_receiver(source, flavor="mariadb")
    for statement in (
        "SET binlog_format = MIXED",
        "CREATE DATABASE shop",
        "CREATE TABLE shop.orders (id INT PRIMARY KEY)",
        "CREATE TABLE shop.trail (id INT PRIMARY KEY)",
        "CREATE VIEW shop.report AS SELECT * FROM shop.orders",
        "CREATE TRIGGER shop.note AFTER INSERT ON shop.orders FOR EACH ROW INSERT INTO trail VALUES (NEW.id)",
        "INSERT INTO shop.orders VALUES (1)",
    ):
        source.execute(statement)
    wait_for_end(cluster, source)

    for table, code in ("orders", ExitCode.EXACT), ("trail", ExitCode.NOT_EXACT):
        done = cluster.nodes[0].command("binlog", "find", "--table", f"shop.{table}", "--from", "1 hour ago")
        assert (done.returncode, "statement that uses orders" in done.stderr) == (code, bool(code)), done
