"""A relay without GTIDs goes on at a new server, or after a gap, and a replica of it gets each row once or an error."""

import re
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.support import installations, workload
from tests.support.servers import fetch_binlogs
from tests.support.source.position_scene import Scene
from tests.support.source.provider_sign import make_rds_setting
from tests.support.versions import nightly
from tests.support.waiting import wait_for

pytestmark = pytest.mark.mysql

PARALLEL = ["replica_parallel_workers=4", "replica_preserve_commit_order=OFF"]


@pytest.mark.parametrize("release", ["mysql-8.4", nightly("mysql-8.0")])
def test_the_relay_finds_its_place_after_a_switch_under_load_and_a_change_of_leader(world, release):
    """Green applies out of order, and has more of blue's transactions than the relay."""
    scene = Scene(world, "mysql-8.0", replica_release=release, nodes=3)
    workload.make_tables(scene.blue)
    green = scene.start_green(release, [*PARALLEL, "binlog_transaction_compression=ON"])
    with workload.Writer(scene.blue) as one, workload.Writer(scene.blue, number=2) as two:
        one.wait_for_more(100)
        scene.blue.execute("FLUSH BINARY LOGS")
        two.wait_for_more(100)
    scene.wait_equal(green, scene.blue)
    scene.wait_equal(scene.replica, scene.blue)
    scene.door.hold()
    scene.write(scene.blue)
    scene.switch_to(green)
    scene.cluster.leader().kill9()
    scene.door.release()
    scene.write(green)
    scene.wait_equal(scene.replica, green)
    assert not scene.replica.replica_errors()


def test_a_column_that_was_added_at_green_is_named_and_relayed(world):
    scene = Scene(world, "mysql-8.0")
    green = scene.start_green("mysql-8.0", [make_rds_setting(world.directory, installations.release("mysql-8.0"))])
    green.execute("CREATE TABLE mysql.rds_heartbeat2 (id INT PRIMARY KEY)")
    scene.write(scene.blue)
    green.execute("ALTER TABLE store.orders ADD added INT")
    green.execute("FLUSH BINARY LOGS")
    green.execute("INSERT INTO mysql.rds_heartbeat2 VALUES (1)")
    scene.write(scene.blue)
    wait_for(lambda: green.value("SELECT COUNT(*) FROM store.orders") == scene.written, what="green to apply")
    scene.wait_equal(scene.replica, scene.blue)
    green.stop_replica()
    scene.door.aim(green.host, green.port)
    scene.door.cut()
    green.execute("INSERT INTO store.orders VALUES (100, 'new', 7)")

    status = scene.wait_stopped("ALTER TABLE store.orders at")
    assert "heartbeat" not in status["error"] and "accept-gap" not in status["hint"]
    assert "relayed first: ALTER TABLE" in scene.follow(status["hint"], "failover")
    rows = "SELECT * FROM store.orders"
    wait_for(lambda: scene.replica.execute(rows) == green.execute(rows), what="the column", explain=scene.cluster.logs)

    scene.node.stop()
    scene.node.start()
    scene.write(green)
    wait_for(lambda: scene.replica.execute(rows) == green.execute(rows), what="more", explain=scene.cluster.logs)


@pytest.mark.parametrize(
    ("old", "new"),
    [("mysql-5.7", "mysql-8.0"), nightly("mysql-5.7", "mysql-5.7"), nightly("mariadb", "mariadb")],
)
def test_without_commit_times_the_operator_names_the_place(world, old, new):
    scene = Scene(world, old, replica_release=new)
    green = scene.start_green(new)
    scene.write(scene.blue)
    scene.wait_equal(green, scene.blue)
    early = "{}:{}".format(*green.binlog_position())
    scene.write(scene.blue, 1)
    scene.wait_equal(scene.replica, scene.blue)
    scene.run("stop")
    scene.write(scene.blue)
    place = scene.switch_to(green)

    assert "no commit times" in scene.run("start", code=1)
    assert "contradict" in scene.run("failover", "--to", scene.address, "--at", early, "--accept-unproven", code=1)
    scene.follow(scene.run("failover", "--to", scene.address, "--at", place, code=1), "failover")
    scene.node.stop()
    scene.write(green)
    scene.node.start()
    scene.wait_equal(scene.replica, green)


