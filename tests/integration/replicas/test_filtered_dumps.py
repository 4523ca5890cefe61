"""Real replicas with `--tables`: positions, large and compressed events, and refusals."""

import re
from typing import Any

import pytest

from tests.support import servers
from tests.support.cluster import KingbusCluster
from tests.support.installations import MARIADB, MYSQL_57
from tests.support.raw_reader import RawReader, Seen
from tests.support.servers import MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

PASSWORD = "only-the-shop-1"
LARGE = 17 << 20
SEMI_SYNC = {
    "modern": ("plugin_load_add=semisync_replica.so", "loose_rpl_semi_sync_replica_enabled=ON"),
    "mariadb": ("rpl_semi_sync_slave_enabled=ON",),
}


def _relay(world: World, source: MySQLServer, flavor: str) -> KingbusCluster:
    cluster = world.cluster(count=1)
    cluster.start_receiver(source, flavor="mariadb" if flavor == "mariadb" else "mysql")
    cluster.start_listeners()
    node, secret = cluster.nodes[0], world.directory / "password"
    secret.write_text(PASSWORD)
    options = "--role", "replication", "--tables", "shop.*", "--accept-cascades", "--password-file", str(secret)
    created = node.command("user", "create", "shop", *options)
    assert created.returncode == 0, created.stderr
    return cluster


def _write(source: MySQLServer, key: int, size: int) -> None:
    with source.connect(database="other", autocommit=True) as link, link.cursor() as cursor:
        for statement in (
            f"CREATE TABLE t{key} (id INT)",
            f"CREATE TABLE shop.t{key} (id INT)",
            f"DROP TABLE t{key}, shop.t{key}",
            "BEGIN",
            f"INSERT INTO shop.t VALUES ({key}, REPEAT('a', {size}))",
            "SAVEPOINT s",
            f"INSERT INTO t VALUES ({key}, REPEAT('b', {size}))",
            "COMMIT",
            f"UPDATE shop.t a JOIN other.t b USING (id) SET a.v = 'c', b.v = 'd' WHERE id = {key}",
            f"UPDATE other.t a JOIN shop.t b USING (id) SET a.v = 'e', b.v = 'f' WHERE id = {key}",
            "FLUSH PRIVILEGES",
        ):
            cursor.execute(statement)


def _status(replica: MySQLServer, name: str) -> Any:
    status = replica.replica_status()
    return status.get(name, status.get(name.replace("Source", "Master")))


def _assert_follows(replica: MySQLServer, source: MySQLServer) -> None:
    def is_there() -> bool:
        file, position = source.binlog_position()
        if _status(replica, "Relay_Source_Log_File") != file:
            return False
        names = "Read_Source_Log_Pos", "Exec_Source_Log_Pos"
        return {_status(replica, name) for name in names} == {position}

    wait_for(is_there, what="the source's position", explain=replica.replica_status)
    assert replica.execute("CHECKSUM TABLE shop.t") == source.execute("CHECKSUM TABLE shop.t")
    assert not replica.execute("SHOW DATABASES LIKE 'other'")


def _complete_in_another_dump(replica: MySQLServer, source: MySQLServer, size: int) -> None:
    """MySQL cannot prepare an emptied XA transaction, so it must not be told to commit one."""
    for key, database in enumerate(("other", "shop", "other"), 10):
        with source.connect(autocommit=True) as link, link.cursor() as cursor:
            insert = f"INSERT INTO {database}.t VALUES ({key}, REPEAT('x', {size}))"
            for statement in ("XA START 'x'", insert, "XA END 'x'", "XA PREPARE 'x'"):
                cursor.execute(statement)
            if key == 12:
                source.execute("FLUSH LOCAL BINARY LOGS")
                _write(source, 20, 100)
            _assert_follows(replica, source)
            replica.stop_replica()
            cursor.execute("XA COMMIT 'x'")
        replica.start_replica()
        _assert_follows(replica, source)
    assert not replica.execute("XA RECOVER")


