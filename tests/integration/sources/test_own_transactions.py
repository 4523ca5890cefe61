"""A new source has written transactions of its own before it took over, or the old one has afterwards."""

import itertools
import json
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest
from pymysql import MySQLError

from kingbus.mysql.binlog.gtid import GtidSet
from tests.support import lost_cluster, servers, workload
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusCluster, KingbusNode, run_kingbus
from tests.support.installations import Installation
from tests.support.scenes.failover import address, attach, promote
from tests.support.scenes.standbys import primary, relay, standby, wait_received
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, MySQLServer
from tests.support.source.provider_sign import make_rds_setting
from tests.support.versions import nightly
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql


class BlueGreen:
    """Blue behind one address, green as its replica with a provider's table, and a relay with a replica."""

    def __init__(self, world: World, installation: Installation, **settings: object) -> None:
        self.world = world
        self.options = ("gtid_strict_mode=OFF",) if installation == servers.mariadb() else ()
        sign = make_rds_setting(world.directory, installation)
        self.blue = primary(world, installation, *self.options, sign)
        self.green = standby(world, self.blue, 2, *self.options, sign)
        self.green.execute("SET sql_log_bin = 0")
        self.green.execute("CREATE TABLE mysql.rds_heartbeat2 (id INT PRIMARY KEY, value BIGINT)")
        self.green.execute("SET sql_log_bin = 1")
        self.endpoint = world.proxy(self.blue)
        self.cluster = world.cluster(count=1, **settings)
        self.node = self.cluster.nodes[0]
        self.cluster.start_receiver(self.blue, host="127.0.0.1", port=self.endpoint.port)
        self.cluster.start_listeners()
        self.replica = self.attach_replica(self.node, 3)

    def attach_replica(self, node: KingbusNode, number: int) -> MySQLServer:
        replica = self.world.server(self.blue.installation, f"replica{number}", server_id=number, extra=self.options)
        attach(replica, node)
        return replica

    def beat(self, value: int) -> None:
        self.green.execute(
            f"INSERT INTO mysql.rds_heartbeat2 VALUES (1, {value}) ON DUPLICATE KEY UPDATE value = {value}"
        )

    def purge_green(self) -> None:
        self.green.execute("FLUSH BINARY LOGS")
        self.green.purge_closed_files()

    def write_at_blue(self) -> None:
        workload.small_transactions(self.blue, 3)
        wait_same_rows(self.blue, self.green, self.replica)

    def switch(self, writes: int = 3) -> None:
        promote(self.green)
        self.endpoint.aim(self.green.host, self.green.port)
        self.endpoint.cut()
        workload.small_transactions(self.green, writes)

    def wait_for_error(self, text: str) -> str:
        wait_for(lambda: text in self.node.receiver_status()["error"], what=text, explain=self.node.receiver_status)
        return str(self.node.receiver_status()["error"])

    def follow(self, advice: str) -> None:
        """Run the command with `--accept-errant`."""
        assert "--erase" not in advice
        command = re.findall(
            r"kingbus (source failover \S+ \S+ --accept-errant [\w:,.-]*\w(?: --accept-unproven)?)", advice
        )[0]
        done = self.node.command(*command.split())
        assert done.returncode == 0, done.stderr

    def take_gap(self, advice: str) -> None:
        """Run the first command, which must be enough to stop the replica and to let the relay go on."""
        first = re.findall(r"kingbus (source (?:accept-gap|failover|give-up) [\w:,.-]*\w)", advice)[0].split()
        assert first[1] == "accept-gap", advice
        done = self.node.command(*first)
        assert done.returncode == 0, done.stderr
        status = self.node.receiver_status
        wait_for(lambda: "1236" in str(self.replica.replica_errors()), what="the replica's error", explain=status)
        self.green.execute("CREATE DATABASE after_the_gap")
        end = self.green.binlog_position()[1]
        wait_for(lambda: status()["last_file_position"] == end, what="the later write", explain=status)


def wait_same_rows(source: MySQLServer, *replicas: MySQLServer) -> None:
    for each in replicas:
        wait_for(lambda each=each: each.checksums() == source.checksums(), what="the rows", explain=each.replica_errors)


