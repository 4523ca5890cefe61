"""`recover undo` in the cases that random drills seldom meet, judged by the rows."""

import contextlib
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import typer
from typer.testing import CliRunner

from kingbus.base.inputs.addresses import Address
from kingbus.base.security.secrets import Secret
from kingbus.cli.common.outcomes import ExitCode
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.recover.commands.undo import undo
from kingbus.recover.undo import rights
from kingbus.recover.undo.session import Session
from tests.support.installations import MARIADB, MYSQL_57, Installation
from tests.support.journal import wait_for_story
from tests.support.privileges import create_user, grant_as_advised
from tests.support.relayed_files import wait_for_end
from tests.support.servers import mariadb, modern, release
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

TABLE = (
    "CREATE TABLE t (id INT AUTO_INCREMENT PRIMARY KEY, u INT UNIQUE, a VARCHAR(9), b INT,"
    " g INT AS (b + 1), at TIMESTAMP(6) NULL ON UPDATE CURRENT_TIMESTAMP(6));"
    "INSERT INTO t (id, u, a, b) VALUES (0, 0, 'a', 0), (1, 1, 'b', 1), (2, 2, 'c', 2)"
)
CHILD = "CREATE TABLE c (id INT PRIMARY KEY, t INT, CONSTRAINT k FOREIGN KEY (t) REFERENCES t (id) {})"
LATE_REFUSALS = {"lacks privileges", "referred to", "row that is gone", "Duplicate entry"}


class Shop:
    """A source with its relay."""

    def __init__(self, world: World, installation: Installation) -> None:
        self.is_mariadb = installation.name == MARIADB
        extra = ["max_allowed_packet=4M"]
        self.source = world.server(installation, "source", server_id=5, extra=extra)
        (archive := world.directory / "archive").mkdir()
        self.cluster = world.cluster(count=1, archive={"to": str(archive)})
        flavor = {"flavor": "mariadb"} if self.is_mariadb else {}
        self.cluster.start_receiver(self.source, **flavor)
        self.consent: list[str] = []
        """Options for every undo whose refusal is not expected to name them."""
        self.connection = self.source.connect()
        self.run("SET sql_mode = 'NO_AUTO_VALUE_ON_ZERO'")
        needs, tables = (
            rights.REQUIRED_UNDO_PRIVILEGES + rights.SEE_TRIGGERS_PRIVILEGES,
            [QualifiedTableName("shop", "")],
        )
        create_user(self.source, "dba", needs, tables=tables, password="pw", is_logged=True)

    def run(self, statements: str) -> list[Any]:
        with self.connection.cursor() as cursor:
            for each in statements.split(";"):
                cursor.execute(each)
            return list(cursor.fetchall())

    def mistake(self, statements: str) -> str:
        self.run(statements)
        if self.is_mariadb:
            return str(self.run("SELECT @@gtid_binlog_pos")[0][0])
        return str(self.run("SELECT @@GLOBAL.gtid_executed")[0][0]).replace(":1-", ":")

    def rows(self) -> list[Any]:
        return [sorted(self.run(f"SELECT * FROM {t}"), key=str) for (t,) in self.run("SHOW TABLES")]

    def undo(self, *words: str, refused: str = "") -> dict[str, Any]:
        """What keys and privileges refuse, the dry run must refuse too."""
        if "--apply" in words and refused in LATE_REFUSALS:
            self.command(*(word for word in words if word != "--apply"), refused=refused)
        return self.command(*words, refused=refused)

    def _has_undo_session_ended(self) -> bool:
        """Return whether the undo's session is gone, and has dropped its temporary tables.

        The process list can hide a session before that, so the count of connections must agree with it.
        """
        users = [user for (user,) in self.run("SELECT user FROM information_schema.processlist")]
        return "dba" not in users and int(self.run("SHOW GLOBAL STATUS LIKE 'Threads_connected'")[0][1]) <= len(users)

    def command(self, *words: str, refused: str = "") -> dict[str, Any]:
        wait_for_end(self.cluster, self.source)
        before = self.rows()
        places = ["--target", f"mysql://dba@127.0.0.1:{self.source.port}"]
        places += ["--admin", self.cluster.nodes[0].admin_url]
        app = typer.Typer()
        app.command()(undo)
        done = CliRunner().invoke(
            app,
            [*words, *(each for each in self.consent if each != refused), *places, "--json"],
            env={"KINGBUS_TARGET_PASSWORD": "pw"},
            catch_exceptions=False,
        )
        report = json.loads(done.stdout)
        code = ExitCode.FAILED if refused else ExitCode.EXACT if report["exact"] else ExitCode.NOT_EXACT
        assert done.exit_code == code and refused in done.stderr, done.stderr
        wait_for(self._has_undo_session_ended, what="the session's end, which 5.6 and 5.7 log")
        if refused or "--apply" not in words:
            assert self.rows() == before
        if path := report["skipped_file"]:
            report["skipped"] = list(map(json.loads, Path(path).read_text().splitlines()))
            Path(path).unlink()
        if path := report["backfill_file"]:
            Path(path).unlink()
        return dict(report)

    def round_trip(self, *transactions: str) -> None:
        before = self.rows()
        gtids = [self.mistake(each) for each in transactions]
        assert self.undo(*gtids, "--apply")["applied"], transactions
        assert self.rows() == before, transactions
        assert not self.undo(*gtids, "--apply")["applied"], transactions


def privileges_are_granted_as_advised(shop: Shop) -> None:
    shop.run("REVOKE UPDATE, CREATE TEMPORARY TABLES ON shop.* FROM dba")
    before, gtid = shop.rows(), shop.mistake("DELETE FROM t")
    refusal = shop.undo(gtid, "--apply", refused="lacks privileges")["refused"]
    logged = shop.source.gtid_executed()
    grant_as_advised(shop.source, refusal.removesuffix(")"))
    assert shop.source.gtid_executed() == logged, "a logged GRANT stops a replica that lacks the account"
    assert shop.undo(gtid, "--apply")["applied"] and shop.rows() == before
    shop.run("GRANT UPDATE ON shop.* TO dba")


def a_dry_run_of_a_plain_delete(shop: Shop) -> None:
    shop.run(f"{CHILD.format('')}; ALTER TABLE c ADD u CHAR(9) UNIQUE")
    rows = "".join(f"({n}, NULL, NULL)," for n in range(2000))
    gtid = shop.mistake(f"INSERT c VALUES {rows} (2000, 1, 'x'); DELETE FROM c")
    file, end, *_ = shop.run("SHOW BINARY LOGS")[-1]
    for obstacle, removal in (
        ("INSERT c VALUES (2000, 2, 'y')", "DELETE FROM c"),
        ("INSERT c VALUES (2001, 2, 'X')", "DELETE FROM c"),
        ("DELETE FROM t WHERE id = 1", "INSERT t (id, u) VALUES (1, 1)"),
    ):
        shop.run(f"SET sql_log_bin = 0; {obstacle}")
        shop.undo(gtid, refused="1 row changed since")
        shop.run(f"{removal}; SET sql_log_bin = 1")
    count = "SHOW GLOBAL STATUS LIKE 'Com_insert_select'"
    before, dry = shop.run(count), shop.undo(gtid)
    assert shop.run(count) == before, "rows were copied between temporary tables"
    events = shop.run(f"SHOW BINLOG EVENTS IN '{file}' FROM {end}")
    logged = [text for _, _, kind, *_, text in events if kind != "Gtid"]
    assert not events or shop.run("SELECT @@version LIKE '5.7.%'")[0][0], events
    assert all("TABLE IF EXISTS" in text for text in logged), "only 5.7's cleanup may be logged"
    assert dry["rows_to_lock"] == 2001
    assert dry["tables"] == shop.undo(gtid, "--apply")["tables"]


