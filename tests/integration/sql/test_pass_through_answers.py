"""A session with --queries-as gets the source's answers, but for the manual's short table."""

import json
import re
import struct
from typing import Any

import pymysql
import pytest

from kingbus.mysql.protocol.constants import Command
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER
from tests.support.installations import MARIADB, REPOSITORY, Installation
from tests.support.scenes.pass_through import SOURCE_PASSWORD, Scene, make_scene, prepare, rows, until_eof
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, MySQLServer, mariadb, modern
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

MANUAL = REPOSITORY / "docs/reference/sql.md"

EQUAL = (
    # Drivers
    "SET NAMES utf8mb4",
    "SET NAMES utf8mb4 COLLATE nowhere",
    "SET character_set_results = 'utf-8'",
    "SET SESSION net_write_timeout = '3600'",
    "SET SESSION wait_timeout = 28800.0",
    "SET @@session.wait_timeout = 777, @mine = 1e3",
    "SHOW WARNINGS",
    "SELECT 1",
    "SELECT VERSION(), @@version_comment, @@wait_timeout, @mine, DATABASE(), CURRENT_USER()",
    "/* driver */SELECT @@session.auto_increment_increment AS a, @@max_allowed_packet AS b",
    "SELECT @@nothing",
    "SELEC 1",
    # Who is it?
    "SELECT @@server_uuid",
    "SELECT @@GLOBAL.SERVER_ID",
    "SELECT @@server_id, @@gtid_domain_id",
    "SELECT @@GLOBAL.gtid_executed",
    "SELECT @@gtid_current_pos",
    "SHOW VARIABLES LIKE 'SERVER_ID'",
    "SHOW GLOBAL VARIABLES LIKE 'server\\_uuid'",
    "SELECT variable_value FROM performance_schema.global_variables WHERE variable_name = 'port'",
    "SELECT * FROM information_schema.global_variables WHERE variable_name = 'server_id'",
    "SHOW REPLICA STATUS",
    "SHOW ALL SLAVES STATUS",
    # Is its log of use?
    "SHOW GLOBAL VARIABLES LIKE 'BINLOG_CHECKSUM'",
    "SHOW VARIABLES WHERE Variable_name IN ('log_bin', 'binlog_format', 'gtid_mode')",
    "SHOW VARIABLES LIKE 'binlog%'",
    "SELECT @@global.binlog_checksum",
    "SELECT @@session.binlog_checksum",
    "SELECT @@GLOBAL.GTID_MODE = 'ON', @@binlog_format f, @@binlog_checksum 'c'",
    "SELECT DISTINCT @@binlog_checksum, DATE'2026-01-02', 1e0 / 3, X'FF00', NULL, 1.50",
    "SELECT (SELECT LOWER(@@binlog_checksum)), name, 'é' FROM shop.t ORDER BY id",
    "SELECT CASE @@binlog_checksum WHEN 'NONE' THEN 0 ELSE 1 END, @@binlog_checksum IS NULL",
    "SELECT @@binlog_checksum, missing",
    "SET @master_binlog_checksum = @@global.binlog_checksum",
    "SELECT @master_binlog_checksum",
    "SET collation_connection = utf8mb4_bin",
    "SELECT @@binlog_checksum = 'crc32'",
    # A snapshot
    "FLUSH TABLES WITH READ LOCK",
    "START TRANSACTION WITH CONSISTENT SNAPSHOT",
    "UNLOCK TABLES",
    "SHOW CREATE TABLE shop.t",
    "SHOW FULL COLUMNS FROM shop.t",
    "SELECT * FROM shop.t",
    "SELECT * FROM shop.missing",
    "SHOW ERRORS",
    "SELECT * FROM shop.log_status",
    "COMMIT",
    # Sessions
    "SELECT user FROM information_schema.processlist WHERE id = CONNECTION_ID()",
    "SELECT GET_LOCK('a', 0), IS_USED_LOCK('a') = CONNECTION_ID(), RELEASE_LOCK('a')",
    "KILL 999999",
    "KILL QUERY 0",
)


