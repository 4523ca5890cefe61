"""The grammar of what administers receiver and users."""

import contextlib
from functools import partial

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from kingbus.base.security.requirement import REQUIRE_NONE, AccountTlsRequirement
from kingbus.mysql.protocol.errors import MySQLError
from kingbus.relay.accounts.users import RIGHTS_BY_MYSQL_PRIVILEGE, rights_from_privileges
from kingbus.relay.sql.admin_statements import (
    CHANGE_SOURCE_OPTION_NAMES,
    PRIVILEGES,
    AccountSpecification,
    ChangeSourceStatement,
    FlushStatement,
    ReplicaControlStatement,
    UserStatement,
)
from kingbus.relay.sql.queries import execute_sql_statement
from kingbus.relay.sql.statements import ShowStatement, parse_sql_statement
from tests.support.replicas.served_properties import MemoryConnections, MemorySource
from tests.support.sql.sessions import session


def outcome(sql: str) -> int:
    """The error's number, or 0 for a statement."""
    try:
        parse_sql_statement(sql)
    except MySQLError as error:
        return error.code
    return 0


def user(
    name: str | None, password: str | None = None, host: str = "%", *, native: bool | None = None
) -> AccountSpecification:
    return AccountSpecification(user=name, password=password, native=native, host=host)


@pytest.mark.parametrize(
    ("sql", "statement"),
    [
        ("START REPLICA", ReplicaControlStatement(action="START")),
        ("start slave io_thread;", ReplicaControlStatement(action="START")),
        ("START REPLICA IO_THREAD, SQL_THREAD", ReplicaControlStatement(action="START")),
        ("STOP REPLICA FOR CHANNEL 'a'", ReplicaControlStatement(action="STOP", channel="a")),
        ("STOP SLAVE", ReplicaControlStatement(action="STOP")),
        ("RESET REPLICA", ReplicaControlStatement(action="RESET")),
        ("RESET SLAVE ALL FOR CHANNEL ''", ReplicaControlStatement(action="RESET", is_reset_all=True)),
        ("FLUSH BINARY LOGS", FlushStatement(flush_targets="BINARY LOGS")),
        ("FLUSH LOCAL PRIVILEGES, STATUS", FlushStatement(flush_targets="PRIVILEGES, STATUS")),
        (
            """CREATE USER 'a'@'%' IDENTIFIED BY 'x',
            `b` IDENTIFIED WITH caching_sha2_password BY 'y',
            c@`%` IDENTIFIED WITH 'mysql_native_password' BY 'z' REQUIRE NONE""",
            UserStatement(
                action="create",
                users=(user("a", "x"), user("b", "y", native=False), user("c", "z", native=True)),
                require=REQUIRE_NONE,
            ),
        ),
        ("CREATE USER IF NOT EXISTS a", UserStatement(action="create", users=(user("a"),), lenient=True)),
        (
            "ALTER USER IF EXISTS a IDENTIFIED BY ''",
            UserStatement(action="password", users=(user("a", ""),), lenient=True),
        ),
        ("ALTER USER USER() IDENTIFIED BY 'x'", UserStatement(action="password", users=(user(None, "x"),))),
        ("ALTER USER user IDENTIFIED BY 'x'", UserStatement(action="password", users=(user("user", "x"),))),
        (
            "CREATE USER a@'10.1.%' IDENTIFIED BY 'x', b@LocalHost IDENTIFIED BY 'y' REQUIRE SSL",
            UserStatement(
                action="create",
                users=(user("a", "x", "10.1.%"), user("b", "y", "localhost")),
                require=AccountTlsRequirement(kind="ANY"),
            ),
        ),
        (
            "ALTER USER a REQUIRE ISSUER '/CN=b' SUBJECT '/CN=a' AND CIPHER 'c'",
            UserStatement(
                action="password",
                users=(user("a"),),
                require=AccountTlsRequirement(kind="SPECIFIED", subject="/CN=a", issuer="/CN=b", cipher="c"),
            ),
        ),
        ("ALTER USER a REQUIRE NONE", UserStatement(action="password", users=(user("a"),), require=REQUIRE_NONE)),
        ("SHOW GRANTS FOR a@'::1'", ShowStatement(show_kind="grants", user="a", host="::1")),
        ("SHOW CREATE USER CURRENT_USER", ShowStatement(show_kind="create user")),
        ("SET PASSWORD = 'x'", UserStatement(action="password", users=(user(None, "x"),))),
        ("SET PASSWORD FOR a@'%' = 'x'", UserStatement(action="password", users=(user("a", "x"),))),
        ("DROP USER IF EXISTS a, 'b'@'%'", UserStatement(action="drop", users=(user("a"), user("b")), lenient=True)),
        (
            "GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO a, CURRENT_USER()",
            UserStatement(
                action="grant",
                users=(user("a"), user(None)),
                rights=rights_from_privileges(("REPLICATION SLAVE", "REPLICATION CLIENT")),
            ),
        ),
        (
            "GRANT SELECT, BINLOG_ADMIN ON *.* TO a",
            UserStatement(
                action="grant", users=(user("a"),), rights=rights_from_privileges(("SELECT", "BINLOG_ADMIN"))
            ),
        ),
        (
            "GRANT ALL ON *.* TO a",
            UserStatement(action="grant", users=(user("a"),), rights=rights_from_privileges(("ALL",))),
        ),
        (
            "REVOKE SUPER ON *.* FROM a",
            UserStatement(action="revoke", users=(user("a"),), rights=rights_from_privileges(("SUPER",))),
        ),
        (
            "REVOKE ALL PRIVILEGES, GRANT OPTION FROM a",
            UserStatement(action="revoke", users=(user("a"),), rights=rights_from_privileges(("ALL",))),
        ),
    ],
)
def test_admin_statements_are_parsed_in_old_and_new_syntax(sql: str, statement: object) -> None:
    """Each form, the old words and the new."""
    assert parse_sql_statement(sql) == statement