def chains_and_swaps(shop: Shop) -> None:
    shop.round_trip("DELETE FROM t")
    shop.round_trip("UPDATE t SET id = id + 1 ORDER BY id DESC")
    shop.round_trip("UPDATE t SET u = u + 10", "UPDATE t SET u = 12 - u")
    shop.round_trip("UPDATE t SET id = id + 10", "REPLACE INTO t (id, u) VALUES (11, 2), (7, 7)")
    shop.run("CREATE TABLE n (a FLOAT, b TEXT); INSERT n VALUES (.1, 'x'), (.1, 'x'), (NULL, 'X')")
    shop.round_trip("UPDATE n SET a = 3")
    mistakes = "UPDATE n SET a = 4 WHERE a IS NULL", "INSERT n VALUES (5, 'y')"
    (table,) = shop.undo(*map(shop.mistake, mistakes), "--apply")["tables"]
    assert (table["insert"], table["delete"], table["replaced"]) == (1, 2, 1)
    shop.undo(shop.mistake("DELETE FROM n LIMIT 1"), "--apply", refused="ambiguous")


def a_chain_is_undone_whole_or_not_at_all(shop: Shop) -> None:
    shop.run("UPDATE t SET u = NULL")
    gtid = shop.mistake("UPDATE t SET a = 'x', id = id + SIGN(id) ORDER BY id DESC")
    shop.run("UPDATE t SET a = 'y' WHERE id = 0")
    assert shop.undo(gtid, "--skip-changed")["tables"][0]["changed"] == 1
    shop.run("UPDATE t SET a = 'y' WHERE id = 3")
    shop.undo(gtid, "--apply", "--skip-changed", refused="each other's keys")


def later_changes(shop: Shop) -> None:
    gtid = shop.mistake("UPDATE t SET a = 'x', u = u + 10")
    shop.run("UPDATE t SET b = 9; UPDATE t SET a = 'X' WHERE id = 1; INSERT t (id, u) VALUES (5, 2)")
    times = shop.run("SELECT at FROM t")
    (table,) = shop.undo(gtid, "--apply", refused="--skip-changed")["tables"]
    assert [row["key"] for row in table["rows"]] == ["id=1", "id=2"]
    assert (table["written_since"], table["written_keys"]) == (1, ["id=0"])
    assert (table["inserted_since"], table["inserted_keys"]) == (1, ["id=5"])
    with contextlib.closing(shop.source.connect(autocommit=False)) as other:
        other.cursor().execute("SELECT * FROM shop.t FOR UPDATE")
        shop.undo(gtid, refused="--skip-changed")  # waits for no lock
    skipped = shop.undo(gtid, "--apply", "--skip-changed")["skipped"]
    assert [(row["former"]["id"], row["former"]["u"]) for row in skipped] == [("1", "1"), ("2", "2")]
    assert shop.run("SELECT a, b FROM t LIMIT 3") == [("a", 9), ("X", 9), ("x", 9)]
    assert shop.run("SELECT at FROM t") == times

    shop.run("CREATE TABLE p (k VARCHAR(9) CHARSET latin1 KEY); INSERT p VALUES ('a')")
    gtid = shop.mistake("DELETE FROM p")
    shop.run("INSERT p VALUES ('é%s')")
    assert shop.undo(gtid)["tables"][0]["inserted_keys"] == ["k=é%s"]


def changes_that_only_the_log_shows(shop: Shop) -> None:
    gtid = shop.mistake("INSERT t (id) VALUES (3)")
    shop.run("FLUSH LOCAL BINARY LOGS; UPDATE t SET id = 4 WHERE id = 3")
    shop.undo(gtid, "--apply", refused="1 row changed since")

    gtid = shop.mistake("UPDATE t SET a = 'x'")
    shop.run("DELETE FROM t WHERE id = 1; INSERT t (id, a, b) VALUES (1, 'x', 77)")
    shop.run("SET binlog_row_image = MINIMAL; UPDATE t SET b = b + 1; SET binlog_row_image = FULL")
    shop.undo(gtid, "--apply", "--skip-changed")
    assert shop.run("SELECT a, b FROM t LIMIT 3") == [("a", 1), ("x", 78), ("c", 3)]

    shop.run("CREATE TABLE p (id INT PRIMARY KEY); INSERT p VALUES (1)")
    gtid = shop.mistake("DELETE FROM p")
    shop.undo(gtid, "--apply")
    shop.run("DELETE FROM p")
    shop.undo(gtid, "--apply", refused="--values-only")
    assert shop.undo(gtid, "--apply", "--values-only")["applied"]

    gtid = shop.mistake("INSERT p VALUES (2)")
    shop.run("SET sql_log_bin = 0; UPDATE p SET id = id + 5; SET sql_log_bin = 1")  # like a cascade
    shop.undo(gtid, "--apply", refused="1 row changed since")
    shop.run("SET binlog_format = STATEMENT; UPDATE p SET id = -id; SET binlog_format = ROW")
    shop.undo(gtid, "--apply", refused="logged as statements")


def coincidences(shop: Shop) -> None:
    gtid = shop.mistake("UPDATE t SET b = b + 1")
    shop.run("UPDATE t SET b = b - 1")
    assert "shows no undo" in shop.undo(gtid)["warnings"][-1]
    gtid = shop.mistake("DELETE FROM t")
    shop.run("INSERT t (id) VALUES (1); DELETE FROM t")
    shop.undo(gtid, "--apply", refused="--accept-inexact")
    assert "had their keys" in shop.undo(gtid, "--apply", "--accept-inexact")["warnings"][-1]


def one_mistake_after_the_other(shop: Shop) -> None:
    before = shop.rows()
    gtids = [shop.mistake(each) for each in ("UPDATE t SET b = 7", "DELETE FROM t")]
    shop.run("ALTER TABLE t ADD INDEX (b), ALGORITHM = INPLACE")
    for gtid in reversed(gtids):
        shop.undo(gtid, "--apply")
    assert shop.rows() == before


def foreign_keys(shop: Shop) -> None:
    shop.run(CHILD.format("ON UPDATE CASCADE ON DELETE CASCADE") + "; INSERT c VALUES (1, 1)")
    shop.round_trip("UPDATE t SET id = id + 10")
    gtid = shop.mistake("INSERT t (id) VALUES (8)")
    shop.run("INSERT c VALUES (2, 8)")
    shop.undo(gtid, "--apply", refused="referred to")
    child, parent = shop.mistake("DELETE FROM c"), shop.mistake("DELETE FROM t")
    shop.undo(child, "--apply", refused="row that is gone")
    assert len(shop.undo(child, "--apply", "--skip-changed")["skipped"]) == 2
    logs_cascades = shop.run("SHOW VARIABLES LIKE 'innodb_native_foreign_keys'")
    shop.undo(child, parent, refused="" if logs_cascades else "not in the log")
    assert shop.undo(child, parent, "--apply", "--accept-cascades")["applied"]
    if logs_cascades:
        shop.round_trip("DELETE FROM t")