@pytest.mark.parametrize(
    ("flavor", "by_gtid", "size"),
    [
        ("modern", False, 100),
        *(
            pytest.param(flavor, by_gtid, LARGE, marks=pytest.mark.thorough)
            for flavor in ("modern", "old", "mariadb")
            for by_gtid in (True, False)
        ),
    ],
)
def test_filtered_replica_resumes_after_an_unfilterable_transaction(
    world: World, flavor: str, by_gtid: bool, size: int
) -> None:
    installation = getattr(servers, flavor)()
    extra = ["max_allowed_packet=128M", *(["innodb_log_file_size=200M"] if flavor == "old" else [])]
    source = world.server(installation, "source", server_id=1, extra=extra)
    extra += SEMI_SYNC.get(flavor, ())
    replica = world.server(installation, "replica", server_id=2, extra=extra)
    node = _relay(world, source, flavor).nodes[0]

    def attach(file: str, position: int) -> None:
        place: dict[str, Any] = {} if by_gtid else {"file": file, "position": position}
        replica.change_source(
            host="127.0.0.1",
            port=node.listen_port,
            user="shop",
            password=PASSWORD,
            auto_position=by_gtid,
            heartbeat_seconds=0.002 if size == LARGE else 0.1,
            **place,
        )
        replica.start_replica()

    if flavor == "old":
        replica.execute("SET GLOBAL slave_parallel_workers = 2")
        replica.execute("SET GLOBAL slave_pending_jobs_size_max = %s", 8 * LARGE)
    start = source.binlog_position()
    for database in ("shop", "other"):
        source.execute(f"CREATE DATABASE {database}")
        source.execute(f"CREATE TABLE {database}.t (id INT PRIMARY KEY, v LONGBLOB)")
    _write(source, 1, size)
    attach(*start)
    _assert_follows(replica, source)

    replica.stop_replica()
    source.execute("FLUSH LOCAL BINARY LOGS")
    if installation.name == MARIADB:
        source.execute("SET GLOBAL log_bin_compress = 1, GLOBAL log_bin_compress_min_len = 10")
    elif flavor == "modern" and by_gtid:
        source.execute("SET GLOBAL binlog_transaction_compression = 1")
    replica.start_replica()
    _write(source, 2, size)
    _assert_follows(replica, source)

    if flavor != "old":
        _complete_in_another_dump(replica, source, size)

    with source.connect(autocommit=True) as link, link.cursor() as cursor:
        cursor.execute("SET binlog_format = STATEMENT")
        cursor.execute("CREATE VIEW other.hidden AS SELECT * FROM shop.t")
        cursor.execute("DELETE FROM other.hidden WHERE id = -1")
    _write(source, 3, 100)
    wait_for(lambda: "1236" in _status(replica, "Last_IO_Error"), what="the refusal")
    error = _status(replica, "Last_IO_Error")
    assert "hidden" not in error
    (gtid,) = re.findall(r"Transaction (\S+) cannot be filtered", error)
    replica.stop_replica()
    if not by_gtid:
        ((position, file),) = re.findall(r"start at position (\d+) of (\S+\d)", error)
        start = file, int(position)
    elif installation.name == MARIADB:
        replica.execute("SET GLOBAL gtid_slave_pos = %s", gtid)
    else:
        for statement in (f"SET gtid_next = '{gtid}'", "BEGIN", "COMMIT", "SET gtid_next = AUTOMATIC"):
            replica.execute(statement)
    attach(*start)
    wait_for(lambda: not replica.replica_errors(), what="the replica to connect")
    _assert_follows(replica, source)


@pytest.mark.thorough
def test_filtered_dump_detects_an_existing_trigger_on_the_checksum_table(world: World) -> None:
    source = world.server(servers.mariadb(), "source", server_id=1, extra=("binlog_format=ROW",))
    replica = world.server(servers.mariadb(), "replica", server_id=2)
    node = _relay(world, source, "mariadb").nodes[0]
    for statement in (
        "CREATE DATABASE shop",
        "CREATE DATABASE other",
        "CREATE TABLE shop.t (id INT)",
        "CREATE TABLE other.plain (db TEXT, tbl TEXT, chunk INT, n INT)",
        "CREATE TABLE other.new LIKE other.plain",
        "CREATE TRIGGER other.x AFTER INSERT ON other.new FOR EACH ROW INSERT shop.t VALUES (1)",
        "FLUSH LOCAL BINARY LOGS",
        "RENAME TABLE other.new TO other.sums",
        "SET binlog_format = STATEMENT",
    ):
        source.execute(statement)
    replica.change_source(host="127.0.0.1", port=node.listen_port, user="shop", password=PASSWORD, auto_position=True)
    replica.start_replica()
    for table in ("plain", "sums"):
        replica.wait_for_gtids(source.gtid_executed())
        replica.stop_replica()
        source.execute(f"REPLACE INTO other.{table} (db, tbl, chunk, n) SELECT 'a', 'b', 1, 1")
        replica.start_replica()
    wait_for(lambda: "as a statement" in _status(replica, "Last_IO_Error"), what="the refusal")


