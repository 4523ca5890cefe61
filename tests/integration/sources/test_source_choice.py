"""Who becomes the source, and who does not, with real servers."""

import os
import signal

import pytest

from tests.support import servers, workload
from tests.support.cluster import KingbusNode, run_kingbus
from tests.support.installations import MYSQL_57, Installation
from tests.support.scenes.failover import address, assert_equal, attach, promote, wait_pulling
from tests.support.scenes.standbys import primary, relay, standby, wait_received
from tests.support.servers import REPLICATION_PASSWORD, REPLICATION_USER, MySQLServer
from tests.support.versions import nightly
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

FLAVORS = {"mysql": servers.modern, "mariadb": servers.mariadb}


def wait_verdict(node: KingbusNode, word: str, *texts: str) -> None:
    def first_line() -> str:
        return node.command("status").stdout.partition("\n")[0]

    def is_there() -> bool:
        line = first_line()
        return line.startswith(word) and all(text in line for text in texts)

    wait_for(is_there, what=f"{word} {texts}", explain=first_line)


def code_of(node: KingbusNode, server: MySQLServer) -> str:
    (found,) = node.get(f"/binlog/syncer/candidates?to={address(server)}&accept_loss=true&send_password=true")
    return str(found["code"])


@pytest.mark.parametrize("flavor", ["mysql", nightly("mariadb")])
def test_relay_switches_only_to_a_promoted_standby_and_reports_old_source_writes(world: World, flavor: str) -> None:
    """Neither a writable standby that replicates nor a read-only one that is stopped is taken while the source hangs. A
    promoted one is, for good, and the old source's commits raise an alarm.
    """
    old = primary(world, FLAVORS[flavor]())
    running, stopped = standby(world, old, 2), standby(world, old, 3, "read_only=ON")
    stopped.stop_replica()
    cluster, node = relay(world, old, running, stopped)

    os.kill(old.pid, signal.SIGSTOP)
    wait_verdict(node, "DEGRADED", "no answer", *(f"{address(each)} is a standby" for each in (running, stopped)))
    assert node.receiver_status()["seconds_behind_source"] is None
    promote(stopped)
    stopped.execute("SET GLOBAL read_only = OFF")
    workload.small_transactions(stopped, 1)
    wait_pulling(cluster, stopped)
    assert node.receiver_status()["chosen_because"] == "promoted"

    os.kill(old.pid, signal.SIGCONT)
    node.kill9()
    node.start()
    workload.small_transactions(old, 1)
    wait_verdict(node, "DOWN", f"{address(old)} is a second writer")
    assert "second writer" in node.command("doctor").stdout
    old.execute("SET GLOBAL read_only = ON")
    wait_verdict(node, "DEGRADED", "a former source")
    assert node.command("source", "forget", address(old)).returncode == 0
    wait_verdict(node, "OK")
    assert node.receiver_status()["current_addr"] == address(stopped)


@pytest.mark.parametrize("flavor", [nightly("mysql"), "mariadb"])
def test_errant_or_unreplicated_transactions_block_failover_until_accepted(world: World, flavor: str) -> None:
    """The candidate is promoted and written to, so only their order tells the errant one apart."""
    loose = ("gtid_strict_mode=OFF",) if flavor == "mariadb" else ()
    old = primary(world, FLAVORS[flavor](), *loose)
    new = standby(world, old, 2, *loose)
    cluster, node = relay(world, old)
    replica = world.server(old.installation, "replica", server_id=3, extra=loose)
    attach(replica, node)
    new.execute("CREATE USER errant@localhost")
    workload.small_transactions(old, 3)
    wait_for(lambda: new.checksums() == old.checksums(), what="the candidate")
    promote(new)
    old.execute("CREATE USER stray@localhost")
    assert_equal([replica], old)
    old.kill9()
    workload.small_transactions(new, 3)

    words, accepted = ["source", "failover", "--to", address(new)], []
    while (done := node.command(*words)).returncode:
        said = done.stderr.replace(")", " ").replace(". ", " ").split()
        way = "give-up" if "give-up" in said else "--accept-errant"
        assert way in said and way not in accepted, done.stderr
        accepted.append(way)
        if way == "give-up":
            assert "CREATE USER" in node.command("source", way, "--yes", said[said.index(way) + 1]).stdout
        else:
            words += [way, said[said.index(way) + 1]]
    assert accepted == ["give-up", "--accept-errant"]
    workload.small_transactions(new, 3)
    wait_for(lambda: replica.checksums() == new.checksums(), what="the replica", explain=replica.replica_errors)
    wait_pulling(cluster, new)


