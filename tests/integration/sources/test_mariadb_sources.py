"""Sources of MariaDB: GTID domains with places of their own, encryption, and a login of its own."""

import itertools
import os

import pymysql
import pytest

from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.mariadb import MariaDBGtid
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition
from tests.support import workload
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER
from tests.support.installations import Installation
from tests.support.mariadb import dump, fetch_binlogs, mariadb_binlog
from tests.support.relayed_files import wait_for_end
from tests.support.scenes.failover import address, promote, relayed
from tests.support.servers import MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

XID_EVENT_BYTES = 19 + 8 + 4
"""The last event of a transaction: header, id, checksum."""


def insert(source: MySQLServer, number: int, domain: int) -> str:
    """One row of `t.a` in a transaction of a domain; its GTID."""
    source.execute(f"SET SESSION gtid_domain_id = {domain}")
    source.execute("INSERT INTO t.a VALUES (%s)", number)
    return str(source.value("SELECT @@last_gtid"))


def test_relay_tracks_the_gtid_position_of_each_mariadb_domain_separately(world: World, mariadb: Installation) -> None:
    """The relay begins between two domains, goes on when a third was deleted at the source and the source started
    again, and behind a gap that an operator accepted.
    """
    source = world.server(mariadb, "source", server_id=1)
    source.execute("CREATE DATABASE t")
    source.execute("CREATE TABLE t.a (a INT PRIMARY KEY)")
    gtids = [insert(source, number, number % 2) for number in range(8)]
    begin = f"{gtids[0]},{gtids[5]}"
    cluster = world.cluster(count=1)
    node = cluster.leader()
    cluster.start_receiver(source, flavor="mariadb", start_from=begin)
    cluster.start_listeners()
    replica = world.server(mariadb, "replica", server_id=2)
    replica.execute("SET SESSION sql_log_bin = 0")
    replica.execute("CREATE DATABASE t")
    replica.execute("CREATE TABLE t.a (a INT PRIMARY KEY)")
    replica.execute(f"SET GLOBAL gtid_slave_pos = '{begin}'")
    replica.change_source(host="127.0.0.1", port=node.listen_port, user=LISTENER_USER, password=LISTENER_PASSWORD)
    replica.start_replica()

    def follows() -> None:
        replica.wait_for_gtids(source.gtid_executed())

    insert(source, 8, 7)
    follows()
    assert replica.value("SELECT GROUP_CONCAT(a ORDER BY a) FROM t.a") == "2,4,6,7,8"

    insert(source, 9, 0)
    source.execute("FLUSH BINARY LOGS")
    source.execute("FLUSH BINARY LOGS")
    follows()
    source.purge_closed_files()
    source.execute("FLUSH BINARY LOGS DELETE_DOMAIN_ID = (7)")
    assert "7-1" not in source.gtid_executed()
    source.restart()
    insert(source, 10, 0)
    follows()

    node.command("source", "stop")
    lost = insert(source, 11, 0)
    source.execute("FLUSH BINARY LOGS")
    source.purge_closed_files()
    refusal = node.command("source", "start")
    assert refusal.returncode == 1
    assert f"accept-gap {lost.rpartition('-')[0]}" in refusal.stderr
    for step in (("accept-gap", lost), ("start",)):
        answer = node.command("source", *step)
        assert answer.returncode == 0, answer.stderr
    last = insert(source, 12, 0)
    wait_for(
        lambda: last in node.status()["executed_gtid_set"],
        what="the relay to go on behind the gap",
        explain=node.receiver_status,
    )


