"""Programs that would make an empty copy of a relay and take it for all the data."""

import pytest

from kingbus.mysql.protocol.programs import backup_program_refusal
from tests.support.sql.sessions import ask, error


@pytest.mark.parametrize("name", ["mysqldump", "mariadb-dump", "/usr/bin/mysqldump", "mysqlpump.exe", "MyDumper"])
def test_backup_tool_identified_by_program_name_gets_an_error_explaining_the_relay(name: str) -> None:
    """In one sentence, with where to go instead."""
    told = backup_program_refusal({"_client_name": "libmysql", "program_name": name})

    assert told is not None
    assert told.code == 1235
    assert "relay of binary logs and holds no tables" in told.message


@pytest.mark.parametrize("name", ["mysqlbinlog", "mysqld", "mysql", "mysqlsh", "mysqldumpslow", ""])
def test_binlog_readers_and_interactive_clients_are_not_refused_as_dump_tools(name: str) -> None:
    """Nor people at a prompt."""
    assert backup_program_refusal({"program_name": name}) is None
    assert backup_program_refusal({}) is None


@pytest.mark.parametrize(
    "sql",
    [
        "FLUSH TABLES WITH READ LOCK",
        "FLUSH /*!40101 LOCAL */ TABLES",
        "LOCK INSTANCE FOR BACKUP",
        "LOCK TABLES FOR BACKUP",
        "BACKUP STAGE START",
        "START TRANSACTION /*!40100 WITH CONSISTENT SNAPSHOT */",
        "START TRANSACTION READ ONLY, WITH CONSISTENT SNAPSHOT",
        "SHOW CREATE DATABASE IF NOT EXISTS `information_schema`",
        "SHOW CREATE TABLE t",
        "SHOW FIELDS FROM t",
        "SELECT /*!40001 SQL_NO_CACHE */ * FROM `t`",
        "DESCRIBE t",
        "SELECT DISTINCT FILE_NAME FROM INFORMATION_SCHEMA.FILES WHERE FILE_TYPE = 'DATAFILE'",
    ],
)
async def test_backup_tool_without_a_program_name_is_detected_by_its_sql_and_gets_error_1235(sql: str) -> None:
    """One that did not name itself learns it there."""
    assert await error(sql) == 1235


@pytest.mark.parametrize("sql", ["START TRANSACTION", "UNLOCK TABLES", "UNLOCK INSTANCE", "COMMIT"])
async def test_statements_that_connectors_share_with_dump_tools_are_accepted(sql: str) -> None:
    """Connectors that clear up behind themselves."""
    assert await ask(sql) is None
