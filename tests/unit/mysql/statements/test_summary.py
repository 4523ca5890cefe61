"""What a whole transaction changes, and whether that is a provider's bookkeeping."""

from uuid import UUID

import pytest

from kingbus.mysql.statements.summary import UNREAD, Weight, summarize_transaction
from tests.support.binlog.transactions import between_begin_and_commit, gtid, rows_of, statement

GTID = gtid(str(UUID(int=1)), 1)
HEARTBEAT = "INSERT INTO mysql.rds_heartbeat2(id, value) values (1,17) ON DUPLICATE KEY UPDATE value = 17"


@pytest.mark.parametrize(
    ("table", "weight"),
    [
        ("mysql.rds_heartbeat2", Weight.BOOKKEEPING),
        ("mysql.rds_sysinfo", Weight.BOOKKEEPING),
        ("mysql.__az_replication_current_state__", Weight.BOOKKEEPING),
        ("mysql.heartbeat", Weight.BOOKKEEPING),
        ("mysql.ha_health_check", Weight.BOOKKEEPING),
        ("mysql.user", Weight.CHANGE),
        ("mysql.__mine", Weight.CHANGE),
        ("shop.rds_heartbeat2", Weight.CHANGE),
        ("percona.heartbeat", Weight.CHANGE),
    ],
)
def test_only_rows_of_a_providers_tables_are_bookkeeping(table: str, weight: Weight) -> None:
    summary = summarize_transaction([GTID, *between_begin_and_commit(*rows_of(table))])
    assert (summary.weight, summary.text) == (weight, f"rows of {table}")


@pytest.mark.parametrize(
    ("text", "weight"),
    [
        (HEARTBEAT, Weight.BOOKKEEPING),
        (f"SET STATEMENT max_statement_time=60 FOR {HEARTBEAT}", Weight.BOOKKEEPING),
        ("DELETE FROM mysql.rds_sysinfo where name = 'innodb_txn_key'", Weight.BOOKKEEPING),
        ("UPDATE mysql.rds_sysinfo s, shop.orders o SET o.note = s.value", Weight.CHANGE),
        ("REPLACE mysql.heartbeat(id, at) VALUES (1, NOW(6)), (2, UTC_TIMESTAMP(6))", Weight.BOOKKEEPING),
        ("INSERT INTO mysql.ha_health_check (id) VALUES (1) ON DUPLICATE KEY UPDATE id=VALUES(id)", Weight.BOOKKEEPING),
        ("INSERT INTO mysql.rds_history(action) values ( NAME_CONST('a',_utf8'f(x)'))", Weight.BOOKKEEPING),
        ("INSERT INTO mysql.rds_history SELECT MAX(id) FROM mysql.rds_sysinfo", Weight.BOOKKEEPING),
        ("INSERT INTO mysql.rds_heartbeat2 VALUES (5, shop.f())", Weight.CHANGE),
        (f"{HEARTBEAT} + f(1)", Weight.CHANGE),
        ("DELETE FROM mysql.rds_sysinfo WHERE `f` ()", Weight.CHANGE),
        ("INSERT INTO mysql.rds_history SELECT * FROM shop.a_view", Weight.CHANGE),
        ("INSERT INTO rds_heartbeat2 VALUES (1, 1)", Weight.CHANGE),
    ],
)
def test_logged_statement_is_judged_by_the_tables_that_it_changes(text: str, weight: Weight) -> None:
    assert summarize_transaction([GTID, *between_begin_and_commit(statement(text))]).weight is weight


@pytest.mark.parametrize(
    ("text", "weight", "named"),
    [
        ("ALTER TABLE orders ADD note TEXT", Weight.CHANGE, "ALTER TABLE shop.orders"),
        ("UPDATE mysql.rds_sysinfo s, shop.orders o SET s.value = 1, o.note = 2", Weight.CHANGE, "UPDATE shop.orders"),
        ("CREATE USER u IDENTIFIED BY 'secret'", Weight.CHANGE, "CREATE USER"),
        ("RENAME TABLE shop.orders TO mysql.rds_x", Weight.CHANGE, "RENAME TABLE shop.orders"),
        ("CREATE TABLE mysql.rds_x (id INT)", Weight.BOOKKEEPING, "CREATE TABLE mysql.rds_x"),
        ("FLUSH PRIVILEGES", Weight.MAINTENANCE, "FLUSH"),
    ],
)
def test_statement_by_itself_is_named_without_values(text: str, weight: Weight, named: str) -> None:
    summary = summarize_transaction([GTID, statement(text), GTID, statement("DROP TABLE later")])
    assert summary.weight is weight and summary.text.startswith(named) and "secret" not in summary.text


def test_change_after_a_heartbeat_decides_the_summary() -> None:
    events = between_begin_and_commit(*rows_of("mysql.rds_heartbeat2"), *rows_of("shop.orders"))
    assert summarize_transaction([GTID, *events]).text == "rows of shop.orders"


def test_transaction_without_its_end_is_no_bookkeeping() -> None:
    assert summarize_transaction([GTID, statement("BEGIN"), *rows_of("mysql.rds_heartbeat2")]) is UNREAD


def test_empty_transaction_is_maintenance() -> None:
    assert summarize_transaction([GTID, statement("BEGIN"), statement("COMMIT")]).weight is Weight.MAINTENANCE