def relay_of_relay(world: World, upper: KingbusNode, directory: str) -> KingbusCluster:
    cluster = world.cluster(count=1, directory=directory)
    login = {"mysql_addr": upper.listen_address, "mysql_user": LISTENER_USER, "mysql_password": LISTENER_PASSWORD}
    cluster.nodes[0].set_up("/binlog/syncer/start", login)
    cluster.start_listeners()
    return cluster


def test_first_command_for_a_column_that_later_ddl_has_copied_gives_readers_an_error(
    world: World, modern: Installation
) -> None:
    scene = BlueGreen(world, modern)
    scene.blue.execute("CREATE TABLE shop.t (id INT PRIMARY KEY)")
    scene.write_at_blue()
    scene.green.execute("ALTER TABLE shop.t ADD added INT DEFAULT 1")
    scene.green.execute("FLUSH BINARY LOGS")
    scene.blue.execute("CREATE TABLE shop.next LIKE shop.t")
    scene.blue.execute("INSERT INTO shop.t VALUES (1)")
    for each in (scene.green, scene.replica):
        each.wait_for_gtids(scene.blue.gtid_executed())
    scene.switch()
    error = scene.wait_for_error("has logged a statement since (CREATE TABLE shop.next)")
    refused = scene.node.command("source", "accept-gap", f"{scene.green.server_uuid()}:1-2")
    assert refused.returncode, "the second is a primary's write"
    scene.take_gap(error)
    assert scene.replica.execute("SELECT * FROM shop.t") == ((1,),)


@pytest.mark.parametrize("values", ["SELECT * FROM shop.t", nightly("(id) VALUES (1)")])
def test_added_column_is_relayed_unless_a_logged_statement_has_copied_it(
    world: World, mariadb: Installation, values: str
) -> None:
    scene = BlueGreen(world, mariadb)
    for table in ("t", "copy"):
        scene.blue.execute(f"CREATE TABLE shop.{table} (id INT PRIMARY KEY)")
    scene.write_at_blue()
    scene.green.execute("SET GLOBAL gtid_domain_id = 7, SESSION gtid_domain_id = 7")
    for default, table in enumerate(("t", "copy")):
        scene.green.execute(f"ALTER TABLE shop.{table} ADD added INT DEFAULT {default}")
    scene.blue.execute("SET binlog_format = MIXED")
    scene.blue.execute("INSERT INTO shop.t (id) VALUES (1)")
    scene.blue.execute(f"INSERT INTO shop.copy {values}")
    for each in (scene.green, scene.replica):
        wait_for(lambda each=each: each.execute("SELECT * FROM shop.copy"), what="the row")
    scene.switch()
    if "SELECT" in values:
        scene.take_gap(scene.wait_for_error("has logged a statement since (INSERT shop.copy)"))
    else:
        scene.follow(scene.wait_for_error("They only add"))
        wait_same_rows(scene.green, scene.replica)


@pytest.mark.thorough
@pytest.mark.parametrize("cause", ["purged", "no bookkeeping", "stray", "stray at MariaDB"])
def test_first_command_for_what_readers_cannot_get_is_a_gap(world: World, cause: str) -> None:
    scene = BlueGreen(world, servers.mariadb() if cause == "stray at MariaDB" else servers.modern())
    if cause == "purged":
        scene.beat(1)
        scene.purge_green()
    elif cause == "no bookkeeping":
        scene.green.execute("CREATE TABLE mysql.heartbeat (id INT PRIMARY KEY)")
    scene.write_at_blue()
    if cause.startswith("stray"):
        scene.green.stop_replica()
        workload.small_transactions(scene.blue, 9)
        wait_same_rows(scene.blue, scene.replica)
    scene.switch()
    scene.take_gap(scene.wait_for_error("Go on with a gap"))


