"""`source failover --as`: one command replaces the source, and no confirmed commit is lost."""

import contextlib
import os
import re
import shlex
import signal
import threading
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

import pymysql
import pytest

from kingbus.base.security.secrets import Secret
from kingbus.failover.shared.old_source import OldSourceController
from kingbus.mysql.servers.locks import find_active_backup_lock
from kingbus.mysql.servers.server import OperatorAccount
from tests.drills.estate.estates import linger
from tests.support import processes, servers
from tests.support.cluster import run_kingbus
from tests.support.installations import MARIADB, MYSQL_9, MYSQL_57, MYSQL_80
from tests.support.promotions import APPLICATION, FREEZE, KILL, PROMOTER, SWITCHOVER, TIMEOUT, Estate, reconnect
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, MySQLServer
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
    words = estate.words(new, "--kill-after", "1s")
    command = processes.start_kingbus(words, log=log, environment=estate.environment())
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
        reconnect(old)
        if not estate.is_mariadb:
            old.execute("SET GLOBAL read_only = OFF")
        done = estate.promote(new)
        assert done.returncode == 0, done
        assert not estate.write(old)
    leader.start()
    estate.took_over(new)
    estate.take_back(old)


@pytest.mark.parametrize(
    "name", [MYSQL_9, pytest.param(MARIADB, marks=thorough), pytest.param(MYSQL_57, marks=thorough)]
)
def test_promote_makes_a_replica_the_source_after_a_switchover_freeze_or_crash(world: World, name: str) -> None:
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
    "name", [MARIADB, *(pytest.param(each, marks=thorough) for each in (MYSQL_9, MYSQL_80, MYSQL_57))]
)
def test_replica_attached_directly_to_the_source_can_be_promoted(world: World, name: str) -> None:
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


@thorough
@pytest.mark.parametrize("name", [MYSQL_9, MARIADB, MYSQL_57])
def test_promotion_is_refused_while_a_backup_locks_the_candidate(world: World, name: str) -> None:
    """It is found before the source is touched. After the switch, the next candidate takes over."""
    estate = estate_of(world, name, nodes=1)
    old, (first, second), node = estate.source, estate.replicas, estate.cluster.leader()
    old.execute(f"GRANT SELECT, UPDATE ON *.* TO {PROMOTER}")
    estate.check()
    prefix = f"rpl_semi_sync_{estate.word}"  # as a promotion leaves it at the switch
    if not estate.is_mariadb:
        first.execute("SET GLOBAL super_read_only = OFF")
        first.execute(f"INSTALL PLUGIN {prefix} SONAME 'semisync_{estate.word}.so'")
    for setting in (f"timeout = {TIMEOUT}", "wait_point = AFTER_SYNC", "enabled = ON"):
        first.execute(f"SET GLOBAL {prefix}_{setting}")
    locking = {
        MYSQL_9: ["LOCK INSTANCE FOR BACKUP"],
        MARIADB: ["BACKUP STAGE START", "BACKUP STAGE BLOCK_COMMIT"],
        MYSQL_57: ["FLUSH TABLES WITH READ LOCK"],
    }
    with contextlib.closing(first.connect()) as backup:
        for statement in locking[name]:
            backup.cursor().execute(statement)
        refused = estate.promote(first)
        assert (refused.returncode, refused.stdout, "backup" in refused.stderr) == (1, "", True)

        old.kill9()
        to, replaces = (f"{each.host}:{each.port}" for each in (first, old))
        node.ask("POST", "/binlog/syncer/promotion", {"candidate": to, "replaces": replaces})
        node.ask("PUT", "/binlog/syncer/failover", {"to": to})
        assert "backup" in estate.promote(first).stderr
        done = estate.promote(second, "--kill-after", "1s")
        assert done.returncode == 0, done
    reconnect(first)
    assert not estate.write(first)
    estate.replicas.remove(first)  # it is a former source now
    estate.took_over(second)


EVENTS = (
    "SELECT event_name, definer, character_set_client, collation_connection, sql_mode, time_zone,"
    " event_definition FROM information_schema.events ORDER BY 1"
)


def make_events(server: MySQLServer) -> None:
    """Two run and one does not. They differ in all that an ALTER EVENT takes from its session."""
    server.execute("CREATE TABLE shop.ticks (id SERIAL PRIMARY KEY, server INT)")
    server.execute("SET GLOBAL event_scheduler = ON")
    tick = "DO INSERT INTO shop.ticks (server) VALUES (@@server_id)"
    server.execute(f"CREATE EVENT shop.`tägl``ich` ON SCHEDULE EVERY 1 SECOND {tick}")
    with server.connect(charset="latin1") as connection, connection.cursor() as cursor:
        cursor.execute("SET sql_mode = 'ANSI_QUOTES', time_zone = '+03:00'")
        cursor.execute(f"CREATE DEFINER = app EVENT shop.odd ON SCHEDULE EVERY 1 HOUR {tick}")
        cursor.execute(f"CREATE EVENT shop.paused ON SCHEDULE EVERY 1 SECOND DISABLE {tick}")


