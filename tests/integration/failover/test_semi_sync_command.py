"""`source semi-sync on|off`: no commit fails because of the one, or is lost through the other."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress

import pymysql
import pytest

from kingbus.base.security.secrets import Secret
from kingbus.failover.shared import statements
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.semi_sync import LOSSLESS_SEMI_SYNC_SETTINGS
from kingbus.mysql.servers.server import OperatorAccount
from tests.support import servers
from tests.support.cluster import run_kingbus
from tests.support.installations import MARIADB, MYSQL_9, MYSQL_57, MYSQL_80
from tests.support.rejoins import Pair, address, ask
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

PERSISTED = "SELECT * FROM performance_schema.persisted_variables"


class Lone(Pair):
    """Without a replica."""

    def _add_replica(self) -> None:
        pass

    def switch(self, *words: str) -> str:
        done = self.run("semi-sync", *words, user="promoter")
        assert done.returncode == 0, done
        assert self.semi_sync(self.source) == (words[0] == "on")
        return done.stdout + done.stderr

    def relay(self) -> tuple[bool, bool]:
        status = self.cluster.leader().get("/binlog/syncer/status")
        return status["semi_sync"], bool(status["commits_are_safe"])

    def switch_under_writes(self, word: str) -> None:
        """A writer ends at its first error, which leaves a gap in their numbers."""
        first = next(self._numbers)
        with self.writing():
            self.switch(word)
        assert self.confirmed >= set(range(first + 1, next(self._numbers)))
        assert self.relay() == (word == "on", word == "on")

    def switch_off_stuck(self, *words: str, is_admin: bool) -> str:
        """None of the waiting commits is confirmed, and later ones are."""
        confirmed = set(self.confirmed)
        with ExitStack() as stack:
            self.stuck_writers(stack, is_admin=is_admin)
            printed = self.switch("off", *words)
        assert self.confirmed == confirmed
        assert self.write(self.source)
        return printed


@pytest.mark.parametrize(
    "name", [MYSQL_9, *(pytest.param(each, marks=pytest.mark.thorough) for each in (MARIADB, MYSQL_80, MYSQL_57))]
)
def test_semi_sync_can_be_enabled_and_disabled_under_write_load(world: World, name: str) -> None:
    estate = Lone(world, name)
    source, node = estate.source, estate.cluster.leader()
    estate.switch_under_writes("off")
    if not estate.is_mariadb:
        ask(source, f"UNINSTALL PLUGIN {estate.prefix}")
    estate.switch_under_writes("on")

    assert run_kingbus("source", "stop", environment=estate.environment()).returncode == 0
    refused = estate.run("semi-sync", "on", user="promoter")
    assert "the receiver is stopped" in refused.stderr, refused
    estate.switch_off_stuck(is_admin=False)
    assert estate.relay() == (False, False)

    assert run_kingbus("source", "start", environment=estate.environment()).returncode == 0
    estate.switch("on")
    environment = estate.environment()
    estate.environment = lambda: environment
    node.kill9()
    refused = estate.run("semi-sync", "off", user="promoter")
    assert "semi-sync off HOST:PORT --as promoter" in refused.stderr, refused
    assert "relay does not answer" in estate.switch_off_stuck(address(source), is_admin=True)
    if name in {MYSQL_9, MYSQL_80}:
        assert not ask(source, PERSISTED)
        source.kill9()
        assert estate.write(source.start())
        assert not estate.semi_sync(source)


@pytest.mark.parametrize("word", ["source", "master"], ids=["mysql", "mariadb"])
def test_semi_sync_off_unblocks_the_source_without_relay_credentials(world: World, word: str) -> None:
    """MySQL has semi-sync in its configuration too. On MariaDB, what waits is a GRANT."""
    is_mysql, prefix = word == "source", f"rpl_semi_sync_{word}"
    extra = ["plugin_load_add=semisync_source.so"] if is_mysql else []
    extra += [f"{prefix}_enabled=ON", f"{prefix}_timeout=1", "max_connections=10"]
    installation = servers.modern() if is_mysql else servers.mariadb()
    source = world.server(installation, "source", server_id=1, extra=extra)
    source.execute("CREATE USER app")
    with closing(
        OperatorAccount(ADMIN_USER, Secret(ADMIN_PASSWORD)).create_server_connection(address(source))
    ) as server:
        server.execute_statements(statements.enable_semi_sync_statements(look(server), LOSSLESS_SEMI_SYNC_SETTINGS))
    logins = world.directory / "logins.json"
    logins.write_text("{")
    environment = {
        "KINGBUS_LOGINS": str(logins),
        "KINGBUS_TOKEN_FILE": str(world.directory / "missing"),
        "KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD,
    }
    with ThreadPoolExecutor(1) as pool, ExitStack() as stack:
        stack.callback(source.kill9)
        statement = "CREATE DATABASE stuck" if is_mysql else "GRANT SELECT ON stuck.* TO app"
        waiting = pool.submit(stack.enter_context(source.connect()).query, statement)
        wait_for(lambda: "ACK" in str(ask(source, "SHOW PROCESSLIST")), what="the commit to wait")
        idle = []
        with suppress(pymysql.err.OperationalError):
            while True:
                idle.append(stack.enter_context(source.connect(user="app", password="")))
        words = ("source", "semi-sync", "off", address(source), "--as", ADMIN_USER)
        done = run_kingbus(*words, environment=environment)
        assert done.returncode == 0, done
        assert isinstance(waiting.exception(timeout=60), pymysql.err.OperationalError)
        idle[0].query("DO 1")
        source.execute("CREATE DATABASE free")
        if is_mysql:
            assert source.execute(PERSISTED) == ((f"{prefix}_enabled", "OFF"),)