@pytest.mark.parametrize(("changes", "writes"), [(1, 0), nightly(9, 0), nightly(1, 3)])
def test_mariadb_change_in_the_old_servers_domain_is_a_gap(
    world: World, mariadb: Installation, changes: int, writes: int
) -> None:
    """The new server's numbers are below or above the old one's, and it may be idle since it took over."""
    scene = BlueGreen(world, mariadb)
    for number in range(changes):
        scene.green.execute(f"ALTER TABLE shop.orders ADD added{number} INT")
    scene.blue.execute("CREATE TABLE shop.t (id INT PRIMARY KEY)")
    scene.blue.execute("INSERT INTO shop.t VALUES (1)")
    for each in (scene.green, scene.replica):
        wait_for(lambda each=each: each.execute("SELECT * FROM shop.t"), what="the row", tolerate=(MySQLError,))
    scene.switch(writes)
    scene.take_gap(scene.wait_for_error("may never get them"))
    scene.replica.stop_replica()
    scene.replica.start_replica()
    wait_for(lambda: "1236" in str(scene.replica.replica_errors()), what="the error after a reconnection")
    assert not scene.replica.execute("SHOW DATABASES LIKE 'after_the_gap'")


def test_readers_go_on_without_a_purged_heartbeat_that_was_accepted(world: World, modern: Installation) -> None:
    scene = BlueGreen(world, modern)
    lower = relay_of_relay(world, scene.node, "lower").nodes[0]
    scene.beat(1)
    scene.purge_green()
    scene.beat(2)
    scene.write_at_blue()
    scene.switch()
    scene.follow(scene.wait_for_error("it is unknown what they changed"))
    wait_same_rows(scene.green, scene.replica)

    scene.node.kill9()
    scene.node.start()
    scene.replica.stop_replica()
    workload.small_transactions(scene.green, 3)
    attach(scene.replica, lower)
    wait_same_rows(scene.green, scene.replica)
    assert lower.receiver_status()["purged_gtid_set"] == scene.node.receiver_status()["purged_gtid_set"] == ""
    assert scene.node.receiver_status()["given_up_gtid_set"] == f"{scene.green.server_uuid()}:1-2"


@pytest.mark.thorough
def test_accepted_heartbeat_leaves_no_gap_after_a_purge_a_restore_and_another_failover(
    world: World, modern: Installation, tmp_path: Path
) -> None:
    (tmp_path / "archive").mkdir()
    place = str(tmp_path / "archive")
    scene = BlueGreen(world, modern, archive={"to": place})
    node, green, replica = scene.node, scene.green, scene.replica
    scene.beat(1)
    scene.purge_green()
    scene.write_at_blue()
    backup = scene.blue.gtid_executed()
    scene.switch()
    scene.follow(scene.wait_for_error("errant"))
    wait_same_rows(green, replica)
    replica.stop_replica()
    green.execute("FLUSH BINARY LOGS")
    workload.small_transactions(green, 3)
    end = green.gtid_executed()
    wait_for(lambda: lost_cluster.is_archived(scene.cluster, green, end), what="the archive")
    last = node.receiver_status()["current_gtid"]

    def has_no_gap() -> None:
        for gtids in (backup, replica.gtid_executed(), end):
            planned = node.command("recover", "plan", "--backup-gtids", gtids, "--after", last)
            assert planned.returncode == 0, planned
            noted = node.command("backup", "note", "nightly", "--gtids", gtids)
            assert noted.returncode == 0, noted
        verified = node.command("archive", "verify")
        assert verified.returncode == 0, verified

    has_no_gap()
    lost_cluster.configure(scene.cluster, green, tmp_path)
    lost_cluster.restore(node, place, lost_cluster.lose(scene.cluster))
    lost_cluster.go_on(scene.cluster)
    scene.cluster.start_receiver(green)
    has_no_gap()
    replica.start_replica()
    wait_same_rows(green, replica)

    assert node.command("binlog", "purge", "--to", node.get("/binlog/files")[-1]["name"]).returncode == 0
    late = scene.attach_replica(node, 4)  # from the archive
    wait_same_rows(green, late)
    lower = relay_of_relay(world, node, "lower").nodes[0]
    green.kill9()
    promote(replica)
    done = node.command("source", "failover", "--to", address(replica))
    assert done.returncode == 0, done.stderr
    workload.small_transactions(replica, 3)
    wait_same_rows(replica, late)
    wait_for(
        lambda: lower.status()["executed_gtid_set"] == node.status()["executed_gtid_set"],
        what="the lower relay",
        explain=lower.receiver_status,
    )


