"""Statements of a user with --queries-as go to the source, and its dumps come from the relay."""

import os
import signal
import socket
import struct
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from typing import Any

import pymysql
import pytest
from pymysql.constants import CLIENT
from pymysqlreplication import BinLogStreamReader
from pymysqlreplication.row_event import WriteRowsEvent

from kingbus.mysql.protocol.constants import Command
from kingbus.mysql.protocol.packet import frame_payload_as_packets
from kingbus.mysql.protocol.raw_result import RawColumn
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from tests.support.installations import tool
from tests.support.scenes import semi_sync
from tests.support.scenes.pass_through import (
    PASSWORD,
    SOURCE_PASSWORD,
    Scene,
    make_scene,
    prepare,
    refusal,
    rows,
    until_eof,
)
from tests.support.scenes.replicas import attach
from tests.support.servers import mariadb, modern, mysqlbinlog, old
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql


@pytest.fixture(
    scope="module", params=[modern, *(pytest.param(each, marks=pytest.mark.thorough) for each in (mariadb, old))]
)
def scene(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    world = World(directory=tmp_path_factory.mktemp("pass-through"), started=[])
    try:
        yield make_scene(world, request.param())
    finally:
        world.end()


def test_forwarded_queries_use_the_clients_session_settings(scene: Scene) -> None:
    with scene.connect(database="shop", charset="latin1", client_flag=CLIENT.FOUND_ROWS) as client:
        rows(client, "SET @mine = 7, wait_timeout = 777")
        rows(client, "SET @master_binlog_checksum = @@global.binlog_checksum")
        assert rows(client, "SELECT @master_binlog_checksum") == [("CRC32",)]
        found = rows(client, "SELECT name, @mine, @@wait_timeout, @@autocommit FROM t WHERE id = 1")
        assert found == [("é", 7, 777, 0)]
        assert client.query("UPDATE t SET name = NULL WHERE id = 2") == 1
        assert refusal(client, "SELECT * FROM missing").startswith("1146")
        assert rows(client, "SHOW ERRORS")[0][1] == 1146
        assert refusal(client, "SELECT 1 FROM t; KILL 1").startswith("1064")


def encoded(client: Any, sql: str) -> tuple[list[bytes], list[bytes]]:
    """The labels and rows of an answer, as they were sent."""
    client._execute_command(Command.QUERY, sql)
    return [RawColumn.decode(each).names[4] for each in until_eof(client)[1:]], until_eof(client)


@pytest.mark.parametrize("name", ["utf16", "utf16le", "utf32", "ucs2", "latin1", "binary", "NULL"])
def test_query_results_use_the_clients_character_set_results(scene: Scene, name: str) -> None:
    scene.wait_relayed()
    at_source = {"port": scene.source.port, "user": "reader", "password": SOURCE_PASSWORD}
    with (
        pymysql.connect(**scene.login() | at_source) as direct,
        scene.connect(ssl_disabled=True) as passing,
        scene.connect_plainly() as plain,
    ):
        for client in (direct, passing, plain):
            assert refusal(client, "SET NAMES utf16").startswith("1231")
            assert refusal(client, "SET character_set_results = nothing").startswith("1115")
            rows(client, "SET NAMES DEFAULT")
            rows(client, "SET NAMES utf8mb4")
            rows(client, f"SET character_set_results = {name}")
        everywhere = (
            "SELECT 1 AS a, 'é' AS b, NULL AS c, @@character_set_results",
            ReplicationSqlDialect.from_version_string(direct.get_server_info()).binlog_status_statement,
            "SHOW VARIABLES LIKE 'binlog_checksum'",
        )
        for sql in everywhere:
            (labels, (row,)), (expected, (start,)) = encoded(plain, sql), encoded(direct, sql)
            # The relay's status has MySQL's last column also for MariaDB.
            assert (labels[: len(expected)], row[: len(start)]) == (expected, start), sql
        for sql in (*everywhere, "SELECT * FROM shop.t", "SHOW BINARY LOGS"):
            assert encoded(passing, sql) == encoded(direct, sql), sql
        assert encoded(passing, "SHOW STATUS LIKE 'Ssl_version'")[1][0].endswith(b"\0")
        grants = b"".join(encoded(passing, "SHOW GRANTS")[1]).replace(b"\0", b"")
        assert b"IDENTIFIED" not in grants
        rows(passing, "SET NAMES utf8mb4")
        assert rows(passing, "SHOW BINARY LOGS")[-1][:2] == scene.source.binlog_position()


def test_session_settings_are_deferred_until_the_source_accepts_the_login(scene: Scene) -> None:
    scene.wait_no_sessions()
    scene.source.execute("RENAME USER reader TO renamed")
    with scene.connect(database="shop", charset="latin1") as client:
        try:
            rows(client, "SET @mine = 7, wait_timeout = 777")
            rows(client, "SET @master_binlog_checksum = @@global.binlog_checksum")
            found = rows(client, "SELECT @master_binlog_checksum, @@server_id")
            assert found == [("CRC32", scene.source.server_id)]
            assert "--queries-as" in refusal(client, "SELECT * FROM shop.t")
        finally:
            scene.source.execute("RENAME USER renamed TO reader")
        query = "SELECT name, @mine, @@wait_timeout, @@autocommit, @master_binlog_checksum FROM t"
        assert rows(client, query)[0] == ("é", 7, 777, 0, "CRC32")


def test_query_forwarding_blocks_statements_that_modify_the_sources_binlog(scene: Scene) -> None:
    with scene.connect(local_infile=True, ssl_disabled=True) as client:
        assert rows(client, "SHOW SESSION STATUS LIKE 'Ssl_version'") == [("Ssl_version", "")]
        before = scene.source.binlog_files()
        for sql in ("PREPARE s FROM 'RESET MASTER'", "/*!999999 SELECT */ FLUSH MASTER"):
            assert "the source's log" in refusal(client, sql)
        client._execute_command(Command.REFRESH, b"\x80")
        with pytest.raises(pymysql.MySQLError, match="the source's log"):
            client._read_packet()
        assert scene.source.binlog_files() == before
        assert refusal(client, "PURGE BINARY LOGS BEFORE NOW()").startswith("1227")
        load = "LOAD DATA LOCAL INFILE 'missing' INTO TABLE shop.t"
        assert refusal(client, load)[:4] in {"1148", "3948", "4166"}
        client._execute_command(Command.CHANGE_USER, b"reader\0\0\0")
        with pytest.raises(pymysql.MySQLError, match="Unknown command"):
            client._read_packet()


def test_pipelined_local_and_forwarded_queries_return_results_in_order(scene: Scene) -> None:
    size = 17 << 20
    statements = f"SELECT REPEAT('x', {size})", "SHOW REPLICAS", "SELECT MIN(id) FROM t"
    with scene.connect(database="shop") as client:
        packets = (frame_payload_as_packets(b"\x03" + each.encode(), 0)[0] for each in statements)
        client._write_bytes(b"".join(packets))
        for expected in ((("x" * size,),), (), ((1,),)):
            client._next_seq_id = 1
            client._read_query_result()
            is_equal = client._result.rows == expected
            assert is_equal
        filling = 0xFFFFFF - len("\x03SELECT LENGTH('')")
        assert rows(client, f"SELECT LENGTH('{'x' * filling}')") == [(filling,)]


def test_query_forwarding_supports_prepared_statements_cursors_and_field_lists(scene: Scene) -> None:
    with scene.connect(database="shop") as client:
        status = prepare(client, "SHOW MASTER STATUS")
        query = prepare(client, "SELECT id FROM t WHERE name = ?")
        client._execute_command(Command.STMT_SEND_LONG_DATA, query + b"\0\0" + "é".encode())
        with_cursor = struct.pack("<BIBBH", 1, 1, 0, 1, 0xFE)
        client._execute_command(Command.STMT_EXECUTE, query + with_cursor)
        until_eof(client)
        client._execute_command(Command.STMT_EXECUTE, status + struct.pack("<BI", 0, 1))
        until_eof(client)
        file, position = scene.source.binlog_position()
        assert file.encode() + struct.pack("<Q", position) in until_eof(client)[0]
        client._execute_command(Command.STMT_FETCH, query + struct.pack("<I", 9))
        assert until_eof(client) == [b"\0\0" + struct.pack("<I", 1)]
        client._execute_command(Command.STMT_CLOSE, query)
        client._execute_command(Command.FIELD_LIST, b"t\0")
        assert len(until_eof(client)) == 2


@pytest.mark.filterwarnings("ignore:'db' is deprecated")
def test_cdc_snapshot_gets_the_sources_binlog_position_while_the_relay_lags(scene: Scene) -> None:
    """As Flink CDC does it, while the relay does not even have the file."""
    source = scene.source
    with scene.stalled(), scene.connect() as client:
        source.execute("FLUSH BINARY LOGS")
        source.execute("INSERT INTO shop.t VALUES (10, 'before')")
        low = rows(client, "SHOW MASTER STATUS")[0][:2]
        assert low == source.binlog_position()
        source.execute("INSERT INTO shop.t VALUES (11, 'between')")
        high = rows(client, "SHOW BINARY LOG STATUS")[0][:2]
        assert high == source.binlog_position()
        with scene.connect() as other:
            assert rows(other, "SHOW BINARY LOGS")[-1][:2] == high
        if "MariaDB" in client.server_version:
            assert rows(client, "SHOW STATUS LIKE 'binlog_snapshot_file'")[0][1] == high[0]
            gtids = f"SELECT BINLOG_GTID_POS('{high[0]}', {high[1]})"
            assert rows(client, gtids) == list(source.execute(gtids))
        stream = BinLogStreamReader(
            scene.login() | {"read_timeout": 120},
            server_id=77,
            log_file=low[0],
            log_pos=low[1],
            resume_stream=True,
            blocking=True,
            slave_heartbeat=0.1,
        )
        stream.fetchone()  # the dump waits
    with closing(stream):
        event = next(each for each in stream if isinstance(each, WriteRowsEvent))
        assert list(event.rows[0]["values"].values()) == [11, "between"]


@pytest.mark.parametrize("running", ["", "SELECT BENCHMARK(100000000000, SHA2(RAND(), 256))"])
def test_client_disconnect_closes_its_source_session_and_releases_locks(scene: Scene, running: str) -> None:
    client = scene.connect()
    rows(client, "FLUSH TABLES WITH READ LOCK")
    if running:
        client._execute_command(Command.QUERY, running)
        wait_for(lambda: running in scene.sessions(), what="the statement runs")
    client._sock.shutdown(socket.SHUT_RDWR)
    client._force_close()
    scene.wait_no_sessions()


@pytest.mark.parametrize("by", ["greeting", "source"])
def test_kill_accepts_both_the_handshake_id_and_the_connection_id_at_the_source(scene: Scene, by: str) -> None:
    running = "SELECT SLEEP(1000)"
    with scene.connect() as client, scene.connect() as other:
        [(at_source,)] = rows(client, "SELECT CONNECTION_ID()")
        number = client.thread_id() if by == "greeting" else at_source
        client._execute_command(Command.QUERY, running)
        wait_for(
            lambda: (at_source, running) in [(r[0], r[7]) for r in rows(other, "SHOW PROCESSLIST")],
            what="the statement runs",
        )
        rows(other, f"KILL QUERY {number}")
        with suppress(pymysql.OperationalError):  # MariaDB's SLEEP fails, MySQL's returns 1
            client._read_query_result()
        assert rows(client, "SELECT MIN(id) FROM shop.t") == [(1,)]
        rows(other, f"KILL {number}")
        wait_for(lambda: len(scene.sessions()) == 1, what="only the other session is left")


def test_show_binlog_events_is_refused_for_a_user_with_a_table_filter(scene: Scene) -> None:
    scene.create_user("some", "--tables", "shop.t")
    with scene.connect("some") as client:
        rows(client, "PREPARE s FROM 'SELECT 1'")
        for sql in ("SHOW BINLOG EVENTS", "show relaylog/**/events", "EXECUTE s"):
            assert "--tables" in refusal(client, sql)


def test_query_forwarding_without_a_mapped_source_account_is_refused_with_a_hint(scene: Scene) -> None:
    with scene.connect_plainly() as client:
        for sql in (
            "SHOW DATABASES",
            "SHOW FULL TABLES IN shop",
            "SELECT table_name FROM information_schema.tables",
            "SELECT * FROM shop.t",
            "FLUSH TABLES WITH READ LOCK",
            "USE shop",
        ):
            assert "--queries-as" in refusal(client, sql), sql


@pytest.mark.parametrize("option", ["--compress", "--ssl-mode=DISABLED"])
def test_the_mysql_client_gets_the_same_output_from_relay_and_source(scene: Scene, option: str) -> None:
    def read(port: int, user: str, password: str) -> int:
        sql = "SELECT *, REPEAT(name, 900000) FROM t; SELECT @@binlog_checksum; SHOW TABLES"
        login = "--host=127.0.0.1", f"--port={port}", f"--user={user}", f"--password={password}"
        words = [*tool("mysql"), *login, "--get-server-public-key", option, "shop", "-e", sql]
        words.append("--default-character-set=latin1")
        return hash(subprocess.run(words, capture_output=True, timeout=120, check=True).stdout)

    direct = read(scene.source.port, "reader", SOURCE_PASSWORD)
    assert read(scene.node.listen_port, "cdc", PASSWORD) == direct


@pytest.mark.thorough
def test_position_waits_for_a_commit_that_readers_already_have(world: World) -> None:
    """As in Debezium's read-only incremental snapshot, which would deliver the old row after the new one."""
    spelling = semi_sync.new_names()
    scene = make_scene(world, spelling.installation, extra=spelling.source_settings)
    source = scene.source
    spelling.switch_on(source)

    def count_selects() -> int:
        return int(source.execute("SHOW GLOBAL STATUS LIKE 'Com_select'")[0][1])

    def read_chunk() -> tuple[str, Any]:
        return rows(client, "SHOW BINARY LOG STATUS")[0][4], rows(client, "SELECT name FROM shop.t WHERE id = 1")

    with ThreadPoolExecutor(2) as pool, source.connect() as writer, scene.connect() as client:
        try:
            update = pool.submit(rows, writer, "UPDATE shop.t SET name = 'new' WHERE id = 1")
            wait_for(lambda: spelling.of_source(source, "wait_sessions") == "1", what="the commit to wait")
            scene.wait_relayed()
            before = count_selects()
            chunk = pool.submit(read_chunk)
            wait_for(lambda: chunk.done() or count_selects() > before + 10, what="the relay to ask repeatedly")
        finally:
            source.execute("SET GLOBAL rpl_semi_sync_source_enabled = OFF")
        update.result()
        assert chunk.result() == (source.gtid_executed(), [("new",)])


def test_show_master_status_has_no_gtids_in_file_position_mode(world: World) -> None:
    scene = make_scene(world, modern(), mode="position")
    with scene.connect() as client:
        assert rows(client, "SHOW MASTER STATUS") == [(*scene.source.binlog_position(), "", "", "")]


@pytest.mark.thorough
def test_forwarded_queries_handle_a_frozen_dead_or_replaced_source(world: World) -> None:
    """At a follower."""
    scene = make_scene(world, modern(), count=3)
    source, query = scene.source, "SELECT MIN(id) FROM shop.t"
    new = attach(world, modern(), scene.node, server_id=2)
    new.wait_for_gtids(source.gtid_executed())

    def dump(*words: str) -> bytes:
        return mysqlbinlog(*words, port=scene.node.listen_port, user="cdc", password=PASSWORD).stdout

    later = scene.connect(defer_connect=True)
    with scene.connect() as client, scene.connect() as stuck, later:
        rows(client, query)
        assert rows(stuck, "SELECT SLEEP(30)") == [(0,)]
        os.kill(source.pid, signal.SIGSTOP)
        try:
            later.connect()  # the relay answers the driver's first statements
            assert "no login within" in refusal(later, query)
            assert "does not answer a new login" in refusal(stuck, query)
        finally:
            source.kill9()
        assert refusal(client, query).startswith(("2006", "2013"))
        assert refusal(later, query).startswith("1429")
        assert b"shop.t" in dump("--to-last-log", rows(later, "SHOW BINARY LOGS")[0][0])
        source.start()
        assert rows(later, query) == [(1,)]

        source.execute("SET GLOBAL super_read_only = ON")
        new.stop_replica()
        new.execute("RESET REPLICA ALL")
        scene.command("source", "failover", "--to", f"{new.host}:{new.port}")
        scene.wait_no_sessions()
        assert refusal(later, query).startswith(("2006", "2013"))
    with scene.connect() as client:
        assert rows(client, "SELECT @@port") == [(new.port,)]
        file, position, *_ = rows(client, "SHOW MASTER STATUS")[0]
        assert file != new.binlog_position()[0]
        assert rows(client, "SHOW BINARY LOGS")[-1][:2] == (file, position)
    assert b"CREATE" not in dump(f"--start-position={position}", file)
    waiting = world.server(modern(), "waiting", server_id=3)
    waiting.change_source(**scene.login(), auto_position=False, file=file, position=position)
    waiting.start_replica()
    wait_for(lambda: scene.node.listener_status()["slaves"], what="the replica's dump")
    new.execute("CREATE DATABASE afterwards")
    waiting.wait_for_gtids(f"{new.server_uuid()}:1")
    assert waiting.replica_errors() == []
    scene.cluster.wait_for_gtids(new.gtid_executed(), new)
    assert dump(f"--start-position={position}", file).count(b"CREATE") == 1