def reused_parents(shop: Shop) -> None:
    shop.run(CHILD.format("") + "; INSERT c VALUES (1, 1), (2, 2), (3, NULL)")
    gtid = shop.mistake("DELETE FROM c")
    shop.undo(shop.mistake("DELETE FROM t"), "--apply")  # the same parents again
    shop.run("DELETE FROM t WHERE id = 2; INSERT t (id) VALUES (2), (3); UPDATE t SET b = 5")
    (table,) = shop.undo(gtid, "--apply", refused="--values-only")["tables"]
    assert [row["key"] for row in table["rows"]] == ["id=2"]
    shop.undo(gtid, "--apply", "--skip-changed")
    assert shop.run("SELECT * FROM c ORDER BY id") == [(1, 1), (3, None)]

    gtids = [shop.mistake("UPDATE c SET t = 0"), shop.mistake("DELETE FROM t WHERE id = 1")]
    shop.run("UPDATE t SET id = 1 WHERE id = 3; INSERT t (id) VALUES (4); INSERT c VALUES (4, 4)")
    shop.undo(*gtids, shop.mistake("DELETE FROM c WHERE id = 4"), "--apply", "--skip-changed")
    assert shop.run("SELECT * FROM c ORDER BY id") == [(1, 0), (3, None), (4, 4)]

    moved = shop.mistake("UPDATE c SET id = 9 WHERE id = 1")
    deleted = shop.mistake("DELETE FROM c WHERE id = 4")
    shop.run("INSERT t (id) VALUES (5); ALTER TABLE t ADD more INT FIRST")
    shop.undo(moved, "--apply")  # it keeps its parent
    shop.run("ALTER TABLE t MODIFY u SMALLINT")
    shop.undo(deleted)
    shop.run("SET foreign_key_checks = 0; TRUNCATE t; SET foreign_key_checks = 1")
    shop.undo(deleted, "--apply", refused="shop.t cannot be followed")


def other_holders_of_a_parents_key(shop: Shop) -> None:
    shop.run(CHILD.format(""))
    older = shop.mistake("DELETE FROM t WHERE id = 1")
    gtid = shop.mistake("INSERT t (id) VALUES (1); INSERT c VALUES (1, 1); DELETE FROM c")
    shop.run("DELETE FROM t WHERE id = 1")
    shop.undo(older, gtid, "--apply", refused="--values-only")
    shop.undo(older, "--apply")
    shop.undo(gtid, "--apply", refused="--values-only")

    replacing = "BEGIN; DELETE FROM c; DELETE FROM t WHERE id = 2; INSERT t (id) VALUES (2); COMMIT"
    gtid = shop.mistake(f"INSERT c VALUES (2, 2); {replacing}")
    shop.run("UPDATE t SET b = 7 WHERE id = 0")
    assert shop.undo(gtid, "--apply")["applied"]
    gtid = shop.mistake(replacing)
    shop.run("UPDATE t SET b = 7 WHERE id = 2")
    shop.undo(gtid, "--apply", "--skip-changed", refused="wrong parent")

    gtid = shop.mistake("INSERT c VALUES (3, 0); DELETE FROM c")
    shop.run("DELETE FROM t; INSERT t (id) VALUES (0); RENAME TABLE t TO renamed")
    shop.undo(gtid, "--apply", refused="changed since")


def parents_with_more_fraction_digits(shop: Shop) -> None:
    shop.run(
        "CREATE TABLE p (k TIME(4) KEY); INSERT p VALUES (10);"
        "CREATE TABLE c (k TIME(3) KEY, FOREIGN KEY (k) REFERENCES p (k)); INSERT c VALUES (10)"
    )
    gtid = shop.mistake("DELETE FROM c")
    shop.run("DELETE FROM p; INSERT p VALUES (10)")
    shop.undo(gtid, "--apply", refused="--values-only")


def parents_that_are_equal_by_collation(shop: Shop) -> None:
    for collation, former, new in (
        ("utf8mb4_general_ci", "José", "JOSE "),
        ("latin1_german2_ci", "Müller", "Mueller"),
        ("utf16_unicode_ci", "Strauß", "strauss\N{NO-BREAK SPACE}"),
    ):
        text = f"k VARCHAR(9) COLLATE {collation}"
        shop.run(
            f"DROP TABLE IF EXISTS c, p; CREATE TABLE p (n INT, {text}, PRIMARY KEY (n, k));"
            f"CREATE TABLE c (id INT KEY, n INT, {text}, FOREIGN KEY (n, k) REFERENCES p (n, k));"
            f"INSERT p VALUES (1, '{former}'), (2, '{former}'); INSERT c SELECT n, n, k FROM p"
        )
        gtid = shop.mistake("DELETE FROM c")
        shop.run(f"DELETE FROM p WHERE n = 1; UPDATE p SET k = '{new}'; INSERT p VALUES (1, '{new}')")
        shop.undo(gtid, "--apply", "--skip-changed")
        assert shop.run("SELECT * FROM c") == [(2, 2, former)], collation

    text = "k CHAR(9) COLLATE utf8mb4_bin KEY"
    shop.run(
        f"DROP TABLE c, p; CREATE TABLE p ({text}); INSERT p VALUES ('a');"
        f"CREATE TABLE c ({text}, FOREIGN KEY (k) REFERENCES p (k)); INSERT c VALUES ('a')"
    )
    gtid = shop.mistake("DELETE FROM c")
    shop.run("INSERT p VALUES ('A')")
    shop.undo(gtid, "--apply")
    assert shop.run("SELECT * FROM c") == [("a",)]


def lost_children(shop: Shop) -> None:
    shop.run(CHILD.format("ON UPDATE CASCADE ON DELETE CASCADE").replace("t (id)", "t (u)"))
    if not shop.run("INSERT c VALUES (1, 1); SHOW VARIABLES LIKE 'innodb_native_foreign_keys'"):
        shop.undo(shop.mistake("UPDATE t SET u = NULL"), "--apply", refused="not in the log")
        gtid = shop.mistake("DELETE FROM t")
        columns = "".join(f"ADD address_line_{number} INT, " for number in range(60))
        shop.run(f"ALTER TABLE c {columns}DROP FOREIGN KEY k")
        shop.undo(gtid, "--apply", refused="dropped a constraint")

        shop.run("DROP TABLE c; SET sql_log_bin = 0;" + CHILD.format("ON DELETE CASCADE"))
        shop.run("SET sql_log_bin = 1; INSERT t (id) VALUES (1); INSERT c VALUES (1, 1)")
        gtid = shop.mistake("DELETE FROM c")
        shop.run("ALTER TABLE c DROP FOREIGN KEY k")
        shop.run("ALTER TABLE c ADD FOREIGN KEY (t) REFERENCES t (id) ON DELETE CASCADE")
        assert shop.undo(gtid, "--apply")["applied"]
        gtid = shop.mistake("DELETE FROM t")
        shop.run("CREATE TABLE c2 LIKE c; DROP TABLE c; RENAME TABLE c2 TO c")
        shop.undo(gtid, "--apply", refused="shop.c was replaced since")


def triggers(shop: Shop) -> None:
    gtid = shop.mistake("DELETE FROM t")
    shop.run("CREATE TRIGGER sets BEFORE INSERT ON t FOR EACH ROW SET NEW.b = 7")
    shop.run("CREATE TRIGGER again BEFORE UPDATE ON t FOR EACH ROW SET NEW.b = 7")
    shop.undo(gtid, "--apply", refused="see trigger")
    shop.run("DROP TRIGGER again; CREATE TABLE log (id INT)")
    shop.run("CREATE TRIGGER again AFTER UPDATE ON t FOR EACH ROW INSERT log VALUES (NEW.id)")
    shop.undo(gtid, "--apply", refused="--run-triggers")  # only the correction would fire it
    shop.run("DROP TRIGGER sets")
    shop.run("CREATE TRIGGER sets BEFORE INSERT ON t FOR EACH ROW SIGNAL SQLSTATE '45000'")
    shop.undo(gtid, "--apply", refused="error 1644")
    shop.run("DROP TRIGGER sets")
    shop.run("CREATE TRIGGER logs AFTER INSERT ON t FOR EACH ROW INSERT log VALUES (NEW.id)")
    shop.undo(gtid, "--apply", refused="--run-triggers")
    assert shop.undo(gtid, "--apply", "--run-triggers")["warnings"]