@pytest.mark.parametrize("flavor", ["mysql", nightly("mariadb")])
def test_relay_goes_on_by_itself_past_a_providers_heartbeats(world: World, flavor: str) -> None:
    """The replica lacks the provider's table."""
    scene = BlueGreen(world, servers.mariadb() if flavor == "mariadb" else servers.modern())
    for value, binlog_format in enumerate(("ROW", "STATEMENT", "ROW")):
        scene.green.execute(f"SET binlog_format = {binlog_format}")
        scene.beat(value)
        scene.write_at_blue()
    scene.switch()
    wait_same_rows(scene.green, scene.replica)


@pytest.mark.thorough
def test_column_added_at_green_is_named_and_relayed_without_the_heartbeats(world: World, modern: Installation) -> None:
    scene = BlueGreen(world, modern)
    scene.beat(1)
    scene.green.execute("ALTER TABLE shop.orders ADD COLUMN added INT")
    scene.beat(2)
    workload.small_transactions(scene.blue, 3)
    scene.green.wait_for_gtids(scene.blue.gtid_executed())
    wait_same_rows(scene.blue, scene.replica)
    scene.switch()
    error = scene.wait_for_error(f"{scene.green.server_uuid()}:2 (ALTER TABLE shop.orders)")
    assert "accept-gap" not in error
    scene.follow(error)
    scene.green.execute("UPDATE shop.orders SET added = 1")
    wait_same_rows(scene.green, scene.replica)


@pytest.mark.thorough
def test_mariadb_heartbeat_does_not_hide_an_earlier_purged_transaction(world: World, mariadb: Installation) -> None:
    scene = BlueGreen(world, mariadb)
    scene.beat(1)
    scene.write_at_blue()
    scene.purge_green()
    scene.beat(2)
    scene.write_at_blue()
    scene.switch()
    scene.follow(scene.wait_for_error("errant"))
    wait_same_rows(scene.green, scene.replica)


def test_mariadb_change_in_another_domain_is_named_just_before_the_last_transaction(
    world: World, mariadb: Installation
) -> None:
    scene = BlueGreen(world, mariadb)
    scene.write_at_blue()
    scene.green.execute("SET gtid_domain_id = 2")
    scene.green.execute("CREATE TABLE shop.added (id INT PRIMARY KEY)")
    scene.blue.execute("CREATE TABLE shop.last (id INT PRIMARY KEY)")
    wait_received(scene.node, scene.blue)
    scene.green.wait_for_gtids(scene.blue.gtid_executed())
    promote(scene.green)
    scene.green.execute("INSERT INTO shop.added VALUES (1)")
    scene.switch()
    scene.follow(scene.wait_for_error("2-2-1 (CREATE TABLE shop.added)"))
    wait_same_rows(scene.green, scene.replica)


@pytest.mark.parametrize("has_shared", [nightly(False), nightly(True)])
def test_first_offer_for_an_update_in_another_mariadb_domain_stops_readers(
    world: World, mariadb: Installation, has_shared: bool
) -> None:
    scene = BlueGreen(world, mariadb)
    blue, green = scene.blue, scene.green
    blue.execute("CREATE TABLE shop.filled (id INT PRIMARY KEY, a INT) SELECT 1 AS id, 1 AS a")
    scene.write_at_blue()
    if has_shared:
        green.execute("CREATE DATABASE scratch")
    green.execute("SET gtid_domain_id = 2")
    green.execute("UPDATE shop.filled SET a = 2")
    blue.execute("UPDATE shop.filled SET a = 3")
    wait_received(scene.node, blue)
    wait_for(lambda: green.value("SELECT a FROM shop.filled") == 3, what="the row at green")
    scene.switch()
    scene.take_gap(scene.wait_for_error("may never get 0-2-" if has_shared else "would apply them too late"))
    assert scene.replica.value("SELECT a FROM shop.filled") == 3


def test_column_added_in_another_mariadb_domain_is_relayed_and_explains_itself(
    world: World, mariadb: Installation
) -> None:
    scene = BlueGreen(world, mariadb)
    scene.write_at_blue()
    scene.green.execute("SET gtid_domain_id = 2")
    scene.green.execute("ALTER TABLE shop.orders ADD COLUMN added INT")
    workload.small_transactions(scene.blue, 3)
    scene.green.wait_for_gtids(scene.blue.gtid_executed())
    wait_same_rows(scene.blue, scene.replica)
    scene.switch()
    error = scene.wait_for_error("has other columns in shop.orders")
    assert "--accept-unproven" not in error and "accept-gap" not in error
    scene.follow(error)
    scene.green.execute("UPDATE shop.orders SET added = 1")
    wait_same_rows(scene.green, scene.replica)


