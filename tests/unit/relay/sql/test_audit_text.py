"""Statements as lines of the audit."""

import contextlib

import pytest

from kingbus.mysql.protocol.errors import MySQLError
from tests.support.replicas.served_properties import MemorySource
from tests.support.sql.sessions import ask, error, session

LINES = {
    "CHANGE MASTER TO MASTER_HOST='h', MASTER_PASSWORD='secret'": "CHANGE REPLICATION SOURCE TO "
    "SOURCE_HOST='h', SOURCE_PASSWORD=***",
    "START SLAVE": "START REPLICA",
    "RESET REPLICA ALL": "RESET REPLICA ALL",
    "CREATE USER x IDENTIFIED BY 'secret'": "CREATE USER 'x'",
    "ALTER USER x@'10.%' IDENTIFIED BY 'secret' REQUIRE SSL": "ALTER USER 'x'@'10.%' REQUIRE SSL",
    "SET PASSWORD = 'secret'": "ALTER USER USER()",
    "ALTER USER x IDENTIFIED BY 'secret' RETAIN CURRENT PASSWORD": "ALTER USER 'x' RETAIN CURRENT PASSWORD",
    "ALTER USER x DISCARD OLD PASSWORD": "ALTER USER 'x' DISCARD OLD PASSWORD",
    "GRANT SUPER ON *.* TO x": "GRANT admin TO 'x'",
    "REVOKE SUPER ON *.* FROM x": "REVOKE admin FROM 'x'",
    "PURGE BINARY LOGS TO 'binlog.000003'": "PURGE BINARY LOGS TO 'binlog.000003'",
    "PURGE BINARY LOGS BEFORE NOW()": "PURGE BINARY LOGS BEFORE a time",
}


@pytest.mark.parametrize("sql", LINES)
async def test_a_changing_statement_writes_an_audit_line_without_secrets(sql: str) -> None:
    """Also one that is refused, with the reason."""
    source = MemorySource()
    await ask(sql, session(source, rights="admin"))
    assert source.administration.noted == [(LINES[sql], "")]
    if not sql.startswith("SET PASSWORD"):
        assert await error(sql, session(source, rights="replication")) == 1227
        (line, refusal) = source.administration.noted[1]
        assert (line, refusal[:5]) == (LINES[sql], "1227:")


async def test_statements_that_change_nothing_write_no_audit_line() -> None:
    """They change nothing in the cluster."""
    source = MemorySource()
    for sql in ("SELECT 1", "SHOW BINARY LOGS", "SET @a = 1", "FLUSH BINARY LOGS", "KILL 1"):
        with contextlib.suppress(MySQLError):
            await ask(sql, session(source, rights="admin"))
    assert source.administration.noted == []
