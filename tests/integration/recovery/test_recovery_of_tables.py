"""`kingbus recover run --only`: a dump of one schema, brought to an end and judged by its rows."""

import json
import re
import shlex
import subprocess
from typing import Any

import pytest

from kingbus.cli.common.outcomes import ExitCode
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.recover.plan.roll_forward import find_missing_gtids
from tests.support import backups, installations, servers
from tests.support.cluster import KingbusCluster, run_kingbus
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

SHOP = "--only 'shop.*'"


class Scene:
    """A source with the schemas `shop` and `crm`, its relay, and a server to restore."""

    def __init__(self, world: World, flavor: str, *extra: str) -> None:
        self.is_mariadb = flavor == "mariadb"
        installation = getattr(servers, flavor)()
        self.source, self.restored = (
            world.server(installation, name, server_id=number, extra=("binlog_format=ROW", *extra))
            for number, name in enumerate(("source", "restored"), 1)
        )
        self.archive, self.dump = world.directory / "archive", world.directory / "dump.sql"
        self.archive.mkdir()
        self.cluster = world.cluster(count=1, archive={"to": str(self.archive)})
        self.cluster.start_receiver(self.source, flavor="mariadb" if self.is_mariadb else "mysql")
        self.cluster.start_listeners()
        self.node = self.cluster.nodes[0]
        for schema in ("shop", "crm"):
            self.write(
                f"CREATE DATABASE {schema}",
                f"CREATE TABLE {schema}.t (id INT PRIMARY KEY, v INT)",
                f"INSERT INTO {schema}.t VALUES (1, 1), (2, 2)",
            )

    def write(self, *statements: str) -> str:
        """Returns the last GTID, once the relay has it."""
        for statement in statements:
            self.source.execute(statement)
        executed = self.source.gtid_executed()
        wanted = GtidSet.parse(executed)
        wait_for(
            lambda: not find_missing_gtids(GtidSet.parse(self.node.status()["executed_gtid_set"]), wanted),
            what="the relay to have everything",
        )
        return backups.last_gtid(self.source, executed)

    def restore(self) -> str:
        """Returns the option that names the dump."""
        backups.dump(self.source, self.dump)
        backups.load(self.restored, self.dump)
        return f"--backup {self.dump}"

    def purge(self) -> str:
        """Leave all that was written only in the archive. Returns a GTID after it."""
        last = self.write("FLUSH LOCAL BINARY LOGS", "INSERT INTO crm.t VALUES (99, 0)")
        files = [row["name"] for row in self.node.get("/binlog/files")]
        wait_for(
            lambda: self.node.get("/archive")["files"] >= len(files) - 1, what="the files to be archived", seconds=60
        )
        self.node.ask("POST", "/binlog/purge", {"to": files[-1]})
        return last

    def recover(self, options: str, *, code: int = 0, command: str = "run") -> str:
        target = f"mysql://{ADMIN_USER}@127.0.0.1:{self.restored.port}"
        done = run_kingbus(
            *("recover", command, "--target", target, *shlex.split(options)),
            environment={"KINGBUS_ADMIN": self.node.admin_url, "KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD},
            seconds=120,
        )
        is_inexact = "The result is not exact" in done.stdout
        assert done.returncode == (code or ExitCode.NOT_EXACT * is_inexact), done.stderr + done.stdout
        for caution in re.findall("^Caution: (.*)", done.stdout, re.MULTILINE):
            assert f"kingbus: warning: {caution}" in done.stderr
        assert ("result is not exact" in done.stdout) <= ("result is not exact" in done.stderr)
        return done.stderr if code else done.stdout

    def copy_back(self, said: str) -> None:
        """Run the printed commands."""
        tool, script = installations.mariadb_tool if self.is_mariadb else installations.tool, ""
        for program, rest in re.findall(r"(?m)^  (\S+) (.*)", said):
            rest_with_password = rest.replace(" -p ", f" -p{ADMIN_PASSWORD} ")
            script += f"{shlex.join(map(str, tool(program)))} {rest_with_password}\n"
        subprocess.run(["sh", "-c", script], cwd=self.dump.parent, check=True, timeout=60)


def shop_of(server: MySQLServer) -> dict[str, Any]:
    return {name: sums for name, sums in server.checksums().items() if name.startswith("shop.")}


def printed(pattern: str, text: str) -> str:
    found = re.search(pattern, text)
    assert found, text
    return found[1]


@pytest.mark.parametrize("flavor", ["modern", pytest.param("mariadb", marks=pytest.mark.thorough)])
def test_recovery_restores_a_single_schema_from_the_archive(world: World, flavor: str) -> None:
    scene = Scene(world, flavor)
    backup = scene.restore()
    scene.write(
        "UPDATE shop.t a JOIN crm.t b USING (id) SET a.v = 7, b.v = 8",
        "CREATE TABLE shop.later (id INT PRIMARY KEY)",
        "CREATE VIEW crm.everyone AS SELECT * FROM crm.t",
        "INSERT INTO shop.later SELECT id FROM crm.t",
    )
    before = shop_of(scene.source)
    mistake = scene.write("DROP TABLE shop.t")
    scene.purge()

    said = scene.recover(f"{backup} --before {mistake} --only shop.t,shop.later,shop.tt", code=1)
    assert "--only shop.tt matches no table" in said
    said = scene.recover(f"{backup} --before {mistake} {SHOP}")
    assert re.search(r"holds exactly \S+ for shop\.\* only", said)
    assert "2 rows of 1 table at the start" in said
    assert scene.restored.checksums() == before
    assert f"go on with {SHOP}" in scene.recover(f"{backup} --before {mistake}", code=1)


@pytest.mark.thorough
@pytest.mark.parametrize("flavor", ["modern", "mariadb"])
def test_recovery_restores_a_dropped_table_with_cascading_parents_in_one_run(world: World, flavor: str) -> None:
    scene = Scene(world, flavor)
    child = "CREATE TABLE shop.{} (id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES {} (id) {})"
    for name, parent, rule in (
        ("orders", "t", "ON DELETE CASCADE"),
        ("items", "orders", "ON DELETE CASCADE"),
        ("bills", "t", ""),
    ):
        scene.write(child.format(name, parent, rule), f"INSERT INTO shop.{name} VALUES (1), (2)")
    backup = scene.restore()
    scene.write("DELETE FROM shop.bills WHERE id = 1", "DELETE FROM shop.t WHERE id = 1")
    wanted = scene.source.checksums()
    options = f"{backup} --before {scene.write('DROP TABLE shop.items')} --only shop.items"

    assert "Next: kingbus recover run" in scene.recover(options, command="plan")
    for _ in range(2):
        said = scene.recover(options)
        assert "holds exactly" in said
    assert (
        "Caution: The recovered tables are not self-contained. "
        "Foreign keys tie them to shop.orders, which is not copied"
    ) in said
    scene.copy_back(said)
    assert scene.source.checksums() == wanted
    said = scene.recover(options + printed("the command with --only shop.items(.*)\\.", said))
    assert "newer rows in shop.items, shop.orders" in said, "the copy has written them"


@pytest.mark.thorough
@pytest.mark.parametrize(("flavor", "name"), [("modern", "sales"), ("mariadb", "orders")])
def test_table_recovery_follows_table_renames(world: World, flavor: str, name: str) -> None:
    scene = Scene(world, flavor)
    child = "CREATE TABLE shop.{} (id INT KEY, FOREIGN KEY (id) REFERENCES t (id) ON DELETE CASCADE)"
    scene.write(child.format("orders"), "INSERT INTO shop.orders VALUES (1), (2)")
    backup = scene.restore()
    scene.write(
        child.format("copy"),
        "CREATE TRIGGER shop.echo AFTER DELETE ON shop.orders FOR EACH ROW DELETE FROM copy",
        "INSERT INTO shop.copy SELECT * FROM shop.orders",
        "RENAME TABLE shop.orders TO shop.spare, shop.copy TO shop.orders",
        "DROP TRIGGER IF EXISTS shop.echo",
        "DROP TABLE shop.spare",
        "ALTER TABLE shop.t ADD w INT, RENAME shop.people",
        "RENAME TABLE shop.orders TO shop.purchases",
        "DELETE FROM shop.people WHERE id = 1",
    )
    mistake, today = scene.write("DELETE FROM shop.purchases"), "purchases"
    if name == "sales":
        scene.write("RENAME TABLE shop.purchases TO shop.sales")
        today = name
    last = scene.write("RENAME TABLE shop.people TO shop.customers, crm.t TO shop.leads")

    said = scene.recover(f"{backup} --after {last} --only shop.leads", code=1)
    assert "with a backup that has crm.t" in said
    for _ in range(2):
        said = scene.recover(f"{backup} --before {mistake} --only shop.{name}")
        assert f"replace shop.{today} at the source" in said
        assert "holds exactly" in said
    scene.copy_back(said)
    assert scene.source.value(f"SELECT SUM(id) FROM shop.{today}") == 2
    assert "`customers`" in scene.source.execute(f"SHOW CREATE TABLE shop.{today}")[0][1]


def test_printed_commands_replace_no_newer_rows(world: World) -> None:
    scene = Scene(world, "mariadb")
    backup, lost = scene.restore(), scene.source.checksums()["shop.t"]
    mistake = scene.write("DELETE FROM shop.t")
    scene.write("INSERT INTO shop.t (id) VALUES (77)")
    today = scene.source.checksums()

    scene.copy_back(scene.recover(f"{backup} --before {mistake} --only shop.t"))

    assert scene.source.checksums() == today | {"recovered_shop.t": lost}


def test_printed_commands_replace_no_rows_that_the_relay_may_lack(world: World) -> None:
    scene = Scene(world, "mariadb")
    backup, lost = scene.restore(), scene.source.checksums()["shop.t"]
    mistake = scene.write("DELETE FROM shop.t")
    scene.node.ask("PUT", "/binlog/syncer/stop")
    scene.source.execute("INSERT INTO shop.t (id) VALUES (77)")
    today = scene.source.checksums()

    scene.copy_back(scene.recover(f"{backup} --before {mistake} --only shop.t"))

    assert scene.source.checksums() == today | {"recovered_shop.t": lost}


@pytest.mark.thorough
def test_table_recovery_follows_renames_across_schemas(world: World) -> None:
    """Its former name is another table's today, which the copy must leave alone."""
    scene = Scene(world, "modern")
    backup = scene.restore()
    mistake = scene.write(
        "DROP TABLE IF EXISTS crm.load",
        "CREATE TABLE IF NOT EXISTS crm.load LIKE shop.t",
        "INSERT INTO crm.load VALUES (7, 7)",
        "RENAME TABLE shop.t TO crm.spare, crm.load TO shop.t",
        "DELETE FROM shop.t",
    )
    scene.write("CREATE DATABASE attic", "RENAME TABLE shop.t TO attic.t, crm.spare TO shop.t")
    options = f"{backup} --before {mistake} --only attic.t"
    advice = printed("on the restored server: (.*); and repeat", scene.recover(options, code=1))
    for statement in advice.split("; "):
        scene.restored.execute(statement)
    said = scene.recover(options)
    assert "replace attic.t at the source" in said
    recovered = scene.restored.checksums()
    scene.copy_back(said)
    assert [scene.source.value(f"SELECT SUM(v) FROM {db}.t") for db in ("attic", "shop")] == [7, 3]
    assert scene.restored.checksums() == recovered


@pytest.mark.thorough
def test_recovery_restores_a_dropped_schema_including_system_versioned_rows(world: World) -> None:
    scene = Scene(world, "mariadb")
    scene.write(
        "ALTER DATABASE shop COLLATE latin1_bin",
        "CREATE TABLE shop.h (id INT PRIMARY KEY, f FLOAT) WITH SYSTEM VERSIONING",
    )
    backup = scene.restore()
    scene.write("INSERT INTO shop.h VALUES (1, 1)", "UPDATE shop.h SET f = 2")
    scene.write("CREATE TRIGGER shop.twice BEFORE INSERT ON shop.t FOR EACH ROW SET NEW.v = 2")
    queries = "SELECT f FROM shop.h FOR SYSTEM_TIME ALL ORDER BY 1", "SHOW CREATE DATABASE shop"
    wanted = [*map(scene.source.execute, queries), scene.source.checksums()]
    options = f"{backup} --before {scene.write('DROP DATABASE shop')} {SHOP} --accept-inexact"
    said = scene.recover(options)
    assert "Caution: This server lacks the changes of trigger shop.twice" in said
    assert "Caution: A dump rounds the FLOAT values in all rows of shop.h" in said
    assert "mariadb-dump" not in said
    change = "SET STATEMENT sql_log_bin = 0, system_versioning_alter_history = KEEP FOR ALTER TABLE shop.h MODIFY f {}"
    scene.restored.execute(change.format("DOUBLE"))
    scene.copy_back(scene.recover(options))
    scene.source.execute(change.format("FLOAT"))
    assert [*map(scene.source.execute, queries), scene.source.checksums()] == wanted


@pytest.mark.thorough
@pytest.mark.parametrize("flavor", ["modern", "mariadb"])
def test_hints_printed_by_a_refused_table_recovery_work_verbatim(world: World, flavor: str) -> None:
    scene = Scene(world, flavor)
    child = "CREATE TABLE shop.{} (id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES crm.t (id) {})"
    scene.write(child.format("notes", "ON DELETE CASCADE"), child.format("bills", ""))
    backup = scene.restore()
    scene.write(
        "SET SESSION binlog_format = STATEMENT",
        "UPDATE crm.t SET v = 5 WHERE id IN (SELECT id FROM shop.t)",
        "UPDATE crm.t SET v = 6 WHERE id IN (SELECT id FROM shop.t)",
        "SET SESSION binlog_format = ROW",
        "CREATE TRIGGER shop.twice BEFORE INSERT ON shop.t FOR EACH ROW SET NEW.v = 2 * NEW.v",
        "CREATE PROCEDURE shop.nothing() SELECT 1",
        "ALTER TABLE shop.t ADD CONSTRAINT known FOREIGN KEY (id) REFERENCES crm.t (id)",
        "INSERT INTO crm.t VALUES (3, 3)",
        "INSERT INTO shop.t VALUES (3, 3)",
    )
    wanted = shop_of(scene.source)["shop.t"]
    mistake = scene.write("DELETE FROM shop.t")
    scene.write("INSERT INTO shop.bills VALUES (3)")
    scene.purge()

    options = f"{backup} --without {mistake}"
    for command in ("plan", "run"):
        said = scene.recover(f"{options} {SHOP}", code=1, command=command)
        assert "use --only 'shop.*,crm.t'" in said
    options += " --only shop.t --only shop.bills"
    keys = scene.recover(options, code=1)
    for statement in printed("on the server: (.*); and", keys).split(";"):
        scene.restored.execute(statement)
    said = scene.recover(options, code=1)
    found = scene.node.command(*printed(r"kingbus (binlog find \S+ \S+)\.", said).split())
    assert found.stdout.count("UPDATE crm.t") == 2, found
    options += printed(r"add( --without \S+)\.", said)
    assert "Next: kingbus recover run" in scene.recover(options, command="plan")
    assert "--accept-inexact" in scene.recover(options, code=1)
    for _ in range(2):
        said = scene.recover(f"{options} --accept-inexact")
        assert "has reached" in said
        assert "out of date: shop.notes" in said
        assert re.search("trigger shop.twice.*procedure shop.nothing.*foreign key of shop.t", said)
        assert "could not be filtered" in said
        assert scene.restored.checksums() == shop_of(scene.source) | {"shop.t": wanted}
    for statement in printed(r"loses the keys too: (.*)\)", keys).split(";"):
        scene.restored.execute(statement)
    assert "REFERENCES `crm`.`t`" in scene.restored.execute("SHOW CREATE TABLE shop.bills")[0][1]
    refused = scene.node.command("source", "failover", "--to", f"127.0.0.1:{scene.restored.port}")
    assert "lacks the changes of all other tables" in refused.stderr
    said = scene.recover(f"{options} --only crm.t", code=1)
    reseeded = printed(r"kingbus (source reseeded [\w-]+)", said)
    assert scene.node.command(*reseeded.split()).returncode == 0


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("flavor", "archived"), [("modern", "all"), ("modern", "prepare"), ("modern", "none"), ("mariadb", "all")]
)
def test_failed_full_recovery_can_be_resumed_with_a_table_filter(world: World, flavor: str, archived: str) -> None:
    """With a compressed protocol, and an XA transaction that is open from one run to the next."""
    scene = Scene(world, flavor, "slave_compressed_protocol=ON")
    backup = scene.restore()
    scene.write("UPDATE crm.t SET v = 4", "CREATE TABLE shop.b (id INT PRIMARY KEY, v LONGBLOB)")
    scene.write("INSERT INTO shop.b SELECT id, REPEAT('x', 3000000) FROM crm.t")
    with scene.source.connect(autocommit=True) as link, link.cursor() as cursor:
        for statement in ("XA START 'x'", "DELETE FROM crm.t WHERE id = 1", "XA END 'x'", "XA PREPARE 'x'"):
            cursor.execute(statement)
        if archived == "prepare":
            scene.purge()
        first, reached = scene.write("UPDATE shop.t SET v = 5"), scene.source.gtid_executed()
        cursor.execute("XA COMMIT 'x'")
    last = scene.write("UPDATE shop.t SET v = 6")
    if archived == "all":
        scene.purge()

    assert "--only" in scene.recover(f"{backup} --after {first}", code=1)
    scene.recover(f"{backup} --after {first} {SHOP}")
    assert "holds exactly" in scene.recover(f"--backup-gtids '{reached}' --after {last} {SHOP}")
    assert scene.restored.checksums() == shop_of(scene.source)