def test_mariadb_backfill_of_a_row_that_the_old_source_updated_last_can_be_accepted(
    world: World, mariadb: Installation
) -> None:
    scene = BlueGreen(world, mariadb)
    scene.blue.execute("CREATE TABLE shop.filled (id INT PRIMARY KEY, a INT) SELECT 1 AS id, 1 AS a")
    scene.write_at_blue()
    scene.green.execute("UPDATE shop.filled SET a = 2")
    scene.blue.execute("UPDATE shop.filled SET a = 3")
    wait_same_rows(scene.blue, scene.green, scene.replica)
    promote(scene.green)
    scene.endpoint.aim(scene.green.host, scene.green.port)
    scene.endpoint.cut()
    scene.follow(scene.wait_for_error("rows of shop.filled"))
    scene.node.kill9()
    scene.node.start()
    workload.small_transactions(scene.green, 3)
    wait_same_rows(scene.green, scene.replica)


def create_heartbeat_table(server: MySQLServer) -> None:
    server.execute("CREATE TABLE mysql.rds_beat (id INT PRIMARY KEY, value BIGINT)")
    server.execute("INSERT INTO mysql.rds_beat VALUES (1, 0)")


def beat(server: MySQLServer) -> None:
    server.execute("UPDATE mysql.rds_beat SET value = value + 1")


@pytest.mark.parametrize("flavor", ["mysql", nightly("mariadb")])
def test_relay_goes_on_by_itself_without_the_old_sources_last_heartbeats(world: World, flavor: str) -> None:
    scene = BlueGreen(world, servers.mariadb() if flavor == "mariadb" else servers.modern())
    create_heartbeat_table(scene.blue)
    scene.green.execute("FLUSH PRIVILEGES")
    scene.write_at_blue()
    scene.green.stop_replica()
    beat(scene.blue)
    scene.blue.execute("ANALYZE TABLE shop.orders")
    wait_received(scene.node, scene.blue)
    scene.switch()
    wait_same_rows(scene.green, scene.replica, scene.attach_replica(scene.node, 4))
    assert scene.node.receiver_status()["harmless_gtid_set"] == scene.node.receiver_status()["given_up_gtid_set"] != ""
    wait_for(lambda: "change no data" in scene.node.command("events").stdout, what="the event")


@pytest.mark.parametrize("flavor", [nightly("mysql"), "mariadb"])
def test_former_source_that_logs_heartbeats_is_no_second_writer_until_a_real_write(world: World, flavor: str) -> None:
    installation = servers.mariadb() if flavor == "mariadb" else servers.modern()
    old = primary(world, installation, make_rds_setting(world.directory, installation))
    create_heartbeat_table(old)
    new = standby(world, old, 2)
    _, node = relay(world, old)
    promote(new)
    assert node.command("source", "stop").returncode == 0
    beat(old)
    done = node.command("source", "failover", "--to", address(new))
    assert done.returncode == 0 and "never received" not in done.stdout + done.stderr, done

    def list_codes_after_polls() -> set[str]:
        """Wait until the relay has logged in at the old source several times."""
        before, asked = read_new_id(), itertools.count(1)
        wait_for(lambda: read_new_id() - next(asked) > before + 4, what="several polls")
        return {each["code"] for each in node.receiver_status()["problems"]}

    def read_new_id() -> int:
        with closing(old.connect()) as connection, connection.cursor() as cursor:
            cursor.execute("SELECT CONNECTION_ID()")
            return int(cursor.fetchone()[0])

    beat(old)
    assert "second-writer" not in list_codes_after_polls()
    old.execute("FLUSH BINARY LOGS")
    old.purge_closed_files()
    beat(old)
    assert "second-writer" not in list_codes_after_polls()
    node.kill9()
    node.start()
    beat(old)
    assert "second-writer" not in list_codes_after_polls()
    workload.small_transactions(old, 1)
    wait_for(lambda: "is a second writer" in node.command("status").stdout, what="the second writer")