def triggers_that_stamp(shop: Shop) -> None:
    shop.run(
        "CREATE TABLE s (id INT KEY, v INT, made DATETIME, seen DATETIME(6), UNIQUE (v, made));"
        "INSERT s VALUES (1, 1, '2020-01-01', '2021-02-03 04:05:06.000007'),"
        " (2, 1, '2020-01-02', '2022-02-03 04:05:06.999999'), (3, 3, '2020-01-03', NULL);"
        "CREATE TRIGGER made BEFORE INSERT ON s FOR EACH ROW SET NEW.made = NOW()"
    )
    shop.round_trip("DELETE FROM s")
    shop.run("CREATE TRIGGER seen BEFORE UPDATE ON s FOR EACH ROW SET NEW.seen = NOW(6)")
    shop.round_trip("UPDATE s SET v = v + 10", "DELETE FROM s WHERE id = 1")
    shop.run("DROP TRIGGER seen; ALTER TABLE s DROP PRIMARY KEY, ADD PRIMARY KEY (id, made)")
    shop.round_trip("DELETE FROM s")
    shop.run("ALTER TABLE s DROP PRIMARY KEY")
    shop.round_trip("UPDATE s SET v = v + 10")


def triggers_that_keep_copies(shop: Shop) -> None:
    shop.run(
        "CREATE TABLE words (id INT KEY, a TEXT, at DATETIME(6)); CREATE TABLE bare (id INT);"
        "CREATE TABLE total (id INT KEY, n INT); INSERT total VALUES (1, 0); DELETE FROM t"
    )
    for number, (when, body) in enumerate(
        (
            ("INSERT ON t", "INSERT words VALUES (NEW.id, NEW.a, NOW(6))"),
            ("UPDATE ON t", "UPDATE words SET id = NEW.id, a = NEW.a WHERE id = OLD.id"),
            ("DELETE ON t", "DELETE FROM words WHERE id = OLD.id"),
            ("INSERT ON words", "INSERT bare VALUES (NEW.id)"),
            ("DELETE ON words", "DELETE FROM bare WHERE id = OLD.id"),
            ("INSERT ON words", "UPDATE total SET n = n + 1"),
            ("DELETE ON words", "UPDATE total SET n = n - 1"),
        )
    ):
        shop.run(f"CREATE TRIGGER t{number} AFTER {when} FOR EACH ROW {body}")
    shop.run("INSERT t (id, a) VALUES (1, 'a'), (2, 'b'), (3, 'c'), (4, 'd')")
    before = shop.rows()
    gtid = shop.mistake(
        "BEGIN; UPDATE total SET n = 9; DELETE FROM t WHERE id < 3; INSERT t (id) VALUES (5);"
        "UPDATE t SET a = 'x', id = 7 WHERE id = 3; COMMIT"
    )
    shop.undo(gtid, "--run-triggers")
    if shop.is_mariadb or shop.run("SELECT @@version >= '8'")[0][0]:  # 5.7 logs a session's end
        assert shop.mistake("DO 0") == gtid
    assert shop.undo(gtid, "--run-triggers", "--apply")["applied"] and shop.rows() == before

    shop.run("ALTER TABLE bare ADD n SERIAL; DROP TRIGGER t3")
    shop.run("CREATE TRIGGER t3 AFTER INSERT ON words FOR EACH ROW INSERT bare SET id = NEW.id")
    gtid = shop.mistake("DELETE FROM t WHERE id = 4")
    shop.undo(gtid, "--run-triggers", "--apply", refused="there twice")

    shop.run("CREATE TABLE edits (n INT); INSERT edits VALUES (0)")
    shop.run("CREATE TRIGGER e AFTER UPDATE ON t FOR EACH ROW UPDATE edits SET n = n + 1")
    shop.undo(shop.mistake("UPDATE t SET b = 1"), "--run-triggers", "--apply", refused="there twice")


def online_schema_changes(shop: Shop) -> None:
    shop.run("CREATE TABLE o (id INT KEY, n INT); INSERT o VALUES (1, 1), (2, 2), (3, 3)")
    before = shop.run("SELECT * FROM o")
    for shadow in ("_o_new", "by_hand", "_o_gho"):
        shop.run(f"CREATE TABLE {shadow} LIKE o; ALTER TABLE {shadow} ADD UNIQUE u (n)")
        write = f"REPLACE INTO {shadow} VALUES (NEW.id, NEW.n)"
        remove = f"DELETE IGNORE FROM {shadow} WHERE id <=> OLD.id"
        if shadow != "_o_gho":
            for kind, body in ("INSERT", write), ("UPDATE", write), ("DELETE", remove):
                shop.run(f"CREATE TRIGGER on_{kind} AFTER {kind} ON o FOR EACH ROW {body}")
        gtid = shop.mistake("UPDATE o SET n = -n WHERE id > 1")
        chunk = shop.mistake(f"INSERT IGNORE {shadow} SELECT * FROM o")
        shop.undo(gtid, "--run-triggers", refused="new unique key (n)")
        shop.run(f"ALTER TABLE {shadow} DROP KEY u")
        shop.undo(chunk, "--apply", refused="online schema change of shop.o")
        shop.undo(gtid, chunk, "--run-triggers", "--apply")
        if shadow == "_o_gho":
            shop.run("UPDATE _o_gho JOIN o USING (id) SET _o_gho.n = o.n")
        assert shop.run(f"SELECT * FROM {shadow}") == before

        gtid = shop.mistake("DELETE FROM o WHERE id = 1")
        shop.run(f"DELETE FROM {shadow} WHERE id = 1; RENAME TABLE o TO _o_old")
        if shadow != "by_hand":
            shop.undo(gtid, "--apply", refused="is replacing shop.o")
        shop.run(f"RENAME TABLE {shadow} TO o; DROP TABLE _o_old")
        shop.undo(gtid, "--apply")
        assert shop.run("SELECT * FROM o") == before

    logs_cascades = shop.run("SHOW VARIABLES LIKE 'innodb_native_foreign_keys'")
    consent = "" if logs_cascades else "--accept-cascades"
    for rule, refused in ("", ""), ("ON DELETE CASCADE", consent):
        key = f"FOREIGN KEY (`id`) REFERENCES `shop`.`o` (`id`) {rule}"
        shop.run(f"SET sql_log_bin = 0; CREATE TABLE c (id INT KEY, CONSTRAINT k {key})")
        gtid = shop.mistake("SET sql_log_bin = 1; DELETE FROM o")
        shop.run(
            "CREATE TABLE _o_new LIKE o; RENAME TABLE o TO _o_old, _o_new TO o;"
            f"ALTER TABLE c DROP FOREIGN KEY `k`, ADD CONSTRAINT `_k` {key}; DROP TABLE _o_old"
        )
        shop.undo(gtid, "--apply", refused=refused)
        shop.run("DROP TABLE c")


