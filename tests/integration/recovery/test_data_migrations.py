"""An undo and a recovery refuse to guess what a data migration would have done to lost rows."""

import json
import re
import shlex
import subprocess
from pathlib import Path
from typing import Any

import pytest

from kingbus.cli.common.outcomes import ExitCode
from tests.support.backups import last_gtid
from tests.support.cluster import run_kingbus
from tests.support.installations import MARIADB, Installation, mariadb_tool
from tests.support.manual import at_servers, block, text_of
from tests.support.relayed_files import wait_for_end
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, MySQLServer, mariadb, modern
from tests.support.world import World

pytestmark = pytest.mark.mysql

flavors = pytest.mark.parametrize("installed", [modern, pytest.param(mariadb, marks=pytest.mark.thorough)])
ROWS = ", ".join(f"({n}, {n}, 'note {n}')" for n in range(1, 41))
DELETE, ZERO = "DELETE FROM {t} WHERE id > 30", "UPDATE {t} SET total = 0 WHERE id > 30"
ADD = "ALTER TABLE {t} ADD gross INT NOT NULL DEFAULT 0"
ROW_BY_ROW = [f"UPDATE {{t}} SET gross = total * 2 WHERE id = {n}" for n in range(1, 41)]
DROP = "ALTER TABLE {t} DROP note"
DEPENDENT = {
    "batches": ("gross", [DELETE, ADD, *["UPDATE {t} SET gross = total WHERE gross = 0 LIMIT 8"] * 5]),
    "unlogged": ("gross", [ZERO, ADD, "UPDATE {t} SET gross = total * 2"]),
    "row_by_row": ("gross", [DELETE, ADD, *ROW_BY_ROW]),
    "added_before": ("gross", [ADD, DELETE, *ROW_BY_ROW]),
    "unit": ("cents", [DELETE, "ALTER TABLE {t} CHANGE total cents BIGINT", "UPDATE {t} SET cents = cents * 100"]),
    "to_new_table": (
        "note",
        [
            DELETE,
            "CREATE TABLE {t}_notes (id INT PRIMARY KEY, text TEXT)",
            "INSERT INTO {t}_notes SELECT id, note FROM {t}",
            DROP,
        ],
    ),
    "reinserted": (
        "gross",
        [
            DELETE,
            ADD,
            "CREATE TEMPORARY TABLE shop.kept SELECT id, total, note, total * 2 AS gross FROM {t}",
            "BEGIN",
            "DELETE FROM {t}",
            "INSERT INTO {t} SELECT * FROM shop.kept",
            "COMMIT",
        ],
    ),
    "to_empty_table": (
        "note",
        [
            "CREATE TABLE {t}_notes (id INT PRIMARY KEY, text TEXT)",
            ZERO,
            "INSERT INTO {t}_notes SELECT id, note FROM {t} WHERE total > 0",
            DROP,
        ],
    ),
    "to_old_table": (
        "note",
        [
            DELETE,
            "ALTER TABLE shop.other ADD text TEXT",
            "UPDATE shop.other o JOIN {t} t USING (id) SET o.text = t.note",
            DROP,
        ],
    ),
}
"""The column that a refusal names, and the statements with the mistake among them."""
BULK = [DELETE, "UPDATE {t} SET total = total * 100"]
INEXACT = "--accept-inexact"
COPY = "INSERT INTO shop.part SELECT * FROM {t}"
TRAFFIC = [f"UPDATE {{t}} SET total = total + 1 WHERE id = {n}" for n in range(1, 13)]
WIDEN = "ALTER TABLE {t} MODIFY total BIGINT"
EVERY_ROW = [f"UPDATE {{t}} SET total = total + 1 WHERE id = {n}" for n in range(1, 31)]
HARMLESS = [
    DELETE,
    "ALTER TABLE {t} MODIFY total INT DEFAULT 3 COMMENT 'net'",
    "ALTER TABLE {t} MODIFY note LONGTEXT, ADD KEY (total)",
    *TRAFFIC,
    "INSERT INTO {t} VALUES (50, 1, '')",
    "UPDATE {t} SET note = 'only in a new row' WHERE id = 50",
]
LISTED = {
    "earlier": ("changed shortly before", [WIDEN, DELETE, *TRAFFIC]),
    "hot": ("total of shop.hot was widened", [DELETE, WIDEN, *EVERY_ROW * 2]),
    "hot_drop": ("note of shop.hot_drop was dropped", [DELETE, *EVERY_ROW, DROP]),
    "no_row": ("gross of shop.no_row was added", [DELETE, ADD]),
    "partial": ("gross of shop.partial", [DELETE, ADD, "UPDATE {t} SET gross = 1 WHERE id < 3"]),
    "widened": ("written in 12 older rows", [DELETE, WIDEN, *TRAFFIC]),
    "unused": (
        "note of shop.unused was dropped",
        [DELETE, "CREATE TABLE {t}_log (id INT)", "INSERT {t}_log SELECT id FROM shop.other", DROP],
    ),
}
"""A part of the warning, and statements that are no evidence of wrong rows."""


