"""Who answers the statements that connectors send."""

import pytest

from kingbus.sql.routes import Route, may_show_events, route_of

ROUTES = {
    Route.RELAY: (
        "set @master_binlog_checksum= @@global.binlog_checksum",
        "set @slave_uuid=uuid()",
        "SET @slave_connect_state='0-1-5'",
        "SELECT @@GLOBAL.SERVER_ID AS id FROM DUAL",
        "SELECT binlog_gtid_pos('binlog.000001', 4)",
        "show global variables like 'BINLOG_CHECKSUM'",
        "SELECT id FROM information_schema.processlist",
        "/* driver */ KILL QUERY 7",
        "/*!50000 KILL USER somebody */",
        "SET PASSWORD = 'x'",
        "STOP REPLICA",
    ),
    Route.EITHER: ("SELECT 1", "SELECT UNIX_TIMESTAMP()", "select @@version_comment limit 1"),
    Route.SETTING: ("set names 'binary'", "SET AUTOCOMMIT = 0", "set wait_timeout=9999999"),
    Route.BOTH: ("SET @master_heartbeat_period = 1, net_write_timeout = 5",),
    Route.POSITION: ("SHOW MASTER STATUS", "SHOW STATUS LIKE 'binlog_snapshot_%'"),
    Route.VARIABLES: ("SHOW VARIABLES", "SELECT GTID_SUBTRACT(@@gtid_executed, @@gtid_purged)"),
    Route.FILES: ("SHOW MASTER LOGS",),
    Route.SOURCE: (
        "",
        "SELECT @@GLOBAL.gtid_executed",
        "SELECT @@gtid_binlog_pos",
        "SELECT TIMEDIFF(NOW(), UTC_TIMESTAMP)",
        "SELECT CURRENT_USER",
        "SELECT connection_id FROM shop.processlist",
        "SET @at = @@gtid_executed",
        "SET GLOBAL wait_timeout = 5",
        "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ",
        "START TRANSACTION /*!40100 WITH CONSISTENT SNAPSHOT */",
        "FLUSH TABLES WITH READ LOCK",
        "SHOW GRANTS FOR CURRENT_USER",
    ),
}


@pytest.mark.parametrize("route", ROUTES)
def test_routes(route: Route) -> None:
    assert [sql for sql in ROUTES[route] if route_of(sql).route is not route] == []


def test_every_spelling_of_a_request_for_events_is_seen() -> None:
    assert may_show_events("SHOW /*!50000BINLOG*/ /*!99999 STATUS */ EVENTS")
    assert may_show_events("/*!99999 SELECT */ SHOW RELAYLOG -- x\nEVENTS")
    assert may_show_events("BEGIN NOT ATOMIC EXECUTE IMMEDIATE @text; END")
    assert may_show_events("CALL sys.execute_prepared_stmt(@text)")
    assert not may_show_events("SHOW BINLOG STATUS")
    assert not may_show_events("SHOW CREATE TABLE `execute`")
    assert not may_show_events("SHOW VARIABLES LIKE 'gtid_executed'")