def copies_by_other_tools(shop: Shop) -> None:
    shop.run("CREATE TABLE o (id INT KEY, n INT); INSERT o VALUES (1, 1), (2, 2)")
    chunk = shop.mistake("CREATE TABLE next LIKE o; INSERT next SELECT * FROM o")
    own, other = shop.mistake("UPDATE o SET n = 0"), shop.mistake("DELETE FROM t")
    shop.undo(chunk, own, "--apply", refused="copy shop.o to shop.next")
    assert shop.undo(chunk, own, "--table", "shop.o", "--apply")["applied"]
    shop.undo(chunk, other, "--apply", refused="copy shop.o to shop.next")
    shop.round_trip("INSERT o VALUES (3, 3)", "INSERT next VALUES (3, 3)")
    shop.run("RENAME TABLE o TO former, next TO o; DROP TABLE former")
    shop.undo(chunk, other, "--apply", refused="copy shop.o to shop.next")

    shop.run("CREATE DATABASE aside; CREATE TABLE aside.o LIKE o; GRANT ALL ON aside.* TO dba")
    chunk, other = (shop.mistake("INSERT aside.o SELECT * FROM o"), shop.mistake("INSERT t (id) VALUES (9)"))
    shop.undo(chunk, other, "--apply", refused="copy shop.o to aside.o")
    shop.run("DROP DATABASE aside")

    shop.run("CREATE TABLE lhmn_o LIKE o")
    write = "replace into `lhmn_o` (`id`, `n`) /* migration */ values (`NEW`.`id`, `NEW`.`n`)"
    remove = "delete ignore from `lhmn_o` /* migration */ where `lhmn_o`.`id` = OLD.`id`"
    for kind, body in ("insert", write), ("update", write), ("delete", remove):
        shop.run(f"create trigger lhmt_{kind} after {kind} on o for each row {body}")
    gtid = shop.mistake("UPDATE o SET id = id + 10")
    shop.undo(gtid, "--run-triggers", "--apply", refused="do not follow changed keys")
    shop.run("DROP TRIGGER lhmt_insert; DROP TRIGGER lhmt_update; DROP TRIGGER lhmt_delete")
    shop.run("DROP TABLE lhmn_o")
    assert shop.undo(gtid, "--apply")["applied"] and shop.run("SELECT * FROM o") == [(1, 1), (2, 2)]


def triggers_that_write_elsewhere(shop: Shop) -> None:
    shop.run(
        "CREATE TABLE pay (id INT KEY, at TIMESTAMP NULL, n INT);"
        "CREATE TABLE lines_ (i SERIAL, n INT);"
        "CREATE TABLE daily (d DATE KEY, n INT); INSERT daily VALUES (20260304, 0), (20260305, 0);"
        "SET GLOBAL time_zone = '+02:00'; SET time_zone = DEFAULT"
    )
    for kind, row, n in ("INSERT", "NEW", "NEW.n"), ("DELETE", "OLD", "-OLD.n"):
        head = f"AFTER {kind} ON pay FOR EACH ROW"
        shop.run(
            f"CREATE TRIGGER l{row} {head} INSERT lines_ (n) VALUES ({n});"
            f"CREATE TRIGGER d{row} {head} UPDATE daily SET n = n + {n} WHERE d = DATE({row}.at)"
        )
    gtid = shop.mistake("INSERT pay VALUES (1, '2026-03-05 00:30', 100); DELETE FROM pay")
    assert "lines_ stay" in str(shop.undo(gtid, "--run-triggers", "--apply")["warnings"])
    assert shop.run("SELECT n FROM lines_ ORDER BY i") == [(100,), (-100,), (100,)]
    assert shop.run("SELECT n FROM daily ORDER BY d") == [(0,), (100,)]
    gtid = shop.mistake(
        "SET GLOBAL time_zone = DEFAULT; SET time_zone = DEFAULT; DROP TRIGGER lOLD;"
        "BEGIN; DELETE FROM lines_; DELETE FROM pay; COMMIT"
    )
    shop.undo(gtid, "--run-triggers", "--apply", refused="there twice")

    gtid = shop.mistake(f"{CHILD.format('')}; INSERT c VALUES (1, 1); INSERT daily VALUES (20260306, 1)")
    shop.run("CREATE TRIGGER x AFTER DELETE ON daily FOR EACH ROW DELETE FROM t WHERE id = OLD.n")
    shop.undo(gtid, "--run-triggers", "--apply", refused="without their parent")


def rows_that_a_cascade_has_moved(shop: Shop) -> None:
    gtid = shop.mistake(
        "CREATE TABLE c (t INT, n INT, v INT, PRIMARY KEY (t, n),"
        " FOREIGN KEY (t) REFERENCES t (id) ON UPDATE CASCADE);"
        "INSERT c VALUES (1, 1, 10), (2, 1, 0); UPDATE c SET v = 0"
    )
    shop.run("UPDATE t SET id = 5 WHERE id = 1; UPDATE t SET id = 1 WHERE id = 2")
    shop.undo(gtid, "--apply", refused="1 row changed since")


def children_of_a_row_with_anothers_key(shop: Shop) -> None:
    gtid = shop.mistake(f"{CHILD.format('')}; BEGIN; DELETE FROM t WHERE id = 1; INSERT t (id) VALUES (1); COMMIT")
    shop.run("INSERT c VALUES (1, 1)")
    shop.undo(gtid, "--apply", refused="1 row changed since")


def a_row_and_its_successor(shop: Shop) -> None:
    first = shop.mistake("DELETE FROM t WHERE u = 1")
    second = shop.mistake("INSERT t (id, u) VALUES (9, 1); DELETE FROM t WHERE u = 1")
    (skipped,) = shop.undo(first, second, "--apply", "--skip-changed")["skipped"]
    assert skipped["former"]["id"] == "1" and shop.run("SELECT id FROM t WHERE u = 1") == [(9,)]


def local_dates(shop: Shop) -> None:
    shop.run(
        "SET GLOBAL time_zone = '+02:00'; SET time_zone = DEFAULT;"
        "CREATE TABLE z (id INT KEY, at TIMESTAMP NULL, d DATE AS (DATE(at)) STORED);"
        "INSERT z (id, at) VALUES (1, '2026-03-05 00:30')"
    )
    shop.round_trip("DELETE FROM z")
    shop.run("ALTER TABLE z DROP PRIMARY KEY")
    shop.round_trip("UPDATE z SET id = 2")
    shop.run("SET GLOBAL time_zone = DEFAULT; SET time_zone = DEFAULT")


def a_time_within_a_logged_second(shop: Shop) -> None:
    if shop.is_mariadb or not shop.run("SELECT @@version >= '8'")[0][0]:
        last = shop.undo(shop.mistake("UPDATE t SET b = 9"))["selection"]["last"]
        shop.undo("--from", last.replace("Z", ".001Z"), refused="only the second")


def a_dry_run_leaves_nothing_behind(shop: Shop) -> None:
    gtid = shop.mistake("DELETE FROM t WHERE id = 1")
    shop.run(
        "CREATE TABLE m (id INT) ENGINE=MyISAM;CREATE TRIGGER m AFTER INSERT ON t FOR EACH ROW INSERT m VALUES (NEW.id)"
    )
    assert shop.undo(gtid, "--run-triggers")["unchecked"] == [
        "what the triggers of shop.t do when the undo fires them: m"
    ]
    gtid = shop.mistake("DROP TRIGGER m; UPDATE t SET b = 5; DELETE FROM t")
    shop.run("CREATE UNIQUE INDEX b ON t (b)")
    shop.undo(gtid, "--apply", "--assume-unaltered", refused="Duplicate entry")


def a_dry_run_waits_for_no_row(shop: Shop) -> None:
    shop.run(CHILD.format("") + "; ALTER TABLE c ADD up INT, ADD FOREIGN KEY (up) REFERENCES c (id)")
    shop.run("CREATE TABLE n (a INT); INSERT n VALUES (1), (2), (3)")
    shop.run("INSERT c VALUES (1, 1, NULL), " + ",".join(f"({n}, 1, 1)" for n in range(2, 2101)))
    plain = shop.mistake("DELETE FROM c ORDER BY id DESC")
    mixed = shop.mistake(
        "BEGIN; DELETE FROM t WHERE id = 2; UPDATE t SET u = u + 5; INSERT t (id) VALUES (3);"
        "INSERT c VALUES (0, 3, 0); DELETE FROM n LIMIT 1; COMMIT"
    )
    with contextlib.closing(shop.source.connect(autocommit=False)) as other:
        for table in "tcn":
            other.cursor().execute(f"SELECT * FROM shop.{table} FOR UPDATE")
        assert shop.undo(plain)["rows_to_lock"] == 2100
        assert shop.undo(mixed)["rows_to_lock"] == 8
    address = Address.parse(f"127.0.0.1:{shop.source.port}")
    with contextlib.closing(Session(address, user="dba", password=Secret("pw"))) as session:
        assert session.query_with_time_limit("SELECT 1 FROM shop.n WHERE SLEEP(60)") is None
    shop.run("DELETE FROM t WHERE id = 1")
    assert shop.undo(plain, refused="row that is gone")["tables"][0]["changed"] == 2100
    if shop.is_mariadb or shop.run("SELECT @@version >= '8'")[0][0]:
        shop.run("CREATE TABLE k (id INT KEY, a INT, b INT, CONSTRAINT in_order CHECK (a < b))")
        gtid = shop.mistake("INSERT k VALUES (1, 1, 2); UPDATE k SET b = 9")
        shop.run("UPDATE k SET a = 5")
        shop.undo(gtid, refused="in_order")


