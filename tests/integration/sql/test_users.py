"""Users at a relay's SQL prompt beside those of a MySQL server: the same statements and answers."""

from typing import Any

import pymysql
import pytest

from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER
from tests.support.installations import Installation
from tests.support.raw_reader import RawReader
from tests.support.scenes.sql_prompt import OPERATOR, answer, connect, operator_at
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql
HOSTS = [
    "%",
    "127.%",
    "127.0.0.%",
    "1%",
    "127.0.0.1",
    "127.0.0.0/8",
    "127.0.0.0/16",
    "127.0.0.0/24",
    "127.0.0.0/255.0.0.0",
    "127.0.0.0/255.255.0.0",
    "127.0.0.0/255.255.255.0",
    "localhost",
    "127.0.0.1/32",
    "_27.0.0.1",
    "10.0.0.0/8",
    "::1",
]
STATEMENTS = """
CREATE USER a IDENTIFIED BY 'x', a@'10.1.%' IDENTIFIED BY 'y' REQUIRE SSL
CREATE USER a IDENTIFIED BY 'x'
CREATE USER b@'FE80::1' IDENTIFIED BY 'x' REQUIRE SUBJECT '/CN=a' AND ISSUER '/CN=b' CIPHER 'c'
CREATE USER b IDENTIFIED BY 'x' REQUIRE SSL X509
CREATE USER b IDENTIFIED BY 'x' REQUIRE SUBJECT '/CN=a' SUBJECT '/CN=b'
CREATE USER IF NOT EXISTS a@'10.1.%' IDENTIFIED BY 'z', c@LOCALHOST IDENTIFIED BY 'x'
SHOW WARNINGS
SELECT user, host FROM mysql.user WHERE user IN ('a', 'b', 'c') ORDER BY user, host
SELECT Host, ssl_type, x509_subject, x509_issuer, ssl_cipher FROM mysql.user WHERE User = 'b'
SHOW CREATE USER a@'10.1.%'
SHOW CREATE USER b@'fe80::1'
SHOW CREATE USER nobody
ALTER USER a@'10.1.%' REQUIRE X509
ALTER USER a@'10.1.%' IDENTIFIED BY 'z'
SHOW CREATE USER a@'10.1.%'
ALTER USER IF EXISTS nobody IDENTIFIED BY 'x'
SHOW WARNINGS
GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO a@'10.1.%'
GRANT PROCESS, REPLICATION CLIENT ON *.* TO a
GRANT BINLOG_ADMIN, CONNECTION_ADMIN, REPLICATION_SLAVE_ADMIN ON *.* TO a
GRANT PROCESS ON *.* TO a@'10.2.%'
SHOW GRANTS FOR a
SHOW GRANTS FOR a@'10.1.%'
SHOW GRANTS FOR a@'10.2.%'
SELECT grantee, privilege_type FROM information_schema.user_privileges WHERE grantee LIKE '%10.1%'
REVOKE REPLICATION SLAVE, REPLICATION CLIENT ON *.* FROM a@'10.1.%'
SHOW GRANTS FOR a@'10.1.%'
REVOKE PROCESS ON *.* FROM nobody
DROP USER a, nobody
DROP USER a, a@'10.1.%', b@'fe80::1', c@localhost
SELECT user FROM mysql.user WHERE user IN ('a', 'b', 'c')
""".strip().splitlines()


OF_ITSELF = """
ALTER USER app REQUIRE NONE
ALTER USER app IDENTIFIED BY 'x' REQUIRE NONE
ALTER USER app IDENTIFIED BY 'x' RETAIN CURRENT PASSWORD
ALTER USER app DISCARD OLD PASSWORD
SET PASSWORD = 'x' RETAIN CURRENT PASSWORD
SET PASSWORD FOR app = 'x'
ALTER USER app IDENTIFIED BY 'x'
""".strip().splitlines()
"""What a user without rights asks for its own account."""


def order(on: pymysql.Connection[Any], port: int) -> list[str]:
    """The accounts by which a client from 127.0.0.1 is let in, each dropped for the next."""
    found = []
    while True:
        try:
            client = connect(port, "app", "x")
        except pymysql.err.OperationalError as error:
            assert error.args[0] == 1045  # noqa: PT017 - the end of the list
            return found
        with client:
            ((_, rows),) = [answer(client, "SELECT CURRENT_USER()")]
        found.append(rows[0][0].partition("@")[2])
        answer(on, f"DROP USER 'app'@'{found[-1]}'")


def test_user_management_statements_give_the_same_results_as_on_a_mysql_server(
    world: World, modern: Installation
) -> None:
    """Statements, lists and errors; and who is let in from where."""
    server = world.server(modern, "reference", server_id=77)
    node = world.cluster(count=1).nodes[0]
    theirs, ours = connect(server.port, ADMIN_USER, ADMIN_PASSWORD), operator_at(node)
    with theirs, ours:
        for sql in STATEMENTS:
            assert answer(ours, sql) == answer(theirs, sql), sql
        for host in HOSTS:
            for on in (theirs, ours):
                answer(on, f"CREATE USER 'app'@'{host}' IDENTIFIED BY 'x'")
        found = order(ours, node.listen_port)
        assert found == order(theirs, server.port)
        assert len(found) == len(HOSTS) - 2
        for on in (theirs, ours):
            answer(on, "CREATE USER app IDENTIFIED BY 'x'")
        with connect(server.port, "app", "x") as there, connect(node.listen_port, "app", "x") as on:
            for sql in OF_ITSELF:
                assert answer(on, sql) == answer(there, sql), sql


def test_changing_the_listener_user_keeps_the_old_user_until_it_is_dropped(world: World, modern: Installation) -> None:
    """The one that replicas log in as stays until it is dropped; then its dumps end at once."""
    source = world.server(modern, "source", server_id=1)
    cluster = world.cluster(count=1)
    node = cluster.nodes[0]
    source.execute("CREATE DATABASE shop")
    cluster.start_receiver(source)
    cluster.wait_for_gtids(source.gtid_executed(), source)
    node.start_listener()
    login = {"port": node.listen_port, "user": LISTENER_USER, "password": LISTENER_PASSWORD}
    with RawReader(**login) as before, operator_at(node) as operator:
        with RawReader(**login, server_id=991) as after:
            for dump in (before, after):
                wait_for(lambda dump=dump: dump.seen.transactions, what="the dump to begin")
            assert answer(operator, f"DROP USER {OPERATOR}") == 1105
            assert answer(operator, f"DROP USER {LISTENER_USER}") == ([], [])
            for dump in (before, after):
                wait_for(lambda dump=dump: not dump.is_alive, what="the dump to end")
        with pytest.raises(pymysql.err.OperationalError, match="Access denied"):
            connect(node.listen_port, LISTENER_USER, LISTENER_PASSWORD)
