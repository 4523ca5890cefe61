"""Percona Toolkit and gh-ost watch the relay's replicas, with the commands of the manual.

The tests are skipped without the tools: `scripts/servers --only percona-toolkit` fetches the first, and `GH_OST` names
the program gh-ost.
"""

import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pymysql
import pytest

from tests.support import installations, processes, servers, skips
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusCluster, KingbusNode, run_kingbus
from tests.support.installations import MARIADB, MYSQL_80, Installation, MissingServerError
from tests.support.manual import block, text_of
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

PASSWORD = "only-the-orders-1"
DIFFERS = 16
"""The bit in pt-table-checksum's exit status."""
FLAVORS = [pytest.param(flavor, marks=pytest.mark.thorough) for flavor in (MYSQL_80, MARIADB)]
"""Percona Toolkit 3.2 needs SHOW SLAVE STATUS, which MySQL 8.4 has removed."""


def commands(heading: str, number: int = 0) -> str:
    return block(text_of("tools"), heading, "sh", number)


def installation_of(flavor: str) -> Installation:
    return servers.mariadb() if flavor == MARIADB else servers.release(flavor)


def toolkit(name: str) -> list[str]:
    try:
        *before, path = installations.online_schema_change()
    except MissingServerError as error:
        skips.lacks(str(error))
    return [*before, str(Path(path).with_name(name))]


def relayed_shop(world: World, installation: Installation, *, nodes: int) -> tuple[MySQLServer, KingbusCluster]:
    """Start a source with two tables, and a relay whose user `orders` gets only one of them."""
    source = world.server(installation, "source", server_id=1)
    source.execute("CREATE DATABASE shop")
    for table in "orders", "cards":
        source.execute(f"CREATE TABLE shop.{table} (id INT PRIMARY KEY, total INT)")
        rows = ",".join(f"({number}, 1)" for number in range(500))
        source.execute(f"INSERT INTO shop.{table} VALUES {rows}")
        source.execute(f"ANALYZE TABLE shop.{table}")  # the tools plan their chunks by statistics
    cluster = world.cluster(count=nodes, lasting_leader=nodes > 1)
    cluster.start_listeners()
    cluster.start_receiver(source, flavor="mariadb" if installation.name == MARIADB else "mysql")
    wait_for(lambda: cluster.leader().receiver_status()["status"] == "running", what="the receiver")
    secret = world.directory / "password"
    secret.write_text(PASSWORD)
    options = "--role", "replication", "--tables", "shop.orders", "--accept-cascades", "--password-file", str(secret)
    created = cluster.leader().command("user", "create", "orders", *options)
    assert created.returncode == 0, created.stderr
    return source, cluster