def test_a_source_with_encrypted_binlogs_and_a_mariadb_auth_plugin_is_relayed(
    world: World, mariadb: Installation
) -> None:
    """The files of a source with `encrypt_binlog` are, what it sends is not; its user logs in by a plugin that MariaDB
    alone has. The relay's files are those that its own tool fetches.
    """
    plugin = "parsec" if mariadb.version >= (11, 6) else "ed25519"
    keys = world.directory / "keys.txt"
    keys.write_text("1;" + "a1" * 16 + "\n")
    source = world.server(
        mariadb,
        "source",
        server_id=1,
        extra=[
            "plugin_load_add=file_key_management",
            f"file_key_management_filename={keys}",
            "encrypt_binlog=ON",
            f"plugin_load_add=auth_{plugin}",
        ],
    )
    source.execute(f"CREATE USER ed IDENTIFIED VIA {plugin} USING PASSWORD('ed-secret')")
    source.execute("GRANT REPLICATION SLAVE ON *.* TO ed")
    workload.make_tables(source)
    cluster = world.cluster(count=1)
    node = cluster.leader()
    cluster.start_receiver(source, flavor="mariadb", mysql_user="ed", mysql_password="ed-secret")
    cluster.start_listeners()
    for _ in range(2):
        workload.small_transactions(source, 3)
        source.restart()
    workload.small_transactions(source, 3)
    wait_for_end(cluster, source)
    names = source.binlog_files()
    originals = fetch_binlogs(names, world.directory / "source-raw", port=source.port)
    fetched = fetch_binlogs(
        names, world.directory / "relay-raw", port=node.listen_port, user=LISTENER_USER, password=LISTENER_PASSWORD
    )
    for file, original in zip(fetched[:-1], originals[:-1], strict=True):
        assert file.read_bytes() == original.read_bytes()
        assert file.read_bytes() != source.binlog_path(file.name).read_bytes()


def test_a_transaction_truncated_by_a_crash_is_skipped(world: World, mariadb: Installation) -> None:
    """The machine lost power while the source wrote: its file ends inside an event, or inside a transaction. MariaDB
    leaves that there and continues in the next file, and so does the relay.
    """
    source = world.server(mariadb, "source", server_id=1)
    workload.make_tables(source)
    cluster = world.cluster(count=1)
    node = cluster.leader()
    cluster.start_receiver(source, flavor="mariadb")
    cluster.start_listeners()
    for cut in (100, XID_EVENT_BYTES):
        workload.small_transactions(source, 3)
        wait_for_end(cluster, source)
        node.ask("PUT", "/binlog/syncer/stop")
        workload.small_transactions(source, 3)
        newest = source.binlog_path(source.binlog_files()[-1])
        source.kill9()
        os.truncate(newest, newest.stat().st_size - cut)
        source.start()
        node.ask("PUT", "/binlog/syncer/start", {})
        workload.small_transactions(source, 3)
        wait_for_end(cluster, source)
        assert node.receiver_status()["error"] == ""


def sent_from(port: int, position: str, *, until: str = "", **login: str) -> list[object]:
    """The GTIDs of a dump that is not strict, or the error that ends it."""
    told = ["SET @mariadb_slave_capability=4", f"SET @slave_connect_state='{position}'"]
    told += [f"SET @slave_until_gtid='{until}'"] if until else []
    events = dump(port, statements=told, **login)
    if events[-1].startswith(b"ERR"):
        return [events[-1]]
    return [MariaDBGtid.decode(each) for each in events if each[4] == EventType.GTID_MARIADB]