@pytest.mark.parametrize("is_prepared", [True, nightly(False)])
def test_on_mariadb_gtids_show_the_place_and_a_strict_replica_gets_an_added_column(world, is_prepared):
    scene = Scene(world, "mariadb")
    replica, green = scene.replica, scene.start_green("mariadb", ["gtid_strict_mode=OFF"])
    replica.execute("SET GLOBAL gtid_strict_mode = ON")
    green.execute("ALTER TABLE store.orders ADD added INT")
    scene.write(scene.blue)
    scene.wait_equal(replica, scene.blue)
    scene.run("stop")
    scene.write(scene.blue)
    wait_for(lambda: green.value("SELECT COUNT(*) FROM store.orders") == scene.written, what="green to apply")
    green.stop_replica()
    place = "{}:{}".format(*green.binlog_position())
    scene.door.aim(green.host, green.port)

    refusal = scene.run("failover", "--to", scene.address, "--at", place, code=1)
    assert "--accept-unproven" not in refusal and "SET GLOBAL gtid_strict_mode = OFF" in refusal
    if is_prepared:
        replica.execute("SET GLOBAL gtid_strict_mode = OFF")
    scene.follow(refusal, "failover")
    if not is_prepared:
        wait_for(lambda: "1950" in str(replica.replica_errors()), what="the older GTID")
        replica.execute("SET GLOBAL gtid_strict_mode = OFF")
        replica.start_replica()
    scene.wait_equal(replica, green)
    replica.execute("SET GLOBAL gtid_strict_mode = ON")
    scene.write(green)
    scene.wait_equal(replica, green)
    assert not replica.replica_errors()


def test_a_failover_to_another_address_leaves_nothing_behind(world):
    scene = Scene(world, "mysql-8.0")
    green = scene.start_green("mysql-8.0")
    to = ("failover", "--to", f"{green.host}:{green.port}")
    scene.write(scene.blue)
    scene.wait_equal(scene.replica, scene.blue)
    scene.wait_equal(green, scene.blue)
    green.stop_replica()
    scene.run("stop")
    scene.write(scene.blue)
    assert "neither the relay nor" in scene.run(*to, code=1)
    scene.run("start")
    scene.wait_equal(scene.replica, scene.blue)
    assert "lacks 3 transactions" in scene.run(*to, code=1)

    green.start_replica()
    workload.make_tables(scene.blue)
    with workload.Writer(scene.blue) as writer:
        writer.wait_for_more(20)
        scene.run(*to, "--wait", "60s")
        writer.wait_for_more(20)
    scene.detach(green)
    scene.write(green)
    scene.wait_equal(scene.replica, green)


@pytest.mark.thorough
def test_a_failover_keeps_what_was_added_to_the_sources_record_during_its_search(world):
    scene = Scene(world, "mysql-8.0")
    green = scene.start_green("mysql-8.0", ["read_only=ON"])
    green.stop_replica()
    scene.write(scene.blue)
    scene.wait_equal(scene.replica, scene.blue)
    with ThreadPoolExecutor() as pool:
        failover = pool.submit(scene.run, "failover", "--to", f"{green.host}:{green.port}", "--wait", "60s")
        wait_for(lambda: scene.node.receiver_status()["status"] == "stopped", what="the pause")
        until = scene.node.ask("PUT", "/binlog/syncer/maintenance", {"seconds": 3600})
        green.start_replica()
        failover.result()
    assert scene.node.receiver_status()["failover"]["maintenance_until"] == until
    scene.detach(green)
    scene.write(green)
    scene.wait_equal(scene.replica, green)


@pytest.mark.parametrize("release", ["mysql-8.0", nightly("mysql-5.7"), nightly("mariadb")])
def test_after_a_purge_a_replica_gets_all_before_the_gap_and_then_an_error(world, release):
    scene = Scene(world, release)
    scene.write(scene.blue)
    scene.wait_equal(scene.replica, scene.blue)
    assert "no gap" in scene.run("accept-gap", f"{scene.blue.binlog_files()[-1]}:4", code=1)
    scene.run("stop")
    assert "no gap" in scene.run("accept-gap", f"{scene.blue.binlog_files()[-1]}:4", code=1)
    scene.blue.execute("INSERT INTO store.orders (id) VALUES (100)")
    scene.blue.execute("FLUSH BINARY LOGS")
    scene.blue.purge_closed_files()
    scene.write(scene.blue)
    scene.run("start")

    scene.follow(scene.wait_stopped("purged")["hint"], "accept-gap")
    (error,) = wait_for(scene.replica.replica_errors, what="the error at the gap", explain=scene.cluster.logs)
    assert scene.replica.value("SELECT COUNT(*) FROM store.orders") == 3
    scene.replica.stop_replica()
    scene.replica.execute("INSERT INTO store.orders (id) VALUES (100)")
    scene.attach(re.search(r"goes on at (\S+), position 4", error)[1], 4)
    scene.wait_equal(scene.replica, scene.blue)


def read_resident_bytes(node, field):
    return int(re.search(rf"{field}:\s*(\d+)", Path(f"/proc/{node.pid}/status").read_text())[1]) << 10


