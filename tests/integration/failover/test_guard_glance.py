"""The guard's cheap polls see the same as whole looks, at real servers."""

import math
from contextlib import closing
from functools import partial

import pytest

from kingbus.base.pb.command_pb2 import TlsOptions
from kingbus.base.security.secrets import Secret
from kingbus.failover.guard import glance
from kingbus.mysql.servers.connection import SourceConnection
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.server import OperatorAccount
from tests.support import installations, servers
from tests.support.scenes.failover import address
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER
from tests.support.world import World

pytestmark = [pytest.mark.mysql, pytest.mark.thorough]

SERVERS = {
    "mariadb": (servers.mariadb, "master"),
    "mysql": (servers.modern, "source"),
    "mysql-5.7": (partial(servers.release, installations.MYSQL_57), "master"),
}


@pytest.mark.parametrize("name", SERVERS)
def test_a_changed_setting_or_a_new_login_ends_the_glances(world: World, name: str, monkeypatch):
    monkeypatch.setattr(glance, "LOOK_SECONDS", math.inf)
    installation, word = SERVERS[name]
    plugin = () if name == "mariadb" else (f"plugin_load_add=semisync_{word}.so",)
    server = world.server(installation(), "db", server_id=1, extra=plugin)
    account = OperatorAccount(user=ADMIN_USER, password=Secret(ADMIN_PASSWORD))
    with closing(account.create_server_connection(address(server))) as login:
        glancer = glance.Glancer(login)
        for statement, is_glance in (
            ("CREATE DATABASE shop", True),
            ("SET GLOBAL sync_binlog = 7", False),
            (f"SET GLOBAL rpl_semi_sync_{word}_timeout = 1", False),
            (f"SET GLOBAL rpl_semi_sync_{word}_enabled = ON", False),
            ("CREATE DATABASE ends_the_wait_for_replicas", False),
            ("SET GLOBAL read_only = ON", False),
            ("SET GLOBAL server_id = 5", False),
        ):
            for _ in range(3):
                glancer.read()
            assert glancer.has_glanced
            server.execute(statement)
            assert glancer.read() == look(login), statement
            assert glancer.has_glanced == is_glance, statement
        login.close()
        look(login)
        glancer.read()
        assert not glancer.has_glanced


@pytest.mark.parametrize("name", SERVERS)
def test_a_look_with_kept_variables_sees_what_a_whole_one_sees(world: World, name: str, monkeypatch):
    monkeypatch.setattr(glance, "LOOK_SECONDS", 0.0)
    monkeypatch.setattr(glance, "VARIABLES_SECONDS", math.inf)
    installation, word = SERVERS[name]
    server = world.server(installation(), "db", server_id=1)
    account = OperatorAccount(user=ADMIN_USER, password=Secret(ADMIN_PASSWORD))
    install = [] if name == "mariadb" else [f"INSTALL PLUGIN rpl_semi_sync_{word} SONAME 'semisync_{word}.so'"]
    with (
        closing(account.create_server_connection(address(server))) as login,
        closing(account.create_server_connection(address(server))) as other,
    ):
        glancer = glance.Glancer(login)
        for statement, reads_all in (
            ("CREATE DATABASE shop", False),
            *((each, True) for each in install),
            ("SET GLOBAL read_only = ON", True),
            ("FLUSH TABLES WITH READ LOCK", False),
            ("UNLOCK TABLES", False),
            (
                f"CHANGE {word.replace('source', 'replication source')} TO {word}_host = '127.0.0.1', {word}_port = 1",
                True,
            ),
            ("SET GLOBAL sync_binlog = 7", True),
        ):
            for _ in range(3):
                glancer.read()
            other.ask(statement)
            login.close()
            assert glancer.read() == look(login), statement
            assert glancer.has_read_all == reads_all, statement


@pytest.mark.parametrize("name", SERVERS)
async def test_the_leaders_poll_sees_what_show_variables_sees(world: World, name: str):
    installation, word = SERVERS[name]
    server = world.server(installation(), "db", server_id=1)
    plugin, prefix = f"rpl_semi_sync_{word}", f"SET GLOBAL rpl_semi_sync_{word}"
    statements = [f"{prefix}_timeout = 1", f"{prefix}_wait_point = AFTER_COMMIT", f"{prefix}_enabled = ON"]
    statements += [f"{prefix}_enabled = OFF", "SET GLOBAL read_only = ON"]
    if name != "mariadb":
        statements = [f"INSTALL PLUGIN {plugin} SONAME 'semisync_{word}.so'", *statements, f"UNINSTALL PLUGIN {plugin}"]
    password = Secret(ADMIN_PASSWORD)
    opened = await SourceConnection.open(address(server), user=ADMIN_USER, password=password, tls=TlsOptions())
    account = OperatorAccount(user=ADMIN_USER, password=password)
    with closing(opened), closing(account.create_server_connection(address(server))) as login:
        for statement in statements:
            await opened.pulse()
            server.execute(statement)
            poll = await opened.pulse()
            assert (poll.semi_sync, poll.read_only) == (login.semi_sync(), not look(login).is_writable), statement
