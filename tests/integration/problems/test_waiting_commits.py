"""Drills: the source cannot commit, which is DOWN whatever the cause."""

import contextlib
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor

import pymysql
import pytest

from kingbus.base.security.secrets import Secret
from kingbus.cli.common.any_member import ClusterConnection
from kingbus.failover.semi_sync.off import disable_semi_sync_replication
from kingbus.mysql.servers.server import OperatorAccount
from tests.support.managed_drills import own_servers
from tests.support.problem_drills import Operator, drills
from tests.support.promotions import reconnect
from tests.support.scenes.semi_sync import new_names, old_names, wait_acknowledging
from tests.support.scenes.standbys import primary, relay, wait_received
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, REPLICATION_USER, MySQLServer
from tests.support.small_disk import small_disk
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = [pytest.mark.mysql, pytest.mark.thorough]

SPELLINGS = {"mysql": new_names, "mariadb": old_names}


@contextlib.contextmanager
def commit(source: MySQLServer) -> Iterator[Future[int]]:
    """A commit of more than a page of the disk; it must have returned or failed by the end."""
    with source.connect() as connection, ThreadPoolExecutor(1) as pool:
        insert = "INSERT INTO shop.documents (body) VALUES (REPEAT('x', 20000))"
        running = pool.submit(connection.cursor().execute, insert)
        try:
            yield running
            wait_for(running.done, what="the commit to end", seconds=120)
        finally:
            if not running.done():
                source.kill9()


