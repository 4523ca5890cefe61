"""Passwords of source and replicas change while transactions flow."""

import os
import signal
from pathlib import Path

import pytest

from kingbus.cluster.storage.layout import PASSWORD_DIGESTS_FILE
from tests.support import workload
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusCluster, KingbusNode
from tests.support.installations import Installation
from tests.support.servers import REPLICATION_PASSWORD, REPLICATION_USER, MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql


def in_use(source: MySQLServer) -> set[int]:
    """The source's ids of the connections that have a dump."""
    rows = source.execute("SELECT id FROM information_schema.processlist WHERE command LIKE 'Binlog%%'")
    return {int(row[0]) for row in rows}


def write(file: Path, password: str) -> None:
    file.write_text(password + "\n")
    file.chmod(0o600)


def warnings(node: KingbusNode) -> str:
    return "\n".join(node.status()["warnings"])


def test_changed_password_files_take_effect_without_interrupting_replication(
    world: World, modern: Installation
) -> None:
    """The steps of the manual, with the source's two passwords. What is typed later stays."""
    source = world.server(modern, "source", server_id=1)
    workload.make_tables(source)
    of_source, of_server = world.directory / "source.password", world.directory / "server.password"
    write(of_source, REPLICATION_PASSWORD)
    write(of_server, LISTENER_PASSWORD)
    node = world.node("n1")
    node.configure(
        source={"addr": f"{source.host}:{source.port}", "user": REPLICATION_USER, "password-file": str(of_source)},
        server={"addr": node.listen_address, "user": LISTENER_USER, "password-file": str(of_server)},
    )
    node.start()
    replica = world.server(modern, "replica", server_id=2)
    replica.change_source(host="127.0.0.1", port=node.listen_port, user=LISTENER_USER, password=LISTENER_PASSWORD)
    replica.start_replica()
    workload.small_transactions(source, 3)
    replica.wait_for_gtids(source.gtid_executed())
    dumps = in_use(source)
    assert len(dumps) == 1

    # Too early: the source does not know it yet, and everything goes on.
    write(of_source, "second")
    early = node.command("config", "reload")
    assert early.returncode == 1
    assert f"{of_source} was not accepted: " in early.stderr
    assert "Access denied" in early.stderr
    source.execute(f"ALTER USER {REPLICATION_USER} IDENTIFIED BY 'second' RETAIN CURRENT PASSWORD")
    write(of_server, "third")
    os.kill(node.pid, signal.SIGHUP)
    wait_for(
        lambda: node.output().count("a changed password was stored in the log") >= 2 and not warnings(node),
        what="both passwords to be stored",
        explain=node.output,
    )
    assert warnings(node) == ""
    source.execute(f"ALTER USER {REPLICATION_USER} DISCARD OLD PASSWORD")
    workload.small_transactions(source, 3)
    replica.wait_for_gtids(source.gtid_executed())
    assert in_use(source) == dumps
    replica.stop_replica()
    replica.change_source(host="127.0.0.1", port=node.listen_port, user=LISTENER_USER, password="third")
    replica.start_replica()
    source.execute(f"KILL {dumps.pop()}")
    workload.small_transactions(source, 3)
    replica.wait_for_gtids(source.gtid_executed())

    # By command, and the file is now old.
    source.execute(f"ALTER USER {REPLICATION_USER} IDENTIFIED BY 'fourth'")
    write(world.directory / "typed", "fourth")
    done = node.command("source", "password", "--password-file", str(world.directory / "typed"))
    assert done.returncode == 0, done.stderr
    node.stop()
    node.start()
    workload.small_transactions(source, 3)
    replica.wait_for_gtids(source.gtid_executed())
    told = f"{of_source} is not used: it differs from the one in the log, which has precedence"
    wait_for(lambda: told in warnings(node), what="the warning", explain=lambda: warnings(node))


@pytest.mark.parametrize("applies", [False, pytest.param(True, marks=pytest.mark.thorough)])
def test_a_password_file_is_taken_up_without_a_command(world: World, modern: Installation, applies: bool) -> None:
    """The leader keeps its older file. In the long variant, the files first change before the source does."""
    source = world.server(modern, "source", server_id=1)
    cluster = KingbusCluster(world.directory / "cluster", settings={"apply-changes": applies})
    world.started.append(cluster)
    files = {node.name: world.directory / f"{node.name}.password" for node in cluster}
    for node in cluster:
        write(files[node.name], REPLICATION_PASSWORD)
        account = {"user": REPLICATION_USER, "password-file": str(files[node.name])}
        node.configure(source={"addr": f"{source.host}:{source.port}", **account})
    cluster.start()
    cluster.wait_for_gtids(source.gtid_executed(), source)
    newer = cluster.followers()
    for node in newer:
        # A file counts as changed only at a node that has noted its former content.
        wait_for((node.data_dir / PASSWORD_DIGESTS_FILE).exists, what=f"{node.name} to note its password")

    def write_files() -> None:
        for node in newer:
            write(files[node.name], "second")

    if applies:
        write_files()
        wait_for(lambda: "was refused" in warnings(newer[0]), what="the refusal", seconds=90, explain=cluster.logs)
    source.execute(f"ALTER USER {REPLICATION_USER} IDENTIFIED BY 'second'")
    write_files()
    stored = "a changed password was stored in the log"
    wait_for(lambda: any(stored in each.output() for each in cluster), what=stored, seconds=120, explain=cluster.logs)
    cluster.make_leader(newer[0])
    source.execute("CREATE DATABASE afterwards")
    cluster.wait_for_gtids(source.gtid_executed(), source)
    wait_for(lambda: "password" not in warnings(newer[0]), what="no warning", explain=lambda: warnings(newer[0]))