@pytest.mark.parametrize("first", ["CHANGE REPLICATION SOURCE", "change master"])
def test_change_source_options_are_parsed_under_their_new_names(first: str) -> None:
    """Options by their new names, with text, number, word, list or NULL, in their order."""
    old = "source" not in first.lower()
    word = "MASTER" if old else "SOURCE"
    parsed = parse_sql_statement(
        f"{first} TO {word}_HOST='h', {word}_PORT = 3307, {word}_HEARTBEAT_PERIOD=2.5, GET_{word}_PUBLIC_KEY=1, "
        "IGNORE_SERVER_IDS=(1, 2), PRIVILEGE_CHECKS_USER=NULL, REQUIRE_TABLE_PRIMARY_KEY_CHECK=STREAM FOR CHANNEL 'c'"
    )

    assert parsed == ChangeSourceStatement(
        options=(
            ("SOURCE_HOST", "h"),
            ("SOURCE_PORT", 3307),
            ("SOURCE_HEARTBEAT_PERIOD", "2.5"),
            ("GET_SOURCE_PUBLIC_KEY", 1),
            ("IGNORE_SERVER_IDS", "1,2"),
            ("PRIVILEGE_CHECKS_USER", None),
            ("REQUIRE_TABLE_PRIMARY_KEY_CHECK", "STREAM"),
        ),
        channel="c",
    )


