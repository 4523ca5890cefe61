"""`kingbus recover`: real backups, restored and brought to a moment beside a mistake."""

import json
from datetime import UTC, datetime

import pytest

from kingbus.base.inputs.addresses import Address
from kingbus.base.security.secrets import Secret
from kingbus.cli.common.outcomes import ExitCode
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.recover.run import checks
from kingbus.recover.run.target import RestoredServer
from kingbus.recover.run.target_status import RestoredServerError, RestoredServerStatus
from tests.drills.recovery.drills import Drill, compare, end_of, happened, interrupt, perform, recover, type_by_hand
from tests.support import servers
from tests.support.backups import adopt_binary_logs, backed_up, copied, last_gtid
from tests.support.cluster import KingbusNode, run_kingbus
from tests.support.installations import Installation
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql


def test_recovery_skips_a_drop_table_and_applies_all_later_transactions(world: World) -> None:
    """Everything after the mistake is there, and the table, too.

    The log begins in the archive, and the leader dies meanwhile. Servers that must not be touched are refused.
    """
    drill = Drill(flavor="mysql", backup="dump", end="without", purges=True, kills_leader=True, load=200)
    scene, backup, _ = happened(world, drill)
    restored, typed = backup.restore(world, "restored", 9), backup.restore(world, "typed", 8)
    options = end_of(drill, scene)
    node = scene.cluster.followers()[0]
    before = restored.gtid_executed()

    plan = node.command(*("recover", "plan", "--backup", str(world.directory / "dump.sql"), "--json", *options))
    assert plan.returncode == 0, plan.stderr
    found = json.loads(plan.stdout)
    assert found["complete"]
    assert found["files"][0]["archived"]

    for statement, undo, why in (
        ("SET GLOBAL super_read_only=ON", "SET GLOBAL super_read_only=OFF", "super_read_only=ON"),
        (
            "CHANGE REPLICATION SOURCE TO SOURCE_HOST='db1', SOURCE_USER='repl'",
            "RESET REPLICA ALL",
            "is still set up as a replica of db1:3306",
        ),
    ):
        restored.execute(statement)
        assert why in refused(node, restored, options)
        restored.execute(undo)
    assert "is in use: its binary log is read by" in refused(node, scene.source, options)
    node.command("source", "stop")
    now = ["--until", datetime.now(UTC).isoformat()]
    assert "the source may have committed more before the end" in refused(node, restored, now)
    node.command("source", "start")
    restored.execute("SELECT GET_LOCK('kingbus recover run', 0)")
    assert "another `kingbus recover run` works on" in refused(node, restored, options)
    restored.execute("SELECT RELEASE_LOCK('kingbus recover run')")
    assert restored.gtid_executed() == before

    # What an interrupted run left out is never missing silently.
    mistake = scene.moments["mistake"].gtid
    interrupt(scene.cluster, restored, options, until=lambda: restored.has_executed(mistake))
    end = options[: options.index("--without")]
    assert f"an earlier run left out {mistake}" in refused(node, restored, end)
    earlier = ["--after", scene.moments["before"].gtid]
    assert "an earlier run brought the server past that end" in refused(node, restored, earlier)
    for each in node.get("/recoveries"):
        node.ask("DELETE", "/recoveries", {"name": each["name"]})
    assert "an earlier run left out transactions" in refused(node, restored, end)

    recover(scene.cluster, restored, options, kills_leader=True)
    compare(drill, scene, restored)
    type_by_hand(found, typed)
    compare(drill, scene, typed)
    typed.execute("CREATE USER ana")
    for command in ("plan", "run"):
        assert "has its own transactions" in refused(node, typed, end, command=command)
    applied = scene.moments["before"].gtid
    assert f"has applied {applied} already" in refused(node, restored, [*end, "--without", applied])
    # Again there is nothing to do.
    recover(scene.cluster, restored, options)
    assert node.get("/recoveries") == []


