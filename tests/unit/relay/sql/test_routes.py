"""Who answers the statements that connectors send."""

import pytest

from kingbus.mysql.protocol.errors import MySQLError
from kingbus.relay.sql.routes import StatementRoute, choose_statement_route, may_reveal_binlog_events

ROUTES = {
    StatementRoute.RELAY: (
        "SHOW VARIABLES LIKE 'rpl_semi_sync_master_enabled'",
        "SHOW BINLOG EVENTS",
        "SET PASSWORD = 'x'",
        "STOP REPLICA",
        "/*!50000 RESET MASTER */",
        "SET STATEMENT max_statement_time = 1 FOR RESET MASTER",
        "CREATE OR REPLACE USER somebody",
        "SHOW BINLOG EVENTS LIMIT ?",
    ),
    StatementRoute.BOTH: (
        "set @master_binlog_checksum= @@global.binlog_checksum",
        "set @slave_uuid=uuid()",
        "SET @master_heartbeat_period = 1, net_write_timeout = 5",
    ),
    StatementRoute.KILL: ("/* driver */ KILL QUERY 7",),
    StatementRoute.GTID_POSITION: ("SELECT binlog_gtid_pos('binlog.000001', 4)",),
    StatementRoute.SOURCE_NAMES: (
        "EXECUTE IMMEDIATE 'SHOW MASTER STATUS'",
        "SELECT local INTO @f FROM performance_schema.log_status",
        "SELECT BINLOG_GTID_POS(@f, 4)",
    ),
    StatementRoute.POSITION: ("SHOW MASTER STATUS",),
    StatementRoute.LOG_TABLE: ("SELECT local->>'$.a' FROM `performance_schema`.`log_status`",),
    StatementRoute.STATUS: ("SHOW STATUS LIKE 'binlog_snapshot_%'",),
    StatementRoute.VARIABLES: ("SHOW VARIABLES", "SHOW GLOBAL VARIABLES WHERE value SOUNDS LIKE {x 'a'}"),
    StatementRoute.GRANTS: (
        "SHOW CREATE USER",
        "SHOW GRANTS FOR CURRENT_USER",
        "SHOW GRANTS FOR CURRENT_USER() USING r",
    ),
    StatementRoute.SLAVE_STATUS: ("SHOW SLAVE STATUS",),
    StatementRoute.FILES: ("SHOW MASTER LOGS",),
    StatementRoute.SOURCE: (
        "",
        "SELECT @@GLOBAL.SERVER_ID",
        "SELECT id FROM information_schema.processlist",
        "SELECT * FROM shop.log_status",
        "SELECT * FROM global_variables",
        "/*!50000 KILL USER somebody */",
        "SHOW REPLICA STATUS",
        "START TRANSACTION /*!40100 WITH CONSISTENT SNAPSHOT */",
        "FLUSH TABLES WITH READ LOCK",
        "SELECT * FROM shop.orders JOIN performance_schema.global_variables",
        "CREATE TABLE t (reset BINARY(16)) COMMENT 'reset master'",
        "INSERT INTO notes VALUES ('reset master')",
    ),
}
KNOWN = (
    "SELECT 1",
    "SELECT UNIX_TIMESTAMP()",
    "select @@version_comment limit 1",
    "SELECT @@GLOBAL.SERVER_ID AS id FROM DUAL",
    "show global variables like 'BINLOG_CHECKSUM'",
    "set names 'binary'",
    "SET AUTOCOMMIT = 0",
    "SET @slave_connect_state='0-1-5'",
)
NOT_KNOWN = (
    "SELECT @@GLOBAL.gtid_executed",
    "SELECT @@gtid_binlog_pos",
    "SELECT TIMEDIFF(NOW(), UTC_TIMESTAMP)",
    "SELECT CURRENT_USER",
    "SELECT connection_id FROM processlist",
    "SET @at = @@gtid_executed",
    "SET GLOBAL wait_timeout = 5",
    "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ",
    "SHOW MASTER STATUS",
)


@pytest.mark.parametrize("route", ROUTES)
def test_statements_are_routed_to_the_relay_or_the_source_as_expected(route: StatementRoute) -> None:
    assert [sql for sql in ROUTES[route] if choose_statement_route(sql).route is not route] == []


def test_only_known_statements_are_answered_locally_while_the_source_is_down() -> None:
    assert (
        tuple(sql for sql in (*KNOWN, *NOT_KNOWN) if choose_statement_route(sql).is_answerable_without_source) == KNOWN
    )


def test_replica_identity_queries_are_answered_by_the_relay_not_the_source() -> None:
    for sql in ("SELECT @@GLOBAL.SERVER_UUID", "SHOW VARIABLES LIKE 'SERVER_ID'"):
        assert choose_statement_route(sql, is_server=True).route is StatementRoute.RELAY
    # Other programs with MySQL's client library log in with the same attributes.
    assert choose_statement_route("SELECT @@server_uuid", is_server=True).route is StatementRoute.SOURCE


@pytest.mark.parametrize(
    "sql",
    [
        "EXECUTE IMMEDIATE 'reset master'",
        pytest.param(" " * 20_000 + "RESET MASTER", id="padded"),
        "/*!999999 SELECT */ RESET MASTER",
        "BEGIN NOT ATOMIC PURGE BINARY LOGS BEFORE NOW(); END",
        "FLUSH LOCAL LOGS, MASTER",
        "FLUSH BINARY LOGS DELETE_DOMAIN_ID = (1)",
        "SET @@GLOBAL.gtid_purged = '+a:1'",
    ],
)
def test_statements_that_modify_the_sources_binlog_are_not_forwarded(sql: str) -> None:
    with pytest.raises(MySQLError, match="the source's log"):
        choose_statement_route(sql)


def test_show_binlog_events_is_detected_in_comments_and_dynamic_sql() -> None:
    assert may_reveal_binlog_events("SHOW /*!50000BINLOG*/ /*!99999 STATUS */ EVENTS")
    assert may_reveal_binlog_events("/*!99999 SELECT */ SHOW RELAYLOG -- x\nEVENTS")
    assert may_reveal_binlog_events("BEGIN NOT ATOMIC EXECUTE IMMEDIATE @text; END")
    assert may_reveal_binlog_events("CALL sys.execute_prepared_stmt(@text)")
    assert not may_reveal_binlog_events("SHOW BINLOG STATUS")
    assert not may_reveal_binlog_events("SHOW CREATE TABLE `execute`")
    assert not may_reveal_binlog_events("SHOW VARIABLES LIKE 'gtid_executed'")