@own_servers
@drills("commits-wait")
@pytest.mark.parametrize("flavor", SPELLINGS)
def test_commits_waiting_for_an_acknowledgement_are_reported_with_a_working_fix(world: World, flavor: str) -> None:
    """The relay does not ask for semi-sync, then its receiver is stopped, then it has no leader."""
    spelling = SPELLINGS[flavor]()
    source = primary(world, spelling.installation, *spelling.source_settings)
    cluster = world.cluster(count=3)
    cluster.start_receiver(source, flavor=flavor)
    cluster.start_listeners()
    node, *others = cluster.nodes
    operator = Operator(node, {"KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD})
    wait_received(node, source)

    spelling.switch_on(source)
    with commit(source) as waiting:
        seen = operator.sees("commits-wait")
        assert not waiting.done()
        operator.follows(seen)
    assert waiting.result() == 1
    operator.follows(operator.sees("semi-sync-weak"), user=ADMIN_USER)
    operator.is_ok()

    operator.follows("kingbus source stop")
    with commit(source) as waiting:
        seen = operator.sees("commits-wait")
        assert not waiting.done()
        operator.follows(seen)
    assert waiting.result() == 1
    operator.is_ok()
    wait_acknowledging(cluster, spelling, source)

    for other in others:
        other.kill9()
    with commit(source) as waiting:
        seen = operator.sees("commits-wait")
        wait_for(lambda: node.request("GET", "/ready").status == 503, what="it to be unready")
        assert node.request("GET", "/health").status == 200  # or a supervisor would restart it
        operator.was_told(seen, "bring a majority of the members back")
        assert not waiting.done()
        others[0].start()
    assert waiting.result() == 1
    operator.sees_no_more("commits-wait")
    assert spelling.of_source(source, "no_tx") == "0"

    others[0].kill9()
    with commit(source) as waiting:
        way_out = operator.sees("commits-wait").choice("kingbus source semi-sync off")
        operator.follows(way_out, user=ADMIN_USER)
    assert isinstance(waiting.exception(), pymysql.err.OperationalError)
    reconnect(source)
    with commit(source) as free:
        pass
    assert free.result() == 1
    for other in others:
        other.start()
    operator.follows(operator.sees("semi-sync-off"), user=ADMIN_USER)
    operator.is_ok()
    wait_received(node, source)


@drills("commits-wait")
@pytest.mark.parametrize("flavor", SPELLINGS)
def test_commits_blocked_by_a_full_binlog_disk_are_reported_with_the_cause(world: World, flavor: str) -> None:
    with small_disk(world.directory / "disk", megabytes=16) as disk:
        source = primary(world, SPELLINGS[flavor]().installation, f"log_bin={disk.path}/mysql-bin")
        _, node = relay(world, source)
        operator = Operator(node)
        disk.fill()
        with commit(source) as waiting:
            operator.was_told(operator.sees("commits-wait"), "free space on the disk")
            # A new session has not seen the commit begin.
            node.kill9()
            node.start()
            operator.was_told(operator.sees("commits-wait"), "free space on the disk")
            assert not waiting.done()
            disk.empty()
        assert waiting.result() == 1
        operator.is_ok()
        wait_received(node, source)


def test_semi_sync_can_be_disabled_while_the_raft_leader_steps_down(world: World) -> None:
    """The source commits again, so the command succeeds, and says that the relay was not told."""
    spelling = old_names()
    source = primary(world, spelling.installation, *spelling.source_settings)
    cluster = world.cluster(count=3)
    cluster.start_receiver(source, flavor="mariadb", semi_sync=True)
    wait_acknowledging(cluster, spelling, source)
    spelling.switch_on(source)
    leader, followers = cluster.leader(), cluster.followers()

    def lose_majority(line: str) -> None:
        assert "semi-sync is off" in line
        for each in followers:
            each.kill9()
        wait_for(lambda: not leader.is_leader(), what="the leader to find itself alone")

    with contextlib.ExitStack() as stack:
        member = ClusterConnection(stack, leader.admin_url, None)
        account = OperatorAccount(ADMIN_USER, Secret(ADMIN_PASSWORD))
        notes = disable_semi_sync_replication(member, "", account, "", lose_majority)
    assert "Repeat this command while the relay is up" in notes[-1]
    assert spelling.of_source(source, "status") == "OFF"


@own_servers
@drills("takeover-unready")
def test_status_reports_voters_that_cannot_log_in_to_the_source(world: World) -> None:
    """The account has too few connections, and then only a role."""
    spelling = new_names()
    source = primary(world, spelling.installation, *spelling.source_settings)
    source.execute(f"ALTER USER {REPLICATION_USER} WITH MAX_USER_CONNECTIONS 5")
    source.execute("CREATE ROLE replicator")
    source.execute("GRANT REPLICATION SLAVE ON *.* TO replicator")
    source.execute(f"GRANT replicator TO {REPLICATION_USER}")
    source.execute(f"SET DEFAULT ROLE replicator TO {REPLICATION_USER}")
    source.execute(f"REVOKE REPLICATION SLAVE ON *.* FROM {REPLICATION_USER}")
    cluster = world.cluster(count=3)
    cluster.start_receiver(source)
    cluster.start_listeners()
    operator = Operator(cluster.nodes[0], {"KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD})
    operator.follows("kingbus source semi-sync on --as USER", user=ADMIN_USER)

    operator.follows(operator.sees("takeover-unready"), source)
    wait_for(lambda: "may have only" not in str(operator.problems()), what="spare connections")
    operator.follows(operator.sees("takeover-unready"), source)
    operator.is_ok()


@own_servers
@drills("semi-sync-timed-out")
@pytest.mark.parametrize("flavor", SPELLINGS)
def test_a_semi_sync_timeout_at_the_source_is_reported_with_a_working_fix(world: World, flavor: str) -> None:
    spelling = SPELLINGS[flavor]()
    source = primary(world, spelling.installation, *spelling.source_settings)
    _, node = relay(world, source)
    operator = Operator(node, {"KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD})
    prefix = f"rpl_semi_sync_{'source' if flavor == 'mysql' else 'master'}"
    source.execute(f"SET GLOBAL {prefix}_timeout = 1, GLOBAL {prefix}_enabled = ON")
    source.execute("CREATE DATABASE unprotected")
    operator.follows(operator.sees("semi-sync-timed-out"), user=ADMIN_USER)
    operator.is_ok()
