"""`kingbus recover run` checks where a restored server stands, whatever its GTID set says."""

import json
import os
import re
import shlex
import subprocess

import pymysql
import pytest

from kingbus.cli.common.outcomes import ExitCode
from kingbus.mysql.binlog.gtid import GtidSet
from tests.drills.recovery.drills import type_by_hand
from tests.drills.recovery.hints import hint_in
from tests.support import backups, servers
from tests.support.cluster import run_kingbus
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = [pytest.mark.mysql, pytest.mark.thorough]


INEXACT = "--accept-inexact"


class Scene:
    """A source, its relay, and a server that is restored again and again."""

    def __init__(self, world: World, flavor: str) -> None:
        self.is_mariadb = flavor == "mariadb"
        installation = servers.mariadb() if self.is_mariadb else servers.modern()
        self.source, self.restored = (
            world.server(installation, name, server_id=number, extra=("binlog_format=ROW",))
            for number, name in enumerate(("source", "restored"), 1)
        )
        self.directory = world.directory
        cluster = world.cluster(count=1)
        cluster.start_receiver(self.source, flavor=flavor)
        cluster.start_listeners()
        self.node = cluster.nodes[0]

    def write(self, *statements: str) -> str:
        for statement in statements:
            self.source.execute(statement)
        gtid = backups.last_gtid(self.source, self.source.gtid_executed())
        wait_for(lambda: self.node.receiver_status()["current_gtid"] == gtid, what=gtid)
        return gtid

    def back_up(self, name: str) -> str:
        """Returns the dump's GTID set."""
        backups.dump(self.source, self.directory / name)
        return self.source.gtid_executed()

    def restore(self, name: str, gtids: str) -> None:
        """The server has the rows of that dump under this set."""
        forget = "RESET MASTER" if self.is_mariadb else "RESET BINARY LOGS AND GTIDS"
        self.on_server(f"DROP DATABASE IF EXISTS shop; {forget}")
        backups.load(self.restored, self.directory / name)
        variable = "gtid_slave_pos" if self.is_mariadb else "gtid_purged"
        self.on_server(f"{forget}; SET GLOBAL {variable}='{gtids}'")

    def on_server(self, statements: str) -> None:
        for statement in statements.split("; "):
            self.restored.execute(statement)

    def follow(self, refusal: subprocess.CompletedProcess[str]) -> None:
        hint = hint_in(refusal.stderr.splitlines()[-1])
        self.on_server(re.search("on the server: (.*?); and repeat", hint)[1])

    def recover(self, *options: str, code: int = 0) -> subprocess.CompletedProcess[str]:
        done = run_kingbus(
            *("recover", "run", "--target", f"mysql://{ADMIN_USER}@127.0.0.1:{self.restored.port}"),
            *options,
            environment={"KINGBUS_ADMIN": self.node.admin_url, "KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD},
            seconds=120,
        )
        is_inexact = "The result is not exact" in done.stdout
        assert done.returncode == (code or ExitCode.NOT_EXACT * is_inexact), done.stderr + done.stdout
        return done


@pytest.mark.parametrize("flavor", ["mysql", "mariadb"])
def test_recovery_refuses_a_restored_server_whose_data_does_not_match_gtid_executed(world: World, flavor: str) -> None:
    scene = Scene(world, flavor)
    scene.write(
        "CREATE DATABASE shop",
        "CREATE TABLE shop.t (id INT PRIMARY KEY, v INT)",
        "CREATE TABLE shop.odd (k VARCHAR(9) CHARSET latin1 PRIMARY KEY, f FLOAT, j JSON,"
        " at TIMESTAMP(3) NULL, e ENUM('a', 'b'), c CHAR(5), d DECIMAL(6, 2), b BIT(3))",
        "CREATE TABLE shop.gone (id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES shop.t (id) ON DELETE CASCADE)",
        "CREATE TABLE shop.loose (id INT PRIMARY KEY, t INT, FOREIGN KEY (t) REFERENCES shop.t (id)"
        " ON DELETE SET NULL)",
        "CREATE TABLE shop.emptied (id INT PRIMARY KEY)",
        "INSERT INTO shop.t VALUES (1, 0), (2, 0), (3, 0), (4, 0)",
    )
    monday = scene.back_up("monday")
    # Around the backup, rows change in ways that no row event shows.
    scene.write(
        "INSERT INTO shop.odd VALUES ('é%', 1.2345678, JSON_OBJECT('a', 1.50), NOW(3), 'b', 'x ', 1.5, 5)",
        "INSERT INTO shop.gone VALUES (1), (2)",
        "INSERT INTO shop.loose VALUES (1, 1), (2, 2)",
        "DELETE FROM shop.t WHERE id = 1",
        "INSERT INTO shop.emptied VALUES (1)",
        "TRUNCATE shop.emptied",
        "INSERT INTO shop.emptied VALUES (2)",
        "INSERT INTO shop.t VALUES (5, 0)",
    )
    tuesday = scene.back_up("tuesday")
    scene.write(
        "DELETE FROM shop.t WHERE id = 2",
        "INSERT INTO shop.t VALUES (2, 1)",
        "INSERT INTO shop.gone VALUES (2)",
        "UPDATE shop.loose SET id = id + 10",
        "TRUNCATE shop.emptied",
        "INSERT INTO shop.emptied VALUES (2)",
        "SET binlog_row_image = MINIMAL",
        "UPDATE shop.odd SET k = 'É%'",
        "SET binlog_row_image = FULL",
        "SET binlog_format = STATEMENT",
        "UPDATE shop.t SET v = 7 WHERE id = 3",
        "SET binlog_format = ROW",
        "UPDATE shop.t SET v = 8 WHERE id = 3",
    )
    wednesday, wanted = scene.back_up("wednesday"), scene.source.checksums()
    end = "--before", scene.write("UPDATE shop.t SET v = -1")
    scene.back_up("thursday")
    del wanted["shop.odd"]  # a dump rounds its FLOAT

    def is_right() -> bool:
        return wanted.items() <= scene.restored.checksums().items()

    for dump, why in (("monday", "differ from the log"), ("wednesday", "already has the change")):
        scene.restore(dump, tuesday)
        before = scene.restored.checksums()
        assert why in scene.recover("--backup-gtids", tuesday, *end, code=1).stderr
        assert scene.restored.checksums() == before
    scene.restore("thursday", wednesday)
    said = scene.recover("--backup-gtids", wednesday, *end, INEXACT).stdout
    assert "has reached" in said and "differ from the log" in said

    scene.restore("tuesday", tuesday)
    said = scene.recover("--backup-gtids", tuesday, *end).stdout
    assert "holds exactly" in said and is_right()
    # Newer versions of MySQL log what a cascade deletes.
    assert re.search(r"1\d rows of [45] tables at the start, 4 rows of 1 table at the end", said)
    assert "holds exactly" in scene.recover("--backup-gtids", tuesday, *end).stdout

    scene.restore("monday", wednesday)
    scene.on_server("SET sql_log_bin=0; UPDATE shop.t SET v = 9 WHERE id = 4; SET sql_log_bin=1")
    assert "has reached" in scene.recover("--backup-gtids", monday, *end, INEXACT).stdout


def test_recovery_error_hints_fix_gtid_holes_reloaded_backups_and_memory_tables(world: World) -> None:
    """Each hint is followed as it is printed."""
    scene = Scene(world, "mysql")
    hole = scene.write("CREATE DATABASE shop", "DROP TABLE IF EXISTS shop.t")
    scene.write("CREATE TABLE shop.t (id INT PRIMARY KEY)", "INSERT INTO shop.t VALUES (1)")
    first = scene.back_up("first")
    last = scene.write("INSERT INTO shop.t VALUES (2)")
    wanted, reached = scene.source.checksums(), scene.source.gtid_executed()

    scene.restore("first", str(GtidSet.parse(first).subtract(GtidSet.parse(hole))))
    refusal = scene.recover("--after", last, code=1)
    assert (
        f"has holes, and nothing shows whether their changes are in its data. The missing GTIDs are: {hole}"
    ) in refusal.stderr
    scene.follow(refusal)
    assert "holds exactly" in scene.recover("--after", last).stdout
    assert scene.restored.checksums() == wanted

    # Naming the set proves nothing.
    holed = str(GtidSet.parse(first).subtract(GtidSet.parse(hole)))
    scene.restore("first", holed)
    refusal = scene.recover("--backup-gtids", holed, "--after", last, code=1)
    scene.follow(refusal)
    closed = re.search(r"repeat the command with (\S+) '(.*?)'", refusal.stderr).groups()
    assert "holds exactly" in scene.recover(*closed, "--after", last).stdout
    assert scene.restored.checksums() == wanted

    scene.restore("first", reached)
    scene.follow(scene.recover("--backup-gtids", first, "--after", last, code=1))
    assert "holds exactly" in scene.recover("--backup-gtids", first, "--after", last).stdout
    assert scene.restored.checksums() == wanted

    scene.write(
        "CREATE TABLE shop.seen (id INT PRIMARY KEY) ENGINE=MEMORY",
        "CREATE TABLE shop.sessions (id INT PRIMARY KEY) ENGINE=MEMORY",
        "INSERT INTO shop.sessions VALUES (1)",
    )
    scene.restore("second", scene.back_up("second"))
    scene.restored.stop()
    scene.restored.start().execute("SELECT * FROM shop.seen")
    last = scene.write("DELETE FROM shop.sessions WHERE id = 1", "INSERT INTO shop.t VALUES (3)")
    assert INEXACT in scene.recover("--after", last, code=1).stderr
    refusal = scene.recover("--after", last, INEXACT, code=1)
    assert "any rows that shop.seen, shop.sessions had at the backup" in refusal.stderr
    scene.follow(refusal)
    scene.recover("--after", last, INEXACT)
    scene.on_server(re.search(r"in the same way: (.*)\)", refusal.stderr)[1])
    assert scene.restored.checksums() == scene.source.checksums()


def test_recovery_replays_a_missing_gtid_only_if_its_row_changes_are_absent(world: World) -> None:
    """The server is like a parallel replica that has passed a transaction."""
    scene = Scene(world, "mysql")
    scene.write(
        "CREATE DATABASE shop",
        "CREATE TABLE shop.t (id INT PRIMARY KEY, v INT)",
        "INSERT INTO shop.t VALUES (1, 0), (2, 0)",
    )

    def with_hole(hole: str, later: str, undo: str) -> tuple[str, ...]:
        gtid, last = scene.write(hole), scene.write(later)
        holed = str(GtidSet.parse(scene.back_up("dump")).subtract(GtidSet.parse(gtid)))
        scene.restore("dump", holed)
        scene.on_server(f"SET sql_log_bin=0; {undo}; SET sql_log_bin=1")
        return "--backup-gtids", holed, "--after", last

    update, insert = "UPDATE shop.t SET v = {} WHERE id = 1", "INSERT INTO shop.t VALUES ({}, 0)"
    options = with_hole(update.format(1), insert.format(3), update.format(0))
    assert "holds exactly" in scene.recover(*options).stdout
    assert scene.restored.checksums() == scene.source.checksums()

    # The row is absent as before the hole, but filling that would bring it back.
    options = with_hole(insert.format(4), "DELETE FROM shop.t WHERE id = 4", "DO 0")
    assert "has holes" in scene.recover(*options, code=1).stderr

    options = with_hole("CREATE TABLE shop.u (id INT)", insert.format(5), "DROP TABLE shop.u")
    hint = scene.recover(*options, code=1).stderr
    command, *closed = re.search(r"`kingbus (.*)` prints, .* with (\S+) '(.*)'", hint).groups()
    plan = scene.node.command(*shlex.split(command), "--json")
    assert "has holes, which this plan applies" in plan.stderr
    type_by_hand(json.loads(plan.stdout), scene.restored)
    scene.recover(*closed, *options[2:])
    assert scene.restored.checksums() == scene.source.checksums()


@pytest.mark.parametrize("flavor", ["mysql", "mariadb"])
def test_recovery_checks_backup_rows_of_keyless_and_myisam_tables(world: World, flavor: str) -> None:
    scene = Scene(world, flavor)
    scene.write(
        "CREATE DATABASE shop",
        "CREATE TABLE shop.log (n INT, note TEXT, f FLOAT)",
        "CREATE TABLE shop.old (id INT PRIMARY KEY) ENGINE=MyISAM",
    )
    empty = scene.back_up("empty")
    scene.restore("empty", empty)
    done = scene.recover("--backup-gtids", empty, "--after", scene.write(), INEXACT)
    assert "no row could be compared" in done.stderr
    assert ("holds exactly" if scene.is_mariadb else "CLONE copies only") in done.stdout

    scene.write(
        "INSERT INTO shop.log VALUES (1, NULL, 1.2345678), (1, NULL, 0), (2, 'b', 0), (3, 'c', 0)",
        "DELETE FROM shop.log WHERE n = 1 AND f > 0",
        "INSERT INTO shop.old VALUES (1)",
    )
    monday = scene.back_up("monday")
    scene.write("INSERT INTO shop.log VALUES (2, 'b', 0)", "DELETE FROM shop.log WHERE n = 3")
    scene.back_up("tuesday")
    options = "--backup-gtids", monday, "--after", scene.write("DELETE FROM shop.log WHERE n = 2")

    scene.restore("tuesday", monday)
    assert "of shop.log already has the change" in scene.recover(*options, code=1).stderr
    scene.restore("monday", monday)
    scene.on_server("SET sql_log_bin=0; DELETE FROM shop.old; SET sql_log_bin=1")
    said = scene.recover(*options, INEXACT).stdout
    assert "has reached" in said and "the row 1 of shop.old is not as" in said
    scene.restore("monday", monday)
    said = scene.recover(*options).stdout
    assert "holds exactly" in said and "3 rows of 2 tables at the start" in said
    assert scene.restored.checksums() == scene.source.checksums()


def test_recovery_warns_that_clone_left_myisam_tables_empty(world: World) -> None:
    scene = Scene(world, "mysql")
    scene.write(
        "CREATE DATABASE shop",
        "CREATE TABLE shop.t (id INT PRIMARY KEY)",
        "CREATE TABLE shop.old (id INT PRIMARY KEY) ENGINE=MyISAM",
        "INSERT INTO shop.t VALUES (1)",
        "INSERT INTO shop.old VALUES (1)",
    )
    backups.clone_files(scene.source, world.directory / "clone")
    backups.start_from(scene.restored, world.directory / "clone")
    said = scene.recover("--after", scene.write("INSERT INTO shop.t VALUES (2)"), INEXACT).stdout
    assert "has reached" in said
    assert "any rows that shop.old had at the backup are missing on the restored server: CLONE copies only" in said
    assert scene.restored.checksums() == scene.source.checksums() | {"shop.old": (0, 0)}


def test_recovery_checks_the_restored_server_for_effects_of_the_bad_transaction(world: World) -> None:
    """Dumps that ran across DDL, and a change of keys that is left out."""
    scene, plain = Scene(world, "mysql"), world.directory / "plain"
    scene.write(
        "CREATE DATABASE shop",
        "CREATE TABLE shop.prices SELECT 1 AS id",
        "ALTER TABLE shop.prices ADD PRIMARY KEY (id)",
        "CREATE TABLE shop.p (id INT PRIMARY KEY, v INT)",
        "CREATE TABLE shop.c (id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES shop.p (id))",
        "INSERT INTO shop.p VALUES (1, 0), (2, 0)",
    )
    backups.dump(scene.source, plain, is_plain=True)
    gtids = scene.source.gtid_executed()
    mistakes = []
    for statement in ("TRUNCATE shop.prices", "DROP TABLE shop.prices"):
        claimed, mistake = scene.source.gtid_executed(), scene.write(statement)
        mistakes.append(mistake)
        scene.back_up("across")
        scene.restore("across", claimed)
        said = scene.recover("--before", mistake).stdout
        assert f"shop.prices is empty or absent as if {mistake} had been applied" in said

    scene.restore("plain", gtids)
    options = "--backup", str(plain), "--before", mistakes[0]
    assert "finished before the mistake" in scene.recover(*options, code=1).stderr
    os.utime(plain, (1, 1))
    assert "holds exactly" in scene.recover(*options).stdout

    for change, claim in (("v = 1", "holds exactly"), ("id = id + 1", "another parent")):
        scene.restore("before", scene.back_up("before"))
        mistake = scene.write(f"UPDATE shop.p SET {change} ORDER BY id DESC")
        scene.write("REPLACE INTO shop.c VALUES (2)", "DELETE FROM shop.c")
        assert claim in scene.recover("--without", mistake).stdout


@pytest.mark.parametrize("flavor", ["mysql", "mariadb"])
def test_recovery_checks_rows_changed_by_skipped_transactions_on_the_restored_server(world: World, flavor: str) -> None:
    scene = Scene(world, flavor)
    scene.write(
        "CREATE DATABASE shop",
        "CREATE TABLE shop.p (id INT PRIMARY KEY)",
        "CREATE TABLE shop.c (id INT PRIMARY KEY, old INT, p INT, v INT, d DECIMAL(5, 2) DEFAULT 1,"
        " FOREIGN KEY (p) REFERENCES shop.p (id) ON DELETE CASCADE)",
        "CREATE TABLE shop.bag (t VARCHAR(9) CHARSET latin1, at TIMESTAMP(3) NULL, f FLOAT, p INT,"
        " FOREIGN KEY (p) REFERENCES shop.p (id) ON DELETE CASCADE)",
        "INSERT INTO shop.p VALUES (1), (2), (3), (4), (5)",
        "INSERT INTO shop.c (id, p, v) SELECT id, id, 7 FROM shop.p",
        "INSERT INTO shop.bag SELECT 'é%', NOW(3), 1.2345678, 4 FROM shop.p",
    )

    def without(mistake: str, *later: str, options: tuple[str, ...] = ()) -> str:
        scene.restore("before", gtids := scene.back_up("before"))
        gtid = scene.write(mistake)
        scene.write(*later)
        return scene.recover("--backup-gtids", gtids, "--without", gtid, INEXACT, *options).stdout

    said = without(
        "UPDATE shop.c, shop.bag SET v = 0, t = 'x' WHERE id < 3",
        "ALTER TABLE shop.c DROP old, MODIFY v BIGINT, ADD INDEX (v), MODIFY d DECIMAL(9, 3)",
        "ALTER TABLE shop.c ADD n INT DEFAULT 9 AFTER id",
        "RENAME TABLE shop.c TO shop.items",
        "UPDATE shop.items SET p = 4 WHERE id = 3",
    )
    assert said.count("Warning:") == 2 and "column n of shop.items was added" in said, said
    assert "are as they were before it" in said and "of 2 tables that the mistake touched" in said, said
    said = without(
        "DELETE FROM shop.items WHERE id = 1",
        "ALTER TABLE shop.items ADD cents INT",
        "UPDATE shop.items SET cents = d * 100",
        "CREATE TABLE shop.notes (id INT PRIMARY KEY, n INT)",
        "ALTER TABLE shop.items DROP n",
        options=("--accept-dependent",),
    )
    assert "column cents of shop.items" in said and "is not exact" in said, said
    said = without("DELETE FROM shop.items WHERE id < 3", "DELETE FROM shop.p WHERE id = 2")
    assert "rows of shop.items" in said.partition("Warning:")[2], said
    said = without("TRUNCATE shop.bag", "DELETE FROM shop.p WHERE id = 4")
    assert "may have taken along rows of shop.bag" in said, said
    scene.write(
        "SET sql_log_bin = 0",
        "CREATE TABLE shop.old (id INT PRIMARY KEY, v VARCHAR(9), f FLOAT, j JSON, b BLOB)",
        "INSERT INTO shop.old VALUES (1, '', PI(), JSON_ARRAY(1.50, NOW()), REPEAT('é', 9000))",
        "SET sql_log_bin = 1",
        # A new table that stays empty might be a copy of the emptied one, and would get a warning.
        "INSERT INTO shop.notes VALUES (1, 1)",
    )
    scene.restore("before", gtids := scene.back_up("before"))
    options = ("--backup-gtids", gtids, "--without", scene.write("DELETE FROM shop.old"))
    narrowing = scene.write("ALTER TABLE shop.old MODIFY v VARCHAR(3)")
    assert "column v of shop.old was narrowed" in scene.recover(*options, code=1).stderr
    assert "holds exactly" in scene.recover(*options, "--before", narrowing).stdout
    if scene.is_mariadb:  # MySQL may log the cascade, which then depends on the mistake
        said = without("UPDATE shop.items SET v = 0", "DELETE FROM shop.p WHERE id = 5")
        assert "are as they were before it" in said, said
        assert said.count("Warning:") == said.count("a backfill may have found no row") == 3


def test_recovery_does_not_claim_to_have_verified_rows_it_could_not_check(world: World) -> None:
    scene = Scene(world, "mariadb")
    scene.write(
        "CREATE DATABASE shop",
        "CREATE TABLE shop.bag (v INT)",
        "CREATE TABLE shop.t (id INT PRIMARY KEY, v INT, w INT, e ENUM('a'), s TEXT)",
        "INSERT INTO shop.t (id, v, w) VALUES (1, 1, 1), (2, 2, 2), (3, 3, 3)",
    )
    gtids = scene.back_up("sound")
    mistake = scene.write(
        "SET binlog_row_image = MINIMAL",
        *("BEGIN", "INSERT INTO shop.bag VALUES (1)", "UPDATE shop.t SET v = 1", "COMMIT"),
        "SET binlog_row_image = FULL",
    )
    scene.back_up("late")
    scene.restore("late", gtids)
    said = scene.recover("--backup-gtids", gtids, "--before", mistake, INEXACT).stdout
    assert said.count("has the rows that the mistake wrote") == 2, said

    # A failed ALTER is logged too, and changes nothing.
    scene.write("SET binlog_alter_two_phase = ON")
    with pytest.raises(pymysql.MySQLError):
        scene.write("ALTER TABLE shop.t DROP v, ADD c TEXT CHARSET utf8mb4, ADD CHECK (id > 1), RENAME TO shop.u")
    scene.write("ALTER TABLE shop.t MODIFY w BIGINT NOT NULL", "CREATE TABLE shop.u (id INT)")
    other = scene.write("INSERT INTO shop.u VALUES (1)")
    found = scene.node.command("binlog", "find", "--table", "shop.u", "--kind", "insert").stdout
    assert other in found and "shop.t" not in found, found
    scene.restore("sound", gtids)
    said = scene.recover("--backup-gtids", gtids, "--without", mistake, INEXACT).stdout
    assert said.count("Warning:") == 1 and "table shop.u was created" in said, said

    scene.restore("sound", gtids := scene.back_up("sound"))
    mistake = scene.write(
        "SET binlog_alter_two_phase = OFF",
        *("BEGIN", "UPDATE shop.t SET w = 0 WHERE id = 1", "DELETE FROM shop.t WHERE id < 3"),
        "COMMIT",
    )
    scene.write("ALTER TABLE shop.t DROP w, ADD n INT", "UPDATE shop.t SET n = 1, e = 'a'")
    required = scene.write("ALTER TABLE shop.t MODIFY e ENUM('a') NOT NULL, MODIFY n INT NOT NULL")
    options = "--backup-gtids", gtids, "--without", mistake
    said = scene.recover(*options, code=1).stderr
    assert f"column e of shop.t was made NOT NULL by {required}" in said, said
    said = scene.recover(*options, "--before", required, INEXACT).stdout
    assert "column n of shop.t was added" in said and "is not exact" in said, said
    scene.on_server("SET sql_log_bin = 0; UPDATE shop.t SET n = 1, e = 'a'")
    end = re.search(r"has reached (\S+)", said)[1]
    assert "has reached" in scene.recover("--backup-gtids", end, "--without", mistake, INEXACT).stdout


def test_mariadb_recovery_hint_resolves_lost_memory_table_rows(world: World) -> None:
    scene = Scene(world, "mariadb")
    scene.write(
        "CREATE DATABASE shop",
        "CREATE TABLE shop.t (id INT PRIMARY KEY)",
        "CREATE TABLE shop.sessions (id INT PRIMARY KEY) ENGINE=MEMORY",
        "INSERT INTO shop.sessions VALUES (1)",
    )
    gtids = scene.back_up("dump")
    scene.restore("dump", gtids)
    scene.restored.restart()
    last = scene.write("DELETE FROM shop.sessions WHERE id = 1", "INSERT INTO shop.t VALUES (3)")
    assert INEXACT in scene.recover("--backup-gtids", gtids, "--after", last, code=1).stderr
    refusal = scene.recover("--backup-gtids", gtids, "--after", last, INEXACT, code=1)
    scene.follow(refusal)
    scene.recover("--backup-gtids", gtids, "--after", last, INEXACT)
    scene.on_server(re.search(r"in the same way: (.*)\)", refusal.stderr)[1])
    assert scene.restored.checksums() == scene.source.checksums()
