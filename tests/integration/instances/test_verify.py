"""`instance verify` finds every difference between two servers, and invents none."""

import contextlib
import json
import re
import shlex
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.cluster import run_kingbus
from tests.support.installations import MARIADB, MYSQL_9, MYSQL_57, MYSQL_80
from tests.support.manual import DBA, at_servers, statements, text_of, typed_parts
from tests.support.scenes.verification import Comparison, address
from tests.support.servers import ADMIN_PASSWORD
from tests.support.versions import nightly
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

mysql_is_thorough = pytest.mark.parametrize("name", [nightly(MYSQL_9), MARIADB])
mariadb_is_thorough = pytest.mark.parametrize("name", [MYSQL_9, nightly(MARIADB)])
releases = pytest.mark.parametrize(
    ("name", "newer"),
    [
        (MYSQL_9, ""),
        (MARIADB, ""),
        nightly(MYSQL_57, MYSQL_80),
        nightly(MYSQL_80, MYSQL_9),
    ],
)

VALUES = [
    ("FLOAT", "1.0000001", "1.0000002"),
    ("FLOAT(12,2)", "1.25", "1.26"),
    ("DOUBLE", "-1.2345678901234567e-100", "-1.2345678901234569e-100"),
    ("DOUBLE", "-0.00012345678901234567", "-0.00012345678901234570"),
    ("DOUBLE", "-1.2345678901234567e-14", "-1.2345678901234569e-14"),
    ("DOUBLE", "1e15", "1000000000000000.125"),
    ("DECIMAL(65,30)", "1e-30", "0"),
    ("INT(7) ZEROFILL", "12", "NULL"),
    ("BIGINT UNSIGNED", "18446744073709551615", "18446744073709551614"),
    ("VARCHAR(9)", "'a'", "'a '"),
    ("VARCHAR(9)", "'a'", "'A'"),
    ("VARCHAR(9)", "''", "NULL"),
    ("CHAR(9) CHARSET latin1", "'é'", "'e'"),
    ("VARCHAR(9) CHARSET utf8", "'ß'", "'s'"),
    ("TEXT CHARSET utf16", "REPEAT('x', 300)", "CONCAT(REPEAT('x', 299), 'X')"),
    ("VARBINARY(9)", "X'FF'", "X'FE'"),
    ("LONGBLOB", "REPEAT('x', 2000000)", "CONCAT(REPEAT('x', 1999999), 'y')"),
    ("BIT(64)", "X'FFFFFFFFFFFFFFFF'", "X'FFFFFFFFFFFFFFFE'"),
    ("ENUM('b', 'a')", "'a'", "'b'"),
    ("SET('a', 'b')", "'a,b'", "'a'"),
    ("YEAR", "2001", "2002"),
    ("TIME(6)", "'-1:00:00.000001'", "'-1:00:00'"),
    ("DATETIME(6)", "'2020-01-01 00:00:00.000001'", "'2020-01-01'"),
    ("TIMESTAMP(3) NULL", "FROM_UNIXTIME(1e9)", "FROM_UNIXTIME(1e9 + 3600)"),
    ("JSON", """'{"a": [1.0, 1e20, 1.5e-9, "é\\\\n"], "b": 1}'""", """'{"a": [1.0], "b": 1}'"""),
    ("JSON", """'[1.0, "v1.0, beta"]'""", """'[1.0, "v1, beta"]'"""),
    ("GEOMETRY", "POINT(1, 2)", "POINT(1, 2.0000000000000004)"),
    ("GEOMETRYCOLLECTION", "GEOMETRYCOLLECTION(POINT(1, 2))", "NULL"),
]
"""A column's type, a value, and a value that is nearly the same."""
VALUES_OF_MYSQL = [("DOUBLE", "0e0", "-0e0")]
VALUES_OF_MARIADB = [("UUID", "UUID()", "UUID()"), ("INET6", "'::1'", "'::2'")]