def unusual_tables(shop: Shop) -> None:
    tables = [
        "w VARCHAR(65523) CHARSET latin1 DEFAULT 'w '",
        ",".join(f"w{n} CHAR(252) CHARSET latin1 NOT NULL DEFAULT 'w'" for n in range(32)) + ", x BINARY(30)",
        ",".join(f"w{n} SMALLINT DEFAULT {n}" for n in range(1015)),
        "w VARCHAR(9) DEFAULT 'w', FULLTEXT (w), z INT(4) ZEROFILL DEFAULT 7",
        "e ENUM('\N{CAT}', '\N{DOG}') CHARSET utf8mb4 NOT NULL, d DATE NOT NULL DEFAULT 0",
    ]
    if shop.is_mariadb or shop.run("SELECT @@version >= '8'")[0][0]:
        tables += [
            "b INT NOT NULL DEFAULT (a + 1) CHECK (b > 0), h INT INVISIBLE DEFAULT (a)",
            "e ENUM('?', 'y') NOT NULL DEFAULT (IF(a, 'y', '?')), s SET('1', '2') DEFAULT (id)",
            "g POINT NOT NULL DEFAULT (POINT(a, a)), SPATIAL (g), j JSON DEFAULT (JSON_ARRAY(a))",
        ]
    if shop.is_mariadb:
        tables += ["z TEXT COMPRESSED DEFAULT 'z', i INET6 DEFAULT '::1', u UUID DEFAULT UUID()"]
    for number, columns in enumerate(tables):
        name = f"u{number}"
        shop.run(f"CREATE TABLE {name} (id INT KEY, a INT, {columns})")
        shop.run(f"INSERT {name} (id, a) VALUES (1, 1), (2, 2)")
        before = shop.rows()
        gtid = shop.mistake(f"BEGIN; DELETE FROM {name} LIMIT 1; UPDATE {name} SET a = 5; COMMIT")
        assert shop.undo(gtid)["tables"] == shop.undo(gtid, "--apply")["tables"]
        assert shop.rows() == before, columns
    for type_ in ("TIMESTAMP(6)", "BIGINT UNSIGNED") if shop.is_mariadb else ():
        gtid = shop.mistake(
            f"CREATE OR REPLACE TABLE v (id INT KEY, s {type_} AS ROW START, e {type_} AS ROW END,"
            " PERIOD FOR SYSTEM_TIME (s, e)) WITH SYSTEM VERSIONING;"
            "INSERT v (id) VALUES (1); DELETE FROM v"
        )
        shop.undo(gtid, refused="system-versioned")


def ordinary_later_life(shop: Shop) -> None:
    shop.run(
        "CREATE TABLE o (id INT KEY, v INT, updated_at DATETIME, due DATETIME)"
        " PARTITION BY RANGE (id) (PARTITION rest VALUES LESS THAN MAXVALUE);"
        "INSERT o (id, v) VALUES (1, 1), (2, 2), (3, 3), (4, 4)"
    )
    first = shop.mistake(
        "BEGIN; DELETE FROM o WHERE id = 1;"
        "UPDATE o SET v = 0, updated_at = 20200101, due = 20200101;"
        "INSERT o (id) VALUES (5); COMMIT"
    )
    shop.run(
        "ALTER TABLE o REORGANIZE PARTITION rest INTO"
        " (PARTITION p VALUES LESS THAN (3), PARTITION rest VALUES LESS THAN MAXVALUE);"
        "ALTER TABLE o ADD e ENUM('x', 'é') NOT NULL DEFAULT 'é', ADD n INT NOT NULL AFTER e;"
        "UPDATE o SET n = 7, updated_at = 20210101 WHERE id = 2;"
        "UPDATE o SET due = 20210101 WHERE id = 4"
    )
    gtids = first, shop.mistake("UPDATE o SET n = 8 WHERE id = 3")
    report = shop.undo(*gtids, "--apply", "--skip-changed")
    assert report["tables"][0]["written_keys"] == ["id=2"]
    assert shop.run("SELECT id, v, YEAR(updated_at), e, n FROM o ORDER BY id") == [
        (1, 1, None, "é", 0),
        (2, 2, 2021, "é", 7),
        (3, 3, None, "é", 0),
        (4, 0, 2020, "é", 0),
    ]
    assert not shop.undo(*gtids, "--apply", "--skip-changed")["applied"]
    if shop.is_mariadb or shop.run("SELECT @@version >= '8'")[0][0]:
        gtid = shop.mistake("DELETE FROM o")
        shop.run("ALTER TABLE o ADD w INT DEFAULT (v + 1)")
        shop.undo(gtid, refused="column w")


def migrations_within_a_job(shop: Shop) -> None:
    """A twin gets everything but the mistakes, which begin with `!`."""
    script = (
        "CREATE TABLE {t} (id INT {key}, x INT, n INT, d DECIMAL(5,1), at TIME)",
        "INSERT {t} SELECT id, 9, -id, 1.5, 1 FROM t UNION SELECT 3, 3, 3, 3, 3",
        "!DELETE FROM {t} WHERE id = 0",
        "!UPDATE {t} SET d = 0, at = 2 WHERE id < 3",
        "ALTER TABLE {t} DROP x, MODIFY d DECIMAL(9,3), MODIFY at TIME(2), CHANGE n m BIGINT",
        "!INSERT {t} (id) VALUES (7)",
        "ALTER TABLE {t} ADD e ENUM('x', 'y') DEFAULT 'y' FIRST, ADD f DECIMAL(4,2) DEFAULT 1",
        "ALTER TABLE {t} ALTER f SET DEFAULT 2",
        "CREATE TABLE _{t}_new LIKE {t}; ALTER TABLE _{t}_new MODIFY m BIGINT FIRST",
        "INSERT _{t}_new SELECT m, e, id, d, at, f FROM {t}",
        "RENAME TABLE {t} TO _{t}_old, _{t}_new TO {t}; DROP TABLE _{t}_old",
        "!UPDATE {t} SET d = 7 WHERE id = 1",
        "RENAME TABLE {t} TO {t}2; CREATE TABLE {t} (id INT KEY); INSERT {t} VALUES (1)",
        "!DELETE FROM {t}2 WHERE id = 2",
        "UPDATE {t}2 SET m = 5 WHERE id = 3",
    )
    for name, key in ("keyed", "KEY"), ("bare", ""):
        gtids = []
        for line in script:
            if line.startswith("!"):
                gtids.append(shop.mistake(line[1:].format(t=name)))
            else:
                shop.run(";".join(line.format(t=t, key=key) for t in (name, f"twin_{name}")))
        report = shop.undo(*gtids, "--apply", "--accept-inexact")
        assert report["applied"] and "how the copied values were" in str(report["warnings"])
        query = "SELECT * FROM {}2 ORDER BY id"
        assert shop.run(query.format(name)) == shop.run(query.format(f"twin_{name}"))

    gtid = shop.mistake("DELETE FROM keyed2 WHERE id = 1")
    shop.run(
        "SET time_zone = '+05:30'; ALTER TABLE keyed2 ADD a DATETIME(4) DEFAULT NOW(4),"
        " ADD b TIMESTAMP NULL DEFAULT NOW(), ADD c TIMESTAMP NULL DEFAULT '2020-01-01';"
        "SET time_zone = DEFAULT"
    )
    shop.undo(gtid, "--apply")
    assert shop.run("SELECT COUNT(*) FROM keyed2 GROUP BY a, b, c") == [(4,)]


