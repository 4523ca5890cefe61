"""How long the receiver takes a source to keep its files, by the answers to its questions."""

from unittest.mock import MagicMock

import pymysql
import pytest

from kingbus.mysql.servers.questions import SourceQueries
from kingbus.mysql.servers.server_info import BINLOG_RETENTION_DELETE_AT_ONCE, RDS_RETENTION_QUERY

MONTH = {"binlog_expire_logs_seconds": "2592000"}
NEVER = {"binlog_expire_logs_seconds": "0"}
RDS = MONTH | {"basedir": "/rdsdbbin/mysql-8.0.39.R1/"}
DENIED = "denied"


@pytest.mark.parametrize(
    ("version", "variables", "hours", "seconds"),
    [
        ("8.0.39", MONTH | {"basedir": "/usr/"}, "never asked", 2592000),
        ("8.0.39", NEVER, "never asked", 0),
        ("8.0.39-azure", NEVER, "never asked", BINLOG_RETENTION_DELETE_AT_ONCE),
        ("8.0.39", NEVER | {"aad_auth_only": "OFF"}, "never asked", BINLOG_RETENTION_DELETE_AT_ONCE),
        ("8.0.39-azure", MONTH, "never asked", 2592000),
        ("8.0.39", RDS, "24", 86400),
        ("8.0.39", RDS, None, BINLOG_RETENTION_DELETE_AT_ONCE),
        ("8.0.39", RDS, DENIED, 0),
        ("8.0.39", MONTH | {"log_bin_basename": "/log/mysql-bin-changelog"}, DENIED, 0),
        ("8.0.39", MONTH | {"log_bin_basename": "/mysql-bin-changelog/binlog"}, "never asked", 2592000),
        ("8.0.39", MONTH | {"aurora_version": "3.08.0"}, None, 86400),
    ],
)
def test_binlog_retention_is_read_by_each_cloud_providers_own_rules(
    version: str, variables: dict[str, str], hours: str | None, seconds: int
) -> None:
    def execute(statement: str) -> None:
        if statement.startswith("SHOW GLOBAL VARIABLES"):
            rows = [each for each in variables.items() if f"'{each[0]}'" in statement]
        elif statement == "SELECT VERSION()":
            rows = [(version,)]
        elif statement == "SELECT UNIX_TIMESTAMP()":
            rows = [(1_800_000_000,)]
        elif statement == RDS_RETENTION_QUERY and hours != DENIED:
            rows = [("target delay", "0", ""), ("binlog retention hours", hours, "")]
        else:
            raise pymysql.err.OperationalError(1370 if statement == RDS_RETENTION_QUERY else 1142, DENIED)
        cursor.fetchall.return_value = rows

    connection = MagicMock(server_version="the proxy's")
    cursor = connection.cursor.return_value.__enter__.return_value
    cursor.execute.side_effect = execute
    settings = SourceQueries(connection, "db:3306").query_source_settings()
    assert settings.binlog_retention_seconds == seconds
    assert not settings.variables, "they would get into the log"