def enabled_events(server: MySQLServer) -> set[str]:
    rows = server.execute("SELECT event_name FROM information_schema.events WHERE status='ENABLED'")
    return {name for (name,) in rows}


@contextlib.contextmanager
def long_write(server: MySQLServer, number: int) -> Iterator[Future[int]]:
    """An application's INSERT runs until the block ends, or its session does."""
    lock = f"'gate{number}'"
    insert = f"INSERT INTO shop.orders (id, item) VALUES ({number}, GET_LOCK({lock}, 600))"
    waiting = "SELECT 1 FROM information_schema.processlist WHERE state = 'User lock'"
    with server.connect(**APPLICATION) as session, ThreadPoolExecutor(1) as pool, server.connect(**APPLICATION) as gate:
        gate.cursor().execute(f"DO GET_LOCK({lock}, 0)")
        running = pool.submit(session.cursor().execute, insert)
        wait_for(lambda: server.execute(waiting), what="the write to begin")
        yield running


@contextlib.contextmanager
def without_free_connections(server: MySQLServer) -> Iterator[None]:
    """Applications take every connection, also those that become free."""

    def take() -> None:
        with contextlib.ExitStack() as taken:
            while not is_over.is_set():
                try:
                    taken.callback(server.connect(**APPLICATION).close)
                except pymysql.err.OperationalError:
                    is_full.set()
                    is_over.wait(0.2)

    is_full, is_over = threading.Event(), threading.Event()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(take)
        try:
            wait_for(is_full.is_set, what="the last connection to be taken")
            yield
        finally:
            is_over.set()


@thorough
@pytest.mark.parametrize("name", [MYSQL_9, MARIADB, MYSQL_80, MYSQL_57])
def test_switchover_kills_long_writes_only_on_request_and_moves_scheduled_events(world: World, name: str) -> None:
    """It ends a long write only when told to, also at a full server. Scheduled events move."""
    estate = estate_of(world, name, nodes=1)
    old, new = estate.source, estate.replicas[0]
    make_events(old)
    defined, enabled, before = old.execute(EVENTS), enabled_events(old), estate.lasting_state(old)

    with long_write(old, -1) as write:
        waited = estate.promote(new, "--wait", "5s")
        assert (waited.returncode, "--kill-after" in waited.stderr) == (3, True), waited
        assert estate.promotion_state() == "called-off"
        assert estate.lasting_state(old) == before
        assert estate.write(old)
        assert not write.done()
    assert write.result() == 1
    estate.confirmed.add(-1)

    if not estate.is_mariadb:
        new.execute("SET GLOBAL TRANSACTION READ ONLY")
    with long_write(old, -2) as write, without_free_connections(old):
        done = estate.promote(new, "--kill-after", "1s")
        assert done.returncode == 0, done
    assert isinstance(write.exception(), pymysql.err.OperationalError)
    reconnect(old)
    assert old.value("SELECT @@max_connections") == 64
    left = old.gtid_executed()

    assert (new.execute(EVENTS), enabled_events(new)) == (defined, enabled)
    ticks = "SELECT COUNT(*) FROM shop.ticks WHERE server = %s"
    wait_for(lambda: new.value(ticks, new.server_id) > 2, what="the event to run at the new source")
    assert (old.execute(EVENTS), old.gtid_executed()) == (defined, left)
    rejoined = run_kingbus(
        *("source", "rejoin", f"{old.host}:{old.port}", "--as", ADMIN_USER), environment=estate.environment()
    )
    assert rejoined.returncode == 0, rejoined
    reconnect(old)
    assert (old.execute(EVENTS), enabled_events(old)) == (defined, set())
    new.execute("DROP EVENT shop.`tägl``ich`")  # so that the checksums stand still
    estate.took_over(new)
    assert new.value(ticks, old.server_id) == old.value(ticks, old.server_id)


@thorough
@pytest.mark.parametrize("name", [MYSQL_9, MARIADB])
def test_promotion_needs_accept_loss_if_the_source_died_with_semi_sync_off(world: World, name: str) -> None:
    """A new leader knows of the loss too. Of two operators who accept it at once, one promotes."""
    estate = estate_of(world, name, nodes=1)
    old, node = estate.source, estate.cluster.leader()
    estate.check()
    old.execute(f"SET GLOBAL rpl_semi_sync_{estate.word}_enabled = OFF")
    wait_for(lambda: node.receiver_status()["known_loss"], what="the log to know")
    node.kill9()
    old.execute("INSERT INTO shop.orders (id) VALUES (-1)")
    old.kill9()
    node.start()
    estate.cluster.leader()

    before = {each: estate.lasting_state(each) for each in estate.replicas}
    refused = estate.promote(estate.replicas[0])
    assert (refused.returncode, "--accept-loss" in refused.stderr) == (1, True), refused
    assert {each: estate.lasting_state(each) for each in estate.replicas} == before

    with ThreadPoolExecutor(2) as pool:
        runs = list(pool.map(lambda each: estate.promote(each, "--accept-loss"), estate.replicas))
    assert sorted(each.returncode for each in runs) == [0, 1], runs
    new, other = estate.replicas[:: -1 if runs[0].returncode else 1]
    assert estate.lasting_state(other) == before[other]
    assert not estate.write(other)
    estate.source, estate.replicas = new, [other]
    assert estate.write(new)
    estate.check()


