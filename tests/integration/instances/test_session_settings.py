"""The sessions of kingbus work alike whatever a server's defaults and `init_connect` impose."""

from collections.abc import Callable
from contextlib import closing
from functools import partial

import pytest
import trio

from kingbus.base.inputs.addresses import Address
from kingbus.base.pb.command_pb2 import TlsOptions
from kingbus.base.security.secrets import Secret
from kingbus.mysql.servers.connection import SourceConnection
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.server import OperatorAccount
from kingbus.mysql.servers.server_info import SourceInfo
from kingbus.recover.undo.session import Session
from tests.support.installations import MARIADB, MYSQL_57, MYSQL_80, Installation
from tests.support.servers import (
    ADMIN_PASSWORD,
    ADMIN_USER,
    REPLICATION_PASSWORD,
    REPLICATION_USER,
    MySQLServer,
    mariadb,
    modern,
    old,
    release,
)
from tests.support.world import World

pytestmark = pytest.mark.mysql

DEFAULTS = (
    "autocommit = 0",
    "completion_type = 'RELEASE'",
    "sql_select_limit = 1",
    "max_join_size = 1",
    "sql_safe_updates = 1",
    "sql_auto_is_null = 1",
    "sql_quote_show_create = 0",
    "time_zone = '+09:00'",
    "wait_timeout = 20",
    "lock_wait_timeout = 1",
    "net_write_timeout = 600",
)
INIT_CONNECT = (
    "SET NAMES latin1; SET sql_select_limit = 0;"
    " SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED;"
    " START TRANSACTION; INSERT INTO shop.logins VALUES (NULL)"
)
EXPECTED = {
    "autocommit": "ON",
    "character_set_results": "utf8mb4",
    "completion_type": "NO_CHAIN",
    "lock_wait_timeout": "60",
    "net_write_timeout": "600",
    "sql_auto_is_null": "OFF",
    "sql_mode": "",
    "sql_quote_show_create": "ON",
    "sql_safe_updates": "OFF",
    "time_zone": "+00:00",
    "wait_timeout": "28800",
}
READ_ONLY_TRANSACTION = 1792


async def ask_as_receiver(server: MySQLServer) -> SourceInfo:
    connection = await SourceConnection.open(
        f"{server.host}:{server.port}",
        user=REPLICATION_USER,
        password=Secret(REPLICATION_PASSWORD),
        tls=TlsOptions(),
        is_trusted=True,
    )
    with closing(connection):
        info = await connection.ask(replica_uuid="0" * 32, heartbeat_seconds=1)
        # The transaction of `init_connect` would hold a metadata lock for as long as the dump.
        server.execute("TRUNCATE shop.logins")
        return info


@pytest.mark.parametrize(
    "installed",
    [
        modern,
        mariadb,
        pytest.param(old, marks=pytest.mark.thorough),
        pytest.param(partial(release, MYSQL_57), marks=pytest.mark.thorough, id=MYSQL_57),
        pytest.param(partial(release, MYSQL_80), marks=pytest.mark.thorough, id=MYSQL_80),
    ],
)
def test_relay_sessions_override_global_defaults_such_as_sql_mode(
    world: World, installed: Callable[[], Installation]
) -> None:
    server = world.server(installed(), "server", server_id=5)
    address = f"{server.host}:{server.port}"
    server.execute("SET SESSION lock_wait_timeout = 10")
    server.execute("CREATE DATABASE shop")
    server.execute("CREATE TABLE shop.logins (id INT AUTO_INCREMENT PRIMARY KEY)")
    server.execute(f"GRANT SELECT, INSERT ON shop.* TO {REPLICATION_USER}")
    usual = trio.run(ask_as_receiver, server)
    is_mariadb = installed().name == MARIADB
    mode = "ORACLE,EMPTY_STRING_IS_NULL" if is_mariadb else "ANSI,NO_BACKSLASH_ESCAPES"
    for setting in (*DEFAULTS, f"sql_mode = '{mode}'"):
        server.execute(f"SET GLOBAL {setting}")
    other_channel = "; SET default_master_connection = 'other'" if is_mariadb else ""
    server.execute("SET GLOBAL init_connect = %s", INIT_CONNECT + other_channel)

    assert trio.run(ask_as_receiver, server).variables.keys() == usual.variables.keys()
    with closing(
        OperatorAccount(REPLICATION_USER, Secret(REPLICATION_PASSWORD)).create_server_connection(address)
    ) as session:
        found = dict(session.rows("SHOW SESSION VARIABLES"))
        assert {name: found[name] for name in EXPECTED} == EXPECTED
        assert found.get("tx_isolation", found.get("transaction_isolation")) == "REPEATABLE-READ"
        assert not found.get("default_master_connection")
        # MySQL before 8.0 commits the transaction of `init_connect` by itself.
        logins = int(installed().version < (8,))
        assert session.rows("SELECT COUNT(*) FROM shop.logins") == [(logins,)]

    # A fence stops an undo, but not the commands that administer the server.
    server.execute("SET GLOBAL TRANSACTION READ ONLY")
    password = Secret(ADMIN_PASSWORD)
    with closing(OperatorAccount(ADMIN_USER, password).create_server_connection(address)) as session:
        session.ask("INSERT INTO shop.logins VALUES (NULL)")
    assert server.value("SELECT COUNT(*) FROM shop.logins") == logins + 1
    with (
        closing(Session(Address.parse(address), user=ADMIN_USER, password=password)) as undo,
        pytest.raises(ServerRefusedError) as refusal,
    ):
        undo.run("DELETE FROM shop.logins")
    assert refusal.value.code == READ_ONLY_TRANSACTION
