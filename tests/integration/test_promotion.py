"""`source failover --promote`: one command replaces the source, and no confirmed commit is lost."""

import contextlib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pymysql
import pytest

from tests.support import processes, servers
from tests.support.installations import MARIADB, MYSQL_9, MYSQL_57, MYSQL_80
from tests.support.promotions import APPLICATION, FREEZE, KILL, SWITCHOVER, Estate
from tests.support.servers import ADMIN_PASSWORD, MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

thorough = pytest.mark.thorough


def estate_of(world: World, name: str, *, nodes: int) -> Estate:
    named = {MYSQL_9: servers.modern, MARIADB: servers.mariadb}
    return Estate(world, named[name]() if name in named else servers.release(name), nodes=nodes)


def make_direct(estate: Estate, replica: MySQLServer) -> None:
    estate.check()
    replica.stop_replica()
    replica.change_source(host=estate.source.host, port=estate.source.port)
    replica.start_replica()
    assert estate.write(estate.source)
    estate.check()


def stop_thread(replica: MySQLServer, thread: str) -> None:
    replica.execute(f"STOP {'SLAVE' if replica.is_old else 'REPLICA'} {thread}")


def interrupted(estate: Estate, new: MySQLServer, log: Path, *, after: str) -> None:
    """The command is killed as soon as it has printed this."""
    log.write_text("")
    command = processes.start_kingbus(estate.words(new), log=log, environment=estate.environment())
    try:
        wait_for(lambda: after in log.read_text(), what=after, every=0.002, explain=log.read_text)
    finally:
        processes.kill(command)


def switch_over_with_interruptions(estate: Estate, log: Path) -> None:
    """The candidate's replication is stopped, and a session at the source holds a table."""
    old, new = estate.source, estate.replicas[0]
    new.stop_replica()
    with estate.writing(is_admin=True), contextlib.closing(old.connect()) as holder:
        holder.cursor().execute("CREATE TABLE shop.held (id INT PRIMARY KEY)")
        holder.cursor().execute("LOCK TABLES shop.held WRITE")
        interrupted(estate, new, log, after="is read-only")
        interrupted(estate, new, log, after="the relay's source is")
        leader = estate.cluster.leader()
        leader.kill9()
        with contextlib.suppress(pymysql.err.OperationalError):
            old.execute("SELECT 1")  # this session was ended, too
        if not estate.is_mariadb:
            old.execute("SET GLOBAL read_only = OFF")
        done = estate.promote(new)
        assert done.returncode == 0, done
        assert not estate.write(old)
    leader.start()
    estate.took_over(new)
    estate.take_back(old)


@pytest.mark.parametrize(
    "name",
    [MYSQL_9, pytest.param(MARIADB, marks=thorough), pytest.param(MYSQL_57, marks=thorough)],
)
def test_replicas_take_over_in_turn(world: World, name: str) -> None:
    """As planned but interrupted, after a freeze and after a crash; the first source returns."""
    estate = estate_of(world, name, nodes=3)
    old, new = estate.source, estate.replicas[0]
    old.execute("CREATE USER weak IDENTIFIED BY %s", ADMIN_PASSWORD)
    estate.check()
    refused = estate.promote(new, user="weak")
    assert (refused.returncode, refused.stdout) == (1, ""), refused
    assert "lacks privileges" in refused.stderr
    assert estate.write(old)

    switch_over_with_interruptions(estate, world.directory / "promote.log")
    if estate.is_mariadb:  # when it wakes up, one session waits for semi-sync on behalf of all
        estate.source.execute("SET GLOBAL binlog_commit_wait_count = 4")
    estate.round(FREEZE)
    estate.round(KILL)
    assert estate.source is old
    if not old.is_old:  # it was made read-only for good, and semi-sync was never persisted
        old.restart()
        assert old.value("SELECT @@super_read_only") == 0
        assert old.value("SELECT @@rpl_semi_sync_source_enabled") == 1


@pytest.mark.parametrize(
    "name",
    [
        MARIADB,
        *(pytest.param(each, marks=thorough) for each in (MYSQL_9, MYSQL_80, MYSQL_57)),
    ],
)
def test_direct_replicas_take_over(world: World, name: str) -> None:
    """One has a commit in its relay log that nobody else has; one lacks what the relay has."""
    estate = estate_of(world, name, nodes=1)
    old, node = estate.source, estate.cluster.leader()
    estate.round(SWITCHOVER, is_admin=True)
    estate.take_back(old)

    old, new = estate.source, estate.replicas[0]
    make_direct(estate, new)
    stop_thread(new, "SQL_THREAD")
    node.ask("PUT", "/binlog/syncer/stop")
    read = new.replica_status()["Read_Source_Log_Pos"]
    with ThreadPoolExecutor(1) as pool, old.connect(**APPLICATION) as connection:
        pool.submit(connection.cursor().execute, "INSERT INTO shop.orders (id) VALUES (-1)")
        wait_for(lambda: new.replica_status()["Read_Source_Log_Pos"] > read, what="the commit")
        old.kill9()
    estate.confirmed.add(-1)  # as if this replica had acknowledged it
    stop_thread(new, "IO_THREAD")
    done = estate.promote(new)
    assert done.returncode == 0, done
    estate.took_over(new)

    new = estate.replicas[0]
    make_direct(estate, new)
    stop_thread(new, "IO_THREAD")
    with estate.writing():
        estate.source.kill9()
    done = estate.promote(new)
    assert (done.returncode, "attached" in done.stdout) == (0, True), done
    estate.took_over(new)
    assert "promotion" not in str(node.get("/users"))
