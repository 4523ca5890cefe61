"""The accounts that a candidate lacks are named and copied, with real servers."""

from contextlib import closing
from dataclasses import replace
from functools import partial

import pytest

from kingbus.base.security.secrets import Secret
from kingbus.failover.app_accounts.survey import find_warning
from kingbus.failover.shared.unlogged import drop_users
from kingbus.mysql.servers.server import OperatorAccount
from kingbus.setup.folder.contents import generate_password
from kingbus.setup.folder.site import Account
from kingbus.setup.running import accounts
from tests.support import processes, servers
from tests.support.advice import find_copy_command
from tests.support.installations import MARIADB, MYSQL_9, MYSQL_57, MYSQL_80, MYSQL_84
from tests.support.scenes.setups import SetupScene, address_of
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

thorough = pytest.mark.thorough
OPERATOR = OperatorAccount(ADMIN_USER, Secret(ADMIN_PASSWORD))
ODD = r"'o''d`d%;\\é雪'@'10.%'"


def start(world: World, name: str, number: int) -> MySQLServer:
    named = {MYSQL_9: servers.modern, MARIADB: servers.mariadb}
    return world.server(named[name]() if name in named else servers.release(name), f"db{number}", server_id=number)


def start_pair(world: World, first: str, second: str) -> tuple[MySQLServer, MySQLServer]:
    primary, replica = start(world, first, 1), start(world, second, 2)
    replica.change_source(host=primary.host, port=primary.port)
    replica.start_replica()
    primary.execute("CREATE DATABASE shop")
    primary.execute("CREATE TABLE shop.orders (id INT PRIMARY KEY, `a``b` INT)")
    primary.execute("CREATE PROCEDURE shop.pay() DO 0")
    primary.execute("CREATE USER stale IDENTIFIED BY 'first', locked IDENTIFIED BY 'secret'")
    replica.wait_for_gtids(primary.gtid_executed())
    return primary, replica


def unlogged(server: MySQLServer, *sql: str) -> None:
    with server.connect() as session, session.cursor() as cursor:
        for statement in ("SET NAMES utf8mb4", "SET sql_log_bin = 0", *sql):
            cursor.execute(statement)


def warn(primary: MySQLServer, replica: MySQLServer, operator: OperatorAccount = OPERATOR) -> str:
    return str(find_warning(operator, address_of(primary), address_of(replica)) or "")


