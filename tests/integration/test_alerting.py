"""A real Prometheus, set up as the manual says, sees faults.

The thorough tests also compare `status`, `doctor` and the page with the manual's table of faults.
"""

import os
import signal
from datetime import timedelta
from functools import partial
from itertools import count
from pathlib import Path

import pytest

from kingbus.authority import VALID
from tests.support import workload
from tests.support.alerting import watched
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusCluster
from tests.support.doctor import found
from tests.support.faults import on_call
from tests.support.installations import Installation
from tests.support.issued import issue
from tests.support.machines import few_files, slow_disk, with_clock_ahead
from tests.support.reserve import CHURN_SETTINGS, churn, make_churn
from tests.support.servers import REPLICATION_PASSWORD, REPLICATION_USER
from tests.support.small_disk import small_disk
from tests.support.waiting import wait_for
from tests.support.world import World

MIB = 1 << 20


def test_members_that_die(tmp_path: Path) -> None:
    """No alert fires while all is well."""
    with KingbusCluster(tmp_path / "cluster") as cluster, watched(tmp_path, cluster) as alerts:
        alerts.wait(set())
        cluster.nodes[0].kill9()
        alerts.wait({"KingbusNodeDown"})
        cluster.nodes[1].kill9()
        alerts.wait({"KingbusNodeDown", "KingbusNoLeader", "KingbusNodeNotReady"})


@pytest.mark.thorough
def test_what_is_said_of_members_that_die(tmp_path: Path) -> None:
    with (
        KingbusCluster(tmp_path / "cluster") as cluster,
        watched(tmp_path, cluster) as alerts,
        on_call(tmp_path, cluster.nodes[0], alerts) as operator,
    ):
        cluster.nodes[2].kill9()
        operator.sees("one member is dead")
        cluster.nodes[1].kill9()
        operator.sees("two members are dead")


@pytest.mark.thorough
def test_a_refused_replica_and_a_full_reserve(world: World, modern: Installation) -> None:
    """The replica was never attached, and the source's open file is larger than the reserve."""
    source = world.server(modern, "source", server_id=1, extra=CHURN_SETTINGS)
    make_churn(source)
    source.execute("FLUSH BINARY LOGS")
    churn(source, MIB)
    cluster = world.cluster(count=1, reserve_data_size="16MB", segment_size="2MB")
    (node,) = cluster.nodes
    cluster.start_receiver(source)
    cluster.start_listeners()
    cluster.wait_for_gtids(source.gtid_executed(), source)
    node.ask("POST", "/binlog/purge", {"to": source.binlog_files()[-1]})
    replica = world.server(modern, "replica", server_id=2)
    replica.change_source(
        host="127.0.0.1", port=node.listen_port, user=LISTENER_USER, password=LISTENER_PASSWORD
    )
    with (
        watched(world.directory, cluster) as alerts,
        on_call(world.directory, node, alerts) as operator,
    ):
        replica.start_replica()
        operator.sees("a replica is refused")
        assert node.command("replica", "forget", replica.server_uuid()).returncode == 0
        alerts.wait_over("KingbusReplicaRefused")
        churn(source, 20 * MIB)
        operator.sees("the reserve is full")


@pytest.mark.thorough
def test_faults_of_a_machine(tmp_path: Path) -> None:
    """Its clock, its limit of open files, and a slow disk."""
    cluster = KingbusCluster(tmp_path / "cluster")
    cluster.nodes[0]._program = with_clock_ahead(tmp_path / "clock", seconds=90)
    with cluster, watched(tmp_path, cluster) as alerts:
        node = cluster.nodes[1]
        with on_call(tmp_path, node, alerts) as operator:
            operator.sees("a clock is wrong")
        with few_files(node.pid):
            alerts.wait({"KingbusFilesRunOut"}, others=True)
        alerts.wait_over("KingbusFilesRunOut")
        numbers = count()

        def is_told() -> bool:
            node.start_listener(password=f"secret-{next(numbers)}")  # has to be stored
            return "KingbusDiskSlow" in alerts.firing()

        with slow_disk(node.pid, seconds=0.5):
            wait_for(is_told, what="the slow disk", explain=cluster.logs)


