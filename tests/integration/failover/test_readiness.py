"""`kingbus doctor --as USER`: its advice, followed as printed, makes a site ready."""

import json
import re
import subprocess
from typing import Any

import pytest

from tests.support import servers
from tests.support.cluster import KingbusCluster, run_kingbus
from tests.support.installations import MARIADB, MYSQL_9, MYSQL_57, MYSQL_80
from tests.support.manual import DBA, statements, text_of, typed_parts
from tests.support.rejoins import address, ask
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, REPLICATION_PASSWORD, MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

thorough = pytest.mark.thorough


def command(cluster: KingbusCluster, *words: str) -> subprocess.CompletedProcess[str]:
    admin = cluster.leader().admin_url
    environment = {"KINGBUS_ADMIN": admin, "KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD}
    return run_kingbus(*words, environment=environment, seconds=120)


def readiness(cluster: KingbusCluster) -> dict[str, Any]:
    """Run the command that the checklist shows, and return its report as JSON."""
    ((_, line),) = typed_parts(text_of("readiness"))
    words = line.removeprefix("kingbus ").split()
    (found,) = json.loads(command(cluster, *words, "--json").stdout)["readiness"]
    return dict(found)


def unready(cluster: KingbusCluster) -> list[str]:
    return [each["step"] for each in readiness(cluster)["steps"] if not each["ready"]]


def block(output: str, server: MySQLServer, heading: str) -> list[str]:
    """Read the indented lines that the doctor prints for a server under this heading."""
    section = output.partition(f"\n{address(server)} (")[2].partition("\n\n")[0] + "\n"
    found = re.search(rf"^  {heading}.*\n((?:    .*\n)+)", section, re.MULTILINE)
    return [line.strip() for line in found[1].splitlines()] if found else []


def run_statements(output: str, server: MySQLServer) -> None:
    with server.connect() as session, session.cursor() as cursor:
        for statement in block(output, server, "Run on this server"):
            cursor.execute(statement)


def state_of(server: MySQLServer) -> object:
    variables = dict(ask(server, "SHOW GLOBAL VARIABLES"))
    return variables, ask(server, f"SHOW GRANTS FOR {DBA}"), ask(server, "SHOW PLUGINS")


@pytest.mark.parametrize("name", [MARIADB, *(pytest.param(e, marks=thorough) for e in (MYSQL_9, MYSQL_80, MYSQL_57))])
def test_suggested_settings_and_grants_make_servers_pass_the_readiness_check(world: World, name: str) -> None:
    named = {MYSQL_9: servers.modern, MARIADB: servers.mariadb}
    installation = named[name]() if name in named else servers.release(name)
    untidy = ["binlog_row_image=MINIMAL", "sync_binlog=0", "innodb_flush_log_at_trx_commit=2"]
    untidy += ["log_slave_updates=OFF", "binlog_format=MIXED"] if name == MARIADB else []
    source = world.server(installation, "db1", server_id=1, extra=untidy)
    standby = world.server(installation, "db2", server_id=2, extra=untidy)
    source.execute("CREATE USER %s IDENTIFIED BY %s", DBA, ADMIN_PASSWORD)
    if name in {MYSQL_9, MYSQL_80}:  # a persisted value takes precedence over my.cnf
        source.execute("SET PERSIST binlog_row_image = NOBLOB, PERSIST sync_binlog = 100")
    cluster = world.cluster(count=1)
    cluster.start_receiver(source, flavor="mariadb" if name == MARIADB else "mysql")
    cluster.start_listeners()
    standby.change_source(host=source.host, port=source.port)
    standby.start_replica()
    standby.wait_for_gtids(source.gtid_executed())
    listener = f"127.0.0.1:{cluster.leader().listen_port}"
    words = ("instance", "add", address(standby), "--as", ADMIN_USER, "--listener", listener)
    added = command(cluster, *words)
    assert added.returncode == 0, added
    assert ("log_slave_updates=OFF" in added.stderr) == (name == MARIADB), added

    before = [state_of(each) for each in (source, standby)]
    done = command(cluster, "doctor", "--as", DBA)
    assert (done.returncode, done.stdout.count("NOT READY")) == (1, 3), done
    assert not done.stdout.startswith("OK")
    assert done.stdout.count("BLOCKS failover: innodb_flush_log_at_trx_commit is 2") == 2, done
    assert [state_of(each) for each in (source, standby)] == before

    for server in (standby, source):
        run_statements(done.stdout, server)
        heading, *lines = block(done.stdout, server, "Make sure that its my.cnf")
        assert heading == "[mysqld]"
        server.set_extra([*untidy, *lines])
        server.restart()
    standby.start_replica()  # the tests' servers have skip_replica_start
    # Only now may the operator see that the relay's account lacks the reserved connection.
    assert "repeat this command" in done.stdout
    output = command(cluster, "doctor", "--as", DBA).stdout
    for server in (standby, source):
        run_statements(output, server)
    wait_for(lambda: not unready(cluster), what="readiness", explain=lambda: readiness(cluster))
    left = [each["shortfalls"] for each in readiness(cluster)["servers"]]
    assert all(each["is_advice"] and name == MYSQL_57 for own in left for each in own), left

    switched = command(cluster, "source", "semi-sync", "on", "--as", DBA)
    assert (switched.returncode, "promot" in switched.stderr) == (0, False), switched
    done = command(cluster, "doctor", "--as", DBA)
    assert (done.returncode, "commits are safe" in done.stdout) == (0, True), done
    lines = block(done.stdout, source, "Make sure that its my.cnf")
    assert ("rpl_semi_sync_master_enabled = ON" in lines) == (name in {MARIADB, MYSQL_57})
    source.execute("CREATE DATABASE shop")
    source.kill9()
    assert "relay" in unready(cluster)
    promoted = command(cluster, "source", "failover", "--to", address(standby), "--as", DBA)
    assert promoted.returncode == 0, promoted


@thorough
@pytest.mark.parametrize("flavor", ["MariaDB", "MySQL"])
def test_the_manuals_grants_pass_the_readiness_check(world: World, flavor: str) -> None:
    installation = servers.mariadb() if flavor == "MariaDB" else servers.modern()
    durable = ["sync_binlog=1", "innodb_flush_log_at_trx_commit=1"]
    source = world.server(installation, "db1", server_id=1, extra=durable)
    standby = world.server(installation, "db2", server_id=2, extra=durable)
    for server in (source, standby):
        for statement in ("SET sql_log_bin = 0", "DROP USER repl"):
            server.execute(statement)
    for page in ("quickstart", "guard"):
        (text,) = (text for _, text in typed_parts(text_of(page)) if text.startswith(f"-- {flavor}"))
        text = text.replace("...", REPLICATION_PASSWORD).replace("guard-password", ADMIN_PASSWORD)
        for statement in statements(text):
            source.execute(statement)
            standby.execute(statement)
    cluster = world.cluster(count=1)
    cluster.start_receiver(source, flavor=flavor.lower())
    cluster.start_listeners()
    standby.change_source(host=source.host, port=source.port)
    standby.start_replica()
    standby.wait_for_gtids(source.gtid_executed())
    added = command(cluster, "instance", "add", address(standby), "--as", "guard")
    assert added.returncode == 0, added

    output = command(cluster, "doctor", "--as", "guard").stdout
    assert f"\n{address(standby)} (candidate" in output, output
    assert "BLOCKS" not in output, output
    assert "GRANT" not in output, output