def add_replica(world: World, source: MySQLServer, node: KingbusNode, number: int) -> MySQLServer:
    """Start a direct replica, and move it to this node."""
    replica = world.server(source.installation, f"replica{number}", server_id=number)
    replica.change_source(host=source.host, port=source.port)
    replica.start_replica()
    replica.wait_for_gtids(source.gtid_executed())
    added = run_kingbus(
        *("instance", "add", f"{replica.host}:{replica.port}", "--as", ADMIN_USER),
        *("--listener", node.listen_address),
        environment={"KINGBUS_ADMIN": node.admin_url, "KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD},
    )
    assert added.returncode == 0, added.stderr
    replica.wait_for_gtids(source.gtid_executed())
    return replica


def filtered_replica(world: World, source: MySQLServer, node: KingbusNode) -> MySQLServer:
    replica = world.server(source.installation, "filtered", server_id=9)
    replica.change_source(host=node.host, port=node.listen_port, user="orders", password=PASSWORD)
    replica.start_replica()
    replica.wait_for_gtids(source.gtid_executed())
    return replica


def columns(server: MySQLServer) -> list[str]:
    return [row[0] for row in server.execute("SHOW COLUMNS FROM shop.orders")]


@dataclass(frozen=True)
class Shell:
    """An operator's shell, in which the servers have been named as the manual shows."""

    home: Path
    admin_url: str

    def prepare(self, programs: dict[str, Sequence[str]]) -> None:
        if not shutil.which("jq"):
            skips.lacks("jq is not installed")
        (self.home / "bin").mkdir(parents=True)
        file = f"--defaults-file={self.home}/.my.cnf"
        client = [word.replace("--no-defaults", file) for word in installations.tool("mysql")]
        for name, command in {**programs, "mysql": client}.items():
            (self.home / "bin" / name).write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
            (self.home / "bin" / name).chmod(0o755)
        login = block(text_of("tools"), "Name the servers", "ini")
        login = login.replace("dba-password", ADMIN_PASSWORD).replace("dba", ADMIN_USER)
        (self.home / ".my.cnf").write_text(login)

    @contextmanager
    def running(self, script: str) -> Iterator[subprocess.Popen[bytes]]:
        """Run the script. The tool replaces the shell, so that the test can stop the tool."""
        script = re.sub(r"^(?=pt-|gh-ost)", "exec ", script, flags=re.MULTILINE)
        (self.home / "output").write_text("")
        process = processes.start(
            ["bash", "-e", "-c", commands("Name the servers") + script],
            log=self.home / "output",
            environment={
                "HOME": str(self.home),
                "PATH": f"{self.home}/bin:{Path(sys.executable).parent}:{os.environ['PATH']}",
                "KINGBUS_ADMIN": self.admin_url,
            },
            directory=self.home,
        )
        try:
            yield process
        finally:
            processes.stop(process)

    def run(self, script: str) -> int:
        with self.running(script) as process:
            return process.wait(120)

    def output(self) -> str:
        return (self.home / "output").read_text()

    def wait_for_output(self, text: str) -> None:
        wait_for(lambda: text in self.output(), what=repr(text), explain=self.output)


def finish_change(shell: Shell, tool: subprocess.Popen[bytes], source: MySQLServer, stopped: MySQLServer) -> None:
    """Check that the waiting tool alters the table only after the replica is started again."""
    before = columns(stopped)
    source.execute("UPDATE shop.orders SET total = total + 1 WHERE id < 9")
    assert (tool.poll(), columns(source)) == (None, before), shell.output()
    stopped.start_replica()
    assert tool.wait(120) == 0, shell.output()
    assert len(columns(source)) == len(before) + 1


def fall_behind(source: MySQLServer, replica: MySQLServer) -> None:
    """Stop the replica once it has a heartbeat of gh-ost, and wait until that heartbeat is old."""
    query = "SELECT UNIX_TIMESTAMP(last_update) FROM shop._orders_ghc WHERE hint = 'heartbeat'"
    wait_for(lambda: replica.execute(query), what="a heartbeat", tolerate=(pymysql.MySQLError,))
    replica.stop_replica()
    wait_for(lambda: source.value(query) > replica.value(query) + 4, what="later heartbeats")


def assert_same_orders(source: MySQLServer, replicas: Sequence[MySQLServer]) -> None:
    for replica in replicas:
        replica.wait_for_gtids(source.gtid_executed())
        assert replica.checksums()["shop.orders"] == source.checksums()["shop.orders"]


@pytest.mark.parametrize("flavor", FLAVORS)
def test_percona_toolkit_finds_the_replicas_of_every_node(world: World, flavor: str) -> None:
    programs = {name: toolkit(name) for name in ("pt-table-checksum", "pt-online-schema-change")}
    source, cluster = relayed_shop(world, installation_of(flavor), nodes=3)
    nodes = cluster.leader(), *cluster.followers()
    replicas = [add_replica(world, source, node, number) for number, node in enumerate(nodes, 2)]
    shell = Shell(world.directory / "home", nodes[0].admin_url)
    shell.prepare(programs)
    fill, checksum, alter = (commands("Percona Toolkit", number) for number in range(3))

    for replica, table in (replicas[0], "orders"), (replicas[2], "cards"):
        with replica.connect(autocommit=True) as link:
            if flavor != MARIADB:
                link.query("SET GLOBAL super_read_only = OFF")
            link.query("SET sql_log_bin = 0")
            link.query(f"UPDATE shop.{table} SET total = 7 WHERE id = 5")
    assert shell.run(fill + checksum) == DIFFERS, shell.output()
    differences = re.findall(r"^\S+ +0 +(\d+) .* (shop\.\w+)$", shell.output(), re.MULTILINE)
    assert differences == [("1", "shop.cards"), ("1", "shop.orders")], shell.output()

    replicas[1].stop_replica()
    with shell.running(fill + alter) as tool:
        shell.wait_for_output("Waiting")
        finish_change(shell, tool, source, replicas[1])
    assert "Found 3 slaves" in shell.output()
    assert_same_orders(source, replicas)


@pytest.mark.parametrize("flavor", FLAVORS)
def test_pt_online_schema_change_replica_discovery_is_not_slowed_by_the_relay(world: World, flavor: str) -> None:
    """pt-online-schema-change tries the source's account at the relay after every chunk."""
    program = toolkit("pt-online-schema-change")
    source, cluster = relayed_shop(world, installation_of(flavor), nodes=1)
    node = cluster.nodes[0]
    listed = [(node.host, node.listen_port)]
    wait_for(
        lambda: [row[1:3] for row in source.execute("SHOW SLAVE HOSTS")] == listed, what="the source to list the relay"
    )
    dsn = f"h={source.host},P={source.port},u={ADMIN_USER},p={ADMIN_PASSWORD},D=shop,t=orders"
    options = "--no-version-check", "--chunk-size=50", "--alter=ADD note INT", "--execute"
    done = subprocess.run([*program, *options, dsn], capture_output=True, text=True, timeout=120)

    assert done.returncode == 0, done.stderr
    assert f"Cannot connect to P={node.listen_port}" in done.stderr
    assert node.metric("kingbus_server_login_failures_total") >= 10
    assert node.metric("kingbus_server_logins_delayed_total") == 0


@pytest.mark.parametrize("flavor", FLAVORS)
def test_gh_ost_throttles_on_lag_of_full_and_filtered_replicas(world: World, flavor: str) -> None:
    if not (program := os.environ.get("GH_OST")):
        skips.lacks("GH_OST does not name the program gh-ost")
    source, cluster = relayed_shop(world, installation_of(flavor), nodes=3)
    leader, one, other = cluster.leader(), *cluster.followers()
    replicas = [add_replica(world, source, leader, 2), add_replica(world, source, one, 3)]
    filtered = filtered_replica(world, source, other)
    shell = Shell(world.directory / "home", leader.admin_url)
    # The default files are in /tmp, and the tests' servers have no performance_schema.
    own_files = "--serve-socket-file=gh-ost.sock", "--throttle-additional-flag-file=throttle"
    shell.prepare({"gh-ost": [program, *own_files, "--skip-metadata-lock-check"]})

    for number, stopped in enumerate((filtered, replicas[1])):
        script = f"replicas+=,{filtered.host}:{filtered.port}\n{commands('gh-ost', number)}"
        (shell.home / "throttle").touch()  # or the small table is copied before the replica stops
        with shell.running(script) as tool:
            fall_behind(source, stopped)
            (shell.home / "throttle").unlink()
            shell.wait_for_output(f"throttled, {stopped.host}:{stopped.port} replica-lag=")
            finish_change(shell, tool, source, stopped)
        assert_same_orders(source, [*replicas, filtered])
    assert filtered.execute("SHOW TABLES FROM shop") == (("orders",),)


def test_gh_ost_heartbeat_tables_are_sent_only_to_filtered_replicas(world: World, modern: Installation) -> None:
    source, cluster = relayed_shop(world, modern, nodes=1)
    node = cluster.nodes[0]
    replica = filtered_replica(world, source, node)
    for table in "_orders_ghc", "_cards_ghc":
        source.execute(f"CREATE TABLE shop.{table} (hint VARCHAR(64) PRIMARY KEY)")
        source.execute(f"INSERT INTO shop.{table} VALUES ('heartbeat')")
    source.execute("CREATE TABLE shop._orders_gho LIKE shop.orders")
    replica.wait_for_gtids(source.gtid_executed())

    tables = {name for (name,) in replica.execute("SHOW TABLES FROM shop")}
    assert tables == {"orders", "_orders_gho", "_orders_ghc"}
    assert replica.value("SELECT hint FROM shop._orders_ghc") == "heartbeat"

    login = f"--host={node.host}", f"--port={node.listen_port}", "-uorders", f"-p{PASSWORD}"
    reader = *installations.tool("mysqlbinlog"), "--read-from-remote-server", *login
    log = subprocess.check_output([*reader, source.binlog_files()[-1]], text=True, timeout=60)
    assert "_orders_gho" in log
    assert "_ghc" not in log


def test_lost_source_connection_shows_in_relay_status_but_not_in_replica_status(
    world: World, modern: Installation
) -> None:
    source = world.server(modern, "source", server_id=1)
    link, cluster = world.proxy(source), world.cluster(count=1)
    node = cluster.nodes[0]
    cluster.start_listeners()
    cluster.start_receiver(source, port=link.port)
    source.execute("CREATE DATABASE shop")
    replica = world.server(modern, "replica", server_id=2)
    replica.change_source(host=node.host, port=node.listen_port, user=LISTENER_USER, password=LISTENER_PASSWORD)
    replica.start_replica()
    replica.wait_for_gtids(source.gtid_executed())

    link.hold()
    link.cut()
    source.execute("CREATE DATABASE crm")

    def has_problem() -> bool:
        return any('kingbus_problem{code="source-unreachable"' in name for name in node.metrics())

    wait_for(has_problem, what="the problem in the metrics", seconds=60)
    assert node.command("status", "--check").returncode == 1
    assert not any(name.startswith("kingbus_source_lag_seconds") for name in node.metrics())
    assert node.request("GET", "/ready").status == 200
    # The applier shows the age of its last event until it has nothing left to do.
    wait_for(lambda: replica.replica_status()["Seconds_Behind_Source"] == 0, what="the applier to be idle")
    assert replica.replica_status()["Replica_IO_Running"] == "Yes"
    assert not replica.has_executed(source.gtid_executed())


@pytest.mark.parametrize("flavor", FLAVORS)
def test_pt_heartbeat_shows_lag_while_the_relay_is_disconnected_from_the_source(world: World, flavor: str) -> None:
    program = toolkit("pt-heartbeat")
    source, cluster = relayed_shop(world, installation_of(flavor), nodes=1)
    node = cluster.nodes[0]
    replica = add_replica(world, source, node, 2)
    writer, reader = (Shell(world.directory / name, node.admin_url) for name in ("one", "other"))
    for shell in writer, reader:
        shell.prepare({"pt-heartbeat": program})

    def lag() -> float:
        assert reader.run(commands("pt-heartbeat", 1)) == 0, reader.output()
        return float(reader.output().split()[-1])

    with writer.running(commands("pt-heartbeat")):
        wait_for(
            lambda: replica.execute("SELECT * FROM percona.heartbeat"),
            what="a heartbeat",
            tolerate=(pymysql.MySQLError,),
            explain=writer.output,
        )
        assert node.command("source", "stop").returncode == 0
        first = lag()
        wait_for(lambda: lag() > first + 1, what="the lag to grow")