@pytest.mark.parametrize(
    ("sql", "code"),
    [
        ("CHANGE REPLICATION SOURCE TO", 1064),
        ("CHANGE REPLICATION SOURCE TO SOURCE_HOST 'h'", 1064),
        ("CHANGE REPLICATION SOURCE TO SOURCE_NAME='h'", 1064),
        ("CHANGE REPLICATION SOURCE TO 'SOURCE_HOST'='h'", 1064),
        ("CHANGE REPLICATION SOURCE TO SOURCE_HOST='h',", 1064),
        ("CHANGE REPLICATION SOURCE TO SOURCE_HOST='h' FOR", 1064),
        ("CHANGE REPLICATION FILTER REPLICATE_DO_DB=(a)", 1235),
        ("START", 1064),
        ("START REPLICA IO_THREAD,", 1064),
        ("START REPLICA SQL_THREAD", 1235),
        ("START REPLICA UNTIL SQL_BEFORE_GTIDS='x'", 1235),
        ("START REPLICA USER='x' PASSWORD='y'", 1235),
        ("STOP ME", 1064),
        ("RESET", 1064),
        ("FLUSH TABLES WITH READ LOCK", 1235),
        ("FLUSH", 1064),
        ("FLUSH BINARY", 1064),
        ("CREATE USER", 1064),
        ("CREATE USER a IDENTIFIED", 1064),
        ("CREATE USER a IDENTIFIED BY x", 1064),
        ("CREATE USER a IDENTIFIED WITH sha256_password BY 'x'", 1524),
        ("CREATE USER a IDENTIFIED WITH mysql_native_password AS '*00'", 1235),
        ("CREATE USER a IDENTIFIED BY RANDOM PASSWORD", 1235),
        ("CREATE USER a IDENTIFIED BY 'x' REQUIRE", 1064),
        ("CREATE USER a IDENTIFIED BY 'x' REQUIRE SSL X509", 1064),
        ("CREATE USER a IDENTIFIED BY 'x' REQUIRE SUBJECT", 1064),
        ("CREATE USER a IDENTIFIED BY 'x' REQUIRE SUBJECT '/CN=a' AND", 1064),
        ("CREATE USER a IDENTIFIED BY 'x' REQUIRE SUBJECT '/CN=a' AND SUBJECT '/CN=b'", 1225),
        ("CREATE USER a IDENTIFIED BY 'x' REQUIRE ISSUER ''", 1210),
        ("CREATE USER a IDENTIFIED BY 'x' ACCOUNT LOCK", 1235),
        ("CREATE USER a @ '10.0.0.1' IDENTIFIED BY 'x'", 1064),
        ("CREATE USER a@'db1.example.com' IDENTIFIED BY 'x'", 1210),
        (f"CREATE USER a@'{'1' * 256}' IDENTIFIED BY 'x'", 1470),
        (f"CREATE USER {'a' * 33} IDENTIFIED BY 'x'", 1470),
        ("ALTER USER a", 1235),
        ("SET PASSWORD FOR a TO RANDOM", 1235),
        ("DROP USER", 1064),
        ("GRANT role TO a", 1235),
        ("GRANT REPLICATION SLAVE TO a", 1235),
        ("GRANT REPLICATION SLAVE ON shop.* TO a", 1235),
        ("GRANT REPLICATION SLAVE ON *.t TO a", 1064),
        ("GRANT SELECT (x) ON *.* TO a", 1235),
        ("GRANT SYSTEM_USER ON *.* TO a", 1235),
        ("GRANT SUPER ON *.* TO a WITH GRANT OPTION", 1235),
        ("GRANT SUPER ON *.* FROM a", 1064),
        ("REVOKE SUPER, GRANT OPTION ON *.* FROM a", 1235),
        ("REVOKE ALL, SUPER FROM a", 1064),
        ("CREATE TABLE t (a INT)", 1235),
        ("DROP DATABASE x", 1235),
    ],
)
def test_invalid_and_unsupported_statements_are_refused(sql: str, code: int) -> None:
    """1064 for what is no statement, 1235 for what only a server of tables does; never silence."""
    assert outcome(sql) == code


def test_every_mysql_privilege_maps_to_a_relay_permission() -> None:
    """What the grammar takes and what is mapped are the same names."""
    assert set(RIGHTS_BY_MYSQL_PRIVILEGE) == PRIVILEGES


KNOWN = """
SHOW STATUS GRANTS WARNINGS VARIABLES LIKE WHERE
CHANGE REPLICATION SOURCE MASTER TO START STOP RESET REPLICA SLAVE ALL FOR CHANNEL CREATE ALTER
DROP USER IF NOT EXISTS IDENTIFIED BY WITH GRANT REVOKE ON FROM OPTION SUPER SELECT SET PASSWORD
FLUSH LOGS BINARY CURRENT_USER IO_THREAD NULL REQUIRE SSL SUBJECT ISSUER AND
'a' `a` @'%' @'10.%' @x a 1 2.5 ( ) , = * . *.* ;
"""
words = st.sampled_from([*KNOWN.split(), *sorted(CHANGE_SOURCE_OPTION_NAMES)[:8]])


@given(st.lists(words, max_size=16))
def test_parsing_random_admin_keywords_raises_only_mysql_error(found: list[str]) -> None:
    """Nothing but MySQLError comes out of the parser, in whatever order the words come."""
    assert outcome(" ".join(found)) in {0, 1064, 1065, 1210, 1225, 1235, 1470, 1524}


@given(st.lists(words, max_size=16), st.sampled_from(["", "admin"]))
def test_executing_random_admin_statements_raises_only_mysql_error(found: list[str], rights: str) -> None:
    """Nor out of what is answered, whoever asks."""
    on = session(MemorySource(), rights)
    with contextlib.suppress(MySQLError):
        trio.run(partial(execute_sql_statement, session=on, connections=MemoryConnections()), " ".join(found))


@given(st.text(max_size=40))
def test_quoted_password_in_create_user_is_parsed_unchanged(password: str) -> None:
    """Whatever is in it."""
    quoted = password.replace("'", "''").replace("\\", "\\\\")
    parsed = parse_sql_statement(f"CREATE USER a IDENTIFIED BY '{quoted}'")

    assert isinstance(parsed, UserStatement)
    assert parsed.users[0].password == password