class Site:
    """A source with a relay, and a server with a backup of the tables, which the log never saw."""

    def __init__(self, world: World, installation: Installation, tables: list[str]) -> None:
        self.is_mariadb, self.directory = installation.name == MARIADB, world.directory
        self.source = world.server(installation, "source", server_id=1)
        self.restored = world.server(installation, "restored", server_id=2)
        for server in self.source, self.restored:
            server.execute("SET sql_log_bin = 0")
            server.execute("CREATE DATABASE shop")
            for name in ("other", *tables, *(f"{each}_twin" for each in tables)):
                server.execute(f"CREATE TABLE shop.{name} (id INT PRIMARY KEY, total INT, note TEXT)")
                server.execute(f"INSERT INTO shop.{name} VALUES {ROWS}")
            server.execute("SET sql_log_bin = 1")
        self.source.execute("CREATE DATABASE first_transaction")
        self.backup = self.source.gtid_executed()
        variable = "gtid_slave_pos" if self.is_mariadb else "gtid_purged"
        self.restored.execute(f"SET GLOBAL {variable} = %s", self.backup)
        self.cluster = world.cluster(count=1)
        self.cluster.start_receiver(self.source, flavor="mariadb" if self.is_mariadb else "mysql")
        self.cluster.start_listeners()

    def play(self, table: str, statements: list[str], mistake: str = "") -> str:
        """Run the statements, and return the mistake's GTID."""
        gtid = ""
        for each in statements:
            self.source.execute(each.format(t=f"shop.{table}"))
            if each in {DELETE, ZERO, mistake}:
                gtid = last_gtid(self.source, self.source.gtid_executed())
        return gtid

    def command(self, server: MySQLServer, *words: str) -> subprocess.CompletedProcess[str]:
        wait_for_end(self.cluster, self.source)
        environment = {
            "KINGBUS_ADMIN": self.cluster.nodes[0].admin_url,
            "KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD,
            "TMPDIR": str(self.directory),
        }
        target = f"mysql://{ADMIN_USER}@127.0.0.1:{server.port}"
        return run_kingbus("recover", *words, "--target", target, environment=environment)

    def undo(self, *words: str) -> dict[str, Any]:
        return self._report(self.source, "undo", *words)

    def run(self, *words: str) -> dict[str, Any]:
        return self._report(self.restored, "run", "--backup-gtids", self.backup, *words)

    def _report(self, server: MySQLServer, *words: str) -> dict[str, Any]:
        done = self.command(server, *words, "--json")
        report = json.loads(done.stdout)
        code = ExitCode.EXACT if report["exact"] else ExitCode.FAILED if report["refused"] else ExitCode.NOT_EXACT
        assert done.returncode == code, done
        return dict(report)

    def equals_twin(self, server: MySQLServer, table: str, statements: list[str]) -> bool:
        self.play(f"{table}_twin", [each for each in statements if each not in {DELETE, ZERO}])
        query = "SELECT * FROM shop.{} ORDER BY id"
        return server.execute(query.format(table)) == self.source.execute(query.format(f"{table}_twin"))