def migrations_that_rows_do_not_fit(shop: Shop) -> None:
    for migration, reason in (
        ("ADD UNIQUE (u)", "changed since"),
        ("ADD FOREIGN KEY (p) REFERENCES t (id)", "row that is gone"),
        ("MODIFY at TIMESTAMP NOT NULL", "no longer allows"),
        ("MODIFY p TINYINT", "column p was narrowed"),
        (
            "ADD q INT; UPDATE o SET q = p WHERE id = 1; ALTER TABLE o DROP p",
            "--accept-inexact",  # One written row is no evidence of a move, but a doubt.
        ),
    ):
        gtid = shop.mistake(
            "DROP TABLE IF EXISTS o; CREATE TABLE o (id INT KEY, u INT, p INT, at TIMESTAMP NULL);"
            "INSERT o VALUES (1, 1, 1, NOW()), (2, 1, 999, NULL); DELETE FROM o WHERE id = 2"
        )
        shop.run(f"ALTER TABLE o {migration}")
        shop.undo(gtid, "--apply", refused=reason)
    report = shop.undo(gtid, "--apply", "--accept-inexact")
    assert "column p of shop.o was dropped" in str(report["warnings"])
    shop.run("DELETE FROM o WHERE id = 2")
    gtid = shop.mistake("UPDATE o SET u = 0")
    shop.run("ALTER TABLE o ADD w INT AS (u + 1) STORED; ALTER TABLE o MODIFY w INT")
    shop.undo(gtid, "--apply", refused="w was computed from u")
    gtid = shop.mistake("UPDATE o SET u = 5")
    shop.run("ALTER TABLE o MODIFY q TINYINT")
    shop.undo(gtid, "--apply")
    assert shop.run("SELECT u, q FROM o") == [(0, 1)]
    gtid = shop.mistake("UPDATE o SET u = 6")
    shop.run("RENAME TABLE o TO aside; CREATE TABLE o LIKE aside; INSERT o SELECT * FROM aside")
    shop.undo(gtid, "--apply", refused="may have got its rows")


def columns_older_than_the_log(shop: Shop) -> None:
    """Without row metadata, only values that every former definition shares are put back."""
    longer, reordered = "MODIFY e ENUM('a', 'b', 'c')", "MODIFY e ENUM('b', 'a')"
    wider = "MODIFY i BIGINT, MODIFY v VARCHAR(20) CHARSET utf8mb4"
    shop.run("GRANT PROCESS ON *.* TO dba")
    cases = [
        ("-2e9, 'é'", f"{longer}; UPDATE {{0}} SET n = 2", ""),
        ("1, 'x'", reordered, "former members of column e"),
        ("2e9, 'x'", wider, ""),
        ("1, 'x'", "DROP n, MODIFY v VARCHAR(20)", "where column n stood"),
    ]
    if shop.is_mariadb or not shop.run("SELECT @@version >= '8'")[0][0]:
        cases += [
            ("-2, 'x'", wider, "former sign of column i"),
            ("1, 'é'", wider, "former character set of column v"),
            ("1, 'x'", "MODIFY b VARCHAR(9) CHARSET latin1", "CHAR or BINARY, of column b"),
        ]
    for number, (values, migration, reason) in enumerate(cases):
        name = f"old{number}"
        gtid = shop.mistake(
            f"SET sql_log_bin = 0; CREATE TABLE {name} (id INT KEY, e ENUM('a', 'b'), b BINARY(4),"
            f" i INT, v VARCHAR(12), n INT) CHARSET utf8mb3; CREATE TABLE newer{number} (id INT);"
            f"INSERT {name} SELECT id, 'b', 'b', {values}, 0 FROM t; SET sql_log_bin = 1;"
            f"DELETE FROM {name} WHERE id = 2"
        )
        shop.run(f"ALTER TABLE {name} {migration.format(name)}")
        shop.undo(gtid, "--apply", refused=reason)
        groups = shop.run(f"SELECT COUNT(*) FROM {name} GROUP BY e, b, i, v")
        assert groups == [(2 if reason else 3,)]
    shop.run("REVOKE PROCESS ON *.* FROM dba")


def foreign_keys_that_were_not_in_force(shop: Shop) -> None:
    gtid = shop.mistake(
        "CREATE TABLE late (id INT KEY, CONSTRAINT l FOREIGN KEY (id) REFERENCES t (id));"
        "CREATE TABLE c (id INT KEY); INSERT late VALUES (1); DELETE FROM late"
    )
    shop.run(
        "ALTER TABLE late DROP FOREIGN KEY l;ALTER TABLE c ADD FOREIGN KEY (id) REFERENCES late (id) ON DELETE CASCADE"
    )
    assert shop.undo(gtid, "--apply")["applied"]


def lists_of_partitions(shop: Shop) -> None:
    shop.run(
        "CREATE TABLE l (id INT KEY, v INT) PARTITION BY LIST (id) (PARTITION p VALUES IN (1, 2));"
        "INSERT l VALUES (1, 1), (2, 2)"
    )
    gtid = shop.mistake("UPDATE l SET v = 0")
    shop.run("ALTER TABLE l REORGANIZE PARTITION p INTO (PARTITION p VALUES IN (1, 3))")
    (lost,) = shop.undo(gtid, "--apply", "--skip-changed")["skipped"]
    assert lost["former"] == {"id": "2", "v": "2"} and shop.run("SELECT * FROM l") == [(1, 1)]


def wrong_rows_that_have_got_children(shop: Shop) -> None:
    shop.run(CHILD.format("") + "; CREATE TABLE g (c INT KEY, FOREIGN KEY (c) REFERENCES c (id))")
    gtid = shop.mistake("BEGIN; INSERT t (id) VALUES (8), (9); INSERT c VALUES (8, 8), (9, 9); COMMIT")
    shop.run("INSERT g VALUES (8)")
    skipped = shop.undo(gtid, "--apply", "--skip-changed")["skipped"]
    assert [(row["former"], row["mistaken"]["id"]) for row in skipped] == [(None, "8")] * 2
    assert shop.run("SELECT id FROM t WHERE id > 2 UNION ALL SELECT id FROM c") == [(8,), (8,)]


def refusals(shop: Shop) -> None:
    for setting, reason in (("format = STATEMENT", "statement"), ("row_image = MINIMAL", "lack")):
        gtid = shop.mistake(f"SET binlog_{setting}; UPDATE t SET b = b + 1")
        shop.run("SET binlog_format = ROW, binlog_row_image = FULL")
        assert f"--before {gtid}" in shop.undo(gtid, "--apply", refused=reason)["instead"]
    gtid = shop.mistake("DELETE FROM t")
    shop.undo(shop.mistake("TRUNCATE t"), refused="is DDL")
    shop.undo(gtid, "--apply", refused="altered since")
    gtid = shop.mistake("CREATE TABLE m (a INT PRIMARY KEY) ENGINE=MyISAM; INSERT m VALUES (1)")
    shop.undo(gtid, "--apply", refused="no transactions")


def unlogged_ddl(shop: Shop) -> None:
    gtid = shop.mistake("DELETE FROM t")
    shop.run("ANALYZE TABLE t")  # logged DDL, which does not explain a later rebuild
    ((then,),) = shop.run("SELECT UNIX_TIMESTAMP()")
    wait_for(lambda: shop.run("SELECT UNIX_TIMESTAMP()")[0][0] > then + 2, what="a later second")
    shop.run("SET sql_log_bin = 0; ALTER TABLE t MODIFY b INT AFTER id, MODIFY u INT AFTER a")
    shop.run("SET sql_log_bin = 1")
    shop.undo(gtid, "--apply", refused="altered since")