def refused(node: KingbusNode, server: MySQLServer, options: list[str], *, command: str = "run") -> str:
    """What the command says of a server that it must not touch."""
    target = f"mysql://{ADMIN_USER}@127.0.0.1:{server.port}"
    done = run_kingbus(
        *("recover", command, "--target", target, *options),
        environment={"KINGBUS_ADMIN": node.admin_url, "KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD},
    )
    assert done.returncode == 1
    assert done.stderr.count("\n") == 1 + ("--until" in options), done.stderr
    return done.stderr


def target_status(server: MySQLServer) -> RestoredServerStatus:
    """What the command asks a restored server first."""
    address = Address(host="127.0.0.1", port=server.port)
    target = RestoredServer(address, user=ADMIN_USER, password=Secret(ADMIN_PASSWORD))
    try:
        return target.status()
    finally:
        target.close()


def test_recovery_from_a_promoted_mariadb_servers_backup_requires_explicit_backup_gtids(
    world: World, mariadb: Installation
) -> None:
    """It says that it has what it replicated before, and nothing of what it wrote since."""
    source = world.server(mariadb, "source", server_id=1)
    source.execute("RESET MASTER")
    source.execute("SET GLOBAL gtid_slave_pos='0-7-5'")
    source.execute("CREATE DATABASE shop")
    source.execute("CREATE TABLE shop.orders (id INT PRIMARY KEY)")
    assert source.gtid_executed() == "0-1-7"
    restored = backed_up(source, world.directory).restore(world, "restored", 9)
    restored.execute("RESET MASTER")  # it has no binary logs
    facts = target_status(restored)
    assert facts.executed == GtidSet.parse("0-7-5")
    checks.check(facts, names_backup=True)
    with pytest.raises(RestoredServerError, match="may contain more than its gtid_slave_pos"):
        checks.check(facts, names_backup=False)


def test_recovery_ignores_leftover_binlogs_on_the_restored_server(world: World, modern: Installation) -> None:
    """MySQL counts everything in them as executed, and so a recovery would leave it out."""
    source = world.server(modern, "source", server_id=1)
    source.execute("CREATE DATABASE shop")
    source.execute("CREATE TABLE shop.orders (id INT PRIMARY KEY)")
    backup, had = copied(source, world.directory), GtidSet.parse(source.gtid_executed())
    source.execute("INSERT INTO shop.orders VALUES (1)")
    source.execute("FLUSH BINARY LOGS")
    restored = backup.restore(world, "restored", 9)
    restored.stop()
    adopt_binary_logs(restored, source.binlog_dir)
    facts, end = target_status(restored.start()), GtidSet.parse(source.gtid_executed())
    assert restored.value("SELECT COUNT(*) FROM shop.orders") == 0
    assert facts.executed == end
    end.update(GtidSet.parse(f"{source.server_uuid()}:1-1000"))
    with pytest.raises(RestoredServerError, match="that are not in its backup"):
        checks.require_no_gtids_beyond_backup(facts, had, end=end, claimed=None)


def test_mariadb_backup_is_rolled_forward_to_just_before_the_bad_transaction(world: World) -> None:
    """From a backup by mariadb-backup, through listeners that require TLS."""
    perform(
        world,
        Drill(flavor="mariadb", backup="backup", end="before", purges=False, kills_leader=False, load=200, tls=True),
    )


@pytest.mark.parametrize("flavor", ["mariadb", pytest.param("mysql", marks=pytest.mark.thorough)])
def test_recovered_server_can_become_the_source_without_replaying_skipped_gtids(world: World, flavor: str) -> None:
    """What depends on the mistake is refused, an XA transaction is named, and what was left out stays out of the next
    recovery.
    """
    installation = servers.mariadb() if flavor == "mariadb" else servers.modern()
    old = world.server(installation, "old", server_id=1)
    cluster = world.cluster(count=1)
    cluster.start_receiver(old, flavor=flavor)
    cluster.start_listeners()
    node = cluster.nodes[0]

    def commit(server: MySQLServer, *statements: str) -> str:
        for statement in statements:
            server.execute(statement)
        gtid = last_gtid(server, server.gtid_executed())
        wait_for(lambda: node.receiver_status()["current_gtid"] == gtid, what=gtid)
        return gtid

    commit(old, "CREATE DATABASE shop", "CREATE TABLE shop.t (id INT PRIMARY KEY, a INT, b INT)")
    commit(old, "INSERT INTO shop.t VALUES (1, 1, 0), (2, 2, 0), (3, 3, 0)")
    mistake = commit(old, "UPDATE shop.t SET a = 0 WHERE id < 3")
    commit(old, "UPDATE shop.t SET b = 1 WHERE id = 3")
    dependent = commit(old, "UPDATE shop.t SET b = 1 WHERE id = 1")
    new = world.server(installation, "new", server_id=2)
    told = refused(node, new, ["--without", mistake])
    assert "1 later transaction depends on what is left out" in told and dependent in told
    assert not new.checksums()
    too = told.rpartition("--without ")[2].strip(")\n")
    said = recovered(node, new, "--without", mistake, "--without", too)
    assert "holds exactly" in said
    done = node.command("source", "failover", "--to", f"127.0.0.1:{new.port}")
    assert done.returncode == 0 and "rebuild them" in done.stderr, done.stderr
    for advice in said, done.stderr:
        assert ("--erase --with COMMAND" in advice) is (flavor == "mariadb")
    old.kill9()

    commit(new, "INSERT INTO shop.t VALUES (4, 4, 0)")
    wanted = new.checksums()
    xa = ("XA START 'pay'", "DELETE FROM shop.t", "XA END 'pay'", "XA PREPARE 'pay'")
    end = commit(new, *xa, "XA COMMIT 'pay'")
    again = world.server(installation, "again", server_id=3)
    last = recovered(node, again, "--before", end).splitlines()[-2]
    assert last.startswith("Warning: an XA transaction was prepared")
    again.execute(last.rpartition(" or ")[2])
    assert again.checksums() == wanted


def recovered(node: KingbusNode, server: MySQLServer, *options: str) -> str:
    done = run_kingbus(
        *("recover", "run", "--target", f"mysql://{ADMIN_USER}@127.0.0.1:{server.port}", *options),
        environment={"KINGBUS_ADMIN": node.admin_url, "KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD},
    )
    assert done.returncode == ExitCode.NOT_EXACT * ("The result is not exact" in done.stdout), done.stderr
    return done.stdout


@pytest.mark.thorough
@pytest.mark.parametrize("flavor", ["mysql", "mariadb"])
def test_recovery_skips_thousands_of_transactions_of_a_batch_job(world: World, flavor: str) -> None:
    """Its set is packed. A second server leaves it out with the statements of `begin`."""
    is_mysql, runs = flavor == "mysql", 4000
    installation = servers.modern() if is_mysql else servers.mariadb()
    old = world.server(installation, "old", server_id=1)
    cluster = world.cluster(count=1)
    cluster.start_receiver(old, flavor=flavor)
    cluster.start_listeners()
    node = cluster.nodes[0]
    old.execute("CREATE DATABASE shop")
    old.execute("CREATE TABLE shop.t (id INT AUTO_INCREMENT PRIMARY KEY, a INT)")
    old.execute("CREATE TABLE shop.good (id INT PRIMARY KEY)")
    old.execute("INSERT shop.good VALUES (-1)")
    second = old.value("SELECT UNIX_TIMESTAMP()")
    wait_for(lambda: old.value("SELECT UNIX_TIMESTAMP()") > second + 1, what="a later second")
    with old.connect() as job, job.cursor() as cursor:
        for number in range(runs):
            cursor.execute("INSERT shop.t (a) VALUES (0)")
            old.execute(f"INSERT shop.good VALUES ({number})")
        options = ["--without-from", f"@{second + 2}", "--without-table", "shop.t"]
        if is_mysql:
            options += ["--without-connection", str(job.thread_id())]
    old.execute("UPDATE shop.t SET a = 1 WHERE id = 1")
    dependent = last_gtid(old, old.gtid_executed())
    wait_for(lambda: node.receiver_status()["current_gtid"] == dependent, what="all of it")
    node.command("source", "stop")
    new = world.server(installation, "new", server_id=2)
    plan = node.command("recover", "plan", "--backup-gtids", "", *options)
    assert f"Selected: {runs + (not is_mysql):,} transactions" in plan.stderr, plan.stderr
    begun = node.command("recover", "begin", "--after", dependent, *options, "--accept-inexact")
    assert begun.stdout.count("BEGIN; COMMIT;") == runs * is_mysql, begun.stderr
    if is_mysql:  # MariaDB's rows name no connection, so there the update is selected too
        assert "depend on the left-out changes: 1." in plan.stdout and f"{dependent}  update" in plan.stdout
        assert dependent in begun.stderr
        options += ["--without", dependent]
    assert "holds exactly" in recovered(node, new, "--after", dependent, *options)
    said = recovered(node, new, "--after", dependent, "--accept-inexact")  # the relay remembers it
    assert f" and {runs:,} more" in said
    wanted = {"shop.t": (0, 0), "shop.good": old.checksums()["shop.good"]}
    assert new.checksums() == wanted
    if not is_mysql:
        typed = world.server(installation, "typed", server_id=3)
        for statement in begun.stdout.splitlines():
            typed.execute(statement)
        typed.wait_for_gtids(dependent)
        assert typed.checksums() == wanted


@pytest.mark.thorough
def test_any_skipped_mariadb_transaction_is_sent_as_an_empty_transaction(world: World, mariadb: Installation) -> None:
    """DDL, XA, rows over many entries, and the ends of files; also through a table filter."""
    old = world.server(mariadb, "old", server_id=1)
    cluster = world.cluster(count=1)
    cluster.start_receiver(old, flavor="mariadb")
    cluster.start_listeners()
    node, left_out = cluster.nodes[0], []
    old.execute("CREATE DATABASE shop")
    old.execute("CREATE TABLE shop.t (id INT PRIMARY KEY, b LONGBLOB)")
    old.execute("CREATE TABLE shop.good (id INT AUTO_INCREMENT PRIMARY KEY)")
    for number, statements in enumerate(
        (
            ["INSERT shop.t SELECT seq, REPEAT('x', 17000000) FROM shop.seq_1_to_2"],
            ["XA START 'x'", "INSERT shop.t VALUES (3, '')", "XA END 'x'", "XA PREPARE 'x'"],
            ["XA COMMIT 'x'"],
            ["SET gtid_domain_id = 5", "ALTER TABLE shop.t ADD c INT", "SET gtid_domain_id = 0"],
            *(["INSERT shop.t (id) SELECT MAX(id) + 1 FROM shop.t"] for _ in range(100)),
            ["DROP TABLE shop.t"],
        )
    ):
        for statement in statements:
            old.execute(statement)
        left_out += ["--without", last := old.value("SELECT @@last_gtid")]
        if number % 50 == 0:
            old.execute("FLUSH LOCAL BINARY LOGS")
        if number not in {1, 104}:
            old.execute("INSERT shop.good VALUES ()")
    wait_for(lambda: node.receiver_status()["current_gtid"] == last, what="all of it")
    for number, only in enumerate(([], ["--only", "shop.*"]), 2):
        new = world.server(mariadb, f"new{number}", server_id=number)
        recovered(node, new, *left_out, *only, "--accept-inexact")
        assert new.checksums() == old.checksums() | {"shop.t": (0, 0)}
