"""The archive's store is away while the source writes more than the reserve."""

import filecmp
from pathlib import Path

import pytest

from tests.support.cluster import KingbusCluster
from tests.support.problem_drills import Operator, printed
from tests.support.reserve import CHURN_SETTINGS, churn, make_churn
from tests.support.scenes.archives import archive_of, wait_archived
from tests.support.scenes.semi_sync import Spelling, new_names, old_names, wait_acknowledging
from tests.support.servers import MySQLServer
from tests.support.waiting import wait_for
from tests.support.workload import MIB
from tests.support.world import World

RESERVE = 24 * MIB


class Site:
    """A source, and a cluster whose archive is a mount point."""

    def __init__(self, world: World, spelling: Spelling, count: int, *settings: str) -> None:
        extra = ("max_binlog_size=2M", *CHURN_SETTINGS, *spelling.source_settings, *settings)
        self.source: MySQLServer = world.server(spelling.installation, "source", server_id=1, extra=extra)
        make_churn(self.source)
        self.source.execute("FLUSH BINARY LOGS")
        self.archive: Path = world.directory / "archive"
        self._away = world.directory / "away"
        self.archive.mkdir()
        self.cluster: KingbusCluster = world.cluster(
            count=count, reserve_data_size="24MB", segment_size="2MB", archive={"to": str(self.archive)}
        )

    def wait_remembered(self) -> None:
        files = [node.data_dir / "archive-written" for node in self.cluster]
        wait_for(
            lambda: all(each.exists() and '"written": true' in each.read_text() for each in files),
            what="all nodes to note that the archive is written",
        )

    def unmount(self) -> None:
        self.archive.rename(self._away)
        self.archive.mkdir()

    def mount(self) -> None:
        """Fails if a node has written to the bare mount point."""
        self._away.rename(self.archive)

    def fill_reserve(self) -> None:
        churn(self.source, RESERVE + 4 * MIB)
        self.source.execute("FLUSH BINARY LOGS")

    def require_archived(self, names: list[str]) -> None:
        def is_complete() -> bool:
            return {each.stem.partition("-")[2] for each in self.archive.glob("catalogue/*.json")} >= set(names)

        wait_for(is_complete, what="the archive to have every file", seconds=180, explain=self.cluster.logs)
        for name in names:
            assert filecmp.cmp(self.archive / "files" / name, self.source.binlog_path(name), shallow=False), name


def test_relay_waits_for_a_missing_mount_also_after_a_restart(world: World) -> None:
    site = Site(world, new_names(), 1)
    (node,) = site.cluster.nodes
    site.cluster.start_receiver(site.source)
    wait_archived(site.cluster, 1)
    site.wait_remembered()
    node.stop()
    site.unmount()
    site.fill_reserve()
    node.start()

    operator = Operator(node)
    seen = operator.sees("pull-held", severity="degraded")
    assert "is empty, although the archive has been written" in seen.text
    operator.was_told(seen, "make the archive writable")
    files = [each["name"] for each in node.get("/binlog/files")]
    node.ask("POST", "/binlog/purge", {"to": files[-1]})
    assert node.get("/binlog/files")[0]["name"] == files[0]

    site.mount()
    site.require_archived(site.source.binlog_files()[:-1])
    assert "purged before it was archived" not in node.log.read_text()
    operator.sees_no_more("pull-held")


@pytest.mark.thorough
def test_source_keeps_an_unread_dump_no_longer_than_the_relay_may_wait(world: World) -> None:
    site = Site(world, new_names(), 1, "performance_schema=ON")

    def read_timeouts() -> list[int]:
        rows = site.source.execute(
            "SELECT variable_value FROM performance_schema.variables_by_thread JOIN performance_schema.threads "
            "USING (thread_id) WHERE variable_name = 'net_write_timeout' AND processlist_command LIKE 'Binlog Dump%'"
        )
        return [int(each[0]) for each in rows]

    def expect(cluster: KingbusCluster, retention: int, timeout: int) -> None:
        site.source.execute(f"SET GLOBAL binlog_expire_logs_seconds = {retention}")
        cluster.start_receiver(site.source)
        wait_for(lambda: read_timeouts() == [timeout], what=f"a dump with a timeout of {timeout} s")
        assert cluster.nodes[0].command("source", "stop").returncode == 0
        wait_for(lambda: not read_timeouts(), what="the dump to end")

    expect(site.cluster, 0, 2_000_000)
    expect(site.cluster, 86400, 86400)
    expect(world.cluster(count=1, directory="plain"), 0, 3600)


