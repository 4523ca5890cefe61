"""Drills: what the applications miss after a promotion."""

import contextlib
from typing import cast

import pytest

from kingbus.base.api_types import SyncerStatusData
from kingbus.base.security.secrets import Secret
from kingbus.failover.readiness.candidates import Disputed, find_settings_warning
from kingbus.mysql.servers.server import OperatorAccount
from tests.support import processes, seeds, servers
from tests.support.managed_drills import own_servers
from tests.support.printed_commands import commands_in
from tests.support.problem_drills import Operator, Seen, drills
from tests.support.promotions import Estate, reconnect
from tests.support.scenes.failover import address
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, MySQLServer
from tests.support.versions import nightly
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

FLAVORS = {"mysql": servers.modern, "mariadb": servers.mariadb}


def run_unlogged(server: MySQLServer, *statements: str) -> None:
    with server.connect() as session, session.cursor() as cursor:
        for each in ("SET sql_log_bin = 0", *statements):
            cursor.execute(each)


def statements_in(seen: Seen) -> list[str]:
    return seen.action.rpartition(": ")[2].rstrip(";").split("; ")


@own_servers
@drills("promotion-settings", "promotion-accounts", "promotion-events", "promotion-commits")
@pytest.mark.parametrize("flavor", ["mysql", nightly("mariadb")])
def test_a_promotion_by_hand_warns_before_and_the_status_keeps_what_is_undone(world: World, flavor: str) -> None:
    estate = Estate(world, FLAVORS[flavor](), nodes=1)
    first, (second, third) = estate.source, estate.replicas
    operator = Operator(estate.cluster.leader(), {"KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD})
    first.execute("SET GLOBAL event_scheduler = ON")
    first.execute("CREATE EVENT shop.tidy ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' DO SET @a = 1")
    first.execute("SET GLOBAL innodb_strict_mode = OFF, GLOBAL default_password_lifetime = 900")
    run_unlogged(first, "CREATE USER reports")
    estate.check()

    second.execute("SET GLOBAL sql_auto_is_null = ON")
    done = estate.promote(second, user=ADMIN_USER)
    assert (done.returncode, "--accept-settings" in done.stderr) == (1, True), done
    assert operator.node.receiver_status()["promotion"] is None
    second.execute("SET GLOBAL sql_auto_is_null = OFF")

    done = estate.promote(second, user=ADMIN_USER)
    assert (done.returncode, "lacks accounts of the former source" in done.stderr) == (4, True), done
    warnings = [line for line in done.stderr.splitlines() if line.startswith("kingbus: warning: ")]
    assert [("not 900" in each, "'reports'@'%'" in each) for each in warnings] == [(True, False), (False, True)]
    operator.follows(f"kingbus source rejoin {address(first)} --as {ADMIN_USER}")
    doctor = " ".join(operator.types(f"kingbus doctor --as {ADMIN_USER}").stdout.split())
    assert "innodb_strict_mode = ON" not in doctor

    seen = operator.sees("promotion-settings")
    accept, confirm = commands_in(seen.action)
    second.execute(statements_in(seen)[0])
    operator.was_told(operator.sees("promotion-accounts"), "after SET sql_log_bin = 0, create")
    run_unlogged(second, "CREATE USER reports")
    assert operator.types(confirm.replace("USER", ADMIN_USER)).returncode == 1
    operator.sees_no_more("promotion-accounts")
    left = operator.sees("promotion-settings").text
    assert ("innodb_strict_mode" in left, "default_password_lifetime" in left) == (False, True)
    operator.follows(accept)
    operator.sees_no_more("promotion-settings")

    operator.follows(f"kingbus source semi-sync off --as {ADMIN_USER}")
    second.kill9()
    done = estate.promote(third, "--accept-loss", user=ADMIN_USER)
    assert done.returncode == 4, done
    assert "they stay off: shop.tidy" in done.stderr.replace("`", "")
    operator.node.kill9()
    operator.node.start()
    seen = operator.sees("promotion-events")
    run_unlogged(third, *statements_in(seen))
    operator.follows(commands_in(seen.action)[1], user=ADMIN_USER)
    operator.sees_no_more("promotion-events")

    # The lost server's settings are known only now.
    second.set_extra(["read_only=ON", "default_time_zone=+09:00"])
    second.start()
    operator.follows(commands_in(operator.sees("promotion-commits").action)[0], user=ADMIN_USER)
    operator.sees_no_more("promotion-commits")
    assert "not +09:00" in operator.sees("promotion-settings").text
    operator.follows(accept)
    operator.sees_no_more("promotion-settings")


@pytest.mark.parametrize("is_replaced", [True, pytest.param(False, marks=pytest.mark.thorough)])
def test_a_lost_source_keeps_its_values_unless_its_machine_is_replaced(world: World, *, is_replaced: bool) -> None:
    estate = Estate(world, servers.mariadb(), nodes=1)
    old, (new, other) = estate.source, estate.replicas
    operator = Operator(estate.cluster.leader(), {"KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD})
    estate.check()
    other.kill9()
    old.kill9()
    assert (done := estate.promote(new, user=ADMIN_USER)).returncode == 0, done
    old.set_extra(["read_only=ON", "default_time_zone=+09:00", *(["server_id=77"] if is_replaced else [])])
    old.start()

    account = OperatorAccount(ADMIN_USER, Secret(ADMIN_PASSWORD))
    disputed = Disputed.from_status(cast("SyncerStatusData", operator.node.receiver_status()))
    warning = find_settings_warning(account, address(new), address(old), disputed)
    assert warning
    assert warning.action.endswith(f"kingbus source review --as {ADMIN_USER}")
    if is_replaced:
        operator.follows(f"kingbus source review --as {ADMIN_USER}")
        assert not operator.node.receiver_status()["uncompared_source"]
    else:
        done = seeds.seed(old, "--as", ADMIN_USER, "--erase", environment=estate.environment())
        assert done.returncode == 0, done
        assert "not +09:00" in operator.sees("promotion-settings").text
        assert old.value("SELECT @@GLOBAL.time_zone") == "+09:00"


@own_servers
@pytest.mark.thorough
@drills("promotion-settings")
@pytest.mark.parametrize("flavor", FLAVORS)
def test_a_guard_compares_the_new_primary_and_spares_the_last_right_value(world: World, flavor: str) -> None:
    estate = Estate(world, FLAVORS[flavor](), nodes=1)
    old, (new, other) = estate.source, estate.replicas
    operator = Operator(estate.cluster.leader(), {"KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD})
    other.kill9()
    old.execute("SET GLOBAL default_password_lifetime = 900")
    old.set_extra(["read_only=ON", "default_password_lifetime=900"])
    operator.follows(f"kingbus instance add {address(new)} --as {ADMIN_USER}")
    words, log = (
        ["source", "guard", "--as", ADMIN_USER, "--save-to", str(world.directory)],
        world.directory / "guard.log",
    )

    with contextlib.ExitStack() as stack:

        def start_guard() -> processes.Process:
            started = processes.start_kingbus(words, log=log, environment=estate.environment())
            stack.callback(processes.kill, started)
            return started

        guard = start_guard()
        operator.sees("instance-differs")
        wait_for(lambda: operator.node.receiver_status()["failover"]["candidate"], what="a successor")
        old.kill9()
        assert "not 900" in operator.sees("promotion-settings").text
        processes.kill(guard)
        start_guard()
        old.start()
        reconnect(old)
        wait_for(old.replica_status, what="the rejoin", explain=log.read_text)
        # A further difference shows that the guard has compared the former primary.
        old.execute("SET GLOBAL div_precision_increment = 6")
        assert "default_password_lifetime" not in operator.sees("instance-differs").action
        old.execute("SET GLOBAL div_precision_increment = DEFAULT")
        new.execute(statements_in(operator.sees("promotion-settings"))[0])
        operator.sees_no_more("promotion-settings")
        operator.sees_no_more("instance-differs")
