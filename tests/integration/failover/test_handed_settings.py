"""A promoted server stores the values that its predecessor stored."""

from contextlib import ExitStack

import pymysql
import pytest

from tests.support import processes, servers
from tests.support.promotions import Estate, reconnect
from tests.support.scenes.failover import address
from tests.support.servers import ADMIN_USER, MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

VALUES = {
    "time_zone": "+09:00",
    "sql_mode": "NO_BACKSLASH_ESCAPES",
    "collation_server": "latin1_bin",
    "auto_increment_increment": 5,
}


def set_values(server: MySQLServer, values: dict[str, object]) -> None:
    for name, value in values.items():
        server.execute(f"SET GLOBAL {name} = %s", (value,))


def read(server: MySQLServer, values: dict[str, object]) -> dict[str, object]:
    return {name: server.value(f"SELECT @@GLOBAL.{name}") for name in values}


def test_a_switchover_persists_the_values_and_ends_older_sessions(world: World) -> None:
    estate = Estate(world, servers.modern(), nodes=1)
    old, new = estate.source, estate.replicas[0]
    old.execute("CREATE USER pool IDENTIFIED BY 'pool-secret'")
    old.execute("CREATE DATABASE held")
    old.execute("CREATE TABLE held.t (id INT PRIMARY KEY)")
    estate.check()
    values = VALUES | {"init_connect": "DO 'a\\\\b'"}
    set_values(old, values)
    values = read(old, values)

    # A switchover that does not get to its end changes no value.
    set_values(new, {"collation_server": "utf8mb4_bin"})
    own = read(new, values)
    new.execute("LOCK TABLES held.t READ")
    old.execute("INSERT INTO held.t VALUES (1)")
    late = estate.promote(new, "--wait", "2s", user=ADMIN_USER)
    new.execute("UNLOCK TABLES")
    assert (late.returncode, read(new, values)) == (3, own), late

    with new.connect(user="pool", password="pool-secret") as pooled:
        done = estate.promote(new, user=ADMIN_USER)
        assert done.returncode == 0, done
        with pytest.raises(pymysql.OperationalError):
            pooled.cursor().execute("SELECT 1")
    new.restart()
    reconnect(new)
    assert read(new, values) == values

    # Making the source writable again takes nothing from the former one.
    set_values(new, {"time_zone": "+02:00", "read_only": "ON"})
    done = estate.promote(new, user=ADMIN_USER)
    assert done.returncode == 0, done
    assert new.value("SELECT @@GLOBAL.time_zone") == "+02:00"


def test_a_guard_gives_the_values_again_after_a_restart_and_spares_an_unfit_candidate(world: World) -> None:
    estate = Estate(world, servers.mariadb(), nodes=1)
    old, (unfit, new) = estate.source, estate.replicas
    node, log = estate.cluster.leader(), world.directory / "guard.log"
    for server in (old, new):
        with server.connect() as session, session.cursor() as cursor:
            cursor.execute("SET sql_log_bin = 0")
            cursor.execute("INSERT INTO mysql.time_zone VALUES (1, 'N')")
            cursor.execute("INSERT INTO mysql.time_zone_name VALUES ('Europe/London', 1)")
            cursor.execute("INSERT INTO mysql.time_zone_transition_type VALUES (1, 0, 0, 0, 'A'), (1, 1, 3600, 1, 'B')")
            cursor.execute(
                "INSERT INTO mysql.time_zone_transition VALUES (1, UNIX_TIMESTAMP(MAKEDATE(YEAR(NOW()), 99)), 1)"
            )
    values = VALUES | {"time_zone": "Europe/London"}
    set_values(old, values)
    refused = estate.promote(unfit, user=ADMIN_USER)
    assert (refused.returncode, "--accept-settings" in refused.stderr) == (1, True), refused

    words = ["source", "guard", "--as", ADMIN_USER, "--save-to", str(world.directory), address(unfit), address(new)]
    with ExitStack() as stack:
        stack.callback(processes.kill, processes.start_kingbus(words, log=log, environment=estate.environment()))
        wait_for(lambda: node.receiver_status()["failover"]["candidate"] == address(new), what="the choice")
        old.kill9()
        wait_for(lambda: f"promoted {address(new)}" in log.read_text(), what="the failover", explain=log.read_text)
        assert read(new, values) == values
        wait_for(lambda: "would not fail over" in log.read_text().partition("promoted")[2], what="the cool-down")

        new.set_extra(["read_only=ON"])
        new.restart()
        reconnect(new)
        wait_for(lambda: "is writable again" in log.read_text(), what="the reopening", explain=log.read_text)
        assert read(new, values) == values