def saved_keys(report: dict[str, Any], table: str) -> list[int]:
    rows = map(json.loads, Path(report["backfill_file"]).read_text().splitlines())
    return sorted(int(row["key"]["id"]) for row in rows if row["table"] == f"shop.{table}")


@flavors
def test_undo_and_recovery_need_confirmation_if_later_writes_depend_on_the_bad_data(world: World, installed) -> None:
    site, mistakes = Site(world, installed(), list(DEPENDENT)), []
    for table, (column, statements) in DEPENDENT.items():
        mistakes += [gtid := site.play(table, statements)]
        before = site.source.checksums(), site.restored.checksums()
        for report in site.undo(gtid, "--apply"), site.run("--without", gtid):
            assert re.search(rf"column {column}\b", report["refused"]), table
            assert re.search(r"Found: .*\n  Shown by: .*\n  To go on: add --accept-dependent", report["refused"])
            assert not (report["exact"] or report.get("instead"))
        assert (site.source.checksums(), site.restored.checksums()) == before

    recovered = site.run("--without", ",".join(mistakes), "--accept-dependent")
    undone = site.undo(*mistakes, "--apply", "--accept-dependent")
    for report in recovered, undone:
        assert not (report["refused"] or report["exact"]) and report["warnings"]
        for table in DEPENDENT:
            assert saved_keys(report, table) == list(range(31, 41)), table


@flavors
def test_only_a_job_since_the_mistake_needs_consent(world: World, installed) -> None:
    site = Site(world, installed(), ["harmless", "bulk"])
    harmless = site.play("harmless", HARMLESS)
    end = last_gtid(site.source, site.source.gtid_executed())

    assert site.run("--without", harmless, "--after", end)["exact"]
    done = site.command(site.source, "undo", harmless, "--apply")
    assert done.stdout.splitlines()[-1] == "The result is exact."
    assert "not exact" not in done.stderr
    assert "(10 rows), and every later logged change is kept.\n14 transactions have" in done.stdout
    assert site.equals_twin(site.source, "harmless", HARMLESS)
    assert site.restored.checksums()["shop.harmless"] == site.source.checksums()["shop.harmless"]

    bulk = site.play("bulk", BULK)
    plan = site.command(site.restored, "plan", "--without", bulk)
    assert "updated total of shop.bulk" in plan.stderr
    before = site.source.checksums()
    for report in site.undo(bulk), site.undo(bulk, "--apply"):
        assert INEXACT in report["refused"] and site.source.checksums() == before
    promised = site.undo(bulk, INEXACT)
    assert not promised["exact"] and saved_keys(promised, "bulk") == list(range(31, 41))
    done = site.command(site.source, "undo", bulk, "--apply", INEXACT)
    assert done.returncode == ExitCode.NOT_EXACT and "warning: the result is not exact: " in done.stderr
    lines = done.stdout.splitlines()
    warning = promised["warnings"][0].removesuffix(promised["backfill_file"])
    assert any(line.startswith(f"Warning: {warning}") for line in lines)
    assert lines[-1] == "The result is not exact: check the 1 warning above."
    repeated = site.undo(bulk, "--apply", INEXACT)
    assert repeated["backfill_file"] is None and not repeated["exact"]

    split = site.play("other", [DELETE, "CREATE TABLE shop.part LIKE {t}", COPY])
    (warning,) = site.undo(split, "--apply", INEXACT)["warnings"]
    assert "table shop.part was created" in warning