def test_errant_mariadb_transaction_is_detected_despite_later_writes(world: World, mariadb: Installation) -> None:
    """They reach the relay through the old source, which a tool has made its replica."""
    old = primary(world, mariadb, "gtid_strict_mode=OFF")
    new = standby(world, old, 2, "gtid_strict_mode=OFF")
    _, node = relay(world, old)
    new.execute("CREATE USER errant@localhost")
    errant = new.gtid_executed().rpartition("-")[2]
    workload.small_transactions(old, 3)
    wait_for(lambda: new.checksums() == old.checksums(), what="the candidate")
    promote(new)
    old.execute("SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos, GLOBAL read_only = ON")
    old.change_source(host=new.host, port=new.port)
    old.start_replica()
    workload.small_transactions(new, 3)
    wait_for(lambda: node.receiver_status()["current_gtid"] == new.gtid_executed(), what="them")

    words = ["source", "failover", "--to", address(new)]
    accepting = ["--accept-errant", f"0-2-{errant}..{errant}"]
    assert " ".join(accepting) in node.command(*words).stderr
    assert node.command(*words, *accepting).returncode == 0


@pytest.mark.parametrize(
    ("installed", "formats"),
    [("mariadb", ("MIXED", "ROW")), pytest.param("5.7", ("ROW", "ROW"), marks=pytest.mark.thorough)],
)
def test_divergence_check_accepts_the_same_transaction_in_another_binlog_format(
    world: World, installed: str, formats: tuple[str, str]
) -> None:
    """These servers have no commit times. One that wrote something else under a GTID differs."""
    installation = servers.mariadb() if installed == "mariadb" else servers.release(MYSQL_57)
    old = primary(world, installation, f"binlog_format={formats[0]}")
    new = standby(world, old, 2, f"binlog_format={formats[1]}")
    _, node = relay(world, old)
    old.execute("SET TIMESTAMP = 1700000000")  # as if the replica applied them much later
    for statement in (
        "INSERT INTO shop.orders (item) VALUES ('a'), (UUID())",
        "UPDATE shop.orders SET amount = 5",
        "INSERT INTO shop.documents (body) SELECT REPEAT(UUID(), 9000) FROM shop.orders",
        "CREATE TABLE shop.copy (PRIMARY KEY (id)) SELECT 1 AS id"
        if installed == "mariadb"
        else "CREATE TABLE shop.copy (id INT)",
        "DROP TABLE shop.copy",
        "CREATE USER someone IDENTIFIED BY 'secret'",
    ):
        old.execute(statement)
        assert_equal([new], old)
        wait_received(node, old)
        assert code_of(node, new) == "failover", statement

    new.stop_replica()
    old.execute("INSERT INTO shop.orders (id, item) VALUES (100, UUID())")
    last = old.gtid_executed()
    wait_received(node, old)
    number = last.rpartition("-")[2]
    same = (
        f"server_id = 1, gtid_seq_no = {number}"
        if installed == "mariadb"
        else f"gtid_next = '{old.server_uuid()}:{number}'"
    )
    new.execute(f"SET TIMESTAMP = 1700000000, {same}")
    new.execute("INSERT INTO shop.orders (id, item) VALUES (100, UUID())")
    assert code_of(node, new) == "differs"