def test_copy_that_is_left_out_serves_each_row_once(world: World, modern: Installation) -> None:
    old, new = primary(world, modern), world.server(modern, "new", server_id=2)
    workload.make_tables(new)
    _, node = relay(world, old)
    lower = relay_of_relay(world, node, "lower").nodes[0]
    replica, away, early = (world.server(modern, f"replica{number}", server_id=number) for number in (3, 4, 5))
    attach(replica, node)
    attach(away, node)
    for number in range(1, 6):
        if number == 2:
            wait_same_rows(old, away)
            away.execute("STOP REPLICA")
        for server in (old, new) if number < 4 else (new,):
            server.execute(f"CREATE TABLE shop.t{number} (id INT PRIMARY KEY)")
            server.execute(f"INSERT INTO shop.t{number} VALUES (1)")
        if number == 3:
            copy = new.gtid_executed()
    wait_same_rows(old, replica)
    words = ["source", "failover", "--to", address(new)]
    lacked = old.gtid_executed()
    assert f"give-up {lacked}" in node.command(*words).stderr
    assert node.command("source", "give-up", "--yes", lacked).returncode == 0
    attach(early, node)
    wait_same_rows(old, early)
    refused = node.command(*words).stderr
    assert refused.index("accept-gap") < refused.index("--leave-out SET")
    done = node.command(*words, "--leave-out", copy)
    assert done.returncode == 0, (refused, done)
    away.execute("START REPLICA")
    for each in (replica, away, early):
        wait_same_rows(new, each)

    # This one now stands for a backup of the new server, which has the rows under that server's GTIDs only.
    for number, upper in enumerate((node, lower), 2):
        wait_for(lambda: new.server_uuid() in lower.receiver_status()["executed_gtid_set"], what="the further relay")
        for statement in ("STOP REPLICA", "RESET REPLICA", _reset_gtids(early)):
            early.execute(statement)
        early.execute(f"SET GLOBAL gtid_purged = '{new.gtid_executed()}'")
        attach(early, upper)
        new.execute(f"INSERT INTO shop.t1 VALUES ({number})")
        wait_same_rows(new, early)


@pytest.mark.thorough
@pytest.mark.parametrize("has_replicated", [False, True])
def test_server_that_only_lists_the_relays_gtids_may_have_a_copy(
    world: World, modern: Installation, has_replicated: bool
) -> None:
    scene = BlueGreen(world, modern)
    scene.write_at_blue()
    if has_replicated:
        scene.purge_green()
        scene.switch()
        wait_same_rows(scene.green, scene.replica)
        return
    scene.green = world.server(modern, "new", server_id=4)
    workload.make_tables(scene.green)
    scene.green.execute(f"SET GLOBAL gtid_purged = '+{scene.blue.gtid_executed()}'")
    scene.switch()
    scene.take_gap(scene.wait_for_error("as if a copy tool had filled it"))


@pytest.mark.thorough
def test_backup_and_replica_from_before_a_copy_still_need_the_old_rows_after_a_restore(
    world: World, modern: Installation, tmp_path: Path
) -> None:
    (tmp_path / "archive").mkdir()
    place = str(tmp_path / "archive")
    scene = BlueGreen(world, modern, archive={"to": place})
    node, old, replica, new = scene.node, scene.blue, scene.replica, world.server(modern, "new", server_id=4)
    workload.make_tables(new)
    wait_same_rows(old, replica)
    replica.stop_replica()
    backup = old.gtid_executed()
    for server in (old, new):
        server.execute("CREATE TABLE shop.late (id INT PRIMARY KEY)")
    wait_received(node, old)
    words = ["source", "failover", "--to", address(new), "--leave-out", new.gtid_executed()]
    assert f"give-up {old.gtid_executed()}" in node.command(*words).stderr
    assert node.command("source", "give-up", "--yes", old.gtid_executed()).returncode == 0
    assert node.command(*words).returncode == 0
    new.execute("INSERT INTO shop.late VALUES (1)")
    new.execute("FLUSH BINARY LOGS")
    new.execute("INSERT INTO shop.late VALUES (2)")
    end = str(GtidSet.parse(f"{old.gtid_executed()},{new.gtid_executed()}"))
    wait_for(lambda: lost_cluster.is_archived(scene.cluster, new, end), what="the archive")

    lost_cluster.configure(scene.cluster, new, tmp_path)
    lost_cluster.restore(node, place, lost_cluster.lose(scene.cluster))
    lost_cluster.go_on(scene.cluster)
    scene.cluster.start_receiver(new)
    replica.start_replica()
    wait_same_rows(new, replica)
    last = node.receiver_status()["current_gtid"]
    planned = node.command("recover", "plan", "--backup-gtids", backup, "--after", last, "--json")
    assert planned.returncode == 0 and old.server_uuid() not in json.loads(planned.stdout)["given_up"], planned