@flavors
def test_changes_without_evidence_are_doubts(world: World, installed) -> None:
    site, mistakes = Site(world, installed(), [*LISTED, "few", "emptied", "tiny", "unrelated"]), []
    for table, (_, statements) in LISTED.items():
        mistakes.append(site.play(table, statements))
    before = site.restored.checksums()
    assert INEXACT in site.run("--without", ",".join(mistakes))["refused"]
    assert site.restored.checksums() == before
    for report in site.run("--without", ",".join(mistakes), INEXACT), site.undo(*mistakes, "--apply", INEXACT):
        assert not (report["refused"] or report["exact"]), report
        for table, (text, _) in LISTED.items():
            assert text in str(report["warnings"]), report
            assert saved_keys(report, table) == list(range(31, 41))

    unrelated = [ZERO, ADD, "UPDATE {t} SET gross = id * 2"]
    assert site.undo(site.play("unrelated", unrelated), "--apply", INEXACT)["applied"]
    assert site.equals_twin(site.source, "unrelated", unrelated)

    create, copy = "CREATE TABLE {t}_new LIKE {t}", "INSERT INTO {t}_new SELECT * FROM {t}"
    most, everything = "DELETE FROM {t} WHERE id > 4", "DELETE FROM {t}"
    for table, mistake, statements in (
        ("tiny", most, [most, "ALTER TABLE {t} MODIFY total INT COMMENT 'gross'", *TRAFFIC]),
        ("few", most, [create, most, copy]),
        ("emptied", everything, [create, everything, copy]),
    ):
        report = site.undo(site.play(table, statements, mistake), INEXACT)
        assert not report["refused"] and f"shop.{table}" in str(report["warnings"]), report


@flavors
def test_a_delete_in_a_busy_table_is_undone_without_an_option(world: World, installed) -> None:
    site = Site(world, installed(), ["busy"])
    for table in "busy", "busy_twin":
        site.play(table, ["INSERT INTO {t} VALUES " + ", ".join(f"({-n}, 0, '')" for n in range(1, 400))])
    day = [
        "CREATE TABLE {t}_visits (id INT PRIMARY KEY)",
        DELETE,
        *TRAFFIC,
        *(f"UPDATE {{t}} SET total = total + 1 WHERE -id BETWEEN {n} AND {n + 24}" for n in range(1, 200, 10)),
        *(f"INSERT INTO {{t}}_visits VALUES ({n})" for n in range(15)),
        "DELETE FROM {t} WHERE id < -380",
        "ALTER TABLE {t}_visits ADD page TEXT",
        "CREATE TABLE {t}_next (id INT PRIMARY KEY)",
    ]

    report = site.undo(site.play("busy", day), "--apply")

    assert report["exact"], report
    assert site.equals_twin(site.source, "busy", day)


def test_recovery_refuses_a_backfill_two_cascades_below_the_mistake(world: World) -> None:
    site = Site(world, mariadb(), [])
    for child, parent in ("carts", "other"), ("items", "carts"):
        key = f"FOREIGN KEY (id) REFERENCES {parent} (id) ON DELETE CASCADE"
        create = f"CREATE TABLE {{t}} (id INT PRIMARY KEY, total INT, note TEXT, {key})"
        site.play(child, [create, f"INSERT INTO {{t}} VALUES {ROWS}"])
    gtid = site.play("other", [DELETE])
    backfill = "UPDATE {t} SET gross = total WHERE gross = 0"
    site.play("items", [ADD, "BEGIN", TRAFFIC[0], backfill, "COMMIT"])

    assert backfill.format(t="shop.items") in site.run("--without", gtid)["refused"]


def test_a_copy_is_listed_in_a_schema_that_only_a_cascade_reaches(world: World) -> None:
    site = Site(world, mariadb(), [])
    key = "FOREIGN KEY (id) REFERENCES {t} (id) ON DELETE CASCADE"
    statements = [
        "CREATE DATABASE billing",
        f"CREATE TABLE billing.items (id INT PRIMARY KEY, {key})",
        "INSERT INTO billing.items SELECT id FROM {t}",
        DELETE,
        "CREATE TABLE billing.copied SELECT * FROM billing.items",
        "CREATE DATABASE aside",
        "CREATE TABLE aside.unrelated SELECT 1 AS id",
    ]
    gtid = site.play("other", statements)

    for report in site.run("--without", gtid, INEXACT), site.undo(gtid, "--accept-cascades", INEXACT):
        assert not (report["refused"] or report["exact"]), report
        assert "table billing.copied was created" in str(report["warnings"])
        assert "unrelated" not in str(report["warnings"])