def run(*words: str, status: int = 0) -> str:
    done = processes.run_kingbus(words, environment={"KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD}, seconds=240)
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout + done.stderr


MYSQL_PAIRS = [(MYSQL_57, MYSQL_57), (MYSQL_57, MYSQL_80), (MYSQL_80, MYSQL_84), (MYSQL_9, MYSQL_9)]


@pytest.mark.parametrize(
    ("first", "second"), [(MARIADB, MARIADB), *(pytest.param(*e, marks=thorough) for e in MYSQL_PAIRS)]
)
def test_printed_command_copies_accounts_without_a_transaction(world: World, first: str, second: str) -> None:
    primary, replica = start_pair(world, first, second)
    assert not warn(primary, replica)
    unlogged(
        primary,
        f"CREATE USER app IDENTIFIED BY 'secret', {ODD} IDENTIFIED BY 'secret', boss",
        "CREATE USER " + ", ".join(f"tenant{n}" for n in range(120)),
        "GRANT ALL ON *.* TO boss WITH GRANT OPTION" if first == second else "GRANT SUPER, INSERT ON *.* TO boss",
        rf"GRANT ALL ON `sh\_%`.* TO {ODD} WITH GRANT OPTION",
        "GRANT SELECT, UPDATE (`a``b`) ON shop.orders TO stale, locked",
        "GRANT EXECUTE ON PROCEDURE shop.pay TO stale",
        "ALTER USER stale IDENTIFIED BY 'secret'",
        *("CREATE TABLE shop.gone (id INT)", "GRANT SELECT ON shop.gone TO tenant1", "DROP TABLE shop.gone"),
    )
    if first == MYSQL_57:
        unlogged(primary, "GRANT SELECT ON shop.* TO app")
    else:
        default = f"SET DEFAULT ROLE reader {'FOR' if first == MARIADB else 'TO'} "
        role = (
            "CREATE ROLE reader",
            "GRANT SELECT ON shop.* TO reader",
            "GRANT reader TO app, stale WITH ADMIN OPTION",
        )
        unlogged(primary, *role, f"{default} app", f"{default} stale")
    if first == MARIADB:
        unlogged(primary, "GRANT INSERT ON shop.* TO PUBLIC")
    if first == MYSQL_9:
        unlogged(primary, "SET GLOBAL partial_revokes = ON", "REVOKE INSERT ON mysql.* FROM boss")
        replica.execute("SET GLOBAL partial_revokes = ON")
    unlogged(replica, "ALTER USER locked ACCOUNT LOCK")
    seal = "read_only" if first == MARIADB else "super_read_only"
    replica.execute(f"SET GLOBAL {seal} = ON")
    position, said = replica.binlog_position(), warn(primary, replica)
    assert f"{ODD} is missing" in said
    assert len(said) < 1000
    assert "'locked'@'%' is locked and lacks SELECT, UPDATE" in run(*find_copy_command(said), "--dry-run")
    assert "copied 1 account " in run(*find_copy_command(said), "--only", "locked")
    run(*find_copy_command(said))

    assert not warn(primary, replica)
    assert (replica.binlog_position(), replica.value(f"SELECT @@{seal}")) == (position, 1)
    for user in ("app", "stale", "locked"):
        with replica.connect(user=user, password="secret") as session:
            session.cursor().execute("SELECT * FROM shop.orders")
    for user in ("app", "stale", "boss", ODD) if first == second else ():
        assert set(replica.execute(f"SHOW GRANTS FOR {user}")) == set(primary.execute(f"SHOW GRANTS FOR {user}"))
    primary.execute("DROP USER app")
    replica.wait_for_gtids(primary.gtid_executed())


def test_lag_and_a_login_without_select_leave_the_accounts_unknown(world: World) -> None:
    primary, replica = start_pair(world, MARIADB, MARIADB)
    said = warn(primary, replica, replace(OPERATOR, user="locked", password=Secret("secret")))
    assert said.startswith("it is unknown")
    assert "SELECT ON mysql.*" in said
    replica.stop_replica()
    primary.execute("CREATE USER late")
    said = warn(primary, replica)
    assert said.startswith("it is unknown")
    assert "has not caught up" in run(*find_copy_command(said), status=1)
    swapped = (address_of(primary), "--from", address_of(replica), "--as", ADMIN_USER)
    assert "is no replica" in run("instance", "copy-accounts", *swapped, status=1)
    replica.start_replica()
    replica.wait_for_gtids(primary.gtid_executed())
    assert not warn(primary, replica)


@thorough
def test_every_command_warns_of_a_missing_account_and_succeeds(world: World) -> None:
    scene = SetupScene(world, servers.mariadb())
    lacking, warning = scene.replicas[0], "'billing'@'%' is missing"
    scene.primary.execute("CREATE USER billing")
    scene.check(scene.primary, scene.replicas)
    unlogged(lacking, "DROP USER billing")
    login, other = ("--as", ADMIN_USER), ("--nodes", "127.0.0.1", "--to", str(world.directory / "other"))
    assert scene.run("setup", "prepare", *map(address_of, scene.servers), *login, *other).count(warning) == 1
    scene.install()
    scene.start(*scene.nodes)
    assert warning in scene.apply("--yes")
    # The guards compare about once a minute. Their finding gives `doctor` the exit status 1, but no other command.
    wait = partial(wait_for, seconds=150, every=3, tolerate=(AssertionError,))
    wait(lambda: warning in scene.run("doctor", status=1), what="the guards' finding")
    said = scene.run("doctor", *login, status=1)
    assert f"advice for failover: {address_of(lacking)} lacks accounts" in said
    assert warning in scene.update()
    assert warning in scene.run("instance", "add", address_of(lacking), *login)
    scene.run(*find_copy_command(said))
    said = wait(lambda: scene.run("doctor", *login), what="the finding to end")
    assert "see the advice" in said.splitlines()[0]
    assert "copy-accounts" not in said + scene.apply("--yes")
    unlogged(lacking, "GRANT FILE ON *.* TO kingbus_guard")
    assert "kingbus_" not in scene.run("instance", "verify", address_of(lacking), *login)


@pytest.mark.parametrize("name", [MARIADB, pytest.param(MYSQL_84, marks=thorough)])
def test_own_account_is_completed_and_made_again_under_a_password_history(world: World, name: str) -> None:
    server = start(world, name, 1)
    unlogged(server, "INSTALL SONAME 'password_reuse_check'" if name == MARIADB else "SET GLOBAL password_history = 5")
    account, everyone = Account("kingbus_relay", generate_password()), "SELECT user, host FROM mysql.user"
    before = server.binlog_position(), server.execute(everyone)
    with closing(OPERATOR.create_server_connection(address_of(server))) as link:
        for _ in range(3):
            for privileges in (["PROCESS"], ["PROCESS", "RELOAD"]):
                accounts.create(link, account, privileges)
                assert accounts.examine(link, OPERATOR, account, privileges) is accounts.AccountState.READY
            drop_users(link, account.name)
    assert (server.binlog_position(), server.execute(everyone)) == before


def copy(primary: MySQLServer, replica: MySQLServer, *words: str, status: int = 0) -> str:
    pair = (address_of(replica), "--from", address_of(primary), "--as", ADMIN_USER)
    return run("instance", "copy-accounts", *pair, *words, status=status)


@pytest.mark.parametrize("first", [MYSQL_84, pytest.param(MYSQL_80, marks=thorough)])
def test_mysql_logins_outlast_a_copy(world: World, first: str) -> None:
    primary, replica = start_pair(world, first, MYSQL_84)
    changing = ("same", "salted", "done", "missing")
    primary.execute("CREATE USER same IDENTIFIED BY 'old'")
    replica.wait_for_gtids(primary.gtid_executed())
    for server in (primary, replica):
        unlogged(
            server, "CREATE USER salted IDENTIFIED BY 'old', done IDENTIFIED BY 'old', expired IDENTIFIED BY 'new'"
        )
    retain = "ALTER USER {} IDENTIFIED BY 'new' RETAIN CURRENT PASSWORD"
    unlogged(primary, "CREATE USER missing IDENTIFIED BY 'old', nopass", *map(retain.format, changing))
    unlogged(primary, "ALTER USER expired IDENTIFIED BY 'other' PASSWORD EXPIRE")
    unlogged(replica, "ALTER USER done IDENTIFIED BY 'new'", "CREATE USER nopass PASSWORD EXPIRE")
    assert "'same'@'%' lacks a second password" in copy(primary, replica)
    assert not warn(primary, replica)
    logins = [(user, password) for user in changing for password in ("old", "new")]
    if first == MYSQL_80:
        unlogged(primary, "ALTER USER expired IDENTIFIED WITH mysql_native_password BY 'new'")
        assert "is not loaded" in copy(primary, replica, status=1)
    for user, password in (*logins, ("expired", "new"), ("nopass", "")):
        with replica.connect(user=user, password=password, ssl_disabled=False) as session:
            session.query("SELECT 1")


def test_mariadb_logins_and_default_roles_outlast_a_copy(world: World) -> None:
    primary, replica = start_pair(world, MARIADB, MARIADB)
    both = "mysql_native_password USING PASSWORD('secret') OR mysql_native_password USING PASSWORD('first')"
    for server, role in ((primary, "now"), (replica, "former")):
        grants = (f"GRANT SELECT ON shop.* TO {role}", f"GRANT {role} TO stale", f"SET DEFAULT ROLE {role} FOR stale")
        unlogged(server, "CREATE ROLE now, former", *grants)
    unlogged(primary, f"ALTER USER stale IDENTIFIED VIA {both}")
    unlogged(replica, "ALTER USER stale IDENTIFIED VIA unix_socket OR mysql_native_password USING PASSWORD('first')")
    assert "add --only now" in copy(primary, replica, "--only", "stale", status=1)
    copy(primary, replica, "--only", "stale", "--only", "now")
    for password in ("first", "secret"):
        with replica.connect(user="stale", password=password) as session:
            session.query("SELECT * FROM shop.orders")
    assert "unix_socket" in replica.value("SHOW CREATE USER stale")