@pytest.mark.thorough
@pytest.mark.parametrize("flavor", ["old", "mariadb"])
def test_table_recovery_honors_lower_case_table_names(world: World, flavor: str) -> None:
    """From an empty server: the tables are all created on the way."""
    scene, backup = Scene(world, flavor, "lower_case_table_names=1"), "--backup-gtids ''"
    last = scene.write(
        "CREATE TABLE SHOP.Items (id INT PRIMARY KEY)",
        "INSERT INTO Shop.ITEMS SELECT id FROM CRM.t",
        "ALTER TABLE sHop.T ADD w INT",
        "UPDATE CRM.T SET v = 0",
    )
    assert "holds exactly" in scene.recover(f"{backup} --after {last} --only Shop.T,shop.iTems")
    assert scene.restored.checksums() == shop_of(scene.source)


@pytest.mark.thorough
def test_recover_begin_serves_only_the_selected_tables_to_a_manually_set_up_replica(world: World) -> None:
    scene = Scene(world, "modern", "binlog_transaction_compression=ON")
    scene.write("CREATE TABLE shop.child (id INT, FOREIGN KEY (id) REFERENCES t (id) ON DELETE CASCADE)")
    scene.restore()
    last = scene.write("UPDATE shop.t a JOIN crm.t b USING (id) SET a.v = 7, b.v = 8")
    wanted, executed = shop_of(scene.source), scene.source.gtid_executed()
    renamed = scene.write("RENAME TABLE crm.t TO shop.other")
    assert scene.node.command("recover", "begin", "--after", last, "--only", "a.*").returncode == 2
    for options, why in {
        f"--after {last} --only shpo.*": "matches no table",
        f"--after {last} --only shop.child": "cascade to shop.child",
        f"--after {renamed} {SHOP}": "cannot be filtered",
    }.items():
        assert why in scene.recover(options, code=1, command="begin")
    assert not scene.node.get("/recoveries")
    begun = json.loads(scene.recover(f"--after {last} {SHOP} --json", command="begin"))
    host, port = begun["addresses"][0].split(":")
    scene.restored.change_source(
        host=host, port=int(port), user=begun["user"], password=begun["password"], compression="zstd"
    )
    scene.restored.start_replica()
    scene.restored.wait_for_gtids(executed)
    assert scene.restored.checksums() == wanted
    assert "has got only" in scene.recover(f"--after {last}", code=1)


