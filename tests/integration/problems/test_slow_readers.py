"""Drills: a backlog of several times the reserve, and a replica or an archive on a slow link."""

from contextlib import contextmanager

import pytest

from tests.support import installations
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusCluster
from tests.support.problem_drills import Operator, drills
from tests.support.proxy import Proxy
from tests.support.reserve import CHURN_SETTINGS, churn, make_churn
from tests.support.s3_server import ACCESS_KEY, BUCKET, SECRET_KEY, S3Server
from tests.support.waiting import wait_for
from tests.support.workload import MIB, WritingThread


@contextmanager
def backlog(world, installation):
    """Yield a cluster that has just begun to catch up, its source, the replica and its link."""
    settings = ("max_binlog_size=2M", *CHURN_SETTINGS)
    source = world.server(installation, "source", server_id=1, extra=settings)
    replica = world.server(installation, "replica", server_id=2)
    make_churn(source)
    cluster = world.cluster(count=1, reserve_data_size="32MB", segment_size="2MB")
    cluster.start_receiver(source)
    cluster.start_listeners()
    (node,) = cluster.nodes
    with Proxy("127.0.0.1", node.listen_port, rate=MIB) as link:
        replica.change_source(host="127.0.0.1", port=link.port, user=LISTENER_USER, password=LISTENER_PASSWORD)
        replica.start_replica()
        replica.wait_for_gtids(source.gtid_executed())
        assert node.command("source", "stop").returncode == 0
        churn(source, 80 * MIB)
        assert node.command("source", "start").returncode == 0
        yield cluster, source, replica, link


def test_relay_waits_for_a_slow_replica_and_says_so(world, modern):
    with backlog(world, modern) as (cluster, source, replica, link):
        operator = Operator(cluster.nodes[0])
        # Commands could use up the 30 s on a busy machine, so this asks the API.
        wait_for(
            lambda: "waits for replica 127.0.0.1" in str(cluster.nodes[0].receiver_status()),
            what="the status to name the replica",
            seconds=60,
        )
        link.rate = None
        replica.wait_for_gtids(source.gtid_executed())
        assert replica.checksums() == source.checksums()
        operator.sees_no_more("pull-slowed")


@drills("pull-slowed", "pull-held")
def test_status_is_degraded_while_the_archive_holds_the_relay_far_behind(world, modern):
    installations.rclone()
    source = world.server(modern, "source", server_id=1, extra=("max_binlog_size=2M", *CHURN_SETTINGS))
    make_churn(source)
    churn(source, 160 * MIB)
    store = S3Server(world.directory)
    link = Proxy("127.0.0.1", int(store.endpoint.rpartition(":")[2]))
    link.upload_rate = MIB
    archive = {"to": f"s3://{BUCKET}", "endpoint": f"http://127.0.0.1:{link.port}"}
    cluster = KingbusCluster(
        world.directory / "cluster",
        count=1,
        settings={"reserve-data-size": "32MB", "segment-size": "2MB", "archive": archive},
        environment={"KINGBUS_ARCHIVE_ACCESS_KEY": ACCESS_KEY, "KINGBUS_ARCHIVE_SECRET_KEY": SECRET_KEY},
    )
    world.started.extend([store, link, cluster])
    store.start()
    cluster.start()
    cluster.start_receiver(source)
    operator = Operator(cluster.nodes[0])
    assert "waits for the archive" in operator.sees("pull-slowed").text
    assert "waits for the archive" in operator.sees("pull-held", severity="degraded").text
    link.upload_rate = None
    files = [store.bucket / "files" / name for name in source.binlog_files()[:-1]]
    wait_for(lambda: all(each.exists() for each in files), what="the archive to have every file", seconds=240)
    operator.sees_no_more("pull-held")
    operator.sees_no_more("pull-slowed")


class FastWriter(WritingThread):
    """About 4 MiB a second."""

    def __init__(self, source):
        super().__init__()
        self._source = source

    def _write(self):
        while not self._stop.wait(0.25):
            churn(self._source, MIB)


@pytest.mark.thorough
def test_replica_that_is_slower_than_the_source_is_given_up(world, modern):
    with backlog(world, modern) as (cluster, source, replica, _), FastWriter(source):
        wait_for(replica.replica_errors, what="the replica to be cut off", seconds=120)
        assert "1236" in " ".join(replica.replica_errors())
        assert "replicas have already delayed the relay" in cluster.nodes[0].log.read_text()