@pytest.mark.thorough
def test_a_disk_that_fills_up(world: World, modern: Installation) -> None:
    """First nothing new is taken there, then what is committed is not applied."""
    source = world.server(modern, "source", server_id=1)
    workload.make_tables(source)
    settings = {"reserve-data-size": "48MB", "segment-size": "4MB"}
    cluster = KingbusCluster(world.directory / "cluster", settings=settings)
    world.started.append(cluster)
    with small_disk(cluster.nodes[0].data_dir, megabytes=96) as disk:
        cluster.start()
        cluster.start_receiver(source)
        with (
            watched(world.directory, cluster) as alerts,
            on_call(world.directory, cluster.nodes[1], alerts) as operator,
            workload.Writer(source) as writer,
        ):
            writer.wait_for_more(10)
            disk.fill()
            operator.sees("the disk is full")
            disk.fill()  # also what the node has given up since
            alerts.wait({"KingbusNotApplying"}, others=True)
            disk.empty()
            alerts.wait_over("KingbusDiskFull")
            alerts.wait_over("KingbusNotApplying")


@pytest.mark.thorough
def test_faults_around_the_members(world: World, modern: Installation) -> None:
    """The source, replicas, the reserve, the archive and certificates. `kingbus doctor` finds what
    fires an alert.
    """
    cert, key = issue(world.directory / "tls", shift=timedelta(days=5) - VALID)
    archive = world.directory / "archive"
    archive.mkdir()
    source = world.server(
        modern,
        "source",
        server_id=1,
        extra=("max_binlog_size=4M", "plugin_load_add=semisync_source.so", *CHURN_SETTINGS),
    )
    make_churn(source)
    cluster = world.cluster(
        reserve_data_size="48MB",
        segment_size="8MB",
        archive={"to": str(archive), "open-every": "1s"},
        tls={"server": {"cert": str(cert), "key": str(key)}},
    )
    source.execute("SET GLOBAL rpl_semi_sync_source_enabled = ON")
    cluster.start_receiver(source, semi_sync=True)
    cluster.start_listeners()
    replica = world.server(modern, "replica", server_id=2)
    replica.change_source(
        host="127.0.0.1",
        port=cluster.followers()[0].listen_port,
        user=LISTENER_USER,
        password=LISTENER_PASSWORD,
    )
    replica.start_replica()
    churn(source, MIB)
    replica.wait_for_gtids(source.gtid_executed())
    user = f"'{REPLICATION_USER}'@'%'"
    with (
        watched(world.directory, cluster) as alerts,
        on_call(world.directory, cluster.nodes[0], alerts) as operator,
    ):

        def see(alert: str, finding: str) -> None:
            alerts.wait({alert}, others=True)
            asked = partial(found, cluster.nodes[0])
            wait_for(lambda: finding in asked(), what=finding, explain=asked)

        alerts.wait_scraped("kingbus_receiver_semi_sync_active == 1")
        operator.sees("a certificate expires")
        content = cert.read_text()
        cert.write_text("not a certificate")
        see("KingbusCertificateUnusable", "certificate-unusable")
        cert.write_text(content)
        alerts.wait_over("KingbusCertificateUnusable")

        source.execute(f"ALTER USER {user} IDENTIFIED BY 'another-password-5e'")
        source.restart()
        operator.sees("the source's password has changed")
        source.execute(f"ALTER USER {user} IDENTIFIED BY '{REPLICATION_PASSWORD}'")
        cluster.leader().ask("PUT", "/binlog/syncer/start", {})
        alerts.wait_over("KingbusReceiverFailed")
        see("KingbusSemiSyncOff", "semi-sync-off")  # the restart has forgotten the setting

        source.kill9()
        operator.sees("the source is down")
        source.start()
        alerts.wait_over("KingbusSourceUnreachable")

        os.kill(replica.pid, signal.SIGSTOP)
        churn(source, 10 * MIB)
        operator.sees("a replica receives slowly", seconds=90)  # the doctor allows it a minute
        os.kill(replica.pid, signal.SIGCONT)
        replica.wait_for_gtids(source.gtid_executed())
        alerts.wait_over("KingbusReplicaLags")

        alerts.wait_over("KingbusReplicaAway")
        replica.stop_replica()
        operator.sees("a replica is stopped")
        churn(source, 4 * MIB)
        operator.sees("a replica is cut off soon")
        archive.rename(world.directory / "gone")
        archive.write_text("no directory any more")
        churn(source, 80 * MIB)
        alerts.wait(
            {"KingbusReplicaCutOff", "KingbusReserveTooSmall", "KingbusArchiveBehind"}, others=True
        )
        operator.sees("the archive cannot be written")
