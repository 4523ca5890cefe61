"""python-mysql-replication gets every row once if it resumes inside a statement, or if its user's list changes."""

from contextlib import closing

import pytest
from pymysqlreplication import BinLogStreamReader
from pymysqlreplication.row_event import WriteRowsEvent

from tests.support import servers
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusNode
from tests.support.installations import MARIADB
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = [pytest.mark.mysql, pytest.mark.filterwarnings("ignore:'db' is deprecated")]

ORDERS = range(1, 7)


def read_in_steps(node: KingbusNode, user: str, file: str, position: int) -> list[tuple[str, int]]:
    login = {"host": node.host, "port": node.listen_port, "user": user, "password": LISTENER_PASSWORD}
    found: list[tuple[str, int]] = []
    for _ in range(4 * len(ORDERS)):
        options = {"log_file": file, "log_pos": position, "resume_stream": True, "only_events": [WriteRowsEvent]}
        with closing(BinLogStreamReader({**login, "ssl_disabled": True}, 100, **options)) as stream:
            if (event := stream.fetchone()) is None:
                break
            found += [(event.table, row["values"]["id"]) for row in event.rows]
            file, position = stream.log_file, stream.log_pos
    return found


@pytest.mark.parametrize("flavor", ["modern", pytest.param(MARIADB, marks=pytest.mark.thorough)])
def test_library_that_resumes_inside_a_statement_gets_every_row_once(world: World, flavor: str) -> None:
    installation = servers.modern() if flavor == "modern" else servers.mariadb()
    # Since 11.4, MariaDB gives the events inside a transaction no position by default.
    extra = ["binlog_row_metadata=FULL", "loose_binlog_legacy_event_pos=ON"]
    source = world.server(installation, "source", server_id=1, extra=extra)
    source.execute("CREATE DATABASE shop")
    for table in ("orders", "audit"):
        source.execute(f"CREATE TABLE shop.{table} (id INT, note LONGTEXT)")
    source.execute("CREATE TRIGGER shop.t AFTER INSERT ON shop.orders FOR EACH ROW INSERT INTO audit SET id = NEW.id")
    cluster = world.cluster(count=1)
    cluster.start_receiver(source, flavor="mariadb" if flavor == MARIADB else "mysql")
    cluster.start_listeners()
    node, secret = cluster.leader(), world.directory / "password"
    secret.write_text(LISTENER_PASSWORD)
    options = "--role", "replication", "--password-file", str(secret), "--tables", "shop.orders"
    assert node.command("user", "create", "filtered", *options).returncode == 0

    def insert() -> tuple[str, int]:
        """Write one statement that takes several batches, and return the offset before it."""
        offset = source.binlog_position()
        source.execute("INSERT INTO shop.orders VALUES " + ",".join(f"({n}, REPEAT('x', 500000))" for n in ORDERS))
        end = source.binlog_position()[1]
        wait_for(lambda: any(file["size"] >= end for file in node.get("/binlog/files")), what="the statement")
        return offset

    offset = insert()
    assert read_in_steps(node, LISTENER_USER, *offset) == [(table, n) for n in ORDERS for table in ("orders", "audit")]
    assert read_in_steps(node, "filtered", *offset) == [("orders", n) for n in ORDERS]

    login = {"host": node.host, "port": node.listen_port, "user": "filtered", "password": LISTENER_PASSWORD}
    start = dict(zip(("log_file", "log_pos"), source.binlog_position(), strict=True), resume_stream=True, blocking=True)
    link = {**login, "ssl_disabled": True, "read_timeout": 60}
    with closing(BinLogStreamReader(link, 100, only_events=[WriteRowsEvent], **start)) as stream:
        for option, expected in (
            ("--tables=shop.orders,shop.audit", ["orders", "audit"]),
            ("--tables=shop.audit", ["audit"]),
            ("--all-tables", ["orders", "audit"]),
            ("--tables=shop.orders", ["orders"]),
        ):
            assert node.command("user", "set", "filtered", option).returncode == 0
            source.execute("INSERT INTO shop.orders SET id = 0")
            assert [stream.fetchone().table for _ in expected] == expected

    if flavor != MARIADB:
        source.execute("SET SESSION binlog_transaction_compression = ON")
        offset = insert()
        assert "Transaction_payload" in str(source.execute(f"SHOW BINLOG EVENTS IN '{offset[0]}' FROM {offset[1]}"))
        assert read_in_steps(node, "filtered", *offset) == [("orders", n) for n in ORDERS]
