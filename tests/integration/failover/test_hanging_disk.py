"""A source whose disk hangs is lost although it answers. One that is only busy is not."""

import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from kingbus.relay.source.disk.rule import DISK_HANG_SECONDS
from tests.drills.estate.estates import linger
from tests.support import installations, servers, skips
from tests.support.cluster import run_kingbus
from tests.support.promotions import PROMOTER, Estate
from tests.support.scenes.failover import address
from tests.support.volumes import Volume
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = [pytest.mark.mysql, pytest.mark.thorough]


class Site(Estate):
    """One node and one replica. The source has its folder `part` on `disk`."""

    def __init__(self, world, flavor, disk=None, part="", *, keeps_redo_log=False):
        self._keeps_redo_log = keeps_redo_log
        self._moves = [(part, disk / part)] if disk else []
        super().__init__(world, flavor(), nodes=1)
        self.check()

    def _set_up_source(self):
        for part, target in self._moves:
            self.source.stop()
            if self._keeps_redo_log:
                redo = self.source.data_dir / "ib_logfile0"
                redo.symlink_to(shutil.move(redo, self.source.directory))
            shutil.move(self.source.directory / part, target)
            (self.source.directory / part).symlink_to(target)
            self.source.start()
        super()._set_up_source()

    def _add_replica(self):
        if not self.replicas:
            super()._add_replica()

    def hangs(self):
        return self.cluster.leader().receiver_status()["hung_source"]


@pytest.mark.parametrize(("flavor", "part"), [(servers.mariadb, "data"), (servers.modern, "binlog")])
def test_a_source_whose_disk_hangs_is_down_and_replaced_without_loss(world: World, flavor, part):
    skips.require_success("losetup", "--find", reason="no loop devices")
    with ExitStack() as stack:
        volume = stack.push(Volume(world.directory / "disk.img", world.directory / "disk"))
        site = Site(world, flavor, world.directory / "disk", part)
        old, (new,) = site.source, site.replicas
        with site.writing():
            with volume.hanging():
                wait_for(site.hangs, what="the verdict", seconds=120, explain=site.cluster.logs)
            wait_for(lambda: not site.hangs() and site.write(old), what="the source to go on")

            with volume.hanging():
                wait_for(site.hangs, what="the second verdict", seconds=120, explain=site.cluster.logs)
                status = run_kingbus("status", "--check", environment=site.environment())
                promoted = site.promote(new)
            fenced = run_kingbus("source", "fence", address(old), "--as", PROMOTER, environment=site.environment())
            if fenced.returncode:
                old.kill9()  # or the writers would never end
        assert status.returncode == 2 and "its disk hangs" in status.stdout, status
        assert (promoted.returncode, fenced.returncode) == (0, 0), (promoted, fenced)
        site.took_over(new)


def hung_statements(server):
    rows = server.records("SHOW PROCESSLIST")
    return [row["Info"] for row in rows if row["Command"] == "Query" and row["Time"] >= 5]


def problem_codes(site):
    return {each["code"] for each in site.cluster.leader().receiver_status()["problems"]}


@pytest.mark.parametrize("stuck", ["update", "commit"])
def test_mariadbs_pages_hang_while_its_logs_work(world: World, stuck):
    """MariaDB counts no pending write of a page. Behind a commit that waits for one, every SHOW STATUS hangs."""
    skips.require_success("losetup", "--find", reason="no loop devices")
    with ExitStack() as stack:
        pool = stack.enter_context(ThreadPoolExecutor(1))
        volume = stack.push(Volume(world.directory / "disk.img", world.directory / "disk"))
        site = Site(world, servers.mariadb, volume.path, "data", keeps_redo_log=True)
        source = site.source
        source.execute("CREATE TABLE shop.stock (id INT PRIMARY KEY, n INT) SELECT 1 AS id, 0 AS n")
        change = "UPDATE shop.stock SET n = n + 1"
        source.execute(change)
        client = stack.enter_context(source.connect())
        if stuck == "commit":
            source.execute("SET GLOBAL binlog_commit_wait_count = 2, binlog_commit_wait_usec = 5000000")
            done = pool.submit(client.query, change)
            wait_for(lambda: any(row["State"] == "Commit" for row in source.records("SHOW PROCESSLIST")), what="it")
        with volume.hanging():
            source.execute("SET GLOBAL innodb_max_dirty_pages_pct = 0, innodb_max_dirty_pages_pct_lwm = 0.001")
            if stuck == "update":
                pending = "SELECT pending_flush_list FROM information_schema.innodb_buffer_pool_stats"
                wait_for(lambda: source.value(pending), what="the flush to begin")
                done = pool.submit(client.query, change)
            wait_for(lambda: "source-unknown" in problem_codes(site), what="the doubt", explain=site.cluster.logs)
            wait_for(site.hangs, what="the verdict", seconds=120, explain=site.cluster.logs)
            hung = hung_statements(source)
        assert len(hung) == len(set(hung)), hung
        assert (len(hung) > 1) == (stuck == "commit"), hung
        done.result()
        source.execute("SET GLOBAL binlog_commit_wait_count = 0")
        wait_for(lambda: not (site.hangs() or "source-unknown" in problem_codes(site)), what="the source to go on")


@pytest.mark.parametrize("flavor", [servers.mariadb, servers.modern])
def test_a_transaction_that_takes_long_to_reach_the_binary_log_is_no_hang(world: World, flavor):
    site = Site(world, flavor)
    source = site.source
    source.execute("CREATE TABLE shop.wide (id SERIAL, words LONGTEXT)")
    file = source.binlog_path(source.binlog_position()[0])
    slowly = "-f", "-o", "/dev/null", "-P", str(file), "-e", "trace=write", "-e", "inject=write:delay_enter=500000"
    command = [*installations.program("strace"), *slowly, "-p", str(source.pid)]
    with source.connect() as client, ThreadPoolExecutor(1) as pool:
        client.begin()
        for _ in range(500):
            client.query("INSERT INTO shop.wide (words) VALUES (REPEAT('x', 20000))")
        with subprocess.Popen(command, stderr=subprocess.PIPE) as tracer:
            try:
                assert b"attached" in tracer.stderr.readline()
                commit = pool.submit(client.commit)
                assert not linger(site.hangs, DISK_HANG_SECONDS + 15)
                assert not commit.done()
                assert "source-unknown" not in problem_codes(site)
            finally:
                tracer.terminate()
        commit.result()
    site.check()