def _reset_gtids(server: MySQLServer) -> str:
    return "RESET MASTER" if server.value("SELECT @@version").startswith("8.0") else "RESET BINARY LOGS AND GTIDS"


def test_replica_that_lags_gets_nothing_given_up_if_an_earlier_change_is_left_out(
    world: World, modern: Installation
) -> None:
    scene = BlueGreen(world, modern)
    node, blue, green, replica = scene.node, scene.blue, scene.green, scene.replica
    green.execute("SET GLOBAL super_read_only = OFF")
    green.execute("DROP DATABASE IF EXISTS scratch")
    errant = f"{green.server_uuid()}:1"
    scene.write_at_blue()
    wait_same_rows(blue, replica)
    replica.execute("STOP REPLICA")
    promote(green)
    blue.execute("CREATE TABLE shop.late (id INT PRIMARY KEY)")
    wait_received(node, blue)
    words = ["source", "failover", "--to", address(green), "--leave-out", errant]
    (lacked,) = re.findall(r"give-up ([\w:-]+)", node.command(*words).stderr)
    assert node.command("source", "give-up", "--yes", lacked).returncode == 0
    done = node.command(*words)
    assert done.returncode == 0, done
    workload.small_transactions(green, 3)
    replica.execute("START REPLICA")
    wait_same_rows(green, replica)


@pytest.mark.thorough
def test_heartbeats_during_a_failover_disturb_neither_it_nor_what_reads_the_log_later(
    world: World, modern: Installation
) -> None:
    scene = BlueGreen(world, modern)
    node, blue, green, replica = scene.node, scene.blue, scene.green, scene.replica
    lower = relay_of_relay(world, node, "lower").nodes[0]
    create_heartbeat_table(blue)
    scene.beat(1)
    scene.write_at_blue()
    before, rows = node.receiver_status()["current_gtid"], blue.checksums()
    promote(green)
    is_done = threading.Event()

    def keep_beating() -> None:
        while not is_done.wait(0.1):
            beat(blue)

    with ThreadPoolExecutor(1) as pool:
        beating = pool.submit(keep_beating)
        done = node.command("source", "failover", "--to", address(green))
        is_done.set()
        beating.result()
    assert done.returncode == 0, done.stderr
    backup = green.gtid_executed()
    workload.small_transactions(green, 3)
    wait_same_rows(green, replica)
    last = node.receiver_status()["current_gtid"]
    for gtids in (backup, replica.gtid_executed()):
        planned = node.command("recover", "plan", "--backup-gtids", gtids, "--after", last)
        assert planned.returncode == 0, planned

    environment = {"KINGBUS_ADMIN": node.admin_url, "KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD}
    restored = world.server(modern, "restored", server_id=5)
    words = ["recover", "run", "--target", address(restored), "--as", ADMIN_USER, "--after", before]
    recovered = run_kingbus(*words, environment=environment)
    assert recovered.returncode == 0 and restored.checksums() == rows, recovered.stderr
    # The replica has blue's last heartbeats, which green lacks, and lacks green's early one.
    replica.execute("SET GLOBAL read_only = ON")
    added = run_kingbus("instance", "add", address(replica), "--as", ADMIN_USER, environment=environment)
    assert added.returncode == 0, added
    late = scene.attach_replica(lower, 4)
    green.kill9()
    promote(replica)
    replica.execute("SET GLOBAL read_only = OFF")
    done = node.command("source", "failover", "--to", address(replica))
    assert done.returncode == 0, done.stderr
    workload.small_transactions(replica, 3)
    wait_same_rows(replica, late)
