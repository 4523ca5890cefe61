"""Scheduled events run at the source and nowhere else, if the operator follows the advice."""

import contextlib
import json
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pymysql
import pytest

from tests.support import processes, seeds, servers
from tests.support.cluster import run_kingbus
from tests.support.problem_drills import Operator
from tests.support.promotions import Estate, reconnect
from tests.support.scenes.failover import address
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = [pytest.mark.mysql, pytest.mark.thorough]

FLAVORS = {"mysql": servers.modern, "mariadb": servers.mariadb}
DEFINITION = "SELECT definer, character_set_client, collation_connection FROM information_schema.events"


def make_site(world: World, flavor: str) -> tuple[Estate, Operator]:
    """Make a source with one candidate, and an administrator's event that writes every second."""
    estate = Estate(world, FLAVORS[flavor](), nodes=1)
    estate.replicas.pop().kill9()
    operator = Operator(estate.cluster.leader(), {"KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD})
    estate.source.execute("CREATE TABLE shop.ticks (id SERIAL PRIMARY KEY, server INT)")
    with estate.source.connect(charset="latin1") as session, session.cursor() as cursor:
        cursor.execute(
            "CREATE EVENT shop.tick ON SCHEDULE EVERY 1 SECOND DO INSERT INTO shop.ticks (server) VALUES (@@server_id)"
        )
    estate.replicas[0].wait_for_gtids(estate.source.gtid_executed())
    operator.follows(f"kingbus instance add {address(estate.replicas[0])} --as {ADMIN_USER}")
    for server in (estate.source, *estate.replicas):
        server.execute("SET GLOBAL event_scheduler = ON")
    return estate, operator


def doctor(estate: Estate, server: MySQLServer) -> dict[str, Any]:
    words = ("doctor", "--as", ADMIN_USER, "--json")
    done = run_kingbus(*words, environment=estate.environment(), seconds=120)
    (site,) = json.loads(done.stdout)["readiness"]
    return next(each for each in site["servers"] if each["address"] == address(server))


def events_left_off(estate: Estate, server: MySQLServer) -> list[str]:
    """Return what the doctor advises for the events that do not run at this server."""
    shortfalls = doctor(estate, server)["shortfalls"]
    return [each["action"] for each in shortfalls if "events do not run" in each["problem"]]


def wait_for_a_tick(server: MySQLServer) -> None:
    query = "SELECT COUNT(*) FROM shop.ticks WHERE server = @@server_id"
    before = wait_for(lambda: server.execute(query), what="a login", tolerate=(pymysql.Error,))
    wait_for(lambda: server.execute(query) != before, what="the event to write")


def assert_starts_without_writing(server: MySQLServer) -> None:
    server.start()
    assert server.execute("SELECT @@read_only, @@event_scheduler")[0] == (1, "OFF")


@pytest.mark.parametrize("flavor", FLAVORS)
def test_with_the_advised_my_cnf_events_run_only_at_a_writable_source(world: World, flavor: str) -> None:
    estate, operator = make_site(world, flavor)
    old, (new,), log = estate.source, estate.replicas, world.directory / "guard.log"
    for server in (old, new):
        lines = doctor(estate, server)["my_cnf"]
        assert "event_scheduler = OFF" in lines
        server.set_extra(["read_only = ON", *lines])
    new.execute("SET GLOBAL event_scheduler = OFF")

    def wait_for_the_guard() -> None:
        node = operator.node
        wait_for(lambda: node.receiver_status()["failover"]["candidate"], what="a candidate")
        report = ("POST", "/binlog/syncer/guard/report", {"name": "test", "is_leaving": True})
        wait_for(lambda: (node.ask(*report)["schedule"] or {}).get("is_on"), what="the saved events")

    with contextlib.ExitStack() as guards:
        words = ["source", "guard", "--as", ADMIN_USER, "--save-to", str(world.directory)]
        guard = processes.start_kingbus(words, log=log, environment=estate.environment())
        guards.callback(processes.kill, guard)
        wait_for_the_guard()

        # The guard starts the scheduler of a restarted source, even if it has restarted too.
        operator.follows("kingbus source maintenance on")
        guard.terminate()
        guard.wait(60)
        old.kill9()
        assert_starts_without_writing(old)
        guard = processes.start_kingbus(words, log=log, environment=estate.environment())
        guards.callback(processes.kill, guard)
        operator.follows("kingbus source maintenance off")
        wait_for(lambda: "is writable again" in log.read_text(), what="the guard", explain=log.read_text)
        wait_for_a_tick(old)
        wait_for_the_guard()

        # A promotion starts the scheduler, although it is off at the restarted old source.
        operator.follows("kingbus source maintenance on")
        old.kill9()
        assert_starts_without_writing(old)
        promoted = estate.promote(new, user=ADMIN_USER)
        assert promoted.returncode == 0, promoted
        wait_for_a_tick(new)
        assert not events_left_off(estate, new)

    # The former source has written nothing of its own, so it rejoins without a rewind.
    operator.follows(f"kingbus source rejoin {address(old)} --as {ADMIN_USER}")
    reconnect(old)
    old.wait_for_gtids(new.gtid_executed())


@pytest.mark.parametrize("flavor", FLAVORS)
def test_events_that_a_failover_leaves_off_are_reported_until_they_are_enabled(world: World, flavor: str) -> None:
    estate, _ = make_site(world, flavor)
    old, (new,) = estate.source, estate.replicas
    new.execute("SET GLOBAL event_scheduler = OFF")
    definition = old.execute(DEFINITION)
    assert not events_left_off(estate, old)
    old.kill9()
    promoted = estate.promote(new, user=ADMIN_USER)
    assert promoted.returncode == 4, promoted

    (advice,) = events_left_off(estate, new)
    assert advice in promoted.stderr
    with new.connect() as session, session.cursor() as cursor:
        for statement in advice.partition("stay off: ")[2].split(";")[:-1]:
            cursor.execute(statement)
    wait_for_a_tick(new)
    assert new.execute(DEFINITION) == definition
    assert not events_left_off(estate, new)


def test_a_guard_lets_mariadb_upgrade_finish_and_starts_the_scheduler_that_it_stops(world: World) -> None:
    estate, operator = make_site(world, "mariadb")
    old, (new,), log = estate.source, estate.replicas, world.directory / "guard.log"
    old.set_extra(["read_only = ON", *doctor(estate, old)["my_cnf"]])

    def wait_until_saved(*, is_on: bool) -> None:
        report = ("POST", "/binlog/syncer/guard/report", {"name": "test", "is_leaving": True})
        wait_for(lambda: (operator.node.ask(*report)["schedule"] or {}).get("is_on") is is_on, what="the saved events")

    with contextlib.ExitStack() as stack:
        words = ["source", "guard", "--as", ADMIN_USER, "--save-to", str(world.directory)]
        stack.callback(processes.kill, processes.start_kingbus(words, log=log, environment=estate.environment()))
        wait_until_saved(is_on=True)
        seeds.upgrade(old)
        wait_for(lambda: "it runs again" in log.read_text(), what="the guard", explain=log.read_text)
        wait_for_a_tick(old)
        # What an operator stops stays off.
        age = (
            "SELECT NOW() > create_time + INTERVAL 15 SECOND FROM information_schema.tables WHERE table_name = 'event'"
        )
        wait_for(lambda: old.value(age), what="the guard's next look")
        old.execute("SET GLOBAL event_scheduler = OFF")
        wait_until_saved(is_on=False)

    promoted = estate.promote(new, user=ADMIN_USER)
    assert promoted.returncode == 0, promoted
    old.restart()
    rejoin = ("source", "rejoin", address(old), "--as", ADMIN_USER)
    with ThreadPoolExecutor(1) as thread, old.connect() as blocker:
        blocker.query("LOCK TABLES mysql.time_zone_name READ")
        upgrade = thread.submit(seeds.upgrade, old, "--force")
        waiting = "SELECT 1 FROM information_schema.processlist WHERE state = 'Waiting for table metadata lock'"
        wait_for(lambda: old.execute(waiting), what="the upgrade to wait")
        refused = run_kingbus(*rejoin, environment=estate.environment(), seconds=120)
    assert "mariadb-upgrade" in refused.stderr, refused
    assert "OK" in upgrade.result()
    operator.follows(f"kingbus {' '.join(rejoin)}")