@thorough
def test_advice_to_accept_errant_transactions_promotes_the_replica(world: World) -> None:
    estate = estate_of(world, MYSQL_9, nodes=1)
    node, (new, other) = estate.cluster.leader(), estate.replicas
    estate.check()
    for statement in ("SET GLOBAL super_read_only = OFF", "CREATE USER errant", "SET GLOBAL super_read_only = ON"):
        new.execute(statement)
    listed = node.command("source", "candidates", "--to", f"{new.host}:{new.port}", "--send-password")
    assert "--as USER --accept-errant" in listed.stdout, listed

    refused = estate.promote(new, "--hook", "echo moved the application")
    (advice,) = re.findall(r".*kingbus (source failover .*? --accept-errant [\w:-]+)", refused.stderr)
    done = run_kingbus(*shlex.split(advice), environment=estate.environment(), seconds=200)
    assert (done.returncode, "moved the application" in done.stderr) == (0, True), done
    estate.source, estate.replicas = new, [other]
    assert estate.write(new)
    estate.check()


@thorough
def test_semi_sync_timeout_means_possible_data_loss_after_a_partition_but_not_a_crash(world: World) -> None:
    """A crash is seen at once, however late the operator comes. Silence may hide commits."""
    estate = estate_of(world, MARIADB, nodes=1)
    node = estate.cluster.leader()
    estate.source.execute("SET GLOBAL rpl_semi_sync_master_timeout = 6000")

    def wait_until_safe() -> None:
        wait_for(
            lambda: (
                (now := node.receiver_status())["commits_are_safe"]
                and str(now["source_semi_sync"]["timeout"]) == "6000"
            ),
            what="safe commits",
        )

    wait_until_safe()
    estate.source.kill9()
    assert not linger(lambda: node.receiver_status()["known_loss"], 9)
    new, other = estate.replicas
    assert estate.promote(new).returncode == 0

    wait_until_safe()
    os.kill(new.pid, signal.SIGSTOP)
    wait_for(lambda: node.receiver_status()["known_loss"], what="the timeout to pass")
    refused = estate.promote(other)
    assert (refused.returncode, "--accept-loss" in refused.stderr) == (1, True), refused


def test_fencing_the_source_does_not_report_a_killed_semi_sync_commit_as_successful(world: World) -> None:
    """A driver's timeout sends KILL QUERY, which leaves the commit in its group."""
    server = world.server(servers.mariadb(), "db", server_id=1)
    server.execute("CREATE TABLE test.t (id INT PRIMARY KEY)")
    server.execute(
        "SET GLOBAL rpl_semi_sync_master_wait_point = AFTER_SYNC,"
        " GLOBAL rpl_semi_sync_master_timeout = 600000, GLOBAL rpl_semi_sync_master_enabled = ON"
    )
    clients = [server.connect() for _ in range(5)]

    def commit(number: int) -> int:
        return clients[number].cursor().execute("INSERT INTO test.t VALUES (%s)", (number,))

    def states() -> dict[int, str]:
        return {row[0]: row[6] for row in server.execute("SHOW PROCESSLIST") if row[7]}

    with ThreadPoolExecutor(len(clients)) as pool:
        commits = [pool.submit(commit, 0)]
        wait_for(lambda: "semi-sync" in states().get(clients[0].thread_id(), ""), what="a wait")
        commits += [pool.submit(commit, number) for number in range(1, len(clients))]
        wait_for(lambda: list(states().values()).count("Commit") >= 3, what="a group of commits")
        followers = [session for session, state in states().items() if state == "Commit"]
        for session in followers[1:]:
            server.execute(f"KILL QUERY {session}")
        account = OperatorAccount(ADMIN_USER, Secret(ADMIN_PASSWORD))
        old = OldSourceController(account.create_server_connection(f"{server.host}:{server.port}"), report=print)
        with contextlib.closing(old):
            assert "read_only" in old.force_read_only().guards
        assert all(each.exception(60) for each in commits)


def test_a_guard_that_probes_for_locks_is_not_taken_for_a_writer(world: World) -> None:
    server = world.server(servers.mariadb(), "old", server_id=1)
    account = OperatorAccount(ADMIN_USER, Secret(ADMIN_PASSWORD))
    guard = account.create_server_connection(f"{server.host}:{server.port}")
    old = OldSourceController(guard.create_second_connection(), report=print)
    with contextlib.closing(guard), ThreadPoolExecutor(1) as pool, contextlib.closing(old):
        dialect = old.force_read_only().dialect
        probe = pool.submit(find_active_backup_lock, guard, dialect)
        while not probe.done():
            assert not old.fetch_server_state(candidate="").has_writers
            old.kill_blocked_writers()
        assert probe.result()
        assert not server.value("SELECT @@GLOBAL.tx_read_only")

        pool.submit(guard.ask, "CREATE DATABASE stray")
        wait_for(lambda: old.fetch_server_state(candidate="").has_writers, what="a writer")