def answer(client: Any, sql: str, *, prepared: bool = False) -> object:
    """The error, or the names and types of the columns with the bytes of the rows."""
    try:
        if prepared:
            statement = prepare(client, sql)
            client._execute_command(Command.STMT_EXECUTE, statement + struct.pack("<BI", 0, 1))
        else:
            client._execute_command(Command.QUERY, sql)
        first = client._read_packet()
        if first.is_ok_packet():
            return "OK"
        count = first.read_length_encoded_integer()
        fields = [client._read_packet(pymysql.protocol.FieldDescriptorPacket) for _ in range(count)]
        until_eof(client)
        columns = [(field.name, field.type_code, field.charsetnr == 63) for field in fields]
        return columns, until_eof(client)
    except pymysql.MySQLError as error:
        return error.args


def directly(source: MySQLServer) -> Any:
    return source.connect(user="reader", password=SOURCE_PASSWORD, read_timeout=120)


def differences(scene: Scene, source: MySQLServer) -> list[tuple[object, ...]]:
    found: list[tuple[object, ...]] = []
    for prepared in (False, True):
        with directly(source) as direct, scene.connect(autocommit=True) as relayed:
            for sql in EQUAL:
                both = [answer(client, sql, prepared=prepared) for client in (direct, relayed)]
                if both[0] != both[1]:
                    found.append((sql, prepared, *both))
    return found


def check_the_log(scene: Scene, source: MySQLServer, *, is_mariadb: bool) -> set[str]:
    """What differs on purpose. Returns the rows of the manual's table that it has checked."""
    with directly(source) as direct, scene.connect(autocommit=True) as client:
        file, position, *rest = rows(client, "SHOW MASTER STATUS")[0]
        assert (position, *rest) == rows(direct, status_of(source))[0][1:]
        assert rows(client, "SHOW BINARY LOG STATUS")[0][0] == file
        files = [row[0] for row in rows(client, "SHOW BINARY LOGS")]
        assert files[-1] == file
        assert len(rows(client, "SHOW BINARY LOGS")[0]) == len(rows(direct, "SHOW BINARY LOGS")[0])
        hidden = answer(client, f"PREPARE p FROM '{status_of(source)}'")
        assert (hidden == "OK") == (file == source.binlog_position()[0])
        assert files[0] not in source.binlog_files()
        assert rows(client, f"SHOW BINLOG EVENTS IN '{files[0]}' LIMIT 1")[0][0] == files[0]
        assert file.encode() in answer(client, "SHOW MASTER STATUS", prepared=True)[1][0]
        if is_mariadb:
            assert rows(client, "SHOW STATUS LIKE 'binlog_snapshot_file'")[0][1] == file
            at_source = f"SELECT BINLOG_GTID_POS('{source.binlog_position()[0]}', {position})"
            wanted = rows(direct, at_source)
            assert rows(client, f"SELECT BINLOG_GTID_POS('{file}', {position})") == wanted
            by_parameter = prepare(client, f"SELECT BINLOG_GTID_POS(?, {position})")
            name = struct.pack("<BIBBHB", 0, 1, 0, 1, 0xFE, len(file)) + file.encode()
            client._execute_command(Command.STMT_EXECUTE, by_parameter + name)
            until_eof(client)
            assert until_eof(client)[0].endswith(wanted[0][0].encode())
            assert "<secret>" in rows(client, "SHOW CREATE USER")[0][0]
        else:
            assert rows(direct, "SELECT @@gtid_purged") != [("",)]
            assert rows(client, "SELECT @@gtid_purged, 1") == [("", 1)]
            assert dict(rows(client, "SHOW GLOBAL VARIABLES"))["gtid_purged"] == ""
            assert answer(client, "SELECT @@gtid_purged", prepared=True)[1] == [b"\0\0\0"]
        if source.installation.version >= (8,) and not is_mariadb:
            query = "SELECT local, local->>'$.binary_log_file' FROM performance_schema.log_status"
            [(local, name)] = rows(client, query)
            assert json.loads(local)["binary_log_file"] == name == file
            assert file in rows(client, "TABLE performance_schema.log_status")[0][1]

        assert rows(client, "SHOW SLAVE STATUS") == []
        assert "Master_Host" in [name for name, *_ in answer(client, "SHOW SLAVE STATUS")[0]]
        assert rows(client, "SHOW SESSION STATUS LIKE 'Ssl_version'")[0][1] == tls_of(client)
        assert answer(client, "RESET MASTER") != "OK"
        assert answer(client, f"KILL QUERY {client.thread_id()}") == "OK"
        with scene.connect_plainly() as plain:
            own = rows(plain, "SELECT @@server_id")
        assert rows(client, "SELECT @@server_id as server_id") == own != [(source.server_id,)]

        # The oracle is the same account with that privilege.
        privileges = "SELECT privilege_type FROM information_schema.user_privileges ORDER BY 1"
        shown = [rows(client, sql) for sql in ("SHOW GRANTS", "SHOW GRANTS FOR cdc", privileges)]
    source.execute("GRANT REPLICATION SLAVE ON *.* TO reader")
    with directly(source) as direct:
        lines = [(line.partition(" IDENTIFIED")[0],) for (line,) in rows(direct, "SHOW GRANTS")]
        assert shown == [lines, lines, rows(direct, privileges)]
    source.execute("REVOKE REPLICATION SLAVE ON *.* FROM reader")
    return {"dumps", "files", "positions", "rights", "changes", "old spellings", "the connection"}