@pytest.mark.thorough
def test_table_recovery_works_from_a_restored_relay_without_a_source(world: World) -> None:
    scene = Scene(world, "modern")
    backup = scene.restore()
    last = scene.write("UPDATE shop.t a JOIN crm.t b USING (id) SET a.v = 7, b.v = 8")
    scene.purge()
    scene.cluster.stop()
    cluster = KingbusCluster(world.directory / "new", count=1)
    world.started.append(cluster)
    (scene.node,) = cluster
    scene.node.write_config()
    places = "--from", str(scene.archive), "--config", str(scene.node.config_file)
    assert run_kingbus("storage", "restore", *places).returncode == 0
    cluster.start()
    cluster.start_listeners()

    assert "holds exactly" in scene.recover(f"{backup} --after {last} {SHOP}")
    assert scene.restored.checksums() == shop_of(scene.source)
    cluster.stop()
    cluster.start()
    cluster.start_receiver(scene.source)
    scene.write("DELETE FROM crm.t")
    assert "has got only" in scene.recover(f"--after {last}", code=1)


@pytest.mark.thorough
def test_table_recovery_requires_parent_tables_of_a_foreign_key_added_after_the_backup(world: World) -> None:
    """One of them is old, and one is created on the way with a key of its own."""
    scene = Scene(world, "mariadb")
    scene.write("CREATE TABLE crm.old (id INT PRIMARY KEY)", "INSERT INTO crm.old VALUES (1), (2)")
    backup, whole = scene.restore(), world.directory / "whole.sql"
    backups.dump(scene.source, whole, "crm")
    key = "FOREIGN KEY (id) REFERENCES crm.{} (id) ON DELETE CASCADE"
    last = scene.write(
        f"CREATE TABLE crm.new (id INT PRIMARY KEY, {key.format('old')})",
        "INSERT INTO crm.new VALUES (1), (2)",
        f"ALTER TABLE shop.t ADD {key.format('new')}",
        "DELETE FROM crm.old WHERE id = 1",
    )
    said = scene.recover(f"{backup} --after {last} {SHOP}", code=1)
    assert "shop.t gets a cascading foreign key to a table outside --only" in said
    assert "restore a backup that has crm.new, and use --only 'shop.*,crm.new'" in said
    assert not scene.restored.replica_status()

    backups.load(scene.restored, whole)
    options = f"--backup {whole} --after {last} {SHOP}"
    assert "Next: kingbus recover run" in scene.recover(options, command="plan")
    for _ in range(2):
        assert "holds exactly" in scene.recover(options)
        assert scene.restored.checksums() == scene.source.checksums()


def test_wildcards_and_exclusions_choose_the_recovered_tables(world: World) -> None:
    scene = Scene(world, "modern")
    create = "CREATE TABLE shop.{} (id INT PRIMARY KEY)"
    scene.write(create.format("order_1"), create.format("order_drafts"))
    backup, at_backup = scene.restore(), shop_of(scene.source)
    scene.write(create.format("order_2"))
    for name in ("order_1", "order_2", "order_drafts", "t"):
        scene.write(f"INSERT INTO shop.{name} (id) VALUES (7)")
    at_end = shop_of(scene.source)
    mistake = scene.write("DROP TABLE shop.order_1")

    only = "--only 'shop.order_*' --only '!shop.order_drafts'"
    said = scene.recover(f"{backup} --before {mistake} {only}")
    recovered = {name: at_end[name] for name in ("shop.order_1", "shop.order_2")}
    assert shop_of(scene.restored) == at_backup | recovered
    assert " shop order_1 order_2 > " in said, "only these are copied back"
