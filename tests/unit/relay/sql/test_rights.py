"""Who may use which statement: each right against every kind of statement that is parsed."""

from typing import get_args

import pytest

from kingbus.mysql.protocol.errors import MySQLError
from kingbus.relay.sql import statements
from kingbus.relay.sql.admin_statements import ReplicaControlStatement, UserStatement, UserStatementKind
from kingbus.relay.sql.statements import ShowStatement, Statement, parse_sql_statement
from tests.support.replicas.served_properties import MemorySource
from tests.support.sql.sessions import ask, session

RIGHTS = ["none", "process", "monitor", "replication", "operate", "admin"]
NEEDED = {
    "none process monitor replication operate admin": (
        "SELECT 1; SET @a = 1; DO 1; USE information_schema; BEGIN; SAVEPOINT a; KILL 99; SHOW VARIABLES; SHOW STATUS; "
        "SHOW GRANTS; SHOW WARNINGS; SHOW ERRORS; SHOW PROCESSLIST; SHOW FULL PROCESSLIST; SHOW DATABASES; SHOW "
        "COLLATION; SHOW CHARACTER SET; SHOW ENGINES; SHOW PLUGINS; SHOW TABLES FROM information_schema; "
        "SHOW FULL TABLES FROM information_schema; SHOW TABLE STATUS FROM information_schema; SHOW OPEN TABLES FROM "
        "information_schema; SHOW TRIGGERS FROM information_schema; SHOW EVENTS FROM information_schema; SHOW FUNCTION "
        "STATUS; SHOW PROCEDURE STATUS; SHOW PRIVILEGES; SET PASSWORD = 'x'"
    ),
    "monitor replication operate admin": "SHOW BINARY LOG STATUS; SHOW BINARY LOGS; SHOW REPLICAS; SHOW REPLICA STATUS",
    "replication operate admin": "SHOW BINLOG EVENTS",
    "operate admin": (
        "PURGE BINARY LOGS TO 'x'; CHANGE REPLICATION SOURCE TO SOURCE_HOST='h'; START REPLICA; "
        "STOP REPLICA; RESET REPLICA ALL; FLUSH LOGS"
    ),
    "admin": (
        "CREATE USER x IDENTIFIED BY 'y'; ALTER USER x IDENTIFIED BY 'y'; DROP USER x; "
        "GRANT SUPER ON *.* TO x; REVOKE SUPER ON *.* FROM x; SHOW GRANTS FOR x; "
        "SHOW CREATE USER x; SELECT user FROM mysql.user; SET GLOBAL wait_timeout = 1; RESET MASTER"
    ),
}
"""The rights of which each one is enough, and the statements; `none` gives nothing."""


def listed(text: str) -> list[str]:
    return text.split("; ")


def kind(statement: Statement) -> str:
    match statement:
        case ShowStatement(show_kind=what):
            return f"SHOW {what}"
        case UserStatement(action=action) | ReplicaControlStatement(action=action):
            return action
    return type(statement).__name__


def test_privilege_test_examples_cover_every_statement_type() -> None:
    """A new one needs an example here."""
    known = {f"SHOW {what}" for what in ("variables", "status")}
    known |= {f"SHOW {what}" for _, what in statements._SHOW_KINDS_BY_KEYWORDS}
    known |= {*get_args(UserStatementKind), *get_args(ReplicaControlStatement.__annotations__["action"])}
    others = set(get_args(Statement)) - {ShowStatement, UserStatement, ReplicaControlStatement}
    known |= {each.__name__ for each in others}
    examples = [sql for text in NEEDED.values() for sql in listed(text)]
    assert {kind(parse_sql_statement(sql)) for sql in examples} == known


@pytest.mark.parametrize("right", RIGHTS)
async def test_each_sql_statement_requires_its_privilege(right: str) -> None:
    """Everybody else gets error 1227, or 1142 for a table; what else may be wrong with an example does not matter."""
    allowed = []
    for text in NEEDED.values():
        for sql in listed(text):
            try:
                await ask(sql, session(MemorySource(), right))
            except MySQLError as error:
                if error.code in {1227, 1142}:
                    continue
            allowed.append(sql)
    wanted = [text for rights, text in NEEDED.items() if right in rights.split()]
    assert allowed == [sql for text in wanted for sql in listed(text)]
