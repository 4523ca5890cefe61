"""conf/proxysql.sql and its script, with stand-ins for ProxySQL and the nodes."""

import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import proxysql_admin
from tests.support.installations import REPOSITORY

pytestmark = pytest.mark.process

FIRST, SECOND = "10.0.0.11:3306", "10.0.0.12:3306"
CURL = """
case "$*" in
    *//10.0.0.1:*) exit 7 ;;
    *//10.0.0.2:*) echo '{"message":"no leader"}503' ;;
    *"/primary/$PRIMARY") echo 200 ;;
    *"/primary/"$UNSURE) echo 503 ;;
    *) echo '{"code":"not-primary"}503' ;;
esac
"""
"""The first node is down, the second has no leader, and the third answers as the test chooses."""


class Proxy:
    """The stand-in for ProxySQL, set up by conf/proxysql.sql."""

    def __init__(self, directory: Path) -> None:
        self.database = directory / "admin.db"
        client = shlex.join([sys.executable, "-I", "-S", proxysql_admin.__file__])
        for name, script in {"curl": CURL, "mysql": f'exec {client} "$@"'}.items():
            (directory / name).write_text(f"#!/bin/sh\n{script}\n")
            (directory / name).chmod(0o755)
        proxysql_admin.create(self.database)
        self.execute((REPOSITORY / "conf/proxysql.sql").read_text())

    def execute(self, statements: str) -> list[str]:
        return proxysql_admin.execute(self.database, statements)

    def in_use(self, column: str = "hostname || ':' || port") -> list[str]:
        return self.execute(f"SELECT {column} FROM runtime_mysql_servers WHERE hostgroup_id = 10")

    def run_script(self, primary: str = "nobody", *, unsure: str = "nobody") -> list[str]:
        """Run the script as the scheduler does, and return the servers that are then in use.

        `unsure` is a shell pattern for the servers about which no node can tell.
        """
        group, nodes, _, *rest = self.execute(
            ";".join(f"SELECT arg{n} FROM runtime_scheduler WHERE arg{n} NOT NULL" for n in "12345")
        )
        command = [REPOSITORY / "conf/proxysql-primary.sh", group, nodes, self.database, *rest]
        path = f"{self.database.parent}:/usr/bin:/bin"
        environment = {"PATH": path, "PRIMARY": primary, "UNSURE": unsure}
        subprocess.run(command, env=environment, check=True, timeout=60)
        return self.in_use()


@pytest.fixture
def proxy(tmp_path: Path) -> Proxy:
    return Proxy(tmp_path)


def test_failover_finds_the_primary_after_proxysql_deleted_the_offline_rows(proxy: Proxy) -> None:
    assert proxy.in_use() == []
    for primary in (FIRST, SECOND, FIRST):
        proxy.execute("SAVE MYSQL SERVERS FROM RUNTIME")
        assert proxy.run_script(primary) == [primary]
    candidates = proxy.execute("SELECT status FROM runtime_mysql_servers WHERE hostgroup_id = 11")
    assert candidates == ["ONLINE", "ONLINE"]


def test_the_primary_is_dropped_only_when_a_node_rules_it_out(proxy: Proxy) -> None:
    assert proxy.run_script(FIRST) == [FIRST]
    assert proxy.run_script(unsure="*") == [FIRST]
    assert proxy.run_script(unsure=FIRST) == [FIRST]
    assert proxy.run_script(unsure=SECOND) == []
    assert proxy.run_script(unsure="*") == []


def test_a_restart_keeps_the_last_primary_and_the_scheduler(proxy: Proxy) -> None:
    proxy.run_script(FIRST)
    proxy.execute("SAVE MYSQL SERVERS TO DISK")
    proxy.run_script(SECOND)
    proxysql_admin.restart(proxy.database)
    assert proxy.run_script(unsure="*") == [SECOND]
    assert proxy.run_script(FIRST) == [FIRST]


def test_a_new_primary_gets_the_settings_of_its_candidate_row(proxy: Proxy) -> None:
    proxy.run_script(FIRST)
    proxy.execute("UPDATE mysql_servers SET use_ssl = 1 WHERE hostgroup_id = 11")
    proxy.run_script(SECOND)
    assert proxy.in_use("use_ssl") == ["1"]


def test_nothing_is_loaded_while_the_primary_stays_the_same(proxy: Proxy) -> None:
    """ProxySQL has shunned the primary, and an administrator is about to rewrite the table."""
    proxy.run_script(FIRST)
    proxy.execute("UPDATE runtime_mysql_servers SET status = 'SHUNNED'; DELETE FROM mysql_servers")
    assert proxy.run_script(FIRST) == [FIRST]
    assert proxy.in_use("status") == ["SHUNNED"]


def test_a_scheduler_row_without_a_hostgroup_of_candidates_keeps_working(proxy: Proxy) -> None:
    proxy.execute("UPDATE runtime_scheduler SET arg4 = NULL")
    proxy.execute("UPDATE mysql_servers SET hostgroup_id = 10, status = 'OFFLINE_HARD'")
    for primary in (FIRST, SECOND):
        assert proxy.run_script(primary) == [primary]