def test_out_of_order_mariadb_sequence_numbers_are_served_as_by_the_source(world: World, mariadb: Installation) -> None:
    """With MariaDB's defaults the source is a replica that also writes: by ANALYZE TABLE, as a second master, and by
    emptying a MEMORY table after a restart. Every position gives the same as at the source, and the relay resumes where
    the last number is not the highest.
    """
    lax = ["gtid_strict_mode=OFF"]
    primary, source, replica, strict = (
        world.server(mariadb, name, server_id=number, extra=[] if name == "strict" else lax)
        for number, name in enumerate(("primary", "source", "replica", "strict"), 1)
    )
    source.change_source(host=primary.host, port=primary.port)
    source.start_replica()
    primary.execute("CREATE DATABASE t")
    primary.execute("CREATE TABLE t.a (a INT PRIMARY KEY)")
    primary.execute("CREATE TABLE t.m (a INT) ENGINE=MEMORY")
    cluster = world.cluster(count=1)
    node = cluster.leader()
    cluster.start_receiver(source, flavor="mariadb")
    cluster.start_listeners()
    login = {"user": LISTENER_USER, "password": LISTENER_PASSWORD}
    for each in (replica, strict):
        each.change_source(host="127.0.0.1", port=node.listen_port, **login)
        each.start_replica()
    rows, written = itertools.count(), ["0-1-3"]

    def write(server: MySQLServer, count: int, domain: int = 0) -> None:
        for _ in range(count):
            gtid = insert(server, next(rows), domain)
            wait_for(lambda gtid=gtid: gtid in source.gtid_executed().split(","), what=gtid)
            written.append(source.gtid_executed())

    def is_equal(server: MySQLServer) -> None:
        wait_for(
            lambda: replica.checksums() == server.checksums(),
            what="the replica to be equal",
            tolerate=(pymysql.err.MySQLError,),
            explain=lambda: (replica.replica_errors(), node.receiver_status()),
        )

    write(primary, 1)
    source.execute("ANALYZE TABLE t.a")
    written.append(source.gtid_executed())
    write(primary, 1, domain=7)
    write(primary, 1)
    source.execute("FLUSH BINARY LOGS")
    write(source, 6)
    write(primary, 2)
    is_equal(source)
    node.stop()
    source.restart()
    source.execute("SELECT * FROM t.m")
    source.start_replica()
    write(primary, 1)
    node.start()
    source.execute("FLUSH BINARY LOGS")
    write(primary, 1)
    is_equal(source)
    wait_for(strict.replica_errors, what="the strict replica to stop, as it would at the source")
    assert "out-of-order sequence number" in strict.replica_errors()[0]

    wait_for_end(cluster, source)
    asked = ["SELECT @@gtid_binlog_pos"] + [
        f"SELECT BINLOG_GTID_POS('{file}', {event[1]})"
        for file in source.binlog_files()
        for event in source.execute(f"SHOW BINLOG EVENTS IN '{file}'")
    ]
    with pymysql.connect(host="127.0.0.1", port=node.listen_port, **login) as connection, connection.cursor() as cursor:
        for question in asked:
            cursor.execute(question)
            found = cursor.fetchall()[0][0]
            ours = found.decode() if isinstance(found, bytes) else found
            assert MariadbGtidPosition.parse(ours) == MariadbGtidPosition.parse(source.value(question)), question
    for position in ("", *written, "0-2-6,7-1-1", "0-2-2", "0-3-5,7-1-1", "0-1-12,7-1-1"):
        for until in ("", written[8]) if position in written[:8] else ("",):
            theirs = sent_from(source.port, position, until=until)
            assert sent_from(node.listen_port, position, until=until, **login) == theirs, position

    # A relay that starts here, and a change to the primary, which lacks the highest numbers.
    late = world.cluster(count=1, directory="late")
    late.start_receiver(source, flavor="mariadb", start_from="now")
    wait_for(lambda: late.leader().get("/binlog/files"), what="the relay to start")
    write(primary, 1)
    wait_for_end(late, source)
    is_equal(source)
    source.stop()
    insert(primary, next(rows), 0)
    failover = "source", "failover", "--to", f"{primary.host}:{primary.port}"
    refused = node.command(*failover)
    assert refused.returncode == 1 and "give-up 0-2-" in refused.stderr, refused.stderr
    local = refused.stderr.rpartition("give-up ")[2].strip().rstrip(")")
    for words in (("source", "give-up", "--yes", local), failover):
        answer = node.command(*words)
        assert answer.returncode == 0, answer.stderr
    for _ in range(10):
        insert(primary, last := next(rows), 0)
    wait_for(
        lambda: replica.value("SELECT COUNT(*) FROM t.a") == last + 1,
        what="every row of both servers",
        explain=lambda: (replica.replica_errors(), node.receiver_status()),
    )


def test_mariadb_binlog_events_can_be_read_across_a_source_failover(world: World, mariadb: Installation) -> None:
    """The new source's file has a gap where it holds what the relay had already."""
    old, cluster = relayed(world, mariadb, flavor="mariadb")
    node, first = cluster.leader(), old.binlog_files()[-1]
    new = world.server(mariadb, "new", server_id=2)
    new.change_source(host=old.host, port=old.port)
    new.start_replica()
    old.execute("CREATE DATABASE earlier")
    new.wait_for_gtids(old.gtid_executed())
    wait_for_end(cluster, old)
    old.kill9()
    promote(new)
    done = node.command("source", "failover", "--to", address(new), "--wait", "50s")
    assert done.returncode == 0, done.stderr
    new.execute("CREATE DATABASE later")
    last = new.value("SELECT @@gtid_binlog_pos")
    wait_for(lambda: node.listener_status()["current_gtid"] == last, what="the new transaction")
    text = mariadb_binlog(
        "--to-last-log", first, port=node.listen_port, user=LISTENER_USER, password=LISTENER_PASSWORD
    ).stdout
    assert text.count(b"CREATE DATABASE earlier") == text.count(b"CREATE DATABASE later") == 1
