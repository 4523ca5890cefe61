"""`instance verify` compares more than rows, and says so when it cannot know."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from kingbus.cli.common.outcomes import ExitCode
from tests.support.installations import MARIADB, MYSQL_9, MYSQL_57, MYSQL_80
from tests.support.scenes.adoption import channels
from tests.support.scenes.verification import Comparison, address
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, REPLICATION_USER
from tests.support.versions import nightly
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

OBJECTS = (
    (
        "CREATE TABLE shop.t (id INT PRIMARY KEY, a INT, b TEXT, g POINT NOT NULL,"
        " KEY k (a DESC, b(5)), KEY u (a), SPATIAL KEY (g), FULLTEXT KEY (b))"
    ),
    "CREATE TRIGGER shop.fill BEFORE INSERT ON shop.t FOR EACH ROW SET NEW.b = 'é'",
    "CREATE PROCEDURE shop.p(n INT, s VARCHAR(9)) SELECT 'é', n",
    "CREATE FUNCTION shop.p() RETURNS BIGINT DETERMINISTIC RETURN 1",
    "CREATE VIEW shop.v AS SELECT a, COUNT(*) AS n FROM shop.t WHERE b = 'x' GROUP BY a",
    "CREATE EVENT shop.e ON SCHEDULE EVERY 1 DAY DO DO 1",
    "CREATE USER app IDENTIFIED BY 'first', boss IDENTIFIED BY 'first', gone",
    "GRANT ALL ON *.* TO boss",
    "GRANT ALL ON shop.* TO app",
    "GRANT INSERT, SELECT (a) ON shop.t TO app",
    "GRANT EXECUTE ON PROCEDURE shop.p TO app",
)
CHANGES = {
    "ALTER USER app IDENTIFIED BY 'second'": "account 'app'@'%': different",
    "ALTER USER boss ACCOUNT LOCK": "account 'boss'@'%': different",
    "DROP USER gone": "account 'gone'@'%': missing",
    "GRANT RELOAD ON *.* TO app": "grant ON *.* TO 'app'@'%': different",
    "REVOKE DROP ON shop.* FROM app": "grant ON `shop`.* TO 'app'@'%': different",
    "GRANT SELECT (b) ON shop.t TO app": "grant ON `shop`.`t` (`b`) TO 'app'@'%': extra",
    "ALTER TABLE shop.t DROP KEY u, ADD UNIQUE u (a)": "index `u` ON `shop`.`t`: different",
    "DROP TRIGGER shop.fill": "trigger `shop`.`fill`: missing",
    "ALTER FUNCTION shop.p SQL SECURITY INVOKER": "routine FUNCTION `shop`.`p`: different",
    "CREATE VIEW shop.w AS SELECT 1": "view `shop`.`w`: extra",
    "ALTER EVENT shop.e DO DO 2": "event `shop`.`e`: different",
}


def findings(comparison: Comparison, *words: str, user: str = ADMIN_USER) -> set[str]:
    """Run the command, which must succeed, and return the objects that it names."""
    done = comparison.command("--json", *words, user=user)
    found = json.loads(done.stdout)["objects"]
    assert done.returncode == (ExitCode.NOT_EXACT if found else ExitCode.EXACT), done
    return {f"{it['kind']} {it['name']}: {it['verdict']}" for it in found}


@pytest.mark.parametrize(
    ("name", "newer", "reserved"),
    [
        nightly(MARIADB, "", "CONNECTION ADMIN"),
        (MYSQL_9, "", "SERVICE_CONNECTION_ADMIN"),
        nightly(MYSQL_57, MYSQL_80, "SERVICE_CONNECTION_ADMIN"),
    ],
)
def test_differing_objects_are_named_and_hidden_ones_are_unknown(world: World, name: str, newer: str, reserved: str):
    comparison = Comparison(world, name, newer=newer)
    monitor = "SLAVE MONITOR" if comparison.is_mariadb else "REPLICATION CLIENT"
    comparison.write(
        *OBJECTS, f"CREATE USER reader IDENTIFIED BY '{ADMIN_PASSWORD}'", f"GRANT SELECT, {monitor} ON *.* TO reader"
    )
    comparison.tamper(f"GRANT {reserved} ON *.* TO {REPLICATION_USER}")
    # Each installation has created these two accounts with its own default plugin.
    local = {f"account '{it}'@'%': different" for it in (ADMIN_USER, REPLICATION_USER) if newer}
    assert findings(comparison) == local
    hidden = {f"{it}: not-compared" for it in ("trigger *", "event *", "view `shop`.`v`")}
    assert findings(comparison, user="reader") == local | hidden

    comparison.tamper(*CHANGES)
    implied = {"grant ON *.* TO 'gone'@'%': missing", "definition `shop`.`t`, unique key (`a`): extra"}
    assert findings(comparison) == {*local, *CHANGES.values(), *implied}
    text = comparison.command().stdout
    assert "recorded as verified" in text
    assert "'app'@'%': different (differs in password hash)" in text
    if name == MYSQL_9:
        comparison.tamper("SET GLOBAL partial_revokes = ON", "REVOKE SELECT ON shop.* FROM reader")
        done = comparison.command(user="reader")
        assert (done.returncode, "to read all tables" in done.stderr) == (1, True), done


def test_a_filters_mark_stays_until_the_accounts_are_equal_too(world: World):
    comparison = Comparison(world, MARIADB)
    assert comparison.add(comparison.replica).returncode == 0

    def ignore(tables: str) -> None:
        setting = f"SET GLOBAL replicate_wild_ignore_table = '{tables}'"
        comparison.tamper("STOP ALL SLAVES", *on_each_channel(setting), "START ALL SLAVES")

    def on_each_channel(statement: str) -> list[str]:
        names = (row["Connection_name"] for row in channels(comparison.replica))
        return [it for name in names for it in (f"SET default_master_connection = '{name}'", statement)]

    ignore("mysql.%,shop.%")
    comparison.write("CREATE USER app", "CREATE TABLE shop.t (id INT)")
    assert set(comparison.unequal()) == {"t"}
    ignore("")
    assert set(comparison.unequal()) == {"t"}

    comparison.tamper("CREATE TABLE shop.t (id INT)")
    done = comparison.command()
    assert (done.returncode, "stays suspect" in done.stdout) == (1, True), done
    comparison.tamper("CREATE USER app")
    done = comparison.command()
    assert (done.returncode, "no longer suspected" in done.stdout) == (0, True), done


def test_a_sequence_differs_only_if_no_running_statement_explains_it(world: World):
    comparison = Comparison(world, MARIADB)
    comparison.write(
        "CREATE SEQUENCE shop.down INCREMENT -1",
        "CREATE SEQUENCE shop.up",
        f"CREATE USER reader IDENTIFIED BY '{ADMIN_PASSWORD}'",
        "GRANT SELECT, SLAVE MONITOR ON *.* TO reader",
    )
    polls = "SELECT 1 FROM mysql.general_log WHERE argument LIKE 'SELECT time_ms%'"
    with ThreadPoolExecutor(2) as pool, comparison.source.connect() as job:
        with comparison.source.connect() as gate:
            gate.query("DO GET_LOCK('gate', 0)")
            job.query("BEGIN")
            job.query("UPDATE bank.accounts SET balance = balance + 1")
            pool.submit(job.query, "DO NEXTVAL(shop.down), NEXTVAL(shop.up), GET_LOCK('gate', 300)")
            position = "SELECT next_not_cached_value FROM shop.up"
            wait_for(lambda: comparison.source.value(position) > 1, what="the job to draw")
            assert comparison.command(user="reader").stdout.count("not-compared (the sequence") == 2
            comparison.source.execute("SET GLOBAL log_output = 'TABLE', GLOBAL general_log = ON")
            running = pool.submit(comparison.unequal)
            wait_for(lambda: comparison.source.execute(polls), what="the command to wait for the job")
        assert not running.result()
    comparison.tamper("DO SETVAL(shop.up, 9000)", at=comparison.source)
    assert comparison.unequal()["up"]["verdict"] == "different"


def test_a_server_that_lacks_transactions_is_neither_judged_nor_the_measure(world: World):
    comparison = Comparison(world, MARIADB)
    other = comparison.replica_of(comparison.source)
    for server in comparison.replica, other:
        comparison.delay(server, 3600)
    assert not comparison.unequal()
    comparison.deposit()
    wait_for(
        lambda: comparison.source.gtid_executed() in comparison.node.status()["executed_gtid_set"],
        what="the relay to catch up",
    )

    def refusal(*words: str, **options) -> str:
        done = comparison.command(*words, **options)
        assert done.returncode == 1, done
        assert "recorded as" not in done.stdout
        return done.stderr

    assert "a delay of 3600 s" in refusal()
    comparison.source.kill9()
    assert "lacks transactions" in refusal("--against", address(other))
    comparison.source.start()
    comparison.source.execute("RESET MASTER")
    assert "no other server can be judged" in refusal()
    assert "no other server can be judged" in refusal("--against", address(other), server=comparison.source)