def test_relay_replicates_through_a_load_balancer_that_alternates_between_servers(
    world: World, mariadb: Installation
) -> None:
    """One of them is behind, and a proxy in front greets as MySQL."""
    source = primary(world, mariadb)
    readers = [standby(world, source, number, "read_only=ON") for number in (2, 3, 4)]
    _, node = relay(world, source)
    replica = world.server(mariadb, "replica", server_id=5)
    attach(replica, node)
    readers[0].stop_replica()
    workload.small_transactions(source, 3)
    assert_equal([replica, *readers[1:]], source)
    balancer = world.proxy(readers[0])
    balancer.take_turns([(each.host, each.port) for each in readers])
    balancer.greeting = b"8.0.11"
    for words in (("stop",), ("set", "--addr", f"127.0.0.1:{balancer.port}"), ("start",)):
        done = node.command("source", *words)
        assert done.returncode == 0, done.stderr
    for _ in range(2):
        workload.small_transactions(source, 3)
        assert_equal([replica], source)
        balancer.cut()


def test_commits_are_reported_unsafe_if_semi_sync_times_out_or_another_replica_acks(
    world: World, mariadb: Installation
) -> None:
    """It is void while another replica acknowledges, and after a timeout."""
    source = primary(world, mariadb, "rpl_semi_sync_master_wait_point=AFTER_SYNC")
    link = world.proxy(source)
    _, node = relay(world, source, port=link.port, semi_sync=True)
    wait_verdict(node, "DEGRADED", "semi-sync is off")
    source.execute("SET GLOBAL rpl_semi_sync_master_enabled = ON")
    wait_for(lambda: node.receiver_status()["commits_are_safe"], what="the promise to hold")
    assert node.receiver_status()["source_semi_sync"]["timeout"] == "10000"

    other = standby(world, source, 2, "rpl_semi_sync_slave_enabled=ON")
    wait_verdict(node, "DEGRADED", "1 other replica")
    assert "rpl_semi_sync_slave_enabled = OFF" in node.command("doctor").stdout
    url = f"mariadb://{REPLICATION_USER}@{address(source)}"
    (world.directory / "password").write_text(REPLICATION_PASSWORD)
    checked = run_kingbus("source", "check", url, "--password-file", str(world.directory / "password"))
    assert "not safe" in checked.stdout
    for statement in ("SET GLOBAL rpl_semi_sync_slave_enabled = OFF", "STOP SLAVE IO_THREAD", "START SLAVE IO_THREAD"):
        other.execute(statement)
    wait_verdict(node, "OK")
    assert "commits safe" in node.command("status").stdout


@pytest.mark.parametrize("is_away", [False, nightly(True)])
def test_failover_works_to_a_mariadb_standby_without_log_slave_updates(
    world: World, mariadb: Installation, is_away: bool
) -> None:
    """That is MariaDB's default. What it has applied while the relay was away is a gap."""
    old = primary(world, mariadb)
    new = world.server(mariadb, "server3", server_id=3, extra=("log_slave_updates=OFF",))
    new.change_source(host=old.host, port=old.port)
    new.start_replica()
    cluster, node = relay(world, old, new)
    replica = world.server(mariadb, "replica", server_id=4)
    attach(replica, node)
    assert_equal([replica], old)
    if is_away:
        node.kill9()
        workload.small_transactions(old, 3)
    wait_for(lambda: new.checksums() == old.checksums(), what="the standby")
    last = old.value("SELECT @@gtid_binlog_pos")
    old.kill9()
    promote(new)
    workload.small_transactions(new, 1)
    if is_away:
        node.start()
        wait_verdict(node, "DEGRADED", f"purged transactions up to GTID position {last}")
        accepted = node.command("source", "accept-gap", last)
        assert accepted.returncode == 0, accepted
    wait_pulling(cluster, new)
    if is_away:
        wait_for(lambda: "1236" in str(replica.replica_errors()), what="the replica's refusal")
    else:
        wait_for(lambda: replica.checksums() == new.checksums(), what="the replica")