@pytest.mark.thorough
@pytest.mark.parametrize(("row_bytes", "megabytes"), [(4000, 1000), (20, 100)])
def test_a_search_through_a_large_file_takes_little_memory(world, tmp_path, row_bytes, megabytes):
    """Green's file begins with another server's transactions. With `-s`, the times of search and dump are printed."""
    scene = Scene(world, "mysql-8.0")
    fast = ["sync_binlog=0", "innodb_flush_log_at_trx_commit=0", "max_binlog_size=1G"]
    green = scene.start("green", 2, "mysql-8.0", fast)
    for statement in (
        "SET GLOBAL server_id = 7",
        "CREATE DATABASE filler",
        "CREATE TABLE filler.t (text TEXT) ENGINE=BLACKHOLE",
        (
            "CREATE PROCEDURE filler.fill(n INT) WHILE n > 0 DO "
            f"INSERT INTO filler.t VALUES (REPEAT('x', {row_bytes})); SET n = n - 1; END WHILE"
        ),
    ):
        with green.connect() as connection:
            connection.query(statement)
    with green.connect() as connection:
        while green.binlog_position()[1] < megabytes * 10**6:
            connection.query("CALL filler.fill(5000)")
    green.execute("SET GLOBAL server_id = 2")
    large = green.binlog_position()[0]
    first = scene.blue.binlog_files()[0]
    green.change_source(host=scene.blue.host, port=scene.blue.port, auto_position=False, file=first, position=4)
    green.start_replica()
    for _ in range(5000):
        scene.blue.execute("REPLACE INTO store.orders VALUES (0, LEFT(UUID(), 20))")
    for server in (green, scene.replica):
        wait_for(lambda s=server: s.checksums().items() >= scene.blue.checksums().items(), what="blue's rows")
    green.stop_replica()

    began = time.monotonic()
    fetch_binlogs([large], tmp_path / "dump", port=green.port)[0].unlink()
    dumped = time.monotonic()
    Path(f"/proc/{scene.node.pid}/clear_refs").write_text("5")
    before = read_resident_bytes(scene.node, "VmRSS")
    scene.run("failover", "--to", f"{green.host}:{green.port}")
    grown = read_resident_bytes(scene.node, "VmHWM") - before
    seconds = f"dump {dumped - began:.1f} s, failover {time.monotonic() - dumped:.1f} s"
    print(f"{megabytes} MB: {seconds}, +{grown >> 20} MiB")  # noqa: T201
    assert grown < 100 * 10**6
    scene.write(green)
    wait_for(lambda: scene.replica.value("SELECT COUNT(*) FROM store.orders") == 4, what="green's rows")


@pytest.mark.parametrize("missed", [0, pytest.param(2, marks=pytest.mark.thorough)])
def test_gtid_mode_on_stops_the_relay_only_if_it_lacks_a_transaction_without_a_gtid(world, missed):
    scene = Scene(world, "mysql-8.0")
    scene.write(scene.blue)
    scene.wait_equal(scene.replica, scene.blue)
    scene.node.stop()
    scene.write(scene.blue, missed)
    for server, last in ((scene.replica, "ON_PERMISSIVE"), (scene.blue, "ON")):
        server.execute("SET GLOBAL enforce_gtid_consistency = ON")
        for mode in ("OFF_PERMISSIVE", "ON_PERMISSIVE", last):
            server.execute(f"SET GLOBAL gtid_mode = {mode}")
    scene.write(scene.blue)
    scene.node.start()
    if missed:
        setting = re.search(r"Set (gtid_mode = \w+) there", scene.wait_stopped("is intact")["error"])[1]
        scene.blue.execute(f"SET GLOBAL {setting}")
        scene.run("start")
    scene.wait_equal(scene.replica, scene.blue)


@pytest.mark.thorough
@pytest.mark.parametrize("release", ["mysql-8.0", "mysql-5.7", "mariadb"])
def test_a_relay_without_a_transaction_gets_what_it_missed_from_the_new_server(world, release):
    scene = Scene(world, release, has_tables=False)
    wait_for(lambda: scene.node.get("/binlog/files"), what="the first file")
    scene.run("stop")
    stopped_at = scene.blue.value("SELECT UNIX_TIMESTAMP()")
    green = scene.start_green(release)
    wait_for(lambda: scene.blue.value("SELECT UNIX_TIMESTAMP()") > stopped_at, what="the next second")
    scene.create_tables()
    scene.write(scene.blue)
    place = scene.switch_to(green)
    scene.write(green)

    refusal = scene.run("failover", "--to", scene.address, "--at", place, "--accept-unproven", code=1)
    assert "contradict" in refusal
    scene.follow(refusal, "failover")
    scene.wait_equal(scene.replica, green)
