"""A real Prometheus, set up as the manual says, sees faults."""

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
def test_faults_of_a_machine(tmp_path: Path) -> None:
    """Its clock, its limit of open files, and a slow disk."""
    cluster = KingbusCluster(tmp_path / "cluster")
    cluster.nodes[0]._program = with_clock_ahead(tmp_path / "clock", seconds=90)
    with cluster, watched(tmp_path, cluster) as alerts:
        node = cluster.nodes[1]
        alerts.wait({"KingbusClocksDiffer"}, others=True)
        assert "clock-differs" in found(node)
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
        with watched(world.directory, cluster) as alerts, workload.Writer(source) as writer:
            writer.wait_for_more(10)
            disk.fill()
            alerts.wait({"KingbusDiskFull"}, others=True)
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
    with watched(world.directory, cluster) as alerts:

        def see(alert: str, finding: str) -> None:
            alerts.wait({alert}, others=True)
            asked = partial(found, cluster.nodes[0])
            wait_for(lambda: finding in asked(), what=finding, explain=asked)

        alerts.wait_scraped("kingbus_receiver_semi_sync_active == 1")
        see("KingbusCertificateExpires", "certificate-expires")
        content = cert.read_text()
        cert.write_text("not a certificate")
        see("KingbusCertificateUnusable", "certificate-unusable")
        cert.write_text(content)
        alerts.wait_over("KingbusCertificateUnusable")

        source.execute(f"ALTER USER {user} IDENTIFIED BY 'another-password-5e'")
        source.restart()
        see("KingbusReceiverFailed", "source-password")
        source.execute(f"ALTER USER {user} IDENTIFIED BY '{REPLICATION_PASSWORD}'")
        cluster.leader().ask("PUT", "/binlog/syncer/start", {})
        alerts.wait_over("KingbusReceiverFailed")
        see("KingbusSemiSyncOff", "semi-sync-off")  # the restart has forgotten the setting

        source.kill9()
        see("KingbusSourceUnreachable", "source-unreachable")
        source.start()
        alerts.wait_over("KingbusSourceUnreachable")

        os.kill(replica.pid, signal.SIGSTOP)
        churn(source, 10 * MIB)
        alerts.wait({"KingbusReplicaLags"}, others=True)
        os.kill(replica.pid, signal.SIGCONT)
        replica.wait_for_gtids(source.gtid_executed())
        alerts.wait_over("KingbusReplicaLags")

        alerts.wait_over("KingbusReplicaAway")
        replica.stop_replica()
        alerts.wait({"KingbusReplicaAway"}, others=True)
        churn(source, 4 * MIB)
        see("KingbusReplicaCutOffSoon", "replica-cut-off-soon")
        archive.rename(world.directory / "gone")
        archive.write_text("no directory any more")
        churn(source, 80 * MIB)
        alerts.wait(
            {"KingbusReplicaCutOff", "KingbusReserveTooSmall", "KingbusArchiveBehind"}, others=True
        )