def status_of(source: MySQLServer) -> str:
    is_new = source.installation.name != MARIADB and source.installation.version >= (8, 2)
    return "SHOW BINARY LOG STATUS" if is_new else "SHOW MASTER STATUS"


def tls_of(client: Any) -> str:
    return str(client._sock.version()) if hasattr(client._sock, "version") else ""


def rows_of_the_manual() -> set[str]:
    section = MANUAL.read_text().partition("## Statements that pass through")[2]
    table = next(part for part in section.split("\n\n") if part.startswith("|"))
    return set(re.findall(r"^\| ([a-z ]+) \|", table, re.MULTILINE))


@pytest.mark.parametrize("server", [modern, mariadb])
def test_relay_keeps_one_server_identity_for_clients_across_a_source_failover(world: World, server: Any) -> None:
    installation: Installation = server()
    is_mariadb, extra = installation.name == MARIADB, ["performance_schema=ON"]
    scene = make_scene(world, installation, extra=extra)
    first = scene.source
    first.execute("REVOKE ALL ON *.* FROM reader")
    first.execute("GRANT RELOAD, PROCESS, REPLICATION CLIENT ON *.* TO reader")
    first.execute("GRANT SELECT, LOCK TABLES ON shop.* TO reader")
    first.execute("GRANT SELECT ON performance_schema.* TO reader")
    if is_mariadb:
        first.execute("GRANT SLAVE MONITOR ON *.* TO reader")
    elif installation.version >= (8,):
        first.execute("GRANT BACKUP_ADMIN ON *.* TO reader")
    first.execute("CREATE TABLE shop.log_status (file TEXT)")
    first.execute("INSERT INTO shop.log_status VALUES ('binlog.000001')")
    second = world.server(installation, "second", server_id=2, extra=[*extra, "read_only=ON"])
    second.change_source(**scene.login(LISTENER_USER) | {"password": LISTENER_PASSWORD})
    second.start_replica()

    for source in (first, second):
        if source is second:
            second.wait_for_gtids(first.gtid_executed())
            (file := world.directory / "admin").touch(mode=0o600)
            file.write_text(ADMIN_PASSWORD)
            promote = "--as", ADMIN_USER, "--target-password-file", str(file)
            scene.command("source", "failover", "--to", f"{second.host}:{second.port}", *promote)
        source.execute("INSERT INTO shop.t VALUES (%s, 'new')", 10 + source.server_id)
        source.execute("FLUSH BINARY LOGS")
        source.execute("INSERT INTO shop.t VALUES (%s, 'newer')", 20 + source.server_id)
        scene.wait_relayed(source)
        source.purge_closed_files()
        assert differences(scene, source) == []
        assert check_the_log(scene, source, is_mariadb=is_mariadb) == rows_of_the_manual()

    third = world.server(installation, "third", server_id=3)
    third.change_source(**scene.login())
    third.start_replica()
    third.wait_for_gtids(second.gtid_executed())
    with scene.connect_plainly() as plain:
        [(own,)] = rows(plain, "SELECT @@server_id")
    status = third.replica_status()
    assert status.get("Source_Server_Id", status.get("Master_Server_Id")) == own
    wait_for(lambda: third.checksums() == second.checksums(), what="the replica is equal")

    if is_mariadb:
        with scene.connect() as client:
            last = struct.pack("<iBI", -1, 0, 1)
            for sql, columns in (("SELECT 1", 1), ("SHOW MASTER STATUS", 4), ("SHOW REPLICAS", 5)):
                prepare(client, sql)
                client._execute_command(Command.STMT_EXECUTE, last)
                assert len(until_eof(client)) == 1 + columns
                until_eof(client)