@pytest.mark.thorough
def test_filtered_dump_can_start_at_any_position_inside_a_large_transaction(world: World) -> None:
    source = world.server(servers.modern(), "source", server_id=1)
    for database in ("shop", "other"):
        source.execute(f"CREATE DATABASE {database}")
        source.execute(f"CREATE TABLE {database}.t (v LONGBLOB)")
    file, start = source.binlog_position()
    source.execute("BEGIN")
    for database, size in (("other", 2 << 20), ("shop", 3 * LARGE), ("other", 3 * LARGE), ("shop", 1)):
        source.execute(f"INSERT INTO {database}.t VALUES (REPEAT('v', {size}))")
    source.execute("COMMIT")
    cluster = _relay(world, source, "modern")
    cluster.wait_for_gtids(source.gtid_executed(), source)

    def read(position: int) -> Seen:
        with RawReader(
            port=cluster.nodes[0].listen_port,
            user="shop",
            password=PASSWORD,
            gtid_set=None,
            file=file,
            position=position,
            non_blocking=True,
            heartbeat_seconds=1e-6,
        ) as reader:
            return reader.join()

    events = source.execute(f"SHOW BINLOG EVENTS IN '{file}' FROM {start}")
    kept = [events[at][4] for at in (0, 1, 4, 5, 8, 9, 10)]
    for position in (event[1] + inside for event in events for inside in (0, 5)):
        seen = read(position)
        assert seen.end == "eof"
        if position == start:
            inside = [each for each in seen.faults if re.match("heartbeat.* in", each)]
            assert len(inside) == 1, "one at 64 MiB, whatever the time"
        # A ROTATE and a FORMAT_DESCRIPTION come first.
        assert seen.events - 2 == sum(end > position for end in kept), seen


@pytest.mark.thorough
@pytest.mark.parametrize("by_gtid", [True, False])
@pytest.mark.parametrize("flavor", ["old", MYSQL_57, "mariadb"])
def test_filtered_dump_forwards_the_memory_table_truncation_after_a_source_restart(
    world: World, flavor: str, by_gtid: bool
) -> None:
    """The same text from a client runs triggers, and so ends the dump."""
    installation = servers.release(flavor) if flavor == MYSQL_57 else getattr(servers, flavor)()
    source = world.server(installation, "source", server_id=1)
    replica = world.server(installation, "replica", server_id=2)
    node = _relay(world, source, flavor).nodes[0]
    login: dict[str, Any] = {"port": node.listen_port, "user": "shop", "password": PASSWORD}
    file, position = source.binlog_position()
    for database in ("shop", "other"):
        source.execute(f"CREATE DATABASE {database}")
        source.execute(f"CREATE TABLE {database}.t (id INT) ENGINE=MEMORY")
        source.execute(f"INSERT INTO {database}.t VALUES (1)")
    place: dict[str, Any] = {} if by_gtid else {"file": file, "position": position}
    replica.change_source(host="127.0.0.1", auto_position=by_gtid, **login, **place)
    replica.start_replica()
    _assert_follows(replica, source)
    source.restart()
    source.execute("SELECT * FROM other.t")
    if flavor == "old":  # 5.6.24 logs rows without BEGIN and COMMIT if a write opens the table
        source.execute("SELECT * FROM shop.t")
    source.execute("INSERT INTO shop.t VALUES (2)")
    _assert_follows(replica, source)

    delete = "DELETE FROM `other`.`t`"
    source.execute(f"CREATE PROCEDURE other.p() {delete}")
    source.execute("CREATE TRIGGER other.x AFTER DELETE ON other.t FOR EACH ROW DELETE FROM shop.t")
    source.execute("SET binlog_format = MIXED")
    for statements in (
        [delete],
        ["CALL other.p()"],
        [f"PREPARE s FROM '{delete}'", "EXECUTE s"],
        ["LOCK TABLES other.t WRITE", delete, "UNLOCK TABLES"],
    ):
        file, position = source.binlog_position()
        for statement in statements:
            source.execute(statement)
        if flavor != "mariadb":
            with RawReader(gtid_set=None, file=file, position=position, **login) as reader:
                assert "logged as a statement" in str(reader.join())
    wait_for(lambda: "1236" in _status(replica, "Last_IO_Error"), what="the refusal")
