"""A guard acts only on what it knows, and the status names what would keep it from its work."""

import time
from contextlib import ExitStack

import pymysql
import pytest

from kingbus.failover.node.guards import GUARD_REPORT_EXPIRY_SECONDS
from tests.support import processes, servers
from tests.support.cluster import run_kingbus
from tests.support.promotions import PROMOTER, Estate
from tests.support.scenes.failover import address
from tests.support.small_disk import small_disk
from tests.support.versions import nightly
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql


class Site(Estate):
    """A source, one candidate, and a guard that has no files."""

    def __init__(self, world, stack, *, nodes=1, flavor=servers.mariadb, extra=()):
        self._stack, self._extra, self.log = stack, extra, world.directory / "guard.log"
        super().__init__(world, flavor(), nodes=nodes)
        (self.candidate,) = self.replicas
        self.check()
        self.start_guard()
        self.wait_ready()

    def _add_replica(self):
        if not self.replicas:
            self.attach(self._server(("read_only=ON", *self._extra)))

    def start_guard(self):
        words = ["source", "guard", "--as", PROMOTER, "--candidate", address(self.candidate)]
        self.guard = processes.start_kingbus(words, log=self.log, environment=self.environment())
        self._stack.callback(processes.kill, self.guard)

    def wait(self, condition, what):
        wait_for(condition, what=what, explain=self.log.read_text, tolerate=(pymysql.Error,))

    def obstacle(self):
        return self.cluster.leader().receiver_status()["failover"]["obstacle"]

    def wait_ready(self):
        self.wait(lambda: not self.obstacle(), "a failover that is ready")

    def wait_obstacle(self, words):
        self.wait(lambda: words in self.obstacle(), words)

    def restart_all_but_the_source(self):
        node = self.cluster.leader()
        processes.kill(self.guard)
        node.kill9()
        self.source.kill9()
        node.start()
        self.start_guard()
        self.wait_obstacle("kingbus source failover")
        assert not self.write(self.candidate)


def test_after_a_restart_of_the_site_a_guard_reopens_the_source_but_does_not_replace_it(world: World):
    with ExitStack() as stack:
        site = Site(world, stack)
        site.restart_all_but_the_source()
        site.source.set_extra(["read_only=ON"])
        site.source.start()
        site.wait(lambda: site.write(site.source), "the reopened source")
        site.wait_ready()

        site.restart_all_but_the_source()
        words = site.obstacle().split("`")[1].split()[1:]
        done = run_kingbus(*words, environment=site.environment())
        assert done.returncode == 0, done.stderr
        assert site.write(site.candidate)


def test_a_new_guard_fails_over_after_the_loss_of_the_source_the_leader_and_the_guard(world: World):
    with ExitStack() as stack:
        site = Site(world, stack, nodes=3)
        processes.kill(site.guard)
        site.wait_obstacle("no guard runs")
        site.source.kill9()
        site.cluster.leader().kill9()
        site.start_guard()
        site.wait(lambda: site.write(site.candidate), "the failover")


def test_ready_ends_when_the_guards_next_session_at_the_source_could_not_work(world: World):
    with ExitStack() as stack:
        site = Site(world, stack)
        session = stack.enter_context(site.source.connect(init_command="SET sql_log_bin = 0"))
        session.query(f"REVOKE READ_ONLY ADMIN ON *.* FROM {PROMOTER}")
        site.wait_obstacle("GRANT READ_ONLY ADMIN")
        session.query(f"ALTER USER {PROMOTER} ACCOUNT LOCK")
        site.wait_obstacle("cannot log in")
        site.source.kill9()
        site.wait(lambda: site.write(site.candidate), "the failover all the same")


@pytest.mark.parametrize("flavor", [servers.mariadb, nightly(servers.modern)])
def test_ready_ends_when_the_candidates_disk_is_full(world: World, flavor):
    with ExitStack() as stack:
        disk = stack.enter_context(small_disk(world.directory / "disk", megabytes=4))
        site = Site(world, stack, flavor=flavor, extra=[f"relay_log={disk.path}/relay"])
        stack.callback(site.candidate.kill9)
        disk.fill()
        site.source.execute("CREATE TABLE shop.wide (words LONGTEXT)")
        site.source.execute("INSERT INTO shop.wide VALUES (REPEAT('x', 100000))")
        site.wait_obstacle("its disk is full")
        if site.is_mariadb:
            assert_polls_do_not_pile_up(site)


def assert_polls_do_not_pile_up(site: Site) -> None:
    site.wait_obstacle("still hangs")
    hung = "FROM information_schema.processlist WHERE command = 'Query' AND time >= 5 AND user <> 'system user'"
    wait_for(
        lambda: site.candidate.value(f"SELECT MIN(time) {hung}") >= 20, what="20 s without a new hung poll", seconds=90
    )


def test_a_guard_is_missed_neither_by_a_new_leader_nor_in_a_slow_promotion(world: World):
    with ExitStack() as stack:
        site = Site(world, stack, nodes=3)
        site.cluster.leader().kill9()

        def is_ready():
            obstacle = site.obstacle()
            assert "no guard runs" not in obstacle
            return not obstacle

        site.wait(is_ready, "a failover that is ready")
        with site.candidate.connect() as session:
            # A row lock delays the promotion. A table lock would call it off.
            site.source.execute("CREATE TABLE shop.slow (id INT PRIMARY KEY) SELECT 1 AS id")
            site.wait(lambda: session.query("SELECT id FROM shop.slow"), "the row")
            session.begin()
            session.query("SELECT id FROM shop.slow FOR UPDATE")
            site.source.execute("DELETE FROM shop.slow")
            site.source.kill9()
            site.wait(lambda: "promoting" in site.log.read_text(), "the promotion")
            expired_at = time.monotonic() + GUARD_REPORT_EXPIRY_SECONDS

            def is_heard_again():
                is_late = time.monotonic() > expired_at
                return is_late and site.cluster.leader().receiver_status()["failover"]["guards"]

            site.wait(is_heard_again, "a report of the busy guard")
            assert "promoted" not in site.log.read_text()
        site.wait(lambda: site.write(site.candidate), "the failover")


def test_a_guard_warns_when_its_candidate_option_ends_no_promote(world: World):
    with ExitStack() as stack:
        site = Site(world, stack)
        processes.kill(site.guard)
        assert "overrides" not in site.log.read_text()
        words = "instance", "add", address(site.candidate), "--as", servers.ADMIN_USER, "--no-promote"
        done = run_kingbus(*words, environment=site.environment())
        assert done.returncode == 0, done
        site.start_guard()
        site.wait(lambda: "--candidate overrides that" in site.log.read_text(), "the warning")
        site.wait_ready()
