"""A few faults of `scripts/drill guard`, behind the HAProxy configuration that is shipped."""

import os
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pymysql
import pytest

from kingbus.mysql.servers.dialect import ReplicationSqlDialect, quoted
from tests.drills.estate.estates import ViolationError, linger
from tests.drills.guard import faults, rounds
from tests.drills.guard.applications import Commit
from tests.drills.guard.faults import Fault
from tests.drills.guard.sites import GUARDS, Site
from tests.support import skips
from tests.support.journal import wait_for_story
from tests.support.servers import REPLICATION_USER
from tests.support.waiting import wait_for

pytestmark = pytest.mark.mysql


@pytest.fixture(scope="module", autouse=True)
def _namespaces() -> None:
    bridge = ("unshare", "--net", "ip", "link", "add", "probe", "type", "bridge")
    skips.require_success(*bridge, reason="no right to make network namespaces, or no `ip`")


@contextmanager
def _site(flavor: str, directory: Path) -> Iterator[Site]:
    site = Site(flavor, directory / "site")
    try:
        site.build()
        yield site
    finally:
        site.end()


def test_failover_and_rejoin_complete_although_a_guard_dies_midway(tmp_path: Path) -> None:
    fault = Fault(flavor="mariadb", kind=faults.KILL, guard_step=3)
    with _site(fault.flavor, tmp_path) as site:
        outcome = rounds.perform(site, fault)
        assert outcome.has_failed_over
        assert outcome.killed_after
        node = site.cluster.running[0]
        steps = "lost", "chosen", "not-chosen", "promoted", "resumed", "rejoined"
        assert "writes paused for at most" in wait_for_story(node, *steps)[4]

        # The old leader's dump is left behind on a socket that says nothing.
        assert not rounds.perform(site, Fault.plain(26, faults.ONE_NODE)).has_failed_over

        lost = Commit(entry=0, server_id=1, began=0, ended=0, is_routed=True)
        site.applications.commits.append(lost)
        with pytest.raises(ViolationError, match="confirmed commits are lost"):
            rounds.judge(site, fault, "db1", site.source())


@pytest.mark.thorough
def test_guard_fails_over_only_if_a_majority_of_nodes_cannot_reach_the_source(tmp_path: Path) -> None:
    with _site("mysql", tmp_path) as site:
        # If one node still reached the source, it could take over as the leader instead.
        cut_off = Fault(flavor="mysql", kind=faults.MAJORITY, nodes=(0, 1, 2))
        played = Fault.plain(1, faults.ONE_NODE), cut_off, Fault.plain(1, faults.FREEZE)
        outcomes = [rounds.perform(site, fault) for fault in played]

    assert [each.has_failed_over for each in outcomes] == [False, True, True]


@pytest.mark.thorough
def test_guard_sets_a_restarted_old_source_read_only_and_detects_locked_out_candidates(tmp_path: Path) -> None:
    """A former source that starts writable is fenced, and "ready" ends with the relay's login."""
    with _site("mariadb", tmp_path) as site:
        rounds.perform(site, Fault(flavor="mariadb", kind=faults.KILL))
        former = site.servers["db1"]
        former.restart()
        wait_for(lambda: former.value("SELECT @@read_only"), what="a fence", tolerate=(pymysql.Error,))

        for name in site.servers.keys() - {site.source()}:
            with site.servers[name].connect(init_command="SET sql_log_bin = 0") as session:
                session.query(f"ALTER USER {REPLICATION_USER} ACCOUNT LOCK")
        wait_for(lambda: "locked" in site.status()["failover"]["obstacle"], what="the obstacle")


@pytest.mark.thorough
@pytest.mark.parametrize("flavor", ["mysql", "mariadb"])
def test_first_candidate_is_promoted_although_its_node_freezes_with_the_source(flavor: str, tmp_path: Path) -> None:
    with _site(flavor, tmp_path) as site:
        writes, replicas = site.applications, [site.servers["db2"], site.servers["db3"]]
        wait_for(lambda: all(each.value("SELECT @@slave_net_timeout") == 3 for each in replicas), what="short timeouts")
        # MySQL's monitor thread asks the node with the lowest address first.
        node = site.cluster.nodes[0]
        dialect = ReplicationSqlDialect.from_version_string(replicas[0].value("SELECT VERSION()"))
        place = {"HOST": quoted(node.host), "PORT": str(node.listen_port)}
        rounds.wait_ready(site)
        if site.cluster.leader() is node:
            site.must("member", "transfer-leader")
        for replica in replicas:
            replica.stop_replica()
            replica.execute(dialect.change_source(place))
            replica.start_replica()
        writes.resume()
        rounds.wait_ready(site)

        def wait_for_commit() -> None:
            now = time.monotonic()
            wait_for(lambda: writes.first_routed(now), what="a commit", seconds=60)
            site.note(f"a commit after {time.monotonic() - now:.1f} s")

        os.kill(node.pid, signal.SIGSTOP)
        try:
            wait_for_commit()  # which the replicas lack
            site.kill("db1")
            wait_for_commit()
            writes.pause()
            wait_for(lambda: replicas[0].checksums() == replicas[1].checksums(), what="equal tables")
        finally:
            os.kill(node.pid, signal.SIGCONT)
        source = wait_for(site.source, what="the woken node to find the leader", tolerate=(AssertionError,))
        site.check_confirmed_commits(source)
        told = "".join(site.guard_log(name).read_text() for name in GUARDS)
        assert "is not promoted" not in told


@pytest.mark.thorough
def test_stalls_keep_the_source_and_one_that_only_the_leader_reaches_is_not_ready(tmp_path: Path) -> None:
    with _site("mariadb", tmp_path) as site:
        rounds.wait_ready(site)
        source = site.source()
        for _ in range(2):
            site.cut(source, [each.name for each in site.cluster.nodes])
            linger(lambda: False, 5.5)
            site.mend_network()
            linger(lambda: False, 1)
        rounds.wait_ready(site)
        assert not site.status()["promotion"]

        alone, *others = (each.name for each in site.cluster.nodes)
        site.cut(source, others)
        wait_for(lambda: f"only {alone} can reach" in site.status()["failover"]["obstacle"], what="the obstacle")
        assert "source-unreachable" in [each["code"] for each in site.status()["problems"]]
        site.mend_network()
        rounds.wait_ready(site)
        assert site.source() == source