KEYS = {
    "number": "a BIGINT NOT NULL, PRIMARY KEY (a)",
    "text": "a VARCHAR(9) CHARSET latin1 COLLATE latin1_german2_ci NOT NULL, PRIMARY KEY (a)",
    "bytes": "a BINARY(9) NOT NULL, UNIQUE (a)",
    "bits": "a BIT(20) NOT NULL, PRIMARY KEY (a)",
    "decimal": "a DECIMAL(30,20) ZEROFILL NOT NULL, PRIMARY KEY (a)",
    "enum": "a INT NOT NULL, PRIMARY KEY (e, a)",
    "time": "a INT NOT NULL, PRIMARY KEY (t, a DESC)",
    "prefix": "a TEXT NOT NULL, PRIMARY KEY (a(9))",
    "float": "a FLOAT NOT NULL, PRIMARY KEY (a)",
    "nullable": "a INT, UNIQUE (n, a)",
    "repeated": "a INT, KEY (e)",
    "none": "a INT",
}


def numbers(count: int) -> str:
    """Return a derived table with the column `i`, from 1 to `count`."""
    digits = " UNION ALL ".join(f"SELECT {digit} AS d" for digit in range(10))
    places = range(len(str(count - 1)))
    total = " + ".join(f"p{place}.d * {10**place}" for place in places)
    tables = ", ".join(f"({digits}) AS p{place}" for place in places)
    return f"(SELECT 1 + {total} AS i FROM {tables} HAVING i <= {count}) AS numbers"