def large_values_of_xa_from_the_archive(shop: Shop) -> None:
    shop.run("CREATE TABLE l (id INT PRIMARY KEY, b LONGBLOB, t LONGTEXT CHARSET latin1)")
    shop.run("INSERT l VALUES (1, REPEAT(X'00ff', 1500000), REPEAT('plain', 800000))")
    before = shop.rows()
    shop.run("SET @x = 1 /*!80020 , binlog_transaction_compression = ON */")
    gtid = shop.mistake("XA START 'x'; DELETE FROM l; XA END 'x'; XA PREPARE 'x'")
    newest = shop.run("XA COMMIT 'x'; FLUSH BINARY LOGS; SHOW BINARY LOGS")[-1][0]
    wait_for_end(shop.cluster, shop.source)
    (node,) = shop.cluster.nodes

    def is_purged() -> bool:
        node.command("binlog", "purge", "--to", newest, "--yes")
        return len(json.loads(node.command("binlog", "list", "--json").stdout)) == 1

    wait_for(is_purged, what="the purge of the archived files")
    shop.undo(gtid, "--apply")
    assert shop.rows() == before


def a_job_among_other_work(shop: Shop) -> None:
    shop.run("CREATE TABLE j (id INT PRIMARY KEY, a INT); INSERT j VALUES (1, 1), (2, 2), (3, 3)")
    ((since,),) = shop.run("SELECT UTC_TIMESTAMP()")
    with contextlib.closing(shop.source.connect()) as job:
        for number in range(1, 4):
            job.cursor().execute("UPDATE shop.j SET a = 0 WHERE id = %s", (number,))
            job.cursor().execute("UPDATE shop.t SET b = b + 1 WHERE id = 0")
            shop.run(f"INSERT j VALUES ({number + 3}, 9)")
            if number == 2:
                shop.run("FLUSH LOCAL BINARY LOGS")  # which is no restart
        words = "--from", f"{since}Z", "--connection", str(job.thread_id()), "--table", "shop.j"
    if shop.is_mariadb and shop.source.value("SELECT VERSION()").startswith("10."):
        shop.undo(*words, "--apply", refused="only from 11.5 on")
        return
    summary = shop.undo(*words, "--apply")["selection"]
    assert (summary["tables"], summary["rows"]) == ({"shop.j": 3}, {"update": 3})
    assert shop.run("SELECT a FROM j ORDER BY id") == [(1,), (2,), (3,), (9,), (9,), (9,)]
    assert shop.run("SELECT b FROM t WHERE id = 0") == [(3,)]


def old() -> Installation:
    return release(MYSQL_57)


@pytest.mark.parametrize("installed", [modern, *(pytest.param(s, marks=pytest.mark.thorough) for s in (mariadb, old))])
@pytest.mark.timeout(1800)  # About 40 cases, which take over ten minutes on a loaded machine.
def test_undo_command_reverts_supported_transactions_and_refuses_unsafe_transactions(
    world: World, installed: Callable[[], Installation]
) -> None:
    """The cases share one server, so each follows the DDL of the others. Their rows are judged, not their doubts."""
    shop = Shop(world, installed())
    shop.consent = ["--accept-inexact"]
    with contextlib.closing(shop.connection):
        for case in (
            privileges_are_granted_as_advised,
            unusual_tables,
            a_dry_run_waits_for_no_row,
            a_dry_run_of_a_plain_delete,
            chains_and_swaps,
            a_chain_is_undone_whole_or_not_at_all,
            later_changes,
            a_job_among_other_work,
            changes_that_only_the_log_shows,
            one_mistake_after_the_other,
            coincidences,
            foreign_keys,
            reused_parents,
            other_holders_of_a_parents_key,
            parents_with_more_fraction_digits,
            parents_that_are_equal_by_collation,
            lost_children,
            triggers,
            triggers_that_stamp,
            lists_of_partitions,
            triggers_that_keep_copies,
            triggers_that_write_elsewhere,
            online_schema_changes,
            copies_by_other_tools,
            rows_that_a_cascade_has_moved,
            children_of_a_row_with_anothers_key,
            a_row_and_its_successor,
            local_dates,
            a_time_within_a_logged_second,
            a_dry_run_leaves_nothing_behind,
            ordinary_later_life,
            migrations_within_a_job,
            foreign_keys_that_were_not_in_force,
            migrations_that_rows_do_not_fit,
            columns_older_than_the_log,
            wrong_rows_that_have_got_children,
            refusals,
            unlogged_ddl,
            large_values_of_xa_from_the_archive,
        ):
            shop.run(f"DROP DATABASE IF EXISTS shop; CREATE DATABASE shop; USE shop; {TABLE}")
            case(shop)


@pytest.mark.thorough
@pytest.mark.parametrize("installed", [modern, old])
def test_undo_by_connection_id_is_refused_across_a_source_restart(
    world: World, installed: Callable[[], Installation]
) -> None:
    shop = Shop(world, installed())
    shop.run(f"CREATE DATABASE shop; USE shop; {TABLE}")
    job = "USE shop; SET pseudo_thread_id = 4711; UPDATE t SET b = b + 1"
    shop.run(job)
    ((ended,),) = shop.run("SELECT UTC_TIMESTAMP()")
    wait_for_end(shop.cluster, shop.source)
    shop.connection.close()
    shop.source.kill9()
    shop.source.start()
    with contextlib.closing(shop.source.connect()) as shop.connection:
        wait_for(lambda: shop.run("SELECT UTC_TIMESTAMP()")[0][0] > ended, what="the next second")
        ((since,),) = shop.run("SELECT UTC_TIMESTAMP()")
        shop.run(job)
        shop.undo("--connection", "4711", "--apply", refused="restarted or replaced")
        shop.undo("--connection", "4711", "--from", f"{since}Z", "--apply")
        assert shop.run("SELECT b FROM t ORDER BY id") == [(1,), (2,), (3,)]


def test_only_an_applied_undo_is_among_the_events(world: World) -> None:
    site = Shop(world, mariadb())
    site.run(f"CREATE DATABASE IF NOT EXISTS shop; USE shop; {TABLE}")
    gtid, node = site.mistake("DELETE FROM t"), site.cluster.nodes[0]
    site.undo(gtid)
    site.undo(gtid, "--apply")
    (text,) = wait_for_story(node, "undone")
    assert f"1 transaction at 127.0.0.1:{site.source.port} ({gtid}), which changed 3 rows" in text
    assert sum(each["subject"] == "undo" for each in node.get("/events")) == 1


def test_a_providers_heartbeat_in_a_table_that_the_account_cannot_see_refuses_no_undo(world: World) -> None:
    shop = Shop(world, mariadb())
    with contextlib.closing(shop.connection):
        shop.run(f"SET binlog_format = ROW; CREATE DATABASE shop; USE shop; {TABLE}")
        shop.run("CREATE TABLE mysql.rds_heartbeat2 (id INT); CREATE TABLE mysql.own (id INT)")
        before, gtid = shop.rows(), shop.mistake("DELETE FROM t")
        shop.run("SET binlog_format = STATEMENT; INSERT INTO mysql.rds_heartbeat2 VALUES (1); SET binlog_format = ROW")
        assert shop.undo(gtid, "--apply")["applied"] and shop.rows() == before

        gtid = shop.mistake("DELETE FROM t")
        shop.run("SET binlog_format = STATEMENT; INSERT INTO mysql.own VALUES (1)")
        shop.undo(gtid, "--apply", refused="cannot see")