@flavors
def test_undo_refuses_a_gh_ost_table_swap_only_if_it_backfilled_a_column(world: World, installed) -> None:
    site = Site(world, installed(), ["whole", "skipped", "filled"])
    for table, columns, text in (
        ("whole", "id, total, note, 0", "column gross of shop.whole was added"),
        ("skipped", "id, total, NULL, 0", "skipped column note"),
        ("filled", "id, total, note, total * 2", "filled column gross"),
    ):
        shadow, old = f"shop._{table}_gho", f"shop._{table}_del"
        swap = [
            f"CREATE TABLE {shadow} LIKE {{t}}",
            ADD.format(t=shadow),
            f"INSERT INTO {shadow} SELECT {columns} FROM {{t}}",
            f"RENAME TABLE {{t}} TO {old}, {shadow} TO {{t}}",
        ]
        report = site.undo(site.play(table, [DELETE, *swap]), "--apply", INEXACT)
        assert bool(report["refused"]) == (table == "filled") and not report["exact"]
        assert text in (report["refused"] or report["warnings"][-1])


@flavors
def test_recovery_that_skips_a_delete_on_a_keyless_table_is_reported_inexact(world: World, installed) -> None:
    site = Site(world, installed(), [])
    site.play("visits", ["CREATE TABLE {t} (page INT)", "INSERT INTO {t} VALUES (1), (1), (2)"])
    site.backup = site.source.gtid_executed()
    mistake = "DELETE FROM {t} WHERE page = 1 LIMIT 1"
    gtid = site.play("visits", [mistake, "INSERT INTO {t} VALUES (3)"], mistake)
    site.restored.execute("SET sql_log_bin = 0")
    site.restored.execute("CREATE TABLE shop.visits (page INT)")
    site.restored.execute("INSERT INTO shop.visits VALUES (1), (2)")
    site.restored.execute("RESET MASTER" if site.is_mariadb else "RESET BINARY LOGS AND GTIDS")
    variable = "gtid_slave_pos" if site.is_mariadb else "gtid_purged"
    site.restored.execute(f"SET GLOBAL {variable} = %s", site.backup)

    report = site.run("--without", gtid)

    assert not report["exact"] and "shop.visits has no key" in report["warnings"][0]


@pytest.mark.thorough
def test_table_recovery_fails_if_a_percona_checksums_trigger_references_the_table(world: World) -> None:
    site = Site(world, mariadb(), [])
    for server in site.source, site.restored:
        server.execute("SET sql_log_bin = 0")
        server.execute("CREATE DATABASE percona")
        server.execute("CREATE TABLE percona.checksums (db TEXT, tbl TEXT, chunk INT, n INT)")
        server.execute(
            "CREATE TRIGGER percona.t AFTER INSERT ON percona.checksums FOR EACH ROW UPDATE shop.other SET total = 0"
        )
        server.execute("SET sql_log_bin = 1, binlog_format = STATEMENT")
    checksum = "REPLACE INTO percona.checksums (db, tbl, chunk, n) SELECT 'shop', 'other', 1, 1"
    end = site.play("other", [checksum], checksum)

    report = site.run("--after", end, "--only", "shop.other")

    assert "fires a trigger on percona.checksums" in report["refused"]


def test_documented_dump_commands_copy_a_recovered_table_back_on_mariadb(world: World) -> None:
    source, restored = (world.server(mariadb(), name, server_id=at) for at, name in enumerate("ab", 1))
    for server in source, restored:
        server.execute("CREATE DATABASE shop")
    restored.execute("CREATE TABLE shop.orders (id INT PRIMARY KEY, total INT, note TEXT)")
    restored.execute(f"INSERT INTO shop.orders VALUES {ROWS}")
    script = block(text_of("recovery"), "Bringing the data back", "sh", 1)
    script = at_servers(script, {"db7": restored, "db1": source})
    script = re.sub(r"(?m)^mariadb\S*", lambda name: shlex.join(mariadb_tool(name[0])), script)

    subprocess.run(["bash", "-e", "-c", script], cwd=world.directory, check=True, timeout=60)

    assert source.checksums() == restored.checksums() != {}
