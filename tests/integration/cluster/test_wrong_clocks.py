"""Nodes whose clocks are wrong delete nothing, and keep the deadlines that the other voters would keep."""

import time
from datetime import datetime

import pytest

from kingbus.cluster.storage.layout import PROVEN_TIME_FILE
from kingbus.daemon.timekeeper import CLOCK_POLL_SECONDS
from tests.support.processes import with_clock
from tests.support.waiting import wait_for

pytestmark = pytest.mark.mysql

FILES = 3


def restart(node, program):
    node.kill9()
    node.use(program)
    node.start()


def write_files(cluster, source):
    for _ in range(FILES):
        source.execute("CREATE OR REPLACE DATABASE shop")
        source.execute("FLUSH BINARY LOGS")
    wait_for(lambda: source.binlog_files()[-1] in names(cluster.leader()), what="the files")


def names(node):
    return [each["name"] for each in node.get("/binlog/files")]


def wait_for_two_cleanups(node):
    """A deletion that must not happen leaves no sign, so wait until the node has run for two of its periods."""
    wait_for(node.is_leader, what="the node to lead")
    until = time.monotonic() + 2 * CLOCK_POLL_SECONDS
    wait_for(lambda: node.is_leader() and time.monotonic() > until, what="two periods to pass")


@pytest.mark.parametrize(
    ("first", "later", "has_saved_time"),
    [
        ("+0", "+365d", True),
        pytest.param("+0", "+365d", False, marks=pytest.mark.thorough, id="after-an-upgrade"),
        pytest.param("-365d", "+0", True, marks=pytest.mark.thorough),
    ],
)
def test_log_and_archive_keep_their_files_through_starts_with_another_clock(
    world, mariadb, tmp_path, first, later, has_saved_time
):
    """The second of those starts finds files that have arrived under the same clock."""
    source, archive = world.server(mariadb, "source", server_id=1), tmp_path / "archive"
    archive.mkdir()
    cluster = world.cluster(count=1, retain={"for": "7d"}, archive={"to": str(archive), "keep": "35d"})
    (node,) = cluster.nodes
    restart(node, with_clock(first))
    cluster.start_receiver(source)
    write_files(cluster, source)

    def archived():
        return len(list(archive.glob("catalog*/*.json")))

    wait_for(lambda: archived() == FILES, what="the archive")
    wait_for((node.data_dir / PROVEN_TIME_FILE).exists, what="the saved time")
    node.ask("POST", "/binlog/purge", {"to": names(node)[1]})
    if not has_saved_time:
        node.kill9()
        (node.data_dir / PROVEN_TIME_FILE).unlink()
    for _ in range(2):
        restart(node, with_clock(later))
        write_files(cluster, source)
    wait_for(lambda: archived() == 3 * FILES, what="the archive to have the old files and the new")
    wait_for_two_cleanups(node)
    assert names(node) == source.binlog_files()[1:]
    assert archived() == 3 * FILES


def test_files_grow_old_by_the_time_that_really_passes_without_any_witness(world, mariadb):
    source = world.server(mariadb, "source", server_id=1)
    cluster = world.cluster(count=1)
    (node,) = cluster.nodes
    cluster.start_receiver(source)
    write_files(cluster, source)
    source.kill9()
    node.configure(retain={"for": "3s"})
    restart(node, with_clock("+30d"))
    wait_for(lambda: len(names(node)) == 1, what="the purge")


def test_maintenance_outlasts_a_leader_whose_clock_is_ahead(world, mariadb):
    source = world.server(mariadb, "source", server_id=1)
    cluster = world.cluster()
    cluster.start_receiver(source)
    write_files(cluster, source)
    ahead = cluster.followers()[0]
    until = cluster.leader().ask("PUT", "/binlog/syncer/maintenance", {"seconds": 3600})
    restart(ahead, with_clock("+5h"))
    cluster.make_leader(ahead)
    wait_for(lambda: ahead.receiver_status()["failover"]["maintenance_until"] == until, what="the maintenance")
    until = ahead.ask("PUT", "/binlog/syncer/maintenance", {"seconds": 3600})
    assert datetime.fromisoformat(until).timestamp() < time.time() + 2 * 3600
