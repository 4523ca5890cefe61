"""The statements for a relay-only site's account log no password, and stop no replica that lacks the administrator."""

from contextlib import closing

import pytest

from kingbus.base.security.secrets import Secret
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.server import OperatorAccount
from kingbus.setup.folder.site import Account
from kingbus.setup.running import logged_accounts
from tests.support import servers, workload
from tests.support.installations import MYSQL_80
from tests.support.world import World

pytestmark = pytest.mark.mysql

PASSWORD = "the-Password_1"
ADMINISTRATOR = (
    "SET sql_log_bin = 0",
    "CREATE ROLE provider",
    "GRANT SELECT, INSERT, REPLICATION SLAVE, REPLICATION CLIENT, CREATE USER ON *.* TO provider WITH GRANT OPTION",
    "CREATE USER admin IDENTIFIED BY 'admin-secret' DEFAULT ROLE provider",
    "SET sql_log_bin = 1",
)


@pytest.mark.parametrize(("partial_revokes", "is_restricted"), [("OFF", False), ("ON", False), ("ON", True)])
def test_a_repeated_creation_by_an_administrator_with_a_role(
    world: World, partial_revokes: str, is_restricted: bool
) -> None:
    source = world.server(
        servers.release(MYSQL_80), "source", server_id=1, extra=[f"partial_revokes={partial_revokes}"]
    )
    replica = world.server(servers.release(MYSQL_80), "replica", server_id=2)
    workload.make_tables(source)
    restriction = ["REVOKE INSERT ON mysql.* FROM provider"] if is_restricted else []
    for statement in (*ADMINISTRATOR[:-1], *restriction, ADMINISTRATOR[-1]):
        source.execute(statement)
    replica.change_source(host=source.host, port=source.port, user="admin", password="admin-secret")
    replica.start_replica()

    operator, account = OperatorAccount(user="admin", password=Secret("admin-secret")), Account("r", Secret(PASSWORD))
    with closing(operator.create_server_connection(f"{source.host}:{source.port}")) as server:
        for _ in range(2):
            logged_accounts.create(server, account, look(server))
        logged_accounts.set_password(server, account)

    assert all(PASSWORD.encode() not in source.binlog_path(name).read_bytes() for name in source.binlog_files())
    replica.wait_for_gtids(source.gtid_executed())
    with replica.connect(user=account.name, password=PASSWORD) as connection, connection.cursor() as cursor:
        cursor.execute("SHOW GRANTS")
        assert "REPLICATION SLAVE" in str(cursor.fetchall())