@pytest.mark.thorough
def test_waiting_relay_keeps_a_restarted_source_from_purging(world: World) -> None:
    site = Site(world, new_names(), 1)
    site.cluster.start_receiver(site.source)
    wait_archived(site.cluster, 1)
    site.wait_remembered()
    site.unmount()
    for _ in range(3):
        site.fill_reserve()
    Operator(site.cluster.nodes[0]).sees("pull-held", severity="degraded")

    site.source.kill9()
    site.source.start()
    dumps = "SELECT 1 FROM information_schema.processlist WHERE state = 'Sending to client' AND time > 1"
    wait_for(lambda: site.source.execute(dumps), what="a dump that waits", explain=site.cluster.logs)
    files = site.source.binlog_files()
    site.source.execute("PURGE BINARY LOGS TO %s", files[-1])
    site.mount()
    site.require_archived(site.source.binlog_files()[:-1])
    assert len(site.source.binlog_files()) > 1
    site.cluster.wait_for_gtids(site.source.gtid_executed(), site.source)


@pytest.mark.thorough
def test_new_leader_goes_on_waiting(world: World) -> None:
    site = Site(world, old_names(), 3)
    site.cluster.start_receiver(site.source, flavor="mariadb")
    wait_archived(site.cluster, 1)
    site.wait_remembered()
    site.unmount()
    site.fill_reserve()
    Operator(leader := site.cluster.leader()).sees("pull-held")
    leader.kill9()
    Operator(site.cluster.leader()).sees("pull-held")
    site.mount()
    site.require_archived(site.source.binlog_files()[:-1])
    assert "purged before it was archived" not in site.cluster.logs(lines=10_000)


@pytest.mark.thorough
def test_relay_pulls_what_the_source_may_expire_and_reports_what_it_cannot_fetch(world: World) -> None:
    site = Site(world, new_names(), 1, "binlog_expire_logs_seconds=10", "binlog_expire_logs_auto_purge=ON")
    (node,) = site.cluster.nodes
    site.cluster.start_receiver(site.source)
    wait_archived(site.cluster, 1)
    site.unmount()
    site.fill_reserve()
    site.cluster.wait_for_gtids(site.source.gtid_executed(), site.source)
    files = site.source.binlog_files()[:-1]
    held = node.get("/binlog/files")[0]["name"]
    oldest = max(name for name in files if name < held)
    site.source.execute(f"PURGE BINARY LOGS TO '{oldest}'")
    site.mount()
    site.require_archived([name for name in files if name >= oldest])
    Operator(node).sees("archive-gap")


@pytest.mark.thorough
def test_new_archive_is_begun_as_the_status_says(world: World) -> None:
    site = Site(world, new_names(), 1)
    (node,) = site.cluster.nodes
    site.cluster.start_receiver(site.source)
    wait_archived(site.cluster, 1)
    site.unmount()
    operator = Operator(node)
    assert operator.types(printed(operator.sees("archive-behind").text, "mkdir")).returncode == 0
    node.stop()
    node.start()
    site.require_archived(site.source.binlog_files()[:-1])


@pytest.mark.parametrize(
    ("names", "mode", "count"),
    [
        pytest.param(new_names, "gtid", 1, id="restart"),
        pytest.param(old_names, "gtid", 3, id="mariadb, leader was away", marks=pytest.mark.thorough),
        pytest.param(new_names, "position", 1, id="without gtids", marks=pytest.mark.thorough),
    ],
)
def test_files_purged_for_waiting_commits_are_fetched_again(world: World, names, mode: str, count: int) -> None:
    spelling = names()
    site = Site(world, spelling, count, *(["gtid_mode=OFF"] if mode == "position" else []))
    source, cluster = site.source, site.cluster
    spelling.switch_on(source)
    cluster.start_receiver(source, flavor=spelling.flavor, semi_sync=True, mode=mode)
    wait_acknowledging(cluster, spelling, source)
    wait_archived(cluster, 1)
    site.wait_remembered()
    site.unmount()
    last = (cluster.followers() or cluster.nodes)[0]
    if count > 1:
        last.stop()
    site.fill_reserve()
    assert spelling.of_source(source, "no_tx") == "0"
    files = source.binlog_files()[:-1]
    assert cluster.leader().get("/binlog/files")[0]["name"] > files[2]
    if count == 1:
        last.kill9()
    source.execute(f"PURGE BINARY LOGS TO '{files[1]}'")
    last.start()
    cluster.make_leader(last)

    site.mount()
    site.require_archived(files[1:])
    wait_for(lambda: archive_of(last)["files_behind"] == 0, what="the archive to be complete")
    verified = last.command("archive", "verify")
    assert verified.returncode == 0, verified.stdout + verified.stderr