@contextlib.contextmanager
def writing(comparison: Comparison, *scripts: list[str]) -> Iterator[None]:
    """Repeat each list of statements at the source in a thread of its own. None may fail.

    The writers let the replica catch up now and then, or a busy machine would leave it behind.
    """
    stop = threading.Event()
    position, catch_up = "SELECT @@GLOBAL.gtid_executed", "DO WAIT_FOR_EXECUTED_GTID_SET(%s, 60)"
    if comparison.is_mariadb:
        position, catch_up = "SELECT @@gtid_binlog_pos", "DO MASTER_GTID_WAIT(%s, 60)"

    def repeat(script: list[str]) -> None:
        with comparison.source.connect() as source, comparison.replica.connect() as replica:
            cursor = source.cursor()
            while not stop.is_set():
                for statement in script * (12 // len(script)):
                    stop.wait(0.002)
                    cursor.execute(statement)
                cursor.execute(position)
                replica.cursor().execute(catch_up, cursor.fetchone())

    with ThreadPoolExecutor(len(scripts)) as pool:
        writers = [pool.submit(repeat, script) for script in scripts]
        try:
            yield
        finally:
            stop.set()
        for writer in writers:
            writer.result()


@releases
def test_verify_detects_the_smallest_value_difference_in_each_column_type(world: World, name: str, newer: str):
    comparison = Comparison(world, name, newer=newer)
    values = VALUES + (VALUES_OF_MARIADB if comparison.is_mariadb else VALUES_OF_MYSQL)
    for number, (kind, value, _) in enumerate(values):
        comparison.source.execute(f"CREATE TABLE shop.t{number} (id INT PRIMARY KEY, v {kind})")
        comparison.source.execute(f"INSERT INTO shop.t{number} VALUES (1, {value}), (2, NULL)")
    hidden = "" if name == MYSQL_57 else "INVISIBLE"
    comparison.write(
        f"CREATE TABLE shop.hidden (a INT, b INT AS (a + 1) VIRTUAL, c INT DEFAULT 1 {hidden})",
        "INSERT INTO shop.hidden (a) VALUES (1)",
        "CREATE TABLE shop.shifted (a VARCHAR(9), b VARCHAR(9), c INT, d INT)",
        "INSERT INTO shop.shifted VALUES ('a,1', 'b', 1, NULL)",
        "CREATE TABLE shop.twice (a INT) ENGINE = MyISAM",
        "INSERT INTO shop.twice VALUES (1), (1), (2)",
    )
    assert not comparison.unequal()

    comparison.tamper(
        *(f"UPDATE shop.t{at} SET v = {it[2]} WHERE id = 1" for at, it in enumerate(values)),
        "UPDATE shop.hidden SET c = 2",
        "UPDATE shop.shifted SET c = NULL, d = 1",
        "UPDATE shop.twice SET a = 3 WHERE a = 1",
    )
    for server in (comparison.source, comparison.replica):
        server.execute("SET GLOBAL max_allowed_packet = 1048576")
        server.execute("SET GLOBAL sql_mode = 'ANSI,PAD_CHAR_TO_FULL_LENGTH', autocommit = 0")
        server.execute("SET GLOBAL sql_select_limit = 1, GLOBAL max_join_size = 1")
    found = comparison.unequal()
    for number, case in enumerate(values):
        assert found.pop(f"t{number}", {}).get("keys") == ["`id` = 1 differs in v"], case
    assert {table: it["verdict"] for table, it in found.items()} == dict.fromkeys(
        ("hidden", "shifted", "twice"), "different"
    )


@releases
def test_verify_chunks_cover_keys_that_exist_on_only_one_server(world: World, name: str, newer: str):
    comparison = Comparison(world, name, newer=newer)
    for table, key in KEYS.items():
        comparison.write(
            f"CREATE TABLE shop.`{table}` (v INT, e ENUM('z', 'b', 'm') NOT NULL DEFAULT 'z',"
            f" t DATETIME(3) NOT NULL DEFAULT '2000-01-01', n CHAR(1), {key})",
            f"INSERT INTO shop.`{table}` SELECT i, 1 + i % 3, FROM_UNIXTIME(1e9 + i % 7),"
            f" ELT(i % 3, 'a', 'B'), i FROM {numbers(2500)}",
        )
    report = json.loads(comparison.command("--json", "--tables", "shop.*").stdout)
    assert [(it["verdict"], it["rows"]) for it in report["tables"]] == [("equal", 2500)] * len(KEYS)

    changes = {
        "INSERT INTO {} (v, a) VALUES (0, 0)": "is extra",
        "INSERT INTO {} VALUES (0, 'm', '2030-01-01', 'z', 9999)": "is extra",
        "UPDATE {} SET v = 0 WHERE v = 1000": "differs in v",
    }
    for change, finding in changes.items():
        comparison.tamper(*(change.format(f"shop.`{table}`") for table in KEYS))
        found = comparison.unequal()
        assert {table: it["verdict"] for table, it in found.items()} == dict.fromkeys(KEYS, "different")
        assert all(key.endswith(finding) for it in found.values() for key in it["keys"])
        comparison.tamper(*(f"DELETE FROM shop.`{table}` WHERE v = 0" for table in KEYS))
    found = comparison.unequal()
    assert found["text"]["keys"] == ["`a` = '1000' is missing"]
    assert found["enum"]["keys"] == ["`e` = 2 AND `a` = 1000 is missing"]


@pytest.mark.parametrize(("name", "log_format"), [(MYSQL_9, "ROW"), nightly(MARIADB, "ROW"), (MARIADB, "MIXED")])
def test_verify_reaches_a_result_for_rows_under_constant_updates(world: World, name: str, log_format: str):
    comparison = Comparison(world, name, extra=[f"binlog_format={log_format}"])
    comparison.write(
        "CREATE TABLE shop.counter (id INT PRIMARY KEY, n INT, cold INT)",
        "CREATE TABLE shop.toggle (id INT PRIMARY KEY, n INT)",
        "CREATE TABLE shop.myisam (id INT PRIMARY KEY, n INT) ENGINE = MyISAM",
        "INSERT INTO shop.myisam VALUES (1, 0)",
        "CREATE TABLE shop.keyless (n INT)",
        "CREATE TABLE shop.queue (id INT AUTO_INCREMENT PRIMARY KEY)",
        "CREATE TABLE shop.altered (id INT PRIMARY KEY)",
        "INSERT INTO shop.counter VALUES (1, 0, 0)",
        "INSERT INTO shop.toggle VALUES (1, 0)",
        "INSERT INTO shop.keyless VALUES (0)",
        f"INSERT INTO shop.altered SELECT i FROM {numbers(1500)}",
    )
    counting = ["SET SESSION binlog_row_image = MINIMAL", "UPDATE shop.counter SET n = n + 1"]
    toggling = [f"UPDATE shop.toggle SET n = {n}" for n in (1, 0)]
    others = [
        "UPDATE shop.keyless SET n = n + 1",
        "UPDATE shop.myisam SET n = n + 1",
        "INSERT INTO shop.queue VALUES (), ()",
        "DELETE FROM shop.queue",
    ]
    altering = [
        "ALTER TABLE shop.altered ADD x INT",
        "CREATE TABLE shop.brief (id INT)",
        "DO SLEEP(0.2)",
        "ALTER TABLE shop.altered DROP x",
        "DROP TABLE shop.brief",
        "DO SLEEP(0.2)",
    ]
    with writing(comparison, counting, toggling + others, altering):
        assert not comparison.unequal()
        comparison.tamper("UPDATE shop.counter SET cold = 1")
        found = comparison.unequal()
        assert {table: it["keys"] for table, it in found.items()} == {"counter": ["`id` = 1 differs in cold"]}
        if log_format == "MIXED":  # statements never repair a wrong counter
            comparison.tamper("UPDATE shop.counter SET cold = 0, n = n + 1")
            comparison.tamper("UPDATE shop.keyless SET n = n + 1")
            found = comparison.unequal()
            assert {table: it["verdict"] for table, it in found.items()} == dict.fromkeys(
                ("counter", "keyless"), "different"
            )


@mariadb_is_thorough
def test_documented_verify_commands_report_equal_and_differing_rows(world: World, name: str):
    ((_, grants),) = typed_parts(text_of("verify"))
    command, again = re.findall(r"^ *\$ (.*)", text_of("verify"), re.MULTILINE)
    assert again == command
    comparison = Comparison(world, name)
    if comparison.is_mariadb:
        grants = grants.replace("REPLICATION CLIENT", "SLAVE MONITOR")
    for server in (comparison.source, comparison.replica):
        for statement in statements(grants):
            server.execute(statement)
    comparison.write(
        "CREATE TABLE shop.orders (id INT PRIMARY KEY, item TEXT)",
        "INSERT INTO shop.orders VALUES (4711, 'a'), (4712, 'b')",
    )
    assert comparison.add(comparison.replica).returncode == 0
    environment = {"KINGBUS_ADMIN": comparison.node.admin_url, "KINGBUS_TARGET_PASSWORD": "verifier-password"}
    _, *words = shlex.split(at_servers(command.replace(DBA, "verifier"), {"db2": comparison.replica}))

    done = run_kingbus(*words, environment=environment)
    assert done.returncode == 0, done.stdout
    assert "the server is recorded as verified" in done.stdout

    comparison.replica.execute(f"SET GLOBAL {'' if comparison.is_mariadb else 'super_'}read_only = OFF")
    comparison.tamper("DELETE FROM shop.orders WHERE id = 4712", "UPDATE shop.orders SET item = 'c'")
    done = run_kingbus(*words, environment=environment)
    assert done.returncode == 1, done
    assert "the row with `id` = 4711 differs in item" in done.stdout
    assert "the row with `id` = 4712 is missing" in done.stdout
    assert "the server is recorded as suspect" in done.stdout


@mysql_is_thorough
def test_verify_detects_schema_differences_and_records_the_result(world: World, name: str):
    comparison = Comparison(world, name)
    comparison.write(*(f"CREATE TABLE shop.{table} (id INT PRIMARY KEY)" for table in ("a", "b")))
    comparison.write("CREATE VIEW shop.view AS SELECT RAND()")
    assert comparison.add(comparison.replica).returncode == 0
    comparison.replica.execute(f"SET GLOBAL {'' if comparison.is_mariadb else 'super_'}read_only = OFF")

    def record() -> tuple[bool, bool]:
        rows = json.loads(comparison.node.command("instance", "list", "--json").stdout)
        (row,) = (each for each in rows if each["address"] == address(comparison.replica))
        return bool(row["suspect"]), bool(row["verified_at"])

    comparison.tamper("RENAME TABLE shop.a TO shop.c", "ALTER TABLE shop.b MODIFY id BIGINT")
    verdicts = {table: each["verdict"] for table, each in comparison.unequal().items()}
    assert verdicts == {"a": "missing", "b": "different", "c": "extra"}
    assert record() == (True, False)

    comparison.tamper("RENAME TABLE shop.c TO shop.a", "ALTER TABLE shop.b MODIFY id INT(3)")
    assert not comparison.unequal("--tables", "*.*")
    assert record() == (True, False)
    assert not comparison.unequal()
    assert record() == (False, True)


@mysql_is_thorough
def test_verify_fails_instead_of_reporting_equal_when_tables_cannot_be_compared(world: World, name: str):
    comparison = Comparison(world, name)

    def refusal(*words: str, **options) -> str:
        done = comparison.command(*words, **options)
        assert done.returncode == 1, done
        return done.stderr

    assert "is the source" in refusal(server=comparison.source)
    assert "is the same server" in refusal("--against", address(comparison.replica))
    assert "no table matches shop.typo" in refusal("--tables", "bank.*,shop.typo")
    monitor = "SLAVE MONITOR" if comparison.is_mariadb else "REPLICATION CLIENT"
    comparison.write(
        f"CREATE USER reader IDENTIFIED BY '{ADMIN_PASSWORD}'",
        "GRANT SELECT ON bank.* TO reader",
        f"GRANT {monitor} ON *.* TO reader",
    )
    assert "GRANT SELECT ON *.*" in refusal(user="reader")
    comparison.write("GRANT SELECT ON *.* TO reader")
    unseen = comparison.command(user="reader")
    assert unseen.returncode == 4, unseen
    assert "the user lacks TRIGGER" in unseen.stdout

    comparison.replica.stop_replica()
    comparison.deposit()
    done = comparison.command("--json")
    assert (done.returncode, "its replication is stopped" in done.stderr) == (1, True), done
    assert {each["verdict"] for each in json.loads(done.stdout)["tables"]} == {"not-compared"}


@mysql_is_thorough
def test_verify_compares_two_replicas_despite_lag_or_a_dead_source(world: World, name: str):
    comparison = Comparison(world, name)
    other = comparison.replica_of(comparison.source)
    comparison.delay(other, 1)
    with writing(comparison, ["UPDATE bank.accounts SET balance = balance + 1"]):
        assert not comparison.unequal("--against", address(other))
    for server in (comparison.replica, other):
        server.wait_for_gtids(comparison.source.gtid_executed())
    comparison.source.kill9()
    comparison.tamper("DELETE FROM bank.accounts", at=other)
    assert comparison.unequal("--against", address(other))["bank.accounts"]["keys"] == ["`id` = 1 is extra"]


def test_verify_compares_mariadb_system_versioned_rows_and_sequences(world: World):
    comparison = Comparison(world, MARIADB)
    comparison.write(
        "CREATE TABLE shop.prices (id INT PRIMARY KEY, v INT) WITH SYSTEM VERSIONING",
        "INSERT INTO shop.prices VALUES (1, 1)",
        "UPDATE shop.prices SET v = 2",
        "CREATE SEQUENCE shop.tickets",
        "SELECT NEXTVAL(shop.tickets)",
        "CREATE TABLE shop.ages (id INT PRIMARY KEY, now DATETIME(6) AS (SYSDATE(6)) VIRTUAL)",
        "INSERT INTO shop.ages (id) VALUES (1)",
    )
    assert not comparison.unequal()
    comparison.tamper("DELETE HISTORY FROM shop.prices", "SELECT SETVAL(shop.tickets, 5000)")
    assert set(comparison.unequal()) == {"prices", "tickets"}


def test_verify_lets_ddl_proceed_during_a_long_read_and_rereads_swapped_tables(world: World):
    comparison = Comparison(world, MYSQL_9)
    slow = "SHA2(REPEAT(id, 1000000), 512)"
    comparison.write(
        "CREATE TABLE shop.early (id INT)",
        "CREATE TABLE shop.wrong (id INT)",
        "CREATE TABLE shop.slow (id INT)",
        f"INSERT INTO shop.slow SELECT i FROM {numbers(10000)}",
        f"ALTER TABLE shop.slow ADD digest CHAR(128) AS ({slow}) VIRTUAL",
    )
    comparison.tamper("INSERT INTO shop.wrong VALUES (1)")
    reads = "SELECT 1 FROM information_schema.processlist WHERE info LIKE 'SELECT COUNT%slow%'"
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(comparison.unequal)
        wait_for(lambda: comparison.source.execute(reads), what="the table to be read")
        comparison.source.execute("SET SESSION lock_wait_timeout = 10")
        comparison.source.execute("RENAME TABLE shop.early TO shop.x, shop.wrong TO shop.early, shop.x TO shop.wrong")
        comparison.source.execute("ALTER TABLE shop.slow DROP digest")
        assert set(running.result()) == {"early"}


def test_verify_does_not_report_unprintable_json_documents_as_equal(world: World):
    comparison = Comparison(world, MYSQL_9)
    comparison.write(
        "CREATE TABLE shop.large (id INT PRIMARY KEY, v JSON)",
        "INSERT INTO shop.large VALUES (1, JSON_ARRAY(REPEAT('x', 2000000), 1))",
    )
    comparison.tamper("UPDATE shop.large SET v = JSON_ARRAY(REPEAT('y', 2000000), 1)")
    for server in (comparison.source, comparison.replica):
        server.execute("SET GLOBAL max_allowed_packet = 1048576")

    assert comparison.unequal()["large"]["verdict"] == "not-compared"
